//! Tests of probes against real sockets with prepared answers.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::{ServerConfig, SupportedProtocolVersion, version};

use super::*;
use crate::core::tests::task;
use crate::options::HollowOptions;
use crate::runtimes::hollow::HollowRuntime;

/// Starts a server that answers every request with `answer` and closes the connection; with `None` it never
/// answers.
async fn server(answer: Option<&'static str>, tls: Option<TlsAcceptor>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let tls = tls.clone();
            tokio::spawn(async move {
                match tls {
                    Some(tls) => respond(tls.accept(stream).await.unwrap(), answer).await,
                    None => respond(stream, answer).await,
                }
            });
        }
    });
    address
}

async fn respond(mut stream: impl AsyncRead + AsyncWrite + Unpin, answer: Option<&'static str>) {
    let mut request = [0; 1024];
    let read = stream.read(&mut request).await.unwrap();
    let request = String::from_utf8_lossy(&request[..read]).into_owned();
    let is_tls_handshake = request.starts_with('\x16');
    assert!(is_tls_handshake || request.starts_with("GET /health?x=1 HTTP/1.1\r\n"), "{request}");
    let Some(answer) = answer else { return std::future::pending().await };
    drop(stream.write_all(answer.as_bytes()).await);
    drop(stream.shutdown().await);
}

/// The server's end of TLS, with a self-signed certificate for another name than the one that checks use.
fn tls_acceptor(version: &'static SupportedProtocolVersion) -> TlsAcceptor {
    let certified = rcgen::generate_simple_self_signed(vec!["web.example".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(identity::tls::crypto_provider())
        .with_protocol_versions(&[version])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key.into())
        .unwrap();
    TlsAcceptor::from(Arc::new(config))
}

fn http(target: SocketAddr) -> HttpProbe {
    let (path, codes) = ("/health?x=1".to_owned(), Vec::new());
    HttpProbe {
        scheme: HttpScheme::Http,
        target,
        path,
        route_hosts: Vec::new(),
        codes,
        ignore_1xx: false,
        keep_body: false,
    }
}

fn https(target: SocketAddr) -> HttpProbe {
    HttpProbe { scheme: HttpScheme::Https, ..http(target) }
}

fn spec(probe: ProbeAction) -> ProbeSpec {
    ProbeSpec {
        key: CheckKey::Health(0),
        initial_delay: Duration::ZERO,
        start_period: Duration::ZERO,
        probes_early: false,
        interval: Duration::from_millis(5),
        // A busy machine does not reach it.
        timeout: Duration::from_secs(30),
        forwarded_to: None,
        if_refused: None,
        shared_port: None,
        action: probe,
    }
}

async fn probed(probe: ProbeAction) -> ProbeResult {
    super::probe(&spec(probe), &task(1), &HollowRuntime::new(HollowOptions::default())).await
}

async fn get_once(answer: Option<&'static str>, change: impl Fn(&mut HttpProbe)) -> ProbeResult {
    let mut probe = http(server(answer, None).await);
    change(&mut probe);
    probed(ProbeAction::Http(probe)).await
}

fn cause(result: ProbeResult) -> String {
    match result {
        ProbeResult::Failed(cause, _) => cause,
        other => panic!("{other:?} is not a failure"),
    }
}

#[tokio::test]
async fn http_checks_pass_with_a_status_from_200_to_399() {
    for (answer, passes) in [
        ("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n", true),
        ("HTTP/1.1 204 No Content\r\n\r\n", true),
        ("HTTP/1.1 302 Found\r\nlocation: http://192.0.2.1/\r\ncontent-length: 0\r\n\r\n", true),
        ("HTTP/1.1 399 X\r\ncontent-length: 0\r\n\r\n", true),
        ("HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n", false),
        ("HTTP/1.1 500 X\r\ncontent-length: 0\r\n\r\n", false),
        ("HTTP/1.0 200 OK\r\n\r\n", true),
        ("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n", true),
        ("SSH-2.0-OpenSSH\r\n", false),
        ("", false),
    ] {
        let result = get_once(Some(answer), |_| {}).await;
        assert_eq!(result == ProbeResult::Passed(None), passes, "{answer}: {result:?}");
    }
}

#[tokio::test]
async fn informational_responses_are_ignored_with_ignore_http_1xx() {
    let only_100 = Some("HTTP/1.1 100 Continue\r\n\r\n");
    assert_eq!(get_once(only_100, |probe| probe.ignore_1xx = true).await, ProbeResult::Ignored);
    assert_eq!(
        cause(get_once(only_100, |_| {}).await),
        "the server answered only with the informational status 100 Continue"
    );
    let switching = Some("HTTP/1.1 101 Switching Protocols\r\nupgrade: x\r\nconnection: upgrade\r\n\r\n");
    assert_eq!(get_once(switching, |probe| probe.ignore_1xx = true).await, ProbeResult::Ignored);
}

#[tokio::test]
async fn readiness_checks_compare_the_status_and_keep_the_body() {
    let busy = Some("HTTP/1.1 503 Busy\r\ncontent-type: text/x\r\ncontent-length: 5\r\n\r\nwait!");
    let keep = |codes: &'static [u16]| {
        move |probe: &mut HttpProbe| {
            probe.keep_body = true;
            probe.codes = codes.to_vec();
        }
    };
    let body = Some(ProbeResponse { status: 503, content_type: "text/x".into(), body: "wait!".into() });
    assert_eq!(get_once(busy, keep(&[503])).await, ProbeResult::Passed(body.clone()));
    let ProbeResult::Failed(cause, response) = get_once(busy, keep(&[200])).await else {
        panic!("it passes")
    };
    assert!(cause.starts_with("HTTP status 503 Service Unavailable from http://127.0.0.1:"), "{cause}");
    assert_eq!(response, body);
    let huge = Some("HTTP/1.1 200 OK\r\ncontent-length: 99999999999\r\n\r\nx");
    let ProbeResult::Passed(Some(response)) = get_once(huge, keep(&[200])).await else { panic!("not read") };
    assert!(response.body.starts_with("(body not read"), "{}", response.body);
}

#[tokio::test]
async fn https_checks_evaluate_the_response_and_accept_any_certificate() {
    for version in [&version::TLS12, &version::TLS13] {
        let ready = Some("HTTP/1.1 200 OK\r\ncontent-type: text/x\r\ncontent-length: 5\r\n\r\nready");
        let mut probe = https(server(ready, Some(tls_acceptor(version))).await);
        probe.keep_body = true;
        let body = ProbeResponse { status: 200, content_type: "text/x".into(), body: "ready".into() };
        assert_eq!(probed(ProbeAction::Http(probe)).await, ProbeResult::Passed(Some(body)));
        let busy = Some("HTTP/1.1 503 Busy\r\ncontent-length: 0\r\n\r\n");
        let target = server(busy, Some(tls_acceptor(version))).await;
        let expected = format!("HTTP status 503 Service Unavailable from https://{target}/health?x=1");
        assert_eq!(cause(probed(ProbeAction::Http(https(target))).await), expected);
    }
}

#[tokio::test]
async fn https_checks_of_a_server_without_tls_say_so() {
    for (answer, expected) in [
        ("HTTP/1.1 400 Bad Request\r\n\r\n", "the server does not speak TLS"),
        ("", "the server closed the connection during the TLS handshake; it may not speak TLS"),
    ] {
        let target = server(Some(answer), None).await;
        let result = probed(ProbeAction::Http(https(target))).await;
        assert_eq!(cause(result), format!("{target}: {expected}"));
    }
}

/// Returns an address at which nothing listens, and the socket that keeps it from other programs.
fn closed_address() -> (SocketAddr, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    (socket.local_addr().unwrap(), socket)
}

#[tokio::test]
async fn checks_of_silent_and_closed_ports_fail_in_time() {
    let (begun, silent) = (Instant::now(), server(None, None).await);
    for probe in [http(silent), https(silent)] {
        let spec = ProbeSpec { timeout: Duration::from_millis(300), ..spec(ProbeAction::Http(probe)) };
        let result = super::probe(&spec, &task(1), &HollowRuntime::new(HollowOptions::default())).await;
        assert_eq!(cause(result), "no answer within 0 s");
    }
    assert!(begun.elapsed() < Duration::from_secs(5));
    let (closed, _reserved) = closed_address();
    assert_eq!(cause(probed(ProbeAction::Connect(closed)).await), format!("{closed}: connection refused"));
    for (action, expected) in [
        (ProbeAction::Connect(closed), "wrong port"),
        (ProbeAction::Http(http(closed)), "wrong port"),
        (ProbeAction::Impossible("no port".to_owned()), "no port"),
    ] {
        let spec = ProbeSpec { if_refused: Some("wrong port".to_owned()), ..spec(action) };
        let result = super::probe(&spec, &task(1), &HollowRuntime::new(HollowOptions::default())).await;
        assert_eq!(cause(result), expected);
    }
    let mut http = http(closed);
    http.keep_body = true;
    let ProbeResult::Failed(_, Some(response)) = probed(ProbeAction::Http(http)).await else {
        panic!("no response")
    };
    assert!(response.status == 504 && response.body.starts_with("Marathon could not query http://127"));
}

#[test]
fn a_check_that_the_machine_cannot_run_has_not_failed() {
    let target = SocketAddr::from(([127, 0, 0, 1], 80));
    for (number, is_of_machine) in [
        (libc::EADDRNOTAVAIL, true),
        (libc::EMFILE, true),
        (libc::ENOBUFS, true),
        (libc::EAGAIN, true),
        (libc::ECONNREFUSED, false),
    ] {
        let error = connect_error(target, &io::Error::from_raw_os_error(number));
        assert_eq!(matches!(error, ProbeError::NotRun(_)), is_of_machine, "{error:?}");
    }
}

/// Docker's proxy takes a connection before it knows whether the container does, and then closes it.
#[tokio::test]
async fn a_closed_connection_has_one_text_and_names_a_wrong_container_port() {
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = proxy.local_addr().unwrap();
    tokio::spawn(async move { while proxy.accept().await.is_ok() {} });
    let (closed, _reserved) = closed_address();
    let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let runtime = HollowRuntime::new(HollowOptions::default());
    let probed = async |action: ProbeAction, forwarded_to: SocketAddr| {
        let forwarded_to = Some(ContainerPort { address: forwarded_to, is_left_open: false });
        let spec = ProbeSpec { forwarded_to, ..spec(action) };
        super::probe(&spec, &task(1), &runtime).await
    };
    let without_answer = format!("{target}: the server closed the connection without an answer");
    for _ in 0..20 {
        let result = probed(ProbeAction::Http(http(target)), open.local_addr().unwrap()).await;
        assert_eq!(cause(result), without_answer);
    }
    let expected =
        format!("nothing in the container listens on containerPort {}, or not yet: ", closed.port());
    for action in [ProbeAction::Http(http(target)), ProbeAction::Connect(target)] {
        let cause = cause(probed(action, closed).await);
        assert!(cause.starts_with(&expected), "{cause}");
    }
    let chosen = not_listening(ContainerPort { address: closed, is_left_open: true });
    assert!(chosen.contains("the masters chose this number"), "{chosen}");
    let listens = probed(ProbeAction::Connect(target), open.local_addr().unwrap()).await;
    assert_eq!(listens, ProbeResult::Passed(None));
}

#[tokio::test]
async fn each_kind_of_probe_has_its_result() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    assert_eq!(probed(ProbeAction::Connect(listener.local_addr().unwrap())).await, ProbeResult::Passed(None));
    assert_eq!(cause(probed(ProbeAction::Impossible("no port".into())).await), "no port");
    let simulated = "the task is simulated and runs no commands";
    assert_eq!(cause(probed(ProbeAction::Command(vec!["true".into()])).await), simulated);
    assert_eq!(probed(ProbeAction::AlwaysPasses).await, ProbeResult::Passed(None));
}

#[tokio::test]
async fn health_checks_repeat_and_readiness_checks_end_once_passed() {
    for (key, expected) in [(CheckKey::Health(0), 4), (CheckKey::Readiness(0), 1)] {
        let check = ProbeSpec { key, ..spec(ProbeAction::AlwaysPasses) };
        let results = AtomicUsize::new(0);
        let runtime = Arc::new(HollowRuntime::new(HollowOptions::default()));
        let limit = Arc::new(Semaphore::new(1));
        let running = run(check, task(1), runtime, limit, |_, _| {
            let go_on = results.fetch_add(1, Ordering::SeqCst) + 1 < 4;
            async move { go_on }
        });
        tokio::time::timeout(Duration::from_secs(10), running).await.expect("it ends");
        assert_eq!(results.load(Ordering::SeqCst), expected);
    }
}

/// With the default interval its deployment would wait for a minute.
#[tokio::test]
async fn a_task_that_starts_slowly_passes_its_check_before_the_interval_is_over() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let (hour, action) = (Duration::from_secs(3600), ProbeAction::Connect(socket.local_addr().unwrap()));
    let check = ProbeSpec { interval: hour, start_period: hour, ..spec(action) };
    let (mut socket, mut listeners, mut passed) = (Some(socket), Vec::new(), Vec::new());
    let runtime = Arc::new(HollowRuntime::new(HollowOptions::default()));
    let running = run(check, task(1), runtime, Arc::new(Semaphore::new(1)), |_, result| {
        listeners.extend(socket.take().map(|socket| socket.listen(1).unwrap()));
        passed.push(matches!(result, ProbeResult::Passed(_)));
        std::future::ready(passed.len() < 2)
    });
    tokio::time::timeout(Duration::from_secs(60), running).await.expect("it ends");
    assert_eq!(passed, [false, true]);
}

#[tokio::test(start_paused = true)]
async fn further_probes_of_a_starting_task_are_no_further_failures() {
    let (interval, start_period) = (Duration::from_secs(60), Duration::from_secs(100));
    let check = ProbeSpec { interval, start_period, ..spec(ProbeAction::Impossible("no port".into())) };
    let (begun, mut seconds) = (tokio::time::Instant::now(), Vec::new());
    let runtime = Arc::new(HollowRuntime::new(HollowOptions::default()));
    let running = run(check, task(1), runtime, Arc::new(Semaphore::new(1)), |_, _| {
        seconds.push(begun.elapsed().as_secs());
        std::future::ready(seconds.len() < 4)
    });
    running.await;
    assert_eq!(seconds, [0, 60, 120, 180]);
}

#[tokio::test]
async fn a_task_that_listens_is_found_before_its_first_regular_check_even_without_a_grace_period() {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let (hour, action) = (Duration::from_secs(3600), ProbeAction::Connect(socket.local_addr().unwrap()));
    let check = ProbeSpec { initial_delay: hour, interval: hour, probes_early: true, ..spec(action) };
    let runtime = Arc::new(HollowRuntime::new(HollowOptions::default()));

    let mut results = Vec::new();
    let running = run(check, task(1), runtime, Arc::new(Semaphore::new(1)), |_, result| {
        results.push(result);
        std::future::ready(false)
    });
    let listening = async {
        tokio::time::sleep(3 * START_PAUSE_MIN).await;
        socket.listen(1).unwrap()
    };
    let (ended, _listener) = tokio::join!(tokio::time::timeout(Duration::from_secs(60), running), listening);

    ended.expect("it ends");
    assert!(matches!(results[..], [ProbeResult::Passed(_)]), "{results:?}");
}

#[test]
fn a_command_is_repeated_more_slowly_than_a_request_while_a_task_starts() {
    let pauses = |action: ProbeAction| {
        [0, 1, 3, 600].map(|seconds| start_pause(&action, Duration::from_secs(seconds)).as_millis())
    };
    assert_eq!(pauses(ProbeAction::Connect("127.0.0.1:1".parse().unwrap())), [20, 100, 300, 5_000]);
    assert_eq!(pauses(ProbeAction::Command(Vec::new())), [250, 1_000, 3_000, 5_000]);
}

/// Returns a probe of a server with one status for `shop.test` and another for all other hosts. 0 closes the connection.
async fn virtual_host(own: u16, others: u16) -> HttpProbe {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let probe = http(listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = [0; 1024];
            let read = stream.read(&mut request).await.unwrap();
            let is_own = String::from_utf8_lossy(&request[..read]).contains("host: shop.test\r\n");
            let status = if is_own { own } else { others };
            if status != 0 {
                stream.write_all(format!("HTTP/1.0 {status} X\r\n\r\n").as_bytes()).await.unwrap();
            }
        }
    });
    HttpProbe { route_hosts: vec!["old.test".to_owned(), "shop.test".to_owned()], ..probe }
}

#[tokio::test]
async fn an_app_that_rejects_its_address_is_asked_for_the_hosts_of_its_routes() {
    for (own, others, passes) in [
        (200, 400, true),
        (200, 403, true),
        (200, 404, true),
        (200, 0, true),
        (500, 200, true),
        (503, 400, false),
        (301, 503, false),
    ] {
        let result = probed(ProbeAction::Http(virtual_host(own, others).await)).await;
        assert_eq!(result == ProbeResult::Passed(None), passes, "{own}, {others}: {result:?}");
    }
}

#[tokio::test]
async fn a_check_keeps_the_host_with_which_it_has_passed() {
    for (own, others) in [(200, 404), (404, 200)] {
        let mut host = None;
        assert_eq!(
            get(&virtual_host(own, others).await, &mut host).await.unwrap(),
            ProbeResult::Passed(None)
        );
        assert!(
            cause(get(&virtual_host(others, own).await, &mut host).await.unwrap()).contains("status 404")
        );
    }
}

#[tokio::test]
async fn statuses_400_and_403_point_at_the_host_header() {
    for (status, has_hint) in [(400, true), (403, true), (500, false)] {
        let routed = virtual_host(status, status).await;
        for probe in [http(routed.target), routed] {
            let cause = cause(probed(ProbeAction::Http(probe)).await);
            assert_eq!(cause.contains("Host header"), has_hint, "{cause}");
        }
    }
}
