//! The agent's side of the protocol, one message at a time, and a master to connect to.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base::ids::{AppId, TaskId};
use base::time::Timestamp;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use gantry_tests::in_process;
use master::context::MasterContext;
use master::context::options::MasterOptions;
use planner::control::ControlSettings;
use scheduler::master::Master;
use serde_json::{Value, json};
use spec::primitives::resources::Resources;
use spec::task::runtime::Runtimes;
use spec::validation::features::Features;
use spec::wire::{
    AgentInfo, AgentMessage, Assignments, FRAME_BYTES_MAX, Fence, Hello, MAGIC, MasterMessage, TaskReport,
    TaskState, VERSION, Welcome,
};
use state::State;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

/// Maximum duration of any wait in these tests; it expires only if a test fails.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

pub type AgentStream = Framed<TcpStream, LengthDelimitedCodec>;

/// Starts a master in a new directory on free ports. It declares an agent lost after `agent_timeout_millis`.
pub async fn master(agent_timeout_millis: u64) -> (TempDir, Master) {
    let dir = tempfile::tempdir().unwrap();
    let master = master_in(dir.path(), agent_timeout_millis).await;
    (dir, master)
}

/// Starts a master in this directory on free ports, as [`master`] does.
pub async fn master_in(dir: &Path, agent_timeout_millis: u64) -> Master {
    let control = ControlSettings { agent_timeout_millis, ..ControlSettings::default() };
    in_process::start_master(dir, MasterOptions { control, ..MasterOptions::on_free_ports("m1") }).await
}

/// Waits until the state satisfies `wanted`, and returns it.
pub async fn until(cluster: &MasterContext, what: &str, wanted: impl Fn(&State) -> bool) -> Arc<State> {
    let mut changes = cluster.subscribe();
    let waiting = async {
        loop {
            let state = cluster.state();
            if wanted(&state) {
                return state;
            }
            let _ = changes.recv().await;
        }
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, waiting).await.unwrap_or_else(|_| panic!("timed out: {what}"))
}

/// Deploys `/web` with this number of instances.
pub async fn deploy(cluster: &MasterContext, instances: u32) {
    deploy_where(cluster, instances, json!([])).await;
}

/// Deploys `/web` with this number of instances and these constraints.
pub async fn deploy_where(cluster: &MasterContext, instances: u32, constraints: Value) {
    let document = json!({"id": "/web", "cmd": "sleep 100", "cpus": 0.1, "mem": 32, "instances": instances,
        "portDefinitions": [{"port": 0}], "constraints": constraints,
        "unreachableStrategy": {"inactiveAfterSeconds": 300, "expungeAfterSeconds": 600}});
    in_process::store_apps(cluster, spec::app::create(&document, &Features::default())).await;
}

pub fn app() -> AppId {
    AppId::parse("/web").unwrap()
}

/// Returns the hello of a new agent.
pub fn hello() -> Hello {
    Hello {
        protocol: VERSION,
        agent_id: None,
        cluster_id: None,
        fence: Fence::default(),
        info: AgentInfo {
            key: None,
            architectures: Vec::new(),
            recorded_protocol: 0,
            outside: Default::default(),
            hostname: "a".to_owned(),
            ip: Ipv4Addr::LOCALHOST.into(),
            capacity: Resources { cpus_milli: 4000, mem_mib: 4096, disk_mib: 10_000, gpus: 0 },
            ports: vec![(31_000, 32_000)],
            attributes: Default::default(),
            runtimes: Runtimes::default(),
            version: "test".to_owned(),
            fixed_ports: Vec::new(),
            role: String::new(),
            devices: Vec::new(),
        },
        tasks: Vec::new(),
        raft_group: None,
        conditions: Default::default(),
        copied_dir: None,
    }
}

/// Returns the hello with which the agent of this welcome reconnects.
pub fn hello_back(welcome: &Welcome, tasks: Vec<TaskReport>) -> Hello {
    let (agent_id, cluster_id) = (Some(welcome.agent_id.clone()), Some(welcome.cluster_id));
    Hello { agent_id, cluster_id, fence: welcome.fence, tasks, raft_group: welcome.raft_group, ..hello() }
}

pub fn report(task: &TaskId, seq: u64, state: TaskState) -> TaskReport {
    TaskReport::new(task.clone(), seq, state, Timestamp::default())
}

/// Connects to a master and sends the protocol's magic bytes.
pub async fn connect(master: &Master) -> AgentStream {
    let mut stream = TcpStream::connect(master.cluster().options.rpc).await.unwrap();
    stream.write_all(&MAGIC).await.unwrap();
    Framed::new(stream, LengthDelimitedCodec::builder().max_frame_length(FRAME_BYTES_MAX).new_codec())
}

/// The connection of an agent that a master has accepted.
pub struct TestAgent {
    stream: AgentStream,
    pub welcome: Welcome,
}

impl TestAgent {
    /// Connects an agent that must be accepted.
    pub async fn join(master: &Master, hello: Hello) -> Self {
        match Self::try_join(master, hello).await {
            Ok(agent) => agent,
            Err(other) => panic!("the agent was refused: {other:?}"),
        }
    }

    /// Connects an agent. If it is not accepted, returns the master's message, or `None` if the connection
    /// was closed.
    pub async fn try_join(master: &Master, hello: Hello) -> Result<Self, Option<MasterMessage>> {
        let mut stream = connect(master).await;
        send_message(&mut stream, AgentMessage::Hello(Box::new(hello))).await;
        match receive(&mut stream).await {
            Some(MasterMessage::Welcome(welcome)) => Ok(Self { stream, welcome }),
            other => Err(other),
        }
    }

    /// Connects an agent and waits for its complete set of assignments.
    pub async fn join_complete(master: &Master, hello: Hello) -> (Self, Assignments) {
        let mut agent = Self::join(master, hello).await;
        let assignments = agent.next_assignments().await;
        assert!(assignments.complete);
        (agent, assignments)
    }

    pub async fn send(&mut self, message: AgentMessage) {
        send_message(&mut self.stream, message).await;
    }

    /// Reports one task and waits for the acknowledgement.
    pub async fn report(&mut self, report: TaskReport) {
        let seq = report.seq;
        self.send(AgentMessage::Reports(vec![report])).await;
        loop {
            if let MasterMessage::Acknowledged { seq: up_to } = self.next().await {
                return assert_eq!(up_to, seq);
            }
        }
    }

    /// Returns the next message that is neither a heartbeat nor about masters.
    pub async fn next(&mut self) -> MasterMessage {
        self.next_matching(|message| !matches!(message, MasterMessage::Masters { .. })).await
    }

    /// Returns the next message that is no heartbeat and satisfies `wanted`.
    pub async fn next_matching(&mut self, wanted: impl Fn(&MasterMessage) -> bool) -> MasterMessage {
        loop {
            let message = receive_any(&mut self.stream).await.expect("the master keeps the connection open");
            if message != MasterMessage::Heartbeat && wanted(&message) {
                return message;
            }
        }
    }

    /// Returns the next assignments.
    pub async fn next_assignments(&mut self) -> Assignments {
        loop {
            if let MasterMessage::Assignments(assignments) = self.next().await {
                return assignments;
            }
        }
    }

    /// Waits until the master closes the connection.
    pub async fn closed(&mut self) {
        while receive(&mut self.stream).await.is_some() {}
    }

    /// Waits for a heartbeat of the master and ignores all other messages.
    pub async fn next_heartbeat(&mut self) {
        while receive_any(&mut self.stream).await.expect("the master keeps the connection open")
            != MasterMessage::Heartbeat
        {}
    }

    /// Sends heartbeats in the background until dropped.
    pub fn keep_alive(mut self) -> tokio_util::task::AbortOnDropHandle<()> {
        tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
            loop {
                self.send(AgentMessage::Heartbeat).await;
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
        }))
    }
}

/// Connects, sends one message and returns the response.
pub async fn send_first(master: &Master, message: AgentMessage) -> Option<MasterMessage> {
    let mut stream = connect(master).await;
    send_message(&mut stream, message).await;
    receive(&mut stream).await
}

async fn send_message(stream: &mut AgentStream, message: AgentMessage) {
    // If the master has closed the connection, the next read says so.
    let _ = stream.send(Bytes::from(message.encode().unwrap())).await;
}

/// Returns the next message that is no heartbeat, or `None` if the connection was closed.
pub async fn receive(stream: &mut AgentStream) -> Option<MasterMessage> {
    loop {
        match receive_any(stream).await? {
            MasterMessage::Heartbeat => {}
            message => return Some(message),
        }
    }
}

async fn receive_any(stream: &mut AgentStream) -> Option<MasterMessage> {
    let frame = tokio::time::timeout(RESPONSE_TIMEOUT, stream.next())
        .await
        .expect("the master sends a message in time");
    Some(MasterMessage::decode(&frame?.ok()?).unwrap())
}
