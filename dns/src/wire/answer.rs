//! Builds answers from records, and encodes an answer in the size that the client accepts. Pure.
//!
//! An app may have more tasks than a message holds. A `Selection` chooses the records that can fit before
//! they are made, and [`encode`] leaves out whole records.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, HINFO, NS, PTR, SOA, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinEncodable, BinEncoder, NameEncoding};

use crate::wire::packet::{self, CLASS_IN, DnsTransport, HEADER, Query};

#[cfg(test)]
mod tests;

/// Largest UDP answer that passes every network without fragments (DNS flag day 2020), even if the client
/// offers more.
pub(crate) const UDP_SIZE_MAX: u16 = 1232;

/// The priority and weight of every SRV record (Mesos-DNS' defaults).
const SRV_PRIORITY: u16 = 0;
const SRV_WEIGHT: u16 = 1;

/// Size of an A and of an AAAA record whose owner is the requested name.
const A_BYTES: usize = 16;
const AAAA_BYTES: usize = 28;
/// Smallest size of an SRV record whose target is the canonical name of a task.
const SRV_BYTES_MIN: usize = 40;

/// Number of tasks and agents among which the records of an answer are chosen, even if fewer fit into it.
/// They follow each other from a random position, so with few of them some would be chosen much more often
/// than others.
pub(crate) const CANDIDATES_MIN: usize = 256;

/// Number of tasks that are read, at least, to find candidates with different addresses. An agent may have hundreds of
/// tasks of an app, and another one a single task.
pub(crate) const TASKS_READ_MIN: usize = 4096;

/// The same for each candidate, for answers that have space for thousands of them.
const TASKS_READ_PER_CANDIDATE: usize = 4;

/// First bits of a reference to an earlier name, and the first position that one cannot refer to (RFC 1035,
/// section 4.1.4).
pub(crate) const REFERENCE: u16 = 0xC000;
pub(crate) const REFERENCE_END: usize = 0x4000;

/// The zone's answer to a question.
#[derive(Clone, Debug, PartialEq)]
pub struct ZoneAnswer {
    /// `NXDomain` when the name does not exist, `Refused` for a name outside of the zone, `ServFail` for one of the leader while
    /// none is known, else `NoError`.
    pub code: ResponseCode,
    /// The requested records.
    pub answers: Vec<Record>,
    /// Number of records of the requested type that were found and are not in `answers`.
    pub left_out: usize,
    /// The SOA record when there is no answer.
    pub authority: Vec<Record>,
    /// Addresses of the targets of SRV and NS records.
    pub additional: Vec<Record>,
}

impl ZoneAnswer {
    pub(crate) fn code(code: ResponseCode) -> Self {
        Self { code, answers: Vec::new(), left_out: 0, authority: Vec::new(), additional: Vec::new() }
    }

    pub(crate) fn of(answers: Vec<Record>) -> Self {
        Self { answers, ..Self::code(ResponseCode::NoError) }
    }

    /// Returns the answer in a message of a master.
    fn of_message(message: Message) -> Self {
        Self {
            code: message.metadata.response_code,
            answers: message.answers,
            left_out: usize::from(message.metadata.truncation),
            authority: message.authorities,
            additional: message.additionals,
        }
    }
}

/// Chooses among the records of a name: as many as can fit into the answer, from a position that depends on the
/// seed. Selections with the same seed continue each other, so that every record has its turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Selection {
    pub(crate) seed: u64,
    /// Number of records that earlier selections with this seed have chosen.
    pub(crate) chosen: usize,
    /// The size of the answer.
    pub(crate) bytes: usize,
}

impl Selection {
    /// Returns the number of candidates before the first one that is chosen.
    fn start(self) -> usize {
        (self.seed % CANDIDATES_MIN as u64) as usize + self.chosen
    }

    /// Returns the number of tasks or agents among which the records are chosen: more than fit. Those of a
    /// larger set follow each other from a position that depends on the seed.
    pub(crate) fn candidates_max(self) -> usize {
        self.start() + (self.bytes / A_BYTES + 1).max(CANDIDATES_MIN)
    }

    /// Returns the number of tasks that are read to find the candidates.
    pub(crate) fn tasks_read_max(self) -> usize {
        self.candidates_max().saturating_mul(TASKS_READ_PER_CANDIDATE).max(TASKS_READ_MIN)
    }

    /// Chooses targets of SRV records, and drops the others. Returns the number of these.
    pub(crate) fn choose_services<T>(self, services: &mut Vec<T>) -> usize {
        self.choose(services, SRV_BYTES_MIN)
    }

    /// Chooses as many items as can fit if each takes `size` bytes, and drops the others. Returns the number of these.
    fn choose<T>(self, items: &mut Vec<T>, size: usize) -> usize {
        let count = items.len();
        items.rotate_left(self.start() % count.max(1));
        let unchosen = count.saturating_sub(self.chosen);
        items.truncate((self.bytes / size).max(1).min(unchosen));
        count - items.len()
    }
}

/// A host that SRV records lead to.
#[derive(Debug)]
pub(crate) struct SrvHost {
    pub(crate) name: Name,
    pub(crate) addresses: Vec<IpAddr>,
}

/// The target of an SRV record. All ports of a task share its host.
#[derive(Clone, Debug)]
pub(crate) struct SrvTarget {
    pub(crate) port: u16,
    pub(crate) host: Arc<SrvHost>,
}

/// All records of a name, or those that were chosen for an answer.
#[derive(Clone, Debug, Default)]
pub(crate) struct NameRecords {
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) services: Vec<SrvTarget>,
    /// Number of services that were not chosen.
    services_left_out: usize,
}

impl NameRecords {
    /// Makes address records, in this order. Equal addresses count once: instances on one agent give one record.
    pub(crate) fn addresses(addresses: impl IntoIterator<Item = IpAddr>) -> Self {
        let mut seen = HashSet::new();
        let addresses = addresses.into_iter().filter(|address| seen.insert(*address)).collect();
        Self { addresses, ..Self::default() }
    }

    /// Makes service records, in this order.
    pub(crate) fn services(services: impl IntoIterator<Item = SrvTarget>, left_out: usize) -> Self {
        let services = services.into_iter().collect();
        Self { services, services_left_out: left_out, ..Self::default() }
    }

    /// Returns the records of one type. `ANY` gets one HINFO record, the minimum of RFC 8482, so that it
    /// cannot amplify floods.
    pub(crate) fn answer(
        mut self,
        owner: &Name,
        kind: RecordType,
        ttl: u32,
        selection: Selection,
    ) -> ZoneAnswer {
        let record = |data| Record::from_rdata(owner.clone(), ttl, data);
        match kind {
            RecordType::A | RecordType::AAAA => {
                let is_v4 = kind == RecordType::A;
                self.addresses.retain(|ip| ip.is_ipv4() == is_v4);
                let size = if is_v4 { A_BYTES } else { AAAA_BYTES };
                let left_out = selection.choose(&mut self.addresses, size);
                let answers = self.addresses.into_iter().map(address_data).map(record).collect();
                ZoneAnswer { left_out, ..ZoneAnswer::of(answers) }
            }
            RecordType::SRV => {
                let service = |target: &SrvTarget| {
                    RData::SRV(SRV::new(SRV_PRIORITY, SRV_WEIGHT, target.port, target.host.name.clone()))
                };
                let answers = self.services.iter().map(service).map(record).collect();
                let (additional, left_out) = (addresses_of(&self.services, ttl), self.services_left_out);
                ZoneAnswer { additional, left_out, ..ZoneAnswer::of(answers) }
            }
            RecordType::ANY if !(self.addresses.is_empty() && self.services.is_empty()) => {
                ZoneAnswer::of(vec![record(RData::HINFO(HINFO::new("RFC8482".to_owned(), String::new())))])
            }
            _ => ZoneAnswer::of(Vec::new()),
        }
    }
}

fn addresses_of(targets: &[SrvTarget], ttl: u32) -> Vec<Record> {
    let mut seen = HashSet::new();
    let fresh = targets.iter().map(|target| &target.host).filter(|host| seen.insert(&host.name));
    let record = |name: &Name, ip: &IpAddr| Record::from_rdata(name.clone(), ttl, address_data(*ip));
    fresh.flat_map(|host| host.addresses.iter().map(move |ip| record(&host.name, ip))).collect()
}

fn address_data(ip: IpAddr) -> RData {
    match ip {
        IpAddr::V4(ip) => RData::A(A(ip)),
        IpAddr::V6(ip) => RData::AAAA(AAAA(ip)),
    }
}

/// Returns the answer to a question for the name of an address.
pub(crate) fn pointer(owner: &Name, name: Name, ttl: u32) -> ZoneAnswer {
    ZoneAnswer::of(vec![Record::from_rdata(owner.clone(), ttl, RData::PTR(PTR(name)))])
}

/// Returns the SOA record. Its owner is always the apex; Mesos-DNS uses the name of the question, and
/// resolvers refuse to cache that.
pub(crate) fn soa_record(apex: &Name, serial: u32, ttl: u32, negative_ttl: u32) -> Record {
    let (refresh, retry, expire) = (60, 600, 86_400);
    let (mname, rname) = (subdomain(apex, &["ns1"]), subdomain(apex, &["root", "ns1"]));
    let soa = SOA::new(mname, rname, serial, refresh, retry, expire, negative_ttl);
    Record::from_rdata(apex.clone(), ttl, RData::SOA(soa))
}

/// Returns the NS record of the zone, with the addresses of all name servers.
pub(crate) fn name_servers(apex: &Name, addresses: Vec<IpAddr>, ttl: u32) -> ZoneAnswer {
    let name = subdomain(apex, &["ns1"]);
    let additional =
        addresses.into_iter().map(|ip| Record::from_rdata(name.clone(), ttl, address_data(ip))).collect();
    let answers = vec![Record::from_rdata(apex.clone(), ttl, RData::NS(NS(name)))];
    ZoneAnswer { additional, ..ZoneAnswer::of(answers) }
}

/// Replaces the loopback addresses in the answer to a query by `address`. Each name gets it once.
pub(crate) fn replace_loopback(reply: Vec<u8>, address: IpAddr, query: &Query, via: DnsTransport) -> Vec<u8> {
    let Ok(mut message) = Message::from_vec(&reply) else {
        return reply;
    };
    let (mut found, mut names) = (false, HashSet::new());
    for records in [&mut message.answers, &mut message.additionals] {
        records.retain_mut(|record| match record.data.ip_addr() {
            Some(ip) if ip.is_loopback() && ip.is_ipv4() == address.is_ipv4() => {
                found = true;
                record.data = address_data(address);
                names.insert(record.name.clone())
            }
            _ => true,
        });
    }
    if !found {
        // Every other answer is passed on byte for byte.
        return reply;
    }
    encode(query, &ZoneAnswer::of_message(message), via)
}

/// Returns a master's answer without OPT record as the client of `packet` gets it: with its id and its spelling of the name,
/// with an OPT record if it has sent one, and in the size that it accepts. From an answer that is too large for it, it gets as
/// many records as fit, beginning with a random one.
pub(crate) fn for_client(mut reply: Vec<u8>, packet: &[u8], via: DnsTransport, random: u64) -> Vec<u8> {
    packet::rewrite_for(&mut reply, packet);
    packet::add_opt(&mut reply, packet);
    let Ok(query) = packet::read(packet) else { return reply };
    if reply.len() <= query.limit(via) {
        return reply;
    }
    let Ok(mut message) = Message::from_vec(&reply) else { return packet::truncated(packet) };
    let first = random % message.answers.len().max(1) as u64;
    message.answers.rotate_left(first as usize);
    encode(&query, &ZoneAnswer::of_message(message), via)
}

/// Returns a name below the apex, or the apex itself if the domain is so long that the name would not fit.
pub(crate) fn subdomain(apex: &Name, labels: &[&str]) -> Name {
    let add = |name: Name, label: &&str| name.prepend_label(label.as_bytes()).unwrap_or(name);
    labels.iter().rev().fold(apex.clone(), add)
}

/// Encodes an answer in the size that the client accepts. If it is too long, the optional additional section
/// is left out first, then the last answers. A UDP client gets the TC flag in that case, and repeats the
/// query over TCP. There is no larger answer than that over TCP: it has whole records and no flag, and the
/// next answer has others.
pub fn encode(query: &Query, answer: &ZoneAnswer, via: DnsTransport) -> Vec<u8> {
    let opt = query.edns.map(|offer| packet::opt_record(UDP_SIZE_MAX, 0, offer.dnssec_ok));
    let limit = query.limit(via) - opt.map_or(0, |opt| opt.len());
    let mut message = MessageWriter::new(query, limit);
    let answers = message.add_all(&answer.answers);
    let is_whole = answer.left_out == 0 && answers == answer.answers.len();
    let authorities = message.add_all(&answer.authority);
    let additionals = if is_whole { message.add_all_or_none(&answer.additional) } else { 0 };
    let mut bytes = message.bytes;
    bytes.extend(opt.into_iter().flatten());
    let authoritative = match answer.code {
        ResponseCode::Refused | ResponseCode::ServFail => 0,
        _ => packet::AUTHORITATIVE,
    };
    let truncated = if is_whole || via == DnsTransport::Tcp { 0 } else { packet::TRUNCATED };
    packet::set_u16(&mut bytes, 0, query.id);
    bytes[2] = packet::REPLY | authoritative | truncated | u8::from(query.recursion_desired);
    bytes[3] = packet::RECURSION_AVAILABLE | answer.code.low();
    let counts = [1, answers, authorities, additionals + usize::from(opt.is_some())];
    for (at, count) in (4..).step_by(2).zip(counts) {
        // A message has space for fewer than 2^16 records.
        packet::set_u16(&mut bytes, at, count as u16);
    }
    bytes
}

/// Encodes records whose owner is the requested name as they are in an answer, however many there are.
pub(crate) fn encode_records(query: &Query, records: &[Record]) -> Vec<u8> {
    let mut message = MessageWriter::new(query, usize::MAX);
    let start = message.bytes.len();
    message.add_all(records);
    message.bytes.split_off(start)
}

/// Writes a message record by record, so that it ends with the last whole one that fits. Names that it has
/// already are written as references.
struct MessageWriter<'a> {
    bytes: Vec<u8>,
    limit: usize,
    /// The positions of the requested name and of the targets of SRV records.
    names: HashMap<&'a Name, u16>,
}

impl<'a> MessageWriter<'a> {
    /// Begins with an empty header and the question.
    fn new(query: &'a Query, limit: usize) -> Self {
        let mut bytes = vec![0; HEADER];
        write_name(&mut bytes, &query.name);
        bytes.extend_from_slice(&u16::from(query.kind).to_be_bytes());
        bytes.extend_from_slice(&query.class.to_be_bytes());
        Self { bytes, limit, names: HashMap::from([(&query.name, HEADER as u16)]) }
    }

    /// Adds records in their order until one does not fit; returns the number of those that do.
    fn add_all(&mut self, records: &'a [Record]) -> usize {
        records.iter().position(|record| !self.add(record)).unwrap_or(records.len())
    }

    /// Adds all records if they fit, else none; returns their number.
    fn add_all_or_none(&mut self, records: &'a [Record]) -> usize {
        let start = self.bytes.len();
        if self.add_all(records) == records.len() {
            return records.len();
        }
        self.bytes.truncate(start);
        0
    }

    /// Adds a record; returns false, and adds nothing, if it does not fit.
    fn add(&mut self, record: &'a Record) -> bool {
        let start = self.bytes.len();
        match self.names.get(&record.name) {
            Some(at) => self.bytes.extend_from_slice(&(REFERENCE | at).to_be_bytes()),
            None => write_name(&mut self.bytes, &record.name),
        }
        self.bytes.extend_from_slice(&u16::from(record.record_type()).to_be_bytes());
        self.bytes.extend_from_slice(&CLASS_IN.to_be_bytes());
        self.bytes.extend_from_slice(&record.ttl.to_be_bytes());
        let length_at = self.bytes.len();
        self.bytes.extend_from_slice(&[0, 0]);
        let data_at = self.bytes.len();
        if !write_data(&mut self.bytes, &record.data) || self.bytes.len() > self.limit {
            self.bytes.truncate(start);
            return false;
        }
        // A name has at most 255 bytes, and other data fits into a message.
        let length = (self.bytes.len() - data_at) as u16;
        packet::set_u16(&mut self.bytes, length_at, length);
        if let RData::SRV(service) = &record.data {
            // The target follows priority, weight and port.
            let at = data_at + 6;
            if at < REFERENCE_END {
                self.names.entry(&service.target).or_insert(at as u16);
            }
        }
        true
    }
}

fn write_name(bytes: &mut Vec<u8>, name: &Name) {
    for label in name.iter() {
        // A label has at most 63 bytes.
        bytes.push(label.len() as u8);
        bytes.extend_from_slice(label);
    }
    bytes.push(0);
}

/// Writes the data of a record. Names in it are no references: in SRV records they must not be (RFC 2782).
/// Returns false if the data cannot be encoded.
fn write_data(bytes: &mut Vec<u8>, data: &RData) -> bool {
    match data {
        RData::A(ip) => bytes.extend_from_slice(&ip.0.octets()),
        RData::AAAA(ip) => bytes.extend_from_slice(&ip.0.octets()),
        RData::SRV(service) => {
            for number in [service.priority, service.weight, service.port] {
                bytes.extend_from_slice(&number.to_be_bytes());
            }
            write_name(bytes, &service.target);
        }
        other => {
            let start = bytes.len() as u32;
            let mut encoder = BinEncoder::with_offset(bytes, start);
            encoder.set_name_encoding(NameEncoding::Uncompressed);
            return other.emit(&mut encoder).is_ok();
        }
    }
    true
}
