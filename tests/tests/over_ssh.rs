//! `init`, `join`, `upgrade` and `uninstall` from a laptop, on machines with OpenSSH and systemd.

mod main_job;
mod one_server;

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use gantry_tests::{SshMachines, on_ssh_machines};
use harness::{last_release, wait_until};
use serde_json::{Value, json};

const ALL: &str = "ssh://m1 ssh://ann@m2 ssh://m3:22";
const NAMES: [&str; 3] = ["m1", "m2", "m3"];
const PROJECT: &str = r#"name: shop
services:
  web:
    build: image
    init: true
    command: [/busybox, sh, -c, "echo hello >/data/index.html; exec /busybox httpd -f -p 8000 -h /data"]
    ports: ["8080:8000"]
    volumes: ["data:/data"]
    x-routes: [{host: shop.internal, port: 8000}]
volumes:
  data:
"#;
/// Prints all that Gantry has left on a machine.
const TRACES: &str = "{ find /etc /usr/local /run /var/lib /var/backups /sys/fs/cgroup -maxdepth 4 ! -path '/var/lib/gantry-agent/volumes/*'; \
    ps -eo args; ip link; ip rule; nft list ruleset; iptables-save; docker ps -a; docker images; docker network ls; } 2>/dev/null | \
    grep -v 'grep' | grep -E 'gantry|clusterctl|busybox|10.208' || true";

fn assert_fails(machines: &SshMachines, script: &str, reason: &str) {
    let error = machines.shell(script).expect_err(script).to_string();
    assert!(error[script.len()..].contains(reason), "{error}");
}

/// Returns one key of all masters, agents or tasks, sorted.
fn listed(machines: &SshMachines, verb: &str, key: &str) -> anyhow::Result<Vec<String>> {
    let answer: Value = serde_json::from_str(&machines.on("m1", &format!("clusterctl -o json {verb}"))?)?;
    let items = answer.get(verb).unwrap_or(&answer).as_array().context("not a list")?;
    let mut values: Vec<_> = items.iter().filter_map(|item| item[key].as_str().map(str::to_owned)).collect();
    values.sort();
    Ok(values)
}

#[test]
fn bare_machines_serve_a_project_after_three_commands_and_uninstall_leaves_the_volumes() -> anyhow::Result<()>
{
    on_ssh_machines(4, |machines| {
        fs::write(machines.home.join("compose.yaml"), PROJECT)?;
        machines.shell(
            "mkdir image; cp $(which busybox) image; printf 'FROM scratch\nCOPY busybox /' >image/Dockerfile",
        )?;
        print!("{}", machines.shell(&format!("clusterctl init {ALL}"))?);
        machines.shell("clusterctl compose up")?;
        wait_until("the CA", || machines.shell("clusterctl routes --local-ca >ca.pem"))?;
        let get = |ip: &str| {
            let curl = format!("curl -fsS -m 10 --cacert ca.pem --connect-to ::{ip} https://shop.internal");
            wait_until("the route", || machines.shell(&curl))
        };
        for ip in ["10.99.0.10", "10.99.0.11", "10.99.0.12"] {
            assert_eq!(get(ip)?, "hello\n");
        }

        machines.shell("clusterctl join ssh://m4")?;
        assert_eq!(get("10.99.0.13")?, "hello\n");
        assert_eq!(listed(machines, "masters", "name")?, NAMES);
        let holder = listed(machines, "tasks", "machine")?.remove(0);
        let (leaving, address) = if holder == "m2" { ("m3", "ssh://m3:22") } else { ("m2", "ssh://ann@m2") };
        assert_fails(machines, &format!("clusterctl uninstall {address}"), "in the context m1");
        assert_fails(machines, &format!("clusterctl uninstall -y ssh://root@{leaving}"), "would miss");
        let with_volume = ALL.split(' ').find(|address| address.contains(&holder)).context("no holder")?;
        assert_fails(machines, &format!("clusterctl uninstall -y {with_volume}"), "has volumes on");
        machines.shell(&format!("clusterctl uninstall -y {address} ssh://m4"))?;
        assert_eq!(listed(machines, "masters", "name")?.len(), 2);
        assert_eq!(listed(machines, "agents", "hostname")?.len(), 2);
        machines.shell(&format!("clusterctl join {address}"))?;
        assert_eq!(listed(machines, "masters", "name")?, NAMES);

        machines.shell(&format!("clusterctl uninstall -y {ALL}"))?;
        for name in ["m1", "m2", "m3", "m4"] {
            let kept =
                if name == holder { "/var/lib/gantry-agent\n/var/lib/gantry-agent/volumes\n" } else { "" };
            assert_eq!(machines.on(name, TRACES)?, kept, "{name}");
        }
        assert_eq!(
            machines.on(&holder, "find /var/lib/gantry-agent -name index.html | xargs cat")?,
            "hello\n"
        );
        machines.shell(&format!("clusterctl uninstall -y --wipe ssh://{holder}"))?;
        assert_eq!(machines.on(&holder, TRACES)?, "");
        Ok(())
    })
}

#[test]
fn init_checks_all_machines_first_and_continues_after_a_cut_at_each_step() -> anyhow::Result<()> {
    on_ssh_machines(3, |machines| {
        let init = format!("clusterctl init {ALL}");
        assert_fails(machines, "clusterctl init ssh://m1 'ssh://m2;true'", "write an SSH address");
        assert_fails(machines, "clusterctl init ssh://m1 ssh://guest@m2", "sudo needs no password");
        assert_fails(machines, "clusterctl init ssh://m1 ssh://ann@m1", "also called m1");
        assert_fails(machines, &format!("{init} --http-port 22"), "port 22 is in use");
        let rule = "INPUT -p tcp --dport 5050 -j REJECT --reject-with icmp-host-prohibited";
        machines.on("m3", &format!("iptables -A {rule}"))?;
        assert_fails(machines, &init, "cannot reach 10.99.0.12 port 5050");
        machines.on("m3", &format!("iptables -D {rule}"))?;
        // The machines reach no package mirror.
        machines.write_program(
            "apt-get",
            "#!/bin/sh\ncase $* in install*docker.io) cp /root/docker /usr/bin; esac",
        )?;
        machines
            .shell("ssh m2 'mv /usr/bin/docker /root; install /dev/stdin /usr/local/bin/apt-get' <apt-get")?;
        assert_fails(machines, &init, "missing on m2");
        for name in NAMES {
            assert_eq!(machines.on(name, TRACES)?, "", "{name}");
        }

        fs::hard_link(machines.home.join("bin/clusterctl"), machines.home.join("a $(b); c"))?;
        let cuts = machines.repeat_with_cuts(&format!("{init} --install-docker --binary 'a $(b); c'"))?;
        assert!(cuts >= 15, "{cuts} cuts");
        assert_eq!(listed(machines, "masters", "role")?, ["voter"; 3]);
        assert_eq!(listed(machines, "agents", "hostname")?, NAMES);
        machines.shell("clusterctl network check")?;
        assert!(!machines.on("m1", "cat /etc/gantry/master.conf")?.contains("bootstrap"));
        let token = machines.on("m2", "sed -n 's/^token = //p' /etc/gantry/master.conf")?;
        assert!(!fs::read_to_string(machines.home.join("ssh.log"))?.contains(token.trim()));
        assert!(!machines.shell(&init)?.contains("starting"));
        assert_fails(machines, "clusterctl init ssh://m2", "already belongs to a cluster");
        Ok(())
    })
}

/// Installs the last release. `old` is its client on the laptop.
fn install_by_hand(machines: &SshMachines) -> anyhow::Result<()> {
    machines.shell(&format!("strip '{}' -o old", last_release()?.display()))?;
    machines.shell(
        "for name in m1 m2 m3; do ssh $name install /dev/stdin /usr/local/bin/clusterctl <old; done",
    )?;
    let printed = machines.on("m1", "clusterctl init --ip 10.99.0.10 --ingress")?;
    let join = printed.lines().find(|line| line.contains("clusterctl join")).context("no join command")?;
    for name in ["m2", "m3"] {
        machines.on(name, &format!("{join} --ingress"))?;
    }
    machines.shell("ssh m1 clusterctl network enable; ssh m1 clusterctl ca show >ca.pem")?;
    let created: Value = serde_json::from_str(&machines.on("m1", "clusterctl -o json tokens create admin")?)?;
    let masters = "https://10.99.0.10:8080,https://10.99.0.11:8080,https://10.99.0.12:8080";
    let client = format!(
        "#!/bin/sh\nCLUSTERCTL_TOKEN={} exec ./old --ca ca.pem --master {masters} \"$@\"",
        created["token"]
    );
    machines.write_program("bin/old", &client)
}

/// Deploys web servers whose program and page come from the store.
fn deploy_site(machines: &SshMachines, name: &str) -> anyhow::Result<()> {
    let app = json!({
        "id": format!("/{name}/web"), "cmd": "exec site/busybox httpd -f -p $PORT -h site", "instances": 3, "cpus": 0.1, "mem": 32,
        "files": [{"source": name, "target": "site", "readOnly": true}],
        "healthChecks": [{"path": "/", "intervalSeconds": 2, "maxConsecutiveFailures": 30}],
        "routes": [{"host": format!("{name}.internal"), "httpOnly": true}],
    });
    let files = format!("mkdir {name}; cp $(which busybox) {name}; echo {name} >{name}/index.html");
    machines.shell(&format!("{files}; echo '{app}' >app.json; old deploy app.json"))?;
    wait_until("the route", || get_site(machines, name))
}

fn get_site(machines: &SshMachines, name: &str) -> anyhow::Result<()> {
    let pages = machines.shell(&format!(
        "curl -fsS --fail-early -m 60 -H 'Host: {name}.internal' 'http://10.99.0.[10-12]/?[1-5]'"
    ))?;
    ensure!(pages.lines().filter(|line| *line == name).count() == 15, "{pages}");
    Ok(())
}

/// Does `work` while clients write to the masters and send requests to every ingress. None may fail, and no write may be lost.
fn under_load(
    machines: &SshMachines,
    work: impl FnOnce() -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    let is_done = AtomicBool::new(false);
    let repeat = |request: &dyn Fn(usize) -> anyhow::Result<()>| {
        let mut count = 0;
        while !is_done.load(Ordering::Relaxed) {
            request(count)?;
            count += 1;
            std::thread::sleep(Duration::from_millis(100));
        }
        anyhow::Ok(count)
    };
    let write = |number| {
        let app = json!({"id": format!("/written/n{number}"), "cmd": "true", "instances": 0});
        // The client of 0.4.0 dies of SIGPIPE if it writes to a master that has just stopped.
        machines
            .shell(&format!("until echo '{app}' | old deploy --detach -; do [ $? = 141 ]; done"))
            .map(drop)
    };
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| repeat(&write));
        let reader = scope.spawn(|| repeat(&|_| get_site(machines, "before")));
        let worked = scope.spawn(work).join();
        is_done.store(true, Ordering::Relaxed);
        worked.unwrap()?;
        let writes = writer.join().unwrap()?;
        println!("{writes} writes, {} requests", 15 * reader.join().unwrap()?);
        assert_eq!(
            listed(machines, "apps", "id")?.iter().filter(|id| id.starts_with("/written/")).count(),
            writes
        );
        Ok(())
    })
}

/// Checks that the services run the installed binary, which is this file of the laptop, and that no upgrade is left.
fn assert_all_run(machines: &SshMachines, file: &str) -> anyhow::Result<()> {
    let hashes = "test ! -e /usr/local/libexec/gantry; cksum </usr/local/bin/clusterctl; \
        for pid in $(systemctl show --value -p MainPID gantry-master gantry-agent); do cksum </proc/$pid/exe; done";
    for name in NAMES {
        assert_eq!(
            machines.on(name, hashes)?,
            machines.shell(&format!("cksum <{file}"))?.repeat(3),
            "{name}"
        );
    }
    Ok(())
}

#[test]
fn a_failed_an_undone_and_a_finished_upgrade_lose_no_write_and_fail_no_request() -> anyhow::Result<()> {
    last_release()?;
    on_ssh_machines(3, |machines| {
        install_by_hand(machines)?;
        deploy_site(machines, "before")?;
        let tasks = listed(machines, "tasks", "id")?;
        let old_versions = listed(machines, "masters", "version")?;
        let upgrade = format!("clusterctl upgrade {ALL}");
        under_load(machines, || {
            assert_fails(machines, "clusterctl upgrade ssh://m1 ssh://m2", "10.99.0.12");
            assert_fails(
                machines,
                &format!("{upgrade} --binary /bin/false"),
                "ssh://m1: the binary does not run",
            );
            machines.write_program("exits", "#!/bin/sh\necho clusterctl 9.0.0; [ $1 != master ]")?;
            let error = machines.shell(&format!("{upgrade} --binary exits")).unwrap_err().to_string();
            assert!(
                error.contains("the master exits") && error.matches("with 9.0.0").count() == 1,
                "{error}"
            );
            assert_eq!(machines.on("m1", "clusterctl masters")?.matches(" yes ").count(), 3);

            print!("{}", machines.shell(&format!("{upgrade} --hold"))?);
            let level = old_versions[0].split_once('+').context("no level")?.1;
            assert_eq!(
                listed(machines, "masters", "version")?,
                vec![format!("{}+{level}", env!("CARGO_PKG_VERSION")); 3]
            );
            deploy_site(machines, "held")?;
            print!("{}", machines.shell(&format!("{upgrade} --rollback"))?);
            assert_all_run(machines, "old")?;
            assert_eq!(listed(machines, "masters", "version")?, old_versions);
            // The old agents stop tasks that the new ones have started, and read what those have stored.
            machines.shell("old restart /held/web")?;
            get_site(machines, "held")?;
            machines.shell("old remove /held/web; old network check")?;

            print!("{}", machines.shell(&upgrade)?);
            assert_all_run(machines, "bin/clusterctl")
        })?;
        assert_eq!(listed(machines, "masters", "version")?, vec![state::MasterInfo::own_version(); 3]);
        assert_eq!(listed(machines, "tasks", "id")?, tasks);
        assert_fails(machines, &format!("{upgrade} --rollback"), "no upgrade is in progress");
        assert!(machines.shell(&upgrade)?.contains("already"));
        Ok(())
    })
}

#[test]
fn an_upgrade_continues_after_a_cut_at_each_step() -> anyhow::Result<()> {
    last_release()?;
    on_ssh_machines(3, |machines| {
        install_by_hand(machines)?;
        machines.shell(&format!("clusterctl contexts add prod {ALL}"))?;
        let cuts = machines.repeat_with_cuts("clusterctl upgrade")?;
        assert!(cuts >= 15, "{cuts} cuts");
        assert_eq!(listed(machines, "masters", "version")?, vec![state::MasterInfo::own_version(); 3]);
        assert_all_run(machines, "bin/clusterctl")
    })
}

#[test]
fn an_upgrade_first_shows_what_it_closes_and_its_advice_keeps_that_open() -> anyhow::Result<()> {
    last_release()?;
    on_ssh_machines(3, |machines| {
        install_by_hand(machines)?;
        deploy_site(machines, "before")?;
        let urgent = json!({"id": "/research/train", "cmd": "true", "instances": 0, "priority": 5,
            "routes": [{"host": "train.internal", "basicAuth": {"users": "ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="}}]});
        let db = json!({"id": "/shop/db", "instances": 0, "container": {"docker": {"image": "db"}},
            "networks": [{"mode": "container", "name": "gantry"}]});
        machines.shell(&format!("echo '[{urgent}, {db}]' | old deploy -"))?;
        machines
            .shell("for name in ann bob; do old tokens create deploy --group /research --name $name; done")?;
        let tasks: Vec<api::TaskInfo> = serde_json::from_str(&machines.shell("old tasks -o json")?)?;
        let port = tasks[0].ports[0];
        let visit =
            || machines.shell(&format!("curl -s -m 1 'http://198.51.100.[10-12]:{port}' | grep before"));
        visit()?;

        let plan = format!("clusterctl upgrade {ALL} --plan");
        let notice = machines.shell(&plan)?;
        for part in [&format!(":{port}"), "train.internal of /research/train", "ann, bob in /research"] {
            ensure!(notice.contains(part), "{part}: {notice}");
        }
        assert_all_run(machines, "old")?;
        let policies =
            Vec::from_iter(notice.lines().filter_map(|line| line.split_once("clusterctl policies")));
        ensure!(policies.len() == 2, "{notice}");
        for (_, rest) in policies {
            machines.shell(&format!("old policies{rest}"))?;
        }
        ensure!(!machines.shell(&plan)?.contains("policies"));

        machines.shell(&format!("clusterctl upgrade {ALL} --allow 198.51.100.1"))?;
        visit()?;
        machines.on("m1", "clusterctl firewall remove 198.51.100.1")?;
        wait_until("the closed port", || visit().err().context("it is open"))?;
        assert_eq!(listed(machines, "tasks", "id")?.len(), tasks.len());
        ensure!(listed(machines, "tasks", "id")?.contains(&tasks[0].id), "a task has restarted");
        get_site(machines, "before")
    })
}
