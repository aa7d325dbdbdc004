//! Ports that a table asks for. They have the number 0 here, so that the system chooses a free one.

use routes::{PortRoute, PortTransport};
use tokio::net::UdpSocket;

use super::failures::{cut_off, reconnect};
use super::*;
use crate::limits::SILENCE_MAX;

fn port_table(transport: PortTransport, addresses: &[SocketAddr]) -> RoutingTable {
    let port = PortRoute {
        app: "/app".into(),
        port: 0,
        transport,
        backends: backends(addresses),
        ..PortRoute::default()
    };
    RoutingTable { ports: vec![port], ..RoutingTable::default() }
}

#[tokio::test]
async fn a_tcp_connection_is_retried_half_closed_and_outlasts_its_port() {
    let ((_socket, refusing), (listener, address)) = (refusing(), scripted().await);
    let ingress = TestIngress::with(&port_table(PortTransport::Tcp, &[refusing, address]), |_| {}).await;
    let mut client = TcpStream::connect(ingress.address(ListenerKind::Tcp)).await.unwrap();
    let mut server = listener.accept().await.unwrap().0;
    let applied = ingress.client.apply(&RoutingTable::default()).await.unwrap();
    assert_eq!((applied.listeners.len(), applied.draining), (2, [address].into()));
    for _ in 0..2 {
        client.write_all(b"last words").await.unwrap();
        client.shutdown().await.unwrap();
        let mut received = String::new();
        server.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "last words");
        std::mem::swap(&mut client, &mut server);
    }
    ingress.client.drained(&[address]).await.unwrap();
}

#[tokio::test]
async fn a_tcp_connection_is_reset_only_if_its_task_is_both_silent_and_given_up() {
    let (listener, address) = scripted().await;
    let ingress = TestIngress::with(&port_table(PortTransport::Tcp, &[address]), |_| {}).await;
    let mut client = TcpStream::connect(ingress.address(ListenerKind::Tcp)).await.unwrap();
    let mut server = listener.accept().await.unwrap().0;
    let mut table = port_table(PortTransport::Tcp, &[]);
    table.ports[0].alive = Some(vec![address]);
    ingress.client.apply(&table).await.unwrap();
    cut_off(&server);
    client.write_all(b"1").await.unwrap();
    tokio::time::sleep(SILENCE_MAX * 3 / 2).await;
    reconnect(&server);
    assert_eq!(server.read_u8().await.unwrap(), b'1');

    ingress.client.apply(&port_table(PortTransport::Tcp, &[])).await.unwrap();
    tokio::time::sleep(SILENCE_MAX * 3 / 2).await;
    server.write_all(b"2").await.unwrap();
    assert_eq!(client.read_u8().await.unwrap(), b'2');

    cut_off(&server);
    let ended = before_keepalive(client.read_u8()).await.unwrap_err();
    assert_eq!(ended.kind(), std::io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn the_port_of_a_route_takes_every_host_and_path() {
    let own = HttpRoute {
        port: Some(0),
        path: "/api".into(),
        redirect_to_https: true,
        ..route(&[mirror("a").await])
    };
    let ingress = TestIngress::serving(vec![own]).await;
    let mut client = TcpStream::connect(ingress.address(ListenerKind::Tcp)).await.unwrap();
    client.write_all(b"GET /x HTTP/1.1\r\nHost: other\r\n\r\n").await.unwrap();
    assert_eq!(header(&read_message(&mut client).await, "saw-target"), Some("/x"));
}

/// Starts a UDP backend that answers each datagram with its name.
async fn udp_backend(name: u8) -> SocketAddr {
    let socket = UdpSocket::bind(ANY_PORT).await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((_, from)) = socket.recv_from(&mut [0; 16]).await {
            socket.send_to(&[name], from).await.unwrap();
        }
    });
    address
}

async fn udp_client(ingress: &TestIngress) -> UdpSocket {
    let socket = UdpSocket::bind(ANY_PORT).await.unwrap();
    socket.connect(ingress.address(ListenerKind::Udp)).await.unwrap();
    socket
}

async fn udp_answer(client: &UdpSocket) -> u8 {
    let mut name = [0];
    client.send(b"?").await.unwrap();
    client.recv(&mut name).await.unwrap();
    name[0]
}

#[tokio::test]
async fn a_udp_client_keeps_its_backend_until_that_leaves() {
    let both = [udp_backend(1).await, udp_backend(2).await];
    let mut ingress = TestIngress::with(&port_table(PortTransport::Udp, &both), |_| {}).await;
    let (first, second) = (udp_client(&ingress).await, udp_client(&ingress).await);
    for (client, name) in [(&first, 1), (&first, 1), (&second, 2), (&first, 1)] {
        assert_eq!(udp_answer(client).await, name);
    }
    ingress.client.apply(&port_table(PortTransport::Udp, &both[1..])).await.unwrap();
    assert_eq!(udp_answer(&first).await, 2);
    ingress.client.drained(&both[..1]).await.unwrap();
    ingress.start_next().await.await.unwrap().unwrap();
    assert_eq!(udp_answer(&first).await, 2);
}

#[tokio::test]
async fn a_udp_backend_that_refuses_is_ejected() {
    // A connected socket refuses datagrams from anyone else.
    let (closed, good) = (UdpSocket::bind(ANY_PORT).await.unwrap(), udp_backend(1).await);
    closed.connect(good).await.unwrap();
    let table = port_table(PortTransport::Udp, &[closed.local_addr().unwrap(), good]);
    let ingress = TestIngress::with(&table, |_| {}).await;
    let client = udp_client(&ingress).await;
    eventually(async || tokio::time::timeout(Duration::from_millis(50), udp_answer(&client)).await == Ok(1))
        .await;
    assert!(ingress.client.traffic().await.unwrap()["/app"].connections >= 2);
}

#[tokio::test]
async fn a_udp_port_answers_from_the_address_that_was_called() {
    let table = port_table(PortTransport::Udp, &[udp_backend(1).await]);
    for any in ["0.0.0.0", "::"] {
        let ingress = TestIngress::with(&table, |options| options.port_ip = any.parse().unwrap()).await;
        let client = UdpSocket::bind(ANY_PORT).await.unwrap();
        for last in [1, 2, 3, 1] {
            let called = SocketAddr::from(([127, 0, 0, last], ingress.address(ListenerKind::Udp).port()));
            client.send_to(b"?", called).await.unwrap();
            assert_eq!(client.recv_from(&mut [0]).await.unwrap().1, called, "{any}");
        }
    }
}

#[test]
fn a_full_udp_port_evicts_its_longest_idle_flows_in_one_batch() {
    use crate::limits::{UDP_FLOWS_EVICTED, UDP_FLOWS_MAX};

    let start = tokio::time::Instant::now();
    let reads = std::cell::Cell::new(0);
    let mut flows = std::collections::HashMap::new();
    for client in 0..UDP_FLOWS_MAX + UDP_FLOWS_EVICTED {
        crate::forwarding::make_room(&mut flows, |active_at| {
            reads.set(reads.get() + 1);
            *active_at
        });
        flows.insert(client, start + Duration::from_millis(client as u64));
    }
    assert_eq!((flows.len(), flows.keys().min()), (UDP_FLOWS_MAX, Some(&UDP_FLOWS_EVICTED)));
    assert_eq!(reads.get(), UDP_FLOWS_MAX);
}
