//! Tests of agents that are lost and return: which tasks are replaced, which are forgotten, and which copy
//! stays (marathon.md section 5.7).

use std::time::Duration;

use serde_json::{Value, json};
use spec::app::App;
use spec::wire::MachineConditions;
use state::agent_condition::{AgentCondition, AgentConditions};
use state::testing::fixture::{self, app, app_id};

use super::*;
use crate::problems::listed;

const MINUTE: u64 = 60_000;

fn web(changes: Value) -> App {
    let mut document = json!({"instances": 4});
    for (field, value) in changes.as_object().expect("an object") {
        document[field] = value.clone();
    }
    app("/web", document)
}

fn strategy(inactive: u64, expunge: u64) -> Value {
    json!({"inactiveAfterSeconds": inactive, "expungeAfterSeconds": expunge})
}

/// Returns a strategy with which agents end tasks after so many seconds without a leader.
fn stopped(expunge: u64, stop: u64) -> Value {
    let mut strategy = strategy(expunge, expunge);
    strategy["stopAfterSeconds"] = stop.into();
    strategy
}

/// Returns a cluster in which `/web` is settled on three agents, and one of the agents that have tasks of it.
fn settled(changes: Value) -> (TestCluster, AppId, AgentId) {
    let (mut cluster, id) = (TestCluster::new(3, 1), app_id("/web"));
    cluster.deploy(vec![web(changes)]);
    cluster.assert_settles_within(MINUTE, &id, 4);
    let agent = cluster.state.tasks_of(&id).next().expect("a task").agent.clone();
    (cluster, id, agent)
}

/// Returns the kinds of task events of the last run, each once.
fn story(cluster: &TestCluster) -> Vec<String> {
    let mut kinds: Vec<String> = Vec::new();
    for event in &cluster.events {
        let kind = match event {
            Event::TaskChanged { task, .. } => format!("{:?}", task.condition),
            Event::TaskKill { reason, .. } => format!("kill {reason:?}"),
            Event::TaskEnded { .. } => "ended".to_owned(),
            Event::TaskExpunged { .. } => "expunged".to_owned(),
            Event::TaskUnknown { .. } => "unknown".to_owned(),
            Event::TaskUnknownEnded { .. } => "unknown ended".to_owned(),
            _ => continue,
        };
        if !kinds.contains(&kind) {
            kinds.push(kind);
        }
    }
    kinds
}

#[test]
fn a_task_of_a_lost_agent_says_when_another_one_takes_its_place() {
    let (mut cluster, _, agent) = settled(json!({"unreachableStrategy": strategy(60, 600)}));
    let replaced_at = cluster.now.plus_seconds(60);
    cluster.lose(&agent);
    let lost = cluster.state.tasks_on(&agent).next().expect("a task");
    let expected = format!("the agent of the task is lost; the task is replaced at {replaced_at}");
    assert_eq!(task_text(&cluster.state, lost), Some(expected));
    let (host, count) = (&cluster.state.agents[&agent].info.hostname, cluster.state.tasks_on(&agent).count());
    let expected = format!(
        "{}/4 ready: agent {host} is lost ({count} task{} affected)",
        4 - count,
        if count == 1 { "" } else { "s" }
    );
    assert!(listed(&cluster).contains(&("/web".to_owned(), expected)), "{:?}", listed(&cluster));
}

#[test]
fn the_kill_selection_decides_between_original_and_replacement() {
    for (selection, originals_stay) in [("YOUNGEST_FIRST", true), ("OLDEST_FIRST", false)] {
        let (mut cluster, id, agent) =
            settled(json!({"killSelection": selection, "unreachableStrategy": strategy(60, 600)}));
        let originals = cluster.ids(&id);
        cluster.lose(&agent);
        cluster.run(2 * MINUTE);
        let copies: Vec<TaskId> =
            cluster.ids(&id).into_iter().filter(|task| !originals.contains(task)).collect();
        assert!(!copies.is_empty(), "replaced");
        cluster.bring_back(&agent);
        cluster.assert_settles_within(MINUTE, &id, 4);
        let left = cluster.ids(&id);
        if originals_stay {
            assert_eq!(left, originals, "{selection}");
        } else {
            assert!(copies.iter().all(|copy| left.contains(copy)), "{selection}");
        }
        assert_eq!(story(&cluster)[..2], ["Killing", "kill Surplus"], "{selection}: chosen, not by accident");
    }
}

#[test]
fn tasks_of_a_disconnected_agent_follow_the_unreachable_strategy() {
    // Strategy, minutes without the agent; expected task events, reachable tasks at the end.
    let rows = [
        (strategy(0, 0), 1, vec!["expunged", "Staging", "Running"], 4),
        (strategy(60, 600), 5, vec!["UnreachableInactive", "Staging", "Running"], 4),
        (strategy(60, 120), 5, vec!["UnreachableInactive", "Staging", "Running", "expunged"], 4),
        (json!("disabled"), 600, vec![], 0),
    ];
    for (strategy, minutes, expected, wanted) in rows {
        let (mut cluster, id, agent) = settled(json!({"unreachableStrategy": strategy}));
        let on_it = cluster.state.tasks_of(&id).filter(|task| task.agent == agent).count();
        cluster.events.clear();
        cluster.lose(&agent);
        assert_eq!(story(&cluster), ["Unreachable"], "{strategy}: an event for each unreachable task");
        cluster.run(minutes * MINUTE);
        assert_eq!(story(&cluster), expected, "{strategy}");
        let reachable = cluster.state.tasks_of(&id).filter(|task| !task.is_unreachable()).count();
        assert_eq!(reachable, if wanted == 0 { 4 - on_it } else { wanted }, "{strategy}");
    }
}

#[test]
fn unreachable_tasks_that_were_not_replaced_continue() {
    for strategy in [json!("disabled"), strategy(3_600, 7_200)] {
        let (mut cluster, id, agent) = settled(json!({"unreachableStrategy": strategy}));
        let before = cluster.ids(&id);
        cluster.lose(&agent);
        cluster.run(30 * MINUTE);
        cluster.bring_back(&agent);
        cluster.assert_settles_within(MINUTE, &id, 4);
        assert_eq!(
            (cluster.ids(&id), story(&cluster)),
            (before, vec![]),
            "nothing is started and nothing ended"
        );
    }
}

#[test]
fn expunged_tasks_are_killed_when_their_agent_returns() {
    let (mut cluster, id, agent) = settled(json!({"unreachableStrategy": strategy(0, 0)}));
    let forgotten: Vec<Task> = cluster
        .state
        .tasks_of(&id)
        .filter(|task| task.agent == agent)
        .map(|task| Task::clone(task))
        .collect();
    cluster.lose(&agent);
    cluster.run(MINUTE);
    let wanted = cluster.ids(&id);
    cluster.bring_back(&agent);
    cluster.events.clear();
    for (state, expected) in [
        (TaskState::Running, vec!["unknown"]),
        // The task is ending already; a second kill would cut its grace period short.
        (TaskState::Killing, vec![]),
        (TaskState::Killed, vec!["unknown ended"]),
    ] {
        let reports = forgotten.iter().map(|task| cluster.report_of(task, state, true)).collect();
        cluster.events.clear();
        cluster.apply(vec![Command::Report { agent: agent.clone(), complete: false, reports }]);
        assert_eq!(story(&cluster), expected, "{state:?}");
    }
    cluster.assert_settles_within(MINUTE, &id, 4);
    assert_eq!((cluster.ids(&id), story(&cluster)), (wanted, vec![]));
}

#[test]
fn returning_tasks_of_an_old_definition_are_killed() {
    let away = |cmd| json!({"unreachableStrategy": strategy(60, 36_000), "cmd": cmd});
    let (mut cluster, id, agent) = settled(away("sleep 1"));
    cluster.lose(&agent);
    cluster.run(2 * MINUTE);
    cluster.deploy(vec![web(away("sleep 2"))]);
    cluster.run(MINUTE);
    let current: Vec<TaskId> = cluster
        .state
        .tasks_of(&id)
        .filter(|task| !task.is_unreachable())
        .map(|task| task.id.clone())
        .collect();
    assert_eq!(current.len(), 4);
    cluster.events.clear();
    cluster.bring_back(&agent);
    assert_eq!(story(&cluster), ["Killing", "kill Returned"]);
    cluster.assert_settles_within(MINUTE, &id, 4);
    assert_eq!(cluster.ids(&id), current);
}

/// Returns what the leader knows of this agent when it has been silent for long.
fn unresponsive(agent: &AgentId) -> Arc<AgentConditions> {
    let silent_since = Some(Duration::ZERO);
    let condition = AgentCondition { silent_since, is_unresponsive: true, ..AgentCondition::default() };
    Arc::new([(agent.clone(), Arc::new(condition))].into())
}

#[test]
fn tasks_that_an_unresponsive_agent_has_not_confirmed_start_on_another_one() {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let resident = json!({"container": {"type": "MESOS", "volumes": [volume]},
        "residency": {"relaunchEscalationTimeoutSeconds": 3600, "taskLostBehavior": "WAIT_FOREVER"}});
    for (changes, is_moved) in [
        (json!({"unreachableStrategy": strategy(0, 0)}), true),
        (json!({"unreachableStrategy": strategy(300, 600)}), true),
        (json!({"unreachableStrategy": "disabled"}), false),
        (json!({"unreachableStrategy": strategy(0, 0), "indexed": true}), false),
        (json!({"unreachableStrategy": stopped(0, 60)}), false),
        (resident, false),
    ] {
        let (mut cluster, id) = (TestCluster::new(2, 1), app_id("/web"));
        let silent = cluster.state.agents.keys().next().expect("an agent").clone();
        cluster.away.insert(silent.clone());
        cluster.deploy(vec![web(changes.clone())]);
        cluster.run(1_000);
        let placed = cluster.state.tasks_on(&silent).count();
        assert!(placed > 0, "its silence was not noticed yet");
        cluster.memory.set_conditions(&unresponsive(&silent));
        cluster.run(1_000);
        assert_eq!(cluster.state.tasks_on(&silent).count(), if is_moved { 0 } else { placed }, "{changes}");
        if is_moved {
            cluster.assert_settled(&id, 4);
            let entry = &cluster.state.apps[&id];
            assert!(entry.failures.is_empty() && entry.delay.is_none(), "it is no failure of the app");
        }
    }
}

/// Their machines may have failed, which the masters know only after `--agent-timeout`.
#[test]
fn tasks_of_silent_agents_end_before_those_that_surely_serve() {
    let strategy = json!({"minimumHealthCapacity": 0.5, "maximumOverCapacity": 0});
    let definition = |command: &str, instances: u32| {
        app("/web", json!({"cmd": command, "instances": instances, "upgradeStrategy": strategy}))
    };
    // An upgrade, fewer instances, or the drain of the other agent.
    for change in [Some(("sleep 2", 2)), Some(("sleep 1", 1)), None] {
        for silent in [0, 1] {
            let (mut cluster, id) = (TestCluster::new(3, 1), app_id("/web"));
            cluster.deploy(vec![definition("sleep 1", 2)]);
            cluster.run(MINUTE);
            let agents: Vec<AgentId> = cluster.state.tasks_of(&id).map(|task| task.agent.clone()).collect();
            let serving = cluster.ids(&id)[1 - silent].clone();
            cluster.away.insert(agents[silent].clone());
            cluster.memory.set_conditions(&unresponsive(&agents[silent]));
            let drained = Command::SetScheduling {
                agent: agents[1 - silent].clone(),
                change: SchedulingChange::Drain { timeout_millis: None },
            };
            match change {
                Some((command, instances)) => drop(cluster.deploy(vec![definition(command, instances)])),
                None => drop(cluster.apply(vec![drained])),
            }
            cluster.run(MINUTE);
            let goal = cluster.state.tasks.get(&serving).map(|task| task.goal);
            assert_eq!(goal, Some(Goal::Running), "{change:?} {silent}");
        }
    }
}

/// The old task may serve, for example after an election, and the new one may still fail.
#[test]
fn a_watched_task_that_has_to_move_ends_before_an_old_one_of_a_silent_agent() {
    let (mut cluster, id) = (TestCluster::new(2, 1), app_id("/web"));
    cluster.deploy(vec![app("/web", json!({}))]);
    cluster.run(MINUTE);
    let old = cluster.state.tasks_of(&id).next().cloned().expect("a task");
    cluster.deploy(vec![app("/web", json!({"cmd": "sleep 2"}))]);
    cluster.run(1_000);
    let new = cluster.state.tasks_of(&id).find(|task| task.watched_since.is_some()).cloned();
    let drained = new.expect("a new task").agent.clone();
    assert_ne!(drained, old.agent);
    cluster.away.insert(old.agent.clone());
    cluster.memory.set_conditions(&unresponsive(&old.agent));
    let change = SchedulingChange::Drain { timeout_millis: None };
    cluster.apply(vec![Command::SetScheduling { agent: drained, change }]);
    cluster.run(1_000);
    assert_eq!(cluster.state.tasks[&old.id].goal, Goal::Running);
}

/// The machine may have failed just after it had started the task.
#[test]
fn a_new_task_replaces_no_old_one_while_its_agent_does_not_answer() {
    let (mut cluster, id) = (TestCluster::new(2, 1), app_id("/web"));
    cluster.deploy(vec![app("/web", json!({}))]);
    cluster.run(MINUTE);
    let old = cluster.ids(&id)[0].clone();
    cluster.deploy(vec![app("/web", json!({"cmd": "sleep 2"}))]);
    cluster.run(1_000);
    let new = cluster.state.tasks_of(&id).find(|task| task.watched_since.is_some()).cloned();
    let silent = new.expect("a new task").agent.clone();
    cluster.away.insert(silent.clone());
    cluster.memory.set_conditions(&unresponsive(&silent));
    cluster.run(MINUTE);
    assert_eq!(cluster.state.tasks[&old].goal, Goal::Running);
    cluster.away.clear();
    cluster.memory.set_conditions(&Arc::default());
    cluster.assert_settles_within(MINUTE, &id, 1);
}

/// Returns what the leader knows of this agent when its disk does not answer.
pub(super) fn without_disk(agent: &AgentId) -> Arc<AgentConditions> {
    let disk = Some("the disk of /data does not answer".to_owned());
    let machine = MachineConditions { disk, is_disk_silent: true, ..MachineConditions::default() };
    let condition = AgentCondition { machine, ..AgentCondition::default() };
    Arc::new([(agent.clone(), Arc::new(condition))].into())
}

#[test]
fn tasks_that_wait_for_a_disk_which_does_not_answer_start_on_another_agent() {
    for (changes, is_moved) in [
        (json!({}), true),
        (json!({"unreachableStrategy": "disabled"}), false),
        (json!({"indexed": true}), false),
        (json!({"constraints": [["hostname", "UNIQUE"]], "instances": 2}), false),
    ] {
        let (mut cluster, id) = (TestCluster::new(2, 1), app_id("/web"));
        let hung = cluster.state.agents.keys().next().expect("an agent").clone();
        cluster.away.insert(hung.clone());
        cluster.deploy(vec![web(changes.clone())]);
        cluster.run(1_000);
        let placed = cluster.state.tasks_on(&hung).count();
        assert!(placed > 0, "its disk has answered until now");
        cluster.memory.set_conditions(&without_disk(&hung));
        cluster.run(6 * MINUTE);
        let left: Vec<_> = cluster.state.tasks_on(&hung).map(|task| task.condition).collect();
        // Those that wait start when the disk answers, and are not ended as overdue.
        let expected = vec![Condition::Provisioned; if is_moved { 0 } else { placed }];
        assert_eq!(left, expected, "{changes}");
        assert!(cluster.state.apps[&id].failures.is_empty(), "{changes}");
        if is_moved {
            cluster.assert_settled(&id, 4);
        }
    }
}

/// The agent gets no other tasks before it has connected again and knows that these have to end.
#[test]
fn tasks_limited_per_machine_leave_an_agent_without_disk_once_it_does_not_respond() {
    let (mut cluster, id) = (TestCluster::new(2, 1), app_id("/web"));
    let hung = cluster.state.agents.keys().next().expect("an agent").clone();
    cluster.away.insert(hung.clone());
    cluster.deploy(vec![web(json!({"constraints": [["hostname", "MAX_PER", "4"]]}))]);
    cluster.run(1_000);
    let placed = cluster.state.tasks_on(&hung).count();
    cluster.memory.set_conditions(&without_disk(&hung));
    cluster.run(1_000);
    assert!(placed > 0 && cluster.state.tasks_on(&hung).count() == placed);
    let mut condition = AgentCondition::clone(&without_disk(&hung)[&hung]);
    condition.is_unresponsive = true;
    let conditions = AgentConditions::from([(hung, Arc::new(condition))]);
    cluster.memory.set_conditions(&Arc::new(conditions));
    cluster.assert_settles_within(1_000, &id, 4);
}

/// Many silent agents are declared lost a few at a time, so some may be silent for longer than a launch may take.
#[test]
fn a_task_that_starts_on_an_unresponsive_agent_is_no_failure_of_its_release() {
    let (mut cluster, id, silent) = settled(json!({}));
    cluster.hanging.insert(id.clone());
    cluster.deploy(vec![web(json!({"cmd": "sleep 2"}))]);
    cluster.run(1_000);
    let starting = |cluster: &TestCluster| {
        cluster.state.tasks_on(&silent).filter(|task| task.condition == Condition::Staging).count()
    };
    let count = starting(&cluster);
    assert!(count > 0);
    // The others start, and this agent is silent.
    cluster.hanging.clear();
    cluster.away.insert(silent.clone());
    cluster.memory.set_conditions(&unresponsive(&silent));
    cluster.run(6 * MINUTE);
    assert_eq!(starting(&cluster), count);
    assert!(cluster.state.deployments.values().all(|deployment| !deployment.is_stopped()));
}

/// Its agent does not hear that a person, a deployment or the end of a drain has killed it.
#[test]
fn a_killed_task_keeps_its_place_until_its_agent_has_surely_ended_it() {
    for strategy in [stopped(0, 82), stopped(3600, 82)] {
        let (mut cluster, id, agent) = settled(json!({"unreachableStrategy": strategy}));
        let tasks: Vec<TaskId> = cluster.state.tasks_on(&agent).map(|task| task.id.clone()).collect();
        let reachable =
            |cluster: &TestCluster| cluster.state.tasks_of(&id).filter(|task| !task.is_unreachable()).count();
        cluster.lose(&agent);
        let left = reachable(&cluster);
        cluster.apply(vec![Command::KillTasks { tasks, wipe: false, reason: KillReason::Requested }]);
        // 82 s, 3 s for its end and a margin of 7.82 s, of which 75 s were over when the agent was declared lost.
        cluster.run(17_000);
        assert_eq!(reachable(&cluster), left, "{strategy}");
        cluster.run(MINUTE);
        assert_eq!(reachable(&cluster), 4, "{strategy}");
    }
}

/// Makes the only task unreachable, and its agent lost or back, since that time.
fn set_presence(state: &mut State, presence: Presence, since: Timestamp) {
    let (task, agent) =
        state.tasks.values().map(|task| (task.id.clone(), task.agent.clone())).next().unwrap();
    let agent = Arc::make_mut(state.agents.get_mut(&agent).unwrap());
    (agent.presence, agent.presence_since) = (presence, since);
    fixture::update_task(state, &task, |task| {
        (task.condition, task.condition_since) = (Condition::Unreachable, since);
    });
}

#[test]
fn no_task_takes_the_place_of_one_that_its_agent_may_not_have_ended_yet() {
    let at = |seconds: u64| Timestamp::from_millis(seconds * 1000);
    // `expungeAfterSeconds` and `stopAfterSeconds`; when the leader began, when the agent was declared lost after 75 s, and
    // when the task is expunged. The end of the task may take 3 s. 7 s and 1 % are added.
    for (expunge, stop, began, lost, expunged) in [
        (0, 30, 1, 100, 100),
        (300, 30, 1, 100, 400),
        (0, 60, 1, 100, 100),
        (0, 3600, 1, 100, 3671),
        // An earlier leader has declared it lost, maybe with another timeout and another clock.
        (500, 60, 200, 100, 600),
        (0, 100, 200, 100, 311),
    ] {
        let text = format!("{expunge} {stop} {began} {lost}");
        let mut state = fixture::cluster(&[("a", "")]);

        let strategy = json!({"instances": 1, "unreachableStrategy": stopped(expunge, stop)});
        let app = fixture::add_app(&mut state, app("/web", strategy));
        let task = fixture::add_task(&mut state, &app, &AgentId::new("a"), &[]);
        set_presence(&mut state, Presence::Lost, at(lost));
        let mut memory = LeaderMemory::default();
        let mut expunges = |state: &State, now: Timestamp| {
            memory.mark_all_dirty(state);
            let result = reconcile(state, &mut memory, now, 1, &ControlSettings::default());
            result.commands.contains(&Command::Expunge { tasks: vec![task.clone()] })
        };
        assert!(!expunges(&state, at(began)), "{text}");
        assert!(!expunges(&state, Timestamp::from_millis(expunged * 1000 - 1)), "{text}");
        assert!(expunges(&state, at(expunged)), "{text}");
        set_presence(&mut state, Presence::NotLost, at(lost));
        assert!(!expunges(&state, at(100_000)), "{text}: the agent is back, and says next what runs");
    }
}
