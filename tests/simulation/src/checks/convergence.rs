//! I13 and I14: after the faults have ended, everything that is wanted runs, nothing else runs, and nothing
//! is left of what was removed. I26: by then no machine has half an instance, only the containers of whole tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::TaskId;
use base::time::Timestamp;
use diagnosis::waits::{Wait, deployment_waits};
use spec::task::runtime::RuntimeKind;
use spec::task::template::{ContainerRole, TemplateContainer};
use spec::wire::TaskState;
use state::{Agent, Condition, Deployment, Goal, Presence, Scheduling, State, Task, max_capacity};

use super::dns_zone::zone_matches;
use crate::agent::{AgentMachine, ContainerState as Container};
use crate::client::AVOIDED_RACK;
use crate::cluster::SimCluster;

/// Returns the first condition that the cluster does not meet yet, or `None` if it has converged.
pub fn unmet_condition(cluster: &SimCluster) -> Option<String> {
    let state = match agreed_state(cluster) {
        Ok(state) => state,
        Err(text) => return Some(text),
    };
    apps(&state)
        .or_else(|| runs(&state))
        .or_else(|| agents(&state))
        .or_else(|| cluster.machines.iter().find_map(|machine| check_machine(&state, machine)))
        .or_else(|| zones(cluster, &state))
        .or_else(|| masters(cluster, &state))
        .or_else(|| queues(cluster))
}

/// Returns the state, if one master leads and all have applied the same entries.
pub fn agreed_state(cluster: &SimCluster) -> Result<State, String> {
    leader(cluster).and_then(|_| common_state(cluster))
}

/// Returns the id of the leader, if exactly one master leads.
fn leader(cluster: &SimCluster) -> Result<u64, String> {
    let processes = cluster.masters.values().filter_map(|master| Some((master.id, master.process.as_ref()?)));
    let leaders: Vec<u64> =
        processes.filter(|(_, process)| process.leadership().leading).map(|(id, _)| id).collect();
    match leaders[..] {
        [leader] => Ok(leader),
        _ => Err(format!("leaders: {leaders:?}")),
    }
}

/// Returns the state, if all masters run and have applied the same index.
fn common_state(cluster: &SimCluster) -> Result<State, String> {
    let mut states = Vec::new();
    for master in cluster.masters.values() {
        let process = master.process.as_ref().ok_or_else(|| format!("m{} does not run", master.id))?;
        states.push(process.state());
    }
    let first = states.first().cloned().unwrap_or_default();
    match states.iter().find(|state| state.index != first.index) {
        Some(other) => Err(format!("masters have applied {} and {}", first.index, other.index)),
        None => Ok(first),
    }
}

fn apps(state: &State) -> Option<String> {
    if let Some(deployment) = state.deployments.values().find(|deployment| !needs_decision(state, deployment))
    {
        return Some(format!(
            "deployment {:?} is at step {}: {:?}",
            deployment.id, deployment.current_step, deployment.steps
        ));
    }
    for (id, entry) in &state.apps {
        let tasks: Vec<_> = state.tasks_of(id).collect();
        // An app whose deployment waits for a person keeps what it had, and may have canaries. If the deployment waits for another
        // one, it has not ended those tasks yet of which the new definition wants fewer.
        let is_complete = match state.deployment_of(id) {
            None => tasks.len() == entry.app.instances as usize,
            Some(deployment) => {
                let is_missing = entry.stable_version.is_some() && state.allowed_placements(entry).count > 0;
                let stable = entry.stable_definition();
                let before = stable.filter(|_| deployment.awaited().is_some());
                let most = max_capacity(&entry.app).max(before.map_or(0, |before| before.instances));
                !is_missing && tasks.len() <= most as usize
            }
        };
        if entry.is_removed || !is_complete {
            let (have, want) = (tasks.len(), entry.app.instances);
            return Some(format!("{} has {have} of {want}, removed {}", id.as_str(), entry.is_removed));
        }
        if entry.app.per_agent && state.deployment_of(id).is_none() {
            for agent in state.agents.values().filter(|agent| agent.presence == Presence::NotLost) {
                let is_avoided = agent.info.attributes.get("rack").is_some_and(|rack| rack == AVOIDED_RACK);
                let matches = agent.info.role.is_empty() && (entry.app.constraints.is_empty() || !is_avoided);
                let count = tasks.iter().filter(|task| task.agent == agent.id).count();
                if count != usize::from(matches) {
                    return Some(format!("{id} has {count} tasks on {}", agent.id));
                }
            }
        }
        let index = |task: &Task| task.identity.as_ref().map_or(0, |identity| identity.index);
        let is_numbered = entry.app.indexed && state.deployment_of(id).is_none();
        if let Some(task) = tasks.iter().find(|task| is_numbered && index(task) >= entry.app.instances) {
            return Some(format!("{} has index {} of {}", task.id, index(task), entry.app.instances));
        }
        let unsettled = tasks.iter().find(|task| {
            // A running, healthy task of an older definition counts as settled: it stays when its deployment
            // was cancelled, as in Marathon.
            task.condition != Condition::Running || task.goal != Goal::Running || !task.is_healthy()
        });
        if let Some(task) = unsettled {
            return Some(format!(
                "{} is {:?} with goal {:?}, {:?}",
                task.id, task.condition, task.goal, task.health
            ));
        }
    }
    None
}

/// Checks that all runs have ended: no client starts any, and all schedules are disabled.
fn runs(state: &State) -> Option<String> {
    let run = state.runs.values().next()?;
    Some(format!("run {} of {} is still active: {:?}", run.info.id, state.runs.len(), run.info))
}

/// Returns whether a deployment goes on only if a person decides: no client does so any more. The deployment may also wait for
/// another one that needs the decision.
pub(crate) fn needs_decision(state: &State, deployment: &Deployment) -> bool {
    let awaited = deployment.awaited().and_then(|id| state.deployments.get(&id));
    if let Some(awaited) = awaited.filter(|_| !deployment.is_stopped()) {
        return needs_decision(state, awaited);
    }
    // Whatever ends by itself has ended by then.
    let end_of_time = Timestamp::from_millis(u64::MAX);
    let waits = deployment_waits(state, deployment, &Default::default(), end_of_time);
    waits.first().is_some_and(Wait::needs_decision)
}

/// Checks that lost agents have no tasks, that all others are in DNS and get new tasks, and that no volumes are
/// left that were released.
fn agents(state: &State) -> Option<String> {
    if let Some((agent, volumes)) = state.released_volumes.iter().next() {
        return Some(format!("{agent} has not deleted {} volumes", volumes.len()));
    }
    let is_out = |agent: &&Arc<Agent>| agent.names_withdrawn || agent.scheduling != Scheduling::Eligible;
    if let Some(agent) = state.agents.values().find(is_out) {
        return Some(format!(
            "{} is {:?}, names withdrawn: {}",
            agent.id, agent.scheduling, agent.names_withdrawn
        ));
    }
    let lost =
        state.agents.values().find(|agent| agent.presence == Presence::Lost && !agent.tasks.is_empty());
    lost.map(|agent| format!("{} is lost and still has {} tasks", agent.id, agent.tasks.len()))
}

/// Whether a main container of a task runs, and each of its containers either runs or has finished. Init containers have.
fn runs_whole(machine: &AgentMachine, task: &Task) -> bool {
    let runs = |it: &TemplateContainer<'_>| {
        let found = machine.containers().get(&task.id.of_container(it.number));
        found.is_some_and(|found| found.state == Container::Running)
    };
    let has_finished = |it: &TemplateContainer<'_>| {
        task.containers()
            .iter()
            .any(|report| report.number == it.number && report.state == TaskState::Finished)
    };
    let containers = || task.app.template().containers();
    containers().any(|it| runs(&it))
        && containers().all(|it| if runs(&it) { it.role != ContainerRole::Init } else { has_finished(&it) })
}

fn check_machine(state: &State, machine: &AgentMachine) -> Option<String> {
    let name = machine.place();
    let Some(agent) = machine.id().and_then(|id| state.agents.get(id)) else {
        return Some(format!("{name} has not joined"));
    };
    if agent.presence == Presence::Lost || !machine.is_connected() {
        return Some(format!("{name} is {:?}, has a session: {}", agent.presence, machine.is_connected()));
    }
    let masters = state.masters.values().map(|master| &master.info.rpc);
    if !machine.learned_masters().iter().eq(masters) {
        return Some(format!("{name} knows other masters: {:?}", machine.learned_masters()));
    }
    if let Some(task) = state.tasks_on(&agent.id).find(|task| !runs_whole(machine, task)) {
        return Some(format!(
            "{} does not run on {name}, or only a part of it: {:?}",
            task.id,
            task.containers()
        ));
    }
    let known: BTreeSet<&TaskId> = agent.tasks.iter().collect();
    let kinds =
        |task: &TaskId| machine.containers().get(task).map_or(RuntimeKind::Docker, |found| found.kind);
    if let Some(task) = machine.containers().keys().find(|task| !known.contains(&task.of_container(0))) {
        return Some(format!("{task} ({}) is left on {name}", kinds(task)));
    }
    if let Some(task) = machine.checkpointed_tasks().find(|task| !known.contains(&task.of_container(0))) {
        return Some(format!("{name} still has a record of {task}"));
    }
    machine.has_pending_reports().then(|| format!("{name} has unacknowledged reports"))
}

/// Checks that the state and the raft group contain exactly the existing masters, and that no master waits to
/// join.
fn masters(cluster: &SimCluster, state: &State) -> Option<String> {
    let ids: Vec<u64> = cluster.masters.keys().copied().collect();
    let known: Vec<u64> = state.masters.keys().map(|id| id.0).collect();
    let members = |process: &crate::master::MasterProcess| process.members();
    let processes = cluster.masters.values().filter_map(|master| master.process.as_ref());
    let other = processes.map(members).find(|members| {
        members.voters.iter().collect::<BTreeSet<_>>() != ids.iter().collect()
            || !members.learners.is_empty()
            || !members.outgoing.is_empty()
    });
    let pending = !cluster.membership_faults.is_stable();
    (known != ids || other.is_some() || pending)
        .then(|| format!("masters are {ids:?}, in the state {known:?}, members {other:?}, joins or removals pending: {pending}"))
}

/// Checks that the DNS zone of every master contains exactly the running tasks.
fn zones(cluster: &SimCluster, state: &State) -> Option<String> {
    for (id, process) in
        cluster.masters.values().filter_map(|master| Some((master.id, master.process.as_ref()?)))
    {
        if !zone_matches(&process.zone, state) {
            return Some(format!(
                "the DNS zone of m{id} has {} tasks, which are not those that run",
                process.zone.len()
            ));
        }
    }
    None
}

fn queues(cluster: &SimCluster) -> Option<String> {
    let processes = cluster.masters.values().filter_map(|master| Some((master.id, master.process.as_ref()?)));
    let busy = processes.filter(|(_, process)| !process.is_idle()).map(|(id, _)| id).next();
    busy.map(|id| format!("m{id} still has pending work")).or_else(|| {
        cluster
            .clients
            .iter()
            .any(|client| client.is_waiting())
            .then(|| "a client waits for a response".to_owned())
    })
}
