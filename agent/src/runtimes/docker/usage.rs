//! Measures the CPU and memory usage of containers.
//!
//! Usage is read from the containers' cgroups, which takes microseconds; a request for the Engine's stats
//! costs the Engine about three milliseconds of CPU. Stats are only used if the cgroup is not at one of the
//! two usual paths (a rootless Engine, or an agent that runs in a container).

use bollard::models::ContainerStatsResponse;
use bollard::query_parameters::StatsOptionsBuilder;
use futures_util::StreamExt;

use crate::runtimes::cgroup::{Cgroup, UsageReading};

/// Reads the current counters of a container.
pub(super) async fn read(api: &bollard::Docker, id: &str) -> Option<UsageReading> {
    match cgroups(id).into_iter().find_map(|cgroup| cgroup.reading()) {
        Some(reading) => Some(reading),
        None => read_stats(api, id).await,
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

/// The places where the cgroup of a container may be: that of the cgroupfs driver and that of the systemd driver.
fn cgroups(id: &str) -> [Cgroup; 2] {
    [false, true].map(|by_systemd| cgroup(id, by_systemd))
}

/// The usual cgroup of a container, which exists while the container runs. `by_systemd`: the Engine has the systemd driver.
pub(super) fn cgroup(id: &str, by_systemd: bool) -> Cgroup {
    Cgroup::new(if by_systemd { format!("system.slice/docker-{id}.scope") } else { format!("docker/{id}") })
}

async fn read_stats(api: &bollard::Docker, id: &str) -> Option<UsageReading> {
    let options = StatsOptionsBuilder::default().stream(false).one_shot(true).build();
    let stats = Box::pin(api.stats(id, Some(options))).next().await?.ok()?;
    reading(stats)
}

fn reading(stats: ContainerStatsResponse) -> Option<UsageReading> {
    let memory = stats.memory_stats?;
    let detail = memory.stats.unwrap_or_default();
    let inactive = detail.get("total_inactive_file").or_else(|| detail.get("inactive_file")).copied();
    Some(UsageReading {
        cpu_nanos: stats.cpu_stats?.cpu_usage?.total_usage?,
        mem_bytes: memory.usage?.saturating_sub(inactive.unwrap_or_default()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_read_from_docker_stats() {
        let stats = serde_json::from_value(serde_json::json!({
            "cpu_stats": {"cpu_usage": {"total_usage": 7}},
            "memory_stats": {"usage": 100, "stats": {"inactive_file": 40}},
        }));
        assert_eq!(reading(stats.unwrap()), Some(UsageReading { cpu_nanos: 7, mem_bytes: 60 }));
        assert_eq!(reading(ContainerStatsResponse::default()), None);
    }
}
