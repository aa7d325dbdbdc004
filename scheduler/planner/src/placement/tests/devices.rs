//! Tests of devices in plans: no device is given away twice, and a task that waits says which ones are missing.

use spec::app::devices::{Device, GPU};

use super::*;

/// Returns a cluster with one agent that has devices of these kinds.
fn cluster_with(kinds: &[&str]) -> State {
    let device = |(number, kind): (usize, &&str)| Device {
        kind: (*kind).to_owned(),
        id: format!("/dev/{kind}{number}").into(),
        model: String::new(),
    };
    let mut info = info("a", "");
    info.capacity.gpus = kinds.iter().filter(|kind| **kind == GPU).count() as u64;
    info.devices = kinds.iter().enumerate().map(device).collect();
    let mut state = State::default();
    add_agent(&mut state, info);
    state
}

fn devices(plan: &PlacementPlan) -> Vec<&[u16]> {
    plan.placements.iter().map(|placement| placement.devices.as_slice()).collect()
}

#[test]
fn each_task_gets_devices_of_its_own() {
    let mut state = cluster_with(&[GPU, "fpga", GPU, "fpga", GPU]);
    let app = add_app(&mut state, app("/x", json!({"gpus": 1, "devices": {"fpga": 1}})));
    let plan = plan(&state, &app, 3, 1);
    assert_eq!(devices(&plan), [[0, 1], [2, 3]]);
    let failure = &plan.failures[0].1;
    assert_eq!(failure.sample[0].reasons, [Reason::InsufficientGpus]);
    assert_eq!(failure.sample[0].detail.to_string(), "needs 1 fpga, 0 free");
}

#[test]
fn devices_of_running_tasks_are_not_given_away() {
    let mut state = cluster_with(&[GPU, GPU, GPU]);
    let app = add_app(&mut state, app("/x", json!({"gpus": 1})));
    let agent = AgentId::new("a");
    let task = add_task(&mut state, &app, &agent, &[]);
    Arc::make_mut(state.agents.get_mut(&agent).unwrap()).devices.insert("/dev/gpu0".into(), task);
    assert_eq!(devices(&plan(&state, &app, 3, 1)), [[1], [2]]);
}

#[test]
fn a_run_that_does_not_fit_takes_no_devices() {
    let state = cluster_with(&["fpga", "fpga"]);
    let demand =
        |id: &str, count| TaskDemand { app: Arc::new(app(id, json!({"devices": {"fpga": 1}}))), count };
    let roles = [demand("/large", 3), demand("/small", 2)];
    let demands: Vec<_> = roles.chunks(1).map(gang).collect();
    let plans = place_all(
        &mut AgentIndex::default(),
        &state,
        &demands,
        &[],
        plan_options(PlacementPolicy::default(), 1),
    );
    assert_eq!(plans.iter().map(devices).collect::<Vec<_>>(), [vec![], vec![&[0_u16][..], &[1]]]);
}

#[test]
fn a_run_that_does_not_fit_leaves_the_index_as_it_was() {
    let state = cluster(&[("a", ""), ("b", "")]);
    let role = TaskDemand { app: Arc::new(app("/large", json!({"cpus": 1}))), count: 9 };
    let (mut index, mut new) = (AgentIndex::default(), AgentIndex::default());
    let plans =
        place_all(&mut index, &state, &[gang(&[role])], &[], plan_options(PlacementPolicy::default(), 1));
    assert!(plans[0].placements.is_empty() && !plans[0].failures.is_empty());
    new.update(&state.agents, crate::limits::AGENT_TASKS_MAX);
    assert_eq!(index.block(0), new.block(0));
}

#[test]
fn an_agent_that_only_counts_its_gpus_gives_none_in_particular() {
    let mut state = cluster_with(&[GPU, GPU]);
    let agent = Arc::make_mut(state.agents.get_mut(&AgentId::new("a")).unwrap());
    Arc::make_mut(&mut agent.info).devices.clear();
    let app = add_app(&mut state, app("/x", json!({"gpus": 1})));
    let plan = plan(&state, &app, 3, 1);
    assert_eq!(devices(&plan), [[0_u16; 0]; 2]);
    assert_eq!(plan.failures[0].1.sample[0].detail.to_string(), "needs 1 gpu, 0 free");
}
