//! The small forwarder that an agent runs for its tasks. It asks a master for names of the cluster every time, so that they
//! stop resolving when their tasks stop; `masters` says what happens if no master answers. If some clients ask for more than can
//! wait for the masters, those with the most questions get the last answers. Other names are answered by `forward`, which caches
//! them.
//!
//! Masters also know two kinds of names outside of their zone: those of the addresses of tasks, and the host names of agents. So
//! they are asked first about any name that `forward` has no address for, and refuse those that they don't know.
//!
//! A resolver answers `TXT _cluster.<domain>` with the id of its cluster, so that agents on one machine can
//! tell whether they may share an address ([`cluster_at`]).

pub(crate) mod last_answers;
mod masters;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, OpCode, Query as Question, ResponseCode};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use system::connection_limits::ConnectionSlot;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::forward::{self, Upstream};
use crate::net::client::{self, Timeouts};
use crate::resolver::last_answers::LastAnswers;
use crate::resolver::masters::MasterLookup;
use crate::server::sockets::{self, AnswerSource, Handler};
use crate::wire::answer::{self, ZoneAnswer};
use crate::wire::packet::{self, DnsTransport, Query};
use crate::zone::{Zone, fqdn, is_valid_domain};

/// Label of the name whose TXT record is the id of the cluster.
const CLUSTER_LABEL: &str = "_cluster";

/// Time for the question which cluster a resolver serves. A machine that has just booted may be slow.
const CLUSTER_TIMEOUTS: Timeouts =
    Timeouts { resend: Duration::from_millis(500), total: Duration::from_secs(2) };

/// Time for which the masters may delay a name that probably is one of the internet. It allows for one lost datagram.
const OUTSIDE_DELAY_MAX: Duration = Duration::from_millis(200);

/// The cluster that a resolver serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServedCluster {
    /// The id of the cluster.
    pub id: Uuid,
    /// The DNS domain of the cluster, `mesos`.
    pub domain: String,
}

/// An address on which a resolver listens.
#[derive(Debug)]
pub struct Listener {
    /// The socket for UDP.
    pub udp: UdpSocket,
    /// The socket for TCP, on the same address.
    pub tcp: TcpListener,
    /// The address that replaces loopback addresses in answers about the cluster, if there is one. To a
    /// container, a loopback address is the container itself; it reaches this machine by the address that the
    /// machine has on the container's bridge.
    pub loopback_as: watch::Receiver<Option<IpAddr>>,
}

/// Answers queries on every listener until `shutdown`. `masters` are the addresses where masters answer DNS, and
/// `last_answers` is what they have answered last.
pub async fn serve(
    listeners: Vec<Listener>,
    masters: watch::Receiver<Vec<SocketAddr>>,
    last_answers: LastAnswers,
    cluster: &ServedCluster,
    upstream: Upstream,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let apex = apex(&cluster.domain)?;
    let probe = question(apex.clone(), RecordType::SOA)?;
    let masters = MasterLookup::new(masters, cluster.id, probe, last_answers);
    let resolver = Arc::new(ClusterResolver { masters, cluster: cluster.id, apex, upstream });
    let mut all = JoinSet::new();
    for Listener { udp, tcp, loopback_as } in listeners {
        let handler = ListenerHandler { resolver: resolver.clone(), loopback_as };
        all.spawn(sockets::serve(vec![udp], tcp, Arc::new(handler), shutdown.clone()));
    }
    while let Some(ended) = all.join_next().await {
        ended.map_err(io::Error::other)??;
    }
    Ok(())
}

fn apex(domain: &str) -> io::Result<Name> {
    let no_name =
        || io::Error::new(io::ErrorKind::InvalidInput, format!("`{domain}` is not a valid DNS domain"));
    fqdn(domain).filter(|_| is_valid_domain(domain)).ok_or_else(no_name)
}

fn question(name: Name, kind: RecordType) -> io::Result<Vec<u8>> {
    let mut message = Message::new(0, MessageType::Query, OpCode::Query);
    message.add_query(Question::query(name, kind));
    message.to_vec().map_err(io::Error::other)
}

/// Asks the resolver at `server` for the id of the cluster that it serves. `None` if it serves none with this
/// domain; an error if it does not answer.
pub async fn cluster_at(server: SocketAddr, domain: &str) -> io::Result<Option<Uuid>> {
    let question = question(answer::subdomain(&apex(domain)?, &[CLUSTER_LABEL]), RecordType::TXT)?;
    let reply = client::ask(server, &question, DnsTransport::Udp, CLUSTER_TIMEOUTS, None).await?;
    let answers = Message::from_vec(&reply).map(|message| message.answers).unwrap_or_default();
    let id = |record: &Record| match &record.data {
        RData::TXT(text) => Uuid::try_parse_ascii(text.txt_data.first()?).ok(),
        _ => None,
    };
    Ok(answers.iter().find_map(id))
}

/// Finds the addresses of names of a cluster for the agent itself, by asking the masters as [`serve`] does for tasks.
/// This needs no resolver on port 53.
#[derive(Clone, Debug)]
pub struct ClusterNames {
    /// The cluster.
    pub cluster: ServedCluster,
    /// The addresses where masters answer DNS.
    pub masters: watch::Receiver<Vec<SocketAddr>>,
    /// What they have answered last.
    pub last_answers: LastAnswers,
}

impl ClusterNames {
    /// Returns the addresses of a host. `None` if its name is not in the domain of the cluster; an error if the masters
    /// know no such name or do not answer.
    pub async fn addresses(&self, host: &str) -> io::Result<Option<Vec<IpAddr>>> {
        let apex = apex(&self.cluster.domain)?;
        let name = fqdn(host.strip_suffix('.').unwrap_or(host)).filter(|name| apex.zone_of(name));
        let Some(name) = name else { return Ok(None) };
        let probe = question(apex, RecordType::SOA)?;
        let (masters, last_answers) = (self.masters.clone(), self.last_answers.clone());
        let masters = MasterLookup::new(masters, self.cluster.id, probe, last_answers);
        let (mut addresses, mut is_answered) = (Vec::new(), false);
        for kind in [RecordType::A, RecordType::AAAA] {
            let (question, own) = (question(name.clone(), kind)?, Ipv4Addr::LOCALHOST.into());
            let reply = masters.answer(&question, DnsTransport::Tcp, own).await;
            is_answered |= !forward::is_failure(&reply);
            let records = Message::from_vec(&reply).map_err(io::Error::other)?.answers;
            addresses.extend(records.iter().filter_map(|record| record.data.ip_addr()));
        }
        match (addresses.is_empty(), is_answered) {
            (false, _) => Ok(Some(addresses)),
            (true, true) => {
                Err(io::Error::new(io::ErrorKind::NotFound, format!("no running task has the name `{host}`")))
            }
            (true, false) => Err(io::Error::other(format!("no master answers the DNS query for `{host}`"))),
        }
    }
}

/// Answers the queries of one listener.
struct ListenerHandler {
    resolver: Arc<ClusterResolver>,
    loopback_as: watch::Receiver<Option<IpAddr>>,
}

impl ListenerHandler {
    /// Adapts an answer of the masters. Those from outside keep their loopback addresses, which have the usual meaning there.
    fn for_clients(&self, reply: Vec<u8>, query: &Query, via: DnsTransport) -> Vec<u8> {
        match *self.loopback_as.borrow() {
            Some(address) => answer::replace_loopback(reply, address, query, via),
            None => reply,
        }
    }

    /// Asks the masters about a name outside of their zone. `None` if they don't know it.
    async fn ask_masters_first(
        &self,
        query: &Query,
        packet: &[u8],
        via: DnsTransport,
        client: IpAddr,
        slot: ConnectionSlot,
    ) -> Option<Vec<u8>> {
        let (masters, question) = (self.resolver.masters.clone(), packet.to_vec());
        // It goes on after the timeout, so that later questions know if no master answers.
        let asking = tokio::spawn(async move {
            tokio::select! {
                reply = masters.answer(&question, via, client) => Some(reply),
                () = slot.closed() => None,
            }
        });
        let is_probably_outside = query.kind != RecordType::PTR && query.name.num_labels() > 1;
        let patience = if is_probably_outside { OUTSIDE_DELAY_MAX } else { Duration::MAX };

        let reply = match timeout(patience, asking).await {
            Ok(Ok(Some(reply))) => reply,
            _ => self.resolver.masters.last_answer(packet, via)?,
        };
        (!forward::is_failure(&reply)).then_some(reply)
    }
}

impl Handler for ListenerHandler {
    fn answer_now(&self, query: &Query, packet: &[u8], via: DnsTransport, client: IpAddr) -> Option<Vec<u8>> {
        // With the id of the cluster a stranger would pass for an agent at the masters.
        let is_public = self.resolver.apex.zone_of(&query.name) && !self.resolver.asks_for_cluster(query);
        if !is_public && !self.resolver.upstream.serves(client) {
            return Some(packet::error(packet, ResponseCode::Refused));
        }
        let reply = self.resolver.answer_now(query, packet, via)?;
        let is_of_masters = self.resolver.apex.zone_of(&query.name);
        Some(if is_of_masters { self.for_clients(reply, query, via) } else { reply })
    }

    fn upstream(&self) -> &Upstream {
        &self.resolver.upstream
    }

    fn source(&self, query: &Query) -> AnswerSource {
        let is_of_cluster = self.resolver.apex.zone_of(&query.name) || Zone::may_answer_outside(query.kind);
        if is_of_cluster { AnswerSource::Cluster } else { AnswerSource::Outside }
    }

    fn answer_without_slot(&self, query: &Query, packet: &[u8], via: DnsTransport) -> Vec<u8> {
        match self.resolver.masters.last_answer(packet, via) {
            Some(last) => self.for_clients(last, query, via),
            None => self.resolver.upstream.answer_without_slot(packet, via),
        }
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
            return Some(self.resolver.upstream.answer(packet, via, client, slot).await);
        }
        let reply = if self.resolver.apex.zone_of(&query.name) {
            tokio::select! {
                reply = self.resolver.masters.answer(packet, via, client) => reply,
                () = slot.closed() => return Some(self.answer_without_slot(query, packet, via)),
            }
        } else {
            self.ask_masters_first(query, packet, via, client, slot).await?
        };
        Some(self.for_clients(reply, query, via))
    }
}

struct ClusterResolver {
    masters: Arc<MasterLookup>,
    cluster: Uuid,
    apex: Name,
    upstream: Upstream,
}

impl ClusterResolver {
    /// Returns the answer if no other server has to be asked.
    fn answer_now(&self, query: &Query, packet: &[u8], via: DnsTransport) -> Option<Vec<u8>> {
        if self.asks_for_cluster(query) {
            return Some(self.cluster_answer(query, via));
        }
        if self.apex.zone_of(&query.name) {
            return self.masters.answer_now(packet, via);
        }
        // The name of an address may be one of the cluster.
        if query.kind == RecordType::PTR {
            return None;
        }
        // A name that is missing outside may be that of a machine which has just joined.
        let is_final =
            |reply: &Vec<u8>| !query.kind.is_ip_addr() || packet::code(reply) == ResponseCode::NoError;
        self.upstream.answer_now(packet, via).filter(is_final)
    }

    fn asks_for_cluster(&self, query: &Query) -> bool {
        query.kind == RecordType::TXT
            && query.name.eq_ignore_root(&answer::subdomain(&self.apex, &[CLUSTER_LABEL]))
    }

    /// Returns the id of the cluster, not to be cached: another cluster may use the address next.
    fn cluster_answer(&self, query: &Query, via: DnsTransport) -> Vec<u8> {
        let id = RData::TXT(TXT::new(vec![self.cluster.to_string()]));
        let record = Record::from_rdata(query.name.clone(), 0, id);
        answer::encode(query, &ZoneAnswer::of(vec![record]), via)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use system::connection_limits::{ConnectionLimits, Limiter};

    use super::*;
    use crate::testing;

    #[tokio::test]
    async fn only_clients_of_the_machine_get_the_id_of_the_cluster() {
        let (apex, cluster) = (apex("mesos").unwrap(), Uuid::from_u128(7));
        let question = testing::query("_cluster.mesos.", RecordType::TXT, None);
        let masters = MasterLookup::new(
            watch::channel(Vec::new()).1,
            cluster,
            question.clone(),
            LastAnswers::default(),
        );
        let resolver = Arc::new(ClusterResolver { masters, cluster, apex, upstream: Upstream::none() });
        let handler = ListenerHandler { resolver, loopback_as: watch::channel(None).1 };
        for (client, is_told) in [([127, 0, 0, 1], true), ([240, 0, 2, 1], false)] {
            let query = packet::read(&question).unwrap();
            let reply = handler.answer_now(&query, &question, DnsTransport::Udp, client.into()).unwrap();
            assert_eq!(packet::has_answers(&reply), is_told);
        }
    }

    #[tokio::test]
    async fn a_question_that_loses_its_place_gets_the_last_answer() {
        let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let masters = watch::channel(vec![silent.local_addr().unwrap()]).1;
        let (apex, cluster, last_answers) = (apex("mesos").unwrap(), Uuid::nil(), LastAnswers::default());
        let question = testing::query("web.marathon.mesos.", RecordType::A, None);
        let [client, other] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        let bare = packet::bare_query(&question).unwrap();
        last_answers.put(&bare, &testing::reply(&bare, [[10, 0, 0, 1]], 5), client);
        let masters = MasterLookup::new(masters, cluster, bare, last_answers);
        let resolver = Arc::new(ClusterResolver { masters, cluster, apex, upstream: Upstream::none() });
        let handler = ListenerHandler { resolver, loopback_as: watch::channel(None).1 };
        let limiter = Limiter::new(ConnectionLimits { total: 2, per_address: 2, patience: Duration::MAX });
        let slot = limiter.admit_share(client).unwrap();
        let _others = [client, other].map(|client| limiter.admit_share(client).unwrap());
        let (query, via) = (packet::read(&question).unwrap(), DnsTransport::Udp);
        let asking = handler.ask(AnswerSource::Cluster, &query, &question, via, client, slot);
        let reply = asking.now_or_never().expect("it waits for no master").unwrap();
        assert!(packet::has_answers(&reply));
    }
}
