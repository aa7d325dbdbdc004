//! The containers and volumes of a pod, as canonical data. A job with sidecars or init containers has
//! them too. Serialized by serde, a container and a volume are Marathon's JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    App, Artifact, EnvValue, ExecCheck, ExecCommand, ExecutorResources, HttpScheme, LinuxInfo,
    PersistentVolume, PortMapping, Protocol, PullConfig, ResourceLimits, TaskFiles, is_default,
    whole_as_integer,
};

/// What an instance with several containers has beyond an app. The other fields of its [`App`] describe the instance as a whole:
/// the sum of the resources, and the ports, health checks and persistent volumes of all containers, in their order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Pod {
    /// Run to success, one after the other, before the others start.
    #[serde(skip_serializing_if = "is_default")]
    pub init_containers: Vec<PodContainer>,
    /// In a job, these are the sidecars.
    pub containers: Vec<PodContainer>,
    /// In a pod: those that start before its `containers`, and are stopped after them.
    #[serde(skip_serializing_if = "is_default")]
    pub sidecars: Vec<PodContainer>,
    /// In a job: the resources of the main container, which is the command of the definition itself.
    #[serde(skip_serializing_if = "is_default")]
    pub main: Option<ContainerResources>,
    #[serde(skip_serializing_if = "is_default")]
    pub volumes: Vec<PodVolume>,
    #[serde(skip_serializing_if = "is_default")]
    pub linux_info: Option<LinuxInfo>,
    #[serde(skip_serializing_if = "is_default")]
    pub legacy_shared_cgroups: bool,
    /// Whether the document names no network. The pod has that of the host, and its JSON names none either.
    #[serde(skip_serializing_if = "is_default")]
    pub omits_networks: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodContainer {
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub exec: Option<ContainerExec>,
    pub resources: ContainerResources,
    #[serde(skip_serializing_if = "is_default")]
    pub resource_limits: Option<ResourceLimits>,
    #[serde(skip_serializing_if = "is_default")]
    pub endpoints: Vec<PodEndpoint>,
    #[serde(skip_serializing_if = "is_default")]
    pub image: Option<PodImage>,
    #[serde(skip_serializing_if = "is_default")]
    pub environment: BTreeMap<String, EnvValue>,
    #[serde(skip_serializing_if = "is_default")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub health_check: Option<PodHealthCheck>,
    #[serde(skip_serializing_if = "is_default")]
    pub volume_mounts: Vec<VolumeMount>,
    #[serde(skip_serializing_if = "is_default")]
    pub artifacts: Vec<Artifact>,
    #[serde(skip_serializing_if = "is_default")]
    pub files: Vec<TaskFiles>,
    #[serde(skip_serializing_if = "is_default")]
    pub labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub lifecycle: Option<ContainerLifecycle>,
    #[serde(skip_serializing_if = "is_default")]
    pub tty: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    pub linux_info: Option<LinuxInfo>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ContainerResources {
    #[serde(serialize_with = "whole_as_integer")]
    pub cpus: f64,
    #[serde(serialize_with = "whole_as_integer")]
    pub mem: f64,
    #[serde(serialize_with = "whole_as_integer")]
    pub disk: f64,
    pub gpus: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContainerExec {
    pub command: ExecCommand,
    #[serde(default, skip_serializing_if = "is_default")]
    pub override_entrypoint: Option<bool>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodEndpoint {
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub container_port: Option<u16>,
    #[serde(skip_serializing_if = "is_default")]
    pub host_port: Option<u16>,
    /// Any names: only `udp` and `tcp` have a meaning, and others count as `tcp`.
    #[serde(skip_serializing_if = "is_default")]
    pub protocol: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub network_names: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodImage {
    pub kind: PodImageKind,
    pub id: String,
    #[serde(skip_serializing_if = "is_default")]
    pub pull_config: Option<PullConfig>,
    #[serde(skip_serializing_if = "is_default")]
    pub force_pull: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum PodImageKind {
    #[default]
    Docker,
}

/// Has exactly one of `http`, `tcp` and `exec`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodHealthCheck {
    #[serde(default, skip_serializing_if = "is_default")]
    pub http: Option<HttpEndpointCheck>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub tcp: Option<TcpEndpointCheck>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub exec: Option<ExecCheck>,
    pub grace_period_seconds: u32,
    pub interval_seconds: u32,
    pub max_consecutive_failures: u32,
    pub timeout_seconds: u32,
    pub delay_seconds: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HttpEndpointCheck {
    pub endpoint: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: Option<String>,
    pub scheme: HttpScheme,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TcpEndpointCheck {
    pub endpoint: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeMount {
    pub name: String,
    /// A relative path is in the container's sandbox.
    pub mount_path: String,
    pub read_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContainerLifecycle {
    #[serde(default, skip_serializing_if = "is_default")]
    pub kill_grace_period_seconds: Option<f64>,
}

/// Has at most one of `host`, `secret` and `persistent`. Without any it is ephemeral: a directory that ends with the task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodVolume {
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub host: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub secret: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub persistent: Option<PersistentVolume>,
}

impl Pod {
    /// Returns the init containers, then the others. The main container of a job is not among them.
    pub fn all_containers(&self) -> impl Iterator<Item = &PodContainer> {
        self.init_containers.iter().chain(&self.containers).chain(&self.sidecars)
    }

    /// Returns the same containers, each with its path in the document of a pod, or in `run` of a job.
    pub(crate) fn containers_with_paths(&self) -> impl Iterator<Item = (String, &PodContainer)> {
        let others = if self.main.is_some() { "sidecars" } else { "containers" };
        [("initContainers", &self.init_containers), (others, &self.containers), ("sidecars", &self.sidecars)]
            .into_iter()
            .flat_map(|(name, list)| {
                list.iter().enumerate().map(move |(n, it)| (format!("/{name}({n})"), it))
            })
    }

    /// Returns what an instance reserves, given what it does beside its containers.
    pub(crate) fn resources(&self, executor: Option<ExecutorResources>) -> ContainerResources {
        let ExecutorResources { cpus, mem, disk } =
            executor.unwrap_or(ExecutorResources { cpus: 0.0, mem: 0.0, disk: 0.0 });
        let main = self.main.unwrap_or_default();
        ContainerResources {
            cpus: self.total(cpus, main.cpus, |it| it.resources.cpus),
            mem: self.total(mem, main.mem, |it| it.resources.mem),
            disk: self.total(disk, main.disk, |it| it.resources.disk),
            gpus: self.total(0.0, main.gpus.into(), |it| it.resources.gpus.into()) as u32,
        }
    }

    /// Returns the most of a resource that is needed at one time. Each init container runs alone.
    pub(in crate::app) fn total(&self, executor: f64, main: f64, of: impl Fn(&PodContainer) -> f64) -> f64 {
        let together = main + self.containers.iter().chain(&self.sidecars).map(&of).sum::<f64>();
        let total = executor + self.init_containers.iter().map(&of).fold(together, f64::max);
        // 0.1 + 0.2 is to be 0.3, and JSON has no infinity.
        ((total * 1e6).round() / 1e6).min(f64::MAX)
    }
}

impl PodEndpoint {
    /// Returns the endpoint as an app would declare it in a network of its own.
    pub(in crate::app) fn mapping(&self) -> PortMapping {
        let udp = self.protocol.iter().filter(|name| name.eq_ignore_ascii_case("udp")).count();
        PortMapping {
            container_port: self.container_port.unwrap_or(0),
            host_port: self.host_port,
            labels: self.labels.clone(),
            name: Some(self.name.clone()),
            protocol: match udp {
                0 => Protocol::Tcp,
                _ if udp == self.protocol.len() => Protocol::Udp,
                _ => Protocol::UdpTcp,
            },
            service_port: 0,
            network_names: self.network_names.clone(),
        }
    }
}

impl PodVolume {
    /// Returns the ephemeral volume that all containers of a job have.
    pub(crate) fn shared() -> Self {
        Self { name: "shared".to_owned(), ..Self::default() }
    }
}

impl App {
    /// Whether this is a pod, and neither an app nor the definition of a run.
    pub fn is_pod(&self) -> bool {
        self.pod.as_ref().is_some_and(|pod| pod.main.is_none())
    }

    /// Whether this is a pod with sidecars, which masters and agents before 0.5 would leave out.
    pub fn has_pod_sidecars(&self) -> bool {
        self.pod.as_ref().is_some_and(|pod| !pod.sidecars.is_empty())
    }
}
