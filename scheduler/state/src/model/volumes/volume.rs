//! A volume as people own it: the claims that belong together, the apps that mount them, and how it is protected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, AppId, TaskId};
use base::time::Timestamp;
use mutants::Mutant;
use spec::app::{App, FailoverPolicy, MirrorPolicy};
use spec::wire::RestartStage;

use crate::model::{
    Agent, Mirror, MirrorRefusal, MirrorSetting, MirrorSnapshot, Presence, State, Task, VolumeClaim,
    VolumeCopy, VolumeRefusal, VolumeTransferKind,
};

/// The data of an instance, or the shared volumes that apps connect. It is captured at one instant, and moves and fails over as one.
#[derive(Clone, Debug)]
pub struct Volume<'a> {
    pub(super) state: &'a State,
    /// At least one. The first stands for all in commands.
    pub claims: Vec<VolumeClaim>,
    apps: BTreeMap<&'a AppId, &'a Arc<App>>,
}

impl State {
    /// Whether a task has run with the volumes, or a restore has filled them.
    pub fn has_written(&self, claim: &VolumeClaim) -> bool {
        claim.has_data || self.tasks.get(&claim.task).is_some_and(|task| task.started_at.is_some())
    }

    /// Returns the volume of a claim: that claim, and those with data that are connected to it.
    pub fn volume(&self, claim: &VolumeClaim) -> Volume<'_> {
        let mut claims = self.transferred_together(claim, VolumeTransferKind::Move);
        claims.retain(|other| other.has_data || other.task == claim.task);
        let own = self.app_of(&claim.task).filter(|_| claim.job_key.is_none());
        let entries = claims.iter().flat_map(|claim| self.apps_sharing(claim)).chain(own);
        Volume { state: self, apps: entries.map(|entry| (&entry.app.id, &entry.app)).collect(), claims }
    }

    /// Whether a claim has data, and has a mirror or should have one.
    pub fn is_mirrored(&self, claim: &VolumeClaim) -> bool {
        let is_asked = || {
            let own = self.app_of(&claim.task).filter(|_| claim.job_key.is_none());
            own.into_iter().chain(self.apps_sharing(claim)).any(|entry| asks_for_mirror(&entry.app))
        };
        self.has_written(claim)
            && !claim.is_released
            && (claim.copies.mirror != Mirror::default() || is_asked())
    }

    /// Returns the volumes that have a mirrored claim.
    pub fn mirror_sets(&self) -> Vec<Volume<'_>> {
        self.mirrored_among(self.volumes.values())
    }

    /// Returns the volumes of those of these claims that are mirrored, each once.
    pub fn mirrored_among<'a>(&self, claims: impl Iterator<Item = &'a Arc<VolumeClaim>>) -> Vec<Volume<'_>> {
        // A claim that has just joined a volume does not stand for it.
        let (known, new): (Vec<_>, Vec<_>) = claims
            .filter(|claim| self.is_mirrored(claim))
            .partition(|claim| claim.copies.mirror != Mirror::default());
        let (mut seen, mut volumes) = (BTreeSet::new(), Vec::new());
        for claim in known.into_iter().chain(new) {
            if !seen.contains(&claim.task) {
                let volume = self.volume(claim);
                seen.extend(volume.claims.iter().map(|claim| claim.task.clone()));
                volumes.push(volume);
            }
        }
        volumes
    }

    /// Returns the setting with which a new claim with this [path](VolumeClaim::path) begins.
    pub(crate) fn default_mirror(&self, path: &str) -> Mirror {
        let mut paths = std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0));
        let setting = paths.find_map(|path| self.mirror_defaults.get(path));
        Mirror {
            setting: setting.filter(|_| !mutants::is_enabled(Mutant::ForgetGroupMirror)).cloned(),
            ..Mirror::default()
        }
    }

    /// Returns the mirror from which a move of the volumes can start.
    pub(crate) fn mirror_for_move(&self, claim: &VolumeClaim) -> Option<VolumeCopy> {
        let copy = claim.copies.mirror.target.as_ref()?;
        let is_current = |mirror: &Mirror| {
            mirror.target.as_ref() == Some(copy)
                && mirror.complete_copy() == Some(copy)
                && mirror.failure.is_none()
        };
        let moved = self.transferred_together(claim, VolumeTransferKind::Move);
        moved.iter().all(|claim| is_current(&claim.copies.mirror)).then(|| copy.clone())
    }

    /// Returns the volumes with data on an agent, each once.
    pub fn volumes_on(&self, agent: &AgentId) -> Vec<Volume<'_>> {
        let (mut seen, mut volumes) = (BTreeSet::new(), Vec::new());
        for claim in self.volumes.values().filter(|claim| claim.agent == *agent) {
            if self.has_written(claim) && !claim.is_released && !seen.contains(&claim.task) {
                let volume = self.volume(claim);
                seen.extend(volume.claims.iter().map(|claim| claim.task.clone()));
                volumes.push(volume);
            }
        }
        volumes
    }

    /// Returns the volumes of an agent that can fail over, one for each set.
    pub fn mirrored_on(&self, agent: &AgentId) -> Vec<TaskId> {
        let sets = self.mirrored_among(self.volumes.values().filter(|claim| claim.agent == *agent));
        sets.iter().filter(|set| set.snapshot().is_ok()).map(|set| set.first().task.clone()).collect()
    }

    /// Returns the host name of an agent, or its id if it is forgotten.
    pub fn host_of(&self, agent: &AgentId) -> String {
        self.agents.get(agent).map_or_else(|| agent.to_string(), |agent| agent.info.hostname.clone())
    }
}

impl VolumeClaim {
    /// Returns the id of the shared volume, or else the path of the app or the job.
    pub fn path(&self) -> String {
        self.shared_id().map_or_else(|| self.task.instance.owner.path(), str::to_owned)
    }
}

fn asks_for_mirror(app: &App) -> bool {
    app.mirror.is_some() || app.failover.is_some()
}

impl Volume<'_> {
    /// Returns the claim that stands for the set.
    pub fn first(&self) -> &VolumeClaim {
        &self.claims[0]
    }

    /// Returns the mirror of each claim.
    pub fn mirrors(&self) -> impl Iterator<Item = &Mirror> {
        self.claims.iter().map(|claim| &claim.copies.mirror)
    }

    /// Returns the tasks, once for each of their volumes.
    pub fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.claims.iter().flat_map(|claim| self.state.tasks_with_volumes(claim))
    }

    /// Returns the MiB that the tasks are expected to need.
    pub fn expected_mib(&self) -> u64 {
        let tasks = self.tasks().map(|task| (&task.id, task)).collect::<BTreeMap<_, _>>();
        tasks.values().map(|task| task.app.resources().mem_mib + self.state.unreserved_mib_of(task)).sum()
    }

    /// Returns the apps that mount the volumes.
    pub fn apps(&self) -> impl Iterator<Item = &Arc<App>> {
        self.apps.values().copied()
    }

    /// Whether the tasks have stopped, and nothing is about to start them again.
    pub fn is_at_rest(&self) -> bool {
        match self.tasks().next() {
            Some(_) => self.tasks().all(|task| task.restart_stage() == RestartStage::Stopped),
            None => !self.is_wanted(),
        }
    }

    /// Whether an app is to run with the volumes where they are.
    fn is_wanted(&self) -> bool {
        let is_drained = self.state.agents.get(&self.first().agent).is_some_and(|agent| agent.is_draining());
        !is_drained && self.apps.values().any(|app| app.instances > self.first().index)
    }

    /// Returns an app whose definition asks for the mirrors.
    pub(crate) fn asking_app(&self) -> Option<&AppId> {
        self.apps.values().find(|app| asks_for_mirror(app)).map(|app| &app.id)
    }

    /// Returns how the mirror is to be kept: as a person has set it, as apps ask, or as they did before a rollback. `None` if nobody
    /// wants one.
    pub fn setting(&self) -> Option<MirrorSetting> {
        let policy = || self.asked_policy().or_else(|| self.mirrors().find_map(|mirror| mirror.kept_policy));
        self.mirrors()
            .find_map(|mirror| mirror.setting.clone())
            .or_else(|| Some(MirrorSetting { policy: policy()?, to: None }))
    }

    pub(crate) fn asked_policy(&self) -> Option<MirrorPolicy> {
        self.asking_app().map(|_| self.apps.values().filter_map(|app| app.mirror).min().unwrap_or_default())
    }

    /// Returns the most cautious values of the apps that ask for automatic failover.
    pub fn failover(&self) -> Option<FailoverPolicy> {
        self.apps.values().filter_map(|app| app.failover).reduce(|one, other| FailoverPolicy {
            lease_seconds: one.lease_seconds.max(other.lease_seconds),
            max_age_seconds: one.max_age_seconds.min(other.max_age_seconds),
        })
    }

    /// Returns the oldest snapshot, if all volumes have one on the same agent.
    pub fn snapshot(&self) -> Result<&MirrorSnapshot, MirrorRefusal> {
        let missing = |claim: &VolumeClaim| MirrorRefusal::NoSnapshot(claim.key().owner_id().to_owned());
        let mut oldest = self.first().copies.mirror.latest.as_ref().ok_or_else(|| missing(self.first()))?;
        for claim in &self.claims {
            let own = claim.copies.mirror.latest.as_ref().filter(|own| own.copy.agent == oldest.copy.agent);
            oldest = std::cmp::min_by_key(oldest, own.ok_or_else(|| missing(claim))?, |one| one.taken_at);
        }
        Ok(oldest)
    }

    /// Whether an agent may keep the mirrors. One with a role keeps only data of that role's machines or apps.
    pub fn can_be_on(&self, agent: &Agent) -> bool {
        let Some(source) = self.state.agents.get(&self.first().agent) else { return false };
        let is_open = agent.info.role.is_empty() || agent.info.role == source.info.role;
        agent.id != source.id
            && agent.presence == Presence::NotLost
            && !agent.is_draining()
            && (is_open || self.check_fit(agent).is_ok())
    }

    /// Checks that the apps could run on an agent.
    pub fn check_fit(&self, agent: &Agent) -> Result<(), VolumeRefusal> {
        self.fit()(agent)
            .map_err(|reason| VolumeRefusal::DoesNotFit { host: agent.info.hostname.clone(), reason })
    }

    /// Prepares [`Self::check_fit`] for many agents.
    pub fn fit(&self) -> impl Fn(&Agent) -> Result<(), crate::feasibility::Reason> + use<> {
        let fits = Vec::from_iter(self.claims.iter().filter_map(|claim| self.state.fit_of_claim(claim)));
        move |agent| fits.iter().try_for_each(|fit| fit(agent))
    }

    /// Checks that every task that may run on the machine stops by itself when that is cut off.
    pub fn check_leases(&self) -> Result<(), MirrorRefusal> {
        let has_stray = self.mirrors().any(|mirror| mirror.stray_since.is_some());
        match has_stray || self.tasks().any(|task| task.app.failover.is_none()) {
            true => Err(MirrorRefusal::MayStillRun(self.state.host_of(&self.first().agent))),
            false => Ok(()),
        }
    }

    /// Checks that the leader may fail over by itself at `now`, once the leases are over.
    pub fn check_automatic(&self, now: Timestamp) -> Result<(), VolumeRefusal> {
        // Tasks that a person has stopped are no reason to lose writes.
        let policy = self.failover().filter(|_| self.is_wanted()).ok_or(MirrorRefusal::NotWanted)?;
        if let Some(app) = self.apps.values().find(|app| app.failover.is_none()) {
            return Err(MirrorRefusal::NoLease(app.id.clone()).into());
        }
        let snapshot = self.snapshot()?;
        if now > snapshot.taken_at.plus_seconds(u64::from(policy.max_age_seconds)) {
            return Err(MirrorRefusal::TooOld(policy.max_age_seconds).into());
        }
        if self.mirrors().any(|mirror| mirror.is_doubted) {
            return Err(MirrorRefusal::Doubted.into());
        }
        if self.mirrors().any(|mirror| mirror.target.is_none()) {
            return Err(MirrorRefusal::Attempted.into());
        }
        self.check_fit(self.state.agent_not_lost(&snapshot.copy.agent)?)
    }
}
