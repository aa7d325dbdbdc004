//! Tests of `/v1/status`, and of the reasons that lists of tasks and the launch queue give.

use std::sync::Arc;
use std::time::Duration;

use base::ids::TaskId;
use base::time::Timestamp;
use diagnosis::measured::master_status::MasterStatus;
use diagnosis::measured::usage::{UsageReport, UsageUpdate};
use serde_json::{Value, json};
use spec::wire::{MachineConditions, ResourceUsage, TaskExit, TaskReport, TaskState, Usage};
use state::agent_condition::AgentCondition;
use state::{Command, KillReason};

use super::fake_membership::master;
use super::{EPOCH, TestMaster, alive, keys, others_wait};

/// Launch delays that no test outlasts.
fn slow() -> Value {
    json!({"instances": 2, "backoffSeconds": 1_000_000_000, "maxLaunchDelaySeconds": 1_000_000_000})
}

/// Lets a task end, as its agent reports it.
async fn end(master: &TestMaster, task: &TaskId, state: TaskState, exit: TaskExit, message: &str) {
    let report = TaskReport {
        message: message.to_owned(),
        exit: Some(exit),
        ..TaskReport::new(task.clone(), 100, state, Timestamp::from_millis(EPOCH + 100))
    };
    let agent = master.cluster.state().tasks[task].agent.clone();
    master.propose(Command::Report { agent, complete: false, reports: vec![report] }).await;
}

#[tokio::test]
async fn the_status_of_an_app_says_why_it_does_not_run() {
    let mut master = TestMaster::new(2).await;
    let mut fields = slow();
    fields["cmd"] = "serve $PORT0".into();
    master.app("/a", fields).await;
    let failed = master.task("/a", 1, TaskState::Running).await;
    let stays = master.task("/a", 2, TaskState::Running).await;
    let exit = TaskExit { code: Some(3), out_of_memory: false };
    end(&master, &failed, TaskState::Failed, exit, "Command exited with status 3").await;
    let status = master.get("/v1/status/a").await.expect(200);
    let expected = "address addressNotes app assumedPort ended failures instances memoryKills restarts srvRecord \
                    tasks tasksLeftOut tasksRunning version versions waits";
    assert_eq!(keys(&status), expected.split(' ').collect::<Vec<_>>());
    assert_eq!((&status["tasksRunning"], &status["instances"]), (&json!(1), &json!(2)));
    let wait = &status["waits"][0];
    assert_eq!((&wait["cause"], &wait["count"]), (&json!("launchDelay"), &json!(1)));
    assert!(wait["reason"].as_str().unwrap().ends_with("Command exited with status 3"), "{wait}");
    let failure = &status["failures"][0];
    let known = [&failure["taskId"], &failure["host"], &failure["exitCode"], &failure["cause"]];
    assert_eq!(known, [&json!(failed), &json!("node-1"), &json!(3), &json!("ended")]);
    let task = &status["tasks"][0];
    assert_eq!((&task["id"], &task["host"], &task["restarts"]), (&json!(stays), &json!("node-2"), &json!(0)));
    assert_eq!(task.get("reason"), None);
    master.get("/v1/status/none").await.expect(404);
}

/// Only the creator of the second one was warned when it was created.
#[tokio::test]
async fn apps_that_share_a_dns_name_have_an_address_of_their_own_and_say_why() {
    let mut master = TestMaster::new(1).await;
    for app in ["/u/x.y", "/u/y/x"] {
        master.app(app, json!({"cmd": "serve $PORT0"})).await;
        master.task(app, 1, TaskState::Running).await;
    }
    for (app, name, other) in [("/u/x.y", "x--y.u", "/u/y/x"), ("/u/y/x", "x.y.u", "/u/x.y")] {
        let status = master.get(&format!("/v1/status{app}")).await.expect(200);
        let page = master.get(&format!("/ui/app{app}")).await.text;
        let reason = format!("{app} shares the DNS name x-y-u.marathon.mesos with {other}");
        for shown in [status.to_string(), page] {
            assert!(shown.contains(&format!("{name}.app.mesos:31")), "{shown}");
            assert!(shown.contains(&format!("_{name}._tcp.app.mesos")), "{shown}");
            assert!(shown.contains(&reason), "{shown}");
        }
    }
}

/// Their logs can be read while their agents keep them.
#[tokio::test]
async fn tasks_that_have_ended_without_a_failure_are_known_for_a_while() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({"instances": 3})).await;
    let first = master.task("/a", 1, TaskState::Running).await;
    let second = master.task("/a", 1, TaskState::Running).await;
    let unstarted = master.task("/a", 1, TaskState::Staging).await;
    for task in [&first, &second, &unstarted] {
        master.report(task, TaskState::Killed).await;
    }
    others_wait().await;
    let status = master.get("/v1/status/a").await.expect(200);
    let ended: Vec<&Value> = status["ended"].as_array().unwrap().iter().map(|end| &end["taskId"]).collect();
    assert_eq!(ended, [&json!(second), &json!(first)]);
    assert_eq!((&status["ended"][0]["state"], &status["failures"]), (&json!("TASK_KILLED"), &json!([])));
    let found = master.get(&format!("/v1/tasks/{}", first.instance.uuid)).await.expect(200);
    assert_eq!(found, json!({"tasks": [first]}));
}

#[tokio::test]
async fn a_command_that_ends_with_0_and_a_kill_for_memory_are_explained() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", slow()).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    end(&master, &task, TaskState::Finished, TaskExit { code: Some(0), out_of_memory: false }, "").await;
    let status = master.get("/v1/status/a").await.expect(200);
    let reason = status["waits"][0]["reason"].as_str().unwrap();
    assert!(reason.ends_with("ended with status 0, but an app has to keep running"), "{reason}");
    assert!(status["downSince"].is_string(), "{status}");
    let task = master.task("/a", 1, TaskState::Running).await;
    let memory = TaskExit { code: Some(137), out_of_memory: true };
    end(&master, &task, TaskState::Failed, memory, "Memory limit exceeded").await;
    let status = master.get("/v1/status/a").await.expect(200);
    assert_eq!((&status["memoryKills"], &status["failures"][0]["cause"]), (&json!(1), &json!("memory")));
    assert!(status["waits"][0]["reason"].as_str().unwrap().ends_with("Memory limit exceeded"));
}

#[tokio::test]
async fn lists_of_apps_have_restarts_and_the_last_failure_if_the_request_asks() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", slow()).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    end(&master, &task, TaskState::Finished, TaskExit { code: Some(0), out_of_memory: false }, "").await;
    master.task("/a", 1, TaskState::Running).await;
    let app = master.get("/v2/apps").await.expect(200)["apps"][0].clone();
    assert_eq!((app.get("restarts"), app.get("lastFailure")), (None, None));
    let app = master.get("/v2/apps?extensions=true").await.expect(200)["apps"][0].clone();
    let failure = &app["lastFailure"];
    assert_eq!(
        (&app["restarts"], &failure["host"], &failure["exitCode"]),
        (&json!(1), &json!("node-1"), &json!(0))
    );
    assert_eq!(master.get("/v1/status/a").await.expect(200)["restarts"], app["restarts"]);
    let page = master.get("/ui/app/a").await.text;
    assert!(page.contains("1 restart after failures since the last configuration change"), "{page}");
    assert_eq!((&app["tasksServing"], &app["tasksOutdated"]), (&json!(1), &json!(0)));
    assert_eq!(app["proven"], json!(false), "it wants two tasks");
    master.task("/a", 1, TaskState::Running).await;
    let app = master.get("/v2/apps?extensions=true").await.expect(200)["apps"][0].clone();
    assert_eq!(app["proven"], json!(true), "the clock goes on, and the time of the state stands still");
    assert_eq!(app.get("serves"), None);
    let before = app;
    master.put("/v2/apps/a", json!({"cmd": "false", "mem": 64})).await.expect(200);
    master.settle().await;
    let app = master.get("/v2/apps?extensions=true").await.expect(200)["apps"][0].clone();
    let serves = json!({"runs": "sleep 1000", "cpus": before["cpus"], "mem": before["mem"]});
    assert_eq!((&app["cmd"], &app["mem"], &app["serves"]), (&json!("false"), &json!(64), &serves));
    // Clients change what they have read and send it back.
    master.put("/v2/apps/a?partialUpdate=false&strict=true", app).await.expect(200);
}

#[tokio::test]
async fn an_app_with_a_canary_lists_what_the_tasks_beside_it_run() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({})).await;
    master.task("/a", 1, TaskState::Running).await;
    let changed = json!({"cmd": "sleep 2000", "upgradeStrategy": {"canary": 1}});
    master.put("/v2/apps/a", changed).await.expect(200);
    master.task("/a", 1, TaskState::Running).await;
    let app = master.get("/v2/apps?extensions=true").await.expect(200)["apps"][0].clone();
    assert_eq!((&app["tasksServing"], &app["serves"]["runs"]), (&json!(2), &json!("sleep 1000")));
}

#[tokio::test]
async fn the_status_of_an_app_has_the_version_and_the_use_of_each_task() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({})).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    let measured = ResourceUsage { cpus_milli: 250, mem_bytes: 1 << 20 };
    let usage = Usage { tasks: vec![(task, measured)], ..Usage::default() };
    master.cluster.record_usage(&master.agent(1), UsageUpdate::Full(UsageReport::from(&usage)));
    let status = master.get("/v1/status/a").await.expect(200);
    let task = &status["tasks"][0];
    assert_eq!(task["version"], status["version"]);
    assert_eq!((&task["used"]["cpus"], &task["used"]["memBytes"]), (&json!(0.25), &json!(1 << 20)));
}

#[tokio::test]
async fn versions_name_what_has_changed_and_where_a_rollback_goes() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({"env": {"A": "1"}})).await;
    let first = master.get("/v2/apps/a").await.expect(200)["app"]["version"].clone();
    master.put("/v2/apps/a", json!({"env": {"A": "2"}, "cmd": "sleep 2000"})).await.expect(200);
    master.settle().await;
    master.task("/a", 1, TaskState::Running).await;
    master.put("/v2/apps/a", json!({"instances": 3})).await.expect(200);
    master.settle().await;
    let status = master.get("/v1/status/a").await.expect(200);
    let versions = status["versions"].as_array().unwrap();
    let changes: Vec<&Value> = versions.iter().map(|version| &version["changes"]).collect();
    assert_eq!(changes, [&json!(["instances"]), &json!(["cmd", "env.A"]), &json!([])]);
    let runs: Vec<&Value> = versions.iter().map(|version| &version["runs"]).collect();
    assert_eq!(runs, ["sleep 2000", "sleep 2000", "sleep 1000"]);
    let flags: Vec<_> = versions.iter().map(|version| (&version["current"], &version["stable"])).collect();
    assert_eq!(flags[0], (&json!(true), &json!(true)));
    let tasks: Vec<&Value> = versions.iter().map(|version| &version["tasks"]).collect();
    assert_eq!(tasks, [&json!(1), &json!(0), &json!(0)], "scaling starts no task again");
    let instances: Vec<&Value> = versions.iter().map(|version| &version["instances"]).collect();
    assert_eq!(instances, [&json!(3), &json!(1), &json!(1)]);
    assert_eq!(status["tasks"][0]["version"], status["version"]);
    let stable = [flags[1], flags[2]];
    assert_eq!(stable, [(&json!(false), &json!(true)); 2], "they were fully deployed too");
    assert_eq!(status["rollback"], first, "scaling is no change to roll back from");
}

#[tokio::test]
async fn the_status_of_the_cluster_names_the_worst_first() {
    let mut leader = TestMaster::new(2).await;
    let lost = MasterStatus { reachable: Some(false), ..master(3, "m3") };
    *leader.fake.known.lock() = vec![master(1, "m1"), master(2, "m2"), lost];
    leader.app("/well", json!({})).await;
    leader.task("/well", 1, TaskState::Running).await;
    leader.app("/ill", slow()).await;
    let task = leader.task("/ill", 1, TaskState::Running).await;
    leader.report(&task, TaskState::Failed).await;
    let condition = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
    leader.cluster.set_agent_conditions([(leader.agent(2), condition.into())].into());
    let status = leader.get("/v1/status").await.expect(200);
    assert_eq!(status["masters"], json!({"up": 2, "total": 3}));
    assert_eq!(status["tasks"], json!({"up": 1, "total": 3}));
    let problems = status["problems"].as_array().unwrap();
    let names: Vec<_> = problems.iter().map(|one| (&one["kind"], one["name"].as_str().unwrap())).collect();
    let expected = [("master", "m3"), ("agent", "node-2"), ("app", "/ill")];
    let expected = expected.map(|(kind, name)| (Value::from(kind), name));
    assert_eq!(names, expected.iter().map(|(kind, name)| (kind, *name)).collect::<Vec<_>>());
    let app = &problems[2];
    assert_eq!((&app["severity"], &app["command"]), (&json!("critical"), &json!("clusterctl status /ill")));
    assert!(app["reason"].as_str().unwrap().contains("it is Failed"), "{app}");
}

/// A cluster that was just restored seemed to have all its agents.
#[tokio::test]
async fn a_new_leader_says_how_many_agents_it_waits_for() {
    let leader = TestMaster::new(3).await;
    let condition = Arc::new(AgentCondition { is_disconnected: true, ..AgentCondition::default() });
    let awaited = [1, 2].map(|number| (leader.agent(number), condition.clone()));
    leader.cluster.set_agent_conditions(awaited.into());
    let status = leader.get("/v1/status").await.expect(200);
    assert_eq!(status["agents"], json!({"up": 1, "total": 3}));
    let problem = &status["problems"][0];
    assert_eq!(problem["severity"], "notice");
    assert!(problem["reason"].as_str().unwrap().ends_with("is waiting for 2 of 3 agents"), "{problem}");
}

#[tokio::test]
async fn tasks_of_a_silent_agent_do_not_count_and_their_app_has_a_problem() {
    let mut leader = TestMaster::new(2).await;
    let check = json!([{"protocol": "COMMAND", "command": {"value": "true"}}]);
    leader.app("/a", json!({"healthChecks": check})).await;
    let task = leader.task("/a", 2, TaskState::Running).await;
    leader.report_health(&task, TaskState::Running, vec![alive(true)]).await;
    leader.settle().await;
    let counts = |status: &Value| [&status["tasksRunning"], &status["tasksHealthy"]].map(Value::as_u64);
    let status = leader.get("/v1/status/a").await.expect(200);
    assert_eq!((counts(&status), &status["tasks"][0]["healthy"]), ([Some(1), Some(1)], &json!(true)));

    let condition = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
    leader.cluster.set_agent_conditions([(leader.agent(2), condition.into())].into());
    let status = leader.get("/v1/status/a").await.expect(200);
    assert_eq!((counts(&status), &status["tasks"][0]["healthy"]), ([Some(0), Some(0)], &Value::Null));
    let status = leader.get("/v1/status").await.expect(200);
    assert_eq!(status["agents"], json!({"up": 1, "total": 2}));
    assert_eq!(status["tasks"], json!({"up": 0, "total": 1}));
    let mut problems = status["problems"].as_array().unwrap().iter();
    let problem = problems.find(|problem| problem["kind"] == "app").expect("a problem of the app");
    assert_eq!((&problem["name"], &problem["severity"]), (&json!("/a"), &json!("critical")));
    assert_eq!(problem["reason"], "0/1 ready: agent node-2 is not responding (1 task affected)");
    // Marathon counts what it was told last.
    let app = leader.get("/v2/apps/a").await.expect(200)["app"].clone();
    assert_eq!((counts(&app), app.get("tasksSilent")), ([Some(1), Some(1)], None));
    for path in ["/v2/apps/a?", "/v2/apps?", "/v2/groups?embed=group.apps&embed=group.apps.counts&"] {
        let all = leader.get(&format!("{path}extensions=true")).await.expect(200);
        let app = all.get("app").unwrap_or(&all["apps"][0]);
        assert_eq!((&app["tasksServing"], &app["tasksSilent"]), (&json!(0), &json!(1)), "{path}");
    }
}

#[tokio::test]
async fn tasks_that_end_on_a_silent_agent_are_explained_by_its_silence() {
    let mut leader = TestMaster::new(2).await;
    leader.app("/a", json!({"instances": 3})).await;
    leader.task("/a", 1, TaskState::Running).await;
    let killed = leader.task("/a", 2, TaskState::Running).await;
    leader.task("/a", 2, TaskState::Running).await;
    leader.settle().await;
    let kill = Command::KillTasks { tasks: vec![killed], wipe: false, reason: KillReason::Requested };
    leader.propose(kill).await;
    assert_eq!(leader.get("/v2/queue?extensions=true").await.expect(200), json!({"queue": []}));

    let condition = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
    leader.cluster.set_agent_conditions([(leader.agent(2), condition.into())].into());
    let status = leader.get("/v1/status").await.expect(200);
    let mut problems = status["problems"].as_array().unwrap().iter();
    let problem = problems.find(|problem| problem["kind"] == "app").expect("a problem of the app");
    let expected = "1/3 ready: agent node-2 is not responding (2 tasks affected)";
    assert_eq!(problem["reason"], expected);
    let reason = "the task is being stopped; agent node-2 is not responding";
    assert_eq!(leader.get("/v1/status/a").await.expect(200)["waits"][0]["reason"], reason);
    let queue = leader.get("/v2/queue?extensions=true").await.expect(200);
    let item = &queue["queue"][0];
    assert_eq!(
        (&item["count"], &item["unreachable"], &item["reason"]),
        (&json!(0), &json!(1), &json!(reason))
    );
    assert_eq!(leader.get("/v2/queue").await.expect(200), json!({"queue": []}));
    let page = leader.get("/ui/queue").await.text;
    assert!(page.contains("/ui/app/a\"") && page.contains("agent node-2 is not responding"), "{page}");
}

#[tokio::test]
async fn a_wait_for_a_slow_disk_of_an_agent_names_both() {
    let mut leader = TestMaster::new(1).await;
    leader.post("/v2/apps", json!({"id": "/a", "cmd": "sleep 1000"})).await.expect(201);
    leader.task("/a", 1, TaskState::Staging).await;
    let machine =
        MachineConditions { disk: Some("the disk is slow".to_owned()), ..MachineConditions::default() };
    let condition = AgentCondition { machine, ..AgentCondition::default() };
    leader.cluster.set_agent_conditions([(leader.agent(1), condition.into())].into());
    let status = leader.get("/v1/status/a").await.expect(200);
    let deployments = leader.get("/v2/deployments?extensions=true").await.expect(200);
    for wait in [&status["waits"][0], &deployments[0]["waits"][0]] {
        let reason = wait["reason"].as_str().expect("a reason");
        assert!(reason.starts_with("the task has not started yet"), "{reason}");
        assert!(reason.ends_with("; agent node-1 reports: the disk is slow"), "{reason}");
    }
}

#[tokio::test]
async fn a_task_that_cannot_end_for_a_silent_disk_names_the_agent_and_the_way_out() {
    for (fields, expected) in [
        (json!({}), "`clusterctl agents drain node-1 --no-wait`"),
        (json!({"indexed": true}), "`clusterctl agents off node-1`"),
        // No other task may run beside it.
        (
            json!({"upgradeStrategy": {"minimumHealthCapacity": 0, "maximumOverCapacity": 0}}),
            "`clusterctl agents off node-1`",
        ),
    ] {
        let mut leader = TestMaster::new(2).await;
        leader.app("/a", fields.clone()).await;
        let task = leader.task("/a", 1, TaskState::Running).await;
        leader.settle().await;
        let kill = Command::KillTasks { tasks: vec![task], wipe: false, reason: KillReason::Unhealthy };
        leader.propose(kill).await;
        let disk = Some("the disk of /data does not answer".to_owned());
        let machine = MachineConditions { disk, is_disk_silent: true, ..MachineConditions::default() };
        let condition = AgentCondition { machine, ..AgentCondition::default() };
        leader.cluster.set_agent_conditions([(leader.agent(1), condition.into())].into());

        let reason = "the task is being stopped; agent node-1 reports: the disk of /data does not answer";
        let status = leader.get("/v1/status").await.expect(200);
        let problems = status["problems"].as_array().unwrap();
        let of_kind =
            |kind: &str| problems.iter().find(|problem| problem["kind"] == kind).expect("a problem");
        let (problem, of_agent) = (of_kind("app"), of_kind("agent")["reason"].as_str().unwrap());
        assert!(of_agent.contains("`clusterctl agents drain node-1 --no-wait`"), "{of_agent}");
        assert_eq!(of_kind("agent")["severity"], "critical", "like its alert");
        let queue = leader.get("/v2/queue?extensions=true").await.expect(200);
        for text in [&problem["reason"], &queue["queue"][0]["reason"]] {
            let text = text.as_str().expect("a reason");
            assert!(
                text.contains(&format!("{reason}; to do: ")) && text.contains(expected),
                "{fields}: {text}"
            );
        }
        let status = leader.get("/v1/status/a").await.expect(200);
        assert_eq!(status["waits"][0]["reason"], reason);
        let advice = status["waits"][0]["advice"].as_str().expect("what to do");
        assert!(advice.contains(expected), "{fields}: {advice}");

        let change = state::SchedulingChange::Drain { timeout_millis: None };
        leader.propose(Command::SetScheduling { agent: leader.agent(1), change }).await;
        let status = leader.get("/v1/status").await.expect(200);
        let problem = status["problems"].as_array().unwrap().iter().find(|it| it["kind"] == "agent").unwrap();
        assert!(problem["reason"].to_string().contains("`clusterctl agents off node-1`"), "{problem}");
    }
}

#[tokio::test]
async fn a_container_that_docker_does_not_end_names_the_agent_and_the_way_out() {
    let mut leader = TestMaster::new(2).await;
    leader.app("/a", json!({"container": {"type": "DOCKER", "docker": {"image": "x"}}})).await;
    let task = leader.task("/a", 1, TaskState::Running).await;
    let kill = Command::KillTasks { tasks: vec![task], wipe: false, reason: KillReason::Unhealthy };
    leader.propose(kill).await;
    let machine = MachineConditions { docker: Some("it hangs".to_owned()), ..MachineConditions::default() };
    let condition = AgentCondition { machine, ..AgentCondition::default() };
    leader.cluster.set_agent_conditions([(leader.agent(1), condition.into())].into());
    for path in ["/v1/status", "/v1/status/a", "/v2/queue?extensions=true"] {
        let answer = leader.get(path).await.expect(200).to_string();
        for part in ["agent node-1 reports: it hangs", "`clusterctl agents drain node-1 --no-wait`"] {
            assert!(answer.contains(part), "{path}: {answer}");
        }
    }
}

/// Tasks that are no containers do not wait for Docker.
#[tokio::test]
async fn containers_that_wait_for_docker_name_the_agent_and_its_report() {
    let mut leader = TestMaster::new(1).await;
    let container = json!({"type": "DOCKER", "docker": {"image": "x"}});
    leader.post("/v2/apps", json!({"id": "/a", "container": container})).await.expect(201);
    leader.post("/v2/apps", json!({"id": "/b", "cmd": "sleep 1000"})).await.expect(201);
    let task = leader.task("/a", 1, TaskState::Staging).await;
    leader.task("/b", 1, TaskState::Staging).await;
    // The agent says nothing of the launch any more.
    leader.seq += 1;
    let at = Timestamp::from_millis(EPOCH + leader.seq);
    let reports = vec![TaskReport::new(task, leader.seq, TaskState::Staging, at)];
    let agent = leader.agent(1);
    leader.propose(Command::Report { agent, complete: false, reports }).await;
    let docker = Some("Docker does not start containers".to_owned());
    let machine = MachineConditions { docker, ..MachineConditions::default() };
    let condition = AgentCondition { machine, ..AgentCondition::default() };
    leader.cluster.set_agent_conditions([(leader.agent(1), condition.into())].into());
    let report = "agent node-1 reports: Docker does not start containers";
    let status = leader.get("/v1/status/a").await.expect(200);
    assert_eq!(status["waits"][0]["progress"], report);
    let listed = leader.get("/v2/tasks?extensions=true").await.expect(200);
    let listed = listed["tasks"].as_array().unwrap().iter().find(|task| task["appId"] == "/a").unwrap();
    for part in [&status["waits"][0], &status["tasks"][0], listed] {
        let reason = part["reason"].as_str().expect("a reason");
        assert_eq!(reason, format!("the task has not started yet; {report}"));
    }
    let status = leader.get("/v1/status/b").await.expect(200);
    assert_eq!(status["tasks"][0]["reason"], "the task has not started yet: it is Staging");
}

#[tokio::test]
async fn each_instance_of_a_run_with_roles_is_a_wanted_task() {
    let master = TestMaster::new(0).await;
    let run = json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"});
    let job = json!({"id": "a", "run": run, "roles": [{"name": "worker", "instances": 3}]});
    master.post("/v1/jobs", job).await.expect(201);
    master.post("/v1/jobs/a/runs", json!({})).await.expect(201);
    assert_eq!(master.get("/v1/status").await.expect(200)["tasks"], json!({"up": 0, "total": 3}));
}

/// Marathon's queue does not have them.
#[tokio::test]
async fn the_queue_has_tasks_on_lost_agents_if_the_request_asks() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({"unreachableStrategy": "disabled"})).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    assert_eq!(master.get("/v2/queue?extensions=true").await.expect(200), json!({"queue": []}));
    master.propose(Command::MarkAgentLost { id: master.agent(1) }).await;
    assert_eq!(master.get("/v2/queue").await.expect(200), json!({"queue": []}));
    let all = master.get("/v2/queue?extensions=true").await.expect(200);
    let item = &all["queue"][0];
    assert_eq!(
        (&item["app"]["id"], &item["count"], &item["unreachable"]),
        (&json!("/a"), &json!(0), &json!(1))
    );
    let expected = format!(
        "the agent of the task is lost; the task is not replaced until its machine is back, or `clusterctl agents off \
         {}` confirms that it is off",
        master.agent(1)
    );
    assert_eq!(item["reason"], expected);
    assert_eq!(item["since"], json!(master.cluster.state().tasks[&task].condition_since));
    assert!(master.get("/ui/queue").await.text.contains("the agent of the task is lost"));
}

#[tokio::test]
async fn tasks_and_the_queue_give_reasons_if_the_request_asks() {
    let mut master = TestMaster::new(1).await;
    let check = json!([{"protocol": "COMMAND", "command": {"value": "true"}}]);
    master.app("/a", json!({"instances": 2, "healthChecks": check})).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    master.report_health(&task, TaskState::Running, vec![alive(false)]).await;
    for path in ["/v2/tasks", "/v2/apps/a/tasks"] {
        assert_eq!(master.get(path).await.expect(200)["tasks"][0].get("reason"), None, "{path}");
        let all = master.get(&format!("{path}?extensions=true")).await.expect(200);
        assert_eq!(all["tasks"][0]["reason"], "the task is not healthy: refused", "{path}");
    }
    assert_eq!(master.get("/v2/queue").await.expect(200)["queue"][0].get("reason"), None);
    let all = master.get("/v2/queue?extensions=true").await.expect(200);
    assert_eq!(all["queue"][0]["reason"], "the task is about to be placed");
}
