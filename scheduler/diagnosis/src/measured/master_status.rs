//! What is known of each master: its role, whether it answers, and how well its disk is.

use std::time::Duration;

use base::ids::MasterId;
use base::limits::CLOCK_DIFFERENCE_SECONDS_MAX;
use disk_space::{DISK_HEADROOM, DiskPressure, DiskSpace};
use serde::{Deserialize, Serialize};
use state::MasterInfo;

/// The status of one master, for `GET /v2/masters` and for membership decisions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterStatus {
    /// The id of the master.
    pub id: MasterId,
    /// Name and addresses; absent between joining the group and the first record in the state.
    pub info: Option<MasterInfo>,
    /// The role of the master in the replicated group.
    pub role: MasterRole,
    /// Whether the master leads.
    pub leader: bool,
    /// Whether the leader has heard from the master lately; `None` when the queried master does not lead.
    pub reachable: Option<bool>,
    /// Whether the leader does not reach the master because a master of another cluster answers at its address.
    #[serde(default)]
    pub is_of_other_cluster: bool,
    /// Whether the master has said that it does not reach the REST API of the leader.
    #[serde(default)]
    pub cannot_proxy: bool,
    /// By how much the clock of its machine is ahead of the cluster's time; `None` if it has not said so lately.
    #[serde(default)]
    pub clock_offset_millis: Option<i64>,
    /// Log entries that the master lacks; `None` when the queried master does not lead.
    pub behind: Option<u64>,
    /// The space of its disk when it last answered, also if it has ended since.
    pub disk: Option<DiskSpace>,
    /// How long its disk takes for a commit at present; `None` if it has not said so lately, or writes little.
    pub commit_time: Option<Duration>,
    /// Commit times of the log's disk and longest busy times of the log's thread; only known of the queried
    /// master itself.
    #[serde(skip)]
    pub log_stats: Option<LogStats>,
}

/// How a master's log has worked since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Number of commits.
    pub commits: u64,
    /// Duration of these commits together.
    pub commit_time: Duration,
    /// Number of snapshots that were begun.
    pub snapshots: u64,
    /// The longest time for which a snapshot kept the log's thread busy.
    pub longest_snapshot_step: Duration,
    /// The longest iteration of the log's thread while a snapshot was being written.
    pub longest_during_snapshot: Duration,
    /// The longest iteration at other times.
    pub longest: Duration,
}

impl MasterStatus {
    /// Returns the name of the master, or its id before the state has a record of it.
    pub fn name(&self) -> String {
        self.info.as_ref().map_or_else(|| self.id.to_string(), |info| info.name.clone())
    }

    /// Returns why the leader does not reach the master, if that is known, and what to do.
    pub fn no_answer(&self) -> Option<&'static str> {
        self.is_of_other_cluster.then_some(
            "this master belongs to another cluster. If it bootstrapped that one after losing its disk: stop it, write \
             `join` (with TLS `token`, too) in place of `bootstrap` into its settings, empty its data directory, and start \
             it again",
        )
    }
}

/// The role of a master in the replicated group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum MasterRole {
    /// The master votes.
    Voter,
    /// The master receives the log, and votes once it has caught up.
    Learner,
    /// The master is being removed, or is not a member yet.
    Outside,
}

impl MasterRole {
    /// Returns the word that the API, the pages and the metrics show.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// Returns by how many milliseconds the cluster's time is ahead of most of the masters' clocks, if that is more than is tolerated.
pub fn time_ahead_millis(masters: &[MasterStatus]) -> Option<u64> {
    let mut offsets: Vec<i64> = masters.iter().filter_map(|master| master.clock_offset_millis).collect();
    offsets.sort();
    let ahead = u64::try_from(offsets.get(offsets.len() / 2)?.saturating_neg()).ok()?;
    (ahead > CLOCK_DIFFERENCE_SECONDS_MAX * 1000).then_some(ahead)
}

/// Whether a disk has so little space that a master should not depend on it.
pub fn is_full(disk: &DiskSpace) -> bool {
    disk.pressure(DISK_HEADROOM, false) == DiskPressure::Critical
}

/// Returns what is wrong with the disk of a master. It begins with twice the space at which nothing is added any more, so
/// that there is time to make room.
pub fn shortage(disk: &DiskSpace) -> Option<String> {
    let is_short = disk.pressure(DISK_HEADROOM, true) == DiskPressure::Critical;
    is_short.then(|| format!("its disk is nearly full: {disk} available"))
}

/// Time for a commit from which a disk is slow. Disks that are merely busy stay well below.
const SLOW_COMMIT: Duration = Duration::from_millis(100);

/// Time without an answer after which a disk hangs. The other masters hold an election when they have heard nothing of the leader
/// for 0.4 to 0.8 s (`RaftOptions::new`), so by then another one leads if it can.
pub const HANGS_AFTER: Duration = Duration::from_secs(2);

/// Whether a disk that takes this long for a commit is too slow for a leader.
pub fn is_slow(commit_time: Duration) -> bool {
    commit_time >= SLOW_COMMIT
}

/// Returns what is wrong with a disk that takes this long for a commit.
pub fn slowness(commit_time: Duration) -> Option<String> {
    if commit_time >= HANGS_AFTER {
        return Some(format!("its disk hangs: {} s or more for a commit", commit_time.as_secs()));
    }
    is_slow(commit_time).then(|| format!("its disk is slow: {} ms for a commit", commit_time.as_millis()))
}
