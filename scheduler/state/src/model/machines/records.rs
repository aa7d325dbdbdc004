//! What the state knows of machines besides their agents and masters: how SSH reaches them, what work on them is unfinished, and
//! which of them visitors are sent to. A machine is known by its address in the cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use base::ids::{AgentId, AppId};
use imbl::OrdMap;
use mutants::Mutant;
use serde::{Deserialize, Serialize};

use crate::model::{Agent, BackendRelease, Presence, State};

/// What people have said about one machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MachineRecord {
    /// The address at which it was installed, such as `ssh://root@a`.
    pub ssh: Option<String>,
    /// The name of the machine whose place it has taken.
    pub replaces: Option<String>,
    /// Why its agent is drained.
    pub unfinished: Option<MachineWork>,
    /// Its agents of which a person has said that they are off, until they connect again.
    pub off_agents: BTreeSet<AgentId>,
    /// Whether it had a master until `masters recover` went on without that.
    pub has_lost_master: bool,
}

base::tagged_fields!(MachineRecord {
    1 ssh = None;
    2 replaces = None;
    3 unfinished = None;
    4 off_agents = BTreeSet::new();
    5 has_lost_master = false;
});
base::serde_as_tagged_fields!(MachineRecord);

/// Work that a client has begun, and that any client can continue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields say what they are")]
pub enum MachineWork {
    Reboot { was_cordoned: bool },
    Removal,
    Replacement { ssh: String },
}

/// The records of all machines, and the result of the last decision about the front door.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machines {
    /// For machines that have an agent or a master, and for those that were removed.
    pub records: OrdMap<IpAddr, MachineRecord>,
    /// The ingresses that the hook job is told, the primary first.
    pub open_doors: Arc<[AgentId]>,
    /// Whether agents keep [`Agent::former_backends`]. Since level 20.
    pub keeps_former_backends: bool,
}

/// A change of [`Machines`], or of the estimates that placement on them uses.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields of commands say what they are")]
pub enum MachineCommand {
    /// Sets those fields of a record that are given. Ignored if no machine has the address.
    Describe { ip: IpAddr, record: MachineRecord },
    /// Sets [`Machines::open_doors`].
    OpenDoors(Vec<AgentId>),
    /// Sets or removes the estimates of apps, in MiB.
    Estimate(Vec<(AppId, Option<u64>)>),
    /// Records that a person has switched off the machine of a lost agent.
    MarkOff(AgentId),
    /// Forgets an agent, and has these volumes start empty although they have a mirror or a backup.
    Forget { agent: AgentId, start_empty: Vec<spec::task::volumes::VolumeKey> },
    /// Lets other apps have the addresses of tasks that no table lists any more. Since level 20.
    ReleaseBackends(BackendRelease),
}

impl State {
    /// Whether an agent or a master has this address.
    pub(crate) fn has_machine(&self, ip: IpAddr) -> bool {
        self.masters.values().any(|master| master.info.rpc.ip() == ip)
            || self.agents.values().any(|agent| agent.info.ip == ip)
    }

    /// Whether a person has said that the machine of an agent is off, and it has not been heard since.
    pub fn is_known_off(&self, id: &AgentId) -> bool {
        let record = self.agents.get(id).and_then(|agent| self.machines.records.get(&agent.info.ip));
        record.is_some_and(|record| record.off_agents.contains(id))
    }

    /// Whether `masters recover` has taken the master of the machine with this address, and it has got no new one.
    pub fn has_lost_master(&self, ip: IpAddr) -> bool {
        self.machines.records.get(&ip).is_some_and(|record| record.has_lost_master)
            && self.masters.values().all(|master| master.info.rpc.ip() != ip)
    }

    /// Notes that the machines with these addresses had masters, so that their successors get some.
    pub fn note_lost_masters(&mut self, ips: impl IntoIterator<Item = IpAddr>) {
        for ip in ips {
            if self.has_machine(ip) {
                self.machines.records.entry(ip).or_default().has_lost_master = true;
            }
        }
    }

    /// Returns why an agent is drained, if a reboot, a removal or a replacement has done that.
    pub fn unfinished_work(&self, agent: &Agent) -> Option<&MachineWork> {
        self.machines.records.get(&agent.info.ip)?.unfinished.as_ref().filter(|_| agent.is_draining())
    }

    /// Returns the agents that run an ingress for all routes and are not lost.
    pub fn ingress_agents(&self) -> impl Iterator<Item = &Arc<Agent>> {
        let agents = self.agents.values();
        agents.filter(|agent| agent.info.outside.ingress.is_some() && agent.presence == Presence::NotLost)
    }

    /// Returns the addresses at which visitors reach the ingress of an agent: the public ones of its machine, or else those that were
    /// declared for the cluster, as behind NAT. Empty if neither is known.
    pub fn public_addresses_of(&self, agent: &Agent) -> Vec<IpAddr> {
        let own = Vec::from_iter(agent.info.public_ingress_ips());
        if own.is_empty() { self.certificates.ingress.public_addresses.clone() } else { own }
    }

    /// Returns the addresses of the drained ingresses, unless visitors would have no other.
    pub fn withdrawn_ingresses(&self) -> Vec<IpAddr> {
        let (drained, others): (Vec<_>, Vec<_>) =
            self.ingress_agents().partition(|agent| agent.is_draining());
        let has_other =
            others.iter().any(|agent| !agent.names_withdrawn) || mutants::is_enabled(Mutant::CloseLastDoor);
        drained.into_iter().filter(|_| has_other).map(|agent| agent.info.ip).collect()
    }
}
