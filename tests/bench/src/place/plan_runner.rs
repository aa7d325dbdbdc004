//! Runs the plans of one workload one after another, as the control loop requests them, and applies each
//! before the next. When all plans are placed, it starts again with the initial cluster.

use std::time::Duration;

use anyhow::ensure;
use planner::placement::{self, AgentIndex, PlacementPlan, PlanOptions, TaskDemand};
use state::agent_condition::NO_CONDITIONS;

use super::PlaceArgs;
use super::bench_cluster::BenchCluster;
use super::shapes::WorkloadShape;

/// Maximum number of apps in one plan, as in the control loop.
const DEMANDS_MAX: usize = 128;

/// The plans of one workload and the cluster that they are placed in.
pub struct PlanRunner {
    /// The demands of each plan.
    plans: Vec<Vec<TaskDemand>>,
    next: usize,
    before: (BenchCluster, AgentIndex),
    world: BenchCluster,
    index: AgentIndex,
    policy: placement::PlacementPolicy,
    seed: u64,
}

/// The times of one plan.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlanTimes {
    /// Time to place, and to update the agent index with the changes of the plan.
    pub placing: Duration,
    /// Time to apply the placements to the state.
    pub applying: Duration,
}

impl PlanRunner {
    /// Prepares the plans of a workload in this cluster.
    pub fn of(shape: WorkloadShape, mut world: BenchCluster, options: &PlaceArgs) -> anyhow::Result<Self> {
        let agents = world.state.agents.len();
        let apps = shape.apps(agents).map(|app| world.demand(app)).collect::<anyhow::Result<Vec<_>>>()?;
        let plans = plans(&apps, options.batch);
        ensure!(!plans.is_empty(), "{} agents are too few", agents);
        let (policy, index) = (options.policy, AgentIndex::default());
        let (before, now) = ((world.clone(), index.clone()), index);
        let mut runner = Self { plans, next: 0, before, world, index: now, policy, seed: 0 };
        // The first plan reads all agents and evaluates all requirements. A cluster does that once, not for
        // each plan.
        runner.plan(0);
        runner.before.1 = runner.index.clone();
        Ok(runner)
    }

    /// Returns the number of tasks in each plan.
    pub fn tasks_per_plan(&self) -> u64 {
        self.plans[0].iter().map(|demand| u64::from(demand.count)).sum()
    }

    /// Runs the next plan. `time` measures the work that it is given.
    pub fn run_next(&mut self, time: impl Fn(&mut dyn FnMut()) -> Duration) -> PlanTimes {
        if self.next == self.plans.len() {
            (self.world, self.index) = self.before.clone();
            self.next = 0;
        }
        let mut plan = PlacementPlan::default();
        let placing = time(&mut || plan = self.plan(self.next));
        let placements = std::mem::take(&mut plan.placements);
        let mut placements = Some(placements);
        let applying = time(&mut || self.world.place(placements.take().unwrap_or_default()));
        let options = self.plan_options();
        let updating = time(&mut || drop(placement::place(&mut self.index, &self.world.state, &[], options)));
        self.next += 1;
        self.seed += 1;
        PlanTimes { placing: placing + updating, applying }
    }

    fn plan(&mut self, number: usize) -> PlacementPlan {
        let options = self.plan_options();
        placement::place(&mut self.index, &self.world.state, &self.plans[number], options)
    }

    fn plan_options(&self) -> PlanOptions<'static> {
        PlanOptions {
            policy: self.policy,
            tasks_per_agent: planner::limits::AGENT_TASKS_MAX,
            conditions: &NO_CONDITIONS,
            failed: &[],
            pre_pulled: &[],
            now: self.world.now(),
            seed: self.seed,
        }
    }
}

/// Splits the demands into plans as the control loop does, by the number of tasks and apps. All plans have
/// the same number of tasks, and the remainder is left out.
fn plans(apps: &[TaskDemand], batch: usize) -> Vec<Vec<TaskDemand>> {
    if let [TaskDemand { app, count }] = apps {
        let each = (*count).min(u32::try_from(batch).unwrap_or(u32::MAX)).max(1);
        return (0..count / each).map(|_| vec![TaskDemand { app: app.clone(), count: each }]).collect();
    }
    let tasks_per_app = apps.first().map_or(1, |demand| demand.count as usize);
    let each = (batch / tasks_per_app).clamp(1, DEMANDS_MAX.min(apps.len().max(1)));
    apps.chunks_exact(each).map(<[TaskDemand]>::to_vec).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::bench_cluster::app_document;
    use super::*;
    use serde_json::json;

    fn options(batch: usize) -> PlaceArgs {
        PlaceArgs {
            agents: vec![],
            only: vec![],
            held: 0,
            batch,
            policy: placement::PlacementPolicy::Spread,
            apply: false,
            seconds: 1.0,
            save: None,
            against: None,
        }
    }

    #[test]
    fn demands_are_split_into_plans_of_equal_size() {
        let mut world = BenchCluster::of(1);
        let mut of = |count: usize, n: usize| -> Vec<TaskDemand> {
            let app = |n| app_document(&format!("/a{n}"), count, json!({}));
            (0..n).map(|n| world.demand(app(n)).unwrap()).collect()
        };
        let sums = |plans: Vec<Vec<TaskDemand>>| -> Vec<(usize, u32)> {
            plans.iter().map(|plan| (plan.len(), plan.iter().map(|demand| demand.count).sum())).collect()
        };
        assert_eq!(sums(plans(&of(2500, 1), 1000)), [(1, 1000), (1, 1000)]);
        assert_eq!(sums(plans(&of(40, 1), 1000)), [(1, 40)]);
        assert_eq!(sums(plans(&of(10, 25), 100)), [(10, 100), (10, 100)]);
        assert_eq!(sums(plans(&of(1, 300), 1000)), [(128, 128), (128, 128)]);
        assert_eq!(sums(plans(&of(10, 3), 4)), [(1, 10), (1, 10), (1, 10)]);
    }

    #[test]
    fn every_workload_shape_places_all_or_none_of_its_tasks() {
        for shape in WorkloadShape::ALL {
            let world = shape.prepared(BenchCluster::of(200)).unwrap();
            let held = world.state.tasks.len();
            let mut runner = PlanRunner::of(shape, world, &options(50)).unwrap();
            let mut seen = BTreeSet::new();
            for _ in 0..2 * runner.plans.len() {
                runner.run_next(|work| {
                    work();
                    Duration::ZERO
                });
                seen.insert(runner.world.state.tasks.len() - held);
            }
            let all = runner.plans.len() * usize::try_from(runner.tasks_per_plan()).unwrap();
            let most = seen.last().copied().unwrap();
            assert_eq!(
                most,
                if shape == WorkloadShape::NothingFits { 0 } else { all },
                "{shape:?}: {seen:?}"
            );
            assert!(
                shape == WorkloadShape::NothingFits || seen.len() == runner.plans.len(),
                "{shape:?}: {seen:?}"
            );
        }
    }
}
