//! `cargo xtask bench writes`: measures how many small changes of apps three masters acknowledge per second,
//! with fsync and several numbers of clients, compared with three etcd members.
//!
//! Gantry and etcd take turns, so that a slow phase of the machine affects both. The clients run in this process, keep their
//! connections and talk to the leader.
//!
//! A change is `PUT /v2/apps/{id}` with the complete document of an app with `instances: 0` and a new label
//! value. Each client has its own apps, so that no change waits for a lock. For etcd a change is a `Put` of the same document
//! under the same name. That is less than a log entry of Gantry contains, which favours etcd.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use harness::{cargo, stop};
use serde_json::json;
use tokio::task::LocalSet;

use crate::servers::etcd::{self, EtcdServers};
use crate::servers::gantry::GantryServers;
use crate::servers::server_group::{Client, ServerGroup, ServerKind, cpu_time};
use crate::{Percentiles, measured_programs};

/// Number of apps (keys) of each client, which it changes in turn.
const APPS_PER_CLIENT: usize = 4;

/// Options of `cargo xtask bench writes`.
#[derive(clap::Args)]
pub struct WritesArgs {
    /// Numbers of concurrent clients; each is measured.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 512])]
    clients: Vec<usize>,
    /// Duration of a run in seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Number of rounds; the output shows medians.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Number of masters and of etcd members.
    #[arg(long, default_value_t = 3)]
    members: usize,
    /// Number of etcd clients that share an HTTP/2 connection. Gantry's clients have one connection each,
    /// because HTTP/1.1 cannot share; by default etcd's clients do the same.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    share: u16,
    /// Do not measure etcd.
    #[arg(long)]
    no_etcd: bool,
    /// Do not measure Gantry.
    #[arg(long, conflicts_with = "no_etcd")]
    no_gantry: bool,
}

/// Runs the benchmark.
pub async fn run(options: &WritesArgs) -> anyhow::Result<()> {
    let dir = cargo::scratch_dir("bench-writes")?;
    let with_etcd = !options.no_etcd && etcd::is_installed();
    if !with_etcd && !options.no_etcd {
        println!("{}", etcd::INSTALL);
    }
    let programs = measured_programs();
    let masters = GantryServers::new(&programs, &dir, options.members)?;
    let gantry_group = match options.no_gantry {
        true => None,
        false => Some(ServerGroup::start(masters, &dir, options.members).await?),
    };
    let etcd_group = match with_etcd {
        true => {
            Some(ServerGroup::start(EtcdServers::new(&dir, options.members)?, &dir, options.members).await?)
        }
        false => None,
    };
    println!(
        "{} members, {} rounds of {} s, documents of {} bytes; changes a second: median (min..max)",
        options.members,
        options.rounds,
        options.seconds,
        document("/bench/c00000-0", 0).len()
    );
    for clients in &options.clients {
        let (mut gantry, mut etcd) = (Vec::new(), Vec::new());
        for _ in 0..options.rounds {
            if let Some(gantry_group) = &gantry_group {
                gantry.push(run_once(gantry_group, *clients, options).await?);
            }
            if let Some(etcd_group) = &etcd_group {
                etcd.push(run_once(etcd_group, *clients, options).await?);
            }
        }
        print(*clients, &gantry, &etcd);
    }
    Ok(())
}

/// The result of one run.
#[derive(Clone, Debug, Default)]
pub(crate) struct WritesResult {
    pub(crate) acknowledged: usize,
    refused: usize,
    pub(crate) took: Duration,
    /// Time from each request to its acknowledgement.
    latencies: Vec<Duration>,
    /// CPU time of the members, and of the clients in this process.
    pub(crate) members_cpu: Duration,
    pub(crate) clients_cpu: Duration,
}

impl WritesResult {
    fn per_second(&self) -> f64 {
        self.acknowledged as f64 / self.took.as_secs_f64()
    }

    /// Converts a CPU time to microseconds per change.
    fn micros_each(&self, time: Duration) -> f64 {
        time.as_secs_f64() * 1e6 / self.acknowledged.max(1) as f64
    }
}

fn print(clients: usize, gantry: &[WritesResult], etcd: &[WritesResult]) {
    println!("{clients} clients");
    median_run(gantry)
        .iter()
        .for_each(|run| crate::guard::rate(&format!("a second, {clients} clients"), run.per_second()));
    for (name, runs) in [(GantryServers::NAME, gantry), (EtcdServers::NAME, etcd)] {
        let Some(middle) = median_run(runs) else { continue };
        let spread = Percentiles::of(middle.latencies.clone());
        let rates = |choose: fn(f64, f64) -> f64| runs.iter().map(WritesResult::per_second).reduce(choose);
        println!(
            "  {name:7} {:7.0} ({:.0}..{:.0})   wait ms: p50 {:.2} p99 {:.2} max {:.2}   CPU us per \
             change: members {:.0}, clients {:.0}   refused {}",
            middle.per_second(),
            rates(f64::min).unwrap_or_default(),
            rates(f64::max).unwrap_or_default(),
            millis(spread.p50),
            millis(spread.p99),
            millis(spread.max),
            middle.micros_each(middle.members_cpu),
            middle.micros_each(middle.clients_cpu),
            runs.iter().map(|run| run.refused).sum::<usize>(),
        );
    }
    if let (Some(gantry), Some(etcd)) = (median_run(gantry), median_run(etcd)) {
        println!("  ratio of medians gantry/etcd {:.2}", gantry.per_second() / etcd.per_second());
    }
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

fn median_run(runs: &[WritesResult]) -> Option<&WritesResult> {
    let mut sorted: Vec<&WritesResult> = runs.iter().collect();
    sorted.sort_by(|a, b| a.per_second().total_cmp(&b.per_second()));
    sorted.get(sorted.len() / 2).copied()
}

/// Performs one run against the leader.
async fn run_once<K: ServerKind>(
    group: &ServerGroup<K>,
    clients: usize,
    options: &WritesArgs,
) -> anyhow::Result<WritesResult> {
    group.wait_until_healthy().await?;
    let leader = group.kind.address(group.leader().await?);
    let connected = K::WriteClient::connect(leader, clients, usize::from(options.share)).await?;
    let run = write_for(Duration::from_secs(options.seconds), connected, || group.cpu()).await;
    run.with_context(|| format!("writes to {}", K::NAME))
}

/// Lets all clients change apps for some time, after each has created its own. `members_cpu` returns the CPU time of the
/// servers so far.
pub(crate) async fn write_for<C: Client>(
    time: Duration,
    clients: Vec<C>,
    members_cpu: impl Fn() -> Duration,
) -> anyhow::Result<WritesResult> {
    let mut writers: Vec<_> =
        clients.into_iter().enumerate().map(|(n, client)| AppWriter::new(n, client)).collect();
    for writer in &mut writers {
        writer.create_apps().await?;
    }
    let (members, own) = (members_cpu(), cpu_time(std::process::id()));
    let began = Instant::now();
    let until = began + time;
    let local = LocalSet::new();
    let running: Vec<_> = writers.into_iter().map(|writer| local.spawn_local(writer.write(until))).collect();
    local.await;
    let mut run = WritesResult { took: began.elapsed(), ..WritesResult::default() };
    (run.members_cpu, run.clients_cpu) = (members_cpu() - members, cpu_time(std::process::id()) - own);
    for writer in running {
        let (latencies, refused) = writer.await??;
        run.acknowledged += latencies.len();
        run.refused += refused;
        run.latencies.extend(latencies);
    }
    ensure!(run.acknowledged > 0, "no write was acknowledged");
    if stop::requested() {
        bail!("interrupted");
    }
    Ok(run)
}

/// A client with its apps.
struct AppWriter<C> {
    client: C,
    keys: Vec<String>,
    revision: u64,
}

impl<C: Client> AppWriter<C> {
    fn new(number: usize, client: C) -> Self {
        let keys = (0..APPS_PER_CLIENT).map(|app| format!("/bench/c{number:05}-{app}")).collect();
        // An earlier run may have written to the same apps, and equal documents would not be changes.
        Self { client, keys, revision: fastrand::u64(..1 << 40) << 20 }
    }

    async fn create_apps(&mut self) -> anyhow::Result<()> {
        for key in &self.keys {
            let document = document(key, self.revision);
            ensure!(self.client.write(key, document).await?, "the server refuses to create {key}");
        }
        Ok(())
    }

    /// Writes until the given time. Returns the latency of each acknowledged write and the number of refused
    /// ones.
    async fn write(mut self, until: Instant) -> anyhow::Result<(Vec<Duration>, usize)> {
        let (mut latencies, mut refused) = (Vec::new(), 0);
        for key in self.keys.iter().cycle() {
            let began = Instant::now();
            if began >= until || stop::requested() {
                break;
            }
            self.revision += 1;
            match self.client.write(key, document(key, self.revision)).await? {
                true => latencies.push(began.elapsed()),
                false => refused += 1,
            }
        }
        Ok((latencies, refused))
    }
}

/// Returns the document of a small app, which has the same size for every revision.
fn document(id: &str, revision: u64) -> String {
    json!({"id": id, "cmd": "sleep 1000", "cpus": 0.1, "mem": 32, "instances": 0,
        "labels": {"revision": format!("{revision:020}")}})
    .to_string()
}
