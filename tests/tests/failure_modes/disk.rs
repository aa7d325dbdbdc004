//! Tests of full and read-only disks, and of tasks that write too much.

use std::collections::BTreeSet;
use std::fs::{Permissions, set_permissions};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use faults::load::crash_loops::{CrashLoopsArgs, run_crash_loops};
use gantry_tests::{TestImage, in_namespace};
use harness::{
    Daemon, ProcessCluster, RestClient, SmallDisk, add_agent_args, add_master_args, programs_dir, wait_for,
};
use serde_json::json;

use crate::failure_modes::observation::{events, record_events, unique_seconds};

#[test]
fn an_agent_works_on_and_restarts_on_a_full_disk_but_not_on_a_read_only_one() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let small = SmallDisk::mount(&cluster.path("agent-1"), "2m")?;
    let [_master, mut agent] = cluster.start("process")?;
    let sleep = unique_seconds(51);
    let app = |id: &str, cmd: &str| json!({"id": id, "cmd": cmd, "cpus": 0.01, "mem": 16, "backoffSeconds": 1, "maxLaunchDelaySeconds": 1});
    let (sleeps, go) = (format!("exec sleep {sleep}"), cluster.path("go"));
    cluster.create_app(&app("/before", &sleeps))?;
    let before = cluster.wait_for_tasks(1)?;
    let mut ends = app("/ends", &format!("until [ -e {} ]; do sleep 0.1; done; exit 7", go.display()));
    (ends["backoffSeconds"], ends["maxLaunchDelaySeconds"]) = (json!(600), json!(600));
    cluster.create_app(&ends)?;
    cluster.wait_for_tasks(2)?;

    // Others fill the disk, not a task.
    let filler = cluster.path("agent-1/filler");
    let _full = std::fs::write(&filler, vec![1; 4 * 1024 * 1024]);
    std::fs::write(&go, "")?;
    let failure = cluster.wait_for_failure("/ends")?;
    // The agent may know already that the disk is full, and add that.
    let message = failure["message"].as_str().unwrap_or_default();
    assert!(message.starts_with("Command exited with status 7"), "the end of a task is recorded: {failure}");
    cluster.request_ok("DELETE", "/v2/apps/ends?force=true", &json!(null))?;
    // It cannot run before there is space: either it fails, or it is not placed on this agent.
    cluster.create_app(&app("/full", &format!("head -c 100000 /dev/zero > file && {sleeps}")))?;
    agent.kill()?;
    agent = cluster.agent("agent-1", "process")?;
    wait_for("the agent to register again", || {
        Ok(cluster.log("agent-1").matches("registered with the leader").count() == 2)
    })?;
    assert!(agent.ended().is_none(), "{}", cluster.log("agent-1"));
    assert!(cluster.running_tasks()?.is_superset(&before), "running tasks continue");
    agent.signal(15);
    wait_for("the agent to stop", || Ok(agent.ended().is_some()))?;
    let log = cluster.log("agent-1");
    assert!(!log.contains("cannot be written") && !log.contains("checkpoint failed"), "{log}");

    agent = cluster.agent("agent-1", "process")?;
    std::fs::remove_file(&filler)?;
    assert!(cluster.wait_for_tasks(2)?.is_superset(&before));
    cluster.remove_all()?;
    drop(agent);

    small.remount("ro")?;
    let mut refused = cluster.agent("agent-1", "process")?;
    wait_for("an agent that cannot write to end", || Ok(refused.ended().is_some()))?;
    let log = cluster.log("agent-1");
    assert!(log.lines().last().is_some_and(|line| line.contains("Read-only file system")), "{log}");
    small.remount("rw")
}

/// The log of such a program used to be empty until the disk answered.
#[test]
fn a_master_or_an_agent_that_starts_while_its_disk_hangs_names_the_directory() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    // With `-D` the program is the child of this test, which ends it, and not of `strace`.
    let on_hung_disk = || -> anyhow::Result<Command> {
        let mut strace = Command::new("strace");
        strace.args(["-D", "-f", "-qq", "-o", "/dev/null", "-e", "trace=fsync"]);
        // In microseconds. Only the first sync of each thread takes so long.
        strace
            .args(["-e", "inject=fsync:delay_enter=4000000:when=1"])
            .arg(programs_dir()?.join("clusterctl"));
        Ok(strace)
    };
    let (mut master, mut agent) = (on_hung_disk()?, on_hung_disk()?);
    add_master_args(&mut master, "m1", &cluster.path("master"), &cluster.at).arg("--bootstrap");
    let ip = Ipv4Addr::LOCALHOST.into();
    add_agent_args(&mut agent, "process", &cluster.path("agent-1"), ip, &[cluster.at.rpc])
        .arg("--no-resolver");
    let _master = Daemon::start(&mut master, &cluster.path("master.log"))?;
    let _agent = Daemon::start(&mut agent, &cluster.path("agent-1.log"))?;
    for name in ["master", "agent-1"] {
        wait_for(&format!("{name} to start"), || Ok(cluster.log(name).contains("answers again")))?;
        let log = cluster.log(name);
        let first = log.lines().next().unwrap_or_default();
        let dir = cluster.path(name).display().to_string();
        assert!(first.contains("the disk of the data directory hangs") && first.contains(&dir), "{log}");
    }
    Ok(())
}

#[test]
fn a_crash_loop_that_writes_much_does_not_fill_the_disk() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    // The user of the app has to reach its sandbox.
    set_permissions(cluster.dir.path(), Permissions::from_mode(0o711))?;
    let small = SmallDisk::mount(&cluster.path("agent-1"), "120m")?;
    let [_master, mut agent] = cluster.start("process")?;
    let sleep = format!("exec sleep {}", unique_seconds(52));
    let good = |id: &str| json!({"id": id, "cmd": sleep, "cpus": 0.01, "mem": 16});
    cluster.create_app(&good("/good"))?;
    let before = cluster.wait_for_tasks(1)?;
    let _events = record_events(&cluster)?;
    cluster.create_app(&json!({"id": "/fill", "user": "nobody", "cpus": 0.01, "mem": 32, "disk": 1,
        "instances": 3, "backoffSeconds": 0, "backoffFactor": 1, "maxLaunchDelaySeconds": 0,
        "cmd": "head -c 20000000 /dev/zero > $MESOS_SANDBOX/f; exit 1"}))?;
    wait_for("it to write more than the disk holds", || {
        let failed = events(&cluster).into_iter().filter(|(_, state)| state == "TASK_FAILED");
        Ok(failed.map(|(task, _)| task).collect::<BTreeSet<_>>().len() > 12)
    })?;
    cluster.create_app(&good("/later"))?;
    cluster.wait_until_running("/later", 1)?;
    cluster.request_ok("DELETE", "/v2/apps/fill?force=true", &json!(null))?;
    assert!(cluster.wait_for_tasks(2)?.is_superset(&before));
    wait_for("space for others", || {
        let disk = rustix::fs::statvfs(&small.dir)?;
        Ok(disk.f_bavail * 10 >= disk.f_blocks)
    })?;
    assert!(agent.ended().is_none(), "{}", cluster.log("agent-1"));
    let log = cluster.log("agent-1");
    assert!(log.contains("short of space") && !log.contains("cannot be written"), "{log}");
    cluster.remove_all()
}

/// A short form of `cargo xtask crash-loops`. Together the tasks write several times what the disk holds.
#[test]
fn crash_loops_on_a_small_disk_do_not_disturb_good_apps() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let programs = programs_dir()?;
        let server = format!("exec {} serve", programs.join("actor").display());
        let options = CrashLoopsArgs { minutes: 0.5, apps: 12, disk: 60 };
        run_crash_loops(&options, &programs, scratch, &server)
    })
}

#[test]
fn a_sandbox_that_exceeds_its_disk_ends_the_task() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "fill")?;
    let cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;
    let _agent = cluster.agent_with("agent-1", "auto", &["--no-resolver", "--usage-interval", "300ms"])?;
    cluster.wait_for_agents(1)?;
    let actor = programs_dir()?.join("actor").display().to_string();
    let app = |id: &str, disk: u32| {
        json!({"id": id, "cpus": 0.01, "mem": 32, "disk": disk, "backoffSeconds": 600,
            "maxLaunchDelaySeconds": 600, "cmd": format!("exec {actor} fill 3 sleep")})
    };
    let mut container = app("/container", 2);
    container["cmd"] = json!(null);
    container["args"] = json!(["fill", "3", "sleep"]);
    container["container"] = json!({"type": "DOCKER", "docker": {"image": image.0}});
    container["networks"] = json!([{"mode": "host"}]);
    for app in [app("/unlimited", 0), app("/within", 4), app("/process", 2), container] {
        cluster.create_app(&app)?;
    }
    for id in ["/process", "/container"] {
        let message = cluster.wait_for_failure(id)?["message"].to_string();
        assert!(message.contains("Disk limit exceeded") && message.contains("2 MiB"), "{id}: {message}");
    }
    cluster.wait_for_tasks(2)?;
    cluster.remove_all()
}

/// Leaves out the pages of the program's file, which grow with the debug build and not with what it buffers.
fn anonymous_kib(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap_or_default().to_owned();
    line.split_whitespace().next().and_then(|number| number.parse().ok()).unwrap_or(0)
}

#[test]
fn much_output_of_tasks_fills_neither_memory_nor_disk() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "flood")?;
    let cluster = ProcessCluster::new()?;
    let [_master, agent] = cluster.start("auto")?;
    let actor = programs_dir()?.join("actor").display().to_string();
    cluster.create_app(
        &json!({"id": "/process", "cmd": format!("exec {actor} flood 100 sleep"), "cpus": 0.1, "mem": 64}),
    )?;
    cluster.create_app(
        &json!({"id": "/container", "args": ["flood", "100", "sleep"], "cpus": 0.1, "mem": 64,
        "taskKillGracePeriodSeconds": 1,
        "container": {"type": "DOCKER", "docker": {"image": image.0}}, "networks": [{"mode": "host"}]}),
    )?;
    cluster.wait_for_tasks(2)?;
    for app in ["/process", "/container"] {
        wait_for(&format!("the end of the output of {app}"), || {
            let output = cluster.clusterctl(&["logs", "-n", "1", app])?.output()?;
            Ok(String::from_utf8_lossy(&output.stdout).contains("the flood is over"))
        })?;
    }
    let resident = anonymous_kib(agent.pid());
    assert!((1..30 * 1024).contains(&resident), "{resident} KiB");
    wait_for("the sandboxes to be small", || {
        let used = Command::new("du").arg("-sm").arg(cluster.path("agent-1/sandboxes")).output()?;
        let used = String::from_utf8_lossy(&used.stdout).into_owned();
        let used: u64 = used.split_whitespace().next().unwrap_or_default().parse()?;
        anyhow::ensure!(used < 32, "{used} MiB");
        Ok(true)
    })?;
    cluster.remove_all()
}
