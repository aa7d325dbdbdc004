//! The calls with which the leader has one agent send data to another one.
//!
//! The source keeps the answer to a call under a ticket. The target connects, sends the ticket, and gets that answer as in a
//! [`tunnel`](crate::tunnel). So an agent can ask another one for nothing but what the leader has granted.

use std::net::SocketAddr;

use base::ids::KeyId;
use serde::{Deserialize, Serialize};

use crate::calls::AgentCall;

/// Random bytes that admit one connection.
pub type Ticket = [u8; 16];

/// A step of a transfer between two agents. Keys are `None` in a cluster without TLS.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum PeerCall {
    /// Keeps the answer to `call` for the agent with the key `target`. Answers with big-endian numbers of 64 bits:
    /// the port, and then from time to time the bytes sent since the last number. The grant ends when this answer is dropped.
    Grant { ticket: Ticket, target: Option<KeyId>, call: Box<AgentCall> },
    /// Gets the body of `call` from the agent with the key `source`. The answer is empty if that cannot be reached, and otherwise a
    /// number followed by the answer to `call`.
    Pull { ticket: Ticket, address: SocketAddr, source: Option<KeyId>, call: Box<AgentCall> },
    /// Answers with what was granted, for the leader to relay.
    Reclaim(Ticket),
    /// Answers a call within the agent's bandwidth limit, for the leader to relay.
    Relay(Box<AgentCall>),
}
