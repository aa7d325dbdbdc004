//! Finds out that no agent can give a task the port that its app asks for by number: tasks of the same app have it, or no
//! agent allows it. Then waiting does not help, so the advice comes at once. A change that will run into this, because old tasks
//! have the port, gets a warning. Programs also listen on ports of which their definition says nothing. Then the failure of the
//! new task shows that an old one has the port.

use std::sync::Arc;

use base::ids::TaskId;
use planner::placement::{QueueReport, UnfitAgent};
use spec::app::{App, HostPort};
use spec::task::fault::TaskFault;
use state::feasibility::{AppTaskCounts, PortProblem, Reason, Requirements};
use state::{
    ActionKind, Agent, AppEntry, AppPhase, Condition, Goal, Placement, State, Task, TaskFailure,
    healthy_tasks_left_by_strategy,
};

use super::advice::is_property;
use crate::reasons::{Advice, FailureReason, PortHint, WaitReason};

/// Why no agent can give a task its port. The first is the easiest to overcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PortObstacle {
    /// An old task of the app has it and stays until a new one is healthy. Marathon waits for ever, too.
    OldTask(u16),
    /// Another task of the app has it.
    SameApp(u16),
    /// Agents do not allow it.
    NotAllowed(u16),
}

impl PortObstacle {
    /// Returns the obstacle for missing tasks of an app; `None` if an agent may take one without a change of the app or of
    /// the agents.
    pub(super) fn find(state: &State, entry: &AppEntry, report: &QueueReport) -> Option<Self> {
        let unfit = agents_without_port(report)?;
        let required = Requirements::of(&state.allowed_placements(entry).definition).ports;
        let on_agent = |unfit: &UnfitAgent| {
            let agent = state.agents.get(&unfit.agent)?.view();
            let problem = |port: &u16| Some((*port, agent.fixed_port_problem(&required, *port)?));
            let obstacle = |(port, problem): (u16, PortProblem<'_>)| match problem {
                PortProblem::NotAllowed => Some(Self::NotAllowed(port)),
                PortProblem::Taken(task) => Self::of_holder(state, entry, port, task),
                PortProblem::Planned | PortProblem::Kept(_) | PortProblem::Listed(_) => None,
            };
            let of_all_ports: Option<Vec<Self>> =
                required.fixed.iter().filter_map(problem).map(obstacle).collect();
            of_all_ports?.into_iter().max()
        };
        let of_all_agents: Option<Vec<Self>> = unfit.into_iter().map(on_agent).collect();
        of_all_agents?.into_iter().min()
    }

    /// Returns the obstacle that the task which has the port is; `None` if it is of another app or about to end.
    fn of_holder(state: &State, entry: &AppEntry, port: u16, holder: &TaskId) -> Option<Self> {
        let app = &entry.app;
        let task = state.tasks.get(holder).filter(|_| holder.app() == Some(&app.id))?;
        if task.goal != Goal::Running || task.condition == Condition::Killing {
            return None;
        }
        match state.phase(&app.id) {
            AppPhase::Changing(ActionKind::RestartApplication, deployment)
                if task.is_outdated(app) && !deployment.has_canaries(&app.id) =>
            {
                old_tasks_stay(state, entry).then_some(Self::OldTask(port))
            }
            _ => Some(Self::SameApp(port)),
        }
    }

    /// Returns the reason; `None` if what the agents lack says enough.
    pub(super) fn reason(self) -> Option<WaitReason> {
        match self {
            Self::OldTask(port) => Some(WaitReason::OldTaskHasPort(port)),
            Self::SameApp(port) => Some(WaitReason::SameAppHasPort(port)),
            Self::NotAllowed(_) => None,
        }
    }

    /// Returns what a person has to do.
    pub(super) fn advice(self, entry: &AppEntry) -> Advice {
        match self {
            Self::OldTask(_) => end_first_advice(entry),
            Self::SameApp(_) => Advice::AnyPort,
            Self::NotAllowed(port) => Advice::AllowPort(port),
        }
    }
}

/// Whether all old tasks of an app that is being upgraded stay until a new one is healthy. While tasks start or end, the deployment
/// may end an old one next.
pub(super) fn old_tasks_stay(state: &State, entry: &AppEntry) -> bool {
    state.unsettled_tasks(&entry.app.id).is_empty()
        && entry.task_summary.settled <= state.healthy_tasks_left_by_rollout(&entry.app)
}

/// Returns the agents that lack only a port; `None` if another one may take a task without a change of the app or of the agents.
fn agents_without_port(report: &QueueReport) -> Option<Vec<&UnfitAgent>> {
    agents_lacking(report, &[Reason::InsufficientPorts])
}

/// Returns the agents that have all required properties and are declined for one of these reasons; `None` if another one may take
/// a task without a change of the app or of the agents.
pub(super) fn agents_lacking<'r>(report: &'r QueueReport, reasons: &[Reason]) -> Option<Vec<&'r UnfitAgent>> {
    let mut lacking_count = 0;
    for (reason, count) in Reason::ALL.into_iter().zip(report.last_agents.declined) {
        if reasons.contains(&reason) {
            lacking_count += count;
        } else if count > 0 && !is_property(reason) {
            return None;
        }
    }
    let is_lacking = |unfit: &&UnfitAgent| unfit.reasons.first().is_some_and(|first| reasons.contains(first));
    let unfit: Vec<&UnfitAgent> = report.sample.iter().filter(is_lacking).collect();
    // The sample of a large cluster may leave out agents that get what they lack.
    (!unfit.is_empty() && lacking_count <= unfit.len() as u64).then_some(unfit)
}

/// Whether each agent that fits lacks a port by number that nothing is about to free: it does not allow the port, or an app
/// that no deployment changes has it.
pub(super) fn is_port_kept(state: &State, entry: &AppEntry, report: &QueueReport) -> bool {
    let Some(unfit) = agents_without_port(report) else { return false };
    let required = Requirements::of(&state.allowed_placements(entry).definition).ports;
    unfit.into_iter().all(|unfit| {
        let Some(agent) = state.agents.get(&unfit.agent) else { return false };
        let agent = agent.view();
        required.fixed.iter().any(|port| match agent.fixed_port_problem(&required, *port) {
            Some(PortProblem::NotAllowed) => true,
            Some(PortProblem::Taken(task)) => stays(state, task),
            Some(PortProblem::Planned | PortProblem::Kept(_) | PortProblem::Listed(_)) | None => false,
        })
    })
}

/// Whether a task is one of an app that keeps it.
fn stays(state: &State, task: &TaskId) -> bool {
    let held = state.tasks.get(task);
    held.is_some_and(|task| task.goal == Goal::Running && task.condition != Condition::Killing)
        && task.app().is_some_and(|app| matches!(state.phase(app), AppPhase::Maintained))
}

/// Returns why a task has failed, with what the masters know if it could not listen.
pub(super) fn failure_reason(state: &State, failure: &TaskFailure) -> FailureReason {
    let hint = port_of_master(state, failure).map(PortHint::Master).or_else(|| port_hint(state, failure));
    FailureReason { host: failure.host.clone(), message: failure.reason().to_owned(), hint }
}

/// Returns which task has the port, or probably has the address, on which another one could not listen in the network of its machine.
fn port_hint(state: &State, failure: &TaskFailure) -> Option<PortHint> {
    let entry = state.app_of(&failure.task).filter(|entry| entry.app.is_host_mode())?;
    let end_first = || Box::new(end_first_advice(entry));
    Some(match failure.fault()? {
        TaskFault::PortRefused(None) => PortHint::Kept(None),
        TaskFault::PortRefused(Some(port)) => {
            match state.tasks_on(&failure.agent).find(|task| task.host_ports.contains(&port)) {
                Some(task) if task.id.app() == Some(&entry.app.id) => {
                    PortHint::KeptForApp { task: task.id.clone(), port, end_first: end_first() }
                }
                Some(task) => PortHint::KeptForOther { owner: task.id.instance.owner.clone(), port },
                None => PortHint::Kept(Some(port)),
            }
        }
        TaskFault::AddressInUse => {
            let holders = state.tasks_of(&entry.app.id).filter(|task| failure.is_address_held_by(task));
            match holders.max_by_key(|task| task.is_outdated(&entry.app)) {
                Some(task) if task.is_outdated(&entry.app) => {
                    PortHint::OldTask { task: task.id.clone(), end_first: end_first() }
                }
                Some(task) => PortHint::SameApp(task.id.clone()),
                None if entry.app.labels.contains_key(state::PROJECT_LABEL) => {
                    PortHint::OfService { host: failure.host.clone() }
                }
                None => PortHint::Program { host: failure.host.clone() },
            }
        }
        TaskFault::Pull(_) | TaskFault::PortTaken(_) | TaskFault::MemoryPressure => return None,
    })
}

/// Returns the ports that masters on the machine of an agent have for their REST API.
fn ports_of_masters(state: &State, agent: &Agent) -> impl Iterator<Item = u16> {
    let masters = state.masters.values().filter(move |master| master.info.rpc.ip() == agent.info.ip);
    masters.filter_map(|master| master.info.http.rsplit_once(':')?.1.parse().ok())
}

/// Returns the host port that a container could not have because a master on the same machine has it for its REST API.
pub(super) fn port_of_master(state: &State, failure: &TaskFailure) -> Option<u16> {
    let TaskFault::PortTaken(taken) = failure.fault()? else { return None };
    ports_of_masters(state, state.agents.get(&failure.agent)?).find(|port| *port == taken)
}

/// Returns why a task will not get the host port that its app asks for, although no other task has it: a master there has it.
pub fn conflict_with_master(state: &State, placement: &Placement) -> Option<String> {
    let (agent, entry) = (state.agents.get(&placement.agent)?, state.app(&placement.app)?);
    let is_asked_for =
        |port: &u16| entry.app.ports().iter().any(|asked| asked.host == HostPort::Fixed(*port));
    let port = ports_of_masters(state, agent).find(is_asked_for)?;
    Some(format!(
        "{port} is the port of Gantry's REST API on {}; to do: request another one",
        agent.info.hostname
    ))
}

/// Whether an app asks for a port by number.
pub fn has_port_by_number(app: &App) -> bool {
    app.ports().iter().any(|port| matches!(port.host, HostPort::Fixed(1..)))
}

/// Returns the last failure of an app if its task could not listen, and the definition names no port that the program could use
/// instead.
fn lasting_conflict(entry: &AppEntry) -> Option<&TaskFailure> {
    let last = entry.failures.last()?;
    (last.fault() == Some(TaskFault::AddressInUse) && !entry.app.refers_to_ports()).then_some(&**last)
}

/// Whether [`blocked_upgrade`] may have a warning for an app. To look at its agents takes longer.
pub fn may_be_blocked(entry: &AppEntry) -> bool {
    has_port_by_number(&entry.app) || lasting_conflict(entry).is_some()
}

/// Returns a warning if the change that was just made, or the next one, will find that old tasks have the port which the new ones
/// need: none of them may end first, and no other agent can give the port to a new one. For a port by number, `None` if the version
/// before had one as well.
pub fn blocked_upgrade(state: &State, entry: &AppEntry) -> Option<String> {
    let app = &entry.app;
    if app.instances == 0 || healthy_tasks_left_by_strategy(app) < app.instances {
        return None;
    }
    // While the app rolls back, old tasks may end first although its strategy allows that to no other change.
    let are_kept = state.healthy_tasks_left_by_rollout(app) == app.instances;
    // An old task that does not serve ends if it has the address of a new one.
    let is_old =
        |task: &&Arc<Task>| are_kept && task.is_outdated(app) && task.is_healthy() && task.app.is_host_mode();
    let old_tasks = || state.tasks_of(&app.id).filter(is_old);
    if let Some(last) = lasting_conflict(entry)
        && old_tasks().any(|task| last.is_address_held_by(task))
    {
        return Some(format!(
            "this change of {} will fail like the last one, unless its program now listens on another port: {}",
            app.id,
            failure_reason(state, last)
        ));
    }
    let before = entry.versions.iter().rev().find(|definition| definition.version < app.version);
    if before.is_some_and(|before| has_port_by_number(before)) {
        return None;
    }
    let (required, no_tasks) = (Requirements::of(app), AppTaskCounts::of(app));
    let port = *required.ports.fixed.first()?;
    let is_suitable = |agent: &&Arc<Agent>| {
        let agent = agent.view();
        let may_have = |port: &u16| match agent.fixed_port_problem(&required.ports, *port) {
            Some(PortProblem::Taken(task)) => task.app() == Some(&app.id),
            Some(PortProblem::NotAllowed) => false,
            Some(PortProblem::Planned | PortProblem::Kept(_) | PortProblem::Listed(_)) | None => true,
        };
        !agent.is_lost
            && required.ports.fixed.iter().all(may_have)
            && required.unmet(agent, &no_tasks).next().is_none()
    };
    // With fewer agents than instances the app waits for others in any case.
    let (instances, enough) = (app.instances as usize, app.instances as usize + 1);
    let suitable = state.agents.values().filter(is_suitable).take(enough).count();
    // Their programs may listen there, although the masters have given them another port.
    let effect = if old_tasks().next().is_some() {
        "This change fails if an old task listens there already, and the next one in any case, because old tasks stay until \
         new ones are healthy"
    } else {
        "The next change of the app would fail, because its old task has the port"
    };
    (suitable == instances).then(|| {
        format!(
            "{} asks for port {port} by number, and no other machine can give it to a new task. {effect}; to do: {}",
            app.id,
            end_first(app.instances, app.instances)
        )
    })
}

/// Returns how a person has old tasks of an app end before the new ones that need their place.
pub fn end_first_advice(entry: &AppEntry) -> Advice {
    end_first(entry.app.instances, entry.task_summary.settled)
}

fn end_first(instances: u32, settled: u32) -> Advice {
    // Half of them may stay if that lets one end.
    Advice::EndOldFirst(if instances.div_ceil(2) < settled { "0.5" } else { "0" })
}
