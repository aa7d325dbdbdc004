//! Tests of containers behind Docker's bridge. A machine has one such bridge, with one port 53, and other tests use it.
//! So these run in namespaces of their own, with a Docker Engine of their own.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use gantry_tests::{TestImage, containers, in_namespace, start_engine};
use harness::cargo::run_command;
use harness::{Daemon, ProcessCluster, RestClient, add_agent_args, docker, wait_for};
use serde_json::{Value, json};

/// The host's address on Docker's bridge.
const BRIDGE: Ipv4Addr = Ipv4Addr::new(172, 17, 0, 1);
/// Number of ports of each agent.
const PORTS: u16 = 100;

/// Starts agent 1, 2 and so on, each with an address and ports of its own.
fn agent(cluster: &ProcessCluster, number: u8, more: &[&str]) -> anyhow::Result<Daemon> {
    let name = format!("agent-{number}");
    let mut command = cluster.clusterctl(&[])?;
    let ip = Ipv4Addr::new(127, 0, 0, number);
    add_agent_args(&mut command, "docker", &cluster.path(&name), ip.into(), &[cluster.at.rpc]);
    let first = first_port(number);
    command.args(["--hostname", &name, "--ports", &format!("{first}-{}", first + PORTS - 1)]).args(more);
    Daemon::start(&mut command, &cluster.path(&format!("{name}.log")))
}

fn first_port(agent: u8) -> u16 {
    31_000 + u16::from(agent - 1) * PORTS
}

/// Returns an app with one container behind the bridge on this agent.
fn app(id: &str, agent: u8, image: &TestImage, args: &[&str], mappings: Value) -> Value {
    json!({"id": id, "args": args, "cpus": 0.01, "mem": 16, "taskKillGracePeriodSeconds": 1,
        "env": {"ACTOR_PORT": "8080"}, "networks": [{"mode": "container/bridge"}],
        "constraints": [["hostname", "IS", format!("agent-{agent}")]],
        "container": {"type": "DOCKER", "docker": {"image": image.0}, "portMappings": mappings}})
}

/// Returns what the only task of an app has printed. This works without its agent.
fn output(image: &TestImage, app: &str) -> anyhow::Result<Vec<String>> {
    let all = containers(&docker::socket(), &image.0)?;
    let found = all.iter().find(|(task, ..)| task.starts_with(&format!("{app}.")));
    let (_, container, _) = found.ok_or_else(|| anyhow::anyhow!("no container of {app}"))?;
    let output = Command::new("docker").args(["logs", container]).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
}

#[test]
fn containers_reach_each_other_by_name_also_when_an_agent_has_ended() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        let image = TestImage::new("actor", "names")?;
        let cluster = ProcessCluster::new()?;
        let _master = cluster.master()?;
        let first = agent(&cluster, 1, &[])?;
        let _second = agent(&cluster, 2, &[])?;
        cluster.wait_for_agents(2)?;
        let port = first_port(1);
        let mapping = json!([{"containerPort": 8080, "hostPort": port}]);
        cluster.create_app(&app("/web", 1, &image, &["serve"], mapping))?;
        let fetch = ["fetch", "web.marathon.mesos", &port.to_string()];
        cluster.create_app(&app("/near", 1, &image, &fetch, json!([])))?;
        cluster.create_app(&app("/far", 2, &image, &fetch, json!([])))?;
        cluster.wait_for_tasks(3)?;
        let response = format!("{BRIDGE} 200");
        let responses = |app: &str| -> anyhow::Result<usize> {
            let lines = output(&image, app)?;
            anyhow::ensure!(lines.last() == Some(&response), "{app}: {:?}", lines.last());
            Ok(lines.iter().filter(|line| **line == response).count())
        };
        for app in ["near", "far"] {
            wait_for(&format!("a response to {app}"), || Ok(responses(app)? > 0))?;
        }
        drop(first);
        for app in ["near", "far"] {
            let before = output(&image, app)?.len();
            wait_for(&format!("responses to {app} without the first agent"), || {
                Ok(responses(app)? > before + 5)
            })?;
        }
        // The other one is started again, to remove its containers.
        let _first = agent(&cluster, 1, &[])?;
        cluster.wait_for_agents(2)?;
        cluster.remove_all()
    })
}

#[test]
fn a_firewall_between_containers_and_the_resolver_is_reported() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        let firewall = |rule: &str| run_command(Command::new("iptables").args(rule.split(' ')));
        firewall("-A INPUT -i lo -j ACCEPT")?;
        firewall("-P INPUT DROP")?;
        let image = TestImage::new("actor", "firewall")?;
        let cluster = ProcessCluster::new()?;
        let _master = cluster.master()?;
        let _agent = agent(&cluster, 1, &[])?;
        cluster.wait_for_agents(1)?;
        cluster.create_app(&app("/web", 1, &image, &["sleep"], json!([])))?;
        let advice = format!("ufw allow in on docker0 to {BRIDGE} port 53");
        let is_reported = || anyhow::Ok(cluster.get("/v2/agents")?.to_string().contains(&advice));
        wait_for("the firewall to be reported", is_reported)?;
        firewall("-A INPUT -i docker0 -p udp --dport 53 -j ACCEPT")?;
        wait_for("the report to end", || Ok(!is_reported()?))?;
        cluster.remove_all()
    })
}

/// Returns whether a connection to this address succeeds.
fn accepts(ip: Ipv4Addr, port: u16) -> bool {
    TcpStream::connect_timeout(&SocketAddr::from((ip, port)), Duration::from_secs(5)).is_ok()
}

#[test]
fn ports_are_published_on_the_agents_address_and_on_the_bridge() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        // Stands for the machine's address in a network.
        let outside = Ipv4Addr::new(198, 51, 100, 7);
        run_command(Command::new("ip").args(["address", "add", &format!("{outside}/32"), "dev", "lo"]))?;
        let image = TestImage::new("actor", "published")?;
        let cluster = ProcessCluster::new()?;
        let _master = cluster.master()?;
        let _first = agent(&cluster, 1, &[])?;
        let _second = agent(&cluster, 2, &["--publish-ip", "0.0.0.0"])?;
        cluster.wait_for_agents(2)?;
        let ports = [first_port(1) + 1, first_port(2) + 1];
        for (number, port) in (1..).zip(ports) {
            // One port for two protocols does not collide with itself.
            let mapping = ["tcp", "udp"]
                .map(|protocol| json!({"containerPort": 8080, "hostPort": port, "protocol": protocol}));
            let id = format!("/web-{number}");
            cluster.create_app(&app(&id, number, &image, &["serve"], json!(mapping)))?;
        }
        cluster.wait_for_tasks(2)?;
        let addresses = [Ipv4Addr::new(127, 0, 0, 1), BRIDGE, Ipv4Addr::new(127, 0, 0, 3), outside];
        wait_for("both containers to listen", || Ok(ports.iter().all(|port| accepts(BRIDGE, *port))))?;
        assert_eq!(addresses.map(|ip| accepts(ip, ports[0])), [true, true, false, false]);
        assert_eq!(addresses.map(|ip| accepts(ip, ports[1])), [true; 4], "--publish-ip 0.0.0.0");
        cluster.remove_all()
    })
}
