//! Tests against a real S3 server, with restic as an independent reader.

mod obstacles;

use std::fs;
use std::io::Read;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::Context;
use gantry_tests::in_namespace;
use harness::s3_proxy::{self, Treatment};
use harness::{Daemon, ProcessCluster, RestClient, S3Server, SmallDisk, wait_for, wait_until};
use serde_json::json;

use super::{Site, assert_fails, printed};

/// Passes requests to the server. Returns the target there, and a counter of writes and deletions: below 0, they are swallowed.
fn relay(ip: &str, server: SocketAddr) -> anyhow::Result<(String, Arc<AtomicI64>)> {
    let writes = Arc::new(AtomicI64::new(i64::MAX));
    let left = writes.clone();
    let bucket = s3_proxy::start(ip, server, move |head| {
        let is_write = head.starts_with("put /") || head.starts_with("delete /");
        if is_write && left.fetch_sub(1, Ordering::SeqCst) <= 0 {
            Treatment::Stall
        } else {
            Treatment::Delay(Duration::ZERO)
        }
    })?;
    Ok((bucket + "/cluster", writes))
}

#[test]
fn three_destroyed_machines_come_back_as_three_new_ones() -> anyhow::Result<()> {
    S3Server::programs()?;
    in_namespace(|scratch| {
        let mut site = Site::new(scratch, &["m1", "m2", "m3", "n1", "n2", "n3"])?;
        let server = S3Server::start(scratch)?;
        let (target, _) = relay("10.99.0.1", server.address)?;
        site.init(0..3, "")?;
        site.deploy()?;
        assert_fails(site.run(1, "clusterctl backups enable /root"), "must be mounted on every machine");
        site.run(1, &format!("clusterctl backups enable {target} --keep-last 1 --keep-daily 0 --keep-weekly 0 --keep-monthly 0"))?;

        let word = |line: &str, start: &str| -> anyhow::Result<String> {
            let said = site.run(0, line)?;
            Ok(said
                .split_once(start)
                .and_then(|(_, rest)| rest.split_whitespace().next())
                .context(said.clone())?
                .to_owned())
        };
        let fingerprint = word("clusterctl ca show", "fingerprint ")?;
        let url = format!("https://{}:8080", site.0.machines[2].ip);
        let client = format!("HOME=/run CLUSTERCTL_MASTER={url} clusterctl");
        site.run(5, &format!("{client} ca trust {url} --fingerprint {fingerprint}"))?;
        let log_in = |group: &str| {
            let token = word(
                &format!("clusterctl tokens create deploy --name {group} --group /{group}"),
                "gantry-access-",
            )?;
            site.run(5, &format!("echo gantry-access-{token} | {client} login"))
        };
        let as_group = |line: &str| site.run(5, &format!("{client} backups {line}"));
        log_in("blog")?;
        assert!(!(as_group("list")? + &as_group("")?).contains("shop"));
        assert_fails(as_group("run /shop"), "nothing to back up");
        assert_fails(as_group("restore /shop/data --into /blog/data"), "no volume backup");
        log_in("shop")?;
        site.exec(0, "echo second >> /data/rows")?;
        as_group("run")?;
        assert_eq!(as_group("restore /shop/db --dump --file -")?, "first\nsecond\n");
        assert_fails(as_group("restore /shop/data --into /blog/data"), "/shop");
        assert_fails(as_group("disable"), "admin");
        as_group("restore /shop/wal")?;

        (0..3).try_for_each(|machine| site.0.destroy(machine))?;
        let before = S3Server::restic(&target, &["list", "snapshots"])?;
        let wrong = format!(
            "RESTIC_PASSWORD=wrong clusterctl init --ip {} --restore {target}",
            site.0.machines[3].ip
        );
        assert_fails(site.run(3, &wrong), "the password is not that of the repository");
        site.init(3..6, &format!("--restore {target}"))?;
        site.assert_recovered(4, "first\nsecond\n")?;
        site.run(5, "clusterctl backups run")?;
        let after = S3Server::restic(&target, &["list", "snapshots"])?;
        assert!(before.lines().all(|id| after.contains(id)), "the new cluster prunes nothing of the old one");
        S3Server::restic(&target, &["check", "--read-data"]).map(drop)
    })
}

/// Starts a master, an agent and an app. Returns the directory of its volume too.
fn one_machine() -> anyhow::Result<(ProcessCluster, [Daemon; 2], PathBuf)> {
    printed(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    let cluster = ProcessCluster::new()?;
    let daemons = cluster.start("process")?;
    printed(&mut cluster.clusterctl(&["ca", "init"])?)?;
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 50}});
    cluster.create_app(&json!({"id": "/db", "cmd": "exec sleep 1000", "cpus": 0.1, "container": {"type": "MESOS", "volumes": [volume]}}))?;
    cluster.wait_until_running("/db", 1)?;
    let data = fs::read_dir(cluster.path("agent-1/volumes"))?
        .flatten()
        .map(|entry| entry.path().join("data"))
        .find(|path| path.is_dir());
    Ok((cluster, daemons, data.context("no volume")?))
}

fn backups(cluster: &ProcessCluster, line: &str) -> anyhow::Result<String> {
    printed(cluster.clusterctl(&["backups"])?.args(line.split_whitespace()))
}

fn shell(directory: &Path, script: &str) -> anyhow::Result<String> {
    printed(Command::new("sh").current_dir(directory).args(["-ec", script]))
}

#[test]
fn a_kill_before_any_write_of_a_round_damages_nothing_and_restic_restores_the_same_files()
-> anyhow::Result<()> {
    const KINDS: &str = r#"mkdir -m 1770 a a.b; echo x > 'a/"é\'; ln a/* hard; chown 12:34 hard; chmod 4750 hard; ln -s /etc link
        mkfifo pipe; : > empty; head -c 9000 /dev/urandom > kept"#;
    const CONTENT: &str = "find . -printf '%p %y %m %U %G %n %T@ %l\n' -type f -exec cksum {} + | sort";
    S3Server::programs()?;
    in_namespace(|scratch| {
        let (cluster, [mut master, mut agent], data) = one_machine()?;
        let server = S3Server::start(scratch)?;
        let (relayed, writes) = relay("127.0.0.1", server.address)?;
        let target = server.target("cluster");
        shell(&data, KINDS)?;
        backups(
            &cluster,
            &format!("enable {relayed} --keep-last 1 --keep-daily 0 --keep-weekly 0 --keep-monthly 0"),
        )?;
        let tasks = cluster.running_tasks()?;
        for allowed in 0.. {
            shell(&data, "head -c 50000 /dev/urandom > changed")?;
            writes.store(allowed, Ordering::SeqCst);
            backups(&cluster, "run --detach")?;
            let is_held = || writes.load(Ordering::SeqCst) < 0;
            wait_for("the next write", || {
                Ok(is_held() || !cluster.get("/v1/backups")?.to_string().contains("pending"))
            })?;
            if !is_held() {
                assert!(allowed > 10, "two backups have eight writes, and pruning has more: {allowed}");
                break;
            }
            let kills_master = allowed % 4 == 3;
            if kills_master {
                master.kill()?;
            }
            agent.kill()?;
            S3Server::restic(&target, &["check", "--read-data"])
                .with_context(|| format!("after {allowed} writes"))?;
            writes.store(i64::MAX, Ordering::SeqCst);
            if kills_master {
                master = cluster.master()?;
            }
            agent = cluster.agent("agent-1", "process")?;
            assert!(wait_until("the agent", || backups(&cluster, "list /db"))?.contains("volume"));
            backups(&cluster, "run")?;
        }
        assert_eq!(cluster.running_tasks()?, tasks);
        assert_eq!(S3Server::restic(&target, &["list", "snapshots"])?.lines().count(), 2);
        let out = scratch.join("restored");
        S3Server::restic(
            &target,
            &["restore", "latest", "--path", "/db", "--target", out.to_str().unwrap()],
        )?;
        assert_eq!(shell(&out.join("data"), CONTENT)?, shell(&data, CONTENT)?);
        Ok(())
    })
}

#[test]
fn a_refusing_unreachable_full_or_damaged_target_harms_no_task_and_no_backup() -> anyhow::Result<()> {
    S3Server::programs()?;
    in_namespace(|scratch| {
        let (cluster, _daemons, data) = one_machine()?;
        let run = |line: &str| backups(&cluster, line);
        let tasks = cluster.running_tasks()?;
        let server = S3Server::start(scratch)?;
        // restic has created this repository.
        let target = server.target("first");
        for (name, value, part) in [
            ("AWS_SECRET_ACCESS_KEY", "wrong", "refuses the access key"),
            ("AWS_SECRET_ACCESS_KEY", "a b", "without spaces"),
            ("RESTIC_PASSWORD", "wrong", "password is not"),
        ] {
            let output = cluster
                .clusterctl(&["backups", "enable", &target])?
                .envs(S3Server::VARIABLES)
                .env(name, value)
                .output()?;
            assert!(String::from_utf8_lossy(&output.stderr).contains(part), "{output:?}");
        }
        assert_fails(run("enable relative"), "absolute path");
        assert_fails(run(&format!("enable {}/missing", scratch.display())), "cannot write to");
        assert_fails(run(&format!("enable {target} --schedule daily")), "no cron expression");
        assert_fails(run("run"), "Backups are off");
        run(&format!("enable {target}"))?;
        drop(server);
        assert_fails(run("run /db"), "Connection refused");

        let disk = SmallDisk::mount(&scratch.join("small"), "1m")?;
        let target = disk.dir.to_str().unwrap();
        shell(&data, "head -c 200000 /dev/urandom > rows")?;
        run(&format!("enable {target} --keep-last 1 --keep-daily 0 --keep-weekly 0 --keep-monthly 0"))?;
        let good = run("list /db")?;
        shell(&data, "head -c 1100000 /dev/urandom > large")?;
        assert_fails(run("run"), "No space left");
        assert_eq!(run("list /db")?, good);
        fs::remove_file(data.join("large"))?;
        {
            let _hiding = SmallDisk::mount(&disk.dir, "1m")?;
            assert_fails(run("run /db"), "must be mounted");
            assert_eq!(fs::read_dir(&disk.dir)?.count(), 0);
        }

        let pack = shell(
            &disk.dir,
            "pack=$(ls -S data/*/* | head -n 1); printf damage | dd of=$pack seek=9 conv=notrunc status=none; basename $pack",
        )?;
        assert_fails(run("run"), "the repository is damaged");
        assert_eq!(run("list /db")?.lines().count(), good.lines().count() + 1, "nothing is pruned");
        assert_fails(run("restore /db"), "the repository is damaged");
        assert_eq!(cluster.running_tasks()?, tasks);

        // restic leaves a copy of the pack in its working directory.
        std::env::set_current_dir(scratch)?;
        S3Server::restic(target, &["repair", "packs", pack.trim()])?;
        run("run /db")?;
        run("check --read-data")?;
        run(&format!("restore /db --path data/rows --file {}/rows", scratch.display()))?;
        assert!(fs::read(scratch.join("rows"))? == fs::read(data.join("rows"))?);

        let last = || anyhow::Ok(cluster.get("/v1/backups")?["subjects"][0]["succeededAt"].take());
        let before = last()?;
        printed(&mut cluster.clusterctl(&["backups", "enable", "--schedule", "* * * * *"])?)?;
        wait_for("a scheduled backup", || Ok(last()? != before))
    })
}

#[test]
fn a_successful_backup_requests_the_urls_of_its_app_and_of_the_cluster() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let (cluster, _daemons, _) = one_machine()?;
        let listeners = [TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?];
        for (listener, (name, path)) in listeners.iter().zip([("db", "/db"), ("all", "/")]) {
            let url = format!("http://{}/ping", listener.local_addr()?);
            printed(&mut cluster.clusterctl(&["alerts", "add", &url, "--name", name, "--backups", path])?)?;
            listener.set_nonblocking(true)?;
            assert!(listener.accept().is_err());
        }
        backups(&cluster, &format!("enable {}", scratch.display()))?;
        for listener in listeners {
            let mut line = [0; 9];
            wait_until("the request", || Ok(listener.accept()?))?.0.read_exact(&mut line)?;
            assert_eq!(&line, b"GET /ping");
        }
        Ok(())
    })
}
