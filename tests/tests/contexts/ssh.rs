//! Contexts over OpenSSH, and `reboot`, on machines with systemd.

use std::sync::atomic::{AtomicBool, Ordering};

use gantry_tests::{SshMachines, on_ssh_machines};

use super::*;

const PROJECT: &str = r#"name: shop
x-context: m1
services:
  web:
    build: image
    init: true
    command: [/busybox, httpd, -f, -p, "8000", -h, /site]
    ports: ["8080:8000"]
    volumes: ["./site:/site:ro"]
    healthcheck: {test: [CMD, /busybox, wget, -qO-, "127.0.0.1:8000"], interval: 1s}
    deploy: {replicas: 3}
  db:
    build: image
    init: true
    command: [/busybox, httpd, -f, -p, "127.0.0.1:8000", -h, /data]
    volumes: ["data:/data"]
volumes:
  data:
"#;

#[test]
fn a_cluster_without_a_public_api_is_used_rebalanced_and_rebooted() -> anyhow::Result<()> {
    on_ssh_machines(3, |machines| {
        fs::write(machines.home.join("compose.yaml"), PROJECT)?;
        machines.shell(
            "iptables -A OUTPUT -p tcp --dport 5050:5052 -j REJECT
            mkdir image site; echo hello >site/index.html; cp $(which busybox) image
            printf 'FROM scratch\nCOPY busybox /' >image/Dockerfile
            clusterctl init ssh://m1 ssh://ann@m2 ssh://m3
            clusterctl agents cordon m2; clusterctl agents cordon m3; clusterctl compose up",
        )?;
        use_as_guest(machines)?;
        rebalance_under_load(machines)?;
        reboot(machines)
    })
}

/// Streams of each kind, with a group's token and an account without sudo behind the jump host.
fn use_as_guest(machines: &SshMachines) -> anyhow::Result<()> {
    machines.shell(
        "clusterctl contexts share deploy --group /shop --via ssh://guest@m3 >shared; export CLUSTERCTL_CONTEXT=$(cat shared)
        head -c 20000000 /dev/urandom >data; cp data site; clusterctl compose up
        clusterctl exec /shop/db -- /busybox cat <data | cmp - data
        clusterctl cp data /shop/db:/data/file
        clusterctl volumes backup /shop/db db.tar
        clusterctl logs /shop/web",
    )?;
    // The backup restarts the task.
    wait_until("the task", || machines.shell("clusterctl exec /shop/db -- /busybox rm -f /data/file"))?;
    machines.shell("CLUSTERCTL_CONTEXT=$(cat shared) clusterctl volumes restore /shop/db db.tar")?;
    wait_until("the task", || {
        machines.shell("clusterctl exec /shop/db -- /busybox wget --spider 127.0.0.1:8000/file")
    })?;
    let mut forward = machines.command("clusterctl");
    forward.env("CLUSTERCTL_CONTEXT", machines.shell("cat shared")?).args(["forward", "/shop/db", "0:8000"]);
    let (_forward, address) = listening(&mut forward, &machines.home.join("forward.log"))?;
    machines.shell(&format!("curl -fsS {address}/file | cmp - data"))?;
    let stranger =
        "CLUSTERCTL_CONTEXT=$(clusterctl contexts share view --via ssh://stranger@m1) clusterctl apps";
    assert_fails(machines.shell(stranger), "Permission denied");
    Ok(())
}

fn hosts_of_web(machines: &SshMachines) -> anyhow::Result<Vec<String>> {
    let tasks: Vec<api::TaskInfo> =
        serde_json::from_str(&machines.shell("clusterctl tasks /shop/web -o json")?)?;
    let mut hosts: Vec<_> = tasks.into_iter().map(|task| task.machine_name().to_owned()).collect();
    hosts.sort();
    Ok(hosts)
}

/// Runs a script while no request to `m3` may fail.
fn under_load(machines: &SshMachines, text: &str) -> anyhow::Result<()> {
    let get = || harness::http::tcp(([10, 99, 0, 12], 8080), "GET", "/", &[])?.success();
    wait_until("the port", get)?;
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                get().context("a request has failed")?;
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
            Ok(())
        });
        let ran = machines.shell(text);
        is_done.store(true, Ordering::Relaxed);
        print!("{}", ran?);
        load.join().unwrap()
    })
}

fn rebalance_under_load(machines: &SshMachines) -> anyhow::Result<()> {
    assert_eq!(hosts_of_web(machines)?, ["m1"; 3]);
    under_load(
        machines,
        "clusterctl agents resume m2; clusterctl agents resume m3; clusterctl rebalance 2>&1",
    )?;
    assert_eq!(hosts_of_web(machines)?, ["m1", "m2", "m3"]);
    Ok(())
}

fn reboot(machines: &SshMachines) -> anyhow::Result<()> {
    let boot_ids =
        || ["m1", "m2", "m3"].map(|name| machines.on(name, "cat /proc/sys/kernel/random/boot_id").unwrap());
    let before = boot_ids();
    // m1 has the volume, and is the jump host of m3.
    under_load(machines, "clusterctl agents cordon m1; clusterctl reboot m1 m2 2>&1")?;
    let after = boot_ids();
    assert_eq!([0, 1, 2].map(|at| before[at] == after[at]), [false, false, true]);
    machines.shell("clusterctl exec /shop/db -- /busybox cat /data/file | cmp - data")?;
    assert_eq!(
        machines.shell("clusterctl agents | awk '/cordoned|drain/ { print $2, $3 }'")?,
        "m1 connected,cordoned\n"
    );
    assert!(hosts_of_web(machines)?.contains(&"m2".to_owned()));

    // A run holds its machine, which then returns to service.
    machines.shell("clusterctl agents cordon m3; clusterctl run --detach --cpus 0.1 -- sleep 1000; clusterctl agents resume m3")?;
    assert_fails(machines.shell("clusterctl reboot m2 --timeout 3s"), "it was not rebooted");
    assert!(!machines.shell("clusterctl agents")?.contains("drain"));

    machines.on("m2", "ln -s /bin/true /usr/local/bin/systemctl")?;
    machines.shell("clusterctl masters transfer m3 || clusterctl masters | grep 'm3.*leader'")?;
    assert_fails(machines.shell("clusterctl reboot m2 m3 --force --timeout 25s"), "its boot id is unchanged");
    assert_fails(machines.shell("clusterctl reboot m3"), "m2 is drained");
    assert_eq!(boot_ids(), after);
    Ok(())
}
