//! The agent's side of the protocol with the leader: [`discovery`] chooses the master to try next,
//! [`session`] registers, applies assignments and sends reports, [`heartbeat`] decides when the agent leaves
//! a master that does not answer, [`search_report`] what it says while it finds no leader, and [`last_contact`] remembers
//! when it last had one. Pure: the agent drives it over TCP (`agent_loop::master_connection`), the simulator on a
//! virtual network.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod discovery;
pub mod heartbeat;
pub mod last_contact;
pub mod search_report;
pub mod session;
