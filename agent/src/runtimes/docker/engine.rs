//! What kind of engine answers at the socket, and what a container needs there that it does not need from a Docker Engine with
//! default settings. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use bollard::models::{ContainerCreateBody, SystemVersion};
use serde_json::Value;
use spec::wire::MachineConditions;

use super::answers::EngineInfo;
use super::create::host;
use super::network;
use crate::task::LaunchSpec;

/// Label of containers that are reached at the agent's address, although they have one of their own.
pub(super) const AT_AGENT_LABEL: &str = "gantry.at-agent";

const ROOTLESS_DNS: &str = "containers cannot resolve names of the cluster, because the container engine is rootless and has a \
                            network of its own. Use an engine that runs as root, or start the agent with --resolver-ip and an \
                            address of the machine other than loopback";
const DESKTOP_DNS: &str = "containers cannot resolve names of the cluster, because Docker Desktop runs them in a virtual machine. Use \
                           Docker Engine, or start the agent with --resolver-ip and an address of the machine other than loopback";
const NO_LIMITS: &str = "containers run without memory limits, because the container engine cannot use the memory cgroup: \
                         `docker info` says why. A rootless engine needs cgroup v2 and systemd";

/// The properties of an engine that the agent has to allow for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EngineTraits {
    pub(super) is_podman: bool,
    pub(super) is_rootless: bool,
    /// Docker Desktop, whose containers run in a virtual machine.
    pub(super) is_desktop: bool,
    pub(super) is_snap: bool,
    /// Whether the users of containers are other users on the machine (`userns-remap`).
    pub(super) remaps_users: bool,
    /// Whether containers run on while the engine is stopped.
    pub(super) keeps_containers: bool,
    has_selinux: bool,
    lacks_limits: bool,
}

impl EngineTraits {
    pub(super) fn of(info: &EngineInfo, version: &SystemVersion) -> Self {
        // An option reads like `name=seccomp,profile=default`.
        let options = info.security_options.iter().flatten().flat_map(|option| option.split(','));
        let names: Vec<&str> = options.filter_map(|field| field.strip_prefix("name=")).collect();
        let is_podman = version.components.iter().flatten().any(|part| part.name.starts_with("Podman"));
        Self {
            is_podman,
            is_rootless: names.contains(&"rootless"),
            is_desktop: info
                .operating_system
                .as_ref()
                .is_some_and(|system| system.starts_with("Docker Desktop")),
            is_snap: info.docker_root_dir.as_ref().is_some_and(|dir| dir.starts_with("/var/snap/")),
            remaps_users: names.contains(&"userns"),
            keeps_containers: is_podman || info.live_restore_enabled == Some(true),
            has_selinux: names.contains(&"selinux"),
            lacks_limits: info.memory_limit == Some(false),
        }
    }

    /// What containers have to do without on this engine.
    pub(super) fn conditions(self) -> MachineConditions {
        let dns = self.is_rootless.then_some(ROOTLESS_DNS).or(self.is_desktop.then_some(DESKTOP_DNS));
        MachineConditions {
            dns: dns.map(str::to_owned),
            limits: self.lacks_limits.then(|| NO_LIMITS.to_owned()),
            ..MachineConditions::default()
        }
    }

    /// Adapts the request for a container, whose ports are published on `publish_on`, to this engine.
    pub(super) fn adapt(self, launch: &LaunchSpec, publish_on: &[IpAddr], body: &mut ContainerCreateBody) {
        if self.has_selinux {
            relabel_own_binds(launch, body);
        }
        let config = host(body);
        let wants_host = config.network_mode.as_deref() == Some(network::HOST);
        // The "host" of rootless Docker is a network namespace of its own, and that of Docker Desktop a virtual machine. With remapped
        // users Docker refuses the host's network, and turning the mapping off is for the app to ask.
        let lacks_host = (self.is_rootless && !self.is_podman)
            || self.is_desktop
            || (self.remaps_users && config.userns_mode.as_deref() != Some("host"));
        if wants_host && lacks_host {
            // Health checks of tasks in the host's network connect to loopback.
            let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
            let addresses = network::publish_addresses(loopback, publish_on, Some(loopback));
            network::replace_host_network(launch, &addresses, body);
        }
        if self.is_rootless || self.is_desktop || (wants_host && lacks_host) {
            body.labels.get_or_insert_default().insert(AT_AGENT_LABEL.to_owned(), String::new());
        }
    }
}

/// Lets the engine label the sandbox and the volumes of the task for containers. Other directories keep their labels, because
/// programs of the machine may depend on them.
fn relabel_own_binds(launch: &LaunchSpec, body: &mut ContainerCreateBody) {
    let shared = launch.shared_volumes.iter().map(|place| &place.parent);
    let ephemeral = launch.part.iter().map(|part| &part.volumes);
    let own: Vec<_> = [&launch.sandbox, &launch.volumes].into_iter().chain(ephemeral).chain(shared).collect();
    for bind in host(body).binds.iter_mut().flatten() {
        let source = Path::new(bind.split(':').next().unwrap_or_default());
        let is_own = own.iter().any(|dir| dir.is_absolute() && source.starts_with(dir));
        if is_own && (bind.ends_with(":rw") || bind.ends_with(":ro")) {
            bind.push_str(",z");
        }
    }
}

/// Replaces the states that only Podman has by Docker's, in an inspected container or an entry of the list.
pub(super) fn translate_states(container: &mut Value) {
    for pointer in ["/State", "/State/Status"] {
        let Some(Value::String(state)) = container.pointer_mut(pointer) else { continue };
        match state.as_str() {
            "configured" | "initialized" => "created".clone_into(state),
            "stopped" => "exited".clone_into(state),
            "unknown" => "dead".clone_into(state),
            _ => {}
        }
    }
    if let Some(Value::String(health)) = container.pointer_mut("/State/Health/Status")
        && !["starting", "healthy", "unhealthy"].contains(&health.as_str())
    {
        "none".clone_into(health);
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::{ContainerInspectResponse, ContainerSummary};
    use serde_json::json;

    use super::super::container::{listed_status, parse_inspected};
    use super::super::create::create_body;
    use super::super::create::tests::launch;
    use super::*;
    use crate::task::RunStatus;

    fn engine(name: &str, option: &str) -> EngineTraits {
        let info = json!({"SecurityOptions": ["name=seccomp,profile=default", format!("name={option}")]});
        let version = json!({"Components": [{"Name": name, "Version": "1"}]});
        EngineTraits::of(&serde_json::from_value(info).unwrap(), &serde_json::from_value(version).unwrap())
    }

    fn adapted(engine: EngineTraits, volumes: Value, parameters: Value) -> Value {
        let docker =
            json!({"image": "a", "forcePullImage": false, "privileged": false, "parameters": parameters});
        let launch = launch(json!({"container": {"type": "DOCKER", "volumes": volumes, "docker": docker}}));
        let publish_on = ["10.0.0.5".parse().unwrap()];
        let mut body = create_body(&launch, "owner", &publish_on).unwrap();
        engine.adapt(&launch, &publish_on, &mut body);
        serde_json::to_value(body).unwrap()
    }

    #[test]
    fn host_ports_are_published_where_the_engine_cannot_give_the_host_network() {
        let own_users = json!([{"key": "userns", "value": "host"}]);
        for (name, option, parameters, is_bridged) in [
            ("Engine", "apparmor", json!([]), false),
            ("Engine", "rootless", json!([]), true),
            ("Engine", "userns", json!([]), true),
            ("Engine", "userns", own_users, false),
            ("Podman Engine", "rootless", json!([]), false),
        ] {
            let body = adapted(engine(name, option), json!([]), parameters);
            let config = &body["HostConfig"];
            let (mode, dns) = if is_bridged { ("bridge", "172.17.0.1") } else { ("host", "127.0.0.2") };
            assert_eq!((&config["NetworkMode"], &config["Dns"]), (&json!(mode), &json!([dns])), "{option}");
            if is_bridged {
                let at = |ip| json!({"HostIp": ip, "HostPort": "31001"});
                assert_eq!(config["PortBindings"]["31001/tcp"], json!([at("10.0.0.5"), at("127.0.0.1")]));
                assert_eq!(body["Labels"][AT_AGENT_LABEL], "");
            }
        }
    }

    #[test]
    fn docker_desktop_publishes_host_ports_and_is_named_as_the_cause_of_missing_names() {
        let info = serde_json::from_value(json!({"OperatingSystem": "Docker Desktop"})).unwrap();
        let desktop = EngineTraits::of(&info, &SystemVersion::default());
        let config = &adapted(desktop, json!([]), json!([]))["HostConfig"];
        assert_eq!(config["NetworkMode"], "bridge");
        assert_eq!(
            config["PortBindings"]["31001/tcp"][1],
            json!({"HostIp": "127.0.0.1", "HostPort": "31001"})
        );
        assert!(desktop.conditions().dns.unwrap().contains("Docker Desktop"));
    }

    #[test]
    fn selinux_relabels_only_the_directories_of_the_task() {
        let volumes = json!([
            {"containerPath": "data", "mode": "RW", "persistent": {"size": 10}},
            {"containerPath": "/etc/ssl", "hostPath": "/etc/ssl", "mode": "RO"},
        ]);
        let body = adapted(engine("Engine", "selinux"), volumes, json!([]));
        let expected = json!([
            "/data/sandboxes/x:/mnt/mesos/sandbox:rw,z",
            "/data/volumes/x/data:/mnt/mesos/sandbox/data:rw,z",
            "/etc/ssl:/etc/ssl:ro",
        ]);
        assert_eq!(body["HostConfig"]["Binds"], expected);
    }

    #[test]
    fn only_a_rootless_engine_says_that_containers_lack_cluster_names() {
        assert_eq!(engine("Engine", "userns").conditions(), MachineConditions::default());
        assert!(engine("Engine", "rootless").conditions().dns.unwrap().contains("--resolver-ip"));
    }

    #[test]
    fn a_stopped_container_of_podman_has_exited() {
        let mut inspected =
            json!({"State": {"Status": "stopped", "ExitCode": 3, "Health": {"Status": "stopped"}}});
        let mut listed = json!({"State": "initialized"});
        translate_states(&mut inspected);
        translate_states(&mut listed);
        let inspected: ContainerInspectResponse = serde_json::from_value(inspected).unwrap();
        let status = parse_inspected(inspected).status;
        assert!(matches!(&status, RunStatus::Exited(exit) if exit.code == Some(3)), "{status:?}");
        let listed: ContainerSummary = serde_json::from_value(listed).unwrap();
        assert_eq!(listed_status(&listed), RunStatus::Created);
    }
}
