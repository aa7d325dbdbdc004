//! What a member tells its owner: its status, and why a proposal has failed.

use std::sync::Arc;
use std::time::Duration;

use crate::node::conf_change::{MemberProgress, RaftMembers};
use crate::store::CommitStats;

/// Errors of a proposal or another request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // each text says what its fields are
pub enum ProposeError {
    /// Another master leads, or none does. Nothing was appended.
    #[error("this master does not lead")]
    NotLeader { leader: Option<u64> },
    /// Leadership was lost or the log stopped before the outcome was known: the entry may be applied or not.
    #[error("whether the entry is or will be applied is unknown: leadership was lost, or the log stopped")]
    OutcomeUnknown,
    /// Too many requests are waiting, or another change or a transfer of leadership is in progress. Nothing was appended.
    #[error("too many proposals are waiting, or the members or the leader are being changed")]
    Busy,
    /// The log is closed or has failed. Nothing was appended.
    #[error("the replicated log is stopped")]
    Stopped,
    /// An entry or a batch exceeds its limit. Nothing was appended.
    #[error("{bytes} bytes exceed the limit of {limit}")]
    TooLarge { bytes: usize, limit: usize },
    /// An entry is empty, which only raft's own entries are. Nothing was appended.
    #[error("an entry must not be empty")]
    Empty,
    /// The change of the members or of the leader is not possible. Nothing was appended.
    #[error("{reason}")]
    Impossible { reason: &'static str },
}

/// Status of the replicated log on this member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// Current term of this member.
    pub term: u64,
    /// Id of the leader, if one is known.
    pub leader: Option<u64>,
    /// Whether this member leads and has applied everything of earlier terms.
    pub leading: bool,
    /// Whether this member leads because the leader before it transferred leadership.
    pub by_transfer: bool,
    /// Last entry known to be on a majority of disks.
    pub commit: u64,
    /// Last entry applied here.
    pub applied: u64,
    /// Last entry on disk here.
    pub last_index: u64,
    /// Size of the entries on disk.
    pub log_bytes: u64,
    /// Last entry covered by the snapshot on disk.
    pub snapshot_index: u64,
    /// The members of the group.
    pub members: RaftMembers,
    /// Progress of each member, updated every few ticks. Only the leader knows it.
    pub progress: Vec<MemberProgress>,
    /// Number and duration of commits to disk. Zero for a node without a driver, because it has no clock.
    pub commit_stats: CommitStats,
    /// How long the disk takes for a commit at present. `None` if it has written little of late, and for a node without a
    /// driver.
    pub commit_time: Option<Duration>,
    /// The longest times for which the driver's thread was busy. Zero for a node without a driver.
    pub loop_stats: LoopStats,
    /// The reason why the log stopped, if it stopped by itself.
    pub failure: Option<Arc<str>>,
}

/// Number of snapshots, and the longest times since the log was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoopStats {
    /// Number of snapshots that were begun.
    pub snapshots: u64,
    /// The longest time for which a snapshot kept the driver's thread itself busy: to freeze the state, or to
    /// take note of the written snapshot.
    pub longest_snapshot_step: Duration,
    /// The longest iteration of the loop while a snapshot was being written: from taking inputs until they
    /// are on disk, sent and applied.
    pub longest_during_snapshot: Duration,
    /// The longest iteration while no snapshot was being written.
    pub longest: Duration,
}

impl LoopStats {
    /// Records the duration of one iteration, and whether a snapshot was being written meanwhile.
    pub(crate) fn record_iteration(&mut self, writing: bool, took: Duration) {
        let longest = if writing { &mut self.longest_during_snapshot } else { &mut self.longest };
        *longest = took.max(*longest);
    }

    /// Records time that the driver's thread itself spent on a snapshot.
    pub(crate) fn record_snapshot_step(&mut self, took: Duration) {
        self.longest_snapshot_step = took.max(self.longest_snapshot_step);
    }
}
