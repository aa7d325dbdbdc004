//! Registers agents, marks them lost and forgets them; also keeps what is reserved on each agent.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AgentId, TaskId};
use imbl::{OrdMap, OrdSet};
use mutants::Mutant;
use spec::primitives::resources::Resources;
use spec::task::volumes::VolumeKey;
use spec::wire::AgentInfo;

use crate::apply::ApplyContext;
use crate::apply::tasks::task_endings::Ending;
use crate::model::{
    Agent, Condition, EmptyStart, Event, Goal, Outcome, Presence, RefusalReason, Scheduling,
    SchedulingChange, Task, TrustRefusal, VolumeRefusal,
};
use crate::past::OldRule;

impl Agent {
    /// Creates an agent without tasks.
    pub fn new(id: AgentId, info: Arc<AgentInfo>, presence_since: base::time::Timestamp) -> Self {
        Self {
            id,
            info,
            presence: Presence::NotLost,
            presence_since,
            names_withdrawn: false,
            names_withdrawn_at: base::time::Timestamp::default(),
            scheduling: Scheduling::Eligible,
            scheduling_since: base::time::Timestamp::default(),
            former_backends: OrdMap::new(),
            reserved: Resources::default(),
            unreserved_mib: 0,
            best_effort: Resources::default(),
            ports: OrdMap::new(),
            devices: OrdMap::new(),
            tasks: OrdSet::new(),
        }
    }

    /// Returns the sum in which a task counts.
    fn sum_with(&mut self, task: &Task) -> &mut Resources {
        if task.app.best_effort { &mut self.best_effort } else { &mut self.reserved }
    }

    /// Adds a task, and reserves these resources, its ports and its devices.
    pub(crate) fn reserve(&mut self, task: &Task, resources: &Resources) {
        let sum = self.sum_with(task);
        *sum = sum.plus(resources);
        self.ports.extend(task.host_ports.iter().map(|port| (*port, task.id.clone())));
        self.devices.extend(task.devices.iter().map(|device| (device.clone(), task.id.clone())));
        self.tasks.insert(task.id.clone());
    }

    /// Removes a task, and releases these resources, its ports and its devices.
    pub(crate) fn release(&mut self, task: &Task, resources: &Resources) {
        let sum = self.sum_with(task);
        *sum = sum.minus(resources);
        if mutants::is_enabled(Mutant::DoubleFree) {
            self.reserved = self.reserved.minus(resources);
        }
        if !mutants::is_enabled(Mutant::KeepPorts) {
            task.host_ports.iter().for_each(|port| drop(self.ports.remove(port)));
        }
        task.devices.iter().for_each(|device| drop(self.devices.remove(device)));
        self.tasks.remove(&task.id);
    }
}

impl ApplyContext<'_> {
    /// Registers an agent. A known agent keeps its id; any other gets a new one, also if it was forgotten.
    pub(in crate::apply) fn register_agent(
        &mut self,
        id: Option<&AgentId>,
        info: &AgentInfo,
    ) -> Result<Outcome, RefusalReason> {
        let now = self.state.now;
        // The key may have been revoked after the session was admitted.
        if self.state.is_revoked(info) {
            return Err(TrustRefusal::Revoked.into());
        }
        // Many agents may have been admitted at once, before one of them was registered.
        self.state.check_agents_of_key(id, info)?;
        let known = id.and_then(|id| self.state.agents.get(id)).cloned();
        let agent = match known {
            Some(known) => {
                self.unmark_off(&known.id);
                self.state.count_capacity(&known, false);
                self.state.update_task_counts(&known.id, &known.info, info);
                Agent {
                    info: Arc::new(info.clone()),
                    presence: Presence::NotLost,
                    names_withdrawn: false,
                    names_withdrawn_at: base::time::Timestamp::default(),
                    presence_since: if known.presence == Presence::NotLost {
                        known.presence_since
                    } else {
                        now
                    },
                    ..Agent::clone(&known)
                }
            }
            None => {
                let mut agent = Agent::new(self.new_agent_id(), Arc::new(info.clone()), now);
                if self.meet_machine(info.ip, id.is_some()) {
                    (agent.scheduling, agent.scheduling_since) =
                        (Scheduling::Draining { deadline: None }, now);
                }
                agent
            }
        };
        let (id, agent) = (agent.id.clone(), Arc::new(agent));
        self.state.agents.insert(id.clone(), agent.clone());
        self.state.count_capacity(&agent, true);
        self.state.index_agent(&agent);
        self.emit(Event::AgentJoined { agent });
        Ok(Outcome::Registered { id })
    }

    fn new_agent_id(&mut self) -> AgentId {
        let number = self.state.next_agent;
        self.state.next_agent += 1;
        AgentId::new(format!("{}-S{number}", self.state.cluster_id))
    }

    /// Marks an agent lost: nothing is placed on it, and its tasks become unreachable.
    pub(in crate::apply) fn mark_agent_lost(&mut self, id: &AgentId) -> Result<Outcome, RefusalReason> {
        let now = self.state.now;
        let agent = self.agent_mut(id)?;
        if agent.presence == Presence::Lost {
            return Ok(Outcome::Done);
        }
        let before = agent.clone();
        (agent.presence, agent.presence_since) = (Presence::Lost, now);
        (agent.names_withdrawn, agent.names_withdrawn_at) = (false, base::time::Timestamp::default());
        let agent = Arc::new(agent.clone());
        self.state.index_agent(&agent);
        self.state.count_capacity(&before, false);
        self.emit(Event::AgentLost { agent: agent.clone() });
        self.end_waiting_tasks(&agent);
        for task in &agent.tasks {
            self.state.update_task(task, |task| {
                if task.goal == Goal::Restarting {
                    // The end of the task may never be reported, so its instance does not wait for it.
                    task.goal = Goal::Decommissioned;
                }
                // If the agent comes back, the task is killed at once.
                task.kill_delayed = false;
            });
            if self.state.tasks.get(task).is_some_and(|task| !task.is_unreachable()) {
                self.set_condition(task, Condition::Unreachable, "The agent is lost");
            }
        }
        Ok(Outcome::Done)
    }

    /// Ends the tasks that wait for their start on an agent which cannot start them any more. Their instances get other
    /// places.
    fn end_waiting_tasks(&mut self, agent: &Agent) {
        let is_waiting = |task: &TaskId| self.state.tasks.get(task).is_some_and(|task| task.waits_to_start);
        let waiting: Vec<_> = agent.tasks.iter().filter(|task| is_waiting(task)).collect();
        waiting.into_iter().for_each(|task| self.end_task(task, Ending::unstarted(self.state.now)));
    }

    /// Takes the tasks of agents out of the DNS names that they share, or puts them back.
    pub(in crate::apply) fn withdraw_names(&mut self, agents: &[AgentId], withdrawn: bool) -> Outcome {
        let at = if withdrawn { self.state.now } else { base::time::Timestamp::default() };
        for id in agents {
            let is_changed =
                |agent: &Agent| agent.presence == Presence::NotLost && agent.names_withdrawn != withdrawn;
            if self.state.agents.get(id).is_some_and(|agent| is_changed(agent))
                && let Ok(agent) = self.agent_mut(id)
            {
                (agent.names_withdrawn, agent.names_withdrawn_at) = (withdrawn, at);
                let agent = Arc::new(agent.clone());
                self.emit(Event::NamesChanged { agent });
            }
        }
        Outcome::Done
    }

    /// Cordons or drains an agent, or resumes it.
    pub(in crate::apply) fn set_scheduling(
        &mut self,
        id: &AgentId,
        change: SchedulingChange,
    ) -> Result<Outcome, RefusalReason> {
        let now = self.state.now;
        let agent = self.agent_mut(id)?;
        agent.scheduling_since = now;
        agent.scheduling = match change {
            SchedulingChange::Resume => Scheduling::Eligible,
            SchedulingChange::Cordon => Scheduling::Cordoned,
            SchedulingChange::Drain { timeout_millis } => {
                Scheduling::Draining { deadline: timeout_millis.map(|millis| now.plus_millis(millis)) }
            }
        };
        let agent = Arc::new(agent.clone());
        let is_migrating = agent.is_draining();
        if is_migrating {
            self.end_waiting_tasks(&agent);
        } else {
            self.settle_machine(agent.info.ip);
        }
        let mut apps = BTreeSet::new();
        for task in &agent.tasks {
            self.state.update_task(task, |task| task.is_migrating = is_migrating);
            if let Some(app) = task.app() {
                apps.insert(app);
            }
        }
        // Constraints do not count tasks that are replaced.
        apps.into_iter().for_each(|app| self.state.recount_constrained_app(app));
        self.state.index_agent(&agent);
        self.emit(Event::SchedulingChanged { agent });
        Ok(Outcome::Done)
    }

    /// Forgets an agent that is gone. Instances whose volumes it had start anew on other agents. Volumes with a mirror or a backup
    /// have to be named in `start_empty`.
    pub(in crate::apply) fn forget_agent(
        &mut self,
        id: &AgentId,
        start_empty: &[VolumeKey],
    ) -> Result<Outcome, RefusalReason> {
        let agent = self.agent_mut(id)?;
        if agent.presence == Presence::NotLost || !agent.tasks.is_empty() {
            return Err(RefusalReason::AgentBusy(id.clone()));
        }
        let ip = agent.info.ip;
        if !self.state.follows(OldRule::VolumesGoWithAgent) {
            for (key, claim) in self.state.volumes.iter().filter(|(_, claim)| claim.agent == *id) {
                let verdict = self.state.empty_start(claim, false, |_| false);
                if matches!(verdict, EmptyStart::Needless(_)) && !start_empty.contains(key) {
                    return Err(VolumeRefusal::WouldStartEmpty(claim.path()).into());
                }
            }
        }

        self.restore_uploads_of(id);
        self.forget_saved_trees_of(id);
        self.unmark_off(id);
        self.forget_volumes_of(id);
        self.state.agents.remove(id);
        self.forget_machine(ip);
        self.emit(Event::AgentForgotten { id: id.clone() });
        Ok(Outcome::Done)
    }
}
