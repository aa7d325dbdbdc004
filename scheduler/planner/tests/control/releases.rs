//! Tests of releases: new tasks that fail early stop the deployment and not the app, canaries, and what is left of
//! an upgrade that was interrupted.

use diagnosis::waits::{Wait, WaitCause, app_waits, deployment_waits};
use gantry_planner::control::app_view::ClockJump;
use serde_json::{Value, json};
use spec::wire::TaskExit;
use state::agent_condition::{AgentCondition, AgentConditions};
use state::testing::fixture::{app, app_id};

use super::*;
use crate::convergence::{MINUTE, check, extremes, settled, started, strategy, web};

const BAD: &str = "echo cannot reach db; exit 1";

/// Returns a definition of `/web` with another command and these options of `upgradeStrategy`.
fn release(command: &str, options: Value) -> App {
    let mut upgrade = strategy(1.0, 1.0);
    upgrade.as_object_mut().unwrap().extend(options.as_object().unwrap().clone());
    web(json!({"cmd": command, "upgradeStrategy": upgrade}))
}

/// Returns a settled cluster that has begun a release whose tasks fail.
fn bad_release(options: Value) -> (TestCluster, AppId, Vec<TaskId>) {
    let (mut cluster, id) = settled(json!({}));
    let before = cluster.ids(&id);
    cluster.failing_commands.insert(BAD.to_owned());
    cluster.deploy(vec![release(BAD, options)]);
    (cluster, id, before)
}

pub(super) fn waits(cluster: &TestCluster) -> Vec<Wait> {
    let reports = cluster.memory.queue_reports();
    let deployments = cluster.state.deployments.values();
    deployments.flat_map(|one| deployment_waits(&cluster.state, one, &reports, cluster.now)).collect()
}

pub(super) fn commands(cluster: &TestCluster, app: &AppId) -> Vec<String> {
    cluster.state.tasks_of(app).filter_map(|task| task.app.cmd.clone()).collect()
}

#[test]
fn a_bad_release_keeps_the_old_tasks_and_says_why() {
    let (mut cluster, id, before) = bad_release(json!({}));
    cluster.run(10 * MINUTE);
    assert_eq!(cluster.ids(&id), before, "every old task, and no new one");
    assert_eq!(extremes(&cluster, &id).0, 4);
    let wait = waits(&cluster).remove(0);
    assert_eq!((wait.cause, wait.needs_decision(), wait.count), (WaitCause::Failure, true, 1));
    assert!(wait.reason.to_string().starts_with("a new task failed on a"), "{}", wait.reason);
    assert_eq!(cluster.state.running_deployments(), 0, "it does not count towards the limit");
    let locked = cluster.deploy(vec![release("sleep 9", json!({}))]);
    assert!(matches!(locked, Outcome::Refused(RefusalReason::Locked(_))), "{locked:?}");
}

/// People look for the failure in the tasks of the app that is said to have it.
#[test]
fn an_app_whose_deployment_another_one_has_stopped_names_that_one() {
    let (mut cluster, _) = settled(json!({}));
    let other = app_id("/other");
    cluster.failing_commands.insert(BAD.to_owned());
    cluster.deploy(vec![release(BAD, json!({})), app("/other", json!({}))]);
    cluster.run(10 * MINUTE);
    let entry = cluster.state.app(&other).unwrap();
    let wait = app_waits(&cluster.state, entry, &cluster.memory.queue_reports(), cluster.now).remove(0);
    assert_eq!((&wait.app, wait.cause), (&other, WaitCause::Failure));
    assert!(
        wait.reason.to_string().starts_with("its deployment is stopped, since /web has failed: "),
        "{wait:?}"
    );
    let advice = wait.advice.as_ref().expect("advice").to_string();
    assert!(advice.contains("` rolls back and removes the apps that were new, `"), "{advice}");
}

/// With this strategy all old tasks are ended before the first new one starts.
#[test]
fn a_stopped_release_gets_back_the_old_tasks_that_it_has_replaced() {
    for (healthy, over) in [(0.0, 0.0), (0.5, 0.0), (1.0, 0.0)] {
        let (mut cluster, id, _) = bad_release(strategy(healthy, over));
        cluster.run(10 * MINUTE);
        assert_eq!(commands(&cluster, &id), ["sleep 1"; 4], "{healthy}/{over}");
        assert!(cluster.state.tasks_of(&id).all(|task| task.is_healthy()));
        assert_eq!(waits(&cluster)[0].cause, WaitCause::Failure);
        // A task that ends while the release is stopped is replaced by one of its kind.
        let tasks = vec![cluster.ids(&id)[0].clone()];
        cluster.apply(vec![Command::KillTasks { tasks, wipe: false, reason: KillReason::Requested }]);
        cluster.run(MINUTE);
        assert_eq!(commands(&cluster, &id), ["sleep 1"; 4], "{healthy}/{over}");
    }
}

#[test]
fn a_failed_release_that_asks_for_fewer_tasks_leaves_all_old_ones() {
    for (instances, options) in [(2, json!({})), (3, json!({"canary": 1}))] {
        let (mut cluster, id) = settled(json!({}));
        let before = cluster.ids(&id);
        cluster.failing_commands.insert(BAD.to_owned());
        cluster.deploy(vec![App { instances, ..release(BAD, options) }]);
        cluster.run(10 * MINUTE);
        assert_eq!(waits(&cluster)[0].cause, WaitCause::Failure);
        assert_eq!((cluster.ids(&id), extremes(&cluster, &id)), (before, (4, 5)), "{instances}");
        // The surplus ends when new ones have served.
        cluster.failing_commands.clear();
        let deployment = cluster.state.deployments.keys().next().copied().unwrap();
        cluster.apply(vec![Command::RetryDeployment { id: deployment }]);
        cluster.run(MINUTE);
        cluster.apply(vec![Command::PromoteCanaries { app: id.clone() }]);
        cluster.assert_settles_within(MINUTE, &id, instances as usize);
    }
}

/// Otherwise the release would wait for ever. Old tasks do not end for new ones that are too large for every agent.
#[test]
fn surplus_tasks_end_first_if_new_ones_find_no_room_beside_them() {
    for (cpus, has_resources) in [(1.5, true), (8.0, false)] {
        let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
        cluster.deploy(vec![web(json!({"cpus": 1}))]);
        cluster.assert_settles_within(MINUTE, &id, 4);
        cluster.deploy(vec![web(json!({"cpus": cpus, "instances": 2}))]);
        cluster.run(5 * MINUTE);
        if has_resources {
            cluster.assert_settled(&id, 2);
        }
        assert_eq!(extremes(&cluster, &id).0, if has_resources { 2 } else { 4 }, "{cpus}");
    }
}

/// After an election the leader hears from one agent after the other.
#[test]
fn surplus_tasks_stay_while_an_agent_is_away_that_may_have_room() {
    let (mut cluster, id) = (TestCluster::new(2, 1), app_id("/web"));
    cluster.deploy(vec![web(json!({"cpus": 2}))]);
    cluster.assert_settles_within(MINUTE, &id, 4);
    let before = cluster.ids(&id);
    cluster.apply(vec![Command::RegisterAgent { id: None, info: info("a2", "") }]);
    let agent = cluster.state.agents.keys().next_back().unwrap().clone();
    let disconnected = AgentCondition { is_disconnected: true, ..AgentCondition::default() };
    cluster.memory.set_conditions(&Arc::new(AgentConditions::from([(agent, Arc::new(disconnected))])));
    cluster.deploy(vec![App { instances: 2, ..release("sleep 2", json!({})) }]);
    cluster.run(MINUTE);
    assert_eq!(cluster.ids(&id), before);
    cluster.memory.set_conditions(&Arc::default());
    cluster.assert_settles_within(MINUTE, &id, 2);
}

/// The new task that was started beside the old ones goes on, and may stay for days.
#[test]
fn a_release_that_another_app_has_stopped_has_no_more_tasks_than_its_strategy_allows() {
    let (mut cluster, id) = settled(json!({}));
    cluster.deploy(vec![app("/other", json!({}))]);
    cluster.run(MINUTE);
    cluster.failing_commands.insert(BAD.to_owned());
    let smaller = App { instances: 2, ..release("sleep 2", json!({})) };
    cluster.deploy(vec![smaller, app("/other", json!({"cmd": BAD}))]);
    cluster.run(MINUTE);
    assert_eq!(waits(&cluster)[0].cause, WaitCause::Failure);
    assert_eq!(extremes(&cluster, &id), (4, 5));
    let mut left = commands(&cluster, &id);
    left.sort();
    assert_eq!(left, ["sleep 1", "sleep 1", "sleep 1", "sleep 2"]);
}

#[test]
fn a_stopped_release_goes_on_when_it_is_retried() {
    let (mut cluster, id, before) = bad_release(json!({}));
    cluster.run(MINUTE);
    cluster.failing_commands.clear();
    let deployment = cluster.state.deployments.keys().next().copied().unwrap();
    let retry = Command::RetryDeployment { id: deployment };
    assert_eq!(cluster.apply(vec![retry.clone()]), [Outcome::Done]);
    assert_eq!(cluster.apply(vec![retry]), [Outcome::Refused(RefusalReason::NotStopped(deployment))]);
    cluster.assert_settles_within(MINUTE, &id, 4);
    assert!(cluster.ids(&id).iter().all(|task| !before.contains(task)));
}

#[test]
fn a_release_that_reverts_itself_restarts_no_old_task() {
    let (mut cluster, id, before) = bad_release(json!({"autoRevert": true}));
    let is_stopped = |cluster: &TestCluster| cluster.state.deployments.values().all(|one| one.is_stopped());
    (0..100).for_each(|_| cluster.rounds(usize::from(!is_stopped(&cluster))));
    let wait = waits(&cluster).remove(0);
    assert_eq!((wait.cause, wait.needs_decision(), wait.advice), (WaitCause::Failure, false, None));
    cluster.assert_settles_within(MINUTE, &id, 4);
    assert_eq!(cluster.ids(&id), before);
    let app = &cluster.state.apps[&id].app;
    assert_eq!((app.cmd.as_deref(), app.upgrade_strategy.release.auto_revert), (Some("sleep 1"), None));
}

/// Another app has got the external volume that the old definition names.
#[test]
fn a_revert_that_is_refused_says_why_and_is_made_when_nothing_prevents_it() {
    let with_volume = |path: &str| {
        let external = json!({"name": "data", "provider": "dvdi", "options": {"dvdi/driver": "rexray"}});
        let volume = json!({"containerPath": "/data", "mode": "RW", "external": external});
        let docker = json!({"image": "x", "forcePullImage": false, "privileged": false});
        app(path, json!({"container": {"type": "DOCKER", "docker": docker, "volumes": [volume]}}))
    };
    let (mut cluster, id, other) = (TestCluster::with_docker(3, 1), app_id("/web"), app_id("/other"));
    cluster.failing_commands.insert(BAD.to_owned());
    cluster.deploy(vec![with_volume("/web")]);
    cluster.run(MINUTE);
    let before = cluster.ids(&id);
    cluster.deploy(vec![release(BAD, json!({"autoRevert": true}))]);
    cluster.deploy(vec![with_volume("/other")]);
    cluster.run(MINUTE);
    assert_eq!((cluster.ids(&id), cluster.count(&other)), (before.clone(), (1, 1)));
    let entry = cluster.state.app(&id).unwrap();
    let of_app = app_waits(&cluster.state, entry, &cluster.memory.queue_reports(), cluster.now).remove(0);
    let why = "the app is not rolled back automatically: \
        Volume name 'data' in /web conflicts with volume(s) of same name in app(s): /other";
    for wait in [of_app, waits(&cluster).remove(0)] {
        assert!(wait.needs_decision() && wait.reason.to_string().ends_with(why), "{wait:?}");
        assert!(
            wait.advice.is_some_and(|advice| advice.to_string().contains("remove what blocks the rollback"))
        );
    }
    cluster.change(Vec::new(), |deploy| deploy.remove = vec![other]);
    cluster.assert_settles_within(MINUTE, &id, 1);
    assert_eq!(cluster.ids(&id), before);
}

/// A database is away, for example, and the new definition is not to blame.
#[test]
fn an_app_goes_back_by_itself_only_when_the_definition_before_works() {
    let (mut cluster, id) = settled(json!({}));
    // It has worked for longer than a day.
    cluster.run(25 * 60 * MINUTE);
    cluster.failing_commands.extend(["sleep 1", BAD].map(str::to_owned));
    cluster.deploy(vec![release(BAD, json!({"autoRevert": true}))]);
    cluster.run(MINUTE);
    let why = "; the app is not rolled back automatically: tasks of the definition before fail, too: the task has ended";
    let wait = waits(&cluster).remove(0);
    assert!(wait.needs_decision() && wait.reason.to_string().ends_with(why), "{wait:?}");
    cluster.failing_commands.remove("sleep 1");
    cluster.assert_settles_within(10 * MINUTE, &id, 4);
    assert_eq!(commands(&cluster, &id), ["sleep 1"; 4]);
}

/// The definition that a revert restores may fail too, for example when a database is away.
#[test]
fn a_revert_does_not_revert_itself() {
    let (mut cluster, id) = settled(json!({"upgradeStrategy": {"minimumHealthCapacity": 0,
        "maximumOverCapacity": 0, "autoRevert": true}}));
    cluster.deploy(vec![release("sleep 2", strategy(0.0, 0.0))]);
    cluster.run(1_000);
    let deployment = cluster.state.deployments.keys().next().copied().unwrap();
    let by = DeploymentId(Uuid::from_u128(1 << 100));
    cluster.apply(vec![Command::RevertDeployment { id: deployment, deployment: by }]);
    cluster.failing.insert(id.clone());
    cluster.run(MINUTE);
    assert!(cluster.state.deployments.keys().eq([&by]), "{:?}", cluster.state.deployments);
}

#[test]
fn tasks_that_others_have_ended_are_no_failure_of_the_release() {
    let (mut cluster, id) = settled(json!({}));
    cluster.deploy(vec![release("sleep 2", json!({"minHealthySeconds": 30}))]);
    cluster.run(1_000);
    let new: Vec<_> = cluster.state.tasks_of(&id).filter(|task| task.watched_since.is_some()).collect();
    let (killed, lost) = (new[0].id.clone(), new[1].agent.clone());
    cluster.apply(vec![Command::KillTasks {
        tasks: vec![killed],
        wipe: false,
        reason: KillReason::Requested,
    }]);
    cluster.run(1_000);
    cluster.lose(&lost);
    cluster.assert_settles_within(2 * MINUTE, &id, 4);
}

#[test]
fn a_release_that_fails_its_health_checks_is_stopped() {
    let checked = |command: &str| web(json!({"cmd": command, "healthChecks": check("MESOS_HTTP")}));
    let (mut cluster, id) = settled(json!({"healthChecks": check("MESOS_HTTP")}));
    cluster.deploy(vec![checked("sleep 2")]);
    cluster.round();
    cluster.unhealthy.insert(id.clone());
    cluster.rounds(10);
    cluster.unhealthy.clear();
    cluster.run(MINUTE);
    let failure = cluster.state.deployments.values().next().unwrap().failure.clone().unwrap();
    assert!(failure.message.contains("health check failed"), "{failure:?}");
}

/// Otherwise tasks that live a little longer than they are watched replace all good ones.
#[test]
fn a_new_task_that_fails_after_its_watch_stops_the_release() {
    for auto_revert in [false, true] {
        let (mut cluster, id) = settled(json!({}));
        let options = json!({"maximumOverCapacity": 0.25, "autoRevert": auto_revert});
        cluster.deploy(vec![release("sleep 2", options)]);
        cluster.run(8_000);
        let current = cluster.state.apps[&id].app.clone();
        let is_trusted = |task: &&Arc<Task>| !task.is_outdated(&current) && task.watched_since.is_none();
        let task = cluster.state.tasks_of(&id).find(is_trusted).expect("a task after its watch").clone();
        let exit = Some(TaskExit { code: Some(1), out_of_memory: false });
        let reports = vec![TaskReport { exit, ..cluster.report_of(&task, TaskState::Failed, true) }];
        cluster.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
        cluster.run(MINUTE);
        let entry = &cluster.state.apps[&id];
        let shown: Vec<&TaskId> = entry.failures_of_tasks().map(|failure| &failure.task).collect();
        assert_eq!((entry.failures.len(), shown), (2, vec![&task.id]), "the stop is no failure of a task");
        // A second new task may have started already, and goes on unless the app rolls back.
        let old = commands(&cluster, &id).iter().filter(|command| *command == "sleep 1").count();
        assert!(old >= if auto_revert { 4 } else { 3 }, "{auto_revert}: {old}");
        let Some(deployment) = cluster.state.deployments.keys().next().copied() else {
            assert!(auto_revert, "it waits for a decision");
            continue;
        };
        assert_eq!((auto_revert, waits(&cluster)[0].cause), (false, WaitCause::Failure));
        // The failure before does not stop it again.
        cluster.apply(vec![Command::RetryDeployment { id: deployment }]);
        cluster.assert_settles_within(2 * MINUTE, &id, 4);
        assert_eq!(commands(&cluster, &id), ["sleep 2"; 4]);
    }
}

#[test]
fn new_tasks_that_fail_beside_good_ones_stop_the_release_only_if_they_fail_on_two_agents() {
    for fails_elsewhere in [false, true] {
        let (mut cluster, id) = settled(json!({}));
        cluster.deploy(vec![release("sleep 2", json!({"maximumOverCapacity": 0.25}))]);
        // The first new task has served for long enough, and has replaced an old one. The second one is watched.
        cluster.run(13_000);
        let fail_watched = |cluster: &mut TestCluster| {
            let is_watched = |task: &&Arc<Task>| task.watched_since.is_some();
            let task = cluster.state.tasks_of(&id).find(is_watched).expect("a new task").clone();
            let reports = vec![cluster.report_of(&task, TaskState::Failed, true)];
            cluster.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
            task.agent.clone()
        };
        let agent = fail_watched(&mut cluster);
        if fails_elsewhere {
            cluster.run(2_000);
            assert_ne!(fail_watched(&mut cluster), agent);
        }
        cluster.run(5 * MINUTE);
        assert_eq!(cluster.state.deployments.len(), usize::from(fails_elsewhere));
        if fails_elsewhere {
            assert_eq!(waits(&cluster)[0].cause, WaitCause::Failure);
        } else {
            cluster.assert_settled(&id, 4);
            assert_eq!(commands(&cluster, &id), ["sleep 2"; 4]);
        }
    }
}

/// Docker may hang on the machine of the old ones. Then the app would serve nothing for as long.
#[test]
fn new_tasks_that_fail_while_only_old_ones_are_ending_are_replaced_by_new_ones() {
    let (mut cluster, id) = settled(json!({}));
    cluster.ignoring_kills.insert(id.clone());
    cluster.deploy(vec![release("sleep 2", json!({"autoRevert": true}))]);
    cluster.run(MINUTE);
    cluster.failing_commands.insert("sleep 2".to_owned());
    cluster.rounds(1);
    cluster.failing_commands.clear();
    assert_eq!(cluster.count(&id), (4, 0), "all new ones have failed");
    cluster.run(MINUTE);
    assert_eq!((cluster.count(&id), cluster.state.deployments.len()), ((8, 4), 1));
    cluster.ignoring_kills.clear();
    cluster.assert_settles_within(1_000, &id, 4);
    assert_eq!(commands(&cluster, &id), ["sleep 2"; 4]);
}

/// Otherwise tasks that live a little longer than they are watched would leave the app with nothing that works.
#[test]
fn new_tasks_that_fail_during_the_kill_delay_of_old_ones_stop_the_release() {
    let (mut cluster, id) = settled(json!({}));
    cluster.deploy(vec![release("sleep 2", json!({}))]);
    cluster.run(8_000);
    assert!(cluster.state.tasks_of(&id).any(|task| task.kill_delayed));
    cluster.failing_commands.insert("sleep 2".to_owned());
    cluster.run(MINUTE);
    assert_eq!(commands(&cluster, &id), ["sleep 1"; 4]);
    assert_eq!(waits(&cluster)[0].cause, WaitCause::Failure);
}

#[test]
fn tasks_that_a_stopped_release_lacks_start_beside_those_that_are_ending() {
    let (mut cluster, id, _) = bad_release(strategy(0.0, 1.0));
    cluster.ignoring_kills.insert(id.clone());
    cluster.run(MINUTE);
    assert_eq!((cluster.count(&id), waits(&cluster)[0].cause), ((8, 4), WaitCause::Failure));
}

/// One of the new definition would be refused: in the pass that starts it, the deployment is stopped. So would one of the old
/// definition in the pass that reverts the deployment.
#[test]
fn a_task_that_is_missing_when_another_app_stops_the_deployment_starts_from_the_old_definition() {
    for auto_revert in [false, true] {
        let (mut cluster, ids) = (TestCluster::new(1, 1), ["/bad", "/other"].map(app_id));
        let mut upgrade = strategy(1.0, 0.5);
        upgrade["autoRevert"] = json!(auto_revert);
        let both = |command: &str| {
            let bad = app("/bad", json!({"cmd": command, "instances": 2, "upgradeStrategy": upgrade}));
            vec![bad, app("/other", json!({"cmd": command, "upgradeStrategy": strategy(0.0, 0.0)}))]
        };
        cluster.deploy(both("sleep 1"));
        cluster.run(MINUTE);
        cluster.ignoring_kills.extend(ids.clone());
        cluster.deploy(both("sleep 2"));
        cluster.run(MINUTE);
        assert_eq!(ids.each_ref().map(|id| cluster.count(id).0), [3, 1], "old tasks are still ending");
        // They end when the new one fails.
        cluster.ignoring_kills.clear();
        cluster.failing_commands.insert("sleep 2".to_owned());
        cluster.run(MINUTE);
        assert_eq!(cluster.state.deployments.is_empty(), auto_revert);
        for (id, count) in ids.iter().zip([2, 1]) {
            assert_eq!(commands(&cluster, id), vec!["sleep 1"; count], "{id} {auto_revert}");
        }
    }
}

/// As in Marathon: the new tasks count as soon as they run, and are started again and again.
#[test]
fn without_a_watch_a_bad_release_replaces_everything() {
    let (mut cluster, id, before) = bad_release(json!({"minHealthySeconds": 0}));
    cluster.run(MINUTE);
    assert!(cluster.ids(&id).iter().all(|task| !before.contains(task)));
    assert!(cluster.state.deployments.values().all(|deployment| !deployment.is_stopped()));
}

#[test]
fn the_first_tasks_of_an_app_are_not_watched() {
    let mut cluster = TestCluster::new(3, 1);
    cluster.failing_commands.insert(BAD.to_owned());
    cluster.deploy(vec![release(BAD, json!({}))]);
    cluster.run(MINUTE);
    assert!(cluster.state.deployments.values().all(|deployment| !deployment.is_stopped()));
    assert!(cluster.state.tasks.values().all(|task| task.watched_since.is_none()));
    // There is nothing to protect either when the app has never run well.
    cluster.change(vec![release("sleep 2", json!({}))], |deploy| deploy.force = true);
    cluster.assert_settles_within(1_000, &app_id("/web"), 4);
}

/// The definition before the change may never have run, so nothing is started from it meanwhile.
#[test]
fn a_new_app_that_is_changed_by_force_still_waits_for_its_turn() {
    let mut cluster = TestCluster::new(3, 1);
    cluster.hanging.insert(app_id("/db"));
    let both = |command: &str| {
        vec![app("/db", json!({"cmd": command})), web(json!({"cmd": command, "dependencies": ["/db"]}))]
    };
    cluster.deploy(both("sleep 1"));
    cluster.run(1_000);
    cluster.change(both("sleep 2"), |deploy| deploy.force = true);
    cluster.run(1_000);
    let id = app_id("/web");
    assert_eq!(cluster.count(&id), (0, 0));
    cluster.hanging.clear();
    cluster.assert_settles_within(MINUTE, &id, 4);
}

#[test]
fn canaries_run_beside_the_old_tasks_until_they_are_promoted() {
    let (mut cluster, id) = settled(json!({}));
    let before = cluster.ids(&id);
    let promote = || vec![Command::PromoteCanaries { app: app_id("/web") }];
    cluster.deploy(vec![release("sleep 2", json!({"canary": 2}))]);
    cluster.run(2_000);
    assert_eq!(waits(&cluster)[0].cause, WaitCause::Watch);
    let early = RefusalReason::UnprovenCanaries { app: id.clone(), proven: 0, wanted: 2 };
    assert_eq!(cluster.apply(promote()), [Outcome::Refused(early)]);
    cluster.run(10 * MINUTE);
    assert_eq!((cluster.count(&id), extremes(&cluster, &id)), ((6, 6), (6, 6)));
    assert!(before.iter().all(|task| cluster.state.tasks.contains_key(task)));
    let wait = waits(&cluster).remove(0);
    assert_eq!((wait.cause, wait.needs_decision(), wait.count), (WaitCause::Promotion, true, 2));
    for task in cluster.state.tasks_of(&id) {
        let expected = match before.contains(&task.id) {
            true => "outdated until the canaries are promoted",
            false => "the canary runs alongside the old tasks until it is promoted",
        };
        assert_eq!(task_text(&cluster.state, task).as_deref(), Some(expected));
    }
    assert_eq!(cluster.apply(promote()), [Outcome::Done]);
    assert_eq!(cluster.apply(promote()), [Outcome::Refused(RefusalReason::NoCanaries(id.clone()))]);
    cluster.assert_settles_within(MINUTE, &id, 4);
    assert!(cluster.ids(&id).iter().all(|task| !before.contains(task)));
}

#[test]
fn a_canary_that_returns_with_its_machine_does_not_stay_beside_its_replacement() {
    let (mut cluster, id) = settled(json!({}));
    let unreachable = json!({"inactiveAfterSeconds": 20, "expungeAfterSeconds": 600});
    let unreachable_strategy = web(json!({"unreachableStrategy": unreachable})).unreachable_strategy;
    cluster.deploy(vec![App { unreachable_strategy, ..release("v2", json!({"canary": 1})) }]);
    cluster.run(MINUTE);
    let is_canary = |task: &&Arc<Task>| task.app.cmd.as_deref() == Some("v2");
    let canaries = |cluster: &TestCluster| cluster.state.tasks_of(&id).filter(is_canary).count();
    let machine = cluster.state.tasks_of(&id).find(is_canary).unwrap().agent.clone();
    cluster.lose(&machine);
    cluster.run(MINUTE);
    assert_eq!(canaries(&cluster), 2, "the lost one and its replacement");
    cluster.bring_back(&machine);
    cluster.run(MINUTE);
    assert_eq!((canaries(&cluster), cluster.count(&id)), (1, (5, 5)));
}

#[test]
fn canaries_of_a_release_that_was_half_done_leave_no_room_for_more_old_tasks() {
    let (mut cluster, id) = settled(json!({"upgradeStrategy": strategy(1.0, 0.25)}));
    let second = release("v2", json!({"canary": 1, "maximumOverCapacity": 0.25}));
    cluster.deploy(vec![second.clone()]);
    cluster.run(MINUTE);
    cluster.apply(vec![Command::PromoteCanaries { app: id.clone() }]);
    let is_half_done = (0..1000).any(|_| {
        cluster.run(100);
        commands(&cluster, &id).iter().filter(|command| *command == "v2").count() == 3
    });
    assert!(is_half_done);
    cluster.change(vec![App { instances: 3, ..second }], |deploy| deploy.force = true);
    assert!(cluster.state.deployment_of(&id).unwrap().has_canaries(&id));
    cluster.run(MINUTE);
    assert_eq!(cluster.count(&id), (5, 5), "three new tasks, and only two old ones");
    assert_eq!(cluster.apply(vec![Command::PromoteCanaries { app: id.clone() }]), [Outcome::Done]);
    cluster.assert_settles_within(MINUTE, &id, 3);
}

#[test]
fn a_surplus_canary_takes_room_until_it_has_ended() {
    let (mut cluster, id) = (TestCluster::new(8, 1), app_id("/web"));
    cluster.deploy(vec![web(json!({}))]);
    cluster.run(MINUTE);
    let unreachable = json!({"inactiveAfterSeconds": 20, "expungeAfterSeconds": 600});
    let unreachable_strategy = web(json!({"unreachableStrategy": unreachable})).unreachable_strategy;
    let canary = release("v2", json!({"canary": 1, "maximumOverCapacity": 0.25}));
    cluster.deploy(vec![App { unreachable_strategy, ..canary }]);
    cluster.run(MINUTE);
    let is_canary = |task: &&Arc<Task>| task.app.cmd.as_deref() == Some("v2");
    let machine = cluster.state.tasks_of(&id).find(is_canary).unwrap().agent.clone();
    cluster.lose(&machine);
    cluster.run(MINUTE);
    cluster.ignoring_kills.insert(id.clone());
    cluster.bring_back(&machine);
    cluster.rounds(10);

    let old = cluster.state.tasks_of(&id).find(|task| !is_canary(task)).unwrap().clone();
    let reports = vec![cluster.report_of(&old, TaskState::Failed, false)];
    cluster.apply(vec![Command::Report { agent: old.agent.clone(), complete: false, reports }]);
    cluster.run(MINUTE);
    assert_eq!((started(&cluster), cluster.count(&id).0), (0, 5), "three old tasks and two canaries");
    cluster.ignoring_kills.clear();
    cluster.run(MINUTE);
    assert_eq!((started(&cluster), cluster.count(&id)), (1, (5, 5)));
}

#[test]
fn a_superseded_canary_stops_whatever_its_age_and_the_kill_selection() {
    let cases =
        [1, 3].into_iter().flat_map(|instances| ["YOUNGEST_FIRST", "OLDEST_FIRST"].map(|it| (instances, it)));
    // The stable tasks are older than the canary, younger, or still being replaced.
    for ((instances, selection), replaced) in
        cases.flat_map(|case| [None, Some(MINUTE), Some(0)].map(|it| (case, it)))
    {
        let (mut cluster, id) = (TestCluster::new(3, 1), app_id("/web"));
        let version = |command: &str| {
            let fields = json!({"instances": instances, "killSelection": selection});
            App {
                cmd: Some(command.to_owned()),
                upgrade_strategy: release("", json!({"canary": 1})).upgrade_strategy,
                ..web(fields)
            }
        };
        cluster.deploy(vec![version("v1")]);
        cluster.run(MINUTE);
        let stable = cluster.ids(&id);
        cluster.deploy(vec![version("v2")]);
        cluster.run(MINUTE);
        if let Some(millis) = replaced {
            cluster.apply(vec![Command::KillTasks {
                tasks: stable,
                wipe: false,
                reason: KillReason::Requested,
            }]);
            if millis > 0 {
                cluster.run(millis);
            }
        }
        cluster.change(vec![version("v3")], |deploy| deploy.force = true);
        cluster.run(10 * MINUTE);
        let mut serving = commands(&cluster, &id);
        serving.sort();
        assert_eq!(serving, [vec!["v1"; instances], vec!["v3"]].concat(), "{selection} {replaced:?}");
    }
}

#[test]
fn a_superseded_canary_serves_until_the_missing_stable_task_does() {
    let (mut cluster, id) = (TestCluster::new(3, 1), app_id("/web"));
    let version = |command: &str| App { instances: 2, ..release(command, json!({"canary": 1})) };
    cluster.deploy(vec![version("v1")]);
    cluster.run(MINUTE);
    let stable = cluster.ids(&id);
    cluster.deploy(vec![version("v2")]);
    cluster.run(MINUTE);

    let lost = cluster.state.tasks[&stable[0]].clone();
    let reports = vec![cluster.report_of(&lost, TaskState::Failed, false)];
    cluster.apply(vec![Command::Report { agent: lost.agent.clone(), complete: false, reports }]);
    cluster.change(vec![version("v3")], |deploy| deploy.force = true);
    for _ in 0..100 {
        cluster.run(500);
        let serving = cluster.state.tasks_of(&id).filter(|task| task.is_serving());
        let old = serving.filter(|task| task.app.cmd.as_deref() != Some("v3")).count();
        assert!(old >= 2, "{:?}", commands(&cluster, &id));
    }

    let mut running = commands(&cluster, &id);
    running.sort();
    assert_eq!(running, ["v1", "v1", "v3"]);
}

#[test]
fn canaries_are_promoted_by_themselves_when_their_time_has_come() {
    let (mut cluster, id) = settled(json!({}));
    cluster.deploy(vec![release("sleep 2", json!({"canary": 1, "canarySeconds": 600}))]);
    cluster.run(9 * MINUTE);
    assert_eq!((cluster.count(&id), waits(&cluster)[0].needs_decision()), ((5, 5), false));
    assert_eq!(waits(&cluster)[0].reason.to_string(), "1 canary is ready for promotion");
    cluster.assert_settles_within(2 * MINUTE, &id, 4);
}

#[test]
fn a_jump_of_the_clock_promotes_no_canary() {
    let (mut cluster, id) = settled(json!({}));
    cluster.deploy(vec![release("sleep 2", json!({"canary": 1, "canarySeconds": 600}))]);
    cluster.run(MINUTE);
    let millis = 60 * MINUTE;
    cluster.now = cluster.now.plus_millis(millis);
    cluster.memory.clock_jumps.add(ClockJump { to: cluster.now, millis });
    cluster.run(8 * MINUTE);
    assert_eq!(cluster.count(&id), (5, 5));
    cluster.assert_settles_within(2 * MINUTE, &id, 4);
}

#[test]
fn a_canary_that_fails_stops_the_release_however_long_it_has_run() {
    let (mut cluster, id) = settled(json!({}));
    let before = cluster.ids(&id);
    cluster.deploy(vec![release("sleep 2", json!({"canary": 1}))]);
    cluster.run(10 * MINUTE);
    cluster.failing_commands.insert("sleep 2".to_owned());
    let canary = cluster.state.tasks_of(&id).find(|task| !before.contains(&task.id)).cloned().unwrap();
    let failed = cluster.report_of(&canary, TaskState::Failed, false);
    cluster.apply(vec![Command::Report {
        agent: canary.agent.clone(),
        complete: false,
        reports: vec![failed],
    }]);
    cluster.run(MINUTE);
    assert_eq!((cluster.ids(&id), waits(&cluster)[0].cause), (before, WaitCause::Failure));
}

/// The forced change cancels an upgrade that has replaced only some tasks. Marathon leaves the others on the old version.
#[test]
fn a_forced_change_in_the_middle_of_an_upgrade_leaves_no_outdated_task() {
    for instances in [3, 4, 6] {
        let one_by_one = |command: &str, instances: u32| {
            web(json!({"cmd": command, "instances": instances, "upgradeStrategy": strategy(1.0, 0.0)}))
        };
        let (mut cluster, id) = settled(json!({"upgradeStrategy": strategy(1.0, 0.0)}));
        cluster.deploy(vec![one_by_one("sleep 2", 4)]);
        cluster.run(8_000);
        let mixed: BTreeSet<_> = commands(&cluster, &id).into_iter().collect();
        assert_eq!(mixed.len(), 2, "some tasks are replaced");
        // A forced change of nothing lets the upgrade go on.
        cluster.change(vec![one_by_one("sleep 2", instances)], |deploy| deploy.force = true);
        cluster.assert_settles_within(5 * MINUTE, &id, instances as usize);
        assert!(commands(&cluster, &id).iter().all(|command| command == "sleep 2"));
    }
}

/// It may depend on what the change corrects.
#[test]
fn an_app_of_a_cancelled_deployment_keeps_its_old_tasks_until_the_forced_change_has_ended() {
    for has_new_leader in [false, true] {
        let (mut cluster, id) = settled(json!({}));
        let db = |command: &str| vec![app("/db", json!({"cmd": command}))];
        cluster.deploy(db("sleep 1"));
        cluster.run(MINUTE);
        cluster.hanging.insert(app_id("/db"));
        let depending = web(json!({"cmd": "sleep 2", "dependencies": ["/db"]}));
        cluster.deploy([db("sleep 2"), vec![depending]].concat());
        cluster.run(1_000);
        cluster.change(db("sleep 3"), |deploy| deploy.force = true);
        let forced = cluster.state.deployment_of(&app_id("/db")).expect("it was accepted").id;
        // A task that ends meanwhile is replaced by one of its kind.
        let tasks = vec![cluster.ids(&id)[0].clone()];
        cluster.apply(vec![Command::KillTasks { tasks, wipe: false, reason: KillReason::Requested }]);
        cluster.run(MINUTE);
        assert_eq!(commands(&cluster, &id), ["sleep 1"; 4]);
        let entry = cluster.state.app(&id).unwrap();
        let wait = app_waits(&cluster.state, entry, &cluster.memory.queue_reports(), cluster.now).remove(0);
        let reason = format!("outdated: waiting for deployment {forced}, which changes /db first");
        assert_eq!((wait.cause, wait.count, &wait.reason.to_string()), (WaitCause::Outdated, 4, &reason));
        assert!(waits(&cluster).iter().any(|wait| wait.app == id && wait.reason.to_string() == reason));
        if has_new_leader {
            cluster.change_leader();
        }
        cluster.hanging.clear();
        cluster.assert_settles_within(2 * MINUTE, &id, 4);
        assert_eq!(commands(&cluster, &id), ["sleep 2"; 4]);
    }
}

/// Otherwise each would wait for the other.
#[test]
fn new_tasks_of_a_cancelled_deployment_make_room_for_the_forced_change() {
    let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
    // The agent has four cores. The upgrade of the first app takes the last one, which that of the second app needs.
    let both = |command: &str| {
        let first = app("/first", json!({"cmd": command, "cpus": 1, "instances": 2}));
        vec![first, app("/web", json!({"cmd": command, "cpus": 1, "dependencies": ["/first"]}))]
    };
    cluster.deploy(both("sleep 1"));
    cluster.run(MINUTE);
    cluster.hanging.insert(app_id("/first"));
    cluster.deploy(both("sleep 2"));
    cluster.run(1_000);
    assert_eq!(cluster.count(&app_id("/first")).0, 3);
    cluster.change(both("sleep 3").split_off(1), |deploy| deploy.force = true);
    cluster.run(MINUTE);
    assert_eq!((commands(&cluster, &id), cluster.count(&id)), (vec!["sleep 3".to_owned()], (1, 1)));
    cluster.hanging.clear();
    cluster.assert_settles_within(2 * MINUTE, &app_id("/first"), 2);
}

#[test]
fn the_same_definition_again_finishes_an_upgrade_that_was_cancelled() {
    let (mut cluster, id) = settled(json!({"upgradeStrategy": strategy(1.0, 0.0)}));
    let changed = web(json!({"cmd": "sleep 2", "upgradeStrategy": strategy(1.0, 0.0)}));
    cluster.deploy(vec![changed.clone()]);
    cluster.run(8_000);
    let deployment = cluster.state.deployments.keys().next().copied().unwrap();
    cluster.apply(vec![Command::CancelDeployment { id: deployment }]);
    cluster.run(MINUTE);
    assert!(commands(&cluster, &id).contains(&"sleep 1".to_owned()), "a person has stopped it");
    cluster.deploy(vec![changed.clone()]);
    cluster.assert_settles_within(5 * MINUTE, &id, 4);
    cluster.deploy(vec![changed]);
    assert!(cluster.state.deployments.is_empty(), "nothing is left to do");
}

/// What was wrong may be mended, such as an image that was built again.
#[test]
fn the_same_definition_again_does_not_stop_for_failures_before_it() {
    let (mut cluster, id, before) = bad_release(json!({}));
    cluster.run(MINUTE);
    let deployment = cluster.state.deployments.keys().next().copied().unwrap();
    cluster.apply(vec![Command::CancelDeployment { id: deployment }]);
    // The next task of the instance starts with the new definition.
    let tasks = vec![before[0].clone()];
    cluster.apply(vec![Command::KillTasks { tasks, wipe: false, reason: KillReason::Requested }]);
    cluster.run(20 * MINUTE);
    assert!(cluster.state.apps[&id].delay.is_some_and(|delay| delay.millis > MINUTE));
    cluster.failing_commands.clear();
    cluster.deploy(vec![release(BAD, json!({}))]);
    cluster.assert_settles_within(MINUTE, &id, 4);
    assert_eq!(commands(&cluster, &id), [BAD; 4]);
}

/// Tasks that a cancelled deployment has not replaced yet already run the right definition. Marathon restarts them.
#[test]
fn a_revert_keeps_the_tasks_that_run_what_it_goes_back_to() {
    let restart = |cluster: &mut TestCluster| {
        cluster.change(vec![], |deploy| deploy.restart = vec![app_id("/web")]);
    };
    let upgrade = |cluster: &mut TestCluster| {
        cluster.deploy(vec![web(json!({"cmd": "sleep 2", "upgradeStrategy": strategy(1.0, 0.0)}))]);
    };
    for change in [&restart as &dyn Fn(&mut TestCluster), &upgrade] {
        let (mut cluster, id) = settled(json!({"upgradeStrategy": strategy(1.0, 0.0)}));
        change(&mut cluster);
        cluster.run(8_000);
        let old: Vec<_> = cluster
            .state
            .tasks_of(&id)
            .filter(|task| task.is_outdated(&cluster.state.apps[&id].app))
            .collect();
        let old: Vec<_> =
            old.into_iter().filter(|task| task.goal == Goal::Running).map(|task| task.id.clone()).collect();
        assert_eq!(old.len(), 3);
        let deployment = cluster.state.deployments.keys().next().copied().unwrap();
        let by = DeploymentId(Uuid::from_u128(1 << 100));
        cluster.apply(vec![Command::RevertDeployment { id: deployment, deployment: by }]);
        cluster.assert_settles_within(MINUTE, &id, 4);
        assert!(old.iter().all(|task| cluster.ids(&id).contains(task)) && started(&cluster) <= 1);
    }
}

#[test]
fn a_deployment_says_what_it_waits_for() {
    let (mut cluster, id) = settled(json!({}));
    cluster.hanging.insert(id.clone());
    cluster.deploy(vec![release("sleep 2", json!({}))]);
    cluster.run(1_000);
    let wait = waits(&cluster).remove(0);
    assert_eq!((wait.cause, wait.count, wait.tasks.len()), (WaitCause::Start, 4, 4));
    cluster.hanging.clear();
    cluster.run(1_000);
    let wait = waits(&cluster).remove(0);
    assert_eq!((wait.cause, wait.until.is_some()), (WaitCause::Watch, true));
    cluster.ignoring_kills.insert(id);
    cluster.run(MINUTE);
    assert_eq!(waits(&cluster)[0].cause, WaitCause::End);
    cluster.ignoring_kills.clear();
    cluster.run(1_000);
    assert!(waits(&cluster).is_empty());
}
