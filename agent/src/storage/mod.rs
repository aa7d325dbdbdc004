//! What the agent keeps in its data directory, besides sandboxes.

pub mod data_dir;
pub mod hollow_identities;
pub(crate) mod task_users;
mod volume_archive;
pub(crate) mod volume_calls;
mod volume_sync;
pub mod volumes;
