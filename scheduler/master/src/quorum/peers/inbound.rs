//! Connections that other masters have opened to this one: checks the sender, serves its request, and keeps
//! only the newest connection of each kind for each master. What the messages contain is up to `consensus`.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::ids::MasterId;
use consensus::{RaftMembers, RaftStatus};
use identity::NodeStream;
use parking_lot::{Mutex, MutexGuard};
use state::{MasterInfo, State};
use system::clock;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};
use uuid::Uuid;

use super::connection::{self, HELLO_TIMEOUT, PeerConnection};
use super::known_addresses::{KnownAddresses, is_same_host};
use super::wire::{self, DiskReport, PeerHello, PeerIdentity, PeerRefusal, PeerReply, PeerRequest};
use super::{Peers, address_book, snapshots};
use crate::context::connections::Remote;
use crate::quorum::membership::LeaderRequestError;
use crate::transport::handshake::HandshakePermit;

/// Longest time for a membership change or a read, which wait for a majority; the requesting master waits
/// longer than this.
const LEADER_WORK_TIMEOUT: Duration = Duration::from_secs(8);
/// Longest time to connect to a master that joins; the first lost packet is repeated after a second.
const JOINER_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Shortest time between two log lines about refused masters, since others determine how many there are.
const LOG_REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// Shortest time between two log lines about the same master. A master that has to be stopped tries again each second.
const LOG_SAME_REFUSED_PAUSE: Duration = Duration::from_secs(60);
/// Characters that are logged of the name of a refused master.
const LOG_NAME_CHARS_MAX: usize = 64;

impl Peers {
    /// Serves one connection, whose magic bytes have been read, until it ends. `permit` is held until the
    /// client has identified itself.
    pub async fn serve_connection(
        self: &Arc<Self>,
        stream: NodeStream,
        from: SocketAddr,
        remote: Remote,
        permit: HandshakePermit,
    ) {
        let master = remote.master();
        let ended = tokio::select! {
            () = self.shutdown.cancelled() => return,
            error = self.cluster.proof_ended(master) => Err(error),
            ended = self.handle_connection(stream, from.ip(), remote, permit) => ended,
        };
        if let Err(error) = ended {
            debug!(%from, %error, "connection of another master ended");
        }
    }

    async fn handle_connection(
        self: &Arc<Self>,
        stream: NodeStream,
        address: IpAddr,
        remote: Remote,
        permit: HandshakePermit,
    ) -> io::Result<()> {
        let mut connection = PeerConnection::new(stream, remote, address, self.frame_budget.clone())?;
        let frame = permit.read(connection.reader.next_within(HELLO_TIMEOUT)).await?;
        // No refusal is sent: a master that joins would give up instead of connecting again.
        if self.cluster.has_new_ca_since(connection.remote.certified_key()) {
            return Err(io::Error::other("the CA was replaced after this connection began"));
        }
        let (hello, version) = match wire::decode_hello(&frame)? {
            Ok(hello) => hello,
            Err(refusal) => {
                return connection.writer.reply(&PeerReply::Refused(refusal), wire::VERSION).await;
            }
        };
        if !hello.info().feature_level().is_supported() {
            let refusal = PeerRefusal::Reason(base::releases::too_old("this master"));
            if self.inbound.may_log_refusal(0) {
                info!(%address, "master refused: {}", base::releases::too_old("it"));
            }
            return connection.writer.reply(&PeerReply::Refused(refusal), version).await;
        }
        let reply = match hello {
            PeerHello::Member { who, purpose } => {
                return self.handle_member(who, address, purpose, connection, version).await;
            }
            PeerHello::Join { ticket, info } => match self.joiner_refusal(&info, address).await {
                Some(refusal) => PeerReply::Refused(refusal),
                None => {
                    self.leader_reply(self.membership.join(ticket, info), |id| self.joined_reply(id)).await
                }
            },
        };
        connection.writer.reply(&reply, version).await
    }

    async fn handle_member(
        self: &Arc<Self>,
        who: PeerIdentity,
        address: IpAddr,
        purpose: PeerRequest,
        mut connection: PeerConnection,
        version: u16,
    ) -> io::Result<()> {
        let from = who.from;
        if let Some(refusal) = self.refusal_of(&who, address, &connection.remote) {
            if self.inbound.may_log_refusal(from) {
                // Any program can send a name of any length.
                let name: String = who.info.name.chars().take(LOG_NAME_CHARS_MAX).collect();
                // Only the other master can tell whether its epoch is the earlier one, and with that who has to stop.
                let reason = match &refusal {
                    PeerRefusal::Restored { epoch, .. } => {
                        format!("it is of another cluster, or of another epoch than {epoch}")
                    }
                    refusal => refusal.to_string(),
                };
                info!(from = name, id = from, %address, %reason, "master refused");
            }
            return connection.writer.reply(&PeerReply::Refused(refusal), version).await;
        }
        // A recorded key outlasts the CA, so only that of a master at a known address may be recorded.
        let is_at_known_address = address_error(&who, address, &self.known, &self.cluster.state()).is_none();
        self.addresses.record(from, who.info);
        if let Some(key) = connection.remote.certified_key().filter(|_| is_at_known_address) {
            self.cluster.tls.on_master(from, key);
        }
        let welcome = PeerReply::Welcome { id: self.local.id, info: self.info.clone() };
        let reply = match purpose {
            PeerRequest::Messages => {
                let registered = self.inbound.add(from, purpose);
                connection.writer.reply(&welcome, version).await?;
                return self.receive_messages(from, registered, connection, version).await;
            }
            PeerRequest::Snapshot => {
                let registered = self.inbound.add(from, purpose);
                connection.writer.reply(&welcome, version).await?;
                return tokio::select! {
                    () = registered.replaced() => Ok(()),
                    received = snapshots::receive(self, from, &mut connection, version) => received,
                };
            }
            PeerRequest::Leave => self.leader_reply(self.remove_on_request(from), |()| PeerReply::Left).await,
            PeerRequest::ReadIndex => {
                self.leader_reply(self.membership.read_index(), PeerReply::ReadIndex).await
            }
            PeerRequest::Load(since) => {
                connection.writer.reply(&welcome, version).await?;
                return self.send_load(since, connection).await;
            }
            PeerRequest::DnsAnswers(index) => match self.own_dns_answers(index) {
                Some(own) => PeerReply::DnsAnswers(own.answers, own.ttl_seconds),
                None => PeerReply::TryAgain,
            },
            PeerRequest::Disk => {
                let (spaces, commit_time) = (self.cluster.disks.spaces(), self.commit_time());
                let leadership = self.cluster.current_leadership();
                let cluster_time = leadership.leading.then(clock::now);
                let cannot_proxy = self.cluster.leader_probes.has_failed(&leadership);
                spaces.get(&self.own_id()).map_or(PeerReply::TryAgain, |space| {
                    let machine_time = Some(clock::wall());
                    PeerReply::Disk(DiskReport {
                        space: *space,
                        commit_time,
                        cluster_time,
                        cannot_proxy,
                        machine_time,
                    })
                })
            }
            PeerRequest::ConfirmLeave if self.is_leaving.load(Ordering::Relaxed) => PeerReply::Leaving,
            PeerRequest::Announce | PeerRequest::ConfirmLeave => welcome,
        };
        connection.writer.reply(&reply, version).await
    }

    /// Returns why a master that connects from `address` is refused, if it is.
    fn refusal_of(&self, who: &PeerIdentity, address: IpAddr, remote: &Remote) -> Option<PeerRefusal> {
        let (state, status) = (self.cluster.state(), self.log.status());
        if let Some(refusal) = refusal(who, self.local, &state, &status.borrow()) {
            return Some(refusal);
        }
        if !remote.caller.is_master(who.from) {
            return Some(PeerRefusal::Reason(format!(
                "it proves to be another one than master {}",
                state.master_name(who.from)
            )));
        }
        let leader = status.borrow().leader;
        if remote.master().is_some_and(|(id, _)| is_known_without_address(id, leader, &state)) {
            return None;
        }
        address_error(who, address, &self.known, &state).map(PeerRefusal::Reason)
    }

    /// Returns why a master may not join with the addresses that it advertises, if it may not. The leader makes
    /// sure that something listens there before the new master gets to know anything of the group.
    async fn joiner_refusal(&self, info: &MasterInfo, address: IpAddr) -> Option<PeerRefusal> {
        if let Some(flaw) = address_book::info_error(info) {
            return Some(PeerRefusal::Reason(flaw));
        }
        let rpc = info.rpc;
        if !is_same_host(rpc.ip(), address) && !self.known.is_named(address) {
            return Some(PeerRefusal::Reason(format!(
                "it connects from {address} and advertises {rpc}, where the others would not hear it: give the \
                 address that they see with --rpc or --advertise"
            )));
        }
        if !self.log.status().borrow().leading {
            return None;
        }
        let connected = connection::connect(rpc, self.info.rpc.ip(), JOINER_CONNECT_TIMEOUT).await;
        connected.err().map(|error| {
            PeerRefusal::Unreachable(format!(
                "the leader cannot connect to {rpc}, which it advertises ({error}): check --rpc and firewalls"
            ))
        })
    }

    /// Removes a master that has asked for it. Any program on its machine can send that request, so the master
    /// itself has to confirm it.
    async fn remove_on_request(&self, id: u64) -> Result<(), LeaderRequestError> {
        let leads = self.log.status().borrow().leading;
        if leads && !self.confirm_leave(id).await {
            return Err(LeaderRequestError::Refused(format!(
                "the master runs and has not asked to leave: remove it with `clusterctl masters remove {id}`"
            )));
        }
        self.membership.remove(id).await
    }

    /// Passes on messages until the connection ends, a newer one replaces it, or the sender is no longer a
    /// member.
    async fn receive_messages(
        &self,
        from: u64,
        registered: InboundConnection,
        mut connection: PeerConnection,
        version: u16,
    ) -> io::Result<()> {
        connection.reader.allow_large();
        loop {
            let frame = tokio::select! {
                // Checked first: an older connection must deliver nothing after a newer one, or messages
                // would change their order.
                biased;
                () = registered.replaced() => return Ok(()),
                () = registered.removed() => {
                    let refusal = PeerReply::Refused(PeerRefusal::Removed);
                    return connection.writer.reply(&refusal, version).await;
                }
                frame = connection.reader.next() => frame?,
            };
            let Some(frame) = frame else { return Ok(()) };
            self.log.step(wire::decode_message(&frame, from, self.local.id)?);
        }
    }

    fn joined_reply(&self, id: u64) -> PeerReply {
        PeerReply::Joined { id, raft_group: self.local.raft_group }
    }

    /// Returns the reply to a request that only the leader serves.
    async fn leader_reply<T>(
        &self,
        work: impl Future<Output = Result<T, LeaderRequestError>>,
        done: impl FnOnce(T) -> PeerReply,
    ) -> PeerReply {
        let worked = tokio::time::timeout(LEADER_WORK_TIMEOUT, work).await;
        match worked.unwrap_or(Err(LeaderRequestError::TryAgain)) {
            Ok(value) => done(value),
            Err(LeaderRequestError::TryAgain) => PeerReply::TryAgain,
            Err(LeaderRequestError::NotLeader) => {
                self.leader_address().map_or(PeerReply::TryAgain, PeerReply::Redirect)
            }
            Err(LeaderRequestError::Refused(reason)) => PeerReply::Refused(PeerRefusal::Reason(reason)),
        }
    }

    /// Returns the leader's address, if another master leads.
    pub(super) fn leader_address(&self) -> Option<SocketAddr> {
        let leader = self.log.status().borrow().leader.filter(|leader| *leader != self.local.id)?;
        self.address(leader, 0)
    }
}

/// All connections from other masters, by master.
#[derive(Debug, Default)]
pub(super) struct InboundConnections {
    by_master: Mutex<HashMap<u64, Vec<(PeerRequest, InboundConnection)>>>,
    /// The masters whose refusal was logged within [`LOG_SAME_REFUSED_PAUSE`], and when.
    refusals_logged: Mutex<HashMap<u64, Instant>>,
}

/// The signals that end one connection.
#[derive(Clone, Debug, Default)]
pub(super) struct InboundConnection {
    replaced: CancellationToken,
    removed: CancellationToken,
}

impl InboundConnection {
    /// Resolves when a newer connection replaces this one.
    pub(super) async fn replaced(&self) {
        self.replaced.cancelled().await;
    }

    /// Resolves when the master is no longer a member.
    pub(super) async fn removed(&self) {
        self.removed.cancelled().await;
    }
}

impl InboundConnections {
    /// Registers a new connection, and ends the older one of that kind.
    pub(super) fn add(&self, from: u64, purpose: PeerRequest) -> InboundConnection {
        let registered = InboundConnection::default();
        let mut connections = self.lock();
        let connections = connections.entry(from).or_default();
        connections.retain(|(kind, earlier)| {
            if *kind == purpose {
                earlier.replaced.cancel();
            }
            *kind != purpose
        });
        connections.push((purpose, registered.clone()));
        registered
    }

    /// Ends the connections of all masters that are no longer members.
    pub(super) fn close_removed(&self, is_gone: impl Fn(u64) -> bool) {
        self.lock().retain(|from, connections| {
            let gone = is_gone(*from);
            if gone {
                connections.iter().for_each(|(_, registered)| registered.removed.cancel());
            }
            !gone
        });
    }

    /// Returns whether a refused master is logged now, and takes note of it.
    fn may_log_refusal(&self, from: u64) -> bool {
        let mut logged = self.refusals_logged.lock();
        logged.retain(|_, at| at.elapsed() < LOG_SAME_REFUSED_PAUSE);
        let is_due =
            !logged.contains_key(&from) && logged.values().all(|at| at.elapsed() >= LOG_REFUSED_PAUSE);
        if is_due {
            logged.insert(from, Instant::now());
        }
        is_due
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Vec<(PeerRequest, InboundConnection)>>> {
        self.by_master.lock()
    }
}

/// This master's identity in the group.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalMember {
    pub(super) id: u64,
    pub(super) raft_group: Uuid,
}

/// Returns the reason to refuse a master that identifies itself as `who`.
pub(super) fn refusal(
    who: &PeerIdentity,
    own: LocalMember,
    state: &State,
    status: &RaftStatus,
) -> Option<PeerRefusal> {
    if who.raft_group != own.raft_group {
        return Some(match super::epoch(status) {
            0 => PeerRefusal::WrongGroup(Uuid::nil()),
            epoch => PeerRefusal::Restored { cluster: state.cluster_id, epoch },
        });
    }
    if who.to.is_some_and(|to| to != own.id) {
        return Some(PeerRefusal::WrongMaster(own.id));
    }
    if who.from == own.id || who.from == 0 {
        return Some(PeerRefusal::Reason(format!(
            "this is master {}: was its data directory copied?",
            state.master_name(own.id)
        )));
    }
    if was_removed(who.from, state, &status.members) {
        return Some(PeerRefusal::Removed);
    }
    super::address_book::info_error(&who.info).map(PeerRefusal::Reason)
}

/// Returns whether a master that has proved its number with TLS is heard from any address. A member is known by its key once
/// that is recorded, and by its address before. Of a master that has joined while this one was away, this one knows neither,
/// and the two may have to elect a leader together. So that one is heard unless another master is the `leader`.
fn is_known_without_address(id: MasterId, leader: Option<u64>, state: &State) -> bool {
    let may_be_needed = !state.masters.contains_key(&id) && leader.is_none_or(|leader| leader == id.0);
    state.trust.master_keys.contains_key(&id) || may_be_needed
}

/// Returns why a member is not heard from `address`, or not with the address that it advertises.
fn address_error(
    who: &PeerIdentity,
    address: IpAddr,
    known: &KnownAddresses,
    state: &State,
) -> Option<String> {
    let (id, rpc) = (who.from, who.info.rpc);
    let unknown = [address, rpc.ip()].into_iter().find(|ip| !known.is_known(id, *ip, state))?;
    let name = state.master_name(id);
    if !state.masters.contains_key(&MasterId(id)) {
        // The other master has joined, and has not moved. Usually this master was just started, and finds the other one in its
        // log within a moment.
        return Some(format!(
            "master {name} is not known at {unknown} yet, because the master that refuses it is behind: if that lasts, \
             start that one with {rpc} in --join as well"
        ));
    }
    Some(format!(
        "master {name} is not known at {unknown}: if it has moved, start the other masters with {rpc} in --join as \
         well, or empty its data directory and start it with --join"
    ))
}

/// Whether a master was removed. Ids are never used again, so a removed master stays removed. A master that
/// is unknown because this master's log is behind has a higher id than all known ones.
pub fn was_removed(id: u64, state: &State, members: &RaftMembers) -> bool {
    id <= state.last_master.max(1)
        && state.last_master > 0
        && !state.masters.contains_key(&MasterId(id))
        && ![&members.voters, &members.outgoing, &members.learners].iter().any(|some| some.contains(&id))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use spec::wire::epoch_first_term;
    use state::testing::master_fixture;

    use super::*;

    const OWN: LocalMember = LocalMember { id: 2, raft_group: Uuid::from_u128(7) };

    #[tokio::test(start_paused = true)]
    async fn a_refused_master_that_tries_again_is_logged_once_a_minute() {
        let connections = InboundConnections::default();
        let mut logged = Vec::new();
        for second in 0..120 {
            for from in [3, 4] {
                if connections.may_log_refusal(from) {
                    logged.push((second, from));
                }
            }
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(logged, [(0, 3), (1, 4), (60, 3), (61, 4)]);
    }

    /// Masters 2, 3 and 5 are known, 4 was removed, 1 founded the cluster and votes but is not in the state
    /// yet.
    fn group() -> (State, RaftMembers) {
        let mut state = State { last_master: 5, ..State::default() };
        for id in [2, 3, 5] {
            state.masters.insert(MasterId(id), Arc::new(master_fixture::entry(id, &format!("m{id}"))));
        }
        (state, RaftMembers { voters: vec![1, 2, 3], ..RaftMembers::default() })
    }

    fn judged(change: impl FnOnce(&mut PeerIdentity)) -> Option<PeerRefusal> {
        judged_in(0, change)
    }

    fn judged_in(epoch: u32, change: impl FnOnce(&mut PeerIdentity)) -> Option<PeerRefusal> {
        let (state, members) = group();
        let status = RaftStatus { term: epoch_first_term(epoch), members, ..RaftStatus::default() };
        let info = master_fixture::info("m3");
        let mut who = PeerIdentity { raft_group: OWN.raft_group, from: 3, to: Some(2), info };
        change(&mut who);
        refusal(&who, OWN, &state, &status)
    }

    #[test]
    fn members_are_let_in() {
        // The founder, a known member, a master that is not a member yet, and one that was added meanwhile.
        for from in [1, 3, 5, 6] {
            assert_eq!(judged(|who| who.from = from), None, "{from}");
        }
        assert_eq!(judged(|who| who.to = None), None);
    }

    #[test]
    fn other_connections_are_refused_with_a_reason() {
        assert_eq!(
            judged(|who| who.raft_group = Uuid::from_u128(8)),
            Some(PeerRefusal::WrongGroup(Uuid::nil()))
        );
        assert_eq!(judged(|who| who.to = Some(4)), Some(PeerRefusal::WrongMaster(2)));
        assert_eq!(judged(|who| who.from = 4), Some(PeerRefusal::Removed));
        for (number, word) in [(0, "copied"), (2, "copied")] {
            let refusal = judged(|who| who.from = number).unwrap().to_string();
            assert!(refusal.contains(word), "{refusal}");
        }
        for info in [
            master_fixture::info(""),
            state::MasterInfo { rpc: "0.0.0.0:5".parse().unwrap(), ..master_fixture::info("m3") },
            state::MasterInfo { version: "x".repeat(300), ..master_fixture::info("m3") },
        ] {
            assert!(matches!(judged(|who| who.info = info), Some(PeerRefusal::Reason(_))));
        }
    }

    #[test]
    fn a_master_from_before_a_restore_gets_to_know_of_it() {
        let refusal = judged_in(2, |who| who.raft_group = Uuid::from_u128(8)).unwrap();
        let cluster = State::default().cluster_id;
        let text = |cluster, epoch| refusal.clone().concerning(cluster, epoch).to_string();
        assert!(text(cluster, 1).contains("restored") && text(cluster, 1).contains("empty its --data-dir"));
        // The restored cluster asks an old master, or another cluster does.
        for (cluster, epoch) in [(cluster, 2), (Uuid::from_u128(9), 0)] {
            assert!(text(cluster, epoch).contains("another cluster"));
        }
    }

    #[test]
    fn a_member_is_heard_from_its_own_address() {
        let (mut state, _) = group();
        let mut entry = master_fixture::entry(3, "m3");
        entry.info.rpc = "10.0.0.3:5050".parse().unwrap();
        state.masters.insert(entry.id, Arc::new(entry.clone()));
        let mut who = PeerIdentity { raft_group: OWN.raft_group, from: 3, to: Some(2), info: entry.info };
        let known = KnownAddresses::default();
        let error =
            |who: &PeerIdentity, from: &str| address_error(who, from.parse().unwrap(), &known, &state);
        assert_eq!(error(&who, "10.0.0.3"), None);
        assert!(error(&who, "10.0.0.4").unwrap().contains("master m3 is not known at 10.0.0.4"));
        who.info.rpc = "10.0.0.5:5050".parse().unwrap();
        assert!(
            error(&who, "10.0.0.3").unwrap().contains("not known at 10.0.0.5"),
            "messages to it are sent there"
        );
    }

    #[test]
    fn with_tls_a_master_that_has_joined_meanwhile_is_heard_unless_another_one_leads() {
        let (mut state, _) = group();
        for id in [2, 3] {
            state.masters.insert(MasterId(id), Arc::new(master_fixture::entry(id, "m")));
        }
        Arc::make_mut(&mut state.trust).master_keys.insert(MasterId(2), base::ids::KeyId([2; 16]));
        for (leader, is_new_one_heard) in [(None, true), (Some(6), true), (Some(2), false)] {
            let known = [2, 3, 6].map(|id| is_known_without_address(MasterId(id), leader, &state));
            assert_eq!(known, [true, false, is_new_one_heard], "{leader:?}");
        }
    }

    #[test]
    fn a_master_that_has_joined_meanwhile_is_not_told_to_empty_its_data_directory() {
        let (state, _) = group();
        let mut info = master_fixture::info("m6");
        info.rpc = "10.0.0.6:5050".parse().unwrap();
        let who = PeerIdentity { raft_group: OWN.raft_group, from: 6, to: Some(2), info };
        let error = address_error(&who, "10.0.0.6".parse().unwrap(), &KnownAddresses::default(), &state);
        let error = error.unwrap();
        assert!(error.starts_with("master number 6 is not known at 10.0.0.6 yet"), "{error}");
        assert!(!error.contains("empty"), "{error}");
    }

    #[test]
    fn a_master_without_a_state_refuses_no_member() {
        assert!(!was_removed(3, &State::default(), &RaftMembers::default()));
    }
}
