//! Runs with roles in the control loop: their instances get places together, and what a run has lost is placed before
//! anything else. A run that lacks a place gives up all others, so that no two runs wait for each other. One that must
//! not start again keeps them, and if two such runs need places of each other, the later one is ended.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use mutants::Mutant;
use spec::app::App;
use spec::wire::TaskState;
use state::agent_condition::AgentConditions;
use state::feasibility::{Allocated, AppTaskCounts, Requirements};
use state::{
    Agent, Gang, GangPlacement, Goal, InstancePlace, JobCommand, Placement, Run, RunInfo, State, StopReason,
    Task, VolumeClaim,
};

use super::runs::{RunActions, RunQueue};
use super::spare::{self, SpareWish};
use crate::control::machines::failed_agents::AGENTS_MAX;
use crate::placement::{
    AgentIndex, Demand, DemandKind, FailedAgent, PlacementPolicy, PlacementReason, PlanOptions, Priority,
    TaskDemand, place_all,
};

/// Time for which a run that keeps its places has to lack others before it counts as stuck. Agents may come back meanwhile.
const STUCK_MILLIS: u64 = 5 * 60 * 1000;
/// Time between two looks at whether such a run is stuck.
const STUCK_RECHECK_MILLIS: u64 = 60_000;
/// Maximum number of runs for which one pass tries to end another run. To choose agents takes long if there are many tasks.
const STUCK_TRIED_MAX: usize = 4;

/// Adds what a run with roles needs, besides what its tasks need.
pub(in crate::control) fn examine(
    state: &State,
    run: &Run,
    gang: &Gang,
    now: Timestamp,
    actions: &mut RunActions,
) {
    if run.is_ending() {
        return;
    }
    if let Some(other) = state.run_before(run) {
        actions.wait = Some(PlacementReason::AfterRun(other.info.id.clone()).into());
        return;
    }
    let is_due = state.role_to_start(run, now).is_some() || gang.delayed.values().any(|at| *at <= now);
    actions.command = is_due.then(|| JobCommand::ContinueGang { run: run.info.id.clone() });
    let delays = gang.delayed.values().copied().chain(run.retry_at).filter(|at| *at > now);
    actions.due = delays.chain(actions.due).min();
    if run.is_choosing_size() {
        return examine_before_size(state, run, gang, now, actions);
    }
    spare::examine_growth(state, run, now, actions);
    // The places of tasks that are ended for good are free soon. On a lost agent that may take minutes, and only a run that
    // needs all its places has to wait for these tasks.
    let is_given_up = |task: &Arc<Task>| {
        task.goal == Goal::Decommissioned && (run.needs_all_places() || !task.is_unreachable())
    };
    let gives_up_places = state.tasks_of_run(&run.info.id).any(is_given_up);
    actions.is_waiting = !gives_up_places && !missing_ranks(state, run, gang).is_empty();
    if actions.is_waiting && !run.may_start_over() {
        // No event says that another run waits for the places of this one.
        let recheck = now.plus_millis(STUCK_RECHECK_MILLIS);
        actions.due = actions.due.into_iter().chain([recheck]).min();
    }
}

/// An elastic run gets its size when all instances of its last start have ended. Only what it lacks of its minimum waits in the queue.
fn examine_before_size(state: &State, run: &Run, gang: &Gang, now: Timestamp, actions: &mut RunActions) {
    if !state.only_holds_places(run) || state.missing_instances(run) == 0 {
        return;
    }
    actions.is_waiting = !needed_ranks(state, run, gang).is_empty();
    if !actions.is_waiting {
        actions.wish(SpareWish::Start, now);
    }
}

/// Returns the ranks of the instances without which a run cannot go on.
fn needed_ranks(state: &State, run: &Run, gang: &Gang) -> Vec<u32> {
    let mut ranks = missing_ranks(state, run, gang);
    if let Some(role) = run.elastic_role().filter(|_| run.is_choosing_size()) {
        let least = if mutants::is_enabled(Mutant::ShrinkBelowMinimum) { 1 } else { *role.range.start() };
        let of_other_roles = ranks.partition_point(|rank| *rank < role.first_rank);
        ranks.truncate(of_other_roles + least.saturating_sub(state.elastic_places(run)) as usize);
    }
    ranks
}

/// Returns the ranks of the instances that have no place.
fn missing_ranks(state: &State, run: &Run, gang: &Gang) -> Vec<u32> {
    let instances = gang.instances.iter().take(run.job.instances() as usize);
    let mut is_missing: Vec<bool> = instances.map(|instance| !instance.has_succeeded).collect();
    let is_there =
        |task: &&Arc<Task>| task.goal == Goal::Running || !mutants::is_enabled(Mutant::SecondInstance);
    let tasks = state.tasks_of_run(&run.info.id).filter(is_there);
    for identity in tasks.filter_map(|task| task.identity.as_ref()) {
        is_missing.get_mut(identity.rank as usize).into_iter().for_each(|is_missing| *is_missing = false);
    }
    (0..).zip(is_missing).filter_map(|(rank, is_missing)| is_missing.then_some(rank)).collect()
}

/// Instances of a run that are placed together.
pub(in crate::control) struct WaitingGang {
    run: Arc<Run>,
    with_data: Vec<(Arc<App>, Arc<VolumeClaim>)>,
    roles: Vec<TaskDemand>,
    /// The ranks of the instances, those with data first.
    ranks: Vec<u32>,
}

impl WaitingGang {
    /// Returns the instances of a run that need places: all together if it needs all, otherwise those that are alike.
    pub(in crate::control) fn all_of(state: &State, run: &Arc<Run>, gang: &Gang) -> Vec<Self> {
        let (with_data, mut roles) = demands_of(state, run, gang);
        roles.retain(|(demand, _)| demand.count > 0);
        let part = |with_data, roles, ranks| Self { run: run.clone(), with_data, roles, ranks };
        if run.needs_all_places() {
            let (with_data, first): (Vec<_>, Vec<_>) = with_data.into_iter().unzip();
            let (roles, ranks): (Vec<_>, Vec<_>) = roles.into_iter().unzip();
            return vec![part(with_data, roles, [first, ranks.concat()].concat())];
        }
        let with_data =
            with_data.into_iter().map(|(instance, rank)| part(vec![instance], Vec::new(), vec![rank]));
        with_data
            .chain(roles.into_iter().map(|(demand, ranks)| part(Vec::new(), vec![demand], ranks)))
            .collect()
    }

    pub(in crate::control) fn demand(&self) -> Demand<'_> {
        let demand = Demand::new(DemandKind::Gang, Priority::RUN, &self.roles);
        Demand { with_data: &self.with_data, needs_all: self.run.needs_all_places(), ..demand }
    }

    /// Returns the number of instances.
    pub(in crate::control) fn count(&self) -> usize {
        self.ranks.len()
    }

    /// Gives the places of a plan to the instances.
    pub(in crate::control) fn place(&self, placements: Vec<Placement>) -> GangPlacement {
        let places = self.ranks.iter().zip(placements).map(|(&rank, placement)| InstancePlace {
            rank,
            agent: placement.agent,
            host_ports: placement.host_ports,
            devices: placement.devices,
        });
        GangPlacement { run: self.run.info.id.clone(), places: places.collect() }
    }

    /// Whether the run gives up its other places since these instances have found none.
    pub(in crate::control) fn gives_up_places(&self, state: &State, conditions: &AgentConditions) -> bool {
        self.run.needs_all_places()
            && may_be_evicted(state, &self.run)
            && !may_fit_soon(state, conditions, &self.demand())
    }
}

/// Returns the command that ends a run so that an earlier one gets its places, if both keep those that they have and would wait
/// for each other for ever.
pub(in crate::control) fn resolve_deadlock(
    state: &State,
    queue: &RunQueue,
    unplaced: &[WaitingGang],
    options: PlanOptions<'_>,
) -> Option<JobCommand> {
    let stuck = unplaced.iter().map(|gang| (gang.demand(), &gang.run)).filter(|(demand, run)| {
        is_stuck(state, queue, run, options.now) && !may_fit_soon(state, options.conditions, demand)
    });
    let mut stuck: Vec<_> = stuck.collect();
    stuck.sort_by_key(|(_, run)| run.info.created_at);
    stuck.into_iter().take(STUCK_TRIED_MAX).find_map(|(demand, run)| {
        let is_later = |other: &RunInfo| (other.created_at, &other.id) > (run.info.created_at, &run.info.id);
        let others = state.gang_counts.keys().filter_map(|id| state.runs.get(id));
        let others = others.filter(|other| {
            other.is_ending() || is_later(&other.info) && is_stuck(state, queue, other, options.now)
        });
        let others: Vec<&Arc<Run>> = others.collect();
        // To choose agents takes long. Without a later run that is stuck as well there is none to end.
        others.iter().find(|other| !other.is_ending())?;
        let agents = agents_without(state, &others, demand, options)?;
        let has_place =
            |other: &&&Arc<Run>| state.tasks_of_run(&other.info.id).any(|task| agents.contains(&task.agent));
        let last = others.iter().filter(has_place);
        let last = last.max_by_key(|other| (other.is_ending(), other.info.created_at))?;
        // The places of a run that ends already are free soon.
        let (run, reason) = (last.info.id.clone(), StopReason::NotStarted);
        (!last.is_ending()).then_some(JobCommand::Stop { run, reason })
    })
}

/// Chooses the agents on which a demand would have its places if these runs had none: as few as possible. `None` if it would
/// not fit even then.
fn agents_without(
    state: &State,
    runs: &[&Arc<Run>],
    demand: Demand<'_>,
    options: PlanOptions<'_>,
) -> Option<BTreeSet<AgentId>> {
    let mut without_runs = state.clone();
    let tasks = runs.iter().flat_map(|run| state.tasks_of_run(&run.info.id)).map(|task| task.id.clone());
    for task in tasks.collect::<Vec<TaskId>>() {
        without_runs.remove_task(&task);
    }
    let options = PlanOptions { policy: PlacementPolicy::Pack, ..options };
    let plan = place_all(&mut AgentIndex::default(), &without_runs, &[demand], &[], options).pop()?;
    plan.failures.is_empty().then(|| plan.placements.into_iter().map(|placement| placement.agent).collect())
}

/// Whether a run that lacks a place has others that it can give up. While some of its tasks end, it may soon fit.
fn may_be_evicted(state: &State, run: &Run) -> bool {
    let tasks = || state.tasks_of_run(&run.info.id);
    let can_give_up = |task: &Arc<Task>| task.waits_to_start || run.may_start_over();
    tasks().any(can_give_up) && tasks().all(|task| task.goal == Goal::Running)
}

/// Whether a run lacks places and keeps those that it has, because it has started and must not start again. It gets some minutes
/// first, in which agents may come back.
fn is_stuck(state: &State, queue: &RunQueue, run: &Run, now: Timestamp) -> bool {
    let lacks_places = run.needs_all_places() && state.missing_instances(run) > 0;
    let since = queue.lacking_since(&run.info.id);
    lacks_places
        && !run.may_start_over()
        && since.is_some_and(|since| now.millis_since(since) >= STUCK_MILLIS)
}

/// Whether one of these instances fits on an agent that the leader cannot reach now. After an election the leader reaches no
/// agent at first. That is no reason to take the places of the other instances from the run.
fn may_fit_soon(state: &State, conditions: &AgentConditions, demand: &Demand<'_>) -> bool {
    let agents = conditions.iter().filter(|(_, condition)| condition.is_silent_or_disconnected());
    let agents: Vec<&Arc<Agent>> = agents.filter_map(|(agent, _)| state.agents.get(agent)).collect();
    let counts = AppTaskCounts::default();
    let fits = |requirements: Requirements| {
        agents.iter().any(|agent| requirements.check(agent.view(), &counts, Allocated::Any).is_ok())
    };
    let of_role = |app: &App| demand.requirements_of(state, app);
    demand.with_data.iter().any(|(app, claim)| fits(state.requirements_with_claim(&of_role(app), claim)))
        || demand.tasks.iter().any(|role| fits(of_role(&role.app)))
}

/// An instance whose volumes are on an agent, with the definition of its role, and its rank.
type InstanceWithData = ((Arc<App>, Arc<VolumeClaim>), u32);

/// Returns the instances that need places: those with data, and the demand of each role for the others, with their ranks. The
/// demand of a role is 0 if all its instances have data.
fn demands_of(state: &State, run: &Run, gang: &Gang) -> (Vec<InstanceWithData>, Vec<(TaskDemand, Vec<u32>)>) {
    let (mut with_data, mut demands) = (Vec::new(), Vec::<(TaskDemand, Vec<u32>)>::new());
    let mut last_role = None;
    for rank in needed_ranks(state, run, gang) {
        let Some((role, _)) = run.job.role_of(rank) else { continue };
        if last_role.replace(role) != Some(role) {
            let app: Arc<App> = run.job.role_definition(&run.info.id, role).into();
            demands.push((TaskDemand { app, count: 0 }, Vec::new()));
        }
        let Some((demand, ranks)) = demands.last_mut() else { continue };
        match state.claim_of_rank(run, rank, &demand.app) {
            Some(claim) => with_data.push(((demand.app.clone(), claim.clone()), rank)),
            None => {
                demand.count += 1;
                ranks.push(rank);
            }
        }
    }
    (with_data, demands)
}

/// Returns the agents on which instances have failed lately.
pub(in crate::control) fn failed_agents(run: &Run) -> Vec<FailedAgent> {
    let failed = run.info.attempts.iter().rev().filter(|attempt| attempt.state != TaskState::Finished);
    failed.take(AGENTS_MAX).map(|attempt| (attempt.agent.clone(), 1)).collect()
}
