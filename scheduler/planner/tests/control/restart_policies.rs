//! Tests of `restart`, `runToCompletion` and `keepUnhealthy`.

use diagnosis::waits::app_waits;
use serde_json::{Value, json};
use spec::wire::TaskExit;
use state::testing::fixture::{app, app_id};

use super::*;

const MINUTE: u64 = 60_000;

fn shop(release: u32, restart: Value) -> Vec<App> {
    let env = json!({"RELEASE": release.to_string()});
    vec![
        app("/migrate", json!({"env": env, "restart": restart, "runToCompletion": true})),
        app("/web", json!({"env": env, "dependencies": ["/migrate"]})),
    ]
}

fn never() -> Value {
    json!({"policy": "NEVER"})
}

/// Lets the only task of an app exit, and the cluster go on.
fn exit(cluster: &mut TestCluster, id: &str, code: i32) {
    let tasks: Vec<_> = cluster.state.tasks_of(&app_id(id)).cloned().collect();
    let [task] = &tasks[..] else { panic!("{id} has {} tasks", tasks.len()) };
    let state = if code == 0 { TaskState::Finished } else { TaskState::Failed };
    let exit = Some(TaskExit { code: Some(code), out_of_memory: false });
    let reports = vec![TaskReport { exit, ..cluster.report_of(task, state, true) }];
    cluster.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
    cluster.run(10 * MINUTE);
}

fn deploy(cluster: &mut TestCluster, apps: Vec<App>) {
    assert!(matches!(cluster.change(apps, |change| change.force = true), Outcome::Deployed { .. }));
    cluster.run(MINUTE);
}

/// Returns each task as its app and its release.
fn running(cluster: &TestCluster) -> Vec<String> {
    let name =
        |task: &Arc<Task>| format!("{} {}", task.app.id, json!(task.app.env)["RELEASE"].as_str().unwrap());
    cluster.state.tasks.values().map(name).collect()
}

fn stopped(cluster: &TestCluster) -> Option<DeploymentId> {
    cluster
        .state
        .deployments
        .values()
        .find(|deployment| deployment.is_stopped())
        .map(|deployment| deployment.id)
}

#[test]
fn dependents_wait_for_the_success_of_a_task_that_runs_once_for_each_configuration() {
    let mut cluster = TestCluster::new(2, 1);
    deploy(&mut cluster, shop(1, never()));
    assert_eq!(running(&cluster), ["/migrate 1"]);
    exit(&mut cluster, "/migrate", 0);
    cluster.change_leader();
    deploy(&mut cluster, shop(1, never()));
    assert_eq!(running(&cluster), ["/web 1"]);
    let entry = &cluster.state.apps[&app_id("/migrate")];
    assert!(
        cluster.state.deployments.is_empty()
            && cluster.state.is_proven(entry, cluster.now)
            && entry.failures.is_empty()
    );
    assert!(app_waits(&cluster.state, entry, &Default::default(), cluster.now).is_empty());

    deploy(&mut cluster, shop(2, never()));
    assert_eq!(running(&cluster), ["/migrate 2", "/web 1"]);
    exit(&mut cluster, "/migrate", 0);
    assert_eq!(running(&cluster), ["/web 2"]);
}

#[test]
fn the_last_failure_stops_the_deployment_until_it_is_retried_or_corrected() {
    let mut cluster = TestCluster::new(2, 1);
    let twice = || json!({"policy": "ON_FAILURE", "attempts": 1});
    deploy(&mut cluster, shop(1, twice()));
    exit(&mut cluster, "/migrate", 1);
    assert_eq!((running(&cluster), stopped(&cluster)), (vec!["/migrate 1".to_owned()], None));
    exit(&mut cluster, "/migrate", 1);
    assert!(running(&cluster).is_empty());
    let id = stopped(&cluster).unwrap();
    cluster.apply(vec![Command::RetryDeployment { id }]);
    cluster.run(MINUTE);
    exit(&mut cluster, "/migrate", 0);
    assert_eq!(running(&cluster), ["/web 1"]);

    deploy(&mut cluster, shop(2, never()));
    exit(&mut cluster, "/migrate", 1);
    assert_eq!((running(&cluster), stopped(&cluster).is_some()), (vec!["/web 1".to_owned()], true));
    // Only the migration is corrected.
    deploy(&mut cluster, vec![shop(3, never()).remove(0), shop(2, never()).remove(1)]);
    assert_eq!(running(&cluster), ["/migrate 3", "/web 1"]);
    exit(&mut cluster, "/migrate", 0);
    assert_eq!((running(&cluster), cluster.state.deployments.len()), (vec!["/web 2".to_owned()], 0));
}

#[test]
fn a_new_app_waits_for_the_corrected_migration_too() {
    let mut cluster = TestCluster::new(2, 1);
    deploy(&mut cluster, shop(1, never()));
    exit(&mut cluster, "/migrate", 1);
    deploy(&mut cluster, vec![shop(2, never()).remove(0), shop(1, never()).remove(1)]);
    assert_eq!(running(&cluster), ["/migrate 2"]);
    exit(&mut cluster, "/migrate", 1);
    assert!(running(&cluster).is_empty());
    deploy(&mut cluster, vec![shop(3, never()).remove(0), shop(1, never()).remove(1)]);
    assert_eq!(running(&cluster), ["/migrate 3"]);
    exit(&mut cluster, "/migrate", 0);
    assert_eq!(running(&cluster), ["/web 1"]);
}

#[test]
fn a_change_of_only_the_dependent_app_does_not_overtake_a_migration_that_runs_or_has_failed() {
    for has_failed in [false, true] {
        let mut cluster = TestCluster::new(2, 1);
        deploy(&mut cluster, shop(1, never()));
        exit(&mut cluster, "/migrate", 0);
        deploy(&mut cluster, shop(2, never()));
        let first = cluster.ids(&app_id("/migrate"));
        if has_failed {
            exit(&mut cluster, "/migrate", 1);
        }
        deploy(&mut cluster, vec![shop(2, never()).remove(0), shop(3, never()).remove(1)]);
        assert_eq!(running(&cluster), ["/migrate 2", "/web 1"]);
        assert_eq!(cluster.ids(&app_id("/migrate")) != first, has_failed);
        exit(&mut cluster, "/migrate", 0);
        assert_eq!((running(&cluster), cluster.state.deployments.len()), (vec!["/web 3".to_owned()], 0));
    }
}

#[test]
fn a_rollback_after_a_failed_migration_runs_nothing_again() {
    let mut cluster = TestCluster::new(2, 1);
    deploy(&mut cluster, shop(1, never()));
    exit(&mut cluster, "/migrate", 0);
    let web = cluster.ids(&app_id("/web"));
    deploy(&mut cluster, shop(2, never()));
    exit(&mut cluster, "/migrate", 1);
    let (id, deployment) = (stopped(&cluster).unwrap(), DeploymentId(uuid::Uuid::from_u128(77)));
    cluster.apply(vec![Command::RevertDeployment { id, deployment }]);
    cluster.run(10 * MINUTE);
    assert_eq!((running(&cluster), cluster.state.deployments.len()), (vec!["/web 1".to_owned()], 0));
    assert_eq!(cluster.ids(&app_id("/web")), web);
}

#[test]
fn a_rollback_stops_a_migration_that_still_runs() {
    let mut cluster = TestCluster::new(2, 1);
    deploy(&mut cluster, shop(1, never()));
    exit(&mut cluster, "/migrate", 0);
    deploy(&mut cluster, shop(2, never()));
    assert_eq!(running(&cluster), ["/migrate 2", "/web 1"]);
    let id = cluster.state.deployments.values().next().unwrap().id;
    cluster
        .apply(vec![Command::RevertDeployment { id, deployment: DeploymentId(uuid::Uuid::from_u128(77)) }]);
    cluster.run(10 * MINUTE);
    assert_eq!(running(&cluster), ["/web 1"]);
    assert!(cluster.state.deployments.is_empty());
}

#[test]
fn a_service_that_never_restarts_survives_a_kill_and_stays_down_after_a_crash_until_it_is_deployed_again() {
    let (mut cluster, id) = (TestCluster::new(2, 1), app_id("/web"));
    let web = || vec![app("/web", json!({"env": {"RELEASE": "1"}, "restart": never()}))];
    deploy(&mut cluster, web());
    cluster.apply(vec![Command::KillTasks {
        tasks: cluster.ids(&id),
        wipe: false,
        reason: KillReason::Requested,
    }]);
    cluster.run(MINUTE);
    exit(&mut cluster, "/web", 2);
    assert!(running(&cluster).is_empty());
    let waits = app_waits(&cluster.state, &cluster.state.apps[&id], &Default::default(), cluster.now);
    assert!(waits[0].reason.to_string().contains("`restart` policy does not replace it"), "{waits:?}");
    deploy(&mut cluster, web());
    assert_eq!(running(&cluster), ["/web 1"]);
}

#[test]
fn an_unhealthy_task_stays_unless_it_is_new_in_a_release() {
    let (mut cluster, id) = (TestCluster::new(2, 1), app_id("/web"));
    let web = |release: &str| {
        let document = json!({"id": "/web", "cmd": "sleep", "env": {"RELEASE": release}, "keepUnhealthy": true,
            "healthChecks": [{"protocol": "COMMAND", "command": {"value": "true"}}]});
        vec![spec::app::create(&document, &spec::validation::features::Features::default()).unwrap()]
    };
    deploy(&mut cluster, web("1"));
    let before = cluster.ids(&id);
    cluster.unhealthy.insert(id.clone());
    cluster.rounds(50);
    assert_eq!((cluster.ids(&id), cluster.count(&id)), (before, (1, 0)));

    cluster.unhealthy.clear();
    cluster.run(MINUTE);
    cluster.deploy(web("2"));
    cluster.unhealthy.insert(id.clone());
    cluster.rounds(50);
    assert!(stopped(&cluster).is_some());
}

/// Returns an app that restarts in place, and has these `dependencyConditions`.
fn service(id: &str, release: u32, conditions: Value) -> App {
    let dependencies: Vec<_> = conditions.as_object().unwrap().keys().collect();
    app(
        id,
        json!({
            "env": {"RELEASE": release.to_string()}, "dependencies": dependencies, "dependencyConditions": conditions,
            "container": {"type": "DOCKER", "docker": {"image": "x", "forcePullImage": false, "privileged": false, "parameters": []}, "volumes": []},
            "restartInPlace": true,
        }),
    )
}

/// Reports the restarts of the task of `/web` that has its current definition.
fn report_crashes(cluster: &mut TestCluster, crashes: u32, state: TaskState) {
    use spec::wire::{RestartStage, TaskRestarts};
    let task = cluster.state.tasks_of(&app_id("/web")).max_by_key(|task| task.app.version).cloned().unwrap();
    let is_down = state == TaskState::Starting;
    let stage = if is_down { RestartStage::Restarting } else { RestartStage::Running };
    let exit = Some(TaskExit { code: Some(1), out_of_memory: false });
    let restarts =
        TaskRestarts { stage, crashes, starts: crashes - u32::from(is_down), exit, ..Default::default() };
    let reports =
        vec![TaskReport { restarts: Some(restarts.into()), ..cluster.report_of(&task, state, true) }];
    cluster.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
}

#[test]
fn an_app_with_conditions_waits_only_for_them_even_if_another_app_stops_the_deployment() {
    let mut cluster = TestCluster::with_docker(2, 1);
    cluster.answers_pre_pulls = true;
    let apps = |release| {
        vec![
            service("/eager", release, json!({"/migrate": "STARTED"})),
            service("/last", release, json!({"/eager": "READY"})),
            shop(release, never()).remove(0),
            service("/web", release, json!({"/migrate": "READY"})),
        ]
    };
    deploy(&mut cluster, apps(1));
    assert_eq!(running(&cluster), ["/eager 1", "/last 1", "/migrate 1"]);
    let waits =
        app_waits(&cluster.state, &cluster.state.apps[&app_id("/web")], &Default::default(), cluster.now);
    assert!(waits[0].reason.to_string().starts_with("/migrate has to run first"));
    exit(&mut cluster, "/migrate", 0);
    assert!(cluster.state.deployments.is_empty());

    cluster.hanging.insert(app_id("/eager"));
    deploy(&mut cluster, apps(2));
    cluster.hanging.clear();
    exit(&mut cluster, "/migrate", 1);
    assert_eq!(running(&cluster), ["/eager 2", "/last 2", "/web 1"]);
    cluster.apply(vec![Command::RetryDeployment { id: stopped(&cluster).unwrap() }]);
    cluster.run(MINUTE);
    exit(&mut cluster, "/migrate", 0);
    assert_eq!(running(&cluster), ["/eager 2", "/last 2", "/web 2"]);
}

#[test]
fn crashes_in_place_fail_a_release_unless_they_end_while_its_other_apps_start() {
    for (db_release, recovers, web) in [(1, false, "/web 1"), (2, false, "/web 1"), (2, true, "/web 2")] {
        let mut cluster = TestCluster::with_docker(2, 1);
        cluster.answers_pre_pulls = true;
        let apps = |db, web| vec![service("/db", db, json!({})), service("/web", web, json!({}))];
        deploy(&mut cluster, apps(1, 1));
        cluster.deploy(apps(db_release, 2));
        cluster.run(500);
        report_crashes(&mut cluster, 1, TaskState::Starting);
        assert_eq!(stopped(&cluster).is_some(), db_release == 1);
        assert_eq!(cluster.count(&app_id("/web")), (2, 1));
        if db_release == 2 {
            cluster.run(10 * MINUTE);
            report_crashes(&mut cluster, if recovers { 1 } else { 2 }, TaskState::Running);
        }
        cluster.run(MINUTE);
        assert_eq!(running(&cluster)[1..], [web]);
        assert_eq!(cluster.state.deployments.is_empty(), recovers);
    }
}
