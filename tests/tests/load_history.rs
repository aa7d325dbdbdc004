//! Tests that charts outlast the masters that have measured them.

use anyhow::Context;
use api::AppLoad;
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::{RestClient, wait_for, wait_until};
use serde_json::json;

fn first_time(cluster: &SeparateMachines, range: &str) -> anyhow::Result<u64> {
    let load: AppLoad = cluster.read(&format!("/v1/load/web?range={range}"))?;
    load.times.first().copied().context("no point")
}

#[test]
fn charts_outlast_the_loss_of_the_leader_and_a_kill_of_all_masters() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.start()?;
        cluster.create_app(&json!({"id": "/web", "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 32}))?;
        let first = wait_until("a point", || first_time(&cluster, "hour"))?;
        // Without tasks, no later leader measures anything.
        cluster.request_ok("PATCH", "/v2/apps/web?force=true", &json!({"instances": 0}))?;
        wait_for("a copy on each master", || {
            Ok(cluster.machines.iter().all(|machine| machine.disk.join("master/load-history").exists()))
        })?;
        let is_kept = |cluster: &SeparateMachines| {
            Ok(first_time(cluster, "hour")? == first && first_time(cluster, "week")? >= first)
        };

        let lost = cluster.leader()?;
        cluster.destroy(lost)?;
        wait_for("the charts on the new leader", || is_kept(&cluster))?;

        cluster.machines.iter_mut().for_each(|machine| machine.master = None);
        (0..cluster.machines.len())
            .filter(|index| *index != lost)
            .try_for_each(|index| cluster.start_master(index))?;
        wait_for("the charts after the restart", || is_kept(&cluster))
    })
}
