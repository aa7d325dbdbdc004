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

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::ids::AgentId;
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::task::runtime::RuntimeKind;
use spec::wire::MachineConditions;

use crate::feasibility::condition::AgentCondition;
use crate::model::{Presence, State, Task};

/// The leader assumes that it is cut off when fewer than one in this many agents answer.
const AGENTS_PER_ANSWER: usize = 10;

/// The agents with a condition that keeps tasks away.
pub type AgentConditions = BTreeMap<AgentId, Arc<AgentCondition>>;

/// The conditions of all agents at one moment. The leader sends them to other masters for their pages, so the names and
/// types of the fields are a part of that format (`rest::pages::leader_data`).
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

    /// Whether the agent answers, and has given up its disk ([`MachineConditions::is_disk_dead`]).
    pub fn is_disk_dead(&self, agent: &AgentId) -> bool {
        let condition = self.conditions.get(agent);
        condition.is_some_and(|it| it.machine.is_disk_dead && !it.is_silent_or_disconnected())
    }

    /// Returns the time by the clock of the conditions, which began when the leader's process did.
    pub fn uptime(&self) -> Duration {
        self.now
    }

    /// Whether the agent of the task cannot end it ([`AgentCondition::cannot_end`]).
    pub fn cannot_end(&self, task: &Task) -> bool {
        self.conditions.get(&task.agent).is_some_and(|condition| condition.cannot_end(task))
    }

    /// Returns the conditions for a client that sees one group: which part of a machine has a problem. What the agent says of it
    /// may name apps, images and files of other groups.
    pub fn without_reports(&self) -> Self {
        let general = |machine: &MachineConditions| {
            let MachineConditions {
                docker,
                disk,
                memory,
                dns,
                limits,
                is_disk_silent,
                processes,
                network,
                logs,
                busy_ports,
                is_disk_dead,
                firewall,
            } = machine;
            let disk_text =
                if *is_disk_silent { "a disk cannot be written" } else { "a disk is nearly full or slow" };
            MachineConditions {
                docker: docker.as_ref().map(|_| "Docker does not work".to_owned()),
                disk: disk.as_ref().map(|_| disk_text.to_owned()),
                memory: memory.as_ref().map(|_| "memory is nearly exhausted".to_owned()),
                dns: dns.as_ref().map(|_| "tasks do not see names of the cluster".to_owned()),
                limits: limits.as_ref().map(|_| "tasks run without CPU and memory limits".to_owned()),
                is_disk_silent: *is_disk_silent,
                is_disk_dead: *is_disk_dead,
                busy_ports: busy_ports.clone(),
                processes: processes.as_ref().map(|_| "no more processes can be started".to_owned()),
                logs: logs.as_ref().map(|_| "logs are not archived or shipped".to_owned()),
                firewall: firewall.as_ref().map(|_| "the firewall does not work".to_owned()),
                network: network.as_ref().map(|_| "the cluster network does not work".to_owned()),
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
    /// Whether the agent answers and cannot end the task, because its disk does not answer or cannot be written or, for a
    /// container, because Docker does not work.
    pub fn cannot_end(&self, task: &Task) -> bool {
        let needs_docker = task.app.runtime() == RuntimeKind::Docker;
        let MachineConditions { docker, is_disk_silent, .. } = &self.machine;
        !self.is_silent_or_disconnected() && (*is_disk_silent || needs_docker && docker.is_some())
    }
}
