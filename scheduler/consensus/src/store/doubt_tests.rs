//! When the log on disk is in doubt about its last records, and what it still knows then.

use std::fs;
use std::ops::Range;
use std::path::Path;

use super::corruption_tests::as_left_behind;
use super::tests::{append, founded, reopened};
use super::wal::segment_name;
use super::*;

const HEADER_BYTES: usize = 4096;

/// Returns the directory of a process that died after a write from the leader 2 in term 3.
fn killed() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut store = founded(dir.path());
    store.commit(WriteBatch { leader: Some(1), ..append(2..=20, 2) }).unwrap();
    store.commit(WriteBatch { leader: Some(2), ..append(21..=25, 3) }).unwrap();
    as_left_behind(dir.path())
}

/// Changes the segment. `change` gets its bytes, and the place of its last frame.
fn damage(dir: &Path, change: impl FnOnce(&mut [u8], Range<usize>)) {
    let path = dir.join(segment_name(1));
    let mut bytes = fs::read(&path).unwrap();
    let mut last = HEADER_BYTES..HEADER_BYTES;
    while bytes[last.end..last.end + 16] != [0; 16] {
        let payload = u32::from_le_bytes(*bytes[last.end..].first_chunk().unwrap()) as usize;
        last = last.end..last.end + (16 + payload).next_multiple_of(8);
    }
    change(&mut bytes, last);
    fs::write(path, bytes).unwrap();
}

/// Makes the segment one of 0.7, which has nothing after its frames and no flag in its header.
fn write_as_0_7(bytes: &mut [u8], last: Range<usize>) {
    bytes[last.end..].fill(0);
    bytes[HEADER_BYTES - 5] = 0;
    let sum = crc32fast::hash(&bytes[..HEADER_BYTES - 4]);
    bytes[HEADER_BYTES - 4..HEADER_BYTES].copy_from_slice(&sum.to_le_bytes());
}

#[test]
fn a_log_has_no_doubt_after_a_kill_or_an_orderly_stop() {
    let dir = killed();
    for _ in 0..2 {
        assert_eq!(reopened(dir.path()).doubt(), None);
    }
}

#[test]
fn any_damage_to_the_last_record_is_a_doubt_that_knows_the_term_and_the_leader() {
    type Damage = fn(&mut [u8], Range<usize>);
    let cases: [(&str, Damage); 7] = [
        ("length", |bytes, last| bytes[last.start + 1] ^= 64),
        ("checksum", |bytes, last| bytes[last.start + 4] ^= 1),
        ("sequence", |bytes, last| bytes[last.start + 8] ^= 1),
        ("payload", |bytes, last| bytes[last.start + 20] ^= 1),
        ("zeroed head", |bytes, last| bytes[last.start..last.start + 16].fill(0)),
        ("zeroed record", |bytes, last| bytes[last].fill(0)),
        ("zeroed page", |bytes, _| bytes[HEADER_BYTES..2 * HEADER_BYTES].fill(0)),
    ];
    for (name, change) in cases {
        let dir = killed();
        damage(dir.path(), change);
        let store = reopened(dir.path());
        assert!(store.log_state().last_index() <= 20, "{name}");
        assert_eq!(store.doubt().map(|it| (it.term, it.leader)), Some((3, 2)), "{name}");
    }
}

#[test]
fn a_segment_that_is_zeroed_to_its_end_is_a_doubt_without_a_leader() {
    let dir = killed();
    damage(dir.path(), |bytes, last| bytes[last.start..].fill(0));
    assert_eq!(reopened(dir.path()).doubt().map(|it| (it.term, it.leader)), Some((2, 0)));
}

#[test]
fn a_doubt_outlasts_writes_and_restarts_until_it_is_ended() {
    let dir = killed();
    damage(dir.path(), |bytes, last| bytes[last].fill(0));
    reopened(dir.path()).commit(append(21..=21, 3)).unwrap();
    let mut store = reopened(dir.path());
    assert!(store.doubt().is_some());
    assert!(reopened(as_left_behind(dir.path()).path()).doubt().is_some());
    store.commit(WriteBatch { ends_doubt: true, ..WriteBatch::default() }).unwrap();
    assert_eq!(reopened(as_left_behind(dir.path()).path()).doubt(), None);
}

#[test]
fn a_log_of_0_7_is_in_doubt_only_with_remains_and_gets_an_end_mark_when_it_is_opened() {
    let dir = killed();
    damage(dir.path(), write_as_0_7);
    let flipped = as_left_behind(dir.path());
    damage(flipped.path(), |bytes, last| bytes[last.start + 20] ^= 1);
    for _ in 0..2 {
        assert!(reopened(flipped.path()).doubt().is_some());
    }

    let store = reopened(dir.path());
    assert_eq!(store.doubt(), None);
    let zeroed = as_left_behind(dir.path());
    damage(zeroed.path(), |bytes, last| bytes[last.start..last.end + 512].fill(0));
    assert!(reopened(zeroed.path()).doubt().is_some());
}
