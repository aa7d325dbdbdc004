//! `cargo xtask bench ingress`: the load balancer beside HAProxy, Caddy and Traefik, which are used if they are in `PATH`.
//!
//! Each proxy runs on the first processor, and the clients and backends on the others. Speed is measured with one route,
//! so that it does not depend on how a proxy searches its routes. Changes and memory are measured with a thousand.

mod clients;
mod rules;
mod servers;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use harness::process_memory::ProcessMemory;
use harness::{cargo, packages, stop};

use crate::median;
use crate::servers::pinning::processors;
use crate::servers::server_group::cpu_time;
use clients::{SCHEMES, UPLOAD_BYTES, WrkResult};
use servers::{ProxyKind, ProxySetup, RunningProxy};

/// Connections of a measurement of throughput.
const CONNECTIONS: usize = 64;
/// Routes during the measurements of changes and memory.
const ROUTES: usize = 1_000;
/// Changes of one route's backend; the table has the median.
const CHANGES: usize = 5;
/// The pause before a change, in which a proxy finishes the work of the last one.
const CHANGE_PAUSE: Duration = Duration::from_millis(500);

/// The goals for Gantry's requests per CPU second, as multiples of those of others. A baseline may record no requests.
const RATIOS_MIN: [(ProxyKind, f64); 4] = [
    (ProxyKind::Baseline, 0.85),
    (ProxyKind::HAProxy, 1.0),
    (ProxyKind::Caddy, 2.0),
    (ProxyKind::Traefik, 2.0),
];
/// The goal for an upload over HTTPS, as a multiple of HAProxy's speed.
const UPLOAD_RATIO_MIN: f64 = 0.8;
const RESIDENT_MB_MAX: f64 = 30.0;
const CHANGE_MILLIS_MAX: f64 = 50.0;
/// Memory counts as constant if it grows by less than a hundredth of the upload.
const UPLOAD_GROWTH_MB_MAX: f64 = UPLOAD_BYTES as f64 / 1e8;

/// Options of `cargo xtask bench ingress`.
#[derive(clap::Args)]
pub struct ProxyBenchArgs {
    /// Duration of each measurement of throughput in seconds. In a short one, the TLS handshakes distort the result.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of these measurements for each proxy and scheme; the table has the medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    /// Leaves out HAProxy, Caddy and Traefik.
    #[arg(long)]
    no_peers: bool,
    /// The `clusterctl` of an earlier release, to compare with.
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    /// The tables to measure.
    #[arg(long, value_delimiter = ',', default_value = "plain,rules,upload,changes")]
    only: Vec<ProxyMeasurement>,
}

#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
enum ProxyMeasurement {
    /// Small requests on a route without rules.
    Plain,
    /// The same with an allow list, headers and a password.
    Rules,
    /// A large upload over HTTPS.
    Upload,
    /// Changes and memory with many routes.
    Changes,
}

/// Runs the benchmark. Fails if a goal was missed.
pub fn run(options: &ProxyBenchArgs) -> anyhow::Result<ExitCode> {
    stop::catch_signals();
    packages::ensure_programs(&[("wrk", "wrk"), ("curl", "curl"), ("openssl", "openssl")])?;
    let dir = cargo::scratch_dir("bench-ingress")?;
    let (own, others) = (processors(0, 1), processors(1, usize::MAX));
    // The backends and the clients inherit this.
    let pin = ["-p", "-c", &others, &std::process::id().to_string()];
    cargo::run_command(Command::new("taskset").args(pin).stdout(Stdio::null()))?;
    let mut setup = ProxySetup::new(&dir, own, options.baseline.clone())?;
    let mut missed = Vec::new();
    for &measurement in &options.only {
        println!("\n{measurement:?}\n");
        setup.has_rules = measurement == ProxyMeasurement::Rules;
        let peers = RATIOS_MIN.into_iter().map(|(kind, _)| kind).filter(|kind| match (measurement, kind) {
            (ProxyMeasurement::Rules, ProxyKind::Baseline | ProxyKind::HAProxy)
            | (ProxyMeasurement::Upload, ProxyKind::Caddy | ProxyKind::Traefik) => false,
            (_, ProxyKind::Baseline) => options.baseline.is_some(),
            _ => !options.no_peers && kind.is_installed(&setup),
        });
        let kinds = [ProxyKind::Gantry].into_iter().chain(peers);
        let proxies =
            kinds.map(|kind| RunningProxy::start(kind, &setup)).collect::<anyhow::Result<Vec<_>>>()?;
        missed.extend(match measurement {
            ProxyMeasurement::Plain | ProxyMeasurement::Rules => compare_requests(options, &proxies, &dir)?,
            ProxyMeasurement::Upload => compare_uploads(options, &proxies, &dir)?,
            ProxyMeasurement::Changes => compare_changes(options, proxies, &dir)?,
        });
    }
    missed.iter().for_each(|goal| println!("missed: {goal}"));
    Ok(if missed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn compare_uploads(
    options: &ProxyBenchArgs,
    proxies: &[RunningProxy],
    dir: &Path,
) -> anyhow::Result<Vec<String>> {
    let mut rounds = vec![[Vec::new(), Vec::new()]; proxies.len()];
    let speed = |time: Duration| UPLOAD_BYTES as f64 / 1e6 / time.as_secs_f64();
    for _ in 0..options.rounds {
        for (proxy, [by_clock, by_cpu]) in proxies.iter().zip(&mut rounds) {
            let before = cpu_time(proxy.pid());
            by_clock.push(speed(clients::upload(proxy, "https", dir)?));
            by_cpu.push(speed(cpu_time(proxy.pid()).saturating_sub(before)));
        }
    }
    println!("| proxy | MB/s | Gantry's ratio | MB per CPU second | Gantry's ratio |\n|---|---|---|---|---|");
    let medians: Vec<_> = rounds.into_iter().map(|speeds| speeds.map(median)).collect();
    let mut missed = Vec::new();
    for (proxy, [by_clock, by_cpu]) in proxies.iter().zip(&medians) {
        let ratio = medians[0][0] / by_clock;
        let cpu_ratio = medians[0][1] / by_cpu;
        println!("| {:?} | {by_clock:.0} | {ratio:.2} | {by_cpu:.0} | {cpu_ratio:.2} |", proxy.kind);
        if proxy.kind == ProxyKind::HAProxy && ratio.min(cpu_ratio) < UPLOAD_RATIO_MIN {
            missed.push(format!("an upload has less than {UPLOAD_RATIO_MIN} of HAProxy's speed"));
        }
    }
    Ok(missed)
}

fn compare_requests(
    options: &ProxyBenchArgs,
    proxies: &[RunningProxy],
    dir: &Path,
) -> anyhow::Result<Vec<String>> {
    proxies.iter().filter(|proxy| proxy.has_rules()).try_for_each(clients::check_rules)?;
    let mut missed = Vec::new();
    println!(
        "| scheme | proxy | requests per CPU second | Gantry's ratio | requests per second | p50, ms | p99, ms | \
         p50 of one connection, ms | failures |\n|---|---|---|---|---|---|---|---|---|"
    );
    for scheme in SCHEMES {
        missed.extend(compare_speed(options, proxies, scheme, dir)?);
    }
    Ok(missed)
}

fn compare_changes(
    options: &ProxyBenchArgs,
    proxies: Vec<RunningProxy>,
    dir: &Path,
) -> anyhow::Result<Vec<String>> {
    let mut missed = Vec::new();
    println!(
        "| proxy | change in effect, ms | slowest change, ms | resident with {ROUTES} routes, MB | \
         of that anonymous, MB | HTTP upload, MB/s | growth, MB | HTTPS upload, MB/s | growth, MB |\n\
         |---|---|---|---|---|---|---|---|---|"
    );
    // Each proxy ends after its turn, so that its garbage collector cannot delay the next.
    for mut proxy in proxies {
        missed.extend(measure_with_many_routes(&mut proxy, options.seconds, dir)?);
    }
    Ok(missed)
}

/// Prints a row for each proxy, of which Gantry is the first. Returns the goals that were missed.
fn compare_speed(
    options: &ProxyBenchArgs,
    proxies: &[RunningProxy],
    scheme: &str,
    dir: &Path,
) -> anyhow::Result<Vec<String>> {
    // This also warms them up.
    let alone = proxies.iter().map(|proxy| clients::wrk(proxy, scheme, 1, 1, dir));
    let alone = alone.collect::<anyhow::Result<Vec<_>>>()?;
    let mut rounds = vec![Vec::new(); proxies.len()];
    // They take turns, so that a busy moment of the machine does not fall on one of them alone.
    for _ in 0..options.rounds {
        for (proxy, results) in proxies.iter().zip(&mut rounds) {
            results.push(clients::wrk(proxy, scheme, CONNECTIONS, options.seconds, dir)?);
        }
    }
    let mut missed = Vec::new();
    for (index, proxy) in proxies.iter().enumerate() {
        let of =
            |index: usize, value: fn(&WrkResult) -> f64| median(rounds[index].iter().map(value).collect());
        let (kind, speed) = (proxy.kind, of(index, WrkResult::per_cpu_second));
        let ratio = of(0, WrkResult::per_cpu_second) / speed;
        let failures: u64 = rounds[index].iter().chain([&alone[index]]).map(|it| it.failures).sum();
        println!(
            "| {scheme} | {kind:?} | {speed:.0} | {ratio:.2} | {:.0} | {:.2} | {:.2} | {:.3} | {failures} |",
            of(index, |it| it.requests / it.seconds),
            of(index, |it| it.p50_millis),
            of(index, |it| it.p99_millis),
            alone[index].p50_millis,
        );
        if failures > 0 {
            missed.push(format!("{scheme}: {failures} requests to {kind:?} failed"));
        }
        if let Some((_, goal)) = RATIOS_MIN.iter().find(|(peer, goal)| *peer == kind && ratio < *goal) {
            missed.push(format!("{scheme}: Gantry has {ratio:.2} times the speed of {kind:?}, not {goal}"));
        }
    }
    Ok(missed)
}

/// Prints the row of a proxy. Returns the goals that were missed.
fn measure_with_many_routes(
    proxy: &mut RunningProxy,
    seconds: u64,
    dir: &Path,
) -> anyhow::Result<Vec<String>> {
    let mut changes = Vec::new();
    for _ in 0..=CHANGES {
        std::thread::sleep(CHANGE_PAUSE);
        changes.push(proxy.switch_backend(ROUTES)?.as_secs_f64() * 1e3);
    }
    // The first one also added the routes.
    changes.remove(0);
    let (slowest, change) = (changes.iter().copied().fold(0.0, f64::max), median(changes));
    // A reload replaces the process of HAProxy by one that has served nothing.
    clients::wrk(proxy, "https", CONNECTIONS, seconds, dir)?;
    let memory = || ProcessMemory::of(proxy.pid());
    let megabytes = |kib: u64| kib as f64 * 1024.0 / 1e6;
    let [resident, anonymous] = memory().map(|it| [it.resident, it.anonymous].map(megabytes))?;
    let mut row =
        format!("| {:?} | {change:.1} | {slowest:.1} | {resident:.1} | {anonymous:.1} |", proxy.kind);
    let mut goals = vec![
        ("ms until a change is in effect", change, CHANGE_MILLIS_MAX),
        ("MB of resident memory", resident, RESIDENT_MB_MAX),
    ];
    for scheme in SCHEMES {
        // This resets the peak to the current size.
        std::fs::write(format!("/proc/{}/clear_refs", proxy.pid()), "5")?;
        let before = memory()?.resident;
        let speed = UPLOAD_BYTES as f64 / 1e6 / clients::upload(proxy, scheme, dir)?.as_secs_f64();
        let growth = megabytes(memory()?.peak.saturating_sub(before));
        row += &format!(" {speed:.0} | {growth:.1} |");
        goals.push(("MB more for an upload", growth, UPLOAD_GROWTH_MB_MAX));
    }
    println!("{row}");
    goals.retain(|(_, value, limit)| proxy.kind == ProxyKind::Gantry && value > limit);
    Ok(goals
        .iter()
        .map(|(what, value, limit)| format!("Gantry needs {value:.1} {what}, over {limit}"))
        .collect())
}
