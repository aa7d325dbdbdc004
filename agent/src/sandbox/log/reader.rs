//! Reads a log from a position or from its last lines, and follows it across rotations.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use base::time::Timestamp;
use bytes::Bytes;
use rustix::fs::OFlags;
use spec::wire::{LogFile, OpenLog};

use super::offsets::{LogOffsets, TRUNCATION};
use super::times::{LogTimes, modified_at};
use super::{HasEnded, LOG_BYTES_MAX, file_name, read_blocking, rotated_name};
use crate::sandbox::ConfinedDir;
use crate::task::{LogPart, RuntimeError};

/// Interval at which a followed log is checked for new data.
pub(super) const POLL: Duration = Duration::from_millis(200);
/// Bytes that are read at once, also when lines are counted from the end.
pub(super) const PART: usize = 32 * 1024;
/// How often the last lines are searched for in a log that is rotated or truncated meanwhile.
const TAIL_SEARCHES_MAX: usize = 5;
/// Pause before the next search. Rotation truncates a log first, and writes its new offsets then.
const TAIL_SEARCH_PAUSE: Duration = Duration::from_millis(20);

/// Returns where the last `lines` lines begin. The search begins again if the log was rotated or truncated meanwhile. After
/// [`TAIL_SEARCHES_MAX`] times, all lines of the log are taken.
pub(super) fn tail_position(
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
    if lines > 0
        && log.stream_position()? == 0
        && offsets.rotated < offsets.current
        && let Ok(mut rotated) = directory.open_file(&rotated_name(file), OFlags::RDONLY)
    {
        // The first line of the log may begin in the rotated part.
        let mut last = *b"\n";
        rotated.read_at(&mut last, offsets.current - offsets.rotated - 1)?;
        seek_tail(&mut rotated, missing + u32::from(missing < lines && last != *b"\n"))?;
        return Ok(offsets.rotated + rotated.stream_position()?);
    }
    Ok(offsets.current + log.stream_position()?)
}

/// Moves to the beginning of the last `lines` lines; returns how many of them are missing. An incomplete line
/// counts as one. Only the last [`LOG_BYTES_MAX`] bytes are searched, because a sparse file can have any
/// length.
pub(super) fn seek_tail(log: &mut (impl Read + Seek), lines: u32) -> io::Result<u32> {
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

pub(super) struct LogFileReader {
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
    pub(super) fn open(sandbox: &Path, request: &OpenLog, follow: Option<HasEnded>) -> io::Result<Self> {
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
        let _consistent = TRUNCATION.read();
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

    pub(super) async fn next(mut self) -> Result<Option<(LogPart, Self)>, RuntimeError> {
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
