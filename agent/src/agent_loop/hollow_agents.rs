//! Runs many hollow agents in one process. Each has its own core, leader connection and simulated runtime.
//! They share one data directory, the definition cache and a limit on how many connect to masters at once.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{AgentError, RuntimeRegistry, run_with};
use crate::connection::certificates::MasterDialer;
use crate::connection::definition_cache::DefinitionCache;
use crate::host::machine;
use crate::options::{AgentOptions, CapacityOptions};
use crate::sandbox::Sandboxes;
use crate::storage::data_dir::{DataDir, DiskError, io_error};
use crate::storage::hollow_identities::HollowIdentities;

/// Maximum number of agents that connect to a master at once. Masters accept 512 unregistered connections of one address
/// (the master's `OPENING_CONNECTIONS_PER_ADDRESS_MAX`).
const CONNECTING_MAX: usize = 64;
/// Interval at which progress is logged and the identities of the agents are saved.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// What the agents of one process share. A single agent has a context of its own.
#[derive(Debug)]
pub(super) struct ProcessContext {
    pub(super) dialer: Arc<MasterDialer>,
    connect_permits: Arc<Semaphore>,
    sessions: AtomicU32,
    /// Host name of the agent that reports a long search for a leader.
    pub(super) search_reporter: OnceLock<String>,
    /// The definitions of all their apps, each kept once.
    pub(super) definitions: Arc<DefinitionCache>,
}

impl ProcessContext {
    /// Creates the context of agents with these options, whose data directory is prepared.
    pub(super) fn new(options: &AgentOptions) -> Result<Arc<Self>, DiskError> {
        let dialer = Arc::new(MasterDialer::open(options)?);
        let (connect_permits, sessions) = (Arc::new(Semaphore::new(CONNECTING_MAX)), AtomicU32::new(0));
        let search_reporter = OnceLock::new();
        let definitions = Arc::default();
        Ok(Arc::new(Self { dialer, connect_permits, sessions, search_reporter, definitions }))
    }

    /// Waits until the agent may connect to a master.
    pub(super) async fn session_slot(self: &Arc<Self>) -> SessionSlot {
        let permit = self.connect_permits.clone().acquire_owned().await.ok();
        SessionSlot { shared: self.clone(), permit, has_session: false }
    }

    fn session_count(&self) -> u32 {
        self.sessions.load(Ordering::Relaxed)
    }
}

/// An agent that is connecting to a master or has a session.
pub(super) struct SessionSlot {
    shared: Arc<ProcessContext>,
    permit: Option<OwnedSemaphorePermit>,
    has_session: bool,
}

impl SessionSlot {
    /// Counts the agent as one with a session until this is dropped, and lets another agent connect.
    pub(super) fn on_session_open(&mut self) {
        self.permit = None;
        if !std::mem::replace(&mut self.has_session, true) {
            self.shared.sessions.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn definitions(&self) -> &DefinitionCache {
        &self.shared.definitions
    }
}

impl Drop for SessionSlot {
    fn drop(&mut self) {
        if self.has_session {
            self.shared.sessions.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Runs `count` agents that differ in name and random seed until `shutdown` is cancelled or one of them
/// fails. Their tasks end with them; their identities are kept in `options.data_dir`.
pub async fn run_many(
    options: AgentOptions,
    count: u32,
    shutdown: CancellationToken,
) -> Result<(), AgentError> {
    let identities = Arc::new(HollowIdentities::open(&options.data_dir)?);
    let sandboxes = Sandboxes::open(&options.data_dir).map_err(io_error(&options.data_dir))?;
    // Measured once, because all agents run on the same machine.
    let options = with_capacity(options)?;
    let (shared, stop) = (ProcessContext::new(&options)?, shutdown.child_token());
    let mut agents = JoinSet::new();
    for number in 1..=count {
        let options = options_of_agent(&options, number);
        // In a cell, each agent would otherwise list thousands of the others' copies for every snapshot.
        let own = options.hostname.as_ref().filter(|_| options.hollow.ingresses.is_some());
        let volumes =
            own.map_or_else(|| options.data_dir.clone(), |host| options.data_dir.join("volumes").join(host));
        let (disk, identity) =
            DataDir::shared(&options.data_dir, &volumes, sandboxes.clone(), identities.clone(), number);
        let (shared, stop) = (shared.clone(), stop.clone());
        agents.spawn(async move {
            let registry = RuntimeRegistry::detect(&options, "", disk.root()).await;
            run_with(options, Arc::new(disk), identity, registry, shared, stop).await
        });
    }
    let ended = tokio::select! {
        ended = first_failure(&mut agents) => ended,
        never = log_progress(&shared, count, &identities, &options.data_dir) => match never {},
    };
    stop.cancel();
    while agents.join_next().await.is_some() {}
    save(&identities, &options.data_dir);
    ended
}

fn with_capacity(mut options: AgentOptions) -> Result<AgentOptions, AgentError> {
    let measured = machine::capacity(&options.capacity, &options.data_dir).map_err(AgentError::Capacity)?;
    options.capacity = CapacityOptions {
        mem_mib: Some(measured.mem_mib),
        disk_mib: Some(measured.disk_mib),
        ..options.capacity
    };
    Ok(options)
}

/// The options of one agent. Its host name is the given one, or `hollow`, with its number: `hollow-0001`. The
/// first has the given IP address and each other the next one, so that names have as many addresses as with
/// real agents.
fn options_of_agent(options: &AgentOptions, number: u32) -> AgentOptions {
    let mut options = options.clone();
    let name = options.hostname.as_deref().unwrap_or("hollow");
    options.hostname = Some(format!("{name}-{number:04}"));
    options.hollow.seed = options.hollow.seed.wrapping_add(u64::from(number));
    let others = number.saturating_sub(1);
    options.hollow.ingresses = options.hollow.ingresses.map(|count| count.saturating_sub(others));
    options.ip = match options.ip {
        IpAddr::V4(first) => Ipv4Addr::from_bits(first.to_bits().wrapping_add(others)).into(),
        IpAddr::V6(first) => Ipv6Addr::from_bits(first.to_bits().wrapping_add(others.into())).into(),
    };
    if let Some(racks) = options.hollow.racks.filter(|racks| *racks > 0) {
        options.attributes.insert("rack".to_owned(), format!("r{}", number % racks));
    }
    options
}

/// Waits until all agents have ended or one has failed.
async fn first_failure(agents: &mut JoinSet<Result<(), AgentError>>) -> Result<(), AgentError> {
    while let Some(ended) = agents.join_next().await {
        match ended {
            Ok(ended) => ended?,
            // The tasks are never aborted, so this is a panic.
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }
    Ok(())
}

/// Logs how many agents have a session whenever that number changes, and saves their identities.
async fn log_progress(
    shared: &ProcessContext,
    count: u32,
    identities: &HollowIdentities,
    dir: &Path,
) -> std::convert::Infallible {
    let (mut ticks, began) = (interval(PROGRESS_INTERVAL), Instant::now());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut last_logged, mut searching_since) = (0, began);
    loop {
        ticks.tick().await;
        let sessions = shared.session_count();
        if sessions != last_logged {
            match sessions == count {
                true => info!(
                    "all {count} agents have a session after {:.1} s",
                    searching_since.elapsed().as_secs_f64()
                ),
                false => info!("{sessions} of {count} agents have a session"),
            }
            if last_logged == count {
                searching_since = Instant::now();
            }
            last_logged = sessions;
        }
        save(identities, dir);
    }
}

fn save(identities: &HollowIdentities, dir: &Path) {
    if let Err(error) = identities.save() {
        warn!(dir = %dir.display(), %error, "saving agent identities failed; after a restart they are new");
    }
}
