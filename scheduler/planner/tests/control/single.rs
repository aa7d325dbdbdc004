//! Tests of the decisions about single tasks, and of the choice of tasks to end.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use gantry_planner::control::{
    ControlLoop, ControlSettings, LeaderMemory, NextAction, kill_selection, reconcile,
};
use serde_json::json;
use spec::wire::HealthReport;
use state::testing::fixture::*;
use state::testing::histories::health;
use state::{Command, Condition, Goal, KillReason, LaunchDelay, MostlyEmpty, State};

use crate::settled;

/// Returns what one pass over all apps proposes, and when the next one is due.
fn look(state: &State, at: u64) -> (Vec<Command>, Option<u64>) {
    settled::assert_settled_ignored(state, Timestamp::from_millis(at));
    let mut memory = LeaderMemory::default();
    memory.mark_all_dirty(state);
    let result = reconcile(state, &mut memory, Timestamp::from_millis(at), 1, &ControlSettings::default());
    (result.commands, result.next_due.map(Timestamp::millis))
}

fn failing(check: u32, failures: u32) -> MostlyEmpty<[HealthReport]> {
    [health(check, failures)].into()
}

/// Returns a state with one running task of `/x`, whose definition has these changes.
fn one_task(changes: serde_json::Value) -> (State, TaskId) {
    let mut state = cluster(&[("a", "")]);
    let app = add_app(&mut state, app("/x", changes));
    let agent = state.agents.keys().next().expect("an agent").clone();
    let id = add_task(&mut state, &app, &agent, &[]);
    (state, id)
}

#[test]
fn each_protocol_has_its_number_of_failures_before_a_kill() {
    // protocol, maxConsecutiveFailures, failures in a row, killed?
    let rows = [
        ("HTTP", 3, 3, false),
        ("HTTP", 3, 4, true),
        ("HTTPS", 1, 1, false),
        ("HTTPS", 1, 2, true),
        ("TCP", 0, 1000, false),
        ("MESOS_HTTP", 3, 2, false),
        ("MESOS_HTTP", 3, 3, true),
        ("MESOS_HTTPS", 0, 0, false),
        ("MESOS_TCP", 0, 1, true),
        ("COMMAND", 1, 1, true),
        ("COMMAND", 0, 0, false),
    ];
    for (protocol, max_failures, failures, killed) in rows {
        let check = json!({"protocol": protocol, "delaySeconds": 15, "gracePeriodSeconds": 300,
            "intervalSeconds": 60, "ipProtocol": "IPv4", "maxConsecutiveFailures": max_failures, "timeoutSeconds": 20});
        let (mut state, id) = one_task(json!({"healthChecks": [check]}));
        update_task(&mut state, &id, |task| task.health = failing(0, failures));
        let kill = Command::KillTasks { tasks: vec![id.clone()], wipe: false, reason: KillReason::Unhealthy };
        let expected = if killed { vec![kill] } else { vec![] };
        assert_eq!(look(&state, 2_000).0, expected, "{protocol} {max_failures} {failures}");
        update_task(&mut state, &id, |task| task.condition = Condition::Unreachable);
        assert!(!look(&state, 2_000).0.iter().any(|command| matches!(command, Command::KillTasks { .. })));
    }
}

#[test]
fn tasks_that_do_not_start_in_time_are_replaced() {
    let staged = 1_000;
    let rows = [
        (Condition::Provisioned, 300_999, false),
        (Condition::Provisioned, 301_000, true),
        (Condition::Staging, 301_000, true),
        (Condition::Starting, 301_000, true),
        (Condition::Running, 301_000, false),
        (Condition::Killing, 301_000, false),
    ];
    for (condition, at, overdue) in rows {
        let (mut state, id) = one_task(json!({}));
        update_task(&mut state, &id, |task| task.condition = condition);
        let kill = Command::KillTasks { tasks: vec![id], wipe: false, reason: KillReason::Overdue };
        let (commands, due) = look(&state, at);
        assert_eq!(commands, if overdue { vec![kill] } else { vec![] }, "{condition:?}");
        if condition == Condition::Provisioned && !overdue {
            assert_eq!(due, Some(staged + 300_000));
        }
    }
}

#[test]
fn a_task_that_starts_has_the_full_time_after_its_agent_was_lost() {
    let (mut state, id) = one_task(json!({}));
    update_task(&mut state, &id, |task| task.condition = Condition::Staging);
    let agent = Arc::make_mut(state.agents.get_mut(&AgentId::new("a")).expect("an agent"));
    agent.presence_since = Timestamp::from_millis(400_000);
    for (at, is_overdue) in [(401_000, false), (699_999, false), (700_000, true)] {
        assert_eq!(look(&state, at).0.len(), usize::from(is_overdue), "at {at}");
    }
}

#[test]
fn a_jump_of_the_clock_ends_no_wait() {
    const DAY: u64 = 86_400_000;
    for (condition, wait_millis) in [(Condition::Staging, 300_000), (Condition::Unreachable, 60_000)] {
        let strategy = json!({"inactiveAfterSeconds": 60, "expungeAfterSeconds": 120});
        let (mut state, id) = one_task(json!({"unreachableStrategy": strategy}));
        let since = Timestamp::from_millis(1_000);
        update_task(&mut state, &id, |task| (task.condition, task.condition_since) = (condition, since));
        let mut control = ControlLoop::new(&state, ControlSettings::default());
        let waits = |control: &mut ControlLoop, millis| {
            matches!(control.decide(&state, Timestamp::from_millis(millis), 1), NextAction::Wait(_))
        };
        assert!(waits(&mut control, 2_000));
        control.on_clock_jump(Timestamp::from_millis(DAY + 3_000), DAY);
        assert!(waits(&mut control, DAY + 3_000) && waits(&mut control, DAY + wait_millis + 999));
        assert!(!waits(&mut control, DAY + wait_millis + 1_000), "{condition:?}");
    }
}

#[test]
fn two_jumps_of_the_clock_end_no_wait() {
    const HOUR: u64 = 3_600_000;
    let strategy = json!({"inactiveAfterSeconds": 60, "expungeAfterSeconds": 120});
    let (mut state, id) = one_task(json!({"unreachableStrategy": strategy}));
    let mut control = ControlLoop::new(&state, ControlSettings::default());
    control.on_clock_jump(Timestamp::from_millis(HOUR + 3_000), HOUR);
    control.on_clock_jump(Timestamp::from_millis(3 * HOUR + 5_000), 2 * HOUR);
    // The agent was lost before both jumps, between them, or after them.
    for since in [1_000, HOUR + 4_000, 3 * HOUR + 6_000] {
        let since_now = 3 * HOUR + since % HOUR;
        update_task(&mut state, &id, |task| {
            (task.condition, task.condition_since) = (Condition::Unreachable, Timestamp::from_millis(since));
        });
        control.on_missed(&state);
        let mut waits =
            |millis| matches!(control.decide(&state, Timestamp::from_millis(millis), 1), NextAction::Wait(_));
        assert!(waits(since_now + 59_999) && !waits(since_now + 60_000), "since {since}");
    }
}

#[test]
fn a_jump_of_the_clock_ends_no_launch_delay() {
    const DAY: u64 = 86_400_000;
    let mut state = cluster(&[("a", "")]);
    let app = add_app(&mut state, app("/x", json!({})));
    let mut delay_since = |millis| {
        let entry = Arc::make_mut(state.apps.get_mut(&app.id).expect("the app"));
        let since = Timestamp::from_millis(millis);
        entry.delay = Some(LaunchDelay { millis: 60_000, since, grown_at: since, begun_at: since });
        state.clone()
    };
    // A delay that began before the jump, and one that began after it and before the leader noticed it.
    for (since, end) in [(1_000, DAY + 61_000), (DAY + 2_500, DAY + 62_500)] {
        let state = delay_since(since);
        let mut control = ControlLoop::new(&state, ControlSettings::default());
        control.on_clock_jump(Timestamp::from_millis(DAY + 3_000), DAY);
        let mut launches = |millis| {
            matches!(control.decide(&state, Timestamp::from_millis(millis), 1), NextAction::Propose(_))
        };
        assert!(!launches(DAY + 3_000) && !launches(end - 1) && launches(end), "since {since}");
    }
}

#[test]
fn unreachable_tasks_are_replaced_and_forgotten_in_time() {
    use Condition::{Unreachable, UnreachableInactive as Inactive};
    let strategy = |inactive: u64, expunge: u64| json!({"inactiveAfterSeconds": inactive, "expungeAfterSeconds": expunge});
    // For tasks that are unreachable or inactive since 10 s: strategy, condition, goal, time; expected
    // command, next due time.
    let rows = [
        (strategy(0, 0), Unreachable, Goal::Running, 10_000, "expunge", None),
        (strategy(60, 120), Unreachable, Goal::Running, 69_999, "", Some(70_000)),
        (strategy(60, 120), Unreachable, Goal::Running, 70_000, "inactive", Some(71_000)),
        (strategy(60, 120), Inactive, Goal::Running, 69_999, "", Some(70_000)),
        (strategy(60, 120), Inactive, Goal::Running, 70_000, "expunge", Some(71_000)),
        (strategy(60, 120), Unreachable, Goal::Decommissioned, 70_000, "", Some(130_000)),
        (strategy(60, 120), Unreachable, Goal::Decommissioned, 130_000, "expunge", Some(131_000)),
        (strategy(60, 60), Unreachable, Goal::Running, 70_000, "expunge", Some(71_000)),
        (json!("disabled"), Unreachable, Goal::Running, 1_000_000_000, "", None),
        (json!("disabled"), Unreachable, Goal::Decommissioned, 10_000, "expunge", None),
    ];
    for (strategy, condition, goal, at, expected, due) in rows {
        // The app wants as many instances as it has, so that only the task itself causes commands.
        let wanted = u32::from(goal == Goal::Running && condition == Unreachable);
        let text = format!("{strategy} {condition:?} {goal:?} {at}");
        let (mut state, id) = one_task(json!({"unreachableStrategy": strategy, "instances": wanted}));
        update_task(&mut state, &id, |task| {
            (task.condition, task.goal, task.condition_since) =
                (condition, goal, Timestamp::from_millis(10_000));
        });
        let (commands, next) = look(&state, at);
        let tasks = vec![id];
        let expected = match expected {
            "expunge" => vec![Command::Expunge { tasks }],
            "inactive" => vec![Command::MarkInactive { tasks }],
            _ => vec![],
        };
        assert_eq!(commands, expected, "{text}");
        assert!(due.is_none() || next == due, "{text}: {next:?}");
    }
}

#[test]
fn victims_go_by_condition_and_kill_selection() {
    let mut state = cluster(&[("a", "")]);
    let agent = state.agents.keys().next().expect("an agent").clone();
    let young = add_app(&mut state, app("/x", json!({})));
    let conditions = [
        Condition::Running,
        Condition::Starting,
        Condition::Staging,
        Condition::Unreachable,
        Condition::Provisioned,
        Condition::Running,
    ];
    let ids: Vec<_> = conditions.iter().map(|_| add_task(&mut state, &young, &agent, &[])).collect();
    for (id, condition) in ids.iter().zip(conditions) {
        update_task(&mut state, id, |task| task.condition = condition);
    }
    let order = |app: &spec::App, named: &[TaskId]| -> Vec<usize> {
        let tasks: Vec<_> = state.tasks_of(&app.id).collect();
        let victims = kill_selection::choose_victims(&state, app, &tasks, named, 6, |_| false);
        victims.iter().map(|victim| ids.iter().position(|id| id == victim).expect("one of them")).collect()
    };
    assert_eq!(order(&young, &[]), [3, 2, 1, 4, 5, 0]);
    assert_eq!(order(&app("/x", json!({"killSelection": "OLDEST_FIRST"})), &[]), [3, 2, 1, 4, 0, 5]);
    assert_eq!(order(&young, &[ids[4].clone(), ids[0].clone()]), [4, 0, 3, 2, 1, 5]);
}

#[test]
fn tasks_that_do_not_serve_go_first_whatever_their_age_and_their_group() {
    let grouped = json!({"constraints": [["rack", "GROUP_BY"]]});
    for fields in [json!({}), json!({"killSelection": "OLDEST_FIRST"}), grouped] {
        let mut state = cluster(&[("a", "rack=r1"), ("b", "rack=r2"), ("c", "rack=r2")]);
        let web = add_app(&mut state, app("/x", fields.clone()));
        let ids =
            ["b", "a", "c", "b", "b"].map(|agent| add_task(&mut state, &web, &AgentId::new(agent), &[]));
        update_task(&mut state, &ids[1], |task| task.image_check = state::ImageCheck::Lapsed);
        Arc::make_mut(state.agents.get_mut(&AgentId::new("c")).unwrap()).names_withdrawn = true;

        let tasks: Vec<_> = state.tasks_of(&web.id).collect();
        let victims = kill_selection::choose_victims(&state, &web, &tasks, &[], 2, |_| false);
        assert_eq!(BTreeSet::from_iter(&victims), BTreeSet::from([&ids[1], &ids[2]]), "{fields}");
    }
}

#[test]
fn tasks_already_being_killed_are_chosen_first() {
    let mut state = cluster(&[("a", "")]);
    let agent = state.agents.keys().next().expect("an agent").clone();
    let app = add_app(&mut state, app("/x", json!({})));
    let ids: Vec<_> = (0..3).map(|_| add_task(&mut state, &app, &agent, &[])).collect();
    update_task(&mut state, &ids[0], |task| task.condition = Condition::Unreachable);
    update_task(&mut state, &ids[1], |task| {
        (task.goal, task.condition) = (Goal::Restarting, Condition::Killing);
    });
    let tasks: Vec<_> = state.tasks_of(&app.id).collect();
    let named = [ids[2].clone()];
    let order = [ids[2].clone(), ids[1].clone(), ids[0].clone()];
    assert_eq!(kill_selection::choose_victims(&state, &app, &tasks, &named, 3, |_| false), order);
    assert_eq!(kill_selection::choose_victims(&state, &app, &tasks, &[], 1, |_| false), order[1..2]);
}

#[test]
fn victims_keep_groups_even() {
    let mut state = cluster(&[("a", "rack=r1"), ("b", "rack=r2"), ("c", "rack=r2")]);
    let agents: Vec<_> = state.agents.keys().cloned().collect();
    let grouped = add_app(&mut state, app("/x", json!({"constraints": [["rack", "GROUP_BY"]]})));
    // Four tasks in rack r1 (the oldest), then two in r2.
    for agent in [0, 0, 0, 0, 1, 2] {
        add_task(&mut state, &grouped, &agents[agent], &[]);
    }
    let tasks: Vec<_> = state.tasks_of(&grouped.id).collect();
    let victims = kill_selection::choose_victims(&state, &grouped, &tasks, &[], 3, |_| false);
    let agents: Vec<_> = victims.iter().map(|id| state.tasks[id].agent.as_str()).collect();
    assert_eq!(agents, ["a", "a", "c"], "two of the larger group, then the youngest");
}

/// What is taken from a group also makes others smaller that share one of its values.
#[test]
fn victims_keep_the_groups_of_two_constraints_even() {
    let mut state = cluster(&[("a", "rack=r1 zone=z1"), ("b", "rack=r1 zone=z2"), ("c", "rack=r2 zone=z3")]);
    let both = json!({"constraints": [["rack", "GROUP_BY"], ["zone", "GROUP_BY"]]});
    let grouped = add_app(&mut state, app("/x", both));
    for agent in ["a", "b", "b", "b", "c", "c", "c"] {
        add_task(&mut state, &grouped, &AgentId::new(agent), &[]);
    }
    let tasks: Vec<_> = state.tasks_of(&grouped.id).collect();
    let victims = kill_selection::choose_victims(&state, &grouped, &tasks, &[], 4, |_| false);
    let agents: Vec<_> = victims.iter().map(|id| state.tasks[id].agent.as_str()).collect();
    assert_eq!(agents, ["b", "c", "b", "c"]);
}

#[test]
fn a_task_that_is_killed_keeps_its_place_until_it_has_ended() {
    let (mut state, id) = one_task(json!({}));
    update_task(&mut state, &id, |task| (task.goal, task.condition) = (Goal::Restarting, Condition::Killing));
    assert_eq!(look(&state, 2_000).0, []);
}

#[test]
fn tasks_of_a_removed_app_are_ended_in_any_case() {
    let (mut state, id) = one_task(json!({}));
    let entry = state.apps.get_mut(id.app().unwrap()).expect("an app");
    Arc::make_mut(entry).is_removed = true;
    assert_eq!(
        look(&state, 2_000).0,
        [Command::Decommission { tasks: vec![id], reason: KillReason::Removed }]
    );
}

#[test]
fn a_step_is_bounded_and_the_next_one_goes_on() {
    let mut state = cluster(&[]);
    let mut large = info("a", "");
    large.capacity = spec::Resources { cpus_milli: 10_000_000, mem_mib: 10_000_000, disk_mib: 0, gpus: 0 };
    large.runtimes.hollow = true;
    add_agent(&mut state, large);
    add_app(&mut state, app("/x", json!({"instances": 2_147_483_647})));
    add_app(&mut state, app("/y", json!({"instances": 10})));
    let mut memory = LeaderMemory::default();
    memory.mark_all_dirty(&state);
    let now = Timestamp::from_millis(2_000);
    let mut take = || {
        let result = reconcile(&state, &mut memory, now, 1, &ControlSettings::default());
        let Some(Command::Place(places)) = result.commands.last() else { panic!("{result:?}") };
        (places.len(), places.iter().filter(|place| place.app.as_str() == "/y").count(), result.next_due)
    };
    assert_eq!(take(), (4_000, 0, Some(now)));
    assert_eq!(take(), (4_000, 10, Some(now)), "the other app is next");
}
