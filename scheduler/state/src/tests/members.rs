//! The primary of an app, and the budget of its members.

use super::*;

/// Leaves three members on new agents in the state, at the ports from 31,000, of which the first is the primary.
pub(super) fn use_members(test: &mut TestState) -> [TaskId; 3] {
    test.deploy(vec![members(json!({"id": "/members"}))]);
    [0, 1, 2].map(|number| {
        let info =
            AgentInfo { hostname: format!("member{number}"), version: "0.6.0".into(), ..info_with_disk() };
        let Outcome::Registered { id } = test.run(Command::RegisterAgent { id: None, info }) else {
            panic!("refused")
        };
        let agent = test.state.agents.keys().position(|known| *known == id).unwrap();
        test.place("/members", agent, &[31_000 + number]);
        let task = test.state.tasks_on(&id).next().unwrap().id.clone();
        test.report(primary_report(test.task(&task), number == 0));
        task
    })
}

#[test]
fn the_task_that_has_last_begun_to_pass_is_the_only_backend() {
    let mut test = TestState::new(0);
    let tasks = use_members(&mut test);
    network::use_network(&mut test);
    // The backends and the former primaries after a report.
    let after = |test: &mut TestState, member: usize, passes| {
        test.report(primary_report(test.task(&tasks[member]), passes));
        let table = test.state.network_table_of(&id("/members").into()).unwrap();
        let backends = table.services[0].tcp.values().flatten();
        let number = |address: &std::net::SocketAddrV4| address.port() - 31_000;
        (Vec::from_iter(backends.map(number)), Vec::from_iter(table.deposed.iter().map(number)))
    };
    assert_eq!(after(&mut test, 0, false), (vec![], vec![]), "a failed check resets nothing");
    assert_eq!(after(&mut test, 0, true), (vec![0], vec![]));
    assert_eq!(after(&mut test, 1, true), (vec![1], vec![0]));
    assert_eq!(after(&mut test, 0, true), (vec![1], vec![0]), "it has not begun anew");
    assert_eq!(after(&mut test, 1, false), (vec![0], vec![1]));
    assert_eq!(after(&mut test, 2, true), (vec![2], vec![0, 1]));
    test.run(Command::WithdrawNames { agents: vec![test.agent(0)], withdrawn: true });
    assert_eq!(after(&mut test, 2, false), (vec![], vec![0, 1]), "the result of a silent machine is old");
    after(&mut test, 2, true);
    test.run(Command::MarkAgentLost { id: test.agent(2) });
    assert_eq!(after(&mut test, 1, false).0, [2], "only its agent may be down");
    assert!(State::restore(test.state.snapshot()).unwrap() == test.state);
}

#[test]
fn no_planned_stop_takes_a_second_member() {
    let mut test = TestState::new(0);
    let tasks = use_members(&mut test).to_vec();
    let volume = test.state.claim_of(test.task(&tasks[1])).unwrap().key();
    let step = |step| Command::Volume(VolumeCommand { volume: volume.clone(), id: 7, step });
    test.run(step(VolumeStep::Begin { kind: VolumeTransferKind::Backup, to: None }));
    test.deploy(vec![app("/urgent", json!({"priority": 9}))]);
    let kill = |reason| Command::KillTasks { tasks: tasks.clone(), wipe: false, reason };
    for (command, left) in [
        (kill(KillReason::Drained), 2),
        (Command::Decommission { tasks: tasks.clone(), reason: KillReason::Outdated }, 2),
        (Command::DelayKill { tasks: tasks.clone() }, 2),
        (
            Command::Evict {
                tasks: tasks[1..2].to_vec(),
                by: id("/urgent").into(),
                cause: EvictionCause::Priority,
            },
            2,
        ),
        (step(VolumeStep::Hold), 2),
        (kill(KillReason::Requested), 0),
    ] {
        test.run(command.clone());
        assert_eq!(tasks.iter().filter(|task| test.task(task).is_serving()).count(), left, "{command:?}");
    }
}

#[test]
fn after_the_loss_of_a_cluster_only_members_with_backups_wait_for_them() {
    for (excluded, awaited) in [(json!([]), 3), (json!(["data"]), 0)] {
        let mut test = TestState::new(0);
        use_members(&mut test);
        test.complete_all();
        test.deploy(vec![members(json!({"id": "/members", "backupExclude": excluded}))]);
        test.state.begin_recovery(String::new(), None);
        assert_eq!((test.state.volumes.len(), broken_invariants(&test.state)), (awaited, Vec::new()));
    }
}
