//! Computes the score of an agent for one more task. Lower is better.
//!
//! [`PlacementPolicy::Spread`]: `peak + (peak - mean) / 2 + siblings * weight`, in millionths, where
//! - `peak` and `mean` are taken over the shares of CPU and memory (disk and GPUs if requested) that would be
//!   reserved with the task on the agent: tasks go where the scarcest resource is least used;
//! - `peak - mean` is what gets stranded: free memory is useless on an agent whose CPU is full;
//! - `siblings` is the number of tasks of the same app on the agent, so that few tasks of an app are lost with
//!   one agent. The fewer instances the app has, the more each weighs: of up to four no two share an agent
//!   while another one can take the task, however full that is, and of many each weighs a quarter of the agent;
//! - each task counts as a hundredth of a core more than it requests, so that tasks that request nothing
//!   spread too.
//!
//! [`PlacementPolicy::Pack`]: the mean of the shares that would be left, plus sixteen times what the task adds to the
//! gap between the used shares of CPU and of memory. A task that needs much of one resource goes where the
//! other one is used already, so that both run out together and nothing is stranded. Only the change of the
//! gap counts, since an agent that is out of balance is the best one for a task that restores the balance.
//! The weight grows with the square root of the agent's size: a share of a large agent is more than the same
//! share of a small one, and the largest agents are kept free for tasks that fit on no other. An agent that has
//! half of the tasks of an app comes after those with fewer, so that the app does not end with one agent.
//!
//! A recent failure of the app on an agent counts like one more task of the app there, so that a replacement
//! prefers other agents, but the tasks of an app do not gather on the one agent without a failure. `Pack` and `First` prefer all
//! agents without a failure. After more than [`FAILURES_MAX`] failures in a row the agent comes after all others, as it does
//! after the first failure for runs of jobs and for tasks with GPUs, which do not spread.
//!
//! Memory counts as it is expected to be used, if that is more than is reserved. An agent that would lack some comes after those
//! that have enough, and the less it lacks the better.
//!
//! Otherwise GPUs come first with either policy. For tasks without GPUs, agents with free GPUs come last.
//! Tasks with GPUs are packed: the agent with the fewest GPUs left comes first, since a GPU is not shared and
//! a task with eight of them needs them on one agent. Among agents with equally few left, the one that
//! strands the least comes first, and then the smaller one, so that the largest are kept free.

use std::str::FromStr;

use base::random::splitmix64;
use spec::primitives::resources::Resources;

use super::agent_index::AgentLoad;

const FULL_SHARE: u64 = 1_000_000;
/// Weight that all tasks of an app have together, shared among its instances within the following bounds.
const SIBLINGS_WEIGHT: u64 = 8 * FULL_SHARE;
const SIBLING_WEIGHT_MIN: u64 = FULL_SHARE / 4;
/// More than any difference in load.
const SIBLING_WEIGHT_MAX: u64 = 2 * FULL_SHARE;
/// Number of failures in a row after which an agent may still be as good as others.
const FAILURES_MAX: u32 = 2;
/// Thousandths of a core that each task counts in addition to its request. Without them all tasks that
/// request nothing would go to the least used agent. Kubernetes counts 100 for a container that requests
/// nothing.
pub(crate) const TASK_CPUS_MILLI: u64 = 10;
/// Weight of one GPU: more than everything else together; siblings count up to half of it.
const GPU_WEIGHT: u64 = 4 * IMBALANCE_WEIGHT_MAX * FULL_SHARE;
/// Above this number, GPUs left on an agent make no difference.
const GPUS_COMPARED_MAX: u64 = 1 << 32;
/// Weight of what a task adds to the gap, compared with how full the agent is, on an agent of
/// [`IMBALANCE_CORES`]. Among the values from 0 to 32 and the gap alone, this one was the best or second best
/// for every mix of tasks (`cargo xtask bench pack --mix`).
const IMBALANCE_WEIGHT: f64 = 16.0;
const IMBALANCE_CORES: f64 = 32.0;
/// Upper bound of the weight, for any size of agent.
const IMBALANCE_WEIGHT_MAX: u64 = 64;
/// Weight of a core that stays free on an agent whose GPUs are taken: a stranded tenth is worth 40 cores.
const FREE_CORE_WEIGHT: u64 = FULL_SHARE / 400;
/// The best of this number of agents, or of twice as many as there are tasks, is hardly worse than the best
/// of all; so a small app costs the same in a cluster of any size.
const SPREAD_RANKED_MIN: usize = 256;
/// More than for `Spread`, since few agents are nearly full while many are nearly empty.
const PACK_RANKED_MIN: usize = 1024;

/// Weight of an agent on which the app keeps failing: more than the highest score, so that every other agent on
/// which the task fits comes first.
const AVOIDED_WEIGHT: u64 = 1 << 62;

/// Weight of an agent that is expected to run out of memory: more than any score of one that is not.
const SHORT_WEIGHT: u64 = AVOIDED_WEIGHT / 2;

/// What an app and an agent have to do with each other.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AppOnAgent {
    /// Number of tasks of the app on the agent, without those that are being replaced.
    pub(super) siblings: u32,
    /// Number of recent failures in a row of the app on the agent.
    pub(super) failures: u32,
    /// Number of instances that the app wants; 0 for runs of jobs.
    pub(super) instances: u32,
    /// The MiB that a task is expected to use beyond its reservation.
    pub(super) unreserved_mib: u64,
}

impl AppOnAgent {
    /// Returns the part of the score by which `Spread` keeps the tasks of an app apart.
    fn separation(&self) -> u64 {
        let shared = SIBLINGS_WEIGHT.checked_div(u64::from(self.instances)).unwrap_or_default();
        let weight = shared.clamp(SIBLING_WEIGHT_MIN, SIBLING_WEIGHT_MAX);
        u64::from(self.siblings.saturating_add(self.failures)).saturating_mul(weight).min(GPU_WEIGHT / 2)
    }

    /// Returns the part of the score by which `Pack` divides an app between two agents.
    fn half(&self) -> u64 {
        let has_half = self.instances > 1 && self.siblings >= self.instances.div_ceil(2);
        if has_half { GPU_WEIGHT / 2 } else { 0 }
    }

    /// Returns the part of the score by which policies that do not spread avoid an agent with a failure.
    fn failure(&self) -> u64 {
        if self.failures > 0 { GPU_WEIGHT / 4 } else { 0 }
    }

    /// Returns the part of the score of an agent that comes after all others.
    fn avoided(&self, requested: &Resources) -> u64 {
        let spreads = self.instances > 0 && requested.gpus == 0;
        let is_avoided = self.failures > if spreads { FAILURES_MAX } else { 0 };
        if is_avoided { AVOIDED_WEIGHT } else { 0 }
    }
}

/// How placement ranks agents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PlacementPolicy {
    /// The least used agent: few tasks are lost with an agent, and tasks can use more than they have
    /// reserved.
    #[default]
    Spread,
    /// The fullest agent on which the task fits: few agents are in use, and large tasks find empty ones.
    Pack,
    /// The first agent on which the task fits, in order of the agents' ids.
    First,
}

impl PlacementPolicy {
    /// Returns the number of agents to rank for `count` tasks.
    pub(super) fn ranked_for(self, count: usize) -> usize {
        match self {
            Self::Spread => count.saturating_mul(2).max(SPREAD_RANKED_MIN),
            Self::Pack => count.saturating_mul(2).max(PACK_RANKED_MIN),
            Self::First => 1,
        }
    }

    /// Returns the first block to search.
    pub(super) fn first_block(self, seed: u64, blocks_count: usize) -> usize {
        match self {
            Self::Spread => usize::try_from(seed % (blocks_count.max(1) as u64)).unwrap_or_default(),
            // Always the same blocks, as long as they have free resources, so that the others stay empty.
            Self::Pack | Self::First => 0,
        }
    }

    /// Returns the tie-break between equally good agents; lower comes first.
    pub(super) fn tie_break(self, seed: u64, position: usize) -> u64 {
        match self {
            Self::Spread => splitmix64(seed, position as u64),
            Self::Pack | Self::First => 0,
        }
    }

    /// Returns the score of an agent for one more task with the resources `requested`.
    pub(super) fn score(self, load: &AgentLoad, requested: &Resources, app: &AppOnAgent) -> u64 {
        if load.unreserved_mib == 0 && app.unreserved_mib == 0 {
            return self.score_as_reserved(load, requested, app);
        }
        let expected = Resources { mem_mib: requested.mem_mib + app.unreserved_mib, ..*requested };
        let lacking_mib = load.lacking_mib(expected.mem_mib);
        if lacking_mib > 0 {
            return SHORT_WEIGHT + lacking_mib + app.avoided(requested);
        }
        let mut load = *load;
        load.available.resources.mem_mib -= load.unreserved_mib;
        self.score_as_reserved(&load, &expected, app)
    }

    fn score_as_reserved(self, load: &AgentLoad, requested: &Resources, app: &AppOnAgent) -> u64 {
        let used = || gpus(load, requested) + spread(load, requested);
        let score = match self {
            Self::First => app.failure(),
            Self::Pack if requested.gpus == 0 => {
                gpus(load, requested) + pack(load, requested) + app.half() + app.failure()
            }
            Self::Spread if requested.gpus == 0 => used() + app.separation(),
            Self::Pack => used() + size(load, requested),
            Self::Spread => used() + app.separation() + size(load, requested),
        };
        score + app.avoided(requested)
    }
}

/// Parses the name of a policy on the command line.
impl FromStr for PlacementPolicy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "spread" => Ok(Self::Spread),
            "pack" => Ok(Self::Pack),
            "first" => Ok(Self::First),
            _ => Err("unknown placement policy: use spread, pack or first".to_owned()),
        }
    }
}

fn gpus(load: &AgentLoad, requested: &Resources) -> u64 {
    let free = load.available.resources.gpus;
    if requested.gpus > 0 {
        return free.saturating_sub(requested.gpus).min(GPUS_COMPARED_MAX) * GPU_WEIGHT;
    }
    u64::from(free > 0) * GPU_WEIGHT
}

fn size(load: &AgentLoad, requested: &Resources) -> u64 {
    let cores_left = load.available.resources.cpus_milli.saturating_sub(requested.cpus_milli) / 1000;
    cores_left.saturating_mul(FREE_CORE_WEIGHT).min(GPU_WEIGHT / 4)
}

fn spread(load: &AgentLoad, requested: &Resources) -> u64 {
    let overhead = TASK_CPUS_MILLI * load.tasks;
    let requested = Resources { cpus_milli: requested.cpus_milli.saturating_add(overhead), ..*requested };
    let (count, sum, peak) = used_shares(load, &requested)
        .fold((0, 0, 0), |(count, sum, peak), share| (count + 1, sum + share, u64::max(peak, share)));
    let stranded = peak - sum / u64::max(count, 1);
    peak + stranded / 2
}

fn pack(load: &AgentLoad, requested: &Resources) -> u64 {
    let (count, sum) =
        used_shares(load, requested).fold((0, 0), |(count, sum), share| (count + 1, sum + share));
    let left = (2 * FULL_SHARE).saturating_sub(sum / u64::max(count, 1));
    let cores = load.capacity.cpus_milli as f64 / 1000.0;
    // A square root is exact to the bit on every machine.
    let weight = ((cores / IMBALANCE_CORES).sqrt() * IMBALANCE_WEIGHT * 16.0)
        .min(IMBALANCE_WEIGHT_MAX as f64 * 16.0) as u64;
    let (before, after) = (imbalance(load, &Resources::default()), imbalance(load, requested));
    let rise = |from: u64, to: u64| to.saturating_sub(from) * weight / 16;
    // Never negative, since no gap is more than `FULL_SHARE`.
    left + IMBALANCE_WEIGHT_MAX * FULL_SHARE + rise(before, after) - rise(after, before)
}

/// Returns the difference between the shares of CPU and of memory that would be reserved.
fn imbalance(load: &AgentLoad, requested: &Resources) -> u64 {
    let (capacity, free) = (&load.capacity, &load.available.resources);
    let cpus = share(capacity.cpus_milli, free.cpus_milli, requested.cpus_milli).unwrap_or(0);
    let mem = share(capacity.mem_mib, free.mem_mib, requested.mem_mib).unwrap_or(0);
    cpus.min(FULL_SHARE).abs_diff(mem.min(FULL_SHARE))
}

/// Returns the shares of the agent's resources that would be reserved with the task on it, in millionths.
fn used_shares(load: &AgentLoad, requested: &Resources) -> impl Iterator<Item = u64> {
    let (capacity, free) = (&load.capacity, &load.available.resources);
    let shares = [
        share(capacity.cpus_milli, free.cpus_milli, requested.cpus_milli),
        share(capacity.mem_mib, free.mem_mib, requested.mem_mib),
        if requested.disk_mib > 0 {
            share(capacity.disk_mib, free.disk_mib, requested.disk_mib)
        } else {
            None
        },
        if requested.gpus > 0 { share(capacity.gpus, free.gpus, requested.gpus) } else { None },
    ];
    shares.into_iter().flatten()
}

fn share(capacity: u64, free: u64, requested: u64) -> Option<u64> {
    let used = capacity.saturating_sub(free).saturating_add(requested);
    // Division and conversion are exact to the bit on every machine.
    let millionths = used as f64 / capacity.max(1) as f64 * FULL_SHARE as f64;
    (capacity > 0).then_some((millionths as u64).min(2 * FULL_SHARE))
}
