//! The worker threads, and the listening sockets that feed them.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use routes::{IngressProblem, ListenAddress, ListenerKind, PortTransport};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::{Builder, Handle};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::datagrams::report_called_address;
use crate::forwarding::{forward_tcp, forward_udp};
use crate::inbound::HttpFrontend;
use crate::limits::CONNECTIONS_MAX;
use crate::peer::Entrance;
use crate::proxy_protocol::ConnectionEnds;
use crate::routing::Dataplane;
use crate::shared_port;

/// The pause after a failed `accept`, which without free descriptors would fail again at once.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The threads that carry traffic, each with a runtime of its own.
pub struct IngressWorkers {
    frontend: HttpFrontend,
    runtimes: Vec<Handle>,
    turn: AtomicUsize,
    /// A permit for each client connection that may still be opened.
    room: Arc<Semaphore>,
    capacity: u32,
}

impl IngressWorkers {
    /// Starts the threads. With `end` they drop all their connections.
    pub fn start(dataplane: Arc<Dataplane>, end: &CancellationToken) -> io::Result<Arc<Self>> {
        let start = |index| {
            let (runtime, end) = (Builder::new_current_thread().enable_all().build()?, end.clone());
            let handle = runtime.handle().clone();
            thread::Builder::new()
                .name(format!("ingress-{index}"))
                .spawn(move || runtime.block_on(end.cancelled()))?;
            Ok(handle)
        };
        let runtimes = (0..dataplane.options.workers()).map(start).collect::<io::Result<_>>()?;
        let maximum = getrlimit(Resource::Nofile).maximum;
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let capacity = (files / 3).min(CONNECTIONS_MAX.into()) as u32;
        let (frontend, room) = (HttpFrontend::new(dataplane)?, Arc::new(Semaphore::new(capacity as usize)));
        Ok(Arc::new(Self { frontend, runtimes, turn: 0.into(), room, capacity }))
    }

    /// Returns whether no client is connected.
    pub(crate) fn are_idle(&self) -> bool {
        self.room.available_permits() == self.capacity as usize
    }

    fn next(&self) -> usize {
        self.turn.fetch_add(1, Relaxed) % self.runtimes.len()
    }

    /// Serves a socket until the process retires.
    async fn listen(self: Arc<Self>, socket: Socket, listener: ListenAddress) -> io::Result<()> {
        let dataplane = &self.frontend.dataplane;
        if listener.kind == ListenerKind::Udp {
            // The socket may be inherited from a release that did not ask for this.
            report_called_address(&socket)?;
            return forward_udp(dataplane, UdpSocket::from_std(socket.into())?, listener.address.port())
                .await;
        }
        let socket = TcpListener::from_std(socket.into())?;
        while let Some(accepted) = dataplane.retiring.run_until_cancelled(socket.accept()).await {
            let Ok(stream) = accepted.and_then(|(stream, _)| stream.into_std()) else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let permit = self.room.clone().acquire_owned().await;
            let (workers, worker) = (self.clone(), self.next());
            self.runtimes[worker].spawn(async move {
                if let Err(error) = workers.serve(stream, listener, worker).await {
                    tracing::debug!("a connection to {} ended: {error}", listener.address);
                }
                drop(permit);
            });
        }
        Ok(())
    }

    async fn serve(
        &self,
        stream: std::net::TcpStream,
        listener: ListenAddress,
        worker: usize,
    ) -> io::Result<()> {
        let mut stream = TcpStream::from_std(stream)?;
        let port = listener.address.port();
        let dataplane = &self.frontend.dataplane;
        let mut ends = ConnectionEnds::of(&stream)?;
        if expects_proxy_header(dataplane, listener, ends.client.ip()) {
            ends = tokio::time::timeout(dataplane.options.head_timeout, ConnectionEnds::read(&mut stream))
                .await??;
        }
        let entrance = match listener.kind {
            ListenerKind::Http | ListenerKind::Https
                if shared_port::is_for_app(dataplane, &stream, port).await =>
            {
                return forward_tcp(dataplane, stream, ends, port).await;
            }
            ListenerKind::Http => Entrance::Http,
            ListenerKind::Https => Entrance::Https,
            _ if dataplane.routing.load().route_ports.contains_key(&port) => Entrance::Port(port),
            _ => return forward_tcp(dataplane, stream, ends, port).await,
        };
        self.frontend.serve(stream, ends, entrance, worker).await
    }
}

/// A published port takes none, since it is the same on agents without an ingress.
fn expects_proxy_header(dataplane: &Dataplane, listener: ListenAddress, peer: IpAddr) -> bool {
    let routing = dataplane.routing.load();
    let port = || routing.ports.get(&(PortTransport::Tcp, listener.address.port()));
    routing.front.expects_header_from(peer)
        && !(listener.kind == ListenerKind::Tcp && port().is_some_and(|port| port.is_published))
}

/// The sockets of a process, by the addresses that were asked for.
pub(crate) struct IngressListeners {
    workers: Arc<IngressWorkers>,
    open: BTreeMap<ListenAddress, (Socket, JoinHandle<io::Result<()>>)>,
    /// Why the others are not open.
    pub problems: Vec<IngressProblem>,
}

impl IngressListeners {
    pub fn new(workers: Arc<IngressWorkers>) -> Self {
        Self { workers, open: BTreeMap::new(), problems: Vec::new() }
    }

    /// Opens and closes sockets to match the options and the table, and prefers `inherited` ones to new ones.
    pub async fn update(&mut self, mut inherited: BTreeMap<ListenAddress, OwnedFd>) {
        let wanted = wanted(&self.workers.frontend.dataplane);
        let unwanted: Vec<_> =
            self.open.extract_if(.., |listener, _| wanted.binary_search(listener).is_err()).collect();
        for (_, (_, task)) in unwanted {
            task.abort();
            let _ = task.await;
        }
        let known = std::mem::take(&mut self.problems);
        for listener in wanted {
            if self.open.contains_key(&listener) {
                continue;
            }
            let mut socket =
                inherited.remove(&listener).map_or_else(|| bind(listener), |socket| Ok(socket.into()));
            if socket.is_err() && self.workers.frontend.dataplane.options.movable.contains(&listener.kind) {
                socket = bind(ListenAddress { address: (listener.address.ip(), 0).into(), ..listener });
            }
            match socket.and_then(|socket| Ok((socket.try_clone()?, socket))) {
                Ok((copy, socket)) => {
                    if listener.kind == ListenerKind::Https {
                        let port = local_address(&socket).map_or(0, |address| address.port());
                        self.workers.frontend.dataplane.https_port.store(port, Relaxed);
                    }
                    let runtime = &self.workers.runtimes[self.workers.next()];
                    self.open.insert(
                        listener,
                        (socket, runtime.spawn(self.workers.clone().listen(copy, listener))),
                    );
                }
                // A machine may lack IPv6, and the port works without it.
                Err(_)
                    if listener.address.ip() == Ipv6Addr::LOCALHOST
                        && self.workers.frontend.dataplane.options.port_ip.is_ipv4() => {}
                Err(error) => {
                    let problem = IngressProblem::Listen { listener, error: error.to_string() };
                    if !known.contains(&problem) {
                        tracing::warn!("{problem}");
                    }
                    self.problems.push(problem);
                }
            }
        }
    }

    pub fn sockets(&self) -> impl Iterator<Item = (ListenAddress, BorrowedFd<'_>)> {
        self.open.iter().map(|(listener, (socket, _))| (*listener, socket.as_fd()))
    }

    /// Returns the addresses that are bound, with the ports that the system chose for port 0.
    pub fn bound(&self) -> Vec<ListenAddress> {
        let bound = self.open.iter().filter_map(|(listener, (socket, _))| {
            Some(ListenAddress { kind: listener.kind, address: local_address(socket)? })
        });
        bound.collect()
    }

    /// Closes the sockets of a retiring process, and returns the tasks that may still pass on a last connection.
    pub fn close(&mut self) -> Vec<JoinHandle<io::Result<()>>> {
        std::mem::take(&mut self.open).into_values().map(|(_, task)| task).collect()
    }
}

/// Returns the sockets that a process needs, in order.
fn wanted(dataplane: &Dataplane) -> Vec<ListenAddress> {
    let (options, routing) = (&dataplane.options, dataplane.routing.load());
    let ports = routing
        .ports
        .iter()
        .flat_map(|(&(transport, port), live)| {
            let ip = if live.is_loopback { Ipv4Addr::LOCALHOST.into() } else { options.port_ip };
            let covers = |own: SocketAddr| {
                port != 0 && own.port() == port && (own.ip() == ip || own.ip().is_unspecified())
            };
            let is_shared = live.is_published
                && transport == PortTransport::Tcp
                && [options.http, options.https].into_iter().flatten().any(covers);
            // Clients may resolve `localhost` to `::1` alone.
            let has_localhost =
                live.is_published && (ip == Ipv4Addr::LOCALHOST || ip == Ipv4Addr::UNSPECIFIED);
            let ips = [(!is_shared).then_some(ip), has_localhost.then_some(IpAddr::V6(Ipv6Addr::LOCALHOST))];
            ips.into_iter().flatten().map(move |ip| ((transport, port), ip))
        })
        .chain(routing.route_ports.keys().map(|&port| ((PortTransport::Tcp, port), options.port_ip)));
    let ports = ports.map(|((transport, port), ip)| {
        let kind = if transport == PortTransport::Udp { ListenerKind::Udp } else { ListenerKind::Tcp };
        (kind, Some(SocketAddr::new(ip, port)))
    });
    let all =
        [(ListenerKind::Http, options.http), (ListenerKind::Https, options.https)].into_iter().chain(ports);
    let mut all: Vec<_> =
        all.filter_map(|(kind, address)| Some(ListenAddress { kind, address: address? })).collect();
    all.sort_unstable();
    all
}

fn local_address(socket: &Socket) -> Option<SocketAddr> {
    socket.local_addr().ok()?.as_socket()
}

fn bind(listener: ListenAddress) -> io::Result<Socket> {
    let tcp = listener.kind != ListenerKind::Udp;
    let kind = if tcp { Type::STREAM } else { Type::DGRAM };
    let socket = Socket::new(Domain::for_address(listener.address), kind.nonblocking(), None)?;
    // For UDP this would let two programs share the port unnoticed.
    socket.set_reuse_address(tcp)?;
    if listener.address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    if !tcp {
        report_called_address(&socket)?;
    }
    socket.bind(&listener.address.into())?;
    if tcp {
        // The kernel lowers this to `net.core.somaxconn`.
        socket.listen(i32::MAX)?;
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::mem::MaybeUninit;

    use super::*;
    use crate::datagrams::receive;

    #[tokio::test]
    async fn a_datagram_that_arrives_before_its_port_is_served_has_the_same_caller_as_the_next() {
        let address = (Ipv4Addr::LOCALHOST, 0).into();
        let socket = bind(ListenAddress { kind: ListenerKind::Udp, address }).unwrap();
        let client = UdpSocket::bind(address).await.unwrap();
        client.connect(local_address(&socket).unwrap()).await.unwrap();
        client.send(b"1").await.unwrap();
        report_called_address(&socket).unwrap();
        client.send(b"2").await.unwrap();
        let (socket, mut buffer) = (UdpSocket::from_std(socket.into()).unwrap(), [MaybeUninit::uninit()]);
        let first = receive(&socket, &mut buffer).await.unwrap().1;
        assert!(first == receive(&socket, &mut buffer).await.unwrap().1);
    }
}
