//! A bounded cache of answers, as bytes. Pure: the time is an argument.
//!
//! An answer is fresh for its time to live. After that it is kept for times in which no server answers (RFC
//! 8767).
//!
//! A fresh answer is for clients that send the same flags, since others may get more from the server, such as signatures. When
//! no server answers, the last answer to any client is better than none.
//!
//! Clients can make up any number of names, but a cluster has a limited number. So the usual answers about names that exist have
//! space of their own: while all that were asked for fit into it, none is dropped, however many addresses ask for however much.
//!
//! Beyond that, clients share the space by their addresses, and those with the most answers lose some. Among N clients, one whose
//! answers take no more than an Nth of the space loses none.
//!
//! Each type of a name has an answer of its own. By RFC 2308 one NXDOMAIN could answer questions for all types, but some
//! servers give it where only the requested type is missing (RFC 4074, section 4.2).

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::ops::Bound;
use std::time::{Duration, Instant};

use base::time::Timestamp;
use system::connection_limits::limit_key;

use crate::limits::DNS_KEPT_ANSWERS_BYTES_MAX;
use crate::wire::packet;

/// Memory for all other answers: those about names that do not exist, and unusual ones.
const OTHER_ANSWERS_BYTES_MAX: usize = 4 << 20;

/// Memory of all answers and their clients at which some are dropped. Meanwhile no question is answered from here. At most 15 MiB
/// are left, so that 5 MiB have to come before it is done again.
const BYTES_MAX: usize = 20 << 20;

/// Memory that an answer takes beside the bytes of its key and its message, with up to eleven clients.
const ANSWER_BYTES: usize = 400;

/// Memory for each client of an answer, at most.
const CLIENT_BYTES: usize = 64;

/// Number of clients, of all answers together, that are still known after answers were dropped. Otherwise clients that all ask
/// for the same names would take the space from the answers. If each of N clients has an Nth of the space with either kind of
/// answers, there are no more than this.
const CLIENTS_KEPT: usize = 2 * DNS_KEPT_ANSWERS_BYTES_MAX / ANSWER_BYTES;

/// Stands for the clients of an earlier process, which are not known, until a client of this one asks for the same.
const UNKNOWN_CLIENT: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);

/// Longest time in seconds that an answer is fresh, even if its time to live is longer.
pub(crate) const TTL_MAX: u32 = 3600;

/// The answers, by question.
#[derive(Debug)]
pub(crate) struct Cache {
    /// By [`packet::cache_key`], so that answers to clients with other flags are next to each other.
    answers: BTreeMap<Vec<u8>, CachedReply>,
    /// The memory of all answers and their clients.
    bytes: usize,
    /// Time for which an answer can be used after it has expired.
    stale_max: Duration,
}

#[derive(Debug)]
struct CachedReply {
    reply: Vec<u8>,
    at: Instant,
    /// The age that the answer had when it was read from the file of an earlier process; zero for other answers.
    earlier_age: Duration,
    /// Seconds for which the answer is fresh.
    ttl: u32,
    /// Whether a client has got the answer from here since answers were dropped.
    is_used: bool,
    /// Whether the answer is one of [`packet::is_about_existing_name`].
    is_about_existing_name: bool,
    /// The clients that have asked for the answer.
    clients: BTreeSet<IpAddr>,
    /// Whether there was space for the answer when answers were dropped last.
    has_space: bool,
}

impl Cache {
    /// Creates an empty cache, whose answers can be used for `stale_max` after they have expired.
    pub(crate) fn new(stale_max: Duration) -> Self {
        Self { answers: BTreeMap::new(), bytes: 0, stale_max }
    }

    /// Caches the answer to a query of this client, if it may be cached.
    pub(crate) fn put(&mut self, query: &[u8], reply: &[u8], client: IpAddr, now: Instant) {
        if let Some(ttl) = packet::cache_seconds(reply).filter(|_| !packet::is_truncated(reply)) {
            self.put_for(query, reply, client, ttl.min(TTL_MAX), now);
        }
    }

    /// Caches any answer to a query for this number of seconds.
    pub(crate) fn put_for(&mut self, query: &[u8], reply: &[u8], client: IpAddr, ttl: u32, now: Instant) {
        if let Some(key) = packet::cache_key(query) {
            self.insert(key, reply, client, ttl, now);
        }
    }

    fn insert(&mut self, key: Vec<u8>, reply: &[u8], client: IpAddr, ttl: u32, now: Instant) {
        if self.bytes >= BYTES_MAX {
            self.drop_excess();
        }
        let mut clients = BTreeSet::new();
        if let Some(before) = self.answers.remove(&key) {
            self.bytes -= before.size_with_clients(&key);
            clients = before.clients;
            clients.remove(&UNKNOWN_CLIENT);
        }
        clients.insert(limit_key(client));
        let is_about_existing_name = packet::is_about_existing_name(reply);
        let kept = CachedReply {
            reply: reply.to_vec(),
            at: now,
            earlier_age: Duration::ZERO,
            ttl,
            is_used: false,
            is_about_existing_name,
            clients,
            has_space: true,
        };
        self.bytes += kept.size_with_clients(&key);
        self.answers.insert(key, kept);
    }

    /// Drops the answers that exceed the space for their kind. The answers of each client are put in order: first those that were
    /// used lately, then the newest. The rank of an answer is the memory that these take up to it. If several clients have asked
    /// for it, the lowest rank counts. Answers with low ranks are kept.
    fn drop_excess(&mut self) {
        let mut answers: Vec<_> = self.answers.iter_mut().collect();
        answers.sort_by_cached_key(|(_, kept)| Reverse((kept.is_used, kept.at)));
        let (mut sums, mut ranked) = (HashMap::new(), Vec::new());
        for (number, (key, kept)) in answers.iter_mut().enumerate() {
            (kept.is_used, kept.has_space) = (false, false);
            for client in &kept.clients {
                let sum = sums.entry((*client, kept.is_about_existing_name)).or_insert(0);
                *sum += kept.size(key);
                ranked.push((*sum, number, *client));
            }
        }
        ranked.sort_unstable();
        for (_, number, client) in ranked.split_off(ranked.len().min(CLIENTS_KEPT)) {
            answers[number].1.clients.remove(&client);
        }
        let (mut existing_left, mut others_left) = (DNS_KEPT_ANSWERS_BYTES_MAX, OTHER_ANSWERS_BYTES_MAX);
        // Answers whose clients are not known any more come last.
        for number in ranked.iter().map(|(_, number, _)| *number).chain(0..answers.len()) {
            let (key, kept) = &mut answers[number];
            let left = if kept.is_about_existing_name { &mut existing_left } else { &mut others_left };
            if !kept.has_space
                && let Some(rest) = left.checked_sub(kept.size(key))
            {
                (*left, kept.has_space) = (rest, true);
            }
        }
        self.answers.retain(|_, kept| kept.has_space);
        self.bytes = self.answers.iter().map(|(key, kept)| kept.size_with_clients(key)).sum();
    }

    /// Returns all answers as bytes, for [`Self::add_expired`]: of each its key and itself, both after their
    /// length. The next process does not know the clients, and drops the first answers first: those that only clients with many
    /// others have asked for. In place of its time to live each record has the time at which it has come, in seconds since the Unix
    /// epoch; `wall` is `now` on that clock.
    pub(crate) fn to_bytes(&self, now: Instant, wall: Timestamp) -> Vec<u8> {
        let (mut bytes, mut sums) = (Vec::new(), HashMap::new());
        for (key, kept) in &self.answers {
            for client in &kept.clients {
                *sums.entry(*client).or_insert(0) += kept.size(key);
            }
        }
        let mut answers: Vec<_> = self.answers.iter().collect();
        answers.sort_by_cached_key(|(_, kept)| {
            let least = kept.clients.iter().map(|client| sums[client]).min();
            (Reverse(least.unwrap_or(usize::MAX)), kept.at)
        });
        for (key, kept) in answers {
            let (mut reply, received) =
                (kept.reply.clone(), (wall.millis() / 1000).saturating_sub(kept.age(now).as_secs()));
            packet::map_ttls(&mut reply, |_| u32::try_from(received).unwrap_or(u32::MAX));
            for part in [key, &reply] {
                // A key is little more than a question, and an answer is a message: both are shorter than 2^16.
                bytes.extend_from_slice(&(part.len() as u16).to_be_bytes());
                bytes.extend_from_slice(part);
            }
        }
        bytes
    }

    /// Adds answers that have expired, up to the first one that is not whole. Those of earlier versions have a time to live, and so
    /// count as very old.
    pub(crate) fn add_expired(&mut self, mut bytes: &[u8], mut now: Instant, wall: Timestamp) {
        while let Some((key, rest)) = split_part(bytes)
            && let Some((reply, rest)) = split_part(rest)
        {
            bytes = rest;
            self.insert(key.to_vec(), reply, UNKNOWN_CLIENT, 0, now);
            if let Some(kept) = self.answers.get_mut(key) {
                let received = packet::ttl_min(reply).unwrap_or(0);
                kept.earlier_age =
                    Duration::from_secs((wall.millis() / 1000).saturating_sub(received.into()));
            }
            // The next one is newer, and is dropped later.
            now += Duration::from_nanos(1);
        }
    }

    /// Returns the last answer to a query as it was put.
    pub(crate) fn last(&self, query: &[u8]) -> Option<&[u8]> {
        Some(self.answers.get(&packet::cache_key(query)?)?.reply.as_slice())
    }

    /// Returns the answer to a query until it expires, with the remaining time to live.
    pub(crate) fn fresh(&mut self, query: &[u8], now: Instant) -> Option<Vec<u8>> {
        let kept = self.answers.get_mut(&packet::cache_key(query)?)?;
        let age = now.saturating_duration_since(kept.at).as_secs();
        let left = u64::from(kept.ttl).checked_sub(age).filter(|left| *left > 0)?;
        kept.is_used = true;
        // It is not more than the time to live.
        Some(kept.for_query(query, left as u32))
    }

    /// Returns the time since the answer to a query has come; `None` if there is none.
    pub(crate) fn age(&self, query: &[u8], now: Instant) -> Option<Duration> {
        Some(self.answers.get(&packet::cache_key(query)?)?.age(now))
    }

    /// Whether there is an answer to a query that has not expired.
    pub(crate) fn has_fresh(&self, query: &[u8], now: Instant) -> bool {
        let kept = packet::cache_key(query).and_then(|key| self.answers.get(&key));
        kept.is_some_and(|kept| now.saturating_duration_since(kept.at).as_secs() < kept.ttl.into())
    }

    /// Returns the last answer to a question, whatever flags its client has sent, with this time to live in seconds. It may be
    /// fresh or have expired.
    pub(crate) fn stale(&self, query: &[u8], ttl: u32, now: Instant) -> Option<Vec<u8>> {
        let (key, stale_max) = (packet::cache_key(query)?, self.stale_max);
        let is_usable = |kept: &CachedReply| {
            let fresh_for = Duration::from_secs(kept.ttl.into());
            let expired = now.saturating_duration_since(kept.at).checked_sub(fresh_for);
            expired.is_none_or(|expired| expired <= stale_max)
        };
        let (_, question) = key.split_last()?;
        let from_question = (Bound::Included(question), Bound::Unbounded);
        let same = self.answers.range::<[u8], _>(from_question);
        let same = same.take_while(|(other, _)| other.starts_with(question));
        // What resolvers have not checked may be forged, so it is only for clients that want it.
        let allowed = same.filter(|(other, _)| **other == key || !packet::disables_checks(other));
        let (other, last) = allowed.filter(|(_, kept)| is_usable(kept)).max_by_key(|(_, kept)| kept.at)?;
        let reply = last.for_query(query, ttl);
        if *other == key { Some(reply) } else { with_flags_of(query, &reply) }
    }
}

/// Returns an answer to another client as the client of `query` gets it: with an OPT record if it has sent one, and without
/// signatures unless it wants them (RFC 4035, section 3.2.1).
fn with_flags_of(query: &[u8], reply: &[u8]) -> Option<Vec<u8>> {
    let wants_signatures = packet::read(query).ok()?.edns.is_some_and(|offer| offer.dnssec_ok);
    let mut message = packet::decode(reply)?.maybe_strip_dnssec_records(wants_signatures);
    message.metadata.authentic_data = false;
    message.edns = None;
    let mut reply = message.to_vec().ok()?;
    packet::add_opt(&mut reply, query);
    Some(reply)
}

/// Returns the first part and what follows it.
fn split_part(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u16::from_be_bytes(*length).into())
}

impl CachedReply {
    /// Returns the memory that the answer takes, with its key and without its clients.
    fn size(&self, key: &[u8]) -> usize {
        ANSWER_BYTES + key.len() + self.reply.len()
    }

    fn size_with_clients(&self, key: &[u8]) -> usize {
        self.size(key) + CLIENT_BYTES * self.clients.len()
    }

    fn age(&self, now: Instant) -> Duration {
        self.earlier_age + now.saturating_duration_since(self.at)
    }

    fn for_query(&self, query: &[u8], ttl: u32) -> Vec<u8> {
        let mut reply = self.reply.clone();
        packet::map_ttls(&mut reply, |_| ttl);
        packet::rewrite_for(&mut reply, query);
        reply
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::testing::{negative_reply, query, reply};
    use hickory_proto::op::{Message, ResponseCode};
    use hickory_proto::rr::rdata::NULL;
    use hickory_proto::rr::{Name, RData, Record, RecordType};

    const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const DAY: Duration = Duration::from_secs(86_400);
    const SECOND: Duration = Duration::from_secs(1);

    fn ask(name: &str) -> Vec<u8> {
        query(name, RecordType::A, None)
    }

    #[test]
    fn cached_answers_count_down_their_ttl_and_expire() {
        let (start, mut cache) = (Instant::now(), Cache::new(DAY));
        cache.put(&ask("web.example."), &reply(&ask("web.example."), [[10, 0, 0, 1]], 30), CLIENT, start);
        let mut other = ask("WEB.example.");
        packet::set_id(&mut other, 9);
        let later = Message::from_vec(&cache.fresh(&other, start + 10 * SECOND).unwrap()).unwrap();
        assert_eq!((later.metadata.id, later.answers[0].ttl), (9, 20));
        assert_eq!(later.queries[0].name().to_string(), "WEB.example.");
        assert!(cache.fresh(&other, start + 30 * SECOND).is_none());
        let stale = Message::from_vec(&cache.stale(&other, 7, start + DAY).unwrap()).unwrap();
        assert_eq!((stale.answers[0].ttl, stale.answers.len()), (7, 1));
        assert!(cache.stale(&other, 7, start + DAY + 31 * SECOND).is_none(), "a day after it has expired");
        assert!(cache.fresh(&query("web.example.", RecordType::AAAA, None), start).is_none());
    }

    #[test]
    fn the_last_answer_is_for_clients_with_other_flags_as_well() {
        let (mut cache, mut now) = (Cache::new(DAY), Instant::now());
        let [plain, edns] = [None, Some(1232)].map(|size| query("web.example.", RecordType::A, size));
        let (mut unchecked, mut signed) = (plain.clone(), edns.clone());
        unchecked[3] |= 0x10;
        packet::set_dnssec_ok(&mut signed, true);
        let signature = RData::Unknown { code: RecordType::RRSIG, rdata: NULL::with(vec![7; 20]) };
        let signature = Record::from_rdata(Name::from_ascii("web.example.").unwrap(), 30, signature);
        // Each query is answered with one address more than the last one.
        for (count, query) in (1..).zip([&plain, &edns, &signed, &unchecked]) {
            let answer = reply(query, (0..count).map(|last| [10, 0, 0, last]), 30);
            let mut answer = Message::from_vec(&answer).unwrap();
            answer.answers.extend((query == &signed).then(|| signature.clone()));
            now += SECOND;
            cache.put(query, &answer.to_vec().unwrap(), CLIENT, now);
        }
        let mut checked = edns.clone();
        checked[3] |= 0x20;
        assert!(cache.fresh(&checked, now).is_none());
        for (query, addresses, signatures) in
            [(&plain, 3, 0), (&edns, 3, 0), (&checked, 3, 0), (&signed, 3, 1), (&unchecked, 4, 0)]
        {
            let last = Message::from_vec(&cache.stale(query, 7, now).unwrap()).unwrap();
            assert_eq!(last.answers.len(), addresses + signatures, "{query:?}");
            assert_eq!(last.edns.is_some(), ![&plain, &unchecked].contains(&query), "{query:?}");
        }
    }

    #[test]
    fn errors_and_truncated_replies_are_not_cached() {
        let (mut cache, now) = (Cache::new(DAY), Instant::now());
        let query = ask("web.example.");
        cache.put(&query, &packet::truncated(&query), CLIENT, now);
        cache.put(&query, &packet::error(&query, ResponseCode::NXDomain), CLIENT, now);
        cache.put(&query, b"nonsense", CLIENT, now);
        let mut cut = reply(&query, [[10, 0, 0, 1]], 30);
        cut[2] |= 2;
        cache.put(&query, &cut, CLIENT, now);
        assert!(cache.stale(&query, 1, now).is_none());
    }

    #[test]
    fn negative_answers_are_cached_for_as_long_as_the_soa_record_says() {
        let (start, query) = (Instant::now(), ask("web.example."));
        for code in [ResponseCode::NXDomain, ResponseCode::NoError] {
            for (ttl, minimum) in [(60, 3600), (3600, 60)] {
                let mut cache = Cache::new(DAY);
                cache.put(&query, &negative_reply(&query, code, ttl, minimum), CLIENT, start);
                let kept = Message::from_vec(&cache.fresh(&query, start + 50 * SECOND).unwrap()).unwrap();
                assert_eq!((kept.metadata.response_code, kept.authorities[0].ttl), (code, 10));
                assert!(cache.fresh(&query, start + 60 * SECOND).is_none());
            }
        }
    }

    /// Caches an answer about the name with this number, for the container with this one. Only some hundreds of these have space.
    fn put_large(cache: &mut Cache, number: usize, code: ResponseCode, container: u8, now: Instant) {
        let query = ask(&format!("n{number}.example."));
        let mut answer = packet::error(&query, code);
        answer.resize(60_000, 0);
        cache.put_for(&query, &answer, [192, 0, 2, container].into(), 30, now);
    }

    #[test]
    fn a_full_cache_drops_the_oldest_answers_that_were_not_used() {
        let (mut cache, now, popular) = (Cache::new(DAY), Instant::now(), ask("popular.example."));
        cache.put(&popular, &reply(&popular, [[10, 0, 0, 1]], 30), [192, 0, 2, 1].into(), now);
        for n in 0..1000 {
            put_large(&mut cache, n, ResponseCode::NoError, 1, now + Duration::from_millis(n as u64));
            assert!(cache.fresh(&popular, now).is_some());
        }
        let kept = [0, 999].map(|n| cache.last(&ask(&format!("n{n}.example."))).is_some());
        assert_eq!(kept, [false, true]);
    }

    #[test]
    fn names_that_clients_make_up_displace_none_that_exist() {
        let (mut cache, now) = (Cache::new(DAY), Instant::now());
        // Some clients need the answer that a name has no IPv6 address as well.
        let wanted = (0..500)
            .map(|n| format!("web-{n}.example."))
            .flat_map(|name| [RecordType::A, RecordType::AAAA].map(|kind| query(&name, kind, None)));
        let wanted: Vec<_> = wanted.collect();
        for query in &wanted {
            cache.put(query, &negative_reply(query, ResponseCode::NoError, 30, 30), CLIENT, now);
        }
        for n in 0..500 {
            put_large(&mut cache, n, ResponseCode::NXDomain, n as u8, now);
        }
        assert!(wanted.iter().all(|query| cache.last(query).is_some()));
    }

    #[test]
    fn clients_with_few_answers_keep_them_whatever_others_ask_for() {
        let (mut cache, now, missing) = (Cache::new(DAY), Instant::now(), ask("missing.example."));
        let mut wanted: Vec<_> = (0..50).map(|n| ask(&format!("web-{n}.example."))).collect();
        // A container asks for the same names, too.
        for client in [CLIENT, [192, 0, 2, 1].into()] {
            for query in &wanted {
                cache.put(query, &reply(query, [[10, 0, 0, 1]], 30), client, now);
            }
        }
        cache.put(&missing, &negative_reply(&missing, ResponseCode::NXDomain, 30, 30), CLIENT, now);
        wanted.push(missing);
        let flood = |cache: &mut Cache| {
            for n in 0..500 {
                put_large(cache, n, ResponseCode::NoError, (n % 100) as u8, now + SECOND);
            }
            assert!(wanted.iter().all(|query| cache.last(query).is_some()));
        };
        flood(&mut cache);
        let mut next = Cache::new(DAY);
        next.add_expired(&cache.to_bytes(now, Timestamp::default()), now, Timestamp::default());
        // The next process does not know whose answers they are.
        flood(&mut next);
    }

    #[test]
    fn clients_that_all_ask_for_the_same_names_take_limited_memory() {
        let (mut cache, now, wanted) = (Cache::new(DAY), Instant::now(), ask("web.example."));
        let answer = reply(&wanted, [[10, 0, 0, 1]], 30);
        for n in 0..=CLIENTS_KEPT as u32 {
            cache.put_for(&wanted, &answer, n.to_be_bytes().into(), 30, now);
        }
        cache.drop_excess();
        let clients = cache.answers.values().map(|kept| kept.clients.len()).sum::<usize>();
        assert_eq!((clients, cache.last(&wanted).is_some()), (CLIENTS_KEPT, true));
    }

    #[test]
    fn written_answers_are_read_as_expired_ones() {
        let (mut cache, now) = (Cache::new(DAY), Instant::now());
        let questions = [ask("a.example."), ask("b.example."), query("a.example.", RecordType::AAAA, None)];
        for (number, question) in (1..).zip(&questions) {
            cache.put(question, &reply(question, [[10, 0, 0, number]], 30), CLIENT, now);
        }
        let wall = Timestamp::from_millis(1_800_000_000_000);
        let bytes = cache.to_bytes(now + Duration::from_secs(7), wall);
        for length in 0..=bytes.len() {
            let mut next = Cache::new(DAY);
            next.add_expired(&bytes[..length], now, wall);
            assert_eq!(next.answers.len(), length * questions.len() / bytes.len(), "{length}");
        }
        let mut next = Cache::new(DAY);
        next.add_expired(&bytes, now, wall.plus_seconds(3));
        for question in &questions {
            assert!(!next.has_fresh(question, now));
            assert_eq!(next.age(question, now), Some(Duration::from_secs(10)));
            assert_eq!(next.stale(question, 1, now), cache.stale(question, 1, now));
        }
        assert_eq!(next.bytes, cache.bytes);
    }

    #[test]
    fn large_answers_are_kept_as_long_as_all_of_them_are_small_enough() {
        let (mut cache, now) = (Cache::new(DAY), Instant::now());
        let mut answer =
            reply(&ask("n1000.example."), (0..2000_u16).map(|n| [10, 0, (n >> 8) as u8, n as u8]), 30);
        assert!(!packet::is_truncated(&answer), "it fits into a message by TCP, else it is not kept");
        for n in 1000..2000 {
            let query = ask(&format!("n{n}.example."));
            packet::rewrite_for(&mut answer, &query);
            cache.put(&query, &answer, CLIENT, now);
            assert!(cache.has_fresh(&query, now) && !cache.has_fresh(&query, now + DAY));
            assert!(cache.bytes < BYTES_MAX + 2 * answer.len());
            let sizes = cache.answers.iter().map(|(key, kept)| kept.size_with_clients(key));
            assert_eq!(cache.bytes, sizes.sum::<usize>());
        }
        assert!((260..650).contains(&cache.answers.len()), "{}", cache.answers.len());
    }
}
