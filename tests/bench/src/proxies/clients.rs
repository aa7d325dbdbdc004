//! The clients of the proxies: `wrk` for small requests, and `curl` for an upload. Both speak HTTP/1.1.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::stop;

use super::rules::AUTHORIZATION;
use super::servers::{HOST, ProxyKind, RunningProxy};
use crate::servers::server_group::cpu_time;

pub(super) const SCHEMES: [&str; 2] = ["http", "https"];
pub(super) const UPLOAD_BYTES: u64 = 1_000_000_000;

/// Makes `wrk` end its output with a [`WrkResult`].
const REPORT: &str = r#"function done(run, latency)
  local e = run.errors
  print(string.format('{"requests": %d, "seconds": %f, "failures": %d, "p50_millis": %f, "p99_millis": %f}',
    run.requests, run.duration / 1e6, e.connect + e.read + e.write + e.status + e.timeout,
    latency:percentile(50) / 1e3, latency:percentile(99) / 1e3))
end
"#;

/// What one run of `wrk` has measured.
#[derive(Clone, serde::Deserialize)]
pub(super) struct WrkResult {
    pub(super) requests: f64,
    pub(super) seconds: f64,
    /// Errors of connections, timeouts, and responses with 4xx or 5xx.
    pub(super) failures: u64,
    pub(super) p50_millis: f64,
    pub(super) p99_millis: f64,
    /// The CPU time of the proxy.
    #[serde(skip)]
    cpu: Duration,
}

impl WrkResult {
    pub(super) fn per_cpu_second(&self) -> f64 {
        self.requests / self.cpu.as_secs_f64().max(0.01)
    }
}

/// Sends requests over connections that stay open, each as soon as the last one is answered.
pub(super) fn wrk(
    proxy: &RunningProxy,
    scheme: &str,
    connections: usize,
    seconds: u64,
    dir: &Path,
) -> anyhow::Result<WrkResult> {
    let script = dir.join("report.lua");
    std::fs::write(&script, REPORT)?;
    let mut command = Command::new("wrk");
    command.args(["-t1", &format!("-c{connections}"), &format!("-d{seconds}"), "-s"]).arg(script);
    if proxy.has_rules() {
        command.args(["-H", AUTHORIZATION]);
    }
    let before = cpu_time(proxy.pid());
    let text = output(&mut command, &proxy.url(scheme))?;
    let result: WrkResult = serde_json::from_str(text.lines().last().unwrap_or_default())
        .with_context(|| format!("wrk printed something else:\n{text}"))?;
    ensure!(result.requests > 0.0, "{:?} answered no request:\n{text}", proxy.kind);
    let mut of_agent = Duration::ZERO;
    if proxy.kind == ProxyKind::Gantry {
        // The spool may have had no room for all of them, since nobody has taken it meanwhile.
        let (count, time) = proxy.archive_requests()?;
        ensure!(count > 0, "Gantry has recorded no request");
        of_agent = time.mul_f64((result.requests / count as f64).max(1.0));
    }
    Ok(WrkResult { cpu: cpu_time(proxy.pid()).saturating_sub(before) + of_agent, ..result })
}

/// Uploads [`UPLOAD_BYTES`], and returns the time until the backend had them all.
pub(super) fn upload(proxy: &RunningProxy, scheme: &str, dir: &Path) -> anyhow::Result<Duration> {
    // The file is sparse, so it takes no space on the disk.
    let file = dir.join("upload");
    File::create(&file)?.set_len(UPLOAD_BYTES)?;
    // Filling the page cache can take longer than the upload.
    std::io::copy(&mut File::open(&file)?, &mut std::io::sink())?;
    let mut command = Command::new("curl");
    command.args([
        "-q",
        "-sS",
        "-m",
        "60",
        "--noproxy",
        "*",
        "--insecure",
        "--http1.1",
        "-H",
        "Expect:",
        "-T",
    ]);
    let started = Instant::now();
    let answer = output(command.arg(&file), &proxy.url(scheme));
    let time = started.elapsed();
    std::fs::remove_file(file)?;
    let answer = answer?;
    ensure!(
        answer.ends_with(&format!(" {UPLOAD_BYTES}")),
        "{:?} answered an upload with {answer}",
        proxy.kind
    );
    Ok(time)
}

/// Checks that the rules are in effect, which also has the proxy cache the password.
pub(super) fn check_rules(proxy: &RunningProxy) -> anyhow::Result<()> {
    let other_client = ["-H", AUTHORIZATION, "--interface", "127.0.0.2"];
    for (args, expected) in
        [(&[][..], " 401 "), (&other_client[..], " 403 "), (&other_client[..2], "x-frame-options: deny")]
    {
        let answer = output(
            Command::new("curl").args(["-q", "-sSi", "--noproxy", "*"]).args(args),
            &proxy.url("http"),
        )?;
        ensure!(
            answer.to_lowercase().contains(expected),
            "{:?} does not follow its rules: {answer}",
            proxy.kind
        );
    }
    Ok(())
}

/// Runs a client against the measured route, and returns what it prints.
fn output(command: &mut Command, url: &str) -> anyhow::Result<String> {
    let output = command.args(["-H", &format!("Host: {HOST}"), url]).output()?;
    ensure!(!stop::requested(), "interrupted");
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "{command:?}: {text}{}", String::from_utf8_lossy(&output.stderr));
    Ok(text.into_owned())
}
