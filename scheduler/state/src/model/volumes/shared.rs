//! Shared volumes: they belong to a group, any of its apps may mount them, and they stay until somebody deletes them.
//!
//! Each has a claim that reserves nothing. Its `task` is an id of its own that no task has, its `job_key` is its key, and its
//! `used_at` is the time of its creation. So it is stored, shown, guarded and copied like the volumes of an instance.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AgentId, GroupId};
use spec::app::App;
use spec::task::volumes::VolumeKey;

use super::VolumeClaim;
use crate::feasibility::{Allocated, AppTaskCounts, Reason, Requirement, RequirementKind, Requirements};
use crate::model::{Agent, AppEntry, State, Task, VolumeTransfer, VolumeTransferKind};
use crate::past::OldRule;

impl VolumeClaim {
    /// Returns the id of the shared volume, such as `/shop/db_data`, if this is the claim of one.
    pub fn shared_id(&self) -> Option<&str> {
        self.job_key.as_ref()?.shared_id()
    }

    /// Whether a task mounts this shared volume, and not an earlier one of the same name.
    pub fn is_mounted_by(&self, task: &Task) -> bool {
        let mounts = |id: &str| task.app.mounts_volume(id);
        task.agent == self.agent && task.staged_at >= self.used_at && self.shared_id().is_some_and(mounts)
    }
}

impl State {
    /// Returns the claim of the shared volume with this id.
    pub fn shared_claim(&self, id: &str) -> Option<&Arc<VolumeClaim>> {
        let (_, claim) = self.volumes.range(VolumeKey::first_of_shared(id)..).next()?;
        (claim.shared_id() == Some(id)).then_some(claim)
    }

    /// Whether any group has a shared volume.
    pub fn has_shared_volumes(&self) -> bool {
        let mut claims = self.volumes.range(VolumeKey::first_of_shared("")..);
        claims.next().is_some_and(|(key, _)| key.shared_id().is_some())
    }

    /// Returns the claims of those shared volumes of a definition that exist.
    pub fn shared_claims(&self, app: &App) -> impl Iterator<Item = &Arc<VolumeClaim>> + use<'_> {
        app.shared_volume_ids().into_iter().filter_map(|id| self.shared_claim(&id))
    }

    /// Returns the tasks that use the volumes of a claim, of whatever kind.
    pub fn tasks_with_volumes(&self, claim: &VolumeClaim) -> Vec<&Arc<Task>> {
        match claim.shared_id() {
            Some(_) => self.tasks_on(&claim.agent).filter(|task| claim.is_mounted_by(task)).collect(),
            None => self.tasks.get(&claim.task).into_iter().collect(),
        }
    }

    /// Returns the apps whose definitions mount a shared volume; none for other claims.
    pub fn apps_sharing(&self, claim: &VolumeClaim) -> Vec<&Arc<AppEntry>> {
        let Some(id) = claim.shared_id() else { return Vec::new() };
        self.apps_by_shared_volume.get(id).filter_map(|app| self.app(app)).collect()
    }

    /// Whether the volumes of a claim have tasks, all of these pass `is_well`, and none has failed and waits for its restart.
    pub fn has_working_tasks(&self, claim: &VolumeClaim, is_well: impl Fn(&Task) -> bool) -> bool {
        let tasks = self.tasks_with_volumes(claim);
        let is_complete =
            |entry: &&Arc<AppEntry>| entry.pending_restarts.is_empty() && entry.finished().failed == 0;
        !tasks.is_empty()
            && tasks.iter().all(|task| is_well(task))
            && self.apps_sharing(claim).iter().all(is_complete)
    }

    /// Returns the other apps that have to run on the machine of this one, and the volumes of all of them.
    fn connected_to(&self, app: &App) -> (Vec<&App>, BTreeSet<String>) {
        let apps = self.apps_in(GroupId::of_app(&app.id).as_str()).map(|entry| &*entry.app);
        let others = apps.filter(|other| other.id != app.id && !other.shared_volumes.is_empty());
        let mut left: Vec<_> = others.map(|other| (other, other.shared_volume_ids())).collect();
        let (mut connected, mut ids) = (Vec::new(), app.shared_volume_ids());
        while let Some(at) = left.iter().position(|(_, theirs)| !theirs.is_disjoint(&ids)) {
            let (other, theirs) = left.swap_remove(at);
            connected.push(other);
            ids.extend(theirs);
        }
        (connected, ids)
    }

    /// Adds what its shared volumes require of the agent of a task.
    pub(crate) fn require_shared_volumes(&self, app: &App, requirements: &mut Requirements) {
        let mut claims: Vec<_> = self.shared_claims(app).collect();
        requirements.ignores_cordon = claims.iter().any(|claim| claim.copies.stopped_incarnation.is_some());
        if claims.iter().any(|claim| claim.is_held()) {
            requirements.of_agent.push(RequirementKind::HeldData.into());
        }
        if claims.is_empty() {
            // This task decides where all the others run.
            let (apps, ids) = self.connected_to(app);
            claims.extend(ids.iter().find_map(|id| self.shared_claim(id)));
            let theirs = apps
                .into_iter()
                .filter(|_| claims.is_empty())
                .flat_map(|it| Requirement::all_of(it.template()));
            let is_of_machine = |it: &Requirement| matches!(it.kind, RequirementKind::Attribute(_));
            requirements.of_agent.extend(theirs.filter(is_of_machine));
        }
        for agent in claims.iter().map(|claim| &claim.agent).collect::<BTreeSet<&AgentId>>() {
            let hostname = self.agents.get(agent).map_or(agent.as_str(), |agent| &agent.info.hostname);
            requirements.of_agent.push(Requirement::data_on(agent, hostname));
        }
    }

    /// Returns the agent for a new shared volume of an app, or why each one is unsuitable.
    pub fn agent_for_volume(
        &self,
        app: &App,
        is_usable: impl Fn(&Agent) -> bool,
    ) -> Result<&Agent, Vec<Reason>> {
        let mut required = self.requirements_of(app);
        if self.shared_claims(app).next().is_some() {
            // There is no choice, and tasks that are about to be replaced may hold the resources.
            required.amounts.resources = Default::default();
        }
        let counts = AppTaskCounts::of(app);
        let check = |agent: &Agent| required.check(agent.view(), &counts, Allocated::Any);
        let agents = || self.agents.values().map(|agent| &**agent).filter(|agent| is_usable(agent));
        // Volumes reserve nothing, so by memory alone all those of one deployment would go to one agent.
        let mut volumes = std::collections::BTreeMap::<&AgentId, usize>::new();
        self.volumes.values().for_each(|claim| *volumes.entry(&claim.agent).or_default() += 1);
        let suitable = agents().filter(|agent| check(agent).is_ok());
        let homes = Vec::from_iter(self.shared_machine(app).into_iter().chain(self.project_homes(app)));
        let distance = |agent: &Agent| homes.iter().position(|home| **home == agent.id).unwrap_or(usize::MAX);
        suitable
            .min_by_key(|agent| (distance(agent), volumes.get(&agent.id), Reverse(agent.free().mem_mib)))
            .ok_or_else(|| agents().filter_map(|agent| check(agent).err()).collect())
    }

    /// Returns the claims of all that the apps of a shared volume mount, or mounted until their removal. Some come repeatedly.
    fn mounted_with<'a>(&'a self, claim: &'a VolumeClaim) -> impl Iterator<Item = &'a Arc<VolumeClaim>> {
        let apps = self.apps_sharing(claim);
        let is_unused = apps.is_empty();
        let left = claim.copies.left_with.iter().filter_map(|key| self.volumes.get(key));
        // If both have apps again, those say whether they belong together.
        let left = left.filter(move |other| is_unused || self.apps_sharing(other).is_empty());
        apps.into_iter().flat_map(|entry| self.shared_claims(&entry.app)).chain(left)
    }

    /// Returns the volume, and then all that apps connect to it. They have to be on one machine, and of one instant.
    pub fn connected_volumes<'a>(&'a self, claim: &'a VolumeClaim) -> Vec<&'a VolumeClaim> {
        self.connected_through(claim, |_| true)
    }

    /// Like [`Self::connected_volumes`], but reaches only those that pass `follows`.
    fn connected_through<'a>(
        &'a self,
        claim: &'a VolumeClaim,
        follows: impl Fn(&VolumeClaim) -> bool,
    ) -> Vec<&'a VolumeClaim> {
        let mut found = vec![claim];
        let mut next = 0;
        while let Some(claim) = found.get(next) {
            for other in self.mounted_with(claim) {
                if follows(other) && found.iter().all(|known| known.task != other.task) {
                    found.push(other);
                }
            }
            next += 1;
        }
        found
    }

    /// Returns the claims of the shared volumes that belong to a group itself.
    pub fn shared_claims_in(&self, group: &str) -> impl Iterator<Item = &Arc<VolumeClaim>> + use<'_> {
        let first = VolumeKey::first_of_shared(&format!("{}/", group.trim_end_matches('/')));
        let prefix = first.owner.clone();
        let below = self.volumes.range(first..);
        below
            .map_while(move |(key, claim)| Some((!key.owner.strip_prefix(&prefix)?.contains('/'), claim)))
            .filter_map(|(is_own, claim)| is_own.then_some(claim))
    }

    /// Returns a volume that a move would part from this one. That is one which an app has got after the move began.
    pub(crate) fn volume_left_behind<'a>(&'a self, claim: &'a VolumeClaim) -> Option<&'a str> {
        let stays = |other: &&Arc<VolumeClaim>| {
            self.follows(OldRule::SharedVolumesMoveAlone)
                || claim.transfer_target().is_some_and(|target| other.transfer_target() != Some(target))
        };
        let is_beside = |other: &&Arc<VolumeClaim>| other.task != claim.task && other.agent == claim.agent;
        self.mounted_with(claim).filter(is_beside).find(stays)?.shared_id()
    }

    /// Returns a connected volume that has got its first data since the failover of this one began. It would stay behind, and be newer.
    pub(crate) fn written_since_failover<'a>(
        &'a self,
        claim: &'a VolumeClaim,
        failover: &VolumeTransfer,
    ) -> Option<&'a Arc<VolumeClaim>> {
        let takes_part =
            |part: &VolumeClaim| part.copies.transfer.as_ref().is_some_and(|it| it.id == failover.id);
        let has_begun = !self.follows(OldRule::UnconfirmedMeansEmpty) && takes_part(claim);
        self.mounted_with(claim)
            .find(|other| has_begun && other.has_data && other.agent == claim.agent && !takes_part(other))
    }

    /// Returns the claims for which a new transfer of this one begins. Connected volumes move, and go back, together.
    pub(crate) fn transferred_together(
        &self,
        claim: &VolumeClaim,
        kind: VolumeTransferKind,
    ) -> Vec<VolumeClaim> {
        let follows = |other: &VolumeClaim| {
            !kind.needs_client()
                && !self.follows(OldRule::SharedVolumesMoveAlone)
                && other.agent == claim.agent
                && (kind == VolumeTransferKind::Move || other.copies.number == claim.copies.number)
        };
        self.connected_through(claim, follows).into_iter().cloned().collect()
    }

    /// Returns all claims that take part in the transfer of this one.
    pub fn in_same_transfer(&self, claim: &VolumeClaim) -> Vec<VolumeClaim> {
        if claim.shared_id().is_none()
            || claim.transfer_target().is_none()
            || self.follows(OldRule::SharedVolumesMoveAlone)
            || mutants::is_enabled(mutants::Mutant::SwitchApart)
                && claim.copies.transfer.as_ref().is_some_and(|it| it.kind == VolumeTransferKind::Restore)
        {
            return vec![claim.clone()];
        }
        let id = |claim: &VolumeClaim| claim.copies.transfer.as_ref().map(|transfer| transfer.id);
        let shared = self.volumes.range(VolumeKey::first_of_shared("")..).map(|(_, other)| &**other);
        shared.filter(|other| id(other) == id(claim)).cloned().collect()
    }
}
