//! `clusterctl run --tty`. The task only holds the resources, and the command runs in it as with `clusterctl exec`. So it never
//! starts without its terminal, and never twice.

use base::ids::RunId;
use client::{MasterClient, Method};
use spec::wire::exec::ExecOptions;
use system::shell::quote;

use crate::args::RunArgs;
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

/// Sets `login` to the shell that reads the user's profiles. Shells such as tcsh can't do that and also run a command.
pub(super) const LOGIN_SHELL: &str = r#"case $SHELL in */bash | */zsh) login=$SHELL ;; *) login=/bin/bash ;; esac; [ -x "$login" ] || login=/bin/sh"#;

/// Ends the holder.
const RELEASE: &str = r#": >"$at.done""#;

/// Tells one of these scripts where their files are. The user of an image may not be able to write to the sandbox.
pub(super) fn with_place(script: &str) -> String {
    format!(r#"at="$MESOS_SANDBOX/.tty"; [ -w "$MESOS_SANDBOX" ] || at=/dev/shm/.tty; {script}"#)
}

/// Returns a shell command that runs another one as this user would after logging in and changing to the current directory.
pub(super) fn after_login(command: &str) -> String {
    let own = ["HOME", "SHELL"].into_iter().filter_map(|name| Some((name, std::env::var(name).ok()?)));
    let exports: String = own.map(|(name, value)| format!("export {name}={}; ", quote(&value))).collect();
    let directory = quote(&std::env::current_dir().unwrap_or_default().display().to_string());
    format!(
        r#"{exports}USER=$(id -un 2>/dev/null); export USER LOGNAME="$USER"; {LOGIN_SHELL}
cd {directory} || {{ echo "--login needs this directory on every machine, on a shared file system" >&2; exit 1; }}
exec "$login" -lc {}"#,
        quote(command)
    )
}

/// Runs the command of `clusterctl run --tty` in a run that has started, and makes the run end with it.
pub(super) async fn attend(master: &MasterClient, run: &RunId, args: &RunArgs) {
    // If it has ended already, its result says why.
    let Ok(task) = find_task(master, &run.to_string(), None).await else { return };
    let mut command = shell_command(&args.command);
    if args.command.len() > 1 {
        command.insert_str(0, "exec ");
    }
    if args.task.login {
        command = after_login(&command);
    }
    attend_task(master, run, &task, &command, Streams { has_input: true, has_terminal: true }).await;
}

/// Runs a shell command beside the [`HOLDER`] of a task, and then releases that.
pub(super) async fn attend_task(
    master: &MasterClient,
    run: &RunId,
    task: &str,
    command: &str,
    streams: Streams,
) {
    let execute = async |script: &str, argument: &str, streams| {
        let words = ["sh", "-c", &with_place(script), argument].map(str::to_owned);
        Session::open(master, task, &words, streams, &ExecOptions::default()).await?.run().await
    };
    let ended = execute(WRAPPER, command, streams).await;
    if let Err(error) = &ended {
        terminal::print_error(&format!("{error:#}"));
    }
    if ended.is_err() || execute(RELEASE, "sh", Streams::default()).await.is_err() {
        // An evicted run would queue again, for nobody.
        let _ended_already =
            master.execute(Method::POST, &format!("{}/actions/stop", run_path(run)), None).await;
    }
}

/// Returns arguments as a command for the shell; a single one is such a command already.
pub(super) fn shell_command(arguments: &[String]) -> String {
    match arguments {
        [command] => command.clone(),
        arguments => arguments.iter().map(|argument| quote(argument)).collect::<Vec<_>>().join(" "),
    }
}
