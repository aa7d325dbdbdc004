//! Times `run`, and the README's app through its life. The steps come from the times that the masters have recorded.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use base::time::Timestamp;
use harness::cargo::output_of;
use harness::{DevCluster, RestClient};
use serde_json::{Value, json};
use system::clock::now;

use super::{IMAGE, Timing, WATCH_SECONDS, print_heading, print_row, seconds_of};
use crate::median;

/// A command of a few milliseconds is repeated this often in each round.
const SHORT_REPEATS: u32 = 5;
/// A master that has just started cannot know whether clients have cached its names.
const DNS_TTL: Duration = Duration::from_secs(6);

pub(super) fn measure(cluster: &DevCluster, scratch: &Path, rounds: u32) -> anyhow::Result<()> {
    std::thread::sleep(DNS_TTL);
    let repeated = |command: &mut Command| {
        (0..rounds * SHORT_REPEATS)
            .map(|_| seconds_of(command))
            .collect::<anyhow::Result<Vec<f64>>>()
            .map(median)
    };
    let unit =
        repeated(Command::new("docker").args(["run", "--rm", "--network=host", IMAGE, "busybox", "true"]))?;
    print_heading("`docker run --rm IMAGE true`", unit);

    let client = repeated(&mut cluster.clusterctl(&["--version"]))?;
    let in_container = ["--image", IMAGE, "--", "busybox", "true"];
    for (name, args) in [("`run -- true`", &["--", "true"][..]), ("the same in a container", &in_container)] {
        let seconds = repeated(cluster.clusterctl(&["run", "--cpus", "0.1"]).args(args))?;
        print_row(
            name,
            &[Timing { seconds, steps: vec![("the client's start", client), ("the run", seconds - client)] }],
            unit,
        );
    }

    let file = scratch.join("web.json");
    let deploy = |version: u32| {
        let app = json!({"id": "/web", "instances": 2, "cpus": 0.1, "mem": 32, "networks": [{"mode": "host"}],
            "container": {"docker": {"image": IMAGE}}, "healthChecks": [{"path": "/", "intervalSeconds": 2}],
            "args": ["busybox", "sh", "-c", format!("cd /tmp; echo {version} > index.html; trap exit TERM; busybox httpd -f -p $PORT & wait")]});
        std::fs::write(&file, app.to_string())?;
        timed_change(cluster, cluster.clusterctl(&["deploy"]).arg(&file))
    };
    let mut rows =
        ["`deploy`", "a change", "scaling up", "scaling down", "`remove`"].map(|name| (name, Vec::new()));
    for _ in 0..rounds {
        let unwatched = |args: &[&str]| {
            anyhow::Ok(Timing { seconds: seconds_of(&mut cluster.clusterctl(args))?, steps: Vec::new() })
        };
        let timings = [
            deploy(1)?,
            deploy(2)?,
            timed_change(cluster, &mut cluster.clusterctl(&["scale", "/web", "3"]))?,
            unwatched(&["scale", "/web", "2"])?,
            unwatched(&["remove", "/web"])?,
        ];
        rows.iter_mut().zip(timings).for_each(|((_, all), timing)| all.push(timing));
    }
    rows.iter().for_each(|(name, timings)| print_row(name, timings, unit));
    Ok(())
}

/// Runs a command that starts tasks of `/web`.
fn timed_change(cluster: &DevCluster, command: &mut Command) -> anyhow::Result<Timing> {
    let began = now();
    output_of(command)?;
    let ended = now();

    let tasks = cluster.tasks()?;
    let last = |pointer: &str| {
        let time = |task: &Value| task.pointer(pointer)?.as_str()?.parse::<Timestamp>().ok();
        tasks.iter().filter_map(time).max().with_context(|| format!("no task has {pointer}"))
    };
    let (staged, started, healthy) =
        (last("/stagedAt")?, last("/startedAt")?, last("/healthCheckResults/0/firstSuccess")?);
    let between = |from: Timestamp, to: Timestamp| to.millis_since(from) as f64 / 1000.0;
    let steps = vec![
        ("requests and placement", between(began, staged)),
        ("Docker's start", between(staged, started)),
        ("the first passed check", between(started, healthy)),
        ("old tasks and the verdict", between(healthy, ended) - WATCH_SECONDS),
    ];
    Ok(Timing { seconds: between(began, ended) - WATCH_SECONDS, steps })
}
