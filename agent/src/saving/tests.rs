//! Tests of what counts as a complete checkpoint, and as a result.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use super::listing::FileListing;

/// Gives a file a size and a time, and lists the sandbox.
fn write(sandbox: &Path, name: &str, size: u64, second: u64) -> FileListing {
    fs::create_dir_all(sandbox.join(name).parent().unwrap()).unwrap();
    let file = File::create(sandbox.join(name)).unwrap();
    file.set_len(size).and_then(|()| file.set_modified(UNIX_EPOCH + Duration::from_secs(second))).unwrap();
    FileListing::of(&sandbox.canonicalize().unwrap(), &[".".to_owned()]).unwrap()
}

#[test]
fn a_log_beside_a_model_is_no_advance() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), "optimizer", 20_000, 1);
    let restored = write(dir.path(), "model", 10_000, 1);
    let logged = write(dir.path(), "runs/events", 88, 2);
    assert!(!restored.has_advanced(&restored) && !logged.has_advanced(&restored));
    assert!(write(dir.path(), "runs/events", 99, 3).has_only_grown(&logged));
    for size in [0, 10_000] {
        let written = write(dir.path(), "model", size, 4);
        assert!(written.has_advanced(&restored) && !written.has_only_grown(&logged));
    }
}

#[test]
fn a_marker_vouches_for_the_older_files_of_its_directory() {
    let dir = tempfile::tempdir().unwrap();
    let check = |name, second| {
        write(dir.path(), name, 1, second).check_marker("./c/last/done").err().unwrap_or_default()
    };
    assert!(check("c/last/model", 1).contains("is missing"));
    assert_eq!([check("c/last/done", 2), check("c/events", 3)], ["", ""]);
    assert!(check("c/last/model", 4).starts_with("c/last/model is newer"));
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
