//! The DNS resolver that tasks of this agent use: its addresses, and which masters it asks. How it answers is
//! in `dns::resolver`.
//!
//! `resolv.conf` cannot name a port, so the resolver needs port 53: on a free loopback address for tasks in
//! the host's network, and on the host's address on Docker's bridge for containers behind it. If the port is
//! not available, tasks use the machine's resolvers, and a log message says what to do. An agent that is not root has Docker open
//! it (`port_opener`).
//!
//! While the agent does not run, a process of its own answers ([`standby`](crate::standby)). Tasks also get the
//! addresses of masters that answer DNS on port 53.
//!
//! Docker's bridge has one address for all agents of a machine, so agents of one cluster share it: all read from the
//! same sockets (`shared_sockets`), and each question is answered by one of them. When an agent ends, the others
//! answer its containers, too.

mod bridge_probe;
mod port_opener;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::freshness::BEHIND_AFTER;
use dns::resolver::{ClusterNames, Listener, ServedCluster};
use dns::{DnsMetrics, ForwardSettings, LastAnswers, Upstream};
use rustix::process::{Pid, geteuid, getpid};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::core::AgentIdentity;
use crate::options::ResolverChoice;
use crate::resolver::bridge_probe::BridgeProbe;
use crate::standby::StandbyProcess;
use crate::task::{Resolvers, Runtime};

pub(crate) use self::port_opener::PortAccess;
use self::port_opener::{PORT, PortOpener, ResolverSockets};

/// Last bytes of the loopback addresses that are tried. Several agents can share a machine, and each needs
/// its own. The range avoids systemd's resolver (127.0.0.53 and .54) and 127.0.1.1, which Debian assigns to
/// the machine's name.
const LOOPBACKS: std::ops::RangeInclusive<u8> = 53..=84;
/// Time before port 53 of Docker's bridge is tried again. Each time the program that has it gets a question.
const BRIDGE_PAUSE: Duration = Duration::from_secs(10);

/// Locked while an agent opens the address that it was given, since other agents in this process may have the same address.
static OPENING: Mutex<()> = Mutex::const_new(());

/// The running DNS resolver.
#[derive(Debug)]
pub struct TaskResolver {
    /// The resolver's addresses, as tasks get them.
    pub addresses: Resolvers,
    /// Why tasks that start now do not see names of the cluster, and what to do about it.
    pub problem: Option<String>,
    masters: watch::Sender<Vec<SocketAddr>>,
    cluster: watch::Sender<Option<ServedCluster>>,
    /// The host's address on Docker's bridge, if there is one.
    bridge: watch::Sender<Option<IpAddr>>,
    /// Whether the resolver has yet to try to listen on the bridge. It does once it knows its cluster.
    awaits_bridge: bool,
    /// Checks that containers reach the resolver, once it listens for them.
    bridge_probe: Option<BridgeProbe>,
    /// The next attempt to listen on the bridge, after the first one has failed.
    bridge_attempt: Option<AbortOnDropHandle<io::Result<ResolverSockets>>>,
    /// All addresses on which this resolver listens; they are never used as upstream.
    own_addresses: watch::Sender<Vec<SocketAddr>>,
    upstream: Upstream,
    /// What masters have answered last, also to the agent before this one.
    last_answers: LastAnswers,
    /// Since when tasks get these although the agent has a leader.
    behind_since: Option<Instant>,
    /// Acts while the agent does not run. Most of what it has to know is known here. `None` if it is not wanted.
    standby: Option<StandbyProcess>,
    /// Why the standby process could not be started or told the last time.
    standby_error: Option<String>,
    /// Whether tasks use the machine's resolvers, by choice or because port 53 is not available.
    is_off: bool,
    access: PortAccess,
    shutdown: CancellationToken,
    serving: Vec<AbortOnDropHandle<()>>,
}

/// Starts listening for tasks in the host's network. `last` is the address of the previous run, which running
/// tasks still use. Queries are answered, and containers are served, once [`TaskResolver::set_cluster`] has
/// been called.
pub async fn start(
    choice: ResolverChoice,
    forwarding: &ForwardSettings,
    last: Option<IpAddr>,
    bridge: Option<IpAddr>,
    standby: Option<StandbyProcess>,
    shutdown: CancellationToken,
) -> TaskResolver {
    start_with(PortAccess::Own, choice, forwarding, last, bridge, standby, shutdown).await
}

/// Like [`start`], with this way to port 53.
pub(crate) async fn start_with(
    access: PortAccess,
    choice: ResolverChoice,
    forwarding: &ForwardSettings,
    last: Option<IpAddr>,
    bridge: Option<IpAddr>,
    standby: Option<StandbyProcess>,
    shutdown: CancellationToken,
) -> TaskResolver {
    let mut opener = PortOpener::new(access.clone());
    // The standby process of the last run still has its ports.
    let holder = standby.as_ref().and_then(StandbyProcess::predecessor);
    let listening = match choice {
        ResolverChoice::Off => Err(None),
        ResolverChoice::On(ip) => {
            // Agents in one process are of one cluster, and share the address.
            let _one_after_the_other = OPENING.lock().await;
            match opener.bind_or_join(ip, holder.or_else(|| Some(getpid()))).await {
                Ok(sockets) => Ok(Some((ip, sockets))),
                Err(error) => Err(Some(complain(ip, &error))),
            }
        }
        ResolverChoice::Auto => listen_on_any_loopback(&mut opener, last, holder).await,
    };
    let own_addresses = watch::Sender::new(Vec::new());
    let masters = watch::Sender::<Vec<SocketAddr>>::default();
    let (own, known_masters) = (own_addresses.subscribe(), masters.subscribe());
    let servers =
        move || dns::ClusterServers { own: own.borrow().clone(), masters: known_masters.borrow().clone() };
    let answers_file = standby.as_ref().map(StandbyProcess::answers_file);
    let last_answers = answers_file.as_deref().map(LastAnswers::read).unwrap_or_default();
    let writing = answers_file.map(|file| system::tasks::spawn(last_answers.clone().keep_in(file)));
    let mut resolver = TaskResolver {
        addresses: Resolvers::default(),
        problem: listening.as_ref().err().cloned().flatten(),
        masters,
        cluster: watch::Sender::default(),
        bridge: watch::Sender::new(bridge),
        awaits_bridge: bridge.is_some(),
        bridge_probe: None,
        bridge_attempt: None,
        own_addresses,
        upstream: Upstream::new(forwarding, servers),
        last_answers,
        behind_since: None,
        standby,
        standby_error: None,
        is_off: listening.is_err(),
        access,
        shutdown,
        serving: writing.into_iter().map(AbortOnDropHandle::new).collect(),
    };
    if let Ok(Some((ip, (udp, tcp)))) = listening {
        resolver.addresses.host = Some(ip);
        // Containers behind a bridge reach it too, unless it is a loopback address.
        resolver.addresses.bridge = Some(ip).filter(|ip| !ip.is_loopback());
        resolver.serve(ip, udp, tcp);
    }
    resolver
}

impl TaskResolver {
    /// Returns the counters of the resolver.
    pub fn metrics(&self) -> &Arc<DnsMetrics> {
        self.upstream.metrics()
    }

    /// Has the names of the cluster network answered, too.
    pub(crate) fn set_network_names(&self, names: Arc<dyn dns::NetworkNames>) {
        self.upstream.set_network_names(names);
    }

    /// Returns what the agent needs to find names of the cluster itself. `None` before it has been in one.
    pub fn cluster_names(&self) -> Option<ClusterNames> {
        let cluster = self.cluster.borrow().clone()?;
        Some(ClusterNames {
            cluster,
            masters: self.masters.subscribe(),
            last_answers: self.last_answers.clone(),
        })
    }

    fn serve(&mut self, ip: IpAddr, udp: UdpSocket, tcp: TcpListener) {
        info!(%ip, "DNS resolver for tasks started");
        if let Some(standby) = &mut self.standby
            && let Err(error) = standby.add(ip, &udp, &tcp)
        {
            warn!(%ip, %error, "tasks will get no DNS answers here while the agent does not run");
        }
        self.own_addresses.send_modify(|own| own.push(SocketAddr::new(ip, PORT)));
        // Only tasks in the host's network reach a loopback address, and for them loopback is the host.
        let loopback_as = if ip.is_loopback() { watch::channel(None).1 } else { self.bridge.subscribe() };
        let listener = Listener { udp, tcp, loopback_as };
        let (masters, last_answers) = (self.masters.subscribe(), self.last_answers.clone());
        let (cluster, upstream) = (self.cluster.subscribe(), self.upstream.clone());
        let serving = serve(listener, masters, last_answers, cluster, upstream, self.shutdown.clone());
        self.serving.push(AbortOnDropHandle::new(system::tasks::spawn(serving)));
    }

    /// Adds the address on Docker's bridge, after Docker has become available later than the agent.
    pub(crate) async fn add_bridge(&mut self, bridge: Option<IpAddr>) {
        if bridge.is_some() && self.bridge.borrow().is_none() {
            self.bridge.send_replace(bridge);
            self.awaits_bridge = true;
            self.serve_bridge().await;
            self.update_standby().await;
        }
    }

    /// Begins to check that the containers of `docker` reach the resolver, as soon as it listens for them.
    pub(crate) fn probe_bridge(&mut self, docker: Option<Arc<dyn Runtime>>) {
        if self.bridge_probe.is_none()
            && let (Some(docker), Some(ip)) = (docker, self.addresses.bridge)
            && let Some(cluster) = self.cluster.borrow().as_ref()
        {
            self.bridge_probe = Some(BridgeProbe::start(docker, (ip, PORT).into(), cluster.domain.clone()));
        }
    }

    /// Returns why some tasks do not resolve names of the cluster, and what to do about it. `of_engine` is why the container engine
    /// has no bridge on this machine. `has_commands`: tasks without a container are running.
    pub fn condition(&self, of_engine: Option<String>, has_commands: bool) -> Option<String> {
        let is_wanted = !self.is_off || self.problem.is_some();
        let lacks_mount = has_commands && self.addresses.host.is_some() && !geteuid().is_root();
        of_engine
            .filter(|_| is_wanted && self.addresses.bridge.is_none())
            .or_else(|| self.problem.clone())
            .or_else(|| self.closed_masters())
            .or_else(|| self.bridge_probe.as_ref()?.problem())
            .or_else(|| lacks_mount.then(|| COMMANDS_NEED_ROOT.to_owned()))
    }

    /// Notes whether the resolver is behind although the agent has a leader, so that some master must be current.
    pub(crate) fn check_freshness(&mut self, has_leader: bool) {
        if has_leader && self.last_answers.are_in_use() {
            self.behind_since.get_or_insert_with(Instant::now);
        } else {
            self.behind_since = None;
        }
    }

    fn closed_masters(&self) -> Option<String> {
        if self.behind_since?.elapsed() < BEHIND_AFTER {
            return None;
        }
        let masters = Vec::from_iter(
            self.masters.borrow().iter().map(|it| format!("port {} of {}", it.port(), it.ip())),
        );
        Some(format!(
            "its tasks get outdated addresses from DNS, and no new names, because no master answers its queries. Open {} to \
             this machine, for UDP and TCP",
            masters.join(" and ")
        ))
    }

    /// Returns the name servers of the masters, separated by commas, if the `resolv.conf` of commands doesn't lead to the cluster.
    pub(crate) fn servers_for_commands(&self) -> Option<String> {
        if geteuid().is_root() && self.addresses.host.is_some() {
            return None;
        }
        let servers: Vec<String> = self.masters.borrow().iter().map(SocketAddr::to_string).collect();
        (!servers.is_empty()).then(|| servers.join(","))
    }

    /// Sets what the agent knows of its cluster, if it has been in one.
    pub async fn learn(&mut self, identity: &AgentIdentity) {
        if let (Some((masters, domain)), Some(id)) = (&identity.dns, identity.cluster_id) {
            self.set_cluster(&ServedCluster { id, domain: domain.clone() }, masters).await;
        }
    }

    /// Sets the cluster and the DNS addresses of its masters. The first call may take two seconds, if another
    /// program answers DNS on Docker's bridge.
    pub async fn set_cluster(&mut self, cluster: &ServedCluster, masters: &[SocketAddr]) {
        let on_port = masters.iter().filter(|master| master.port() == PORT).map(SocketAddr::ip);
        self.addresses.masters = on_port.filter(|ip| !ip.is_loopback() && !ip.is_unspecified()).collect();
        self.masters.send_if_modified(|known| {
            let changed = known != masters;
            known.clear();
            known.extend_from_slice(masters);
            changed
        });
        self.cluster.send_if_modified(|known| {
            let changed = known.as_ref() != Some(cluster);
            *known = Some(cluster.clone());
            changed
        });
        self.serve_bridge().await;
        self.update_standby().await;
    }

    /// Tells the standby process what it has to know when the agent ends. Starts it if it does not run, also when tasks use
    /// the machine's resolvers.
    pub(crate) async fn update_standby(&mut self) {
        let (cluster, bridge) = (self.cluster.borrow().clone(), *self.bridge.borrow());
        let (Some(standby), Some(cluster)) = (&mut self.standby, cluster) else { return };
        let masters = self.masters.borrow().clone();
        let error = standby.update(&cluster, &masters, bridge).await.err().map(|error| error.to_string());
        if let Some(error) = error.as_ref().filter(|_| error != self.standby_error) {
            warn!(
                error,
                "no standby process: while the agent does not run, tasks will get no DNS answers, and will not end \
                 after their `stopAfterSeconds`"
            );
        }
        self.standby_error = error;
    }

    /// Ends the standby process, when there are no tasks for which it could act.
    pub(crate) fn end_standby(&mut self) {
        if let Some(mut standby) = self.standby.take() {
            standby.end();
        }
    }

    /// Listens on Docker's bridge when both the bridge and the cluster are known.
    async fn serve_bridge(&mut self) {
        if !self.awaits_bridge {
            return;
        }
        let (bridge, cluster) = (*self.bridge.borrow(), self.cluster.borrow().clone());
        let (Some(ip), Some(cluster)) = (bridge, cluster) else { return };
        self.awaits_bridge = false;
        if self.is_off || self.addresses.bridge.is_some() {
            return;
        }
        match PortOpener::new(self.access.clone()).bind_shared(ip, &cluster).await {
            Ok((udp, tcp)) => {
                self.addresses.bridge = Some(ip);
                self.serve(ip, udp, tcp);
            }
            Err(error) => {
                let problem = format!(
                    "containers that start now do not see names of the cluster: port 53 of {ip}, Docker's bridge, could not \
                     be opened ({error}). Stop the agent of another cluster or the DNS server that has it, since it is \
                     tried again every few seconds, or start this agent with --resolver-ip and another address of the \
                     machine that containers reach"
                );
                warn!("{problem}");
                self.problem = Some(problem);
            }
        }
    }

    /// Tries again to listen on Docker's bridge if that has failed, since the other program may have ended. The
    /// agent loop calls this every few seconds. An attempt may take two seconds, so it runs in a task of its
    /// own, and a later call uses its result.
    pub(crate) async fn retry_bridge(&mut self) {
        let (bridge, cluster) = (*self.bridge.borrow(), self.cluster.borrow().clone());
        let (Some(ip), Some(cluster)) = (bridge, cluster) else { return };
        if self.is_off || self.addresses.bridge.is_some() {
            return;
        }
        match self.bridge_attempt.take() {
            None => {
                let mut opener = PortOpener::new(self.access.clone());
                let attempt = async move {
                    sleep(BRIDGE_PAUSE).await;
                    opener.bind_shared(ip, &cluster).await
                };
                self.bridge_attempt = Some(AbortOnDropHandle::new(system::tasks::spawn(attempt)));
            }
            Some(attempt) if !attempt.is_finished() => self.bridge_attempt = Some(attempt),
            Some(attempt) => {
                if let Ok(Ok((udp, tcp))) = attempt.await {
                    self.problem = None;
                    self.addresses.bridge = Some(ip);
                    self.serve(ip, udp, tcp);
                    self.update_standby().await;
                }
            }
        }
    }
}

async fn serve(
    listener: Listener,
    masters: watch::Receiver<Vec<SocketAddr>>,
    last_answers: LastAnswers,
    mut cluster: watch::Receiver<Option<ServedCluster>>,
    upstream: Upstream,
    shutdown: CancellationToken,
) {
    let known = cluster.wait_for(Option::is_some).await.map(|cluster| cluster.clone());
    let Ok(Some(cluster)) = known else { return };
    let serving = dns::resolver::serve(vec![listener], masters, last_answers, &cluster, upstream, shutdown);
    let served = serving.await;
    if let Err(error) = served {
        warn!(%error, "the DNS resolver for tasks has stopped");
    }
}

/// Listens on the first free loopback address; `None` if all are taken. Without permission for port 53 it fails
/// and logs a warning.
async fn listen_on_any_loopback(
    opener: &mut PortOpener,
    last: Option<IpAddr>,
    holder: Option<Pid>,
) -> Result<Option<(IpAddr, ResolverSockets)>, Option<String>> {
    let candidates = LOOPBACKS.map(|last| IpAddr::from(Ipv4Addr::new(127, 0, 1, last)));
    for ip in last.into_iter().chain(candidates) {
        let holder = if last == Some(ip) { holder } else { None };
        match opener.bind_or_join(ip, holder).await {
            Ok(sockets) => return Ok(Some((ip, sockets))),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return Err(Some(complain(ip, &error)));
            }
            Err(_) => {}
        }
    }
    warn!(
        "port 53 is taken on every address from 127.0.1.53 to 127.0.1.84: {LOSS}. Choose one with --resolver-ip"
    );
    Ok(None)
}

const COMMANDS_NEED_ROOT: &str = "commands without a container cannot resolve names of the cluster, because only root can give \
                                  them a resolv.conf of their own. Run the agent as root, or give them an image";

const LOSS: &str = "tasks get the machine's own resolvers and do not see names of the cluster";

/// Logs why tasks get no resolver, and returns it.
fn complain(ip: IpAddr, error: &io::Error) -> String {
    let remedy = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "run the agent as root. For containers it is enough to be in the group docker"
        }
        _ => "choose a free address with --resolver-ip",
    };
    let problem = format!("port 53 of {ip} could not be opened ({error}): {LOSS}. To fix it, {remedy}");
    warn!("{problem}");
    problem
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use dns::resolver::cluster_at;

    use super::*;

    async fn bind(ip: IpAddr) -> io::Result<ResolverSockets> {
        PortOpener::new(PortAccess::Own).bind_or_join(ip, None).await
    }

    fn cluster(id: u128) -> ServedCluster {
        ServedCluster { id: Uuid::from_u128(id), domain: "mesos".to_owned() }
    }

    async fn begin(choice: ResolverChoice, bridge: Option<IpAddr>) -> TaskResolver {
        start(choice, &ForwardSettings::default(), None, bridge, None, CancellationToken::new()).await
    }

    /// Starts the resolver of an agent of a cluster, with a loopback address in place of Docker's bridge.
    async fn on_bridge(bridge: IpAddr, cluster: &ServedCluster) -> TaskResolver {
        let mut resolver = begin(ResolverChoice::Auto, Some(bridge)).await;
        assert_eq!(resolver.addresses.bridge, None, "the cluster is not known yet");
        resolver.set_cluster(cluster, &[]).await;
        resolver
    }

    #[tokio::test]
    async fn a_disabled_resolver_has_no_addresses() {
        let bridge = "127.9.8.6".parse().ok();
        let mut resolver = begin(ResolverChoice::Off, bridge).await;
        resolver.set_cluster(&cluster(1), &[]).await;
        resolver.add_bridge("127.9.8.9".parse().ok()).await;
        assert_eq!(resolver.addresses, Resolvers::default());
    }

    /// Whether port 53 is available depends on the user that runs this test.
    #[tokio::test]
    async fn a_bridge_added_later_is_served() {
        let bridge: IpAddr = "127.9.8.7".parse().unwrap();
        let possible = bind(bridge).await.is_ok();
        let elsewhere: IpAddr = "127.9.8.8".parse().unwrap();
        let mut resolver = begin(ResolverChoice::On(elsewhere), None).await;
        resolver.set_cluster(&cluster(1), &[]).await;
        resolver.add_bridge(None).await;
        assert_eq!(resolver.addresses.bridge, None);
        resolver.add_bridge(Some(bridge)).await;
        assert_eq!(resolver.addresses.bridge, possible.then_some(bridge));
    }

    #[tokio::test]
    async fn a_bridge_that_does_not_exist_yet_is_served() {
        let bridge: IpAddr = "192.0.2.53".parse().unwrap();
        let resolver = on_bridge(bridge, &cluster(1)).await;
        assert_eq!((resolver.addresses.bridge, resolver.condition(None, true)), (Some(bridge), None));
    }

    #[tokio::test]
    async fn agents_of_one_cluster_share_the_bridge_and_no_others() {
        let bridge: IpAddr = "127.9.8.5".parse().unwrap();
        let at = SocketAddr::new(bridge, PORT);
        drop(bind(bridge).await.expect("run the tests as root"));
        let first = on_bridge(bridge, &cluster(1)).await;
        let second = on_bridge(bridge, &cluster(1)).await;
        let other = on_bridge(bridge, &cluster(2)).await;
        let bridges = [&first, &second, &other].map(|resolver| resolver.addresses.bridge);
        assert_eq!(bridges, [Some(bridge), Some(bridge), None]);
        drop(first);
        // Each question comes from another port, and the port decides who answers.
        for _ in 0..20 {
            assert_eq!(cluster_at(at, "mesos").await.unwrap(), Some(cluster(1).id));
        }
        let third = on_bridge(bridge, &cluster(1)).await;
        assert_eq!(third.addresses.bridge, Some(bridge), "an agent that comes back shares it again");
    }

    #[tokio::test]
    async fn agents_in_one_process_share_the_address_that_they_are_given() {
        let ip: IpAddr = "127.9.8.2".parse().unwrap();
        drop(bind(ip).await.expect("run the tests as root"));
        let mut first = begin(ResolverChoice::On(ip), None).await;
        let mut second = begin(ResolverChoice::On(ip), None).await;
        assert_eq!([&first, &second].map(|resolver| resolver.addresses.host), [Some(ip); 2]);
        first.set_cluster(&cluster(1), &[]).await;
        second.set_cluster(&cluster(1), &[]).await;
        drop(first);
        for _ in 0..20 {
            assert_eq!(cluster_at((ip, PORT).into(), "mesos").await.unwrap(), Some(cluster(1).id));
        }
    }

    #[tokio::test]
    async fn the_bridge_is_served_after_another_program_has_left_its_port() {
        let bridge: IpAddr = "127.9.8.4".parse().unwrap();
        let other_program = bind(bridge).await.expect("run the tests as root");
        let mut resolver = on_bridge(bridge, &cluster(1)).await;
        assert_eq!(resolver.addresses.bridge, None);
        assert!(resolver.problem.as_ref().is_some_and(|problem| problem.contains("--resolver-ip")));
        drop(other_program);
        tokio::time::pause();
        for _ in 0..2 * BRIDGE_PAUSE.as_secs() {
            resolver.retry_bridge().await;
            sleep(Duration::from_secs(1)).await;
        }
        tokio::time::resume();
        assert_eq!((resolver.addresses.bridge, &resolver.problem), (Some(bridge), &None));
        assert_eq!(cluster_at((bridge, PORT).into(), "mesos").await.unwrap(), Some(cluster(1).id));
    }

    #[tokio::test]
    async fn tasks_can_ask_masters_on_port_53_while_the_agent_does_not_run() {
        let mut resolver = begin(ResolverChoice::Off, None).await;
        let masters = ["10.0.0.1:53", "10.0.0.2:8053", "127.0.0.1:53", "10.0.0.3:53", "10.0.0.4:53"];
        resolver.set_cluster(&cluster(1), &masters.map(|at| at.parse::<SocketAddr>().unwrap())).await;
        let agent = "127.0.1.53".parse().unwrap();
        let servers = resolver.addresses.name_servers(agent);
        let expected = ["127.0.1.53", "10.0.0.1", "10.0.0.3"].map(|ip| ip.parse::<IpAddr>().unwrap());
        assert_eq!(servers, expected);
    }

    /// Binding needs privileges or fails because the address does not exist; the agent has to start in both
    /// cases.
    #[tokio::test]
    async fn an_address_that_cannot_be_bound_does_not_stop_the_agent() {
        let elsewhere: IpAddr = "192.0.2.1".parse().unwrap();
        let resolver = begin(ResolverChoice::On(elsewhere), None).await;
        assert_eq!(resolver.addresses, Resolvers::default());
    }
}
