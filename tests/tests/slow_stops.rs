//! Stops a Redis that takes longer to save than other tasks may take to exit.

use harness::cargo::output_of;
use harness::{ProcessCluster, RestClient, packages, wait_for, wait_until};
use serde_json::json;

#[test]
fn redis_has_time_to_save_and_a_sigkill_is_reported() -> anyhow::Result<()> {
    let server = packages::from_conda("redis-server")?;
    let client = server.with_file_name("redis-cli");
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.push("--disk=1000".to_owned());
    let _daemons = cluster.start("process")?;
    let run = |args: &[&str]| output_of(&mut cluster.clusterctl(args)?);
    let redis = |command: &str| {
        let line = format!("{} -e -p $PORT {command}", client.display());
        wait_until(command, || run(&["exec", "/redis", "--", "sh", "-c", &line]))
    };
    let fill = r#"eval "for key = 1, 1000 do redis.call('set', key, key) end" 0"#;
    // It takes 4 s to save 1,000 keys.
    let options = "--bind 127.0.0.1 --port $PORT --dir data --save '3600 1' --rdb-key-save-delay 4000";
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    cluster.create_app(&json!({"id": "/redis", "cmd": format!("exec {} {options}", server.display()), "cpus": 0.1, "mem": 128,
        "container": {"type": "MESOS", "volumes": [volume]}}))?;

    redis(fill)?;
    run(&["restart", "/redis"])?;
    assert_eq!(redis("dbsize")?, "1000\n");
    assert!(!cluster.get("/v1/status")?.to_string().contains("SIGKILL"));

    cluster.request_ok("PATCH", "/v2/apps/redis?force=true", &json!({"taskKillGracePeriodSeconds": 1}))?;
    wait_for("the deployment", || Ok(cluster.get("/v2/deployments")? == json!([])))?;
    redis("ping")?;
    run(&["restart", "/redis"])?;
    let status = cluster.get("/v1/status")?.to_string();
    assert!(status.contains("did not stop in time and got SIGKILL"), "{status}");
    Ok(())
}
