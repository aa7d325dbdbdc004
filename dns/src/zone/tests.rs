//! Checks what the zone guarantees beyond the rules of Mesos-DNS, which are in `mesos_dns`.

use base::ids::AgentId;
use hickory_proto::rr::{RData, Record};
use proptest::collection::vec;
use proptest::prelude::*;
use uuid::Uuid;

use super::*;

mod mesos_dns;

const UUID: &str = "11111111-2222-3333-4444-5555555555";

fn task(app: &str, number: u8) -> ZoneTask {
    let safe = AppId::parse(app).unwrap().safe_path();
    ZoneTask {
        id: format!("{safe}.instance-{UUID}{number:02}._app.1").parse().unwrap(),
        readiness: EndpointReadiness::Ready,
        agent: AgentId::new(format!("0a1b2c3d-0000-4000-8000-000000000001-S{number}")),
        agent_ip: IpAddr::from([10, 0, 0, number]),
        addresses: Vec::new(),
        ports: vec![port(31_000 + u16::from(number), SrvProtocol::Tcp, None)],
        host_ports: vec![31_000 + u16::from(number)],
    }
}

fn port(number: u16, protocol: SrvProtocol, name: Option<&str>) -> ZonePort {
    ZonePort { number, protocol, name: name.map(str::to_owned) }
}

fn zone(tasks: impl IntoIterator<Item = ZoneTask>) -> Zone {
    let mut zone = Zone::new(ZoneSettings::default());
    tasks.into_iter().for_each(|task| zone.put(task));
    zone
}

fn ask(zone: &Zone, name: &str, kind: RecordType) -> ZoneAnswer {
    zone.lookup(&fqdn(name.trim_end_matches('.')).unwrap(), kind, 1)
}

fn shown(records: &[Record]) -> BTreeSet<String> {
    let show = |record: &Record| match &record.data {
        RData::A(a) => a.0.to_string(),
        RData::AAAA(a) => a.0.to_string(),
        RData::SRV(srv) => format!("{}:{}", srv.target, srv.port),
        other => format!("{other}"),
    };
    records.iter().map(show).collect()
}

fn answers(zone: &Zone, name: &str, kind: RecordType) -> BTreeSet<String> {
    shown(&ask(zone, name, kind).answers)
}

fn set<const N: usize>(texts: [&str; N]) -> BTreeSet<String> {
    texts.map(str::to_owned).into()
}

fn code(zone: &Zone, name: &str) -> ResponseCode {
    ask(zone, name, RecordType::A).code
}

#[test]
fn groups_answer_under_both_names() {
    let zone = zone([task("/shop/prod/api", 1)]);
    for name in ["api-prod-shop", "api.prod.shop"] {
        assert_eq!(
            answers(&zone, &format!("{name}.marathon.mesos"), RecordType::A),
            set(["10.0.0.1"]),
            "{name}"
        );
        let service = ask(&zone, &format!("_{name}._tcp.marathon.mesos"), RecordType::SRV);
        let target = shown(&service.answers).pop_first().unwrap();
        assert!(target.starts_with(&format!("{name}-")), "{target}");
        assert!(target.ends_with("-s1.marathon.mesos.:31001"), "{target}");
        let host = target.split(':').next().unwrap();
        assert_eq!(answers(&zone, host, RecordType::A), set(["10.0.0.1"]), "{host}");
        assert_eq!(shown(&service.additional), set(["10.0.0.1"]));
    }
}

#[test]
fn a_run_has_a_name_while_its_task_runs() {
    let run = |job: &str, attempt: u32, number: u8| ZoneTask {
        id: format!("{job}__2020010112000{number}ab1c2.instance-{UUID}{number:02}._app.{attempt}")
            .parse()
            .unwrap(),
        ports: Vec::new(),
        host_ports: Vec::new(),
        ..task("/unused", number)
    };
    let (first, again) = (run("prod.report", 1, 1), run("prod.report", 2, 1));
    let mut zone =
        zone([first.clone(), run("prod.report", 1, 2), run("prod.report-b", 1, 3), task("/report", 4)]);
    let found = |zone: &Zone, name: &str| answers(zone, &format!("{name}.metronome.mesos"), RecordType::A);
    assert_eq!(found(&zone, "20200101120001ab1c2.report.prod"), set(["10.0.0.1"]));
    assert_eq!(found(&zone, "report.prod"), set(["10.0.0.1", "10.0.0.2"]));
    assert_eq!(answers(&zone, "report.marathon.mesos", RecordType::A), set(["10.0.0.4"]));
    // Other names are below it.
    assert_eq!((code(&zone, "prod.metronome.mesos"), found(&zone, "prod").len()), (ResponseCode::NoError, 0));
    for unknown in ["report", "rod", "1.report.prod", "report-b", "a_b"] {
        assert_eq!(code(&zone, &format!("{unknown}.metronome.mesos")), ResponseCode::NXDomain, "{unknown}");
    }
    // The end of the first attempt may become known after the start of the next one.
    zone.put(ZoneTask { addresses: vec![IpAddr::from([172, 17, 0, 2])], ..again });
    zone.remove(&first.id);
    assert_eq!(found(&zone, "20200101120001ab1c2.report.prod"), set(["172.17.0.2"]));
    assert_eq!(zone.len(), 4);
    zone.put(ZoneTask { readiness: EndpointReadiness::Unreachable, ..run("prod.report", 1, 2) });
    assert_eq!(found(&zone, "report.prod"), set(["172.17.0.2"]), "the other task may be gone");
    assert_eq!(found(&zone, "20200101120002ab1c2.report.prod"), set(["10.0.0.2"]));
}

/// The name of an instance is known before its task runs, and follows it to its next task.
#[test]
fn an_instance_of_a_job_has_a_name_of_its_own() {
    let task = |attempt: u32| -> TaskId {
        format!("prod.train__20200101120000ab1c2.instance-{UUID}01._app.{attempt}").parse().unwrap()
    };
    let (job, address) =
        (JobId::parse("prod.train").unwrap(), |last: u8| Some(vec![[10, 0, 0, last].into()]));
    let mut zone = zone([]);
    let found = |zone: &Zone| answers(zone, "worker-2.train.prod.metronome.mesos", RecordType::A);
    zone.set_instance(&job, "worker-2", &task(1), address(1));
    assert_eq!((found(&zone), zone.len()), (set(["10.0.0.1"]), 0));
    for above in ["train.prod", "prod"] {
        assert_eq!(code(&zone, &format!("{above}.metronome.mesos")), ResponseCode::NoError, "{above}");
    }
    assert_eq!(code(&zone, "worker-1.train.prod.metronome.mesos"), ResponseCode::NXDomain);
    assert!(list_names(Arc::new(zone.clone())).any(|name| name == "worker-2.train.prod.metronome.mesos."));
    zone.set_instance(&job, "worker-2", &task(2), address(2));
    zone.set_instance(&job, "worker-2", &task(1), None);
    assert_eq!(found(&zone), set(["10.0.0.2"]));
    zone.set_instance(&job, "worker-2", &task(2), None);
    assert_eq!(zone, self::zone([]));
}

/// While the task runs, the name of its instance leads where its other names do.
#[test]
fn an_instance_of_an_app_has_a_name_with_its_number() {
    let (mut zone, web) = (zone([]), task("/shop/web", 1));
    let (app, id) = (web.id.app().unwrap().clone(), web.id.clone());
    let found = |zone: &Zone| answers(zone, "2.web.shop.marathon.instance.mesos", RecordType::A);
    zone.set_app_instance(&app, 2, &id, Some(vec![[10, 0, 0, 9].into()]));
    assert_eq!(found(&zone), set(["10.0.0.9"]));
    zone.put(web);
    assert_eq!(found(&zone), set(["10.0.0.1"]));
    for (name, expected) in [
        ("web.shop.marathon.instance.mesos", ResponseCode::NoError),
        ("marathon.instance.mesos", ResponseCode::NoError),
        ("1.web.shop.marathon.instance.mesos", ResponseCode::NXDomain),
    ] {
        assert_eq!(code(&zone, name), expected, "{name}");
    }
    zone.remove(&id);
    zone.set_app_instance(&app, 2, &id, None);
    assert_eq!(zone, self::zone([]));
}

#[test]
fn records_have_the_address_at_which_the_ports_are_open() {
    let own = |ports, host_ports| ZoneTask {
        addresses: vec![IpAddr::from([172, 17, 0, 2])],
        ports,
        host_ports,
        ..task("/web", 1)
    };
    let (inside, outside) = (port(8080, SrvProtocol::Tcp, None), port(31_001, SrvProtocol::Tcp, None));
    for (what, task, expected) in [
        ("bridge: the agent's port at the agent", own(vec![outside.clone()], vec![31_001]), "10.0.0.1"),
        ("container network: the task's port at the task", own(vec![inside.clone()], vec![]), "172.17.0.2"),
        ("nothing published", own(vec![], vec![]), "172.17.0.2"),
        ("mixed", own(vec![inside.clone(), outside.clone()], vec![31_001]), "172.17.0.2"),
    ] {
        assert_eq!(answers(&zone([task]), "web.marathon.mesos", RecordType::A), set([expected]), "{what}");
    }
    let mixed = zone([own(vec![inside, outside], vec![31_001])]);
    let targets = answers(&mixed, "_web._tcp.marathon.mesos", RecordType::SRV);
    assert!(targets.iter().any(|t| t.ends_with("-s1.marathon.mesos.:8080")), "{targets:?}");
    assert!(targets.iter().any(|t| t.ends_with("-s1.marathon.slave.mesos.:31001")), "{targets:?}");
    let additional = ask(&mixed, "_web._tcp.marathon.mesos", RecordType::SRV).additional;
    assert_eq!(shown(&additional), set(["172.17.0.2", "10.0.0.1"]));
}

#[test]
fn named_ports_and_ipv6_addresses_have_records() {
    let ports = vec![
        port(8080, SrvProtocol::Tcp, Some("http")),
        port(8053, SrvProtocol::Udp, Some("dns")),
        port(9, SrvProtocol::Tcp, None),
    ];
    let addresses = vec!["fd01::7".parse().unwrap(), IpAddr::from([9, 0, 1, 7])];
    let zone = zone([ZoneTask { ports, addresses, host_ports: vec![], ..task("/web", 1) }]);
    let count = |name: &str| ask(&zone, name, RecordType::SRV).answers.len();
    assert_eq!(count("_web._tcp.marathon.mesos"), 2);
    assert_eq!(count("_web._udp.marathon.mesos"), 1);
    assert_eq!(count("_http._web._tcp.marathon.mesos"), 1);
    assert_eq!(count("_dns._web._udp.marathon.mesos"), 1);
    assert_eq!(count("_http._web._udp.marathon.mesos"), 0);
    assert_eq!(ask(&zone, "_http._web._udp.marathon.mesos", RecordType::SRV).code, ResponseCode::NXDomain);
    assert_eq!(answers(&zone, "web.marathon.mesos", RecordType::AAAA), set(["fd01::7"]));
    assert_eq!(answers(&zone, "web.marathon.mesos", RecordType::A), set(["9.0.1.7"]));
    assert_eq!(ask(&zone, "_http._web._tcp.marathon.mesos", RecordType::SRV).additional.len(), 2);
}

#[test]
fn names_without_records_are_not_nxdomain() {
    let mut zone = zone([task("/shop/prod/api", 1)]);
    zone.set_masters(Some("10.0.0.9:8080".parse().unwrap()), vec![]);
    let canonical =
        answers(&zone, "_api.prod.shop._tcp.marathon.mesos", RecordType::SRV).pop_first().unwrap();
    let canonical = canonical.split(':').next().unwrap();
    let above_canonical = canonical.trim_start_matches("api.");
    for name in [
        "mesos",
        "_tcp.mesos",
        "marathon.slave.mesos",
        "_tcp.marathon.mesos",
        "prod.shop.marathon.mesos",
        "shop.marathon.mesos",
        "shop.marathon.slave.mesos",
        "shop._tcp.marathon.mesos",
        "prod.shop._udp.marathon.slave.mesos",
        "_api-prod-shop._tcp.marathon.mesos",
        "_api-prod-shop._udp.marathon.mesos",
        above_canonical,
    ] {
        let answer = ask(&zone, name, RecordType::A);
        assert_eq!((answer.code, answer.answers.len()), (ResponseCode::NoError, 0), "{name}");
    }
    for name in [
        "api.marathon.mesos",
        "x.api.prod.shop.marathon.mesos",
        "hop.marathon.mesos",
        "op._tcp.marathon.mesos",
        "_api-prod-shop.marathon.mesos",
        "_x._tcp.marathon.mesos",
        "api-prod-shop-yyyyy-s1.marathon.mesos",
        "master1.mesos",
        "web.mesos",
        "chronos.mesos",
        "*.mesos",
        "*.marathon.mesos",
        &canonical.replace("-s1.", "-s2."),
    ] {
        assert_eq!(code(&zone, name), ResponseCode::NXDomain, "{name}");
    }
    for (name, kind) in
        [("nothing.mesos", RecordType::SRV), ("api-prod-shop.marathon.mesos", RecordType::AAAA)]
    {
        let soa = &ask(&zone, name, kind).authority[0];
        assert_eq!(
            (soa.name.to_string().as_str(), soa.record_type(), soa.ttl),
            ("mesos.", RecordType::SOA, 1)
        );
    }
}

#[test]
fn masters_agents_and_the_leader_have_names() {
    let mut zone = zone([]);
    let at = |n: u8| SocketAddr::from(([10, 0, 0, n], 8080));
    zone.set_masters(Some(at(2)), vec![at(1), at(2), at(3)]);
    zone.set_name_servers([2, 1, 2].map(|n| IpAddr::from([10, 0, 2, n])));
    zone.set_agents([IpAddr::from([10, 0, 1, 1]), IpAddr::from([10, 0, 1, 2]), IpAddr::from([10, 0, 1, 1])]);
    zone.set_serial(77);
    let a = |name: &str| answers(&zone, name, RecordType::A);
    assert_eq!(a("leader.mesos"), set(["10.0.0.2"]));
    assert_eq!(a("master.mesos"), set(["10.0.0.1", "10.0.0.2", "10.0.0.3"]));
    assert_eq!(a("ns1.mesos"), set(["10.0.2.1", "10.0.2.2"]));
    assert_eq!(a("master1.mesos"), set(["10.0.0.2"]));
    assert_eq!(a("slave.mesos"), set(["10.0.1.1", "10.0.1.2"]));
    assert_eq!(a("marathon.mesos"), set(["10.0.0.2"]));
    assert_eq!(answers(&zone, "_leader._tcp.mesos", RecordType::SRV), set(["leader.mesos.:8080"]));
    assert_eq!(
        answers(&zone, "_framework._tcp.marathon.mesos", RecordType::SRV),
        set(["marathon.mesos.:8080"])
    );
    let soa = ask(&zone, "mesos", RecordType::SOA);
    let ns1 = fqdn("ns1.mesos").unwrap();
    assert!(matches!(&soa.answers[0].data, RData::SOA(soa) if (soa.serial, &soa.mname) == (77, &ns1)));
    let ns = ask(&zone, "MESOS", RecordType::NS);
    assert_eq!((ns.answers.len(), shown(&ns.additional)), (1, a("ns1.mesos")));
    zone.set_machines([IpAddr::from([10, 0, 1, 7]), IpAddr::from([10, 0, 1, 2])]);
    for (ip, expected) in [([10, 0, 1, 2], true), ([10, 0, 0, 3], true), ([10, 0, 1, 1], false)] {
        assert_eq!(zone.has_machine(ip.into()), expected, "{ip:?}");
    }
    zone.set_masters(Some(at(9)), vec![at(1)]);
    assert_eq!(
        answers(&zone, "master1.mesos", RecordType::A),
        set(["10.0.0.9"]),
        "a leader that is not in the list comes last"
    );
}

#[test]
fn only_the_names_of_the_leader_fail_while_none_is_known() {
    let mut zone = zone([task("/web", 1)]);
    let failing = |zone: &Zone| -> BTreeSet<String> {
        let names = list_names(Arc::new(zone.clone()));
        names.filter(|name| code(zone, name) == ResponseCode::ServFail).collect()
    };
    let of_leader = [
        "leader.mesos.",
        "marathon.mesos.",
        "metronome.mesos.",
        "_leader._tcp.mesos.",
        "_leader._udp.mesos.",
        "_framework._tcp.marathon.mesos.",
        "_framework._tcp.metronome.mesos.",
    ];
    assert_eq!(failing(&zone), set(of_leader));
    // It leads, but has no address that clients reach. To ask again would not help.
    zone.set_masters(Some("0.0.0.0:8080".parse().unwrap()), vec![]);
    assert!(failing(&zone).is_empty() && answers(&zone, "leader.mesos", RecordType::A).is_empty());
}

#[test]
fn names_of_ports_apps_and_runs_are_listed() {
    let ports = vec![port(8080, SrvProtocol::Tcp, Some("http")), port(8053, SrvProtocol::Udp, Some("dns"))];
    let run = "report__20200101120001ab1c2.instance-11111111-2222-3333-4444-555555555501._app.1";
    let many = (0..200).map(|n| task(&format!("/many/n{n}"), 3));
    let tasks =
        [ZoneTask { ports, ..task("/shop/api", 1) }, ZoneTask { id: run.parse().unwrap(), ..task("/x", 2) }];
    let listed: BTreeSet<String> = list_names(Arc::new(zone(tasks.into_iter().chain(many)))).collect();
    for name in [
        "_http._api-shop._tcp.marathon",
        "_dns._api.shop._udp.marathon",
        "api.shop.app",
        "_http._api.shop._tcp.app",
        "20200101120001ab1c2.report.metronome",
        "report.metronome",
        "n0.many.marathon",
        "n199.many.marathon.slave",
    ] {
        assert!(listed.contains(&format!("{name}.mesos.")), "{name}");
    }
    let canonical = listed.iter().filter(|name| name.ends_with("-s3.marathon.mesos."));
    assert_eq!(canonical.count(), 2 * 200, "each task has a dashed and a dotted name");
}

#[test]
fn services_are_listed_with_the_addresses_of_their_targets() {
    let addresses = vec!["fd01::7".parse().unwrap(), IpAddr::from([9, 0, 1, 7])];
    let ports = vec![port(8080, SrvProtocol::Tcp, None)];
    let zone = zone([ZoneTask { ports, addresses, host_ports: vec![], ..task("/web", 1) }]);
    let both = [IpAddr::from([9, 0, 1, 7]), "fd01::7".parse().unwrap()];
    assert_eq!(zone.addresses_of("WEB.marathon.mesos"), both);
    let services = zone.services_of("_web._tcp.marathon.mesos.");
    assert_eq!((services.len(), &services[0].ports[..], services[0].addresses.len()), (1, &[8080][..], 2));
    assert!(services[0].host.starts_with("web-") && services[0].host.ends_with("-s1.marathon.mesos."));
    for missing in ["", ".", "other.marathon.mesos", "example.org", "a..b"] {
        assert!(zone.addresses_of(missing).is_empty() && zone.services_of(missing).is_empty(), "{missing}");
    }
}

#[test]
fn the_services_of_a_large_app_are_listed_in_little_time() {
    let zone = zone((0..10_000_u16).map(|number| {
        let mut task = task("/web", 1);
        task.id.instance.uuid = Uuid::from_u128(number.into());
        ZoneTask { agent_ip: [10, 1, (number >> 8) as u8, number as u8].into(), ..task }
    }));
    let start = std::time::Instant::now();
    let services = zone.services_of("_web._tcp.marathon.mesos");
    assert!(services.len() == 10_000 && services.iter().all(|service| !service.addresses.is_empty()));
    // It takes less than a second, and half a minute if each target is compared with all others.
    assert!(start.elapsed().as_secs() < 10, "{:?}", start.elapsed());
}

/// This ends soon only if the work grows as the number of ports does, and not with its square or cube.
#[test]
fn each_of_very_many_ports_is_listed_once_and_has_its_record() {
    const PORTS: u16 = 10_000;
    let with_ports = |number: u8| ZoneTask {
        // A number can be declared several times.
        ports: (0..PORTS).rev().chain([7, 7]).map(|n| port(1 + n, SrvProtocol::Tcp, None)).collect(),
        host_ports: (1..=PORTS).collect(),
        ..task("/web", number)
    };
    let zone = zone((1..=10).map(with_ports));
    let services = zone.services_of("_web._tcp.marathon.mesos");
    assert_eq!(services.len(), 10);
    for service in services {
        assert!(service.ports.iter().copied().eq(1..=PORTS), "{}", service.host);
    }
    let answer = ask(&zone, "_web._tcp.marathon.mesos", RecordType::SRV);
    assert!(answer.answers.len() > 1_000 && answer.left_out > 0);
}

#[test]
fn any_queries_get_one_hinfo_record() {
    let zone = zone([task("/web", 1)]);
    let any = |name: &str| ask(&zone, name, RecordType::ANY);
    assert_eq!(any("web.marathon.mesos").answers[0].record_type(), RecordType::HINFO);
    assert_eq!(any("web.marathon.mesos").answers.len(), 1);
    assert_eq!(any("nothing.marathon.mesos").code, ResponseCode::NXDomain);
}

#[test]
fn the_seed_rotates_the_answers() {
    let zone = zone((1..=8).map(|n| task("/web", n)));
    let name = fqdn("web.marathon.mesos").unwrap();
    let first = |seed| format!("{}", zone.lookup(&name, RecordType::A, seed).answers[0].data);
    let firsts: BTreeSet<String> = (0..200).map(first).collect();
    assert_eq!(firsts.len(), 8);
}

#[test]
fn each_task_of_a_large_app_is_named_in_answers_of_any_size() {
    const UDP: usize = 1232;
    const TCP: usize = u16::MAX as usize;
    // The ids of instances that were created together differ only in a few bits.
    let created_together = |n: u32| {
        let mut task = task("/web", 1);
        task.id.instance.uuid = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_0000 + u128::from(n));
        task.agent_ip = IpAddr::from((0x0A00_0000 + n).to_be_bytes());
        task.host_ports = vec![1 + n as u16];
        task.ports = vec![port(1 + n as u16, SrvProtocol::Tcp, None)];
        task
    };
    for (count, bytes, queries) in [(1100, UDP, 700_u64), (5000, TCP, 64)] {
        let zone = zone((0..count).map(created_together));
        for kind in [RecordType::A, RecordType::SRV] {
            let name = if kind == RecordType::A { "web" } else { "_web._tcp" };
            let name = fqdn(&format!("{name}.marathon.mesos")).unwrap();
            let mut seen = BTreeSet::new();
            for seed in 0..queries {
                let answer = zone.lookup_within(&name, kind, seed.wrapping_mul(0xD1B5_4A32_D192_ED03), bytes);
                assert!(answer.answers.len() <= bytes / 16 && answer.left_out > 0);
                seen.extend(shown(&answer.answers));
            }
            assert_eq!(seen.len(), count as usize, "{kind} in {bytes} bytes");
        }
    }
}

/// The reader would leave out tasks if it passed over as many as it has read.
#[test]
fn reading_goes_on_behind_the_last_task_also_if_earlier_ones_are_gone() {
    let (mut zone, mut ports) = (zone((0..100).map(|n| task("/web", n))), BTreeSet::new());
    let (name, mut reader) = (fqdn("_web._tcp.marathon.mesos").unwrap(), TaskReader::new(7));
    while let Some(records) = reader.read(&zone, &name, RecordType::SRV).filter(|found| !found.is_empty()) {
        for record in &records {
            let RData::SRV(service) = &record.data else { panic!("{record}") };
            assert!(ports.insert(service.port));
            zone.remove(&task("/web", (service.port - 31_000) as u8).id);
        }
    }
    assert_eq!(ports.len(), 100);
}

#[test]
fn an_agent_with_one_task_of_a_large_app_is_in_each_answer() {
    let on_one_of_two = |n: u32| {
        let mut task = task("/web", if n == 0 { 2 } else { 1 });
        task.id.instance.uuid = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_0000 + u128::from(n));
        task
    };
    let (zone, name) = (zone((0..=1000).map(on_one_of_two)), fqdn("web.marathon.mesos").unwrap());
    for seed in 0..50_u64 {
        let answer = zone.lookup_within(&name, RecordType::A, seed.wrapping_mul(0xD1B5_4A32_D192_ED03), 512);
        assert_eq!(shown(&answer.answers), set(["10.0.0.1", "10.0.0.2"]));
        assert_eq!(answer.left_out, 0);
    }
}

#[test]
fn an_agent_has_its_turn_in_the_answers_for_all_agents() {
    let mut zone = zone([]);
    zone.set_agents((0..2000_u32).map(|n| IpAddr::from((0x0A00_0000 + n).to_be_bytes())));
    let (name, mut seen) = (fqdn("slave.mesos").unwrap(), BTreeSet::new());
    for seed in 0..1500_u64 {
        let seed = seed.wrapping_mul(0xD1B5_4A32_D192_ED03);
        seen.extend(shown(&zone.lookup_within(&name, RecordType::A, seed, 512).answers));
    }
    assert_eq!(seen.len(), 2000);
}

#[test]
fn an_agent_with_ipv6_is_found_beside_many_with_ipv4() {
    let (mut zone, name) = (zone([]), fqdn("slave.mesos").unwrap());
    let ipv4 = (0..2000_u32).map(|n| IpAddr::from((0x0A00_0000 + n).to_be_bytes()));
    zone.set_agents(ipv4.chain(["fd01::7".parse().unwrap()]));
    for seed in 0..50_u64 {
        let seed = seed.wrapping_mul(0xD1B5_4A32_D192_ED03);
        let answer = zone.lookup_within(&name, RecordType::AAAA, seed, 512);
        assert_eq!(shown(&answer.answers), set(["fd01::7"]));
    }
}

#[test]
fn apps_that_share_a_name_have_unique_ones_as_well() {
    let zone = zone([task("/a-b", 1), task("/b/a", 2), task("/a.b", 3)]);
    let a = |name: &str| answers(&zone, name, RecordType::A);
    assert_eq!(a("a-b.marathon.mesos"), set(["10.0.0.1", "10.0.0.2", "10.0.0.3"]));
    for (name, ip, port) in
        [("a-b", "10.0.0.1", ":31001"), ("a.b", "10.0.0.2", ":31002"), ("a--b", "10.0.0.3", ":31003")]
    {
        assert_eq!(a(&format!("{name}.app.mesos")), set([ip]));
        let targets = answers(&zone, &format!("_{name}._tcp.app.mesos"), RecordType::SRV);
        assert!(targets.len() == 1 && targets.first().unwrap().ends_with(port), "{targets:?}");
        let host = targets.first().unwrap().split(':').next().unwrap();
        assert_eq!(a(host), set([ip]), "{host}");
    }
    for name in ["app.mesos", "b.app.mesos", "b._tcp.app.mesos", "_tcp.app.mesos"] {
        assert_eq!((code(&zone, name), a(name).len()), (ResponseCode::NoError, 0), "{name}");
    }
    for name in ["a.app.mesos", "_b._tcp.app.mesos", "__a-b._tcp.app.mesos"] {
        assert_eq!(code(&zone, name), ResponseCode::NXDomain, "{name}");
    }
}

#[test]
fn an_address_has_the_name_of_its_only_app() {
    let on =
        |app, number, agent_ip: &str| ZoneTask { agent_ip: agent_ip.parse().unwrap(), ..task(app, number) };
    let mut zone = zone([
        on("/shop/web", 1, "10.0.0.1"),
        on("/shop/web", 2, "10.0.0.1"),
        on("/web", 3, "10.0.0.3"),
        on("/db", 4, "10.0.0.3"),
        on("/web", 5, "fd01::7"),
        on("/web", 6, "127.0.0.1"),
    ]);
    let name_of = |zone: &Zone, ip: &str| {
        let answer = zone.lookup_address(&Name::from(ip.parse::<IpAddr>().unwrap()))?;
        shown(&answer.answers).pop_first()
    };
    for (ip, name) in [
        ("10.0.0.1", Some("web-shop.marathon.mesos.")),
        ("10.0.0.2", None),
        ("10.0.0.3", None),
        ("fd01::7", Some("web.marathon.mesos.")),
        ("127.0.0.1", None),
    ] {
        assert_eq!(name_of(&zone, ip).as_deref(), name, "{ip}");
    }
    zone.remove(&task("/db", 4).id);
    assert_eq!(name_of(&zone, "10.0.0.3").as_deref(), Some("web.marathon.mesos."));
    zone.put(on("/web", 3, "10.0.0.9"));
    assert_eq!(name_of(&zone, "10.0.0.3"), None, "the task has another address now");
    for other in ["0.0.10.in-addr.arpa", "x.0.0.10.in-addr.arpa", "arpa", "example.org"] {
        assert_eq!(zone.lookup_address(&fqdn(other).unwrap()), None, "{other}");
    }
}

#[test]
fn names_of_any_length_are_answered() {
    let long = "x".repeat(63);
    let zone = zone([task(&format!("/{long}"), 1)]);
    assert_eq!(answers(&zone, &format!("{long}.marathon.mesos"), RecordType::A), set(["10.0.0.1"]));
    let service = format!("{}._tcp.marathon.mesos", names::service_label(&long));
    let target = answers(&zone, &service, RecordType::SRV).pop_first().expect("an answer");
    let host = target.split(':').next().unwrap();
    assert_eq!(answers(&zone, host, RecordType::A), set(["10.0.0.1"]), "{host}");
    let unique = names::unique_name(&AppId::parse(&format!("/{long}")).unwrap());
    assert_eq!(answers(&zone, &format!("{unique}.app.mesos"), RecordType::A), set(["10.0.0.1"]));
    assert_eq!(answers(&zone, &format!("_{unique}._tcp.app.mesos"), RecordType::SRV), set([&target]));
    // The dotted name of this app leaves no space for the hash of a task.
    let app = [45, 61, 61, 61].map(|length| "y".repeat(length)).join("/");
    let (zone, dotted) = (self::zone([task(&app, 1)]), AppId::parse(&app).unwrap().mesos_name());
    let targets = answers(&zone, &format!("_{dotted}._tcp.marathon.mesos"), RecordType::SRV);
    let host = targets.first().expect("a target").split(':').next().unwrap();
    assert_eq!(answers(&zone, host, RecordType::A), set(["10.0.0.1"]), "{host}");
}

/// Ids can be chosen so that their shortened names, or the names of single tasks, would be those of another app.
#[test]
fn an_app_changes_no_name_of_one_with_another_dashed_name() {
    let victim = "/shop/a-long-name-of-a-service-that-belongs-to-the-team-of-payments";
    let host = names::host_names(&AppId::parse(victim).unwrap()).next().unwrap();
    let of_task = names::canonical_name(&host, &names::task_hash(&task(victim, 1).id), "s1");
    for (app, other) in [
        ("/shop/web", format!("/evil/web-sho{}p", "-".repeat(55))),
        (victim, "/evil/a-long-name-of-a-service-that-belongs-to-the-team-of-paymentss".to_owned()),
        (victim, format!("/evil/{of_task}")),
        ("/web", "/s1/ubjua/web".to_owned()),
    ] {
        let named = |app: &str, number: u8| {
            let ports = vec![port(31_000 + u16::from(number), SrvProtocol::Tcp, Some("http"))];
            ZoneTask { ports, ..task(app, number) }
        };
        let (alone, both) = (zone([named(app, 1)]), zone([named(app, 1), named(&other, 2)]));
        for name in list_names(Arc::new(alone.clone())) {
            assert_eq!(both.addresses_of(&name), alone.addresses_of(&name), "{name} {other}");
            assert_eq!(both.services_of(&name), alone.services_of(&name), "{name} {other}");
        }
    }
}

#[test]
fn a_zone_with_an_invalid_domain_contains_no_name() {
    for good in ["mesos", "dc1.mesos", "1-awesome.domain.e"] {
        assert!(is_valid_domain(good), "{good}");
    }
    for wrong in ["", ".mesos", "mesos.", "a..b", "-a", "a b", "ä", &"x".repeat(64), &"x.".repeat(60)] {
        assert!(!is_valid_domain(wrong), "{wrong}");
        let zone = Zone::new(ZoneSettings { domain: wrong.to_owned(), ..ZoneSettings::default() });
        assert!(!zone.contains(&fqdn("example.org").unwrap()), "{wrong}");
    }
}

#[test]
fn shared_names_contain_ready_tasks_and_none_that_is_being_ended() {
    use EndpointReadiness::*;
    let one = |number, readiness| ZoneTask { readiness, ..task("/web", number) };
    let shared = |zone: &Zone| answers(zone, "web.marathon.mesos", RecordType::A);
    let mut zone = zone([one(1, Ready), one(2, NotReady), one(3, Terminating), one(4, Ready)]);
    assert_eq!(shared(&zone), set(["10.0.0.1", "10.0.0.4"]));
    assert_eq!(answers(&zone, "_web._tcp.marathon.mesos", RecordType::SRV).len(), 2);
    for number in 1..5 {
        let (task, hash) = (task("/web", number), names::task_hash(&task("/web", number).id));
        let own = names::canonical_name("web", &hash, &names::agent_suffix(&task.agent));
        let ip = format!("10.0.0.{number}");
        assert_eq!(answers(&zone, &format!("{own}.marathon.mesos"), RecordType::A), set([&*ip]));
    }
    zone.put(one(1, Terminating));
    zone.put(one(4, NotReady));
    assert_eq!(shared(&zone), set(["10.0.0.2", "10.0.0.4"]), "all that run, since none is ready");
    zone.remove(&one(2, NotReady).id);
    zone.put(one(4, Terminating));
    assert_eq!((code(&zone, "web.marathon.mesos"), zone.len()), (ResponseCode::NXDomain, 3));
}

#[test]
fn shared_names_contain_unreachable_tasks_until_another_one_is_ready() {
    use EndpointReadiness::*;
    for publish_not_ready in [false, true] {
        let mut zone = Zone::new(ZoneSettings { publish_not_ready, ..ZoneSettings::default() });
        zone.put(ZoneTask { readiness: Unreachable, ..task("/web", 1) });
        for (other, expected) in [
            (Terminating, set(["10.0.0.1"])),
            (NotReady, set(["10.0.0.1", "10.0.0.2"])),
            (Ready, set(["10.0.0.2"])),
        ] {
            zone.put(ZoneTask { readiness: other, ..task("/web", 2) });
            assert_eq!(answers(&zone, "web.marathon.mesos", RecordType::A), expected, "{other:?}");
            let services = answers(&zone, "_web._tcp.marathon.mesos", RecordType::SRV);
            assert_eq!(services.len(), expected.len(), "{other:?}");
        }
    }
}

#[test]
fn shared_names_contain_all_running_tasks_if_the_settings_say_so() {
    use EndpointReadiness::*;
    let settings = ZoneSettings { publish_not_ready: true, ..ZoneSettings::default() };
    let mut zone = Zone::new(settings);
    for (number, readiness) in [(1, Ready), (2, NotReady), (3, Terminating)] {
        zone.put(ZoneTask { readiness, ..task("/web", number) });
    }
    assert_eq!(answers(&zone, "web.marathon.mesos", RecordType::A), set(["10.0.0.1", "10.0.0.2"]));
}

#[test]
fn a_clone_keeps_what_it_had() {
    let mut zone = zone([task("/web", 1)]);
    let before = zone.clone();
    zone.remove(&task("/web", 1).id);
    assert_eq!(code(&zone, "web.marathon.mesos"), ResponseCode::NXDomain);
    assert_eq!(answers(&before, "web.marathon.mesos", RecordType::A), set(["10.0.0.1"]));
}

fn some_task() -> impl Strategy<Value = ZoneTask> {
    // The last two apps have the same digest.
    let apps = ["/web", "/a/b", "/b-a", "/x/a/b", "/a.b", "/b/a", "/a941088", "/a1003172"];
    let apps = proptest::sample::select(apps.to_vec());
    (apps, 1..5_u8).prop_map(|(app, number)| {
        let readiness = EndpointReadiness::ALL[usize::from(number) % EndpointReadiness::ALL.len()];
        ZoneTask { readiness, ..task(app, number) }
    })
}

proptest! {
    #[test]
    fn a_zone_without_tasks_equals_a_new_zone(tasks in vec(some_task(), 0..30)) {
        let mut zone = zone(tasks.clone());
        for task in &tasks {
            zone.remove(&task.id);
        }
        prop_assert_eq!(zone, Zone::new(ZoneSettings::default()));
    }

    #[test]
    fn the_order_of_changes_does_not_matter(tasks in vec(some_task(), 1..20), cut in 0..20_usize) {
        let gone = &tasks[..cut.min(tasks.len())];
        let mut changed = zone(tasks.clone());
        gone.iter().for_each(|task| changed.remove(&task.id));
        let left = tasks.iter().filter(|task| !gone.iter().any(|other| other.id == task.id));
        prop_assert_eq!(changed, zone(left.rev().cloned()));
    }

    #[test]
    fn every_task_is_found_by_all_its_names(tasks in vec(some_task(), 1..12)) {
        let zone = zone(tasks.iter().map(|task| ZoneTask { readiness: EndpointReadiness::Ready, ..task.clone() }));
        for task in &tasks {
            let ip = task.agent_ip.to_string();
            for host in names::host_names(task.id.app().unwrap()) {
                let short = format!("{host}.marathon.mesos");
                prop_assert!(answers(&zone, &short, RecordType::A).contains(&ip));
                let hash = names::task_hash(&task.id);
                let canonical = names::canonical_name(&host, &hash, &names::agent_suffix(&task.agent));
                let canonical = format!("{canonical}.marathon.slave.mesos");
                prop_assert_eq!(answers(&zone, &canonical, RecordType::A), set([&ip]));
                let service = format!("{}._tcp.marathon.mesos", names::service_label(&host));
                let ending = format!(":{}", task.host_ports[0]);
                prop_assert!(answers(&zone, &service, RecordType::SRV).iter().any(|t| t.ends_with(&ending)));
            }
        }
    }
}
