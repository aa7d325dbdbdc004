//! The forwarder of an agent on real sockets: masters that stop and return, and names outside of the cluster.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use gantry_dns::resolver::{self as forwarder, ClusterNames, Listener, ServedCluster};
use gantry_dns::{LastAnswers, Upstream, ZoneTask, packet};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::common::*;
use crate::testing;

pub const WEB: &str = "web.marathon.mesos.";

fn cluster(domain: &str) -> ServedCluster {
    ServedCluster { id: CLUSTER, domain: domain.to_owned() }
}

pub async fn agent(
    masters: Vec<SocketAddr>,
    upstream: Upstream,
) -> (RunningServer, watch::Sender<Vec<SocketAddr>>) {
    agent_for(masters, upstream, None, LastAnswers::default()).await
}

/// Starts a resolver whose clients reach this machine by the address `loopback_as`.
async fn agent_for(
    masters: Vec<SocketAddr>,
    upstream: Upstream,
    loopback_as: Option<IpAddr>,
    last: LastAnswers,
) -> (RunningServer, watch::Sender<Vec<SocketAddr>>) {
    let (at, udp, tcp) = sockets().await;
    let (send, masters) = watch::channel(masters);
    let stop = CancellationToken::new();
    let stopped = stop.clone();
    let listener = Listener { udp, tcp, loopback_as: watch::channel(loopback_as).1 };
    let serve = async move {
        forwarder::serve(vec![listener], masters, last, &cluster("mesos"), upstream, stopped).await
    };
    (RunningServer { at, stop, task: tokio::spawn(serve) }, send)
}

pub async fn code(at: SocketAddr, name: &str) -> ResponseCode {
    ask(at, name, RecordType::A).await.metadata.response_code
}

#[tokio::test]
async fn cluster_names_are_not_cached_while_a_master_answers() {
    let zone = zone([task("web", 1)]);
    let master = server(zone.clone(), Upstream::none()).await;
    let (agent, _masters) = agent(vec![master.at], Upstream::none()).await;
    assert_eq!(first(&ask(agent.at, WEB, RecordType::A).await), "10.0.0.1");
    zone.update(|zone| zone.remove(&task("web", 1).id));
    assert_eq!(code(agent.at, WEB).await, ResponseCode::NXDomain, "old answers are not cached");
    agent.stop().await;
}

#[tokio::test]
async fn the_host_names_of_agents_resolve_also_without_a_master() {
    let zone = zone([]);
    let master = server(zone.clone(), Upstream::none()).await;
    let (agent, _masters) = agent(vec![master.at], Upstream::none()).await;
    assert_eq!(code(agent.at, "m1.").await, ResponseCode::Refused);

    let machines = [("m1", [10, 0, 0, 1].into()), ("M2.novalocal", [10, 0, 0, 2].into())];
    zone.update(|zone| zone.set_machine_names(machines));
    for server in [master.at, agent.at] {
        assert_eq!(first(&ask(server, "M1.", RecordType::A).await), "10.0.0.1");
        let other_family = ask(server, "m1.", RecordType::AAAA).await;
        assert_eq!(
            (other_family.metadata.response_code, other_family.answers.len()),
            (ResponseCode::NoError, 0)
        );
        // On a busy machine the first answer may come too late, and is then kept for the next question.
        let began = Instant::now();
        while code(server, "m2.novalocal.").await != ResponseCode::NoError {
            assert!(began.elapsed() < SOON);
        }
        assert_eq!(first(&ask(server, "m2.novalocal.", RecordType::A).await), "10.0.0.2");
    }

    master.stop().await;
    assert_eq!(first(&ask(agent.at, "m1.", RecordType::A).await), "10.0.0.1");
    assert_eq!(first(&ask(agent.at, "m2.novalocal.", RecordType::A).await), "10.0.0.2");
}

#[tokio::test]
async fn without_a_master_the_last_answer_is_used() {
    let (one, two) = (zone([task("web", 1)]), zone([task("web", 2)]));
    let (first_master, second) =
        (server(one, Upstream::none()).await, server(two.clone(), Upstream::none()).await);
    let (agent, masters) = agent(vec![first_master.at], Upstream::none()).await;
    assert_eq!(first(&ask(agent.at, WEB, RecordType::A).await), "10.0.0.1");

    masters.send(vec![first_master.at, second.at]).unwrap();
    first_master.stop().await;
    assert_eq!(first(&ask(agent.at, WEB, RecordType::A).await), "10.0.0.2", "the next master is asked");
    second.stop().await;
    for _ in 0..3 {
        let stale = ask(agent.at, WEB, RecordType::A).await;
        assert_eq!((first(&stale).as_str(), stale.answers[0].ttl), ("10.0.0.2", 1), "the last known answer");
    }
    let start = Instant::now();
    for _ in 0..50 {
        ask(agent.at, WEB, RecordType::A).await;
    }
    assert!(start.elapsed().as_secs() < 3, "without masters not every question waits");
    assert_eq!(code(agent.at, "other.marathon.mesos.").await, ResponseCode::ServFail);

    let third = server(two, Upstream::none()).await;
    masters.send(vec![third.at]).unwrap();
    tokio::time::sleep(std::time::Duration::from_millis(1100)).await;
    assert_eq!(code(agent.at, "other.marathon.mesos.").await, ResponseCode::NXDomain);
    assert_eq!(ask(agent.at, WEB, RecordType::A).await.answers[0].ttl, 5);
}

#[tokio::test]
async fn the_last_answer_is_for_all_clients_whatever_flags_they_send() {
    let master = server(zone([task("web", 1)]), Upstream::none()).await;
    let (agent, _masters) = agent(vec![master.at], Upstream::none()).await;
    let asked = query(WEB, RecordType::A, None);
    assert_eq!(packet::code(&udp_bytes(agent.at, &asked).await), ResponseCode::NoError);
    master.stop().await;
    for edns in [None, Some(1232)] {
        // Neither, CD, AD, and both.
        for flags in [0, 0x10, 0x20, 0x30] {
            let mut question = query("WEB.marathon.mesos.", RecordType::A, edns);
            question[3] |= flags;
            let bytes = udp_bytes(agent.at, &question).await;
            assert!(packet::is_answer_to(&bytes, &question));
            let last = Message::from_vec(&bytes).unwrap();
            assert_eq!((first(&last).as_str(), last.edns.is_some()), ("10.0.0.1", edns.is_some()));
        }
    }
}

#[tokio::test]
async fn the_next_resolver_has_the_last_answers() {
    let (master, last) = (server(zone([task("web", 1)]), Upstream::none()).await, LastAnswers::default());
    let (before, _masters) = agent_for(vec![master.at], Upstream::none(), None, last.clone()).await;
    assert_eq!(first(&ask(before.at, WEB, RecordType::A).await), "10.0.0.1");
    before.stop().await;
    master.stop().await;
    let (next, _masters) = agent_for(vec![master_that_is_gone().await], Upstream::none(), None, last).await;
    assert_eq!(first(&ask(next.at, WEB, RecordType::A).await), "10.0.0.1");
}

#[tokio::test]
async fn an_agent_finds_names_of_the_cluster_without_its_resolver() {
    let master = server(zone([task("web", 1)]), Upstream::none()).await;
    let masters = watch::channel(vec![master.at]).1;
    let names = ClusterNames { cluster: cluster("mesos"), masters, last_answers: LastAnswers::default() };
    let expected: Option<Vec<IpAddr>> = Some(vec!["10.0.0.1".parse().unwrap()]);
    for host in ["web.marathon.mesos", "WEB.marathon.mesos."] {
        assert_eq!(names.addresses(host).await.unwrap(), expected, "{host}");
    }
    for host in ["example.org", "localhost", "10.0.0.1", "::1", ""] {
        assert_eq!(names.addresses(host).await.unwrap(), None, "{host}");
    }
    let error = names.addresses("other.marathon.mesos").await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
    master.stop().await;
    assert_eq!(names.addresses("web.marathon.mesos").await.unwrap(), expected, "the last answer");
    let error = names.addresses("new.marathon.mesos").await.unwrap_err();
    assert!(error.to_string().contains("no master answers"), "{error}");
}

#[tokio::test]
async fn agents_do_not_all_ask_the_same_master() {
    let one = server(zone([task("web", 1)]), Upstream::none()).await;
    let other = server(zone([task("web", 2)]), Upstream::none()).await;
    let masters = watch::channel(vec![one.at, other.at]).1;
    let names = ClusterNames { cluster: cluster("mesos"), masters, last_answers: LastAnswers::default() };
    let mut found = BTreeSet::new();
    for _ in 0..50 {
        // Each time it chooses a master, as an agent does at its start.
        found.insert(names.addresses("web.marathon.mesos").await.unwrap());
    }
    assert_eq!(found.len(), 2);
}

/// It has lost its disk, and has begun a cluster without apps at its old address.
#[tokio::test]
async fn a_master_of_another_cluster_is_not_believed() {
    let empty = zone([]);
    empty.update(|zone| zone.set_cluster(Uuid::from_u128(8)));
    let other = server(empty, Upstream::none()).await;
    let master = server(zone([task("web", 1)]), Upstream::none()).await;
    // Each resolver begins with a random master.
    for _ in 0..10 {
        let (agent, masters) = agent(vec![other.at, master.at], Upstream::none()).await;
        for edns in [None, Some(4096)] {
            let bytes = udp_bytes(agent.at, &query(WEB, RecordType::A, edns)).await;
            let answer = Message::from_vec(&bytes).unwrap();
            assert_eq!((first(&answer).as_str(), answer.edns.is_some()), ("10.0.0.1", edns.is_some()));
        }
        assert_eq!(first(&ask(agent.at, "1.0.0.10.in-addr.arpa.", RecordType::PTR).await), WEB);
        masters.send(vec![other.at]).unwrap();
        assert_eq!(first(&ask(agent.at, WEB, RecordType::A).await), "10.0.0.1", "the last answer");
        assert_eq!(code(agent.at, "db.marathon.mesos.").await, ResponseCode::ServFail);
    }
}

/// Returns an address at which no server answers.
async fn master_that_is_gone() -> SocketAddr {
    sockets().await.0
}

#[tokio::test]
async fn a_silent_master_costs_half_a_second_once() {
    let silent = resolver(|_| None).await;
    let master = server(zone([task("web", 1)]), Upstream::none()).await;
    let (agent, _masters) = agent(vec![silent.at, master.at], Upstream::none()).await;
    assert_eq!(first(&ask(agent.at, WEB, RecordType::A).await), "10.0.0.1");
    let before = silent.asked();
    for _ in 0..20 {
        assert_eq!(first(&ask(agent.at, WEB, RecordType::A).await), "10.0.0.1");
    }
    assert_eq!(silent.asked(), before, "the master that answered is asked first from then on");
}

#[tokio::test]
async fn external_names_are_cached_for_their_ttl() {
    let public_resolver = resolver(|query| Some(reply(query, 2, 1))).await;
    let (agent, _masters) = agent(vec![], Upstream::fixed([public_resolver.at])).await;
    for _ in 0..10 {
        assert_eq!(ask(agent.at, "Example.org.", RecordType::A).await.answers.len(), 2);
        assert_eq!(ask(agent.at, "exAMPLE.org.", RecordType::A).await.answers.len(), 2);
    }
    assert!(public_resolver.asked() <= 2, "asked {} times", public_resolver.asked());
    tokio::time::sleep(std::time::Duration::from_millis(1100)).await;
    let before = public_resolver.asked();
    ask(agent.at, "example.org.", RecordType::A).await;
    assert_eq!(public_resolver.asked(), before + 1);
}

/// RFC 9520 wants errors to be cached for at least a second. It is not more, because a resolver that answers may know
/// the name soon.
#[tokio::test]
async fn errors_of_resolvers_are_cached_for_a_second() {
    let public_resolver = resolver(|query| Some(packet::error(query, ResponseCode::ServFail))).await;
    let (agent, _masters) = agent(vec![], Upstream::fixed([public_resolver.at])).await;
    for _ in 0..20 {
        assert_eq!(code(agent.at, "example.org.").await, ResponseCode::ServFail);
    }
    assert!(public_resolver.asked() <= 2, "asked {} times", public_resolver.asked());
    tokio::time::sleep(std::time::Duration::from_millis(1100)).await;
    let before = public_resolver.asked();
    assert_eq!(code(agent.at, "example.org.").await, ResponseCode::ServFail);
    assert_eq!(public_resolver.asked(), before + 1);
}

#[tokio::test]
async fn large_answers_come_by_tcp_and_are_never_given_to_udp_whole() {
    let master = server(zone((1..=80).map(|n| task("web", n))), Upstream::none()).await;
    let (agent, _masters) = agent(vec![master.at], Upstream::none()).await;
    let packet = query("_web._tcp.marathon.mesos.", RecordType::SRV, None);
    let short = Message::from_vec(&udp_bytes(agent.at, &packet).await).unwrap();
    assert!(short.metadata.truncation && !short.answers.is_empty());
    let mut stream = TcpStream::connect(agent.at).await.unwrap();
    write(&mut stream, &packet).await;
    assert_eq!(read(&mut stream).await.answers.len(), 80);

    let middling = query(WEB, RecordType::A, None);
    write(&mut stream, &middling).await;
    assert_eq!(read(&mut stream).await.answers.len(), 80);
    master.stop().await;
    write(&mut stream, &middling).await;
    assert_eq!(read(&mut stream).await.answers.len(), 80, "from the cache");
    let bytes = udp_bytes(agent.at, &middling).await;
    assert!(bytes.len() <= 512 && packet::is_truncated(&bytes));
}

#[tokio::test]
async fn containers_get_an_address_of_the_machine_in_place_of_loopback() {
    let on = |number, agent_ip: [u8; 4]| ZoneTask { agent_ip: agent_ip.into(), ..task("web", number) };
    let zone = zone([on(1, [127, 0, 0, 1]), on(2, [127, 0, 0, 2]), on(3, [10, 0, 0, 3])]);
    let master = server(zone, Upstream::none()).await;
    let outside = resolver(|query| Some(testing::reply(query, [[127, 0, 0, 1]], 5))).await;
    let bridge = IpAddr::from([172, 17, 0, 1]);
    let upstream = Upstream::fixed([outside.at]);
    let (agent, masters) = agent_for(vec![master.at], upstream, Some(bridge), LastAnswers::default()).await;
    let addresses = async |name: &str, kind| {
        let message = ask(agent.at, name, kind).await;
        let records = [message.answers, message.additionals].concat();
        let mut found: Vec<_> = records.iter().filter_map(|record| record.data.ip_addr()).collect();
        found.sort();
        found
    };
    let reached = [IpAddr::from([10, 0, 0, 3]), bridge];
    assert_eq!(addresses(WEB, RecordType::A).await, reached, "each address once");
    let of_services = addresses("_web._tcp.marathon.mesos.", RecordType::SRV).await;
    assert_eq!(of_services, [reached[0], bridge, bridge], "each of the three names has an address");
    let local = IpAddr::from([127, 0, 0, 1]);
    assert_eq!(addresses("dev.example.org.", RecordType::A).await, [local], "not a name of the cluster");
    masters.send(vec![]).unwrap();
    assert_eq!(addresses(WEB, RecordType::A).await, reached, "also the last known answer");
    agent.stop().await;
}

#[tokio::test]
async fn a_resolver_names_its_cluster() {
    let (agent, _masters) = agent(vec![], Upstream::none()).await;
    assert_eq!(forwarder::cluster_at(agent.at, "mesos").await.unwrap(), Some(CLUSTER));
    assert_eq!(forwarder::cluster_at(agent.at, "other").await.unwrap(), None);
    let dnsmasq = resolver(|query| Some(packet::error(query, ResponseCode::NXDomain))).await;
    assert_eq!(forwarder::cluster_at(dnsmasq.at, "mesos").await.unwrap(), None);
    let hung = resolver(|_| None).await;
    assert!(forwarder::cluster_at(hung.at, "mesos").await.is_err());
}

#[tokio::test]
async fn an_invalid_domain_is_refused() {
    let (_, masters) = watch::channel(vec![]);
    let long = "x".repeat(64);
    let (long, stop) = (cluster(&long), CancellationToken::new());
    let last = LastAnswers::default();
    let error = forwarder::serve(vec![], masters, last, &long, Upstream::none(), stop).await;
    assert_eq!(error.unwrap_err().kind(), std::io::ErrorKind::InvalidInput);
}
