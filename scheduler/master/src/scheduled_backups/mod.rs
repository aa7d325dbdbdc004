//! The leader's part of the backups to a bucket or a directory. It takes one step at a time, so the repository has one writer and
//! needs no locks. Agents do the reading and writing. The state has the steps that wait, so a new leader continues a round.

mod access;
mod lost_cluster;
mod repository;
mod rounds;

pub use access::{RestoreMode, recovered_cluster, restored_cluster, set_target};
pub use repository::RemoteRepository;
pub use rounds::run;
