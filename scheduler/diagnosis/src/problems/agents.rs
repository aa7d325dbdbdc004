//! Finds the problems of agents and of their machines.

use std::collections::BTreeSet;

use base::time::Timestamp;
use spec::primitives::resources::Resources;
use spec::wire::MachineConditions;
use state::agent_condition::{AgentCopy, ObservedConditions};
use state::{Agent, MachineWork, Presence, Scheduling, State};

use super::behind::with_stale_traffic;
use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::{Advice, CopyOfAgent, NamedAgent, ProblemReason, SuggestedCommand, replace_command};
use crate::waits::awaits_silent_agent;

const REBOOT: &str = "a reboot";

/// Returns the problems of all agents.
pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    let ClusterView { state, agents, now, .. } = view;
    let shared_hosts = Agent::shared_hosts(state.agents.values());
    state.agents.values().flat_map(move |agent| {
        let found = agent_problems(state, agent, agents, &shared_hosts, now).into_iter();
        let name = agent.name_in_commands(&shared_hosts);
        let is_off = agents.refusal(&agent.id).is_none();
        let found = found.map(move |problem| match is_off && keeps_data(state, agent) {
            _ if is_off && state.is_of_lost_cluster(&agent.id) => Problem {
                reason: ProblemReason::LostWithCluster,
                command: "clusterctl backups".to_owned(),
                ..problem
            },
            true => with_last_shortage(lost_data(problem, state, agent, name), agents, agent),
            false if problem.cause == ProblemCause::Scheduling => with_silent_agent(problem, view, agent),
            false => with_last_shortage(problem, agents, agent),
        });
        let found = found.map(move |problem| with_replacement(problem, state, agent));
        found
            .map(move |problem| with_stale_traffic(problem, state, agents, agent))
            .chain(copies(agent, agents))
    })
}

/// Returns a problem for each machine with a copy of the agent's data directory.
fn copies(agent: &Agent, agents: &ObservedConditions) -> Vec<Problem> {
    let Some(condition) = agents.of_agents().get(&agent.id) else { return Vec::new() };
    let host = &agent.info.hostname;
    let is_original_away = agent.presence == Presence::Lost || condition.silent_since.is_some();
    let problem = |copy: &AgentCopy| {
        let copy =
            CopyOfAgent { copy: copy.clone(), has_same_name: copy.hostname == *host, is_original_away };
        let reason = ProblemReason::AgentCopied(copy.into());
        Problem {
            host: Some(host.clone()),
            agent: agent.id.to_string(),
            ..Problem::new(
                Severity::Warning,
                ProblemKind::Agent,
                host.clone(),
                ProblemCause::AgentCopied,
                reason,
            )
        }
    };
    condition.copies.iter().map(problem).collect()
}

fn agent_problems(
    state: &State,
    agent: &Agent,
    agents: &ObservedConditions,
    shared_hosts: &BTreeSet<&str>,
    now: Timestamp,
) -> Vec<Problem> {
    let (host, name) = (&agent.info.hostname, agent.name_in_commands(shared_hosts));
    let problem = |severity, cause, reason, since| Problem {
        since,
        host: Some(host.clone()),
        agent: agent.id.to_string(),
        ..Problem::new(severity, ProblemKind::Agent, host.clone(), cause, reason)
    };
    let named = || NamedAgent::new(&agent.id, name);
    // It runs, and so may its tasks.
    let refusal = agents.refusal(&agent.id).map(|reason| ProblemReason::AgentRefused(reason.to_owned()));
    let unfinished = state.unfinished_work(agent).map(|work| {
        let (work, command) = match work {
            MachineWork::Reboot { .. } => (REBOOT, format!("reboot {name}")),
            MachineWork::Removal => ("its removal", format!("machines remove {name}")),
            MachineWork::Replacement { ssh } => {
                ("its replacement", format!("machines replace {name} '{ssh}'"))
            }
        };
        ProblemReason::Unfinished { work, command: format!("clusterctl {command}") }
    });
    // A machine that is away cannot be rebooted.
    let unfinished_removal =
        unfinished.clone().filter(|it| !matches!(it, ProblemReason::Unfinished { work: REBOOT, .. }));
    if agent.presence == Presence::Lost {
        let has_ssh = state.machines.records.get(&agent.info.ip).is_some_and(|record| record.ssh.is_some());
        let (severity, reason) = match (refusal, agent.tasks.len()) {
            (Some(refusal), _) => (Severity::Critical, refusal),
            (None, 0) if let Some(reason) = unfinished_removal => (Severity::Warning, reason),
            (None, 0) if has_ssh => (Severity::Warning, ProblemReason::MachineLost(name.to_owned())),
            (None, 0) if agent.scheduling != Scheduling::Eligible => {
                (Severity::Notice, ProblemReason::AgentGone(SuggestedCommand::Remove(named())))
            }
            (None, 0) => (Severity::Warning, ProblemReason::AgentLost(SuggestedCommand::Remove(named()))),
            (None, 1) => (Severity::Critical, ProblemReason::LostWithTask(SuggestedCommand::Off(named()))),
            (None, count) => {
                (Severity::Critical, ProblemReason::LostWithTasks(SuggestedCommand::Off(named()), count))
            }
        };
        return vec![problem(severity, ProblemCause::AgentLost, reason, Some(agent.presence_since))];
    }
    let silent_seconds = agents.silent_seconds(&agent.id);
    // One without tasks that gets no new ones may be stopped for maintenance.
    let may_be_stopped = agent.scheduling != Scheduling::Eligible && agent.tasks.is_empty();
    if let Some(seconds) = silent_seconds.filter(|_| !may_be_stopped) {
        let reason = refusal.unwrap_or(ProblemReason::AgentSilent(seconds));
        let since = agents.silent_since(&agent.id, now);
        return vec![problem(Severity::Critical, ProblemCause::AgentSilent, reason, since)];
    }
    let machine = agents.machine(&agent.id).filter(|_| silent_seconds.is_none());
    let is_disk_silent = machine.is_some_and(|machine| machine.is_disk_silent);
    let (disk_severity, disk_cause) = match is_disk_silent {
        true => (Severity::Critical, ProblemCause::SilentDisk),
        false => (Severity::Warning, ProblemCause::Disk),
    };
    let conditions = machine.into_iter().flat_map(
        |MachineConditions {
             docker, disk, memory, dns, limits, processes, network, logs, firewall, ..
         }| {
            [
                (Severity::Warning, ProblemCause::Docker, docker),
                (disk_severity, disk_cause, disk),
                (Severity::Warning, ProblemCause::Memory, memory),
                (Severity::Warning, ProblemCause::Processes, processes),
                (Severity::Warning, ProblemCause::Dns, dns),
                (Severity::Warning, ProblemCause::Logs, logs),
                (Severity::Warning, ProblemCause::Network, network),
                (Severity::Warning, ProblemCause::Firewall, firewall),
                (Severity::Notice, ProblemCause::Limits, limits),
            ]
        },
    );
    // A drain would prevent the automatic failover of its volumes, whose own problems say what to do.
    let can_drain = is_disk_silent && !agent.tasks.is_empty() && state.mirrored_on(&agent.id).is_empty();
    let conditions = conditions.filter_map(|(severity, cause, reason)| {
        let reason = match (cause, reason.clone()?) {
            // A drain has done what it can, or would wait for a run that can neither finish nor save its work there.
            (ProblemCause::SilentDisk, report)
                if can_drain && (agent.is_draining() || agent.tasks.iter().any(|it| it.run().is_some())) =>
            {
                let advice = Advice::SwitchOff { command: SuggestedCommand::Off(named()), part: "the disk" };
                ProblemReason::Machine { report, advice: Some(advice) }
            }
            (ProblemCause::SilentDisk, report) if can_drain => {
                ProblemReason::SilentDisk { report, command: SuggestedCommand::Drain(named()) }
            }
            (cause, report) => ProblemReason::Machine { report, advice: machine_advice(cause) },
        };
        Some(problem(severity, cause, reason, None))
    });
    let closed = (agent.scheduling != Scheduling::Eligible).then(|| {
        let (tasks_left, command) =
            (agent.is_draining().then(|| agent.tasks.len()), SuggestedCommand::Resume(named()));
        let reason = match silent_seconds {
            None => unfinished.unwrap_or(ProblemReason::Closed { tasks_left, command }),
            Some(_) => unfinished_removal.unwrap_or(ProblemReason::ClosedAndSilent { tasks_left, command }),
        };
        problem(Severity::Notice, ProblemCause::Scheduling, reason, Some(agent.scheduling_since))
    });
    conditions.chain(closed).collect()
}

/// Returns what a person has to do about what an agent has found wrong with its machine; `None` where the agent says it.
fn machine_advice(cause: ProblemCause) -> Option<Advice> {
    Some(match cause {
        ProblemCause::Docker => Advice::MendDocker,
        ProblemCause::Disk => Advice::FreeDisk,
        ProblemCause::SilentDisk => Advice::MendDisk,
        ProblemCause::Memory => Advice::FreeMemory,
        ProblemCause::Processes => Advice::FreeProcesses,
        _ => return None,
    })
}

/// Adds to the problem of a drained agent which other one its tasks wait for, if that does not answer.
fn with_silent_agent(problem: Problem, view: ClusterView<'_>, agent: &Agent) -> Problem {
    let ClusterView { state, reports, agents, now, .. } = view;
    let reason = state.tasks_on(&agent.id).find_map(|task| {
        let stays = awaits_silent_agent(state, task, reports, agents, now)?;
        let owner = task.id.instance.owner.clone();
        Some(ProblemReason::TaskStays { reason: problem.reason.clone().into(), owner, stays })
    });
    match reason {
        Some(reason) => Problem { reason, ..problem },
        None => problem,
    }
}

/// Adds to the problem of a machine that does not respond how it is replaced.
fn with_replacement(problem: Problem, state: &State, agent: &Agent) -> Problem {
    let is_away = matches!(
        problem.reason,
        ProblemReason::AgentSilent(_)
            | ProblemReason::LostWithTask(_)
            | ProblemReason::LostWithTasks(..)
            | ProblemReason::LostWithData(_)
            | ProblemReason::LostWithMirrors(_)
    );
    if is_away && let Some(command) = replace_command(state, agent) {
        return Problem {
            reason: ProblemReason::Replaceable { reason: problem.reason.into(), command },
            ..problem
        };
    }
    problem
}

/// Adds to the problem of an agent that is away what its machine lacked before.
fn with_last_shortage(problem: Problem, agents: &ObservedConditions, agent: &Agent) -> Problem {
    let is_away = matches!(problem.cause, ProblemCause::AgentSilent | ProblemCause::AgentLost);
    match agents.last_shortage(&agent.id).filter(|_| is_away) {
        Some(report) => {
            let reason = ProblemReason::AfterShortage { reason: problem.reason.into(), report };
            Problem { reason, ..problem }
        }
        None => problem,
    }
}

/// Whether an agent is lost that has persistent volumes which instances may need, and no task that can start elsewhere.
fn keeps_data(state: &State, agent: &Agent) -> bool {
    // All but shared volumes reserve resources, so most agents need no search.
    let may_have = agent.presence == Presence::Lost
        && (agent.reserved != Resources::default() || state.has_shared_volumes());
    let can_move = || state.tasks_on(&agent.id).any(|task| task.can_move());
    may_have && !can_move() && !state.owners_of_data_on(&agent.id).is_empty()
}

/// Returns the problem of such an agent, which has this name in commands. To remove it is to give up the data.
fn lost_data(problem: Problem, state: &State, agent: &Agent, name: &str) -> Problem {
    let wipe = SuggestedCommand::Wipe(NamedAgent::new(&agent.id, name));
    let reason = match state.is_revoked(&agent.info) {
        true => ProblemReason::RevokedWithData(wipe),
        false => match state.mirrored_on(&agent.id).first() {
            Some(volume) => ProblemReason::LostWithMirrors(state::short_task(volume)),
            None => ProblemReason::LostWithData(wipe),
        },
    };
    Problem { severity: problem.severity.min(Severity::Warning), reason, ..problem }
}
