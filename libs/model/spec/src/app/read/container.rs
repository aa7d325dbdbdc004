//! Parses containers: image, engine options, Linux settings (marathon.md section 2.5).

use super::grammar::*;
use super::json::JsonNode;
use super::network::port_mapping;
use super::volume::volume;
use crate::app::model::*;
use crate::app::raw::{DockerNetwork, RawContainer, RawDocker};

const ENGINES: &[(&str, ContainerType)] =
    &[("MESOS", ContainerType::Mesos), ("DOCKER", ContainerType::Docker)];
const DOCKER_NETWORKS: &[(&str, DockerNetwork)] = &[
    ("BRIDGE", DockerNetwork::Bridge),
    ("HOST", DockerNetwork::Host),
    ("NONE", DockerNetwork::None),
    ("USER", DockerNetwork::User),
];
const IPC_MODES: &[(&str, IpcMode)] =
    &[("PRIVATE", IpcMode::Private), ("SHARE_PARENT", IpcMode::ShareParent)];

/// Parses a container. The type is DOCKER when absent (marathon.md section 2.5).
pub(in crate::app) fn container(node: JsonNode<'_>) -> Option<RawContainer> {
    let container = node.object()?;
    let kind = container.optional("type", |node| node.choice(ENGINES));
    Some(RawContainer {
        kind: kind.unwrap_or(ContainerType::Docker),
        docker: container.optional("docker", docker),
        volumes: container.optional("volumes", |node| node.list(volume)).unwrap_or_default(),
        port_mappings: container.optional("portMappings", |node| node.list(port_mapping)),
        linux_info: container.optional("linuxInfo", linux_info),
    })
}

fn docker(node: JsonNode<'_>) -> Option<RawDocker> {
    let docker = node.object()?;
    let image = docker.required("image", non_empty);
    let force_pull_image = docker.optional("forcePullImage", JsonNode::flag).unwrap_or(false);
    let privileged = docker.optional("privileged", JsonNode::flag).unwrap_or(false);
    let parameters = docker.optional("parameters", |node| node.list(parameter)).unwrap_or_default();
    let pull_config = docker.optional("pullConfig", pull_config);
    let network = docker.optional("network", |node| node.choice(DOCKER_NETWORKS));
    let port_mappings = docker.optional("portMappings", |node| node.list(port_mapping));
    let credential = docker.get("credential").is_some();
    let image = DockerImage { image: image?, force_pull_image, privileged, parameters, pull_config };
    Some(RawDocker { image, network, port_mappings, credential })
}

fn parameter(node: JsonNode<'_>) -> Option<DockerParameter> {
    let parameter = node.object()?;
    let key = parameter.required("key", non_empty);
    let value = parameter.required("value", JsonNode::text);
    Some(DockerParameter { key: key?, value: value? })
}

pub(super) fn pull_config(node: JsonNode<'_>) -> Option<PullConfig> {
    Some(PullConfig { secret: node.object()?.required("secret", JsonNode::text)? })
}

pub(super) fn linux_info(node: JsonNode<'_>) -> Option<LinuxInfo> {
    let info = node.object()?;
    Some(LinuxInfo { seccomp: info.optional("seccomp", seccomp), ipc_info: info.optional("ipcInfo", ipc) })
}

/// Parses seccomp settings. `unconfined` of a wrong type is false without an error (marathon.md section 2.5).
fn seccomp(node: JsonNode<'_>) -> Option<Seccomp> {
    let seccomp = node.object()?;
    let unconfined = seccomp.get("unconfined").and_then(|node| node.value().as_bool()).unwrap_or(false);
    Some(Seccomp { profile_name: seccomp.optional("profileName", JsonNode::text), unconfined })
}

fn ipc(node: JsonNode<'_>) -> Option<IpcInfo> {
    let info = node.object()?;
    let mode = info.required("mode", |node| node.choice(IPC_MODES));
    let shm_size = info.optional("shmSize", count);
    Some(IpcInfo { mode: mode?, shm_size })
}
