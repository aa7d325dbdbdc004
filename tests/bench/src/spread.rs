//! `cargo xtask bench spread`: moves a volume, and brings one upload to many agents, in a cluster with TLS.
//!
//! The upload is a directory. It travels as an image does, which agents that share a Docker Engine would load only once. The agents
//! would have machines of their own, so they run only when a processor is idle, and leave one to the leader during the distribution.

use std::cell::Cell;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use base::ids::GroupId;
use harness::cargo::run_command;
use harness::{Daemon, DevCluster, DevOptions, RestClient, add_agent_args, cargo, wait_for};
use serde_json::{Value, json};

use crate::transfer::{copy_with_tar, log_in, sync};
use crate::{measured_programs, median};

const LEADER_SHARE_MAX: f64 = 0.02;
const SLOWDOWN_MAX: f64 = 2.0;
const MOVE_RATIO_MIN: f64 = 0.7;
const PAUSE: Duration = Duration::from_millis(10);
const IDLE_TIME: Duration = Duration::from_secs(5);
const TIME_MAX: Duration = Duration::from_secs(300);

/// Options of `cargo xtask bench spread`.
#[derive(clap::Args)]
pub struct SpreadBenchArgs {
    /// Size of the upload and of the volume, in MB. Each agent needs up to twice as much disk space.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    megabytes: u32,
    /// Number of agents.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u8).range(4..=100))]
    agents: u8,
    /// Directory for the master's data, so that its log need not share a disk with all agents.
    #[arg(long)]
    master_dir: Option<PathBuf>,
}

/// Runs the benchmark.
pub async fn run(options: &SpreadBenchArgs) -> anyhow::Result<()> {
    let dir = cargo::scratch_dir("bench-spread")?;
    let master_dir =
        options.master_dir.as_ref().unwrap_or(&dir).join(format!("master-{}", std::process::id()));
    let dev = DevOptions {
        runtime: "hollow",
        data_dir: Some(master_dir.clone()),
        is_protected: true,
        log_filter: Some("warn"),
        ..DevOptions::default()
    };
    let cluster = DevCluster::start(&measured_programs(), &dir, &dev)?;
    let agents = (0..options.agents).map(|number| start_agent(&cluster, &dir, number));
    let agents = agents.collect::<anyhow::Result<Vec<_>>>()?;
    cluster.wait_for_agents(agents.len() + 1)?;
    write_files(&dir.join("source"), options.megabytes).await?;
    let measured = async {
        let ratio = move_volume(&cluster, &dir, options.megabytes).await?;
        crate::guard::rate("move beside tar", ratio);
        agents.iter().try_for_each(leave_first_processor)?;
        spread(&cluster, &dir, options).await?;
        ensure!(ratio >= MOVE_RATIO_MIN, "a move has less than {MOVE_RATIO_MIN} of the throughput of tar");
        Ok(())
    };
    let measured = measured.await;
    cluster.remove_all()?;
    drop((agents, cluster));
    fs::remove_dir_all(master_dir)?;
    // The standby processes of the agents create their locks again before they end.
    wait_for("the removal of the agents' data", || Ok(fs::remove_dir_all(&dir).is_ok()))?;
    measured
}

fn start_agent(cluster: &DevCluster, dir: &Path, number: u8) -> anyhow::Result<Daemon> {
    let token =
        String::from_utf8(cluster.clusterctl_as_owner(&["tokens", "create", "agent"]).output()?.stdout)?;
    let rpc = cluster.get("/v2/masters")?["masters"][0]["rpc"].as_str().context("no master")?.parse()?;
    let name = format!("agent-{number}");
    let mut command = Command::new("chrt");
    command.args(["--idle", "0"]).arg(measured_programs().join("clusterctl"));
    add_agent_args(
        &mut command,
        "process",
        &dir.join(&name),
        Ipv4Addr::new(127, 0, 1, number + 1).into(),
        &[rpc],
    );
    command.args(["--hostname", &name, "--token", token.trim(), "--gc-disk-headroom=0", "--no-resolver"]);
    command.arg(format!("--ports={0}-{0}", 31_500 + u16::from(number)));
    Daemon::start(&mut command, &dir.join(format!("{name}.log")))
}

fn leave_first_processor(agent: &Daemon) -> anyhow::Result<()> {
    let others = format!("1-{}", std::thread::available_parallelism()?.get() - 1);
    // It fails if a thread ends meanwhile.
    harness::wait_until("taskset", || {
        cargo::output_of(Command::new("taskset").args(["-apc", &others, &agent.pid().to_string()])).map(drop)
    })
}

fn app(id: &str, instances: u8) -> Value {
    json!({"id": id, "cmd": "exec sleep 3600", "cpus": 0.01, "mem": 16, "instances": instances, "portDefinitions": [],
        "constraints": [["hostname", "UNIQUE"], ["hostname", "LIKE", "agent-.*"]]})
}

async fn write_files(dir: &Path, megabytes: u32) -> anyhow::Result<()> {
    fs::create_dir_all(dir)?;
    let mut content = vec![0; 1_000_000];
    for number in 0..megabytes {
        fastrand::Rng::new().fill(&mut content);
        fs::write(dir.join(number.to_string()), &content)?;
    }
    sync(dir).await
}

/// Returns the throughput of a move, from the request to the switch, as a share of that of `tar`.
async fn move_volume(cluster: &DevCluster, dir: &Path, megabytes: u32) -> anyhow::Result<f64> {
    let mut database = app("/db", 1);
    let data = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": megabytes}});
    database["container"] = json!({"type": "MESOS", "volumes": [data]});
    cluster.create_app(&database)?;
    cluster.wait_for_tasks(1)?;
    let volume = || anyhow::Ok(cluster.get("/v1/volumes")?["volumes"][0].clone());
    let first = volume()?["host"].as_str().context("no volume")?.to_owned();
    let copies = fs::read_dir(dir.join(&first).join("volumes"))?.flatten();
    let source =
        copies.map(|copy| copy.path().join("data")).find(|data| data.is_dir()).context("no volume")?;
    write_files(&source, megabytes).await?;
    let mut rounds = Vec::new();
    for target in (0..4).map(|number| format!("agent-{number}")).filter(|host| *host != first).take(3) {
        let tar = copy_with_tar(&dir.join("source"), &dir.join("copy")).await?.as_secs_f64();
        fs::remove_dir_all(dir.join("copy"))?;
        sync(dir).await?;
        // A scan reads files again that were changed just before the last one.
        sleep(Duration::from_secs(3));
        wait_for("the task", || Ok(cluster.running_tasks()?.len() == 1))?;
        let begun = Instant::now();
        run_command(
            &mut cluster.clusterctl_as_owner(&["volumes", "move", "/db", "--to", &target, "--detach"]),
        )?;
        while volume()?["transfer"]["state"].as_str().is_some_and(|state| state != "held") {
            sleep(PAUSE);
        }
        let copied = begun.elapsed().as_secs_f64();
        while !volume()?["transfer"].is_null() {
            sleep(PAUSE);
        }
        rounds.push([tar, copied, begun.elapsed().as_secs_f64()]);
        ensure!(volume()?["host"] == target, "the move has failed: {}", volume()?);
    }
    let [tar, copied, moved] = [0, 1, 2].map(|at| median(rounds.iter().map(|round| round[at]).collect()));
    println!("tar through TLS {tar:7.3} s");
    println!("move            {moved:7.3} s, {:.2} of the throughput of tar", tar / moved);
    println!("until the stop  {copied:7.3} s, {:.2}", tar / copied);
    Ok(tar / moved)
}

async fn spread(cluster: &DevCluster, dir: &Path, options: &SpreadBenchArgs) -> anyhow::Result<()> {
    let scan = Arc::new(blobs::scan(&dir.join("source"), blobs::ScanMode::Plain)?);
    let uploaded = Cell::new(0);
    let tree = log_in(cluster)?.upload(&GroupId::root(), scan, &|bytes, _| uploaded.set(bytes)).await?;
    let idle = p99_of_writes(cluster, |elapsed| Ok(elapsed >= IDLE_TIME))?;
    let before = cluster.transferred_bytes()?;
    let mut site = app("/site", options.agents);
    site["files"] = json!([{"tree": tree.id, "target": "site", "readOnly": true}]);
    let begun = Instant::now();
    cluster.create_app(&site)?;
    let busy = p99_of_writes(cluster, |_| Ok(cluster.app("/site")?["tasksRunning"] == options.agents))?;
    let seconds = begun.elapsed().as_secs_f64();
    let after = cluster.transferred_bytes()?;
    let [direct, relayed] = [0, 1].map(|at| (after[at] - before[at]) as f64 / 1e6);
    let share = relayed / (direct + relayed);
    let to_holders = uploaded.get() as f64 / 1e6 * tree.holders.len() as f64;
    let share_of_all = (to_holders + relayed) / (to_holders + relayed + direct);
    println!("upload          {to_holders:.0} MB from the leader to {} holders", tree.holders.len());
    println!("distribution    {seconds:7.3} s, {direct:.0} MB direct, {relayed:.0} MB relayed");
    println!(
        "leader's share  {:.1} % of the distribution, {:.1} % with the upload",
        100.0 * share,
        100.0 * share_of_all
    );
    println!("p99 of writes   {idle:.2?} idle, {busy:.2?} during the distribution");
    ensure!(share < LEADER_SHARE_MAX, "the leader carries too much of the distribution");
    crate::guard::cost("p99 of writes meanwhile, ms", busy.as_secs_f64() * 1e3);
    ensure!(busy <= idle.mul_f64(SLOWDOWN_MAX), "writes take more than {SLOWDOWN_MAX} times as long");
    Ok(())
}

/// Changes an app without tasks again and again, until `is_done` with the time so far.
fn p99_of_writes(
    cluster: &DevCluster,
    is_done: impl Fn(Duration) -> anyhow::Result<bool>,
) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    let mut times = Vec::new();
    while times.is_empty() || !is_done(begun.elapsed())? {
        ensure!(begun.elapsed() < TIME_MAX, "the tasks do not start");
        let change = json!({"cmd": format!("echo {}", fastrand::u64(..)), "instances": 0});
        let sent = Instant::now();
        cluster.request_ok("PUT", "/v2/apps/writes?force=true", &change)?;
        times.push(sent.elapsed());
        sleep(PAUSE);
    }
    times.sort();
    Ok(times[times.len() * 99 / 100])
}
