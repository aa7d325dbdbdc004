//! Reports the apps whose visitors get errors, and the release with which that began. Decides when that release is rolled back.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::cold::ColdCollect;
use base::ids::{DeploymentId, GroupId};
use base::time::Timestamp;
use spec::task::volumes::VolumeKey;
use state::agent_condition::ObservedConditions;
use state::{
    AppEntry, Deploy, GroupDeploy, GroupRelease, GroupRequest, Presence, PutApp, ReleaseParts, State,
};

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::measured::load_history::LoadHistory;
use crate::measured::visitor_errors::{FailingRoutes, VisitorErrors};
use crate::measured::volume_copies::VolumeFinding;
use crate::reasons::ProblemReason;

/// Errors that begin this soon after a release are put down to it. Its tasks have to start, and a visitor has to come.
pub(crate) const SUSPECT_MILLIS: u64 = 600_000;
/// Time from the loss of a machine in which its visitors' errors are measured.
const NOTICED_MILLIS: u64 = 60_000;
/// Time from the end of an outage in which apps reconnect, and its last errors are measured.
const RECOVERY_MILLIS: u64 = 45_000;
/// From this share of errors on, the app counts as down.
const DOWN_PERCENT: u8 = 90;
/// From this share on, a release is clearly worse than the one before, which had less than a tenth.
pub(crate) const WORSE_PERCENT: u8 = 25;

pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    view.failing_routes.iter().filter_map(move |(id, errors)| {
        let is_open =
            |entry: &&_| AppEntry::unfinished_instances(entry) > 0 && view.state.maintenance_of(id).is_none();
        let entry = view.state.app(id).map(|entry| &**entry).filter(is_open)?;
        let (percent, since) = (errors.percent, errors.since);
        let is_over = has_recovered(view.state, view.agents, &GroupId::of_app(id), errors);
        let reason =
            match suspect(view.state, view.agents, view.volume_findings, entry, since, is_over, view.now) {
                Some(Suspect::Release(group, release)) => {
                    let change = format!("release {}", release.number);
                    ProblemReason::ErrorsSinceChange { percent, change, target: group.to_string() }
                }
                Some(Suspect::Change) => ProblemReason::ErrorsSinceChange {
                    percent,
                    change: "its last change".to_owned(),
                    target: id.to_string(),
                },
                None => ProblemReason::VisitorErrors { percent },
            };
        let severity = if percent >= DOWN_PERCENT { Severity::Critical } else { Severity::Warning };
        let problem =
            Problem::new(severity, ProblemKind::Route, id.to_string(), ProblemCause::VisitorErrors, reason);
        Some(Problem { since: Some(since), ..problem })
    })
}

/// What came just before the errors, and can be undone.
enum Suspect<'s> {
    Release(GroupId, &'s Arc<GroupRelease>),
    /// A change of the app that was no release of a group.
    Change,
}

/// Whether a machine of the group's tasks is away, or an app has had to start again since one was lost during the errors.
fn has_lost_a_machine(state: &State, agents: &ObservedConditions, group: &GroupId, since: Timestamp) -> bool {
    let lost = state.agents.values().filter(|agent| agent.presence == Presence::Lost);
    let lost_at =
        lost.map(|agent| agent.presence_since).filter(|at| at.plus_millis(NOTICED_MILLIS) >= since).min();
    state.apps_in(group.as_str()).any(|entry| {
        let tasks = || state.tasks_of(&entry.app.id);
        let is_service = entry.unfinished_instances() > 0 && entry.app.schedule.is_none();
        tasks().any(|task| task.is_unreachable() || agents.silent_seconds(&task.agent).is_some())
            || is_service && lost_at.is_some_and(|at| tasks().all(|task| task.staged_at >= at))
    })
}

/// Returns when an app last got other tasks. A restart, as in a rebalance, is nothing that a rollback would undo.
fn last_change(state: &State, entry: &AppEntry) -> Timestamp {
    let same =
        entry.versions.iter().rev().take_while(|app| state.definition_to_restore(entry, app).is_none());
    same.last().unwrap_or(&entry.app).config_version()
}

/// Whether a service with data that a change has left alone has not served since before the errors.
fn has_lost_its_data(state: &State, group: &GroupId, change: Timestamp, since: Timestamp) -> bool {
    let has_served = |task: &Arc<state::Task>| task.is_serving() && task.served_millis(since) > Some(0);
    !group.is_root()
        && services(state, group).any(|entry| {
            entry.app.has_local_data()
                && last_change(state, entry) < change
                && !state.tasks_of(&entry.app.id).any(has_served)
        })
}

/// Whether the errors have gone on although every service of the group was serving.
fn has_recovered(
    state: &State,
    agents: &ObservedConditions,
    group: &GroupId,
    errors: &VisitorErrors,
) -> bool {
    let has_served = |task: &Arc<state::Task>| {
        task.is_serving()
            && agents.silent_seconds(&task.agent).is_none()
            && task.served_millis(errors.until) >= Some(RECOVERY_MILLIS)
    };
    errors.until.millis_since(errors.since) >= RECOVERY_MILLIS
        && services(state, group).all(|entry| state.tasks_of(&entry.app.id).any(has_served))
}

/// Returns the apps of a group that should be running.
fn services<'s>(state: &'s State, group: &'s GroupId) -> impl Iterator<Item = &'s Arc<AppEntry>> {
    state
        .apps_in(group.as_str())
        .filter(|entry| entry.unfinished_instances() > 0 && entry.app.schedule.is_none())
}

/// There is none if the loss of a machine or a database explains the errors better, unless that outage `is_over`.
fn suspect<'s>(
    state: &'s State,
    agents: &ObservedConditions,
    findings: &[(VolumeKey, VolumeFinding)],
    entry: &AppEntry,
    since: Timestamp,
    is_over: bool,
    now: Timestamp,
) -> Option<Suspect<'s>> {
    let group = GroupId::of_app(&entry.app.id);
    let is_missing = |(key, finding): &(VolumeKey, _)| {
        *finding == VolumeFinding::Missing
            && if group.is_root() { key.owner_id() == entry.app.id.as_str() } else { key.is_in(&group) }
    };
    if !is_over && has_lost_a_machine(state, agents, &group, since) || findings.iter().any(is_missing) {
        return None;
    }
    let is_suspect = |version: Timestamp| {
        if version > since {
            // An outage that was under way has hidden when the errors of this change began.
            let before = Timestamp::from_millis(version.millis().saturating_sub(RECOVERY_MILLIS));
            return is_over && has_lost_its_data(state, &group, version, before.max(since));
        }
        since.millis_since(version) <= SUSPECT_MILLIS
            && (is_over || !has_lost_its_data(state, &group, version, since))
    };
    let own = last_change(state, entry);
    match state.releases_of_group(&group).last().filter(|release| !group.is_root() && release.version >= own)
    {
        Some(release) => (is_suspect(release.version) && state.previous_release(&group, now).is_some())
            .then_some(Suspect::Release(group, release)),
        None => (is_suspect(own) && entry.versions.iter().any(|app| app.config_version() < own))
            .then_some(Suspect::Change),
    }
}

/// Returns the changes that take back releases whose visitors get errors, if one of their apps has `autoRevert`.
pub fn rollbacks_for_visitors(
    state: &State,
    agents: &ObservedConditions,
    findings: &[(VolumeKey, VolumeFinding)],
    failing: &FailingRoutes,
    now: Timestamp,
    new_id: impl Fn() -> DeploymentId,
) -> Vec<GroupDeploy> {
    // Errors count only if the new tasks have served all along, since visitors also get them during a restart.
    let settled_millis = 2 * LoadHistory::step_millis(state);
    let has_settled = |entry: &Arc<AppEntry>| {
        let mut current = state.tasks_of(&entry.app.id).filter(|task| !task.is_outdated(&entry.app));
        entry.unfinished_instances() == 0
            || entry.app.schedule.is_some()
            || current.any(|task| task.is_serving() && task.served_millis(now) >= Some(settled_millis))
    };
    let is_judged = |changed: &[&Arc<AppEntry>]| {
        changed.iter().any(|entry| entry.app.upgrade_strategy.release.auto_revert == Some(true))
            && changed.iter().all(|entry| has_settled(entry))
    };
    let rollback = |entry: &Arc<AppEntry>, errors: &VisitorErrors| {
        let cause = format!("{}% of the requests to {} got an error", errors.percent, entry.app.id);
        let note = |to: Option<u64>| state.note_of_rollback(to, &entry.app.id, &cause);
        // After an outage a person decides: the data may be what is wrong.
        match suspect(state, agents, findings, entry, errors.since, false, now)? {
            Suspect::Release(group, release) => {
                let changed =
                    state.apps_below(group.as_str()).filter(|it| last_change(state, it) == release.version);
                let is_judged = release.returns_to.is_none() && is_judged(&Vec::from_iter(changed));
                let target = state.previous_release(&group, now).filter(|_| is_judged)?;
                let note = note(Some(target.number));
                Some((group.to_string(), state.rollback_to(&group, target, new_id(), note, true)?))
            }
            Suspect::Change => {
                let is_return =
                    entry.inputs_of(last_change(state, entry)).is_some_and(|inputs| inputs.is_restored);
                let target =
                    state.rollback_target(entry, now).filter(|_| !is_return && is_judged(&[entry]))?;
                let mut earlier = state.definition_to_restore(entry, entry.versions.get(target)?)?;
                Arc::make_mut(&mut earlier).instances = entry.app.instances;
                state.keep_passwords(&mut earlier);
                let put = vec![PutApp::replacing_current(state, earlier)];
                let note = note(None);
                let change = GroupDeploy {
                    deploy: Deploy { force: true, put, ..Deploy::new(new_id()) },
                    request: GroupRequest::ReturnApps,
                    address: GroupId::root(),
                    if_match: None,
                    release: Some(state::ReleaseRequest { note, lifetime: None }),
                    parts: ReleaseParts::default(),
                };
                Some((entry.app.id.to_string(), change))
            }
        }
    };
    let worse = failing.iter().filter(|(id, errors)| {
        errors.percent >= WORSE_PERCENT
            && state.maintenance_of(id).is_none()
            && state.feature_level().since_0_6()
    });
    worse
        .filter_map(|(id, errors)| rollback(state.app(id)?, errors))
        .cold_collect::<BTreeMap<_, _>>()
        .into_values()
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use state::Command;
    use state::testing::cluster::{TestState, app};

    use super::*;

    #[test]
    fn neither_a_restart_nor_a_database_that_is_down_is_a_reason_to_roll_back() {
        let is_blamed_with = |test: &TestState, findings: &[_]| {
            let now = Timestamp::from_millis(test.at + 1);
            suspect(
                &test.state,
                &ObservedConditions::default(),
                findings,
                test.entry("/shop/web"),
                now,
                false,
                now,
            )
            .is_some()
        };
        let is_blamed = |test: &TestState| is_blamed_with(test, &[]);
        let missing = |app| [(VolumeKey::first_of(app), VolumeFinding::Missing)];
        let mut test = TestState::new(0);
        let release = |test: &mut TestState, cmd| {
            test.advance(1_000);
            test.settle(vec![app("/shop/web", json!({"cmd": cmd}))]);
            is_blamed(test)
        };
        assert!(!release(&mut test, "first") && release(&mut test, "second"));
        assert!(!is_blamed_with(&test, &missing("/shop/db")) && is_blamed_with(&test, &missing("/blog/db")));
        test.advance(2 * SUSPECT_MILLIS);
        let restart =
            Deploy { restart: vec![test.entry("/shop/web").app.id.clone()], ..test.change(Vec::new()) };
        assert!(matches!(test.run(Command::Deploy(restart)), state::Outcome::Deployed { .. }));
        assert!(!is_blamed(&test));
        test.complete_all();
        test.settle(vec![state::testing::cluster::resident(json!({"id": "/shop/db"}))]);
        assert!(!release(&mut test, "third"));
    }

    #[test]
    fn a_release_is_blamed_for_errors_that_outlast_the_outage_of_a_database() {
        let (mut test, mut info) = (TestState::new(0), state::testing::cluster::info(10_000));
        info.version = "0.5.0".into();
        test.run(Command::RegisterAgent { id: None, info });
        let mount = json!({"name": "data", "target": "/data"});
        let db =
            json!({"id": "/shop/db", "container": {"docker": {"image": "db"}}, "sharedVolumes": [mount]});
        test.settle(vec![spec::app::create(&db, &spec::validation::features::Features::default()).unwrap()]);
        for cmd in ["good", "wrong"] {
            test.advance(1_000);
            test.settle(vec![app("/shop/web", json!({"cmd": cmd, "instances": 1}))]);
        }
        test.start_task("/shop/web", 0, 31_000);
        let (since, group) = (test.state.now.plus_seconds(1), GroupId::parse("/shop").unwrap());
        let is_blamed_after = |test: &TestState, since: Timestamp, seconds| {
            let (agents, now) = (ObservedConditions::default(), since.plus_seconds(300));
            let errors = VisitorErrors { since, until: since.plus_seconds(seconds), percent: 100 };
            let is_over = has_recovered(&test.state, &agents, &group, &errors);
            suspect(&test.state, &agents, &[], test.entry("/shop/web"), since, is_over, now).is_some()
        };
        // The errors began after the release, or before it.
        let starts =
            [since, Timestamp::from_millis(test.entry("/shop/web").app.config_version().millis() - 1)];
        assert!(!starts.iter().any(|since| is_blamed_after(&test, *since, 120)));
        test.advance(60_000);
        test.start_task("/shop/db", 0, 31_001);
        for since in starts {
            assert!(!is_blamed_after(&test, since, 75) && is_blamed_after(&test, since, 120));
        }
        test.advance(60_000);
        test.settle(vec![app("/shop/web", json!({"cmd": "no cure", "instances": 1}))]);
        assert!(!is_blamed_after(&test, since, 240), "the errors had outlasted the outage without it");
    }

    #[test]
    fn a_lost_machine_explains_errors_also_after_its_tasks_were_replaced() {
        let mut test = TestState::new(3);
        let tasks = test.run_app(app("/shop/db", json!({"instances": 1})));
        let (since, group) = (test.state.now, GroupId::parse("/shop").unwrap());
        let explains = |test: &TestState, since| {
            has_lost_a_machine(&test.state, &ObservedConditions::default(), &group, since)
        };
        test.advance(1_000);
        test.run(Command::MarkAgentLost { id: test.agent(2) });
        assert!(!explains(&test, since), "it had none of the group's tasks");
        test.run(Command::MarkAgentLost { id: test.agent(0) });
        assert!(explains(&test, since));
        test.run(Command::Expunge { tasks });
        assert!(explains(&test, since));
        test.start_task("/shop/db", 1, 31_000);
        assert!(explains(&test, since) && !explains(&test, since.plus_millis(2 * NOTICED_MILLIS)));
    }
}
