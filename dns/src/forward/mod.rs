//! Forwards questions about names outside of the cluster to the machine's own resolvers, or to those of the
//! settings, and returns the requested records as they are in the answers. Equal questions are sent once (`in_flight`).
//!
//! Answers are cached for their time to live. Afterwards they are kept for a day, and used while the
//! resolvers are slow or do not answer (RFC 8767). A question that no resolver has answered is not sent again
//! for some seconds, and a question that they have answered only with errors is not sent again for a second.
//!
//! Each question takes a slot while resolvers are asked. There is one set of slots for all addresses on which this server
//! listens, and the clients share it, so that none can take the answers from the others: when no slot is free, the client that
//! has the most loses one, and its question gets an expired answer or SERVFAIL.

pub(crate) mod cache;
mod forward_clients;
pub(crate) mod in_flight;
mod loop_detection;
pub(crate) mod machine;
pub(crate) mod network_names;
pub(crate) mod resolv_conf;
pub(crate) mod settings;

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::Name;
use parking_lot::Mutex;
use system::connection_limits::{ConnectionLimits, ConnectionSlot, Limiter};
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use crate::forward::cache::{Cache, TTL_MAX};
use crate::forward::forward_clients::ForwardClients;
use crate::forward::in_flight::InFlight;
use crate::forward::loop_detection::LoopDetector;
use crate::forward::network_names::NetworkNames;
use crate::forward::resolv_conf::{ClusterServers, ResolvConf};
use crate::forward::settings::{ForwardSettings, ForwardZone, ResolverList};
use crate::limits::{DNS_FAILURE_SECONDS_MAX, DNS_FORWARDS_MAX};
use crate::metrics::{CacheResult, DnsMetrics, ForwardResult};
use crate::net::client::{self, Timeouts};
use crate::wire::packet::{self, DnsTransport};
use crate::zone::fqdn;

/// Limits for the queries that wait for resolvers. One client can have all slots while no other needs them.
const FORWARD_LIMITS: ConnectionLimits =
    ConnectionLimits { total: DNS_FORWARDS_MAX, per_address: DNS_FORWARDS_MAX, patience: Duration::MAX };

/// glibc repeats a query after five seconds: two resolvers can be tried before that.
const TIMEOUTS: Timeouts = Timeouts { resend: Duration::from_millis(900), total: Duration::from_secs(2) };

/// Time limits for a resolver while it answers other queries: it may need that long for a name, and the next one is asked meanwhile.
/// glibc and Mesos-DNS wait as long.
const SLOW_TIMEOUTS: Timeouts = Timeouts { total: Duration::from_secs(5), ..TIMEOUTS };

/// Maximum number of resolvers that are tried: the client would give up before later ones could answer.
const RESOLVERS_MAX: usize = 3;

/// Time for which a resolver that has answered nothing is asked after the others.
const SILENCE: Duration = Duration::from_secs(30);

/// A query for the name servers of the root, which every resolver knows: the header, the root, NS and IN. CoreDNS checks its
/// resolvers with it, too.
const ROOT_QUERY: [u8; 17] = [0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1];

/// Time for which a question that no resolver has answered gets SERVFAIL at once. Such failures are to be
/// cached (RFC 9520), and this ends a question that circulates among several servers.
const FAILURE_TTL: u32 = DNS_FAILURE_SECONDS_MAX;

/// Seconds for which a question that resolvers have answered only with errors gets the last error at once. This is the
/// minimum of RFC 9520, section 3.2: a resolver that answers may know the name at the next question.
const ERROR_TTL: u32 = 1;

/// Time for which an expired answer can be used. This time and the three below are those of RFC 8767, section 5.
const STALE_MAX: Duration = Duration::from_secs(86_400);

/// Seconds for which a question that has an expired answer is not sent again when no resolver has answered it.
const STALE_RETRY: u32 = 30;

/// Time to live of an expired answer.
const STALE_TTL: u32 = 30;

/// Time after which a client gets the expired answer, while the resolvers are still being asked.
const STALE_AFTER: Duration = Duration::from_millis(1800);

/// The servers that answer names outside of the zone. Clones share their state.
#[derive(Clone)]
pub struct Upstream(Arc<UpstreamInner>);

struct UpstreamInner {
    source: ResolverSource,
    /// Domains with resolvers of their own.
    zones: Vec<(Name, Arc<[SocketAddr]>)>,
    clients: ForwardClients,
    network: OnceLock<Arc<dyn NetworkNames>>,
    /// Limits the queries that wait for resolvers.
    limiter: Arc<Limiter>,
    in_flight: Arc<InFlight>,
    answers: Mutex<Cache>,
    failures: Mutex<Cache>,
    health: Mutex<HashMap<SocketAddr, ResolverHealth>>,
    loops: LoopDetector,
    metrics: Arc<DnsMetrics>,
}

impl std::fmt::Debug for Upstream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Upstream").finish_non_exhaustive()
    }
}

/// Whether a resolver answers. It counts as silent only if it answers no query at all, since a single name may be slow.
#[derive(Clone, Copy, Debug, Default)]
struct ResolverHealth {
    /// When it last answered any query.
    answered_at: Option<Instant>,
    /// When it was last sent [`ROOT_QUERY`].
    checked_at: Option<Instant>,
    /// When a query last ended without any answer of this resolver since its begin. `None` after the next answer.
    silent_at: Option<Instant>,
}

enum ResolverSource {
    Fixed(Arc<[SocketAddr]>),
    File(ResolvConf),
}

impl ResolverSource {
    async fn resolvers(&self) -> Arc<[SocketAddr]> {
        match self {
            Self::Fixed(resolvers) => resolvers.clone(),
            Self::File(file) => file.resolvers(Instant::now()).await,
        }
    }
}

impl Upstream {
    /// Uses the resolvers of the settings. If these name none, they are those of `/etc/resolv.conf`, which is
    /// read again when it changes. `servers` returns those that are left out if the file lists them.
    pub fn new(
        settings: &ForwardSettings,
        servers: impl Fn() -> ClusterServers + Send + Sync + 'static,
    ) -> Self {
        let source = match &settings.resolvers {
            Some(ResolverList(resolvers)) => ResolverSource::Fixed(resolvers.as_slice().into()),
            None => ResolverSource::File(ResolvConf::new("/etc/resolv.conf", None, Box::new(servers))),
        };
        Self::of(source, settings)
    }

    /// Uses the resolvers of another file in the format of `resolv.conf(5)`, on another port than 53 if one
    /// is given. `own` returns [`ClusterServers::own`].
    pub fn file(
        path: impl Into<PathBuf>,
        port: Option<u16>,
        own: impl Fn() -> Vec<SocketAddr> + Send + Sync + 'static,
    ) -> Self {
        let servers = move || ClusterServers { own: own(), masters: Vec::new() };
        let source = ResolverSource::File(ResolvConf::new(path, port, Box::new(servers)));
        Self::of(source, &ForwardSettings::default())
    }

    /// Uses these resolvers only.
    pub fn fixed(resolvers: impl Into<Arc<[SocketAddr]>>) -> Self {
        Self::of(ResolverSource::Fixed(resolvers.into()), &ForwardSettings::default())
    }

    /// Uses no resolver: names outside of the zone are refused.
    pub fn none() -> Self {
        Self::fixed([])
    }

    fn of(source: ResolverSource, settings: &ForwardSettings) -> Self {
        let zone = |zone: &ForwardZone| Some((fqdn(&zone.domain)?, zone.resolvers.0.as_slice().into()));
        Self(Arc::new(UpstreamInner {
            source,
            zones: settings.zones.iter().filter_map(zone).collect(),
            clients: ForwardClients::new(settings.clients.clone()),
            network: OnceLock::new(),
            limiter: Limiter::new(FORWARD_LIMITS),
            in_flight: Arc::default(),
            answers: Mutex::new(Cache::new(STALE_MAX)),
            failures: Mutex::new(Cache::new(Duration::ZERO)),
            health: Mutex::default(),
            loops: LoopDetector::default(),
            metrics: Arc::default(),
        }))
    }

    /// Returns the counters of the server that uses these resolvers.
    pub fn metrics(&self) -> &Arc<DnsMetrics> {
        &self.0.metrics
    }

    /// Returns the resolvers that are asked for names outside of the cluster, unless the domain has its own ones.
    pub async fn resolvers(&self) -> Arc<[SocketAddr]> {
        self.0.source.resolvers().await
    }

    /// Whether questions of this client are forwarded.
    pub(crate) fn serves(&self, client: IpAddr) -> bool {
        self.network_names().is_some_and(|names| names.has_client(client)) || self.0.clients.contains(client)
    }

    /// Has the names of the cluster network answered instead of forwarded. Only the first call counts.
    pub fn set_network_names(&self, names: Arc<dyn NetworkNames>) {
        let _set_before = self.0.network.set(names);
    }

    pub(crate) fn network_names(&self) -> Option<&dyn NetworkNames> {
        self.0.network.get().map(|names| &**names)
    }

    /// Returns a slot for a question that has to wait for resolvers, if need be that of the oldest question of the client which
    /// has the most; `None` if this client has its share. All addresses of this machine count as one, since a process can ask
    /// from each of them.
    pub(crate) fn admit(&self, client: IpAddr) -> Option<ConnectionSlot> {
        let client = client.to_canonical();
        let is_own = machine::has_address(client);
        self.0.limiter.admit_share(if is_own { Ipv4Addr::LOCALHOST.into() } else { client })
    }

    /// Returns the answer to a question for which there is no slot: an expired one, or SERVFAIL.
    pub(crate) fn answer_without_slot(&self, query: &[u8], via: DnsTransport) -> Vec<u8> {
        match self.0.stale(query) {
            Some(expired) => packet::fit_or_truncate(expired, query, via),
            None => packet::error(query, ResponseCode::ServFail),
        }
    }

    /// Returns the answer to a question if no resolver has to be asked: a cached one, also an expired one
    /// while no resolver answers, or else the failure.
    pub(crate) fn answer_now(&self, query: &[u8], via: DnsTransport) -> Option<Vec<u8>> {
        let now = std::time::Instant::now();
        let fresh = self.0.answers.lock().fresh(query, now).map(|reply| (reply, CacheResult::Hit));
        let (reply, result) = fresh.or_else(|| {
            let failure = self.0.failures.lock().fresh(query, now)?;
            let expired = self.0.stale(query).map(|reply| (reply, CacheResult::Expired));
            Some(expired.unwrap_or((failure, CacheResult::Failure)))
        })?;
        self.0.metrics.count_cache(result);
        Some(packet::fit_or_truncate(reply, query, via))
    }

    /// Returns the answer of the first resolver that gives one. An error response of a resolver is only
    /// returned if no other resolver answers, and if there is no expired answer. REFUSED without resolvers,
    /// SERVFAIL when none responds. The question has its slot until no resolver is asked any more, which can be later than the
    /// answer. If another client gets the slot, no more resolvers are asked for this one.
    pub(crate) async fn answer(
        &self,
        query: &[u8],
        via: DnsTransport,
        client: IpAddr,
        slot: ConnectionSlot,
    ) -> Vec<u8> {
        if let Some(resolver) = self.0.loops.probed_resolver(query) {
            tracing::warn!(
                %resolver,
                "this resolver forwards to this server, so names outside of the cluster may fail or take seconds: name \
                 another one in /etc/resolv.conf, or take this server off the resolver's list"
            );
            return packet::error(query, ResponseCode::ServFail);
        }
        let Some(mut key) = packet::cache_key(query) else {
            return packet::error(query, ResponseCode::FormErr);
        };
        if let Some(reply) = self.answer_now(query, via) {
            return reply;
        }
        self.0.metrics.count_cache(CacheResult::Miss);
        key.push(u8::from(via == DnsTransport::Tcp));
        let (forwarder, mut own) = (self.0.clone(), query.to_vec());
        packet::set_recursion_desired(&mut own, true);
        let asking = async move { forwarder.ask_resolvers(&own, via, client).await };
        let asked = self.0.in_flight.join(key, asking);
        let failure: Arc<[u8]> = packet::error(query, ResponseCode::ServFail).into();
        let mut answer = Box::pin(async move {
            tokio::select! {
                reply = asked => reply,
                () = slot.closed() => failure,
            }
        });
        let reply = match timeout(STALE_AFTER, &mut answer).await {
            Ok(reply) if is_failure(&reply) => self.0.stale(query).map_or(reply, Arc::from),
            Ok(reply) => reply,
            Err(_) => match self.0.stale(query) {
                Some(expired) => {
                    // The new answer is cached when it comes.
                    tokio::spawn(answer);
                    expired.into()
                }
                None => answer.await,
            },
        };
        let mut reply = reply.to_vec();
        packet::rewrite_for(&mut reply, query);
        packet::fit_or_truncate(reply, query, via)
    }
}

impl UpstreamInner {
    async fn resolvers(&self, query: &[u8]) -> Arc<[SocketAddr]> {
        let name = packet::requested_name(query);
        let mut zones = self.zones.iter();
        if let Some((_, resolvers)) = name.and_then(|name| zones.find(|(domain, _)| domain.zone_of(&name))) {
            return resolvers.clone();
        }
        self.source.resolvers().await
    }

    /// Returns the last answer to a question, if it is not too old.
    fn stale(&self, query: &[u8]) -> Option<Vec<u8>> {
        self.answers.lock().stale(query, STALE_TTL, std::time::Instant::now())
    }

    async fn ask_resolvers(&self, query: &[u8], via: DnsTransport, client: IpAddr) -> Vec<u8> {
        let resolvers = self.resolvers(query).await;
        if resolvers.is_empty() {
            return packet::error(query, ResponseCode::Refused);
        }
        let (reply, ttl) = match self.ask_in_turn(&resolvers, query, via).await {
            Some(reply) if !is_failure(&reply) => {
                self.answers.lock().put(query, &reply, client, std::time::Instant::now());
                return reply;
            }
            Some(error) => (error, ERROR_TTL),
            None => {
                let ttl = if self.stale(query).is_some() { STALE_RETRY } else { FAILURE_TTL };
                (packet::error(query, ResponseCode::ServFail), ttl)
            }
        };
        self.failures.lock().put_for(query, &reply, client, ttl, std::time::Instant::now());
        reply
    }

    /// Returns the first answer that is no failure, or else the last failure; `None` if no resolver responds. The next resolver
    /// is asked after [`TIMEOUTS`]. The answer of an earlier one is still taken then, unless that has answered no query at all.
    async fn ask_in_turn(
        &self,
        resolvers: &[SocketAddr],
        query: &[u8],
        via: DnsTransport,
    ) -> Option<Vec<u8>> {
        let (mut failure, mut slow) = (None, FuturesUnordered::new());
        for resolver in self.silent_last(resolvers).into_iter().take(RESOLVERS_MAX) {
            let (start, mut asking) = (Instant::now(), Box::pin(self.ask_resolver(resolver, query, via)));
            let answered = tokio::select! {
                answered = &mut asking => answered,
                Some(reply) = first_answer(&mut slow, &mut failure) => Ok(reply),
                _late = timeout(TIMEOUTS.total, self.check_if_late(resolver)) => {
                    match self.has_answered_since(resolver, start) {
                        true => slow.push(asking),
                        false => self.record_forward(resolver, start, ForwardResult::Silent),
                    }
                    Err(io::ErrorKind::TimedOut.into())
                }
            };
            match answered {
                Ok(reply) if is_failure(&reply) => failure = Some(reply),
                Ok(reply) => {
                    // Their answers are not waited for any more.
                    (0..slow.len())
                        .for_each(|_| self.metrics.count_forward(ForwardResult::Silent, TIMEOUTS.total));
                    return Some(reply);
                }
                Err(error) => {
                    tracing::debug!(%resolver, %error, "a resolver did not answer");
                    self.look_for_loop(resolver, query);
                }
            }
        }
        first_answer(&mut slow, &mut failure).await.or(failure)
    }

    /// Asks one resolver, and notes whether it answers.
    async fn ask_resolver(
        &self,
        resolver: SocketAddr,
        query: &[u8],
        via: DnsTransport,
    ) -> io::Result<Vec<u8>> {
        let start = Instant::now();
        let answered = ask_with_tcp_retry(resolver, query, via, SLOW_TIMEOUTS, None).await;
        let answered = answered.map(|reply| match packet::requested_part(&reply, TTL_MAX) {
            Some(part) => part,
            // Some servers cut a long answer within a record.
            None if packet::is_truncated(&reply) => packet::truncated(query),
            None => packet::error(query, ResponseCode::ServFail),
        });
        let result = match &answered {
            Ok(reply) if is_failure(reply) => ForwardResult::Failed,
            Ok(_) => ForwardResult::Answered,
            Err(_) => ForwardResult::Silent,
        };
        self.record_forward(resolver, start, result);
        answered
    }

    /// Records how the query of a client has ended that was sent to a resolver at `start`.
    fn record_forward(&self, resolver: SocketAddr, start: Instant, result: ForwardResult) {
        self.record_result(resolver, start, !matches!(result, ForwardResult::Silent));
        self.metrics.count_forward(result, start.elapsed());
    }

    fn has_answered_since(&self, resolver: SocketAddr, start: Instant) -> bool {
        self.health.lock().get(&resolver).is_some_and(|health| health.answered_at >= Some(start))
    }

    /// Asks a resolver for the root when the answer to another query is late, so that one name which it cannot find does not make it
    /// silent. Never ends.
    async fn check_if_late(&self, resolver: SocketAddr) -> Infallible {
        let start = Instant::now();
        sleep(TIMEOUTS.resend).await;
        let is_due = {
            let mut health = self.health.lock();
            let ResolverHealth { answered_at, checked_at, .. } = health.entry(resolver).or_default();
            let is_due = *answered_at < Some(start) && *checked_at < Some(start);
            *checked_at = is_due.then(Instant::now).or(*checked_at);
            is_due
        };
        if is_due && client::ask(resolver, &ROOT_QUERY, DnsTransport::Udp, TIMEOUTS, None).await.is_ok() {
            self.record_result(resolver, start, true);
        }
        std::future::pending().await
    }

    /// Records whether a resolver has answered a query that was sent at `start`.
    fn record_result(&self, resolver: SocketAddr, start: Instant, is_answered: bool) {
        let (mut health, now) = (self.health.lock(), Some(Instant::now()));
        let ResolverHealth { answered_at, silent_at, .. } = health.entry(resolver).or_default();
        if is_answered {
            (*answered_at, *silent_at) = (now, None);
        } else if *answered_at < Some(start) {
            *silent_at = now;
        }
    }

    /// Returns the resolvers in their order, and those last that have not answered lately: each would delay
    /// the answer by seconds.
    fn silent_last(&self, resolvers: &[SocketAddr]) -> Vec<SocketAddr> {
        let (health, now) = (self.health.lock(), Instant::now());
        let silent_at = |resolver: &SocketAddr| health.get(resolver)?.silent_at;
        let mut resolvers = resolvers.to_vec();
        resolvers.sort_by_key(|resolver| silent_at(resolver).is_some_and(|since| now < since + SILENCE));
        resolvers
    }

    fn look_for_loop(&self, resolver: SocketAddr, query: &[u8]) {
        if let Some(probe) = self.loops.probe(resolver, query, Instant::now()) {
            // Sends one datagram. Its answer does not matter, only whether it arrives at this server.
            let once = Timeouts { resend: 2 * TIMEOUTS.total, ..TIMEOUTS };
            tokio::spawn(async move { client::ask(resolver, &probe, DnsTransport::Udp, once, None).await });
        }
    }
}

/// Returns the first of these answers that is no failure, and leaves the last failure before it in `failure`.
async fn first_answer(
    answers: &mut (impl Stream<Item = io::Result<Vec<u8>>> + Unpin),
    failure: &mut Option<Vec<u8>>,
) -> Option<Vec<u8>> {
    while let Some(answered) = answers.next().await {
        match answered {
            Ok(reply) if is_failure(&reply) => *failure = Some(reply),
            Ok(reply) => return Some(reply),
            Err(_) => {}
        }
    }
    None
}

/// Whether an answer only says that the server could not answer.
pub(crate) fn is_failure(reply: &[u8]) -> bool {
    matches!(packet::code(reply), ResponseCode::ServFail | ResponseCode::Refused | ResponseCode::NotImp)
}

/// Asks one server. A UDP client gets UDP answers: if one is truncated, the client itself repeats the query
/// over TCP. For a TCP client UDP is tried first, as stub resolvers do, and then TCP if the answer was
/// truncated. Without an answer by TCP the result is SERVFAIL and no error: the server is there, but a firewall may let
/// only datagrams through. With `cluster` the server is a master, see [`client::ask`].
pub(crate) async fn ask_with_tcp_retry(
    server: SocketAddr,
    query: &[u8],
    via: DnsTransport,
    timeouts: Timeouts,
    cluster: Option<Uuid>,
) -> io::Result<Vec<u8>> {
    let reply = client::ask(server, query, DnsTransport::Udp, timeouts, cluster).await?;
    if via == DnsTransport::Tcp && packet::is_truncated(&reply) {
        let whole = client::ask(server, query, DnsTransport::Tcp, timeouts, cluster).await;
        return Ok(whole.unwrap_or_else(|_| packet::error(query, ResponseCode::ServFail)));
    }
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use std::iter;
    use std::net::UdpSocket;

    use futures_util::FutureExt;
    use hickory_proto::rr::RecordType;

    use super::*;
    use crate::testing;

    /// Returns an address for documentation, which no machine has.
    fn container(last: u8) -> IpAddr {
        [192, 0, 2, last].into()
    }

    fn take_all(upstream: &Upstream, client: IpAddr) -> Vec<ConnectionSlot> {
        iter::from_fn(|| upstream.admit(client)).collect()
    }

    #[test]
    fn clients_that_ask_for_much_leave_places_to_others() {
        let upstream = Upstream::none();
        let floods = [1, 2].map(|last| take_all(&upstream, container(last)));
        assert_eq!(floods.each_ref().map(Vec::len), [DNS_FORWARDS_MAX, DNS_FORWARDS_MAX / 2]);
        assert!(upstream.admit(container(3)).is_some());
    }

    #[tokio::test]
    async fn a_question_that_loses_its_place_waits_for_no_resolver() {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let upstream = Upstream::fixed([silent.local_addr().unwrap()]);
        let question = testing::query("example.org.", RecordType::A, None);
        let slot = upstream.admit(container(1)).unwrap();
        let _flood = take_all(&upstream, container(1));
        let _place = upstream.admit(container(2)).unwrap();
        let reply = upstream.answer(&question, DnsTransport::Udp, container(1), slot).now_or_never().unwrap();
        assert_eq!(packet::code(&reply), ResponseCode::ServFail);
    }

    #[test]
    fn a_process_gets_no_more_places_by_other_addresses_of_its_machine() {
        let upstream = Upstream::none();
        let _flood = take_all(&upstream, Ipv4Addr::LOCALHOST.into());
        // A machine without a network has no other one.
        let own = machine::address_towards(container(1)).unwrap_or(Ipv4Addr::LOCALHOST.into());
        assert!(upstream.admit(own).is_none(), "{own}");
        assert!(upstream.admit(container(1)).is_some(), "containers have slots of their own");
    }

    /// Starts a resolver that answers for the root at once, and for another name with this address, but only when the question
    /// comes for the fourth time, after 2.7 s.
    async fn slow_resolver(address: [u8; 4]) -> SocketAddr {
        let resolver = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let at = resolver.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut buffer, mut repeats) = ([0; 512], 0);
            while let Ok((length, client)) = resolver.recv_from(&mut buffer).await {
                let query = &buffer[..length];
                let is_root = packet::requested_name(query).is_some_and(|name| name.is_root());
                repeats += usize::from(!is_root);
                if is_root || repeats >= 4 {
                    resolver.send_to(&testing::reply(query, [address], 60), client).await.unwrap();
                }
            }
        });
        at
    }

    #[tokio::test]
    async fn the_late_answer_of_a_resolver_is_taken_while_it_answers_other_questions() {
        let addresses = [[192, 0, 2, 8], [192, 0, 2, 9]];
        let ask = async |count: usize| {
            let resolvers =
                futures_util::future::join_all(addresses[..count].iter().copied().map(slow_resolver));
            let upstream = Upstream::fixed(resolvers.await);
            let question = testing::query("example.org.", RecordType::A, None);
            let slot = upstream.admit(container(1)).unwrap();
            let reply = upstream.answer(&question, DnsTransport::Udp, container(1), slot).await;
            packet::decode(&reply).unwrap().answers.first().and_then(|record| record.data.ip_addr())
        };
        let of_first = Some(IpAddr::from(addresses[0]));
        assert_eq!(tokio::join!(ask(1), ask(2)), (of_first, of_first));
    }

    #[tokio::test]
    async fn a_question_has_its_place_until_no_resolver_is_asked_any_more() {
        let silent = [0; 2].map(|_| UdpSocket::bind("127.0.0.1:0").unwrap());
        let upstream = Upstream::fixed(silent.each_ref().map(|socket| socket.local_addr().unwrap()));
        let question = testing::query("example.org.", RecordType::A, None);
        let expired = testing::reply(&question, [[192, 0, 2, 9]], 0);
        upstream.0.answers.lock().put_for(&question, &expired, container(1), 0, std::time::Instant::now());
        let slot = upstream.admit(container(1)).unwrap();
        let reply = upstream.answer(&question, DnsTransport::Udp, container(1), slot).await;
        assert!(!is_failure(&reply), "the expired answer");
        // The second resolver is asked for another two seconds.
        assert_eq!(take_all(&upstream, container(1)).len(), DNS_FORWARDS_MAX - 1);
    }
}
