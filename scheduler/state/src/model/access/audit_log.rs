//! The audit log: who has changed what, and which requests were refused.
//!
//! Each change adds an entry on every master, and hardly any is ever read. So entries are kept as snapshots have them, many in one
//! piece of memory. As values they would take four pieces each, all of them to be freed when the entry is dropped.

use std::iter;
use std::sync::Arc;

use base::tagged::{UnknownFields, put_record, take, whole_record};
use base::time::Timestamp;
use imbl::{OrdMap, Vector};

use crate::limits::{AUDIT_CHANGES_MAX, AUDIT_REFUSALS_MAX};
use crate::model::Requester;

/// Longest reason that the audit log keeps, in characters.
const REASON_CHARS_MAX: usize = 500;
/// Size from which on a block gets no more entries, in bytes. The latest block is copied when it gets one while readers hold the
/// state before, so it must be small.
const BLOCK_BYTES: usize = 2 * 1024;

/// One entry of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEntry {
    /// Grows by one with each entry.
    pub number: u64,
    /// When the change was applied, or the refusal recorded.
    pub at: Timestamp,
    /// The client, and its request.
    pub by: Requester,
    /// What the request was about, as far as its path does not say so.
    pub subjects: Vec<Arc<str>>,
    /// Why the request was refused; `None` if the change was made. `None` also for a change that is made without a command,
    /// since its entry is written before the change.
    pub refusal: Option<String>,
    /// The [code](crate::RefusalReason::code) of a refusal by `apply`. Masters agree on that, and each words the `refusal` as its
    /// release does.
    pub refusal_code: Option<String>,
    /// Number of further refusals at that time that were too many to be recorded.
    pub left_out: u64,
}

base::tagged_fields!(AuditEntry {
    1 number;
    2 at;
    3 by;
    4 subjects = Vec::new();
    5 refusal = None;
    6 left_out = 0;
    7 refusal_code = None;
});
base::serde_as_tagged_fields!(AuditEntry);

impl AuditEntry {
    /// Returns an entry that gets its number and its time when it is added.
    pub fn new(by: Requester, refusal: Option<String>) -> Self {
        let refusal = refusal.map(|reason| reason.chars().take(REASON_CHARS_MAX).collect());
        Self {
            number: 0,
            at: Timestamp::default(),
            by,
            subjects: Vec::new(),
            refusal,
            refusal_code: None,
            left_out: 0,
        }
    }
}

/// The latest changes, and the latest requests that were refused. The latter are kept apart, since any client can cause them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AuditLog {
    pub(crate) changes: EntriesByClient,
    pub(crate) refusals: EntriesByClient,
}

impl AuditLog {
    /// Returns the number of the latest entry; 0 if there is none.
    pub fn last_number(&self) -> u64 {
        self.changes.last_number.max(self.refusals.last_number)
    }

    /// Returns the entries after the one with this number, in order.
    pub fn after(&self, number: u64) -> Vec<AuditEntry> {
        let mut entries = self.changes.after(number);
        entries.extend(self.refusals.after(number));
        entries.sort_by_key(|entry| entry.number);
        entries
    }

    /// Adds a change that was made or refused, under the next number.
    pub(crate) fn push_change(&mut self, entry: AuditEntry) {
        if entry.refusal.is_some() {
            return self.push_refusal(entry);
        }
        let number = self.last_number() + 1;
        self.changes.push(&AuditEntry { number, ..entry }, AUDIT_CHANGES_MAX);
    }

    /// Adds a request that was refused before it became a change, under the next number.
    pub(crate) fn push_refusal(&mut self, entry: AuditEntry) {
        let number = self.last_number() + 1;
        self.refusals.push(&AuditEntry { number, ..entry }, AUDIT_REFUSALS_MAX);
    }
}

/// The entries of each client, so that none pushes out all those of others.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct EntriesByClient {
    clients: OrdMap<Arc<str>, Arc<AuditEntries>>,
    /// Number of all entries.
    len: usize,
    /// The number of the last entry.
    last_number: u64,
}

impl EntriesByClient {
    /// Returns the number of entries.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Adds an entry. If there are `max` already, the oldest one is dropped before, or the oldest one of the same client if that
    /// has half of them.
    pub(crate) fn push(&mut self, entry: &AuditEntry, max: usize) {
        let client = &entry.by.name;
        while self.len >= max {
            let own = self.clients.get(client).map_or(0, |entries| entries.len);
            if own >= max / 2 {
                self.drop_oldest(client);
                continue;
            }
            let oldest = self.clients.iter().min_by_key(|(_, entries)| entries.first_number);
            let Some(other) = oldest.map(|(other, _)| other.clone()) else { break };
            self.drop_oldest(&other);
        }
        Arc::make_mut(self.clients.entry(client.clone()).or_default()).push(entry);
        (self.len, self.last_number) = (self.len + 1, entry.number);
    }

    fn drop_oldest(&mut self, client: &Arc<str>) {
        let Some(entries) = self.clients.get_mut(client).map(Arc::make_mut) else { return };
        entries.drop_oldest();
        self.len -= 1;
        if entries.len == 0 {
            self.clients.remove(client);
        }
    }

    /// Returns the entries after the one with this number, in order.
    pub(crate) fn after(&self, number: u64) -> Vec<AuditEntry> {
        let entries = self.clients.values().flat_map(|entries| AuditEntries::clone(entries).after(number));
        let mut entries: Vec<AuditEntry> = entries.collect();
        entries.sort_by_key(|entry| entry.number);
        entries
    }
}

/// Entries in the order of their numbers, in blocks. Where they are split has no effect on any result.
#[derive(Clone, Debug, Default)]
struct AuditEntries {
    /// The blocks that get no more entries.
    full: Vector<Arc<AuditBlock>>,
    /// The block that gets the next entry.
    latest: Arc<AuditBlock>,
    /// Number of entries at the beginning of the first block that are dropped already.
    dropped: usize,
    /// Number of the other entries.
    len: usize,
    /// The number of the oldest of these; 0 if there is none.
    first_number: u64,
}

impl AuditEntries {
    fn push(&mut self, entry: &AuditEntry) {
        if self.len == 0 {
            self.first_number = entry.number;
        }
        if self.latest.records.len() >= BLOCK_BYTES {
            self.full.push_back(std::mem::take(&mut self.latest));
        }
        Arc::make_mut(&mut self.latest).push(entry);
        self.len += 1;
    }

    /// Drops the oldest entry. There must be one.
    fn drop_oldest(&mut self) {
        (self.len, self.dropped) = (self.len - 1, self.dropped + 1);
        if self.full.front().is_some_and(|first| first.numbers.len() == self.dropped) {
            self.full.pop_front();
            self.dropped = 0;
        }
        let first = self.full.front().unwrap_or(&self.latest);
        self.first_number = first.numbers.get(self.dropped).copied().unwrap_or(0);
    }

    /// Returns the entries after the one with this number, in order. Reads only the blocks that have any.
    fn after(self, number: u64) -> impl Iterator<Item = AuditEntry> {
        let dropped = iter::once(self.dropped).chain(iter::repeat(0));
        let blocks = self.full.into_iter().chain([self.latest]).zip(dropped);
        let blocks = blocks.filter(move |(block, _)| block.numbers.last().is_some_and(|last| *last > number));
        let read = |(block, dropped): (Arc<AuditBlock>, usize)| -> Vec<AuditEntry> {
            block.records().skip(dropped).map(read_entry).collect()
        };
        blocks.flat_map(read).filter(move |entry| entry.number > number)
    }

    /// Returns the entries as snapshots have them.
    fn records(&self) -> impl Iterator<Item = &[u8]> {
        let blocks = self.full.iter().chain([&self.latest]);
        blocks.flat_map(|block| block.records()).skip(self.dropped)
    }
}

impl PartialEq for AuditEntries {
    fn eq(&self, other: &Self) -> bool {
        // The wording of a refusal is no part of the state.
        let facts = |record| {
            let entry = read_entry(record);
            AuditEntry { refusal: entry.refusal.as_ref().map(|_| String::new()), ..entry }
        };
        let is_same = |(own, theirs)| own == theirs || facts(own) == facts(theirs);
        self.len == other.len && self.records().zip(other.records()).all(is_same)
    }
}

/// Entries in one piece of memory.
#[derive(Clone, Debug, Default)]
struct AuditBlock {
    /// The entries, each with its length before it.
    records: Vec<u8>,
    /// Their numbers, so that no entry has to be read when the oldest one is dropped.
    numbers: Vec<u64>,
}

impl AuditBlock {
    fn push(&mut self, entry: &AuditEntry) {
        put_record(entry, &mut self.records).expect("entries hold nothing that postcard cannot write");
        self.numbers.push(entry.number);
    }

    fn records(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.records[..];
        (0..self.numbers.len()).map(move |_| take::<&[u8]>(&mut rest).expect("each entry follows its length"))
    }
}

fn read_entry(record: &[u8]) -> AuditEntry {
    whole_record(record, UnknownFields::Refuse).expect("entries can be read as they are written")
}

#[cfg(test)]
mod tests {
    use base::ids::GroupId;

    use super::*;

    /// Number of entries that are kept: too many for one block.
    const MAX: usize = 500;

    fn entry(number: u64) -> AuditEntry {
        let request = format!("PUT /v2/apps/web-{number}");
        let by = Requester {
            name: "ann".into(),
            group: GroupId::root(),
            address: None,
            request,
            wipes: false,
            overrides_protection: false,
            codes_refusal: false,
        };
        let subjects: Vec<Arc<str>> = vec!["/web".into(); number as usize % 3];
        AuditEntry { number, subjects, ..AuditEntry::new(by, None) }
    }

    #[test]
    fn entries_equal_a_plain_list_however_they_are_split() {
        let mut entries = AuditEntries::default();
        for number in 1..=3 * MAX as u64 {
            // Readers may hold the state before a change.
            let before = (number % 97 == 0).then(|| (entries.clone(), entries.clone().after(0).count()));
            entries.push(&entry(number));
            if entries.len > MAX {
                entries.drop_oldest();
            }
            let Some((before, count)) = before else { continue };
            assert_eq!(before.after(0).count(), count);
            let first = number.saturating_sub(MAX as u64) + 1;
            let plain: Vec<AuditEntry> = (first..=number).map(entry).collect();
            assert!(entries.clone().after(0).eq(plain.iter().cloned()), "{number}");
            assert!(entries.clone().after(number - 5).eq(plain[plain.len() - 5..].iter().cloned()));
            assert_eq!((entries.len, entries.first_number), (plain.len(), first));
            // A master that has started from a snapshot splits them at other places.
            let mut restored = AuditEntries::default();
            plain.iter().for_each(|entry| restored.push(entry));
            assert!(restored == entries);
            restored.push(&entry(number + 1));
            assert!(restored != entries);
        }
        assert!(entries.full.len() > 1, "there is more than one block");
    }

    #[test]
    fn a_client_leaves_half_of_the_entries_to_others() {
        let mut entries = EntriesByClient::default();
        for number in 1..=20 {
            let mut entry = entry(number);
            entry.by.name = if number <= 3 { "ann".into() } else { "eve".into() };
            entries.push(&entry, 4);
        }
        let kept: Vec<u64> = entries.after(0).iter().map(|entry| entry.number).collect();
        assert_eq!((kept, entries.len()), (vec![2, 3, 19, 20], 4));
    }
}
