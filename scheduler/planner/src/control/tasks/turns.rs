//! Gives what waits its turns, in the order of the queue: supplies the demand of each app and run, and records what it has got.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::{Owner, RunId};
use base::time::Timestamp;
use spec::app::App;
use spec::wire::TaskState;
use state::{JobCommand, Placement, Run, RunPlacement, State};

use super::place_tasks;
use super::spare_turns::{SpareRequest, SpareTurns};
use crate::control::actions::{CommandBuilder, PatternBudget};
use crate::control::jobs::gangs::{self, WaitingGang};
use crate::control::jobs::runs::{self, RunQueue};
use crate::control::jobs::spare::SpareWish;
use crate::control::leader_memory::LeaderMemory;
use crate::control::machines::failed_agents::AGENTS_MAX;
use crate::placement::{
    Demand, DemandKind, FailedAgent, PlacementReason, PlanOptions, Priority, TaskDemand,
    placement_failure_reason,
};
use crate::queue::{KeptShares, PassSettings, QueuePass, QueueTurn, TurnResult};

/// Maximum number of runs of a single task that one pass places. The placements fit into one log entry.
const RUNS_PLACED_MAX: usize = 1_000;
/// Maximum number of instances of runs with roles in one pass. A single run may have more.
const INSTANCES_MAX: usize = 10_000;
/// Time before places are searched again, for each instance of a run that did not fit. Other tasks may end all the time, and
/// the control loop does nothing else during a search.
const PAUSE_MILLIS_PER_INSTANCE: u64 = 1;

/// Places the demands of `builder` and the runs that are due, and evicts for them. Returns the placements of apps. Must also be
/// called if nothing waits: otherwise the agent index would keep an old state in memory.
pub(in crate::control) fn take_turns(
    state: &State,
    memory: &mut LeaderMemory,
    builder: &mut CommandBuilder,
    options: PlanOptions<'_>,
    evicts_from: Timestamp,
    is_waiting: impl Fn(&Run) -> bool,
) -> Vec<Placement> {
    let apps: BTreeMap<_, _> = builder.demands().iter().map(|tasks| (&tasks.app.id, tasks)).collect();
    builder.demands().iter().for_each(|tasks| place_tasks::join_queue(state, memory, tasks, options.now));
    let mut kept = memory.lost_places.kept_ports(state, builder.demands());
    let mut kept_shares = KeptShares::new();
    // While tasks wait for their launch delays, most passes place nothing, and resources are kept for up to a thousand tasks.
    let wishes = std::mem::take(&mut memory.runs.wishes);
    let has_spare_demands = !wishes.is_empty();
    if !apps.is_empty() || memory.waiting.has_runs() || has_spare_demands {
        kept.append(&mut memory.kept_resources(state, options.now));
        kept_shares = memory.lost_places.kept_shares(state);
    }
    let (takes_runs, is_sweep_near) = (memory.runs.knows_all(), memory.queue.has_freed_resources());
    let settings = PassSettings {
        options,
        kept,
        kept_shares,
        takes_runs,
        is_sweep_near,
        has_spare_demands,
        evicts_from,
    };
    let mut pass = QueuePass::begin(state, &mut memory.waiting, &mut memory.index, settings);
    let mut of_runs = RunTurns::new(state, &mut memory.runs, options);
    let mut of_apps = Vec::new();
    while let Some(turn) = pass.next_turn() {
        match &turn.owner {
            Owner::App(app) => {
                let Some(&tasks) = apps.get(app) else { continue };
                let demand = Demand::new(DemandKind::Service, Priority::SERVICE, std::slice::from_ref(tasks));
                let result = pass.place(&turn, demand, None, &[]);
                if result.is_complete() {
                    pass.advance(&turn);
                }
                of_apps.push((tasks, result));
            }
            Owner::Run(id) => match state
                .runs
                .get(&**id)
                .filter(|run| of_runs.arrays.contains_key(&**id) || is_waiting(run))
            {
                Some(run) => of_runs.take(&mut pass, &turn, run),
                None => {
                    of_runs.runs.examine_at(id, options.now);
                    pass.advance(&turn);
                }
            },
        }
    }

    let mut requests = std::mem::take(&mut of_runs.starting);
    requests.extend(wishes.into_iter().map(|(run, wish)| SpareRequest { run, wish, places: Vec::new() }));
    let of_spare = SpareTurns { state, runs: of_runs.runs, pass: &mut pass, now: options.now }.take(requests);
    of_runs.of_gangs.extend(of_spare);

    let (evictions, placements) = pass.finish();
    let leaves_resources = of_runs.leaves_resources;
    let jobs = of_runs.into_commands();
    memory.queue.leaves_resources |= leaves_resources;
    for (tasks, result) in of_apps {
        place_tasks::record_result(state, memory, &tasks.app, result);
    }
    builder.jobs.extend(jobs);
    builder.evictions = evictions;
    placements
}

/// What an array still needs in this pass.
struct ArrayDemand {
    app: Arc<App>,
    count: u32,
}

/// What the runs of one pass have got.
struct RunTurns<'a> {
    state: &'a State,
    runs: &'a mut RunQueue,
    options: PlanOptions<'a>,
    patterns: PatternBudget,
    placements: Vec<RunPlacement>,
    /// The arrays that have had a turn, and may start further indexes.
    arrays: BTreeMap<RunId, ArrayDemand>,
    /// The commands for runs with roles.
    of_gangs: Vec<JobCommand>,
    /// The elastic runs that have got their minimum, and go on to spare capacity.
    starting: Vec<SpareRequest>,
    instances_count: usize,
    /// The instances that have found no place.
    unplaced: Vec<WaitingGang>,
    /// Whether a run would fit into resources that are kept for an app.
    leaves_resources: bool,
}

impl<'a> RunTurns<'a> {
    fn new(state: &'a State, runs: &'a mut RunQueue, options: PlanOptions<'a>) -> Self {
        Self {
            state,
            runs,
            options,
            patterns: PatternBudget::default(),
            placements: Vec::new(),
            arrays: BTreeMap::new(),
            of_gangs: Vec::new(),
            starting: Vec::new(),
            instances_count: 0,
            unplaced: Vec::new(),
            leaves_resources: false,
        }
    }

    fn take(&mut self, pass: &mut QueuePass<'_>, turn: &QueueTurn, run: &Arc<Run>) {
        match &run.gang {
            Some(gang) => self.take_with_roles(pass, turn, run, WaitingGang::all_of(self.state, run, gang)),
            None if run.info.array.is_some() => self.take_index(pass, turn, run),
            None => self.take_alone(pass, turn, run),
        }
        if self.placements.len() >= RUNS_PLACED_MAX || self.instances_count >= INSTANCES_MAX {
            pass.end_turns_of_runs();
        }
    }

    fn take_alone(&mut self, pass: &mut QueuePass<'_>, turn: &QueueTurn, run: &Run) {
        let (id, app) = (&run.info.id, Arc::<App>::from(run.job.definition(&run.info.id)));
        if self.patterns.is_full() || !self.patterns.try_add(&app) {
            return pass.postpone(turn);
        }
        let failed = run.info.attempts.iter().rev().map(|attempt| (attempt.agent.clone(), 1));
        let failed: Vec<FailedAgent> = failed.take(AGENTS_MAX).collect();
        let tasks = [TaskDemand { app, count: 1 }];
        let near = self.runs.inputs.agents_for(self.state, run);
        let demand = Demand { near: &near, ..Demand::new(DemandKind::Run, Priority::RUN, &tasks) };
        let mut result = pass.place(turn, demand, runs::limit_millis(run), &failed);
        if let Some(Placement { agent, host_ports, devices, .. }) = result.placements.pop() {
            self.runs.confirm(id, self.options.now);
            self.placements.push(RunPlacement { run: id.clone(), agent, host_ports, devices });
            return pass.advance(turn);
        }
        let reason = Arc::new(self.reason(&result));
        for member in pass.explain(turn, &reason) {
            if let Owner::Run(member) = member {
                self.runs.wait(&member, reason.clone());
            }
        }
    }

    /// An array gets one place in each turn, so that it shares the cluster as so many single runs would.
    fn take_index(&mut self, pass: &mut QueuePass<'_>, turn: &QueueTurn, run: &Run) {
        let (id, now) = (&run.info.id, self.options.now);
        let ArrayDemand { app, count } = self.arrays.remove(id).unwrap_or_else(|| ArrayDemand {
            app: run.job.definition(id).into(),
            count: run.info.array.as_ref().map_or(0, |array| array.startable(now)),
        });
        if self.patterns.is_full() || !self.patterns.try_add(&app) {
            return pass.postpone(turn);
        }
        // An agent on which everything fails at once always has room, and would get most of the indexes.
        let latest = run.info.attempts.iter().rev().take(AGENTS_MAX);
        let failed = latest.filter(|attempt| attempt.state != TaskState::Finished);
        let failed: Vec<FailedAgent> = failed.map(|attempt| (attempt.agent.clone(), 1)).collect();
        let tasks = [TaskDemand { app: app.clone(), count: 1 }];
        let near = self.runs.inputs.agents_for(self.state, run);
        let demand = Demand { near: &near, ..Demand::new(DemandKind::Run, Priority::RUN, &tasks) };
        let mut result = pass.place(turn, demand, runs::limit_millis(run), &failed);
        let Some(Placement { agent, host_ports, devices, .. }) = result.placements.pop() else {
            let reason = self.reason(&result);
            return self.runs.wait(id, reason.into());
        };
        self.runs.confirm(id, now);
        self.placements.push(RunPlacement { run: id.clone(), agent, host_ports, devices });
        if count > 1 {
            self.arrays.insert(id.clone(), ArrayDemand { app, count: count - 1 });
            pass.repeat(turn);
        } else {
            pass.advance(turn);
        }
    }

    /// A run that lacks a place gives up those that it has, unless it may soon fit.
    fn take_with_roles(
        &mut self,
        pass: &mut QueuePass<'_>,
        turn: &QueueTurn,
        run: &Run,
        parts: Vec<WaitingGang>,
    ) {
        let (state, id, now) = (self.state, &run.info.id, self.options.now);
        // The first role decides for all of them, since the run gets all places in one pass.
        let is_full = self.patterns.is_full();
        let apps = parts.iter().flat_map(|part| part.demand().templates());
        let admitted: Vec<bool> = apps.map(|(app, _)| self.patterns.try_add(app)).collect();
        if is_full || admitted.first() == Some(&false) {
            return pass.postpone(turn);
        }
        let (failed, unplaced_before) = (gangs::failed_agents(run), self.unplaced.len());
        let near = self.runs.inputs.agents_for(state, run);
        for part in parts {
            let (demand, count) = (Demand { near: &near, ..part.demand() }, part.count());
            self.instances_count += count;
            let mut result = pass.place(turn, demand, runs::limit_millis(run), &failed);
            if !result.placements.is_empty() {
                self.runs.confirm(id, now);
                let placement = part.place(std::mem::take(&mut result.placements));
                if run.is_choosing_size() {
                    self.starting.push(SpareRequest {
                        run: id.clone(),
                        wish: SpareWish::Start,
                        places: placement.places,
                    });
                } else {
                    self.of_gangs.push(JobCommand::PlaceGang(placement));
                }
            }
            if result.is_complete() {
                continue;
            }
            let reason = match self.reason(&result) {
                lacking if count > 1 && demand.needs_all && result.obstacle.is_none() => {
                    PlacementReason::Gang(count, Box::new(lacking))
                }
                reason => reason,
            };
            let awaits_victims = matches!(reason, PlacementReason::AwaitsVictims(_));
            self.runs.wait(id, reason.into());
            self.runs.lack_places(id, now);
            pass.pause(turn, PAUSE_MILLIS_PER_INSTANCE * count as u64);
            if !awaits_victims && part.gives_up_places(state, self.options.conditions) {
                self.runs.confirm(id, now);
                self.of_gangs.push(JobCommand::EvictGang { run: id.clone() });
            }
            self.unplaced.push(part);
        }
        if self.unplaced.len() == unplaced_before {
            pass.advance(turn);
        }
    }

    /// Returns why a run has not got all its places.
    fn reason(&mut self, result: &TurnResult) -> PlacementReason {
        self.leaves_resources |= result.failures.iter().any(|failure| failure.leaves_resources);
        let lacking = || result.failures.first().map(|failure| placement_failure_reason(self.state, failure));
        result.obstacle.clone().or_else(lacking).unwrap_or(PlacementReason::NoAgent)
    }

    /// Returns the commands in the order in which they are applied. Runs with roles come first, so that nothing else takes the
    /// places that they have lost.
    fn into_commands(self) -> Vec<JobCommand> {
        // The run that would be ended may have found its places in this pass.
        let has_placed = self
            .of_gangs
            .iter()
            .any(|command| matches!(command, JobCommand::PlaceGang(_) | JobCommand::SizeGang(_)));
        let unplaced = if has_placed { &[] } else { &self.unplaced[..] };
        let stop = gangs::resolve_deadlock(self.state, self.runs, unplaced, self.options);
        let place = (!self.placements.is_empty()).then_some(JobCommand::Place(self.placements));
        stop.into_iter().chain(self.of_gangs).chain(place).collect()
    }
}
