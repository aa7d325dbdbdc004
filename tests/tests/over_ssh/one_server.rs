//! The README's way to production: one server behind a firewall, which later becomes one of three.

use std::fs;
use std::process::Command;

use anyhow::Context;
use gantry_tests::{SshMachines, on_ssh_machines};
use harness::{Daemon, S3Server, wait_until};

use super::{NAMES, PROJECT, assert_fails, listed};
use crate::documentation::import_busybox;
use crate::notifications::stand_in::StandIn;

/// The laptop has the bucket.
const BUCKET: &str = "10.99.0.1:9000";

#[test]
fn one_server_has_a_site_backups_and_alerts_and_grows_to_three_without_a_restart() -> anyhow::Result<()> {
    let rclone = S3Server::programs()?.join("rclone");
    on_ssh_machines(3, |machines| {
        machines.on("m1", "ufw allow 22/tcp; ufw --force enable")?;
        let printed = machines.shell("clusterctl init ssh://root@m1")?;
        assert!(printed.contains("ufw allow 80,443/tcp"), "{printed}");
        assert_fails(machines, "clusterctl machines check", "visitors cannot reach");
        machines.shell("clusterctl init ssh://root@m1 --open-firewall; clusterctl machines check")?;
        print_footprint(machines, "without apps")?;

        fs::write(machines.home.join("compose.yaml"), PROJECT)?;
        machines.shell(
            "mkdir image; cp $(which busybox) image; printf 'FROM scratch\nCOPY busybox /' >image/Dockerfile",
        )?;
        machines.shell("clusterctl compose up")?;
        wait_until("the CA", || machines.shell("clusterctl routes --local-ca >ca.pem"))?;
        let visit = |ip: &str| {
            let curl = format!("curl -fsS -m 10 --cacert ca.pem --connect-to ::{ip} https://shop.internal");
            wait_until("the site", || machines.shell(&curl))
        };
        assert_eq!(visit("198.51.100.10")?, "hello\n");
        assert_eq!(listed(machines, "tasks", "host")?, ["10.99.0.10"], "no DNS has the name m1");

        backups_work(machines, &mut Command::new(&rclone))?;
        let receiver = StandIn::start_on("10.99.0.1:0")?;
        machines.shell(&format!("clusterctl alerts add http://{}/hook --after 1s", receiver.address))?;
        machines
            .shell(r#"echo '{"id": "/broken", "cmd": "false", "mem": 16}' | clusterctl deploy --detach -"#)?;
        receiver.wait_for("/hook", "/broken")?;
        machines.shell("clusterctl remove /broken --force")?;
        print_footprint(machines, "with a site, backups and alerts")?;

        let tasks = listed(machines, "tasks", "id")?;
        machines.shell("clusterctl join ssh://root@m2 ssh://root@m3 --open-firewall")?;
        assert_eq!(listed(machines, "masters", "role")?, ["voter"; 3]);
        assert_eq!(listed(machines, "agents", "hostname")?, NAMES);
        assert_eq!(visit("198.51.100.12")?, "hello\n");
        assert_eq!(listed(machines, "tasks", "id")?, tasks);

        machines.shell("clusterctl agents cordon 10.99.0.10; clusterctl agents resume m1")?;
        machines.on("m1", "ufw status | grep '53.* on docker0'")?;
        Ok(())
    })
}

#[test]
fn a_debian_12_server_runs_the_readmes_app() -> anyhow::Result<()> {
    SshMachines::download()?;
    let system = SshMachines::download_debian_12()?;
    on_ssh_machines(1, |machines| {
        machines.reinstall(&system)?;
        assert!(machines.on("m1", "cat /etc/debian_version")?.starts_with("12."));
        machines.shell("clusterctl init ssh://root@m1")?;

        let _image = import_busybox("busybox")?;
        let readme = fs::read_to_string(harness::cargo::root().join("README.md"))?;
        let (_, rest) = readme.split_once("cat > web.json <<'END'\n").context("the README has no app")?;
        fs::write(machines.home.join("web.json"), rest.split("END\n").next().unwrap_or_default())?;
        machines.shell("clusterctl deploy --push web.json")?;
        let page = machines.shell("clusterctl exec /web -- sh -c 'wget -qO- web.marathon.mesos:$PORT'")?;
        assert!(page.starts_with("hello from port"), "{page}");
        Ok(())
    })
}

fn backups_work(machines: &SshMachines, rclone: &mut Command) -> anyhow::Result<()> {
    let [(_, key), (_, secret), _] = S3Server::VARIABLES;
    fs::create_dir_all(machines.home.join("s3/backups"))?;
    rclone.args([
        "serve",
        "s3",
        "--config=",
        "--addr",
        BUCKET,
        "--auth-key",
        &format!("{key},{secret}"),
        "s3",
    ]);
    let mut server = Daemon::start(rclone.current_dir(&machines.home), &machines.home.join("s3.log"))?;
    server.wait_until("the S3 server", || Ok(std::net::TcpStream::connect(BUCKET)?))?;

    let target = format!("s3:http://{BUCKET}/backups");
    let variables = S3Server::VARIABLES.map(|(name, value)| format!("{name}={value}")).join(" ");
    machines.shell(&format!("{variables} clusterctl backups enable {target}"))?;
    wait_until("a backup of the volume", || {
        let saved = S3Server::restic(&target, &["snapshots", "--no-lock"])?;
        saved.contains("shop").then_some(()).context(saved)
    })
}

/// Prints the memory and the disk space that Gantry and Docker use, which docs/cluster.md states for a release build.
fn print_footprint(machines: &SshMachines, when: &str) -> anyhow::Result<()> {
    let script = r#"for unit in gantry-master gantry-agent docker containerd; do
            pids=$(find /sys/fs/cgroup/system.slice/$unit.service -name cgroup.procs | xargs cat)
            for pid in $pids; do cat /proc/$pid/smaps_rollup; done | awk -v unit=$unit '/^Pss:/ { kib += $2 } END { print int(kib / 1024) " MiB of memory: " unit }'
        done; du -smL /usr/local/bin/clusterctl /var/lib/gantry/ /var/lib/gantry-agent/ | sed 's/\t/ MiB of disk: /'
        for unit in gantry-master gantry-agent; do grep VmHWM /proc/$(systemctl show --value -p MainPID $unit)/status | sed "s/$/: $unit/"; done"#;
    println!("{when}:\n{}", machines.on("m1", script)?);
    Ok(())
}
