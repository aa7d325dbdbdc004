//! Tests of deployments, queue, groups, info, agents, logs and metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use base::time::Timestamp;
use diagnosis::measured::usage::{UsageReport, UsageUpdate};
use master::context::{MasterContext, StreamSource};
use planner::placement::{PrePullWait, QueueReport, RejectCounts, UnfitAgent};
use serde_json::json;
use spec::wire::{AgentInfo, LogFile, MachineConditions, ResourceUsage, StreamError, TaskState, Usage};
use state::agent_condition::AgentCondition;
use state::feasibility::Reason;
use state::{Command, KillReason, Placement, Presence};
use system::clock;

use super::{EPOCH, TestMaster, accept, keys, options, soon};

#[tokio::test]
async fn a_deployment_tells_its_steps() {
    let master = TestMaster::new(0).await;
    let created = master.post("/v2/apps", json!({"id": "/a", "cmd": "true"})).await;
    let id = created.header("marathon-deployment-id");
    let list = master.get("/v2/deployments").await.expect(200);
    let deployment = &list[0];
    assert_eq!(deployment["id"], id);
    assert_eq!(deployment["affectedApps"], json!(["/a"]));
    assert_eq!(deployment["affectedPods"], json!([]));
    assert_eq!(deployment["steps"][0]["actions"], json!([{"action": "StartApplication", "app": "/a"}]));
    assert_eq!(deployment["steps"][1]["actions"], json!([{"action": "ScaleApplication", "app": "/a"}]));
    let (step, total) = (&deployment["currentStep"], &deployment["totalSteps"]);
    assert!(step.as_u64().is_some_and(|step| step >= 1) && total == 2);
    let current = &deployment["currentActions"][0];
    assert_eq!(keys(current), ["action", "app", "readinessCheckResults"]);
}

#[tokio::test]
async fn a_deployment_is_reverted_or_stopped() {
    let master = TestMaster::new(0).await;
    let created = master.post("/v2/apps", json!({"id": "/a", "cmd": "true"})).await;
    let path = format!("/v2/deployments/{}", created.header("marathon-deployment-id"));
    let reverted = master.delete(&path).await;
    assert_eq!(keys(&reverted.expect(200)), ["deploymentId", "version"]);
    master.get("/v2/apps/a").await.expect(404);
    master.settle().await;

    let created = master.post("/v2/apps", json!({"id": "/b", "cmd": "true"})).await;
    let path = format!("/v2/deployments/{}?force=true", created.header("marathon-deployment-id"));
    let stopped = master.delete(&path).await;
    assert_eq!((stopped.status.as_u16(), stopped.text.as_str()), (202, ""));
    assert_eq!(master.get("/v2/deployments").await.expect(200), json!([]));
    master.get("/v2/apps/b").await.expect(200);
}

/// So clients know why an app is locked that they have not changed.
#[tokio::test]
async fn a_deployment_that_goes_on_after_a_forced_change_has_the_id_of_that_change() {
    let mut master = TestMaster::new(1).await;
    for id in ["/a", "/b"] {
        master.app(id, json!({})).await;
        master.task(id, 1, TaskState::Running).await;
    }
    master.put("/v2/apps", json!([{"id": "/a", "cmd": "new"}, {"id": "/b", "cmd": "new"}])).await.expect(200);
    let forced = master.put("/v2/apps/a?force=true", json!({"cmd": "newer"})).await.expect(200);
    let listed = master.get("/v2/deployments?extensions=true").await.expect(200);
    let after = |app: &str| {
        let mut deployments = listed.as_array().unwrap().iter();
        deployments.find(|one| one["affectedApps"] == json!([app])).unwrap().get("after")
    };
    assert_eq!((after("/a"), after("/b")), (None, Some(&json!([forced["deploymentId"]]))));
}

#[tokio::test]
async fn the_queue_says_why_tasks_wait() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({"instances": 3, "cpus": 4, "portDefinitions": [{"port": 0}]})).await;
    master.task("/a", 1, TaskState::Running).await;
    let mut rejects = RejectCounts { processed: 5, ..RejectCounts::default() };
    rejects.declined[4] = 5;
    let unfit = UnfitAgent {
        agent: master.agent(1),
        reasons: vec![Reason::InsufficientCpus],
        lacks_runtime: false,
        detail: "needs 4.0 cpus".to_owned().into(),
    };
    let report = QueueReport {
        since: Timestamp::from_millis(1_577_836_800_000),
        processed: 9,
        unused: 8,
        last_unused_at: Some(Timestamp::from_millis(1_577_836_801_000)),
        last_agents: rejects,
        launch_attempt: rejects,
        sample: vec![unfit],
        ..QueueReport::default()
    };
    let all = [("/a".parse().unwrap(), Arc::new(report))].into_iter().collect();
    master.cluster.queue_reports.store(Arc::new(all));
    let queue = master.get("/v2/queue").await.expect(200);
    let item = &queue["queue"][0];
    assert_eq!((&item["count"], &item["role"], &item["app"]["id"]), (&json!(2), &json!("*"), &json!("/a")));
    assert_eq!(item["delay"], json!({"timeLeftSeconds": 0, "overdue": true}));
    assert_eq!(item["since"], "2020-01-01T00:00:00.000Z");
    let summary = &item["processedOffersSummary"];
    assert_eq!((&summary["processedOffersCount"], &summary["unusedOffersCount"]), (&json!(9), &json!(8)));
    assert_eq!(summary["lastUnusedOfferAt"], "2020-01-01T00:00:01.000Z");
    assert_eq!(summary.get("lastUsedOfferAt"), None);
    let reasons = summary["rejectSummaryLastOffers"].as_array().unwrap();
    assert_eq!(reasons.len(), 10);
    assert_eq!(reasons[4], json!({"reason": "InsufficientCpus", "declined": 5, "processed": 5}));
    assert_eq!(reasons[5]["processed"], 0);
    assert_eq!(item.get("lastUnusedOffers"), None);
    let queue = master.get("/v2/queue?embed=lastUnusedOffers").await.expect(200);
    let unused = &queue["queue"][0]["lastUnusedOffers"][0];
    assert_eq!(unused["reason"], json!(["InsufficientCpus"]));
    assert_eq!(unused["offer"]["hostname"], "node-1");
    // The task has port 31000.
    let ports = &unused["offer"]["resources"][4];
    assert_eq!(ports["ranges"], json!([{"begin": 31_001, "end": 32_000}]), "{ports}");
    assert_eq!(unused.get("detail"), None, "only who asks for more than Marathon has gets it");
    assert_eq!(keys(&unused["offer"]), ["agentId", "attributes", "hostname", "id", "resources"]);
    let path = "/v2/queue?embed=lastUnusedOffers&embed=lastUnusedOffers.detail";
    let queue = master.get(path).await.expect(200);
    assert_eq!(queue["queue"][0]["lastUnusedOffers"][0]["detail"], "needs 4.0 cpus");
}

#[tokio::test]
async fn a_launch_delay_is_shown_and_can_be_reset() {
    let mut master = TestMaster::new(1).await;
    let slow = json!({"backoffSeconds": 1_000_000_000, "maxLaunchDelaySeconds": 1_000_000_000});
    master.app("/a", slow).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    master.report(&task, TaskState::Failed).await;
    let delay = &master.get("/v2/queue").await.expect(200)["queue"][0]["delay"];
    assert!(delay["timeLeftSeconds"].as_u64().unwrap() > 0 && delay["overdue"] == false);
    let answer = master.delete("/v2/queue/a/delay").await;
    assert_eq!((answer.status.as_u16(), answer.text.as_str()), (204, ""));
    let delay = &master.get("/v2/queue").await.expect(200)["queue"][0]["delay"];
    assert_eq!(*delay, json!({"timeLeftSeconds": 0, "overdue": true}));
    master.task("/a", 1, TaskState::Running).await;
    master.delete("/v2/queue/a/delay").await.expect(404);
}

#[tokio::test]
async fn remaining_times_follow_the_clock_of_the_cluster() {
    let mut master = TestMaster::new(1).await;
    let backoff = clock::now().plus_seconds(1_800).millis_since(Timestamp::from_millis(EPOCH)) / 1_000;
    master.app("/a", json!({"backoffSeconds": backoff, "maxLaunchDelaySeconds": backoff})).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    master.report(&task, TaskState::Failed).await;
    // A new leader does this when the time in the log is an hour ahead of its machine's clock.
    clock::not_before(clock::now().plus_seconds(3_600));
    let delay = &master.get("/v2/queue").await.expect(200)["queue"][0]["delay"];
    assert_eq!(*delay, json!({"timeLeftSeconds": 0, "overdue": true}));
}

#[tokio::test]
async fn the_groups_around_apps_exist() {
    let master = TestMaster::new(0).await;
    let root = master.get("/v2/groups").await.expect(200);
    assert_eq!(keys(&root), ["apps", "dependencies", "groups", "id", "pods", "version"]);
    assert_eq!((&root["id"], &root["apps"]), (&json!("/"), &json!([])));
    for id in ["/top", "/shop/web", "/shop/deep/db"] {
        master.app(id, json!({})).await;
    }
    let root = master.get("/v2/groups").await.expect(200);
    assert_eq!(root["apps"][0]["id"], "/top");
    assert_eq!(root["apps"][0].get("tasksRunning"), None);
    assert_eq!(root["groups"][0]["id"], "/shop");
    assert_eq!(root["groups"][0]["groups"][0]["apps"][0]["id"], "/shop/deep/db");
    let embed = "/v2/groups/shop?embed=group.apps&embed=group.apps.counts";
    let shop = master.get(embed).await.expect(200);
    assert_eq!((&shop["groups"], &shop["apps"][0]["tasksRunning"]), (&json!([]), &json!(0)));
    let apps = master.get("/v2/groups/shop/apps").await.expect(200);
    assert_eq!(apps.as_array().unwrap().len(), 2);
    assert_eq!(master.get("/v2/groups/none/apps").await.expect(200), json!([]));
}

#[tokio::test]
async fn removing_a_group_removes_all_below_it() {
    let master = TestMaster::new(0).await;
    for id in ["/top", "/shop/web", "/shop/deep/db"] {
        master.app(id, json!({})).await;
    }
    master.delete("/v2/groups/shop").await.expect(200);
    master.settle().await;
    let list = master.get("/v2/apps").await.expect(200);
    assert_eq!(list["apps"].as_array().unwrap().len(), 1);
    master.get("/v2/groups/shop").await.expect(404);
    master.delete("/v2/groups/?force=true").await.expect(200);
    assert_eq!(master.get("/v2/apps").await.expect(200), json!({"apps": []}));
    // Removing all apps of the root is no error if there are none.
    master.delete("/v2/groups/?force=true").await.expect(200);
}

#[tokio::test]
async fn info_has_every_key() {
    let master = TestMaster::new(0).await;
    let info = master.get("/v2/info").await.expect(200);
    let top = [
        "buildref",
        "elected",
        "frameworkId",
        "http_config",
        "leader",
        "marathon_config",
        "name",
        "version",
        "zookeeper_config",
    ];
    assert_eq!(keys(&info), top);
    assert_eq!((&info["elected"], &info["leader"]), (&json!(true), &json!("127.0.0.1:8080")));
    assert_eq!(keys(&info["marathon_config"]).len(), 41);
    assert_eq!(keys(&info["zookeeper_config"]).len(), 8);
    assert_eq!(info["http_config"], json!({"http_port": 8080, "https_port": null}));
    assert_eq!(info["frameworkId"], "00000000-0000-0000-0000-000000000007-0000");
}

#[tokio::test]
async fn the_leader_is_named_or_missing() {
    let mut master = TestMaster::new(0).await;
    assert_eq!(master.get("/v2/leader").await.expect(200), json!({"leader": "127.0.0.1:8080"}));
    let (cluster, _receivers) = MasterContext::new(options());
    master.routes = crate::router(cluster);
    let none = json!({"message": "There is no leader", "details": []});
    assert_eq!(master.get("/v2/leader").await.expect(404), none);
    master.delete("/v2/leader").await.expect(503);
    assert_eq!(master.get("/v2/apps").await.header("x-marathon-leader"), "");
}

#[tokio::test]
async fn every_master_says_who_leads() {
    let master = TestMaster::new(0).await;
    master.cluster.set_leadership(super::follows(7, Some("10.0.0.9:8080")));
    let info = master.get("/v2/info").await.expect(200);
    assert_eq!((&info["elected"], &info["leader"]), (&json!(false), &json!("10.0.0.9:8080")));
    assert_eq!(master.get("/v2/leader").await.expect(200), json!({"leader": "10.0.0.9:8080"}));
    let metrics = master.get("/metrics").await.text;
    assert!(metrics.contains("gantry_leading 0\n") && metrics.contains("gantry_raft_term 7\n"), "{metrics}");
    master.cluster.set_leadership(super::follows(8, None));
    assert_eq!(master.get("/v2/info").await.expect(200)["leader"], json!(null));
}

#[tokio::test]
async fn ping_answers_in_the_type_asked_for() {
    let master = TestMaster::new(0).await;
    for (accept, status, kind, body) in [
        ("*/*", 200, "text/plain", "pong"),
        ("text/html,text/plain", 200, "text/html", "pong"),
        ("application/json", 200, "application/json", "\"pong\""),
        ("image/png", 204, "", ""),
    ] {
        let request = Request::builder().uri("/ping").header("accept", accept).body(Body::empty());
        let answer = master.send(request.unwrap()).await;
        let got = (answer.status.as_u16(), answer.header("content-type"), answer.text.as_str());
        assert_eq!(got, (status, kind, body), "{accept}");
    }
    assert_eq!(master.get("/ping").await.text, "pong");
}

#[tokio::test]
async fn agents_show_capacity_reservations_and_usage() {
    let mut master = TestMaster::new(2).await;
    master.app("/a", json!({"cpus": 1.5, "mem": 100})).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    let machine = ResourceUsage { cpus_milli: 2500, mem_bytes: 1 << 30 };
    let measured = ResourceUsage { cpus_milli: 250, mem_bytes: 1 << 20 };
    let usage =
        Usage { at: Timestamp::from_millis(1_577_836_800_000), machine, tasks: vec![(task, measured)] };
    master.cluster.record_usage(&master.agent(1), UsageUpdate::Full(UsageReport::from(&usage)));
    let list = master.get("/v2/agents").await.expect(200);
    assert_eq!(list["agents"].as_array().unwrap().len(), 2);
    let id = master.agent(1);
    let agent = master.get(&format!("/v2/agents/{id}?embed=tasks")).await.expect(200)["agent"].clone();
    assert_eq!((&agent["hostname"], &agent["presence"]), (&json!("node-1"), &json!("connected")));
    assert_eq!(agent["capacity"], json!({"cpus": 10.0, "mem": 8192, "disk": 0, "gpus": 0}));
    assert_eq!(agent["reserved"]["cpus"], 1.5);
    assert_eq!(agent["free"]["mem"], 8092);
    assert_eq!(agent["ports"], json!([{"begin": 31_000, "end": 32_000}]));
    assert_eq!(agent["taskCount"], 1);
    assert_eq!((&agent["used"]["cpus"], &agent["used"]["memBytes"]), (&json!(2.5), &json!(1 << 30)));
    assert_eq!(agent["tasks"][0]["used"]["cpus"], 0.25);
    assert_eq!(agent["runtimes"], json!({"docker": true, "process": true, "hollow": false}));
    assert_eq!(list["agents"][1].get("used"), None);
    master.get("/v2/agents/none").await.expect(404);
}

#[tokio::test]
async fn agents_show_their_silence_and_what_is_wrong_with_their_machines() {
    let master = TestMaster::new(2).await;
    let machine = MachineConditions { disk: Some("nearly full".to_owned()), ..MachineConditions::default() };
    let condition =
        AgentCondition { silent_since: Some(Duration::ZERO), machine, ..AgentCondition::default() };
    master.cluster.set_agent_conditions([(master.agent(1), condition.into())].into());
    let agents = master.get("/v2/agents").await.expect(200)["agents"].clone();
    assert!(agents[0]["silentSeconds"].is_u64() && agents[0]["presence"] == "connected");
    assert_eq!(agents[0]["conditions"], json!([{"type": "disk", "message": "nearly full"}]));
    assert_eq!((agents[1].get("silentSeconds"), &agents[1]["conditions"]), (None, &json!([])));
}

#[tokio::test]
async fn agents_are_cordoned_drained_and_resumed() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({})).await;
    master.task("/a", 1, TaskState::Running).await;
    let path = format!("/v2/agents/{}", master.agent(1));
    let scheduling = |answer: &serde_json::Value| answer["agent"]["scheduling"]["state"].clone();
    assert_eq!(scheduling(&master.get(&path).await.expect(200)), "eligible");
    let cordoned = master.post(&format!("{path}/cordon"), json!(null)).await.expect(200);
    assert_eq!(scheduling(&cordoned), "cordoned");
    master.post(&format!("{path}/drain?deadline=soon"), json!(null)).await.expect(400);
    let drained = master.post(&format!("{path}/drain?deadline=600"), json!(null)).await.expect(200);
    assert_eq!(scheduling(&drained), "draining");
    assert!(drained["agent"]["scheduling"]["deadline"].is_string());
    let resumed = master.post(&format!("{path}/resume"), json!(null)).await.expect(200);
    assert_eq!(scheduling(&resumed), "eligible");
    master.post("/v2/agents/none/drain", json!(null)).await.expect(404);
}

#[tokio::test]
async fn a_task_that_stays_on_a_drained_agent_names_what_a_person_has_to_do() {
    let mut master = TestMaster::new(2).await;
    let strategy =
        |canary: u32| json!({"minimumHealthCapacity": 1, "maximumOverCapacity": 0, "canary": canary});
    master.app("/a", json!({"upgradeStrategy": strategy(0)})).await;
    master.task("/a", 1, TaskState::Running).await;
    let path = format!("/v2/agents/{}", master.agent(1));
    master.post(&format!("{path}/drain"), json!(null)).await.expect(200);
    master.put("/v2/apps/a", json!({"cmd": "sleep 2", "upgradeStrategy": strategy(1)})).await.expect(200);
    // The strategy allows one more task, and that is the canary.
    master.task("/a", 2, TaskState::Running).await;
    let answer = master.get(&format!("{path}?embed=tasks")).await.expect(200);
    let reason = answer["agent"]["tasks"][0]["staysBecause"].as_str().unwrap_or_default();
    assert!(reason.contains("`clusterctl promote /a`"), "{answer}");
}

#[tokio::test]
async fn a_task_that_only_a_drained_agent_may_run_names_the_constraint() {
    let mut master = TestMaster::new(2).await;
    master.app("/a", json!({"constraints": [["hostname", "IS", "node-1"]]})).await;
    master.task("/a", 1, TaskState::Running).await;
    let path = format!("/v2/agents/{}", master.agent(1));
    master.post(&format!("{path}/drain"), json!(null)).await.expect(200);
    let unfit = |n, reason, detail: &str| UnfitAgent {
        agent: master.agent(n),
        reasons: vec![reason],
        lacks_runtime: false,
        detail: detail.to_owned().into(),
    };
    let sample = vec![
        unfit(1, Reason::AgentMaintenance, "the agent is cordoned"),
        unfit(2, Reason::UnfulfilledConstraint, "constraint hostname IS node-1 against node-2"),
    ];
    let mut last_agents = RejectCounts { processed: 2, ..RejectCounts::default() };
    sample.iter().for_each(|unfit| last_agents.declined[unfit.reasons[0] as usize] += 1);
    let report = QueueReport { last_agents, sample, ..QueueReport::default() };
    let all = [("/a".parse().unwrap(), Arc::new(report))].into_iter().collect();
    master.cluster.queue_reports.store(Arc::new(all));
    let answer = master.get(&format!("{path}?embed=tasks")).await.expect(200);
    let reason = "no agent takes its replacement: constraint not met on 1 of 2 agents (node-2: constraint hostname IS \
                  node-1 against node-2), no new tasks on 1 of 2 agents (node-1: the agent is cordoned)";
    assert_eq!(answer["agent"]["tasks"][0]["staysBecause"], reason);
}

#[tokio::test]
async fn a_task_that_stays_until_another_agent_has_room_says_so() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({})).await;
    master.task("/a", 1, TaskState::Running).await;
    let path = format!("/v2/agents/{}", master.agent(1));
    master.post(&format!("{path}/drain"), json!(null)).await.expect(200);
    let obstacle = "no agent can take a new one";
    let wait = PrePullWait {
        since: Timestamp::default(),
        count: 1,
        tasks: Vec::new(),
        image: String::new(),
        agents: Vec::new(),
        obstacle: Some(obstacle.to_owned().into()),
    };
    let report = QueueReport { pre_pull: Some(wait), ..QueueReport::default() };
    let all = [("/a".parse().unwrap(), Arc::new(report))].into_iter().collect();
    master.cluster.queue_reports.store(Arc::new(all));
    let answer = master.get(&format!("{path}?embed=tasks")).await.expect(200);
    assert_eq!(answer["agent"]["tasks"][0]["staysBecause"], obstacle);
}

/// The drain goes on until the task has ended, although the next one runs elsewhere.
#[tokio::test]
async fn a_task_that_cannot_end_on_a_drained_agent_names_the_disk_and_the_way_out() {
    let mut master = TestMaster::new(2).await;
    master.app("/a", json!({})).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    let path = format!("/v2/agents/{}", master.agent(1));
    master.post(&format!("{path}/drain"), json!(null)).await.expect(200);
    master.propose(Command::KillTasks { tasks: vec![task], wipe: false, reason: KillReason::Drained }).await;
    for (is_disk_silent, expected) in [
        (false, json!(null)),
        (
            true,
            json!(
                "the task is being stopped; agent node-1 reports: the disk of /data; to do: check the disk, or switch the \
                 machine off: then `clusterctl agents off node-1` starts its tasks elsewhere"
            ),
        ),
    ] {
        let disk = Some("the disk of /data".to_owned());
        let machine = MachineConditions { disk, is_disk_silent, ..MachineConditions::default() };
        let condition = AgentCondition { machine, ..AgentCondition::default() };
        master.cluster.set_agent_conditions([(master.agent(1), condition.into())].into());
        let answer = master.get(&format!("{path}?embed=tasks")).await.expect(200);
        assert_eq!(answer["agent"]["tasks"][0]["staysBecause"], expected);
    }
}

#[tokio::test]
async fn a_task_that_has_to_end_first_on_a_drained_agent_names_the_disk() {
    let mut master = TestMaster::new(2).await;
    master.app("/a", json!({"indexed": true})).await;
    master.task("/a", 1, TaskState::Running).await;
    let path = format!("/v2/agents/{}", master.agent(1));
    master.post(&format!("{path}/drain"), json!(null)).await.expect(200);
    let disk = Some("the disk of /data".to_owned());
    let machine = MachineConditions { disk, is_disk_silent: true, ..MachineConditions::default() };
    let condition = AgentCondition { machine, ..AgentCondition::default() };
    master.cluster.set_agent_conditions([(master.agent(1), condition.into())].into());
    let answer = master.get(&format!("{path}?embed=tasks")).await.expect(200);
    let expected = "it has to stop before the next one starts, and cannot be stopped now: agent node-1 reports: the disk of /data";
    assert_eq!(answer["agent"]["tasks"][0]["staysBecause"], expected);
}

/// Its task may be gone with the machine, and the strategy allows no third one.
#[tokio::test]
async fn a_drain_that_waits_for_a_silent_agent_names_it() {
    let mut master = TestMaster::new(2).await;
    let strategy = json!({"minimumHealthCapacity": 0.5, "maximumOverCapacity": 0});
    master.app("/a", json!({"instances": 2, "upgradeStrategy": strategy})).await;
    for n in [1, 2] {
        master.task("/a", n, TaskState::Running).await;
    }
    let path = format!("/v2/agents/{}", master.agent(1));
    master.post(&format!("{path}/drain"), json!(null)).await.expect(200);
    let condition = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
    master.cluster.set_agent_conditions([(master.agent(2), condition.into())].into());
    for path in [format!("{path}?embed=tasks").as_str(), "/v1/status", "/v1/status/a"] {
        let answer = master.get(path).await.expect(200);
        assert!(answer.to_string().contains("it waits for agent node-2, which"), "{path}: {answer}");
    }
}

#[tokio::test]
async fn an_agent_is_forgotten_when_it_is_lost_and_empty() {
    let master = TestMaster::new(1).await;
    let path = format!("/v2/agents/{}", master.agent(1));
    master.delete(&path).await.expect(409);
    master.propose(Command::MarkAgentLost { id: master.agent(1) }).await;
    assert_eq!(master.delete(&path).await.status, 204);
    master.get(&path).await.expect(404);
    master.delete(&path).await.expect(404);
}

#[tokio::test]
async fn an_agent_whose_machine_is_dead_is_forgotten_with_its_tasks() {
    let mut master = TestMaster::new(2).await;
    master.app("/a", json!({})).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    let agent = master.agent(1);
    let path = format!("/v2/agents/{agent}");
    let refused = master.delete(&path).await.expect(409);
    assert!(refused["message"].as_str().unwrap().contains("If its machine is dead"), "{refused}");
    let silent = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
    master.cluster.set_agent_conditions([(agent.clone(), silent.into())].into());
    assert_eq!(master.delete(&path).await.status, 204);
    let state = master.cluster.state();
    assert!(!state.agents.contains_key(&agent) && !state.tasks.contains_key(&task));
}

/// To remove it would be to start the database with an empty volume on another agent.
#[tokio::test]
async fn an_agent_that_is_off_keeps_its_data_and_gives_up_other_tasks() {
    let mut master = TestMaster::new(2).await;
    let agent = master.agent(1);
    let mut info = AgentInfo::clone(&master.cluster.state().agents[&agent].info);
    info.capacity.disk_mib = 100;
    master.propose(Command::RegisterAgent { id: Some(agent.clone()), info }).await;
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let container = json!({"type": "MESOS", "volumes": [volume]});
    master.app("/g/db", json!({"role": "g", "container": container})).await;
    master.app("/web", json!({})).await;
    let db = master.task("/g/db", 1, TaskState::Running).await;
    let web = master.task("/web", 1, TaskState::Running).await;
    let (path, off) = (format!("/v2/agents/{agent}"), format!("/v2/agents/{agent}/off"));
    let refused = master.post(&off, json!(null)).await.expect(409);
    assert!(refused["message"].as_str().unwrap().contains("answers, so its machine is not off"), "{refused}");
    master.post("/v2/agents/none/off", json!(null)).await.expect(404);

    let silent = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
    master.cluster.set_agent_conditions([(agent.clone(), silent.into())].into());
    let refused = master.delete(&path).await.expect(409);
    let command = format!("`clusterctl agents off {agent}`");
    for part in ["volumes of /g/db,", &command, "--wipe"] {
        assert!(refused["message"].as_str().unwrap().contains(part), "{refused}");
    }
    let state = master.cluster.state();
    assert_eq!((state.agents[&agent].presence, state.tasks.len()), (Presence::NotLost, 2));

    let shown = master.post(&off, json!(null)).await.expect(200);
    assert_eq!((&shown["agent"]["presence"], &shown["agent"]["taskCount"]), (&json!("lost"), &json!(1)));
    let state = master.cluster.state();
    assert!(state.tasks.contains_key(&db) && !state.tasks.contains_key(&web));
    assert_eq!(state.volumes.len(), 1);
    master.delete(&path).await.expect(409);
    master.propose(Command::Expunge { tasks: vec![db] }).await;
    master.delete(&path).await.expect(409);
    let status = master.get("/v1/status").await.text;
    assert!(status.contains("`clusterctl agents remove node-1 --wipe`"), "{status}");
    assert_eq!(master.delete(&format!("{path}?wipe=true")).await.status, 204);
    let state = master.cluster.state();
    assert!(state.volumes.is_empty() && !state.agents.contains_key(&agent));
}

#[tokio::test]
async fn a_log_is_streamed_from_the_agent() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({})).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    let path = format!("/v1/logs/{task}?file=stderr&tail=5&follow=true");
    let asking = tokio::spawn({
        let request = Request::builder().uri(path).body(Body::empty()).unwrap();
        let routes = master.routes.clone();
        async move { tower::ServiceExt::oneshot(routes, request).await.unwrap() }
    });
    let (agent, request, parts) = master.next_log().await;
    assert_eq!((&request.task, agent), (&task, master.agent(1)));
    assert_eq!((request.file, request.tail_lines, request.follow), (LogFile::Stderr, Some(5), true));
    parts.send(Ok(b"one\n".to_vec())).await.unwrap();
    let response = soon(asking).await.unwrap();
    assert_eq!(response.headers()["x-content-type-options"], "nosniff");
    assert!(response.headers()["content-type"].to_str().unwrap().starts_with("text/plain"));
    parts.send(Ok(b"two\n".to_vec())).await.unwrap();
    drop(parts);
    let body = axum::body::to_bytes(response.into_body(), 1024).await.unwrap();
    assert_eq!(&body[..], b"one\ntwo\n");
}

#[tokio::test]
async fn a_log_that_cannot_be_read_now_is_503() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({})).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    let path = format!("/v1/logs/{task}?timestamps=true&since=2020-01-01T00:00:00Z&positions=true&after=7");
    let routes = master.routes.clone();
    let ask = || {
        let request = Request::builder().uri(&path).body(Body::empty()).unwrap();
        tokio::spawn(tower::ServiceExt::oneshot(routes.clone(), request))
    };
    // The agent has no session yet, then Docker does not answer, then the log has no times.
    let asking = ask();
    let request = soon(master.streams.recv()).await.unwrap();
    request.answer.send(Err(StreamError::Unavailable("no session".to_owned()))).unwrap();
    let response = soon(asking).await.unwrap().unwrap();
    assert_eq!(response.status().as_u16(), 503);
    assert_eq!(response.headers()["retry-after"], "1");
    assert_eq!(response.headers()["x-gantry-agent-missing"], "true");
    for (error, status) in [
        (StreamError::Unavailable("Docker does not answer".to_owned()), 503),
        (StreamError::Unsupported("no times".to_owned()), 422),
    ] {
        let asking = ask();
        let (_, request, parts) = master.next_log().await;
        assert_eq!(request.since, "2020-01-01T00:00:00Z".parse().ok());
        assert_eq!((request.has_times, request.has_positions, request.after), (true, true, Some(7)));
        parts.send(Err(error)).await.unwrap();
        assert_eq!(soon(asking).await.unwrap().unwrap().status().as_u16(), status);
    }
}

#[tokio::test]
async fn logs_of_tasks_that_have_ended_and_of_unknown_ones() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({})).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    master.report(&task, TaskState::Failed).await;
    let answers = {
        let mut streams = std::mem::replace(&mut master.streams, tokio::sync::mpsc::channel(1).1);
        tokio::spawn(async move {
            while let Some(request) = streams.recv().await {
                let (_, StreamSource::Log(request), parts) = accept(request) else { panic!("a log") };
                let missing = || StreamError::NotFound("no such log".to_owned());
                let is_missing = request.tail_lines == Some(1);
                let _ =
                    parts.send(if is_missing { Err(missing()) } else { Ok(b"last words".to_vec()) }).await;
            }
        })
    };
    assert_eq!(master.get(&format!("/v1/logs/{task}")).await.text, "last words");
    let body = master.get(&format!("/v1/logs/{task}?tail=1")).await.expect(404);
    assert_eq!(body["message"], "no such log");
    let other = "a.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1";
    master.get(&format!("/v1/logs/{other}")).await.expect(404);
    master.get(&format!("/v1/logs/{other}?agent=none")).await.expect(404);
    let path = format!("/v1/logs/{other}?agent={}", master.agent(1));
    assert_eq!(master.get(&path).await.text, "last words");
    master.get("/v1/logs/what").await.expect(404);
    master.get(&format!("/v1/logs/{task}?file=core")).await.expect(422);
    for invalid in ["tail=many", "since=yesterday", "after=x"] {
        master.get(&format!("/v1/logs/{task}?{invalid}")).await.expect(422);
    }
    master.propose(Command::MarkAgentLost { id: master.agent(1) }).await;
    let lost = master.get(&format!("/v1/logs/{task}")).await;
    assert!(
        lost.expect(503)["message"].as_str().unwrap().starts_with("Agent node-1 is lost"),
        "{}",
        lost.text
    );
    assert_eq!((lost.header("x-gantry-agent-missing"), lost.header("retry-after")), ("true", ""));
    master.propose(Command::ForgetAgent { id: master.agent(1) }).await;
    let removed = master.get(&format!("/v1/logs/{task}")).await;
    assert_eq!(removed.expect(503)["message"], "Agent node-1 was removed, and its logs with it");
    answers.abort();
}

#[tokio::test]
async fn metrics_have_marathons_names_and_ours() {
    let mut master = TestMaster::new(2).await;
    master.app("/shop/web", json!({"instances": 3, "cpus": 1.5})).await;
    master.task("/shop/web", 1, TaskState::Running).await;
    master.get("/nowhere").await.expect(404);
    master.cluster.agents_held_back.store(7, Relaxed);
    master.cluster.dns_metrics.set(std::sync::Arc::default()).unwrap();
    let app = master.cluster.state().app(&"/shop/web".parse().unwrap()).unwrap().app.clone();
    for version in [app.version, Timestamp::default()] {
        let (app, agent, host_ports, devices) = (app.id.clone(), master.agent(2), vec![1], vec![]);
        master.propose(Command::Place(vec![Placement { app, version, agent, host_ports, devices }])).await;
    }
    let silent = || AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
    let silent = [1, 2].map(|number| (master.agent(number), Arc::new(silent())));
    master.cluster.set_agent_conditions(silent.into());
    let answer = master.get("/metrics").await;
    assert!(answer.header("content-type").starts_with("text/plain; version=0.0.4"));
    for line in [
        "marathon_apps_active_gauge 1",
        "marathon_groups_active_gauge 2",
        "marathon_deployments_active_gauge 0",
        "marathon_instances_running_gauge 1",
        "gantry_tasks{condition=\"Running\"} 1",
        "gantry_agents{presence=\"connected\"} 2",
        "gantry_agents_held_back 7",
        "gantry_leader_cut_off 1",
        "gantry_cpus{kind=\"capacity\"} 20",
        "gantry_cpus{kind=\"reserved\"} 1.5",
        "gantry_queue_instances 2",
        "gantry_leading 1",
        "gantry_placements_dropped_total{reason=\"InsufficientPorts\"} 1",
        "gantry_placements_dropped_total{reason=\"Unwanted\"} 1",
        "gantry_http_requests_total{method=\"post\"} 1",
        "gantry_http_responses_total{status=\"4xx\"} 1",
        "gantry_dns_responses_total{code=\"NXDOMAIN\"} 0",
        "gantry_dns_response_seconds_bucket{le=\"+Inf\"} 0",
        "gantry_dns_response_seconds_count 0",
    ] {
        assert!(answer.text.lines().any(|found| found == line), "{line} in\n{}", answer.text);
    }
    for line in answer.text.lines().filter(|line| !line.starts_with('#')) {
        let (name, value) = line.rsplit_once(' ').unwrap();
        assert!(!name.is_empty() && value.parse::<f64>().is_ok(), "{line}");
    }
    let index = format!("gantry_raft_applied_index {}", master.cluster.state().index);
    assert!(answer.text.lines().any(|line| line == index), "{index}");
    assert_eq!(master.get("/metrics/prometheus").await.status, 200);
    assert!(master.get("/v1/metrics").await.expect(200)["gauges"].is_object());
    let request = Request::builder().uri("/metrics").header("accept", "application/json");
    let json = master.send(request.body(Body::empty()).unwrap()).await.expect(200);
    assert_eq!(json["gauges"]["marathon.instances.running.gauge"], json!({"value": 1.0}));
    assert_eq!(json["counters"]["marathon.tasks.launched.counter"], json!({"count": 1}));
}
