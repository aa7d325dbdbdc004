//! Small types and functions that know nothing of apps or jobs.

pub mod cluster_label;
pub mod hex;
pub mod lru;
pub mod random;
pub mod resources;
pub mod tagged;
pub mod time;
