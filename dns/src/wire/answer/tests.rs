//! Messages have whole records, fit into their transport, and are read by another implementation.

use super::*;
use crate::testing::query;

fn name(text: &str) -> Name {
    Name::from_ascii(text).unwrap()
}

/// Returns the answer of an app with `count` tasks, whose targets have an address each.
fn services(count: u16) -> ZoneAnswer {
    let target = |n: u16| {
        let name = name(&format!("web-{n:05}-s1.marathon.mesos."));
        let host = SrvHost { name, addresses: vec![[10, 0, 0, 1].into()] };
        SrvTarget { port: n, host: Arc::new(host) }
    };
    let selection = Selection { seed: 1, chosen: 0, bytes: usize::from(u16::MAX) };
    let records = NameRecords::services((0..count).map(target), 0);
    records.answer(&name("_web._tcp.marathon.mesos."), RecordType::SRV, 5, selection)
}

/// Encodes an answer for a client with this offer; returns its size and what hickory reads.
fn encoded(answer: &ZoneAnswer, offer: Option<u16>, via: DnsTransport) -> (usize, Message) {
    let packet = query("_web._tcp.marathon.mesos.", RecordType::SRV, offer);
    let bytes = encode(&packet::read(&packet).unwrap(), answer, via);
    (bytes.len(), Message::from_vec(&bytes).unwrap())
}

#[test]
fn answers_that_fit_are_whole() {
    for (count, offer, via, has_addresses) in [
        (0, None, DnsTransport::Udp, true),
        (5, None, DnsTransport::Udp, true),
        (9, None, DnsTransport::Udp, false),
        (15, Some(4096), DnsTransport::Udp, true),
        (800, Some(4096), DnsTransport::Tcp, true),
        (1300, None, DnsTransport::Tcp, false),
    ] {
        let answer = services(count);
        let (size, read) = encoded(&answer, offer, via);
        assert!(size <= usize::from(u16::MAX) && !read.metadata.truncation, "{count}");
        assert_eq!(read.answers, answer.answers, "{count}");
        let additional = if has_addresses { &answer.additional[..] } else { &[] };
        assert_eq!((&read.additionals[..], read.edns.is_some()), (additional, offer.is_some()), "{count}");
    }
}

#[test]
fn answers_that_do_not_fit_have_as_many_whole_records_as_possible() {
    let answer = services(5000);
    for (offer, via, limit) in [
        (None, DnsTransport::Udp, 512),
        (Some(1000), DnsTransport::Udp, 1000),
        (Some(4096), DnsTransport::Udp, 1232),
        (None, DnsTransport::Tcp, 65_535),
        (Some(512), DnsTransport::Tcp, 65_535),
    ] {
        let (size, read) = encoded(&answer, offer, via);
        assert!(size <= limit && size > limit - 60, "{size} of {limit}");
        assert_eq!(read.answers, answer.answers[..read.answers.len()]);
        assert!(read.additionals.is_empty());
        // A client cannot get more than TCP has space for, and some discard an answer that says it is
        // truncated.
        assert_eq!(read.metadata.truncation, via == DnsTransport::Udp);
    }
}

#[test]
fn an_answer_repeats_the_question_of_any_class() {
    let mut packet = query("Web.marathon.mesos.", RecordType::A, None);
    let class = packet.len() - 1;
    packet[class] = 255;
    let bytes = encode(&packet::read(&packet).unwrap(), &ZoneAnswer::of(vec![]), DnsTransport::Udp);
    assert!(packet::is_answer_to(&bytes, &packet));
}

#[test]
fn every_kind_of_record_is_encoded() {
    let (apex, owner) = (name("mesos."), name("_web._tcp.marathon.mesos."));
    let answer = ZoneAnswer {
        authority: vec![soa_record(&apex, 7, 5, 1)],
        ..ZoneAnswer::of(vec![
            Record::from_rdata(owner.clone(), 5, address_data([10, 0, 0, 1].into())),
            Record::from_rdata(owner.clone(), 5, address_data("fd01::7".parse().unwrap())),
            Record::from_rdata(owner.clone(), 5, RData::NS(NS(name("ns1.mesos.")))),
            Record::from_rdata(owner.clone(), 5, RData::PTR(PTR(name("web.marathon.mesos.")))),
            Record::from_rdata(owner, 5, RData::HINFO(HINFO::new("RFC8482".to_owned(), String::new()))),
        ])
    };
    let (_, read) = encoded(&answer, None, DnsTransport::Udp);
    assert_eq!((read.answers, read.authorities), (answer.answers, answer.authority));
}
