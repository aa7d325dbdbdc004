//! Invariants of the leader's decisions, by the state that they were made on. I5: a rolling replacement
//! and the drain of an agent leave enough healthy tasks. I17: nothing new is placed on an agent that has had no session
//! with the leader in its term, on a silent one, or on one whose machine cannot take the task. I24: no agent with tasks is
//! declared lost while no agent answers, and all agents have the whole time again when the first one is back. I78: no task that
//! serves is stopped while one like it stays that doesn't.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, AppId, TaskId};
use master::agent_sessions::failure_detector::SILENT_AFTER;
use spec::task::runtime::RuntimeKind;
use spec::wire::MachineConditions;
use state::{Command, Condition, Goal, JobCommand, KillReason, State, Task, healthy_tasks_left_by_strategy};

use super::Checks;
use crate::master::AGENT_TIMEOUT;
use crate::queue::{Millis, millis};

/// Time without a message after which nothing is placed on an agent: the leader checks twice a second, and may have
/// missed the end of a session that began between two checks.
const SILENCE_MAX: Millis = SILENT_AFTER.as_millis() as Millis + 2_000;

/// Time without a message of any agent after which the leader has surely noticed that it may be cut off, and that this was no
/// restart of an agent.
const OUTAGE_MIN: Millis = 20_000;

/// What a leader knows of its agents, recorded apart from the code that decides by it.
#[derive(Debug)]
pub struct KnownAgents {
    /// When it last received a message of each agent in its term.
    contacts: BTreeMap<AgentId, Millis>,
    /// The latest of these times; at first the beginning of the term.
    last_contact: Millis,
    /// When the first agent was back after an outage.
    back_since: Option<Millis>,
    /// What agents have found wrong with their machines.
    pub machines: BTreeMap<AgentId, Arc<MachineConditions>>,
}

impl KnownAgents {
    /// Returns what a new leader knows.
    pub fn new(now: Millis) -> Self {
        Self { contacts: BTreeMap::new(), last_contact: now, back_since: None, machines: BTreeMap::new() }
    }

    /// Records that the leader has received a message of an agent.
    pub fn record_contact(&mut self, agent: &AgentId, now: Millis) {
        if now - self.last_contact >= OUTAGE_MIN {
            self.back_since = Some(now);
        }
        self.last_contact = now;
        self.contacts.insert(agent.clone(), now);
    }

    /// Returns why no task that needs this runtime may be placed on an agent.
    fn reason_against(&self, agent: &AgentId, runtime: RuntimeKind, now: Millis) -> Option<String> {
        let Some(contact) = self.contacts.get(agent) else {
            return Some("it has had no session in this term".to_owned());
        };
        let silence = now - contact;
        if silence > SILENCE_MAX {
            return Some(format!("it was silent for {silence} ms"));
        }
        let MachineConditions { docker, disk, memory, .. } = &**self.machines.get(agent)?;
        let docker = docker.as_ref().filter(|_| runtime == RuntimeKind::Docker);
        docker.or(disk.as_ref()).or(memory.as_ref()).cloned()
    }
}

impl Checks {
    /// Checks where a leader is about to place tasks (I17).
    pub fn check_placements(
        &mut self,
        now: Millis,
        state: &State,
        commands: &[Command],
        known: &KnownAgents,
    ) {
        let mut check = |owner: &dyn std::fmt::Display, agent: &AgentId, runtime| {
            if let Some(reason) = known.reason_against(agent, runtime, now) {
                self.fail(now, "I17", format!("{owner} is placed on {agent}: {reason}"));
            }
        };
        for command in commands {
            match command {
                Command::Place(placements) => {
                    for placement in placements {
                        let entry = state.app(&placement.app);
                        let definition = entry.and_then(|entry| entry.definition_at(placement.version));
                        let runtime = definition.map_or(RuntimeKind::Process, |app| app.runtime());
                        check(&placement.app, &placement.agent, runtime);
                    }
                }
                // Runs are placed by the same rule; here only what holds for every runtime is checked.
                Command::Job(JobCommand::Place(placements)) => {
                    for placement in placements {
                        check(&placement.run, &placement.agent, RuntimeKind::Process);
                    }
                }
                Command::Job(JobCommand::PlaceGang(placement)) => {
                    for place in &placement.places {
                        check(&placement.run, &place.agent, RuntimeKind::Process);
                    }
                }
                _ => {}
            }
        }
    }

    /// Checks which agents a leader is about to declare lost (I24).
    pub fn check_losses(&mut self, now: Millis, state: &State, lost: &[AgentId], known: &KnownAgents) {
        let has_tasks = |id: &&AgentId| state.agents.get(*id).is_some_and(|agent| !agent.tasks.is_empty());
        let Some(agent) = lost.iter().find(has_tasks) else { return };
        let silence = now - known.last_contact;
        self.require(silence <= SILENCE_MAX, now, "I24", || {
            format!("{agent} is declared lost, and no agent has answered for {silence} ms")
        });
        let time = known.back_since.map_or(Millis::MAX, |since| now - since);
        self.require(time >= millis(AGENT_TIMEOUT), now, "I24", || {
            format!("{agent} is declared lost {time} ms after the first agent was back")
        });
    }

    /// Checks the commands that a leader is about to propose.
    pub fn check_decision(&mut self, now: Millis, state: &State, commands: &[Command]) {
        self.check_evictions(now, state, commands);
        self.check_choice(now, state, commands);
        let mut replaced: BTreeMap<&AppId, BTreeSet<&TaskId>> = BTreeMap::new();
        for command in commands {
            let (tasks, may_be_surplus) = match command {
                Command::Decommission { tasks, reason } if is_replacement(*reason) => (tasks, false),
                Command::Decommission { tasks, reason: KillReason::Surplus }
                | Command::DelayKill { tasks } => (tasks, true),
                _ => continue,
            };
            let is_counted =
                |task: &&TaskId| !is_named(state, task) && (!may_be_surplus || is_replaced(state, task));
            for task in tasks.iter().filter(is_counted) {
                let Some(app) = task.app() else { continue };
                replaced.entry(app).or_default().insert(task);
            }
        }
        for (id, ended) in replaced {
            let Some(entry) = state.app(id) else { continue };
            // New tasks count only when they are not watched any more.
            let counts = |task: &Task| task.watched_since.is_none() || task.is_outdated(&entry.app);
            let healthy: Vec<_> = state.tasks_of(id).filter(|task| is_up(task) && counts(task)).collect();
            let left = healthy.iter().filter(|task| !ended.contains(&task.id)).count();
            let effective = state.effective_definition(entry);
            let (had, minimum) = (healthy.len(), state.healthy_tasks_left_by_rollout(&effective) as usize);
            if entry.app.per_agent {
                // Agents that take no task have none to leave, and the tasks of drained ones are not replaced.
                let stopped =
                    healthy.iter().filter(|task| ended.contains(&task.id) && !task.is_migrating).count();
                let most = (entry.app.instances - healthy_tasks_left_by_strategy(&entry.app)).max(1) as usize;
                self.require(stopped <= most, now, "I5", || {
                    format!("{id}: {stopped} tasks are replaced at once")
                });
                continue;
            }
            self.require(left == had || left >= minimum, now, "I5", || {
                format!("{id}: of {had} healthy tasks a replacement leaves {left}, not {minimum}")
            });
        }
    }

    /// Checks which tasks the leader has chosen to stop (I78).
    fn check_choice(&mut self, now: Millis, state: &State, commands: &[Command]) {
        let (mut chosen, mut ending) = (Vec::new(), BTreeSet::new());
        for command in commands {
            let (tasks, is_choice) = match command {
                Command::Decommission { tasks, reason } => {
                    (tasks, *reason == KillReason::Surplus || is_replacement(*reason))
                }
                Command::DelayKill { tasks } => (tasks, true),
                Command::KillTasks { tasks, .. } => (tasks, false),
                _ => continue,
            };
            ending.extend(tasks);
            chosen.extend(tasks.iter().filter(|task| is_choice && !is_named(state, task)));
        }

        for task in chosen.into_iter().filter_map(|id| state.tasks.get(id)) {
            let Some(entry) = state.app_of(&task.id).filter(|_| serves(state, task)) else { continue };
            // The number of an instance or its machine leaves no choice.
            if task.app.indexed || task.app.per_agent || entry.app.per_agent {
                continue;
            }
            let is_better = |other: &&Arc<Task>| {
                !ending.contains(&other.id) && !serves(state, other) && could_stop_instead(other, task)
            };
            if let Some(other) = state.tasks_of(&entry.app.id).find(is_better) {
                self.fail(
                    now,
                    "I78",
                    format!("{} is stopped, and {} stays without serving", task.id, other.id),
                );
            }
        }
    }
}

fn serves(state: &State, task: &Task) -> bool {
    task.is_serving() && !state.agents[&task.agent].names_withdrawn
}

/// Whether stopping `other` would do what stopping `task` does: both have one definition, and both stay or leave the same machine.
/// A watched task may be a canary, for which only another canary can go.
fn could_stop_instead(other: &Task, task: &Task) -> bool {
    let is_wanted = other.goal == Goal::Running && other.is_active() && other.condition != Condition::Killing;
    let leaves = |task: &Task| task.is_migrating.then(|| task.agent.clone());
    is_wanted
        && other.app.config_version() == task.app.config_version()
        && leaves(other) == leaves(task)
        && (task.watched_since.is_none() || other.watched_since.is_some())
}

fn is_replacement(reason: KillReason) -> bool {
    matches!(reason, KillReason::Outdated | KillReason::Drained)
}

/// Whether a user has asked to end this task (`kill` with `scale`); such a task ends first, however few tasks are left then.
fn is_named(state: &State, task: &TaskId) -> bool {
    let deployment = task.app().and_then(|app| state.deployment_of(app));
    deployment.is_some_and(|deployment| deployment.kill.contains(task))
}

/// Whether the task has to be replaced, and a rolling replacement or, without a deployment, the drain of an
/// agent does that.
fn is_replaced(state: &State, task: &TaskId) -> bool {
    let (Some(entry), Some(task)) = (state.app_of(task), state.tasks.get(task)) else {
        return false;
    };
    let is_restarting = state.is_restarting(&entry.app.id);
    let is_drained = !state.locks.contains_key(&entry.app.id) && task.must_migrate();
    is_restarting && task.needs_replacement(&entry.app) || is_drained
}

fn is_up(task: &Task) -> bool {
    task.goal == Goal::Running && task.condition == Condition::Running && task.is_healthy()
}
