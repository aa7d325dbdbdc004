//! The way from a command to a published state: into a log entry, and out of it once it is committed.

pub mod batching;
pub mod proposer;
pub mod state_machine;
