//! `cargo xtask load`: HTTP clients use an app while its tasks are replaced and moved, and while an agent, the leader
//! and a machine are lost. They find the tasks by DNS and keep each answer for its TTL. No request may fail, except
//! those to the lost machine until its names are gone.
//!
//! Masters, agents and their tasks run in network namespaces, as in `cargo xtask faults`; the clients are outside.

pub mod crash_loops;
pub mod http_load;

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use harness::cargo::Profile;
use harness::{dns_query, wait_until};
use serde_json::{Value, json};

use self::http_load::{HttpLoad, LoadReport};
use crate::cluster::netns_cluster::{DNS, NetnsCluster, Role};
use crate::cluster::{prepare_cluster, rest, start_processes, verify};
use crate::machines::namespace::{self, APP_GROUP};
use crate::machines::network::NetworkNode;

/// Time for which a killed agent is away: longer than the silence after which its tasks leave the names that they share.
const AGENT_AWAY: Duration = Duration::from_secs(12);
/// Time for which the clients go on after an event, beyond the time for which they may keep answers of DNS.
const AFTERWARDS: Duration = Duration::from_secs(2);

/// Options of `cargo xtask load`.
#[derive(Clone, Debug, clap::Args)]
pub struct LoadArgs {
    /// Number of clients; each has one connection at a time.
    #[arg(long, default_value_t = 50)]
    pub connections: usize,
    /// Number of tasks of the app.
    #[arg(long, default_value_t = 6)]
    pub instances: u32,
    /// `taskKillDelaySeconds` of the app.
    #[arg(long)]
    pub kill_delay: Option<u32>,
    /// `--dns-ttl` of the masters: seconds for which the clients keep an answer of DNS.
    #[arg(long, default_value_t = dns::TTL_SECONDS)]
    pub dns_ttl: u32,
    /// What happens; everything by default.
    #[arg(value_enum)]
    pub events: Vec<LoadEvent>,
}

/// What happens while clients use the app. The machine that is cut off stays away, so this event comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum LoadEvent {
    /// Every task is replaced by one of a new version.
    Upgrade,
    /// All tasks but one are ended, and started again.
    Scale,
    /// All tasks of an agent move to others.
    Drain,
    /// The process of an agent is killed (-9) and started again.
    AgentKilled,
    /// The leader is killed (-9) and started again.
    LeaderKilled,
    /// A machine with an agent is disconnected from everything.
    MachineCutOff,
}

impl fmt::Display for LoadEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Upgrade => "rolling upgrade",
            Self::Scale => "scaling to 1 and back",
            Self::Drain => "drain of an agent",
            Self::AgentKilled => "kill -9 of an agent",
            Self::LeaderKilled => "kill -9 of the leader",
            Self::MachineCutOff => "machine cut off",
        })
    }
}

/// What the clients have seen of an event.
#[derive(Clone, Debug)]
pub struct EventReport {
    /// The event.
    pub event: LoadEvent,
    /// Time until it was over.
    pub took: Duration,
    /// Time since the load began from which on no client can have the names of the lost machine.
    pub names_gone: Option<Duration>,
    /// The requests.
    pub load: LoadReport,
}

impl EventReport {
    /// Returns which promise was broken, if any.
    pub fn violation(&self) -> Option<String> {
        let last = self.load.last_failure.filter(|at| *at >= self.names_gone.unwrap_or_default())?;
        let failures = self.load.failures.join("\n  ");
        Some(format!(
            "{}: a request that began after {:.1} s failed\n  {failures}",
            self.event,
            last.as_secs_f64()
        ))
    }
}

/// Runs the command. Fails if a promise was broken.
pub fn run(options: &LoadArgs) -> anyhow::Result<ExitCode> {
    namespace::run_command(&["clusterctl", "hello"], Profile::Dev, |programs, scratch| {
        let server = format!("exec {}", programs.join("hello").display());
        let reports = run_events(options, programs, scratch, &server)?;
        print_table(options, &reports);
        let violations: Vec<String> = reports.iter().filter_map(EventReport::violation).collect();
        ensure!(violations.is_empty(), "{}", violations.join("\n"));
        Ok(())
    })
}

fn print_table(options: &LoadArgs, reports: &[EventReport]) {
    println!("{} connections, {} tasks on 3 agents, 3 masters", options.connections, options.instances);
    println!("{:<24} {:>8} {:>9} {:>7} {:>14}", "event", "took", "requests", "failed", "longest wait");
    for EventReport { event, took, load, names_gone } in reports {
        let (took, longest) = (took.as_secs_f64(), load.longest.as_secs_f64());
        let requests = load.succeeded + load.failed;
        println!("{event:<24} {took:>6.1} s {requests:>9} {:>7} {longest:>12.2} s", load.failed);
        if let Some(gone) = names_gone {
            let last = load.last_failure.unwrap_or_default().as_secs_f64();
            let gone = gone.as_secs_f64();
            println!(
                "  the last request that failed began after {last:.1} s; no client had its names after {gone:.1} s"
            );
        }
    }
}

/// Starts a cluster of three masters and three agents inside the fault namespace, and lets the events happen one after
/// the other. `server` is a shell command that serves HTTP on `$PORT`, with the path `/health`.
pub fn run_events(
    options: &LoadArgs,
    programs: &Path,
    scratch: &Path,
    server: &str,
) -> anyhow::Result<Vec<EventReport>> {
    let mut cluster = prepare_cluster(programs, scratch, 3, 3)?;
    cluster.agent_timeout = None;
    cluster.master_args = vec!["--dns-ttl".to_owned(), options.dns_ttl.to_string()];
    start_processes(&mut cluster)?;
    let mut test = LoadTest { cluster, options, server, version: 0 };
    let mut events = options.events.clone();
    if events.is_empty() {
        events = LoadEvent::value_variants().to_vec();
    }
    events.sort_unstable();
    test.deploy(options.instances)?;
    events.into_iter().map(|event| test.run(event)).collect()
}

/// The cluster of a load test, and its app.
struct LoadTest<'a> {
    cluster: NetnsCluster,
    options: &'a LoadArgs,
    server: &'a str,
    /// The version of the app, which its tasks have in their environment.
    version: u32,
}

impl LoadTest<'_> {
    /// Lets an event happen while clients use the app.
    fn run(&mut self, event: LoadEvent) -> anyhow::Result<EventReport> {
        println!("{event}");
        let service = format!("_web-{APP_GROUP}._tcp.marathon.mesos");
        let load = HttpLoad::start(&self.dns_servers(), &service, self.options.connections);
        let (began, instances, mut names_gone) = (Instant::now(), self.options.instances, None);
        match event {
            LoadEvent::Upgrade => {
                self.version += 1;
                self.deploy(instances)?;
            }
            LoadEvent::Scale => {
                self.deploy(1)?;
                self.deploy(instances)?;
            }
            LoadEvent::Drain => self.drain()?,
            LoadEvent::AgentKilled => self.kill_agent()?,
            LoadEvent::LeaderKilled => self.kill_leader()?,
            LoadEvent::MachineCutOff => {
                let node = self.agent(2)?;
                self.cluster.network.disconnect(node)?;
                let ttl = self.wait_until_names_are_gone(node, &service)?;
                names_gone = Some(load.elapsed() + ttl);
            }
        }
        let took = began.elapsed();
        // A client may have chosen the lost machine again just before its names were gone.
        let last_wait = if names_gone.is_some() { http_load::TIMEOUT } else { Duration::ZERO };
        std::thread::sleep(self.afterwards() + last_wait);
        Ok(EventReport { event, took, names_gone, load: load.stop() })
    }

    /// Returns the time after which no client uses an earlier answer of DNS.
    fn afterwards(&self) -> Duration {
        Duration::from_secs(self.options.dns_ttl.into()) + AFTERWARDS
    }

    /// Changes the app, and waits until its deployment is complete.
    fn deploy(&self, instances: u32) -> anyhow::Result<()> {
        let id = format!("/{APP_GROUP}/web");
        let mut app = json!({"id": id, "cmd": self.server, "cpus": 0.01, "mem": 16, "instances": instances,
            "env": {"VERSION": self.version.to_string()}, "portDefinitions": [{"port": 0}],
            "taskKillGracePeriodSeconds": 1,
            "healthChecks": [{"protocol": "HTTP", "path": "/health", "intervalSeconds": 1, "timeoutSeconds": 5}]});
        if let Some(delay) = self.options.kill_delay {
            app["taskKillDelaySeconds"] = delay.into();
        }
        self.request("PUT", &format!("/v2/apps{id}"), &app)?;
        wait_until("the deployment", || {
            let deployments = self.request("GET", "/v2/deployments", &Value::Null)?;
            ensure!(deployments.as_array().is_some_and(Vec::is_empty), "{deployments}");
            Ok(())
        })
    }

    /// Drains an agent until it has no tasks, as before a restart of its machine, and resumes it.
    fn drain(&self) -> anyhow::Result<()> {
        let node = self.agent(1)?;
        let listed = self.request("GET", "/v2/agents", &Value::Null)?;
        let name = self.cluster.network.name(node);
        let agent = rest::list(&listed, "agents")?.iter().find(|agent| agent["hostname"] == name);
        let id = agent.and_then(|agent| agent["id"].as_str()).context("the agent is not listed")?;
        let path = format!("/v2/agents/{id}");
        self.request("POST", &format!("{path}/drain"), &Value::Null)?;
        wait_until("the agent to have no tasks", || {
            let answer = self.request("GET", &path, &Value::Null)?;
            ensure!(answer["agent"]["taskCount"] == 0, "{answer}");
            Ok(())
        })?;
        self.request("POST", &format!("{path}/resume"), &Value::Null).map(drop)
    }

    /// Kills the process of an agent, whose tasks run on, and starts it again.
    fn kill_agent(&mut self) -> anyhow::Result<()> {
        let node = self.agent(0)?;
        self.cluster.process(node).kill()?;
        std::thread::sleep(AGENT_AWAY);
        self.cluster.start(node, false)?;
        self.wait_until_healthy()
    }

    /// Kills the leader, and starts it again some time after another one has been elected.
    fn kill_leader(&mut self) -> anyhow::Result<()> {
        let leader = rest::wait_for_leader(&self.cluster)?;
        self.cluster.process(leader).kill()?;
        wait_until("the next leader", || self.request("GET", "/v2/agents", &Value::Null).map(drop))?;
        std::thread::sleep(self.afterwards());
        self.cluster.start(leader, false)?;
        self.wait_until_healthy()
    }

    fn wait_until_healthy(&self) -> anyhow::Result<()> {
        wait_until("a healthy cluster", || verify::check_healthy(&self.cluster))
    }

    /// Waits until no master has the tasks of this machine in the name of the app. Returns for how long clients may keep
    /// earlier answers.
    fn wait_until_names_are_gone(&self, node: NetworkNode, service: &str) -> anyhow::Result<Duration> {
        wait_until("the names of the machine to leave DNS", || {
            let mut ttl = Duration::ZERO;
            for server in self.dns_servers() {
                let answer = dns_query::service(server, service)?;
                ensure!(answer.addresses.iter().all(|address| address.ip() != node.ip()), "{answer:?}");
                ttl = ttl.max(answer.ttl);
            }
            Ok(ttl)
        })
    }

    fn agent(&self, number: usize) -> anyhow::Result<NetworkNode> {
        self.cluster.nodes(Role::Agent).get(number).copied().context("there are three agents")
    }

    fn dns_servers(&self) -> Vec<SocketAddr> {
        self.cluster.nodes(Role::Master).iter().map(|node| SocketAddr::new(node.ip(), DNS)).collect()
    }

    /// Returns the REST address of a master that runs.
    fn master(&self) -> anyhow::Result<SocketAddr> {
        let mut running = self.cluster.processes.iter().filter(|process| process.is_started());
        let master = running.find(|process| process.role == Role::Master);
        Ok(master.context("no master runs")?.http())
    }

    fn request(&self, method: &str, path: &str, body: &Value) -> anyhow::Result<Value> {
        let (status, answer) = rest::call(self.master()?, method, path, body)?;
        ensure!(status < 300, "{method} {path}: {status} {answer}");
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_to_a_lost_machine_may_fail_until_its_names_are_gone() {
        let seconds = |at: Option<u64>| at.map(Duration::from_secs);
        let is_allowed = |last_failure, names_gone| {
            let load = LoadReport { last_failure: seconds(last_failure), ..LoadReport::default() };
            let (event, took) = (LoadEvent::MachineCutOff, Duration::ZERO);
            EventReport { event, took, names_gone: seconds(names_gone), load }.violation().is_none()
        };
        assert!(is_allowed(Some(14), Some(15)) && !is_allowed(Some(15), Some(15)));
        assert!(is_allowed(None, None) && !is_allowed(Some(0), None), "no machine was lost");
    }
}
