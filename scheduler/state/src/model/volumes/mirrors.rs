//! Mirrors: copies of volumes on another agent, each equal to its source at one past instant.
//!
//! A failover is a transfer whose target is the mirror. Like any other, it switches only when the state has no task with the
//! volumes. A task on a silent agent leaves the state when its lease is over, or when a person says that its machine is off. One that
//! is given up in another way may still run, and the claim remembers that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, AppId, TaskId};
use base::limits::FORMER_VOLUME_COPIES_MAX;
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::app::{App, FailoverPolicy, MirrorPolicy};
use spec::task::volumes::VolumeKey;
use spec::wire::RestartStage;

use super::VolumeClaim;
use crate::feasibility::speaks;
use crate::model::{Agent, FormerCopy, Presence, State, Task, VolumeCopy, VolumeRefusal, VolumeTransferKind};

/// The first version of the protocol with snapshots.
const MIRRORS_SINCE: u16 = 10;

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
}

base::tagged_fields!(Mirror {
    1 setting = None;
    2 target = None;
    3 latest = None;
    4 failure = None;
    5 stray_since = None;
    6 lost_period = None;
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

/// A change of the mirrors of a [`MirrorSet`].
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
    #[error("{0} has the field `mirror` or `failover`: remove it there")]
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
        let mirror = &self.copies.mirror;
        let left = before.copies().filter(|copy| mirror.copies().all(|kept| kept != *copy));
        let former = &mut self.copies.former;
        former.extend(left.map(|copy| FormerCopy {
            copy: copy.clone(),
            left_at: before.latest.as_ref().map_or(now, |latest| latest.taken_at),
            is_replaced: mirror.failure.is_none(),
        }));
        former.drain(..former.len().saturating_sub(FORMER_VOLUME_COPIES_MAX));
    }

    /// Sets the mirror aside. If one is still wanted, the leader begins another.
    pub(crate) fn leave_mirror(&mut self, now: Timestamp) {
        self.change_mirror(now, |mirror| (mirror.target, mirror.latest) = Default::default());
        self.copies.mirror.failure = None;
    }
}

impl Agent {
    /// Whether it takes snapshots and keeps mirrors.
    pub fn supports_mirrors(&self) -> bool {
        speaks(&self.info.version, MIRRORS_SINCE)
    }
}

/// Volumes that apps connect. Their mirrors are on one agent and of one instant, and they fail over together.
#[derive(Clone, Debug)]
pub struct MirrorSet<'a> {
    state: &'a State,
    /// At least one. The first stands for all in commands.
    pub claims: Vec<VolumeClaim>,
    apps: BTreeMap<&'a AppId, &'a Arc<App>>,
}

impl State {
    /// Whether a task has run with the volumes, or a restore has filled them.
    pub fn has_written(&self, claim: &VolumeClaim) -> bool {
        claim.has_data || self.tasks.get(&claim.task).is_some_and(|task| task.started_at.is_some())
    }

    /// Returns this claim, and those with data that are connected to it.
    pub fn mirror_set(&self, claim: &VolumeClaim) -> MirrorSet<'_> {
        let mut claims = self.transferred_together(claim, VolumeTransferKind::Move);
        claims.extend(self.left_together(claim).cloned());
        claims.retain(|other| other.has_data || other.task == claim.task);
        let own = self.app_of(&claim.task).filter(|_| claim.job_key.is_none());
        let entries = claims.iter().flat_map(|claim| self.apps_sharing(claim)).chain(own);
        MirrorSet { state: self, apps: entries.map(|entry| (&entry.app.id, &entry.app)).collect(), claims }
    }

    /// Returns the other volumes that share the mirror of this one, if no app mounts any of them. So a project that is down keeps
    /// mirrors of one instant.
    fn left_together<'a>(&'a self, claim: &'a VolumeClaim) -> impl Iterator<Item = &'a VolumeClaim> {
        let is_left = move |other: &VolumeClaim| {
            other.agent == claim.agent
                && other.copies.mirror.target == claim.copies.mirror.target
                && !other.is_released
                && self.apps_sharing(other).is_empty()
        };
        let has_mirror = claim.copies.mirror.target.is_some() && self.feature_level().since_0_6();
        let path =
            claim.shared_id().filter(|_| has_mirror && is_left(claim)).and_then(|id| id.rsplit_once('/'));
        let group = path.into_iter().flat_map(|(group, _)| self.shared_claims_in(group));
        group.map(|other| &**other).filter(move |other| other.task != claim.task && is_left(other))
    }

    /// Returns the sets with data that have a mirror or should have one.
    pub fn mirror_sets(&self) -> Vec<MirrorSet<'_>> {
        if self.volumes.is_empty() {
            return Vec::new();
        }
        let apps = self.apps.values().map(|entry| &entry.app).filter(|app| asks_for_mirror(app));
        let asked = apps.flat_map(|app| self.volume_claims(&app.id).chain(self.shared_claims(app)));
        let known = self.volumes.values().filter(|claim| claim.copies.mirror != Mirror::default());
        let mut seen = BTreeSet::new();
        let mut sets = Vec::new();
        for claim in known.chain(asked).filter(|claim| self.has_written(claim) && !claim.is_released) {
            if !seen.contains(&claim.task) {
                let set = self.mirror_set(claim);
                seen.extend(set.claims.iter().map(|claim| claim.task.clone()));
                sets.push(set);
            }
        }
        sets
    }

    /// Returns the mirror from which a move of the volumes can start.
    pub fn mirror_for_move(&self, claim: &VolumeClaim) -> Option<VolumeCopy> {
        let copy = claim.copies.mirror.target.as_ref()?;
        let is_current = |mirror: &Mirror| {
            mirror.target.as_ref() == Some(copy)
                && mirror.complete_copy() == Some(copy)
                && mirror.failure.is_none()
        };
        let moved = self.transferred_together(claim, VolumeTransferKind::Move);
        moved.iter().all(|claim| is_current(&claim.copies.mirror)).then(|| copy.clone())
    }

    /// Returns the volumes of an agent that can fail over, one for each set.
    pub fn mirrored_on(&self, agent: &AgentId) -> Vec<TaskId> {
        let sets = self
            .mirror_sets()
            .into_iter()
            .filter(|set| set.first().agent == *agent && set.snapshot().is_ok());
        sets.map(|set| set.first().task.clone()).collect()
    }

    /// Returns the host name of an agent, or its id if it is forgotten.
    pub fn host_of(&self, agent: &AgentId) -> String {
        self.agents.get(agent).map_or_else(|| agent.to_string(), |agent| agent.info.hostname.clone())
    }
}

fn asks_for_mirror(app: &App) -> bool {
    app.mirror.is_some() || app.failover.is_some()
}

impl MirrorSet<'_> {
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
    pub fn asking_app(&self) -> Option<&AppId> {
        self.apps.values().find(|app| asks_for_mirror(app)).map(|app| &app.id)
    }

    /// Returns how the mirrors are to be kept; `None` if nobody wants them.
    pub fn setting(&self) -> Option<MirrorSetting> {
        self.mirrors().find_map(|mirror| mirror.setting.clone()).or_else(|| {
            let policy = self.apps.values().filter_map(|app| app.mirror).min().unwrap_or_default();
            self.asking_app().map(|_| MirrorSetting { policy, to: None })
        })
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
            && agent.supports_mirrors()
            && source.supports_mirrors()
            && (is_open || self.check_fit(agent).is_ok())
    }

    /// Checks that the apps could run on an agent.
    pub fn check_fit(&self, agent: &Agent) -> Result<(), VolumeRefusal> {
        let mut fits = self.claims.iter().filter_map(|claim| self.state.fit_of_claim(claim));
        fits.try_for_each(|fit| fit(agent))
            .map_err(|reason| VolumeRefusal::DoesNotFit { host: agent.info.hostname.clone(), reason })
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
        if self.mirrors().any(|mirror| mirror.target.is_none()) {
            return Err(MirrorRefusal::Attempted.into());
        }
        self.check_fit(self.state.agent_not_lost(&snapshot.copy.agent)?)
    }
}
