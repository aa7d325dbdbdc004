//! Backends that refuse, break off, stall or vanish.

use std::os::fd::AsFd;

use socket2::{SockFilter, SockRef};
use tokio::time::sleep;

use super::*;
use crate::limits::{LAST_RESORT_CONNECT_TIMEOUT, SILENCE_MAX};

/// Makes the kernel drop every packet for a socket, as if its machine were cut off.
pub(super) fn cut_off(socket: &impl AsFd) {
    let drop_all = SockFilter::new((libc::BPF_RET | libc::BPF_K) as u16, 0, 0, 0);
    SockRef::from(socket).attach_filter(&[drop_all]).unwrap();
}

pub(super) fn reconnect(socket: &impl AsFd) {
    SockRef::from(socket).detach_filter().unwrap();
}

fn patient(addresses: &[SocketAddr]) -> HttpRoute {
    HttpRoute { timeout_millis: Some(100_000), ..route(addresses) }
}

#[tokio::test]
async fn a_refusing_backend_is_ejected_until_it_listens() {
    let (socket, address) = refusing();
    let ingress = TestIngress::serving(vec![route(&[address, mirror("good").await])]).await;
    for _ in 0..4 {
        assert!(ingress.ask(POST).await.ends_with("body"));
    }
    assert_eq!(ingress.client.traffic().await.unwrap()["/app"].retries, 1);
    assert_eq!(ingress.client.status().await.unwrap().ejected, [address].into());
    serve_mirror(socket.listen(16).unwrap(), "back");
    eventually(async || header(&ingress.get("/").await, "backend") == Some("back")).await;
}

#[tokio::test]
async fn a_route_whose_backends_all_refuse_answers_503() {
    let (_socket, address) = refusing();
    let ingress = TestIngress::serving(vec![route(&[address])]).await;
    assert_eq!(status(&ingress.get("/").await), 503);
}

#[tokio::test]
async fn a_sent_request_is_repeated_only_if_that_is_safe() {
    let bodiless_post = "POST / HTTP/1.1\r\nHost: a.test\r\n\r\n";
    for (request, expected) in
        [(&*get("/"), 200), (POST, 502), (bodiless_post, 502), (&POST.replace("POST", "PUT"), 502)]
    {
        let (listener, address) = scripted().await;
        let ingress = TestIngress::serving(vec![route(&[address, mirror("good").await])]).await;
        let mut client = ingress.send(request).await;
        drop(next_request(&listener).await);
        assert_eq!(status(&read_message(&mut client).await), expected, "{request}");
    }
}

#[tokio::test]
async fn a_request_that_breaks_backends_is_repeated_only_once() {
    let (listener, address) = scripted().await;
    let ingress = TestIngress::serving(vec![route(&[address])]).await;
    let mut client = ingress.send(&get("/")).await;
    drop(next_request(&listener).await);
    drop(next_request(&listener).await);
    assert_eq!(status(&read_message(&mut client).await), 502);
}

#[tokio::test]
async fn a_timeout_blames_the_side_that_stalls() {
    let (_listener, address) = scripted().await;
    let ingress =
        TestIngress::serving(vec![HttpRoute { timeout_millis: Some(300), ..route(&[address]) }]).await;
    assert_eq!(status(&ingress.ask(POST).await), 504);
    assert_eq!(status(&ingress.ask(&POST[..POST.len() - 1]).await), 408);
}

#[tokio::test]
async fn a_malformed_body_gets_400() {
    let (_listener, address) = scripted().await;
    let ingress = TestIngress::serving(vec![route(&[address])]).await;
    let request = "POST / HTTP/1.1\r\nHost: a.test\r\nTransfer-Encoding: chunked\r\n\r\nxyz\r\n";
    assert_eq!(status(&ingress.ask(request).await), 400);
}

#[tokio::test]
async fn a_response_that_breaks_off_does_not_look_complete() {
    let (listener, address) = scripted().await;
    let ingress = TestIngress::serving(vec![route(&[address])]).await;
    let mut client = ingress.send(&get("/")).await;
    let mut server = next_request(&listener).await.0;
    server.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\npart\r\n").await.unwrap();
    read_through(&mut client, "part\r\n").await;
    drop(server);
    assert_eq!(client.read(&mut [0; 8]).await.unwrap(), 0);
    assert_eq!(ingress.client.traffic().await.unwrap()["/app"].errors, 1);
}

#[tokio::test]
async fn a_safe_request_in_flight_to_a_cut_off_machine_moves() {
    let (listener, address) = scripted().await;
    let ingress = TestIngress::serving(vec![patient(&[address, mirror("good").await])]).await;
    let mut client = ingress.send(&get("/")).await;
    let server = next_request(&listener).await.0;
    cut_off(&listener);
    cut_off(&server);
    assert_eq!(header(&read_message(&mut client).await, "backend"), Some("good"));
    assert_eq!(ingress.client.status().await.unwrap().ejected, [address].into());
}

#[tokio::test]
async fn requests_that_cannot_move_outlast_an_outage_while_new_ones_go_elsewhere() {
    let (listener, address) = scripted().await;
    let ingress = TestIngress::serving(vec![patient(&[address])]).await;
    let mut stream = ingress.send(&get("/")).await;
    let mut streaming = next_request(&listener).await.0;
    streaming.write_all(&OK[..OK.len() - 1]).await.unwrap();
    read_through(&mut stream, "\r\n\r\no").await;
    let mut post = ingress.send(POST).await;
    let mut posted = next_request(&listener).await.0;
    let mut safe = ingress.send(&get("/")).await;
    let mut asked = next_request(&listener).await.0;
    cut_off(&listener);
    [&streaming, &posted, &asked].into_iter().for_each(cut_off);
    eventually(async || !ingress.client.status().await.unwrap().ejected.is_empty()).await;
    sleep(SILENCE_MAX / 2).await;
    // Without another backend, even a safe request stays.
    reconnect(&asked);
    asked.write_all(OK).await.unwrap();
    assert_eq!(status(&read_message(&mut safe).await), 200);

    ingress.client.apply(&table(vec![patient(&[address, mirror("good").await])])).await.unwrap();
    for _ in 0..2 {
        assert_eq!(header(&ingress.ask(POST).await, "backend"), Some("good"));
    }
    [&streaming, &posted].into_iter().for_each(reconnect);
    streaming.write_all(b"k").await.unwrap();
    posted.write_all(OK).await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), b'k');
    assert_eq!(status(&read_message(&mut post).await), 200);
}

#[tokio::test]
async fn a_connection_that_loses_packets_ejects_no_backend_whose_machine_answers() {
    let (listener, address) = scripted().await;
    let ingress = TestIngress::serving(vec![patient(&[address])]).await;
    let mut client = ingress.send(POST).await;
    let mut unlucky = next_request(&listener).await.0;
    let _other_client = ingress.send(&get("/")).await;
    let mut other = next_request(&listener).await.0;
    other.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
    cut_off(&unlucky);
    for _ in 0..30 {
        other.write_all(b".").await.unwrap();
        sleep(SILENCE_MAX / 20).await;
        assert_eq!(ingress.client.status().await.unwrap().ejected, [].into());
    }
    reconnect(&unlucky);
    unlucky.write_all(OK).await.unwrap();
    assert_eq!(status(&read_message(&mut client).await), 200);
}

#[tokio::test]
async fn a_request_and_a_websocket_end_when_their_silent_task_is_given_up() {
    let (listener, address) = scripted().await;
    let ingress = TestIngress::serving(vec![patient(&[address])]).await;
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    let mut socket = ingress.send(&format!("GET / HTTP/1.1\r\nHost: a.test\r\n{upgrade}")).await;
    let mut switched = next_request(&listener).await.0;
    switched.write_all(format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}").as_bytes()).await.unwrap();
    read_message(&mut socket).await;
    let mut post = ingress.send(POST).await;
    let posted = next_request(&listener).await.0;
    cut_off(&listener);
    [&switched, &posted].into_iter().for_each(cut_off);
    // The only task of an app stays a backend when its agent is lost.
    let lost = HttpRoute { alive: Some(Vec::new()), ..patient(&[address]) };
    ingress.client.apply(&table(vec![lost])).await.unwrap();
    assert_eq!(status(&read_message(&mut post).await), 502);
    assert_eq!(before_keepalive(socket.read(&mut [0])).await.unwrap(), 0);
}

#[tokio::test]
async fn requests_wait_for_a_backend_whose_queue_is_full() {
    let (socket, address) = refusing();
    let listener = socket.listen(5).unwrap();
    let ingress = TestIngress::serving(vec![patient(&[address])]).await;
    let mut clients = Vec::new();
    for _ in 0..30 {
        clients.push(ingress.send(POST).await);
    }
    sleep(4 * LAST_RESORT_CONNECT_TIMEOUT).await;
    serve_mirror(listener, "late");
    for mut client in clients {
        assert_eq!(status(&read_message(&mut client).await), 200);
    }
}

#[tokio::test]
async fn a_request_waits_for_a_connection_only_until_its_timeout() {
    let (listener, address) = scripted().await;
    cut_off(&listener);
    let ingress =
        TestIngress::serving(vec![HttpRoute { timeout_millis: Some(300), ..route(&[address]) }]).await;
    assert_eq!(status(&ingress.ask(POST).await), 503);
}

#[tokio::test]
async fn the_refusal_of_an_upload_reaches_the_client() {
    let (listener, address) = scripted().await;
    let ingress = TestIngress::serving(vec![patient(&[address])]).await;
    for (length, end) in [("Content-Length: 4\r\n", "full"), ("", "full\r\n0\r\n\r\n")].repeat(10) {
        let head = "POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 1000000000\r\n\r\n";
        let (mut input, mut output) = ingress.send(head).await.into_split();
        let upload =
            tokio::spawn(async move { tokio::io::copy(&mut tokio::io::repeat(0), &mut output).await });
        let mut server = listener.accept().await.unwrap().0;
        server.read_exact(&mut vec![0; 1 << 20]).await.unwrap();
        server.write_all(format!("HTTP/1.1 413 Too Large\r\n{length}\r\nfull").as_bytes()).await.unwrap();
        drop(server);
        assert_eq!(status(&read_through(&mut input, end).await), 413);
        upload.abort();
    }
}

#[tokio::test]
async fn pooled_and_new_connections_to_a_cut_off_machine_lose_no_safe_request() {
    let (listener, address) = scripted().await;
    let (unreachable, other) = scripted().await;
    let ingress = TestIngress::serving(vec![patient(&[address])]).await;
    let mut client = ingress.send(&get("/")).await;
    let mut server = next_request(&listener).await.0;
    server.write_all(OK).await.unwrap();
    read_message(&mut client).await;
    cut_off(&server);
    cut_off(&listener);
    cut_off(&unreachable);
    // After one request, it is the turn of the second backend, which has the pooled connection.
    ingress.client.apply(&table(vec![patient(&[other, address, mirror("good").await])])).await.unwrap();
    for _ in 0..6 {
        assert_eq!(header(&ingress.get("/").await, "backend"), Some("good"));
    }
    assert_eq!(ingress.client.status().await.unwrap().ejected, [address, other].into());
}

#[tokio::test]
async fn a_backend_that_is_slow_to_read_and_answer_is_not_taken_for_dead() {
    let (listener, address) = scripted().await;
    let ingress = TestIngress::serving(vec![patient(&[address])]).await;
    let mut waiting = ingress.send(POST).await;
    let mut thinking = next_request(&listener).await.0;
    let length = 64 << 20;
    let mut client =
        ingress.send(&format!("PUT / HTTP/1.1\r\nHost: a.test\r\nContent-Length: {length}\r\n\r\n")).await;
    let upload = tokio::spawn(async move {
        client.write_all(&vec![0; length]).await.unwrap();
        client
    });
    let mut server = listener.accept().await.unwrap().0;
    sleep(3 * SILENCE_MAX).await;
    assert!(!upload.is_finished(), "the ingress has buffered the body");
    read_through(&mut server, "\r\n\r\n").await;
    server.read_exact(&mut vec![0; length]).await.unwrap();
    for (server, client) in [(&mut server, &mut upload.await.unwrap()), (&mut thinking, &mut waiting)] {
        server.write_all(OK).await.unwrap();
        assert_eq!(status(&read_message(client).await), 200);
    }
}
