//! Puts the parts of a master together, starts them and stops them. It makes no decisions about the cluster.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use consensus::RaftHandle;
use dns::server::{MasterNames, ZoneFreshness};
use dns::{SharedZone, Zone, shared_port};
use master::agent_sessions::AgentServer;
use master::context::keys::KeysError;
use master::context::options::MasterOptions;
use master::context::{CommandError, MasterContext};
use master::dns_zone::{self, ZoneOutputs};
use master::leader::{bad_releases, control_driver, load_driver, problem_reporter, registry_logins};
use master::quorum::membership::{self, Membership};
use master::quorum::peers::{self, JoinError, PeerTransport, Peers, ReportForwarder};
use master::quorum::{disk_reports, leader_probe, load_copies};
use master::replication::proposer;
use master::replication::state_machine::StateMachine;
use master::{certificates, route_certificates, rpc, tree_store};
use state::{Command, MasterInfo};
use system::files;
use system::tasks::boxed;
use tokio::net::{TcpListener, UdpSocket, UnixListener};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};
use uuid::Uuid;

/// Pause before the cluster id is proposed again.
const CLUSTER_ID_PAUSE: Duration = Duration::from_millis(200);
/// Longest time that an orderly stop waits until another master leads.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Attempts to find a port number that is free for both UDP and TCP.
const DNS_BIND_ATTEMPTS: usize = 16;
/// Maximum number of sockets for DNS questions by UDP. There is one for each processor, since one thread at a
/// time reads a socket; on large machines the other processors are left to the rest of the master.
const DNS_SOCKETS_MAX: usize = 4;

/// Why a master did not start.
#[derive(Debug, thiserror::Error)]
pub enum MasterError {
    /// An address could not be bound.
    #[error("cannot listen on {address} for {purpose}: {source}{}", bind_hint(source))]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The purpose of the address: `REST`, `agents`, `DNS` or `Mesos-DNS`.
        purpose: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The Unix socket for this machine could not be created.
    #[error("cannot listen on {} (--socket names another path): {source}", path.display())]
    Socket {
        /// Its path.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The log could not be opened.
    #[error(transparent)]
    Log(#[from] consensus::OpenError),
    /// The cluster did not accept this master.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The master has no keys for TLS.
    #[error(transparent)]
    Keys(#[from] KeysError),
}

/// Says how to solve an error of `bind`. Hints about other programs on the port belong to the caller, which
/// knows its options.
fn bind_hint(source: &io::Error) -> &'static str {
    match source.kind() {
        ErrorKind::PermissionDenied => {
            "; ports below 1024 need root or the capability CAP_NET_BIND_SERVICE: take a higher one"
        }
        ErrorKind::AddrNotAvailable => "; this machine has no such address (`ip address` shows those it has)",
        _ => "",
    }
}

/// The settings of a master that only its start needs, with the options that its parts share.
#[derive(Clone, Debug)]
pub struct MasterSetup {
    /// Addresses, names and limits. Ports of 0 are replaced by those that the system chose.
    pub options: MasterOptions,
    /// The directory of the log.
    pub data_dir: PathBuf,
    /// How the master starts if its directory has no log.
    pub start: MasterStart,
    /// Called many times a second by the master's own threads when they are idle, so that an allocator can
    /// return memory that it caches for each thread.
    pub on_idle: fn(),
}

/// How a master starts. If its directory holds a log, it continues with that log in any case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MasterStart {
    /// Fail if there is no log.
    Existing,
    /// Start a new cluster with this master as its first.
    Bootstrap,
    /// Join the cluster of the masters at these `--rpc` addresses. A master that has a log announces its own
    /// address there, so that masters find each other after all addresses have changed.
    Join(Vec<SocketAddr>),
}

/// A running master.
pub struct Master {
    cluster: Arc<MasterContext>,
    log: RaftHandle<StateMachine>,
    membership: Arc<Membership>,
    peers: Arc<Peers>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

impl Master {
    /// Binds the addresses, opens the log and serves. Joining a cluster comes first and may take any time.
    /// Until the log has been read, REST refuses with "no leader" and DNS answers names outside of the
    /// cluster only, because half of a log is not the state of the cluster.
    pub async fn start(setup: MasterSetup) -> Result<Self, MasterError> {
        let MasterSetup { mut options, data_dir, start, on_idle } = setup;
        // Temporary files have absolute paths. A rename to a relative one fails once a mount covers the working directory.
        let data_dir = std::path::absolute(&data_dir).unwrap_or(data_dir);
        let sockets = MasterSockets::bind(&mut options).await?;
        let (cluster, receivers) = MasterContext::new(options);
        cluster.tls.load(&data_dir)?;
        let info = cluster.options.master_info();
        let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
        let unless_started = shutdown.clone().drop_guard();
        // Reading the log may take long; until then REST answers that there is no leader.
        serve_rest(&tasks, &cluster, sockets.http, sockets.local, &shutdown);
        let names = serve_dns(&tasks, &cluster, sockets.dns, &shutdown);
        let opened = open_log(&cluster, &info, &data_dir, on_idle, &start).await;
        if opened.is_err() {
            shutdown.cancel();
            tasks.close();
            tasks.wait().await;
        }
        let (log, transport, reporter) = opened?;
        let contacts = if let MasterStart::Join(addresses) = start { addresses } else { Vec::new() };
        cluster.tls.set_number(log.identity().id)?;
        // A master opens its log once.
        let _ = cluster.raft_group.set(log.identity().raft_group);
        tasks.spawn(boxed(certificates::run(cluster.clone(), contacts.clone(), shutdown.clone())));

        let membership = Membership::new(cluster.clone(), log.clone(), info);
        let peers = Peers::new(
            cluster.clone(),
            log.clone(),
            membership.clone(),
            transport,
            contacts,
            shutdown.clone(),
        );
        let agent_server = AgentServer::new(cluster.clone(), shutdown.clone());
        tasks.spawn(boxed(peers.clone().run(reporter)));
        tasks.spawn(boxed(membership::serve(
            membership.clone(),
            peers.clone(),
            receivers.raft_requests,
            shutdown.clone(),
        )));
        tasks.spawn(boxed(proposer::run(receivers.commands, cluster.clone(), log.clone(), shutdown.clone())));
        tasks.spawn(boxed(assign_cluster_id(cluster.clone(), shutdown.clone())));
        tasks.spawn(boxed(control_driver::run(cluster.clone(), Some(peers.clone()), shutdown.clone())));
        tasks.spawn(boxed(load_driver::run(cluster.clone(), shutdown.clone())));
        tasks.spawn(boxed(bad_releases::run(cluster.clone(), shutdown.clone())));
        tasks.spawn(boxed(registry_logins::run(cluster.clone(), shutdown.clone())));
        tasks.spawn(boxed(problem_reporter::run(cluster.clone(), shutdown.clone())));
        tasks.spawn(boxed(master::notifications::run(cluster.clone(), shutdown.clone())));
        tasks.spawn(boxed(route_certificates::run(cluster.clone(), shutdown.clone())));
        tasks.spawn(boxed(master::volumes::run(cluster.clone(), shutdown.clone())));
        tasks.spawn(boxed(master::leader::expiry_driver::run(cluster.clone(), shutdown.clone())));
        tasks.spawn(boxed(master::leader::front_door_driver::run(cluster.clone(), shutdown.clone())));
        tasks.spawn(boxed(master::leader::log_shipping::run(cluster.clone(), shutdown.clone())));
        tasks.spawn(boxed(tree_store::run(cluster.clone(), shutdown.clone())));
        tasks.spawn(boxed(load_copies::run(
            cluster.clone(),
            peers.clone(),
            data_dir.clone(),
            shutdown.clone(),
        )));
        tasks.spawn(boxed(leader_probe::run(cluster.clone(), shutdown.clone())));
        tasks.spawn(boxed(membership::watch_disk(membership.clone(), data_dir.clone(), shutdown.clone())));
        tasks.spawn(boxed(disk_reports::run(cluster.clone(), peers.clone(), data_dir, shutdown.clone())));
        let server = agent_server.clone();
        tasks.spawn(boxed(async move { server.run(receivers.streams).await }));
        tasks.spawn(boxed(rpc::serve(
            sockets.rpc,
            cluster.clone(),
            agent_server,
            peers.clone(),
            shutdown.clone(),
        )));
        update_names(&tasks, &cluster, &peers, names, &shutdown);
        tasks.close();
        info!(http = %cluster.options.http, rpc = %cluster.options.rpc, dns = %cluster.options.dns, "master started");
        unless_started.disarm();
        Ok(Self { cluster, log, membership, peers, tasks, shutdown })
    }

    /// The handle that the parts of this master share.
    pub fn cluster(&self) -> &Arc<MasterContext> {
        &self.cluster
    }

    /// Resolves with the reason when this master cannot continue: its log has failed, or it is no longer a
    /// member of the group.
    pub async fn failed(&self) -> String {
        tokio::select! {
            ended = self.log.wait_stopped() => match ended {
                Ok(()) => "the log was closed".to_owned(),
                Err(reason) => reason.to_string(),
            },
            reason = self.peers.stop_requested() => reason,
        }
    }

    /// Transfers leadership if there is another master, stops serving and closes the log. Tasks continue to
    /// run.
    pub async fn stop(self) {
        if self.log.status().borrow().leading {
            // With a transfer, a planned stop interrupts no client. The master stops even if the transfer
            // fails.
            let _ = tokio::time::timeout(HANDOVER_TIMEOUT, self.membership.transfer_leadership(None)).await;
        }
        self.shutdown.cancel();
        self.tasks.wait().await;
        if let Err(reason) = self.log.shutdown().await {
            warn!(%reason, "log had already stopped");
        }
    }
}

/// A dropped master stops as if it had crashed, without a leadership transfer.
impl Drop for Master {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

/// All sockets that a master listens on.
struct MasterSockets {
    http: TcpListener,
    local: Option<UnixListener>,
    rpc: TcpListener,
    dns: DnsSockets,
}

/// The sockets for names: DNS by UDP and TCP, and the HTTP API of Mesos-DNS if the options have it.
struct DnsSockets {
    udp: Vec<UdpSocket>,
    tcp: TcpListener,
    http: Option<TcpListener>,
}

impl MasterSockets {
    /// Binds the addresses of the options, and replaces ports of 0 in them by those that the system chose.
    async fn bind(options: &mut MasterOptions) -> Result<Self, MasterError> {
        let http = listen(options.http, "REST").await?;
        let rpc = listen(options.rpc, "agents").await?;
        let (dns_udp, dns_tcp) = listen_dns(options.dns).await?;
        let local = options.socket.as_deref().map(listen_locally).transpose()?;
        let mut dns_http = None;
        if let Some(mesos_dns) = &mut options.mesos_dns {
            let listener = listen(mesos_dns.http, "Mesos-DNS").await?;
            mesos_dns.http = listener.local_addr().unwrap_or(mesos_dns.http);
            dns_http = Some(listener);
        }
        let bound = http.local_addr().unwrap_or(options.http);
        let requested = std::mem::replace(&mut options.http, bound);
        options.advertised_http = advertised_address(&options.advertised_http, requested, options.http);
        options.rpc = rpc.local_addr().unwrap_or(options.rpc);
        options.dns = dns_tcp.local_addr().unwrap_or(options.dns);
        let dns = DnsSockets { udp: dns_udp, tcp: dns_tcp, http: dns_http };
        Ok(Self { http, local, rpc, dns })
    }
}

fn serve_rest(
    tasks: &TaskTracker,
    cluster: &Arc<MasterContext>,
    listener: TcpListener,
    local: Option<UnixListener>,
    shutdown: &CancellationToken,
) {
    let (cluster, stop) = (cluster.clone(), shutdown.clone());
    tasks.spawn(async move {
        if let Err(error) = rest::serve(listener, local, cluster, stop).await {
            warn!(%error, "REST server stopped");
        }
    });
}

/// Answers DNS, at first without the names of the cluster. Returns where these have to be published.
fn serve_dns(
    tasks: &TaskTracker,
    cluster: &Arc<MasterContext>,
    DnsSockets { udp, tcp, http }: DnsSockets,
    shutdown: &CancellationToken,
) -> ZoneOutputs {
    let zone = SharedZone::new(Zone::new(cluster.options.zone.clone()));
    let starting = ZoneFreshness::Starting { since: Instant::now(), has_names: false };
    let (freshness, observed) = watch::channel(starting);
    let all = cluster.clone();
    let servers = move || dns::ClusterServers {
        own: dns_zone::records::master_dns_addresses(&all.state(), all.options.dns),
        masters: Vec::new(),
    };
    let upstream = dns::Upstream::new(&cluster.options.forwarding, servers);
    upstream.set_network_names(Arc::new(dns_zone::service_names::ServiceNames(cluster.clone())));
    // A master starts its DNS server once.
    let _ = cluster.dns_metrics.set(upstream.metrics().clone());
    let _ = cluster.asked_names.set(zone.asked().clone());
    let serve_stale = cluster.options.dns_stale;
    let names = MasterNames { zone: zone.clone(), freshness: observed, serve_stale, upstream };
    let versions = watch::Sender::default();
    if let (Some(options), Some(listener)) = (cluster.options.mesos_dns, http) {
        let (names, versions) = (names.clone(), versions.subscribe());
        let (cluster, stop) = (cluster.clone(), shutdown.clone());
        tasks.spawn(async move {
            let served = rest::serve_mesos_dns(listener, options, cluster, names, versions, stop).await;
            if let Err(error) = served {
                warn!(%error, "HTTP API of Mesos-DNS stopped");
            }
        });
    }
    let stop = shutdown.clone();
    tasks.spawn(async move {
        if let Err(error) = dns::server::serve(udp, tcp, names, stop).await {
            warn!(%error, "DNS server stopped");
        }
    });
    ZoneOutputs { zone, freshness, versions }
}

/// Keeps the names up to date. They are those of the cluster while this master leads, or has caught up with
/// the leader.
fn update_names(
    tasks: &TaskTracker,
    cluster: &Arc<MasterContext>,
    peers: &Arc<Peers>,
    names: ZoneOutputs,
    shutdown: &CancellationToken,
) {
    let (empty, leadership, peers) =
        (Zone::new(cluster.options.zone.clone()), cluster.watch_leadership(), peers.clone());
    let catch_up = move || {
        let (mut leadership, peers) = (leadership.clone(), peers.clone());
        async move {
            tokio::select! {
                // The sender lives as long as the master.
                _ = leadership.wait_for(|now| now.leading) => {}
                () = peers.caught_up() => {}
            }
        }
    };
    tasks.spawn(dns_zone::run(cluster.clone(), names, empty, catch_up, shutdown.clone()));
}

async fn listen(address: SocketAddr, purpose: &'static str) -> Result<TcpListener, MasterError> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|source| MasterError::Bind { address, purpose, source })
}

/// Binds a Unix socket that only this user and root can use, and creates its directory if there is none. A socket that an
/// earlier master has left behind is replaced.
fn listen_locally(path: &Path) -> Result<UnixListener, MasterError> {
    let bind = || -> io::Result<UnixListener> {
        if let Some(dir) = path.parent() {
            files::make_dir(dir, files::PRIVATE)?;
        }
        if fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket()) {
            if std::os::unix::net::UnixStream::connect(path).is_ok() {
                return Err(io::Error::new(io::ErrorKind::AddrInUse, "another program listens there"));
            }
            fs::remove_file(path)?;
        }
        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        Ok(listener)
    };
    bind().map_err(|source| MasterError::Socket { path: path.to_owned(), source })
}

/// Binds UDP and TCP to one port number, with several sockets for UDP. For port 0 the system chooses one that
/// is free for TCP only, so several attempts may be needed.
async fn listen_dns(address: SocketAddr) -> Result<(Vec<UdpSocket>, TcpListener), MasterError> {
    let mut attempts = if address.port() == 0 { DNS_BIND_ATTEMPTS } else { 1 };
    loop {
        attempts -= 1;
        match bind_dns(address).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse && attempts > 0 => {}
            bound => {
                let fail = |source| MasterError::Bind { address, purpose: "DNS", source };
                return bound.map_err(fail);
            }
        }
    }
}

async fn bind_dns(address: SocketAddr) -> io::Result<(Vec<UdpSocket>, TcpListener)> {
    let tcp = TcpListener::bind(address).await?;
    let udp = UdpSocket::bind(tcp.local_addr()?).await?;
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    Ok((shared_port::spread(udp, processors.min(DNS_SOCKETS_MAX))?, tcp))
}

/// Returns the advertised address with the port that the system chose, if it was 0.
fn advertised_address(advertised: &str, requested: SocketAddr, bound: SocketAddr) -> String {
    match advertised.rsplit_once(':') {
        Some((host, "0")) if requested.port() == 0 => format!("{host}:{}", bound.port()),
        _ => advertised.to_owned(),
    }
}

type OpenedLog = (RaftHandle<StateMachine>, PeerTransport, ReportForwarder);

/// Opens the existing log, or else starts one as `start` says.
async fn open_log(
    cluster: &Arc<MasterContext>,
    info: &MasterInfo,
    data_dir: &Path,
    on_idle: fn(),
    start: &MasterStart,
) -> Result<OpenedLog, MasterError> {
    match open(cluster, data_dir, consensus::RaftStart::Existing, on_idle).await {
        Err(consensus::OpenError::NoLog(_)) => {}
        opened => {
            let opened = opened?;
            if cluster.tls.lacks_keys(&cluster.options) {
                let _ = opened.0.shutdown().await;
                return Err(KeysError::NoToken.into());
            }
            peers::forget_ticket(data_dir)?;
            return Ok(opened);
        }
    }
    let begin = match start {
        MasterStart::Existing => consensus::RaftStart::Existing,
        MasterStart::Bootstrap => {
            certificates::prepare_new_master(cluster, None).await?;
            consensus::RaftStart::Bootstrap
        }
        MasterStart::Join(addresses) => {
            certificates::prepare_new_master(cluster, Some(addresses)).await?;
            let joined = peers::join(data_dir, cluster, info, addresses).await?;
            consensus::RaftStart::Join { id: joined.id, raft_group: joined.raft_group }
        }
    };
    let log = open(cluster, data_dir, begin, on_idle).await?;
    peers::forget_ticket(data_dir)?;
    Ok(log)
}

/// Opens the log on a blocking thread, because that replays it.
async fn open(
    cluster: &Arc<MasterContext>,
    data_dir: &Path,
    start: consensus::RaftStart,
    on_idle: fn(),
) -> Result<OpenedLog, consensus::OpenError> {
    let (transport, reporter) = PeerTransport::new();
    let machine = match start {
        consensus::RaftStart::Bootstrap => StateMachine::founding(cluster.clone()),
        _ => StateMachine::new(cluster.clone()),
    };
    let name = cluster.options.name.clone();
    let usual = consensus::RaftOptions::new(data_dir, name, start, fastrand::u64(..));
    let options = consensus::RaftOptions { on_idle, ..usual };
    let sender = transport.clone();
    let opened = tokio::task::spawn_blocking(move || consensus::open_with(options, machine, sender)).await;
    let log = opened.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?;
    Ok((log, transport, reporter))
}

/// Proposes an id for a new cluster as soon as this master leads it.
async fn assign_cluster_id(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    let mut leadership = cluster.watch_leadership();
    loop {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            leads = leadership.wait_for(|now| now.leading) => if leads.is_err() { return },
        }
        if !cluster.state().cluster_id.is_nil() {
            return;
        }
        match cluster.propose(Command::Bootstrap { cluster_id: Uuid::new_v4() }).await {
            Ok(_) | Err(CommandError::Closed) => return,
            Err(error) => warn!(%error, "cluster id not assigned; trying again"),
        }
        tokio::time::sleep(CLUSTER_ID_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_address_that_cannot_be_had_is_named() {
        let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = taken.local_addr().unwrap();
        let rest = listen(address, "REST").await.unwrap_err().to_string();
        let dns = listen_dns(address).await.unwrap_err().to_string();
        for (error, purpose) in [(rest, "REST"), (dns, "DNS")] {
            assert!(error.contains(&address.to_string()) && error.contains(purpose), "{error}");
        }
        let foreign = listen("192.0.2.1:80".parse().unwrap(), "agents").await.unwrap_err().to_string();
        assert!(foreign.contains("no such address"), "{foreign}");
    }

    #[tokio::test]
    async fn dns_uses_one_port_number_for_udp_and_tcp() {
        let (udp, tcp) = listen_dns("127.0.0.1:0".parse().unwrap()).await.unwrap();
        assert!(!udp.is_empty());
        assert!(udp.iter().all(|udp| udp.local_addr().unwrap() == tcp.local_addr().unwrap()));
    }

    #[test]
    fn a_port_of_0_is_advertised_as_the_bound_port() {
        let [any, bound]: [SocketAddr; 2] = ["10.0.0.1:0".parse().unwrap(), "10.0.0.1:99".parse().unwrap()];
        for (advertised, requested, expected) in [
            ("10.0.0.1:0", any, "10.0.0.1:99"),
            ("[::1]:0", any, "[::1]:99"),
            ("m.example:80", any, "m.example:80"),
            ("10.0.0.1:99", bound, "10.0.0.1:99"),
        ] {
            assert_eq!(advertised_address(advertised, requested, bound), expected);
        }
    }
}
