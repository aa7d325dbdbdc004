//! Clusters on loopback ports.

pub mod dev_cluster;
pub mod process_cluster;
