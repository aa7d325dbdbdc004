//! Claims the persistent volumes of tasks, and releases them. The modules change their replicas.

pub(super) mod backups;
pub(super) mod external_volumes;
mod host_paths;
mod mirrors;
pub(super) mod resident;
mod shared;
pub(super) mod store;
mod transfers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use base::ids::{AgentId, AppId, JobId};
use imbl::OrdMap;
use mutants::Mutant;
use spec::app::App;
use spec::task::volumes::VolumeKey;
use spec::wire::TaskState;

use super::ApplyContext;
use super::tasks::task_endings::Ending;
use crate::model::{AppEntry, Outcome, Presence, ReplicaRole, State, Task, VolumeClaim, VolumeCopies};
use crate::past::OldRule;

/// The volumes with which the placements of one command can still start tasks of an app. Finding them reads all claims of
/// the app.
pub(super) struct FreeClaims {
    /// The claims whose instances have no task, by agent, in the order in which they are used.
    idle: BTreeMap<AgentId, VecDeque<Arc<VolumeClaim>>>,
    /// Number of claims in `idle`.
    idle_count: u32,
    /// Number of further instances that may get volumes.
    pub(super) new_max: u32,
}

impl FreeClaims {
    pub(super) fn of(state: &State, entry: &AppEntry) -> Self {
        let new_max = state.new_claims_max(entry);
        let mut claims = Self { idle: BTreeMap::new(), idle_count: 0, new_max };
        let mut idle = state.idle_claims(&entry.app.id);
        if idle.iter().any(|claim| claim.is_held()) {
            // Volumes that are left from scaling down must not stand in for the held ones.
            idle.truncate(state.allowed_without_claims(entry).count as usize);
            idle.retain(|claim| !claim.is_held());
        }
        for claim in idle {
            claims.idle.entry(claim.agent.clone()).or_default().push_back(claim.clone());
            claims.idle_count += 1;
        }
        claims
    }

    /// Returns the number of tasks that can start.
    pub(super) fn count(&self) -> u32 {
        self.new_max.saturating_add(self.idle_count)
    }

    /// Returns the claim with which the next task would start on this agent.
    pub(super) fn idle_on(&self, agent: &AgentId) -> Option<&Arc<VolumeClaim>> {
        self.idle.get(agent)?.front()
    }

    /// Takes the claim with which a task starts on this agent; `None` if the task gets new volumes.
    pub(super) fn take(&mut self, agent: &AgentId) -> Option<Arc<VolumeClaim>> {
        let claim = self.idle.get_mut(agent).and_then(VecDeque::pop_front);
        match claim {
            Some(_) => self.idle_count -= 1,
            None => self.new_max = self.new_max.saturating_sub(1),
        }
        claim
    }
}

/// What becomes of the data when its claim is released.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Disposal {
    /// A person has asked for its deletion.
    Wipe,
    /// It stays on its agent.
    SetAside,
}

/// What a deployment is about to do to an app.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AppFate {
    Changed,
    Removed,
}

impl ApplyContext<'_> {
    /// Claims the volumes of a task that is about to be added.
    pub(super) fn claim_volumes(&mut self, task: &Task) {
        if !self.state.claims_volumes(&task.app) {
            return;
        }
        let (key, now) = (VolumeKey::of_task(&task.id, task.volumes().map(Arc::as_ref)), self.state.now);
        let all = task.app.resources_with_volumes();
        let known = self.state.remove_claim(&key).map(Arc::unwrap_or_clone);
        let mut claim = known.unwrap_or_else(|| VolumeClaim {
            task: task.id.clone(),
            agent: task.agent.clone(),
            reserved: all,
            has_data: false,
            used_at: now,
            is_released: false,
            keeps_data: false,
            index: task.identity.as_ref().map_or(0, |identity| identity.index),
            job_key: task.volumes().cloned(),
            copies: VolumeCopies {
                mirror: match task.app.members {
                    true => Default::default(),
                    false => self.state.default_mirror(&task.id.instance.owner.path()),
                },
                ..VolumeCopies::default()
            },
        });
        (claim.task, claim.used_at) = (task.id.clone(), now);
        if claim.job_key.is_some() {
            // The task reserves the rest itself. A job may change the sizes from run to run.
            claim.reserved = all.minus(&task.app.resources());
        } else if !self.state.follows(OldRule::FixedSizeWithVolumes) {
            claim.reserved = claim.reserved.zip(&all, u64::max);
        } else {
            claim.reserved.disk_mib = all.disk_mib;
        }
        self.state.insert_claim(claim);
    }

    /// Reserves the new resources of an app wherever it has volumes, so that no other app takes them while its tasks are
    /// replaced. What a task has beyond them stays reserved until it ends.
    pub(super) fn resize_claims(&mut self, app: &App) {
        let claims = self.state.volume_claims(&app.id).filter(|claim| !claim.is_released);
        for claim in claims.cloned().collect::<Vec<_>>() {
            let task = self.state.tasks.get(&claim.task);
            let in_use = task.map(|task| task.app.resources_with_volumes()).unwrap_or_default();
            let reserved = app.resources_with_volumes().zip(&in_use, u64::max);
            self.state.remove_claim(&claim.key());
            self.state.insert_claim(VolumeClaim { reserved, ..VolumeClaim::clone(&claim) });
        }
    }

    /// Takes back [`Self::claim_volumes`] for a task that does not start after all. `before` are the claims from before.
    pub(super) fn restore_claim(&mut self, task: &Task, before: &OrdMap<VolumeKey, Arc<VolumeClaim>>) {
        let Some(key) = self.state.claim_of(task).map(|claim| claim.key()) else { return };
        self.state.remove_claim(&key);
        if let Some(claim) = before.get(&key) {
            self.state.insert_claim(VolumeClaim::clone(claim));
        }
    }

    /// Keeps the volumes of a task that was removed for the next one. If none has ever run, there is no data, and
    /// another agent may do better. A task with an exit has run, even if it was never reported running.
    pub(super) fn leave_volumes(&mut self, task: &Task, ending: &Ending) {
        let has_run = task.started_at.is_some() || ending.exit.is_some();
        self.leave_shared_volumes(task, has_run, ending.state == TaskState::Gone);
        let Some(claim) = self.state.claim_of(task).filter(|claim| claim.task == task.id) else { return };
        let (key, now) = (claim.key(), self.state.now);
        let has_data = claim.has_data || has_run;
        let is_needed = has_data || claim.copies.transfer.is_some();
        if claim.is_released || !is_needed || mutants::is_enabled(Mutant::ForgetVolumes) {
            return self.release_volumes(&key, Disposal::SetAside);
        }
        let entry =
            self.state.app_of(&task.id).filter(|_| !self.state.follows(OldRule::FixedSizeWithVolumes));
        let wanted = entry.map_or(claim.reserved, |entry| entry.app.resources_with_volumes());
        // An evicted instance keeps only the room of its volumes, and waits for the rest.
        let volumes = task.app.resources_with_volumes().minus(&task.app.resources());
        let reserved = claim.reserved.zip(if task.evicted.is_some() { &volumes } else { &wanted }, u64::min);
        let left = VolumeClaim { has_data, used_at: now, reserved, ..VolumeClaim::clone(claim) };
        self.state.remove_claim(&key);
        self.state.insert_claim(left);
    }

    /// Releases the volumes of an instance. While a task uses them, they are only marked.
    pub(super) fn release_volumes(&mut self, key: &VolumeKey, disposal: Disposal) {
        let Some(claim) = self.state.volumes.get(key) else { return };
        let is_wiped = disposal == Disposal::Wipe || claim.is_released && !claim.keeps_data;
        let keeps_data = !is_wiped && !self.state.follows(OldRule::LeftCopiesAreDeleted);
        if self.state.tasks.contains_key(&claim.task) {
            if let Some(claim) = self.state.volumes.get_mut(key).map(Arc::make_mut) {
                claim.is_released = true;
                claim.keeps_data = keeps_data;
            }
        } else if let Some(claim) = self.state.remove_claim(key).filter(|_| !keeps_data) {
            self.wipe(&claim);
        }
    }

    /// Deletes the copy in use, and those that have nothing else. A person who wipes what a bad restore has left would not expect
    /// to lose the data from before it.
    fn wipe(&mut self, claim: &VolumeClaim) {
        let is_careful = !self.state.follows(OldRule::ProtectionEndsWithApp);
        // Its backup can no longer be made, so everything is set aside instead.
        if is_careful && self.state.is_backup_queued(claim) {
            return;
        }
        self.delete_copy(claim, &claim.current_copy());
        claim.copies.previous.iter().for_each(|copy| self.leave_copy(claim, copy));
        let has_primary =
            !is_careful || !self.may_have_lost_data(claim) || mutants::is_enabled(Mutant::WipeLastCopy);
        for replica in claim.replicas() {
            let is_gone = replica.may_go(has_primary) || !is_careful && replica.role == ReplicaRole::Incoming;
            if let Some(copy) =
                replica.copy.filter(|copy| is_gone && self.state.agents.contains_key(&copy.agent))
            {
                self.delete_copy(claim, &copy);
            }
        }
    }

    /// Whether the copy in use may be gone or out of reach, so that a mirror or the source of a move may be the only one.
    fn may_have_lost_data(&self, claim: &VolumeClaim) -> bool {
        let agent = self.state.agents.get(&claim.agent);
        let mut failures = self.state.app_of(&claim.task).into_iter().flat_map(|entry| entry.failures.iter());
        claim.copies.mirror.failure.is_some()
            || agent.is_none_or(|agent| agent.presence == Presence::Lost || agent.names_withdrawn)
            // The wipe may have ended the successor of a failed task.
            || failures.any(|failure| {
                failure.task.instance == claim.task.instance && failure.task.incarnation + 1 >= claim.task.incarnation
            })
    }

    /// Notes in the volumes of an app that is about to change or go how they are protected and connected, so that this outlasts the
    /// definition.
    pub(super) fn keep_protection(&mut self, app: &AppId, fate: AppFate, is_rollback: bool) {
        let has_volumes =
            !self.state.volumes.is_empty() && !self.state.follows(OldRule::ProtectionEndsWithApp);
        let Some(entry) = self.state.app(app).filter(|_| has_volumes) else { return };
        let shared = self.state.shared_claims(&entry.app).map(|claim| claim.key()).collect::<BTreeSet<_>>();
        let claims = self.state.shared_claims(&entry.app).chain(self.state.volume_claims(app));
        for claim in claims.cloned().collect::<Vec<_>>() {
            let mut kept = VolumeClaim::clone(&claim);
            // A new definition says itself which of them belong together.
            kept.copies.left_with.retain(|key| !shared.contains(key) && self.state.volumes.contains_key(key));
            if fate == AppFate::Removed
                && claim.shared_id().is_some()
                && !mutants::is_enabled(Mutant::PartUnmounted)
            {
                kept.copies.left_with.extend(shared.iter().filter(|key| **key != claim.key()).cloned());
            }
            if claim.shared_id().is_some()
                && claim.host_path_obstacle().is_none()
                && !mutants::is_enabled(Mutant::ForgetExclusion)
            {
                kept.copies.was_excluded = self.state.is_excluded_from_backups(&claim);
            }
            if let Some(policy) = self.state.volume(&claim).asked_policy() {
                kept.copies.mirror.kept_policy =
                    (is_rollback && !mutants::is_enabled(Mutant::RollBackMirror)).then_some(policy);
            }
            if kept != *claim {
                self.replace_claim(kept);
            }
        }
    }

    /// Releases all volumes of an app.
    pub(super) fn release_volumes_of(&mut self, app: &AppId) {
        let keys: Vec<VolumeKey> = self.state.volume_claims(app).map(|claim| claim.key()).collect();
        keys.iter().for_each(|key| self.release_volumes(key, self.requested_disposal()));
    }

    /// Releases all volumes of a job.
    pub(super) fn release_volumes_of_job(&mut self, job: &JobId) {
        let keys: Vec<VolumeKey> = self.state.job_claims(job).map(|claim| claim.key()).collect();
        keys.iter().for_each(|key| self.release_volumes(key, self.requested_disposal()));
    }

    fn requested_disposal(&self) -> Disposal {
        if self.requester.as_ref().is_some_and(|by| by.wipes) { Disposal::Wipe } else { Disposal::SetAside }
    }

    /// Forgets all volumes of an agent that is forgotten itself.
    pub(super) fn forget_volumes_of(&mut self, agent: &AgentId) {
        let has_copy = |claim: &&Arc<VolumeClaim>| {
            claim.agent == *agent || claim.other_copies().any(|copy| copy.agent == *agent)
        };
        for claim in self.state.volumes.values().filter(has_copy).cloned().collect::<Vec<_>>() {
            self.forget_copies_on(Arc::unwrap_or_clone(claim), agent);
        }
        self.state.released_volumes.remove(agent);
    }

    /// Forgets volumes that an agent has deleted.
    pub(super) fn forget_volumes(&mut self, agent: &AgentId, volumes: &[VolumeKey]) -> Outcome {
        if let Some(released) = self.state.released_volumes.get_mut(agent) {
            volumes.iter().for_each(|key| drop(released.remove(key)));
            if released.is_empty() {
                self.state.released_volumes.remove(agent);
            }
        }
        Outcome::Done
    }
}
