//! Marathon's `AppInfo` (marathon.md section 1.1): an app definition with the counts, the deployments, the last
//! failure and the `taskStats` of its tasks; and the response to `POST /v2/apps`.

use std::borrow::Cow;
use std::sync::Arc;

use diagnosis::problems::{SilentCounts, serving_count};
use serde::Serialize;
use spec::app::App;
use spec::ids::{AgentId, AppId, DeploymentId, TaskId};
use spec::protocol::ReadinessReport;
use spec::time::Timestamp;
use state::{AppEntry, Condition, State, Task, TaskFailure};
use views::documents::definitions::runs;

use super::app_status::FailureJson;
use super::task::{TaskJson, state_names};
use crate::responses::json_stream::{self, JsonParts};
use crate::responses::query::{AppEmbed, FieldSet};

/// An app definition and the parts that `embed` asks for.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AppInfo<'s> {
    #[serde(flatten)]
    app: Cow<'s, App>,
    #[serde(flatten)]
    counts: Option<TaskCountsJson>,
    #[serde(flatten)]
    troubles: Option<TroublesJson<'s>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deployments: Option<Vec<DeploymentRef>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_task_failure: Option<TaskFailureJson<'s>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    readiness_check_results: Option<Vec<ReadinessResult<'s>>>,
    /// The same value under two keys: this one is in Marathon's documentation and in older versions ...
    #[serde(skip_serializing_if = "Option::is_none")]
    task_stats: Option<TaskStatsByVersion>,
    /// ... and this one is written by Marathon's code since 1.5.
    #[serde(skip_serializing_if = "Option::is_none")]
    tasks_stats: Option<TaskStatsByVersion>,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct TaskCountsJson {
    tasks_staged: u64,
    tasks_running: u64,
    tasks_healthy: u64,
    tasks_unhealthy: u64,
}

impl From<TaskStatsCounts> for TaskCountsJson {
    fn from(counts: TaskStatsCounts) -> Self {
        Self {
            tasks_staged: counts.staged,
            tasks_running: counts.running,
            tasks_healthy: counts.healthy,
            tasks_unhealthy: counts.unhealthy,
        }
    }
}

/// What Marathon does not count; shown with the counts, and only with `extensions=true`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct TroublesJson<'s> {
    /// How many tasks are wanted, run and pass their checks; 0 while the app is down because its tasks fail. Marathon's
    /// `tasksHealthy` also counts those that are being ended, and those on silent agents.
    tasks_serving: usize,
    /// How many of the running tasks are on silent agents, if any are.
    #[serde(skip_serializing_if = "Option::is_none")]
    tasks_silent: Option<usize>,
    /// How many tasks run an earlier definition.
    tasks_outdated: u32,
    /// The definition that serves, if it is not the current one.
    #[serde(skip_serializing_if = "Option::is_none")]
    serves: Option<ServingDefinition>,
    /// Whether as many tasks as wanted have run the current definition well for `minHealthySeconds`.
    proven: bool,
    /// How often tasks were started again after a failure.
    restarts: u32,
    /// The last failure of any kind.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_failure: Option<FailureJson<'s>>,
}

impl<'s> TroublesJson<'s> {
    fn of(state: &State, entry: &'s AppEntry, silent: &SilentCounts, now: Timestamp) -> Self {
        Self {
            tasks_serving: serving_count(state, entry, silent, now),
            tasks_silent: Some(silent.running).filter(|count| *count > 0),
            tasks_outdated: entry.task_summary.outdated,
            serves: state.other_serving_definition(entry).map(ServingDefinition::of),
            proven: state.is_proven(entry, now),
            restarts: entry.restarts_after_failures(),
            last_failure: entry.failures_of_tasks().next().map(|failure| FailureJson::of(failure)),
        }
    }
}

/// What the tasks of a definition run, and what each of them reserves.
#[derive(Debug, Serialize)]
struct ServingDefinition {
    runs: String,
    #[serde(serialize_with = "spec::app::whole_as_integer")]
    cpus: f64,
    #[serde(serialize_with = "spec::app::whole_as_integer")]
    mem: f64,
}

impl ServingDefinition {
    fn of(app: &App) -> Self {
        Self { runs: runs(app), cpus: app.cpus, mem: app.mem }
    }
}

/// `{"id": uuid}`.
#[derive(Debug, Serialize)]
struct DeploymentRef {
    id: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct TaskFailureJson<'s> {
    app_id: &'s AppId,
    host: &'s str,
    message: &'s str,
    state: &'static str,
    task_id: &'s TaskId,
    timestamp: Timestamp,
    version: Timestamp,
    slave_id: &'s AgentId,
}

/// The latest result of one readiness check of one task.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ReadinessResult<'s> {
    name: &'s str,
    task_id: &'s TaskId,
    ready: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_response: Option<ReadinessResponse<'s>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ReadinessResponse<'s> {
    status: u16,
    content_type: &'s str,
    body: &'s str,
}

impl<'s> AppInfo<'s> {
    /// Serializes the app of `entry` with the chosen parts, as of `now`. Tasks are serialized one by one,
    /// since there may be very many.
    pub fn json(
        state: &Arc<State>,
        entry: &AppEntry,
        parts: AppEmbed,
        silent: &SilentCounts,
        now: Timestamp,
    ) -> JsonParts {
        let mut info = json_stream::value(&AppInfo::of(state, entry, parts, silent, now));
        if !parts.tasks {
            return info;
        }
        let without_end = info.next().into_iter().map(|json| {
            json.map(|mut json| {
                json.pop();
                json
            })
        });
        let tasks = TaskJson::list(state, &entry.app.id, parts.fields);
        Box::new(without_end.chain(json_stream::raw(",\"tasks\":")).chain(tasks).chain(json_stream::raw("}")))
    }

    /// Builds all parts except the tasks.
    fn of(
        state: &'s State,
        entry: &'s AppEntry,
        parts: AppEmbed,
        silent: &SilentCounts,
        now: Timestamp,
    ) -> Self {
        let id = &entry.app.id;
        let tasks = || state.tasks_of(id);
        let stats = |requested: bool| requested.then(|| TaskStatsByVersion::of(&entry.app, tasks(), now));
        Self {
            app: parts.fields.app(&entry.app),
            counts: parts.counts.then(|| TaskStatsCounts::of(tasks()).into()),
            troubles: (parts.counts && parts.fields.is_extended())
                .then(|| TroublesJson::of(state, entry, silent, now)),
            deployments: parts.deployments.then(|| deployments_of(state, id)),
            last_task_failure: parts
                .last_task_failure
                .then(|| entry.last_failure().map(|failure| failure_json(id, failure)))
                .flatten(),
            readiness_check_results: parts.readiness.then(|| readiness_of(state, id)),
            task_stats: stats(parts.task_stats),
            tasks_stats: stats(parts.task_stats),
        }
    }
}

fn deployments_of(state: &State, app: &AppId) -> Vec<DeploymentRef> {
    let lock = state.locks.get(app);
    lock.map(|lock| DeploymentRef { id: lock.deployment.to_string() }).into_iter().collect()
}

fn failure_json<'s>(app: &'s AppId, failure: &'s TaskFailure) -> TaskFailureJson<'s> {
    TaskFailureJson {
        app_id: app,
        host: &failure.host,
        message: &failure.message,
        state: state_names(failure.state).0,
        task_id: &failure.task,
        timestamp: failure.at,
        version: failure.version,
        slave_id: &failure.agent,
    }
}

/// Returns the readiness results of an app, which are only shown while a deployment waits for them
/// (marathon.md section 5.6).
pub(crate) fn readiness_of<'s>(state: &'s State, app: &AppId) -> Vec<ReadinessResult<'s>> {
    if !state.locks.contains_key(app) {
        return Vec::new();
    }
    let of_task =
        |task: &'s Arc<state::Task>| task.readiness.iter().map(move |report| readiness(&task.id, report));
    state.tasks_of(app).flat_map(of_task).collect()
}

fn readiness<'s>(task: &'s TaskId, report: &'s ReadinessReport) -> ReadinessResult<'s> {
    let last_response = report.last_response.as_ref().map(|(status, content_type, body)| ReadinessResponse {
        status: *status,
        content_type,
        body,
    });
    ReadinessResult { name: &report.name, task_id: task, ready: report.ready, last_response }
}

/// The response to `POST /v2/apps`: the definition as it was accepted (without service ports, which are
/// assigned later), all counts zero, and its deployment.
#[derive(Debug, Serialize)]
pub(crate) struct CreatedApp<'s> {
    #[serde(flatten)]
    app: Cow<'s, App>,
    #[serde(flatten)]
    counts: TaskCountsJson,
    deployments: [DeploymentRef; 1],
}

impl<'s> CreatedApp<'s> {
    /// Builds the response from a new app and the deployment that starts it.
    pub fn of(app: &'s App, deployment: DeploymentId, fields: FieldSet) -> Self {
        let deployments = [DeploymentRef { id: deployment.to_string() }];
        Self { app: fields.app(app), counts: TaskStatsCounts::default().into(), deployments }
    }
}

/// Numbers of tasks by condition and health. Instances that wait for an agent are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct TaskStatsCounts {
    pub staged: u64,
    pub running: u64,
    pub healthy: u64,
    pub unhealthy: u64,
}

impl TaskStatsCounts {
    /// Counts the given tasks.
    pub fn of<'s>(tasks: impl IntoIterator<Item = &'s Arc<Task>>) -> Self {
        tasks.into_iter().fold(Self::default(), |counts, task| counts.and(task))
    }

    /// Adds a task. It is healthy if it has results and all are alive, and unhealthy if a check fails.
    fn and(mut self, task: &Task) -> Self {
        self.staged += u64::from(matches!(task.condition, Condition::Provisioned | Condition::Staging));
        self.running += u64::from(task.condition == Condition::Running);
        self.unhealthy += u64::from(task.is_unhealthy());
        self.healthy += u64::from(!task.health.is_empty() && task.health.iter().all(|result| result.alive));
        self
    }
}

/// Task statistics by the version that the tasks were started from. A group without tasks is left out.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TaskStatsByVersion {
    #[serde(skip_serializing_if = "Option::is_none")]
    started_after_last_scaling: Option<TaskStats>,
    #[serde(skip_serializing_if = "Option::is_none")]
    with_latest_config: Option<TaskStats>,
    #[serde(skip_serializing_if = "Option::is_none")]
    with_outdated_config: Option<TaskStats>,
    #[serde(skip_serializing_if = "Option::is_none")]
    total_summary: Option<TaskStats>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct TaskStats {
    stats: TaskStatsBody,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct TaskStatsBody {
    counts: TaskStatsCounts,
    #[serde(skip_serializing_if = "Option::is_none")]
    life_time: Option<LifeTime>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct LifeTime {
    average_seconds: f64,
    median_seconds: f64,
}

impl TaskStatsByVersion {
    /// Computes the statistics of the tasks of `app`, as of `now`.
    pub fn of<'s>(app: &App, tasks: impl Iterator<Item = &'s Arc<Task>>, now: Timestamp) -> Self {
        let tasks: Vec<_> = tasks.collect();
        let scaled_at = app.version_info.map_or(app.version, |info| info.last_scaling_at);
        let stats_of = |includes: &dyn Fn(&Task) -> bool| {
            TaskStats::of(tasks.iter().copied().filter(|task| includes(task)).collect(), now)
        };
        Self {
            started_after_last_scaling: stats_of(&|task| task.app.version >= scaled_at),
            with_latest_config: stats_of(&|task| !task.is_outdated(app)),
            with_outdated_config: stats_of(&|task| task.is_outdated(app)),
            total_summary: stats_of(&|_| true),
        }
    }
}

impl TaskStats {
    fn of(tasks: Vec<&Arc<Task>>, now: Timestamp) -> Option<Self> {
        if tasks.is_empty() {
            return None;
        }
        let lifetimes = tasks.iter().filter_map(|task| task.started_at).map(|start| now.millis_since(start));
        let stats = TaskStatsBody {
            counts: TaskStatsCounts::of(tasks.iter().copied()),
            life_time: life_time(lifetimes.collect()),
        };
        Some(Self { stats })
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
