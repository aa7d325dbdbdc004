//! The encoded records of a name that has more of them than fit into an answer. Each answer begins where the last one has
//! ended, so that all records have their turn equally often. Pure: the first one depends on a seed.
//!
//! Records are read from the zone when an answer needs them, and then kept. An answer that waited for all tasks of a very
//! large app would delay others.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::ops::Range;

use crate::wire::answer::{self, Selection};
use crate::wire::packet::{self, Query};
use crate::zone::{TaskReader, Zone};

/// Maximum size of the records that are kept: those of some 60,000 services.
const BYTES_MAX: usize = 4 << 20;

/// Maximum size of the records of agents or runs that are read for a datagram. It is more than a datagram has space for, since
/// the zone passes over the earlier records each time.
const READ_BYTES_MAX: usize = 16 << 10;

/// Records of one type and name, without the message around them.
#[derive(Debug)]
pub(crate) struct LargeRecordSet {
    /// Decides which record is the first one.
    seed: u64,
    /// Reads the records of tasks.
    tasks: TaskReader,
    records: Vec<u8>,
    /// Where each record begins in `records`, and where the last one ends. So an answer has to read no record.
    bounds: Vec<u32>,
    /// Whether there are no others to read.
    is_whole: bool,
    /// The number of the record with which the next answer begins.
    next: usize,
}

impl LargeRecordSet {
    /// Creates a set for which no records were read yet.
    pub(crate) fn new(seed: u64) -> Self {
        let tasks = TaskReader::new(seed);
        Self { seed, tasks, records: Vec::new(), bounds: vec![0], is_whole: false, next: 0 }
    }

    /// Returns the size of the set in bytes; 0 for a new one.
    pub(crate) fn size(&self) -> usize {
        self.records.len() + self.count() * size_of::<u32>() + self.tasks.size()
    }

    /// Whether the records that were read so far are already too many for an answer of this size.
    pub(crate) fn exceeds(&self, size: usize) -> bool {
        self.records.len() > size
    }

    /// Whether records have to be read for an answer that has space for this number of bytes.
    pub(crate) fn needs_records(&self, space: usize) -> bool {
        !self.is_whole && self.bytes_of(self.next..self.count()).len() < space
    }

    /// Reads records for such an answer.
    pub(crate) fn read(&mut self, zone: &Zone, query: &Query, space: usize) {
        while self.needs_records(space) {
            let of_tasks = self.tasks.read(zone, &query.name, query.kind);
            let found = of_tasks.unwrap_or_else(|| {
                let bytes = self.records.len().min(READ_BYTES_MAX).max(space);
                let selection = Selection { seed: self.seed, chosen: self.count(), bytes };
                zone.select(&query.name, query.kind, selection).answers
            });
            let mut end = self.records.len();
            self.records.extend(answer::encode_records(query, &found));
            while let Some(record) = packet::record_at(&self.records, end) {
                end = record.end;
                // The records take little more than `BYTES_MAX`.
                self.bounds.push(end as u32);
            }
            self.is_whole = found.is_empty() || self.records.len() >= BYTES_MAX;
        }
    }

    /// Appends the records of the next answer to `reply`, as many as fit into this space. `random` chooses the one in front. Returns
    /// their number.
    pub(crate) fn write(&mut self, space: usize, random: u64, reply: &mut Vec<u8>) -> u16 {
        let later = self.fitting(self.next..self.count(), space);
        // After the last record come the first ones again.
        let wraps = self.is_whole && later.end == self.count();
        let earlier =
            self.fitting(0..if wraps { later.start } else { 0 }, space - self.bytes_of(later.clone()).len());
        self.next = if wraps { earlier.end } else { later.end };
        let count = later.len() + earlier.len();
        let front = (random % count.max(1) as u64) as usize;
        let (first, second, at) = match front.checked_sub(later.len()) {
            None => (later.clone(), earlier, later.start + front),
            Some(at) => (earlier, later, at),
        };
        for part in [at..first.end, second, first.start..at] {
            reply.extend_from_slice(self.bytes_of(part));
        }
        // A message has less than 2^16 bytes.
        count as u16
    }

    fn count(&self) -> usize {
        self.bounds.len() - 1
    }

    /// Returns the records with these numbers.
    fn bytes_of(&self, numbers: Range<usize>) -> &[u8] {
        &self.records[self.bounds[numbers.start] as usize..self.bounds[numbers.end] as usize]
    }

    /// Returns the first ones of these records that fit into a space of bytes.
    fn fitting(&self, numbers: Range<usize>, space: usize) -> Range<usize> {
        let end_max = self.bounds[numbers.start] as usize + space;
        let ends = &self.bounds[numbers.start + 1..numbers.end + 1];
        numbers.start..numbers.start + ends.partition_point(|end| *end as usize <= end_max)
    }
}
