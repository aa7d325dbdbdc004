//! An app that follows its requests, on real processes behind an ingress, while the load steps up tenfold and back and the leader
//! is killed. `GANTRY_HOLD_SECONDS` sets how long the high load lasts.

use std::net::{Ipv4Addr, SocketAddr};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::{AppLoad, AppStatus};
use faults::namespace::APP_GROUP;
use harness::{ProcessCluster, RestClient, wait_until};
use serde_json::json;

use super::load::ShopLoad;
use super::masters::{start_masters, token_option};
use super::shop::{IngressAgent, deploy, local_ca, shop};

/// A client sends 20 requests a second. At this target one instance is enough for one client, and ten need [`NEEDED`].
const TARGET: u32 = 55;
const NEEDED: usize = 4;
const GROWTH_MAX: Duration = Duration::from_secs(30);
/// The app shrinks after five minutes of low load.
const SHRINKING: std::ops::Range<Duration> = Duration::from_secs(290)..Duration::from_secs(340);

fn status(master: SocketAddr) -> anyhow::Result<AppStatus> {
    wait_until("the status", || master.read(&format!("/v1/status/{APP_GROUP}/shop")))
}

/// Waits until the app has this many healthy tasks, and returns how long that took.
fn time_until(master: SocketAddr, tasks: usize, limit: Duration) -> anyhow::Result<Duration> {
    let began = Instant::now();
    loop {
        let status = status(master)?;
        ensure!(began.elapsed() <= limit, "no {tasks} healthy tasks after {limit:?}: {status:?}");
        if status.tasks_healthy == Some(tasks) {
            return Ok(began.elapsed());
        }
        sleep(Duration::from_millis(500));
    }
}

/// Returns the instances after each decision, the first one first.
fn steps(master: SocketAddr) -> anyhow::Result<Vec<u32>> {
    let decisions = status(master)?.autoscale.context("no autoscale")?.decisions;
    Ok(decisions.iter().rev().map(|decision| decision.to).collect())
}

#[test]
fn an_app_follows_a_tenfold_load_without_failed_requests_or_oscillation() -> anyhow::Result<()> {
    let hold = Duration::from_secs(std::env::var("GANTRY_HOLD_SECONDS").map_or(Ok(45), |text| text.parse())?);
    let mut cluster = ProcessCluster::new()?;
    let mut masters = start_masters(&mut cluster, Ipv4Addr::LOCALHOST)?;
    let agent = IngressAgent::new(&cluster)?;
    let _daemon = agent.start(&[&token_option(&cluster, "agent")?])?;
    let mut app = shop("first", 1)?;
    app["autoscale"] = json!({"min": 1, "max": 10, "requestsPerSecond": TARGET});
    deploy(&cluster, &app)?;
    agent.wait_for_answer("first")?;
    let leader = cluster.get("/v2/leader")?["leader"].take();
    let leader = masters.iter().position(|(at, _)| leader == at.to_string()).context("no leader")?;
    let ((_, mut leader), master) = (masters.remove(leader), masters[0].0);
    let roots = local_ca(&cluster)?;
    let load = |clients| ShopLoad { ingresses: vec![agent.https], roots: roots.clone(), clients };

    load(1).survives("the low load", || {
        sleep(Duration::from_secs(15));
        ensure!(steps(master)?.is_empty(), "{:?}", status(master)?);
        Ok(())
    })?;

    let mut up = Vec::new();
    load(10).survives("the high load, with kill -9 of the leader", || {
        println!("{NEEDED} healthy tasks after {:?}", time_until(master, NEEDED, GROWTH_MAX)?);
        up = steps(master)?;
        ensure!(up.is_sorted() && up.last() == Some(&(NEEDED as u32)), "{up:?}");
        sleep(hold / 4);
        leader.kill()?;
        sleep(hold / 4);
        deploy(&master, &app)?;
        sleep(hold / 2);
        let (status, load) =
            (status(master)?, master.read::<AppLoad>(&format!("/v1/load/{APP_GROUP}/shop"))?);
        ensure!(steps(master)? == up && status.tasks_healthy == Some(NEEDED), "{status:?}");
        let rate = load.requests.last().copied().flatten().unwrap_or_default();
        ensure!(
            (180.0..220.0).contains(&rate) && load.tasks.last() == Some(&Some(NEEDED as u32)),
            "{load:?}"
        );
        ensure!(load.latency_p50.last().copied().flatten() > Some(1.0), "{load:?}");
        let marks = load.marks.iter().map(|mark| &*mark.kind);
        ensure!(marks.eq(["deployment"].into_iter().chain(up.iter().map(|_| "autoscale"))), "{load:?}");
        Ok(())
    })?;

    load(1).survives("the low load again", || {
        let took = time_until(master, 1, SHRINKING.end)?;
        println!("1 task after {took:?}, by the steps {:?}", steps(master)?);
        ensure!(SHRINKING.contains(&took), "{took:?}");
        sleep(Duration::from_secs(15));
        ensure!(steps(master)? == [up, vec![1]].concat(), "{:?}", status(master)?);
        Ok(())
    })?;
    Ok(())
}
