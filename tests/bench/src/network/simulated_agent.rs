//! An agent that only speaks the protocol. Unlike a hollow one, it joins the cluster network, gives its containers addresses, and
//! counts the updates of its tables. It does not read them, because a thousand copies would not fit into memory.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, bail};
use base::time::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use routes::IngressReport;
use spec::primitives::resources::Resources;
use spec::wire::network::{Ipv4Net, NetworkReport};
use spec::wire::{
    AGENT_HEARTBEAT_MILLIS, AgentInfo, AgentMessage, Fence, Hello, MAGIC, MasterMessage, TaskReport,
    TaskState, VERSION,
};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// The first agents also run an ingress.
const INGRESSES: u16 = 10;

/// What an agent and the benchmark share.
#[derive(Clone, Default)]
pub(super) struct SimulatedAgent(Arc<Mutex<AgentRecord>>);

#[derive(Default)]
pub(super) struct AgentRecord {
    pub(super) subnet: Option<Ipv4Net>,
    /// The size of the frames with updates.
    pub(super) bytes: usize,
    /// When updates have arrived.
    pub(super) updates: Vec<Instant>,
}

impl SimulatedAgent {
    pub(super) fn record(&self) -> MutexGuard<'_, AgentRecord> {
        self.0.lock()
    }

    /// Runs until its first session ends.
    pub(super) async fn run(self, number: u16, leader: SocketAddr) -> anyhow::Result<()> {
        let mut stream = BufReader::new(TcpStream::connect(leader).await?);
        stream.get_ref().set_nodelay(true)?;
        stream.write_all(&MAGIC).await?;
        let mut outgoing = vec![hello(number)];
        let mut heartbeats = tokio::time::interval(Duration::from_millis(AGENT_HEARTBEAT_MILLIS));
        let mut tasks = BTreeMap::new();
        let mut seq = 0;
        let ingress = |version| {
            let report =
                IngressReport { version, is_on_demand: number >= INGRESSES, ..IngressReport::default() };
            serde_json::to_vec(&report).map(AgentMessage::Ingress)
        };
        loop {
            for message in outgoing.drain(..) {
                let frame = message.encode()?;
                stream.write_all(&[&(frame.len() as u32).to_be_bytes()[..], &frame].concat()).await?;
            }
            tokio::select! {
                _ = heartbeats.tick() => {
                    outgoing.push(AgentMessage::Heartbeat);
                    continue;
                }
                _ = stream.fill_buf() => {}
            }
            let mut frame = vec![0; stream.read_u32().await? as usize];
            stream.read_exact(&mut frame).await?;
            let message: MasterMessage = MasterMessage::decode(&frame)?;
            if matches!(message, MasterMessage::Network(_) | MasterMessage::Routes(_)) {
                self.record().bytes += size_of::<u32>() + frame.len();
                self.record().updates.push(Instant::now());
            }
            match message {
                MasterMessage::Refused { reason } => bail!(reason),
                MasterMessage::Welcome(_) => {
                    let key = Some(std::array::from_fn(|_| fastrand::u8(..)));
                    let report = NetworkReport { key, is_ready: true, ..NetworkReport::default() };
                    outgoing = vec![AgentMessage::Network(serde_json::to_vec(&report)?), ingress(0)?];
                }
                MasterMessage::Routes(part) if part.is_last => outgoing.push(ingress(part.version)?),
                MasterMessage::PrePull(request) => {
                    outgoing.push(AgentMessage::StreamEnd { stream: request.stream, error: None })
                }
                MasterMessage::Assignments(assignments) => {
                    let now = Timestamp::from_millis(UNIX_EPOCH.elapsed()?.as_millis() as u64);
                    let mut reports = Vec::new();
                    for kill in assignments.to_kill {
                        seq += 1;
                        tasks.retain(|_, task| *task != kill.task);
                        reports.push(TaskReport::new(kill.task, seq, TaskState::Killed, now));
                    }
                    for run in assignments.to_run {
                        seq += 1;
                        // In turn, so that the end of a task and the start of the next never cancel out in one update.
                        let hosts = self.record().subnet.context("no subnet")?.hosts().skip(1);
                        let mut in_turn = hosts.clone().skip(seq as usize).chain(hosts);
                        let address =
                            in_turn.find(|address| !tasks.contains_key(address)).context("no address")?;
                        tasks.insert(address, run.task.clone());
                        let report = TaskReport::new(run.task, seq, TaskState::Running, now);
                        reports.push(TaskReport { addresses: vec![address.into()], ..report });
                    }
                    outgoing.extend((!reports.is_empty()).then_some(AgentMessage::Reports(reports)));
                }
                _ => {}
            }
        }
    }
}

/// Its host name is its number.
fn hello(number: u16) -> AgentMessage {
    let info = AgentInfo {
        hostname: number.to_string(),
        ip: IpAddr::V4(Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 1).to_bits() + u32::from(number))),
        capacity: Resources { cpus_milli: 4000, mem_mib: 65_536, disk_mib: 10_000, gpus: 0 },
        version: env!("CARGO_PKG_VERSION").to_owned(),
        key: None,
        architectures: Vec::new(),
        recorded_protocol: 0,
        outside: Default::default(),
        ports: vec![(31_000, 32_000)],
        attributes: Default::default(),
        runtimes: Default::default(),
        fixed_ports: Vec::new(),
        role: String::new(),
        devices: Vec::new(),
    };
    let fence = Fence::default();
    let hello = Hello {
        protocol: VERSION,
        agent_id: None,
        cluster_id: None,
        fence,
        info,
        tasks: Vec::new(),
        raft_group: None,
        conditions: Default::default(),
        copied_dir: None,
    };
    AgentMessage::Hello(Box::new(hello))
}
