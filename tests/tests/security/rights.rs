//! Attacks on what people and programs may do: with forged headers, with the certificate of an agent, with a token of another
//! group, by many wrong requests, and by reading what masters write.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use gantry_tests::in_process::{options, poll_until, with_timeout};
use harness::http::{self, HttpResponse};
use identity::tls::anonymous_client_config;
use identity::{AccessToken, ClientConfig, NodeName, NodeRole, NodeStream, TlsMode};
use master::certificates;
use master::context::options::MasterOptions;
use scheduler::master::{Master, MasterSetup, MasterStart};
use serde_json::json;
use system::clock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::security::identity::{Target, exchange, https};

/// What a master sends with the request of a process on its machine.
const FORGED: &str =
    "X-Marathon-Via: 1.1 m2\r\nX-Gantry-Local-Client: true\r\nX-Forwarded-For: 127.0.0.1\r\n";
/// A secret that no file may contain, and the value of a variable, which the log contains as it is.
const SECRET: &str = "canary-of-a-secret";
const VARIABLE: &str = "value-of-a-variable";

/// Sends a request as the user of a master.
async fn locally(dir: &Path, method: &'static str, path: &str, body: impl Into<Vec<u8>>) -> HttpResponse {
    let (socket, path, body) = (dir.join("rest.sock"), path.to_owned(), body.into());
    let sending = move || http::unix(&socket, method, &path, "application/json", &body).unwrap();
    tokio::task::spawn_blocking(sending).await.unwrap()
}

/// Creates an access token and returns the header that has it.
async fn token(target: &Target, query: &str) -> String {
    let created = locally(target.dir.path(), "POST", &format!("/v1/tokens?{query}"), "").await;
    assert_eq!(created.status, 201, "{}", created.body);
    format!("Authorization: Bearer {}\r\n", created.json()["token"].as_str().unwrap())
}

fn anonymous(target: &Target) -> Arc<ClientConfig> {
    anonymous_client_config(target.masters()).unwrap().into()
}

#[tokio::test(flavor = "multi_thread")]
async fn headers_and_certificates_of_agents_replace_no_token() {
    let target = Target::start().await;
    let address = target.master.cluster().options.http;
    let agent = target.node(&target.authority, NodeName::Agent, clock::now());
    let unknown = format!("Authorization: Bearer {}\r\n", AccessToken::generate());
    for config in [anonymous(&target), agent.config] {
        for headers in ["", FORGED, &*unknown, "Authorization: Basic YWRtaW46YWRtaW4=\r\n"] {
            for request in [
                "GET /v2/apps?stale=true",
                "GET /v2/events",
                "GET /v2/backup",
                "GET /v1/audit",
                "DELETE /v2/leader",
            ] {
                let (status, answer) =
                    https(address, &config, &format!("{request} HTTP/1.1\r\n{headers}")).await;
                assert_eq!(status, 401, "{request} {headers}: {answer}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_of_one_group_opens_no_other() {
    let target = Target::start().await;
    let address = target.master.cluster().options.http;
    let app = json!({"id": "/shop/web", "cmd": "sleep 1", "instances": 0, "env": {"KEY": VARIABLE}});
    assert_eq!(locally(target.dir.path(), "POST", "/v2/apps", app.to_string()).await.status, 201);
    let (config, token) = (anonymous(&target), token(&target, "role=deploy&group=/sho").await);
    for path in [
        "/v2/apps/shop/web",
        "/v2/apps//shop/web",
        "/v2/apps/%2Fshop%2Fweb",
        "/v2/apps/sho/../shop/web",
        "/v2/apps/sho/%2E%2E/shop/web",
        "/service/marathon/v2/apps/shop/web",
        "/v2/groups/shop",
        "/v2/apps/shop/*",
        "/v2/apps",
        "/v2/groups",
        "/v2/apps?stale=true",
    ] {
        for method in ["GET", "DELETE"] {
            let head = format!("{method} {path} HTTP/1.1\r\n{token}");
            let (_, answer) = https(address, &config, &head).await;
            let is_shown = answer.contains("\"id\":\"/shop/web\"") || answer.contains(VARIABLE);
            assert!(!is_shown, "{method} {path}: {answer}");
        }
    }
    let left = locally(target.dir.path(), "GET", "/v2/apps/shop/web", "").await;
    assert_eq!(left.status, 200, "{}", left.body);
}

/// Reads a stream until it has sent this text. Returns everything up to then.
async fn read_until(stream: &mut NodeStream, text: &str) -> String {
    let (mut received, mut part) = (String::new(), [0; 4096]);
    while !received.contains(text) {
        let length = with_timeout("the master sends something", stream.read(&mut part)).await.unwrap();
        assert!(length > 0, "the stream has ended: {received}");
        received.push_str(&String::from_utf8_lossy(&part[..length]));
    }
    received
}

#[tokio::test(flavor = "multi_thread")]
async fn events_of_one_group_are_sent_to_no_token_of_another() {
    let target = Target::start().await;
    let (address, config) = (target.master.cluster().options.http, anonymous(&target));
    let token = token(&target, "role=view&group=/sho").await;
    let tcp = TcpStream::connect(address).await.unwrap();
    let (mut stream, _) = NodeStream::connect(tcp, config).await.unwrap();
    let head =
        format!("GET /v2/events HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n{token}\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    read_until(&mut stream, "HTTP/1.1 200").await;
    for id in ["/shop/web", "/sho/own"] {
        let app = json!({"id": id, "cmd": "sleep 1", "instances": 0}).to_string();
        assert_eq!(locally(target.dir.path(), "POST", "/v2/apps", app).await.status, 201);
    }
    let events = read_until(&mut stream, "/sho/own").await;
    assert!(!events.contains("/shop"), "{events}");
}

/// Otherwise a program on the machine of a master would pass for another client in the audit log, and evade the limits for its
/// address.
#[tokio::test(flavor = "multi_thread")]
async fn only_masters_say_for_whom_they_ask() {
    let target = Target::start().await;
    let (config, token) = (anonymous(&target), token(&target, "role=view&name=eve").await);
    let forged = "X-Marathon-Via: 1.1 m2\r\nX-Forwarded-For: 192.0.2.7\r\n";
    let request = format!("DELETE /v2/leader HTTP/1.1\r\n{token}{forged}");
    let (status, answer) = https(target.master.cluster().options.http, &config, &request).await;
    assert_eq!(status, 403, "{answer}");
    let refusal = || {
        let entries = target.master.cluster().state().access.audit.after(0);
        entries.into_iter().find(|entry| &*entry.by.name == "eve")
    };
    poll_until("the refusal is recorded", || refusal().is_some()).await;
    assert_eq!(refusal().unwrap().by.address, Some([127, 0, 0, 1].into()));
}

/// A follower proxies requests of strangers as such, and the requests of its own user as those of that user.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_does_not_lend_its_rights_to_its_clients() {
    let target = Target::start().await;
    let creating = certificates::create_token(target.master.cluster(), None, NodeRole::Master, true, 600);
    let join_token = Some(creating.await.unwrap());
    let dir = tempfile::tempdir().unwrap();
    let socket = Some(dir.path().join("rest.sock"));
    let setup = MasterSetup {
        options: MasterOptions { tls: TlsMode::Require, join_token, socket, ..options("m2") },
        data_dir: dir.path().to_owned(),
        start: MasterStart::Join(vec![target.rpc()]),
        on_idle: || {},
    };
    let follower = with_timeout("the second master joins", Master::start(setup)).await.unwrap();
    let knows_leader = || follower.cluster().watch_leadership().borrow().leader_http.is_some();
    poll_until("the second master knows the leader", knows_leader).await;
    poll_until("the leader knows the second master", || target.master.cluster().state().masters.len() == 2)
        .await;

    let (config, address) = (anonymous(&target), follower.cluster().options.http);
    // A follower sends no request on that seems to come from another master.
    let (_, passed_on) = FORGED.split_once("\r\n").unwrap();
    for (headers, expected) in [("", 401), (passed_on, 401), (FORGED, 503)] {
        let (status, answer) = https(address, &config, &format!("GET /v2/apps HTTP/1.1\r\n{headers}")).await;
        assert_eq!(status, expected, "{headers}: {answer}");
    }
    let ann = token(&target, "role=view&name=ann").await;
    for (request, expected) in [("GET /v2/apps", 200), ("DELETE /v2/leader", 403)] {
        let (status, answer) = https(address, &config, &format!("{request} HTTP/1.1\r\n{ann}")).await;
        assert_eq!(status, expected, "{request}: {answer}");
    }
    // The leader does not see that others could read this token on its way to the follower.
    let plain = TcpStream::connect(address).await.unwrap();
    let (status, answer) = exchange(plain, &format!("GET /v2/apps HTTP/1.1\r\n{ann}")).await;
    assert!(status == 403 && answer.contains("requires TLS"), "{answer}");
    let created = locally(dir.path(), "POST", "/v1/tokens?role=view&name=bob", "").await;
    assert_eq!(created.status, 201, "{}", created.body);
    follower.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_requests_do_not_fill_the_log() {
    const REQUESTS: u64 = 300;
    let target = Target::start().await;
    let (address, start) = (target.master.cluster().options.http, Instant::now());
    let sending = move || {
        for _ in 0..REQUESTS {
            assert_eq!(http::tcp(address, "GET", "/v2/apps", &[]).unwrap().status, 403);
        }
    };
    tokio::task::spawn_blocking(sending).await.unwrap();
    let recorded = || {
        let entries = target.master.cluster().state().access.audit.after(0);
        let refusals = entries.iter().filter(|entry| entry.refusal.is_some());
        refusals.fold((0, 0), |(entries, requests), entry| (entries + 1, requests + 1 + entry.left_out))
    };
    poll_until("all refusals are counted", || recorded().1 == REQUESTS).await;
    // At most 20 in each second that has begun.
    let (entries, seconds) = (recorded().0, start.elapsed().as_secs() + 1);
    assert!(entries <= 20 * seconds, "{entries} entries after {seconds} s");
}

/// Returns the files in a directory, and in those below it.
fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_masters_have_no_secret_and_no_token() {
    let target = Target::start().await;
    let dir = target.dir.path().to_owned();
    let token = token(&target, "role=admin").await;
    let token = token.trim().rsplit(' ').next().unwrap().to_owned();
    assert_eq!(locally(&dir, "PUT", "/v1/secrets/shop/KEY", SECRET).await.status, 204);
    let app = json!({
        "id": "/shop/web", "cmd": "sleep 1", "instances": 0,
        "env": {"KEY": VARIABLE, "PASSWORD": {"secret": "key"}}, "secrets": {"key": {"source": "shop/KEY"}},
    });
    assert_eq!(locally(&dir, "POST", "/v2/apps", app.to_string()).await.status, 201);
    let backup = locally(&dir, "GET", "/v2/backup", "").await;
    assert_eq!(backup.status, 200);
    target.master.stop().await;

    let digits = token.rsplit('-').next().unwrap();
    let bytes: Vec<u8> = (0..digits.len() / 2)
        .map(|byte| u8::from_str_radix(&digits[2 * byte..2 * byte + 2], 16).unwrap())
        .collect();
    let contains = |text: &[u8], part: &[u8]| text.windows(part.len()).any(|window| window == part);
    let mut has_variable = false;
    let written = files(&dir).into_iter().filter(|file| file.is_file());
    let written = written.map(|file| (std::fs::read(&file).unwrap(), file));
    for (text, file) in written.chain([(backup.body.into_bytes(), PathBuf::from("the backup"))]) {
        has_variable |= contains(&text, VARIABLE.as_bytes());
        for canary in [SECRET.as_bytes(), token.as_bytes(), &bytes[..]] {
            assert!(!contains(&text, canary), "{}", file.display());
        }
    }
    assert!(has_variable, "the files are not searched");
}
