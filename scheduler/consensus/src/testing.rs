//! Members with drivers: each has a thread, a clock and a disk in memory that can be made to hang or to be
//! slow. Queues take the place of the network.

#![allow(missing_docs)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use raft::eraftpb::{Entry, SnapshotMetadata};
use uuid::Uuid;

use crate::driver::bootstrap::{initial_snapshot, spawn_driver};
use crate::store::{
    CompactedLog, Compaction, LogState, LogStore, MemberIdentity, MemoryDisk, MemoryStore, SinkFactory,
    StoreError, TimedStore, WriteBatch,
};
use crate::{
    DeliveryReport, Message, RaftHandle, RaftNode, RaftNodeConfig, RaftStateMachine, RaftStatus,
    SnapshotChunks, SnapshotPolicy, Transport,
};

/// Timeout for everything that must happen, even on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The members that can be reached.
pub struct TestNetwork<M: RaftStateMachine>(Arc<Mutex<BTreeMap<u64, RaftHandle<M>>>>);

impl<M: RaftStateMachine> Clone for TestNetwork<M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<M: RaftStateMachine> Default for TestNetwork<M> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<M: RaftStateMachine> TestNetwork<M> {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, RaftHandle<M>>> {
        self.0.lock()
    }

    fn to(&self, id: u64) -> Option<RaftHandle<M>> {
        self.all().get(&id).cloned()
    }

    pub fn add(&self, id: u64, handle: &RaftHandle<M>) {
        self.all().insert(id, handle.clone());
    }

    pub fn remove(&self, id: u64) {
        self.all().remove(&id);
    }

    /// Drops all handles, because no log stops before that.
    pub fn close(&self) {
        self.all().clear();
    }
}

/// The transport of one member: its id, and the network.
pub(crate) struct NetworkTransport<M: RaftStateMachine>(pub u64, pub TestNetwork<M>);

impl<M: RaftStateMachine> Transport for NetworkTransport<M> {
    fn send(&self, to: u64, message: Message) {
        if let Some(handle) = self.1.to(to) {
            handle.step(message);
        }
    }

    fn send_snapshot(&self, to: u64, message: Message, chunks: SnapshotChunks) {
        let (from, network) = (self.0, self.1.clone());
        std::thread::spawn(move || {
            let receive = || {
                let mut receiver = network.to(to)?.receive_snapshot(message);
                chunks.into_iter().try_for_each(|chunk| receiver.put(&chunk?)).ok()?;
                receiver.finish().ok()
            };
            let report = if receive().is_some() {
                DeliveryReport::SnapshotArrived
            } else {
                DeliveryReport::SnapshotLost
            };
            network.to(from).map(|handle| handle.report(to, report))
        });
    }
}

/// Delays the commits of a disk.
#[derive(Clone, Default)]
pub struct DiskGate(Arc<(Mutex<GateState>, Condvar)>);

#[derive(Default)]
struct GateState {
    hangs: bool,
    takes: Duration,
}

impl DiskGate {
    /// While this is set, no commit ends.
    pub fn hang(&self, hangs: bool) {
        self.change(|state| state.hangs = hangs);
    }

    /// Makes every later commit take this long.
    pub fn slow(&self, takes: Duration) {
        self.change(|state| state.takes = takes);
    }

    fn change(&self, change: impl FnOnce(&mut GateState)) {
        let (state, changed) = &*self.0;
        change(&mut state.lock());
        changed.notify_all();
    }

    fn pass(&self) {
        let (state, changed) = &*self.0;
        let mut state = state.lock();
        changed.wait_while(&mut state, |state| state.hangs);
        let takes = state.takes;
        drop(state);
        std::thread::sleep(takes);
    }
}

/// A log store in memory whose commits pass a gate.
struct GatedStore(MemoryStore, DiskGate);

impl LogStore for GatedStore {
    fn log_state(&self) -> &LogState {
        self.0.log_state()
    }

    fn doubt(&self) -> Option<crate::store::Promises> {
        self.0.doubt()
    }

    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, StoreError> {
        self.0.entries(low, high, max_bytes)
    }

    fn snapshot_chunks(&self) -> Result<SnapshotChunks, StoreError> {
        self.0.snapshot_chunks()
    }

    fn sink_factory(&self) -> SinkFactory {
        self.0.sink_factory()
    }

    fn prepare_compaction(&self, meta: SnapshotMetadata, compact: u64) -> Result<Compaction, StoreError> {
        self.0.prepare_compaction(meta, compact)
    }

    fn finish_compaction(&mut self, compacted: CompactedLog) {
        self.0.finish_compaction(compacted);
    }

    fn commit(&mut self, write: WriteBatch) -> Result<(), StoreError> {
        self.1.pass();
        self.0.commit(write)
    }
}

/// Starts the member `id` of a new group of three, with this state machine.
pub fn start_member<M: RaftStateMachine>(
    id: u64,
    machine: M,
    tick: Duration,
    network: &TestNetwork<M>,
) -> (RaftHandle<M>, DiskGate) {
    let snapshots = SnapshotPolicy { entries: 200, keep_entries: 50, ..SnapshotPolicy::default() };
    let (disk, gate) =
        (MemoryDisk::create(initial_snapshot(&machine, &[1, 2, 3])).unwrap(), DiskGate::default());
    let store = TimedStore::new(GatedStore(disk.open(), gate.clone()));
    let node = RaftNode::open(RaftNodeConfig { id, seed: id, snapshots }, store, machine).unwrap();
    let identity = MemberIdentity { name: format!("m{id}"), id, raft_group: Uuid::nil() };
    let handle = spawn_driver(node, identity, tick, || {}, NetworkTransport(id, network.clone())).unwrap();
    network.add(id, &handle);
    (handle, gate)
}

/// Waits until the status meets a condition.
pub async fn wait_status<M: RaftStateMachine>(
    handle: &RaftHandle<M>,
    condition: impl FnMut(&RaftStatus) -> bool,
) -> RaftStatus {
    let mut status = handle.status();
    let found = tokio::time::timeout(PATIENCE, status.wait_for(condition)).await;
    found.expect("the condition is met in time").expect("the log runs").clone()
}

/// Waits until one of the members leads. Returns its id.
pub async fn leader<M: RaftStateMachine>(handles: impl IntoIterator<Item = &RaftHandle<M>>) -> u64 {
    let waits = handles.into_iter().map(|handle| Box::pin(wait_status(handle, |status| status.leading)));
    futures_util::future::select_all(waits).await.0.leader.expect("it leads")
}
