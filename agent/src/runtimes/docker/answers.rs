//! Answers of the Engine, with only the fields that the agent reads. `bollard`'s types for them describe Swarm, Windows and every
//! counter of the kernel, and the code that decodes all of that takes long to compile.

use std::collections::HashMap;

use serde::Deserialize;

/// The answer of `GET /info`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct EngineInfo {
    /// `cgroupfs`, `systemd` or `none`.
    pub(super) cgroup_driver: Option<String>,
    pub(super) docker_root_dir: Option<String>,
    /// Pairs of a name and a value.
    pub(super) driver_status: Option<Vec<Vec<String>>>,
    pub(super) live_restore_enabled: Option<bool>,
    pub(super) memory_limit: Option<bool>,
    pub(super) operating_system: Option<String>,
    pub(super) plugins: Option<Plugins>,
    pub(super) security_options: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Plugins {
    /// The names of the log drivers.
    pub(super) log: Option<Vec<String>>,
}

/// An entry of `GET /images/json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ListedImage {
    pub(super) id: String,
}

/// The answer of `GET /containers/ID/stats`.
#[derive(Debug, Default, Deserialize)]
pub(super) struct ContainerStats {
    pub(super) cpu_stats: Option<CpuStats>,
    pub(super) memory_stats: Option<MemoryStats>,
}

#[derive(Debug, Deserialize)]
pub(super) struct CpuStats {
    pub(super) cpu_usage: Option<CpuUsage>,
}

#[derive(Debug, Deserialize)]
pub(super) struct CpuUsage {
    /// In nanoseconds.
    pub(super) total_usage: Option<u64>,
}

#[derive(Debug, Deserialize)]
pub(super) struct MemoryStats {
    /// In bytes, with the cache.
    pub(super) usage: Option<u64>,
    /// The lines of the cgroup's `memory.stat`.
    pub(super) stats: Option<HashMap<String, u64>>,
}
