//! Tests of captures. With `TMPDIR` on XFS or btrfs they cover reflinks.

use super::*;
use crate::{BlockSource, needed_blocks};

fn exact(path: &Path) -> Scan {
    scan(path, ScanMode::Exact { previous: None }).unwrap()
}

/// Writes, cuts, links, renames and removes a few files.
fn change(directory: &Path, random: &mut fastrand::Rng) {
    for _ in 0..8 {
        let [path, other] = [(); 2].map(|()| directory.join(random.u8(..5).to_string()));
        let open = || File::options().write(true).create(true).truncate(false).open(&path);
        let offset = random.u64(..1_500_000);
        let _of_another_kind = match random.u8(..9) {
            0 => fs::remove_file(&path).or_else(|_| fs::remove_dir(&path)),
            1 => fs::rename(&path, other),
            2 => fs::hard_link(&path, other),
            3 => fs::create_dir(&path),
            4 => open().and_then(|file| file.set_len(offset / 100).and_then(|()| file.set_len(offset))),
            _ => open()
                .and_then(|file| file.write_all_at(&vec![random.u8(..3); random.usize(..200_000)], offset)),
        };
    }
}

#[test]
fn a_capture_is_the_directory_of_its_last_pass_whatever_changes_before_and_after() {
    for seed in 0..30 {
        let mut random = fastrand::Rng::with_seed(seed);
        let [source, staging] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        change(source.path(), &mut random);
        let old = exact(source.path());
        let baseline = (seed % 2 == 0).then(|| Arc::new(Baseline::new(old.tree.clone(), &old)));
        let mut capture = Capture::new(source.path(), staging.path(), baseline.clone()).unwrap();
        capture.live_pass(&|_| Ok(())).unwrap();
        change(source.path(), &mut random);
        capture.last_pass(None, &|_| Ok(())).unwrap();
        let expected = exact(source.path()).tree;
        change(source.path(), &mut random);
        if baseline.is_some() {
            let (new, blocks) = capture.into_blocks().unwrap();
            assert_eq!(new.tree, expected, "seed {seed}");
            for block in needed_blocks(&new.tree, Some(&old.tree)) {
                assert!((&blocks).read_block(block).unwrap().is_some(), "seed {seed}");
            }
        } else {
            capture.into_directory(&staging.path().join("copy")).unwrap();
            assert_eq!(exact(&staging.path().join("copy")).tree, expected, "seed {seed}");
        }
    }
}

#[test]
fn only_files_that_differ_from_the_baseline_are_staged() {
    let [source, staging] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    ["kept", "changed"].iter().for_each(|name| fs::write(source.path().join(name), name).unwrap());
    while outline(source.path()).unwrap().marks.contains(&None) {
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    let old = exact(source.path());
    let baseline = Some(Arc::new(Baseline::new(old.tree.clone(), &old)));
    let new = || Capture {
        trusts_marks: true,
        ..Capture::new(source.path(), staging.path(), baseline.clone()).unwrap()
    };
    assert!(new().is_unchanged());
    fs::write(source.path().join("changed"), "CHANGED").unwrap();
    let mut capture = new();
    assert!(!capture.is_unchanged());
    assert_eq!(capture.last_pass(Some(Instant::now()), &|_| Ok(())).unwrap_err().kind(), ErrorKind::TimedOut);
    capture.last_pass(None, &|_| Ok(())).unwrap();
    let (new, blocks) = capture.into_blocks().unwrap();
    assert_eq!(new.tree, exact(source.path()).tree);
    assert_eq!(blocks.tree.bytes(), 7);
}
