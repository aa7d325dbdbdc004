//! Top-level groups that are removed after a while, with all their data.
//!
//! No wall clock decides that. An expiry is a number of seconds, which leaders count down by their monotonic clocks. Time without a
//! leader does not count, so a group may be removed late, but never early.

use base::ids::{DeploymentId, GroupId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::model::{Command, GroupCommand, State};

/// Time after which a leader records what it has counted. A change of the leader loses at most this much.
const COUNT_SECONDS: u32 = 300;

/// How long a group is to stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifetime {
    /// Until someone removes it.
    Unlimited,
    /// For this time from now.
    Seconds(u32),
}

/// The time that a group has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupExpiry {
    /// When the group began to expire.
    pub since: Timestamp,
    /// The change that has last set the time.
    pub renewal: DeploymentId,
    /// The time left at `counted_at`.
    pub seconds: u32,
    /// Only to show when the time ends.
    pub counted_at: Timestamp,
    /// Whether no time is counted until the next renewal.
    pub is_paused: bool,
}

base::tagged_fields!(GroupExpiry {
    1 since;
    2 renewal;
    3 seconds;
    4 counted_at;
    5 is_paused = false;
});
base::serde_as_tagged_fields!(GroupExpiry);

impl GroupExpiry {
    /// Returns when the group is expected to be removed; `None` while the expiry is paused.
    pub fn ends_at(&self) -> Option<Timestamp> {
        (!self.is_paused).then(|| self.counted_at.plus_seconds(self.seconds.into()))
    }

    /// Returns the command that is due when a leader has seen this expiry unchanged for `elapsed` seconds.
    pub fn count_down(&self, group: &GroupId, elapsed: u64, removal: DeploymentId) -> Option<Command> {
        let seconds = self.seconds.min(COUNT_SECONDS);
        let command = GroupCommand::CountDown { group: group.clone(), seen: *self, seconds, removal };
        (!self.is_paused && elapsed >= seconds.into()).then_some(Command::Group(command))
    }
}

impl State {
    /// Pauses all expiries, as after a restore: they may have been renewed or lifted since the backup.
    pub fn pause_expiries(&mut self) {
        for (group, expiry) in self.expiries.clone() {
            self.expiries.insert(group, GroupExpiry { is_paused: true, ..expiry });
        }
    }
}
