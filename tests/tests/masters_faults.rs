//! Three masters and three agents as processes under load and faults: a short run of `cargo xtask faults`,
//! the time that a killed leader costs, disks of masters that are full or hang, and the replacement of each process. Each test
//! runs in namespaces of its own and needs root.

use std::fs::DirEntry;
use std::io::Read;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use faults::injection::upgrade::{UpgradeArgs, upgrade_cluster};
use faults::injection::{FaultsArgs, run_faults};
use faults::netns_cluster::{AGENT_TIMEOUT, DNS, NetnsCluster, NodeProcess, Role};
use faults::{namespace, prepare_cluster, rest, start_cluster, start_processes, verify};
use gantry_tests::in_namespace;
use harness::cargo::{Profile, run_command};
use harness::{Daemon, dns_query, http, programs_dir, wait_for, wait_until};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

/// Duration of the phase with faults, in minutes.
const MINUTES: f64 = 0.75;
/// Maximum time until all agents are connected to a new leader. It is generous: on an idle machine it takes a
/// second.
const BACK_MAX: Duration = Duration::from_secs(20);
/// Number of times that the leader is killed.
const KILLS: usize = 5;
/// Number of tasks that no fault of a master may end.
const STEADY_INSTANCES: usize = 6;

#[test]
fn nothing_acknowledged_is_lost() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let faults =
            FaultsArgs { minutes: MINUTES, masters: 3, agents: 3, seed: Some(1), profile: Profile::Dev };
        run_faults(&faults, &programs_dir()?, scratch)
    })
}

#[test]
fn a_killed_leader_restarts_no_task_and_agents_find_the_next_one() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = start_cluster(&programs_dir()?, scratch, 3, 3)?;
        let addresses = cluster.http_addresses();
        let (id, before) = start_steady_app(addresses[0])?;

        for round in 0..KILLS {
            let leader = rest::wait_for_leader(&cluster)?;
            cluster.process(leader).kill()?;
            let killed = Instant::now();
            let other = cluster
                .nodes(Role::Master)
                .into_iter()
                .find(|node| *node != leader)
                .context("another master")?;
            let address = cluster.process(other).http();
            change_an_app(address)?;
            let write = killed.elapsed();
            wait_until("the agents at the new leader", || verify::check_agents_connected(&cluster, address))?;
            let reconnected = killed.elapsed();
            println!(
                "round {round}: the next write after {:.2} s, all agents reconnected after {:.2} s",
                write.as_secs_f64(),
                reconnected.as_secs_f64()
            );
            ensure!(reconnected < BACK_MAX, "agents reconnected only after {reconnected:?}");
            ensure!(verify::steady_tasks(address, &id)? == before, "round {round}: tasks were restarted");
            cluster.start(leader, false)?;
            wait_until("a healthy cluster", || verify::check_healthy(&cluster))?;
        }
        ensure!(verify::steady_tasks(addresses[0], &id)? == before, "tasks were restarted");
        Ok(())
    })
}

/// Starts an app. Returns its id and its tasks.
fn start_steady_app(address: SocketAddr) -> anyhow::Result<(String, verify::SteadyTasks)> {
    let id = format!("/{}/steady", namespace::APP_GROUP);
    let app = json!({"id": id, "cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16, "instances": STEADY_INSTANCES});
    rest::change(address, "POST", "/v2/apps", &app)?;
    let tasks = wait_until("the tasks", || {
        verify::check_all_running(address)?;
        verify::steady_tasks(address, &id)
    })?;
    ensure!(tasks.len() == STEADY_INSTANCES, "{tasks:?}");
    Ok((id, tasks))
}

/// Makes a change through a master, as soon as there is a leader.
fn change_an_app(address: SocketAddr) -> anyhow::Result<()> {
    let label = fastrand::u64(..).to_string();
    let app = json!({"id": "/other", "cmd": "true", "instances": 0, "labels": {"l": label}});
    wait_until("an accepted write", || rest::change(address, "PUT", "/v2/apps/other?force=true", &app))
}

/// The disk hangs for longer than agents may be without a session before their tasks are replaced.
#[test]
fn a_leader_whose_disk_hangs_keeps_no_agent_and_no_task_is_replaced() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = start_cluster(&programs_dir()?, scratch, 3, 2)?;
        let addresses = cluster.http_addresses();
        let (id, before) = start_steady_app(addresses[0])?;
        let hung = rest::wait_for_leader(&cluster)?;
        let old = cluster.process(hung).http();
        let others: Vec<_> = addresses.into_iter().filter(|address| *address != old).collect();

        let (disk, begun) = (hang_disk(cluster.process(hung), scratch)?, Instant::now());
        change_an_app(others[0])?;
        wait_until("the agents at the new leader", || {
            for address in &others {
                if read_metrics(*address)?.contains("\ngantry_agent_sessions 2\n") {
                    return Ok(());
                }
            }
            bail!("agents are missing")
        })?;
        let reconnected = begun.elapsed();
        println!("all agents reconnected after {:.2} s", reconnected.as_secs_f64());
        ensure!(reconnected < BACK_MAX, "agents reconnected only after {reconnected:?}");
        let of_old = read_metrics(old)?;
        ensure!(of_old.contains("\ngantry_leading 0\n"), "it still leads: {of_old}");
        wait_until("the status to name the disk", || {
            let status = rest::get(others[0], "/v1/status")?;
            ensure!(status["problems"].to_string().contains("its disk hangs"), "{status}");
            Ok(())
        })?;
        std::thread::sleep((2 * AGENT_TIMEOUT).saturating_sub(begun.elapsed()));
        ensure!(verify::steady_tasks(others[0], &id)? == before, "tasks were replaced");

        drop(disk);
        wait_until("a healthy cluster with equal masters", || {
            cluster.check()?;
            verify::check_healthy(&cluster)?;
            verify::check_equal_states(&cluster)
        })?;
        ensure!(verify::steady_tasks(others[0], &id)? == before, "tasks were replaced");
        Ok(())
    })
}

#[test]
fn a_follower_whose_disk_hangs_stops_answering_from_its_zone() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = start_cluster(&programs_dir()?, scratch, 3, 1)?;
        let leader = rest::wait_for_leader(&cluster)?;
        let hung =
            cluster.nodes(Role::Master).into_iter().find(|node| *node != leader).context("no follower")?;
        let (at, dns) = (cluster.process(leader).http(), SocketAddr::new(hung.ip(), DNS));
        start_steady_app(at)?;
        let name = format!("steady-{}.marathon.mesos", namespace::APP_GROUP);
        wait_until("the name", || dns_query::address(dns, &name))?;

        let disk = hang_disk(cluster.process(hung), scratch)?;
        wait_for("the follower to yield", || {
            change_an_app(at)?;
            Ok(dns_query::ask(dns, &name, RecordType::A)?.metadata.response_code == ResponseCode::ServFail)
        })?;
        dns_query::address(SocketAddr::new(leader.ip(), DNS), &name)?;
        drop(disk);
        wait_until("the name again", || dns_query::address(dns, &name)).map(drop)
    })
}

#[test]
fn an_outcome_that_a_follower_passes_on_is_running_when_the_leader_dies() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = start_cluster(&programs_dir()?, scratch, 3, 0)?;
        let leader = rest::wait_for_leader(&cluster)?;
        let of_leader = cluster.process(leader).http();
        let follower =
            cluster.http_addresses().into_iter().find(|at| *at != of_leader).context("no follower")?;
        let app = json!({"id": "/waiting", "cmd": "sleep 1000", "cpus": 0.01, "mem": 16});
        wait_until("an accepted app", || rest::change(follower, "PUT", "/v2/apps/waiting?force=true", &app))?;

        let mut curl = Command::new("curl");
        curl.args(["-sN", &format!("http://{follower}/v1/outcome/waiting?wait=60")]);
        let mut curl = curl.stdout(Stdio::piped()).spawn()?;
        let mut answer = curl.stdout.take().context("no output")?;
        // The empty line that keeps the connection open.
        answer.read_exact(&mut [0])?;
        cluster.process(leader).kill()?;
        let outcome: Value = serde_json::from_reader(answer)?;
        ensure!(curl.wait()?.success() && outcome["phase"] == "running", "{outcome}");
        Ok(())
    })
}

/// Makes the disk of a master hang for its log, until the returned program is dropped: each sync of the log's thread is held up.
fn hang_disk(master: &NodeProcess, scratch: &Path) -> anyhow::Result<Daemon> {
    let pid = master.pid().context("the master does not run")?;
    let name = |thread: &DirEntry| std::fs::read_to_string(thread.path().join("comm"));
    let mut threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    let log = threads.find(|thread| name(thread).is_ok_and(|name| name.trim() == "log"));
    let mut strace = Command::new("strace");
    // In microseconds: ten minutes.
    strace.args(["-qq", "-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_enter=600000000"]);
    strace.arg("-p").arg(log.context("the master has no thread for its log")?.file_name());
    Daemon::start(&mut strace, &scratch.join("strace.log"))
}

fn read_metrics(address: SocketAddr) -> anyhow::Result<String> {
    Ok(http::tcp_within(address, rest::TIMEOUT, "GET", "/metrics/prometheus", &[])?.body)
}

#[test]
fn replacing_each_process_loses_no_write_and_no_task() -> anyhow::Result<()> {
    replace_each_process(programs_dir()?.join("clusterctl"))
}

#[test]
fn an_upgrade_from_the_last_release_loses_no_write_and_no_task() -> anyhow::Result<()> {
    replace_each_process(harness::last_release()?)
}

fn replace_each_process(old_program: std::path::PathBuf) -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let program = programs_dir()?.join("clusterctl");
        let options = UpgradeArgs {
            old_program: Some(old_program),
            from_dir: None,
            tasks: 4,
            gap_max: f64::INFINITY,
            stop_all: false,
            profile: Profile::Dev,
        };
        upgrade_cluster(&options, &program, scratch)
    })
}

#[test]
fn a_full_disk_of_one_master_stops_only_that_one() -> anyhow::Result<()> {
    in_namespace(|scratch| fill_disk(scratch, false))
}

#[test]
fn a_full_disk_of_the_leader_stops_only_the_leader() -> anyhow::Result<()> {
    in_namespace(|scratch| fill_disk(scratch, true))
}

/// Fills the disk of one of three masters, the leader or another one. The others go on, and the master comes back when its disk
/// has space.
fn fill_disk(scratch: &Path, is_leader: bool) -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(&programs_dir()?, scratch, 3, 1)?;
    let full = cluster.nodes(Role::Master)[2];
    let dir = cluster.process(full).dir.clone();
    std::fs::create_dir_all(&dir)?;
    // The file system exists only in the namespace of this test.
    let mut mount = Command::new("mount");
    run_command(mount.args(["-t", "tmpfs", "-o", "size=96m", "gantry-test"]).arg(&dir))?;
    start_processes(&mut cluster)?;
    let address = cluster.http_addresses()[0];
    wait_until("the leadership to be where it has to be", || {
        let leader = rest::leader(&cluster).context("no leader")?;
        if (leader == full) != is_leader {
            rest::call(address, "DELETE", "/v2/leader", &Value::Null)?;
            bail!("another master has to lead");
        }
        Ok(())
    })?;
    let mut filler = std::fs::File::create(dir.join("filler"))?;
    while std::io::Write::write_all(&mut filler, &[1; 4096]).is_ok() {}

    let mut number = 0;
    let mut create = |cluster: &mut NetnsCluster| {
        number += 1;
        let label = "x".repeat(64 * 1024);
        let app = json!({"id": format!("/a{number}"), "cmd": "true", "instances": 0, "labels": {"l": label}});
        wait_until("a write", || {
            let reply = rest::send_within(rest::TIMEOUT, address, "POST", "/v2/apps?force=true", &app)?;
            // 409: an earlier attempt has created the app.
            ensure!(matches!(reply.status, 201 | 409), "{} {}", reply.status, reply.body);
            Ok(())
        })?;
        Ok::<_, anyhow::Error>(cluster.process(full).ended())
    };
    let mut ended = None;
    for _ in 0..500 {
        ended = create(&mut cluster)?;
        if ended.is_some() {
            break;
        }
    }
    let (code, output) = ended.context("the disk is not full")?;
    let last = output.lines().last().unwrap_or_default();
    ensure!(
        code == Some(1) && last.contains("No space left") && last.contains("make room"),
        "{code:?} {output}"
    );
    for _ in 0..20 {
        create(&mut cluster)?;
    }
    // An open file keeps its disk space even when it is deleted.
    drop(filler);
    // With free disk space the master starts again and catches up.
    std::fs::remove_file(dir.join("filler"))?;
    cluster.process(full).kill()?;
    cluster.start(full, false)?;
    wait_until("a healthy cluster with equal masters", || {
        cluster.check()?;
        verify::check_healthy(&cluster)?;
        verify::check_equal_states(&cluster)
    })
}
