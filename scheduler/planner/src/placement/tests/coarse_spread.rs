//! Tests of the coarse spread: large plans put several tasks on an agent, small ones do not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::AgentId;
use serde_json::json;
use spec::app::App;
use state::State;
use state::testing::fixture::*;

use super::{planned, spread};
use crate::placement::*;

/// Returns a cluster of agents with 4 cores each.
fn agents(count: usize) -> State {
    let names: Vec<_> = (0..count).map(|n| format!("h{n:04}")).collect();
    cluster(&names.iter().map(|name| (name.as_str(), "")).collect::<Vec<_>>())
}

fn apps(state: &mut State, from: usize, count: usize, cpus: f64, instances: u32) -> Vec<TaskDemand> {
    let mut one = |n: usize| -> Arc<App> {
        add_app(state, app(&format!("/app{n}"), json!({"cpus": cpus, "mem": 1, "instances": instances})))
    };
    (from..from + count).map(|n| TaskDemand { app: one(n), count: instances }).collect()
}

#[test]
fn agents_get_several_tasks_of_a_plan_when_it_is_large_and_they_are_small() {
    // Agents, apps, tasks of each app, cores of a task; agents that get tasks (range), most tasks on one of
    // them.
    for (hosts, count, instances, cpus, used, most) in [
        // Few tasks: each on an agent of its own, as long as there are enough.
        (6, 3, 2, 0.03, 6..=6, 1),
        (600, 5, 100, 0.03, 400..=500, 3),
        // Many small tasks: several on an agent.
        (600, 6, 100, 0.03, 120..=240, 5),
        (2_000, 4, 500, 0.03, 500..=1_000, 4),
        (2_000, 100, 20, 0.03, 380..=1_000, 6),
        // Many large tasks: each counts.
        (600, 6, 100, 1.0, 450..=600, 3),
    ] {
        for seed in 0..3 {
            let mut state = agents(hosts);
            let demands = apps(&mut state, 0, count, cpus, instances);
            let plan = planned(&state, &demands, seed);
            let case = format!("{count} apps of {instances} on {hosts}, seed {seed}");
            let counts = spread(&plan);
            assert_eq!(plan.placements.len(), count * instances as usize, "{case}");
            assert!(used.contains(&counts.len()), "{case}: {}", counts.len());
            assert!(counts.values().all(|count| *count <= most), "{case}: {:?}", counts.values().max());
            // No two tasks of one app share an agent.
            let pairs: BTreeSet<_> = plan.placements.iter().map(|p| (&p.app, &p.agent)).collect();
            assert_eq!(pairs.len(), plan.placements.len(), "{case}");
        }
    }
}

#[test]
fn successive_large_plans_balance_the_agents() {
    let mut state = agents(500);
    let mut counts: BTreeMap<AgentId, usize> = state.agents.keys().map(|agent| (agent.clone(), 0)).collect();
    for round in 0..16 {
        let demands = apps(&mut state, 10 * round, 10, 0.03, 60);
        let plan = planned(&state, &demands, round as u64);
        for placement in &plan.placements {
            let entry = demands.iter().find(|demand| demand.app.id == placement.app);
            add_task(&mut state, &entry.unwrap().app, &placement.agent, &[]);
            *counts.get_mut(&placement.agent).unwrap() += 1;
        }
    }
    let (least, most) = (*counts.values().min().unwrap(), *counts.values().max().unwrap());
    // On average 19.2.
    assert!(least >= 14 && most <= 25, "from {least} to {most}");
}
