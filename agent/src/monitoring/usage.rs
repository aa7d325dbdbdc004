//! Measures the usage of the machine (CPU from `/proc/stat`, memory from `/proc/meminfo`), and remembers
//! which usage the leader already knows, so that only changes are sent.

use base::ids::TaskId;
use base::time::Timestamp;
use spec::wire::{AgentMessage, ResourceUsage, Usage};
use system::memory::MachineMemory;

use crate::host::machine;

/// Busy time and total time of all cores together, in clock ticks since the machine started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CpuTicks {
    busy: u64,
    all: u64,
}

/// Measures the usage of the machine since the previous call.
#[derive(Debug, Default)]
pub(crate) struct MachineMeter {
    last: Option<CpuTicks>,
}

impl MachineMeter {
    /// The usage since the last call; CPU is 0 in the first call. Values that cannot be read count as 0.
    pub fn measure(&mut self) -> ResourceUsage {
        let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
        let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
        self.take(&stat, &meminfo, machine::cores())
    }

    fn take(&mut self, stat: &str, meminfo: &str, cores: u64) -> ResourceUsage {
        let now = ticks(stat);
        let cpus_milli = match (self.last, now) {
            (Some(last), Some(now)) => busy_cpus_milli(last, now, cores),
            _ => 0,
        };
        self.last = now;
        let memory = MachineMemory::parse(meminfo);
        let mem_bytes = memory.map_or(0, |memory| memory.total_bytes.saturating_sub(memory.available_bytes));
        ResourceUsage { cpus_milli, mem_bytes }
    }
}

fn busy_cpus_milli(last: CpuTicks, now: CpuTicks, cores: u64) -> u64 {
    let all = now.all.saturating_sub(last.all);
    let busy = now.busy.saturating_sub(last.busy).min(all);
    (busy * cores * 1000).checked_div(all).unwrap_or(0)
}

/// Parses the first line: user nice system idle iowait irq softirq steal. Guest time is part of user time.
fn ticks(stat: &str) -> Option<CpuTicks> {
    let line = stat.lines().next()?.strip_prefix("cpu ")?;
    let fields: Vec<u64> = line.split_whitespace().take(8).map_while(|field| field.parse().ok()).collect();
    let idle = fields.get(3)? + fields.get(4)?;
    let all: u64 = fields.iter().sum();
    Some(CpuTicks { busy: all.saturating_sub(idle), all })
}

/// The usage that the leader knows from this session.
#[derive(Debug, Default)]
pub(crate) struct SentUsage {
    /// `None` if nothing was sent yet.
    machine: Option<ResourceUsage>,
    /// The agent's count of task changes when simulated tasks were last measured.
    task_changes: u64,
    /// Sorted by task id.
    tasks: Vec<(TaskId, ResourceUsage)>,
    /// Number of tasks whose usage the leader keeps: those of the last complete message and of the changes
    /// since.
    leader_entries: usize,
}

impl SentUsage {
    /// The message for a new measurement: everything, or only the changes.
    pub(crate) fn changes_message(&mut self, mut usage: Usage) -> AgentMessage {
        usage.tasks.sort_by(|one, other| one.0.cmp(&other.0));
        let is_changed = |(task, measured): &&(TaskId, ResourceUsage)| {
            let before = self.tasks.binary_search_by(|(known, _)| known.cmp(task));
            before.ok().is_none_or(|at| self.tasks[at].1 != *measured)
        };
        let changed = usage.tasks.iter().filter(is_changed).cloned().collect();
        self.message(usage, changed)
    }

    /// The message for simulated tasks, whose usage stays the same while they run: only new ones are measured, and none if no
    /// task has started or ended since the last message. `running` is sorted.
    pub(crate) fn simulated_message<'t>(
        &mut self,
        at: Timestamp,
        task_changes: u64,
        running: impl Iterator<Item = &'t TaskId>,
        measure: impl Fn(&TaskId) -> Option<ResourceUsage>,
    ) -> AgentMessage {
        let is_unchanged = std::mem::replace(&mut self.task_changes, task_changes) == task_changes;
        if let Some(machine) = self.machine.filter(|_| is_unchanged) {
            return AgentMessage::UsageChanges(Usage { at, machine, tasks: Vec::new() });
        }
        let (mut tasks, mut changed) = (Vec::with_capacity(self.tasks.len()), Vec::new());
        let mut known = std::mem::take(&mut self.tasks).into_iter().peekable();
        for task in running {
            // Those before it have ended.
            while known.next_if(|(id, _)| id < task).is_some() {}
            if let Some(measured) = known.next_if(|(id, _)| id == task) {
                tasks.push(measured);
            } else if let Some(usage) = measure(task) {
                tasks.push((task.clone(), usage));
                changed.push((task.clone(), usage));
            }
        }
        // They use a simulated machine.
        let machine = sum(&tasks);
        self.message(Usage { at, machine, tasks }, changed)
    }

    /// The message for the usage of all tasks, in their order, of which these have changed.
    fn message(&mut self, usage: Usage, changed: Vec<(TaskId, ResourceUsage)>) -> AgentMessage {
        let Usage { at, machine, tasks } = usage;
        let (all, leader_entries) = (tasks.len(), self.leader_entries + changed.len());
        let is_first = self.machine.replace(machine).is_none();
        self.tasks = tasks;
        // The leader keeps the usage of ended tasks until it gets a complete message.
        if is_first || leader_entries > 2 * all {
            self.leader_entries = all;
            return AgentMessage::Usage(Usage { at, machine, tasks: self.tasks.clone() });
        }
        self.leader_entries = leader_entries;
        AgentMessage::UsageChanges(Usage { at, machine, tasks: changed })
    }
}

/// Returns the usage of tasks, with the sum of its containers for each that has several.
pub(crate) fn of_whole_tasks(mut tasks: Vec<(TaskId, ResourceUsage)>) -> Vec<(TaskId, ResourceUsage)> {
    tasks.iter_mut().for_each(|(task, _)| *task = task.of_container(0));
    tasks.sort_by(|one, other| one.0.cmp(&other.0));
    tasks.chunk_by(|one, other| one.0 == other.0).map(|parts| (parts[0].0.clone(), sum(parts))).collect()
}

fn sum(tasks: &[(TaskId, ResourceUsage)]) -> ResourceUsage {
    let add = |sum: ResourceUsage, (_, task): &(_, ResourceUsage)| ResourceUsage {
        cpus_milli: sum.cpus_milli.saturating_add(task.cpus_milli),
        mem_bytes: sum.mem_bytes.saturating_add(task.mem_bytes),
    };
    tasks.iter().fold(ResourceUsage::default(), add)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::core::tests::task;

    fn measured(cpus_milli: u64) -> ResourceUsage {
        ResourceUsage { cpus_milli, mem_bytes: 1 }
    }

    fn usage(tasks: &[(u32, u64)]) -> Usage {
        let tasks = tasks.iter().map(|(number, cpus_milli)| (task(*number), measured(*cpus_milli)));
        Usage { at: Timestamp::from_millis(5), machine: measured(9), tasks: tasks.collect() }
    }

    #[test]
    fn only_changed_usage_is_sent_until_the_leader_keeps_too_many_entries() {
        use AgentMessage::{Usage as All, UsageChanges as Changes};
        let mut sent_usage = SentUsage::default();
        let table = [
            (usage(&[(2, 7), (1, 7)]), All(usage(&[(1, 7), (2, 7)]))),
            (usage(&[(1, 7), (2, 7)]), Changes(usage(&[]))),
            (usage(&[(1, 7), (2, 8)]), Changes(usage(&[(2, 8)]))),
            (usage(&[(1, 7), (2, 8), (3, 1)]), Changes(usage(&[(3, 1)]))),
            // Task 1 has ended; then the leader keeps more entries of ended tasks than of existing ones.
            (usage(&[(2, 8), (3, 1)]), Changes(usage(&[]))),
            (usage(&[(2, 8), (3, 2)]), All(usage(&[(2, 8), (3, 2)]))),
            (usage(&[]), All(usage(&[]))),
            (usage(&[]), Changes(usage(&[]))),
        ];
        for (measured, expected) in table {
            assert_eq!(sent_usage.changes_message(measured), expected);
        }
        let mut another_session = SentUsage::default();
        assert_eq!(another_session.changes_message(usage(&[(1, 7)])), All(usage(&[(1, 7)])));
    }

    #[test]
    fn each_simulated_task_is_measured_once() {
        use AgentMessage::{Usage as All, UsageChanges as Changes};
        let (mut sent_usage, measurements) = (SentUsage::default(), Cell::new(0));
        let measure = |_: &TaskId| {
            measurements.set(measurements.get() + 1);
            Some(measured(measurements.get()))
        };
        let with_sum = |cpus_milli, mem_bytes, tasks: &[(u32, u64)]| {
            let machine = ResourceUsage { cpus_milli, mem_bytes };
            Usage { machine, ..usage(tasks) }
        };
        let table = [
            (0, vec![1, 2], All(with_sum(3, 2, &[(1, 1), (2, 2)]))),
            (0, vec![1, 2], Changes(with_sum(3, 2, &[]))),
            (1, vec![1, 2, 3], Changes(with_sum(6, 3, &[(3, 3)]))),
            // The leader keeps more entries of ended tasks than of existing ones.
            (2, vec![3], All(with_sum(3, 1, &[(3, 3)]))),
            (3, vec![], All(with_sum(0, 0, &[]))),
        ];
        for (task_changes, running, expected) in table {
            let running: Vec<TaskId> = running.into_iter().map(task).collect();
            let at = Timestamp::from_millis(5);
            let message = sent_usage.simulated_message(at, task_changes, running.iter(), measure);
            assert_eq!(message, expected);
        }
    }

    #[test]
    fn cpu_usage_is_measured_between_two_readings() {
        let meminfo = "MemTotal: 100 kB\nMemAvailable: 40 kB\n";
        let mut meter = MachineMeter::default();
        let first = meter.take("cpu  10 0 10 60 20 0 0 0 5 0\ncpu0 1", meminfo, 2);
        assert_eq!(first, ResourceUsage { cpus_milli: 0, mem_bytes: 60 * 1024 });
        let second = meter.take("cpu  30 0 40 100 30 0 0 0 9 0", meminfo, 2);
        assert_eq!(second.cpus_milli, 1000, "half of two cores");
        assert_eq!(meter.take("nonsense", "", 2), ResourceUsage::default());
    }
}
