//! Three machines that share no data, each with a master, an agent and a Docker Engine of its own.
//!
//! A machine is a network namespace and a mount namespace. It sees the programs of the host, but has its own `/run` and its own
//! disk, and sees neither the disks of the others nor the test's scratch directory. The test is the client, with a fourth Engine
//! at the usual socket.

use std::fs;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use faults::machines::LightMachine;
use faults::network::{BridgeNetwork, NetworkNode};
use harness::cargo::{check_exit, run_command};
use harness::{
    Daemon, MasterAddresses, RestClient, add_agent_args, add_master_args, join_addresses, programs_dir,
    wait_until,
};

use crate::docker_request;

/// Host names of the machines.
pub const MACHINES: [&str; 3] = ["m1", "m2", "m3"];
const DISK: &str = LightMachine::DISK;

/// One machine. Its programs are killed when it is dropped.
pub struct TestMachine {
    /// Its host name.
    pub name: String,
    /// Its address.
    pub ip: IpAddr,
    /// Its disk, as the test sees it. It has the data directories `master` and `agent`.
    pub disk: PathBuf,
    /// Its master, unless that was taken, which kills it.
    pub master: Option<Daemon>,
    /// Its agent, likewise.
    pub agent: Option<Daemon>,
    /// Further arguments of its Engine, from the next restart on.
    pub engine_args: Vec<String>,
    engine: Option<Daemon>,
    host: LightMachine,
}

impl TestMachine {
    fn new(network: &BridgeNetwork, node: NetworkNode, scratch: &Path) -> anyhow::Result<Self> {
        let name = network.name(node).to_owned();
        let disk = scratch.join("disks").join(&name);
        let host = LightMachine::new(network, node).with_disk(&disk, scratch)?;
        Ok(Self {
            name,
            ip: node.ip(),
            disk,
            master: None,
            agent: None,
            engine_args: Vec::new(),
            engine: None,
            host,
        })
    }

    /// Returns a command that runs a program on this machine.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        self.host.command(program)
    }

    /// Returns the socket of its Engine, as the test reaches it.
    pub fn docker_socket(&self) -> PathBuf {
        self.host.root().join("run/docker.sock")
    }

    /// Returns the addresses of its master.
    pub fn addresses(&self) -> MasterAddresses {
        let [http, rpc, dns] = [8080, 5050, 5353].map(|port| SocketAddr::new(self.ip, port));
        MasterAddresses { http, rpc, dns }
    }

    /// Gives the agent a disk of this size, such as `64m`, which a test can fill. Call it before the agent's first start.
    pub fn limit_agent_disk(&self, size: &str) -> anyhow::Result<()> {
        fs::create_dir_all(self.disk.join("agent"))?;
        let (options, dir) = (format!("size={size},mode=755"), format!("{DISK}/agent"));
        run_command(self.command("mount").args(["-t", "tmpfs", "-o", &options, "machine", &dir]))
    }

    fn start(&self, what: &str, command: &mut Command) -> anyhow::Result<Option<Daemon>> {
        Daemon::start(command, &self.disk.with_extension(format!("{what}.log"))).map(Some)
    }

    fn start_engine(&mut self) -> anyhow::Result<()> {
        self.engine = self.start(
            "engine",
            self.command("dockerd").args(["--data-root", &format!("{DISK}/engine")]).args(&self.engine_args),
        )?;
        Ok(())
    }

    /// Stops its Engine, which ends the containers, and starts it again.
    pub fn restart_engine(&mut self) -> anyhow::Result<()> {
        self.engine.take().context("the machine has no Engine")?.stop()?;
        self.start_engine()?;
        self.wait_for_engine()
    }

    fn wait_for_engine(&mut self) -> anyhow::Result<()> {
        let socket = self.docker_socket();
        let engine = self.engine.as_mut().context("the machine has no Engine")?;
        engine.wait_until("an Engine", || docker_request(&socket, "GET", "/version")).map(drop)
    }

    /// Removes the containers, whose control groups would otherwise be left on the host.
    ///
    /// The Engine finishes the requests of an agent that was killed. It responds with 409 for a container that it is removing, and
    /// with 404 for one that it has removed since the listing. Both lead to another attempt.
    fn remove_containers(&self) -> anyhow::Result<()> {
        let socket = self.docker_socket();
        wait_until("the removal of the containers", || {
            let all = docker_request(&socket, "GET", "/containers/json?all=true")?;
            for id in all.as_array().into_iter().flatten().filter_map(|container| container["Id"].as_str()) {
                docker_request(&socket, "DELETE", &format!("/containers/{id}?force=true"))?;
            }
            Ok(())
        })
    }

    /// Kills everything that runs on the machine.
    fn power_off(&mut self) -> anyhow::Result<()> {
        (self.agent, self.master) = (None, None);
        if let Some(mut engine) = self.engine.take() {
            self.remove_containers()?;
            engine.stop()?;
        }
        self.host.power_off()
    }
}

impl Drop for TestMachine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for daemon in [&self.master, &self.agent].into_iter().flatten() {
                eprintln!("--- {}\n{}", self.name, daemon.last_lines());
            }
        }
        if let Err(error) = self.power_off() {
            eprintln!("cannot stop machine {}: {error:#}", self.name);
        }
    }
}

/// The cluster. It needs the namespaces of [`in_namespace`](crate::in_namespace).
pub struct SeparateMachines {
    /// The machines, in the order of [`MACHINES`].
    pub machines: Vec<TestMachine>,
    /// Further arguments of every master that is started from now on.
    pub master_args: Vec<String>,
    /// Further arguments of every agent that is started from now on.
    pub agent_args: Vec<String>,
    network: BridgeNetwork,
    scratch: PathBuf,
    /// Has only the client's Engine.
    pub client: TestMachine,
}

impl SeparateMachines {
    /// Creates the machines and starts their Engines, but no master and no agent.
    pub fn new(scratch: &Path) -> anyhow::Result<Self> {
        Self::named(scratch, &MACHINES)
    }

    /// The same with any number of machines, for a test that starts their programs itself.
    pub fn named(scratch: &Path, names: &[&str]) -> anyhow::Result<Self> {
        // Hides the socket of the host's own Engine.
        run_command(Command::new("mount").args(["-t", "tmpfs", "gantry-machines", "/run"]))?;
        let network =
            BridgeNetwork::new(names.iter().copied().chain(["client"]).map(str::to_owned).collect())?;
        let machines = network.nodes().into_iter().map(|node| TestMachine::new(&network, node, scratch));
        let mut machines = machines.collect::<anyhow::Result<Vec<_>>>()?;
        machines.iter_mut().try_for_each(TestMachine::start_engine)?;
        machines.iter_mut().try_for_each(TestMachine::wait_for_engine)?;
        let client = machines.pop().context("no machines")?;
        symlink(client.docker_socket(), "/run/docker.sock")?;
        let master_args = vec!["--agent-timeout=10s".to_owned(), harness::SHORT_DNS_TTL.to_owned()];
        Ok(Self {
            machines,
            master_args,
            agent_args: Vec::new(),
            network,
            scratch: scratch.to_owned(),
            client,
        })
    }

    /// Starts all masters and agents, and waits until the cluster survives the loss of a machine.
    pub fn start(&mut self) -> anyhow::Result<()> {
        for index in 0..MACHINES.len() {
            self.start_master(index)?;
            self.start_agent(index)?;
        }
        wait_until("three voters", || {
            let answer = self.get("/v2/masters")?;
            let voters =
                answer["masters"].as_array().into_iter().flatten().filter(|master| master["role"] == "voter");
            ensure!(voters.count() == MACHINES.len(), "{answer}");
            Ok(())
        })?;
        self.wait_for_agents(MACHINES.len())
    }

    /// Starts the master of a machine, and waits until its REST port is open: a client gives up at once if no master's is. One that
    /// runs is killed first.
    pub fn start_master(&mut self, index: usize) -> anyhow::Result<()> {
        let (mut others, machine) = (self.rpc_addresses(), &mut self.machines[index]);
        others.remove(index);
        machine.master = None;
        let mut command = machine.command(programs_dir()?.join("clusterctl"));
        add_master_args(&mut command, &machine.name, &Path::new(DISK).join("master"), &machine.addresses());
        command.arg("--insecure").args(&self.master_args);
        match index == 0 && !machine.disk.join("master").exists() {
            true => command.arg("--bootstrap"),
            false => command.args(["--join", &join_addresses(&others)]),
        };
        machine.master = machine.start("master", &mut command)?;

        let address = machine.addresses().http;
        let master = machine.master.as_mut().context("the machine has no master")?;
        master.wait_until("the master's port", || Ok(TcpStream::connect(address)?)).map(drop)
    }

    /// Starts the agent of a machine, for processes and containers. One that runs is killed first.
    pub fn start_agent(&mut self, index: usize) -> anyhow::Result<()> {
        let (masters, machine) = (self.rpc_addresses(), &mut self.machines[index]);
        machine.agent = None;
        let mut command = machine.command("unshare");
        command
            .args(["--uts", "sh", "-ec", r#"hostname "$0"; exec "$@""#, &machine.name])
            .arg(programs_dir()?.join("clusterctl"));
        add_agent_args(&mut command, "auto", &Path::new(DISK).join("agent"), machine.ip, &masters);
        command.args(["--hostname", &machine.name, "--cpus", "8"]);
        command.args((!self.agent_args.iter().any(|arg| arg.starts_with("--mem="))).then_some("--mem=8192"));
        command.args(["--gc-disk-headroom", "0"]).args(&self.agent_args);
        machine.agent = machine.start("agent", &mut command)?;
        Ok(())
    }

    /// Disconnects a machine for good, kills all that runs on it, and deletes its disk.
    pub fn destroy(&mut self, index: usize) -> anyhow::Result<()> {
        self.network.disconnect(NetworkNode(u8::try_from(index)?))?;
        self.machines[index].power_off()?;
        Ok(fs::remove_dir_all(&self.machines[index].disk)?)
    }

    /// Drops all that a machine sends to the others, or lets it pass again. The client still reaches it.
    pub fn set_cut_off(&self, index: usize, is_cut_off: bool) -> anyhow::Result<()> {
        let mut others = self.network.nodes();
        let own = others.remove(index);
        if is_cut_off { self.network.cut(own, &others) } else { self.network.heal(own, &others) }
    }

    /// Waits for a leader that runs, and returns the index of its machine.
    pub fn leader(&self) -> anyhow::Result<usize> {
        wait_until("a leader", || {
            let answer = self.get("/v2/leader")?;
            let leads = |machine: &TestMachine| {
                machine.master.is_some() && answer["leader"] == machine.addresses().http.to_string()
            };
            self.machines.iter().position(leads).with_context(|| answer.to_string())
        })
    }

    /// Returns a `clusterctl` command that runs in the scratch directory. It asks the last machine first, which usually is a
    /// follower.
    pub fn clusterctl(&self, args: &[&str]) -> anyhow::Result<Command> {
        let masters =
            self.machines.iter().rev().map(|machine| format!("http://{}", machine.addresses().http));
        let mut command = Command::new(programs_dir()?.join("clusterctl"));
        command
            .args(args)
            .env("CLUSTERCTL_MASTER", masters.collect::<Vec<_>>().join(","))
            .current_dir(&self.scratch);
        Ok(command)
    }

    /// Runs a command that must succeed. Returns its standard output, followed by its standard error.
    pub fn run(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = self.clusterctl(args)?.output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        check_exit(output.status, format!("clusterctl {}: {}\n{text}", args.join(" "), output.status))?;
        Ok(text)
    }

    fn rpc_addresses(&self) -> Vec<SocketAddr> {
        self.machines.iter().map(|machine| machine.addresses().rpc).collect()
    }
}

impl RestClient for SeparateMachines {
    /// Returns the address of the first master that runs.
    fn http(&self) -> SocketAddr {
        let running = self.machines.iter().find(|machine| machine.master.is_some());
        running.unwrap_or(&self.machines[0]).addresses().http
    }
}
