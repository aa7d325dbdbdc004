//! Tests of placements: task ids, reservations on agents, and the bounds that hold for every proposal.

use super::*;
use crate::feasibility::Reason;

#[test]
fn a_placed_task_reserves_resources_and_ports_of_its_agent() {
    let mut test = TestState::with_settled(2, vec![app("/web", json!({}))]);
    let tasks = test.place("/web", 1, &[31_000]);
    let task = test.task(&tasks[0]).clone();
    assert_eq!((task.condition, task.goal), (Condition::Provisioned, Goal::Running));
    assert_eq!((task.id.incarnation, task.id.instance.uuid.get_version_num()), (1, 1));
    let agent = &test.state.agents[&test.agent(1)];
    assert_eq!((agent.reserved.cpus_milli, agent.reserved.mem_mib), (100, 32));
    assert_eq!(agent.ports.get(&31_000), Some(&tasks[0]));
    assert!(agent.tasks.contains(&tasks[0]));
    assert!(matches!(&test.events[..], [Event::TaskPlaced { task }] if task.id == tasks[0]));
}

#[test]
fn outdated_placements_are_dropped_with_a_reason() {
    let mut test = TestState::with_settled(1, vec![app("/web", json!({"instances": 1}))]);
    let good = test.placement("/web", 0, 31_000);
    let wrong = [
        (Placement { version: Timestamp::from_millis(1), ..good.clone() }, None),
        (Placement { app: id("/other"), ..good.clone() }, None),
        (Placement { agent: AgentId::new("nobody"), ..good.clone() }, Some(Reason::AgentMaintenance)),
        (Placement { host_ports: vec![80], ..good.clone() }, Some(Reason::InsufficientPorts)),
    ];
    let placements = wrong.iter().map(|(placement, _)| placement.clone()).collect();
    assert_eq!(test.run(Command::Place(placements)), Outcome::Done);
    let dropped =
        |(placement, reason): (Placement, _)| Event::PlacementDropped { owner: placement.app.into(), reason };
    assert!(test.state.tasks.is_empty());
    assert_eq!(test.events, wrong.map(dropped));
    let second = Placement { host_ports: vec![31_001], ..good.clone() };
    test.run(Command::Place(vec![good, second]));
    assert_eq!(test.tasks("/web").len(), 1, "no more than instances");
}

#[test]
fn nothing_is_placed_for_a_removed_app() {
    let (mut test, _) = TestState::with_running(app("/web", json!({"instances": 2})));
    let placement = test.placement("/web", 0, 31_500);
    test.remove("/web");
    test.run(Command::Place(vec![placement]));
    assert_eq!(test.tasks("/web").len(), 2);
}

#[test]
fn an_upgrade_may_go_over_by_what_the_strategy_allows() {
    // With 1.0 and 0 no task could ever be replaced, so one more is allowed (marathon.md section 5.2).
    let (mut test, _) = TestState::with_running(app("/web", json!({"instances": 4})));
    test.settle(vec![app("/web", json!({"instances": 4, "cmd": "new"}))]);
    test.place("/web", 0, &[31_100, 31_101, 31_102]);
    assert_eq!(test.tasks("/web").len(), 5);

    let half = json!({"maximumOverCapacity": 0.5, "minimumHealthCapacity": 1});
    test.settle(vec![app("/web", json!({"instances": 4, "cmd": "newer", "upgradeStrategy": half}))]);
    test.place("/web", 0, &[31_103, 31_104, 31_105]);
    assert_eq!(test.tasks("/web").len(), 6);
}

#[test]
fn a_replacement_keeps_the_instance_and_counts_its_starts() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 2})));
    test.report_state(&tasks[0], TaskState::Failed);
    let next = TaskId { incarnation: 2, ..tasks[0].clone() };
    assert!(test.place("/web", 0, &[31_200]).contains(&next));
    assert!(test.entry("/web").pending_restarts.is_empty());
}

#[test]
fn no_two_tasks_of_an_indexed_app_have_one_index() {
    let mut test = TestState::new(0);
    let info = AgentInfo { version: "0.3.0".to_owned(), ..info(4000) };
    test.run(Command::RegisterAgent { id: None, info });
    let tasks = test.run_app(app("/web", json!({"instances": 3, "indexed": true})));
    let index = |test: &TestState, task: &TaskId| test.task(task).identity.as_ref().unwrap().index;
    let mut indexes: Vec<u32> = tasks.iter().map(|task| index(&test, task)).collect();
    let second = index(&test, &tasks[1]);
    indexes.sort_unstable();
    assert_eq!(indexes, [0, 1, 2]);
    let kill = Command::KillTasks { tasks: tasks[1..2].to_vec(), wipe: true, reason: KillReason::Requested };
    test.run(kill);
    assert_eq!(test.place("/web", 0, &[31_100]).len(), 3, "its task has not ended");
    test.report_state(&tasks[1], TaskState::Killed);
    let after = test.place("/web", 0, &[31_100, 31_101]);
    let next = after.iter().find(|task| !tasks.contains(task)).unwrap();
    assert_eq!((after.len(), index(&test, next)), (3, second));
    assert_eq!(broken_invariants(&test.state), [""; 0]);
    assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>()).as_ref(), Ok(&test.state));
}

#[test]
fn a_task_that_is_being_ended_keeps_its_place_until_it_has_ended() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 2})));
    let kill = Command::KillTasks { tasks: tasks[..1].to_vec(), wipe: false, reason: KillReason::Requested };
    test.run(kill);
    assert_eq!(test.place("/web", 0, &[31_200]).len(), 2);
    test.report_state(&tasks[0], TaskState::Killed);
    assert_eq!(test.place("/web", 0, &[31_200]).len(), 2);
}

/// Docker may hang on their machine.
#[test]
fn a_missing_task_starts_beside_surplus_ones_if_there_may_be_more_than_instances() {
    // Masters of 0.2 wait for the end of the surplus, and all must agree.
    for (master, minimum, is_placed) in [(Some("0.2.0"), 1.0, false), (None, 1.0, true), (None, 0.5, false)] {
        let strategy = json!({"maximumOverCapacity": 0, "minimumHealthCapacity": minimum});
        let with = |instances: u32| app("/web", json!({"instances": instances, "upgradeStrategy": strategy}));
        let (mut test, tasks) = TestState::with_running(with(4));
        test.add_master(master);
        test.settle(vec![with(2)]);
        test.run(Command::Decommission { tasks: tasks[..2].to_vec(), reason: KillReason::Surplus });
        test.report_state(&tasks[2], TaskState::Failed);
        assert_eq!(test.tasks("/web").len(), 3);
        let placed = test.place("/web", 1, &[31_000, 31_001]).len();
        assert_eq!(placed, 3 + usize::from(is_placed), "{master:?} {minimum}");
        assert_eq!(broken_invariants(&test.state), [""; 0]);
    }
}

#[test]
fn an_inactive_task_is_replaced_and_an_unreachable_one_is_not() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 1})));
    test.run(Command::MarkAgentLost { id: test.agent(0) });
    assert_eq!(test.place("/web", 1, &[31_000]).len(), 1);
    test.run(Command::MarkInactive { tasks: tasks.clone() });
    let all = test.place("/web", 1, &[31_000]);
    assert_eq!(all.len(), 2);
    assert!(all.iter().all(|task| task.incarnation == 1), "a new instance, the old one may come back");
}

#[test]
fn instance_ids_never_repeat() {
    let mut test = TestState::with_settled(1, vec![app("/web", json!({"instances": 50}))]);
    for port in 31_000..31_025 {
        test.place("/web", 0, &[port, port + 100]);
    }
    assert_eq!(test.tasks("/web").len(), 50);
}

/// Returns an app that maps port 31053 to its container once for each of these protocols.
fn with_port_for(protocols: &[&str]) -> App {
    let mapping = |protocol: &&str| json!({"containerPort": 53, "hostPort": 31_053, "protocol": protocol, "servicePort": 0});
    let mappings: Vec<_> = protocols.iter().map(mapping).collect();
    app(
        "/dns",
        json!({"networks": [{"mode": "container/bridge"}], "portDefinitions": [], "instances": 2,
            "container": {"type": "DOCKER", "volumes": [], "portMappings": mappings,
                "docker": {"image": "x", "forcePullImage": false, "privileged": false}}}),
    )
}

#[test]
fn one_port_for_tcp_and_udp_is_reserved_once() {
    for (protocols, version, placed) in [
        (&["tcp", "udp"][..], "0.3.0+level.15", true),
        // Older masters see the same port twice, and all must reach the same state.
        (&["tcp", "udp"], "0.2.0", false),
        (&["tcp", "tcp"], "0.3.0+level.15", false),
        (&["udp,tcp", "udp"], "0.3.0+level.15", false),
    ] {
        let mut test = TestState::with_settled(1, vec![with_port_for(protocols)]);
        let info = MasterInfo { version: version.to_owned(), ..crate::testing::master_fixture::info("m1") };
        test.run(Command::AddMaster { info, ticket: Uuid::nil() });
        let placement = Placement { host_ports: vec![31_053; 2], ..test.placement("/dns", 0, 0) };
        test.run(Command::Place(vec![placement.clone(), placement]));
        assert_eq!(test.tasks("/dns").len(), usize::from(placed), "{protocols:?} {version}");
        assert_eq!(test.state.agents[&test.agent(0)].ports.len(), usize::from(placed));
        test.tasks("/dns").iter().for_each(|task| test.report_state(task, TaskState::Failed));
        assert!(test.state.agents[&test.agent(0)].ports.is_empty());
    }
}
