//! The one rule about starting empty: a service never does while a copy or a backup of its volume is known, unless a person has
//! named that volume.
//!
//! An instance waits for the data that its claim names, so it can start empty only once the claim is gone. `kill --wipe`,
//! `volumes remove` and the removal of an app name what they give up. The removal of a machine does not, whether it follows a
//! failure, a recovery of the masters or the restore of a lost cluster. So it asks [`State::empty_start`] about each volume: the REST
//! API before the first step, and `apply` again when the agent is forgotten.

use base::time::Timestamp;
use mutants::Mutant;
use spec::backups::BackupSubject;

use super::VolumeClaim;
use crate::model::{Presence, State, Task};

/// What it would mean to give up the copy that the tasks of a claim use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EmptyStart {
    /// It has no data, or a healthy majority of members fills it again.
    Harmless,
    /// Other members have data, but are no majority, so they may lack the last writes.
    FromMinority,
    /// Nothing else has its data.
    LastCopy,
    /// The data can be had elsewhere. Only a person who names the volume may go on without it.
    Needless(WayBack),
}

/// Where the data of a volume is, besides its own machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WayBack {
    /// In its mirror, whose machine may be away too.
    Mirror,
    /// In a copy that another machine has set aside.
    SetAside,
    /// In the backup from this time.
    Backup(Timestamp),
}

impl State {
    /// Judges the loss of the copy in use. Only the leader knows whether another machine `has_set_aside` a copy, and which tasks are
    /// gone without the state knowing yet.
    pub fn empty_start(
        &self,
        claim: &VolumeClaim,
        has_set_aside: bool,
        is_gone: impl Fn(&Task) -> bool,
    ) -> EmptyStart {
        if claim.is_released || !self.has_written(claim) || self.can_be_rebuilt(claim, is_gone) {
            return EmptyStart::Harmless;
        }
        if !self.surviving_members(claim).is_empty() {
            return EmptyStart::FromMinority;
        }
        if claim.copies.mirror.complete_copy().is_some_and(|copy| copy.agent != claim.agent) {
            return EmptyStart::Needless(WayBack::Mirror);
        }

        let record = self.backups.as_ref().map(|backups| backups.record(&BackupSubject::Volume(claim.key())));
        if let Some(at) = record.and_then(|record| record.succeeded_at)
            && !mutants::is_enabled(Mutant::ForgetBackedUp)
        {
            return EmptyStart::Needless(WayBack::Backup(at));
        }
        if has_set_aside { EmptyStart::Needless(WayBack::SetAside) } else { EmptyStart::LastCopy }
    }

    /// Returns the claims of the other members of its app that have data on a machine which is not lost.
    pub fn surviving_members<'a>(&'a self, claim: &VolumeClaim) -> Vec<&'a VolumeClaim> {
        let Some(entry) = self.app_of(&claim.task).filter(|entry| entry.app.members) else {
            return Vec::new();
        };
        if claim.job_key.is_some() {
            return Vec::new();
        }

        let survives = |other: &&VolumeClaim| {
            let is_present =
                self.agents.get(&other.agent).is_some_and(|agent| agent.presence != Presence::Lost);
            // The data of a member that the app no longer has is outdated. A suspended app has all of them.
            let is_wanted = entry.app.instances == 0 || other.index < entry.app.instances;
            other.agent != claim.agent
                && is_present
                && is_wanted
                && !other.is_released
                && self.has_written(other)
        };
        self.volume_claims(&entry.app.id).map(AsRef::as_ref).filter(survives).collect()
    }
}
