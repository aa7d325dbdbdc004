//! Tests of commands that clients run in containers.

use gantry_agent::runtime::docker::container_name;
use gantry_agent::runtime::{Runtime, RuntimeError, Signal};
use serde_json::json;
use spec::wire::OpenExec;
use spec::wire::exec::TerminalSize;

use crate::common::{command_in, copies_input, eventually, finished, read_until};
use crate::docker::fixture::{Fixture, api};
use gantry_agent::runtime::RuntimeAccess;

#[tokio::test]
async fn a_command_has_output_input_and_an_exit_code() {
    let fixture = Fixture::new().await;
    let task = fixture.run("exec", "sleep 600", json!({})).await;
    let run = async |command: &[&str]| {
        finished(fixture.docker.open_exec(&command_in(&task, command)).await.unwrap()).await
    };
    let steps = ["/workload", "out", "one", "err", "two", "env", "GREETING", "exit", "3"];
    assert_eq!(run(&steps).await, ("one\nhello\n".to_owned(), "two\n".to_owned(), 3));
    // The output may go to a file with a copy of data, which must not look complete.
    for program in ["no-such-program", "/etc"] {
        let (stdout, stderr, code) = run(&[program]).await;
        assert!([126, 127].contains(&code) && stderr.contains(program), "{code} {stderr:?}");
        assert_eq!(stdout, "");
    }
    let words = "OCI runtime exec failed: exec: \"a\": no such file";
    assert_eq!(run(&["/workload", "out", words]).await, (format!("{words}\n"), String::new(), 0));

    let request = OpenExec { has_input: true, ..command_in(&task, &["/workload", "copy-input"]) };
    copies_input(fixture.docker.open_exec(&request).await.unwrap()).await;

    fixture.docker.signal(&task, Signal::Kill).await.unwrap();
    fixture.docker.wait(&task).await.unwrap();
    let error = fixture.docker.open_exec(&command_in(&task, &["/workload"])).await.err();
    assert!(matches!(error, Some(RuntimeError::Failed(_))), "{error:?}");
}

#[tokio::test]
async fn a_terminal_has_a_size_and_passes_every_byte() {
    let fixture = Fixture::new().await;
    let task = fixture.run("terminal", "sleep 600", json!({})).await;
    let terminal = Some(TerminalSize { width: 100, height: 40 });
    // Output that begins with such a byte looks like the head of a frame.
    let steps = ["/workload", "out", "\u{1}first", "terminal-size", "copy-input", "exit", "4"];
    let request = OpenExec { terminal, has_input: true, ..command_in(&task, &steps) };
    let mut session = fixture.docker.open_exec(&request).await.unwrap();
    assert_eq!(read_until(&mut session, "x40\r\n").await, "\u{1}first\r\n100x40\r\n");
    session.input.write(b"typed\n\x04").await.unwrap();
    let (stdout, _, code) = finished(session).await;
    assert!(stdout.contains("typed") && code == 4, "{code} {stdout:?}");
}

#[tokio::test]
async fn a_dropped_command_is_killed_and_the_container_runs_on() {
    let fixture = Fixture::new().await;
    let task = fixture.run("dropped", "sleep 600", json!({})).await;
    let request = command_in(&task, &["/workload", "out", "up", "sleep", "600"]);
    let mut session = fixture.docker.open_exec(&request).await.unwrap();
    read_until(&mut session, "up").await;
    let count = async || {
        let top = api().top_processes(&container_name(&task), None).await.unwrap();
        top.processes.unwrap().len()
    };
    assert_eq!(count().await, 2);
    drop(session);
    eventually("the command is killed", async || (count().await == 1).then_some(())).await;
}
