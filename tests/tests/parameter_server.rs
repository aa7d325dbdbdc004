//! Runs a parameter server as three apps in Marathon's old form, with Docker on the host's network. Each document must be accepted
//! and run, and each task must resolve the name of its scheduler from inside its container. With `restartTogether`, the loss of one task
//! restarts all.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use gantry_tests::TestImage;
use harness::{DevCluster, DevSetup, RestClient, wait_for, wait_until};
use serde_json::json;

/// The name, the number of instances and the service port of each app.
const APPS: [(&str, u64, u16); 3] = [("scheduler", 1, 18_200), ("server", 2, 18_201), ("worker", 3, 18_202)];

fn logs(cluster: &DevCluster, app: &str) -> anyhow::Result<String> {
    let output = cluster.clusterctl(&["logs", app]).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn the_apps_of_a_parameter_server_run_and_find_their_scheduler() -> anyhow::Result<()> {
    let image = TestImage::new("probe", "parameter-server")?;
    let mut setup = DevSetup::new("docker")?;
    let corpus = setup.dir.path().join("corpus");
    std::fs::create_dir(&corpus)?;
    // The documents request 6 cores in total; the size of this machine must not decide whether they are accepted.
    let cluster = setup.start()?;
    for (name, tasks, port) in APPS {
        let mut body = json!({
            "id": name, "instances": tasks, "cpus": 1, "mem": 64, "portDefinitions": [{"port": port}],
            "env": {"DMLC_ROLE": name, "DMLC_PS_ROOT_URI": "scheduler.marathon.mesos"},
            "container": {
                "docker": {"image": image.0, "network": "HOST", "forcePullImage": true},
                "volumes": [{"containerPath": "/corpus", "hostPath": corpus, "mode": "RO"}],
            },
        });
        let (status, answer) = cluster.call("POST", "/v2/apps", &body)?;
        assert_eq!(status, 201, "{name}: {answer}");
        assert_eq!(answer["networks"], json!([{"mode": "host"}]), "{name}");
        assert!(answer["container"]["docker"]["network"].is_null(), "deprecated fields are never echoed");
        // Six whole cores are more than a small machine has, so the accepted app then runs with a smaller
        // share.
        body["cpus"] = json!(0.1);
        let (status, answer) = cluster.call("PUT", &format!("/v2/apps/{name}?force=true"), &body)?;
        assert_eq!(status, 200, "{name}: {answer}");
        cluster.wait_until_running(name, tasks)?;
    }
    for (name, ..) in APPS {
        wait_for(&format!("{name} to resolve its scheduler"), || {
            let tasks = cluster.get(&format!("/v2/apps/{name}/tasks"))?;
            let count = tasks["tasks"].as_array().map_or(0, Vec::len);
            let log = logs(&cluster, name)?;
            let resolved = log.matches("resolved scheduler.marathon.mesos to 127.0.0.1 by").count();
            let given = log.matches("DMLC_PS_ROOT_URI=scheduler.marathon.mesos").count();
            Ok(count > 0 && resolved == count && given == count)
        })?;
    }
    let log = logs(&cluster, "scheduler")?;
    assert!(log.contains("PORT_18200=") && log.contains("MARATHON_APP_ID=/scheduler"), "{log}");
    cluster.remove_all()
}

/// As with ps-lite, each server and worker registers once, with the scheduler that runs at its start. The scheduler takes a second
/// to end, so a member that started too early would be missing from the list of the next one.
const MEMBER: &str = r#"cd "$SHARED"; umask 0
if [ "$DMLC_ROLE" = scheduler ]; then
    trap 'sleep 1; rm members; exit' TERM
    : > members
else
    until [ -e members ]; do sleep 0.1; done
    echo "$MESOS_TASK_ID" >> members
fi
while :; do sleep 0.2; done"#;

#[test]
fn the_apps_of_a_parameter_server_restart_together_when_a_worker_is_killed() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("process")?;
    let shared = tempfile::tempdir()?;
    std::fs::set_permissions(shared.path(), std::os::unix::fs::PermissionsExt::from_mode(0o777))?;
    let cluster = setup.start()?;
    let app = |(name, instances, _): (&str, u64, u16)| {
        json!({
            "id": name, "instances": instances, "cpus": 0.01, "mem": 32, "cmd": MEMBER, "restartTogether": true,
            "env": {"DMLC_ROLE": name, "SHARED": shared.path()}, "taskKillGracePeriodSeconds": 60,
        })
    };
    cluster.request_ok("POST", "/v2/groups", &json!({"id": "/together", "apps": APPS.map(app)}))?;
    let members_other_than = |old: &BTreeSet<String>| {
        wait_until("a scheduler with five new members", || {
            let list = std::fs::read_to_string(shared.path().join("members"))?;
            let members: BTreeSet<String> = list.lines().map(str::to_owned).collect();
            ensure!(members.len() == 5 && members.is_disjoint(old), "{members:?}");
            let running = cluster.running_tasks()?;
            ensure!(running.len() == 6 && running.is_superset(&members), "{running:?}");
            Ok(members)
        })
    };
    let first = members_other_than(&BTreeSet::new())?;
    wait_for("the end of the deployment", || Ok(cluster.get("/v2/deployments")? == json!([])))?;
    faults::task_processes::kill_task(
        first.iter().find(|task| task.contains("worker")).context("no worker")?,
    )?;
    members_other_than(&first)?;
    cluster.remove_all()
}
