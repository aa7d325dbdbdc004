//! Agents that do not reach each other.

use std::net::SocketAddr;

use base::ids::AgentId;
use serde::{Deserialize, Serialize};

/// A transfer that the leader had to relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedTransfer {
    /// The agent with the data.
    pub source: AgentId,
    /// The agent that could not connect to it.
    pub target: AgentId,
    /// Where the source listens.
    pub address: SocketAddr,
}
