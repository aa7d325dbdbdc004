//! Asks the masters about names of the cluster, for the resolver of an agent.
//!
//! A master that is [behind](base::freshness) answers with SERVFAIL, and the next one is asked.
//! While no master has a leader, names are answered from the past: by a master that
//! can be reached, which knows all names but those of the leader, or else from the last answers. The last answers come first if
//! they are newer than that master's data, or if it has not had a leader since its start. Meanwhile the masters are asked once a
//! second whether one has a leader again, so that no client waits for masters that do not answer.
//!
//! A master that has lost its disk may have begun another cluster at its old address. So each question names the cluster, and a
//! master of another one answers with SERVFAIL, too.
//!
//! Masters are asked in the same way for all clients, and each client gets the answer in its own form and size: flags and OPT
//! records make no difference to names of the cluster. So there is one last answer to each question, for all clients.
//!
//! Of an app with many tasks, a datagram names only some. Then the whole answer is fetched over TCP as well,
//! for the time when it may be the last one.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use hickory_proto::op::ResponseCode;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use uuid::Uuid;

use crate::forward;
use crate::forward::in_flight::InFlight;
use crate::net::client::{Timeouts, secure_random};
use crate::resolver::last_answers::LastAnswers;
use crate::server::LEADERLESS_MAX;
use crate::wire::answer;
use crate::wire::packet::{self, DnsTransport};

/// Masters answer from memory, in the same data centre. Five of them can be tried before a stub resolver
/// repeats its query after the usual five seconds.
const TIMEOUTS: Timeouts = Timeouts { resend: Duration::from_millis(150), total: Duration::from_millis(500) };

/// Maximum number of masters that are tried for one question.
const MASTERS_MAX: usize = 5;

/// Pause between two attempts to find a master with a leader, unless the list of masters changes.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// Time to live of an answer from the past, in seconds: the masters may be back soon.
const STALE_TTL: u32 = 1;

/// Maximum number of whole answers that are fetched at the same time. Others are fetched when their question
/// is repeated.
const FETCHES_MAX: usize = 4;

/// Sends questions to the masters.
pub(crate) struct MasterLookup {
    masters: watch::Receiver<Vec<SocketAddr>>,
    /// The id of their cluster.
    cluster: Uuid,
    /// Any question about the cluster, to find out whether a master has a leader.
    probe: Vec<u8>,
    /// Position in the list of the master that answered last, and is asked first. It begins with a random one: otherwise all
    /// agents would ask the same master.
    preferred: AtomicUsize,
    in_flight: Arc<InFlight>,
    /// Used only when no master has a leader, and for questions that have no slot.
    last_answers: LastAnswers,
    /// One permit for each whole answer that is being fetched.
    fetches: Arc<Semaphore>,
    /// While no master has a leader: the masters that can be reached.
    leaderless: Mutex<Option<Arc<[SocketAddr]>>>,
}

impl MasterLookup {
    /// Creates a client of the masters of a cluster at these addresses. `probe` is a question that every master can
    /// answer.
    pub(crate) fn new(
        masters: watch::Receiver<Vec<SocketAddr>>,
        cluster: Uuid,
        probe: Vec<u8>,
        last_answers: LastAnswers,
    ) -> Arc<Self> {
        Arc::new(Self {
            masters,
            cluster,
            probe,
            preferred: AtomicUsize::new(secure_random() as usize),
            in_flight: Arc::default(),
            last_answers,
            fetches: Arc::new(Semaphore::new(FETCHES_MAX)),
            leaderless: Mutex::default(),
        })
    }

    /// Returns the last answer to a question while no master can be reached.
    pub(crate) fn answer_now(&self, query: &[u8], via: DnsTransport) -> Option<Vec<u8>> {
        if self.leaderless.lock().as_ref().is_none_or(|reachable| !reachable.is_empty()) {
            return None;
        }
        self.last_answer(query, via)
    }

    /// Returns the last answer to a question, which may be old.
    pub(crate) fn last_answer(&self, query: &[u8], via: DnsTransport) -> Option<Vec<u8>> {
        let last = self.last_answers.get(&packet::bare_query(query)?, STALE_TTL)?;
        Some(answer::for_client(last, query, via, secure_random()))
    }

    /// Returns the answer of a master that has a leader, or else one from the past. SERVFAIL if there is
    /// none. What is kept for later counts for this client.
    pub(crate) async fn answer(self: &Arc<Self>, query: &[u8], via: DnsTransport, client: IpAddr) -> Vec<u8> {
        // It does not want recursion, so a master does not forward it: names outside of the cluster are not its business here.
        let Some(own) = packet::bare_query(query) else {
            return packet::error(query, ResponseCode::FormErr);
        };
        let (lookup, mut key) = (self.clone(), own.clone());
        key.push(u8::from(via == DnsTransport::Tcp));
        let asking = async move { lookup.ask(&own, via, client).await };
        let reply = self.in_flight.join(key, asking).await.to_vec();
        answer::for_client(reply, query, via, secure_random())
    }

    /// Does the same for a question of [`packet::bare_query`]. The answer may be too large for the client.
    async fn ask(self: &Arc<Self>, query: &[u8], via: DnsTransport, client: IpAddr) -> Vec<u8> {
        let leaderless = self.leaderless.lock().clone();
        let reachable = match leaderless {
            Some(reachable) => reachable,
            None => match self.ask_in_turn(query, via, client).await {
                Ok(reply) => return reply,
                Err(reachable) => {
                    self.begin_outage(reachable.clone());
                    reachable
                }
            },
        };
        let from_master = self.ask_for_stale(&reachable, query, via).await;
        let master_age = from_master.as_deref().and_then(age_of);
        let prefers_last = prefers_last(self.last_answers.age(query), master_age);
        let last = if prefers_last { self.last_answers.get(query, STALE_TTL) } else { None };
        let mut reply = last.or(from_master).unwrap_or_else(|| packet::error(query, ResponseCode::ServFail));
        packet::map_ttls(&mut reply, |_| STALE_TTL);
        reply
    }

    /// Returns the answer of the first master that has a leader, or else the masters that can be reached. Any
    /// code but SERVFAIL is an answer: the question may be one that no master answers.
    async fn ask_in_turn(
        self: &Arc<Self>,
        query: &[u8],
        via: DnsTransport,
        client: IpAddr,
    ) -> Result<Vec<u8>, Arc<[SocketAddr]>> {
        let mut reachable = Vec::new();
        for (position, master) in self.masters_in_turn().into_iter().take(MASTERS_MAX) {
            match forward::ask_with_tcp_retry(master, query, via, TIMEOUTS, Some(self.cluster)).await {
                Ok(reply) if packet::code(&reply) == ResponseCode::ServFail => reachable.push(master),
                Ok(reply) => {
                    self.preferred.store(position, Ordering::Relaxed);
                    self.last_answers.put(query, &reply, client);
                    if packet::is_truncated(&reply) {
                        self.fetch_whole(query, client);
                    }
                    return Ok(reply);
                }
                Err(error) => tracing::debug!(%master, %error, "master did not answer a DNS query"),
            }
        }
        Err(reachable.into())
    }

    /// Returns the masters with their positions in the list, beginning with the one that is asked first.
    fn masters_in_turn(&self) -> Vec<(usize, SocketAddr)> {
        let mut masters: Vec<_> = self.masters.borrow().iter().copied().enumerate().collect();
        let first = self.preferred.load(Ordering::Relaxed) % masters.len().max(1);
        masters.rotate_left(first);
        masters
    }

    /// Asks these masters for old answers, and returns the one with the newest data ([`age_of`]).
    async fn ask_for_stale(
        &self,
        reachable: &[SocketAddr],
        query: &[u8],
        via: DnsTransport,
    ) -> Option<Vec<u8>> {
        let mut accepting = query.to_vec();
        packet::set_class(&mut accepting, packet::CLASS_STALE);
        let ask = |master| forward::ask_with_tcp_retry(master, &accepting, via, TIMEOUTS, Some(self.cluster));
        let replies = join_all(reachable.iter().copied().take(MASTERS_MAX).map(ask)).await;
        let answers = replies.into_iter().flatten().filter(|reply| !forward::is_failure(reply));
        let mut newest = answers.min_by_key(|reply| age_of(reply).unwrap_or(Duration::MAX))?;
        packet::rewrite_for(&mut newest, query);
        Some(newest)
    }

    /// Fetches the whole answer to a question whose answer did not fit into a datagram, unless the last one
    /// is still fresh.
    fn fetch_whole(self: &Arc<Self>, query: &[u8], client: IpAddr) {
        if self.last_answers.has_fresh(query) {
            return;
        }
        let Ok(permit) = self.fetches.clone().try_acquire_owned() else { return };
        let (lookup, query) = (self.clone(), query.to_vec());
        tokio::spawn(async move {
            let _permit = permit;
            // This also keeps the answer.
            lookup.answer(&query, DnsTransport::Tcp, client).await;
        });
    }

    /// Notes that no master has a leader, and begins to look for one that has.
    fn begin_outage(self: &Arc<Self>, reachable: Arc<[SocketAddr]>) {
        if self.leaderless.lock().replace(reachable).is_none() {
            tokio::spawn(wait_for_leader(Arc::downgrade(self), self.last_answers.begin_use()));
        }
    }

    /// Asks all masters at once whether they have a leader. Returns true, and ends the outage, if one has.
    async fn find_leader(&self) -> bool {
        let masters = self.masters_in_turn();
        let (via, cluster) = (DnsTransport::Udp, Some(self.cluster));
        let ask = |(_, master)| forward::ask_with_tcp_retry(master, &self.probe, via, TIMEOUTS, cluster);
        let replies = join_all(masters.iter().copied().map(ask)).await;
        let mut reachable = Vec::new();
        for ((position, master), reply) in masters.into_iter().zip(replies) {
            match reply {
                Ok(reply) if packet::code(&reply) == ResponseCode::ServFail => reachable.push(master),
                Ok(_) => {
                    self.preferred.store(position, Ordering::Relaxed);
                    *self.leaderless.lock() = None;
                    return true;
                }
                Err(_) => {}
            }
        }
        *self.leaderless.lock() = Some(reachable.into());
        false
    }
}

/// Returns the age of the data in a master's answer to a question of [`packet::CLASS_STALE`]. `None` if the master has not caught up
/// since its start and may have been away for long: its answer is not authoritative then.
fn age_of(reply: &[u8]) -> Option<Duration> {
    let seconds = packet::ttl_min(reply).unwrap_or(0);
    packet::is_authoritative(reply).then(|| Duration::from_secs(seconds.into()))
}

/// Whether the last answer comes before the old answer of a master. An age is `None` if it is not known. The master of the last
/// answer may have been without a leader for some seconds already.
fn prefers_last(last_age: Option<Duration>, master_age: Option<Duration>) -> bool {
    master_age.is_none_or(|master_age| last_age.is_some_and(|age| age + LEADERLESS_MAX < master_age))
}

/// Looks for a master with a leader until there is one, or until the client is dropped. The first attempt is
/// made at once: the question that got no answer may have been lost.
async fn wait_for_leader(client: Weak<MasterLookup>, _outage: Arc<()>) {
    let mut is_reported = false;
    loop {
        let Some(client) = client.upgrade() else { return };
        let mut masters = client.masters.clone();
        masters.mark_unchanged();
        if client.find_leader().await {
            if is_reported {
                tracing::info!("a master with a leader answers DNS again");
            }
            return;
        }
        drop(client);
        if !is_reported {
            tracing::warn!(
                "no master with a leader answers DNS: names of the cluster are answered from the past"
            );
            is_reported = true;
        }
        let changed = async {
            if masters.changed().await.is_err() {
                // No other list will come.
                std::future::pending::<()>().await;
            }
        };
        // A new list is tried at once.
        let _ = timeout(PROBE_PAUSE, changed).await;
    }
}
