//! A fake master that sends and receives single messages. The tests in `agent/tests` use it as well.

#![allow(missing_docs, dead_code, reason = "each test program uses its part")]

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use base::ids::{AgentId, TaskId};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use spec::wire::exec::ExecMessage;
use spec::wire::{
    AgentMessage, FRAME_BYTES_MAX, Fence, Hello, MAGIC, MasterMessage, ResourceUsage, TaskReport, TaskState,
    Usage, VERSION, Welcome,
};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::codec::{Framed, LengthDelimitedCodec};
use uuid::Uuid;

/// Timeout of every wait in these tests; reached only if something is wrong.
const PATIENCE: Duration = Duration::from_secs(20);
/// Number of a stream whose end shows that the agent has received all messages before.
const SETTLED: u64 = u64::MAX;

type Frames = Framed<TcpStream, LengthDelimitedCodec>;

pub struct FakeMaster(TcpListener);

/// The connection of one agent.
pub struct AgentPeer {
    stream: Frames,
    pub hello: Hello,
    /// Highest report number received.
    pub seq: u64,
    seen: Vec<TaskReport>,
    /// Messages that were received and not handled.
    early: VecDeque<AgentMessage>,
    /// The usage of the agent's tasks.
    pub used: BTreeMap<TaskId, ResourceUsage>,
}

impl FakeMaster {
    pub async fn bind() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    pub fn address(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }

    /// Waits for an agent, and accepts its registration as the leader of this term.
    pub async fn join(&self, term: u64, index: u64) -> AgentPeer {
        self.join_when(|_| true, (term, index)).await
    }

    /// Waits for an agent whose registration matches, and accepts it as the leader of this term. An agent leaves a master
    /// that has not answered for a second, which happens on a busy machine. Then it comes again.
    pub(crate) async fn join_when(
        &self,
        wanted: impl Fn(&Hello) -> bool,
        (term, index): (u64, u64),
    ) -> AgentPeer {
        loop {
            let mut peer = self.accept_until(&wanted).await;
            peer.send(welcome(1, term, index)).await;
            if peer.is_settled().await {
                return peer;
            }
        }
    }

    /// Sends this answer to every agent that registers, as often as it comes.
    pub(crate) async fn turn_away(&self, answer: MasterMessage) -> Infallible {
        loop {
            let mut peer = self.accept().await;
            peer.send(answer.clone()).await;
            peer.until_closed().await;
        }
    }

    /// Waits for the next connection that registers.
    pub async fn accept(&self) -> AgentPeer {
        self.accept_until(|_| true).await
    }

    /// Waits for a connection whose registration matches; others are closed.
    pub(crate) async fn accept_until(&self, wanted: impl Fn(&Hello) -> bool) -> AgentPeer {
        let accepting = async {
            loop {
                if let Some(peer) = self.accept_one().await.filter(|peer| wanted(&peer.hello)) {
                    return peer;
                }
            }
        };
        tokio::time::timeout(PATIENCE, accepting).await.expect("no agent has registered")
    }

    /// Waits for a connection that asks for the leader, and sends this answer.
    pub(crate) async fn answer_find_leader(&self, answer: MasterMessage) {
        let (mut stream, message) =
            tokio::time::timeout(PATIENCE, self.open()).await.expect("no agent has asked for the leader");
        assert_eq!(message, Some(AgentMessage::FindLeader));
        send(&mut stream, answer).await;
    }

    async fn open(&self) -> (Frames, Option<AgentMessage>) {
        let (mut stream, _) = self.0.accept().await.unwrap();
        let mut magic = [0; 4];
        // A client that closes the connection at once sends nothing.
        let has_magic = stream.read_exact(&mut magic).await.is_ok();
        assert!(!has_magic || magic == MAGIC);
        let codec = LengthDelimitedCodec::builder().max_frame_length(FRAME_BYTES_MAX).new_codec();
        let mut stream = Framed::new(stream, codec);
        let frame = stream.next().await.and_then(Result::ok);
        let message = frame.map(|frame| AgentMessage::decode(&frame).unwrap());
        (stream, message)
    }

    async fn accept_one(&self) -> Option<AgentPeer> {
        let (stream, Some(AgentMessage::Hello(hello))) = self.open().await else { return None };
        let seq = hello.tasks.iter().map(|report| report.seq).max().unwrap_or(0);
        let (seen, early, used) = (Vec::new(), VecDeque::new(), BTreeMap::new());
        Some(AgentPeer { stream, hello: *hello, seq, seen, early, used })
    }
}

async fn send(stream: &mut Frames, message: MasterMessage) {
    stream.send(Bytes::from(message.encode().unwrap())).await.unwrap();
}

/// Accepts a registration, as the leader of this term in the cluster with this number.
pub fn welcome(cluster: u128, term: u64, index: u64) -> MasterMessage {
    MasterMessage::Welcome(Welcome {
        protocol: VERSION,
        agent_id: AgentId::new("c-S1"),
        cluster_id: Uuid::from_u128(cluster),
        fence: Fence { term, index },
        dns: Vec::new(),
        dns_domain: "mesos".to_owned(),
        raft_group: None,
    })
}

impl AgentPeer {
    pub async fn send(&mut self, message: MasterMessage) {
        send(&mut self.stream, message).await;
    }

    /// Sends a message, unless the agent has left.
    async fn try_send(&mut self, message: MasterMessage) {
        let _has_left = self.stream.send(Bytes::from(message.encode().unwrap())).await;
    }

    /// Receives a message; `None` if the agent has closed the connection.
    async fn receive(&mut self) -> Option<AgentMessage> {
        let frame = tokio::time::timeout(PATIENCE, self.stream.next()).await;
        let frame = frame.expect("no message from the agent").and_then(Result::ok)?;
        Some(AgentMessage::decode(&frame).unwrap())
    }

    /// Waits until the agent has received all messages; returns whether it is still connected.
    pub async fn is_settled(&mut self) -> bool {
        self.try_send(MasterMessage::OpenUsage { stream: SETTLED, tasks: Vec::new() }).await;
        while let Some(message) = self.receive().await {
            if matches!(message, AgentMessage::StreamEnd { stream: SETTLED, .. }) {
                return true;
            }
            self.early.push_back(message);
        }
        false
    }

    /// Answers the agent until it closes the connection.
    pub async fn until_closed(&mut self) {
        let answering = async {
            while self.receive().await.is_some() {
                self.try_send(MasterMessage::Heartbeat).await;
            }
        };
        tokio::time::timeout(PATIENCE, answering).await.expect("the agent has not closed the connection");
    }

    /// The next message other than a heartbeat; heartbeats are answered.
    async fn next(&mut self) -> AgentMessage {
        loop {
            let message = match self.early.pop_front() {
                Some(message) => message,
                None => self.receive().await.expect("the agent closed the connection"),
            };
            match message {
                AgentMessage::Renew { sent_millis } => {
                    self.try_send(MasterMessage::Renewed { sent_millis }).await
                }
                message => return self.noted(message).await,
            }
        }
    }

    /// Records usage in a message, and answers it.
    async fn noted(&mut self, message: AgentMessage) -> AgentMessage {
        let usage = match &message {
            AgentMessage::Usage(usage) => {
                self.used.clear();
                usage
            }
            AgentMessage::UsageChanges(usage) => usage,
            _ => return message,
        };
        self.used.extend(usage.tasks.iter().cloned());
        self.send(MasterMessage::Heartbeat).await;
        message
    }

    /// The first report with this state of the task.
    pub async fn until(&mut self, task: &TaskId, state: TaskState) -> TaskReport {
        self.report(|report| report.task == *task && report.state == state).await
    }

    /// The first matching report among those received, or the next one.
    pub async fn report(&mut self, wanted: impl Fn(&TaskReport) -> bool) -> TaskReport {
        if let Some(report) = self.seen.iter().find(|report| wanted(report)) {
            return report.clone();
        }
        loop {
            let AgentMessage::Reports(reports) = self.next().await else {
                continue;
            };
            for report in reports {
                assert!(report.seq > self.seq, "report numbers always increase");
                self.seq = report.seq;
                self.seen.push(report);
            }
            if let Some(report) = self.seen.iter().find(|report| wanted(report)) {
                return report.clone();
            }
        }
    }

    pub async fn usage(&mut self) -> Usage {
        loop {
            if let AgentMessage::Usage(usage) | AgentMessage::UsageChanges(usage) = self.next().await {
                return usage;
            }
        }
    }

    /// Receives a log to its end; returns the text and the error, if any.
    pub async fn log(&mut self, stream: u64) -> (String, Option<String>) {
        let (parts, error) = self.stream(stream).await;
        (String::from_utf8(parts.concat()).unwrap(), error)
    }

    /// Receives the messages of an exec session to its end.
    pub async fn exec(&mut self, stream: u64) -> Vec<ExecMessage> {
        let (messages, error) = self.stream(stream).await;
        assert_eq!(error, None);
        messages.iter().map(|message| ExecMessage::decode(message).unwrap()).collect()
    }

    /// Receives the parts of a stream to its end, and the error, if any.
    pub async fn stream(&mut self, wanted: u64) -> (Vec<Vec<u8>>, Option<String>) {
        let mut parts = Vec::new();
        loop {
            match self.next().await {
                AgentMessage::StreamData { stream, data } if stream == wanted => parts.push(data),
                AgentMessage::StreamEnd { stream, error } if stream == wanted => return (parts, error),
                AgentMessage::StreamFailed { stream, error } if stream == wanted => {
                    return (parts, Some(error.to_string()));
                }
                _ => {}
            }
        }
    }
}
