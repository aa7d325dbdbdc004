//! What is left to do until an agent can be forgotten without a loss. Pure.
//!
//! The next step follows from the state alone, so any client continues a removal. Whatever would lose data is refused before the
//! first step.

use base::ids::{AgentId, TaskId};
use planner::placement::PlanOptions;
use state::agent_condition::ObservedConditions;
use state::{Agent, Presence, ReplicaRole, Scheduling, State, Volume, VolumeTransferKind, short_task};

use super::abandoned_volumes::Abandonment;
use crate::forecast::shortages_without;

/// What the person has said.
#[derive(Clone, Copy, Debug, Default)]
pub struct RemovalTerms {
    /// The machine is off, if it does not respond.
    pub is_off: bool,
    /// Data that no other machine has may be given up.
    pub wipes: bool,
    /// The other machines may lack room.
    pub is_forced: bool,
    /// Time for its tasks to leave, once its volumes have.
    pub deadline_millis: u64,
}

/// The next thing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemovalStep {
    /// Drain the agent, without a deadline.
    Drain,
    /// Have the tasks that can move start elsewhere, since the machine is off.
    GiveUpTasks,
    /// Switch this volume to its mirror.
    FailOver(TaskId),
    /// Move all volumes.
    MoveVolumes,
    /// Give the drain its deadline. That comes after the volumes, whose tasks have to run while they are copied.
    SetDeadline,
    /// Its work has not arrived on other machines yet.
    Wait(String),
    /// Its work is elsewhere. These may still be waited for, after its master has left.
    Leave(Option<String>),
}

/// The next step of a removal, and what the removal costs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemovalPlan {
    /// The step.
    pub step: RemovalStep,
    /// A sentence for each volume that is given up.
    pub given_up: Vec<String>,
}

/// Like [`plan`], for a person who names no volume.
pub fn next_step(
    state: &State,
    agents: &ObservedConditions,
    agent: &Agent,
    terms: RemovalTerms,
    options: PlanOptions<'_>,
) -> Result<RemovalStep, String> {
    let command = format!("clusterctl machines remove {}", agent.info.hostname);
    let abandonment = Abandonment { command: &command, wipes: terms.wipes, ..Abandonment::default() };
    plan(state, agents, agent, terms, abandonment, options).map(|plan| plan.step)
}

/// Returns the next step, or why the removal must not go on.
pub fn plan(
    state: &State,
    agents: &ObservedConditions,
    agent: &Agent,
    terms: RemovalTerms,
    abandonment: Abandonment<'_>,
    options: PlanOptions<'_>,
) -> Result<RemovalPlan, String> {
    let (id, host) = (&agent.id, &agent.info.hostname);
    if agent.presence == Presence::NotLost && agents.is_awaited(id) {
        let step = RemovalStep::Wait(format!("{host} has not connected to the new leader yet"));
        return Ok(RemovalPlan { step, given_up: Vec::new() });
    }
    abandonment.check_names(state, id)?;

    let is_dead = is_away(state, agents, id);
    let is_needed =
        |volume: &Volume<'_>| has_mirror_on(volume, id) && is_away(state, agents, &volume.first().agent);
    if let Some(volume) = state.mirror_sets().into_iter().find(is_needed)
        && !terms.wipes
    {
        return Err(format!(
            "{host} has the mirror of {}, whose own machine does not respond. `clusterctl status` shows how to go on with it",
            volume.first().path()
        ));
    }
    let volumes = state.volumes_on(id);
    if is_dead && !terms.is_off && !(agent.tasks.is_empty() && (volumes.is_empty() || terms.wipes)) {
        return Err(format!(
            "{host} does not respond, so its tasks may still run. Make sure that it is off and stays off, and add --machine-is-off"
        ));
    }

    // Each volume needs a step, or stays behind.
    let (mut steps, mut left) = (Vec::new(), Vec::new());
    for volume in volumes {
        let step = if volume.claims.iter().all(|claim| abandonment.names(claim)) {
            None
        } else if is_dead || agents.is_disk_dead(id) {
            without_source(&volume, is_dead)
        } else {
            with_source(state, &volume, agent, terms)?
        };
        match step {
            Some(step) => steps.push(step),
            None => left.push(volume),
        }
    }
    let mut given_up = abandonment.judge(state, &left, |task| is_away(state, agents, &task.agent))?;
    given_up.extend(lost_files_of_runs(state, id));

    let step = step_after_checks(state, agents, agent, terms, steps, options)?;
    Ok(RemovalPlan { step, given_up })
}

/// Returns a line for each run whose checkpoints or results are lost with an agent.
fn lost_files_of_runs(state: &State, id: &AgentId) -> std::collections::BTreeSet<String> {
    let lines = state.saved_trees_lost_with(id).into_iter().map(|(_, files)| {
        if files.is_checkpoint {
            format!(
                "a checkpoint of the run {} is lost: it goes on from an earlier one, or from its start",
                files.run
            )
        } else {
            format!("results of the run {} are lost", files.run)
        }
    });
    lines.collect()
}

fn is_away(state: &State, agents: &ObservedConditions, id: &AgentId) -> bool {
    agents.silent_seconds(id).is_some() || state.agents.get(id).is_none_or(|it| it.presence == Presence::Lost)
}

fn has_mirror_on(volume: &Volume<'_>, agent: &AgentId) -> bool {
    volume.snapshot().is_ok_and(|snapshot| snapshot.copy.agent == *agent)
}

/// Chooses the next step of a removal that loses nothing without consent. `steps` are those that its volumes need.
fn step_after_checks(
    state: &State,
    agents: &ObservedConditions,
    agent: &Agent,
    terms: RemovalTerms,
    steps: Vec<RemovalStep>,
    options: PlanOptions<'_>,
) -> Result<RemovalStep, String> {
    let (id, host) = (&agent.id, &agent.info.hostname);
    let is_away = |id: &AgentId| is_away(state, agents, id);
    let has_mirror = |volume: &Volume<'_>| has_mirror_on(volume, id);
    let (is_dead, mirrored) = (is_away(id), state.mirror_sets());
    if !agent.is_draining() {
        let shortages =
            if is_dead || terms.is_forced { Vec::new() } else { shortages_without(state, agent, options) };
        return match shortages.is_empty() {
            true => Ok(RemovalStep::Drain),
            false => Err(format!(
                "The other machines lack memory: {}. Add a machine first, or add --force",
                shortages.join("; ")
            )),
        };
    }
    if is_dead && (agent.presence != Presence::Lost || state.tasks_on(id).any(|task| task.can_move())) {
        return Ok(RemovalStep::GiveUpTasks);
    }
    if let Some(step) = steps.into_iter().min_by_key(|step| matches!(step, RemovalStep::Wait(_))) {
        return Ok(step);
    }
    if let Some(task) = state.tasks_on(id).next().filter(|_| !is_dead) {
        return Ok(match agent.scheduling {
            Scheduling::Draining { deadline: Some(at) }
                if at <= state.now.plus_millis(terms.deadline_millis) =>
            {
                RemovalStep::Wait(format!(
                    "{} has not left {host}, and is stopped at {at}",
                    task.id.instance.owner
                ))
            }
            _ => RemovalStep::SetDeadline,
        });
    }
    let is_unprotected = |volume: &&Volume<'_>| {
        let is_due = volume.setting().is_some() && !is_away(&volume.first().agent);
        let can_be_made = state.agents.values().any(|other| volume.can_be_on(other) && !is_away(&other.id));
        // A machine that works keeps the last good mirror for as long as the next one fails.
        let is_missing = volume.snapshot().is_err() || has_mirror(volume);
        let has_failed =
            volume.mirrors().any(|mirror| mirror.failure.is_some()) && (is_dead || !has_mirror(volume));
        is_due && can_be_made && is_missing && !has_failed
    };
    let mirror = mirrored
        .iter()
        .find(is_unprotected)
        .map(|it| format!("the new mirror of {} is not complete", it.first().path()));
    let uploads = (!is_dead && state.trees_leaving(agent) > 0)
        .then(|| "uploads are copied to other machines".to_owned());
    Ok(RemovalStep::Leave(mirror.or(uploads)))
}

fn with_source(
    state: &State,
    volume: &Volume<'_>,
    agent: &Agent,
    terms: RemovalTerms,
) -> Result<Option<RemovalStep>, String> {
    let (claim, name) = (volume.first(), volume.first().path());
    if let Some(transfer) = &claim.copies.transfer {
        return Ok(Some(RemovalStep::Wait(format!("the {} of {name} is in progress", transfer.kind.name()))));
    }
    if let Err(refusal) = state.check_budget(claim) {
        return Err(format!("{name} has a member on {}. {refusal}", agent.info.hostname));
    }
    let has_failed = agent.is_draining()
        && claim.copies.failed_at >= agent.scheduling_since
        && !claim.copies.is_failure_dismissed;
    if let Some(failure) = claim.copies.failure.as_ref().filter(|_| has_failed) {
        let cancel = format!("clusterctl volumes cancel {}", short_task(&claim.task));
        return Err(format!(
            "{name} has not moved. {failure}. To try again, run `{cancel}`, and repeat the command"
        ));
    }
    match state.target_for_claim(claim, |other| other.presence == Presence::NotLost && !other.is_cordoned()) {
        Some(_) => Ok(Some(RemovalStep::MoveVolumes)),
        None if terms.wipes => Ok(None),
        None => Err(format!(
            "No other machine has room for {name} and meets the constraints of its apps. Change those, or add such a machine"
        )),
    }
}

/// Returns `None` for a volume that has no mirror to go on with.
fn without_source(volume: &Volume<'_>, is_dead: bool) -> Option<RemovalStep> {
    let (claim, name) = (volume.first(), volume.first().path());
    let transfer = claim.copies.transfer.as_ref().filter(|transfer| !transfer.kind.reads_data());
    // A failover waits for tasks that a dead machine will never report.
    let is_stuck = |kind| kind == VolumeTransferKind::Failover && is_dead && volume.tasks().next().is_some();
    if let Some(transfer) = transfer.filter(|transfer| !is_stuck(transfer.kind)) {
        return Some(RemovalStep::Wait(format!("the {} of {name} is in progress", transfer.kind.name())));
    }

    // The other members are more recent than any mirror.
    let has_peers = volume.apps().any(|app| app.members && app.instances > 1);
    let best = volume.best_replica(None).map(|best| best.role);
    (!has_peers && best == Some(ReplicaRole::Mirror)).then(|| RemovalStep::FailOver(claim.task.clone()))
}
