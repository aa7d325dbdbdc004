//! Scans segments, and merges their lines by time. A segment is read only when the merge reaches its first time.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::time::{Duration, Instant};

use api::LogEntry;
use base::time::Timestamp;
use serde::Serialize;
use serde::de::DeserializeOwned;
use spec::streams::log_time::NANOS_PER_MILLI;

use crate::Batch;
use crate::segment::Segment;

/// A search writes an empty line this often. So its reader knows that it runs, and it ends when the reader has left.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// The times that are searched.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    pub(crate) since: u64,
    pub(crate) until: Option<u64>,
    /// Only this many of the last lines, the newest first.
    pub(crate) tail: Option<u32>,
}

impl Window {
    fn overlaps(&self, first: u64, last: u64) -> bool {
        last >= self.since && self.until.is_none_or(|until| first < until)
    }
}

/// What a search is for: the output of tasks, or requests.
pub trait Finder {
    /// Where the lines of a batch come from.
    type Source: Serialize + DeserializeOwned;
    /// What is written for a line.
    type Entry: Serialize;

    /// Returns the times that are searched.
    fn window(&self) -> Window;
    /// Whether a batch may have lines that are wanted.
    fn selects(&self, batch: &Batch<Self::Source>) -> bool;
    /// Whether a line of such a batch is.
    fn matches(&self, line: &[u8]) -> bool;
    /// Returns the kind, the subject and the cause of the gaps in a batch.
    fn gap_in(source: &Self::Source) -> (&'static str, String, String);
    /// Describes a line that was found on the machine `host`.
    fn entry(time: u64, host: &str, source: &Self::Source, line: &[u8]) -> Self::Entry;
}

/// A search that is ready to run.
pub struct Search<F: Finder> {
    finder: F,
    window: Window,
    host: String,
    /// By the time of their next entry, and then by the order in which they were added.
    queue: BTreeMap<(u64, usize), Pending<F::Source>>,
    added: usize,
}

enum Pending<S> {
    Gap(Box<LogEntry>),
    /// With what its lines are.
    Segment(String, Segment),
    /// The time, batch and place of each matching line of a segment, the next one last.
    Lines(Vec<Batch<S>>, Vec<(u64, usize, Range<usize>)>),
}

/// One result of a search.
pub(crate) enum Found<'a, S> {
    Gap(&'a LogEntry),
    Line {
        time: u64,
        source: &'a S,
        line: &'a [u8],
    },
    /// The search goes on.
    Heartbeat,
}

impl<F: Finder> Search<F> {
    pub(crate) fn new(finder: F, host: &str) -> Self {
        Self { window: finder.window(), finder, host: host.to_owned(), queue: BTreeMap::new(), added: 0 }
    }

    /// Reports that something is missing between two times, if these are searched. `subject` is such as `lines of /web`.
    pub fn add_gap(&mut self, kind: &'static str, subject: &str, times: Range<u64>, cause: &str) {
        if self.window.overlaps(times.start, times.end) {
            let [first, last] =
                [times.start, times.end].map(|time| Timestamp::from_millis(time / NANOS_PER_MILLI));
            let text = format!("{subject} on {} may be missing from {first} to {last}: {cause}", self.host);
            let time = times.end.saturating_sub(1);
            let gap = LogEntry { time: time_text(time), ..LogEntry::gap(kind, &self.host, text) };
            self.add(time, Pending::Gap(gap.into()));
        }
    }

    pub(crate) fn add_segment(&mut self, subject: &str, segment: &Segment) {
        if self.window.overlaps(segment.first, segment.last) {
            let time = if self.window.tail.is_some() { segment.last } else { segment.first };
            self.add(time, Pending::Segment(subject.to_owned(), segment.clone()));
        }
    }

    fn add(&mut self, time: u64, pending: Pending<F::Source>) {
        self.added += 1;
        self.queue.insert((time, self.added), pending);
    }

    /// Writes one entry on each line, as JSON. A gap is a [`LogEntry`].
    pub fn write(self, out: &mut dyn Write) -> io::Result<()> {
        let host = self.host.clone();
        self.visit(|found| match found {
            Found::Gap(gap) => write_json(gap, out),
            Found::Line { time, source, line } => write_json(&F::entry(time, &host, source, line), out),
            Found::Heartbeat => write_heartbeat(out),
        })
    }

    /// Passes on all results in the order of their times.
    pub(crate) fn visit(
        mut self,
        mut take: impl FnMut(Found<'_, F::Source>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut heartbeat_at = Instant::now();
        let mut left = self.window.tail.map_or(u64::MAX, u64::from);
        let pop = if self.window.tail.is_some() { BTreeMap::pop_last } else { BTreeMap::pop_first };
        while left > 0
            && let Some(((_, order), mut pending)) = pop(&mut self.queue)
        {
            match &mut pending {
                Pending::Gap(gap) => take(Found::Gap(gap))?,
                Pending::Segment(subject, segment) => {
                    if heartbeat_at.elapsed() >= HEARTBEAT {
                        take(Found::Heartbeat)?;
                        heartbeat_at = Instant::now();
                    }
                    pending = self.scan(subject, segment);
                }
                Pending::Lines(batches, lines) => {
                    let Some((time, batch, place)) = lines.pop() else { continue };
                    take(Found::Line {
                        time,
                        source: &batches[batch].source,
                        line: &batches[batch].text[place],
                    })?;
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

    fn scan(&mut self, subject: &str, segment: &Segment) -> Pending<F::Source> {
        let times = segment.first..segment.last;
        let bytes = segment.read(0).unwrap_or_else(|error| {
            let kind = if error.kind() == ErrorKind::NotFound { "deleted" } else { "damaged" };
            self.add_gap(
                kind,
                subject,
                times.clone(),
                &format!("a file of the archive cannot be read: {error}"),
            );
            Vec::new()
        });
        let mut rest = &bytes[..];
        let mut batches = Vec::new();
        let mut lines = Vec::new();
        while let Some(batch) = Batch::decode(&mut rest) {
            if !self.finder.selects(&batch) {
                continue;
            }
            for gap in &batch.gaps {
                let (kind, subject, cause) = F::gap_in(&batch.source);
                self.add_gap(kind, &subject, gap.0..gap.1, &cause);
            }
            let matches = |(time, place): &(u64, Range<usize>)| {
                self.window.overlaps(*time, *time) && self.finder.matches(&batch.text[place.clone()])
            };
            let before = lines.len();
            lines.extend(batch.lines().filter(matches).map(|(time, place)| (time, batches.len(), place)));
            batches.extend((lines.len() > before).then_some(batch));
        }
        if !rest.is_empty() {
            self.add_gap("damaged", subject, times, "a file of the archive is damaged");
        }
        lines.sort_by_key(|(time, ..)| *time);
        if self.window.tail.is_none() {
            lines.reverse();
        }
        Pending::Lines(batches, lines)
    }
}

pub(crate) fn write_json(entry: &impl Serialize, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(&serde_json::to_vec(entry)?)?;
    out.write_all(b"\n")
}

pub(crate) fn write_heartbeat(out: &mut dyn Write) -> io::Result<()> {
    out.write_all(b"\n")?;
    out.flush()
}

pub(crate) fn time_text(time: u64) -> String {
    let millis = Timestamp::from_millis(time / NANOS_PER_MILLI).to_string();
    format!("{}{:06}Z", millis.trim_end_matches('Z'), time % NANOS_PER_MILLI)
}
