//! Tests of event streams during a change of leader: they end, and the client resumes at the next leader.

use axum::body::Body;
use axum::http::Request;
use serde_json::json;
use tower::ServiceExt;

use super::events::{Events, stream};
use super::{TestMaster, follows, leads, soon};

const CHANGES: &str = "/v2/events?ids=true&event_type=group_change_success&event_type=deployment_success";

async fn resume(master: &TestMaster, path: &str, last: &str) -> Events {
    let request =
        Request::builder().uri(path).header("accept", "text/event-stream").header("last-event-id", last);
    let response = master.routes.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
    assert_eq!(response.status(), 200);
    Events::of(response)
}

/// Reads the next frame and returns its id and its type.
async fn next(events: &mut Events) -> (String, String) {
    let frame = events.frame().await.expect("an event");
    let field =
        |name: &str| frame.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().to_owned();
    (field("id: "), field("event: "))
}

fn event(id: u64, kind: &str) -> (String, String) {
    (id.to_string(), kind.to_owned())
}

/// Starts two masters that have applied the same entries. The first one leads.
async fn two() -> (TestMaster, TestMaster) {
    let (first, second) = (TestMaster::at("m1:80", 0).await, TestMaster::at("m2:80", 0).await);
    for master in [&first, &second] {
        // Entry 2 has its definition, entry 3 its last step.
        master.app("/a", json!({})).await;
    }
    second.cluster.set_leadership(follows(1, Some("m1:80")));
    (first, second)
}

#[tokio::test]
async fn a_stream_ends_with_the_leadership() {
    let master = TestMaster::new(0).await;
    let mut events = stream(&master, "/v2/events").await;
    assert_eq!(events.next().await.0, "event_stream_attached");
    master.cluster.set_leadership(follows(2, None));
    assert_eq!(events.frame().await, None);
}

#[tokio::test]
async fn an_event_stream_resumes_at_the_next_leader() {
    let (first, second) = two().await;
    let mut events = resume(&first, CHANGES, "1").await;
    assert_eq!(next(&mut events).await, event(2, "group_change_success"));
    first.cluster.set_leadership(follows(2, Some("m2:80")));
    while events.frame().await.is_some() {}
    second.cluster.set_leadership(leads(2, "m2:80"));
    let mut events = resume(&second, CHANGES, "2").await;
    assert_eq!(next(&mut events).await, event(3, "deployment_success"));
    // New events follow once.
    second.app("/b", json!({})).await;
    assert_eq!(next(&mut events).await, event(4, "group_change_success"));
    assert_eq!(next(&mut events).await, event(5, "deployment_success"));
}

#[tokio::test]
async fn a_resumed_stream_has_the_api_post_events_from_when_nobody_listened() {
    let (first, _) = two().await;
    first.put("/v2/apps/a?force=true", json!({"instances": 2})).await.expect(200);
    let mut events = resume(&first, "/v2/events?event_type=api_post_event", "1").await;
    for uri in ["/v2/apps", "/v2/apps/a"] {
        let frame = events.frame().await.expect("an event");
        assert!(frame.contains(&format!(r#""uri":"{uri}","appDefinition":{{"id":"/a""#)), "{frame}");
    }
}

#[tokio::test]
async fn an_entry_has_its_id_on_its_last_event() {
    let master = TestMaster::new(0).await;
    master.app("/a", json!({})).await;
    let mut events =
        resume(&master, "/v2/events?event_type=group_change_success&event_type=deployment_info", "1").await;
    // All events belong to entry 2: a client that has only seen the first one has not seen the entry.
    assert_eq!(next(&mut events).await, (String::new(), "group_change_success".to_owned()));
    assert_eq!(next(&mut events).await, (String::new(), "deployment_info".to_owned()));
    assert_eq!(next(&mut events).await, event(2, "deployment_info"));
}

#[tokio::test]
async fn missed_events_are_reported() {
    let master = TestMaster::new(0).await;
    master.app("/a", json!({})).await;
    // The event buffer of another API on the same master is empty.
    let late = TestMaster { routes: crate::router(master.cluster.clone()), ..master };
    late.app("/b", json!({})).await;
    let mut events = resume(&late, CHANGES, "2").await;
    let (kind, data) = events.next().await;
    assert_eq!(
        (kind.as_str(), &data["after"], &data["upTo"]),
        ("gantry_events_missed", &json!(2), &json!(3))
    );
    assert_eq!(next(&mut events).await, event(4, "group_change_success"));
    // An index of a longer log.
    let mut events = resume(&late, CHANGES, "99").await;
    assert_eq!(events.next().await.1["after"], 99);
    late.app("/c", json!({})).await;
    assert_eq!(next(&mut events).await, event(6, "group_change_success"));
    // A client that does not resume never gets this event.
    let mut events = stream(&late, "/v2/events").await;
    assert_eq!(events.next().await.0, "event_stream_attached");
    late.app("/d", json!({})).await;
    assert_ne!(events.next().await.0, "gantry_events_missed");
}

#[tokio::test]
async fn more_events_than_a_stream_queues_can_be_resumed() {
    let master = TestMaster::new(0).await;
    master.app("/a", json!({"instances": 0})).await;
    for n in 0..700 {
        let labels = json!({"labels": {"n": n.to_string()}});
        master.put("/v2/apps/a?force=true", labels).await.expect(200);
    }
    let tip = master.cluster.state().index;
    let mut events = resume(&master, "/v2/events?plan-format=light", "1").await;
    let mut last = 0;
    while last < tip {
        let (id, _) = soon(next(&mut events)).await;
        let id: u64 = if id.is_empty() { last } else { id.parse().unwrap() };
        assert!(id >= last);
        last = id;
    }
    assert_eq!(last, tip);
}
