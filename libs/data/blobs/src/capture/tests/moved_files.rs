//! Tests of mirrors that move files instead of getting them again.

use super::*;
use crate::{moves, receive_changes_after_moves};

/// What an update with moves has cost.
struct MovesCost {
    moved_files: usize,
    sent_bytes: usize,
    staged_bytes: u64,
}

impl Mirrored {
    /// Like [`Self::update`], for a mirror that moves files. Its first replay ends after `blocks_before_crash`.
    fn update_with_moves(
        &mut self,
        blocks_before_crash: usize,
        passes: impl FnOnce(&mut Capture),
    ) -> MovesCost {
        let (staging, mut sent) = (tempfile::tempdir().unwrap(), Vec::new());
        let (mut capture, moved) =
            Capture::with_moves(self.source.path(), staging.path(), self.baseline.clone()).unwrap();
        let needed_bytes = capture.needed_space().0;
        passes(&mut capture);
        let (base, staged_bytes) = (capture.baseline().unwrap(), capture.staged_bytes().max(needed_bytes));
        let (new, staged) = capture.into_blocks().unwrap();
        send_changes(&base, &new, &staged, &mut sent).unwrap();

        let (copy, old, journal) = (self.copy(), &self.baseline.tree, tempfile::tempfile().unwrap());
        assert!(receive_changes_after_moves(&copy, old, &moved, &new.tree, &sent[..], &journal).unwrap());
        let parking = self.mirror.path().join("parked");
        moves::park(&copy, old, &moved, &parking).unwrap();
        for blocks_left in [blocks_before_crash, usize::MAX, usize::MAX] {
            let previous = moves::rearrange(&copy, exact(&copy).tree, &parking).unwrap();
            let options = WriteOptions { previous: Some(&previous), ..WriteOptions::default() };
            let mut frames = Crashing(FrameFile::new(journal.try_clone().unwrap()).unwrap(), blocks_left);
            let written = write_tree(&copy, &new.tree, options, &mut frames);
            assert!(written.is_ok() || blocks_left == blocks_before_crash, "{written:?}");
        }
        moves::unpark(&parking).unwrap();

        assert_eq!(exact(&copy).tree, new.tree);
        self.baseline = Arc::new(new);
        MovesCost { moved_files: moved.len(), sent_bytes: sent.len(), staged_bytes }
    }
}

/// A journal that fails after so many blocks.
struct Crashing(FrameFile, usize);

impl crate::BlockSource for Crashing {
    fn read_block(&mut self, block: crate::BlockRef) -> io::Result<Option<Vec<u8>>> {
        self.0.read_block(block)
    }

    fn write_pages(&mut self, entry: usize, number: usize, file: &File) -> io::Result<bool> {
        self.1 = self.1.checked_sub(1).ok_or(ErrorKind::Interrupted)?;
        self.0.write_pages(entry, number, file)
    }
}

#[test]
fn a_mirror_that_moves_files_equals_each_last_pass_despite_crashes() {
    let sources = Vec::from_iter((0..40).map(|seed| {
        let (source, mut random) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(seed));
        fs::create_dir(source.path().join("data")).unwrap();
        (0..4).for_each(|_| change(&source.path().join("data"), &mut random));
        (source, random)
    }));
    settle();

    let mut moved_files = 0;
    for (source, mut random) in sources {
        let (data, mut mirrored) = (source.path().join("data"), Mirrored::of(source));
        for _ in 0..4 {
            change(&data, &mut random);
            // The first two names swap, through the third.
            for [from, to] in [["0", "swap"], ["1", "0"], ["swap", "1"]] {
                let _may_be_missing = fs::rename(data.join(from), data.join(to));
            }
            let crash = random.usize(..3);
            moved_files += mirrored.update_with_moves(crash, last_pass).moved_files;
            assert_eq!(mirrored.baseline.tree, exact(mirrored.source.path()).tree);
        }
    }
    assert!(moved_files > 50, "{moved_files}");
}

#[test]
fn renamed_and_linked_files_take_neither_space_nor_transfer() {
    let source = tempfile::tempdir().unwrap();
    let data = source.path().join("data");
    fs::create_dir_all(data.join("uploads")).unwrap();
    for number in 0..3 {
        let mut photo = vec![0; 1 << 20];
        fastrand::Rng::with_seed(number).fill(&mut photo);
        fs::write(data.join(format!("uploads/{number}")), photo).unwrap();
    }
    settle();

    let mut mirrored = Mirrored::of(source);
    for script in [
        "mv uploads media",
        "cp -al media older",
        "cp -al media backup",
        "rm -r backup media",
        "mv older/0 older/9; echo new >older/0",
        "mv older/1 1; mv older was; mv 1 older",
    ] {
        assert!(
            std::process::Command::new("sh")
                .args(["-ec", script])
                .current_dir(&data)
                .status()
                .unwrap()
                .success()
        );
        let MovesCost { sent_bytes, staged_bytes, .. } = mirrored.update_with_moves(0, last_pass);
        assert!(sent_bytes < 1_000 && staged_bytes < 10_000, "{script}: {sent_bytes}, {staged_bytes}");
        assert_eq!(mirrored.baseline.tree, exact(mirrored.source.path()).tree);
    }
}

#[test]
fn a_rename_is_found_by_content_after_a_restart() {
    let source = tempfile::tempdir().unwrap();
    fs::create_dir(source.path().join("data")).unwrap();
    fs::write(source.path().join("data/a"), vec![7; 2 << 20]).unwrap();
    let mut mirrored = Mirrored::of(source);
    fs::rename(mirrored.source.path().join("data/a"), mirrored.source.path().join("data/b")).unwrap();
    settle();

    mirrored.baseline = Baseline::new(exact(&mirrored.copy()).tree, &exact(mirrored.source.path())).into();
    let cost = mirrored.update_with_moves(0, last_pass);
    assert_eq!((cost.moved_files, cost.sent_bytes, cost.staged_bytes), (1, 0, 0));
}
