//! Tests of the conversion from events of the state to Marathon's events.

use std::sync::Arc;

use base::time::Timestamp;
use serde_json::{Value, json};
use spec::app::App;
use spec::wire::{HealthReport, TaskState};
use state::{Condition, Event, KillReason, State, Task};

use super::{TestMaster, alive, keys};
use crate::json::event::{EventFormat, SseEvent, sse_events};

async fn running_task() -> (TestMaster, Arc<Task>) {
    let mut master = TestMaster::new(1).await;
    let checks = json!([{"protocol": "HTTP", "portIndex": 0, "path": "/"}]);
    master.app("/a", json!({"healthChecks": checks})).await;
    let id = master.task("/a", 1, TaskState::Running).await;
    let task = master.cluster.state().tasks[&id].clone();
    (master, task)
}

fn shape(state: &State, event: Event) -> Vec<SseEvent> {
    let at = Timestamp::from_millis(1_577_836_800_000);
    sse_events(&event, at, state, EventFormat { light: true, ..EventFormat::default() })
}

fn kinds(shapes: &[SseEvent]) -> Vec<&'static str> {
    shapes.iter().map(|shape| shape.event_type).collect()
}

fn data(shape: &SseEvent) -> Value {
    let frame = String::from_utf8(shape.frame().to_vec()).unwrap();
    serde_json::from_str(frame.split_once("data: ").unwrap().1).unwrap()
}

fn changed(task: &Task, condition: Condition) -> Event {
    let task = Arc::new(Task { condition, ..task.clone() });
    Event::TaskChanged { task, message: "m".to_owned() }
}

#[tokio::test]
async fn each_condition_has_marathons_task_status_and_condition() {
    let (master, task) = running_task().await;
    let state = master.cluster.state();
    for (condition, status, name) in [
        (Condition::Provisioned, None, "Provisioned"),
        (Condition::Staging, Some("TASK_STAGING"), "Staging"),
        (Condition::Starting, Some("TASK_STARTING"), "Starting"),
        (Condition::Running, Some("TASK_RUNNING"), "Running"),
        (Condition::Killing, None, "Killing"),
        (Condition::Unreachable, Some("TASK_UNREACHABLE"), "Unreachable"),
        (Condition::UnreachableInactive, None, "UnreachableInactive"),
    ] {
        let shapes = shape(&state, changed(&task, condition));
        let last = data(shapes.last().unwrap());
        assert_eq!(
            (last["eventType"].as_str(), last["condition"].as_str()),
            (Some("instance_changed_event"), Some(name))
        );
        let first = data(&shapes[0]);
        assert_eq!(first.get("taskStatus").and_then(Value::as_str), status, "{condition:?}");
    }
}

#[tokio::test]
async fn a_task_with_a_delayed_kill_is_announced_as_killing() {
    let (master, task) = running_task().await;
    let state = master.cluster.state();
    let task = Task { kill_delayed: true, ..Task::clone(&task) };
    let shapes = shape(&state, changed(&task, Condition::Killing));
    assert_eq!(kinds(&shapes), ["status_update_event", "instance_changed_event"]);
    assert_eq!(data(&shapes[0])["taskStatus"], "TASK_KILLING");
}

#[tokio::test]
async fn each_end_state_has_the_name_of_mesos() {
    let (master, task) = running_task().await;
    let state = master.cluster.state();
    for (ended, status, condition) in [
        (TaskState::Finished, "TASK_FINISHED", "Finished"),
        (TaskState::Failed, "TASK_FAILED", "Failed"),
        (TaskState::Killed, "TASK_KILLED", "Killed"),
        (TaskState::Error, "TASK_ERROR", "Error"),
        (TaskState::Gone, "TASK_GONE", "Gone"),
        (TaskState::Dropped, "TASK_DROPPED", "Dropped"),
    ] {
        let at = Timestamp::from_millis(0);
        let event = Event::TaskEnded { task: task.clone(), state: ended, message: "why".to_owned(), at };
        let shapes = shape(&state, event);
        assert_eq!(kinds(&shapes), ["status_update_event", "instance_changed_event"]);
        assert_eq!(data(&shapes[0])["taskStatus"], status);
        assert_eq!(data(&shapes[1])["condition"], condition);
    }
}

#[tokio::test]
async fn task_events_have_marathons_fields() {
    let (master, task) = running_task().await;
    let state = master.cluster.state();
    let shapes = shape(&state, changed(&task, Condition::Running));
    let expected = json!({
        "slaveId": task.agent, "taskId": task.id, "taskStatus": "TASK_RUNNING", "message": "m", "appId": "/a",
        "host": "node-1", "ipAddresses": [{"ipAddress": "10.0.0.1", "protocol": "IPv4"}], "ports": [31_000],
        "version": task.app.version, "eventType": "status_update_event",
        "timestamp": "2020-01-01T00:00:00.000Z",
    });
    assert_eq!(data(&shapes[0]), expected);
    let expected = json!({
        "instanceId": task.id.instance, "condition": "Running", "runSpecId": "/a", "agentId": task.agent,
        "host": "node-1", "runSpecVersion": task.app.version, "eventType": "instance_changed_event",
        "timestamp": "2020-01-01T00:00:00.000Z",
    });
    assert_eq!(data(&shapes[1]), expected);
    let placed = shape(&state, Event::TaskPlaced { task });
    assert_eq!(kinds(&placed), ["instance_changed_event"]);
}

#[tokio::test]
async fn health_events_are_sent_when_the_health_changes() {
    let (master, task) = running_task().await;
    let state = master.cluster.state();
    let with = |health: Option<HealthReport>| {
        Arc::new(Task { health: health.into_iter().collect(), ..Task::clone(&task) })
    };
    let again = || HealthReport { consecutive_failures: 2, ..alive(false) };
    let health = |now, was| shape(&state, Event::TaskHealth { task: with(Some(now)), before: with(was) });
    let turned = ["health_status_changed_event", "instance_health_changed_event"];
    assert_eq!(kinds(&health(alive(true), None)), turned);
    assert_eq!(kinds(&health(alive(true), Some(alive(true)))), Vec::<&str>::new());
    assert_eq!(kinds(&health(again(), Some(alive(false)))), ["failed_health_check_event"]);
    assert_eq!(health(alive(false), Some(alive(false))), [], "something else has changed");
    assert_eq!(kinds(&health(alive(false), None)), ["failed_health_check_event", turned[1]]);
    let failed = health(alive(false), Some(alive(true)));
    assert_eq!(kinds(&failed), ["failed_health_check_event", turned[0], turned[1]]);
    let check = data(&failed[0]);
    assert_eq!(check["taskId"], task.id.instance.to_string());
    assert_eq!(check["healthCheck"]["protocol"], "HTTP");
    assert_eq!(data(&failed[1])["alive"], false);
    assert_eq!(data(&failed[2])["healthy"], false);
}

#[tokio::test]
async fn only_kills_of_unhealthy_tasks_are_events() {
    let (master, task) = running_task().await;
    let state = master.cluster.state();
    let task = Arc::new(Task { health: [alive(false)].into(), ..Task::clone(&task) });
    let kill = |reason| shape(&state, Event::TaskKill { task: task.clone(), reason });
    for reason in [KillReason::Requested, KillReason::Surplus, KillReason::Outdated, KillReason::Removed] {
        assert_eq!(kill(reason), []);
    }
    let events = kill(KillReason::Unhealthy);
    assert_eq!(kinds(&events), ["unhealthy_instance_kill_event"]);
    let events = data(&events[0]);
    let expected =
        ["appId", "eventType", "host", "instanceId", "reason", "slaveId", "taskId", "timestamp", "version"];
    assert_eq!(keys(&events), expected);
    assert_eq!(events["reason"], "refused");
}

#[tokio::test]
async fn only_a_new_definition_adds_its_checks() {
    let (master, _) = running_task().await;
    let app = |master: &TestMaster| master.cluster.state().app(&"/a".parse().unwrap()).unwrap().app.clone();
    let put = |app: Arc<App>| {
        let id = app.id.clone();
        Event::AppPut { id, definition: app.into(), created: false, bytes: 0 }
    };
    let added = shape(&master.cluster.state(), put(app(&master)));
    assert_eq!(kinds(&added), ["add_health_check_event"]);
    assert_eq!(data(&added[0])["healthCheck"]["path"], "/");
    master.put("/v2/apps/a", json!({"instances": 5})).await.expect(200);
    assert_eq!(shape(&master.cluster.state(), put(app(&master))), []);
}

#[tokio::test]
async fn a_removed_app_takes_its_checks_along() {
    let (master, _) = running_task().await;
    let app = master.cluster.state().app(&"/a".parse().unwrap()).unwrap().app.clone();
    let removed = shape(&master.cluster.state(), Event::AppRemoved { app });
    assert_eq!(kinds(&removed), ["remove_health_check_event"]);
    assert_eq!(keys(&data(&removed[0])), ["appId", "eventType", "timestamp"]);
}

#[tokio::test]
async fn the_end_of_an_unknown_task_names_its_instance() {
    let (master, task) = running_task().await;
    let ended = Event::TaskUnknownEnded { id: task.id.clone(), state: TaskState::Failed };
    let events = shape(&master.cluster.state(), ended);
    assert_eq!(kinds(&events), ["unknown_instance_terminated_event"]);
    let expected = json!({
        "instanceId": task.id.instance, "runSpecId": "/a", "condition": "Failed",
        "eventType": "unknown_instance_terminated_event", "timestamp": "2020-01-01T00:00:00.000Z",
    });
    assert_eq!(data(&events[0]), expected);
}

#[tokio::test]
async fn deployment_events_carry_the_plan() {
    let (master, _) = running_task().await;
    master.put("/v2/apps/a", json!({"cpus": 2})).await.expect(200);
    let state = master.cluster.state();
    let deployment = state.deployments.values().next().unwrap().clone();
    let step = json!({"actions": [{"action": "RestartApplication", "app": "/a"}]});
    let plan = json!({"id": deployment.id.to_string(), "version": deployment.version, "steps": [step]});
    let of = |event| {
        let shapes = shape(&state, event);
        assert_eq!(shapes.len(), 1);
        data(&shapes[0])
    };
    let started = of(Event::StepStarted { deployment: deployment.clone() });
    assert_eq!(started["eventType"], "deployment_info");
    assert_eq!((&started["plan"], &started["currentStep"]), (&plan, &step));
    let done = of(Event::StepDone { deployment: deployment.clone() });
    assert_eq!(done["eventType"], "deployment_step_success");
    let success = of(Event::DeploymentDone { deployment: deployment.clone() });
    assert_eq!((&success["eventType"], &success["id"]), (&json!("deployment_success"), &plan["id"]));
    let failed = of(Event::DeploymentCancelled { deployment, by: None });
    assert_eq!(failed["eventType"], "deployment_failed");
    assert_eq!(failed["reason"], "The upgrade has been cancelled");
}

#[tokio::test]
async fn events_unknown_to_marathon_are_not_sent() {
    let (master, task) = running_task().await;
    let state = master.cluster.state();
    let agent = state.agents.values().next().unwrap().clone();
    let app: base::ids::AppId = "/a".parse().unwrap();
    for event in [
        Event::DelayChanged { id: app.clone() },
        Event::TaskExpunged { task: task.clone() },
        Event::TaskUnknown { id: task.id.clone(), agent_id: agent.id.clone() },
        Event::AgentJoined { agent: agent.clone() },
        Event::AgentLost { agent: agent.clone() },
        Event::NamesChanged { agent: agent.clone() },
        Event::SchedulingChanged { agent: agent.clone() },
        Event::AgentForgotten { id: agent.id.clone() },
    ] {
        assert_eq!(shape(&state, event), []);
    }
    let gone = shape(&state, Event::AppGone { id: app });
    assert_eq!(data(&gone[0])["appId"], "/a");
    let (group, version) = ("/shop".parse().unwrap(), Timestamp::from_millis(0));
    let changed = shape(&state, Event::GroupChanged { id: group, version });
    assert_eq!(data(&changed[0])["groupId"], "/shop");
}
