//! Tests that results computed for whole blocks or groups of agents equal those computed for each agent.

use std::collections::BTreeSet;

use state::feasibility::field_value;

use super::*;
use crate::placement::eligible_agents::EligibleAgents;

/// Returns agents of several blocks, in racks of ten. In each rack one agent is full, and one has much
/// memory.
fn large() -> State {
    let mut state = State::default();
    let filler =
        add_app(&mut state, app("/filler", json!({"cpus": 3.5, "portDefinitions": dynamic_ports(9)})));
    for n in 0..300 {
        let mut info = info(&format!("h{n:03}"), &format!("rack=r{}", n / 10));
        info.capacity.mem_mib = if n % 10 == 3 { 8000 } else { 1000 };
        let id = add_agent(&mut state, info);
        if n % 10 == 7 {
            add_task(&mut state, &filler, &id, &(0..9).map(|port| 31_000 + port).collect::<Vec<_>>());
        }
    }
    state
}

#[test]
fn reasons_counted_by_blocks_are_those_of_each_agent() {
    let state = large();
    let mut seen = BTreeSet::new();
    for changes in [
        json!({"cpus": 4.1}),
        json!({"cpus": 4.1, "mem": 9000, "gpus": 1}),
        json!({"cpus": 1, "mem": 9000}),
        json!({"cpus": 0.1, "mem": 9000}),
        json!({"cpus": 0.1, "disk": 10_001}),
        json!({"cpus": 0.1, "mem": 2000, "gpus": 1}),
        json!({"cpus": 0.1, "gpus": 1}),
        json!({"cpus": 0.1, "portDefinitions": dynamic_ports(11)}),
        json!({"cpus": 0.1, "mem": 2000, "portDefinitions": dynamic_ports(11)}),
        json!({"cpus": 4.1, "constraints": [["rack", "LIKE", "r[12]."]]}),
        json!({"cpus": 4.1, "constraints": [["hostname", "UNIQUE"]]}),
    ] {
        let app = Arc::new(app("/x", changes.clone()));
        let mut expected = RejectCounts::default();
        for agent in state.agents.values() {
            expected.processed += 1;
            let reason = first_reason(&state, &app, agent, crate::limits::AGENT_TASKS_MAX);
            reason.into_iter().for_each(|reason| expected.declined[reason as usize] += 1);
        }
        let failure = plan(&state, &app, 1, 1).failures.remove(0).1;
        assert_eq!(failure.rejects, expected, "{changes}");
        seen.extend((0..10).filter(|reason| expected.declined[*reason] > 0));
    }
    assert_eq!(seen.len(), 6, "a constraint, each resource and ports");
}

#[test]
fn task_counts_by_value_id_equal_those_by_value() {
    for constraints in [
        json!([["hostname", "GROUP_BY"]]),
        json!([["rack", "GROUP_BY"]]),
        json!([["rack", "GROUP_BY"], ["hostname", "GROUP_BY"]]),
    ] {
        let mut state = large();
        let app = add_app(&mut state, app("/x", json!({"constraints": constraints})));
        for name in ["h000", "h001", "h005", "h155", "h299"] {
            add_task(&mut state, &app, &AgentId::new(name), &[]);
        }
        // Tasks of agents that no longer exist are still counted.
        let mut counts = state.task_counts_of(&app);
        counts.add(&app, &info("a-first", "rack=a"));
        counts.add(&app, &info("h1555", "rack=r155"));
        let mut index = AgentIndex::default();
        index.update(&state.agents, 500);
        let requirements = Requirements::of(&app);
        let eligible = EligibleAgents::of(&requirements, &mut index);
        let plan_counts = index.count_cache.plan_counts(&app.id, &counts, &eligible);
        let mut sum = 0;
        for (agent_position, agent) in state.agents.values().enumerate() {
            for (requirement, column) in eligible.counting_requirements() {
                let ((position, field), value_id) =
                    (requirement.counted().unwrap(), column.value_id(agent_position).unwrap());
                let value = field_value(&agent.info, field).unwrap();
                assert_eq!(*column.values()[value_id as usize], *value);
                assert_eq!(
                    plan_counts.tasks_at(requirement, value_id),
                    counts.at(position).of(&value),
                    "{value}"
                );
                sum += plan_counts.tasks_at(requirement, value_id);
            }
        }
        assert!(sum >= 5, "{sum}");
    }
}

#[test]
fn cached_task_counts_follow_the_state_and_not_the_plan() {
    let mut state = large();
    let constraints = json!([["hostname", "MAX_PER", "9"]]);
    let app = add_app(&mut state, app("/x", json!({"constraints": constraints, "cpus": 0.01, "mem": 1})));
    let mut index = AgentIndex::default();
    index.update(&state.agents, 500);
    let requirements = Requirements::of(&app);
    let eligible = EligibleAgents::of(&requirements, &mut index);
    let agents: Vec<_> = state.agents.keys().cloned().collect();
    let mut tasks = Vec::new();
    // Few tasks, then enough for the cache, then fewer and others.
    for (come, go) in [(0..10, 0), (5..150, 0), (100..300, 40), (0..0, 260), (20..90, 10)] {
        tasks.extend(come.map(|n: usize| add_task(&mut state, &app, &agents[n], &[])));
        tasks.drain(..go).for_each(|task| drop(state.remove_task(&task)));
        let counts = state.task_counts_of(&app);
        let mut plan_counts = index.count_cache.plan_counts(&app.id, &counts, &eligible);
        let (requirement, column) = eligible.counting_requirements().next().unwrap();
        for (position, agent) in agents.iter().enumerate() {
            let (count, value_id) = (counts.at(0).of(agent.as_str()), column.value_id(position).unwrap());
            assert_eq!(plan_counts.tasks_at(requirement, value_id), count, "{agent}");
            plan_counts.add(requirement, value_id);
            assert_eq!(plan_counts.tasks_at(requirement, value_id), count + 1, "{agent}");
        }
        index.count_cache.store(&app.id, plan_counts);
    }
}

#[test]
fn a_group_is_ranked_in_parts_until_no_agent_is_left() {
    let mut state = State::default();
    for n in 0..150 {
        add_agent(&mut state, info(&format!("h{n:03}"), &format!("rack=r{}", n % 2)));
    }
    let constraints = json!([["rack", "GROUP_BY"], ["hostname", "UNIQUE"]]);
    for changes in
        [json!({"cpus": 4, "constraints": [["rack", "GROUP_BY"]]}), json!({"constraints": constraints})]
    {
        let app = add_app(&mut state, app("/x", changes));
        for policy in [PlacementPolicy::Spread, PlacementPolicy::Pack, PlacementPolicy::First] {
            let options = plan_options(policy, 3);
            let demand = TaskDemand { app: app.clone(), count: 151 };
            let plan = place(&mut AgentIndex::default(), &state, &[demand], options);
            let (used, waits) = (spread(&plan), plan.failures.len());
            assert_eq!((used.len(), plan.placements.len(), waits), (150, 150, 1), "{policy:?}");
        }
    }
}
