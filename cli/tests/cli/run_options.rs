//! Tests of `clusterctl run` with retries, time limits, saved jobs, pipelines and health checks.

use serde_json::{Value, json};

use crate::test_cluster::CliCluster;

fn job(id: &str, cmd: &str, parents: &[&str]) -> Value {
    let dependencies: Value = parents.iter().map(|id| json!({"id": id})).collect();
    json!({"id": id, "dependencies": dependencies, "run": {"cmd": cmd, "cpus": 0.01, "mem": 32}})
}

fn save(cluster: &CliCluster, job: &Value) {
    cluster.run(&["jobs", "save", "-"], &job.to_string()).expect_exit(0, &[], &[]);
}

#[test]
fn a_command_is_retried_and_stopped_after_its_time() {
    let cluster = CliCluster::new();
    let run = cluster.run(&["run", "--cpus", "0.01", "--retries", "1", "--", "echo try; exit 3"], "");
    assert_eq!(run.expect_exit(3, &[], &["attempt 2 begins"]).out, "try\ntry\n");
    let run = cluster.run(&["run", "--cpus", "0.01", "--time", "1s", "--", "exec sleep 1000"], "");
    assert!(run.exit != Some(0) && run.err.contains("longer than maxRunSeconds"), "{run}");
}

#[test]
fn parameters_apply_to_one_run_of_a_saved_job() {
    let cluster = CliCluster::new();
    let mut report = job("report", "echo day $DAY", &[]);
    report["run"]["env"] = json!({"DAY": "today"});
    cluster.run(&["run", "-", "-e", "DAY=1"], &report.to_string()).expect_exit(0, &["day 1"], &[]);
    cluster.run(&["run", "--job", "report", "-e", "DAY=2"], "").expect_exit(0, &["day 2"], &[]);
    cluster.run(&["run", "--job", "report"], "").expect_exit(0, &["day today"], &[]);
    cluster.run(&["run", "--job", "other"], "").expect_exit(1, &[], &["there is no job other"]);
    cluster.run(&["run", "--job", "report", "--cpus", "2"], "").expect_exit(2, &[], &["cannot be used with"]);
}

#[test]
fn a_rerun_refuses_moved_lines_and_keeps_the_logs_of_earlier_successes() {
    let cluster = CliCluster::new();
    let run = |options: &[&str], lines: &str| {
        let command = ["--", "echo $GANTRY_LINE; [ $GANTRY_LINE != bad ]"];
        cluster.run(&[&["run", "--name", "el", "--cpus", "0.01"][..], options, &command[..]].concat(), lines)
    };
    run(&["--each-line", "-"], "./a\0./b\0").expect_exit(1, &[], &["neither UTF-8 nor UTF-16"]);
    run(&["--each-line", "-"], "good\n \nbad\n").expect_exit(1, &["1 of 2 indexes succeeded"], &[]);
    run(&["--failed"], "").expect_exit(1, &[], &["--array or --each-line"]);
    let rerun = ["--each-line", "-", "--failed"];
    run(&rerun, "bad\ngood\n").expect_exit(1, &[], &["the line of index 0 differs"]);
    run(&rerun, "good\nfixed\n").expect_exit(0, &["2 of 2 indexes succeeded (1 earlier)"], &[]);
    cluster.run(&["logs", "el", "--index", "0"], "").expect_exit(0, &["good"], &[]);
}

#[test]
fn a_pipeline_is_followed_to_its_end_and_fails_with_any_part() {
    let cluster = CliCluster::new();
    for job in
        [job("extract", "true", &[]), job("load", "true", &["extract"]), job("report", "true", &["load"])]
    {
        save(&cluster, &job);
    }
    let run = || cluster.run(&["run", "--job", "extract", "--with-dependents"], "");
    run().expect_exit(0, &[], &["load/", "report/", "2 of 2 succeeded"]);

    save(&cluster, &job("load", "exit 4", &["extract"]));
    run().expect_exit(
        1,
        &[],
        &["has failed", "report does not start: it depends on load", "0 of 2 succeeded"],
    );

    save(&cluster, &job("idle", "true", &[]));
    save(&cluster, &job("load", "true", &["extract", "idle"]));
    run().expect_exit(1, &[], &["load does not start: it needs another success of idle"]);
}

#[test]
fn an_unhealthy_instance_restarts_by_the_policy_of_its_role_before_the_next_role_starts() {
    let cluster = CliCluster::new();
    let ready = cluster.dir.path().join("ready").display().to_string();
    let check = json!({"protocol": "COMMAND", "command": {"value": format!("test -e {ready}")}, "delaySeconds": 0,
        "gracePeriodSeconds": 0, "intervalSeconds": 1, "maxConsecutiveFailures": 2});
    let mut pair = job("pair", &format!("test -e {ready} && echo served"), &[]);
    pair["roles"] = json!([
        {"name": "server", "cmd": format!("[ $GANTRY_ATTEMPT = 1 ] || touch {ready}; exec sleep 1000"),
            "healthChecks": [check], "restart": {"policy": "ON_FAILURE", "scope": "INSTANCE"}},
        {"name": "worker", "completes": true}
    ]);
    cluster.run(&["run", "-"], &pair.to_string()).expect_exit(
        0,
        &["worker-0 | served"],
        &["Its health check has failed"],
    );
}

#[test]
fn an_invalid_definition_is_refused_before_anything_is_pushed_or_uploaded() {
    let (cluster, local) = (CliCluster::new(), tempfile::tempdir().unwrap());
    std::fs::write(local.path().join("data"), "rows").unwrap();
    // Without a path there is no `docker`, so any attempt to push would end with another error.
    let run = |args: &[&str]| {
        let output = cluster.command(args).env("PATH", "").output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let directory = local.path().to_str().unwrap();
    let error = run(&["run", "--mem", "1", "--image", "web", "--push", "--workdir", directory, "--", "true"]);
    assert!(error.contains("mem") && !error.contains("push") && !error.contains("uploaded"), "{error}");
    let file = local.path().join("web.json");
    let app = json!({"id": "/web", "cpus": -1, "container": {"docker": {"image": "web"}}});
    std::fs::write(&file, app.to_string()).unwrap();
    let error = run(&["deploy", "--push", file.to_str().unwrap()]);
    assert!(error.contains("cpus") && !error.contains("push"), "{error}");
}
