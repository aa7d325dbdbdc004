//! Tests of what a mirror contains after transfers that break off, crash or come late.

use blobs::ScanMode;
use tempfile::TempDir;

use super::*;

fn key() -> VolumeKey {
    VolumeKey { owner: "/db".to_owned(), member: "1.2".to_owned() }
}

/// Receives a snapshot with these files. Its last `lost` bytes don't arrive.
fn receive<'a>(volumes: &'a Volumes, files: &[(&str, &str)], lost: usize) -> io::Result<Journal<'a>> {
    let source = tempfile::tempdir()?;
    fs::create_dir(source.path().join("data"))?;
    files.iter().try_for_each(|(name, text)| fs::write(source.path().join("data").join(name), text))?;
    let scan = blobs::scan(source.path(), ScanMode::Exact { previous: None })?;
    let old = volumes.mirrored_tree(&key())?;
    let mut blocks = Vec::new();
    blobs::send_blocks(&blobs::needed_blocks(&scan.tree, Some(&old)), &mut &scan, &mut blocks)?;
    let mut journal = volumes.begin_journal()?;
    let bytes = SentManifest::difference(&old.encode(), &scan.tree.encode())?;
    journal.add(
        &key(),
        old.id(),
        SentManifest { bytes, is_difference: true },
        Vec::new(),
        &mut &blocks[..blocks.len() - lost],
    )?;
    Ok(journal)
}

const NEW: [(&str, &str); 2] = [("a", "new a"), ("b", "new b")];

fn with_old_snapshot() -> (TempDir, Volumes) {
    let data = tempfile::tempdir().unwrap();
    let volumes = Volumes::new(data.path());
    assert_eq!(volumes.open_mirror(&key()).unwrap(), MirrorContent::Incomplete);
    assert_eq!(volumes.promote(&key()).unwrap_err().kind(), ErrorKind::NotFound);
    receive(&volumes, &[("a", "old a"), ("b", "old b")], 0).unwrap().commit().unwrap();
    (data, volumes)
}

fn promoted(volumes: &Volumes) -> [String; 2] {
    volumes.promote(&key()).unwrap();
    ["data/a", "data/b"].map(|file| fs::read_to_string(volumes.path(&key()).join(file)).unwrap())
}

#[test]
fn a_broken_transfer_leaves_the_last_snapshot() {
    let (_data, volumes) = with_old_snapshot();
    assert!(receive(&volumes, &NEW, 1).is_err());
    assert!(check_not_superseded(&volumes.path(&key())).is_err(), "no task starts with a mirror");
    assert_eq!(promoted(&volumes), ["old a", "old b"]);
}

#[test]
fn a_promotion_completes_a_snapshot_that_a_crash_has_left_half_applied() {
    let (data, volumes) = with_old_snapshot();
    let journal = receive(&volumes, &NEW, 0).unwrap();
    fs::rename(journal.scratch.path(), journal.scratch.path().with_extension(JOURNAL)).unwrap();
    fs::write(volumes.path(&key()).join("data/a"), "new a").unwrap();
    fs::write(volumes.path(&key()).join("data/b"), "ned b").unwrap();
    assert_eq!(promoted(&Volumes::new(data.path())), ["new a", "new b"]);
    assert!(volumes.entries_with(JOURNAL).unwrap().is_empty());
}

#[test]
fn a_late_snapshot_touches_neither_a_newer_one_nor_a_promoted_mirror() {
    let (_data, volumes) = with_old_snapshot();
    let late = || receive(&volumes, &[("a", "late")], 0).unwrap();
    let overtaken = late();
    receive(&volumes, &NEW, 0).unwrap().commit().unwrap();
    assert!(overtaken.commit().is_err());
    let arriving = late();
    volumes.promote(&key()).unwrap();
    assert!(arriving.commit().is_err());
    assert!(volumes.open_mirror(&key()).is_err() && check_takes_passes(&volumes.path(&key())).is_err());
    assert_eq!(promoted(&volumes), ["new a", "new b"]);
}

#[test]
fn a_volume_that_is_emptied_again_and_again_keeps_its_largest_and_its_latest_content_despite_crashes() {
    let (data, mut volumes) = with_old_snapshot();
    for (text, crashes) in [("first", false), ("the largest", true), ("third", false), ("latest", true)] {
        receive(&volumes, &[("a", text)], 0).unwrap().commit().unwrap();
        let journal = receive(&volumes, &[], 0).unwrap();
        if crashes {
            fs::rename(journal.scratch.path(), journal.scratch.path().with_extension(JOURNAL)).unwrap();
            drop(journal);
            volumes = Volumes::new(data.path());
        } else {
            journal.commit().unwrap();
        }
        volumes.open_mirror(&key()).unwrap();
        assert_eq!(fs::read_dir(volumes.path(&key()).join("data")).unwrap().count(), 0);
    }
    let copies = volumes.inventory(0.0).unwrap().copies.into_iter();
    let mut kept = Vec::from_iter(
        copies.flat_map(|copy| fs::read_to_string(volumes.root.join(copy.directory).join("data/a"))),
    );
    kept.sort();
    assert_eq!(kept, ["latest", "the largest"]);
}

#[test]
fn a_full_comparison_finds_damage_and_the_next_snapshot_repairs_it() {
    let (_data, volumes) = with_old_snapshot();
    let _between_calls = volumes.progress_of(&key());
    let before = volumes.open_mirror(&key()).unwrap();
    fs::write(volumes.path(&key()).join("data/a"), "old \0").unwrap();
    for (trusted_seconds, is_found) in [(3600, false), (0, true)] {
        volumes.doubt_content(&key(), std::time::Duration::from_secs(trusted_seconds));
        assert_eq!(volumes.open_mirror(&key()).unwrap() != before, is_found);
    }
    receive(&volumes, &[("a", "old a"), ("b", "old b")], 0).unwrap().commit().unwrap();
    assert_eq!(promoted(&volumes), ["old a", "old b"]);
}

#[test]
fn a_manifest_travels_at_the_size_of_its_changes() {
    let old = Vec::from_iter(std::iter::repeat_with(|| fastrand::u8(..)).take(5 << 20));
    let new = [&old[..1000], b"a new file", &old[1000..4 << 20], &old[(4 << 20) + 99..]].concat();
    let bytes = SentManifest::difference(&old, &new).unwrap();
    assert!(bytes.len() < 5_000, "{}", bytes.len());
    assert!(SentManifest { bytes, is_difference: true }.whole(&old).unwrap() == new);
}
