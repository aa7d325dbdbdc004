//! Forwards TCP connections and UDP datagrams as they are.

use std::collections::HashMap;
use std::hash::Hash;
use std::io;
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use routes::PortTransport;
use tokio::io::{AsyncWriteExt, Interest, copy_bidirectional};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, interval, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::backend::Backend;
use crate::backend::liveness::{WatchedStream, is_closed_by_peer, keep_alive};
use crate::balancer::FailedAttempts;
use crate::clock::LastSeen;
use crate::datagrams::{self, UdpCaller};
use crate::limits::{REQUEST_TIMEOUT, UDP_FLOWS_EVICTED, UDP_FLOWS_MAX, UDP_IDLE_TIMEOUT};
use crate::proxy_protocol::ConnectionEnds;
use crate::routing::{Dataplane, LivePort};

/// The largest datagram that UDP can carry.
const DATAGRAM_BYTES_MAX: usize = 65_535;
/// How long replies are still relayed after a flow's backend has left the table, or the process was replaced.
const REPLY_GRACE: Duration = Duration::from_secs(1);

/// Connects a client of `port` with a backend, until both have closed.
pub(crate) async fn forward_tcp(
    dataplane: &Dataplane,
    client: TcpStream,
    ends: ConnectionEnds,
    port: u16,
) -> io::Result<()> {
    let (mut failed, mut may_try) = (FailedAttempts::default(), true);
    loop {
        let (backend, proxy_protocol) = {
            let routing = dataplane.routing.load();
            let Some(LivePort { counters, balancer, proxy_protocol, .. }) =
                routing.ports.get(&(PortTransport::Tcp, port))
            else {
                return Ok(());
            };
            counters.connections.add(failed.backends.is_empty().into());
            let Some(backend) = balancer.pick(&failed.backends).filter(|_| may_try) else {
                counters.errors.add(1);
                return Ok(());
            };
            counters.retries.add((!failed.backends.is_empty()).into());
            (backend, *proxy_protocol)
        };
        match backend.connect().await {
            Ok(mut server) => {
                if proxy_protocol {
                    server.write_all(&ends.header()?).await?;
                }
                return relay(client, server, &backend).await;
            }
            Err(error) => {
                may_try = failed.allow_another(&backend, backend.may_be_busy(&error), REQUEST_TIMEOUT)
            }
        }
    }
}

/// Copies bytes both ways. If the backend vanishes, the client gets a reset, which it cannot take for the end of the data.
async fn relay(mut client: TcpStream, server: TcpStream, backend: &Arc<Backend>) -> io::Result<()> {
    keep_alive(&client)?;
    let mut server = WatchedStream::new(server, backend)?.into_tunnel(backend)?;
    let copied = copy_bidirectional(&mut client, &mut server).await;
    if copied.as_ref().is_err_and(|error| !is_closed_by_peer(error)) {
        socket2::SockRef::from(&client).set_linger(Some(Duration::ZERO))?;
    }
    copied.map(drop)
}

/// The datagrams between one client and its backend.
struct UdpFlow {
    backend: Arc<Backend>,
    /// Connected to the backend, so that its replies need no lookup.
    socket: UdpSocket,
    active: LastSeen,
}

/// Flows by client, each with the task that relays its replies.
type UdpFlows = HashMap<UdpCaller, (Arc<UdpFlow>, AbortOnDropHandle<()>)>;

/// Serves a UDP port until the process retires.
pub(crate) async fn forward_udp(dataplane: &Dataplane, socket: UdpSocket, port: u16) -> io::Result<()> {
    let (socket, key) = (Arc::new(socket), (PortTransport::Udp, port));
    let mut buffer = vec![MaybeUninit::uninit(); DATAGRAM_BYTES_MAX];
    let mut flows = UdpFlows::new();
    let mut sweep = interval(REPLY_GRACE);
    loop {
        tokio::select! {
            () = dataplane.retiring.cancelled() => break,
            _ = sweep.tick() => {
                let routing = dataplane.routing.load();
                let listed = |flow: &UdpFlow| routing.ports.get(&key).is_some_and(|it| it.balancer.contains(&flow.backend));
                flows.retain(|_, (flow, _)| flow.active.get().elapsed() < if listed(flow) { UDP_IDLE_TIMEOUT } else { REPLY_GRACE });
            }
            received = datagrams::receive(&socket, &mut buffer) => {
                let routing = dataplane.routing.load();
                let (Ok((datagram, client)), Some(live)) = (received, routing.ports.get(&key)) else { continue };
                match flow_of(&mut flows, live, &socket, client) {
                    Some(flow) => flow.send(datagram),
                    None => live.counters.errors.add(1),
                }
            }
        }
    }
    sleep(REPLY_GRACE).await;
    Ok(())
}

/// Returns the client's flow, which is a new one if its backend is gone.
fn flow_of<'a>(
    flows: &'a mut UdpFlows,
    live: &LivePort,
    front: &Arc<UdpSocket>,
    client: UdpCaller,
) -> Option<&'a UdpFlow> {
    let usable = |flow: &UdpFlow| !flow.backend.is_ejected() && live.balancer.contains(&flow.backend);
    if !flows.get(&client).is_some_and(|(flow, _)| usable(flow)) {
        flows.remove(&client);
        make_room(flows, |(flow, _)| flow.active.get());
        let flow = Arc::new(UdpFlow::open(live.balancer.pick(&[])?).ok()?);
        let replies = tokio::spawn(flow.clone().relay_replies(front.clone(), client));
        flows.insert(client, (flow, AbortOnDropHandle::new(replies)));
        live.counters.connections.add(1);
    }
    flows.get(&client).map(|(flow, _)| &**flow)
}

/// Evicts a batch of the least recently active flows if there is no room for another.
pub(crate) fn make_room<K: Copy + Eq + Hash, V>(
    flows: &mut HashMap<K, V>,
    active_at: impl Fn(&V) -> Instant,
) {
    if flows.len() >= UDP_FLOWS_MAX {
        let mut all: Vec<_> = flows.iter().map(|(client, flow)| (active_at(flow), *client)).collect();
        let (oldest, ..) = all.select_nth_unstable_by_key(UDP_FLOWS_EVICTED, |(at, _)| *at);
        oldest.iter().for_each(|(_, client)| drop(flows.remove(client)));
    }
}

impl UdpFlow {
    fn open(backend: Arc<Backend>) -> io::Result<Self> {
        let any: IpAddr = if backend.address.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let socket = std::net::UdpSocket::bind((any, 0))?;
        socket.connect(backend.address)?;
        socket.set_nonblocking(true)?;
        Ok(Self { backend, socket: UdpSocket::from_std(socket)?, active: LastSeen::now() })
    }

    /// Sends a datagram, or drops it if the socket's buffer is full.
    fn send(&self, datagram: &[u8]) {
        self.active.touch();
        // tokio would refuse to send on a new socket until it has seen it writable.
        self.note(socket2::SockRef::from(&self.socket).send(datagram).err());
    }

    fn note(&self, error: Option<io::Error>) {
        if let Some(error) = error.filter(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            self.backend.eject(&error);
        }
    }

    async fn relay_replies(self: Arc<Self>, front: Arc<UdpSocket>, client: UdpCaller) {
        let interest = Interest::READABLE | Interest::ERROR;
        // The buffer is on the stack, so that a flow that waits has none.
        let relay = || {
            let mut buffer = [0; DATAGRAM_BYTES_MAX];
            let length = io::Read::read(&mut &*socket2::SockRef::from(&self.socket), &mut buffer)?;
            self.active.touch();
            client.answer(&front, &buffer[..length]);
            Ok(())
        };
        loop {
            self.note(self.socket.async_io(interest, relay).await.err());
        }
    }
}
