//! Records when a process has written which part of its log, so that lines have times although the process writes them
//! straight to the file. `stdout.written` has a line for each round of housekeeping that finds the log longer: the
//! position of its end, and the time of the last write. Lines that were written between two rounds have the same time.
//!
//! While a task writes both logs in turn, [`SeenLogs`] adds records in between, so that the times of lines say which of them came
//! first.
//!
//! The task can change this file or remove it. Then the times are wrong, and nothing else.

use std::fs::{File, Metadata, symlink_metadata};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use base::time::Timestamp;
use rustix::fs::OFlags;
use spec::wire::LogFile;

use super::offsets::LogOffsets;
use super::{LOG_MODE, file_name};
use crate::sandbox::ConfinedDir;

/// Size from which on the file is made shorter: some thousand records.
const RECORDS_BYTES_MAX: u64 = 128 * 1024;
/// Time between two rounds of housekeeping, unless the agent measures more often.
const ROUND_MILLIS: u64 = 5_000;

/// Positions up to which a log was written, with the times at which that was done.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LogTimes(Vec<(u64, Timestamp)>);

impl LogTimes {
    /// Reads the records of a log; none if there are none.
    pub(super) fn read(directory: &ConfinedDir, file: LogFile) -> Self {
        let mut text = Vec::new();
        if let Ok(records) = directory.open_file(&records_name(file), OFlags::RDONLY) {
            // What was read before an error is as good as without one.
            let _ = records.take(2 * RECORDS_BYTES_MAX).read_to_end(&mut text);
        }
        Self::parse(&String::from_utf8_lossy(&text))
    }

    fn parse(text: &str) -> Self {
        let mut records: Vec<(u64, Timestamp)> = Vec::new();
        for line in text.lines() {
            let Some((end, at)) = line.split_once(' ') else { continue };
            let (Ok(end), Ok(at)) = (end.parse(), at.parse()) else { continue };
            // A task that truncates its log writes the same positions again.
            while records.pop_if(|(before, _)| *before >= end).is_some() {}
            records.push((end, Timestamp::from_millis(at)));
        }
        Self(records)
    }

    /// Returns when the byte at this position was written; `None` if it is newer than the last record.
    pub(super) fn at(&self, position: u64) -> Option<Timestamp> {
        let next = self.0.partition_point(|(end, _)| *end <= position);
        self.0.get(next).map(|(_, at)| *at)
    }

    /// Returns the position after everything that was written before `since`.
    pub(super) fn position_since(&self, since: Timestamp) -> u64 {
        self.0.iter().rev().find(|(_, at)| *at < since).map_or(0, |(end, _)| *end)
    }
}

/// Returns the time of the last write.
pub(super) fn modified_at(log: &Metadata) -> Timestamp {
    log.modified().map(timestamp).unwrap_or_default()
}

fn timestamp(at: SystemTime) -> Timestamp {
    let millis = at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    Timestamp::from_millis(u64::try_from(millis).unwrap_or(u64::MAX))
}

/// The end of a log at some moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogEnd {
    length: u64,
    /// When the log was last written.
    modified: SystemTime,
}

impl LogEnd {
    /// Returns the present end; `None` if nothing is written, or if the task has put something else in place of the log.
    fn of(sandbox: &Path, file: LogFile) -> Option<Self> {
        let log = symlink_metadata(sandbox.join(file_name(file))).ok()?;
        let end = Self { length: log.len(), modified: log.modified().ok()? };
        (log.is_file() && end.length > 0).then_some(end)
    }
}

/// Adds a record if the log was written since the last one.
pub(super) fn record(sandbox: &Path, file: LogFile) -> io::Result<()> {
    LogEnd::of(sandbox, file).map_or(Ok(()), |log| record_end(sandbox, file, log))
}

/// Adds a record of the log as it was at this end, unless it is the last one. The records have the same modification time as the
/// log, so that most rounds only compare these.
fn record_end(sandbox: &Path, file: LogFile, log: LogEnd) -> io::Result<()> {
    let recorded = symlink_metadata(sandbox.join(records_name(file))).and_then(|records| records.modified());
    if recorded.is_ok_and(|recorded| recorded == log.modified) {
        return Ok(());
    }
    let directory = ConfinedDir::open(sandbox)?;
    let end = LogOffsets::read(&directory, file).current + log.length;
    let mut records = open_records(&directory, file)?;
    records.write_all(format!("{end} {}\n", timestamp(log.modified).millis()).as_bytes())?;
    records.set_modified(log.modified)
}

/// What the agent has seen of the two logs of a task, when it looked at their sizes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SeenLogs {
    last: [Option<LogEnd>; 2],
    /// The ends up to which both logs were recorded.
    recorded: [Option<LogEnd>; 2],
}

impl SeenLogs {
    /// Looks at both logs, and returns their lengths. When both have new lines, those that were there at the last look get a
    /// record, so that they are older than what the other log got since then. While a task writes only one log, nothing is
    /// recorded.
    pub fn look(&mut self, sandbox: &Path) -> [u64; 2] {
        let now = LogFile::ALL.map(|file| LogEnd::of(sandbox, file));
        let are_both_new = now.iter().zip(&self.recorded).all(|(now, recorded)| now != recorded);
        if are_both_new && now != self.last {
            for (index, file) in LogFile::ALL.into_iter().enumerate() {
                // A log that was rotated meanwhile was recorded before that.
                if let (Some(last), Some(now)) = (self.last[index], now[index])
                    && last.length <= now.length
                {
                    // On a full disk this fails, and the lines have the time of a later record.
                    let _only_times_need_it = record_end(sandbox, file, last);
                }
            }
            self.recorded = self.last;
        }
        self.last = now;
        now.map(|log| log.map_or(0, |log| log.length))
    }
}

/// Opens the records to add one.
fn open_records(directory: &ConfinedDir, file: LogFile) -> io::Result<File> {
    match directory.open_file(&records_name(file), OFlags::WRONLY | OFlags::APPEND) {
        Ok(records) if records.metadata()?.len() < RECORDS_BYTES_MAX => Ok(records),
        Err(error) if error.kind() == ErrorKind::NotFound => directory.create(&records_name(file), LOG_MODE),
        Err(error) => Err(error),
        Ok(_) => shorten(directory, file),
    }
}

/// Removes at least every second record of the older half. The lines of a removed record get the time of the next record, so the
/// times of old lines become less exact. Records that came while both logs were written are many and go first: otherwise those of
/// some minutes would displace all earlier ones.
fn shorten(directory: &ConfinedDir, file: LogFile) -> io::Result<File> {
    let LogTimes(records) = LogTimes::read(directory, file);
    let (older, newer) = records.split_at(records.len() / 2);
    let mut kept: Vec<_> = older.iter().collect();
    kept.dedup_by(|next, last| last.1.millis().abs_diff(next.1.millis()) < ROUND_MILLIS);
    if kept.len() > older.len() / 2 {
        kept = kept.into_iter().skip(1).step_by(2).collect();
    }
    let mut text = String::new();
    for (end, at) in kept.into_iter().chain(newer) {
        text.push_str(&format!("{end} {}\n", at.millis()));
    }
    directory.write_atomic(&records_name(file), LOG_MODE, text.as_bytes())
}

/// The name of the records of a log.
pub(super) fn records_name(file: LogFile) -> PathBuf {
    file_name(file).with_extension("written")
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use super::*;

    #[test]
    fn positions_have_the_time_of_the_next_record() {
        let at = Timestamp::from_millis;
        let times = LogTimes::parse("10 1000\n20 2000\nmade up\n30 3000\n20 4000\n");
        assert_eq!(
            times,
            LogTimes(vec![(10, at(1000)), (20, at(4000))]),
            "the log was truncated to 10 bytes"
        );
        let found = [0, 9, 10, 19, 20].map(|position| times.at(position).map(Timestamp::millis));
        assert_eq!(found, [Some(1000), Some(1000), Some(4000), Some(4000), None]);
        assert_eq!([0, 1000, 1001, 4001].map(|since| times.position_since(at(since))), [0, 0, 10, 20]);
    }

    #[test]
    fn the_records_stay_short_and_keep_the_latest() {
        let sandbox = tempfile::tempdir().unwrap();
        let (log, records) = (sandbox.path().join("stdout"), sandbox.path().join("stdout.written"));
        let lines = (1..).map(|number| format!("{number} {}\n", number * 1000));
        let many: String = lines.take(RECORDS_BYTES_MAX as usize / 8).collect();
        fs::write(&records, &many).unwrap();
        fs::write(&log, vec![b'x'; 1_000_000]).unwrap();
        let modified = UNIX_EPOCH + Duration::from_secs(1_000_000_000);
        File::options().write(true).open(&log).unwrap().set_modified(modified).unwrap();
        for _ in 0..2 {
            record(sandbox.path(), LogFile::Stdout).unwrap();
            let text = fs::read_to_string(&records).unwrap();
            assert!(text.len() < many.len() * 4 / 5, "{}", text.len());
            assert!(text.ends_with("\n1000000 1000000000000\n") && text.matches("\n1000000 ").count() == 1);
        }
    }

    #[test]
    fn many_records_of_a_short_time_do_not_displace_older_ones() {
        let sandbox = tempfile::tempdir().unwrap();
        let directory = ConfinedDir::open(sandbox.path()).unwrap();
        let recent = (2..1000).map(|end| format!("{end} {}\n", 1_000_000 + end * 100)).collect::<String>();
        fs::write(sandbox.path().join("stdout.written"), format!("1 1000\n{recent}")).unwrap();
        shorten(&directory, LogFile::Stdout).unwrap();
        let times = LogTimes::read(&directory, LogFile::Stdout);
        assert_eq!(times.at(0).map(Timestamp::millis), Some(1000));
        assert!(times.0.len() < 800, "{}", times.0.len());
    }

    #[test]
    fn the_times_of_two_logs_say_which_line_came_first() {
        let sandbox = tempfile::tempdir().unwrap();
        let (path, mut seen) = (sandbox.path(), SeenLogs::default());
        let mut write = |file: LogFile, second: u64| {
            let mut log = File::options().append(true).create(true).open(path.join(file_name(file))).unwrap();
            log.write_all(b"line\n").unwrap();
            log.set_modified(UNIX_EPOCH + Duration::from_secs(second)).unwrap();
            seen.look(path);
        };
        write(LogFile::Stdout, 1);
        write(LogFile::Stdout, 2);
        assert!(!path.join("stdout.written").exists(), "one log alone needs no records");
        write(LogFile::Stderr, 3);
        write(LogFile::Stdout, 4);
        write(LogFile::Stderr, 5);
        let directory = ConfinedDir::open(path).unwrap();
        let times = LogFile::ALL.map(|file| LogTimes::read(&directory, file));
        let seconds = |log: usize| [0, 5, 10].map(|line| times[log].at(line).map(|at| at.millis() / 1000));
        // The last line of a log has the time of the file.
        assert_eq!((seconds(0), seconds(1)), ([Some(2), Some(2), Some(4)], [Some(3), None, None]));
    }

    #[test]
    fn a_task_cannot_have_records_written_elsewhere() {
        let (sandbox, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let cron = outside.path().join("cron");
        fs::write(sandbox.path().join("stdout"), "x").unwrap();
        std::os::unix::fs::symlink(&cron, sandbox.path().join("stdout.written")).unwrap();
        // A link that is as old as the log looks like an up-to-date record.
        let log = File::options().write(true).open(sandbox.path().join("stdout")).unwrap();
        log.set_modified(UNIX_EPOCH).unwrap();
        assert!(record(sandbox.path(), LogFile::Stdout).is_err() && !cron.exists());
    }
}
