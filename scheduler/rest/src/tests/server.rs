//! Tests of the server on a real socket: keep-alive, slow clients and shutdown.

use std::net::SocketAddr;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use rustix::net::sockopt;
use serde_json::json;
use state::Command;
use system::connection_limits::ConnectionLimits;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;
use transfer::limits::SMALL_BODY_BYTES_MAX;

use super::events::{open, stream};
use super::{TestMaster, others_wait, soon, stopped_clock};
use crate::admission::fair_queue::{QueueClient, WorkKind};
use crate::context::{ApiContext, request_queue_limits};
use crate::limits::{
    EVENT_STREAMS_PER_ADDRESS_MAX, HTTP_HEADER_SECONDS_MAX, HTTP_PARAMETERS_MAX, HTTP_WRITE_SECONDS_MAX,
    LARGE_DOCUMENTS_MAX, LARGE_RESPONSES_PER_ADDRESS_MAX, SMALL_DOCUMENTS_MAX,
};
use crate::pipeline;
use crate::requests::request::SMALL_BYTES_MAX;
use crate::transport::server::{self, ClientConnection};

async fn serve(master: &TestMaster) -> (SocketAddr, CancellationToken, JoinHandle<std::io::Result<()>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, shutdown) = (listener.local_addr().unwrap(), CancellationToken::new());
    let serving = crate::serve(listener, None, master.cluster.clone(), shutdown.clone());
    let serving = tokio::spawn(serving);
    (address, shutdown, serving)
}

async fn until(stream: &mut TcpStream, text: &str) -> String {
    let mut seen = String::new();
    let mut buffer = [0; 4096];
    while !seen.contains(text) {
        let read = soon(stream.read(&mut buffer)).await.unwrap();
        assert!(read > 0, "ended after {seen:?}");
        seen.push_str(&String::from_utf8_lossy(&buffer[..read]));
    }
    seen
}

#[tokio::test]
async fn requests_share_a_connection() {
    let master = TestMaster::new(0).await;
    let (address, _shutdown, _serving) = serve(&master).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    for _ in 0..3 {
        stream.write_all(b"GET /ping HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
        assert!(until(&mut stream, "pong").await.starts_with("HTTP/1.1 200"));
    }
}

#[tokio::test]
async fn head_is_answered_with_the_size_and_without_a_body() {
    let master = TestMaster::new(0).await;
    let (address, _shutdown, _serving) = serve(&master).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream
        .write_all(b"HEAD /v2/apps HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    let mut answer = String::new();
    soon(stream.read_to_string(&mut answer)).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("\r\n\r\n"), "{answer}");
    let size = json!({"apps": []}).to_string().len();
    assert!(answer.contains(&format!("\r\ncontent-length: {size}\r\n")), "{answer}");
}

#[tokio::test]
async fn a_shutdown_ends_streams_at_once() {
    let master = TestMaster::new(0).await;
    let (address, shutdown, serving) = serve(&master).await;
    let mut events = TcpStream::connect(address).await.unwrap();
    let request = b"GET /v2/events HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n";
    events.write_all(request).await.unwrap();
    until(&mut events, "event_stream_attached").await;
    let mut idle = TcpStream::connect(address).await.unwrap();
    idle.write_all(b"GET /ping HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    until(&mut idle, "pong").await;
    // Whatever waits for the end of a grace period now is late.
    let _clock = stopped_clock();
    shutdown.cancel();
    let ended = tokio::time::timeout(Duration::from_secs(2), serving).await;
    ended.expect("promptly").unwrap().unwrap();
    let mut rest = vec![];
    soon(events.read_to_end(&mut rest)).await.unwrap();
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn a_refused_request_with_a_large_body_gets_its_answer_over_a_socket() {
    let master = TestMaster::new(0).await;
    let (address, _shutdown, _serving) = serve(&master).await;
    let size = 10 << 20;
    // The second one is refused before its body is read.
    for (query, status) in [(String::new(), 413), ("a&".repeat(HTTP_PARAMETERS_MAX + 1), 400)] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let head =
            format!("POST /v2/apps?{query} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {size}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        // The client writes everything before it reads.
        soon(stream.write_all(&vec![b' '; size])).await.unwrap();
        assert!(until(&mut stream, "}").await.starts_with(&format!("HTTP/1.1 {status}")));
    }
}

#[tokio::test]
async fn a_silent_client_does_not_block_others() {
    let master = TestMaster::new(0).await;
    let (address, _shutdown, _serving) = serve(&master).await;
    let _silent = TcpStream::connect(address).await.unwrap();
    let mut half = TcpStream::connect(address).await.unwrap();
    half.write_all(b"POST /v2/apps HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n{")
        .await
        .unwrap();
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"GET /v2/apps HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    assert!(until(&mut stream, "apps").await.contains(&json!({"apps": []}).to_string()));
}

#[tokio::test]
async fn a_silent_connection_is_closed_for_a_new_one() {
    let master = TestMaster::new(0).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let limits = ConnectionLimits { total: 3, per_address: 3, ..server::CONNECTION_LIMITS };
    let (routes, cluster) = (master.routes.clone(), master.cluster.clone());
    let serving = server::serve(listener, routes, cluster, limits, CancellationToken::new());
    tokio::spawn(serving);
    let mut events = TcpStream::connect(address).await.unwrap();
    let request = b"GET /v2/events HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n";
    events.write_all(request).await.unwrap();
    until(&mut events, "event_stream_attached").await;
    let mut silent: Vec<TcpStream> = Vec::new();
    for _ in 0..5 {
        silent.push(TcpStream::connect(address).await.unwrap());
    }
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"GET /ping HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    until(&mut stream, "pong").await;
    assert_eq!(
        soon(silent[0].read(&mut [0; 1])).await.unwrap(),
        0,
        "the one that waited for longest is closed"
    );
    // The stream has the oldest connection, but it waits for the master.
    master.app("/a", json!({})).await;
    until(&mut events, "deployment_success").await;
}

#[tokio::test]
async fn connections_of_masters_that_proxy_requests_have_no_limit_for_their_address() {
    let master = TestMaster::new(0).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let limits = ConnectionLimits { total: 10, per_address: 1, patience: Duration::ZERO };
    let (routes, cluster) = (master.routes.clone(), master.cluster.clone());
    tokio::spawn(server::serve(listener, routes, cluster, limits, CancellationToken::new()));
    let ping = async |stream: &mut TcpStream, header: &str| {
        stream.write_all(format!("GET /ping HTTP/1.1\r\nHost: localhost\r\n{header}\r\n").as_bytes()).await?;
        soon(stream.read(&mut [0; 1024])).await
    };
    let via = "X-Marathon-Via: 1.1 m2:80\r\n";
    for is_known in [false, true] {
        if is_known {
            let info = state::testing::master_fixture::info("m2");
            master.propose(Command::AddMaster { info, ticket: uuid::Uuid::from_u128(1) }).await;
        }
        let mut first = TcpStream::connect(address).await.unwrap();
        assert!(ping(&mut first, via).await.unwrap() > 0);
        let mut second = TcpStream::connect(address).await.unwrap();
        assert!(ping(&mut second, via).await.unwrap() > 0);
        let is_open = ping(&mut first, via).await.is_ok_and(|read| read > 0);
        assert_eq!(is_open, is_known, "the first connection of a master that is known: {is_known}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_is_cut_off() {
    let master = TestMaster::new(0).await;
    for n in 0..5 {
        master.app(&format!("/big{n}"), json!({"labels": {"x": "y".repeat(900_000)}})).await;
    }
    let (mut client, stream) = tokio::io::duplex(1024);
    let shutdown = CancellationToken::new();
    let serving =
        server::serve_connection(stream, ClientConnection::local(), master.routes.clone(), shutdown.clone());
    let serving = tokio::spawn(serving);
    client.write_all(b"GET /v2/apps HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    let limit = Duration::from_secs(HTTP_WRITE_SECONDS_MAX);
    tokio::time::timeout(2 * limit, serving).await.expect("it ends").unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_request_has_the_same_time_for_its_headers() {
    let master = TestMaster::new(0).await;
    let (mut client, stream) = tokio::io::duplex(4096);
    let (routes, shutdown) = (master.routes.clone(), CancellationToken::new());
    let serving = server::serve_connection(stream, ClientConnection::local(), routes, shutdown.clone());
    let serving = tokio::spawn(serving);
    let limit = Duration::from_secs(HTTP_HEADER_SECONDS_MAX);
    for _ in 0..4 {
        tokio::time::sleep(limit * 2 / 3).await;
        client.write_all(b"GET /ping HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"pong") {
            assert!(client.read_buf(&mut answer).await.unwrap() > 0, "it was closed too early");
        }
    }
    let began = tokio::time::Instant::now();
    client.write_all(b"GET /ping HTTP/1.1\r\n").await.unwrap();
    serving.await.unwrap();
    assert_eq!(began.elapsed().as_secs(), HTTP_HEADER_SECONDS_MAX);
}

#[tokio::test]
async fn the_kernel_finds_out_which_clients_are_gone() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    server::set_options(&stream).unwrap();
    assert!(sockopt::socket_keepalive(&stream).unwrap());
    let silence = sockopt::tcp_keepidle(&stream).unwrap()
        + sockopt::tcp_keepintvl(&stream).unwrap() * sockopt::tcp_keepcnt(&stream).unwrap();
    assert_eq!(silence, Duration::from_secs(120));
}

#[tokio::test]
async fn event_streams_leave_room_for_other_requests() {
    let master = TestMaster::new(0).await;
    let mut streams = Vec::new();
    for _ in 0..EVENT_STREAMS_PER_ADDRESS_MAX {
        streams.push(stream(&master, "/v2/events?event_type=none").await);
    }
    let refused = open(&master, "/v2/events", "text/event-stream").await;
    assert_eq!((refused.status().as_u16(), &refused.headers()["retry-after"]), (503, &"1".parse().unwrap()));
    master.get("/v2/apps").await.expect(200);
    // A refused client keeps no connection, so it cannot take all that its address may have.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (routes, cluster) = (master.routes.clone(), master.cluster.clone());
    tokio::spawn(server::serve(
        listener,
        routes,
        cluster,
        server::CONNECTION_LIMITS,
        CancellationToken::new(),
    ));
    let request = b"GET /v2/events HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n";
    client.write_all(request).await.unwrap();
    let mut answer = String::new();
    soon(client.read_to_string(&mut answer)).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
    streams.pop();
    stream(&master, "/v2/events").await;
}

#[tokio::test(start_paused = true)]
async fn unread_large_responses_are_ended_for_new_ones() {
    let master = TestMaster::new(0).await;
    master.app("/big", json!({"labels": {"x": "y".repeat(SMALL_BODY_BYTES_MAX)}})).await;
    let ask =
        || master.routes.clone().oneshot(Request::builder().uri("/v2/apps").body(Body::empty()).unwrap());
    let mut unread = Vec::new();
    for _ in 0..LARGE_RESPONSES_PER_ADDRESS_MAX {
        unread.push(ask().await.unwrap());
    }
    assert_eq!(ask().await.unwrap().status(), 503, "each was asked for a moment ago");
    master.get("/v2/info").await.expect(200);
    tokio::time::advance(server::CLIENT_PATIENCE).await;
    assert_eq!(ask().await.unwrap().status(), 200);
}

#[tokio::test(start_paused = true)]
async fn pages_plans_and_large_documents_wait_for_slots_and_short_requests_do_not() {
    let master = TestMaster::new(0).await;
    master.app("/a", json!({})).await;
    let api = ApiContext::new(master.cluster.clone(), CancellationToken::new());
    let (other, mut held) = (QueueClient::new([10, 0, 0, 9].into(), None), Vec::new());
    for _ in 0..request_queue_limits().at_once {
        held.push(api.fair_queue.acquire(&other, WorkKind::Request).await.unwrap());
    }
    let master = TestMaster { routes: pipeline::router(api), ..master };
    master.get("/v2/apps/a").await.expect(200);
    let pattern = json!({"constraints": [["rack", "LIKE", "r1"]]}).to_string();
    for (method, path, body) in [
        ("GET", "/ui/app/a", ""),
        ("POST", "/v1/plan", r#"{"id": "/a"}"#),
        ("PUT", "/v2/apps/a", pattern.as_str()),
    ] {
        let refused = master.call(method, path, body.to_owned()).await;
        refused.expect(503);
        assert_eq!((refused.header("retry-after"), refused.header("x-gantry-try-later")), ("1", "true"));
    }
    drop(held);
    assert_eq!(master.get("/ui/app/a").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn few_large_documents_are_decoded_at_once_and_smaller_ones_do_not_wait() {
    let master = TestMaster::new(0).await;
    let api = ApiContext::new(master.cluster.clone(), CancellationToken::new());
    let master = TestMaster { routes: pipeline::router(api.clone()), ..master };
    let unfinished = |bytes: usize| format!("{:bytes$}", "{");
    for (bytes, at_once, fewer_bytes) in [
        (SMALL_BYTES_MAX + 1, LARGE_DOCUMENTS_MAX, SMALL_BYTES_MAX),
        (SMALL_BYTES_MAX, SMALL_DOCUMENTS_MAX, 1),
    ] {
        // Changes of policies wait for each other, as those of apps wait for the replicated log.
        let changing = api.access_changes.lock().await;
        for _ in 0..at_once {
            let change = Request::patch("/v1/policies/a").header("host", "127.0.0.1:8080");
            let change = change.body(Body::from(unfinished(bytes))).unwrap();
            tokio::spawn(master.routes.clone().oneshot(change));
        }
        others_wait().await;
        let refused = master.call("PUT", "/v2/apps", unfinished(bytes)).await;
        refused.expect(503);
        assert_eq!(refused.header("x-gantry-try-later"), "true");
        master.call("PUT", "/v2/apps", unfinished(fewer_bytes)).await.expect(400);
        drop(changing);
        master.call("PUT", "/v2/apps", unfinished(bytes)).await.expect(400);
    }
}
