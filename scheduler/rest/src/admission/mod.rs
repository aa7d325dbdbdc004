//! Limits what clients hold open, and lets work that takes long wait for its turn.

pub(crate) mod client_limits;
pub(crate) mod fair_queue;
pub(crate) mod large_changes;
