//! Measures the CPU and memory usage of containers, and keeps their CPU weights.
//!
//! Usage is read from the containers' cgroups, which takes microseconds; a request for the Engine's stats
//! costs the Engine about three milliseconds of CPU. Stats are only used if the cgroup is not at one of the
//! two usual paths (a rootless Engine, or an agent that runs in a container).

use bollard::models::HostConfig;

use super::answers::ContainerStats;
use super::transport::ApiVersion;
use crate::runtimes::cgroup::{Cgroup, UsageReading};

/// Reads the current counters of a container.
pub(super) async fn read(engine: &ApiVersion, id: &str) -> Option<UsageReading> {
    match cgroups(id).into_iter().find_map(|cgroup| cgroup.reading()) {
        Some(reading) => Some(reading),
        None => read_stats(engine, id).await,
    }
}

/// Returns how many processes of a container the kernel has killed for its memory, as far as its cgroup shows it.
pub(super) fn memory_kills(id: &str) -> u32 {
    cgroups(id).iter().map(Cgroup::oom_kills).max().unwrap_or_default()
}

/// Returns how many processes and threads a container has, as far as its cgroup shows it.
pub(super) fn process_count(id: &str) -> u64 {
    cgroups(id).iter().map(Cgroup::process_count).max().unwrap_or_default()
}

/// Gives a container the CPU weight of a process with the same shares. In cgroup v2 no runtime converts shares in proportion: for
/// 1024 and 4096, runc before 1.3.2 and crun before 1.23 set 39 and 157, and later ones 100 and 303. systemd puts their value back
/// when it is reloaded, so this has to be repeated.
pub(super) fn correct_weight(id: &str, shares: Option<u64>) {
    if let Some(shares) = shares {
        cgroups(id).iter().for_each(|cgroup| cgroup.correct_weight(shares));
    }
}

/// Returns the CPU shares of a container, unless it has the Engine's default.
pub(super) fn cpu_shares(host: Option<&HostConfig>) -> Option<u64> {
    u64::try_from(host?.cpu_shares?).ok().filter(|shares| *shares > 0)
}

/// Returns the cgroup of a running container, if it is at a usual place and the agent sees its processes.
pub(super) fn visible_cgroup(id: &str) -> Option<Cgroup> {
    cgroups(id).into_iter().find(|cgroup| !cgroup.pids().is_empty())
}

/// The places where the cgroup of a container may be: that of the cgroupfs driver and that of the systemd driver.
fn cgroups(id: &str) -> [Cgroup; 2] {
    [false, true].map(|by_systemd| cgroup(id, by_systemd))
}

/// The usual cgroup of a container, which exists while the container runs. `by_systemd`: the Engine has the systemd driver.
pub(super) fn cgroup(id: &str, by_systemd: bool) -> Cgroup {
    Cgroup::new(if by_systemd { format!("system.slice/docker-{id}.scope") } else { format!("docker/{id}") })
}

/// Returns the name of a running container's cgroup, also below another parent. Its first process may be in a group within it.
pub(super) fn actual_cgroup(id: &str, pid: i64, by_systemd: bool) -> String {
    let listed = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    let paths = listed.lines().filter_map(|line| Some(std::path::Path::new(line.split_once(":/")?.1)));
    let names = paths.flat_map(|path| path.ancestors()).filter_map(|path| path.to_str());
    let outermost = names.filter(|name| name.contains(id)).min_by_key(|name| name.len());
    outermost.unwrap_or(cgroup(id, by_systemd).name()).to_owned()
}

async fn read_stats(engine: &ApiVersion, id: &str) -> Option<UsageReading> {
    reading(engine.get(&format!("/containers/{id}/stats?stream=false&one-shot=true")).await.ok()?)
}

fn reading(stats: ContainerStats) -> Option<UsageReading> {
    let memory = stats.memory_stats?;
    let detail = memory.stats.unwrap_or_default();
    let cache = system::memory::cache_bytes(|name| detail.get(name).copied());
    Some(UsageReading {
        cpu_nanos: stats.cpu_stats?.cpu_usage?.total_usage?,
        mem_bytes: memory.usage?.saturating_sub(cache),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_read_from_docker_stats() {
        let stats = serde_json::from_value(serde_json::json!({
            "cpu_stats": {"cpu_usage": {"total_usage": 7}},
            "memory_stats": {"usage": 100, "stats": {"inactive_file": 10, "active_file": 30}},
        }));
        assert_eq!(reading(stats.unwrap()), Some(UsageReading { cpu_nanos: 7, mem_bytes: 60 }));
        assert_eq!(reading(ContainerStats::default()), None);
    }
}
