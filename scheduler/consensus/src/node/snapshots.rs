//! Snapshots of one node: when a snapshot of its own state is due, the job that writes this snapshot on another thread, the
//! snapshots that were received from the leader, and the transfers to other members.
//!
//! raft sends a member nothing more until the result of its snapshot is reported. A transfer without progress
//! is therefore reported as failed after some time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use raft::eraftpb::SnapshotMetadata;

use super::RaftNodeError;
use crate::store::{
    CompactedLog, Compaction, InstallableSnapshot, LogStore, SnapshotChunks, SnapshotSink, StagedSnapshot,
    StoreError, unless_disk_full,
};
use crate::{ChunkReader, RaftStateMachine, SnapshotSource};

/// When to take a snapshot, and how much of the log before it to keep.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotPolicy {
    /// Entries applied since the last snapshot after which the next one is due. Grows for large states, see
    /// `growth_max`.
    pub entries: u64,
    /// Bytes of such entries after which the next one is due. Grows likewise.
    pub bytes: u64,
    /// For large states both thresholds grow with the size of the last snapshot, at most by this factor: a
    /// start reads the snapshot and then all entries after it.
    pub growth_max: u64,
    /// Entries kept before a snapshot, for peers that are a little behind.
    pub keep_entries: u64,
    /// Maximum number of bytes of the entries that are kept.
    pub keep_bytes: u64,
}

impl Default for SnapshotPolicy {
    fn default() -> Self {
        Self { entries: 10_000, bytes: 64 << 20, growth_max: 8, keep_entries: 1_000, keep_bytes: 16 << 20 }
    }
}

/// Ticks between a snapshot for which there was no room and the next attempt (1 min).
const RETRY_TICKS: u64 = 1500;

/// Counts what was applied since the last snapshot, and decides when the next one is due.
#[derive(Debug)]
pub(crate) struct SnapshotSchedule {
    policy: SnapshotPolicy,
    entries: u64,
    bytes: u64,
    writing: bool,
    /// Whether the state machine has asked for a snapshot since the last one began.
    is_requested: bool,
    /// Index of the last snapshot that was begun.
    begun_index: u64,
    /// If there was no room for the last snapshot, the tick at which the next one is due.
    retry_at: Option<u64>,
    /// Size of the current snapshot in bytes.
    current_bytes: u64,
}

impl SnapshotSchedule {
    pub fn new(policy: SnapshotPolicy) -> Self {
        Self {
            policy,
            entries: 0,
            bytes: 0,
            writing: false,
            is_requested: false,
            begun_index: 0,
            retry_at: None,
            current_bytes: 0,
        }
    }

    pub(crate) fn applied(&mut self, bytes: usize) {
        self.entries += 1;
        self.bytes += bytes as u64;
    }

    pub(crate) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Whether a snapshot should begin now; `wanted` says that another member waits for one.
    pub(crate) fn due(&self, wanted: bool, ticks: u64) -> bool {
        let SnapshotPolicy { entries, bytes, growth_max, .. } = self.policy;
        let scaled = |least: u64| {
            let larger = u128::from(least) * u128::from(self.current_bytes) / u128::from(bytes.max(1));
            u64::try_from(larger).unwrap_or(u64::MAX).clamp(least, least.saturating_mul(growth_max.max(1)))
        };
        let grown = || self.entries >= scaled(entries) || self.bytes >= scaled(bytes);
        !self.writing
            && self.retry_at.map_or_else(|| wanted || self.is_requested || grown(), |at| ticks >= at)
    }

    /// Sets the size of the current snapshot.
    pub(crate) fn set_current_bytes(&mut self, bytes: u64) {
        self.current_bytes = bytes;
    }

    pub(crate) fn begun(&mut self, index: u64) {
        (self.entries, self.bytes, self.writing, self.begun_index) = (0, 0, true, index);
        self.is_requested = false;
    }

    /// Takes note that no snapshot is being written any more. `current_index` is the index of the current snapshot. If the disk
    /// had no room for the snapshot that was begun last, this index is lower.
    pub(crate) fn ended(&mut self, current_index: u64, ticks: u64) {
        self.writing = false;
        self.retry_at = (current_index < self.begun_index).then_some(ticks + RETRY_TICKS);
    }

    pub(crate) fn policy(&self) -> SnapshotPolicy {
        self.policy
    }
}

/// Writes a frozen state as a snapshot, and makes it the current one. Can run on any thread.
pub struct SnapshotJob {
    pub(crate) source: Box<dyn SnapshotSource>,
    pub(crate) sink: Box<dyn SnapshotSink>,
    pub(crate) compaction: Compaction,
}

/// A snapshot that has become the current one in the store. The node learns of it by
/// [`RaftNode::snapshot_written`](crate::RaftNode::snapshot_written).
#[derive(Debug)]
pub struct WrittenSnapshot {
    pub(crate) compacted: CompactedLog,
    pub(crate) bytes: u64,
}

impl SnapshotJob {
    /// Encodes the state, writes it and makes it the current snapshot. Returns `None` if `abandon` was set
    /// before the end, if the leader has sent a newer snapshot meanwhile, or if the disk has no room for the snapshot: then its
    /// chunks are removed, and the log may still have room.
    pub fn run(mut self, abandon: &AtomicBool) -> Result<Option<WrittenSnapshot>, StoreError> {
        let mut bytes = 0;
        for chunk in self.source.chunks() {
            if abandon.load(Ordering::Relaxed) {
                return Ok(None);
            }
            if unless_disk_full(self.sink.put(&chunk))?.is_none() {
                return Ok(None);
            }
            bytes += chunk.len() as u64;
        }
        let compacted = (self.compaction)(self.sink.finish())?;
        Ok(compacted.map(|compacted| WrittenSnapshot { compacted, bytes }))
    }
}

/// Snapshots from the leader whose chunks are staged, and that raft has not asked to persist.
#[derive(Default)]
pub(crate) struct ReceivedSnapshots(Vec<(SnapshotMetadata, StagedSnapshot)>);

impl ReceivedSnapshots {
    pub fn add(&mut self, meta: SnapshotMetadata, staged: StagedSnapshot) {
        self.0.push((meta, staged));
    }

    /// Removes all snapshots but the one that raft has accepted, with their chunks.
    pub(crate) fn retain(&mut self, accepted: Option<&SnapshotMetadata>) {
        self.0.retain(|(meta, _)| accepted == Some(meta));
    }

    /// Returns what is to be installed when raft asks to persist the snapshot with this metadata. Its chunks
    /// are kept from then on.
    pub(crate) fn install(&mut self, meta: SnapshotMetadata) -> Result<InstallableSnapshot, RaftNodeError> {
        let Some(at) = self.0.iter().position(|(staged, _)| *staged == meta) else {
            return Err(RaftNodeError::Restore {
                index: meta.index,
                reason: "its chunks are missing".into(),
            });
        };
        let (file_number, chunk_count) = self.0.remove(at).1.keep();
        Ok(InstallableSnapshot { meta, file_number, chunk_count })
    }
}

/// Restores the machine from the store's snapshot. Returns the size of the snapshot in bytes.
pub(crate) fn restore_machine<M: RaftStateMachine>(
    machine: &mut M,
    store: &impl LogStore,
) -> Result<u64, RaftNodeError> {
    let index = store.log_state().snapshot().index;
    let (restored, bytes) = read_chunks(store.snapshot_chunks()?, |chunks| machine.restore(index, chunks))?;
    restored.map_err(|reason| RaftNodeError::Restore { index, reason })?;
    Ok(bytes)
}

/// Passes chunks to `read` while they are read from the store. Returns the result, and the size of the chunks in bytes;
/// or the error of the store, for which the chunks end early.
pub(crate) fn read_chunks<T>(
    chunks: SnapshotChunks,
    read: impl FnOnce(ChunkReader<'_>) -> T,
) -> Result<(T, u64), StoreError> {
    let (mut bytes, mut failure) = (0, None);
    let result = {
        let mut chunks = chunks.map_while(|chunk| match chunk {
            Ok(chunk) => {
                bytes += chunk.len() as u64;
                Some(chunk)
            }
            Err(error) => {
                failure = Some(error);
                None
            }
        });
        read(&mut chunks)
    };
    match failure {
        Some(error) => Err(error),
        None => Ok((result, bytes)),
    }
}

/// Ticks without a chunk read and without a report after which a snapshot transfer counts as failed (2 min).
pub(crate) const TRANSFER_TIMEOUT_TICKS: u64 = 3000;

/// The snapshots that are being sent.
#[derive(Debug, Default)]
pub(crate) struct SnapshotTransfers {
    by_member: BTreeMap<u64, SnapshotTransfer>,
    /// Whether the transport could not read the current snapshot.
    unreadable: Arc<AtomicBool>,
}

#[derive(Debug)]
struct SnapshotTransfer {
    /// Number of chunks that the transport has read so far.
    read: Arc<AtomicU64>,
    seen: u64,
    idle_ticks: u64,
}

impl SnapshotTransfers {
    /// Begins a transfer to `to` in place of an earlier one. Returns the chunks, with a count of those that
    /// are read.
    pub(crate) fn begin(&mut self, to: u64, chunks: SnapshotChunks) -> SnapshotChunks {
        let (read, unreadable) = (Arc::new(AtomicU64::new(0)), Arc::clone(&self.unreadable));
        self.by_member.insert(to, SnapshotTransfer { read: Arc::clone(&read), seen: 0, idle_ticks: 0 });
        Box::new(chunks.inspect(move |chunk| {
            read.fetch_add(1, Ordering::Relaxed);
            unreadable.fetch_or(chunk.is_err(), Ordering::Relaxed);
        }))
    }

    /// Whether the current snapshot could not be read, so that members which need one wait for the next.
    pub(crate) fn is_unreadable(&self) -> bool {
        self.unreadable.load(Ordering::Relaxed)
    }

    /// Takes note of a new current snapshot. Errors in transfers of the old one count no more.
    pub(crate) fn replaced(&mut self) {
        self.unreadable = Arc::default();
    }

    /// Ends the transfer to `to`, whose result was reported.
    pub(crate) fn ended(&mut self, to: u64) {
        self.by_member.remove(&to);
    }

    /// Advances the clock by one tick. Returns the members whose transfers have timed out, and forgets
    /// transfers that raft no longer waits for.
    pub(crate) fn tick(&mut self, awaited: impl Fn(u64) -> bool) -> Vec<u64> {
        self.by_member.retain(|to, _| awaited(*to));
        for transfer in self.by_member.values_mut() {
            let read = transfer.read.load(Ordering::Relaxed);
            transfer.idle_ticks = if read == transfer.seen { transfer.idle_ticks + 1 } else { 0 };
            transfer.seen = read;
        }
        self.by_member
            .extract_if(.., |_, transfer| transfer.idle_ticks >= TRANSFER_TIMEOUT_TICKS)
            .map(|(to, _)| to)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn the_snapshot_threshold_grows_with_the_last_snapshot() {
        let policy = SnapshotPolicy { entries: 100, bytes: 1000, growth_max: 8, ..SnapshotPolicy::default() };
        // Bytes of the last snapshot; entries and bytes that make the next one due.
        for (size, entries, bytes) in [
            (0, 100, 1_000),
            (1_000, 100, 1_000),
            (1_500, 150, 1_500),
            (5_000, 500, 5_000),
            (8_000, 800, 8_000),
            (u64::MAX, 800, 8_000),
        ] {
            let due = |applied: u64, each: usize| {
                let mut schedule = SnapshotSchedule::new(policy);
                schedule.set_current_bytes(size);
                (0..applied).for_each(|_| schedule.applied(each));
                schedule.due(false, 0)
            };
            assert_eq!((due(entries - 1, 0), due(entries, 0)), (false, true), "{size}");
            assert_eq!((due(1, bytes as usize - 1), due(1, bytes as usize)), (false, true), "{size}");
        }
    }

    #[test]
    fn a_requested_snapshot_is_due_once_however_short_the_log_is() {
        let mut schedule = SnapshotSchedule::new(SnapshotPolicy::default());
        schedule.request();
        assert!(schedule.due(false, 0));
        schedule.begun(1);
        schedule.ended(1, 0);
        assert!(!schedule.due(false, 0));
    }

    #[test]
    fn one_snapshot_at_a_time() {
        let mut schedule = SnapshotSchedule::new(SnapshotPolicy { entries: 1, ..SnapshotPolicy::default() });
        assert!(schedule.due(true, 0), "a member waits for it");
        schedule.begun(5);
        schedule.applied(1);
        assert!(!schedule.due(true, 0));
        schedule.ended(5, 0);
        assert!(schedule.due(false, 0));
    }

    #[test]
    fn a_snapshot_without_room_is_due_again_later() {
        let mut schedule = SnapshotSchedule::new(SnapshotPolicy::default());
        schedule.begun(5);
        schedule.ended(4, 7);
        assert!(!schedule.due(true, 6 + RETRY_TICKS), "also if a member waits for it");
        assert!(schedule.due(false, 7 + RETRY_TICKS));
    }

    struct OneChunk;

    impl SnapshotSource for OneChunk {
        fn chunks(self: Box<Self>) -> Box<dyn Iterator<Item = Vec<u8>>> {
            Box::new(std::iter::once(vec![1]))
        }
    }

    struct FailingSink(io::ErrorKind);

    impl SnapshotSink for FailingSink {
        fn put(&mut self, _: &[u8]) -> Result<(), StoreError> {
            Err(StoreError::Io {
                action: "write to",
                path: "raft-00000002.snapshot".into(),
                source: self.0.into(),
            })
        }

        fn finish(self: Box<Self>) -> StagedSnapshot {
            unreachable!("no chunk was written")
        }
    }

    #[test]
    fn a_full_disk_costs_only_the_snapshot() {
        for (kind, is_fatal) in [
            (io::ErrorKind::StorageFull, false),
            (io::ErrorKind::QuotaExceeded, false),
            (io::ErrorKind::PermissionDenied, true),
        ] {
            let sink = Box::new(FailingSink(kind));
            let job = SnapshotJob { source: Box::new(OneChunk), sink, compaction: Box::new(|_| Ok(None)) };
            assert_eq!(job.run(&AtomicBool::new(false)).is_err(), is_fatal, "{kind}");
        }
    }
}

#[cfg(test)]
mod shipping_tests {
    use super::*;

    #[test]
    fn a_snapshot_transfer_without_progress_times_out() {
        let mut transfers = SnapshotTransfers::default();
        let mut chunks = transfers.begin(2, Box::new([Ok(vec![1]), Ok(vec![2])].into_iter()));
        let _three = transfers.begin(3, Box::new(std::iter::empty()));
        let _four = transfers.begin(4, Box::new(std::iter::empty()));
        transfers.ended(4);
        for _ in 1..TRANSFER_TIMEOUT_TICKS {
            assert!(transfers.tick(|_| true).is_empty());
        }
        assert!(chunks.next().is_some());
        assert_eq!(transfers.tick(|_| true), [3]);
        assert!(transfers.tick(|to| to != 2).is_empty());
        assert!(
            (0..TRANSFER_TIMEOUT_TICKS).all(|_| transfers.tick(|_| true).is_empty()),
            "raft does not wait for it any more"
        );
    }
}
