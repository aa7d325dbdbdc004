//! Tests of the archive.

use std::fs;
use std::path::{Path, PathBuf};

use api::LogEntry;
use spec::wire::LogFile;
use tempfile::{TempDir, tempdir};

use super::*;

const HOUR: u64 = 3_600_000_000_000;

fn source(app: &str, incarnation: u32) -> LogSource {
    let task =
        format!("{app}.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.{incarnation}").parse().unwrap();
    LogSource {
        task,
        file: LogFile::Stdout,
        version: Timestamp::default(),
        container: "main".into(),
        is_main: true,
    }
}

fn batch(source: LogSource, time: u64, line: &str) -> Batch {
    let mut batch = Batch::new(source, LogCursor { position: time, count: 1, time });
    batch.push(time, line.as_bytes());
    batch
}

fn open(dir: &TempDir) -> Archive {
    Archive::open(dir.path(), |_| true).unwrap()
}

fn seal(archive: &mut Archive) {
    archive.trim(u64::MAX, u64::MAX, u64::MAX).unwrap();
}

fn below(path: &str) -> LogQuery {
    LogQuery { paths: vec![path.parse().unwrap()], ..LogQuery::default() }
}

/// Returns the lines, and the kinds of the gaps between them.
fn texts(search: Search<LineFinder>) -> Vec<String> {
    let mut out = Vec::new();
    search.write(&mut out).unwrap();
    let entries = serde_json::Deserializer::from_slice(&out).into_iter::<LogEntry>().map(Result::unwrap);
    entries.map(|entry| entry.gap.map_or(entry.text, String::from)).collect()
}

fn found(archive: &Archive, query: &LogQuery) -> Vec<String> {
    texts(archive.search(query, "m1").unwrap())
}

fn files(root: &Path, extension: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(root).unwrap().flat_map(|dir| fs::read_dir(dir.unwrap().path()).unwrap());
    all.map(|file| file.unwrap().path()).filter(|path| path.extension().unwrap() == extension).collect()
}

#[test]
fn a_search_of_overlapping_segments_equals_a_sort_of_all_lines() {
    for seed in 0..10 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let dir = tempdir().unwrap();
        let mut archive = open(&dir);
        let mut wanted = Vec::new();
        for number in 0..200 {
            let app = ["shop_web", "shop_db", "shopping"][rng.usize(..3)];
            let time = (number + rng.u64(..50)) * 1000 + number;
            archive.append(&batch(source(app, rng.u32(1..4)), time, &format!("{time}\n"))).unwrap();
            wanted.extend(
                (app != "shopping" && (40_000..200_000).contains(&time) && time % 10 < 7).then_some(time),
            );
            if rng.u8(..50) == 0 {
                seal(&mut archive);
            }
        }
        wanted.sort_unstable();
        let mut wanted: Vec<_> = wanted.iter().map(|time| format!("{time}\n")).collect();
        let query =
            LogQuery { since: 40_000, until: Some(200_000), grep: Some("[0-6]$".into()), ..below("/shop") };
        assert_eq!(found(&archive, &query), wanted, "seed {seed}");
        wanted.reverse();
        assert_eq!(found(&open(&dir), &LogQuery { tail: Some(20), ..query }), wanted[..20], "seed {seed}");
    }
}

#[test]
fn after_torn_writes_and_interrupted_seals_each_line_is_there_once() {
    for seed in 0..10 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let dir = tempdir().unwrap();
        for end in (10..=100).step_by(10) {
            let mut archive = open(&dir);
            for number in archive.cursor(&source("web", 1)).position + 1..=end {
                archive.append(&batch(source("web", 1), number, &number.to_string())).unwrap();
            }
            assert_eq!(
                found(&archive, &below("/")),
                Vec::from_iter((1..=end).map(|number| number.to_string())),
                "seed {seed}"
            );
            let path = files(dir.path(), "open").remove(0);
            let bytes = fs::read(&path).unwrap();
            if rng.bool() {
                seal(&mut archive);
            }
            fs::write(path, &bytes[..rng.usize(..=bytes.len())]).unwrap();
            files(dir.path(), "json")
                .iter()
                .filter(|_| rng.bool())
                .for_each(|state| fs::write(state, "").unwrap());
        }
    }
}

#[test]
fn a_batch_with_any_changed_byte_is_refused() {
    let original = batch(source("web", 1), 7, "hello\n");
    let bytes = original.encode();
    assert_eq!(Batch::<LogSource>::decode(&mut &bytes[..]), Some(original));
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..5_000 {
        let mut changed = bytes.clone();
        changed[rng.usize(..bytes.len())] ^= rng.u8(1..);
        assert_eq!(Batch::<LogSource>::decode(&mut &changed[..]), None);
    }
}

#[test]
fn a_noisy_app_loses_its_own_lines_and_the_gap_is_reported() {
    let dir = tempdir().unwrap();
    let mut archive = open(&dir);
    archive.append(&batch(source("quiet", 1), 1, "oldest")).unwrap();
    for time in 2..10 {
        archive.append(&batch(source("noisy", 1), time, &time.to_string())).unwrap();
        seal(&mut archive);
    }
    let budget = archive.bytes() * 7 / 18;
    archive.trim(10, HOUR, budget).unwrap();
    assert!(archive.bytes() <= budget && archive.next_shipment(0, "m1").unwrap().follows_loss);
    let archive = open(&dir);
    assert_eq!(found(&archive, &below("/quiet")), ["oldest"]);
    assert_eq!(found(&archive, &below("/noisy")), ["deleted", "8", "9"]);
    assert_eq!(found(&archive, &LogQuery { since: 8, ..below("/noisy") }), ["8", "9"]);
}

#[test]
fn expired_lines_are_a_gap_only_if_asked_for_and_a_removed_app_leaves_no_files() {
    let dir = tempdir().unwrap();
    let mut archive = open(&dir);
    archive.append(&batch(source("web", 1), HOUR, "old")).unwrap();
    archive.trim(3 * HOUR, HOUR, u64::MAX).unwrap();
    assert!(found(&archive, &below("/web")).is_empty());
    assert_eq!(found(&archive, &LogQuery { since: 1, ..below("/web") }), ["deleted"]);
    assert_eq!(open(&dir).cursor(&source("web", 1)).position, HOUR);
    archive.forget(&source("web", 1).task);
    archive.trim(3 * HOUR, HOUR, u64::MAX).unwrap();
    let left = Vec::from_iter(fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()));
    assert_eq!(left, ["requests"]);
}

#[test]
fn a_search_survives_a_seal_and_names_a_damaged_file() {
    let dir = tempdir().unwrap();
    let mut archive = open(&dir);
    archive.append(&batch(source("web", 1), 1, "a")).unwrap();
    let search = archive.search(&below("/"), "m1").unwrap();
    seal(&mut archive);
    assert_eq!(texts(search), ["a"]);
    fs::write(&files(dir.path(), "zst")[0], "noise").unwrap();
    archive.append(&batch(source("web", 1), 2, "b")).unwrap();
    assert_eq!(found(&archive, &below("/")), ["damaged", "b"]);
    let shipment = archive.next_shipment(0, "m1").unwrap();
    assert!(shipment.follows_loss && shipment.lines == 1);
}

#[test]
fn shipping_repeats_until_it_is_confirmed_and_apps_take_turns() {
    let dir = tempdir().unwrap();
    let mut archive = open(&dir);
    for time in 1..=30 {
        archive.append(&batch(source("noisy", 1), time, &"x".repeat(100_000))).unwrap();
    }
    archive.append(&batch(source("quiet", 1), 31, "y")).unwrap();
    assert_eq!(archive.next_shipment(3, "m1").unwrap().lines, 6);
    assert_eq!(archive.next_shipment(3, "m1").unwrap().lines, 7, "the quiet app comes first");
    let mut lines = 0;
    for _ in 0..10 {
        let mut archive = open(&dir);
        let shipment = archive.next_shipment(3, "m1").unwrap();
        seal(&mut archive);
        archive.shipped(&shipment).unwrap();
        lines += shipment.lines;
    }
    assert_eq!(lines, 29);
}

#[test]
fn a_splitter_continues_between_lines_of_one_time_and_joins_pieces() {
    let parts = [(5, "a\n"), (5, "b\n"), (5, "c\n"), (6, "d"), (7, "e\n"), (9, "f")];
    for crash in 0..parts.len() {
        let dir = tempdir().unwrap();
        let mut archive = open(&dir);
        for end in [crash, parts.len()] {
            let cursor = archive.cursor(&source("web", 1));
            let mut lines = LineSplitter::new(source("web", 1), cursor);
            for (position, text) in parts[..end].iter().filter(|(position, _)| *position >= cursor.position) {
                lines.add(
                    *position,
                    format!("2020-01-01T00:00:0{position}Z {text}").as_bytes(),
                    *position == 9,
                );
            }
            if end == parts.len() {
                lines.end_line();
            }
            archive.append(&lines.take()).unwrap();
        }
        assert_eq!(found(&archive, &below("/")), ["a\n", "b\n", "c\n", "de\n", "rotated", "f"]);
    }
}

#[test]
fn a_partial_success_says_how_many_records_were_rejected() {
    assert_eq!(otlp::rejected_records(b"\x0a\x06\x08\xac\x02\x12\x01x"), 300);
    assert_eq!([&b""[..], b"\x0a\x00", b"\x0a\x03\x12\x01x", b"{}"].map(otlp::rejected_records), [0; 4]);
}
