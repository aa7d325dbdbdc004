//! The standby process does two duties of the agent while the agent does not run: `resolver` answers the DNS queries
//! of tasks, and `stop_tasks` ends the tasks that must not run without a leader for long (`stopAfterSeconds`).
//!
//! It inherits the agent's open sockets, so that no query is lost, and does nothing until the agent has ended. Its standard
//! input tells it what the agent knows, and ends with the agent. The next agent gets the same sockets from it
//! (`shared_sockets`), and ends it when it has a standby process of its own.
//!
//! The names of its files in the data directory begin with `resolver`, since agents of earlier builds look for them.

mod resolver;
pub(crate) mod shared_sockets;
mod stop_tasks;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use dns::ForwardSettings;
use dns::resolver::ServedCluster;
use rustix::process::{Pid, Signal, kill_process, setsid};
use serde::{Deserialize, Serialize};
use system::files;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, UdpSocket};
use tokio::process::{ChildStdin, Command};
use tokio::time::{sleep, timeout};
use tracing::info;

use self::resolver::{ANSWERS_FILE, InheritedSockets, StandbyResolver};
use crate::options::AgentOptions;
use crate::runtimes::process::proc::{ProcessRef, boot_id};
use crate::runtimes::process::{PROCESS_NAME, leave_service};

/// The file in the agent's data directory that says which process it is.
const PROCESS_FILE: &str = "resolver.json";
/// The log of the process.
const LOG_FILE: &str = "resolver.log";
/// Time between two checks whether the agent's data directory still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Time for the process to read what the agent tells it.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// What the process needs to act in the place of the agent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StandbyConfig {
    data_dir: PathBuf,
    /// Docker's socket, if the agent was given one.
    docker_socket: Option<PathBuf>,
    resolver: StandbyResolver,
}

/// What the agent's data directory says about the process.
#[derive(Debug, Serialize, Deserialize)]
struct StandbyRecord {
    process: ProcessRef,
    boot_id: String,
}

/// The agent's side: starts the process, and tells it what has changed.
#[derive(Debug)]
pub struct StandbyProcess {
    data_dir: PathBuf,
    docker_socket: Option<PathBuf>,
    forwarding: ForwardSettings,
    /// Copies of the open sockets, for the process to inherit. There are none if tasks use the machine's resolvers.
    sockets: Vec<(IpAddr, OwnedFd, OwnedFd)>,
    running: Option<RunningStandby>,
    /// The process of an earlier run of the agent, which answers until this one is ready.
    predecessor: Option<ProcessRef>,
}

/// The process of this run of the agent.
#[derive(Debug)]
struct RunningStandby {
    process: ProcessRef,
    /// The number of addresses whose sockets it has.
    addresses: usize,
    input: ChildStdin,
    /// The last settings that were written to its input.
    told: String,
}

impl StandbyProcess {
    /// Finds the process that an earlier run of the agent with this data directory has left.
    pub fn open(data_dir: &Path, options: &AgentOptions) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            docker_socket: options.docker_socket.clone(),
            forwarding: options.forwarding.clone(),
            sockets: Vec::new(),
            running: None,
            predecessor: find_process(data_dir),
        }
    }

    /// Returns the process of an earlier run, which has the ports open.
    pub fn predecessor(&self) -> Option<Pid> {
        self.predecessor.and_then(ProcessRef::raw)
    }

    /// Returns the file with the last answers of the masters.
    pub(crate) fn answers_file(&self) -> PathBuf {
        self.data_dir.join(ANSWERS_FILE)
    }

    /// Lets the process, and after it the next agent, use the sockets of this address.
    pub fn add(&mut self, ip: IpAddr, udp: &UdpSocket, tcp: &TcpListener) -> io::Result<()> {
        shared_sockets::offer(udp, tcp)?;
        self.sockets.push((ip, udp.as_fd().try_clone_to_owned()?, tcp.as_fd().try_clone_to_owned()?));
        Ok(())
    }

    /// Tells the process what it has to know, if that has changed. Starts it if it does not run, or lacks a
    /// socket.
    pub async fn update(
        &mut self,
        cluster: &ServedCluster,
        masters: &[SocketAddr],
        bridge: Option<IpAddr>,
    ) -> io::Result<()> {
        let is_complete =
            |running: &RunningStandby| running.addresses == self.sockets.len() && running.process.is_alive();
        if !self.running.as_ref().is_some_and(is_complete) {
            self.start()?;
        }
        let inherited = |(ip, udp, tcp): &(IpAddr, OwnedFd, OwnedFd)| InheritedSockets {
            ip: *ip,
            udp: udp.as_raw_fd(),
            tcp: tcp.as_raw_fd(),
        };
        let config = StandbyConfig {
            data_dir: self.data_dir.clone(),
            docker_socket: self.docker_socket.clone(),
            resolver: StandbyResolver {
                sockets: self.sockets.iter().map(inherited).collect(),
                cluster: cluster.id,
                domain: cluster.domain.clone(),
                masters: masters.to_vec(),
                forwarding: self.forwarding.clone(),
                bridge,
            },
        };
        let line = serde_json::to_string(&config)? + "\n";
        let Some(running) = self.running.as_mut().filter(|running| running.told != line) else {
            return Ok(());
        };
        let written = timeout(WRITE_TIMEOUT, running.input.write_all(line.as_bytes())).await;
        running.told = line;
        let written = written.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if written.is_err() {
            // The next call starts it anew.
            self.end();
        }
        written
    }

    /// Starts the process, and ends its predecessor.
    fn start(&mut self) -> io::Result<()> {
        let log = files::private_options()
            .write(true)
            .create(true)
            .truncate(true)
            .open(self.data_dir.join(LOG_FILE))?;
        let inherited: Vec<RawFd> =
            self.sockets.iter().flat_map(|(_, udp, tcp)| [udp.as_raw_fd(), tcp.as_raw_fd()]).collect();
        let mut command = Command::new("/proc/self/exe");
        command.arg0(PROCESS_NAME).arg("standby");
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log);
        // SAFETY: between fork and exec only one system call is made for each file, and no memory is
        // allocated.
        unsafe {
            command.pre_exec(move || inherited.iter().try_for_each(|file| keep_on_exec(*file)));
        }
        let mut child = command.spawn()?;
        let id = child.id().and_then(|id| i32::try_from(id).ok());
        let process = id.and_then(ProcessRef::of).ok_or_else(|| io::Error::other("the process has ended"))?;
        let input = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let before = self.predecessor.take().or_else(|| find_process(&self.data_dir));
        let record = serde_json::to_vec(&StandbyRecord { process, boot_id: boot_id()? })?;
        files::write_atomic(&self.data_dir.join(PROCESS_FILE), &record, false)?;
        if let Some(before) = before {
            terminate(before);
        }
        let addresses = self.sockets.len();
        self.running = Some(RunningStandby { process, addresses, input, told: String::new() });
        Ok(())
    }

    /// Ends the process, because there will be no task for which it could act.
    pub fn end(&mut self) {
        end_process(&self.data_dir);
        self.predecessor = None;
        self.running = None;
    }
}

/// Lets a started program use an open file.
fn keep_on_exec(file: RawFd) -> io::Result<()> {
    // SAFETY: the call changes a flag of the file, which is open.
    match unsafe { libc::fcntl(file, libc::F_SETFD, 0) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Ends the standby process of the agent with this data directory, if there is one.
pub fn end_process(data_dir: &Path) {
    if let Some(process) = find_process(data_dir) {
        terminate(process);
    }
}

fn find_process(data_dir: &Path) -> Option<ProcessRef> {
    let record: StandbyRecord =
        serde_json::from_slice(&std::fs::read(data_dir.join(PROCESS_FILE)).ok()?).ok()?;
    let is_of_this_boot = boot_id().is_ok_and(|id| id == record.boot_id);
    Some(record.process).filter(|process| is_of_this_boot && process.is_alive())
}

fn terminate(process: ProcessRef) {
    if let Some(pid) = process.raw() {
        let _gone_already = kill_process(pid, Signal::TERM);
    }
}

/// The beginning of the process: waits until the agent has ended. Returns what it has said last, if anything.
pub fn wait_for_end_of_agent() -> Option<StandbyConfig> {
    let _already_leading = setsid();
    leave_service();
    let mut last = None;
    for line in io::stdin().lines() {
        // The agent may have ended within a line.
        let Ok(line) = line else { break };
        last = serde_json::from_str(&line).ok().or(last);
    }
    last
}

impl StandbyConfig {
    /// Acts in the place of the agent until this process is ended, both duties are done, or the agent's data
    /// directory is gone.
    pub async fn run(self) {
        info!("the agent has ended: the standby process acts for its tasks");
        let Self { data_dir, docker_socket, resolver } = self;
        crate::runtimes::shim::watchdog::thaw_leftovers(&data_dir);
        let duties = async {
            tokio::join!(resolver.run(&data_dir), stop_tasks::run(&data_dir, docker_socket.as_deref()));
        };
        tokio::select! {
            () = duties => {}
            () = wait_until_removed(&data_dir) => {}
        }
    }
}

async fn wait_until_removed(data_dir: &Path) {
    while data_dir.exists() {
        sleep(CHECK_INTERVAL).await;
    }
}
