//! Tests of the decisions of `init`, `join` and `upgrade`.

use serde_json::json;

use super::layout::{Facts, address_choices};
use super::upgrade_plan::Service::{Agent, Master};
use super::upgrade_plan::{ClusterView, Wellbeing, is_downgrade};

fn facts(lines: &str) -> Facts {
    Facts::parse(&lines.replace(", ", "\n"), 1000)
}

#[test]
fn a_machine_behind_nat_has_the_public_address_at_which_ssh_has_reached_it() {
    let public =
        |lines, ssh: &str| facts(lines).address_behind_nat(ssh.parse().unwrap()).map(|ip| ip.to_string());
    let private = "address 10.0.0.5, listener 0.0.0.0:22";
    assert_eq!(public(private, "203.0.113.7:22").as_deref(), Some("203.0.113.7"));
    assert_eq!(public(private, "192.168.1.7:22"), None);
    assert_eq!(public(private, "203.0.113.7:2201"), None, "a gateway forwards another port");
    assert_eq!(public("address 198.51.100.2, listener 0.0.0.0:22", "203.0.113.7:22"), None);
}

#[test]
fn a_private_network_of_all_machines_is_tried_first() {
    let choices = |first, second| format!("{:?}", address_choices(&[&facts(first), &facts(second)]));
    let both = "address 203.0.113.1, address 10.0.0.1";
    assert_eq!(
        choices(both, "address 192.168.0.2, address 10.0.0.2, address 198.51.100.2"),
        "[[10.0.0.1, 10.0.0.2], [203.0.113.1, 198.51.100.2]]"
    );
    assert!(choices(both, "address 198.51.100.2").starts_with("[[203.0.113.1, 198.51.100.2]"));
    let behind_nat =
        choices("address 10.0.2.15, address 192.168.56.1", "address 10.0.2.15, address 192.168.56.2");
    assert_eq!(behind_nat, "[[192.168.56.1, 192.168.56.2]]");
    assert_eq!(choices("address 10.0.0.9, agent 203.0.113.9", both), "[[203.0.113.9, 203.0.113.1]]");
    assert_eq!(choices(both, "address fd00::2"), "[]");
}

#[test]
fn a_listener_takes_a_port_only_at_its_address() {
    let machine = facts("listener 127.0.0.53%lo:53, listener *:80, listener [::]:81, listener 10.0.0.1:82");
    let taken = [53, 80, 81, 82, 83].map(|port| machine.is_port_taken("10.0.0.1".parse().ok(), port));
    assert_eq!(taken, [false, true, true, true, false]);
    assert!(machine.is_port_taken(None, 53));
}

#[test]
fn clocks_are_compared_between_machines_and_not_with_the_client() {
    let first = facts("hostname a, time 5000");
    assert!(facts("time 5060, lacks docker, docker-stopped").problems(&first).is_empty());
    assert!(facts("time 4939").problems(&first)[0].contains("by 61 s"));
    let unfit = facts("time 5000, hostname localhost, lacks systemd, docker-stopped, old-data /d");
    assert_eq!(unfit.problems(&first).len(), 4);
}

/// `a` leads.
fn view(down: &str) -> ClusterView {
    let master = |(name, level): (&str, u8)| {
        let fields = json!({"id": 1, "name": name, "role": "voter", "leader": name == "a", "reachable": name != down,
            "version": format!("0.5.0+level.{level}")});
        serde_json::from_value(fields).unwrap()
    };
    ClusterView { masters: [("a", 17), ("b", 16), ("c", 17)].map(master).into(), agents: Vec::new() }
}

#[test]
fn no_agent_is_ever_newer_than_a_master_and_the_leader_restarts_last() {
    let machines = [
        "master a, agent 10.0.0.1, switched master, switched agent",
        "master b, switched master",
        "master c",
    ]
    .map(facts);
    let machines = machines.each_ref();
    assert_eq!(view("").upgrade_order(&machines), [(1, Master), (2, Master), (0, Master), (0, Agent)]);
    assert_eq!(view("").rollback_order(&machines), [(0, Agent), (1, Master), (0, Master)]);
    assert_eq!(view("c").upgrade_order(&machines)[0], (2, Master));
    assert_eq!(machines.map(|machine| view("c").can_spare(machine)), [false, false, true]);
    assert_eq!(view("").other_masters(&machines[1..]), ["a"]);
    assert_eq!(view("").feature_level(), Some(16));
}

#[test]
fn versions_are_compared_by_number() {
    assert!(is_downgrade("0.10.0", "0.9.9"));
    assert!(!is_downgrade("0.9.9", "0.10.0") && !is_downgrade("0.5.0-rc1", "0.5.0"));
}

#[test]
fn machines_that_would_fail_later_are_refused_with_what_to_do() {
    for (lines, advice) in [
        ("system rocky, system rhel centos fedora, lacks docker", "dnf install -y docker-ce"),
        ("system ol, system fedora, lacks docker", "dnf install -y docker-ce"),
        (
            "system amzn, system centos rhel fedora, lacks docker, lacks packages",
            "install Docker and nftables yourself",
        ),
        ("docker-snap", "snap remove docker"),
        ("volumes-on tmpfs", "mount a disk"),
    ] {
        assert!(facts(lines).problems(&facts(""))[0].contains(advice), "{lines}");
    }
    assert!(facts("system fedora, lacks docker, volumes-on xfs").problems(&facts("")).is_empty());
}

#[test]
fn firewalld_blocks_containers_before_docker_27() {
    let blocks = |lines| super::firewall::blocks_containers(&facts(lines));
    assert!(blocks("firewall firewalld no, docker 26.1.5+dfsg1") && blocks("firewall firewalld no"));
    assert!(
        !blocks("firewall firewalld yes, docker 26.1.5")
            && !blocks("firewall firewalld no, docker 28.2.2")
            && !blocks("firewall ufw")
    );
    assert_eq!(
        facts("allowed 80,443/tcp, allowed 53").allowed_ports,
        ["80/tcp", "443/tcp", "53/tcp", "53/udp"]
    );
}

#[test]
fn an_upgrade_stops_at_a_new_problem_and_at_a_mirror_that_stands_still() {
    let state = |problems: &[&str], second: u8| {
        let problems = Vec::from_iter(
            problems.iter().map(|name| json!({"severity": "warning", "kind": "app", "name": name})),
        );
        let mirror = json!({"everySeconds": 10, "ageSeconds": 3, "takenAt": format!("2026-01-01T00:00:0{second}.000Z")});
        let volumes =
            serde_json::from_value(json!([{"state": "used", "owner": "/db", "mirror": mirror}])).unwrap();
        Wellbeing { status: serde_json::from_value(json!({"problems": problems})).unwrap(), volumes }
    };
    let check = |now: Wellbeing| {
        let checked =
            now.check_against(&state(&["/old"], 1), &state(&[], 2), std::time::Duration::from_secs(120));
        checked.err().map(|error| error.to_string()).unwrap_or_default()
    };
    assert_eq!(check(state(&["/old"], 3)), "");
    assert!(check(state(&["/new"], 3)).contains("/new has a new problem"));
    assert!(check(state(&[], 2)).contains("mirror of /db"));
}

#[test]
fn a_port_of_an_ingress_without_any_rule_is_a_missing_rule() {
    let missing = |lines: &str| {
        let machine = facts(&format!("ingress 0.0.0.0:80, ingress 0.0.0.0:443, {lines}"));
        super::firewall::missing_ingress_rule(&machine).unwrap_or_default()
    };
    assert_eq!(missing("firewall ufw, rule 22/tcp, rule Anywhere"), "ufw allow 80,443/tcp comment gantry");
    assert_eq!(missing("firewall ufw, rule 80, rule 443/udp"), "ufw allow 443/tcp comment gantry");
    assert_eq!(
        missing("firewall firewalld no, rule 80"),
        "firewall-cmd --add-port=443/tcp && firewall-cmd --permanent --add-port=443/tcp"
    );
    for open in [
        "firewall ufw, rule 80,443/tcp",
        "firewall ufw, rule 1:65535",
        "firewall firewalld no, rule 80-443/tcp",
        "",
    ] {
        assert_eq!(missing(open), "", "{open}");
    }
    assert_eq!(super::firewall::missing_ingress_rule(&facts("firewall ufw, ingress 127.0.0.1:80")), None);
}

#[test]
fn a_dynamic_program_needs_the_glibc_that_it_names() {
    let program = |segment: u8| {
        let mut elf = [0; 64 + 56];
        elf[..4].copy_from_slice(b"\x7fELF");
        (elf[32], elf[54], elf[56], elf[64]) = (64, 56, 1, segment);
        [&elf[..], b"GLIBC_2.2.5\0GLIBC_2.39\0GLIBC_2.4\0"].concat()
    };
    assert_eq!([1, 3].map(|segment| super::binary::needed_glibc(&program(segment))), [None, Some(39)]);
    assert_eq!(super::binary::needed_glibc(b"\x7fELF"), None);
    assert_eq!(facts("glibc 2.36").glibc, Some(36));
}

#[test]
fn each_distribution_gets_its_own_package_of_docker() {
    let packages = ["system amzn, system fedora", "system fedora"].map(|lines| facts(lines).docker_rpm());
    assert_eq!(packages, ["docker", "moby-engine"]);
}
