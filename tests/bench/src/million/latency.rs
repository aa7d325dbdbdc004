//! Measures the latency of a full cluster: REST requests, deployments and DNS queries.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::ensure;
use api::OneApp;
use client::{Method, RestConnection};
use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RecordType};
use serde_json::Value;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::app_clients::app_id;
use super::app_shape::AppShape;
use super::{MillionArgs, check_interrupted};
use crate::Percentiles;

/// Number of requests of each kind.
const REQUESTS: usize = 20;
/// Number of deployments.
const DEPLOYS: usize = 5;
/// Number of tasks of one deployment.
const TASKS_PER_DEPLOY: usize = 100;
/// Pause between two polls of a deployment.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Maximum time of a deployment, and of a DNS query.
const DEPLOY_PATIENCE: Duration = Duration::from_secs(60);
const DNS_PATIENCE: Duration = Duration::from_secs(5);

/// Measures and prints all latencies.
pub(super) async fn print(
    leader: SocketAddr,
    resolver: SocketAddr,
    options: &MillionArgs,
) -> anyhow::Result<()> {
    let mut rest = RestConnection::open(leader).await?;
    let app = app_id(options.apps / 2);
    let gets = [
        ("GET /v2/info", "/v2/info".to_owned()),
        ("GET one app", format!("/v2/apps{app}")),
        ("GET one app's tasks", format!("/v2/apps{app}/tasks")),
        ("GET the first page of the web UI", "/ui".to_owned()),
        ("GET its list of apps", "/ui/apps".to_owned()),
    ];
    for (name, path) in gets {
        let mut times = Vec::new();
        for _ in 0..REQUESTS {
            let began = Instant::now();
            let (status, _) = rest.send(Method::GET, &path, String::new()).await?;
            ensure!(status.is_success(), "{name}: {status}");
            times.push(began.elapsed());
        }
        print_times(name, times);
    }
    let mut times = Vec::new();
    for number in 0..DEPLOYS {
        times.push(deploy(&mut rest, number, options).await?);
    }
    print_times(&format!("deploy of {TASKS_PER_DEPLOY} tasks, submit to all running"), times);
    let mut times = Vec::new();
    for _ in 0..REQUESTS {
        times.push(query_dns(resolver, &app).await?);
    }
    print_times("DNS, SRV of one app", times);
    Ok(())
}

fn print_times(name: &str, times: Vec<Duration>) {
    let (count, spread) = (times.len(), Percentiles::of(times));
    let [min, p50, max] = [spread.min, spread.p50, spread.max].map(|time| time.as_secs_f64() * 1e3);
    println!("steady: {name}: p50 {p50:.2} ms ({min:.2}..{max:.2}, {count} times)");
}

async fn deploy(rest: &mut RestConnection, number: usize, options: &MillionArgs) -> anyhow::Result<Duration> {
    let id = format!("/bench/deploy-{number}");
    let document = AppShape::of(number, options).of_tasks(TASKS_PER_DEPLOY).document(&id, options);
    let began = Instant::now();
    rest.send_ok(Method::POST, "/v2/apps", document).await?;
    let path = format!("/v2/apps{id}?embed=app.counts");
    loop {
        let (_, body) = rest.send(Method::GET, &path, String::new()).await?;
        let OneApp::<Value> { app } = serde_json::from_slice(&body)?;
        if app.tasks_running == Some(TASKS_PER_DEPLOY as u64) {
            break;
        }
        ensure!(began.elapsed() < DEPLOY_PATIENCE, "{id} does not run: {}", String::from_utf8_lossy(&body));
        check_interrupted()?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let took = began.elapsed();
    rest.send(Method::DELETE, &format!("/v2/apps{id}?force=true"), String::new()).await?;
    Ok(took)
}

/// Sends one DNS query over UDP. A truncated response is accepted.
async fn query_dns(resolver: SocketAddr, app: &str) -> anyhow::Result<Duration> {
    let segments: Vec<&str> = app.trim_start_matches('/').split('/').rev().collect();
    let name = Name::from_ascii(format!("{}.marathon.mesos.", segments.join(".")))?;
    let mut question = Message::new(fastrand::u16(..), MessageType::Query, OpCode::Query);
    question.add_query(Query::query(name, RecordType::A));
    let socket = UdpSocket::bind("127.0.0.1:0").await?;
    let (began, mut answer) = (Instant::now(), [0; 4096]);
    socket.send_to(&question.to_vec()?, resolver).await?;
    let (length, _) = timeout(DNS_PATIENCE, socket.recv_from(&mut answer)).await??;
    let took = began.elapsed();
    let answer = Message::from_vec(&answer[..length])?;
    ensure!(!answer.answers.is_empty() || answer.metadata.truncation, "DNS has no records for {app}");
    Ok(took)
}
