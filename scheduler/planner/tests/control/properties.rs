//! Property test of the control loop: after any changes in any order, with failing agents and tasks, and once
//! the failures have stopped, everything wanted runs and nothing else.

use diagnosis::waits::{Wait, app_waits, deployment_waits};
use proptest::prelude::*;
use serde_json::json;
use state::testing::fixture::{app, app_id};

use super::*;

/// A change of the cluster, a failure, or its end.
#[derive(Clone, Debug)]
enum ClusterEvent {
    Put { app: u8, instances: u32, cmd: u8, healthy: u8, over: u8, release: (u32, u32, bool), force: bool },
    PutAll { cmd: u8, force: bool },
    Remove { app: u8 },
    Restart { app: u8 },
    Kill { nth: usize, wipe: bool },
    Lose { agent: usize },
    Return { agent: usize },
    Fail { app: u8 },
    Hang { app: u8 },
    Deafen { app: u8 },
    Mend,
    Elect,
    Cancel,
    Revert,
    Decide,
    Pass { millis: u64 },
}

fn any_cluster_event() -> impl Strategy<Value = ClusterEvent> {
    use ClusterEvent::*;
    prop_oneof![
        6 => (0u8..3, 0u32..5, 0u8..3, 0u8..3, 0u8..3, (0u32..8, 0u32..3, any::<bool>()), any::<bool>()).prop_map(
            |(app, instances, cmd, healthy, over, release, force)| {
                Put { app, instances, cmd, healthy, over, release, force }
            }),
        1 => (0u8..3, any::<bool>()).prop_map(|(cmd, force)| PutAll { cmd, force }),
        1 => (0u8..3).prop_map(|app| Remove { app }),
        1 => (0u8..3).prop_map(|app| Restart { app }),
        2 => (any::<usize>(), any::<bool>()).prop_map(|(nth, wipe)| Kill { nth, wipe }),
        1 => (0usize..3).prop_map(|agent| Lose { agent }),
        1 => (0usize..3).prop_map(|agent| Return { agent }),
        1 => (0u8..3).prop_map(|app| Fail { app }),
        1 => (0u8..3).prop_map(|app| Hang { app }),
        1 => (0u8..3).prop_map(|app| Deafen { app }),
        1 => Just(Mend),
        1 => Just(Elect),
        1 => Just(Cancel),
        1 => Just(Revert),
        1 => Just(Decide),
        8 => (1u64..100_000).prop_map(|millis| Pass { millis }),
    ]
}

fn name(app: u8) -> AppId {
    app_id(["/a", "/b", "/c"][usize::from(app)])
}

fn apply_event(cluster: &mut TestCluster, event: &ClusterEvent) {
    let agent =
        |cluster: &TestCluster, n: usize| cluster.state.agents.keys().nth(n).cloned().expect("three agents");
    match *event {
        ClusterEvent::Put { app: n, instances, cmd, healthy, over, release, force } => {
            let [healthy, over] = [healthy, over].map(|part| f64::from(part) / 2.0);
            let (seconds, canary, auto_revert) = release;
            let indexed = cmd == 2;
            let (over, canary) = if indexed { (0.0, 0) } else { (over, canary) };
            let docker = json!({"image": "web", "forcePullImage": false, "privileged": false});
            let container = json!({"type": "DOCKER", "docker": docker, "volumes": []});
            let document = json!({"instances": instances, "cmd": format!("sleep {cmd}"), "indexed": indexed,
                "container": if cmd == 0 { json!(null) } else { container },
                "upgradeStrategy": {"minimumHealthCapacity": healthy, "maximumOverCapacity": over,
                    "minHealthySeconds": seconds, "canary": canary, "autoRevert": auto_revert},
                "unreachableStrategy": {"inactiveAfterSeconds": 20, "expungeAfterSeconds": 50},
                "dependencies": if n > 0 { json!([name(n - 1).as_str()]) } else { json!([]) }});
            cluster.change(vec![app(name(n).as_str(), document)], |deploy| deploy.force = force);
        }
        ClusterEvent::PutAll { cmd, force } => {
            let apps = cluster.state.apps.values().filter(|entry| !entry.is_removed);
            let command = Some(format!("sleep {cmd}"));
            let apps = apps.map(|entry| App { cmd: command.clone(), ..App::clone(&entry.app) }).collect();
            cluster.change(apps, |deploy| deploy.force = force);
        }
        ClusterEvent::Remove { app } => {
            drop(cluster.change(vec![], |deploy| deploy.remove = vec![name(app)]))
        }
        ClusterEvent::Restart { app } => {
            drop(cluster.change(vec![], |deploy| deploy.restart = vec![name(app)]))
        }
        ClusterEvent::Kill { nth, wipe } if !cluster.state.tasks.is_empty() => {
            let task = cluster.state.tasks.keys().nth(nth % cluster.state.tasks.len()).cloned();
            let tasks = task.into_iter().collect();
            cluster.apply(vec![Command::KillTasks { tasks, wipe, reason: KillReason::Requested }]);
        }
        ClusterEvent::Kill { .. } => {}
        ClusterEvent::Lose { agent: n } => cluster.lose(&agent(cluster, n)),
        ClusterEvent::Return { agent: n } => cluster.bring_back(&agent(cluster, n)),
        ClusterEvent::Fail { app } => drop(cluster.failing.insert(name(app))),
        ClusterEvent::Hang { app } => drop(cluster.hanging.insert(name(app))),
        ClusterEvent::Deafen { app } => drop(cluster.ignoring_kills.insert(name(app))),
        ClusterEvent::Mend => mend(cluster),
        ClusterEvent::Elect => cluster.change_leader(),
        ClusterEvent::Cancel => {
            let id = cluster.state.deployments.keys().next().copied();
            id.map(|id| cluster.apply(vec![Command::CancelDeployment { id }]));
        }
        ClusterEvent::Revert => {
            let deployment = DeploymentId(Uuid::from_u128(u128::from(cluster.state.index) + 1));
            let id = cluster.state.deployments.keys().next().copied();
            id.map(|id| cluster.apply(vec![Command::RevertDeployment { id, deployment }]));
        }
        ClusterEvent::Decide => decide(cluster),
        ClusterEvent::Pass { millis } => cluster.run(millis),
    }
}

/// Continues every deployment that waits for a person.
fn decide(cluster: &mut TestCluster) {
    let deployments: Vec<_> = cluster.state.deployments.values().cloned().collect();
    for deployment in deployments {
        cluster.apply(vec![Command::RetryDeployment { id: deployment.id }]);
        for release in deployment.releases.iter() {
            cluster.apply(vec![Command::PromoteCanaries { app: release.app.clone() }]);
        }
    }
}

/// Whether every deployment waits for the decision of a person, or for another one.
fn awaits_decisions(cluster: &TestCluster) -> bool {
    let (state, reports) = (&cluster.state, cluster.memory.queue_reports());
    state.deployments.values().filter(|deployment| deployment.awaited().is_none()).all(|deployment| {
        let waits = deployment_waits(state, deployment, &reports, cluster.now);
        waits.first().is_some_and(Wait::needs_decision)
    })
}

/// Returns an app that no deployment changes, that has too few serving tasks, and that does not say why.
fn app_without_reason(cluster: &TestCluster) -> Option<&AppId> {
    let (state, reports) = (&cluster.state, cluster.memory.queue_reports());
    let maintained = state
        .apps
        .values()
        .filter(|entry| !entry.is_removed && matches!(state.phase(&entry.app.id), AppPhase::Maintained));
    let mut silent = maintained.filter(|entry| {
        let serving = state.tasks_of(&entry.app.id).filter(|task| task.is_serving()).count();
        serving < entry.app.instances as usize && app_waits(state, entry, &reports, cluster.now).is_empty()
    });
    silent.next().map(|entry| &entry.app.id)
}

fn mend(cluster: &mut TestCluster) {
    cluster.failing.clear();
    cluster.hanging.clear();
    cluster.ignoring_kills.clear();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn every_app_converges_after_random_events(events in prop::collection::vec(any_cluster_event(), 1..40), seed: u64) {
        let mut cluster = TestCluster::with_docker(3, seed);
        cluster.answers_pre_pulls = true;
        for event in &events {
            apply_event(&mut cluster, event);
            prop_assert_eq!(app_without_reason(&cluster), None);
        }
        mend(&mut cluster);
        let away: Vec<_> = cluster.away.iter().cloned().collect();
        away.iter().for_each(|agent| cluster.bring_back(agent));
        // Longer than any launch delay, timeout and unreachable strategy. Each deployment may ask for decisions
        // on three apps.
        for _ in 0..10 {
            cluster.run(20 * 60_000);
            prop_assert!(awaits_decisions(&cluster), "{:#?}", cluster.state.deployments);
            decide(&mut cluster);
        }
        prop_assert!(cluster.state.deployments.is_empty(), "{:#?}", cluster.state.deployments);
        for (id, entry) in &cluster.state.apps {
            prop_assert!(!entry.is_removed, "{id} was removed and stays");
            let tasks: Vec<_> = cluster.state.tasks_of(id).collect();
            prop_assert_eq!(tasks.len(), entry.app.instances as usize, "{:#?}", tasks);
            prop_assert!(tasks.iter().all(|task| task.is_healthy() && task.goal == Goal::Running));
            prop_assert_eq!(entry.task_summary.excess_indexes, 0, "{:#?}", tasks);
        }
        prop_assert!(cluster.state.tasks.keys().all(|task| cluster.state.app_of(task).is_some()));
        prop_assert!(cluster.memory.queue_reports().is_empty());
    }
}
