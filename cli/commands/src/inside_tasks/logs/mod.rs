//! Prints the logs of a task, an app, a group or a run. The masters select, merge and follow them.

pub mod log_lines;
pub mod log_tasks;
mod search;
mod stream;
pub mod unrecorded;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use api::{AppOutline, OneApp};
use base::ids::TaskId;
use client::{MasterClient, app_path};
use futures_util::future::join_all;

use self::log_tasks::{LogTask, log_path};
use super::containers;
use crate::args::{LogFile, LogsArgs, Output};
use crate::connection::refusal;
use crate::lookups::apps::{IsGroup, get_of_app, is_missing};
use crate::lookups::ids::{find_logged, is_short};
use crate::lookups::jobs::run_id;

/// Pause before a broken log stream is opened again.
pub(crate) const RESUME_PAUSE: Duration = Duration::from_millis(500);
/// Maximum time to resume a log: a leader has to be elected, and the task's agent has to find it.
pub const RESUME_MAX: Duration = Duration::from_secs(30);
/// Number of characters that are shown of each last line of a task that has ended. It may have megabytes.
const LAST_LINE_CHARS_MAX: usize = 500;

/// What the id of `clusterctl logs` names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Subject {
    Task,
    Run,
    App,
    Group,
}

/// How the log of a group is printed for `compose`. As under Compose, all lines go to standard output.
#[derive(Default)]
pub struct ProjectLog {
    /// The names of tasks and apps, by their ids. Other apps are left out.
    pub names: BTreeMap<String, String>,
    pub has_prefix: bool,
}

pub async fn print(
    master: &MasterClient,
    output: Output,
    mut args: LogsArgs,
    project: Option<ProjectLog>,
) -> anyhow::Result<()> {
    let found = find_logged(master, &args.id).await?;
    search::print_scope(&args, &found);
    args.id = found;
    if let Some(index) = args.index {
        args.id = log_tasks::task_of_index(master, &args.id, index).await?;
    }
    if search::print(master, output, &args, project.as_ref()).await? {
        return Ok(());
    }
    let id = &args.id;
    let (subject, containers) = if id.parse::<TaskId>().is_ok() {
        (Subject::Task, containers::of_owner(master, id).await)
    } else if run_id(id).is_some() {
        (Subject::Run, containers::of_owner(master, id).await)
    } else {
        match get_of_app::<OneApp<AppOutline>>(master, id, &app_path(id)).await {
            Err(error) if error.is::<IsGroup>() => (Subject::Group, Vec::new()),
            Err(error) if is_short(id) && is_missing(&error) => bail!(
                "no task with the id {id} is known, and no app has it. The masters forget ended tasks after a while; \
                 `clusterctl logs TASK` finds the log of an older one by its full id, while its agent keeps it"
            ),
            app => (Subject::App, containers::of_pod(&app?.app.definition)),
        }
    };
    stream::LogPrinter::new(master, output, &args, subject, project, containers).run().await
}

/// What [`follow_task`] has done.
pub(crate) struct FollowedLog {
    pub has_stdout: bool,
    /// An error if it is incomplete.
    pub result: anyhow::Result<()>,
}

/// Prints the log of a task to its end: both outputs, or `only` one.
pub(crate) async fn follow_task(
    master: &MasterClient,
    output: Output,
    task: &str,
    only: Option<LogFile>,
) -> FollowedLog {
    let args = LogsArgs { id: task.to_owned(), follow: true, file: only, ..LogsArgs::default() };
    let mut printer = stream::LogPrinter::new(master, output, &args, Subject::Task, None, Vec::new());
    let result = printer.run().await;
    FollowedLog { has_stdout: printer.has_printed_stdout(), result }
}

/// Whether a master has answered that the agent of the task is lost, so that its output is not waited for.
pub(crate) fn is_agent_lost(error: &anyhow::Error) -> bool {
    refusal(error).is_some_and(|refused| refused.lacks_agent)
}

/// Returns the last log lines of an ended task; empty when its agent no longer has them, or does not answer: it may be lost,
/// and the reason of the failure is shown without them.
pub async fn last_lines(master: &MasterClient, task: &LogTask, lines: u32) -> Vec<String> {
    let outputs = LogFile::ALL.map(|file| async move {
        let text =
            master.text_now(&format!("{}&tail={lines}", log_path(task, file))).await.unwrap_or_default();
        text.lines().map(|line| format!("{}: {}", file.name(), shortened(line))).collect::<Vec<_>>()
    });
    join_all(outputs).await.concat()
}

fn shortened(line: &str) -> String {
    match line.char_indices().nth(LAST_LINE_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line.to_owned(),
    }
}
