//! What the leader asks of agents to keep a mirror: a copy of a volume that equals one snapshot of it.

use base::ids::{InstanceId, TreeId};
use serde::{Deserialize, Serialize};
use spec::task::volumes::VolumeKey;

/// A volume and its mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirroredVolume {
    /// The copy that tasks use.
    pub source: VolumeKey,
    /// The copy that follows it.
    pub mirror: VolumeKey,
}

/// Mirrors that are to get snapshots of one instant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorRequest {
    /// The volumes.
    pub volumes: Vec<MirroredVolume>,
    /// How long their tasks may be frozen.
    pub pause_millis_max: u64,
    /// As in [`VolumeCall`](crate::VolumeCall).
    pub stopped: Option<InstanceId>,
    /// Always true. A source of 0.7 would otherwise send whole blocks, uncompressed.
    pub is_compact: bool,
    /// Always true. A source of 0.7 would otherwise send moved files again.
    pub takes_moves: bool,
}

/// A snapshot that is on the disk of its mirror.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MirrorUpdate {
    /// Its age, or a little more. No two clocks are compared for it.
    pub age_millis: u64,
    /// How long tasks were frozen.
    pub pause_millis: u64,
    /// The bytes that were sent of its manifests and changed blocks.
    pub sent_bytes: u64,
}

/// A step in the life of a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorCall {
    /// The target creates the mirror if it is missing, and answers with its [`MirrorContent`].
    Open(VolumeKey),
    /// The source answers with the id of the tree that it takes the mirror to have, or `null`.
    Baseline(VolumeKey),
    /// The target answers with the manifest of the mirror.
    Manifest(VolumeKey),
    /// The source takes that manifest as its baseline.
    SetBaseline(VolumeKey),
    /// The source takes a snapshot, and answers with how it differs from the baselines.
    Send(MirrorRequest),
    /// The target applies that to these mirrors, and answers with a [`SnapshotReceipt`].
    Receive(Vec<VolumeKey>),
    /// The target makes the mirror a copy that tasks can use, and that refuses every later snapshot.
    Promote(VolumeKey),
    /// Unless the mirror exists, the target may make it of the copy in the directory `earlier`, which has no writes of its own.
    ///
    Reuse {
        /// The new mirror.
        mirror: VolumeKey,
        /// The name of that directory.
        earlier: String,
    },
}

/// What a mirror contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorContent {
    /// No whole snapshot yet.
    Incomplete,
    /// The snapshot with this tree.
    Snapshot(TreeId),
}

/// What a snapshot has cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotReceipt {
    /// The time from the call to the instant of the snapshot.
    pub delay_millis: u64,
    /// How long tasks were frozen.
    pub pause_millis: u64,
    /// The bytes that were sent of its manifests and changed blocks.
    pub bytes: u64,
}
