//! Operating system functions that masters, agents and `clusterctl` share: files, disk space, clock, memory, and
//! limits of connections and open files. Contains nothing about clusters.

pub mod clock;
pub mod connection_limits;
pub mod files;
#[cfg(target_os = "linux")]
pub mod local_peer;
pub mod memory;
#[cfg(target_os = "linux")]
pub mod netlink;
pub mod open_files;
pub mod shell;
pub mod streams;
pub mod tasks;

pub use disk_space;
