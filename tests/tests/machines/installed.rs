//! `machines check`, `machines replace` and `reboot` on Debian machines with systemd.

use std::fs;

use anyhow::{Context, ensure};
use gantry_tests::{SshMachines, on_ssh_machines};
use harness::{Daemon, packages, wait_until};

use super::READY;

const PROJECT: &str = r#"name: shop
x-base: &base {build: image, init: true, restart: always}
services:
  web:
    <<: *base
    command: [/busybox, sh, -c, "until /busybox timeout 2 /busybox wget -O /index.html db:8000; do /busybox sleep 1; done; exec /busybox httpd -f -p 8000 -h /"]
    healthcheck: {test: [CMD, /busybox, wget, -qO-, "127.0.0.1:8000"], interval: 1s, start_period: 1m}
    deploy: {replicas: 3}
    ports: ["8088:8000"]
    x-routes: [{host: shop.internal, port: 8000, httpOnly: true}]
  db:
    <<: *base
    command: [/busybox, sh, -c, "echo hello >>/data/index.html; exec /busybox httpd -f -p 8000 -h /data"]
    volumes: ["data:/data"]
    x-mirror: {everySeconds: 2}
volumes:
  data:
"#;
const INIT: &str = "clusterctl init ssh://root@m1 ssh://root@m2 ssh://root@m3";

fn deploy(machines: &SshMachines) -> anyhow::Result<String> {
    fs::write(machines.home.join("compose.yaml"), PROJECT)?;
    machines.shell("mkdir image; cp $(which busybox) image; printf 'FROM scratch\nCOPY busybox /' >image/Dockerfile; clusterctl compose up 2>&1")
}

fn error_of(machines: &SshMachines, script: &str) -> String {
    machines.shell(script).expect_err(script).to_string()[script.len()..].to_owned()
}

fn host_of_data(machines: &SshMachines) -> anyhow::Result<String> {
    let volumes: Vec<api::VolumeInfo> = serde_json::from_str(&machines.shell("clusterctl volumes -o json")?)?;
    ensure!(volumes[0].mirror.as_ref().is_some_and(|mirror| mirror.taken_at.is_some()), "{volumes:?}");
    Ok(volumes[0].host.clone())
}

#[test]
fn init_opens_ufw_and_firewalld_and_the_project_works_across_machines_and_an_upgrade_of_docker()
-> anyhow::Result<()> {
    on_ssh_machines(3, |machines| {
        machines.on("m1", "ufw allow 22/tcp; ufw --force enable")?;
        machines
            .on("m2", "systemctl enable --now firewalld; systemctl restart docker; chsh -s /usr/bin/tcsh")?;
        machines.on(
            "m3",
            "systemctl enable --now firewalld; systemctl restart docker; systemctl disable docker",
        )?;
        let refusal = error_of(machines, INIT);
        assert!(
            refusal.contains("cannot reach 10.99.0.10 port 53, 5050, 5051, 5052, 31000, 32000"),
            "{refusal}"
        );
        // One command is pasted, and the others are left to the flag.
        machines
            .shell(refusal.lines().find(|line| line.contains("ssh ssh://root@m1")).context("no command")?)?;
        print!("{}", machines.shell(&format!("{INIT} --open-firewall"))?);
        let printed = deploy(machines)?;
        assert!(printed.contains("tcp://198.51.100.1") && printed.contains("machines check"), "{printed}");
        let check = machines.shell("clusterctl machines check")?;
        let rules = check.lines().filter_map(|line| line.split_once("while its task runs here: "));
        rules.into_iter().try_for_each(|(_, rule)| machines.shell(rule).map(drop))?;
        assert!(!machines.shell("clusterctl machines check")?.contains("warning"));
        let visit = "curl -fsS -m 10 --fail-early 'http://198.51.100.[10-12]:8088'; curl -fsS -m 10 -H Host:shop.internal 'http://198.51.100.[10-12]'";
        assert_eq!(machines.shell(visit)?, "hello\n".repeat(6));

        // Debian 13 has Docker 26. The laptop's may be newer.
        if machines.shell("docker version -f '{{.Server.Version}}'")?.as_str() >= "28" {
            for name in ["m1", "m3"] {
                let script =
                    "systemctl stop docker; install /dev/stdin /usr/sbin/dockerd; systemctl start docker";
                machines.shell(&format!("ssh {name} '{script}' <$(which dockerd)"))?;
            }
            wait_until("all tasks", || {
                machines.shell("clusterctl status | grep '^4/4 tasks'; clusterctl status | grep 'no problems'; clusterctl network check")
            })?;
            machines.shell("clusterctl compose restart web")?;
            wait_until("the site", || machines.shell(visit))?;
        }
        // The rules and Docker are back after a reboot.
        machines.shell("clusterctl reboot m3 --withdraw-time 1s; clusterctl machines check")?;
        machines.on("m1", "iptables -I INPUT -p udp --dport 51830 -j DROP")?;
        assert!(error_of(machines, "clusterctl machines check").contains("m1"));
        machines.on("m1", "iptables -D INPUT 1")?;
        machines.on("m2", "systemctl stop gantry-agent")?;
        wait_until("its absence", || machines.shell("clusterctl machines | grep down"))?;
        assert!(error_of(machines, "clusterctl machines check").contains("m2"));
        Ok(())
    })
}

#[test]
fn a_living_and_a_dead_machine_are_replaced_and_a_colleagues_context_follows() -> anyhow::Result<()> {
    on_ssh_machines(4, |machines| {
        machines.on("m3", "iptables -F INPUT")?;
        machines.shell(&format!("sed -i '/^Host m3$/{{n;/Proxy/d}}' .ssh/config; {INIT} --host-dns"))?;
        machines.shell(
            "XDG_CONFIG_HOME=ann clusterctl contexts add prod ssh://ann@m1 ssh://ann@m2 ssh://ann@m3",
        )?;
        deploy(machines)?;
        let old = wait_until("a mirror", || host_of_data(machines))?;
        assert!(
            error_of(machines, "clusterctl machines replace m9 ssh://root@m4 -y").contains("no machine m9")
        );
        assert!(error_of(machines, "clusterctl machines replace m2 ssh://root@m1 -y").contains("already"));
        let replace = format!(
            "clusterctl masters transfer {old} || true; clusterctl machines replace {old} ssh://root@m4 -y"
        );
        let cuts = machines.repeat_with_cuts(&replace)?;
        assert!(cuts >= 10, "{cuts} cuts");
        assert!(machines.shell(&replace)?.contains("already"));
        assert!(machines.on(&old, "pgrep clusterctl").is_err());
        machines.on("m4", "systemctl is-enabled gantry-dns")?;
        let is_whole = || {
            let script = "clusterctl status | grep '3/3 masters reachable, 3/3 agents'; clusterctl exec /shop/db -- /busybox grep -c hello /data/index.html";
            wait_until("the database", || machines.shell(script))?;
            machines.shell("XDG_CONFIG_HOME=ann clusterctl upgrade | grep already")?;
            host_of_data(machines)
        };
        let dead = is_whole()?;

        // It is installed anew, and keeps its name and its address.
        machines.shell(&format!("clusterctl masters transfer {dead} || true; machine {dead} new"))?;
        wait_until("its absence", || machines.shell("clusterctl machines | grep down"))?;
        assert!(
            error_of(machines, &format!("clusterctl uninstall -y ssh://root@{dead}"))
                .contains("machines remove")
        );
        machines.shell(&format!("machine {dead} on"))?;
        print!(
            "{}",
            machines.shell(&format!(
                "clusterctl machines replace {dead} ssh://root@{dead} --machine-is-off -y"
            ))?
        );
        let dead = is_whole()?;

        machines.shell(&format!("machine {dead} off; machine {old} new; machine {old} on"))?;
        wait_until("its absence", || machines.shell("clusterctl machines | grep down"))?;
        let printed = machines.shell(&format!("clusterctl join ssh://root@{old}"))?;
        let advice = printed
            .lines()
            .find_map(|line| line.split_once(&format!("give its seat to {old}: ")))
            .context("no advice")?;
        machines.shell(&format!("{} --machine-is-off -y", advice.1))?;
        is_whole()?;

        machines.shell(&format!("machine {dead} on"))?;
        wait_until("its return", || {
            machines.shell("clusterctl status | tr -s ' \n' ' ' | grep 'drained for its removal'")
        })?;
        wait_until("its copy", || machines.shell("clusterctl volumes | grep copy-"))?;
        let remove = format!("clusterctl machines remove {dead} -y");
        let refusal = error_of(machines, &remove);
        assert!(
            refusal.contains("`clusterctl volumes remove copy-") && !refusal.contains("--wipe"),
            "{refusal}"
        );
        assert!(machines.shell(&format!("{remove} --wipe"))?.contains("uninstalled"));
        is_whole().map(drop)
    })
}

#[test]
fn a_reboot_behind_haproxy_fails_no_request_and_continues_after_an_interruption() -> anyhow::Result<()> {
    packages::ensure_programs(&[("haproxy", "haproxy")])?;
    on_ssh_machines(3, |machines| {
        machines.shell(INIT)?;
        deploy(machines)?;
        let servers =
            [10, 11, 12].map(|number| format!("  server m{number} 198.51.100.{number}:80 check\n")).concat();
        let config = format!(
            "defaults\n  mode http\n  retries 0\n  timeout connect 2s\n  timeout client 9s\n  timeout server 9s\n\
             listen shop\n  bind 127.0.0.1:8000\n  option httpchk GET {READY}\n{servers}"
        );
        fs::write(machines.home.join("haproxy.cfg"), config)?;
        let _haproxy = Daemon::start(
            machines.command("haproxy").args(["-db", "-f", "haproxy.cfg"]),
            &machines.home.join("haproxy.log"),
        )?;
        let visit = "curl -fsS -m 10 -H Host:shop.internal 127.0.0.1:8000";
        wait_until("the site", || machines.shell(visit))?;
        let script = format!(
            "while [ ! -e over ]; do {visit} >>served 2>>failed || true; sleep 0.05; done &
            trap 'touch over; wait' EXIT
            clusterctl reboot m2 2>&1 & until clusterctl machines | grep -q drain; do sleep 0.5; done; kill -KILL $!
            clusterctl status | tr -s ' \n' ' ' | grep 'drained for a reboot'
            clusterctl reboot 2>&1"
        );
        print!("{}", machines.shell(&script)?);
        println!("{} requests", fs::read_to_string(machines.home.join("served"))?.lines().count());
        assert_eq!(fs::read_to_string(machines.home.join("failed"))?, "");

        machines.on("m2", "systemctl mask docker.service docker.socket")?;
        assert!(
            error_of(machines, "clusterctl reboot m2 --timeout 45s --withdraw-time 1s")
                .contains("returned with a new fault")
        );
        Ok(())
    })
}
