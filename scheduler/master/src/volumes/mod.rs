//! The leader's part of persistent volumes: moves, mirrors, backups, restores and the copies that are set aside.
//!
//! The [`reconciler`] decides what is due, and the `executor` starts that, and tells it how it went. The other modules each carry
//! out one kind of action; agents do the work on their disks.
//!
//! A client's backup or restore lives as long as its request: the leader ends one that no request on this master serves, which lets
//! the task start again. Everything else needs no client, and a new leader continues it.

mod archives;
pub mod backups;
mod executor;
mod host_paths;
mod moves;
mod pass;
pub mod reconciler;
mod served;
pub mod set_aside;
mod snapshots;
mod usage;

pub use archives::{backup, backup_snapshot, restore};
pub use executor::run;
pub use host_paths::link_host_paths;
pub use reconciler::{copy_plan, mirror_plan};
pub use served::ServedTransfer;
pub use usage::measure;
