//! The JSON of jobs and runs as Metronome has it (metronome.md sections 3 to 5). Fields and states of ours are shown
//! with `extensions=true`.

use diagnosis::problems::skip_reason;
use serde_json::{Value, json};
use spec::ids::TaskId;
use spec::job::{Job, Schedule};
use spec::protocol::TaskState;
use spec::time::Timestamp;
use state::{Condition, EndedRun, EndedRuns, JobEntry, Run, RunInfo, RunOutcome, State, Task};
use views::documents::hidden_values::hide_values;

use crate::responses::query::{FieldSet, JobEmbed};

/// Formats a time as Metronome does: `2016-07-15T13:02:59.735+0000`.
fn time(at: Timestamp) -> String {
    format!("{}+0000", at.to_string().trim_end_matches('Z'))
}

/// Returns a job with its optional parts. `now` determines when its next run is due.
pub(crate) fn job_json(state: &State, entry: &JobEntry, embed: JobEmbed, now: Timestamp) -> Value {
    let job = &entry.job;
    let mut shown =
        if embed.fields.is_extended() { json!(&**job) } else { json!(&*job.without_extensions()) };
    if embed.fields.hides_values() {
        hide_values(&mut shown);
    }
    shown["schedules"] = schedules_json(job, now);
    if embed.active_runs {
        let runs: Vec<Value> =
            state.runs_of(&job.id).map(|run| active_run_json(state, run, embed.fields)).collect();
        if !runs.is_empty() || embed.is_single {
            shown["activeRuns"] = runs.into();
        }
    }
    if embed.history {
        let mut history = summary_json(state, entry, embed.fields);
        history["successfulFinishedRuns"] = finished_runs_json(&entry.successes, embed.fields);
        history["failedFinishedRuns"] = finished_runs_json(&entry.failures, embed.fields);
        shown["history"] = history;
    }
    if embed.history_summary {
        shown["historySummary"] = summary_json(state, entry, embed.fields);
    }
    shown
}

/// Returns the schedules of a job.
pub(crate) fn schedules_json(job: &Job, now: Timestamp) -> Value {
    job.schedules.iter().map(|schedule| schedule_json(schedule, now)).collect()
}

/// Returns a schedule with the time of its next run, if there is one.
pub(crate) fn schedule_json(schedule: &Schedule, now: Timestamp) -> Value {
    let mut shown = json!(schedule);
    if let Some(next) = schedule.next_run(now) {
        shown["nextRunAt"] = time(next).into();
    }
    shown
}

fn summary_json(state: &State, entry: &JobEntry, fields: FieldSet) -> Value {
    let last = |runs: &EndedRuns| runs.latest.front().map(|run| time(run.ended_at));
    let mut shown = json!({
        "successCount": entry.successes.count,
        "failureCount": entry.failures.count,
        "lastSuccessAt": last(&entry.successes),
        "lastFailureAt": last(&entry.failures),
    });
    if fields.is_extended() {
        shown["skippedCount"] = entry.skipped.count.into();
        if let Some(reason) = skip_reason(state, entry) {
            shown["lastSkippedAt"] = time(entry.skipped.last).into();
            shown["skipReason"] = reason.into();
        }
    }
    shown
}

fn finished_runs_json(runs: &EndedRuns, fields: FieldSet) -> Value {
    let finished = |run: &EndedRun| {
        let attempts = run.info.attempts.iter();
        let mut shown = json!({
            "id": run.info.id.name(),
            "createdAt": time(run.info.created_at),
            "finishedAt": time(run.ended_at),
            "tasks": attempts.map(|attempt| run.info.task_of(attempt)).collect::<Vec<_>>(),
        });
        if fields.is_extended() {
            shown["status"] = status_of(run.outcome, fields).into();
            shown["reason"] = run.reason().into();
        }
        shown
    };
    runs.latest.iter().map(|run| finished(run)).collect()
}

/// Returns a run that has not ended. If it only waits for lost agents, it is shown with its result.
pub(crate) fn active_run_json(state: &State, run: &Run, fields: FieldSet) -> Value {
    let tasks: Vec<&Task> = state.tasks_of_run(&run.info.id).map(AsRef::as_ref).collect();
    let has_started = tasks.iter().any(|task| !task.waits_to_start);
    let hosts = tasks.iter().map(|task| state.agents.get(&task.agent));
    let hosts = hosts.map(|agent| agent.map_or("", |agent| agent.info.hostname.as_str()));
    let current: Vec<(&Task, &str)> = tasks.iter().copied().zip(hosts).collect();
    let result = state.result_of(run);
    let status = match &result {
        Some(result) => status_of(result.outcome, fields),
        None if has_started => "ACTIVE",
        None => "STARTING",
    };
    let ended_at = result.as_ref().map(|result| result.ended_at);
    let mut shown = run_json(&run.info, status, ended_at, &current, fields);
    if let Some(result) = &result {
        add_result(&mut shown, result, fields);
    }
    let skipped = state.job(&run.info.id.job).map(|entry| &entry.skipped).filter(|_| fields.is_extended());
    if let Some(skipped) = skipped.filter(|skipped| skipped.blocked_by.as_ref() == Some(&run.info.id)) {
        shown["skippedStarts"] = skipped.in_a_row.into();
    }
    if let Some(gang) = run.gang.as_ref().filter(|_| fields.is_extended()) {
        let running = tasks.iter().filter(|task| task.condition == Condition::Running);
        shown["instances"] = json!({
            "total": run.job.instances(),
            "running": running.count(),
            "succeeded": gang.succeeded.iter().sum::<u32>(),
        });
    }
    shown
}

/// Returns a run that has ended.
pub(crate) fn ended_run_json(run: &EndedRun, fields: FieldSet) -> Value {
    let mut shown = run_json(&run.info, status_of(run.outcome, fields), Some(run.ended_at), &[], fields);
    add_result(&mut shown, run, fields);
    shown
}

fn add_result(shown: &mut Value, run: &EndedRun, fields: FieldSet) {
    if fields.is_extended() {
        shown["exitCode"] = run.decisive_attempt().and_then(|attempt| attempt.exit_code).into();
        shown["reason"] = run.reason().into();
    }
}

/// Metronome has no state for runs that were stopped.
fn status_of(outcome: RunOutcome, fields: FieldSet) -> &'static str {
    match outcome {
        RunOutcome::Succeeded => "SUCCESS",
        RunOutcome::Stopped(_) if fields.is_extended() => "STOPPED",
        RunOutcome::Failed | RunOutcome::Stopped(_) => "FAILED",
    }
}

/// Returns a run that was just created, with the state that Metronome then shows.
pub(crate) fn new_run_json(info: &RunInfo, fields: FieldSet) -> Value {
    run_json(info, "INITIAL", None, &[], fields)
}

/// Returns the path of a task's output.
fn log_path(task: &TaskId) -> String {
    format!("/v1/logs/{task}")
}

/// Returns a run. `tasks` are those that have not ended, with the host names of their agents.
fn run_json(
    info: &RunInfo,
    status: &str,
    ended_at: Option<Timestamp>,
    tasks: &[(&Task, &str)],
    fields: FieldSet,
) -> Value {
    let ended = info.attempts.iter().map(|attempt| {
        let status = match attempt.state {
            TaskState::Finished => "TASK_FINISHED",
            TaskState::Killed => "TASK_KILLED",
            _ => "TASK_FAILED",
        };
        let mut shown = json!({
            "id": info.task_of(attempt),
            "startedAt": time(attempt.started_at.unwrap_or(attempt.staged_at)),
            "status": status,
        });
        if attempt.state == TaskState::Finished || fields.is_extended() {
            shown["completedAt"] = time(attempt.ended_at).into();
        }
        if fields.is_extended() {
            shown["exitCode"] = attempt.exit_code.into();
            shown["message"] = attempt.message.as_str().into();
            shown["host"] = attempt.host.as_str().into();
            shown["agentId"] = json!(attempt.agent);
            shown["log"] = log_path(&info.task_of(attempt)).into();
            if !attempt.instance.is_empty() {
                shown["instance"] = attempt.instance.as_str().into();
            }
        }
        shown
    });
    let current = tasks.iter().map(|(task, host)| {
        let status = match task.condition {
            Condition::Provisioned => "TASK_CREATED",
            Condition::Staging => "TASK_STAGING",
            Condition::Starting => "TASK_STARTING",
            Condition::Unreachable | Condition::UnreachableInactive if fields.is_extended() => {
                "TASK_UNREACHABLE"
            }
            _ => "TASK_RUNNING",
        };
        let started_at = time(task.started_at.unwrap_or(task.staged_at));
        let mut shown = json!({"id": task.id, "startedAt": started_at, "status": status});
        if fields.is_extended() {
            shown["host"] = (*host).into();
            shown["agentId"] = json!(task.agent);
            shown["log"] = log_path(&task.id).into();
            if !task.progress.is_empty() {
                shown["message"] = Value::from(&*task.progress);
            }
            if let Some(identity) = &task.identity {
                shown["instance"] = identity.name().into();
            }
        }
        shown
    });
    let mut shown = json!({
        "id": info.id.name(),
        "jobId": info.id.job,
        "status": status,
        "createdAt": time(info.created_at),
        "completedAt": ended_at.map(time),
        "tasks": ended.chain(current).collect::<Vec<_>>(),
    });
    if fields.is_extended() {
        shown["attempts"] = info.attempts_count.into();
        shown["plannedFor"] = info.planned_for.map(time).into();
    }
    shown
}
