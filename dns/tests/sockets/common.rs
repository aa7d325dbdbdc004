//! Clients and scripted servers on loopback, for the tests with real sockets.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use base::ids::AgentId;
use gantry_dns::server::{MasterNames, ZoneFreshness};
use gantry_dns::{
    EndpointReadiness, SharedZone, SrvProtocol, Upstream, Zone, ZonePort, ZoneSettings, ZoneTask,
};
use hickory_proto::op::Message;
use hickory_proto::rr::RecordType;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::testing;
pub use crate::testing::query;

pub const SOON: Duration = Duration::from_secs(10);
/// The cluster of all masters and agents.
pub const CLUSTER: Uuid = Uuid::from_u128(7);

pub fn task(app: &str, number: u8) -> ZoneTask {
    let id = format!("{app}.instance-11111111-2222-3333-4444-5555555555{number:02}._app.1");
    ZoneTask {
        id: id.parse().unwrap(),
        readiness: EndpointReadiness::Ready,
        agent: AgentId::new(format!("c-S{number}")),
        agent_ip: [10, 0, 0, number].into(),
        addresses: Vec::new(),
        ports: vec![ZonePort { number: 31_000, protocol: SrvProtocol::Tcp, name: None }],
        host_ports: vec![31_000],
    }
}

pub fn zone(tasks: impl IntoIterator<Item = ZoneTask>) -> SharedZone {
    let mut zone = Zone::new(ZoneSettings::default());
    zone.set_cluster(CLUSTER);
    tasks.into_iter().for_each(|task| zone.put(task));
    SharedZone::new(zone)
}

pub async fn sockets() -> (SocketAddr, UdpSocket, TcpListener) {
    sockets_on([127, 0, 0, 1].into()).await
}

pub async fn sockets_on(ip: IpAddr) -> (SocketAddr, UdpSocket, TcpListener) {
    // Binding to port 0 does not guarantee the same port for both protocols, so several attempts are made.
    for _ in 0..100 {
        let udp = UdpSocket::bind((ip, 0)).await.unwrap();
        let at = udp.local_addr().unwrap();
        if let Ok(tcp) = TcpListener::bind(at).await {
            return (at, udp, tcp);
        }
    }
    panic!("no port is free for both UDP and TCP");
}

pub struct RunningServer {
    pub at: SocketAddr,
    pub stop: CancellationToken,
    pub task: tokio::task::JoinHandle<std::io::Result<()>>,
}

/// Returns what a master with a leader answers from.
pub fn names(zone: SharedZone, upstream: Upstream) -> MasterNames {
    MasterNames { zone, freshness: watch::channel(ZoneFreshness::Current).1, serve_stale: false, upstream }
}

pub async fn server(zone: SharedZone, upstream: Upstream) -> RunningServer {
    serve(names(zone, upstream)).await
}

/// Returns the time so many seconds ago.
pub fn ago(seconds: u64) -> Instant {
    Instant::now().checked_sub(Duration::from_secs(seconds)).expect("the machine has run for longer")
}

/// Starts a master that has had no leader for some seconds.
pub async fn leaderless_server(zone: SharedZone, seconds: u64) -> RunningServer {
    let freshness = watch::channel(ZoneFreshness::Unconfirmed(ago(seconds))).1;
    serve(MasterNames { freshness, ..names(zone, Upstream::none()) }).await
}

pub async fn serve(names: MasterNames) -> RunningServer {
    let (at, udp, tcp) = sockets().await;
    let stop = CancellationToken::new();
    let task = tokio::spawn(gantry_dns::server::serve(vec![udp], tcp, names, stop.clone()));
    RunningServer { at, stop, task }
}

impl RunningServer {
    pub async fn stop(self) {
        self.stop.cancel();
        timeout(SOON, self.task).await.unwrap().unwrap().unwrap();
    }
}

pub async fn udp_bytes(at: SocketAddr, packet: &[u8]) -> Vec<u8> {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(at).await.unwrap();
    socket.send(packet).await.unwrap();
    let mut buffer = vec![0; 65_535];
    let length = timeout(SOON, socket.recv(&mut buffer)).await.expect("an answer").unwrap();
    buffer.truncate(length);
    buffer
}

pub async fn ask(at: SocketAddr, name: &str, kind: RecordType) -> Message {
    Message::from_vec(&udp_bytes(at, &query(name, kind, Some(4096))).await).unwrap()
}

pub async fn write(stream: &mut TcpStream, packet: &[u8]) {
    let length = u16::try_from(packet.len()).unwrap().to_be_bytes();
    stream.write_all(&[&length, packet].concat()).await.unwrap();
}

pub async fn read(stream: &mut TcpStream) -> Message {
    let mut bytes = vec![0; timeout(SOON, stream.read_u16()).await.unwrap().unwrap().into()];
    stream.read_exact(&mut bytes).await.unwrap();
    Message::from_vec(&bytes).unwrap()
}

pub fn first(message: &Message) -> String {
    message.answers.first().map(|record| record.data.to_string()).unwrap_or_default()
}

/// A resolver that answers every query on UDP with `answer`, and counts the queries.
pub struct ScriptedResolver {
    pub at: SocketAddr,
    pub asked: Arc<AtomicUsize>,
    _task: tokio_util::task::AbortOnDropHandle<()>,
}

impl ScriptedResolver {
    pub fn asked(&self) -> usize {
        self.asked.load(Ordering::SeqCst)
    }
}

pub async fn resolver(answer: impl Fn(&[u8]) -> Option<Vec<u8>> + Send + 'static) -> ScriptedResolver {
    answering(UdpSocket::bind("127.0.0.1:0").await.unwrap(), answer)
}

/// Starts such a resolver on an existing socket.
pub fn answering(
    socket: UdpSocket,
    answer: impl Fn(&[u8]) -> Option<Vec<u8>> + Send + 'static,
) -> ScriptedResolver {
    let (at, asked) = (socket.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
    let count = asked.clone();
    let task = tokio::spawn(async move {
        let mut buffer = vec![0; 4096];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            count.fetch_add(1, Ordering::SeqCst);
            if let Some(reply) = answer(&buffer[..length]) {
                socket.send_to(&reply, from).await.unwrap();
            }
        }
    });
    ScriptedResolver { at, asked, _task: tokio_util::task::AbortOnDropHandle::new(task) }
}

/// Returns the answer of a resolver with `count` addresses.
pub fn reply(query: &[u8], count: u8, ttl: u32) -> Vec<u8> {
    testing::reply(query, (0..count).map(|n| [192, 0, 2, n]), ttl)
}
