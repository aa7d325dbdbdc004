//! Tests of backup tasks: which indexes get one, where, and from which capacity.

use base::ids::RunId;
use serde_json::json;

use super::*;
use crate::convergence::MINUTE;

/// Returns two agents with an array of two indexes that need a whole agent each. One has succeeded after a minute.
fn with_last_index(has_backup_tasks: bool) -> (TestCluster, RunId, Arc<Task>) {
    let mut cluster = TestCluster::new(2, 1);
    let array = json!({"array": {"indexes": "0-1", "backupTasks": has_backup_tasks}});
    let run = cluster.submit("sweep", array, json!({"cpus": 4}), 1).remove(0);
    cluster.run(MINUTE);
    cluster.finish(&run);
    let last = cluster.state.tasks_of_run(&run).next().unwrap().clone();
    (cluster, run, last)
}

fn backup_of(cluster: &TestCluster, slow: &Task) -> Option<Arc<Task>> {
    cluster
        .state
        .tasks
        .values()
        .find(|task| task.id.instance == slow.id.instance && task.id != slow.id)
        .cloned()
}

#[test]
fn a_slow_index_gets_one_backup_task_and_the_first_success_counts() {
    let (mut cluster, run, slow) = with_last_index(true);
    cluster.run(MINUTE / 4);
    assert_eq!(backup_of(&cluster, &slow), None, "it is not slow yet");

    cluster.change_leader();
    cluster.run(MINUTE);
    let backup = backup_of(&cluster, &slow).unwrap();
    assert_ne!(backup.agent, slow.agent);

    cluster.end_task(&backup, TaskState::Finished);
    let result = cluster.state.result_of(&cluster.state.runs[&run]);
    assert_eq!(
        result.map(|result| result.outcome),
        Some(RunOutcome::Succeeded),
        "nobody waits for the slow task"
    );
    cluster.run(1_000);
    let ended = cluster.state.past_run(&run).unwrap();
    let array = ended.info.array.as_ref().unwrap();
    assert_eq!((ended.outcome, array.backup_tasks, array.backup_wins), (RunOutcome::Succeeded, 1, 1));
}

#[test]
fn a_backup_task_that_fails_leaves_the_index_to_the_first_task() {
    let (mut cluster, run, slow) = with_last_index(true);
    cluster.run(MINUTE);
    cluster.end_task(&backup_of(&cluster, &slow).unwrap(), TaskState::Failed);
    cluster.run(MINUTE);
    assert_eq!(backup_of(&cluster, &slow), None);
    cluster.finish(&run);
    assert_eq!(cluster.state.past_run(&run).unwrap().outcome, RunOutcome::Succeeded);
}

#[test]
fn a_backup_task_needs_the_option_and_spare_capacity() {
    let (mut cluster, _, slow) = with_last_index(false);
    cluster.run(5 * MINUTE);
    assert_eq!(backup_of(&cluster, &slow), None);

    let (mut cluster, run, slow) = with_last_index(true);
    let others = [cluster.submit_one("low", -5, 4), cluster.submit_one("next", -5, 4)];
    cluster.run(MINUTE);
    assert!(cluster.wish_of(&run).starts_with("slow indexes wait for backup tasks"));
    cluster.finish(&others[0]);
    cluster.run(MINUTE);
    assert_eq!(
        (backup_of(&cluster, &slow), cluster.placed([&others[1]]), cluster.evicted_count()),
        (None, 1, 0)
    );
    cluster.finish(&others[1]);
    cluster.run(2_000);
    assert!(backup_of(&cluster, &slow).is_some());
}
