//! `cargo xtask bench memory`: measures the memory of a one-machine cluster, idle and for each running container, beside Nomad.
//!
//! Both schedulers start helper processes from their own binary, so the sum of resident sizes would count that file many times.
//! The benchmark adds up proportional set sizes (PSS) instead. Docker and the containers are not descendants of either scheduler,
//! and are left out.

use std::num::NonZeroUsize;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::docker::{self, DockerEngine};
use harness::{DevCluster, DevOptions, cargo, remove_dev_cluster, stop};

use super::launch::{IMAGE, remove_nomad_job, start_app, start_nomad_job};
use crate::servers::nomad::{self, NomadServers};

/// Options of `cargo xtask bench memory`.
#[derive(clap::Args)]
pub struct MemoryArgs {
    /// Number of containers.
    #[arg(long, default_value = "50")]
    instances: NonZeroUsize,
    /// Seconds to wait before each measurement, in which the scheduler can return memory that it needed only briefly.
    #[arg(long, default_value_t = 30)]
    settle: u64,
}

/// Runs the benchmark.
pub fn run(options: &MemoryArgs) -> anyhow::Result<ExitCode> {
    stop::catch_signals();
    let _engine = DockerEngine::ensure()?;
    let (dir, programs) = (cargo::scratch_dir("bench-memory")?, crate::measured_programs());
    docker::create_image(IMAGE, &programs.join("hello"))?;
    println!("MB of the scheduler and its helper processes: proportional set size (its anonymous part)");
    let measured = measure_gantry(options, &dir, &programs).and_then(|()| measure_nomad(options, &dir));
    docker::remove_image(IMAGE);
    measured.map(|()| ExitCode::SUCCESS)
}

fn measure_gantry(options: &MemoryArgs, dir: &Path, programs: &Path) -> anyhow::Result<()> {
    // Nomad keeps its log on disk too.
    let data = dir.join("gantry");
    let dev = DevOptions { runtime: "docker", data_dir: Some(data.clone()), ..DevOptions::default() };
    let cluster = DevCluster::start(programs, dir, &dev)?;
    let measured = measure("Gantry", cluster.daemon.pid(), options, |count| start_app(&cluster, count));
    drop(cluster);
    measured.and(remove_dev_cluster(programs, &data))
}

fn measure_nomad(options: &MemoryArgs, dir: &Path) -> anyhow::Result<()> {
    const JOB: &str = "bench";
    if !nomad::is_installed() {
        return Ok(());
    }
    let (daemon, address) = NomadServers::start_single(dir)?;
    let measured = measure("Nomad", daemon.pid(), options, |count| start_nomad_job(address, JOB, count));
    measured.and(remove_nomad_job(address, JOB))
}

/// Prints a scheduler's memory before and after `start` has started the containers.
fn measure(
    name: &str,
    process: u32,
    options: &MemoryArgs,
    start: impl FnOnce(usize) -> anyhow::Result<Duration>,
) -> anyhow::Result<()> {
    let settled = || {
        let began = Instant::now();
        while began.elapsed().as_secs() < options.settle {
            ensure!(!stop::requested(), "interrupted");
            std::thread::sleep(Duration::from_millis(100));
        }
        TreeMemory::of(process)
    };
    let count = options.instances.get();
    let idle = settled()?;
    start(count)?;
    let busy = settled()?;

    println!("{name}");
    for (state, memory) in [("idle".to_owned(), idle), (format!("{count} containers"), busy)] {
        let TreeMemory { proportional, anonymous, processes } = memory;
        println!("  {state:16} {proportional:8.2} ({anonymous:.2})   processes: {processes}");
    }
    let [proportional, anonymous] = [busy.proportional - idle.proportional, busy.anonymous - idle.anonymous]
        .map(|added| added / count as f64);
    println!("  {:16} {proportional:8.2} ({anonymous:.2})", "each container");
    Ok(())
}

/// The memory of a process and its descendants, in MB of a million bytes.
#[derive(Clone, Copy, Debug, Default)]
struct TreeMemory {
    proportional: f64,
    /// Heaps and stacks, which the kernel can't drop as it can the pages of a binary.
    anonymous: f64,
    processes: usize,
}

impl TreeMemory {
    fn of(root: u32) -> anyhow::Result<Self> {
        let mut total = Self::default();
        let mut pending = vec![root];
        while let Some(process) = pending.pop() {
            // A helper may have exited since its parent listed it.
            let Ok(rollup) = std::fs::read_to_string(format!("/proc/{process}/smaps_rollup")) else {
                ensure!(process != root, "cannot read the memory of process {root}");
                continue;
            };
            total.proportional += megabytes(&rollup, "Pss:")?;
            total.anonymous += megabytes(&rollup, "Pss_Anon:")?;
            total.processes += 1;
            pending.extend(children(process));
        }
        Ok(total)
    }
}

fn megabytes(rollup: &str, field: &str) -> anyhow::Result<f64> {
    let value = rollup.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
    let kib: f64 = value.with_context(|| format!("smaps_rollup has no field {field}"))?.parse()?;
    Ok(kib * 1024.0 / 1e6)
}

/// Linux lists each child under the thread that started it.
fn children(process: u32) -> Vec<u32> {
    let threads = std::fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    let lists = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok());
    Vec::from_iter(lists).join(" ").split_whitespace().filter_map(|id| id.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use harness::Daemon;

    use super::*;

    #[test]
    fn a_field_is_not_confused_with_a_longer_one() -> anyhow::Result<()> {
        let rollup = "Rss:  9000 kB\nPss_Anon:  1000 kB\nPss:  2000 kB\n";
        assert_eq!(format!("{:.3}", megabytes(rollup, "Pss:")?), "2.048");
        assert!(megabytes(rollup, "Pss_File:").is_err());
        Ok(())
    }

    #[test]
    fn child_processes_are_counted() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let child = Daemon::start(Command::new("sleep").arg("60"), &dir.path().join("log"))?;
        assert!(children(std::process::id()).contains(&child.pid()));
        let [own, alone] = [TreeMemory::of(std::process::id())?, TreeMemory::of(child.pid())?];
        assert!(own.processes > alone.processes && own.proportional > alone.proportional);
        Ok(())
    }
}
