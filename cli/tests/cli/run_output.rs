//! Tests of what `clusterctl run` prints, and of what it says when it cannot deliver everything.

use std::io::Read;
use std::process::Stdio;

use serde_json::json;

use crate::scripted_master::{ScriptedMaster, response};
use crate::test_cluster::{CliCluster, CommandResult};

const SMALL: [&str; 5] = ["run", "--cpus", "0.01", "--mem", "32"];

#[test]
fn both_outputs_stay_apart_and_unchanged_also_with_very_long_lines() {
    let cluster = CliCluster::new();
    let command = r"printf 'a\377\0'; printf 'b\r' >/dev/stderr; printf c";
    let output = cluster.command(&[&SMALL[..], &["--", command]].concat()).output().unwrap();
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"a\xff\0c"[..]), "{output:?}");
    assert!(output.stderr.ends_with(b"b\r"), "{output:?}");
    let command = r"[ $GANTRY_INDEX = 0 ] || head -c 3000000 /dev/zero | tr '\0' x";
    let run = cluster.run(&[&SMALL[..], &["--instances", "2", "--", command]].concat(), "");
    assert!(
        run.exit == Some(0) && run.out == format!("worker-1 | {}\n", "x".repeat(3_000_000)),
        "{}",
        run.err
    );
}

#[test]
fn a_retry_is_announced_once() {
    let cluster = CliCluster::new();
    let cmd = "echo try $GANTRY_ATTEMPT; [ $GANTRY_ATTEMPT = 2 ] || { [ $GANTRY_INDEX = 1 ] && exit 5; exec sleep 1000; }";
    let job = json!({
        "id": "pair", "run": {"cmd": cmd, "cpus": 0.01, "mem": 32, "restart": {"policy": "ON_FAILURE"}},
        "roles": [{"name": "worker", "instances": 2, "completes": true}]
    });
    let lines = ["worker-1 | try 1\n", "worker-0 | try 2\n", "worker-1 | try 2\n"];
    let run = cluster.run(&["run", "-"], &job.to_string()).expect_exit(0, &lines, &[]);
    let notes: Vec<&str> = run.err.lines().filter(|line| line.contains("attempt")).collect();
    let [note] = notes[..] else { panic!("{run}") };
    assert!(note.starts_with("worker-1 failed") && note.ends_with("status 5; attempt 2 begins"), "{run}");
}

#[test]
fn a_reader_that_fails_or_leaves_ends_a_temporary_run_and_does_not_block_a_named_one() {
    let cluster = CliCluster::new();
    let full = || std::fs::File::options().write(true).open("/dev/full").unwrap();
    let to_full_disk = |args: &[&str]| {
        let child = cluster.command(args).stdout(full()).stderr(Stdio::piped()).spawn().unwrap();
        CommandResult::wait_for(args, child).expect_exit(1, &[], &["cannot write the output: No space left"]);
    };
    to_full_disk(&[&SMALL[..], &["--", "echo a; exec sleep 1000"]].concat());
    cluster.run(&["jobs"], "").expect_exit(0, &["there are no jobs"], &[]);
    let args = [&SMALL[..], &["--name", "kept", "--", "head -c 80000000 /dev/zero"]].concat();
    let mut child = cluster.command(&args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    CommandResult::wait_for(&args, child).expect_exit(-libc::SIGPIPE, &[], &[]);
    cluster.run_until(&["runs", "kept"], &["SUCCESS"]);
    to_full_disk(&["logs", "--follow", "kept"]);
}

#[test]
fn output_that_cannot_be_delivered_fails_a_successful_run() {
    let refused = |status: &str, headers: &str, message: &str| {
        response(status, headers, &json!({"message": message}).to_string())
    };
    let without_spool = refused("409 Conflict", "", "it has no spool");
    let lost = refused("503 Service Unavailable", "X-Gantry-Agent-Missing: true\r\n", "Agent n1 is lost");
    for (spool, log, code, message) in [
        (
            refused("422 Unprocessable Entity", "", "the spool is full"),
            "",
            1,
            "incomplete: the spool is full",
        ),
        (lost, "", 1, "incomplete: Agent n1 is lost"),
        (refused("404 Not Found", "", "it is gone"), "", 1, "incomplete: it was collected"),
        (without_spool.clone(), "changed \u{fffd}\n", 1, "read from the task's log"),
        (without_spool, "small\n", 0, ""),
    ] {
        let master = ScriptedMaster::new(move |_, line, _| match line {
            "POST /v1/jobs/a/runs?attach=true" => {
                response("201 Created", "", r#"{"id":"20200101120000ab1c2a"}"#)
            }
            "GET /v1/jobs/a/runs/20200101120000ab1c2a" => {
                let at = "2020-01-01T12:00:01.000+0000";
                let task =
                    json!({"id": "t._app.1", "status": "TASK_FINISHED", "exitCode": 0, "completedAt": at});
                response(
                    "200 OK",
                    "",
                    &json!({"status": "SUCCESS", "completedAt": at, "tasks": [task]}).to_string(),
                )
            }
            line if line.contains("spool=true") => spool.clone(),
            line if line.contains("/v1/logs/") && log.is_empty() => {
                refused("404 Not Found", "", "it was collected")
            }
            line if line.contains("file=stdout") => response("200 OK", "", log),
            line if line.contains("/v1/logs/") => response("200 OK", "", ""),
            _ => response("200 OK", "", "{}"),
        });
        let args = ["run", "--name", "a", "--image", "box", "--master", &master.base, "--", "true"];
        assert_eq!(CommandResult::without_cluster(&args).expect_exit(code, &[], &[message]).out, log);
    }
}
