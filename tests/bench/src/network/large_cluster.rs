//! The feed of tables in a large cluster: the bytes of a restart, elections in a rollout, and how soon a change is in effect.
//!
//! Three masters, the simulated agents and one real agent share a network namespace. The real one has the rules for all containers.

use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::{MasterList, NetworkStatus};
use harness::{
    Daemon, MasterAddresses, NetNamespace, RestClient, add_agent_args, add_master_args, cargo, wait_for,
    wait_until,
};
use serde_json::{Value, json};

use super::NetworkArgs;
use super::service_addresses::{DELAY_MAX, SERVER, connect, deploy};
use super::simulated_agent::SimulatedAgent;
use crate::{Percentiles, measured_programs};

const TASKS_PER_APP: usize = 30;
const CHANGES: usize = 7;
/// Longer than the leader's longest pause between two updates.
const QUIET: Duration = Duration::from_millis(700);
const RESTART_BYTES_MAX: usize = 1000;

/// Measures, and returns whether the goals are met.
pub(super) fn run(options: &NetworkArgs) -> anyhow::Result<bool> {
    system::open_files::raise_limit();
    let dir = cargo::scratch_dir("bench-feed")?;
    let machine = NetNamespace::new()?;
    let neighbor = NetNamespace::new()?;
    machine.link(&format!("{SERVER}/24"), &neighbor, "192.0.2.1/24")?;
    machine.enter(|| {
        let clusterctl = || Command::new(measured_programs().join("clusterctl"));
        let addresses = [0, 1, 2].map(|number| {
            let [http, rpc, dns] = [8080, 5050, 5353].map(|port| SocketAddr::new(SERVER, port + 10 * number));
            MasterAddresses { http, rpc, dns }
        });
        let MasterAddresses { http: leader, rpc, .. } = addresses[0];
        let mut daemons = Vec::new();
        for (name, own) in ["m1", "m2", "m3"].into_iter().zip(&addresses) {
            let mut master = clusterctl();
            add_master_args(&mut master, name, &dir.join(name), own);
            master.arg(if own.rpc == rpc { "--bootstrap".to_owned() } else { format!("--join={rpc}") });
            daemons.push(Daemon::start(master.arg("--insecure"), &dir.join(format!("{name}.log")))?);
        }
        wait_until("three voters", || {
            let masters = leader.read::<MasterList>("/v2/masters")?.masters;
            ensure!(masters.iter().filter(|master| master.role == "voter").count() == 3);
            Ok(())
        })?;
        leader.request_ok("POST", "/v1/network/enable", &json!({}))?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let agents = join(&runtime, leader, rpc, options.agents)?;
        fill(leader, options)?;

        let mut agent = clusterctl();
        add_agent_args(&mut agent, "process", &dir.join("agent"), SERVER, &[rpc]).arg("--no-resolver");
        let mut real = Daemon::start(&mut agent, &dir.join("agent.log"))?;
        let measured = measure(leader, &agents, options);
        real.stop()?;
        // The process of the tunnel outlives an agent, and ends with its interface.
        let _may_not_exist = machine.run("ip link delete gantry-wg");
        measured
    })
}

fn join(
    runtime: &tokio::runtime::Runtime,
    leader: SocketAddr,
    rpc: SocketAddr,
    count: u16,
) -> anyhow::Result<Vec<SimulatedAgent>> {
    let mut agents = Vec::new();
    for number in 0..count {
        let agent = SimulatedAgent::default();
        let running = agent.clone().run(number, rpc);
        runtime.spawn(async move { running.await.inspect_err(|error| eprintln!("agent {number}: {error}")) });
        // Masters limit the connections of one address that have not registered yet.
        if number % 200 == 199 {
            wait_for("a session", || Ok(agent.record().bytes > 0))?;
        }
        agents.push(agent);
    }
    wait_for("the subnets", || {
        for machine in leader.read::<NetworkStatus>("/v1/network")?.machines {
            agents[machine.host.parse::<usize>()?].record().subnet =
                machine.subnet.map(|subnet| subnet.parse()).transpose()?;
        }
        Ok(agents.iter().all(|agent| agent.record().subnet.is_some()))
    })?;
    Ok(agents)
}

fn fill(leader: SocketAddr, options: &NetworkArgs) -> anyhow::Result<()> {
    let app = |id: &str, host: &str, instances: usize| {
        json!({"id": id, "instances": instances, "cpus": 0.1, "mem": 32, "taskKillDelaySeconds": 0,
            "upgradeStrategy": {"minHealthySeconds": 0, "minimumHealthCapacity": 1, "maximumOverCapacity": 0.05},
            "container": {"docker": {"image": "web"}, "portMappings": [{"containerPort": 80}]},
            "networks": [{"mode": "container", "name": "gantry"}], "routes": [{"host": host, "httpOnly": true}]})
    };
    let others = options.containers.saturating_sub(options.rollout);
    let mut apps = vec![app("/shop/web", "shop.test", options.rollout)];
    for (number, first) in (0..others).step_by(TASKS_PER_APP).enumerate() {
        let id = format!("/team-{}/app-{number}", number / 10);
        apps.push(app(&id, &format!("app-{number}.test"), TASKS_PER_APP.min(others - first)));
    }
    let begun = Instant::now();
    for some in apps.chunks(200) {
        leader.request_ok("PUT", "/v2/apps", &json!(some))?;
        wait_for_deployments(leader)?;
    }
    let containers = others + options.rollout;
    wait_for("the addresses of all apps", || {
        let addresses = leader.read::<NetworkStatus>("/v1/network")?.addresses;
        Ok(addresses.iter().map(|address| address.backend_count).sum::<usize>() == containers)
    })?;
    println!(
        "{containers} containers of {} apps on {} agents started in {:.1?}",
        apps.len(),
        options.agents,
        begun.elapsed()
    );
    Ok(())
}

fn wait_for_deployments(leader: SocketAddr) -> anyhow::Result<()> {
    wait_for("the end of all deployments", || Ok(leader.get("/v2/deployments")? == json!([])))
}

/// Waits until no more updates come. Returns the most bytes that an agent has got since the last call.
fn take_bytes(agents: &[SimulatedAgent]) -> usize {
    while agents.iter().filter(|agent| !std::mem::take(&mut agent.record().updates).is_empty()).count() > 0 {
        sleep(QUIET);
    }
    agents.iter().map(|agent| std::mem::take(&mut agent.record().bytes)).max().unwrap_or(0)
}

fn measure(leader: SocketAddr, agents: &[SimulatedAgent], options: &NetworkArgs) -> anyhow::Result<bool> {
    let delay = measure_delays(leader, agents)?;

    let task = leader.app("/shop/web")?["tasks"][0]["id"].take();
    take_bytes(agents);
    leader.request_ok("POST", "/v2/tasks/delete", &json!({"ids": [task]}))?;
    sleep(QUIET);
    leader.wait_until_running("/shop/web", options.rollout as u64)?;
    let bytes = take_bytes(agents);
    println!("restart of one task: at most {bytes} bytes of tables to an agent");

    let term = || leader.read::<MasterList>("/v2/masters").map(|masters| masters.term);
    let first_term = term()?;
    let begun = Instant::now();
    leader.request_ok("POST", "/v2/apps/shop/web/restart", &json!({}))?;
    wait_for_deployments(leader)?;
    let took = begun.elapsed();
    let sent = take_bytes(agents);
    let elections = term()? - first_term;
    println!(
        "rollout of {} tasks: {took:.1?}, {elections} elections, at most {sent} bytes to an agent",
        options.rollout
    );
    Ok((1..RESTART_BYTES_MAX).contains(&bytes) && elections == 0 && delay <= DELAY_MAX)
}

/// Returns the median time from a request that removes a backend until the real agent's kernel follows and all others are told.
fn measure_delays(leader: SocketAddr, agents: &[SimulatedAgent]) -> anyhow::Result<Duration> {
    let mut delays = Vec::new();
    for number in 0..CHANGES {
        let id = format!("measured-{number}");
        let listener = TcpListener::bind(deploy(leader, &id, number..number + 1)?)?;
        let service = wait_until("the service address", || {
            let addresses = leader.read::<NetworkStatus>("/v1/network")?.addresses;
            let found = addresses.iter().find(|address| address.name.starts_with(&format!("s{number}.")));
            Ok(SocketAddr::new(found.context("it has none")?.address.parse()?, 80))
        })?;
        wait_until("its rule", || connect(service, &listener))?;
        take_bytes(agents);
        let begun = Instant::now();
        leader.request_ok("DELETE", &format!("/v2/apps/{id}"), &Value::Null)?;
        while connect(service, &listener).is_ok()
            || agents.iter().any(|agent| agent.record().updates.is_empty())
        {
            ensure!(begun.elapsed() < 50 * DELAY_MAX, "the change has not arrived");
            sleep(Duration::from_millis(2));
        }
        delays.push(begun.elapsed());
    }
    let Percentiles { p50, max, .. } = Percentiles::of(delays);
    println!("a change is in a real agent's kernel and at all others: median {p50:.0?}, at most {max:.0?}");
    Ok(p50)
}
