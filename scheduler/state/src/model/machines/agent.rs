//! An agent in the replicated state: what it offers and what is reserved on it. Measured usage is kept in the
//! leader's memory only.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use imbl::{OrdMap, OrdSet};
use mutants::Mutant;
use serde::{Deserialize, Serialize};
use spec::app::devices::DeviceId;
use spec::primitives::resources::Resources;
use spec::wire::AgentInfo;

use crate::feasibility::{AgentView, Amounts, Requirements};
use crate::model::{FormerBackend, MostlyEmpty};

/// An agent that has registered and was not forgotten.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agent {
    /// Id of the agent.
    pub id: AgentId,
    /// What the agent reported when it last registered. Shared, because it seldom changes while the rest of
    /// the agent often does.
    pub info: Arc<AgentInfo>,
    /// Whether the agent has been declared lost.
    pub presence: Presence,
    /// Time at which `presence` last changed.
    pub presence_since: Timestamp,
    /// Whether the tasks of the agent have left the DNS names that they share with others, because the leader
    /// has received nothing from the agent for a while.
    pub names_withdrawn: bool,
    /// Time at which they have left; the default if they have not, or if an earlier version has taken them out.
    pub names_withdrawn_at: Timestamp,
    /// Whether the agent gets new tasks and keeps those that it has. Only people change this, so it outlasts a
    /// restart of the agent.
    pub scheduling: Scheduling,
    /// Time at which `scheduling` was last set.
    pub scheduling_since: Timestamp,
    /// The addresses of ended tasks to which some table may still lead. Since level 20.
    pub former_backends: OrdMap<SocketAddr, FormerBackend>,
    /// Derived: the sum of the resources of its tasks, and of those that claims of volumes reserve. Best-effort tasks are
    /// left out, so that others are placed as if they were not there.
    pub reserved: Resources,
    /// Derived: the MiB that its tasks are expected to use beyond their reservations.
    pub unreserved_mib: u64,
    /// Derived: the sum of the resources of its best-effort tasks.
    pub best_effort: Resources,
    /// Derived: the host ports of its tasks, each with the task that has it.
    pub ports: OrdMap<u16, TaskId>,
    /// Derived: the devices of its tasks, each with the task that has it.
    pub devices: OrdMap<DeviceId, TaskId>,
    /// Derived: the ids of its tasks.
    pub tasks: OrdSet<TaskId>,
}

/// Whether an agent has been declared lost. Whether it is connected, only the leader knows, by its sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Presence {
    /// The agent has a session with the leader, or has had none for less time than the leader waits. REST calls it
    /// `connected`.
    NotLost,
    /// The agent has had no session for longer than the leader waits: its tasks are unreachable, and nothing
    /// is placed on it.
    Lost,
}

/// Whether an agent gets new tasks and keeps those that it has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scheduling {
    /// The agent gets new tasks.
    #[default]
    Eligible,
    /// The agent gets no new tasks and keeps those that it has.
    Cordoned,
    /// The agent gets no new tasks, and its tasks move to other agents.
    Draining {
        /// Time at which the tasks that are left are ended.
        deadline: Option<Timestamp>,
    },
}

impl Agent {
    /// Whether the tasks of the agent move to other agents.
    pub fn is_draining(&self) -> bool {
        matches!(self.scheduling, Scheduling::Draining { .. })
    }

    /// Whether the agent gets no new tasks because it is cordoned or drained.
    pub fn is_cordoned(&self) -> bool {
        self.scheduling != Scheduling::Eligible && !mutants::is_enabled(Mutant::IgnoreCordon)
    }

    /// Returns the host names that several of these agents have, for example since a machine was installed anew.
    pub fn shared_hosts<'a>(agents: impl Iterator<Item = &'a Arc<Self>>) -> BTreeSet<&'a str> {
        let mut hosts: Vec<&str> = agents.map(|agent| agent.info.hostname.as_str()).collect();
        hosts.sort_unstable();
        hosts.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect()
    }

    /// Returns the name of the agent for command lines that people copy: its host name, or its id if other agents have that
    /// name too (`shared_hosts`), or if a shell would read more than a word in it. Agents choose their host names themselves.
    pub fn name_in_commands(&self, shared_hosts: &BTreeSet<&str>) -> &str {
        let host = self.info.hostname.as_str();
        let is_plain = |c: char| c.is_alphanumeric() || "-_.:".contains(c);
        let is_usable = host.chars().all(is_plain) && !host.starts_with('-') && !shared_hosts.contains(host);
        if is_usable { host } else { self.id.as_str() }
    }

    /// Returns the resources that are not reserved.
    pub fn free(&self) -> Resources {
        self.info.capacity.minus(&self.reserved)
    }

    /// Returns the ids of the devices at these positions, as they are in the agent's description.
    pub(crate) fn device_ids(&self, positions: &[u16]) -> MostlyEmpty<[DeviceId]> {
        let device = |position: &u16| self.info.devices.get(usize::from(*position));
        positions.iter().filter_map(device).map(|device| device.id.clone()).collect()
    }

    /// Returns the positions of devices; `None` if the agent does not have one of them any more.
    pub(crate) fn device_positions(&self, ids: &[DeviceId]) -> Option<Vec<u16>> {
        let position = |id: &DeviceId| self.info.devices.iter().position(|device| device.id == *id);
        ids.iter().map(|id| u16::try_from(position(id)?).ok()).collect()
    }

    /// Like [`Self::view`], for the task of a run. What services leave unused only the leader knows, so here a best-effort task
    /// only has to fit beside the others of its kind.
    pub(crate) fn view_for(&self, requirements: &Requirements) -> AgentView<'_> {
        let mut view = self.view();
        if requirements.is_best_effort {
            view.available.resources = self.info.capacity.minus(&self.best_effort);
        }
        view
    }

    /// Returns the agent as feasibility checks see it when a placement is applied. It has no limit of tasks, which can be
    /// configured differently on each master, and no condition, which only the leader knows. Ports are not counted, since they
    /// are checked one by one.
    pub fn view(&self) -> AgentView<'_> {
        AgentView {
            id: &self.id,
            info: &self.info,
            is_lost: self.presence == Presence::Lost,
            is_cordoned: self.is_cordoned(),
            condition: None,
            available: Amounts { tasks: u64::MAX, resources: self.free(), ports: u64::MAX },
            tasks: &self.tasks,
            planned_per_agent: &[],
            ports: &self.ports,
            planned_ports: None,
            former_backends: &self.former_backends,
            devices: &self.devices,
            planned_devices: None,
        }
    }
}
