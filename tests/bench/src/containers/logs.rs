//! `cargo xtask bench logs`: `clusterctl logs --grep` beside `zcat | grep`, and what quiet containers cost the agent.
//!
//! The archive has a day of access log. The tenfold one has ten hard links to each sealed segment, so all of it is in the page
//! cache, as the file for `zcat` is.

use std::fs::{self, File};
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Instant, UNIX_EPOCH};

use anyhow::{Context, ensure};
use harness::cargo::{self, output_of};
use harness::process_memory::ProcessMemory;
use harness::{Daemon, wait_until};
use log_archive::{Archive, Batch, LogCursor, LogSource};
use spec::wire::LogFile;

use super::idle;
use crate::servers::gantry::GantryServers;
use crate::servers::server_group::{ServerGroup, ServerKind};
use crate::{measured_programs, median};

const PATTERN: &str = "timeout after [0-9]+ ms";
const LINE_BYTES: u64 = 125;
const DAY_NANOS: u64 = 86_400_000_000_000;

/// Options of `cargo xtask bench logs`.
#[derive(clap::Args)]
pub struct LogsBenchArgs {
    /// What is measured.
    #[arg(long, value_delimiter = ',', default_value = "search,tenfold,quiet,requests")]
    parts: Vec<Part>,
    /// Size of the lines in MB.
    #[arg(long, default_value_t = 1000)]
    megabytes: u64,
    /// Number of quiet containers.
    #[arg(long, default_value_t = 200)]
    containers: usize,
    /// Time for which they are measured.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    Search,
    /// Includes `search`, which it is compared with.
    Tenfold,
    Quiet,
    /// Searches among a million requests.
    Requests,
}

/// Runs the benchmark.
pub async fn run(options: &LogsBenchArgs) -> anyhow::Result<()> {
    let dir = cargo::scratch_dir("bench-logs")?;
    if options.parts.contains(&Part::Search) || options.parts.contains(&Part::Tenfold) {
        let measured = search(options, &dir).await;
        fs::remove_dir_all(dir.join("agent/logs"))?;
        fs::remove_file(dir.join("lines.gz"))?;
        measured?;
    }
    if options.parts.contains(&Part::Quiet) {
        idle::measure_containers(options.containers, options.seconds, &dir).await?;
    }
    if options.parts.contains(&Part::Requests) {
        super::requests::run(&cargo::scratch_dir("bench-requests")?).await?;
    }
    Ok(())
}

async fn search(options: &LogsBenchArgs, dir: &Path) -> anyhow::Result<()> {
    let clusterctl = measured_programs().join("clusterctl");
    let masters = GantryServers::new(&measured_programs(), dir, 1)?;
    let mut agent = Command::new(&clusterctl);
    harness::add_agent_args(
        &mut agent,
        "process",
        &dir.join("agent"),
        Ipv4Addr::LOCALHOST.into(),
        &masters.rpc(),
    );
    agent.args(["--no-resolver", "--log-archive-size=1000G"]);
    generate(dir, options.megabytes)?;
    let masters = ServerGroup::start(masters, dir, 1).await?;
    let logs = |args: &[&str]| {
        let mut command = Command::new(&clusterctl);
        command.arg(format!("--master=http://{}", masters.kind.address(0))).args(["logs", "/web"]).args(args);
        command
    };
    let (baseline, matches) = timed(
        Command::new("sh")
            .current_dir(dir)
            .env("LC_ALL", "C")
            .args(["-c", &format!("zcat lines.gz | grep -E '{PATTERN}'")]),
        1,
    )?;
    println!("zcat | grep, {} MB: {baseline:.2} s, {matches} lines", options.megabytes);
    let mut measure = |copies: usize, runs: usize| {
        let mut agent = Daemon::start(&mut agent, &dir.join("agent.log"))?;
        wait_until("the agent", || output_of(&mut logs(&["--grep=.", "--tail=1"])))?;
        let before = ProcessMemory::of(agent.pid())?.peak >> 10;
        let (seconds, lines) = timed(&mut logs(&["--grep", PATTERN]), runs)?;
        ensure!(lines == matches * copies, "the search found {lines} lines");
        let after = ProcessMemory::of(agent.pid())?.peak >> 10;
        let size = options.megabytes * copies as u64;
        println!(
            "logs --grep, {size} MB: {seconds:.2} s; the agent's peak memory goes from {before} to {after} MiB"
        );
        for args in [&["--since=5m", "--grep=status=404"][..], &["--since=5m"]] {
            let (seconds, lines) = timed(&mut logs(args), runs)?;
            println!("  logs {}: {seconds:.2} s, {lines} lines", args.join(" "));
        }
        agent.stop().map(|_| seconds)
    };
    let once = measure(1, 3)?;
    println!("  {:.1} times as fast as zcat | grep", baseline / once);
    if options.parts.contains(&Part::Tenfold) {
        multiply(&dir.join("agent/logs"))?;
        println!("  {:.1} times as long as a tenth of it", measure(10, 1)? / once);
    }
    Ok(())
}

/// Returns the median seconds of a command, and the number of lines that it prints.
pub(super) fn timed(command: &mut Command, runs: usize) -> anyhow::Result<(f64, usize)> {
    let mut times = Vec::new();
    let mut lines = 0;
    for _ in 0..runs {
        let began = Instant::now();
        lines = output_of(command)?.lines().count();
        times.push(began.elapsed().as_secs_f64());
    }
    Ok((median(times), lines))
}

/// Writes the same lines to an agent's archive and to `lines.gz`.
fn generate(dir: &Path, megabytes: u64) -> anyhow::Result<()> {
    cargo::run_command(Command::new("mkdir").args(["-m", "700"]).arg(dir.join("agent")))?;
    let mut archive = Archive::open(&dir.join("agent/logs"), |_| false)?;
    let mut gzip = Command::new("gzip")
        .arg("-1")
        .stdin(Stdio::piped())
        .stdout(File::create(dir.join("lines.gz"))?)
        .spawn()?;
    let task = "web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1".parse()?;
    let source = LogSource {
        task,
        file: LogFile::Stdout,
        version: Default::default(),
        container: String::new(),
        is_main: true,
    };
    let lines = megabytes * 1_000_000 / LINE_BYTES;
    // The day ends a minute from now, so that five minutes are still left when it is written.
    let start = u64::try_from(UNIX_EPOCH.elapsed()?.as_nanos())? + 60_000_000_000 - DAY_NANOS;
    let mut rng = fastrand::Rng::with_seed(1);
    for first in (0..lines).step_by(200) {
        let mut batch = Batch::new(source.clone(), LogCursor::default());
        let mut text = Vec::new();
        for number in first..first + 200 {
            let begin = text.len();
            let result = if number % 10_000 == 0 { "timeout after" } else { "answered with" };
            let status = if rng.u8(..50) == 0 { 404 } else { 200 };
            let [client, order, millis] = [256, 1000, 1000].map(|end| rng.u32(100..end));
            writeln!(
                text,
                "level=info request={number:011} client=10.0.0.{client} method=GET path=/api/v1/orders/{order} status={status} result=\"{result} {millis} ms\""
            )?;
            batch.push(start + number * (DAY_NANOS / lines) + rng.u64(..1_000_000), &text[begin..]);
        }
        ensure!(
            text.len() as u64 >= 200 * LINE_BYTES,
            "the lines are shorter than they count: {}",
            text.len()
        );
        archive.append(&batch)?;
        gzip.stdin.as_mut().context("no pipe")?.write_all(&text)?;
    }
    ensure!(gzip.wait()?.success(), "gzip failed");
    archive.trim(u64::MAX, u64::MAX, u64::MAX)?;
    println!("{lines} lines take {} MB in the archive", archive.bytes() / 1_000_000);
    Ok(())
}

/// Adds nine links to each segment, under other numbers.
fn multiply(archive: &Path) -> anyhow::Result<()> {
    let app = fs::read_dir(archive)?.next().context("the archive is empty")??.path();
    for file in fs::read_dir(&app)?.collect::<Result<Vec<_>, _>>()? {
        if let Some((number, rest)) = file.file_name().to_string_lossy().split_once('-') {
            (1..10).try_for_each(|copy| {
                fs::hard_link(file.path(), app.join(format!("{copy}{number:0>9}-{rest}")))
            })?;
        }
    }
    Ok(())
}
