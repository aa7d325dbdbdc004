//! Tests with known and random histories: the history of a real register passes, and fails after a response
//! is changed.

use proptest::prelude::*;

use super::register::apply_call;
use super::*;

/// `(client, call, outcome, invoked, returned)` on one app.
type OperationRow = (u32, Call, CallOutcome, u64, u64);

fn history(rows: &[OperationRow]) -> Vec<Operation> {
    let operation = |&(client, call, outcome, invoked, returned): &OperationRow| Operation {
        client,
        key: "/a".to_owned(),
        call,
        outcome,
        invoked,
        returned,
    };
    rows.iter().map(operation).collect()
}

const fn f(first: u64) -> RegisterFields {
    [first, 0, 0]
}

const fn found(first: u64) -> CallOutcome {
    CallOutcome::Found(f(first))
}

use Call::{Create, Delete, Read, Set};
use CallOutcome::{Absent, Done, Exists, Failed, Unknown};
use RegisterField::{Instances, Label, Variable};

#[test]
fn known_histories_are_judged_correctly() {
    let cases: &[(&str, bool, &[OperationRow])] = &[
        ("nothing", true, &[]),
        ("a read of an absent app", true, &[(1, Read, Absent, 0, 1)]),
        ("a read of a value that was never written", false, &[(1, Read, found(1), 0, 1)]),
        ("create, then read", true, &[(1, Create(f(1)), Done, 0, 1), (2, Read, found(1), 2, 3)]),
        (
            "a read during a write may see either",
            true,
            &[
                (1, Create(f(1)), Done, 0, 1),
                (1, Set(Label, 2), Done, 2, 9),
                (2, Read, found(1), 3, 4),
                (3, Read, found(2), 5, 6),
            ],
        ),
        (
            "new, then old again",
            false,
            &[
                (1, Create(f(1)), Done, 0, 1),
                (1, Set(Label, 2), Done, 2, 9),
                (3, Read, found(2), 3, 4),
                (2, Read, found(1), 5, 6),
            ],
        ),
        (
            "a stale read",
            false,
            &[(1, Create(f(1)), Done, 0, 1), (1, Set(Label, 2), Done, 2, 3), (2, Read, found(1), 4, 5)],
        ),
        ("a read that misses the create", false, &[(1, Create(f(1)), Done, 0, 1), (2, Read, Absent, 2, 3)]),
        (
            "a lost update: two fields, one of them set back",
            false,
            &[
                (1, Create(f(1)), Done, 0, 1),
                (1, Set(Label, 5), Done, 2, 6),
                (2, Set(Variable, 7), Done, 3, 5),
                (3, Read, CallOutcome::Found([1, 7, 0]), 8, 9),
            ],
        ),
        (
            "two fields, both set",
            true,
            &[
                (1, Create(f(1)), Done, 0, 1),
                (1, Set(Label, 5), Done, 2, 6),
                (2, Set(Variable, 7), Done, 3, 5),
                (3, Read, CallOutcome::Found([5, 7, 0]), 8, 9),
            ],
        ),
        (
            "a failed write is read",
            false,
            &[(1, Create(f(1)), Done, 0, 1), (1, Set(Label, 2), Failed, 2, 3), (2, Read, found(2), 4, 5)],
        ),
        (
            "a failed write is not read",
            true,
            &[(1, Create(f(1)), Done, 0, 1), (1, Set(Label, 2), Failed, 2, 3), (2, Read, found(1), 4, 5)],
        ),
        (
            "an unknown write takes effect long after",
            true,
            &[
                (1, Create(f(1)), Done, 0, 1),
                (1, Set(Label, 2), Unknown, 2, 3),
                (2, Read, found(1), 4, 5),
                (2, Read, found(2), 60, 70),
            ],
        ),
        (
            "an unknown write takes effect before its call",
            false,
            &[(1, Create(f(1)), Done, 0, 1), (2, Read, found(2), 2, 3), (1, Set(Label, 2), Unknown, 4, 5)],
        ),
        (
            "an unknown write takes effect and is lost again",
            false,
            &[
                (1, Create(f(1)), Done, 0, 1),
                (1, Set(Label, 2), Unknown, 2, 3),
                (2, Read, found(2), 4, 5),
                (2, Read, found(1), 6, 7),
            ],
        ),
        (
            "an unknown delete explains a second create",
            true,
            &[
                (1, Create(f(1)), Done, 0, 1),
                (1, Delete, Unknown, 2, 3),
                (2, Create(f(2)), Done, 4, 5),
                (2, Read, found(2), 6, 7),
            ],
        ),
        (
            "one unknown delete does not explain two",
            false,
            &[
                (1, Create(f(1)), Done, 0, 1),
                (1, Delete, Unknown, 2, 3),
                (2, Create(f(2)), Done, 4, 5),
                (2, Create(f(3)), Done, 6, 7),
            ],
        ),
        ("two creates", false, &[(1, Create(f(1)), Done, 0, 5), (2, Create(f(2)), Done, 1, 6)]),
        (
            "the second create is refused",
            true,
            &[(1, Create(f(1)), Done, 0, 5), (2, Create(f(2)), Exists, 1, 6)],
        ),
        (
            "both creates are refused",
            false,
            &[(1, Create(f(1)), Exists, 0, 5), (2, Create(f(2)), Exists, 1, 6)],
        ),
        (
            "a set after a delete",
            false,
            &[(1, Create(f(1)), Done, 0, 1), (1, Delete, Done, 2, 3), (1, Set(Label, 2), Done, 4, 5)],
        ),
        (
            "a set after a delete is refused",
            true,
            &[(1, Create(f(1)), Done, 0, 1), (1, Delete, Done, 2, 3), (1, Set(Label, 2), Absent, 4, 5)],
        ),
        (
            "the later of two sets writes the value that the field had before both",
            true,
            &[
                (1, Create(f(1)), Done, 0, 1),
                (1, Set(Label, 1), Done, 2, 5),
                (2, Set(Label, 2), Done, 2, 5),
                (3, Read, found(1), 6, 7),
            ],
        ),
        (
            "writes seen in the wrong order by two readers",
            false,
            &[
                (1, Create(f(1)), Done, 0, 1),
                (1, Set(Label, 2), Done, 2, 20),
                (2, Set(Label, 3), Done, 2, 20),
                (3, Read, found(2), 3, 4),
                (3, Read, found(3), 5, 6),
                (4, Read, found(2), 7, 8),
            ],
        ),
    ];
    for (name, linearizable, rows) in cases {
        let found = check(&history(rows));
        assert_eq!(found.is_empty(), *linearizable, "{name}: {found:?}");
    }
}

#[test]
fn apps_are_checked_apart_and_the_wrong_one_is_named() {
    let mut history = history(&[(1, Create(f(1)), Done, 0, 1), (2, Read, found(2), 2, 3)]);
    let mut other = history[0].clone();
    other.key = "/b".to_owned();
    history.push(other);
    let found = check(&history);
    assert_eq!(found.len(), 1);
    let text = found[0].to_string();
    assert!(text.starts_with("/a is not linearizable") && text.contains("read -> [2, 0, 0]"), "{text}");
}

#[test]
fn many_unknown_writes_are_no_burden() {
    // Sixty writes that may or may not have taken effect, and a reader that saw every third of them.
    let mut rows: Vec<OperationRow> = vec![(0, Create(f(0)), Done, 0, 1)];
    for n in 1..=60 {
        rows.push((n, Set(Label, u64::from(n)), Unknown, 10 + u64::from(n), 0));
        rows.push((99, Delete, Unknown, 10 + u64::from(n), 0));
        if n % 3 == 0 {
            rows.push((100, Read, found(u64::from(n)), 1000 + 2 * u64::from(n), 1001 + 2 * u64::from(n)));
        }
    }
    assert_eq!(check(&history(&rows)), []);
    rows.push((100, Read, found(61), 5000, 5001));
    assert_eq!(check(&history(&rows)).len(), 1);
}

#[test]
fn a_written_history_is_read_back() {
    let outcomes = [Done, Exists, Absent, found(7), Failed, Unknown];
    let calls = [Create([1, 2, u64::MAX]), Set(Instances, 9), Delete, Read];
    let rows: Vec<OperationRow> =
        calls.iter().flat_map(|call| outcomes.map(|outcome| (3, *call, outcome, 1, 2))).collect();
    let history = history(&rows);
    let mut bytes = Vec::new();
    write(&mut bytes, &history).unwrap();
    assert_eq!(read(bytes.as_slice()).unwrap(), history);
    let error = format!("{:#}", read(&b"[1,\"/a\",[\"set\",9,1],[\"done\"],1,2]"[..]).unwrap_err());
    assert_eq!(error, "line 1: there is no field 9");
}

/// Returns the history of a register under random sequential calls. Every value is written once.
fn sequential(choices: &[(u8, bool)]) -> Vec<Operation> {
    let (mut state, mut rows, mut value): (RegisterState, Vec<OperationRow>, u64) = (None, Vec::new(), 0);
    for (index, (choice, answered)) in choices.iter().enumerate() {
        value += 1;
        let call = match choice % 8 {
            0 => Create([value, value, value]),
            1 => Delete,
            2..=4 => Set(RegisterField::ALL[usize::from(choice % 3)], value),
            _ => Read,
        };
        let outcomes = [Done, Exists, Absent, state.map_or(Failed, CallOutcome::Found)];
        let fits = |outcome: &CallOutcome| *outcome != Failed && apply_call(state, call, *outcome).is_some();
        let outcome = outcomes.into_iter().find(fits).expect("a register answers every call");
        state = apply_call(state, call, outcome).expect("it fits");
        let at = 10 * index as u64;
        let outcome = if *answered || call == Read { outcome } else { Unknown };
        rows.push((u32::from(choice % 4), call, outcome, at, at + 5));
    }
    history(&rows)
}

fn choices() -> impl Strategy<Value = Vec<(u8, bool)>> {
    prop::collection::vec((any::<u8>(), prop::bool::weighted(0.9)), 1..80)
}

proptest! {
    #[test]
    fn the_history_of_a_register_is_linearizable(choices in choices(), widths in prop::collection::vec(0_u64..60, 80)) {
        let mut history = sequential(&choices);
        prop_assert_eq!(check(&history), []);
        // Longer operations overlap, and the order in which they took effect still explains the history.
        for (operation, width) in history.iter_mut().zip(widths) {
            operation.invoked = operation.invoked.saturating_sub(width);
            operation.returned += width;
        }
        prop_assert_eq!(check(&history), []);
    }

    #[test]
    fn a_history_with_a_changed_read_is_not_linearizable(choices in choices(), which in any::<prop::sample::Index>()) {
        let mut history = sequential(&choices);
        let reads: Vec<usize> = history.iter().enumerate()
            .filter(|(_, operation)| matches!(operation.outcome, CallOutcome::Found(_)))
            .map(|(index, _)| index)
            .collect();
        prop_assume!(!reads.is_empty());
        let read = &mut history[*which.get(&reads)];
        read.outcome = match read.outcome {
            // Every value is unique and below a million.
            CallOutcome::Found([first, second, third]) => CallOutcome::Found([first, second, third + 1_000_000]),
            other => other,
        };
        prop_assert_eq!(check(&history).len(), 1);
    }

    #[test]
    fn a_history_with_a_lost_write_is_not_linearizable(choices in choices()) {
        let mut history = sequential(&choices);
        // The last read saw an acknowledged value; now it returns the one before.
        let Some(last) = history.iter().rposition(|one| matches!(one.outcome, CallOutcome::Found(_))) else {
            return Ok(());
        };
        let write = history[..last].iter().rposition(|one| matches!((one.call, one.outcome), (Set(..), Done)));
        let Some(write) = write else { return Ok(()) };
        prop_assume!(history[write..last].iter().all(|one| !matches!(one.call, Create(_) | Delete)));
        let (Set(field, value), CallOutcome::Found(mut fields)) = (history[write].call, history[last].outcome) else {
            unreachable!("both were selected with these variants");
        };
        prop_assume!(fields[field as usize] == value);
        // The lower value belongs to the operation before. If its outcome were unknown, it might take effect
        // after the write.
        prop_assume!(write == 0 || history[write - 1].outcome != Unknown);
        fields[field as usize] -= 1;
        history[last].outcome = CallOutcome::Found(fields);
        prop_assert!(!check(&history).is_empty());
    }
}

/// Checks linearizability by its definition, trying every order: slow, and simple enough to be trusted.
fn by_definition(left: &[Operation], state: RegisterState) -> bool {
    if left.iter().all(|one| matches!(one.outcome, Unknown | Failed)) {
        return true;
    }
    left.iter().enumerate().any(|(index, next)| {
        let is_next = left.iter().all(|other| other.outcome == Failed || other.deadline() >= next.invoked);
        let after = apply_call(state, next.call, next.outcome);
        let mut rest = left.to_vec();
        rest.remove(index);
        is_next && after.is_some_and(|after| by_definition(&rest, after))
    })
}

fn any_operation() -> impl Strategy<Value = Operation> {
    let call = prop_oneof![
        (1_u64..3).prop_map(|value| Create([value, 1, 1])),
        (0_usize..2, 1_u64..4).prop_map(|(field, value)| Set(RegisterField::ALL[field], value)),
        Just(Delete),
        Just(Read),
    ];
    (call, 0_u8..10, (1_u64..4, 1_u64..4), 0_u64..12, 0_u64..8).prop_map(
        |(call, outcome, (first, second), invoked, length)| {
            let outcome = match (call, outcome) {
                (_, 0) => Failed,
                (_, 1..=3) => Unknown,
                (Create(_), 4..=5) => Exists,
                (Read, 6..) => CallOutcome::Found([first, second, 1]),
                (Set(..) | Delete | Read, 4..=5) => Absent,
                _ => Done,
            };
            Operation { client: 0, key: "/a".to_owned(), call, outcome, invoked, returned: invoked + length }
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]
    #[test]
    fn the_checker_agrees_with_the_definition_of_linearizability(history in prop::collection::vec(any_operation(), 0..7)) {
        prop_assert_eq!(check(&history).is_empty(), by_definition(&history, None));
    }
}
