//! Tests of the reasons why apps and tasks are not as they should be.

use diagnosis::waits::{
    Wait, WaitCause, app_waits, blocked_upgrade, deployment_waits, may_be_blocked, queue_reason,
};
use gantry_planner::placement::SAMPLE_MAX;
use serde_json::{Value, json};
use spec::app::App;
use spec::wire::TaskExit;
use state::agent_condition::ObservedConditions;
use state::testing::fixture::{app, app_id};

use super::*;
use crate::convergence::{MINUTE, check, settled, strategy, web};

fn waits(cluster: &TestCluster, id: &str) -> Vec<Wait> {
    let entry = &cluster.state.apps[&app_id(id)];
    app_waits(&cluster.state, entry, &cluster.memory.queue_reports(), cluster.now)
}

/// Returns the most important cause, and checks that the launch queue gives the same reason.
fn first(cluster: &TestCluster, id: &str) -> (WaitCause, String) {
    let entry = &cluster.state.apps[&app_id(id)];
    let wait = waits(cluster, id).remove(0);
    let (reports, agents) = (cluster.memory.queue_reports(), ObservedConditions::default());
    let in_queue = queue_reason(&cluster.state, entry, &reports, &agents, cluster.now);
    assert_eq!(in_queue, (wait.reason.clone(), wait.since));
    (wait.cause, wait.reason.to_string())
}

#[test]
fn an_app_whose_tasks_fail_says_why() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.failing.insert(app_id("/web"));
    cluster.deploy(vec![web(json!({}))]);
    cluster.run(500);
    let reason = "restart back-off after a failure: the task has ended".to_owned();
    assert_eq!(first(&cluster, "/web"), (WaitCause::LaunchDelay, reason));
    cluster.failing.clear();
    cluster.assert_settles_within(MINUTE, &app_id("/web"), 4);
    assert!(waits(&cluster, "/web").is_empty());
    let again = Some("started again after a failure: the task has ended".to_owned());
    assert!(cluster.state.tasks.values().any(|task| task_text(&cluster.state, task) == again));
}

#[test]
fn tasks_of_a_corrected_definition_do_not_name_the_failures_of_the_one_before() {
    let (mut cluster, id) = (TestCluster::new(2, 1), app_id("/web"));
    cluster.failing_commands.insert("wrong".to_owned());
    cluster.deploy(vec![web(json!({"cmd": "wrong"}))]);
    cluster.run(500);
    let failed: BTreeSet<_> =
        cluster.state.apps[&id].failures.iter().map(|failure| failure.task.instance.clone()).collect();
    cluster.change(vec![web(json!({"cmd": "right"}))], |deploy| deploy.force = true);
    cluster.assert_settles_within(1_000, &id, 4);
    assert!(cluster.state.tasks.values().any(|task| failed.contains(&task.id.instance)), "it goes on");
    assert!(cluster.state.tasks.values().all(|task| task_text(&cluster.state, task).is_none()));
}

/// People look for the mistake that is named first, and that of the old definition is corrected already.
#[test]
fn causes_of_old_tasks_come_after_those_of_corrected_ones() {
    let (mut cluster, id) = (TestCluster::new(3, 1), app_id("/web"));
    // Its failures end no task.
    let mut checks = check("HTTP");
    checks[0]["maxConsecutiveFailures"] = json!(0);
    let definition = |command: &str| {
        let upgrade = strategy(1.0, 1.0);
        web(json!({"cmd": command, "instances": 1, "healthChecks": checks, "upgradeStrategy": upgrade}))
    };
    cluster.unhealthy.insert(id.clone());
    cluster.deploy(vec![definition("sleep 1")]);
    cluster.rounds(20);
    cluster.hanging.insert(id.clone());
    cluster.change(vec![definition("sleep 2")], |deploy| deploy.force = true);
    cluster.rounds(20);
    let problems = super::problems::listed(&cluster);
    assert_eq!(problems[0].1, "0/1 ready: the task has not started yet", "{problems:?}");
    cluster.hanging.clear();
    cluster.rounds(20);
    let tasks: Vec<_> = cluster.state.tasks_of(&id).cloned().collect();
    for task in tasks {
        let mut report = cluster.report_of(&task, TaskState::Running, false);
        report.health[0].last_failure_cause.clone_from(&task.app.cmd);
        let (agent, reports) = (task.agent.clone(), vec![report]);
        cluster.apply(vec![Command::Report { agent, complete: false, reports }]);
    }
    let found: Vec<_> =
        waits(&cluster, "/web").into_iter().map(|wait| (wait.cause, wait.reason.to_string())).collect();
    let unhealthy = |command: &str| format!("the task is not healthy: {command}");
    let old = format!("an outdated task: {}", unhealthy("sleep 1"));
    assert_eq!(found, [(WaitCause::Health, unhealthy("sleep 2")), (WaitCause::OldTask, old)]);
}

/// Otherwise people wait for minutes, and do not know on which field that depends.
#[test]
fn a_check_whose_failures_do_not_count_yet_says_when_the_task_is_ended() {
    // The checks begin after 5 s and are 60 s apart, and the third failure after 300 s ends the task.
    let grace =
        "; if this lasts, the task is stopped about 425 s after its start (`gracePeriodSeconds` is 300)";
    for (failures, failures_max, expected) in [(0, 2, grace), (1, 2, ""), (0, 0, "")] {
        let mut checks = check("HTTP");
        checks[0]["maxConsecutiveFailures"] = json!(failures_max);
        let (mut cluster, id) = settled(json!({"healthChecks": checks}));
        let task = cluster.state.tasks_of(&id).next().expect("a task").clone();
        let mut report = cluster.report_of(&task, TaskState::Running, false);
        report.health[0].consecutive_failures = failures;
        report.health[0].last_failure_cause = Some("HTTP status 503".to_owned());
        let (agent, reports) = (task.agent.clone(), vec![report]);
        cluster.apply(vec![Command::Report { agent, complete: false, reports }]);
        let reason = task_text(&cluster.state, &cluster.state.tasks[&task.id]);
        assert_eq!(reason, Some(format!("the task is not healthy: HTTP status 503{expected}")));
    }
}

#[test]
fn a_check_that_is_refused_at_a_port_by_number_names_the_field() {
    for (port, is_named) in [(json!(9999), true), (json!(null), false)] {
        let mut checks = check("HTTP");
        checks[0]["port"] = port;
        let (mut cluster, id) = settled(json!({"healthChecks": checks}));
        let task = cluster.state.tasks_of(&id).next().expect("a task").clone();
        let mut report = cluster.report_of(&task, TaskState::Running, false);
        report.health[0].last_failure_cause = Some("127.0.0.1:9999: connection refused".to_owned());
        let (agent, reports) = (task.agent.clone(), vec![report]);
        cluster.apply(vec![Command::Report { agent, complete: false, reports }]);
        let reason = task_text(&cluster.state, &cluster.state.tasks[&task.id]).expect("a reason");
        assert_eq!(reason.contains("remove `port` from the health check"), is_named, "{reason}");
    }
}

/// Otherwise people who have named a wrong port wait for minutes. Many apps take longer than some seconds to start.
#[test]
fn a_new_app_that_does_not_listen_after_half_a_minute_asks_for_a_person() {
    let refused = "127.0.0.1:9999: connection refused";
    let not_forwarded = "nothing in the container listens on containerPort 81, or not yet";
    let mut checks = check("HTTP");
    // Its failures end no task.
    checks[0]["maxConsecutiveFailures"] = json!(0);
    for (cause, has_worked, seconds, advice) in [
        (refused, false, 30, Some("correct the port shown")),
        (not_forwarded, false, 30, Some("correct the port shown")),
        ("HTTP status 404", false, 30, Some("correct the health check")),
        ("HTTP status 503", false, 30, None),
        (refused, false, 29, None),
        (refused, true, 100, None),
    ] {
        let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
        let definition = web(json!({"instances": 1, "healthChecks": checks}));
        if has_worked {
            cluster.deploy(vec![definition]);
            cluster.run(MINUTE);
        } else {
            cluster.unhealthy.insert(id.clone());
            cluster.deploy(vec![definition]);
            cluster.rounds(20);
        }
        let task = cluster.state.tasks_of(&id).next().expect("a task").clone();
        let mut report = cluster.report_of(&task, TaskState::Running, false);
        report.health[0].last_failure_cause = Some(cause.to_owned());
        let (agent, reports) = (task.agent.clone(), vec![report]);
        cluster.apply(vec![Command::Report { agent, complete: false, reports }]);
        cluster.now = task.condition_since.plus_seconds(seconds);
        let wait = waits(&cluster, "/web").remove(0);
        assert_eq!(wait.cause, WaitCause::Health);
        assert_eq!(wait.advice.is_some(), advice.is_some(), "{cause}: {wait:?}");
        assert!(
            wait.advice.map(|it| it.to_string()).unwrap_or_default().contains(advice.unwrap_or_default()),
            "{cause}"
        );
    }
}

#[test]
fn a_task_that_docker_did_not_start_has_not_failed() {
    let (mut cluster, _) = settled(json!({}));
    let task = cluster.state.tasks.values().next().unwrap().clone();
    let reports = vec![cluster.report_of(&task, TaskState::Dropped, true)];
    cluster.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
    cluster.run(MINUTE);
    let again = Some("started again: the task has ended".to_owned());
    assert!(cluster.state.tasks.values().any(|task| task_text(&cluster.state, task) == again));
}

#[test]
fn an_app_that_finds_no_agent_says_what_they_lack() {
    let large = || app("/large", json!({"cpus": 100}));
    let mut cluster = TestCluster::new(2, 1);
    cluster.deploy(vec![large()]);
    cluster.run(500);
    let (cause, reason) = first(&cluster, "/large");
    assert_eq!(cause, WaitCause::Placement);
    assert!(reason.starts_with("not enough cpus on 2 of 2 agents (a"), "{reason}");
    let end = ": needs 100.0 cpus, the agent has 4.0); the app needs 100 CPUs for one task; the largest agent has 4";
    assert!(reason.ends_with(end), "{reason}");
    let mut cluster = TestCluster::new(0, 1);
    cluster.deploy(vec![large()]);
    cluster.run(500);
    assert_eq!(
        first(&cluster, "/large").1,
        "no agent is connected; `clusterctl agent --help` shows how to run one"
    );
    // There are some, and another one would not help to find out what is wrong with them.
    let mut cluster = TestCluster::new(1, 1);
    let agent = cluster.state.agents.keys().next().expect("an agent").clone();
    cluster.lose(&agent);
    cluster.deploy(vec![app("/web", json!({}))]);
    cluster.run(2 * MINUTE);
    assert_eq!(first(&cluster, "/web").1, "no agent is connected; `clusterctl agents` shows why");
    assert!(advice(&cluster).expect("advice").starts_with("make an agent available again"));
}

#[test]
fn an_agent_that_only_lacks_the_runtime_is_told_from_those_that_do_not_meet_a_constraint() {
    let docker = json!({"image": "x", "forcePullImage": false, "privileged": false});
    let container = json!({"type": "DOCKER", "docker": docker, "volumes": []});
    let constraints = json!([["hostname", "IS", "a0"]]);
    let mut cluster = TestCluster::new(3, 1);
    cluster.deploy(vec![app("/image", json!({"container": container, "constraints": constraints}))]);
    cluster.run(500);
    let reason = first(&cluster, "/image").1;
    let missing = "runtime missing on 1 of 3 agents (a0: no Docker on this agent: no daemon), ";
    assert!(reason.starts_with(missing), "{reason}");
    assert!(reason[missing.len()..].starts_with("constraint not met on 2 of 3 agents (a"), "{reason}");
}

#[test]
fn an_app_whose_turn_has_not_come_names_the_one_that_it_waits_for() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.hanging.insert(app_id("/db"));
    cluster.deploy(vec![app("/db", json!({})), app("/web", json!({"dependencies": ["/db"]}))]);
    cluster.run(500);
    let not_started = "the task has not started yet".to_owned();
    assert_eq!(first(&cluster, "/db"), (WaitCause::Start, not_started));
    let reason = "/db has to run first (an earlier deployment step): the task \
                  has not started yet";
    assert_eq!(first(&cluster, "/web"), (WaitCause::Dependency, reason.to_owned()));
}

/// The correction cancels the first deployment of both, and the next one has only what it changes.
#[test]
fn an_app_that_has_never_started_waits_while_only_its_dependency_is_corrected() {
    let mut cluster = TestCluster::new(3, 1);
    let (db, id) = (app_id("/db"), app_id("/web"));
    // It must not run for a moment, which would complete its step.
    cluster.hanging.insert(db.clone());
    cluster.deploy(vec![app("/db", json!({})), web(json!({"dependencies": ["/db"]}))]);
    cluster.run(MINUTE);
    cluster.change(vec![app("/db", json!({"cmd": "sleep 2"}))], |deploy| deploy.force = true);
    cluster.run(MINUTE);
    assert!(cluster.state.locks.contains_key(&db) && !cluster.state.locks.contains_key(&id));
    assert_eq!(cluster.count(&id).0, 0);
    let reason = "/db has to run first: the task has not started yet".to_owned();
    assert_eq!(first(&cluster, "/web"), (WaitCause::Dependency, reason));
    cluster.hanging.clear();
    cluster.assert_settles_within(MINUTE, &db, 1);
    cluster.assert_settled(&id, 4);
}

#[test]
fn old_tasks_that_a_cancelled_upgrade_has_left_are_outdated() {
    let (mut cluster, id) = settled(json!({"upgradeStrategy": strategy(1.0, 0.0)}));
    assert!(waits(&cluster, "/web").is_empty());
    cluster.deploy(vec![web(json!({"cmd": "sleep 2", "upgradeStrategy": strategy(1.0, 0.0)}))]);
    cluster.run(8_000);
    let deployment = cluster.state.deployments.keys().next().copied().unwrap();
    cluster.apply(vec![Command::CancelDeployment { id: deployment }]);
    cluster.run(MINUTE);
    let wait = waits(&cluster, "/web").remove(0);
    assert_eq!(wait.cause, WaitCause::OldDefinition, "{wait:?}");
    let outdated = cluster.state.tasks_of(&id).filter(|task| task.app.cmd.as_deref() == Some("sleep 1"));
    let reasons: Vec<_> = outdated.map(|task| task_text(&cluster.state, task)).collect();
    assert_eq!(reasons, vec![Some(wait.reason.to_string()); wait.count]);
}

/// Returns what the only deployment asks of a person, if anything.
fn advice(cluster: &TestCluster) -> Option<String> {
    let deployment = cluster.state.deployments.values().next().expect("a deployment that waits");
    let reports = cluster.memory.queue_reports();
    let waits = deployment_waits(&cluster.state, deployment, &reports, cluster.now);
    waits.into_iter().next().expect("a wait").advice.map(|advice| advice.to_string())
}

#[test]
fn a_deployment_without_room_says_how_a_person_makes_some() {
    let large = app("/large", json!({"cpus": 3, "instances": 3}));
    let elsewhere = app("/elsewhere", json!({"constraints": [["hostname", "LIKE", "b.*"]]}));
    let unique = app("/unique", json!({"constraints": [["hostname", "UNIQUE"]], "instances": 3}));
    let pinned =
        app("/pinned", json!({"cpus": 3, "instances": 2, "constraints": [["hostname", "IS", "a0"]]}));
    let property = "change the app's placement requirements, or add an agent that meets them";
    for (agents, app, is_lasting, expected) in [
        (2, &large, true, "request fewer resources, add an agent, or scale another app down"),
        (3, &pinned, true, "request fewer resources, add an agent, or scale another app down"),
        (2, &elsewhere, true, property),
        (2, &unique, false, property),
        (0, &large, false, "start an agent"),
    ] {
        let mut cluster = TestCluster::new(agents, 1);
        cluster.deploy(vec![app.clone()]);
        cluster.run(1_000);
        assert_eq!(advice(&cluster).is_some(), is_lasting, "another task may end soon: {}", app.id);
        cluster.run(MINUTE);
        let advice = advice(&cluster).expect("advice");
        assert_eq!(advice, format!("{expected}; `clusterctl remove {}` removes the app", app.id));
    }
}

/// The deployment holds all of them, so a removal of one would be refused. To roll back would remove those that are well, too.
#[test]
fn of_several_new_apps_the_advice_keeps_all() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.deploy(vec![app("/large", json!({"cpus": 100})), app("/small", json!({}))]);
    cluster.run(1_000);
    let id = cluster.state.deployments.keys().next().expect("it waits for room");
    let expected =
        format!("; `clusterctl deployments cancel {id} --force` cancels the deployment and keeps its apps");
    assert!(advice(&cluster).expect("advice").ends_with(&expected));
}

/// Returns an app that asks for one port by number.
fn with_port(command: &str, port: u16, instances: u32, strategy: Value) -> App {
    let ports = json!([{"port": port, "protocol": "tcp"}]);
    web(json!({"cmd": command, "instances": instances, "upgradeStrategy": strategy, "requirePorts": true,
        "portDefinitions": ports}))
}

/// Marathon waits for ever, and so does `upgradeStrategy` here: by default all instances stay healthy.
#[test]
fn an_old_task_with_the_port_of_the_new_one_is_named_at_once_and_ends_first_on_request() {
    let mut cluster = TestCluster::new(1, 1);
    let app = |command: &str, healthy, over| with_port(command, 31_000, 1, strategy(healthy, over));
    cluster.deploy(vec![app("sleep 1", 1.0, 1.0)]);
    cluster.assert_settles_within(MINUTE, &app_id("/web"), 1);
    cluster.deploy(vec![app("sleep 2", 1.0, 1.0)]);
    cluster.run(1_000);
    let (cause, reason) = first(&cluster, "/web");
    assert_eq!(cause, WaitCause::Ports);
    assert!(reason.starts_with("port 31000 is taken by the app's own old task"), "{reason}");
    let advice = advice(&cluster).expect("advice");
    assert!(advice.contains(r#""minimumHealthCapacity": 0, "maximumOverCapacity": 0}`"#), "{advice}");
    cluster.change(vec![app("sleep 2", 0.0, 0.0)], |deploy| deploy.force = true);
    cluster.assert_settles_within(MINUTE, &app_id("/web"), 1);
}

/// Rolls back to the last version of `/web` that has worked, as `clusterctl rollback` does.
fn roll_back(cluster: &mut TestCluster) {
    let entry = &cluster.state.apps[&app_id("/web")];
    let target = cluster.state.rollback_target(entry, cluster.now).expect("it has worked");
    let earlier = entry.definition_at(target).expect("it is kept");
    let restored = cluster.state.definition_to_restore(entry, earlier).expect("it differs");
    cluster.change(vec![App::clone(&restored)], |deploy| deploy.force = true);
}

/// Takes the only deployment back, as `clusterctl deployments cancel` does.
fn revert(cluster: &mut TestCluster) {
    let id = cluster.state.deployments.keys().next().copied().expect("it goes on");
    let deployment = DeploymentId(Uuid::from_u128(1 << 100));
    cluster.apply(vec![Command::RevertDeployment { id, deployment }]);
}

/// The first version had the default strategy, by which new tasks wait for that port.
#[test]
fn an_app_with_a_port_by_number_goes_back_to_its_first_version() {
    let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
    let original = with_port("sleep 1", 31_000, 1, strategy(1.0, 1.0));
    cluster.deploy(vec![original.clone()]);
    cluster.run(MINUTE);
    cluster.deploy(vec![with_port("sleep 2", 31_000, 1, strategy(0.0, 0.0))]);
    cluster.run(MINUTE);
    let go_back = |cluster: &mut TestCluster| {
        roll_back(cluster);
        cluster.assert_settles_within(MINUTE, &id, 1);
        assert_eq!(cluster.state.apps[&id].app.cmd.as_deref(), Some("sleep 1"));
        cluster.ids(&id)
    };
    let tasks = go_back(&mut cluster);
    // The file of the first version has its strategy, so it waits for the port. The task stays on the way back from there.
    cluster.deploy(vec![original]);
    cluster.run(1_000);
    assert_eq!(first(&cluster, "/web").0, WaitCause::Ports);
    assert_eq!(go_back(&mut cluster), tasks);
}

/// New tasks have the port on some machines, and the first version had the default strategy.
#[test]
fn an_app_with_a_port_by_number_goes_back_in_the_middle_of_a_release() {
    for go_back in [roll_back, revert] {
        let (mut cluster, id) = (TestCluster::new(3, 1), app_id("/web"));
        cluster.deploy(vec![with_port("sleep 1", 31_000, 3, strategy(1.0, 1.0))]);
        cluster.run(MINUTE);
        cluster.deploy(vec![with_port("sleep 2", 31_000, 3, strategy(0.5, 0.0))]);
        cluster.run(14_000);
        let is_new = |task: &&Arc<Task>| task.is_available() && task.app.cmd.as_deref() == Some("sleep 2");
        assert_eq!(cluster.state.tasks_of(&id).filter(is_new).count(), 1);
        go_back(&mut cluster);
        cluster.assert_settles_within(2 * MINUTE, &id, 3);
        assert!(cluster.state.tasks_of(&id).all(|task| task.app.cmd.as_deref() == Some("sleep 1")));
    }
}

/// The other app of the deployment never starts.
#[test]
fn an_app_with_a_port_by_number_goes_back_after_all_its_tasks_were_replaced() {
    let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
    cluster.deploy(vec![with_port("sleep 1", 31_000, 1, strategy(1.0, 1.0))]);
    cluster.run(MINUTE);
    cluster.hanging.insert(app_id("/other"));
    cluster.deploy(vec![with_port("sleep 2", 31_000, 1, strategy(0.0, 0.0)), app("/other", json!({}))]);
    cluster.run(MINUTE);
    revert(&mut cluster);
    cluster.assert_settles_within(MINUTE, &id, 1);
    assert_eq!(cluster.state.apps[&id].app.cmd.as_deref(), Some("sleep 1"));
}

#[test]
fn an_old_task_that_never_served_makes_room_for_the_new_one_that_needs_its_port() {
    let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
    cluster.hanging.insert(id.clone());
    cluster.deploy(vec![with_port("sleep 1", 31_000, 1, strategy(1.0, 1.0))]);
    cluster.run(1_000);
    let new = with_port("sleep 2", 31_000, 1, strategy(1.0, 1.0));
    cluster.change(vec![new], |deploy| deploy.force = true);
    cluster.run(1_000);
    let commands: Vec<_> = cluster.state.tasks_of(&id).map(|task| task.app.cmd.as_deref()).collect();
    assert_eq!(commands, [Some("sleep 2")]);
}

/// Returns an app with one instance, whose definition does not say on which port its program listens.
fn listening(command: &str, checks: &Value) -> App {
    let upgrade = strategy(1.0, 1.0);
    web(json!({"cmd": command, "instances": 1, "healthChecks": checks, "upgradeStrategy": upgrade}))
}

#[test]
fn an_old_task_with_the_address_of_the_new_one_is_named_with_the_ways_out() {
    let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
    cluster.failure_message = spec::task::port_conflict::with_used_address("Command exited with status 1");
    cluster.failing_commands.insert("serve 2".to_owned());
    cluster.deploy(vec![listening("serve 1", &json!([]))]);
    cluster.run(MINUTE);
    let old = short_task(&cluster.ids(&id)[0]);
    cluster.deploy(vec![listening("serve 2", &json!([]))]);
    cluster.run(MINUTE);
    let wait = waits(&cluster, "/web").remove(0);
    assert_eq!(wait.cause, WaitCause::Failure);
    let holder = format!("probably by the app's own old task {old}, ");
    let end_first = r#"`"upgradeStrategy": {"minimumHealthCapacity": 0, "maximumOverCapacity": 0}`"#;
    for part in [holder.as_str(), "$PORT0", end_first] {
        assert!(wait.reason.to_string().contains(part), "{wait:?}");
    }
    assert!(
        !wait.advice.as_ref().expect("advice").to_string().contains("deployments retry"),
        "the next task would fail as well"
    );

    // The next change is warned of, unless its program can listen elsewhere.
    for (command, is_warned) in [("serve 3", true), ("serve $PORT0", false)] {
        cluster.change(vec![listening(command, &json!([]))], |deploy| deploy.force = true);
        let entry = &cluster.state.apps[&id];
        let warning = blocked_upgrade(&cluster.state, entry).filter(|_| may_be_blocked(entry));
        assert_eq!(warning.is_some_and(|warning| warning.contains(&holder)), is_warned, "{command}");
    }
}

/// The old task has the port of the app, so it ends first, although the first version had the default strategy.
#[test]
fn an_app_that_goes_back_is_not_warned_of_an_old_task_that_ends_first() {
    let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
    cluster.deploy(vec![with_port("serve 1", 31_000, 1, strategy(1.0, 1.0))]);
    cluster.run(MINUTE);
    cluster.deploy(vec![with_port("serve 2", 31_000, 1, strategy(0.0, 0.0))]);
    cluster.run(1_000);
    let version = cluster.state.apps[&id].app.version;
    let agent = cluster.state.agents.keys().next().expect("an agent").clone();
    let message = spec::task::port_conflict::with_used_address("Command exited with status 1");
    cluster.apply(vec![Command::FailRelease { app: id.clone(), version, agent, message }]);
    revert(&mut cluster);
    assert_eq!(blocked_upgrade(&cluster.state, &cluster.state.apps[&id]), None);
    cluster.assert_settles_within(MINUTE, &id, 1);
}

/// Otherwise people look for missing rights.
#[test]
fn a_port_on_which_a_task_may_not_listen_is_named_with_its_holder_and_the_ways_out() {
    let reason = |old: App, port: Option<u16>| {
        let mut cluster = TestCluster::new(1, 1);
        cluster.deploy(vec![old]);
        cluster.run(MINUTE);
        cluster.failure_message =
            spec::task::port_conflict::with_refused_port("Command exited with status 1", port);
        cluster.failing_commands.insert("serve".to_owned());
        cluster.deploy(vec![listening("serve", &json!([]))]);
        cluster.run(500);
        waits(&cluster, "/web").remove(0).reason.to_string()
    };
    let fixed = json!({"portDefinitions": [{"port": 31_000, "protocol": "tcp"}], "requirePorts": true});
    let door = || app("/door", fixed.clone());
    let own = with_port("sleep 1", 31_000, 1, strategy(1.0, 1.0));
    for (old, port, holder, way_out) in [
        (door(), Some(31_000), "a task of /door. ", r#"on another machine with `"portDefinitions": "#),
        (
            door(),
            Some(32_000),
            "tasks to which it is assigned. ",
            r#"[{"port": 32000}], "requirePorts": true`"#,
        ),
        (door(), None, "tasks to which it is assigned. ", r#"the port with `"portDefinitions": "#),
        (
            own,
            Some(31_000),
            "the app's own task ",
            r#""minimumHealthCapacity": 0, "maximumOverCapacity": 0}`"#,
        ),
    ] {
        let reason = reason(old, port);
        for part in ["its agent keeps the port for ", holder, "$PORT0", way_out] {
            assert!(reason.contains(part), "{part:?} is missing in {reason}");
        }
    }
}

/// Its program listens on a port of its own choice, and its health check looks elsewhere.
#[test]
fn an_old_task_that_does_not_serve_ends_if_it_has_the_address_of_the_new_one() {
    let ended = "Command exited with status 1".to_owned();
    for (message, stays) in [(spec::task::port_conflict::with_used_address(&ended), false), (ended, true)] {
        let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
        // Its failures end no task.
        let mut checks = check("HTTP");
        checks[0]["maxConsecutiveFailures"] = json!(0);
        cluster.unhealthy.insert(id.clone());
        cluster.deploy(vec![listening("serve 1", &checks)]);
        cluster.rounds(20);
        cluster.failure_message = message;
        cluster.failing_commands.insert("serve 2".to_owned());
        cluster.change(vec![listening("serve 2", &checks)], |deploy| deploy.force = true);
        cluster.rounds(20);
        let is_old = |task: &Arc<Task>| task.app.cmd.as_deref() == Some("serve 1");
        assert_eq!(cluster.state.tasks_of(&id).any(is_old), stays);
    }
}

#[test]
fn a_port_that_no_agent_can_give_asks_for_a_person_before_long() {
    for (port, instances, expected) in [
        (31_000, 2, "add an agent, ask for fewer instances, or for any port"),
        (80, 1, "allow it on an agent: add `fixed-ports = 80` to /etc/gantry/agent.conf"),
    ] {
        let mut cluster = TestCluster::new(1, 1);
        cluster.deploy(vec![with_port("sleep 1", port, instances, strategy(1.0, 1.0))]);
        cluster.run(1_000);
        assert_eq!(first(&cluster, "/web").0, WaitCause::Ports);
        assert_eq!(advice(&cluster), None, "another agent may join");
        cluster.run(15_000);
        let advice = advice(&cluster).expect("advice");
        assert!(advice.starts_with(expected), "{advice}");
    }
}

/// `clusterctl deploy` goes on waiting only while another agent may join.
#[test]
fn a_port_that_another_app_keeps_asks_for_a_person_at_once() {
    let mut cluster = TestCluster::new(1, 1);
    let port = json!([{"port": 31_000, "protocol": "tcp"}]);
    cluster.deploy(vec![app("/other", json!({"requirePorts": true, "portDefinitions": port}))]);
    cluster.run(MINUTE);
    cluster.deploy(vec![with_port("sleep 1", 31_000, 1, strategy(1.0, 1.0))]);
    cluster.run(1_000);
    assert_eq!(first(&cluster, "/web").0, WaitCause::Placement);
    assert!(advice(&cluster).expect("advice").starts_with("free the port, or request another one"));
    cluster.run(15_000);
    assert_eq!(first(&cluster, "/web").0, WaitCause::Infeasible);
    // Its task is about to end.
    cluster.change(vec![app("/other", json!({"instances": 0}))], |_| ());
    assert!(waits(&cluster, "/web").iter().all(|wait| wait.advice.is_none()));
}

/// The report names 20 agents, and here the port becomes free on the one that it leaves out.
#[test]
fn a_port_may_become_free_on_an_agent_that_the_report_does_not_name() {
    let mut cluster = TestCluster::new(SAMPLE_MAX + 1, 1);
    let last = cluster.state.agents.values().next_back().unwrap().info.hostname.clone();
    let port = json!([{"port": 31_000, "protocol": "tcp"}]);
    let constraints = json!([["hostname", "IS", last]]);
    cluster.deploy(vec![app(
        "/other",
        json!({"requirePorts": true, "portDefinitions": port, "constraints": constraints}),
    )]);
    cluster.run(MINUTE);
    cluster.deploy(vec![with_port("sleep 1", 31_000, SAMPLE_MAX as u32 + 1, strategy(1.0, 1.0))]);
    cluster.run(1_000);
    assert_eq!(first(&cluster, "/web").0, WaitCause::Placement);
}

/// An agent that becomes empty does not help, so there is nothing to wait for.
#[test]
fn a_task_that_is_too_large_for_every_agent_says_so_at_once() {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10_001}});
    for (fields, is_too_large) in [
        (json!({"container": {"type": "MESOS", "volumes": [volume]}}), true),
        (json!({"devices": {"fpga": 1}}), true),
        (json!({"cpus": 4.5}), true),
        (json!({"mem": 1_000_000}), true),
        (json!({"cpus": 4, "instances": 3}), false),
    ] {
        let mut cluster = TestCluster::new(2, 1);
        cluster.deploy(vec![app("/large", fields)]);
        cluster.run(500);
        let begin = "request fewer resources, or add a larger agent";
        assert_eq!(
            advice(&cluster).is_some_and(|advice| advice.to_string().starts_with(begin)),
            is_too_large
        );
    }
}

#[test]
fn a_demand_that_no_agent_can_meet_is_told_from_one_that_waits_for_room() {
    let on = |pattern: &str| json!({"constraints": [["hostname", "LIKE", pattern]]});
    for (fields, is_lost, expected) in [
        (json!({"cpus": 4.5}), false, WaitCause::Infeasible),
        (on("b.*"), false, WaitCause::Infeasible),
        (json!({"cpus": 3, "instances": 3}), false, WaitCause::Placement),
        // The agent that has it may come back.
        (on("a1"), true, WaitCause::Placement),
        (on("b.*"), true, WaitCause::Infeasible),
    ] {
        let mut cluster = TestCluster::new(2, 1);
        let second = cluster.state.agents.values().find(|agent| agent.info.hostname == "a1");
        let second = second.expect("two agents").id.clone();
        if is_lost {
            cluster.lose(&second);
        }
        cluster.deploy(vec![app("/web", fields.clone())]);
        cluster.run(1_000);
        assert_eq!(first(&cluster, "/web").0, WaitCause::Placement, "another agent may join: {fields}");
        cluster.run(15_000);
        assert_eq!(first(&cluster, "/web").0, expected, "{fields}");
    }
}

/// The machines of a new cluster start one after the other, and `clusterctl deploy` ends when none can join any more.
#[test]
fn the_first_agent_of_a_cluster_is_not_taken_for_the_last_one() {
    for (app, expected) in [
        (app("/web", json!({"cpus": 4.5})), WaitCause::Infeasible),
        (with_port("sleep 1", 80, 1, strategy(1.0, 1.0)), WaitCause::Ports),
    ] {
        let mut cluster = TestCluster::new(0, 1);
        cluster.deploy(vec![app]);
        cluster.run(MINUTE);
        let info = AgentInfo { ports: vec![(31_000, 31_999)], ..info("a0", "") };
        cluster.apply(vec![Command::RegisterAgent { id: None, info }]);
        let ends_wait =
            |cluster: &TestCluster| first(cluster, "/web").0 == expected && advice(cluster).is_some();
        cluster.run(1_000);
        assert!(!ends_wait(&cluster), "another agent may join: {expected:?}");
        cluster.run(15_000);
        assert!(ends_wait(&cluster), "{expected:?}");
    }
}

#[test]
fn a_deployment_whose_tasks_never_become_ready_or_healthy_asks_for_a_person() {
    let readiness = json!([{"name": "up", "protocol": "HTTP", "path": "/", "portName": "http", "intervalSeconds": 30,
        "timeoutSeconds": 10, "httpStatusCodesForReady": [200], "preserveLastResponse": false}]);
    let ports = json!([{"port": 0, "protocol": "tcp", "name": "http"}]);
    let checked =
        |command: &str| web(json!({"cmd": command, "readinessChecks": readiness, "portDefinitions": ports}));
    let mut cluster = TestCluster::new(3, 1);
    cluster.deploy(vec![checked("sleep 1")]);
    cluster.run(MINUTE);
    cluster.unready.insert(app_id("/web"));
    cluster.deploy(vec![checked("sleep 2")]);
    cluster.run(MINUTE);
    assert_eq!(advice(&cluster), None, "it may still become ready");
    cluster.run(2 * MINUTE);
    assert!(advice(&cluster).expect("advice").starts_with("correct the readiness check, or fix the app"));

    // The first tasks of an app, which fail again and again.
    let mut cluster = TestCluster::new(3, 1);
    cluster.unhealthy.insert(app_id("/web"));
    cluster.deploy(vec![web(json!({"healthChecks": check("MESOS_HTTP")}))]);
    cluster.run(MINUTE);
    let advice = advice(&cluster).expect("advice");
    assert!(advice.starts_with("fix the app: `clusterctl status /web` shows its failures"), "{advice}");
    // The status of the app does not send people to itself.
    let advice =
        waits(&cluster, "/web").into_iter().find_map(|wait| wait.advice).expect("advice").to_string();
    assert!(advice.starts_with("fix the app") && !advice.contains("clusterctl status"), "{advice}");
}

/// It has another version then, and the same configuration.
#[test]
fn an_app_that_is_scaled_while_it_fails_still_asks_for_a_person() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.failing.insert(app_id("/web"));
    cluster.deploy(vec![web(json!({"instances": 1}))]);
    cluster.run(MINUTE);
    cluster.change(vec![web(json!({"instances": 2}))], |deploy| deploy.force = true);
    cluster.run(500);
    let advice =
        waits(&cluster, "/web").into_iter().find_map(|wait| wait.advice).expect("advice").to_string();
    assert!(advice.starts_with("fix the app"), "{advice}");
}

/// The app is well, and nothing in it has to be mended.
#[test]
fn a_host_port_that_another_program_has_names_what_to_do() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.failing.insert(app_id("/web"));
    cluster.unhealthy.insert(app_id("/web"));
    cluster.failure_message = spec::task::port_conflict::taken_text("8080");
    cluster.deploy(vec![web(json!({"healthChecks": check("MESOS_HTTP")}))]);
    cluster.run(MINUTE);
    let advice = advice(&cluster).expect("advice");
    assert!(advice.starts_with("stop the process that holds the host port"), "{advice}");

    // A master on this machine has it, as with `clusterctl dev`.
    let master = state::testing::master_fixture::entry(1, "m1");
    cluster.state.masters.insert(master.id, master.into());
    let wait = waits(&cluster, "/web").remove(0);
    assert!(wait.reason.to_string().contains("8080 is the port of its REST API"), "{wait:?}");
    assert!(wait.advice.as_ref().expect("advice").to_string().starts_with("request another host port"));
}

/// No program has run that could lack a port.
#[test]
fn an_image_that_cannot_be_pulled_comes_with_what_its_registry_wants() {
    let no_dns =
        "Get \"https://registry-1.docker.io/v2/\": dial tcp: lookup registry-1.docker.io: no such host";
    for (cause, expected) in [
        ("manifest unknown", "correct the name of the image, or push it"),
        (no_dns, "let the machines reach the registry"),
        (
            "unauthorized: authentication required",
            "correct the name of the image, or give the cluster a login",
        ),
        (
            "toomanyrequests: You have reached your pull rate limit",
            "wait until the registry takes pulls again",
        ),
    ] {
        let mut cluster = TestCluster::new(2, 1);
        cluster.failing.insert(app_id("/web"));
        cluster.unhealthy.insert(app_id("/web"));
        cluster.failure_message = format!("cannot pull image web:2: {cause}");
        cluster.deploy(vec![web(json!({"healthChecks": check("MESOS_HTTP")}))]);
        cluster.run(MINUTE);
        let advice = advice(&cluster).expect("advice");
        assert!(advice.starts_with(expected), "{advice}");
    }
}

/// Each try takes up to a minute, and the pauses between them are short.
#[test]
fn a_pull_that_is_tried_again_keeps_the_reason_and_the_advice() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.failing.insert(app_id("/web"));
    cluster.failure_message = "cannot pull image web:2: dial tcp: i/o timeout".to_owned();
    cluster.deploy(vec![web(json!({"instances": 1}))]);
    cluster.run(MINUTE);
    cluster.hanging.insert(app_id("/web"));
    cluster.run(MINUTE);
    let task = cluster.state.tasks_of(&app_id("/web")).next().expect("a task").clone();
    for (progress, is_kept) in [("pulling image web:2", true), ("pulling image web:2: 1 of 3 layers", false)]
    {
        let report = cluster.report_of(&task, TaskState::Staging, true);
        let reports = vec![TaskReport { message: progress.to_owned(), ..report }];
        cluster.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
        let wait = waits(&cluster, "/web").remove(0);
        assert_eq!(wait.reason.to_string().ends_with(&cluster.failure_message), is_kept, "{wait:?}");
        let has_advice =
            wait.advice.is_some_and(|advice| advice.to_string().starts_with("let the machines reach"));
        assert_eq!(has_advice, is_kept, "{progress}");
    }
}

/// In Docker each container has all ports for itself.
#[test]
fn an_image_that_listens_on_a_port_of_the_machine_is_told_how_it_gets_its_own() {
    let docker = json!({"image": "x", "forcePullImage": false, "privileged": false});
    let container = json!({"type": "DOCKER", "docker": docker, "volumes": []});
    let ports = json!([{"name": "default", "port": 0, "protocol": "tcp"}]);
    for (cmd, is_told) in [("serve", true), ("serve $PORT0", false)] {
        let mut cluster = TestCluster::with_docker(2, 1);
        cluster.failing.insert(app_id("/web"));
        cluster.unhealthy.insert(app_id("/web"));
        let checks = check("MESOS_HTTP");
        let fields =
            json!({"cmd": cmd, "container": container, "portDefinitions": ports, "healthChecks": checks});
        cluster.deploy(vec![web(fields)]);
        cluster.run(MINUTE);
        let advice = advice(&cluster).expect("advice");
        assert!(advice.starts_with("fix the app"), "{advice}");
        assert_eq!(advice.contains("give it `networks` and `portMappings`"), is_told, "{advice}");
    }
}

/// Returns why an app waits whose tasks have all ended in this way.
fn wait_after(state: TaskState, exit: Option<TaskExit>) -> Wait {
    let mut cluster = TestCluster::new(2, 1);
    cluster.hanging.insert(app_id("/web"));
    cluster.deploy(vec![web(json!({}))]);
    cluster.run(500);
    let tasks: Vec<_> = cluster.state.tasks.values().cloned().collect();
    for task in tasks {
        let reports = vec![TaskReport { exit, ..cluster.report_of(&task, state, true) }];
        cluster.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
    }
    cluster.run(100);
    waits(&cluster, "/web").remove(0)
}

/// A full disk, for example. The app is well.
#[test]
fn tasks_that_their_machines_did_not_start_are_no_fault_of_the_app() {
    let wait = wait_after(TaskState::Dropped, None);
    assert_eq!(wait.cause, WaitCause::LaunchDelay, "{wait:?}");
    assert!(wait.advice.as_ref().expect("advice").to_string().starts_with("fix the machines"));
}

#[test]
fn an_app_whose_command_is_meant_to_end_is_to_be_a_job() {
    let advice = wait_after(TaskState::Finished, None).advice.as_ref().expect("advice").to_string();
    assert!(advice.contains("run it as a job instead: `clusterctl run -- COMMAND`"), "{advice}");
}

#[test]
fn an_app_whose_tasks_use_up_their_memory_is_to_get_more() {
    let exit = TaskExit { code: Some(137), out_of_memory: true };
    let advice = wait_after(TaskState::Failed, Some(exit)).advice.as_ref().expect("advice").to_string();
    assert!(
        advice.starts_with("raise `mem`, which is 32 MiB now, or reduce the app's memory use"),
        "{advice}"
    );
}

/// The image may have been pushed meanwhile.
#[test]
fn tasks_that_start_again_after_failures_need_no_person() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.failing.insert(app_id("/web"));
    // It fails before it is healthy, so its deployment goes on waiting.
    cluster.unhealthy.insert(app_id("/web"));
    cluster.deploy(vec![web(json!({"healthChecks": check("MESOS_HTTP")}))]);
    cluster.run(MINUTE);
    assert!(advice(&cluster).expect("advice").starts_with("fix the app"));
    cluster.failing.clear();
    cluster.hanging.insert(app_id("/web"));
    cluster.run(MINUTE);
    assert_eq!(first(&cluster, "/web").0, WaitCause::Start);
    assert_eq!(advice(&cluster), None);
}

#[test]
fn a_stopped_release_names_the_decision_that_it_waits_for() {
    let (mut cluster, _) = settled(json!({}));
    cluster.failing_commands.insert("exit 1".to_owned());
    cluster.deploy(vec![web(json!({"cmd": "exit 1"}))]);
    cluster.run(MINUTE);
    let id = *cluster.state.deployments.keys().next().unwrap();
    let advice = advice(&cluster).expect("advice");
    assert!(
        advice.starts_with("deploy a corrected definition; ")
            && advice.contains(&format!("deployments cancel {id}"))
            && advice.contains(&format!("deployments retry {id}")),
        "{advice}"
    );
}
