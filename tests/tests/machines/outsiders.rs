//! What a scan from a public address finds on installed machines with ufw, with firewalld and with neither.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, ensure};
use gantry_tests::{SshMachines, on_ssh_machines};
use harness::{packages, wait_until};
use serde_json::{Value, json};

/// Ports of SSH and of a program that is no task.
const OTHERS: [u16; 2] = [22, 9999];
const ROUTES: [u16; 2] = [80, 443];
/// Ports that tasks have published: a fixed one, and one of Compose's `ports`.
const PUBLISHED: [u16; 2] = [31_999, 8088];
/// Gantry's own ports, which need a token or a certificate. ufw and firewalld open them only to the cluster's machines.
const OWN: [u16; 3] = [5050, 5051, 5052];
/// The ports that tasks listen on without declaring them.
const UNDECLARED: [u16; 2] = [7001, 7002];

const PROJECT: &str = r#"name: shop
services:
  web:
    image: box
    command: [/busybox, httpd, -f, -p, "8000", -h, /]
    init: true
    ports: ["8088:8000"]
    x-routes: [{host: shop.internal, port: 8000, httpOnly: true}]
"#;

/// Returns an app that listens on each machine, over IPv4 and IPv6, on these ports.
fn app(id: &str, program: &str, ports: &[&str], mut fields: Value) -> Value {
    let servers = Vec::from_iter(ports.iter().map(|port| format!("{program} httpd -f -p {port} -h / &")));
    let script = servers.concat() + " wait";
    match fields.get("container") {
        Some(_) => fields["args"] = json!([program, "sh", "-c", script]),
        None => fields["cmd"] = script.into(),
    }
    (fields["id"], fields["cpus"], fields["mem"]) = (id.into(), 0.1.into(), 32.into());
    (fields["perAgent"], fields["taskKillGracePeriodSeconds"]) = (true.into(), 0.into());
    fields
}

fn deploy(machines: &SshMachines) -> anyhow::Result<()> {
    let image = || json!({"docker": {"image": "box"}});
    let mut bridged = json!({"container": image(), "networks": [{"mode": "container/bridge"}]});
    bridged["container"]["portMappings"] = json!([{"containerPort": 6379, "hostPort": 0}]);
    let fixed = json!({"container": image(), "requirePorts": true, "portDefinitions": [{"port": 31_999}]});
    let apps = json!([
        app("/bridged", "/busybox", &["6379"], bridged),
        app("/container", "/busybox", &["$PORT", "7001"], json!({"container": image()})),
        app("/process", "/usr/local/bin/busybox", &["$PORT", "7002"], json!({})),
    ]);
    // It comes first, so that no other task gets its port.
    fs::write(machines.home.join("fixed.json"), app("/fixed", "/busybox", &["$PORT"], fixed).to_string())?;
    fs::write(machines.home.join("apps.json"), apps.to_string())?;
    fs::write(machines.home.join("compose.yaml"), PROJECT)?;
    let build = "mkdir image; cp $(which busybox) image; printf 'FROM scratch\nCOPY busybox /' >image/Dockerfile; docker build -qt box image";
    machines
        .shell(&format!(
            "{build}; clusterctl images push box; clusterctl deploy fixed.json; clusterctl deploy apps.json; clusterctl compose up"
        ))
        .map(drop)
}

/// Gives a machine what it loses at a boot: a public IPv6 address, and another program that listens.
fn add_the_rest(machines: &SshMachines, number: u8) -> anyhow::Result<()> {
    let address = format!("ip address add 2001:db8::{number}/64 dev eth1 nodad");
    machines
        .on(
            &format!("m{number}"),
            &format!("{address}; systemd-run -q /usr/local/bin/busybox httpd -f -p 9999"),
        )
        .map(drop)
}

/// Returns the TCP ports that accept a connection.
fn scan(machines: &SshMachines, address: &str) -> anyhow::Result<BTreeSet<u16>> {
    let family = if address.contains(':') { "-6" } else { "" };
    // A firewall drops nearly all probes, which makes nmap slow down. Without one, this rate would drown the answers.
    let rate = if address.ends_with(".12") || address.ends_with("::3") {
        ""
    } else {
        "--min-rate 20000 --max-retries 1"
    };
    let report = machines.shell(&format!("nmap {family} -sS -Pn -n -p- --open {rate} {address}"))?;
    Ok(report.lines().filter_map(|line| line.split_once("/tcp")?.0.parse().ok()).collect())
}

fn resolves(machines: &SshMachines, number: u8) -> bool {
    let ask = format!("dig @198.51.100.{} +short +time=1 +tries=1 process.marathon.mesos", number + 9);
    machines.shell(&format!("{ask} | grep ^198 || {ask} +tcp | grep ^198")).is_ok()
}

/// Checks that an outsider finds exactly what is published on a machine. Only `m3` has no firewall of its own.
fn check_closed(machines: &SshMachines, number: u8) -> anyhow::Result<()> {
    let published = BTreeSet::from_iter([OTHERS, ROUTES, PUBLISHED].concat());
    let mut own = BTreeSet::from_iter(OWN.into_iter().filter(|_| number == 3));
    if machines.on(&format!("m{number}"), "systemctl is-active gantry-agent").is_err() {
        own.remove(&spec::wire::TRANSFER_PORT);
    }
    let found = scan(machines, &format!("198.51.100.{}", number + 9))?;
    ensure!(found == &published | &own, "m{number} has {found:?} open");
    let found = scan(machines, &format!("2001:db8::{number}"))?;
    // The load balancer, which also serves Compose's ports, listens on IPv4.
    ensure!(
        found == &BTreeSet::from(OTHERS) | &[PUBLISHED[0]].into(),
        "m{number} has {found:?} open over IPv6"
    );
    ensure!(!resolves(machines, number), "m{number} answers DNS");
    Ok(())
}

#[test]
fn a_scan_finds_only_published_ports_with_any_firewall_after_a_reboot_and_without_the_agent()
-> anyhow::Result<()> {
    packages::ensure_programs(&[("nmap", "nmap"), ("dig", "bind9-dnsutils")])?;
    on_ssh_machines(3, |machines| {
        machines.on("m3", "iptables -F INPUT")?;
        machines.shell(
            "sed -i '/^Host m3$/{n;/Proxy/d}' .ssh/config; ip address add 2001:db8::100/64 dev public nodad",
        )?;
        let allowed = [OTHERS, PUBLISHED].concat();
        let each =
            |command: &str| String::from_iter(allowed.iter().map(|port| format!("{command}{port}/tcp; ")));
        machines.on("m1", &(each("ufw allow ") + "ufw --force enable"))?;
        let rules = each("firewall-cmd --permanent --add-port=");
        machines.on(
            "m2",
            &format!(
                "systemctl enable --now firewalld; {rules} firewall-cmd --reload; systemctl restart docker"
            ),
        )?;
        for number in 1..=3 {
            machines.shell(&format!(
                "ssh m{number} install /dev/stdin /usr/local/bin/busybox <$(which busybox)"
            ))?;
            add_the_rest(machines, number)?;
        }
        machines.shell(
            "clusterctl init ssh://root@m1 ssh://root@m2 ssh://root@m3 --ip 198.51.100.10 --open-firewall",
        )?;
        deploy(machines)?;
        (1..=3).try_for_each(|number| check_closed(machines, number))?;
        let shown = machines.shell("clusterctl machines check")?;
        ensure!(
            ["31999", "8088", "/fixed"].iter().all(|part| shown.contains(part)) && !shown.contains("7001"),
            "{shown}"
        );

        // The cluster's machines and a private network reach everything.
        let tasks: Vec<api::TaskInfo> = serde_json::from_str(&machines.shell("clusterctl tasks -o json")?)?;
        let on_third = tasks.iter().filter(|task| task.host == "198.51.100.12" || task.host == "m3");
        let closed = BTreeSet::from_iter(on_third.flat_map(|task| task.ports.clone()).chain(UNDECLARED));
        ensure!(closed.len() >= 6, "{closed:?}");
        for port in &closed {
            let visit = format!("curl -sS -m 5 -o /dev/null 198.51.100.12:{port}");
            machines.on("m1", &visit)?;
            machines.shell(&format!("{visit} --interface 10.99.0.1"))?;
        }

        for number in 1..=3 {
            let name = format!("m{number}");
            machines.shell(&format!("clusterctl reboot {name} --withdraw-time 1s"))?;
            add_the_rest(machines, number)?;
            wait_until("its tasks", || machines.shell("clusterctl status | grep '^13/13 tasks'"))?;
            check_closed(machines, number).context("after a reboot")?;
        }
        for number in 1..=3 {
            machines.on(&format!("m{number}"), "systemctl stop gantry-agent")?;
            check_closed(machines, number).context("without the agent")?;
            machines.on(&format!("m{number}"), "systemctl start gantry-agent")?;
        }

        machines.shell("clusterctl firewall allow 198.51.100.1")?;
        wait_until("DNS", || resolves(machines, 3).then_some(()).context("no answer"))?;
        machines.shell("clusterctl uninstall -y --wipe ssh://root@m1 ssh://root@m2 ssh://root@m3")?;
        for name in &machines.names {
            ensure!(!machines.on(name, "nft list tables")?.contains("gantry"), "{name} has rules left");
        }
        assert_eq!(scan(machines, "198.51.100.12")?, OTHERS.into());
        Ok(())
    })
}
