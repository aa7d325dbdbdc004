//! Invariants of agents. I3: what runs together on a machine fits, and no port or device is used twice. I6: of a UNIQUE
//! app one task runs on a machine. I8: a task starts once. I9: no order with an older fence is obeyed. I10:
//! no task is ended that the cluster wants to run. I21: persistent volumes have one task at a time. I23: no task runs after
//! the time at which its agent should have ended it for lack of a leader. I25: a machine never runs two tasks of an app that
//! runs once on every agent.

use std::collections::BTreeMap;
use std::sync::Arc;

use agent::core::LaunchRequest;
use base::ids::{AgentId, TaskId};
use spec::app::Operator;
use spec::primitives::resources::Resources;
use spec::wire::Fence;
use state::{Condition, Task};

use super::Checks;
use crate::agent::{ContainerState, SimContainer};
use crate::event_bus::StartNumber;
use crate::queue::Millis;

impl Checks {
    /// Forgets the fence of a machine that was replaced: the new machine has not obeyed any order yet.
    pub fn machine_replaced(&mut self, agent: usize) {
        self.fences.remove(&agent);
    }

    /// Records that a machine is short of memory, so that its agent may end its best-effort tasks.
    pub fn memory_short(&mut self, containers: &BTreeMap<TaskId, SimContainer>) {
        let best_effort = containers.iter().filter(|(_, container)| container.app.best_effort);
        self.evictable.extend(best_effort.map(|(task, _)| task.clone()));
    }

    /// Checks the fence of an order that an agent obeys (I9).
    pub fn check_fence(&mut self, now: Millis, agent: usize, fence: Fence) {
        let before = self.fences.get(&agent).copied().unwrap_or_default();
        self.require(fence >= before, now, "I9", || {
            format!("a{agent} obeys {}/{} after {}/{}", fence.term, fence.index, before.term, before.index)
        });
        self.fences.insert(agent, fence.max(before));
    }

    /// Checks that a task which an agent launches has not started before (I8).
    pub fn check_launch(&mut self, now: Millis, agent: usize, boot: StartNumber, task: &TaskId) {
        let before = self.came_up.get(task).copied();
        let fresh = before.is_none_or(|start| start.0 == agent && start.1 != boot);
        self.require(fresh, now, "I8", || {
            format!("a{agent} launches {task}, which was started before: {before:?}")
        });
    }

    /// Checks that the first instance of a job with a framework is told to listen at the port that is reserved for it (I39).
    pub fn check_peers(&mut self, now: Millis, request: &LaunchRequest) {
        let is_first = request.identity.as_ref().is_some_and(|identity| identity.rank == 0);
        if let Some(peers) = request.peers.as_ref().filter(|peers| is_first && peers.framework.is_some()) {
            let is_reserved = peers.main.is_some_and(|main| request.host_ports.last() == Some(&main.port()));
            self.require(is_reserved, now, "I39", || {
                format!(
                    "{} has the ports {:?}, and is told {:?}",
                    request.task, request.host_ports, peers.main
                )
            });
        }
    }

    /// Checks that a task which starts has not started before (I8).
    pub fn check_start(&mut self, now: Millis, agent: usize, boot: StartNumber, task: &TaskId) {
        let before = self.came_up.insert(task.clone(), (agent, boot));
        let fresh = before.is_none_or(|start| start.0 == agent && start.1 != boot);
        self.require(fresh, now, "I8", || {
            format!("{task} starts on a{agent} and was started before: {before:?}")
        });
    }

    /// Checks that only an exited container with `restartInPlace` starts again, and never after the end of its task (I46).
    pub fn check_restart(
        &mut self,
        now: Millis,
        task: &TaskId,
        container: &SimContainer,
        saved: Option<&agent::core::TaskCheckpoint>,
    ) {
        let has_ended = saved.is_some_and(|saved| matches!(saved.stage, agent::core::TaskStage::Ended(..)));
        let may_start =
            container.app.restart_in_place && matches!(container.state, ContainerState::Exited(_));
        self.require(may_start && !has_ended, now, "I46", || {
            format!("{task} starts again from {:?}", container.state)
        });
    }

    /// Checks that a container in a crash loop does not serve as soon as it runs (I47).
    pub fn check_crash_loop(
        &mut self,
        now: Millis,
        saved: &agent::core::TaskCheckpoint,
        clock: base::time::Timestamp,
    ) {
        let Some(restarts) = saved.restarts.as_ref().filter(|restarts| restarts.crashes_in_a_row > 1) else {
            return;
        };
        let is_fresh = saved.stage == agent::core::TaskStage::Started(clock);
        let serves = restarts.stage == spec::wire::RestartStage::Running;
        self.require(!(is_fresh && serves), now, "I47", || {
            format!("{} serves after {restarts:?}", saved.task)
        });
    }

    /// Forgets the start of a task whose launch was interrupted and whose container was removed again.
    pub fn start_undone(&mut self, task: &TaskId) {
        self.came_up.remove(task);
    }

    /// Checks that the fence that an agent obeys is on its disk before the agent acts (I9): otherwise the agent would obey a
    /// former leader after a crash.
    pub fn check_saved_fence(&mut self, now: Millis, agent: usize, obeyed: Fence, saved: Fence) {
        self.require(obeyed <= saved, now, "I9", || {
            format!(
                "a{agent} obeys {}/{}, and has {}/{} on its disk",
                obeyed.term, obeyed.index, saved.term, saved.index
            )
        });
    }

    /// Notes a task that an agent with a dead disk ends. It cannot save the fence of that order, so the latest state has to agree.
    pub fn note_unfenced_kill(&mut self, task: &TaskId) {
        if self.latest_state().tasks.get(task).is_none_or(|task| !task.keeps_running()) {
            self.unfenced.insert(task.clone());
        }
    }

    /// Checks a task that an agent ends (I10): the state at the index of the leader's fence must not want it
    /// to run there, unless the agent has had no leader for so long that the task ends because of that, or the task is
    /// best-effort and memory was short.
    pub fn check_kill(
        &mut self,
        now: Millis,
        agent: &AgentId,
        task: &TaskId,
        fence: Fence,
        isolated_millis: Millis,
    ) {
        let Some(state) = self.history.range(..=fence.index).next_back().map(|(_, entry)| &entry.after)
        else {
            return;
        };
        let is_wanted = |known: &&Arc<Task>| known.agent == *agent && known.keeps_running();
        let Some(wanted) = state.tasks.get(task).filter(is_wanted) else { return };
        if wanted.app.stop_after_millis().is_some_and(|millis| millis <= isolated_millis) {
            // SIGKILL may follow when the agent has a leader again.
            self.isolated.insert(task.clone());
        }
        let has_reason =
            [&self.isolated, &self.evictable, &self.unfenced].iter().any(|tasks| tasks.contains(task));
        self.require(has_reason, now, "I10", || {
            format!("{task} is ended on {agent}, and the state at index {} wants it to run", fence.index)
        });
    }

    /// Checks that no task runs which the masters take for ended because its agent ends it without a leader (I23).
    pub fn check_isolated(&mut self, now: Millis, agent: usize, containers: &BTreeMap<TaskId, SimContainer>) {
        let Some((_, latest)) = self.history.last_key_value() else { return };
        let has_ended = |task: &TaskId| {
            let known = latest.after.tasks.get(task);
            known.is_none_or(|known| known.condition == Condition::UnreachableInactive)
        };
        let running = containers.iter().find(|(task, container)| {
            let is_stopped = container.app.stop_after_millis().is_some() && !container.started_late;
            is_stopped && container.state == ContainerState::Running && has_ended(task)
        });
        self.require(running.is_none(), now, "I23", || {
            format!("a{agent} runs {:?}, which the masters take for ended", running.map(|(task, _)| task))
        });
    }

    /// Returns whether a task is in the latest state and not unreachable.
    fn is_known(&self, task: &TaskId) -> bool {
        let latest = self.history.last_key_value().and_then(|(_, entry)| entry.after.tasks.get(task));
        latest.is_some_and(|known| !known.is_unreachable())
    }

    /// Checks the containers that run on a machine at the same time (I3, I6, I21, I25).
    pub fn check_running(
        &mut self,
        now: Millis,
        agent: usize,
        containers: &BTreeMap<TaskId, SimContainer>,
        capacity: &Resources,
    ) {
        let (mut sum, mut unique, mut per_agent) = (Resources::default(), BTreeMap::new(), BTreeMap::new());
        let (mut ports, mut devices, mut volumes) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for (task, container) in
            containers.iter().filter(|(_, container)| container.state == ContainerState::Running)
        {
            // Best-effort tasks use what others have reserved.
            if !container.app.best_effort {
                sum = sum.plus(&container.app.resources());
            }
            let is_unique = container.app.constraints.iter().any(|rule| rule.operator == Operator::Unique);
            if is_unique && self.is_known(task) {
                let slot = (container.app.id.clone(), container.app.version);
                if let Some(other) = unique.insert(slot, task) {
                    self.fail(now, "I6", format!("{other} and {task} are UNIQUE and both run on a{agent}"));
                }
            }
            let whole = task.of_container(0);
            if container.app.per_agent
                && !container.started_late
                && !self.expunged.contains(&whole)
                && let Some(other) =
                    per_agent.insert(&container.app.id, whole.clone()).filter(|other| *other != whole)
            {
                self.fail(now, "I25", format!("{other} and {whole} both run on a{agent}"));
            }
            if container.app.has_persistent_volumes()
                && let Some(other) = volumes.insert(&container.volumes, task)
            {
                self.fail(now, "I21", format!("{other} and {task} use the same volumes on a{agent}"));
            }
            for port in &container.host_ports {
                // A task may have one port for TCP and for UDP.
                if let Some(other) = ports.insert(*port, task).filter(|other| *other != task) {
                    self.fail(now, "I3", format!("port {port} of a{agent} is used by {other} and {task}"));
                }
            }
            for device in &container.devices {
                if let Some(other) = devices.insert(device, task) {
                    self.fail(
                        now,
                        "I3",
                        format!("device {device} of a{agent} is used by {other} and {task}"),
                    );
                }
            }
        }
        self.require(sum.fits(capacity), now, "I3", || format!("a{agent} runs more than it has: {sum:?}"));
    }
}
