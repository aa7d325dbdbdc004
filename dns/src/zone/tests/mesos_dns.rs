//! Compares the zone with Mesos-DNS: with its own test vectors, with records of the running program, and with
//! each rule of the reference. docs/compatibility.md lists where Gantry differs, and mesos-dns.md the cases that no
//! cluster of Gantry can be in.

use serde_json::Value;

use super::*;

const TYPES: [(&str, RecordType); 3] =
    [("A", RecordType::A), ("AAAA", RecordType::AAAA), ("SRV", RecordType::SRV)];

/// Returns a list of the file with the cases.
fn cases(key: &str) -> Vec<Value> {
    let file: Value = serde_json::from_str(include_str!("../../../tests/data/mesos-dns.json")).unwrap();
    let cases = file[key].as_array().unwrap().clone();
    assert!(!cases.is_empty());
    cases
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn texts(value: &Value) -> BTreeSet<String> {
    value.as_array().unwrap().iter().map(|one| text(one).to_owned()).collect()
}

#[test]
fn records_are_those_of_mesos_dns() {
    for case in cases("cases") {
        let mut zone = zone(case["tasks"].as_array().unwrap().iter().map(task_of_case));
        let leader = text(&case["leader"]).parse().unwrap();
        zone.set_masters(Some(leader), vec![leader]);
        zone.set_name_servers([leader.ip()]);
        zone.set_agents(texts(&case["agents"]).iter().map(|ip| ip.parse().unwrap()));
        for (kind_name, kind) in TYPES {
            for (name, values) in case["expect"][kind_name].as_object().unwrap() {
                let found = answers(&zone, name, kind);
                assert_eq!(found, texts(values), "{}: {name} {kind_name}", case["id"]);
            }
        }
        let all = TYPES.iter().flat_map(|(kind, _)| case["expect"][kind].as_object().unwrap().keys());
        assert_eq!(names_of_mesos_dns(zone), all.cloned().collect::<BTreeSet<_>>(), "{}", case["id"]);
    }
}

/// Returns the names in the list of a zone that have records, without those that the program behind the cases
/// was not asked for or does not have.
fn names_of_mesos_dns(zone: Zone) -> BTreeSet<String> {
    let zone = Arc::new(zone);
    let others = ["marathon.mesos.", "metronome.mesos."];
    let is_other = |name: &str| {
        name.ends_with(".app.mesos.") || name.starts_with("_framework.") || others.contains(&name)
    };
    let has_records = |name: &str| !zone.addresses_of(name).is_empty() || !zone.services_of(name).is_empty();
    list_names(zone.clone()).filter(|name| !is_other(name) && has_records(name)).collect()
}

fn task_of_case(case: &Value) -> ZoneTask {
    let list = |field: &str| case[field].as_array().unwrap().clone();
    let number = |value: &Value| u16::try_from(value.as_u64().unwrap()).unwrap();
    let protocol = |value: &Value| {
        if value == "udp" { SrvProtocol::Udp } else { SrvProtocol::Tcp }
    };
    ZoneTask {
        id: text(&case["task"]).parse().unwrap(),
        readiness: EndpointReadiness::Ready,
        agent: AgentId::new(text(&case["agent"])),
        agent_ip: text(&case["agentIp"]).parse().unwrap(),
        addresses: list("addresses").iter().map(|ip| text(ip).parse().unwrap()).collect(),
        ports: list("ports")
            .iter()
            .map(|p| port(number(&p["number"]), protocol(&p["protocol"]), p["name"].as_str()))
            .collect(),
        host_ports: list("hostPorts").iter().map(number).collect(),
    }
}

#[test]
fn masters_have_the_names_that_mesos_dns_gives_them() {
    for case in cases("masters") {
        let domain = text(&case["domain"]);
        let mut zone = Zone::new(ZoneSettings { domain: domain.to_owned(), ..ZoneSettings::default() });
        // Malformed leaders are not elected here: there is none then.
        let leader = text(&case["leader"]).split_once('@').and_then(|(_, at)| at.parse().ok());
        let masters: Vec<SocketAddr> =
            case["masters"].as_array().unwrap().iter().map(|at| text(at).parse().unwrap()).collect();
        zone.set_masters(leader, masters);
        let mut expected: BTreeSet<(String, String, String)> = BTreeSet::new();
        for record in case["expect"].as_array().unwrap() {
            let field = |key: &str| text(&record[key]).to_owned();
            expected.insert((field("type"), field("name"), field("value")));
        }
        let mut found = BTreeSet::new();
        let numbered = (0..5).map(|number| format!("master{number}"));
        let others = ["leader", "master", "_leader._tcp", "_leader._udp"].map(str::to_owned);
        for name in numbered.chain(others).map(|name| format!("{name}.{domain}.")) {
            for (kind_name, kind) in TYPES {
                let values = answers(&zone, &name, kind).into_iter();
                found.extend(values.map(|value| (kind_name.to_owned(), name.clone(), value)));
            }
        }
        // One of the cases names fewer records than Mesos-DNS serves.
        assert!(expected.is_subset(&found), "{case}: {found:?}");
        assert!(!expected.is_empty() || found.is_empty(), "{case}: {found:?}");
        let count = |records: &BTreeSet<(String, String, String)>| {
            records.iter().filter(|(_, name, _)| name.starts_with("master")).count()
        };
        assert_eq!(count(&found), count(&expected), "{case}: {found:?}");
    }
}

#[test]
fn answers_have_the_codes_of_mesos_dns() {
    let chronos = ZoneTask { agent_ip: [1, 2, 3, 11].into(), ..task("/chronos", 1) };
    let zone = zone([chronos]);
    for case in cases("responses") {
        let (_, kind) = TYPES.into_iter().find(|(name, _)| *name == text(&case["type"])).unwrap();
        let answer = ask(&zone, text(&case["name"]), kind);
        let expected = match text(&case["code"]) {
            "NOERROR" => ResponseCode::NoError,
            _ => ResponseCode::NXDomain,
        };
        assert_eq!((answer.code, shown(&answer.answers)), (expected, texts(&case["answers"])), "{case}");
        assert_eq!(answer.authority.len(), usize::from(answer.answers.is_empty()), "{case}");
    }
}

#[test]
fn domains_are_valid_as_in_mesos_dns() {
    for case in cases("domains") {
        assert_eq!(is_valid_domain(text(&case[0])), case[1].as_bool().unwrap(), "{case}");
    }
}

/// Returns a cluster for the rules below: three masters of which the second leads, and apps with a host port,
/// in a group, with a port of its own in a container network, and without ports.
fn cluster_of_rules() -> Zone {
    let own_address = ZoneTask {
        addresses: vec!["9.0.1.7".parse().unwrap(), "fd01::7".parse().unwrap()],
        ports: vec![port(53, SrvProtocol::Udp, Some("dns")), port(80, SrvProtocol::Tcp, Some("http"))],
        host_ports: vec![],
        ..task("/db", 4)
    };
    let silent = ZoneTask { ports: vec![], ..task("/shop/api", 3) };
    let mut zone = zone([task("/web", 1), task("/web", 2), silent, own_address]);
    let at = |last: u8| SocketAddr::from(([10, 0, 1, last], 8080));
    zone.set_masters(Some(at(2)), vec![at(1), at(2), at(3)]);
    zone.set_name_servers((1..=3).map(|last| at(last).ip()));
    zone.set_agents((1..=4).map(|last| IpAddr::from([10, 0, 0, last])));
    zone
}

/// Rows: the rule, a name, a type, and the answers. The sections are those of mesos-dns.md.
#[test]
fn each_rule_of_the_reference_holds() {
    use RecordType::{A, AAAA, SRV};
    let zone = cluster_of_rules();
    let rules: &[(&str, &str, RecordType, &[&str])] = &[
        // Section 2: every record.
        ("the leader", "leader.mesos", A, &["10.0.1.2"]),
        ("the leader's port", "_leader._tcp.mesos", SRV, &["leader.mesos.:8080"]),
        ("the same for UDP", "_leader._udp.mesos", SRV, &["leader.mesos.:8080"]),
        ("all masters", "master.mesos", A, &["10.0.1.1", "10.0.1.2", "10.0.1.3"]),
        ("one master", "master0.mesos", A, &["10.0.1.1"]),
        ("all agents", "slave.mesos", A, &["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"]),
        ("the port of all agents", "_slave._tcp.mesos", SRV, &["slave.mesos.:5051"]),
        ("the scheduler", "marathon.mesos", A, &["10.0.1.2"]),
        ("its port", "_framework._tcp.marathon.mesos", SRV, &["marathon.mesos.:8080"]),
        ("that of jobs", "_framework._tcp.metronome.mesos", SRV, &["metronome.mesos.:8080"]),
        ("the name servers", "ns1.mesos", A, &["10.0.1.1", "10.0.1.2", "10.0.1.3"]),
        ("an app", "web.marathon.mesos", A, &["10.0.0.1", "10.0.0.2"]),
        ("an app's own address", "db.marathon.mesos", A, &["9.0.1.7"]),
        ("the same for IPv6", "db.marathon.mesos", AAAA, &["fd01::7"]),
        ("its agent", "db.marathon.slave.mesos", A, &["10.0.0.4"]),
        ("one task", "web-ubjua-s1.marathon.mesos", A, &["10.0.0.1"]),
        ("one task's own address", "db-g6pmp-s4.marathon.mesos", A, &["9.0.1.7"]),
        ("one task's agent", "db-g6pmp-s4.marathon.slave.mesos", A, &["10.0.0.4"]),
        (
            "host ports under slave",
            "_web._tcp.marathon.slave.mesos",
            SRV,
            &["web-5i1uj-s2.marathon.slave.mesos.:31002", "web-ubjua-s1.marathon.slave.mesos.:31001"],
        ),
        (
            "the same, whatever the protocol",
            "_web._udp.marathon.slave.mesos",
            SRV,
            &["web-5i1uj-s2.marathon.slave.mesos.:31002", "web-ubjua-s1.marathon.slave.mesos.:31001"],
        ),
        (
            "discovery ports",
            "_web._tcp.marathon.mesos",
            SRV,
            &["web-5i1uj-s2.marathon.mesos.:31002", "web-ubjua-s1.marathon.mesos.:31001"],
        ),
        ("ports have their protocol only", "_web._udp.marathon.mesos", SRV, &[]),
        ("a port's own number", "_db._udp.marathon.mesos", SRV, &["db-g6pmp-s4.marathon.mesos.:53"]),
        ("a port by name", "_http._db._tcp.marathon.mesos", SRV, &["db-g6pmp-s4.marathon.mesos.:80"]),
        ("no discovery ports", "_api-shop._tcp.marathon.mesos", SRV, &[]),
        (
            "no discovery ports, under slave",
            "_api-shop._tcp.marathon.slave.mesos",
            SRV,
            &["api-shop-oj4qg-s3.marathon.slave.mesos.:31003"],
        ),
        // Section 3: names.
        ("a path is reversed and joined with dashes", "api-shop.marathon.mesos", A, &["10.0.0.3"]),
        ("or with dots", "api.shop.marathon.mesos", A, &["10.0.0.3"]),
        ("also in the name of one task", "api.shop-oj4qg-s3.marathon.mesos", A, &["10.0.0.3"]),
        ("a group is no name", "shop.marathon.mesos", A, &[]),
        ("upper case is lower case", "WEB.Marathon.MESOS", A, &["10.0.0.1", "10.0.0.2"]),
        ("an inner asterisk is dropped", "web.*.marathon.mesos", A, &["10.0.0.1", "10.0.0.2"]),
        // Section 5: answers.
        ("a name without the type", "web.marathon.mesos", AAAA, &[]),
        ("a name without records", "mesos", A, &[]),
    ];
    for (rule, name, kind, expected) in rules {
        let expected: BTreeSet<String> = expected.iter().map(|text| (*text).to_owned()).collect();
        let answer = ask(&zone, name, *kind);
        assert_eq!(
            (answer.code, shown(&answer.answers)),
            (ResponseCode::NoError, expected),
            "{rule}: {name}"
        );
    }
    for name in
        ["_master._tcp.mesos", "other.marathon.mesos", "web.other.mesos", "_ftp._db._tcp.marathon.mesos"]
    {
        assert_eq!(ask(&zone, name, SRV).code, ResponseCode::NXDomain, "{name}");
    }
}

#[test]
fn labels_are_those_of_mesos_dns() {
    let cases = cases("labels");
    assert!(cases.len() > 20);
    for case in cases {
        assert_eq!(names::label(text(&case[0])), text(&case[1]), "{case}");
    }
}

#[test]
fn hashes_are_those_of_mesos_dns() {
    for case in cases("hashes") {
        assert_eq!(names::hash_text(&names::hash_of::<5>(text(&case[0]))), text(&case[1]), "{case}");
    }
}
