//! Connections to the other masters: they carry raft's messages and snapshots, requests to the leader, and
//! the requests of new masters that join. `consensus` decides what the messages contain, `membership` which
//! masters take part.
//!
//! Each master connects to each other one and sends over that connection (`outbound`); `inbound` serves those
//! that the others have opened. The log sends through `transport`, whose queues never block it; `snapshots`
//! have connections of their own. `join` asks for an id in an existing cluster, `address_book` keeps the
//! masters' addresses, `known_addresses` decides from which addresses they are heard, and `connection` and `wire` define frames
//! and bytes.

mod address_book;
mod connection;
pub(crate) mod dns_answers;
mod inbound;
mod join;
mod known_addresses;
mod loads;
mod outbound;
mod snapshots;
mod transport;
#[doc(hidden)]
pub mod wire;
#[cfg(test)]
mod wire_tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::ids::MasterId;
use consensus::{RaftHandle, RaftStatus};
use spec::wire::Fence;
use state::MasterInfo;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::context::MasterContext;
use crate::quorum::membership::Membership;
use crate::replication::state_machine::StateMachine;
use crate::transport::frames::FrameBudget;
use inbound::{InboundConnections, LocalMember};
use known_addresses::KnownAddresses;
use transport::SendQueue;
use wire::{PeerIdentity, PeerRefusal};

pub use address_book::AddressBook;
pub use inbound::was_removed;
pub use join::JoinError;
pub use join::{forget_ticket, join};
pub use transport::PeerTransport;
pub use transport::ReportForwarder;
pub use wire::MAGIC;

/// Time between two checks of the set of masters.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the epoch of the group, which a restored or recovered cluster begins.
fn epoch(status: &RaftStatus) -> u64 {
    Fence { term: status.term, index: 0 }.epoch()
}

/// All other masters, as this one communicates with them.
pub struct Peers {
    local: LocalMember,
    info: MasterInfo,
    cluster: Arc<MasterContext>,
    log: RaftHandle<StateMachine>,
    membership: Arc<Membership>,
    addresses: Arc<AddressBook>,
    known: KnownAddresses,
    transport: PeerTransport,
    inbound: InboundConnections,
    frame_budget: FrameBudget,
    /// Whether this master is asking the leader to remove it.
    is_leaving: AtomicBool,
    /// Why this master cannot continue: it is no longer a member, or never was one of this group.
    stop_reason: watch::Sender<Option<String>>,
    shutdown: CancellationToken,
}

impl Peers {
    /// Creates the object without any connection. `contacts` are the masters of `--join`.
    pub fn new(
        cluster: Arc<MasterContext>,
        log: RaftHandle<StateMachine>,
        membership: Arc<Membership>,
        transport: PeerTransport,
        contacts: Vec<SocketAddr>,
        shutdown: CancellationToken,
    ) -> Arc<Self> {
        let identity = log.identity();
        let own = LocalMember { id: identity.id, raft_group: identity.raft_group };
        let (info, addresses) = (membership.info().clone(), membership.addresses().clone());
        let (inbound, stop_reason) = (InboundConnections::default(), watch::Sender::default());
        Arc::new(Self {
            local: own,
            info,
            cluster,
            log,
            membership,
            addresses,
            known: KnownAddresses::new(contacts),
            transport,
            inbound,
            frame_budget: FrameBudget::new(),
            is_leaving: AtomicBool::new(false),
            stop_reason,
            shutdown,
        })
    }

    /// Connects to all other masters, and announces this master's address at those of `--join`, until
    /// `shutdown`.
    pub async fn run(self: Arc<Self>, reporter: ReportForwarder) {
        let tracker = TaskTracker::new();
        tokio::select! {
            () = self.shutdown.cancelled() => {}
            () = reporter.run(self.log.clone()) => {}
            () = self.maintain_connections(&tracker) => {}
            () = self.announce_self() => {}
            () = self.find_leader() => {}
            () = self.announce_certificates() => {}
        }
        // Messages that are still sent find no queue, and the receiving ends of the queues are dropped.
        self.transport.set_queues(BTreeMap::new());
        tracker.close();
        tracker.wait().await;
    }

    /// Returns the id of this master.
    pub(crate) fn own_id(&self) -> MasterId {
        MasterId(self.local.id)
    }

    /// Returns how long the disk of this master takes for a commit at present, if that is known. While the disk hangs, that is at
    /// least the time for which it has not answered.
    pub fn commit_time(&self) -> Option<Duration> {
        self.cluster.disks.hung_for().or_else(|| self.log.status().borrow().commit_time)
    }

    /// Resolves with a sentence for people when this master is not a member of the group.
    pub async fn stop_requested(&self) -> String {
        let mut stop_reason = self.stop_reason.subscribe();
        match stop_reason.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => std::future::pending().await,
        }
    }

    /// Keeps one send queue and one connection for each other master, as masters are added and removed.
    async fn maintain_connections(self: &Arc<Self>, tracker: &TaskTracker) {
        let mut queues: BTreeMap<u64, (Arc<SendQueue>, CancellationToken)> = BTreeMap::new();
        loop {
            let wanted = self.other_masters();
            self.inbound.close_removed(|id| self.is_removed(id));
            if !queues.keys().eq(wanted.iter()) {
                queues.retain(|id, (_, close)| {
                    let stays = wanted.contains(id);
                    if !stays {
                        close.cancel();
                    }
                    stays
                });
                for id in wanted {
                    queues.entry(id).or_insert_with(|| self.connect(id, tracker));
                }
                self.transport
                    .set_queues(queues.iter().map(|(id, (queue, _))| (*id, queue.clone())).collect());
            }
            if self.is_removed(self.local.id) {
                self.on_refusal(&PeerRefusal::Removed);
            }
            let _ = tokio::time::timeout(REFRESH_INTERVAL, self.addresses.changed()).await;
        }
    }

    fn connect(self: &Arc<Self>, id: u64, tracker: &TaskTracker) -> (Arc<SendQueue>, CancellationToken) {
        let (queue, drain, snapshot_queue) = SendQueue::new(id, self.transport.reports.clone());
        let close = self.shutdown.child_token();
        tracker.spawn(outbound::keep_connected(self.clone(), id, drain, close.clone()));
        tracker.spawn(snapshots::send_snapshots(self.clone(), id, snapshot_queue, close.clone()));
        (queue, close)
    }

    /// Returns every other master that is known from its own announcement, the state or the log.
    pub(crate) fn other_masters(&self) -> BTreeSet<u64> {
        let members = self.log.status().borrow().members.clone();
        let state = self.cluster.state();
        let mut others: BTreeSet<u64> = state.masters.keys().map(|id| id.0).collect();
        others.extend(members.voters.iter().chain(&members.outgoing).chain(&members.learners));
        others.extend(self.addresses.all().into_keys());
        others.retain(|id| *id != self.local.id && !inbound::was_removed(*id, &state, &members));
        others
    }

    fn is_removed(&self, id: u64) -> bool {
        inbound::was_removed(id, &self.cluster.state(), &self.log.status().borrow().members)
    }

    /// Handles a refusal by another master: notes that the cluster goes on without this one, and stops it if it is not a member.
    /// While this master asks the leader to remove it, refusals do not stop it: a client waits for the leader's reply, which may
    /// come later. Further refusals follow then, since this master tries to connect again.
    fn on_refusal(&self, refusal: &PeerRefusal) {
        if matches!(refusal, PeerRefusal::Restored { .. }) {
            let _ = self.cluster.superseded.set(refusal.to_string());
        }
        if *refusal == PeerRefusal::Removed && !self.is_leaving.load(Ordering::Relaxed) {
            self.request_stop(
                "it was removed from the cluster. To take part again it joins as new: empty its data directory, \
                 and start it with --join",
            );
        }
    }

    /// Returns the refusal of another master as it concerns this one.
    fn concerning_self(&self, refusal: PeerRefusal) -> PeerRefusal {
        refusal.concerning(self.cluster.state().cluster_id, epoch(&self.log.status().borrow()))
    }

    fn request_stop(&self, why: &str) {
        self.stop_reason
            .send_if_modified(|reason| reason.is_none().then(|| *reason = Some(why.to_owned())).is_some());
    }

    fn identity_for(&self, to: Option<u64>) -> PeerIdentity {
        PeerIdentity { raft_group: self.local.raft_group, from: self.local.id, to, info: self.info.clone() }
    }

    /// Returns the name of a master for people. A master that joins has announced its name before the state has a record of it.
    fn name(&self, id: u64) -> String {
        let state = self.cluster.state();
        match self.addresses.all().remove(&id) {
            Some(announced) if !state.masters.contains_key(&MasterId(id)) => announced.name,
            _ => state.master_name(id),
        }
    }

    /// Returns the address of a master. Attempts alternate between the one that it announced and the one in
    /// the state.
    fn address(&self, id: u64, attempt: usize) -> Option<SocketAddr> {
        let announced = self.addresses.all().get(&id).map(|info| info.rpc);
        let known = self.cluster.state().masters.get(&MasterId(id)).map(|entry| entry.info.rpc);
        let (first, second) = if attempt.is_multiple_of(2) { (announced, known) } else { (known, announced) };
        first.or(second)
    }
}
