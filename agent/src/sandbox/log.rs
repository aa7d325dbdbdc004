//! Reads and rotates the logs of a task, `stdout` and `stderr` in its sandbox. The task can replace these
//! files, so only regular files are accessed, and never through a link.
//!
//! Rotation keeps process tasks from filling the disk. The end of a log that is too large is copied to
//! `stdout.1` or `stderr.1`, and the log is truncated. As with `copytruncate` of `logrotate`, the task need
//! not reopen its log. Data that is written between the copy and the truncation is lost, which only affects
//! tasks that write very fast. `stdout.offsets` says which part of all that the task has written is in which
//! file, so that readers continue across rotations. `stdout.written` has the times of its lines (`log_times`).
//!
//! The Docker Engine keeps the logs of containers. Before a container is removed, its last lines are saved in
//! `stdout.times`, each with its time.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::ControlFlow;
use std::os::unix::fs::{FileExt, MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rustix::fs::OFlags;
use spec::protocol::{LogFile, OpenLog};
use spec::time::Timestamp;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use super::ConfinedDir;
use super::confined_dir::unfinished_name;
pub use super::log_times::SeenLogs;
use super::log_times::{self, LogTimes, modified_at, records_name};
use crate::runtime::timed_log::TimedLines;
use crate::runtime::{LogPart, LogStream, RuntimeError};

/// Interval at which a followed log is checked for new data.
const POLL: Duration = Duration::from_millis(200);
/// Bytes that are read at once, also when lines are counted from the end.
const PART: usize = 32 * 1024;
/// How often the last lines are searched for in a log that is rotated or truncated meanwhile.
const TAIL_SEARCHES_MAX: usize = 5;
/// Pause before the next search. Rotation truncates a log first, and writes its new offsets then.
const TAIL_SEARCH_PAUSE: Duration = Duration::from_millis(20);

/// Most logs that are read at the same time. When the disk hangs, no more threads wait for it, and health checks go on.
const READS_MAX: usize = 64;
static READS: Semaphore = Semaphore::const_new(READS_MAX);

/// Returns whether the task has ended, and with it a followed log.
pub type HasEnded = Box<dyn Fn() -> bool + Send + Sync>;

/// Runs a function that reads files for a log outside of the async threads, which must go on while the disk hangs.
pub async fn read_blocking<T: Send + 'static>(read: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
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
pub async fn read_ended(sandbox: &Path, request: &OpenLog) -> io::Result<LogStream> {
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
pub const LOG_MODE: u32 = 0o644;
/// Largest size of the saved log of a container.
pub const SAVED_BYTES_MAX: u64 = 1024 * 1024;

/// The first line of a saved log that lacks earlier lines.
pub const SAVED_GAP: &[u8] = b"(earlier output was not kept)\n";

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
pub fn times_name(file: LogFile) -> PathBuf {
    file_name(file).with_extension("times")
}

/// The name of the rotated part of a log.
pub(super) fn rotated_name(file: LogFile) -> PathBuf {
    file_name(file).with_extension("1")
}

/// Largest offset that is believed, so that adding the length of a file cannot overflow.
const OFFSET_MAX: u64 = i64::MAX as u64;

/// Where the two files of a log begin in all that the task has written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LogOffsets {
    /// Offset of the first byte of the rotated part.
    rotated: u64,
    /// Offset of the first byte of the log itself.
    pub(super) current: u64,
}

impl LogOffsets {
    /// Reads the offsets. Without them, or if the task has made them up, the rotated part is all that came before the
    /// log.
    pub(super) fn read(directory: &ConfinedDir, file: LogFile) -> Self {
        let read = || -> Option<Self> {
            let mut text = String::new();
            let offsets = directory.open_file(&offsets_name(file), OFlags::RDONLY).ok()?;
            offsets.take(64).read_to_string(&mut text).ok()?;
            let (rotated, current) = text.trim().split_once(' ')?;
            let offsets = Self { rotated: rotated.parse().ok()?, current: current.parse().ok()? };
            (offsets.rotated <= offsets.current && offsets.current <= OFFSET_MAX).then_some(offsets)
        };
        read().unwrap_or_else(|| {
            let rotated = directory.open_file(&rotated_name(file), OFlags::RDONLY);
            let current = rotated.and_then(|log| log.metadata()).map_or(0, |metadata| metadata.len());
            Self { rotated: 0, current }
        })
    }

    /// Writes the offsets. Readers see the old ones or the new ones.
    fn write(self, directory: &ConfinedDir, file: LogFile) -> io::Result<()> {
        let text = format!("{} {}\n", self.rotated, self.current);
        directory.write_atomic(&offsets_name(file), LOG_MODE, text.as_bytes()).map(drop)
    }
}

fn offsets_name(file: LogFile) -> PathBuf {
    file_name(file).with_extension("offsets")
}

/// Returns where the last `lines` lines begin. The search begins again if the log was rotated or truncated meanwhile. After
/// [`TAIL_SEARCHES_MAX`] times, all lines of the log are taken.
fn tail_position(
    directory: &ConfinedDir,
    file: LogFile,
    log: &mut (impl Read + Seek),
    lines: u32,
) -> io::Result<u64> {
    for _ in 0..TAIL_SEARCHES_MAX {
        let offsets = LogOffsets::read(directory, file);
        let found = find_tail(directory, file, log, lines, offsets);
        let is_truncated = found.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof);
        if !is_truncated && offsets == LogOffsets::read(directory, file) {
            return found;
        }
        std::thread::sleep(TAIL_SEARCH_PAUSE);
    }
    Ok(LogOffsets::read(directory, file).current)
}

/// Returns where the last `lines` lines begin in a log with these offsets.
fn find_tail(
    directory: &ConfinedDir,
    file: LogFile,
    log: &mut (impl Read + Seek),
    lines: u32,
    offsets: LogOffsets,
) -> io::Result<u64> {
    let missing = seek_tail(log, lines)?;
    if missing > 0
        && offsets.rotated < offsets.current
        && let Ok(mut rotated) = directory.open_file(&rotated_name(file), OFlags::RDONLY)
    {
        seek_tail(&mut rotated, missing)?;
        return Ok(offsets.rotated + rotated.stream_position()?);
    }
    Ok(offsets.current + log.stream_position()?)
}

/// Moves to the beginning of the last `lines` lines; returns how many of them are missing. An incomplete line
/// counts as one. Only the last [`LOG_BYTES_MAX`] bytes are searched, because a sparse file can have any
/// length.
fn seek_tail(log: &mut (impl Read + Seek), lines: u32) -> io::Result<u32> {
    let mut end = log.seek(SeekFrom::End(0))?;
    let (size, mut missing) = (end, lines);
    if lines == 0 {
        return Ok(0);
    }
    let mut part = vec![0; PART];
    let first = size.saturating_sub(LOG_BYTES_MAX);
    while end > first {
        let start = end.saturating_sub(PART as u64).max(first);
        let part = &mut part[..usize::try_from(end - start).unwrap_or(PART)];
        log.seek(SeekFrom::Start(start))?;
        log.read_exact(part)?;
        for (position, _) in part.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            let after = start + position as u64 + 1;
            // A newline at the very end ends the last line and does not begin another one.
            if after == size {
                continue;
            }
            missing -= 1;
            if missing == 0 {
                log.seek(SeekFrom::Start(after))?;
                return Ok(0);
            }
        }
        end = start;
    }
    log.seek(SeekFrom::Start(first))?;
    // The first line begins at the start of the file. If the search stopped earlier, no rotated part is
    // needed.
    Ok(if first > 0 { 0 } else { missing - u32::from(size > 0) })
}

struct LogFileReader {
    directory: ConfinedDir,
    file: LogFile,
    log: File,
    /// Where reading continues in all that the task has written.
    position: u64,
    /// Whether the log was shorter than the position when it was read last.
    was_short: bool,
    /// Whether rotation has dropped output since the last part.
    has_gap: bool,
    /// Whether the position is within a line that is left out.
    skips_line: bool,
    /// Whether each part ends with a line, since lines are searched. A line that is longer than a part counts as several.
    has_whole_lines: bool,
    /// Puts the time before each line, if the client wants that.
    line_times: Option<LineTimes>,
    follow: Option<HasEnded>,
    was_ended: bool,
}

/// The times of the lines that were read.
struct LineTimes {
    known: LogTimes,
    /// Whether the next byte begins a line.
    is_line_start: bool,
}

impl LogFileReader {
    fn open(sandbox: &Path, request: &OpenLog, follow: Option<HasEnded>) -> io::Result<Self> {
        let (directory, file) = (ConfinedDir::open(sandbox)?, request.file);
        let mut log = directory.open_file(file_name(file), OFlags::RDONLY)?;
        let position = match (request.after, request.tail_lines) {
            (Some(after), _) => after,
            (None, Some(lines)) => Some(tail_position(&directory, file, &mut log, lines)?)
                // If the log has no more lines than that, the dropped ones were wanted, too.
                .filter(|tail| lines == 0 || *tail > LogOffsets::read(&directory, file).rotated)
                .unwrap_or(0),
            (None, None) => 0,
        };
        let mut reader = Self {
            directory,
            file,
            log,
            position,
            was_short: false,
            has_gap: false,
            skips_line: false,
            has_whole_lines: request.contains.is_some(),
            line_times: None,
            follow,
            was_ended: false,
        };
        if let Some(since) = request.since.filter(|_| request.after.is_none()) {
            reader.skip_before(since)?;
        }
        if request.has_times {
            let is_line_start = reader.skips_line || reader.is_line_start();
            reader.line_times = Some(LineTimes { known: LogTimes::default(), is_line_start });
        }
        Ok(reader)
    }

    /// Moves to the first line that was written at `since` or later.
    fn skip_before(&mut self, since: Timestamp) -> io::Result<()> {
        let log = self.log.metadata()?;
        let first = match modified_at(&log) < since {
            true => LogOffsets::read(&self.directory, self.file).current + log.len(),
            false => LogTimes::read(&self.directory, self.file).position_since(since),
        };
        if first > self.position {
            self.position = first;
            self.skips_line = !self.is_line_start();
        }
        Ok(())
    }

    /// Whether a line begins at the position. So it does at the beginning of what is still there.
    fn is_line_start(&self) -> bool {
        let LogOffsets { rotated, current } = LogOffsets::read(&self.directory, self.file);
        let Some(before) = self.position.checked_sub(1).filter(|before| *before >= rotated) else {
            return true;
        };
        let mut byte = [0];
        let read = match before.checked_sub(current) {
            Some(offset) => self.log.read_at(&mut byte, offset),
            None => {
                let log = self.directory.open_file(&rotated_name(self.file), OFlags::RDONLY);
                log.and_then(|log| log.read_at(&mut byte, before - rotated))
            }
        };
        !matches!(read, Ok(1)) || byte == *b"\n"
    }

    /// Leaves out the rest of a line that is too old, and adds the times. `data` was just read.
    fn select(&mut self, mut data: Bytes) -> Bytes {
        if self.skips_line {
            let end = data.iter().position(|byte| *byte == b'\n');
            self.skips_line = end.is_none();
            drop(data.split_to(end.map_or(data.len(), |end| end + 1)));
        }
        let Some(LineTimes { known, is_line_start }) = &mut self.line_times else { return data };
        *is_line_start |= self.has_whole_lines;
        if known.at(self.position.saturating_sub(1)).is_none() {
            *known = LogTimes::read(&self.directory, self.file);
        }
        let (mut position, mut with_times) = (self.position - data.len() as u64, Vec::<u8>::new());
        // What is newer than the last record was written when the log was.
        let last = self.log.metadata().map(|log| modified_at(&log)).unwrap_or_default();
        for line in data.split_inclusive(|byte| *byte == b'\n') {
            if *is_line_start {
                with_times.extend(format!("{} ", known.at(position).unwrap_or(last)).into_bytes());
            }
            with_times.extend_from_slice(line);
            *is_line_start = line.ends_with(b"\n");
            position += line.len() as u64;
        }
        with_times.into()
    }

    /// Reads the next part; empty at the end of the log.
    fn read(&mut self) -> io::Result<Bytes> {
        let mut offsets = LogOffsets::read(&self.directory, self.file);
        let mut part = vec![0; PART];
        // A task can put sparse files of any length in place of what rotation has left.
        let first = (offsets.current + self.log.metadata()?.len()).saturating_sub(2 * LOG_BYTES_MAX);
        self.skip_to(offsets.rotated.max(first));
        while self.position < offsets.current {
            let log = self.directory.open_file(&rotated_name(self.file), OFlags::RDONLY);
            let length = log.and_then(|log| log.read_at(&mut part, self.position - offsets.rotated));
            let mut length = length.unwrap_or(0);
            // The last line of the rotated part may go on in the log.
            if length > 0 && self.has_whole_lines && self.position + length as u64 == offsets.current {
                length += self.log.read_at(&mut part[length..], 0)?;
            }
            let now = LogOffsets::read(&self.directory, self.file);
            if length > 0 && now == offsets {
                return Ok(self.advance(part, length));
            }
            // The rotated part ends early, or a rotation has replaced it.
            self.skip_to(offsets.current.max(now.rotated));
            offsets = now;
        }
        let current = offsets.current;
        let length = self.log.read_at(&mut part, self.position - current)?;
        let is_short = length == 0 && self.log.metadata()?.len() < self.position - current;
        // Rotation truncates the log and then writes the offsets. If they stay as they are, the task has
        // truncated its log itself, and the next read begins at its start.
        if is_short && self.was_short {
            self.position = current;
        }
        self.was_short = is_short;
        Ok(self.advance(part, length))
    }

    /// Skips output that is no longer there.
    fn skip_to(&mut self, position: u64) {
        if position > self.position {
            (self.position, self.has_gap) = (position, true);
            self.line_times.iter_mut().for_each(|times| times.is_line_start = true);
        }
    }

    fn advance(&mut self, mut part: Vec<u8>, length: usize) -> Bytes {
        part.truncate(length);
        if self.has_whole_lines {
            let is_last = self.follow.is_none() || self.was_ended;
            match part.iter().rposition(|byte| *byte == b'\n') {
                Some(end) => part.truncate(end + 1),
                None if length == PART || is_last => {}
                // The task still writes this line.
                None => part.clear(),
            }
        }
        self.position += part.len() as u64;
        part.into()
    }

    /// Reads the next part; `None` at the end of the log. Continues if the task has not written more yet.
    fn next_part(&mut self) -> io::Result<ControlFlow<Option<LogPart>>> {
        loop {
            let data = self.read()?;
            if !data.is_empty() {
                let (data, follows_gap) = (self.select(data), std::mem::take(&mut self.has_gap));
                return Ok(ControlFlow::Break(Some(LogPart { position: self.position, data, follows_gap })));
            }
            match &self.follow {
                // Reads once more after the task has ended, because it may have written something after the
                // last read.
                Some(has_ended) if !self.was_ended => self.was_ended = has_ended(),
                _ => return Ok(ControlFlow::Break(None)),
            }
            if !self.was_ended {
                return Ok(ControlFlow::Continue(()));
            }
        }
    }

    async fn next(mut self) -> Result<Option<(LogPart, Self)>, RuntimeError> {
        let failed = |error: io::Error| RuntimeError::Failed(error.to_string());
        loop {
            let reading = read_blocking(move || self.next_part().map(|found| (found, self)));
            let (found, reader) = reading.await.map_err(failed)?.map_err(failed)?;
            if let ControlFlow::Break(part) = found {
                return Ok(part.map(|part| (part, reader)));
            }
            self = reader;
            tokio::time::sleep(POLL).await;
        }
    }
}

/// Largest size of a log, and of its rotated part; the same as for containers.
pub const LOG_BYTES_MAX: u64 = 10 * 1024 * 1024;

/// The size of the logs in one sandbox and of their rotated parts, as far as rotation allows them to grow.
pub fn allowed_bytes(sandbox: &Path) -> u64 {
    let names = LogFile::ALL.map(|file| [file_name(file).to_owned(), rotated_name(file)]);
    let logs = names.iter().flatten().filter_map(|name| std::fs::symlink_metadata(sandbox.join(name)).ok());
    logs.map(|log| log.len().min(LOG_BYTES_MAX)).sum()
}

/// Records when the logs in one sandbox were written, and rotates those that are too large.
pub fn rotate(sandbox: &Path) -> io::Result<()> {
    for file in LogFile::ALL {
        record_times(sandbox, file);
    }
    rotate_large(sandbox, &mut SeenLogs::default())
}

/// Rotates the logs in one sandbox that are too large. Most are small and need not be opened. `seen` is what the call before this
/// one has seen of them.
pub fn rotate_large(sandbox: &Path, seen: &mut SeenLogs) -> io::Result<()> {
    let lengths = LogFile::ALL.into_iter().zip(seen.look(sandbox));
    let large = lengths.filter(|(_, length)| *length > LOG_BYTES_MAX);
    // If one log cannot be rotated, the other one still is.
    large.map(|(file, _)| rotate_file(sandbox, file)).fold(Ok(()), Result::and)
}

/// Records when a log was written. On a full disk this fails, and the lines have the time of a later record.
fn record_times(sandbox: &Path, file: LogFile) {
    let _only_times_need_it = log_times::record(sandbox, file);
}

fn rotate_file(sandbox: &Path, file: LogFile) -> io::Result<()> {
    record_times(sandbox, file);
    let sandbox = ConfinedDir::open(sandbox)?;
    let mut log = sandbox.open_file(file_name(file), OFlags::RDWR)?;
    let before = LogOffsets::read(&sandbox, file);
    let copied = copy_tail(&mut log, &sandbox, file, before);
    let length = log.metadata()?.len();
    // Truncated even if the copy failed, because the most likely reason is a full disk.
    log.set_len(0)?;
    let current = before.current + length;
    let rotated = copied.as_ref().map_or(current, |start| before.current + start);
    LogOffsets { rotated, current }.write(&sandbox, file)?;
    copied.map(drop)
}

/// Copies the end of a log with these offsets in place of its rotated part; returns the offset in the log at which the copy
/// begins. Readers go on in the log itself until the new offsets are written.
fn copy_tail(log: &mut File, sandbox: &ConfinedDir, file: LogFile, before: LogOffsets) -> io::Result<u64> {
    // On a full disk, writing them fails.
    let _only_readers_need_them = LogOffsets { rotated: before.current, ..before }.write(sandbox, file);
    let metadata = log.metadata()?;
    let start = log.seek(SeekFrom::Start(metadata.len().saturating_sub(LOG_BYTES_MAX)))?;
    let mut rotated = sandbox.replace(&rotated_name(file), LOG_MODE)?;
    fchown(&rotated, Some(metadata.uid()), Some(metadata.gid()))?;
    io::copy(&mut log.take(LOG_BYTES_MAX), &mut rotated)?;
    Ok(start)
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;
    use std::sync::{Arc, Barrier};

    use super::*;
    use crate::core::tests::task;
    use crate::sandbox::log::rotate;

    fn tail(text: &str, lines: u32) -> &str {
        let mut log = Cursor::new(text.as_bytes());
        seek_tail(&mut log, lines).unwrap();
        &text[usize::try_from(log.position()).unwrap()..]
    }

    fn stdout() -> OpenLog {
        OpenLog::new(task(1), LogFile::Stdout)
    }

    async fn text(sandbox: &Path, request: &OpenLog) -> String {
        let parts = read_ended(sandbox, request).await.unwrap();
        let parts: Vec<Bytes> = parts.map(|part| part.unwrap().data).collect().await;
        String::from_utf8(parts.concat()).unwrap()
    }

    #[tokio::test]
    async fn the_rotated_part_of_a_log_is_read_first() {
        let sandbox = tempfile::tempdir().unwrap();
        let path = sandbox.path().join("stdout");
        let read = async |tail_lines| text(sandbox.path(), &OpenLog { tail_lines, ..stdout() }).await;
        let long = "x".repeat(LOG_BYTES_MAX as usize);
        std::fs::write(&path, format!("{long}\nthe\nend\n")).unwrap();
        assert_eq!(read(Some(2)).await, "the\nend\n");
        rotate(sandbox.path()).unwrap();
        assert_eq!(read(Some(2)).await, "the\nend\n");
        assert!(read(None).await.ends_with("x\nthe\nend\n"));
        std::fs::write(&path, "new\nnext\n").unwrap();
        for (lines, expected) in [(0, ""), (1, "next\n"), (2, "new\nnext\n"), (3, "end\nnew\nnext\n")] {
            assert_eq!(read(Some(lines)).await, expected);
        }
        for written in std::fs::read_dir(sandbox.path()).unwrap() {
            let name = PathBuf::from(written.unwrap().file_name());
            assert!(written_names(LogFile::Stdout).contains(&name), "{name:?} is missing in the list");
        }
    }

    /// Appends to a log, as the task does.
    fn write(sandbox: &Path, text: &str) {
        let mut log = File::options().append(true).create(true).open(sandbox.join("stdout")).unwrap();
        std::io::Write::write_all(&mut log, text.as_bytes()).unwrap();
    }

    #[tokio::test]
    async fn a_reader_continues_after_a_position_across_rotations() {
        let sandbox = tempfile::tempdir().unwrap();
        let path = sandbox.path();
        let line = format!("{}\n", "x".repeat(99));
        write(path, &line.repeat(10));
        let mut parts = read(path, &stdout(), None).await.unwrap();
        assert_eq!(parts.next().await.unwrap().unwrap().position, 1000);
        let after = |position| OpenLog { after: Some(position), tail_lines: Some(1), ..stdout() };
        write(path, "next\n");
        assert_eq!(text(path, &after(1000)).await, "next\n");
        for rotation in 1..=3 {
            write(path, &line.repeat(LOG_BYTES_MAX as usize / 100 + 1));
            write(path, &format!("before {rotation}\n"));
            rotate(path).unwrap();
            write(path, &format!("after {rotation}\n"));
        }
        let all: u64 = 1005 + 3 * (line.len() as u64 * (LOG_BYTES_MAX / 100 + 1) + 9 + 8);
        assert_eq!(text(path, &after(all - 17)).await, "before 3\nafter 3\n");
        assert_eq!(text(path, &after(all - 8)).await, "after 3\n");
        assert_eq!(text(path, &after(all)).await, "");
        // What is no longer there is left out.
        assert!(text(path, &after(0)).await.len() as u64 <= LOG_BYTES_MAX + 8);
        let tail = |lines| OpenLog { tail_lines: Some(lines), ..stdout() };
        for (request, gaps) in
            [(stdout(), 1), (after(1), 1), (after(all - 17), 0), (tail(9), 0), (tail(u32::MAX), 1)]
        {
            let parts = read(path, &request, None).await.unwrap();
            let marks: Vec<bool> = parts.map(|part| part.unwrap().follows_gap).collect().await;
            assert_eq!(marks.iter().filter(|mark| **mark).count(), gaps, "{request:?}");
        }
    }

    #[tokio::test]
    async fn a_followed_log_loses_nothing_when_it_is_rotated_or_truncated() {
        let sandbox = tempfile::tempdir().unwrap();
        let path = sandbox.path();
        write(path, "first\n");
        let mut parts = read(path, &stdout(), Some(Box::new(|| false))).await.unwrap();
        let mut until = async |end: &str| {
            let mut seen = Vec::new();
            while !seen.ends_with(end.as_bytes()) {
                seen.extend(parts.next().await.unwrap().unwrap().data);
            }
            seen
        };
        assert_eq!(until("first\n").await, b"first\n");
        write(path, &"x".repeat(LOG_BYTES_MAX as usize - 12));
        write(path, "unread\n");
        rotate(path).unwrap();
        // The new log is longer than what was read of the old one.
        write(path, "a line after the rotation\n");
        let seen = until("rotation\n").await;
        assert_eq!(seen.len() as u64, LOG_BYTES_MAX - 12 + 7 + 26);
        assert!(seen.ends_with(b"xunread\na line after the rotation\n"));
        // The task truncates its log itself.
        File::create(path.join("stdout")).unwrap();
        let writing = async {
            tokio::time::sleep(4 * POLL).await;
            write(path, "again\n");
        };
        let ((), seen) = tokio::join!(writing, until("again\n"));
        assert_eq!(seen, b"again\n");
    }

    #[tokio::test]
    async fn a_reader_of_the_rotated_part_sees_nothing_twice_during_the_next_rotation() {
        let sandbox = tempfile::tempdir().unwrap();
        let path = sandbox.path();
        write(path, &"a".repeat(LOG_BYTES_MAX as usize + 1));
        rotate(path).unwrap();
        write(path, &"b".repeat(3 * PART));
        let mut parts = read(path, &stdout(), None).await.unwrap();
        assert!(parts.next().await.unwrap().unwrap().data.starts_with(b"a"));
        let (directory, mut log) =
            (ConfinedDir::open(path).unwrap(), File::open(path.join("stdout")).unwrap());
        let offsets = LogOffsets::read(&directory, LogFile::Stdout);
        copy_tail(&mut log, &directory, LogFile::Stdout, offsets).unwrap();
        let rest: Vec<Bytes> = parts.map(|part| part.unwrap().data).collect().await;
        assert_eq!(rest.concat().len(), 3 * PART);
    }

    #[tokio::test]
    async fn a_log_on_a_disk_that_hangs_does_not_stop_others() {
        let sandbox = tempfile::tempdir().unwrap();
        write(sandbox.path(), "first\n");
        let disk = Arc::new(Barrier::new(2));
        let hung = disk.clone();
        let has_ended = move || {
            hung.wait();
            true
        };
        let mut parts = read(sandbox.path(), &stdout(), Some(Box::new(has_ended))).await.unwrap();
        assert_eq!(parts.next().await.unwrap().unwrap().data, "first\n");
        let others = async {
            tokio::time::sleep(POLL).await;
            disk.wait();
        };
        assert!(tokio::join!(parts.next(), others).0.is_none());
    }

    #[tokio::test]
    async fn lines_of_a_log_that_is_searched_are_whole() {
        let sandbox = tempfile::tempdir().unwrap();
        let path = sandbox.path();
        let searched = OpenLog { contains: Some("text".to_owned()), ..stdout() };
        write(path, &format!("{}\n", "x".repeat(99)).repeat(LOG_BYTES_MAX as usize / 100 + 1));
        write(path, "begun ");
        rotate(path).unwrap();
        write(path, &format!("before\n{}\nlast", "y".repeat(PART + 5)));
        let parts = read(path, &searched, None).await.unwrap();
        let parts: Vec<Bytes> = parts.map(|part| part.unwrap().data).collect().await;
        let (last, others) = parts.split_last().unwrap();
        assert_eq!(last, "last");
        assert!(others.iter().all(|part| part.ends_with(b"\n") || part.len() == PART));
        assert!(others.iter().any(|part| part.ends_with(b"\nbegun before\n")));
        // A line that the task still writes is read when it is complete.
        let all: usize = parts.iter().map(Bytes::len).sum();
        let begin = LogOffsets::read(&ConfinedDir::open(path).unwrap(), LogFile::Stdout).rotated;
        let searched = OpenLog { after: Some(begin + (all - "last".len()) as u64), ..searched };
        let mut parts = read(path, &searched, Some(Box::new(|| false))).await.unwrap();
        assert!(tokio::time::timeout(2 * POLL, parts.next()).await.is_err());
        write(path, " line\n");
        assert_eq!(parts.next().await.unwrap().unwrap().data, "last line\n");
    }

    /// A log that is rotated just before it is read.
    struct LogRotatedBeforeRead<'a> {
        log: File,
        sandbox: &'a Path,
    }

    impl Read for LogRotatedBeforeRead<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            rotate(self.sandbox)?;
            self.log.read(buffer)
        }
    }

    impl Seek for LogRotatedBeforeRead<'_> {
        fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
            self.log.seek(to)
        }
    }

    #[test]
    fn the_last_lines_of_a_log_are_found_while_it_is_rotated() {
        let sandbox = tempfile::tempdir().unwrap();
        let path = sandbox.path();
        write(path, &"x".repeat(LOG_BYTES_MAX as usize));
        write(path, "\nthe\nend\n");
        let directory = ConfinedDir::open(path).unwrap();
        let mut log = LogRotatedBeforeRead { log: File::open(path.join("stdout")).unwrap(), sandbox: path };
        let position = tail_position(&directory, LogFile::Stdout, &mut log, 2).unwrap();
        assert_eq!(position, LOG_BYTES_MAX + 1);
        assert_eq!(std::fs::metadata(path.join("stdout")).unwrap().len(), 0, "it was rotated");
    }

    #[tokio::test]
    async fn of_a_sparse_file_in_place_of_a_log_only_the_end_is_read() {
        let sandbox = tempfile::tempdir().unwrap();
        let log = File::create(sandbox.path().join("stdout")).unwrap();
        log.set_len(5 * LOG_BYTES_MAX).unwrap();
        write(sandbox.path(), "end\n");
        let since = Some(Timestamp::from_millis(1));
        let read = text(sandbox.path(), &OpenLog { since, ..stdout() }).await;
        assert!(read.len() as u64 == 2 * LOG_BYTES_MAX && read.ends_with("end\n"), "{} bytes", read.len());
    }

    #[tokio::test]
    async fn an_unfinished_copy_of_a_log_is_not_read() {
        let sandbox = tempfile::tempdir().unwrap();
        let path = sandbox.path();
        write(path, "first\nsecond\n");
        LogOffsets::default().write(&ConfinedDir::open(path).unwrap(), LogFile::Stdout).unwrap();
        std::fs::write(path.join("stdout.1"), "fir").unwrap();
        assert_eq!(text(path, &OpenLog { after: Some(6), ..stdout() }).await, "second\n");
    }

    #[test]
    fn a_task_cannot_stop_rotation_by_impossible_offsets() {
        let sandbox = tempfile::tempdir().unwrap();
        write(sandbox.path(), &"x".repeat(LOG_BYTES_MAX as usize + 1));
        std::fs::write(sandbox.path().join("stdout.offsets"), format!("0 {}\n", u64::MAX)).unwrap();
        rotate(sandbox.path()).unwrap();
        assert_eq!(std::fs::metadata(sandbox.path().join("stdout")).unwrap().len(), 0);
    }

    #[tokio::test]
    async fn the_saved_log_of_a_container_has_times() {
        let sandbox = tempfile::tempdir().unwrap();
        let lines = ["2020-01-01T00:00:01.000000000Z a\n", "2020-01-01T00:00:02.000000000Z b\n"];
        std::fs::write(sandbox.path().join("stdout.times"), lines.concat()).unwrap();
        let (all, since) = (lines.concat(), "2020-01-01T00:00:02Z".parse().ok());
        for (request, expected) in [
            (stdout(), "a\nb\n"),
            (OpenLog { tail_lines: Some(1), ..stdout() }, "b\n"),
            (OpenLog { since, ..stdout() }, "b\n"),
            (OpenLog { has_times: true, ..stdout() }, all.as_str()),
            (OpenLog { after: Some(1_577_836_801_000_000_000), tail_lines: Some(0), ..stdout() }, "b\n"),
        ] {
            assert_eq!(text(sandbox.path(), &request).await, expected, "{request:?}");
        }
    }

    #[tokio::test]
    async fn the_log_of_a_process_has_times() {
        let sandbox = tempfile::tempdir().unwrap();
        let path = sandbox.path();
        let write_at = |text: &str, second: u64| {
            write(path, text);
            let log = File::options().write(true).open(path.join("stdout")).unwrap();
            log.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(1_577_836_800 + second)).unwrap();
        };
        write_at("a\nb\nc", 1);
        rotate(path).unwrap();
        write_at("c\nd\n", 2);
        rotate(path).unwrap();
        write_at("e\n", 3);
        let at = |second: u64| format!("2020-01-01T00:00:0{second}.000Z");
        let since = |second| OpenLog { since: at(second).parse().ok(), ..stdout() };
        for (request, expected) in [
            (since(1), "a\nb\ncc\nd\ne\n"),
            // The line that was begun before is left out.
            (since(2), "d\ne\n"),
            (since(3), "e\n"),
            (since(4), ""),
            (OpenLog { tail_lines: Some(1), ..since(2) }, "e\n"),
            (OpenLog { after: Some(9), ..since(4) }, "e\n"),
        ] {
            assert_eq!(text(path, &request).await, expected, "{request:?}");
        }
        let lines = [(1, "a"), (1, "b"), (1, "cc"), (2, "d"), (3, "e")];
        let lines = lines.map(|(second, line)| format!("{} {line}\n", at(second)));
        let timed = OpenLog { has_times: true, ..stdout() };
        assert_eq!(text(path, &timed).await, lines.concat());
        let continued = OpenLog { after: Some(5), ..timed.clone() };
        assert_eq!(text(path, &continued).await, format!("c\n{}", lines[3..].concat()), "within a line");
        let recent = OpenLog { tail_lines: Some(2), ..timed };
        assert_eq!(text(path, &recent).await, lines[3..].concat());
    }

    #[test]
    fn a_tail_has_the_requested_number_of_lines() {
        for (text, lines, expected) in [
            ("a\nb\nc\n", 2, "b\nc\n"),
            ("a\nb\nc", 2, "b\nc"),
            ("a\nb\n", 9, "a\nb\n"),
            ("a\nb\n", 0, ""),
            ("a", 0, ""),
            ("", 3, ""),
            ("\n\n\n", 2, "\n\n"),
        ] {
            assert_eq!(tail(text, lines), expected, "{text:?} {lines}");
        }
        // Without any newline, the tail begins at the first byte that is searched.
        let endless = "x".repeat(LOG_BYTES_MAX as usize + 5);
        assert_eq!(tail(&endless, 1).len(), LOG_BYTES_MAX as usize);
        let long = "x".repeat(PART * 2) + "\n" + &"y".repeat(PART + 1) + "\nz\n";
        assert_eq!(tail(&long, 2).len(), PART + 1 + 1 + 2);
        assert_eq!(tail(&long, 1), "z\n");
    }

    #[tokio::test]
    async fn only_regular_files_are_read_as_logs() {
        let sandbox = tempfile::tempdir().unwrap();
        let open = async |file| read(sandbox.path(), &OpenLog::new(task(1), file), None).await.map(drop);
        assert!(open(LogFile::Stdout).await.is_err());
        std::os::unix::fs::symlink("/etc/passwd", sandbox.path().join("stdout")).unwrap();
        assert!(open(LogFile::Stdout).await.is_err());
        std::fs::create_dir(sandbox.path().join("stderr")).unwrap();
        assert!(open(LogFile::Stderr).await.is_err());
    }
}

#[cfg(test)]
mod rotate_tests {
    use std::fs::OpenOptions;
    use std::io::Write;

    use super::*;

    #[test]
    fn the_end_is_kept_and_writing_goes_on() {
        let sandbox = tempfile::tempdir().unwrap();
        let path = sandbox.path().join("stdout");
        let mut writer = OpenOptions::new().append(true).create(true).open(&path).unwrap();
        writer.write_all(b"small").unwrap();
        rotate(sandbox.path()).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"small");
        writer.write_all(&vec![b'x'; LOG_BYTES_MAX as usize]).unwrap();
        writer.write_all(b"end").unwrap();
        rotate(sandbox.path()).unwrap();
        writer.write_all(b"more").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"more");
        let kept = std::fs::read(sandbox.path().join("stdout.1")).unwrap();
        assert!(kept.len() as u64 == LOG_BYTES_MAX && kept.ends_with(b"xend"));
    }

    #[test]
    fn rotation_changes_no_file_behind_a_link() {
        let sandbox = tempfile::tempdir().unwrap();
        let other = sandbox.path().join("other");
        std::fs::write(&other, vec![b'x'; LOG_BYTES_MAX as usize + 1]).unwrap();
        std::fs::hard_link(&other, sandbox.path().join("stdout")).unwrap();
        std::fs::copy(&other, sandbox.path().join("stderr")).unwrap();
        assert!(rotate(sandbox.path()).is_err());
        assert_eq!(std::fs::metadata(sandbox.path().join("stderr")).unwrap().len(), 0);
        std::fs::remove_file(sandbox.path().join("stdout")).unwrap();
        std::os::unix::fs::symlink(&other, sandbox.path().join("stdout")).unwrap();
        rotate(sandbox.path()).unwrap();
        std::fs::rename(sandbox.path().join("stdout"), sandbox.path().join("stderr.1")).unwrap();
        std::fs::copy(&other, sandbox.path().join("stderr")).unwrap();
        rotate(sandbox.path()).unwrap();
        assert_eq!(std::fs::metadata(&other).unwrap().len(), LOG_BYTES_MAX + 1, "not written through a link");
        assert_eq!(std::fs::metadata(sandbox.path().join("stderr")).unwrap().len(), 0);
        assert!(std::fs::symlink_metadata(sandbox.path().join("stderr.1")).unwrap().is_file());
    }
}
