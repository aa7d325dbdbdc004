//! Carries out backups, restores and moves of persistent volumes on the leader. The state has their steps
//! ([`state::VolumeStep`]), and agents do the work on their disks.
//!
//! A backup or a restore lives as long as its request: the leader ends one that no request on this master serves, which lets the
//! task start again. A move needs no client, and a new leader continues it.

mod archives;
pub mod copy_plan;
pub mod mirror_plan;
mod mirror_update;
mod mirrors;
mod moves;
pub(crate) mod pass;
mod plan;
mod served;
mod service;
pub mod set_aside;
mod usage;

pub use archives::{backup, backup_snapshot, restore};
pub(crate) use served::RestoreTarget;
pub use served::ServedTransfer;
pub use service::run;
pub use usage::measure;
