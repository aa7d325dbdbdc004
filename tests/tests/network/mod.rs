//! Tests of the cluster network and of service addresses, each in namespaces of its own.

mod members;
mod one_machine;
mod three_machines;
mod two_machines;

use std::process::Command;

use anyhow::{Context, ensure};
use harness::cargo::check_exit;
use harness::{RestClient, docker, programs_dir, wait_for, wait_until};
use serde_json::{Value, json};

const IMAGE: &str = "gantry-test/peer:latest";
const DOMAIN: &str = "marathon.l4lb.thisdcos.directory";

/// Builds the image of `peer` and of these further programs.
fn build_image(more: &[std::path::PathBuf]) -> anyhow::Result<()> {
    docker::create_image_of_programs(IMAGE, &[&[programs_dir()?.join("peer")], more].concat())
}

/// Returns an app on the cluster network that answers with its id on port 5432, which it does not declare.
fn server(id: &str) -> Value {
    json!({"id": id, "args": ["peer", "serve", "5432", id], "cpus": 0.1, "mem": 32, "taskKillGracePeriodSeconds": 0,
        "upgradeStrategy": {"minHealthySeconds": 0}, "container": {"docker": {"image": IMAGE}, "portMappings": []},
        "networks": [{"mode": "container", "name": "gantry"}]})
}

/// Returns a process on the host network that answers at the service address `NAME:80`, over TCP and UDP.
fn service(id: &str, name: &str) -> anyhow::Result<Value> {
    Ok(json!({"id": id, "args": [programs_dir()?.join("peer"), "serve", "$PORT", id], "cpus": 0.1, "mem": 32,
        "upgradeStrategy": {"minHealthySeconds": 0}, "healthChecks": [{"protocol": "MESOS_TCP", "intervalSeconds": 1}],
        "portDefinitions": [{"port": 0, "protocol": "udp,tcp", "labels": {"VIP_0": format!("/{name}:80")}}]}))
}

/// Creates apps, and waits until they are deployed.
fn deploy(cluster: &impl RestClient, apps: &[Value]) -> anyhow::Result<()> {
    apps.iter().try_for_each(|app| cluster.create_app(app))?;
    settle(cluster)
}

fn settle(cluster: &impl RestClient) -> anyhow::Result<()> {
    wait_until("the end of all deployments", || {
        ensure!(cluster.get("/v2/deployments")? == json!([]), cluster.get("/v1/status")?);
        Ok(())
    })
}

/// Returns the output of a command that succeeds; otherwise the error has its messages.
fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    check_exit(output.status, &text)?;
    Ok(text)
}

/// Returns the app whose task has given an answer of `peer`.
fn answering(answer: anyhow::Result<String>) -> anyhow::Result<String> {
    Ok(answer?.split(' ').next().unwrap_or_default().to_owned())
}

/// Returns the lasting address of an app, or that of a service.
fn address_of(cluster: &impl RestClient, name: &str) -> anyhow::Result<String> {
    let status: api::NetworkStatus = cluster.read("/v1/network")?;
    Ok(status.addresses.into_iter().find(|it| it.name == name).context(name.to_owned())?.address)
}

/// Waits until a problem in `status` has this text.
fn wait_for_problem(cluster: &impl RestClient, text: &str) -> anyhow::Result<()> {
    wait_until(text, || {
        let problems = cluster.get("/v1/status")?["problems"].to_string();
        ensure!(problems.contains(text), problems);
        Ok(())
    })
}

/// Waits until no agent has a condition of this type.
fn wait_for_no_condition(cluster: &impl RestClient, kind: &str) -> anyhow::Result<()> {
    wait_until("the end of a condition", || {
        let agents = cluster.get("/v2/agents")?.to_string();
        ensure!(!agents.contains(&format!(r#""type":"{kind}""#)), agents);
        Ok(())
    })
}

/// Returns all that a machine may have of the network. `shell` runs `sh` on it.
fn traces(mut shell: Command) -> anyhow::Result<String> {
    let list = "ip -o link; ip route; nft list tables; iptables -S; docker network ls";
    let all = output(shell.args(["-ec", list]))?;
    Ok(all
        .lines()
        .filter(|line| line.contains("gantry") || line.contains("10.208."))
        // The firewall does not belong to the network.
        .filter(|line| !line.contains("gantry-access-"))
        .collect::<Vec<_>>()
        .join("\n"))
}
