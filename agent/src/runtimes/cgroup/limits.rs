//! The resource limits of a control group, and the kernel files to which they are written. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use spec::app::{App, Limit};

use super::CgroupVersion;

/// The kernel's default period for CPU quotas and the smallest quota that it accepts, both in microseconds.
const PERIOD_MICROS: u64 = 100_000;
const MIN_QUOTA_MICROS: u64 = 1_000;

/// The files that limit swap and the number of processes. Kernels that do not count these lack them.
pub(super) const OPTIONAL_FILES: [&str; 3] = ["memory.memsw.limit_in_bytes", "memory.swap.max", "pids.max"];

/// The resources that a task may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CgroupLimits {
    /// CPU weight relative to other groups, 1024 for each core.
    pub cpu_shares: u64,
    /// Microseconds of CPU time in each period of 100 ms; `None` is unlimited.
    pub cpu_quota_micros: Option<u64>,
    /// Memory in bytes, and as much swap, as for containers; `None` is unlimited.
    pub memory: Option<u64>,
    /// Number of processes and threads; `None` is unlimited.
    pub processes: Option<u64>,
}

impl CgroupLimits {
    /// No limits, and the CPU weight of one core.
    pub const NONE: Self = Self { cpu_shares: 1024, cpu_quota_micros: None, memory: None, processes: None };

    /// The limits of an app, as Mesos' containerizer sets them: reserved CPU is a weight, reserved memory a
    /// limit. `resourceLimits` replaces both limits. Apps do not say how many processes they have.
    pub fn of(app: &App) -> Self {
        let quota = match app.resource_limits.as_ref().and_then(|limits| limits.cpus) {
            Some(Limit::Amount(cpus)) => Some(((cpus * PERIOD_MICROS as f64) as u64).max(MIN_QUOTA_MICROS)),
            _ => None,
        };
        Self {
            cpu_shares: u64::from(app.cpu_shares()),
            cpu_quota_micros: quota,
            memory: app.memory_limit().map(|mib| (mib * 1024.0 * 1024.0) as u64),
            processes: None,
        }
    }

    /// The values to write, as (v1 hierarchy, file, value), in this order.
    pub(super) fn writes(&self, version: CgroupVersion) -> Vec<(&'static str, &'static str, String)> {
        let mut writes = match version {
            CgroupVersion::V1 => self.writes_v1(),
            CgroupVersion::V2 => self.writes_v2(),
        };
        writes.extend(self.processes.map(|count| ("pids", OPTIONAL_FILES[2], count.to_string())));
        writes
    }

    fn writes_v1(&self) -> Vec<(&'static str, &'static str, String)> {
        let mut writes = vec![("cpu", "cpu.shares", self.cpu_shares.to_string())];
        if let Some(quota) = self.cpu_quota_micros {
            writes.push(("cpu", "cpu.cfs_period_us", PERIOD_MICROS.to_string()));
            writes.push(("cpu", "cpu.cfs_quota_us", quota.to_string()));
        }
        if let Some(bytes) = self.memory {
            writes.push(("memory", "memory.limit_in_bytes", bytes.to_string()));
            // Memory and swap together.
            writes.push(("memory", OPTIONAL_FILES[0], bytes.saturating_mul(2).to_string()));
        }
        writes
    }

    fn writes_v2(&self) -> Vec<(&'static str, &'static str, String)> {
        let mut writes = vec![("", "cpu.weight", weight(self.cpu_shares).to_string())];
        if let Some(quota) = self.cpu_quota_micros {
            writes.push(("", "cpu.max", format!("{quota} {PERIOD_MICROS}")));
        }
        if let Some(bytes) = self.memory {
            writes.push(("", "memory.max", bytes.to_string()));
            writes.push(("", OPTIONAL_FILES[1], bytes.to_string()));
        }
        writes
    }
}

/// Converts v1 shares to a v2 weight (1 to 10000). It is proportional, and one core has the default of 100, as with systemd.
pub(super) fn weight(shares: u64) -> u64 {
    ((shares.min(1 << 18) * 100 + 512) / 1024).clamp(1, 10_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_shares_become_weights_from_1_to_10000() {
        assert_eq!(
            [2, 51, 102, 1024, 4096, 262_144, u64::MAX].map(weight),
            [1, 5, 10, 100, 400, 10_000, 10_000]
        );
    }

    #[test]
    fn limits_are_written_to_the_files_of_each_cgroup_version() {
        let limits = CgroupLimits {
            cpu_shares: 512,
            cpu_quota_micros: Some(25_000),
            memory: Some(1 << 26),
            processes: Some(750),
        };
        let text = |version| {
            let writes = limits.writes(version);
            writes.into_iter().map(|(_, file, value)| format!("{file}={value}")).collect::<Vec<_>>()
        };
        assert_eq!(
            text(CgroupVersion::V1),
            [
                "cpu.shares=512",
                "cpu.cfs_period_us=100000",
                "cpu.cfs_quota_us=25000",
                "memory.limit_in_bytes=67108864",
                "memory.memsw.limit_in_bytes=134217728",
                "pids.max=750"
            ]
        );
        assert_eq!(
            text(CgroupVersion::V2),
            [
                "cpu.weight=50",
                "cpu.max=25000 100000",
                "memory.max=67108864",
                "memory.swap.max=67108864",
                "pids.max=750"
            ]
        );
        assert_eq!(CgroupLimits::NONE.writes(CgroupVersion::V1).len(), 1);
    }
}
