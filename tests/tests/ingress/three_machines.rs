//! Three machines with an ingress each, under 1,000 requests a second. Each agent has a network namespace; the masters, Pebble
//! and the clients share another one. The test needs root.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use faults::network::{BridgeNetwork, NetworkNode};
use gantry_tests::in_namespace;
use harness::{ProcessCluster, RestClient, wait_for};

use super::load::ShopLoad;
use super::masters::{start_masters, token_option};
use super::pebble::PebbleServer;
use super::shop::{HOST, IngressAgent, deploy, local_ca, route_of, shop};

/// Requests a second that must succeed. The clients send a tenth more.
const RATE: f64 = 1_000.0;
const CLIENTS: usize = 55;
/// For this long after a machine is cut off, new requests may still go to its tasks.
const FAILING_MAX: Duration = Duration::from_secs(2);
/// The address of the bridge, at which the machines reach the masters.
pub const BRIDGE: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 1);

fn has_backend_on(master: &impl RestClient, agent: &IngressAgent<'_>) -> anyhow::Result<bool> {
    Ok(route_of(master, HOST)?["backends"].to_string().contains(&format!("{}:", agent.http.ip())))
}

#[test]
fn no_request_fails_during_changes_and_losses() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let network = BridgeNetwork::new((1..=3).map(|number| format!("agent-{number}")).collect())?;
        let mut cluster = ProcessCluster::new()?;
        let mut masters = start_masters(&mut cluster, BRIDGE)?;
        let agents = [0, 1, 2].map(|node| IngressAgent::on(&cluster, &network, NetworkNode(node)));
        let token = token_option(&cluster, "agent")?;
        let mut daemons = agents.iter().map(|it| it.start(&[&token])).collect::<anyhow::Result<Vec<_>>>()?;
        cluster.wait_for_agents(3)?;
        deploy(&cluster, &shop("first", 6)?)?;
        agents.iter().try_for_each(|agent| agent.wait_for_answer("first"))?;
        let pebble = PebbleServer::start(scratch, agents[0].http)?;
        let ingresses = agents.iter().map(|agent| agent.https).collect();
        let mut load = ShopLoad { ingresses, roots: local_ca(&cluster)? + &pebble.root, clients: CLIENTS };

        let updated = load.survives("a rolling update", || deploy(&cluster, &shop("second", 6)?))?;
        assert_eq!(Vec::from_iter(&updated.answers), ["first", "second"]);
        let scaled = load.survives("a scale-down", || {
            deploy(&cluster, &shop("second", 3)?)?;
            cluster.wait_for_tasks(3).map(drop)
        })?;
        let drained = load.survives("a drain", || {
            let host = cluster.tasks()?[0]["host"].as_str().context("a task has a host")?.to_owned();
            for verb in ["drain", "resume"] {
                let output = cluster.clusterctl(&["agents", verb, &host])?.output()?;
                ensure!(output.status.success(), "{output:?}");
                wait_for("the tasks to leave", || Ok(cluster.tasks()?.iter().all(|it| it["host"] != host)))?;
            }
            Ok(())
        })?;

        deploy(&cluster, &shop("second", 6)?)?;
        let pid = agents[0].ingress_pid()?;
        let killed = load.survives("kill -9 of an agent", || {
            ensure!(has_backend_on(&cluster, &agents[0])?, "it has no task");
            daemons[0].kill()?;
            wait_for("its tasks to leave the route", || Ok(!has_backend_on(&cluster, &agents[0])?))?;
            daemons[0] = agents[0].start(&[])?;
            wait_for("its tasks to return", || has_backend_on(&cluster, &agents[0]))
        })?;
        assert_eq!(agents[0].ingress_pid()?, pid, "the next agent keeps the ingress");

        let leader = cluster.get("/v2/leader")?["leader"].take();
        let leader = masters.iter().position(|(at, _)| leader == at.to_string()).context("no leader")?;
        let ((_, mut leader), master) = (masters.remove(leader), masters[0].0);
        let elected = load.survives("kill -9 of the leader, and an update by the next one", || {
            leader.kill()?;
            deploy(&master, &shop("third", 6)?)?;
            agents.iter().try_for_each(|agent| agent.wait_for_answer("third"))
        })?;

        let renewed = load.survives("an order and a renewal of the certificate", || {
            pebble.enable(&master)?;
            let first = pebble.wait_for_certificate(agents[0].https, &[])?;
            agents.iter().try_for_each(|agent| pebble.wait_for_certificate(agent.https, &first).map(drop))
        })?;
        assert_eq!(renewed.certificates.len(), 3, "one of the local CA, and two of Pebble");

        // A POST to the lost machine waits for its timeout, and its client sends nothing meanwhile.
        let mut impatient = shop("third", 6)?;
        impatient["routes"][0]["timeoutSeconds"] = 2.into();
        deploy(&master, &impatient)?;
        load.ingresses.pop();
        let mut cut_at = Instant::now();
        let cut = load.during("the loss of a machine", || {
            ensure!(has_backend_on(&master, &agents[2])?, "it has no task");
            std::thread::sleep(Duration::from_secs(1));
            network.disconnect(NetworkNode(2))?;
            cut_at = Instant::now();
            wait_for("its tasks to leave the route", || Ok(!has_backend_on(&master, &agents[2])?))
        })?;
        let (at, reason) = cut.failures.iter().max().context("the cut hit no request")?;
        let last = at.duration_since(cut_at);
        println!("the last request that failed began {last:.2?} after the cut");
        ensure!(last <= FAILING_MAX, "{reason}");
        let rates = [updated, scaled, drained, killed, elected, renewed, cut].map(|traffic| traffic.rate);
        ensure!(rates.iter().all(|rate| *rate >= RATE), "too few requests a second: {rates:.0?}");
        Ok(())
    })
}
