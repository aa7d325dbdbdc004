//! What is left to do until a machine may reboot, and until it is back in service. Pure.
//!
//! There is no lock that could expire or be left behind. A machine goes down only while every other one answers and none is drained,
//! so a machine that has not returned also stops the next reboot. The state records which drain is a reboot's, and a later attempt
//! takes that up. All else is in a [`Reboot`], which the client hands back with each request, so any leader continues.

use std::collections::BTreeMap;

use base::ids::{AgentId, AppId, TaskId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use state::agent_condition::ObservedConditions;
use state::{Agent, AppEntry, Condition, MachineWork, Presence, State, Task, VolumeClaim};

use crate::measured::master_status::MasterStatus;
use crate::reasons::StayReason;
use crate::waits::{QueueReports, ends_late_because, stays_because};

/// Longest wait for the snapshots that follow the stop of tasks. They are down meanwhile.
const LAST_SNAPSHOT_MILLIS: u64 = 10_000;

/// The stages in their order. Each says what has been reached, or is under way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RebootStage {
    /// Nothing is known yet.
    #[default]
    New,
    /// The cluster can spare a machine. Nothing is changed yet.
    Checked,
    /// Volumes with a mirror move there, one at a time.
    Moving,
    /// Tasks that can move do so.
    Draining,
    /// The other tasks stop.
    Stopping,
    /// Mirrors that could not take over get the last writes, in case the machine does not return.
    Mirroring,
    /// Nothing runs there.
    Drained,
    /// Its master does not lead. The client reboots it, and asks again when it has booted.
    Ready,
    /// Its agent and its master answer again.
    Returned,
    /// It has no fault that it did not have before.
    Sound,
    /// It takes tasks again.
    Recovering,
    /// Every app has as many healthy tasks as before.
    Done,
}

/// How far a reboot is, and how the cluster was before.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Reboot {
    /// The stage.
    pub stage: RebootStage,
    stage_since: Timestamp,
    began_at: Timestamp,
    /// Whether the agent is to be cordoned afterwards.
    pub was_cordoned: bool,
    /// The apps that lacked healthy tasks, with the number that they had.
    weak_apps: BTreeMap<AppId, u32>,
    /// The kinds of faults that the machine had.
    faults: Vec<String>,
    /// The volumes that were told to move. The last one may still be on its way.
    moved: Vec<TaskId>,
    awaits_move: bool,
}

/// A machine, and the cluster around it.
#[derive(Clone, Copy, Debug)]
pub struct RebootedMachine<'a> {
    /// Its agent.
    pub agent: Option<&'a Agent>,
    /// Whether its master leads.
    pub leads: bool,
    /// What its agent complains of: the kind of each fault, and its message.
    pub faults: &'a [(String, String)],
    /// All masters.
    pub masters: &'a [MasterStatus],
    /// Which agents are silent.
    pub agents: &'a ObservedConditions,
    /// Why tasks find no agent.
    pub reports: &'a QueueReports,
}

/// The next thing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RebootStep {
    /// Nothing but to ask again.
    GoOn,
    /// The same, after telling the person this.
    Tell(String),
    /// Nothing can be done until this is over.
    Wait(String),
    /// Move this volume to the agent with its mirror.
    Move(TaskId, AgentId),
    /// Drain the agent, without a deadline.
    Drain,
    /// End the tasks that are left.
    StopTasks,
    /// Let another master lead.
    HandOver,
    /// Let the agent take tasks.
    Resume,
    /// Cordon the agent again. That comes last, since it would keep out the tasks that were stopped.
    Cordon,
}

impl Reboot {
    /// Advances, and returns the step to take or why the machine must not go down. `is_forced`: tasks may stop that their apps need.
    pub fn next_step(
        &mut self,
        state: &State,
        machine: RebootedMachine<'_>,
        is_forced: bool,
        now: Timestamp,
    ) -> Result<RebootStep, String> {
        if let Err(gap) = check_whole(state, machine) {
            match self.stage {
                RebootStage::New | RebootStage::Checked | RebootStage::Drained => return Err(gap),
                RebootStage::Stopping
                | RebootStage::Mirroring
                | RebootStage::Recovering
                | RebootStage::Done => {}
                _ => return Ok(RebootStep::Wait(gap)),
            }
        }

        let (stage, step) = match (self.stage, machine.agent) {
            (RebootStage::New, _) => (RebootStage::Checked, RebootStep::GoOn),
            (RebootStage::Checked, _) => {
                *self = Self::of_cluster(state, machine, now);
                (RebootStage::Moving, RebootStep::GoOn)
            }
            (RebootStage::Moving, Some(agent)) => match self.next_move(state, agent) {
                Some(step) => return Ok(step),
                None => (RebootStage::Draining, RebootStep::Drain),
            },
            (RebootStage::Draining, Some(agent)) => match staying_task(state, agent, machine, is_forced, now)
            {
                Some(reason) => return Ok(RebootStep::Wait(reason)),
                None => (RebootStage::Stopping, RebootStep::StopTasks),
            },
            (RebootStage::Stopping, Some(agent)) if state.tasks_on(&agent.id).next().is_some() => {
                return Ok(RebootStep::Wait("its tasks have not stopped".to_owned()));
            }
            (RebootStage::Stopping, _) => (RebootStage::Mirroring, RebootStep::GoOn),
            (RebootStage::Mirroring, Some(agent))
                if let Some(reason) = self.late_mirror(state, agent, now) =>
            {
                return Ok(RebootStep::Wait(reason));
            }
            (RebootStage::Moving | RebootStage::Draining | RebootStage::Mirroring, _) => {
                (RebootStage::Drained, RebootStep::GoOn)
            }
            (RebootStage::Drained, _) if machine.leads && machine.masters.len() > 1 => {
                (RebootStage::Ready, RebootStep::HandOver)
            }
            (RebootStage::Drained, _) => (RebootStage::Ready, RebootStep::GoOn),
            (RebootStage::Ready, _) => (RebootStage::Returned, RebootStep::GoOn),
            (RebootStage::Returned, _) => {
                match machine.faults.iter().find(|(kind, _)| !self.faults.contains(kind)) {
                    Some((_, message)) => return Ok(RebootStep::Wait(message.clone())),
                    None => (RebootStage::Sound, RebootStep::GoOn),
                }
            }
            (RebootStage::Sound, _) => (RebootStage::Recovering, RebootStep::Resume),
            (RebootStage::Recovering, _) if let Some(reason) = self.weakened_app(state) => {
                return Ok(RebootStep::Wait(reason));
            }
            (RebootStage::Recovering, _) if self.was_cordoned => (RebootStage::Done, RebootStep::Cordon),
            (RebootStage::Recovering | RebootStage::Done, _) => (RebootStage::Done, RebootStep::GoOn),
        };

        self.stage = stage;
        self.stage_since = now;
        Ok(step)
    }

    /// Returns the step that puts the machine back as it was, for a client that gives up. One that may be down stays drained.
    pub fn step_back(&self) -> RebootStep {
        let is_changed = (RebootStage::Moving..=RebootStage::Drained).contains(&self.stage);
        match self.stage {
            _ if self.was_cordoned && (is_changed || self.stage == RebootStage::Recovering) => {
                RebootStep::Cordon
            }
            _ if is_changed => RebootStep::Resume,
            _ => RebootStep::GoOn,
        }
    }

    fn of_cluster(state: &State, machine: RebootedMachine<'_>, now: Timestamp) -> Self {
        let was_cordoned = machine.agent.is_some_and(|agent| match state.unfinished_work(agent) {
            Some(MachineWork::Reboot { was_cordoned }) => *was_cordoned,
            _ => agent.is_cordoned(),
        });
        let counts = services(state).map(|entry| (entry, healthy_tasks(state, entry)));
        let weak = counts.filter(|(entry, healthy)| *healthy < entry.app.instances);
        Self {
            began_at: now,
            was_cordoned,
            weak_apps: weak.map(|(entry, healthy)| (entry.app.id.clone(), healthy)).collect(),
            faults: machine.faults.iter().map(|(kind, _)| kind.clone()).collect(),
            ..Self::default()
        }
    }

    /// Returns `None` once every volume with a current mirror has had its turn.
    fn next_move(&mut self, state: &State, agent: &Agent) -> Option<RebootStep> {
        let is_claim = |claim: &VolumeClaim, id: &TaskId| claim.task.instance == id.instance;
        if self.awaits_move
            && let Some(claim) =
                state.volumes.values().find(|it| self.moved.last().is_some_and(|id| is_claim(it, id)))
        {
            let name = claim.path();
            if claim.copies.transfer.is_some() {
                return Some(RebootStep::Wait(format!("{name} is moving to its mirror")));
            }
            self.awaits_move = false;
            return Some(RebootStep::Tell(if claim.agent == agent.id {
                let why = claim.copies.failure.as_deref().unwrap_or("it stays on this machine");
                format!("moving {name} to its mirror has failed: {why}")
            } else {
                format!("{name} has moved to its mirror on {}", state.host_of(&claim.agent))
            }));
        }

        for volume in state.volumes_on(&agent.id) {
            let is_tried = volume.claims.iter().any(|claim| self.moved.iter().any(|id| is_claim(claim, id)));
            let is_current = volume.mirrors().all(|mirror| mirror.failure.is_none());
            if let Ok(snapshot) = volume.snapshot()
                && is_current
                && !is_tried
                && volume.tasks().next().is_some()
            {
                self.moved.push(volume.first().task.clone());
                self.awaits_move = true;
                return Some(RebootStep::Move(volume.first().task.clone(), snapshot.copy.agent.clone()));
            }
        }
        None
    }

    fn late_mirror(&self, state: &State, agent: &Agent, now: Timestamp) -> Option<String> {
        if now.millis_since(self.stage_since) >= LAST_SNAPSHOT_MILLIS {
            return None;
        }
        let volumes = state.volumes_on(&agent.id);
        let late =
            volumes.iter().find(|volume| volume.snapshot().is_ok_and(|it| it.taken_at < self.stage_since))?;
        Some(format!("the mirror of {} is behind", late.first().path()))
    }

    fn weakened_app(&self, state: &State) -> Option<String> {
        let is_weaker = |entry: &&AppEntry| {
            let wanted_before = entry.definition_in_force(self.began_at).map_or(0, |app| app.instances);
            let before = self.weak_apps.get(&entry.app.id).copied().unwrap_or(wanted_before);
            healthy_tasks(state, entry) < before.min(entry.app.instances)
        };
        let id = &services(state).find(is_weaker)?.app.id;
        Some(format!("{id} has fewer healthy tasks than before; see `clusterctl status {id}`"))
    }
}

/// Returns the apps that are meant to keep running.
fn services(state: &State) -> impl Iterator<Item = &AppEntry> {
    let apps = state.apps.values().map(AsRef::as_ref);
    apps.filter(|entry| !entry.is_removed && entry.app.schedule.is_none() && !entry.app.run_to_completion)
}

fn healthy_tasks(state: &State, entry: &AppEntry) -> u32 {
    let has_checks = !entry.app.health_checks.is_empty();
    let is_well =
        |task: &Task| if has_checks { task.is_healthy() } else { task.condition == Condition::Running };
    state.tasks_of(&entry.app.id).filter(|task| is_well(task)).count() as u32
}

/// Fails unless all agents and masters answer, and no agent is drained but this one for its reboot.
fn check_whole(state: &State, machine: RebootedMachine<'_>) -> Result<(), String> {
    for agent in state.agents.values() {
        let host = &agent.info.hostname;
        if agent.presence == Presence::Lost || machine.agents.silent_seconds(&agent.id).is_some() {
            return Err(format!("the agent on {host} does not answer"));
        }

        let is_own = machine.agent.is_some_and(|own| own.id == agent.id)
            && matches!(state.unfinished_work(agent), Some(MachineWork::Reboot { .. }));
        if agent.is_draining() && !is_own {
            return Err(format!(
                "{host} is drained, perhaps by another reboot; if none runs, `clusterctl status` shows how to go on"
            ));
        }
    }

    match machine.masters.iter().find(|master| master.reachable != Some(true)) {
        Some(away) => {
            Err(format!("the master {} does not answer", away.info.as_ref().map_or("", |info| &info.name)))
        }
        None => Ok(()),
    }
}

/// Says which task of a drained agent must not be stopped yet. One may be if its app is tied to the machine, or is served elsewhere.
fn staying_task(
    state: &State,
    agent: &Agent,
    machine: RebootedMachine<'_>,
    is_forced: bool,
    now: Timestamp,
) -> Option<String> {
    for task in state.tasks_on(&agent.id) {
        let id = &task.app.id;
        let entry = state.app_of(&task.id);
        if entry.is_some_and(|entry| entry.app.per_agent) {
            continue;
        }
        let stay = stays_because(state, task, machine.reports, machine.agents, now);
        let keeps_majority = matches!(stay, Some(StayReason::NeededMember(_)));
        let late = || ends_late_because(state, task, machine.agents).map(|reason| reason.to_string());
        let Some(reason) = stay.map(|reason| reason.to_string()).or_else(late) else {
            return Some(format!("{id} is still moving"));
        };

        let may_stop = entry.is_some_and(|entry| {
            let is_tied = entry.app.has_local_data() || !entry.app.constraints.is_empty();
            let here = state.tasks_of(id).filter(|other| other.agent == agent.id).count() as u32;
            state.agents.len() == 1 || is_tied || healthy_tasks(state, entry) > here
        });
        if !is_forced && (!may_stop || keeps_majority) {
            return Some(format!("{id} stays, and only --force stops it: {reason}"));
        }
    }
    None
}
