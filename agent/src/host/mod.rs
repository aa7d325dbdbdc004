//! The machine that the agent runs on: its capacity, conditions, devices, ports and users.

pub(crate) mod architecture;
pub mod conditions;
pub mod devices;
pub(crate) mod disk_error;
pub(crate) mod fingerprint;
pub(crate) mod free_space;
pub(crate) mod interface;
pub(crate) mod listeners;
pub mod machine;
pub(crate) mod oom_scores;
pub(crate) mod outside;
pub(crate) mod port_ranges;
pub(crate) mod programs;
pub(crate) mod reserve_files;
pub mod user;
