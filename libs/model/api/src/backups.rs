//! Scheduled backups to a bucket or a directory.

use base::time::Timestamp;

use crate::Keyword;

described_objects! {
    /// Turns on backups, or changes them. What is left out stays as it is.
    #[serde(deny_unknown_fields)]
    pub struct BackupChange {
        /// `s3:https://HOST/BUCKET/PREFIX`, or a directory that all agents share. The password and the credentials go with it.
        pub target: Option<String>,
        /// Encrypts the repository.
        pub password: String,
        pub access_key_id: String,
        pub secret_access_key: String,
        pub region: String,
        /// The certificates of the bucket's CA, in PEM format. They are trusted besides those of the agents' machines.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub ca_certificates: String,
        /// A cron expression, in UTC.
        pub schedule: Option<String>,
        pub keep_last: Option<u32>,
        pub keep_daily: Option<u32>,
        pub keep_weekly: Option<u32>,
        pub keep_monthly: Option<u32>,
        /// How long a snapshot may freeze the tasks of a volume.
        pub max_pause_millis: Option<u64>,
    }

    /// The settings of backups, and how each subject has fared.
    pub struct BackupStatus {
        /// `null` while backups are off.
        pub settings: Option<BackupSettingsInfo>,
        pub subjects: Vec<BackupSubjectInfo>,
        /// The places outside of volumes that tasks write to, and that no backup has.
        pub unsaved: Vec<UnsavedPlaceInfo>,
        /// The bytes that the step in progress has read.
        pub read_bytes: u64,
    }

    /// A place that has no backup.
    pub struct UnsavedPlaceInfo {
        /// The id of the app or the job.
        pub name: String,
        /// `hostPath`, `dockerVolume` or `imageVolume`.
        pub kind: Keyword,
        /// The path, or the name in Docker.
        pub place: String,
        /// False for a socket, a device or the like, which the summary does not count.
        pub keeps_data: bool,
        pub reason: String,
    }

    /// Where and when backups are made, and how many are kept.
    pub struct BackupSettingsInfo {
        pub target: String,
        /// Whether the target is a directory on the same file system as the volumes.
        pub same_disk: bool,
        pub schedule: String,
        pub next_at: Option<Timestamp>,
        pub keep_last: u32,
        pub keep_daily: u32,
        pub keep_weekly: u32,
        pub keep_monthly: u32,
        pub max_pause_millis: u64,
    }

    /// Something that is backed up, or the upkeep of the repository.
    pub struct BackupSubjectInfo {
        /// `volume`, `dump`, `cluster`, `check` or `prune`.
        pub kind: Keyword,
        /// The id of the app, the job or the shared volume; `/` for the others.
        pub name: String,
        /// Of a volume: its `taskId`.
        pub task_id: Option<String>,
        /// Of a volume that stands for a directory of its machine: that path.
        pub host_path: Option<String>,
        /// `ok`, `pending`, `failed`, `none`, `excluded` or `restoring`.
        pub state: Keyword,
        pub succeeded_at: Option<Timestamp>,
        /// The size of the files in its last backup.
        pub bytes: u64,
        pub failure: Option<String>,
    }

    /// The backups in the repository, the oldest first.
    pub struct BackupList {
        pub snapshots: Vec<BackupInfo>,
    }

    /// One backup.
    pub struct BackupInfo {
        /// The id of restic's snapshot.
        pub id: String,
        /// `volume`, `dump` or `cluster`.
        pub kind: Keyword,
        pub name: String,
        /// The `taskId` of the volume that it was made of, if that still exists.
        pub task_id: Option<String>,
        /// The id and the epoch of the cluster that has made it, if that is neither this one nor one that it was restored from.
        pub other_cluster: Option<String>,
        pub at: Timestamp,
        /// The date that it got from a clock that was ahead. `at` is then the latest time at which it can have been made.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub misdated: Option<Timestamp>,
        pub bytes: u64,
    }

    /// How well the data is backed up.
    pub struct BackupSummary {
        pub enabled: bool,
        /// The oldest of the last successes of all that is backed up.
        pub succeeded_at: Option<Timestamp>,
        /// Number of volumes and other places with data that have no backup.
        pub unprotected: usize,
        /// The first few of them.
        pub unprotected_names: Vec<String>,
    }
}
