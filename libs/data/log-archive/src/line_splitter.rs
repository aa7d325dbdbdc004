//! Turns the parts of a task's log into batches of whole lines. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::mem;

use spec::streams::log_time::parse_line_time;

use crate::{Batch, LogCursor, LogSource, nanos};

/// A longer line is stored in pieces.
const LINE_BYTES_MAX: usize = 256 << 10;
/// The times of a process's lines are estimates, which may go back by this much. A larger step is one of the clock.
const JITTER_NANOS: u64 = 10_000_000_000;

/// Collects lines. The cursor never passes an unfinished line, so the next splitter reads that again.
#[derive(Debug)]
pub struct LineSplitter {
    batch: Batch,
    /// Where the last part ended, and when the unfinished line began.
    read: LogCursor,
    /// Parts at the first position that are archived already.
    repeats: u32,
    unfinished: Vec<u8>,
}

impl LineSplitter {
    /// Continues at a cursor.
    pub fn new(source: LogSource, cursor: LogCursor) -> Self {
        Self {
            batch: Batch::new(source, cursor),
            read: cursor,
            repeats: cursor.count,
            unfinished: Vec::new(),
        }
    }

    /// Adds a part: whole lines, or one piece of a line. Each begins with its time.
    pub fn add(&mut self, position: u64, data: &[u8], mut follows_gap: bool) {
        if position == self.read.position && self.repeats > 0 {
            self.repeats -= 1;
            return;
        }
        self.repeats = 0;
        if follows_gap {
            self.end_line();
        }
        self.read.count = if position == self.read.position { self.read.count + 1 } else { 1 };
        self.read.position = position;
        for line in data.split_inclusive(|byte| *byte == b'\n') {
            let last = self.read.time;
            let (time, length) = parse_line_time(line).unwrap_or((last, 0));
            if self.unfinished.is_empty() && (time > last || last - time > JITTER_NANOS) {
                self.read.time = time;
            }
            if mem::take(&mut follows_gap) {
                // No task is older than its definition.
                let from = if last == 0 { nanos(self.batch.source.version) } else { last };
                self.batch.gaps.push((from.min(self.read.time), self.read.time));
            }
            self.unfinished.extend_from_slice(&line[length..]);
            if line.ends_with(b"\n") || self.unfinished.len() >= LINE_BYTES_MAX {
                self.end_line();
            }
        }
    }

    /// Takes an unfinished line as it is.
    pub fn end_line(&mut self) {
        if !self.unfinished.is_empty() {
            self.batch.push(self.read.time, &self.unfinished);
            self.batch.cursor = self.read;
            self.unfinished.clear();
        }
    }

    /// Returns what has been collected.
    pub fn batch(&self) -> &Batch {
        &self.batch
    }

    /// Takes what has been collected.
    pub fn take(&mut self) -> Batch {
        let next = Batch::new(self.batch.source.clone(), self.batch.cursor);
        mem::replace(&mut self.batch, next)
    }
}
