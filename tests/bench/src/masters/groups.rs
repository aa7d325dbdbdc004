//! `cargo xtask bench groups`: measures whether a change or a read of one group takes longer when there are many other
//! apps and groups, and how fast whole lists are.
//!
//! Two masters take turns, so that a slow phase of the machine affects both. Each has a group of ten apps, and the second master
//! has many other groups with apps. The apps have no tasks.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use client::{Method, RestConnection};
use harness::{cargo, stop};
use serde_json::{Value, json};

use crate::servers::gantry::GantryServers;
use crate::servers::server_group::{ServerGroup, ServerKind};
use crate::{Percentiles, measured_programs};

/// Number of apps in the group that is measured.
const APPS_MEASURED: usize = 10;
/// Number of apps that one request creates.
const APPS_PER_REQUEST: usize = 500;
/// How often each whole list is read.
const LIST_ROUNDS: usize = 20;

/// Options of `cargo xtask bench groups`.
#[derive(clap::Args)]
pub struct GroupsArgs {
    /// Number of apps of the second master.
    #[arg(long, default_value_t = 10_000)]
    apps: usize,
    /// Number of groups of the second master.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(2..))]
    groups: u32,
    /// How often each request is measured.
    #[arg(long, default_value_t = 300)]
    rounds: usize,
    /// Maximum by which the median of a request may be higher with many apps, in milliseconds.
    #[arg(long, default_value_t = 1.0)]
    above_max: f64,
    /// Maximum time of a whole list, as a multiple of the time in which this program writes the same JSON.
    #[arg(long, default_value_t = 5.0)]
    list_max: f64,
}

/// Runs the benchmark. It fails if a request takes too much longer with many apps, or a whole list too long.
pub async fn run(options: &GroupsArgs) -> anyhow::Result<ExitCode> {
    let dir = cargo::scratch_dir("bench-groups")?;
    let (_many_apps, mut many) = start(&dir.join("many")).await?;
    let others = (0..options.apps.saturating_sub(APPS_MEASURED)).map(|n| {
        let group = n % (options.groups as usize - 1);
        app(&format!("/other-{group}/app-{n}"))
    });
    let others: Vec<Value> = others.collect();
    for apps in others.chunks(APPS_PER_REQUEST) {
        send(&mut many, Method::PUT, "/v2/apps?force=true", &json!(apps)).await?;
    }
    // Not before: masters close connections that are idle for some seconds.
    let (_few_apps, mut few) = start(&dir.join("few")).await?;
    println!(
        "median and 99th percentile in ms of {} requests, with {APPS_MEASURED} apps and with {} apps in {} groups",
        options.rounds, options.apps, options.groups
    );
    let mut is_slow = false;
    for request in MeasuredRequest::ALL {
        let mut times = [Vec::new(), Vec::new()];
        for round in 0..options.rounds {
            times[0].push(request.measure(&mut few, round).await?);
            times[1].push(request.measure(&mut many, round).await?);
            if stop::requested() {
                bail!("interrupted");
            }
        }
        let [with_few, with_many] = times.map(Percentiles::of);
        let above = millis(with_many.p50) - millis(with_few.p50);
        is_slow |= above > options.above_max;
        println!(
            "{:12} {:7.2} {:7.2}   {:7.2} {:7.2}   median {above:+.2}",
            request.name(),
            millis(with_few.p50),
            millis(with_few.p99),
            millis(with_many.p50),
            millis(with_many.p99),
        );
    }
    if is_slow {
        println!("a median is more than {} ms higher with many apps", options.above_max);
    }
    for path in ["/v2/apps", "/v2/groups"] {
        let ratio = measure_list(&mut many, path).await?;
        if ratio > options.list_max {
            println!("GET {path} takes more than {} times as long as writing its JSON", options.list_max);
            is_slow = true;
        }
    }
    Ok(if is_slow { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Reads a whole list, and writes the same JSON in this process. Returns the ratio of the medians.
async fn measure_list(client: &mut RestConnection, path: &str) -> anyhow::Result<f64> {
    let (mut reads, mut writes, mut bytes) = (Vec::new(), Vec::new(), 0);
    for _ in 0..LIST_ROUNDS {
        let began = Instant::now();
        let (status, answer) = client.send(Method::GET, path, String::new()).await?;
        reads.push(began.elapsed());
        ensure!(status.is_success(), "GET {path}: {status}");
        let list: Value = serde_json::from_slice(&answer)?;
        let began = Instant::now();
        bytes = serde_json::to_vec(&list)?.len();
        writes.push(began.elapsed());
    }
    let [read, written] = [reads, writes].map(|times| millis(Percentiles::of(times).p50));
    let (ratio, mebibytes) = (read / written, bytes as f64 / f64::from(1 << 20));
    println!(
        "GET {path}: {mebibytes:.1} MiB in {read:.1} ms, {ratio:.1} times as long as writing it ({written:.1} ms)"
    );
    Ok(ratio)
}

/// Starts a master, and creates the group that is measured.
async fn start(dir: &Path) -> anyhow::Result<(ServerGroup<GantryServers>, RestConnection)> {
    std::fs::create_dir(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let servers = GantryServers::new(&measured_programs(), dir, 1)?;
    let master = ServerGroup::start(servers, dir, 1).await?;
    let mut client = RestConnection::open(master.kind.address(0)).await?;
    send(&mut client, Method::PUT, "/v2/groups/measured", &measured_group(0)).await?;
    Ok((master, client))
}

/// A request that is measured.
#[derive(Clone, Copy, Debug)]
enum MeasuredRequest {
    PostApp,
    PatchApp,
    PostGroup,
    PutGroup,
    GetGroup,
}

impl MeasuredRequest {
    const ALL: [Self; 5] = [Self::PostApp, Self::PatchApp, Self::PostGroup, Self::PutGroup, Self::GetGroup];

    fn name(self) -> &'static str {
        match self {
            Self::PostApp => "POST app",
            Self::PatchApp => "PATCH app",
            Self::PostGroup => "POST group",
            Self::PutGroup => "PUT group",
            Self::GetGroup => "GET group",
        }
    }

    /// Sends the request and returns the time until the response. What it has created is removed afterwards.
    async fn measure(self, client: &mut RestConnection, round: usize) -> anyhow::Result<Duration> {
        let (method, path, body) = match self {
            Self::PostApp => (Method::POST, "/v2/apps?force=true", app("/measured/new")),
            Self::PatchApp => {
                let labels = json!({"labels": {"round": round.to_string()}});
                (Method::PATCH, "/v2/apps/measured/app-0?force=true", labels)
            }
            Self::PostGroup => {
                let group = json!({"id": "/new", "apps": [app("a"), app("b")]});
                (Method::POST, "/v2/groups?force=true", group)
            }
            Self::PutGroup => (Method::PUT, "/v2/groups/measured?force=true", measured_group(round)),
            Self::GetGroup => (Method::GET, "/v2/groups/measured", Value::Null),
        };
        let began = Instant::now();
        send(client, method, path, &body).await?;
        let took = began.elapsed();
        let created = match self {
            Self::PostApp => "/v2/apps/measured/new?force=true",
            Self::PostGroup => "/v2/groups/new?force=true",
            Self::PatchApp | Self::PutGroup | Self::GetGroup => return Ok(took),
        };
        send(client, Method::DELETE, created, &Value::Null).await?;
        Ok(took)
    }
}

/// Sends a request, which must succeed.
async fn send(client: &mut RestConnection, method: Method, path: &str, body: &Value) -> anyhow::Result<()> {
    let text = if body.is_null() { String::new() } else { body.to_string() };
    client.send_ok(method, path, text).await?;
    Ok(())
}

fn app(id: &str) -> Value {
    json!({"id": id, "cmd": "sleep 1000", "cpus": 0.1, "mem": 32, "instances": 0, "portDefinitions": []})
}

/// Returns the document of the measured group. Each round changes all its apps.
fn measured_group(round: usize) -> Value {
    let apps = (0..APPS_MEASURED).map(|n| {
        let mut app = app(&format!("app-{n}"));
        app["labels"] = json!({"round": round.to_string()});
        app
    });
    json!({"apps": apps.collect::<Vec<_>>()})
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
