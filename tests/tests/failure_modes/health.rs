//! Tests of tasks that become unhealthy, of upgrades that wait for readiness, and of agents that are lost and
//! return.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::ensure;
use gantry_tests::TestImage;
use harness::{ProcessCluster, RestClient, find_processes, http, programs_dir, wait_for, wait_until};
use serde_json::{Value, json};

use crate::failure_modes::observation::unique_seconds;

fn web(version: &str) -> anyhow::Result<Value> {
    let actor = programs_dir()?.join("actor").display().to_string();
    Ok(json!({"id": "/web", "cmd": format!("exec {actor} serve"), "cpus": 0.01, "mem": 16, "instances": 4,
        "env": {"READY_AFTER_MILLIS": "1500", "VERSION": version}, "backoffSeconds": 0, "maxLaunchDelaySeconds": 1,
        "portDefinitions": [{"port": 0, "name": "http"}], "taskKillGracePeriodSeconds": 1,
        "taskKillDelaySeconds": 1,
        "upgradeStrategy": {"minimumHealthCapacity": 0.75, "maximumOverCapacity": 0.25},
        "readinessChecks": [{"name": "ready", "path": "/ready", "portName": "http", "intervalSeconds": 2, "timeoutSeconds": 1}],
        "healthChecks": [{"protocol": "HTTP", "path": "/health", "intervalSeconds": 3, "timeoutSeconds": 3,
            "gracePeriodSeconds": 30, "maxConsecutiveFailures": 2}]}))
}

fn healthy(cluster: &ProcessCluster) -> anyhow::Result<u64> {
    Ok(cluster.app("/web")?["tasksHealthy"].as_u64().unwrap_or(0))
}

#[test]
fn unhealthy_tasks_are_replaced_and_upgrades_keep_their_capacity() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("process")?;
    cluster.create_app(&web("1")?)?;
    wait_for("all tasks to be healthy", || Ok(healthy(&cluster)? == 4))?;
    wait_for("the deployment", || Ok(cluster.get("/v2/deployments")?.as_array().is_some_and(Vec::is_empty)))?;

    let unhealthy = cluster.tasks()?.remove(0);
    let address: SocketAddr = format!("127.0.0.1:{}", unhealthy["ports"][0]).parse()?;
    http::tcp(address, "GET", "/sick", &[])?;
    wait_for("the unhealthy one to be replaced", || {
        Ok(cluster.tasks()?.iter().all(|task| task["id"] != unhealthy["id"]) && healthy(&cluster)? == 4)
    })?;
    let failure = cluster.wait_for_failure("/web")?;
    assert_eq!(failure["taskId"], unhealthy["id"], "{failure}");

    let old: BTreeSet<String> = cluster.wait_for_tasks(4)?;
    cluster.request_ok("PUT", "/v2/apps/web", &web("2")?)?;
    let (deadline, mut healthy_min) = (Instant::now() + Duration::from_secs(60), 4);
    loop {
        healthy_min = healthy_min.min(healthy(&cluster)?);
        assert!(cluster.tasks()?.len() <= 5, "more tasks than the upgrade strategy allows");
        if cluster.get("/v2/deployments")?.as_array().is_some_and(Vec::is_empty) {
            break;
        }
        assert!(Instant::now() < deadline, "the upgrade has timed out");
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(healthy_min >= 3, "only {healthy_min} healthy ones during the upgrade");
    assert!(cluster.wait_for_tasks(4)?.is_disjoint(&old));
    cluster.remove_all()
}

#[test]
fn tasks_of_a_lost_agent_are_replaced_and_the_surplus_is_killed_when_it_returns() -> anyhow::Result<()> {
    let mut cluster = ProcessCluster::new()?;
    cluster.master_args = ["--agent-timeout", "2s"].map(str::to_owned).into();
    let [_master, first] = cluster.start("process")?;
    let sleep = unique_seconds(41);
    let app = json!({"id": "/steady", "cmd": format!("exec sleep {sleep}"), "cpus": 0.01, "mem": 16, "instances": 2,
        "unreachableStrategy": {"inactiveAfterSeconds": 1, "expungeAfterSeconds": 600}});
    cluster.create_app(&app)?;
    let before = cluster.wait_for_tasks(2)?;
    drop(first);
    let _second = cluster.agent("agent-2", "process")?;
    wait_for("the tasks to be unreachable", || {
        Ok(cluster.tasks()?.iter().filter(|task| task["state"] == "TASK_UNREACHABLE").count() == 2)
    })?;
    wait_for("replacements", || {
        Ok(cluster.running_tasks()?.len() == 2 && cluster.running_tasks()?.is_disjoint(&before))
    })?;
    // A new task is a shell at first, and then replaces itself by `sleep`.
    wait_for("the old and the new tasks, since killing an agent ends none", || {
        Ok(find_processes(&format!("sleep {sleep}")).len() == 4)
    })?;
    let _first = cluster.agent("agent-1", "process")?;
    cluster.wait_for_tasks(2)?;
    wait_for("the surplus tasks to be killed", || Ok(find_processes(&format!("sleep {sleep}")).len() == 2))?;
    cluster.remove_all()
}

#[test]
fn a_health_command_in_an_image_without_a_shell_fails_and_says_why() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "shell")?;
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("docker")?;
    cluster.create_app(
        &json!({"id": "/bare", "args": ["sleep"], "cpus": 0.01, "mem": 16, "taskKillGracePeriodSeconds": 1,
        "container": {"type": "DOCKER", "docker": {"image": image.0}}, "networks": [{"mode": "host"}],
        "healthChecks": [{"protocol": "COMMAND", "command": {"value": "true"}, "intervalSeconds": 1}]}),
    )?;
    let tasks = cluster.wait_for_tasks(1)?;
    let cause = wait_until("the result of the check", || {
        let result = cluster.tasks()?[0].pointer("/healthCheckResults/0").cloned().unwrap_or_default();
        ensure!(result["alive"] == false, "{result}");
        Ok(result["lastFailureCause"].to_string())
    })?;
    // Engines report it as the exit status of the command or as an error.
    assert!(cause.contains("/bin/sh") || cause.contains("exit code 12"), "{cause}");
    assert_eq!(cluster.running_tasks()?, tasks, "it runs on within the grace period");
    cluster.remove_all()
}

#[test]
fn scaling_down_stops_the_tasks_that_do_not_serve() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("process")?;
    let mut app = web("1")?;
    app["instances"] = json!(2);
    app["healthChecks"] = json!([{"path": "/health", "intervalSeconds": 1, "maxConsecutiveFailures": 0}]);
    cluster.create_app(&app)?;
    wait_for("two healthy tasks", || Ok(healthy(&cluster)? == 2))?;
    let older = cluster.tasks()?;
    cluster.request_ok("PUT", "/v2/apps/web?force=true", &json!({"instances": 4}))?;
    wait_for("the deployment", || Ok(cluster.get("/v2/deployments")? == json!([])))?;
    for task in &older {
        http::tcp(format!("127.0.0.1:{}", task["ports"][0]).parse::<SocketAddr>()?, "GET", "/sick", &[])?;
    }
    wait_for("their failures", || Ok(cluster.app("/web")?["tasksUnhealthy"] == 2))?;

    // By age the younger ones would go.
    cluster.request_ok("PUT", "/v2/apps/web", &json!({"instances": 2}))?;
    wait_for("two tasks", || Ok(cluster.tasks()?.len() == 2))?;
    assert_eq!(healthy(&cluster)?, 2);
    cluster.remove_all()
}

#[test]
fn a_paused_container_does_not_serve_until_it_continues_also_after_a_restart_of_its_agent()
-> anyhow::Result<()> {
    let image = TestImage::new("actor", "paused")?;
    let cluster = ProcessCluster::new()?;
    let [_master, agent] = cluster.start("docker")?;
    // Its own check would not notice the pause in time.
    let check = json!({"path": "/", "intervalSeconds": 3600, "timeoutSeconds": 60});
    cluster.create_app(&json!({"id": "/web", "cpus": 0.01, "mem": 32, "instances": 2, "args": ["serve"],
        "healthChecks": [check], "taskKillGracePeriodSeconds": 0, "container": {"docker": {"image": image.0}}}))?;
    let served_by = |count: usize| {
        wait_until(&format!("{count} tasks in DNS"), || {
            let found = harness::dns_query::service(cluster.at.dns, "_web._tcp.marathon.mesos")?.addresses;
            ensure!(found.len() == count, "{found:?}");
            Ok(())
        })
    };
    wait_for("two healthy tasks", || Ok(healthy(&cluster)? == 2))?;
    served_by(2)?;

    let socket = harness::docker::socket();
    let (_, container, _) = gantry_tests::containers(&socket, &image.0)?.pop_first().unwrap();
    gantry_tests::docker_request(&socket, "POST", &format!("/containers/{container}/pause"))?;
    served_by(1)?;
    drop(agent);
    let _agent = cluster.agent("agent-1", "docker")?;
    gantry_tests::docker_request(&socket, "POST", &format!("/containers/{container}/unpause"))?;
    served_by(2)?;
    cluster.remove_all()
}
