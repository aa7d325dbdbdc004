//! Tests of job arrays: which index starts next, and what its end means.

use base::ids::RunId;

use super::*;
use crate::testing::fixture::job;

impl TestState {
    /// Starts the next index of an array, ends it in that state, and returns it.
    fn run_index(&mut self, run: &RunId, state: TaskState) -> Option<u32> {
        let task = self.place_run(run);
        let index = self.state.runs[run].info.index_of(&task);
        self.report_state(&task, TaskState::Running);
        self.report_state(&task, state);
        index
    }

    fn rerun(&mut self, id: &str) -> Outcome {
        self.run_job(JobCommand::StartWith(RunRequest { only_failed: true, ..RunRequest::of(job_id(id)) }))
    }
}

/// Leaves an array with an index that has timed out, one that waits for a retry, and one that runs.
pub(super) fn use_array(test: &mut TestState) {
    let run = json!({"cpus": 0.01, "restart": {"policy": "ON_FAILURE"}, "maxRunSeconds": 60});
    test.run_job(JobCommand::Create {
        job: job("sweep", json!({"array": {"lines": ["a", "b", "c", "d"]}}), run),
    });
    let run = test.start("sweep");
    let slow = test.place_run(&run);
    test.run_job(JobCommand::TimeOut { tasks: vec![slow.clone()] });
    test.report_state(&slow, TaskState::Killed);
    test.run_index(&run, TaskState::Failed);
    test.place_run(&run);
}

#[test]
fn an_index_that_times_out_is_not_retried_and_one_that_fails_is() {
    let mut test = TestState::with_jobs([]);
    use_array(&mut test);
    let run = test.state.runs.values().next().unwrap().clone();
    let array = run.info.array.as_ref().unwrap();
    assert_eq!(
        (array.failed.iter().collect::<Vec<_>>(), array.delayed.len(), array.running.len()),
        (vec![0], 1, 1)
    );
    test.advance(1_000);
    let retry = test.place_run(&run.info.id);
    assert_eq!((run.info.index_of(&retry), retry.incarnation), (Some(1), 2));
}

#[test]
fn a_million_indexes_start_in_order_and_only_as_many_as_may_run_at_once() {
    let array = json!({"array": {"indexes": "5-1000004", "maxParallel": 2}});
    let mut test = TestState::with_jobs([job("sweep", array, json!({"cpus": 0.01}))]);
    let run = test.start("sweep");
    let placement =
        RunPlacement { run: run.clone(), agent: test.agent(0), host_ports: vec![], devices: vec![] };
    test.run_job(JobCommand::Place(vec![placement; 3]));
    let indexes = test.state.tasks_of_run(&run).map(|task| json!(task.app.env)["GANTRY_INDEX"].clone());
    assert_eq!(indexes.collect::<Vec<_>>(), ["5", "6"]);
    assert!(postcard::to_allocvec(&test.state.runs[&run].info).unwrap().len() < 200);
}

#[test]
fn a_rerun_has_the_indexes_that_failed_or_were_stopped() {
    let mut test = TestState::with_jobs([job("sweep", json!({"array": {"indexes": "0-30:10"}}), json!({}))]);
    let first = test.start("sweep");
    assert_eq!(test.run_index(&first, TaskState::Failed), Some(0));
    assert_eq!(test.run_index(&first, TaskState::Finished), Some(10));
    let stopped = test.place_run(&first);
    assert_eq!(test.rerun("sweep"), Outcome::Refused(RefusalReason::Job(JobRefusal::ArrayActive)));
    test.run_job(JobCommand::Stop { run: first, reason: StopReason::Requested });
    test.report_state(&stopped, TaskState::Killed);

    test.advance(1_000);
    let Outcome::RunStarted { id: second } = test.rerun("sweep") else { panic!("no run") };
    assert_eq!([(); 3].map(|()| test.run_index(&second, TaskState::Finished)), [0, 20, 30].map(Some));
    assert_eq!(test.outcomes("sweep"), [RunOutcome::Succeeded, RunOutcome::Stopped(StopReason::Requested)]);
    assert_eq!(test.rerun("sweep"), Outcome::Refused(RefusalReason::Job(JobRefusal::NoFailedIndexes)));
}

/// Leaves a numbered array with an index that was lost, one that is being requeued, and one that is cancelled.
pub(super) fn use_interrupts(test: &mut TestState) -> RunId {
    let fields = json!({"array": {"indexes": "0-2"}, "labels": {"GANTRY_NUMBERED": "true", "GANTRY_TEMPORARY": "true"}});
    let run = json!({"cpus": 0.01, "restart": {"policy": "NEVER", "requeueExitCode": 75, "requeueInterrupted": false}});
    test.run_job(JobCommand::Create { job: job("numbered", fields, run) });
    let run = test.start("numbered");
    test.run_index(&run, TaskState::Gone);
    test.place_run(&run);
    for (index, requeues) in [("1", true), ("2", false)] {
        test.run_job(JobCommand::Interrupt { run: run.clone(), indexes: index.parse().ok(), requeues });
    }
    run
}

#[test]
fn a_cancellation_overrides_a_requeue_and_the_ended_job_counts_against_no_limit() {
    let mut test = TestState::with_jobs([]);
    let run = use_interrupts(&mut test);
    let info = test.state.runs[&run].info.clone();
    assert_eq!((info.numbers(), info.attempts[0].cause), (1..5, Some(crate::AttemptCause::MachineLost)));
    test.run_job(JobCommand::Interrupt { run, indexes: None, requeues: false });
    test.report_state(&info.task_id(1, 1), TaskState::Killed);
    assert!(test.state.runs.is_empty() && test.state.group_use.is_empty());
}
