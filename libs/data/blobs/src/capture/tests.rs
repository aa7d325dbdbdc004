//! Tests of captures. With `TMPDIR` on XFS or btrfs they cover reflinks.

mod moved_files;

use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use tempfile::TempDir;

use super::*;
use crate::{FrameFile, ScanMode, receive_changes, scan, send_changes};

const ADMIT: Admit<'static> = &|_| Ok(());

fn exact(path: &Path) -> Scan {
    scan(path, ScanMode::Exact { previous: None }).unwrap()
}

/// Waits until the times of all files so far can be trusted.
fn settle() {
    std::thread::sleep(Duration::from_millis(3_100));
}

/// Writes, cuts, links, renames and removes a few files and directories. No link is made and removed in one call.
fn change(directory: &Path, random: &mut fastrand::Rng) {
    for step in 0..12 {
        let [path, other] = [(); 2].map(|()| {
            (0..random.u8(1..4)).fold(directory.to_owned(), |path, _| path.join(random.u8(..3).to_string()))
        });
        let open = || File::options().write(true).create(true).truncate(false).open(&path);
        let offset = random.u64(..2_500_000);
        let _of_another_kind = match random.u8(..12) {
            _ if step == 11 => fs::hard_link(&path, other),
            0 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
            1 | 2 => fs::rename(&path, other),
            3 | 4 => fs::create_dir_all(&path),
            5 => open().and_then(|file| file.set_len(offset / 100).and_then(|()| file.set_len(offset))),
            _ => open()
                .and_then(|file| file.write_all_at(&vec![random.u8(..3); random.usize(..200_000)], offset)),
        };
    }
}

/// Changes a directory during all passes of its capture, and returns what it had at the last one.
fn pass_while_changing(capture: &mut Capture, source: &Path, random: &mut fastrand::Rng) -> Tree {
    for is_last in [false, false, true] {
        if random.u8(..4) > 0 {
            change(source, random);
        }
        capture.set_open_files((random.u8(..5) > 0).then(Vec::new));
        if is_last { capture.last_pass(None, ADMIT) } else { capture.live_pass(ADMIT) }.unwrap();
    }
    let expected = exact(source).tree;
    change(source, random);
    expected
}

/// A directory and its mirror.
struct Mirrored {
    source: TempDir,
    mirror: TempDir,
    baseline: Arc<Baseline>,
}

impl Mirrored {
    fn of(source: TempDir) -> Self {
        let (mirror, first) = (tempfile::tempdir().unwrap(), exact(source.path()));
        write_tree(&mirror.path().join("copy"), &first.tree, WriteOptions::default(), &mut &first).unwrap();
        Self { baseline: Arc::new(Baseline::new(first.tree.clone(), &first)), source, mirror }
    }

    fn copy(&self) -> PathBuf {
        self.mirror.path().join("copy")
    }

    /// Returns the new baseline, and the frames that lead to it.
    fn capture(&self, passes: impl FnOnce(&mut Capture)) -> (Baseline, Vec<u8>) {
        let (staging, mut sent) = (tempfile::tempdir().unwrap(), Vec::new());
        let mut capture =
            Capture::new(self.source.path(), staging.path(), Some(self.baseline.clone())).unwrap();
        passes(&mut capture);
        let (new, staged) = capture.into_blocks().unwrap();
        send_changes(&self.baseline, &new, &staged, &mut sent).unwrap();
        (new, sent)
    }

    /// Brings the mirror up to date, and returns the bytes that were sent.
    fn update(&mut self, passes: impl FnOnce(&mut Capture)) -> usize {
        let ((new, sent), journal) = (self.capture(passes), tempfile::tempfile().unwrap());
        assert!(receive_changes(&self.copy(), &self.baseline.tree, &new.tree, &sent[..], &journal).unwrap());
        // The second time is a replay after a crash.
        for _ in 0..2 {
            let previous = exact(&self.copy()).tree;
            let options = WriteOptions { previous: Some(&previous), ..WriteOptions::default() };
            let mut frames = FrameFile::new(journal.try_clone().unwrap()).unwrap();
            write_tree(&self.copy(), &new.tree, options, &mut frames).unwrap();
        }
        assert_eq!(exact(&self.copy()).tree, new.tree);
        self.baseline = Arc::new(new);
        sent.len()
    }
}

fn last_pass(capture: &mut Capture) {
    capture.set_open_files(Some(Vec::new()));
    capture.last_pass(None, ADMIT).unwrap();
}

/// Returns directories with files that rest, each with the source of its further changes.
fn settled_directories() -> Vec<(TempDir, fastrand::Rng)> {
    let directories = (0..30).map(|seed| {
        let (source, mut random) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(seed));
        (0..4).for_each(|_| change(source.path(), &mut random));
        (source, random)
    });
    let directories = directories.collect();
    settle();
    directories
}

#[test]
fn a_mirror_gets_the_directory_of_each_last_pass_whatever_changes_before_and_after() {
    for (source, mut random) in settled_directories() {
        let (path, mut mirrored) = (source.path().to_owned(), Mirrored::of(source));
        for _ in 0..3 {
            let mut expected = None;
            mirrored.update(|capture| expected = Some(pass_while_changing(capture, &path, &mut random)));
            assert_eq!(Some(&mirrored.baseline.tree), expected.as_ref());
        }
    }
}

#[test]
fn a_captured_directory_is_that_of_its_last_pass() {
    for (source, mut random) in settled_directories() {
        let staging = tempfile::tempdir().unwrap();
        let mut capture = Capture::new(source.path(), staging.path(), None).unwrap();
        let expected = pass_while_changing(&mut capture, source.path(), &mut random);
        capture.into_directory(&staging.path().join("copy")).unwrap();
        assert_eq!(exact(&staging.path().join("copy")).tree, expected);
    }
}

#[test]
fn a_capture_in_place_stages_what_has_changed_since_it_was_read() {
    let hashes = |file: File| {
        let content = fs::read(fs_tree::handle::path_of(&file)).unwrap();
        Vec::from_iter(content.chunks(BLOCK_BYTES as usize).map(BlockHash::of))
    };
    let mut kept = 0;
    for (source, mut random) in settled_directories() {
        let staging = tempfile::tempdir().unwrap();
        let mut capture = Capture::in_place(source.path(), staging.path()).unwrap();
        assert_eq!(capture.needed_space(), (0, 0));
        let resting = capture.resting_files().unwrap().map(Result::unwrap);
        let read: HashMap<_, _> =
            resting.filter_map(|(entry, file)| Some((entry.path, hashes(file?)))).collect();
        let expected = pass_while_changing(&mut capture, source.path(), &mut random);
        let files = Vec::from_iter(capture.into_files().unwrap().map(Result::unwrap));
        assert!(
            files
                .iter()
                .map(|(entry, _)| &entry.path)
                .eq(expected.entries()[1..].iter().map(|entry| &entry.path))
        );
        for (entry, file) in files.into_iter().filter(|(entry, _)| entry.size > 0) {
            let first = match &expected.entry(&entry.path).unwrap().kind {
                TreeEntryKind::HardLink { target } => target,
                _ => &entry.path,
            };
            kept += usize::from(file.is_none());
            assert_eq!(
                file.map_or_else(|| read[&entry.path].clone(), hashes),
                expected.entry(first).unwrap().hashes()
            );
        }
    }
    assert!(kept > 10, "{kept}");
}

#[test]
fn the_last_pass_looks_at_no_resting_file_and_finds_a_write_through_a_mapping() {
    let source = tempfile::tempdir().unwrap();
    ["mapped", "resting", "unmapped"]
        .iter()
        .for_each(|name| fs::write(source.path().join(name), [1; 9]).unwrap());
    let map = |name| {
        let file = File::options().read(true).write(true).open(source.path().join(name)).unwrap();
        // SAFETY: it is a new mapping of a file that nothing shortens.
        unsafe {
            libc::mmap(std::ptr::null_mut(), 9, libc::PROT_WRITE, libc::MAP_SHARED, file.as_raw_fd(), 0)
        }
    };
    let [mapped, unmapped] = ["mapped", "unmapped"].map(map);
    let open = vec![fs::metadata(source.path().join("mapped")).unwrap().ino()];
    settle();
    let mut mirrored = Mirrored::of(source);
    mirrored.update(|capture| {
        assert!(capture.is_unchanged());
        // SAFETY: both mappings have 9 bytes, and the second is not used again.
        unsafe {
            [mapped, unmapped].iter().for_each(|start| start.cast::<u8>().write(2));
            assert_eq!(libc::munmap(unmapped, 9), 0);
        }
        assert_eq!(capture.last_pass(Some(Instant::now()), ADMIT).unwrap_err().kind(), ErrorKind::TimedOut);
        let looked_at =
            capture.listing.refresh(Some(open), None).unwrap().into_iter().map(|entry| entry.path);
        capture.listing.stale.extend(looked_at);
        assert!(!capture.listing.stale.contains(Path::new("resting")));
        last_pass(capture);
    });
    assert_eq!(mirrored.baseline.tree, exact(mirrored.source.path()).tree);
}

/// Returns a mirrored file of 70 MiB whose pages a capture has seen.
fn mirrored_table() -> (Mirrored, File) {
    let source = tempfile::tempdir().unwrap();
    let table = File::create(source.path().join("table")).unwrap();
    // It does not compress.
    let mut block = vec![0; 1 << 20];
    fastrand::Rng::with_seed(1).fill(&mut block);
    for number in 0..70 {
        block[0] = number;
        table.write_all_at(&block, u64::from(number) << 20).unwrap();
    }
    let mut mirrored = Mirrored::of(source);
    table.write_all_at(b"first", 0).unwrap();
    assert!(mirrored.update(last_pass) > 1 << 20);
    (mirrored, table)
}

#[test]
fn only_changed_pages_are_sent_and_only_changed_blocks_are_staged() {
    let (mut mirrored, table) = mirrored_table();
    for round in 0..3 {
        [3 << 20, (40 << 20) + 20_000]
            .iter()
            .for_each(|offset| table.write_all_at(&[200 + round], *offset).unwrap());
        let sent = mirrored.update(|capture| {
            last_pass(capture);
            assert!(capture.staged_bytes() <= 2 << 20, "{}", capture.staged_bytes());
        });
        assert!(sent < 17_000, "{sent}");
        assert_eq!(mirrored.baseline.tree, exact(mirrored.source.path()).tree);
    }
}

#[test]
fn new_blocks_travel_compressed() {
    let mut mirrored = Mirrored::of(tempfile::tempdir().unwrap());
    fs::write(mirrored.source.path().join("log"), "an entry\n".repeat(300_000)).unwrap();
    assert!(mirrored.update(last_pass) < 2_000);
}

#[test]
fn a_patch_is_refused_if_it_or_the_block_that_it_changes_is_damaged() {
    let (mirrored, table) = mirrored_table();
    table.write_all_at(b"row", 50_000).unwrap();
    let (new, sent) = mirrored.capture(last_pass);
    let receive =
        |sent: &[u8]| receive_changes(&mirrored.copy(), &mirrored.baseline.tree, &new.tree, sent, io::sink());
    assert!(receive(&sent).unwrap());
    let mut random = fastrand::Rng::with_seed(1);
    for at in (32..48).chain(std::iter::repeat_with(|| random.usize(48..sent.len())).take(20)) {
        let mut damaged = sent.clone();
        damaged[at] ^= 0x41;
        assert!(!receive(&damaged).unwrap_or_default() && receive(&sent[..at]).is_err(), "{at}");
    }
    File::options()
        .write(true)
        .open(mirrored.copy().join("table"))
        .unwrap()
        .write_all_at(b"rot", 900_000)
        .unwrap();
    assert!(!receive(&sent).unwrap());
}
