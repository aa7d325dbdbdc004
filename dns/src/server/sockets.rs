//! The sockets of a name server: reads queries from datagrams and connections and writes the answers of a
//! [`Handler`], with a bound on everything. docs/design.md says why this is not `hickory-server`.
//!
//! Each UDP socket has a thread of its own, which takes all datagrams that wait there and sends the answers
//! together. Several sockets may share a port, so that more than one processor answers. All connections together have one
//! thread, too: answers about large apps take long, and must not delay the other tasks of this process. Queries that wait for
//! other servers are tasks of the runtime that has called [`serve`].
//!
//! Clients share the time of each thread for answers that are not encoded yet (`time_shares`). Beyond its share the datagrams of a
//! client are answered only while no others wait, and its connections wait for the next period.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, PipeReader};
use std::net::IpAddr;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use hickory_proto::op::ResponseCode;
use parking_lot::Mutex;
use system::connection_limits::{
    Activity, ConnectionLimits, ConnectionSlot, Limiter, UnreadBytes, WorkGuard,
};
use tokio::io::AsyncWriteExt;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::forward::Upstream;
use crate::forward::network_names::{self, NetworkName};
use crate::limits::{
    DNS_CONNECTIONS_MAX, DNS_CONNECTIONS_PER_ADDRESS_MAX, DNS_DEFERRED_MAX,
    DNS_LARGE_ANSWERS_PER_NETWORK_MAX, DNS_UNREAD_BYTES_MAX, DNS_UNREAD_PER_ADDRESS_BYTES_MAX,
    DNS_WAITING_MAX,
};
use crate::metrics::{DnsMetrics, ResponseCounts};
use crate::net::client::{frame, read_frame, secure_random};
use crate::net::datagrams::{self, OutgoingDatagrams, Peer, ReceivedDatagrams};
use crate::server::encoded_answers::EncodedAnswers;
use crate::server::response_rates::ResponseRates;
use crate::server::time_shares::{DnsClient, TimeShares};
use crate::wire::packet::{self, DnsTransport, QueryError};
use crate::zone::Zone;

/// Maximum number of queries of a connection that wait for other servers or whose answers the client has not read;
/// further ones are answered later.
const REPLIES_MAX: usize = 32;

/// Time after which a connection without a query is closed (RFC 7766 recommends seconds, not minutes).
const IDLE: Duration = Duration::from_secs(10);

/// Limits on the number of connections. Clients send their query as soon as they are connected. So a new connection always gets
/// the slot of the one that has waited for longest, also if that was not long. Otherwise a client that asks often over each of
/// its connections, or opens new ones fast, would keep out others.
const CONNECTION_LIMITS: ConnectionLimits = ConnectionLimits {
    total: DNS_CONNECTIONS_MAX,
    per_address: DNS_CONNECTIONS_PER_ADDRESS_MAX,
    patience: Duration::ZERO,
};

/// Limits for the queries that wait for the masters. One client can have all slots while no other needs them.
const WAITING_LIMITS: ConnectionLimits =
    ConnectionLimits { total: DNS_WAITING_MAX, per_address: DNS_WAITING_MAX, patience: Duration::MAX };

/// Limits in bytes for the answers that wait until clients of connections read them. A connection is closed in favour of the
/// answers of another one only after its own have waited for some time.
const UNREAD_LIMITS: ConnectionLimits = ConnectionLimits {
    total: DNS_UNREAD_BYTES_MAX,
    per_address: DNS_UNREAD_PER_ADDRESS_BYTES_MAX,
    patience: Duration::from_millis(10),
};

/// An answer by UDP counts as large if it has more than this many times the bytes of its question.
const LARGE_ANSWER_FACTOR: usize = 8;

/// Time for which deferred queries are answered before the socket is read again.
const DEFERRED_TURN: Duration = Duration::from_millis(1);

/// Pause after an error of the socket itself, such as running out of file descriptors.
const PAUSE: Duration = Duration::from_millis(50);

/// The servers that are asked for an answer which this server does not have. Queries for each kind have slots of their own, so
/// that slow servers elsewhere do not delay names of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AnswerSource {
    /// The masters.
    Cluster,
    /// Resolvers outside of the cluster.
    Outside,
}

/// Answers queries.
pub(crate) trait Handler: Send + Sync + 'static {
    /// Gives a socket the zone that it may answer from, before it answers the next queries. Returns the present zone, which has
    /// the machines of the cluster, also if it is too old for answers. By default there is none.
    fn choose_zone(&self, _answers: &mut EncodedAnswers) -> Option<Arc<Zone>> {
        None
    }

    /// Whether the connections of a client are closed at once.
    fn is_closed_to(&self, _client: IpAddr) -> bool {
        false
    }

    /// Returns the answer if no other server has to be asked. Must not block.
    fn answer_now(
        &self,
        query: &packet::Query,
        packet: &[u8],
        via: DnsTransport,
        client: IpAddr,
    ) -> Option<Vec<u8>>;

    /// Returns the resolvers outside of the cluster.
    fn upstream(&self) -> &Upstream;

    /// Returns the counters of this server.
    fn metrics(&self) -> &DnsMetrics {
        self.upstream().metrics()
    }

    /// Returns which servers have to be asked first.
    fn source(&self, query: &packet::Query) -> AnswerSource;

    /// Returns the answer to a query that has no slot: the last one, or SERVFAIL if there is none.
    fn answer_without_slot(&self, _query: &packet::Query, packet: &[u8], via: DnsTransport) -> Vec<u8> {
        self.upstream().answer_without_slot(packet, via)
    }

    /// Returns the answer after asking these servers, for which the query has a slot. If another client gets the slot, they are
    /// not asked any more. `None` if the masters do not know the name, and the resolvers outside have to be asked.
    fn ask(
        &self,
        source: AnswerSource,
        query: &packet::Query,
        packet: &[u8],
        via: DnsTransport,
        client: IpAddr,
        slot: ConnectionSlot,
    ) -> impl Future<Output = Option<Vec<u8>>> + Send;
}

/// What has to be done with a packet.
enum PacketAction {
    Ignore,
    Reply(Vec<u8>),
    Ask(WaitingQuery),
}

/// A query that waits for other servers.
struct WaitingQuery {
    query: packet::Query,
    packet: Vec<u8>,
    via: DnsTransport,
    client: IpAddr,
    source: AnswerSource,
    slot: ConnectionSlot,
}

impl WaitingQuery {
    /// Returns the answer. The query has a slot for the servers that it waits for. While `busy` is held, the connection is not
    /// closed in favour of another one. `busy` is dropped before resolvers outside are asked, so that connections which wait
    /// for slow resolvers do not keep out those that ask for names of the cluster.
    async fn answer(self, handler: &impl Handler, busy: Option<WorkGuard>) -> Vec<u8> {
        let Self { query, packet, via, client, source, slot } = self;
        if let Some(names) = handler.upstream().network_names()
            && let Some(reply) = network_names::find_soon(names, &query, client).await.reply(&query, via)
        {
            return reply;
        }
        let mut reply = handler.ask(source, &query, &packet, via, client, slot).await;
        drop(busy);
        if reply.is_none() && source == AnswerSource::Cluster {
            reply = match handler.upstream().admit(client) {
                Some(slot) => handler.ask(AnswerSource::Outside, &query, &packet, via, client, slot).await,
                None => Some(handler.upstream().answer_without_slot(&packet, via)),
            };
        }
        reply.unwrap_or_else(|| packet::error(&packet, ResponseCode::ServFail))
    }
}

fn handle_packet(
    handler: &impl Handler,
    cluster_limiter: &Arc<Limiter>,
    packet: &[u8],
    via: DnsTransport,
    client: IpAddr,
) -> PacketAction {
    let query = match packet::read(packet) {
        Ok(query) => query,
        Err(QueryError::Ignore) => return PacketAction::Ignore,
        Err(QueryError::Respond(code)) => return PacketAction::Reply(packet::error(packet, code)),
    };
    let reply = match handler.upstream().network_names().map(|it| network_names::find(it, &query, client)) {
        None | Some(NetworkName::Other) => handler.answer_now(&query, packet, via, client),
        Some(found) => found.reply(&query, via),
    };
    if let Some(reply) = reply {
        return PacketAction::Reply(reply);
    }
    let source = handler.source(&query);
    let slot = match source {
        AnswerSource::Cluster => cluster_limiter.admit_share(client),
        AnswerSource::Outside => handler.upstream().admit(client),
    };
    match slot {
        Some(slot) => {
            PacketAction::Ask(WaitingQuery { query, packet: packet.to_vec(), via, client, source, slot })
        }
        None => PacketAction::Reply(handler.answer_without_slot(&query, packet, via)),
    }
}

/// Answers queries on all sockets until `shutdown`.
pub(crate) async fn serve(
    udp: Vec<UdpSocket>,
    tcp: TcpListener,
    handler: Arc<impl Handler>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let cluster_limiter = Limiter::new(WAITING_LIMITS);
    let rates = Arc::new(ResponseRates::new(Instant::now()));
    // The threads end when `running` and `running_tcp` are dropped, also if this future is.
    let (end, running) = io::pipe()?;
    let end_tcp = CancellationToken::new();
    let running_tcp = end_tcp.clone().drop_guard();
    let (end, mut threads) = (Arc::new(end), JoinSet::new());
    for socket in udp {
        let socket = socket.into_std()?;
        datagrams::prepare(&socket)?;
        let (handler, cluster_limiter) = (handler.clone(), cluster_limiter.clone());
        let runtime = Handle::current();
        let server = UdpServer { socket, handler, cluster_limiter, rates: rates.clone(), runtime };
        let ended = server.start(end.clone())?;
        // The thread sends nothing, and drops the sender at its end.
        threads.spawn(async move { ended.await.is_err() });
    }
    let answers = Mutex::new(EncodedAnswers::new(DnsTransport::Tcp, secure_random()));
    let (unread, runtime) = (Limiter::new(UNREAD_LIMITS), Handle::current());
    let shares = Mutex::new(TimeShares::new(Instant::now()));
    let server = TcpServer { handler, cluster_limiter, answers, shares, unread, runtime };
    let ended = server.start(tcp.into_std()?, end_tcp)?;
    threads.spawn(async move { ended.await.is_err() });
    let ended = tokio::select! {
        () = shutdown.cancelled() => Ok(()),
        // None of them ends by itself.
        Some(_) = threads.join_next() => Err(io::Error::other("a thread for DNS queries has ended")),
    };
    drop(running);
    drop(running_tcp);
    while threads.join_next().await.is_some() {}
    ended
}

/// A UDP socket, and what its thread needs.
struct UdpServer<H> {
    socket: std::net::UdpSocket,
    handler: Arc<H>,
    /// Limits the queries that wait for the masters.
    cluster_limiter: Arc<Limiter>,
    /// Limits the large answers to clients outside of the cluster, from all sockets together.
    rates: Arc<ResponseRates>,
    /// Runs the queries that wait for other servers.
    runtime: Handle,
}

impl<H: Handler> UdpServer<H> {
    /// Answers queries on a new thread until the other end of the pipe `end` is closed. The sender of the
    /// returned channel is dropped after that.
    fn start(self, end: Arc<PipeReader>) -> io::Result<oneshot::Receiver<()>> {
        let (running, ended) = oneshot::channel();
        let run = move || {
            let _running = running;
            Arc::new(self).run(&end);
        };
        thread::Builder::new().name("dns".to_owned()).spawn(run)?;
        Ok(ended)
    }

    fn run(self: Arc<Self>, end: &PipeReader) {
        let (mut received, mut thread) = (ReceivedDatagrams::new(), UdpThread::new(self.clone()));
        while received.skips_wait() || datagrams::wait(&self.socket, end, thread.deferred.is_empty()) {
            match received.receive(&self.socket) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => {
                    tracing::debug!(%error, "receiving DNS datagrams failed");
                    thread::sleep(PAUSE);
                }
            }
            thread.answer_batch(received.iter(), received.is_full());
            if thread.deferred.is_empty() {
                received.let_gather();
            }
        }
    }

    /// Returns the answer to a query that waits for other servers.
    async fn answer_later(&self, query: WaitingQuery, is_machine: bool, at: Instant) -> Vec<u8> {
        let (packet, client) = (query.packet.clone(), query.client);
        let mut reply = query.answer(&*self.handler, None).await;
        if !is_machine && reply.len() > LARGE_ANSWER_FACTOR * packet.len() {
            self.limit_answer(None, &packet, client, at, &mut reply, 0);
        }
        reply
    }

    /// Limits a large answer to a packet, which begins at `start` of `replies`, unless a machine of `zone` gets it. Above the
    /// limit it is truncated, so that a client which has sent the packet itself asks again over TCP at once. It is then no longer
    /// than the packet, so a forged address gets no more bytes than its sender has spent.
    fn limit_answer(
        &self,
        zone: Option<&Zone>,
        packet: &[u8],
        client: IpAddr,
        at: Instant,
        replies: &mut Vec<u8>,
        start: usize,
    ) {
        if client.to_canonical().is_loopback() || zone.is_some_and(|zone| zone.has_machine(client)) {
            return;
        }
        let is_above_limit = self.rates.count(client, at);
        // An agent may ask from another address than that of its tasks. Its questions name the cluster, whose id strangers do not
        // know.
        let names_cluster = |zone: &Zone| {
            let asked = packet::read(packet).ok().and_then(|query| query.edns?.cluster);
            asked == Some(zone.cluster())
        };
        // The other addresses of this machine and its containers are found with system calls, so they are counted, too.
        if !is_above_limit || zone.is_some_and(names_cluster) || self.handler.upstream().serves(client) {
            return;
        }
        replies.truncate(start);
        replies.extend(packet::truncated(packet));
        self.handler.metrics().count_limited_response();
        if self.rates.may_log(at) {
            tracing::warn!(
                client = %client.to_canonical(),
                "clients of one network get more than {DNS_LARGE_ANSWERS_PER_NETWORK_MAX} large DNS answers in a second, and \
                 have to ask again over TCP; `--dns-forward-for NETWORK` exempts their network"
            );
        }
    }
}

/// A query of a client that had used up its share of the time.
struct DeferredQuery {
    packet: Vec<u8>,
    peer: Peer,
    received_at: Instant,
}

/// What the thread of a UDP socket keeps.
struct UdpThread<H> {
    server: Arc<UdpServer<H>>,
    answers: EncodedAnswers,
    shares: TimeShares,
    /// These are answered while no other datagrams wait, the oldest first.
    deferred: VecDeque<DeferredQuery>,
    outgoing: OutgoingDatagrams,
    /// The codes of the outgoing answers, and their number.
    responses: (ResponseCounts, u64),
    /// Tasks that answer the queries which wait for other servers.
    waiting: JoinSet<()>,
}

impl<H: Handler> UdpThread<H> {
    fn new(server: Arc<UdpServer<H>>) -> Self {
        Self {
            server,
            answers: EncodedAnswers::new(DnsTransport::Udp, secure_random()),
            shares: TimeShares::new(Instant::now()),
            deferred: VecDeque::new(),
            outgoing: OutgoingDatagrams::default(),
            responses: Default::default(),
            waiting: JoinSet::new(),
        }
    }

    /// Answers the datagrams that were received together, and then some deferred ones unless the socket `has_more`.
    fn answer_batch<'p>(&mut self, received: impl Iterator<Item = (&'p [u8], &'p Peer)>, has_more: bool) {
        while self.waiting.try_join_next().is_some() {}
        let (at, zone) = (Instant::now(), self.server.handler.choose_zone(&mut self.answers));
        for (packet, peer) in received {
            if zone.as_ref().is_some_and(|zone| zone.is_closed_to(peer.ip())) {
                continue;
            }
            self.answer_or_defer(zone.as_deref(), packet, peer, at);
        }
        self.send(at);
        let Some(oldest) = self.deferred.front().filter(|_| !has_more).map(|query| query.received_at) else {
            return;
        };
        let end = Instant::now() + DEFERRED_TURN;
        while let Some(DeferredQuery { packet, peer, received_at }) = self.deferred.pop_front() {
            self.make_answer(zone.as_deref(), &packet, &peer, received_at);
            if Instant::now() >= end {
                break;
            }
        }
        self.send(oldest);
    }

    /// Answers a query, unless that takes time and its client has used up its share.
    fn answer_or_defer(&mut self, zone: Option<&Zone>, packet: &[u8], peer: &Peer, at: Instant) {
        let start = self.outgoing.buffer().len();
        if self.answers.answer_if_encoded(packet, self.outgoing.buffer()) {
            return self.address_answer(zone, packet, peer, at, start);
        }
        let (client, begin) = (client_in(zone, peer.ip()), Instant::now());
        if self.shares.used_up_until(client, begin).is_none() {
            self.make_answer(zone, packet, peer, at);
            return self.shares.count(client, begin.elapsed());
        }
        if self.deferred.len() == DNS_DEFERRED_MAX {
            self.deferred.pop_front();
        }
        self.deferred.push_back(DeferredQuery { packet: packet.to_vec(), peer: *peer, received_at: at });
    }

    /// Makes the answer to a query that was received at `at`, or starts a task for it if it has to wait for other servers.
    fn make_answer(&mut self, zone: Option<&Zone>, packet: &[u8], peer: &Peer, at: Instant) {
        let start = self.outgoing.buffer().len();
        if !self.answers.answer(packet, self.outgoing.buffer()) {
            let UdpServer { handler, cluster_limiter, runtime, .. } = &*self.server;
            match handle_packet(&**handler, cluster_limiter, packet, DnsTransport::Udp, peer.ip()) {
                PacketAction::Ignore => return,
                PacketAction::Reply(reply) => self.outgoing.buffer().extend_from_slice(&reply),
                PacketAction::Ask(query) => {
                    // Counted here and not with the other queries: the answer may leave before these do.
                    handler.metrics().count_queries(DnsTransport::Udp, 1);
                    let (server, peer, client) = (self.server.clone(), *peer, client_in(zone, peer.ip()));
                    let answering = async move {
                        let reply = server.answer_later(query, client.is_machine, at).await;
                        server.handler.metrics().count_response(&reply, at.elapsed());
                        datagrams::send(&server.socket, &reply, &peer);
                    };
                    self.waiting.spawn_on(answering, runtime);
                    return;
                }
            }
        }
        self.address_answer(zone, packet, peer, at, start);
    }

    /// Addresses the answer that begins at `start` of the outgoing bytes, within the limit on large answers.
    fn address_answer(&mut self, zone: Option<&Zone>, packet: &[u8], peer: &Peer, at: Instant, start: usize) {
        if self.outgoing.buffer().len() - start > LARGE_ANSWER_FACTOR * packet.len() {
            self.server.limit_answer(zone, packet, peer.ip(), at, self.outgoing.buffer(), start);
        }
        let (codes, count) = &mut self.responses;
        codes.add(self.outgoing.address_to(peer));
        *count += 1;
    }

    /// Counts and sends the outgoing answers, whose queries have waited since `at`.
    fn send(&mut self, at: Instant) {
        let (codes, count) = std::mem::take(&mut self.responses);
        let metrics = self.server.handler.metrics();
        metrics.count_queries(DnsTransport::Udp, count);
        metrics.count_responses(&codes, at.elapsed());
        self.outgoing.send(&self.server.socket);
    }
}

fn client_in(zone: Option<&Zone>, ip: IpAddr) -> DnsClient {
    DnsClient { ip, is_machine: zone.is_some_and(|zone| zone.has_machine(ip)) }
}

/// The TCP port, and what its connections share.
struct TcpServer<H> {
    handler: Arc<H>,
    /// Limits the queries that wait for the masters.
    cluster_limiter: Arc<Limiter>,
    /// The encoded answers for all connections, since most connections have one query: a client asks again over TCP when an
    /// app has more tasks than a datagram can name.
    answers: Mutex<EncodedAnswers>,
    shares: Mutex<TimeShares>,
    /// Counts the bytes of the answers that clients have not read.
    unread: Arc<Limiter>,
    /// Runs the queries that wait for other servers.
    runtime: Handle,
}

/// An answer that waits until its client reads it.
struct UnreadReply {
    message: Vec<u8>,
    /// Counts its bytes until it is sent.
    _slot: ConnectionSlot,
}

impl<H: Handler> TcpServer<H> {
    /// Answers queries on a new thread until `end` is cancelled. The sender of the returned channel is dropped after that.
    fn start(
        self,
        listener: std::net::TcpListener,
        end: CancellationToken,
    ) -> io::Result<oneshot::Receiver<()>> {
        let (running, ended) = oneshot::channel();
        let run = move || {
            let _running = running;
            if let Err(error) = self.run(listener, &end) {
                tracing::warn!(%error, "answering DNS over TCP has failed");
            }
        };
        thread::Builder::new().name("dns-tcp".to_owned()).spawn(run)?;
        Ok(ended)
    }

    fn run(self, listener: std::net::TcpListener, end: &CancellationToken) -> io::Result<()> {
        Builder::new_current_thread().enable_all().build()?.block_on(async {
            // A task of its own takes turns with those of the connections.
            let accepting = tokio::spawn(Arc::new(self).accept(TcpListener::from_std(listener)?));
            end.run_until_cancelled(accepting).await.unwrap_or(Ok(())).map_err(io::Error::other)
        })
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        let limiter = Limiter::new(CONNECTION_LIMITS);
        let mut open = JoinSet::new();
        loop {
            while open.try_join_next().is_some() {}
            match listener.accept().await {
                Ok((_, client)) if self.handler.is_closed_to(client.ip()) => {}
                Ok((stream, client)) => {
                    let (server, activity) = (self.clone(), Arc::<Activity>::default());
                    let Some(slot) = limiter.admit(client.ip(), &activity) else {
                        tracing::debug!(%client, "DNS connection closed: too many connections");
                        continue;
                    };
                    open.spawn(async move {
                        let _slot = slot;
                        let ended = tokio::select! {
                            ended = server.serve(stream, client.ip(), &activity) => ended,
                            () = activity.closed() => Ok(()),
                        };
                        if let Err(error) = ended {
                            tracing::debug!(%error, %client, "DNS connection failed");
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "accepting a DNS connection failed");
                    sleep(PAUSE).await;
                }
            }
        }
    }

    async fn serve(
        self: &Arc<Self>,
        stream: TcpStream,
        client: IpAddr,
        activity: &Arc<Activity>,
    ) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let (read, write) = stream.into_split();
        let (replies, to_write) = mpsc::channel(REPLIES_MAX);
        // Both halves end by themselves: the reader at the end of the input or after the idle time, the writer
        // when no sender of replies is left, or when the client does not read one in time.
        let reading = self.read_queries(read, client, activity, replies);
        let (read, written) = tokio::join!(reading, write_replies(write, to_write));
        read.and(written)
    }

    async fn read_queries(
        self: &Arc<Self>,
        mut stream: OwnedReadHalf,
        client: IpAddr,
        activity: &Arc<Activity>,
        replies: mpsc::Sender<UnreadReply>,
    ) -> io::Result<()> {
        let mut waiting = JoinSet::new();
        let unread = UnreadBytes::new(self.unread.clone(), client, activity.clone());
        while let Ok(Some(packet)) = timeout(IDLE, read_frame(&mut stream)).await.unwrap_or(Ok(None)) {
            while waiting.try_join_next().is_some() {}
            // The permit is for the answer. Without it, a client that reads nothing would fill the memory with answers.
            let Ok(permit) = replies.clone().reserve_owned().await else { return Ok(()) };
            let received = Instant::now();
            let action = loop {
                match self.handle(&packet, client) {
                    Ok(action) => break action,
                    Err(next_share) => sleep_until(next_share.into()).await,
                }
            };
            // The connection counts as busy until it has an answer; after that it waits for the client.
            let busy = activity.work();
            if !matches!(action, PacketAction::Ignore) {
                self.handler.metrics().count_queries(DnsTransport::Tcp, 1);
            }
            match action {
                PacketAction::Ignore => {}
                PacketAction::Reply(reply) => {
                    self.handler.metrics().count_response(&reply, received.elapsed());
                    queue_reply(reply, permit, &unread, activity);
                    drop(busy);
                    // Connections take turns after each answer, since one about a large app takes long.
                    yield_now().await;
                }
                PacketAction::Ask(query) => {
                    let (server, unread, activity) = (self.clone(), unread.clone(), activity.clone());
                    // It is dropped here, because a busy runtime may start the tasks of many connections late.
                    let busy = (query.source == AnswerSource::Cluster).then_some(busy);
                    let answering = async move {
                        let reply = query.answer(&*server.handler, busy).await;
                        server.handler.metrics().count_response(&reply, received.elapsed());
                        queue_reply(reply, permit, &unread, &activity);
                    };
                    waiting.spawn_on(answering, &self.runtime);
                }
            }
        }
        // The client may have closed its sending half and still wait for answers.
        while waiting.join_next().await.is_some() {}
        Ok(())
    }

    /// Decides what is done with a packet. If that takes time and the client has used up its share, the error is the time at which it
    /// has a share again.
    fn handle(&self, packet: &[u8], ip: IpAddr) -> Result<PacketAction, Instant> {
        let (mut reply, mut answers, mut shares) = (Vec::new(), self.answers.lock(), self.shares.lock());
        let zone = self.handler.choose_zone(&mut answers);
        if answers.answer_if_encoded(packet, &mut reply) {
            return Ok(PacketAction::Reply(reply));
        }
        let (client, begin) = (client_in(zone.as_deref(), ip), Instant::now());
        shares.used_up_until(client, begin).map_or(Ok(()), Err)?;
        let action = match answers.answer(packet, &mut reply) {
            true => PacketAction::Reply(reply),
            false => handle_packet(&*self.handler, &self.cluster_limiter, packet, DnsTransport::Tcp, ip),
        };
        shares.count(client, begin.elapsed());
        Ok(action)
    }
}

/// Hands an answer to [`write_replies`]. If too many bytes wait for clients, the connection that has not read for longest is
/// closed, or this one if none has waited for long: its client sees that, and asks again.
fn queue_reply(
    message: Vec<u8>,
    permit: mpsc::OwnedPermit<UnreadReply>,
    unread: &UnreadBytes,
    connection: &Activity,
) {
    match unread.admit(message.len()) {
        Some(slot) => drop(permit.send(UnreadReply { message, _slot: slot })),
        None => connection.close(),
    }
}

async fn write_replies(
    mut stream: OwnedWriteHalf,
    mut replies: mpsc::Receiver<UnreadReply>,
) -> io::Result<()> {
    while let Some(reply) = replies.recv().await {
        let framed = frame(&reply.message);
        timeout(IDLE, stream.write_all(&framed)).await.map_err(|_| io::ErrorKind::TimedOut)??;
    }
    stream.shutdown().await
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures_util::FutureExt;
    use hickory_proto::rr::RecordType;
    use tokio::sync::watch;
    use uuid::Uuid;

    use super::*;
    use crate::server::{MasterNames, ZoneFreshness};
    use crate::testing::query;
    use crate::{SharedZone, ZoneSettings};

    /// Returns the socket of a master with these names.
    fn server(zone: Zone) -> UdpServer<MasterNames> {
        let (freshness, upstream) = (watch::channel(ZoneFreshness::Current).1, Upstream::none());
        let names = MasterNames { zone: SharedZone::new(zone), freshness, serve_stale: false, upstream };
        UdpServer {
            socket: std::net::UdpSocket::bind("127.0.0.1:0").unwrap(),
            handler: Arc::new(names),
            cluster_limiter: Limiter::new(WAITING_LIMITS),
            rates: Arc::new(ResponseRates::new(Instant::now())),
            runtime: Handle::current(),
        }
    }

    #[tokio::test]
    async fn forged_addresses_get_few_large_answers() {
        const LARGE: usize = 1232;
        let mut zone = Zone::new(ZoneSettings::default());
        zone.set_machines([[240, 0, 2, 1].into()]);
        zone.set_cluster(Uuid::from_u128(7));
        let server = server(zone);
        let (packet, at) = (query("web.mesos.", RecordType::A, Some(1232)), Instant::now());
        let zone = Some(server.handler.zone.load());
        // Returns the size of the next answer to a client, which follows another one.
        let size = |client: [u8; 4], at| {
            let mut replies = vec![0; 7 + LARGE];
            server.limit_answer(zone.as_deref(), &packet, client.into(), at, &mut replies, 7);
            replies.len() - 7
        };
        for _ in 0..DNS_LARGE_ANSWERS_PER_NETWORK_MAX {
            assert_eq!([127, 240].map(|first| size([first, 0, 2, 1], at)), [LARGE, LARGE]);
            assert_eq!(size([240, 0, 2, 2], at), LARGE);
        }
        let truncated = packet::truncated(&packet).len();
        assert!(truncated <= packet.len());
        assert_eq!([2, 3, 1].map(|last| size([240, 0, 2, last], at)), [truncated, truncated, LARGE]);
        let metrics = server.handler.metrics().prometheus();
        assert!(metrics.contains("\ngantry_dns_limited_responses_total 2\n"), "{metrics}");
        let later = at + Duration::from_secs(60);
        assert_eq!([at, later, later].map(|at| server.rates.may_log(at)), [false, true, false]);
        let (mut of_agent, mut reply) = (query("web.mesos.", RecordType::A, None), vec![0; LARGE]);
        packet::add_cluster(&mut of_agent, Uuid::from_u128(7));
        server.limit_answer(zone.as_deref(), &of_agent, [240, 0, 2, 2].into(), at, &mut reply, 0);
        assert_eq!(reply.len(), LARGE);
        assert_eq!(size([240, 0, 2, 2], at + Duration::from_secs(1)), LARGE);
    }

    #[tokio::test]
    async fn large_answers_that_come_later_are_limited_as_well() {
        let mut zone = Zone::new(ZoneSettings::default());
        zone.set_agents((0..100).map(|last| [240, 0, 3, last].into()));
        let (server, client, at) = (server(zone), IpAddr::from([240, 0, 2, 2]), Instant::now());
        let packet = query("slave.mesos.", RecordType::A, Some(1232));
        let size = async || {
            let query = WaitingQuery {
                query: packet::read(&packet).unwrap(),
                packet: packet.clone(),
                via: DnsTransport::Udp,
                client,
                source: AnswerSource::Cluster,
                slot: server.cluster_limiter.admit_share(client).unwrap(),
            };
            server.answer_later(query, false, at).await.len()
        };
        for _ in 0..DNS_LARGE_ANSWERS_PER_NETWORK_MAX {
            assert!(size().await > 1000);
        }
        assert_eq!([size().await, size().await], [packet::truncated(&packet).len(); 2]);
    }

    #[tokio::test]
    async fn datagrams_of_a_client_that_has_used_its_share_are_answered_after_all_others() {
        let server = Arc::new(server(Zone::new(ZoneSettings::default())));
        let asking = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let (mut thread, mut received) = (UdpThread::new(server.clone()), ReceivedDatagrams::new());
        let mut receive = |name: &str| {
            let packet = query(name, RecordType::A, None);
            asking.send_to(&packet, server.socket.local_addr().unwrap()).unwrap();
            while received.receive(&server.socket).is_err() {}
            let (_, peer) = received.iter().next().unwrap();
            (packet, *peer)
        };
        let [(known, peer), (new, _)] = ["known.mesos.", "new.mesos."].map(&mut receive);
        thread.answer_batch([(&known[..], &peer)].into_iter(), false);
        // The period lasts as long as this test.
        let (client, later) = (client_in(None, peer.ip()), Instant::now() + Duration::from_secs(3600));
        assert_eq!(thread.shares.used_up_until(client, later), None);
        thread.shares.count(client, Duration::from_secs(1));
        let flood = std::iter::repeat_n((&new[..], &peer), 2 * DNS_DEFERRED_MAX);
        thread.answer_batch(flood.chain([(&known[..], &peer)]), true);
        let answered = || server.handler.metrics().queries()[0];
        assert_eq!((answered(), thread.deferred.len()), (("udp", 2), DNS_DEFERRED_MAX));
        while !thread.deferred.is_empty() {
            thread.answer_batch(std::iter::empty(), false);
        }
        assert_eq!(answered(), ("udp", 2 + DNS_DEFERRED_MAX as u64));
    }

    #[test]
    fn clients_with_many_waiting_queries_leave_places_to_others() {
        // All queries wait, however long this takes.
        let since = Instant::now() + Duration::from_secs(3600);
        let freshness = watch::channel(ZoneFreshness::Starting { since, has_names: false }).1;
        let zone = SharedZone::new(Zone::new(ZoneSettings::default()));
        let names = MasterNames { zone, freshness, serve_stale: false, upstream: Upstream::none() };
        let (limiter, packet) = (Limiter::new(WAITING_LIMITS), query("web.mesos.", RecordType::A, None));
        let ask = |last: u8| {
            let client = IpAddr::from([192, 0, 2, last]);
            match handle_packet(&names, &limiter, &packet, DnsTransport::Udp, client) {
                PacketAction::Ask(query) => Some(query),
                _ => None,
            }
        };
        let _floods = [1, 2].map(|last| std::iter::from_fn(|| ask(last)).collect::<Vec<_>>());
        assert!(ask(3).is_some());
    }

    #[test]
    fn connections_that_were_opened_at_the_same_time_keep_out_no_other() {
        let limiter = Limiter::new(CONNECTION_LIMITS);
        let admit = |_| limiter.admit(Ipv4Addr::LOCALHOST.into(), &Arc::default());
        let open: Vec<_> = (0..=DNS_CONNECTIONS_PER_ADDRESS_MAX).map(admit).collect();
        assert!(open.iter().all(Option::is_some));
    }

    #[tokio::test]
    async fn a_connection_with_many_queries_lets_others_go_on_after_each_answer() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let queries = frame(&query("web.mesos.", RecordType::A, None)).repeat(10);
        client.write_all(&queries).await.unwrap();
        let (stream, peer) = listener.accept().await.unwrap();
        let (freshness, upstream) = (watch::channel(ZoneFreshness::Current).1, Upstream::none());
        let metrics = upstream.metrics().clone();
        let zone = SharedZone::new(Zone::new(ZoneSettings::default()));
        let server = Arc::new(TcpServer {
            handler: Arc::new(MasterNames { zone, freshness, serve_stale: false, upstream }),
            cluster_limiter: Limiter::new(WAITING_LIMITS),
            answers: Mutex::new(EncodedAnswers::new(DnsTransport::Tcp, 7)),
            shares: Mutex::new(TimeShares::new(Instant::now())),
            unread: Limiter::new(UNREAD_LIMITS),
            runtime: Handle::current(),
        });
        let activity = Arc::default();
        let mut serving = Box::pin(server.serve(stream, peer.ip(), &activity));
        while metrics.queries() == [("udp", 0), ("tcp", 0)] {
            assert!(serving.as_mut().now_or_never().is_none());
            yield_now().await;
        }
        assert_eq!(metrics.queries(), [("udp", 0), ("tcp", 1)]);
    }

    #[test]
    fn answers_that_clients_do_not_read_take_limited_memory() {
        const LONGEST: usize = u16::MAX as usize;
        let limiter = Limiter::new(UNREAD_LIMITS);
        // Each connection gets as many answers as it may have.
        let connections = [(); 20].map(|()| {
            let (connection, (replies, waiting)) = (Arc::<Activity>::default(), mpsc::channel(REPLIES_MAX));
            let unread = UnreadBytes::new(limiter.clone(), Ipv4Addr::LOCALHOST.into(), connection.clone());
            for _ in 0..REPLIES_MAX {
                let Ok(permit) = replies.clone().try_reserve_owned() else { panic!("no place is free") };
                queue_reply(vec![0; LONGEST], permit, &unread, &connection);
            }
            (connection, waiting)
        });
        let open = connections.iter().filter(|(connection, _)| connection.closed().now_or_never().is_none());
        let bytes: usize = open.map(|(_, waiting)| waiting.len() * LONGEST).sum();
        assert!((1..=DNS_UNREAD_PER_ADDRESS_BYTES_MAX).contains(&bytes), "{bytes}");
    }
}
