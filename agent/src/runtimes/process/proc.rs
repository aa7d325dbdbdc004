//! Reads processes from `/proc`: identifies them in spite of reused pids, sums up the usage of a session, and
//! waits for the exit of processes that are not children.

use std::collections::{BTreeSet, HashMap};
use std::os::fd::OwnedFd;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::runtimes::cgroup::UsageReading;

/// Identifies a process uniquely until the machine restarts. Pids are reused, but not with the same start
/// time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessRef {
    /// The pid.
    pub pid: i32,
    /// Start time, in clock ticks since boot.
    pub start: u64,
}

impl ProcessRef {
    /// The process that has this pid now.
    pub fn of(pid: i32) -> Option<Self> {
        Some(Self { pid, start: stat(pid)?.start })
    }

    /// Whether the process is still running. A zombie counts as ended.
    pub fn is_alive(self) -> bool {
        stat(self.pid).is_some_and(|stat| stat.start == self.start && !matches!(stat.state, 'Z' | 'X'))
    }

    /// The pid as system calls need it.
    pub fn raw(self) -> Option<Pid> {
        Pid::from_raw(self.pid)
    }
}

/// The fields of `/proc/PID/stat` that are used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessStat {
    /// State: `R`, `S`, `Z` and so on.
    pub state: char,
    /// Pid of the parent.
    pub parent: i32,
    /// Id of the session.
    pub session: i32,
    /// User and system time, in clock ticks.
    pub cpu_ticks: u64,
    /// Start time, in clock ticks since boot.
    pub start: u64,
    /// Number of resident memory pages.
    pub rss_pages: u64,
}

/// Returns the pid that this process has in `/proc`. In a PID namespace of its own `getpid` returns another one.
pub(crate) fn own_pid() -> io::Result<i32> {
    fs::read_link("/proc/self")?.to_string_lossy().parse().map_err(io::Error::other)
}

/// Returns this process and its parent, by the pids that they have in `/proc`.
pub(crate) fn own_process_and_parent() -> io::Result<(ProcessRef, ProcessRef)> {
    let pid = own_pid()?;
    let both = || Some((ProcessRef::of(pid)?, ProcessRef::of(stat(pid)?.parent)?));
    both().ok_or_else(|| io::Error::other(format!("process {pid} or its parent is not in /proc")))
}

fn stat(pid: i32) -> Option<ProcessStat> {
    // Its 52 numbers fit, and come in one read. `read_to_string` takes seven calls for a file without a size.
    let mut line = [0; 2048];
    let length = io::Read::read(&mut fs::File::open(format!("/proc/{pid}/stat")).ok()?, &mut line).ok()?;
    parse_stat(&String::from_utf8_lossy(&line[..length]))
}

/// Parses `/proc/PID/stat`. The second field is the program's name in brackets, which may contain any
/// characters.
fn parse_stat(text: &str) -> Option<ProcessStat> {
    let (_, rest) = text.rsplit_once(") ")?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let number = |index: usize| fields.get(index)?.parse::<u64>().ok();
    Some(ProcessStat {
        state: fields.first()?.chars().next()?,
        parent: fields.get(1)?.parse().ok()?,
        session: fields.get(3)?.parse().ok()?,
        cpu_ticks: number(11)? + number(12)?,
        start: number(19)?,
        rss_pages: number(21)?,
    })
}

/// All processes by pid.
pub fn all_processes() -> HashMap<i32, ProcessStat> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter_map(|pid| Some((pid, stat(pid)?))).collect()
}

/// The usage of all processes in a session, for tasks without a control group.
pub(crate) fn reading_of_session(all: &HashMap<i32, ProcessStat>, session: i32) -> Option<UsageReading> {
    let ticks_per_second = rustix::param::clock_ticks_per_second().max(1);
    let page = u64::try_from(rustix::param::page_size()).unwrap_or(4096);
    let mut members = all.iter().filter(|(_, stat)| stat.session == session).peekable();
    members.peek()?;
    let (ticks, mem_bytes) = members.fold((0_u64, 0_u64), |(ticks, bytes), (pid, stat)| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let field = |name| system::memory::field_bytes(&status, name);
        // The total in `stat` lags behind, and can be less than the mapped files alone.
        let own = field("RssAnon").zip(field("RssShmem")).map(|(anonymous, shared)| anonymous + shared);
        let own = own.unwrap_or(stat.rss_pages.saturating_mul(page));
        (ticks.saturating_add(stat.cpu_ticks), bytes.saturating_add(own))
    });
    Some(UsageReading { cpu_nanos: ticks.saturating_mul(1_000_000_000 / ticks_per_second), mem_bytes })
}

/// Kills the processes of a session for which `is_member` holds, including those that they fork meanwhile.
/// Returns whether there were any. The leader of the session must not have been reaped yet, because its pid
/// could belong to another session then.
pub(crate) fn kill_session(session: i32, is_member: impl Fn(i32) -> bool) -> bool {
    kill_members(|pid, stat| stat.session == session && is_member(pid))
}

/// Kills the processes that were started with this variable (`NAME=value`), including those that they fork meanwhile.
pub(crate) fn kill_with_variable(variable: &str) {
    let has_variable = |pid: i32| {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|found| found == variable.as_bytes())
    };
    kill_members(|pid, _| has_variable(pid));
}

fn kill_members(is_member: impl Fn(i32, &ProcessStat) -> bool) -> bool {
    let mut killed = BTreeSet::new();
    loop {
        let all = all_processes();
        let members = all.iter().filter(|(pid, stat)| !killed.contains(*pid) && is_member(**pid, stat));
        let found: Vec<i32> = members.map(|(pid, _)| *pid).collect();
        if found.is_empty() {
            return !killed.is_empty();
        }
        for pid in found {
            if let Some(pid) = Pid::from_raw(pid) {
                let _gone_already = kill_process(pid, Signal::KILL);
            }
            killed.insert(pid);
        }
    }
}

/// Signals the processes of a session that handle this signal. Others would end, such as the shell around a command.
pub(crate) fn notify_session(session: i32, signal: Signal) {
    let members = all_processes().into_iter().filter(|(_, stat)| stat.session == session);
    for pid in members.filter(|(pid, _)| handles(*pid, signal)).filter_map(|(pid, _)| Pid::from_raw(pid)) {
        let _gone_already = kill_process(pid, signal);
    }
}

fn handles(pid: i32, signal: Signal) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    handled_signals(&status) >> (signal.as_raw() - 1) & 1 == 1
}

/// The signals that a process handles, as bits, from `/proc/PID/status`.
fn handled_signals(status: &str) -> u64 {
    let bits = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    bits.and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok()).unwrap_or_default()
}

/// All descendants of `ancestor`, children before grandchildren.
pub(crate) fn descendants(all: &HashMap<i32, ProcessStat>, ancestor: i32) -> Vec<i32> {
    let mut pids = vec![ancestor];
    let mut next = 0;
    while let Some(&parent) = pids.get(next) {
        pids.extend(all.iter().filter(|(_, stat)| stat.parent == parent).map(|(pid, _)| *pid));
        next += 1;
    }
    pids.split_off(1)
}

/// An id that changes whenever the machine starts.
pub fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// Interval of the checks on kernels without pidfd (before Linux 5.3).
const POLL: Duration = Duration::from_millis(200);

/// Waits until the process has ended.
pub(super) async fn wait_for_exit(process: ProcessRef) {
    let handle = open_pidfd(process);
    // The pidfd is opened before the check, so that it cannot refer to a later process with the same pid.
    while process.is_alive() {
        match &handle {
            Some(handle) => drop(handle.readable().await),
            None => tokio::time::sleep(POLL).await,
        }
    }
}

fn open_pidfd(process: ProcessRef) -> Option<AsyncFd<OwnedFd>> {
    let handle = pidfd_open(process.raw()?, PidfdFlags::empty()).ok()?;
    // SAFETY: an `OwnedFd` keeps its descriptor open and unchanged for as long as it exists.
    unsafe { AsyncFd::register_with_interest(handle, Interest::READABLE) }.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_may_hold_brackets_and_spaces() {
        let text = "42 (a) b) (c) S 1 42 7 0 -1 4194560 1 2 3 4 50 60 0 0 20 0 1 0 12345 1000 99 0";
        let expected =
            ProcessStat { state: 'S', parent: 1, session: 7, cpu_ticks: 110, start: 12_345, rss_pages: 99 };
        assert_eq!(parse_stat(text), Some(expected));
        assert_eq!(parse_stat("42 (x) S 1"), None);
        assert_eq!(parse_stat(""), None);
    }

    #[test]
    fn the_signals_that_a_process_handles_are_read() {
        let usr1 = 1 << (Signal::USR1.as_raw() - 1);
        assert_eq!(handled_signals("Name:\tx\nSigIgn:\t0000000000000004\nSigCgt:\t0000000000000200\n"), usr1);
        assert_eq!(handled_signals("Name:\tx\n"), 0);
    }

    #[test]
    fn the_descendants_of_a_process_are_found() {
        let one =
            |parent| ProcessStat { state: 'S', parent, session: 1, cpu_ticks: 0, start: 0, rss_pages: 0 };
        let all = HashMap::from([(1, one(0)), (2, one(1)), (3, one(2)), (4, one(1)), (5, one(9))]);
        let mut found = descendants(&all, 1);
        found.sort_unstable();
        assert_eq!(found, [2, 3, 4]);
        assert!(descendants(&all, 5).is_empty());
    }

    #[test]
    fn a_process_is_identified_by_pid_and_start_time() {
        let me = ProcessRef::of(i32::try_from(std::process::id()).unwrap()).unwrap();
        assert!(me.is_alive());
        assert!(!ProcessRef { start: me.start + 1, ..me }.is_alive());
        assert!(!boot_id().unwrap().is_empty());
    }
}
