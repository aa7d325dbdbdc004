//! The runtimes that an agent has, and the reason why each other one is missing.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use spec::task::runtime::RuntimeKind;
use spec::task::runtime::Runtimes;
use tracing::{info, warn};

use super::machine_checks::ask_docker;
use crate::options::{AgentOptions, RuntimeChoice};
use crate::runtimes::docker::{DockerRuntime, own_address, publish_addresses};
use crate::runtimes::hollow::HollowRuntime;
use crate::runtimes::process::ProcessRuntime;
use crate::task::Runtime;

/// The directories of the machine that a snap has too.
const SEEN_BY_SNAPS: [&str; 5] = ["/home", "/root", "/media", "/mnt", "/var/snap"];

/// The available and the missing runtimes of one agent.
#[derive(Clone, Debug, Default)]
pub(crate) struct RuntimeRegistry {
    present: BTreeMap<RuntimeKind, Arc<dyn Runtime>>,
    missing: BTreeMap<RuntimeKind, String>,
    /// Whether the machine is to have Docker, so that it is only away while it is missing.
    expects_docker: bool,
    /// The host's address on Docker's bridge, if the bridge is on this machine.
    pub(super) bridge: Option<IpAddr>,
}

impl RuntimeRegistry {
    /// Connects to the runtimes that `options` select. `data_dir_id` is the id of the agent's data directory, with which
    /// Docker containers are labelled.
    pub(crate) async fn detect(options: &AgentOptions, data_dir_id: &str, root: &Path) -> Self {
        let mut registry = Self::default();
        match options.runtime {
            RuntimeChoice::Hollow => {
                registry.add(Arc::new(HollowRuntime::new(options.hollow)));
            }
            RuntimeChoice::Docker => {
                registry.try_docker(options, data_dir_id).await;
                registry.set_missing(RuntimeKind::Process, "the agent was started with --runtime docker");
            }
            RuntimeChoice::Process => {
                registry.try_process(options, root);
                registry.set_missing(RuntimeKind::Docker, "the agent was started with --runtime process");
            }
            RuntimeChoice::Auto => {
                registry.try_docker(options, data_dir_id).await;
                registry.try_process(options, root);
            }
        }
        registry
    }

    /// A registry with exactly these runtimes.
    #[cfg(test)]
    pub fn of(runtimes: impl IntoIterator<Item = Arc<dyn Runtime>>) -> Self {
        let mut registry = Self::default();
        registry.set_missing(RuntimeKind::Docker, "not chosen");
        registry.set_missing(RuntimeKind::Process, "not chosen");
        runtimes.into_iter().for_each(|runtime| registry.add(runtime));
        registry
    }

    async fn try_docker(&mut self, options: &AgentOptions, data_dir_id: &str) {
        match ask_docker(connect_docker(options, data_dir_id)).await {
            Ok((runtime, bridge)) => {
                self.bridge = bridge;
                self.add(runtime);
            }
            Err(reason) => self.set_missing(RuntimeKind::Docker, &reason),
        }
    }

    fn try_process(&mut self, options: &AgentOptions, root: &Path) {
        match ProcessRuntime::open(root, options.shim.clone()) {
            Ok(process) => self.add(Arc::new(process)),
            Err(error) => self.set_missing(RuntimeKind::Process, &error.to_string()),
        }
    }

    pub(super) fn add(&mut self, runtime: Arc<dyn Runtime>) {
        self.missing.remove(&runtime.kind());
        self.present.insert(runtime.kind(), runtime);
    }

    fn set_missing(&mut self, kind: RuntimeKind, reason: &str) {
        self.missing.insert(kind, reason.to_owned());
    }

    /// Records whether the machine is to have Docker: the agent was started for it, or `has_had_docker` before.
    pub(super) fn expect_docker(&mut self, choice: RuntimeChoice, has_had_docker: bool) {
        self.expects_docker =
            choice == RuntimeChoice::Docker || (choice == RuntimeChoice::Auto && has_had_docker);
    }

    /// Returns why Docker is missing, if the machine is to have it.
    pub(super) fn absent_docker(&self) -> Option<&str> {
        self.missing.get(&RuntimeKind::Docker).filter(|_| self.expects_docker).map(String::as_str)
    }

    /// Returns the runtime of this kind, or the reason why it is missing.
    pub(super) fn find(&self, kind: RuntimeKind) -> Result<Arc<dyn Runtime>, String> {
        let reason = || self.missing.get(&kind).cloned().unwrap_or_else(|| format!("no {kind} runtime"));
        self.get(kind).ok_or_else(reason)
    }

    /// The runtime of this kind, if it is available.
    pub(super) fn get(&self, kind: RuntimeKind) -> Option<Arc<dyn Runtime>> {
        self.present.get(&kind).cloned()
    }

    /// All available runtimes.
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<dyn Runtime>> {
        self.present.values()
    }

    /// What the agent tells the leader about its runtimes: for each missing one, the reason. Docker that is only away is a
    /// condition of the machine instead ([`Self::absent_docker`]), which also says why tasks wait for it.
    pub(super) fn offered(&self) -> Runtimes {
        let is_away = |kind: &RuntimeKind| *kind == RuntimeKind::Docker && self.expects_docker;
        let missing = |kind| self.missing.get(&kind).filter(|_| !is_away(&kind)).cloned();
        let hollow = self.present.contains_key(&RuntimeKind::Hollow);
        let reason = || hollow.then(|| "everything is simulated".to_owned());
        Runtimes {
            docker: missing(RuntimeKind::Docker).or_else(reason),
            process: missing(RuntimeKind::Process).or_else(reason),
            hollow,
        }
    }

    /// Whether Docker is selected but unavailable.
    pub(super) fn awaits_docker(&self, choice: RuntimeChoice) -> bool {
        let selected = matches!(choice, RuntimeChoice::Auto | RuntimeChoice::Docker);
        selected
            && !self.present.contains_key(&RuntimeKind::Docker)
            && !self.present.contains_key(&RuntimeKind::Hollow)
    }
}

/// Connects to Docker and lists its containers, to check that it works.
pub(super) async fn connect_docker(
    options: &AgentOptions,
    data_dir_id: &str,
) -> Result<(Arc<dyn Runtime>, Option<IpAddr>), String> {
    let mut docker = DockerRuntime::connect(options.docker_socket.clone(), data_dir_id)
        .await
        .map_err(|error| error.to_string())?
        .with_shim(options.shim.clone())
        .with_image_record(&options.data_dir.join("images.json"));
    docker.check_listing().await.map_err(|error| error.to_string())?;
    if docker.is_snap() && !SEEN_BY_SNAPS.iter().any(|dir| options.data_dir.starts_with(dir)) {
        warn!(dir = %options.data_dir.display(), "Docker's snap cannot mount this directory, so containers get none of their \
            files and volumes: choose a --data-dir in your home directory, or use the package docker.io");
    }
    let bridge = docker.bridge_gateway().await;
    // The Engine may run in another network namespace, or in a virtual machine. A bridge that was deleted comes back.
    let may_appear = docker.has_transient_bridge() || docker.has_local_bridge().await;
    let is_here = |ip: &IpAddr| dns::has_address(*ip) || may_appear;
    if let Some(ip) = bridge.filter(|ip| !is_here(ip)) {
        info!(%ip, "Docker's bridge is not on this machine: its containers get the machine's resolvers");
    }
    let bridge = bridge.filter(is_here);
    let own = own_address(options.ip, dns::has_address, dns::address_towards);
    if own != options.ip && options.publish_ips.is_empty() {
        info!(ip = %options.ip, %own, "this machine does not have the address of --ip: containers publish their ports \
            on its own one; --publish-ip names others");
    }
    // Podman binds the ports of a container before it creates the bridge.
    let lasting_bridge = bridge.filter(|_| !docker.has_transient_bridge());
    let publish_on = publish_addresses(own, &options.publish_ips, lasting_bridge);
    for ip in publish_on.iter().filter(|ip| !ip.is_unspecified() && !dns::has_address(**ip)) {
        warn!(%ip, "containers cannot publish ports on this address, since it is not one of this machine: name an \
            address of the machine with --publish-ip");
    }
    docker.publish_on(publish_on);
    Ok((Arc::new(docker), bridge))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_is_only_away_where_the_machine_is_to_have_it() {
        for (choice, has_had_docker, is_away) in [
            (RuntimeChoice::Auto, false, false),
            (RuntimeChoice::Auto, true, true),
            (RuntimeChoice::Docker, false, true),
            (RuntimeChoice::Process, true, false),
        ] {
            let mut registry = RuntimeRegistry::default();
            registry.set_missing(RuntimeKind::Docker, "no socket");
            registry.expect_docker(choice, has_had_docker);
            let reason = Some("no socket");
            let offered = registry.offered().docker;
            let expected = if is_away { (reason, None) } else { (None, reason) };
            assert_eq!((registry.absent_docker(), offered.as_deref()), expected, "{choice:?}");
        }
    }
}
