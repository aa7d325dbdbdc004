//! Creates, opens and recovers the log of a member, and starts the driver's thread for it. A new log begins
//! with the first state of a new cluster, with a backup, or with what one surviving master holds. It is written beside the old
//! log and put in place in one last step, so that a crash leaves either the old log or the new one whole.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use raft::eraftpb::{ConfChangeType, ConfState, Entry, EntryType, SnapshotMetadata};
use system::files::LOST_AND_FOUND;
use tokio::sync::watch;
use uuid::Uuid;

use super::Driver;
use super::handle::{HandleInner, QUEUE_INPUTS_MAX, RaftHandle};
use crate::node::snapshots::{SnapshotPolicy, restore_machine};
use crate::node::status::LoopStats;
use crate::node::{RaftNode, RaftNodeConfig, RaftNodeError, conf_change};
use crate::store::{DiskStore, InitialSnapshot, LogStore, MemberIdentity, StoreError, TimedStore};
use crate::{NoPeers, RaftStateMachine, Transport};

/// Index at which a new cluster's log begins. raft needs the first members in a snapshot at index 1 or later.
const FIRST_INDEX: u64 = 1;
/// Member id of the master that founds a cluster.
const FIRST_MEMBER_ID: u64 = 1;

/// How a log begins if the data directory has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftStart {
    /// Fail: the log must exist.
    Existing,
    /// Found a new cluster with this master as its only voter, with id 1.
    Bootstrap,
    /// Begin without entries, as the member with the id that the leader has assigned. The leader sends the
    /// state.
    Join {
        /// Member id in the group.
        id: u64,
        /// Id of the group.
        raft_group: Uuid,
    },
}

/// Settings of a log.
#[derive(Clone, Debug)]
pub struct RaftOptions {
    /// Directory of the log; one for each master.
    pub data_dir: PathBuf,
    /// Name of this master. A directory can be used under one name only.
    pub name: String,
    /// What to do in a directory without a log. An existing log is used as it is.
    pub start: RaftStart,
    /// Interval of the node's clock. A follower waits 10 to 20 ticks for its leader before it holds an
    /// election.
    pub tick: Duration,
    /// Seed of election timeouts; should differ between masters.
    pub seed: u64,
    /// When to take snapshots.
    pub snapshots: SnapshotPolicy,
    /// Called by the driver's thread whenever it had nothing to do for a tick.
    pub on_idle: fn(),
}

impl RaftOptions {
    /// Returns the usual settings: elections after 0.4 to 0.8 s, a snapshot every 10,000 entries or 64 MiB.
    pub fn new(data_dir: impl Into<PathBuf>, name: impl Into<String>, start: RaftStart, seed: u64) -> Self {
        Self {
            data_dir: data_dir.into(),
            name: name.into(),
            start,
            tick: Duration::from_millis(40),
            seed,
            snapshots: SnapshotPolicy::default(),
            on_idle: || {},
        }
    }
}

/// Errors that prevent a log from being started.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory has no log.
    #[error(
        "{} holds no cluster's log: check the path of the data directory, join a cluster with --join, or start \
         a new one with --bootstrap",
        .0.display()
    )]
    NoLog(PathBuf),
    /// The directory is not empty, and is not overwritten.
    #[error("{} is not empty: give a directory that does not exist yet", .0.display())]
    NotEmpty(PathBuf),
    /// The master joined a cluster and never received the state.
    #[error("{} holds nothing to recover: this master joined and never received the state", .0.display())]
    NoState(PathBuf),
    /// The member id is 0; raft's ids begin at 1.
    #[error("0 is not an id of a master")]
    InvalidId,
    /// The log cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The log can be read but not used.
    #[error(transparent)]
    Node(#[from] RaftNodeError),
    /// The driver's thread cannot be started.
    #[error("cannot start the log's thread: {0}")]
    Thread(std::io::Error),
}

/// Starts the log of a cluster of one master. Blocks while the state is read from disk.
pub fn open<M: RaftStateMachine>(options: RaftOptions, machine: M) -> Result<RaftHandle<M>, OpenError> {
    open_with(options, machine, NoPeers)
}

/// Starts a log whose messages go through `transport`. Blocks while the state is read from disk.
pub fn open_with<M: RaftStateMachine>(
    options: RaftOptions,
    machine: M,
    transport: impl Transport,
) -> Result<RaftHandle<M>, OpenError> {
    let store = open_store(&options, &machine)?;
    let identity = store.identity().clone();
    let config = RaftNodeConfig { id: identity.id, seed: options.seed, snapshots: options.snapshots };
    let node = RaftNode::open(config, TimedStore::new(store), machine)?;
    spawn_driver(node, identity, options.tick, options.on_idle, transport)
}

/// Starts the driver's thread for a node.
pub(crate) fn spawn_driver<M: RaftStateMachine, S: LogStore>(
    node: RaftNode<M, TimedStore<S>>,
    identity: MemberIdentity,
    tick: Duration,
    on_idle: fn(),
    transport: impl Transport,
) -> Result<RaftHandle<M>, OpenError> {
    let (sink_factory, disk_operations) = (node.store().sink_factory(), node.store().operations().clone());
    let (sender, inputs) = mpsc::sync_channel(QUEUE_INPUTS_MAX);
    let (status_sender, status) = watch::channel(node.status());
    let (ended_sender, ended) = watch::channel(());
    let stopping = Arc::new(AtomicBool::new(false));
    let driver = Driver {
        node,
        transport: Box::new(transport),
        inputs,
        status: status_sender,
        _ended: ended_sender,
        stopping: Arc::clone(&stopping),
        tick,
        replies: HashMap::new(),
        requests: HashMap::new(),
        next_ticket: 0,
        snapshot_writer: None,
        loop_stats: LoopStats::default(),
        on_idle,
    };
    let thread = thread::Builder::new().name("log".into()).spawn(move || driver.run());
    let thread = Mutex::new(Some(thread.map_err(OpenError::Thread)?));
    let queued_bytes = Arc::new(AtomicUsize::new(0));
    Ok(RaftHandle::new(HandleInner {
        inputs: sender,
        queued_bytes,
        status,
        ended,
        stopping,
        thread,
        identity,
        disk_operations,
        sink_factory,
    }))
}

fn open_store<M: RaftStateMachine>(options: &RaftOptions, machine: &M) -> Result<DiskStore, OpenError> {
    let RaftOptions { data_dir, name, start, .. } = options;
    if DiskStore::exists(data_dir) {
        return Ok(DiskStore::open(data_dir, name)?);
    }
    let (id, raft_group, first) = match *start {
        RaftStart::Existing => return Err(OpenError::NoLog(data_dir.clone())),
        RaftStart::Bootstrap => {
            (FIRST_MEMBER_ID, Uuid::new_v4(), initial_snapshot(machine, &[FIRST_MEMBER_ID]))
        }
        RaftStart::Join { id: raft::INVALID_ID, .. } => return Err(OpenError::InvalidId),
        RaftStart::Join { id, raft_group } => (id, raft_group, InitialSnapshot::empty()),
    };
    let identity = MemberIdentity { name: name.clone(), id, raft_group };
    tracing::info!(dir = %data_dir.display(), %raft_group, id, ?start, "log created");
    Ok(DiskStore::create(data_dir, &identity, first)?)
}

/// Returns what a new cluster's log begins with: the machine's current state and the first voters.
pub fn initial_snapshot<M: RaftStateMachine>(machine: &M, voters: &[u64]) -> InitialSnapshot<'static> {
    let mut meta = SnapshotMetadata { index: FIRST_INDEX, term: 1, ..SnapshotMetadata::default() };
    meta.set_conf_state(ConfState { voters: voters.to_vec(), ..ConfState::default() });
    InitialSnapshot::new(meta, machine.freeze().chunks())
}

/// Subdirectory of the data directory in which `recover` keeps the old log, in case the other masters are
/// found after all. Only a later `recover` removes it.
pub(crate) const BEFORE_RECOVER: &str = "before-recover";
/// Maximum number of bytes of entries in memory at once.
const READ_BYTES_MAX: u64 = 8 << 20;

/// Writes the log of a new group into `dir`, which must be empty or not exist. The log begins with the state
/// in `chunks`, as of `index` and `term`, and has the master `name` with the member id `id` as its only
/// voter. Returns the id of the new group.
pub fn bootstrap_from_snapshot(
    dir: &Path,
    name: &str,
    id: u64,
    index: u64,
    term: u64,
    chunks: impl IntoIterator<Item = io::Result<Vec<u8>>>,
) -> Result<Uuid, OpenError> {
    if id == raft::INVALID_ID {
        return Err(OpenError::InvalidId);
    }
    expect_empty(dir)?;
    let identity = MemberIdentity { name: name.to_owned(), id, raft_group: Uuid::new_v4() };
    let first = InitialSnapshot {
        meta: single_voter_snapshot(id, index.max(1), term.max(1)),
        chunks: Box::new(chunks.into_iter()),
    };
    let store = DiskStore::create(dir, &identity, first)?;
    if store.identity() == &identity {
        Ok(identity.raft_group)
    } else {
        Err(OpenError::NotEmpty(dir.to_owned()))
    }
}

fn expect_empty(dir: &Path) -> Result<(), OpenError> {
    let not_empty = || OpenError::NotEmpty(dir.to_owned());
    let failed = |source| StoreError::Io { action: "read", path: dir.to_owned(), source };
    let entries = match dir.read_dir() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(failed)?,
    };
    for entry in entries {
        let name = entry.map_err(failed)?.file_name();
        if !name.to_str().is_some_and(|name| name == LOST_AND_FOUND || DiskStore::is_leftover(name)) {
            return Err(not_empty());
        }
    }
    if DiskStore::exists(dir) { Err(not_empty()) } else { Ok(()) }
}

/// The result of recovering a survivor's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredLog {
    /// Member id of the survivor, the same as before.
    pub id: u64,
    /// Id of the new group.
    pub raft_group: Uuid,
    /// Index at which the new log begins; its snapshot covers everything up to here.
    pub index: u64,
    /// Term of that snapshot.
    pub term: u64,
    /// Ids of the members that are no longer in the group.
    pub lost: Vec<u64>,
}

/// Makes the master whose log is in `dir` the only voter of a new group. All entries of its log are applied,
/// also those that it did not know to be committed, because they may have been acknowledged. Entries that only other masters held
/// are lost. `first_term` receives the log's last term and returns the first one of the new group. No process may be using the
/// directory. The old log stays in `BEFORE_RECOVER`.
pub fn recover<M: RaftStateMachine>(
    dir: &Path,
    name: &str,
    first_term: impl FnOnce(u64) -> u64,
    mut machine: M,
) -> Result<RecoveredLog, OpenError> {
    if !DiskStore::exists(dir) {
        return Err(OpenError::NoLog(dir.to_owned()));
    }
    let store = DiskStore::open(dir, name)?;
    let index = store.log_state().last_index();
    if store.log_state().snapshot().index == 0 {
        return Err(OpenError::NoState(dir.to_owned()));
    }
    let mut members = replay(&store, &mut machine)?;
    let id = store.identity().id;
    members.remove(&id);
    let last = store.log_state().term(index).unwrap_or(0).max(store.log_state().hard_state().term);
    let term = first_term(last).max(last + 1);
    let identity = MemberIdentity { raft_group: Uuid::new_v4(), ..store.identity().clone() };
    let first = InitialSnapshot::new(single_voter_snapshot(id, index, term), machine.freeze().chunks());
    store.replace(&identity, first, BEFORE_RECOVER)?;
    Ok(RecoveredLog { id, raft_group: identity.raft_group, index, term, lost: members.into_iter().collect() })
}

fn single_voter_snapshot(id: u64, index: u64, term: u64) -> SnapshotMetadata {
    let mut meta = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
    meta.set_conf_state(ConfState { voters: vec![id], ..ConfState::default() });
    meta
}

/// Applies the whole log to the machine. Returns the ids of the members at its end.
fn replay<M: RaftStateMachine>(store: &DiskStore, machine: &mut M) -> Result<BTreeSet<u64>, OpenError> {
    let log_state = store.log_state();
    let meta = log_state.snapshot();
    restore_machine(machine, store)?;
    let state = meta.get_conf_state();
    let roles = [&state.voters, &state.voters_outgoing, &state.learners, &state.learners_next];
    let mut members: BTreeSet<u64> = roles.into_iter().flatten().copied().collect();
    let mut next = meta.index + 1;
    while next <= log_state.last_index() {
        for entry in store.entries(next, log_state.last_index() + 1, READ_BYTES_MAX)? {
            next = entry.index + 1;
            apply_entry(&entry, machine, &mut members)?;
        }
    }
    machine.after_apply();
    Ok(members)
}

fn apply_entry<M: RaftStateMachine>(
    entry: &Entry,
    machine: &mut M,
    members: &mut BTreeSet<u64>,
) -> Result<(), RaftNodeError> {
    let change = match entry.get_entry_type() {
        // A new leader's first entry is empty and raft's own.
        EntryType::EntryNormal if entry.data.is_empty() => return Ok(()),
        EntryType::EntryNormal => {
            let applied = machine.apply(entry.index, &entry.data);
            return applied.map(|_| ()).map_err(|reason| RaftNodeError::Apply { index: entry.index, reason });
        }
        kind => conf_change::decode(kind, &entry.data)?,
    };
    for step in &change.changes {
        match step.get_change_type() {
            ConfChangeType::RemoveNode => members.remove(&step.node_id),
            ConfChangeType::AddNode | ConfChangeType::AddLearnerNode => members.insert(step.node_id),
        };
    }
    Ok(())
}
