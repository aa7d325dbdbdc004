//! Who an agent is, and what it remembers of its cluster across restarts.

use std::net::{IpAddr, SocketAddr};

use base::ids::AgentId;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{AgentCheckpoint, Location};
use crate::mutants::{self, Mutant};

/// The identity of the agent and its own checkpoint. Changes are durable before the agent acts on them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentIdentity {
    /// Permanent id of the data directory. Containers are labelled with it, to tell the agents of one machine
    /// apart.
    #[serde(rename = "owner")]
    pub data_dir_id: Uuid,
    /// The id that the cluster assigned.
    pub agent_id: Option<AgentId>,
    /// The cluster that the agent belongs to.
    pub cluster_id: Option<Uuid>,
    /// The highest fence obeyed and the reserved report numbers.
    #[serde(rename = "kept")]
    pub checkpoint: AgentCheckpoint,
    /// The group of masters whose leader had that fence, if it has said so.
    #[serde(rename = "group", default)]
    pub raft_group: Option<Uuid>,
    /// DNS addresses of the masters and the DNS domain, so that names resolve before the agent has found a
    /// master.
    #[serde(default)]
    pub dns: Option<(Vec<SocketAddr>, String)>,
    /// Addresses of the masters, as the leader sent them. The agent finds the leader even if all masters of
    /// the command line have been replaced.
    #[serde(default)]
    pub masters: Vec<SocketAddr>,
    /// The address of the DNS resolver that tasks use.
    #[serde(default)]
    pub resolver: Option<IpAddr>,
    /// The range of host ports that the agent has chosen itself.
    #[serde(default)]
    pub ports: Option<(u16, u16)>,
    /// The id of the machine's start during which the agent last ran.
    #[serde(default)]
    pub boot_id: Option<String>,
    /// Whether the machine is to have Docker: the agent has had it, or was started for it, and was not started without it
    /// since. Docker that is missing is a fault there.
    #[serde(default)]
    pub has_docker: bool,
    /// Where the agent ran when a leader last accepted it.
    #[serde(default)]
    pub home: Option<Location>,
    /// Where it runs now. That becomes its home when a leader accepts it.
    #[serde(skip)]
    pub location: Option<Location>,
    /// Whether a leader has refused the agent at its start, because another one with its id was connected.
    #[serde(default)]
    pub has_met_original: bool,
}

impl AgentIdentity {
    /// The identity of an agent that has never joined a cluster.
    pub(crate) fn new(data_dir_id: Uuid) -> Self {
        Self { data_dir_id, ..Self::default() }
    }

    /// Whether the data directory is a copy, whose id and tasks may be in use elsewhere. See [`Location`].
    pub fn is_copy(&self) -> bool {
        let is_away = match (&self.location, &self.home) {
            (Some(location), Some(home)) => location.is_away_from(home),
            _ => false,
        };
        self.has_met_original || (is_away && !mutants::is_enabled(Mutant::IgnoreLocation))
    }

    /// Notes the id of the machine's present start. Returns whether the agent last ran during an earlier one.
    pub(crate) fn note_boot(&mut self, boot_id: String) -> bool {
        let before = self.boot_id.replace(boot_id);
        before.is_some() && before != self.boot_id
    }
}
