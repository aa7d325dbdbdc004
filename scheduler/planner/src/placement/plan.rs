//! Places demands in the order of their priorities.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use base::ids::{AgentId, AppId, GroupId, Owner};
use base::random::splitmix64;
use base::time::Timestamp;
use mutants::Mutant;
use spec::task::template::Template;
use state::agent_condition::AgentConditions;
use state::feasibility::{Allocated, AppTaskCounts, Requirements};
use state::{Placement, State};

use super::agent_index::AgentIndex;
use super::candidates::{Candidates, RankOrder, Siblings};
use super::coarse_spread::CoarseSpread;
use super::demand::{
    Demand, DemandKind, Priority, Reservation, ReservedPart, TaskDemand, TurnRights, needs_named,
};
use super::eligible_agents::EligibleAgents;
use super::explain::{PlacementFailure, explain_failure};
use super::plan_counts::PlanCounts;
use super::score::PlacementPolicy;
use super::{devices, ports};

/// What a plan depends on besides the state and the demands.
#[derive(Clone, Copy, Debug)]
pub struct PlanOptions<'a> {
    /// How agents are ranked.
    pub policy: PlacementPolicy,
    /// Maximum number of tasks on one agent; simulated agents have no limit.
    pub tasks_per_agent: u32,
    /// What keeps tasks away from agents and is not in the state.
    pub conditions: &'a AgentConditions,
    /// Agents on which tasks of an app have failed recently, by app.
    pub failed: &'a [(AppId, Vec<FailedAgent>)],
    /// Agents to try first, by app, because they have or pull its image. Each gets one task.
    pub pre_pulled: &'a [(AppId, Vec<AgentId>)],
    /// Time of the plan.
    pub now: Timestamp,
    /// Seed that decides between equally good agents.
    pub seed: u64,
}

/// An agent on which tasks of an app have failed recently, and the number of these failures in a row. Other agents
/// are preferred, see `score`.
pub type FailedAgent = (AgentId, u32);

/// The placements of a plan, and the reasons why other tasks wait.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlacementPlan {
    /// In the order of the decisions: each is valid when those before it have been applied.
    pub placements: Vec<Placement>,
    /// Apps with tasks that could not be placed.
    pub failures: Vec<(AppId, PlacementFailure)>,
}

/// Places as many of the demanded tasks as fit, app by app. The index only makes it faster: the same state,
/// demands and options give the same plan with any index.
pub fn place(
    index: &mut AgentIndex,
    state: &State,
    demands: &[TaskDemand],
    options: PlanOptions<'_>,
) -> PlacementPlan {
    let demand = Demand::new(DemandKind::Service, Priority::SERVICE, demands);
    place_all(index, state, &[demand], &[], options).remove(0)
}

/// Places demands, the highest priority first. Returns a plan for each, in the order of the list.
pub(crate) fn place_all(
    index: &mut AgentIndex,
    state: &State,
    demands: &[Demand<'_>],
    reservations: &[Reservation],
    options: PlanOptions<'_>,
) -> Vec<PlacementPlan> {
    let tasks_count = demands.iter().map(Demand::count).fold(0, u32::saturating_add);
    let mut planner = Planner::begin(index, state, tasks_count, options);
    reservations.iter().for_each(|reservation| planner.reserve(reservation.clone()));
    let mut plans = vec![PlacementPlan::default(); demands.len()];
    let mut turns: Vec<_> = demands.iter().zip(&mut plans).collect();
    turns.sort_by_key(|(demand, _)| Reverse(demand.priority));
    for (demand, plan) in turns {
        *plan = planner.place_demand(demand, Vec::new(), &[]);
    }
    planner.finish();
    plans
}

/// A running plan, which places one demand after the other.
pub(crate) struct Planner<'a> {
    index: &'a mut AgentIndex,
    state: &'a State,
    options: PlanOptions<'a>,
    coarse: Option<CoarseSpread>,
    /// The reservations of ports.
    reserved_ports: Vec<Reservation>,
    /// Agents on which the demand that has its turn has failed, besides those in the options.
    failed: Vec<FailedAgent>,
    /// Number of times that every agent was checked for a task that fits on none.
    misses_count: usize,
    /// The plan for the demand that has its turn.
    plan: PlacementPlan,
    /// Requirements that no agent meets, and why. During a plan agents only fill up, so apps with equivalent
    /// requirements and no more rights need no search.
    unplaceable: Vec<(Requirements, TurnRights, PlacementFailure)>,
    /// The first agent that this plan has chosen in each group for an app that prefers its peers, and for one that needs them.
    homes: BTreeMap<(GroupId, bool), AgentId>,
    /// Number of seeds so far.
    salt: u64,
}

impl<'a> Planner<'a> {
    /// Begins a plan of about `tasks_count` tasks.
    pub(crate) fn begin(
        index: &'a mut AgentIndex,
        state: &'a State,
        tasks_count: u32,
        options: PlanOptions<'a>,
    ) -> Self {
        index.update(&state.agents, options.tasks_per_agent);
        index.set_conditions(options.conditions);
        Self {
            index,
            state,
            options,
            coarse: CoarseSpread::of(options.policy, tasks_count, options.seed),
            reserved_ports: Vec::new(),
            failed: Vec::new(),
            misses_count: 0,
            plan: PlacementPlan::default(),
            unplaceable: Vec::new(),
            homes: BTreeMap::new(),
            salt: 0,
        }
    }

    /// Ends the plan, and restores the index.
    pub(crate) fn finish(self) {
        self.index.undo_plan();
    }

    pub(crate) fn misses_count(&self) -> usize {
        self.misses_count
    }

    /// Makes all further demands observe a reservation.
    pub(crate) fn reserve(&mut self, reservation: Reservation) {
        match reservation.part {
            ReservedPart::Port(_) => self.reserved_ports.push(reservation),
            _ => self.index.reserve(reservation),
        }
    }

    /// Ends what is held for an app or a run.
    pub(crate) fn release_hold(&mut self, holder: &Owner) {
        self.release(|it| matches!(it.part, ReservedPart::Held { .. }) && it.holder == *holder);
    }

    fn release(&mut self, ends: impl Fn(&Reservation) -> bool) {
        if self.index.release(ends) {
            // Other demands with the same requirements may have found no agent because of these resources.
            self.unplaceable.clear();
        }
    }

    /// Whether resources on an agent are kept for an app whose turn has not come.
    pub(crate) fn keeps_resources_for(&self, app: &Owner, agent: &AgentId) -> bool {
        let mut kept =
            self.index.position_of(agent).into_iter().flat_map(|at| self.index.reservations_on(at));
        kept.any(|it| matches!(it.part, ReservedPart::Amounts(_)) && it.holder == *app)
    }

    /// Returns the agents on which an app has to leave one of these ports, each with the port and its holder.
    fn ports_to_leave(&self, app: &AppId, ports: &[u16]) -> BTreeMap<AgentId, (u16, AppId)> {
        if ports.is_empty() || self.state.app(app).is_none_or(|entry| entry.stable_version.is_some()) {
            return BTreeMap::new();
        }
        let to_leave = |it: &Reservation| match (it.part, &it.holder) {
            (ReservedPart::Port(port), Owner::App(holder)) if ports.contains(&port) => {
                Some((it.agent.clone(), (port, holder.clone())))
            }
            _ => None,
        };
        self.reserved_ports
            .iter()
            .filter(|it| self.index.turn.priority <= it.against)
            .filter_map(to_leave)
            .collect()
    }

    fn next_seed(&mut self) -> u64 {
        self.salt += 1;
        splitmix64(self.options.seed, self.salt)
    }

    /// Places as many tasks of a demand as fit, or none if it needs all and one does not. It may use what is held for the `passed`
    /// holders, and prefers other agents than the `failed` ones.
    pub(crate) fn place_demand(
        &mut self,
        demand: &Demand<'_>,
        passed: Vec<Owner>,
        failed: &[FailedAgent],
    ) -> PlacementPlan {
        self.index.turn = TurnRights { priority: demand.priority, passed, needs_named: false };
        self.failed = failed.to_vec();
        let (coarse, unplaceable_count) = (self.coarse, self.unplaceable.len());
        if demand.needs_all {
            self.index.begin_trial();
        }
        let lacks_place = |plan: &PlacementPlan| {
            demand.needs_all && !plan.failures.is_empty() && !mutants::is_enabled(Mutant::PartialGang)
        };
        for of_role in demand.with_data.chunk_by(|one, other| one.0.id == other.0.id) {
            let mut counts = None;
            for (app, claim) in of_role {
                let (requirements, seed) = (demand.requirements_of(self.state, app), self.next_seed());
                let requirements = self.state.requirements_with_claim(&requirements, claim);
                self.place_one(app.template(), requirements, seed, &mut counts);
            }
        }
        for tasks in demand.tasks {
            if lacks_place(&self.plan) {
                break;
            }
            let requirements = demand.requirements_of(self.state, &tasks.app);
            // A role must not take the machine that a later one needs.
            if demand.near.is_empty() || demand.tasks.len() > 1 {
                self.place_with_peers(tasks, requirements);
            } else {
                let homes = self.suitable(demand.near, &requirements);
                self.place_template(tasks, requirements, &homes);
            }
        }
        let is_kept = !lacks_place(&self.plan);
        self.index.end_trial(is_kept);
        if !is_kept {
            // Others may use what this demand would have taken.
            self.coarse = coarse;
            self.unplaceable.truncate(unplaceable_count);
            self.plan.placements.clear();
        }
        std::mem::take(&mut self.plan)
    }

    /// Returns the agents with a task's input that have room, and that no score would avoid. Those with the most come first.
    fn suitable(&mut self, near: &[(AgentId, u64)], requirements: &Requirements) -> Vec<AgentId> {
        self.index.select_capacity(requirements.is_best_effort, self.options.now);
        let asked = &requirements.amounts.resources;
        let mut ranked = Vec::from_iter(near.iter().filter_map(|(agent, bytes)| {
            let at =
                self.index.position_of(agent).filter(|at| self.index.has_resources(requirements, *at))?;
            let load = self.index.load(at);
            let is_avoided = self.failed.iter().any(|(failed, _)| failed == agent)
                || asked.gpus == 0 && load.available.resources.gpus > 0
                || load.lacking_mib(asked.mem_mib) > 0
                || requirements
                    .check(self.index.view(at), &AppTaskCounts::default(), Allocated::Any)
                    .is_err();
            (!is_avoided).then(|| {
                (Reverse(*bytes), self.options.policy.score(load, asked, &Default::default()), agent)
            })
        }));
        ranked.sort_unstable();
        ranked.into_iter().map(|(.., agent)| agent.clone()).collect()
    }

    /// Like [`Self::place_template`], on the machine that the app has to share with others, or else on that of its project.
    fn place_with_peers(&mut self, demand: &TaskDemand, requirements: Requirements) {
        let (app, state) = (&*demand.app, self.state);
        let shares = state.app(&app.id).is_some_and(|entry| entry.app.shares_machine);
        if !shares && !State::stays_with_project(app) {
            return self.place_template(demand, requirements, &[]);
        }
        let (group, before) = (GroupId::of_app(&app.id), self.plan.placements.len());
        let planned = |needs_peers| self.homes.get(&(group.clone(), needs_peers));
        let is_bound = shares && state.shared_claims(app).next().is_none();
        let current = state.app(&app.id).map_or(app, |entry| &*entry.app);
        let required = state.shared_machine(current).or(planned(true)).filter(|_| is_bound).cloned();
        let failed =
            self.options.failed.iter().filter(|(id, _)| *id == app.id).flat_map(|(_, agents)| agents);
        let failed = Vec::from_iter(failed.filter(|(_, count)| *count > 1).map(|(agent, _)| agent));
        let homes = state.project_homes(app).into_iter().chain(planned(false));
        let expected_mib = app.resources().mem_mib + self.unreserved_mib(app.template(), &requirements);
        let has_room = |home: &AgentId| {
            self.index.position_of(home).is_some_and(|at| self.index.load(at).lacking_mib(expected_mib) == 0)
        };
        let homes = Vec::from_iter(homes.filter(|home| !failed.contains(home) && has_room(home)).cloned());
        match required {
            Some(agent) => self.place_template(demand, requirements.only_on(&agent), &[]),
            // Its first task chooses for the others.
            None if is_bound && demand.count > 1 => {
                self.place_template(&TaskDemand { count: 1, ..demand.clone() }, requirements, &homes);
            }
            None => self.place_template(demand, requirements, &homes),
        }
        if let Some(placement) = self.plan.placements.get(before) {
            for needs_peers in [false, shares] {
                self.homes.entry((group.clone(), needs_peers)).or_insert_with(|| placement.agent.clone());
            }
        }
    }

    /// Places as many tasks of one template as fit. Each of the `homes` is tried first, for one task.
    fn place_template(&mut self, demand: &TaskDemand, mut requirements: Requirements, homes: &[AgentId]) {
        let (template, state, seed) = (demand.app.template(), self.state, self.next_seed());
        if !requirements.is_for_run {
            let is_own = |it: &Reservation| matches!(&it.holder, Owner::App(app) if app == template.id());
            self.release(|it| matches!(it.part, ReservedPart::Amounts(_)) && is_own(it));
        }
        requirements.ports.kept = self.ports_to_leave(template.id(), &requirements.ports.fixed);
        // Instances with data return to it, and only the others can start anywhere.
        let claims =
            if state.claims_volumes(&demand.app) { state.idle_claims(template.id()) } else { Vec::new() };
        let (mut left, mut counts) = (demand.count, None);
        for (claim, salt) in claims.into_iter().take(demand.count as usize).zip(1..) {
            let requirements = state.requirements_with_claim(&requirements, claim);
            self.place_one(template, requirements, splitmix64(seed, salt), &mut counts);
            left -= 1;
        }
        if demand.app.per_agent && state.claims_volumes(&demand.app) {
            let with_data = state.agents_with_claims(template.id());
            for agent in state
                .vacant_agents(&demand.app)
                .filter(|agent| !with_data.contains(&agent.id))
                .take(left as usize)
            {
                self.place_one(template, requirements.clone().only_on(&agent.id), seed, &mut counts);
            }
            return;
        }
        if demand.app.members {
            // A member also has its machine while its task is missing or outdated.
            let counts = counts.insert(AppTaskCounts::of(template));
            for agent in
                state.agents_with_claims(template.id()).into_iter().filter_map(|id| state.agents.get(id))
            {
                counts.add(template, &agent.info);
            }
        }
        let pre_pulled = self.options.pre_pulled;
        let pre_pulled =
            pre_pulled.iter().filter(|(id, _)| id == template.id()).flat_map(|(_, agents)| agents);
        for agent in pre_pulled.chain(homes) {
            if left == 0 {
                return;
            }
            let failures = self.plan.failures.len();
            self.place_one(template, requirements.clone().only_on(agent), seed, &mut counts);
            // A task that does not fit there any more may go to any other agent.
            left -= u32::from(self.plan.failures.len() == failures);
            self.plan.failures.truncate(failures);
        }
        if left > 0 {
            self.place_alike(template, left, requirements, seed, &mut counts);
        }
    }

    /// Places one task of an app, and counts it for the next ones.
    fn place_one(
        &mut self,
        template: Template<'_>,
        requirements: Requirements,
        seed: u64,
        counts: &mut Option<AppTaskCounts>,
    ) {
        let before = self.plan.placements.len();
        self.place_alike(template, 1, requirements, seed, counts);
        let placed = self.plan.placements.get(before);
        let agent = placed.and_then(|placement| self.state.agents.get(&placement.agent));
        if let (Some(counts), Some(agent)) = (counts, agent) {
            counts.add(template, &agent.info);
        }
    }

    /// Places tasks of one app that all have the same requirements. `counts` are the task counts on which the constraints of the
    /// app depend, with what the plan has placed before; `None` before the first task.
    fn place_alike(
        &mut self,
        template: Template<'_>,
        count: u32,
        requirements: Requirements,
        seed: u64,
        counts: &mut Option<AppTaskCounts>,
    ) {
        let rights = &self.index.turn;
        let mut known = self.unplaceable.iter();
        if let Some((.., failure)) = known
            .find(|(other, of_other, _)| other.is_equivalent_to(&requirements) && rights.is_within(of_other))
        {
            let failure = PlacementFailure { placed: 0, ..failure.clone() };
            return self.plan.failures.push((template.id().clone(), failure));
        }
        self.index.select_capacity(requirements.is_best_effort, self.options.now);
        self.index.turn.needs_named = needs_named(&requirements);
        let eligible = EligibleAgents::of(&requirements, self.index);
        let counts = counts.get_or_insert_with(|| self.counts_of(template));
        let mut plan_counts = self.index.count_cache.plan_counts(template.id(), counts, &eligible);
        let placed = self.place_tasks(template, count, &eligible, &mut plan_counts, seed);
        if placed < count {
            let failure = PlacementFailure {
                placed,
                leaves_port: !requirements.ports.kept.is_empty(),
                ..explain_failure(&eligible, self.index, &plan_counts, self.options.now)
            };
            self.plan.failures.push((template.id().clone(), failure.clone()));
            self.unplaceable.push((requirements, self.index.turn.clone(), failure));
            self.misses_count += 1;
        }
        self.index.count_cache.store(template.id(), plan_counts);
    }

    /// Places the tasks of one app; returns how many could be placed.
    fn place_tasks(
        &mut self,
        template: Template<'_>,
        count: u32,
        eligible: &EligibleAgents<'_>,
        plan_counts: &mut PlanCounts,
        seed: u64,
    ) -> u32 {
        let (id, requirements) = (template.id(), eligible.requirements);
        let siblings = Siblings::of(self.state, template, count);
        let order = RankOrder { policy: self.options.policy, coarse: self.coarse, seed };
        let failed = self.options.failed.iter().filter(|(app, _)| app == id).flat_map(|(_, agents)| agents);
        let failed = failed
            .chain(&self.failed)
            .filter_map(|(agent, failures)| Some((self.index.position_of(agent)?, *failures)))
            .collect();
        let unreserved_mib = self.unreserved_mib(template, requirements);
        let mut candidates =
            Candidates::new(eligible, order, siblings, failed, plan_counts, count as usize, unreserved_mib);
        for placed in 0..count {
            let salt = splitmix64(seed, u64::from(placed));
            let found = candidates.next(self.index, plan_counts);
            let allocated = found.and_then(|candidate| {
                let agent = self.index.view(candidate.position);
                let ports = ports::choose(&requirements.ports, &agent, salt)?;
                Some((candidate, ports, devices::choose(&requirements.devices, &agent)?))
            });
            let Some((candidate, host_ports, devices)) = allocated else {
                return placed;
            };
            self.index.place_task(candidate.position, requirements, unreserved_mib, &host_ports, &devices);
            self.coarse.iter_mut().for_each(|coarse| coarse.on_placed(self.index, candidate.position));
            eligible.count_task(plan_counts, candidate.position);
            self.plan.placements.push(Placement {
                app: id.clone(),
                version: template.version(),
                agent: self.index.agent(candidate.position).id.clone(),
                host_ports,
                devices,
            });
            candidates.on_placed(candidate, self.index, plan_counts);
        }
        count
    }

    fn unreserved_mib(&self, template: Template<'_>, requirements: &Requirements) -> u64 {
        let has_estimate = !self.state.memory_estimates.is_empty() && !requirements.is_for_run;
        if has_estimate { self.state.unreserved_mib(template.id(), template.resources().mem_mib) } else { 0 }
    }

    /// Returns the task counts that the constraints of the app depend on, as they are in the state.
    fn counts_of(&self, template: Template<'_>) -> AppTaskCounts {
        let known =
            self.state.apps.get(template.id()).filter(|entry| entry.app.version == template.version());
        known.map_or_else(|| self.state.task_counts_of(template), |entry| entry.task_counts.clone())
    }
}
