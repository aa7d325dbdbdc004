//! Tests that the cause of each of ten faults is named within two commands, and that the master logs them for those who
//! are called at night.

use anyhow::ensure;
use faults::alerts::{FAULTS, FaultyCluster, GOOD_APP};
use harness::wait_until;

#[test]
fn the_cause_of_each_fault_is_named_within_two_commands() -> anyhow::Result<()> {
    let mut cluster = FaultyCluster::start()?;
    // It is bound to one agent, so the forecast names it as soon as the leader has made one.
    let status = cluster.output(&["status"])?;
    let mut lines = status.lines().filter(|line| !line.starts_with("if a machine is lost"));
    ensure!(!lines.any(|line| line.contains(GOOD_APP)), "an app without a fault is listed: {status}");
    cluster.make_faults()?;
    for fault in &FAULTS {
        wait_until(&format!("{} to say `{}`", fault.place, fault.cause), || cluster.check_diagnosis(fault))?;
    }
    // What waits for an agent, and why, is in the lists as well.
    for verb in ["queue", "tasks"] {
        wait_until(&format!("`{verb}` to say why an image is not there"), || {
            let text = cluster.output(&[verb])?;
            ensure!(text.contains("/image") && text.contains("cannot pull image"), "{text}");
            Ok(())
        })?;
    }
    // A task that was never started has no log.
    for (app, cause) in [("/exit", "no configuration found"), ("/image", "cannot pull image")] {
        wait_until(&format!("`logs` to say why {app} fails"), || {
            let output = cluster.cluster.clusterctl(&["logs", app])?.output()?;
            let text = String::from_utf8_lossy(&output.stderr);
            ensure!(text.contains(cause), "{text}");
            Ok(())
        })?;
    }
    for (place, text) in [
        ("/large", "app does not run as it should"),
        ("agent-docker", "Docker does not work"),
        ("agent-disk", "disk is nearly full"),
        ("agent-lost", "agent does not answer"),
    ] {
        wait_until(&format!("a log line for {place}"), || {
            let log = cluster.cluster.log("master");
            let is_told = log.lines().any(|line| line.contains(text) && line.contains(place));
            ensure!(is_told && !log.contains(&format!("app=\"{GOOD_APP}\"")), "{log}");
            Ok(())
        })?;
    }
    Ok(())
}
