//! The machine that tests run on: its processes, packages and disks, cargo, and the Docker Engine.

pub mod cargo;
pub mod claim;
pub mod daemon;
pub mod debian;
pub mod docker;
pub mod engine_relay;
pub mod last_release;
pub mod loop_disk;
pub mod net_namespace;
pub mod packages;
pub mod ports;
pub mod process_memory;
pub mod prometheus;
pub mod python;
pub mod side_by_side;
pub mod small_disk;
pub mod stop;
pub mod virtual_machine;
pub mod wait;
pub mod wireguard_go;
