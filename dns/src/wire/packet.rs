//! Reads and changes DNS messages as bytes, without parsing more than a forwarder needs. Pure, and total: any
//! bytes are either understood or refused.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use uuid::Uuid;

use crate::wire::answer::UDP_SIZE_MAX;

#[cfg(test)]
mod tests;

/// Largest UDP answer to clients without EDNS (RFC 1035, section 4.2.1).
pub(crate) const UDP_SIZE_MIN: u16 = 512;

/// Length of the header of a message.
pub(crate) const HEADER: usize = 12;
/// Longest name in a message (RFC 1035, section 2.3.4).
pub(crate) const NAME_MAX: usize = 255;
const CNAME: u16 = 5;
const SOA: u16 = 6;
const DNAME: u16 = 39;
const OPT: u16 = 41;
const RRSIG: u16 = 46;
/// Maximum number of aliases that lead from the requested name to its records, as in BIND.
const ALIASES_MAX: usize = 16;
/// Maximum number of references in a name. Without it a name could lead through thousands, and so could each name of a message.
const REFERENCES_MAX: usize = 32;
/// Longest message of a resolver that hickory decodes. It follows any number of references.
const DECODED_BYTES_MAX: usize = 4096;
/// Flags in the third byte of a message: QR (an answer), AA, TC and RD.
pub(crate) const REPLY: u8 = 0x80;
pub(crate) const AUTHORITATIVE: u8 = 4;
pub(crate) const TRUNCATED: u8 = 2;
pub(crate) const RECURSION_DESIRED: u8 = 1;
/// Flag RA in the fourth byte of an answer.
pub(crate) const RECURSION_AVAILABLE: u8 = 0x80;
/// Flags of a query in its fourth byte: AD (report whether signatures were checked) and CD (do not check
/// them).
const AD_AND_CD_FLAGS: u8 = 0x20 | CHECKING_DISABLED;
const CHECKING_DISABLED: u8 = 0x10;
/// Flag DO of an OPT record: the client wants signatures. Answers repeat it (RFC 3225, section 3).
const DNSSEC_OK: u8 = 0x80;
/// The class of all records.
pub(crate) const CLASS_IN: u16 = 1;
const CLASS_ANY: u16 = 255;
/// Asks a master for records of the class IN even if it has had no leader for long, so that they may be old. Their time
/// to live then is the number of seconds since it had one. The class is one for private use (RFC 6895, section 3.2): only resolvers
/// of agents need it.
pub(crate) const CLASS_STALE: u16 = 0xFF00;
/// EDNS option with the id of the cluster whose master is asked: 16 bytes. The code is one for local use (RFC 6891, section 9).
/// Masters that do not know it ignore it.
const CLUSTER_OPTION: u16 = 65_300;

/// The transport of a question, which limits the size of its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DnsTransport {
    /// One datagram in each direction.
    Udp,
    /// A connection with length-prefixed messages.
    Tcp,
}

/// The contents of the OPT record of a query (RFC 6891).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EdnsOffer {
    /// The largest UDP answer that the client accepts.
    pub size: u16,
    /// The EDNS version; only 0 exists.
    pub version: u8,
    /// Whether the client wants signatures.
    pub dnssec_ok: bool,
    /// The cluster whose master is asked. Only resolvers of agents name it.
    pub cluster: Option<Uuid>,
}

/// A query with exactly one question.
#[derive(Clone, Debug)]
pub struct Query {
    /// The message id, which the answer repeats.
    pub id: u16,
    /// The flag RD, which the answer repeats.
    pub recursion_desired: bool,
    /// The name, as the client spelled it.
    pub name: Name,
    /// The requested record type.
    pub kind: RecordType,
    /// The requested class, which the answer repeats.
    pub class: u16,
    /// Present if the query had an OPT record.
    pub edns: Option<EdnsOffer>,
}

impl Query {
    /// Whether the client wants an old answer rather than none.
    pub(crate) fn accepts_stale(&self) -> bool {
        self.class == CLASS_STALE
    }

    /// Returns the largest size of the answer.
    pub fn limit(&self, via: DnsTransport) -> usize {
        match via {
            DnsTransport::Tcp => usize::from(u16::MAX),
            DnsTransport::Udp => usize::from(udp_limit(self.edns.map(|edns| edns.size))),
        }
    }
}

/// Returns the largest size of a UDP answer to a client that offers this size, or has no OPT record.
fn udp_limit(offered: Option<u16>) -> u16 {
    offered.map_or(UDP_SIZE_MIN, |size| size.clamp(UDP_SIZE_MIN, UDP_SIZE_MAX))
}

/// The part of a usual query, such as nearly all clients send ([`read_usual`]), on which its answer depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UsualQuery<'a> {
    /// Name, type and class, as the client has written them.
    pub(crate) question: &'a [u8],
    /// Whether the query has an OPT record.
    pub(crate) has_edns: bool,
    /// Whether the client wants signatures.
    pub(crate) dnssec_ok: bool,
    /// The largest size of the answer by UDP.
    pub(crate) limit: u16,
    /// The cluster whose master is asked, if the client names it.
    pub(crate) cluster: Option<Uuid>,
}

/// Reads a query of the form that nearly all clients send: one question of the class IN, and an OPT
/// record or nothing after it. `None` for all others, which [`read`] judges.
pub(crate) fn read_usual(packet: &[u8]) -> Option<UsualQuery<'_>> {
    let header = packet.get(..HEADER)?;
    let [0, 1, 0, 0, 0, 0, 0, additionals @ (0 | 1)] = header[4..] else { return None };
    if header[2] & !RECURSION_DESIRED != 0 {
        return None;
    }
    let question = question(packet).filter(|question| question.class == CLASS_IN)?;
    let offered = match packet[question.bytes.end..] {
        [] if additionals == 0 => None,
        // The root, the type OPT (41), the offered size, a code, version 0, flags, and options of this
        // length.
        [0, 0, 41, size_high, size_low, _, 0, flags, _, high, low, ref options @ ..]
            if additionals == 1 && options.len() == usize::from(u16::from_be_bytes([high, low])) =>
        {
            Some((u16::from_be_bytes([size_high, size_low]), flags, cluster_option(options)))
        }
        _ => return None,
    };
    Some(UsualQuery {
        question: &packet[question.bytes],
        has_edns: offered.is_some(),
        dnssec_ok: offered.is_some_and(|(_, flags, _)| flags & DNSSEC_OK != 0),
        limit: udp_limit(offered.map(|(size, ..)| size)),
        cluster: offered.and_then(|(.., cluster)| cluster),
    })
}

/// Why a packet is not a query that can be answered from the zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryError {
    /// Send no answer: the packet is too short for a header, or is itself an answer, with which two servers
    /// could answer each other forever.
    Ignore,
    /// Send an answer with this code.
    Respond(ResponseCode),
}

/// Reads a query. Exactly one question is accepted, as by all other servers.
pub fn read(packet: &[u8]) -> Result<Query, QueryError> {
    if packet.len() < HEADER || is_reply(packet) {
        return Err(QueryError::Ignore);
    }
    if packet[2] >> 3 & 0xF != 0 {
        return Err(QueryError::Respond(ResponseCode::NotImp));
    }
    let malformed = QueryError::Respond(ResponseCode::FormErr);
    let question = question(packet).ok_or(malformed)?;
    let records = records(packet).ok_or(malformed)?;
    let edns = edns(packet, &records).ok_or(malformed)?;
    if edns.is_some_and(|edns| edns.version > 0) {
        return Err(QueryError::Respond(ResponseCode::BADVERS));
    }
    if ![CLASS_IN, CLASS_ANY, CLASS_STALE].contains(&question.class) {
        return Err(QueryError::Respond(ResponseCode::Refused));
    }
    Ok(Query {
        id: u16_at(packet, 0).ok_or(malformed)?,
        recursion_desired: packet[2] & RECURSION_DESIRED != 0,
        name: question.name(packet).ok_or(malformed)?,
        kind: RecordType::from(question.kind),
        class: question.class,
        edns,
    })
}

/// Returns an answer with only a code, and the packet's id and question.
pub fn error(packet: &[u8], code: ResponseCode) -> Vec<u8> {
    let mut reply = reply_header(packet, code);
    let offered = edns_offer(packet);
    if offered.is_some() || code.high() > 0 {
        let dnssec_ok = offered.is_some_and(|offer| offer.dnssec_ok);
        reply.extend(opt_record(UDP_SIZE_MAX, code.high(), dnssec_ok));
        set_u16(&mut reply, 10, 1);
    }
    reply
}

/// Returns an OPT record without options (RFC 6891, section 6.1).
pub(crate) fn opt_record(size: u16, code_high: u8, dnssec_ok: bool) -> [u8; 11] {
    let ([kind_high, kind_low], [size_high, size_low]) = (OPT.to_be_bytes(), size.to_be_bytes());
    let flags = if dnssec_ok { DNSSEC_OK } else { 0 };
    [0, kind_high, kind_low, size_high, size_low, code_high, 0, flags, 0, 0, 0]
}

/// Adds an OPT record to an answer that has none, if its query has one.
pub(crate) fn add_opt(reply: &mut Vec<u8>, query: &[u8]) {
    if let Some(offer) = edns_offer(query) {
        reply.extend(opt_record(UDP_SIZE_MAX, 0, offer.dnssec_ok));
        let additionals = u16_at(reply, 10).unwrap_or(0);
        set_u16(reply, 10, additionals.saturating_add(1));
    }
}

/// Changes the flag DO of a message that ends with such a record.
pub(crate) fn set_dnssec_ok(message: &mut [u8], dnssec_ok: bool) {
    if let [.., flags, _, _, _] = message {
        *flags = if dnssec_ok { DNSSEC_OK } else { 0 };
    }
}

/// Returns the truncated answer that makes a UDP client repeat the query over TCP.
pub fn truncated(packet: &[u8]) -> Vec<u8> {
    let mut reply = error(packet, ResponseCode::NoError);
    reply[2] |= TRUNCATED;
    reply
}

/// Returns the header and the question of an answer.
fn reply_header(packet: &[u8], code: ResponseCode) -> Vec<u8> {
    let mut reply = vec![0; HEADER];
    let given = packet.len().min(4);
    reply[..given].copy_from_slice(&packet[..given]);
    reply[2] = REPLY | (reply[2] & 0x79);
    reply[3] = RECURSION_AVAILABLE | (reply[3] & 0x10) | code.low();
    if let Some(question) = question(packet) {
        reply.extend_from_slice(&packet[question.bytes]);
        set_u16(&mut reply, 4, 1);
    }
    reply
}

/// Returns the message id.
pub fn id(packet: &[u8]) -> Option<u16> {
    u16_at(packet, 0)
}

/// Changes the message id.
pub fn set_id(packet: &mut [u8], id: u16) {
    set_u16(packet, 0, id);
}

/// Whether the message is an answer and not a question.
pub fn is_reply(packet: &[u8]) -> bool {
    packet.get(2).is_some_and(|flags| flags & REPLY != 0)
}

/// Whether the answer was truncated.
pub fn is_truncated(packet: &[u8]) -> bool {
    packet.get(2).is_some_and(|flags| flags & TRUNCATED != 0)
}

/// Whether the answer has the flag AA: the server has the zone itself.
pub(crate) fn is_authoritative(packet: &[u8]) -> bool {
    packet.get(2).is_some_and(|flags| flags & AUTHORITATIVE != 0)
}

/// Returns the code of an answer, without the part in the OPT record.
pub fn code(packet: &[u8]) -> ResponseCode {
    ResponseCode::from(0, packet.get(3).unwrap_or(&0) & 0xF)
}

/// Changes the flag RD of a query: whether the server should ask others if it does not know the answer.
pub fn set_recursion_desired(query: &mut [u8], desired: bool) {
    if let Some(flags) = query.get_mut(2) {
        *flags = (*flags & !RECURSION_DESIRED) | u8::from(desired);
    }
}

/// Changes the class of a query.
pub(crate) fn set_class(query: &mut [u8], class: u16) {
    if let Some(question) = question(query) {
        set_u16(query, question.bytes.end - 2, class);
    }
}

/// Changes the type of the records that a query asks for.
pub(crate) fn set_type(query: &mut [u8], kind: RecordType) {
    if let Some(question) = question(query) {
        set_u16(query, question.bytes.end - 4, kind.into());
    }
}

/// Returns the query for the next server, with an id of its own, for the same records. Of an OPT record only
/// the size, up to `UDP_SIZE_MAX`, and the flag for signatures are kept. Options only concern two neighbours (RFC
/// 6891, section 6.1.1): clients that share an answer would get each other's cookies.
pub fn forwarded_query(query: &[u8], id: u16) -> Option<Vec<u8>> {
    let (question, offer) = (question(query)?, edns(query, &records(query)?)?);
    let mut own = recursive_query(id, &[&query[question.bytes]]);
    own[2] = query[2] & RECURSION_DESIRED;
    own[3] = query[3] & AD_AND_CD_FLAGS;
    if let Some(offer) = offer {
        own.extend(opt_record(udp_limit(Some(offer.size)), 0, offer.dnssec_ok));
        set_u16(&mut own, 10, 1);
    }
    Some(own)
}

/// Returns a query for the same records that is the same for all clients: without flags and OPT record, and with the name in
/// lower case. `None` without a question.
pub(crate) fn bare_query(query: &[u8]) -> Option<Vec<u8>> {
    let mut bare = recursive_query(0, &[&lower_case_question(query)?]);
    set_recursion_desired(&mut bare, false);
    Some(bare)
}

/// Adds an OPT record with the id of the cluster whose master is asked to a query that has no such record.
pub(crate) fn add_cluster(query: &mut Vec<u8>, cluster: Uuid) {
    query.extend(opt_record(UDP_SIZE_MAX, 0, false));
    set_u16(query, 10, 1);
    // The record has no options, and ends with their length, 0. It is replaced by the length of one option: its code, its
    // length and 16 bytes.
    query.truncate(query.len() - 2);
    for number in [20, CLUSTER_OPTION, 16] {
        query.extend(number.to_be_bytes());
    }
    query.extend_from_slice(cluster.as_bytes());
}

/// Returns the id of the cluster among the options of an OPT record.
fn cluster_option(mut options: &[u8]) -> Option<Uuid> {
    loop {
        let (code, length) = (u16_at(options, 0)?, u16_at(options, 2)?);
        let (data, others) = options[4..].split_at_checked(length.into())?;
        if code == CLUSTER_OPTION {
            return Uuid::from_slice(data).ok();
        }
        options = others;
    }
}

/// Removes the OPT record at the end of an answer.
pub(crate) fn remove_opt(reply: &mut Vec<u8>) {
    let (Some(question), Some(records)) = (question(reply), records(reply)) else { return };
    let additionals = u16_at(reply, 10).unwrap_or(0);
    if let [before @ .., last] = &records[..]
        && last.kind == OPT
        && additionals > 0
    {
        reply.truncate(before.last().map_or(question.bytes.end, |record| record.end));
        set_u16(reply, 10, additionals - 1);
    }
}

/// Returns a query like `query` for the name with `label` in front; `None` when that name is too long.
pub(crate) fn query_below(query: &[u8], label: &[u8]) -> Option<Vec<u8>> {
    let question = question(query)?;
    let length = u8::try_from(label.len()).ok().filter(|length| (1..=63).contains(length))?;
    let fits = 1 + label.len() + question.bytes.len() - 4 <= NAME_MAX;
    fits.then(|| recursive_query(0, &[&[length], label, &query[question.bytes]]))
}

/// Returns the requested name.
pub(crate) fn requested_name(query: &[u8]) -> Option<Name> {
    question(query)?.name(query)
}

/// Returns the first label of the requested name; empty for the root.
pub fn first_label(query: &[u8]) -> Option<&[u8]> {
    let question = question(query)?;
    let length = usize::from(query[question.bytes.start]);
    query.get(question.bytes.start + 1..question.bytes.start + 1 + length)
}

fn recursive_query(id: u16, question: &[&[u8]]) -> Vec<u8> {
    let [id_high, id_low] = id.to_be_bytes();
    let header: [u8; HEADER] = [id_high, id_low, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    [&header[..], &question.concat()].concat()
}

/// Returns a cache key that distinguishes questions: the question in lower case, and then a byte that says whether there is an
/// OPT record, and which flags change the answer (checking disabled, signatures wanted or checked). `None` for
/// queries that should not be cached.
pub fn cache_key(packet: &[u8]) -> Option<Vec<u8>> {
    let mut key = lower_case_question(packet)?;
    let offer = edns(packet, &records(packet)?)?;
    key.push(
        packet[3] & AD_AND_CD_FLAGS
            | u8::from(offer.is_some())
            | u8::from(offer.is_some_and(|o| o.dnssec_ok)) << 1,
    );
    Some(key)
}

/// Whether the query with this cache key has asked resolvers not to check signatures.
pub(crate) fn disables_checks(key: &[u8]) -> bool {
    key.last().is_some_and(|flags| flags & CHECKING_DISABLED != 0)
}

/// Returns name, type and class of a query, with the name in lower case.
fn lower_case_question(packet: &[u8]) -> Option<Vec<u8>> {
    let mut text = packet[question(packet)?.bytes].to_vec();
    // Type and class have four bytes.
    let name = text.len() - 4;
    text[..name].make_ascii_lowercase();
    Some(text)
}

/// Whether an answer belongs to a query: same id, and the same question except for upper and lower case.
pub fn is_answer_to(reply: &[u8], query: &[u8]) -> bool {
    let same_question = || {
        let (theirs, ours) = (question(reply)?, question(query)?);
        Some(reply[theirs.bytes].eq_ignore_ascii_case(&query[ours.bytes]))
    };
    is_reply(reply) && id(reply) == id(query) && same_question().unwrap_or(false)
}

/// Turns a cached answer into the answer to another query with the same cache key: id, spelling of the name
/// and the flag RD become those of the query.
pub fn rewrite_for(reply: &mut [u8], query: &[u8]) {
    let (Some(theirs), Some(ours)) = (question(reply), question(query)) else {
        return;
    };
    // Both begin after the header.
    let is_as_long = theirs.bytes.len() == ours.bytes.len();
    rewrite_question(reply, query, if is_as_long { ours.bytes } else { HEADER..HEADER });
}

/// Gives an answer the id, the flag RD and the question of a query. The question has the same position in both.
pub(crate) fn rewrite_question(reply: &mut [u8], query: &[u8], question: Range<usize>) {
    reply[question.clone()].copy_from_slice(&query[question]);
    reply[..2].copy_from_slice(&query[..2]);
    reply[2] = (reply[2] & !RECURSION_DESIRED) | (query[2] & RECURSION_DESIRED);
}

/// Returns the shortest time to live of all records; `None` without records, or if the answer is malformed.
pub fn ttl_min(packet: &[u8]) -> Option<u32> {
    let records = records(packet)?;
    records.iter().filter(|record| record.kind != OPT).map(|record| record.ttl(packet)).min()
}

/// Returns for how many seconds an answer may be cached; `None` if not at all. That a name or a type does not
/// exist is only cached if an SOA record says for how long (RFC 2308, section 5).
pub fn cache_seconds(packet: &[u8]) -> Option<u32> {
    let ttl = ttl_min(packet)?;
    let soa = records(packet)?.into_iter().find(|record| record.kind == SOA);
    match soa {
        // The last field of the record is the time for negative answers.
        Some(soa) => Some(ttl.min(u32_at(packet, soa.end.checked_sub(4)?))),
        None => Some(ttl).filter(|_| has_answers(packet)),
    }
}

/// Whether an answer has the requested records.
pub(crate) fn has_answers(packet: &[u8]) -> bool {
    code(packet) == ResponseCode::NoError && u16_at(packet, 6) > Some(0)
}

/// Whether an answer is a usual one about a name that exists: the addresses of a host, or that it has none of this kind, or the
/// ports of a service. Of these a cluster has a limited number. Of others clients can make up more: they can ask for any type,
/// and masters ignore asterisks within a name.
pub(crate) fn is_about_existing_name(reply: &[u8]) -> bool {
    let Some(question) = question(reply) else { return false };
    // The name begins with the length of its first label.
    let is_of_service = reply[HEADER + 1] == b'_';
    let is_usual = match RecordType::from(question.kind) {
        RecordType::A | RecordType::AAAA => !is_of_service,
        RecordType::SRV => is_of_service,
        _ => false,
    };
    let has_asterisk = reply[question.bytes].windows(2).any(|label| label == [1, b'*']);
    code(reply) == ResponseCode::NoError && question.class == CLASS_IN && is_usual && !has_asterisk
}

/// Returns a number that is the same for answers with the same code and the same data in any order. Serials of
/// zones do not count.
pub(crate) fn data_digest(packet: &[u8]) -> u64 {
    let records = records(packet).unwrap_or_default();
    let counted = records.iter().filter(|record| ![SOA, OPT].contains(&record.kind));
    // The data follows the time to live and its own length.
    let hash = |record: &RecordHeader| {
        let mut hasher = DefaultHasher::new();
        packet[record.ttl_at + 6..record.end].hash(&mut hasher);
        hasher.finish()
    };
    counted.map(hash).fold(code(packet).low().into(), u64::wrapping_add)
}

/// Changes the time to live of every record.
pub fn map_ttls(packet: &mut [u8], change: impl Fn(u32) -> u32) {
    for record in records(packet).unwrap_or_default().iter().filter(|record| record.kind != OPT) {
        let ttl = change(record.ttl(packet));
        packet[record.ttl_at..record.ttl_at + 4].copy_from_slice(&ttl.to_be_bytes());
    }
}

/// Returns the part of another server's answer that its client has asked for: without additional records, which may be about
/// any name, apart from the OPT record, and without answers about other names. Times to live are at most `ttl_max` seconds.
/// `None` if the answer is malformed.
pub(crate) fn requested_part(reply: &[u8], ttl_max: u32) -> Option<Vec<u8>> {
    let (question, records) = (question(reply)?, records(reply)?);
    let count = usize::from(u16_at(reply, 6)?) + usize::from(u16_at(reply, 8)?);
    let (requested, additionals) = records.split_at_checked(count)?;
    let mut part = reply[..requested.last().map_or(question.bytes.end, |record| record.end)].to_vec();
    let opt = additionals.iter().find(|record| record.kind == OPT);
    set_u16(&mut part, 10, u16::from(opt.is_some()));
    if let Some(opt) = opt {
        // Its owner is the root, and its type and size come before the time to live. Options only concern two neighbours.
        part.push(0);
        part.extend_from_slice(&reply[opt.ttl_at - 4..opt.ttl_at + 4]);
        part.extend([0, 0]);
    }
    map_ttls(&mut part, |ttl| ttl.min(ttl_max));
    without_foreign_answers(part)
}

/// Drops the answers about names to which the question does not lead, itself or by aliases. Of names above these the DNAME records
/// stay, from which aliases were made (RFC 6672), and signatures. `None` if the message is malformed, or large and has others.
fn without_foreign_answers(reply: Vec<u8>) -> Option<Vec<u8>> {
    let (mut at, count) = (question(&reply)?.bytes.end, usize::from(u16_at(&reply, 6)?));
    let (mut answers, records) = (Vec::new(), records(&reply)?);
    for record in records.iter().take(count) {
        answers.push((name_at(&reply, at)?, record));
        at = record.end;
    }
    let mut names = vec![name_at(&reply, HEADER)?];
    while names.len() <= ALIASES_MAX
        && let Some((_, alias)) =
            answers.iter().find(|(owner, it)| it.kind == CNAME && names.last() == Some(owner))
    {
        // The data follows the time to live and its own length.
        names.push(name_at(&reply, alias.ttl_at + 6)?);
    }
    let is_requested = |(owner, record): &(Vec<u8>, &RecordHeader)| {
        let may_be_above = [DNAME, RRSIG].contains(&record.kind);
        names.iter().any(|name| name == owner || may_be_above && name.ends_with(owner))
    };
    if answers.iter().all(is_requested) {
        return Some(reply);
    }
    // Other records may refer to names in those that are dropped, so the message is encoded again.
    let (mut message, mut answers) = (decode(&reply)?, answers.iter());
    message.answers.retain(|_| answers.next().is_some_and(is_requested));
    message.to_vec().ok()
}

/// Decodes the answer of a resolver; `None` if it is malformed, or so large that this could take long.
pub(crate) fn decode(reply: &[u8]) -> Option<Message> {
    (reply.len() <= DECODED_BYTES_MAX).then(|| Message::from_vec(reply).ok())?
}

/// Returns another server's answer if the client accepts its size, else a truncated one.
pub fn fit_or_truncate(reply: Vec<u8>, query: &[u8], via: DnsTransport) -> Vec<u8> {
    let most = udp_limit(edns_offer(query).map(|offer| offer.size));
    if via == DnsTransport::Tcp || reply.len() <= most.into() { reply } else { truncated(query) }
}

struct Question {
    /// The position of name, type and class in the packet.
    bytes: Range<usize>,
    kind: u16,
    class: u16,
}

impl Question {
    /// Returns the name of a question in this packet; `None` if hickory considers its labels invalid.
    fn name(&self, packet: &[u8]) -> Option<Name> {
        let mut rest = &packet[self.bytes.start..self.bytes.end - 4];
        let labels = std::iter::from_fn(|| {
            let (length, text) = rest.split_first().filter(|(length, _)| **length > 0)?;
            let (label, after) = text.split_at(usize::from(*length));
            rest = after;
            Some(label)
        });
        Name::from_labels(labels).ok()
    }
}

/// Returns the question, if there is exactly one. Its name must not be compressed, because no earlier name
/// exists.
fn question(packet: &[u8]) -> Option<Question> {
    if u16_at(packet, 4)? != 1 {
        return None;
    }
    let mut at = HEADER;
    loop {
        let length = usize::from(*packet.get(at)?);
        at += 1;
        if length == 0 {
            break;
        }
        if length > 63 || at + length - HEADER >= NAME_MAX {
            return None;
        }
        at += length;
    }
    let (kind, class) = (u16_at(packet, at)?, u16_at(packet, at + 2)?);
    Some(Question { bytes: HEADER..at + 4, kind, class })
}

/// What a message says of a record, apart from its owner and its data.
pub(crate) struct RecordHeader {
    kind: u16,
    class: u16,
    ttl_at: usize,
    /// The position after the record.
    pub(crate) end: usize,
}

impl RecordHeader {
    fn ttl(&self, packet: &[u8]) -> u32 {
        u32_at(packet, self.ttl_at)
    }
}

/// Returns every record after the question, in order; `None` if the packet ends too early.
fn records(packet: &[u8]) -> Option<Vec<RecordHeader>> {
    let mut at = question(packet)?.bytes.end;
    let count: usize = [6, 8, 10].into_iter().map(|at| u16_at(packet, at).map_or(0, usize::from)).sum();
    let mut found = Vec::new();
    for _ in 0..count {
        let record = record_at(packet, at)?;
        at = record.end;
        found.push(record);
    }
    Some(found)
}

/// Returns the record that begins at a position; `None` if the packet ends too early.
pub(crate) fn record_at(packet: &[u8], at: usize) -> Option<RecordHeader> {
    let at = skip_name(packet, at)?;
    let end = at + 10 + usize::from(u16_at(packet, at + 8)?);
    let (kind, class) = (u16_at(packet, at)?, u16_at(packet, at + 2)?);
    (end <= packet.len()).then_some(RecordHeader { kind, class, ttl_at: at + 4, end })
}

/// Returns the OPT record of a query, if it has one.
fn edns_offer(query: &[u8]) -> Option<EdnsOffer> {
    edns(query, &records(query)?)?
}

/// Returns the OPT record, if there is one; `None` if there are several, which is an error (RFC 6891, section
/// 6.1.1).
fn edns(packet: &[u8], records: &[RecordHeader]) -> Option<Option<EdnsOffer>> {
    let mut all = records.iter().filter(|record| record.kind == OPT);
    let offer = all.next().map(|opt| {
        let [_, version, flags, _] = opt.ttl(packet).to_be_bytes();
        // The options follow the time to live and their own length.
        let cluster = cluster_option(&packet[opt.ttl_at + 6..opt.end]);
        EdnsOffer { size: opt.class, version, dnssec_ok: flags & DNSSEC_OK != 0, cluster }
    });
    all.next().is_none().then_some(offer)
}

fn skip_name(packet: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *packet.get(at)? {
            0 => return Some(at + 1),
            length @ 1..=63 => at += 1 + usize::from(length),
            0xC0.. => return Some(at + 2),
            _ => return None,
        }
    }
}

/// Returns the labels of the name at a position, in lower case and without compression; `None` if it is malformed.
fn name_at(packet: &[u8], mut at: usize) -> Option<Vec<u8>> {
    let (mut name, mut references) = (Vec::new(), 0);
    while name.len() < NAME_MAX && references <= REFERENCES_MAX {
        match usize::from(*packet.get(at)?) {
            0 => return Some(name),
            length @ 1..=63 => {
                // The length is no letter.
                name.extend(packet.get(at..=at + length)?.iter().map(u8::to_ascii_lowercase));
                at += 1 + length;
            }
            0xC0.. => {
                // It refers to an earlier name. Otherwise this might not end.
                let earlier = usize::from(u16_at(packet, at)? & 0x3FFF);
                at = Some(earlier).filter(|earlier| *earlier < at)?;
                references += 1;
            }
            _ => return None,
        }
    }
    None
}

/// Returns the number at a position; `None` if the packet ends too early.
pub(crate) fn u16_at(packet: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes([*packet.get(at)?, *packet.get(at + 1)?]))
}

fn u32_at(packet: &[u8], at: usize) -> u32 {
    packet[at..].iter().take(4).fold(0, |sum, byte| sum << 8 | u32::from(*byte))
}

/// Writes a number at a position, if the packet is long enough.
pub(crate) fn set_u16(packet: &mut [u8], at: usize, value: u16) {
    if let Some(bytes) = packet.get_mut(at..at + 2) {
        bytes.copy_from_slice(&value.to_be_bytes());
    }
}
