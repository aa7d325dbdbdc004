//! Fuzz targets for DNS messages: queries as masters and the agents' resolver read them, and responses of
//! other servers.

use std::sync::LazyLock;

use base::ids::AgentId;
use dns::answer;
use dns::packet::{self, DnsTransport};
use dns::{EndpointReadiness, SrvProtocol, Zone, ZonePort, ZoneSettings, ZoneTask};
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, CNAME};
use hickory_proto::rr::{Name, RData, Record, RecordType};

static ZONE: LazyLock<Zone> = LazyLock::new(|| {
    let mut zone = Zone::new(ZoneSettings::default());
    for n in 1..=30 {
        let app = ["web", "api_prod_shop"][n % 2];
        let port = |number, protocol, name: &str| ZonePort { number, protocol, name: Some(name.to_owned()) };
        zone.put(ZoneTask {
            id: format!("{app}.instance-11111111-2222-3333-4444-5555555555{n:02}._app.1")
                .parse()
                .expect("an id"),
            readiness: [
                EndpointReadiness::Ready,
                EndpointReadiness::NotReady,
                EndpointReadiness::Terminating,
            ][n % 3],
            agent: AgentId::new(format!("c-S{n}")),
            agent_ip: [10, 0, 0, n as u8].into(),
            addresses: vec![[172, 17, 0, n as u8].into(), std::net::Ipv6Addr::LOCALHOST.into()],
            ports: vec![port(31_000, SrvProtocol::Tcp, "http"), port(31_001, SrvProtocol::Udp, "x y")],
            host_ports: vec![31_000, 31_001],
        });
    }
    let masters = vec!["10.0.0.1:8080".parse().expect("an address")];
    zone.set_masters(masters.first().copied(), masters);
    zone
});

/// Reads a query, which is answered from the zone, forwarded or refused. Every response can be parsed, has
/// the id of the query, and is not longer than the client accepts.
pub(crate) fn query(input: &[u8]) {
    let refused = packet::error(input, ResponseCode::ServFail);
    assert!(packet::is_reply(&refused) && refused.len() <= input.len().max(12) + 11);
    let Ok(query) = packet::read(input) else { return };
    for via in [DnsTransport::Udp, DnsTransport::Tcp] {
        let found = if ZONE.contains(&query.name) {
            Some(ZONE.lookup_within(&query.name, query.kind, 7, query.limit(via)))
        } else {
            ZONE.lookup_address(&query.name)
        };
        if let Some(found) = found {
            let reply = answer::encode(&query, &found, via);
            assert!(reply.len() <= query.limit(via));
            let read = Message::from_vec(&reply).expect("our response can be parsed");
            assert_eq!((read.metadata.id, read.queries[0].name()), (query.id, &query.name));
        }
    }
    let forwarded = packet::forwarded_query(input, 9).expect("a query that was read can be forwarded");
    let again = packet::read(&forwarded).expect("a forwarded query can be read");
    assert_eq!((&again.name, again.kind), (&query.name, query.kind));
    assert_eq!(packet::cache_key(input), packet::cache_key(&forwarded), "the cache key does not change");
    assert_eq!(packet::forwarded_query(&forwarded, 9), Some(forwarded));
}

/// Handles a response of another server as the cache does: it changes the TTLs and rewrites the response for
/// a client.
pub(crate) fn reply(input: &[u8]) {
    let query = question("web.example.org.", RecordType::A, Some(600));
    let _ = (packet::is_answer_to(input, &query), packet::code(input), packet::is_truncated(input));
    let mut copy = input.to_vec();
    packet::map_ttls(&mut copy, |ttl| ttl / 2);
    if let Some(ttl) = packet::ttl_min(input) {
        assert_eq!(packet::ttl_min(&copy), Some(ttl / 2));
        assert!(packet::cache_seconds(input).is_none_or(|seconds| seconds <= ttl));
    }
    packet::rewrite_for(&mut copy, &query);
    assert_eq!(copy.len(), input.len());
    assert!(packet::fit_or_truncate(copy, &query, DnsTransport::Udp).len() <= 600);
}

fn question(name: &str, kind: RecordType, edns: Option<u16>) -> Vec<u8> {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).expect("a name"), kind));
    message.edns = edns.map(|size| {
        let mut edns = Edns::new();
        edns.set_max_payload(size);
        edns
    });
    message.to_vec().expect("a message")
}

pub(crate) fn queries() -> Vec<Vec<u8>> {
    let names = [
        "web.marathon.mesos.",
        "_http._web._tcp.marathon.mesos.",
        "_web._udp.marathon.slave.mesos.",
        "leader.mesos.",
        "api-prod-shop.marathon.containerip.dcos.thisdcos.directory.",
        "shop.prod.api.app.mesos.",
        "7.0.0.10.in-addr.arpa.",
        "master0.mesos.",
        "mesos.",
        "example.org.",
        ".",
    ];
    let kinds =
        [RecordType::A, RecordType::SRV, RecordType::AAAA, RecordType::ANY, RecordType::SOA, RecordType::NS];
    let all = names.iter().flat_map(|name| kinds.map(|kind| (*name, kind)));
    all.zip([None, Some(512), Some(4096)].into_iter().cycle())
        .map(|((name, kind), edns)| question(name, kind, edns))
        .collect()
}

pub(crate) fn replies() -> Vec<Vec<u8>> {
    let query = question("web.example.org.", RecordType::A, Some(600));
    let mut message = Message::from_vec(&query).expect("a message");
    message.metadata.message_type = MessageType::Response;
    let owner = message.queries[0].name().clone();
    let target = Name::from_ascii("a.example.org.").expect("a name");
    let empty = message.to_vec().expect("a message");
    message.add_answer(Record::from_rdata(owner, 60, RData::CNAME(CNAME(target.clone()))));
    for n in 0..40 {
        message.add_answer(Record::from_rdata(target.clone(), n, RData::A(A([10, 0, 0, 1].into()))));
    }
    vec![empty, message.to_vec().expect("a message"), packet::truncated(&query)]
}
