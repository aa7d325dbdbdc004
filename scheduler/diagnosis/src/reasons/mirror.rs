//! What is not well with the mirror of a volume.

use base::time::Timestamp;
use spec::wire::volume_copies::{SnapshotLimit, SnapshotStrain};
use state::{Volume, VolumeRefusal};

use super::{Recovery, after};

/// The reason of a mirror's problem. `failure` is in the words of an agent.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum MirrorProblem {
    #[error("it has no mirror, which needs a second machine")]
    NoAgent,
    #[error("its mirror cannot be updated: {failure}{}", after(". The last snapshot is of ", .taken_at))]
    Failed { failure: String, taken_at: Option<Timestamp> },
    #[error("its mirror is behind: the last snapshot is of {0}")]
    Old(Timestamp),
    #[error("it would not fail over automatically. {0}")]
    NotAutomatic(VolumeRefusal),
    #[error("its machine is not responding. It fails over to {host} by itself, and is {back}")]
    AwaitsLease { host: String, back: ExpectedBack },
    #[error(
        "its machine is not responding. `clusterctl volumes failover {}` switches to the mirror on {}, without the writes \
         since {}{}", .recovery.short_id(), .recovery.host, .recovery.at, after(". It does not fail over automatically: ", .obstacle)
    )]
    Offered { recovery: Recovery, obstacle: Option<VolumeRefusal> },
    #[error("its machine is not responding. If it is gone, switch it off. Then {recovery}{}", after(". It does not fail over automatically: ", .obstacle))]
    Stranded { recovery: Recovery, obstacle: Option<VolumeRefusal> },
    #[error("the disk of its machine is dead. If you cannot repair it, switch the machine off. Then {recovery}{}", after(". It does not fail over automatically: ", .obstacle))]
    DeadDisk { recovery: Recovery, obstacle: Option<VolumeRefusal> },
    #[error(
        "it fails over once its tasks on {host} have stopped. If they don't, switch that machine off. Then {recovery}"
    )]
    AwaitsStop { host: String, recovery: Recovery },
    #[error(
        "it has `failover`, but the cluster has only one master. Its tasks stop whenever that master is away for longer than their \
         lease, and nothing fails over without it: add two masters"
    )]
    SingleMaster,
    #[error("its data is missing on its machine. If you cannot mount its disk again, {0}")]
    Missing(Recovery),
    #[error(
        "it failed over at {at}. Writes between {from} and the failover may exist only on its former machine. To get at them, start that \
         again: `clusterctl volumes` then lists its copy"
    )]
    FailedOver { from: Timestamp, at: Timestamp },
    #[error("{host}, which has its mirror, cannot pull an image that a failover needs: {failure}")]
    NoImage { host: String, failure: String },
    #[error("{}", strain_text(*.0))]
    Strained(SnapshotStrain),
}

impl MirrorProblem {
    /// Returns the way on that it names.
    pub fn recovery(&self) -> Option<&Recovery> {
        match self {
            Self::Offered { recovery, .. }
            | Self::Stranded { recovery, .. }
            | Self::DeadDisk { recovery, .. }
            | Self::AwaitsStop { recovery, .. }
            | Self::Missing(recovery) => Some(recovery),
            _ => None,
        }
    }
}

/// When the tasks of a volume that fails over automatically are expected to start at its mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExpectedBack {
    #[error("back in about {0} s")]
    InSeconds(u64),
    /// After a power cut, the leader gives the machine time to boot.
    #[error("back in a moment, or three minutes after the masters have started")]
    Soon,
}

impl ExpectedBack {
    /// What the leader adds to a lease, and what the switch and the start of a task take.
    const MARGIN_SECONDS: u64 = 5;

    pub(crate) fn of(set: &Volume<'_>, silent_seconds: u64) -> Self {
        let stop_millis =
            set.tasks().filter_map(|task| task.app.stop_after_millis()).max().unwrap_or_default();
        let grace_seconds =
            set.tasks().map(|task| task.app.lease_grace_millis() / 1000).max().unwrap_or_default();
        match (stop_millis / 1000 + grace_seconds + Self::MARGIN_SECONDS).saturating_sub(silent_seconds) {
            0 => Self::Soon,
            seconds => Self::InSeconds(seconds.next_multiple_of(5)),
        }
    }
}

fn strain_text(strain: SnapshotStrain) -> String {
    let (taken, remedy) = match strain.limit {
        SnapshotLimit::Pause { millis, millis_max } => (
            format!("has paused its tasks for {millis} of at most {millis_max} ms"),
            if strain.is_backup {
                "Raise the backups' `--max-pause`"
            } else {
                "Raise the mirror's `--max-pause`"
            },
        ),
        SnapshotLimit::Space { bytes, free_bytes } => (
            format!("has needed {} of the {} MiB that its disk has free", bytes >> 20, free_bytes >> 20),
            "Free some space",
        ),
    };
    format!(
        "the last snapshot for its {} {taken}, and fails if its changing files grow much more. {remedy}, or put the agent's data \
         directory on XFS or btrfs",
        if strain.is_backup { "backup" } else { "mirror" }
    )
}
