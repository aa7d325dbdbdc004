//! The placement methods that are compared: Gantry's own placement and the baselines.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use planner::placement::{self, AgentIndex, PlacementPolicy, PlanOptions, TaskDemand};
use spec::app::App;
use spec::wire::AgentInfo;
use state::agent_condition::NO_CONDITIONS;

use super::baselines::{self, Baseline};
use crate::place::bench_cluster::BenchCluster;

/// A placement method.
#[derive(Clone, Copy, Debug)]
pub(super) enum PackMethod {
    /// Gantry's placement with this policy.
    Gantry(PlacementPolicy),
    /// The score function of another scheduler.
    Baseline(Baseline),
}

impl PackMethod {
    /// Places apps with one task each, in this order, into an empty cluster. Returns the positions of those
    /// that fit nowhere. If there are more than `most`, the list may be incomplete.
    pub(super) fn unplaced(
        self,
        agents: &[AgentInfo],
        apps: &[Arc<App>],
        seed: u64,
        most: usize,
    ) -> Vec<usize> {
        match self {
            Self::Gantry(policy) => unplaced_by_gantry(agents, apps, policy, seed),
            Self::Baseline(baseline) => baselines::unplaced(baseline, agents, apps, seed, most),
        }
    }
}

impl fmt::Display for PackMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gantry(PlacementPolicy::Pack) => f.write_str("pack"),
            Self::Gantry(PlacementPolicy::Spread) => f.write_str("spread"),
            Self::Gantry(PlacementPolicy::First) => f.write_str("first fit"),
            Self::Baseline(baseline) => {
                let value = clap::ValueEnum::to_possible_value(baseline);
                f.write_str(value.as_ref().map_or("", |value| value.get_name()))
            }
        }
    }
}

fn unplaced_by_gantry(
    agents: &[AgentInfo],
    apps: &[Arc<App>],
    policy: PlacementPolicy,
    seed: u64,
) -> Vec<usize> {
    let cluster = BenchCluster::with(agents.iter().cloned());
    let demands: Vec<_> = apps.iter().map(|app| TaskDemand { app: app.clone(), count: 1 }).collect();
    let tasks_per_agent = planner::limits::AGENT_TASKS_MAX;
    let (conditions, now) = (&NO_CONDITIONS, cluster.now());
    let options =
        PlanOptions { policy, tasks_per_agent, conditions, failed: &[], pre_pulled: &[], now, seed };
    let plan = placement::place(&mut AgentIndex::default(), &cluster.state, &demands, options);
    let numbers: BTreeMap<_, _> = apps.iter().enumerate().map(|(number, app)| (&app.id, number)).collect();
    let mut waiting: Vec<_> = plan.failures.iter().filter_map(|(app, _)| numbers.get(app).copied()).collect();
    waiting.sort_unstable();
    waiting
}
