//! The JSON of Gantry's own `GET /v1/status/{app}`: how an app is doing, and why.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use api::{AppStatus, FailureInfo, RunningDeployment, TaskStatus, UsageInfo, VersionStatus, VolumesStatus};
use base::ids::{AgentId, AppId, GroupId, TaskId};
use base::time::Timestamp;
use diagnosis::app_address::{address_notes, address_of, assumed_port, network_notes, shared_names};
use diagnosis::waits::{
    app_waits, awaits_silent_agent, input_warnings, present_cause_first, task_reason, with_machine_problem,
};
use spec::app::routing::TRAEFIK_LABEL;
use spec::app::{App, misleading_parts};
use spec::dns::ZoneSettings;
use state::{
    AppEntry, AppliedEntry, Condition, Event, FailureCause, State, Task, TaskFailure, VersionVerdict,
    VolumeClaim,
};

use super::deployment::wait_info;
use super::ingress::routes_of_app;
use super::load::{autoscale_status, size_suggestion};
use super::measured_agents::MeasuredAgents;
use super::shares::eviction_info;
use super::task::{container_states, mesos_state, state_names};
use super::texts;
use crate::documents::definitions::runs;
use crate::documents::field_change::field_changes;
use crate::documents::warnings::{WARNINGS_MAX, warning_text};
use crate::lookup::agent_hostname;

/// Number of tasks that are listed, those that are not well first.
const TASKS_SHOWN_MAX: usize = 100;
/// Number of ended tasks that are listed.
const ENDED_SHOWN_MAX: usize = 10;

/// What decides how an app is reached by name.
#[derive(Clone, Copy, Debug)]
pub struct AppNaming<'a> {
    /// The state with the apps of all groups, which share the zone.
    pub whole: &'a State,
    /// The settings of the zone.
    pub zone: &'a ZoneSettings,
    /// The group whose apps the client may know of.
    pub token_group: &'a GroupId,
}

/// Builds the status of an app as of `now`. `latest` are the latest log entries, the newest first.
pub fn app_status(
    state: &State,
    entry: &AppEntry,
    measured: &MeasuredAgents,
    latest: &[Arc<AppliedEntry>],
    naming: AppNaming<'_>,
    now: Timestamp,
) -> AppStatus {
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
    tasks.sort_by_key(|task| task.is_settled() && !task.is_outdated(app));
    tasks.truncate(TASKS_SHOWN_MAX);
    let AppNaming { whole, zone, token_group } = naming;
    let (address, srv_record) = address_of(whole, app, zone).unzip();
    let (srv_record, port) = (srv_record.flatten(), address.as_ref().and_then(|_| assumed_port(state, app)));
    let notes =
        address.as_deref().map(|address| address_notes(app, address, srv_record.as_deref(), port.as_deref()));
    let own = std::slice::from_ref(&app.id);
    let shared = shared_names(whole, own, token_group, &zone.domain);
    let mut warnings: Vec<String> = misleading_parts(app).iter().map(warning_text).collect();
    if state.leaves_labels_to_traefik(app) {
        warnings.push(format!(
            "its Traefik labels are left to the Traefik that runs or ran in the cluster. To have the load balancer serve them to everyone, \
             add the label {TRAEFIK_LABEL}=serve. To keep them private without this warning, add {TRAEFIK_LABEL}=ignore"
        ));
    }
    warnings.extend(shared.into_iter().take(WARNINGS_MAX));
    let finished = Some(state.finished_or_kept(entry)).filter(|counts| counts.total() > 0);
    AppStatus {
        app: app.id.to_string(),
        version: app.version,
        instances: app.instances,
        tasks_running: running,
        tasks_silent: Some(silent).filter(|count| *count > 0),
        finished: finished.map(|it| api::FinishedInstances { succeeded: it.succeeded, failed: it.failed }),
        scheduled_runs: super::app::scheduled_runs(entry),
        tasks_healthy: (!app.health_checks.is_empty()).then_some(healthy),
        down_since: state.down_since(entry, now),
        address_notes: [network_notes(whole, app), notes.unwrap_or_default()].concat(),
        assumed_port: port,
        address,
        srv_record,
        routes: routes_of_app(state, &app.id, measured, now),
        warnings,
        task_warnings: task_warnings(state, entry, measured),
        waits: waits_of_app(state, entry, measured, now),
        tasks: task_statuses(state, entry, &tasks, measured, now),
        tasks_left_out: left_out,
        volumes: state.volume_claims(&app.id).map(|claim| volumes_status(state, app, claim)).collect(),
        failures: entry.failures_of_tasks().map(|failure| failure_info(failure)).collect(),
        ended: ended_tasks(state, entry, latest),
        memory_kills: entry.memory_kills,
        restarts: entry.restarts_after_failures(),
        deployment: running_deployment(state, &app.id),
        versions,
        rollback: state.rollback_target(entry, now),
        autoscale: autoscale_status(entry, measured),
        suggestion: size_suggestion(entry, measured),
        estimated_mem: state.memory_estimates.get(&entry.app.id).map(|estimate| estimate.mib),
    }
}

/// Returns what an app waits for, the present cause first.
pub(super) fn waits_of_app(
    state: &State,
    entry: &AppEntry,
    measured: &MeasuredAgents,
    now: Timestamp,
) -> Vec<api::WaitInfo> {
    let waits = app_waits(state, entry, &measured.queue_reports, now).into_iter();
    let waits = waits.map(|wait| wait.with_agent(state, &measured.conditions, now)).collect();
    let waits = present_cause_first(state, entry, &measured.conditions, waits, now).into_iter();
    waits.map(|wait| wait_info(state, wait, &measured.standings)).collect()
}

/// Returns warnings about tasks that may run differently than they seem to.
pub(super) fn task_warnings(state: &State, entry: &AppEntry, measured: &MeasuredAgents) -> Vec<String> {
    let mut warnings = input_warnings(state, entry);
    // The copy of a task that the last change has ended is listed a moment later. Until then an older one would pass for the newest.
    let (id, changed_at) = (entry.app.id.as_str(), entry.app.version);
    let mut labels =
        measured.set_aside.iter().filter(|copy| copy.owner_name() == id).map(|copy| &copy.stored.label);
    if labels.any(|label| {
        label.writes.is_some() && label.ended.as_ref().is_none_or(|ended| ended.ended_at >= changed_at)
    }) {
        let changed = diagnosis::problems::changed_files(state, &measured.set_aside, id);
        warnings.extend(changed.map(|reason| reason.to_string()));
    }
    warnings.extend(state.unopened_route(entry));
    warnings
}

fn task_statuses<'s>(
    state: &State,
    entry: &AppEntry,
    tasks: &[&'s Arc<Task>],
    measured: &MeasuredAgents,
    now: Timestamp,
) -> Vec<TaskStatus> {
    let mut usage: BTreeMap<&AgentId, BTreeMap<TaskId, UsageInfo>> = BTreeMap::new();
    let status = |task: &&'s Arc<Task>| {
        let silent_seconds = measured.conditions.silent_seconds(&task.agent);
        let answers = silent_seconds.is_none() && !task.is_unreachable();
        let used = usage.entry(&task.agent).or_insert_with(|| measured.task_usage(&task.agent));
        let reason = task_reason(state, task)
            .map(|reason| with_machine_problem(reason, state, task, &measured.conditions).to_string());
        let awaited = awaits_silent_agent(state, task, &measured.queue_reports, &measured.conditions, now);
        TaskStatus {
            id: task.id.to_string(),
            state: mesos_state(task.condition).into(),
            since: task.condition_since,
            version: version_run(entry, task),
            outdated: task.is_outdated(&entry.app),
            host: agent_hostname(state.agents.get(&task.agent).map(AsRef::as_ref), &task.agent).to_owned(),
            ports: task.host_ports.to_vec(),
            agent_id: task.agent.to_string(),
            agent_silent_seconds: silent_seconds,
            primary: state.is_primary(task),
            primary_failure: state.why_not_primary(task).map(str::to_owned),
            member: task.member_name(),
            // What a silent agent has last reported says nothing of now.
            healthy: if answers { task.health_verdict() } else { None },
            restarts: task
                .id
                .incarnation
                .saturating_sub(1)
                .saturating_add(task.restarts().map_or(0, |restarts| restarts.starts)),
            used: used.get(&task.id).copied(),
            devices: texts(task.devices.iter()),
            containers: container_states(task),
            reason: reason
                .into_iter()
                .chain(awaited.map(|reason| reason.to_string()))
                .reduce(|all, next| format!("{all}; {next}")),
        }
    };
    tasks.iter().map(status).collect()
}

fn volumes_status(state: &State, app: &App, claim: &VolumeClaim) -> VolumesStatus {
    VolumesStatus {
        task_id: claim.task.to_string(),
        host: agent_hostname(state.agents.get(&claim.agent).map(AsRef::as_ref), &claim.agent).to_owned(),
        agent_id: claim.agent.to_string(),
        container_paths: texts(app.persistent_volumes().map(|(path, _)| path)),
        size: app.persistent_volumes().map(|(_, volume)| volume.size).fold(0, u64::saturating_add),
        state: match state.tasks.contains_key(&claim.task) {
            _ if claim.is_released => "released",
            true => "used",
            false => "idle",
        }
        .into(),
        since: claim.used_at,
    }
}

pub(super) fn failure_info(failure: &TaskFailure) -> FailureInfo {
    FailureInfo {
        task_id: failure.task.to_string(),
        host: failure.host.to_string(),
        agent_id: failure.agent.to_string(),
        state: state_names(failure.state).0.into(),
        cause: match failure.cause {
            FailureCause::Ended => "ended",
            FailureCause::Memory => "memory",
            FailureCause::Unhealthy => "unhealthy",
            FailureCause::Overdue => "overdue",
        }
        .into(),
        container: failure.container.clone(),
        eviction: None,
        exit_code: failure.exit_code,
        reason: failure.reason().to_string(),
        timestamp: failure.at,
        version: failure.version,
    }
}

/// Returns the tasks that have ended lately, the newest first. The state keeps evictions for longer than a master keeps events.
fn ended_tasks(state: &State, entry: &AppEntry, latest: &[Arc<AppliedEntry>]) -> Vec<FailureInfo> {
    let is_end = |event: &&Event| event.ended_task().is_some_and(|task| task.id.app() == Some(&entry.app.id));
    let ends = latest.iter().flat_map(|entry| entry.events.iter().rev()).filter(is_end);
    let mut ended: Vec<FailureInfo> =
        ends.filter_map(|end| end_info(state, end)).take(ENDED_SHOWN_MAX).collect();
    for eviction in entry.evictions.iter().filter(|it| !state.tasks.contains_key(&it.task)) {
        let (task_id, info) = (eviction.task.to_string(), eviction_info(eviction));
        let reason = info.to_string();
        match ended.iter_mut().find(|end| end.task_id == task_id) {
            Some(end) => (end.reason, end.eviction) = (reason, Some(info)),
            None => ended.push(FailureInfo {
                task_id,
                state: "TASK_KILLED".into(),
                cause: "ended".into(),
                eviction: Some(info),
                reason,
                timestamp: eviction.at,
                version: entry.app.version,
                ..FailureInfo::default()
            }),
        }
    }
    if !entry.evictions.is_empty() {
        ended.sort_by_key(|end| Reverse(end.timestamp));
        ended.truncate(ENDED_SHOWN_MAX);
    }
    ended
}

/// Describes the end of a task, whether it was a failure or not. `None` if the event is another one.
fn end_info(state: &State, event: &Event) -> Option<FailureInfo> {
    let Event::TaskEnded { task, state: ended, message, at } = event else { return None };
    Some(FailureInfo {
        task_id: task.id.to_string(),
        host: agent_hostname(state.agents.get(&task.agent).map(AsRef::as_ref), &task.agent).to_owned(),
        agent_id: task.agent.to_string(),
        state: state_names(*ended).0.into(),
        cause: "ended".into(),
        container: None,
        eviction: None,
        exit_code: None,
        reason: message.to_string(),
        timestamp: *at,
        version: task.app.version,
    })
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

fn versions(state: &State, entry: &AppEntry, tasks: &[&Arc<Task>], now: Timestamp) -> Vec<VersionStatus> {
    let mut running: BTreeMap<Timestamp, usize> = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.started_at.is_some()) {
        *running.entry(version_run(entry, task)).or_default() += 1;
    }
    let verdicts = super::releases::version_states(state, entry, now);
    let (mut before, mut versions) = (None::<&Arc<App>>, Vec::new());
    for app in entry.versions.iter() {
        let verdict = verdicts.get(&app.version);
        let changes = before.map_or_else(Vec::new, |before| field_changes(before, app));
        versions.push(VersionStatus {
            version: app.version,
            current: app.version == entry.app.version,
            stable: verdict == Some(&VersionVerdict::Working),
            failed: verdict == Some(&VersionVerdict::Failed),
            rolled_back: verdict == Some(&VersionVerdict::RolledBack),
            instances: app.instances,
            tasks: running.get(&app.version).copied().unwrap_or_default(),
            runs: runs(app),
            image_digest: entry.image_of(app.config_version()).map(|image| image.shown().to_owned()),
            release: super::releases::origin_of(state, app),
            changes: changes.into_iter().map(|change| change.field).collect(),
        });
        before = Some(app);
    }
    versions.reverse();
    versions
}
