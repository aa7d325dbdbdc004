//! Tests of reading logs, also while they are rotated.

use std::fs::File;
use std::io::{Cursor, Seek, SeekFrom};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use base::time::Timestamp;

use super::offsets::LogOffsets;
use super::reader::*;
use super::rotation::copy_tail;
use super::*;
use crate::core::tests::task;

fn tail(text: &str, lines: u32) -> &str {
    let mut log = Cursor::new(text.as_bytes());
    seek_tail(&mut log, lines).unwrap();
    &text[usize::try_from(log.position()).unwrap()..]
}

fn stdout() -> OpenLog {
    OpenLog::new(task(1), LogFile::Stdout)
}

async fn text(sandbox: &Path, request: &OpenLog) -> String {
    let parts = read_ended(sandbox, request).await.unwrap();
    let parts: Vec<Bytes> = parts.map(|part| part.unwrap().data).collect().await;
    String::from_utf8(parts.concat()).unwrap()
}

#[tokio::test]
async fn the_rotated_part_of_a_log_is_read_first() {
    let sandbox = tempfile::tempdir().unwrap();
    let path = sandbox.path().join("stdout");
    let read = async |tail_lines| text(sandbox.path(), &OpenLog { tail_lines, ..stdout() }).await;
    let long = "x".repeat(LOG_BYTES_MAX as usize);
    std::fs::write(&path, format!("{long}\nthe\nend\n")).unwrap();
    assert_eq!(read(Some(2)).await, "the\nend\n");
    rotate(sandbox.path()).unwrap();
    assert_eq!(read(Some(2)).await, "the\nend\n");
    assert!(read(None).await.ends_with("x\nthe\nend\n"));
    assert!(read(Some(3)).await.starts_with('x'), "a line that is in both parts is whole");
    write(sandbox.path(), "new\nnext\n");
    for (lines, expected) in [(0, ""), (1, "next\n"), (2, "new\nnext\n"), (3, "end\nnew\nnext\n")] {
        assert_eq!(read(Some(lines)).await, expected);
    }
    for written in std::fs::read_dir(sandbox.path()).unwrap() {
        let name = PathBuf::from(written.unwrap().file_name());
        assert!(written_names(LogFile::Stdout).contains(&name), "{name:?} is missing in the list");
    }
}

/// Appends to a log, as the task does.
fn write(sandbox: &Path, text: &str) {
    let mut log = File::options().append(true).create(true).open(sandbox.join("stdout")).unwrap();
    std::io::Write::write_all(&mut log, text.as_bytes()).unwrap();
}

#[tokio::test]
async fn a_reader_continues_after_a_position_across_rotations() {
    let sandbox = tempfile::tempdir().unwrap();
    let path = sandbox.path();
    let line = format!("{}\n", "x".repeat(99));
    write(path, &line.repeat(10));
    let mut parts = read(path, &stdout(), None).await.unwrap();
    assert_eq!(parts.next().await.unwrap().unwrap().position, 1000);
    let after = |position| OpenLog { after: Some(position), tail_lines: Some(1), ..stdout() };
    write(path, "next\n");
    assert_eq!(text(path, &after(1000)).await, "next\n");
    for rotation in 1..=3 {
        write(path, &line.repeat(LOG_BYTES_MAX as usize / 100 + 1));
        write(path, &format!("before {rotation}\n"));
        rotate(path).unwrap();
        write(path, &format!("after {rotation}\n"));
    }
    let all: u64 = 1005 + 3 * (line.len() as u64 * (LOG_BYTES_MAX / 100 + 1) + 9 + 8);
    assert_eq!(text(path, &after(all - 17)).await, "before 3\nafter 3\n");
    assert_eq!(text(path, &after(all - 8)).await, "after 3\n");
    assert_eq!(text(path, &after(all)).await, "");
    // What is no longer there is left out.
    assert!(text(path, &after(0)).await.len() as u64 <= LOG_BYTES_MAX + 8);
    let tail = |lines| OpenLog { tail_lines: Some(lines), ..stdout() };
    for (request, gaps) in
        [(stdout(), 1), (after(1), 1), (after(all - 17), 0), (tail(9), 0), (tail(u32::MAX), 1)]
    {
        let parts = read(path, &request, None).await.unwrap();
        let marks: Vec<bool> = parts.map(|part| part.unwrap().follows_gap).collect().await;
        assert_eq!(marks.iter().filter(|mark| **mark).count(), gaps, "{request:?}");
    }
}

#[tokio::test]
async fn a_followed_log_loses_nothing_when_it_is_rotated_or_truncated() {
    let sandbox = tempfile::tempdir().unwrap();
    let path = sandbox.path();
    write(path, "first\n");
    let mut parts = read(path, &stdout(), Some(Box::new(|| false))).await.unwrap();
    let mut until = async |end: &str| {
        let mut seen = Vec::new();
        while !seen.ends_with(end.as_bytes()) {
            seen.extend(parts.next().await.unwrap().unwrap().data);
        }
        seen
    };
    assert_eq!(until("first\n").await, b"first\n");
    write(path, &"x".repeat(LOG_BYTES_MAX as usize - 12));
    write(path, "unread\n");
    rotate(path).unwrap();
    // The new log is longer than what was read of the old one.
    write(path, "a line after the rotation\n");
    let seen = until("rotation\n").await;
    assert_eq!(seen.len() as u64, LOG_BYTES_MAX - 12 + 7 + 26);
    assert!(seen.ends_with(b"xunread\na line after the rotation\n"));
    // The task truncates its log itself.
    File::create(path.join("stdout")).unwrap();
    let writing = async {
        tokio::time::sleep(4 * POLL).await;
        write(path, "again\n");
    };
    let ((), seen) = tokio::join!(writing, until("again\n"));
    assert_eq!(seen, b"again\n");
}

#[tokio::test]
async fn a_reader_of_the_rotated_part_sees_nothing_twice_during_the_next_rotation() {
    let sandbox = tempfile::tempdir().unwrap();
    let path = sandbox.path();
    write(path, &"a".repeat(LOG_BYTES_MAX as usize + 1));
    rotate(path).unwrap();
    write(path, &"b".repeat(3 * PART));
    let mut parts = read(path, &stdout(), None).await.unwrap();
    assert!(parts.next().await.unwrap().unwrap().data.starts_with(b"a"));
    let (directory, mut log) = (ConfinedDir::open(path).unwrap(), File::open(path.join("stdout")).unwrap());
    let offsets = LogOffsets::read(&directory, LogFile::Stdout);
    copy_tail(&mut log, &directory, LogFile::Stdout, offsets).unwrap();
    let rest: Vec<Bytes> = parts.map(|part| part.unwrap().data).collect().await;
    assert_eq!(rest.concat(), std::fs::read(path.join("stdout")).unwrap());
}

#[tokio::test]
async fn a_log_on_a_disk_that_hangs_does_not_stop_others() {
    let sandbox = tempfile::tempdir().unwrap();
    write(sandbox.path(), "first\n");
    let disk = Arc::new(Barrier::new(2));
    let hung = disk.clone();
    let has_ended = move || {
        hung.wait();
        true
    };
    let mut parts = read(sandbox.path(), &stdout(), Some(Box::new(has_ended))).await.unwrap();
    assert_eq!(parts.next().await.unwrap().unwrap().data, "first\n");
    let others = async {
        tokio::time::sleep(POLL).await;
        disk.wait();
    };
    assert!(tokio::join!(parts.next(), others).0.is_none());
}

#[tokio::test]
async fn lines_of_a_log_that_is_searched_are_whole() {
    let sandbox = tempfile::tempdir().unwrap();
    let path = sandbox.path();
    let searched = OpenLog { contains: Some("text".to_owned()), ..stdout() };
    write(path, &format!("{}\n", "x".repeat(99)).repeat(LOG_BYTES_MAX as usize / 100 + 1));
    write(path, "begun ");
    rotate(path).unwrap();
    write(path, &format!("before\n{}\nlast", "y".repeat(PART + 5)));
    let parts = read(path, &searched, None).await.unwrap();
    let parts: Vec<Bytes> = parts.map(|part| part.unwrap().data).collect().await;
    let (last, others) = parts.split_last().unwrap();
    assert_eq!(last, "last");
    assert!(others.iter().all(|part| part.ends_with(b"\n") || part.len() == PART));
    assert!(others.iter().any(|part| part.ends_with(b"\nbegun before\n")));
    // A line that the task still writes is read when it is complete.
    let all: usize = parts.iter().map(Bytes::len).sum();
    let begin = LogOffsets::read(&ConfinedDir::open(path).unwrap(), LogFile::Stdout).rotated;
    let searched = OpenLog { after: Some(begin + (all - "last".len()) as u64), ..searched };
    let mut parts = read(path, &searched, Some(Box::new(|| false))).await.unwrap();
    assert!(tokio::time::timeout(2 * POLL, parts.next()).await.is_err());
    write(path, " line\n");
    assert_eq!(parts.next().await.unwrap().unwrap().data, "last line\n");
}

/// A log that is rotated just before it is read.
struct LogRotatedBeforeRead<'a> {
    log: File,
    sandbox: &'a Path,
}

impl Read for LogRotatedBeforeRead<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        rotate(self.sandbox)?;
        self.log.read(buffer)
    }
}

impl Seek for LogRotatedBeforeRead<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.log.seek(to)
    }
}

#[test]
fn the_last_lines_of_a_log_are_found_while_it_is_rotated() {
    let sandbox = tempfile::tempdir().unwrap();
    let path = sandbox.path();
    write(path, &"x".repeat(LOG_BYTES_MAX as usize));
    write(path, "\nthe\nend\n");
    let directory = ConfinedDir::open(path).unwrap();
    let mut log = LogRotatedBeforeRead { log: File::open(path.join("stdout")).unwrap(), sandbox: path };
    let position = tail_position(&directory, LogFile::Stdout, &mut log, 2).unwrap();
    assert_eq!(position, LOG_BYTES_MAX + 1);
    assert!(std::fs::metadata(path.join("stdout")).unwrap().len() <= 9, "it was rotated");
}

#[tokio::test]
async fn of_a_sparse_file_in_place_of_a_log_only_the_end_is_read() {
    let sandbox = tempfile::tempdir().unwrap();
    let log = File::create(sandbox.path().join("stdout")).unwrap();
    log.set_len(5 * LOG_BYTES_MAX).unwrap();
    write(sandbox.path(), "end\n");
    let since = Some(Timestamp::from_millis(1));
    let read = text(sandbox.path(), &OpenLog { since, ..stdout() }).await;
    assert!(read.len() as u64 == 2 * LOG_BYTES_MAX && read.ends_with("end\n"), "{} bytes", read.len());
}

#[tokio::test]
async fn an_unfinished_copy_of_a_log_is_not_read() {
    let sandbox = tempfile::tempdir().unwrap();
    let path = sandbox.path();
    write(path, "first\nsecond\n");
    LogOffsets::default().write(&ConfinedDir::open(path).unwrap(), LogFile::Stdout).unwrap();
    std::fs::write(path.join("stdout.1"), "fir").unwrap();
    assert_eq!(text(path, &OpenLog { after: Some(6), ..stdout() }).await, "second\n");
}

#[test]
fn a_task_cannot_stop_rotation_by_impossible_offsets() {
    let sandbox = tempfile::tempdir().unwrap();
    write(sandbox.path(), &"x".repeat(LOG_BYTES_MAX as usize + 1));
    std::fs::write(sandbox.path().join("stdout.offsets"), format!("0 {}\n", u64::MAX)).unwrap();
    rotate(sandbox.path()).unwrap();
    assert!(std::fs::metadata(sandbox.path().join("stdout")).unwrap().len() <= 1);
}

#[tokio::test]
async fn the_saved_log_of_a_container_has_times() {
    let sandbox = tempfile::tempdir().unwrap();
    let lines = ["2020-01-01T00:00:01.000000000Z a\n", "2020-01-01T00:00:02.000000000Z b\n"];
    std::fs::write(sandbox.path().join("stdout.times"), lines.concat()).unwrap();
    let (all, since) = (lines.concat(), "2020-01-01T00:00:02Z".parse().ok());
    for (request, expected) in [
        (stdout(), "a\nb\n"),
        (OpenLog { tail_lines: Some(1), ..stdout() }, "b\n"),
        (OpenLog { since, ..stdout() }, "b\n"),
        (OpenLog { has_times: true, ..stdout() }, all.as_str()),
        (OpenLog { after: Some(1_577_836_801_000_000_000), tail_lines: Some(0), ..stdout() }, "b\n"),
    ] {
        assert_eq!(text(sandbox.path(), &request).await, expected, "{request:?}");
    }
}

#[tokio::test]
async fn the_log_of_a_process_has_times() {
    let sandbox = tempfile::tempdir().unwrap();
    let path = sandbox.path();
    let write_at = |text: &str, second: u64| {
        write(path, text);
        let log = File::options().write(true).open(path.join("stdout")).unwrap();
        log.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(1_577_836_800 + second)).unwrap();
    };
    write_at("a\nb\nc", 1);
    rotate(path).unwrap();
    write_at("c\nd\n", 2);
    rotate(path).unwrap();
    write_at("e\n", 3);
    let at = |second: u64| format!("2020-01-01T00:00:0{second}.000Z");
    let since = |second| OpenLog { since: at(second).parse().ok(), ..stdout() };
    for (request, expected) in [
        (since(1), "a\nb\ncc\nd\ne\n"),
        // The line that was begun before is left out.
        (since(2), "d\ne\n"),
        (since(3), "e\n"),
        (since(4), ""),
        (OpenLog { tail_lines: Some(1), ..since(2) }, "e\n"),
        (OpenLog { after: Some(9), ..since(4) }, "e\n"),
    ] {
        assert_eq!(text(path, &request).await, expected, "{request:?}");
    }
    let lines = [(1, "a"), (1, "b"), (1, "cc"), (2, "d"), (3, "e")];
    let lines = lines.map(|(second, line)| format!("{} {line}\n", at(second)));
    let timed = OpenLog { has_times: true, ..stdout() };
    assert_eq!(text(path, &timed).await, lines.concat());
    let continued = OpenLog { after: Some(5), ..timed.clone() };
    assert_eq!(text(path, &continued).await, format!("c\n{}", lines[3..].concat()), "within a line");
    let recent = OpenLog { tail_lines: Some(2), ..timed };
    assert_eq!(text(path, &recent).await, lines[3..].concat());
}

#[test]
fn a_tail_has_the_requested_number_of_lines() {
    for (text, lines, expected) in [
        ("a\nb\nc\n", 2, "b\nc\n"),
        ("a\nb\nc", 2, "b\nc"),
        ("a\nb\n", 9, "a\nb\n"),
        ("a\nb\n", 0, ""),
        ("a", 0, ""),
        ("", 3, ""),
        ("\n\n\n", 2, "\n\n"),
    ] {
        assert_eq!(tail(text, lines), expected, "{text:?} {lines}");
    }
    // Without any newline, the tail begins at the first byte that is searched.
    let endless = "x".repeat(LOG_BYTES_MAX as usize + 5);
    assert_eq!(tail(&endless, 1).len(), LOG_BYTES_MAX as usize);
    let long = "x".repeat(PART * 2) + "\n" + &"y".repeat(PART + 1) + "\nz\n";
    assert_eq!(tail(&long, 2).len(), PART + 1 + 1 + 2);
    assert_eq!(tail(&long, 1), "z\n");
}

#[tokio::test]
async fn only_regular_files_are_read_as_logs() {
    let sandbox = tempfile::tempdir().unwrap();
    let open = async |file| read(sandbox.path(), &OpenLog::new(task(1), file), None).await.map(drop);
    assert!(open(LogFile::Stdout).await.is_err());
    std::os::unix::fs::symlink("/etc/passwd", sandbox.path().join("stdout")).unwrap();
    assert!(open(LogFile::Stdout).await.is_err());
    std::fs::create_dir(sandbox.path().join("stderr")).unwrap();
    assert!(open(LogFile::Stderr).await.is_err());
}
