//! Forwards TCP connections and UDP datagrams as they are.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use routes::PortTransport;
use tokio::io::{Interest, copy_bidirectional};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{interval, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::backend::Backend;
use crate::clock::LastSeen;
use crate::limits::{ATTEMPTS_MAX, UDP_FLOWS_MAX, UDP_IDLE_TIMEOUT};
use crate::liveness::keep_alive;
use crate::routing::{Dataplane, LivePort};

/// The largest datagram that UDP can carry.
const DATAGRAM_BYTES_MAX: usize = 65_535;
/// How long replies are still relayed after a flow's backend has left the table, or the process was replaced.
const REPLY_GRACE: Duration = Duration::from_secs(1);

/// Connects a client of `port` with a backend, until both have closed.
pub async fn forward_tcp(dataplane: &Dataplane, mut client: TcpStream, port: u16) -> io::Result<()> {
    let mut failed = Vec::new();
    loop {
        let backend = {
            let routing = dataplane.routing.load();
            let Some(LivePort { counters, balancer, .. }) = routing.ports.get(&(PortTransport::Tcp, port))
            else {
                return Ok(());
            };
            counters.connections.add(failed.is_empty().into());
            let Some(backend) = balancer.pick(&failed).filter(|_| failed.len() < ATTEMPTS_MAX) else {
                counters.errors.add(1);
                return Ok(());
            };
            counters.retries.add((!failed.is_empty()).into());
            backend
        };
        if let Ok(mut server) = backend.connect().await {
            keep_alive(&client)?;
            keep_alive(&server)?;
            return copy_bidirectional(&mut client, &mut server).await.map(drop);
        }
        failed.push(backend.address);
    }
}

/// The datagrams between one client and its backend.
struct UdpFlow {
    backend: Arc<Backend>,
    /// Connected to the backend, so that its replies need no lookup.
    socket: UdpSocket,
    active: LastSeen,
}

/// Flows by client, each with the task that relays its replies.
type UdpFlows = HashMap<SocketAddr, (Arc<UdpFlow>, AbortOnDropHandle<()>)>;

/// Serves a UDP port until the process retires.
pub async fn forward_udp(dataplane: &Dataplane, socket: UdpSocket, port: u16) {
    let (socket, key) = (Arc::new(socket), (PortTransport::Udp, port));
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    let mut flows = UdpFlows::new();
    let mut sweep = interval(REPLY_GRACE);
    loop {
        tokio::select! {
            () = dataplane.retiring.cancelled() => return sleep(REPLY_GRACE).await,
            _ = sweep.tick() => {
                let routing = dataplane.routing.load();
                let listed = |flow: &UdpFlow| routing.ports.get(&key).is_some_and(|it| it.balancer.contains(&flow.backend));
                flows.retain(|_, (flow, _)| flow.active.get().elapsed() < if listed(flow) { UDP_IDLE_TIMEOUT } else { REPLY_GRACE });
            }
            received = socket.recv_from(&mut buffer) => {
                let routing = dataplane.routing.load();
                let (Ok((length, client)), Some(live)) = (received, routing.ports.get(&key)) else { continue };
                match flow_of(&mut flows, live, &socket, client) {
                    Some(flow) => flow.send(&buffer[..length]),
                    None => live.counters.errors.add(1),
                }
            }
        }
    }
}

/// Returns the client's flow, which is a new one if its backend is gone.
fn flow_of<'a>(
    flows: &'a mut UdpFlows,
    live: &LivePort,
    front: &Arc<UdpSocket>,
    client: SocketAddr,
) -> Option<&'a UdpFlow> {
    let usable = |flow: &UdpFlow| !flow.backend.is_ejected() && live.balancer.contains(&flow.backend);
    if !flows.get(&client).is_some_and(|(flow, _)| usable(flow)) {
        flows.remove(&client);
        if flows.len() >= UDP_FLOWS_MAX {
            let oldest = *flows.iter().min_by_key(|(_, (flow, _))| flow.active.get())?.0;
            flows.remove(&oldest);
        }
        let flow = Arc::new(UdpFlow::open(live.balancer.pick(&[])?).ok()?);
        let replies = tokio::spawn(flow.clone().relay_replies(front.clone(), client));
        flows.insert(client, (flow, AbortOnDropHandle::new(replies)));
        live.counters.connections.add(1);
    }
    flows.get(&client).map(|(flow, _)| &**flow)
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

    async fn relay_replies(self: Arc<Self>, front: Arc<UdpSocket>, client: SocketAddr) {
        let interest = Interest::READABLE | Interest::ERROR;
        // The buffer is on the stack, so that a flow that waits has none.
        let relay = || {
            let mut buffer = [0; DATAGRAM_BYTES_MAX];
            let length = io::Read::read(&mut &*socket2::SockRef::from(&self.socket), &mut buffer)?;
            self.active.touch();
            let _ = front.try_send_to(&buffer[..length], client);
            Ok(())
        };
        loop {
            self.note(self.socket.async_io(interest, relay).await.err());
        }
    }
}
