//! Deliberate bugs of the log (see `mutants`). They run only if a test turns them on.

use raft::eraftpb::{Entry, EntryType};
use raft::{RaftLog, Storage};

/// Swaps the contents of the first two entries.
pub(crate) fn swap_entries(entries: &mut [Entry]) {
    let is_plain = |entry: &Entry| entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty();
    if let [first, second, ..] = entries
        && is_plain(first)
        && is_plain(second)
    {
        std::mem::swap(&mut first.data, &mut second.data);
    }
}

/// Treats everything that is on this disk as committed, without a majority.
pub(crate) fn commit_without_majority<T: Storage>(log: &mut RaftLog<T>) {
    log.commit_to(log.persisted.min(log.last_index()).max(log.committed));
}
