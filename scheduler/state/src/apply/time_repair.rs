//! Sets the time of the state back, after a clock that was ahead has carried it into the future.
//!
//! Every later time in the state, versions included, moves to just before the new time and keeps its order among the others. So
//! nothing restarts, and no wait seems to have lasted longer than it has. The audit log and the times of agents' clocks stay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::time::Timestamp;
use imbl::{OrdMap, Vector};
use mutants::Mutant;
use spec::app::App;

use super::ApplyContext;
use crate::model::{
    AppEntry, Attempt, CertificateSource, Event, Eviction, Group, GroupOriginals, Originals, Outcome,
    RunInfo, Scheduling, State, TaskFailure, Versions, stored_bytes,
};
use crate::past::OldRule;

impl ApplyContext<'_> {
    pub(super) fn set_time_back(&mut self, to: Timestamp) -> Outcome {
        let state = &mut *self.state;
        let mut times = BTreeSet::new();
        TimeVisitor::new(&mut |time| times.extend([*time])).state(&mut state.clone());
        // Each of them needs a millisecond of its own.
        let to = to.max(Timestamp::from_millis(times.len() as u64));
        if to >= state.now {
            return Outcome::Done;
        }
        let slots = (0..=to.millis()).rev().map(Timestamp::from_millis);
        let moved: BTreeMap<_, _> =
            times.into_iter().rev().zip(slots).take_while(|(time, slot)| time > slot).collect();
        set_back_credentials(state, to);
        if !state.follows(OldRule::BackupsIgnoreClock)
            && let Some(backups) = state.backups.as_mut().map(Arc::make_mut)
        {
            backups.set_time_back(state.now, to);
        }
        TimeVisitor::new(&mut |time| *time = moved.get(time).copied().unwrap_or(*time)).state(state);
        state.now = to;
        state.forget_future_usage();
        self.emit(Event::TimeSetBack);
        Outcome::Done
    }
}

/// Leaves tokens and silences the time that they had left, and has the certificates of routes replaced that are not valid yet.
fn set_back_credentials(state: &mut State, to: Timestamp) {
    let gap = state.now.millis_since(to);
    let shift = |time: &mut Timestamp| *time = Timestamp::from_millis(time.millis().saturating_sub(gap));
    Arc::make_mut(&mut state.trust).tokens.values_mut().for_each(|token| shift(&mut token.expires_at));
    change_all(&mut state.access.tokens, |token| {
        token.expires_at.iter_mut().filter(|_| token.created_at > to).for_each(shift);
    });
    for (subject, mut silence) in state.alerting.silences.clone() {
        shift(&mut silence.expires_at);
        state.alerting.silences.insert(subject, silence);
    }
    change_all(&mut Arc::make_mut(&mut state.certificates).hosts, |host| {
        host.certificate.take_if(|one| one.source == CertificateSource::Local && one.obtained_at > to);
        // Good certificates may have seemed expired.
        host.failure = None;
        host.renew_at = None;
    });
}

fn change_all<K: Ord + Clone, V: Clone>(map: &mut OrdMap<K, Arc<V>>, mut change: impl FnMut(&mut V)) {
    for key in map.clone().keys() {
        map.get_mut(key).map(Arc::make_mut).into_iter().for_each(&mut change);
    }
}

/// Shows a function each time in the state that the cluster's clock has given, and lets it change them.
struct TimeVisitor<'a> {
    visit: &'a mut dyn FnMut(&mut Timestamp),
    /// The definitions so far by their address, before and after, so that tasks go on sharing them.
    definitions: BTreeMap<*const App, (Arc<App>, Arc<App>)>,
}

impl<'a> TimeVisitor<'a> {
    fn new(visit: &'a mut dyn FnMut(&mut Timestamp)) -> Self {
        Self { visit, definitions: BTreeMap::new() }
    }

    fn times<'t>(&mut self, times: impl IntoIterator<Item = &'t mut Timestamp>) {
        times.into_iter().for_each(&mut *self.visit);
    }

    fn state(&mut self, state: &mut State) {
        self.times([&mut state.root_version]);
        if let Some(backups) = state.backups.as_mut().map(Arc::make_mut) {
            self.times([&mut backups.scheduled_at]);
            self.times(backups.late_round_at.iter_mut().chain(&mut backups.time_repaired_at));
            self.times(backups.misdated.iter_mut().map(|(at, _)| at));
            for (name, mut at) in backups.of_removed.clone() {
                self.times([&mut at]);
                backups.of_removed.insert(name, at);
            }
            for (subject, mut record) in backups.records.clone() {
                self.times(record.succeeded_at.iter_mut().chain([&mut record.attempted_at]));
                self.times(record.shrunk.iter_mut().map(|(at, _)| at));
                backups.records.insert(subject, record);
            }
        }
        change_all(&mut state.alerting.incidents, |own| {
            self.times(own.iter_mut().flat_map(|one| one.ended_at.iter_mut().chain([&mut one.began_at])));
        });
        change_all(&mut state.apps, |entry| self.app(entry));
        change_all(&mut state.groups, |group| self.times([&mut group.changed_at]));
        for change in state.root_changes.iter_mut().map(Arc::make_mut) {
            self.times([&mut change.before]);
            self.originals(&mut change.apps, &mut change.groups);
        }
        change_all(&mut state.deployments, |deployment| {
            self.times([&mut deployment.version]);
            self.originals(&mut deployment.originals, &mut deployment.groups);
            let reverted =
                deployment.reverts.as_mut().and_then(|reverted| Arc::make_mut(reverted).failure.as_mut());
            self.failures(deployment.failure.iter_mut().chain(reverted));
        });
        change_all(&mut state.tasks, |task| {
            self.definition(&mut task.app);
            let assigned = task.assigned_staged_at();
            self.times([&mut task.staged_at, &mut task.condition_since]);
            task.rare =
                task.rare.clone().with_original_staged_at((assigned != task.staged_at).then_some(assigned));
            self.times(
                [&mut task.started_at, &mut task.checks_passed_at, &mut task.watched_since]
                    .into_iter()
                    .flatten(),
            );
        });
        change_all(&mut state.agents, |agent| {
            let since = agent.scheduling_since;
            self.times([
                &mut agent.presence_since,
                &mut agent.names_withdrawn_at,
                &mut agent.scheduling_since,
            ]);
            for address in Vec::from_iter(agent.former_backends.keys().copied()) {
                self.times(agent.former_backends.get_mut(&address).map(|former| &mut former.staged_at));
            }
            if let Scheduling::Draining { deadline: Some(deadline) } = &mut agent.scheduling {
                *deadline = agent.scheduling_since.plus_millis(deadline.millis_since(since));
            }
        });
        change_all(&mut state.volumes, |claim| {
            self.times([&mut claim.used_at, &mut claim.copies.failed_at]);
            let mirror = &mut claim.copies.mirror;
            self.times(mirror.latest.as_mut().map(|latest| &mut latest.taken_at));
            self.times(mirror.lost_period.iter_mut().flatten().chain(&mut mirror.stray_since));
            self.times(claim.copies.former.iter_mut().map(|former| &mut former.left_at));
            self.times(claim.copies.transfer.as_mut().map(|transfer| &mut transfer.began_at));
        });
        self.jobs(state);
        for app in state.routing.clone().apps().filter_map(|app| state.apps.get(app)).map(|entry| &entry.app)
        {
            let mut claimed_at = state.routing.claimed_at(&app.id);
            self.times(claimed_at.values_mut());
            state.routing.restore(app, claimed_at, state.feature_level());
        }
        change_all(&mut state.store.trees, |tree| self.times([&mut tree.used_at, &mut tree.checked_at]));
        change_all(&mut state.store.images, |image| self.times([&mut image.pushed_at]));
        change_all(&mut state.access.tokens, |token| self.times([&mut token.created_at]));
        change_all(&mut state.access.secrets, |secret| {
            self.times(secret.put_at.iter_mut().chain([&mut secret.changed_at]));
            self.times(
                secret.former.iter_mut().flat_map(|former| [&mut former.changed_at, &mut former.until]),
            );
        });
        for (group, mut releases) in state.group_releases.clone() {
            for release in Arc::make_mut(&mut releases).iter_mut().map(Arc::make_mut) {
                self.times([&mut release.version]);
                self.times(release.failure.iter_mut().flat_map(|it| [&mut it.version, &mut it.at]));
                self.times(release.images.iter_mut().map(|(_, image)| &mut image.pushed_at));
                release.apps.iter_mut().flatten().for_each(|app| self.definition(&mut app.0));
            }
            state.group_releases.insert(group, releases);
        }
        for (app, mut estimate) in state.memory_estimates.clone() {
            self.times([&mut estimate.at]);
            state.memory_estimates.insert(app, estimate);
        }
        for (group, mut expiry) in state.expiries.clone() {
            self.times([&mut expiry.since, &mut expiry.counted_at]);
            state.expiries.insert(group, expiry);
        }
        let certificates = Arc::make_mut(&mut state.certificates);
        self.times(certificates.acme.as_mut().map(|acme| &mut acme.refilled_at));
        change_all(&mut certificates.hosts, |host| {
            self.times(host.certificate.as_mut().map(|certificate| &mut certificate.obtained_at));
        });
    }

    fn app(&mut self, entry: &mut AppEntry) {
        self.definition(&mut entry.app);
        let mut definitions: Vec<_> = entry.versions.iter().cloned().collect();
        definitions.iter_mut().for_each(|app| self.definition(app));
        entry.versions = Versions::default();
        definitions.into_iter().for_each(|app| entry.versions.push(app));
        entry.definition_bytes = stored_bytes(entry.stored_definition());
        self.times(
            entry.stable_version.iter_mut().chain(&mut entry.partial).chain([&mut entry.served_until]),
        );
        self.times(entry.earlier_stable.iter_mut().chain(&mut entry.recovered));
        for rejected in &mut entry.rejected {
            self.times([&mut rejected.config]);
            self.times(rejected.failure.iter_mut().flat_map(|it| [&mut it.version, &mut it.at]));
        }
        self.times(entry.inputs.iter_mut().flat_map(|inputs| [&mut inputs.config, &mut inputs.since]));
        if let Some(delay) = entry.delay.as_mut().filter(|_| !mutants::is_enabled(Mutant::KeepFutureDelays)) {
            self.times([&mut delay.since, &mut delay.grown_at, &mut delay.begun_at]);
        }
        self.failures(Arc::make_mut(&mut entry.failures));
        self.evictions(&mut entry.evictions);
        self.times(entry.forced_stop.iter_mut().map(|stop| &mut Arc::make_mut(stop).at));
        if let Some(runs) = entry.scheduled_runs.as_deref_mut() {
            self.times(runs.due_since.iter_mut().chain(&mut runs.ended_at).chain([&mut runs.planned_until]));
        }
        let decisions = Arc::make_mut(&mut entry.scale_decisions).iter_mut();
        self.times(decisions.flat_map(|decision| [&mut decision.replaces, &mut decision.version]));
    }

    fn definition(&mut self, app: &mut Arc<App>) {
        let visit = &mut *self.visit;
        let (_, changed) = self.definitions.entry(Arc::as_ptr(app)).or_insert_with(|| {
            let (mut version, mut version_info) = (app.version, app.version_info);
            let changes = version_info
                .iter_mut()
                .flat_map(|info| [&mut info.last_scaling_at, &mut info.last_config_change_at]);
            changes.chain([&mut version]).for_each(visit);
            let is_same = (version, version_info) == (app.version, app.version_info);
            (
                app.clone(),
                if is_same {
                    app.clone()
                } else {
                    Arc::new(App { version, version_info, ..App::clone(app) })
                },
            )
        });
        *app = changed.clone();
    }

    fn originals(&mut self, apps: &mut Originals, groups: &mut GroupOriginals) {
        for kept in Arc::make_mut(apps).iter_mut().filter_map(|(_, kept)| kept.as_mut()) {
            let mut app = kept.app().clone();
            self.definition(&mut app);
            *kept = app.into();
        }
        let groups = Arc::make_mut(groups).iter_mut().filter_map(|(_, group)| group.as_mut());
        self.times(groups.map(|group| &mut Arc::<Group>::make_mut(group).changed_at));
    }

    fn failures<'t>(&mut self, failures: impl IntoIterator<Item = &'t mut Arc<TaskFailure>>) {
        self.times(failures.into_iter().map(Arc::make_mut).flat_map(|one| [&mut one.at, &mut one.version]));
    }

    fn evictions(&mut self, evictions: &mut Vector<Arc<Eviction>>) {
        self.times(evictions.iter_mut().map(|eviction| &mut Arc::make_mut(eviction).at));
    }

    fn jobs(&mut self, state: &mut State) {
        change_all(&mut state.jobs, |job| {
            self.times([
                &mut job.planned_until,
                &mut job.last_start,
                &mut job.changed_at,
                &mut job.skipped.since,
                &mut job.skipped.last,
            ]);
            for run in
                job.successes.latest.iter_mut().chain(job.failures.latest.iter_mut()).map(Arc::make_mut)
            {
                self.times([&mut run.ended_at]);
                self.run(&mut run.info);
            }
        });
        for (serial, before) in state.history.clone().into_records() {
            let mut record = before.clone();
            self.times([&mut record.run.ended_at]);
            self.run(&mut record.run.info);
            if record != before {
                state.history.put(serial, &record);
            }
        }
        change_all(&mut state.runs, |run| {
            self.run(&mut run.info);
            self.times(run.images.values_mut().map(|pin| &mut pin.resolved_at).chain(&mut run.retry_at));
            if let Some(gang) = &mut run.gang {
                let mut delayed: Vec<_> = gang.delayed.clone().into_iter().collect();
                self.times(delayed.iter_mut().map(|(_, until)| until));
                gang.delayed = delayed.into_iter().collect();
            }
        });
    }

    fn run(&mut self, run: &mut RunInfo) {
        self.times(run.planned_for.iter_mut().chain(&mut run.started_at).chain([&mut run.created_at]));
        for attempt in run.attempts.iter_mut().chain(&mut run.failure).map(Arc::<Attempt>::make_mut) {
            self.times(attempt.started_at.iter_mut().chain([&mut attempt.staged_at, &mut attempt.ended_at]));
        }
        self.evictions(&mut run.evictions);
        self.times(run.sizes.iter_mut().map(|change| &mut change.at));
        if let Some(array) = run.array.as_mut().map(Arc::make_mut) {
            let mut delayed: Vec<_> = array.delayed.clone().into_iter().collect();
            self.times(delayed.iter_mut().map(|((until, _), _)| until));
            array.delayed = delayed.into_iter().collect();
        }
    }
}
