//! Measures running containers.

use async_trait::async_trait;
use base::ids::TaskId;
use spec::wire::ResourceUsage;
use system::clock::now;

use super::create::container_name;
use super::{DockerRuntime, errors, usage};
use crate::runtimes::cgroup::UsageReading;
use crate::runtimes::memory_kills::SeenKills;
use crate::task::{RuntimeError, RuntimeUsage};

#[async_trait]
impl RuntimeUsage for DockerRuntime {
    async fn usage(&self, tasks: &[TaskId]) -> Vec<(TaskId, ResourceUsage)> {
        for known in tasks.iter().filter_map(|task| self.known(task)) {
            usage::correct_weight(&known.id, known.cpu_shares);
        }
        self.meter.measure(self.readings(tasks).await)
    }

    async fn use_so_far(&self, task: &TaskId) -> Option<spec::wire::TotalUse> {
        self.readings(std::slice::from_ref(task)).await.pop().map(|(_, reading)| reading.as_total())
    }

    async fn memory_bytes(&self, tasks: &[TaskId]) -> Vec<(TaskId, u64)> {
        self.readings(tasks).await.into_iter().map(|(task, reading)| (task, reading.mem_bytes)).collect()
    }

    async fn memory_kills(&self, tasks: &[TaskId]) -> Vec<(TaskId, u32)> {
        let count = |task: &TaskId| self.known(task).map_or(0, |known| usage::memory_kills(&known.id));
        let counts = tasks.iter().map(|task| (task.clone(), count(task)));
        let killed: Vec<_> = counts.filter(|(_, count)| *count > 0).collect();
        let mut seen = self.memory_kills.lock();
        for (task, count) in &killed {
            if seen.get(task).is_none_or(|before| before.count < *count) {
                seen.insert(task.clone(), SeenKills { count: *count, at: now() });
            }
        }
        killed
    }

    async fn cgroup(&self, task: &TaskId) -> Result<Option<String>, RuntimeError> {
        let answer = self.exec_transport.version.inspect(&container_name(task)).await;
        let found = answer.map_err(errors::container_error)?;
        let pid = found.state.and_then(|state| state.pid).filter(|pid| *pid > 0);
        Ok(found.id.zip(pid).map(|(id, pid)| usage::actual_cgroup(&id, pid, self.has_systemd_cgroups)))
    }

    fn known_cgroup(&self, task: &TaskId) -> Option<String> {
        Some(self.known(task)?.cgroup?.name().to_owned())
    }

    fn process_count(&self, task: &TaskId) -> u64 {
        self.known(task).map_or(0, |known| usage::process_count(&known.id))
    }
}

impl DockerRuntime {
    /// Reads the counters of those `tasks` that are running.
    async fn readings(&self, tasks: &[TaskId]) -> Vec<(TaskId, UsageReading)> {
        let mut readings = Vec::with_capacity(tasks.len());
        for task in tasks {
            let Some(known) = self.known(task) else {
                continue;
            };
            if let Some(reading) = usage::read(&self.exec_transport.version, &known.id).await {
                readings.push((task.clone(), reading));
            }
        }
        readings
    }
}
