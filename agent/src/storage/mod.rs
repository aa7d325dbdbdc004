//! What the agent keeps in its data directory, besides sandboxes.

pub mod data_dir;
pub mod hollow_identities;
pub(crate) mod task_users;
pub mod volumes;
