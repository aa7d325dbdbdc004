//! Short records of the runs that have ended: what ran, how it ended, and what it used.
//!
//! A job keeps only its latest runs, and most jobs of a research group are removed within a day. So the end of each run also adds
//! a [`RunRecord`] here, which outlives both. Records are kept encoded, since a hundred thousand decoded ones would take ten times
//! the memory; only what a search needs lies beside the bytes.
//!
//! Adding a record drops others, so the history needs no log entries of its own:
//!
//! - A few of those that are older than [`RUN_RECORD_DAYS`]. Never all at once, because the clock may be ahead.
//! - While the history is over one of its bounds, the oldest of the [`Shelf`] that takes the most space. So neither another group
//!   nor a job that runs every minute displaces what people have submitted.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use base::ids::{GroupId, RunId};
use base::tagged::{Record, UnknownFields, whole_record};
use base::time::Timestamp;
use imbl::{OrdMap, OrdSet};
use spec::Resources;
use spec::job::{Job, RECORDED_LABEL};
use spec::wire::TaskState;

use crate::limits::{RECORDED_TASKS_MAX, RUN_RECORD_DAYS, RUN_RECORDS_BYTES_MAX, RUN_RECORDS_MAX};
use crate::model::{EndedRun, Eviction, RunInfo, State};

/// Number of old records that go for each new one.
const EXPIRED_AT_ONCE: usize = 2;
/// A longer description or label is cut.
pub const RECORDED_TEXT_BYTES: usize = 400;

/// What is remembered of a run after its job has forgotten it.
#[derive(Clone, Debug, PartialEq)]
pub struct RunRecord {
    /// The run, without its definition and variables, and with only some of its tasks.
    pub run: EndedRun,
    /// The description of its job, or else its command.
    pub description: String,
    /// The value of its [`RECORDED_LABEL`].
    pub label: String,
    /// What it had asked for: all instances together, or one index. An elastic run counts with its largest size.
    pub resources: Resources,
    /// Its `maxRunSeconds`.
    pub limit_seconds: Option<u32>,
    /// See [`Job::part_of`].
    pub part_of: Option<u64>,
}

base::tagged_fields!(RunRecord {
    1 run;
    2 description = String::new();
    3 label = String::new();
    4 resources;
    5 limit_seconds = None;
    6 part_of = None;
});
base::serde_as_tagged_fields!(RunRecord);

impl RunRecord {
    /// Returns the record of a run that had this definition.
    pub(crate) fn of(run: &EndedRun, job: &Arc<Job>) -> Self {
        let cut = |text: Option<&String>| {
            text.map_or("", |text| &text[..text.floor_char_boundary(RECORDED_TEXT_BYTES)]).to_owned()
        };
        Self {
            run: EndedRun { info: shortened(&run.info), job: None, ..*run },
            description: cut(job.description.as_ref().or(job.run.cmd.as_ref())),
            label: cut(job.labels.get(RECORDED_LABEL)),
            resources: run.info.at_largest_size(job).resources(),
            limit_seconds: job.run.max_run_seconds,
            part_of: job.part_of(),
        }
    }
}

/// Leaves out of a run what may be large, and what other groups are named in.
fn shortened(info: &RunInfo) -> RunInfo {
    let mut attempts = Vec::from_iter(info.attempts.iter().cloned().enumerate());
    attempts.sort_by_key(|(_, attempt)| {
        (attempt.state == TaskState::Finished, Reverse(attempt.used.map(|used| used.peak_bytes)))
    });
    attempts.truncate(RECORDED_TASKS_MAX);
    attempts.sort_by_key(|(position, _)| *position);

    let mut info = info.clone();
    info.attempts = attempts.into_iter().map(|(_, attempt)| attempt).collect();
    let last_eviction = info.evictions.last().map(|last| Eviction { by: None, ..Eviction::clone(last) });
    info.evictions = last_eviction.into_iter().map(Arc::new).collect();
    info.awaits.runs.truncate(1);
    info.env.clear();
    info
}

/// A record as it is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredRecord {
    /// The run.
    pub id: RunId,
    /// When it has ended.
    pub ended_at: Timestamp,
    /// See [`RunInfo::numbers`].
    pub numbers: Range<u64>,
    /// See [`Job::part_of`].
    pub part_of: Option<u64>,
    /// See [`RunRecord::description`].
    pub description: Box<str>,
    is_scheduled: bool,
    bytes: Box<[u8]>,
}

impl StoredRecord {
    fn of(record: &RunRecord) -> Self {
        let mut bytes = Vec::new();
        record.put_fields(&mut bytes).expect("records hold nothing that postcard cannot write");
        let info = &record.run.info;
        Self {
            id: info.id.clone(),
            ended_at: record.run.ended_at,
            numbers: info.numbers(),
            part_of: record.part_of,
            description: record.description.as_str().into(),
            is_scheduled: info.planned_for.is_some(),
            bytes: bytes.into(),
        }
    }

    /// Decodes it.
    pub fn read(&self) -> RunRecord {
        whole_record(&self.bytes, UnknownFields::Refuse).expect("records can be read as they are written")
    }

    fn shelf(&self) -> Shelf {
        let top_level = self.id.job.as_str().split_once('.').map_or("", |(group, _)| group);
        Shelf { top_level: top_level.into(), is_scheduled: self.is_scheduled }
    }
}

/// Records that displace each other: those of one top-level group that a schedule has started, or its others.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Shelf {
    top_level: Arc<str>,
    is_scheduled: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct ShelfContent {
    serials: OrdSet<u64>,
    bytes: usize,
}

/// The records of all groups.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RunHistory {
    /// By a serial number, in the order in which the runs have ended.
    records: OrdMap<u64, Arc<StoredRecord>>,
    shelves: OrdMap<Shelf, ShelfContent>,
    bytes: usize,
    /// In the part of the state that a client sees: the only group whose records can be read.
    reader: Option<GroupId>,
}

impl RunHistory {
    /// Returns the number of records of all groups.
    pub fn count(&self) -> usize {
        self.records.len()
    }

    /// Returns the records of the runs that have ended at this time or later, the latest first.
    pub fn since(&self, time: Timestamp) -> impl Iterator<Item = &Arc<StoredRecord>> {
        let latest = self.records.values().rev().take_while(move |record| record.ended_at >= time);
        latest.filter(|record| self.is_readable(&record.id))
    }

    /// Returns the record of a run. It searches all of them.
    pub fn find(&self, id: &RunId) -> Option<RunRecord> {
        let found = self.records.values().rev().find(|record| record.id == *id)?;
        self.is_readable(id).then(|| found.read())
    }

    /// Returns the record of a run that its job still keeps. Records are in the order of their ends, so this bisects them.
    pub fn record_of(&self, run: &EndedRun) -> Option<RunRecord> {
        let (mut low, mut high) = (self.records.get_min()?.0, self.records.get_max()?.0);
        while low < high {
            let middle = low.midpoint(high);
            // Dropped records leave gaps between the serial numbers.
            let (_, record) = self.records.get_next(&middle)?;
            if record.ended_at < run.ended_at {
                low = middle + 1;
            } else {
                high = middle;
            }
        }

        let later = self.records.range(low..).map(|(_, record)| record);
        let mut of_that_time = later.take_while(|record| record.ended_at == run.ended_at);
        let found = of_that_time.find(|record| record.id == run.info.id)?;
        self.is_readable(&found.id).then(|| found.read())
    }

    fn is_readable(&self, id: &RunId) -> bool {
        self.reader.as_ref().is_none_or(|group| group.contains(&id.job.path()))
    }

    pub(crate) fn visible_in(&self, group: &GroupId) -> Self {
        Self { reader: Some(group.clone()), ..self.clone() }
    }

    /// Returns all records with their serial numbers, for a snapshot.
    pub(crate) fn into_records(self) -> impl Iterator<Item = (u64, RunRecord)> {
        self.records.into_iter().map(|(serial, record)| (serial, record.read()))
    }

    /// Stores a record in place of any that has this serial number.
    pub(crate) fn put(&mut self, serial: u64, record: &RunRecord) {
        self.remove(serial);
        let stored = StoredRecord::of(record);
        let shelf = self.shelves.entry(stored.shelf()).or_default();
        shelf.serials.insert(serial);
        shelf.bytes += stored.bytes.len();
        self.bytes += stored.bytes.len();
        self.records.insert(serial, Arc::new(stored));
    }

    fn remove(&mut self, serial: u64) {
        let Some(stored) = self.records.remove(&serial) else { return };
        let key = stored.shelf();
        self.bytes -= stored.bytes.len();
        if let Some(shelf) = self.shelves.get_mut(&key) {
            shelf.serials.remove(&serial);
            shelf.bytes -= stored.bytes.len();
            if shelf.serials.is_empty() {
                self.shelves.remove(&key);
            }
        }
    }

    /// Whether it is within its bounds.
    pub(crate) fn is_bounded(&self) -> bool {
        self.records.len() <= RUN_RECORDS_MAX && self.bytes <= RUN_RECORDS_BYTES_MAX
    }

    fn oldest_of_largest_shelf(&self) -> Option<u64> {
        self.shelves.values().max_by_key(|shelf| shelf.bytes)?.serials.get_min().copied()
    }
}

impl State {
    /// Adds the record of a run that has just ended, and drops those that make room for it.
    pub(crate) fn record_run(&mut self, record: &RunRecord) {
        let serial = self.history.records.get_max().map_or(0, |(last, _)| last + 1);
        if !(record.run.info.array.is_some() && mutants::is_enabled(mutants::Mutant::UnrecordedArray)) {
            self.history.put(serial, record);
        }

        for _ in 0..EXPIRED_AT_ONCE {
            let Some((serial, oldest)) = self.history.records.get_min().cloned() else { break };
            let is_old = oldest.ended_at.plus_seconds(RUN_RECORD_DAYS * 86_400) < self.now;
            // A run is listed for as long as its results are kept.
            if !is_old || self.has_saved_files(&oldest.id) {
                break;
            }
            self.history.remove(serial);
        }

        while !self.history.is_bounded()
            && let Some(serial) = self.history.oldest_of_largest_shelf()
        {
            self.history.remove(serial);
        }
    }

    /// Returns an ended run from its job, or else from the history.
    pub fn past_run(&self, id: &RunId) -> Option<Arc<EndedRun>> {
        let kept = self.job(&id.job).and_then(|entry| entry.ended_run(id)).cloned();
        kept.or_else(|| self.history.find(id).map(|record| Arc::new(record.run)))
    }
}
