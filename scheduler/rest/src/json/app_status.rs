//! The JSON of Gantry's own `GET /v1/status/{app}`: how an app is doing, and why.

use std::collections::BTreeMap;
use std::sync::Arc;

use diagnosis::app_address::{address_notes, address_of, assumed_port, shared_names};
use diagnosis::waits::{
    app_waits, awaits_silent_agent, input_warnings, present_cause_first, task_reason, with_machine_problem,
};
use serde::Serialize;
use spec::app::{App, misleading_parts};
use spec::devices::DeviceId;
use spec::ids::{AgentId, AppId, TaskId};
use spec::time::Timestamp;
use state::{
    AppEntry, AppliedEntry, Condition, Event, FailureCause, State, Task, TaskFailure, VersionVerdict,
    VolumeClaim,
};
use views::documents::definitions::runs;
use views::documents::field_change::field_changes;
use views::json::measured_agents::{MeasuredAgents, UsageJson};
use views::lookup::agent_hostname;

use super::deployment::WaitJson;
use super::task::{mesos_state, state_names};
use crate::access::RestrictedCluster;
use crate::responses::response::{WARNINGS_MAX, warning_text};

/// Number of tasks that are listed, those that are not well first.
const TASKS_SHOWN_MAX: usize = 100;
/// Number of ended tasks that are listed.
const ENDED_SHOWN_MAX: usize = 10;

/// One app.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AppStatus<'s> {
    app: &'s AppId,
    version: Timestamp,
    instances: u32,
    tasks_running: usize,
    /// Number of tasks that ran when their agents, which do not answer now, were last heard; absent without any.
    #[serde(skip_serializing_if = "Option::is_none")]
    tasks_silent: Option<usize>,
    /// Absent if the app has no health checks.
    #[serde(skip_serializing_if = "Option::is_none")]
    tasks_healthy: Option<usize>,
    /// Time since which the app serves nothing because its tasks fail, also while some run for a moment.
    #[serde(skip_serializing_if = "Option::is_none")]
    down_since: Option<Timestamp>,
    /// How other tasks reach it, in one or two sentences.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    address_notes: Vec<String>,
    /// Where other tasks reach it now, and the SRV record that always has its ports, if these change.
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<String>,
    /// Where its program has to listen for that; absent if a health check has shown that it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    assumed_port: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    srv_record: Option<String>,
    /// What its definition says without the effect that its author probably expects, and which apps have the same DNS name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// What a rollback has not brought back, a missing secret, and the image's failing `HEALTHCHECK` or anonymous `VOLUME`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    task_warnings: Vec<String>,
    /// What keeps the app from running as it is defined, the most important cause first.
    waits: Vec<WaitJson>,
    tasks: Vec<TaskStatus<'s>>,
    /// Number of further tasks.
    tasks_left_out: usize,
    /// Where the data of each instance is, if the app has persistent volumes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    volumes: Vec<VolumesStatus<'s>>,
    /// The latest failures, the newest first.
    failures: Vec<FailureJson<'s>>,
    /// The latest tasks that have run and have ended, with a failure or without, the newest first. Only the latest events
    /// have them.
    ended: Vec<FailureJson<'s>>,
    /// Number of processes that were killed because their task had used up its memory, since the configuration last
    /// changed.
    memory_kills: u32,
    /// How often instances were started again since the configuration last changed. That of a single task also counts the
    /// starts by earlier configurations.
    restarts: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    deployment: Option<RunningDeployment>,
    /// The versions that are kept, the newest first.
    versions: Vec<VersionJson>,
    /// The version that a rollback goes back to.
    #[serde(skip_serializing_if = "Option::is_none")]
    rollback: Option<Timestamp>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct TaskStatus<'s> {
    id: &'s TaskId,
    state: &'static str,
    since: Timestamp,
    version: Timestamp,
    outdated: bool,
    host: &'s str,
    ports: &'s [u16],
    agent_id: &'s AgentId,
    /// Time without a message from the agent; absent while it sends its heartbeats.
    #[serde(skip_serializing_if = "Option::is_none")]
    agent_silent_seconds: Option<u64>,
    /// The combined result of the health checks; absent without one, and while the agent does not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    healthy: Option<bool>,
    /// How often the instance was started again, whatever the configuration was.
    restarts: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    used: Option<UsageJson>,
    /// The devices of its agent that the task has for itself.
    devices: &'s [DeviceId],
    /// Why the task does not run as wanted, or was started again lately.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

/// The persistent volumes of one instance.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct VolumesStatus<'s> {
    /// The latest task that has used them.
    task_id: &'s TaskId,
    host: &'s str,
    agent_id: &'s AgentId,
    /// Their paths in the container.
    container_paths: Vec<&'s str>,
    /// The size of all of them, in MiB.
    size: u64,
    /// `used`, `idle` without a task, or `released` when they are deleted with the end of the task.
    state: &'static str,
    since: Timestamp,
}

/// A failure or another end of a task, with its reason in words.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct FailureJson<'s> {
    task_id: &'s TaskId,
    host: &'s str,
    agent_id: &'s AgentId,
    state: &'static str,
    cause: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    exit_code: Option<i32>,
    reason: &'s str,
    timestamp: Timestamp,
    version: Timestamp,
}

/// The deployment that changes the app.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct RunningDeployment {
    id: String,
    since: Timestamp,
    current_step: usize,
    total_steps: usize,
    /// Whether a failure has stopped it.
    stopped: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct VersionJson {
    version: Timestamp,
    current: bool,
    /// Whether it was fully deployed, and has worked.
    stable: bool,
    /// Whether a failure has stopped its release, or its tasks failed again and again, so that a rollback passes over it.
    failed: bool,
    /// Number of tasks that it asks for.
    instances: u32,
    /// Number of tasks that run it.
    tasks: usize,
    /// Its image, or else its command.
    runs: String,
    /// The digest or the id of the image that its tasks run.
    #[serde(skip_serializing_if = "Option::is_none")]
    image_digest: Option<String>,
    /// The fields that differ from the version before.
    changes: Vec<String>,
}

impl<'s> AppStatus<'s> {
    /// Builds the status of an app as of `now`. `latest` are the latest log entries, the newest first.
    pub fn of(
        state: &'s State,
        entry: &'s AppEntry,
        measured: &MeasuredAgents,
        latest: &'s [Arc<AppliedEntry>],
        cluster: &RestrictedCluster,
        now: Timestamp,
    ) -> Self {
        let app = &entry.app;
        let mut tasks: Vec<&Arc<Task>> = state.tasks_of(&app.id).collect();
        // What a silent agent has last reported says nothing of now.
        let answers = |task: &&&Arc<Task>| measured.conditions.silent_seconds(&task.agent).is_none();
        let is_running = |task: &&&Arc<Task>| task.condition == Condition::Running;
        let running = tasks.iter().filter(answers).filter(is_running).count();
        let silent = tasks.iter().filter(is_running).count() - running;
        let healthy = tasks.iter().filter(answers).filter(|task| task.is_healthy()).count();
        let versions = versions(state, entry, &tasks, now);
        let left_out = tasks.len().saturating_sub(TASKS_SHOWN_MAX);
        let is_end = |event: &&Event| event.ended_task().is_some_and(|task| task.id.app() == Some(&app.id));
        let ends = latest.iter().flat_map(|entry| entry.events.iter().rev()).filter(is_end);
        tasks.sort_by_key(|task| task.is_settled() && !task.is_outdated(app));
        tasks.truncate(TASKS_SHOWN_MAX);
        let (whole, zone) = (cluster.unrestricted().state(), &cluster.options().zone);
        let (address, srv_record) = address_of(&whole, app, zone).unzip();
        let (srv_record, port) =
            (srv_record.flatten(), address.as_ref().and_then(|_| assumed_port(state, app)));
        let notes =
            address.as_deref().map(|address| address_notes(address, srv_record.as_deref(), port.as_deref()));
        let own = std::slice::from_ref(&app.id);
        let shared = shared_names(&whole, own, &cluster.token_group(), &zone.domain);
        let mut warnings: Vec<String> = misleading_parts(app).iter().map(warning_text).collect();
        warnings.extend(shared.into_iter().take(WARNINGS_MAX));
        let waits = app_waits(state, entry, &measured.queue_reports, now).into_iter();
        let waits = waits.map(|wait| wait.with_agent(state, &measured.conditions, now)).collect();
        Self {
            app: &app.id,
            version: app.version,
            instances: app.instances,
            tasks_running: running,
            tasks_silent: Some(silent).filter(|count| *count > 0),
            tasks_healthy: (!app.health_checks.is_empty()).then_some(healthy),
            down_since: state.down_since(entry, now),
            address_notes: notes.unwrap_or_default(),
            assumed_port: port,
            address,
            srv_record,
            warnings,
            task_warnings: input_warnings(state, entry),
            waits: present_cause_first(state, entry, &measured.conditions, waits, now)
                .into_iter()
                .map(WaitJson::from)
                .collect(),
            tasks: task_statuses(state, entry, &tasks, measured, now),
            tasks_left_out: left_out,
            volumes: state.volume_claims(&app.id).map(|claim| volumes_status(state, app, claim)).collect(),
            failures: entry.failures_of_tasks().map(|failure| FailureJson::of(failure)).collect(),
            ended: ends.filter_map(|end| FailureJson::of_end(state, end)).take(ENDED_SHOWN_MAX).collect(),
            memory_kills: entry.memory_kills,
            restarts: entry.restarts_after_failures(),
            deployment: running_deployment(state, &app.id),
            versions,
            rollback: state.rollback_target(entry, now),
        }
    }
}

fn task_statuses<'s>(
    state: &'s State,
    entry: &AppEntry,
    tasks: &[&'s Arc<Task>],
    measured: &MeasuredAgents,
    now: Timestamp,
) -> Vec<TaskStatus<'s>> {
    let mut usage: BTreeMap<&AgentId, BTreeMap<TaskId, UsageJson>> = BTreeMap::new();
    let status = |task: &&'s Arc<Task>| {
        let silent_seconds = measured.conditions.silent_seconds(&task.agent);
        let answers = silent_seconds.is_none() && !task.is_unreachable();
        let used = usage.entry(&task.agent).or_insert_with(|| measured.task_usage(&task.agent));
        let reason = task_reason(state, task)
            .map(|reason| with_machine_problem(reason, state, task, &measured.conditions));
        let awaited = awaits_silent_agent(state, task, &measured.queue_reports, &measured.conditions, now);
        TaskStatus {
            id: &task.id,
            state: mesos_state(task.condition),
            since: task.condition_since,
            version: version_run(entry, task),
            outdated: task.is_outdated(&entry.app),
            host: agent_hostname(state.agents.get(&task.agent).map(AsRef::as_ref), &task.agent),
            ports: &task.host_ports,
            agent_id: &task.agent,
            agent_silent_seconds: silent_seconds,
            // What a silent agent has last reported says nothing of now.
            healthy: if answers { task.health_verdict() } else { None },
            restarts: task.id.incarnation.saturating_sub(1),
            used: used.get(&task.id).copied(),
            devices: &task.devices,
            reason: reason.into_iter().chain(awaited).reduce(|all, next| format!("{all}; {next}")),
        }
    };
    tasks.iter().map(status).collect()
}

fn volumes_status<'s>(state: &'s State, app: &'s App, claim: &'s VolumeClaim) -> VolumesStatus<'s> {
    VolumesStatus {
        task_id: &claim.task,
        host: agent_hostname(state.agents.get(&claim.agent).map(AsRef::as_ref), &claim.agent),
        agent_id: &claim.agent,
        container_paths: app.persistent_volumes().map(|(path, _)| path).collect(),
        size: app.persistent_volumes().map(|(_, volume)| volume.size).fold(0, u64::saturating_add),
        state: match state.tasks.contains_key(&claim.task) {
            _ if claim.is_released => "released",
            true => "used",
            false => "idle",
        },
        since: claim.used_at,
    }
}

impl<'s> FailureJson<'s> {
    pub(super) fn of(failure: &'s TaskFailure) -> Self {
        Self {
            task_id: &failure.task,
            host: &failure.host,
            agent_id: &failure.agent,
            state: state_names(failure.state).0,
            cause: match failure.cause {
                FailureCause::Ended => "ended",
                FailureCause::Memory => "memory",
                FailureCause::Unhealthy => "unhealthy",
                FailureCause::Overdue => "overdue",
            },
            exit_code: failure.exit_code,
            reason: failure.reason(),
            timestamp: failure.at,
            version: failure.version,
        }
    }

    /// Describes the end of a task, whether it was a failure or not. `None` if the event is another one.
    fn of_end(state: &'s State, event: &'s Event) -> Option<Self> {
        let Event::TaskEnded { task, state: ended, message, at } = event else { return None };
        Some(Self {
            task_id: &task.id,
            host: agent_hostname(state.agents.get(&task.agent).map(AsRef::as_ref), &task.agent),
            agent_id: &task.agent,
            state: state_names(*ended).0,
            cause: "ended",
            exit_code: None,
            reason: message,
            timestamp: *at,
            version: task.app.version,
        })
    }
}

fn running_deployment(state: &State, app: &AppId) -> Option<RunningDeployment> {
    let deployment = state.deployment_of(app)?;
    Some(RunningDeployment {
        id: deployment.id.to_string(),
        since: deployment.version,
        current_step: deployment.current_step + 1,
        total_steps: deployment.steps.len(),
        stopped: deployment.is_stopped(),
    })
}

/// Returns the newest version that a task runs. Scaling makes versions that differ in nothing a task has to be started again
/// for, and the task keeps the one that it was started from.
fn version_run(entry: &AppEntry, task: &Task) -> Timestamp {
    if !task.is_outdated(&entry.app) {
        return entry.app.version;
    }
    let mut newest_first = entry.versions.iter().rev();
    let same = newest_first.find(|app| !task.is_outdated(app));
    same.map_or(task.app.version, |app| app.version)
}

fn versions(state: &State, entry: &AppEntry, tasks: &[&Arc<Task>], now: Timestamp) -> Vec<VersionJson> {
    let mut running: BTreeMap<Timestamp, usize> = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.started_at.is_some()) {
        *running.entry(version_run(entry, task)).or_default() += 1;
    }
    let verdicts = state.version_verdicts(entry, now);
    let (mut before, mut versions) = (None::<&Arc<App>>, Vec::new());
    for app in entry.versions.iter() {
        let verdict = verdicts.get(&app.version);
        let changes = before.map_or_else(Vec::new, |before| field_changes(before, app));
        versions.push(VersionJson {
            version: app.version,
            current: app.version == entry.app.version,
            stable: verdict == Some(&VersionVerdict::Working),
            failed: verdict == Some(&VersionVerdict::Failed),
            instances: app.instances,
            tasks: running.get(&app.version).copied().unwrap_or_default(),
            runs: runs(app),
            image_digest: entry.image_of(app.config_version()).map(|image| image.shown().to_owned()),
            changes: changes.into_iter().map(|change| change.field).collect(),
        });
        before = Some(app);
    }
    versions.reverse();
    versions
}
