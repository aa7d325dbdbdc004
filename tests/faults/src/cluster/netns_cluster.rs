//! The cluster of a fault test: masters and agents as processes, each on its own node with its own data
//! directory. They can be started, killed, stopped and started again. This module does not know the apps that
//! run on them.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use harness::{Daemon, MasterAddresses};

use crate::machines::LightMachine;
use crate::machines::network::{BridgeNetwork, NetworkNode};

/// Port of REST on every master.
const HTTP: u16 = 8080;
/// Port for agents and other masters.
const RPC: u16 = 5050;
/// Port of DNS; resolvers expect 53.
pub const DNS: u16 = 53;
/// Time without contact after which the tasks of an agent count as unreachable. Some faults last longer.
pub const AGENT_TIMEOUT: Duration = Duration::from_secs(10);

/// The kind of process on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// `clusterctl master`.
    Master,
    /// `clusterctl agent`.
    Agent,
}

/// A master or an agent on its node.
pub struct NodeProcess {
    /// The node that it runs on.
    pub node: NetworkNode,
    /// Its name, which is also the name of the node's network namespace.
    pub name: String,
    /// The kind of process.
    pub role: Role,
    /// Its data directory.
    pub dir: PathBuf,
    log: PathBuf,
    daemon: Option<Daemon>,
}

impl NodeProcess {
    /// Returns the REST address of a master.
    pub fn http(&self) -> SocketAddr {
        SocketAddr::new(self.node.ip(), HTTP)
    }

    /// Returns the pid of the current process; `None` if it was killed.
    pub fn pid(&self) -> Option<u32> {
        self.daemon.as_ref().map(Daemon::pid)
    }

    /// Returns whether the process was started and not killed since.
    pub fn is_started(&self) -> bool {
        self.daemon.is_some()
    }

    /// Sends a signal to the process.
    pub fn signal(&mut self, signal: libc::c_int) {
        self.daemon.iter_mut().for_each(|daemon| daemon.signal(signal));
    }

    /// Kills the process with SIGKILL, also when it is stopped.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.daemon.take().map_or(Ok(()), |mut daemon| daemon.kill())
    }

    /// Kills the process and removes its data directory.
    pub fn lose_disk(&mut self) -> anyhow::Result<()> {
        self.kill()?;
        std::fs::remove_dir_all(&self.dir).with_context(|| format!("cannot remove {}", self.dir.display()))
    }

    /// Stops the process in order and checks its exit status.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        self.signal(libc::SIGCONT);
        let Some(mut daemon) = self.daemon.take() else { return Ok(()) };
        let status = daemon.stop().with_context(|| self.name.clone())?;
        ensure!(status.success(), "{} ended with {status}:\n{}", self.name, daemon.last_lines());
        Ok(())
    }

    /// Returns the exit code and the last log lines if the process has ended by itself.
    pub fn ended(&mut self) -> Option<(Option<i32>, String)> {
        let daemon = self.daemon.as_mut()?;
        daemon.ended().map(|status| (status.code(), daemon.last_lines()))
    }

    /// Fails if the process has ended without being killed.
    pub fn check(&mut self) -> anyhow::Result<()> {
        let checked = self.daemon.as_mut().map_or(Ok(()), Daemon::check);
        checked.with_context(|| format!("{} ended by itself", self.name))
    }
}

/// All processes of a cluster and the network between them.
pub struct NetnsCluster {
    /// The network between the nodes.
    pub network: BridgeNetwork,
    /// Masters, then agents; the index is the number of the node.
    pub processes: Vec<NodeProcess>,
    /// Additional arguments of every master.
    pub master_args: Vec<String>,
    /// Additional arguments of every agent. By default tasks get no DNS resolver.
    pub agent_args: Vec<String>,
    /// `--agent-timeout` of the masters; `None` leaves the default of masters.
    pub agent_timeout: Option<Duration>,
    /// The `clusterctl` of processes that are started from now on.
    pub program: PathBuf,
}

impl NetnsCluster {
    /// Creates nodes for the masters and agents without starting processes.
    pub fn new(program: PathBuf, scratch: &Path, masters: u8, agents: u8) -> anyhow::Result<Self> {
        let named =
            |role: Role, count: u8, letter: char| (1..=count).map(move |n| (role, format!("{letter}{n}")));
        let all: Vec<_> = named(Role::Master, masters, 'm').chain(named(Role::Agent, agents, 'a')).collect();
        let network = BridgeNetwork::new(all.iter().map(|(_, name)| name.clone()).collect())?;
        let members = network.nodes().into_iter().zip(all).map(|(node, (role, name))| NodeProcess {
            node,
            role,
            dir: scratch.join(&name),
            log: scratch.join(format!("{name}.log")),
            name,
            daemon: None,
        });
        let processes = members.collect();
        Ok(Self {
            processes,
            master_args: Vec::new(),
            agent_args: vec!["--no-resolver".to_owned()],
            agent_timeout: Some(AGENT_TIMEOUT),
            network,
            program,
        })
    }

    /// Returns the nodes with this kind of process.
    pub fn nodes(&self, role: Role) -> Vec<NetworkNode> {
        self.processes.iter().filter(|member| member.role == role).map(|member| member.node).collect()
    }

    /// Returns the REST addresses of all masters.
    pub fn http_addresses(&self) -> Vec<SocketAddr> {
        self.processes.iter().filter(|member| member.role == Role::Master).map(NodeProcess::http).collect()
    }

    /// Returns the process on a node.
    pub fn process(&mut self, node: NetworkNode) -> &mut NodeProcess {
        &mut self.processes[usize::from(node.0)]
    }

    /// Starts the process of a node unless it runs. A master with `found`, or the only master, starts a new
    /// cluster, and the others join. A master whose directory contains a log continues with it.
    pub fn start(&mut self, node: NetworkNode, found: bool) -> anyhow::Result<()> {
        if self.process(node).is_started() {
            return Ok(());
        }
        let agent_timeout = self.agent_timeout.map(|time| format!("--agent-timeout={}s", time.as_secs()));
        let mut command = self.network.command(node, &self.program);
        let masters = self.nodes(Role::Master);
        let others = masters.iter().filter(|other| **other != node);
        let others: Vec<_> = others.map(|other| SocketAddr::new(other.ip(), RPC)).collect();
        let (is_founder, member) = (found || masters.len() == 1, &mut self.processes[usize::from(node.0)]);
        match member.role {
            Role::Master => {
                let [http, rpc, dns] = [HTTP, RPC, DNS].map(|port| SocketAddr::new(node.ip(), port));
                harness::add_master_args(
                    &mut command,
                    &member.name,
                    &member.dir,
                    &MasterAddresses { http, rpc, dns },
                );
                command.arg("--insecure").args(agent_timeout).args(&self.master_args);
                if is_founder {
                    command.arg("--bootstrap")
                } else {
                    command.args(["--join", &harness::join_addresses(&others)])
                };
            }
            Role::Agent => {
                harness::add_agent_args(&mut command, "process", &member.dir, node.ip(), &others);
                command.args(["--hostname", &member.name, "--cpus", "16", "--mem", "16384"]);
                command.args(&self.agent_args);
            }
        }
        // Its own process group keeps Ctrl-C away from it: only this program handles that.
        member.daemon = Some(Daemon::start(command.process_group(0), &member.log)?);
        Ok(())
    }

    /// Simulates a power failure of an agent's machine: kills everything on its node at once.
    pub fn power_off(&mut self, node: NetworkNode) -> anyhow::Result<()> {
        self.process(node).kill()?;
        LightMachine::new(&self.network, node).power_off()
    }

    /// Fails if a process has ended without being killed.
    pub fn check(&mut self) -> anyhow::Result<()> {
        self.processes.iter_mut().try_for_each(NodeProcess::check)
    }
}
