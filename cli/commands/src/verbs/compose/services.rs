//! Deployed services and their containers in Compose's terms, and how a command line names them.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use api::{AppInfo, TaskInfo, TaskPhase};
use base::cold::ColdSort;
use client::MasterClient;
use compose::Options;
use serde::Deserialize;
use serde_json::Value;
use spec::app::DependencyCondition;
use spec::wire::RestartStage;

use super::deployed::DeployedProject;
use crate::args::ReplicaArg;
use crate::changing::wait::ServiceLines;
use crate::output::listing::parse;

/// The app of a service or of `run`, with its tasks.
pub type Service = AppInfo<ServiceOutline>;

/// The fields of a definition that the verbs read.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceOutline {
    pub id: String,
    /// These two are not of the definition: see [`DeployedProject`].
    service: String,
    project: String,
    pub labels: BTreeMap<String, String>,
    pub instances: u32,
    pub version: Option<base::time::Timestamp>,
    pub container: Value,
    pub routes: Vec<Value>,
    pub shared_volumes: Vec<Value>,
    pub health_checks: Vec<Value>,
    pub dependencies: Vec<String>,
    pub dependency_conditions: BTreeMap<String, DependencyCondition>,
    pub run_to_completion: bool,
    pub start_on_attach: bool,
    pub restart_in_place: bool,
    pub members: bool,
}

impl ServiceOutline {
    pub fn name(&self) -> &str {
        &self.service
    }

    /// Returns the number of the container at a position. A member keeps its own while others are missing.
    pub fn number_of(&self, task: &TaskInfo, position: u32) -> u32 {
        task.index.filter(|_| self.members).map_or(position, |index| index + 1)
    }

    pub fn project(&self) -> &str {
        &self.project
    }
}

/// Reads the services with these names, or all, and what `run` has made of them. A service need not be deployed.
pub async fn read(
    master: &MasterClient,
    options: &Options,
    names: &[String],
) -> anyhow::Result<(DeployedProject, Vec<Service>)> {
    let deployed = DeployedProject::read(master, &compose::project_name(options)?).await?;
    let mut services = all_of(&deployed)?;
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

pub fn all_of(deployed: &DeployedProject) -> anyhow::Result<Vec<Service>> {
    Ok(deployed.services.iter().chain(&deployed.one_offs).map(parse).collect::<Result<_, _>>()?)
}

/// Returns a line of progress for each.
pub fn lines_of(services: &[Service]) -> ServiceLines {
    let apps = services.iter().map(|service| &service.definition);
    ServiceLines::new(apps.map(|app| (&*app.id, if app.start_on_attach { &app.id } else { app.name() })))
}

/// Returns the tasks of a service in the order of their numbers.
pub fn containers(service: &Service) -> Vec<&TaskInfo> {
    let mut tasks: Vec<_> = service.tasks.iter().flatten().collect();
    tasks.cold_sort_by_key(|task| (task.state() == TaskPhase::Killing, task.index, &task.id));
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
pub fn has_stopped(service: &Service) -> bool {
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
    tasks.cold_sort_by_key(|task| {
        (
            state_of(task) != DockerState::Running,
            task.agent_silent_seconds.is_some(),
            task.primary != Some(true),
        )
    });
    ensure!(!tasks.is_empty(), "the service {name} is not running");
    Ok((service, tasks))
}
