//! The copies of volumes that an agent has on its disk, and what the leader may ask it to do with one. All of it is sent as JSON.
//!
//! The replicated state names only the copies that are in use. It may be older than the disks, after the restore of a backup, so
//! the agents are the authority on what exists.

use base::ids::TaskId;
use base::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::task::volumes::VolumeKey;

/// Days for which an agent keeps what an ended task of an app has written outside its volumes. That outlasts a holiday.
pub const APP_COPY_DAYS: u64 = 30;
/// The same for a task of a run, whose results stay as long.
pub(crate) const RUN_COPY_DAYS: u64 = 7;

/// Every copy on an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeInventory {
    /// At most [`VOLUME_COPIES_LISTED_MAX`](crate::limits::VOLUME_COPIES_LISTED_MAX).
    pub copies: Vec<StoredCopy>,
    /// Whether less than the headroom of the disk is free.
    pub is_disk_short: bool,
}

/// A directory with the volumes of one instance, or with a shared volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredCopy {
    /// Its [name](VolumeKey::directory_name).
    pub directory: String,
    /// What the agent has recorded beside it.
    pub label: CopyLabel,
    /// Known once the copy is set aside.
    pub content: Option<CopyContent>,
    /// Whether the directory has no volume in it, not even an empty one.
    pub lacks_volumes: bool,
    /// The limits that its last snapshots have come close to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub strains: Vec<SnapshotStrain>,
}

/// A snapshot on a file system without reflinks that has taken more than half of what it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotStrain {
    /// Whether it was for a backup, or else for the mirror.
    pub is_backup: bool,
    /// What it has taken.
    pub limit: SnapshotLimit,
}

/// What a snapshot needs, beside the most that it can get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum SnapshotLimit {
    /// The time for which tasks are frozen.
    Pause { millis: u64, millis_max: u64 },
    /// The disk space for the copies of changing files.
    Space { bytes: u64, free_bytes: u64 },
}

/// What an agent stores about a copy. Those of releases before 0.5 have the default, which protects the data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyLabel {
    /// The key from which the name of the directory follows.
    pub key: Option<VolumeKey>,
    /// Whether a transfer has not finished writing it, or its deletion has begun.
    pub is_incomplete: bool,
    /// Whether tasks have gone on with another copy. No task starts with this one, whatever an older state says.
    pub is_superseded: bool,
    /// Whether it takes snapshots of another copy. No task starts with it until it is promoted.
    pub is_mirror: bool,
    /// Whether it has been a mirror. No transfer writes to it any more.
    pub is_promoted: bool,
    /// Set if it has the files of one task, rather than volumes.
    pub writes: Option<TaskWrites>,
    /// Set once that task has ended. Only such a copy expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended: Option<EndedWriter>,
    /// Set if it has what a mirror had in volumes that have become empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub emptied: Option<EmptiedVolumes>,
}

impl CopyLabel {
    /// Returns when the agent deletes the copy at the latest; `None` if it does not.
    pub fn expires_at(&self) -> Option<Timestamp> {
        let days = if self.is_of_run() { RUN_COPY_DAYS } else { APP_COPY_DAYS };
        Some(self.ended?.ended_at.plus_seconds(days * 86_400))
    }

    /// Whether it has what a task of a run has written outside its volumes.
    pub fn is_of_run(&self) -> bool {
        self.writes.as_ref().is_some_and(|writes| writes.task.run().is_some())
    }
}

/// The life of a task that has left a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedWriter {
    /// When it got the files.
    pub started_at: Timestamp,
    /// When it ended.
    pub ended_at: Timestamp,
    /// Whether the copy is one directory, that of a `VOLUME` of its image, and so can become a volume.
    pub is_volume: bool,
}

/// The volumes that one snapshot has emptied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmptiedVolumes {
    /// Their names.
    pub names: Vec<String>,
    /// The size of their files before.
    pub bytes: u64,
    /// Whether the copy has all volumes of its instance, so that tasks can use it.
    pub is_whole: bool,
}

/// What a task has written outside its volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskWrites {
    /// The task.
    pub task: TaskId,
    /// The paths in its container. A copy without any is not listed.
    pub paths: Vec<String>,
}

/// The result of reading all directories of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyContent {
    /// The disk space that it takes.
    pub bytes: u64,
    /// The latest modification time in it.
    pub written_at: Timestamp,
}

/// Why an agent is asked to give up a copy. The agent decides whether the data is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReleaseGround {
    /// A person has named it in a command.
    Requested,
    /// It has no write that the copy in use lacks, and the agent of that copy is connected.
    Redundant,
    /// Tasks have gone on with another copy.
    Superseded,
    /// The state does not name it.
    Unclaimed,
    /// An ended task has left it, and its time is over. The agent finds that out itself.
    Expired,
}

impl StoredCopy {
    /// Whether it is a copy of the volumes whose claim has this key.
    pub fn is_of(&self, volume: &VolumeKey) -> bool {
        match &self.label.key {
            Some(key) => key.owner == volume.owner && key.member.starts_with(&volume.member),
            None => self.directory.starts_with(&volume.readable()),
        }
    }
}
