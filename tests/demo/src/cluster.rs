//! The demo's cluster: three masters and two agents on loopback addresses, each a process that can be killed.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use harness::{
    ClaimedPorts, Daemon, MasterAddresses, RestClient, add_agent_args, add_master_args, free_address,
    join_addresses, preferred_address, wait_until,
};

const MASTERS: u16 = 3;
const AGENTS: u8 = 2;
/// The first master gets the ports of `clusterctl dev` if they are free, and the others the next ones.
const HTTP_PORT: u16 = 8080;
const DNS_PORT: u16 = 8053;
const PORTS_OF_AGENT: u16 = 50;

pub struct Master {
    pub name: String,
    pub at: MasterAddresses,
    process: Daemon,
}

/// Its processes are killed when it is dropped. Its tasks keep running.
pub struct DemoCluster {
    pub masters: Vec<Master>,
    agents: Vec<(Daemon, ClaimedPorts)>,
    clusterctl: PathBuf,
    /// Has a data directory for each process.
    data: PathBuf,
    logs: PathBuf,
}

impl DemoCluster {
    /// Returns once all masters vote and all agents are connected.
    pub fn start(programs: &Path, data: &Path, logs: &Path, runtime: &str) -> anyhow::Result<Self> {
        let clusterctl = programs.join("clusterctl");
        let mut cluster = Self {
            masters: Vec::new(),
            agents: Vec::new(),
            clusterctl,
            data: data.to_owned(),
            logs: logs.to_owned(),
        };

        for index in 0..MASTERS {
            let name = format!("master-{}", index + 1);
            let (http, dns) = (preferred_address(HTTP_PORT + index)?, preferred_address(DNS_PORT + index)?);
            let at = MasterAddresses { http, rpc: free_address()?, dns };
            let role = match cluster.masters.first() {
                None => "--bootstrap".to_owned(),
                Some(first) => format!("--join={}", first.at.rpc),
            };
            let process = cluster.start_master(&name, &at, &[role])?;
            cluster.masters.push(Master { name, at, process });
        }
        for number in 1..=AGENTS {
            cluster.start_agent(number, runtime)?;
        }

        cluster.wait_for_masters()?;
        cluster.masters[0].at.http.wait_for_agents(AGENTS.into())?;
        Ok(cluster)
    }

    /// Returns a command of the client, which knows all masters.
    pub fn clusterctl(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.clusterctl);
        command.args(["--master", &self.urls()]).args(args);
        command
    }

    /// Returns the addresses of all masters, as `--master` takes them.
    pub fn urls(&self) -> String {
        let addresses: Vec<SocketAddr> = self.masters.iter().map(|master| master.at.http).collect();
        join_addresses(&addresses)
    }

    /// Returns the index of the leader, as the master with the index `asked` sees it.
    pub fn leader(&self, asked: usize) -> anyhow::Result<usize> {
        let listed = self.masters[asked].at.http.get("/v2/masters")?;
        let mut members = listed["masters"].as_array().into_iter().flatten();
        let leader = members.find(|member| member["leader"] == true).context("there is no leader")?;
        self.masters.iter().position(|master| leader["name"] == master.name).context("the leader is unknown")
    }

    /// Ends a master with SIGKILL.
    pub fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        self.masters[index].process.kill()
    }

    /// Starts a killed master again, and returns once it is back in the cluster.
    pub fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        let Master { name, at, .. } = &self.masters[index];
        self.masters[index].process = self.start_master(name, at, &[])?;
        self.wait_for_masters()
    }

    /// Fails if an agent has ended. People are welcome to kill masters.
    pub fn check_agents(&mut self) -> anyhow::Result<()> {
        self.agents.iter_mut().try_for_each(|(agent, _)| agent.check())
    }

    fn start_master(&self, name: &str, at: &MasterAddresses, more: &[String]) -> anyhow::Result<Daemon> {
        let mut command = Command::new(&self.clusterctl);
        add_master_args(&mut command, name, &self.data.join(name), at).args(more);
        let mut process = self.start_process(&mut command, name)?;
        process.wait_until(name, || at.http.get("/v2/apps"))?;
        Ok(process)
    }

    fn start_agent(&mut self, number: u8, runtime: &str) -> anyhow::Result<()> {
        let (name, ip) = (format!("agent-{number}"), Ipv4Addr::new(127, 0, 0, number));
        let masters: Vec<SocketAddr> = self.masters.iter().map(|master| master.at.rpc).collect();
        let ports = ClaimedPorts::for_tasks(PORTS_OF_AGENT)?;

        let mut command = Command::new(&self.clusterctl);
        add_agent_args(&mut command, runtime, &self.data.join(&name), ip.into(), &masters);
        command.args(["--hostname", &name, "--advertise-ip", "--ports", &ports.to_string()]);
        self.agents.push((self.start_process(&mut command, &name)?, ports));
        Ok(())
    }

    fn start_process(&self, command: &mut Command, name: &str) -> anyhow::Result<Daemon> {
        // Ctrl-C must reach only the demo, which then removes the cluster.
        Daemon::start(command.process_group(0), &self.logs.join(format!("{name}.log")))
    }

    fn wait_for_masters(&self) -> anyhow::Result<()> {
        wait_until("all masters to vote", || {
            let listed = self.masters[0].at.http.get("/v2/masters")?;
            let members = listed["masters"].as_array().into_iter().flatten();
            let voters = members.filter(|member| member["role"] == "voter" && member["reachable"] == true);
            ensure!(voters.count() == self.masters.len(), "{listed}");
            Ok(())
        })
    }
}
