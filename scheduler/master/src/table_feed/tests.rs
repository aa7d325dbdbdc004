//! What a session is sent, and which backends are in use. The simulator checks the contents of the tables.

use std::net::SocketAddr;

use feed::{Replica, RouteRow};
use routes::{HttpRoute, WeightedBackend};
use state::testing::cluster::{TestState, info};

use super::*;

fn address(port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], port))
}

fn table(ports: impl IntoIterator<Item = u16>) -> RoutingTable {
    let backends = ports.into_iter().map(|port| WeightedBackend { address: address(port), weight: 1 });
    let route = HttpRoute { backends: backends.collect(), ..HttpRoute::default() };
    RoutingTable { routes: vec![route], ..RoutingTable::default() }
}

fn replace(versions: &mut RouteVersions, table: RoutingTable, index: u64) {
    versions.publisher.set("/web", table);
    versions.publish(index);
}

#[test]
fn a_large_table_arrives_whole_before_the_next_and_an_equal_one_is_not_sent() {
    // Addresses that compress badly.
    let mut large = table(1..60_000);
    for (n, backend) in large.routes[0].backends.iter_mut().enumerate() {
        let noise = (n as u32).wrapping_mul(2_654_435_761);
        backend.address =
            SocketAddr::from((((n as u32) << 16 | noise >> 16).to_be_bytes(), (noise >> 5) as u16));
    }
    let mut versions = RouteVersions::default();
    replace(&mut versions, large.clone(), 10);
    let mut sent = versions.publisher.update(&Delivery::default()).unwrap();
    let mut parts = vec![sent.next_part().unwrap()];
    replace(&mut versions, table([1]), 20);
    assert!(versions.publisher.update(&sent).is_none());
    parts.extend(std::iter::from_fn(|| sent.next_part()));
    assert!(parts.len() > 1 && parts.iter().position(|part| part.is_last) == Some(parts.len() - 1));
    let mut replica = Replica::<RouteRow>::default();
    let received = parts.iter().find_map(|part| replica.receive(part).unwrap());
    assert!(received.unwrap().whole() == large);

    let mut sent = versions.publisher.update(&sent).unwrap();
    assert!(std::iter::from_fn(|| sent.next_part()).all(|part| part.version == 2));
    replace(&mut versions, table([1]), 30);
    assert!(versions.publisher.update(&sent).is_none());
}

#[test]
fn only_a_new_agent_and_one_that_is_far_behind_get_a_snapshot() {
    let mut versions = RouteVersions::default();
    let mut replica = Replica::<RouteRow>::default();
    let mut sent = Delivery::default();
    for (changes, is_snapshot) in [(1, true), (10, false), (100, true), (1, false)] {
        (1..=changes).for_each(|port| replace(&mut versions, table([port]), 1));
        sent = versions.publisher.update(&sent).unwrap();
        let part = sent.next_part().unwrap();
        assert_eq!(replica.receive(&part).unwrap().unwrap().whole(), table([changes]));
        assert_eq!(Replica::<RouteRow>::default().receive(&part).is_ok(), is_snapshot);
    }
}

#[test]
fn a_removed_backend_is_in_use_until_every_ingress_has_the_table_and_no_traffic_for_it() {
    let mut versions = RouteVersions::default();
    replace(&mut versions, table([1, 2]), 10);
    replace(&mut versions, table([1]), 20);
    replace(&mut versions, table([1]), 30);
    let mut draining = |version, ports: &[u16]| {
        let draining = ports.iter().copied().map(address).collect();
        let slow = IngressReport { version, draining, ..IngressReport::default() };
        let fast = IngressReport { version: 2, ..IngressReport::default() };
        let mut used = BTreeSet::new();
        (versions.confirm(&[&slow, &fast], false, &mut used), Vec::from_iter(used))
    };
    assert_eq!(draining(1, &[]), (Some(10), vec![address(2)]));
    assert_eq!(draining(2, &[2]), (Some(30), vec![address(2)]));
    assert_eq!(draining(2, &[]), (Some(30), Vec::new()));
}

#[test]
fn an_ingress_that_has_not_reported_uses_removed_backends_until_its_machine_is_given_up() {
    let (mut test, mut info) = (TestState::new(0), info(1_000));
    info.outside.ingress = Some(address(80));
    test.run(Command::RegisterAgent { id: None, info });
    let mut feed = TableFeed::default();
    replace(&mut feed.routes, table([1, 2]), 10);
    replace(&mut feed.routes, table([1]), 20);
    let mut used = |state: &State| {
        let round = feed.round(&FeedInput {
            state: Arc::new(state.clone()),
            subscribers: &[],
            scope: RoutingScope::Declared,
            is_network_on_demand: false,
            certify: &|_| (),
            has_key: true,
        });
        Vec::from_iter(round.backends.listed.union(&round.backends.draining).map(SocketAddr::port))
    };
    assert_eq!(used(&test.state), [1, 2]);
    test.run(Command::WithdrawNames { agents: vec![test.agent(0)], withdrawn: true });
    assert!(used(&test.state).is_empty());
}
