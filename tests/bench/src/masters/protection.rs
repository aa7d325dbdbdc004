//! `cargo xtask bench protection`: measures what TLS, access tokens and policies cost. Two clusters take turns, one with
//! all of them and one with none. Each has three masters and simulated agents in one process. There are three workloads:
//!
//! * changes of apps, by many clients;
//! * placements: tasks of one app until its deployment has ended;
//! * events: many streams follow a smaller deployment until it has ended.
//!
//! A round measures each workload in one cluster and right after that in the other one, for at most a second or two. So what
//! slows the machine down for longer affects both. The order of the clusters changes with each round, since the second cluster
//! may find a warmer machine. Before each measurement both clusters become idle: otherwise a measurement would contain work that
//! the one before has left, such as snapshots. The first round warms up the machine and does not count. The result is the median
//! of the ratios of all other rounds.
//!
//! Changes and placements are compared by their number a second, which is what clients see. The clients run in this process and
//! share the processors with the cluster. TLS costs them time as well, so the ratio is lower than with clients on machines of
//! their own. Events are compared by their number for each second of processor time that the cluster takes, because this program
//! takes about as long to decrypt them as the cluster to encrypt them. Both rates are printed for each workload, and the share of
//! the processor time that the clients take.
//!
//! Both clusters keep the audit log, which cannot be turned off.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::{AuthorityInfo, LeaderInfo, NewAccessToken};
use client::{MasterAddress, Method, RestConnection, RestRequest};
use harness::{DevCluster, DevOptions, RestClient, cargo, stop};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use identity::tls::anonymous_client_config;
use identity::{ClientConfig, TrustedMasters, key_file};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::writes::write_for;
use crate::servers::server_group::cpu_time;
use crate::{measured_programs, median};

/// Lowest rate that the protected cluster has to reach, as a share of the rate of the other cluster.
const RATIO_MIN: f64 = 0.85;
/// Agents of each cluster.
const AGENTS: usize = 32;
/// Tasks whose events are sent to all streams.
const TASKS_WITH_EVENTS: usize = 2_000;
/// What the streams ask for.
const EVENTS: &str = "/v2/events?plan-format=light&event_type=status_update_event\
    &event_type=instance_changed_event&event_type=deployment_success";
/// The end of an event.
const EVENT_END: &str = "\r\n\r\n";
/// Maximum time for a deployment, and for all streams.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Pause between two questions whether a deployment has ended: a small part of the time that it takes.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The app with the tasks, as events name it.
const APP: &str = "\"/bench/placed\"";
/// Time in which two idle clusters take at most [`IDLE_CPU`] of the processors.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_CPU: Duration = Duration::from_millis(20);
/// Maximum time to wait until both clusters are idle. After that they are measured although they are not.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Options of `cargo xtask bench protection`.
#[derive(clap::Args)]
pub struct ProtectionArgs {
    /// Number of clients that change apps at the same time.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Time for which the clients change apps in each measurement, in seconds.
    #[arg(long, default_value_t = 1)]
    seconds: u64,
    /// Number of tasks that are placed in each measurement, up to 16,000.
    #[arg(long, default_value_t = 8_000)]
    tasks: usize,
    /// Number of event streams, up to 250.
    #[arg(long, default_value_t = 32)]
    streams: usize,
    /// Number of rounds that count; the output shows medians.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// Runs the benchmark.
pub async fn run(options: &ProtectionArgs) -> anyhow::Result<()> {
    let dir = cargo::scratch_dir("bench-protection")?;
    let clusters = [MeasuredCluster::start(&dir, false)?, MeasuredCluster::start(&dir, true)?];
    let mut results: [Vec<[WorkloadRun; 2]>; 3] = Default::default();
    for round in 0..=options.rounds {
        for (workload, results) in MeasuredWorkload::ALL.into_iter().zip(&mut results) {
            let mut pair = [WorkloadRun::default(); 2];
            let first = usize::from(round % 2 == 1);
            for number in [first, 1 - first] {
                wait_until_idle(&clusters).await;
                pair[number] = clusters[number].run(workload, options).await?;
            }
            if round > 0 {
                results.push(pair);
            }
        }
    }
    println!(
        "medians of {} rounds: without protection, with it, ratio (that of the middle half of the rounds)",
        options.rounds
    );
    let mut slow = Vec::new();
    for (workload, rounds) in MeasuredWorkload::ALL.into_iter().zip(&results) {
        let name = workload.name();
        let by_time = RateComparison::of(rounds, WorkloadRun::per_second);
        let by_cpu = RateComparison::of(rounds, WorkloadRun::per_cpu_second);
        let clients = RateComparison::of(rounds, WorkloadRun::clients_percent);
        println!("{name}");
        println!("  a second                           {by_time}");
        println!("  a second of the cluster's CPU time {by_cpu}");
        println!("  CPU time of the clients, per cent  {:8.0} {:8.0}", clients.without, clients.with);
        let compared = if workload == MeasuredWorkload::Events { by_cpu } else { by_time };
        crate::guard::rate(&format!("protected {name} a second"), compared.with);
        slow.extend((compared.ratios[1] < RATIO_MIN).then_some(name));
    }
    ensure!(
        slow.is_empty(),
        "less than {RATIO_MIN} of what the cluster without them achieves: {}",
        slow.join(", ")
    );
    Ok(())
}

/// What the clusters do while they are measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MeasuredWorkload {
    Changes,
    Placements,
    Events,
}

impl MeasuredWorkload {
    const ALL: [Self; 3] = [Self::Changes, Self::Placements, Self::Events];

    /// Returns the name in the output.
    fn name(self) -> &'static str {
        match self {
            Self::Changes => "changes",
            Self::Placements => "placements",
            Self::Events => "events",
        }
    }
}

/// The result of one measurement.
#[derive(Clone, Copy, Debug, Default)]
struct WorkloadRun {
    /// Number of changes, tasks or events.
    count: usize,
    took: Duration,
    /// Processor time of the masters and agents, and of the clients in this process.
    cluster_cpu: Duration,
    clients_cpu: Duration,
}

impl WorkloadRun {
    fn per_second(&self) -> f64 {
        self.count as f64 / self.took.as_secs_f64()
    }

    fn per_cpu_second(&self) -> f64 {
        self.count as f64 / self.cluster_cpu.as_secs_f64()
    }

    /// Returns the share of the clients in all processor time.
    fn clients_percent(&self) -> f64 {
        100.0 * self.clients_cpu.as_secs_f64() / (self.clients_cpu + self.cluster_cpu).as_secs_f64()
    }
}

/// Compares a rate without and with protection.
#[derive(Clone, Copy, Debug, PartialEq)]
struct RateComparison {
    /// The medians of all rounds.
    without: f64,
    with: f64,
    /// The lower quartile, the median and the upper quartile of the ratios of all rounds.
    ratios: [f64; 3],
}

impl RateComparison {
    /// Compares the rates of at least one round.
    fn of(rounds: &[[WorkloadRun; 2]], rate: fn(&WorkloadRun) -> f64) -> Self {
        let [without, with] =
            [0, 1].map(|number| median(rounds.iter().map(|pair| rate(&pair[number])).collect()));
        let mut ratios: Vec<f64> = rounds.iter().map(|[without, with]| rate(with) / rate(without)).collect();
        ratios.sort_by(f64::total_cmp);
        Self { without, with, ratios: [1, 2, 3].map(|quarter| ratios[ratios.len() * quarter / 4]) }
    }
}

impl fmt::Display for RateComparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { without, with, ratios: [lower, median, upper] } = self;
        write!(f, "{without:8.0} {with:8.0} {median:6.2} ({lower:.2}..{upper:.2})")
    }
}

/// What a client needs in a cluster with TLS.
struct Login {
    tls: Arc<ClientConfig>,
    token: String,
}

/// A running cluster, and what its clients need if it is protected.
struct MeasuredCluster {
    cluster: DevCluster,
    login: Option<Login>,
}

impl MeasuredCluster {
    /// Starts a cluster and waits for its agents.
    fn start(dir: &Path, is_protected: bool) -> anyhow::Result<Self> {
        let scratch = dir.join(if is_protected { "protected" } else { "open" });
        std::fs::create_dir_all(&scratch)?;
        let options = DevOptions {
            runtime: "hollow",
            data_dir: Some(scratch.join("data")),
            is_protected,
            log_filter: Some("warn"),
            more: ["--masters", "3", "--agents", &AGENTS.to_string()].map(str::to_owned).to_vec(),
            ..DevOptions::default()
        };
        let cluster = DevCluster::start(&measured_programs(), &scratch, &options)?;
        cluster.wait_for_agents(AGENTS)?;
        let mut login = None;
        if is_protected {
            let authority: AuthorityInfo = cluster.read("/v1/ca")?;
            let token = cluster.request_ok("POST", "/v1/tokens?role=admin&name=bench", &Value::Null)?;
            let root = key_file::from_pem("CERTIFICATE", &authority.certificate);
            let NewAccessToken { token, .. } = serde_json::from_value(token)?;
            let tls = anonymous_client_config(TrustedMasters::certified_by(root.context("no certificate")?))?;
            login = Some(Login { tls: tls.into(), token });
        }
        Ok(Self { cluster, login })
    }

    /// Connects to the leader. Any other master would pass all requests on to it.
    async fn connect(&self) -> anyhow::Result<RestConnection> {
        let LeaderInfo { leader } = self.cluster.read("/v2/leader")?;
        let scheme = if self.login.is_some() { "https" } else { "http" };
        let mut leader = MasterAddress::parse(&format!("{scheme}://{leader}")).context("no leader")?;
        (leader.tls, leader.token) =
            self.login.as_ref().map(|login| (login.tls.clone(), login.token.clone())).unzip();
        Ok(RestConnection::open(leader).await?)
    }

    async fn connect_all(&self, count: usize) -> anyhow::Result<Vec<RestConnection>> {
        let mut connected = Vec::new();
        for _ in 0..count {
            connected.push(self.connect().await?);
        }
        Ok(connected)
    }

    /// Returns the processor time that the masters and agents have taken.
    fn cpu_time(&self) -> Duration {
        cpu_time(self.cluster.daemon.pid())
    }

    /// Measures a workload. Neither connecting the clients nor removing the tasks counts.
    async fn run(&self, workload: MeasuredWorkload, options: &ProtectionArgs) -> anyhow::Result<WorkloadRun> {
        match workload {
            MeasuredWorkload::Changes => {
                let clients = self.connect_all(options.clients).await?;
                let time = Duration::from_secs(options.seconds);
                let changes = write_for(time, clients, || self.cpu_time()).await?;
                Ok(WorkloadRun {
                    count: changes.acknowledged,
                    took: changes.took,
                    cluster_cpu: changes.members_cpu,
                    clients_cpu: changes.clients_cpu,
                })
            }
            MeasuredWorkload::Placements => {
                let client = self.connect().await?;
                let placements = self.meter(start_tasks(client, options.tasks)).await?;
                self.remove_tasks().await?;
                Ok(placements)
            }
            MeasuredWorkload::Events => {
                let (client, mut reading) = (self.connect().await?, JoinSet::new());
                for mut connection in self.connect_all(options.streams).await? {
                    let stream = connection.request(&RestRequest::get(EVENTS, "text/event-stream")).await?;
                    anyhow::ensure!(stream.status().is_success(), "GET {EVENTS}: {}", stream.status());
                    reading.spawn(count_events(stream.into_body()));
                }
                let events = timeout(TIMEOUT, self.meter(follow_tasks(client, reading))).await;
                let events = events.context("the event streams take too long")??;
                self.remove_tasks().await?;
                Ok(events)
            }
        }
    }

    async fn remove_tasks(&self) -> anyhow::Result<()> {
        deploy(self.connect().await?, Method::DELETE, "/v2/apps/bench/placed", String::new()).await
    }

    /// Measures work that returns its number of tasks or events.
    async fn meter(&self, work: impl Future<Output = anyhow::Result<usize>>) -> anyhow::Result<WorkloadRun> {
        let cpu_times = || [self.cpu_time(), cpu_time(std::process::id())];
        let (before, began) = (cpu_times(), Instant::now());
        let count = work.await?;
        let (took, after) = (began.elapsed(), cpu_times());
        let [cluster_cpu, clients_cpu] = [0, 1].map(|number| after[number].saturating_sub(before[number]));
        Ok(WorkloadRun { count, took, cluster_cpu, clients_cpu })
    }
}

/// Waits until the clusters have done what earlier measurements have left.
async fn wait_until_idle(clusters: &[MeasuredCluster]) {
    let cpu_time = || clusters.iter().map(MeasuredCluster::cpu_time).sum::<Duration>();
    let deadline = Instant::now() + IDLE_TIMEOUT;
    let mut before = cpu_time();
    while Instant::now() < deadline {
        sleep(IDLE_INTERVAL).await;
        let now = cpu_time();
        if now.saturating_sub(before) <= IDLE_CPU {
            return;
        }
        before = now;
    }
}

/// Starts an app with so many tasks, and returns their number when its deployment has ended.
async fn start_tasks(client: RestConnection, count: usize) -> anyhow::Result<usize> {
    let app = json!({"id": "/bench/placed", "cmd": "sleep 1000000", "cpus": 0.001, "mem": 1, "disk": 0,
        "instances": count, "portDefinitions": [], "taskKillDelaySeconds": 0,
        "upgradeStrategy": {"minHealthySeconds": 0}});
    deploy(client, Method::POST, "/v2/apps", app.to_string()).await?;
    Ok(count)
}

/// Starts an app whose events all streams get, and returns the number of events that they have read together.
async fn follow_tasks(
    client: RestConnection,
    mut reading: JoinSet<anyhow::Result<usize>>,
) -> anyhow::Result<usize> {
    start_tasks(client, TASKS_WITH_EVENTS).await?;
    let mut events = 0;
    while let Some(counted) = reading.join_next().await {
        events += counted??;
    }
    Ok(events)
}

/// Sends a change, and asks until its deployment has ended.
async fn deploy(mut client: RestConnection, method: Method, path: &str, body: String) -> anyhow::Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    client.send_ok(method, path, body).await?;
    loop {
        let running = client.send_ok(Method::GET, "/v2/deployments", String::new()).await?;
        if serde_json::from_slice::<Vec<Value>>(&running)?.is_empty() {
            return Ok(());
        }
        ensure!(!stop::requested(), "interrupted");
        ensure!(Instant::now() < deadline, "the deployment takes more than {} s", TIMEOUT.as_secs());
        sleep(POLL_INTERVAL).await;
    }
}

/// Reads a stream until the deployment of the tasks has ended, and returns the number of its events.
async fn count_events(mut stream: Incoming) -> anyhow::Result<usize> {
    let (mut count, mut received) = (0, String::new());
    loop {
        let part = stream.frame().await.context("the master has closed an event stream")??;
        received.push_str(std::str::from_utf8(&part.into_data().unwrap_or_default())?);
        let Some((events, begun)) = received.rsplit_once(EVENT_END) else { continue };
        for event in events.split(EVENT_END) {
            count += 1;
            if is_end(event) {
                return Ok(count);
            }
        }
        received = begun.to_owned();
    }
}

/// Whether an event is the end of the deployment of the tasks.
fn is_end(event: &str) -> bool {
    event.trim_start().starts_with("event: deployment_success\r\n") && event.contains(APP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ratio_is_that_of_rounds_and_not_of_medians() {
        let run = |count| WorkloadRun { count, took: Duration::from_secs(1), ..WorkloadRun::default() };
        // The machine has become slower from round to round.
        let rounds = [[1000, 900], [100, 80], [10, 10], [1, 1]].map(|counts| counts.map(run));
        let compared = RateComparison::of(&rounds, WorkloadRun::per_second);
        assert_eq!(compared, RateComparison { without: 100.0, with: 80.0, ratios: [0.9, 1.0, 1.0] });
        assert_eq!(RateComparison::of(&rounds[..1], WorkloadRun::per_second).ratios, [0.9; 3]);
    }

    #[test]
    fn the_end_of_the_deployment_is_found() {
        for (kind, app, expected) in [
            ("deployment_success", "/bench/placed", true),
            ("deployment_success", "/bench/c00001-0", false),
            ("status_update_event", "/bench/placed", false),
        ] {
            let event = format!("event: {kind}\r\ndata: {{\"app\":\"{app}\"}}");
            assert_eq!(is_end(&event), expected, "{event}");
        }
    }
}
