//! The machine that the agent runs on: its capacity, conditions, devices, ports and users.

pub mod conditions;
pub mod devices;
pub(crate) mod interface;
pub mod machine;
pub(crate) mod port_ranges;
pub(crate) mod reserve_files;
pub mod user;
