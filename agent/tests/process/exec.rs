//! Tests of commands that clients run in process tasks.

use gantry_agent::runtime::{Runtime, RuntimeError};
use serde_json::json;
use spec::wire::OpenExec;
use spec::wire::exec::TerminalSize;

use crate::common::{command_in, copies_input, eventually, finished, read_until, silent};
use crate::process::fixture::{Fixture, is_alive, pid_in};
use gantry_agent::runtime::RuntimeAccess;

#[tokio::test]
async fn a_command_has_the_environment_and_the_rights_of_its_task() {
    let fixture = Fixture::new();
    let mut launch = fixture.prepare("exec", json!({"cmd": "sleep 600", "user": "nobody"}));
    launch.resolvers.host = "127.0.0.77".parse().ok();
    fixture.process.start(&launch, silent()).await.unwrap();
    let script = "id -u; id -G; pwd; echo $GREETING; grep -c 127.0.0.77 /etc/resolv.conf; \
                  ls /proc/self/fd | wc -l; cat /etc/shadow; cat /proc/self/cgroup >&2; exit 7";
    let run = async |command: &[&str]| {
        finished(fixture.process.open_exec(&command_in(&launch.task, command)).await.unwrap()).await
    };
    let (stdout, stderr, code) = run(&["sh", "-c", script]).await;
    // `ls` has its three standard streams and the directory.
    let expected = format!("65534\n65534\n{}\nhello\n1\n4\n", launch.sandbox.display());
    assert_eq!((stdout.as_str(), code), (expected.as_str(), 7));
    assert!(stderr.contains("Permission denied") && stderr.contains(&launch.task.to_string()), "{stderr}");

    assert_eq!(run(&["sh", "-c", "kill -9 $$"]).await.2, 137);
    let (_, stderr, code) = run(&["no-such-program"]).await;
    assert!(code == 127 && stderr.contains("no-such-program: No such file"), "{code} {stderr}");
    assert_eq!(run(&["/etc/passwd"]).await.2, 126);
    fixture.process.remove(&launch.task).await.unwrap();
    let error = fixture.process.open_exec(&command_in(&launch.task, &["true"])).await.err();
    assert!(matches!(error, Some(RuntimeError::NotFound)));
}

#[tokio::test]
async fn a_command_reads_its_input_to_the_end() {
    let fixture = Fixture::new();
    let task = fixture.shell("input", "sleep 600").await;
    let request = OpenExec { has_input: true, ..command_in(&task, &["cat"]) };
    copies_input(fixture.process.open_exec(&request).await.unwrap()).await;
    let without = fixture.process.open_exec(&command_in(&task, &["cat"])).await.unwrap();
    assert_eq!(finished(without).await, (String::new(), String::new(), 0));
}

#[tokio::test]
async fn a_terminal_has_a_size_and_is_that_of_the_session() {
    let fixture = Fixture::new();
    let launch = fixture.prepare("terminal", json!({"cmd": "sleep 600", "user": "nobody"}));
    fixture.process.start(&launch, silent()).await.unwrap();
    let script = "stty size; echo $TERM; read line < /dev/tty; stty size; exit 3";
    let terminal = Some(TerminalSize { width: 100, height: 40 });
    let request = OpenExec { terminal, has_input: true, ..command_in(&launch.task, &["sh", "-c", script]) };
    let mut session = fixture.process.open_exec(&request).await.unwrap();
    assert_eq!(read_until(&mut session, "xterm").await.trim(), "40 100\r\nxterm");
    session.input.resize(TerminalSize { width: 90, height: 30 }).await;
    session.input.write(b"go\n").await.unwrap();
    let (stdout, _, code) = finished(session).await;
    assert!(stdout.contains("30 90\r\n") && code == 3, "{code} {stdout:?}");
}

#[tokio::test]
async fn a_dropped_command_is_killed_with_its_jobs_and_the_task_runs_on() {
    let fixture = Fixture::new();
    let task = fixture.shell("dropped", "sleep 600").await;
    for terminal in [None, Some(TerminalSize { width: 80, height: 24 })] {
        // With `set -m` each job has a process group of its own.
        let script =
            "rm -f job; set -m; sh -c 'trap \"\" HUP TERM; echo $$ > job; sleep 600; true' & echo up; wait";
        let request = OpenExec { terminal, ..command_in(&task, &["sh", "-c", script]) };
        let mut session = fixture.process.open_exec(&request).await.unwrap();
        read_until(&mut session, "up").await;
        let job = pid_in(fixture.sandbox(&task).join("job")).await;
        drop(session);
        eventually("the job is killed", async || (!is_alive(job)).then_some(())).await;
    }
    assert!(fixture.started(&task).process.is_alive());
}

#[tokio::test]
async fn a_process_in_the_background_does_not_hold_up_the_result() {
    let fixture = Fixture::new();
    let task = fixture.shell("background", "sleep 600").await;
    let request = command_in(&task, &["sh", "-c", "sleep 600 & echo $! > child; echo done"]);
    let session = fixture.process.open_exec(&request).await.unwrap();
    assert_eq!(finished(session).await, ("done\n".to_owned(), String::new(), 0));
    let child = pid_in(fixture.sandbox(&task).join("child")).await;
    assert!(is_alive(child), "it belongs to the task now");
    fixture.process.remove(&task).await.unwrap();
    assert!(!is_alive(child));
}

/// In such a namespace the task decides what `/etc/passwd` contains, and a command outside of its user namespace
/// could become root through `su`.
#[tokio::test]
async fn no_command_enters_a_namespace_that_the_task_has_made() {
    let fixture = Fixture::new();
    let cmd = "exec unshare --user --map-root-user --mount sh -c 'echo moved; exec sleep 600'";
    let mut launch = fixture.prepare("namespace", json!({ "cmd": cmd }));
    launch.resolvers.host = "127.0.0.77".parse().ok();
    fixture.process.start(&launch, silent()).await.unwrap();
    let stdout = launch.sandbox.join("stdout");
    eventually("the task moves", async || {
        std::fs::read_to_string(&stdout).ok().filter(|text| text.contains("moved"))
    })
    .await;
    let error = fixture.process.open_exec(&command_in(&launch.task, &["id"])).await.err().unwrap();
    assert!(error.to_string().contains("a mount namespace of its own"), "{error}");
    let error = fixture.process.exec(&launch.task, "id").await.unwrap_err();
    assert!(error.to_string().contains("a mount namespace of its own"), "{error}");
}
