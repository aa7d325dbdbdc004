//! Checks the content of the model disks and of the repository.
//!
//! I42: no copy with writes that exist nowhere else is deleted, unless a person has named it. I55: tasks never write to two copies of
//! a volume at once. I56: a move loses no write, and a failover none from before its snapshot.

use std::collections::{BTreeMap, BTreeSet};

use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use spec::backups::{BackupSnapshot, BackupSubject};
use spec::task::volumes::VolumeKey;
use state::{State, VolumeClaim, VolumeCopy, VolumeTransferKind};

use super::{Checked, World, require};
use crate::agent::AgentMachine;
use crate::agent::copies::{ModelCopy, Writes};

/// What is known beyond the disks.
#[derive(Default)]
pub(super) struct Data {
    /// The backups of this cluster and of another one, the oldest first, with their content.
    pub(super) repository: Vec<(BackupSnapshot, Writes)>,
    /// The writes that a person has asked to delete, by the owner of their volume.
    pub(super) forgiven: BTreeMap<String, Writes>,
    /// The images that agents have pulled for a failover.
    pub(super) pulled: BTreeSet<(AgentId, AppId)>,
    /// The failovers that leaders have told people of.
    pub(super) announced: Vec<String>,
    /// The state at the last check.
    checked: State,
}

impl Data {
    pub(super) fn save(&mut self, volume: VolumeKey, origin: &str, at: Timestamp, writes: Writes) {
        let (id, subject) = (self.repository.len().to_string(), BackupSubject::Volume(volume));
        self.repository.push((
            BackupSnapshot {
                id,
                subject,
                origin: origin.to_owned(),
                at,
                bytes: 1,
                saved_at: None,
                misdated: None,
            },
            writes,
        ));
    }
}

impl World<'_> {
    pub(super) fn machine(&self, agent: &AgentId) -> Option<&AgentMachine> {
        self.cluster.machines.iter().find(|machine| machine.id() == Some(agent))
    }

    pub(super) fn machine_mut(&mut self, agent: &AgentId) -> Option<&mut AgentMachine> {
        self.cluster.machines.iter_mut().find(|machine| machine.id() == Some(agent))
    }

    pub(super) fn copy(&self, claim: &VolumeClaim, copy: &VolumeCopy) -> Option<&ModelCopy> {
        self.machine(&copy.agent)?.copies().get(&claim.directory(copy.number))
    }

    pub(super) fn primary(&self, claim: &VolumeClaim) -> Option<&ModelCopy> {
        self.copy(claim, &claim.current_copy()).filter(|copy| !copy.is_lost)
    }

    /// Lets the tasks write, and checks what has happened to the data since the last tick.
    pub(super) fn check_data(&mut self) -> Checked {
        let (now, state) = (self.now(), self.state());
        let before = std::mem::replace(&mut self.data.checked, state.clone());
        for (was, claim) in
            before.volumes.iter().filter_map(|(key, was)| Some((was, state.volumes.get(key)?)))
        {
            let kind = was.copies.transfer.as_ref().map(|transfer| transfer.kind);
            let (Some(old), Some(new)) = (self.primary(was), self.primary(claim)) else { continue };
            let promised_until = match kind.filter(|_| was.transfer_target() == Some(&claim.current_copy())) {
                Some(VolumeTransferKind::Move) => now,
                // The executor records the simulation's time there, since the clocks of masters may be wrong.
                Some(VolumeTransferKind::Failover) => {
                    was.copies.mirror.latest.as_ref().map_or(now, |latest| latest.sent_bytes)
                }
                _ => continue,
            };
            let lost =
                old.writes.iter().find(|write| write.0 <= promised_until && !new.writes.contains(write));
            require(lost.is_none(), "I56", || {
                format!("the {kind:?} of {} has lost the write {lost:?}", claim.key())
            })?;
        }
        let wiped = Vec::from_iter(self.cluster.machines.iter_mut().flat_map(AgentMachine::take_wiped));
        for copy in wiped.iter().filter(|copy| !copy.label.is_mirror && !copy.label.is_superseded) {
            self.data.forgiven.entry(owner_of(copy)).or_default().extend(&copy.writes);
        }
        wiped.iter().try_for_each(|copy| self.check_gone(copy))?;
        let mut writers = BTreeMap::new();
        for (task, copy) in self.cluster.machines.iter_mut().flat_map(|machine| machine.write_volumes(now)) {
            let Some((claim, _)) = state
                .volumes
                .get_prev(&copy)
                .filter(|(key, _)| key.owner == copy.owner && copy.member.starts_with(&key.member))
            else {
                continue;
            };
            let (other, theirs) = writers.entry(claim).or_insert((task.clone(), copy.clone()));
            require(*theirs == copy, "I55", || format!("{other} and {task} write to two copies of {claim}"))?;
        }
        Ok(())
    }

    /// Checks that the writes of a deleted copy are in other complete ones, or were to be deleted.
    pub(super) fn check_gone(&self, gone: &ModelCopy) -> Checked {
        let copies = self.cluster.machines.iter().flat_map(|machine| machine.copies().values());
        let others = copies.filter(|copy| owner_of(copy) == owner_of(gone) && !copy.label.is_incomplete);
        let kept =
            Vec::from_iter(others.map(|copy| &copy.writes).chain(self.data.forgiven.get(&owner_of(gone))));
        let lost = gone
            .writes
            .iter()
            .find(|write| !gone.label.is_incomplete && !kept.iter().any(|kept| kept.contains(write)));
        require(lost.is_none(), "I42", || {
            format!("{:?} is deleted with the only record of the write {lost:?}", gone.label)
        })
    }
}

fn owner_of(copy: &ModelCopy) -> String {
    copy.label.key.as_ref().map(|key| key.owner.clone()).unwrap_or_default()
}
