//! Tests of random histories: for any proposals in any order, no invariant breaks, every replica gets the
//! same state, and a replica that starts from a snapshot continues exactly like the others.

use std::io::Write;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::ValueTree;

use super::*;
use crate::testing::histories::*;

/// Applies a history and checks the invariants after each command. Returns the applied batches.
pub(super) fn apply_history<S: std::fmt::Debug>(
    test: &mut TestState,
    steps: &[S],
    command: fn(&mut TestState, &S) -> Option<Command>,
) -> Result<Vec<CommandEntry>, TestCaseError> {
    let mut batches = Vec::new();
    for step in steps {
        let Some(command) = command(test, step) else {
            continue;
        };
        let batch = CommandEntry { at: Timestamp::from_millis(test.at), seed: 3, commands: vec![command] };
        let (root, index) = (test.state.root_version, test.state.index + 1);
        let before = test.state.clone();
        let (outcomes, applied) = test.state.apply(index, batch.clone());
        if let [Outcome::Refused(_)] = &outcomes[..] {
            let same = State { index: before.index, now: before.now, ..test.state.clone() };
            prop_assert!(
                same == before && applied.events.is_empty(),
                "a refusal changed something: {step:?}"
            );
        }
        if let [Outcome::Deployed { id, version }] = &outcomes[..] {
            // A deployment that goes back already is named again if it is reverted.
            prop_assert!(*version > root || before.deployments.contains_key(id), "versions must grow");
        }
        let mut found = broken_invariants(&test.state);
        found.extend(broken_invariants_after(&test.state, &applied));
        prop_assert!(found.is_empty(), "{step:?}: {found:#?}");
        batches.push(batch);
    }
    Ok(batches)
}

#[test]
fn tasks_of_a_definition_that_became_stable_beside_its_canaries_are_counted() {
    let put = |app, command, depends| HistoryStep::Put {
        app,
        instances: 1,
        command,
        over: 0,
        depends,
        force: false,
    };
    let place = |ports: &[u16]| HistoryStep::Place { app: 0, agent: 0, ports: ports.to_vec() };
    let complete = |deployment| HistoryStep::Complete { deployment, ahead: false };
    let finish = HistoryStep::Report {
        task: 0,
        state: TaskState::Finished,
        back: 0,
        elsewhere: false,
        unhealthy: false,
        failures: 0,
    };
    let steps = [
        put(0, 1, 1),
        put(3, 1, 0),
        place(&[31_000]),
        complete(2),
        HistoryStep::PutAll { command: 0, force: true },
        complete(0),
        put(2, 0, 3),
        put(4, 0, 3),
        complete(1),
        place(&[31_000]),
        finish,
        place(&[31_000, 31_001]),
    ];
    let mut test = TestState::new(2);
    apply_history(&mut test, &steps, TestState::command).unwrap();
    assert_eq!(test.tasks("/a").len(), 1);
}

fn bytes(state: &State) -> Vec<Vec<u8>> {
    state.snapshot().collect()
}

/// Applies the batches to a replica, and the second half also to one that starts from a snapshot. Both must get
/// the state `end`.
pub(super) fn check_replicas(
    start: State,
    batches: &[CommandEntry],
    end: &State,
) -> Result<(), TestCaseError> {
    let (mut replica, mut late) = (start, None);
    for (n, batch) in batches.iter().enumerate() {
        let levels = [FeatureLevel::OLDEST, FeatureLevel::NEWEST];
        let read = CommandEntry::decode(&batch.encode(levels[n % levels.len()])).unwrap();
        prop_assert_eq!(&read, batch);
        let expected = replica.apply(replica.index + 1, read);
        if let Some(late) = &mut late {
            let late: &mut State = late;
            prop_assert!(late.apply(late.index + 1, batch.clone()) == expected);
        }
        if n == batches.len() / 2 {
            late = Some(State::restore(bytes(&replica)).unwrap());
        }
    }
    prop_assert!(replica == *end);
    prop_assert_eq!(bytes(&replica), bytes(end));
    if let Some(late) = late {
        prop_assert!(late == *end);
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn no_history_breaks_an_invariant_and_replicas_agree(steps in vec(history_steps(), 1..120)) {
        let mut test = TestState::new(2);
        let start = test.state.clone();
        let batches = apply_history(&mut test, &steps, TestState::command)?;
        check_replicas(start, &batches, &test.state)?;
    }
}

#[test]
fn every_part_of_the_state_that_has_changed_is_checked_again() {
    let (TestState { state: before, .. }, _) = TestState::with_running(app("/web", json!({})));
    assert_eq!(broken_invariants_since(&before, &before.clone()), [""; 0]);
    let changes: [fn(&mut State); 10] = [
        |state| state.tasks = Default::default(),
        |state| state.agents = Default::default(),
        |state| state.apps = Default::default(),
        |state| state.condition_counts = Default::default(),
        |state| state.root_version = Timestamp::default(),
        |state| state.now = Timestamp::default(),
        |state| {
            state.service_ports.insert(1, 1);
        },
        |state| state.apps_by_dns_name = Default::default(),
        |state| state.group_use = Default::default(),
        |state| {
            state.apply_sets.insert("/none".into(), "release".into());
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut after = before.clone();
        change(&mut after);
        let found = broken_invariants_since(&before, &after);
        assert!(!found.is_empty(), "change {number} is not noticed");
        assert_eq!(found, broken_invariants(&after));
    }
}

/// Returns the name of an event's kind. The text ends after it, because writing whole events takes most of the time of a test.
fn kind(event: &Event) -> String {
    let mut text = [0; 32];
    let _full = write!(&mut text[..], "{event:?}");
    text.iter().map(|byte| char::from(*byte)).take_while(char::is_ascii_alphabetic).collect()
}

/// The generator must cause every kind of event, and deployments that wait for others; else the property test proves little.
#[test]
fn histories_reach_every_kind_of_event() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let (mut seen, mut has_waited) = (std::collections::BTreeSet::new(), false);
    for _ in 0..400 {
        let steps = vec(history_steps(), 120).new_tree(&mut runner).unwrap().current();
        let mut test = TestState::new(2);
        for step in &steps {
            if let Some(command) = test.command(step) {
                test.run(command);
                seen.extend(test.events.iter().map(kind));
                has_waited |= !test.state.awaited_deployments.is_empty();
            }
        }
    }
    assert!(has_waited);
    let all = [
        "AgentForgotten",
        "AgentJoined",
        "AgentLost",
        "AppGone",
        "AppPut",
        "AppRemoved",
        "DelayChanged",
        "DeploymentCancelled",
        "DeploymentDone",
        "DeploymentStarted",
        "DeploymentStopped",
        "GroupChanged",
        "NamesChanged",
        "PlacementDropped",
        "SchedulingChanged",
        "StepDone",
        "StepStarted",
        "TaskChanged",
        "TaskEnded",
        "TaskExpunged",
        "TaskHealth",
        "TaskKill",
        "TaskPlaced",
        "TaskUnknown",
        "TaskUnknownEnded",
    ];
    assert!(seen.iter().eq(all), "{seen:?}");
}
