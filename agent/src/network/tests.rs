//! Following differences gives the same rules and names as reading the whole table.

use std::net::Ipv4Addr;

use feed::NetworkRows;
use serde_json::{Value, json};

use super::rules::RuleInputs;
use super::*;

/// Starts, replaces or ends a container on one of three machines, or changes the backends of an address.
fn change(table: &mut Value, rng: &mut fastrand::Rng) {
    let address = format!("10.208.{}.{}", 2 * rng.u8(..3), rng.u8(2..4));
    let backends = [address.clone(), "10.208.2.9".to_owned()].into_iter().take(rng.usize(..3));
    match rng.u8(..6) {
        0 => table["apps"][0]["backends"] = backends.collect(),
        1 => table["services"][0]["udp"]["53"] = backends.map(|backend| format!("{backend}:1")).collect(),
        2 => drop(table["containers"].as_object_mut().unwrap().remove(&address)),
        _ => {
            table["containers"][address] = json!({"group": rng.choice(["/a", "/b"]), "segments": &["x"][..rng.usize(..2)],
                "reachable_from": &["/a", "*"][..rng.usize(..3)], "replica": rng.bool().then_some(("10.223.0.1", 0))});
        }
    }
}

#[test]
fn a_difference_changes_rules_and_names_as_the_whole_table_would() {
    let mut table = json!({"cluster": uuid::Uuid::nil(), "settings": {"pool": "10.208.0.0/20", "port": 1}, "machines": [],
        "containers": {}, "services": [{"address": "10.223.0.2", "name": "db", "udp": {}}],
        "apps": [{"address": "10.223.0.1", "group": "/a", "names": ["web"], "backends": []},
            {"address": "10.223.0.3", "group": "/a", "names": [], "backends": ["10.208.2.8"]}]});
    let inputs = |table: &Value| RuleInputs {
        rows: NetworkRows::of(serde_json::from_value(table.clone()).unwrap()),
        subnet: "10.208.0.0/23".parse().unwrap(),
        loopback_as: Ipv4Addr::LOCALHOST,
        listeners: Vec::new(),
        silent: Default::default(),
    };
    let mut rng = fastrand::Rng::with_seed(1);
    let mut last = inputs(&table);
    let mut installed = last.all_rules();
    let mut installed_whole = last.all_rules();
    let names = TableNames::default();
    names.set(last.rows.whole());
    for _ in 0..500 {
        (0..rng.u8(..3)).for_each(|_| change(&mut table, &mut rng));
        let next = inputs(&table);
        let [before, mut after] = next.changed_rules(&last, installed).unwrap();
        let mut whole = next.all_rules();
        assert_eq!(after.transaction(Some(&before)), whole.transaction(Some(&installed_whole)));
        assert_eq!(after.lost_udp_backends(&before), whole.lost_udp_backends(&installed_whole));
        assert!(!format!("{after:?}").contains("10.223.0.3"), "an app that has not changed was read");

        names.update(&last.rows, &next.rows);
        let fresh = TableNames::default();
        fresh.set(next.rows.whole());
        let client = IpAddr::from([10, 208, 0, 2]);
        assert_eq!(names.find("tasks.web", client), fresh.find("tasks.web", client));
        last = next;
        installed = after;
        installed_whole = whole;
    }
}

#[test]
fn a_silent_machine_leaves_only_the_addresses_that_have_other_backends() {
    let machine = json!({"key": vec![0; 32], "endpoint": "10.0.0.2:1", "subnet": "10.208.2.0/23"});
    let table = json!({"cluster": uuid::Uuid::nil(), "settings": {"pool": "10.208.0.0/12", "port": 1}, "machines": [machine],
        "containers": {}, "services": [{"address": "10.223.0.2", "name": "db", "tcp": {"1": ["10.0.0.1:7", "10.0.0.2:7"]}}],
        "apps": [{"address": "10.223.0.1", "group": "/a", "names": [], "backends": ["10.208.0.2", "10.208.2.2"]},
            {"address": "10.223.0.3", "group": "/a", "names": [], "backends": ["10.208.2.3"]}]});
    let answering = RuleInputs {
        rows: NetworkRows::of(serde_json::from_value(table).unwrap()),
        subnet: "10.208.0.0/23".parse().unwrap(),
        loopback_as: Ipv4Addr::LOCALHOST,
        listeners: Vec::new(),
        silent: Default::default(),
    };
    let silent = RuleInputs { silent: [Ipv4Addr::new(10, 208, 2, 1)].into(), ..answering.clone() };
    let text = silent.all_rules().transaction(None);
    let backends = ["10.208.0.2", "10.0.0.1", "10.208.2.3", "10.208.2.2", "10.0.0.2"];
    assert_eq!(backends.map(|backend| text.contains(backend)), [true, true, true, false, false]);
    for (from, to) in [(&answering, &silent), (&silent, &answering)] {
        let [before, mut after] = to.changed_rules(from, from.all_rules()).unwrap();
        assert_eq!(after.transaction(Some(&before)), to.all_rules().transaction(Some(&from.all_rules())));
    }
}
