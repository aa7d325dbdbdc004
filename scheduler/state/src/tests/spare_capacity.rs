//! Elastic runs and backup tasks in `apply`: commands that come late or twice, and snapshots in the middle of a change.

use base::ids::{AgentId, RunId};
use serde_json::json;
use spec::wire::TaskState;

use crate::testing::cluster::*;
use crate::testing::fixture::job;
use crate::testing::runs::newer_info;
use crate::*;

fn newer_agents(test: &TestState) -> Vec<AgentId> {
    let agents = test.state.agents.values().filter(|agent| agent.info.version.as_str() >= "0.3");
    let open = agents.filter(|agent| agent.presence == Presence::NotLost && !agent.is_cordoned());
    open.map(|agent| agent.id.clone()).collect()
}

fn places(test: &TestState, run: &RunId, count: usize) -> GangPlacement {
    let agent = newer_agents(test).pop().unwrap();
    let place = InstancePlace { rank: 0, agent, host_ports: vec![], devices: vec![] };
    GangPlacement { run: run.clone(), places: vec![place; count] }
}

fn report_all(test: &mut TestState, run: &RunId, state: TaskState) {
    let started = test.state.tasks_of_run(run).filter(|task| !task.waits_to_start);
    for task in Vec::from_iter(started.map(|task| task.id.clone())) {
        test.report_state(&task, state);
    }
}

/// Returns a run of 2 to 4 instances that has started with 2.
fn start_elastic(test: &mut TestState) -> RunId {
    let roles = json!([{"name": "worker", "instances": 2, "maxInstances": 4}]);
    test.run_job(JobCommand::Create { job: job("elastic", json!({"roles": roles}), json!({"cpus": 0.01})) });
    let run = test.start("elastic");
    for count in [1, 5, 2, 2] {
        test.run_job(JobCommand::SizeGang(places(test, &run, count)));
    }
    assert_eq!(test.state.tasks_of_run(&run).count(), 2, "only the first size within the range counts");
    report_all(test, &run, TaskState::Running);
    run
}

/// Leaves a run in the middle of its growth, and an index with two tasks.
pub(super) fn use_spare_capacity(test: &mut TestState) {
    for _ in 0..2 {
        test.run(Command::RegisterAgent { id: None, info: newer_info() });
    }
    let run = start_elastic(test);
    test.run_job(JobCommand::GrowGang(places(test, &run, 1)));
    assert_eq!(test.state.runs[&run].job.instances(), 3);

    let array = json!({"array": {"indexes": "0-1", "backupTasks": true}});
    test.run_job(JobCommand::Create { job: job("raced", array, json!({"cpus": 0.01})) });
    let (run, mut agents) = (test.start("raced"), newer_agents(test));
    let mut placement = || RunPlacement {
        run: run.clone(),
        agent: agents.pop().unwrap(),
        host_ports: vec![],
        devices: vec![],
    };
    test.run_job(JobCommand::Place(vec![placement(); 2]));
    let tasks = Vec::from_iter(test.state.tasks_of_run(&run).map(|task| task.id.clone()));
    test.report_state(&tasks[0], TaskState::Finished);
    test.run_job(JobCommand::PlaceBackupTask { slow: tasks[1].clone(), placement: placement() });
    assert_eq!(test.state.tasks_of_run(&run).count(), 2);
}

#[test]
fn a_snapshot_has_a_growing_run_and_both_tasks_of_an_index() {
    let mut test = TestState::with_jobs([]);
    use_spare_capacity(&mut test);
    let restored = State::restore(test.state.snapshot()).unwrap();
    assert_eq!((&restored.runs, &restored.tasks), (&test.state.runs, &test.state.tasks));
}

#[test]
fn a_growth_that_comes_twice_or_exceeds_the_maximum_changes_nothing() {
    let mut test = TestState::with_jobs([]);
    let run = start_elastic(&mut test);
    for count in [3, 1, 1] {
        test.run_job(JobCommand::GrowGang(places(&test, &run, count)));
    }
    report_all(&mut test, &run, TaskState::Killed);

    let grown = &test.state.runs[&run];
    assert_eq!(Vec::from_iter(grown.info.sizes.iter().map(|change| change.instances)), [2, 3]);
    assert_eq!(grown.gang.as_ref().unwrap().restarts, Restarts { count: 1, ..Restarts::default() });
    assert_eq!(grown.submitted_job().instances(), 2, "a run that resumes it has the same range");
}

#[test]
fn the_record_of_an_elastic_run_has_its_largest_size() {
    let mut test = TestState::with_jobs([]);
    let run = start_elastic(&mut test);
    test.run_job(JobCommand::GrowGang(places(&test, &run, 2)));
    report_all(&mut test, &run, TaskState::Killed);
    report_all(&mut test, &run, TaskState::Running);

    // All instances restart after a failure, and the run chooses its size again.
    let first = test.state.tasks_of_run(&run).next().unwrap().id.clone();
    test.report_state(&first, TaskState::Gone);
    report_all(&mut test, &run, TaskState::Killed);
    test.run_job(JobCommand::Stop { run: run.clone(), reason: StopReason::Requested });
    report_all(&mut test, &run, TaskState::Killed);

    assert_eq!(test.state.history.find(&run).unwrap().resources.cpus_milli, 4 * 10);
}
