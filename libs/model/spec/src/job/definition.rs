//! The app definition that a run has: tasks of runs are placed and started like those of apps.

use std::collections::BTreeMap;

use base::ids::{AppId, RunId};

use super::model::{Job, JobArtifact, JobConstraint, JobOperator, RestartPolicy, RunSpec};
use super::roles::RolePort;
use crate::app::{
    App, Artifact, Constraint, Container, ContainerResources, ContainerType, DockerImage, Network,
    NetworkMode, Operator, Pod, PodVolume, PortDefinition, PortMapping, USUAL, UnreachableStrategy, Volume,
};
use crate::primitives::resources::Resources;

/// Seconds for which a task on an unreachable agent may come back, if the job does not restart its tasks.
const UNREACHABLE_SECONDS: u64 = 300;

impl Job {
    /// Returns the definition of a run, which the environment of its tasks describes as Metronome's does: its id is
    /// `/prod/report/RUN`, and its version 0.
    pub fn definition(&self, run: &RunId) -> App {
        self.definition_of(run, &self.run, &[])
    }

    /// Returns the definition of the instances of the role at this position.
    pub fn role_definition(&self, run: &RunId, role: usize) -> App {
        let role = &self.roles[role];
        let mut app = self.definition_of(run, &role.run(&self.run), &role.port_definitions);
        if let Some(framework) = self.framework {
            framework.add_port(&mut app);
        }
        App { health_checks: role.health_checks.clone(), ..app }
    }

    /// Returns what a run asks for: all its instances together, or one index of an array.
    pub fn resources(&self) -> Resources {
        let of_role = |role: &super::RoleSpec| {
            let each = role.run(&self.run).resources();
            each.zip(&each, |amount, _| amount.saturating_mul(role.instances.into()))
        };
        self.roles
            .iter()
            .map(of_role)
            .reduce(|sum, role| sum.plus(&role))
            .unwrap_or_else(|| self.run.resources())
    }

    fn definition_of(&self, run: &RunId, spec: &RunSpec, ports: &[RolePort]) -> App {
        let networks = match &spec.networks[..] {
            [] => vec![Network { mode: NetworkMode::Host, name: None, labels: BTreeMap::new() }],
            networks => networks.to_vec(),
        };
        let is_host_mode = networks.iter().all(|network| network.mode == NetworkMode::Host);
        let expunge_after_seconds = match spec.restart.policy {
            RestartPolicy::Never if !self.is_elastic() => UNREACHABLE_SECONDS,
            RestartPolicy::Never | RestartPolicy::OnFailure => 0,
        };
        // Nothing takes the place of an instance with persistent volumes: the next one starts on the same machine.
        let stays = spec.volumes.iter().any(|volume| matches!(volume, Volume::Persistent { .. }));
        let stop_after_seconds = spec.restart.stop_after_seconds.filter(|seconds| *seconds > 0 && !stays);
        let id = format!("/{}/{}", run.job.as_str().replace('.', "/"), run.name());
        let ContainerResources { cpus, mem, disk, gpus } = spec.reserved();
        let mut app = App {
            id: AppId::parse(&id).expect("the names of a job are segments of a path"),
            // A command hides the arguments.
            args: if spec.cmd.is_none() { spec.args.clone() } else { Vec::new() },
            // Runs have delays of their own.
            backoff_factor: 1.0,
            best_effort: spec.best_effort,
            bound_user: spec.bound_user.clone(),
            checkpoint: self.checkpoint.clone().map(Box::new),
            cmd: spec.cmd.clone(),
            constraints: spec.placement.constraints.iter().filter_map(constraint).collect(),
            container: container(spec, &networks, ports),
            cpus,
            devices: spec.devices.clone(),
            disk,
            env: spec.env.clone(),
            fetch: spec.artifacts.iter().map(|artifact| artifact.clone().into()).collect(),
            files: spec.files.clone(),
            gpus,
            labels: self.labels.clone(),
            max_launch_delay_seconds: spec.max_launch_delay,
            mem,
            pod: spec.pod().map(Box::new),
            port_definitions: is_host_mode.then(|| ports.iter().map(port_definition).collect()),
            networks,
            priority: self.priority,
            require_ports: !ports.is_empty(),
            results: self.results.clone().map(Box::new),
            secrets: spec.secrets.clone(),
            task_kill_delay_seconds: Some(0),
            task_kill_grace_period_seconds: spec.task_kill_grace_period_seconds,
            unreachable_strategy: UnreachableStrategy::Enabled {
                inactive_after_seconds: expunge_after_seconds,
                expunge_after_seconds,
                stop_after_seconds,
            },
            user: spec.user.clone(),
            ..USUAL.clone()
        };
        app.pushed_images = app.find_pushed_images(|name| spec.pushed_images.get(name).copied());
        app
    }
}

impl RunSpec {
    /// Returns what an instance reserves, with its sidecars and init containers.
    pub fn resources(&self) -> Resources {
        let ContainerResources { cpus, mem, disk, gpus } = self.reserved();
        Resources::from_document(cpus, mem, disk, gpus)
    }

    fn reserved(&self) -> ContainerResources {
        self.pod().map_or_else(|| self.main(), |pod| pod.resources(None))
    }

    fn main(&self) -> ContainerResources {
        ContainerResources { cpus: self.cpus, mem: self.mem, disk: self.disk, gpus: self.gpus }
    }

    /// Returns the containers of an instance, if it has several.
    pub(super) fn pod(&self) -> Option<Pod> {
        (!self.init_containers.is_empty() || !self.sidecars.is_empty()).then(|| Pod {
            init_containers: self.init_containers.clone(),
            containers: self.sidecars.clone(),
            main: Some(self.main()),
            volumes: vec![PodVolume::shared()],
            ..Pod::default()
        })
    }
}

impl From<JobArtifact> for Artifact {
    fn from(artifact: JobArtifact) -> Self {
        let JobArtifact { uri, extract, executable, cache } = artifact;
        Self { uri, extract, executable, cache, dest_path: None, sha256: None }
    }
}

/// Returns the constraint of the definition; none if it has no value, and so no effect.
fn constraint(constraint: &JobConstraint) -> Option<Constraint> {
    let operator = match constraint.operator {
        JobOperator::Is => Operator::Is,
        JobOperator::Like => Operator::Like,
        JobOperator::Unlike => Operator::Unlike,
    };
    let value = Some(constraint.value.clone()?);
    Some(Constraint { field: constraint.attribute.clone(), operator, value })
}

fn port_definition(port: &RolePort) -> PortDefinition {
    let RolePort { port, protocol, name } = port.clone();
    PortDefinition { labels: BTreeMap::new(), name, port, protocol }
}

/// Returns the mapping of a port. In a network of their own containers have it without a host port.
fn port_mapping(port: &RolePort, mode: NetworkMode) -> PortMapping {
    let RolePort { port, protocol, name } = port.clone();
    PortMapping {
        container_port: port,
        host_port: (mode == NetworkMode::Bridge).then_some(port),
        labels: BTreeMap::new(),
        name,
        protocol,
        service_port: port,
        network_names: Vec::new(),
    }
}

fn container(run: &RunSpec, networks: &[Network], ports: &[RolePort]) -> Option<Container> {
    let (kind, docker) = match (&run.docker, &run.ucr) {
        (Some(docker), _) => {
            let image = DockerImage {
                image: docker.image.clone(),
                force_pull_image: docker.force_pull_image,
                privileged: docker.privileged,
                parameters: docker.parameters.clone(),
                pull_config: None,
            };
            (ContainerType::Docker, Some(image))
        }
        (None, Some(ucr)) => {
            let image = DockerImage {
                image: ucr.image.id.clone(),
                force_pull_image: ucr.image.force_pull,
                privileged: false,
                parameters: Vec::new(),
                pull_config: None,
            };
            (ContainerType::Mesos, Some(image))
        }
        (None, None) if run.volumes.is_empty() => return None,
        (None, None) => (ContainerType::Mesos, None),
    };
    let mode = networks.iter().map(|network| network.mode).find(|mode| *mode != NetworkMode::Host);
    let port_mappings = mode.map(|mode| ports.iter().map(|port| port_mapping(port, mode)).collect());
    Some(Container { kind, docker, volumes: run.volumes.clone(), port_mappings, linux_info: None })
}
