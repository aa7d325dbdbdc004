//! Runs a parameter server as three apps in Marathon's old form, with Docker on the host's network. Each document must be accepted
//! and run, and each task must resolve the name of its scheduler from inside its container.

use gantry_tests::TestImage;
use harness::{DevCluster, DevSetup, RestClient, wait_for};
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
