//! Init containers, and advice about the containers of pods.

use diagnosis::waits::app_waits;
use gantry_planner::control::LAUNCH_TIMEOUT_MILLIS;
use serde_json::json;
use spec::wire::ContainerReport;
use state::testing::fixture::{app_id, pod};

use super::*;

/// Returns a cluster with a pod whose task is staging.
fn staging() -> (TestCluster, AppId) {
    let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/pod"));
    cluster.hanging.insert(id.clone());
    cluster.deploy(vec![pod("/pod", json!({}))]);
    cluster.run(1_000);
    (cluster, id)
}

/// Reports the states of the only task and of its init container.
fn report_init(cluster: &mut TestCluster, whole: TaskState, state: TaskState) {
    let task = cluster.state.tasks.values().next().unwrap().clone();
    let containers = [ContainerReport { number: 1, state, at: cluster.now, exit_code: None }].into();
    let reports = vec![TaskReport { containers, ..cluster.report_of(&task, whole, true) }];
    cluster.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
}

#[test]
fn the_launch_timeout_begins_anew_after_an_init_container() {
    let (mut cluster, id) = staging();
    let tasks = cluster.ids(&id);
    report_init(&mut cluster, TaskState::Staging, TaskState::Running);
    cluster.change_leader();
    cluster.run(3 * LAUNCH_TIMEOUT_MILLIS);
    let reason = task_text(&cluster.state, &cluster.state.tasks[&tasks[0]]);
    assert_eq!(reason.unwrap(), "the task has not started yet: its init container setup runs");
    report_init(&mut cluster, TaskState::Staging, TaskState::Finished);
    cluster.run(LAUNCH_TIMEOUT_MILLIS - 1_000);
    assert_eq!(cluster.ids(&id), tasks);
    cluster.run(2_000);
    assert_eq!(cluster.state.apps[&id].failures[0].cause, FailureCause::Overdue);
}

#[test]
fn the_advice_names_the_log_of_the_container_that_fails() {
    let (mut cluster, id) = staging();
    for _ in 0..REPEATED_FAILURES_MIN {
        cluster.run(10_000);
        report_init(&mut cluster, TaskState::Failed, TaskState::Failed);
    }
    let reports = cluster.memory.queue_reports();
    let wait = app_waits(&cluster.state, &cluster.state.apps[&id], &reports, cluster.now).remove(0);
    let advice = wait.advice.unwrap().to_string();
    assert!(advice.contains("`clusterctl logs /pod --container setup`"), "{advice}");
}
