//! Tests with several masters, some of which are dead, hang or have no leader: which one is tried next, and
//! which requests are never repeated.

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixListener;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Context;
use identity::{Credentials, NodeKey, NodeStream};
use serde_json::json;
use spec::streams::log_frame::LogFrame;
use tokio::runtime::Runtime;

use crate::scripted_master::{ScriptedMaster, ok, response, unfinished_response};
use crate::test_cluster::{CliCluster, CommandResult, clusterctl};

const APP: &str = r#"{"id":"/t/a","cmd":"exec sleep 1000","cpus":0.01,"mem":16}"#;
/// An address without a listener.
const DEAD: &str = "http://127.0.0.1:1";
/// Time that a ping or a read waits for a master that hangs.
const HANGING: Duration = Duration::from_secs(5);

fn apps(fakes: &[&str]) -> CommandResult {
    CommandResult::without_cluster(&["apps", "--master", &fakes.join(",")])
}

fn kill(fakes: &[&str]) -> CommandResult {
    CommandResult::without_cluster(&[
        "kill",
        "t.instance-0f4a3c5e-0000-0000-0000-000000000000._app.1",
        "--master",
        &fakes.join(","),
    ])
}

fn good(_: usize, line: &str, _: &str) -> String {
    match line {
        "GET /ping" => ok("pong"),
        "GET /v2/apps" => ok(r#"{"apps":[]}"#),
        line if line.starts_with("POST /v2/tasks/delete") => ok(r#"{"tasks":[{}]}"#),
        _ => response("500 Internal Server Error", "", "{}"),
    }
}

/// Returns a run that has ended, so that its output is not waited for.
fn ended_run() -> String {
    ok(r#"{"completedAt":"2020-01-01T12:00:01.000Z"}"#)
}

fn leaderless() -> String {
    response("503 Service Unavailable", "Retry-After: 1\r\n", r#"{"message":"Nobody leads"}"#)
}

#[test]
fn dead_masters_are_passed_over() {
    let cluster = CliCluster::new();
    let live = format!("http://{}", cluster.cluster.http);
    let masters = format!("{DEAD},{live},http://127.0.0.1:2");
    let file = cluster.dir.path().join("app.json");
    std::fs::write(&file, APP).unwrap();
    let deploy = ["deploy", file.to_str().unwrap(), "--master", &masters];
    CommandResult::without_cluster(&deploy).expect_exit(0, &["ok /t/a", "is complete"], &[]);
    CommandResult::without_cluster(&["apps", "--master", &masters]).expect_exit(0, &["/t/a", "1/1"], &[]);
    let mut command = Command::new(clusterctl());
    let output = command.args(["tasks", "-o", "json"]).env("CLUSTERCTL_MASTER", &masters).output().unwrap();
    let tasks: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(tasks.as_array().map(Vec::len), Some(1));
    apps(&[DEAD, "http://127.0.0.1:2"]).expect_exit(
        1,
        &[],
        &[DEAD, "http://127.0.0.1:2", "no master answers"],
    );
}

#[test]
fn a_write_to_a_master_that_has_gone_is_an_error_and_no_signal() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("master.sock");
    let listener = UnixListener::bind(&path).unwrap();
    let _open_connection = std::thread::spawn(move || {
        let mut client = listener.accept().unwrap().0;
        BufReader::new(&client).read_line(&mut String::new()).unwrap();
        client.shutdown(Shutdown::Read).unwrap();
        client.write_all(b"HTTP/1.1 200 OK\r\nX-Gantry-Level: 20\r\nContent-Length: 4\r\n\r\npong").unwrap();
        client
    });
    kill(&[&format!("unix:{}", path.display()), DEAD]).expect_exit(1, &[], &["master.sock"]);
}

#[test]
fn output_without_a_reader_ends_the_command_quietly() {
    let (master, unread) = (ScriptedMaster::new(good), std::io::pipe().unwrap().1);
    let output =
        Command::new(clusterctl()).args(["apps", "--master", &master.base]).stdout(unread).output().unwrap();
    assert_eq!((output.status.signal(), output.stderr), (Some(libc::SIGPIPE), Vec::new()));
}

/// Such a master has lost its disk, and has begun another cluster.
#[test]
fn a_master_with_an_unknown_ca_is_passed_over_with_a_warning() {
    let credentials = Credentials::self_signed(&NodeKey::generate()).unwrap();
    let (runtime, config) = (Runtime::new().unwrap(), credentials.server_config().unwrap());
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let other = format!("https://{}", listener.local_addr().unwrap());
    runtime.spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let _ = NodeStream::accept(client, config.clone()).await;
        }
    });
    let (lives, reason) = (ScriptedMaster::new(good), "not a master of a cluster that you trust");
    apps(&[&other, &lives.base]).expect_exit(0, &["no apps"], &["warning", &other, reason]);
    apps(&[&other, DEAD]).expect_exit(1, &[], &[&other, reason, DEAD, "connection refused"]);
    apps(&[&other]).expect_exit(1, &[], &[&other, reason, "clusterctl ca trust"]);
}

#[test]
fn a_master_that_hangs_is_passed_over_before_a_change() {
    let hangs = TcpListener::bind("127.0.0.1:0").unwrap();
    let hanging = format!("http://{}", hangs.local_addr().unwrap());
    let lives = ScriptedMaster::new(good);
    kill(&[&hanging, &lives.base]).expect_exit(0, &["is being stopped"], &[]);
    assert_eq!(lives.request_count("POST /v2/tasks/delete"), 1);
}

/// Masters that hang, asked one after another, would delay the command by the sum of their timeouts.
#[test]
fn masters_that_hang_are_waited_for_at_the_same_time() {
    let hanging = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [first, second] = [0, 1].map(|number: usize| hanging[number].local_addr().unwrap().to_string());
    let hang = format!("http://{first},http://{second}");
    let lives = ScriptedMaster::new(good);
    let began = Instant::now();
    apps(&[&hang, &lives.base]).expect_exit(0, &["no apps"], &[]);
    assert!(began.elapsed() < 2 * HANGING, "{:?}", began.elapsed());

    let master = |name: &str, http: &str| json!({"id": 1, "name": name, "http": http, "role": "voter"});
    let listed = json!({"masters": [master("m1", &first), master("m2", &second)]}).to_string();
    let alone = ScriptedMaster::new(move |_, line, _| match line {
        "GET /v2/masters?stale=true" => ok(&listed),
        _ => leaderless(),
    });
    let masters = format!("{hang},{}", alone.base);
    let began = Instant::now();
    let run = CommandResult::without_cluster(&["masters", "--master", &masters]);
    run.expect_exit(
        1,
        &["m1", "m2"],
        &["waiting for a leader, up to 5 s", "error: Nobody leads", &first, &second],
    );
    // One after another, both would be asked twice before the time for a leader is over.
    assert!(began.elapsed() < 4 * HANGING, "{:?}", began.elapsed());
}

/// A program that names one master cannot ask another one, and its request may take long. The ping may not.
#[test]
fn a_single_master_that_hangs_is_named_soon() {
    let hangs = TcpListener::bind("127.0.0.1:0").unwrap();
    let hanging = format!("http://{}", hangs.local_addr().unwrap());
    let began = Instant::now();
    apps(&[&hanging]).expect_exit(1, &[], &[&hanging, "accepted the request and did not answer"]);
    // A read may take 30 s.
    assert!(began.elapsed() < 5 * HANGING, "{:?}", began.elapsed());
}

/// The list of a million tasks, for example. The first master may hang, so it is not waited for. The last master is.
#[test]
fn a_read_that_takes_long_is_sent_to_each_master_once() {
    let slow = || {
        ScriptedMaster::new(|before, line, headers| {
            if line == "GET /v2/apps" {
                sleep(HANGING + Duration::from_secs(3));
            }
            good(before, line, headers)
        })
    };
    let masters = [slow(), slow()];
    apps(&[&masters[0].base, &masters[1].base]).expect_exit(0, &["no apps"], &[]);
    assert_eq!(masters.each_ref().map(|master| master.request_count("GET /v2/apps")), [1, 1]);
}

#[test]
fn ctrl_c_stops_a_run_that_the_master_has_not_confirmed_yet() {
    let (confirm, confirmed) = mpsc::channel();
    let slow = ScriptedMaster::new(move |_, line, _| match line {
        "POST /v1/jobs/t/runs?attach=true" => {
            confirmed.recv().unwrap();
            response("201 Created", "", r#"{"id":"20200101120000ab1c2"}"#)
        }
        line if line.starts_with("GET /v1/jobs/t/runs/") => ended_run(),
        "GET /v1/queue" => ok("[]"),
        _ => ok("{}"),
    });
    let args = ["run", "--name", "t", "--master", &slow.base, "--", "true"];
    let mut command = Command::new(clusterctl());
    let mut child = command.args(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    while slow.request_count("POST /v1/jobs/t/runs") == 0 {
        sleep(Duration::from_millis(10));
    }
    harness::stop::send_signal(child.id(), libc::SIGINT);
    let mut line = String::new();
    BufReader::new(child.stderr.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert!(line.contains("stopped when the master has answered"), "{line}");
    confirm.send(()).unwrap();
    CommandResult::wait_for(&args, child).expect_exit(-libc::SIGINT, &[], &[]);
    assert_eq!(slow.request_count("POST /v1/jobs/t/runs/20200101120000ab1c2/actions/stop"), 1);
}

/// The run has ended just before, so there is nothing to stop any more. Its job must not stay.
#[test]
fn a_signal_at_the_end_of_a_run_removes_its_job() {
    harness::stop::heed_hangup();
    for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP] {
        let has_ended = AtomicBool::new(false);
        let ended = ScriptedMaster::new(move |_, line, _| match line {
            line if line.ends_with("/runs?attach=true") => {
                response("201 Created", "", r#"{"id":"20200101120000ab1c2"}"#)
            }
            line if line.ends_with("/actions/stop") => {
                has_ended.store(true, Ordering::Relaxed);
                response("404 Not Found", "", r#"{"message":"Job Run not found"}"#)
            }
            line if line.starts_with("GET /v1/jobs/") && has_ended.load(Ordering::Relaxed) => ended_run(),
            "GET /v1/queue" => ok("[]"),
            _ => ok("{}"),
        });
        let args = ["run", "--master", &ended.base, "--", "true"];
        let mut command = Command::new(clusterctl());
        let child = command.args(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        while ended.request_count("GET /v1/jobs/") == 0 {
            sleep(Duration::from_millis(10));
        }
        harness::stop::send_signal(child.id(), signal);
        CommandResult::wait_for(&args, child).expect_exit(-signal, &[], &["the run is stopped"]);
        assert_eq!(ended.request_count("DELETE /v1/jobs/run-"), 1);
    }
}

/// As after Ctrl-C in `clusterctl run ... 2>&1 | tee log`, which ends `tee` first.
#[test]
fn a_run_is_stopped_although_the_reader_of_the_messages_has_gone() {
    let has_ended = AtomicBool::new(false);
    let master = ScriptedMaster::new(move |_, line, _| match line {
        "POST /v1/jobs/t/runs?attach=true" => response("201 Created", "", r#"{"id":"20200101120000ab1c2"}"#),
        line if line.ends_with("/actions/stop") => {
            has_ended.store(true, Ordering::Relaxed);
            ok("{}")
        }
        line if line.starts_with("GET /v1/jobs/") && has_ended.load(Ordering::Relaxed) => ended_run(),
        "GET /v1/queue" => ok("[]"),
        _ => ok("{}"),
    });
    let mut command = Command::new(clusterctl());
    command.args(["run", "--name", "t", "--master", &master.base, "--", "true"]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    while master.request_count("GET /v1/jobs/") == 0 {
        sleep(Duration::from_millis(10));
    }
    drop((child.stdout.take(), child.stderr.take()));
    harness::stop::send_signal(child.id(), libc::SIGINT);
    assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGINT));
    assert_eq!(master.request_count("POST /v1/jobs/t/runs/20200101120000ab1c2/actions/stop"), 1);
}

#[test]
fn a_run_that_may_have_started_can_be_found() {
    let unclear = ScriptedMaster::new(|_, line, _| match line {
        "POST /v1/jobs/t/runs?attach=true" => {
            response("503 Service Unavailable", "", r#"{"message":"Unclear"}"#)
        }
        _ => ok("{}"),
    });
    let run =
        CommandResult::without_cluster(&["run", "--name", "t", "--master", &unclear.base, "--", "true"]);
    run.expect_exit(1, &[], &["Unclear", "may or may not have been made", "clusterctl runs"]);
    assert_eq!(unclear.request_count("POST /v1/jobs/t/runs"), 1);
}

#[test]
fn a_run_that_is_refused_leaves_no_job() {
    let full = ScriptedMaster::new(|_, line, _| match line.ends_with("/runs?attach=true") {
        true => response("409 Conflict", "", r#"{"message":"Too many runs"}"#),
        false => ok("{}"),
    });
    let run = CommandResult::without_cluster(&["run", "--master", &full.base, "--", "true"]);
    run.expect_exit(1, &[], &["the run was not started: Too many runs"]);
    assert_eq!(full.request_count("DELETE /v1/jobs/run-"), 1);
}

#[test]
fn a_leader_is_waited_for() {
    let electing = ScriptedMaster::new(
        |before, line, headers| if before < 2 { leaderless() } else { good(before, line, headers) },
    );
    let run = apps(&[&electing.base]).expect_exit(0, &["no apps"], &["waiting for a leader", "Nobody leads"]);
    assert_eq!((electing.request_count("GET /v2/apps"), run.err.lines().count()), (3, 1), "{run}");
    // The master did nothing, so the change is sent again.
    kill(&[&electing.base]).expect_exit(0, &["is being stopped"], &["waiting for a leader"]);
    assert_eq!(electing.request_count("POST /v2/tasks/delete"), 3);

    let (minority, majority) = (ScriptedMaster::new(|_, _, _| leaderless()), ScriptedMaster::new(good));
    let run = apps(&[&minority.base, &majority.base]).expect_exit(0, &["no apps"], &[]);
    assert_eq!(run.err, "", "nothing was waited for");
}

#[test]
fn waiting_for_a_leader_has_an_end() {
    let never = ScriptedMaster::new(|_, _, _| leaderless());
    let error = format!("error: Nobody leads; no answer from {DEAD} (connection refused). A majority");
    let said = ["waiting for a leader, up to 15 s", &error];
    let run = apps(&[&never.base, DEAD]).expect_exit(1, &[], &said);
    assert_eq!(run.err.lines().count(), 2, "{run}");
    assert!((5..50).contains(&never.request_count("GET")), "{}", never.request_count("GET"));
}

/// People want to know what ran where when the leader is lost.
#[test]
fn without_a_leader_tasks_are_listed_as_one_master_knows_them() {
    let task = json!({"id": "web.instance-0f4a3c5e-0000-0000-0000-000000000000._app.1", "appId": "/web", "host": "n1",
        "state": "TASK_RUNNING"});
    let follower = ScriptedMaster::new(move |_, line, _| match line {
        "GET /v2/tasks?stale=true" => ok(json!({"tasks": [task]})),
        line if line.starts_with("GET /v2/queue?") => ok(r#"{"queue": []}"#),
        _ => leaderless(),
    });
    let run = CommandResult::without_cluster(&["tasks", "--master", &follower.base]);
    let told = ["error: Nobody leads. A majority", &follower.base, "may have changed since"];
    run.expect_exit(1, &["/web", "n1"], &told);
}

#[test]
fn without_a_leader_the_status_begins_with_that_and_claims_no_health() {
    let share = json!({"up": 3, "total": 3});
    let status = json!({"masters": share, "agents": share, "tasks": share, "apps": 1, "problems": []});
    let follower = ScriptedMaster::new(move |_, line, _| match line {
        "GET /v1/status?stale=true" => ok(&status),
        _ => leaderless(),
    });
    let run = CommandResult::without_cluster(&["status", "--master", &follower.base]);
    let run = run.expect_exit(1, &["3 masters, 3 agents"], &["error: Nobody leads"]);
    let first = format!("no leader: this is what {} knew last", follower.base);
    assert!(run.out.starts_with(&first) && !run.out.contains("no problems"), "{run}");
}

/// A machine that is lost has the log of the last failure.
#[test]
fn a_lost_agent_delays_no_status_and_is_not_taken_for_a_missing_leader() {
    const TASK: &str = "web.instance-0f4a3c5e-0000-0000-0000-000000000000._app.1";
    let lost = ScriptedMaster::new(|_, line, _| {
        let failure = json!({"taskId": TASK, "agentId": "a", "host": "n1", "reason": "exit 3"});
        match line {
            "GET /v1/status/web" => ok(json!({"app": "/web", "failures": [failure]})),
            "GET /v2/apps/web" => ok(json!({"app": {"lastFailure": failure}})),
            _ => response(
                "503 Service Unavailable",
                "Retry-After: 1\r\nX-Gantry-Agent-Missing: true\r\n",
                r#"{"message":"Agent n1 is not connected; try again when it is back"}"#,
            ),
        }
    });
    let run = CommandResult::without_cluster(&["status", "web", "--master", &lost.base]);
    let run = run.expect_exit(0, &["exit 3"], &[]);
    assert_eq!(
        (run.err.as_str(), lost.request_count("GET /v1/logs/")),
        ("", 2),
        "one request for each output"
    );
    let run = CommandResult::without_cluster(&["logs", "web", "--master", &lost.base]);
    let run =
        run.expect_exit(1, &[], &["waiting for the agent of the task", "error: Agent n1 is not connected"]);
    assert!(!run.err.contains("majority"), "{run}");
}

/// Many programs use port 8080.
#[test]
fn another_program_is_not_taken_for_a_master() {
    for status in ["200 OK", "404 Not Found"] {
        let other = ScriptedMaster::new(move |_, _, _| response(status, "", "<html>"));
        let told = format!("error: {} answered {status}, but not as a master does", other.base);
        apps(&[&other.base]).expect_exit(1, &[], &[&told, "CLUSTERCTL_MASTER"]);
    }
}

/// The leader refuses a read when no majority confirms in time that it still leads.
#[test]
fn a_log_that_waits_for_a_leader_does_not_blame_the_agent() {
    const TASK: &str = "web.instance-0f4a3c5e-0000-0000-0000-000000000000._app.1";
    let unconfirmed = ScriptedMaster::new(|before, line, _| match line {
        "GET /v2/apps/web" => {
            let task = json!({"id": TASK, "slaveId": "a", "state": "TASK_RUNNING"});
            ok(json!({"app": {"tasks": [task]}}))
        }
        _ if before == 0 => leaderless(),
        _ => ok(crate::logs::frames(&[(0, crate::logs::END)])),
    });
    let args = ["logs", "web", "--file", "stdout", "--master", &unconfirmed.base];
    CommandResult::without_cluster(&args).expect_exit(0, &[], &["waiting for a leader"]);
}

#[test]
fn a_change_with_unknown_outcome_is_not_repeated() {
    let unclear = || response("503 Service Unavailable", "", r#"{"message":"It may have taken effect"}"#);
    for (what, said) in [(unclear(), "It may have taken effect"), (String::new(), "did not answer")] {
        let bad = what.clone();
        let fake = ScriptedMaster::new(move |before, line, headers| {
            if line.starts_with("POST") { bad.clone() } else { good(before, line, headers) }
        });
        let other = ScriptedMaster::new(good);
        kill(&[&fake.base, &other.base]).expect_exit(1, &[], &[said, "may or may not have been made"]);
        assert_eq!((fake.request_count("POST"), other.request_count("POST")), (1, 0));
        // A read is repeated at the other master.
        let bad = ScriptedMaster::new(move |_, _, _| what.clone());
        apps(&[&bad.base, &other.base]).expect_exit(0, &["no apps"], &[]);
    }
}

#[test]
fn a_read_that_masters_do_not_repeat_is_not_repeated() {
    let first = ScriptedMaster::new(|_, _, _| {
        response("502 Bad Gateway", "", r#"{"message":"Two leaders in turn broke off"}"#)
    });
    let second = ScriptedMaster::new(good);
    apps(&[&first.base, &second.base]).expect_exit(1, &[], &["error: Two leaders in turn broke off"]);
    assert_eq!((first.request_count("GET /v2/apps"), second.request_count("GET")), (1, 0));
}

#[test]
fn events_go_on_at_another_master() {
    let first = ScriptedMaster::new(|before, line, _| match before {
        _ if line == "GET /ping" => ok("pong"),
        0 => unfinished_response(
            "text/event-stream",
            "id: 7\r\nevent: a\r\ndata: {\"eventType\":\"a\"}\r\n\r\n",
        ),
        _ => response("500 Internal Server Error", "", "{}"),
    });
    let second =
        ScriptedMaster::new(|_, line, headers| match (line, headers.contains("last-event-id: 7\r\n")) {
            ("GET /v2/events?ids=true", true) => {
                unfinished_response("text/event-stream", "event: b\r\ndata: {\"eventType\":\"b\"}\r\n\r\n")
            }
            _ => response("500 Internal Server Error", "", "{}"),
        });
    let masters = [first.base.as_str(), &second.base].join(",");
    // The command ends because the first master finally answers with an error.
    let run = CommandResult::without_cluster(&["events", "-o", "json", "--master", &masters]).expect_exit(
        1,
        &[],
        &["continues at", "ended"],
    );
    assert_eq!(run.out, "{\"eventType\":\"a\"}\n{\"eventType\":\"b\"}\n");
}

/// As in `clusterctl events | less`, when more has come than the pipe holds.
#[test]
fn a_verb_ends_by_a_signal_while_the_reader_of_its_output_pauses() {
    let event = format!("data: {{\"eventType\":\"{}\"}}\r\n\r\n", "x".repeat(500));
    let events = event.repeat(200);
    let master = ScriptedMaster::new(move |_, line, _| match line {
        "GET /v2/events?ids=true" => unfinished_response("text/event-stream", &events),
        _ => ok("{}"),
    });
    let mut command = Command::new(clusterctl());
    command.args(["events", "-o", "json", "--master", &master.base]).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let output = child.stdout.take().unwrap();
    wait_until_full(output.as_fd());
    harness::stop::send_signal(child.id(), libc::SIGTERM);
    let ended = harness::wait_until("the end of the program", || {
        child.try_wait()?.context("it waits for its reader")
    });
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(ended.unwrap().signal(), Some(libc::SIGTERM));
}

/// Waits until a program writes no more because its output is not read.
pub fn wait_until_full(output: BorrowedFd<'_>) {
    let mut before = 0;
    let full = harness::wait_for("output that is not read", || {
        let length = rustix::io::ioctl_fionread(output)?;
        Ok(length > 0 && std::mem::replace(&mut before, length) == length)
    });
    full.unwrap();
}

/// As in `clusterctl run ... 2>&1 | less`, when more has come than the pipe holds.
#[test]
fn a_signal_stops_a_run_while_the_reader_of_its_output_pauses() {
    let log = frame(0, &"x\n".repeat(1 << 16));
    let master = ScriptedMaster::new(move |_, line, _| match line {
        "POST /v1/jobs/a/runs?attach=true" => response("201 Created", "", r#"{"id":"20200101120000ab1c2"}"#),
        "GET /v1/jobs/a/runs/20200101120000ab1c2" => ok(json!({"tasks": [attempt(1, "n1", None)]})),
        line if line.starts_with("GET /v1/logs/") => unfinished_response("application/octet-stream", &log),
        _ => ok("{}"),
    });
    let mut command = Command::new(clusterctl());
    command.args(["run", "--name", "a", "--master", &master.base, "--", "true"]);
    let (output, written) = std::io::pipe().unwrap();
    let mut child = command.stdout(written.try_clone().unwrap()).stderr(written).spawn().unwrap();
    wait_until_full(output.as_fd());
    harness::stop::send_signal(child.id(), libc::SIGTERM);
    let stopped = harness::wait_for("the stop of the run", || {
        Ok(master.request_count("POST /v1/jobs/a/runs/20200101120000ab1c2/actions/stop") == 1)
    });
    stopped.unwrap();
    // The second one ends the wait for the last output.
    harness::stop::send_signal(child.id(), libc::SIGTERM);
    assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGTERM));
}

#[test]
fn events_are_redirected() {
    let leader = ScriptedMaster::new(|before, _, headers| match before {
        0 if headers.contains("accept: text/event-stream\r\n") => {
            unfinished_response("text/event-stream", "event: a\r\ndata: {\"eventType\":\"a\"}\r\n\r\n")
        }
        _ => response("500 Internal Server Error", "", "{}"),
    });
    let to = format!("Location: {}/v2/events?ids=true\r\n", leader.base);
    let follower = ScriptedMaster::new(move |_, line, _| match line {
        "GET /ping" => ok("pong"),
        _ => response("302 Found", &to, ""),
    });
    let run = CommandResult::without_cluster(&["events", "-o", "json", "--master", &follower.base])
        .expect_exit(1, &[], &[]);
    assert_eq!(run.out, "{\"eventType\":\"a\"}\n");
}

/// Returns the task of an attempt of `worker-0`, as the masters describe it.
fn attempt(number: u32, agent: &str, ended_at: Option<&str>) -> serde_json::Value {
    let status = if ended_at.is_some() { "TASK_FAILED" } else { "TASK_RUNNING" };
    json!({"id": format!("a_20200101120000ab1c2.instance-0f4a3c5e-0000-0000-0000-000000000000._app.{number}"),
        "agentId": agent, "host": agent, "instance": "worker-0", "status": status, "completedAt": ended_at})
}

/// Returns a frame of a log whose positions count bytes. All of them are below 128, so that it is text.
fn frame(position: u64, data: &str) -> String {
    String::from_utf8(LogFrame::Data { position, data: data.into() }.encode()).unwrap()
}

#[test]
fn without_a_leader_the_reachable_masters_are_shown() {
    let dead = DEAD.trim_start_matches("http://").to_owned();
    let fake = ScriptedMaster::new(move |_, line, headers| {
        let own = headers.lines().find_map(|line| line.strip_prefix("host: ")).unwrap_or_default();
        let one = |name: &str, http: &str| json!({"id": 1, "name": name, "http": http, "role": "voter", "leader": false, "reachable": null});
        match line {
            "GET /v2/masters?stale=true" => {
                let masters = json!({"masters": [one("m2", &dead), one("m1", own)]});
                ok(&masters)
            }
            "GET /ping" => {
                // A busy master is slow, and reachable all the same.
                sleep(Duration::from_millis(1200));
                ok("pong")
            }
            _ => leaderless(),
        }
    });
    let run = CommandResult::without_cluster(&["masters", "--master", &fake.base]).expect_exit(
        1,
        &[],
        &["error: Nobody leads. A majority"],
    );
    let reachable: Vec<Vec<&str>> =
        run.out.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
    assert_eq!((reachable[0][0], reachable[0][3]), ("m1", "yes"), "{run}");
    assert_eq!((reachable[1][0], reachable[1][3]), ("m2", "no"), "{run}");
    assert_eq!(reachable[2], ["connection", "refused"], "{run}");
}

#[test]
fn masters_are_listed_removed_and_asked_to_lead() {
    let listed = json!({"clusterId": "c", "epoch": 0, "term": 3, "masters": [
        {"id": 1, "name": "m1", "http": "h:1", "rpc": "r:1", "dns": "d:1", "version": "0.1.0", "role": "voter",
         "leader": true, "reachable": true, "behind": 0},
        {"id": 4, "name": "m2", "http": "h:2", "rpc": "r:2", "dns": "d:2", "version": "0.1.0", "role": "learner",
         "leader": false, "reachable": false, "behind": 120}]});
    let body = listed.to_string();
    let fake = ScriptedMaster::new(move |_, line, _| match line {
        "GET /v2/masters" => ok(&body),
        "DELETE /v2/masters/m2" | "DELETE /v2/leader" | "DELETE /v2/leader?to=m1" => {
            ok(r#"{"message":"done"}"#)
        }
        "DELETE /v2/masters/9" => response("404 Not Found", "", r#"{"message":"Master 9 does not exist"}"#),
        _ => response("409 Conflict", "", r#"{"message":"m3 cannot lead: it does not vote"}"#),
    });
    let run = |args: &[&str]| CommandResult::without_cluster(&[args, &["--master", &fake.base]].concat());
    let table = run(&["masters"]).expect_exit(0, &["MASTER", "m1", "leader", "learner", "120", "h:2"], &[]);
    assert_eq!(table.out.lines().count(), 4);
    assert!(table.out.ends_with("`clusterctl masters remove m2` takes it out\n"), "{table}");
    assert_eq!(run(&["masters", "list", "-o", "json"]).expect_exit(0, &[], &[]).json(), listed);
    run(&["masters", "remove", "m2"]).expect_exit(0, &["m2 is taken out"], &[]);
    run(&["masters", "remove", "9"]).expect_exit(1, &[], &["error: Master 9 does not exist"]);
    run(&["masters", "remove", "a/b"]).expect_exit(1, &[], &["is not the name of a master"]);
    run(&["masters", "transfer"]).expect_exit(0, &["m1 leads now"], &[]);
    let json = run(&["masters", "transfer", "m1", "-o", "json"]).expect_exit(0, &[], &[]).json();
    assert_eq!(json, json!({"leader": "m1", "message": "done"}));
    run(&["masters", "transfer", "m3"]).expect_exit(1, &[], &["m3 cannot lead: it does not vote"]);
    run(&["masters", "promote"]).expect_exit(2, &[], &["promote"]);
}

#[test]
fn masters_before_the_last_release_are_turned_away_before_any_change() {
    // The version of the first master, whether it leads, and the version of the second.
    for (version, leads, other, code) in [
        ("0.6.0+level.18", true, "0.8.0+level.20", 1),
        ("0.2.0", true, "0.2.0", 1),
        ("0.7.0+level.19", true, "0.6.0+level.18", 0),
        ("0.6.0+level.18", false, "0.6.0+level.18", 1),
        ("0.6.0+level.18", false, "0.7.0+level.19", 0),
    ] {
        let master = ScriptedMaster::new(move |_, line, _| match line {
            "GET /ping" => "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n".to_owned(),
            "GET /v2/masters?stale=true" => {
                let second = serde_json::json!({"id": 2, "version": other});
                ok(serde_json::json!({"masters": [{"id": 1, "version": version, "leader": leads}, second]}))
            }
            _ => ok("{}"),
        });
        let run = CommandResult::without_cluster(&["queue", "retry", "/web", "--master", &master.base]);
        run.expect_exit(code, &[], if code == 0 { &[] } else { &["older than 0.7.0", "stop all masters"] });
        assert_eq!(master.request_count("DELETE") > 0, code == 0);
    }
}
