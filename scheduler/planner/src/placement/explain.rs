//! Reports why tasks wait: counts for `/v2/queue` (marathon.md section 1.7), and a sample of agents with every
//! reason.

use std::sync::Arc;

use base::ids::{AgentId, GroupId, RunId, TaskId};
use base::time::Timestamp;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use spec::app::App;
use spec::primitives::resources::Resources;
use state::State;
use state::agent_condition::TaskHolder;
use state::feasibility::{AgentView, Allocated, Reason, Requirements};

use super::agent_index::{AgentBlock, AgentIndex, BLOCK_AGENTS};
use super::demand::ReservedPart;
use super::eligible_agents::{EligibleAgents, set_bits};
use super::plan_counts::PlanCounts;
use super::reason::{AgentLack, AmountLack, DeclinedAgents, PlacementReason, ShownAmount};
use super::{devices, ports};

/// Why tasks of an app could not be placed: the reasons against each agent.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlacementFailure {
    /// Time of the plan.
    pub at: Timestamp,
    /// Number of tasks of the app that the same plan has placed.
    pub placed: u32,
    /// Number of agents for each first reason against them.
    pub rejects: RejectCounts,
    /// Number of agents declined for [`Reason::UnfulfilledConstraint`] that only lack the runtime, such as Docker.
    pub without_runtime: u64,
    /// Some of these agents, with every reason. Apps with equivalent requirements share them.
    pub sample: Arc<Vec<UnfitAgent>>,
    /// Whether an agent that is not lost has the required properties. If none has, freed resources do not help.
    pub has_eligible_agent: bool,
    /// Whether a task would fit on an agent whose resources are kept for an app that is restarted.
    pub leaves_resources: bool,
    /// Whether one of its ports is reserved for another app on some agent.
    pub leaves_port: bool,
}

impl QueueReport {
    /// Creates a report for an app whose tasks wait since `now`.
    pub fn new(now: Timestamp) -> Self {
        Self { since: now, known_since: now, ..Self::default() }
    }

    /// Returns since when this leader looks for agents. After an election most have not found it yet, which says nothing of
    /// their free resources.
    pub fn tried_since(&self) -> Timestamp {
        self.since.max(self.known_since)
    }

    /// Adds the result of one more plan.
    pub fn add_failure(&mut self, failure: &PlacementFailure) {
        let declined: u64 = failure.rejects.declined.iter().sum();
        self.processed += failure.rejects.processed + u64::from(failure.placed);
        self.unused += declined;
        if declined > 0 {
            self.last_unused_at = Some(failure.at);
        }
        if failure.placed > 0 {
            self.last_used_at = Some(failure.at);
        }
        self.launch_attempt.processed += failure.rejects.processed;
        let sums = self.launch_attempt.declined.iter_mut().zip(failure.rejects.declined);
        sums.for_each(|(sum, count)| *sum += count);
        (self.last_agents, self.without_runtime) = (failure.rejects, failure.without_runtime);
        self.sample.clone_from(&failure.sample);
        self.obstacle = None;
    }

    /// Records what the tasks wait for besides agents. Over a maximum it does not matter what agents lack.
    pub(crate) fn set_obstacle(&mut self, obstacle: PlacementReason) {
        if matches!(obstacle, PlacementReason::OverMaximum(_)) {
            (self.last_agents, self.without_runtime) = (RejectCounts::default(), 0);
            self.sample.clear();
        }
        self.obstacle = Some(obstacle);
    }

    /// Returns the report for a client that sees one group ([`PlacementReason::hide_outside`]).
    pub fn visible_in(&self, group: &GroupId) -> Self {
        let mut report = self.clone();
        let obstacle = report.pre_pull.as_mut().and_then(|wait| wait.obstacle.as_mut());
        for reason in report.sample.iter_mut().map(|unfit| &mut unfit.detail).chain(obstacle) {
            reason.hide_outside(group);
        }
        report
    }
}

/// Returns what the agents lacked for a task that a plan could not place.
pub fn placement_failure_reason(state: &State, failure: &PlacementFailure) -> PlacementReason {
    let mut report = QueueReport::new(failure.at);
    report.add_failure(failure);
    placement_reason(state, &report).unwrap_or(PlacementReason::NoAgent)
}

/// Returns the obstacle, or else what the agents lacked in the last placement attempt; `None` if no agent was considered yet.
pub fn placement_reason(state: &State, report: &QueueReport) -> Option<PlacementReason> {
    if report.obstacle.is_some() {
        return report.obstacle.clone();
    }
    let all = report.last_agents.processed;
    let declined = Reason::ALL.into_iter().zip(report.last_agents.declined).flat_map(|(reason, count)| {
        let is_constraint = reason == Reason::UnfulfilledConstraint;
        let without_runtime = if is_constraint { report.without_runtime.min(count) } else { 0 };
        [(reason, true, without_runtime), (reason, false, count - without_runtime)]
    });
    let describe = |(reason, lacks_runtime, count): (Reason, bool, u64)| {
        let mut sample = report.sample.iter().filter(|unfit| unfit.lacks_runtime == lacks_runtime);
        let example = sample.find(|unfit| unfit.reasons.first() == Some(&reason)).map(|unfit| {
            let agent = state.agents.get(&unfit.agent);
            let host = agent.map_or(unfit.agent.as_str(), |agent| agent.info.hostname.as_str());
            (host.to_owned(), unfit.detail.clone())
        });
        DeclinedAgents { reason, lacks_runtime, count, all, example }
    };
    let declined: Vec<_> = declined.filter(|(.., count)| *count > 0).map(describe).collect();
    (!declined.is_empty()).then_some(PlacementReason::Declined(declined))
}

/// Finds the reasons against every agent after the placements of the running plan. Lost agents offer nothing
/// and are not counted.
pub(super) fn explain_failure(
    eligible: &EligibleAgents<'_>,
    index: &AgentIndex,
    counts: &PlanCounts,
    at: Timestamp,
) -> PlacementFailure {
    let sample = Arc::new(Vec::with_capacity(SAMPLE_MAX));
    let mut failure = PlacementFailure { at, sample, ..PlacementFailure::default() };
    // Counts of whole blocks may name another of the reasons against an agent if these depend on tasks or kept resources. People
    // would notice that in a small cluster.
    let needs_exact_counts =
        eligible.depends_on_tasks() || index.positions_with_kept_resources().next().is_some();
    for number in 0..index.blocks_count() {
        let mut not_lost = index.block(number).not_lost;
        failure.has_eligible_agent |= eligible.eligible_in_block(index, number) != 0;
        failure.rejects.processed += u64::from(not_lost.count_ones());
        let positions = |agents| set_bits(agents).map(|bit| number * BLOCK_AGENTS + bit);
        let describes_all = needs_exact_counts && failure.sample.len() < SAMPLE_MAX;
        while (describes_all || failure.sample.len() < SAMPLE_MAX)
            && let Some(position) = positions(not_lost).next()
        {
            failure.describe(eligible, index, counts, position);
            not_lost &= not_lost - 1;
        }
        // The other agents are only counted, many at once.
        let (before, reasons_before) = ((failure.rejects, failure.without_runtime), failure.reasons_seen());
        let (mut remaining, mut apart_from_runtime) = (not_lost, not_lost);
        for (requirement, met) in eligible.matching_in_block(number) {
            failure.decline(requirement.reason(), remaining & !met);
            remaining &= met;
            apart_from_runtime &= if requirement.is_runtime() { u64::MAX } else { met };
        }
        failure.without_runtime += u64::from((apart_from_runtime & !remaining).count_ones());
        let closed = index.block(number).closed_to(eligible.requirements);
        failure.decline(Reason::AgentMaintenance, remaining & closed);
        remaining &= !closed;
        match common_reason(eligible, index.block(number)) {
            Some(reason) => failure.decline(reason, remaining),
            None => positions(remaining).for_each(|position| {
                let first = eligible.reasons(index, counts, position).next();
                first.into_iter().for_each(|reason| failure.decline(reason, 1));
            }),
        }
        if failure.reasons_seen() != reasons_before {
            // One of these agents is the example for a reason that no agent before has.
            (failure.rejects, failure.without_runtime) = before;
            positions(not_lost).for_each(|position| failure.describe(eligible, index, counts, position));
        }
    }
    failure.prefer_agent_with_gpus(eligible, index, counts);
    // The first agent with a reason is the example that people read. They can do most where only the task of another app is in
    // the way.
    Arc::make_mut(&mut failure.sample).sort_by_key(|unfit| !unfit.detail.names_holder());
    let mut kept = index.positions_with_kept_resources();
    let is_kept_for_app =
        |position| index.kept_on(position).any(|(kept, _)| matches!(kept.part, ReservedPart::Amounts(_)));
    failure.leaves_resources =
        kept.any(|position| is_kept_for_app(position) && leaves_resources(eligible, index, counts, position));
    failure
}

/// Whether one more task would fit on an agent if none of its resources were kept for others.
fn leaves_resources(
    eligible: &EligibleAgents<'_>,
    index: &AgentIndex,
    counts: &PlanCounts,
    position: usize,
) -> bool {
    // Most of these agents are full, and thousands of tasks may wait.
    if !index.has_resources(eligible.requirements, position) {
        return false;
    }
    let agent = AgentView { available: index.load(position).available, ..index.view(position) };
    let unmet = eligible.unmet(counts, position);
    eligible.requirements.reasons(agent, unmet, Allocated::Any).next().is_none()
}

/// Returns the first reason against each agent of a block, if it is the same for all that meet the
/// requirements on agent properties; `None` if the agents have to be checked one by one.
fn common_reason(eligible: &EligibleAgents<'_>, block: &AgentBlock) -> Option<Reason> {
    let first = |available| eligible.requirements.amounts.lacking(available).next();
    first(&block.max_available)
        .filter(|most| first(&block.min_available) == Some(*most) && !eligible.depends_on_tasks())
}

impl PlacementFailure {
    /// Begins the sample with an agent that has enough GPUs in all, if tasks need any. They do not wait for the others.
    fn prefer_agent_with_gpus(
        &mut self,
        eligible: &EligibleAgents<'_>,
        index: &AgentIndex,
        counts: &PlanCounts,
    ) {
        let needed = eligible.requirements.amounts.resources.gpus;
        let mut positions = (0..index.blocks_count()).take_while(|_| needed > 0).flat_map(|number| {
            set_bits(eligible.eligible_in_block(index, number)).map(move |bit| number * BLOCK_AGENTS + bit)
        });
        let Some(position) = positions.find(|at| index.agent(*at).info.capacity.gpus >= needed) else {
            return;
        };
        let mut alone = Self::default();
        alone.describe(eligible, index, counts, position);
        let others = self.sample.iter().filter(|unfit| unfit.agent != index.agent(position).id);
        self.sample = Arc::new(alone.sample.iter().chain(others).cloned().collect());
    }

    /// Counts the given agents of a block as declined for `reason`.
    fn decline(&mut self, reason: Reason, agents: u64) {
        self.rejects.declined[reason as usize] += u64::from(agents.count_ones());
    }

    /// Returns which reasons there are so far. As in [`placement_reason`], a missing runtime is one of its own.
    fn reasons_seen(&self) -> ([bool; Reason::ALL.len()], bool) {
        let mut declined = self.rejects.declined;
        let constraints = &mut declined[Reason::UnfulfilledConstraint as usize];
        *constraints = constraints.saturating_sub(self.without_runtime);
        (declined.map(|count| count > 0), self.without_runtime > 0)
    }

    /// Counts one agent. The sample gets it with every reason against it if it is one of the first agents, or the first one with
    /// its reason.
    fn describe(
        &mut self,
        eligible: &EligibleAgents<'_>,
        index: &AgentIndex,
        counts: &PlanCounts,
        position: usize,
    ) {
        let mut reasons = Vec::new();
        for reason in eligible.reasons(index, counts, position) {
            if !reasons.contains(&reason) {
                reasons.push(reason);
            }
        }
        let Some(first) = reasons.first() else {
            return;
        };
        let reasons_before = self.reasons_seen();
        self.decline(*first, 1);
        let mut properties =
            eligible.unmet(counts, position).filter(|requirement| requirement.counted().is_none());
        let lacks_runtime = properties.next().is_some_and(|requirement| requirement.is_runtime())
            && properties.all(|requirement| requirement.is_runtime());
        self.without_runtime += u64::from(lacks_runtime);
        if self.sample.len() < SAMPLE_MAX || self.reasons_seen() != reasons_before {
            let agent = index.view(position);
            let unmet = eligible
                .unmet(counts, position)
                .map(|unmet| AgentLack::Unmet(unmet.kind.clone(), index.agent(position).info.clone()));
            let lacking =
                reasons.iter().filter_map(|reason| lack(*reason, eligible.requirements, &agent, index));
            let kept = index
                .kept_on(position)
                .next()
                .filter(|_| leaves_resources(eligible, index, counts, position));
            let kept = kept.map(|(kept, _)| match kept.part {
                ReservedPart::Held { .. } => AgentLack::Held(TaskHolder::of(kept.holder.clone())),
                _ => AgentLack::RoomKept(TaskHolder::of(kept.holder.clone())),
            });
            // An exclusive hold takes all slots for tasks, which is not the limit of the agent.
            let is_held = matches!(kept, Some(AgentLack::Held(_)));
            let lacking = lacking.filter(|lack| !(is_held && matches!(lack, AgentLack::TasksMax(_))));
            let detail = PlacementReason::Lacks(unmet.chain(lacking).chain(kept).collect());
            let agent = index.agent(position).id.clone();
            Arc::make_mut(&mut self.sample).push(UnfitAgent { agent, reasons, lacks_runtime, detail });
        }
    }
}

/// Returns what the agent has too little of, if that is the reason.
fn lack(
    reason: Reason,
    requirements: &Requirements,
    agent: &AgentView<'_>,
    index: &AgentIndex,
) -> Option<AgentLack> {
    let needed = &requirements.amounts.resources;
    let too_little = |unit: &'static str, amount: fn(&Resources) -> ShownAmount| {
        let [needed, free, capacity] = [needed, &agent.available.resources, &agent.info.capacity].map(amount);
        AmountLack { unit: unit.into(), needed, free, capacity }
    };
    let cpus = || too_little("cpus", |it| ShownAmount::Cores(it.cpus_milli));
    Some(match reason {
        Reason::UnfulfilledConstraint if requirements.has_instance_on(agent) => AgentLack::HasInstance,
        Reason::AgentMaintenance => {
            let closed = agent.reason_against(requirements.runtime);
            closed.map_or(AgentLack::TasksMax(index.tasks_max), AgentLack::Closed)
        }
        Reason::InsufficientCpus if needed.cpus_milli == CPUS_MILLI_DEFAULT && !requirements.is_for_run => {
            AgentLack::DefaultCpus(cpus())
        }
        Reason::InsufficientCpus => AgentLack::Amount(cpus()),
        Reason::InsufficientMemory => {
            AgentLack::Amount(too_little("MiB memory", |it| ShownAmount::Whole(it.mem_mib)))
        }
        Reason::InsufficientDisk => {
            AgentLack::Amount(too_little("MiB disk", |it| ShownAmount::Whole(it.disk_mib)))
        }
        Reason::InsufficientGpus => devices::missing(&requirements.devices, agent),
        Reason::InsufficientPorts => ports::missing(&requirements.ports, agent),
        // Described by the requirements themselves, or not used yet.
        _ => return None,
    })
}

/// What an app gets whose document does not name `cpus`; users may not expect it to be a whole core. The state does not
/// know whether the document named it. Jobs always name it.
const CPUS_MILLI_DEFAULT: u64 = (App::CPUS_DEFAULT * 1000.0) as u64;

/// The number of agents for each first reason, by position in [`Reason::ALL`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectCounts {
    /// Number of agents checked.
    pub processed: u64,
    /// Number of agents declined for each reason.
    pub declined: [u64; 10],
}

/// What the leader knows about an app whose tasks wait. Kept in memory only, and computed anew after a
/// failover; `since` then comes from the state, as far as that has it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct QueueReport {
    /// Time since which tasks of the app have been waiting without a break.
    pub since: Timestamp,
    /// Time at which this leader has found that they wait.
    #[serde(default)]
    pub known_since: Timestamp,
    /// Number of agents checked since then.
    pub processed: u64,
    /// Number of agents declined since then.
    pub unused: u64,
    /// Time at which an agent was last declined.
    pub last_unused_at: Option<Timestamp>,
    /// Time at which a task was last placed.
    pub last_used_at: Option<Timestamp>,
    /// Result of the last plan.
    pub last_agents: RejectCounts,
    /// How many of these agents only lack the runtime.
    #[serde(default)]
    pub without_runtime: u64,
    /// Sum over all plans since tasks began to wait.
    pub launch_attempt: RejectCounts,
    /// Some of the agents that the last plan declined: at most [`SAMPLE_MAX`], and one for each reason that these do not have.
    pub sample: Vec<UnfitAgent>,
    /// What old tasks of the app wait for, if they stay until agents have the image of new ones.
    #[serde(default)]
    pub pre_pull: Option<PrePullWait>,
    /// The maximum of a quota, or the victims, that the tasks wait for.
    #[serde(default)]
    pub obstacle: Option<PlacementReason>,
}

/// Old tasks that stay until agents have the image of the new ones, which start in their place.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PrePullWait {
    /// Time since which they stay.
    pub since: Timestamp,
    /// Their number.
    pub count: usize,
    /// Some of them.
    pub tasks: Vec<TaskId>,
    /// The image.
    pub image: String,
    /// The agents that do not have it yet.
    pub agents: Vec<AgentId>,
    /// Why new tasks cannot start now, if that is so.
    pub obstacle: Option<PlacementReason>,
}

/// Why runs of jobs wait for an agent.
pub type RunReasons = OrdMap<RunId, Arc<PlacementReason>>;

/// Maximum number of agents in [`QueueReport::sample`], besides the examples for further reasons.
pub const SAMPLE_MAX: usize = 20;

/// An agent that could not take the task, and why.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UnfitAgent {
    /// Id of the agent.
    pub agent: AgentId,
    /// Every reason against the agent, in order.
    pub reasons: Vec<Reason>,
    /// Whether the agent has all required properties but the runtime.
    #[serde(default)]
    pub lacks_runtime: bool,
    /// The reasons with names and numbers: "needs 2.0 cpus, 0.5 free", or "needs 8.0 cpus, the agent has 2.0".
    pub detail: PlacementReason,
}
