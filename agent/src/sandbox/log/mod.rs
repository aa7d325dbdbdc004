//! Reads and rotates the logs of a task, `stdout` and `stderr` in its sandbox. The task can replace these
//! files, so only regular files are accessed, and never through a link.
//!
//! Rotation keeps process tasks from filling the disk. The end of a log that is too large is copied to
//! `stdout.1` or `stderr.1`, and cut out of the log, which the task need not reopen. Where the file system
//! cannot do that, the log is truncated as with `copytruncate` of `logrotate`, and what is written during
//! the copy is a gap. `stdout.offsets` says which part of all that the task has written is in which
//! file, so that readers continue across rotations. `stdout.written` has the times of its lines (`times`).
//!
//! The Docker Engine keeps the logs of containers. Before a container is removed, its last lines are saved in
//! `stdout.times`, each with its time.

mod offsets;
mod reader;
mod rotation;
mod times;

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rustix::fs::OFlags;
use spec::wire::{LogFile, OpenLog};
use system::tasks::spawn_blocking;
use tokio::sync::Semaphore;

use self::offsets::offsets_name;
pub(crate) use self::offsets::positions;
use self::reader::LogFileReader;
pub use self::rotation::{LOG_BYTES_MAX, rotate};
pub(crate) use self::rotation::{allowed_bytes, rotate_large};
pub(crate) use self::times::SeenLogs;
use self::times::records_name;
use crate::sandbox::ConfinedDir;
use crate::task::timed_log::TimedLines;
use crate::task::{LogPart, LogStream};
use fs_tree::confined_dir::unfinished_name;

/// Most logs that are read at the same time. When the disk hangs, no more threads wait for it, and health checks go on.
const READS_MAX: usize = 64;
static READS: Semaphore = Semaphore::const_new(READS_MAX);

/// Returns whether the task has ended, and with it a followed log.
pub type HasEnded = Box<dyn Fn() -> bool + Send + Sync>;

/// Runs a function that reads files for a log outside of the async threads, which must go on while the disk hangs.
pub(crate) async fn read_blocking<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let permit = READS.acquire().await.map_err(io::Error::other)?;
    let reading = spawn_blocking(move || {
        let _held_to_the_end = permit;
        read()
    });
    reading.await.map_err(io::Error::other)
}

/// Reads the log of a process. It ends at the current end of the log or, with `follow`, at its end after the
/// task has ended. The rotated part is included.
pub async fn read(sandbox: &Path, request: &OpenLog, follow: Option<HasEnded>) -> io::Result<LogStream> {
    let (sandbox, request) = (sandbox.to_owned(), request.clone());
    let reader = read_blocking(move || LogFileReader::open(&sandbox, &request, follow)).await??;
    Ok(stream::try_unfold(reader, LogFileReader::next).boxed())
}

/// Reads the log of a task that has ended and was removed from its runtime.
pub(crate) async fn read_ended(sandbox: &Path, request: &OpenLog) -> io::Result<LogStream> {
    let (directory, file) = (sandbox.to_owned(), request.file);
    let Some(text) = read_blocking(move || read_saved(&directory, file)).await?? else {
        return read(sandbox, request, None).await;
    };
    let (text, mut times) = (Bytes::from(text), TimedLines::new(request));
    let kept = text.strip_prefix(SAVED_GAP).inspect(|_| times.mark_dropped()).unwrap_or(&text);
    let lines = kept.split_inclusive(|byte| *byte == b'\n');
    let mut parts: Vec<LogPart> = lines.filter_map(|line| times.select(text.slice_ref(line))).collect();
    if let Some(lines) = request.tail_lines.filter(|_| request.after.is_none()) {
        let excess = parts.len().saturating_sub(usize::try_from(lines).unwrap_or(usize::MAX));
        parts.drain(..excess);
    }
    Ok(stream::iter(parts.into_iter().map(Ok)).boxed())
}

/// Reads the saved log of a container; `None` if there is none.
fn read_saved(sandbox: &Path, file: LogFile) -> io::Result<Option<Vec<u8>>> {
    let Ok(saved) = ConfinedDir::open(sandbox)?.open_file(&times_name(file), OFlags::RDONLY) else {
        return Ok(None);
    };
    let mut text = Vec::new();
    saved.take(SAVED_BYTES_MAX).read_to_end(&mut text)?;
    Ok(Some(text))
}

/// The mode of log files: all users may read a task's output, as in Mesos' sandboxes.
pub(crate) const LOG_MODE: u32 = 0o644;
/// Largest size of the saved log of a container.
pub(crate) const SAVED_BYTES_MAX: u64 = 1024 * 1024;

/// The first line of a saved log that lacks earlier lines.
pub(crate) const SAVED_GAP: &[u8] = spec::streams::run_output::GAP_LINE;

/// The names of all files that the agent writes for a log. A task can have put links in their place.
pub fn written_names(file: LogFile) -> [PathBuf; 7] {
    let log = file_name(file).to_owned();
    [
        log,
        rotated_name(file),
        times_name(file),
        offsets_name(file),
        unfinished_name(&offsets_name(file)),
        records_name(file),
        unfinished_name(&records_name(file)),
    ]
}

/// The name of a log in the sandbox.
pub fn file_name(file: LogFile) -> &'static Path {
    Path::new(file.name())
}

/// The name of the saved log of a container.
pub(crate) fn times_name(file: LogFile) -> PathBuf {
    file_name(file).with_extension("times")
}

/// The name of the rotated part of a log.
pub(super) fn rotated_name(file: LogFile) -> PathBuf {
    file_name(file).with_extension("1")
}

#[cfg(test)]
mod tests;
