//! Ranks the agents that can take the tasks of one app, best first.
//!
//! Agents with the same values for all spreading requirements form a group (one group if there are none).
//! Groups, and the agents in each, are kept in heaps, so a task costs a few heap operations, however many
//! agents and tasks there are. Only as many agents are ranked as a good choice needs; when these are full,
//! more are ranked.
//!
//! The sibling count can only worsen a score, so it is computed lazily for the current best candidate:
//! counting the siblings on every agent would cost more than the rest of a plan that replaces one task.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::RangeInclusive;

use base::ids::TaskId;
use base::random::splitmix64;
use spec::primitives::resources::Resources;
use spec::task::template::Template;
use state::feasibility::Feasibility;
use state::{Goal, State, task_id_range};

use super::agent_index::{AgentIndex, BLOCK_AGENTS};
use super::coarse_spread::{self, CoarseSpread};
use super::eligible_agents::{EligibleAgents, set_bits};
use super::plan_counts::PlanCounts;
use super::score::{AppOnAgent, PlacementPolicy};

/// Minimum number of agents of a group that are ranked at once.
const GROUP_RANKED_MIN: usize = 16;

/// The agents that can still take tasks of one app.
pub(super) struct Candidates<'p> {
    eligible: &'p EligibleAgents<'p>,
    ranker: Ranker<'p>,
    /// Number of agents to rank before the best one of the ranked groups is taken.
    ranked_wanted: usize,
    /// Number of agents ranked so far.
    ranked_count: usize,
    /// Groups of which some agents are ranked.
    ranked: BTreeMap<usize, RankedGroup>,
    /// Groups without ranked agents: those with the fewest tasks first, then in random order. Task count,
    /// tie-break, group.
    unranked: BinaryHeap<Reverse<(u32, u64, usize)>>,
    queue: BinaryHeap<Reverse<QueuedGroup>>,
    /// Groups that may be admitted again once tasks were placed on other agents.
    deferred: Vec<usize>,
}

/// Determines which of two agents comes first.
#[derive(Clone, Copy, Debug)]
pub(super) struct RankOrder {
    pub(super) policy: PlacementPolicy,
    /// `None`: each task that the plan has placed on an agent counts in its score.
    pub(super) coarse: Option<CoarseSpread>,
    /// Seed that decides between equally good agents.
    pub(super) seed: u64,
}

impl RankOrder {
    /// Returns the first block to search.
    fn first_block(&self, blocks_count: usize) -> usize {
        self.coarse.map_or_else(
            || self.policy.first_block(self.seed, blocks_count),
            |coarse| coarse.first_block(blocks_count),
        )
    }

    /// Returns the bit at which to begin in each block, for a group of which not all agents are ranked.
    fn first_bit(&self, group: usize) -> u32 {
        let seed = self.coarse.map_or(self.seed, CoarseSpread::seed);
        self.policy.first_block(splitmix64(seed, group as u64), BLOCK_AGENTS) as u32
    }
}

/// For apps with more tasks than this, those in the state do not count in scores while few are placed: every agent has many
/// of them, and counting them on each would cost more than it gains.
const SIBLINGS_MAX: u32 = 2_000;
/// Number of tasks in the state that may be counted for each one that is placed. When an agent with a hundredth of an app is
/// drained, its tasks go to agents that have fewer, such as the one that was drained before.
const SIBLINGS_PER_TASK: u32 = 128;

/// Counts the tasks that the app has on an agent in the state.
pub(super) struct Siblings<'p> {
    /// Range of the ids of the app's tasks in the state; `None` if they are not counted.
    range: Option<RangeInclusive<TaskId>>,
    /// The state and the definition to start, if tasks of the app are being replaced. These do not count:
    /// otherwise the new ones would gather where the first old ones have ended.
    replaced: Option<(&'p State, Template<'p>)>,
    /// Number of instances that the app wants; 0 for runs, of which only the tasks of the plan are counted.
    instances: u32,
}

impl<'p> Siblings<'p> {
    /// Prepares to count the siblings of `count` new tasks.
    pub(super) fn of(state: &'p State, template: Template<'p>, count: u32) -> Self {
        let entry = state.apps.get(template.id());
        let summary = entry.map(|entry| entry.task_summary).unwrap_or_default();
        let are_current = summary.current == summary.total
            && entry.is_some_and(|entry| entry.app.config_version() == template.config_version());
        let counted_max = count.saturating_mul(SIBLINGS_PER_TASK).max(SIBLINGS_MAX);
        Self {
            range: (1..=counted_max).contains(&summary.total).then(|| task_id_range(template.id().clone())),
            replaced: (!are_current).then_some((state, template)),
            instances: entry.map_or(0, |_| template.instances()),
        }
    }

    fn count_on(&self, position: usize, index: &AgentIndex) -> u32 {
        let Some(range) = &self.range else { return 0 };
        let is_counted = |id: &&TaskId| self.replaced.is_none_or(|(state, new)| is_sibling(state, new, id));
        // A range with an end would search the set twice.
        let from_first = index.agent(position).tasks.range::<_, TaskId>(range.start()..);
        let count = from_first.take_while(|id| *id <= range.end()).filter(is_counted).count();
        u32::try_from(count).unwrap_or(u32::MAX)
    }
}

/// Whether a task counts as a sibling of new ones: it is wanted, and none of them takes its place.
fn is_sibling(state: &State, new: Template<'_>, task: &TaskId) -> bool {
    let task = state.tasks.get(task);
    task.is_some_and(|task| task.goal != Goal::Decommissioned && !task.needs_replacement(new))
}

/// Computes the rank of an agent.
struct Ranker<'p> {
    asked: &'p Resources,
    unreserved_mib: u64,
    order: RankOrder,
    siblings: Siblings<'p>,
    /// Positions of the agents on which tasks of the app have failed recently, with the number of failures in a
    /// row.
    failed: Vec<(usize, u32)>,
}

impl Ranker<'_> {
    /// Ranks the agent as if it had no task of the app: its real rank is never better.
    fn best_case(&self, position: usize, index: &AgentIndex) -> RankedAgent {
        self.rank(position, index, None)
    }

    fn exact(&self, position: usize, index: &AgentIndex) -> RankedAgent {
        self.rank(position, index, Some(self.siblings.count_on(position, index)))
    }

    fn rank(&self, position: usize, index: &AgentIndex, siblings: Option<u32>) -> RankedAgent {
        let (RankOrder { policy, coarse, seed }, now) = (self.order, index.load(position));
        let before = coarse.and_then(|_| coarse_spread::before_small_load(index, position));
        let failures = self.failed.iter().find(|(failed, _)| *failed == position);
        let failures = failures.map_or(0, |(_, failures)| *failures);
        let app = AppOnAgent {
            siblings: siblings.unwrap_or(0),
            failures,
            instances: self.siblings.instances,
            unreserved_mib: self.unreserved_mib,
        };
        let score = policy.score(before.unwrap_or(now), self.asked, &app);
        // Among equals, agents that get tasks of this plan anyway come first, which saves messages.
        let tie = if before.is_some() { 0 } else { policy.tie_break(seed, position) };
        RankedAgent { score, tie, position, siblings }
    }
}

/// The ranked agents of a group.
#[derive(Default)]
struct RankedGroup {
    agents: BinaryHeap<Reverse<RankedAgent>>,
    /// Number of blocks of the group that were searched.
    blocks_seen: usize,
    /// The last of these blocks, and its agents that are not ranked yet.
    remaining: (usize, u64),
}

impl RankedGroup {
    /// Returns the best agent. Its rank is exact, and the others are ranked no worse than they are.
    fn best(&mut self, ranker: &Ranker<'_>, index: &AgentIndex) -> Option<RankedAgent> {
        self.refine_best(ranker, index);
        self.agents.peek().map(|Reverse(best)| *best)
    }

    /// Removes the best agent and returns it, with its exact rank.
    fn take_best(&mut self, ranker: &Ranker<'_>, index: &AgentIndex) -> Option<RankedAgent> {
        self.refine_best(ranker, index);
        self.agents.pop().map(|Reverse(best)| best)
    }

    /// Replaces the rank of the first agent by its exact one, until the first one is exact.
    fn refine_best(&mut self, ranker: &Ranker<'_>, index: &AgentIndex) {
        while let Some(mut first) = self.agents.peek_mut() {
            let Reverse(ranked) = *first;
            if ranked.siblings.is_some() {
                return;
            }
            // The heap is reordered when `first` is dropped.
            *first = Reverse(ranker.exact(ranked.position, index));
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RankedAgent {
    score: u64,
    tie: u64,
    position: usize,
    /// Number of tasks of the app on the agent. `None` if they are not counted yet: then the rank is the best possible one.
    siblings: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueuedGroup {
    /// Number of tasks with the values of the group; the lowest comes first.
    task_count: u32,
    best: RankedAgent,
    group: usize,
}

/// The agent for the next task. The caller passes it to [`Candidates::on_placed`] once the task is placed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    /// Position of the agent.
    pub(super) position: usize,
    group: usize,
    /// Number of tasks of the app on the agent, without this one.
    siblings: u32,
}

impl<'p> Candidates<'p> {
    /// Prepares to choose agents for `count` tasks of an app. `failed` are the positions of agents on which its tasks have failed
    /// recently, with the number of failures in a row.
    pub(super) fn new(
        eligible: &'p EligibleAgents<'p>,
        order: RankOrder,
        siblings: Siblings<'p>,
        failed: Vec<(usize, u32)>,
        counts: &PlanCounts,
        count: usize,
        unreserved_mib: u64,
    ) -> Self {
        let unranked_group = |group| {
            Reverse((eligible.group_task_count(counts, group), splitmix64(order.seed, group as u64), group))
        };
        let unranked = (0..eligible.groups.len()).map(unranked_group);
        Self {
            eligible,
            ranked_wanted: order.policy.ranked_for(count) + failed.len(),
            ranker: Ranker {
                asked: &eligible.requirements.amounts.resources,
                unreserved_mib,
                order,
                siblings,
                failed,
            },
            ranked_count: 0,
            ranked: BTreeMap::new(),
            unranked: unranked.collect::<Vec<_>>().into(),
            queue: BinaryHeap::new(),
            deferred: Vec::new(),
        }
    }

    /// Returns the best agent for one more task.
    pub(super) fn next(&mut self, index: &AgentIndex, counts: &PlanCounts) -> Option<Candidate> {
        loop {
            if self.should_rank_group() {
                self.rank_next_group(index, counts);
                continue;
            }
            let Reverse(queued) = self.queue.pop()?;
            let group = queued.group;
            if self.eligible.group_task_count(counts, group) != queued.task_count {
                self.enqueue(group, index, counts);
                continue;
            }
            match self.eligible.group_feasibility(counts, group) {
                Feasibility::Never => {}
                Feasibility::NotNow => self.deferred.push(group),
                Feasibility::Yes => {
                    if let Some(RankedAgent { position, siblings, .. }) =
                        self.best_in_group(group, index, counts)
                    {
                        return Some(Candidate { position, group, siblings: siblings.unwrap_or(0) });
                    }
                }
            }
        }
    }

    /// Records that a task was placed. Deferred groups may be admitted now.
    pub(super) fn on_placed(&mut self, candidate: Candidate, index: &AgentIndex, counts: &PlanCounts) {
        if index.has_resources(self.eligible.requirements, candidate.position) {
            let agent =
                self.ranker.rank(candidate.position, index, Some(candidate.siblings.saturating_add(1)));
            self.ranked.entry(candidate.group).or_default().agents.push(Reverse(agent));
        }
        self.enqueue(candidate.group, index, counts);
        for group in std::mem::take(&mut self.deferred) {
            self.enqueue(group, index, counts);
        }
    }

    /// Whether to rank agents of another group before the best ranked one is taken.
    fn should_rank_group(&self) -> bool {
        match (self.unranked.peek(), self.queue.peek()) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(Reverse((fewest, ..))), Some(Reverse(queued))) => {
                *fewest < queued.task_count
                    || *fewest == queued.task_count && self.ranked_count < self.ranked_wanted
            }
        }
    }

    /// Ranks agents of the unranked group with the fewest tasks.
    fn rank_next_group(&mut self, index: &AgentIndex, counts: &PlanCounts) {
        let Some(Reverse((task_count, tie, group))) = self.unranked.pop() else {
            return;
        };
        let now = self.eligible.group_task_count(counts, group);
        if now != task_count {
            return self.unranked.push(Reverse((now, tie, group)));
        }
        match self.eligible.group_feasibility(counts, group) {
            Feasibility::Never => {}
            Feasibility::NotNow => self.deferred.push(group),
            Feasibility::Yes => {
                self.rank_more(group, index, counts);
                self.enqueue(group, index, counts);
            }
        }
    }

    /// Ranks some more agents of a group; returns false if there are none.
    fn rank_more(&mut self, group: usize, index: &AgentIndex, counts: &PlanCounts) -> bool {
        let members = &self.eligible.groups[group].members;
        let share =
            (self.ranked_wanted / self.eligible.groups.len()).max(GROUP_RANKED_MIN).min(self.ranked_wanted);
        let mut ranked = self.ranked.remove(&group).unwrap_or_default();
        let mut found = Vec::new();
        let order = self.ranker.order;
        let (start, first_bit) = (order.first_block(members.len()), order.first_bit(group));
        loop {
            let (block, remaining) = std::mem::take(&mut ranked.remaining);
            let (now, rest) = take_bits(remaining, share - found.len(), first_bit);
            ranked.remaining = (block, rest);
            let positions = set_bits(now).map(|bit| block * BLOCK_AGENTS + bit);
            let admitted = positions.filter(|position| self.eligible.admits_in_group(counts, *position));
            found.extend(admitted.map(|position| Reverse(self.ranker.best_case(position, index))));
            if found.len() >= share || rest == 0 && ranked.blocks_seen == members.len() {
                break;
            }
            if rest == 0 {
                let (block, word) = members[(start + ranked.blocks_seen) % members.len()];
                ranked.blocks_seen += 1;
                ranked.remaining = (block, self.with_resources(word, block, index));
            }
        }
        let has_found = !found.is_empty();
        self.ranked_count += found.len();
        ranked.agents.extend(found);
        self.ranked.insert(group, ranked);
        has_found
    }

    /// Returns those of the given agents of a block that are eligible and have enough free resources.
    fn with_resources(&self, agents: u64, block: usize, index: &AgentIndex) -> u64 {
        let requirements = self.eligible.requirements;
        if !index.may_fit(requirements, block) {
            return 0;
        }
        let eligible = agents & self.eligible.eligible_in_block(index, block);
        let has_resources = |bit: &usize| index.has_resources(requirements, block * BLOCK_AGENTS + bit);
        set_bits(eligible).filter(has_resources).fold(0, |word, bit| word | 1 << bit)
    }

    /// Puts a group into the queue by its task count and its best agent, or back among the unranked groups.
    fn enqueue(&mut self, group: usize, index: &AgentIndex, counts: &PlanCounts) {
        let task_count = self.eligible.group_task_count(counts, group);
        let unranked = Reverse((task_count, splitmix64(self.ranker.order.seed, group as u64), group));
        let Some(ranked) = self.ranked.get_mut(&group) else {
            return self.unranked.push(unranked);
        };
        match ranked.best(&self.ranker, index) {
            Some(best) => self.queue.push(Reverse(QueuedGroup { task_count, best, group })),
            None if ranked.blocks_seen < self.eligible.groups[group].members.len()
                || ranked.remaining.1 != 0 =>
            {
                self.unranked.push(unranked);
            }
            None => {}
        }
    }

    /// Returns the best agent of a group that can take a task. During a plan agents only fill up, and within
    /// a group no requirement admits an agent again that it has refused, so agents that do not fit are
    /// removed.
    fn best_in_group(
        &mut self,
        group: usize,
        index: &AgentIndex,
        counts: &PlanCounts,
    ) -> Option<RankedAgent> {
        loop {
            let (ranked, ranker) = (self.ranked.get_mut(&group)?, &self.ranker);
            let fits =
                |agent: &RankedAgent| self.eligible.reasons(index, counts, agent.position).next().is_none();
            let best = std::iter::from_fn(|| ranked.take_best(ranker, index)).find(fits);
            if best.is_some() || !self.rank_more(group, index, counts) {
                return best;
            }
        }
    }
}

/// Takes the first `count` set bits of a word, beginning at bit `from` and wrapping around. Returns them and
/// the others.
fn take_bits(word: u64, count: usize, from: u32) -> (u64, u64) {
    if word.count_ones() as usize <= count {
        return (word, 0);
    }
    let taken = set_bits(word.rotate_right(from)).take(count);
    let taken = taken.fold(0_u64, |taken, bit| taken | 1 << bit).rotate_left(from);
    (taken, word & !taken)
}
