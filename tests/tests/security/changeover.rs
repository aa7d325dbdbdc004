//! A running cluster goes over to TLS, one process after the other, as `docs/access-control.md` says. No task may notice it, and
//! afterwards strangers are refused.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, ensure};
use faults::netns_cluster::{NetnsCluster, NodeProcess, Role};
use faults::network::NetworkNode;
use faults::{rest, start_cluster, task_processes, verify};
use gantry_tests::in_namespace;
use harness::{http, programs_dir, wait_until};
use serde_json::{Value, json};

use crate::security::attacked_cluster::app;
use crate::security::masters::agent_opening;

const MASTERS: u8 = 3;
const AGENTS: u8 = 2;
/// Port of masters for agents and other masters.
const RPC: u16 = 5050;

/// Sends a request to a master: through its socket once it has one, since that needs neither TLS nor a token.
fn call(master: &NodeProcess, method: &str, path: &str) -> anyhow::Result<Value> {
    let socket = master.dir.join("rest.sock");
    let answer = http::repeat_while_not_applied(|| match socket.exists() {
        true => http::unix(&socket, method, path, "application/json", &[]),
        false => Ok(http::tcp(master.http(), method, path, &[])?),
    })?;
    answer.success().with_context(|| format!("{method} {path} at {}", master.name))
}

fn masters(cluster: &NetnsCluster) -> impl Iterator<Item = &NodeProcess> {
    cluster.processes.iter().filter(|process| process.role == Role::Master)
}

fn leader(cluster: &NetnsCluster) -> anyhow::Result<&NodeProcess> {
    let known =
        |master: &NodeProcess| call(master, "GET", "/v2/leader").ok()?["leader"].as_str()?.parse().ok();
    let address: SocketAddr =
        wait_until("a leader", || masters(cluster).find_map(known).context("none is known"))?;
    masters(cluster).find(|master| master.http() == address).context("the leader has another address")
}

/// Checks that all masters reach each other, and that all agents are connected, according to each master.
fn check_healthy(cluster: &NetnsCluster) -> anyhow::Result<()> {
    for master in masters(cluster) {
        let (listed, agents) = (call(master, "GET", "/v2/masters")?, call(master, "GET", "/v2/agents")?);
        let is_well = |other: &&Value| other["role"] == "voter" && other["reachable"] != false;
        let voters = rest::list(&listed, "masters")?.iter().filter(is_well).count();
        let is_connected = |agent: &&Value| agent["presence"] == "connected";
        let connected = rest::list(&agents, "agents")?.iter().filter(is_connected).count();
        let expected = (usize::from(MASTERS), usize::from(AGENTS));
        ensure!((voters, connected) == expected, "according to {}: {listed} {agents}", master.name);
    }
    Ok(())
}

/// Restarts a process with these options beside its old ones.
fn restart(cluster: &mut NetnsCluster, node: NetworkNode, options: &[&str]) -> anyhow::Result<()> {
    let options = options.iter().map(|option| (*option).to_owned());
    match cluster.process(node).role {
        Role::Master => cluster.master_args = options.collect(),
        Role::Agent => {
            cluster.agent_args = ["--no-resolver".to_owned()].into_iter().chain(options).collect();
        }
    }
    cluster.process(node).stop()?;
    cluster.start(node, false)?;
    wait_until("a healthy cluster", || {
        cluster.check()?;
        check_healthy(cluster)
    })
}

/// Waits until the leader knows until when the certificates of these masters or agents are valid. The master `with_keys` gets
/// the leadership back if an election has taken it: no machine joins while a master without keys leads.
fn wait_for_certificates(
    cluster: &NetnsCluster,
    with_keys: &str,
    kind: &str,
    count: usize,
) -> anyhow::Result<()> {
    wait_until(&format!("the certificates of {count} {kind}"), || {
        let leading = leader(cluster)?;
        if leading.name != with_keys {
            call(leading, "DELETE", &format!("/v2/leader?to={with_keys}"))?;
        }
        // The other masters present theirs when they ask the leader.
        check_healthy(cluster)?;
        let listed = call(leader(cluster)?, "GET", &format!("/v2/{kind}"))?;
        let certified = rest::list(&listed, kind)?.iter().filter(|node| node["certificateDaysLeft"].is_u64());
        ensure!(certified.count() == count, "{listed}");
        Ok(())
    })
}

fn create_token(cluster: &NetnsCluster, role: &str) -> anyhow::Result<String> {
    let created = call(leader(cluster)?, "POST", &format!("/v1/join-tokens?role={role}"))?;
    Ok(created["token"].as_str().context("no token")?.to_owned())
}

#[test]
fn a_running_cluster_goes_over_to_tls_and_no_task_is_touched() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = start_cluster(&programs_dir()?, scratch, MASTERS, AGENTS)?;
        let document = json!({"id": app("steady"), "cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16,
            "instances": 4});
        let address = cluster.http_addresses()[0];
        rest::change(address, "POST", "/v2/apps", &document)?;
        wait_until("the tasks", || verify::check_all_running(address))?;
        let tasks = task_processes::running();

        let leading = leader(&cluster)?;
        call(leading, "POST", "/v1/ca")?;
        let (first, with_keys) = (leading.node, leading.name.clone());
        let all = cluster.nodes(Role::Master);
        for (number, node) in (2..).zip(all.iter().filter(|node| **node != first)) {
            let token = create_token(&cluster, "master")?;
            restart(&mut cluster, *node, &["--tls", "prefer", "--token", &token])?;
            wait_for_certificates(&cluster, &with_keys, "masters", number)?;
        }
        restart(&mut cluster, first, &["--tls", "prefer"])?;
        wait_for_certificates(&cluster, &with_keys, "masters", all.len())?;
        let agents = cluster.nodes(Role::Agent);
        let token = create_token(&cluster, "agent")?;
        for node in &agents {
            restart(&mut cluster, *node, &["--tls", "prefer", "--token", &token])?;
        }
        wait_for_certificates(&cluster, &with_keys, "agents", agents.len())?;
        for node in all.iter().chain(&agents) {
            restart(&mut cluster, *node, &["--tls", "require"])?;
        }

        ensure!(task_processes::running() == tasks, "tasks have changed: {tasks:?}");
        let running = call(leader(&cluster)?, "GET", &format!("/v2/apps{}", app("steady")))?;
        ensure!(running["app"]["tasksRunning"] == 4, "{running}");
        for master in masters(&cluster) {
            let statuses = ["/ping", "/v2/apps"].map(|path| http::tcp(master.http(), "GET", path, &[]));
            let [ping, apps] = statuses.map(|answer| answer.map_or(0, |answer| answer.status));
            ensure!((ping, apps) == (200, 403), "{} answers {ping} and {apps} to a stranger", master.name);
            let mut stranger = TcpStream::connect((master.node.ip(), RPC))?;
            stranger.set_read_timeout(Some(Duration::from_secs(10)))?;
            stranger.write_all(&agent_opening()?)?;
            let read = stranger.read(&mut [0; 1]);
            ensure!(
                !matches!(&read, Err(error) if error.kind() == std::io::ErrorKind::WouldBlock),
                "{} keeps the connection of an agent without TLS",
                master.name
            );
            ensure!(read.unwrap_or(0) == 0, "{} answers an agent without TLS", master.name);
        }
        Ok(())
    })
}
