//! What people are told, and are spared, while machines die and apps are released.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Context;
use gantry_tests::TestImage;
use harness::{Daemon, RestClient, wait_for, wait_until};
use serde_json::json;

use super::receivers::Receivers;
use super::stand_in::StandIn;
use super::{AlertCluster, app};

fn seconds(variable: &str, default: u64) -> anyhow::Result<u64> {
    Ok(std::env::var(variable).map_or(Ok(default), |text| text.parse())?)
}

#[test]
fn a_dead_machine_with_20_apps_is_one_message_and_one_all_clear_across_leaders() -> anyhow::Result<()> {
    let delay = seconds("GANTRY_ALERT_SECONDS", 60)?;
    let mut cluster = AlertCluster::start(3, "hollow")?;
    let real = Receivers::start(cluster.base.dir.path())?;
    let chats = StandIn::start()?;
    for channel in [
        format!("http://{}/ops --kind ntfy", real.ntfy),
        format!("smtp://ann:p%40ss@{}?from=gantry@example.com&to=ops+night@example.com", real.smtp),
        format!("http://{}/api/v2/alerts", real.alertmanager),
        format!("http://{}/slack --kind slack", chats.address),
        format!("http://{}/discord --kind discord --group /shop", chats.address),
        format!("http://{}/other --group /other", chats.address),
    ] {
        cluster.run(&format!("alerts add {channel} --after {delay}s"))?;
    }
    for number in 0..20 {
        cluster.create_app(&app(&format!("/shop/app-{number}"), "web", "agent-2"))?;
    }
    cluster.wait_for_tasks(20)?;
    wait_for("the deployments", || Ok(cluster.get("/v2/deployments")? == json!([])))?;

    cluster.machines[1].iter_mut().try_for_each(Daemon::kill)?;
    let died_at = Instant::now();
    // The wait fails after two minutes.
    let message = chats.wait_for("/slack", "critical: agent-2")?;
    println!("after {:?}: {}", message.at - died_at, message.body);
    assert!(message.body.contains("/shop/app-1,") && message.body.contains("clusterctl agents"));
    wait_for("all deliveries", || {
        Ok(cluster.get("/v1/channels")?.to_string().matches("\"firing\":1").count() == 5)
    })?;
    let leader = cluster.get("/v2/leader")?;
    cluster.run("masters transfer")?;
    wait_for("another leader", || Ok(cluster.get("/v2/leader")? != leader))?;
    // Long enough for the new leader to repeat the message, or to resolve it in error.
    sleep(Duration::from_secs(delay + 20));
    assert_eq!(real.alerts()?, ["agent-2"]);
    assert_eq!(chats.at("/slack").len(), 1, "{:?}", chats.at("/slack"));
    let has_event = |cluster: &AlertCluster, kind: &str| {
        Ok(cluster.get("/v1/timeline/shop/app-1")?.to_string().contains(&format!("\"{kind}\"")))
    };
    wait_for("the problem on the timeline", || has_event(&cluster, "problem"))?;

    cluster.machines[1] = cluster.start_machine(1)?;
    chats.wait_for("/slack", "resolved: agent-2")?;
    chats.wait_for("/discord", "resolved for /shop: agent-2")?;
    wait_for("the all-clears", || {
        Ok(real.alerts()?.is_empty() && real.mails()?.len() > 1 && real.pushes()?.len() > 1)
    })?;
    wait_for("its end on the timeline", || has_event(&cluster, "resolved"))?;
    for titles in [real.mails()?, real.pushes()?] {
        assert!(
            matches!(&titles[..], [first, last] if first.contains("critical: agent-2") && last.contains("resolved: agent-2")),
            "{titles:?}"
        );
    }
    assert_eq!(["/slack", "/discord", "/other"].map(|path| chats.at(path).len()), [2, 2, 0]);
    cluster.run("alerts test alertmanager")?;
    assert_eq!(real.alerts()?, ["alertmanager"]);
    Ok(())
}

#[test]
fn pings_stop_without_a_quorum_and_resume_with_it() -> anyhow::Result<()> {
    let mut cluster = AlertCluster::start(3, "hollow")?;
    let monitor = StandIn::start()?;
    cluster.run(&format!(
        "alerts add http://ann:p%40ss@{}/ping?up --kind heartbeat --after 1s",
        monitor.address
    ))?;
    assert_eq!(monitor.wait_for("/ping?up", "")?.headers["authorization"], "Basic YW5uOnBAc3M=");
    let pings = || monitor.at("/ping?up").len();
    wait_for("further pings", || Ok(pings() > 2))?;
    cluster.machines[1][0].kill()?;
    cluster.machines[2][0].signal(rustix::process::Signal::STOP.as_raw());
    // One may be on its way.
    let allowed = pings() + 1;
    sleep(Duration::from_secs(8));
    assert!(pings() <= allowed);
    cluster.machines[2][0].signal(rustix::process::Signal::CONT.as_raw());
    wait_for("pings of the new majority", || Ok(pings() > allowed))
}

#[test]
fn without_a_quorum_status_names_the_apps_that_their_leases_stop() -> anyhow::Result<()> {
    let mut cluster = AlertCluster::start(2, "hollow")?;
    let strategy = json!({"inactiveAfterSeconds": 60, "expungeAfterSeconds": 60, "stopAfterSeconds": 20});
    cluster.create_app(&json!({"id": "/db", "cmd": "serve", "unreachableStrategy": strategy}))?;
    cluster.wait_until_running("/db", 1)?;
    cluster.machines[1][0].kill()?;
    let socket = format!("unix:{}", cluster.base.path("m0.sock").display());
    wait_until("the line", || {
        let output = cluster.base.clusterctl(&["status"])?.env("CLUSTERCTL_MASTER", &socket).output()?;
        let line = "/db is stopped from 20 s after the loss of the leader";
        anyhow::ensure!(String::from_utf8_lossy(&output.stdout).contains(line), "{output:?}");
        Ok(())
    })
}

#[test]
fn ordinary_releases_and_drains_send_nothing() -> anyhow::Result<()> {
    let length = Duration::from_secs(seconds("GANTRY_QUIET_SECONDS", 3600)?);
    let image = TestImage::serving(8080, "quiet")?;
    let cluster = AlertCluster::start(3, "docker")?;
    let receiver = StandIn::start()?;
    cluster.run(&format!("alerts add http://{}/all", receiver.address))?;
    let mut web = app("/web", &image.0, ".*");
    web["container"]["portMappings"] = json!([{"containerPort": 8080, "hostPort": 0}]);
    web["healthChecks"] =
        json!([{"protocol": "MESOS_TCP", "intervalSeconds": 5, "timeoutSeconds": 4, "delaySeconds": 0}]);
    let start = Instant::now();
    for round in (0..).take_while(|_| start.elapsed() < length) {
        // Each machine stays drained for longer than a problem has to last.
        let host = format!("agent-{}", round / 4 % 3 + 1);
        web["env"] = json!({"ROUND": round.to_string()});
        web["instances"] = json!(3 - round % 2);
        cluster.request_ok("PUT", "/v2/apps/web", &web)?;
        wait_for("the release", || Ok(cluster.get("/v2/deployments")? == json!([])))
            .with_context(|| cluster.problems().unwrap_or_default())?;
        cluster.run(&format!("agents {} {host}", if round % 4 == 3 { "resume" } else { "drain" }))?;
        sleep(Duration::from_secs(20));
        assert!(receiver.at("/all").is_empty(), "{:?}", receiver.at("/all"));
    }
    cluster.run("alerts test webhook")?;
    assert_eq!(receiver.at("/all").len(), 1);
    Ok(())
}
