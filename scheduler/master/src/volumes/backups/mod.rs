//! Backups to a bucket or a directory. The leader takes one step at a time, so the repository has one writer and needs no locks.
//! Agents do the reading and writing. The state has the steps that wait, so a new leader continues a round.

mod access;
pub(super) mod lost_cluster;
mod repository;
pub(super) mod steps;

use std::sync::Arc;

pub use access::{RestoreMode, recovered_cluster, restored_cluster, set_target};
pub use repository::RemoteRepository;
use tokio_util::sync::CancellationToken;

use crate::context::MasterContext;

/// Waits for `shutdown`. [`super::run`] makes the backups; this stays for programs that start both.
#[doc(hidden)]
pub async fn run(_cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    shutdown.cancelled().await;
}
