//! Tests of the order of demands, and of reservations.

use base::ids::{Owner, RunId};

use super::*;

/// All priorities, the lowest first.
const PRIORITIES: [Priority; 4] =
    [Priority::RUN, Priority::GROWING_SERVICE, Priority::SERVICE, Priority::DISPLACED_GANG];

fn plans(state: &State, demands: &[Demand<'_>], reservations: &[Reservation]) -> Vec<PlacementPlan> {
    let options = plan_options(PlacementPolicy::default(), 1);
    place_all(&mut AgentIndex::default(), state, demands, reservations, options)
}

fn placed(plans: &[PlacementPlan]) -> Vec<usize> {
    plans.iter().map(|plan| plan.placements.len()).collect()
}

/// Returns a cluster of one agent with 4 CPUs, and tasks of an app that has never been deployed.
fn one_agent_and(fields: serde_json::Value, count: u32) -> (State, [TaskDemand; 1]) {
    let mut state = cluster(&[("a", "")]);
    let app = add_app(&mut state, app("/x", fields));
    Arc::make_mut(state.apps.get_mut(&app.id).unwrap()).stable_version = None;
    (state, [TaskDemand { app, count }])
}

#[test]
fn the_higher_priority_is_placed_first_and_of_equal_ones_the_earlier() {
    let (state, tasks) = one_agent_and(json!({"cpus": 1}), 3);
    let demand = |priority| Demand::new(DemandKind::Service, priority, &tasks);
    for pair in PRIORITIES.windows(2) {
        let (lower, higher) = (demand(pair[0]), demand(pair[1]));
        assert_eq!(placed(&plans(&state, &[lower, higher], &[])), [1, 3], "{pair:?}");
        assert_eq!(placed(&plans(&state, &[lower, lower], &[])), [3, 1], "{pair:?}");
    }
}

#[test]
fn a_demand_that_needs_all_leaves_what_it_cannot_use_to_lower_ones() {
    let (state, tasks) = one_agent_and(json!({"cpus": 1}), 5);
    let demands = [
        Demand::new(DemandKind::Run, Priority::RUN, &tasks),
        Demand { priority: Priority::DISPLACED_GANG, ..gang(&tasks) },
    ];
    assert_eq!(placed(&plans(&state, &demands, &[])), [4, 0]);
}

#[test]
fn a_reservation_holds_against_its_priority_and_lower_ones() {
    let ports = json!([{"port": 31_000, "protocol": "tcp"}]);
    let (mut state, tasks) =
        one_agent_and(json!({"cpus": 3, "requirePorts": true, "portDefinitions": ports}), 1);
    let app = Owner::from(AppId::parse("/other").unwrap());
    let run = Owner::from("train/20200101120000abcde".parse::<RunId>().unwrap());
    let amounts = ReservedPart::Amounts(Requirements::of(&tasks[0].app).amounts);
    let held = ReservedPart::Held { amounts: Default::default(), is_exclusive: true };
    let reservations =
        [(&app, ReservedPart::Port(31_000)), (&app, amounts), (&run, held)].map(|(holder, part)| {
            Reservation {
                holder: holder.clone(),
                agent: AgentId::new("a"),
                part,
                against: Priority::GROWING_SERVICE,
            }
        });
    for kept in reservations.chunks(1) {
        for priority in PRIORITIES {
            let plan = plans(&state, &[Demand::new(DemandKind::Service, priority, &tasks)], kept).remove(0);
            assert_eq!(plan.placements.is_empty(), priority <= kept[0].against, "{kept:?} {priority:?}");
            for (_, failure) in plan.failures {
                let reason = failure.sample[0].detail.to_string();
                assert!(reason.contains(&kept[0].holder.to_string()), "{reason}");
                assert_eq!(failure.leaves_port, kept[0].part == ReservedPart::Port(31_000));
            }
        }
    }
    let deployed = &tasks[0].app;
    Arc::make_mut(state.apps.get_mut(&deployed.id).unwrap()).stable_version = Some(deployed.version);
    let demand = Demand::new(DemandKind::Service, Priority::GROWING_SERVICE, &tasks);
    assert_eq!(
        placed(&plans(&state, &[demand], &reservations[..1])),
        [1],
        "an app that has served takes the port"
    );
}
