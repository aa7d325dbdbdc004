//! A client with a public address, and machines that have only such addresses.

use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use faults::network::{self, NetworkNode};
use faults::{prepare_cluster, start_processes};
use gantry_tests::in_namespace;
use harness::cargo::{self, output_of};
use harness::{http, packages, programs_dir, wait_for, wait_until};
use serde_json::{Value, json};

/// The port that a task listens on without declaring it, and the one that it asks for.
const OWN_PORT: u16 = 7001;
const FIXED_PORT: u16 = 31_999;

#[test]
fn an_outsider_reaches_only_fixed_ports_until_an_administrator_allows_more() -> anyhow::Result<()> {
    packages::ensure_programs(&[("dig", "bind9-dnsutils")])?;
    in_namespace(|scratch| {
        network::use_public_addresses();
        let mut cluster = prepare_cluster(&programs_dir()?, scratch, 1, 1)?;
        start_processes(&mut cluster)?;
        let (master, agent) = (NetworkNode(0), NetworkNode(1));
        let api = cluster.http_addresses()[0];
        let call = |method, path: &str, body: Value| {
            http::tcp(api, method, path, &http::json_body(&body))?.success()
        };

        let peer = scratch.join("peer");
        std::fs::copy(programs_dir()?.join("peer"), &peer)?;
        let serve = |port: &str| format!("{} serve {port} web &", peer.display());
        let cmd = [serve("$PORT"), serve(&OWN_PORT.to_string()), "wait".to_owned()].concat();
        let fixed = json!({"id": "/fixed", "cmd": serve("$PORT") + "wait", "cpus": 0.1, "mem": 32,
            "requirePorts": true, "portDefinitions": [{"port": FIXED_PORT}]});
        call("POST", "/v2/apps", fixed)?;
        wait_for("the fixed port", || Ok(TcpStream::connect((agent.ip(), FIXED_PORT)).is_ok()))?;
        call("POST", "/v2/apps", json!({"id": "/web", "cmd": cmd, "cpus": 0.1, "mem": 32}))?;
        let dynamic: u16 = wait_until("the task", || {
            Ok(serde_json::from_value(
                call("GET", "/v2/apps/web/tasks", Value::Null)?["tasks"][0]["ports"][0].take(),
            )?)
        })?;

        let ports = [dynamic, OWN_PORT, FIXED_PORT].map(|port| SocketAddr::new(agent.ip(), port));
        for port in ports.map(|port| port.to_string()) {
            wait_until("a machine's call", || {
                output_of(cluster.network.command(master, &peer).args(["ask", &port]))
            })?;
        }
        let open = || ports.map(|port| TcpStream::connect_timeout(&port, Duration::from_millis(500)).is_ok());
        let resolves = |transport: &str| {
            let server = format!("@{}", master.ip());
            let answer = output_of(Command::new("dig").args([
                &server,
                transport,
                "+short",
                "+time=1",
                "+tries=1",
                "web.marathon.mesos",
            ]));
            answer.is_ok_and(|answer| answer.trim() == agent.ip().to_string())
        };
        assert_eq!(open(), [false, false, true]);
        ensure!(!resolves("+notcp") && !resolves("+tcp"));
        let listed = call("GET", "/v1/firewall", Value::Null)?;
        let of_tasks =
            listed["ports"].as_array().context("no ports")?.iter().filter(|port| port["reason"] != "gantry");
        assert_eq!(Vec::from_iter(of_tasks.map(|port| &port["target"])), ["/fixed"]);

        call("POST", "/v1/firewall/allow", json!({"entry": OWN_PORT.to_string()}))?;
        wait_for("the port", || Ok(open() == [false, true, true]))?;
        let own_address = json!({"entry": network::client_ip()});
        call("POST", "/v1/firewall/allow", own_address.clone())?;
        wait_for("the network", || Ok(open() == [true; 3] && resolves("+notcp") && resolves("+tcp")))?;
        call("POST", "/v1/firewall/remove", own_address)?;
        wait_for("its removal", || Ok(open() == [false, true, true]))?;

        // The rules outlive the agent, and a new one puts back what another program has deleted.
        cluster.process(agent).kill()?;
        assert_eq!(open(), [false, true, true]);
        output_of(cluster.network.command(agent, "nft".as_ref()).args(["flush", "ruleset"]))?;
        assert_eq!(open(), [true; 3]);
        cluster.start(agent, false)?;
        wait_for("the rules", || Ok(open() == [false, true, true]))
    })
}

#[test]
fn the_indexer_of_the_search_engine_feeds_servers_on_three_public_machines() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        network::use_public_addresses();
        let mut cluster = prepare_cluster(&programs_dir()?, scratch, 1, 3)?;
        start_processes(&mut cluster)?;
        let api = cluster.http_addresses()[0];
        let definition = |name: &str| {
            let file = cargo::root().join(format!("examples/search-engine/{name}.process.json"));
            let mut app: Value = serde_json::from_slice(&std::fs::read(file)?)?;
            app["env"]["SEARCH_ENGINE_BIN"] = json!(programs_dir()?.join("search-engine"));
            anyhow::Ok(app)
        };
        let mut servers = definition("searchengine")?;
        (servers["instances"], servers["constraints"]) = (3.into(), json!([["hostname", "UNIQUE"]]));
        let apps = json!([servers, definition("indexer")?]);
        http::tcp(api, "PUT", "/v2/apps", &http::json_body(&apps))?.success()?;
        http::tcp(
            api,
            "POST",
            "/v1/firewall/allow",
            &http::json_body(&json!({"entry": network::client_ip()})),
        )?
        .success()?;

        wait_until("documents in each server", || {
            let listed = http::tcp(api, "GET", "/v2/apps/searchengine/tasks", &[])?.success()?;
            let tasks: Vec<api::TaskInfo> = serde_json::from_value(listed["tasks"].clone())?;
            ensure!(tasks.len() == 3, "{listed}");
            for task in tasks {
                let ip = task.ip_addresses.first().context("it has not started")?.ip_address.parse()?;
                let stats = http::tcp(SocketAddr::new(ip, task.ports[0]), "GET", "/stats", &[])?.success()?;
                ensure!(stats["documents"].as_u64() > Some(0), "{stats}");
            }
            Ok(())
        })
    })
}
