//! Tests of agent sessions: a real master, and agents simulated by this test that use the real protocol over
//! TCP.

mod master_addresses;
mod refused_agents;
mod task_streams;
mod test_agent;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use base::ids::{AgentId, TaskId};
use gantry_tests::in_process;
use master::agent_sessions::session::IDLE_HEARTBEAT_AFTER;
use master::context::CommandError;
use serde_json::json;
use spec::wire::{
    AgentMessage, Assignments, KillTask, MachineConditions, MasterMessage, TaskState, Usage, Welcome,
};
use state::{Command, Condition, Outcome, Presence};

use test_agent::{
    RESPONSE_TIMEOUT, TestAgent, app, deploy, deploy_where, hello, hello_back, master, master_in, report,
    until,
};

/// An agent timeout in milliseconds that is longer than any of these tests.
const NEVER: u64 = 600_000;

#[tokio::test]
async fn a_task_is_assigned_reported_and_killed() {
    let (_dir, master) = master(NEVER).await;
    let (mut agent, first) = TestAgent::join_complete(&master, hello()).await;
    assert!(first.to_run.is_empty() && first.to_kill.is_empty());
    deploy(master.cluster(), 1).await;
    let assignments = agent.next_assignments().await;
    assert!(!assignments.complete && assignments.fence > first.fence);
    let [assignment] = &assignments.to_run[..] else { panic!("{assignments:?}") };
    assert_eq!(assignments.apps[assignment.app_index as usize].0.id, app());
    assert!((31_000..=32_000).contains(&assignment.host_ports[0]));
    // A report is acknowledged when it is in the state.
    agent.report(report(&assignment.task, 1, TaskState::Running)).await;
    assert_eq!(master.cluster().state().tasks[&assignment.task].condition, Condition::Running);
    deploy(master.cluster(), 0).await;
    let kill = agent.next_assignments().await.to_kill;
    assert!(matches!(&kill[..], [KillTask { task, .. }] if *task == assignment.task), "{kill:?}");
    agent.report(report(&assignment.task, 2, TaskState::Killed)).await;
    assert!(master.cluster().state().tasks.is_empty());
    master.stop().await;
}

#[tokio::test]
async fn heartbeats_are_answered_at_once_and_idle_agents_get_them_too() {
    let (_dir, master) = master(NEVER).await;
    let (mut agent, _) = TestAgent::join_complete(&master, hello()).await;
    agent.next_heartbeat().await;
    let start = Instant::now();
    for _ in 0..5 {
        agent.send(AgentMessage::Heartbeat).await;
        agent.next_heartbeat().await;
        agent.send(AgentMessage::UsageChanges(Usage::default())).await;
        agent.next_heartbeat().await;
    }
    let elapsed = start.elapsed();
    assert!(elapsed < 5 * IDLE_HEARTBEAT_AFTER, "{elapsed:?}");
    master.stop().await;
}

#[tokio::test]
async fn an_agent_that_reconnects_gets_the_complete_set() {
    let (_dir, master) = master(NEVER).await;
    let (mut agent, _) = TestAgent::join_complete(&master, hello()).await;
    deploy(master.cluster(), 2).await;
    until(master.cluster(), "two tasks are placed", |state| state.tasks.len() == 2).await;
    let mut assignments = agent.next_assignments().await;
    if assignments.to_run.len() < 2 {
        assignments.to_run.extend(agent.next_assignments().await.to_run);
    }
    let [first, second] = [assignments.to_run[0].task.clone(), assignments.to_run[1].task.clone()];
    agent.report(report(&first, 1, TaskState::Running)).await;
    let welcome = agent.welcome.clone();
    drop(agent);
    // The agent reports the first task and a foreign one that the cluster does not know, and not the second.
    let foreign: TaskId = format!("{}.9", first.to_string().rsplit_once('.').unwrap().0).parse().unwrap();
    let reports = vec![report(&first, 1, TaskState::Running), report(&foreign, 2, TaskState::Running)];
    let (mut agent, complete) = TestAgent::join_complete(&master, hello_back(&welcome, reports)).await;
    assert_eq!(agent.welcome.agent_id, welcome.agent_id);
    let mut to_run: Vec<_> = complete.to_run.iter().map(|assignment| assignment.task.clone()).collect();
    to_run.sort();
    let mut both = vec![first, second];
    both.sort();
    assert_eq!(
        (to_run, complete.to_kill),
        (both, vec![]),
        "the foreign task is not in the complete set, so the agent kills it as an orphan"
    );
    // If the agent reports the foreign task later, it gets an explicit order to kill it.
    agent.send(AgentMessage::Reports(vec![report(&foreign, 3, TaskState::Running)])).await;
    assert_eq!(agent.next_assignments().await.to_kill[0].task, foreign);
    assert_eq!(master.cluster().state().tasks.len(), 2);
    master.stop().await;
}

#[tokio::test]
async fn missing_definitions_are_sent_with_the_fence_of_the_last_assignments() {
    let (_dir, master) = master(NEVER).await;
    let (mut agent, _) = TestAgent::join_complete(&master, hello()).await;
    deploy(master.cluster(), 1).await;
    let assignments = agent.next_assignments().await;
    let task = assignments.to_run[0].task.clone();
    let has_definition = |message: &Assignments| {
        let [assignment] = &message.to_run[..] else { panic!("{message:?}") };
        assert!(
            !message.complete
                && assignment.task == task
                && message.apps[assignment.app_index as usize].0.id == app()
        );
    };
    // The state is newer now, but the definition keeps the old fence: the agent must not refuse assignments
    // that are still in transit.
    agent.report(report(&task, 1, TaskState::Running)).await;
    agent.send(AgentMessage::MissingDefinitions(vec![task.clone()])).await;
    let definition = agent.next_assignments().await;
    has_definition(&definition);
    assert!(definition.fence == assignments.fence && definition.fence.index < master.cluster().state().index);
    let welcome = agent.welcome.clone();
    drop(agent);
    // The definition is also sent if nothing has changed since the complete set.
    let reports = vec![report(&task, 1, TaskState::Running)];
    let (mut agent, complete) = TestAgent::join_complete(&master, hello_back(&welcome, reports)).await;
    assert!(complete.apps.is_empty());
    agent.send(AgentMessage::MissingDefinitions(vec![task.clone()])).await;
    let definition = agent.next_assignments().await;
    has_definition(&definition);
    assert_eq!(definition.fence, complete.fence);
    master.stop().await;
}

#[tokio::test]
async fn a_session_keeps_no_old_state_in_memory() {
    let (_dir, master) = master(NEVER).await;
    let (_agent, _) = TestAgent::join_complete(&master, hello()).await;
    let old_state = Arc::downgrade(&master.cluster().state());
    deploy(master.cluster(), 1).await;
    // The last part of the master that has it may drop it after the last change.
    in_process::poll_until("the old state is dropped", || old_state.strong_count() == 0).await;
    master.stop().await;
}

#[tokio::test]
async fn tasks_that_a_returning_agent_does_not_report_are_removed() {
    let (_dir, master) = master(NEVER).await;
    let (mut agent, _) = TestAgent::join_complete(&master, hello()).await;
    deploy(master.cluster(), 1).await;
    let task = agent.next_assignments().await.to_run[0].task.clone();
    agent.report(report(&task, 1, TaskState::Running)).await;
    let welcome = agent.welcome.clone();
    drop(agent);
    let (_agent, complete) = TestAgent::join_complete(&master, hello_back(&welcome, vec![])).await;
    assert!(complete.to_run.iter().all(|assignment| assignment.task != task));
    assert!(!master.cluster().state().tasks.contains_key(&task));
    master.stop().await;
}

#[tokio::test]
async fn an_agent_can_reconnect_with_very_many_tasks() {
    let (_dir, master) = master(NEVER).await;
    let (mut agent, _) = TestAgent::join_complete(&master, hello()).await;
    deploy(master.cluster(), 2).await;
    until(master.cluster(), "two tasks are placed", |state| state.tasks.len() == 2).await;
    let tasks: Vec<TaskId> = master.cluster().state().tasks.keys().cloned().collect();
    for (seq, task) in (1..).zip(&tasks) {
        agent.report(report(task, seq, TaskState::Running)).await;
    }
    let welcome = agent.welcome.clone();
    drop(agent);
    // Together these reports are larger than a log entry. The cluster knows only one of the tasks.
    let base = tasks[0].to_string();
    let base = base.rsplit_once('.').unwrap().0;
    let foreign = (100..8_000u64).map(|n| format!("{base}.{n}").parse::<TaskId>().unwrap());
    let mut reports: Vec<_> = foreign.map(|task| report(&task, 9, TaskState::Running)).collect();
    reports.iter_mut().for_each(|report| report.message = "x".repeat(200));
    reports.push(report(&tasks[1], 2, TaskState::Running));
    let (_agent, complete) = TestAgent::join_complete(&master, hello_back(&welcome, reports)).await;
    let state = master.cluster().state();
    assert!(state.tasks.contains_key(&tasks[1]) && !state.tasks.contains_key(&tasks[0]));
    assert!(complete.to_run.iter().any(|assignment| assignment.task == tasks[1]));
    master.stop().await;
}

#[tokio::test]
async fn an_agent_without_a_session_is_lost_and_may_come_back() {
    let (_dir, master) = master(700).await;
    let (mut agent, _) = TestAgent::join_complete(&master, hello()).await;
    deploy(master.cluster(), 1).await;
    let task = agent.next_assignments().await.to_run[0].task.clone();
    agent.report(report(&task, 1, TaskState::Running)).await;
    let welcome = agent.welcome.clone();
    let id = welcome.agent_id.clone();
    // Without another one the leader would assume that it is cut off.
    let _other = TestAgent::join_complete(&master, hello()).await.0.keep_alive();
    drop(agent);
    let is_lost = |state: &state::State| state.agents[&id].presence == Presence::Lost;
    let state = until(master.cluster(), "the agent is lost", is_lost).await;
    assert!(state.tasks[&task].is_unreachable());
    let hello = hello_back(&welcome, vec![report(&task, 1, TaskState::Running)]);
    let (_agent, complete) = TestAgent::join_complete(&master, hello).await;
    assert_eq!(complete.to_run[0].task, task);
    let state = master.cluster().state();
    assert_eq!(
        (state.agents[&id].presence, state.tasks[&task].condition),
        (Presence::NotLost, Condition::Running)
    );
    master.stop().await;
}

#[tokio::test]
async fn only_some_of_many_silent_agents_are_declared_lost_at_once() {
    let (_dir, master) = master(1_500).await;
    let mut agents = Vec::new();
    for number in 0..5 {
        let mut hello = hello();
        hello.info.hostname = format!("a{number}");
        agents.push(TestAgent::join_complete(&master, hello).await.0);
    }
    // Agents without tasks would all be declared lost at once.
    deploy_where(master.cluster(), 5, json!([["hostname", "UNIQUE"]])).await;
    for agent in &mut agents {
        let task = agent.next_assignments().await.to_run[0].task.clone();
        agent.report(report(&task, 1, TaskState::Running)).await;
    }
    // Without another one the leader would assume that it is cut off.
    let _other = TestAgent::join_complete(&master, hello()).await.0.keep_alive();
    let welcomes: Vec<_> = agents.into_iter().map(|agent| agent.welcome).collect();
    let held_back = async |count| {
        while master.cluster().agents_held_back.load(Relaxed) != count {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, held_back(2)).await.expect("two of five are held back");
    let state = until(master.cluster(), "three agents are lost", |state| {
        state.agents.values().filter(|agent| agent.presence == Presence::Lost).count() == 3
    });
    let state = state.await;
    let is_held_back = |welcome: &&Welcome| state.agents[&welcome.agent_id].presence == Presence::NotLost;
    let welcome = welcomes.iter().find(is_held_back).expect("an agent that was held back");
    let _agent = TestAgent::join_complete(&master, hello_back(welcome, vec![])).await;
    tokio::time::timeout(RESPONSE_TIMEOUT, held_back(1)).await.expect("one agent is back");
    master.stop().await;
}

#[tokio::test]
async fn nothing_new_is_placed_on_an_agent_that_is_silent() {
    let (_dir, master) = master(NEVER).await;
    let (silent, _) = TestAgent::join_complete(&master, hello()).await;
    let (active, _) = TestAgent::join_complete(&master, hello()).await;
    let (silent_id, active_id) = (silent.welcome.agent_id.clone(), active.welcome.agent_id.clone());
    let _active = active.keep_alive();
    let mut conditions = master.cluster().agent_conditions();
    // Before, an agent may be listed for a moment because it has registered and has no session yet.
    let is_detected = conditions.wait_for(|conditions| {
        conditions.keys().eq([&silent_id]) && conditions.values().all(|one| one.silent_since.is_some())
    });
    drop(
        tokio::time::timeout(RESPONSE_TIMEOUT, is_detected)
            .await
            .expect("the silent agent is detected")
            .unwrap(),
    );
    deploy(master.cluster(), 9).await;
    let state = until(master.cluster(), "all tasks are placed", |state| state.tasks.len() == 9).await;
    assert_eq!(state.agents[&silent_id].presence, Presence::NotLost);
    assert_eq!(state.agents[&active_id].tasks.len(), 9);
    master.stop().await;
}

#[tokio::test]
async fn containers_wait_while_the_only_docker_does_not_answer() {
    let (_dir, master) = master(NEVER).await;
    let (mut agent, _) = TestAgent::join_complete(&master, hello()).await;
    let docker = Some("Docker does not answer".to_owned());
    agent.send(AgentMessage::Conditions(MachineConditions { docker, ..Default::default() })).await;
    let mut conditions = master.cluster().agent_conditions();
    let is_known =
        conditions.wait_for(|conditions| conditions.values().any(|one| one.machine.docker.is_some()));
    drop(tokio::time::timeout(RESPONSE_TIMEOUT, is_known).await.expect("the condition is known").unwrap());
    let container = json!({"id": "/box", "cpus": 0.1, "mem": 32,
        "container": {"type": "DOCKER", "docker": {"image": "box"}}});
    let container = spec::app::create(&container, &spec::validation::features::Features::default());
    in_process::store_apps(master.cluster(), container).await;
    // Commands need no Docker.
    deploy(master.cluster(), 1).await;
    let to_run = agent.next_assignments().await.to_run;
    assert!(to_run.len() == 1 && to_run[0].task.app() == Some(&app()), "{to_run:?}");
    agent.send(AgentMessage::Conditions(MachineConditions::default())).await;
    let to_run = agent.next_assignments().await.to_run;
    assert!(to_run.len() == 1 && to_run[0].task.app() != Some(&app()), "{to_run:?}");
    master.stop().await;
}

#[tokio::test]
async fn tasks_that_wait_for_the_first_agent_avoid_its_busy_ports() {
    let (_dir, master) = master(NEVER).await;
    let app = json!({"id": "/web", "cmd": "serve", "cpus": 0.1, "mem": 32, "portDefinitions": [{"port": 0}]});
    in_process::store_apps(
        master.cluster(),
        spec::app::create(&app, &spec::validation::features::Features::default()),
    )
    .await;
    let mut hello = hello();
    hello.info.ports = vec![(1000, 2000)];
    hello.conditions.busy_ports = (1000..=2000).filter(|port| *port != 1234).collect();
    let _agent = TestAgent::join(&master, hello).await;
    let state = until(master.cluster(), "the task is placed", |state| !state.tasks.is_empty()).await;
    assert_eq!(state.tasks.values().next().unwrap().host_ports[..], [1234]);
    master.stop().await;
}

#[tokio::test]
async fn an_agent_that_is_declared_lost_while_connected_registers_again() {
    let (_dir, master) = master(NEVER).await;
    let (mut agent, _) = TestAgent::join_complete(&master, hello()).await;
    // The agent is declared lost while it has a session, as if the failure detector had run just before it
    // reconnected.
    let id = agent.welcome.agent_id.clone();
    master.cluster().propose(Command::MarkAgentLost { id: id.clone() }).await.unwrap();
    agent.closed().await;
    let (_agent, _) = TestAgent::join_complete(&master, hello_back(&agent.welcome, vec![])).await;
    assert_eq!(master.cluster().state().agents[&id].presence, Presence::NotLost);
    master.stop().await;
}

#[tokio::test]
async fn a_forgotten_agent_gets_a_new_id() {
    let (_dir, master) = master(300).await;
    let (agent, _) = TestAgent::join_complete(&master, hello()).await;
    let welcome = agent.welcome.clone();
    drop(agent);
    let id = welcome.agent_id.clone();
    until(master.cluster(), "the agent is lost", |state| state.agents[&id].presence == Presence::Lost).await;
    assert_eq!(master.cluster().propose(Command::ForgetAgent { id: id.clone() }).await, Ok(Outcome::Done));
    let (agent, _) = TestAgent::join_complete(&master, hello_back(&welcome, vec![])).await;
    assert_ne!(agent.welcome.agent_id, id);
    assert_eq!(master.cluster().state().agents.len(), 1);
    master.stop().await;
}

#[tokio::test]
async fn an_agent_that_was_killed_before_it_had_saved_its_id_gets_it_again() {
    let (_dir, master) = master(NEVER).await;
    let leave = async |agent: TestAgent| {
        drop(agent);
        while master.cluster().agent_sessions.load(Relaxed) > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let (killed, _) = TestAgent::join_complete(&master, hello()).await;
    let id = killed.welcome.agent_id.clone();
    leave(killed).await;
    let mut other = hello();
    other.info.hostname = "b".to_owned();
    let (other, _) = TestAgent::join_complete(&master, other).await;
    assert_ne!(other.welcome.agent_id, id, "its description differs");
    leave(other).await;
    let (mut agent, _) = TestAgent::join_complete(&master, hello()).await;
    assert_eq!((&agent.welcome.agent_id, master.cluster().state().agents.len()), (&id, 2));
    // An agent saves its id before it sends anything.
    agent.send(AgentMessage::Heartbeat).await;
    agent.next_heartbeat().await;
    leave(agent).await;
    let (new, _) = TestAgent::join_complete(&master, hello()).await;
    assert_ne!(new.welcome.agent_id, id, "its data directory is a new one");
    master.stop().await;
}

#[tokio::test]
async fn a_restarted_master_has_the_same_state() {
    let (dir, before) = master(NEVER).await;
    let (mut agent, _) = TestAgent::join_complete(&before, hello()).await;
    deploy(before.cluster(), 2).await;
    until(before.cluster(), "two tasks are placed", |state| state.tasks.len() == 2).await;
    let tasks: Vec<TaskId> = before.cluster().state().tasks.keys().cloned().collect();
    let welcome = agent.welcome.clone();
    for (seq, task) in (1..).zip(&tasks) {
        agent.report(report(task, seq, TaskState::Running)).await;
    }
    let start = Instant::now();
    before.stop().await;
    assert!(start.elapsed().as_secs() < 3, "an open session does not delay the stop");
    agent.closed().await;
    let after = master_in(dir.path(), NEVER).await;
    let reports = (1..).zip(&tasks).map(|(seq, task)| report(task, seq, TaskState::Running)).collect();
    let (mut agent, complete) = TestAgent::join_complete(&after, hello_back(&welcome, reports)).await;
    assert_eq!(agent.welcome.agent_id, welcome.agent_id);
    assert!(agent.welcome.fence > welcome.fence, "a new term");
    let mut to_run: Vec<TaskId> = complete.to_run.into_iter().map(|assignment| assignment.task).collect();
    to_run.sort();
    assert_eq!((to_run, complete.to_kill), (tasks, vec![]));
    assert_eq!(agent.next().await, MasterMessage::Acknowledged { seq: 2 });
    assert_eq!(after.cluster().state().apps[&app()].app.instances, 2);
    after.stop().await;
}

#[tokio::test]
async fn a_command_larger_than_a_log_entry_is_refused_at_once() {
    let (_dir, master) = master(NEVER).await;
    let large = Command::ForgetAgent { id: AgentId::new("x".repeat(2_000_000)) };
    let error = master.cluster().propose(large).await.unwrap_err();
    assert!(matches!(error, CommandError::TooLarge { bytes: 2_000_000.., .. }), "{error}");
    master.stop().await;
}
