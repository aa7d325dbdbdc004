//! The commands in reasons and advice for which the web UI has a page.

use base::ids::AgentId;
use state::{Agent, State};

/// A command that a person may run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SuggestedCommand {
    #[error("clusterctl agents off {}", .0.name)]
    Off(NamedAgent),
    /// For a machine on which tasks cannot end, so a wait for that would not either.
    #[error("clusterctl agents drain {} --no-wait", .0.name)]
    Drain(NamedAgent),
    #[error("clusterctl agents resume {}", .0.name)]
    Resume(NamedAgent),
    #[error("clusterctl agents remove {}", .0.name)]
    Remove(NamedAgent),
    #[error("clusterctl agents remove {} --wipe", .0.name)]
    Wipe(NamedAgent),
    #[error("clusterctl run job.json")]
    RunJob,
}

impl SuggestedCommand {
    /// Returns the agent that the command changes.
    pub fn agent(&self) -> Option<&AgentId> {
        match self {
            Self::Off(it) | Self::Drain(it) | Self::Resume(it) | Self::Remove(it) | Self::Wipe(it) => {
                Some(&it.id)
            }
            Self::RunJob => None,
        }
    }
}

/// An agent with its name for command lines ([`Agent::name_in_commands`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedAgent {
    id: AgentId,
    name: String,
}

impl NamedAgent {
    pub(crate) fn new(id: &AgentId, name: &str) -> Self {
        Self { id: id.clone(), name: name.to_owned() }
    }

    /// Looks at all agents to find the name.
    pub(crate) fn of(state: &State, agent: &Agent) -> Self {
        let same_host = state.agents.values().filter(|other| other.info.hostname == agent.info.hostname);
        Self::new(&agent.id, agent.name_in_commands(&Agent::shared_hosts(same_host)))
    }
}

/// Returns the command that replaces the machine of an agent, if that was installed over SSH.
pub(crate) fn replace_command(state: &State, agent: &Agent) -> Option<String> {
    state.machines.records.get(&agent.info.ip)?.ssh.as_ref()?;
    Some(format!("clusterctl machines replace {} ssh://HOST", NamedAgent::of(state, agent).name))
}
