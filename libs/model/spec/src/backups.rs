//! What masters, agents and clients share about off-site backups: their target, their subjects, and the retention rule.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use base::ids::{AppId, GroupId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::task::volumes::VolumeKey;

/// The file in the backup of a dump.
pub const DUMP_FILE: &str = "dump";
/// The file in the backup of a cluster that has its state, as `clusterctl backup` writes it.
pub const STATE_FILE: &str = "cluster.gantry";
/// The file beside it with the cluster's keys. It is encrypted once more, since agents can read the repository.
pub const KEYS_FILE: &str = "keys";

/// A bucket or a directory, with its credentials.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTarget {
    /// As restic writes it: `s3:https://HOST/BUCKET/PREFIX`, or an absolute path.
    pub location: String,
    /// The region of a bucket; empty for the default.
    pub region: String,
    /// Empty for a directory.
    pub access_key_id: String,
    /// Empty for a directory.
    pub secret_access_key: String,
    /// The repository's master key, which its password unlocks; empty before that.
    pub key: String,
    /// Certificates in PEM format that are trusted besides the machine's.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ca_certificates: String,
}

impl fmt::Debug for BackupTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

/// A step of a round of backups, in the order in which they run. The first three write a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum BackupSubject {
    /// The volumes with this key.
    Volume(VolumeKey),
    /// The output of the app's `backupDump`.
    Dump(AppId),
    /// The state, the keys and the uploads.
    Cluster,
    /// Verifies the repository.
    Check,
    /// Applies the retention rule.
    Prune,
}

impl BackupSubject {
    /// Returns the word for its kind.
    pub fn kind(&self) -> &'static str {
        self.into()
    }

    /// Returns the id of the app, the job or the shared volume; `/` for the whole cluster.
    pub fn name(&self) -> &str {
        match self {
            Self::Volume(key) => key.owner_id(),
            Self::Dump(app) => app.as_str(),
            Self::Cluster | Self::Check | Self::Prune => "/",
        }
    }

    /// Whether it belongs to a group. A shared volume that is named like the group belongs to the one above.
    pub fn is_in(&self, group: &GroupId) -> bool {
        match self {
            Self::Volume(key) => key.is_in(group) && key.shared_id() != Some(group.as_str()),
            _ => group.contains(self.name()),
        }
    }
}

/// A backup in a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSnapshot {
    /// The id that restic shows.
    pub id: String,
    /// What it contains.
    pub subject: BackupSubject,
    /// The cluster that has written it, and its epoch: `ID.EPOCH`.
    pub origin: String,
    /// It has every write from before this time.
    pub at: Timestamp,
    /// The size of its files.
    pub bytes: u64,
    /// When it was saved, by the clock of the agent.
    #[serde(default)]
    pub saved_at: Option<Timestamp>,
    /// The date that it got from a clock that was ahead, if `at` has been corrected.
    #[serde(default)]
    pub misdated: Option<Timestamp>,
}

impl BackupSnapshot {
    /// Whether the cluster of this origin has made it, in that epoch or an earlier one. A later one is a copy of the cluster.
    pub fn is_of_cluster(&self, origin: &str) -> bool {
        let [made, own] = [self.origin.as_str(), origin].map(|origin| {
            origin.rsplit_once('.').map_or((origin, None), |(id, epoch)| (id, epoch.parse::<u64>().ok()))
        });
        made.0 == own.0 && made.1 <= own.1
    }
}

/// How long it may take people to notice that data is gone. Frequent backups displace none for so long.
pub const RECENT_SECONDS: u64 = 2 * 86_400;

/// Whether a backup is so much smaller than the one before that data may have been lost. Tiny volumes vary too much to tell.
pub fn has_shrunk(bytes_before: u64, bytes: u64) -> bool {
    bytes_before >= 64 * 1024 && bytes < bytes_before / 2
}

/// How many backups of each subject are kept: the latest ones, and the last of each day, week and month that has any. Unless
/// `daily` is 0, so are all [recent](RECENT_SECONDS) ones, and for `daily` days each whose successor [has shrunk](has_shrunk).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the type describes them")]
pub struct Retention {
    pub last: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

impl Default for Retention {
    fn default() -> Self {
        Self { last: 3, daily: 7, weekly: 4, monthly: 6 }
    }
}

impl Retention {
    /// Returns the ids of the snapshots that `origin` may delete. Only its own later backups of the same subject displace one, so
    /// neither time, nor a new cluster, nor a new volume of the same name does. One whose date was wrong neither displaces another
    /// nor is displaced, since its age is only estimated.
    pub fn expired(self, snapshots: &[BackupSnapshot], origin: &str) -> Vec<String> {
        let mut series: BTreeMap<&BackupSubject, Vec<&BackupSnapshot>> = BTreeMap::new();
        for snapshot in
            snapshots.iter().filter(|snapshot| snapshot.origin == origin && snapshot.misdated.is_none())
        {
            series.entry(&snapshot.subject).or_default().push(snapshot);
        }
        let mut expired = Vec::new();
        for mut snapshots in series.into_values() {
            snapshots.sort_by_key(|snapshot| Reverse(snapshot.at));
            let mut rules = [self.last.max(1), self.daily, self.weekly, self.monthly]
                .map(|count| (count, BTreeSet::new()));
            let (newest, mut successor) = (snapshots[0].at, snapshots[0]);
            for snapshot in snapshots {
                let mut is_kept = self.daily > 0 && snapshot.at.plus_seconds(RECENT_SECONDS) > newest
                    || has_shrunk(snapshot.bytes, successor.bytes)
                        && successor.at.plus_seconds(u64::from(self.daily) * 86_400) > newest;
                successor = snapshot;
                for ((count, seen), period) in rules.iter_mut().zip(periods(snapshot.at)) {
                    is_kept |= seen.len() < *count as usize && seen.insert(period);
                }
                expired.extend((!is_kept).then(|| snapshot.id.clone()));
            }
        }
        expired
    }
}

/// Numbers the instant, the day, the week and the month of a time, in UTC.
fn periods(at: Timestamp) -> [u64; 4] {
    let day = at.millis() / 86_400_000;
    let date = jiff::tz::TimeZone::UTC.to_datetime(at.to_jiff().unwrap_or_default());
    // 1970 began on a Thursday.
    [at.millis(), day, (day + 3) / 7, date.year() as u64 * 12 + date.month() as u64]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hourly_backups_displace_none_for_two_days_and_the_last_before_a_wipe_for_a_week() {
        let hourly = |hour: u64| BackupSnapshot {
            id: hour.to_string(),
            subject: BackupSubject::Cluster,
            origin: "own".into(),
            at: Timestamp::default().plus_seconds(hour * 3600),
            bytes: if hour < 2 { 1 << 20 } else { 0 },
            saved_at: None,
            misdated: None,
        };
        for (hours, expected) in
            [(47, [true, true]), (48, [false, true]), (169, [false, true]), (170, [false, false])]
        {
            let expired = Retention::default().expired(&Vec::from_iter((0..=hours).map(hourly)), "own");
            assert_eq!(["0", "1"].map(|id| !expired.contains(&id.to_owned())), expected, "after {hours} h");
        }
    }
}
