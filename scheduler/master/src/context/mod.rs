//! What all parts of one master share, in a [`MasterContext`]: through it they propose commands and follow the replicated state.
//! It also has what is not replicated, such as measured usage and the reasons why tasks wait. It makes no decisions.

mod agent_calls;
pub mod app_loads;
pub mod caller;
pub mod connections;
pub mod disk_guard;
pub mod keys;
pub mod leader_probes;
mod master_clocks;
pub mod memory_guard;
pub mod notifier;
pub mod options;
mod pipe;
pub mod transfer_activity;
mod tree_sources;
mod visible;
pub mod volume_activity;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use base::ids::{AgentId, AppId, MasterId, TaskId};
use diagnosis::measured::ingresses::IngressSummaries;
use diagnosis::measured::master_status::MasterStatus;
use diagnosis::measured::usage::{UsageReport, UsageReports, UsageUpdate};
use diagnosis::problems::ProblemTimes;
use dns::DnsMetrics;
use identity::NodeStream;
use imbl::OrdMap;
use planner::control::IngressBackends;
use planner::placement::{QueueReport, RunReasons};
use planner::queue::QueueView;
use routes::IngressReport;
use spec::wire::{OpenExec, OpenLog, PrePull, StreamError};
use state::agent_condition::{AgentConditions, ObservedConditions};
use state::{AppliedEntry, Command, FeatureLevel, MasterInfo, Outcome, State};
use system::clock::JumpDetector;
use system::connection_limits::UnreadBytes;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::context::app_loads::AppLoads;
use crate::context::disk_guard::DiskGuard;
use crate::context::keys::MasterTls;
use crate::context::leader_probes::LeaderProbes;
use crate::context::master_clocks::MasterClocks;
use crate::context::memory_guard::MemoryGuard;
use crate::context::options::MasterOptions;
pub use crate::context::pipe::Pipe;
use crate::context::transfer_activity::TransferActivity;
use crate::context::tree_sources::SourcePools;
use crate::context::volume_activity::VolumeActivity;

/// Capacity of the command queue: one command for every agent that a master accepts.
const COMMANDS_MAX: usize = 16_384;
/// Parts of a task's stream that are on their way to its reader. The session of the agent holds back the rest, and counts it.
const STREAM_PARTS_MAX: usize = 1;
/// Time for a request to reach the agent's session.
const STREAM_TIMEOUT: Duration = Duration::from_secs(5);
/// Entries that a reader of [`MasterContext::subscribe`] may lag behind before it gets the error that it
/// missed some.
const APPLIED_BACKLOG: usize = 8192;

/// The current term and its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The current term.
    pub term: u64,
    /// Whether this master leads and has applied all entries of earlier terms.
    pub leading: bool,
    /// The leader, if known.
    pub leader: Option<MasterId>,
    /// `host:port` of the leader's REST, if known. A new address of the same leader is a change of the leadership, so that
    /// requests which wait for the leader are sent there.
    pub leader_http: Option<String>,
}

impl Leadership {
    /// Returns name and addresses of the leader, if known. `own` are those of this master: when it begins to lead, its record in
    /// the state may be missing or outdated.
    pub fn leader_info<'a>(&self, state: &'a State, own: &'a MasterInfo) -> Option<&'a MasterInfo> {
        if self.leading {
            return Some(own);
        }
        self.leader.and_then(|leader| state.masters.get(&leader)).map(|master| &master.info)
    }
}

/// The leadership as the log has reported it last.
#[derive(Debug, Default)]
struct ReportedLeadership {
    leadership: Leadership,
    /// Whether it may be out of date, so that this master must not lead.
    is_suspended: bool,
}

impl ReportedLeadership {
    /// Returns the leadership that counts for all parts of this master.
    fn effective(&self) -> Leadership {
        match self.is_suspended && self.leadership.leading {
            true => Leadership { term: self.leadership.term, ..Leadership::default() },
            false => self.leadership.clone(),
        }
    }
}

/// Why a command got no outcome, or a read was not confirmed. Only with `OutcomeUnknown` and `Closed` a command may have
/// taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// Nothing was done: only the leader accepts commands.
    #[error("this master does not lead")]
    NotLeader,
    /// Nothing was done, and a retry would fail as well.
    #[error(
        "the change takes {bytes} bytes in the replicated log, more than the {limit} of an entry: make it smaller, or split it"
    )]
    TooLarge {
        /// The size of the command.
        bytes: usize,
        /// The largest size that an entry holds.
        limit: usize,
    },
    /// Nothing was done: the cluster is being upgraded, and a master with the old version could not read the
    /// command.
    #[error(
        "not all masters know this change yet: it needs feature level {needed}, and the cluster is at {level}. Upgrade \
         the masters that `clusterctl masters` shows with an older version"
    )]
    Upgrading {
        /// The feature level that the command needs.
        needed: FeatureLevel,
        /// The feature level that all masters read.
        level: FeatureLevel,
    },
    /// Nothing was done: the command would add something to the state, and the masters have hardly any memory left.
    #[error(
        "the leader's machine has only {available_mib} MiB of memory left, and the leader uses much of the rest: nothing \
         is added before apps, jobs or lost agents are removed, or the masters have more memory"
    )]
    MemoryScarce {
        /// What is left, in MiB.
        available_mib: u64,
    },
    /// Nothing was done: the command is large or would add something to the state, and a majority of the masters needs disks
    /// that are nearly full.
    #[error(
        "the disks of these masters are nearly full, and the cluster cannot go on without them: {masters}. Nothing is added \
         and no large change is made before they have more space"
    )]
    DiskScarce {
        /// Their names.
        masters: String,
    },
    /// Nothing was done: the command queue is full, or leadership is being transferred.
    #[error("too many commands are waiting, or leadership is being transferred; try again")]
    Busy,
    /// Nothing was done: a read was not confirmed in time.
    #[error("This master could not make sure in time that it still leads")]
    ReadTimedOut,
    /// The command was not confirmed in time: the outcome is unknown.
    #[error("the command was not confirmed in time; it may or may not have taken effect")]
    OutcomeUnknown,
    /// The master stops: the outcome is unknown, and no later answer follows.
    #[error("this master is shutting down")]
    Closed,
}

/// A command that waits for its outcome.
#[derive(Debug)]
pub struct PendingCommand {
    /// The command.
    pub command: Command,
    /// Receives the outcome.
    pub outcome_sender: oneshot::Sender<Result<Outcome, CommandError>>,
}

/// A request for a stream of a task, which the session of the task's agent serves.
#[derive(Debug)]
pub struct TaskStreamRequest {
    /// The agent of the task.
    pub agent: AgentId,
    /// What the agent has to send.
    pub source: StreamSource,
    /// Receives the parts; dropping the receiver ends the stream. An `Err` is the last part.
    pub parts: mpsc::Sender<StreamPart>,
    /// Counts the parts that wait, if a client reads them.
    pub unread: Option<UnreadBytes>,
    /// Receives whether the agent has been asked.
    pub answer: oneshot::Sender<Result<(), StreamError>>,
}

/// A part of a task's log, or a message of an exec session.
pub type StreamPart = Result<Vec<u8>, StreamError>;

/// What an agent sends. The session sets the number of the stream.
#[derive(Debug)]
pub enum StreamSource {
    /// The log of a task.
    Log(OpenLog),
    /// The output of a command in a task, which gets these messages of its client.
    Exec(OpenExec, mpsc::Receiver<Vec<u8>>),
    /// What these tasks have used within the last hour: a [`TaskUsageHistory`](spec::streams::usage_history::TaskUsageHistory)
    /// for each.
    Usage(Vec<TaskId>),
    /// Nothing: the stream ends when the agent has pulled the image of an app.
    PrePull(PrePull),
    /// Nothing: the agent opens a tunnel, which is sent here.
    Tunnel(oneshot::Sender<NodeStream>),
}

/// A request to the replicated group: a read barrier, or a question about its members or a change of them.
/// Served by `membership`.
#[derive(Debug)]
pub enum RaftRequest {
    /// Answers when this master has applied everything that was acknowledged before the request.
    ReadBarrier(oneshot::Sender<Result<(), CommandError>>),
    /// Lists the masters. Any master can answer.
    List(oneshot::Sender<Result<Vec<MasterStatus>, CommandError>>),
    /// Removes a master from the group and then from the state. A leader that removes itself first transfers
    /// leadership.
    Remove {
        /// The master to remove.
        id: MasterId,
        /// Receives the result; an error is a sentence for people.
        answer: oneshot::Sender<Result<(), MembershipError>>,
    },
    /// Transfers leadership to another master.
    Transfer {
        /// The new leader; `None` chooses the master with the longest log.
        to: Option<MasterId>,
        /// Receives the result once another master leads, or the error.
        answer: oneshot::Sender<Result<(), MembershipError>>,
    },
}

/// Why a change of the masters was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// The request failed like any other command.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The master does not exist.
    #[error("Master {0} does not exist")]
    Unknown(MasterId),
    /// The change would endanger the cluster, for this reason.
    #[error("{0}")]
    Refused(String),
}

/// What all parts of one master share.
#[derive(Debug)]
pub struct MasterContext {
    /// The options that the master was started with.
    pub options: MasterOptions,
    state: ArcSwap<State>,
    applied: broadcast::Sender<Arc<AppliedEntry>>,
    commands: mpsc::Sender<PendingCommand>,
    streams: mpsc::Sender<TaskStreamRequest>,
    raft_requests: mpsc::Sender<RaftRequest>,
    leadership: watch::Sender<Leadership>,
    reported_leadership: Mutex<ReportedLeadership>,
    /// The id of the group of masters, once the log is open.
    pub raft_group: OnceLock<Uuid>,
    /// What to do with this master, once another one has refused it because the cluster was restored or recovered without it.
    pub superseded: OnceLock<String>,
    /// Number of times that a snapshot has replaced the state.
    restored: watch::Sender<u64>,
    /// Why tasks wait, by app; the control loop replaces the whole map.
    pub queue_reports: ArcSwap<OrdMap<AppId, Arc<QueueReport>>>,
    /// Why runs wait for an agent; the control loop replaces the whole map.
    pub waiting_runs: ArcSwap<RunReasons>,
    /// The order of what waits for a place, and the holds; the control loop replaces it.
    pub queue: ArcSwap<QueueView>,
    /// Since when masters and agents have problems; maintained by the leader's `problem_reporter`.
    pub problem_times: ArcSwap<ProblemTimes>,
    usage: RwLock<UsageReports>,
    /// The load of apps over time.
    pub loads: AppLoads,
    /// What connected agents have last said of the cluster network; maintained by the agent server of the leader.
    pub network_reports: ArcSwap<BTreeMap<AgentId, Arc<spec::wire::network::NetworkReport>>>,
    /// The last report of each connected agent that runs an ingress; maintained by the agent server of the leader.
    pub ingresses: ArcSwap<BTreeMap<AgentId, Arc<IngressReport>>>,
    /// What the hosts of routes resolve to on the leader.
    pub host_addresses: ArcSwap<diagnosis::measured::host_addresses::HostAddresses>,
    /// The backends that they use, for the control loop.
    pub(crate) ingress_backends: ArcSwap<IngressBackends>,
    /// The last log index whose table all of them have; `None` while there is no ingress.
    pub(crate) ingress_index: watch::Sender<Option<u64>>,
    /// Number of agents that have a session with this master; maintained by the agent server.
    pub agent_sessions: AtomicUsize,
    /// Number of agents that are overdue but not declared lost, because too many were declared lost lately or
    /// hardly any agent answers; maintained by the agent server.
    pub agents_held_back: AtomicUsize,
    /// The counters of this master's DNS server, once it has been started.
    pub dns_metrics: OnceLock<Arc<DnsMetrics>>,
    /// When it has last answered for which names.
    pub asked_names: OnceLock<Arc<dns::AskedNames>>,
    /// What keeps new tasks away from agents; maintained by the agent server of the leader.
    agent_conditions: watch::Sender<Arc<AgentConditions>>,
    /// The last term of this leader for which `agent_conditions` are known.
    conditions_term: watch::Sender<u64>,
    /// Has a receiver for each agent that may be in the state already, while its conditions are not yet in `agent_conditions`.
    pub(crate) placement_holds: watch::Sender<()>,
    /// The keys of this master, with which it opens and accepts connections.
    pub tls: MasterTls,
    /// Whether this master is short of memory.
    pub memory: MemoryGuard,
    /// How well the disks of the masters are.
    pub disks: DiskGuard,
    /// Which masters do not reach the REST API of the leader.
    pub leader_probes: LeaderProbes,
    /// What notification channels are to be told.
    pub notifier: notifier::Notifier,
    /// The transfers and measurements of persistent volumes.
    pub volumes: VolumeActivity,
    /// The transfers between agents.
    pub transfers: TransferActivity,
    pub(crate) tree_sources: SourcePools,
    /// The clock of the last leader, if that was another master. This one may be ahead of it, and compares them when it leads.
    pub(crate) leader_clock: ArcSwapOption<JumpDetector>,
    /// The clocks of the masters' machines.
    pub(crate) clocks: MasterClocks,
    started: Instant,
}

/// The receiving ends of the queues, each taken by one part of the master.
#[derive(Debug)]
pub struct Receivers {
    /// Commands, for the proposer.
    pub commands: mpsc::Receiver<PendingCommand>,
    /// Requests for streams of tasks, for the agent server.
    pub streams: mpsc::Receiver<TaskStreamRequest>,
    /// Requests to the replicated group, read barriers included, for `membership`.
    pub raft_requests: mpsc::Receiver<RaftRequest>,
}

impl MasterContext {
    /// Creates a handle with an empty state, and the receivers of its queues.
    pub fn new(options: MasterOptions) -> (Arc<Self>, Receivers) {
        let (commands, command_receiver) = mpsc::channel(COMMANDS_MAX);
        let (streams, stream_receiver) = mpsc::channel(64);
        let (raft_requests, raft_receiver) = mpsc::channel(4096);
        let cluster = Self {
            tls: MasterTls::new(&options),
            memory: MemoryGuard::default(),
            disks: DiskGuard::default(),
            leader_probes: LeaderProbes::default(),
            notifier: notifier::Notifier::default(),
            volumes: VolumeActivity::default(),
            transfers: TransferActivity::new(options.relay_limit),
            tree_sources: SourcePools::default(),
            leader_clock: ArcSwapOption::default(),
            clocks: MasterClocks::default(),
            options,
            state: ArcSwap::default(),
            applied: broadcast::channel(APPLIED_BACKLOG).0,
            commands,
            streams,
            raft_requests,
            leadership: watch::Sender::default(),
            reported_leadership: Mutex::default(),
            raft_group: OnceLock::new(),
            superseded: OnceLock::new(),
            restored: watch::Sender::default(),
            queue_reports: ArcSwap::default(),
            waiting_runs: ArcSwap::default(),
            queue: ArcSwap::default(),
            problem_times: ArcSwap::default(),
            usage: RwLock::default(),
            loads: AppLoads::default(),
            ingresses: ArcSwap::default(),
            host_addresses: ArcSwap::default(),
            network_reports: ArcSwap::default(),
            ingress_backends: ArcSwap::default(),
            ingress_index: watch::Sender::default(),
            agent_sessions: AtomicUsize::new(0),
            agents_held_back: AtomicUsize::new(0),
            dns_metrics: OnceLock::new(),
            asked_names: OnceLock::new(),
            agent_conditions: watch::Sender::default(),
            conditions_term: watch::Sender::default(),
            placement_holds: watch::Sender::default(),
            started: Instant::now(),
        };
        (
            Arc::new(cluster),
            Receivers { commands: command_receiver, streams: stream_receiver, raft_requests: raft_receiver },
        )
    }

    /// Proposes a command and waits until it is replicated and applied.
    pub async fn propose(&self, command: Command) -> Result<Outcome, CommandError> {
        if let Some(available_mib) = self.memory.scarce_mib()
            && memory_guard::adds_to_state(&command, &self.state())
        {
            return Err(CommandError::MemoryScarce { available_mib });
        }
        if let Some(masters) = self.disks.scarce()
            && memory_guard::adds_to_state(&command, &self.state())
        {
            return Err(CommandError::DiskScarce { masters });
        }
        let (outcome_sender, outcome) = oneshot::channel();
        self.commands.try_send(PendingCommand { command, outcome_sender }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => CommandError::Busy,
            mpsc::error::TrySendError::Closed(_) => CommandError::Closed,
        })?;
        outcome.await.map_err(|_| CommandError::Closed)?
    }

    /// Returns whether clients need an access token.
    pub fn requires_tokens(&self) -> bool {
        self.options.requires_tokens(&self.state())
    }

    /// Waits until this master, which must lead, has applied everything that was acknowledged before the
    /// call. A read after that is linearizable.
    pub async fn read_barrier(&self) -> Result<(), CommandError> {
        self.request_raft(RaftRequest::ReadBarrier).await?
    }

    /// Lists the masters of the cluster.
    pub async fn masters(&self) -> Result<Vec<MasterStatus>, CommandError> {
        let mut masters = self.request_raft(RaftRequest::List).await??;
        for master in masters.iter_mut().filter(|master| !master.leader) {
            master.cannot_proxy = self.leader_probes.has_failed_on(master.id);
        }
        Ok(masters)
    }

    /// Removes a master from the cluster.
    pub async fn remove_master(&self, id: MasterId) -> Result<(), MembershipError> {
        self.request_raft(|answer| RaftRequest::Remove { id, answer }).await?
    }

    /// Transfers leadership to another master.
    pub async fn transfer_leadership(&self, to: Option<MasterId>) -> Result<(), MembershipError> {
        self.request_raft(|answer| RaftRequest::Transfer { to, answer }).await?
    }

    async fn request_raft<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> RaftRequest,
    ) -> Result<T, CommandError> {
        let (answer, answered) = oneshot::channel();
        self.raft_requests.try_send(request(answer)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => CommandError::Busy,
            mpsc::error::TrySendError::Closed(_) => CommandError::Closed,
        })?;
        answered.await.map_err(|_| CommandError::Closed)
    }

    /// Returns the latest applied state. The copy is cheap.
    pub fn state(&self) -> Arc<State> {
        self.state.load_full()
    }

    /// Subscribes to all entries that are applied from now on, in order.
    pub fn subscribe(&self) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.applied.subscribe()
    }

    /// Publishes a new state, then the entries that led to it. Only the state machine calls this.
    pub fn publish(&self, state: State, applied: impl IntoIterator<Item = AppliedEntry>) {
        self.state.store(Arc::new(state));
        for entry in applied {
            let _ = self.applied.send(Arc::new(entry));
        }
    }

    /// Publishes a state that came from a snapshot, so that no entry describes the difference. Only the state
    /// machine calls this.
    pub fn replace_state(&self, state: State) {
        self.state.store(Arc::new(state));
        self.restored.send_modify(|count| *count += 1);
    }

    /// Changes after each call of [`Self::replace_state`]. Subscribers to entries must then start again from
    /// the state.
    pub fn watch_restores(&self) -> watch::Receiver<u64> {
        self.restored.subscribe()
    }

    /// Watches the current term and its leader.
    pub fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    /// Does some work in each term in which this master leads, until `shutdown`. The end of the term cancels it.
    pub(crate) async fn in_each_led_term<F: Future<Output = ()>>(
        &self,
        shutdown: &CancellationToken,
        work: impl Fn(u64) -> F,
    ) {
        let mut leadership = self.watch_leadership();
        let terms = async {
            while let Ok(term) = leadership.wait_for(|now| now.leading).await.map(|now| now.term) {
                tokio::select! {
                    () = async { self.clocks.checked().await; work(term).await } => {}
                    lost = leadership.wait_for(|now| !now.leading || now.term != term) => if lost.is_err() { return },
                }
            }
        };
        shutdown.run_until_cancelled(terms).await;
    }

    /// Returns the current term and its leader.
    pub fn current_leadership(&self) -> Leadership {
        self.leadership.borrow().clone()
    }

    /// Publishes the current leadership. Only the state machine calls this.
    pub fn set_leadership(&self, leadership: Leadership) {
        self.change_leadership(|reported| reported.leadership = leadership);
    }

    /// Sets whether this master must not lead although the log says that it does. Only `membership` calls this, for a disk that
    /// hangs.
    pub fn suspend_leadership(&self, is_suspended: bool) {
        self.change_leadership(|reported| reported.is_suspended = is_suspended);
    }

    /// Returns whether this master must not lead although the log says that it does.
    pub fn is_leadership_suspended(&self) -> bool {
        self.reported_leadership().is_suspended
    }

    fn reported_leadership(&self) -> MutexGuard<'_, ReportedLeadership> {
        self.reported_leadership.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn change_leadership(&self, change: impl FnOnce(&mut ReportedLeadership)) {
        // The lock is held until the result is published, so that an older one cannot come later.
        let mut reported = self.reported_leadership();
        change(&mut reported);
        let leadership = reported.effective();
        self.leadership.send_if_modified(|current| {
            let changed = *current != leadership;
            *current = leadership;
            changed
        });
    }

    /// Returns the time since the start of this master, by a clock that cannot be set.
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Watches what keeps new tasks away from agents. Empty on a master that does not lead.
    pub fn agent_conditions(&self) -> watch::Receiver<Arc<AgentConditions>> {
        self.agent_conditions.subscribe()
    }

    /// Records that [`Self::agent_conditions`] are those that the leader of `term` has observed; 0 while this master does not
    /// lead. Only the agent server calls this.
    pub fn set_conditions_term(&self, term: u64) {
        self.conditions_term.send_if_modified(|known| std::mem::replace(known, term) != term);
    }

    /// Waits until [`Self::agent_conditions`] are those that the leader of `term` has observed. Before that, it does not
    /// know which agents have a session with it.
    pub async fn conditions_known(&self, term: u64) {
        let mut known = self.conditions_term.subscribe();
        // This handle has the sender, so that waiting cannot fail.
        let _known = known.wait_for(|known| *known == term).await;
    }

    /// Returns what keeps new tasks away from agents now.
    pub fn observed_conditions(&self) -> ObservedConditions {
        ObservedConditions::new(self.agent_conditions.borrow().clone(), self.elapsed())
    }

    /// Publishes what keeps new tasks away from agents. Only the agent server calls this.
    pub fn set_agent_conditions(&self, conditions: AgentConditions) {
        self.agent_conditions.send_if_modified(|current| {
            let changed = **current != conditions;
            if changed {
                *current = Arc::new(conditions);
            }
            changed
        });
    }

    /// Requests a stream of a task from the task's agent. Dropping the receiver ends the stream. If a client reads it, `unread`
    /// counts the parts that wait for the client, and the stream ends with an error if these are too many.
    pub async fn open_task_stream(
        &self,
        agent: AgentId,
        source: StreamSource,
        unread: Option<UnreadBytes>,
    ) -> Result<mpsc::Receiver<StreamPart>, StreamError> {
        let (parts, receiver) = mpsc::channel(STREAM_PARTS_MAX);
        let (answer, answered) = oneshot::channel();
        let asking = async {
            let request = TaskStreamRequest { agent, source, parts, unread, answer };
            self.streams.send(request).await.ok()?;
            answered.await.ok()
        };
        let unavailable = |reason: &str| StreamError::Unavailable(reason.to_owned());
        let asked = tokio::time::timeout(STREAM_TIMEOUT, asking).await;
        asked
            .map_err(|_| unavailable("this master is too busy to ask the task's agent; try again"))?
            .unwrap_or_else(|| Err(unavailable("this master is shutting down")))?;
        Ok(receiver)
    }

    /// Waits until every connected ingress has the routing table of this log index or a later one. Returns their number.
    pub async fn ingresses_reached(&self, index: u64) -> usize {
        let mut reached = self.ingress_index.subscribe();
        // This handle has the sender, so that waiting cannot fail.
        let _reached = reached.wait_for(|reached| reached.is_none_or(|reached| reached >= index)).await;
        self.ingresses.load().values().filter(|report| !report.is_on_demand).count()
    }

    /// Returns the ingresses without their traffic.
    pub fn ingress_summaries(&self) -> IngressSummaries {
        self.ingresses.load().iter().map(|(agent, report)| (agent.clone(), (&**report).into())).collect()
    }

    /// Returns the latest measured usage of each agent.
    pub fn usage(&self) -> BTreeMap<AgentId, Arc<UsageReport>> {
        self.usage.read().unwrap_or_else(|poisoned| poisoned.into_inner()).all().clone()
    }

    /// Records what an agent has measured. Only the agent server calls this.
    pub fn record_usage(&self, agent: &AgentId, update: UsageUpdate) {
        self.usage.write().unwrap_or_else(|poisoned| poisoned.into_inner()).record(agent, update);
    }

    /// Removes the usage of an agent whose session has ended. Only the agent server calls this.
    pub fn forget_usage(&self, agent: &AgentId) {
        self.usage.write().unwrap_or_else(|poisoned| poisoned.into_inner()).forget(agent);
    }
}
