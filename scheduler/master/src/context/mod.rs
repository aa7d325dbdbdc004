//! What all parts of one master share, in a [`MasterContext`]: through it they propose commands and follow the replicated state.
//! It also has what is not replicated, such as measured usage and the reasons why tasks wait. It makes no decisions.

mod agent_calls;
pub mod app_loads;
pub mod caller;
pub mod connections;
pub mod disk_guard;
pub mod keys;
pub mod leader_probes;
mod leadership;
mod master_clocks;
mod measured;
pub mod memory_guard;
pub mod notifier;
pub mod options;
mod pipe;
mod proposals;
mod streams;
pub mod transfer_activity;
mod tree_sources;
mod visible;
pub mod volume_activity;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use base::ids::{AgentId, AppId};
use diagnosis::measured::usage::UsageReports;
use diagnosis::problems::ProblemTimes;
use dns::DnsMetrics;
use imbl::OrdMap;
use parking_lot::{Mutex, RwLock};
use planner::control::IngressBackends;
use planner::placement::{QueueReport, RunReasons};
use planner::queue::QueueView;
use routes::IngressReport;
use state::agent_condition::AgentConditions;
use state::{AppliedEntry, State};
use system::clock::JumpDetector;
use tokio::sync::{broadcast, mpsc, watch};
use uuid::Uuid;

pub use self::leadership::Leadership;
use self::leadership::ReportedLeadership;
pub use self::proposals::CommandError;
pub use self::proposals::MembershipError;
pub use self::proposals::PendingCommand;
pub use self::proposals::RaftRequest;
pub use self::streams::StreamPart;
pub use self::streams::StreamSource;
pub use self::streams::TaskStreamRequest;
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
/// Entries that a reader of [`MasterContext::subscribe`] may lag behind before it gets the error that it
/// missed some.
const APPLIED_BACKLOG: usize = 8192;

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
    /// The registry logins that the leader has found to be rejected.
    pub rejected_logins: ArcSwap<diagnosis::measured::rejected_logins::RejectedLogins>,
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
    /// Has a receiver for each event stream whose client may send traffic to tasks.
    event_followers: watch::Sender<()>,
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
            rejected_logins: ArcSwap::default(),
            host_addresses: ArcSwap::default(),
            network_reports: ArcSwap::default(),
            ingress_backends: ArcSwap::default(),
            ingress_index: watch::Sender::default(),
            agent_sessions: AtomicUsize::new(0),
            agents_held_back: AtomicUsize::new(0),
            dns_metrics: OnceLock::new(),
            asked_names: OnceLock::new(),
            event_followers: watch::Sender::default(),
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

    /// Returns whether clients need an access token.
    pub fn requires_tokens(&self) -> bool {
        self.options.requires_tokens(&self.state())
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

    /// Records that a client has read the addresses of tasks, as if it had asked DNS for all names.
    pub fn note_reader_of_tasks(&self) {
        if let Some(asked) = self.asked_names.get() {
            asked.note_any();
        }
    }

    /// Counts a client that follows events and may send traffic to tasks, until the result is dropped.
    pub fn count_event_follower(&self) -> watch::Receiver<()> {
        self.event_followers.subscribe()
    }

    pub(crate) fn has_event_followers(&self) -> bool {
        self.event_followers.receiver_count() > 0
    }

    /// Returns the time since the start of this master, by a clock that cannot be set.
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }
}
