//! The implementations of [`Runtime`](crate::task::Runtime), for Docker containers, processes and simulated tasks, and what
//! they share. The [`shim`] is the part of a runtime that outlives the agent.

pub mod cgroup;
pub mod docker;
pub mod hollow;
pub mod memory_kills;
mod output_watch;
pub mod process;
pub mod shim;
pub mod task_locks;
pub mod task_meter;
