//! Converts the events of applied entries to Marathon's events (marathon.md section 1.9).
//!
//! Entries only yield event types that Marathon has, because its Python client fails on others (clients.md
//! rule 19). Events without a counterpart (agents that register, launch delays, expunged tasks, all of jobs) are
//! left out. Evictions and decisions of the autoscaler are sent with `extensions=true`.

use std::net::IpAddr;
use std::sync::Arc;

use api::{
    AppEvent, AutoscaleEvent, DeploymentEvent, EvictionEvent, GroupChangeEvent, InstanceChangedEvent,
    InstanceHealthEvent, MissedEvents, PodEvent, StatusUpdateEvent, StreamEvent, SubscriberEvent,
    UnknownInstanceEvent,
};
use base::ids::{AgentId, AppId, TaskId};
use base::time::Timestamp;
use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use spec::app::App;
use spec::explain::text_mask::TextMask;
use spec::task::template::TemplateContainer;
use spec::wire::{HealthReport, TaskState};
use state::{Agent, Condition, Deployment, Event, KillReason, State, Task, TaskFailure};
use views::json::deployment::{current_step, event_plan, plan_apps};
use views::json::pod::{endpoint_statuses, shown_containers};
use views::json::shares::eviction_info;
use views::json::task::{container_report, container_state, ip_addresses, mesos_state, state_names};
use views::lookup::task_host;
use views::request::embed::FieldSet;

/// Start of each list of apps in a deployment plan. No string in JSON contains it, because quotation marks are escaped there.
const APP_LIST: &str = "\"apps\":[";

/// One serialized event. Cloning is cheap, because streams share its text.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SseEvent {
    /// `eventType`.
    pub event_type: &'static str,
    frame: Bytes,
    rest: Arc<[EventPiece]>,
}

/// A piece of the frame of an event. Definitions can be much longer than all other text, and an event can have thousands. So
/// their JSON is made when a stream sends it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum EventPiece {
    Text(Bytes),
    Definition(Arc<App>),
}

impl SseEvent {
    fn new(event_type: &'static str, at: Timestamp, fields: impl Serialize) -> Self {
        Self { event_type, frame: frame_text(event_type, at, fields).into(), rest: Arc::default() }
    }

    /// Creates an event whose lists of apps are empty in `fields`. `lists` has the definitions of each of them, in order.
    fn with_apps(
        event_type: &'static str,
        at: Timestamp,
        fields: impl Serialize,
        lists: Vec<Vec<Arc<App>>>,
    ) -> Self {
        let text = frame_text(event_type, at, fields);
        let mut texts = text.split_inclusive(APP_LIST).map(|text| Bytes::from(text.to_owned()));
        let (frame, mut rest) = (texts.next().unwrap_or_default(), Vec::new());
        for (apps, text) in lists.into_iter().zip(texts) {
            for (number, app) in apps.into_iter().enumerate() {
                if number > 0 {
                    rest.push(EventPiece::Text(Bytes::from_static(b",")));
                }
                rest.push(EventPiece::Definition(app));
            }
            rest.push(EventPiece::Text(text));
        }
        Self { event_type, frame, rest: rest.into() }
    }

    /// Returns the frame for an event stream, up to the first definition of an app. It has no id; a line before it may set
    /// one.
    pub fn frame(&self) -> &Bytes {
        &self.frame
    }

    /// Returns what comes after [`Self::frame`]: nothing, unless the event has definitions.
    pub fn rest(&self) -> &[EventPiece] {
        &self.rest
    }

    /// Returns about the memory that the event takes, without the definitions, which it shares with the state.
    pub fn memory_bytes(&self) -> usize {
        let pieces = self.rest.iter().map(|piece| match piece {
            EventPiece::Text(text) => size_of::<EventPiece>() + text.len(),
            EventPiece::Definition(_) => size_of::<EventPiece>(),
        });
        size_of::<Self>() + self.frame.len() + pieces.sum::<usize>()
    }

    /// A client has sent a request about a single app or pod. `None` unless Marathon has an event for its route.
    pub(crate) fn of_request(
        request: &str,
        client: Option<IpAddr>,
        app: &Arc<App>,
        created: bool,
        at: Timestamp,
    ) -> Option<Self> {
        let (method, path) = request.split_once(' ')?;
        let mut segments = path.split('/').filter(|segment| !segment.is_empty());
        let is_of_apps = segments.next() == Some("v2") && matches!(segments.next(), Some("apps" | "pods"));
        let rest = Vec::from_iter(segments);
        let is_about_tasks = rest.contains(&"tasks") || rest.iter().any(|segment| segment.contains("::"));
        let of_pod = match (method, rest.is_empty()) {
            _ if !is_of_apps => return None,
            ("POST", true) | ("PUT" | "PATCH", false) if created => "pod_created_event",
            ("PUT" | "PATCH", false) => "pod_updated_event",
            ("DELETE", false) if app.is_pod() && !is_about_tasks => "pod_deleted_event",
            _ => return None,
        };
        let client_ip = client.map(|ip| ip.to_string()).unwrap_or_default();
        Some(if app.is_pod() {
            // Clients find the id in the path.
            Self::new(of_pod, at, PodEvent { client_ip, uri: path.replacen("/v2/apps", "/v2/pods", 1) })
        } else {
            Self::api_post(&client_ip, path, app.clone(), at)
        })
    }

    fn api_post(client_ip: &str, uri: &str, app: Arc<App>, at: Timestamp) -> Self {
        let (event_type, client_ip, uri) = ("api_post_event", json!(client_ip), json!(uri));
        let start = format!("{{\"clientIp\":{client_ip},\"uri\":{uri},\"appDefinition\":");
        let end = format!(",\"eventType\":\"{event_type}\",\"timestamp\":\"{at}\"}}\r\n\r\n");
        let rest = [EventPiece::Definition(app), EventPiece::Text(end.into())];
        Self { event_type, frame: format!("event: {event_type}\r\ndata: {start}").into(), rest: rest.into() }
    }

    /// An event stream has begun or ended.
    pub fn stream(attached: bool, remote_address: &str, at: Timestamp) -> Self {
        let kind = if attached { "event_stream_attached" } else { "event_stream_detached" };
        Self::new(kind, at, SubscriberEvent { remote_address: remote_address.to_owned() })
    }

    /// Gantry's own event for clients that resume by `Last-Event-ID`: entries after `after`, up to `up_to`,
    /// are no longer in the buffer or were never in this log.
    pub fn missed(after: u64, up_to: u64, at: Timestamp) -> Self {
        Self::new("gantry_events_missed", at, MissedEvents { after, up_to })
    }
}

/// Returns a health check without passwords, since all clients get the same text of an event.
fn masked_check(app: &App, check: &spec::app::HealthCheck) -> serde_json::Value {
    let mut shown = json!(check);
    if shown.get("command").is_some() {
        TextMask::of(&json!({"env": app.env, "labels": app.labels})).apply(&mut shown);
    }
    shown
}

/// Returns the frame of an event with these fields.
fn frame_text(event_type: &'static str, at: Timestamp, fields: impl Serialize) -> String {
    debug_assert!(
        event_type.starts_with("gantry_") || api::EVENT_TYPES.contains(&event_type),
        "{event_type}"
    );
    let event = StreamEvent { fields, event_type: event_type.into(), timestamp: at };
    format!("event: {event_type}\r\ndata: {}\r\n\r\n", serde_json::to_string(&event).unwrap_or_default())
}

/// What the events of a stream contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EventFormat {
    /// Leave the affected apps out of deployment plans (`plan-format=light`).
    pub light: bool,
    /// The fields that are shown.
    pub fields: FieldSet,
}

impl EventFormat {
    /// Returns a number that two formats have in common if only definitions differ between them.
    pub fn index(self) -> usize {
        usize::from(self.fields.is_extended()) * 2 + usize::from(self.light)
    }
}

/// Converts an event of an entry that was applied at `at`. `state` is the state after that entry or a later one.
pub(crate) fn sse_events(event: &Event, at: Timestamp, state: &State, format: EventFormat) -> Vec<SseEvent> {
    if is_of_run(event) { Vec::new() } else { EventBuilder { at, state, format }.build(event) }
}

/// Whether the event is about the task of a run, which Marathon does not know.
fn is_of_run(event: &Event) -> bool {
    let task = match event {
        Event::TaskPlaced { task }
        | Event::TaskStartable { task }
        | Event::TaskKill { task, .. }
        | Event::TaskChanged { task, .. }
        | Event::TaskHealth { task, .. }
        | Event::TaskEnded { task, .. } => &task.id,
        Event::TaskUnknownEnded { id: task, .. } => task,
        _ => return false,
    };
    task.run().is_some()
}

struct EventBuilder<'a> {
    at: Timestamp,
    state: &'a State,
    format: EventFormat,
}

impl EventBuilder<'_> {
    fn build(&self, event: &Event) -> Vec<SseEvent> {
        let is_app = |app: &App| self.format.fields.counts_as_app(app);
        match event {
            // Marathon leaves the health checks of pods to Mesos, so it has no events about them.
            Event::AppPut { definition, .. } if !is_app(definition.app()) => Vec::new(),
            Event::AppRemoved { app } if !is_app(app) => Vec::new(),
            Event::TaskKill { task, .. } if !is_app(&task.app) => Vec::new(),
            Event::TaskHealth { task, before } if !is_app(&task.app) => {
                Vec::from_iter(self.instance_health(task, before))
            }
            Event::AppPut { definition, .. } => self.health_checks_added(definition.app()),
            Event::AppRemoved { app } => self.health_checks_removed(app),
            Event::AppRequested { definition, created, request, client, .. } => {
                Vec::from_iter(SseEvent::of_request(request, *client, definition.app(), *created, self.at))
            }
            Event::AppGone { id } => vec![self.event("app_terminated_event", of_app(id))],
            Event::GroupChanged { id: group, version } => {
                let fields = GroupChangeEvent { group_id: group.to_string(), version: *version };
                vec![self.event("group_change_success", fields)]
            }
            Event::TaskPlaced { task } => {
                vec![self.instance_changed(task, task.condition.name())]
            }
            Event::TaskKill { task, reason: KillReason::Unhealthy } => vec![self.unhealthy_kill(task)],
            Event::TaskChanged { task, message } => self.task_changed(task, message),
            Event::TaskHealth { task, before } => self.health_changed(task, before),
            Event::TaskEnded { task, state, message, .. } => self.task_ended(task, *state, message),
            Event::StepStarted { deployment } => self.step_event("deployment_info", deployment, None),
            Event::StepDone { deployment } => self.step_event("deployment_step_success", deployment, None),
            Event::DeploymentStopped { deployment } => {
                let failure = deployment.failure.as_deref().filter(|_| self.format.fields.is_extended());
                self.step_event("deployment_step_failure", deployment, failure)
            }
            Event::DeploymentDone { deployment } => self.end_event("deployment_success", deployment, None),
            Event::DeploymentCancelled { deployment, .. } => {
                self.end_event("deployment_failed", deployment, Some("The upgrade has been cancelled"))
            }
            Event::TaskUnknownEnded { id: task, state } => vec![self.unknown_task_ended(task, *state)],
            Event::Evicted { eviction } if self.format.fields.is_extended() => {
                let (task_id, owner) = (eviction.task.to_string(), eviction.task.instance.owner.to_string());
                let fields = EvictionEvent { task_id, owner, eviction: eviction_info(eviction) };
                vec![self.event("gantry_task_evicted", fields)]
            }
            Event::Autoscaled { id, decision } if self.format.fields.is_extended() => {
                let (from, to, reason) = (decision.from, decision.to, decision.reason_text());
                vec![self.event(
                    "gantry_app_autoscaled",
                    AutoscaleEvent { app_id: id.to_string(), from, to, reason },
                )]
            }
            Event::DelayChanged { .. }
            | Event::Autoscaled { .. }
            | Event::Evicted { .. }
            | Event::QuotaChanged { .. }
            | Event::TimeSetBack
            | Event::OpeningsChanged
            | Event::PortsReleased
            | Event::TaskStartable { .. }
            | Event::TaskKill { .. }
            | Event::TaskExpunged { .. }
            | Event::PlacementDropped { .. }
            | Event::TaskUnknown { .. }
            | Event::AgentJoined { .. }
            | Event::AgentLost { .. }
            | Event::AgentForgotten { .. }
            | Event::NamesChanged { .. }
            | Event::SchedulingChanged { .. }
            | Event::MastersChanged
            | Event::DeploymentStarted { .. }
            | Event::JobChanged { .. }
            | Event::RunChanged { .. }
            | Event::RunEnded { .. } => Vec::new(),
        }
    }

    fn event(&self, kind: &'static str, fields: impl Serialize) -> SseEvent {
        SseEvent::new(kind, self.at, fields)
    }

    /// Creates an event about the current step of a deployment, with the failure that has stopped it.
    fn step_event(
        &self,
        kind: &'static str,
        deployment: &Deployment,
        failure: Option<&TaskFailure>,
    ) -> Vec<SseEvent> {
        let fields = DeploymentEvent {
            current_step: Some(current_step(deployment, self.format.fields)),
            reason: failure.map(|failure| failure.message.to_string()),
            task_id: failure.map(|failure| failure.task.to_string()),
            host: failure.map(|failure| failure.host.to_string()),
            ..DeploymentEvent::default()
        };
        self.with_plan(kind, deployment, fields)
    }

    fn end_event(&self, kind: &'static str, deployment: &Deployment, reason: Option<&str>) -> Vec<SseEvent> {
        let (id, reason) = (Some(deployment.id.to_string()), reason.map(str::to_owned));
        self.with_plan(kind, deployment, DeploymentEvent { id, reason, ..DeploymentEvent::default() })
    }

    fn with_plan(
        &self,
        kind: &'static str,
        deployment: &Deployment,
        fields: DeploymentEvent,
    ) -> Vec<SseEvent> {
        let EventFormat { light, fields: shown } = self.format;
        let fields = DeploymentEvent { plan: event_plan(deployment, light, shown), ..fields };
        let apps = if light { Vec::new() } else { plan_apps(self.state, deployment, shown) };
        vec![SseEvent::with_apps(kind, self.at, fields, apps)]
    }

    /// Only a new configuration adds the health checks again; scaling does not.
    fn health_checks_added(&self, app: &App) -> Vec<SseEvent> {
        if app.config_version() != app.version {
            return Vec::new();
        }
        let added = |check| {
            let fields = AppEvent {
                version: Some(app.version),
                health_check: Some(masked_check(app, check)),
                ..of_app(&app.id)
            };
            self.event("add_health_check_event", fields)
        };
        app.health_checks.iter().map(added).collect()
    }

    /// Returns one event for each check, as Marathon does when it stops an app. The event only contains the
    /// app id.
    fn health_checks_removed(&self, app: &App) -> Vec<SseEvent> {
        let removed = |_| self.event("remove_health_check_event", of_app(&app.id));
        app.health_checks.iter().map(removed).collect()
    }

    fn instance_changed(&self, task: &Task, condition: &'static str) -> SseEvent {
        let fields = InstanceChangedEvent {
            instance_id: task.id.instance.to_string(),
            condition: condition.into(),
            run_spec_id: task.app.id.to_string(),
            agent_id: task.agent.to_string(),
            host: self.host(&task.agent),
            run_spec_version: task.app.version,
        };
        self.event("instance_changed_event", fields)
    }

    /// Returns the update of a task or, of a pod, one for each container. `ended` is how the task has ended, if it has.
    fn status_updates(&self, task: &Task, ended: Option<TaskState>, message: &str) -> Vec<SseEvent> {
        let status = ended.map_or(mesos_state(task.condition), |ended| state_names(ended).0);
        let fields = StatusUpdateEvent {
            slave_id: task.agent.to_string(),
            task_id: task.id.to_string(),
            task_status: status.into(),
            message: message.to_owned(),
            app_id: task.app.id.to_string(),
            host: self.host(&task.agent),
            ip_addresses: ip_addresses(task, self.agent(&task.agent)),
            ports: task.host_ports.to_vec(),
            version: task.app.version,
        };
        if self.format.fields.counts_as_app(&task.app) {
            return vec![self.event("status_update_event", fields)];
        }
        let update = |container: TemplateContainer<'_>| {
            let report = container_report(task, &container);
            let ends_with_task = ended.is_some() && !report.is_some_and(|report| report.state.is_terminal());
            let endpoints = endpoint_statuses(task, &container);
            let own = StatusUpdateEvent {
                task_id: task.id.with_container_name(container.name),
                task_status: if ends_with_task { status } else { container_state(task, report) }.into(),
                ports: endpoints.iter().filter_map(|endpoint| endpoint.allocated_host_port).collect(),
                ..fields.clone()
            };
            self.event("status_update_event", own)
        };
        shown_containers(&task.app, self.format.fields).map(update).collect()
    }

    /// Mesos sends no status update for a task that no agent has confirmed, nor for one that becomes inactive
    /// while it is unreachable, and `TASK_KILLING` only where that is enabled. Here load balancers get
    /// `TASK_KILLING` when the end of a task is delayed, so that they stop using the task in time.
    fn task_changed(&self, task: &Task, message: &str) -> Vec<SseEvent> {
        let changed = self.instance_changed(task, task.condition.name());
        let has_no_update = match task.condition {
            Condition::Killing => !task.kill_delayed,
            condition => matches!(condition, Condition::Provisioned | Condition::UnreachableInactive),
        };
        if has_no_update {
            return vec![changed];
        }
        self.status_updates(task, None, message).into_iter().chain([changed]).collect()
    }

    fn task_ended(&self, task: &Task, ended: TaskState, message: &str) -> Vec<SseEvent> {
        let changed = self.instance_changed(task, state_names(ended).1);
        self.status_updates(task, Some(ended), message).into_iter().chain([changed]).collect()
    }

    fn unknown_task_ended(&self, task: &TaskId, ended: TaskState) -> SseEvent {
        let fields = UnknownInstanceEvent {
            instance_id: task.instance.to_string(),
            run_spec_id: task.instance.owner.to_string(),
            condition: state_names(ended).1.into(),
        };
        self.event("unknown_instance_terminated_event", fields)
    }

    /// Returns an event for each new failure of a check, and up to two more if the health of the task has
    /// changed. Marathon treats a task without results as not alive, so its first failure is not a change of
    /// `alive`.
    fn health_changed(&self, task: &Task, before: &Task) -> Vec<SseEvent> {
        let is_new = |result: &&HealthReport| !before.health.contains(result);
        let mut events: Vec<SseEvent> = task
            .health
            .iter()
            .filter(|result| !result.alive && result.consecutive_failures > 0)
            .filter(is_new)
            .filter_map(|result| task.app.health_checks.get(result.check as usize))
            .map(|check| self.health_check_failed(task, check))
            .collect();
        let (verdict, verdict_before) = (task.health_verdict(), before.health_verdict());
        if let Some(alive) = verdict.filter(|alive| *alive != verdict_before.unwrap_or(false)) {
            events.push(
                self.event(
                    "health_status_changed_event",
                    AppEvent { alive: Some(alive), ..of_instance(task) },
                ),
            );
        }
        events.extend(self.instance_health(task, before));
        events
    }

    fn instance_health(&self, task: &Task, before: &Task) -> Option<SseEvent> {
        let verdict = task.health_verdict();
        let fields = || InstanceHealthEvent {
            instance_id: task.id.instance.to_string(),
            run_spec_id: task.app.id.to_string(),
            healthy: verdict,
            run_spec_version: task.app.version,
        };
        (verdict != before.health_verdict()).then(|| self.event("instance_health_changed_event", fields()))
    }

    fn health_check_failed(&self, task: &Task, check: &spec::app::HealthCheck) -> SseEvent {
        let fields = AppEvent {
            task_id: Some(task.id.instance.to_string()),
            health_check: Some(masked_check(&task.app, check)),
            ..of_app(&task.app.id)
        };
        self.event("failed_health_check_event", fields)
    }

    fn unhealthy_kill(&self, task: &Task) -> SseEvent {
        let cause = task.health.iter().find(|result| !result.alive);
        let cause = cause.and_then(|result| result.last_failure_cause.as_deref()).unwrap_or("unknown");
        let fields = AppEvent {
            task_id: Some(task.id.to_string()),
            reason: Some(cause.to_owned()),
            host: Some(self.host(&task.agent)),
            slave_id: Some(task.agent.to_string()),
            ..of_instance(task)
        };
        self.event("unhealthy_instance_kill_event", fields)
    }

    fn agent(&self, id: &AgentId) -> Option<&Agent> {
        self.state.agents.get(id).map(AsRef::as_ref)
    }

    fn host(&self, id: &AgentId) -> String {
        task_host(self.agent(id), id)
    }
}

fn of_app(id: &AppId) -> AppEvent {
    AppEvent { app_id: id.to_string(), ..AppEvent::default() }
}

fn of_instance(task: &Task) -> AppEvent {
    AppEvent {
        instance_id: Some(task.id.instance.to_string()),
        version: Some(task.app.version),
        ..of_app(&task.app.id)
    }
}
