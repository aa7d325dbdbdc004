//! Runs that inject faults into clusters of real processes, and check what clients and operators see. Most need root.

pub mod alerts;
mod cluster;
pub mod history;
pub mod injection;
pub mod load;
pub mod machines;

pub use cluster::{copy_logs, netns_cluster, prepare_cluster, rest, start_cluster, start_processes, verify};
pub use machines::{namespace, network, task_processes};
