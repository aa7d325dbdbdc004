//! Measures the time from the start of a task until each master, and the resolver of an agent, answers with
//! it.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use harness::{RestClient, dns_query, stop, wait_until};
use serde_json::{Value, json};

use super::processors;
use super::servers::DnsCluster;
use crate::Percentiles;

/// Number of tasks, which are started one after another.
pub(super) const TASKS: usize = 200;
/// Number of tasks when the benchmark runs as a test.
#[cfg(test)]
pub(super) const TASKS_OF_TEST: usize = 5;
/// Pause between two questions for a name that does not exist yet.
const PAUSE: Duration = Duration::from_millis(1);
/// Longest delays in 99 of 100 cases.
const BY_MASTER_MAX: Duration = Duration::from_millis(20);
const BY_AGENT_MAX: Duration = Duration::from_millis(50);
/// Maximum time until a task has a name.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs this part, and prints a table. Returns the goals that were missed.
pub(super) fn run(tasks: usize, programs: &Path, dir: &Path) -> anyhow::Result<Vec<String>> {
    let all = processors(0, usize::MAX);
    let mut cluster = DnsCluster::start(programs, &dir.join("delay"), 3, &all)?;
    // An agent of an earlier run that was killed may have left its resolver.
    let id = std::process::id() % 62_500;
    let ip = Ipv4Addr::new(127, 31, (id / 250) as u8, (id % 250) as u8 + 1);
    cluster.add_agent("agent-1", "process", &all, &["--resolver-ip", &ip.to_string()])?;
    let resolver = SocketAddr::from((ip, 53));
    wait_until("the resolver of the agent (port 53 needs root)", || {
        dns_query::address(resolver, "leader.mesos")
    })?;
    let servers: Vec<SocketAddr> = cluster.dns().into_iter().chain([resolver]).collect();
    let mut times = vec![Vec::new(); servers.len()];
    for number in 0..tasks {
        ensure!(!stop::requested(), "interrupted");
        let (id, name) = (format!("/delay-{number}"), format!("delay-{number}.marathon.mesos"));
        let ask = |server: &SocketAddr| {
            let (server, name) = (*server, name.clone());
            std::thread::spawn(move || first_answer(server, &name))
        };
        let asking: Vec<_> = servers.iter().map(ask).collect();
        cluster.http().create_app(&json!({"id": id, "cmd": "date +%s%N; exec sleep 100000", "cpus": 0.01,
            "mem": 16, "portDefinitions": []}))?;
        let answered: Vec<SystemTime> = asking
            .into_iter()
            .map(|thread| thread.join().expect("the thread does not panic"))
            .collect::<anyhow::Result<_>>()?;
        let started = wait_until("the output of the task", || {
            let output = cluster.clusterctl(&["logs", &id]).output()?;
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            let nanos = text.split_whitespace().find_map(|word| word.parse::<u64>().ok());
            Ok(UNIX_EPOCH + Duration::from_nanos(nanos.context("no time")?))
        })?;
        for (times, answered) in times.iter_mut().zip(answered) {
            times.push(answered.duration_since(started).unwrap_or_default());
        }
        cluster.http().request_ok("DELETE", &format!("/v2/apps{id}?force=true"), &Value::Null)?;
    }
    println!(
        "| server | first answer after the start of the task, ms: p50 | p90 | p99 | max |\n|---|---|---|---|---|"
    );
    let masters = (1..servers.len()).map(|number| (format!("master {number}"), BY_MASTER_MAX));
    let mut missed = Vec::new();
    for ((name, most), times) in masters.chain([("agent".to_owned(), BY_AGENT_MAX)]).zip(times) {
        let Percentiles { p50, p90, p99, max, .. } = Percentiles::of(times);
        if p99 > most {
            missed.push(format!(
                "{name} answers later than {} ms after more than 1 % of the starts",
                most.as_millis()
            ));
        }
        let [p50, p90, p99, max] = [p50, p90, p99, max].map(|time| time.as_secs_f64() * 1e3);
        println!("| {name} | {p50:.1} | {p90:.1} | {p99:.1} | {max:.1} |");
    }
    Ok(missed)
}

/// Asks for a name until there is an address, and returns the time.
fn first_answer(server: SocketAddr, name: &str) -> anyhow::Result<SystemTime> {
    let deadline = SystemTime::now() + TIMEOUT;
    loop {
        match dns_query::address(server, name) {
            Ok(_) => return Ok(SystemTime::now()),
            Err(error) if SystemTime::now() > deadline => return Err(error),
            Err(_) => std::thread::sleep(PAUSE),
        }
    }
}
