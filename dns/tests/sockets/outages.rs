//! Masters without a leader, and resolvers that are slow or do not answer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use gantry_dns::limits::{DNS_FORWARDS_MAX, DNS_WAITING_MAX};
use gantry_dns::server::{MasterNames, ZoneFreshness};
use gantry_dns::{Upstream, packet};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::common::*;
use crate::resolver::{WEB, agent, code};
use crate::testing;

const LEADER: &str = "leader.mesos.";

#[tokio::test]
async fn a_master_without_a_leader_says_so_after_five_seconds() {
    for (seconds, serve_stale, expected) in [
        (1, false, ResponseCode::NoError),
        (60, false, ResponseCode::ServFail),
        (60, true, ResponseCode::NoError),
    ] {
        let freshness = watch::channel(ZoneFreshness::Unconfirmed(ago(seconds))).1;
        let outside = resolver(|query| Some(reply(query, 1, 60))).await;
        let names = names(zone([task("web", 1)]), Upstream::fixed([outside.at]));
        let master = serve(MasterNames { freshness, serve_stale, ..names }).await;
        // The second answer of a socket may be one that it has kept.
        for _ in 0..2 {
            assert_eq!(code(master.at, WEB).await, expected, "{seconds} s");
        }
        assert_eq!(
            code(master.at, "example.org.").await,
            ResponseCode::NoError,
            "other names do not depend on it"
        );
        master.stop().await;
    }
}

#[tokio::test]
async fn a_master_that_starts_without_a_leader_answers_outside_names_and_old_ones_on_demand() {
    for (has_names, serve_stale, expected) in [
        (true, false, ResponseCode::ServFail),
        (true, true, ResponseCode::NoError),
        (false, true, ResponseCode::ServFail),
    ] {
        let freshness = watch::channel(ZoneFreshness::Starting { since: ago(60), has_names }).1;
        let outside = resolver(|query| Some(reply(query, 1, 60))).await;
        let names = names(zone([task("web", 1)]), Upstream::fixed([outside.at]));
        let master = serve(MasterNames { freshness, serve_stale, ..names }).await;
        assert_eq!(code(master.at, "example.org.").await, ResponseCode::NoError);
        assert_eq!(code(master.at, WEB).await, expected, "{has_names} {serve_stale}");
        // The resolver of an agent asks for old answers, since there is no other master.
        let (agent, _masters) = agent(vec![master.at], Upstream::none()).await;
        let old = if has_names { ResponseCode::NoError } else { ResponseCode::ServFail };
        assert_eq!(code(agent.at, WEB).await, old);
        master.stop().await;
    }
}

#[tokio::test]
async fn clients_wait_for_a_master_that_has_just_started() {
    let (sender, freshness) = watch::channel(ZoneFreshness::Starting { since: ago(0), has_names: true });
    let zone = zone([task("web", 1)]);
    let master = serve(MasterNames { freshness, ..names(zone.clone(), Upstream::none()) }).await;
    let mut of_resolver = query(WEB, RecordType::A, None);
    packet::set_recursion_desired(&mut of_resolver, false);
    let refused = udp_bytes(master.at, &of_resolver).await;
    assert_eq!(packet::code(&refused), ResponseCode::ServFail, "resolvers of agents ask another master");
    assert_eq!(code(master.at, LEADER).await, ResponseCode::ServFail, "at once, since it knows no leader");
    let at = master.at;
    let waiting = tokio::spawn(async move { first(&ask(at, WEB, RecordType::A).await) });
    sleep(Duration::from_millis(100)).await;
    assert!(!waiting.is_finished());
    zone.update(|zone| {
        zone.remove(&task("web", 1).id);
        zone.put(task("web", 2));
    });
    sender.send(ZoneFreshness::Current).unwrap();
    assert_eq!(waiting.await.unwrap(), "10.0.0.2", "the answer is not the old one");
}

#[tokio::test]
async fn tasks_get_old_answers_only_when_no_master_has_a_leader() {
    let (leaderless, freshness) = watch::channel(ZoneFreshness::Unconfirmed(ago(60)));
    let names = names(zone([task("web", 1), task("db", 1)]), Upstream::none());
    let old = serve(MasterNames { freshness, ..names }).await;
    let oldest = leaderless_server(zone([task("web", 9)]), 600).await;
    let current = server(zone([task("web", 2)]), Upstream::none()).await;
    let (agent, masters) = agent(vec![oldest.at, old.at, current.at], Upstream::none()).await;
    assert_eq!(first(&ask(agent.at, WEB, RecordType::A).await), "10.0.0.2");
    current.stop().await;
    assert_eq!(first(&ask(agent.at, WEB, RecordType::A).await), "10.0.0.2", "the last answer is the newest");
    let new_name = ask(agent.at, "db.marathon.mesos.", RecordType::A).await;
    assert_eq!((first(&new_name).as_str(), new_name.answers[0].ttl), ("10.0.0.1", 1));
    leaderless.send(ZoneFreshness::Unconfirmed(ago(5))).unwrap();
    assert_eq!(first(&ask(agent.at, WEB, RecordType::A).await), "10.0.0.1", "a master's data is as new");

    let next = server(zone([task("web", 3)]), Upstream::none()).await;
    masters.send(vec![old.at, next.at]).unwrap();
    let start = Instant::now();
    while first(&ask(agent.at, WEB, RecordType::A).await) != "10.0.0.3" {
        assert!(start.elapsed() < SOON, "the new leader is not found");
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_master_without_a_leader_names_none_and_tasks_get_the_last_one() {
    let freshness = watch::channel(ZoneFreshness::Unconfirmed(ago(60))).1;
    let names = names(zone([task("web", 1)]), Upstream::none());
    let cut_off = serve(MasterNames { freshness, serve_stale: true, ..names }).await;
    assert_eq!(code(cut_off.at, WEB).await, ResponseCode::NoError);
    // The second answer of a socket is one that it has kept.
    for _ in 0..2 {
        assert_eq!(code(cut_off.at, LEADER).await, ResponseCode::ServFail);
    }
    let mut stream = TcpStream::connect(cut_off.at).await.unwrap();
    write(&mut stream, &query(LEADER, RecordType::A, None)).await;
    assert_eq!(read(&mut stream).await.metadata.response_code, ResponseCode::ServFail);

    let connected = zone([]);
    connected.update(|zone| zone.set_masters(Some(([10, 0, 0, 9], 8080).into()), vec![]));
    let connected = server(connected, Upstream::none()).await;
    let (agent, _masters) = agent(vec![cut_off.at, connected.at], Upstream::none()).await;
    assert_eq!(first(&ask(agent.at, LEADER, RecordType::A).await), "10.0.0.9", "the next master is asked");
    connected.stop().await;
    for _ in 0..3 {
        assert_eq!(first(&ask(agent.at, LEADER, RecordType::A).await), "10.0.0.9", "the last answer");
    }
}

#[tokio::test]
async fn the_name_of_an_address_is_asked_of_a_master_with_a_leader() {
    let old = leaderless_server(zone([]), 60).await;
    let current = server(zone([task("web", 1)]), Upstream::none()).await;
    let (agent, _masters) = agent(vec![old.at, current.at], Upstream::none()).await;
    assert_eq!(first(&ask(agent.at, "1.0.0.10.in-addr.arpa.", RecordType::PTR).await), WEB);
}

#[tokio::test]
async fn the_last_answers_come_before_those_of_a_master_that_was_away() {
    let current = server(zone([task("web", 2)]), Upstream::none()).await;
    let (agent, masters) = agent(vec![current.at], Upstream::none()).await;
    assert_eq!(first(&ask(agent.at, WEB, RecordType::A).await), "10.0.0.2");
    current.stop().await;
    let freshness = watch::channel(ZoneFreshness::Starting { since: ago(60), has_names: true }).1;
    let names = names(zone([task("web", 1), task("db", 1)]), Upstream::none());
    let away = serve(MasterNames { freshness, ..names }).await;
    masters.send(vec![away.at]).unwrap();
    for (name, address) in [(WEB, "10.0.0.2"), ("db.marathon.mesos.", "10.0.0.1"), (WEB, "10.0.0.2")] {
        assert_eq!(first(&ask(agent.at, name, RecordType::A).await), address, "{name}");
    }
}

#[tokio::test]
async fn the_last_answer_has_all_tasks_of_a_large_app() {
    const SERVICE: &str = "_web._tcp.marathon.mesos.";
    let upstream = Upstream::none();
    let metrics = upstream.metrics().clone();
    let master = server(zone((0..100).map(|number| task("web", number))), upstream).await;
    let (agent, _masters) = agent(vec![master.at], Upstream::none()).await;
    let ask_over_udp = async || {
        let answer = ask(agent.at, SERVICE, RecordType::SRV).await;
        assert!(answer.metadata.truncation && answer.answers.len() > 10, "{}", answer.answers.len());
    };
    // Clients ask over UDP only. The agent fetches the rest, and no more once it has it.
    let over_tcp = || metrics.queries().iter().find(|(via, _)| *via == "tcp").map_or(0, |(_, count)| *count);
    let (start, mut unchanged) = (Instant::now(), 0);
    while unchanged < 3 {
        assert!(start.elapsed() < SOON, "{} answers were fetched", over_tcp());
        let before = over_tcp();
        ask_over_udp().await;
        sleep(Duration::from_millis(100)).await;
        unchanged = if before > 0 && over_tcp() == before { unchanged + 1 } else { 0 };
    }
    master.stop().await;
    ask_over_udp().await;
    let mut stream = TcpStream::connect(agent.at).await.unwrap();
    write(&mut stream, &query(SERVICE, RecordType::SRV, Some(4096))).await;
    assert_eq!(read(&mut stream).await.answers.len(), 100);
}

#[tokio::test]
async fn questions_that_masters_refuse_cause_no_old_answers() {
    let zone = zone([task("web", 1)]);
    let master = server(zone.clone(), Upstream::none()).await;
    let (agent, _masters) = agent(vec![master.at], Upstream::none()).await;
    assert_eq!(first(&ask(agent.at, WEB, RecordType::A).await), "10.0.0.1");
    let mut any_class = query(WEB, RecordType::A, None);
    let class = any_class.len() - 1;
    any_class[class] = 255;
    for (question, expected) in
        [(query("mesos.", RecordType::AXFR, None), ResponseCode::Refused), (any_class, ResponseCode::NoError)]
    {
        let answer = udp_bytes(agent.at, &question).await;
        assert_eq!(packet::code(&answer), expected);
        assert!(packet::is_answer_to(&answer, &question));
    }
    zone.update(|zone| zone.remove(&task("web", 1).id));
    assert_eq!(code(agent.at, WEB).await, ResponseCode::NXDomain);
}

#[tokio::test]
async fn equal_questions_about_the_cluster_are_asked_once() {
    let lost = AtomicBool::new(true);
    // The first datagram is lost, so all other clients ask while the question is in flight.
    let master =
        resolver(move |query| (!lost.swap(false, Ordering::SeqCst)).then(|| reply(query, 1, 5))).await;
    let (agent, _masters) = agent(vec![master.at], Upstream::none()).await;
    let answers = join_all((0..50).map(|_| ask(agent.at, WEB, RecordType::A))).await;
    assert!(answers.iter().all(|answer| answer.answers.len() == 1));
    // On a busy machine some clients may ask later than others.
    assert!(master.asked() < 25, "{}", master.asked());
}

#[tokio::test]
async fn names_of_the_cluster_are_answered_while_other_questions_wait() {
    let dead = resolver(|_| None).await;
    let master = server(zone([task("web", 1)]), Upstream::none()).await;
    let (agent, _masters) = agent(vec![master.at], Upstream::fixed([dead.at])).await;
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for n in 0..2 * DNS_WAITING_MAX {
        let question = query(&format!("{n}.example.org."), RecordType::A, None);
        client.send_to(&question, agent.at).await.unwrap();
        if n % 64 == 0 {
            assert_eq!(first(&ask(agent.at, WEB, RecordType::A).await), "10.0.0.1", "after {n} questions");
            let pointer = ask(agent.at, "1.0.0.10.in-addr.arpa.", RecordType::PTR).await;
            assert_eq!(first(&pointer), WEB, "the name of an address, after {n} questions");
        }
    }
}

#[tokio::test]
async fn expired_answers_are_used_while_no_resolver_answers() {
    let is_up = Arc::new(AtomicBool::new(true));
    let up = is_up.clone();
    let outside = resolver(move |query| up.load(Ordering::SeqCst).then(|| reply(query, 2, 1))).await;
    let (agent, _masters) = agent(vec![], Upstream::fixed([outside.at])).await;
    let question = async || ask(agent.at, "example.org.", RecordType::A).await;
    assert_eq!(question().await.answers[0].ttl, 1);
    is_up.store(false, Ordering::SeqCst);
    sleep(Duration::from_millis(1100)).await;
    let late = question().await;
    assert_eq!((late.answers.len(), late.answers[0].ttl), (2, 30));
    // Once the resolver is known to be silent, clients do not wait for it.
    let start = Instant::now();
    for _ in 0..20 {
        assert_eq!(question().await.answers.len(), 2);
    }
    assert!(start.elapsed() < SOON, "every question waits");
}

#[tokio::test]
async fn a_client_without_a_place_for_its_question_gets_the_expired_answer() {
    let is_up = Arc::new(AtomicBool::new(true));
    let up = is_up.clone();
    let outside = resolver(move |query| up.load(Ordering::SeqCst).then(|| reply(query, 2, 1))).await;
    let master = server(zone([task("web", 1)]), Upstream::none()).await;
    let (agent, _masters) = agent(vec![master.at], Upstream::fixed([outside.at])).await;
    assert_eq!(code(agent.at, "example.org.").await, ResponseCode::NoError);
    is_up.store(false, Ordering::SeqCst);
    sleep(Duration::from_millis(1100)).await;
    // All clients of this test have one address, as the processes of a machine have.
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for n in 0..2 * DNS_FORWARDS_MAX {
        let question = query(&format!("{n}.example.org."), RecordType::A, None);
        client.send_to(&question, agent.at).await.unwrap();
        if n % 64 == 63 {
            // The answer shows that the questions before it were read.
            assert_eq!(first(&ask(agent.at, WEB, RecordType::A).await), "10.0.0.1");
        }
    }
    let late = ask(agent.at, "example.org.", RecordType::A).await;
    assert_eq!((late.answers.len(), late.metadata.response_code), (2, ResponseCode::NoError));
}

#[tokio::test]
async fn negative_answers_are_cached_as_their_soa_record_says() {
    let nothing = |query: &[u8]| Some(testing::negative_reply(query, ResponseCode::NXDomain, 3600, 1));
    let outside = resolver(nothing).await;
    let (agent, _masters) = agent(vec![], Upstream::fixed([outside.at])).await;
    for _ in 0..10 {
        assert_eq!(code(agent.at, "example.org.").await, ResponseCode::NXDomain);
    }
    assert!(outside.asked() <= 2, "asked {} times", outside.asked());
    sleep(Duration::from_millis(1100)).await;
    let before = outside.asked();
    code(agent.at, "example.org.").await;
    assert_eq!(outside.asked(), before + 1);
}

#[tokio::test]
async fn a_silent_resolver_is_asked_after_the_others() {
    let (silent, good) = (resolver(|_| None).await, resolver(|query| Some(reply(query, 1, 60))).await);
    let (agent, _masters) = agent(vec![], Upstream::fixed([silent.at, good.at])).await;
    assert_eq!(code(agent.at, "0.example.org.").await, ResponseCode::NoError);
    let before = silent.asked();
    for n in 1..20 {
        assert_eq!(code(agent.at, &format!("{n}.example.org.")).await, ResponseCode::NoError);
    }
    // One more datagram may come, which tests for a forwarding loop.
    assert!(silent.asked() <= before + 1, "{}", silent.asked());
}

/// The next one may be a public resolver, which says that internal names do not exist.
#[tokio::test]
async fn a_resolver_that_does_not_answer_one_name_is_still_asked_first() {
    let knows_others = |query: &[u8]| {
        let name = Message::from_vec(query).unwrap().queries[0].name().to_string();
        (!name.ends_with("dead.example.org.")).then(|| reply(query, 1, 60))
    };
    let (one, other) = (resolver(knows_others).await, resolver(|query| Some(reply(query, 2, 60))).await);
    let (agent, _masters) = agent(vec![], Upstream::fixed([one.at, other.at])).await;
    assert_eq!(ask(agent.at, "dead.example.org.", RecordType::A).await.answers.len(), 2);
    assert_eq!(ask(agent.at, "internal.example.org.", RecordType::A).await.answers.len(), 1);
}

#[tokio::test]
async fn a_resolver_that_takes_no_connections_is_still_asked_first() {
    let only_datagrams = |query: &[u8]| match packet::first_label(query) {
        Some(b"large") => Some(packet::truncated(query)),
        _ => Some(reply(query, 1, 60)),
    };
    let (one, other) = (resolver(only_datagrams).await, resolver(|query| Some(reply(query, 2, 60))).await);
    let (agent, _masters) = agent(vec![], Upstream::fixed([one.at, other.at])).await;
    let mut stream = TcpStream::connect(agent.at).await.unwrap();
    write(&mut stream, &query("large.example.org.", RecordType::A, None)).await;
    assert_eq!(read(&mut stream).await.answers.len(), 2, "the answer of the other one");
    assert_eq!(ask(agent.at, "small.example.org.", RecordType::A).await.answers.len(), 1);
}

#[tokio::test]
async fn addresses_of_the_cluster_are_asked_of_masters_and_others_of_resolvers() {
    let asked = Arc::new(AtomicUsize::new(0));
    let count = asked.clone();
    let outside = resolver(move |query| {
        count.fetch_add(1, Ordering::SeqCst);
        Some(reply(query, 1, 60))
    })
    .await;
    let master = server(zone([task("web", 1)]), Upstream::fixed([outside.at])).await;
    let (agent, _masters) = agent(vec![master.at], Upstream::fixed([outside.at])).await;
    let pointer = async |ip: [u8; 4]| -> Message {
        let name = Name::from(std::net::IpAddr::from(ip)).to_string();
        ask(agent.at, &name, RecordType::PTR).await
    };
    assert_eq!(first(&pointer([10, 0, 0, 1]).await), "web.marathon.mesos.");
    assert_eq!(asked.load(Ordering::SeqCst), 0);
    assert_eq!(first(&pointer([10, 0, 0, 2]).await), "192.0.2.0", "the answer of the resolver");
    // The master does not forward the question as well.
    assert_eq!(asked.load(Ordering::SeqCst), 1);
}
