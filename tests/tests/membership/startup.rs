//! Tests of masters that start: while they join, with the disk of an earlier version, and after they have
//! missed a lot.

use std::net::SocketAddr;
use std::path::Path;

use base::ids::AgentId;
use gantry_tests::in_process::{TestMasters, options, poll_until, request, with_timeout};
use harness::free_address;
use scheduler::master::{Master, MasterSetup, MasterStart};
use serde_json::Value;
use state::{Command, FeatureLevel};
use tokio::net::UdpSocket;

#[tokio::test]
async fn a_joining_master_answers_that_there_is_no_leader() {
    let (http, unused) = (free_address().unwrap(), free_address().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let mut options = options("m1");
    (options.http, options.advertised_http) = (http, http.to_string());
    let setup = MasterSetup {
        options,
        data_dir: dir.path().to_owned(),
        start: MasterStart::Join(vec![unused]),
        on_idle: || {},
    };
    let requests = async {
        let response = request(http, "GET", "/v2/apps").await;
        assert!(response.status == 503 && response.retry_after, "{response:?}");
        // The master has no state yet, so there is no stale read either.
        assert_eq!(request(http, "GET", "/v2/apps?stale=true").await.status, 503);
    };
    tokio::select! {
        _ = Master::start(setup) => panic!("there is no master to join"),
        () = with_timeout("the master answers", requests) => {}
    }
}

/// Returns a copy of a master's data directory among the fixtures.
fn copy_of(fixture: &Path) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for file in std::fs::read_dir(fixture).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), dir.path().join(file.file_name())).unwrap();
    }
    // The fixture lacks the zeros at the end of the preallocated segment.
    let log = std::fs::File::options().write(true).open(dir.path().join("raft-00000001.log")).unwrap();
    log.set_len(1 << 20).unwrap();
    dir
}

/// Asserts that `answer` is what was `recorded`, apart from keys that were added since.
fn assert_has(answer: &Value, recorded: &Value, place: &str) {
    match (answer, recorded) {
        (Value::Object(_), Value::Object(fields)) => {
            fields.iter().for_each(|(key, value)| assert_has(&answer[key], value, &format!("{place}.{key}")));
        }
        (Value::Array(items), Value::Array(recorded)) if items.len() == recorded.len() => {
            items.iter().zip(recorded).for_each(|(item, recorded)| assert_has(item, recorded, place));
        }
        // The recording went through jq, which writes 4.0 as 4.
        (Value::Number(_), Value::Number(_)) => assert_eq!(answer.as_f64(), recorded.as_f64(), "{place}"),
        _ => assert_eq!(answer, recorded, "{place}"),
    }
}

#[tokio::test]
async fn a_master_with_the_disk_of_a_release_answers_as_that_release_did() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scheduler/fixtures/releases");
    let releases = std::fs::read_dir(releases).unwrap().map(|entry| entry.unwrap().path());
    for release in releases.filter(|path| path.is_dir()) {
        let mut masters = TestMasters::of(1);
        masters.start(0, copy_of(&release.join("master")), MasterStart::Existing).await;
        poll_until("the master announces its feature level", || {
            let state = masters[0].cluster().state();
            state.masters.values().any(|master| master.info.feature_level() == FeatureLevel::NEWEST)
        })
        .await;
        for line in std::fs::read_to_string(release.join("answers.jsonl")).unwrap().lines() {
            let (path, recorded): (String, Value) = serde_json::from_str(line).unwrap();
            let answer = request(masters[0].cluster().options.http, "GET", &path).await.json();
            assert_has(&answer, &recorded, &format!("{} {path} ", release.display()));
        }
        masters.stop().await;
    }
}

/// The fixture was written by version 0.2.0, with tasks on two simulated agents.
#[tokio::test]
async fn a_master_starts_with_the_disk_of_version_0_2() {
    let dir = copy_of(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../scheduler/fixtures/master-0.2.0"));
    let mut masters = TestMasters::of(1);
    masters.start(0, dir, MasterStart::Existing).await;
    poll_until("the master announces its feature level", || {
        let state = masters[0].cluster().state();
        state.masters.values().any(|master| master.info.feature_level() == FeatureLevel::NEWEST)
    })
    .await;
    let tasks = |masters: &TestMasters| {
        let state = masters[0].cluster().state();
        let ids = state.tasks.values().map(|task| format!("{} on {}", task.id, task.agent));
        ids.collect::<Vec<_>>()
    };
    let before = tasks(&masters);
    assert_eq!(before.len(), 6);
    assert!(before[0].starts_with("db.instance-1ca79930-fa66-11f1-b2f1-fdffeb35d827._app.1 on 267f4058-"));
    masters.store_app(0, "/new").await;
    let dir = masters.crash(0);
    masters.start(0, dir, MasterStart::Existing).await;
    masters.wait_for_app(0, "/new").await;
    assert_eq!(tasks(&masters), before);
    masters.stop().await;
}

#[tokio::test]
async fn a_voter_that_fell_far_behind_gets_a_snapshot() {
    let mut masters = TestMasters::three().await;
    let leader = masters.leader().await;
    let behind = (leader + 1) % 3;
    masters.store_app(leader, "/one").await;
    masters.wait_for_app(behind, "/one").await;
    let dir = masters.crash(behind);
    masters.store_app(leader, "/two#large").await;
    // These commands change nothing. They are enough for a snapshot, and more than the log keeps before one.
    // Such large entries may cost the leader its leadership, so each is proposed until it is accepted.
    for _ in 0..90 {
        let command = Command::ForgetAgent { id: AgentId::new("x".repeat(900_000)) };
        while masters[masters.leader().await].cluster().propose(command.clone()).await.is_err() {}
    }
    masters.start(behind, dir, MasterStart::Existing).await;
    // The first restore is from its own disk, the second from the leader.
    let mut restored = masters[behind].cluster().watch_restores();
    assert!(with_timeout("the master gets a snapshot", restored.wait_for(|count| *count >= 2)).await.is_ok());
    masters.wait_for_app(behind, "/two#large").await;
    let applied = masters[masters.leader().await].cluster().state().index;
    poll_until("the master follows the log again", || masters[behind].cluster().state().index >= applied)
        .await;
    masters.stop().await;
}

/// Queries the address of `leader.mesos` until the server does not say that it cannot answer (SERVFAIL).
async fn resolve(server: SocketAddr) {
    const SERVFAIL: u8 = 2;
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let header = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    let question = [&header[..], b"\x06leader\x05mesos\x00", &[0, 1, 0, 1]].concat();
    let mut answer = [0, 0, 0, SERVFAIL];
    while answer[3] & 0xF == SERVFAIL {
        socket.send_to(&question, server).await.unwrap();
        let (length, _) = socket.recv_from(&mut answer).await.unwrap();
        assert!(length == answer.len() && answer[1] == 7);
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_restarted_master_answers_dns_only_after_it_has_caught_up() {
    let mut masters = TestMasters::three().await;
    let leader = masters.leader().await;
    let (late, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let late_dir = masters.crash(late);
    masters.store_app(leader, "/missed").await;
    masters.wait_for_app(other, "/missed").await;
    let dirs = [(leader, masters.crash(leader)), (other, masters.crash(other))];
    // A single master cannot know whether its state is current, so the query has to wait.
    masters.start(late, late_dir, MasterStart::Existing).await;
    let cluster = masters[late].cluster().clone();
    let query = tokio::spawn(async move {
        resolve(cluster.options.dns).await;
        cluster.state().app(&"/missed".parse().unwrap()).is_some()
    });
    // The others start at new addresses and tell each other.
    let join = masters.join();
    for (index, dir) in dirs {
        masters.start(index, dir, join.clone()).await;
    }
    assert!(
        with_timeout("the DNS query is answered", query).await.unwrap(),
        "the master answered before it had caught up"
    );
    masters.stop().await;
}
