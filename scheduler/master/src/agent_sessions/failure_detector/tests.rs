//! Tests of the failure detector.

use state::agent_condition::ObservedConditions;
use state::testing::fixture;

use super::*;

fn ids(names: &[&str]) -> Vec<AgentId> {
    names.iter().map(|name| AgentId::new(*name)).collect()
}

/// Checks with sessions none of which is silent.
fn judge(
    detector: &mut FailureDetector,
    state: &State,
    connected: &BTreeSet<AgentId>,
    second: u64,
    timeout: u64,
) -> LivenessVerdict {
    let sessions = ObservedSessions { connected: Arc::new(connected.clone()), ..ObservedSessions::default() };
    detector.check(state, &sessions, Duration::from_secs(second), Duration::from_secs(timeout))
}

/// Adds a task to every agent.
fn run_everywhere(state: &mut State) {
    let app = fixture::add_app(state, fixture::app("/x", serde_json::json!({})));
    let agents: Vec<AgentId> = state.agents.keys().cloned().collect();
    agents.iter().for_each(|agent| drop(fixture::add_task(state, &app, agent, &[])));
}

fn set_presence(state: &mut State, agent: &AgentId, presence: Presence) {
    Arc::make_mut(state.agents.get_mut(agent).unwrap()).presence = presence;
}

#[test]
fn an_absence_is_counted_from_the_first_check_without_a_session() {
    let state = fixture::cluster(&[("a", ""), ("b", "")]);
    let mut detector = FailureDetector::default();
    // Seconds, agents with a session, agents declared lost.
    let table: [(u64, &[&str], &[&str]); 8] = [
        (100, &["a"], &[]),
        (109, &["a"], &[]),
        (110, &["a"], &["b"]),
        // Repeated until the state has marked it as lost.
        (111, &["a"], &["b"]),
        // Reconnected in time: its time without a session is counted from the beginning.
        (112, &["a", "b"], &[]),
        (113, &["a"], &[]),
        (122, &[], &[]),
        (123, &[], &["b"]),
    ];
    for (second, connected, lost) in table {
        let connected = ids(connected).into_iter().collect();
        let verdict = judge(&mut detector, &state, &connected, second, 10);
        assert_eq!((verdict.lost, verdict.held_back), (ids(lost), 0), "at {second} s");
    }
}

#[test]
fn an_agent_declared_lost_while_it_reconnects_must_register_again() {
    let mut state = fixture::cluster(&[("a", ""), ("b", "")]);
    set_presence(&mut state, &AgentId::new("b"), Presence::Lost);
    let connected = ids(&["a", "b", "forgotten"]).into_iter().collect();
    let verdict = judge(&mut FailureDetector::default(), &state, &connected, 100, 0);
    assert_eq!(
        verdict,
        LivenessVerdict { must_reregister: ids(&["b", "forgotten"]), ..LivenessVerdict::default() }
    );
    let verdict = judge(&mut FailureDetector::default(), &state, &BTreeSet::new(), 100, 0);
    let disconnected = AgentCondition { is_disconnected: true, ..AgentCondition::default() };
    let conditions = AgentConditions::from([(AgentId::new("a"), Arc::new(disconnected))]);
    assert_eq!(verdict, LivenessVerdict { lost: ids(&["a"]), conditions, ..LivenessVerdict::default() });
}

#[test]
fn many_disconnected_agents_are_declared_lost_a_few_at_a_time() {
    // Number of agents, number of disconnected agents, and how many are declared lost at 10, 11, 69, 70, 130 and 190 s.
    let table: [(usize, usize, [usize; 6]); 6] = [
        (2, 1, [1, 0, 0, 0, 0, 0]),
        (4, 3, [3, 0, 0, 0, 0, 0]),
        (10, 9, [3, 0, 0, 3, 3, 0]),
        (40, 6, [4, 0, 0, 2, 0, 0]),
        (100, 90, [10, 0, 0, 9, 8, 7]),
        (100, 5, [5, 0, 0, 0, 0, 0]),
    ];
    for (all, away_at_once, expected) in table {
        let names: Vec<String> = (0..all).map(|n| format!("a{n:03}")).collect();
        let agents: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "")).collect();
        let mut state = fixture::cluster(&agents);
        run_everywhere(&mut state);
        let connected: BTreeSet<AgentId> =
            names[away_at_once..].iter().map(|name| AgentId::new(name.as_str())).collect();
        let (mut detector, mut left) = (FailureDetector::default(), away_at_once);
        judge(&mut detector, &state, &connected, 0, 10);
        for (second, lost) in [10, 11, 69, 70, 130, 190].into_iter().zip(expected) {
            let verdict = judge(&mut detector, &state, &connected, second, 10);
            left -= lost;
            assert_eq!((verdict.lost.len(), verdict.held_back), (lost, left), "{all} at {second} s");
            verdict.lost.iter().for_each(|agent| set_presence(&mut state, agent, Presence::Lost));
        }
    }
}

#[test]
fn held_back_agents_are_declared_lost_longest_absence_first_unless_they_return() {
    // The last one always answers.
    let names = ["a", "b", "c", "d", "e", "f"];
    let mut state = fixture::cluster(&names.map(|name| (name, "")));
    run_everywhere(&mut state);
    let mut detector = FailureDetector::default();
    let mut judge = |second, connected: &[&str]| {
        let connected = ids(connected).into_iter().chain([AgentId::new("f")]).collect();
        judge(&mut detector, &state, &connected, second, 10)
    };
    judge(0, &["a", "b"]);
    judge(1, &["b"]);
    judge(2, &[]);
    let first = judge(20, &[]);
    assert_eq!((first.lost, first.held_back), (ids(&["c", "d", "e"]), 2));
    let proposed_again = judge(21, &[]);
    assert_eq!((proposed_again.lost, proposed_again.held_back), (ids(&["c", "d", "e"]), 2));
    assert_eq!(judge(22, &["a"]).held_back, 1);
    assert_eq!(judge(82, &["a", "c", "d", "e"]).lost, ids(&["b"]));
}

/// Some may have died. But no agent could take their tasks, and the tasks may serve.
#[test]
fn no_agent_is_lost_while_fewer_than_a_tenth_answer() {
    // Number of agents, number of those that answer, and how many are declared lost at once.
    for (all, answering, lost) in [
        (1, 0, 0),
        (2, 0, 0),
        (2, 1, 1),
        (3, 0, 0),
        (3, 1, 2),
        (1_000, 0, 0),
        (1_000, 99, 0),
        (1_000, 100, 100),
    ] {
        let names: Vec<String> = (0..all).map(|n| format!("a{n:03}")).collect();
        let mut state = fixture::cluster(&names.iter().map(|name| (name.as_str(), "")).collect::<Vec<_>>());
        run_everywhere(&mut state);
        let connected = names[..answering].iter().map(|name| AgentId::new(name.as_str())).collect();
        let mut detector = FailureDetector::default();
        judge(&mut detector, &state, &connected, 0, 75);
        let verdict = judge(&mut detector, &state, &connected, 75, 75);
        let expected = (lost, all - answering - lost);
        assert_eq!((verdict.lost.len(), verdict.held_back), expected, "{answering} of {all} answer");
        assert_eq!(verdict.withdraw_names.len(), lost, "names stay as well");
    }
}

#[test]
fn agents_get_the_whole_time_again_when_the_first_is_back() {
    let mut state = fixture::cluster(&[("a", ""), ("b", ""), ("c", "")]);
    run_everywhere(&mut state);
    let mut detector = FailureDetector::default();
    // Seconds, agents with a session, agents whose names leave DNS, agents declared lost, number of those held back.
    type Row = (u64, &'static [&'static str], &'static [&'static str], &'static [&'static str], usize);
    let table: [Row; 8] = [
        (0, &["a", "b", "c"], &[], &[], 0),
        (1, &[], &[], &[], 0),
        (100, &[], &[], &[], 3),
        (101, &["a"], &[], &[], 0),
        (130, &["a"], &[], &[], 0),
        (131, &["a"], &["b", "c"], &[], 0),
        (175, &["a"], &["b", "c"], &[], 0),
        (176, &["a"], &["b", "c"], &["b", "c"], 0),
    ];
    for (second, connected, withdrawn, lost, held_back) in table {
        let connected = ids(connected).into_iter().collect();
        let verdict = judge(&mut detector, &state, &connected, second, 75);
        let found = (verdict.withdraw_names, verdict.lost, verdict.held_back);
        assert_eq!(found, (ids(withdrawn), ids(lost), held_back), "at {second} s");
    }
}

#[test]
fn a_restart_of_the_last_agent_does_not_delay_the_loss_of_another() {
    let mut state = fixture::cluster(&[("a", ""), ("b", "")]);
    run_everywhere(&mut state);
    let mut detector = FailureDetector::default();
    let table: [(u64, &[&str], &[&str]); 5] =
        [(0, &["a"], &[]), (60, &[], &[]), (64, &["a"], &[]), (74, &["a"], &[]), (75, &["a"], &["b"])];
    for (second, connected, lost) in table {
        let connected = ids(connected).into_iter().collect();
        assert_eq!(judge(&mut detector, &state, &connected, second, 75).lost, ids(lost), "at {second} s");
    }
}

#[test]
fn agents_without_tasks_do_not_delay_the_loss_of_others() {
    let names: Vec<String> = (0..300).map(|n| format!("a{n:03}")).collect();
    let mut state = fixture::cluster(&names.iter().map(|name| (name.as_str(), "")).collect::<Vec<_>>());
    // All but one of these agents have been disconnected for longer than all that have tasks.
    let (mut detector, connected) = (FailureDetector::default(), BTreeSet::from([AgentId::new("a000")]));
    judge(&mut detector, &state, &connected, 0, 10);
    let busy = ["w0", "w1", "w2", "w3"];
    let app = fixture::add_app(&mut state, fixture::app("/x", serde_json::json!({})));
    for name in busy {
        let agent = fixture::add_agent(&mut state, fixture::info(name, ""));
        fixture::add_task(&mut state, &app, &agent, &[]);
    }
    judge(&mut detector, &state, &connected, 1, 10);
    let verdict = judge(&mut detector, &state, &connected, 11, 10);
    assert_eq!((verdict.lost.len(), verdict.held_back), (302, 1), "3 of 4 agents with tasks, and all others");
    assert_eq!(verdict.lost[..3], ids(&busy[..3]));
}

#[test]
fn a_silent_agent_stays_silent_until_its_next_message() {
    let mut state = fixture::cluster(&[("a", ""), ("b", "")]);
    let mut detector = FailureDetector::default();
    // Seconds, agents with a session, those of them that were silent for five seconds, and all silent agents
    // with the time since which they are.
    type Row = (u64, &'static [&'static str], &'static [&'static str], &'static [(&'static str, u64)]);
    let table: [Row; 8] = [
        // This leader has never heard from `b`, which gets the time to come back.
        (1, &["a"], &[], &[]),
        (5, &["a"], &[], &[]),
        (6, &["a"], &["a"], &[("a", 1), ("b", 1)]),
        // Its session has ended, and it is still silent.
        (7, &["b"], &[], &[("a", 1)]),
        (8, &["a", "b"], &[], &[]),
        // Its session has ended.
        (9, &["b"], &[], &[("a", 9)]),
        (14, &["b"], &[], &[("a", 9)]),
        (15, &["a", "b"], &[], &[]),
    ];
    let mut check = |state: &State, second, connected: &[&str], silent: &[&str]| {
        let sessions = ObservedSessions {
            connected: Arc::new(ids(connected).into_iter().collect()),
            silent: ids(silent).into_iter().map(|agent| (agent, Duration::from_secs(5))).collect(),
            ..ObservedSessions::default()
        };
        let verdict = detector.check(state, &sessions, Duration::from_secs(second), Duration::from_secs(100));
        let seconds = |condition: &AgentCondition| condition.silent_since.map(|since| since.as_secs());
        let silent = verdict.conditions.iter();
        silent.filter_map(|(agent, it)| Some((agent.to_string(), seconds(it)?))).collect::<Vec<_>>()
    };
    for (second, connected, silent, expected) in table {
        let expected: Vec<_> = expected.iter().map(|(name, since)| ((*name).to_owned(), *since)).collect();
        assert_eq!(check(&state, second, connected, silent), expected, "at {second} s");
    }
    // An agent that was declared lost gets no tasks anyway, by the state.
    set_presence(&mut state, &AgentId::new("a"), Presence::Lost);
    assert_eq!(check(&state, 16, &["b"], &[]), []);
}

#[test]
fn the_silence_of_an_agent_goes_on_under_the_next_leader() {
    let mut state = fixture::cluster(&[("a", ""), ("b", "")]);
    state.now = Timestamp::from_millis(100_000);
    let agent = Arc::make_mut(state.agents.get_mut(&AgentId::new("a")).unwrap());
    (agent.names_withdrawn, agent.names_withdrawn_at) = (true, Timestamp::from_millis(70_000));
    let mut detector = FailureDetector::default();
    let mut check = |connected: &[&str], second| {
        let connected = ids(connected).into_iter().collect();
        let conditions = judge(&mut detector, &state, &connected, second, 1_000).conditions;
        let condition = conditions.get(&AgentId::new("a"));
        condition
            .map(|condition| (condition.silent_since.map(|since| since.as_secs()), condition.is_unresponsive))
    };
    // 30 s since its names have left, and the 10 s before.
    assert_eq!(check(&["b"], 500), Some((Some(460), false)));
    assert_eq!(check(&["b"], 509), Some((Some(460), false)), "it may still find this leader");
    assert_eq!(check(&["b"], 510), Some((Some(460), true)));
    assert_eq!(check(&["a", "b"], 531), None);
}

#[test]
fn an_agent_without_a_session_with_this_leader_gets_no_tasks() {
    let state = fixture::cluster(&[("a", ""), ("b", "")]);
    let mut detector = FailureDetector::default();
    let mut closed = |connected: &[&str], second| {
        let connected = ids(connected).into_iter().collect();
        let conditions = judge(&mut detector, &state, &connected, second, 100).conditions;
        let closed = conditions.iter().filter(|(_, condition)| condition.is_closed());
        closed.map(|(agent, condition)| (agent.clone(), condition.silent_since.is_some())).collect::<Vec<_>>()
    };
    let [a, b] = ["a", "b"].map(AgentId::new);
    assert_eq!(closed(&[], 0), [(a, false), (b.clone(), false)], "right after the election");
    assert_eq!(closed(&["a"], 1), [(b.clone(), false)]);
    assert_eq!(closed(&["a"], 5), [(b, true)]);
    assert_eq!(closed(&["a", "b"], 6), []);
}

#[test]
fn an_agent_is_unresponsive_after_10_s_also_after_an_election() {
    let state = fixture::cluster(&[("a", ""), ("b", "")]);
    let mut detector = FailureDetector::default();
    // Seconds, agents with a session, unresponsive agents. This leader never hears from `b`.
    let table: [(u64, &[&str], &[&str]); 8] = [
        (0, &["a"], &[]),
        (1, &["a"], &[]),
        (2, &[], &[]),
        (9, &[], &[]),
        (10, &[], &["b"]),
        (11, &[], &["b"]),
        (12, &[], &["a", "b"]),
        (13, &["a"], &["b"]),
    ];
    for (second, connected, expected) in table {
        let connected = ids(connected).into_iter().collect();
        let conditions = judge(&mut detector, &state, &connected, second, 1_000).conditions;
        let unresponsive = conditions.into_iter().filter(|(_, condition)| condition.is_unresponsive);
        let unresponsive: Vec<AgentId> = unresponsive.map(|(agent, _)| agent).collect();
        assert_eq!(unresponsive, ids(expected), "at {second} s");
    }
}

#[test]
fn the_agents_of_a_large_cluster_get_more_time_after_an_election() {
    let seconds =
        [3, 199, 1_000, 4_000, 10_000].map(|agents| return_timeout_after_election(agents).as_secs());
    assert_eq!(seconds, [10, 10, 15, 30, 30]);
}

/// An agent may register and stop in the half second before the first check.
#[test]
fn an_agent_that_was_last_heard_before_the_first_check_is_unresponsive_after_10_s() {
    let state = fixture::cluster(&[("a", "")]);
    let agent = AgentId::new("a");
    let mut detector = FailureDetector::default();
    // Its last message came after 700 ms.
    for (millis, is_connected, expected) in [
        (1_000, true, false),
        (5_500, true, false),
        (10_500, true, false),
        (10_600, false, false),
        (10_700, false, true),
    ] {
        let silence = Duration::from_millis(millis - 700);
        let is_silent = is_connected && silence >= SILENT_AFTER;
        let sessions = ObservedSessions {
            connected: Arc::new(is_connected.then(|| agent.clone()).into_iter().collect()),
            silent: is_silent.then(|| (agent.clone(), silence)).into_iter().collect(),
            ..ObservedSessions::default()
        };
        let (now, timeout) = (Duration::from_millis(millis), Duration::from_secs(100));
        let conditions = detector.check(&state, &sessions, now, timeout).conditions;
        let is_unresponsive = conditions.get(&agent).is_some_and(|condition| condition.is_unresponsive);
        assert_eq!(is_unresponsive, expected, "after {millis} ms");
    }
}

#[test]
fn names_of_silent_agents_leave_dns_three_a_minute_and_return_at_once() {
    // The last one always answers.
    let names = ["a", "b", "c", "d", "e", "f"];
    let mut state = fixture::cluster(&names.map(|name| (name, "")));
    run_everywhere(&mut state);
    let mut detector = FailureDetector::default();
    // Seconds, agents with a session, agents whose names leave DNS, and those whose names are back.
    type Row = (u64, &'static [&'static str], &'static [&'static str], &'static [&'static str]);
    let table: [Row; 9] = [
        (1, &["a", "b", "c", "d", "e"], &[], &[]),
        (2, &[], &[], &[]),
        (11, &[], &[], &[]),
        (12, &[], &["a", "b", "c"], &[]),
        // The limit holds for a minute; an agent that is back does not make room for another one.
        (31, &["b"], &[], &["b"]),
        (71, &["b"], &[], &[]),
        (72, &["b"], &["d", "e"], &[]),
        (73, &["b", "e"], &[], &["e"]),
        (74, &["a", "b", "c", "d", "e"], &[], &["a", "c", "d"]),
    ];
    for (second, connected, withdraw, restore) in table {
        let connected = ids(connected).into_iter().chain([AgentId::new("f")]).collect();
        let verdict = judge(&mut detector, &state, &connected, second, 1_000);
        let found = (&verdict.withdraw_names, &verdict.restore_names);
        assert_eq!(found, (&ids(withdraw), &ids(restore)), "at {second} s");
        let commands = verdict.name_commands();
        state.apply(second, state::CommandEntry { at: state.now, seed: 0, commands });
    }
    assert!(state.agents.values().all(|agent| !agent.names_withdrawn));
}

#[test]
fn the_reason_against_an_agent_is_published_also_when_the_agent_is_lost() {
    let mut state = fixture::cluster(&[("a", "")]);
    let agent = AgentId::new("a");
    let refusals = [(agent.clone(), "wrong cluster".to_owned())].into();
    let sessions = ObservedSessions { refusals, ..ObservedSessions::default() };
    let mut detector = FailureDetector::default();
    for presence in [Presence::NotLost, Presence::Lost] {
        set_presence(&mut state, &agent, presence);
        let verdict = detector.check(&state, &sessions, Duration::ZERO, Duration::from_secs(100));
        assert_eq!(verdict.conditions[&agent].refusal.as_deref(), Some("wrong cluster"), "{presence:?}");
    }
}

#[test]
fn conditions_of_machines_are_published_while_their_agents_are_connected() {
    let state = fixture::cluster(&[("a", ""), ("b", "")]);
    let machine = MachineConditions { disk: Some("full".to_owned()), ..MachineConditions::default() };
    let mut sessions = ObservedSessions {
        connected: Arc::new(ids(&["a", "b"]).into_iter().collect()),
        machines: [(AgentId::new("b"), Arc::new(machine.clone()))].into(),
        ..ObservedSessions::default()
    };
    let mut detector = FailureDetector::default();
    let mut check = |sessions: &ObservedSessions, second| {
        detector.check(&state, sessions, Duration::from_secs(second), Duration::from_secs(100)).conditions
    };
    let condition = AgentCondition { machine, ..AgentCondition::default() };
    assert_eq!(check(&sessions, 1), [(AgentId::new("b"), Arc::new(condition))].into());
    sessions.machines.clear();
    assert_eq!(check(&sessions, 2), AgentConditions::new());
}

#[test]
fn the_last_report_of_an_agent_stays_known_until_it_is_back() {
    let (mut state, agent) = (fixture::cluster(&[("a", "")]), AgentId::new("a"));
    let machine = MachineConditions { memory: Some("exhausted".to_owned()), ..Default::default() };
    let connected = ObservedSessions {
        connected: Arc::new(ids(&["a"]).into_iter().collect()),
        ..ObservedSessions::default()
    };
    let dying =
        ObservedSessions { machines: [(agent.clone(), Arc::new(machine))].into(), ..connected.clone() };
    let mut detector = FailureDetector::default();
    let mut last_shortage = |state: &State, sessions: &ObservedSessions, second| {
        let (now, timeout) = (Duration::from_secs(second), Duration::from_secs(100));
        let conditions = detector.check(state, sessions, now, timeout).conditions;
        ObservedConditions::new(Arc::new(conditions), now).last_shortage(&agent)
    };
    let (away, expected) = (ObservedSessions::default(), Some("exhausted".to_owned()));
    assert_eq!(last_shortage(&state, &dying, 1), expected);
    assert_eq!(last_shortage(&state, &away, 2), expected);
    set_presence(&mut state, &AgentId::new("a"), Presence::Lost);
    assert_eq!(last_shortage(&state, &away, 200), expected);
    assert_eq!(last_shortage(&state, &connected, 300), None);
}
