//! The ways on for a volume whose data is out of reach: its mirror, its backup, or a copy on another machine.
//!
//! A [`Recovery`] is a list of typed steps, with what they cost. `status` and alerts print the steps as commands, and the web UI sends
//! them as requests, so both do the same. [`Recovery::all`] orders the ways by what they lose.

use std::fmt;

use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use state::agent_condition::ObservedConditions;
use state::{
    Agent, Presence, Replica, ReplicaRole, State, Volume, VolumeClaim, VolumeTransferKind, short_task,
};

use crate::measured::volume_copies::{SetAsideCopy, VolumeFinding};

/// One command of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryStep {
    /// A person says that this machine is off.
    MachineOff(AgentId),
    FailOver {
        volume: TaskId,
        /// Otherwise the machine responds, and lacks the data.
        is_machine_off: bool,
    },
    Restore {
        /// The ids of shared volumes, the short id of a task, or the id of a backup.
        names: Vec<String>,
        to: Option<AgentId>,
    },
    /// With the id of a copy that is set aside.
    UseCopy(String),
}

impl fmt::Display for RecoveryStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MachineOff(agent) => write!(f, "clusterctl agents off {agent}"),
            Self::FailOver { volume, is_machine_off } => {
                let flag = if *is_machine_off { "--machine-is-off" } else { "--force" };
                write!(f, "clusterctl volumes failover {} {flag}", short_task(volume))
            }
            Self::Restore { names, to } => {
                write!(f, "clusterctl backups restore {}{}", names.join(" "), super::after(" --to ", to))
            }
            Self::UseCopy(copy) => write!(f, "clusterctl volumes use {copy}"),
        }
    }
}

/// Where the data comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoverySource {
    #[error("switches to the mirror")]
    Mirror,
    #[error("restores the last backup{}", super::only_if(*.is_newer_than_mirror, ", which is newer than the mirror,"))]
    Backup { is_newer_than_mirror: bool },
    #[error("goes on with the copy")]
    Copy,
}

/// The steps with which volumes go on without their data.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error(
    "`{}` {origin} on {host}, without the writes since {at}",
    Vec::from_iter(.steps.iter().map(ToString::to_string)).join(" && ")
)]
pub struct Recovery {
    pub steps: Vec<RecoveryStep>,
    pub origin: RecoverySource,
    /// The machine on which the tasks start.
    pub host: String,
    /// Later writes are lost.
    pub at: Timestamp,
    /// The task of a claim that stands for the volumes.
    pub volume: TaskId,
    /// Whether a person has to switch the machine of the volumes off first.
    pub needs_machine_off: bool,
}

/// What the leader knows about volumes, beyond the state.
#[derive(Clone, Copy, Debug)]
pub struct VolumeEvidence<'a> {
    pub agents: &'a ObservedConditions,
    pub set_aside: &'a [SetAsideCopy],
    pub findings: &'a [(spec::task::volumes::VolumeKey, VolumeFinding)],
}

impl VolumeEvidence<'_> {
    /// Whether a machine is lost or silent, or its disk is dead.
    pub fn is_away(&self, state: &State, agent: &AgentId) -> bool {
        let is_lost = state.agents.get(agent).is_none_or(|agent| agent.presence == Presence::Lost);
        is_lost || self.agents.silent_seconds(agent).is_some() || self.agents.is_disk_dead(agent)
    }

    fn is_missing(&self, claim: &VolumeClaim) -> bool {
        self.findings.contains(&(claim.key(), VolumeFinding::Missing))
    }

    /// Returns the steps that restore backups of a person's choice to a volume. If its machine is away, they go to another one.
    pub fn steps_to_restore(
        &self,
        state: &State,
        claim: &VolumeClaim,
        names: Vec<String>,
    ) -> Vec<RecoveryStep> {
        if !self.is_away(state, &claim.agent) {
            return vec![RecoveryStep::Restore { names, to: None }];
        }
        let is_there = |agent: &AgentId| !self.is_away(state, agent);
        let roomiest =
            || state.target_for_claim(claim, |agent| agent.can_hold_trees() && is_there(&agent.id));
        let to = state.agent_for_restore(claim).filter(is_there).or_else(|| Some(roomiest()?.id.clone()));
        let mut steps = Vec::from_iter(machine_off(state, &claim.agent));
        steps.push(RecoveryStep::Restore { names, to });
        steps
    }
}

/// Returns the step that declares a machine off, unless it is lost already.
fn machine_off(state: &State, agent: &AgentId) -> Option<RecoveryStep> {
    match state.agents.get(agent)?.presence {
        Presence::Lost => None,
        Presence::NotLost => Some(RecoveryStep::MachineOff(agent.clone())),
    }
}

fn is_reachable(state: &State, agent: &AgentId) -> bool {
    state.agents.get(agent).is_some_and(|agent| agent.presence == Presence::NotLost)
}

impl Recovery {
    /// Returns all ways on for a volume, the one that loses least first. There are none while its data is in reach, and while the
    /// masters bring it back by themselves.
    pub fn all(
        state: &State,
        evidence: VolumeEvidence<'_>,
        claim: &VolumeClaim,
        now: Timestamp,
    ) -> Vec<Self> {
        let is_away = evidence.is_away(state, &claim.agent);
        let may_be_missing = !evidence.findings.is_empty();
        if !(is_away || may_be_missing) || claim.is_released || state.awaits_backup(claim) {
            return Vec::new();
        }
        let set = state.volume(claim);
        if !is_away && !set.claims.iter().any(|claim| evidence.is_missing(claim)) {
            return Vec::new();
        }

        let mirror = Self::of_mirror(state, &set, is_away);
        match claim.copies.transfer.as_ref().map(|transfer| transfer.kind) {
            // It waits for tasks that cannot end.
            Some(VolumeTransferKind::Failover) if is_away && set.tasks().next().is_some() => {
                return Vec::from_iter(mirror);
            }
            Some(kind) if !kind.reads_data() => return Vec::new(),
            _ => {}
        }
        let is_automatic = set.check_automatic(now).is_ok() && set.check_leases().is_ok();
        if is_automatic && is_away && !evidence.agents.is_disk_dead(&claim.agent) {
            return Vec::new();
        }

        let mut ways = Vec::from_iter(Self::of_newest_copy(state, &set, evidence.set_aside, is_away));
        ways.extend(Self::of(state, &set, is_away));
        let has_usable_mirror = set.snapshot().is_ok_and(|it| is_reachable(state, &it.copy.agent));
        if has_usable_mirror && ways.iter().all(|way| way.origin != RecoverySource::Mirror) {
            ways.extend(mirror);
        }
        if state.is_of_member(claim) {
            // The other members would overwrite what is restored.
            ways.retain(|way| way.origin == RecoverySource::Mirror);
        }
        ways
    }

    pub(super) fn short_id(&self) -> String {
        short_task(&self.volume)
    }

    /// Returns the newer of the mirror and the backup; `None` if neither has all volumes. `is_away`: the machine of the volumes does
    /// not respond, and a person switches it off.
    pub(crate) fn of(state: &State, set: &Volume<'_>, is_away: bool) -> Option<Self> {
        let (mirror, source) = (Self::of_mirror(state, set, is_away), state.agents.get(&set.first().agent)?);
        let best = set.best_replica(None).filter(|best| best.role == ReplicaRole::Backup);
        let Some(at) = best.and_then(|backup| backup.at) else { return mirror };

        let mirrored_on = set.snapshot().ok().map(|it| &it.copy.agent).filter(|it| is_reachable(state, it));
        let to = match mirrored_on {
            Some(agent) => agent.clone(),
            None => state.target_for_claim(set.first(), Agent::can_hold_trees)?.id.clone(),
        };
        let saved = Vec::from_iter(set.backed_up());
        let mut steps = if saved.len() < set.claims.len() {
            // Only the mirror has the volumes without a backup.
            mirror?.steps
        } else if is_away {
            Vec::from_iter(machine_off(state, &source.id))
        } else {
            Vec::new()
        };
        let name =
            |claim: &&VolumeClaim| claim.shared_id().map_or_else(|| short_task(&claim.task), str::to_owned);
        steps.push(RecoveryStep::Restore { names: saved.iter().map(name).collect(), to: Some(to.clone()) });
        Some(Self {
            steps,
            origin: RecoverySource::Backup { is_newer_than_mirror: mirrored_on.is_some() },
            host: state.host_of(&to),
            at,
            volume: set.first().task.clone(),
            needs_machine_off: is_away,
        })
    }

    /// Like [`Self::of`], whatever backups there are.
    pub(crate) fn of_mirror(state: &State, set: &Volume<'_>, is_away: bool) -> Option<Self> {
        let (snapshot, volume) = (set.snapshot().ok()?, set.first().task.clone());
        Some(Self {
            steps: vec![RecoveryStep::FailOver { volume: volume.clone(), is_machine_off: is_away }],
            origin: RecoverySource::Mirror,
            host: state.host_of(&snapshot.copy.agent),
            at: snapshot.taken_at,
            volume,
            needs_machine_off: is_away,
        })
    }

    /// Returns the copy that another machine has set aside, as after a move, if it is newer than the mirror and the backup.
    pub(crate) fn of_newest_copy(
        state: &State,
        set: &Volume<'_>,
        set_aside: &[SetAsideCopy],
        is_away: bool,
    ) -> Option<Self> {
        let claim = set.first();
        let is_usable = |copy: &&SetAsideCopy| {
            let is_whole = !copy.stored.label.is_incomplete && copy.stored.label.emptied.is_none();
            let is_elsewhere = copy.agent != claim.agent && is_reachable(state, &copy.agent);
            is_whole && is_elsewhere && copy.volume == Some(claim.key())
        };
        // The newest come first.
        let copy = set_aside.iter().find(is_usable)?;
        let at = copy.left_at.or(copy.stored.content.map(|content| content.written_at))?;
        let replica = Replica { role: ReplicaRole::Former, copy: None, at: copy.left_at, is_covered: false };
        if set.best_replica(Some(replica))?.role != ReplicaRole::Former {
            return None;
        }

        let mut steps = if is_away { Vec::from_iter(machine_off(state, &claim.agent)) } else { Vec::new() };
        steps.push(RecoveryStep::UseCopy(copy.id()));
        Some(Self {
            steps,
            origin: RecoverySource::Copy,
            host: state.host_of(&copy.agent),
            at,
            volume: claim.task.clone(),
            needs_machine_off: is_away,
        })
    }
}
