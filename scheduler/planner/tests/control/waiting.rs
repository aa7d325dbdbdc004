//! Tests of apps whose tasks wait for an agent: when they are tried again, and that others do not wait for
//! them.

use std::collections::BTreeSet;

use base::ids::AppId;
use gantry_planner::control::actions::DEMANDS_MAX;
use serde_json::json;
use spec::app::App;
use state::testing::fixture::{add_agent, add_app, app, app_id, cluster, info};

use super::*;
use crate::convergence::MINUTE;
use crate::volumes::resident;

/// Returns an app with a pattern of its own that takes long to compile and matches no agent.
fn costly(number: usize) -> App {
    let pattern = format!(r"\w{{4}}x{number}");
    app(&format!("/costly/{number}"), json!({"constraints": [["hostname", "LIKE", pattern]]}))
}

/// Returns the apps that one pass places.
fn placed(state: &State, memory: &mut LeaderMemory, millis: u64) -> BTreeSet<AppId> {
    let result = reconcile(state, memory, Timestamp::from_millis(millis), 1, &ControlSettings::default());
    let placements = result.commands.into_iter().flat_map(|command| match command {
        Command::Place(placements) => placements,
        other => panic!("{other:?}"),
    });
    placements.map(|placement| placement.app).collect()
}

#[test]
fn an_app_is_placed_at_once_while_others_wait_with_costly_patterns() {
    let mut state = cluster(&[("a", "")]);
    (0..3).for_each(|number| drop(add_app(&mut state, costly(number))));
    add_app(&mut state, app("/with-pattern", json!({"constraints": [["hostname", "LIKE", "[a-c]"]]})));
    add_app(&mut state, app("/without", json!({})));
    let mut memory = LeaderMemory::default();
    memory.mark_all_dirty(&state);
    let others = BTreeSet::from([app_id("/with-pattern"), app_id("/without")]);
    assert_eq!(placed(&state, &mut memory, 2_000), others);
    // Each pass tries one of the costly apps.
    for tried in 1..=3 {
        let reports = memory.queue_reports();
        let processed = |number: &usize| reports[&costly(*number).id].processed == 1;
        assert_eq!((0..3).filter(processed).count(), tried);
        others.iter().for_each(|app| drop(state.apps.remove(app)));
        assert_eq!(placed(&state, &mut memory, 2_000), BTreeSet::new());
    }
}

#[test]
fn a_new_app_does_not_wait_for_all_that_are_tried_again() {
    let mut state = cluster(&[("a", "")]);
    let large = |number: usize| app(&format!("/large/{number:03}"), json!({"cpus": 100}));
    (0..3 * DEMANDS_MAX).for_each(|number| drop(add_app(&mut state, large(number))));
    let mut memory = LeaderMemory::default();
    memory.mark_all_dirty(&state);
    (0..4).for_each(|_| assert_eq!(placed(&state, &mut memory, 2_000), BTreeSet::new()));
    // An agent joins, so that all of them are tried again, and an app is created that comes last.
    let agent = add_agent(&mut state, info("b", ""));
    let joined = Event::AgentJoined { agent: state.agents[&agent].clone() };
    let new = add_app(&mut state, app("/new", json!({})));
    let (id, definition) = (new.id.clone(), new.clone().into());
    let created = Event::AppPut { id, definition, created: true, bytes: 0 };
    let (at, events) = (Timestamp::default(), vec![joined, created]);
    memory.on_applied(&AppliedEntry { index: 1, previous_index: 0, at, events });
    assert_eq!(placed(&state, &mut memory, 4_000), BTreeSet::from([new.id.clone()]));
}

/// It began anew with each leader.
#[test]
fn a_new_leader_knows_since_when_tasks_wait() {
    let web = |instances: u32| app("/web", json!({"cpus": 3, "instances": instances}));
    for (app, is_scaled) in [(web(1), true), (web(1), false), (resident(json!({"cpus": 3})), false)] {
        let (mut cluster, id) = (TestCluster::new(1, 1), app.id.clone());
        cluster.deploy(vec![app]);
        cluster.assert_settles_within(MINUTE, &id, 1);
        let begin = cluster.now;
        if is_scaled {
            cluster.deploy(vec![web(2)]);
        } else {
            let agent = cluster.state.agents.keys().next().unwrap().clone();
            cluster.apply(vec![Command::SetScheduling { agent, change: SchedulingChange::Cordon }]);
            cluster.failing.insert(id.clone());
        }
        for is_new in [false, true] {
            cluster.run(MINUTE);
            let since = cluster.memory.queue_reports()[&id].since;
            let late_millis = since.millis_since(begin);
            assert!(since >= begin && late_millis < 1_000, "{id}: {late_millis} ms, new leader: {is_new}");
            cluster.change_leader();
        }
    }
}

/// The last change of the app may be months old.
#[test]
fn a_new_leader_counts_no_wait_for_a_lost_task_from_before_its_loss() {
    let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
    let strategy = json!({"inactiveAfterSeconds": 10, "expungeAfterSeconds": 3600});
    cluster.deploy(vec![app("/web", json!({"unreachableStrategy": strategy}))]);
    cluster.assert_settles_within(MINUTE, &id, 1);
    let (lost_at, agent) = (cluster.now, cluster.state.agents.keys().next().unwrap().clone());
    cluster.lose(&agent);
    cluster.run(MINUTE);
    cluster.change_leader();
    cluster.run(MINUTE);
    assert!(cluster.memory.queue_reports()[&id].since >= lost_at);
}

#[test]
fn freed_resources_do_not_help_an_app_that_no_agent_can_run() {
    let mut cluster = TestCluster::new(1, 1);
    let elsewhere = app("/elsewhere", json!({"constraints": [["hostname", "LIKE", "b.*"]]}));
    let (large, small) = (app("/large", json!({"cpus": 100})), app("/small", json!({})));
    cluster.deploy(vec![elsewhere.clone(), large.clone(), small.clone()]);
    cluster.run(1_000);
    let attempts = |cluster: &TestCluster| {
        let reports = cluster.memory.queue_reports();
        [&elsewhere, &large].map(|app| reports[&app.id].processed)
    };
    assert_eq!(attempts(&cluster), [1, 1]);
    let deployment = *cluster.state.deployments.keys().next().expect("it waits for the apps");
    cluster.apply(vec![Command::CancelDeployment { id: deployment }]);
    cluster.deploy(vec![App { instances: 0, ..small }]);
    cluster.run(1_000);
    assert_eq!(attempts(&cluster), [1, 2]);
    cluster.apply(vec![Command::RegisterAgent { id: None, info: info("b1", "") }]);
    cluster.run(1_000);
    assert_eq!(cluster.count(&elsewhere.id).0, 1);
}

/// Returns an app that asks for a port by number and ends its old task first.
fn with_port(id: &str, command: &str, backoff_seconds: u32) -> App {
    let strategy = json!({"minimumHealthCapacity": 0, "maximumOverCapacity": 0});
    let ports = json!([{"port": 31_000, "protocol": "tcp"}]);
    app(
        id,
        json!({"cmd": command, "backoffSeconds": backoff_seconds, "upgradeStrategy": strategy,
            "portDefinitions": ports, "requirePorts": true}),
    )
}

/// It took the port, and the app that had served stayed down.
#[test]
fn an_app_that_has_never_served_leaves_its_port_to_one_that_is_restarted() {
    let (mut cluster, shop, copy) = (TestCluster::new(1, 1), app_id("/shop"), app_id("/copy"));
    let counts = |cluster: &TestCluster| [&shop, &copy].map(|id| cluster.count(id).0);
    cluster.deploy(vec![with_port("/shop", "sleep 1", 1)]);
    cluster.assert_settles_within(MINUTE, &shop, 1);
    cluster.deploy(vec![with_port("/copy", "sleep 1", 1)]);
    cluster.run(MINUTE);
    assert_eq!(counts(&cluster), [1, 0]);
    let tasks = cluster.ids(&shop);
    cluster.apply(vec![Command::KillTasks { tasks, wipe: false, reason: KillReason::Requested }]);
    cluster.run(MINUTE);
    assert_eq!(counts(&cluster), [1, 0], "after a kill");
    cluster.failing.insert(shop.clone());
    cluster.run(500);
    assert_eq!(counts(&cluster), [0, 0], "during the launch delay");
    let reports = cluster.memory.queue_reports();
    let kept = "port 31000 is kept for a task of /shop, which is being restarted";
    assert_eq!(reports[&copy].sample[0].detail.to_string(), kept);
    cluster.failing.clear();
    cluster.run(MINUTE);
    assert_eq!(counts(&cluster), [1, 0], "after a failure");
    cluster.deploy(vec![with_port("/shop", "sleep 2", 1)]);
    cluster.run(MINUTE);
    assert_eq!(counts(&cluster), [1, 0], "after a release");
    let commands: Vec<_> = cluster.state.tasks_of(&shop).map(|task| task.app.cmd.as_deref()).collect();
    assert_eq!(commands, [Some("sleep 2")]);
}

/// It has not seen the failure, and the next task may wait for minutes.
#[test]
fn a_new_leader_keeps_the_port_of_a_task_that_has_failed() {
    let (mut cluster, shop, copy) = (TestCluster::new(1, 1), app_id("/shop"), app_id("/copy"));
    let counts = |cluster: &TestCluster| [&shop, &copy].map(|id| cluster.count(id).0);
    cluster.deploy(vec![with_port("/shop", "sleep 1", 100)]);
    cluster.assert_settles_within(MINUTE, &shop, 1);
    cluster.failing.insert(shop.clone());
    cluster.run(500);
    cluster.failing.clear();
    cluster.change_leader();
    cluster.deploy(vec![with_port("/copy", "sleep 1", 1)]);
    cluster.run(5_000);
    assert_eq!(counts(&cluster), [0, 0], "during the launch delay");
    cluster.run(2 * MINUTE);
    assert_eq!(counts(&cluster), [1, 0]);
}

/// The masters tried it again without a pause, with a whole processor.
#[test]
fn a_changed_app_that_leaves_its_port_to_another_one_is_tried_once_a_second() {
    let (mut cluster, shop, copy) = (TestCluster::new(1, 1), app_id("/shop"), app_id("/copy"));
    cluster.deploy(vec![with_port("/shop", "sleep 1", 100)]);
    cluster.assert_settles_within(MINUTE, &shop, 1);
    cluster.failing.insert(shop);
    cluster.run(500);
    cluster.deploy(vec![with_port("/copy", "sleep 1", 1)]);
    cluster.run(500);
    cluster.change(vec![with_port("/copy", "sleep 2", 1)], |deploy| deploy.force = true);
    let attempts = |cluster: &TestCluster| cluster.memory.queue_reports()[&copy].processed;
    let before = attempts(&cluster);
    cluster.run(10_000);
    assert_eq!(cluster.count(&copy).0, 0);
    assert!((5..15).contains(&(attempts(&cluster) - before)), "{before} {}", attempts(&cluster));
}

#[test]
fn a_lost_port_is_free_on_other_agents_and_when_its_app_is_suspended() {
    for agents in [1, 2] {
        let (mut cluster, shop, copy) = (TestCluster::new(agents, 1), app_id("/shop"), app_id("/copy"));
        cluster.deploy(vec![with_port("/shop", "sleep 1", 100)]);
        cluster.assert_settles_within(MINUTE, &shop, 1);
        let agent_of = |cluster: &TestCluster, id| cluster.state.tasks_of(id).next().unwrap().agent.clone();
        let agent = agent_of(&cluster, &shop);
        cluster.failing.insert(shop.clone());
        cluster.run(500);
        cluster.deploy(vec![with_port("/copy", "sleep 1", 1)]);
        cluster.run(5_000);
        assert_eq!([&shop, &copy].map(|id| cluster.count(id).0), [0, agents - 1]);
        if agents == 2 {
            assert_ne!(agent_of(&cluster, &copy), agent);
            continue;
        }
        cluster.deploy(vec![App { instances: 0, ..with_port("/shop", "sleep 1", 100) }]);
        cluster.run(5_000);
        assert_eq!(cluster.count(&copy).0, 1);
    }
}
