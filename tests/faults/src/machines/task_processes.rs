//! Finds the processes of tasks in `/proc`, independently of what the cluster reports. A fault namespace
//! shows only its own processes there.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Environment variable that every process of a task has.
const TASK_ID_VARIABLE: &[u8] = b"MESOS_TASK_ID=";

/// Returns the pids of all processes.
fn pids() -> impl Iterator<Item = u32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns the task id of a process; `None` if it belongs to no task or has ended.
fn task_of(pid: u32) -> Option<String> {
    let environment = std::fs::read(format!("/proc/{pid}/environ")).ok()?;
    let value =
        environment.split(|byte| *byte == 0).find_map(|entry| entry.strip_prefix(TASK_ID_VARIABLE))?;
    Some(String::from_utf8_lossy(value).into_owned())
}

/// Returns the pids of all running tasks by task id.
pub fn running() -> BTreeMap<String, Vec<u32>> {
    let mut tasks: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for pid in pids() {
        if let Some(task) = task_of(pid) {
            tasks.entry(task).or_default().push(pid);
        }
    }
    tasks
}

/// Returns the pids in the network namespace with this name.
pub fn processes_in_namespace(name: &Path) -> anyhow::Result<Vec<u32>> {
    let wanted = std::fs::metadata(name)?;
    let is_there = |pid: &u32| {
        let found = std::fs::metadata(format!("/proc/{pid}/ns/net"));
        found.is_ok_and(|found| (found.dev(), found.ino()) == (wanted.dev(), wanted.ino()))
    };
    // Zombies have no namespace.
    Ok(pids().filter(is_there).collect())
}

/// Returns the pid and command line of every process in this fault namespace, except `own` and process 1.
pub fn other_processes(own: u32) -> Vec<String> {
    let shown = |pid: u32| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let words = line.split(|byte| *byte == 0).map(String::from_utf8_lossy);
        // Zombies have no command line.
        (!line.is_empty()).then(|| format!("{pid} {}", words.collect::<Vec<_>>().join(" ").trim_end()))
    };
    pids().filter(|pid| *pid != own && *pid != 1).filter_map(shown).collect()
}

/// Kills the processes of a task, also those in a container.
pub fn kill_task(task: &str) -> anyhow::Result<()> {
    let processes = running().remove(task).unwrap_or_default();
    anyhow::ensure!(!processes.is_empty(), "task {task} has no process");
    processes.into_iter().for_each(|process| harness::stop::send_signal(process, libc::SIGKILL));
    Ok(())
}
