//! The Docker networks behind the cluster network, and how a container joins one.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base::ids::AppId;
use bollard::models::{
    ContainerCreateBody, ContainerSummaryStateEnum, EndpointSettings, Ipam, IpamConfig, NetworkCreateRequest,
    NetworkInspect,
};
use bollard::query_parameters::ListNetworksOptionsBuilder;
use spec::app::cluster_network::{NETWORK_NAMES, top_level_group};
use spec::app::{App, TASK_LABEL};
use spec::wire::network::{Ipv4Net, machine_address};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::create::host;
use super::lifecycle::task_of;
use super::{DockerRuntime, errors, parts};
use crate::sandbox::ConfinedDir;
use crate::task::{CLUSTER_BRIDGE, ContainerNetwork, LaunchSpec, RuntimeError};

/// Docker's name for the network on the bridge. It is none of [`NETWORK_NAMES`], which stay free for networks of users.
pub(super) const NETWORK: &str = "gantry-cluster";
/// The labels of our networks: the id of the cluster, and the subnet on the bridge.
const CLUSTER_LABEL: &str = "gantry.cluster";
const SUBNET_LABEL: &str = "gantry.subnet";
/// Marks a network whose Engine has understood [`GATEWAY_MODE`]. Earlier ones keep the option without applying it, so that it is
/// listed after an upgrade and has no effect.
const ROUTED_LABEL: &str = "gantry.routed";
/// The first Engine that drops what is routed to a container, unless the network has the gateway mode `nat-unprotected`.
const FILTERING_ENGINE: u32 = 28;
/// How long a launch waits for the network, which may just have been enabled, and how often it looks.
const WAIT_MAX: Duration = Duration::from_secs(10);
const WAIT_STEP: Duration = Duration::from_millis(100);
/// The container's `resolv.conf`, in its sandbox.
const RESOLVER_FILE: &str = ".resolv.conf";
const RESOLVER_PATH: &str = "/etc/resolv.conf";

/// Locked while a network is created. Engines before 25 accept a name twice.
static CREATING: Mutex<()> = Mutex::const_new(());
/// The position of the next address in the subnet. Agents that share a machine begin at different ones.
static NEXT_ADDRESS: LazyLock<AtomicUsize> = LazyLock::new(|| usize::from(fastrand::u16(..)).into());

impl DockerRuntime {
    /// Describes a network; `None` if it does not exist.
    pub(super) async fn find_network(&self, name: &str) -> Result<Option<NetworkInspect>, RuntimeError> {
        match self.api.inspect_network(name, None).await {
            Ok(network) => Ok(Some(network)),
            Err(error) if errors::is_status(&error, 404) => Ok(None),
            Err(error) => Err(errors::runtime_error(error)),
        }
    }

    /// Creates the network on the bridge, in place of one with another subnet, or of an empty one from an earlier Engine.
    pub(super) async fn keep_bridge_network(
        &self,
        cluster: Uuid,
        subnet: Ipv4Net,
        mtu: u32,
    ) -> Result<(), RuntimeError> {
        let _one_at_a_time = CREATING.lock().await;
        let mut labels = texts([(CLUSTER_LABEL, &cluster.to_string()), (SUBNET_LABEL, &subnet.to_string())]);
        let found = self.find_network(NETWORK).await?;
        let found_labels = found.as_ref().and_then(|network| network.labels.clone()).unwrap_or_default();
        let is_ours = labels.iter().all(|(key, value)| found_labels.get(key) == Some(value));
        let is_used =
            found.iter().flat_map(|network| &network.containers).any(|containers| !containers.is_empty());
        if is_ours && (is_used || found_labels.contains_key(ROUTED_LABEL)) {
            return Ok(());
        }
        let version = self.api.version().await.map_err(errors::runtime_error)?.version.unwrap_or_default();
        let major = version.split('.').next().and_then(|major| major.parse::<u32>().ok());
        let is_filtering = major.is_some_and(|major| major >= FILTERING_ENGINE);
        if is_ours && !is_filtering {
            return Ok(());
        }
        if found.is_some() {
            self.api.remove_network(NETWORK).await.map_err(errors::runtime_error)?;
        }
        labels.extend(is_filtering.then(|| (ROUTED_LABEL.to_owned(), "true".to_owned())));
        let (subnet, gateway) = (Some(subnet.to_string()), Some(machine_address(subnet).to_string()));
        let mut request = NetworkCreateRequest {
            name: NETWORK.to_owned(),
            ipam: Some(Ipam {
                config: Some(vec![IpamConfig { subnet, gateway, ..Default::default() }]),
                ..Default::default()
            }),
            labels: Some(labels),
            options: Some(texts([
                ("com.docker.network.bridge.name", CLUSTER_BRIDGE),
                ("com.docker.network.driver.mtu", &mtu.to_string()),
                // Our rules masquerade only what leaves the pool, since containers are told apart by their addresses.
                ("com.docker.network.bridge.enable_ip_masquerade", "false"),
            ])),
            ..Default::default()
        };
        if is_filtering {
            // Our rules keep strangers out.
            request.options.get_or_insert_default().extend(texts([(GATEWAY_MODE, "nat-unprotected")]));
        }
        self.api.create_network(request).await.map(drop).map_err(errors::runtime_error)
    }

    pub(super) async fn remove_networks(&self, cluster: Uuid) -> Result<(), bollard::errors::Error> {
        let filters = HashMap::from([("label", vec![format!("{CLUSTER_LABEL}={cluster}")])]);
        let options = ListNetworksOptionsBuilder::default().filters(&filters).build();
        for id in self.api.list_networks(Some(options)).await?.into_iter().filter_map(|network| network.id) {
            match self.api.remove_network(&id).await {
                // Another agent of the machine was quicker.
                Err(error) if errors::is_status(&error, 404) => {}
                removed => removed?,
            }
        }
        Ok(())
    }

    /// Puts a container on the cluster network if it names that, unless Docker has a network of that name.
    pub(super) async fn join_cluster_network(
        &self,
        launch: &LaunchSpec,
        body: &mut ContainerCreateBody,
    ) -> Result<(), RuntimeError> {
        let Some(named) = host(body).network_mode.clone().filter(|it| NETWORK_NAMES.contains(&it.as_str()))
        else {
            return Ok(());
        };
        if self.find_network(&named).await?.is_some() {
            return Ok(());
        }
        let network = patiently(|| self.network_for(launch)).await?;
        if network == NETWORK {
            use_agent_resolver(launch, body).await?;
        }
        if let Some(owner) = launch.app.namespace_owner() {
            parts::join_namespace(&patiently(|| self.running_container_of(&owner)).await?, body);
            return Ok(());
        }
        let endpoints =
            body.networking_config.get_or_insert_default().endpoints_config.get_or_insert_default();
        let mut endpoint = endpoints.remove(&named).unwrap_or_default();
        if network == NETWORK {
            let address = &mut endpoint.ipam_config.get_or_insert_default().ipv4_address;
            *address = address.take().or(self.free_address(&launch.closed_addresses).await?);
            endpoints.insert(network, endpoint);
        } else {
            endpoints.extend(self.plain_endpoints(&launch.app, network, endpoint).await?);
        }
        host(body).network_mode = endpoints.keys().min().cloned();
        if launch.app.is_internal() {
            let ttl = ContainerNetwork::INTERNAL_TTL.to_string();
            host(body).sysctls.get_or_insert_default().insert("net.ipv4.ip_default_ttl".to_owned(), ttl);
        }
        Ok(())
    }

    /// Chooses the address of a new container. Docker would pass on that of a stopped one at once, with the rights that the
    /// table still gives it, and a container that starts again would get another.
    async fn free_address(&self, closed: &[IpAddr]) -> Result<Option<String>, RuntimeError> {
        let network = self.find_network(NETWORK).await?.unwrap_or_default();
        let subnet = network.labels.and_then(|labels| labels.get(SUBNET_LABEL)?.parse::<Ipv4Net>().ok());
        let containers = self.exec_transport.version.list(TASK_LABEL).await.map_err(errors::runtime_error)?;
        let endpoints = containers
            .into_iter()
            .filter_map(|container| container.network_settings?.networks?.remove(NETWORK));
        let mut taken: HashSet<String> =
            endpoints.filter_map(|endpoint| endpoint.ipam_config?.ipv4_address).collect();
        let running = network.containers.into_iter().flat_map(HashMap::into_values);
        taken.extend(
            running.filter_map(|container| Some(container.ipv4_address?.split_once('/')?.0.to_owned())),
        );
        // The first is the machine's.
        let all: Vec<_> = subnet.iter().flat_map(Ipv4Net::hosts).skip(1).collect();
        let next = || all[NEXT_ADDRESS.fetch_add(1, Ordering::Relaxed) % all.len()].to_string();
        taken.extend(closed.iter().map(IpAddr::to_string));
        let free = std::iter::repeat_with(next).take(all.len()).find(|address| !taken.contains(address));
        if free.is_none() && !closed.is_empty() {
            return Err(RuntimeError::Failed(
                "the free addresses of this machine may still get the traffic of other tasks, from a machine that is behind; \
                 `clusterctl status` names it"
                    .to_owned(),
            ));
        }
        Ok(free)
    }

    async fn running_container_of(&self, app: &AppId) -> Result<String, RuntimeError> {
        let containers = self.exec_transport.version.list(TASK_LABEL).await.map_err(errors::runtime_error)?;
        let running = containers.into_iter().filter(|container| {
            container.state == Some(ContainerSummaryStateEnum::RUNNING)
                && task_of(container).is_some_and(|task| task.app() == Some(app))
        });
        running.max_by_key(|container| container.created).and_then(|container| container.id).ok_or_else(
            || {
                RuntimeError::Failed(format!(
                    "it uses the network of {app}, which does not run on this machine"
                ))
            },
        )
    }

    /// Returns the ordinary Docker networks that stand in for the segments of an app, or else that of its group.
    async fn plain_endpoints(
        &self,
        app: &App,
        of_group: String,
        mut endpoint: EndpointSettings,
    ) -> Result<Vec<(String, EndpointSettings)>, RuntimeError> {
        let first = app.replica_name().filter(|_| app.instances == 1).map(|name| format!("{name}-1"));
        let names = app.short_names().into_iter().flat_map(|name| [format!("tasks.{name}"), name]);
        endpoint.aliases.get_or_insert_default().extend(names.chain(first));
        let segments = app.segments();
        if segments.is_empty() {
            self.keep_plain_network(&of_group, false).await?;
            return Ok(vec![(of_group, endpoint)]);
        }
        let mut endpoints = Vec::new();
        for (segment, aliases) in segments {
            let is_internal = app.is_internal_segment(&segment);
            let segment = segment.replace(|c: char| !c.is_ascii_alphanumeric() && !"_-".contains(c), ".");
            let name = format!("{of_group}_{segment}{}", if is_internal { ".internal" } else { "" });
            self.keep_plain_network(&name, is_internal).await?;
            let mut endpoint = endpoint.clone();
            endpoint.aliases.get_or_insert_default().extend(aliases);
            endpoints.push((name, endpoint));
        }
        Ok(endpoints)
    }

    async fn keep_plain_network(&self, name: &str, is_internal: bool) -> Result<(), RuntimeError> {
        let ContainerNetwork::PerGroup { cluster } = *self.container_network.borrow() else { return Ok(()) };
        let _one_at_a_time = CREATING.lock().await;
        if self.find_network(name).await?.is_none() {
            let labels = Some(texts([(CLUSTER_LABEL, &cluster.to_string())]));
            let request = NetworkCreateRequest {
                name: name.to_owned(),
                labels,
                internal: Some(is_internal),
                ..Default::default()
            };
            self.api.create_network(request).await.map_err(errors::runtime_error)?;
        }
        Ok(())
    }

    /// Returns the name of the Docker network for a container.
    async fn network_for(&self, launch: &LaunchSpec) -> Result<String, RuntimeError> {
        let current = self.container_network.borrow().clone();
        match current {
            ContainerNetwork::Unavailable(reason) => Err(RuntimeError::Failed(reason)),
            // After an upgrade of the Engine the network is empty only until the first launch.
            ContainerNetwork::Bridge { cluster, subnet, mtu } => {
                self.keep_bridge_network(cluster, subnet, mtu).await.map(|()| NETWORK.to_owned())
            }
            ContainerNetwork::Shared { cluster } => {
                let labels =
                    self.find_network(NETWORK).await?.and_then(|network| network.labels).unwrap_or_default();
                match labels.get(CLUSTER_LABEL) == Some(&cluster.to_string()) {
                    true => Ok(NETWORK.to_owned()),
                    false => Err(RuntimeError::Failed(NO_NETWORK.to_owned())),
                }
            }
            ContainerNetwork::PerGroup { cluster } => Ok(format!(
                "gantry-{:.8}{}",
                cluster.to_string(),
                top_level_group(&launch.app.id).replace('/', "_")
            )),
        }
    }
}

const GATEWAY_MODE: &str = "com.docker.network.bridge.gateway_mode_ipv4";
const NO_NETWORK: &str = "the cluster network is not set up on this machine, or another cluster has it: `clusterctl network` shows its state";

/// Repeats a search for something that may be about to appear.
async fn patiently<F: Future<Output = Result<String, RuntimeError>>>(
    search: impl Fn() -> F,
) -> Result<String, RuntimeError> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        match search().await {
            Err(RuntimeError::Failed(_)) if Instant::now() < deadline => sleep(WAIT_STEP).await,
            found => return found,
        }
    }
}

fn texts<const N: usize>(pairs: [(&str, &str); N]) -> HashMap<String, String> {
    pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Has the container ask the agent alone. Docker's own resolver would answer with the host names of other groups' containers, and
/// masters know no short names, while musl takes the first answer of any server. Docker's still serves programs that name 127.0.0.11.
async fn use_agent_resolver(launch: &LaunchSpec, body: &mut ContainerCreateBody) -> Result<(), RuntimeError> {
    let host = host(body);
    let Some(agent) = launch.resolvers.bridge.map(|ip| ip.to_string()) else { return Ok(()) };
    let is_mounted = host.binds.iter().flatten().any(|bind| bind.split(':').nth(1) == Some(RESOLVER_PATH));
    if is_mounted || host.dns.iter().flatten().next() != Some(&agent) {
        return Ok(());
    }
    // With `ndots:0` a short name is tried before any search domain. Docker must not get that option, or its resolver
    // passes on no name without a dot.
    let options = host.dns_options.as_ref().map_or("ndots:0".to_owned(), |options| options.join(" "));
    let search =
        host.dns_search.iter().flatten().fold(String::new(), |all, domain| format!("{all} {domain}"));
    let search = if search.is_empty() { search } else { format!("search{search}\n") };
    let text = format!("nameserver {agent}\n{search}options {options}\n");
    host.dns = Some(vec![agent]);
    let sandbox = launch.sandbox.clone();
    host.binds
        .get_or_insert_default()
        .push(format!("{}:{RESOLVER_PATH}", sandbox.join(RESOLVER_FILE).display()));
    let write =
        move || ConfinedDir::open(&sandbox)?.write_atomic(Path::new(RESOLVER_FILE), 0o644, text.as_bytes());
    let written =
        system::tasks::spawn_blocking(write).await.unwrap_or_else(|error| Err(io::Error::other(error)));
    written
        .map(drop)
        .map_err(|error| RuntimeError::of_io(&error, format!("writing resolv.conf failed: {error}")))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::super::fake_engine;
    use super::*;

    #[tokio::test]
    async fn an_empty_network_of_an_engine_before_28_is_replaced_after_an_upgrade() {
        let subnet: Ipv4Net = "10.208.0.0/23".parse().unwrap();
        for (version, is_marked, containers, expected) in [
            ("20.10.24", false, json!({}), &[][..]),
            ("28.2.2", false, json!({}), &["delete", "post"]),
            ("28.2.2", false, json!({"a": {}}), &[]),
            ("29.0.0", true, json!({}), &[]),
        ] {
            let mut labels = json!({CLUSTER_LABEL: Uuid::nil(), SUBNET_LABEL: subnet});
            if is_marked {
                labels[ROUTED_LABEL] = json!("true");
            }
            let network = json!({"Labels": labels, "Containers": containers, "Options": {GATEWAY_MODE: "nat-unprotected"}});
            let (dir, changes) =
                (tempfile::tempdir().unwrap(), Arc::new(parking_lot::Mutex::new(Vec::new())));
            let noted = changes.clone();
            let socket =
                fake_engine::serve(dir.path(), move |request| match request.split(' ').next().unwrap() {
                    "get" if request.contains(NETWORK) => (200, network.to_string()),
                    "get" => (200, json!({"ApiVersion": "1.41", "Version": version}).to_string()),
                    method => {
                        noted.lock().push(method.to_owned());
                        (201, json!({"Id": "new", "Warning": ""}).to_string())
                    }
                });
            let docker = DockerRuntime::connect(Some(socket), "owner").await.unwrap();
            docker.keep_bridge_network(Uuid::nil(), subnet, 1420).await.unwrap();
            assert_eq!(*changes.lock(), expected, "{version} with {containers}");
        }
    }
}
