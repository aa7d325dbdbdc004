//! The task that follows the leader's tables, has this machine set up accordingly, and reports on it.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use feed::NetworkRows;
use spec::wire::AgentMessage;
use spec::wire::network::{Ipv4Net, NetworkReport, NetworkSettings, NetworkTable, machine_address};
use system::files;
use system::tasks::spawn_blocking;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{info, warn};
use wireguard::TunnelBackend;

use super::firewall::Firewall;
use super::kernel::{KernelNetwork, KernelState};
use super::names::TableNames;
use super::routes::ForeignRoutes;
use super::rules::RuleInputs;
use super::tunnel_watch::WorkingNetwork;
use super::{TABLE_FILE, resets, saved_table};
use crate::host::programs::find_program;
use crate::ingress_supervisor;
use crate::task::{ContainerNetwork, Runtime};

/// Time between two checks of everything, which repair what a firewall or Docker has changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Time for Docker to answer, so that a hanging one does not hold up service addresses for long.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for the ingress.
const INGRESS_TIMEOUT: Duration = Duration::from_secs(1);
/// Saving writes the whole table, so the pause after it is this many times as long, up to [`CHECK_INTERVAL`].
const SAVE_PAUSE_FACTOR: u32 = 50;

/// What the agent loop has for the supervisor.
#[derive(Clone, Default)]
pub(super) struct NetworkInput {
    /// The channel to the leader, during a session.
    pub(super) leader: Option<mpsc::Sender<AgentMessage>>,
    /// The last complete table.
    pub(super) rows: Option<NetworkRows>,
    pub(super) docker: Option<Arc<dyn Runtime>>,
    /// The machine's address on Docker's default bridge.
    pub(super) engine_bridge: Option<IpAddr>,
    /// The machines that do not answer this one, by their addresses on the network.
    pub(super) silent: BTreeSet<Ipv4Addr>,
}

/// What an agent does for the network on its machine.
pub(super) enum NetworkDuty {
    /// It sets it up. The value is `None` only while a thread works with it.
    Kernel(Option<Box<KernelNetwork>>),
    /// Another agent does.
    Shared,
    /// It gives each group a network of Docker.
    PerGroup,
    /// It cannot, for this reason.
    Unable(String),
}

pub(super) struct NetworkSupervisor {
    pub(super) duty: NetworkDuty,
    pub(super) data_dir: PathBuf,
    pub(super) names: Arc<TableNames>,
    pub(super) problem: watch::Sender<Option<String>>,
    pub(super) working: watch::Sender<WorkingNetwork>,
}

/// The result of one round.
struct NetworkOutcome {
    containers: ContainerNetwork,
    problem: Option<String>,
    has_kernel_tunnel: Option<bool>,
}

impl NetworkOutcome {
    fn of(containers: ContainerNetwork) -> Self {
        Self { containers, problem: None, has_kernel_tunnel: None }
    }

    fn failed(problem: String) -> Self {
        Self { problem: Some(problem.clone()), ..Self::of(ContainerNetwork::Unavailable(problem)) }
    }
}

impl NetworkSupervisor {
    /// Begins with the table of the last run, so that the network is back after a boot before a leader is found.
    pub(super) async fn run(mut self, mut inputs: watch::Receiver<NetworkInput>, firewall: Arc<Firewall>) {
        let mut rows = NetworkRows::of(saved_table(&self.data_dir));
        self.names.set(rows.whole());
        // The table whose interfaces and rules may exist. Like `table` below, it has no containers, apps and services.
        let mut in_use = rows.excerpt([]).map(Arc::new);
        let mut next_save = Instant::now();
        let mut is_unsaved = false;
        let (mut seen, mut reported) = (NetworkInput::default(), None);
        let (mut next_check, mut given_to_docker) = (Instant::now(), None);
        let (mut routes, mut docker_problem) = (ForeignRoutes::default(), None);
        let mut diversion = None;
        loop {
            let input = inputs.borrow_and_update().clone();
            let earlier = input.rows.clone().map(|new| std::mem::replace(&mut rows, new));
            let table = rows.excerpt([]).map(Arc::new);
            let layout = |table: &Arc<NetworkTable>| (table.cluster, table.settings.pool);
            if let Some(old) = in_use.clone().filter(|old| table.as_ref().map(layout) != Some(layout(old))) {
                match self.remove(&old, input.docker.as_deref()).await {
                    Ok(()) => in_use = None,
                    Err(error) => warn!(error, "the cluster network was not removed from this machine"),
                }
            }
            let is_first = table
                .as_ref()
                .is_some_and(|it| in_use.as_ref().is_none_or(|old| old.machines != it.machines));
            let checks_all = is_first || Instant::now() >= next_check;
            if checks_all {
                routes = spawn_blocking(ForeignRoutes::read).await.unwrap_or_default();
                next_check = Instant::now() + CHECK_INTERVAL;
            }
            // Where the pool overlaps a route, its addresses are those of another network.
            let overlaps = table.as_ref().is_some_and(|table| table.settings.overlap(&routes.main).is_some());
            if firewall.set_network(if overlaps { NetworkRows::default() } else { rows.clone() }) {
                let firewall = firewall.clone();
                let _reported_as_problem = spawn_blocking(move || firewall.install()).await;
            }
            let outcome = match &table {
                Some(table) => self.set_up(&rows, table, &input, &routes.main, checks_all).await,
                None => NetworkOutcome::of(ContainerNetwork::Unavailable(NOT_ENABLED.to_owned())),
            };
            let working = match outcome.containers {
                ContainerNetwork::Bridge { subnet, .. } => Some((rows.clone(), subnet)),
                _ => None,
            };
            if checks_all || working.is_none() {
                let routes = routes.clone();
                let table = working.as_ref().and(table.clone());
                diversion = spawn_blocking(move || routes.diversion(&*table?)).await.unwrap_or_default();
            }
            if let Some(earlier) = earlier.filter(|earlier| earlier.changes(&rows).next().is_some()) {
                // The rules have changed, so a client that connects again gets another task.
                if let Some((before, now)) = in_use.clone().zip(table.clone())
                    && now.gives_up_more_than(&before)
                    && matches!(self.duty, NetworkDuty::Kernel(_) | NetworkDuty::Shared)
                {
                    system::tasks::spawn(resets::run(before, now, input.docker.clone()));
                }
                // Only now, so that a container which learns an address can use it.
                self.names.update(&earlier, &rows);
                is_unsaved = table.is_some();
                in_use = table.or(in_use);
            }
            if is_unsaved && Instant::now() >= next_save {
                let begun = Instant::now();
                self.save(rows.clone()).await;
                next_save = begun + (begun.elapsed() * SAVE_PAUSE_FACTOR).min(CHECK_INTERVAL);
                is_unsaved = false;
            }
            if let Some(docker) = &input.docker
                && (checks_all || given_to_docker.as_ref() != Some(&outcome.containers))
            {
                let given =
                    timeout(DOCKER_TIMEOUT, docker.set_container_network(outcome.containers.clone())).await;
                (given_to_docker, docker_problem) =
                    (Some(outcome.containers.clone()), given.ok().and_then(Result::err));
            }
            let problem = outcome.problem.or(diversion.clone()).or(docker_problem.clone());
            self.working.send_replace(working.filter(|_| problem.is_none()));
            let report = NetworkReport {
                key: if let NetworkDuty::Kernel(Some(kernel)) = &self.duty {
                    Some(kernel.public_key())
                } else {
                    None
                },
                routes: routes.networks(),
                is_ready: problem.is_none()
                    && !matches!(outcome.containers, ContainerNetwork::Unavailable(_)),
                has_kernel_tunnel: outcome.has_kernel_tunnel,
            };
            self.set_problem(problem);
            let is_same_session =
                input.leader.as_ref().zip(seen.leader.as_ref()).is_some_and(|(a, b)| a.same_channel(b));
            if let Some(leader) =
                input.leader.as_ref().filter(|_| !is_same_session || reported.as_ref() != Some(&report))
            {
                let message = AgentMessage::Network(serde_json::to_vec(&report).expect("it has no maps"));
                reported = timeout(CHECK_INTERVAL, leader.send(message)).await.is_ok().then_some(report);
            }
            seen = input;
            let due = if is_unsaved { next_check.min(next_save) } else { next_check };
            if let Ok(Err(_)) = timeout_at(due, inputs.changed()).await {
                return;
            }
        }
    }

    async fn set_up(
        &mut self,
        rows: &NetworkRows,
        table: &Arc<NetworkTable>,
        input: &NetworkInput,
        routes: &[Ipv4Net],
        checks_all: bool,
    ) -> NetworkOutcome {
        let cluster = table.cluster;
        let key = match &self.duty {
            NetworkDuty::Kernel(kernel) => kernel.as_ref().map(|kernel| kernel.public_key()),
            NetworkDuty::Shared => return NetworkOutcome::of(ContainerNetwork::Shared { cluster }),
            NetworkDuty::Unable(reason) => return NetworkOutcome::failed(reason.clone()),
            NetworkDuty::PerGroup => {
                let has_services = rows.whole().is_some_and(|table| !table.services.is_empty());
                let problem = has_services.then(|| NO_SERVICE_ADDRESSES.to_owned());
                return NetworkOutcome {
                    problem,
                    ..NetworkOutcome::of(ContainerNetwork::PerGroup { cluster })
                };
            }
        };
        if let Some(obstacle) = obstacle(table.settings, routes) {
            return NetworkOutcome::failed(obstacle);
        }
        let Some(subnet) = table.machines.iter().find(|it| Some(it.key) == key).map(|it| it.subnet) else {
            return match table.settings.subnets().nth(table.machines.len()) {
                Some(_) => NetworkOutcome::of(ContainerNetwork::Unavailable(
                    "this machine has no subnet yet".to_owned(),
                )),
                None => {
                    NetworkOutcome::failed(format!("the pool {} has no subnet left", table.settings.pool))
                }
            };
        };
        let bridge = input.engine_bridge.and_then(|ip| if let IpAddr::V4(ip) = ip { Some(ip) } else { None });
        let table = table.clone();
        let mut listeners = Vec::new();
        if !table.direct_ports.is_empty()
            && let Ok(Ok(status)) =
                timeout(INGRESS_TIMEOUT, ingress_supervisor::client(&self.data_dir).status()).await
        {
            listeners = status.listeners;
        }
        let loopback_as = bridge.unwrap_or(machine_address(subnet));
        let inputs =
            RuleInputs { rows: rows.clone(), subnet, loopback_as, listeners, silent: input.silent.clone() };
        match self.with_kernel(move |kernel| kernel.update(&table, inputs, checks_all)).await {
            Ok(KernelState { subnet, mtu, tunnel }) => NetworkOutcome {
                containers: ContainerNetwork::Bridge { cluster, subnet, mtu },
                has_kernel_tunnel: tunnel.clone().and_then(Result::ok).map(|it| it == TunnelBackend::Kernel),
                problem: tunnel
                    .and_then(Result::err)
                    .map(|error| format!("there is no tunnel to other machines: {error}")),
            },
            Err(error) => NetworkOutcome::failed(format!("the cluster network could not be set up: {error}")),
        }
    }

    /// Removes what a table has left on this machine, and then the table.
    pub(super) async fn remove(
        &mut self,
        table: &NetworkTable,
        docker: Option<&dyn Runtime>,
    ) -> Result<(), String> {
        if let Some(docker) = docker {
            let removing = timeout(DOCKER_TIMEOUT, docker.remove_container_networks(table.cluster));
            removing.await.map_err(|_| "Docker does not answer")??;
        }
        if matches!(self.duty, NetworkDuty::Kernel(_)) {
            let settings = table.settings;
            self.with_kernel(move |kernel| kernel.remove(settings))
                .await
                .map_err(|error| error.to_string())?;
        }
        tokio::fs::remove_file(self.data_dir.join(TABLE_FILE)).await.or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(error.to_string()),
        })
    }

    async fn with_kernel<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut KernelNetwork) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let NetworkDuty::Kernel(slot) = &mut self.duty else { return Err(io::ErrorKind::Unsupported.into()) };
        let mut kernel = slot.take().ok_or_else(|| io::Error::other("an earlier attempt has panicked"))?;
        let (result, kernel) = spawn_blocking(move || (work(&mut kernel), kernel)).await?;
        *slot = Some(kernel);
        result
    }

    /// Keeps the table for the next run, and for the standby process.
    async fn save(&self, rows: NetworkRows) {
        let file = self.data_dir.join(TABLE_FILE);
        if let Ok(Err(error)) =
            spawn_blocking(move || files::write_atomic(&file, &rows.to_json(), false)).await
        {
            warn!(%error, "the table of the cluster network was not saved");
        }
    }

    fn set_problem(&self, problem: Option<String>) {
        match (self.problem.send_replace(problem.clone()), problem) {
            (before, Some(problem)) if before.as_ref() != Some(&problem) => warn!("{problem}"),
            (Some(_), None) => info!("the cluster network has no problem any more"),
            _ => {}
        }
    }
}

const NOT_ENABLED: &str =
    "the cluster network is not enabled: an administrator turns it on with `clusterctl network enable`";
const NO_SERVICE_ADDRESSES: &str = "service addresses (VIP_n) do not work: `clusterctl dev` needs root and nft for them, and no other \
                                    cluster on the machine";

/// Returns why the network cannot be set up on a machine with these routes.
fn obstacle(settings: NetworkSettings, routes: &[Ipv4Net]) -> Option<String> {
    let needed = [("nft", "nftables"), ("ip", "iproute2")];
    if let Some((program, package)) = needed.into_iter().find(|(name, _)| find_program(name).is_none()) {
        return Some(format!(
            "the cluster network needs the program {program}: install the package {package}"
        ));
    }
    let route = settings.overlap(routes)?;
    Some(format!(
        "the pool {} of the cluster network overlaps this machine's route to {route}: remove the route, or enable the network \
         with another pool",
        settings.pool
    ))
}
