//! Apps that run once on every agent.

use diagnosis::waits::{app_waits, input_warnings, unfit_agents};
use serde_json::{Value, json};
use state::testing::fixture::{app, app_id};

use super::*;

fn node(mut changes: Value) -> App {
    changes["perAgent"] = json!(true);
    app("/node", changes)
}

fn running(agents: usize, first: App) -> (TestCluster, AppId) {
    let mut cluster = TestCluster::new(agents, 1);
    cluster.deploy(vec![first]);
    cluster.run(60_000);
    (cluster, app_id("/node"))
}

fn agent(cluster: &TestCluster, n: usize) -> AgentId {
    cluster.state.agents.keys().nth(n).unwrap().clone()
}

/// Returns the commands of the app's tasks on each agent.
fn commands(cluster: &TestCluster) -> Vec<String> {
    assert_eq!(broken_invariants(&cluster.state), [""; 0]);
    let on = |agent| {
        let tasks = cluster.state.tasks_on(agent).filter(|task| task.app.id.as_str() == "/node");
        tasks.filter_map(|task| task.app.cmd.clone()).collect::<Vec<_>>().join("+")
    };
    cluster.state.agents.keys().map(on).collect()
}

fn waits(cluster: &TestCluster) -> Vec<String> {
    let entry = cluster.state.app(&app_id("/node")).unwrap();
    let waits = app_waits(&cluster.state, entry, &cluster.memory.queue_reports(), cluster.now);
    waits.iter().map(|wait| wait.reason.to_string()).collect()
}

/// Returns how many agents have no room for the app, and whether it is proven.
fn outcome(cluster: &TestCluster) -> (Option<u32>, bool) {
    let entry = cluster.state.app(&app_id("/node")).unwrap();
    (cluster.state.agents_without_room(entry), cluster.state.is_proven(entry, cluster.now))
}

fn schedule(cluster: &mut TestCluster, n: usize, change: SchedulingChange) {
    cluster.apply(vec![Command::SetScheduling { agent: agent(cluster, n), change }]);
    cluster.run(60_000);
}

/// Returns an app that takes most of the memory of one agent.
fn large(host: &str) -> App {
    app("/large", json!({"mem": 900, "constraints": [["hostname", "IS", host]]}))
}

#[test]
fn every_matching_agent_gets_one_task_also_if_it_joins_later() {
    let (mut cluster, id) =
        running(2, node(json!({"cmd": "one", "constraints": [["rack", "UNLIKE", "edge"]]})));
    let joining = [info("a2", "rack=edge"), info("a3", "rack=main")];
    cluster.apply(joining.map(|info| Command::RegisterAgent { id: None, info }).into());
    cluster.run(60_000);
    assert_eq!(commands(&cluster), ["one", "one", "", "one"]);
    cluster
        .apply(vec![Command::RegisterAgent { id: Some(agent(&cluster, 0)), info: info("a0", "rack=edge") }]);
    cluster.run(60_000);
    assert_eq!(commands(&cluster), ["", "one", "", "one"]);
    cluster.assert_settled(&id, 2);
}

#[test]
fn an_update_replaces_as_many_tasks_at_a_time_as_its_strategy_allows() {
    for (capacity, fewest) in [(1.0, 3), (0.5, 2)] {
        let strategy = json!({"maximumOverCapacity": 0, "minimumHealthCapacity": capacity});
        let (mut cluster, id) = running(4, node(json!({"cmd": "one"})));
        cluster.deploy(vec![node(json!({"cmd": "two", "upgradeStrategy": strategy}))]);
        cluster.run(300_000);
        assert_eq!(cluster.counts.iter().map(|counts| counts[&id].1).min(), Some(fewest));
        assert_eq!(commands(&cluster), ["two"; 4]);
        cluster.assert_settled(&id, 4);
    }
}

#[test]
fn a_release_that_fails_or_fits_nowhere_is_reverted() {
    let strategy = json!({"maximumOverCapacity": 0, "minimumHealthCapacity": 1, "autoRevert": true});
    for (command, mem) in [("bad", 32), ("two", 2000)] {
        let (mut cluster, id) = running(3, node(json!({"cmd": "one"})));
        cluster.failing_commands.insert("bad".to_owned());
        cluster.deploy(vec![node(json!({"cmd": command, "mem": mem, "upgradeStrategy": strategy}))]);
        cluster.run(300_000);
        assert!(cluster.counts.iter().all(|counts| counts[&id].1 >= 2), "{:?}", cluster.counts);
        assert_eq!(commands(&cluster), ["one"; 3]);
        cluster.assert_settled(&id, 3);
    }
}

#[test]
fn an_agent_without_room_is_named_and_holds_up_no_deployment() {
    let (mut cluster, id) = running(3, large("a1"));
    cluster.deploy(vec![node(json!({"cmd": "one", "mem": 200}))]);
    cluster.run(60_000);
    assert_eq!(commands(&cluster), ["one", "", "one"]);
    assert!(cluster.state.deployments.is_empty());
    assert!(waits(&cluster)[0].starts_with("it does not fit on a1 ("), "{:?}", waits(&cluster));
    assert!(waits(&cluster)[0].contains("memory"), "{:?}", waits(&cluster));
    assert_eq!(outcome(&cluster), (Some(1), true));
    let unfit = unfit_agents(&cluster.state, &cluster.state.app(&id).unwrap().app).unwrap();
    assert_eq!(unfit.reason.to_string(), "it does not fit on a1 (not enough memory)");
    cluster.change(Vec::new(), |deploy| deploy.remove.push(app_id("/large")));
    cluster.run(60_000);
    cluster.assert_settled(&id, 3);
}

#[test]
fn agents_that_cannot_take_the_new_task_keep_the_old_one_until_they_can() {
    let (mut cluster, id) = running(3, node(json!({"cmd": "one"})));
    cluster.deploy(vec![large("a1")]);
    schedule(&mut cluster, 2, SchedulingChange::Cordon);
    cluster.deploy(vec![node(json!({"cmd": "two", "mem": 200}))]);
    cluster.run(120_000);
    assert_eq!(commands(&cluster), ["two", "one", "one"]);
    assert!(cluster.state.deployments.is_empty());
    assert_eq!(outcome(&cluster), (Some(2), true));
    let wait = waits(&cluster).remove(0);
    assert!(wait.contains("a1 (not enough memory)") && wait.contains("a2 (the agent is cordoned"), "{wait}");
    cluster.change(Vec::new(), |deploy| deploy.remove.push(app_id("/large")));
    schedule(&mut cluster, 2, SchedulingChange::Resume);
    cluster.assert_settled(&id, 3);
}

#[test]
fn the_task_of_a_drained_agent_ends_last_and_returns_with_the_agent() {
    let (mut cluster, id) = running(2, node(json!({"cmd": "one"})));
    cluster.deploy(vec![large("a0")]);
    cluster.run(60_000);
    schedule(&mut cluster, 0, SchedulingChange::Drain { timeout_millis: Some(90_000) });
    assert_eq!(commands(&cluster), ["one", "one"], "the other task has nowhere to go");
    cluster.run(60_000);
    let ended = cluster.events.iter().filter_map(Event::ended_task).map(|task| task.app.id.as_str());
    assert_eq!(ended.collect::<Vec<_>>(), ["/large", "/node"]);
    cluster.assert_settled(&id, 1);
    schedule(&mut cluster, 0, SchedulingChange::Resume);
    cluster.assert_settled(&id, 2);
}

#[test]
fn the_task_of_a_lost_agent_is_not_replaced_and_goes_on_when_the_agent_is_back() {
    let (mut cluster, id) = running(3, node(json!({"cmd": "one"})));
    let (tasks, lost) = (cluster.ids(&id), agent(&cluster, 1));
    cluster.lose(&lost);
    cluster.run(3_600_000);
    assert_eq!((cluster.count(&id), cluster.state.apps[&id].app.instances), ((2, 2), 2));
    assert_eq!(waits(&cluster), [""; 0]);
    cluster.bring_back(&lost);
    cluster.run(60_000);
    assert_eq!(cluster.ids(&id), tasks);
    cluster.assert_settled(&id, 3);
}

#[test]
fn an_app_can_begin_and_cease_to_run_on_every_agent() {
    let (mut cluster, id) = running(2, app("/node", json!({"cmd": "one", "instances": 3})));
    cluster.deploy(vec![node(json!({"cmd": "two"}))]);
    cluster.run(120_000);
    assert_eq!(commands(&cluster), ["two"; 2]);
    cluster.deploy(vec![app("/node", json!({"cmd": "three", "instances": 5}))]);
    cluster.run(120_000);
    cluster.assert_settled(&id, 5);
}

#[test]
fn a_new_app_that_fits_nowhere_is_not_proven() {
    let (cluster, _) = running(2, node(json!({"mem": 2000})));
    assert!(!outcome(&cluster).1);
}

#[test]
fn an_app_whose_constraints_match_no_agent_has_a_warning() {
    for (host, count) in [("typo", 1), ("a0", 0)] {
        let (cluster, id) = running(2, node(json!({"constraints": [["hostname", "IS", host]]})));
        let warnings = input_warnings(&cluster.state, cluster.state.app(&id).unwrap());
        assert_eq!(warnings.len(), count, "{warnings:?}");
        assert!(warnings.iter().all(|warning| warning.contains("meets its constraints")), "{warnings:?}");
    }
}

#[test]
fn each_agent_keeps_its_volume_through_an_update_and_a_drain() {
    // Most of an agent's memory, so the next task fits only into what the claim has reserved.
    let with_volume = |cmd| App {
        id: app_id("/node"),
        ..volumes::resident(json!({"cmd": cmd, "mem": 900, "perAgent": true}))
    };
    let (mut cluster, _) = running(2, with_volume("one"));
    let first: Vec<_> = cluster.state.volumes.keys().cloned().collect();
    cluster.deploy(vec![with_volume("two")]);
    cluster.run(60_000);
    schedule(&mut cluster, 0, SchedulingChange::Drain { timeout_millis: None });
    cluster.apply(vec![Command::RegisterAgent { id: None, info: info("a2", "rack=main") }]);
    cluster.run(60_000);
    assert_eq!(commands(&cluster), ["", "two", "two"]);
    schedule(&mut cluster, 0, SchedulingChange::Resume);
    assert_eq!(commands(&cluster), ["two"; 3]);
    assert_eq!(cluster.state.volumes.len(), 3);
    assert!(first.iter().all(|key| cluster.state.volumes.contains_key(key)));
}
