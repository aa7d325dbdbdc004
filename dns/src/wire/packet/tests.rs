//! Any bytes are understood or refused, and messages of another implementation are read correctly.

use super::*;
use crate::testing::query;
use hickory_proto::rr::rdata::{A, CNAME, NULL};
use hickory_proto::rr::{RData, Record};
use proptest::collection::vec;
use proptest::prelude::*;

#[test]
fn queries_encoded_by_hickory_are_read() {
    let packet = query("Web.marathon.mesos.", RecordType::SRV, Some(4096));
    let read = read(&packet).unwrap();
    assert_eq!((read.name.to_string().as_str(), read.kind), ("Web.marathon.mesos.", RecordType::SRV));
    assert_eq!((read.limit(DnsTransport::Udp), read.limit(DnsTransport::Tcp)), (1232, 65_535));
    assert_eq!(super::read(&query("a.", RecordType::A, None)).unwrap().limit(DnsTransport::Udp), 512);
}

#[test]
fn invalid_queries_are_ignored_or_get_their_error_code() {
    let good = query("web.mesos.", RecordType::A, Some(1232));
    let changed = |at: usize, value: u8| {
        let mut packet = good.clone();
        packet[at] = value;
        read(&packet).map(|_| ()).unwrap_err()
    };
    assert_eq!(changed(2, 0x80), QueryError::Ignore);
    assert_eq!(changed(2, 5 << 3), QueryError::Respond(ResponseCode::NotImp));
    assert_eq!(changed(5, 0), QueryError::Respond(ResponseCode::FormErr));
    assert_eq!(changed(5, 2), QueryError::Respond(ResponseCode::FormErr));
    assert_eq!(changed(HEADER, 0xC0), QueryError::Respond(ResponseCode::FormErr));
    let class = HEADER + 11 + 3;
    assert_eq!(changed(class, 3), QueryError::Respond(ResponseCode::Refused));
    let version = good.len() - 5;
    assert_eq!(changed(version, 1), QueryError::Respond(ResponseCode::BADVERS));
    assert!(matches!(read(&good[..11]), Err(QueryError::Ignore)));
    assert!(matches!(read(&good[..20]), Err(QueryError::Respond(ResponseCode::FormErr))));
}

#[test]
fn errors_repeat_id_question_and_offer() {
    let packet = query("web.mesos.", RecordType::A, Some(1232));
    let reply = Message::from_vec(&error(&packet, ResponseCode::ServFail)).unwrap();
    assert_eq!(
        (reply.metadata.id, reply.metadata.response_code),
        (id(&packet).unwrap(), ResponseCode::ServFail)
    );
    assert!(reply.metadata.recursion_desired && reply.edns.is_some());
    assert_eq!(reply.queries[0].name().to_string(), "web.mesos.");
    let plain = error(&query("web.mesos.", RecordType::A, None), ResponseCode::Refused);
    assert!(Message::from_vec(&plain).unwrap().edns.is_none());
    assert_eq!(
        Message::from_vec(&error(&packet, ResponseCode::BADVERS)).unwrap().edns.unwrap().rcode_high(),
        1
    );
    assert!(is_truncated(&truncated(&packet)));
}

#[test]
fn usual_answers_about_existing_names_are_told_from_others() {
    use ResponseCode::{NXDomain, NoError};
    for (name, kind, code, expected) in [
        ("web.mesos.", RecordType::A, NoError, true),
        ("web.mesos.", RecordType::AAAA, NoError, true),
        ("_web._tcp.mesos.", RecordType::SRV, NoError, true),
        ("web.mesos.", RecordType::A, NXDomain, false),
        ("web.mesos.", RecordType::SRV, NoError, false),
        ("_web._tcp.mesos.", RecordType::A, NoError, false),
        ("web.mesos.", RecordType::MX, NoError, false),
        ("web.*.mesos.", RecordType::A, NoError, false),
    ] {
        assert_eq!(is_about_existing_name(&error(&query(name, kind, None), code)), expected, "{name} {kind}");
    }
}

#[test]
fn forwarded_queries_offer_no_size_that_needs_fragments() {
    for (offered, forwarded) in [(None, None), (Some(900), Some(900)), (Some(4096), Some(1232))] {
        let own = forwarded_query(&query("example.org.", RecordType::A, offered), 7).unwrap();
        assert_eq!(read(&own).unwrap().edns.map(|offer| offer.size), forwarded);
    }
}

#[test]
fn a_query_names_its_cluster_beside_other_options() {
    let cluster = Uuid::from_u128(7);
    let mut own = bare_query(&query("web.mesos.", RecordType::A, Some(900))).unwrap();
    add_cluster(&mut own, cluster);
    // A cookie of two bytes comes first.
    let options = own.len() - 20;
    own[options - 1] += 6;
    drop(own.splice(options..options, [0, 10, 0, 2, 1, 1]));
    assert_eq!(read_usual(&own).unwrap().cluster, Some(cluster));
    assert_eq!(read(&own).unwrap().edns.unwrap().cluster, Some(cluster));
    assert_eq!(read(&forwarded_query(&own, 8).unwrap()).unwrap().edns.unwrap().cluster, None);
}

#[test]
fn answers_about_names_that_were_not_asked_for_are_dropped() {
    let record = |name: &str, data| Record::from_rdata(Name::from_ascii(name).unwrap(), 5, data);
    let address = || RData::A(A([192, 0, 2, 1].into()));
    let alias = RData::CNAME(CNAME(Name::from_ascii("real.test.").unwrap()));
    let mut message = Message::from_vec(&query("WWW.test.", RecordType::A, None)).unwrap();
    message.answers = vec![
        record("web.marathon.mesos.", address()),
        record("test.", address()),
        record("test.", RData::Unknown { code: RecordType::from(DNAME), rdata: NULL::with(vec![0]) }),
        record("real.test.", address()),
        record("www.test.", alias),
    ];
    let part = requested_part(&message.to_vec().unwrap(), 60).unwrap();
    assert_eq!(Message::from_vec(&part).unwrap().answers, message.answers[2..]);
}

/// Each name of a message could lead through thousands, which takes a good part of a second.
#[test]
fn an_answer_whose_names_lead_through_many_references_is_malformed() {
    for (count, is_accepted) in [(REFERENCES_MAX, true), (REFERENCES_MAX + 1, false)] {
        let (mut reply, mut name) = (query("www.test.", RecordType::A, None), HEADER);
        set_u16(&mut reply, 6, count as u16);
        for _ in 0..count {
            // The owner refers to that of the record before. Type, class, time to live and the address follow.
            let owner = std::mem::replace(&mut name, reply.len());
            reply.extend((0xC000 | owner as u16).to_be_bytes());
            reply.extend([0, 1, 0, 1, 0, 0, 0, 5, 0, 4, 192, 0, 2, 1]);
        }
        assert_eq!(requested_part(&reply, 60).is_some(), is_accepted, "{count}");
    }
}

#[test]
fn the_options_of_a_resolver_do_not_reach_clients() {
    let plain = query("www.test.", RecordType::A, Some(UDP_SIZE_MAX));
    let mut with_option = query("www.test.", RecordType::A, None);
    add_cluster(&mut with_option, Uuid::from_u128(7));
    assert_eq!(requested_part(&with_option, 60), Some(plain));
}

#[test]
fn cache_keys_ignore_only_letter_case_and_id() {
    let key = |name, kind, size| cache_key(&query(name, kind, size)).unwrap();
    let one = key("web.mesos.", RecordType::A, None);
    assert_eq!(one, key("WEB.mesos.", RecordType::A, None));
    // Type 65 has the byte of an upper-case letter.
    assert_ne!(key("web.mesos.", RecordType::HTTPS, None), key("web.mesos.", RecordType::Unknown(97), None));
    for other in [
        key("web.mesos.", RecordType::AAAA, None),
        key("wab.mesos.", RecordType::A, None),
        key("web.mesos.", RecordType::A, Some(1232)),
    ] {
        assert_ne!(one, other);
    }
}

proptest! {
    #[test]
    fn arbitrary_packets_cause_no_panic(bytes in vec(any::<u8>(), 0..600)) {
        all_functions(&bytes);
    }

    #[test]
    fn damaged_queries_cause_no_panic(hits in vec((any::<prop::sample::Index>(), any::<u8>()), 1..8)) {
        let mut bytes = query("_http._web._tcp.marathon.mesos.", RecordType::SRV, Some(4096));
        for (at, value) in hits {
            let at = at.index(bytes.len());
            bytes[at] = value;
        }
        all_functions(&bytes);
    }
}

fn all_functions(bytes: &[u8]) {
    let mut copy = bytes.to_vec();
    let good = query("web.mesos.", RecordType::A, Some(1232));
    let _ = (read(bytes).is_ok(), cache_key(bytes), cache_seconds(bytes), code(bytes));
    let _ = fit_or_truncate(vec![0; 2000], bytes, DnsTransport::Udp);
    assert!(is_reply(&error(bytes, ResponseCode::ServFail)));
    let _ = (is_answer_to(bytes, &good), is_answer_to(&good, bytes), is_truncated(bytes));
    map_ttls(&mut copy, |ttl| ttl / 2);
    set_id(&mut copy, 7);
    rewrite_for(&mut copy, &good);
    assert_eq!(copy.len(), bytes.len());
    assert!(requested_part(bytes, 60).is_none_or(|part| ttl_min(&part).is_none_or(|ttl| ttl <= 60)));
    remove_opt(&mut copy);
    add_opt(&mut copy, bytes);
    let _ = bare_query(bytes);
}
