//! Tests of agents: registration, loss, return.

use super::*;

#[test]
fn agents_get_an_id_and_keep_it() {
    let mut test = TestState::new(2);
    assert_eq!(test.agent(1).as_str(), "00000000-0000-0000-0000-000000000007-S1");
    let again = Command::RegisterAgent { id: Some(test.agent(1)), info: info(20_000) };
    assert_eq!(test.run(again), Outcome::Registered { id: test.agent(1) });
    assert_eq!(test.state.agents.len(), 2);
    assert_eq!(test.state.agents[&test.agent(1)].info.capacity.cpus_milli, 20_000);
    let unknown = Command::RegisterAgent { id: Some(AgentId::new("x-S1")), info: info(1) };
    assert_eq!(test.run(unknown), Outcome::Registered { id: test.agent(2) });
    assert_eq!(test.state.next_agent, 3);
}

#[test]
fn a_lost_agent_takes_its_tasks_out_of_reach_and_brings_them_back() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 2})));
    let agent = test.agent(0);
    test.advance(500);
    test.run(Command::MarkAgentLost { id: agent.clone() });
    assert_eq!(test.state.agents[&agent].presence, Presence::Lost);
    let task = test.task(&tasks[0]);
    assert_eq!((task.condition, task.condition_since.millis()), (Condition::Unreachable, test.at));
    assert_eq!(test.events.len(), 3);
    test.run(Command::MarkAgentLost { id: agent.clone() });
    assert!(test.events.is_empty());

    test.report_state(&tasks[0], TaskState::Running);
    assert_eq!(test.task(&tasks[0]).condition, Condition::Unreachable, "it must register first");
    test.run(Command::RegisterAgent { id: Some(agent.clone()), info: info(10_000) });
    let seen = test.task(&tasks[0]).seq;
    let reports = vec![test.task_report(&tasks[0], seen, TaskState::Running)];
    test.run(Command::Report { agent, complete: true, reports });
    assert_eq!(test.task(&tasks[0]).condition, Condition::Running, "the last report, repeated");
    assert!(!test.state.tasks.contains_key(&tasks[1]));
}

#[test]
fn endings_are_believed_from_a_lost_agent_too() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 1})));
    test.run(Command::MarkAgentLost { id: test.agent(0) });
    test.report_state(&tasks[0], TaskState::Failed);
    assert!(test.state.tasks.is_empty());
    assert_eq!(test.entry("/web").pending_restarts.len(), 1);
}

#[test]
fn an_agent_is_forgotten_only_when_it_is_away_and_empty() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 1})));
    let agent = test.agent(0);
    let forget = Command::ForgetAgent { id: agent.clone() };
    assert_eq!(test.run(forget.clone()), Outcome::Refused(RefusalReason::AgentBusy(agent.clone())));
    test.run(Command::MarkAgentLost { id: agent.clone() });
    assert_eq!(test.run(forget.clone()), Outcome::Refused(RefusalReason::AgentBusy(agent.clone())));
    test.run(Command::Expunge { tasks });
    assert_eq!(test.run(forget.clone()), Outcome::Done);
    assert_eq!(test.run(forget), Outcome::Refused(RefusalReason::NoAgent(agent)));
}

#[test]
fn a_drained_agent_stays_so_until_it_is_resumed() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 2})));
    let agent = test.agent(0);
    let set = |change| Command::SetScheduling { agent: agent.clone(), change };
    test.run(set(SchedulingChange::Drain { timeout_millis: Some(1_000) }));
    let deadline = Timestamp::from_millis(test.at + 1_000);
    let summary = test.entry("/web").task_summary;
    assert_eq!((summary.total, summary.current, summary.migrating, summary.settled), (2, 0, 2, 0));
    assert_eq!(summary.max_placements(&test.entry("/web").app), 1, "a replacement may start first");
    test.run(Command::MarkAgentLost { id: agent.clone() });
    test.run(Command::RegisterAgent { id: Some(agent.clone()), info: info(10_000) });
    let drained = &test.state.agents[&agent];
    assert_eq!(drained.scheduling, Scheduling::Draining { deadline: Some(deadline) });
    assert!(test.task(&tasks[0]).is_migrating);
    test.run(set(SchedulingChange::Resume));
    assert!(!test.task(&tasks[0]).is_migrating && test.entry("/web").task_summary.migrating == 0);
    let unknown = Command::SetScheduling { agent: AgentId::new("x"), change: SchedulingChange::Cordon };
    assert_eq!(test.run(unknown), Outcome::Refused(RefusalReason::NoAgent(AgentId::new("x"))));
}

#[test]
fn only_unreachable_tasks_are_marked_inactive_or_expunged() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 2})));
    test.run(Command::MarkInactive { tasks: tasks.clone() });
    test.run(Command::Expunge { tasks: tasks.clone() });
    assert_eq!(test.tasks("/web"), tasks);
    test.run(Command::MarkAgentLost { id: test.agent(0) });
    test.run(Command::MarkInactive { tasks: tasks[..1].to_vec() });
    assert_eq!(test.task(&tasks[0]).condition, Condition::UnreachableInactive);
    test.run(Command::Expunge { tasks: tasks.clone() });
    assert!(test.state.tasks.is_empty());
    assert!(test.events.iter().all(|event| matches!(event, Event::TaskExpunged { .. })));
    let vacant: Vec<_> = test.entry("/web").pending_restarts.iter().map(|vacant| vacant.uuid).collect();
    assert_eq!(vacant, [tasks[1].instance.uuid], "the inactive one was replaced by another instance");
    assert_eq!(test.entry("/web").delay, None, "to be out of reach is no failure");
}

#[test]
fn a_returning_task_that_is_no_longer_wanted_is_told_to_end() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 2})));
    let agent = test.agent(0);
    let kill = Command::KillTasks { tasks: tasks[1..].to_vec(), wipe: false, reason: KillReason::Requested };
    test.run(kill);
    test.run(Command::MarkAgentLost { id: agent.clone() });
    test.run(Command::Decommission { tasks: tasks[..1].to_vec(), reason: KillReason::Surplus });
    assert_eq!(test.task(&tasks[0]).condition, Condition::Unreachable);
    assert_eq!(test.task(&tasks[1]).goal, Goal::Decommissioned, "its instance does not wait for its end");
    test.run(Command::RegisterAgent { id: Some(agent), info: info(10_000) });
    for task in &tasks {
        test.report_state(task, TaskState::Running);
        assert_eq!(test.task(task).condition, Condition::Killing);
        let returned = |event: &Event| matches!(event, Event::TaskKill { reason: KillReason::Returned, .. });
        assert!(test.events.iter().any(returned));
        test.report_state(task, TaskState::Killed);
    }
    assert!(test.state.tasks.is_empty() && test.entry("/web").pending_restarts.is_empty());
}
