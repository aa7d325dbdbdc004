//! Backups, restores and moves of persistent volumes.
//!
//! A transfer has two states. At first the task keeps running while data is copied. Then the volumes are *held*: the task is
//! stopped, and no other one starts. A move or a restore writes to a new directory that no task knows, and one command switches the
//! claim to it. So whenever a process dies, the claim names one complete copy, and only that copy can have a task. The claim names
//! the copy from before until a task has been healthy with the new one. A copy that no claim names is set aside on its agent.
//!
//! Claims whose transfers have the same id are held and switched together, which makes a restore of several whole. `MoveStep`
//! lists the steps, each with what happens if the leader dies there. A new leader continues a move, and ends every backup or
//! restore that none of its own requests serves, so a hold needs no lease.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use base::ids::{AgentId, AppId, RunId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::app::App;
use spec::primitives::resources::Resources;
use spec::task::volumes::VolumeKey;

use crate::feasibility::{Allocated, AppTaskCounts, Reason, Requirements};
use crate::model::{Agent, HostPathNote, Mirror, MirrorRefusal, MirrorStep, Presence, State, VolumeClaim};
use crate::past::OldRule;

/// How long a failure is shown.
const FAILURE_SHOWN_MILLIS: u64 = 24 * 3_600_000;

/// What a transfer does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum VolumeTransferKind {
    /// Sends the data to a client.
    Backup,
    /// Replaces the data with an archive from a client.
    Restore,
    /// Copies the data to another agent.
    Move,
    /// Goes back to the copy from before the last move or restore.
    Revert,
    /// Goes on with the mirror.
    Failover,
}

impl VolumeTransferKind {
    /// Returns its name, as in `clusterctl volumes`.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Whether it reads the current data. The others also work if its agent is gone.
    pub fn reads_data(self) -> bool {
        matches!(self, Self::Backup | Self::Move)
    }

    /// Whether it ends with the request of its client. The leader carries out the others by itself.
    pub fn needs_client(self) -> bool {
        matches!(self, Self::Backup | Self::Restore)
    }
}

/// One copy of the volumes of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeCopy {
    /// The agent that has it.
    pub agent: AgentId,
    /// The id of the transfer that has written it; 0 for the copy that the first task got.
    pub number: u64,
}

/// A copy that tasks have left for another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerCopy {
    /// The copy.
    pub copy: VolumeCopy,
    /// Time of the switch.
    pub left_at: Timestamp,
    /// Whether only moves lie between it and the copy in use, which therefore has all of its writes.
    pub is_replaced: bool,
}

/// A transfer that has not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeTransfer {
    /// A random number other than 0.
    pub id: u64,
    /// What it does.
    pub kind: VolumeTransferKind,
    /// Time at which it began.
    pub began_at: Timestamp,
    /// The copy that the next task is to use; `None` for a backup.
    pub target: Option<VolumeCopy>,
    /// Whether the task is stopped, or being stopped, and no other one starts.
    pub is_held: bool,
}

base::tagged_fields!(VolumeTransfer {
    1 id;
    2 kind;
    3 began_at;
    4 target = None;
    5 is_held = false;
});

/// What transfers add to a claim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeCopies {
    /// The [`VolumeCopy::number`] of the copy that tasks use.
    pub number: u64,
    /// The copies that tasks have used before, the oldest first. They are set aside when a task has been healthy.
    pub previous: Vec<VolumeCopy>,
    /// The transfer in progress.
    pub transfer: Option<VolumeTransfer>,
    /// Why the last transfer has failed.
    pub failure: Option<String>,
    /// The incarnation of the last task that a transfer has stopped. Its successor may start on a cordoned agent, or else a backup
    /// or a failed move would end in an outage. A shared volume has a value here until one of the successors ends.
    pub stopped_incarnation: Option<u32>,
    /// Time of `failure`.
    pub failed_at: Timestamp,
    /// The latest copies that tasks have left, the oldest first. They may be gone.
    pub former: Vec<FormerCopy>,
    /// Whether a person has dealt with `failure`, so that it is no problem of the cluster.
    pub is_failure_dismissed: bool,
    /// The [repository](crate::ReleaseNote::repository) that the group of a shared volume had when it was removed.
    pub repository: String,
    /// The copy on another agent that follows the one in use.
    pub mirror: Mirror,
    /// Whether an app has left the shared volume with it in `backupExclude`. That holds while no app of its group mounts it.
    pub was_excluded: bool,
    /// The shared volumes that an app mounted with this one when it was removed. They stay connected, so a project that is down
    /// comes back with data of one instant.
    pub left_with: BTreeSet<VolumeKey>,
    /// Whether a task of a new shared volume was lost before it was reported running. It may have written all the same.
    pub may_have_data: bool,
    /// The directory of the machine that it stands for, if it is an anchor. Since level 20.
    pub host_path: Option<HostPathNote>,
}

base::tagged_fields!(VolumeCopies {
    1 number = 0;
    2 previous = Vec::new();
    3 transfer = None;
    4 failure = None;
    5 stopped_incarnation = None;
    6 failed_at = Timestamp::default();
    7 former = Vec::new();
    8 is_failure_dismissed = false;
    9 mirror = Mirror::default();
    10 was_excluded = false;
    11 left_with = BTreeSet::new();
    12 may_have_data = false;
    13 host_path = None;
    14 repository = String::new();
});
base::serde_as_tagged_fields!(VolumeTransfer, VolumeCopies);

/// One step of a transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeCommand {
    /// The key of the claim.
    pub volume: VolumeKey,
    /// The id of the transfer; for [`VolumeStep::DeletePrevious`] the number of the copy that tasks use.
    pub id: u64,
    /// What to do.
    pub step: VolumeStep,
}

/// What a [`VolumeCommand`] does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeStep {
    /// Begins a transfer.
    Begin {
        /// What it does.
        kind: VolumeTransferKind,
        /// The agent to which a move or a restore writes; by default the one that has the volumes.
        to: Option<AgentId>,
    },
    /// Stops the task, and lets no other one start.
    Hold,
    /// Ends the transfer, and has the next task use its target, which must be complete and synced.
    Switch,
    /// Ends the transfer without a switch. The claim no longer names what it has written.
    End {
        /// Why; `None` for a complete backup.
        failure: Option<String>,
    },
    /// Gives up the copies from before, if the task is healthy.
    DeletePrevious,
    /// Deletes a shared volume that no app mounts.
    Delete,
    /// Notes that a person knows of the last failure.
    DismissFailure,
    /// Creates the shared volume that the key's owner names, unless it exists, so that a restore can fill it before its first task.
    Create {
        /// The agent that is to have it.
        on: AgentId,
    },
    /// Changes the mirror, and those of connected volumes.
    Mirror(MirrorStep),
    /// Notes whether an anchor carries its directory.
    NoteHostPath(HostPathNote),
}

/// Why a [`VolumeCommand`] was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
#[allow(missing_docs, reason = "the messages say what they are")]
pub enum VolumeRefusal {
    #[error("The volume does not exist, or is being deleted")]
    NoVolume,
    #[error("A {} of the volume is in progress: wait for it, or stop it with `clusterctl volumes cancel VOLUME`", .0.name())]
    Busy(VolumeTransferKind),
    #[error("The transfer was cancelled")]
    Ended,
    #[error("The task of the volume has not stopped")]
    InUse,
    #[error("A run uses the volume: wait for its end, or stop it")]
    UsedByRun,
    #[error("The volume is on {0} already")]
    AlreadyThere(String),
    #[error(
        "The volume has no move or restore to take back. Once the task is healthy, the earlier copy is set aside: `clusterctl \
         volumes` lists it, and `clusterctl volumes use COPY` goes back to it"
    )]
    NoPrevious,
    #[error("Agent {0} is lost")]
    AgentLost(String),
    #[error("Agents copy volumes since version 0.4: upgrade the one on {0}")]
    OldAgent(String),
    #[error(
        "Only shared volumes are deleted by themselves. Those of an instance go with `clusterctl kill TASK --wipe`, or with their app"
    )]
    NotShared,
    #[error("The app runs on every agent, and has a volume on that one already")]
    OnePerAgent,
    #[error("{0} mounts the volume: remove that app or its mount first")]
    Mounted(AppId),
    #[error(
        "An app mounts the volume together with {0}, and would be down while they are apart. Back up both, and restore them with \
         `--to HOST`"
    )]
    NotAlone(String),
    #[error(
        "Only {0} serve, so this one cannot stop without the loss of their majority. Repeat this when the others are healthy"
    )]
    NeededMember(crate::Majority),
    #[error("The task cannot run on {host}: {}", .reason.text())]
    DoesNotFit { host: String, reason: Reason },
    #[error(transparent)]
    Mirror(#[from] MirrorRefusal),
    #[error("{0} has a mirror or a backup, and would start empty without this agent")]
    WouldStartEmpty(String),
    #[error(
        "{0} is lost, and its task may still write to the volume there. Switch that machine off, run `clusterctl agents off {0}`, \
         and repeat this"
    )]
    MayBeOn(String),
}

impl VolumeClaim {
    /// Returns the copy that tasks use.
    pub fn current_copy(&self) -> VolumeCopy {
        VolumeCopy { agent: self.agent.clone(), number: self.copies.number }
    }

    /// Returns the key under which agents know the copy with this number.
    pub fn directory(&self, number: u64) -> VolumeKey {
        let key = self.key();
        if number == 0 { key } else { VolumeKey { member: format!("{}.{number:x}", key.member), ..key } }
    }

    /// Returns the copies that no task uses: the previous ones, the mirror, and the one that is being written.
    pub fn other_copies(&self) -> impl Iterator<Item = &VolumeCopy> {
        let target = self.transfer_target().filter(|target| !self.copies.previous.contains(target));
        let mirrors = self.copies.mirror.copies().filter(move |copy| Some(*copy) != target);
        self.copies.previous.iter().chain(target).chain(mirrors)
    }

    /// Returns the target of the transfer in progress.
    pub fn transfer_target(&self) -> Option<&VolumeCopy> {
        self.copies.transfer.as_ref()?.target.as_ref()
    }

    /// Whether a transfer keeps tasks from starting.
    pub fn is_held(&self) -> bool {
        self.copies.transfer.as_ref().is_some_and(|transfer| transfer.is_held)
    }

    /// Returns why the last transfer has failed, unless that was long before `now`.
    pub fn recent_failure(&self, now: Timestamp) -> Option<&str> {
        self.copies
            .failure
            .as_deref()
            .filter(|_| now.millis_since(self.copies.failed_at) < FAILURE_SHOWN_MILLIS)
    }

    /// Returns the name of the instance, such as `worker-2`, if it is of a job.
    pub fn job_instance(&self) -> Option<&str> {
        self.job_key.as_ref().filter(|key| key.shared_id().is_none())?.member.split('.').next()
    }
}

impl State {
    /// Returns the definition from which the next task with these volumes starts; `None` if the job no longer has its role.
    /// For a shared volume it is that of any of its apps.
    pub fn definition_of_claim(&self, claim: &VolumeClaim) -> Option<App> {
        if claim.shared_id().is_some() {
            return self.apps_sharing(claim).first().map(|entry| App::clone(&entry.app));
        }
        let Some(run) = claim.task.run() else { return Some(App::clone(&self.app_of(&claim.task)?.app)) };
        let (job, (role, _)) = (&self.job(&run.job)?.job, claim.job_instance()?.rsplit_once('-')?);
        let position = job.roles.iter().position(|it| &*it.name == role)?;
        Some(job.role_definition(&RunId::lowest(run.job.clone()), position))
    }

    /// Returns a function that checks whether the instance, or the apps of a shared volume, could run on another agent.
    pub(in crate::model) fn fit_of_claim(
        &self,
        claim: &VolumeClaim,
    ) -> Option<impl Fn(&Agent) -> Result<(), Reason> + use<>> {
        let needs = match claim.shared_id() {
            Some(_) => self.needs_of_sharing_apps(claim),
            None => vec![self.needs_of_instance(claim)?],
        };
        Some(move |agent: &Agent| {
            needs
                .iter()
                .try_for_each(|(required, counts)| required.check(agent.view(), counts, Allocated::Any))
        })
    }

    /// Returns the requirements of each app of a shared volume, each with the resources of all their tasks.
    fn needs_of_sharing_apps(&self, claim: &VolumeClaim) -> Vec<(Requirements, AppTaskCounts)> {
        let tasks = self.tasks_with_volumes(claim);
        let all = tasks.iter().fold(Resources::default(), |sum, task| sum.plus(&task.app.resources()));
        let needs = self.apps_sharing(claim).into_iter().map(|entry| {
            let mut required = self.requirements_on_any_machine(&entry.app);
            required.amounts.resources = required.amounts.resources.zip(&all, u64::max);
            (required, AppTaskCounts::of(&entry.app))
        });
        needs.collect()
    }

    fn needs_of_instance(&self, claim: &VolumeClaim) -> Option<(Requirements, AppTaskCounts)> {
        let definition = self.definition_of_claim(claim)?;
        let requirements = match claim.job_key {
            Some(_) => self.requirements_of_instance(&definition),
            None => self.requirements_of(&definition),
        };
        // Other instances count for constraints also while they have no task, because they can start nowhere else.
        let mut counts = AppTaskCounts::of(&definition);
        let others = claim.task.app().into_iter().flat_map(|app| self.volume_claims(app));
        for other in others.filter(|other| other.task != claim.task && !other.is_released) {
            let agent = other.transfer_target().map_or(&other.agent, |target| &target.agent);
            if let Some(agent) = self.agents.get(agent) {
                counts.add(&definition, &agent.info);
            }
        }
        Some((requirements, counts))
    }

    /// Checks that the transfer can go on. Nothing is reserved on its target, so each step checks again.
    pub fn check_transfer(
        &self,
        claim: &VolumeClaim,
        transfer: &VolumeTransfer,
    ) -> Result<(), VolumeRefusal> {
        if claim.is_released {
            return Err(VolumeRefusal::NoVolume);
        }
        if transfer.kind == VolumeTransferKind::Failover {
            if claim.copies.mirror.stray_since.is_some() {
                return Err(MirrorRefusal::MayStillRun(self.host_of(&claim.agent)).into());
            }
            if let Some(other) = self.written_since_failover(claim, transfer) {
                return Err(MirrorRefusal::NoSnapshot(other.path()).into());
            }
        } else if !self.gives_up_task(claim, transfer) {
            self.agent_not_lost(&claim.agent)?;
        } else if transfer.kind == VolumeTransferKind::Revert
            && !self.follows(OldRule::VolumesGoWithAgent)
            && !self.is_known_off(&claim.agent)
        {
            return Err(VolumeRefusal::MayBeOn(self.host_of(&claim.agent)));
        }
        if transfer.kind.reads_data() {
            check_version(self.agent_not_lost(&claim.agent)?)?;
        }
        let Some(target) = &transfer.target else { return Ok(()) };
        let agent = self.agent_not_lost(&target.agent)?;
        let host = || agent.info.hostname.clone();
        if let Some(other) =
            (transfer.kind == VolumeTransferKind::Move).then(|| self.volume_left_behind(claim)).flatten()
        {
            return Err(VolumeRefusal::NotAlone(other.to_owned()));
        }
        match transfer.kind {
            VolumeTransferKind::Revert => Ok(()),
            VolumeTransferKind::Move if agent.id == claim.agent => Err(VolumeRefusal::AlreadyThere(host())),
            _ if agent.id == claim.agent => check_version(agent),
            _ => {
                check_version(agent)?;
                let fit = self.fit_of_claim(claim).ok_or(VolumeRefusal::NoVolume)?;
                fit(agent).map_err(|reason| VolumeRefusal::DoesNotFit { host: host(), reason })
            }
        }
    }

    pub(in crate::model) fn agent_not_lost(&self, id: &AgentId) -> Result<&Agent, VolumeRefusal> {
        match self.agents.get(id) {
            Some(agent) if agent.presence == Presence::NotLost => Ok(agent),
            Some(agent) => Err(VolumeRefusal::AgentLost(agent.info.hostname.clone())),
            None => Err(VolumeRefusal::AgentLost(id.to_string())),
        }
    }

    /// Whether a transfer goes on without knowing that the task has ended. That takes a person's decision, so the agent must have
    /// been lost already when the transfer was asked for.
    fn gives_up_task(&self, claim: &VolumeClaim, transfer: &VolumeTransfer) -> bool {
        let was_lost =
            |agent: &Agent| agent.presence == Presence::Lost && agent.presence_since <= transfer.began_at;
        matches!(transfer.kind, VolumeTransferKind::Restore | VolumeTransferKind::Revert)
            && self.agents.get(&claim.agent).is_some_and(|agent| was_lost(agent))
    }

    /// Whether the volumes are held and their task has ended, or was given up.
    pub fn is_at_rest(&self, claim: &VolumeClaim) -> bool {
        let held = claim.copies.transfer.as_ref().filter(|transfer| transfer.is_held);
        held.is_some_and(|transfer| {
            self.tasks_with_volumes(claim).is_empty() || self.gives_up_task(claim, transfer)
        })
    }

    /// Whether a move has to wait before it stops the task, because another instance of the app has not come back from a transfer, or
    /// because members need it for their majority.
    pub fn awaits_other_instance(&self, claim: &VolumeClaim) -> bool {
        let Some(entry) = self.app_of(&claim.task).filter(|_| claim.job_key.is_none()) else { return false };
        let serves = |claim: &VolumeClaim| self.tasks.get(&claim.task).is_some_and(|task| task.is_serving());
        let claims = || self.volume_claims(&entry.app.id);
        self.check_budget(claim).is_err()
            || serves(claim)
                && claims().filter(|other| serves(other)).count() < entry.app.instances as usize
                && claims()
                    .any(|other| !serves(other) && (other.is_held() || !other.copies.previous.is_empty()))
    }

    /// Checks that a transfer may stop the task with these volumes now.
    pub fn check_budget(&self, claim: &VolumeClaim) -> Result<(), VolumeRefusal> {
        let needed = self.tasks.get(&claim.task).and_then(|task| self.majority_needing(task, |_| false));
        needed.map_or(Ok(()), |majority| Err(VolumeRefusal::NeededMember(majority)))
    }

    /// Returns an agent to which the volumes can move: that of their mirror, or else the one with the most free memory. Moves in
    /// progress count as done.
    pub fn target_for_claim(
        &self,
        claim: &VolumeClaim,
        is_usable: impl Fn(&Agent) -> bool,
    ) -> Option<&Agent> {
        let moved = self.transferred_together(claim, VolumeTransferKind::Move);
        let fits: Vec<_> = moved.iter().map(|claim| self.fit_of_claim(claim)).collect::<Option<_>>()?;
        let fit = |agent: &Agent| fits.iter().try_for_each(|fit| fit(agent));
        let mut arriving: BTreeMap<&AgentId, Resources> = BTreeMap::new();
        for other in self.volumes.values() {
            if let Some(target) = other.transfer_target().filter(|target| target.agent != other.agent) {
                let sum = arriving.entry(&target.agent).or_default();
                *sum = sum.plus(&other.reserved);
            }
        }
        let free = |agent: &Agent| agent.free().minus(&arriving.get(&agent.id).copied().unwrap_or_default());
        let others = self.agents.values().map(|agent| &**agent).filter(|agent| agent.id != claim.agent);
        let mirror = claim.copies.mirror.complete_copy().map(|copy| &copy.agent);
        others
            .filter(|agent| is_usable(agent) && check_version(agent).is_ok())
            .filter(|agent| claim.reserved.fits(&free(agent)) && fit(agent).is_ok())
            .min_by_key(|agent| {
                (Some(&agent.id) != mirror, Reverse(free(agent).mem_mib.saturating_sub(agent.unreserved_mib)))
            })
    }
}

fn check_version(agent: &Agent) -> Result<(), VolumeRefusal> {
    if agent.follows(OldRule::NoCopiesOfVolumes) {
        return Err(VolumeRefusal::OldAgent(agent.info.hostname.clone()));
    }
    Ok(())
}
