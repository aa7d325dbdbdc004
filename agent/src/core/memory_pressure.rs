//! Evicts best-effort tasks when memory gets short, before the kernel chooses a victim. Pure.
//!
//! Memory is short when the tasks use nearly all that the agent offers, or when the machine has little available, whatever uses
//! it. Victims get SIGKILL at once: memory may run out in less time than any grace period.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use base::ids::TaskId;
use base::time::Timestamp;
use system::memory::MachineMemory;

use super::task::{LocalTask, Phase, TaskContext};
use super::{Core, Effect};
use crate::task::Signal;

/// This part of what other tasks have reserved stays free, so that they can grow between two measurements. The leader leaves
/// them more when it places best-effort tasks.
const HEADROOM_DIVISOR: u64 = 20;
/// This part of the machine's memory stays available, but no more than [`AVAILABLE_BYTES_ENOUGH`].
const AVAILABLE_DIVISOR: u64 = 10;
/// About what several cores can fill between a measurement and the end of a victim.
const AVAILABLE_BYTES_ENOUGH: u64 = 1 << 30;

/// One measurement of memory.
#[derive(Clone, Debug, Default)]
pub struct MeasuredMemory {
    /// The bytes that each running task uses, as [`Core::running`] lists them.
    pub tasks: Vec<(TaskId, u64)>,
    /// The memory of the machine, if it could be read.
    pub machine: Option<MachineMemory>,
}

/// Returns how many bytes the machine has too few available.
pub(crate) fn machine_shortage(memory: MachineMemory) -> u64 {
    (memory.total_bytes / AVAILABLE_DIVISOR)
        .min(AVAILABLE_BYTES_ENOUGH)
        .saturating_sub(memory.available_bytes)
}

/// Returns the fewest tasks that free `shortage` bytes, and of these the newest; all if they free less. `candidates` has the
/// newest first.
fn choose_victims(mut candidates: Vec<(TaskId, u64)>, mut shortage: u64) -> Vec<TaskId> {
    let mut victims = Vec::new();
    while shortage > 0 && !candidates.is_empty() {
        let mut sizes: Vec<u64> = candidates.iter().map(|(_, bytes)| *bytes).collect();
        sizes.sort_by_key(|bytes| Reverse(*bytes));
        // The largest tasks would need the fewest victims. Any task can stand in for the last of them if it frees the rest.
        let mut rest = shortage;
        for bytes in sizes {
            if bytes >= rest {
                break;
            }
            rest -= bytes;
        }
        let newest = candidates.iter().position(|(_, bytes)| *bytes >= rest).unwrap_or(0);
        let (task, bytes) = candidates.remove(newest);
        shortage = shortage.saturating_sub(bytes);
        victims.push(task);
    }
    victims
}

impl LocalTask {
    /// Whether this is a best-effort task, and not only a container of one.
    pub(super) fn is_best_effort(&self) -> bool {
        self.app.as_ref().is_some_and(|app| app.best_effort) && !self.is_part()
    }

    fn kill_at_once(&mut self, cx: &mut TaskContext<'_>) {
        if matches!(self.phase, Phase::Running | Phase::Killing) {
            self.signal(Signal::Kill, cx);
        }
    }
}

impl Core {
    /// Whether there are best-effort tasks, so that memory has to be watched.
    pub(crate) fn has_best_effort_tasks(&self) -> bool {
        self.launch_gate.best_effort_count > 0
    }

    /// Handles a measurement of memory: evicts best-effort tasks if it is short.
    pub fn memory_measured(&mut self, memory: &MeasuredMemory, now: Timestamp) -> Vec<Effect> {
        let used = memory.tasks.iter().fold(0, |sum: u64, (_, bytes)| sum.saturating_add(*bytes));
        let (offered_mib, reserved_mib) = self.launch_gate.memory_mib();
        let allowed = offered_mib.saturating_sub(reserved_mib / HEADROOM_DIVISOR).saturating_mul(1 << 20);
        let shortage = used.saturating_sub(allowed).max(memory.machine.map_or(0, machine_shortage));
        if shortage == 0 {
            return Vec::new();
        }
        let mut by_whole = BTreeMap::<TaskId, u64>::new();
        for (task, bytes) in &memory.tasks {
            *by_whole.entry(task.of_container(0)).or_default() += bytes;
        }
        // The memory of a victim comes free without a further one, also if it has ended since it was measured.
        let is_leaving =
            |id: &TaskId| self.tasks.get(id).is_none_or(|task| task.is_evicted || task.has_ended());
        let (leaving, mut candidates): (Vec<_>, Vec<_>) =
            by_whole.into_iter().partition(|(id, _)| is_leaving(id));
        candidates.retain(|(id, _)| self.tasks[id].is_best_effort());
        candidates.sort_by_key(|(id, _)| Reverse(self.tasks[id].started_at.unwrap_or(now)));
        let freed = leaving.iter().map(|(_, bytes)| bytes).sum();
        let victims = choose_victims(candidates, shortage.saturating_sub(freed));
        // A signal may have failed, so earlier victims get it again.
        let is_evicted = |id: &TaskId| self.tasks.get(id).is_some_and(|task| task.is_evicted);
        let earlier: Vec<TaskId> = leaving.into_iter().map(|(id, _)| id).filter(is_evicted).collect();
        for id in earlier.into_iter().chain(victims) {
            self.evict(&id, now);
        }
        self.take_effects(now)
    }

    fn evict(&mut self, id: &TaskId, now: Timestamp) {
        self.update_task(id, now, |task, cx| {
            if !std::mem::replace(&mut task.is_evicted, true) {
                task.save_checkpoint(cx);
            }
            task.kill_at_once(cx);
        });
        for part in self.containers_of(id).cloned().collect::<Vec<_>>() {
            self.update_task(&part, now, LocalTask::kill_at_once);
        }
    }
}
