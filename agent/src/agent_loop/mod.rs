//! The agent loop: passes events to the core, carries out the effects that the core returns, and keeps the
//! connection to the leader. It makes no decisions about tasks itself.

mod agent_calls;
mod checkpoints;
mod copied_directory;
mod disk_limits;
mod effects;
mod ending;
mod exec;
mod forward;
mod guarded_tasks;
mod hollow_agents;
mod hollow_tables;
mod launch_spec;
mod launching;
mod log_rotation;
mod logged_cause;
mod logs;
mod machine_checks;
pub(crate) mod master_connection;
mod memory_watch;
mod open_streams;
mod operations;
mod paused_containers;
mod pre_pulls;
mod recovery;
mod remove_tasks;
mod runtime_registry;
mod sandbox_collector;
mod stop_cause;
mod task_checks;
mod task_streams;
mod task_trees;
mod task_writes;
mod timer;
mod total_use;
mod usage_reports;
mod volume_users;

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use parking_lot::Mutex;
use spec::app::devices::{Device, GPU, is_node};
use spec::primitives::resources::Resources;
use spec::task::runtime::RuntimeKind;
use spec::wire::{AgentInfo, AgentMessage, CopyPurpose};
use system::clock::{self, JumpDetector};
use system::open_files;
use tokio::sync::mpsc::{self, OwnedPermit};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tracing::{debug, info, warn};

pub use hollow_agents::run_many;
pub use remove_tasks::{Afterwards, remove_everything};
pub(crate) use runtime_registry::RuntimeRegistry;

use self::log_rotation::LogRotation;
use crate::agent_loop::timer::WakeupTimer;
use crate::connection::leader_client::LeaderClient;
use crate::connection::peers::Peers;
use crate::core::leader::last_contact::LeaderContact;
use crate::core::leader::search_report::SearchReport;
use crate::core::leader::session::LeaderSession;
use crate::core::{AgentIdentity, Core, TaskCheckpoint};
use crate::host::conditions::ConditionMonitor;
use crate::host::port_ranges::ClaimedPorts;
use crate::host::{architecture, devices, machine};
use crate::ingress_supervisor::{self, IngressHandle};
use crate::log_archiver::LogArchiver;
use crate::monitoring::metrics;
use crate::monitoring::usage::MachineMeter;
use crate::monitoring::usage_history::UsageHistory;
use crate::network::{self, NetworkHandle};
use crate::options::{AgentOptions, DEFAULT_PORTS, IngressChoice, ResolverChoice, RuntimeChoice};
use crate::resolver::{self, PortAccess, TaskResolver};
use crate::runtimes::process::proc;
use crate::sandbox::log::{rotate, rotate_large};
use crate::standby::StandbyProcess;
use crate::storage::data_dir::{DataDir, DiskError, read_leader_contact};
use crate::trees::TreeCache;
use hollow_agents::ProcessContext;
use master_connection::{ConnectionEvent, MasterConnection, on_shared_grid};
use operations::{AgentEvent, Operations};
use sandbox_collector::SandboxChange;
use task_streams::TaskStream;

/// How long an agent waits for the lock of its data directory.
const LOCK_WAIT: Duration = Duration::from_secs(5);
/// Longest time between two rounds of maintenance. A shorter `usage_interval` applies to them as well.
const MAINTENANCE_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Time between two looks at the sizes of logs. A log exceeds its limit by what the task writes meanwhile: at 200 MB/s
/// that is 20 MB.
const LOG_SIZE_INTERVAL: Duration = Duration::from_millis(100);
/// A due report is sent after at most this many events, even if more events are waiting.
const EVENTS_PER_REPORT: usize = 256;
/// The condition of a machine whose processes have no limits.
const NO_LIMITS: &str = "commands without a container run without CPU and memory limits, because the agent cannot create \
                         control groups: run it as root, where it can write to /sys/fs/cgroup";

/// Why an agent stopped or failed to start.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The agent's data directory cannot be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// No master address is configured.
    #[error("no master to join: give at least one with --masters")]
    NoMasters,
    /// The capacity of the machine could not be determined.
    #[error("the machine's capacity could not be determined ({0}): give --cpus, --mem and --disk")]
    Capacity(io::Error),
    /// The address for metrics cannot be used.
    #[error("cannot listen on {address} for metrics (--metrics): {source}")]
    Metrics {
        /// The address.
        address: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The masters refuse this agent, or the agent refuses the masters, until an operator intervenes.
    #[error("{reason} (this agent's --data-dir is {dir})")]
    Refused {
        /// What an operator has to do about it.
        reason: String,
        /// The agent's data directory.
        dir: PathBuf,
    },
    /// The data directory is a copy, and nobody has said what for.
    #[error(
        "the data directory is a copy of that of the agent {original}, so this agent does not start. To add this machine as a \
         new one, run `{}`. If the directory was moved here, and the original stays off, run `{}` instead. Then start the \
         agent again",
        CopyPurpose::NewAgent.command(.dir),
        CopyPurpose::SameAgent.command(.dir)
    )]
    Copy {
        /// Host name of the original.
        original: String,
        /// The agent's data directory.
        dir: String,
    },
    /// A copy is to become a new agent, and has the settings of its original.
    #[error("this copy has the address or the name of its original: give it its own --ip and --hostname")]
    CopyWithSameAddress,
    /// A person has given both answers about a copy.
    #[error("{0} has both identity.new and identity.keep: delete the one that does not apply")]
    CopyForBoth(PathBuf),
    /// Some tasks could not be removed.
    #[error(
        "not every task in {0} could be ended; is Docker running, and are the rights the same as before?"
    )]
    TasksLeft(PathBuf),
}

/// Runs an agent until `shutdown` is cancelled or an error stops it. Its tasks keep running afterwards,
/// unless [`AgentOptions::kill_tasks_on_exit`] is set.
pub async fn run(mut options: AgentOptions, shutdown: CancellationToken) -> Result<(), AgentError> {
    // Simulated tasks need no synced files and use no ports.
    let is_real = options.runtime != RuntimeChoice::Hollow;
    if is_real {
        open_files::raise_limit();
    }
    let (disk, mut identity) = copied_directory::open_unless_copy(&options, is_real).await?;
    crate::runtimes::shim::watchdog::thaw_leftovers(disk.root());
    disk.volumes().clear_scratch();
    if options.ingress == IngressChoice::Off {
        ingress_supervisor::stop(disk.root()).await;
    }
    let _claimed_until_the_end = is_real.then(|| claim_ports(&mut options, &mut identity));
    let mut registry =
        RuntimeRegistry::detect(&options, &identity.data_dir_id.to_string(), disk.root()).await;
    registry.expect_docker(options.runtime, identity.has_docker);
    identity.has_docker = registry.offered().docker.is_none();
    let shared = ProcessContext::new(&options)?;
    run_with(options, disk, identity, registry, shared, shutdown).await
}

/// Claims the host ports of the agent. A range that it has chosen itself is kept for its next start.
fn claim_ports(options: &mut AgentOptions, identity: &mut AgentIdentity) -> ClaimedPorts {
    let claimed = match &options.ports {
        Some(given) => ClaimedPorts::of_given(given),
        None => ClaimedPorts::of_default(identity.ports),
    };
    identity.ports = claimed.ranges.first().copied().filter(|_| options.ports.is_none());
    options.ports = Some(claimed.ranges.clone());
    claimed
}

/// Opens the data directory. An agent that was killed or stopped holds its lock until its threads have ended their
/// writes to the disk, so a locked directory is tried again for [`LOCK_WAIT`].
async fn open(dir: &Path, sync: bool) -> Result<(Arc<DataDir>, AgentIdentity), AgentError> {
    let deadline = Instant::now() + LOCK_WAIT;
    loop {
        match DataDir::open(dir, sync) {
            Err(DiskError::InUse(_)) if Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            opened => return opened.map(|(disk, identity)| (Arc::new(disk), identity)).map_err(Into::into),
        }
    }
}

/// Runs an agent with the given runtimes.
async fn run_with(
    options: AgentOptions,
    disk: Arc<DataDir>,
    identity: AgentIdentity,
    registry: RuntimeRegistry,
    shared: Arc<ProcessContext>,
    shutdown: CancellationToken,
) -> Result<(), AgentError> {
    let data_dir_id = identity.data_dir_id;
    let ended = {
        let (mut agent, events) =
            AgentLoop::start(options.clone(), disk.clone(), identity, registry.clone(), shared, shutdown)
                .await?;
        let ended = agent.run_loop(events).await;
        if agent.leader.identity().has_met_original {
            return Err(copied_directory::on_original_met(&options, &disk, agent.leader.identity()).await);
        }
        ended
    };
    if options.kill_tasks_on_exit {
        ingress_supervisor::stop(disk.root()).await;
        if remove_tasks::remove_all_tasks(&registry, &disk, Afterwards::Kept).await {
            network::firewall::remove(disk.root(), data_dir_id);
        }
        network::remove(&options, registry.get(RuntimeKind::Docker)).await;
    }
    ended
}

/// One running agent: its core, its runtimes and its connection to the leader.
struct AgentLoop {
    files_review: Arc<Mutex<task_writes::FilesReview>>,
    options: AgentOptions,
    disk: Arc<DataDir>,
    registry: RuntimeRegistry,
    resolver: TaskResolver,
    ingress: Option<IngressHandle>,
    network: Option<NetworkHandle>,
    hollow_tables: hollow_tables::HollowTables,
    core: Core,
    clock_jumps: JumpDetector,
    operations: Operations,
    leader: LeaderSession,
    connection: Option<MasterConnection>,
    leader_client: LeaderClient,
    peers: Arc<Peers>,
    trees: TreeCache,
    contact: Arc<LeaderContact>,
    /// The time of the last contact that is on disk; locked while a later time is written.
    saved_contact: Arc<Mutex<Option<Duration>>>,
    /// Whether the identity is being written.
    is_saving: bool,
    /// Whether checkpoints of tasks are being written.
    is_writing: bool,
    /// The last checkpoints of tasks, as far as no write has them; `None` is to be removed.
    unsaved: HashMap<TaskId, Option<Box<TaskCheckpoint>>>,
    search_report: SearchReport,
    shared: Arc<ProcessContext>,
    /// Logs and exec sessions that are being sent, by number.
    task_streams: HashMap<u64, TaskStream>,
    meter: Arc<Mutex<MachineMeter>>,
    /// What tasks have used within the last hour; empty for simulated tasks, whose usage is constant.
    usage_history: UsageHistory,
    maintenance_timer: Interval,
    log_size_timer: Interval,
    usage_timer: Interval,
    memory_timer: Interval,
    /// When the memory of tasks is measured again; `None` while it is measured.
    next_memory_check: Option<Instant>,
    /// The thread that deletes sandboxes. `None` for simulated tasks, which have none.
    collector: Option<std::sync::mpsc::Sender<SandboxChange>>,
    /// Locked while an unused image is looked for and deleted.
    deleting_image: Arc<tokio::sync::Mutex<()>>,
    /// When sandboxes are measured again; locked while they are measured.
    next_disk_check: Arc<Mutex<Option<std::time::Instant>>>,
    /// The thread that rotates logs, since there has been a process task. Work for the runtime's blocking threads several
    /// times a second would keep all of them from ending.
    log_rotator: Option<SyncSender<LogRotation>>,
    /// Whether there were process tasks when logs were last rotated.
    had_processes: bool,
    /// `None` for simulated tasks.
    archiver: Option<Arc<LogArchiver>>,
    conditions: ConditionMonitor,
    /// Whether the machine has NVIDIA GPUs, which tasks must not see unless they have them.
    has_nvidia_gpus: bool,
    /// The tasks whose containers were paused at the last look.
    paused: BTreeSet<TaskId>,
    /// Whether a check of the machine is running.
    is_checking: bool,
    /// Number of task launches, exits and removals so far. Simulated tasks are only measured when this number has changed.
    task_changes: u64,
    /// Events handled since reports were last sent.
    events_since_report: usize,
    timer: WakeupTimer,
    /// Ends when the agent has to stop.
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Stops the DNS resolver of this agent when the agent loop is dropped.
    _end: tokio_util::sync::DropGuard,
}

/// The next action of the agent loop.
enum LoopAction {
    Stop,
    Event(AgentEvent),
    Connection(Option<ConnectionEvent>),
    Send(OwnedPermit<AgentMessage>),
    Tick,
    Maintain,
    RotateLargeLogs,
    MeasureUsage,
    WatchMemory,
}

impl AgentLoop {
    async fn start(
        options: AgentOptions,
        disk: Arc<DataDir>,
        mut identity: AgentIdentity,
        registry: RuntimeRegistry,
        shared: Arc<ProcessContext>,
        shutdown: CancellationToken,
    ) -> Result<(Self, mpsc::Receiver<AgentEvent>), AgentError> {
        if options.masters.is_empty() {
            return Err(AgentError::NoMasters);
        }
        let hollow = registry.get(RuntimeKind::Hollow).is_some();
        // After a boot the ingress serves its last table while the agent recovers its tasks and looks for a leader.
        let ingress = IngressHandle::start(&options.ingress, options.ip, disk.root());
        let end = CancellationToken::new();
        let choice = if hollow { ResolverChoice::Off } else { options.resolver };
        let standby =
            (options.standby_process && !hollow).then(|| StandbyProcess::open(disk.root(), &options));
        let (last, bridge) = (identity.resolver, registry.bridge);
        // Where Docker's bridge is on this machine, so is the "host" of its containers.
        let access = match bridge {
            Some(_) => PortAccess::ThroughDocker(options.docker_socket.clone()),
            None => PortAccess::Own,
        };
        let mut resolver =
            resolver::start_with(access, choice, &options.forwarding, last, bridge, standby, end.clone())
                .await;
        resolver.addresses.search = options.search_domains.clone();
        let network = (!hollow)
            .then(|| {
                NetworkHandle::start(
                    &options,
                    registry.get(RuntimeKind::Docker),
                    bridge,
                    identity.data_dir_id,
                )
            })
            .flatten();
        network.iter().for_each(|network| resolver.set_network_names(network.names()));
        if let Some(address) = options.metrics {
            let served = metrics::serve(address, resolver.metrics().clone(), end.clone()).await;
            served.map_err(|source| AgentError::Metrics { address, source })?;
        }
        identity.resolver = resolver.addresses.host.or(identity.resolver);
        // Running tasks ask already, and listing them may take a while.
        resolver.learn(&identity).await;
        let gpus = if hollow { Vec::new() } else { devices::find_gpus().await };
        let info = agent_info(&options, &registry, &gpus).map_err(AgentError::Capacity)?;
        let is_nvidia = |device: &Device| device.kind == GPU && !is_node(&device.id);
        let has_nvidia_gpus = !gpus.is_empty() || info.devices.iter().any(is_nvidia);
        let mut core = Core::new(identity.checkpoint, registry.offered(), info.capacity);
        identity.checkpoint = core.checkpoint();
        let saved_contact = read_leader_contact(disk.root());
        let mut last_contact = saved_contact;
        if !hollow && proc::boot_id().is_ok_and(|boot_id| identity.note_boot(boot_id)) {
            core.on_machine_restart();
            last_contact = None;
        }
        let leader = LeaderSession::new(info, identity, options.masters.clone(), fastrand::Rng::new());
        let (operations, mut events) = Operations::new();
        let usage_interval = options.usage_interval.max(Duration::from_millis(100));
        // Timers with the same interval tick at the same moments.
        let phase = fastrand::f64();
        let leader_client = LeaderClient::new(shared.dialer.clone());
        let trees = TreeCache::new(disk.root(), options.gc_disk_headroom, leader_client.clone());
        if !hollow {
            system::tasks::spawn(end.clone().run_until_cancelled_owned(trees.clone().collect_periodically()));
        }
        let peers = Peers::new(shared.dialer.clone(), transfer::BandwidthLimit::new(options.transfer_limit));
        if !hollow || options.hollow.ingresses.is_some() {
            peers.listen(SocketAddr::new(options.ip, options.transfer_port), end.clone()).await;
        }
        let mut agent = Self {
            peers,
            leader,
            trees,
            leader_client: leader_client.clone(),
            connection: None,
            contact: LeaderContact::new(last_contact).into(),
            saved_contact: Arc::new(Mutex::new(saved_contact)),
            is_saving: false,
            is_writing: false,
            unsaved: HashMap::new(),
            search_report: SearchReport::default(),
            shared,
            task_streams: HashMap::new(),
            meter: Arc::default(),
            usage_history: UsageHistory::default(),
            collector: None,
            files_review: Arc::default(),
            hollow_tables: Default::default(),
            next_disk_check: Arc::default(),
            deleting_image: Arc::default(),
            log_rotator: None,
            had_processes: false,
            archiver: None,
            conditions: ConditionMonitor::default(),
            has_nvidia_gpus,
            paused: BTreeSet::new(),
            is_checking: false,
            task_changes: 0,
            events_since_report: 0,
            timer: WakeupTimer::new(),
            stopped: Box::pin(shutdown.cancelled_owned()),
            _end: end.drop_guard(),
            options,
            disk,
            registry,
            resolver,
            ingress,
            network,
            core,
            clock_jumps: JumpDetector::new(std::time::Instant::now(), clock::now()),
            operations,
            maintenance_timer: periodic_timer(usage_interval.min(MAINTENANCE_INTERVAL_MAX), phase),
            log_size_timer: periodic_timer(LOG_SIZE_INTERVAL, phase),
            usage_timer: periodic_timer(usage_interval, phase),
            memory_timer: periodic_timer(memory_watch::MEMORY_INTERVAL, phase),
            next_memory_check: Some(Instant::now()),
        };
        agent.recover_tasks(&mut events).await?;
        Ok((agent, events))
    }

    async fn run_loop(&mut self, mut events: mpsc::Receiver<AgentEvent>) -> Result<(), AgentError> {
        let connect = self.leader.connect();
        self.perform(vec![connect])?;
        loop {
            self.connect_supervisors();
            self.connect_leader_client();
            match self.next_action(&mut events).await {
                LoopAction::Stop => {
                    // A task that is being started may run after the agent has ended.
                    let has_tasks = self.core.running().next().is_some() || self.core.has_tasks_to_stop();
                    if self.options.kill_tasks_on_exit || !has_tasks {
                        self.resolver.end_standby();
                    }
                    info!(kill_tasks = self.options.kill_tasks_on_exit, "agent stopped");
                    return Ok(());
                }
                LoopAction::Event(event) => {
                    // One message of the leader can start many tasks, whose events are here together.
                    let mut next = Some(event);
                    while let Some(event) = next {
                        self.on_event(event).await?;
                        let is_next = self.events_since_report < EVENTS_PER_REPORT;
                        next = if is_next { events.try_recv().ok() } else { None };
                    }
                }
                LoopAction::Connection(event) => self.on_connection_event(event).await?,
                LoopAction::Send(permit) => {
                    self.events_since_report = 0;
                    if let Some(message) = self.leader.next_message(&self.core) {
                        permit.send(message);
                    }
                }
                LoopAction::Tick => {
                    let now = self.now();
                    self.report_search(now);
                    let effects = self.core.tick(now);
                    self.perform(effects)?;
                }
                LoopAction::Maintain => {
                    self.maintain();
                    self.resolver.retry_bridge().await;
                    self.resolver.probe_bridge(self.registry.get(RuntimeKind::Docker));
                    if let Some(network) = &self.network {
                        network.set_docker(self.registry.get(RuntimeKind::Docker), self.registry.bridge);
                    }
                    // The standby process may have been killed.
                    self.resolver.update_standby().await;
                }
                LoopAction::RotateLargeLogs => self.rotate_logs(rotate_large),
                LoopAction::MeasureUsage => self.measure_usage(),
                LoopAction::WatchMemory => self.watch_memory(),
            }
        }
    }

    /// Returns the time. The core first learns whether the clock has jumped forward, and whether the agent has a leader.
    fn now(&mut self) -> Timestamp {
        let now = clock::now();
        match self.clock_jumps.observe(std::time::Instant::now(), now) {
            0 => {}
            millis => self.core.on_clock_jump(millis),
        }
        self.core.set_isolated_since(self.contact.isolated_since(clock::since_boot(), now));
        now
    }

    /// Reports have the lowest priority, so that one message covers many events, but they wait for at most
    /// [`EVENTS_PER_REPORT`] events.
    async fn next_action(&mut self, events: &mut mpsc::Receiver<AgentEvent>) -> LoopAction {
        let now = self.now();
        let message_due = self.leader.message_due(&self.core, now);
        let has_message = message_due.is_some_and(|at| at <= now);
        if self.events_since_report >= EVENTS_PER_REPORT
            && has_message
            && let Some(permit) = self.try_reserve()
        {
            return LoopAction::Send(permit);
        }
        let outgoing = if has_message { self.outgoing() } else { None };
        let search_due = self.search_report.due(self.leader.is_open(), now);
        let next = self.core.next_due().into_iter().chain(message_due.filter(|_| !has_message));
        let next = next.chain(search_due).min();
        let next = next.map(|at| Instant::now() + Duration::from_millis(at.millis_since(now)));
        // Simulated tasks have no files and need nothing of the machine.
        let needs_maintenance = self.registry.get(RuntimeKind::Hollow).is_none();
        // Without processes there are no logs to look at, and the agent sleeps longer.
        let has_processes = needs_maintenance
            && (self.had_processes || self.core.running().any(|(_, kind)| kind == RuntimeKind::Process));
        let watches_memory = needs_maintenance && self.core.has_best_effort_tasks();
        let takes_messages = !self.leader.awaits_id();
        tokio::select! {
            biased;
            () = &mut self.stopped => LoopAction::Stop,
            event = master_connection::next_connection_event(&mut self.connection), if takes_messages => {
                LoopAction::Connection(event)
            }
            // The sender lives in `operations`, so the channel never closes.
            Some(event) = events.recv() => LoopAction::Event(event),
            _ = self.timer.wait_until(next) => LoopAction::Tick,
            _ = self.memory_timer.tick(), if watches_memory => LoopAction::WatchMemory,
            _ = self.maintenance_timer.tick(), if needs_maintenance => LoopAction::Maintain,
            _ = self.log_size_timer.tick(), if has_processes => LoopAction::RotateLargeLogs,
            _ = self.usage_timer.tick() => LoopAction::MeasureUsage,
            Some(permit) = reserve(outgoing) => LoopAction::Send(permit),
        }
    }

    /// Deletes an image that no task uses, if space is short. Sandboxes go first, because they are checked at
    /// once when a task ends.
    fn delete_unused_image(&mut self) {
        let Some(docker) = self.registry.get(RuntimeKind::Docker) else { return };
        let (headroom, deleting) = (self.options.gc_disk_headroom, self.deleting_image.clone());
        self.operations.spawn(async move {
            if let Ok(_one_at_a_time) = deleting.try_lock() {
                docker.free_disk(headroom).await;
            }
        });
    }

    /// Rotates logs, checks disk limits and the machine, and deletes an unused image.
    fn maintain(&mut self) {
        self.rotate_logs(|sandbox, _| rotate(sandbox));
        self.check_disk_limits();
        self.review_firewall();
        self.review_task_files();
        self.delete_unused_image();
        self.check_machine();
        self.look_for_paused_containers();
        self.save_contact();
    }

    /// Writes the time of the last contact with a leader if a task ends some time after it, also under a restarted agent.
    fn save_contact(&mut self) {
        let last = self.contact.last().filter(|_| self.core.has_tasks_to_stop());
        let (disk, saved) = (self.disk.clone(), self.saved_contact.clone());
        if saved.try_lock().is_some_and(|saved| *saved == last) {
            return;
        }
        self.operations.write(operations::DISK_WAIT, move || {
            // With a slow disk, only one blocking thread is occupied at a time.
            let Some(mut saved) = saved.try_lock() else { return };
            match disk.save_leader_contact(last) {
                Ok(()) => *saved = last,
                Err(error) => debug!(%error, "the time of the last contact with a leader was not saved"),
            }
        });
    }

    /// The agent id that tasks get in their environment. Tasks are only launched after registration has
    /// yielded it.
    fn agent_id(&self) -> AgentId {
        self.leader.identity().agent_id.clone().unwrap_or_else(|| AgentId::new(""))
    }
}

/// Returns a timer whose first tick comes after the share `phase` of the interval. Agents that started together
/// tick at different times, but on a shared grid, so that the process wakes up less.
fn periodic_timer(interval: Duration, phase: f64) -> Interval {
    let mut timer = interval_at(on_shared_grid(Instant::now() + interval.mul_f64(phase)), interval);
    // Missed ticks are skipped, so that later ticks stay on the grid.
    timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
    timer
}

async fn reserve(outgoing: Option<mpsc::Sender<AgentMessage>>) -> Option<OwnedPermit<AgentMessage>> {
    match outgoing {
        // The receiving side notices a closed channel.
        Some(outgoing) => outgoing.reserve_owned().await.ok(),
        None => std::future::pending().await,
    }
}

/// Describes the agent. `gpus` are the NVIDIA GPUs of the machine.
fn agent_info(options: &AgentOptions, registry: &RuntimeRegistry, gpus: &[Device]) -> io::Result<AgentInfo> {
    let runtimes = registry.offered();
    let wanted = |choice| options.runtime == RuntimeChoice::Auto || options.runtime == choice;
    for (kind, choice, reason) in [
        ("docker", RuntimeChoice::Docker, &runtimes.docker),
        ("process", RuntimeChoice::Process, &runtimes.process),
    ] {
        if let Some(reason) = reason.as_ref().filter(|_| wanted(choice)) {
            warn!(runtime = kind, reason, "runtime not available");
        }
    }
    for device in devices::missing_nodes(options.devices.iter().map(|device| &device.id)) {
        warn!(device, "a device of --devices does not exist; tasks that get it fail until it does");
    }
    let devices = devices::offered(gpus, options.capacity.gpus, &options.devices);
    let gpus = devices.iter().filter(|device| device.kind == GPU).count() as u64;
    let capacity = Resources { gpus, ..machine::capacity(&options.capacity, &options.data_dir)? };
    Ok(AgentInfo {
        key: None,
        architectures: architecture::of_machine(),
        recorded_protocol: 0,
        outside: crate::host::outside::access(options),
        hostname: options.hostname.clone().unwrap_or_else(|| options.ip.to_string()),
        ip: options.ip,
        capacity,
        ports: options.ports.clone().unwrap_or_else(|| vec![DEFAULT_PORTS]),
        attributes: options.attributes.clone(),
        runtimes,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        fixed_ports: options.fixed_ports.clone(),
        role: options.role.clone(),
        devices,
    })
}

#[cfg(test)]
mod tests;
