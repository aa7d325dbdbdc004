//! Tests of what clients get with access tokens of different roles and groups, and of policies and secrets.

use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use base::ids::{AppId, KeyId};
use diagnosis::waits::QueueReports;
use http_body_util::BodyExt;
use master::context::caller::CertifiedKey;
use planner::placement::{
    AgentLack, PlacementReason, PortLack, QueueReport, RejectCounts, RunReasons, UnfitAgent,
};
use serde_json::{Value, json};
use spec::app::HIDDEN_VALUE;
use spec::wire::{MachineConditions, TaskState};
use state::agent_condition::{AgentCondition, TaskHolder};
use state::feasibility::Reason;
use state::{AccessCommand, Command, MasterInfo, Outcome};
use tokio::time::{Duration, sleep};
use tower::ServiceExt;

use super::events::Events;
use super::memory::freed_with;
use super::{TestMaster, TestResponse, follows, leads, others_wait, soon};
use crate::handlers::logs;
use crate::limits::DEPLOYMENT_STEPS_MAX;
use crate::transport::client_proof::ClientProof;
use crate::transport::server::ClientConnection;

/// A value that no client may see.
const CANARY: &str = "canary-5e1f";
/// An address with such values.
const ADDRESS: &str = "http://ann:canary-5e1f@files.example/a?sig=canary-5e1f";

/// Returns a request over a connection that proves nothing. `authorization` is left out if it is empty.
pub(super) fn request(authorization: &str, (method, path): (&str, &str), body: &Value) -> Request<Body> {
    let mut client = ClientConnection::local();
    client.proof = ClientProof::Plain;
    let request = Request::builder().method(method).uri(path).header("host", "127.0.0.1:8080");
    let mut request = request.body(Body::from(body.to_string())).unwrap();
    if !authorization.is_empty() {
        request.headers_mut().insert("authorization", authorization.parse().unwrap());
    }
    request.extensions_mut().insert(client);
    request
}

/// Sends such a request.
pub(super) async fn send(
    master: &TestMaster,
    authorization: &str,
    address: (&str, &str),
    body: &Value,
) -> TestResponse {
    master.send(request(authorization, address, body)).await
}

/// Creates a token and returns what a client sends.
pub(super) async fn token(master: &TestMaster, query: &str) -> String {
    let created = master.post(&format!("/v1/tokens?{query}"), json!(null)).await.expect(201);
    format!("Bearer {}", created["token"].as_str().unwrap())
}

/// Starts a master that requires tokens, with the apps `/shop/web` and `/concealed`.
async fn master_with_tokens() -> TestMaster {
    let mut master = TestMaster::new(1).await;
    for app in ["/shop/web", "/concealed"] {
        master.app(app, json!({"env": {"KEY": CANARY}, "fetch": [{"uri": ADDRESS}]})).await;
        master.task(app, 1, TaskState::Running).await;
    }
    token(&master, "role=admin&name=eve").await;
    assert_eq!(master.put("/v1/tokens-required", json!(null)).await.status, 204);
    master
}

#[tokio::test]
async fn tokens_are_required_once_an_administrator_has_one() {
    let master = TestMaster::new(0).await;
    let apps = ("GET", "/v2/apps");
    send(&master, "", apps, &Value::Null).await.expect(200);
    let refused = master.put("/v1/tokens-required", json!(null)).await.expect(409);
    assert!(refused["message"].as_str().unwrap().contains("clusterctl tokens create admin"), "{refused}");

    let eve = token(&master, "role=admin&name=eve").await;
    assert_eq!(master.put("/v1/tokens-required", json!(null)).await.status, 204);
    let refused = send(&master, "", apps, &Value::Null).await;
    refused.expect(401);
    assert!(refused.text.contains("clusterctl login"), "{}", refused.text);
    assert!(refused.text.contains("clusterctl env"), "{}", refused.text);
    assert_eq!(refused.header("www-authenticate"), "Basic realm=\"Gantry\"");
    assert_eq!(send(&master, "", ("GET", "/ping"), &Value::Null).await.status, 200);
    send(&master, &eve, apps, &Value::Null).await.expect(200);

    let listed = master.get("/v1/tokens").await;
    assert_eq!(listed.expect(200)["tokens"][0]["name"], "eve");
    assert!(!listed.text.contains(&eve["Bearer ".len()..]), "the token is shown once");
    assert_eq!(master.delete("/v1/tokens/eve").await.status, 204);
    send(&master, &eve, apps, &Value::Null).await.expect(401);
    master.delete("/v1/tokens/eve").await.expect(404);
    for query in ["", "role=root", "role=operate&group=/shop", "role=view&name=a%20b", "role=view&seconds=0"]
    {
        master.post(&format!("/v1/tokens?{query}"), json!(null)).await.expect(422);
    }
}

/// Sends a request of a browser, which has `cookie`.
async fn browse(
    master: &TestMaster,
    cookie: &str,
    address: (&str, &str),
    accept: &str,
    form: &str,
) -> TestResponse {
    let mut request = request("", address, &Value::Null).map(|_| Body::from(form.to_owned()));
    let cookies = format!("theme=gr\u{fc}n; {cookie}");
    for (name, value) in [("accept", accept), ("accept-language", "en"), ("cookie", &cookies)] {
        request.headers_mut().insert(name, value.parse().unwrap());
    }
    master.send(request).await
}

/// A browser opens a dialog whenever it is asked for a password, also for the script of a page.
#[tokio::test]
async fn browsers_get_the_page_for_signing_in_and_other_clients_are_asked_for_a_password() {
    let master = master_with_tokens().await;
    let program = send(&master, "", ("GET", "/v2/apps"), &Value::Null).await;
    assert_eq!(
        (program.status.as_u16(), program.header("www-authenticate")),
        (401, "Basic realm=\"Gantry\"")
    );
    for (accept, is_page) in [("*/*", false), ("text/html,*/*;q=0.8", true)] {
        let refused = browse(&master, "", ("GET", "/ui/apps?q=a"), accept, "").await;
        assert_eq!(
            (refused.status.as_u16(), refused.header("www-authenticate")),
            (401, "Bearer realm=\"Gantry\"")
        );
        assert_eq!(
            refused.text.contains("name=\"next\" value=\"/ui/apps?q=a\""),
            is_page,
            "{}",
            refused.text
        );
        assert!(
            !refused.text.contains("concealed")
                && refused.header("content-security-policy").contains("'none'")
        );
    }
    assert_eq!(browse(&master, "", ("GET", &ui::asset_url("ui.css")), "*/*", "").await.status, 200);
}

#[tokio::test]
async fn a_browser_has_the_rights_of_the_token_that_it_signs_in_with() {
    let master = master_with_tokens().await;
    let ann = token(&master, "role=view&name=ann").await.replace("Bearer ", "");
    let sign_in = async |form: String| browse(&master, "", ("POST", "/ui/sign-in"), "text/html", &form).await;
    for wrong in
        [String::new(), "token=guess".to_owned(), format!("token={}", identity::AccessToken::generate())]
    {
        let refused = sign_in(wrong).await;
        assert_eq!((refused.status.as_u16(), refused.header("set-cookie")), (403, ""));
    }
    let cookie = format!("gantry_token_8080={ann}");
    for (next, location) in [
        ("/ui/map%3Fby%3Drack", "/ui/map?by=rack"),
        ("//a.example", "/ui"),
        ("/%5Ca.example", "/ui"),
        ("/%09/a.example", "/ui"),
        ("http://a.example", "/ui"),
    ] {
        let accepted = sign_in(format!("next={next}&token=+{ann}")).await;
        assert_eq!((accepted.status.as_u16(), accepted.header("location")), (303, location));
        assert_eq!(accepted.header("set-cookie"), format!("{cookie}; Path=/; HttpOnly; SameSite=Lax"));
    }
    let call = async |cookie: &str, address| browse(&master, cookie, address, "*/*", "").await;
    assert_eq!(call(&cookie, ("GET", "/v1/whoami")).await.expect(200)["name"], "ann");
    call(&cookie, ("DELETE", "/v2/apps/shop/web")).await.expect(403);
    call(&cookie.replace("8080", "8081"), ("GET", "/v1/whoami")).await.expect(401);
    assert_eq!(master.delete("/v1/tokens/ann").await.status, 204);
    call(&cookie, ("GET", "/v1/whoami")).await.expect(401);
    let signed_out = call(&cookie, ("POST", "/ui/sign-out")).await;
    assert!(signed_out.header("set-cookie").starts_with("gantry_token_8080=; Max-Age=0;"));
}

#[tokio::test]
async fn a_request_that_waits_for_a_leader_has_the_rights_of_when_it_is_answered() {
    let master = TestMaster::new(0).await;
    token(&master, "role=admin&name=eve").await;
    master.cluster.set_leadership(follows(1, None));
    let nothing = Value::Null;
    let mut waiting = std::pin::pin!(send(&master, "", ("GET", "/v2/apps"), &nothing));
    tokio::select! {
        biased;
        _ = &mut waiting => panic!("there is no leader"),
        () = std::future::ready(()) => {}
    }
    let required = Command::Access(AccessCommand::RequireTokens { required: true });
    assert_eq!(master.propose(required).await, Outcome::Done);
    master.cluster.set_leadership(leads(2, "127.0.0.1:8080"));
    waiting.await.expect(503);
    send(&master, "", ("GET", "/v2/apps"), &nothing).await.expect(401);
}

#[tokio::test]
async fn a_token_shows_only_its_group_and_for_the_role_view_no_values() {
    let master = master_with_tokens().await;
    let view = token(&master, "role=view&group=/shop").await;
    let deploy = token(&master, "role=deploy&group=/shop").await;
    let artifacts = json!([{"uri": ADDRESS}]);
    let run = json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": "date", "artifacts": artifacts});
    let roles = json!([{"name": "worker", "artifacts": artifacts}]);
    let job = json!({"id": "shop.report", "run": run, "roles": roles});
    send(&master, &deploy, ("POST", "/v1/jobs"), &job).await.expect(201);
    let version = master.get("/v2/apps/shop/web").await.expect(200)["app"]["version"].clone();
    let version = format!("/v2/apps/shop/web/versions/{}", version.as_str().unwrap());
    for (path, has_values) in [
        ("/v2/apps", true),
        ("/v2/apps/shop/web", true),
        (&*version, true),
        ("/v2/groups", true),
        ("/v2/groups/shop/apps", true),
        ("/v2/groups/versions", false),
        ("/v2/tasks", false),
        ("/v2/deployments", false),
        ("/v2/queue", false),
        ("/v2/agents", false),
        ("/v1/status", false),
        ("/v1/jobs?extensions=true", true),
        ("/v1/secrets", false),
    ] {
        for (token, sees_values) in [(&view, false), (&deploy, has_values)] {
            let shown = send(&master, token, ("GET", path), &Value::Null).await;
            if path == "/v1/secrets" && token == &view {
                shown.expect(403);
                continue;
            }
            shown.expect(200);
            assert!(!shown.text.contains("concealed"), "{path}: {}", shown.text);
            assert_eq!(shown.text.contains(CANARY), sees_values, "{path}: {}", shown.text);
        }
    }
    for path in
        ["/v2/apps/concealed", "/v2/apps/concealed/tasks", "/v1/status/concealed", "/metrics", "/v1/audit"]
    {
        let refused = send(&master, &deploy, ("GET", path), &Value::Null).await.expect(403);
        assert!(refused["message"].as_str().unwrap().contains("(eve)"), "{path}: {refused}");
    }
    assert_eq!(send(&master, &view, ("GET", "/v1/whoami"), &Value::Null).await.expect(200)["group"], "/shop");
}

/// The leader searches for room among the tasks of all groups.
#[tokio::test]
async fn reasons_why_tasks_wait_name_no_app_and_no_run_of_another_group() {
    let mut master = TestMaster::new(1).await;
    let door = |id: &str| {
        let ports = json!([{"port": 31_000}]);
        json!({"id": id, "cmd": "sleep 1000", "requirePorts": true, "portDefinitions": ports})
    };
    master.app("/concealed", door("/concealed")).await;
    master.task("/concealed", 1, TaskState::Running).await;
    let deploy = token(&master, "role=deploy&group=/shop").await;
    let plan = master.post("/v1/plan", door("/shop/web")).await.expect(200);
    let no_room = plan["apps"][0]["noRoom"].as_str().unwrap();
    assert!(no_room.contains("port 31000 is taken by a task of /concealed"), "{no_room}");
    let shown = send(&master, &deploy, ("POST", "/v1/plan"), &door("/shop/web")).await.expect(200);
    assert_eq!(shown["apps"][0]["noRoom"], no_room.replace("/concealed", "another group"));

    master.app("/shop/web", door("/shop/web")).await;
    let mut rejects = RejectCounts { processed: 1, ..RejectCounts::default() };
    rejects.declined[Reason::InsufficientPorts as usize] = 1;
    let holder = TaskHolder::of(AppId::parse("/concealed").unwrap());
    let unfit = UnfitAgent {
        agent: master.agent(1),
        reasons: vec![Reason::InsufficientPorts],
        lacks_runtime: false,
        detail: PlacementReason::Lacks([AgentLack::Ports(vec![PortLack::Taken(31000, holder)])].into()),
    };
    let report = QueueReport { last_agents: rejects, sample: vec![unfit], ..QueueReport::default() };
    let web: AppId = "/shop/web".parse().unwrap();
    let reports: QueueReports = [(web, Arc::new(report))].into_iter().collect();
    master.cluster.queue_reports.store(Arc::new(reports));

    let run = json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": "date"});
    master.post("/v1/jobs", json!({"id": "shop.report", "run": run})).await.expect(201);
    master.post("/v1/jobs/shop.report/runs", json!(null)).await.expect(201);
    let run = master.cluster.state().runs.keys().next().unwrap().clone();
    let holder: base::ids::RunId = "concealed.train/1".parse().unwrap();
    let closed = AgentLack::Held(TaskHolder::of(holder));
    let reason = Arc::new(PlacementReason::Lacks([closed].into()));
    let waiting: RunReasons = [(run, reason)].into_iter().collect();
    master.cluster.waiting_runs.store(Arc::new(waiting));

    for path in [
        "/v2/queue?extensions=true",
        "/v2/queue?embed=lastUnusedOffers&embed=lastUnusedOffers.detail",
        "/v1/queue?extensions=true",
        "/v1/status/shop/web",
        "/ui/queue",
        "/ui/measured/queue",
    ] {
        assert!(master.get(path).await.text.contains("a task of "), "{path} has no reason");
        let shown = send(&master, &deploy, ("GET", path), &Value::Null).await;
        assert_eq!(shown.status, 200, "{path}: {}", shown.text);
        assert!(shown.text.contains("a task of another group"), "{path}: {}", shown.text);
        assert!(!shown.text.contains("concealed"), "{path}: {}", shown.text);
    }
}

/// Agents say what fills a disk, which image they cannot pull and which program they cannot start.
#[tokio::test]
async fn reports_of_machines_are_only_for_clients_that_see_all_groups() {
    let mut master = TestMaster::new(1).await;
    master.post("/v2/apps", json!({"id": "/shop/web", "cmd": "sleep 1000"})).await.expect(201);
    master.task("/shop/web", 1, TaskState::Staging).await;
    let view = token(&master, "role=view&group=/shop").await;
    let deploy = token(&master, "role=deploy&group=/shop").await;
    let report = |text: &str| Some(format!("{text}; /concealed takes 900 MiB of it"));
    let machine = MachineConditions {
        busy_ports: Vec::new(),
        docker: report("docker"),
        disk: report("disk"),
        memory: report("memory"),
        dns: report("dns"),
        firewall: None,
        limits: report("limits"),
        is_disk_silent: false,
        is_disk_dead: false,
        processes: report("processes"),
        logs: None,
        network: None,
    };
    let (agent, condition) = (master.agent(1), AgentCondition { machine, ..AgentCondition::default() });
    master.cluster.set_agent_conditions([(agent.clone(), condition.into())].into());
    for path in [
        "/v2/agents",
        &*format!("/v2/agents/{agent}"),
        "/v1/status",
        "/v1/status/shop/web",
        "/v2/tasks?extensions=true",
        "/v2/deployments?extensions=true",
        "/ui/agents",
        &*format!("/ui/agent/{agent}"),
    ] {
        assert!(master.get(path).await.text.contains("concealed"), "{path} has no report");
        let shown = send(&master, &view, ("GET", path), &Value::Null).await;
        assert_eq!(shown.status, 200, "{path}: {}", shown.text);
        assert!(shown.text.contains("a disk is nearly full or slow"), "{path}: {}", shown.text);
        assert!(!shown.text.contains("concealed"), "{path}: {}", shown.text);
    }
    let new = json!({"id": "/shop/new", "cmd": "sleep 1000"});
    let all = master.post("/v1/plan", new.clone()).await.expect(200)["apps"][0]["noRoom"].clone();
    assert!(all.as_str().unwrap().contains("/concealed takes 900 MiB"), "{all}");
    let shown = send(&master, &deploy, ("POST", "/v1/plan"), &new).await.expect(200);
    let shown = shown["apps"][0]["noRoom"].as_str().unwrap();
    assert!(shown.contains("it reports a problem of its machine") && !shown.contains("concealed"), "{shown}");
}

/// The client names the agent, so the state need not know the task.
#[tokio::test]
async fn an_agent_is_not_asked_for_the_log_of_another_group() {
    let mut master = TestMaster::new(1).await;
    master.app("/concealed", json!({})).await;
    let task = master.task("/concealed", 1, TaskState::Running).await.to_string();
    let (api, request) =
        master.without_route_rules("GET", &format!("/v1/logs/{task}?agent={}", master.agent(1)));
    let refused = logs::stream(&api, &request, &task).await.expect_err("it is of another group");
    assert_eq!(refused.into_response().status(), 404);
    assert!(master.streams.try_recv().is_err(), "the agent is not asked");
}

#[tokio::test]
async fn pages_show_only_the_group_of_the_token_and_why_a_change_is_refused() {
    let master = master_with_tokens().await;
    assert_eq!(send(&master, "", ("GET", "/ui"), &Value::Null).await.status, 401);
    let concealed_task = master.get("/v2/apps/concealed/tasks").await.expect(200)["tasks"][0]["id"].clone();
    let streams = ["usage", "log-stream"].map(|kind| {
        format!("/ui/{kind}?task={}&agent={}", concealed_task.as_str().unwrap(), master.agent(1))
    });
    for (role, sees_values) in [("view", false), ("deploy", true)] {
        let token = token(&master, &format!("role={role}&group=/shop&name={role}")).await;
        let get = async |path: &str| send(&master, &token, ("GET", path), &Value::Null).await;
        let pages = ["/ui", "/ui/apps", "/ui/jobs", "/ui/queue", "/ui/agents", "/ui/map", "/ui/events"];
        for path in pages.into_iter().chain([
            "/ui/machines",
            "/ui/measured",
            "/ui/measured/queue",
            "/ui/secrets",
            "/ui/quotas",
            "/ui/accounting",
            "/ui/network",
        ]) {
            let page = get(path).await;
            assert_eq!(page.status, 200, "{path}");
            assert!(!page.text.contains("concealed"), "{path}: {}", page.text);
        }
        let app = get("/ui/app/shop/web?tab=definition").await.text;
        assert_eq!(app.contains(CANARY), sees_values, "{app}");
        assert_eq!(app.contains("this needs the role deploy"), !sees_values, "{app}");
        assert_eq!(get("/ui/app/concealed").await.status, 404);
        let tasks = get("/v2/apps/shop/web/tasks").await.expect(200);
        let task = get(&format!("/ui/task/{}", tasks["tasks"][0]["id"].as_str().unwrap())).await.text;
        assert_eq!(task.contains("data-exec"), sees_values, "{task}");
        assert_eq!(task.contains("Run a command (your access token"), !sees_values, "{task}");
        for stream in &streams {
            assert_eq!(get(stream).await.status, 404, "{stream}");
        }
    }
}

#[tokio::test]
async fn streams_end_when_the_token_of_their_client_is_revoked() {
    let mut master = master_with_tokens().await;
    let ann = token(&master, "role=view&name=ann").await;
    let task = master.get("/v2/apps/shop/web/tasks").await.expect(200)["tasks"][0]["id"].clone();
    let log = format!("/v1/logs/{}?follow=true", task.as_str().unwrap());
    let mut streams = Vec::new();
    for path in ["/v2/events", "/ui/changes", &log] {
        let mut request = request(&ann, ("GET", path), &Value::Null);
        request.headers_mut().insert("accept", "text/event-stream".parse().unwrap());
        let opening = tokio::spawn(master.routes.clone().oneshot(request));
        // The agent of the task goes on to send.
        let parts = if path == log { Some(master.next_log().await.2) } else { None };
        let response = soon(opening).await.unwrap().unwrap();
        assert_eq!(response.status(), 200, "{path}");
        streams.push((response.into_body(), parts));
    }
    assert_eq!(master.delete("/v1/tokens/ann").await.status, 204);
    for (stream, parts) in streams {
        assert_eq!(soon(stream.collect()).await.is_err(), parts.is_some(), "only a log is cut short");
    }
}

#[tokio::test]
async fn streams_of_clients_without_a_token_end_when_tokens_are_required() {
    let master = TestMaster::new(0).await;
    token(&master, "role=admin&name=eve").await;
    let mut request = request("", ("GET", "/v2/events"), &Value::Null);
    request.headers_mut().insert("accept", "text/event-stream".parse().unwrap());
    let response = soon(master.routes.clone().oneshot(request)).await.unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(master.put("/v1/tokens-required", json!(null)).await.status, 204);
    soon(response.into_body().collect()).await.unwrap();
}

#[tokio::test]
async fn a_change_is_refused_if_its_token_is_revoked_before_its_body_arrives() {
    let master = master_with_tokens().await;
    let ann = token(&master, "role=admin&name=ann").await;
    let (is_awaited, awaited) = tokio::sync::oneshot::channel();
    let (may_arrive, arrival) = tokio::sync::oneshot::channel();
    let body = Body::from_stream(futures_util::stream::once(async {
        is_awaited.send(()).unwrap();
        arrival.await.map(|()| json!({"id": "/late", "cmd": "true"}).to_string())
    }));
    let mut request = request(&ann, ("POST", "/v2/apps"), &Value::Null).map(|_| body);
    request.headers_mut().insert("content-type", "application/json".parse().unwrap());
    let answering = tokio::spawn(master.routes.clone().oneshot(request));
    soon(awaited).await.unwrap();
    assert_eq!(master.delete("/v1/tokens/ann").await.status, 204);
    may_arrive.send(()).unwrap();
    assert_eq!(soon(answering).await.unwrap().unwrap().status(), 503);
    assert_eq!(master.get("/v2/apps/late").await.status, 404);
}

#[tokio::test]
async fn streams_of_a_master_end_when_it_is_removed() {
    let master = master_with_tokens().await;
    let info =
        MasterInfo { version: MasterInfo::own_version(), ..state::testing::master_fixture::info("m2") };
    let added = master.propose(Command::AddMaster { info, ticket: uuid::Uuid::from_u128(1) }).await;
    let Outcome::MasterAdded { id } = added else { panic!("{added:?}") };
    let mut request = request("", ("GET", "/v2/events"), &Value::Null);
    request.headers_mut().insert("accept", "text/event-stream".parse().unwrap());
    let certified = CertifiedKey { key: KeyId([1; 16]), authority: KeyId([2; 16]) };
    request.extensions_mut().get_mut::<ClientConnection>().unwrap().proof =
        ClientProof::Master(id, certified);
    let response = soon(master.routes.clone().oneshot(request)).await.unwrap();
    assert_eq!(response.status(), 200);
    master.propose(Command::RemoveMaster { id }).await;
    soon(response.into_body().collect()).await.unwrap();
}

#[tokio::test]
async fn streams_announce_who_posted_the_apps_that_their_token_shows() {
    let master = master_with_tokens().await;
    let mut streams = Vec::new();
    for (query, apps, value) in [
        ("role=view", &["/concealed", "/shop/web"][..], HIDDEN_VALUE),
        ("role=view&group=/shop", &["/shop/web"][..], HIDDEN_VALUE),
        ("role=deploy&group=/shop", &["/shop/web"][..], CANARY),
    ] {
        let token = token(&master, query).await;
        let mut request = request(&token, ("GET", "/v2/events?event_type=api_post_event"), &Value::Null);
        request.headers_mut().insert("accept", "text/event-stream".parse().unwrap());
        let response = soon(master.routes.clone().oneshot(request)).await.unwrap();
        assert_eq!(response.status(), 200, "{query}");
        streams.push((Events::of(response), query, apps, value));
    }
    for app in ["/concealed", "/shop/web"] {
        master
            .put(&format!("/v2/apps{app}?force=true"), json!({"labels": {"changed": "yes"}}))
            .await
            .expect(200);
    }
    for (mut events, query, apps, value) in streams {
        for app in apps {
            let definition = &events.next().await.1["appDefinition"];
            assert_eq!(
                (&definition["id"], &definition["env"]["KEY"]),
                (&json!(app), &json!(value)),
                "{query}"
            );
        }
    }
}

/// Number of event streams of each client that does not read, and bytes that a master may hold for each.
const UNREAD_STREAMS: isize = 10;
const UNREAD_STREAM_BYTES_MAX: isize = 200_000;

#[tokio::test]
async fn event_streams_that_are_not_read_hold_little_memory() {
    let master = master_with_tokens().await;
    let labels = json!({"large": "x".repeat(900_000)});
    master.app("/shop/large", json!({"instances": 0, "labels": labels})).await;
    for query in ["role=admin", "role=view", "role=deploy&group=/shop"] {
        let (token, mut streams) = (token(&master, query).await, Vec::new());
        for _ in 0..UNREAD_STREAMS {
            // Without the short events, of which a connection takes some.
            let mut request = request(&token, ("GET", "/v2/events?event_type=deployment_info"), &Value::Null);
            request.headers_mut().insert("accept", "text/event-stream".parse().unwrap());
            let response = soon(master.routes.clone().oneshot(request)).await.unwrap();
            assert_eq!(response.status(), 200, "{query}");
            streams.push(response);
        }
        let change = json!({"cmd": format!("echo '{query}'")});
        master.put("/v2/apps/shop/large?force=true", change).await.expect(200);
        others_wait().await;
        let held = freed_with(streams).await;
        assert!(held < UNREAD_STREAMS * UNREAD_STREAM_BYTES_MAX, "{query}: {held} bytes");
    }
}

#[tokio::test]
async fn a_token_changes_only_its_group() {
    let master = master_with_tokens().await;
    let deploy = token(&master, "role=deploy&group=/shop&name=ann").await;
    let app = |id: &str| json!({"id": id, "cmd": "sleep 2000"});
    master.post("/v1/ca", json!(null)).await.expect(200);
    let before = master.get("/v2/apps").await.text;
    let concealed_task = master.get("/v2/apps/concealed/tasks").await.expect(200)["tasks"][0]["id"].clone();
    for (method, path, body) in [
        ("POST", "/v2/apps", app("/shopping/new")),
        ("PUT", "/v2/apps", json!([app("/shop/web"), app("/concealed")])),
        ("PUT", "/v2/apps/concealed", app("/concealed")),
        ("DELETE", "/v2/apps/concealed", json!(null)),
        ("PUT", "/v2/groups", json!({"apps": []})),
        (
            "PUT",
            "/v2/groups",
            json!({"id": "/", "groups": [{"id": "shop", "apps": [app("web"), app("new")]}]}),
        ),
        ("DELETE", "/v2/groups/concealed", json!(null)),
        ("DELETE", "/v2/leader", json!(null)),
        ("POST", "/v1/jobs", json!({"id": "other", "run": {"cpus": 1, "mem": 32, "disk": 0, "cmd": "date"}})),
        ("PUT", "/v1/secrets/KEY", json!(null)),
        ("POST", "/v1/secrets/KEY?dryRun=true", json!(null)),
        ("POST", "/v1/releases/concealed", json!(null)),
        ("POST", "/v1/plan/rollback/concealed", json!(null)),
        ("PUT", "/v1/release", json!({"apps": [{"id": "/other/x", "cmd": "true"}]})),
        ("PATCH", "/v1/variables/other", json!({"set": {"A": "1"}})),
        ("PUT", "/v1/protection/other", json!(null)),
        ("DELETE", "/v1/protection/other", json!(null)),
        ("PUT", "/v1/expiries/other?expires=1", json!(null)),
        ("PUT", "/v1/tokens-required", json!(null)),
    ] {
        send(&master, &deploy, (method, path), &body).await.expect(403);
        assert_eq!(master.get("/v2/apps").await.text, before, "{method} {path}");
    }
    // A task that the token does not show does not exist for it.
    let kill = json!({"ids": [concealed_task]});
    send(&master, &deploy, ("POST", "/v2/tasks/delete"), &kill).await;
    assert_eq!(master.get("/v2/apps").await.text, before);

    send(&master, &deploy, ("PUT", "/v2/apps/shop/web"), &app("/shop/web")).await.expect(200);
    master.settle().await;
    send(&master, &deploy, ("POST", "/v2/apps"), &app("/shop/eu/new")).await.expect(201);
}

#[tokio::test]
async fn the_audit_log_has_changes_and_refusals_without_values() {
    let master = master_with_tokens().await;
    let ann = token(&master, "role=deploy&group=/shop&name=ann").await;
    let app = json!({"id": "/shop/new", "cmd": "sleep 1", "env": {"KEY": CANARY}});
    send(&master, &ann, ("POST", "/v2/apps?force=true"), &app).await.expect(201);
    send(&master, &ann, ("GET", "/v2/apps/concealed"), &Value::Null).await.expect(403);
    send(&master, "", ("GET", "/ui"), &Value::Null).await.expect(401);
    send(&master, "", ("GET", "/v2/tasks"), &Value::Null).await.expect(401);
    // Refusals are recorded together, after a while.
    let refusals_are_recorded = async {
        loop {
            let log = master.get("/v1/audit").await;
            if log.text.contains("/v2/tasks") {
                return log;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    let log = soon(refusals_are_recorded).await;
    assert!(!log.text.contains(CANARY), "{}", log.text);
    let entries = log.expect(200)["entries"].as_array().unwrap().clone();
    let find = |request: &str| entries.iter().find(|entry| entry["request"] == request).unwrap();
    let created = find("POST /v2/apps");
    assert!(entries.iter().any(|entry| {
        (&entry["by"], &entry["subjects"]) == (&json!("ann"), &json!(["/shop/new"]))
            && entry["refusal"].is_null()
    }));
    assert_eq!(created["address"], "127.0.0.1");
    assert!(find("GET /v2/apps/concealed")["refusal"].as_str().unwrap().contains("'ann'"));
    assert_eq!(find("GET /v2/tasks")["by"], "unknown");
    assert_eq!(entries.iter().filter(|entry| entry["request"] == "GET /ui").count(), 1);
    let last = log.json()["lastNumber"].clone();
    let newer = master.get(&format!("/v1/audit?after={last}")).await.expect(200);
    assert_eq!(newer["entries"], json!([]));
    master.get("/v1/audit?after=x").await.expect(422);
}

#[tokio::test]
async fn a_policy_refuses_an_app_with_the_command_that_allows_it() {
    let master = TestMaster::new(1).await;
    let patch = async |path: &str, change: Value| master.call("PATCH", path, change.to_string()).await.status;
    let app = json!({"id": "/shop/db", "container": {
        "type": "DOCKER", "docker": {"image": "db"},
        "volumes": [{"containerPath": "/data", "hostPath": "/srv/db", "mode": "RW"}],
    }});
    assert_eq!(patch("/v1/policies?strict=true", json!({})).await, 204);
    let refused = master.post("/v2/apps", app.clone()).await;
    refused.expect(422);
    assert!(refused.text.contains("clusterctl policies set /shop --host-path '/srv/db'"), "{}", refused.text);
    let joining = json!({"id": "/shop/spy", "ipAddress": {"networkName": "container:db"},
        "container": {"type": "DOCKER", "docker": {"image": "spy", "network": "USER"}}});
    let refused = master.post("/v2/apps", joining).await;
    refused.expect(422);
    assert!(refused.text.contains("clusterctl policies set /shop --host-namespaces yes"), "{}", refused.text);

    assert_eq!(patch("/v1/policies/shop", json!({"hostPaths": ["/srv"], "maxTasks": 1})).await, 204);
    master.post("/v2/apps", app).await.expect(201);
    master.settle().await;
    let refused = master.put("/v2/apps/shop/db", json!({"instances": 2})).await;
    refused.expect(422);
    assert!(refused.text.contains("clusterctl policies set /shop"), "{}", refused.text);
    let shown = master.get("/v1/policies/shop/eu").await.expect(200);
    assert_eq!(
        (&shown["effective"]["allowRoot"], &shown["effective"]["hostPaths"]),
        (&json!(false), &json!(["/srv"]))
    );
    let (first, second) = tokio::join!(
        patch("/v1/policies/shop", json!({"images": {"add": ["a"]}})),
        patch("/v1/policies/shop", json!({"images": {"add": ["b"]}})),
    );
    assert!(first == 204 && second == 204, "{first} {second}");
    let shown = master.get("/v1/policies/shop").await.expect(200);
    let images = shown["policies"]["/shop"]["images"].as_array().unwrap();
    assert!(images.contains(&json!("a")) && images.contains(&json!("b")), "a change is lost: {images:?}");
    let (removed, changed) = tokio::join!(
        master.delete("/v1/policies/shop"),
        patch("/v1/policies/shop", json!({"allowRoot": true})),
    );
    assert!(removed.status == 204 && changed == 204, "{} {changed}", removed.status);
    let shown = master.get("/v1/policies/shop").await.expect(200);
    assert!(shown["policies"]["/shop"]["maxTasks"].is_null(), "the removal is lost: {shown}");
    assert_eq!(patch("/v1/policies/shop", json!({"maxTasks": 1})).await, 204);
    assert_eq!(master.delete("/v1/policies/shop").await.status, 204);
    master.delete("/v1/policies/shop").await.expect(404);
    assert_eq!(patch("/v1/policies/shop", json!({"allowAll": true})).await, 422);
}

#[tokio::test]
async fn a_run_beyond_the_limits_of_its_group_is_refused_with_the_ways_out() {
    let master = TestMaster::new(1).await;
    let run = json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": "date"});
    master.post("/v1/jobs", json!({"id": "shop.report", "run": run})).await.expect(201);
    let limit = json!({"maxTasks": 1}).to_string();
    assert_eq!(master.call("PATCH", "/v1/policies/shop", limit).await.status, 204);
    let start = async || master.post("/v1/jobs/shop.report/runs", json!(null)).await;
    start().await.expect(201);
    let refused = start().await.expect(422);
    let message = refused["message"].as_str().unwrap();
    for part in ["2 tasks, and the limit is 1", "clusterctl policies set /shop", "when others have ended"] {
        assert!(message.contains(part), "{message}");
    }
}

#[tokio::test]
async fn a_secret_is_stored_encrypted_and_never_shown() {
    let master = TestMaster::new(1).await;
    let refused = master.call("PUT", "/v1/secrets/shop/KEY", CANARY).await.expect(409);
    assert!(refused["message"].as_str().unwrap().contains("clusterctl ca init"), "{refused}");
    master.post("/v1/ca", json!(null)).await.expect(200);
    assert_eq!(master.call("PUT", "/v1/secrets/shop/KEY", CANARY).await.status, 204);
    let sealed = master.cluster.state().access.secrets["shop/KEY"].sealed.clone();
    assert!(!sealed.windows(CANARY.len()).any(|part| part == CANARY.as_bytes()));

    let app = |id: &str, source: &str| {
        json!({
            "id": id, "cmd": "sleep 1", "env": {"PASSWORD": {"secret": "db"}}, "secrets": {"db": {"source": source}},
        })
    };
    master.post("/v2/apps", app("/shop/web", "shop/KEY")).await.expect(201);
    for (id, source, reason) in [
        ("/shop/other", "shop/NONE", "clusterctl secrets put shop/NONE"),
        ("/db", "shop/KEY", "only for apps and jobs in the group /shop"),
    ] {
        let refused = master.post("/v2/apps", app(id, source)).await;
        refused.expect(422);
        assert!(refused.text.contains(reason), "{}", refused.text);
    }
    token(&master, "role=admin&name=eve").await;
    let other = token(&master, "role=deploy&group=/db&name=dan").await;
    let refused = send(&master, &other, ("POST", "/v2/apps"), &app("/db/main", "shop/KEY")).await;
    refused.expect(422);
    assert!(refused.text.contains("only for apps and jobs in the group /shop"), "{}", refused.text);
    for path in ["/v1/secrets", "/v2/apps", "/v2/groups", "/v1/audit", "/v2/deployments"] {
        let shown = master.get(path).await;
        shown.expect(200);
        assert!(!shown.text.contains(CANARY), "{path}: {}", shown.text);
    }
    assert_eq!(master.get("/v1/secrets").await.json()["secrets"][0]["name"], "shop/KEY");
    assert_eq!(master.delete("/v1/secrets/shop/KEY").await.status, 204);
    for (name, value) in [("shop/KEY", ""), ("a%20b", "x")] {
        master.call("PUT", &format!("/v1/secrets/{name}"), value).await.expect(422);
    }
}

#[tokio::test]
async fn a_lock_names_no_app_of_another_group() {
    let master = master_with_tokens().await;
    let ann = token(&master, "role=deploy&group=/shop&name=ann").await;
    let both = json!([{"id": "/shop/web", "cmd": "new"}, {"id": "/concealed", "cmd": "new"}]);
    let deployment = master.put("/v2/apps", both).await.expect(200)["deploymentId"].clone();
    let address = ("PUT", "/v2/apps/shop/web?extensions=true");
    let locked = send(&master, &ann, address, &json!({"cmd": "newer"})).await.expect(409);
    assert_eq!(
        locked["deployments"],
        json!([{"id": deployment, "replaceable": false, "otherApps": []}]),
        "its end would concern the other app all the same"
    );
}

/// These apps depend on each other through others, which the client does not see.
#[tokio::test]
async fn the_steps_of_a_revert_are_limited_also_for_the_token_of_a_group() {
    let master = master_with_tokens().await;
    let ann = token(&master, "role=deploy&group=/shop&name=ann").await;
    let count = DEPLOYMENT_STEPS_MAX + 2;
    let app = |id: String| json!({"id": id, "cmd": "true", "instances": 0});
    let next = |n| {
        let on = format!("/shop/a{}", n + 1);
        json!({"id": format!("/lib/b{n}"), "cmd": "true", "instances": 0, "dependencies": [on]})
    };
    let all = (0..count).flat_map(|n| [app(format!("/shop/a{n}")), next(n)]).collect::<Value>();
    master.put("/v2/apps", all).await.expect(200);
    for n in 0..count {
        let update = json!({"dependencies": [format!("/lib/b{n}")]});
        master.put(&format!("/v2/apps/shop/a{n}"), update).await.expect(200);
    }
    let free = |n| json!({"id": format!("/shop/a{n}"), "instances": 1, "dependencies": []});
    let freed = master.put("/v2/apps", (0..count).map(free).collect()).await.expect(200);
    let deployment = format!("/v2/deployments/{}", freed["deploymentId"].as_str().unwrap());
    send(&master, &ann, ("DELETE", deployment.as_str()), &Value::Null).await.expect(422);
}
