//! Tests of kills: which tasks are replaced, and which events are emitted.

use super::*;

#[test]
fn a_killed_task_is_ended_and_its_instance_started_anew() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 2})));
    let kill = Command::KillTasks { tasks: tasks[..1].to_vec(), wipe: false, reason: KillReason::Requested };
    assert_eq!(test.run(kill.clone()), Outcome::Done);
    let task = test.task(&tasks[0]);
    assert_eq!((task.condition, task.goal), (Condition::Killing, Goal::Restarting));
    assert!(matches!(&test.events[..], [Event::TaskKill { reason: KillReason::Requested, .. }]));
    test.run(kill);
    assert!(test.events.is_empty(), "one kill is enough");
    test.report_state(&tasks[0], TaskState::Failed);
    assert_eq!((test.entry("/web").pending_restarts.len(), test.entry("/web").delay), (1, None));
}

#[test]
fn wiped_and_decommissioned_instances_do_not_come_back() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 3})));
    let wipe = |wipe| Command::KillTasks { tasks: tasks[..1].to_vec(), wipe, reason: KillReason::Requested };
    test.run(wipe(true));
    test.run(wipe(false));
    assert_eq!(test.task(&tasks[0]).goal, Goal::Decommissioned, "never back from that");
    test.run(Command::Decommission { tasks: tasks[1..2].to_vec(), reason: KillReason::Surplus });
    tasks[..2].iter().for_each(|task| test.report_state(task, TaskState::Killed));
    assert!(test.entry("/web").pending_restarts.is_empty());
    assert_eq!(test.tasks("/web"), tasks[2..]);
}

#[test]
fn a_kill_of_only_unknown_tasks_is_refused() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 1})));
    let unknown = TaskId { incarnation: 9, ..tasks[0].clone() };
    let kill = |tasks| Command::KillTasks { tasks, wipe: false, reason: KillReason::Requested };
    let refused = Outcome::Refused(RefusalReason::NoTask(unknown.clone()));
    assert_eq!(test.run(kill(vec![unknown.clone()])), refused);
    assert_eq!(test.run(kill(vec![unknown, tasks[0].clone()])), Outcome::Done);
    assert_eq!(test.task(&tasks[0]).goal, Goal::Restarting);
}

/// The report of the agent and the decision of the leader may cross.
#[test]
fn of_the_tasks_of_a_silent_agent_only_unconfirmed_ones_end_at_once() {
    let mut test = TestState::with_settled(1, vec![app("/web", json!({"instances": 2}))]);
    let tasks = test.place("/web", 0, &[31_000, 31_001]);
    test.report_state(&tasks[0], TaskState::Staging);
    test.run(Command::KillTasks { tasks: tasks.clone(), wipe: false, reason: KillReason::Unconfirmed });
    let [Event::TaskKill { task, .. }, Event::TaskEnded { state: TaskState::Killed, .. }] = &test.events[..]
    else {
        panic!("{:?}", test.events);
    };
    assert_eq!(task.id, tasks[1], "its agent is told, since it may have received the task");
    assert_eq!(
        (test.tasks("/web"), test.task(&tasks[0]).condition),
        (tasks[..1].to_vec(), Condition::Staging)
    );
    let entry = test.entry("/web");
    assert_eq!((entry.pending_restarts.len(), entry.failures.len(), entry.delay), (1, 0, None));
}

#[test]
fn a_kill_of_an_unhealthy_task_becomes_the_last_failure() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 1})));
    let kill = Command::KillTasks { tasks: tasks.clone(), wipe: false, reason: KillReason::Unhealthy };
    test.run(kill.clone());
    test.run(kill);
    test.report_state(&tasks[0], TaskState::Killed);
    let entry = test.entry("/web");
    assert_eq!(entry.delay.map(|delay| delay.millis), Some(10_000), "it counts once");
    let failure = entry.last_failure().unwrap();
    assert_eq!(failure.state, TaskState::Killed);
    assert!(failure.message.starts_with("Task was killed since health check failed. Reason: "));
}

#[test]
fn a_version_whose_only_task_is_ended_before_it_has_served_is_not_stable() {
    let mut test = TestState::new(1);
    test.deploy(vec![app("/web", json!({"instances": 1}))]);
    let tasks = test.place("/web", 0, &[31_000]);
    test.report_state(&tasks[0], TaskState::Running);
    test.run(Command::KillTasks { tasks: tasks.clone(), wipe: false, reason: KillReason::Unhealthy });
    assert_eq!(test.task(&tasks[0]).condition, Condition::Killing);
    assert!(test.state.version_verdicts(test.entry("/web"), test.state.now).is_empty());
}

#[test]
fn a_delayed_kill_is_told_later_and_once() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 3})));
    let decommission =
        |task: &TaskId| Command::Decommission { tasks: vec![task.clone()], reason: KillReason::Surplus };
    let is_kill = |events: &[Event]| matches!(events, [Event::TaskKill { .. }]);
    test.run(Command::DelayKill { tasks: tasks.clone() });
    assert!(matches!(&test.events[..], [Event::TaskChanged { .. }, ..]) && test.events.len() == 3);
    let task = test.task(&tasks[0]).clone();
    assert_eq!((task.condition, task.goal), (Condition::Killing, Goal::Decommissioned));
    assert!(task.kill_delayed && task.keeps_running());
    assert_eq!(test.state.agents[&test.agent(0)].ports.len(), 3, "its port stays reserved");
    test.run(Command::DelayKill { tasks: tasks.clone() });
    assert!(test.events.is_empty());
    test.run(decommission(&tasks[0]));
    assert!(is_kill(&test.events) && !test.task(&tasks[0]).keeps_running());
    test.run(decommission(&tasks[0]));
    assert!(test.events.is_empty(), "no second signal");
    // A user does not wait, and neither does a task whose agent was lost meanwhile.
    let kill = vec![tasks[1].clone()];
    test.run(Command::KillTasks { tasks: kill, wipe: false, reason: KillReason::Requested });
    assert!(is_kill(&test.events));
    test.run(Command::MarkAgentLost { id: test.agent(0) });
    assert!(!test.task(&tasks[2]).kill_delayed && broken_invariants(&test.state).is_empty());
    test.run(Command::RegisterAgent { id: Some(test.agent(0)), info: info(10_000) });
    test.report_state(&tasks[2], TaskState::Running);
    assert!(test.events.iter().any(|event| is_kill(std::slice::from_ref(event))), "{:?}", test.events);
}

#[test]
fn pending_restarts_do_not_exceed_the_wanted_instances() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 3})));
    test.deploy(vec![app("/web", json!({"instances": 1}))]);
    tasks.iter().for_each(|task| test.report_state(task, TaskState::Failed));
    assert_eq!(test.entry("/web").pending_restarts.len(), 1);
    test.complete_all();
    test.deploy(vec![app("/web", json!({"instances": 0}))]);
    assert!(test.entry("/web").pending_restarts.is_empty());
}

#[test]
fn apps_of_a_group_that_restart_together_wait_for_each_other() {
    for is_requested in [false, true] {
        let mut test = TestState::new(1);
        let paths = ["/ps/server", "/ps/worker", "/ps/alone", "/other/server"];
        test.settle(paths.map(|path| app(path, json!({"restartTogether": path != "/ps/alone"}))).into());
        let tasks: Vec<TaskId> =
            (31_000..).zip(paths).flat_map(|(port, path)| test.place(path, 0, &[port])).collect();
        for task in &tasks {
            test.report_state(task, TaskState::Running);
        }
        if is_requested {
            test.run(Command::KillTasks {
                tasks: tasks[1..2].to_vec(),
                wipe: false,
                reason: KillReason::Requested,
            });
        }
        test.report_state(&tasks[1], TaskState::Failed);
        let goals = [0, 2, 3].map(|at| test.task(&tasks[at]).goal);
        assert_eq!(goals, [Goal::Restarting, Goal::Running, Goal::Running]);
        assert_eq!(test.state.stopping_peer(&test.entry("/ps/worker").app), Some(&id("/ps/server")));
        assert_eq!(test.place("/ps/worker", 0, &[31_001]), []);
        test.report_state(&tasks[0], TaskState::Killed);
        assert_eq!(test.state.stopping_peer(&test.entry("/ps/worker").app), None);
        assert_eq!(test.entry("/ps/server").delay, None, "that is no failure");
    }
}
