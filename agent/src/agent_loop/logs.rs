//! Sends logs of tasks to the leader, finds the cause of a failure in them, and saves the log of a container before the
//! container is removed.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base::ids::TaskId;
use bytes::Bytes;
use futures_util::StreamExt;
use spec::streams::log_frame::{LogFrame, PART_BYTES_MAX};
use spec::task::fault::TaskFault;
use spec::wire::{LogFile, OpenLog, StreamError};
use system::tasks::spawn_blocking;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::task_streams::TaskStreamSender;
use super::{AgentLoop, logged_cause};
use crate::core::exit_message;
use crate::log_archiver::LogArchiver;
use crate::runtimes::cgroup;
use crate::sandbox::{ConfinedDir, Sandboxes, log, recording, spool};
use crate::task::{Exit, LogPart, LogStream, Runtime, RuntimeError};

/// Maximum number of lines of a container's log that are saved when it is removed.
const SAVED_LINES: u32 = 10_000;
/// Time to read one output of a container before the container is removed. Docker 23.0.0 never ends its answer if the output
/// is empty.
const SAVED_LOG_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of lines at the end of an output in which the cause of a failure is searched. Java prints dozens after it.
const CAUSE_LINES: u32 = 50;
/// Maximum number of bytes of these lines.
const CAUSE_BYTES_MAX: u64 = 64 * 1024;
/// Time for the search. The leader must hear of the end of a task soon, also while Docker hangs.
const CAUSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Exit codes of programs that SIGKILL or SIGTERM has ended. These have not failed by themselves.
const SIGNALLED: [i32; 2] = [137, 143];

impl AgentLoop {
    /// Starts the archive, with the tasks that were recovered.
    pub(super) fn start_archiver(&mut self) {
        let tasks = || self.core.disk_users().map(|(task, _)| task.clone());
        let host = self.leader.info().hostname.clone();
        self.archiver = Some(
            LogArchiver::start(&self.options, host, self.disk.sandboxes().clone(), tasks().collect()).into(),
        );
        for task in tasks() {
            if let Some(runtime) = self.core.runtime_of(&task).and_then(|kind| self.registry.get(kind)) {
                self.archive_output(&task, &runtime, false);
            }
        }
    }

    pub(super) fn archive_output(&self, task: &TaskId, runtime: &Arc<dyn Runtime>, is_running: bool) {
        if let Some(archiver) = &self.archiver {
            archiver.add(task, self.core.whole_definition(task), runtime);
            archiver.set_running(task, is_running);
        }
    }
}

/// Sends a log from the runtime while the task exists there, otherwise from its sandbox.
pub(super) async fn send(
    request: OpenLog,
    runtime: Option<Arc<dyn Runtime>>,
    sandboxes: Sandboxes,
    sender: TaskStreamSender,
) {
    let result = match open(&request, runtime, sandboxes).await {
        Ok(parts) => forward(&request, parts, &sender).await,
        Err(error) => Err(error),
    };
    sender.end(result).await;
}

async fn forward(
    request: &OpenLog,
    mut parts: LogStream,
    sender: &TaskStreamSender,
) -> Result<(), StreamError> {
    let message = |position, data| match request.has_positions {
        true => LogFrame::Data { position, data }.encode(),
        false => data,
    };
    let wanted = request.contains.as_deref().map(str::to_lowercase);
    let mut position = request.after.unwrap_or(0);
    // The first part is empty: it tells the client at once that there is a log.
    let mut is_open = sender.send(message(position, Vec::new())).await;
    while let Some(part) = parts.next().await.filter(|_| is_open) {
        let LogPart { position: end, mut data, follows_gap } = part.map_err(|error| stream_error(&error))?;
        if follows_gap && request.marks_gaps && request.has_positions {
            is_open = sender.send(LogFrame::Gap.encode()).await;
        }
        if let Some(text) = &wanted {
            data = lines_with(text, &data);
            if data.is_empty() {
                position = end;
                // A long log without the text must not keep other work from this thread.
                yield_now().await;
            }
        }
        while !data.is_empty() && is_open {
            let piece = data.split_to(data.len().min(PART_BYTES_MAX)).to_vec();
            // Only the end of the last piece has a position.
            position = if data.is_empty() { end } else { position };
            is_open = sender.send(message(position, piece)).await;
        }
    }
    if request.has_positions && is_open {
        if wanted.is_some() {
            // Up to here it was searched.
            sender.send(message(position, Vec::new())).await;
        }
        sender.send(LogFrame::End.encode()).await;
    }
    Ok(())
}

/// Returns the lines that contain a text, which is in lower case. Their own case and colours do not matter. The last line gets a
/// line break if it has none: it may be a piece of a very long line, and the next piece may not have the text.
fn lines_with(text: &str, data: &[u8]) -> Bytes {
    let mut found = Vec::new();
    for line in data.split_inclusive(|byte| *byte == b'\n') {
        if without_colours(&String::from_utf8_lossy(line)).to_lowercase().contains(text) {
            found.extend_from_slice(line);
            if !line.ends_with(b"\n") {
                found.push(b'\n');
            }
        }
    }
    found.into()
}

/// Removes what terminals take for colours, such as `ESC[31m`.
fn without_colours(line: &str) -> String {
    let mut parts = line.split("\u{1b}[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
        plain.push_str(rest.strip_prefix('m').unwrap_or(part));
    }
    plain
}

async fn open(
    request: &OpenLog,
    runtime: Option<Arc<dyn Runtime>>,
    sandboxes: Sandboxes,
) -> Result<LogStream, StreamError> {
    if request.is_spool {
        let task = request.task.clone();
        let sandbox = log::read_blocking(move || sandboxes.path(&task)).await;
        let sandbox = sandbox.map_err(|error| StreamError::Unavailable(error.to_string()))?;
        let parts = if request.task.run().is_some_and(|run| run.is_attached()) {
            spool::read(spool::path(&sandbox), request).await
        } else if request.follow {
            spool::read_from(recording::path(&sandbox), request.after.unwrap_or(0)).await
        } else {
            // It only confirms, and a recording frees nothing.
            Ok(futures_util::stream::empty().boxed())
        };
        return parts.map_err(|error| match error {
            RuntimeError::NotFound => StreamError::NotFound("the agent no longer has it".to_owned()),
            error => stream_error(&error),
        });
    }
    if let Some(runtime) = runtime {
        match runtime.log(request).await {
            Err(RuntimeError::NotFound) => {}
            result => return result.map_err(|error| stream_error(&error)),
        }
    }
    let task = &request.task;
    let reading = async {
        let task = task.clone();
        let sandbox = log::read_blocking(move || sandboxes.path(&task)).await?;
        log::read_ended(&sandbox, request).await
    };
    reading.await.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => StreamError::NotFound(format!(
            "task '{task}' has no log on this agent: it was never started, or its files were removed"
        )),
        _ => StreamError::NotFound(format!("the log of task '{task}' cannot be read: {error}")),
    })
}

pub(super) fn stream_error(error: &RuntimeError) -> StreamError {
    let reason = error.to_string();
    match error {
        RuntimeError::Unavailable(_) | RuntimeError::Unconfirmed(_) => StreamError::Unavailable(reason),
        RuntimeError::Unsupported(_) => StreamError::Unsupported(reason),
        RuntimeError::Failed(_)
        | RuntimeError::HookFailed(_)
        | RuntimeError::Pull { .. }
        | RuntimeError::PortTaken(_)
        | RuntimeError::NoSpace { .. }
        | RuntimeError::ReadOnly(_)
        | RuntimeError::NotFetched
        | RuntimeError::NotFound => StreamError::NotFound(reason),
    }
}

/// Adds to the exit of a task that has failed by itself the cause that its last lines name, if masters know what to do about it: an
/// address that is in use, a port on which it may not listen, or a program for another architecture.
pub(super) async fn with_logged_cause(runtime: &dyn Runtime, task: &TaskId, exit: Exit) -> Exit {
    if !lacks_cause(&exit) {
        return exit;
    }
    match timeout(CAUSE_TIMEOUT, message_with_cause(runtime, task, &exit_message(&exit))).await {
        Ok(Some((fault, message))) => Exit { message, fault, ..exit },
        _ => exit,
    }
}

/// Adds to the exit of a task that has failed by itself, for no other known cause, that the disk of the machine was nearly full.
pub(super) fn with_full_disk(exit: Exit) -> Exit {
    if !lacks_cause(&exit) {
        return exit;
    }
    let message = format!("{}; the disk of the machine was nearly full", exit_message(&exit));
    Exit { message, ..exit }
}

/// Whether a task has failed by itself, and only its exit code is known.
fn lacks_cause(exit: &Exit) -> bool {
    let has_failed = exit.code.is_some_and(|code| code != 0 && !SIGNALLED.contains(&code));
    has_failed && !exit.out_of_memory && exit.message.is_empty()
}

/// Returns the message about the end of a task with the cause in its last lines; `None` if they name none.
async fn message_with_cause(
    runtime: &dyn Runtime,
    task: &TaskId,
    message: &str,
) -> Option<(Option<TaskFault>, String)> {
    let reserved = cgroup::reserved_ports();
    for file in LogFile::ALL {
        let request = OpenLog { tail_lines: Some(CAUSE_LINES), ..OpenLog::new(task.clone(), file) };
        let Ok(parts) = runtime.log(&request).await else { continue };
        let lines: Vec<u8> = last_lines(parts, CAUSE_BYTES_MAX).await.0.into_iter().flatten().collect();
        let lines = String::from_utf8_lossy(&lines);
        if let Some((fault, message)) = logged_cause::find(message, &lines, &reserved) {
            return Some((Some(fault), message));
        }
        if let Some(message) = logged_cause::with_format_error(message, &lines) {
            return Some((None, message));
        }
    }
    None
}

/// Saves the last lines of a container's log in its sandbox, with their times. Replaces what an interrupted launch
/// of the same task has left there. Fails if Docker does not answer at all, so that the log can be saved later. Returns
/// whether all lines were saved.
pub(super) async fn save_container_log(
    runtime: &dyn Runtime,
    task: &TaskId,
    sandbox: &Path,
) -> Result<bool, RuntimeError> {
    let mut whole_logs = 0;
    for file in LogFile::ALL {
        // One more line than is kept shows whether any are dropped.
        let request = OpenLog {
            tail_lines: Some(SAVED_LINES + 1),
            has_times: true,
            ..OpenLog::new(task.clone(), file)
        };
        let bytes_max = log::SAVED_BYTES_MAX - log::SAVED_GAP.len() as u64;
        let reading = async { Some(last_lines(runtime.log(&request).await.ok()?, bytes_max).await) };
        let saved = match timeout(SAVED_LOG_TIMEOUT, reading).await {
            Ok(None) => continue,
            Ok(Some((mut lines, is_cut))) => {
                if is_cut {
                    lines.push_front(Bytes::from_static(log::SAVED_GAP));
                }
                write(lines, file, sandbox).await.map(|()| whole_logs += usize::from(!is_cut))
            }
            Err(_) => {
                runtime.check().await?;
                Err(io::ErrorKind::TimedOut.into())
            }
        };
        if let Err(error) = saved {
            tracing::info!(%task, %error, "saving a container's log failed");
        }
    }
    Ok(whole_logs == LogFile::ALL.len())
}

async fn write(lines: VecDeque<Bytes>, file: LogFile, sandbox: &Path) -> io::Result<()> {
    let sandbox = sandbox.to_owned();
    let writing = move || {
        let mut saved = ConfinedDir::open(&sandbox)?.replace(&log::times_name(file), log::LOG_MODE)?;
        lines.iter().try_for_each(|line| saved.write_all(line))
    };
    spawn_blocking(writing).await.map_err(io::Error::other)?
}

/// Reads a log to its end, and returns at most [`SAVED_LINES`] last lines with at most `bytes_max` together, and whether any
/// are missing.
async fn last_lines(mut parts: LogStream, bytes_max: u64) -> (VecDeque<Bytes>, bool) {
    let (mut lines, mut bytes, mut is_cut) = (VecDeque::new(), 0, false);
    while let Some(part) = parts.next().await {
        let Ok(LogPart { data, follows_gap, .. }) = part else { return (lines, true) };
        is_cut |= follows_gap;
        bytes += data.len() as u64;
        lines.push_back(data);
        while (bytes > bytes_max || lines.len() > SAVED_LINES as usize)
            && let Some(oldest) = lines.pop_front()
        {
            bytes -= oldest.len() as u64;
            is_cut = true;
        }
    }
    (lines, is_cut)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn parts(lines: &[&'static str]) -> LogStream {
        let part = |line: &&'static str| {
            Ok(LogPart { position: 0, data: Bytes::from_static(line.as_bytes()), follows_gap: false })
        };
        futures_util::stream::iter(lines.iter().map(part).collect::<Vec<_>>()).boxed()
    }

    #[test]
    fn lines_are_found_in_any_case_and_colour() {
        let log = b"first\n\x1b[1;31mErr\x1b[0mor \xff 1\nlast error";
        assert_eq!(lines_with("error", log), &b"\x1b[1;31mErr\x1b[0mor \xff 1\nlast error\n"[..]);
        assert_eq!(lines_with("31m", log), &b""[..]);
    }

    #[tokio::test]
    async fn of_a_long_log_the_end_is_saved() {
        for (bytes_max, expected) in [(6, &["a\n", "b\n", "c\n"][..]), (5, &["b\n", "c\n"]), (1, &[])] {
            let (lines, is_cut) = last_lines(parts(&["a\n", "b\n", "c\n"]), bytes_max).await;
            assert_eq!(lines, expected);
            assert_eq!(is_cut, expected.len() < 3);
        }
    }

    #[tokio::test]
    async fn a_container_cannot_have_its_log_written_elsewhere() {
        let (sandbox, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (log, cron) = (sandbox.path().join("stdout.times"), outside.path().join("cron"));
        std::os::unix::fs::symlink(&cron, &log).unwrap();
        for line in ["of an interrupted launch\n", "line\n"] {
            write([Bytes::from(line)].into(), LogFile::Stdout, sandbox.path()).await.unwrap();
            assert!(!cron.exists(), "created through a dangling link");
            assert_eq!(fs::read_to_string(&log).unwrap(), line);
        }
    }
}
