//! Slow requests and an event stream through an ingress and through Caddy, while packets between their machine and the task's
//! are lost. Then the task's machine dies. The test needs root.

use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use faults::network::{BridgeNetwork, NetworkNode};
use gantry_tests::in_namespace;
use harness::cargo::run_command;
use harness::{ProcessCluster, RestClient, packages, wait_until};
use serde_json::{Value, json};

use super::caddy;
use super::shop::{IngressAgent, curl};
use super::three_machines::BRIDGE;

const PROXIES: NetworkNode = NetworkNode(0);
const LOSSY: NetworkNode = NetworkNode(1);
const SPARE: NetworkNode = NetworkNode(2);
const REQUESTS: u32 = 1_000;
const DURATION: Duration = Duration::from_secs(300);
/// A request that begins later than this after the death of a machine must succeed.
const FAILING_MAX: Duration = Duration::from_secs(2);

fn nft(network: &BridgeNetwork, node: NetworkNode) -> std::process::Command {
    network.command(node, Path::new("nft"))
}

/// Has a node drop 1% of the packets that arrive from another.
fn lose_packets(network: &BridgeNetwork, node: NetworkNode, from: NetworkNode) -> anyhow::Result<()> {
    let rule = format!("ip saddr {} numgen random mod 100 0 counter drop", from.ip());
    let table = format!("table ip loss {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}");
    run_command(nft(network, node).arg(table))
}

fn lost_packets(network: &BridgeNetwork, node: NetworkNode) -> anyhow::Result<u32> {
    let rules = String::from_utf8(nft(network, node).arg("list table ip loss").output()?.stdout)?;
    let count = rules.split_whitespace().skip_while(|word| *word != "packets").nth(1);
    Ok(count.with_context(|| rules.clone())?.parse()?)
}

/// Sends POSTs, which no proxy repeats, evenly over `duration`. Returns when those that failed began, and why they failed.
fn post(proxy: SocketAddr, url: &str, count: u32, duration: Duration) -> Vec<(Instant, anyhow::Error)> {
    let start = Instant::now();
    thread::scope(|scope| {
        let send = |number: u32| {
            thread::sleep((start + duration * number / count).saturating_duration_since(Instant::now()));
            scope.spawn(|| (Instant::now(), curl(proxy, &["-d", "order=1", url])))
        };
        let requests: Vec<_> = (0..count).map(send).collect();
        let results = requests.into_iter().map(|request| request.join().expect("curl's errors are returned"));
        results.filter_map(|(began, result)| Some((began, result.err()?))).collect()
    })
}

/// Returns the number of failed requests, and whether the event stream broke.
fn failures_through(proxy: SocketAddr) -> (usize, bool) {
    thread::scope(|scope| {
        let url = format!("http://lossy.test/events?seconds={}", DURATION.as_secs());
        let stream = scope.spawn(move || curl(proxy, &["--max-time", "400", &url]));
        let failed = post(proxy, "http://lossy.test/?seconds=3", REQUESTS, DURATION);
        let events = stream.join().expect("curl's errors are returned");
        (failed.len(), !events.is_ok_and(|events| events.ends_with("data: end\n\n")))
    })
}

/// Returns the fields of an app with a task on each of these nodes.
fn spread(network: &BridgeNetwork, nodes: &[NetworkNode], route: Value) -> Value {
    let names: Vec<_> = nodes.iter().map(|node| network.name(*node)).collect();
    json!({"instances": nodes.len(), "routes": [route],
        "constraints": [["hostname", "LIKE", names.join("|")], ["hostname", "UNIQUE"]]})
}

#[test]
fn lost_packets_fail_no_more_than_through_caddy_and_a_dead_machine_is_avoided() -> anyhow::Result<()> {
    let program = caddy::prepare()?;
    packages::ensure_programs(&[("nft", "nftables")])?;
    in_namespace(|scratch| {
        let network = BridgeNetwork::new((1..=3).map(|number| format!("agent-{number}")).collect())?;
        let mut cluster = ProcessCluster::new()?;
        cluster.at.rpc.set_ip(BRIDGE.into());
        cluster.master_args = vec!["--insecure".to_owned()];
        let _master = cluster.master()?;
        let agents = [PROXIES, LOSSY, SPARE].map(|node| IngressAgent::on(&cluster, &network, node));
        let _daemons = agents.iter().map(|agent| agent.start(&[])).collect::<anyhow::Result<Vec<_>>>()?;
        cluster.wait_for_agents(3)?;
        let tasks =
            caddy::deploy_site(&cluster, "lossy", spread(&network, &[LOSSY], json!({"host": "lossy.test"})))?;
        let route = json!({"host": "pair.test", "timeoutSeconds": 5});
        caddy::deploy_site(&cluster, "pair", spread(&network, &[LOSSY, SPARE], route))?;
        let (ours, theirs) = (agents[0].http, [8080, 8443].map(|port| SocketAddr::new(PROXIES.ip(), port)));
        let site = format!("http://lossy.test {{\nreverse_proxy {}\n}}\n", tasks[0]);
        let _caddy = caddy::start(network.command(PROXIES, &program), &scratch.join("caddy"), theirs, &site)?;
        wait_until("the route", || curl(ours, &["http://lossy.test/"]))?;

        lose_packets(&network, PROXIES, LOSSY)?;
        lose_packets(&network, LOSSY, PROXIES)?;
        let (ingress, caddy) = thread::scope(|scope| {
            let caddy = scope.spawn(|| failures_through(theirs[0]));
            (failures_through(ours), caddy.join().expect("failures are counted"))
        });
        let lost = lost_packets(&network, PROXIES)? + lost_packets(&network, LOSSY)?;
        println!("{lost} packets were lost");
        for (name, (failed, is_broken)) in [("the ingress", ingress), ("Caddy", caddy)] {
            let stream = if is_broken { "broke" } else { "was complete" };
            println!("through {name}, {failed} of {REQUESTS} requests failed, and the event stream {stream}");
        }
        ensure!(lost >= 50, "too few packets were lost");
        ensure!(caddy.0 < REQUESTS as usize / 10, "Caddy does not work");
        ensure!(ingress.0 <= caddy.0 && (caddy.1 || !ingress.1), "the ingress failed more often");

        // The masters take the machine's task out of the route only after these requests.
        let (failed, died_at) = thread::scope(|scope| {
            let requests =
                scope.spawn(|| post(ours, "http://pair.test/?seconds=1", 200, Duration::from_secs(8)));
            thread::sleep(Duration::from_secs(2));
            let died_at = network.disconnect(LOSSY).map(|()| Instant::now());
            (requests.join().expect("failures are returned"), died_at)
        });
        let (began, reason) = failed.last().context("the death hit no request")?;
        let last = began.saturating_duration_since(died_at?);
        println!(
            "{} of 200 requests failed; the last began {last:.2?} after the machine's death",
            failed.len()
        );
        ensure!(last <= FAILING_MAX, "{reason}");
        Ok(())
    })
}
