//! `cargo xtask alerts`: runs Prometheus with the rules of `contrib/prometheus` on a cluster with faults, or for an hour on
//! one without faults, which must raise no alert. Each fault has to raise its alert, and `clusterctl` has to name its cause
//! soon, and still ten minutes later.

mod faulty_cluster;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::{Command, ExitCode};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::ensure;
use harness::cargo::{self, Profile, scratch_dir};
use harness::docker::DockerEngine;
use harness::{Daemon, RestClient, prometheus, stop, wait_until};
use serde_json::{Value, json};

pub use self::faulty_cluster::{FAULTS, FaultyCluster, GOOD_APP, KnownFault};

/// Time within which each fault has to raise its alert. An app has to be down for five minutes before that raises an alert.
const ALERTS_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Time after the faults at which their causes still have to be named.
const DIAGNOSIS_DELAY: Duration = Duration::from_secs(10 * 60);
/// Duration of the run without faults.
const QUIET_TIME: Duration = Duration::from_secs(60 * 60);
/// Time between two upgrades of an app in the run without faults. After five minutes without a change a master does not know how
/// fast its disk is, and the rule for slow disks would have nothing to judge.
const UPGRADE_PAUSE: Duration = Duration::from_secs(4 * 60);

/// Options of `cargo xtask alerts`.
#[derive(clap::Args)]
pub struct AlertsArgs {
    /// Run without faults for an hour, and fail if there is an alert.
    #[arg(long)]
    quiet_hour: bool,
}

/// Runs the check.
pub fn run(args: &AlertsArgs) -> anyhow::Result<ExitCode> {
    stop::catch_signals();
    let _engine = DockerEngine::ensure()?;
    // A download that fails does so before the build, which takes minutes.
    prometheus::program("prometheus")?;
    cargo::build(&["clusterctl", "actor"], Profile::Dev)?;
    // While the system still writes what was built, the disk of the master is slow, and that is an alert.
    cargo::run_command(&mut Command::new("sync"))?;
    let mut cluster = FaultyCluster::start()?;
    let config = json!({
        "global": {"scrape_interval": "5s", "evaluation_interval": "5s"},
        "rule_files": [prometheus::rules_dir().join("gantry.rules.yml")],
        "scrape_configs": [
            {"job_name": "gantry", "static_configs": [{"targets": [cluster.cluster.http().to_string()]}]},
        ],
    });
    let (mut daemon, address) = prometheus::start(&scratch_dir("alerts")?, &config)?;
    daemon.wait_until("Prometheus to evaluate the rules", || check_rules(address))?;
    if args.quiet_hour {
        stay_quiet(&cluster, &mut daemon, address)?;
    } else {
        check_faults(&mut cluster, &mut daemon, address)?;
    }
    check_rules(address)?;
    Ok(ExitCode::SUCCESS)
}

/// Fails unless each rule was evaluated without an error. A rule with an error raises no alert.
fn check_rules(prometheus: SocketAddr) -> anyhow::Result<()> {
    let answer = prometheus.get("/api/v1/rules")?;
    let groups = answer["data"]["groups"].as_array().into_iter().flatten();
    let rules: Vec<&Value> = groups.filter_map(|group| group["rules"].as_array()).flatten().collect();
    ensure!(!rules.is_empty() && rules.iter().all(|rule| rule["health"] == "ok"), "{answer}");
    Ok(())
}

/// Makes the faults. Each has to raise its alert, and its cause has to be named at once and later.
fn check_faults(
    cluster: &mut FaultyCluster,
    daemon: &mut Daemon,
    prometheus: SocketAddr,
) -> anyhow::Result<()> {
    let start = Instant::now();
    cluster.make_faults()?;
    check_causes(cluster, start)?;
    wait_for_alerts(daemon, prometheus, start)?;
    println!("{} minutes after the faults their causes are read once more", DIAGNOSIS_DELAY.as_secs() / 60);
    while start.elapsed() < DIAGNOSIS_DELAY {
        sleep(Duration::from_secs(1));
        ensure!(!stop::requested(), "stopped");
        daemon.check()?;
    }
    check_causes(cluster, start)?;
    println!(
        "each of {} faults has raised its alert, and `clusterctl` names its cause at once and {} minutes later",
        FAULTS.len(),
        DIAGNOSIS_DELAY.as_secs() / 60
    );
    Ok(())
}

/// Waits until `clusterctl` names the cause of each fault.
fn check_causes(cluster: &FaultyCluster, start: Instant) -> anyhow::Result<()> {
    for fault in &FAULTS {
        let KnownFault { place, cause, .. } = fault;
        wait_until(&format!("{place} to say `{cause}`"), || cluster.check_diagnosis(fault))?;
        println!("{:4} s  {place}: clusterctl says `{cause}`", start.elapsed().as_secs());
    }
    Ok(())
}

/// Waits until each fault has raised its alert.
fn wait_for_alerts(daemon: &mut Daemon, prometheus: SocketAddr, start: Instant) -> anyhow::Result<()> {
    println!("waiting for the alerts of {} faults; an app that is down takes five minutes", FAULTS.len());
    let mut missing = FAULTS.to_vec();
    while !missing.is_empty() {
        sleep(Duration::from_secs(1));
        ensure!(!stop::requested(), "stopped");
        ensure!(start.elapsed() < ALERTS_TIMEOUT, "no alert for {missing:#?}");
        daemon.check()?;
        let alerts = firing(prometheus)?;
        ensure!(!alerts.iter().any(|(_, place)| place == GOOD_APP), "{GOOD_APP} has no fault: {alerts:?}");
        missing.retain(|KnownFault { place, alert, .. }| {
            let is_missing = !alerts.contains(&((*alert).to_owned(), (*place).to_owned()));
            if !is_missing {
                println!("{:4} s  {place}: {alert}", start.elapsed().as_secs());
            }
            is_missing
        });
    }
    Ok(())
}

/// Upgrades an app again and again, and fails if there is an alert.
fn stay_quiet(cluster: &FaultyCluster, daemon: &mut Daemon, prometheus: SocketAddr) -> anyhow::Result<()> {
    println!("an hour without faults begins");
    let (start, mut upgrades) = (Instant::now(), 0);
    while start.elapsed() < QUIET_TIME {
        sleep(Duration::from_secs(5));
        ensure!(!stop::requested(), "stopped");
        daemon.check()?;
        let alerts = firing(prometheus)?;
        // The machine may have a real problem. Only the cluster can say which, and it ends with this program.
        let status = || cluster.output(&["status"]).unwrap_or_else(|error| format!("{error:#}"));
        ensure!(alerts.is_empty(), "alerts without a fault: {alerts:?}\n{}", status());
        if start.elapsed() > UPGRADE_PAUSE * (upgrades + 1) {
            upgrades += 1;
            let change = json!({"env": {"UPGRADE": upgrades.to_string()}});
            cluster.cluster.request_ok("PUT", &format!("/v2/apps{GOOD_APP}"), &change)?;
        }
    }
    let evaluated = prometheus.get("/api/v1/query?query=count_over_time(gantry_leading[1h])")?;
    let samples = evaluated["data"]["result"][0]["value"][1].as_str().unwrap_or_default().to_owned();
    ensure!(samples.parse::<u32>().is_ok_and(|count| count > 100), "there are no metrics: {evaluated}");
    println!("no alert in an hour with {upgrades} upgrades and {samples} looks at the metrics");
    Ok(())
}

/// Returns the names of the alerts that fire, each with its app, its host or its master.
fn firing(prometheus: SocketAddr) -> anyhow::Result<BTreeSet<(String, String)>> {
    let answer = prometheus.get("/api/v1/alerts")?;
    let alerts = answer["data"]["alerts"].as_array().into_iter().flatten();
    let firing = alerts.filter(|alert| alert["state"] == "firing");
    let label = |alert: &Value, name: &str| alert["labels"][name].as_str().map(str::to_owned);
    let place = |alert: &Value| ["app", "host", "name"].into_iter().find_map(|name| label(alert, name));
    let named = |alert| (label(alert, "alertname").unwrap_or_default(), place(alert).unwrap_or_default());
    Ok(firing.map(named).collect())
}
