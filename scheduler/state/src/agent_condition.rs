//! What keeps new tasks away from an agent and is not replicated: that it has no session with the leader and why, its
//! silence, and what it reports about its machine. The leader measures it and keeps it in memory; a new leader learns it within
//! seconds. Pure.
//!
//! An agent from which nothing arrives becomes, one after the other:
//!
//! 1. *silent* after 4.5 s, or at once when its session ends: it gets no new tasks.
//! 2. *disconnected* when it has no session, which the leader ends after 10 s. After an election all agents are disconnected
//!    until they have found the new leader.
//! 3. *unresponsive* after 10 s, or 30 s after an election if this leader has never heard from it: its tasks leave the DNS names
//!    that they share, and those that it has not confirmed start on other agents. The 30 s begin again when the leader was cut
//!    off.
//! 4. *lost* when it has been disconnected for 75 s (`--agent-timeout`): its tasks are unreachable. This is replicated
//!    ([`Presence`]).
//!
//! While the leader assumes that it is cut off ([`is_leader_cut_off`]), no agent becomes unresponsive or lost.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spec::ids::{AgentId, GroupId, Owner, RunId};
use spec::protocol::MachineConditions;
use spec::runtime::RuntimeKind;
use spec::time::Timestamp;

use crate::model::{Presence, State, Task};

/// The leader assumes that it is cut off when fewer than one in this many agents answer.
const AGENTS_PER_ANSWER: usize = 10;

/// The condition of one agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentCondition {
    /// Time since which the leader has received nothing from the agent, by the clock of
    /// [`MasterContext::elapsed`](master::context::MasterContext::elapsed). `None` while the agent has a
    /// session and sends its heartbeats.
    pub silent_since: Option<Duration>,
    /// Whether the agent has no session with this leader. After an election that is so for all agents, until they have
    /// found the new leader.
    #[serde(rename = "is_absent")]
    pub is_disconnected: bool,
    /// Whether the agent has had no session for so long that tasks which it has not confirmed start on others.
    pub is_unresponsive: bool,
    /// What the agent has found wrong with its machine.
    pub machine: MachineConditions,
    /// What `machine` was when the agent had its last session with this leader; `None` while it has one.
    #[serde(default)]
    pub last_machine: Option<Arc<MachineConditions>>,
    /// Why the leader has refused the last attempt of the agent to connect, if it has.
    #[serde(default)]
    pub refusal: Option<String>,
    /// The run that the free room of the agent is kept for. Only known while tasks of other runs are placed.
    #[serde(skip)]
    pub kept_for: Option<RunId>,
}

/// The agents with a condition that keeps tasks away.
pub type AgentConditions = BTreeMap<AgentId, Arc<AgentCondition>>;

/// The conditions of all agents at one moment. The leader sends them to other masters for their pages, so the names and
/// types of the fields are a part of that format (`api::ui::leader_data`).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ObservedConditions {
    conditions: Arc<AgentConditions>,
    now: Duration,
}

impl ObservedConditions {
    /// Takes the conditions at the time `now`, by their clock.
    pub fn new(conditions: Arc<AgentConditions>, now: Duration) -> Self {
        Self { conditions, now }
    }

    /// Returns the agents with a condition that keeps tasks away.
    pub fn of_agents(&self) -> &AgentConditions {
        &self.conditions
    }

    /// Returns for how many seconds the agent has been silent, if it is.
    pub fn silent_seconds(&self, agent: &AgentId) -> Option<u64> {
        let since = self.conditions.get(agent)?.silent_since?;
        Some(self.now.saturating_sub(since).as_secs())
    }

    /// Returns the time since which the agent is silent at `now`, if it is.
    pub fn silent_since(&self, agent: &AgentId, now: Timestamp) -> Option<Timestamp> {
        let seconds = self.silent_seconds(agent)?;
        Some(Timestamp::from_millis(now.millis().saturating_sub(seconds * 1000)))
    }

    /// Whether the leader was elected a moment ago and the agent has not connected to it yet.
    pub fn is_awaited(&self, agent: &AgentId) -> bool {
        let condition = self.conditions.get(agent);
        condition.is_some_and(|condition| condition.is_disconnected && condition.silent_since.is_none())
    }

    /// Returns the agents that are silent.
    pub fn silent_agents(&self) -> impl Iterator<Item = &AgentId> {
        let silent = self.conditions.iter().filter(|(_, condition)| condition.silent_since.is_some());
        silent.map(|(agent, _)| agent)
    }

    /// Whether the leader assumes that it is cut off ([`is_leader_cut_off`]).
    pub fn is_leader_cut_off(&self, state: &State) -> bool {
        is_leader_cut_off(state, |agent| self.silent_seconds(agent).is_some())
    }

    /// Returns why the leader refuses the agent, if it does. It may run and try again and again.
    pub fn refusal(&self, agent: &AgentId) -> Option<&str> {
        self.conditions.get(agent)?.refusal.as_deref()
    }

    /// Returns what the agent has found wrong with its machine, if it has told the leader of something.
    pub fn machine(&self, agent: &AgentId) -> Option<&MachineConditions> {
        self.conditions.get(agent).map(|condition| &condition.machine)
    }

    /// Returns what the agent has last reported about its disks, its memory and its processes, if it lacked some. That may be the
    /// reason why it does not answer.
    pub fn last_shortage(&self, agent: &AgentId) -> Option<String> {
        let condition = self.conditions.get(agent)?;
        let MachineConditions { disk, memory, processes, .. } =
            condition.last_machine.as_deref().unwrap_or(&condition.machine);
        let reports: Vec<&str> =
            [disk, memory, processes].into_iter().flatten().map(String::as_str).collect();
        (!reports.is_empty()).then(|| reports.join("; "))
    }

    /// Whether the agent answers, and its disk does not or cannot be written, so that tasks can neither start nor end there.
    pub fn is_disk_silent(&self, agent: &AgentId) -> bool {
        let condition = self.conditions.get(agent);
        condition.is_some_and(|it| it.machine.is_disk_silent && !it.is_silent_or_disconnected())
    }

    /// Whether the agent of the task cannot end it ([`AgentCondition::cannot_end`]).
    pub fn cannot_end(&self, task: &Task) -> bool {
        self.conditions.get(&task.agent).is_some_and(|condition| condition.cannot_end(task))
    }

    /// Returns the conditions for a client that sees one group: which part of a machine has a problem. What the agent says of it
    /// may name apps, images and files of other groups.
    pub fn without_reports(&self) -> Self {
        let general = |machine: &MachineConditions| {
            let MachineConditions { docker, disk, memory, dns, limits, is_disk_silent, processes } = machine;
            let disk_text =
                if *is_disk_silent { "a disk cannot be written" } else { "a disk is nearly full or slow" };
            MachineConditions {
                docker: docker.as_ref().map(|_| "Docker does not work".to_owned()),
                disk: disk.as_ref().map(|_| disk_text.to_owned()),
                memory: memory.as_ref().map(|_| "memory is nearly exhausted".to_owned()),
                dns: dns.as_ref().map(|_| "tasks do not see names of the cluster".to_owned()),
                limits: limits.as_ref().map(|_| "tasks run without CPU and memory limits".to_owned()),
                is_disk_silent: *is_disk_silent,
                processes: processes.as_ref().map(|_| "no more processes can be started".to_owned()),
            }
        };
        let conditions = self.conditions.iter().map(|(agent, condition)| {
            let machine = general(&condition.machine);
            let last_machine = condition.last_machine.as_deref().map(|machine| Arc::new(general(machine)));
            let condition = AgentCondition { machine, last_machine, ..AgentCondition::clone(condition) };
            (agent.clone(), Arc::new(condition))
        });
        Self { conditions: Arc::new(conditions.collect()), now: self.now }
    }
}

/// Whether so few agents answer that the leader has to assume that it is cut off, and not that the others have failed. To
/// declare these lost would only do harm: their tasks may serve, and hardly any agent is left that could take them. Silent
/// agents without tasks do not count, because machines that are no longer needed are switched off together.
pub fn is_leader_cut_off(state: &State, is_silent: impl Fn(&AgentId) -> bool) -> bool {
    let (mut answering, mut missing) = (0_usize, 0_usize);
    for agent in state.agents.values().filter(|agent| agent.presence == Presence::NotLost) {
        if is_silent(&agent.id) {
            missing += usize::from(!agent.tasks.is_empty());
        } else {
            answering += 1;
        }
    }
    missing > 0 && answering * AGENTS_PER_ANSWER < answering + missing
}

/// No agent has a condition.
pub static NO_CONDITIONS: AgentConditions = AgentConditions::new();

impl AgentCondition {
    /// Whether the leader cannot reach the agent now. That ends when the agent answers again or is declared lost.
    pub fn is_silent_or_disconnected(&self) -> bool {
        self.silent_since.is_some() || self.is_disconnected
    }

    /// Whether the agent answers and cannot end the task, because its disk does not answer or cannot be written or, for a
    /// container, because Docker does not work.
    pub fn cannot_end(&self, task: &Task) -> bool {
        let needs_docker = task.app.runtime() == RuntimeKind::Docker;
        let MachineConditions { docker, is_disk_silent, .. } = &self.machine;
        !self.is_silent_or_disconnected() && (*is_disk_silent || needs_docker && docker.is_some())
    }

    /// Whether tasks that the agent has not confirmed start on others: it does not respond, or cannot start them because its disk
    /// does not answer or cannot be written.
    pub fn loses_unconfirmed(&self) -> bool {
        self.is_unresponsive || self.machine.is_disk_silent
    }

    /// Whether the agent takes no new tasks at all.
    pub fn is_closed(&self) -> bool {
        // What is wrong with Docker keeps only containers away.
        self.reason_against(RuntimeKind::Process).is_some()
    }

    /// Returns the reason why the agent takes no new tasks that need this runtime.
    pub fn reason_against(&self, runtime: RuntimeKind) -> Option<ClosedReason> {
        if self.silent_since.is_some() {
            return Some(ClosedReason::Silent);
        }
        if self.is_disconnected {
            return Some(ClosedReason::Disconnected);
        }
        if let Some(run) = &self.kept_for {
            return Some(ClosedReason::KeptFor(TaskHolder::of(Owner::Run(Arc::new(run.clone())))));
        }
        let MachineConditions { docker, disk, memory, processes, .. } = &self.machine;
        let docker = docker.as_ref().filter(|_| runtime == RuntimeKind::Docker);
        let report = docker.or(disk.as_ref()).or(memory.as_ref()).or(processes.as_ref())?;
        Some(ClosedReason::Report(report.clone()))
    }
}

/// Why an agent takes no new tasks, whatever is free.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum ClosedReason {
    #[error("the agent is lost")]
    Lost,
    #[error("the agent is cordoned or drained (`clusterctl agents resume AGENT`)")]
    Cordoned,
    #[error("the agent does not answer")]
    Silent,
    #[error("the agent has not connected to the present leader yet")]
    Disconnected,
    #[error("its room is kept for {0}, which has waited for long")]
    KeptFor(TaskHolder),
    #[error("it reports \"{}\"", .0.replace('"', "'"))]
    Report(String),
    #[error("it reports a problem of its machine")]
    HiddenReport,
}

impl ClosedReason {
    /// Clears what a client of this group may not see. The report of an agent may name anything.
    pub fn hide_outside(&mut self, group: &GroupId) {
        match self {
            Self::KeptFor(holder) => holder.hide_outside(group),
            Self::Report(_) if !group.is_root() => *self = Self::HiddenReport,
            _ => {}
        }
    }
}

/// The app or the run whose task has what another one needs, unless the reader may not see it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a task of {}", .0.as_ref().map_or_else(|| "another group".to_owned(), Owner::to_string))]
pub struct TaskHolder(Option<Owner>);

impl TaskHolder {
    /// Names this app or run.
    pub fn of(owner: impl Into<Owner>) -> Self {
        Self(Some(owner.into()))
    }

    /// Forgets the owner if it is outside of this group.
    pub fn hide_outside(&mut self, group: &GroupId) {
        self.0.take_if(|owner| !group.contains(&owner.path()));
    }
}
