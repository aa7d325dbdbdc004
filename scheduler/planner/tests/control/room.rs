//! Tests of clusters without free room: tasks that nothing needs make room for a release, within the bounds of `upgradeStrategy`. Where
//! that is not enough, a person is told what to do.

use diagnosis::waits::{WaitCause, app_waits, deployment_waits, queue_reason};
use gantry_planner::control::app_view::AppView;
use gantry_planner::control::decide;
use proptest::prelude::*;
use serde_json::{Value, json};
use state::agent_condition::ObservedConditions;
use state::testing::fixture::{app, app_id, update_task};

use super::*;
use crate::convergence::{MINUTE, check, extremes, started, strategy};
use crate::problems::listed;
use crate::releases::{commands, waits};

/// The correction would wait for the room of the mistake.
#[test]
fn an_unhealthy_old_task_ends_if_that_makes_room_for_the_new_one() {
    for (cpus, expected) in [(1, "sleep 2"), (2, "sleep 1")] {
        let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
        cluster.deploy(vec![app("/other", json!({"cpus": 3}))]);
        cluster.run(MINUTE);
        // Its failures end no task.
        let mut checks = check("HTTP");
        checks[0]["maxConsecutiveFailures"] = json!(0);
        let web = |command: &str, cpus: u32| {
            app("/web", json!({"cmd": command, "cpus": cpus, "healthChecks": checks}))
        };
        cluster.unhealthy.insert(id.clone());
        cluster.deploy(vec![web("sleep 1", 1)]);
        cluster.rounds(20);
        cluster.change(vec![web("sleep 2", cpus)], |deploy| deploy.force = true);
        cluster.rounds(50);
        assert_eq!(commands(&cluster, &id), [expected], "{cpus} cores");
    }
}

/// Returns two apps whose tasks need a core each. The second one depends on the first.
fn pair(command: &str, instances: [u32; 2]) -> Vec<App> {
    let changes = |instances| json!({"cmd": command, "cpus": 1, "instances": instances});
    let mut second = changes(instances[1]);
    second["dependencies"] = json!(["/first"]);
    vec![app("/first", changes(instances[0])), app("/second", second)]
}

/// Returns a cluster of one agent with four cores in which these apps are settled.
fn with_pair(instances: [u32; 2]) -> TestCluster {
    let mut cluster = TestCluster::new(1, 1);
    cluster.deploy(pair("sleep 1", instances));
    cluster.assert_settles_within(MINUTE, &app_id("/first"), instances[0] as usize);
    cluster.assert_settled(&app_id("/second"), instances[1] as usize);
    cluster
}

/// Each would wait for the other, since the second app gets fewer tasks only when the first one has changed.
#[test]
fn an_app_with_surplus_tasks_makes_room_for_one_that_has_to_change_first() {
    for (command, instances) in [("sleep 1", [2, 2]), ("sleep 2", [1, 2]), ("sleep 2", [1, 1])] {
        let mut cluster = with_pair([1, 3]);
        cluster.deploy(pair(command, instances));
        cluster.assert_settles_within(2 * MINUTE, &app_id("/first"), instances[0] as usize);
        cluster.assert_settled(&app_id("/second"), instances[1] as usize);
        assert!(extremes(&cluster, &app_id("/second")).0 >= instances[1] as usize, "{command} {instances:?}");
    }
}

/// The deployment of the first app goes on when the forced change of the second one has ended.
#[test]
fn an_app_of_a_cancelled_deployment_makes_room_for_the_forced_change() {
    for [before, after] in [[3, 1], [1, 3]] {
        let (mut cluster, first) = (with_pair([before, 1]), app_id("/first"));
        cluster.hanging.insert(first.clone());
        cluster.deploy(pair("sleep 2", [after, 1]));
        cluster.run(MINUTE);
        assert_eq!(cluster.count(&first).0, 3, "no core is free");
        cluster.change(pair("sleep 3", [after, 1]).split_off(1), |deploy| deploy.force = true);
        cluster.run(MINUTE);
        assert_eq!(commands(&cluster, &app_id("/second")), ["sleep 3"], "{before} {after}");
        assert!(extremes(&cluster, &first).0 >= 1, "{before} {after}");
    }
}

/// One of the old definition would be refused: in the pass that starts it, the step before is complete.
#[test]
fn a_task_that_is_missing_when_the_turn_of_its_app_comes_starts_from_the_new_definition() {
    let (mut cluster, first, second) = (with_pair([1, 1]), app_id("/first"), app_id("/second"));
    cluster.ignoring_kills.insert(first.clone());
    cluster.deploy(pair("sleep 2", [1, 1]));
    cluster.run(MINUTE);
    assert_eq!(cluster.count(&first).0, 2, "the old task is still ending");
    let tasks = cluster.ids(&second);
    cluster.apply(vec![Command::KillTasks { tasks, wipe: false, reason: KillReason::Requested }]);
    // Both tasks end at the same time.
    cluster.ignoring_kills.clear();
    cluster.run(MINUTE);
    assert_eq!(started(&cluster), 1);
    cluster.assert_settled(&first, 1);
    cluster.assert_settled(&second, 1);
}

/// They may be the last ones that clients can use.
#[test]
fn surplus_tasks_stay_where_their_end_does_not_help() {
    let (mut cluster, second) = (TestCluster::new(2, 1), app_id("/second"));
    let on = |agent: &str, id: &str, instances: u32, before: &[&str]| {
        app(
            id,
            json!({"cpus": 1, "instances": instances, "dependencies": before,
            "constraints": [["hostname", "LIKE", agent]]}),
        )
    };
    let both = |first, second| vec![on("a0", "/first", first, &[]), on("a1", "/second", second, &["/first"])];
    cluster.deploy(both(4, 4));
    cluster.assert_settles_within(MINUTE, &second, 4);
    cluster.deploy(both(5, 0));
    cluster.run(5 * MINUTE);
    assert_eq!(cluster.count(&second), (4, 4));
}

/// Otherwise none would serve if one app takes over from the other.
#[test]
fn the_next_surplus_task_ends_when_the_new_one_before_serves() {
    let (mut cluster, first, second) = (with_pair([1, 3]), app_id("/first"), app_id("/second"));
    cluster.hanging.insert(first.clone());
    cluster.deploy(pair("sleep 1", [4, 0]));
    cluster.run(2 * MINUTE);
    assert_eq!([&first, &second].map(|id| cluster.count(id)), [(2, 1), (2, 2)]);
    cluster.hanging.clear();
    cluster.assert_settles_within(3 * MINUTE, &first, 4);
    cluster.assert_settled(&second, 0);
}

/// The next old task would start at once, take the room again, and end for it.
#[test]
fn canaries_make_room_before_old_tasks_that_do_not_serve() {
    let (mut cluster, first, second) = (with_pair([2, 1]), app_id("/first"), app_id("/second"));
    let old = cluster.ids(&first);
    let mut changed = pair("sleep 2", [2, 1]);
    changed[0].upgrade_strategy.release.canary = Some(1);
    cluster.deploy(changed);
    cluster.run(MINUTE);
    assert_eq!(cluster.count(&first), (3, 3));
    cluster.change(pair("sleep 3", [2, 1]).split_off(1), |deploy| deploy.force = true);
    let mut state = cluster.state.clone();
    update_task(&mut state, &old[0], |task| task.condition = Condition::Staging);
    let agents: BTreeSet<AgentId> = state.agents.keys().cloned().collect();
    let settings = ControlSettings::default();
    let view = AppView::of(&state, &first, cluster.now, &settings);
    let actions = decide(&AppView { resources_wanted_on: Some(&agents), ..view });
    let ended = actions.decommission.iter().map(|(id, _)| id).chain(&actions.delay_kill);
    let ended: Vec<&TaskId> = ended.collect();
    assert!(ended.len() == 1 && !old.contains(ended[0]), "{ended:?}");
    cluster.run(MINUTE);
    assert_eq!(commands(&cluster, &second), ["sleep 3"]);
    assert!(old.iter().all(|task| cluster.state.tasks.contains_key(task)));
}

/// It needs more room only until its old task has ended.
#[test]
fn an_app_that_is_upgraded_gets_the_last_room_before_one_that_grows() {
    for [upgraded, growing] in [["/a", "/b"], ["/b", "/a"]] {
        let mut cluster = TestCluster::new(1, 1);
        let both = |command: &str, instances: u32| {
            let growing = app(growing, json!({"cpus": 1, "instances": instances}));
            vec![app(upgraded, json!({"cpus": 1, "cmd": command})), growing]
        };
        cluster.deploy(both("sleep 1", 1));
        cluster.run(MINUTE);
        cluster.deploy(both("sleep 2", 3));
        cluster.assert_settles_within(MINUTE, &app_id(upgraded), 1);
        cluster.assert_settled(&app_id(growing), 3);
    }
}

/// Otherwise it would stay down, since another app has waited for its room.
#[test]
fn an_app_whose_old_task_ends_first_gets_the_room_of_that_task() {
    let mut cluster = TestCluster::new(1, 1);
    let large = |id: &str, command: &str| {
        app(id, json!({"cmd": command, "cpus": 3, "upgradeStrategy": strategy(0.0, 0.0)}))
    };
    cluster.deploy(vec![large("/shop", "sleep 1")]);
    cluster.run(MINUTE);
    cluster.deploy(vec![large("/copy", "sleep 1")]);
    for seconds in 2..6 {
        cluster.run(MINUTE);
        let command = format!("sleep {seconds}");
        cluster.deploy(vec![large("/shop", &command)]);
        cluster.run(MINUTE);
        assert_eq!(commands(&cluster, &app_id("/shop")), [command]);
    }
}

/// The masters may not end a task that has to stay until a new one is healthy.
#[test]
fn an_upgrade_whose_old_tasks_keep_the_room_says_so_everywhere_with_the_way_out() {
    for over in [0.0, 1.0] {
        let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
        let web = |command: &str, strategy: Value| {
            app("/web", json!({"cmd": command, "cpus": 2, "instances": 2, "upgradeStrategy": strategy}))
        };
        cluster.deploy(vec![web("sleep 1", strategy(1.0, over))]);
        cluster.run(MINUTE);
        let before = cluster.ids(&id);
        cluster.deploy(vec![web("sleep 2", strategy(1.0, over))]);
        cluster.run(1_000);
        assert_eq!(cluster.ids(&id), before, "{over}");
        let deployment = cluster.state.deployment_of(&id).expect("it waits").id;
        let expected = format!(
            "; the app's own old tasks hold the capacity, and stay until new ones are healthy; to do: request fewer resources, or \
             deploy the app with `\"upgradeStrategy\": {{\"minimumHealthCapacity\": 0.5, \"maximumOverCapacity\": 0}}`, which \
             stops an old task first; `clusterctl deployments cancel {deployment}` rolls the change back"
        );
        let (state, reports, now) = (&cluster.state, cluster.memory.queue_reports(), cluster.now);
        let entry = state.app(&id).unwrap();
        for told in [
            queue_reason(state, entry, &reports, &ObservedConditions::default(), now).0.to_string(),
            app_waits(state, entry, &reports, now)[0].reason_with_advice().to_string(),
            waits(&cluster)[0].reason_with_advice().to_string(),
            listed(&cluster)[0].1.clone(),
        ] {
            assert!(told.ends_with(&expected), "{told}");
        }
        cluster.change(vec![web("sleep 2", strategy(0.5, 0.0))], |deploy| deploy.force = true);
        cluster.assert_settles_within(2 * MINUTE, &id, 2);
    }
}

/// `clusterctl deploy` ends where only a person can make room.
#[test]
fn an_upgrade_whose_old_task_keeps_the_room_waits_while_a_task_of_another_app_ends() {
    for (is_ending, expected) in [(true, WaitCause::Placement), (false, WaitCause::Infeasible)] {
        let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
        let web = |command: &str| app("/web", json!({"cmd": command, "cpus": 2}));
        cluster.deploy(vec![web("sleep 1"), app("/other", json!({"cpus": 2}))]);
        cluster.run(MINUTE);
        if is_ending {
            cluster.ignoring_kills.insert(app_id("/other"));
            cluster.deploy(vec![app("/other", json!({"cpus": 2, "instances": 0}))]);
            cluster.run(1_000);
        }
        cluster.deploy(vec![web("sleep 2")]);
        cluster.run(1_000);
        let wait = waits(&cluster).into_iter().find(|wait| wait.app == id).expect("it waits for room");
        assert_eq!((wait.cause, wait.advice.is_none()), (expected, is_ending), "{}", wait.reason);
    }
}

/// The other app took the room, and the one that had served stayed down until a person made room.
#[test]
fn an_app_whose_task_was_killed_or_has_failed_gets_its_room_back() {
    let (mut cluster, shop, copy) = (TestCluster::new(1, 1), app_id("/shop"), app_id("/copy"));
    let counts = |cluster: &TestCluster| [&shop, &copy].map(|id| cluster.count(id).0);
    cluster.deploy(vec![app("/copy", json!({"cpus": 3, "backoffSeconds": 100}))]);
    cluster.assert_settles_within(MINUTE, &copy, 1);
    // Its next task starts too late for its room to be kept. Then it waits like one that has lost a task just now.
    cluster.failing.insert(copy.clone());
    cluster.run(500);
    cluster.failing.clear();
    cluster.deploy(vec![app("/shop", json!({"cpus": 3, "healthChecks": check("MESOS_HTTP")}))]);
    cluster.run(3 * MINUTE);
    assert_eq!(counts(&cluster), [1, 0]);
    for is_unhealthy in [false, true] {
        let tasks = cluster.ids(&shop);
        cluster.apply(vec![Command::KillTasks { tasks, wipe: false, reason: KillReason::Requested }]);
        cluster.run(MINUTE);
        assert_eq!(counts(&cluster), [1, 0], "after a kill");
        let failing = if is_unhealthy { &mut cluster.unhealthy } else { &mut cluster.failing };
        failing.insert(shop.clone());
        cluster.run(500);
        assert_eq!(counts(&cluster), [0, 0], "during the launch delay");
        let (state, reports) = (&cluster.state, cluster.memory.queue_reports());
        let entry = state.app(&copy).unwrap();
        let told =
            queue_reason(state, entry, &reports, &ObservedConditions::default(), cluster.now).0.to_string();
        let kept = "needs 3.0 cpus, 1.0 free; its room is kept for a task of /shop, which is being restarted";
        assert!(told.contains(kept), "{told}");
        (cluster.failing, cluster.unhealthy) = (BTreeSet::new(), BTreeSet::new());
        cluster.run(MINUTE);
        assert_eq!(counts(&cluster), [1, 0], "after a failure; of a health check: {is_unhealthy}");
    }
}

#[test]
fn others_get_the_room_of_an_app_that_fails_for_a_minute_or_is_suspended() {
    // Without a watch each of the failing tasks has served, if only for a moment.
    for (is_suspended, min_healthy_seconds) in [(false, 5), (true, 5), (false, 0)] {
        let (mut cluster, shop, copy) = (TestCluster::new(1, 1), app_id("/shop"), app_id("/copy"));
        let mut upgrade = strategy(1.0, 1.0);
        upgrade["minHealthySeconds"] = json!(min_healthy_seconds);
        let large = |id: &str, instances: u32| {
            app(id, json!({"cpus": 3, "instances": instances, "upgradeStrategy": upgrade}))
        };
        cluster.deploy(vec![large("/shop", 1)]);
        cluster.assert_settles_within(MINUTE, &shop, 1);
        cluster.deploy(vec![large("/copy", 1)]);
        cluster.failing.insert(shop.clone());
        cluster.run(MINUTE / 2);
        assert_eq!(cluster.count(&copy).0, 0, "{is_suspended} {min_healthy_seconds}");
        if is_suspended {
            cluster.deploy(vec![large("/shop", 0)]);
        }
        cluster.run(if is_suspended { 5_000 } else { MINUTE });
        assert_eq!(cluster.count(&copy).0, 1, "{is_suspended} {min_healthy_seconds}");
    }
}

#[test]
fn an_app_without_room_names_the_largest_other_one_that_frees_enough() {
    for (cpus, example) in [
        (1.0, ", such as /large: `clusterctl scale /large 2`"),
        (1.5, ", such as /large: `clusterctl scale /large 1`"),
        (2.5, ""),
    ] {
        let mut cluster = TestCluster::new(1, 1);
        let single = app("/single", json!({"cpus": 1.5}));
        let several = |id: &str, cpus: f64| app(id, json!({"cpus": cpus, "instances": 3}));
        cluster.deploy(vec![single, several("/large", 0.5), several("/small", 0.1)]);
        cluster.run(MINUTE);
        cluster.deploy(vec![app("/new", json!({"cpus": cpus}))]);
        cluster.run(2 * MINUTE);
        let told = waits(&cluster)[0].reason_with_advice();
        let expected =
            format!("or scale another app down{example}; `clusterctl remove /new` removes the app");
        assert!(told.to_string().ends_with(&expected), "{told}");
    }
}

/// To take away instances that wait for room as well would free none.
#[test]
fn an_app_without_room_gets_it_when_the_named_one_is_scaled_down() {
    let (mut cluster, new) = (TestCluster::new(1, 1), app_id("/new"));
    let large = |instances: u32| app("/large", json!({"cpus": 1, "instances": instances}));
    cluster.deploy(vec![large(6)]);
    cluster.run(MINUTE);
    cluster.deploy(vec![app("/new", json!({"cpus": 0.5}))]);
    cluster.run(2 * MINUTE);
    let wait = waits(&cluster).into_iter().find(|wait| wait.app == new).expect("it waits for room");
    let told = wait.reason_with_advice();
    assert!(told.to_string().contains("`clusterctl scale /large 3`"), "{told}");
    cluster.change(vec![large(3)], |deploy| deploy.force = true);
    cluster.run(MINUTE);
    assert_eq!(cluster.count(&new), (1, 1));
}

/// Returns a cluster of one agent with this many cores.
fn with_cores(cores: u32, seed: u64) -> TestCluster {
    let mut cluster = TestCluster::new(0, seed);
    let mut info = info("a0", "");
    info.capacity.cpus_milli = 1_000 * u64::from(cores);
    cluster.apply(vec![Command::RegisterAgent { id: None, info }]);
    cluster
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Three apps change twice, the second time by force while the first change is going on. Each task needs a core. Room for one task
    /// more than is wanted lets all changes end.
    #[test]
    fn changes_in_a_full_cluster_end_or_ask_for_a_person(
        instances in prop::array::uniform3(prop::array::uniform3(1u32..4)),
        is_upgraded: bool,
        is_forced: [bool; 3],
        is_chain: bool,
        keeps_half: [bool; 3],
        can_exceed: [bool; 3],
        millis in 0u64..40_000,
        has_spare_core: bool,
        seed: u64,
    ) {
        let ids = ["/a", "/b", "/c"];
        let definition = |position: usize, command: &str, instances: u32| {
            let healthy = if keeps_half[position] { 0.5 } else { 1.0 };
            let over = if can_exceed[position] { 1.0 } else { 0.0 };
            let before = &ids[if is_chain { position.saturating_sub(1) } else { position }..position];
            app(ids[position], json!({"cmd": command, "cpus": 1, "instances": instances, "dependencies": before,
                "upgradeStrategy": strategy(healthy, over)}))
        };
        let all = |command: &str, instances: [u32; 3]| -> Vec<App> {
            (0..3).map(|position| definition(position, command, instances[position])).collect()
        };
        let [first, second, third] = instances;
        let last: [u32; 3] = std::array::from_fn(|position| match is_forced[position] {
            true => third[position],
            false => second[position],
        });
        let wanted = [first, second, last].map(|instances| instances.iter().sum::<u32>());
        let cores = wanted.into_iter().max().unwrap() + u32::from(has_spare_core);
        let mut cluster = with_cores(cores, seed);
        cluster.deploy(all("sleep 1", first));
        cluster.run(MINUTE);
        cluster.deploy(all(if is_upgraded { "sleep 2" } else { "sleep 1" }, second));
        cluster.run(millis);
        let forced = all("sleep 3", last).into_iter().zip(is_forced).filter(|(_, is_forced)| *is_forced);
        cluster.change(forced.map(|(app, _)| app).collect(), |deploy| deploy.force = true);
        cluster.run(10 * MINUTE);
        let (state, reports) = (&cluster.state, cluster.memory.queue_reports());
        for deployment in state.deployments.values().filter(|deployment| deployment.awaited().is_none()) {
            let waits = deployment_waits(state, deployment, &reports, cluster.now);
            prop_assert!(!has_spare_core && waits.iter().any(|wait| wait.advice.is_some()), "{waits:#?}");
        }
        for (id, count) in ids.into_iter().zip(last).filter(|_| state.deployments.is_empty()) {
            cluster.assert_settled(&app_id(id), count as usize);
        }
    }
}
