//! The trait through which raft's messages reach other masters. The connections behind it are in
//! `peers::transport`.

use raft::eraftpb::Message;

pub use crate::store::SnapshotChunks;

/// Sends raft's messages. Must not block: what cannot be sent is dropped, because raft sends it again.
pub trait Transport: Send + 'static {
    /// Sends `message` to the member `to`. Messages to one member should arrive in order.
    fn send(&self, to: u64, message: Message);

    /// Streams a snapshot to the member `to`: `message` describes it, `chunks` are its contents. Other
    /// messages must not wait for it. The result must be reported ([`DeliveryReport`]): until then raft sends
    /// that member nothing more.
    fn send_snapshot(&self, to: u64, message: Message, chunks: SnapshotChunks);
}

/// The result of sending messages to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryReport {
    /// The latest messages were not delivered.
    Unreachable,
    /// A snapshot was delivered.
    SnapshotArrived,
    /// A snapshot was not delivered.
    SnapshotLost,
}

/// The transport of a cluster of one master, which has no peers.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeers;

impl Transport for NoPeers {
    fn send(&self, to: u64, _: Message) {
        tracing::debug!(to, "no transport: message dropped");
    }

    fn send_snapshot(&self, to: u64, _: Message, _: SnapshotChunks) {
        tracing::debug!(to, "no transport: snapshot dropped");
    }
}
