//! Tests of `quota`, and of what the subcommands say about priorities, the queue and evictions.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use harness::RestClient;
use serde_json::json;

use crate::test_cluster::{CliCluster, CommandResult};

/// Returns the CPUs of one agent. Both have the same.
fn agent_cpus(cluster: &CliCluster) -> f64 {
    cluster.cluster.get("/v1/status").unwrap()["cpus"]["capacity"].as_f64().unwrap() / 2.0
}

/// Returns an app that needs all CPUs of one agent.
fn whole_agent_app(cluster: &CliCluster, id: &str, priority: i32) -> String {
    let strategy = json!({"minHealthySeconds": 0});
    let app = json!({"id": id, "cmd": "exec sleep 1000", "cpus": agent_cpus(cluster), "mem": 32, "priority": priority,
        "upgradeStrategy": strategy});
    app.to_string()
}

fn deploy(cluster: &CliCluster, options: &[&str], app: &str) -> CommandResult {
    cluster.run(&[&["deploy", "-", "--timeout", "60s"], options].concat(), app)
}

#[test]
fn a_quota_is_set_changed_listed_and_removed() {
    let cluster = CliCluster::new();
    let quota = |words: &str| cluster.run(&[vec!["quotas"], words.split(' ').collect()].concat(), "");
    let amounts = || {
        let list = quota("list /t -o json").json();
        (list["quotas"][0]["guarantee"].clone(), list["quotas"][0]["maximum"].clone())
    };
    quota("list").expect_exit(0, &["no quotas"], &[]);
    quota("set /t --guarantee-cpus 0.5 --max-cpus 1 --max-mem 1G").expect_exit(
        0,
        &["/t", "0.5", "1024"],
        &[],
    );
    quota("set t --max-cpus none").expect_exit(0, &[], &[]);
    let expected = (json!({"cpus": 0.5}), json!({"mem": 1024}));
    assert_eq!(amounts(), expected);
    quota("set /t --guarantee-mem 2G").expect_exit(1, &[], &["more than the maximum"]);
    quota("set /t").expect_exit(1, &[], &["--max-cpus"]);
    quota("set /t --max-gpus many").expect_exit(2, &[], &["`many`"]);
    assert_eq!(amounts(), expected, "a rejected change has no effect");

    quota("set /t --max-mem 16").expect_exit(0, &[], &[]);
    let run = ["run", "--detach", "--name", "t.work", "--cpus", "0.01", "--mem", "32", "--", "true"];
    cluster.run(&run, "").expect_exit(0, &[], &[]);
    cluster.run_until(&["queue"], &["t.work/", "maximum"]);
    quota("remove /t").expect_exit(0, &["no longer has a quota"], &[]);
    cluster.run_until(&["runs", "t.work"], &["SUCCESS"]);
    quota("remove /t").expect_exit(1, &[], &["/t"]);
    cluster.run(&["runs", "t.none"], "").expect_exit(1, &[], &["there is no job t.none"]);
}

#[test]
fn a_policy_caps_the_priority() {
    let cluster = CliCluster::new();
    let cap = |max: &str| cluster.run(&["policies", "set", "/t", "--max-priority", max], "");
    let run = |priority: &str| {
        let options = ["--name", "t.work", "--cpus", "0.01", "--mem", "32", "--priority", priority];
        cluster.run(&[&["run"], &options[..], &["--", "true"]].concat(), "")
    };
    cap("-1").expect_exit(0, &["--max-priority", "-1"], &[]);
    run("5").expect_exit(1, &[], &["--max-priority 5"]);
    run("-1").expect_exit(0, &[], &[]);
    cap("none").expect_exit(0, &[], &[]);
    run("5").expect_exit(0, &[], &[]);
}

#[test]
fn waiting_work_shows_its_position_the_holder_and_an_estimate() {
    let cluster = CliCluster::new();
    let run =
        json!({"cpus": agent_cpus(&cluster), "mem": 32, "cmd": "exec sleep 1000", "maxRunSeconds": 3600});
    let job = json!({"id": "long", "run": run, "roles": [{"name": "worker", "instances": 2}]});
    cluster.run(&["run", "--detach", "-"], &job.to_string()).expect_exit(0, &[], &[]);
    cluster.run_until(&["runs", "long"], &["2/2"]);
    cluster
        .run(&["run", "--detach", "--name", "next", "--mem", "32", "--cpus", "0.1", "--", "true"], "")
        .expect_exit(0, &[], &[]);
    deploy(&cluster, &["--detach"], &whole_agent_app(&cluster, "/web", 0)).expect_exit(0, &[], &[]);

    let standing = ["position 1 in the queue", "missing", "held by job long", "estimated start in "];
    cluster.run_until(&["status", "/web"], &standing);
    cluster.run_until(&["runs", "next"], &["position 2 in the queue"]);
    let queue = cluster.run_until(&["queue"], &[&standing[..], &["position 2 in the queue"]].concat());
    let rows: Vec<&str> = queue.out.lines().skip(1).filter(|line| !line.starts_with(' ')).collect();
    assert!(rows[0].starts_with("/web") && rows[1].starts_with("next/"), "services come first: {queue}");
}

#[test]
fn a_plan_names_the_victim_and_its_status_names_what_displaced_it() {
    let cluster = CliCluster::new();
    for (id, priority) in [("/low", -1), ("/usual", 0)] {
        deploy(&cluster, &[], &whole_agent_app(&cluster, id, priority)).expect_exit(0, &[], &[]);
    }
    let urgent = whole_agent_app(&cluster, "/urgent", 5);
    let plan = deploy(&cluster, &["--plan"], &urgent).expect_exit(0, &["evicts 1 task of /low"], &[]);
    assert!(!plan.out.contains("/usual") && !plan.out.contains("cannot be placed"), "{plan}");
    deploy(&cluster, &[], &urgent).expect_exit(0, &["ok /urgent"], &[]);
    let status = cluster.run_until(&["status", "/low"], &["EVICTED", "/urgent"]);
    assert!(!status.out.contains("FAILED"), "{status}");
}

#[test]
fn an_attached_run_with_retries_says_that_it_was_evicted_and_goes_on() {
    let cluster = CliCluster::new();
    deploy(&cluster, &[], &whole_agent_app(&cluster, "/other", 5)).expect_exit(0, &[], &[]);
    let dir = tempfile::tempdir().unwrap();
    std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    let end = dir.path().join("end");
    let command = format!("echo started; until [ -e {} ]; do sleep 0.1; done; echo done", end.display());
    let args = ["run", "--cpus", "0.1", "--mem", "32", "--retries", "1", "--", &command];
    let mut child = cluster.command(&args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut err = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(out.next().as_deref(), Some("started"));

    deploy(&cluster, &[], &whole_agent_app(&cluster, "/urgent", 5)).expect_exit(0, &[], &[]);
    let note = err.find(|line| line.contains("queued again")).unwrap();
    assert!(note.contains("evicted") && note.contains("/urgent"), "{note}");
    assert!(err.any(|line| line.contains(" waiting: ")));
    std::fs::write(end, "").unwrap();
    cluster.run(&["remove", "/urgent"], "").expect_exit(0, &[], &[]);
    assert_eq!(out.collect::<Vec<_>>(), ["started", "done"]);
    assert!(!err.any(|line| line.contains("queued again") || line.contains("attempt")), "it is said once");
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn an_eviction_ends_a_run_whose_output_has_begun_to_go_into_a_pipe() {
    let cluster = CliCluster::new();
    deploy(&cluster, &[], &whole_agent_app(&cluster, "/other", 5)).expect_exit(0, &[], &[]);
    let small = ["--cpus", "0.1", "--mem", "32"];
    let script = "echo row; exec sleep 1000";
    let lines = [
        [&["run", "--name", "export"], &small[..], &["--", script]].concat(),
        [&["run", "--instances", "2"], &small[..], &["--", script]].concat(),
    ];
    let mut clients = Vec::new();
    for args in &lines {
        let mut child = cluster.command(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        clients.push(child);
    }
    // This one has printed nothing when it is evicted.
    let late = "[ $GANTRY_ATTEMPT = 2 ] || { echo up >&2; exec sleep 1000; }; echo all";
    let quiet_args = [&["run"], &small[..], &["--", late]].concat();
    let mut quiet =
        cluster.command(&quiet_args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut notes = BufReader::new(quiet.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(notes.any(|line| line == "up"));

    deploy(&cluster, &[], &whole_agent_app(&cluster, "/urgent", 5)).expect_exit(0, &[], &[]);
    for (args, child) in lines.iter().zip(clients) {
        CommandResult::wait_for(args, child).expect_exit(
            1,
            &[],
            &["the output is incomplete", "evicted", "--retries"],
        );
    }
    cluster.run_until(&["runs", "export"], &["STOPPED"]);
    cluster.run(&["remove", "/urgent"], "").expect_exit(0, &[], &[]);
    assert_eq!(CommandResult::wait_for(&quiet_args, quiet).expect_exit(0, &[], &[]).out, "all\n");
    let jobs = cluster.run(&["jobs"], "");
    assert!(!jobs.out.contains("run-"), "{jobs}");
}

#[test]
fn a_best_effort_run_gets_what_an_idle_service_has_reserved() {
    let cluster = CliCluster::new();
    for id in ["/one", "/other"] {
        deploy(&cluster, &[], &whole_agent_app(&cluster, id, 0)).expect_exit(0, &[], &[]);
    }
    let run =
        ["run", "--detach", "--name", "spare", "--best-effort", "--cpus", "0.1", "--mem", "32", "--", "true"];
    cluster.run(&run, "").expect_exit(0, &[], &[]);
    cluster.run_until(&["runs", "spare"], &["SUCCESS"]);
    cluster.cluster.wait_for_tasks(2).unwrap();
}
