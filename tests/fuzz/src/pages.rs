//! Fuzz target for the changed blocks and pages that a mirror receives. What it accepts must give exactly the new content.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use blobs::{Baseline, Capture, FrameFile, Tree, WriteOptions};

/// Two snapshots of one file, and what travels for the second one, with and without pages.
struct Change {
    contents: [Vec<u8>; 2],
    trees: [Tree; 2],
    frames: Vec<Vec<u8>>,
}

static CHANGE: LazyLock<Change> = LazyLock::new(|| change().expect("a scratch directory"));

fn change() -> io::Result<Change> {
    let (dir, old) = (tempfile::tempdir()?, vec![1; 40_000]);
    let new = [&old[..9_000], b"row", &old[9_003..]].concat();
    let capture = |content: &[u8], baseline| {
        fs::write(dir.path().join("rows"), content)?;
        let staging = tempfile::tempdir()?;
        let mut capture = Capture::new(dir.path(), staging.path(), baseline)?;
        capture.last_pass(None, &|_| Ok(()))?;
        capture.into_blocks().map(|(baseline, blocks)| (Arc::<Baseline>::new(baseline), blocks, staging))
    };
    let (first, ..) = capture(&old, None)?;
    let (second, blocks, _staging) = capture(&new, Some(first.clone()))?;
    let mut frames = vec![Vec::new()];
    blobs::send_changes(&first, &second, &blocks, &mut frames[0])?;
    Ok(Change { contents: [old, new], trees: [first.tree.clone(), second.tree.clone()], frames })
}

pub(crate) fn receive(input: &[u8]) {
    let dir = tempfile::tempdir().expect("a scratch directory");
    apply(input, dir.path()).expect("what is accepted can be written");
}

fn apply(input: &[u8], dir: &Path) -> io::Result<()> {
    let (Change { contents, trees: [old, new], .. }, mirror, journal) =
        (&*CHANGE, dir.join("mirror"), dir.join("journal"));
    fs::create_dir(&mirror)?;
    fs::write(mirror.join("rows"), &contents[0])?;
    if blobs::receive_changes(&mirror, old, new, input, File::create(&journal)?).unwrap_or(false) {
        let options = WriteOptions { previous: Some(old), ..WriteOptions::default() };
        blobs::write_tree(&mirror, new, options, &mut FrameFile::new(File::open(journal)?)?)?;
        assert!(fs::read(mirror.join("rows"))? == contents[1], "the mirror differs from its snapshot");
    }
    Ok(())
}

pub(crate) fn examples() -> Vec<Vec<u8>> {
    CHANGE.frames.clone()
}
