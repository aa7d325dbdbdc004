//! Tests of the failures that the state keeps of each app.

use spec::limits::FAILURES_MAX;
use spec::task::fault::TaskFault;
use spec::wire::TaskExit;

use super::*;

/// Places the only task of /web, and lets it end so.
fn end(test: &mut TestState, state: TaskState, exit: Option<TaskExit>) -> TaskId {
    let task = test.place("/web", 0, &[31_000]).remove(0);
    test.advance(1000);
    test.report(TaskReport { exit, ..test.task_report(&task, 1, state) });
    task
}

fn with_web() -> TestState {
    TestState::with_settled(1, vec![app("/web", json!({"instances": 1}))])
}

fn memory() -> Option<TaskExit> {
    Some(TaskExit { code: Some(137), out_of_memory: true })
}

#[test]
fn the_newest_failures_are_kept_with_their_cause() {
    let mut test = with_web();
    let first = end(&mut test, TaskState::Failed, Some(TaskExit { code: Some(3), out_of_memory: false }));
    let failure = test.entry("/web").failures[0].clone();
    assert_eq!((&failure.task, failure.exit_code, failure.cause), (&first, Some(3), FailureCause::Ended));
    assert_eq!((failure.at.millis(), &*failure.host), (test.at, "10.0.0.1"));
    for _ in 0..FAILURES_MAX + 3 {
        end(&mut test, TaskState::Finished, Some(TaskExit { code: Some(0), out_of_memory: false }));
    }
    let entry = test.entry("/web");
    assert_eq!(entry.failures.len(), FAILURES_MAX);
    assert_eq!(entry.last_failure().map(|failure| &failure.task), Some(&first), "Marathon still shows it");
    let last = end(&mut test, TaskState::Failed, None);
    let tasks: Vec<_> = test.entry("/web").failures.iter().map(|failure| failure.task.clone()).collect();
    assert_eq!((tasks.len(), tasks.last()), (FAILURES_MAX, Some(&last)));
    assert!(!tasks.contains(&first));
    assert_eq!(broken_invariants(&test.state), [""; 0]);
    assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>()), Ok(test.state));
}

/// Otherwise new failures seem old where the clock of the agent is behind, and repeated ones are not noticed.
#[test]
fn a_task_has_not_failed_before_it_was_placed_or_started() {
    // Masters of 0.2 take the time of the report and keep one failure, and all must agree.
    for (master, expected) in [(None, vec![1_000_000, 1_002_000]), (Some("0.2.0"), vec![3])] {
        let mut test = with_web();
        test.add_master(master);
        for is_started in [false, true] {
            let task = test.place("/web", 0, &[31_000]).remove(0);
            test.advance(1_000);
            if is_started {
                test.report_state(&task, TaskState::Running);
            }
            let failed = test.task_report(&task, 2, TaskState::Failed);
            test.report(TaskReport { at: Timestamp::from_millis(3), ..failed });
        }
        let times: Vec<_> = test.entry("/web").failures.iter().map(|failure| failure.at.millis()).collect();
        assert_eq!(times, expected, "{master:?}");
    }
}

#[test]
fn an_outage_begins_after_a_task_has_served() {
    // Masters of 0.2 do not keep the times of outages, and all must agree.
    for (master, expected) in [(None, Some(1_012_000)), (Some("0.2.0"), None)] {
        let mut test = TestState::new(1);
        test.add_master(master);
        test.settle(vec![app("/web", json!({"instances": 1}))]);
        for _ in 0..2 {
            let task = test.start_task("/web", 0, 31_000);
            test.advance(6_000);
            test.report_state(&task, TaskState::Failed);
        }
        let down_since = test.state.down_since(test.entry("/web"), Timestamp::from_millis(test.at));
        assert_eq!(down_since.map(Timestamp::millis), expected, "{master:?}");
        assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>()), Ok(test.state));
    }
}

#[test]
fn tasks_that_were_killed_for_memory_are_counted_until_the_configuration_changes() {
    let mut test = with_web();
    end(&mut test, TaskState::Failed, memory());
    end(&mut test, TaskState::Failed, memory());
    end(&mut test, TaskState::Failed, None);
    assert_eq!(test.entry("/web").memory_kills, 2);
    let causes: Vec<_> = test.entry("/web").failures.iter().map(|failure| failure.cause).collect();
    assert_eq!(causes, [FailureCause::Memory, FailureCause::Memory, FailureCause::Ended]);
    assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>()).as_ref(), Ok(&test.state));
    test.settle(vec![app("/web", json!({"instances": 2}))]);
    assert_eq!(test.entry("/web").memory_kills, 2, "scaling changes nothing");
    test.settle(vec![app("/web", json!({"instances": 2, "mem": 64}))]);
    assert_eq!((test.entry("/web").memory_kills, test.entry("/web").failures.len()), (0, 3));
}

#[test]
fn failures_and_restarts_are_counted_by_kind_until_the_configuration_changes() {
    let mut test = with_web();
    end(&mut test, TaskState::Failed, Some(TaskExit { code: Some(3), out_of_memory: false }));
    end(&mut test, TaskState::Failed, None);
    end(&mut test, TaskState::Finished, Some(TaskExit { code: Some(0), out_of_memory: false }));
    end(&mut test, TaskState::Gone, None);
    end(&mut test, TaskState::Failed, memory());
    let entry = test.entry("/web");
    let counts = FailureKind::ALL.map(|kind| entry.failure_counts.count(kind));
    assert_eq!((counts, entry.restarts), ([1, 1, 1, 1, 1, 0, 0], 4));
    assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>()).as_ref(), Ok(&test.state));
    test.settle(vec![app("/web", json!({"instances": 1, "mem": 64}))]);
    assert_eq!((test.entry("/web").failure_counts.total(), test.entry("/web").restarts), (0, 0));
}

#[test]
fn processes_that_are_killed_for_memory_are_counted_while_the_task_runs_on() {
    let mut test = with_web();
    let task = test.place("/web", 0, &[31_000]).remove(0);
    let running = |test: &TestState, seq, memory_kills| TaskReport {
        memory_kills,
        ..test.task_report(&task, seq, TaskState::Running)
    };
    for (seq, kills, expected) in [(1, 0, 0), (2, 2, 2), (3, 2, 2), (4, 3, 3)] {
        test.report(running(&test, seq, kills));
        assert_eq!(test.entry("/web").memory_kills, expected, "report {seq}");
    }
    assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>()).as_ref(), Ok(&test.state));
    // The last one of them ends the task.
    let ended = test.task_report(&task, 5, TaskState::Failed);
    test.report(TaskReport { memory_kills: 3, exit: memory(), ..ended });
    assert_eq!((test.entry("/web").memory_kills, test.entry("/web").failures.len()), (3, 1));
}

#[test]
fn a_task_that_did_not_start_in_time_leaves_its_progress() {
    let mut test = with_web();
    let task = test.place("/web", 0, &[31_000]).remove(0);
    let staging = test.task_report(&task, 1, TaskState::Staging);
    test.report(TaskReport { message: "Pulling web:1, 40 %".to_owned(), ..staging });
    assert_eq!(&*test.task(&task).progress, "Pulling web:1, 40 %");
    assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>()).as_ref(), Ok(&test.state));
    let kill = Command::KillTasks { tasks: vec![task.clone()], wipe: false, reason: KillReason::Overdue };
    test.run(kill);
    let failure = test.entry("/web").failures[0].clone();
    assert_eq!(failure.cause, FailureCause::Overdue);
    assert_eq!(failure.message, "Task was killed since it did not start in time: Pulling web:1, 40 %");
    assert_eq!(test.entry("/web").last_failure(), None, "Marathon shows none");
}

#[test]
fn a_running_task_has_no_progress() {
    let mut test = with_web();
    let task = test.place("/web", 0, &[31_000]).remove(0);
    test.report_state(&task, TaskState::Staging);
    test.report_state(&task, TaskState::Running);
    assert_eq!(&*test.task(&task).progress, "");
}

#[test]
fn older_masters_keep_the_failure_that_marathon_shows() {
    let mut test = TestState::new(1);
    let mut master = crate::testing::master_fixture::entry(1, "m");
    master.info.version = "0.2.0".to_owned();
    test.state.masters.insert(master.id, master.into());
    test.settle(vec![app("/web", json!({"instances": 1}))]);
    end(&mut test, TaskState::Failed, None);
    let last = end(&mut test, TaskState::Failed, None);
    end(&mut test, TaskState::Finished, None);
    let tasks: Vec<_> = test.entry("/web").failures.iter().map(|failure| failure.task.clone()).collect();
    assert_eq!(tasks, [last]);
    assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>()).as_ref(), Ok(&test.state));
}

#[test]
fn a_failure_keeps_the_fault_that_its_agent_has_reported() {
    let mut test = with_web();
    end(&mut test, TaskState::Failed, None);
    let (task, fault) = (test.place("/web", 0, &[31_000]).remove(0), Some(TaskFault::PortTaken(80)));
    test.report(TaskReport { fault, ..test.task_report(&task, 1, TaskState::Failed) });
    let faults: Vec<_> = test.entry("/web").failures.iter().map(|failure| failure.fault()).collect();
    assert_eq!(faults, [None, fault]);
    assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>().iter()).as_ref(), Ok(&test.state));
}
