//! Keeps the answers of a zone encoded, so that a question that was asked before costs little more than a
//! copy. Pure: the random numbers depend on a seed.
//!
//! An answer is encoded once for each change of the zone. Every client gets a copy with its own id and
//! spelling of the name, and with another record in front: this order is the only load balancing. Of a name with more
//! records than fit, each client gets others (`large_record_set`).

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::{Arc, Weak};

use base::random::splitmix64;
use hickory_proto::rr::RecordType;
use uuid::Uuid;

use crate::server::asked_names::AskedNames;
use crate::server::large_record_set::LargeRecordSet;
use crate::wire::answer::{self, REFERENCE, REFERENCE_END, ZoneAnswer};
use crate::wire::packet::{self, DnsTransport, HEADER, NAME_MAX, UsualQuery};
use crate::zone::Zone;
use crate::zone::name_slots::NameSlot;

/// Maximum size of all answers of one UDP socket, or of all connections, with their questions: enough for 100,000
/// names.
const BYTES_MAX: usize = 32 << 20;

/// Number of clients that get the same answer with all records. Then it is made again, from another position in the zone: of a
/// very large app the zone reads only some tasks, and of a long answer only some records come to the front.
const USES_MAX: u16 = 256;

/// The encoded answers to queries of the usual form.
pub(crate) struct EncodedAnswers {
    /// The transport of all queries.
    via: DnsTransport,
    /// The zone of all answers. Without one, no query is answered. An old zone is not kept alive, since it may be
    /// as large as the cluster, and the next query may come much later.
    zone: Option<Weak<Zone>>,
    /// The cluster of the zone.
    cluster: Uuid,
    /// The answers, by the hash of their key.
    answers: HashMap<u64, EncodedAnswer>,
    /// The keys and the messages.
    bytes: Vec<u8>,
    /// The records that some of the messages lack, by name and type: clients that accept answers of different sizes share them.
    large_sets: HashMap<Box<[u8]>, LargeRecordSet>,
    /// The size of all these sets.
    large_set_bytes: usize,
    seed: u64,
    /// Number of queries so far.
    queries: u64,
    /// Where answers are recorded, and with which time.
    asked: Option<Arc<AskedNames>>,
    now: u32,
}

/// The position of an answer: first its key, then the message.
#[derive(Clone, Copy, Debug)]
struct EncodedAnswer {
    start: u32,
    key_bytes: u16,
    message_bytes: u16,
    /// Bytes that a later message can take in this place.
    space: u16,
    /// Number of clients that may still get it.
    uses_left: u16,
    /// Whether the message has no records, because each client gets others of a large set.
    is_large: bool,
    slot: NameSlot,
}

impl EncodedAnswer {
    fn key(&self) -> Range<usize> {
        let start = self.start as usize;
        start..start + usize::from(self.key_bytes)
    }

    fn message(&self) -> Range<usize> {
        let start = self.key().end;
        start..start + usize::from(self.message_bytes)
    }
}

impl EncodedAnswers {
    pub(crate) fn new(via: DnsTransport, seed: u64) -> Self {
        Self {
            via,
            zone: None,
            cluster: Uuid::nil(),
            answers: HashMap::new(),
            bytes: Vec::new(),
            large_sets: HashMap::new(),
            large_set_bytes: 0,
            seed,
            queries: 0,
            asked: None,
            now: 0,
        }
    }

    /// Records the next answers with this time.
    pub(crate) fn set_time(&mut self, asked: &Arc<AskedNames>, now: u32) {
        self.asked.get_or_insert_with(|| asked.clone());
        self.now = now;
    }

    /// Answers from this zone from now on. Answers of another one are dropped.
    pub(crate) fn set_zone(&mut self, zone: Option<&Arc<Zone>>) {
        // While there is a reference to this zone, it is not changed in place, and no other zone gets its address in memory.
        if self.zone.as_ref().map(Weak::as_ptr) != zone.map(Arc::as_ptr) {
            self.zone = zone.map(Arc::downgrade);
            self.cluster = zone.map_or(Uuid::nil(), |zone| zone.cluster());
            self.forget_all();
        }
    }

    fn forget_all(&mut self) {
        self.answers.clear();
        self.bytes.clear();
        self.large_sets.clear();
        self.large_set_bytes = 0;
    }

    /// Appends the answer to a query to `reply`. Returns false, and appends nothing, if the query has an
    /// unusual form, is not about a name of the zone, or is for a master of another cluster.
    pub(crate) fn answer(&mut self, query: &[u8], reply: &mut Vec<u8>) -> bool {
        self.write_answer(query, true, reply)
    }

    /// Like [`Self::answer`], but also returns false if the answer is not encoded yet. So it takes little time.
    pub(crate) fn answer_if_encoded(&mut self, query: &[u8], reply: &mut Vec<u8>) -> bool {
        self.write_answer(query, false, reply)
    }

    fn write_answer(&mut self, query: &[u8], may_encode: bool, reply: &mut Vec<u8>) -> bool {
        if self.zone.is_none() {
            return false;
        }
        let Some(usual) = packet::read_usual(query) else { return false };
        if usual.cluster.is_some_and(|cluster| cluster != self.cluster) {
            return false;
        }
        self.queries += 1;
        let (start, random) = (reply.len(), splitmix64(self.seed, self.queries));
        if self.write_message(query, &usual, random, may_encode, reply).is_none() {
            return false;
        }
        let question = HEADER..HEADER + usual.question.len();
        packet::rewrite_question(&mut reply[start..], query, question);
        if usual.has_edns {
            packet::set_dnssec_ok(reply, usual.dnssec_ok);
        }
        true
    }

    /// Appends the encoded answer to a query, with a random record in front. `None`, and nothing is appended, if the zone has none or was replaced, or if it
    /// would have to be encoded without `may_encode`.
    fn write_message(
        &mut self,
        query: &[u8],
        usual: &UsualQuery<'_>,
        random: u64,
        may_encode: bool,
        reply: &mut Vec<u8>,
    ) -> Option<()> {
        let mut space = [0; NAME_MAX + 4];
        let size = match self.via {
            DnsTransport::Udp => usual.limit,
            DnsTransport::Tcp => u16::MAX,
        };
        let key = write_key(usual, size, &mut space);
        let hash = self.answers.hasher().hash_one(key);
        if self.bytes.len() + self.large_set_bytes >= BYTES_MAX {
            self.forget_all();
        }
        let known = match self.answers.get_mut(&hash) {
            Some(known) if known.uses_left > 0 && self.bytes[known.key()] == *key => {
                known.uses_left -= 1;
                *known
            }
            _ if may_encode => self.encode(hash, key, query, random)?,
            _ => return None,
        };
        if let Some(asked) = &self.asked {
            asked.note(known.slot, self.now);
        }
        let start = reply.len();
        if !known.is_large {
            reply.extend_from_slice(&self.bytes[known.message()]);
            rotate_answers(&mut reply[start..], HEADER + usual.question.len(), random);
            return Some(());
        }
        let set = self.large_sets.get_mut(without_size(key))?;
        let space = usize::from(size - known.message_bytes);
        if set.needs_records(space) {
            if !may_encode {
                return None;
            }
            // If the zone has just been replaced, the answer comes from the next one. Without records it would say that there
            // are none.
            let (zone, query) = (self.zone.as_ref()?.upgrade()?, packet::read(query).ok()?);
            self.large_set_bytes -= set.size();
            set.read(&zone, &query, space);
            self.large_set_bytes += set.size();
        }
        // The records follow the question. An OPT record may follow them.
        let (before, after) = self.bytes[known.message()].split_at(HEADER + usual.question.len());
        reply.extend_from_slice(before);
        let count = set.write(space, random, reply);
        reply.extend_from_slice(after);
        packet::set_u16(&mut reply[start..], 6, count);
        Some(())
    }

    /// Encodes the answer to a new question, and keeps it. `None` if the zone has none.
    fn encode(&mut self, hash: u64, key: &[u8], query: &[u8], random: u64) -> Option<EncodedAnswer> {
        let (zone, query) = (self.zone.as_ref()?.upgrade()?, packet::read(query).ok()?);
        let is_transfer = matches!(query.kind, RecordType::AXFR | RecordType::IXFR);
        if is_transfer || !zone.contains(&query.name) {
            return None;
        }
        let (limit, slot) = (query.limit(self.via), zone.slot_of(&query.name));
        // An answer that was used often is made again, and with it the set.
        let is_used_up = self.answers.get(&hash).is_some_and(|earlier| earlier.is_large);
        let set = self.large_sets.get(without_size(key)).filter(|_| !is_used_up);
        let has_set = set.is_some();
        if set.is_none_or(|set| !set.exceeds(limit)) {
            let found = zone.lookup_within(&query.name, query.kind, random, limit);
            let message = answer::encode(&query, &found, self.via);
            let count = packet::u16_at(&message, 6).map_or(0, usize::from);
            if count == found.answers.len() + found.left_out {
                return Some(self.keep(hash, key, &message, false, slot));
            }
        }
        if !has_set {
            let earlier = self.large_sets.insert(without_size(key).into(), LargeRecordSet::new(random));
            self.large_set_bytes -= earlier.map_or(0, |set| set.size());
        }
        let without_records = ZoneAnswer { left_out: 1, ..ZoneAnswer::of(Vec::new()) };
        let message = answer::encode(&query, &without_records, self.via);
        Some(self.keep(hash, key, &message, true, slot))
    }

    /// Keeps a message, in the place of the last one with this key if it fits.
    fn keep(
        &mut self,
        hash: u64,
        key: &[u8],
        message: &[u8],
        is_large: bool,
        slot: NameSlot,
    ) -> EncodedAnswer {
        // A key is little more than a question. It and a message are shorter than 2^16.
        let (key_bytes, message_bytes) = (key.len() as u16, message.len() as u16);
        let before = self.answers.get(&hash).copied();
        let before = before.filter(|old| self.bytes[old.key()] == *key && old.space >= message_bytes);
        let has_others = packet::u16_at(message, 6) > Some(1);
        let uses_left = if has_others { USES_MAX } else { u16::MAX };
        let kept = match before {
            Some(old) => EncodedAnswer { message_bytes, uses_left, is_large, ..old },
            None => {
                let start = self.bytes.len() as u32;
                self.bytes.extend_from_slice(key);
                self.bytes.extend_from_slice(message);
                EncodedAnswer {
                    start,
                    key_bytes,
                    message_bytes,
                    space: message_bytes,
                    uses_left,
                    is_large,
                    slot,
                }
            }
        };
        self.bytes[kept.message()].copy_from_slice(message);
        self.answers.insert(hash, kept);
        kept
    }
}

/// Writes what distinguishes answers: the name in lower case, the type, and the size that the client accepts,
/// which is zero without an OPT record.
fn write_key<'k>(query: &UsualQuery<'_>, size: u16, space: &'k mut [u8; NAME_MAX + 4]) -> &'k [u8] {
    let length = query.question.len();
    let key = &mut space[..length];
    key.copy_from_slice(query.question);
    key[..length - 4].make_ascii_lowercase();
    // All questions have the same class, so the size is written over it.
    let size = if query.has_edns { size } else { 0 };
    key[length - 2..].copy_from_slice(&size.to_be_bytes());
    key
}

/// Returns the name and the type of such a key.
fn without_size(key: &[u8]) -> &[u8] {
    &key[..key.len() - 2]
}

/// Moves a random number of answers behind the others. Owners in the additional section may refer to names in
/// the answers, and follow them. `start` is the position of the first answer.
fn rotate_answers(message: &mut [u8], start: usize, random: u64) -> Option<()> {
    let (answers, additionals) = (packet::u16_at(message, 6)?, packet::u16_at(message, 10)?);
    let movable = movable_answers(message, start, answers)?;
    if movable < 2 {
        return None;
    }
    let (first, mut next, mut end) = (random % u64::from(movable), start, start);
    for number in 0..u64::from(movable) {
        if number == first {
            next = end;
        }
        end = packet::record_at(message, end)?.end;
    }
    let (length, moved) = (end - start, next - start);
    message[start..end].rotate_left(moved);
    // There is no authority section if there are answers.
    let mut at = end;
    for _ in movable..answers {
        at = packet::record_at(message, at)?.end;
    }
    for _ in 0..additionals {
        let owner = packet::u16_at(message, at)?;
        let target = usize::from(owner & !REFERENCE);
        if owner & REFERENCE == REFERENCE && (start..end).contains(&target) {
            let target = start + (target - start + length - moved) % length;
            // It is below `REFERENCE_END`, as `movable_answers` has chosen them.
            packet::set_u16(message, at, REFERENCE | target as u16);
        }
        at = packet::record_at(message, at)?.end;
    }
    Some(())
}

/// Returns how many of the answers can change their places. In a long message these are the first ones: references do
/// not lead to names behind [`REFERENCE_END`].
fn movable_answers(message: &[u8], start: usize, answers: u16) -> Option<u16> {
    if message.len() <= REFERENCE_END {
        return Some(answers);
    }
    let (mut movable, mut end) = (0, start);
    while movable < answers {
        end = packet::record_at(message, end)?.end;
        if end > REFERENCE_END {
            break;
        }
        movable += 1;
    }
    Some(movable)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::net::{IpAddr, Ipv6Addr};

    use hickory_proto::op::{Message, ResponseCode};
    use hickory_proto::rr::{Name, RData};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::testing::query;
    use crate::zone::{EndpointReadiness, SrvProtocol, ZonePort, ZoneSettings, ZoneTask};

    const WEB: &str = "web.marathon.mesos.";
    const SERVICE: &str = "_web._tcp.marathon.mesos.";

    fn task(app: &str, number: u16) -> ZoneTask {
        let [high, low] = number.to_be_bytes();
        ZoneTask {
            id: format!("{app}.instance-11111111-2222-3333-4444-55555555{number:04x}._app.1")
                .parse()
                .unwrap(),
            readiness: EndpointReadiness::Ready,
            agent: base::ids::AgentId::new(format!("c-S{number}")),
            agent_ip: [10, 0, high, low].into(),
            addresses: Vec::new(),
            ports: vec![ZonePort { number: 1 + number, protocol: SrvProtocol::Tcp, name: None }],
            host_ports: vec![1 + number],
        }
    }

    fn zone(tasks: impl IntoIterator<Item = ZoneTask>) -> Arc<Zone> {
        let mut zone = Zone::new(ZoneSettings::default());
        tasks.into_iter().for_each(|task| zone.put(task));
        Arc::new(zone)
    }

    fn answers_of(zone: &Arc<Zone>) -> EncodedAnswers {
        let mut answers = EncodedAnswers::new(DnsTransport::Udp, 7);
        answers.set_zone(Some(zone));
        answers
    }

    fn ask(answers: &mut EncodedAnswers, name: &str, kind: RecordType, size: Option<u16>) -> Message {
        let (query, mut reply) = (query(name, kind, size), b"before".to_vec());
        assert!(answers.answer(&query, &mut reply), "{name}");
        assert!(packet::is_answer_to(&reply[6..], &query));
        Message::from_vec(&reply[6..]).unwrap()
    }

    fn data(message: &Message) -> Vec<String> {
        message.answers.iter().map(|record| record.data.to_string()).collect()
    }

    /// Checks that the additional section has each target with its own address: that of [`task`].
    fn check_targets(message: &Message) {
        let targets = message.answers.iter().filter_map(|record| match &record.data {
            RData::SRV(service) => Some(&service.target),
            _ => None,
        });
        let owners: BTreeSet<&Name> = message.additionals.iter().map(|record| &record.name).collect();
        assert_eq!(owners, targets.collect::<BTreeSet<_>>());
        for record in &message.additionals {
            let Some(IpAddr::V4(ip)) = record.data.ip_addr() else { panic!("{record}") };
            let [_, _, high, low] = ip.octets();
            let number = u16::from_be_bytes([high, low]);
            assert!(record.name.to_string().contains(&format!("-s{number}.")), "{record}");
        }
    }

    #[test]
    fn clients_get_their_own_id_and_spelling_of_the_name() {
        let zone = zone([task("web", 1)]);
        let mut answers = answers_of(&zone);
        for (name, id, desired) in [(WEB, 7, true), ("WEB.marathon.MESOS.", 8, false), (WEB, 9, true)] {
            let mut query = query(name, RecordType::A, Some(1232));
            packet::set_id(&mut query, id);
            packet::set_recursion_desired(&mut query, desired);
            let mut reply = Vec::new();
            assert!(answers.answer(&query, &mut reply));
            let message = Message::from_vec(&reply).unwrap();
            assert_eq!((message.metadata.id, message.metadata.recursion_desired), (id, desired));
            assert_eq!(message.queries[0].name().to_string(), name);
            assert_eq!((data(&message), message.answers[0].ttl), (vec!["10.0.0.1".to_owned()], 5));
            assert!(message.metadata.authoritative && message.edns.is_some());
        }
        assert_eq!(answers.answers.len(), 1, "one answer serves all");
    }

    #[test]
    fn answers_repeat_whether_the_client_wants_signatures() {
        let zone = zone([task("web", 1)]);
        let mut answers = answers_of(&zone);
        for is_wanted in [true, false, true] {
            let (mut query, mut reply) = (query(WEB, RecordType::A, Some(1232)), Vec::new());
            packet::set_dnssec_ok(&mut query, is_wanted);
            assert!(answers.answer(&query, &mut reply));
            for reply in [reply, packet::error(&query, ResponseCode::ServFail)] {
                let edns = Message::from_vec(&reply).unwrap().edns.unwrap();
                assert_eq!(edns.flags().dnssec_ok, is_wanted);
            }
        }
        assert_eq!(answers.answers.len(), 1, "one answer serves all");
    }

    #[test]
    fn other_queries_are_left_to_others() {
        let zone = zone([task("web", 1)]);
        let mut answers = answers_of(&zone);
        let usual = query(WEB, RecordType::A, None);
        let changed = |at: usize, value: u8| {
            let mut packet = usual.clone();
            packet[at] = value;
            packet
        };
        for other in [
            query("example.org.", RecordType::A, None),
            query("mesos.", RecordType::AXFR, None),
            changed(2, 0x80),
            changed(2, 5 << 3),
            changed(5, 2),
            changed(usual.len() - 1, 255),
            [&usual[..], b"x"].concat(),
            usual[..usual.len() - 1].to_vec(),
        ] {
            let mut reply = Vec::new();
            assert!(!answers.answer(&other, &mut reply) && reply.is_empty(), "{other:?}");
        }
        answers.set_zone(None);
        assert!(!answers.answer(&usual, &mut Vec::new()));
    }

    #[test]
    fn an_old_zone_is_not_kept() {
        let old = zone([task("web", 1)]);
        let mut answers = answers_of(&old);
        ask(&mut answers, WEB, RecordType::A, None);
        assert_eq!(Arc::strong_count(&old), 1);
        drop(old);
        // The answer that was encoded is there until another zone is set, and no further one.
        ask(&mut answers, WEB, RecordType::A, None);
        assert!(!answers.answer(&query(SERVICE, RecordType::SRV, None), &mut Vec::new()));
    }

    #[test]
    fn no_answer_lacks_records_that_only_an_old_zone_has() {
        let old = zone((0..100).map(|number| task("web", number)));
        let mut answers = answers_of(&old);
        assert!(!ask(&mut answers, SERVICE, RecordType::SRV, None).answers.is_empty());
        drop(old);
        let mut reply = Vec::new();
        assert!(!answers.answer(&query(SERVICE, RecordType::SRV, None), &mut reply) && reply.is_empty());
    }

    #[test]
    fn each_record_comes_first_and_targets_keep_their_addresses() {
        let zone = zone((0..9).map(|number| task("web", number)));
        let mut answers = answers_of(&zone);
        for (name, kind) in [(WEB, RecordType::A), (SERVICE, RecordType::SRV)] {
            let (mut firsts, mut sets) = (BTreeSet::new(), BTreeSet::new());
            for _ in 0..200 {
                let message = ask(&mut answers, name, kind, Some(4096));
                firsts.insert(data(&message)[0].clone());
                sets.insert(data(&message).into_iter().collect::<BTreeSet<_>>());
                check_targets(&message);
            }
            assert_eq!((firsts.len(), sets.len()), (9, 1), "{kind}");
        }
    }

    #[test]
    fn long_answers_over_tcp_have_all_records_with_others_in_front() {
        let zone = zone((0..600).map(|number| task("web", number)));
        let mut answers = EncodedAnswers::new(DnsTransport::Tcp, 7);
        answers.set_zone(Some(&zone));
        for (name, kind) in [(WEB, RecordType::A), (SERVICE, RecordType::SRV)] {
            let (mut firsts, mut sets) = (BTreeSet::new(), BTreeSet::new());
            for _ in 0..100 {
                let message = ask(&mut answers, name, kind, Some(4096));
                assert!(!message.metadata.truncation && message.answers.len() == 600, "{kind}");
                firsts.insert(data(&message)[0].clone());
                sets.insert(data(&message).into_iter().collect::<BTreeSet<_>>());
                check_targets(&message);
            }
            assert!(firsts.len() > 50 && sets.len() == 1, "{kind}: {}", firsts.len());
        }
        assert_eq!(answers.answers.len(), 2, "each is encoded once");
    }

    #[test]
    fn no_task_of_a_large_app_is_named_again_before_all_others() {
        for (via, tasks) in [(DnsTransport::Udp, 700), (DnsTransport::Tcp, 3000)] {
            let zone = zone((0..tasks).map(|number| task("web", number)));
            let mut answers = EncodedAnswers::new(via, 7);
            answers.set_zone(Some(&zone));
            let tasks = usize::from(tasks);
            for (name, kind) in [(WEB, RecordType::A), (SERVICE, RecordType::SRV)] {
                let (mut turns, mut named) = (BTreeMap::new(), 0);
                for round in 1..=3 {
                    while named < round * tasks {
                        let message = ask(&mut answers, name, kind, Some(1232));
                        assert!(message.answers.len() > 10, "{kind} {via:?}");
                        assert_eq!(message.metadata.truncation, via == DnsTransport::Udp);
                        named += message.answers.len();
                        data(&message).into_iter().for_each(|record| *turns.entry(record).or_insert(0) += 1);
                    }
                    assert_eq!(turns.len(), tasks, "{kind} {via:?}");
                    assert!(turns.values().all(|turns| [round, round + 1].contains(turns)), "{kind} {via:?}");
                }
            }
        }
    }

    #[test]
    fn no_task_is_named_again_to_clients_that_accept_other_sizes() {
        let zone = zone((0..700).map(|number| task("web", number)));
        let (mut answers, mut named) = (answers_of(&zone), BTreeSet::new());
        for size in 1210..=1232 {
            for record in data(&ask(&mut answers, SERVICE, RecordType::SRV, Some(size))) {
                assert!(named.insert(record), "{size}");
            }
        }
    }

    /// The zone looks for addresses of one family among a limited number of tasks, and few of these have one.
    #[test]
    fn addresses_that_were_not_found_at_first_have_their_turn_later() {
        let zone = zone((0..2000).map(|number| {
            let (task, ipv6) = (task("web", number), Ipv6Addr::from(u128::from(number)).into());
            ZoneTask { agent_ip: if number.is_multiple_of(8) { task.agent_ip } else { ipv6 }, ..task }
        }));
        let (mut answers, mut seen, mut counts) = (answers_of(&zone), BTreeSet::new(), Vec::new());
        for _ in 0..100 {
            seen.extend(data(&ask(&mut answers, WEB, RecordType::A, Some(1232))));
            counts.push(seen.len());
            answers.answers.values_mut().for_each(|answer| answer.uses_left = 0);
        }
        assert!(counts[0] < 100 && counts[99] == 250, "{counts:?}");
    }

    #[test]
    fn the_size_of_all_answers_is_bounded() {
        let zone = zone([task("web", 1)]);
        let mut answers = answers_of(&zone);
        answers.bytes = vec![0; BYTES_MAX];
        ask(&mut answers, WEB, RecordType::A, None);
        assert!(answers.bytes.len() < 1000);
    }

    proptest! {
        #[test]
        fn kept_answers_are_those_of_the_zone(changes in vec((0..3_usize, 0..12_u16, any::<bool>()), 1..40)) {
            let apps = ["web", "a_b", "b-a"];
            let mut zone = Zone::new(ZoneSettings::default());
            let mut answers = EncodedAnswers::new(DnsTransport::Udp, 3);
            for (app, number, is_added) in changes {
                let task = task(apps[app], number);
                if is_added { zone.put(task) } else { zone.remove(&task.id) }
                let current = Arc::new(zone.clone());
                answers.set_zone(Some(&current));
                for (name, kind) in [
                    (WEB, RecordType::A), ("b-a.marathon.mesos.", RecordType::A), (SERVICE, RecordType::SRV),
                    ("b.a.marathon.mesos.", RecordType::AAAA),
                ] {
                    let owner = Name::from_ascii(name).unwrap();
                    let expected = current.lookup(&owner, kind, 1);
                    let expected_data: BTreeSet<_> = expected.answers.iter().map(|r| r.data.to_string()).collect();
                    for _ in 0..2 {
                        let message = ask(&mut answers, name, kind, Some(1232));
                        prop_assert_eq!(message.metadata.response_code, expected.code);
                        prop_assert_eq!(data(&message).into_iter().collect::<BTreeSet<_>>(), expected_data.clone());
                        prop_assert_eq!(message.authorities.len(), usize::from(expected_data.is_empty()));
                    }
                }
            }
        }

        #[test]
        fn damaged_messages_cause_no_panic(mut bytes in vec(any::<u8>(), 0..200), start in 0..200_usize) {
            let length = bytes.len();
            rotate_answers(&mut bytes, start.min(length), 5);
            prop_assert_eq!(bytes.len(), length);
        }
    }
}
