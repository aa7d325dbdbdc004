//! Tests of quotas and priorities, and of what the API says about the queue and about evictions.

use base::ids::{Owner, RunId, TaskId};
use planner::control::{ControlLoop, ControlSettings, NextAction};
use serde_json::{Value, json};
use spec::wire::TaskState;
use state::{Command, EvictionCause, GangPlacement, InstancePlace, JobCommand, RunPlacement};

use super::access::{send, token};
use super::events::stream;
use super::leader_proxy::served;
use super::pods::pod;
use super::{TestMaster, TestResponse, follows, soon};

async fn patch(master: &TestMaster, path: &str, body: Value) -> TestResponse {
    master.call("PATCH", path, body.to_string()).await
}

async fn set_quota(master: &TestMaster, group: &str, quota: Value) {
    let set = patch(master, &format!("/v1/quotas{group}"), quota).await;
    assert_eq!(set.status, 204, "{}", set.text);
}

fn job(id: &str) -> Value {
    json!({"id": id, "run": {"cpus": 4, "mem": 32, "disk": 0, "cmd": "true"}})
}

/// Returns a leader whose only agent has 10 cores, of which `/shop/web` holds 2 and `/concealed/db` 5, and their tasks.
async fn shared_master() -> (TestMaster, [TaskId; 2]) {
    let mut master = TestMaster::new(1).await;
    master.app("/shop/web", json!({"cpus": 2})).await;
    master.app("/concealed/db", json!({"cpus": 5})).await;
    let web = master.task("/shop/web", 1, TaskState::Running).await;
    let db = master.task("/concealed/db", 1, TaskState::Running).await;
    (master, [web, db])
}

/// Returns what a client of the group `/shop` gets.
async fn get_in_shop(master: &TestMaster, path: &str) -> Value {
    let viewer = token(master, "role=view&group=/shop").await;
    let answer = send(master, &viewer, ("GET", path), &Value::Null).await;
    assert!(!answer.text.contains("concealed"), "{}", answer.text);
    answer.expect(200)
}

async fn start_run(master: &TestMaster, job: Value) -> RunId {
    let path = format!("/v1/jobs/{}/runs", job["id"].as_str().unwrap());
    master.post("/v1/jobs", job).await.expect(201);
    let started = master.post(&path, json!({})).await.expect(201);
    master.cluster.state().runs.keys().find(|run| started["id"] == run.name()).unwrap().clone()
}

/// Evicts a task for the new app `/concealed/urgent`, and reports the end of all that is evicted with it.
async fn evict(master: &mut TestMaster, task: &TaskId) {
    master.app("/concealed/urgent", json!({"priority": 5})).await;
    let by = Owner::App("/concealed/urgent".parse().unwrap());
    master.propose(Command::Evict { tasks: vec![task.clone()], by, cause: EvictionCause::Priority }).await;
    let state = master.cluster.state();
    for victim in state.tasks.values().filter(|task| task.evicted.is_some()) {
        master.report(&victim.id, TaskState::Killed).await;
    }
}

/// Runs a control loop until it has nothing more to propose, and publishes why work waits.
async fn schedule(master: &TestMaster) {
    let cluster = &master.cluster;
    let (mut control, mut entries) =
        (ControlLoop::new(&cluster.state(), ControlSettings::default()), cluster.subscribe());
    while let NextAction::Propose(commands) = control.decide(&cluster.state(), cluster.state().now, 1) {
        for command in commands {
            master.propose(command).await;
            control.on_applied(&entries.recv().await.unwrap());
            control.on_outcome(true);
        }
    }
    cluster.queue_reports.store(control.queue_reports().into());
    cluster.waiting_runs.store(control.waiting_runs().into());
    cluster.queue.store(control.queue_view().into());
}

async fn deploy(master: &TestMaster, id: &str, cpus: u32, priority: i32) {
    master
        .post("/v2/apps", json!({"id": id, "cmd": "true", "cpus": cpus, "priority": priority}))
        .await
        .expect(201);
}

#[tokio::test]
async fn waiting_work_shows_its_position_what_is_missing_and_who_holds_it_as_far_as_the_client_may_see() {
    let (master, mut batch) = (TestMaster::new(1).await, job("concealed.batch"));
    batch["run"]["cpus"] = 7.into();
    start_run(&master, batch).await;
    schedule(&master).await;
    start_run(&master, job("shop.report")).await;
    deploy(&master, "/shop/big", 9, 0).await;
    schedule(&master).await;

    let standing = master.get("/v2/queue?extensions=true").await.expect(200)["queue"][0]["standing"].clone();
    assert_eq!(
        (&standing["position"], &standing["missing"]),
        (&json!(1), &json!({"cpus": 6.0})),
        "{standing}"
    );
    assert_eq!(standing["heldBy"], json!([{"name": "job concealed.batch", "tasks": 1}]));
    assert_eq!(master.get("/v1/status/shop/big").await.expect(200)["waits"][0]["standing"], standing);
    assert_eq!(
        master.get("/v2/deployments?extensions=true").await.expect(200)[0]["waits"][0]["standing"],
        standing
    );

    let standing = get_in_shop(&master, "/v1/status/shop/big").await["waits"][0]["standing"].clone();
    assert_eq!(standing["heldBy"], json!([{"tasks": 1}]));
    assert_eq!(get_in_shop(&master, "/v2/queue?extensions=true").await["queue"][0]["standing"], standing);
    assert_eq!(
        get_in_shop(&master, "/v1/queue?extensions=true").await[0]["runs"][0]["standing"]["position"],
        2
    );
    for path in ["/v2/queue", "/v1/queue", "/v2/deployments"] {
        assert!(!master.get(path).await.text.contains("standing"), "{path}");
    }
    assert!(master.get("/metrics").await.text.contains("gantry_group_queue_length{group=\"/shop\"} 2\n"));
}

#[tokio::test]
async fn a_follower_shows_the_standings_that_the_leader_has() {
    let (leader, follower) = (served(1).await, TestMaster::at("m2:80", 1).await);
    for master in [&leader, &follower] {
        master.app("/db", json!({"cpus": 8})).await;
        schedule(master).await;
        deploy(master, "/web", 4, 0).await;
    }
    schedule(&leader).await;
    follower.cluster.set_leadership(follows(1, Some(&leader.cluster.options.advertised_http)));
    let queue = follower.get("/v2/queue?extensions=true").await.expect(200);
    assert_eq!(queue["queue"][1]["standing"]["position"], 1, "after /db, which is still starting: {queue}");
    // A busy machine may need longer for the leader's response than a page waits.
    soon(async { while !follower.get("/ui/app/web").await.text.contains("position 1 in the queue") {} })
        .await;
}

#[tokio::test]
async fn work_over_a_maximum_has_no_position_and_is_told_which_amount_to_raise() {
    let (master, _) = shared_master().await;
    set_quota(&master, "/shop", json!({"maximum": {"cpus": 4, "mem": 1000}})).await;
    start_run(&master, job("shop.report")).await;
    deploy(&master, "/shop/big", 5, 0).await;
    schedule(&master).await;

    let raise = "or have an administrator raise the quota: `clusterctl quotas set /shop --max-cpus N`";
    let wait = get_in_shop(&master, "/v1/status/shop/big").await["waits"][0].clone();
    assert!(wait["advice"].as_str().unwrap().starts_with(&format!("ask for less, {raise}")), "{wait}");
    assert_eq!((&wait["cause"], wait["standing"].get("position")), (&json!("placement"), None));
    let run = get_in_shop(&master, "/v1/queue?extensions=true").await[0]["runs"][0].clone();
    assert!(run["reason"].as_str().unwrap().ends_with(&format!("stop some, {raise}")), "{run}");
    assert_eq!(run["standing"].get("position"), None);
}

#[tokio::test]
async fn an_app_that_waits_for_evicted_tasks_needs_no_person() {
    let (master, _) = shared_master().await;
    deploy(&master, "/shop/big", 8, 1).await;
    schedule(&master).await;
    let wait = get_in_shop(&master, "/v1/status/shop/big").await["waits"][0].clone();
    assert!(wait["reason"].as_str().unwrap().contains("evicted"), "{wait}");
    assert_eq!((&wait["cause"], wait.get("advice")), (&json!("placement"), None));
}

#[tokio::test]
async fn a_run_that_is_larger_than_any_agent_is_told_its_size_once() {
    let (master, mut huge) = (TestMaster::new(2).await, job("huge"));
    huge["run"]["mem"] = 9_000_000.into();
    start_run(&master, huge).await;
    schedule(&master).await;
    let run = master.get("/v1/queue?extensions=true").await.expect(200)[0]["runs"][0].clone();
    let reason = "not enough memory: it needs 9000000 MiB of memory for one task; the largest agent has 8192";
    assert_eq!((&run["reason"], &run["lacksResources"]), (&json!(reason), &json!(true)));
}

#[tokio::test]
async fn a_quota_is_changed_by_amount_listed_with_its_use_and_removed() {
    let (master, _) = shared_master().await;
    set_quota(&master, "/shop", json!({"guarantee": {"cpus": 1.5}, "maximum": {"cpus": 4, "mem": 64}})).await;
    set_quota(&master, "/shop", json!({"maximum": {"mem": null, "gpus": 0}})).await;
    let listed = master.get("/v1/quotas").await.expect(200);
    assert_eq!(listed["capacity"]["cpus"], 10.0);
    assert_eq!(
        (&listed["quotas"][0]["group"], &listed["quotas"][0]["share"]),
        (&json!("/concealed"), &json!(0.5))
    );
    let shop = json!({"group": "/shop", "guarantee": {"cpus": 1.5}, "maximum": {"cpus": 4.0, "gpus": 0},
        "used": {"cpus": 2.0, "mem": 128, "disk": 0, "gpus": 0}, "share": 0.2});
    assert_eq!(listed["quotas"][1], shop);
    assert_eq!(master.get("/v1/quotas/shop/eu").await.expect(200)["quotas"], json!([shop]));
    set_quota(&master, "/concealed", json!({"maximum": {"cpus": 1}})).await;
    assert_eq!(get_in_shop(&master, "/v1/quotas").await["quotas"], json!([shop]));

    assert_eq!(master.delete("/v1/quotas/shop").await.status, 204);
    master.delete("/v1/quotas/shop").await.expect(404);
    assert_eq!(master.get("/v1/quotas/shop").await.expect(200)["quotas"][0]["maximum"], json!({}));
}

#[tokio::test]
async fn a_quota_that_is_not_valid_is_refused_and_changes_nothing() {
    let master = TestMaster::new(0).await;
    set_quota(&master, "/shop", json!({"maximum": {"cpus": 4}})).await;
    let before = master.get("/v1/quotas").await.text;
    for (group, change, words) in [
        ("/shop", json!({"guarantee": {"cpus": 5}}), "more than the maximum"),
        ("/shop", json!({"maximum": {"cpus": -1}}), "must be from 0"),
        ("/shop", json!({"maximum": {"cpu": 1}}), "unknown field `cpu`"),
        ("/shop", json!({"maximum": {"mem": "1G"}}), "invalid type"),
        ("/shop", json!([]), "must be an object"),
        ("/", json!({"guarantee": {"cpus": 1}}), "only have a maximum"),
    ] {
        let refused = patch(&master, &format!("/v1/quotas{group}"), change).await;
        assert!(refused.status == 422 && refused.text.contains(words), "{}", refused.text);
    }
    assert_eq!(master.get("/v1/quotas").await.text, before);
}

#[tokio::test]
async fn a_policy_caps_priorities_which_are_shown_only_with_extensions() {
    let master = TestMaster::new(0).await;
    assert_eq!(patch(&master, "/v1/policies/shop", json!({"maxPriority": 3})).await.status, 204);
    assert_eq!(master.get("/v1/policies/shop/eu").await.expect(200)["effective"]["maxPriority"], 3);
    let mut spare = job("shop.job");
    spare["run"]["bestEffort"] = true.into();
    for (path, id, mut document) in [
        ("/v2/apps", "shop/app", json!({"id": "/shop/app", "cmd": "true"})),
        ("/v2/pods", "shop/pod", pod("/shop/pod")),
        ("/v1/jobs", "shop.job", spare),
    ] {
        document["priority"] = 4.into();
        let refused = master.post(path, document.clone()).await;
        assert!(refused.status == 422 && refused.text.contains("--max-priority 4"), "{}", refused.text);
        document["priority"] = 3.into();
        let created = master.post(path, document).await;
        created.expect(201);
        for plain in [created.text, master.get(&format!("{path}/{id}")).await.text] {
            assert!(!plain.contains("priority") && !plain.contains("bestEffort"), "{plain}");
        }
        let extended = master.get(&format!("{path}/{id}?extensions=true")).await.text;
        assert!(extended.contains("\"priority\":3"), "{extended}");
    }
    master.post("/v1/jobs/shop.job/runs", json!({})).await.expect(201);
    let runs = master.get("/v1/jobs/shop.job/runs?extensions=true").await.expect(200);
    assert_eq!((&runs[0]["priority"], &runs[0]["bestEffort"]), (&json!(3), &json!(true)));
    let plain = master.get("/v1/jobs/shop.job/runs").await.expect(200);
    assert_eq!((plain[0].get("priority"), plain[0].get("bestEffort")), (None, None));
}

#[tokio::test]
async fn the_history_of_an_app_and_the_events_say_what_displaced_a_task() {
    let (mut master, [web, _]) = shared_master().await;
    let kinds = "event_type=gantry_task_evicted&event_type=status_update_event";
    let mut plain = stream(&master, &format!("/v2/events?{kinds}")).await;
    let mut extended = stream(&master, &format!("/v2/events?{kinds}&extensions=true")).await;
    evict(&mut master, &web).await;

    assert_eq!(plain.next().await.0, "status_update_event");
    let (kind, event) = extended.next().await;
    assert_eq!(
        (&*kind, &event["owner"], &event["by"]),
        ("gantry_task_evicted", &json!("/shop/web"), &json!("/concealed/urgent"))
    );
    let status = master.get("/v1/status/shop/web").await.expect(200);
    assert_eq!(status["ended"][0]["eviction"], json!({"cause": "priority", "by": "/concealed/urgent"}));
    assert_eq!((status["ended"].as_array().unwrap().len(), &status["failures"]), (1, &json!([])));
    let status = get_in_shop(&master, "/v1/status/shop/web").await;
    assert_eq!(
        status["ended"][0]["reason"],
        "evicted for work of another group, which has a higher priority"
    );
    assert!(master.get("/metrics").await.text.contains("gantry_evictions_total{cause=\"priority\"} 1\n"));
}

#[tokio::test]
async fn the_tasks_of_a_run_say_what_displaced_it_also_with_roles_and_after_its_end() {
    for has_roles in [false, true] {
        let (mut master, mut document) = (TestMaster::new(1).await, job("shop.report"));
        if has_roles {
            document["roles"] = json!([{"name": "worker", "instances": 2}]);
        }
        let (run, agent) = (start_run(&master, document).await, master.agent(1));
        let place = |rank| InstancePlace { rank, agent: agent.clone(), host_ports: vec![], devices: vec![] };
        let alone =
            RunPlacement { run: run.clone(), agent: agent.clone(), host_ports: vec![], devices: vec![] };
        let placement = match has_roles {
            true => {
                JobCommand::PlaceGang(GangPlacement { run: run.clone(), places: vec![place(0), place(1)] })
            }
            false => JobCommand::Place(vec![alone]),
        };
        master.propose(Command::Job(placement)).await;
        let tasks: Vec<TaskId> = master.cluster.state().tasks.keys().cloned().collect();
        for task in &tasks {
            master.report(task, TaskState::Running).await;
        }
        evict(&mut master, &tasks[0]).await;

        let path = format!("/v1/jobs/shop.report/runs/{}", run.name());
        let shown = master.get(&format!("{path}?extensions=true")).await.expect(200);
        let message = "It was evicted for /concealed/urgent, which has a higher priority";
        assert_eq!(
            (shown["tasks"].as_array().unwrap().len(), &shown["tasks"][0]["message"]),
            (1, &json!(message))
        );
        assert!(!master.get(&path).await.text.contains("evict"));
        for is_ended in [false, true] {
            if is_ended {
                master.post(&format!("{path}/actions/stop"), json!({})).await.expect(200);
            }
            let shown = get_in_shop(&master, &format!("{path}?extensions=true")).await;
            assert_eq!(shown["tasks"][0]["eviction"], json!({"cause": "priority"}));
        }
    }
}

#[tokio::test]
async fn a_plan_names_what_it_would_evict_as_far_as_the_client_may_see() {
    let (master, _) = shared_master().await;
    let mut app = json!({"id": "/shop/big", "cmd": "true", "cpus": 9});
    let plan = master.post("/v1/plan", app.clone()).await.expect(200);
    assert_eq!((&plan["apps"][0]["withoutRoom"], plan["apps"][0].get("evictions")), (&json!(1), None));

    app["priority"] = 1.into();
    let deployer = token(&master, "role=deploy&group=/shop").await;
    let confined = send(&master, &deployer, ("POST", "/v1/plan"), &app).await.expect(200);
    assert_eq!(confined["apps"][0]["withoutRoom"], 1);
    assert!(
        master
            .call("PATCH", "/v1/policies/shop", json!({"maxPriority": 1}).to_string())
            .await
            .status
            .is_success()
    );
    let plan = send(&master, &deployer, ("POST", "/v1/plan"), &app).await.expect(200)["apps"][0].clone();
    let evictions =
        json!([{"tasks": 1, "cause": "priority"}, {"name": "/shop/web", "tasks": 1, "cause": "priority"}]);
    assert_eq!((&plan["evictions"], &plan["withoutRoom"], plan.get("noRoom")), (&evictions, &json!(0), None));
    assert!(master.cluster.state().tasks.values().all(|task| task.evicted.is_none()));
}

#[tokio::test]
async fn a_plan_counts_the_tasks_over_a_maximum() {
    let (master, _) = shared_master().await;
    set_quota(&master, "/shop", json!({"maximum": {"cpus": 3}})).await;
    let app = json!({"id": "/shop/web", "cpus": 1, "instances": 4});
    let plan = master.post("/v1/plan", app).await.expect(200)["apps"][0].clone();
    assert_eq!(plan["withoutRoom"], 1);
    assert!(plan["noRoom"].as_str().unwrap().contains("quota of /shop"), "{plan}");

    // The new task fits only in place of the old one, which stays until the new one runs.
    let app = json!({"id": "/shop/web", "cpus": 2, "instances": 1, "env": {"A": "b"}});
    let plan = master.post("/v1/plan", app).await.expect(200)["apps"][0].clone();
    assert_eq!(plan["withoutRoom"], 1);
    assert!(plan["noRoom"].as_str().unwrap().contains("stops an old task first"), "{plan}");
}

#[tokio::test]
async fn metrics_have_shares_quotas_and_waiting_times() {
    let (master, _) = shared_master().await;
    set_quota(&master, "/shop", json!({"guarantee": {"cpus": 3}, "maximum": {"mem": 1}})).await;
    start_run(&master, job("waits")).await;
    let mut small = job("small");
    small["run"]["cpus"] = 1.into();
    let run = start_run(&master, small).await;
    let placement = RunPlacement { run, agent: master.agent(1), host_ports: vec![], devices: vec![] };
    master.propose(Command::Job(JobCommand::Place(vec![placement]))).await;
    let text = master.get("/metrics").await.text;
    for line in [
        "gantry_group_share_ratio{group=\"/concealed\"} 0.5",
        "gantry_group_cpus{group=\"/shop\",kind=\"reserved\"} 2",
        "gantry_group_cpus{group=\"/shop\",kind=\"guarantee\"} 3",
        "gantry_group_memory_bytes{group=\"/shop\",kind=\"maximum\"} 1048576",
        "gantry_group_queue_length{group=\"/shop\"} 0",
        "gantry_app_wait_seconds_count 0",
        "gantry_queue_runs 1",
        "gantry_run_wait_seconds_bucket{le=\"5\"} 1",
        "gantry_run_wait_seconds_bucket{le=\"+Inf\"} 1",
        "gantry_run_wait_seconds_count 1",
    ] {
        assert!(text.lines().any(|other| other == line), "{line} in {text}");
    }
}
