//! The app definition as users write it: every field is optional, and deprecated fields are beside those that
//! replaced them. It only exists between parsing and normalisation, inside `app`.

use std::collections::BTreeMap;

use crate::app::model::*;
pub(super) use crate::app::table::RawApp;

/// A container with its deprecated fields.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct RawContainer {
    pub(super) kind: ContainerType,
    pub(super) docker: Option<RawDocker>,
    pub(super) volumes: Vec<Volume>,
    pub(super) port_mappings: Option<Vec<PortMapping>>,
    pub(super) linux_info: Option<LinuxInfo>,
}

/// `container.docker` with its deprecated fields.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct RawDocker {
    pub(super) image: DockerImage,
    pub(super) network: Option<DockerNetwork>,
    pub(super) port_mappings: Option<Vec<PortMapping>>,
    /// Whether there was a `credential`. It is refused, so its content does not matter.
    pub(super) credential: bool,
}

/// The deprecated `container.docker.network`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DockerNetwork {
    Bridge,
    Host,
    None,
    User,
}

/// The deprecated `ipAddress`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct RawIpAddress {
    pub(super) network_name: Option<String>,
    pub(super) labels: BTreeMap<String, String>,
    /// `discovery.ports`, converted to port mappings.
    pub(super) discovery: Option<Vec<PortMapping>>,
}

/// `resourceLimits`; texts other than `unlimited` are refused later.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct RawLimits {
    pub(super) cpus: Option<RawLimit>,
    pub(super) mem: Option<RawLimit>,
}

/// A number or a text.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum RawLimit {
    Amount(f64),
    Text(String),
}

impl RawContainer {
    /// Returns a MESOS container without an image, for networks that need a container when the document has
    /// none.
    pub(super) fn bare() -> Self {
        let (docker, port_mappings, linux_info) = (None, None, None);
        Self { kind: ContainerType::Mesos, docker, volumes: Vec::new(), port_mappings, linux_info }
    }

    /// Whether the container has a persistent volume.
    pub(super) fn has_persistent_volumes(&self) -> bool {
        self.volumes.iter().any(|volume| matches!(volume, Volume::Persistent { .. }))
    }
}

impl RawApp {
    /// Whether the app has persistent volumes.
    pub(super) fn has_persistent_volumes(&self) -> bool {
        self.container.as_ref().is_some_and(RawContainer::has_persistent_volumes)
    }

    /// Whether the app mounts volumes of its group.
    pub(super) fn has_shared_volumes(&self) -> bool {
        self.shared_volumes.as_ref().is_some_and(|volumes| !volumes.is_empty())
    }

    /// Whether the app has volumes of an external storage system.
    pub(super) fn has_external_volumes(&self) -> bool {
        let volumes = self.container.iter().flat_map(|container| &container.volumes);
        volumes.into_iter().any(|volume| matches!(volume, Volume::External { .. }))
    }

    /// Returns `networks`; empty when absent, which means host mode.
    pub(super) fn networks(&self) -> &[Network] {
        self.networks.as_deref().unwrap_or_default()
    }

    /// Returns the port mappings, if there are any.
    pub(super) fn port_mappings(&self) -> Option<&[PortMapping]> {
        self.container.as_ref()?.port_mappings.as_deref()
    }

    /// Whether the container runs in the Docker engine.
    pub(super) fn is_docker(&self) -> bool {
        self.container.as_ref().is_some_and(|container| container.kind == ContainerType::Docker)
    }

    /// Returns the number of ports that health checks can refer to by index (marathon.md section 2.8).
    pub(super) fn port_count(&self) -> usize {
        let definitions = || self.port_definitions.as_ref().map_or(0, Vec::len);
        self.port_mappings().map_or_else(definitions, <[PortMapping]>::len)
    }
}

/// The only number of Marathon's that an `upgradeStrategy` has. The other gets the default that the app would have without the object.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum HalfStrategy {
    OverCapacity(f64),
    HealthCapacity(f64),
}
