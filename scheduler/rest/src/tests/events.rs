//! Tests of the event stream: the rules of clients that concern it, and its limits.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::{Request, Response};
use base::ids::GroupId;
use futures_util::StreamExt;
use serde_json::{Value, json};
use spec::wire::TaskState;
use tower::ServiceExt;
use views::request::embed::FieldSet;

use super::{TestMaster, follows, others_wait, soon};
use crate::context::event_buffer::Item;
use crate::handlers::events::PART_BYTES_MAX;
use crate::json::event::EventFormat;
use crate::limits::EVENTS_KEPT_MAX;

pub(super) async fn open(master: &TestMaster, path: &str, accept: &str) -> Response<Body> {
    let request = Request::builder().uri(path).header("accept", accept).body(Body::empty()).unwrap();
    master.routes.clone().oneshot(request).await.unwrap()
}

pub(super) async fn stream(master: &TestMaster, path: &str) -> Events {
    let response = open(master, path, "text/event-stream").await;
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["content-type"], "text/event-stream;charset=utf-8");
    assert_eq!(response.headers()["x-accel-buffering"], "no");
    Events::of(response)
}

/// An open event stream.
pub(super) struct Events {
    parts: BodyDataStream,
    /// What has been received after the last event that was read.
    rest: String,
}

impl Events {
    pub(super) fn of(response: Response<Body>) -> Self {
        Self { parts: response.into_body().into_data_stream(), rest: String::new() }
    }

    /// Receives the next part, which has whole events unless they are very long.
    async fn part(&mut self) -> Option<String> {
        let part = soon(self.parts.next()).await?.unwrap();
        Some(String::from_utf8(part.to_vec()).unwrap())
    }

    /// Reads the next event.
    pub(super) async fn frame(&mut self) -> Option<String> {
        loop {
            if let Some(end) = self.rest.find("\r\n\r\n") {
                let rest = self.rest.split_off(end + 4);
                return Some(std::mem::replace(&mut self.rest, rest));
            }
            let part = self.part().await?;
            self.rest += &part;
        }
    }

    /// Reads the next event and returns its type and its data.
    pub(super) async fn next(&mut self) -> (String, Value) {
        let frame = self.frame().await.expect("an event");
        let lines: Vec<&str> = frame.split("\r\n").collect();
        let [event, data, "", ""] = lines[..] else { panic!("a strange frame: {frame:?}") };
        let kind = event.strip_prefix("event: ").unwrap().to_owned();
        (kind, serde_json::from_str(data.strip_prefix("data: ").unwrap()).unwrap())
    }

    /// Reads events up to `last` and returns their types.
    async fn until(&mut self, last: &str) -> Vec<String> {
        let mut kinds = vec![];
        while kinds.last().is_none_or(|kind| kind != last) {
            kinds.push(self.next().await.0);
        }
        kinds
    }
}

#[tokio::test]
async fn only_the_exact_accept_opens_a_stream() {
    let master = TestMaster::new(0).await;
    for accept in ["*/*", "text/event-stream, */*", "text/event-stream;q=1", "application/json"] {
        assert_eq!(open(&master, "/v2/events", accept).await.status(), 405, "{accept}");
    }
    assert_eq!(master.get("/v2/events").await.status, 405);
}

#[tokio::test]
async fn rule_16_event_then_data_with_a_space_on_one_line() {
    let master = TestMaster::new(0).await;
    let mut events = stream(&master, "/v2/events").await;
    let frame = events.frame().await.unwrap();
    assert!(frame.starts_with("event: event_stream_attached\r\ndata: {"), "{frame:?}");
    assert!(frame.ends_with("}\r\n\r\n"), "{frame:?}");
    // A definition with line breaks is still sent on one line.
    master.app("/a", json!({"cmd": "true\nfalse\r\n"})).await;
    let posted = loop {
        let (kind, data) = events.next().await;
        if kind == "api_post_event" {
            break data;
        }
    };
    assert_eq!(posted["appDefinition"]["cmd"], "true\nfalse\r\n");
}

#[tokio::test(start_paused = true)]
async fn rule_17_an_empty_line_every_ten_seconds() {
    let master = TestMaster::new(0).await;
    let mut events = stream(&master, "/v2/events").await;
    events.next().await;
    for _ in 0..3 {
        let began = tokio::time::Instant::now();
        let part = tokio::time::timeout(Duration::from_secs(11), events.parts.next()).await;
        assert_eq!(&part.unwrap().unwrap().unwrap()[..], b"\r\n");
        assert!(began.elapsed() <= Duration::from_secs(10));
    }
}

#[tokio::test]
async fn rule_18_types_can_be_chosen_and_a_light_plan_asked_for() {
    let master = TestMaster::new(0).await;
    let path = "/v2/events?plan-format=light&event_type=group_change_success&event_type=deployment_success";
    let mut events = stream(&master, path).await;
    master.app("/a", json!({})).await;
    assert_eq!(events.next().await.0, "group_change_success");
    let (kind, data) = events.next().await;
    assert_eq!(kind, "deployment_success");
    assert_eq!(super::keys(&data["plan"]), ["id", "steps", "version"]);
}

#[tokio::test]
async fn a_plan_shows_before_and_after_unless_light() {
    let master = TestMaster::new(0).await;
    master.app("/a", json!({"cpus": 1})).await;
    let mut events = stream(&master, "/v2/events?event_type=deployment_info").await;
    master.put("/v2/apps/a", json!({"cpus": 2})).await.expect(200);
    let plan = &events.next().await.1["plan"];
    assert_eq!(super::keys(plan), ["id", "original", "steps", "target", "version"]);
    assert_eq!(
        (&plan["original"]["apps"][0]["cpus"], &plan["target"]["apps"][0]["cpus"]),
        (&json!(1), &json!(2))
    );
}

#[tokio::test]
async fn the_events_of_an_entry_come_together_unless_they_are_long() {
    let master = TestMaster::new(0).await;
    let kinds = "event_type=group_change_success&event_type=deployment_info";
    let mut short = stream(&master, &format!("/v2/events?plan-format=light&{kinds}")).await;
    let mut long = stream(&master, &format!("/v2/events?{kinds}")).await;
    master.app("/a", json!({"labels": {"long": "x".repeat(PART_BYTES_MAX)}})).await;
    let events = |part: String| part.matches("event: ").count();
    assert_eq!(short.part().await.map(events), Some(3));
    for _ in 0..3 {
        assert_eq!(long.part().await.map(events), Some(1));
    }
}

#[tokio::test]
async fn entries_that_have_waited_for_the_client_come_together() {
    let master = TestMaster::new(0).await;
    let path = "/v2/events?plan-format=light&event_type=group_change_success";
    let mut events = stream(&master, path).await;
    for n in 0..5 {
        master.app(&format!("/a{n}"), json!({})).await;
        others_wait().await;
    }
    // The first part is in the channel, and the stream holds the second one.
    for expected in [1, 1, 3] {
        assert_eq!(events.part().await.unwrap().matches("event: ").count(), expected);
    }
}

#[tokio::test]
async fn a_very_long_event_has_each_definition_in_its_place() {
    let master = TestMaster::new(0).await;
    let mut events = stream(&master, "/v2/events?event_type=deployment_info").await;
    let label = "x".repeat(100_000);
    let app = |id: &str| json!({"id": id, "cmd": "true", "instances": 0, "labels": {"long": label}});
    master.put("/v2/apps", json!([app("/a"), app("/b"), app("/c")])).await.expect(200);
    let (_, data) = events.next().await;
    assert_eq!(data["plan"]["original"]["apps"], json!([]));
    let apps = data["plan"]["target"]["apps"].as_array().unwrap();
    assert_eq!(apps.iter().map(|app| &app["id"]).collect::<Vec<_>>(), ["/a", "/b", "/c"]);
    assert!(apps.iter().all(|app| app["labels"]["long"] == label.as_str()));
}

#[tokio::test]
async fn a_stream_that_ends_within_an_event_is_cut() {
    let master = TestMaster::new(0).await;
    let mut events = stream(&master, "/v2/events?event_type=deployment_info").await;
    master.app("/a", json!({"labels": {"long": "x".repeat(300_000)}})).await;
    assert!(events.part().await.unwrap().starts_with("event: deployment_info\r\ndata: {"));
    master.cluster.set_leadership(follows(2, None));
    let last = loop {
        match soon(events.parts.next()).await {
            Some(Ok(_)) => {}
            last => break last,
        }
    };
    assert!(last.is_some_and(|last| last.is_err()), "the client cannot know that the event is incomplete");
}

#[tokio::test]
async fn streams_of_clients_that_see_the_same_share_what_they_send() {
    let master = TestMaster::new(0).await;
    let (api, _) = master.without_route_rules("GET", "/v2/events");
    master.app("/shop/web", json!({})).await;
    others_wait().await;
    let item = api.events.get(0).expect("the entry of the app");
    let Item::Entry(entry) = &*item else { panic!("{item:?}") };
    for group in [GroupId::root(), GroupId::parse("/shop").unwrap()] {
        let events = || api.events.convert(0, entry, 0, &group, EventFormat::default(), &master.cluster);
        assert!(!events().await.is_empty(), "{group}");
        assert!(Arc::ptr_eq(&events().await, &events().await), "{group}");
    }
    let app = master.cluster.state().app(&"/shop/web".parse().unwrap()).unwrap().app.clone();
    let definition = || api.events.definition(&app, FieldSet::Marathon);
    assert_eq!(definition().as_ptr(), definition().as_ptr());
}

/// The event types that marathon-python 0.13 knows; it fails on any other.
const KNOWN: [&str; 18] = [
    "api_post_event",
    "status_update_event",
    "add_health_check_event",
    "remove_health_check_event",
    "failed_health_check_event",
    "health_status_changed_event",
    "unhealthy_instance_kill_event",
    "group_change_success",
    "deployment_success",
    "deployment_failed",
    "deployment_info",
    "deployment_step_success",
    "event_stream_attached",
    "event_stream_detached",
    "app_terminated_event",
    "instance_changed_event",
    "unknown_instance_terminated_event",
    "instance_health_changed_event",
];

#[tokio::test]
async fn rule_19_every_event_is_known_typed_and_timed() {
    let mut master = TestMaster::new(1).await;
    let mut events = stream(&master, "/v2/events").await;
    let checks = json!([{"protocol": "HTTP", "portIndex": 0, "path": "/"}]);
    master.app("/a", json!({"healthChecks": checks})).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    for result in [true, false] {
        master.report_health(&task, TaskState::Running, vec![super::alive(result)]).await;
    }
    master.report(&task, TaskState::Failed).await;
    master.delete("/v2/apps/a").await.expect(200);
    master.settle().await;
    master.propose(state::Command::MarkAgentLost { id: master.agent(1) }).await;
    master.app("/end", json!({})).await;
    let mut seen = vec![];
    loop {
        let (kind, data) = events.next().await;
        assert!(KNOWN.contains(&kind.as_str()), "{kind}");
        assert_eq!(data["eventType"], kind.as_str());
        let time = data["timestamp"].as_str().unwrap();
        assert!(time.len() == 24 && time.ends_with('Z'), "{time}");
        let last = kind == "api_post_event" && data["appDefinition"]["id"] == "/end";
        seen.push(kind);
        if last {
            break;
        }
    }
    for kind in [
        "add_health_check_event",
        "health_status_changed_event",
        "failed_health_check_event",
        "app_terminated_event",
    ] {
        assert!(seen.iter().any(|seen| seen == kind), "{kind} in {seen:?}");
    }
}

#[tokio::test]
async fn rule_20_a_follower_redirects_to_the_leader() {
    let (master, leader) = (TestMaster::new(0).await, super::leader_proxy::served(0).await);
    let leader = &leader.cluster.options.advertised_http;
    master.cluster.set_leadership(super::follows(2, Some(leader)));
    let response = open(&master, "/v2/events?event_type=x", "text/event-stream").await;
    assert_eq!(response.status(), 302);
    assert_eq!(response.headers()["location"], format!("http://{leader}/v2/events?event_type=x"));
}

#[tokio::test]
async fn a_deployment_is_reported_from_start_to_success() {
    let mut master = TestMaster::new(1).await;
    let path = "/v2/events?event_type=group_change_success&event_type=deployment_info\
                &event_type=deployment_step_success&event_type=deployment_success\
                &event_type=status_update_event&event_type=instance_changed_event";
    let mut events = stream(&master, path).await;
    master.post("/v2/apps", json!({"id": "/a", "cmd": "true"})).await.expect(201);
    master.task("/a", 1, TaskState::Running).await;
    master.settle().await;
    let kinds = events.until("deployment_success").await;
    assert_eq!(kinds[0], "group_change_success");
    let count = |kind: &str| kinds.iter().filter(|seen| *seen == kind).count();
    assert_eq!((count("deployment_info"), count("deployment_step_success")), (2, 2));
    assert_eq!((count("instance_changed_event"), count("status_update_event")), (2, 1));
}

#[tokio::test]
async fn single_apps_announce_who_posted_them() {
    let master = TestMaster::new(0).await;
    let mut events = stream(&master, "/v2/events?event_type=api_post_event").await;
    master.app("/a", json!({})).await;
    let (_, data) = events.next().await;
    assert_eq!((&data["clientIp"], &data["uri"]), (&json!("127.0.0.1"), &json!("/v2/apps")));
    assert_eq!(data["appDefinition"]["id"], "/a");
    master.put("/v2/apps/a", json!({"cpus": 2})).await.expect(200);
    assert_eq!(events.next().await.1["uri"], "/v2/apps/a");
    master.settle().await;
    master.put("/v2/apps", json!([{"id": "/a", "cpus": 3}])).await.expect(200);
    master.delete("/v2/apps/a").await.expect(200);
    master.app("/b", json!({})).await;
    // Neither the change of several apps nor the removal was published.
    assert_eq!(events.next().await.1["appDefinition"]["id"], "/b");
}

#[tokio::test]
async fn attached_and_detached_streams_are_reported() {
    let master = TestMaster::new(0).await;
    let mut first = stream(&master, "/v2/events").await;
    let (kind, attached) = first.next().await;
    assert_eq!((kind.as_str(), &attached["remoteAddress"]), ("event_stream_attached", &json!("127.0.0.1")));
    let second = stream(&master, "/v2/events").await;
    assert_eq!(first.next().await.0, "event_stream_attached");
    tokio::time::sleep(Duration::from_millis(20)).await;
    let before = system::clock::now().to_string();
    drop(second);
    let (kind, detached) = first.next().await;
    assert_eq!((kind.as_str(), &detached["remoteAddress"]), ("event_stream_detached", &json!("127.0.0.1")));
    assert!(detached["timestamp"].as_str().unwrap() >= before.as_str(), "{detached} before {before}");
}

#[tokio::test]
async fn ids_are_log_indexes_and_only_sent_when_asked_for() {
    let master = TestMaster::new(0).await;
    let mut events = stream(&master, "/v2/events?ids=true&event_type=group_change_success").await;
    // If the master fails before the next event, its client can resume from this id at another master.
    assert_eq!(events.frame().await.as_deref(), Some("id: 1\r\n\r\n"));
    let mut all = stream(&master, "/v2/events?ids=true").await;
    let frame = all.frame().await.unwrap();
    assert!(frame.starts_with("id: 1\r\nevent: event_stream_attached\r\n"), "{frame:?}");
    master.app("/a", json!({})).await;
    let frame = events.frame().await.unwrap();
    assert!(frame.starts_with("id: 2\r\nevent: group_change_success\r\n"), "{frame:?}");
}

#[tokio::test]
async fn a_client_that_is_too_far_behind_is_cut_off() {
    let master = TestMaster::new(0).await;
    let peer = crate::transport::server::ClientConnection::local();
    let request = Request::builder().uri("/v2/events").header("accept", "text/event-stream");
    let request = request.extension(peer.clone()).body(Body::empty()).unwrap();
    let response = master.routes.clone().oneshot(request).await.unwrap();
    for n in 0..=EVENTS_KEPT_MAX / 1000 {
        let labels = json!({"n": n.to_string()});
        let app = |id| json!({"id": format!("/a{id}"), "cmd": "true", "instances": 0, "labels": labels});
        master.put("/v2/apps?force=true", (0..1000).map(app).collect()).await.expect(200);
    }
    soon(peer.activity.closed()).await;
    let mut parts = response.into_body().into_data_stream();
    while let Some(Ok(_)) = soon(parts.next()).await {}
}
