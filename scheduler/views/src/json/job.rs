//! The JSON of jobs and runs as Metronome has it (metronome.md sections 3 to 5). Fields and states of ours are shown
//! with `extensions=true`.

use api::{
    ArrayInfo, DependentRun, FinishedRun, JobHistory, JobInfo, JobTime, Keyword, RunDetails, RunInstances,
    RunTaskInfo, ScheduleInfo,
};
use base::ids::{RunId, TaskId};
use base::time::Timestamp;
use diagnosis::pipeline::{PipelinePart, dependents_of};
use diagnosis::problems::skip_reason;
use serde_json::{from_value, json};
use spec::job::{Job, Schedule, index_name};
use spec::wire::{TaskState, TotalUse};
use state::{
    ArrayProgress, Attempt, Condition, EndedRun, EndedRuns, Eviction, JobEntry, Run, RunInfo, RunOutcome,
    State, Task,
};

use super::shares::eviction_info;
use super::texts;
use crate::documents::hidden_values::hide_values;
use crate::request::embed::{FieldSet, JobEmbed};

/// Number of failed indexes that are named.
const FAILED_INDEXES_MAX: usize = 1_000;

/// Describes a job with its optional parts. `now` determines when its next run is due.
pub fn job_info(state: &State, entry: &JobEntry, embed: JobEmbed, now: Timestamp) -> JobInfo {
    let (job, fields) = (&entry.job, embed.fields);
    let mut definition = if fields.is_extended() { json!(&**job) } else { json!(&*job.without_extensions()) };
    if fields.hides_values() {
        hide_values(&mut definition);
    }
    let runs = || state.runs_of(&job.id).map(|run| active_run(state, run, fields)).collect::<Vec<_>>();
    let lists_older = embed.history && embed.is_single && fields.is_extended();
    let older = if lists_older { older_runs_with_results(state, entry) } else { Vec::new() };
    let (older_successes, older_failures): (Vec<_>, Vec<_>) =
        older.into_iter().partition(|run| run.outcome == RunOutcome::Succeeded);
    JobInfo {
        schedules: schedules(job, now),
        active_runs: embed.active_runs.then(runs).filter(|runs| !runs.is_empty() || embed.is_single),
        history: embed.history.then(|| JobHistory {
            successful_finished_runs: Some(finished_runs(&entry.successes, &older_successes, fields)),
            failed_finished_runs: Some(finished_runs(&entry.failures, &older_failures, fields)),
            ..history_summary(state, entry, fields)
        }),
        history_summary: embed.history_summary.then(|| history_summary(state, entry, fields)),
        ..from_value(definition).unwrap_or_default()
    }
}

/// Returns the schedules of a job.
pub fn schedules(job: &Job, now: Timestamp) -> Vec<ScheduleInfo> {
    job.schedules.iter().map(|schedule| schedule_info(schedule, now)).collect()
}

/// Returns a schedule with the time of its next run, if there is one.
pub fn schedule_info(schedule: &Schedule, now: Timestamp) -> ScheduleInfo {
    ScheduleInfo { schedule: json!(schedule), next_run_at: schedule.next_run(now).map(JobTime) }
}

fn history_summary(state: &State, entry: &JobEntry, fields: FieldSet) -> JobHistory {
    let last = |runs: &EndedRuns| runs.latest.front().map(|run| JobTime(run.ended_at));
    let skip_reason =
        fields.extension(|| skip_reason(state, entry)).flatten().map(|reason| reason.to_string());
    JobHistory {
        success_count: entry.successes.count,
        failure_count: entry.failures.count,
        last_success_at: last(&entry.successes),
        last_failure_at: last(&entry.failures),
        skipped_count: fields.extension(|| entry.skipped.count),
        last_skipped_at: skip_reason.is_some().then_some(JobTime(entry.skipped.last)),
        skip_reason,
        ..JobHistory::default()
    }
}

/// Returns the runs that a job no longer keeps although the store has their results, the latest first.
fn older_runs_with_results(state: &State, entry: &JobEntry) -> Vec<EndedRun> {
    let kept = state
        .saved_of_job(&entry.job.id)
        .filter(|(_, record, _)| state.expiry_of_saved(record).is_some_and(|at| at > state.now));
    let mut wanted = std::collections::BTreeSet::new();
    wanted.extend(kept.map(|(.., files)| &files.run).filter(|run| entry.ended_run(run).is_none()));
    let records = state.history.since(Timestamp::default()).filter(|record| wanted.contains(&record.id));
    records.take(wanted.len()).map(|record| record.read().run).collect()
}

fn used_info(used: Option<TotalUse>, fields: FieldSet) -> Option<api::UsedInfo> {
    let used = fields.extension(|| used)??;
    Some(api::UsedInfo { peak_mem_bytes: used.peak_bytes, cpu_seconds: used.cpu_millis as f64 / 1000.0 })
}

fn sizes(info: &RunInfo, fields: FieldSet) -> Vec<api::RunSize> {
    let sizes = info.sizes.iter().map(|change| api::RunSize { at: change.at, instances: change.instances });
    fields.extension(|| sizes.collect()).unwrap_or_default()
}

fn removed_instances(info: &RunInfo) -> Vec<String> {
    info.removed_ranks().map(|rank| info.task_id(rank, 1).instance.to_string()).collect()
}

fn finished_runs(runs: &EndedRuns, older: &[EndedRun], fields: FieldSet) -> Vec<FinishedRun> {
    let finished = |run: &EndedRun| FinishedRun {
        id: run.info.id.name().to_owned(),
        created_at: JobTime(run.info.created_at),
        finished_at: JobTime(run.ended_at),
        tasks: texts(run.info.attempts.iter().map(|attempt| run.info.task_of(attempt))),
        status: fields.extension(|| status_of(run.outcome, fields)),
        reason: fields.extension(|| run.reason().into_owned()),
        submitter: fields.extension(|| run.info.submitter.name.to_string()).filter(|name| !name.is_empty()),
        unix_user: fields.extension(|| run.info.submitter.unix_user.as_deref().map(str::to_owned)).flatten(),
        used: used_info(run.info.used, fields),
        sizes: sizes(&run.info, fields),
    };
    runs.latest.iter().map(AsRef::as_ref).chain(older).map(finished).collect()
}

/// Describes a run that was just created, with the state that Metronome then shows.
pub fn new_run(info: &RunInfo, fields: FieldSet) -> RunDetails {
    // A run with roles keeps no attempts of instances that start again, so one task stands for each eviction.
    let has_attempt = |it: &Eviction| info.attempts.iter().any(|attempt| info.task_of(attempt) == it.task);
    let evicted = info.evictions.iter().filter(|it| fields.is_extended() && !has_attempt(it));
    let attempts = info.attempts.iter().map(|attempt| ended_task(info, attempt, fields));
    RunDetails {
        id: info.id.name().to_owned(),
        job_id: info.id.job.to_string(),
        status: "INITIAL".into(),
        number: info.number.filter(|_| fields.is_extended()),
        index_ranges: fields.extension(|| index_ranges(info)).unwrap_or_default(),
        sizes: sizes(info, fields),
        removed_instances: fields.extension(|| removed_instances(info)).unwrap_or_default(),
        resumed: fields.extension(|| info.resumed.as_ref().map(RunId::to_string)).flatten(),
        created_at: JobTime(info.created_at),
        tasks: evicted.map(|it| evicted_task(it)).chain(attempts).collect(),
        attempts: fields.extension(|| info.attempts_count),
        array: fields.extension(|| info.array.as_deref().map(array_info)).flatten(),
        planned_for: fields.extension(|| info.planned_for.map(JobTime)),
        submitter: fields.extension(|| info.submitter.name.to_string()).filter(|name| !name.is_empty()),
        unix_user: fields.extension(|| info.submitter.unix_user.as_deref().map(str::to_owned)).flatten(),
        awaits: fields
            .extension(|| info.awaits.runs.iter().map(|(run, _)| run.to_string()).collect())
            .unwrap_or_default(),
        used: used_info(info.used, fields),
        triggered_by: fields.extension(|| info.triggered_by.as_ref().map(RunId::to_string)).flatten(),
        ..RunDetails::default()
    }
}

fn index_ranges(info: &RunInfo) -> Vec<api::IndexRangeInfo> {
    let Some(array) = info.array.as_ref().filter(|_| info.number.is_some()) else { return Vec::new() };
    let pending = array.queued.iter().chain(array.delayed.keys().map(|(_, position)| *position));
    let mut statuses: std::collections::BTreeMap<_, _> =
        pending.map(|position| (position, "PENDING")).collect();
    statuses.extend(array.failed.iter().map(|position| (position, "FAILED")));
    statuses.extend(info.cancelled.iter().map(|position| (position, "CANCELLED")));
    let range = |first, last, status: &'static str| api::IndexRangeInfo {
        first: array.indexes.at(first),
        last: array.indexes.at(last),
        status: status.into(),
    };
    let statuses = Vec::from_iter(statuses);
    let ranges = statuses.chunk_by(|a, b| a.0 + 1 == b.0 && a.1 == b.1);
    let rest = (array.next < array.indexes.count()).then(|| range(array.next, u32::MAX, "PENDING"));
    ranges.map(|same| range(same[0].0, same[same.len() - 1].0, same[0].1)).chain(rest).collect()
}

fn array_info(array: &ArrayProgress) -> ArrayInfo {
    let failed = array.failed.iter().take(FAILED_INDEXES_MAX);
    ArrayInfo {
        indexes: array.indexes.to_string(),
        total: array.indexes.count(),
        pending: array.pending(),
        running: array.running.len() as u32,
        succeeded: array.succeeded(),
        failed: array.failed.count(),
        skipped: array.skipped,
        failed_indexes: failed.map(|position| array.indexes.at(position)).collect(),
        backup_tasks: (array.backup_tasks > 0).then_some(array.backup_tasks),
        backup_wins: (array.backup_tasks > 0).then_some(array.backup_wins),
    }
}

/// Describes a run that has not ended. If it only waits for lost agents, it is shown with its result.
pub fn active_run(state: &State, run: &Run, fields: FieldSet) -> RunDetails {
    let tasks = || state.tasks_of_run(&run.info.id);
    let mut shown = new_run(&run.info, fields);
    shown
        .tasks
        .retain(|ended| ended.eviction.is_none() || tasks().all(|task| task.id.to_string() != ended.id));
    // Clients take the last task of an index for the one that counts.
    let counting = tasks().filter(|task| !run.is_overtaken(&task.id));
    shown.tasks.extend(counting.map(|task| current_task(state, &run.info, task, fields)));
    shown.status = if tasks().any(|task| !task.waits_to_start) { "ACTIVE" } else { "STARTING" }.into();
    shown.priority = fields.extension(|| state.priority_of_run(run));
    shown.best_effort = fields.is_extended() && run.job.run.best_effort;
    let skipped = state.job(&run.info.id.job).map(|entry| &entry.skipped).filter(|_| fields.is_extended());
    let skipped = skipped.filter(|skipped| skipped.blocked_by.as_ref() == Some(&run.info.id));
    shown.skipped_starts = skipped.map(|skipped| skipped.in_a_row);
    shown.instances = run.gang.as_ref().filter(|_| fields.is_extended()).map(|gang| RunInstances {
        total: run.job.instances(),
        running: tasks().filter(|task| task.condition == Condition::Running).count(),
        succeeded: gang.succeeded.iter().sum(),
        min: run.elastic_role().map(|role| role.first_rank + role.range.start()),
        max: run.elastic_role().map(|role| role.first_rank + role.range.end()),
    });
    match state.result_of(run) {
        Some(result) => with_result(shown, &result, fields),
        None => shown,
    }
}

/// Describes a run that has ended.
pub fn ended_run(run: &EndedRun, fields: FieldSet) -> RunDetails {
    with_result(new_run(&run.info, fields), run, fields)
}

fn with_result(shown: RunDetails, run: &EndedRun, fields: FieldSet) -> RunDetails {
    RunDetails {
        status: status_of(run.outcome, fields),
        completed_at: Some(JobTime(run.ended_at)),
        exit_code: fields.extension(|| run.decisive_attempt().and_then(|attempt| attempt.exit_code)),
        reason: fields.extension(|| run.reason().into_owned()),
        ..shown
    }
}

/// Describes what a run has led to in the dependent jobs that are in `visible`, a client's part of `state`.
pub fn dependent_runs(state: &State, visible: &State, root: &RunId, fields: FieldSet) -> Vec<DependentRun> {
    let parts = dependents_of(state, root, |job| visible.job(job).is_some());
    let described = parts.into_iter().map(|(job, part)| {
        let (run, status, reason) = match &part {
            PipelinePart::Waiting => (None, "WAITING".into(), None),
            PipelinePart::Blocked(block) => (None, "SKIPPED".into(), Some(block.to_string())),
            PipelinePart::Started(id) => match state.job(job).and_then(|entry| entry.ended_run(id)) {
                Some(run) => {
                    let reason = (run.outcome != RunOutcome::Succeeded).then(|| run.reason().into_owned());
                    (Some(id), status_of(run.outcome, fields), reason)
                }
                None => (Some(id), "ACTIVE".into(), None),
            },
        };
        DependentRun { job_id: job.to_string(), id: run.map(|run| run.name().to_owned()), status, reason }
    });
    described.collect()
}

/// Metronome has no state for runs that were stopped.
fn status_of(outcome: RunOutcome, fields: FieldSet) -> Keyword {
    Keyword::from(match outcome {
        RunOutcome::Succeeded => "SUCCESS",
        RunOutcome::Stopped(_) if fields.is_extended() => "STOPPED",
        RunOutcome::Failed | RunOutcome::Stopped(_) => "FAILED",
    })
}

/// Returns the path of a task's output.
fn log_path(task: &TaskId) -> String {
    format!("/v1/logs/{task}")
}

/// Returns the first and the last index of a task that has several.
fn batch_bounds(info: &RunInfo, first: u32, followers: u32, fields: FieldSet) -> Vec<u32> {
    let array = info.array.iter().filter(|_| followers > 0 && fields.is_extended());
    array.flat_map(|array| [array.indexes.at(first), array.indexes.at(first + followers)]).collect()
}

fn ended_task(info: &RunInfo, attempt: &Attempt, fields: FieldSet) -> RunTaskInfo {
    let (id, is_finished) = (info.task_of(attempt), attempt.state == TaskState::Finished);
    let status = match attempt.state {
        TaskState::Finished => "TASK_FINISHED",
        TaskState::Killed => "TASK_KILLED",
        _ => "TASK_FAILED",
    };
    let batch = batch_bounds(info, attempt.rank, attempt.passed, fields);
    // Clients make a directory for each name, and a retry of the last index has that of the index.
    let name = match batch[..] {
        [first, last] => format!("{}-{last}", index_name(first)),
        _ => attempt.instance.clone(),
    };
    let eviction = info.evictions.iter().find(|it| it.task == id);
    let eviction = eviction.filter(|_| fields.is_extended() && !is_finished).map(|it| eviction_info(it));
    let message =
        || eviction.as_ref().map_or_else(|| attempt.message.to_string(), |it| format!("It was {it}"));
    RunTaskInfo {
        id: id.to_string(),
        started_at: JobTime(attempt.started_at.unwrap_or(attempt.staged_at)),
        status: status.into(),
        completed_at: (is_finished || fields.is_extended()).then_some(JobTime(attempt.ended_at)),
        exit_code: fields.extension(|| attempt.exit_code),
        message: fields.extension(message),
        host: fields.extension(|| attempt.host.clone()),
        agent_id: fields.extension(|| attempt.agent.to_string()),
        log: fields.extension(|| log_path(&id)),
        progress: None,
        cause: attempt.cause.filter(|_| fields.is_extended()).map(|cause| match cause {
            state::AttemptCause::TooLong => "TIMEOUT".into(),
            state::AttemptCause::OutOfMemory => "OUT_OF_MEMORY".into(),
            state::AttemptCause::MachineLost => "MACHINE_LOST".into(),
        }),
        instance: fields.extension(|| name).filter(|name| !name.is_empty()),
        batch,
        containers: Vec::new(),
        failed_container: fields.extension(|| attempt.container.clone()).flatten(),
        eviction,
        used: used_info(attempt.used, fields),
    }
}

fn evicted_task(eviction: &Eviction) -> RunTaskInfo {
    let info = eviction_info(eviction);
    RunTaskInfo {
        id: eviction.task.to_string(),
        started_at: JobTime(eviction.at),
        status: "TASK_KILLED".into(),
        completed_at: Some(JobTime(eviction.at)),
        message: Some(format!("It was {info}")),
        log: Some(log_path(&eviction.task)),
        eviction: Some(info),
        ..RunTaskInfo::default()
    }
}

fn current_task(state: &State, info: &RunInfo, task: &Task, fields: FieldSet) -> RunTaskInfo {
    let status = match task.condition {
        Condition::Provisioned => "TASK_CREATED",
        Condition::Staging => "TASK_STAGING",
        Condition::Starting => "TASK_STARTING",
        Condition::Unreachable | Condition::UnreachableInactive if fields.is_extended() => "TASK_UNREACHABLE",
        _ => "TASK_RUNNING",
    };
    let host = || state.agents.get(&task.agent).map_or_else(String::new, |agent| agent.info.hostname.clone());
    RunTaskInfo {
        id: task.id.to_string(),
        started_at: JobTime(task.started_at.unwrap_or(task.staged_at)),
        status: status.into(),
        host: fields.extension(host),
        agent_id: fields.extension(|| task.agent.to_string()),
        log: fields.extension(|| log_path(&task.id)),
        progress: fields.extension(|| task.progress.to_string()).filter(|text| !text.is_empty()),
        instance: fields
            .extension(|| {
                task.identity.as_ref().map(|it| it.name()).or_else(|| info.index_of(&task.id).map(index_name))
            })
            .flatten(),
        batch: batch_bounds(
            info,
            info.position_of(&task.id),
            info.followers_of(&task.id).len() as u32,
            fields,
        ),
        containers: fields.extension(|| super::task::container_states(task)).unwrap_or_default(),
        ..RunTaskInfo::default()
    }
}
