//! Tests of whole changes, from the command to the last task: the loop reaches the wanted state, and stays
//! within its bounds on the way.

use base::ids::{AgentId, AppId};
use gantry_planner::control::work_queue::{WorkQueue, completed_steps};
use gantry_planner::placement::TaskDemand;
use serde_json::{Value, json};
use spec::app::App;
use state::agent_condition::{AgentCondition, AgentConditions};
use state::feasibility::{Reason, Requirement, made_up};
use state::testing::fixture::{app, app_id};

use super::*;

pub(super) const MINUTE: u64 = 60_000;

pub(super) fn web(changes: Value) -> App {
    let mut document = json!({"instances": 4, "portDefinitions": [{"port": 0, "protocol": "tcp"}]});
    for (field, value) in changes.as_object().expect("an object") {
        document[field] = value.clone();
    }
    app("/web", document)
}

pub(super) fn strategy(healthy: f64, over: f64) -> Value {
    json!({"minimumHealthCapacity": healthy, "maximumOverCapacity": over})
}

pub(super) fn check(protocol: &str) -> Value {
    json!([{"protocol": protocol, "delaySeconds": 15, "gracePeriodSeconds": 300, "intervalSeconds": 60,
        "ipProtocol": "IPv4", "maxConsecutiveFailures": 2, "timeoutSeconds": 20}])
}

/// Returns a cluster in which `/web` is settled.
pub(super) fn settled(changes: Value) -> (TestCluster, AppId) {
    let mut cluster = TestCluster::new(3, 1);
    cluster.deploy(vec![web(changes)]);
    cluster.run(MINUTE);
    let id = app_id("/web");
    cluster.assert_settled(&id, 4);
    (cluster, id)
}

/// Returns the fewest healthy tasks and the most active tasks in any round of the last run.
pub(super) fn extremes(cluster: &TestCluster, app: &AppId) -> (usize, usize) {
    let of_app = || cluster.counts.iter().filter_map(|round| round.get(app));
    (of_app().map(|counts| counts.1).min().unwrap_or(0), of_app().map(|counts| counts.0).max().unwrap_or(0))
}

pub(super) fn started(cluster: &TestCluster) -> usize {
    cluster.events.iter().filter(|event| matches!(event, Event::TaskPlaced { .. })).count()
}

#[test]
fn create_scale_and_remove() {
    let (mut cluster, id) = settled(json!({"healthChecks": check("HTTP")}));
    cluster.deploy(vec![web(json!({"healthChecks": check("HTTP"), "instances": 7}))]);
    cluster.assert_settles_within(MINUTE, &id, 7);
    assert_eq!(started(&cluster), 3, "only what was missing");
    let seven = cluster.ids(&id);
    cluster.deploy(vec![web(json!({"healthChecks": check("HTTP"), "instances": 2}))]);
    cluster.assert_settles_within(MINUTE, &id, 2);
    assert!(cluster.ids(&id).iter().all(|task| seven.contains(task)) && started(&cluster) == 0);
    cluster.change(vec![], |deploy| deploy.remove = vec![app_id("/web")]);
    cluster.run(MINUTE);
    assert!(
        cluster.state.apps.is_empty()
            && cluster.state.tasks.is_empty()
            && cluster.state.deployments.is_empty()
    );
    assert!(cluster.memory.queue_reports().is_empty());
}

#[test]
fn upgrades_keep_to_their_strategy() {
    // minimumHealthCapacity, maximumOverCapacity, fewest healthy tasks, most active tasks.
    let rows = [(1.0, 1.0, 4, 8), (0.5, 0.0, 2, 4), (0.0, 0.0, 0, 4), (1.0, 0.0, 4, 5), (0.75, 0.25, 3, 5)];
    for (healthy, over, least, most) in rows {
        for protocol in [json!([]), check("MESOS_HTTP")] {
            let fixed = json!({"upgradeStrategy": strategy(healthy, over), "healthChecks": protocol});
            let (mut cluster, id) = settled(fixed.clone());
            let before = cluster.ids(&id);
            let mut changed = fixed.clone();
            changed["cmd"] = json!("sleep 2");
            cluster.deploy(vec![web(changed)]);
            cluster.assert_settles_within(MINUTE, &id, 4);
            assert!(cluster.ids(&id).iter().all(|task| !before.contains(task)));
            assert_eq!(extremes(&cluster, &id), (least, most), "{healthy}/{over}");
            assert_eq!(started(&cluster), 4);
        }
    }
}

#[test]
fn a_restart_replaces_every_task_once() {
    let (mut cluster, id) = settled(json!({}));
    let before = cluster.ids(&id);
    cluster.change(vec![], |deploy| deploy.restart = vec![app_id("/web")]);
    cluster.assert_settles_within(MINUTE, &id, 4);
    assert!(cluster.ids(&id).iter().all(|task| !before.contains(task)) && started(&cluster) == 4);
}

#[test]
fn an_upgrade_to_something_that_never_starts_keeps_the_old_tasks() {
    let (mut cluster, id) = settled(json!({}));
    let before = cluster.ids(&id);
    cluster.hanging.insert(id.clone());
    cluster.deploy(vec![web(json!({"cmd": "broken"}))]);
    cluster.run(4 * MINUTE);
    assert!(before.iter().all(|task| cluster.state.tasks[task].is_healthy()), "the old ones serve");
    assert_eq!((cluster.state.deployments.len(), cluster.count(&id).0), (1, 8));
    // Deploy the original definition again: the old tasks run it already.
    cluster.hanging.clear();
    cluster.change(vec![web(json!({}))], |deploy| deploy.force = true);
    cluster.assert_settles_within(MINUTE, &id, 4);
    assert_eq!((cluster.ids(&id), started(&cluster)), (before, 0));
}

#[test]
fn a_failing_task_is_started_again_after_growing_delays() {
    let (mut cluster, id) = settled(json!({"backoffSeconds": 10, "backoffFactor": 2, "instances": 4}));
    cluster.deploy(vec![web(json!({"backoffSeconds": 10, "backoffFactor": 2, "instances": 1}))]);
    cluster.run(MINUTE);
    cluster.failing.insert(id.clone());
    let fails: Vec<_> = cluster.ids(&id);
    cluster.run(5 * MINUTE);
    let placed: Vec<u64> = cluster
        .events
        .iter()
        .filter_map(|event| match event {
            Event::TaskPlaced { task } => Some(task.staged_at.millis()),
            _ => None,
        })
        .collect();
    let gaps: Vec<u64> = placed.windows(2).map(|pair| (pair[1] - pair[0]) / 1000).collect();
    assert_eq!(gaps, [20, 40, 80], "seconds between starts of {fails:?}");
    cluster.failing.clear();
    cluster.assert_settles_within(6 * MINUTE, &id, 1);
    let again = &cluster.ids(&id)[0];
    assert_eq!(again.instance, fails[0].instance, "the same instance");
    assert!(again.incarnation >= 5);
}

/// Returns the times at which tasks of the last run began to end, and at which their agents were told.
fn endings(cluster: &TestCluster) -> BTreeMap<TaskId, (Timestamp, Vec<KillReason>)> {
    let mut endings: BTreeMap<_, (Timestamp, Vec<KillReason>)> = BTreeMap::new();
    for event in &cluster.events {
        match event {
            Event::TaskChanged { task, .. } if task.kill_delayed => {
                endings.entry(task.id.clone()).or_default().0 = task.condition_since;
            }
            Event::TaskKill { task, reason } => endings.entry(task.id.clone()).or_default().1.push(*reason),
            _ => {}
        }
    }
    endings
}

#[test]
fn tasks_that_clients_use_leave_dns_before_they_end() {
    let (mut cluster, id) = settled(json!({"taskKillDelaySeconds": 20}));
    cluster.deploy(vec![web(json!({"taskKillDelaySeconds": 20, "cmd": "new"}))]);
    cluster.run(15_000);
    let ending = |cluster: &TestCluster| cluster.state.tasks_of(&id).filter(|task| task.kill_delayed).count();
    assert_eq!((ending(&cluster), cluster.count(&id)), (4, (8, 4)), "the new ones are ready");
    // A new leader continues where the last one stopped.
    cluster.change_leader();
    let before = endings(&cluster);
    cluster.assert_settles_within(MINUTE, &id, 4);
    let after = endings(&cluster);
    assert!(
        before.keys().eq(after.keys()) && after.values().all(|(_, told)| *told == [KillReason::Outdated])
    );
    cluster.deploy(vec![web(json!({"taskKillDelaySeconds": 20, "cmd": "new", "instances": 1}))]);
    cluster.run(10_000);
    assert_eq!((ending(&cluster), cluster.state.deployments.len()), (3, 1));
    cluster.assert_settles_within(MINUTE, &id, 1);
    // The last ready task does not wait, since no other could take its clients.
    cluster.deploy(vec![web(json!({"taskKillDelaySeconds": 20, "cmd": "new", "instances": 0}))]);
    cluster.assert_settles_within(1_000, &id, 0);
}

#[test]
fn tasks_wait_only_for_the_answers_that_clients_have_got() {
    // The delay of the app, how long answers are cached, and how long the task then waits.
    for (own, cached_millis, waits) in
        [(None, 0, 1_000), (None, 2_500, 3_500), (None, 60_000, 6_000), (Some(4), 0, 4_000)]
    {
        let (mut cluster, id) = settled(json!({"taskKillDelaySeconds": own}));
        cluster.deploy(vec![web(json!({"taskKillDelaySeconds": own, "instances": 3}))]);
        cluster.run(200);
        let leaving =
            |cluster: &TestCluster| cluster.state.tasks_of(&id).find(|task| task.kill_delayed).cloned();
        let left_by = leaving(&cluster).expect("one task is surplus").condition_since;

        let names = gantry_planner::control::CachedNames { left_by, cached_millis };
        cluster.memory.set_cached_names(&cluster.state, vec![(id.clone(), names)]);
        cluster.run(left_by.plus_millis(waits - 100).millis_since(cluster.now));
        assert!(leaving(&cluster).is_some(), "{own:?} {cached_millis}");
        cluster.run(200);
        assert!(leaving(&cluster).is_none(), "{own:?} {cached_millis}");

        // What was found out says nothing of a task that leaves later.
        cluster.deploy(vec![web(json!({"taskKillDelaySeconds": own, "instances": 2}))]);
        cluster.run(3_800);
        assert!(leaving(&cluster).is_some(), "{own:?} {cached_millis}");
    }
}

#[test]
fn a_task_that_an_ingress_uses_ends_when_it_is_drained_or_after_its_limit() {
    let (mut cluster, id) = settled(json!({"taskKillDelaySeconds": 0}));
    let ip = |cluster: &TestCluster, task: &Task| cluster.state.agents[&task.agent].info.ip;
    let mut all = std::collections::BTreeSet::new();
    for task in cluster.state.tasks_of(&id) {
        all.insert(std::net::SocketAddr::new(ip(&cluster, task), task.host_ports[0]));
    }
    let ending = |cluster: &TestCluster| cluster.state.tasks_of(&id).filter(|task| task.kill_delayed).count();
    let draining = Arc::new(gantry_planner::control::IngressBackends { draining: all, ..Default::default() });
    cluster.memory.ingress = draining.clone();
    cluster.deploy(vec![web(json!({"taskKillDelaySeconds": 0, "instances": 3}))]);
    cluster.run(5_000);
    assert_eq!(ending(&cluster), 1);
    cluster.memory.ingress = Arc::default();
    cluster.assert_settles_within(1_000, &id, 3);

    cluster.memory.ingress = draining;
    cluster.deploy(vec![web(json!({"taskKillDelaySeconds": 0, "instances": 2}))]);
    cluster.run(25_000);
    assert_eq!(ending(&cluster), 1);
    cluster.assert_settles_within(10_000, &id, 2);

    cluster.deploy(vec![web(json!({"taskKillDelaySeconds": 0, "taskDrainSeconds": 6, "instances": 1}))]);
    cluster.run(4_000);
    assert_eq!(ending(&cluster), 1);
    cluster.assert_settles_within(4_000, &id, 1);
}

#[test]
fn removal_users_and_zero_end_tasks_at_once() {
    for delay in [0, 20] {
        let (mut cluster, id) = settled(json!({"taskKillDelaySeconds": delay}));
        if delay == 0 {
            cluster.deploy(vec![web(json!({"taskKillDelaySeconds": delay, "instances": 2}))]);
        } else {
            // Tasks that a user has named, with a lower number of instances.
            let named = cluster.ids(&id)[..2].to_vec();
            let smaller = web(json!({"taskKillDelaySeconds": delay, "instances": 2}));
            cluster.change(vec![smaller], |deploy| deploy.kill = named);
        }
        cluster.assert_settles_within(1_000, &id, 2);
        cluster.deploy(vec![web(json!({"taskKillDelaySeconds": delay, "instances": 1}))]);
        cluster.run(1_000);
        cluster.change(Vec::new(), |deploy| (deploy.remove, deploy.force) = (vec![id.clone()], true));
        cluster.run(1_000);
        assert!(cluster.state.apps.is_empty(), "also the one that was waiting");
    }
}

#[test]
fn unhealthy_tasks_end_without_the_kill_delay() {
    let checked = |command: &str| {
        web(json!({"cmd": command, "taskKillDelaySeconds": 20, "healthChecks": check("MESOS_HTTP"),
            "upgradeStrategy": strategy(0.5, 0.0)}))
    };
    let (mut cluster, id) = (TestCluster::new(3, 1), app_id("/web"));
    cluster.deploy(vec![checked("old")]);
    cluster.run(MINUTE);
    // Two failures are too many. A task with one failure is ended by the upgrade.
    for (failures, reason) in [(2, KillReason::Unhealthy), (1, KillReason::Outdated)] {
        cluster.assert_settled(&id, 4);
        let sick = cluster.ids(&id)[0].clone();
        for _ in 0..failures {
            let task = cluster.state.tasks[&sick].clone();
            let reports = vec![cluster.report_of(&task, TaskState::Running, false)];
            cluster.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
        }
        if reason == KillReason::Outdated {
            cluster.deploy(vec![checked("new")]);
        }
        cluster.run(2 * MINUTE);
        let mut endings = endings(&cluster);
        assert_eq!(endings.remove(&sick), Some((Timestamp::default(), vec![reason])), "it was never delayed");
        assert!(endings.values().all(|(delayed_at, _)| *delayed_at != Timestamp::default()), "{endings:?}");
    }
    cluster.assert_settled(&id, 4);
}

#[test]
fn a_task_that_failed_is_started_on_another_agent() {
    let (mut cluster, id) = settled(json!({}));
    cluster.deploy(vec![web(json!({"instances": 1}))]);
    cluster.run(MINUTE);
    let first = cluster.state.tasks_of(&id).next().unwrap().agent.clone();
    cluster.failing.insert(id.clone());
    cluster.run(5_000);
    let placed = cluster.events.iter().filter_map(|event| match event {
        Event::TaskPlaced { task } => Some(&task.agent),
        _ => None,
    });
    let agents: Vec<&AgentId> = std::iter::once(&first).chain(placed).collect();
    assert!(agents.len() > 2 && agents[..3].windows(2).all(|pair| pair[0] != pair[1]), "{agents:?}");
}

/// Reports that all tasks on an agent have failed, as when its machine has lost its power.
fn fail_tasks_on(cluster: &mut TestCluster, agent: &AgentId) {
    let tasks: Vec<_> = cluster.state.tasks_on(agent).cloned().collect();
    let reports = tasks.iter().map(|task| cluster.report_of(task, TaskState::Failed, true)).collect();
    cluster.apply(vec![Command::Report { agent: agent.clone(), complete: false, reports }]);
}

/// Returns the number of tasks of an app on each agent, the fewest first.
fn tasks_per_agent(cluster: &TestCluster, app: &AppId) -> Vec<usize> {
    let on =
        |agent: &AgentId| cluster.state.tasks_on(agent).filter(|task| task.id.app() == Some(app)).count();
    let mut counts: Vec<usize> = cluster.state.agents.keys().map(on).collect();
    counts.sort_unstable();
    counts
}

#[test]
fn an_app_whose_machines_have_failed_does_not_gather_on_the_last_one() {
    let mut cluster = TestCluster::new(3, 1);
    cluster.deploy(vec![web(json!({"instances": 6}))]);
    cluster.run(MINUTE);
    let (id, agents) = (app_id("/web"), cluster.state.agents.keys().cloned().collect::<Vec<_>>());
    assert_eq!(tasks_per_agent(&cluster, &id), [2, 2, 2]);
    agents[..2].iter().for_each(|agent| fail_tasks_on(&mut cluster, agent));
    cluster.assert_settles_within(MINUTE, &id, 6);
    assert_eq!(tasks_per_agent(&cluster, &id)[2], 2);
}

#[test]
fn an_agent_gets_its_share_of_a_restart_minutes_after_failures() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.deploy(vec![web(json!({}))]);
    cluster.run(MINUTE);
    let (id, agent) = (app_id("/web"), cluster.state.agents.keys().next().unwrap().clone());
    for _ in 0..3 {
        fail_tasks_on(&mut cluster, &agent);
        cluster.run(5_000);
    }
    assert_eq!(tasks_per_agent(&cluster, &id), [0, 4], "avoided after the third failure in a row");
    cluster.run(2 * MINUTE);
    cluster.change(vec![], |deploy| deploy.restart = vec![app_id("/web")]);
    cluster.assert_settles_within(MINUTE, &id, 4);
    assert_eq!(tasks_per_agent(&cluster, &id), [2, 2]);
}

#[test]
fn a_failure_no_longer_counts_when_a_later_task_serves_on_the_agent() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.deploy(vec![web(json!({}))]);
    cluster.run(MINUTE);
    let agent = cluster.state.agents.keys().next().unwrap().clone();
    fail_tasks_on(&mut cluster, &agent);
    let demand = [TaskDemand { app: cluster.state.app(&app_id("/web")).unwrap().app.clone(), count: 1 }];
    for (millis, count) in [(3_000, 1), (10_000, 0)] {
        cluster.run(millis);
        assert_eq!(cluster.memory.failed_agents(&cluster.state, &demand, cluster.now).len(), count);
    }
}

/// After an election, and after a time in which the leader has heard no agent.
#[test]
fn the_first_agent_that_is_back_gets_its_share_of_an_app() {
    for has_led in [false, true] {
        let mut cluster = TestCluster::new(3, 1);
        let disconnected = Arc::new(AgentCondition { is_disconnected: true, ..AgentCondition::default() });
        let away = |agents: &[&str]| -> AgentConditions {
            agents.iter().map(|agent| (AgentId::new(*agent), disconnected.clone())).collect()
        };
        let agents: Vec<String> = cluster.state.agents.keys().map(ToString::to_string).collect();
        let agents: Vec<&str> = agents.iter().map(String::as_str).collect();
        if has_led {
            cluster.run(MINUTE);
            cluster.memory.set_conditions(&Arc::new(away(&agents)));
            cluster.run(MINUTE);
        }
        cluster.memory.set_conditions(&Arc::new(away(&agents[1..])));
        let (id, single) = (app_id("/web"), app_id("/single"));
        cluster.deploy(vec![web(json!({"instances": 6})), app("/single", json!({}))]);
        cluster.run(5_000);
        assert_eq!((cluster.count(&id).0, cluster.count(&single).0), (2, 1), "{has_led}");
        cluster.memory.set_conditions(&Arc::new(away(&agents[2..])));
        cluster.run(2_000);
        assert_eq!(tasks_per_agent(&cluster, &id), [0, 2, 2], "{has_led}");
        // The last one does not come.
        cluster.run(MINUTE);
        assert_eq!(tasks_per_agent(&cluster, &id), [0, 3, 3], "{has_led}");
    }
}

#[test]
fn waiting_for_a_delay_is_reported() {
    let (mut cluster, id) = settled(json!({"backoffSeconds": 100}));
    cluster.failing.insert(id.clone());
    cluster.run(1_000);
    assert!(cluster.memory.queue_reports().contains_key(&id));
    cluster.failing.clear();
    cluster.assert_settles_within(3 * MINUTE, &id, 4);
    assert!(cluster.memory.queue_reports().is_empty());
}

#[test]
fn dependencies_start_in_order_and_wait_for_health() {
    let mut cluster = TestCluster::new(3, 1);
    let database = app("/db", json!({"healthChecks": check("TCP"), "instances": 2}));
    let web = web(json!({"dependencies": ["/db"]}));
    let (db, id) = (app_id("/db"), app_id("/web"));
    cluster.hanging.insert(db.clone());
    cluster.deploy(vec![web, database]);
    cluster.run(MINUTE);
    assert_eq!((cluster.count(&db), cluster.count(&id)), ((2, 0), (0, 0)), "what depends on it waits");
    cluster.hanging.clear();
    cluster.assert_settles_within(6 * MINUTE, &db, 2);
    cluster.assert_settled(&id, 4);
}

#[test]
fn an_app_that_has_run_is_started_again_while_its_dependency_is_down() {
    let mut cluster = TestCluster::new(3, 1);
    let id = app_id("/web");
    cluster.deploy(vec![app("/db", json!({})), web(json!({"dependencies": ["/db"]}))]);
    cluster.assert_settles_within(MINUTE, &id, 4);
    let tasks = cluster.ids(&id);
    cluster.failing.insert(app_id("/db"));
    let killed = tasks.iter().cloned().chain(cluster.ids(&app_id("/db"))).collect();
    cluster.apply(vec![Command::KillTasks { tasks: killed, wipe: false, reason: KillReason::Requested }]);
    cluster.run(MINUTE);
    assert_eq!(cluster.count(&id), (4, 4));
    assert!(cluster.ids(&id).iter().all(|task| !tasks.contains(task)));
}

#[test]
fn a_step_waits_for_each_of_its_apps() {
    let mut cluster = TestCluster::new(3, 1);
    let (slow, id) = (app_id("/slow"), app_id("/web"));
    cluster.hanging.insert(slow.clone());
    cluster.deploy(vec![web(json!({})), app("/slow", json!({}))]);
    cluster.run(MINUTE);
    assert_eq!((cluster.count(&id), cluster.state.deployments.len()), ((4, 4), 1));
    cluster.hanging.clear();
    cluster.assert_settles_within(1_000, &slow, 1);
}

#[test]
fn a_scale_down_waits_for_its_victims() {
    let (mut cluster, id) = settled(json!({}));
    cluster.ignoring_kills.insert(id.clone());
    cluster.deploy(vec![web(json!({"instances": 1}))]);
    cluster.run(MINUTE);
    assert_eq!((cluster.count(&id).0, cluster.state.deployments.len()), (4, 1));
    cluster.ignoring_kills.clear();
    cluster.assert_settles_within(1_000, &id, 1);
}

#[test]
fn a_scale_up_does_not_wait_for_a_task_that_does_not_end() {
    let (mut cluster, id) = settled(json!({}));
    cluster.ignoring_kills.insert(id.clone());
    cluster.deploy(vec![web(json!({"instances": 3}))]);
    cluster.run(MINUTE);
    cluster.change(vec![web(json!({"instances": 8}))], |deploy| deploy.force = true);
    cluster.run(MINUTE);
    assert_eq!((cluster.count(&id), cluster.state.deployments.len()), ((9, 8), 1));
    cluster.ignoring_kills.clear();
    cluster.assert_settles_within(1_000, &id, 8);
}

#[test]
fn a_task_that_fails_after_a_scale_down_is_replaced_while_the_surplus_ones_do_not_end() {
    for (indexed, over) in [(false, 1.0), (true, 0.0)] {
        let mut changes = json!({"indexed": indexed, "upgradeStrategy": strategy(0.5, over)});
        let (mut cluster, id) = settled(changes.clone());
        cluster.ignoring_kills.insert(id.clone());
        changes["instances"] = json!(1);
        cluster.deploy(vec![web(changes)]);
        cluster.run(MINUTE);
        assert_eq!(cluster.count(&id), (4, 1), "{indexed}");
        let last = cluster.state.tasks_of(&id).find(|task| task.is_serving()).expect("a task").clone();
        let reports = vec![cluster.report_of(&last, TaskState::Failed, true)];
        cluster.apply(vec![Command::Report { agent: last.agent.clone(), complete: false, reports }]);
        cluster.run(MINUTE);
        assert_eq!(cluster.count(&id), (4, 1), "{indexed}");
        cluster.ignoring_kills.clear();
        cluster.assert_settles_within(1_000, &id, 1);
    }
}

#[test]
fn an_upgrade_waits_until_the_old_tasks_are_gone() {
    let (mut cluster, id) = settled(json!({}));
    cluster.ignoring_kills.insert(id.clone());
    cluster.deploy(vec![web(json!({"cmd": "sleep 2"}))]);
    cluster.run(MINUTE);
    assert_eq!((cluster.count(&id), cluster.state.deployments.len()), ((8, 4), 1));
    cluster.ignoring_kills.clear();
    cluster.assert_settles_within(1_000, &id, 4);
}

#[test]
fn killed_tasks_come_back_as_the_same_instances() {
    let (mut cluster, id) = settled(json!({}));
    let before = cluster.ids(&id);
    let victims = before[..2].to_vec();
    cluster.apply(vec![Command::KillTasks {
        tasks: victims.clone(),
        wipe: false,
        reason: KillReason::Requested,
    }]);
    cluster.assert_settles_within(MINUTE, &id, 4);
    let after = cluster.ids(&id);
    for (was, is) in before.iter().zip(&after) {
        let restarted = u32::from(victims.contains(was));
        assert_eq!((&is.instance, is.incarnation), (&was.instance, was.incarnation + restarted));
    }
    assert!(extremes(&cluster, &id).1 <= 4, "never more than wanted");
}

#[test]
fn kill_and_scale_ends_the_named_ones() {
    let (mut cluster, id) = settled(json!({}));
    let named = vec![cluster.ids(&id)[1].clone()];
    cluster.change(vec![web(json!({"instances": 3}))], |deploy| deploy.kill.clone_from(&named));
    cluster.assert_settles_within(MINUTE, &id, 3);
    assert!(!cluster.ids(&id).contains(&named[0]));
}

#[test]
fn unhealthy_tasks_are_replaced() {
    let (mut cluster, id) = settled(json!({"healthChecks": check("MESOS_TCP")}));
    let before = cluster.ids(&id);
    cluster.unhealthy.insert(id.clone());
    cluster.rounds(20);
    cluster.unhealthy.clear();
    cluster.assert_settles_within(6 * MINUTE, &id, 4);
    assert!(cluster.ids(&id).iter().all(|task| !before.contains(task)));
}

#[test]
fn tasks_that_hang_in_staging_are_replaced() {
    let mut cluster = TestCluster::new(2, 1);
    let id = app_id("/web");
    cluster.hanging.insert(id.clone());
    cluster.deploy(vec![web(json!({}))]);
    cluster.run(4 * MINUTE);
    let first = cluster.ids(&id);
    assert!(cluster.state.tasks.values().all(|task| task.condition == Condition::Staging));
    cluster.run(2 * MINUTE);
    assert!(cluster.ids(&id).iter().all(|task| task.incarnation == 2 && !first.contains(task)));
    cluster.hanging.clear();
    cluster.assert_settles_within(1_000, &id, 4);
}

#[test]
fn tasks_of_a_lost_agent_are_replaced_at_once_by_default() {
    let (mut cluster, id) = settled(json!({}));
    let gone = cluster.state.tasks_of(&id).next().expect("a task").agent.clone();
    cluster.lose(&gone);
    cluster.assert_settles_within(MINUTE, &id, 4);
    assert!(cluster.state.tasks_of(&id).all(|task| task.agent != gone));
}

#[test]
fn surplus_tasks_of_a_returning_agent_are_killed() {
    let later = json!({"unreachableStrategy": {"inactiveAfterSeconds": 60, "expungeAfterSeconds": 600}});
    let (mut cluster, id) = settled(later);
    let gone: AgentId = cluster.state.tasks_of(&id).next().expect("a task").agent.clone();
    let there = cluster.state.tasks_of(&id).filter(|task| task.agent == gone).count();
    cluster.lose(&gone);
    cluster.run(30_000);
    assert_eq!(started(&cluster), 0, "not before its time");
    cluster.run(MINUTE);
    assert_eq!(started(&cluster), there, "replaced");
    assert_eq!(cluster.state.tasks_of(&id).count(), 4 + there);
    cluster.bring_back(&gone);
    cluster.assert_settles_within(MINUTE, &id, 4);
}

#[test]
fn a_deployment_does_not_wait_for_a_lost_agent() {
    let (mut cluster, id) = settled(json!({"unreachableStrategy": "disabled"}));
    let gone: AgentId = cluster.state.tasks_of(&id).next().expect("a task").agent.clone();
    cluster.lose(&gone);
    cluster.run(MINUTE);
    let changed = json!({"unreachableStrategy": "disabled", "cmd": "sleep 2"});
    cluster.deploy(vec![web(changed)]);
    cluster.assert_settles_within(MINUTE, &id, 4);
}

#[test]
fn a_task_that_does_not_fit_waits_with_a_reason() {
    let mut cluster = TestCluster::new(1, 1);
    let (big, id) = (app("/big", json!({"cpus": 3.5})), app_id("/big2"));
    cluster.deploy(vec![big]);
    cluster.run(MINUTE);
    cluster.deploy(vec![app("/big2", json!({"cpus": 3.5}))]);
    cluster.run(MINUTE);
    let waiting = cluster.memory.queue_reports();
    let report = &waiting[&id];
    assert_eq!(report.sample[0].detail.to_string(), "needs 3.5 cpus, 0.5 free");
    assert_eq!((report.last_agents.processed, report.last_agents.declined[4]), (1, 1));
    cluster.change(vec![], |deploy| deploy.remove = vec![app_id("/big")]);
    cluster.assert_settles_within(MINUTE, &id, 1);
    assert!(cluster.memory.queue_reports().is_empty());
}

#[test]
fn a_new_leader_goes_on_where_the_last_one_stopped() {
    let (mut cluster, id) = settled(json!({"upgradeStrategy": strategy(1.0, 0.0)}));
    let mut changed = json!({"upgradeStrategy": strategy(1.0, 0.0)});
    changed["cmd"] = json!("sleep 2");
    cluster.deploy(vec![web(changed)]);
    for _ in 0..12 {
        for _ in 0..2 {
            cluster.round();
            cluster.now = cluster.now.plus_millis(ROUND_MILLIS);
        }
        cluster.change_leader();
    }
    cluster.assert_settles_within(MINUTE, &id, 4);
    assert!(extremes(&cluster, &id).1 <= 5);
}

#[test]
fn no_instances_are_settled_at_once() {
    let mut cluster = TestCluster::new(0, 1);
    cluster.deploy(vec![web(json!({"instances": 0}))]);
    cluster.assert_settles_within(1_000, &app_id("/web"), 0);
}

#[test]
fn the_number_of_tasks_is_limited_by_the_maximum_per_agent() {
    let mut cluster = TestCluster::new(2, 1);
    let wanted = |instances: u32| app("/x", json!({"cpus": 0, "mem": 0, "instances": instances}));
    cluster.deploy(vec![wanted(2_147_483_647)]);
    cluster.run(MINUTE);
    let (id, most) = (app_id("/x"), 2 * gantry_planner::limits::AGENT_TASKS_MAX as usize);
    assert_eq!(cluster.ids(&id).len(), most);
    assert!(
        cluster.memory.queue_reports()[&id].sample[0].detail.to_string().contains("--max-tasks-per-agent")
    );
    cluster.change(vec![wanted(3)], |deploy| deploy.force = true);
    cluster.assert_settles_within(MINUTE, &id, 3);
}

/// A requirement is added in one place, here by the test. Placement, `apply` and the queue report must all
/// use it.
#[test]
fn a_requirement_that_is_added_to_the_rule_holds_for_placement_apply_and_queue() {
    made_up::add(|requirements| {
        let other = app("/made-up", json!({"constraints": [["hostname", "UNLIKE", "a0"]]}));
        requirements.of_agent.extend(Requirement::all_of(&other).pop());
    });
    let mut cluster = TestCluster::new(2, 1);
    cluster.deploy(vec![app("/x", json!({"cpus": 3, "instances": 2}))]);
    cluster.run(MINUTE);
    let id = app_id("/x");
    let agents: Vec<_> = cluster.state.tasks_of(&id).map(|task| task.agent.clone()).collect();
    let (refused, taken) =
        (cluster.state.agents.keys().next().unwrap().clone(), cluster.state.agents.keys().next_back());
    assert_eq!(agents.iter().collect::<Vec<_>>(), taken.into_iter().collect::<Vec<_>>(), "placement");
    assert_eq!(
        cluster.memory.queue_reports()[&id].sample[0].detail.to_string(),
        "constraint hostname UNLIKE a0 against a0",
        "queue"
    );
    let version = cluster.state.apps[&id].app.version;
    cluster.apply(vec![Command::Place(vec![Placement {
        app: id,
        version,
        agent: refused,
        host_ports: vec![],
        devices: vec![],
    }])]);
    let dropped =
        |event| matches!(event, &Event::PlacementDropped { reason: Some(Reason::UnfulfilledConstraint), .. });
    assert!(cluster.events.last().is_some_and(dropped), "apply");
}

/// In a large cluster a pass does not reach all apps that have changed. The next step may be that of apps that need this
/// one.
#[test]
fn a_step_is_not_complete_while_one_of_its_apps_has_changed_since() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.deploy(vec![app("/a", json!({})), app("/b", json!({}))]);
    let deployment = cluster.state.deployments.values().next().expect("it is running").clone();
    let (mut queue, a) = (WorkQueue::default(), app_id("/a"));
    queue.record_progress(&a, Some(&deployment), true);
    queue.record_progress(&app_id("/b"), Some(&deployment), true);
    queue.mark_dirty(&a);
    assert!(completed_steps(&cluster.state, &mut queue).is_empty());
    assert_eq!(queue.next_app(true), Some(a.clone()));
    queue.record_progress(&a, Some(&deployment), true);
    let complete = (deployment.id, deployment.current_step);
    assert_eq!(completed_steps(&cluster.state, &mut queue), [complete]);
}
