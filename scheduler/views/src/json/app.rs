//! Marathon's `AppInfo` (marathon.md section 1.1): an app definition with the counts, the deployments, the last
//! failure and the `taskStats` of its tasks; and the response to `POST /v2/apps`.

use std::borrow::Cow;
use std::sync::Arc;

use api::{
    AppInfo, DeploymentRef, LastTaskFailure, LifeTime, ReadinessResponse, ReadinessResult, ServingDefinition,
    TaskGroupStats, TaskStatsBody, TaskStatsByVersion, TaskStatsCounts,
};
use base::ids::{AppId, DeploymentId};
use base::time::Timestamp;
use diagnosis::problems::{SilentCounts, serving_count};
use spec::app::App;
use spec::wire::ReadinessReport;
use state::{AppEntry, Condition, State, Task, TaskFailure};

use super::app_status::failure_info;
use super::task::state_names;
use crate::documents::definitions::runs;
use crate::request::embed::{AppEmbed, FieldSet};

/// An app that borrows its definition, unless fields of that are hidden. The `Option` only gives the struct a default.
pub type ShownApp<'s> = AppInfo<Option<Cow<'s, App>>>;

/// Describes an app as of `now`, with the chosen parts but for its tasks, of which there may be very many.
pub fn app_info<'s>(
    state: &State,
    entry: &'s AppEntry,
    parts: AppEmbed,
    silent: &SilentCounts,
    now: Timestamp,
) -> ShownApp<'s> {
    let id = &entry.app.id;
    let stats = parts.task_stats.then(|| stats_by_version(&entry.app, state.tasks_of(id), now));
    let deployments = || state.locks.get(id).map(|lock| DeploymentRef { id: lock.deployment.to_string() });
    let failure = || entry.last_failure().map(|failure| last_task_failure(id, failure));
    let mut info = AppInfo {
        deployments: parts.deployments.then(|| Vec::from_iter(deployments())),
        last_task_failure: parts.last_task_failure.then(failure).flatten(),
        readiness_check_results: parts.readiness.then(|| readiness_of(state, id)),
        task_stats: stats.clone(),
        tasks_stats: stats,
        ..with_counts(parts.fields.app(&entry.app), parts.counts.then(|| count(state.tasks_of(id))))
    };
    if parts.counts && parts.fields.is_extended() {
        let serving = |app: &App| ServingDefinition { runs: runs(app), cpus: app.cpus, mem: app.mem };
        info.tasks_serving = Some(serving_count(state, entry, silent, now));
        info.tasks_silent = Some(silent.running).filter(|count| *count > 0);
        info.tasks_outdated = Some(entry.task_summary.outdated);
        info.agents_without_room = state.agents_without_room(entry);
        info.serves = state.other_serving_definition(entry).map(serving);
        info.proven = Some(state.is_proven(entry, now));
        let finished = Some(state.finished_or_kept(entry)).filter(|counts| counts.total() > 0);
        info.finished =
            finished.map(|it| api::FinishedInstances { succeeded: it.succeeded, failed: it.failed });
        info.scheduled_runs = scheduled_runs(entry);
        info.restarts = Some(entry.restarts_after_failures());
        info.last_failure = entry.failures_of_tasks().next().map(|failure| failure_info(failure));
    }
    info
}

/// Returns how the runs of an app stand, if it has a schedule.
pub fn scheduled_runs(entry: &AppEntry) -> Option<api::ScheduledRunsInfo> {
    let runs = entry.app.schedule.as_ref().map(|_| entry.runs())?;
    Some(api::ScheduledRunsInfo {
        next_at: entry.next_run_of(&entry.app),
        due_since: runs.due_since,
        ended_at: runs.ended_at,
        failed: runs.has_failed,
    })
}

/// Returns the response to `POST /v2/apps`: the definition as it was accepted (without service ports, which are assigned
/// later), all counts zero, and its deployment.
pub fn created_app(app: &App, deployment: DeploymentId, fields: FieldSet) -> ShownApp<'_> {
    let deployments = Some(vec![DeploymentRef { id: deployment.to_string() }]);
    AppInfo { deployments, ..with_counts(fields.app(app), Some(TaskStatsCounts::default())) }
}

fn with_counts(definition: Cow<'_, App>, counts: Option<TaskStatsCounts>) -> ShownApp<'_> {
    AppInfo {
        definition: Some(definition),
        tasks_staged: counts.map(|counts| counts.staged),
        tasks_running: counts.map(|counts| counts.running),
        tasks_healthy: counts.map(|counts| counts.healthy),
        tasks_unhealthy: counts.map(|counts| counts.unhealthy),
        ..AppInfo::default()
    }
}

fn last_task_failure(app: &AppId, failure: &TaskFailure) -> LastTaskFailure {
    LastTaskFailure {
        app_id: app.to_string(),
        host: failure.host.to_string(),
        message: failure.message.to_string(),
        state: state_names(failure.state).0.into(),
        task_id: failure.task.to_string(),
        timestamp: failure.at,
        version: failure.version,
        slave_id: failure.agent.to_string(),
    }
}

/// Returns the readiness results of an app, which are only shown while a deployment waits for them
/// (marathon.md section 5.6).
pub(super) fn readiness_of(state: &State, app: &AppId) -> Vec<ReadinessResult> {
    if !state.locks.contains_key(app) {
        return Vec::new();
    }
    let mut results = Vec::new();
    for task in state.tasks_of(app) {
        let of_checks = task.readiness.iter().filter(|report| report.closed_port().is_none());
        results.extend(of_checks.map(|report| readiness(task, report)));
    }
    results
}

fn readiness(task: &Task, report: &ReadinessReport) -> ReadinessResult {
    let last_response = report.last_response.clone();
    ReadinessResult {
        name: report.name.clone(),
        task_id: task.id.to_string(),
        ready: report.ready,
        last_response: last_response.map(|(status, content_type, body)| ReadinessResponse {
            status,
            content_type,
            body,
        }),
    }
}

/// Counts tasks. One is healthy if it has results and all are alive, and unhealthy if a check fails.
fn count<'s>(tasks: impl Iterator<Item = &'s Arc<Task>>) -> TaskStatsCounts {
    tasks.fold(TaskStatsCounts::default(), |mut counts, task| {
        counts.staged += u64::from(matches!(task.condition, Condition::Provisioned | Condition::Staging));
        counts.running += u64::from(task.condition == Condition::Running);
        counts.unhealthy += u64::from(task.is_unhealthy());
        counts.healthy += u64::from(!task.health.is_empty() && task.health.iter().all(|result| result.alive));
        counts
    })
}

fn stats_by_version<'s>(
    app: &App,
    tasks: impl Iterator<Item = &'s Arc<Task>>,
    now: Timestamp,
) -> TaskStatsByVersion {
    let tasks: Vec<_> = tasks.collect();
    let scaled_at = app.version_info.map_or(app.version, |info| info.last_scaling_at);
    let stats_of = |includes: &dyn Fn(&Task) -> bool| {
        let tasks = || tasks.iter().copied().filter(|task| includes(task));
        tasks().next()?;
        let lifetimes = tasks().filter_map(|task| task.started_at).map(|start| now.millis_since(start));
        Some(TaskGroupStats {
            stats: TaskStatsBody { counts: count(tasks()), life_time: life_time(lifetimes.collect()) },
        })
    };
    TaskStatsByVersion {
        started_after_last_scaling: stats_of(&|task| task.app.version >= scaled_at),
        with_latest_config: stats_of(&|task| !task.is_outdated(app)),
        with_outdated_config: stats_of(&|task| task.is_outdated(app)),
        total_summary: stats_of(&|_| true),
    }
}

fn life_time(mut millis: Vec<u64>) -> Option<LifeTime> {
    millis.sort_unstable();
    let middle = millis.len() / 2;
    let upper = *millis.get(middle)?;
    let lower = if millis.len().is_multiple_of(2) { millis[middle - 1] } else { upper };
    let seconds = |millis: f64| millis / 1000.0;
    let sum: f64 = millis.iter().map(|&millis| millis as f64).sum();
    Some(LifeTime {
        average_seconds: seconds(sum / millis.len() as f64),
        median_seconds: seconds((lower as f64 + upper as f64) / 2.0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn life_times_have_average_and_median() {
        assert_eq!(life_time(vec![]), None);
        let odd = life_time(vec![9000, 1000, 2000]).unwrap();
        assert_eq!((odd.average_seconds, odd.median_seconds), (4.0, 2.0));
        assert_eq!(life_time(vec![1000, 2000]).unwrap().median_seconds, 1.5);
    }
}
