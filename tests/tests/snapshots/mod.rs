//! Tests of snapshots of volumes that tasks write to.

mod databases;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use harness::cargo::output_of;
use harness::{Daemon, ProcessCluster, RestClient, docker, find_processes, stop, wait_for, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

/// `a` is never shorter than `z`, and at most one byte longer. A large file that keeps changing is read between the two.
const WRITER: &str =
    "cd data; head -c 40000000 /dev/zero > m; while :; do echo >> a; echo >> m; echo >> z; done";

/// Sends SIGSTOP, and waits until all threads have stopped.
fn suspend(agent: &mut Daemon) -> anyhow::Result<()> {
    agent.signal(Signal::STOP.as_raw());
    wait_for("the agent to stop", || {
        let mut threads = fs::read_dir(format!("/proc/{}/task", agent.pid()))?.flatten();
        Ok(threads.all(|thread| {
            fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains(") T "))
        }))
    })
}

/// Starts [`WRITER`] in a container or as a process.
fn start_writer(cluster: &ProcessCluster, id: &str, image: Option<&str>) -> anyhow::Result<()> {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 100}});
    let container = match image {
        Some(image) => {
            let mount = json!({"containerPath": "/data", "hostPath": "data", "mode": "RW"});
            json!({"type": "DOCKER", "docker": {"image": image}, "volumes": [volume, mount]})
        }
        None => json!({"type": "MESOS", "volumes": [volume]}),
    };
    cluster.create_app(&json!({"id": id, "cmd": WRITER, "cpus": 0.2, "mem": 128, "container": container}))?;
    wait_for_writes(cluster, id)
}

fn wait_for_writes(cluster: &ProcessCluster, id: &str) -> anyhow::Result<()> {
    let length = || -> anyhow::Result<u64> {
        let copies = fs::read_dir(cluster.path("agent-1/volumes"))?.flatten();
        let mut own = copies.filter(|copy| copy.file_name().to_string_lossy().starts_with(&id[1..]));
        Ok(own.find_map(|copy| copy.path().join("data/z").metadata().ok()).context("no file")?.len())
    };
    let before = wait_until("the first write", length)?;
    wait_for("another write", || Ok(length()? > before))
}

fn backup(cluster: &ProcessCluster, id: &str, pause: &str) -> anyhow::Result<std::process::Command> {
    let mut command = cluster.clusterctl(&[
        "volumes",
        "backup",
        id,
        "data.tar",
        "--force",
        "--snapshot",
        "--max-pause",
        pause,
    ])?;
    command.current_dir(cluster.dir.path());
    wait_for("the end of earlier backups", || {
        let list: api::VolumeList = cluster.read("/v1/volumes")?;
        Ok(list.volumes.iter().all(|volume| volume.transfer.is_none()))
    })?;
    Ok(command)
}

fn record(cluster: &ProcessCluster) -> PathBuf {
    cluster.path("agent-1/frozen.json")
}

fn is_frozen(cluster: &ProcessCluster) -> bool {
    let record: Value =
        serde_json::from_slice(&fs::read(record(cluster)).unwrap_or_default()).unwrap_or_default();
    record["cgroups"][0].as_str().is_some_and(|name| {
        let files = [format!("freezer/{name}/freezer.self_freezing"), format!("{name}/cgroup.freeze")];
        files.iter().any(|file| fs::read(format!("/sys/fs/cgroup/{file}")).is_ok_and(|value| value == b"1\n"))
    })
}

/// Takes snapshots until the agent has been stopped in the middle of a freeze. Returns the client.
fn suspend_in_freeze(cluster: &ProcessCluster, agent: &mut Daemon, pause: &str) -> anyhow::Result<Daemon> {
    wait_until("a freeze", || {
        let mut client =
            Daemon::start(&mut backup(cluster, "/container", pause)?, &cluster.path("client.log"))?;
        while !is_frozen(cluster) {
            client.check()?;
            std::thread::sleep(Duration::from_millis(1));
        }
        suspend(agent)?;
        if is_frozen(cluster) {
            return Ok(client);
        }
        agent.signal(Signal::CONT.as_raw());
        bail!("the freeze was over")
    })
}

#[test]
fn a_snapshot_is_of_one_instant_and_its_task_is_thawed_whatever_happens_to_the_agent() -> anyhow::Result<()> {
    let image = gantry_tests::TestImage::named("snapshots");
    let image = image.0.as_str();
    docker::create_image_of_programs(image, &["/bin/sh".into(), "/usr/bin/head".into()])?;
    let cluster = ProcessCluster::new()?;
    let [_master, mut agent] = cluster.start("auto")?;
    for (id, image) in [("/process", None), ("/container", Some(image))] {
        start_writer(&cluster, id, image)?;
        cluster.wait_until_running(id, 1)?;
        output_of(&mut backup(&cluster, id, "60s")?)?;
        let unpacked = cluster.path(&id[1..]);
        tar::Archive::new(fs::File::open(cluster.path("data.tar"))?).unpack(&unpacked)?;
        let [first, last] = ["data/a", "data/z"].map(|file| unpacked.join(file).metadata().unwrap().len());
        assert!(last > 0 && (last..=last + 1).contains(&first), "{id}: {first} and {last}");
    }
    let tasks = cluster.running_tasks()?;

    // 40 MB cannot be compared in a millisecond, so no freeze is begun.
    let mut client = Daemon::start(&mut backup(&cluster, "/container", "1ms")?, &cluster.path("hasty.log"))?;
    while client.ended().is_none() {
        assert!(!record(&cluster).exists());
        std::thread::sleep(Duration::from_millis(1));
    }
    assert!(client.last_lines().contains("files would pause"), "{}", client.last_lines());

    let mut client = suspend_in_freeze(&cluster, &mut agent, "1s")?;
    wait_for_writes(&cluster, "/container")?;
    agent.signal(Signal::CONT.as_raw());
    ensure!(
        !client.wait()?.success() && client.last_lines().contains("--max-pause"),
        "{}",
        client.last_lines()
    );

    for kills_watchdog in [false, true] {
        drop(suspend_in_freeze(&cluster, &mut agent, "60s")?);
        if kills_watchdog {
            let watchdog = find_processes(&format!("--spec {}", record(&cluster).display())).pop_last();
            stop::send_signal(watchdog.context("no watchdog")?.try_into()?, Signal::KILL.as_raw());
        }
        agent.kill()?;
        wait_for_writes(&cluster, "/container")?;
        agent = cluster.agent("agent-1", "auto")?;
    }
    wait_for("the deletion of staged files", || {
        Ok(fs::read_dir(cluster.path("agent-1/volumes"))?
            .flatten()
            .filter(|entry| entry.path().is_dir())
            .count()
            == 2)
    })?;
    assert_eq!(cluster.running_tasks()?, tasks);
    Ok(())
}
