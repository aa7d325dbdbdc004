//! Calculates the current CPU usage of tasks from counters of CPU time.

use std::collections::HashMap;
use std::time::Instant;

use base::ids::TaskId;
use parking_lot::Mutex;
use spec::wire::ResourceUsage;

use super::cgroup::UsageReading;

/// The last CPU counter of each task.
#[derive(Debug, Default)]
pub(crate) struct TaskMeter {
    last: Mutex<HashMap<TaskId, (Instant, u64)>>,
}

impl TaskMeter {
    /// Converts the counters of all measured tasks to usage; tasks that are missing are forgotten. The first
    /// measurement of a task yields no CPU usage, because there is no earlier counter.
    pub fn measure(&self, readings: Vec<(TaskId, UsageReading)>) -> Vec<(TaskId, ResourceUsage)> {
        let now = Instant::now();
        let mut last = self.last.lock();
        let before = std::mem::take(&mut *last);
        readings
            .into_iter()
            .map(|(task, reading)| {
                let cpus_milli = before.get(&task).map_or(0, |(at, cpu_nanos)| {
                    milli(reading.cpu_nanos.saturating_sub(*cpu_nanos), (now - *at).as_nanos())
                });
                last.insert(task.clone(), (now, reading.cpu_nanos));
                (task, ResourceUsage { cpus_milli, mem_bytes: reading.mem_bytes })
            })
            .collect()
    }
}

fn milli(cpu_nanos: u64, elapsed_nanos: u128) -> u64 {
    let milli = u128::from(cpu_nanos) * 1000 / elapsed_nanos.max(1);
    u64::try_from(milli).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_becomes_thousandths_of_a_core() {
        assert_eq!(milli(500_000_000, 1_000_000_000), 500);
        assert_eq!(milli(2_000_000_000, 1_000_000_000), 2000);
        assert_eq!(milli(1, 0), 1000);
    }
}
