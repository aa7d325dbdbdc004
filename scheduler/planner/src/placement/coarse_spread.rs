//! Coarse spread: lets large plans put several small tasks on each agent. Each agent that gets tasks costs a
//! message and an answer; with thousands of agents these cost more than the tasks. So in a large plan the
//! load that the plan adds to an agent is ignored while it is small, and the next app begins its search where
//! the one before it did: the least used agents get a task of each of several apps, and the next plan uses
//! others. Tasks of one app are kept apart as always, and small plans spread each task.

use spec::primitives::resources::Resources;

use super::agent_index::{AgentIndex, AgentLoad, BLOCK_AGENTS};
use super::score::{PlacementPolicy, TASK_CPUS_MILLI};

/// Plans with fewer tasks spread each of them.
const COARSE_TASKS_MIN: u32 = 512;
/// Approximate number of tasks of a plan on one agent.
const TASKS_PER_AGENT: usize = 4;
/// Load added by this plan is ignored while it is below 1/32 of the agent's capacity.
const SMALL_LOAD_DIVISOR: u64 = 32;

/// The coarse spread of one plan.
#[derive(Clone, Copy, Debug)]
pub(super) struct CoarseSpread {
    seed: u64,
    /// Number of tasks that the plan has placed.
    placed_count: usize,
    /// Number of tasks after which the load added to their agent was not small.
    large_count: usize,
}

impl CoarseSpread {
    /// Returns the coarse spread for a plan of `tasks_count` tasks; `None` if each task is to be spread. Other policies than
    /// `Spread` put tasks together anyway.
    pub(super) fn of(policy: PlacementPolicy, tasks_count: u32, seed: u64) -> Option<Self> {
        (policy == PlacementPolicy::Spread && tasks_count >= COARSE_TASKS_MIN).then_some(Self {
            seed,
            placed_count: 0,
            large_count: 0,
        })
    }

    /// Returns the seed, which is the same for all apps of the plan.
    pub(super) fn seed(self) -> u64 {
        self.seed
    }

    /// Records that the plan has placed a task on this agent.
    pub(super) fn on_placed(&mut self, index: &AgentIndex, position: usize) {
        self.placed_count += 1;
        self.large_count += usize::from(before_small_load(index, position).is_none());
    }

    /// Returns the first block to search: near that of the app before, but moving on as tasks are placed, so
    /// that no part of the cluster gets more than its share.
    pub(super) fn first_block(self, blocks_count: usize) -> usize {
        let blocks = blocks_count.max(1) as u64;
        let agents_count = self.large_count.max(self.placed_count / TASKS_PER_AGENT);
        let moved = (agents_count / BLOCK_AGENTS) as u64;
        usize::try_from((self.seed % blocks + moved) % blocks).unwrap_or_default()
    }
}

/// Returns the load of the agent before the running plan, if the plan has added some and that is small. GPUs
/// are never small.
pub(super) fn before_small_load(index: &AgentIndex, position: usize) -> Option<&AgentLoad> {
    let before = index.load_before_plan(position)?;
    let now = index.load(position);
    let Resources { cpus_milli, mem_mib, disk_mib, gpus } =
        before.available.resources.minus(&now.available.resources);
    let cpus_milli = cpus_milli.saturating_add(TASK_CPUS_MILLI * (now.tasks - before.tasks));
    let mem_mib = mem_mib + now.unreserved_mib - before.unreserved_mib;
    let is_small = |added: u64, capacity: u64| added.saturating_mul(SMALL_LOAD_DIVISOR) <= capacity;
    let is_all_small = gpus == 0
        && is_small(cpus_milli, before.capacity.cpus_milli)
        && is_small(mem_mib, before.capacity.mem_mib)
        && is_small(disk_mib, before.capacity.disk_mib);
    is_all_small.then_some(before)
}
