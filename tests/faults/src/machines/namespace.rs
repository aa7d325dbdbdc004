//! Fault namespaces: this program runs again inside new Linux namespaces for processes, mounts and network.
//!
//! The network of the machine is not touched, and `/proc` shows only the processes of the cluster. When the
//! program ends for any reason, the kernel kills everything inside. Only empty control groups and a scratch
//! directory remain. Their names have a fixed prefix, and the next run removes them.

use std::ffi::OsString;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use harness::cargo::{self, Profile};
use harness::packages::{self, PackagedProgram};
use harness::{docker, stop};

/// What fault namespaces need, and the tests in them.
pub const PROGRAMS: [PackagedProgram; 3] =
    [("unshare", "util-linux"), ("ip", "iproute2"), ("strace", "strace")];
/// Environment variable that is set inside the namespace; its value is the scratch directory.
const SCRATCH_VARIABLE: &str = "GANTRY_FAULTS_SCRATCH";
/// Prefix of scratch directories; the pid of the process that created them follows.
const SCRATCH_PREFIX: &str = "gantry-faults-";
/// Prefix of the ids of all apps in a fault namespace, and so of their control groups.
pub const APP_GROUP: &str = "gantry-faults";
/// Time for an orderly stop before all processes are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the scratch directory if this process runs inside a fault namespace.
pub fn current_scratch() -> Option<PathBuf> {
    std::env::var_os(SCRATCH_VARIABLE).map(PathBuf::from)
}

/// Runs the body of a command of `cargo xtask` inside a new fault namespace: the command builds `programs`, and starts
/// itself once more inside. The body gets the directory of the programs, and the scratch directory.
pub fn run_command(
    programs: &[&str],
    profile: Profile,
    body: impl FnOnce(&Path, &Path) -> anyhow::Result<()>,
) -> anyhow::Result<ExitCode> {
    if let Some(scratch) = current_scratch() {
        initialize()?;
        return body(&cargo::programs_dir(profile), &scratch).map(|()| ExitCode::SUCCESS);
    }
    cargo::build(programs, profile)?;
    let status = run_inside(&std::env::args_os().skip(1).collect::<Vec<_>>())?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs this program again inside a new fault namespace, with these arguments.
pub fn run_inside(args: &[OsString]) -> anyhow::Result<ExitStatus> {
    if !docker::is_root() {
        bail!("network faults need namespaces, which only root can create: run this command as root");
    }
    packages::ensure_programs(&PROGRAMS)?;
    remove_leftovers();
    let scratch = std::env::temp_dir().join(format!("{SCRATCH_PREFIX}{}", std::process::id()));
    std::fs::create_dir_all(&scratch).with_context(|| format!("cannot create {}", scratch.display()))?;
    stop::catch_signals();
    let mut command = Command::new("unshare");
    command.args(["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    // The shell is process 1 inside: it adopts orphaned processes and reaps them.
    command.args(["sh", "-c", "\"$0\" \"$@\"; exit $?"]).arg(harness::cargo::own_program()).args(args);
    let child = command
        .env(SCRATCH_VARIABLE, &scratch)
        .stdin(Stdio::piped())
        .spawn()
        .context("cannot run unshare")?;
    let status = wait_for_child(child)?;
    let _ = std::fs::remove_dir_all(&scratch);
    remove_leftovers();
    Ok(status)
}

/// Waits for the process inside, and forwards a stop request by closing its standard input. This also works
/// when this program is killed.
fn wait_for_child(mut child: Child) -> anyhow::Result<ExitStatus> {
    let mut deadline = None;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        if stop::requested() && deadline.is_none() {
            deadline = Some(Instant::now() + STOP_TIMEOUT);
            drop(child.stdin.take());
        }
        if deadline.is_some_and(|deadline| Instant::now() > deadline) {
            child.kill()?;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Prepares the process inside the namespace: the end of standard input requests a stop like Ctrl-C does, see
/// [`stop`].
pub fn initialize() -> anyhow::Result<()> {
    stop::catch_signals();
    std::thread::spawn(|| {
        let mut stdin = std::io::stdin();
        let mut bytes = [0; 64];
        while stdin.read(&mut bytes).is_ok_and(|read| read > 0) {}
        stop::request();
    });
    // Named network namespaces are mounts in this directory, so it gets a file system that is visible only
    // here.
    std::fs::create_dir_all("/run/netns").context("cannot create /run/netns")?;
    cargo::run_command(Command::new("mount").args(["-t", "tmpfs", "gantry-faults", "/run/netns"]))
}

/// Removes the leftovers of fault namespaces whose process has ended.
fn remove_leftovers() {
    let mut is_another_in_use = false;
    for entry in entries(&std::env::temp_dir()) {
        let owner = entry
            .file_name()
            .and_then(|name| name.to_str()?.strip_prefix(SCRATCH_PREFIX)?.parse::<u32>().ok());
        match owner {
            Some(owner) if Path::new("/proc").join(owner.to_string()).exists() => is_another_in_use = true,
            Some(_) => drop(std::fs::remove_dir_all(entry)),
            None => {}
        }
    }
    // The control group of a task that starts is still empty, and could be removed.
    if is_another_in_use {
        return;
    }
    for group in control_groups(APP_GROUP) {
        let _ = std::fs::remove_dir(group);
    }
}

/// Returns the control groups, in all hierarchies, of the process tasks whose ids begin with `prefix`.
pub fn control_groups(prefix: &str) -> Vec<PathBuf> {
    let roots = entries(Path::new("/sys/fs/cgroup")).into_iter().chain([PathBuf::from("/sys/fs/cgroup")]);
    let parents = roots.flat_map(|root| ["gantry", "docker", "system.slice"].map(|name| root.join(name)));
    let is_wanted = |group: &PathBuf| {
        let name = group.file_name().unwrap_or_default().to_string_lossy();
        name.trim_start_matches("gantry-").starts_with(prefix)
    };
    parents.flat_map(|parent| entries(&parent)).filter(is_wanted).collect()
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}
