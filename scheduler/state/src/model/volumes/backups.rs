//! Scheduled backups: their settings, the steps that wait, and the last result of each. The list of backups is in the repository.

use std::collections::{BTreeMap, BTreeSet};

use base::ids::AgentId;
use base::time::Timestamp;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use spec::backups::{BackupSubject, Retention};

use crate::model::stored_map::stored_map;

/// The backups of a cluster that has a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backups {
    /// Where and when they are made.
    pub settings: BackupSettings,
    /// When the last scheduled round began, or the settings were changed.
    pub scheduled_at: Timestamp,
    /// The subjects that were ever requested and still exist.
    pub records: OrdMap<BackupSubject, BackupRecord>,
    /// Whether the next check reads all data. After damage it has to, since a sample may miss that.
    pub reads_all: bool,
    /// What is left to restore of a lost cluster.
    pub recovery: BackupRecovery,
    /// Whether the cluster is a copy of one that may still run. It only reads the repository.
    pub is_rehearsal: bool,
    /// When a round last began more than a day late, as it does after a jump of the clock.
    pub late_round_at: Option<Timestamp>,
    /// When the cluster's time was last set back, if backups had been made meanwhile.
    pub time_repaired_at: Option<Timestamp>,
    /// When backups from the future were last found, and by how many milliseconds the latest was ahead.
    pub misdated: Option<(Timestamp, u64)>,
    /// The time of the last backup of each volume that is gone, by the id of the shared volume, the app or the job.
    pub of_removed: OrdMap<String, Timestamp>,
}

base::tagged_fields!(Backups {
    1 settings;
    2 scheduled_at;
    3 records via stored_map = OrdMap::new();
    4 reads_all = false;
    5 recovery = BackupRecovery::default();
    6 is_rehearsal = false;
    7 late_round_at = None;
    8 time_repaired_at = None;
    9 misdated = None;
    10 of_removed via stored_map = OrdMap::new();
});

/// What `clusterctl backups enable` sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupSettings {
    /// The bucket or directory.
    pub location: String,
    /// The id of the repository there.
    pub repository: String,
    /// The credentials, encrypted with the cluster key.
    pub sealed: Vec<u8>,
    /// A cron expression, in UTC.
    pub schedule: String,
    /// How many backups are kept.
    pub retention: Retention,
    /// How long a snapshot may freeze tasks.
    pub pause_millis_max: u64,
    /// Whether the directory is on the file system of an agent's volumes.
    pub is_same_disk: bool,
    /// Whether nothing is written to the repository any more. Its backups can still be listed and restored. Since level 20.
    pub is_off: bool,
}

base::tagged_fields!(BackupSettings {
    1 location;
    2 repository;
    3 sealed;
    4 schedule;
    5 retention;
    6 pause_millis_max;
    7 is_same_disk = false;
    8 is_off = false;
});

/// How one subject has fared.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupRecord {
    /// Requests that no attempt has served. An attempt serves only those from before its start.
    pub requests: u32,
    /// When the last successful attempt began.
    pub succeeded_at: Option<Timestamp>,
    /// The size of what it has saved.
    pub bytes: u64,
    /// When the last attempt ended.
    pub attempted_at: Timestamp,
    /// Why it has failed.
    pub failure: Option<String>,
    /// Failures since the last request.
    pub failures: u32,
    /// When a backup began that was much smaller than the one before, and the size of that one. Cleared when the size is back.
    pub shrunk: Option<(Timestamp, u64)>,
}

base::tagged_fields!(BackupRecord {
    1 requests = 0;
    2 succeeded_at = None;
    3 bytes = 0;
    4 attempted_at;
    5 failure = None;
    6 failures = 0;
    7 shrunk = None;
});

/// The progress of a lost cluster's restore. Its volumes stay claimed on the lost agents until their data is back, so tasks wait.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupRecovery {
    /// The agents of the lost cluster that are not forgotten yet.
    pub agents: BTreeSet<AgentId>,
    /// The snapshot with the uploads, until these are restored. It may be [`Self::LATEST`].
    pub uploads: Option<String>,
    /// A time in the repository after which backups are ignored.
    pub until_millis: Option<u64>,
    /// Why the last attempts have failed.
    pub failures: BTreeMap<BackupSubject, String>,
}

impl BackupRecovery {
    /// Stands for the newest snapshot, when only some machines are lost, with every copy of an upload. Since level 19.
    pub const LATEST: &str = "latest";
}

base::tagged_fields!(BackupRecovery {
    1 agents = BTreeSet::new();
    2 uploads = None;
    3 until_millis = None;
    4 failures = BTreeMap::new();
});
base::serde_as_tagged_fields!(Backups, BackupSettings, BackupRecord, BackupRecovery);

/// One change of the backups.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum BackupCommand {
    /// Turns them on, or changes their settings. Another repository begins with a round.
    Enable(Box<BackupSettings>),
    /// Turns them off and forgets the repository. Since level 20, the leader sets [`BackupSettings::is_off`] instead.
    Disable,
    /// Begins a scheduled round.
    BeginRound,
    /// Asks for the backups of an app, a job, a shared volume or a group, as far as the client's token covers them.
    Run { name: String },
    /// Asks for a check of the repository.
    Check { reads_all: bool },
    /// Records an attempt that has served so many requests.
    Finish { repository: String, subject: BackupSubject, served: u32, result: BackupResult },
    /// Records the progress of a restore.
    SetRecovery(Box<BackupRecovery>),
    /// Records that the repository had backups which were dated up to so far in the future.
    NoteMisdated { ahead_millis: u64 },
    /// Records that a volume without a backup of its own was filled from that of an earlier one with its name.
    Inherit { volume: spec::task::volumes::VolumeKey, at: Timestamp, bytes: u64 },
}

/// How an attempt has ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields say what they are")]
pub enum BackupResult {
    Succeeded { began_at: Timestamp, bytes: u64 },
    Failed { reason: String, is_damage: bool },
}
