//! The condition of one agent, and why it keeps new tasks away.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base::ids::{GroupId, Owner};
use serde::{Deserialize, Serialize};
use spec::task::runtime::RuntimeKind;
use spec::wire::MachineConditions;

/// The condition of one agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentCondition {
    /// Time since which the leader has received nothing from the agent, by the clock of
    /// `MasterContext::elapsed`. `None` while the agent has a
    /// session and sends its heartbeats.
    pub silent_since: Option<Duration>,
    /// Whether the agent has no session with this leader. After an election that is so for all agents, until they have
    /// found the new leader.
    #[serde(rename = "is_absent")]
    pub is_disconnected: bool,
    /// Whether the agent has had no session for so long that tasks which it has not confirmed start on others.
    pub is_unresponsive: bool,
    /// What the agent has found wrong with its machine.
    pub machine: MachineConditions,
    /// What `machine` was when the agent had its last session with this leader; `None` while it has one.
    #[serde(default)]
    pub last_machine: Option<Arc<MachineConditions>>,
    /// Why the leader has refused the last attempt of the agent to connect, if it has.
    #[serde(default)]
    pub refusal: Option<String>,
    /// The machines that have lately connected with a copy of the agent's data directory. They keep no tasks away from the agent.
    #[serde(default)]
    pub copies: Vec<AgentCopy>,
}

/// A machine with a copy of an agent's data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentCopy {
    /// The host name in its settings, which may be that of the original.
    pub hostname: String,
    /// The address in its settings, likewise.
    pub ip: IpAddr,
    /// The address from which it has connected.
    pub peer: IpAddr,
    /// The path of the directory; `None` if its agent has not said it.
    pub dir: Option<String>,
}

impl AgentCondition {
    /// Whether the leader cannot reach the agent now. That ends when the agent answers again or is declared lost.
    pub fn is_silent_or_disconnected(&self) -> bool {
        self.silent_since.is_some() || self.is_disconnected
    }

    /// Whether tasks that the agent has not confirmed start on others: it does not respond, or cannot start them because its disk
    /// does not answer or cannot be written.
    pub fn loses_unconfirmed(&self) -> bool {
        self.is_unresponsive || self.machine.is_disk_silent
    }

    /// Whether the agent takes no new tasks at all.
    pub fn is_closed(&self) -> bool {
        // What is wrong with Docker keeps only containers away.
        self.reason_against(RuntimeKind::Process).is_some()
    }

    /// Returns the reason why the agent takes no new tasks that need this runtime.
    pub fn reason_against(&self, runtime: RuntimeKind) -> Option<ClosedReason> {
        if self.silent_since.is_some() {
            return Some(ClosedReason::Silent);
        }
        if self.is_disconnected {
            return Some(ClosedReason::Disconnected);
        }
        let MachineConditions { docker, disk, memory, processes, .. } = &self.machine;
        let docker = docker.as_ref().filter(|_| runtime == RuntimeKind::Docker);
        let report = docker.or(disk.as_ref()).or(memory.as_ref()).or(processes.as_ref())?;
        Some(ClosedReason::Report(report.clone()))
    }
}

/// Why an agent takes no new tasks, whatever is free.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum ClosedReason {
    #[error("the agent is lost")]
    Lost,
    #[error("the agent is cordoned or drained")]
    Cordoned,
    #[error("the agent does not answer")]
    Silent,
    #[error("the agent has not connected to the present leader yet")]
    Disconnected,
    #[error("it reports \"{}\"", .0.replace('"', "'"))]
    Report(String),
    #[error("it reports a problem of its machine")]
    HiddenReport,
}

impl ClosedReason {
    /// Clears what a client of this group may not see. The report of an agent may name anything.
    pub fn hide_outside(&mut self, group: &GroupId) {
        if matches!(self, Self::Report(_)) && !group.is_root() {
            *self = Self::HiddenReport;
        }
    }
}

/// The app or the run whose task has what another one needs, unless the reader may not see it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a task of {}", .0.as_ref().map_or_else(|| "another group".to_owned(), Owner::to_string))]
pub struct TaskHolder(Option<Owner>);

impl TaskHolder {
    /// Names this app or run.
    pub fn of(owner: impl Into<Owner>) -> Self {
        Self(Some(owner.into()))
    }

    /// Forgets the owner if it is outside of this group.
    pub fn hide_outside(&mut self, group: &GroupId) {
        self.0.take_if(|owner| !group.contains(&owner.path()));
    }
}
