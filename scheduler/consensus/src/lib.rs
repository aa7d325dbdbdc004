//! A replicated log of byte strings: raft-rs, driven by one thread, with its data on disk. It knows nothing
//! of scheduling.
//!
//! The log drives a [`RaftStateMachine`]: on every master the driver applies committed entries to it in order
//! and requests snapshots of it. An entry is on disk (fsync) before it is acknowledged.
//!
//! ```text
//! open -> RaftHandle ---- proposals, peers' messages ----> driver (one thread, the only clock)
//!                                                            |
//!                         Transport <---- messages ---- RaftNode (raft-rs + state machine, no threads)
//!                                                            |
//!                                                       RaftStorage (raft's view, recent entries)
//!                                                            |
//!                                                       LogStore (disk; memory: faults for tests)
//! ```

mod driver;
mod limits;
mod node;
pub mod store;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use driver::bootstrap::{OpenError, RaftOptions, RaftStart, initial_snapshot, open, open_with};
pub use driver::bootstrap::{RecoveredLog, bootstrap_from_snapshot, recover};
pub use driver::handle::{RaftHandle, RaftStopped, SnapshotReceiver};
pub use node::conf_change::{MemberChange, MemberProgress, RaftMembers};
pub use node::requests::{Proposal, RaftAnswer};
pub use node::snapshots::{SnapshotJob, SnapshotPolicy, WrittenSnapshot};
pub use node::status::LoopStats;
pub use node::status::{ProposeError, RaftStatus};
pub use node::transport::{DeliveryReport, NoPeers, SnapshotChunks, Transport};
pub use node::{RaftNode, RaftNodeConfig, RaftNodeError};
pub use raft::eraftpb::Message;
pub use store::{CommitLatency, CommitStats};

/// Maximum size of an entry; a raft message carries about as much.
pub const MAX_ENTRY_BYTES: usize = crate::limits::ENTRY_BYTES_MAX;

/// Maximum size of a batch of entries that are proposed at once, in bytes.
pub(crate) const MAX_BATCH_BYTES: usize = 8 << 20;

/// The state machine that the log replicates. Its methods are called from the driver's thread only.
pub trait RaftStateMachine: Send + 'static {
    /// The result of applying an entry, which the proposer receives.
    type Output: Send + 'static;

    /// Applies one committed entry. Must be deterministic. An entry that cannot be read stops the log: it may
    /// come from a newer version and have been acknowledged, so that skipping it would lose data.
    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Self::Output, String>;

    /// Checks that `apply` can read an entry that another member has sent, before this member takes it into its
    /// log: one that cannot be read would stop the log on every start.
    fn check_entry(&mut self, _index: u64, _entry: &[u8]) -> Result<(), String> {
        Ok(())
    }

    /// Called after several calls of `apply`, so that changes can be published together.
    fn after_apply(&mut self);

    /// Returns whether an entry since the last call is a reason for a snapshot, however short the log is.
    fn take_snapshot_request(&mut self) -> bool {
        false
    }

    /// Returns a frozen copy of the state at little cost, so that it can be written out while `apply` goes
    /// on.
    fn freeze(&self) -> Box<dyn SnapshotSource>;

    /// Replaces the state with a snapshot, given as the chunks that [`SnapshotSource::chunks`] yielded. Also
    /// called on every start: the log of a new cluster begins with a snapshot of the first state. The chunks are read
    /// from disk one after the other, since all of them together may take much memory.
    fn restore(&mut self, index: u64, chunks: ChunkReader<'_>) -> Result<(), String>;

    /// Checks that `restore` can read a snapshot that another member has sent, before it replaces this member's
    /// state. Called on any thread.
    fn check_snapshot(_chunks: ChunkReader<'_>) -> Result<(), String> {
        Ok(())
    }

    /// Returns what the log calls a member.
    fn member_name(&self, id: u64) -> String {
        format!("number {id}")
    }

    /// Reports a new leader or term.
    fn leadership_changed(&mut self, leadership: RaftLeadership);
}

/// The chunks of a snapshot in order.
pub type ChunkReader<'a> = &'a mut dyn Iterator<Item = Vec<u8>>;

/// The leadership as one member knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftLeadership {
    /// The term.
    pub term: u64,
    /// The leader of the term, if it is known.
    pub leader: Option<u64>,
    /// Whether this member leads and has applied all entries of earlier terms.
    pub leading: bool,
}

/// A frozen copy of the state, from which a snapshot is written.
pub trait SnapshotSource: Send {
    /// Yields the state in chunks of bounded size (about 1 MiB).
    fn chunks(self: Box<Self>) -> Box<dyn Iterator<Item = Vec<u8>>>;
}

/// Exclusive maximum of terms and indexes in messages and in the log on disk, so that raft's sums never
/// overflow.
const TERM_OR_INDEX_MAX: u64 = 1 << 63;
