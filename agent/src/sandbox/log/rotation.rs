//! Rotates logs that are too large.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use rustix::fs::OFlags;
use spec::wire::LogFile;

use super::offsets::{LogOffsets, TRUNCATION};
use super::times::SeenLogs;
use super::{LOG_MODE, file_name, rotated_name, times};
use crate::sandbox::ConfinedDir;

/// Largest size of a log, and of its rotated part; the same as for containers.
pub const LOG_BYTES_MAX: u64 = 10 * 1024 * 1024;

/// The size of the logs in one sandbox and of their rotated parts, as far as rotation allows them to grow.
pub fn allowed_bytes(sandbox: &Path) -> u64 {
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
pub fn rotate_large(sandbox: &Path, seen: &mut SeenLogs) -> io::Result<()> {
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
    let mut log = sandbox.open_file(file_name(file), OFlags::RDWR)?;
    let before = LogOffsets::read(&sandbox, file);
    let copied = copy_tail(&mut log, &sandbox, file, before);
    let _no_reader = TRUNCATION.write();
    let length = log.metadata()?.len();
    // Truncated even if the copy failed, because the most likely reason is a full disk.
    log.set_len(0)?;
    let current = before.current + length;
    let rotated = copied.as_ref().map_or(current, |start| before.current + start);
    LogOffsets { rotated, current }.write(&sandbox, file)?;
    copied.map(drop)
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
    use std::io::Write;

    use super::*;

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
        assert_eq!(std::fs::read(&path).unwrap(), b"more");
        let kept = std::fs::read(sandbox.path().join("stdout.1")).unwrap();
        assert!(kept.len() as u64 == LOG_BYTES_MAX && kept.ends_with(b"xend"));
    }

    #[test]
    fn rotation_changes_no_file_behind_a_link() {
        let sandbox = tempfile::tempdir().unwrap();
        let other = sandbox.path().join("other");
        std::fs::write(&other, vec![b'x'; LOG_BYTES_MAX as usize + 1]).unwrap();
        std::fs::hard_link(&other, sandbox.path().join("stdout")).unwrap();
        std::fs::copy(&other, sandbox.path().join("stderr")).unwrap();
        assert!(rotate(sandbox.path()).is_err());
        assert_eq!(std::fs::metadata(sandbox.path().join("stderr")).unwrap().len(), 0);
        std::fs::remove_file(sandbox.path().join("stdout")).unwrap();
        std::os::unix::fs::symlink(&other, sandbox.path().join("stdout")).unwrap();
        rotate(sandbox.path()).unwrap();
        std::fs::rename(sandbox.path().join("stdout"), sandbox.path().join("stderr.1")).unwrap();
        std::fs::copy(&other, sandbox.path().join("stderr")).unwrap();
        rotate(sandbox.path()).unwrap();
        assert_eq!(std::fs::metadata(&other).unwrap().len(), LOG_BYTES_MAX + 1, "not written through a link");
        assert_eq!(std::fs::metadata(sandbox.path().join("stderr")).unwrap().len(), 0);
        assert!(std::fs::symlink_metadata(sandbox.path().join("stderr.1")).unwrap().is_file());
    }
}
