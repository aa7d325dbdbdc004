//! `clusterctl run --tty`. The task only holds the resources, and the command runs in it as with `clusterctl exec`. So it never
//! starts without its terminal, and never twice.

use base::ids::RunId;
use client::{MasterClient, Method};
use spec::wire::exec::ExecOptions;

use super::command_job::shell_command;
use crate::inside_tasks::exec::{Session, Streams, find_task};
use crate::lookups::jobs::run_path;
use crate::output::terminal;

/// The task. It ends with the exit code of the command once the client has all output, and after 30 seconds without a command, so
/// that a client that has vanished holds nothing.
pub(super) const HOLDER: &str = r#"trap 'exit 143' TERM; idle=0
until [ -e "$at.done" ]; do
  if kill -0 "$(cat "$at.pid")"; then idle=0; else idle=$((idle + 1)); fi 2>/dev/null
  [ $idle -lt 30 ] || { echo 'the terminal is gone' >&2; exit 129; }
  sleep 1
done
exit "$(cat "$at.code" || echo 129)""#;

/// Runs its argument. Ctrl-C reaches this shell too, which has to outlast the command.
const WRAPPER: &str = r#"trap : INT QUIT; echo $$ >"$at.pid" && sh -c "$0"; echo $? >"$at.code""#;

/// Ends the holder.
const RELEASE: &str = r#": >"$at.done""#;

/// Tells one of these scripts where their files are. The user of an image may not be able to write to the sandbox.
pub(super) fn with_place(script: &str) -> String {
    format!(r#"at="$MESOS_SANDBOX/.tty"; [ -w "$MESOS_SANDBOX" ] || at=/dev/shm/.tty; {script}"#)
}

/// Runs a command in a run that has started, and makes the run end with it.
pub(super) async fn attend(master: &MasterClient, run: &RunId, command: &[String]) {
    // If it has ended already, its result says why.
    let Ok(task) = find_task(master, &run.to_string(), None).await else { return };
    let execute = async |script: &str, argument: &str, streams| {
        let words = ["sh", "-c", &with_place(script), argument].map(str::to_owned);
        Session::open(master, &task, &words, streams, &ExecOptions::default()).await?.run().await
    };
    let command =
        if command.len() > 1 { format!("exec {}", shell_command(command)) } else { shell_command(command) };
    let ended = execute(WRAPPER, &command, Streams { has_input: true, has_terminal: true }).await;
    if let Err(error) = &ended {
        terminal::print_error(&format!("{error:#}"));
    }
    if ended.is_err() || execute(RELEASE, "sh", Streams::default()).await.is_err() {
        // An evicted run would queue again, for nobody.
        let _ended_already =
            master.execute(Method::POST, &format!("{}/actions/stop", run_path(run)), None).await;
    }
}
