//! A log store that measures the commits of another store, and lets other threads see that an operation does not end. It changes
//! nothing else.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use raft::eraftpb::{Entry, SnapshotMetadata};

use super::{
    CompactedLog, Compaction, LogState, LogStore, Promises, SinkFactory, SnapshotChunks, StoreError,
    WriteBatch,
};

/// Number of commits by which [`CommitLatency`] judges a disk.
const RECENT_COMMITS: usize = 20;
/// Time without a commit after which the earlier ones no longer say how the disk is.
const OUTDATED_AFTER: Duration = Duration::from_secs(300);

/// Number and duration of the commits since the log was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitStats {
    /// Number of commits. Those that install a snapshot do not count, because they are rare and large.
    pub count: u64,
    /// Duration of these commits together.
    pub time: Duration,
}

/// How long a disk takes for a commit at present: the mean of the last `RECENT_COMMITS` without the longest. A disk that hung
/// once is not slow, and in a quiet cluster it would seem slow until the next changes, minutes later. Times are those of any
/// clock that cannot jump.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommitLatency {
    /// How long the last commits took. Each replaces the oldest.
    recent: [Duration; RECENT_COMMITS],
    /// Number of commits since the earlier ones were outdated.
    commits: usize,
    last_at: Duration,
}

impl CommitLatency {
    /// Adds a commit that took this long and has ended at `now`.
    pub fn record(&mut self, took: Duration, now: Duration) {
        if self.is_outdated(now) {
            self.commits = 0;
        }
        self.recent[self.commits % RECENT_COMMITS] = took;
        self.commits += 1;
        self.last_at = now;
    }

    /// Returns the mean; `None` if there were too few commits of late.
    pub fn mean(&self, now: Duration) -> Option<Duration> {
        let is_known = self.commits >= RECENT_COMMITS && !self.is_outdated(now);
        let longest = self.recent.iter().max().filter(|_| is_known)?;
        let others = self.recent.iter().sum::<Duration>() - *longest;
        Some(others / (RECENT_COMMITS as u32 - 1))
    }

    fn is_outdated(&self, now: Duration) -> bool {
        now.saturating_sub(self.last_at) >= OUTDATED_AFTER
    }
}

/// Counts the operations of a disk for which the log's thread waits. Other threads read the count while that thread cannot
/// answer them.
#[derive(Clone, Debug, Default)]
pub struct DiskOperations(Arc<AtomicU64>);

impl DiskOperations {
    /// Runs an operation. The count is odd until it has ended.
    fn run<T>(&self, operation: impl FnOnce() -> T) -> T {
        self.0.fetch_add(1, Ordering::Relaxed);
        let result = operation();
        self.0.fetch_add(1, Ordering::Relaxed);
        result
    }

    /// Returns the number of the operation that has not ended yet, if there is one.
    pub fn pending(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|count| !count.is_multiple_of(2))
    }
}

/// A store with the statistics of its commits.
#[derive(Debug)]
pub(crate) struct TimedStore<S> {
    store: S,
    operations: DiskOperations,
    opened: Instant,
    commits: CommitStats,
    latency: CommitLatency,
}

impl<S: LogStore> TimedStore<S> {
    /// Wraps a store and begins to count.
    pub fn new(store: S) -> Self {
        let (commits, latency) = (CommitStats::default(), CommitLatency::default());
        Self { store, operations: DiskOperations::default(), opened: Instant::now(), commits, latency }
    }

    /// Returns the count of the operations, for other threads.
    pub fn operations(&self) -> &DiskOperations {
        &self.operations
    }

    /// Returns the statistics since the log was opened.
    pub fn commit_stats(&self) -> CommitStats {
        self.commits
    }

    /// Returns how long the disk takes for a commit at present, if that is known.
    pub fn commit_time(&self) -> Option<Duration> {
        self.latency.mean(self.opened.elapsed())
    }
}

impl<S: LogStore> LogStore for TimedStore<S> {
    fn log_state(&self) -> &LogState {
        self.store.log_state()
    }

    fn doubt(&self) -> Option<Promises> {
        self.store.doubt()
    }

    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, StoreError> {
        self.operations.run(|| self.store.entries(low, high, max_bytes))
    }

    fn snapshot_chunks(&self) -> Result<SnapshotChunks, StoreError> {
        self.operations.run(|| self.store.snapshot_chunks())
    }

    fn sink_factory(&self) -> SinkFactory {
        self.store.sink_factory()
    }

    fn prepare_compaction(&self, meta: SnapshotMetadata, compact: u64) -> Result<Compaction, StoreError> {
        self.store.prepare_compaction(meta, compact)
    }

    fn finish_compaction(&mut self, compacted: CompactedLog) {
        self.store.finish_compaction(compacted);
    }

    fn commit(&mut self, write: WriteBatch) -> Result<(), StoreError> {
        let (counts, begun) = (write.install.is_none(), Instant::now());
        self.operations.run(|| self.store.commit(write))?;
        if counts {
            let took = begun.elapsed();
            self.commits.count += 1;
            self.commits.time += took;
            self.latency.record(took, self.opened.elapsed());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Commits at these intervals, each with its duration, in milliseconds.
    struct Disk {
        latency: CommitLatency,
        millis: u64,
    }

    impl Disk {
        fn new() -> Self {
            Self { latency: CommitLatency::default(), millis: 1_000 }
        }

        fn commit(&mut self, count: u32, every: u64, takes: u64) -> Option<u128> {
            for _ in 0..count {
                self.millis += every;
                self.latency.record(Duration::from_millis(takes), Duration::from_millis(self.millis));
            }
            self.mean_after(0)
        }

        fn mean_after(&self, millis: u64) -> Option<u128> {
            let mean = self.latency.mean(Duration::from_millis(self.millis + millis));
            mean.map(|mean| mean.as_millis())
        }
    }

    #[test]
    fn an_operation_is_pending_until_it_ends_and_has_a_number_of_its_own() {
        let operations = DiskOperations::default();
        let [first, second] = [(); 2].map(|()| operations.run(|| operations.pending()));
        assert!(first.is_some() && second.is_some() && first != second, "{first:?} {second:?}");
        assert_eq!(operations.pending(), None);
    }

    #[test]
    fn the_commit_time_is_known_after_twenty_commits() {
        let mut disk = Disk::new();
        assert_eq!(disk.commit(19, 100, 8), None);
        assert_eq!(disk.commit(1, 100, 8), Some(8));
    }

    #[test]
    fn the_commit_time_follows_the_disk_within_some_twenty_commits() {
        let mut disk = Disk::new();
        disk.commit(500, 100, 5);
        assert_eq!(disk.commit(1, 100, 60_000), Some(5), "a disk that hung once is not slow");
        assert_eq!(disk.mean_after(299_999), Some(5));
        disk.commit(100, 100, 5);
        let times =
            [(10, 150), (15, 150), (15, 5)].map(|(count, takes)| disk.commit(count, 150, takes).unwrap());
        assert!(times[0] < 100 && times[1] > 100 && times[2] < 100, "{times:?}");
    }

    #[test]
    fn commits_of_long_ago_say_nothing() {
        let mut disk = Disk::new();
        assert_eq!(disk.commit(50, 100, 400), Some(400));
        assert_eq!((disk.mean_after(299_999), disk.mean_after(300_000)), (Some(400), None));
        assert_eq!(disk.commit(1, 300_000, 5), None);
        assert_eq!(disk.commit(19, 100, 5), Some(5));
    }
}
