//! What is not well with the mirror of a volume.

use base::time::Timestamp;
use state::VolumeRefusal;

use super::after;

/// The reason of a mirror's problem. `failure` is in the words of an agent.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum MirrorProblem {
    #[error("it has no mirror, which needs a second machine; both must run version 0.5 or later")]
    NoAgent,
    #[error("its mirror cannot be updated: {failure}{}", after(". The last snapshot is of ", .taken_at))]
    Failed { failure: String, taken_at: Option<Timestamp> },
    #[error("its mirror is behind: the last snapshot is of {0}")]
    Old(Timestamp),
    #[error("it would not fail over automatically. {0}")]
    NotAutomatic(VolumeRefusal),
    #[error("its machine is not responding. It fails over to {host} once the leases of its tasks are over")]
    AwaitsLease { host: String },
    #[error(
        "its machine is not responding. `clusterctl volumes failover {volume}` switches to the mirror on {host}, without the writes \
         since {taken_at}{}", after(". It does not fail over automatically: ", .obstacle)
    )]
    Offered { host: String, taken_at: Timestamp, volume: String, obstacle: Option<VolumeRefusal> },
    #[error("it failed over at {at}. Writes between {from} and then may exist only on its former machine")]
    FailedOver { from: Timestamp, at: Timestamp },
}
