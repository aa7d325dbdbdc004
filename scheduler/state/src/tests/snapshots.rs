//! Tests of snapshots: every state is restored completely, and anything but a complete snapshot is refused.

use proptest::prelude::*;

use super::*;
use crate::testing::fixture::job;

/// Returns a state that contains every kind of record.
pub(super) fn full() -> State {
    full_with(None)
}

/// Returns such a state of a cluster that has this master.
pub(super) fn full_with(master: Option<MasterEntry>) -> State {
    let mut test = TestState::new(2);
    test.state.last_master = master.as_ref().map_or(0, |master| master.id.0);
    test.state.masters = master.map(|master| (master.id, Arc::new(master))).into_iter().collect();
    let tasks = test.run_app(app("/web", json!({"instances": 4, "cpus": 0.1})));
    test.report_state(&tasks[0], TaskState::Failed);
    test.run(Command::KillTasks { tasks: tasks[1..2].to_vec(), wipe: false, reason: KillReason::Requested });
    test.settle(vec![app("/gone", json!({"cmd": "old"}))]);
    test.place("/gone", 1, &[31_000]);
    let put = vec![app("/web", json!({"instances": 5, "cmd": "new"})), app("/x/y", json!({}))];
    let change = Deploy { remove: vec![id("/gone")], kill: tasks[2..3].to_vec(), ..test.change(put) };
    test.run(Command::Deploy(change));
    test.place("/web", 1, &[31_001]);
    test.run(Command::MarkAgentLost { id: test.agent(1) });
    test.state
}

fn chunks(state: &State) -> Vec<Vec<u8>> {
    state.snapshot().collect()
}

#[test]
fn a_restored_snapshot_equals_the_state() {
    let state = full();
    assert_eq!(broken_invariants(&state), [""; 0]);
    let back = State::restore(chunks(&state)).unwrap();
    assert_eq!(back, state);
    assert_eq!(broken_invariants(&back), [""; 0]);
    assert_eq!(State::restore(chunks(&State::default())), Ok(State::default()));
}

#[test]
fn definitions_and_ids_are_shared_again() {
    let state = State::restore(chunks(&full())).unwrap();
    for task in state.tasks.values() {
        assert!(share_ids(&state, task), "{}", task.id);
    }
    let entry = &state.apps[&id("/web")];
    for task in state.tasks_of(&id("/web")) {
        assert!(Arc::ptr_eq(&task.app, entry.definition_at(task.app.version).unwrap()));
    }
    assert!(Arc::ptr_eq(&entry.app, entry.definition_at(entry.app.version).unwrap()));
}

/// Whether the app id and agent id of the task share their memory with those of the state.
fn share_ids(state: &State, task: &Task) -> bool {
    let (app, agent) = (task.app.id.as_str(), state.agents[&task.agent].id.as_str());
    let is_shared = task.id.app().is_some_and(|id| std::ptr::eq(app, id.as_str()));
    is_shared && std::ptr::eq(agent, task.agent.as_str())
}

#[test]
fn tasks_that_are_placed_share_their_ids() {
    let mut test = TestState::with_settled(1, vec![app("/web", json!({}))]);
    // As in entries that masters read from the log, where each placement has strings of its own.
    let agent = AgentId::new(test.agent(0).as_str());
    test.run(Command::Place(vec![Placement { agent, ..test.placement("/web", 0, 31_000) }]));
    let tasks = test.tasks("/web");
    assert_eq!(tasks.len(), 1);
    assert!(share_ids(&test.state, test.task(&tasks[0])));
}

/// The chunks of a large state together take as much memory as the state.
#[test]
fn a_damaged_chunk_is_found_before_the_next_one_is_read() {
    let mut chunks = chunks(&full());
    *chunks[0].last_mut().unwrap() ^= 1;
    let later = std::iter::repeat_with(|| -> Vec<u8> { panic!("it is read") });
    assert_eq!(State::restore(chunks.into_iter().chain(later)), Err(SnapshotError::Damaged(0)));
}

#[test]
fn the_definition_of_a_job_is_written_once_for_all_its_runs() {
    let label = "only once ".repeat(100);
    let job = |cmd: &str| job("a", json!({"labels": {"a": label}}), json!({"cmd": cmd}));
    let mut test = TestState::new(0);
    let mut run = |command| test.run(Command::Job(command));
    run(JobCommand::Create { job: job("first") });
    let start = || JobCommand::Start { job: base::ids::JobId::parse("a").unwrap(), planned_for: None };
    (0..10).for_each(|_| drop(run(start())));
    run(JobCommand::Update { job: job("second"), keeps_schedules: true });
    test.advance(1_000);
    (0..10).for_each(|_| drop(test.run(Command::Job(start()))));
    let chunks = chunks(&test.state);
    let written = chunks.concat().windows(label.len()).filter(|bytes| *bytes == label.as_bytes()).count();
    assert_eq!(written, 3, "of the job, of the first run, and of the first one after the change");
    let restored = State::restore(&chunks).unwrap();
    assert_eq!(restored, test.state);
    let runs: Vec<_> = restored.runs.values().map(|run| &run.job).collect();
    assert!(runs.windows(2).filter(|pair| !Arc::ptr_eq(pair[0], pair[1])).count() == 1);
}

#[test]
fn the_definition_of_a_removed_app_is_in_the_snapshot() {
    let mut test = TestState::with_settled(0, vec![app("/web", json!({}))]);
    test.remove("/web");
    assert!(test.state.apps.is_empty());
    assert_eq!(State::restore(chunks(&test.state)).unwrap(), test.state);
}

#[test]
fn chunks_are_bounded_and_records_may_be_larger() {
    let mut test = TestState::new(0);
    let padding = "x".repeat(700_000);
    for n in 0..5 {
        test.settle(vec![app("/web", json!({"cmd": format!("{n}{padding}")}))]);
    }
    let chunks = chunks(&test.state);
    assert!(chunks.len() > 3 && chunks.iter().all(|chunk| chunk.len() <= CHUNK_BYTES_MAX));
    assert_eq!(State::restore(&chunks).unwrap(), test.state);
    for missing in 0..chunks.len() {
        let mut cut = chunks.clone();
        cut.remove(missing);
        assert!(State::restore(&cut).is_err(), "chunk {missing} is missing");
    }
    let mut swapped = chunks;
    swapped.swap(1, 2);
    assert_eq!(State::restore(&swapped), Err(SnapshotError::Damaged(1)));
}

#[test]
fn truncated_foreign_and_newer_snapshots_are_refused() {
    assert_eq!(State::restore([b""; 0]), Err(SnapshotError::Truncated));
    assert_eq!(State::restore(&[b"hello, world".to_vec()]), Err(SnapshotError::Foreign));
    let (mut future, newer) = (chunks(&full()), FeatureLevel::NEWEST.number() + 1);
    future[0][4] = newer;
    assert_eq!(State::restore(&future), Err(SnapshotError::Format(newer.into())));
}

/// Encodes a chunk with a right checksum around any bytes.
fn sealed(share: &[u8]) -> Vec<u8> {
    let mut chunk = b"GSNP\x00\x00\x00\x00\x00\x00".to_vec();
    chunk[4] = FeatureLevel::NEWEST.number();
    chunk.extend(share);
    let crc = crc32fast::hash(&chunk);
    chunk.extend(crc.to_le_bytes());
    chunk
}

#[test]
fn a_record_without_what_it_refers_to_is_refused() {
    let whole = chunks(&full()).remove(0);
    let mut share = &whole[10..whole.len() - 4];
    let mut records = Vec::new();
    while let Some((length, rest)) = share.split_first_chunk() {
        let (record, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
        records.push([&length[..], record].concat());
        share = rest;
    }
    assert!(State::restore(&[sealed(&records.concat())]).is_ok());
    // Record 1 lists the masters; snapshots of format 1 have none.
    for missing in (0..records.len()).filter(|missing| *missing != 1) {
        let mut fewer = records.clone();
        fewer.remove(missing);
        assert!(State::restore(&[sealed(&fewer.concat())]).is_err(), "record {missing} is missing");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn damage_is_noticed(at in any::<prop::sample::Index>(), by in 1..=255u8, cut in any::<bool>()) {
        let mut chunks = chunks(&full());
        let place = at.index(chunks[0].len());
        if cut { chunks[0].truncate(place) } else { chunks[0][place] ^= by }
        prop_assert!(State::restore(&chunks).is_err());
    }

    #[test]
    fn arbitrary_records_with_a_valid_checksum_are_refused(share in prop::collection::vec(any::<u8>(), 0..200)) {
        prop_assert!(State::restore(&[sealed(&share)]).is_err());
    }

    #[test]
    fn damaged_records_never_panic(at in any::<prop::sample::Index>(), by in 1..=255u8) {
        let whole = chunks(&full()).remove(0);
        let mut share = whole[10..whole.len() - 4].to_vec();
        let place = at.index(share.len());
        share[place] ^= by;
        if let Ok(state) = State::restore(&[sealed(&share)]) {
            broken_invariants(&state);
        }
    }

    #[test]
    fn arbitrary_log_entries_cause_no_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..100)) {
        bytes.insert(0, 0);
        let newest = FeatureLevel::NEWEST.number();
        for known in 1..=newest {
            bytes[0] = known;
            let _ = CommandEntry::decode(&bytes);
        }
        bytes[0] = newest + 1;
        prop_assert_eq!(CommandEntry::decode(&bytes), Err(CommandEntryError::Format(newest + 1)));
    }
}
