//! `compose stop`, `start`, `restart` and `kill`. They act on containers in place, so these keep their files.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use api::{AppStatus, OneApp, TaskInfo};
use client::{MasterClient, Method, app_path};
use futures_util::future::join_all;
use serde_json::json;
use spec::app::DependencyCondition;
use spec::wire::TaskControl;

use super::deployed::REMOVAL;
use super::services::{DockerState, Service, ServiceOutline, containers, state_of};
use crate::changing::wait::pause_since;
use crate::lookups::apps::app_status;

/// Tells a schedule that `stop` has paused from one that a preview leaves out.
const STOPPED_LABEL: &str = "gantry.stopped";

/// Returns what `kill` asks for. As under Docker, a container stays down after SIGKILL.
pub(crate) fn kill_action(signal: &str) -> TaskControl {
    let signal = signal.to_ascii_uppercase();
    match signal.trim_start_matches("SIG") {
        "KILL" | "9" => TaskControl::Stop { timeout_seconds: Some(0) },
        _ => TaskControl::Signal { signal },
    }
}

pub async fn apply(
    master: &MasterClient,
    services: Vec<Service>,
    action: &TaskControl,
) -> anyhow::Result<()> {
    apply_within(master, services, action, false, REMOVAL.timeout).await
}

/// Carries out an action in the order of `depends_on`, or in the reverse one if it stops containers.
pub(crate) async fn apply_within(
    master: &MasterClient,
    mut services: Vec<Service>,
    action: &TaskControl,
    awaits_health: bool,
    timeout: Duration,
) -> anyhow::Result<()> {
    let has_effect = |service: &Service| match action {
        _ if service.scheduled_runs.is_none() => !service.definition.start_on_attach,
        TaskControl::Stop { .. } => service.definition.instances > 0,
        TaskControl::Start => service.definition.labels.contains_key(STOPPED_LABEL),
        _ => false,
    };
    services.retain(has_effect);
    let (doing, done) = match action {
        TaskControl::Start => ("Starting", "Started"),
        TaskControl::Restart { .. } => ("Restarting", "Started"),
        TaskControl::Signal { .. } | TaskControl::Stop { timeout_seconds: Some(0) } => ("Killing", "Killed"),
        TaskControl::Stop { .. } => ("Stopping", "Stopped"),
    };
    let mut waves = waves(&services);
    if matches!(action, TaskControl::Stop { .. }) {
        waves.reverse();
    }
    let lines = super::services::lines_of(&services);
    let deadline = Instant::now() + timeout;
    let is_awaited = |id: &String| {
        let mut conditions =
            services.iter().filter_map(|other| other.definition.dependency_conditions.get(id));
        *action == TaskControl::Start && conditions.any(|condition| *condition == DependencyCondition::Ready)
    };
    for wave in waves {
        let steps = wave.into_iter().map(async |service| {
            let id = &service.definition.id;
            lines.set(id, doing, None);
            let result = apply_to(master, service, action, awaits_health || is_awaited(id), deadline).await;
            lines.finish(id, if result.is_ok() { done } else { "Error" });
            result.with_context(|| format!("service {}", service.definition.name()))
        });
        join_all(steps).await.into_iter().collect::<anyhow::Result<()>>()?;
    }
    Ok(())
}

async fn apply_to(
    master: &MasterClient,
    service: &Service,
    action: &TaskControl,
    awaits_readiness: bool,
    deadline: Instant,
) -> anyhow::Result<()> {
    let ServiceOutline { id, instances, .. } = &service.definition;
    let starts = matches!(action, TaskControl::Start | TaskControl::Restart { .. });
    if service.scheduled_runs.is_some() {
        let mut labels = service.definition.labels.clone();
        labels.retain(|name, _| name != STOPPED_LABEL);
        labels.extend((!starts).then(|| (STOPPED_LABEL.to_owned(), "true".to_owned())));
        let change = json!({"instances": u32::from(starts), "labels": labels});
        return Ok(master
            .execute(Method::PATCH, &format!("{}?force=true", app_path(id)), Some(&change))
            .await?);
    }
    let has_ended = service.finished.is_some() && containers(service).is_empty();
    if starts && has_ended {
        master.execute(Method::POST, &format!("{}/restart?force=true", app_path(id)), None).await?;
    }
    let action = if starts && has_ended { &TaskControl::Start } else { action };
    let mut asked = BTreeMap::new();
    let began = Instant::now();
    loop {
        let OneApp::<ServiceOutline> { app } = master.get(&app_path(id)).await?;
        let tasks = containers(&app);
        // A task that the restart has created may already be over.
        let is_over = |task: &TaskInfo| has_ended && state_of(task) == DockerState::Exited;
        let is_pending =
            |task: &&&TaskInfo| !is_over(task) && !is_done(task, action, asked.get(&task.id).copied());
        let pending: Vec<_> = tasks.iter().filter(is_pending).collect();
        for task in pending.iter().filter(|task| state_of(task) != DockerState::Created) {
            if !asked.contains_key(&task.id) {
                asked.insert(task.id.clone(), starts_of(task));
                send(master, task, action).await?;
            }
        }
        let finished = app.finished.clone().unwrap_or_default();
        ensure!(
            !awaits_readiness || finished.failed == 0,
            "it has failed; `clusterctl status {id}` shows why"
        );
        let has_all = tasks.len() as u32 + finished.succeeded + finished.failed >= *instances;
        if pending.is_empty() && (!starts || has_all) {
            if !awaits_readiness || is_ready(&app) {
                return Ok(());
            }
            let AppStatus { waits, .. } = app_status(master, id).await?;
            if let Some(wait) = waits.into_iter().find(|wait| wait.kept_unhealthy == Some(true)) {
                bail!(wait.reason);
            }
        }
        ensure!(Instant::now() < deadline, "timed out; `clusterctl status {id}` shows why");
        pause_since(began).await;
    }
}

/// Whether a service is healthy, or has completed if others wait for that.
pub fn is_ready(service: &Service) -> bool {
    let ServiceOutline { instances, run_to_completion, health_checks, .. } = &service.definition;
    let succeeded = service.finished.as_ref().map_or(0, |finished| finished.succeeded);
    let is_healthy = health_checks.is_empty() || service.tasks_serving >= Some(*instances as usize);
    succeeded >= *instances || !run_to_completion && is_healthy
}

async fn send(master: &MasterClient, task: &TaskInfo, action: &TaskControl) -> anyhow::Result<()> {
    Ok(master.execute(Method::POST, &format!("/v1/control/{}", task.id), Some(&json!(action))).await?)
}

fn starts_of(task: &TaskInfo) -> u32 {
    task.restarts.as_ref().map_or(0, |restarts| restarts.starts)
}

/// Whether a task is as the action wants it. `asked_at` is the number of its starts when it was asked.
fn is_done(task: &TaskInfo, action: &TaskControl, asked_at: Option<u32>) -> bool {
    match (action, asked_at) {
        (TaskControl::Stop { .. }, _) => state_of(task) == DockerState::Exited,
        (TaskControl::Signal { .. }, _) => asked_at.is_some() || state_of(task) != DockerState::Running,
        (_, Some(starts)) => starts_of(task) > starts,
        (TaskControl::Start, None) => {
            matches!(state_of(task), DockerState::Running | DockerState::Restarting)
        }
        (TaskControl::Restart { .. }, None) => false,
    }
}

/// Adds what the services depend on, directly or not.
pub fn with_dependencies(mut services: Vec<Service>, mut others: Vec<Service>) -> Vec<Service> {
    others.retain(|other| services.iter().all(|service| service.definition.id != other.definition.id));
    while let Some(next) =
        others.iter().position(|other| services.iter().any(|service| needs(service, other)))
    {
        services.push(others.remove(next));
    }
    services
}

/// Adds the services that restart with the named ones.
pub(crate) fn add_dependents(project: &compose::Project, names: &mut Vec<String>) {
    let all = || project.config["services"].as_object().into_iter().flatten();
    while let Some((name, _)) = all().find(|(name, service)| {
        !names.contains(name) && names.iter().any(|named| service["depends_on"][named]["restart"] == true)
    }) {
        names.push(name.clone());
    }
}

fn needs(service: &Service, other: &Service) -> bool {
    service.definition.dependencies.contains(&other.definition.id)
}

/// Groups services so that each comes after those that it depends on.
fn waves(services: &[Service]) -> Vec<Vec<&Service>> {
    let mut left = Vec::from_iter(services);
    let mut waves = Vec::new();
    while !left.is_empty() {
        let (later, now): (Vec<_>, Vec<_>) =
            left.iter().partition(|service| left.iter().any(|other| needs(service, other)));
        left = later;
        // A cycle has no order.
        waves.push(if now.is_empty() { std::mem::take(&mut left) } else { now });
    }
    waves
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::typed;

    #[test]
    fn a_service_starts_after_all_that_it_depends_on() {
        let all: Vec<Service> = typed!([{"id": "web", "dependencies": ["api", "db"]},
            {"id": "api", "dependencies": ["db"]}, {"id": "db"}, {"id": "other"}]);
        let started = with_dependencies(all[..1].to_vec(), all);
        let ids = |wave: Vec<&Service>| Vec::from_iter(wave.iter().map(|app| app.definition.id.clone()));
        assert_eq!(Vec::from_iter(waves(&started).into_iter().map(ids)), [["db"], ["api"], ["web"]]);
    }
}
