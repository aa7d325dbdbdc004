//! Consecutive lines of one output, and their stored form: length, CRC-32, header and text. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::ops::Range;

use base::ids::TaskId;
use base::time::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spec::wire::LogFile;

/// One output of one container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSource {
    /// The task, with the number of the container.
    pub task: TaskId,
    /// Which output it is.
    pub file: LogFile,
    /// The version of the task's definition.
    pub version: Timestamp,
    /// The name of the container.
    pub container: String,
    /// Whether this container is meant when none is named.
    pub is_main: bool,
}

/// How far a task's own log is archived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogCursor {
    /// The position of the last part: an offset for a process, a time for a container.
    pub position: u64,
    /// The number of parts with that position, since lines can share a time.
    pub count: u32,
    /// The time of the last line.
    pub time: u64,
}

/// The unit that is appended. Its fields are stored by position, so changing them takes a new file extension.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch<S = LogSource> {
    pub(crate) source: S,
    pub(crate) cursor: LogCursor,
    /// The times between which lines were dropped before the agent got them.
    pub(crate) gaps: Vec<(u64, u64)>,
    /// For each line, the time since the one before it, and its length.
    lines: Vec<(u64, u32)>,
    #[serde(skip)]
    pub(crate) text: Vec<u8>,
}

impl<S: Serialize + DeserializeOwned> Batch<S> {
    /// Creates a batch without lines.
    pub fn new(source: S, cursor: LogCursor) -> Self {
        Self { source, cursor, gaps: Vec::new(), lines: Vec::new(), text: Vec::new() }
    }

    /// Adds a line, with its line break.
    pub fn push(&mut self, time: u64, line: &[u8]) {
        let before = if self.lines.is_empty() { 0 } else { self.cursor.time };
        self.lines.push((time.wrapping_sub(before), line.len() as u32));
        self.text.extend_from_slice(line);
        self.cursor.time = time;
    }

    /// Whether it has neither lines nor gaps.
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.gaps.is_empty()
    }

    /// Whether it should be appended now. Shipping does not split batches.
    pub fn is_full(&self) -> bool {
        self.text.len() >= 128 << 10 || self.lines.len() >= 2_000
    }

    /// Returns the time of each line, and its place in the text.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (u64, Range<usize>)> {
        self.lines.iter().scan((0_u64, 0), |(time, end), (elapsed, length)| {
            *time = time.wrapping_add(*elapsed);
            *end += *length as usize;
            Some((*time, *end - *length as usize..*end))
        })
    }

    /// Returns the stored form.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = postcard::to_extend(self, vec![0; 8]).expect("a vector takes any batch");
        bytes.extend_from_slice(&self.text);
        let head = [bytes.len() as u32 - 8, crc32fast::hash(&bytes[8..])].map(u32::to_le_bytes);
        bytes[..8].copy_from_slice(head.as_flattened());
        bytes
    }

    /// Takes a batch from the front of `bytes`, unless it is incomplete or damaged.
    pub fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let (length, rest) = bytes.split_first_chunk()?;
        let (checksum, rest) = rest.split_first_chunk()?;
        let (body, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let (batch, text) = postcard::take_from_bytes::<Self>(body).ok()?;
        let text_bytes: u64 = batch.lines.iter().map(|(_, length)| u64::from(*length)).sum();
        if crc32fast::hash(body) != u32::from_le_bytes(*checksum) || text_bytes != text.len() as u64 {
            return None;
        }
        *bytes = rest;
        Some(Self { text: text.to_vec(), ..batch })
    }
}

/// Removes the line break, which a terminal writes as CR LF.
pub(crate) fn without_break(line: &[u8]) -> &[u8] {
    line.strip_suffix(b"\r\n").or_else(|| line.strip_suffix(b"\n")).unwrap_or(line)
}
