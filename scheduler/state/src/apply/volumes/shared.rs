//! Creates shared volumes with the first task that mounts them, notes when they have data, and deletes them.

use std::sync::Arc;

use base::ids::{AgentId, AppId, InstanceId, TaskId};
use base::time::Timestamp;
use spec::primitives::resources::Resources;
use spec::task::volumes::VolumeKey;

use super::Disposal;
use crate::apply::ApplyContext;
use crate::model::{Task, VolumeClaim, VolumeCopies, VolumeRefusal};
use crate::past::OldRule;

/// Returns a path in the group of a volume, so that the tokens of that group see it.
fn owner_of(id: &str) -> Option<AppId> {
    AppId::parse(&format!("{}/volume", id.rsplit_once('/')?.0)).ok()
}

impl ApplyContext<'_> {
    /// Creates the missing shared volumes of a task that is about to be added, on its agent. Returns whether there were any.
    pub(in crate::apply) fn claim_shared_volumes(&mut self, task: &Task) -> bool {
        let mut ids = task.app.shared_volume_ids();
        ids.retain(|id| self.state.shared_claim(id).is_none());
        for id in &ids {
            let owner = owner_of(id).unwrap_or_else(|| task.app.id.clone());
            self.claim_shared_volume(id, owner, &task.agent, task.staged_at);
        }
        !ids.is_empty()
    }

    /// Creates a shared volume before any task mounts it.
    pub(in crate::apply) fn create_shared_volume(
        &mut self,
        key: &VolumeKey,
        agent: &AgentId,
    ) -> Result<(), VolumeRefusal> {
        let id = key.shared_id().ok_or(VolumeRefusal::NotShared)?;
        if !self.state.agents.contains_key(agent) {
            return Err(VolumeRefusal::AgentLost(agent.to_string()));
        }
        if self.state.shared_claim(id).is_none() {
            self.claim_shared_volume(id, owner_of(id).ok_or(VolumeRefusal::NoVolume)?, agent, self.state.now);
        }
        Ok(())
    }

    fn claim_shared_volume(&mut self, id: &str, owner: AppId, agent: &AgentId, used_at: Timestamp) {
        let instance = InstanceId { owner: owner.into(), uuid: self.ids.generate() };
        // An agent that still deletes an earlier volume of this name leaves the new one alone.
        let key = VolumeKey { member: instance.uuid.to_string(), ..VolumeKey::first_of_shared(id) };
        self.state.insert_claim(VolumeClaim {
            task: TaskId { instance, incarnation: 1 },
            agent: agent.clone(),
            reserved: Resources::default(),
            has_data: false,
            used_at,
            is_released: false,
            keeps_data: false,
            index: 0,
            job_key: Some(Arc::new(key)),
            copies: VolumeCopies { mirror: self.state.default_mirror(id), ..VolumeCopies::default() },
        });
    }

    /// Notes that a task has run with its shared volumes.
    pub(in crate::apply) fn use_shared_volumes(&mut self, task: &Task) {
        for claim in self.mounted_claims(task).into_iter().filter(|claim| !claim.has_data) {
            self.replace_claim(VolumeClaim { has_data: true, ..claim });
        }
    }

    /// Follows the removal of a task. Volumes with which no task has run are given up, since another agent may do better.
    pub(super) fn leave_shared_volumes(&mut self, task: &Task, has_run: bool, is_gone: bool) {
        let may_have_run =
            (is_gone || task.is_unreachable()) && !self.state.follows(OldRule::UnconfirmedMeansEmpty);
        let claims = self.mounted_claims(task);
        for mut claim in claims.iter().cloned() {
            claim.has_data |= has_run;
            claim.copies.may_have_data |= may_have_run && !claim.has_data;
            let is_busy = claim.copies.transfer.is_some();
            claim.copies.stopped_incarnation.take_if(|_| !is_busy);
            if claim.copies.may_have_data || self.is_needed(&claim) {
                self.replace_claim(claim);
            } else {
                self.release_volumes(&claim.key(), Disposal::SetAside);
            }
        }
        if !has_run {
            claims.iter().for_each(|claim| self.release_doubtful_volumes(claim));
        }
    }

    fn is_needed(&self, claim: &VolumeClaim) -> bool {
        claim.has_data || claim.copies.transfer.is_some() || !self.state.tasks_with_volumes(claim).is_empty()
    }

    /// Gives up the volumes that only may have data, unless a connected one stays on the agent of `around`. If one went alone,
    /// the next task would find a part of what the lost one has written.
    pub(super) fn release_doubtful_volumes(&mut self, around: &VolumeClaim) {
        let connected = self.state.connected_volumes(around).into_iter();
        let current = connected.filter_map(|claim| self.state.volumes.get(&claim.key()));
        let beside = Vec::from_iter(current.filter(|claim| claim.agent == around.agent).cloned());
        if !beside.iter().any(|claim| self.is_needed(claim)) {
            for claim in beside.iter().filter(|claim| claim.copies.may_have_data) {
                self.release_volumes(&claim.key(), Disposal::SetAside);
            }
        }
    }

    /// Deletes a shared volume. Its agent does so once the last task with it has ended.
    pub(in crate::apply) fn delete_shared_volume(
        &mut self,
        claim: &VolumeClaim,
    ) -> Result<(), VolumeRefusal> {
        let id = claim.shared_id().ok_or(VolumeRefusal::NotShared)?;
        if let Some(transfer) = &claim.copies.transfer {
            return Err(VolumeRefusal::Busy(transfer.kind));
        }
        // Until a deployment is complete, an app may go back to the definition before.
        let user = self.state.apps.values().filter(|entry| !entry.is_removed).find(|entry| {
            [Some(&entry.app), entry.stable_definition()]
                .into_iter()
                .flatten()
                .any(|app| app.mounts_volume(id))
        });
        if let Some(entry) = user {
            return Err(VolumeRefusal::Mounted(entry.app.id.clone()));
        }
        self.release_volumes(&claim.key(), Disposal::Wipe);
        Ok(())
    }

    fn mounted_claims(&self, task: &Task) -> Vec<VolumeClaim> {
        let claims = self.state.shared_claims(&task.app).filter(|claim| claim.is_mounted_by(task));
        claims.map(|claim| VolumeClaim::clone(claim)).collect()
    }
}
