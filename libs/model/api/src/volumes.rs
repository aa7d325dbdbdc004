//! Persistent volumes, and their backups, restores and moves.

use base::time::Timestamp;

use crate::Keyword;

described_objects! {
    /// Persistent volumes.
    pub struct VolumeList {
        pub volumes: Vec<VolumeInfo>,
        /// For a token of a group: the ids of the volumes of other groups that its policy lets it mount.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub granted: Vec<String>,
    }

    /// The host names of the agents that have answered about a host path.
    pub struct PathLookup {
        /// There it is a file, or a directory that is not empty.
        pub with_data: Vec<String>,
        pub without_data: Vec<String>,
    }

    /// The persistent volumes of one instance, or a shared volume.
    pub struct VolumeInfo {
        /// The latest task that has used them. In a path, the id of any task of the instance names them. A shared volume has an
        /// id of this form for itself.
        pub task_id: String,
        /// The id of the app, of the job, or of the shared volume, such as `/shop/db_data`.
        pub owner: String,
        /// Only of a shared volume: the apps that mount it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub shared_by: Option<Vec<String>>,
        /// Only of a shared volume: whether a task has run with it, or a restore has filled it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub has_data: Option<bool>,
        /// The index of the instance, or its name in a job, if it has one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub instance: Option<String>,
        /// The name of the member, such as `db-1`, if the app has `members`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub member: Option<String>,
        /// Only of a member: whether the others are a healthy majority, from which it can be rebuilt.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub rebuildable: Option<bool>,
        /// The host name of the agent that has them.
        pub host: String,
        pub agent_id: String,
        pub container_paths: Vec<String>,
        /// The size that is reserved for all of them, in MiB.
        pub size: u64,
        /// The disk space that they took when they were last measured.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub used_bytes: Option<u64>,
        /// `idle` ones have no task; `released` ones are deleted with the end of the task; the agent of `lost` ones is lost.
        #[schemars(extend("enum" = ["used", "idle", "released", "lost"]))]
        pub state: Keyword,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub transfer: Option<VolumeTransferInfo>,
        /// The hosts with copies from before a move or a restore, the oldest first. These are set aside when a task is healthy.
        pub previous_hosts: Vec<String>,
        /// Why the last transfer has failed.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub failure: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub mirror: Option<MirrorInfo>,
    }

    /// The copy of volumes on another machine. Values of the last snapshot are null until there is one.
    pub struct MirrorInfo {
        /// The host name of the agent that has it; null while no agent can take it.
        pub host: Option<String>,
        /// Its name in `volumes` in the agent's data directory.
        pub directory: Option<String>,
        /// It has every write from before this time.
        pub taken_at: Option<Timestamp>,
        pub age_seconds: Option<u64>,
        /// What the last snapshot has sent, with those of `together`.
        pub sent_bytes: Option<u64>,
        /// For how long it has frozen the tasks.
        pub pause_millis: Option<u64>,
        /// Null if nothing keeps it up to date.
        pub every_seconds: Option<u32>,
        pub automatic_failover: bool,
        /// The other shared volumes that are mirrored, and fail over, with this one.
        pub together: Vec<String>,
        /// The time of a backup that is newer, so that a restore loses less than a failover.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub newer_backup_at: Option<Timestamp>,
        /// Why the last attempt has failed.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub failure: Option<String>,
    }

    /// The copies of volumes that are set aside.
    pub struct VolumeCopyList {
        pub copies: Vec<VolumeCopyInfo>,
    }

    /// A copy of the volumes of an instance, or of a shared volume, that no task uses.
    pub struct VolumeCopyInfo {
        pub id: String,
        /// The id of the app, of the job or of the shared volume. If that is not known, the name of the directory.
        pub owner: String,
        /// The `taskId` of the volumes whose data it has or had, if they exist.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub task_id: Option<String>,
        /// The host name of the agent that has it.
        pub host: String,
        pub agent_id: String,
        /// Its name in `volumes` in the agent's data directory.
        pub directory: String,
        pub used_bytes: u64,
        /// The latest modification time of its files.
        pub written_at: Timestamp,
        /// A `replaced` copy is the source of a move. A `kept` one may have writes that exist nowhere else. A transfer or a
        /// deletion has left an `incomplete` one.
        #[schemars(extend("enum" = ["replaced", "kept", "incomplete"]))]
        pub state: Keyword,
        /// When it is deleted, or earlier if its disk is short. Without this it stays until a person deletes it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub expires_at: Option<Timestamp>,
        /// Whether the volumes have no usable copy, and this is the newest one.
        pub offered: bool,
        /// The task, if this is what one has written outside its volumes.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub written_by: Option<String>,
        /// The paths in that task.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub paths: Vec<String>,
    }

    /// A transfer of volumes that is in progress.
    pub struct VolumeTransferInfo {
        #[schemars(extend("enum" = ["backup", "restore", "move", "revert", "failover"]))]
        pub kind: Keyword,
        /// A `waiting` move has not got its turn. The task runs during `copying`, and is stopped while the volumes are `held`.
        #[schemars(extend("enum" = ["waiting", "copying", "held"]))]
        pub state: Keyword,
        /// The host name of the agent that gets the data.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub to: Option<String>,
        pub since: Timestamp,
        /// The bytes that have passed through the current leader.
        pub sent_bytes: u64,
    }
}
