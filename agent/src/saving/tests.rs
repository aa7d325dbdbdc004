//! Tests of what counts as a complete checkpoint, and as a result.

use std::fs::{self, File};
use std::time::Duration;

use super::listing::FileListing;
use super::settling::{WritePauses, has_finished_writing};
use crate::task::Exit;

#[test]
fn a_directory_settles_between_checkpoints_and_never_within_one() {
    for (computing, files, between_files) in
        [(600_000, 300, 100), (10_000, 2, 1500), (1000, 2, 300), (200, 1, 0)]
    {
        let mut pauses = WritePauses::default();
        let mut now = Duration::from_millis(computing);
        for step in 0..40 {
            pauses.on_change(now);
            for _ in 1..files {
                now += Duration::from_millis(between_files);
                assert!(!pauses.has_settled(now), "{computing}: step {step}");
                pauses.on_change(now);
            }
            now += Duration::from_millis(computing);
            assert!(pauses.has_settled(now) || now < Duration::from_secs(6), "{computing}: step {step}");
        }
    }
}

#[test]
fn the_files_of_a_killed_or_crashed_task_are_not_trusted() {
    let exit = |code| Exit { code, ..Exit::default() };
    let trusted = |had_notice, was_interrupted| {
        [Some(0), Some(1), Some(137), Some(143), None]
            .map(|code| has_finished_writing(&exit(code), had_notice, was_interrupted))
    };
    assert_eq!(trusted(false, None), [true, false, false, false, false]);
    assert_eq!(trusted(true, None), [true, true, false, false, false]);
    assert_eq!(trusted(false, Some(false)), [true, true, false, false, false]);
    assert_eq!(trusted(true, Some(true)), [true, false, false, false, false]);
    assert!(!has_finished_writing(&Exit { out_of_memory: true, ..exit(Some(1)) }, true, None));
}

#[test]
fn only_a_file_that_is_open_for_writing_has_a_writer() {
    let dir = tempfile::tempdir().unwrap();
    let sandbox = dir.path().canonicalize().unwrap();
    let writer = File::create(sandbox.join("model")).unwrap();
    let listed = FileListing::of(&sandbox, &[".".to_owned()]).unwrap();
    let own = [std::process::id() as i32];
    assert!(listed.has_writer(&own) && listed.has_writer(&[]));
    drop(writer);
    let _reader = File::open(sandbox.join("model")).unwrap();
    assert!(!listed.has_writer(&own));
}

#[test]
fn unchanged_inputs_are_no_results() {
    let dir = tempfile::tempdir().unwrap();
    let sandbox = dir.path().canonicalize().unwrap();
    let list = || FileListing::of(&sandbox, &["out".to_owned()]).unwrap();
    fs::create_dir_all(sandbox.join("out/old")).unwrap();
    ["out/old/file", "out/changed"].iter().for_each(|path| fs::write(sandbox.join(path), "old").unwrap());
    let inputs = list();
    fs::write(sandbox.join("out/changed"), "today").unwrap();
    let mut copy = blobs::scan(&sandbox, blobs::ScanMode::Plain).unwrap().tree.entries().to_vec();
    assert!(list().check_copy(&copy).is_ok());
    list().remove_inputs(&inputs, &mut copy);
    assert_eq!(
        copy.iter().map(|entry| entry.path.to_str().unwrap()).collect::<Vec<_>>(),
        ["", "out", "out/changed"]
    );
    assert!(list().check_copy(&copy).is_err());
}
