//! `cargo xtask bench files`: runs a job array on one agent, with and without read-only files. Its tasks are processes, which start
//! fastest, so any cost of the files shows most. Only root can mount files for them.

use std::fs;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, ensure};
use harness::{DevCluster, DevOptions, cargo, docker, wait_until};

use crate::{measured_programs, median};

/// Longest time with the files, as a multiple of that without them.
const TIME_RATIO_MAX: f64 = 1.2;
/// Most disk space, as a multiple of the size of the files.
const SPACE_RATIO_MAX: f64 = 1.1;

/// Options of `cargo xtask bench files`.
#[derive(clap::Args)]
pub struct FilesBenchArgs {
    /// Size of the files, in MB. Each has 1 MB.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
    megabytes: u32,
    /// Number of indexes.
    #[arg(long, default_value_t = 100)]
    indexes: u32,
    /// Number of rounds; the output shows medians.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// Runs the benchmark.
pub fn run(options: &FilesBenchArgs) -> anyhow::Result<()> {
    ensure!(docker::is_root(), "this benchmark needs root");
    let dir = cargo::scratch_dir("bench-files")?;
    let dev = DevOptions {
        runtime: "process",
        data_dir: Some(dir.join("data")),
        log_filter: Some("warn"),
        more: vec!["--agents=1".to_owned()],
        ..DevOptions::default()
    };
    let cluster = DevCluster::start(&measured_programs(), &dir, &dev)?;
    fs::create_dir(dir.join("input"))?;
    let mut content = vec![0; 1_000_000];
    for number in 0..options.megabytes {
        fastrand::Rng::new().fill(&mut content);
        fs::write(dir.join(format!("input/{number}")), &content)?;
    }
    let timed = |args: &[&str]| {
        let begun = Instant::now();
        let output = cluster.clusterctl(&["run"]).args(args).current_dir(&dir).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(begun.elapsed().as_secs_f64())
    };
    let used_megabytes = || -> anyhow::Result<f64> {
        let output = Command::new("du")
            .args(["-sB1", "--exclude=reserve", "--exclude=master*", "data"])
            .current_dir(&dir)
            .output()?;
        Ok(String::from_utf8(output.stdout)?.split_whitespace().next().context("no size")?.parse::<f64>()?
            / 1e6)
    };
    let array = format!("--array=1-{}", options.indexes);
    timed(&[&array, "--cpus=0.01", "--mem=32", "--name=plain", "--", "test", "-d", "."])?;
    let before = used_megabytes()?;
    let first = timed(&[
        &array,
        "--cpus=0.01",
        "--mem=32",
        "--name=files",
        "--mount=input",
        "--",
        "test",
        "-s",
        "input/0",
    ])?;
    // The blocks are removed once the copy is on disk.
    let space = wait_until("one copy of the files", || {
        let space = used_megabytes()? - before;
        ensure!(space <= SPACE_RATIO_MAX * f64::from(options.megabytes), "they take {space:.0} MB");
        Ok(space)
    })?;
    let mut rounds = Vec::new();
    for _ in 0..options.rounds {
        rounds.push([timed(&["--job=plain"])?, timed(&["--job=files"])?]);
    }
    let [plain, files] = [0, 1].map(|at| median(rounds.iter().map(|round| round[at]).collect()));
    println!("disk space     {space:7.0} MB for {} MB in {} indexes", options.megabytes, options.indexes);
    println!("first run      {first:7.3} s, with the upload and the unpacking");
    println!("without files  {plain:7.3} s");
    println!("with files     {files:7.3} s, {:.2} times as long", files / plain);
    drop(cluster);
    fs::remove_dir_all(&dir)?;
    ensure!(files <= TIME_RATIO_MAX * plain, "with files it takes more than {TIME_RATIO_MAX} times as long");
    Ok(())
}
