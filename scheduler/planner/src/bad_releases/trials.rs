//! Follows what the visitors of changed apps get, from the counters that ingresses report for each task.
//!
//! New tasks are compared with the old ones in one of two ways:
//!
//! * **Side by side**, while both serve. They get the same mix of requests at the same time, so whatever else is wrong hits both,
//!   and a second is enough to decide.
//! * **One after the other**, in all other cases. The errors then have to last for half a minute, with no outage in sight, and to
//!   exceed both what was usual before the change and what the old tasks answered last.
//!
//! While errors arrive that are neither clear nor negligible, the case is *in doubt*, and the watch of the new tasks goes on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use routes::{Answers, IngressReport};
use serde::{Deserialize, Serialize};
use spec::app::App;
use state::agent_condition::AgentConditions;
use state::{AppEntry, Goal, State, Symptom, Task};

use super::outages::{is_disturbed, services_around};
use super::tally::Tally;
use super::{TRIAL_MILLIS, suspect_change};

/// Least time between two looks at the reports.
const LOOK_MILLIS: u64 = 100;
/// So many of an app's latest requests say what is usual for it, and so many say how its old tasks do now.
const USUAL_REQUESTS: f64 = 200.0;
const LATEST_REQUESTS: f64 = 20.0;
/// An app of which little is known counts as if one of so many requests had failed.
const ASSUMED_REQUESTS: f64 = 100.0;
/// Time from the first error to the last, side by side. By then every ingress has reported an outage for the old tasks too.
const BESIDE_MILLIS: u64 = 1_000;
/// The same without old tasks. It is longer than a restart of something else, or a cold start.
const LASTING_MILLIS: u64 = 30_000;
/// Errors still go on if they stand out in this much of the recent past.
const RECENT_MILLIS: u64 = 10_000;
/// So many errors close together begin a doubt, if they are unusual.
const DOUBTFUL_ERRORS: f64 = 2.0;
/// A doubt ends after this time without an error, or after so many good answers.
const QUIET_MILLIS: u64 = 15_000;
const QUIET_REQUESTS: f64 = 30.0;

/// The last report of each ingress.
pub type IngressReports = BTreeMap<AgentId, Arc<IngressReport>>;
/// The apps that have had visitors since a recent change.
pub type TrialReports = BTreeMap<AppId, TrialReport>;

/// How a change fares with the visitors of one app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialReport {
    /// The version of the change.
    pub change: Timestamp,
    /// What the app's current tasks have answered since.
    pub answers: Answers,
    /// Until then the case is in doubt.
    pub doubt_until: Option<Timestamp>,
    /// The figures in words, once the change is clearly bad.
    pub failure: Option<String>,
}

/// What visitors mean for the replacement of an app's tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ruling {
    /// The new tasks stay watched until then.
    Doubt(Timestamp),
    /// They have failed, for this reason.
    Reject(String),
}

/// What the leader remembers of visitors.
#[derive(Clone, Debug, Default)]
pub struct VisitorTrials {
    looked_at: Timestamp,
    last_reports: IngressReports,
    usual: BTreeMap<AppId, Tally>,
    trials: BTreeMap<AppId, Trial>,
    /// Each with the configuration that it is about.
    rulings: BTreeMap<AppId, (Timestamp, Ruling)>,
    reports: Arc<TrialReports>,
}

/// One change, as the visitors of one app see it.
#[derive(Clone, Debug, Default)]
struct Trial {
    change: Timestamp,
    /// What was usual until then.
    before: Tally,
    /// The last answers of old tasks.
    old_latest: Tally,
    /// Whether those excuse nothing once the deployment is over. See [`follows_failure`].
    follows_failure: bool,
    /// All answers of new tasks.
    answers: Answers,
    /// Those of them that no outage explains.
    judged: Tally,
    beside: Comparison,
    streak: Option<Streak>,
    last_error_at: Option<Timestamp>,
    good_since_error: f64,
    failure: Option<String>,
}

/// The answers of new and old tasks while both have served.
#[derive(Clone, Copy, Debug, Default)]
struct Comparison {
    new: Tally,
    old: Tally,
    first_error_at: Option<Timestamp>,
}

/// The answers since errors have begun that stand out.
#[derive(Clone, Debug)]
struct Streak {
    began_at: Timestamp,
    all: Tally,
    recent: VecDeque<(Timestamp, Tally)>,
}

/// What the tasks of an app have answered since the last look.
#[derive(Default)]
struct Round {
    new: Answers,
    old: Answers,
    are_side_by_side: bool,
    /// Whether nothing but the change explains errors.
    is_undisturbed: bool,
}

impl VisitorTrials {
    /// Sets what was usual for an app before this leader began to count.
    pub fn recall(&mut self, app: AppId, answers: Answers) {
        self.usual.insert(app, Tally::default().followed_by(answers.into(), USUAL_REQUESTS));
    }

    /// Returns how the recent changes fare.
    pub fn reports(&self) -> &Arc<TrialReports> {
        &self.reports
    }

    /// Whether the next reports may decide something, so that they should be looked at soon.
    pub fn awaits_reports(&self, state: &State, now: Timestamp) -> bool {
        let may_begin = now.millis_since(state.root_version) < TRIAL_MILLIS || !state.deployments.is_empty();
        !self.trials.is_empty() || may_begin && !self.last_reports.is_empty()
    }

    pub(crate) fn ruling(&self, entry: &AppEntry) -> Option<&Ruling> {
        let (config, ruling) = self.rulings.get(&entry.app.id)?;
        (*config == entry.app.config_version()).then_some(ruling)
    }

    /// Takes the latest reports into account. Returns the apps whose new tasks have to end.
    pub(crate) fn observe(
        &mut self,
        state: &State,
        agents: &AgentConditions,
        reports: &IngressReports,
        now: Timestamp,
    ) -> Vec<AppId> {
        if (self.looked_at..self.looked_at.plus_millis(LOOK_MILLIS)).contains(&now) {
            return Vec::new();
        }
        self.looked_at = now;
        self.close_trials(state, now);

        let answered = self.new_answers(reports);
        if !answered.is_empty() {
            self.usual.retain(|app, _| state.app(app).is_some());
            self.last_reports.retain(|agent, _| state.agents.contains_key(agent));
        }
        for (app, by_address) in answered {
            if let Some(entry) = state.app_by_path(app) {
                self.count(state, agents, entry, &by_address, now);
            }
        }

        self.reports =
            Arc::new(self.trials.iter().map(|(app, trial)| (app.clone(), trial.report())).collect());
        self.rulings = rulings(state, &self.reports, now);
        let rejected = self.rulings.iter().filter(|(_, (_, ruling))| matches!(ruling, Ruling::Reject(_)));
        rejected.map(|(app, _)| app.clone()).collect()
    }

    /// Forgets the trials that are over. Once rejected tasks are gone, the next ones begin with a clean record.
    fn close_trials(&mut self, state: &State, now: Timestamp) {
        self.trials.retain(|app, trial| {
            let Some(entry) = state.app(app).filter(|it| suspect_change(state, it) == trial.change) else {
                return false;
            };
            if trial.failure.is_some() {
                let replacing = replacing_apps(state, entry, trial.change);
                if !replacing.is_empty() {
                    return replacing.iter().any(|entry| has_new_tasks(state, entry));
                }
            }
            let may_go_on =
                trial.streak.as_ref().is_some_and(|it| now.millis_since(it.began_at) < TRIAL_MILLIS);
            is_on_trial(state, entry, trial.change, now) || may_go_on
        });
    }

    /// Returns what each backend has answered since the last reports, by app. The first report of an ingress is only a starting point.
    fn new_answers<'r>(
        &mut self,
        reports: &'r IngressReports,
    ) -> BTreeMap<&'r str, Vec<(SocketAddr, Answers)>> {
        let mut answered = BTreeMap::<&str, Vec<_>>::new();
        for (agent, report) in reports.iter().filter(|(_, report)| report.traffic_at_millis.is_some()) {
            if self.last_reports.get(agent).is_some_and(|last| Arc::ptr_eq(last, report)) {
                continue;
            }
            let Some(last) = self.last_reports.insert(agent.clone(), report.clone()) else { continue };
            for (app, traffic) in &report.traffic {
                for (address, total) in &traffic.backends {
                    let earlier = last.traffic.get(app).and_then(|traffic| traffic.backends.get(address));
                    let more = growth(earlier.copied().unwrap_or_default(), *total);
                    if more.requests > 0 {
                        answered.entry(app).or_default().push((*address, more));
                    }
                }
            }
        }
        answered
    }

    fn count(
        &mut self,
        state: &State,
        agents: &AgentConditions,
        entry: &AppEntry,
        by_address: &[(SocketAddr, Answers)],
        now: Timestamp,
    ) {
        let app = &entry.app.id;
        let usual = self.usual.entry(app.clone()).or_default();
        let before = *usual;
        for (_, answers) in by_address {
            *usual = usual.followed_by((*answers).into(), USUAL_REQUESTS);
        }

        let change = suspect_change(state, entry);
        if !self.trials.contains_key(app) && !is_on_trial(state, entry, change, now) {
            return;
        }
        let trial = self.trials.entry(app.clone()).or_insert_with(|| Trial {
            change,
            before,
            follows_failure: follows_failure(state, entry),
            ..Trial::default()
        });
        if trial.follows_failure && replacing_apps(state, entry, change).is_empty() {
            trial.old_latest = Tally::default();
        }
        let round = Round {
            is_undisturbed: has_taken_effect(state, entry, change)
                && !is_disturbed(state, agents, entry, change, now),
            ..Round::of(state, entry, by_address)
        };
        trial.add(app, &round, now);

        // The errors of a bad release must not make the next one look usual.
        if trial.failure.is_some() {
            *usual = trial.before;
        }
    }
}

/// Returns by how much a counter has grown. One that has gone down has begun anew.
fn growth(earlier: Answers, later: Answers) -> Answers {
    match (later.requests.checked_sub(earlier.requests), later.errors.checked_sub(earlier.errors)) {
        (Some(requests), Some(errors)) => Answers { requests, errors },
        _ => later,
    }
}

fn is_on_trial(state: &State, entry: &AppEntry, change: Timestamp, now: Timestamp) -> bool {
    now.millis_since(change) < TRIAL_MILLIS || !replacing_apps(state, entry, change).is_empty()
}

/// Whether an app's old tasks have failed their visitors, and the change is no return to a sound version. Such a change may replace
/// them, since it is no worse. But if it keeps their errors it has failed too, and no rollback may pick it.
fn follows_failure(state: &State, entry: &AppEntry) -> bool {
    let has_failed = |app: &App| {
        let failure = entry.rejection_of(app.config_version()).and_then(|it| it.failure.as_ref());
        failure.is_some_and(|failure| failure.symptom == Symptom::VisitorErrors)
    };
    let mut earlier = entry.versions.iter().filter(|app| app.config_version() < entry.app.config_version());
    state.tasks_of(&entry.app.id).any(|task| task.is_outdated(&entry.app) && has_failed(&task.app))
        && !earlier.any(|app| {
            entry.rejection_of(app.config_version()).is_none()
                && state.definition_to_restore(entry, app).is_none()
        })
}

fn has_new_tasks(state: &State, entry: &AppEntry) -> bool {
    state.tasks_of(&entry.app.id).any(|task| task.goal == Goal::Running && !task.is_outdated(&entry.app))
}

/// Whether a new task of the change serves, and none of its services is down for its restart.
fn has_taken_effect(state: &State, entry: &AppEntry, change: Timestamp) -> bool {
    let mut changed = services_around(state, entry);
    changed.retain(|service| service.app.config_version() == change && service.unfinished_instances() > 0);
    let serves = |service: &AppEntry, must_be_new: bool| {
        let mut tasks = state.tasks_of(&service.app.id);
        tasks.any(|task| task.is_serving() && !(must_be_new && task.is_outdated(&service.app)))
    };
    changed.iter().all(|service| serves(service, false))
        && (changed.is_empty() || changed.iter().any(|service| serves(service, true)))
}

/// Returns the apps whose replacement the visitors of `entry` decide on. If the change has left that app alone, these are the others
/// that it replaces, except those with data, whose old version may not read what the new one has written.
pub(super) fn replacing_apps<'s>(
    state: &'s State,
    entry: &'s AppEntry,
    change: Timestamp,
) -> Vec<&'s AppEntry> {
    let is_being_replaced = |entry: &AppEntry| {
        let app = &entry.app;
        app.config_version() == change
            && state.deployment_of(&app.id).is_some_and(|it| it.release(&app.id).is_some())
    };
    if entry.app.config_version() == change {
        return if is_being_replaced(entry) { vec![entry] } else { Vec::new() };
    }
    let mut others = services_around(state, entry);
    others.retain(|service| is_being_replaced(service) && !service.app.has_local_data());
    others
}

fn rulings(state: &State, reports: &TrialReports, now: Timestamp) -> BTreeMap<AppId, (Timestamp, Ruling)> {
    let mut rulings = BTreeMap::new();
    for (app, report) in reports {
        let ruling = match (&report.failure, report.doubt_until) {
            (Some(cause), _) => Ruling::Reject(cause.clone()),
            (None, Some(until)) if until > now => Ruling::Doubt(until),
            _ => continue,
        };
        let Some(entry) = state.app(app) else { continue };
        for replacing in replacing_apps(state, entry, report.change) {
            if !matches!(rulings.get(&replacing.app.id), Some((_, Ruling::Reject(_)))) {
                rulings.insert(replacing.app.id.clone(), (report.change, ruling.clone()));
            }
        }
    }
    rulings
}

impl Round {
    fn of(state: &State, entry: &AppEntry, by_address: &[(SocketAddr, Answers)]) -> Self {
        let wanted = state.tasks_of(&entry.app.id).filter(|task| task.goal == Goal::Running);
        let (old, new): (Vec<_>, Vec<_>) = wanted.partition(|task| task.is_outdated(&entry.app));
        let are_side_by_side = [&old, &new].iter().all(|tasks| tasks.iter().any(|task| task.is_serving()));

        let sum_of = |tasks: &[&Arc<Task>]| {
            let places = BTreeSet::from_iter(tasks.iter().flat_map(|task| places_of(state, task)));
            let mut sum = Answers::default();
            for (address, answers) in by_address {
                if [Some(address.port()), None].iter().any(|port| places.contains(&(address.ip(), *port))) {
                    sum += *answers;
                }
            }
            sum
        };
        Self { new: sum_of(&new), old: sum_of(&old), are_side_by_side, is_undisturbed: false }
    }
}

/// Returns where ingresses reach a task: at ports of its machine, and at any port of its own addresses.
fn places_of(state: &State, task: &Task) -> Vec<(IpAddr, Option<u16>)> {
    let Some(machine) = state.agents.get(&task.agent).map(|agent| agent.info.ip) else { return Vec::new() };
    let own = task.addresses.iter().filter(|ip| **ip != machine).map(|ip| (*ip, None));
    task.host_ports.iter().map(|port| (machine, Some(*port))).chain(own).collect()
}

impl Trial {
    fn add(&mut self, app: &AppId, round: &Round, now: Timestamp) {
        let (new, old) = (Tally::from(round.new), Tally::from(round.old));
        self.answers += round.new;
        self.old_latest = self.old_latest.followed_by(old, LATEST_REQUESTS);
        if self.failure.is_some() {
            return;
        }

        if round.are_side_by_side || round.is_undisturbed {
            self.judged = self.judged.plus(new);
            self.good_since_error += new.requests;
            if new.errors > 0.0 {
                (self.last_error_at, self.good_since_error) = (Some(now), 0.0);
            }
        }
        if round.are_side_by_side {
            let first_error_at = self.beside.first_error_at.or((new.errors > 0.0).then_some(now));
            self.beside =
                Comparison { new: self.beside.new.plus(new), old: self.beside.old.plus(old), first_error_at };
        }
        if !round.is_undisturbed {
            self.streak = None;
        } else if new.requests > 0.0 {
            self.extend_streak(new, now);
        }

        // Only an error can be the last straw.
        if new.errors > 0.0 {
            self.failure = self.worse_beside(app, now).or_else(|| self.worse_afterwards(app, now));
        }
    }

    /// Returns what is expected of the new tasks, with enough weight to compare with.
    fn expected(&self) -> Tally {
        let worse = if self.old_latest.share() > self.before.share() { self.old_latest } else { self.before };
        worse.weighing(self.before.requests.max(ASSUMED_REQUESTS))
    }

    fn extend_streak(&mut self, new: Tally, now: Timestamp) {
        let mut streak = self.streak.take().unwrap_or(Streak {
            began_at: now,
            all: Tally::default(),
            recent: VecDeque::new(),
        });
        streak.all = streak.all.plus(new);
        streak.recent.push_back((now, new));
        streak.recent.retain(|(at, _)| now.millis_since(*at) < RECENT_MILLIS);
        if streak.all.exceeds(self.expected()) {
            self.streak = Some(streak);
        }
    }

    fn worse_beside(&self, app: &AppId, now: Timestamp) -> Option<String> {
        let Comparison { new, old, first_error_at } = self.beside;
        // Round robin can send the same task every request for a page that has always failed. Then the app as a whole is no worse.
        let both = new.plus(old);
        let added_errors = both.errors - self.before.share() * both.requests;

        let is_worse = now.millis_since(first_error_at?) >= BESIDE_MILLIS
            && new.is_clearly_worse_than(old)
            && new.exceeds(self.old_latest)
            && added_errors >= new.errors / 2.0;
        is_worse.then(|| {
            format!(
                "{} from the new tasks, and {:.0} of {:.0} from the old ones",
                failed(app, new),
                old.errors,
                old.requests
            )
        })
    }

    fn worse_afterwards(&self, app: &AppId, now: Timestamp) -> Option<String> {
        let streak = self.streak.as_ref()?;
        let recent = streak.recent.iter().fold(Tally::default(), |sum, (_, more)| sum.plus(*more));
        let is_worse = now.millis_since(streak.began_at) >= LASTING_MILLIS
            && self.has_clear_streak()
            && recent.exceeds(self.expected());
        is_worse.then(|| failed(app, streak.all))
    }

    fn has_clear_streak(&self) -> bool {
        let mut expected = self.expected();
        expected.errors = expected.errors.max(1.0);
        self.streak.as_ref().is_some_and(|streak| streak.all.is_clearly_worse_than(expected))
    }

    fn report(&self) -> TrialReport {
        // However many good answers came before, a few errors in a row may be the first visits to a broken page.
        let has_begun =
            |it: &Streak| it.all.errors >= DOUBTFUL_ERRORS && it.all.may_be_worse_than(self.expected());
        let stands_out = self.judged.may_be_worse_than(self.expected())
            || self.has_clear_streak()
            || self.streak.as_ref().is_some_and(has_begun);
        let is_in_doubt = stands_out && self.good_since_error < QUIET_REQUESTS && self.failure.is_none();
        TrialReport {
            change: self.change,
            answers: self.answers,
            doubt_until: if is_in_doubt {
                self.last_error_at.map(|at| at.plus_millis(QUIET_MILLIS))
            } else {
                None
            },
            failure: self.failure.clone(),
        }
    }
}

fn failed(app: &AppId, tally: Tally) -> String {
    let Tally { requests, errors } = tally;
    format!(
        "{:.0}% of the requests to {app} got an error: {errors:.0} of {requests:.0}",
        100.0 * tally.share()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_late_errors_begin_a_doubt_that_good_answers_end() {
        let (app, mut trial) = (AppId::parse("/web").unwrap(), Trial::default());
        let mut is_in_doubt_after = |second: u64, requests, errors| {
            let round = Round { new: Answers { requests, errors }, is_undisturbed: true, ..Round::default() };
            trial.add(&app, &round, Timestamp::from_millis(second * 1000));
            trial.report().doubt_until.is_some()
        };
        assert!(!is_in_doubt_after(1, 300, 0));
        assert!(!is_in_doubt_after(2, 4, 1), "one error is bad luck");
        assert!(is_in_doubt_after(3, 4, 1));
        assert!(!is_in_doubt_after(4, 20, 0));
    }
}
