//! Tests of the list of masters, leadership transfer and backup.

use std::time::Duration;

use diagnosis::measured::master_status::{MasterRole, MasterStatus};
use master::backup::BackupReader;
use master::context::{CommandError, MembershipError};
use serde_json::json;
use state::Command;
use system::disk_space::DiskSpace;
use uuid::Uuid;

use super::fake_membership::master;
use super::{TestMaster, keys};

/// 99 of 1000 MiB are free.
const NEARLY_FULL: DiskSpace =
    DiskSpace { total_bytes: 1000 << 20, free_bytes: 99 << 20, total_files: 0, free_files: 0 };

async fn three() -> TestMaster {
    let leader = TestMaster::new(0).await;
    *leader.fake.known.lock() = vec![master(1, "m1"), master(2, "m2"), master(3, "m3")];
    leader
}

#[tokio::test]
async fn the_page_of_the_masters_has_them_in_the_order_of_their_names() {
    let leader = TestMaster::new(0).await;
    *leader.fake.known.lock() = vec![master(1, "m2"), master(2, "m1")];
    let page = leader.get("/ui/masters").await.text;
    let found = ["m1", "m2"].map(|name| page.find(&format!("<th scope=\"row\">{name}</th>")).unwrap());
    assert!(found.is_sorted(), "{page}");
}

#[tokio::test]
async fn masters_are_listed_with_their_status() {
    let leader = three().await;
    let joining = MasterStatus {
        info: None,
        role: MasterRole::Learner,
        reachable: None,
        behind: None,
        disk: None,
        ..master(4, "")
    };
    leader.fake.known.lock().push(joining);
    leader.cluster.set_leadership(super::leads((3 << 32) + 5, "127.0.0.1:8080"));
    let list = leader.get("/v2/masters").await.expect(200);
    assert_eq!(keys(&list), ["clusterId", "epoch", "masters", "term"]);
    assert_eq!(list["clusterId"], Uuid::from_u128(7).to_string());
    assert_eq!((&list["epoch"], &list["term"]), (&json!(3), &json!((3_u64 << 32) + 5)));
    let second = json!({
        "id": 2, "name": "m2", "http": "127.0.0.2:8080", "rpc": "127.0.0.2:5050", "dns": "127.0.0.2:53",
        "version": "0.1.0", "role": "voter", "leader": false, "reachable": true, "noAnswer": null, "behind": 1,
        "diskBytes": 40_u64 << 30, "diskFreeBytes": 30_u64 << 30, "diskProblem": null, "certificateDaysLeft": null,
    });
    assert_eq!((&list["masters"][0]["leader"], &list["masters"][1]), (&json!(true), &second));
    let fourth = &list["masters"][3];
    assert_eq!(
        (&fourth["role"], &fourth["name"], &fourth["behind"]),
        (&json!("learner"), &json!(null), &json!(null))
    );
    assert_eq!(keys(fourth), keys(&second));
}

/// The alert for masters that are not reached goes by this metric.
#[tokio::test]
async fn a_master_that_is_being_removed_does_not_count_as_unreachable() {
    let leader = three().await;
    let lost = MasterStatus { reachable: Some(false), ..master(4, "m4") };
    let removed = MasterStatus { role: MasterRole::Outside, reachable: Some(false), ..master(5, "m5") };
    leader.fake.known.lock().extend([lost, removed]);
    let metrics = leader.get("/metrics").await.text;
    assert!(metrics.contains("gantry_master_reachable{master=\"4\",name=\"m4\"} 0"), "{metrics}");
    assert!(!metrics.contains("gantry_master_reachable{master=\"5\""), "{metrics}");
}

#[tokio::test]
async fn a_master_whose_disk_is_nearly_full_is_a_problem() {
    let leader = three().await;
    assert_eq!(leader.get("/v1/status").await.expect(200)["problems"], json!([]));
    leader.fake.known.lock()[1].disk = Some(NEARLY_FULL);
    let text = "its disk is nearly full: 99 of 1000 MiB available";
    assert_eq!(leader.get("/v2/masters").await.expect(200)["masters"][1]["diskProblem"], text);
    let problems = &leader.get("/v1/status").await.expect(200)["problems"];
    assert_eq!((&problems[0]["kind"], &problems[0]["name"]), (&json!("master"), &json!("m2")));
    assert_eq!(problems[0]["severity"], "critical", "as the alert says");
    assert!(problems[0]["reason"].as_str().unwrap().contains(text), "{problems}");
    assert!(leader.get("/ui/masters").await.text.contains("99 MiB free"));
}

#[tokio::test]
async fn a_master_whose_disk_is_slow_is_a_problem_with_its_commit_time() {
    let leader = three().await;
    for master in &mut leader.fake.known.lock()[..2] {
        master.commit_time = Some(Duration::from_millis(836));
    }
    leader.fake.known.lock()[1].disk = Some(NEARLY_FULL);
    let text = "its disk is slow: 836 ms for a commit";
    let masters = &leader.get("/v2/masters").await.expect(200)["masters"];
    let both = format!("its disk is nearly full: 99 of 1000 MiB available; {text}");
    assert_eq!(
        [0_usize, 1, 2].map(|index| masters[index]["diskProblem"].clone()),
        [json!(text), json!(both), json!(null)]
    );
    let problems = &leader.get("/v1/status").await.expect(200)["problems"];
    let reasons = |name: &str| -> Vec<String> {
        let of_master = problems.as_array().unwrap().iter().filter(|problem| problem["name"] == name);
        of_master.map(|problem| problem["reason"].as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(reasons("m1"), [format!("{text}. Every change waits for it while this master leads")]);
    assert!(reasons("m2").len() == 2 && reasons("m2")[1].starts_with(text), "{problems}");
    assert_eq!(reasons("m3"), [""; 0]);
    assert!(leader.get("/ui/masters").await.text.contains(">slow<"));
    let metrics = leader.get("/metrics").await.text;
    for line in ["{master=\"1\",name=\"m1\"} 1", "{master=\"3\",name=\"m3\"} 0"] {
        assert!(metrics.contains(&format!("gantry_master_disk_slow{line}")), "{metrics}");
    }
}

#[tokio::test]
async fn a_master_that_is_unreachable_because_its_disk_hangs_is_one_problem_that_names_the_disk() {
    let leader = three().await;
    {
        let mut known = leader.fake.known.lock();
        (known[1].reachable, known[1].commit_time) = (Some(false), Some(Duration::from_secs(30)));
    }
    let text = "its disk hangs: 30 s or more for a commit";
    let problems = &leader.get("/v1/status").await.expect(200)["problems"];
    assert_eq!(problems.as_array().map(Vec::len), Some(1), "{problems}");
    assert_eq!(problems[0]["reason"], format!("the leader cannot reach this master; {text}"));
    assert_eq!(leader.get("/v2/masters").await.expect(200)["masters"][1]["diskProblem"], text);
}

#[tokio::test]
async fn a_master_that_has_begun_another_cluster_is_a_problem_that_says_so() {
    let leader = three().await;
    {
        let mut known = leader.fake.known.lock();
        (known[1].reachable, known[1].is_of_other_cluster) = (Some(false), true);
    }
    let reason = leader.get("/v1/status").await.expect(200)["problems"][0]["reason"].clone();
    assert!(reason.as_str().unwrap().starts_with("this master belongs to another cluster"), "{reason}");
    assert_eq!(leader.get("/v2/masters").await.expect(200)["masters"][1]["noAnswer"], reason);
}

#[tokio::test]
async fn a_master_is_removed_by_id_or_name() {
    let leader = three().await;
    assert_eq!(leader.delete("/v2/masters/m2").await.expect(200), json!({"message": "Master m2 is removed"}));
    leader.delete("/v2/masters/3").await.expect(200);
    assert_eq!(*leader.fake.asked.lock(), ["remove 2", "remove 3"]);
    let none = leader.delete("/v2/masters/m9").await.expect(404);
    assert_eq!(none["message"], "Master 'm9' does not exist");
    // A replacement exists beside the master that it replaces.
    leader.fake.known.lock().push(master(4, "m2"));
    let both = leader.delete("/v2/masters/m2").await.expect(409);
    assert_eq!(both["message"], "Masters 2 and 4 are both called m2: say which by its id");
    *leader.fake.refusal.lock() = Some(MembershipError::Refused("it is the last voter".to_owned()));
    assert_eq!(leader.delete("/v2/masters/4").await.expect(409)["message"], "it is the last voter");
    *leader.fake.refusal.lock() = Some(MembershipError::Command(CommandError::OutcomeUnknown));
    let unknown = leader.delete("/v2/masters/4").await;
    unknown.expect(503);
    assert_eq!(unknown.header("retry-after"), "");
    leader.call("PUT", "/v2/masters/4", "").await.expect(405);
}

#[tokio::test]
async fn the_leader_abdicates() {
    let leader = three().await;
    let abdicated = json!({"message": "Leadership abdicated", "details": []});
    assert_eq!(leader.delete("/v2/leader").await.expect(200), abdicated);
    for to in ["m3", "2"] {
        leader.delete(&format!("/v2/leader?to={to}")).await.expect(200);
    }
    assert_eq!(*leader.fake.asked.lock(), ["transfer to anyone", "transfer to 3", "transfer to 2"]);
    leader.fake.asked.lock().clear();
    // This master leads already.
    leader.delete("/v2/leader?to=m1").await.expect(200);
    leader.delete("/v2/leader?to=m9").await.expect(404);
    leader.delete("/v2/leader?backup=file:///x").await.expect(422);
    assert!(leader.fake.asked.lock().is_empty());
    *leader.fake.refusal.lock() = Some(MembershipError::Refused("there is no other".to_owned()));
    assert_eq!(leader.delete("/v2/leader").await.expect(409)["message"], "there is no other");
    // Another master leads already, so the request is complete and must not reach that master.
    *leader.fake.refusal.lock() = Some(MembershipError::Command(CommandError::NotLeader));
    assert_eq!(leader.delete("/v2/leader").await.expect(200), abdicated);
}

#[tokio::test]
async fn metrics_tell_of_the_masters() {
    let leader = three().await;
    leader.fake.known.lock()[2].disk = Some(NEARLY_FULL);
    let text = leader.get("/metrics").await.text;
    for line in [
        "gantry_raft_term 1",
        "gantry_masters{role=\"voter\"} 3",
        "gantry_masters{role=\"learner\"} 0",
        "gantry_master_reachable{master=\"2\",name=\"m2\"} 1",
        "gantry_master_disk_free_bytes{master=\"2\",name=\"m2\"} 32212254720",
        "gantry_master_disk_nearly_full{master=\"2\",name=\"m2\"} 0",
        "gantry_master_disk_nearly_full{master=\"3\",name=\"m3\"} 1",
        "gantry_raft_entries_behind{master=\"1\",name=\"m1\"} 0",
        "gantry_raft_entries_behind{master=\"3\",name=\"m3\"} 2",
        "gantry_log_commits_total 8",
        "gantry_log_commit_seconds_total 1.25",
        "gantry_snapshots_total 2",
        "gantry_snapshot_hold_seconds_max 0.003",
        "gantry_log_turn_seconds_max{snapshot=\"none\"} 0.015",
        "gantry_log_turn_seconds_max{snapshot=\"writing\"} 0.012",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
    }
}

#[tokio::test]
async fn a_backup_is_the_state_of_one_moment() {
    let leader = TestMaster::new(2).await;
    // The backup has several chunks.
    for n in 0..4 {
        let labels = json!({"x": format!("{n}{}", "y".repeat(600_000))});
        leader.app(&format!("/a{n}"), json!({"labels": labels})).await;
    }
    let state = leader.cluster.state();
    let request = axum::http::Request::builder().uri("/v2/backup").body(axum::body::Body::empty()).unwrap();
    let response = tower::ServiceExt::oneshot(leader.routes.clone(), request).await.unwrap();
    assert_eq!(response.headers()["content-type"], "application/octet-stream");
    // Changes during the download are not in the backup.
    leader.propose(Command::MarkAgentLost { id: leader.agent(1) }).await;
    let bytes = axum::body::to_bytes(response.into_body(), 64 << 20).await.unwrap();
    let reader = BackupReader::open(&bytes[..]).unwrap();
    assert_eq!((reader.header().cluster_id, reader.header().term), (Uuid::from_u128(7), 1));
    assert_eq!(reader.header().index, state.index);
    assert_eq!(reader.into_state().unwrap(), *state);
}

/// Returns the problems of masters with these clocks, in days from the cluster's time.
async fn problems_with_clocks(leader: &TestMaster, days: &[i64]) -> Vec<String> {
    let status = |(id, days): (u64, &i64)| MasterStatus {
        clock_offset_millis: Some(days * 86_400_000),
        ..master(id, &format!("m{id}"))
    };
    *leader.fake.known.lock() = (1..).zip(days).map(status).collect();
    let status = leader.get("/v1/status").await.expect(200);
    let problems =
        status["problems"].as_array().unwrap().iter().filter(|problem| problem["kind"] == "master");
    let text = |problem: &serde_json::Value, key: &str| problem[key].as_str().unwrap().to_owned();
    problems
        .map(|one| format!("{} {}: {}", text(one, "severity"), text(one, "name"), text(one, "reason")))
        .collect()
}

#[tokio::test]
async fn the_status_warns_of_two_masters_and_of_wrong_clocks() {
    let leader = TestMaster::new(0).await;
    let two = "warning m1: two masters tolerate no failure";
    for (days, expected) in [
        (&[0][..], &[][..]),
        (&[0, 0, 0], &[]),
        (&[0, 0], &[two]),
        (&[400, 0, 0], &["warning m1: its clock is 400 days ahead"]),
        (&[0, -3], &["warning m2: its clock is 3 days behind", two]),
        (&[-400], &["warning m1: the cluster's time is 400 days ahead"]),
        (
            &[-400, -400, 0],
            &["warning m1: the cluster's time is 400 days", "warning m3: its clock is 400 days ahead"],
        ),
    ] {
        let found = problems_with_clocks(&leader, days).await;
        let is_found = |start: &&str| found.iter().any(|problem| problem.starts_with(start));
        assert!(found.len() == expected.len() && expected.iter().all(is_found), "{days:?}: {found:?}");
    }
}

#[tokio::test]
async fn one_clock_that_is_behind_does_not_set_the_time_back() {
    let leader = TestMaster::new(0).await;
    problems_with_clocks(&leader, &[-400, 0, 0]).await;
    let index = leader.cluster.state().index;
    let answer = leader.post("/v1/time/repair", json!(null)).await.expect(200);
    assert_eq!(answer["message"], "The cluster's time is not ahead of the masters' clocks");
    assert_eq!(leader.cluster.state().index, index);
}
