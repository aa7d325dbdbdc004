//! The agent index: all agents in arrays, in the order of their ids, kept from plan to plan. So the cost of a
//! plan grows with what it places and with what has changed since the last one, not with the number of
//! agents.
//!
//! Agents are grouped into blocks of 64. A block has the most of each resource that any of its agents has
//! free, so that a task that fits on none of them costs one comparison, and a property of 64 agents is one
//! word of bits.
//!
//! The index always equals the agents of the state: it is updated by the difference between the old and the
//! new agent table, and a plan's placements are undone when the plan is done.
//!
//! The index also caches agent attributes: the values of each field, the agents that meet a requirement, and
//! the groups of agents with equal values. They are computed on first use and dropped when the properties of
//! any agent change.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use mutants::Mutant;
use spec::limits::PATTERN_TEXT_BYTES_MAX;
use spec::primitives::lru::LruCache;
use spec::primitives::resources::Resources;
use spec::task::runtime::RuntimeKind;
use state::agent_condition::{AgentCondition, AgentConditions};
use state::feasibility::{
    AgentView, Allocated, Amounts, Requirement, RequirementKind, Requirements, field_value,
};
use state::{Agent, Presence};

use super::demand::{Reservation, ReservedPart, TurnRights};
use super::plan_counts::CountCache;
use super::ports;
use crate::reclamation::Reclamation;

/// Number of agents in a block: the bits of a word.
pub(super) const BLOCK_AGENTS: usize = 64;

/// All agents, as placement reads them. An empty index gives the same plans, after reading all agents.
#[derive(Clone, Debug, Default)]
pub struct AgentIndex {
    source: OrdMap<AgentId, Arc<Agent>>,
    agents: Vec<Arc<Agent>>,
    loads: Vec<AgentLoad>,
    blocks: Vec<AgentBlock>,
    /// Cached attributes of the agents, for requirements.
    attributes: AttributeIndex,
    /// Cached task counts of apps, for constraints that count tasks.
    pub(super) count_cache: CountCache,
    /// What the running plan has placed on each agent, by position. A plan reads this several times for each task.
    planned: Vec<Option<Box<PlannedLoad>>>,
    /// The positions at which the running plan has placed tasks, in any order. Tasks that were taken back leave theirs here.
    planned_positions: Vec<usize>,
    /// The latest tasks of the running plan, if they may be taken back.
    trial: Option<Vec<TrialTask>>,
    /// The conditions of agents during the running plan, by position.
    conditions: BTreeMap<usize, Arc<AgentCondition>>,
    /// The resources that the running plan leaves to apps whose turn has not come and to holds, by position.
    kept_resources: BTreeMap<usize, Vec<Reservation>>,
    /// The rights of the demand that has its turn.
    pub(super) turn: TurnRights,
    /// Maximum number of tasks on an agent.
    pub(super) tasks_max: u32,
    /// What services leave unused. Unlike all else here it is no cache: without it, best-effort tasks get only what is not reserved.
    pub reclamation: Reclamation,
    /// Whether the loads have the room for best-effort tasks, and not what is free for others.
    is_best_effort: bool,
}

/// The changes that the running plan has made to an agent.
#[derive(Clone, Debug)]
struct PlannedLoad {
    /// The agent's load before the plan.
    before: AgentLoad,
    /// Ports that the plan has given to tasks.
    ports: BTreeSet<u16>,
    /// Devices that the plan has given to tasks.
    devices: BTreeSet<u16>,
    /// The apps of these tasks that run once on each agent.
    per_agent: Vec<AppId>,
    /// What the tasks reserve, without the best-effort ones.
    reserved: Resources,
    /// The resources of the best-effort tasks.
    best_effort: Resources,
}

impl PlannedLoad {
    fn resources_of_kind(&mut self, is_best_effort: bool) -> &mut Resources {
        if is_best_effort { &mut self.best_effort } else { &mut self.reserved }
    }
}

/// A task that the running plan may take back.
#[derive(Clone, Debug)]
struct TrialTask {
    position: usize,
    /// The agent's load before the task.
    before: AgentLoad,
    ports: Vec<u16>,
    devices: Vec<u16>,
    is_per_agent: bool,
    resources: Resources,
}

/// The load of an agent: the numbers that placement reads most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct AgentLoad {
    /// What is free for more tasks.
    pub(super) available: Amounts,
    /// All resources of the agent.
    pub(super) capacity: Resources,
    /// Number of tasks on the agent.
    pub(super) tasks: u64,
    /// See [`Agent::unreserved_mib`].
    pub(super) unreserved_mib: u64,
}

impl AgentLoad {
    /// Returns the load of an agent that takes at most `tasks_max` tasks, or any number if it is simulated.
    pub(super) fn of(agent: &Agent, tasks_max: u32) -> Self {
        let tasks = agent.tasks.len() as u64;
        let is_hollow = agent.info.runtimes.hollow;
        let tasks_left = if is_hollow { u64::MAX } else { u64::from(tasks_max).saturating_sub(tasks) };
        let ports = ports::free_count(agent) as u64;
        let available = Amounts { tasks: tasks_left, resources: agent.free(), ports };
        Self { available, capacity: agent.info.capacity, tasks, unreserved_mib: agent.unreserved_mib }
    }

    /// Returns the MiB that the agent would lack with a task that is expected to use so many.
    pub(super) fn lacking_mib(&self, expected_mib: u64) -> u64 {
        (self.unreserved_mib + expected_mib).saturating_sub(self.available.resources.mem_mib)
    }
}

/// Summary of [`BLOCK_AGENTS`] agents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct AgentBlock {
    /// Upper bound of what any agent has free. During a plan it may be too high.
    pub(super) max_available: Amounts,
    /// The least that any agent has free, for each kind.
    pub(super) min_available: Amounts,
    /// Agents that are not lost, as bits.
    pub(super) not_lost: u64,
    /// Cordoned agents, as bits.
    cordoned: u64,
    /// Agents that take no tasks during the running plan because of their condition, as bits.
    closed: u64,
    /// Agents that take no containers during the running plan, as bits.
    without_docker: u64,
}

impl AgentBlock {
    /// Returns the agents that take no tasks with these requirements, as bits: cordoned ones, and those
    /// whose condition keeps such tasks away.
    pub(super) fn closed_to(&self, requirements: &Requirements) -> u64 {
        let without_docker =
            if requirements.runtime == RuntimeKind::Docker { self.without_docker } else { 0 };
        let cordoned = if requirements.ignores_cordon { 0 } else { self.cordoned };
        cordoned | self.closed | without_docker
    }
}

impl AgentIndex {
    /// Updates the index to `agents`, of which none takes more than `tasks_max` tasks.
    pub(super) fn update(&mut self, agents: &OrdMap<AgentId, Arc<Agent>>, tasks_max: u32) {
        let before = std::mem::replace(&mut self.source, agents.clone());
        if std::mem::replace(&mut self.tasks_max, tasks_max) != tasks_max {
            return self.rebuild();
        }
        let mut changed = Vec::new();
        let mut at = 0;
        for difference in before.diff(agents) {
            let DiffItem::Update { new: (id, agent), .. } = difference else {
                return self.rebuild();
            };
            at += gallop_to(&self.agents[at..], id);
            // Usually the same allocation, so that the comparison is cheap.
            if self.agents[at].info != agent.info {
                self.attributes.clear();
            }
            self.agents[at] = agent.clone();
            changed.push(at);
        }
        self.refresh(changed);
    }

    fn rebuild(&mut self) {
        self.agents = self.source.values().cloned().collect();
        self.loads = vec![AgentLoad::default(); self.agents.len()];
        self.planned = vec![None; self.agents.len()];
        self.blocks = vec![AgentBlock::default(); self.agents.len().div_ceil(BLOCK_AGENTS)];
        self.refresh(0..self.agents.len());
        self.attributes.clear();
    }

    /// Reads the agents at these positions again. Positions must be ascending.
    fn refresh(&mut self, positions: impl IntoIterator<Item = usize>) {
        let mut current_block = None;
        for position in positions {
            if current_block != Some(position / BLOCK_AGENTS) {
                current_block.into_iter().for_each(|block| self.summarize_block(block));
                current_block = Some(position / BLOCK_AGENTS);
            }
            let (agent, bit) = (&self.agents[position], 1 << (position % BLOCK_AGENTS));
            self.loads[position] = AgentLoad::of(agent, self.tasks_max);
            let AgentBlock { not_lost, cordoned, .. } = &mut self.blocks[position / BLOCK_AGENTS];
            let set = |word: &mut u64, is_set: bool| *word = if is_set { *word | bit } else { *word & !bit };
            set(not_lost, agent.presence == Presence::NotLost);
            set(cordoned, agent.is_cordoned());
        }
        current_block.into_iter().for_each(|block| self.summarize_block(block));
    }

    /// Computes the most and the least that any agent of a block has free.
    fn summarize_block(&mut self, block: usize) {
        let positions = block * BLOCK_AGENTS..self.agents.len().min((block + 1) * BLOCK_AGENTS);
        let loads = &self.loads[positions];
        let (mut max, mut min) = (loads[0].available, loads[0].available);
        for load in loads {
            (max, min) = (max.zip(&load.available, u64::max), min.zip(&load.available, u64::min));
        }
        let block = &mut self.blocks[block];
        (block.max_available, block.min_available) = (max, min);
    }

    /// Returns the number of blocks.
    pub(super) fn blocks_count(&self) -> usize {
        self.blocks.len()
    }

    /// Returns a block.
    pub(super) fn block(&self, block: usize) -> &AgentBlock {
        &self.blocks[block]
    }

    /// Returns the agent at a position.
    pub(super) fn agent(&self, position: usize) -> &Agent {
        &self.agents[position]
    }

    /// Returns the position of an agent.
    pub(super) fn position_of(&self, id: &AgentId) -> Option<usize> {
        self.agents.binary_search_by(|agent| agent.id.cmp(id)).ok()
    }

    /// Returns the cached attributes, and all agents in order.
    pub(super) fn attributes(&mut self) -> (&mut AttributeIndex, &[Arc<Agent>]) {
        (&mut self.attributes, &self.agents)
    }

    /// Returns the load of an agent, including what the running plan has placed.
    pub(super) fn load(&self, position: usize) -> &AgentLoad {
        &self.loads[position]
    }

    /// Returns the load of an agent before the running plan, if the plan has placed tasks on it.
    pub(super) fn load_before_plan(&self, position: usize) -> Option<&AgentLoad> {
        self.planned[position].as_ref().map(|planned_load| &planned_load.before)
    }

    /// Returns the agent at a position with the tasks that the running plan has placed, and without the resources that are kept.
    pub(super) fn view(&self, position: usize) -> AgentView<'_> {
        let (load, agent) = (&self.loads[position], &self.agents[position]);
        let planned_load = self.planned[position].as_ref();
        let kept = self.kept_on(position);
        AgentView {
            condition: self.conditions.get(&position).map(AsRef::as_ref),
            available: kept.fold(load.available, |left, (_, kept)| left.zip(&kept, u64::saturating_sub)),
            planned_ports: planned_load.map(|planned_load| &planned_load.ports),
            planned_devices: planned_load.map(|planned_load| &planned_load.devices),
            planned_per_agent: planned_load.map_or(&[], |planned_load| &planned_load.per_agent),
            ..agent.view()
        }
    }

    /// Whether the task may fit on any agent of the block. If the result is false, it fits on none.
    pub(super) fn may_fit(&self, requirements: &Requirements, block: usize) -> bool {
        requirements.amounts.fit(&self.blocks[block].max_available)
    }

    /// Whether the task may fit on the agent; if the result is false, it does not. Reads the agent itself
    /// only for fixed ports and for devices, since that is a cache miss.
    #[inline]
    pub(super) fn has_resources(&self, requirements: &Requirements, position: usize) -> bool {
        let needs_only_amounts = requirements.ports.fixed.is_empty() && requirements.devices.is_empty();
        requirements.amounts.fit(&self.loads[position].available)
            && (needs_only_amounts || self.has_ports_and_devices(requirements, position))
    }

    /// Not inlined, so that the search through a block stays a short loop.
    #[inline(never)]
    fn has_ports_and_devices(&self, requirements: &Requirements, position: usize) -> bool {
        let (Requirements { ports, devices, .. }, agent) = (requirements, self.view(position));
        (ports.fixed.is_empty() || agent.has_ports(ports, Allocated::Any))
            && (devices.is_empty() || agent.has_devices(devices, Allocated::Any))
    }

    /// Makes the loads show the room for best-effort tasks, or what is free for others. A change reads all agents, and must not
    /// come between two tasks of a trial.
    pub(super) fn select_capacity(&mut self, is_best_effort: bool, now: Timestamp) {
        if std::mem::replace(&mut self.is_best_effort, is_best_effort) == is_best_effort {
            return;
        }
        for ((agent, load), planned) in self.agents.iter().zip(&mut self.loads).zip(&mut self.planned) {
            let mut free = if is_best_effort { self.reclamation.room(agent, now) } else { agent.free() };
            if let Some(planned) = planned {
                planned.before.available.resources = free;
                free = free.minus(&planned.reserved);
                if is_best_effort {
                    free = free.minus(&planned.best_effort);
                }
            }
            load.available.resources = free;
        }
        (0..self.blocks.len()).for_each(|block| self.summarize_block(block));
    }

    /// Sets the conditions of agents for the running plan.
    pub(super) fn set_conditions(&mut self, conditions: &AgentConditions) {
        for (id, condition) in conditions {
            self.set_condition(id, condition.clone());
        }
    }

    fn set_condition(&mut self, id: &AgentId, condition: Arc<AgentCondition>) {
        let position = self.position_of(id).filter(|_| !mutants::is_enabled(Mutant::IgnoreConditions));
        let Some(position) = position else { return };
        let (block, bit) = (&mut self.blocks[position / BLOCK_AGENTS], 1 << (position % BLOCK_AGENTS));
        if condition.is_closed() {
            block.closed |= bit;
        }
        if condition.machine.docker.is_some() {
            block.without_docker |= bit;
        }
        self.conditions.insert(position, condition);
    }

    /// Keeps amounts from the rest of the running plan.
    pub(super) fn reserve(&mut self, reservation: Reservation) {
        if let Some(position) = self.position_of(&reservation.agent) {
            self.kept_resources.entry(position).or_default().push(reservation);
        }
    }

    /// Ends some reservations. Returns whether there were any.
    pub(super) fn release(&mut self, ends: impl Fn(&Reservation) -> bool) -> bool {
        let mut is_released = false;
        self.kept_resources.retain(|_, kept| {
            let before = kept.len();
            kept.retain(|reservation| !ends(reservation));
            is_released |= kept.len() < before;
            !kept.is_empty()
        });
        is_released
    }

    /// Returns the positions of the agents on which resources are kept.
    pub(super) fn positions_with_kept_resources(&self) -> impl Iterator<Item = usize> {
        self.kept_resources.keys().copied()
    }

    /// Returns the reservations of amounts on an agent.
    pub(super) fn reservations_on(&self, position: usize) -> impl Iterator<Item = &Reservation> {
        self.kept_resources.get(&position).into_iter().flatten()
    }

    /// Returns the reservations on an agent that the current demand has to leave, each with its amounts. Best-effort tasks are in
    /// the way of no hold.
    pub(super) fn kept_on(&self, position: usize) -> impl Iterator<Item = (&Reservation, Amounts)> {
        let all = self.reservations_on(position);
        let all = all.filter(|it| !(self.is_best_effort && matches!(it.part, ReservedPart::Held { .. })));
        all.filter_map(|reservation| Some((reservation, self.turn.amounts_to_leave(reservation)?)))
    }

    /// Records that the running plan has placed a task with these requirements on an agent.
    pub(super) fn place_task(
        &mut self,
        position: usize,
        requirements: &Requirements,
        unreserved_mib: u64,
        ports: &[u16],
        devices: &[u16],
    ) {
        let mut amounts = requirements.amounts;
        if !requirements.ports.fixed.is_empty() {
            amounts.ports = self.view(position).ports_used(&requirements.ports);
        }
        let load = &mut self.loads[position];
        if let Some(trial) = &mut self.trial {
            let (ports, devices) = (ports.to_vec(), devices.to_vec());
            trial.push(TrialTask {
                position,
                before: *load,
                ports,
                devices,
                is_per_agent: requirements.per_agent.is_some(),
                resources: amounts.resources,
            });
        }
        let planned_load = self.planned[position].get_or_insert_with(|| {
            self.planned_positions.push(position);
            Box::new(PlannedLoad {
                before: *load,
                ports: BTreeSet::new(),
                devices: BTreeSet::new(),
                per_agent: Vec::new(),
                reserved: Resources::default(),
                best_effort: Resources::default(),
            })
        });
        let planned = planned_load.resources_of_kind(self.is_best_effort);
        *planned = planned.plus(&amounts.resources);
        planned_load.ports.extend(ports);
        planned_load.devices.extend(devices);
        planned_load.per_agent.extend(requirements.per_agent.clone());
        load.available = load.available.zip(&amounts, u64::saturating_sub);
        load.tasks += 1;
        load.unreserved_mib += unreserved_mib;
        let block = &mut self.blocks[position / BLOCK_AGENTS];
        // `max_available` stays a valid upper bound; it is computed again when the plan is done.
        block.min_available = block.min_available.zip(&load.available, u64::min);
    }

    /// Begins a part of the running plan that [`Self::end_trial`] may take back.
    pub(super) fn begin_trial(&mut self) {
        self.trial = Some(Vec::new());
    }

    /// Ends the part that [`Self::begin_trial`] has begun. Unless `is_kept`, its tasks are taken back.
    pub(super) fn end_trial(&mut self, is_kept: bool) {
        let tasks = self.trial.take().filter(|_| !is_kept).unwrap_or_default();
        let blocks: BTreeSet<usize> = tasks.iter().map(|task| task.position / BLOCK_AGENTS).collect();
        for TrialTask { position, before, ports, devices, is_per_agent, resources } in tasks.into_iter().rev()
        {
            self.loads[position] = before;
            let Some(planned_load) = &mut self.planned[position] else { continue };
            let planned = planned_load.resources_of_kind(self.is_best_effort);
            *planned = planned.minus(&resources);
            for port in &ports {
                planned_load.ports.remove(port);
            }
            for device in &devices {
                planned_load.devices.remove(device);
            }
            planned_load.per_agent.pop_if(|_| is_per_agent);
            if planned_load.before.tasks == before.tasks {
                self.planned[position] = None;
            }
        }
        // The end of the plan restores only blocks in which it has placed tasks.
        blocks.into_iter().for_each(|block| self.summarize_block(block));
    }

    /// Ends the running plan and undoes its placements, which are not in the state until they are applied.
    pub(super) fn undo_plan(&mut self) {
        self.select_capacity(false, Timestamp::default());
        self.kept_resources.clear();
        for (position, _) in std::mem::take(&mut self.conditions) {
            let block = &mut self.blocks[position / BLOCK_AGENTS];
            (block.closed, block.without_docker) = (0, 0);
        }
        let mut current_block = None;
        self.planned_positions.sort_unstable();
        for position in std::mem::take(&mut self.planned_positions) {
            let Some(planned_load) = self.planned[position].take() else { continue };
            // Restored instead of computed from the agent, which would be a cache miss.
            self.loads[position] = planned_load.before;
            if current_block != Some(position / BLOCK_AGENTS) {
                current_block.into_iter().for_each(|block| self.summarize_block(block));
                current_block = Some(position / BLOCK_AGENTS);
            }
        }
        current_block.into_iter().for_each(|block| self.summarize_block(block));
    }
}

/// Returns the position of the agent with this id in a list that contains it; cheap if it is near the
/// beginning.
fn gallop_to(agents: &[Arc<Agent>], id: &AgentId) -> usize {
    let mut step = 1;
    while step < agents.len() && agents[step].id <= *id {
        step *= 2;
    }
    let from = step / 2;
    let to = agents.len().min(step + 1);
    from + agents[from..to].partition_point(|agent| agent.id < *id)
}

/// Maximum number of cached entries of each kind. Usually there are few; the bound protects against clients
/// that invent new fields.
const CACHE_ENTRIES_MAX: usize = 256;
/// Maximum size of the cached results of requirements, each counted with the longest pattern. Enough for
/// thousands of apps that wait with a pattern of their own: compiling one takes up to 20 ms.
const MATCHING_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The values of one field for all agents. Values are interned: each has an id.
#[derive(Debug)]
pub(super) struct AttributeColumn {
    /// All distinct values in order; the position of a value is its id.
    values: Vec<Arc<str>>,
    /// The value of each agent, by the agent's position.
    value_ids: Vec<Option<ValueId>>,
}

/// Id of a value of a field.
pub(super) type ValueId = u32;

impl AttributeColumn {
    fn of(field: &str, agents: &[Arc<Agent>]) -> Self {
        let on = |agent: &Arc<Agent>| field_value(&agent.info, field).map(Arc::<str>::from);
        let mut positions: Vec<_> =
            agents.iter().enumerate().filter_map(|(position, agent)| Some((on(agent)?, position))).collect();
        positions.sort();
        let (mut values, mut value_ids) = (Vec::new(), vec![None; agents.len()]);
        for (value, position) in positions {
            if values.last() != Some(&value) {
                values.push(value);
            }
            value_ids[position] = ValueId::try_from(values.len() - 1).ok();
        }
        Self { values, value_ids }
    }

    /// Returns the id of the agent's value, if it has one.
    pub(super) fn value_id(&self, position: usize) -> Option<ValueId> {
        self.value_ids[position]
    }

    /// Returns all distinct values; the position of a value is its id.
    pub(super) fn values(&self) -> &[Arc<str>] {
        &self.values
    }
}

/// Caches what requirements need to know about the agents' properties.
#[derive(Clone, Debug, Default)]
pub(super) struct AttributeIndex {
    columns: BTreeMap<String, Arc<AttributeColumn>>,
    matching_agents: LruCache<RequirementKind, Arc<[u64]>, MATCHING_BYTES_MAX>,
    groupings: BTreeMap<Vec<String>, Arc<[AgentGroup]>>,
}

/// Agents that have equal values in a list of fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct AgentGroup {
    /// The ids of the values, in the order of the fields.
    pub(super) values: Vec<ValueId>,
    /// The agents of the group: blocks, each with its agents as bits.
    pub(super) members: Vec<(usize, u64)>,
}

impl AttributeIndex {
    /// Drops everything, because properties of agents have changed.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the values of a field.
    pub(super) fn column(&mut self, field: &str, agents: &[Arc<Agent>]) -> Arc<AttributeColumn> {
        get_or_insert(&mut self.columns, field.to_owned(), || Arc::new(AttributeColumn::of(field, agents)))
    }

    /// Returns the agents that meet a requirement that does not count tasks, as one word of bits for each
    /// block.
    pub(super) fn matching_agents(&mut self, requirement: &Requirement, agents: &[Arc<Agent>]) -> Arc<[u64]> {
        if let RequirementKind::Data { agent, .. } = &requirement.kind {
            return only_agent(agent, agents);
        }
        if let Some(matching) = self.matching_agents.get(&requirement.kind) {
            return matching.clone();
        }
        requirement.compile();
        // Regular expressions are expensive, and many agents have the same value.
        let mut results = HashMap::new();
        let mut words = vec![0; agents.len().div_ceil(BLOCK_AGENTS)];
        for (position, agent) in agents.iter().enumerate() {
            let value = requirement.value_on(&agent.info);
            let evaluate = |value: &Option<Cow<'_, str>>| requirement.is_met_by(value.as_deref());
            let is_met = *results.entry(value).or_insert_with_key(evaluate);
            words[position / BLOCK_AGENTS] |= u64::from(is_met) << (position % BLOCK_AGENTS);
        }
        let (matching, bytes) = (Arc::<[u64]>::from(words), PATTERN_TEXT_BYTES_MAX + agents.len() / 8);
        self.matching_agents.insert(requirement.kind.clone(), matching.clone(), bytes);
        matching
    }

    /// Groups the agents by their values in these fields, in the order of the values. Agents that lack one
    /// are in no group; without fields all are in one group.
    pub(super) fn groups(&mut self, fields: &[&str], agents: &[Arc<Agent>]) -> Arc<[AgentGroup]> {
        let columns: Vec<_> = fields.iter().map(|field| self.column(field, agents)).collect();
        let key = fields.iter().map(|field| (*field).to_owned()).collect();
        get_or_insert(&mut self.groupings, key, || group_agents(&columns, agents.len()))
    }
}

/// Returns the bits of all agents, of which only that of one is set. Cheaper than what the cache would hold for each
/// instance with volumes.
fn only_agent(id: &AgentId, agents: &[Arc<Agent>]) -> Arc<[u64]> {
    let mut words = vec![0; agents.len().div_ceil(BLOCK_AGENTS)];
    if let Ok(position) = agents.binary_search_by(|agent| agent.id.cmp(id)) {
        words[position / BLOCK_AGENTS] = 1 << (position % BLOCK_AGENTS);
    }
    words.into()
}

fn group_agents(columns: &[Arc<AttributeColumn>], agents_count: usize) -> Arc<[AgentGroup]> {
    let mut groups: BTreeMap<Vec<ValueId>, Vec<(usize, u64)>> = BTreeMap::new();
    for position in 0..agents_count {
        let Some(values) = columns.iter().map(|column| column.value_id(position)).collect() else {
            continue;
        };
        let members = groups.entry(values).or_default();
        match members.last_mut().filter(|(block, _)| *block == position / BLOCK_AGENTS) {
            Some((_, word)) => *word |= 1 << (position % BLOCK_AGENTS),
            None => members.push((position / BLOCK_AGENTS, 1 << (position % BLOCK_AGENTS))),
        }
    }
    groups.into_iter().map(|(values, members)| AgentGroup { values, members }).collect()
}

fn get_or_insert<K: Ord, V: Clone>(cache: &mut BTreeMap<K, V>, key: K, compute: impl FnOnce() -> V) -> V {
    if let Some(cached) = cache.get(&key) {
        return cached.clone();
    }
    if cache.len() >= CACHE_ENTRIES_MAX {
        cache.clear();
    }
    let value = compute();
    cache.insert(key, value.clone());
    value
}
