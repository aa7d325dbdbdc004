//! The parts of a deployed service's definition that the verbs read.

use std::collections::BTreeMap;

use api::{AppInfo, ServiceInfo, TaskInfo};
use base::ids::TreeId;
use base::time::Timestamp;
use client::ClientError;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use spec::app::{DependencyCondition, Publication, SharedVolume, TaskFiles};

use crate::output::listing::parse;

/// The app of a service or of `run`, with its tasks.
pub type Service = AppInfo<ServiceOutline>;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceOutline {
    pub id: String,
    #[serde(skip)]
    service: String,
    #[serde(skip)]
    project: String,
    /// The whole app as `ps` prints it, with its `service` and `project`.
    #[serde(skip)]
    pub document: Value,
    pub labels: BTreeMap<String, String>,
    pub instances: u32,
    pub version: Option<Timestamp>,
    pub version_info: VersionTimes,
    container: Option<Container>,
    pub networks: Vec<Network>,
    pub routes: Vec<ForwardedPort>,
    pub files: Vec<TaskFiles>,
    pub shared_volumes: Vec<SharedVolume>,
    pub pushed_images: BTreeMap<String, TreeId>,
    pub health_checks: Vec<IgnoredAny>,
    pub dependencies: Vec<String>,
    pub dependency_conditions: BTreeMap<String, DependencyCondition>,
    pub run_to_completion: bool,
    pub start_on_attach: bool,
    pub restart_in_place: bool,
    pub keep_changed_files: bool,
    pub indexed: bool,
    pub members: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct VersionTimes {
    pub last_config_change_at: Option<Timestamp>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Container {
    docker: Option<Docker>,
    volumes: Vec<Mount>,
    port_mappings: Option<Vec<PortMapping>>,
}

#[derive(Clone, Debug, Deserialize)]
struct Docker {
    image: String,
}

/// An entry of `container.volumes`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Mount {
    pub container_path: String,
    pub host_path: Option<String>,
    mode: String,
    persistent: Option<IgnoredAny>,
}

impl Mount {
    pub fn is_writable(&self) -> bool {
        self.mode == "RW"
    }

    pub fn is_persistent(&self) -> bool {
        self.persistent.is_some()
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PortMapping {
    pub name: Option<String>,
    pub container_port: u16,
    pub host_port: Option<u16>,
    pub protocol: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Network {
    labels: BTreeMap<String, String>,
}

/// A route, as far as it forwards a port.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ForwardedPort {
    /// The name or the index of the app's port.
    pub port: Value,
    pub tcp_port: Option<u16>,
    pub udp_port: Option<u16>,
    pub publish: Option<Publication>,
}

/// Reads a service of the masters' answer.
pub fn service(info: ServiceInfo) -> Result<Service, ClientError> {
    let mut document = json!(info.app);
    let mut service: Service = parse(&document)?;
    (document["service"], document["project"]) = (json!(info.name), json!(info.project));
    let definition = &mut service.definition;
    (definition.service, definition.project, definition.document) = (info.name, info.project, document);
    Ok(service)
}

impl ServiceOutline {
    pub fn name(&self) -> &str {
        &self.service
    }

    pub fn project(&self) -> &str {
        &self.project
    }

    pub fn image(&self) -> Option<&str> {
        Some(&self.container.as_ref()?.docker.as_ref()?.image)
    }

    pub fn mounts(&self) -> &[Mount] {
        self.container.as_ref().map_or(&[], |container| &container.volumes)
    }

    pub fn port_mappings(&self) -> &[PortMapping] {
        self.container.as_ref().and_then(|container| container.port_mappings.as_deref()).unwrap_or_default()
    }

    /// Returns a label of its first network.
    pub fn network_label(&self, key: &str) -> Option<&str> {
        Some(self.networks.first()?.labels.get(key)?)
    }

    /// Returns the number of the container at a position. A member keeps its own while others are missing.
    pub fn number_of(&self, task: &TaskInfo, position: u32) -> u32 {
        task.index.filter(|_| self.members).map_or(position, |index| index + 1)
    }
}
