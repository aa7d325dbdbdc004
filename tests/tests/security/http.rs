//! Attacks on the REST API by web pages, slow clients, and clients that hide requests in others.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use faults::rest;
use gantry_tests::in_namespace;
use harness::{DevSetup, RestClient};
use serde_json::{Value, json};

use crate::security::attacked_cluster::{AttackedCluster, app};
use crate::security::raw;

/// Name of an attacker's web site, which resolves to the master's address after DNS rebinding.
const EVIL: &str = "evil.example";

/// Sends a request as a browser does from a page of `host`. Returns the status and the response.
fn from_page(master: SocketAddr, request: &str, host: &str, body: &str) -> anyhow::Result<(u16, String)> {
    let origin = format!("Origin: http://{host}\r\nContent-Type: application/json\r\n");
    raw::http(master, &format!("{request} HTTP/1.1\r\nHost: {host}\r\n{origin}"), body)
}

/// Returns the REST addresses of all masters.
fn masters(cluster: &harness::DevCluster) -> anyhow::Result<Vec<SocketAddr>> {
    let list = cluster.get("/v2/masters")?;
    let masters = rest::list(&list, "masters")?.iter();
    masters.map(|master| Ok(master["http"].as_str().context("no address")?.parse()?)).collect()
}

#[test]
fn a_page_whose_name_was_rebound_is_refused() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("process")?;
    setup.options.more = vec!["--masters".to_owned(), "3".to_owned()];
    let cluster = setup.start()?;
    let proof = setup.dir.path().join("proof");
    let run = json!({"id": "/evil", "cmd": format!("touch {}", proof.display()), "cpus": 0.01, "mem": 16})
        .to_string();
    for master in masters(&cluster)? {
        let port = master.port();
        let hosts = [
            format!("{EVIL}:{port}"),
            EVIL.to_owned(),
            format!("127.0.0.1.{EVIL}:{port}"),
            format!("localhost.{EVIL}:{port}"),
            format!("leader.mesos.{EVIL}:{port}"),
        ];
        for host in &hosts {
            let reads = [
                "GET /v2/apps",
                "GET /v2/events",
                "GET /v2/backup",
                "GET /v2/info",
                "GET /",
                "GET /ui/apps",
                "OPTIONS /v2/apps",
            ];
            let absolute = format!("GET http://{host}/v2/apps");
            for request in reads.into_iter().chain([absolute.as_str()]) {
                let (status, answer) = from_page(master, request, host, "")?;
                ensure!(status == 421, "{request} for {host}: {answer}");
                ensure!(
                    answer.contains("--allowed-host"),
                    "the error names the option that allows the host: {answer}"
                );
            }
            for request in
                ["POST /v2/apps", "PUT /v2/apps/evil", "PATCH /v2/apps/evil", "DELETE /v2/apps/evil"]
            {
                let (status, answer) = from_page(master, request, host, &run)?;
                ensure!(status == 421, "{request} for {host}: {answer}");
            }
            // Programs that collect metrics may use any name. Pages may not: metrics contain the names of apps.
            for (request, headers, expected) in [
                ("GET /ping", "Accept-Language: en\r\n", 200),
                ("GET /metrics", "", 200),
                ("GET /metrics", "Accept-Language: en\r\n", 421),
            ] {
                let head = format!("{request} HTTP/1.1\r\nHost: {host}\r\n{headers}");
                let (status, answer) = raw::http(master, &head, "")?;
                ensure!(status == expected, "{request} for {host} with {headers:?}: {answer}");
            }
        }
        // A request from a page of another site is refused even if its `Host` header is valid.
        let head = format!("POST /v2/apps HTTP/1.1\r\nHost: {master}\r\nOrigin: http://{EVIL}\r\n");
        let (status, answer) = raw::http(master, &head, &run)?;
        ensure!(status == 403, "{answer}");
        ensure!(cluster.get("/v2/apps")?["apps"] == json!([]), "a request of a web page created an app");
        let own = std::fs::read_to_string("/proc/sys/kernel/hostname")?;
        let names = [own.trim(), "localhost", "LocalHost", "leader.mesos", "master.mesos", "marathon.mesos"];
        let addresses = ["127.0.0.1", "[::1]", "192.0.2.7"];
        for name in names.into_iter().chain(addresses) {
            for host in [name.to_owned(), format!("{name}:{port}")] {
                let (status, answer) = from_page(master, "GET /v2/apps", &host, "")?;
                ensure!(status == 200, "{host}: {answer}");
            }
        }
        let (status, answer) = raw::http(master, "GET /v2/apps HTTP/1.0\r\n", "")?;
        ensure!(status == 200, "without a host: {answer}");
    }
    ensure!(!proof.exists(), "a request of a web page ran a command");
    Ok(())
}

#[test]
fn a_host_that_was_allowed_passes() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("process")?;
    setup.options.more = vec!["--allowed-host".to_owned(), EVIL.to_owned()];
    let cluster = setup.start()?;
    let port = cluster.http.port();
    let body = json!({"id": "/allowed", "cmd": "true", "instances": 0}).to_string();
    for (request, body, expected) in [("GET /v2/apps", "", 200), ("POST /v2/apps", body.as_str(), 201)] {
        let (status, answer) = from_page(cluster.http, request, &format!("{EVIL}:{port}"), body)?;
        ensure!(status == expected, "{request}: {answer}");
        let (status, answer) = from_page(cluster.http, request, &format!("other.{EVIL}:{port}"), body)?;
        ensure!(status == 421, "{request}: {answer}");
    }
    cluster.remove_all()
}

/// Creates apps whose list is several megabytes long and takes time to compress.
fn make_a_long_list(master: SocketAddr) -> anyhow::Result<()> {
    for part in 0..LIST_PARTS {
        let label =
            || std::iter::repeat_with(fastrand::alphanumeric).take(LIST_PART_BYTES / 400).collect::<String>();
        let app = |n: usize| json!({"id": format!("/list/{part}-{n}"), "cmd": "true", "instances": 0, "labels": {"l": label()}});
        let body = (0..400).map(app).collect::<Value>();
        let reply = rest::send_within(Duration::from_secs(30), master, "PUT", "/v2/apps?force=true", &body)?;
        ensure!(reply.status < 300, "{} {}", reply.status, reply.body);
    }
    Ok(())
}

/// Size of one change in bytes, and the number of changes that create the list.
const LIST_PART_BYTES: usize = 800_000;
const LIST_PARTS: usize = 5;
/// Number of clients that request the list and do not read it.
const READERS: usize = 100;
/// Maximum memory in bytes that these clients may cost the masters; one list per client would be much more.
const READERS_BYTES_MAX: u64 = 200_000_000;

#[test]
fn answers_that_are_not_read_cost_little_memory() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 2, 0)?;
        make_a_long_list(target.leader()?)?;
        let memory = target.memory_of_masters();
        let before = memory()?;
        target.run_attack(|target| {
            let (mut clients, masters) = (Vec::new(), [target.leader()?, target.follower()?]);
            for n in 0..READERS {
                let master = masters[n % 2];
                let mut client = TcpStream::connect(master)?;
                rustix::net::sockopt::set_socket_recv_buffer_size(&client, 4096)?;
                client.write_all(b"GET /v2/apps HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
                clients.push(client);
            }
            for _ in 0..30 {
                std::thread::sleep(Duration::from_millis(100));
                let grown = memory()?.saturating_sub(before);
                ensure!(grown < READERS_BYTES_MAX, "{READERS} clients hold {} MB", grown / 1_000_000);
            }
            Ok(())
        })
    })
}

/// Number of event streams that are not read while an app with a large definition is changed.
const UNREAD_STREAMS: usize = 8;
const LARGE_CHANGES: usize = 100;
const LARGE_DEFINITION_BYTES: usize = 900_000;
/// Maximum memory in bytes that this may cost two masters.
const LARGE_CHANGES_BYTES_MAX: u64 = 400_000_000;

#[test]
fn large_changes_and_unread_events_cost_little_memory() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 2, 0)?;
        let memory = target.memory_of_masters();
        let before = memory()?;
        target.run_attack(|target| {
            let (master, mut streams, mut peak) = (target.leader()?, Vec::new(), 0);
            for _ in 0..UNREAD_STREAMS {
                let mut stream = TcpStream::connect(master)?;
                let request =
                    "GET /v2/events HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n";
                stream.write_all(request.as_bytes())?;
                streams.push(stream);
            }
            for n in 0..LARGE_CHANGES {
                let env = json!({"X": "x".repeat(LARGE_DEFINITION_BYTES), "N": n.to_string()});
                let body = json!({"cmd": "true", "instances": 0, "env": env});
                let path = format!("/v2/apps{}?force=true", app("large"));
                let reply = rest::send_within(Duration::from_secs(30), master, "PUT", &path, &body)?;
                ensure!(reply.status < 300, "{} {}", reply.status, reply.body);
                peak = peak.max(memory()?.saturating_sub(before));
            }
            println!("the masters used up to {} MB more", peak / 1_000_000);
            ensure!(peak < LARGE_CHANGES_BYTES_MAX, "the masters used {} MB more", peak / 1_000_000);
            Ok(())
        })
    })
}

/// Number of clients that request a compressed list again and again, and for how long.
const COMPRESSING: usize = 40;
const COMPRESSING_TIME: Duration = Duration::from_secs(3);

#[test]
fn compressed_lists_do_not_slow_other_requests() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 2, 0)?;
        make_a_long_list(target.leader()?)?;
        target.run_attack(|target| {
            let (master, start) = (target.leader()?, Instant::now());
            let read = || -> anyhow::Result<()> {
                while start.elapsed() < COMPRESSING_TIME {
                    let mut client = TcpStream::connect(master)?;
                    client.set_read_timeout(Some(Duration::from_secs(1)))?;
                    client.write_all(b"GET /v2/apps HTTP/1.1\r\nHost: localhost\r\nAccept-Encoding: gzip\r\nConnection: close\r\n\r\n")?;
                    // The attacker's own requests may take long; only the ordinary clients are measured.
                    let _ = std::io::copy(&mut client, &mut std::io::sink());
                }
                Ok(())
            };
            std::thread::scope(|scope| {
                let clients: Vec<_> = (0..COMPRESSING).map(|_| scope.spawn(read)).collect();
                clients.into_iter().try_for_each(|client| client.join().expect("a client does not panic"))
            })
        })
    })
}

/// Number of connections of one attacker, more than a master serves at once.
const CONNECTIONS: usize = 4_200;
/// Number of connections that is more than a follower forwards to the leader at once.
const PASSED_ON: usize = 1_100;

/// Raises the limit of open files of this process, so that it can open all connections.
fn allow_files() -> anyhow::Result<()> {
    let files_max = CONNECTIONS as u64 + 1_000;
    let limit = rustix::process::Rlimit { current: Some(files_max), maximum: Some(files_max) };
    Ok(rustix::process::setrlimit(rustix::process::Resource::Nofile, limit)?)
}

#[test]
fn idle_event_streams_block_no_other_client() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        allow_files()?;
        let mut target = AttackedCluster::start(scratch, 2, 0)?;
        for leading in [true, false] {
            target.run_attack(|target| {
                let (master, count) =
                    if leading { (target.leader()?, CONNECTIONS) } else { (target.follower()?, PASSED_ON) };
                let (mut streams, mut answer) = (Vec::new(), [0; 12]);
                for n in 0..count {
                    let connected = TcpStream::connect_timeout(&master, Duration::from_secs(5));
                    let mut stream = connected.with_context(|| format!("after {n} connections"))?;
                    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
                    let request = "GET /v2/events?event_type=none HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n";
                    stream.write_all(request.as_bytes())?;
                    // Without a response, the master serves no more connections.
                    let answered = stream.read_exact(&mut answer).is_ok();
                    streams.push(stream);
                    if !answered {
                        break;
                    }
                }
                let last = String::from_utf8_lossy(&answer).into_owned();
                println!("{} streams, the last one gets {last}", streams.len());
                ensure!(!last.ends_with("200"), "the number of event streams has no limit");
                // Ordinary clients continue for a while next to the open streams.
                std::thread::sleep(Duration::from_secs(1));
                Ok(())
            })?;
        }
        Ok(())
    })
}

#[test]
fn odd_requests_do_no_harm() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 2, 0)?;
        target.run_attack(|target| {
            for master in [target.follower()?, target.leader()?] {
                smuggle(master)?;
                flood(master)?;
                misspell(master)?;
            }
            Ok(())
        })
    })
}

/// Hides requests in the bodies of others. None of them may be carried out.
fn smuggle(master: SocketAddr) -> anyhow::Result<()> {
    let hidden = format!("DELETE /v2/apps{}?force=true HTTP/1.1\r\nHost: localhost\r\n\r\n", app("ordinary"));
    let length = hidden.len();
    let chunked = format!("0\r\n\r\n{hidden}");
    for (headers, body) in [
        (format!("Content-Length: 0\r\nContent-Length: {length}\r\n"), &hidden),
        (format!("Content-Length: {length}\r\nContent-Length: 0\r\n"), &hidden),
        (format!("Content-Length: {}\r\nTransfer-Encoding: chunked\r\n", chunked.len()), &chunked),
        (format!("Transfer-Encoding: chunked\r\nContent-Length: {}\r\n", chunked.len()), &chunked),
        (format!("Transfer-Encoding: xchunked\r\nContent-Length: {}\r\n", chunked.len()), &chunked),
        (format!("Transfer-Encoding : chunked\r\nContent-Length: {}\r\n", chunked.len()), &chunked),
        (format!("X: y\r\n Transfer-Encoding: chunked\r\nContent-Length: {}\r\n", chunked.len()), &chunked),
        (format!("Content-Length: +{length}\r\n"), &hidden),
        (format!("Content-Length: {length}, {length}\r\n"), &hidden),
    ] {
        let head = format!("POST /v2/apps HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n");
        let answer = raw::exchange(master, [head.as_bytes(), body.as_bytes()].concat().as_slice())?;
        let answer = String::from_utf8_lossy(&answer).into_owned();
        let (status, _) = rest::call(master, "GET", &format!("/v2/apps{}", app("ordinary")), &Value::Null)?;
        ensure!(status == 200, "a hidden request was carried out after {headers:?}: {answer}");
    }
    Ok(())
}

/// Sends many headers, a long header, and many pipelined requests.
fn flood(master: SocketAddr) -> anyhow::Result<()> {
    let get = "GET /v2/info HTTP/1.1\r\nHost: localhost\r\n";
    for headers in ["A: b\r\n".repeat(10_000), format!("A: {}\r\n", "b".repeat(4_000_000))] {
        let (status, answer) = raw::http(master, &format!("{get}{headers}"), "")?;
        ensure!(
            status == 0 || (400..500).contains(&status),
            "{} bytes of headers: {answer:.300}",
            headers.len()
        );
    }
    let pipelined = format!("{get}\r\n").repeat(500) + get + "Connection: close\r\n\r\n";
    let answers = raw::exchange(master, pipelined.as_bytes())?;
    let count = String::from_utf8_lossy(&answers).matches("HTTP/1.1 200").count();
    ensure!(count == 501, "{count} answers to 501 requests");
    Ok(())
}

/// Sends invalid paths, methods and HTTP versions.
fn misspell(master: SocketAddr) -> anyhow::Result<()> {
    for line in [
        "GET /v2/apps/%00 HTTP/1.1",
        "GET /v2/apps/%ff%fe HTTP/1.1",
        "GET /v2/apps/%c0%ae%c0%ae/etc HTTP/1.1",
        "GET /v2/apps/%2e%2e/%2e%2e/etc/passwd HTTP/1.1",
        "GET /v2/apps/a%0d%0aX:%20y HTTP/1.1",
        "GET /v2/apps/%zz HTTP/1.1",
        "GET \\v2\\apps HTTP/1.1",
        "GET /v2/apps/\u{e9} HTTP/1.1",
        "GET /v2/apps HTTP/9.9",
        "G\0T /v2/apps HTTP/1.1",
        "CONNECT 127.0.0.1:22 HTTP/1.1",
        "PRI * HTTP/2.0",
    ] {
        let (status, answer) = raw::http(master, &format!("{line}\r\nHost: localhost\r\n"), "")?;
        ensure!(status == 0 || (400..506).contains(&status), "{line}: {answer:.300}");
        ensure!(!answer.contains("root:") && !answer.contains("\r\nX: y"), "{line}: {answer:.300}");
    }
    Ok(())
}
