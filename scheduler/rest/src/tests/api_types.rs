//! Tests that clients can read the answers with the types of the API.

use api::{
    AgentList, AppList, AppStatus, ClusterStatus, DeploymentInfo, ErrorBody, GroupInfo, JobInfo, QueueList,
    TaskList,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use spec::wire::TaskState;

use super::TestMaster;

async fn assert_read_whole<T: Serialize + DeserializeOwned>(master: &TestMaster, path: &str) {
    let text = master.get(path).await.text;
    let read: T = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{path}: {error}"));
    assert_eq!(serde_json::to_string(&read).unwrap(), text, "{path}");
}

#[tokio::test]
async fn an_answer_that_is_read_and_written_again_is_the_same() {
    let mut master = TestMaster::new(2).await;
    master.app("/shop/web", json!({"instances": 3})).await;
    let failed = master.task("/shop/web", 2, TaskState::Running).await;
    master.report(&failed, TaskState::Failed).await;
    master.task("/shop/web", 1, TaskState::Running).await;
    master.post("/v2/apps", json!({"id": "/shop/new", "cmd": "true"})).await.expect(201);
    let run = json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"});
    let job = json!({"id": "report", "run": run, "schedules": [{"id": "nightly", "cron": "0 3 * * *"}]});
    master.post("/v1/jobs", job).await.expect(201);
    master.post("/v1/jobs/report/runs", json!({})).await.expect(201);

    assert_read_whole::<AppList>(&master, "/v2/apps?extensions=true&embed=failures&embed=taskStats").await;
    assert_read_whole::<GroupInfo>(&master, "/v2/groups?extensions=true").await;
    assert_read_whole::<TaskList>(&master, "/v2/tasks?extensions=true").await;
    assert_read_whole::<Vec<DeploymentInfo>>(&master, "/v2/deployments?extensions=true").await;
    assert_read_whole::<QueueList>(&master, "/v2/queue?extensions=true&embed=lastUnusedOffers").await;
    assert_read_whole::<AgentList>(&master, "/v2/agents?embed=tasks").await;
    assert_read_whole::<ClusterStatus>(&master, "/v1/status").await;
    assert_read_whole::<AppStatus>(&master, "/v1/status/shop/web").await;
    assert_read_whole::<Vec<JobInfo>>(&master, "/v1/jobs?embed=activeRuns,history").await;
    assert_read_whole::<ErrorBody>(&master, "/v1/jobs/report/runs/none").await;
}

#[test]
fn answers_of_other_releases_may_lack_keys_and_have_unknown_ones() {
    let answer = json!({"apps": 2, "later": [1], "problems": [{"severity": "fatal", "name": "/web"}]});
    let status: ClusterStatus = serde_json::from_value(answer).unwrap();
    assert_eq!((status.apps, status.tasks.total, &*status.problems[0].severity), (2, 0, "fatal"));
    let error: ErrorBody = serde_json::from_value(json!({"message": "no", "details": {"a": 1}})).unwrap();
    assert_eq!(error.message, "no");
}
