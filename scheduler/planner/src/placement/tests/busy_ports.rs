//! Tests of ports on which other programs listen.

use super::*;

#[test]
fn ports_of_other_programs_are_skipped_and_further_tasks_wait() {
    let mut state = cluster(&[]);
    for name in ["a", "b"] {
        add_agent(&mut state, AgentInfo { ports: vec![(100, 103)], ..info(name, "") });
    }
    let document =
        json!({"id": "/web", "cmd": "serve", "cpus": 0.01, "mem": 1, "portDefinitions": [{"port": 0}]});
    let app = add_app(
        &mut state,
        spec::app::create(&document, &spec::validation::features::Features::default()).unwrap(),
    );
    let busy = |busy_ports| AgentCondition {
        machine: MachineConditions { busy_ports, ..Default::default() },
        ..Default::default()
    };
    let conditions = conditions(&[("a", busy(vec![100, 101, 102, 103])), ("b", busy(vec![100, 102]))]);
    for seed in 0..8 {
        let options = PlanOptions { conditions: &conditions, ..plan_options(PlacementPolicy::Spread, seed) };
        let plan =
            place(&mut AgentIndex::default(), &state, &[TaskDemand { app: app.clone(), count: 3 }], options);
        let places = BTreeSet::from_iter(
            plan.placements.iter().map(|it| format!("{}:{}", it.agent, it.host_ports[0])),
        );
        assert_eq!(Vec::from_iter(places), ["b:101", "b:103"]);
        assert_eq!(plan.failures.len(), 1);
    }
}
