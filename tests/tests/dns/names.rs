//! Tests that a DNS name resolves when its task runs, and no longer after the task has ended.

use harness::{DevSetup, RestClient, dns_query, programs_dir, wait_for, wait_until};
use serde_json::json;

#[test]
fn names_follow_tasks() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("process")?;
    let cluster = setup.start()?;
    let app = json!({"id": "/shop/prod/api", "cmd": "sleep 100000", "cpus": 0.01, "mem": 16,
        "portDefinitions": [{"port": 0, "name": "http"}]});
    assert!(
        dns_query::address(cluster.dns, "api-prod-shop.marathon.mesos").is_err(),
        "the name does not exist before the task runs"
    );
    assert_eq!(cluster.call("POST", "/v2/apps", &app)?.0, 201);
    cluster.wait_until_running("shop/prod/api", 1)?;
    let tasks = cluster.get("/v2/apps/shop/prod/api/tasks")?;
    let port = tasks["tasks"][0]["ports"][0].as_u64();
    // A master has the names a moment after the state, from which REST answers.
    wait_until("the name", || dns_query::address(cluster.dns, "api-prod-shop.marathon.mesos"))?;
    for owner in
        ["api-prod-shop.marathon.mesos", "api.prod.shop.marathon.mesos", "API-prod-shop.Marathon.mesos"]
    {
        assert_eq!(dns_query::address(cluster.dns, owner)?.to_string(), "127.0.0.1", "{owner}");
    }
    for owner in ["_api-prod-shop._tcp.marathon.mesos", "_http._api-prod-shop._tcp.marathon.mesos"] {
        assert_eq!(Some(u64::from(dns_query::port(cluster.dns, owner)?)), port, "{owner}");
    }
    cluster.remove_all()?;
    wait_for("the name to disappear", || {
        Ok(dns_query::address(cluster.dns, "api-prod-shop.marathon.mesos").is_err())
    })
}

#[test]
fn a_process_gets_the_resolver_of_its_agent() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("process")?;
    let cluster = setup.start()?;
    let probe = programs_dir()?.join("probe").display().to_string();
    let app = json!({"id": "/self", "cmd": format!("exec {probe}"), "cpus": 0.01, "mem": 16,
        "env": {"DMLC_PS_ROOT_URI": "self.marathon.mesos"}});
    assert_eq!(cluster.call("POST", "/v2/apps", &app)?.0, 201);
    cluster.wait_until_running("self", 1)?;
    wait_for("the process to resolve its own name", || {
        let output = cluster.clusterctl(&["logs", "/self"]).output()?;
        Ok(String::from_utf8_lossy(&output.stdout).contains("resolved self.marathon.mesos to 127.0.0.1"))
    })?;
    cluster.remove_all()
}
