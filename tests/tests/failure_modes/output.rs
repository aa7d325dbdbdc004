//! Tests that `clusterctl run`, `exec` and `logs` deliver the output of tasks unchanged, or say what is missing.

use std::io::Read;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use gantry_tests::{NOISE_BLOCK_BYTES, TestImage, noise_block};
use harness::{ProcessCluster, RestClient, find_processes, programs_dir, stop, wait_for};
use rustix::process::Signal;
use serde_json::json;
use spec::limits::OUTPUT_SPOOL_BYTES_MAX;

/// Size of the large output in MiB, unless `GANTRY_TEST_OUTPUT_MIB` sets another: more than logs and spools hold.
const OUTPUT_MIB: usize = 96;
/// Heap of each program, in KiB. It is less than the output that waits for the reader.
const MEMORY_KIB_MAX: u64 = 48 * 1024;

/// Starts `clusterctl run` with these actions of the actor, in a container of `image` or as a process.
fn run(cluster: &ProcessCluster, image: Option<&TestImage>, actions: &[&str]) -> anyhow::Result<Child> {
    let mut command = cluster.clusterctl(&["run", "--cpus", "0.01", "--name", "out"])?;
    match image {
        Some(image) => command.args(["--image", &image.0, "--"]),
        None => command.arg("--").arg(programs_dir()?.join("actor")),
    };
    Ok(command.args(actions).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
}

fn spool_bytes(cluster: &ProcessCluster) -> u64 {
    let spools = std::fs::read_dir(cluster.path("agent-1/spools")).into_iter().flatten().flatten();
    spools.filter_map(|spool| spool.metadata().ok()).map(|spool| spool.len()).sum()
}

fn heap_kib(process: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next());
    kib.and_then(|kib| kib.parse().ok()).unwrap_or(0)
}

fn delivers_large_output(runtime: &str, image: Option<&TestImage>) -> anyhow::Result<()> {
    let mib = std::env::var("GANTRY_TEST_OUTPUT_MIB").map_or(Ok(OUTPUT_MIB), |mib| mib.parse())?;
    let blocks = (mib << 20) / NOISE_BLOCK_BYTES;
    let cluster = ProcessCluster::new()?;
    let [mut master, mut agent] = cluster.start(runtime)?;
    let mut client = run(&cluster, image, &["noise", &blocks.to_string(), "exit", "7"])?;
    wait_for("a full spool", || Ok(spool_bytes(&cluster) >= OUTPUT_SPOOL_BYTES_MAX))?;
    let (mut output, mut block) = (client.stdout.take().context("no output")?, vec![0; NOISE_BLOCK_BYTES]);
    let mut peaks = [0; 3];
    for number in 0..blocks {
        if number % 256 == 0 {
            let heaps = [client.id(), master.pid(), agent.pid()].map(heap_kib);
            peaks = std::array::from_fn(|index| heaps[index].max(peaks[index]));
            std::thread::sleep(Duration::from_millis(10));
        }
        if number == 1000 {
            ensure!(spool_bytes(&cluster) < OUTPUT_SPOOL_BYTES_MAX * 5 / 4, "the task has not waited");
            master.kill()?;
            agent.kill()?;
            [master, agent] = cluster.start(runtime)?;
        }
        output.read_exact(&mut block).with_context(|| format!("block {number} is missing"))?;
        ensure!(block == noise_block(number), "block {number} differs");
    }
    assert_eq!(output.read(&mut block)?, 0);
    let ended = client.wait_with_output()?;
    let messages = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.code() == Some(7) && !messages.contains("incomplete"), "{ended:?}");
    println!("{mib} MiB from {runtime}: peak heap of client, master and agent in KiB: {peaks:?}");
    assert!(peaks.iter().all(|kib| (1..MEMORY_KIB_MAX).contains(kib)), "{peaks:?}");
    assert!(spool_bytes(&cluster) < 1 << 20, "the spool was not freed");
    let log = cluster.clusterctl(&["logs", "out"])?.output()?;
    let messages = String::from_utf8_lossy(&log.stderr);
    assert!(messages.contains("a part of stdout is missing"), "{messages}");
    Ok(())
}

#[test]
fn a_slow_reader_gets_every_byte_of_a_process_while_master_and_agent_restart() -> anyhow::Result<()> {
    delivers_large_output("process", None)
}

#[test]
fn a_slow_reader_gets_every_byte_of_a_container_while_master_and_agent_restart() -> anyhow::Result<()> {
    delivers_large_output("docker", Some(&TestImage::new("actor", "large-output")?))
}

/// Checks the output of the action `clog`, whose last line on standard error is the number of blocks that it has written.
fn has_all_blocks(client: Child) -> anyhow::Result<()> {
    let ended = client.wait_with_output()?;
    let messages = String::from_utf8_lossy(&ended.stderr);
    ensure!(ended.status.success(), "{}: {messages}", ended.status);
    let written: usize = messages.lines().last().unwrap_or_default().parse().context(messages.to_string())?;
    let blocks = ended.stdout.chunks(NOISE_BLOCK_BYTES);
    ensure!(blocks.len() >= written, "{} of {written} blocks", blocks.len());
    ensure!(blocks.enumerate().all(|(number, block)| block == noise_block(number)), "a block differs");
    Ok(())
}

/// Docker discards output that is not read soon after the exit of its writer.
#[test]
fn output_of_a_container_is_kept_when_its_writer_exits_while_the_reader_pauses() -> anyhow::Result<()> {
    let (image, cluster) = (TestImage::new("actor", "paused-reader")?, ProcessCluster::new()?);
    let _programs = cluster.start("docker")?;
    let docker = json!({"type": "DOCKER", "docker": {"image": image.0}});
    cluster.create_app(
        &json!({"id": "/idle", "args": ["sleep"], "cpus": 0.01, "mem": 64, "container": docker}),
    )?;
    cluster.wait_until_running("/idle", 1)?;
    let mut exec = cluster.clusterctl(&["exec", "/idle", "--", "/actor", "clog"])?;
    let exec = exec.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let client = run(&cluster, Some(&image), &["clog"])?;
    wait_for("the end of the run", || {
        Ok(cluster.get("/v1/jobs/out?embed=historySummary")?["historySummary"]["successCount"] == 1)
    })?;
    // Longer than Docker and containerd wait together.
    std::thread::sleep(Duration::from_secs(5));
    has_all_blocks(client).context("run")?;
    has_all_blocks(exec).context("exec")
}

/// The relay and the agent get no processor from before the exit until Docker has stopped waiting for them.
#[test]
fn output_that_docker_discards_on_a_starved_machine_fails_run_and_exec() -> anyhow::Result<()> {
    let (image, cluster) = (TestImage::new("actor", "starved-reader")?, ProcessCluster::new()?);
    let [_master, agent] = cluster.start("docker")?;
    let docker = json!({"type": "DOCKER", "docker": {"image": image.0}});
    cluster.create_app(
        &json!({"id": "/idle", "args": ["sleep"], "cpus": 0.01, "mem": 64, "container": docker}),
    )?;
    cluster.wait_until_running("/idle", 1)?;
    let actions = ["say", "starved", "pause", "1000", "clog"];
    for is_exec in [false, true] {
        let mut client = match is_exec {
            true => {
                let mut exec = cluster.clusterctl(&["exec", "/idle", "--", "/actor"])?;
                exec.args(actions)
                    .stdin(Stdio::null())
                    .stdout(Stdio::piped())
                    .stderr(Stdio::piped())
                    .spawn()?
            }
            false => run(&cluster, Some(&image), &actions)?,
        };
        client.stdout.as_mut().context("no output")?.read_exact(&mut [0; "starved\n".len()])?;
        let spools = cluster.path("agent-1/spools").display().to_string();
        let is_relay = |pid: &i32| {
            std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(&spools))
        };
        let relay = find_processes("--spec").into_iter().find(is_relay).map(i32::unsigned_abs);
        let reader = relay.filter(|_| !is_exec).unwrap_or(agent.pid());
        stop::send_signal(reader, Signal::STOP.as_raw());
        std::thread::sleep(Duration::from_secs(if is_exec { 6 } else { 9 }));
        stop::send_signal(reader, Signal::CONT.as_raw());
        // Newer versions of containerd wait for longer, and then nothing is lost.
        if let Err(error) = has_all_blocks(client) {
            println!("{error}");
            ensure!(error.to_string().starts_with("exit status"), "it has succeeded with {error}");
        }
    }
    Ok(())
}

/// Docker splits lines at 16 KiB, which is within a character of the first line here.
#[test]
fn the_log_of_a_container_has_its_bytes_and_marks_what_rotation_has_dropped() -> anyhow::Result<()> {
    let (image, cluster) = (TestImage::new("actor", "exact-log")?, ProcessCluster::new()?);
    let _programs = cluster.start("docker")?;
    let long_line = "€".repeat(12_000);
    let expected = [long_line.as_bytes(), b"\n", &noise_block(0), &noise_block(1)].concat();
    let small = json!([{"key": "log-opt", "value": "max-size=1m"}]);
    let apps = [
        ("/exact", json!(["say", long_line, "noise", "2", "say", "", "sleep"]), json!([])),
        ("/rotated", json!(["pause", "500", "noise", "1024", "say", "", "say", "done", "sleep"]), small),
    ];
    for (id, args, parameters) in apps {
        let docker = json!({"type": "DOCKER", "docker": {"image": image.0, "parameters": parameters}});
        cluster.create_app(&json!({"id": id, "args": args, "cpus": 0.01, "mem": 64, "container": docker}))?;
    }
    let log = |args: &[&str], end: &[u8]| {
        harness::wait_until("the end of the log", || {
            let log = cluster.clusterctl(&[&["logs"], args].concat())?.output()?;
            ensure!(log.stdout.ends_with(end), "{}", String::from_utf8_lossy(&log.stderr));
            Ok((log.stdout, String::from_utf8(log.stderr)?))
        })
    };
    let (exact, messages) = log(&["/exact"], &[&expected[expected.len() - 2..], b"\n"].concat())?;
    assert!(exact == [&expected[..], b"\n"].concat() && messages.is_empty(), "{messages}");
    // While the task still writes, rotation can overtake the reader, which is a second gap.
    log(&["/rotated", "--tail", "1"], b"done\n")?;
    let (_, messages) = log(&["/rotated"], b"\ndone\n")?;
    assert_eq!(messages.matches("a part of stdout is missing").count(), 1, "{messages}");
    assert_eq!(log(&["/rotated", "--tail", "1"], b"done\n")?, (b"done\n".to_vec(), String::new()));
    Ok(())
}
