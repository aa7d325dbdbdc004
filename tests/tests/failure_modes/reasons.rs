//! Test that the launch queue says why tasks are not started, whatever the cause.

use anyhow::ensure;
use gantry_tests::TestImage;
use harness::{ProcessCluster, RestClient, programs_dir, wait_until};
use serde_json::{Value, json};

/// Tasks also wait for other causes than a lack of agents, and the queue has to name those too.
#[test]
fn the_queue_names_the_cause_of_every_fault() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "causes")?;
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("auto")?;
    let app = |id: &str, fields: Value| {
        let mut app =
            json!({"id": id, "cpus": 0.01, "mem": 32, "backoffSeconds": 3600, "maxLaunchDelaySeconds": 3600});
        app.as_object_mut().expect("an object").extend(fields.as_object().cloned().unwrap_or_default());
        app
    };
    let container = |image: &str, args: Value| {
        json!({"args": args, "networks": [{"mode": "host"}],
            "container": {"type": "DOCKER", "docker": {"image": image}}})
    };
    let actor = programs_dir()?.join("actor").display().to_string();
    let check = json!([{"protocol": "COMMAND", "command": {"value": "exit 1"}, "gracePeriodSeconds": 0,
        "intervalSeconds": 1, "maxConsecutiveFailures": 1}]);
    // Docker refuses to pull an image of this name.
    let missing = "scratch";
    let faults = [
        ("/p/exit", json!({"cmd": "exit 7"}), "status 7"),
        ("/p/ends", json!({"cmd": "true"}), "ended with status 0, but an app has to keep running"),
        ("/p/memory", json!({"cmd": format!("exec {actor} hog")}), "emory"),
        ("/p/check", json!({"cmd": "exec sleep 1000", "healthChecks": check}), "health check failed"),
        ("/d/memory", container(&image.0, json!(["hog"])), "emory"),
        ("/d/image", container(missing, json!([])), "cannot pull image scratch"),
        ("/p/room", json!({"cmd": "true", "cpus": 512}), "needs 512.0 cpus"),
    ];
    for (id, fields, _) in &faults {
        cluster.create_app(&app(id, fields.clone()))?;
    }
    // Of one change, the second app starts after the first one.
    let after = app("/z/after", json!({"cmd": "true", "dependencies": ["/z/first"]}));
    let change = json!([app("/z/first", json!({"cmd": "true", "cpus": 512})), after]);
    cluster.request_ok("PUT", "/v2/apps?partialUpdate=false", &change)?;
    let causes = faults.iter().map(|(id, _, cause)| (*id, *cause));
    for (id, cause) in causes.chain([("/z/after", "/z/first has to run first")]) {
        wait_until(&format!("the cause for {id}"), || {
            let queue = cluster.get("/v2/queue?extensions=true")?;
            let mut items = queue["queue"].as_array().into_iter().flatten();
            let reason = items.find(|item| item["app"]["id"] == id).map(|item| item["reason"].to_string());
            ensure!(reason.as_ref().is_some_and(|reason| reason.contains(cause)), "{reason:?}");
            Ok(())
        })?;
        let printed = cluster.clusterctl(&["queue"])?.output()?;
        let printed = String::from_utf8_lossy(&printed.stdout).into_owned();
        assert!(printed.contains(id) && printed.contains(cause), "{id}: {printed}");
    }
    cluster.remove_all()
}
