//! Deployed services and their containers in Compose's terms, and how a command line names them.

use anyhow::{Context, ensure};
use api::{TaskInfo, TaskPhase};
use client::MasterClient;
use compose::Options;
use spec::wire::RestartStage;

use super::deployed::DeployedProject;
pub use super::outline::{Service, ServiceOutline};
use crate::args::ReplicaArg;
use crate::changing::wait::ServiceLines;

/// Reads the services with these names, or all, and what `run` has made of them. A service need not be deployed.
pub async fn read(
    master: &MasterClient,
    options: &Options,
    names: &[String],
) -> anyhow::Result<(DeployedProject, Vec<Service>)> {
    let deployed = DeployedProject::read(master, &compose::project_name(options)?).await?;
    let mut services = deployed.with_one_offs();
    for name in names.iter().filter(|name| services.iter().all(|service| service.definition.name() != *name))
    {
        let project =
            compose::load(options).with_context(|| format!("the service {name} is not deployed"))?;
        let exists = project.config["services"].get(name).is_some() || project.disabled.contains(name);
        ensure!(exists, "no such service: {name}");
    }
    services.retain(|service| names.is_empty() || names.iter().any(|name| name == service.definition.name()));
    Ok((deployed, services))
}

/// Returns a line of progress for each.
pub(crate) fn lines_of(services: &[Service]) -> ServiceLines {
    let apps = services.iter().map(|service| &service.definition);
    ServiceLines::new(apps.map(|app| (&*app.id, if app.start_on_attach { &app.id } else { app.name() })))
}

/// Returns the tasks of a service in the order of their numbers.
pub fn containers(service: &Service) -> Vec<&TaskInfo> {
    let mut tasks: Vec<_> = service.tasks.iter().flatten().collect();
    tasks.sort_by_key(|task| (task.state() == TaskPhase::Killing, task.index, &task.id));
    tasks
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DockerState {
    Created,
    Running,
    Restarting,
    Exited,
}

/// Returns the state of a task as Docker names it.
pub fn state_of(task: &TaskInfo) -> DockerState {
    match task.restarts.as_ref().map(|restarts| restarts.stage) {
        Some(RestartStage::Stopped) => DockerState::Exited,
        Some(RestartStage::Restarting) => DockerState::Restarting,
        None if task.started_at.is_none() => DockerState::Created,
        _ => DockerState::Running,
    }
}

/// Whether `up` would start a service again: a container of it is stopped, or it has ended and nothing waits for its completion.
pub(crate) fn has_stopped(service: &Service) -> bool {
    let containers = containers(service);
    let has_ended =
        containers.is_empty() && service.finished.is_some() && !service.definition.run_to_completion;
    service.scheduled_runs.is_none()
        && (has_ended || containers.iter().any(|task| state_of(task) == DockerState::Exited))
}

/// Returns a service with the container that `--index` names, or with all that have started, running ones first. There is at least one.
pub async fn replicas(
    master: &MasterClient,
    options: &Options,
    name: &str,
    replica: ReplicaArg,
) -> anyhow::Result<(Service, Vec<TaskInfo>)> {
    let (_, services) = read(master, options, &[name.to_owned()]).await?;
    let service = services.into_iter().next().unwrap_or_default();
    let mut tasks: Vec<TaskInfo> = containers(&service).into_iter().cloned().collect();
    if let Some(index) = replica.index {
        let mut numbered = tasks.into_iter().zip(1..);
        let found = numbered
            .find(|(task, position)| service.definition.number_of(task, *position) as usize == index.get());
        tasks = vec![found.with_context(|| format!("the service {name} has no container {index}"))?.0];
    }
    tasks.retain(|task| state_of(task) != DockerState::Created);
    tasks.sort_by_key(|task| {
        (
            state_of(task) != DockerState::Running,
            task.agent_silent_seconds.is_some(),
            task.primary != Some(true),
        )
    });
    ensure!(!tasks.is_empty(), "the service {name} is not running");
    Ok((service, tasks))
}
