//! `cargo xtask bench backup`: the first backup of a running volume to an S3 server, and `restic backup` of the same files.
//!
//! Both commands are timed as a whole, into an existing repository without that data. Gantry's time includes its snapshot.

use std::fs;
use std::time::Instant;

use anyhow::{Context, ensure};
use harness::{DevCluster, DevOptions, RestClient, S3Server, cargo};
use serde_json::json;

use crate::{measured_programs, median};

/// Lowest speed, as a share of restic's.
const RATIO_MIN: f64 = 0.8;
const FILE_MEGABYTES: usize = 8;

/// Options of `cargo xtask bench backup`.
#[derive(clap::Args)]
pub struct BackupBenchArgs {
    /// Size of the volume, in MB. Its data compresses to half.
    #[arg(long, default_value_t = 512)]
    megabytes: usize,
    /// Number of rounds, each with new data; the result is the median.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// Runs the benchmark.
pub fn run(options: &BackupBenchArgs) -> anyhow::Result<std::process::ExitCode> {
    let scratch = tempfile::Builder::new().prefix("gantry-bench-").tempdir_in("/var/tmp")?;
    let dir = scratch.path();
    let server = S3Server::start(dir)?;
    let dev = DevOptions {
        runtime: "process",
        data_dir: Some(dir.join("data")),
        is_protected: true,
        log_filter: Some("warn"),
        ..DevOptions::default()
    };
    let cluster = DevCluster::start(&measured_programs(), dir, &dev)?;
    let ratios = measure(options, &cluster, &server, &dir.join("data"));
    cluster.remove_all()?;
    let ratio = median(ratios?);
    println!("a first backup is {ratio:.2} times as fast as restic's (goal: {RATIO_MIN})");
    ensure!(ratio >= RATIO_MIN, "the goal is missed");
    Ok(std::process::ExitCode::SUCCESS)
}

fn measure(
    options: &BackupBenchArgs,
    cluster: &DevCluster,
    server: &S3Server,
    dir: &std::path::Path,
) -> anyhow::Result<Vec<f64>> {
    let backups = |args: &[&str]| {
        let output =
            cluster.clusterctl_as_owner(&["backups"]).args(args).envs(S3Server::VARIABLES).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    };
    backups(&["enable", &server.target("gantry")])?;
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": options.megabytes + 2 * FILE_MEGABYTES}});
    cluster.create_app(&json!({"id": "/db", "cmd": "exec sleep 3600", "cpus": 0.1, "container": {"type": "MESOS", "volumes": [volume]}}))?;
    cluster.wait_until_running("/db", 1)?;
    let copies = fs::read_dir(dir)?
        .flatten()
        .flat_map(|agent| fs::read_dir(agent.path().join("volumes")))
        .flatten()
        .flatten();
    let data = copies
        .map(|copy| copy.path().join("data"))
        .find(|path| path.is_dir())
        .context("the volume is missing")?;
    let mut ratios = Vec::new();
    for _ in 0..options.rounds {
        let mut content = vec![0; FILE_MEGABYTES * 1_000_000];
        for number in 0..options.megabytes.div_ceil(FILE_MEGABYTES) {
            content.chunks_mut(128).step_by(2).for_each(fastrand::fill);
            fs::write(data.join(number.to_string()), &content)?;
        }
        cargo::run_command(std::process::Command::new("sync").arg("-f").arg(&data))?;
        let began = Instant::now();
        S3Server::restic(&server.target("first"), &["backup", &data.to_string_lossy()])?;
        let restic = began.elapsed().as_secs_f64();
        cargo::run_command(std::process::Command::new("sync").arg("-f").arg(&data))?;
        let began = Instant::now();
        backups(&["run", "/db"])?;
        let gantry = began.elapsed().as_secs_f64();
        println!("{} MB: restic {restic:.2} s, Gantry {gantry:.2} s", options.megabytes);
        ratios.push(restic / gantry);
    }
    Ok(ratios)
}
