//! Requests on their way through a real archive.

use api::RequestEntry;
use base::ids::GroupId;
use routes::requests::RequestRecord;

use super::*;
use crate::Archive;

const SECOND: u64 = 1_000_000_000;

/// Returns a spool with a request in each second: its app, status and milliseconds. Its id is `r` and that second.
fn spool(first: u64, requests: impl IntoIterator<Item = (&'static str, u16, u64)>) -> Vec<u8> {
    let mut lines = Vec::new();
    for (second, (app, status, millis)) in (first..).zip(requests) {
        let id = format!("r{second}");
        let record =
            RequestRecord { id: &id, status, micros: millis * 1000, route: app, ..Default::default() };
        SpoolLine::write_record(second * SECOND, app, &record, &mut lines);
    }
    lines
}

fn all() -> RequestQuery {
    RequestQuery { paths: vec![GroupId::root()], ..RequestQuery::default() }
}

/// Returns the ids of the requests, and the kinds of the gaps.
fn found(archive: &Archive, query: &RequestQuery) -> Vec<String> {
    let mut out = Vec::new();
    archive.requests.search(query, "m1").write(&mut out).unwrap();
    let entries = serde_json::Deserializer::from_slice(&out).into_iter::<RequestEntry>().map(Result::unwrap);
    entries.map(|entry| entry.gap.map_or(entry.id, String::from)).collect()
}

#[test]
fn requests_are_found_by_app_time_status_slowness_and_id() {
    let dir = tempfile::tempdir().unwrap();
    let mut archive = Archive::open(dir.path(), |_| true).unwrap();
    let requests =
        [("/a/web", 200, 5), ("/b", 504, 30_000), ("/a/web", 404, 400), ("", 503, 0), ("/a/web", 200, 8_000)];
    archive.requests.add_spool(1, &spool(1, requests)[..]).unwrap();
    for (query, expected) in [
        (all(), "r1 r2 r3 r4 r5"),
        (RequestQuery { paths: vec![GroupId::parse("/a").unwrap()], ..all() }, "r1 r3 r5"),
        (RequestQuery { since: 2 * SECOND, until: Some(4 * SECOND), ..all() }, "r2 r3"),
        (RequestQuery { errors_only: true, ..all() }, "r2 r4"),
        (RequestQuery { statuses: Some(400..=499), ..all() }, "r3"),
        (RequestQuery { micros_min: 300_000, ..all() }, "r2 r3 r5"),
        (RequestQuery { id: Some("r3".into()), ..all() }, "r3"),
        (RequestQuery { id: Some("r".into()), ..all() }, ""),
        (RequestQuery { tail: Some(2), ..all() }, "r5 r4"),
    ] {
        assert_eq!(found(&archive, &query).join(" "), expected, "{query:?}");
    }
}

#[test]
fn a_spool_that_is_read_again_after_a_crash_adds_nothing_twice() {
    for seed in 0..20 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let count = rng.usize(1..6_000);
        let requests = (0..count).map(|_| (["/a", "/b"][rng.usize(..2)], [200, 200, 500][rng.usize(..3)], 1));
        let spool = spool(1, Vec::from_iter(requests));
        let dir = tempfile::tempdir().unwrap();
        let part = &spool[..rng.usize(..=spool.len())];
        Archive::open(dir.path(), |_| true).unwrap().requests.add_spool(9, part).unwrap();

        let mut archive = Archive::open(dir.path(), |_| true).unwrap();
        archive.requests.add_spool(9, &spool[..]).unwrap();
        assert_eq!(
            found(&archive, &all()),
            Vec::from_iter((1..=count).map(|it| format!("r{it}"))),
            "seed {seed}"
        );
    }
}

#[test]
fn a_flood_displaces_no_error_and_leaves_a_gap() {
    let dir = tempfile::tempdir().unwrap();
    let mut archive = Archive::open(dir.path(), |_| true).unwrap();
    archive
        .requests
        .add_spool(1, &spool(1, [("/web", 502, 1), ("/web", 200, 2_000), ("/quiet", 200, 1)])[..])
        .unwrap();
    archive.requests.add_spool(2, &spool(4, vec![("/web", 200, 1); 100_000])[..]).unwrap();
    archive.trim(0, u64::MAX, 10_000).unwrap();
    assert!(archive.bytes() <= 10_000);
    assert_eq!(found(&archive, &all()), ["r1", "r2", "r3", "deleted"]);
    assert_eq!(found(&archive, &RequestQuery { errors_only: true, ..all() }), ["r1"]);
}

#[test]
fn a_reader_that_follows_gets_each_request_once_however_late_it_is_archived() {
    let dir = tempfile::tempdir().unwrap();
    let mut archive = Archive::open(dir.path(), |_| true).unwrap();
    let number = archive.requests.next_position(50);
    archive.requests.add_spool(number, &spool(10, [("/web", 200, 1)])[..]).unwrap();
    let after = Some(archive.requests.next_position(50));
    let mut late = spool(2, [("/web", 200, 1)]);
    SpoolLine::write_gap(3 * SECOND, 4 * SECOND, "/web", false, &mut late);
    let number = archive.requests.next_position(40);
    archive.requests.add_spool(number, &late[..]).unwrap();
    assert_eq!(found(&archive, &RequestQuery { after, ..all() }), ["r2", "dropped"]);
}

#[test]
fn the_counts_of_two_machines_add_up() {
    let mut sum = RequestCounts::default();
    for (status, millis, count) in [(200, 10, 97), (500, 2_000, 3)] {
        let dir = tempfile::tempdir().unwrap();
        let mut archive = Archive::open(dir.path(), |_| true).unwrap();
        archive.requests.add_spool(1, &spool(1, vec![("/web", status, millis); count])[..]).unwrap();
        let mut out = Vec::new();
        archive.requests.search(&all(), "m1").write_counts(&mut out).unwrap();
        sum.add(serde_json::from_slice(&out).unwrap());
    }
    let [route] = &sum.traffic(50.0)[..] else { panic!("{sum:?}") };
    assert_eq!((route.requests, route.errors, route.per_second), (100, 3, 2.0));
    for (found, expected) in
        [(route.median_millis, 10.0), (route.p95_millis, 10.0), (route.p99_millis, 2_000.0)]
    {
        assert!((found / expected - 1.0).abs() < 0.05, "{route:?}");
    }
}
