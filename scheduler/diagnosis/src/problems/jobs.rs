//! Finds the problems of jobs: skipped starts, failed runs, and runs that wait.

use base::time::Timestamp;
use spec::job::{ConcurrencyPolicy, Job};
use state::{Condition, Eviction, JobEntry, Run, RunOutcome, SkippedStarts, State, StopReason};

use super::{ClusterView, EXPECTED_MILLIS, Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::{ProblemReason, SkipReason};
use crate::waits::RunWaits;

/// Returns the problems of a job: that it skips starts, and that it fails or has a run which waits for an agent. Waits that may
/// end are only a notice: those for room are usual where jobs fill the machines, and a lost agent is a problem of its own.
pub(super) fn job_problems(
    ClusterView { state, now, .. }: ClusterView<'_>,
    run_waits: &RunWaits<'_>,
    entry: &JobEntry,
) -> Vec<Problem> {
    let id = &entry.job.id;
    let failure = if runs_unattended(state, &entry.job) { job_failure(state, entry) } else { None };
    let failure = failure.map(|(reason, since)| (Severity::Warning, reason, since));
    let waiting = || {
        let is_late = |at: Timestamp| now.millis_since(at) >= EXPECTED_MILLIS;
        let mut late = state.runs_of(id).filter(|run| {
            is_late(run.info.created_at) && !is_busy_array(run) && run.info.awaits.runs.is_empty()
        });
        let (run, wait) = late.find_map(|run| Some((run, run_waits.room_reason(run)?)))?;
        let missing = run_waits.has_started(run).then(|| state.missing_instances(run));
        Some((Severity::Notice, ProblemReason::RunUnplaced { missing, wait }, run.info.created_at))
    };
    let stuck = || {
        let (run, wait) = state.runs_of(id).find_map(|run| {
            Some((run, run_waits.away_reason(run).or_else(|| run_waits.failing_instance(run))?))
        })?;
        Some((
            Severity::Notice,
            ProblemReason::RunStuck { run: run.info.id.clone(), wait },
            run.info.created_at,
        ))
    };
    let evicted = || {
        let mut queued = state.runs_of(id).filter(|run| !run_waits.has_started(run));
        let eviction = queued.find_map(|run| eviction_of(run))?;
        Some((Severity::Notice, ProblemReason::RunEvicted(eviction.cause), eviction.at))
    };
    let too_large = || {
        let run = state.runs_of(id).next()?;
        let reason = ProblemReason::RunTooLarge(run.info.id.clone(), run_waits.shortfall(run)?);
        Some((Severity::Warning, reason, run.info.created_at))
    };
    let problem = |cause, severity, reason, since| Problem {
        since: Some(since),
        ..Problem::new(severity, ProblemKind::Job, id.to_string(), cause, reason)
    };
    let skipped = unresolved_skips(state, entry).and_then(|skipped| {
        Some(problem(
            ProblemCause::SkippedStarts,
            Severity::Warning,
            ProblemReason::Skipped(skip_reason(state, entry)?),
            skipped.since,
        ))
    });
    let of_runs = too_large().or(failure).or_else(stuck).or_else(evicted).or_else(waiting);
    let of_runs =
        of_runs.map(|(severity, reason, since)| problem(ProblemCause::Job, severity, reason, since));
    skipped.into_iter().chain(of_runs).collect()
}

/// Whether the masters start a job or its successors, so that nobody is waiting for the result. Whoever starts a run by hand gets its
/// result, and nobody else has to act on a failure.
fn runs_unattended(state: &State, job: &Job) -> bool {
    let is_in_pipeline = !job.dependencies.is_empty() || state.dependents.contains_key(&job.id);

    let hook_job = state.certificates.ingress.hook_job.as_ref();
    let dns_job = state.certificates.acme.as_ref().and_then(|acme| acme.settings.dns_job.as_ref());
    let serves_ingress = [hook_job, dns_job].contains(&Some(&job.id));

    !job.schedules.is_empty() || is_in_pipeline || serves_ingress
}

/// Returns how a job fails, and since when: its latest run has failed, or a run is started again after a failure and is not
/// up yet.
pub fn job_failure(state: &State, entry: &JobEntry) -> Option<(ProblemReason, Timestamp)> {
    let mut retried = state.runs_of(&entry.job.id).filter(|run| {
        let has_delayed = run.gang.as_ref().is_some_and(|gang| !gang.delayed.is_empty());
        // The time stays set while the next attempt of a run without roles is in progress.
        let is_up = || state.tasks_of_run(&run.info.id).any(|task| task.condition == Condition::Running);
        (has_delayed || run.retry_at.is_some() && !is_up()) && eviction_of(run).is_none()
    });
    if let Some(attempt) = retried.find_map(|run| run.info.last_failure()) {
        return Some((ProblemReason::RunRetried { failure: attempt.message.to_string() }, attempt.ended_at));
    }
    // One that has waited for another run in vain says nothing of the job.
    let last = entry
        .ended_runs()
        .into_iter()
        .find(|run| run.info.waited_for.is_none() && run.info.awaits.runs.is_empty());
    let last = last.filter(|run| is_failure(run.outcome))?;
    Some((ProblemReason::RunFailed { failure: last.reason().to_string() }, last.ended_at))
}

/// Whether a run is an array with tasks. That its other indexes wait is normal.
fn is_busy_array(run: &Run) -> bool {
    run.info.array.as_ref().is_some_and(|array| !array.running.is_empty())
}

/// Returns the latest eviction of a run, unless an attempt that was placed after it has failed.
fn eviction_of(run: &Run) -> Option<&Eviction> {
    let eviction: &Eviction = run.info.evictions.last()?;
    run.info.last_failure().is_none_or(|attempt| attempt.staged_at <= eviction.at).then_some(eviction)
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
pub fn skip_reason(state: &State, entry: &JobEntry) -> Option<SkipReason> {
    let starts = Some(entry.skipped.in_a_row).filter(|starts| *starts > 0)?;
    let is_forbidden =
        entry.job.active_schedule().is_some_and(|it| it.concurrency_policy == ConcurrencyPolicy::Forbid);
    Some(match (entry.skipped.blocked_by.clone(), unresolved_skips(state, entry)) {
        (Some(run), Some(_)) => SkipReason::RunIsActive { starts, run, is_forbidden },
        (Some(run), None) => SkipReason::RunWasActive { starts, run },
        (None, unresolved) => SkipReason::NoLeader { starts, job: unresolved.map(|_| entry.job.id.clone()) },
    })
}
