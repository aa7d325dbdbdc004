//! The rules of routes, maintenance and error pages.

use std::io::Write;
use std::net::IpAddr;
use std::time::Instant;

use routes::{PageKind, RateLimit};
use serde_json::{Value, json};
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;

use super::*;
use crate::limits::RATE_CLIENTS_MAX;
use crate::rules::rate_limit::RateLimiter;

/// Hashes of `open sesame`, from libxcrypt and OpenSSL.
const USERS: &str = "# staff\r
sha:{SHA}W8r/fyL/UzygmbNAjq2HbA67qac=:a comment\r
apr:$apr1$abcdefgh$T64oOxnD8c28.dQa.2Lty1
md5:$1$abcdefgh$9qMkHazuSy1Q8myEum7yb/
five:$5$saltsalt$yrhPKxCqiWcCE9h0g86j6Ugz7SDFdFm.BjU.d8RaQnC
six:$6$rounds=1000$salt$c/rx876elUtSjHtqzbR4t4bBD/c0LZyMkaP8WcR76l0qH4uuR/u2OObFJW77Apnmy6G3yYLi4kU2yXpy3CXj60
bcrypt:$2y$04$abcdefghijklmnopqrstuu/LVz6MZlItEy42I2juLihZ66HnQx/cy";

fn ruled(backend: SocketAddr, rules: Value) -> HttpRoute {
    HttpRoute { rules: serde_json::from_value(rules).unwrap(), ..route(&[backend]) }
}

fn get_with(headers: &str) -> String {
    format!("GET / HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n\r\n")
}

fn login(credentials: &str) -> String {
    get_with(&format!("Authorization: Basic {}", BASE64_STANDARD.encode(credentials)))
}

#[tokio::test]
async fn each_kind_of_hash_takes_only_its_password_until_the_users_are_gone() {
    let backend = mirror("a").await;
    let guarded =
        |users| vec![ruled(backend, json!({"basicAuth": {"users": users, "userHeader": "X-User"}}))];
    let ingress = TestIngress::serving(guarded(USERS)).await;
    assert_eq!(header(&ingress.get("/").await, "www-authenticate"), Some("Basic realm=\"Restricted\""));
    for user in ["sha", "apr", "md5", "five", "six", "bcrypt", "bcrypt"] {
        assert_eq!(
            header(&ingress.ask(&login(&format!("{user}:open sesame"))).await, "saw-x-user"),
            Some(user)
        );
        for wrong in [format!("{user}:open"), format!("{user}:"), format!("{user}x:open sesame")] {
            assert_eq!(status(&ingress.ask(&login(&wrong)).await), 401, "{wrong}");
        }
    }
    let problems = ingress.client.apply(&table(guarded("sha:open sesame"))).await.unwrap().problems;
    assert!(problems[0].to_string().contains("line 1 of the secret"), "{problems:?}");
    assert_eq!(status(&ingress.ask(&login("sha:open sesame")).await), 503);
}

#[tokio::test]
async fn an_open_route_is_no_way_to_a_protected_path_or_an_identity_header() {
    let backend = mirror("a").await;
    let rules = json!({"basicAuth": {"users": USERS, "userHeader": "Remote-User"}});
    let admin = HttpRoute { path: "/admin".into(), ..ruled(backend, rules) };
    let ingress = TestIngress::serving(vec![route(&[backend]), admin]).await;
    for (expected, paths) in [
        (
            401,
            &["/admin", "//admin", "/./admin/", "/x/../admin", "/%61dmin", "/x/%2e%2E/admin", "/../admin"][..],
        ),
        (400, &["/ADMIN", "/admin;x", "/admin%2Fx", "/%5cadmin", "/x/..;/admin", "/admin%2f..%2fx"]),
        (200, &["/administration", "/a%2Fb", "/Other;x"]),
    ] {
        for path in paths {
            assert_eq!(status(&ingress.get(path).await), expected, "{path}");
        }
    }
    assert_eq!(header(&ingress.get("/admin/../x?a=/../b").await, "saw-target"), Some("/x?a=/../b"));
    let response = ingress.ask(&get_with("Remote-User: eve\r\nremote_user: eve\r\nREMOTE.USER: eve")).await;
    assert!(status(&response) == 200 && !response.contains("eve"), "{response}");
}

#[tokio::test]
async fn an_authentication_service_that_does_not_answer_lets_nobody_in() {
    let (_socket, closed) = refusing();
    for url in [format!("http://{closed}/"), "http://login/".to_owned()] {
        let ingress =
            TestIngress::serving(vec![ruled(mirror("a").await, json!({"forwardAuth": {"url": url}}))]).await;
        assert_eq!(status(&ingress.get("/").await), 500);
        eventually(async || ingress.client.status().await.unwrap().problems.len() == 1).await;
    }
}

#[test]
fn a_bucket_refills_and_is_shared_by_a_subscriber_and_by_clients_beyond_the_bound() {
    let now = Instant::now();
    let limiter = RateLimiter::new(RateLimit { requests: 2, seconds: 20, burst: 2 }, now);
    let take =
        |client: &str, seconds| limiter.take(client.parse().unwrap(), now + Duration::from_secs(seconds));
    assert_eq!([take("1::1", 0), take("1::2", 0), take("2::1", 0)], [Ok(()); 3]);
    assert_eq!(take("1::3", 1), Err(Duration::from_secs(9)));
    assert!(take("1::1", 10).is_ok() && take("1::1", 10).is_err());
    let later = now + Duration::from_secs(100);
    let clients = (1..RATE_CLIENTS_MAX as u32 + 100).map(|number| IpAddr::V4(number.into()));
    assert_eq!(clients.filter(|client| limiter.take(*client, later).is_ok()).count(), RATE_CLIENTS_MAX + 2);
}

#[tokio::test]
async fn a_rate_limit_outlasts_a_new_table() {
    let rules = json!({"rateLimit": {"requests": 1, "seconds": 9000, "burst": 1}});
    let ingress = TestIngress::serving(vec![ruled(mirror("a").await, rules.clone())]).await;
    assert_eq!(status(&ingress.get("/").await), 200);
    ingress.client.apply(&table(vec![ruled(mirror("b").await, rules)])).await.unwrap();
    let response = ingress.get("/").await;
    assert!(status(&response) == 429 && header(&response, "retry-after").is_some(), "{response}");
}

#[tokio::test]
async fn a_large_body_is_refused_with_or_without_a_length() {
    let (listener, address) = scripted().await;
    let ingress = TestIngress::serving(vec![ruled(address, json!({"maxBodyBytes": 4}))]).await;
    let _client = ingress.send(POST).await;
    assert!(next_request(&listener).await.1.ends_with("body"));
    for rest in ["Content-Length: 5\r\n\r\n", "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n"] {
        assert_eq!(status(&ingress.ask(&format!("POST / HTTP/1.1\r\nHost: a.test\r\n{rest}")).await), 413);
    }
}

#[tokio::test]
async fn a_compressed_response_streams_and_an_event_stream_stays_plain() {
    for (media, is_packed) in [("text/html", true), ("text/event-stream", false), ("image/png", false)] {
        let rules = json!({"compress": true, "responseHeaders": {"content-type": media, "etag": "\"1\""}});
        let ingress = TestIngress::serving(vec![ruled(mirror("a").await, rules)]).await;
        let (feed, body) = mpsc::channel(1);
        let request = Request::post("http://a.test/").header("accept-encoding", "br, gzip;q=0.5");
        let mut client = http2_client(ingress.send("").await).await;
        let mut response =
            client.send_request(request.body(Either::Left(FedBody(body))).unwrap()).await.unwrap();
        if !is_packed {
            assert_echoes(&feed, &mut response, "first").await;
            continue;
        }
        assert_eq!(response.headers()["etag"], "W/\"1\"");
        feed.send(Frame::data("first".into())).await.unwrap();
        let mut decoder = flate2::write::GzDecoder::new(Vec::new());
        while decoder.get_ref().is_empty() {
            decoder.write_all(response.frame().await.unwrap().unwrap().data_ref().unwrap()).unwrap();
            decoder.flush().unwrap();
        }
        drop(feed);
        decoder.write_all(&response.collect().await.unwrap().to_bytes()).unwrap();
        assert_eq!(decoder.finish().unwrap(), b"first");
    }
}

#[tokio::test]
async fn an_https_backend_carries_a_tunnel_and_is_verified_if_there_are_roots() {
    let (pem, der) = certificate("127.0.0.1");
    let config = ServerConfig::builder_with_provider(crate::backend::tls::crypto_provider());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config =
        config.with_single_cert(vec![der], PrivateKeyDer::from_pem_slice(pem.key.as_bytes()).unwrap());
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
    let (listener, address) = scripted().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            read_message(&mut stream).await;
            stream
                .write_all(b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nhello")
                .await
                .unwrap();
            stream.shutdown().await.unwrap();
        }
    });
    let foreign = certificate("127.0.0.1").0.chain;
    for (backend_ca, expected, end) in
        [(None, 101, "hello"), (Some(pem.chain), 101, "hello"), (Some(foreign), 503, "</html>")]
    {
        let ingress =
            TestIngress::serving(vec![HttpRoute { backend_ca, ..ruled(address, json!({"https": true})) }])
                .await;
        let mut client = ingress.send(&get_with("Connection: upgrade\r\nUpgrade: websocket")).await;
        assert_eq!(status(&read_through(&mut client, end).await), expected);
    }
}

#[tokio::test]
async fn the_innermost_page_is_shown_and_the_usual_one_names_no_cause() {
    let at = |app: &str| HttpRoute { app: app.into(), path: app.into(), ..route(&[]) };
    let mut table = table(vec![at("/a/web"), at("/a/db"), at("/ab")]);
    table.pages = [("/a", "{{status}} {{title}}"), ("/a/db", "own")]
        .map(|(id, html)| (PageKind::Error.key(id), html.into()))
        .into();
    let ingress = TestIngress::with(&table, |_| {}).await;
    let page = async |path| ingress.get(path).await.split_once("\r\n\r\n").unwrap().1.to_owned();
    assert_eq!([page("/a/web").await, page("/a/db").await], ["503 Service Unavailable", "own"]);
    assert!(page("/ab").await.starts_with("<!doctype html>"));
    let without_id = async |path| page(path).await.split_once(", request ").unwrap().0.to_owned();
    assert_eq!(without_id("/ab").await, without_id("/unrouted").await);
}

#[tokio::test]
async fn only_a_preflight_needs_no_password_and_only_with_a_rule_for_it() {
    const ALLOWED: &str = "access-control-allow-origin";
    let backend = mirror("a").await;
    let asking = get_with("Origin: http://b\r\nAccess-Control-Request-Method: PUT\r\nX-User: eve");
    for (mut rules, expected) in [
        (json!({}), (401, None, None)),
        (json!({"cors": {ALLOWED: "http://a,http://b"}}), (200, Some("http://b"), None)),
        (json!({"cors": {ALLOWED: "http://a"}}), (200, None, None)),
        (json!({"openPreflights": true}), (200, None, Some("/"))),
    ] {
        rules["basicAuth"] = json!({"users": USERS, "userHeader": "X-User"});
        let ingress = TestIngress::serving(vec![ruled(backend, rules)]).await;
        let answer = ingress.ask(&asking.replace("GET", "OPTIONS")).await;
        assert_eq!((status(&answer), header(&answer, ALLOWED), header(&answer, "saw-target")), expected);
        assert_eq!(header(&answer, "saw-x-user"), None);
        for other in [&asking, &get_with("Origin: http://b").replace("GET", "OPTIONS")] {
            assert_eq!(status(&ingress.ask(other).await), 401);
        }
        let answer =
            ingress.ask(&login("sha:open sesame").replace("Host:", "Origin: http://b\r\nHost:")).await;
        assert_eq!((status(&answer), header(&answer, ALLOWED)), (200, expected.1));
    }
}
