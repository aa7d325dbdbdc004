//! This machine's part in the cluster network: a bridge for its containers, a WireGuard tunnel to the others, and an nftables table
//! that translates service addresses and keeps groups apart. All of that outlives the agent.
//!
//! `supervisor` follows the leader's tables. `kernel` applies one, with the `rules` for it, and by way of `links` and `netfilter`.
//! `names` answers DNS from it, and `resets` ends connections to lost or `interrupted` machines. `echo` tests the tunnels, for
//! `network check`, `tunnel_watch` and `silence`, and `routes` finds what diverts their traffic. `firewall` has a table of its own,
//! also without the cluster network.

mod echo;
pub(crate) mod firewall;
mod given_addresses;
mod interrupted;
mod kernel;
mod links;
mod names;
mod netfilter;
mod resets;
mod routes;
mod rules;
mod silence;
mod supervisor;
#[cfg(test)]
mod tests;
mod tunnel_watch;

use std::io;
use std::net::IpAddr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::sync::Arc;

use dns::NetworkNames;
use feed::{FirewallRow, NetworkRow, Replica};
use rustix::process::geteuid;
use spec::wire::network::NetworkTable;
use spec::wire::{AgentMessage, RoutesPart};
use system::files;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;
use wireguard::PrivateKey;

pub(crate) use echo::probe;

use crate::host::programs::find_program;
use crate::options::{AgentOptions, NetworkChoice};
use crate::runtimes::docker::own_address;
use crate::runtimes::process::leave_service;
use crate::task::{CLUSTER_BRIDGE as BRIDGE, Runtime};
use firewall::Firewall;
use kernel::KernelNetwork;
use names::TableNames;
use supervisor::{NetworkDuty, NetworkInput, NetworkSupervisor};

/// The name of the tunnel's interface.
const TUNNEL: &str = "gantry-wg";
/// The last table and the private key, in the agent's data directory.
const TABLE_FILE: &str = "network.json";
const KEY_FILE: &str = "network.key";

/// Runs as the process of a tunnel, apart from the agent's service.
pub fn run_tunnel(interface: &str, control_socket: &Path) -> io::Result<()> {
    leave_service();
    wireguard::serve(interface, control_socket)
}

/// Whether an agent that starts now could set up the network on this machine.
pub fn is_available() -> bool {
    geteuid().is_root()
        && ["nft", "ip"].iter().all(|it| find_program(it).is_some())
        && claim_machine().is_ok()
}

/// Makes this agent the one that sets up the network, for as long as it has the socket. Each network namespace has its own
/// abstract socket names.
fn claim_machine() -> io::Result<UnixDatagram> {
    UnixDatagram::bind_addr(&SocketAddr::from_abstract_name("gantry-network")?)
}

/// Runs blocking work on a new thread, which may change its namespace, and for which an agent that ends does not wait.
async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(sender.send(work())))?;
    result.await.map_err(io::Error::other)?
}

fn saved_table(data_dir: &Path) -> Option<NetworkTable> {
    serde_json::from_slice(&std::fs::read(data_dir.join(TABLE_FILE)).ok()?).ok()
}

/// Returns the names in the last table of the agent with this data directory.
pub(crate) fn saved_names(data_dir: &Path) -> Arc<dyn NetworkNames> {
    let names = TableNames::default();
    names.set(saved_table(data_dir));
    Arc::new(names)
}

/// Removes the network from this machine, if the agent with these options has set it up. The agent must not be running.
pub(crate) async fn remove(options: &AgentOptions, docker: Option<Arc<dyn Runtime>>) {
    let Some(table) = saved_table(&options.data_dir) else { return };
    let has_key = options.data_dir.join(KEY_FILE).exists();
    let (mut supervisor, _claim) =
        supervisor(options, if has_key { NetworkChoice::Auto } else { NetworkChoice::Shared });
    if let Some(docker) = docker {
        // This fails while containers of another agent on the machine are in it, and that agent removes it then.
        let _in_use = docker.remove_container_networks(table.cluster).await;
    }
    if let Err(error) = supervisor.remove(&table, None).await {
        warn!(error, "the cluster network was not removed from this machine");
    }
}

fn supervisor(options: &AgentOptions, choice: NetworkChoice) -> (NetworkSupervisor, Option<UnixDatagram>) {
    let claim = (choice == NetworkChoice::Auto && geteuid().is_root()).then(claim_machine);
    let duty = match &claim {
        Some(Ok(_)) => match private_key(&options.data_dir) {
            Ok(key) => {
                let own = own_address(options.ip, dns::has_address, dns::address_towards);
                NetworkDuty::Kernel(Some(Box::new(KernelNetwork::new(key, &options.data_dir, own))))
            }
            Err(error) => {
                NetworkDuty::Unable(format!("the key for the cluster network cannot be kept: {error}"))
            }
        },
        Some(Err(_)) => NetworkDuty::Shared,
        None if choice == NetworkChoice::PerGroup => NetworkDuty::PerGroup,
        None if choice == NetworkChoice::Shared => NetworkDuty::Shared,
        None => NetworkDuty::Unable("the cluster network needs an agent that runs as root".to_owned()),
    };
    let (data_dir, names, problem) = (options.data_dir.clone(), Arc::default(), watch::Sender::default());
    let working = watch::Sender::default();
    (NetworkSupervisor { duty, data_dir, names, problem, working }, claim.and_then(Result::ok))
}

/// Reads the key of the tunnel, or creates it. One that a crash has cut short is replaced, and the masters pass the new one on.
fn private_key(data_dir: &Path) -> io::Result<PrivateKey> {
    let file = data_dir.join(KEY_FILE);
    if let Some(bytes) = std::fs::read(&file).ok().and_then(|bytes| bytes.try_into().ok()) {
        return Ok(PrivateKey::from_bytes(bytes));
    }
    let key = PrivateKey::generate();
    files::write_atomic(&file, &key.to_bytes(), false).map(|()| key)
}

/// The agent loop's side of the supervisor, which ends when this is dropped.
pub(crate) struct NetworkHandle {
    input: watch::Sender<NetworkInput>,
    replica: Replica<NetworkRow>,
    pub(crate) firewall: Arc<Firewall>,
    firewall_replica: Replica<FirewallRow>,
    names: Arc<TableNames>,
    problem: watch::Receiver<Option<String>>,
    /// What this machine does not reach, although it is set up.
    unreached: watch::Receiver<Option<String>>,
    _tunnel_watch: AbortOnDropHandle<()>,
    _silence: AbortOnDropHandle<()>,
    _supervisor: AbortOnDropHandle<()>,
    _claim: Option<UnixDatagram>,
}

impl NetworkHandle {
    /// Starts the supervisor, if the agent takes part in the network.
    pub(crate) fn start(
        options: &AgentOptions,
        docker: Option<Arc<dyn Runtime>>,
        bridge: Option<IpAddr>,
        data_dir_id: uuid::Uuid,
    ) -> Option<Self> {
        let (supervisor, claim) = supervisor(options, options.network?);
        let (input, inputs) =
            watch::channel(NetworkInput { docker, engine_bridge: bridge, ..NetworkInput::default() });
        let (names, problem) = (supervisor.names.clone(), supervisor.problem.subscribe());
        let firewall = Firewall::open(options, data_dir_id);
        let (found, unreached) = watch::channel(None);
        let watching = AbortOnDropHandle::new(system::tasks::spawn(tunnel_watch::run(
            supervisor.working.subscribe(),
            found,
        )));
        let pinging = system::tasks::spawn(silence::run(supervisor.working.subscribe(), input.clone()));
        let running = AbortOnDropHandle::new(system::tasks::spawn(supervisor.run(inputs, firewall.clone())));
        Some(Self {
            input,
            replica: Replica::default(),
            firewall,
            firewall_replica: Replica::default(),
            names,
            problem,
            unreached,
            _tunnel_watch: watching,
            _silence: AbortOnDropHandle::new(pinging),
            _supervisor: running,
            _claim: claim,
        })
    }

    pub(crate) fn names(&self) -> Arc<dyn NetworkNames> {
        self.names.clone()
    }

    /// Returns how long ago the resolver may last have given out one of these addresses.
    pub(crate) fn answer_age(&self, addresses: &[std::net::Ipv4Addr]) -> std::time::Duration {
        self.names.answer_age(addresses)
    }

    /// Returns why the network does not work on this machine, although it is enabled.
    pub(crate) fn problem(&self) -> Option<String> {
        self.problem.borrow().clone().or_else(|| self.unreached.borrow().clone())
    }

    /// Whether the supervisor has a channel to the leader.
    pub(crate) fn has_leader(&self) -> bool {
        self.input.borrow().leader.is_some()
    }

    /// Sets the channel of a new session, or none at the end of one.
    pub(crate) fn set_leader(&mut self, leader: Option<mpsc::Sender<AgentMessage>>) {
        (self.replica, self.firewall_replica) = Default::default();
        self.input.send_modify(|input| input.leader = leader);
    }

    /// Passes on Docker, which has become available after the agent.
    pub(crate) fn set_docker(&self, docker: Option<Arc<dyn Runtime>>, bridge: Option<IpAddr>) {
        if docker.is_some() && self.input.borrow().docker.is_none() {
            self.input.send_modify(|input| (input.docker, input.engine_bridge) = (docker, bridge));
        }
    }

    /// Passes a part of the firewall's table on. After an error the last table stays in effect.
    pub(crate) fn on_firewall_part(&mut self, part: &RoutesPart) -> io::Result<()> {
        if let Some(rows) = self.firewall_replica.receive(part)? {
            self.firewall.set_table(rows.whole());
        }
        Ok(())
    }

    /// After an error the last table stays in effect, and on disk.
    pub(crate) fn on_part(&mut self, part: &RoutesPart) -> io::Result<()> {
        if let Some(rows) = self.replica.receive(part)? {
            self.input.send_modify(|input| input.rows = Some(rows));
        }
        Ok(())
    }
}
