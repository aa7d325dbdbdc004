//! Tests of the API over a real replicated state, and their fixtures: `TestMaster` runs a master whose log is
//! a task that applies commands in order, and sends requests to it.

mod access;
mod api_types;
mod apps;
mod clients;
mod cluster;
mod databases;
mod devices;
mod errors;
mod events;
mod exec;
mod extensions;
mod failover;
mod fake_membership;
mod groups;
mod ingress;
mod jobs;
mod leader_proxy;
mod limits;
mod load;
mod log_stream;
mod masters;
mod memory;
mod metrics;
mod openapi;
mod plan;
mod pods;
mod releases;
mod removals;
mod resuming;
mod server;
mod shares;
mod sse_events;
mod status;
mod strangers;
mod task_files;
mod tasks;
mod trust;
mod ui;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Method, Request, StatusCode};
use base::ids::{AgentId, GroupId, TaskId};
use base::time::Timestamp;
use http_body_util::BodyExt;
use identity::TokenHash;
use master::context::options::MasterOptions;
use master::context::{Leadership, MasterContext, Receivers, StreamPart, StreamSource, TaskStreamRequest};
use planner::control::ControlSettings;
use serde_json::Value;
use spec::primitives::resources::Resources;
use spec::task::runtime::Runtimes;
use spec::wire::{AgentInfo, HealthReport, OpenLog, TaskReport, TaskState};
use state::testing::fixture;
use state::{AccessRole, Command, CommandEntry, Outcome, Placement, State};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;
use uuid::Uuid;
use views::request::principal::Principal;

use self::fake_membership::FakeMembership;
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::transport::request_handler::RequestHandler;

/// 2020-01-01. Each command is applied one second after the previous one.
const EPOCH: u64 = 1_577_836_800_000;

pub(super) struct TestMaster {
    pub(super) cluster: Arc<MasterContext>,
    pub(super) fake: Arc<FakeMembership>,
    pub(super) routes: RequestHandler,
    pub(super) streams: mpsc::Receiver<TaskStreamRequest>,
    seq: u64,
}

pub(super) struct TestResponse {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) text: String,
}

impl TestResponse {
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {}", self.text))
    }

    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    /// Checks the status and returns the JSON body.
    pub(super) fn expect(&self, status: u16) -> Value {
        assert_eq!(self.status.as_u16(), status, "{}", self.text);
        self.json()
    }
}

pub(super) fn options() -> MasterOptions {
    let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    MasterOptions {
        http: local(8080),
        rpc: local(5050),
        dns: local(53),
        advertised_http: "127.0.0.1:8080".to_owned(),
        control: ControlSettings { agent_timeout_millis: 10_000, ..ControlSettings::default() },
        ..MasterOptions::on_free_ports("m1")
    }
}

/// Applies commands in order, with one log entry for each.
async fn apply_commands(
    cluster: Arc<MasterContext>,
    fake: Arc<FakeMembership>,
    mut commands: mpsc::Receiver<master::context::PendingCommand>,
) {
    let mut state = State::default();
    let mut index = 0;
    while let Some(pending) = commands.recv().await {
        if let Some(error) = fake.fails() {
            let _ = pending.outcome_sender.send(Err(error));
            continue;
        }
        index += 1;
        let at = Timestamp::from_millis(EPOCH + index * 1000);
        let commands = vec![pending.command];
        let (outcomes, applied) = state.apply(index, CommandEntry { at, seed: index, commands });
        cluster.publish(state.clone(), [applied]);
        let outcome = outcomes.into_iter().next().expect("one command, one outcome");
        let _ = pending.outcome_sender.send(Ok(outcome));
    }
}

/// Accepts a request for a stream in place of the task's agent.
pub(super) fn accept(request: TaskStreamRequest) -> (AgentId, StreamSource, mpsc::Sender<StreamPart>) {
    let TaskStreamRequest { agent, source, parts, unread, answer } = request;
    // What a client reads itself is counted.
    assert_eq!(unread.is_some(), matches!(source, StreamSource::Log(_) | StreamSource::Exec(..)));
    answer.send(Ok(())).unwrap();
    (agent, source, parts)
}

/// Returns the leadership of a master that leads.
pub(super) fn leads(term: u64, advertised_http: &str) -> Leadership {
    Leadership { term, leading: true, leader_http: Some(advertised_http.to_owned()), ..Leadership::default() }
}

/// Returns the leadership of a master that does not lead.
pub(super) fn follows(term: u64, leader: Option<&str>) -> Leadership {
    Leadership { term, leader_http: leader.map(str::to_owned), ..Leadership::default() }
}

impl TestMaster {
    /// Starts a leader with this number of agents, which have 10 cores each.
    pub(super) async fn new(agents: usize) -> Self {
        Self::at("127.0.0.1:8080", agents).await
    }

    /// Starts a leader that other masters reach at `advertised_http`.
    pub(super) async fn at(advertised_http: &str, agents: usize) -> Self {
        let options = MasterOptions { advertised_http: advertised_http.to_owned(), ..options() };
        let (cluster, Receivers { commands, streams, raft_requests }) = MasterContext::new(options);
        let fake = Arc::new(FakeMembership::default());
        tokio::spawn(apply_commands(cluster.clone(), fake.clone(), commands));
        tokio::spawn(fake.clone().serve(cluster.clone(), raft_requests));
        cluster.set_leadership(leads(1, advertised_http));
        let routes = super::router(cluster.clone());
        let master = Self { cluster, fake, routes, streams, seq: 0 };
        master.propose(Command::Bootstrap { cluster_id: Uuid::from_u128(7) }).await;
        for n in 1..=agents {
            master.propose(Command::RegisterAgent { id: None, info: info(n) }).await;
        }
        master
    }

    pub(super) async fn propose(&self, command: Command) -> Outcome {
        self.cluster.propose(command).await.unwrap()
    }

    /// Returns what a handler would get for a request of ann, whose token is for `/shop`, if the rules for routes did not refuse
    /// it.
    pub(super) fn without_route_rules(&self, method: &str, path: &str) -> (ApiContext, ApiRequest) {
        let (request, _) =
            ApiRequest::new(Request::builder().method(method).uri(path).body(Body::empty()).unwrap());
        let token_group = GroupId::parse("/shop").unwrap();
        let ann = Principal {
            name: "ann".into(),
            token_hash: Some(TokenHash([0; 32])),
            role: AccessRole::Admin,
            token_group,
        };
        let api = ApiContext::new(self.cluster.clone(), CancellationToken::new());
        (api.with_cluster(api.cluster.of(&ann, &request)), request)
    }

    /// Accepts the next request for a log in place of the task's agent.
    pub(super) async fn next_log(&mut self) -> (AgentId, OpenLog, mpsc::Sender<StreamPart>) {
        let (agent, source, parts) = accept(soon(self.streams.recv()).await.unwrap());
        let StreamSource::Log(request) = source else { panic!("{source:?}") };
        (agent, request, parts)
    }

    pub(super) async fn send(&self, request: Request<Body>) -> TestResponse {
        let response = self.routes.clone().oneshot(request).await.unwrap();
        let (parts, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        let text = String::from_utf8_lossy(&bytes).into_owned();
        TestResponse { status: parts.status, headers: parts.headers, text }
    }

    pub(super) async fn call(&self, method: &str, path: &str, body: impl Into<Body>) -> TestResponse {
        let request = Request::builder()
            .method(Method::from_bytes(method.as_bytes()).unwrap())
            .uri(path)
            .header("host", "127.0.0.1:8080")
            .header("content-type", "application/json");
        self.send(request.body(body.into()).unwrap()).await
    }

    pub(super) async fn get(&self, path: &str) -> TestResponse {
        self.call("GET", path, "").await
    }

    pub(super) async fn post(&self, path: &str, body: Value) -> TestResponse {
        self.call("POST", path, body.to_string()).await
    }

    pub(super) async fn put(&self, path: &str, body: Value) -> TestResponse {
        self.call("PUT", path, body.to_string()).await
    }

    pub(super) async fn delete(&self, path: &str) -> TestResponse {
        self.call("DELETE", path, "").await
    }

    /// Creates an app that sleeps, with `fields` merged into it, and completes its deployment.
    pub(super) async fn app(&self, id: &str, fields: Value) {
        let mut document = serde_json::json!({"id": id, "cmd": "sleep 1000"});
        document.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        self.post("/v2/apps", document).await.expect(201);
        self.settle().await;
    }

    /// Completes every running deployment.
    pub(super) async fn settle(&self) {
        while let Some(deployment) = self.cluster.state().deployments.values().next().cloned() {
            let command = Command::CompleteStep { id: deployment.id, step: deployment.current_step };
            assert_eq!(self.propose(command).await, Outcome::Done);
        }
    }

    pub(super) fn agent(&self, n: usize) -> AgentId {
        self.cluster.state().agents.keys().nth(n - 1).unwrap().clone()
    }

    /// Places one task of the app with one port on agent `n`, which then reports `state`.
    pub(super) async fn task(&mut self, app: &str, n: usize, state: TaskState) -> TaskId {
        let now = self.cluster.state();
        let entry = now.app(&app.parse().unwrap()).unwrap();
        let before: Vec<TaskId> = now.tasks.keys().cloned().collect();
        let agent = self.agent(n);
        let taken = &now.agents.get(&agent).unwrap().ports;
        let port = (31_000..=32_000).find(|port| !taken.contains_key(port)).unwrap();
        let needs = entry.app.ports().iter().filter(|p| p.host != spec::app::HostPort::None).count();
        let host_ports = (0..needs as u16).map(|n| port + n).collect();
        let (app, version) = (entry.app.id.clone(), entry.app.version);
        let placement = Placement { app, version, agent, host_ports, devices: Vec::new() };
        self.propose(Command::Place(vec![placement])).await;
        let now = self.cluster.state();
        let id = now.tasks.keys().find(|id| !before.contains(id)).expect("placed").clone();
        self.report(&id, state).await;
        id
    }

    pub(super) async fn report(&mut self, task: &TaskId, state: TaskState) {
        self.report_health(task, state, vec![]).await;
    }

    pub(super) async fn report_health(&mut self, task: &TaskId, state: TaskState, health: Vec<HealthReport>) {
        self.seq += 1;
        let agent = self.cluster.state().tasks[task].agent.clone();
        let at = Timestamp::from_millis(EPOCH + self.seq);
        let report = TaskReport {
            message: format!("it is {state:?}"),
            health,
            ..TaskReport::new(task.clone(), self.seq, state, at)
        };
        self.propose(Command::Report { agent, complete: false, reports: vec![report] }).await;
    }
}

pub(super) fn alive(alive: bool) -> HealthReport {
    HealthReport {
        check: 0,
        alive,
        consecutive_failures: u32::from(!alive),
        first_success: alive.then(|| Timestamp::from_millis(EPOCH)),
        last_success: alive.then(|| Timestamp::from_millis(EPOCH)),
        last_failure: (!alive).then(|| Timestamp::from_millis(EPOCH)),
        last_failure_cause: (!alive).then(|| "refused".to_owned()),
    }
}

fn info(n: usize) -> AgentInfo {
    let n = u8::try_from(n).unwrap();
    AgentInfo {
        ip: [10, 0, 0, n].into(),
        capacity: Resources { cpus_milli: 10_000, mem_mib: 8192, disk_mib: 0, gpus: 0 },
        ports: vec![(31_000, 32_000)],
        runtimes: Runtimes::default(),
        version: "0.3.0".to_owned(),
        ..fixture::info(&format!("node-{n}"), "rack=r1")
    }
}

/// Returns every key of every object in a document with the type of its value, to compare documents by their
/// structure.
pub(super) fn keys(value: &Value) -> Vec<&str> {
    let mut keys: Vec<&str> = value.as_object().unwrap().keys().map(String::as_str).collect();
    keys.sort_unstable();
    keys
}

/// Fails when there is a `null` anywhere.
pub(super) fn assert_no_nulls(value: &Value) {
    match value {
        Value::Null => panic!("a null"),
        Value::Array(list) => list.iter().for_each(assert_no_nulls),
        Value::Object(fields) => fields.iter().for_each(|(key, value)| {
            assert!(!value.is_null(), "null at {key}");
            assert_no_nulls(value);
        }),
        _ => {}
    }
}

/// Waits for a future that must complete soon.
pub(super) async fn soon<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(10), what).await.expect("soon")
}

/// Lets everything else in this thread go on until it waits, for example for a leader.
pub(super) async fn others_wait() {
    for _ in 0..1000 {
        tokio::task::yield_now().await;
    }
}

/// Stops the clock while the returned value exists, so that no time limit is reached however busy the machine is. After a minute
/// time goes on all the same: then a test fails instead of hanging.
pub(super) fn stopped_clock() -> std::sync::mpsc::Sender<()> {
    let (clock, dropped) = std::sync::mpsc::channel();
    // A paused clock jumps to the next timer when all tasks wait, but not while there is a blocking one.
    tokio::task::spawn_blocking(move || dropped.recv_timeout(Duration::from_secs(60)));
    tokio::time::pause();
    clock
}
