//! Tests of Metronome's API: the cases that were collected from it, and what happens to runs.

use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use base::ids::{JobId, RunId};
use serde_json::{Value, json};
use spec::wire::{AgentInfo, TaskState};
use state::{
    AcmeSettings, CertificateCommand, Command, GangPlacement, IngressSettings, InstancePlace, JobCommand,
    Outcome, RunPlacement,
};

use super::apps::contains;
use super::{TestMaster, TestResponse, info, others_wait, soon};
use crate::limits::{JOB_DEPENDENTS_MAX, LARGE_DOCUMENTS_MAX};
use crate::requests::request::SMALL_BYTES_MAX;

const CASES: &str = include_str!("../../../../tests/conformance/metronome-cases.json");

/// Returns the pairs of path and message in an answer.
fn errors(answer: &Value) -> Vec<(&str, &str)> {
    let details = answer["details"].as_array().into_iter().flatten();
    details
        .flat_map(|detail| {
            let path = detail["path"].as_str().unwrap_or_default();
            let messages = detail["errors"].as_array().into_iter().flatten();
            messages.map(move |message| (path, message.as_str().unwrap_or_default()))
        })
        .collect()
}

async fn request(master: &TestMaster, request: &Value) -> TestResponse {
    let (method, path) = (request["method"].as_str().unwrap(), request["path"].as_str().unwrap());
    let body = request.get("body").map_or_else(String::new, Value::to_string);
    master.call(method, path, body).await
}

#[tokio::test]
async fn requests_are_answered_as_by_metronome() {
    let cases: Value = serde_json::from_str(CASES).unwrap();
    for case in cases["documents"].as_array().unwrap() {
        let (master, name) = (TestMaster::new(0).await, &case["name"]);
        for setup in case["setup"].as_array().into_iter().flatten() {
            let answer = request(&master, setup).await;
            assert!(answer.status.is_success(), "{name}: {}", answer.text);
        }
        let answer = request(&master, case).await;
        assert_eq!(
            u64::from(answer.status.as_u16()),
            case["status"].as_u64().unwrap(),
            "{name}: {}",
            answer.text
        );
        let shown = answer.json();
        for error in case["errors"].as_array().into_iter().flatten() {
            let expected = (error["path"].as_str().unwrap(), error["message"].as_str().unwrap());
            assert!(errors(&shown).contains(&expected), "{name}: {shown}");
        }
        assert_eq!(errors(&shown).len(), case["errors"].as_array().map_or(0, Vec::len), "{name}: {shown}");
        if let Some(message) = case["message"].as_str() {
            assert!(shown["message"].as_str().unwrap().contains(message), "{name}: {shown}");
        }
        if let Some(expected) = case.get("answer_contains") {
            assert!(contains(&shown, expected), "{name}: {shown}");
        }
    }
}

fn job(id: &str) -> Value {
    json!({"id": id, "run": {"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"}})
}

impl TestMaster {
    /// Starts a leader with one agent and these jobs.
    pub(super) async fn with_jobs(jobs: &[Value]) -> Self {
        let master = Self::new(1).await;
        for job in jobs {
            master.post("/v1/jobs", job.clone()).await.expect(201);
        }
        master
    }

    /// Begins the next attempt of the only active run.
    pub(super) async fn place_run(&mut self) -> base::ids::TaskId {
        self.place_run_in(TaskState::Running).await
    }

    /// The same, and the task is then reported to be in this state.
    async fn place_run_in(&mut self, state: TaskState) -> base::ids::TaskId {
        let run: RunId = self.cluster.state().runs.keys().next().unwrap().clone();
        let placement =
            RunPlacement { run: run.clone(), agent: self.agent(1), host_ports: vec![], devices: vec![] };
        self.propose(Command::Job(JobCommand::Place(vec![placement]))).await;
        let task = self.cluster.state().runs[&run].task_id(0);
        self.report(&task, state).await;
        task
    }
}

#[tokio::test]
async fn a_body_that_is_no_json_is_refused_as_by_metronome() {
    let master = TestMaster::new(0).await;
    for body in [r#"{"id": "a""#, "nonsense", ""] {
        let refused = master.call("POST", "/v1/jobs", body).await.expect(400);
        assert!(refused["message"].as_str().unwrap().starts_with("Invalid Json: "), "{refused}");
        assert_eq!(refused["requestPath"], "/v1/jobs");
    }
}

#[tokio::test]
async fn a_run_is_shown_while_it_is_active_and_after_its_end() {
    let mut master = TestMaster::with_jobs(&[job("prod.report")]).await;
    let started = master.post("/v1/jobs/prod.report/runs", json!({})).await.expect(201);
    assert_eq!((&started["status"], &started["jobId"]), (&json!("INITIAL"), &json!("prod.report")));
    assert!(
        started["createdAt"].as_str().unwrap().ends_with(".000+0000") && started["completedAt"].is_null()
    );
    let path = format!("/v1/jobs/prod.report/runs/{}", started["id"].as_str().unwrap());
    assert_eq!(master.get(&path).await.expect(200)["status"], "STARTING");
    let queued = master.get("/service/metronome/v1/queue").await.expect(200);
    assert_eq!(queued, json!([{"jobId": "prod.report", "runs": [{"runId": started["id"]}]}]));

    let task = master.place_run().await;
    let active = master.get("/v1/jobs/prod.report?embed=activeRuns").await.expect(200);
    assert_eq!(active["activeRuns"][0]["tasks"][0]["status"], "TASK_RUNNING");
    assert_eq!(active["activeRuns"][0]["status"], "ACTIVE");
    master.report(&task, TaskState::Finished).await;
    assert_eq!(master.get(&path).await.expect(200)["status"], "SUCCESS");
    assert_eq!(master.get("/v1/jobs/prod.report/runs").await.expect(200), json!([]));
    let ended = master.get(&format!("{path}?extensions=true")).await.expect(200);
    assert_eq!((&ended["status"], &ended["tasks"][0]["host"]), (&json!("SUCCESS"), &json!("node-1")));
    // `clusterctl runs` prints the beginning of the id, and `clusterctl logs` takes it.
    let short = &task.instance.uuid.to_string()[..8];
    assert_eq!(master.get(&format!("/v1/tasks/{short}")).await.expect(200)["tasks"], json!([task]));

    let jobs = master.get("/v1/jobs?embed=activeRuns,history&embed=historySummary").await.expect(200);
    assert!(jobs[0].get("activeRuns").is_none(), "clients take the key for a run");
    assert_eq!(jobs[0]["historySummary"]["successCount"], 1);
    assert_eq!(jobs[0]["history"]["successfulFinishedRuns"][0]["tasks"], json!([task]));
    let single = master.get("/v1/jobs/prod.report?embed=activeRuns").await.expect(200);
    assert_eq!(single["activeRuns"], json!([]));
    assert!(master.get("/v1/jobs?embed=tasks").await.expect(400)["message"].is_string());
}

/// `clusterctl queue` lists the runs that have a reason.
#[tokio::test]
async fn a_run_that_waits_for_its_next_attempt_says_so() {
    let mut retried = job("a");
    retried["run"]["restart"] = json!({"policy": "ON_FAILURE"});
    let mut master = TestMaster::with_jobs(&[retried]).await;
    master.post("/v1/jobs/a/runs", json!({})).await.expect(201);
    let task = master.place_run().await;
    master.report(&task, TaskState::Failed).await;
    let queued = master.get("/v1/queue?extensions=true").await.expect(200);
    let reason = queued[0]["runs"][0]["reason"].as_str().unwrap_or_default();
    assert!(reason.starts_with("the next attempt begins at 20"), "{queued}");
    assert_eq!(master.get("/v1/queue").await.expect(200)[0]["runs"][0].get("reason"), None);
}

#[tokio::test]
async fn a_run_on_a_lost_agent_is_in_the_queue_with_its_reason() {
    let mut master = TestMaster::with_jobs(&[job("a")]).await;
    master.post("/v1/jobs/a/runs", json!({})).await.expect(201);
    master.place_run().await;
    assert_eq!(master.get("/v1/queue?extensions=true").await.expect(200), json!([]));
    let agent = master.agent(1);
    master.post(&format!("/v2/agents/{agent}/drain"), json!(null)).await.expect(200);
    master.propose(Command::MarkAgentLost { id: agent.clone() }).await;
    let queued = master.get("/v1/queue?extensions=true").await.expect(200);
    let reason = queued[0]["runs"][0]["reason"].as_str().unwrap_or_default();
    assert!(reason.starts_with("agent node-1 is lost, with a task of the run"), "{queued}");
    assert_eq!(master.get("/v1/queue").await.expect(200), json!([]), "Metronome lists runs without tasks");
    for (path, status) in [("runs?extensions=true", "TASK_UNREACHABLE"), ("runs", "TASK_RUNNING")] {
        let runs = master.get(&format!("/v1/jobs/a/{path}")).await.expect(200);
        assert_eq!(runs[0]["tasks"][0]["status"], status, "Metronome does not know the other state");
    }
    let drained = master.get(&format!("/v2/agents/{agent}?embed=tasks")).await.expect(200);
    let reason = drained["agent"]["tasks"][0]["staysBecause"].as_str().unwrap_or_default();
    assert!(reason.starts_with("the agent is lost"), "{drained}");
}

/// An operator is called for a nightly job; who runs one by hand sees its exit code.
#[tokio::test]
async fn scheduled_jobs_that_fail_are_counted() {
    let mut nightly = job("nightly");
    nightly["schedules"] = json!([{"id": "s", "cron": "0 3 * * *"}]);
    let mut master = TestMaster::with_jobs(&[job("once"), nightly]).await;
    for (id, failing) in [("once", 0), ("nightly", 1)] {
        master.post(&format!("/v1/jobs/{id}/runs"), json!({})).await.expect(201);
        let task = master.place_run().await;
        master.report(&task, TaskState::Failed).await;
        let metrics = master.get("/metrics").await.text;
        assert!(metrics.contains(&format!("\ngantry_scheduled_jobs_failing {failing}\n")), "{metrics}");
    }
}

/// `clusterctl run` prints it, since an image may take minutes.
#[tokio::test]
async fn a_task_of_a_run_says_how_far_its_start_has_come() {
    let mut master = TestMaster::with_jobs(&[job("a")]).await;
    master.post("/v1/jobs/a/runs", json!({})).await.expect(201);
    master.place_run_in(TaskState::Staging).await;
    let shown = master.get("/v1/jobs/a/runs?extensions=true").await.expect(200);
    assert_eq!(shown[0]["tasks"][0]["message"], "it is Staging");
    assert_eq!(master.get("/v1/jobs/a/runs").await.expect(200)[0]["tasks"][0].get("message"), None);
}

#[tokio::test]
async fn the_instances_of_a_run_are_shown_with_extensions() {
    let mut train = job("train");
    train["roles"] = json!([{"name": "server"}, {"name": "worker", "instances": 2, "completes": true}]);
    let master = TestMaster::with_jobs(&[train]).await;
    let started = master.post("/v1/jobs/train/runs", json!({})).await.expect(201);
    let run: RunId = master.cluster.state().runs.keys().next().unwrap().clone();
    let places = (0..3).map(|rank| InstancePlace {
        rank,
        agent: master.agent(1),
        host_ports: vec![],
        devices: vec![],
    });
    let placement = GangPlacement { run, places: places.collect() };
    master.propose(Command::Job(JobCommand::PlaceGang(placement))).await;

    let path = format!("/v1/jobs/train/runs/{}", started["id"].as_str().unwrap());
    let shown = master.get(&format!("{path}?extensions=true")).await.expect(200);
    let instances: Vec<_> = shown["tasks"].as_array().unwrap().iter().map(|task| &task["instance"]).collect();
    assert_eq!(instances, ["server-0", "worker-0", "worker-1"]);
    let state = master.cluster.state();
    assert_eq!(shown["tasks"][0]["host"], state.agents[&master.agent(1)].info.hostname);
    assert_eq!(shown["instances"], json!({"total": 3, "running": 0, "succeeded": 0}));
    let plain = master.get(&path).await.expect(200);
    assert_eq!((plain.get("instances"), plain["tasks"][0].get("instance")), (None, None));
    let refused = master.post("/v1/jobs", job("train.worker-1")).await.expect(422);
    assert!(refused["message"].as_str().unwrap().contains("an instance of job train"), "{refused}");
}

#[tokio::test]
async fn a_run_that_only_waits_for_a_lost_agent_is_shown_with_its_result() {
    let mut train = job("train");
    train["roles"] = json!([{"name": "server"}, {"name": "worker", "completes": true}]);
    train["run"]["restart"] = json!({"policy": "ON_FAILURE"});
    let mut master = TestMaster::with_jobs(&[train]).await;
    master.propose(Command::RegisterAgent { id: None, info: info(2) }).await;
    let started = master.post("/v1/jobs/train/runs", json!({})).await.expect(201);
    let run: RunId = master.cluster.state().runs.keys().next().unwrap().clone();
    let place = |rank: u32| InstancePlace {
        rank,
        agent: master.agent(rank as usize + 1),
        host_ports: vec![],
        devices: vec![],
    };
    let placement = GangPlacement { run: run.clone(), places: [0, 1].map(place).to_vec() };
    master.propose(Command::Job(JobCommand::PlaceGang(placement))).await;
    let tasks = [0, 1].map(|rank| master.cluster.state().runs[&run].task_id(rank));
    for (task, state) in [(0, TaskState::Running), (1, TaskState::Running), (1, TaskState::Finished)] {
        master.report(&tasks[task], state).await;
    }
    let path = format!("/v1/jobs/train/runs/{}", started["id"].as_str().unwrap());
    assert_eq!(master.get(&path).await.expect(200)["status"], "ACTIVE");
    master.propose(Command::MarkAgentLost { id: master.agent(1) }).await;
    let shown = master.get(&format!("{path}?extensions=true")).await.expect(200);
    assert_eq!((&shown["status"], &shown["reason"]), (&json!("SUCCESS"), &json!("worker-0: it is Finished")));
    assert!(shown["completedAt"].is_string(), "`clusterctl run` waits for it");
}

#[tokio::test]
async fn a_job_whose_instances_start_again_gets_a_time_without_a_leader() {
    let mut train = job("train");
    train["roles"] = json!([{"name": "worker"}]);
    train["run"]["restart"] = json!({"policy": "ON_FAILURE"});
    let master = TestMaster::with_jobs(&[train.clone()]).await;
    let plan = master.post("/v1/plan/job", train.clone()).await.expect(200);
    assert_eq!(plan["changes"], json!([]), "the same document changes nothing");
    for (given, shown) in [(Value::Null, 300), (json!(0), 0), (json!(60), 60)] {
        if !given.is_null() {
            train["run"]["restart"]["stopAfterSeconds"] = given;
        }
        let saved = master.call("PUT", "/v1/jobs/train?extensions=true", train.to_string()).await;
        assert_eq!(saved.json()["run"]["restart"]["stopAfterSeconds"], shown);
    }
}

#[tokio::test]
async fn an_update_without_extensions_keeps_the_roles_of_a_job() {
    let mut train = job("train");
    train["roles"] = json!([{"name": "worker"}]);
    let master = TestMaster::with_jobs(&[train]).await;
    let shown = master.get("/v1/jobs/train").await.expect(200);
    assert!(shown.get("roles").is_none());
    for (query, roles) in [("", 1), ("?extensions=true", 0)] {
        master.put(&format!("/v1/jobs/train{query}"), shown.clone()).await.expect(200);
        let saved = master.get("/v1/jobs/train?extensions=true").await.expect(200);
        assert_eq!(saved["roles"].as_array().map_or(0, Vec::len), roles);
    }
}

#[tokio::test]
async fn stop_answers_when_the_run_has_ended() {
    let mut master = TestMaster::with_jobs(&[job("a")]).await;
    let started = master.post("/v1/jobs/a/runs", json!({})).await.expect(201);
    let task = master.place_run().await;
    let stop = format!("/v1/jobs/a/runs/{}/actions/stop", started["id"].as_str().unwrap());
    let (routes, cluster) = (master.routes.clone(), Arc::clone(&master.cluster));
    let stopping = tokio::spawn(async move {
        let request = axum::http::Request::post(stop).header("host", "127.0.0.1:8080");
        tower::ServiceExt::oneshot(routes, request.body(axum::body::Body::empty()).unwrap()).await.unwrap()
    });
    soon(async {
        while cluster.state().tasks[&task].goal == state::Goal::Running {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert!(!stopping.is_finished());
    master.report(&task, TaskState::Killed).await;
    let answer = soon(stopping).await.unwrap();
    assert_eq!(answer.status(), 200);
    let body = http_body_util::BodyExt::collect(answer.into_body()).await.unwrap().to_bytes();
    let stopped: Value = serde_json::from_slice(&body).unwrap();
    assert_eq!(
        (&stopped["status"], &stopped["tasks"][0]["status"]),
        (&json!("FAILED"), &json!("TASK_KILLED"))
    );
}

#[tokio::test(start_paused = true)]
async fn requests_that_wait_for_the_end_of_a_run_hold_up_no_documents() {
    let mut master = TestMaster::with_jobs(&[job("a")]).await;
    let started = master.post("/v1/jobs/a/runs", json!({})).await.expect(201);
    master.place_run().await;
    let stop = format!("/v1/jobs/a/runs/{}/actions/stop", started["id"].as_str().unwrap());
    let large = format!("{:1$}", "{", SMALL_BYTES_MAX + 1);
    for _ in 0..LARGE_DOCUMENTS_MAX {
        let request = Request::post(&stop).header("host", "127.0.0.1:8080");
        let request = request.body(Body::from(large.clone())).unwrap();
        tokio::spawn(tower::ServiceExt::oneshot(master.routes.clone(), request));
    }
    others_wait().await;
    master.call("PUT", "/v2/apps", large).await.expect(400);
}

#[tokio::test]
async fn an_update_keeps_schedules_or_replaces_them() {
    let schedule = json!({"id": "s", "cron": "0 3 * * MON-FRI", "enabled": false});
    let mut scheduled = job("a");
    scheduled["schedules"] = json!([schedule]);
    let master = TestMaster::with_jobs(&[scheduled]).await;
    let kept = master.put("/v1/jobs/a", job("a")).await.expect(200);
    assert_eq!(kept["schedules"][0]["cron"], "0 3 * * 1-5");
    assert!(kept["schedules"][0]["nextRunAt"].as_str().unwrap().ends_with("T03:00:00.000+0000"));
    // What a client has read can be sent back.
    master.put("/v1/jobs/a", kept).await.expect(200);
    let replaced = master.put("/v0/scheduled-jobs/a", job("a")).await.expect(200);
    assert_eq!(replaced["schedules"], json!([]));
    // A schedule that is never due again has no time, and does not break the list.
    let past = json!({"id": "past", "cron": "0 0 1 1 * 2001"});
    let added = master.post("/v1/jobs/a/schedules", past).await.expect(201);
    assert!(added.get("nextRunAt").is_none());
    assert_eq!(master.get("/v1/jobs").await.expect(200)[0]["schedules"].as_array().unwrap().len(), 1);
    assert_eq!(master.delete("/v1/jobs/a/schedules/past").await.text, "");
    assert_eq!(master.delete("/v1/jobs/a/schedules/past").await.expect(404)["message"], "Schedule not found");
}

#[tokio::test]
async fn jobs_are_removed_unless_others_need_them() {
    let mut child = job("b");
    child["dependencies"] = json!([{"id": "a"}]);
    let master = TestMaster::with_jobs(&[job("a"), child]).await;
    let refused = master.delete("/v1/jobs/a").await.expect(409);
    assert_eq!(refused["message"], "There are jobs with a dependency on a. children=[b]");
    assert_eq!(master.delete("/v1/jobs/b").await.expect(200)["id"], "b");
    master.post("/v1/jobs/a/runs", json!({})).await.expect(201);
    master.delete("/v1/jobs/a").await.expect(409);
    master.delete("/v1/jobs/a?stopCurrentJobRuns=true").await.expect(200);
    assert_eq!(master.get("/v1/jobs").await.expect(200), json!([]));
}

#[tokio::test]
async fn the_number_of_jobs_that_depend_on_one_is_limited() {
    let child = |number: usize| {
        let mut child = job(&format!("b{number}"));
        child["dependencies"] = json!([{"id": "a"}]);
        child
    };
    let jobs: Vec<Value> = std::iter::once(job("a")).chain((0..JOB_DEPENDENTS_MAX).map(child)).collect();
    let master = TestMaster::with_jobs(&jobs).await;
    let refused = master.post("/v1/jobs", child(JOB_DEPENDENTS_MAX)).await.expect(422);
    assert!(refused.to_string().contains(&format!("at most {JOB_DEPENDENTS_MAX} jobs")), "{refused}");
    master.put("/v1/jobs/b0", child(0)).await.expect(200);
}

#[tokio::test]
async fn wrong_parameters_start_no_run_and_other_bodies_are_ignored() {
    let (master, path) = (TestMaster::with_jobs(&[job("a")]).await, "/v1/jobs/a/runs");
    master.post(path, json!({"env": {"A=B": "1"}})).await.expect(422);
    master.post(path, json!({"env": {"A": {"secret": "s"}}})).await.expect(400);
    assert_eq!(master.get(path).await.expect(200), json!([]));
    for body in [json!({"env": {"DAY": "1"}}), json!({"id": "a"}), json!("")] {
        master.post(path, body).await.expect(201);
    }
    assert_eq!(master.get("/v1/jobs/a").await.expect(200)["run"]["env"], json!({}));
}

#[tokio::test]
async fn a_run_of_a_removed_job_is_shown_until_it_has_ended() {
    let mut master = TestMaster::with_jobs(&[job("a")]).await;
    let started = master.post("/v1/jobs/a/runs", json!({})).await.expect(201);
    let task = master.place_run().await;
    master.delete("/v1/jobs/a?stopCurrentJobRuns=true").await.expect(200);
    let path = format!("/v1/jobs/a/runs/{}", started["id"].as_str().unwrap());
    assert_eq!(master.get(&path).await.expect(200)["status"], "ACTIVE");
    master.delete("/v1/jobs/a").await.expect(404);
    let repeated = master.delete("/v1/jobs/a?stopCurrentJobRuns=true").await.expect(200);
    assert_eq!(repeated["id"], "a");
    master.report(&task, TaskState::Killed).await;
    master.get(&path).await.expect(404);
    master.delete("/v1/jobs/a?stopCurrentJobRuns=true").await.expect(404);
}

#[tokio::test]
async fn the_status_of_the_cluster_names_a_scheduled_job_until_a_run_succeeds() {
    let mut retried = job("retried");
    retried["run"]["restart"] = json!({"policy": "ON_FAILURE"});
    for (mut job, reason, listed_while_running) in [
        (job("a"), "its last run has failed: it is Failed", 1),
        (retried, "a run is started again after a failure: it is Failed", 0),
    ] {
        job["schedules"] = json!([{"id": "yearly", "cron": "0 0 1 6 *"}]);
        let mut master = TestMaster::with_jobs(std::slice::from_ref(&job)).await;
        let (id, runs) = (&job["id"], format!("/v1/jobs/{}/runs", job["id"].as_str().unwrap()));
        master.post(&runs, json!({})).await.expect(201);
        let task = master.place_run().await;
        assert_eq!(master.get("/v1/status").await.expect(200)["problems"], json!([]));
        master.report(&task, TaskState::Failed).await;
        let status = master.get("/v1/status").await.expect(200);
        let problem = &status["problems"][0];
        assert_eq!(
            (&problem["kind"], &problem["name"], &problem["reason"]),
            (&json!("job"), id, &json!(reason))
        );
        if master.cluster.state().runs.is_empty() {
            master.post(&runs, json!({})).await.expect(201);
        }
        let task = master.place_run().await;
        let status = master.get("/v1/status").await.expect(200);
        assert_eq!(status["problems"].as_array().map(Vec::len), Some(listed_while_running));
        master.report(&task, TaskState::Finished).await;
        assert_eq!(master.get("/v1/status").await.expect(200)["problems"], json!([]));
    }
}

#[tokio::test]
async fn a_failed_run_is_a_problem_only_if_the_masters_start_its_job() {
    let hook = |job: &str| {
        CertificateCommand::SetIngress(IngressSettings {
            hook_job: JobId::parse(job).ok(),
            ..Default::default()
        })
    };
    let dns = |job: &str| {
        CertificateCommand::SetAcme(Some(AcmeSettings {
            dns_job: JobId::parse(job).ok(),
            ..Default::default()
        }))
    };
    for (settings, expected) in [(hook("a"), true), (hook("b"), false), (dns("a"), true), (dns("b"), false)] {
        let mut master = TestMaster::with_jobs(&[job("a"), job("b")]).await;
        master.propose(Command::Certificates(settings.clone())).await;
        master.post("/v1/jobs/a/runs", json!({})).await.expect(201);
        let task = master.place_run().await;
        master.report(&task, TaskState::Failed).await;

        let status = master.get("/v1/status").await.expect(200);
        let is_listed = status["problems"].as_array().unwrap().iter().any(|problem| problem["kind"] == "job");
        assert_eq!(is_listed, expected, "{settings:?}: {status}");
    }
}

#[tokio::test]
async fn marathon_does_not_know_the_tasks_of_runs() {
    let mut master = TestMaster::with_jobs(&[job("a")]).await;
    master.post("/v1/jobs/a/runs", json!({})).await.expect(201);
    let task = master.place_run().await;
    assert_eq!(master.get("/v2/tasks").await.expect(200)["tasks"], json!([]));
    master.post("/v2/tasks/delete", json!({"ids": [task]})).await.expect(200);
    assert!(master.cluster.state().tasks[&task].keeps_running());
    let agents = master.get("/v2/agents?embed=tasks").await.expect(200);
    assert_eq!(agents["agents"][0]["tasks"][0]["id"], json!(task));
}

#[tokio::test]
async fn a_change_of_another_definition_of_a_job_than_the_one_that_was_read_is_412() {
    let schedule = json!({"id": "nightly", "cron": "0 3 * * *"});
    let master = TestMaster::with_jobs(&[job("a")]).await;
    let request = async |method: &str, path: &str, body: Value, tag: &str| {
        let request = Request::builder().method(method).uri(path).header("if-match", tag);
        master.send(request.body(Body::from(body.to_string())).unwrap()).await.status.as_u16()
    };
    let tag = async || master.get("/v1/jobs/a").await.header("etag").to_owned();
    let read = tag().await;
    assert!(read.len() > 2 && read.starts_with('"') && read.ends_with('"'), "{read}");
    master.post("/v1/jobs/a/runs", json!({})).await.expect(201);
    assert_eq!(tag().await, read, "a run does not change the job");
    let mut changed = job("a");
    changed["run"]["cmd"] = json!("false");
    assert_eq!(request("PUT", "/v1/jobs/a", changed.clone(), &read).await, 200);
    assert_eq!(request("PUT", "/v1/jobs/a", job("a"), &read).await, 412);
    assert_eq!(request("POST", "/v1/jobs/a/schedules", schedule.clone(), &read).await, 412);
    let current = tag().await;
    assert_eq!(request("POST", "/v1/jobs/a/schedules", schedule, &current).await, 201);
    assert_eq!(request("DELETE", "/v1/jobs/a/schedules/nightly", json!({}), &current).await, 412);
    assert_eq!(request("DELETE", "/v1/jobs/a?stopCurrentJobRuns=true", json!({}), &current).await, 412);
    assert_eq!(request("DELETE", "/v1/jobs/a?stopCurrentJobRuns=true", json!({}), "*").await, 200);
    assert_eq!(request("PUT", "/v1/jobs/a", changed, "*").await, 412);
}

/// Both requests name the same tag, and both are planned before one of them is applied.
#[tokio::test]
async fn a_job_that_has_changed_before_a_change_is_applied_stays() {
    let master = TestMaster::with_jobs(&[job("a")]).await;
    let expected = master.cluster.state().jobs.values().next().unwrap().job.clone();
    let change = |cmd: &str| {
        let mut job = spec::job::Job::clone(&expected);
        job.run.cmd = Some(cmd.to_owned());
        let change = JobCommand::Update { job: Arc::new(job), keeps_schedules: true };
        Command::ChangeJob { expected: expected.clone(), change }
    };
    assert_eq!(master.propose(change("one")).await, Outcome::Done);
    assert!(matches!(master.propose(change("other")).await, Outcome::Refused(_)));
    assert_eq!(master.get("/v1/jobs/a").await.expect(200)["run"]["cmd"], "one");
}

#[tokio::test]
async fn fields_of_a_job_that_have_no_effect_are_named_in_the_answers() {
    let (master, mut document) = (TestMaster::new(0).await, job("a"));
    document["schedules"] = json!([{"id": "nightly", "cron": "0 3 * * *", "enable": false}]);
    for (method, path) in [("POST", "/v1/plan/job"), ("POST", "/v1/jobs"), ("PUT", "/v1/jobs/a")] {
        let answer = master.call(method, path, document.to_string()).await;
        assert!(answer.status.is_success(), "{method} {path}: {}", answer.text);
        let warning = answer.header("warning");
        assert!(warning.contains("schedules/0/enable"), "{method} {path}: {warning}");
        master.call(method, &format!("{path}?strict=true"), document.to_string()).await.expect(422);
    }
    assert_eq!(master.call("PUT", "/v1/jobs/a", job("a").to_string()).await.header("warning"), "");
}

#[tokio::test]
async fn a_job_whose_container_does_not_get_its_user_is_accepted_with_a_warning() {
    let master = TestMaster::new(1).await;
    for (id, parameters, is_warned) in
        [("a", json!([]), true), ("b", json!([{"key": "user", "value": "7"}]), false)]
    {
        let mut document = job(id);
        document["run"]["user"] = json!("app");
        document["run"]["docker"] = json!({"image": "x", "parameters": parameters});
        let answer = master.call("POST", "/v1/jobs", document.to_string()).await;
        assert_eq!(answer.status, 201, "{}", answer.text);
        assert_eq!(answer.header("warning").contains("run/user"), is_warned);
    }
}

#[tokio::test]
async fn the_plan_of_a_job_warns_if_no_agent_is_large_enough() {
    let master = TestMaster::new(1).await;
    for (cpus, is_warned) in [(10, false), (11, true)] {
        let mut document = job("a");
        document["run"]["cpus"] = json!(cpus);
        let plan = master.call("POST", "/v1/plan/job", document.to_string()).await;
        assert_eq!(plan.header("warning").contains("more than any agent has"), is_warned, "{}", plan.text);
    }
}

#[tokio::test]
async fn the_volumes_of_an_instance_are_deleted_with_wipe() {
    let mut train = job("train");
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    train["roles"] = json!([{"name": "worker", "volumes": [volume]}]);
    let mut master = TestMaster::with_jobs(&[train]).await;
    let agent = master.agent(1);
    let mut info = AgentInfo::clone(&master.cluster.state().agents[&agent].info);
    info.capacity.disk_mib = 100;
    master.propose(Command::RegisterAgent { id: Some(agent.clone()), info }).await;
    master.post("/v1/jobs/train/runs", json!({})).await.expect(201);
    let run: RunId = master.cluster.state().runs.keys().next().unwrap().clone();
    let places = vec![InstancePlace { rank: 0, agent, host_ports: vec![], devices: vec![] }];
    master.propose(Command::Job(JobCommand::PlaceGang(GangPlacement { run, places }))).await;
    let task = master.cluster.state().tasks.keys().next().unwrap().clone();
    master.report(&task, TaskState::Running).await;
    master.report(&task, TaskState::Finished).await;
    let ids = json!({"ids": [task]});
    master.post("/v2/tasks/delete", ids.clone()).await.expect(200);
    assert_eq!(master.cluster.state().volumes.len(), 1);
    master.post("/v2/tasks/delete?wipe=true", ids).await.expect(200);
    assert!(master.cluster.state().volumes.is_empty());
}
