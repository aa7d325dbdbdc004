//! What clients and backends see of each other.

use routes::{BackendProtocol, IngressProblem};

use super::*;
use crate::limits::{HEAD_BYTES_MAX, HEADERS_MAX};

#[tokio::test]
async fn forwarded_headers_cannot_be_forged_or_suppressed() {
    let ingress = TestIngress::serving(vec![route(&[mirror("a").await])]).await;
    let forged = "X-Forwarded-For: evil\r\nX_Forwarded_For: evil\r\nX-Forwarded-Proto: evil\r\nForwarded: evil\r\n\
        X.Forwarded.For: evil\r\nX-Forwarded~Host: evil\r\nX.Real_IP: evil\r\n\
        X-Real-IP: evil\r\nX-Forwarded-Prefix: evil\r\nConnection: x-forwarded-host, host, secret\r\nSecret: evil\r\n\
        Keep-Alive: evil\r\nProxy-Authorization: evil\r\nUpgrade: evil\r\nKept: 1";
    let response = ingress.ask(&format!("GET /x?y HTTP/1.1\r\nHost: A.test:80\r\n{forged}\r\n\r\n")).await;
    assert!(!response.contains("evil") && !response.contains("saw-connection"), "{response}");
    let port = ingress.address(ListenerKind::Http).port().to_string();
    for (name, value) in [
        ("target", "/x?y"),
        ("host", "A.test:80"),
        ("kept", "1"),
        ("x-forwarded-for", "127.0.0.1"),
        ("x-real-ip", "127.0.0.1"),
        ("x-forwarded-proto", "http"),
        ("x-forwarded-host", "A.test:80"),
        ("x-forwarded-port", &port),
    ] {
        assert_eq!(header(&response, &format!("saw-{name}")), Some(value), "{name}");
    }
}

#[tokio::test]
async fn a_backends_hop_by_hop_headers_stay_behind() {
    let (listener, address) = scripted().await;
    let ingress = TestIngress::serving(vec![route(&[address])]).await;
    let mut client = ingress.send(&get("/")).await;
    let response = b"HTTP/1.0 200 OK\r\nConnection: close, inner\r\nInner: 1\r\nContent-Length: 2\r\n\r\nok";
    next_request(&listener).await.0.write_all(response).await.unwrap();
    let response = read_message(&mut client).await;
    assert!(response.starts_with("HTTP/1.1 200") && response.ends_with("ok"), "{response}");
    assert_eq!((header(&response, "connection"), header(&response, "inner")), (None, None));
}

#[tokio::test]
async fn a_chunked_response_is_not_cut_to_its_declared_length() {
    let (listener, address) = scripted().await;
    let ingress = TestIngress::serving(vec![route(&[address])]).await;
    let mut client = ingress.send(&get("/")).await;
    let response = b"HTTP/1.1 200 OK\r\nConnection: transfer-encoding\r\nContent-Length: 1\r\n\
        Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n";
    next_request(&listener).await.0.write_all(response).await.unwrap();
    assert_eq!(header(&read_message(&mut client).await, "content-length"), None);
    assert_eq!(read_through(&mut client, "0\r\n\r\n").await, "2\r\nok\r\n0\r\n\r\n");
}

#[tokio::test]
async fn a_prefix_is_stripped_and_cannot_be_left() {
    let api = HttpRoute { path: "/api".into(), strip_prefix: true, ..route(&[mirror("a").await]) };
    let ingress = TestIngress::serving(vec![api]).await;
    for (path, seen) in [
        ("/api/", "/"),
        ("/api/?q=/..", "/?q=/.."),
        ("/api/x/a..b%20", "/x/a..b%20"),
        ("http://a.test/api/x", "/x"),
    ] {
        let response = ingress.get(path).await;
        assert_eq!(header(&response, "saw-target"), Some(seen));
        assert_eq!(header(&response, "saw-x-forwarded-prefix"), Some("/api"));
    }
    for (path, expected) in [
        ("/api/../x", 503),
        ("/api/x/../y", 400),
        ("/api/%2E%2e%2fx", 400),
        ("/api/..;/x", 400),
        ("/apiary", 503),
    ] {
        assert_eq!(status(&ingress.get(path).await), expected, "{path}");
    }
}

#[tokio::test]
async fn a_page_at_a_stripped_prefix_is_redirected_to_its_directory() {
    let app = HttpRoute { path: "/app".into(), strip_prefix: true, ..route(&[mirror("a").await]) };
    let ingress = TestIngress::serving(vec![app]).await;
    for (path, location) in [("/app", "/app/"), ("/app?a=b", "/app/?a=b")] {
        let response = ingress.get(path).await;
        assert_eq!((status(&response), header(&response, "location")), (301, Some(location)));
    }
    let websocket = "GET /app HTTP/1.1\r\nHost: a.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    for request in [&POST.replace("POST /", "POST /app"), websocket] {
        assert_eq!(header(&ingress.ask(request).await, "saw-target"), Some("/"), "{request}");
    }
}

#[tokio::test]
async fn raw_signs_in_a_target_are_escaped_and_those_in_a_body_are_not() {
    let ingress = TestIngress::serving(vec![route(&[mirror("a").await])]).await;
    let mut client = ingress.send("").await;
    for _ in 0..2 {
        let head = "POST /<a>?q=\"b\" HTTP/1.1\r\nHost: a.test\r\nContent-Length: 7\r\n\r\n";
        client.write_all(head.as_bytes()).await.unwrap();
        let response = read_through(&mut client, "\r\n\r\n").await;
        assert_eq!(header(&response, "saw-target"), Some("/%3Ca%3E?q=%22b%22"));
        client.write_all(b"GET /<>").await.unwrap();
        assert_eq!(read_through(&mut client, ">").await, "GET /<>");
    }
}

#[tokio::test]
async fn a_client_that_half_closes_gets_its_whole_response() {
    let (listener, address) = scripted().await;
    let ingress = TestIngress::serving(vec![route(&[address])]).await;
    for request in [&get("/"), POST] {
        let mut client = ingress.send(request).await;
        client.shutdown().await.unwrap();
        let mut server = next_request(&listener).await.0;
        let length = 8 << 20;
        tokio::spawn(async move {
            let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n");
            server.write_all(&[head.into_bytes(), vec![0; length]].concat()).await.unwrap();
        });
        assert_eq!(status(&read_through(&mut client, "\r\n\r\n").await), 200);
        assert_eq!(client.read_to_end(&mut Vec::new()).await.unwrap(), length);
    }
}

#[tokio::test]
async fn malformed_and_huge_requests_get_4xx() {
    let ingress = TestIngress::serving(vec![route(&[mirror("a").await])]).await;
    let with = |headers: &str| format!("POST / HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n");
    for (request, expected) in [
        ("nonsense\r\n\r\n".to_owned(), 400),
        ("GET / HTTP/1.1\r\n\r\n".to_owned(), 400),
        ("GET / HTTP/1.1\r\nHost: a.test/x\r\n\r\n".to_owned(), 400),
        ("CONNECT a.test:80 HTTP/1.1\r\nHost: a.test\r\n\r\n".to_owned(), 405),
        (with("Host: b.test\r\n"), 400),
        (with("Content-Length: 1\r\nContent-Length: 2\r\n"), 400),
        (with("Transfer-Encoding: gzip, chunked\r\n"), 400),
        (with(&"A: b\r\n".repeat(HEADERS_MAX)), 431),
        (with(&format!("A: {}\r\n", "b".repeat(HEAD_BYTES_MAX))), 431),
        (with(&format!("A: {}\r\n", "b".repeat(30 * HEAD_BYTES_MAX))), 431),
        (with(&format!("A: {}\r\n", "b".repeat(HEAD_BYTES_MAX - 100))), 200),
    ] {
        assert_eq!(status(&ingress.ask(&request).await), expected, "{request:.80}");
    }
}

#[tokio::test]
async fn a_stalled_head_gets_408_and_a_silent_connection_is_closed() {
    let ingress =
        TestIngress::with(&RoutingTable::default(), |it| it.head_timeout = Duration::from_secs(1)).await;
    let (mut silent, mut first) = (ingress.send("").await, ingress.send("GET / HT").await);
    let (mut idle, mut later) = (ingress.send(&get("/")).await, ingress.send(&get("/")).await);
    read_message(&mut idle).await;
    read_message(&mut later).await;
    later.write_all(b"GET / HTTP/1.1\r\nHo").await.unwrap();
    assert_eq!(status(&read_message(&mut first).await), 408);
    assert_eq!(status(&read_message(&mut later).await), 408);
    assert_eq!(silent.read(&mut [0]).await.unwrap(), 0);
    idle.write_all(get("/").as_bytes()).await.unwrap();
    assert_eq!(status(&read_message(&mut idle).await), 503);
}

#[tokio::test]
async fn http1_bodies_stream_in_both_directions() {
    let ingress = TestIngress::serving(vec![route(&[mirror("a").await])]).await;
    for method in ["POST", "GET"] {
        let head = format!("{method} / HTTP/1.1\r\nHost: a.test\r\nTransfer-Encoding: chunked\r\n\r\n");
        let mut client = ingress.send(&head).await;
        for chunk in ["3\r\none\r\n", "3\r\ntwo\r\n", "0\r\n\r\n"] {
            client.write_all(chunk.as_bytes()).await.unwrap();
            read_through(&mut client, chunk).await;
        }
        client.write_all(POST.as_bytes()).await.unwrap();
        assert!(read_message(&mut client).await.ends_with("body"));
    }
}

#[tokio::test]
async fn grpc_calls_stream_and_keep_their_trailers() {
    let grpc = HttpRoute { protocol: BackendProtocol::H2c, ..route(&[mirror("a").await]) };
    let ingress = TestIngress::serving(vec![grpc]).await;
    let mut client = http2_client(ingress.send("").await).await;
    let (feed, mut response) = open_call(&mut client).await;
    assert_eq!(response.headers()["saw-te"], "trailers");
    assert_eq!(response.headers()["saw-target"], "http://a.test/pkg.Service/Call");
    assert_echoes(&feed, &mut response, "one").await;
    assert_echoes(&feed, &mut response, "two").await;
    let trailers = hyper::HeaderMap::from_iter([("grpc-status".parse().unwrap(), 7.into())]);
    feed.send(Frame::trailers(trailers.clone())).await.unwrap();
    assert_eq!(response.frame().await.unwrap().unwrap().into_trailers().unwrap(), trailers);
    let by_http1 = ingress.ask(POST).await;
    assert!(by_http1.ends_with("body"));
    assert_eq!(header(&by_http1, "connected-from").unwrap(), response.headers()["connected-from"]);
}

#[tokio::test]
async fn a_websocket_carries_early_bytes_and_holds_its_backend() {
    let (listener, address) = scripted().await;
    let ingress = TestIngress::serving(vec![route(&[address])]).await;
    let upgrade = "Connection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n\r\n";
    let mut client = ingress.send(&format!("GET / HTTP/1.1\r\nHost: a.test\r\n{upgrade}")).await;
    let (mut server, request) = next_request(&listener).await;
    assert_eq!(header(&request, "upgrade"), Some("websocket"));
    server.write_all(format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}hello").as_bytes()).await.unwrap();
    let response = read_through(&mut client, "hello").await;
    assert_eq!((status(&response), header(&response, "upgrade")), (101, Some("websocket")));
    assert_eq!(ingress.client.apply(&RoutingTable::default()).await.unwrap().draining, [address].into());
    client.write_all(b"ping").await.unwrap();
    assert_eq!(read_through(&mut server, "ping").await, "ping");
    drop((client, server));
    ingress.client.drained(&[address]).await.unwrap();
}

#[tokio::test]
async fn an_upgrade_to_http2_is_not_passed_on() {
    let ingress = TestIngress::serving(vec![route(&[mirror("a").await])]).await;
    let response =
        ingress.ask("GET / HTTP/1.1\r\nHost: a.test\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n").await;
    assert_eq!((status(&response), header(&response, "saw-upgrade")), (200, None));
}

#[tokio::test]
async fn backend_connections_are_reused_across_clients_and_tables() {
    let routes = vec![route(&[mirror("a").await])];
    let ingress = TestIngress::serving(routes.clone()).await;
    for request in [get("/"), POST.to_owned()] {
        // A pause of the machine may let a connection expire.
        eventually(async || {
            let first = ingress.ask(&request).await;
            ingress.client.apply(&table(routes.clone())).await.unwrap();
            header(&first, "connected-from").unwrap()
                == header(&ingress.ask(&request).await, "connected-from").unwrap()
        })
        .await;
    }
}

#[tokio::test]
async fn a_sticky_client_stays_until_its_backend_leaves() {
    let both = [mirror("0").await, mirror("1").await];
    let sticky = |addresses| HttpRoute { sticky_cookie: Some("id".into()), ..route(addresses) };
    let ingress = TestIngress::serving(vec![sticky(&both)]).await;
    let first = ingress.get("/").await;
    assert_eq!(header(&first, "backend"), Some("0"));
    let cookie = header(&first, "set-cookie").unwrap().split(';').next().unwrap();
    let request = format!("GET / HTTP/1.1\r\nHost: a.test\r\nCookie: idx=1; {cookie}\r\n\r\n");
    for _ in 0..3 {
        let next = ingress.ask(&request).await;
        assert_eq!((header(&next, "backend"), header(&next, "set-cookie")), (Some("0"), None));
    }
    ingress.client.apply(&table(vec![sticky(&both[1..])])).await.unwrap();
    let moved = ingress.ask(&request).await;
    assert_eq!(header(&moved, "backend"), Some("1"));
    assert!(!header(&moved, "set-cookie").unwrap().contains(cookie));
}

#[tokio::test]
async fn a_redirected_upload_over_http2_is_reset_only_after_its_response() {
    let ingress = TestIngress::serving(vec![HttpRoute { redirect_to_https: true, ..route(&[]) }]).await;
    let mut client = http2_client(ingress.send("").await).await;
    let (feed, response) = open_call(&mut client).await;
    assert_eq!(response.status(), 308);
    // An immediate reset would arrive before this response.
    let _next = open_call(&mut client).await;
    assert!(!feed.is_closed());
    eventually(async || feed.is_closed()).await;
}

#[tokio::test]
async fn plain_http_is_redirected_except_for_challenges() {
    let mut table = table(vec![HttpRoute { redirect_to_https: true, ..route(&[]) }]);
    table.challenges.insert("token".into(), "token.key".into());
    let ingress = TestIngress::with(&table, |_| {}).await;
    let response = ingress.get("/x?y").await;
    assert_eq!((status(&response), header(&response, "location")), (301, Some("https://a.test/x?y")));
    assert_eq!(status(&ingress.ask(POST).await), 308);
    assert!(ingress.get("/.well-known/acme-challenge/token").await.ends_with("\r\n\r\ntoken.key"));
    assert_eq!(status(&ingress.get("/.well-known/acme-challenge/other").await), 301);
}

#[tokio::test]
async fn certificates_are_chosen_by_name_and_swapped_without_a_cut() {
    let ((old, old_root), (new, new_root)) = (certificate("a.test"), certificate("a.test"));
    let (wild, wild_root) = certificate("*.b.test");
    let mismatched = PemCertificate { key: wild.key.clone(), ..old.clone() };
    let mut table =
        table(vec![HttpRoute { hsts: true, redirect_to_https: true, ..route(&[mirror("a").await]) }]);
    table.certificates =
        [("a.test".into(), old), ("*.b.test".into(), wild), ("bad".into(), mismatched)].into();
    let ingress = TestIngress::with(&table, |_| {}).await;
    assert!(
        matches!(&ingress.status.problems[..], [IngressProblem::Certificate { name, .. }] if name == "bad")
    );
    ingress.tls("x.b.test", &wild_root, "h2").await.unwrap();
    let mut before = ingress.tls("a.test", &old_root, "http/1.1").await.unwrap();

    table.certificates.insert("a.test".into(), new);
    ingress.client.apply(&table).await.unwrap();
    assert!(ingress.tls("a.test", &old_root, "h2").await.is_err());
    before.write_all(get("/").as_bytes()).await.unwrap();
    let response = read_message(&mut before).await;
    assert_eq!(header(&response, "saw-x-forwarded-proto"), Some("https"));
    assert_eq!(header(&response, "strict-transport-security"), Some("max-age=15768000"));

    let mut after = http2_client(ingress.tls("a.test", &new_root, "h2").await.unwrap()).await;
    let content = Bytes::from(vec![7; 3 << 20]);
    let request = Request::post("https://a.test/").header("cookie", "a=1").header("cookie", "b=2");
    let response =
        after.send_request(request.body(Either::Right(Full::new(content.clone()))).unwrap()).await.unwrap();
    assert_eq!(response.headers()["saw-cookie"], "a=1; b=2");
    assert_eq!(response.headers()["saw-host"], "a.test");
    assert!(response.collect().await.unwrap().to_bytes() == content);
}

#[tokio::test]
async fn requests_are_counted_by_app_and_logged() {
    let backend = mirror("a").await;
    let table = table(vec![route(&[backend]), HttpRoute { path: "/empty".into(), ..route(&[]) }]);
    let ingress = TestIngress::with(&table, |options| options.access_log = true).await;
    ingress.get("/x?secret").await;
    ingress.client.apply(&table).await.unwrap();
    ingress.get("/empty").await;
    ingress.ask("GET / HTTP/1.1\r\nHost: other\r\n\r\n").await;
    let traffic = ingress.client.traffic().await.unwrap();
    let app = &traffic["/app"];
    assert_eq!((app.responses, app.errors, app.latency_buckets.iter().sum()), ([0, 1, 0, 0, 1], 1, 2u64));
    assert_eq!(traffic[""].requests(), 1);

    ingress.client.stop().await.unwrap();
    ingress.process.await.unwrap().unwrap();
    let log = std::fs::read_to_string(ingress.options.dir.join("access.log")).unwrap();
    let lines: Vec<serde_json::Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(
        lines.iter().map(|line| line["status"].as_u64().unwrap()).collect::<Vec<_>>(),
        [200, 503, 503]
    );
    assert_eq!(
        ["path", "app", "backend"].map(|key| lines[0][key].as_str().unwrap()),
        ["/x", "/app", &backend.to_string()]
    );
}
