//! Keeps tasks away from agents that fail or are drained.

pub(super) mod failed_agents;
pub(super) mod migrate;
