//! Backups to a bucket or a directory. The leader takes one step at a time, so the repository has one writer and needs no locks.
//! Agents do the reading and writing. The state has the steps that wait, so a new leader continues a round.

mod access;
pub(super) mod lost_cluster;
mod repository;
pub(super) mod steps;

pub use access::{RestoreMode, restored_cluster, set_target};
pub use repository::RemoteRepository;
