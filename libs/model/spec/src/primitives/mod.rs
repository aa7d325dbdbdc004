//! Small types and functions that know nothing of apps or jobs.

pub mod cluster_label;
pub mod cron;
pub mod lru;
pub mod resources;
pub mod units;

pub use base::{hex, random, tagged, time};
