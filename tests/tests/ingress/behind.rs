//! An ingress whose agent is stopped while the site changes.

use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use faults::namespace::APP_GROUP;
use faults::network::{BridgeNetwork, NetworkNode};
use gantry_tests::in_namespace;
use harness::cargo::output_of;
use harness::{Daemon, ProcessCluster, RestClient, free_address, http, programs_dir, wait_for, wait_until};
use routes::READINESS_PATH;
use serde_json::json;

use super::front_proxy::haproxy;
use super::load::ShopLoad;
use super::masters::{start_masters, token_option};
use super::shop::{IngressAgent, deploy, local_ca, shop};
use super::three_machines::BRIDGE;

/// The manual's time until an ingress says that it is behind, and that of two failed checks of the balancer.
const STATED_TIME: Duration = Duration::from_secs(6 + 2);

fn is_ready(ingress: SocketAddr) -> anyhow::Result<bool> {
    Ok(http::tcp(ingress, "GET", READINESS_PATH, &[])?.status == 200)
}

#[test]
fn an_ingress_without_its_agent_yields_is_named_and_never_leads_to_another_app() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;
    let (current, mut stale) = (IngressAgent::new(&cluster)?, IngressAgent::new(&cluster)?);
    stale.name = "agent-2";
    let mut daemons = [current.start(&[])?, stale.start(&[])?];
    let mut first = shop("first", 1)?;
    let port = cluster.first_port;
    (first["constraints"], first["taskDrainSeconds"]) = (json!([["hostname", "IS", current.name]]), json!(1));
    (first["portDefinitions"], first["requirePorts"]) = (json!([{"port": port}]), json!(true));
    deploy(&cluster, &first)?;
    stale.wait_for_answer("first")?;
    assert!(is_ready(stale.http)?);

    daemons[1].kill()?;
    wait_for("it to yield", || Ok(!is_ready(stale.http)?))?;
    assert!(is_ready(current.http)?);
    assert_eq!(stale.ask()?, "first", "it serves on");
    let status = cluster.clusterctl(&["status"])?.output()?.stdout;
    let status = String::from_utf8(status)?;
    assert!(status.contains("agent-2") && status.contains("Visitors who still go there"), "{status}");

    let mut second = shop("second", 1)?;
    (second["id"], second["constraints"]) =
        (json!(format!("/{APP_GROUP}/shop")), first["constraints"].clone());
    (second["taskDrainSeconds"], second["requirePorts"]) = (json!(1), json!(false));
    std::fs::write(cluster.path("second.json"), second.to_string())?;
    let deployed = cluster.clusterctl(&["deploy"])?.arg(cluster.path("second.json")).output()?;
    let said = String::from_utf8_lossy(&deployed.stderr);
    ensure!(deployed.status.success() && said.contains("agent agent-2 does not respond"), "{deployed:?}");

    let cmd = format!("exec {} answer private", programs_dir()?.join("actor").display());
    cluster.create_app(
        &json!({"id": "/private", "cmd": cmd, "cpus": 1, "mem": 64, "constraints": first["constraints"],
        "portDefinitions": [{"port": port}], "requirePorts": true}),
    )?;
    wait_until("the reason", || {
        let status = String::from_utf8(cluster.clusterctl(&["status", "/private"])?.output()?.stdout)?;
        ensure!(status.contains(&format!("port {port} may still get the traffic of")), "{status}");
        Ok(())
    })?;
    assert!(stale.ask().is_err());

    daemons[1] = stale.start(&[])?;
    cluster.wait_until_running("/private", 1)?;
    assert_eq!(stale.ask()?, "second");
    wait_for("it to be ready again", || is_ready(stale.http))?;
    // What it has served meanwhile has waited for the agent.
    let errors = output_of(&mut cluster.clusterctl(&["requests", "--errors"])?)?;
    assert!(errors.contains("503") && errors.contains("This ingress was behind"), "{errors}");
    Ok(())
}

#[test]
fn ingresses_that_are_all_behind_stay_ready() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let mut master = cluster.master()?;
    let (one, mut other) = (IngressAgent::new(&cluster)?, IngressAgent::new(&cluster)?);
    other.name = "agent-2";
    let _daemons = [one.start(&[])?, other.start(&[])?];
    cluster.wait_for_agents(2)?;
    deploy(&cluster, &shop("first", 1)?)?;
    other.wait_for_answer("first")?;
    master.kill()?;
    std::thread::sleep(STATED_TIME + base::freshness::FRESH_WITHIN);
    for ingress in [&one, &other] {
        wait_for("it to be ready", || is_ready(ingress.http))?;
        assert_eq!(ingress.ask()?, "first");
    }
    Ok(())
}

#[test]
fn haproxy_keeps_visitors_from_an_ingress_whose_agent_is_stopped_over_two_releases() -> anyhow::Result<()> {
    let program = haproxy()?;
    in_namespace(|scratch| {
        let network = BridgeNetwork::new((1..=3).map(|number| format!("agent-{number}")).collect())?;
        let mut cluster = ProcessCluster::new()?;
        let _masters = start_masters(&mut cluster, BRIDGE)?;
        let agents = [0, 1, 2].map(|node| IngressAgent::on(&cluster, &network, NetworkNode(node)));
        let token = token_option(&cluster, "agent")?;
        let mut daemons = agents.iter().map(|it| it.start(&[&token])).collect::<anyhow::Result<Vec<_>>>()?;
        cluster.wait_for_agents(3)?;
        // A task under the stopped agent could not be replaced before that is lost.
        let release = |text| {
            let mut app = shop(text, 4)?;
            app["constraints"] = json!([["hostname", "UNLIKE", agents[2].name]]);
            deploy(&cluster, &app)
        };
        release("first")?;
        agents.iter().try_for_each(|agent| agent.wait_for_answer("first"))?;

        // As in the manual.
        let front = free_address()?;
        let servers: String =
            agents.iter().map(|agent| format!(" server {} {}\n", agent.name, agent.https)).collect();
        let config = format!(
            "global\n maxconn 200\ndefaults\n timeout connect 5s\n timeout client 60s\n timeout server 60s\n\
             listen gantry\n bind {front}\n mode tcp\n option httpchk GET {READINESS_PATH}\n \
             default-server check port 80 inter 1s fall 2 rise 2\n{servers}"
        );
        std::fs::write(scratch.join("front.cfg"), config)?;
        let mut command = Command::new(&program);
        let mut balancer = Daemon::start(
            command.args(["-db", "-f"]).arg(scratch.join("front.cfg")),
            &scratch.join("front.log"),
        )?;
        balancer.wait_until("HAProxy", || Ok(TcpStream::connect(front)?))?;
        let load = ShopLoad { ingresses: vec![front], roots: local_ca(&cluster)?, clients: 9 };

        load.survives("a restart of an agent", || {
            daemons[2].stop()?;
            daemons[2] = agents[2].start(&[])?;
            cluster.wait_for_agents(3).map(drop)
        })?;

        let stopped_at = Instant::now();
        let traffic = load.during("two minutes without an agent", || {
            daemons[2].stop()?;
            release("second")?;
            release("third")?;
            std::thread::sleep(Duration::from_secs(120).saturating_sub(stopped_at.elapsed()));
            daemons[2] = agents[2].start(&[])?;
            agents[2].wait_for_answer("third")?;
            wait_for("it to be ready", || is_ready(agents[2].http))
        })?;
        assert_eq!(Vec::from_iter(&traffic.answers), ["first", "second", "third"]);
        let late = traffic.failures.iter().find(|(at, _)| *at > stopped_at + STATED_TIME);
        ensure!(late.is_none(), "{} requests failed, such as {late:?}", traffic.failures.len());
        Ok(())
    })
}
