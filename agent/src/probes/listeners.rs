//! Tells whether a task itself listens on a port of its machine.
//!
//! A check that names a `port` reaches whoever listens there. During an update in the machine's network that is the old task, whose
//! answer says nothing about the new one.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use base::ids::TaskId;

use crate::runtimes::cgroup::Cgroup;

/// The state of a listening socket in the kernel's tables.
const LISTEN: &str = "0A";

/// Whether a process of the task has a socket that listens on this TCP port. Without a `cgroup`, its processes are known by their
/// environment. It blocks.
pub(super) fn listens(task: &TaskId, cgroup: Option<Cgroup>, port: u16) -> bool {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let sockets = BTreeSet::from_iter(tables.iter().flat_map(|table| listening_sockets(table, port)));

    let mut pids = cgroup.map(|cgroup| cgroup.pids()).unwrap_or_default();
    if pids.is_empty() {
        pids = pids_by_environment(task);
    }
    let mut files = pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd"))).flatten().flatten();
    files.any(|file| fs::read_link(file.path()).is_ok_and(|target| sockets.contains(&target)))
}

/// Returns the sockets of a table that listen on a port, as the links in `/proc/PID/fd` name them.
fn listening_sockets(table: &str, port: u16) -> Vec<PathBuf> {
    let suffix = format!(":{port:04X}");
    let socket = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        [_, local, _, LISTEN, _, _, _, _, _, inode, ..] if local.ends_with(&suffix) => {
            Some(format!("socket:[{inode}]").into())
        }
        _ => None,
    };
    table.lines().filter_map(socket).collect()
}

fn pids_by_environment(task: &TaskId) -> Vec<i32> {
    let own = format!("MESOS_TASK_ID={task}");
    let is_own = |pid: &i32| {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|variable| variable == own.as_bytes())
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(is_own).collect()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::os::fd::OwnedFd;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_port_belongs_to_the_task_whose_process_has_its_socket() {
        let task = |number: u32| -> TaskId {
            format!("web.instance-184f2920-056a-11f2-86d3-8f7bb0c2035e._app.{number}").parse().unwrap()
        };
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut command = Command::new("sleep");
        command.arg("30").env("MESOS_TASK_ID", task(1).to_string()).stdin(OwnedFd::from(listener));
        let mut server = command.spawn().unwrap();

        // The kernel shows the environment a moment after the program has started.
        let is_found = (0..500).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            listens(&task(1), None, port)
        });
        let is_taken_for_other = listens(&task(2), None, port);
        server.kill().unwrap();
        server.wait().unwrap();
        assert!(is_found && !is_taken_for_other);
    }
}
