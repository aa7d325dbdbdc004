//! Persistent volumes, and their backups, restores and moves.

use spec::time::Timestamp;

use crate::Keyword;

described_objects! {
    /// Persistent volumes.
    pub struct VolumeList {
        pub volumes: Vec<VolumeInfo>,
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
        /// The index of the instance, or its name in a job, if it has one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub instance: Option<String>,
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
        /// The hosts with copies from before a move or a restore, the oldest first. These are deleted when a task is healthy.
        pub previous_hosts: Vec<String>,
        /// Why the last transfer has failed.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub failure: Option<String>,
    }

    /// A transfer of volumes that is in progress.
    pub struct VolumeTransferInfo {
        #[schemars(extend("enum" = ["backup", "restore", "move", "revert"]))]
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
