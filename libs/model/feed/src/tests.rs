//! Splitting and joining tables, and their updates.

use std::net::Ipv4Addr;

use routes::RoutingTable;
use serde_json::{Map, json};
use spec::wire::RoutesPart;
use spec::wire::network::NetworkTable;

use super::*;

/// Returns a table with every kind of row, and one app with these containers.
fn network(containers: std::ops::Range<u32>) -> Option<NetworkTable> {
    let backends: Vec<_> =
        containers.map(|number| Ipv4Addr::from(0x0ad0_0002 + number).to_string()).collect();
    let containers: Map<_, _> =
        backends.iter().map(|address| (address.clone(), json!({"group": "/a"}))).collect();
    let table = json!({"cluster": uuid::Uuid::nil(), "settings": {"pool": "10.208.0.0/12", "port": 1}, "has_domains": true,
        "machines": [{"key": vec![1; 32], "endpoint": "10.0.0.1:1", "subnet": "10.208.0.0/23"}], "containers": containers,
        "away": ["10.208.2.0/23"], "lost": ["10.0.0.2/32"], "awaited": ["10.0.0.2:80"], "deposed": ["10.208.0.2:0"],
        "direct_ports": [{"port": 80, "is_udp": true, "backends": ["10.208.0.2:1"]}],
        "apps": [{"address": "10.223.0.3", "group": "/a", "names": ["db"], "backends": backends},
            {"address": "10.223.0.1", "group": "/a", "names": ["db"], "backends": []}],
        "services": [{"address": "10.223.0.2", "name": "db", "tcp": {"80": ["10.0.0.1:1"]}, "udp": {"53": ["10.0.0.1:2"]}}]});
    serde_json::from_value(table).unwrap()
}

fn receive(
    replica: &mut Replica<NetworkRow>,
    version: u64,
    bytes: &[u8],
) -> std::io::Result<Option<NetworkTable>> {
    let (head, tail) = bytes.split_at(bytes.len() / 2);
    assert!(replica.receive(&RoutesPart { version, json: head.to_vec(), is_last: false })?.is_none());
    Ok(replica.receive(&RoutesPart { version, json: tail.to_vec(), is_last: true })?.unwrap().whole())
}

#[test]
fn a_table_of_routes_is_whole_after_it_was_split_into_rows() {
    let backends = json!([{"address": "10.0.0.1:1", "weight": 1}]);
    let routes = json!({"routes": [{"app": "/b", "backends": backends}, {"app": "/a", "alive": ["10.0.0.1:2"]}],
        "ports": [{"port": 1, "backends": backends, "alive": []}], "certificates": {"*": {"key": "k"}}, "challenges": {"t": "a"}});
    let routes: RoutingTable = serde_json::from_value(routes).unwrap();
    assert_eq!(Table::<RouteRow>::of(routes.clone()).whole(), routes);
}

#[test]
fn replacing_one_task_of_a_large_app_takes_few_bytes() {
    let [before, after] = [0..1000, 1..1001].map(network).map(NetworkRows::of);
    let difference = after.encode(Some((1, &before)));
    assert!(difference.len() < 300, "{}", difference.len());
    let mut replica = Replica::default();
    receive(&mut replica, 1, &before.encode(None)).unwrap();
    assert_eq!(receive(&mut replica, 2, &difference).unwrap(), network(1..1001));
    assert_eq!(receive(&mut replica, 3, &before.encode(None)).unwrap(), network(0..1000));
}

#[test]
fn an_unreadable_update_yields_no_table_and_keeps_the_last_one() {
    let [before, after] = [0..2, 1..3].map(network).map(NetworkRows::of);
    let difference = after.encode(Some((1, &before)));
    let mut replica = Replica::default();
    receive(&mut replica, 1, &before.encode(None)).unwrap();
    let truncated = (0..difference.len()).map(|length| difference[..length].to_vec());
    for bytes in truncated.chain([b"{}".to_vec(), after.encode(Some((7, &before)))]) {
        assert!(receive(&mut replica, 2, &bytes).is_err());
    }
    assert_eq!(receive(&mut replica, 2, &difference).unwrap(), network(1..3));
}

#[test]
fn versions_that_share_memory_differ_by_exactly_their_changed_rows() {
    let mut table = NetworkRows::of(network(0..400));
    let rows: Vec<_> = table.0.iter().cloned().collect();
    for round in 0..3000 {
        let before = table.clone();
        let toggled: std::collections::BTreeSet<_> =
            (0..round % 7).map(|nth| &rows[(round * 7919 + nth * round / 5) % rows.len()]).collect();
        for row in &toggled {
            table.0.remove(*row).or_else(|| table.0.insert((*row).clone()));
        }
        assert!(before.changes(&table).eq(toggled.into_iter().map(|row| &**row)), "round {round}");
    }
}
