//! A master and agents as separate processes, which can be killed and restarted one by one.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;

use crate::{
    ClaimedPorts, Daemon, MasterAddresses, RestClient, add_agent_args, add_master_args, programs_dir,
    remove_dev_cluster,
};

/// Number of ports that each cluster has for its tasks.
pub const TASK_PORTS: u16 = 20;

/// Addresses and directories of a cluster, which stay the same when its programs are restarted. Declare the cluster before the
/// programs: it is then dropped after the programs, and removes the tasks that they left.
pub struct ProcessCluster {
    /// Directory with a data directory and a log for each program, which is removed when dropped.
    pub dir: tempfile::TempDir,
    /// Addresses of the master.
    pub at: MasterAddresses,
    /// First port of the range for tasks.
    pub first_port: u16,
    /// The Docker socket that the agents use, if not the default one.
    pub engine: Option<PathBuf>,
    /// The `clusterctl` that runs from now on, if not that of this build.
    pub program: Option<PathBuf>,
    /// Further arguments of the master.
    pub master_args: Vec<String>,
    /// Further arguments of every agent.
    pub agent_args: Vec<String>,
    /// Every range of ports that an agent may have.
    claimed_ports: Vec<ClaimedPorts>,
}

impl ProcessCluster {
    /// Returns a cluster in which no program runs yet.
    pub fn new() -> anyhow::Result<Self> {
        let ports = ClaimedPorts::for_tasks(TASK_PORTS)?;
        Ok(Self {
            dir: tempfile::Builder::new().prefix("gantry-test-").tempdir()?,
            at: MasterAddresses::free()?,
            first_port: ports.first(),
            engine: None,
            program: None,
            master_args: Vec::new(),
            agent_args: Vec::new(),
            claimed_ports: vec![ports],
        })
    }

    /// Gives the agents that start from now on another range of ports.
    pub fn use_other_ports(&mut self) -> anyhow::Result<()> {
        let ports = ClaimedPorts::for_tasks(TASK_PORTS)?;
        self.first_port = ports.first();
        self.claimed_ports.push(ports);
        Ok(())
    }

    /// Returns a path in the cluster's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the log of a program.
    pub fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(&format!("{name}.log"))).unwrap_or_default()
    }

    /// Returns a `clusterctl` command with these arguments against this cluster.
    pub fn clusterctl(&self, args: &[&str]) -> anyhow::Result<Command> {
        let mut command = Command::new(self.program.clone().unwrap_or(programs_dir()?.join("clusterctl")));
        command.args(args).env("CLUSTERCTL_MASTER", format!("http://{}", self.at.http));
        if let Some(engine) = &self.engine {
            command.env("DOCKER_HOST", format!("unix://{}", engine.display()));
        }
        Ok(command)
    }

    /// Starts the master and waits until it answers requests.
    pub fn master(&self) -> anyhow::Result<Daemon> {
        let mut command = self.clusterctl(&[])?;
        add_master_args(&mut command, "m1", &self.path("master"), &self.at)
            .arg("--bootstrap")
            .args(&self.master_args);
        let mut daemon = Daemon::start(&mut command, &self.path("master.log"))?;
        daemon.wait_until("the master", || self.get("/v2/apps"))?;
        Ok(daemon)
    }

    /// Starts the master and the agent `agent-1`, and waits until they are connected.
    pub fn start(&self, runtime: &str) -> anyhow::Result<[Daemon; 2]> {
        let programs = [self.master()?, self.agent("agent-1", runtime)?];
        self.wait_for_agents(1)?;
        Ok(programs)
    }

    /// Starts an agent that gives its tasks no DNS resolver. The name is that of its data directory, too. It is `agent-1` or
    /// the like, since only the tasks of such directories are removed with the cluster.
    pub fn agent(&self, name: &str, runtime: &str) -> anyhow::Result<Daemon> {
        self.agent_with(name, runtime, &["--no-resolver"])
    }

    /// Starts an agent with additional arguments. Its host name is `name` if they contain no other one.
    pub fn agent_with(&self, name: &str, runtime: &str, more: &[&str]) -> anyhow::Result<Daemon> {
        let ports = format!("{}-{}", self.first_port, self.first_port + TASK_PORTS - 1);
        let mut command = self.clusterctl(&[])?;
        add_agent_args(&mut command, runtime, &self.path(name), Ipv4Addr::LOCALHOST.into(), &[self.at.rpc]);
        command.args(["--ports", &ports]).args(&self.agent_args).args(more);
        if !more.contains(&"--hostname") {
            command.args(["--hostname", name]);
        }
        Daemon::start(&mut command, &self.path(&format!("{name}.log")))
    }
}

impl RestClient for ProcessCluster {
    fn http(&self) -> SocketAddr {
        self.at.http
    }
}

impl Drop for ProcessCluster {
    fn drop(&mut self) {
        if let Err(error) = programs_dir().and_then(|programs| remove_dev_cluster(&programs, self.dir.path()))
        {
            eprintln!("cannot remove a test cluster, its tasks may still run: {error:#}");
        }
    }
}
