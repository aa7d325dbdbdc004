//! The cluster on which the examples run, each agent on a machine that has only a public address, and what happens to it meanwhile.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use api::AgentList;
use faults::netns_cluster::NetnsCluster;
use faults::network::{self, NetworkNode};
use faults::{prepare_cluster, rest, start_processes, task_processes, verify};
use harness::wait_until;
use parking_lot::{Mutex, MutexGuard};
use serde_json::json;

use super::client::{ClusterClient, TaskPlace};

/// Number of agents. Without one of them the others still have room for every example.
const AGENTS: u8 = 3;
/// Time for which a killed agent is away. Its tasks run on.
const AGENT_AWAY: Duration = Duration::from_secs(3);

/// What happens in the middle of an example.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disruption {
    /// One task of the example is killed (-9).
    Task,
    /// The leader is killed (-9), and started again when there is another leader.
    Leader,
    /// The process of an agent that has one of its tasks is killed (-9), and started again.
    Agent,
    /// A machine with one of its tasks fails: everything on it ends at once.
    Machine,
}

impl Disruption {
    /// All disruptions, the mildest first.
    pub const ALL: [Self; 4] = [Self::Task, Self::Leader, Self::Agent, Self::Machine];

    /// Returns whether tasks end and have to be started again.
    pub fn ends_tasks(self) -> bool {
        matches!(self, Self::Task | Self::Machine)
    }
}

impl fmt::Display for Disruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Task => "a killed task",
            Self::Leader => "a killed leader",
            Self::Agent => "a killed agent process",
            Self::Machine => "a lost machine",
        })
    }
}

/// The processes of the cluster, in a fault namespace.
pub struct ExampleCluster {
    processes: Mutex<NetnsCluster>,
    /// A client of its masters.
    pub client: ClusterClient,
}

impl ExampleCluster {
    /// Starts the cluster and waits until it is healthy.
    pub fn start(programs: &Path, scratch: &Path, masters: u8) -> anyhow::Result<Self> {
        network::use_public_addresses();
        let mut cluster = prepare_cluster(programs, scratch, masters, AGENTS)?;
        // The output of ended tasks is read, also where the disk is nearly full.
        cluster.agent_args = ["--gc-disk-headroom", "0"].map(str::to_owned).to_vec();
        start_processes(&mut cluster)?;
        let client = ClusterClient(cluster.http_addresses());
        // The checks ask the examples on their dynamic ports.
        client.request("POST", "/v1/firewall/allow", &json!({"entry": network::client_ip()}))?;
        Ok(Self { client, processes: Mutex::new(cluster) })
    }

    /// Lets something happen to a task, or to what it needs.
    pub fn disrupt(&self, disruption: Disruption, place: &TaskPlace) -> anyhow::Result<()> {
        let mut cluster = self.processes();
        match disruption {
            Disruption::Task => task_processes::kill_task(&place.task),
            Disruption::Leader => {
                let leader = rest::wait_for_leader(&cluster)?;
                cluster.process(leader).kill()?;
                wait_until("the next leader", || {
                    ensure!(rest::leader(&cluster).is_some_and(|next| next != leader), "there is none");
                    Ok(())
                })?;
                cluster.start(leader, false)
            }
            Disruption::Agent => {
                let node = self.node_of(&cluster, place)?;
                cluster.process(node).kill()?;
                std::thread::sleep(AGENT_AWAY);
                cluster.start(node, false)
            }
            Disruption::Machine => {
                let node = self.node_of(&cluster, place)?;
                cluster.power_off(node)
            }
        }
    }

    /// Starts the processes again that a disruption has ended, and waits until the cluster is healthy.
    pub fn repair(&self) -> anyhow::Result<()> {
        let mut cluster = self.processes();
        for node in cluster.network.nodes() {
            cluster.start(node, false)?;
        }
        wait_until("a healthy cluster", || verify::check_healthy(&cluster))
    }

    fn processes(&self) -> MutexGuard<'_, NetnsCluster> {
        self.processes.lock()
    }

    /// Returns the machine of a task.
    fn node_of(&self, cluster: &NetnsCluster, place: &TaskPlace) -> anyhow::Result<NetworkNode> {
        let AgentList { agents } = self.client.get("/v2/agents")?;
        let agent = agents.into_iter().find(|agent| agent.id == place.agent);
        let name = agent.context("the agent is not listed")?.hostname;
        let process = cluster.processes.iter().find(|process| process.name == name);
        Ok(process.with_context(|| format!("no machine is called {name}"))?.node)
    }
}
