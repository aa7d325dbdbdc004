//! Tests of what other users of the machine can read, of damaged backups, and of task output that tries to
//! control an operator's terminal.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, ensure};
use faults::netns_cluster::Role;
use faults::rest;
use gantry_tests::in_namespace;
use harness::{DevCluster, DevSetup, RestClient, programs_dir, wait_until};
use serde_json::json;

use crate::security::attacked_cluster::AttackedCluster;

/// User id of the system account `nobody`.
const OTHER_USER: u32 = 65534;

/// Returns the files below a directory that another user can read, and the directories that it can list.
fn readable(dir: &Path) -> anyhow::Result<String> {
    let mut find = Command::new("find");
    find.arg(dir).args(["-readable", "-not", "-type", "l"]).uid(OTHER_USER).gid(OTHER_USER).current_dir("/");
    Ok(String::from_utf8_lossy(&find.output()?.stdout).into_owned())
}

fn make_readable(dir: &Path) -> anyhow::Result<()> {
    harness::cargo::run_command(Command::new("chmod").args(["-R", "a+rX"]).arg(dir))
}

#[test]
fn other_users_read_nothing_of_a_master() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 1, 0)?;
        let node = target.cluster.nodes(Role::Master)[0];
        let dir = target.cluster.process(node).dir.clone();
        // Another user can read files in the parent directory, so the checks below would notice a readable
        // file.
        std::fs::write(scratch.join("open"), "")?;
        ensure!(readable(scratch)?.contains("open"), "another user cannot even read {}", scratch.display());
        ensure!(readable(&dir)?.is_empty(), "another user reads {}", readable(&dir)?);
        // An earlier version left its directory readable. The master must fix that when it starts.
        target.cluster.process(node).kill()?;
        make_readable(&dir)?;
        ensure!(readable(&dir)?.contains("raft"), "the directory is readable now");
        target.cluster.start(node, false)?;
        wait_until("the master", || rest::get(target.leader()?, "/v2/apps"))?;
        ensure!(readable(&dir)?.is_empty(), "another user reads {}", readable(&dir)?);

        let backup = scratch.join("backup.gantry");
        let master = format!("http://{}", target.leader()?);
        let mut command = Command::new(programs_dir()?.join("clusterctl"));
        harness::cargo::run_command(command.args(["--master", &master, "masters", "backup"]).arg(&backup))?;
        ensure!(readable(&backup)?.is_empty(), "another user reads the backup");
        damaged_backups_are_refused(scratch, &backup)
    })
}

/// Checks that damaged or truncated backups cannot be restored.
fn damaged_backups_are_refused(scratch: &Path, backup: &Path) -> anyhow::Result<()> {
    let original = std::fs::read(backup)?;
    let mut random = fastrand::Rng::with_seed(11);
    let restore = |file: &Path, dir: &Path| -> anyhow::Result<Output> {
        let mut command = Command::new(programs_dir()?.join("clusterctl"));
        command.args(["masters", "restore"]).arg(file).args(["--name", "m1", "--data-dir"]).arg(dir);
        Ok(command.output()?)
    };
    let (file, dir) = (scratch.join("damaged.gantry"), scratch.join("restored"));
    for n in 0..60 {
        let mut bytes = original.clone();
        match n % 3 {
            0 => bytes.truncate(random.usize(0..original.len())),
            1 => bytes[random.usize(0..original.len())] ^= 1 << random.u8(0..8),
            _ => {
                let at = random.usize(0..original.len());
                let end = original.len().min(at + 8);
                bytes[at..end].fill(0xff);
            }
        }
        if bytes == original {
            continue;
        }
        std::fs::write(&file, bytes)?;
        let output = restore(&file, &dir)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.code() == Some(1) && stderr.contains("error: "),
            "backup {n}: {} {stderr}",
            output.status
        );
        ensure!(!dir.join("raft.redb").exists(), "damaged backup {n} was restored");
    }
    let output = restore(backup, &dir)?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    ensure!(readable(&dir)?.is_empty(), "another user reads {}", readable(&dir)?);
    Ok(())
}

/// Returns the files below a directory that another user can read and that contain a text.
fn leaks(dir: &Path, text: &str) -> anyhow::Result<String> {
    let mut grep = Command::new("grep");
    grep.args(["-rl", text]).arg(dir).uid(OTHER_USER).gid(OTHER_USER).current_dir("/");
    Ok(String::from_utf8_lossy(&grep.output()?.stdout).into_owned())
}

/// Returns the data directory of a cluster, found by the open files of its process.
fn directory_of(process: u32) -> anyhow::Result<PathBuf> {
    let open = std::fs::read_dir(format!("/proc/{process}/fd"))?.flatten();
    let log =
        open.filter_map(|file| std::fs::read_link(file.path()).ok()).find(|path| path.ends_with("raft.redb"));
    log.and_then(|log| Some(log.parent()?.parent()?.to_owned())).context("no open log")
}

#[test]
fn other_users_read_no_secrets_of_apps() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("process")?;
    // The default is a temporary directory, below one that all users may list.
    setup.options.data_dir = None;
    let cluster = setup.start()?;
    let secret = format!("secret-{}", fastrand::u64(..));
    let app =
        json!({"id": "/keeps", "cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16, "env": {"KEY": secret}});
    ensure!(cluster.call("POST", "/v2/apps", &app)?.0 == 201);
    cluster.wait_until_running("/keeps", 1)?;
    let dir = directory_of(cluster.daemon.pid())?;
    let by_root = Command::new("grep").args(["-rl", &secret]).arg(&dir).output()?;
    ensure!(!by_root.stdout.is_empty(), "the secret is nowhere in {}", dir.display());
    let seen = leaks(&dir, &secret)?;
    ensure!(seen.is_empty(), "another user reads the secret in {seen}");
    cluster.remove_all()
}

/// Escape sequences that would write to a terminal's clipboard, clear its screen and hide text.
const ESCAPES: &str = r"\033]52;c;ZXZpbA==\007\033[2J\033[8mhidden\r\b\b\302\233\302\235";

#[test]
fn words_of_a_task_do_not_control_the_terminal() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("process")?;
    let cluster = setup.start()?;
    let file = setup.dir.path().join("app.json");
    let cmd = format!("printf '{ESCAPES}\\n'; printf '{ESCAPES}\\n' >&2; exit 3");
    std::fs::write(&file, json!({"id": "/escapes", "cmd": cmd, "cpus": 0.01, "mem": 16}).to_string())?;
    let deploy = format!("deploy --max-failures 1 {}", file.display());
    for verb in [deploy.as_str(), "apps", "tasks", "events --help", "deployments"] {
        let terminal = on_terminal(&cluster, verb, setup.dir.path())?;
        println!("{verb}: {terminal:?}");
        // `clusterctl` itself may print colours and cursor movements.
        for control in ["\x1b]52", "\x1b[2J", "\x1b[8m", "\x07", "\x08", "\u{9b}", "\u{9d}"] {
            ensure!(!terminal.contains(control), "{verb} shows {control:?}: {terminal:?}");
        }
    }
    Ok(())
}

/// Returns what a `clusterctl` command writes to a terminal.
fn on_terminal(cluster: &DevCluster, verb: &str, scratch: &Path) -> anyhow::Result<String> {
    let clusterctl = programs_dir()?.join("clusterctl");
    let line = format!("{} --master http://{} {verb}", clusterctl.display(), cluster.http);
    let record: PathBuf = scratch.join("terminal");
    let mut script = Command::new("script");
    script.args(["--quiet", "--return", "--command", &line]).arg(&record).stdin(std::process::Stdio::null());
    script.output().context("cannot run script")?;
    Ok(String::from_utf8_lossy(&std::fs::read(record)?).into_owned())
}
