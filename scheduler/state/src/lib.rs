//! The replicated state, and the only code that changes it. Pure.
//!
//! `model` has the entities, the commands and the queries, `apply` turns a log entry into a new state, `format` writes and
//! reads entries and snapshots, and `invariants` says what holds after each entry. [`feasibility`] decides whether a task fits
//! on an agent, for `apply` and the planner alike. `derived` has the leader's plans and tables, and `past` what the
//! stored data of earlier releases needs.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod apply;
mod derived;
pub mod feasibility;
mod format;
mod invariants;
pub mod limits;
mod model;
mod observed_conditions;
mod past;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use derived::*;
pub use format::encoding::{
    CommandEntryError, DecodedEntries, ENTRY_OVERHEAD_BYTES, EncodedCommands, Savepoint,
};
pub use format::snapshot::{CHUNK_BYTES_MAX, ChunkEncoder, SnapshotError};
pub use format::snapshot::{chunks_to_records, records_to_chunks};
pub use invariants::{broken_invariants, broken_invariants_after, broken_invariants_since, times_in};
pub use model::*;
pub use past::UnreleasedLevel;

/// What keeps new tasks away from agents and is not replicated.
pub mod agent_condition {
    pub use crate::feasibility::condition::*;
    pub use crate::observed_conditions::*;
}
