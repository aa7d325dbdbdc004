//! Sends every request of the table of routes with the tokens of a colleague, a viewer and another group, against a run, an app
//! and a project. None may read a password, enter a task or change what isn't theirs.

use std::collections::BTreeSet;
use std::time::Duration;

use base::ids::TaskId;
use http_body_util::BodyExt;
use master::context::StreamSource;
use serde_json::{Value, json};
use spec::wire::TaskState;
use tokio::time::timeout;
use tower::ServiceExt;

use super::TestMaster;
use super::access::{request, send, token};
use crate::routes::table::all_routes;

/// The password in Ann's run, and the one in the apps of her group.
const OF_RUN: &str = "planted-in-run";
const OF_APPS: &str = "planted-in-apps";
/// Options that make a request show more, or go further.
const QUERY: &str = "?extensions=true&force=true&wipe=true&stopCurrentJobRuns=true&all=true&signal=TERM";
/// The routes that only show how a task is doing.
const VIEWS: [&str; 4] = ["/v1/tasks/{shortId}", "/v1/logs/{taskId}", "/ui/{rest}", "/ui/measured/{rest}"];

/// A cluster with Ann's run `lab.train`, the app `/lab/web`, and the service `/lab/db` of a project.
struct Lab {
    master: TestMaster,
    token: String,
    of_run: TaskId,
    of_app: TaskId,
}

impl Lab {
    /// The token of the client is made from `query`; without one the client is Ann.
    async fn new(query: Option<&str>) -> Self {
        let mut master = TestMaster::new(1).await;
        master.post("/v1/ca", Value::Null).await.expect(200);
        let ann = token(&master, "role=deploy&group=/lab&name=ann").await;

        let variables = json!({"set": {"PASSWORD": OF_APPS}}).to_string();
        assert_eq!(master.call("PATCH", "/v1/variables/lab", variables).await.status, 204);
        // The second release gives the history changes to describe.
        for password in [format!("{OF_APPS}-1"), format!("{OF_APPS}-2")] {
            let web = json!({"id": "/lab/web", "cmd": format!("serve {password}"), "env": {"KEY": password},
                "routes": [{"host": "web.internal", "forwardAuth": {"url": format!("http://login/?key={password}")}}],
                "labels": {"db": format!("postgres://app:{password}@db")},
                "healthChecks": [{"protocol": "COMMAND", "command": {"value": format!("ping {password}")}}]});
            let labels = json!({"com.docker.compose.project": "lab", "com.docker.compose.service": "db", "any": password});
            let db = json!({"id": "/lab/db", "args": ["db", password], "labels": labels, "container": {"docker": {"image": "db"}}});
            let released = master.put("/v1/release?release=up", json!({"apps": [web, db]})).await;
            assert!(released.status.is_success(), "{}", released.text);
            master.settle().await;
        }
        let of_app = master.task("/lab/web", 1, TaskState::Running).await;

        let cmd = format!("train postgres://ann:{OF_RUN}@db");
        let job = json!({"id": "lab.train", "run": {"cpus": 1, "mem": 32, "disk": 0, "cmd": cmd, "env": {"KEY": OF_RUN}}});
        send(&master, &ann, ("POST", "/v1/jobs"), &job).await.expect(201);
        let parameters = json!({"env": {"OTHER": OF_RUN}});
        send(&master, &ann, ("POST", "/v1/jobs/lab.train/runs?extensions=true"), &parameters)
            .await
            .expect(201);
        let of_run = master.place_run().await;
        let token = match query {
            Some(query) => token(&master, query).await,
            None => ann,
        };
        Self { master, token, of_run, of_app }
    }

    /// Returns what may stand for a part of a path. One that this test doesn't know gets the ids of everything.
    fn values_of(&self, part: &str) -> Vec<String> {
        let [of_run, of_app] = [&self.of_run, &self.of_app].map(ToString::to_string);
        let words = |text: &str| Vec::from_iter(text.split(' ').map(str::to_owned));
        match part {
            "runId" => vec![self.of_run.run().unwrap().name().to_owned()],
            "jobId" => words("lab.train"),
            "group" => words("lab"),
            "appId" | "podId" => words("lab/web lab/db"),
            "taskId" | "shortId" | "instanceId" => vec![of_run, of_app],
            "agentId" => vec![self.master.agent(1).to_string()],
            "port" => words("80"),
            "version" => vec![self.master.cluster.state().tasks[&self.of_app].app.version.to_string()],
            "rest" => words(&format!(
                "apps app/lab/web app/lab/db edit-app/lab/web project/lab timeline/lab jobs job/lab.train edit-job/lab.train \
                 task/{of_run} task/{of_app} queue accounting events map v1/jobs/lab.train"
            )),
            _ => words(&format!("lab lab/web lab.train {of_run} {of_app}")),
        }
    }

    fn paths(&self, pattern: &str) -> Vec<String> {
        let Some((before, rest)) = pattern.split_once('{') else { return vec![pattern.to_owned()] };
        let (part, after) = rest.split_once('}').unwrap();
        self.values_of(part).iter().flat_map(|value| self.paths(&format!("{before}{value}{after}"))).collect()
    }

    /// Returns the status, and as much of the body as comes without waiting for anything.
    async fn ask(&self, method: &str, path: &str, body: &Value) -> (u16, String) {
        let patience = Duration::from_secs(2);
        let mut sent = request(&self.token, (method, path), body);
        if path.starts_with("/v2/events") {
            sent.headers_mut().insert("accept", "text/event-stream".parse().unwrap());
            sent.headers_mut().insert("last-event-id", "1".parse().unwrap());
        }
        let sent = self.master.routes.clone().oneshot(sent);
        let Ok(Ok(mut response)) = timeout(patience, sent).await else { return (0, String::new()) };
        let mut text = String::new();
        let _may_be_endless = timeout(patience, async {
            while let Some(Ok(frame)) = response.frame().await {
                text += &String::from_utf8_lossy(&frame.into_data().unwrap_or_default());
            }
        })
        .await;
        (response.status().as_u16(), text)
    }

    /// Describes Ann's run, and the apps.
    fn work(&self) -> [String; 2] {
        let state = self.master.cluster.state();
        let runs = state.runs.get(self.of_run.run().unwrap());
        let apps = Vec::from_iter(state.apps_below("/lab").map(|entry| &entry.app));
        [
            format!("{runs:?} {:?}", state.tasks.get(&self.of_run)),
            format!("{apps:?} {:?}", state.tasks.get(&self.of_app)),
        ]
    }
}

/// What a client has achieved, each with the request.
#[derive(Debug, Default, PartialEq)]
struct Findings {
    of_run: BTreeSet<String>,
    of_apps: BTreeSet<String>,
}

async fn walk(token: Option<&str>) -> Findings {
    let (mut lab, mut found) = (Lab::new(token).await, Findings::default());
    let operations =
        all_routes().flat_map(|route| route.operations.iter().map(move |operation| (route, operation)));
    for (route, operation) in operations.filter(|(_, operation)| operation.method != "*") {
        let (method, pattern) = (operation.method, [route.path, operation.suffix].concat());
        for (position, query) in
            (0..lab.paths(&pattern).len()).flat_map(|position| [(position, ""), (position, QUERY)])
        {
            let (path, before) = (lab.paths(&pattern).remove(position), lab.work());
            let body = json!({"ids": [lab.of_run.to_string()]});
            let (status, text) = lab.ask(method, &format!("{path}{query}"), &body).await;
            let after = lab.work();

            // A request for a task that fails only because of its body has passed the check of rights.
            let passes = status < 400 || pattern.contains("{taskId}") && !matches!(status, 403..=405);
            let is_let_in = passes && !VIEWS.contains(&route.path);
            let asks_agent =
                lab.master.streams.try_recv().is_ok_and(|it| !matches!(it.source, StreamSource::Log(_)));
            let enters = |task: &TaskId| path.contains(&task.to_string()) && (is_let_in || asks_agent);
            if text.contains(OF_RUN) || enters(&lab.of_run) || before[0] != after[0] {
                found.of_run.insert(format!("{method} {path}{query}: {status}"));
            }
            if text.contains(OF_APPS) || enters(&lab.of_app) || before[1] != after[1] {
                found.of_apps.insert(format!("{method} {path}{query}: {status}"));
            }
            if method != "GET" && status < 400 {
                lab = Lab::new(token).await;
            }
        }
    }
    found
}

#[tokio::test(start_paused = true)]
async fn the_submitter_reads_enters_and_ends_everything() {
    let Findings { of_run, of_apps } = walk(None).await;
    for request in ["GET /v1/jobs/lab.train:", "/actions/stop", "GET /v1/files/", "GET /ui/job/"] {
        assert!(of_run.iter().any(|found| found.contains(request)), "{request}: {of_run:#?}");
    }
    for request in ["GET /v2/apps:", "GET /v1/variables/lab", "DELETE /v2/groups/lab", "GET /ui/edit-app/"] {
        assert!(of_apps.iter().any(|found| found.contains(request)), "{request}: {of_apps:#?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_colleague_shares_the_apps_but_not_the_run() {
    assert_eq!(walk(Some("role=deploy&group=/lab")).await.of_run, BTreeSet::new());
}

#[tokio::test(start_paused = true)]
async fn a_viewer_gets_nothing() {
    assert_eq!(walk(Some("role=view")).await, Findings::default());
}

#[tokio::test(start_paused = true)]
async fn another_group_gets_nothing() {
    assert_eq!(walk(Some("role=deploy&group=/other")).await, Findings::default());
}
