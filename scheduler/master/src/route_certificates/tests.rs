//! Certificates from the local CA and from secrets on their way to a table, and what an authority's errors mean.

use std::sync::Arc;
use std::time::Duration;

use base::time::Timestamp;
use identity::key_file::to_pem;
use identity::proxy::ProxySettings;
use identity::public_tls::roots_from_pem;
use identity::server_pem::ServerPem;
use identity::{CertificateAuthority, ClusterKey, NodeKey, ServerConfig};
use instant_acme::{Account, NewAccount};
use routes::RoutingTable;
use serde_json::{Value, json};
use state::testing::cluster::{TestState, app};
use state::{
    AccessCommand, AcmeSettings, CertificateCommand, CertificateFault, Command, RoutingScope, SecretRecord,
    State, secret_purpose,
};
use system::clock;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

use super::https::AuthorityClient;
use super::order::{OrderError, wait_as_asked};
use super::service::plan_round;
use super::{add_to_table, check_settings, https, local_ca_pem};
use crate::backup::without_keys;
use crate::context::MasterContext;
use crate::context::options::MasterOptions;

const HOST: &str = "shop.example.com";
const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

fn master_with_keys() -> Arc<MasterContext> {
    let (cluster, _) = MasterContext::new(MasterOptions::on_free_ports("m1"));
    cluster.tls.create().unwrap();
    cluster
}

fn with_route(route: Value) -> TestState {
    let mut test = TestState::new(0);
    test.at = NOW.millis();
    test.deploy(vec![app("/shop/web", json!({"routes": [route]}))]);
    test
}

/// Does what the leader would, and returns the table.
fn settle(cluster: &MasterContext, test: &mut TestState) -> RoutingTable {
    for _ in 0..4 {
        for command in plan_round(cluster, &test.state, NOW).commands {
            test.run(Command::Certificates(command));
        }
    }
    let round = plan_round(cluster, &test.state, NOW);
    assert!(round.commands.is_empty() && round.error.is_none(), "{round:?}");
    let mut table = test.state.routing_table(RoutingScope::Declared, &|_| false);
    add_to_table(&mut table, cluster, &test.state);
    table
}

fn settings(email: &str, directory: &str, ca: Option<&str>) -> AcmeSettings {
    AcmeSettings {
        email: email.to_owned(),
        directory: directory.to_owned(),
        ca: ca.map(str::to_owned),
        ..AcmeSettings::default()
    }
}

#[test]
fn a_backup_has_the_certificates_and_opens_only_with_the_cluster_key() {
    let (cluster, mut test) = (master_with_keys(), with_route(json!({"host": HOST})));
    let served = settle(&cluster, &mut test).certificates[HOST].clone();
    assert!(ServerPem::read(format!("{}{}", served.chain, served.key).as_bytes(), HOST, NOW).is_ok());
    let (local_ca, chunks) =
        (local_ca_pem(&test.state), Vec::from_iter(without_keys(&test.state).snapshot()));
    let line = served.key.lines().nth(2).unwrap().as_bytes();
    assert!(!chunks.concat().windows(line.len()).any(|part| part == line), "the key is in the backup");

    test.state = State::restore(&chunks).unwrap();
    assert_eq!(settle(&cluster, &mut test).certificates[HOST], served);
    assert_ne!(settle(&master_with_keys(), &mut test).certificates[HOST], served);
    assert_ne!(local_ca_pem(&test.state), local_ca);
}

#[test]
fn a_cluster_without_a_ca_has_local_certificates_and_no_acme() {
    let (cluster, _receivers) = MasterContext::new(MasterOptions::on_free_ports("m1"));
    assert!(settle(&cluster, &mut with_route(json!({"host": HOST}))).certificates.contains_key(HOST));
    let refusal = check_settings(&cluster, &settings("a@example.com", "https://acme.test/dir", None));
    assert!(refusal.unwrap_err().contains("ca init"));
}

#[test]
fn a_secret_is_served_until_a_good_value_replaces_it_and_nothing_is_ordered() {
    let (cluster, mut test) =
        (master_with_keys(), with_route(json!({"host": HOST, "certificate": "shop/TLS"})));
    let acme = settings("a@example.com", "https://acme.test/dir", None);
    test.run(Command::Certificates(CertificateCommand::SetAcme(Some(acme))));
    let fault = |test: &TestState| test.state.certificates.hosts[HOST].failure.clone().map(|it| it.fault);
    assert!(settle(&cluster, &mut test).certificates.contains_key(HOST), "the local CA stands in");
    assert_eq!(fault(&test), Some(CertificateFault::NoSecret { name: "shop/TLS".to_owned() }));

    let put = |test: &mut TestState, host: &str| {
        let (own, key) =
            (CertificateAuthority::generate(&ClusterKey::generate()).unwrap(), NodeKey::generate());
        let chain = to_pem("CERTIFICATE", &own.issue_for_host(&key, host, NOW).unwrap());
        let text = format!("{chain}{}", to_pem("PRIVATE KEY", &key.to_pkcs8()));
        let sealed = cluster.tls.cluster_key().unwrap().seal(&secret_purpose("shop/TLS"), text.as_bytes());
        let secret = SecretRecord { sealed, changed_at: NOW, ..Default::default() };
        test.advance(1);
        test.run(Command::Access(AccessCommand::PutSecret { name: "shop/TLS".into(), secret }));
        chain
    };
    let good = put(&mut test, HOST);
    assert_eq!(settle(&cluster, &mut test).certificates[HOST].chain, good);
    assert_eq!(fault(&test), None);
    put(&mut test, "blog.example.com");
    assert_eq!(settle(&cluster, &mut test).certificates[HOST].chain, good);
    assert!(matches!(fault(&test), Some(CertificateFault::BadSecret { .. })));
    assert!(plan_round(&cluster, &test.state, NOW).due.is_empty());
}

#[test]
fn malformed_settings_are_refused() {
    let (cluster, url) = (master_with_keys(), "https://acme.test/dir");
    assert_eq!(check_settings(&cluster, &settings("a@example.com", url, None)), Ok(()));
    for (bad, word) in [
        (settings("nobody", url, None), "email"),
        (settings("a@example.com,b@example.com", url, None), "email"),
        (settings("a@example.com", "http://acme.test/dir", None), "directory"),
        (settings("a@example.com", "https://user:password@acme.test/dir", None), "directory"),
        (settings("a@example.com", url, Some("no PEM")), "CA"),
    ] {
        assert!(check_settings(&cluster, &bad).unwrap_err().contains(word), "{bad:?}");
    }
}

#[test]
fn a_rate_limit_ends_when_the_authority_says_and_its_text_is_bounded() {
    let until = https::retry_time("120", NOW);
    assert_eq!(until, Some(NOW.plus_seconds(120)));
    assert_eq!(https::retry_time(&NOW.to_http_date().unwrap(), Timestamp::default()), Some(NOW));
    let problem = json!({"type": "urn:ietf:params:acme:error:rateLimited", "detail": "a\n".repeat(5000)});
    let error = OrderError::Acme(instant_acme::Error::Api(serde_json::from_value(problem).unwrap()));
    assert_eq!(error.into_fault(until), CertificateFault::RateLimited { detail: "a ".repeat(512), until });
}

async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(head).unwrap().to_ascii_lowercase()
}

/// Tries to create an account at an authority that gives this answer, and that only a proxy reaches.
async fn fail_behind_proxy(answer: &str) -> (OrderError, AuthorityClient) {
    let (ca, key) = (CertificateAuthority::generate(&ClusterKey::generate()).unwrap(), NodeKey::generate());
    let certificate = ca.issue_for_host(&key, "acme.invalid", clock::now()).unwrap();
    let config = ServerConfig::builder_with_provider(identity::tls::crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.to_vec().into()], key.to_pkcs8().to_vec().try_into().unwrap())
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://ann:x@{}", listener.local_addr().unwrap());
    let answer = format!("HTTP/1.1 {answer}");
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let head = read_head(&mut stream).await;
        assert!(
            head.starts_with("connect acme.invalid:443 ") && head.contains("proxy-authorization"),
            "{head}"
        );
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        let mut stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await.unwrap();
        assert!(read_head(&mut stream).await.starts_with("get /dir "));
        stream.write_all(answer.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
    });
    let http = AuthorityClient {
        roots: roots_from_pem(&to_pem("CERTIFICATE", &ca.record().certificate)),
        proxies: Arc::new(ProxySettings::read(|name| (name == "HTTPS_PROXY").then(|| url.clone()))),
        retry_after: Arc::default(),
    };
    let new = NewAccount { contact: &[], terms_of_service_agreed: true, only_return_existing: false };
    let builder = Account::builder_with_http(Box::new(http.clone()));
    let created = builder.create(&new, "https://acme.invalid/dir".to_owned(), None).await;
    (created.err().unwrap().into(), http)
}

#[tokio::test]
async fn a_busy_authority_behind_a_proxy_postpones_all_orders() {
    for status in ["503 Service Unavailable", "429 Too Many Requests"] {
        let answer = format!("{status}\r\nRetry-After: 600\r\n\r\n<html>");
        let earliest = clock::now().plus_seconds(600);
        let (error, http) = fail_behind_proxy(&answer).await;
        let until = http.asked_time().filter(|until| *until >= earliest).unwrap();
        let detail = format!("https://acme.invalid/dir: it answered {status}");
        let fault = error.into_fault(Some(until));
        assert_eq!(fault, CertificateFault::Postponed { detail, until, holds_all: true });
    }
    let (error, http) = fail_behind_proxy("503 Service Unavailable\r\n\r\n").await;
    let fault = error.into_fault(http.asked_time());
    assert!(matches!(fault, CertificateFault::Unreachable { .. }), "{fault}");
}

#[tokio::test(start_paused = true)]
async fn polling_waits_as_asked_and_a_long_wait_postpones_only_that_order() {
    let http = AuthorityClient { roots: None, proxies: Arc::default(), retry_after: Arc::default() };
    let ask = |seconds| http.retry_after.store(Some(Arc::new(clock::now().plus_seconds(seconds))));
    let begun = Instant::now();
    ask(80);
    wait_as_asked(&http, Duration::from_secs(2)).await.unwrap();
    assert!(begun.elapsed() > Duration::from_secs(60));
    ask(600);
    let error = OrderError::from(wait_as_asked(&http, Duration::ZERO).await.unwrap_err());
    let fault = error.into_fault(http.asked_time());
    assert!(matches!(fault, CertificateFault::Postponed { holds_all: false, .. }), "{fault}");
}
