//! Claims of persistent local volumes (marathon.md section 2.12).
//!
//! Each instance of an app with such volumes has a claim: its data is on one agent, and everything that its tasks need
//! stays reserved there, whether one runs or not. When a task is missing, it starts where there is data without a task;
//! only if there is none, it gets new volumes. So an instance waits for the agent that has its data, however long that
//! is lost.
//!
//! A claim outlives scaling, upgrades and restarts of the app. It is released when its instance is killed with `wipe`,
//! when the app is removed, or when its agent is forgotten. The agent is told to delete the volumes until it says that
//! they are gone.
//!
//! Each instance of a job with roles has a claim as well, by its name, such as `worker-2`. It outlives the run, and the next
//! run of the job starts the instance there. A job does not always run, so the claim reserves only the size of the volumes.
//!
//! Claims are what is stored. Decisions about data read them as a [`Volume`](volume::Volume), with its [`replicas`].
//!
//! A volume is the data of an instance, or all shared volumes that apps connect. It is captured at one instant, and moves and
//! fails over as one. When an app is removed, its shared volumes record each other, so they stay connected. A task that is lost
//! while it starts may have written, so its new volumes are set aside only if no connected one stays on the machine. The state
//! stores a claim for each part of a volume, and `VolumeClaim::replicas` lists a claim's copies with their roles. Two functions
//! in `replicas.rs` hold the rules: `may_go` says whether a copy may be deleted without a person naming it, and `best_replica`
//! picks the copy that loses least. `empty_start.rs` says whether a service may start without its data.
//!
//! A volume's key includes its first task, so after a wipe the next instance never shares a directory with data that is still
//! being deleted. A shared volume is a claim with an id of its own, which reserves nothing (`model/volumes/shared.rs`). It adds
//! its agent to the requirements of every app that is connected to it.

pub(super) mod backups;
pub(super) mod data_places;
pub(super) mod empty_start;
pub(super) mod host_paths;
pub(super) mod mirrors;
pub(super) mod replicas;
mod shared;
pub(crate) mod store;
pub(super) mod transfers;
pub(super) mod volume;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AgentId, AppId, JobId, TaskId};
use base::time::Timestamp;
use spec::app::App;
use spec::primitives::resources::Resources;
use spec::task::volumes::VolumeKey;

use super::{AppEntry, Run, State, Task, VolumeCopies};
use crate::feasibility::{RequirementKind, Requirements};
use crate::past::OldRule;

/// The volumes of one instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeClaim {
    /// The latest task of the instance.
    pub task: TaskId,
    /// The agent that has the volumes.
    pub agent: AgentId,
    /// What is reserved there: the resources of a task and the size of its volumes; for a job only that size.
    pub reserved: Resources,
    /// Whether a task has run, so that there may be data in the volumes.
    pub has_data: bool,
    /// Time at which the latest task was placed or has ended.
    pub used_at: Timestamp,
    /// Whether the claim is released as soon as its task has ended.
    pub is_released: bool,
    /// The number of the instance, if the app gives them numbers.
    pub index: u32,
    /// The key of the volumes, if they are of an instance of a job or shared. The key of an app's volumes follows from the id of the
    /// task.
    pub job_key: Option<Arc<VolumeKey>>,
    /// What backups, restores and moves have added.
    pub copies: VolumeCopies,
    /// Whether the data is set aside when the claim is released, since nobody has asked for its deletion.
    pub keeps_data: bool,
}

base::tagged_fields!(VolumeClaim {
    1 task;
    2 agent;
    3 reserved;
    4 has_data = false;
    5 used_at;
    6 is_released = false;
    7 index = 0;
    8 job_key = None;
    9 copies = VolumeCopies::default();
    10 keeps_data = false;
});
base::serde_as_tagged_fields!(VolumeClaim);

impl VolumeClaim {
    /// Returns the key of the volumes.
    pub fn key(&self) -> VolumeKey {
        VolumeKey::of_task(&self.task, self.job_key.as_deref())
    }
}

impl State {
    /// Whether new tasks of the app claim volumes.
    pub fn claims_volumes(&self, app: &App) -> bool {
        app.has_persistent_volumes() && !self.follows(OldRule::UnclaimedVolumes)
    }

    /// Returns all claims of an app.
    pub fn volume_claims<'a>(&'a self, app: &'a AppId) -> impl Iterator<Item = &'a Arc<VolumeClaim>> {
        let claims = self.volumes.range(VolumeKey::first_of(app.as_str())..);
        claims.take_while(move |(key, _)| key.owner == app.as_str()).map(|(_, claim)| claim)
    }

    /// Returns all claims of a job.
    pub fn job_claims(&self, job: &JobId) -> impl Iterator<Item = &Arc<VolumeClaim>> + use<'_> {
        let first = VolumeKey::first_of_job(job);
        let owner = first.owner.clone();
        let claims = self.volumes.range(first..);
        claims.take_while(move |(key, _)| key.owner == owner).map(|(_, claim)| claim)
    }

    /// Returns the claim of the instance of a job with this name, such as `worker-2`.
    pub(crate) fn job_claim(&self, job: &JobId, instance: &str) -> Option<&Arc<VolumeClaim>> {
        let first = VolumeKey { member: format!("{instance}."), ..VolumeKey::first_of_job(job) };
        let (key, claim) = self.volumes.range(first.clone()..).next()?;
        (key.owner == first.owner && key.member.starts_with(&first.member)).then_some(claim)
    }

    /// Returns the claim that the next task of an instance takes over, given the definition of its role.
    pub fn claim_of_rank(&self, run: &Run, rank: u32, definition: &App) -> Option<&Arc<VolumeClaim>> {
        let identity = definition.has_persistent_volumes().then(|| run.job.identity(rank, 1))??;
        self.job_claim(&run.info.id.job, &identity.name())
    }

    /// Returns the claim of the task's instance, if it has one.
    pub fn claim_of(&self, task: &Task) -> Option<&Arc<VolumeClaim>> {
        let key = || VolumeKey::of_task(&task.id, task.volumes().map(Arc::as_ref));
        task.app.has_persistent_volumes().then(|| self.volumes.get(&key())).flatten()
    }

    /// Returns the claims of the volumes that one of these tasks was the last to use, whether it has ended or not.
    pub fn claimed_by(&self, tasks: &[TaskId]) -> Vec<&Arc<VolumeClaim>> {
        let of_apps = tasks.iter().filter(|task| task.app().is_some()).filter_map(|task| {
            let claim = self.volumes.get(&VolumeKey::of_instance(&task.instance));
            claim.filter(|claim| claim.task == *task)
        });
        // The claims of a job are not found by their tasks, so each job is searched once.
        let of_runs: BTreeSet<&TaskId> = tasks.iter().filter(|task| task.run().is_some()).collect();
        let jobs: BTreeSet<&JobId> = tasks.iter().filter_map(|task| Some(&task.run()?.job)).collect();
        let of_jobs = jobs.into_iter().flat_map(|job| self.job_claims(job));
        of_apps.chain(of_jobs.filter(|claim| of_runs.contains(&claim.task))).collect()
    }

    /// Returns the names of the apps and jobs that have data on an agent. They would begin again without it if the agent was
    /// forgotten.
    pub fn owners_of_data_on(&self, agent: &AgentId) -> BTreeSet<String> {
        self.owners_of_claims_on(agent, |_| true)
    }

    /// Like [`Self::owners_of_data_on`], for the claims that pass `counts`.
    pub fn owners_of_claims_on(
        &self,
        agent: &AgentId,
        counts: impl Fn(&VolumeClaim) -> bool,
    ) -> BTreeSet<String> {
        // The claim of an instance says that there is data only after its first task has ended.
        let has_started = |task: &TaskId| self.tasks.get(task).is_some_and(|task| task.started_at.is_some());
        let claims = self.volumes.values().filter(|claim| {
            claim.agent == *agent
                && counts(claim)
                && !claim.is_released
                && (claim.has_data || has_started(&claim.task))
        });
        let name = |task: &TaskId| match task.run() {
            Some(run) => format!("job {}", run.job),
            None => task.instance.owner.path(),
        };
        claims
            .map(|claim| claim.shared_id().map_or_else(|| name(&claim.task), |id| format!("volume {id}")))
            .collect()
    }

    /// Returns the claims with which instances of an app may have tasks. Of an indexed app that was scaled down, the volumes
    /// of higher numbers wait until it has these again.
    fn usable_claims<'a>(&'a self, app: &'a AppId) -> impl Iterator<Item = &'a Arc<VolumeClaim>> {
        // Without numbers all claims have the index 0.
        let instances = self.app(app).map_or(1, |entry| entry.app.instances.max(1));
        // With `perAgent`, no instance waits for the volumes on an agent that should have no task.
        let agents = self.per_agent.get(app);
        self.volume_claims(app).filter(move |claim| {
            !claim.is_released
                && agents.map_or(claim.index < instances, |agents| agents.contains(&claim.agent))
        })
    }

    /// Returns the agents that have volumes of an app.
    pub fn agents_with_claims<'a>(&'a self, app: &'a AppId) -> BTreeSet<&'a AgentId> {
        self.volume_claims(app).filter(|claim| !claim.is_released).map(|claim| &claim.agent).collect()
    }

    /// Returns the claims of an app whose instance has no task: the one with the lowest index first, or the one that was
    /// used last.
    pub fn idle_claims<'a>(&'a self, app: &'a AppId) -> Vec<&'a Arc<VolumeClaim>> {
        let idle = self.usable_claims(app).filter(|claim| !self.tasks.contains_key(&claim.task));
        let mut idle: Vec<_> = idle.collect();
        idle.sort_by_key(|claim| (claim.index, Reverse(claim.used_at)));
        if let Some(entry) =
            self.app(app).filter(|entry| entry.app.per_agent && self.claims_volumes(&entry.app))
        {
            // An agent may have several, after a restore or from the time before `perAgent`.
            let mut vacant: BTreeSet<_> = self.vacant_agents(&entry.app).map(|agent| &agent.id).collect();
            idle.retain(|claim| vacant.remove(&claim.agent));
        }
        idle
    }

    /// Returns how many further instances of an app may get volumes. All other instances have volumes already, or wait for
    /// theirs.
    pub(crate) fn new_claims_max(&self, entry: &AppEntry) -> u32 {
        let claims = self.usable_claims(&entry.app.id);
        let claims = match entry.app.per_agent && self.claims_volumes(&entry.app) {
            true => claims.map(|claim| &claim.agent).collect::<BTreeSet<_>>().len(),
            false => claims.count(),
        };
        entry.app.instances.saturating_sub(u32::try_from(claims).unwrap_or(u32::MAX))
    }

    /// Returns what the next task of an instance with volumes requires of an agent, given the requirements of the app:
    /// that it has the volumes. All resources are reserved there, unless the task is of a larger definition than the claim; for a job only the size of the
    /// volumes is.
    pub fn requirements_with_claim(&self, requirements: &Requirements, claim: &VolumeClaim) -> Requirements {
        let agent = self.agents.get(&claim.agent);
        let hostname = agent.map_or(claim.agent.as_str(), |agent| agent.info.hostname.as_str());
        let more = requirements.amounts.resources.minus(&claim.reserved);
        let needed = match claim.job_key {
            Some(_) => more,
            None if !self.follows(OldRule::FixedSizeWithVolumes) => more,
            None => Resources { disk_mib: more.disk_mib, ..Resources::default() },
        };
        let mut requirements = requirements.clone().with_data_on(&claim.agent, hostname, needed);
        requirements.ignores_cordon = claim.copies.stopped_incarnation == Some(claim.task.incarnation);
        if claim.is_held() {
            requirements.of_agent.push(RequirementKind::HeldData.into());
        }
        requirements
    }

    /// Prepares the volumes of a state that may be older than the disks of the agents, as one from a backup is. Any copy may have
    /// got new writes since, so none may be overwritten or deleted for a reason that this state has.
    pub fn doubt_volumes(&mut self) {
        if mutants::is_enabled(mutants::Mutant::TrustOldVolumes) {
            return;
        }
        self.withdraw_deletions();
        for claim in self.volumes.values().cloned().collect::<Vec<_>>() {
            let mut claim = Arc::unwrap_or_clone(claim);
            claim.copies.transfer = None;
            claim.leave_mirror(self.now);
            claim.copies.former.clear();
            self.volumes.insert(claim.key(), Arc::new(claim));
        }
    }

    /// Like [`Self::doubt_volumes`], for a state that lacks at most its last entries. Its mirrors stay usable for a failover, since
    /// their volumes may have been lost with the other masters. They get no further snapshot, as tasks may have written to them.
    pub fn doubt_last_entries(&mut self) {
        let before = self.volumes.clone();
        self.doubt_volumes();

        for (key, claim) in before.iter().filter(|(_, claim)| claim.copies.mirror.latest.is_some()) {
            if let Some(mirror) =
                self.volumes.get_mut(key).map(|claim| &mut Arc::make_mut(claim).copies.mirror)
            {
                mirror.latest.clone_from(&claim.copies.mirror.latest);
                mirror.is_doubted = true;
            }
        }
    }

    /// Has the copies that wait for their deletion set aside instead.
    pub(crate) fn withdraw_deletions(&mut self) {
        self.released_volumes.clear();
        for claim in self.volumes.values().filter(|claim| claim.is_released).cloned().collect::<Vec<_>>() {
            let claim = VolumeClaim { keeps_data: true, ..Arc::unwrap_or_clone(claim) };
            self.volumes.insert(claim.key(), Arc::new(claim));
        }
    }

    /// Adds a claim and reserves its resources.
    pub(crate) fn insert_claim(&mut self, claim: VolumeClaim) {
        if let Some(agent) = self.agents.get_mut(&claim.agent).map(Arc::make_mut) {
            agent.reserved = agent.reserved.plus(&claim.reserved);
        }
        self.volumes.insert(claim.key(), Arc::new(claim));
    }

    /// Removes a claim and frees its resources.
    pub(crate) fn remove_claim(&mut self, key: &VolumeKey) -> Option<Arc<VolumeClaim>> {
        let claim = self.volumes.remove(key)?;
        if let Some(agent) = self.agents.get_mut(&claim.agent).map(Arc::make_mut) {
            agent.reserved = agent.reserved.minus(&claim.reserved);
        }
        Some(claim)
    }

    /// Returns what a task reserves itself: nothing if the claim of its instance does, as for apps.
    pub(crate) fn own_resources(&self, task: &Task) -> Resources {
        let is_claimed = task.id.app().is_some() && self.claim_of(task).is_some();
        if is_claimed { Resources::default() } else { task.app.resources() }
    }
}
