//! Tests of task reports: they move tasks forward, end them, and begin launch delays.

use spec::wire::{HealthReport, ReadinessReport};

use super::*;

fn delay(test: &TestState) -> Option<(u64, u64)> {
    test.entry("/web").delay.map(|delay| (delay.millis, delay.since.millis()))
}

fn placed() -> (TestState, TaskId) {
    let mut test = TestState::with_settled(2, vec![app("/web", json!({"instances": 1}))]);
    let task = test.place("/web", 0, &[31_000]).remove(0);
    (test, task)
}

pub(super) fn health(check: u32, alive: bool) -> HealthReport {
    HealthReport {
        check,
        alive,
        consecutive_failures: 0,
        first_success: None,
        last_success: None,
        last_failure: None,
        last_failure_cause: (!alive).then(|| "404".to_owned()),
    }
}

#[test]
fn conditions_only_move_forward() {
    let (mut test, task) = placed();
    let steps = [
        (TaskState::Staging, Condition::Staging),
        (TaskState::Running, Condition::Running),
        (TaskState::Starting, Condition::Running),
        (TaskState::Killing, Condition::Killing),
        (TaskState::Running, Condition::Killing),
    ];
    for (reported, condition) in steps {
        test.report_state(&task, reported);
        assert_eq!(test.task(&task).condition, condition, "{reported:?}");
    }
    assert!(test.events.is_empty());
}

#[test]
fn older_reports_are_ignored() {
    let (mut test, task) = placed();
    let numbered = |test: &TestState, seq, state| test.task_report(&task, seq, state);
    test.report(numbered(&test, 5, TaskState::Staging));
    test.report(numbered(&test, 4, TaskState::Running));
    assert_eq!(test.task(&task).condition, Condition::Staging);
    test.report(numbered(&test, 4, TaskState::Failed));
    assert!(test.state.tasks.contains_key(&task));
    test.report(numbered(&test, 5, TaskState::Staging));
    assert!(test.events.is_empty(), "a repeated report changes nothing");
}

#[test]
fn the_start_time_is_not_before_the_staging_time() {
    let (mut test, task) = placed();
    test.advance(1000);
    let early =
        TaskReport { at: Timestamp::from_millis(3), ..test.task_report(&task, 1, TaskState::Running) };
    test.report(early);
    assert_eq!(test.task(&task).started_at, Some(test.task(&task).staged_at));
    assert_eq!(test.task(&task).condition_since.millis(), test.at);
    assert!(matches!(&test.events[..], [Event::TaskChanged { message, .. }] if message == "so it is"));
}

#[test]
fn an_ended_task_is_gone_and_its_instance_waits() {
    let (mut test, task) = placed();
    test.report_state(&task, TaskState::Running);
    test.report_state(&task, TaskState::Finished);
    let agent = &test.state.agents[&test.agent(0)];
    assert!(test.state.tasks.is_empty() && agent.ports.is_empty() && agent.tasks.is_empty());
    assert_eq!(agent.reserved, Resources::default());
    let vacant: Vec<_> = test.entry("/web").pending_restarts.iter().copied().collect();
    assert_eq!(vacant, [PendingRestart { uuid: task.instance.uuid, incarnation: 2 }]);
    assert_eq!(delay(&test), Some((10_000, test.at)), "an exit with code 0 counts too");
    let entry = test.entry("/web");
    assert_eq!(entry.last_failure(), None, "Marathon does not show it as a failure");
    assert_eq!(entry.failures.last().map(|failure| failure.state), Some(TaskState::Finished));
}

#[test]
fn failures_grow_the_delay_up_to_its_maximum_and_leave_their_reason() {
    let (mut test, mut task) = placed();
    for millis in [10_000, 20_000, 40_000, 80_000, 160_000, 300_000, 300_000] {
        test.advance(1000);
        test.report_state(&task, TaskState::Failed);
        assert_eq!(delay(&test), Some((millis, test.at)));
        let failure = test.entry("/web").last_failure().unwrap();
        assert_eq!((&failure.task, failure.state, &*failure.host), (&task, TaskState::Failed, "10.0.0.1"));
        task = test.place("/web", 0, &[31_000]).remove(0);
    }
}

/// Lets the task of /web fail again and again, each time `pause` after the end of the delay, and returns the
/// delays in seconds.
fn delays(test: &mut TestState, count: usize, pause: u64) -> Vec<u64> {
    let next_delay = |_| {
        let task = test.place("/web", 0, &[31_000]).remove(0);
        test.report_state(&task, TaskState::Failed);
        let millis = delay(test).expect("it has failed").0;
        test.advance(millis + pause);
        millis / 1000
    };
    (0..count).map(next_delay).collect()
}

#[test]
fn a_delay_stays_at_its_maximum_until_that_time_has_passed_after_it() {
    let web = || vec![app("/web", json!({"instances": 1, "maxLaunchDelaySeconds": 40}))];
    let mut test = TestState::new(1);
    test.settle(web());
    assert_eq!(delays(&mut test, 5, 1000), [10, 20, 40, 40, 40]);
    assert_eq!(delays(&mut test, 1, 40_001), [40]);
    assert_eq!(delays(&mut test, 1, 0), [10], "starts over");
    // While there is a master that does not know this rule, the earlier one applies.
    let mut test = TestState::new(1);
    let mut master = crate::testing::master_fixture::entry(1, "m");
    master.info.version = "0.2.0".to_owned();
    test.state.masters.insert(master.id, master.into());
    test.settle(web());
    assert_eq!(delays(&mut test, 5, 1000), [10, 20, 40, 10, 20]);
}

#[test]
fn an_app_without_back_off_starts_again_once_a_second() {
    let mut test = TestState::new(1);
    test.settle(vec![app("/web", json!({"instances": 2, "backoffSeconds": 0}))]);
    let [first, second] = &test.place("/web", 0, &[31_000, 31_001])[..] else { panic!("two tasks") };
    test.report_state(first, TaskState::Failed);
    let begun = test.at;
    assert_eq!(delay(&test), Some((1000, begun)));
    test.advance(900);
    test.report_state(second, TaskState::Running);
    test.report_state(second, TaskState::Failed);
    assert_eq!(delay(&test), Some((1000, begun)), "neither a start nor a failure prolongs it");
    test.advance(100);
    assert_eq!(delays(&mut test, 3, 0), [1, 1, 1]);
}

/// A database that all tasks need has restarted, or their machine.
#[test]
fn tasks_that_fail_together_delay_the_next_launch_like_one() {
    for (version, delays) in
        [("0.2.0".to_owned(), [40_000, 80_000]), (MasterInfo::own_version(), [10_000, 20_000])]
    {
        let mut test = TestState::new(1);
        let mut master = crate::testing::master_fixture::entry(1, "m");
        master.info.version = version;
        test.state.masters.insert(master.id, master.into());
        let tasks = test.run_app(app("/web", json!({"instances": 3})));
        for task in &tasks {
            test.advance(100);
            test.report_state(task, TaskState::Failed);
        }
        assert_eq!(delay(&test).map(|delay| delay.0), Some(delays[0]));
        assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>()).as_ref(), Ok(&test.state));
        // One that was started after them has failed again.
        test.advance(delays[0]);
        let again = test.place("/web", 0, &[31_000]).remove(0);
        test.report_state(&again, TaskState::Failed);
        assert_eq!(delay(&test), Some((delays[1], test.at)));
    }
}

#[test]
fn running_advances_the_delay_and_a_long_run_ends_it() {
    let (mut test, task) = placed();
    test.report_state(&task, TaskState::Failed);
    let task = test.place("/web", 0, &[31_000]).remove(0);
    test.advance(5000);
    test.report_state(&task, TaskState::Running);
    assert_eq!(delay(&test), Some((10_000, test.at)));
    assert!(test.events.iter().any(|event| matches!(event, Event::DelayChanged { .. })));
    test.advance(310_001);
    test.report_state(&task, TaskState::Failed);
    assert_eq!(delay(&test), Some((10_000, test.at)), "starts over");
}

#[test]
fn a_kill_is_a_failure_only_when_health_was_the_reason() {
    let (mut test, task) = placed();
    test.report_state(&task, TaskState::Killed);
    assert_eq!((delay(&test), test.entry("/web").failures.len()), (None, 0));
    let task = test.place("/web", 0, &[31_000]).remove(0);
    let killed = TaskReport { unhealthy_kill: true, ..test.task_report(&task, 1, TaskState::Killed) };
    test.report(killed);
    assert_eq!(delay(&test), Some((10_000, test.at)));
    let message = &test.entry("/web").last_failure().unwrap().message;
    assert_eq!(message, "Task was killed since health check failed. Reason: so it is");
}

#[test]
fn tasks_of_an_old_definition_do_not_slow_the_new_one_down() {
    let (mut test, task) = placed();
    test.deploy(vec![app("/web", json!({"instances": 1, "cmd": "new"}))]);
    test.report_state(&task, TaskState::Failed);
    assert_eq!(delay(&test), None);
    assert_eq!(test.entry("/web").pending_restarts.len(), 1);
}

#[test]
fn health_results_are_one_for_each_check_of_the_app() {
    let check = json!([{"protocol": "HTTP", "delaySeconds": 0, "gracePeriodSeconds": 300, "timeoutSeconds": 5,
        "intervalSeconds": 60, "ipProtocol": "IPv4", "maxConsecutiveFailures": 3}]);
    let mut test = TestState::new(1);
    test.settle(vec![app("/web", json!({"instances": 1, "healthChecks": check}))]);
    let task = test.place("/web", 0, &[31_000]).remove(0);
    let running = test.task_report(&task, 1, TaskState::Running);
    test.report(running.clone());
    assert!(!test.task(&task).is_healthy(), "no result yet");
    let results = vec![health(7, false), health(0, true), health(0, false)];
    test.report(TaskReport { seq: 2, health: results, ..running.clone() });
    assert!(
        matches!(&test.events[..], [Event::TaskHealth { before, .. }] if before.health_verdict().is_none())
    );
    assert_eq!(test.task(&task).health.len(), 1);
    assert!(test.task(&task).is_healthy());
    test.report(TaskReport { seq: 3, health: vec![health(0, false)], ..running });
    assert!(
        matches!(&test.events[..], [Event::TaskHealth { before, .. }] if before.health_verdict() == Some(true))
    );
    assert_eq!(test.task(&task).health_verdict(), None, "a failure within the grace period is not counted");
    assert!(!test.task(&task).is_healthy());
}

/// Agents of earlier versions have no results after a restart until they have checked the task again.
#[test]
fn a_check_without_a_new_result_keeps_its_last_one() {
    let check = json!({"protocol": "HTTP", "delaySeconds": 0, "gracePeriodSeconds": 300, "timeoutSeconds": 5,
        "intervalSeconds": 60, "ipProtocol": "IPv4", "maxConsecutiveFailures": 3});
    let readiness = json!({"name": "r", "protocol": "HTTP", "path": "/", "portName": "http", "intervalSeconds": 30,
        "timeoutSeconds": 10, "httpStatusCodesForReady": [200], "preserveLastResponse": false});
    let web = app(
        "/web",
        json!({"instances": 1, "healthChecks": [check.clone(), check], "readinessChecks": [readiness]}),
    );
    // Masters of 0.2 take such a report as it is, and all masters must agree.
    for (version, keeps) in [("0.2.0".to_owned(), false), (MasterInfo::own_version(), true)] {
        let mut test = TestState::new(1);
        let mut master = crate::testing::master_fixture::entry(1, "m");
        master.info.version = version;
        test.state.masters.insert(master.id, master.into());
        test.settle(vec![web.clone()]);
        let task = test.place("/web", 0, &[31_000]).remove(0);
        let report = |seq, health, readiness| {
            let report = TaskReport::new(task.clone(), seq, TaskState::Running, Timestamp::default());
            TaskReport { health, readiness, ..report }
        };
        let ready = ReadinessReport { name: "r".to_owned(), ready: true, last_response: None };
        test.report(report(1, vec![health(0, true), health(1, true)], vec![ready]));
        assert!(test.task(&task).is_healthy() && test.task(&task).passes_readiness_checks());
        test.report(report(2, vec![], vec![]));
        assert_eq!(
            [test.task(&task).is_healthy(), test.task(&task).passes_readiness_checks()],
            [keeps, keeps]
        );
        test.report(report(3, vec![health(0, false)], vec![]));
        let alive: Vec<bool> = test.task(&task).health.iter().map(|result| result.alive).collect();
        assert_eq!(alive, if keeps { vec![false, true] } else { vec![false] });
    }
}

#[test]
fn reports_of_unknown_tasks_and_wrong_agents_change_no_task() {
    let (mut test, task) = placed();
    let other_task = TaskId { incarnation: 9, ..task.clone() };
    test.report(test.task_report(&other_task, 1, TaskState::Running));
    assert!(matches!(&test.events[..], [Event::TaskUnknown { id: task, .. }] if *task == other_task));
    test.report(test.task_report(&other_task, 2, TaskState::Failed));
    assert!(
        matches!(&test.events[..], [Event::TaskUnknownEnded { id: task, .. }] if *task == other_task),
        "it has ended, nothing to kill"
    );
    let reports =
        vec![test.task_report(&task, 1, TaskState::Failed), test.task_report(&task, 2, TaskState::Running)];
    let other = test.agent(1);
    test.run(Command::Report { agent: other.clone(), complete: false, reports });
    assert!(matches!(&test.events[..], [Event::TaskUnknown { agent_id: agent, .. }] if *agent == other));
    assert_eq!(test.task(&task).condition, Condition::Provisioned);
    let unknown = AgentId::new("unknown");
    let outcome = test.run(Command::Report { agent: unknown.clone(), complete: true, reports: vec![] });
    assert_eq!(outcome, Outcome::Refused(RefusalReason::NoAgent(unknown)));
}

#[test]
fn a_complete_report_ends_what_it_does_not_name() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 3})));
    test.report_state(&tasks[2], TaskState::Failed);
    let unconfirmed = TaskId { incarnation: 2, ..tasks[2].clone() };
    test.place("/web", 0, &[31_100]);
    let reports = vec![test.task_report(&tasks[0], 1, TaskState::Running)];
    test.run(Command::Report { agent: test.agent(0), complete: true, reports });
    assert_eq!(test.task(&tasks[0]).condition, Condition::Running);
    assert_eq!(test.task(&unconfirmed).condition, Condition::Provisioned, "the leader sends it again");
    assert!(!test.state.tasks.contains_key(&tasks[1]));
    let ended = |event: &Event| matches!(event, Event::TaskEnded { state: TaskState::Gone, .. });
    assert_eq!(test.events.iter().filter(|event| ended(event)).count(), 1);
}

#[test]
fn long_messages_are_cut_between_characters() {
    let (mut test, task) = placed();
    let report = test.task_report(&task, 1, TaskState::Failed);
    test.report(TaskReport { message: format!("x{}", "é".repeat(5000)), ..report });
    assert_eq!(test.entry("/web").last_failure().unwrap().message.len(), 4095);
}
