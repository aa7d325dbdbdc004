//! What tests, benchmarks and the demo share: clusters on free loopback ports, clients for them, and the programs that they need.
//!
//! [`DevCluster`] is `clusterctl dev`, a whole cluster in one process; [`ProcessCluster`] has one process for each master and
//! agent. [`RestClient`] calls the REST API of either.

pub mod bank;
mod clients;
mod clusters;
mod host;
pub mod http;

use std::collections::BTreeSet;
use std::fs::DirEntry;
use std::path::PathBuf;

use anyhow::Context;

pub use clients::dns_query;
pub use clients::rest::RestClient;
pub use clusters::backed_up_volume::{BackedUpVolume, RestoreCost};
pub use clusters::dev_cluster::{DevCluster, DevOptions, DevSetup, SHORT_DNS_TTL, remove_dev_cluster};
pub use clusters::process_cluster::{ProcessCluster, TASK_PORTS};
pub use clusters::s3::S3Server;
pub use clusters::s3_proxy;
pub use host::claim::Claim;
pub use host::daemon::{Daemon, MasterAddresses, add_agent_args, add_master_args, join_addresses};
pub use host::engine_relay::{EngineRelay, RelayMode};
pub use host::last_release::last_release;
pub use host::loop_disk::LoopDisk;
pub use host::net_namespace::NetNamespace;
pub use host::ports::{ClaimedPorts, free_address, preferred_address};
pub use host::small_disk::SmallDisk;
pub use host::virtual_machine::{MachineOptions, VirtualMachine};
pub use host::wait::{WAIT_TIMEOUT, wait_for, wait_until};
pub use host::wireguard_go::WireguardGo;
pub use host::{cargo, debian, docker, packages, process_memory, prometheus, python, side_by_side, stop};

/// Returns the directory of the built programs: that of the current program or, for a test, its parent.
pub fn programs_dir() -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe()?;
    let found = own.ancestors().skip(1).take(2).find(|dir| dir.join("clusterctl").is_file());
    let missing =
        || format!("no clusterctl next to {}: run the tests with `cargo xtask test`", own.display());
    found.map(PathBuf::from).with_context(missing)
}

/// Returns the ids of the processes whose command line contains these arguments in sequence, the last one to its end.
pub fn find_processes(words: &str) -> BTreeSet<i32> {
    let wanted: Vec<u8> = format!("{words} ").replace(' ', "\0").into_bytes();
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let has_words = |entry: &DirEntry| {
        let line = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        line.windows(wanted.len()).any(|part| part == wanted)
    };
    entries.filter(has_words).filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}
