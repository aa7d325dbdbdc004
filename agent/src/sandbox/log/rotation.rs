//! Rotates logs that are too large.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use rustix::fs::{FallocateFlags, OFlags, fallocate};
use spec::wire::LogFile;

use super::offsets::{LogOffsets, TRUNCATION};
use super::times::SeenLogs;
use super::{LOG_MODE, file_name, rotated_name, times};
use crate::sandbox::ConfinedDir;

/// Largest size of a log, and of its rotated part; the same as for containers.
pub const LOG_BYTES_MAX: u64 = 10 * 1024 * 1024;

/// The size of the logs in one sandbox and of their rotated parts, as far as rotation allows them to grow.
pub(crate) fn allowed_bytes(sandbox: &Path) -> u64 {
    let names = LogFile::ALL.map(|file| [file_name(file).to_owned(), rotated_name(file)]);
    let logs = names.iter().flatten().filter_map(|name| std::fs::symlink_metadata(sandbox.join(name)).ok());
    logs.map(|log| log.len().min(LOG_BYTES_MAX)).sum()
}

/// Records when the logs in one sandbox were written, and rotates those that are too large.
pub fn rotate(sandbox: &Path) -> io::Result<()> {
    for file in LogFile::ALL {
        record_times(sandbox, file);
    }
    rotate_large(sandbox, &mut SeenLogs::default())
}

/// Rotates the logs in one sandbox that are too large. Most are small and need not be opened. `seen` is what the call before this
/// one has seen of them.
pub(crate) fn rotate_large(sandbox: &Path, seen: &mut SeenLogs) -> io::Result<()> {
    let lengths = LogFile::ALL.into_iter().zip(seen.look(sandbox));
    let large = lengths.filter(|(_, length)| *length > LOG_BYTES_MAX);
    // If one log cannot be rotated, the other one still is.
    large.map(|(file, _)| rotate_file(sandbox, file)).fold(Ok(()), Result::and)
}

/// Records when a log was written. On a full disk this fails, and the lines have the time of a later record.
fn record_times(sandbox: &Path, file: LogFile) {
    let _only_times_need_it = times::record(sandbox, file);
}

fn rotate_file(sandbox: &Path, file: LogFile) -> io::Result<()> {
    record_times(sandbox, file);
    let sandbox = ConfinedDir::open(sandbox)?;
    let mut log = sandbox.open_file(file_name(file), OFlags::RDWR | OFlags::APPEND)?;
    let before = LogOffsets::read(&sandbox, file);
    let copied = copy_tail(&mut log, &sandbox, file, before);
    let _no_reader = TRUNCATION.write();
    // Shortened even if the copy failed, because the most likely reason is a full disk.
    let end = if copied.is_ok() { log.stream_position()? } else { 0 };
    let removed = remove_head(&log, end)?;
    let current = before.current + removed;
    let rotated = copied.as_ref().map_or(current, |start| before.current + start);
    LogOffsets { rotated, current }.write(&sandbox, file)?;
    let kept = removed.min(end).saturating_sub(copied?);
    sandbox.open_file(&rotated_name(file), OFlags::RDWR)?.set_len(kept)
}

/// Shortens a log that is copied up to `end`, and returns by how much its offset advances.
fn remove_head(mut log: &File, end: u64) -> io::Result<u64> {
    let metadata = log.metadata()?;
    // A collapse loses no concurrent write. It takes whole blocks short of the end, and flushes them, which a flood is spared.
    let head = end.saturating_sub(1) / metadata.blksize().max(1) * metadata.blksize();
    if metadata.len() <= 2 * LOG_BYTES_MAX && fallocate(log, FallocateFlags::COLLAPSE_RANGE, 0, head).is_ok()
    {
        return Ok(head);
    }
    let length = log.metadata()?.len();
    log.set_len(0)?;
    if length == end {
        return Ok(length);
    }
    // The task may have written even more. A skipped position is a gap to every reader, which reports it with the next line.
    let _disk_may_be_full = log.write_all(b"\n");
    Ok(length + 1)
}

/// Copies the end of a log with these offsets in place of its rotated part; returns the offset in the log at which the copy
/// begins. Readers go on in the log itself until the new offsets are written.
pub(super) fn copy_tail(
    log: &mut File,
    sandbox: &ConfinedDir,
    file: LogFile,
    before: LogOffsets,
) -> io::Result<u64> {
    // On a full disk, writing them fails.
    let _only_readers_need_them = LogOffsets { rotated: before.current, ..before }.write(sandbox, file);
    let metadata = log.metadata()?;
    let start = log.seek(SeekFrom::Start(metadata.len().saturating_sub(LOG_BYTES_MAX)))?;
    let mut rotated = sandbox.replace(&rotated_name(file), LOG_MODE)?;
    fchown(&rotated, Some(metadata.uid()), Some(metadata.gid()))?;
    io::copy(&mut log.take(LOG_BYTES_MAX), &mut rotated)?;
    Ok(start)
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;

    use super::*;

    #[test]
    fn a_write_after_the_copy_stays_or_is_a_gap() {
        for end in [LOG_BYTES_MAX + 1, 3 * LOG_BYTES_MAX] {
            let mut log = tempfile::Builder::new().append(true).tempfile().unwrap();
            log.as_file().set_len(end).unwrap();
            log.write_all(b"late").unwrap();
            let removed = remove_head(log.as_file(), end).unwrap();
            let left = std::fs::read(log.path()).unwrap();
            let outcomes = [(end - 1, &b"\0late"[..]), (end + 5, &b"\n"[..])];
            assert!(outcomes.contains(&(removed, &left[..])), "{removed}");
        }
    }

    #[test]
    fn the_end_is_kept_and_writing_goes_on() {
        let sandbox = tempfile::tempdir().unwrap();
        let path = sandbox.path().join("stdout");
        let mut writer = OpenOptions::new().append(true).create(true).open(&path).unwrap();
        writer.write_all(b"small").unwrap();
        rotate(sandbox.path()).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"small");
        writer.write_all(&vec![b'x'; LOG_BYTES_MAX as usize]).unwrap();
        writer.write_all(b"end").unwrap();
        rotate(sandbox.path()).unwrap();
        writer.write_all(b"more").unwrap();
        assert!(path.metadata().unwrap().len() <= 12);
        let kept = [path.with_extension("1"), path].map(|part| std::fs::read(part).unwrap()).concat();
        assert!(kept.len() as u64 == LOG_BYTES_MAX + 4 && kept.ends_with(b"xendmore"));
    }

    #[test]
    fn rotation_changes_no_file_behind_a_link() {
        let sandbox = tempfile::tempdir().unwrap();
        let other = sandbox.path().join("other");
        std::fs::write(&other, vec![b'x'; LOG_BYTES_MAX as usize + 1]).unwrap();
        std::fs::hard_link(&other, sandbox.path().join("stdout")).unwrap();
        std::fs::copy(&other, sandbox.path().join("stderr")).unwrap();
        assert!(rotate(sandbox.path()).is_err());
        assert!(std::fs::metadata(sandbox.path().join("stderr")).unwrap().len() <= 1);
        std::fs::remove_file(sandbox.path().join("stdout")).unwrap();
        std::os::unix::fs::symlink(&other, sandbox.path().join("stdout")).unwrap();
        rotate(sandbox.path()).unwrap();
        std::fs::rename(sandbox.path().join("stdout"), sandbox.path().join("stderr.1")).unwrap();
        std::fs::copy(&other, sandbox.path().join("stderr")).unwrap();
        rotate(sandbox.path()).unwrap();
        assert_eq!(std::fs::metadata(&other).unwrap().len(), LOG_BYTES_MAX + 1, "not written through a link");
        assert!(std::fs::metadata(sandbox.path().join("stderr")).unwrap().len() <= 1);
        assert!(std::fs::symlink_metadata(sandbox.path().join("stderr.1")).unwrap().is_file());
    }
}
