//! Judges a change by what has shown after the watch of its tasks: errors of visitors, and late crashes. The rule is the leader's own
//! ([`planner::bad_releases`]), so that no client is told of a success which the leader is about to take back.

use std::collections::BTreeSet;

use base::ids::{DeploymentId, GroupId};
use base::time::Timestamp;
use mutants::Mutant;
use planner::bad_releases::{self, Evidence, TRIAL_MILLIS};
use routes::Answers;
use state::{AppEntry, Command, ReleaseFailure, State, Symptom};

use super::{Case, Change, Failure, FailureKind, Observed, Patience, Verdict, failed};

/// Returns the verdict that counts, given what the deployment and the tasks say.
pub(super) fn review(case: &Case<'_>, verdict: Verdict) -> Verdict {
    let kind = verdict.failure().map(|failure| failure.kind);
    if matches!(kind, Some(FailureKind::Stopped | FailureKind::Reverted))
        || mutants::is_enabled(Mutant::IgnoreVisitors)
    {
        return verdict;
    }
    let Case { state, now, .. } = *case;
    let any_id = DeploymentId(Default::default());

    if let Some(failure) = found_failure(case) {
        if bad_releases::next_step(state, &failure, now, any_id).is_some() {
            return Verdict::Concluding(failure.app);
        }
        let kind = match failure.symptom {
            Symptom::Crashes => FailureKind::Unstable,
            Symptom::VisitorErrors => FailureKind::Errors,
        };
        return failed(kind, &failure.app, failure.cause);
    }
    if let Some(failure) = verdict.failure().and_then(|failure| crashing_start(case, failure))
        && bad_releases::rollback(state, &failure, now, any_id).is_some()
    {
        return Verdict::Concluding(failure.app);
    }

    if !verdict.is_success() {
        return verdict;
    }
    inherited_errors(case).unwrap_or(if is_in_doubt(case) { Verdict::WatchingVisitors } else { verdict })
}

/// Returns the apps of the change, and the others whose visitors put it to the test.
fn witnesses<'a>(case: &Case<'a>) -> impl Iterator<Item = &'a AppEntry> + use<'a> {
    let (state, version) = (case.state, case.change.version);
    let tried = case.observed.trials.iter().filter(|(_, trial)| trial.change == version).map(|(app, _)| app);
    let apps = BTreeSet::from_iter(case.change.apps.iter().chain(tried));
    apps.into_iter().filter_map(|app| state.app(app)).map(|entry| &**entry)
}

fn found_failure(case: &Case<'_>) -> Option<ReleaseFailure> {
    let evidence = case.observed.evidence(case.now);
    let version = case.change.version;
    let failure =
        witnesses(case).find_map(|entry| bad_releases::failure_of(case.state, entry, version, evidence))?;
    // The crashes of a version that was replaced before it had worked are told with the fate of its deployment.
    let entry = case.state.app(&failure.app)?;
    (failure.symptom == Symptom::VisitorErrors || entry.was_stable(version)).then_some(failure)
}

/// Whether errors are still being judged, or have been and the deployment is about to stop for them.
fn is_in_doubt(case: &Case<'_>) -> bool {
    let mut trials = case.observed.trials.values().filter(|trial| trial.change == case.change.version);
    trials.any(|trial| trial.doubt_until > Some(case.now) || trial.failure.is_some())
}

/// A change is no success if it leaves a version in place that has failed its visitors, and still does.
fn inherited_errors(case: &Case<'_>) -> Option<Verdict> {
    case.current_apps().filter(|entry| entry.app.version < case.change.version).find_map(|entry| {
        let failure = entry.rejection_of(entry.app.config_version())?.failure.as_ref()?;
        let goes_on = failure.symptom == Symptom::VisitorErrors
            && case.observed.failing_routes.contains_key(&entry.app.id);
        goes_on.then(|| failed(FailureKind::Errors, &failure.app, &failure.cause))
    })
}

/// Returns what the tasks of the change have answered.
pub(super) fn answers(case: &Case<'_>) -> Answers {
    let mut sum = Answers::default();
    for trial in case.observed.trials.values().filter(|trial| trial.change == case.change.version) {
        sum += trial.answers;
    }
    sum
}

/// Returns the failure of a change whose app had no serving task to replace, and has never got past its start.
fn crashing_start(case: &Case<'_>, failure: &Failure) -> Option<ReleaseFailure> {
    let (entry, version) = (case.state.app(&failure.app)?, case.change.version);
    let is_such = matches!(failure.kind, FailureKind::Unstable | FailureKind::Failing(_))
        && is_unproven(entry, case.now)
        && entry.app.config_version() == version;
    let (app, cause) = (failure.app.clone(), failure.cause.clone());
    is_such.then_some(ReleaseFailure { version, app, symptom: Symptom::Crashes, cause, at: case.now })
}

fn is_unproven(entry: &AppEntry, now: Timestamp) -> bool {
    entry.app.upgrade_strategy.release.auto_revert == Some(true)
        && !entry.has_stable_config()
        && entry.has_failed()
        && now.millis_since(entry.app.config_version()) < TRIAL_MILLIS
}

impl<'a> Observed<'a> {
    fn evidence(&self, now: Timestamp) -> Evidence<'a> {
        Evidence { agents: self.agents.of_agents(), trials: self.trials, now }
    }
}

/// Returns what the leader has to do about the bad releases of the whole cluster: at most one command for each.
pub fn steps_for_bad_releases(
    state: &State,
    observed: Observed<'_>,
    now: Timestamp,
    mut new_id: impl FnMut() -> DeploymentId,
) -> Vec<Command> {
    let mut steps = Vec::new();
    let mut handled = BTreeSet::new();
    for failure in bad_releases::failures(state, observed.evidence(now)) {
        if !handled.contains(&failure.version)
            && let Some(step) = bad_releases::next_step(state, &failure, now, new_id())
        {
            handled.insert(failure.version);
            steps.push(step);
        }
    }

    for entry in state.apps.values().filter(|entry| !entry.is_removed && is_unproven(entry, now)) {
        let (app, version) = (&entry.app.id, entry.app.config_version());
        let group = GroupId::of_app(app);
        let path = if entry.project_name().is_some() { group.as_str() } else { app.as_str() };
        let Some(change) = Change::at(state, path, Some(version)) else { continue };
        let case = Case::new(state, &change, Patience::default(), observed, now);

        if let Some(failure) = case.judge().0.failure().and_then(|failure| crashing_start(&case, failure))
            && handled.insert(version)
        {
            steps.extend(bad_releases::rollback(state, &failure, now, new_id()));
        }
    }
    steps
}
