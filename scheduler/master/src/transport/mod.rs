//! What the connections of agents and masters have in common.

pub mod frames;
pub mod handshake;
