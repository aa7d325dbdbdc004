//! Mirrors: copies of volumes on another agent, each equal to its source at one past instant.
//!
//! A failover is a transfer whose target is the mirror. Like any other, it switches only when the state has no task with the
//! volumes. A task on a silent agent leaves the state when its lease is over, or when a person says that its machine is off. One that
//! is given up in another way may still run, and the claim remembers that.
//!
//! Only a later snapshot or a person clears that mark. An agent with a dead disk carries out kills before it has saved their
//! fence, so its tasks end by ordinary reports.

use base::ids::{AgentId, AppId, TaskId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::app::MirrorPolicy;
use spec::task::volumes::VolumeKey;

use super::VolumeClaim;
use crate::limits::FORMER_VOLUME_COPIES_MAX;
use crate::model::{FormerCopy, VolumeCopy};

/// What a claim records about its mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mirror {
    /// What a person has asked for. It overrides the field of an app.
    pub setting: Option<MirrorSetting>,
    /// The copy to which snapshots go.
    pub target: Option<VolumeCopy>,
    /// The last complete snapshot. It is in an earlier target until the current one has its first.
    pub latest: Option<MirrorSnapshot>,
    /// Why the last snapshot has failed.
    pub failure: Option<String>,
    /// When a task without a lease was given up, unless its agent has been heard since.
    pub stray_since: Option<Timestamp>,
    /// The writes that the last failover has left behind: from its snapshot to its switch.
    pub lost_period: Option<[Timestamp; 2]>,
    /// What an app had asked for until it was rolled back. It holds until an app asks again, or a person ends the mirror.
    pub kept_policy: Option<MirrorPolicy>,
    /// Whether `latest` is from before a recovery of the masters, which may have forgotten a failover to it.
    pub is_doubted: bool,
}

base::tagged_fields!(Mirror {
    1 setting = None;
    2 target = None;
    3 latest = None;
    4 failure = None;
    5 stray_since = None;
    6 lost_period = None;
    7 kept_policy = None;
    8 is_doubted = false;
});
base::serde_as_tagged_fields!(Mirror);

/// The options of `clusterctl volumes mirror`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorSetting {
    /// How the mirror is kept up to date.
    pub policy: MirrorPolicy,
    /// The agent that is preferred for it.
    pub to: Option<AgentId>,
}

/// A snapshot that is durable in a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorSnapshot {
    /// The mirror.
    pub copy: VolumeCopy,
    /// Not later than its instant.
    pub taken_at: Timestamp,
    /// The bytes that were sent for it.
    pub sent_bytes: u64,
    /// For how long the tasks were frozen.
    pub pause_millis: u64,
}

/// A change of the mirrors of a [`Volume`](crate::Volume).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorStep {
    /// Asks for mirrors.
    Enable(MirrorSetting),
    /// Sets them aside, unless an app asks for them.
    Disable,
    /// Has further snapshots go to this copy.
    Assign(VolumeCopy),
    /// Records a snapshot of these volumes.
    Record(Vec<VolumeKey>, MirrorSnapshot),
    /// Records why a snapshot has failed.
    Fail(String),
    /// Begins a failover, and holds the volumes.
    FailOver(FailoverGround),
    /// Sets what new volumes at or below this path begin with, in place of earlier settings there.
    SetDefault(String, Option<MirrorSetting>),
}

/// Who has decided on a failover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailoverGround {
    /// The leader, by the field `failover`.
    Policy,
    /// A person.
    Request,
    /// A person who vouches that these tasks have ended, and all that were given up before.
    MachineOff(Vec<TaskId>),
}

/// Why volumes get no mirror, or cannot fail over.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say what they are")]
pub enum MirrorRefusal {
    #[error("{0} has no complete mirror")]
    NoSnapshot(String),
    #[error("{0} has the field `mirror` or `failover` (`x-mirror`, `x-failover`): remove it there")]
    InDefinition(AppId),
    #[error(
        "A task without a lease may still run on {0}. Make sure that this machine is off, and add `--machine-is-off`"
    )]
    MayStillRun(String),
    #[error("{0} mounts the volumes without the field `failover`, so its tasks have no lease")]
    NoLease(AppId),
    #[error("No app with the field `failover` is to run there")]
    NotWanted,
    #[error("The mirror is older than `maxAgeSeconds`, which is {0}")]
    TooOld(u32),
    #[error("An earlier switch to the mirror has failed")]
    Attempted,
    #[error("The masters were recovered since the last snapshot")]
    Doubted,
    #[error(
        "{0} groups and volumes have a setting for their mirrors already. One for a group that contains them replaces theirs"
    )]
    TooManyDefaults(usize),
}

impl Mirror {
    /// Returns its copies: two while it is rebuilt elsewhere.
    pub fn copies(&self) -> impl Iterator<Item = &VolumeCopy> {
        let complete = self.complete_copy();
        complete.into_iter().chain(self.target.iter().filter(move |target| Some(*target) != complete))
    }

    /// Returns the copy that has the last snapshot.
    pub fn complete_copy(&self) -> Option<&VolumeCopy> {
        self.latest.as_ref().map(|latest| &latest.copy)
    }
}

impl VolumeClaim {
    /// Whether the transfer in progress ends with a switch to the mirror.
    pub fn switches_to_mirror(&self) -> bool {
        self.transfer_target().is_some_and(|target| self.copies.mirror.complete_copy() == Some(target))
    }

    /// Whether a copy may become the target of snapshots. No key has two lives.
    pub fn can_mirror_to(&self, copy: &VolumeCopy) -> bool {
        let former = self.copies.former.iter().map(|former| &former.copy);
        let is_new = self.other_copies().chain(former).all(|other| other.number != copy.number);
        self.copies.mirror.target.as_ref() == Some(copy)
            || is_new && copy.agent != self.agent && ![0, self.copies.number].contains(&copy.number)
    }

    /// Changes the mirror. A copy that it no longer names expires as the source of a move does, unless snapshots fail: then the
    /// volume may have lost its data.
    pub(crate) fn change_mirror(&mut self, now: Timestamp, change: impl FnOnce(&mut Mirror)) {
        let before = self.copies.mirror.clone();
        change(&mut self.copies.mirror);
        let mirror = &mut self.copies.mirror;
        mirror.is_doubted &= mirror.complete_copy() == before.complete_copy();
        let left = before.copies().filter(|copy| mirror.copies().all(|kept| kept != *copy));
        let former = &mut self.copies.former;
        former.extend(left.map(|copy| FormerCopy {
            copy: copy.clone(),
            left_at: before.latest.as_ref().map_or(now, |latest| latest.taken_at),
            is_replaced: mirror.failure.is_none() && !before.is_doubted,
        }));
        former.drain(..former.len().saturating_sub(FORMER_VOLUME_COPIES_MAX));
    }

    /// Sets the mirror aside. If one is still wanted, the leader begins another.
    pub(crate) fn leave_mirror(&mut self, now: Timestamp) {
        self.change_mirror(now, |mirror| (mirror.target, mirror.latest) = Default::default());
        self.copies.mirror.failure = None;
    }
}
