//! Scans segments, and merges their lines by time. A segment is read only when the merge reaches its first time.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::time::{Duration, Instant};

use api::LogEntry;
use base::ids::{GroupId, RunId, TaskId};
use base::time::Timestamp;
use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use spec::streams::log_time::NANOS_PER_MILLI;
use spec::wire::LogFile;

use crate::batch::without_break;
use crate::segment::Segment;
use crate::{Batch, LogSource};

const PATTERN_BYTES_MAX: usize = 1024;
const COMPILED_BYTES_MAX: usize = 4 << 20;
/// A search writes an empty line this often. So its reader knows that it runs, and it ends when the reader has left.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// Which lines are wanted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LogQuery {
    /// The apps and jobs at or below these paths.
    pub paths: Vec<GroupId>,
    /// Only this task.
    pub task: Option<TaskId>,
    /// Only this run.
    pub run: Option<RunId>,
    /// This container instead of the main one.
    pub container: Option<String>,
    /// Only this output.
    pub file: Option<LogFile>,
    /// The earliest time.
    pub since: u64,
    /// The first time that is too late.
    pub until: Option<u64>,
    /// A regular expression.
    pub grep: Option<String>,
    /// Only this many of the last lines, the newest first.
    pub tail: Option<u32>,
}

impl LogQuery {
    /// Compiles `grep`.
    pub fn pattern(&self) -> io::Result<Option<Regex>> {
        let compile = |pattern: &str| match pattern.len() {
            0..=PATTERN_BYTES_MAX => {
                RegexBuilder::new(pattern).size_limit(COMPILED_BYTES_MAX).build().map_err(io::Error::other)
            }
            _ => Err(io::Error::other(format!("the pattern has more than {PATTERN_BYTES_MAX} bytes"))),
        };
        self.grep.as_deref().map(compile).transpose()
    }

    pub(crate) fn covers(&self, path: &str) -> bool {
        self.paths.iter().any(|wanted| wanted.contains(path))
    }

    /// Whether the lines of this output are wanted.
    pub fn selects(&self, source: &LogSource) -> bool {
        self.covers(&source.task.instance.owner.path())
            && self.task.as_ref().is_none_or(|task| *task == source.task.of_container(0))
            && self.run.as_ref().is_none_or(|run| source.task.run() == Some(run))
            && self.container.as_ref().map_or(source.is_main, |name| *name == source.container)
            && self.file.is_none_or(|file| file == source.file)
    }

    fn overlaps(&self, first: u64, last: u64) -> bool {
        last >= self.since && self.until.is_none_or(|until| first < until)
    }
}

/// A search that is ready to run.
#[derive(Debug)]
pub struct Search {
    query: LogQuery,
    pattern: Option<Regex>,
    host: String,
    /// By the time of their next entry, and then by the order in which they were added.
    queue: BTreeMap<(u64, usize), Pending>,
    added: usize,
}

#[derive(Debug)]
enum Pending {
    Gap(Box<LogEntry>),
    /// With the path of its owner.
    Segment(String, Segment),
    /// The time, batch and place of each matching line of a segment, the next one last.
    Lines(Vec<Batch>, Vec<(u64, usize, Range<usize>)>),
}

impl Search {
    pub(crate) fn new(query: LogQuery, host: &str) -> io::Result<Self> {
        Ok(Self { pattern: query.pattern()?, query, host: host.to_owned(), queue: BTreeMap::new(), added: 0 })
    }

    /// Reports that lines of `subject` are missing between two times, if these are searched.
    pub fn add_gap(&mut self, kind: &'static str, subject: &str, times: Range<u64>, cause: &str) {
        if self.query.overlaps(times.start, times.end) {
            let [first, last] =
                [times.start, times.end].map(|time| Timestamp::from_millis(time / NANOS_PER_MILLI));
            let text =
                format!("lines of {subject} on {} may be missing from {first} to {last}: {cause}", self.host);
            let time = times.end.saturating_sub(1);
            let gap = LogEntry { time: time_text(time), ..LogEntry::gap(kind, &self.host, text) };
            self.add(time, Pending::Gap(gap.into()));
        }
    }

    pub(crate) fn add_segment(&mut self, path: &str, segment: &Segment) {
        if self.query.overlaps(segment.first, segment.last) {
            let time = if self.query.tail.is_some() { segment.last } else { segment.first };
            self.add(time, Pending::Segment(path.to_owned(), segment.clone()));
        }
    }

    fn add(&mut self, time: u64, pending: Pending) {
        self.added += 1;
        self.queue.insert((time, self.added), pending);
    }

    /// Writes one [`LogEntry`] on each line, as JSON.
    pub fn write(mut self, out: &mut dyn Write) -> io::Result<()> {
        let mut flushed_at = Instant::now();
        let mut left = self.query.tail.map_or(u64::MAX, u64::from);
        let pop = if self.query.tail.is_some() { BTreeMap::pop_last } else { BTreeMap::pop_first };
        while left > 0
            && let Some(((_, order), mut pending)) = pop(&mut self.queue)
        {
            match &mut pending {
                Pending::Gap(gap) => write_entry(gap, out)?,
                Pending::Segment(path, segment) => {
                    if flushed_at.elapsed() >= HEARTBEAT {
                        out.write_all(b"\n").and_then(|()| out.flush())?;
                        flushed_at = Instant::now();
                    }
                    pending = self.scan(path, segment);
                }
                Pending::Lines(batches, lines) => {
                    let Some((time, batch, place)) = lines.pop() else { continue };
                    write_entry(&self.entry(time, &batches[batch].source, &batches[batch].text[place]), out)?;
                    left -= 1;
                }
            }
            if let Pending::Lines(_, lines) = &pending
                && let Some(&(time, ..)) = lines.last()
            {
                self.queue.insert((time, order), pending);
            }
        }
        Ok(())
    }

    fn scan(&mut self, path: &str, segment: &Segment) -> Pending {
        let times = (segment.first, segment.last);
        let bytes = segment.read(0).unwrap_or_else(|error| {
            let kind = if error.kind() == ErrorKind::NotFound { "deleted" } else { "damaged" };
            self.add_gap(
                kind,
                path,
                times.0..times.1,
                &format!("a file of the archive cannot be read: {error}"),
            );
            Vec::new()
        });
        let mut rest = &bytes[..];
        let mut batches = Vec::new();
        let mut lines = Vec::new();
        while let Some(batch) = Batch::decode(&mut rest) {
            if !self.query.selects(&batch.source) {
                continue;
            }
            for gap in &batch.gaps {
                let cause = format!(
                    "its {} was rotated or truncated before the agent read it",
                    batch.source.file.name()
                );
                self.add_gap("rotated", &batch.source.task.to_string(), gap.0..gap.1, &cause);
            }
            let matches = |(time, place): &(u64, Range<usize>)| {
                let line = without_break(&batch.text[place.clone()]);
                self.query.overlaps(*time, *time)
                    && self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(line))
            };
            let before = lines.len();
            lines.extend(batch.lines().filter(matches).map(|(time, place)| (time, batches.len(), place)));
            batches.extend((lines.len() > before).then_some(batch));
        }
        if !rest.is_empty() {
            self.add_gap("damaged", path, times.0..times.1, "a file of the archive is damaged");
        }
        lines.sort_by_key(|(time, ..)| *time);
        if self.query.tail.is_none() {
            lines.reverse();
        }
        Pending::Lines(batches, lines)
    }

    fn entry(&self, time: u64, source: &LogSource, line: &[u8]) -> LogEntry {
        LogEntry {
            time: time_text(time),
            host: self.host.clone(),
            task: source.task.of_container(0).to_string(),
            version: Some(source.version),
            file: source.file.name().into(),
            text: String::from_utf8_lossy(line).into_owned(),
            hex: str::from_utf8(line).is_err().then(|| base::hex::encode(line)),
            gap: None,
        }
    }
}

fn write_entry(entry: &LogEntry, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(&serde_json::to_vec(entry)?)?;
    out.write_all(b"\n")
}

fn time_text(time: u64) -> String {
    let millis = Timestamp::from_millis(time / NANOS_PER_MILLI).to_string();
    format!("{}{:06}Z", millis.trim_end_matches('Z'), time % NANOS_PER_MILLI)
}
