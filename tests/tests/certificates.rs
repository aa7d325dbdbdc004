//! A cluster with TLS and running tasks goes through a year on a test clock. Certificates expire for one master after the other
//! and for all machines at once, the CA is replaced, a token is revoked, and a machine is thrown out.
//!
//! Masters and agents run in this process, and the test sets its clock forward. So there is one test in this file: others
//! would have the same clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use agent::options::{AgentOptions, RuntimeChoice};
use anyhow::{Context, ensure};
use gantry_tests::in_process::{options, setup, with_timeout};
use harness::{MasterAddresses, http, wait_until};
use identity::TlsMode;
use identity::authority::CERTIFICATE_SECONDS;
use master::context::options::MasterOptions;
use scheduler::master::{Master, MasterStart};
use serde_json::{Value, json};
use system::clock;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

const MASTERS: usize = 3;
const AGENTS: usize = 2;
const TASKS: usize = 6;
const DAY: u64 = 24 * 3600;
/// Time for which a certificate is valid, in days.
const LIFETIME: u64 = CERTIFICATE_SECONDS / DAY;
/// Pause before a master is started again.
const PAUSE: Duration = Duration::from_millis(100);

/// Sets the clock of masters and agents forward.
fn forward(days: u64) {
    clock::not_before(clock::now().plus_seconds(days * DAY));
}

/// A master that can be stopped and started again.
struct RestartedMaster {
    options: MasterOptions,
    dir: PathBuf,
    running: Option<Master>,
}

/// Masters, simulated agents, and an app with tasks on each agent.
struct ExpiringCluster {
    masters: Vec<RestartedMaster>,
    runtime: Runtime,
    dir: TempDir,
    /// The agents of the tasks, by the ids of the tasks.
    tasks: BTreeMap<String, String>,
}

impl ExpiringCluster {
    fn start() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let masters = (1..=MASTERS).map(|number| {
            let (name, at) = (format!("m{number}"), MasterAddresses::free()?);
            let dir = dir.path().join(&name);
            let options = MasterOptions {
                http: at.http,
                rpc: at.rpc,
                dns: at.dns,
                advertised_http: at.http.to_string(),
                tls: TlsMode::Require,
                socket: Some(dir.join("rest.sock")),
                ..options(name)
            };
            anyhow::Ok(RestartedMaster { options, dir, running: None })
        });
        let masters = masters.collect::<anyhow::Result<_>>()?;
        let mut cluster = Self { masters, runtime: Runtime::new()?, dir, tasks: BTreeMap::new() };
        cluster.start_master(0, MasterStart::Bootstrap);
        for number in 1..MASTERS {
            let (token, first) = (cluster.join_token("master")?, cluster.masters[0].options.rpc);
            cluster.masters[number].options.join_token = Some(token.parse()?);
            cluster.start_master(number, MasterStart::Join(vec![first]));
        }
        let token = cluster.join_token("agent")?;
        let masters: Vec<SocketAddr> = cluster.masters.iter().map(|master| master.options.rpc).collect();
        for number in 1..=AGENTS as u8 {
            let (dir, ip) =
                (cluster.dir.path().join(format!("a{number}")), IpAddr::from([127, 0, 0, number]));
            let options = AgentOptions {
                runtime: RuntimeChoice::Hollow,
                join_token: Some(token.parse()?),
                ..AgentOptions::new(masters.clone(), dir, ip)
            };
            let running = agent::agent_loop::run(options, CancellationToken::new());
            cluster.runtime.spawn(async move { println!("an agent has ended: {:?}", running.await) });
        }
        cluster.wait_for_new_certificates("the start")?;
        let app = json!({"id": "/web", "cmd": "sleep 1000000", "instances": TASKS, "cpus": 0.01, "mem": 16,
            "portDefinitions": [], "upgradeStrategy": {"minHealthySeconds": 0}});
        cluster.call("POST", "/v2/apps", &app)?;
        cluster.tasks = wait_until("the tasks", || {
            let running = cluster.running()?;
            ensure!(running.len() == TASKS, "{running:?}");
            Ok(running)
        })?;
        let agents: BTreeSet<&String> = cluster.tasks.values().collect();
        ensure!(agents.len() == AGENTS, "not every agent has tasks: {:?}", cluster.tasks);
        Ok(cluster)
    }

    fn start_master(&mut self, number: usize, start: MasterStart) {
        let RestartedMaster { options, dir, .. } = &self.masters[number];
        let starting = async {
            loop {
                match Master::start(setup(options.clone(), dir, start.clone())).await {
                    Ok(master) => return master,
                    // One that has just stopped may use its ports and files for a moment.
                    Err(error) => println!("{} does not start yet: {error}", options.name),
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        let master = self.runtime.block_on(with_timeout("a master starts", starting));
        self.masters[number].running = Some(master);
    }

    fn stop_master(&mut self, number: usize) {
        if let Some(master) = self.masters[number].running.take() {
            self.runtime.block_on(with_timeout("a master stops", master.stop()));
        }
    }

    /// Sends a request as the user of a master. A master that does not lead passes the request on.
    fn call(&self, method: &str, path: &str, body: &Value) -> anyhow::Result<Value> {
        let master = self.masters.iter().find(|master| master.running.is_some()).context("no master runs")?;
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let send = || http::unix(&master.dir.join("rest.sock"), method, path, "application/json", &body);
        http::repeat_while_not_applied(send)?.success().with_context(|| format!("{method} {path}"))
    }

    fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call("GET", path, &Value::Null)
    }

    /// Creates a join token, as soon as the cluster has a leader and its CA.
    fn join_token(&self, role: &str) -> anyhow::Result<String> {
        wait_until("a join token", || {
            let created = self.call("POST", &format!("/v1/join-tokens?role={role}"), &Value::Null)?;
            Ok(created["token"].as_str().context("no token")?.to_owned())
        })
    }

    /// Returns the agents of the running tasks, by the ids of the tasks.
    fn running(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let listed = self.get("/v2/tasks")?;
        let tasks = listed["tasks"].as_array().context("no tasks")?;
        let running = tasks.iter().filter(|task| task["state"] == "TASK_RUNNING");
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        Ok(running.map(|task| (text(&task["id"]), text(&task["slaveId"]))).collect())
    }

    /// Lets another master lead, so that all agents connect again.
    fn change_leader(&self) -> anyhow::Result<()> {
        wait_until("another leader", || self.call("DELETE", "/v2/leader", &Value::Null).map(drop))
    }

    /// Waits until all masters and agents are connected with certificates that were just issued.
    fn wait_for_new_certificates(&self, after: &str) -> anyhow::Result<()> {
        wait_until(&format!("new certificates after {after}"), || {
            for (kind, count) in [("masters", MASTERS), ("agents", AGENTS)] {
                let listed = self.get(&format!("/v2/{kind}"))?;
                let nodes = listed[kind].as_array().context("no list")?;
                let is_connected = |node: &Value| match kind {
                    "agents" => node["presence"] == "connected",
                    _ => node["role"] == "voter" && node["reachable"] != false,
                };
                // The last day has begun.
                let is_new =
                    |node: &&Value| node["certificateDaysLeft"] == LIFETIME - 1 && is_connected(node);
                ensure!(nodes.iter().filter(is_new).count() == count, "{listed}");
            }
            Ok(())
        })
    }

    /// Checks that all machines come back, and that their tasks have not noticed anything.
    fn check(&self, after: &str) -> anyhow::Result<()> {
        self.wait_for_new_certificates(after)?;
        let running = wait_until("the list of tasks", || self.running())?;
        ensure!(running == self.tasks, "{:?} became {running:?} after {after}", self.tasks);
        println!("all is well after {after}");
        Ok(())
    }
}

#[test]
fn tasks_run_on_while_certificates_expire_and_machines_come_back_by_themselves() -> anyhow::Result<()> {
    let mut cluster = ExpiringCluster::start()?;
    // Machines that have joined need no token any more.
    let tokens = cluster.get("/v1/join-tokens")?;
    for token in tokens["tokens"].as_array().context("no tokens")? {
        let id = token["id"].as_str().context("no id")?;
        cluster.call("DELETE", &format!("/v1/join-tokens/{id}"), &Value::Null)?;
    }

    for number in 0..MASTERS {
        forward(LIFETIME + 1);
        cluster.stop_master(number);
        cluster.start_master(number, MasterStart::Existing);
        cluster.change_leader()?;
        cluster.check(&format!("the restart of master {} with an old certificate", number + 1))?;
    }

    (0..MASTERS).for_each(|number| cluster.stop_master(number));
    forward(LIFETIME + 1);
    (0..MASTERS).for_each(|number| cluster.start_master(number, MasterStart::Existing));
    cluster.check("90 days without a master")?;

    // So that certificates of the new CA are valid for longer than those before.
    forward(2);
    cluster.call("POST", "/v1/ca/rotate", &Value::Null)?;
    cluster.check("a new CA")?;

    let thrown_out = cluster.tasks.values().next().context("no tasks")?.clone();
    cluster.call("POST", &format!("/v2/agents/{thrown_out}/revoke"), &Value::Null)?;
    wait_until("new tasks in place of those on a machine that was thrown out", || {
        let running = cluster.running()?;
        ensure!(running.len() == TASKS && running.values().all(|agent| *agent != thrown_out), "{running:?}");
        let others = cluster.tasks.iter().filter(|(_, agent)| **agent != thrown_out);
        let lost: Vec<_> = others.filter(|(task, _)| !running.contains_key(*task)).collect();
        ensure!(lost.is_empty(), "tasks of the other machine have ended: {lost:?}");
        Ok(())
    })?;
    (0..MASTERS).for_each(|number| cluster.stop_master(number));
    cluster.runtime.shutdown_background();
    Ok(())
}
