//! Finds the problems of jobs: skipped starts, failed runs, and runs that wait.

use spec::job::ConcurrencyPolicy;
use spec::time::Timestamp;
use state::{Condition, JobEntry, RunOutcome, SkippedStarts, State, StopReason};

use super::{ClusterView, EXPECTED_MILLIS, Problem, ProblemCause, ProblemKind, Severity};
use crate::waits::RunWaits;

/// Returns the problems of a job: that it skips starts, and that it fails or has a run which waits for an agent. Waits that may
/// end are only a notice: those for room are usual where jobs fill the machines, and a lost agent is a problem of its own.
pub(super) fn job_problems(
    ClusterView { state, now, .. }: ClusterView<'_>,
    run_waits: &RunWaits<'_>,
    entry: &JobEntry,
) -> Vec<Problem> {
    let id = &entry.job.id;
    let failure = job_failure(state, entry).map(|(reason, since)| (Severity::Warning, reason, since));
    let waiting = || {
        let is_late = |at: Timestamp| now.millis_since(at) >= EXPECTED_MILLIS;
        let mut late = state.runs_of(id).filter(|run| is_late(run.info.created_at));
        let (run, reason) = late.find_map(|run| Some((run, run_waits.room_reason(run)?)))?;
        let waiting = match state.missing_instances(run) {
            _ if !run_waits.has_started(run) => "a run waits".to_owned(),
            1 => "an instance of a run waits".to_owned(),
            count => format!("{count} instances of a run wait"),
        };
        Some((Severity::Notice, format!("{waiting} to be started: {reason}"), run.info.created_at))
    };
    let stuck = || {
        let (run, reason) = state.runs_of(id).find_map(|run| Some((run, run_waits.away_reason(run)?)))?;
        Some((Severity::Notice, format!("run {} waits: {reason}", run.info.id), run.info.created_at))
    };
    let too_large = || {
        let run = state.runs_of(id).next()?;
        let reason = format!("run {} cannot start: it {}", run.info.id, run_waits.shortfall(run)?);
        Some((Severity::Warning, reason, run.info.created_at))
    };
    let problem = |cause, severity, reason, since| Problem {
        severity,
        kind: ProblemKind::Job,
        name: id.to_string(),
        reason,
        since: Some(since),
        command: format!("clusterctl runs {id}"),
        cause,
        host: None,
        agent: String::new(),
        is_unknown: false,
    };
    let skipped = unresolved_skips(state, entry).and_then(|skipped| {
        Some(problem(
            ProblemCause::SkippedStarts,
            Severity::Warning,
            skip_reason(state, entry)?,
            skipped.since,
        ))
    });
    let of_runs = too_large().or(failure).or_else(stuck).or_else(waiting);
    let of_runs =
        of_runs.map(|(severity, reason, since)| problem(ProblemCause::Job, severity, reason, since));
    skipped.into_iter().chain(of_runs).collect()
}

/// Returns how a job fails, and since when: its latest run has failed, or a run is started again after a failure and is not
/// up yet.
pub fn job_failure(state: &State, entry: &JobEntry) -> Option<(String, Timestamp)> {
    let mut retried = state.runs_of(&entry.job.id).filter(|run| {
        let has_delayed = run.gang.as_ref().is_some_and(|gang| !gang.delayed.is_empty());
        // The time stays set while the next attempt of a run without roles is in progress.
        let is_up = || state.tasks_of_run(&run.info.id).any(|task| task.condition == Condition::Running);
        has_delayed || run.retry_at.is_some() && !is_up()
    });
    if let Some(attempt) = retried.find_map(|run| run.info.last_failure()) {
        return Some((
            format!("a run is started again after a failure: {}", attempt.message),
            attempt.ended_at,
        ));
    }
    // One that has waited for an earlier run until it was too late says nothing of the job.
    let last = entry.ended_runs().into_iter().find(|run| run.info.waited_for.is_none());
    let last = last.filter(|run| is_failure(run.outcome))?;
    Some((format!("its last run has failed: {}", last.reason()), last.ended_at))
}

/// Whether a run has failed. One that a person has stopped has not.
fn is_failure(outcome: RunOutcome) -> bool {
    match outcome {
        RunOutcome::Succeeded => false,
        RunOutcome::Failed => true,
        RunOutcome::Stopped(reason) => matches!(reason, StopReason::TooLong | StopReason::NotStarted),
    }
}

/// Returns the skipped starts of a job while they matter: the run in their way is still active, or no run has made up for
/// those that were missed.
pub fn unresolved_skips<'e>(state: &State, entry: &'e JobEntry) -> Option<&'e SkippedStarts> {
    let skipped = &entry.skipped;
    let is_unresolved = match &skipped.blocked_by {
        Some(run) => state.runs.contains_key(run),
        None => skipped.count > 0 && entry.last_start < skipped.last,
    };
    (is_unresolved && entry.job.active_schedule().is_some()).then_some(skipped)
}

/// Says why the latest starts of a job were skipped and, while they matter, what to do. `None` if none was ever skipped.
pub fn skip_reason(state: &State, entry: &JobEntry) -> Option<String> {
    let (id, SkippedStarts { in_a_row, blocked_by, .. }) = (&entry.job.id, &entry.skipped);
    let starts = match in_a_row {
        0 => return None,
        1 => "1 scheduled start was".to_owned(),
        count => format!("{count} scheduled starts were"),
    };
    let no_leader = "missed because the cluster had no leader within `startingDeadlineSeconds`";
    let policy = entry.job.active_schedule().map(|schedule| schedule.concurrency_policy);
    let policy = if policy == Some(ConcurrencyPolicy::Forbid) { " (FORBID)" } else { "" };
    Some(match (blocked_by, unresolved_skips(state, entry)) {
        (Some(run), Some(_)) => format!(
            "{starts} skipped because run {run} is still active{policy}; to do: if it hangs, `clusterctl stop {run}` stops \
             it, and `maxRunSeconds` limits later runs"
        ),
        (Some(run), None) => format!("{starts} skipped while run {run} was active"),
        (None, Some(_)) => format!("{starts} {no_leader}; to do: `clusterctl jobs --start {id}` runs it now"),
        (None, None) => format!("{starts} {no_leader}"),
    })
}
