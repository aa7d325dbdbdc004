//! The name server of a master: answers names of its zone at once, and forwards all others to resolvers, for
//! the machines of the cluster and for clients that `forward_clients` knows.
//!
//! A master that is [behind](base::freshness) says that it cannot answer (SERVFAIL), so that resolvers ask another one.
//! Agents ask for old answers when no master has a leader. A
//! master that has just started does not know yet whether its names are old, and lets clients wait until it
//! does. While it knows no leader, questions for the names of the leader get SERVFAIL at once, also from clients that accept old
//! answers. Queries that carry the id of another cluster get SERVFAIL: their agents have known another master at this address.

pub(crate) mod asked_names;
pub(crate) mod encoded_answers;
mod large_record_set;
mod response_rates;
pub(crate) mod shared_zone;
pub(crate) mod sockets;
mod time_shares;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use system::connection_limits::ConnectionSlot;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::forward::Upstream;
use crate::limits::DNS_LEADERLESS_SECONDS_MAX;
use crate::net::client::secure_random;
use crate::server::encoded_answers::EncodedAnswers;
use crate::server::shared_zone::SharedZone;
use crate::server::sockets::{AnswerSource, Handler};
use crate::wire::answer;
use crate::wire::packet::{self, DnsTransport, Query};
use crate::zone::Zone;

/// Time without a leader after which the names of a master count as old. Elections are much shorter.
pub(crate) const LEADERLESS_MAX: Duration = Duration::from_secs(DNS_LEADERLESS_SECONDS_MAX);

/// Whether the names of a master are those that the cluster has now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ZoneFreshness {
    /// The master has started at this time, and has not caught up with a leader yet.
    Starting {
        /// The time of the start.
        since: Instant,
        /// Whether it has the names of an earlier time. A master that joins a cluster has none.
        has_names: bool,
    },
    /// The master leads, or has just caught up with the leader.
    Current,
    /// It last had all that the leader knew at this time. It has no leader, or its disk hangs.
    Unconfirmed(Instant),
}

impl ZoneFreshness {
    /// Whether the names are [behind](base::freshness), or may be.
    pub fn is_behind(self, now: impl FnOnce() -> Instant) -> bool {
        match self {
            Self::Current => false,
            Self::Unconfirmed(since) => now().duration_since(since) > LEADERLESS_MAX,
            Self::Starting { .. } => true,
        }
    }
}

/// What a master answers from. Clones share their state.
#[derive(Clone, Debug)]
pub struct MasterNames {
    /// The current names of the cluster.
    pub zone: SharedZone,
    /// How old the names may be.
    pub freshness: watch::Receiver<ZoneFreshness>,
    /// Whether every client gets old answers from a master without a leader.
    pub serve_stale: bool,
    /// The servers that answer other names.
    pub upstream: Upstream,
}

/// Answers queries until `shutdown`. Several UDP sockets must share one port.
pub async fn serve(
    udp: Vec<UdpSocket>,
    tcp: TcpListener,
    names: MasterNames,
    shutdown: CancellationToken,
) -> io::Result<()> {
    sockets::serve(udp, tcp, Arc::new(names), shutdown).await
}

impl MasterNames {
    /// Returns the names of the cluster if all clients may get them now.
    pub fn current_zone(&self) -> Option<Arc<Zone>> {
        self.is_answering(false).then(|| self.zone.load())
    }

    /// Waits until [`Self::current_zone`] returns no names any more, because this master has had no leader for too long.
    pub async fn wait_until_old(&self) {
        let mut freshness = self.freshness.clone();
        while self.is_answering(false) {
            let left = match *freshness.borrow_and_update() {
                ZoneFreshness::Unconfirmed(since) if !self.serve_stale => {
                    LEADERLESS_MAX.saturating_sub(since.elapsed())
                }
                _ => Duration::MAX,
            };
            if let Ok(Err(_)) = timeout(left, freshness.changed()).await {
                // This master stops.
                return;
            }
        }
    }

    /// Whether names of the cluster are answered now, to clients that accept old answers or to all.
    fn is_answering(&self, accepts_stale: bool) -> bool {
        let accepts_stale = accepts_stale || self.serve_stale;
        match *self.freshness.borrow() {
            ZoneFreshness::Starting { has_names, .. } => accepts_stale && has_names,
            freshness => accepts_stale || !freshness.is_behind(Instant::now),
        }
    }

    /// Returns how long a query may wait for this master to catch up. Resolvers of agents ask another master
    /// instead; they do not want recursion.
    fn patience(&self, query: &Query) -> Option<Duration> {
        match *self.freshness.borrow() {
            ZoneFreshness::Starting { since, .. } if query.recursion_desired => {
                LEADERLESS_MAX.checked_sub(since.elapsed())
            }
            _ => None,
        }
    }

    fn answer_name(&self, query: &Query, packet: &[u8], via: DnsTransport) -> Vec<u8> {
        if !self.is_answering(query.accepts_stale()) {
            return packet::error(packet, ResponseCode::ServFail);
        }
        let (zone, asked) = (self.zone.load(), self.zone.asked());
        asked.note(zone.slot_of(&query.name), asked.now());
        let found = zone.lookup_within(&query.name, query.kind, secure_random(), query.limit(via));
        let mut reply = answer::encode(query, &found, via);
        if query.accepts_stale() {
            // Says how old the data is, so that the resolver can compare it with its own last answer.
            match *self.freshness.borrow() {
                ZoneFreshness::Starting { .. } => reply[2] &= !packet::AUTHORITATIVE,
                ZoneFreshness::Unconfirmed(since) => {
                    let seconds = u32::try_from(since.elapsed().as_secs()).unwrap_or(u32::MAX);
                    packet::map_ttls(&mut reply, |_| seconds);
                }
                ZoneFreshness::Current => packet::map_ttls(&mut reply, |_| 0),
            }
        }
        reply
    }
}

impl Handler for MasterNames {
    fn choose_zone(&self, answers: &mut EncodedAnswers) -> Option<Arc<Zone>> {
        let (is_answering, zone) = (self.is_answering(false), self.zone.load());
        answers.set_zone(is_answering.then_some(&zone));
        answers.set_time(self.zone.asked(), self.zone.asked().now());
        Some(zone)
    }

    fn is_closed_to(&self, client: IpAddr) -> bool {
        self.zone.load().is_closed_to(client)
    }

    fn answer_now(&self, query: &Query, packet: &[u8], via: DnsTransport, client: IpAddr) -> Option<Vec<u8>> {
        let zone = self.zone.load();
        let asked = query.edns.and_then(|edns| edns.cluster);
        if asked.is_some_and(|cluster| cluster != zone.cluster()) {
            return Some(packet::error(packet, ResponseCode::ServFail));
        }
        if !zone.contains(&query.name) {
            if Zone::may_answer_outside(query.kind) {
                let is_answering = self.is_answering(query.accepts_stale());
                if is_answering && let Some(found) = zone.lookup_outside(&query.name, query.kind) {
                    return Some(answer::encode(query, &found, via));
                }
                if !is_answering && !query.recursion_desired {
                    // To the resolver of an agent, a refusal would say that no master knows the name.
                    return Some(packet::error(packet, ResponseCode::ServFail));
                }
            }
            let is_served = zone.has_machine(client) || self.upstream.serves(client);
            if !query.recursion_desired || !is_served {
                return Some(packet::error(packet, ResponseCode::Refused));
            }
            return self.upstream.answer_now(packet, via);
        }
        // Every master builds the zone itself, so zone transfers are not needed.
        if matches!(query.kind, RecordType::AXFR | RecordType::IXFR) {
            return Some(packet::error(packet, ResponseCode::Refused));
        }
        let must_wait = !self.is_answering(query.accepts_stale())
            && self.patience(query).is_some()
            && !zone.awaits_leader(&query.name);
        (!must_wait).then(|| self.answer_name(query, packet, via))
    }

    fn upstream(&self) -> &Upstream {
        &self.upstream
    }

    fn source(&self, query: &Query) -> AnswerSource {
        if self.zone.load().contains(&query.name) { AnswerSource::Cluster } else { AnswerSource::Outside }
    }

    async fn ask(
        &self,
        source: AnswerSource,
        query: &Query,
        packet: &[u8],
        via: DnsTransport,
        client: IpAddr,
        slot: ConnectionSlot,
    ) -> Option<Vec<u8>> {
        if source == AnswerSource::Outside {
            return Some(self.upstream.answer(packet, via, client, slot).await);
        }
        if let Some(patience) = self.patience(query) {
            let mut freshness = self.freshness.clone();
            let is_known = |now: &ZoneFreshness| !matches!(now, ZoneFreshness::Starting { .. });
            // After that time the client asks another master.
            let waiting = async {
                let _ = timeout(patience, freshness.wait_for(is_known)).await;
            };
            tokio::select! {
                () = waiting => {}
                () = slot.closed() => {}
            }
        }
        Some(self.answer_name(query, packet, via))
    }
}
