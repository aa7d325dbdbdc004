//! Answers questions for names in the HTTP API of Mesos-DNS. An answer is made once for each version of the names, and all
//! clients that ask for the same name share it. While the names change faster than clients get a slot, one answer serves
//! all that have asked before it was begun. So the work does not grow with the number of clients.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use dns::{ListedService, SharedZone, Zone};
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use spec::primitives::lru::LruCache;

use crate::admission::fair_queue::{FairQueue, QueueClient, WorkKind};
use crate::responses::json_stream::JsonIndenter;
use crate::transport::server::ClientConnection;

/// Maximum size of the answers that are kept. One with 10,000 ports takes about 1 MB.
const KEPT_BYTES_MAX: usize = 32 << 20;
/// What an answer takes beside its text: two copies of the question, and its places in two maps.
const ENTRY_BYTES: usize = 1 << 10;

/// What a client asks for, with the name as the client has written it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NameQuestion {
    /// The addresses of a name.
    Hosts(String),
    /// The services of a name.
    Services(String),
    /// The same on one line, as a server-sent event has it.
    WatchedServices(String),
}

impl NameQuestion {
    fn name(&self) -> &str {
        let (Self::Hosts(name) | Self::Services(name) | Self::WatchedServices(name)) = self;
        name
    }
}

/// Why a question gets no answer now.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NoAnswer {
    /// Too many questions of the client wait.
    Busy,
    /// The name is one of the leader, and this master knows none.
    Leaderless,
}

/// Answers questions, and keeps the answers.
#[derive(Debug)]
pub(crate) struct NameAnswers {
    zone: SharedZone,
    queue: Arc<FairQueue>,
    kept: Mutex<KeptAnswers>,
}

#[derive(Debug, Default)]
struct KeptAnswers {
    /// Number of questions so far, which is also the number of the last one.
    questions: u64,
    answers: LruCache<NameQuestion, KeptAnswer, KEPT_BYTES_MAX>,
}

#[derive(Debug)]
struct KeptAnswer {
    json: Bytes,
    /// The names that it was made from. They are not kept alive, since they may be as large as the cluster.
    zone: Weak<Zone>,
    /// The last question that was asked before these names were read.
    last_question: u64,
}

impl NameAnswers {
    /// Answers questions from `zone`. New answers wait in `queue` for a free slot.
    pub fn new(zone: SharedZone, queue: Arc<FairQueue>) -> Arc<Self> {
        Arc::new(Self { zone, queue, kept: Mutex::default() })
    }

    /// Returns the answer as JSON. Waits for a free slot if there is none yet.
    pub async fn answer(
        &self,
        client: ClientConnection,
        kind: WorkKind,
        question: NameQuestion,
    ) -> Result<Bytes, NoAnswer> {
        let (number, kept) = self.ask(&question);
        if let Some(kept) = kept {
            return Ok(kept);
        }
        // The client waits for this master, so its connection is not closed in favour of others.
        let _work = client.activity.work();
        let client = QueueClient::new(client.address.ip(), None);
        let found = self.queue.run(&client, kind, || self.look_up(question, number)).await;
        found.ok_or(NoAnswer::Busy)?.ok_or(NoAnswer::Leaderless)
    }

    /// Returns the number of a new question, and its answer if that is kept.
    fn ask(&self, question: &NameQuestion) -> (u64, Option<Bytes>) {
        let (zone, mut kept) = (self.zone.load(), self.lock());
        kept.questions += 1;
        let number = kept.questions;
        (number, kept.find(question, number, &zone))
    }

    /// Answers a question that has a slot. The same may have been answered for another client since it was asked. `None` if the
    /// name is one of the leader, and none is known.
    fn look_up(&self, question: NameQuestion, number: u64) -> Option<Bytes> {
        let last_question = self.lock().questions;
        let zone = self.zone.load();
        let kept = self.lock().find(&question, number, &zone);
        if kept.is_some() {
            return kept;
        }
        let (json, is_found) = match &question {
            question if zone.lacks_leader(question.name()) => return None,
            NameQuestion::Hosts(name) => hosts(&zone, name),
            NameQuestion::Services(name) | NameQuestion::WatchedServices(name) => services(&zone, name),
        };
        let json = match &question {
            NameQuestion::WatchedServices(_) => Bytes::from(json),
            _ => JsonIndenter::default().indent(&json).into(),
        };
        // There is no end of names that do not exist.
        if is_found {
            let kept = KeptAnswer { json: json.clone(), zone: Arc::downgrade(&zone), last_question };
            self.lock().answers.insert(question, kept, ENTRY_BYTES + json.len());
        }
        Some(json)
    }

    fn lock(&self) -> MutexGuard<'_, KeptAnswers> {
        self.kept.lock()
    }
}

impl KeptAnswers {
    /// Returns the answer to the question with this number, if one is kept that is made from the present names, or from names
    /// that were read after the question was asked.
    fn find(&mut self, question: &NameQuestion, number: u64, zone: &Arc<Zone>) -> Option<Bytes> {
        let kept = self.answers.get(question)?;
        // While there is a reference to these names, no others get their address.
        let is_new = kept.last_question >= number || kept.zone.as_ptr() == Arc::as_ptr(zone);
        is_new.then(|| kept.json.clone())
    }
}

/// An address of a name.
#[derive(Default, Serialize)]
struct HostEntry<'a> {
    host: &'a str,
    ip: String,
}

/// A port of a service, at one kind of address that its host has.
#[derive(Default, Serialize)]
struct ServiceEntry<'a> {
    service: &'a str,
    host: &'a str,
    ip: &'a str,
    port: String,
}

/// Returns the addresses of a name as JSON, and whether there are any. Mesos-DNS removes `.*` from the name.
fn hosts(zone: &Zone, name: &str) -> (Vec<u8>, bool) {
    let name = name.replace(".*", "").to_ascii_lowercase();
    let host = format!("{}.", name.strip_suffix('.').unwrap_or(&name));
    let found = zone.addresses_of(&host).into_iter().map(|ip| HostEntry { host: &host, ip: ip.to_string() });
    to_json(found.collect())
}

/// Returns the services of a name as JSON, in an order that does not change, and whether there are any.
fn services(zone: &Zone, name: &str) -> (Vec<u8>, bool) {
    let found = zone.services_of(name).into_iter().map(|service| (first_addresses(&service), service));
    let found: Vec<(Vec<String>, ListedService)> = found.collect();
    let mut entries = Vec::new();
    for (ips, ListedService { host, ports, .. }) in &found {
        for port in ports {
            let entry = |ip| ServiceEntry { service: name, host, ip, port: port.to_string() };
            entries.extend(ips.iter().map(String::as_str).map(entry));
        }
    }
    to_json(entries)
}

/// Returns the first IPv4 and the first IPv6 address of a service.
fn first_addresses(service: &ListedService) -> Vec<String> {
    let first = |is_v4: bool| service.addresses.iter().find(|ip| ip.is_ipv4() == is_v4);
    [first(true), first(false)].into_iter().flatten().map(ToString::to_string).collect()
}

/// Returns the entries of an answer as JSON, and whether there are any. An answer without entries has one of empty texts, as in
/// Mesos-DNS.
fn to_json<T: Default + Serialize>(mut entries: Vec<T>) -> (Vec<u8>, bool) {
    let is_found = !entries.is_empty();
    if !is_found {
        entries.push(T::default());
    }
    (serde_json::to_vec(&entries).expect("texts can be written as JSON"), is_found)
}

#[cfg(test)]
mod tests {
    use dns::ZoneSettings;
    use futures_util::FutureExt;
    use serde_json::{Value, json};
    use system::connection_limits::{ConnectionLimits, Limiter};

    use super::*;
    use crate::mesos_dns::LOOKUP_QUEUE;
    use crate::transport::server::CONNECTION_LIMITS;

    const LEADER: &str = "_leader._tcp.mesos";

    fn names_with_leader(port: u16) -> Zone {
        let mut zone = Zone::new(ZoneSettings::default());
        zone.set_masters(Some(([10, 0, 0, 1], port).into()), Vec::new());
        zone
    }

    fn port_in(answer: &Bytes) -> String {
        let answer: Value = serde_json::from_slice(answer).unwrap();
        answer[0]["port"].as_str().unwrap().to_owned()
    }

    fn question() -> NameQuestion {
        NameQuestion::Services(LEADER.to_owned())
    }

    fn client(last: u8) -> ClientConnection {
        let mut client = ClientConnection::local();
        client.address = ([10, 0, 0, last], 1000).into();
        client
    }

    #[tokio::test]
    async fn clients_share_an_answer_until_the_names_change() {
        let zone = SharedZone::new(names_with_leader(1));
        let answers = NameAnswers::new(zone.clone(), FairQueue::new(LOOKUP_QUEUE));
        let ask = |last: u8| answers.answer(client(last), WorkKind::Request, question());
        let (first, second) = (ask(1).await.unwrap(), ask(2).await.unwrap());
        assert_eq!((port_in(&first), first.as_ptr()), ("1".to_owned(), second.as_ptr()));
        zone.update(|zone| *zone = names_with_leader(2));
        assert_eq!(port_in(&ask(1).await.unwrap()), "2");
    }

    #[tokio::test]
    async fn a_connection_is_not_closed_for_another_one_while_its_question_waits() {
        let queue = FairQueue::new(LOOKUP_QUEUE);
        let answers = NameAnswers::new(SharedZone::new(names_with_leader(1)), queue.clone());
        let limiter = Limiter::new(ConnectionLimits { total: 1, ..CONNECTION_LIMITS });
        let (asking, other) = (client(1), client(2));
        let _open = limiter.admit(asking.address.ip(), &asking.activity).unwrap();
        let slot = queue.acquire(&QueueClient::new(other.address.ip(), None), WorkKind::Request).await;
        let mut waiting = Box::pin(answers.answer(asking, WorkKind::Request, question()));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(limiter.admit(other.address.ip(), &other.activity).is_none());
        drop(slot);
        assert!(waiting.await.is_ok());
        assert!(limiter.admit(other.address.ip(), &other.activity).is_some());
    }

    #[tokio::test]
    async fn one_answer_serves_all_questions_that_were_asked_before() {
        let zone = SharedZone::new(names_with_leader(1));
        let answers = NameAnswers::new(zone.clone(), FairQueue::new(LOOKUP_QUEUE));
        let waiting = [(); 3].map(|()| answers.ask(&question()).0);
        // The names change after each lookup.
        let found = waiting.into_iter().zip(2..).map(|(number, port)| {
            let json = answers.look_up(question(), number).unwrap();
            zone.update(|zone| *zone = names_with_leader(port));
            port_in(&json)
        });
        assert_eq!(found.collect::<Vec<_>>(), ["1"; 3]);
        let (later, kept) = answers.ask(&question());
        assert!(kept.is_none() && port_in(&answers.look_up(question(), later).unwrap()) == "4");
    }

    #[tokio::test]
    async fn a_name_that_does_not_exist_takes_no_memory() {
        let answers = NameAnswers::new(SharedZone::new(names_with_leader(1)), FairQueue::new(LOOKUP_QUEUE));
        let missing = [NameQuestion::Hosts("x.mesos".to_owned()), NameQuestion::Services("_x".to_owned())];
        let empty = [json!({"host": "", "ip": ""}), json!({"service": "", "host": "", "ip": "", "port": ""})];
        for (question, entry) in missing.into_iter().zip(empty) {
            let answer = answers.look_up(question.clone(), 1).unwrap();
            assert_eq!(serde_json::from_slice::<Value>(&answer).unwrap(), json!([entry]));
            assert!(answers.lock().answers.get(&question).is_none());
        }
    }
}
