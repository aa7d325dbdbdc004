//! The resource usage that agents report. Reports arrive from all agents every few seconds and are seldom
//! read, so only the usage of the machine is decoded on arrival, and that of the tasks on request. Pure.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::wire::{FRAME_BYTES_MAX, ResourceUsage, Usage};

/// An empty list of tasks, as it is encoded.
const NO_TASKS: [u8; 1] = [0];
/// Maximum number of bytes that are kept of an agent's tasks. An agent that follows the protocol sends a full
/// report before that.
const TASKS_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX;

/// Bytes of its tasks that are kept of each agent, however much there is of the others.
const TASKS_BYTES_OF_EACH: usize = 64 << 10;
/// Maximum number of bytes that are kept of the tasks of all agents, beside that. A million tasks take less. One key can register
/// thousands of agents.
const ALL_TASKS_BYTES_MAX: usize = 256 << 20;

/// The latest reports of all agents.
#[derive(Debug, Default)]
pub struct UsageReports {
    by_agent: BTreeMap<AgentId, Arc<UsageReport>>,
    /// Bytes that are kept of the tasks of all agents.
    task_bytes: usize,
}

impl UsageReports {
    /// Returns the latest report of each agent.
    pub fn all(&self) -> &BTreeMap<AgentId, Arc<UsageReport>> {
        &self.by_agent
    }

    /// Records what an agent has measured. The usage of its tasks is dropped if that of all tasks takes too much memory.
    pub fn record(&mut self, agent: &AgentId, update: UsageUpdate) {
        let others = self.task_bytes - self.by_agent.get(agent).map_or(0, |report| report.tasks.len());
        let report = match self.by_agent.entry(agent.clone()) {
            Entry::Occupied(known) => {
                let report = Arc::make_mut(known.into_mut());
                report.update(update);
                report
            }
            Entry::Vacant(new) => Arc::make_mut(new.insert(Arc::new(UsageReport::first(update)))),
        };
        let bytes = report.tasks.len();
        if bytes > TASKS_BYTES_OF_EACH && others + bytes > ALL_TASKS_BYTES_MAX {
            report.tasks = Vec::new();
        }
        self.task_bytes = others + report.tasks.len();
    }

    /// Removes the usage of an agent.
    pub fn forget(&mut self, agent: &AgentId) {
        self.task_bytes -= self.by_agent.remove(agent).map_or(0, |report| report.tasks.len());
    }
}

/// The latest usage that an agent has reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    /// The time of the measurement.
    pub at: Timestamp,
    /// The usage of the whole machine.
    pub machine: ResourceUsage,
    /// The encoded usage of each task; changes follow what they change.
    tasks: Vec<u8>,
}

/// One message of an agent about its usage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UsageUpdate {
    /// The usage of all tasks.
    Full(UsageReport),
    /// The usage of the tasks for which it has changed.
    Changes(UsageReport),
}

impl UsageReport {
    /// Reads a [`Usage`] in its encoded form.
    pub fn read(bytes: &[u8]) -> Result<Self, postcard::Error> {
        let ((at, machine), tasks) = postcard::take_from_bytes(bytes)?;
        Ok(Self { at, machine, tasks: tasks.into() })
    }

    /// Returns the first report of an agent. Changes of tasks are dropped, since there is no earlier report.
    pub fn first(update: UsageUpdate) -> Self {
        match update {
            UsageUpdate::Full(report) => report,
            UsageUpdate::Changes(report) => Self { tasks: Vec::new(), ..report },
        }
    }

    /// Updates the report. Changes of tasks are dropped if it would become too long.
    pub fn update(&mut self, update: UsageUpdate) {
        match update {
            UsageUpdate::Full(report) => *self = report,
            UsageUpdate::Changes(Self { at, machine, tasks }) => {
                (self.at, self.machine) = (at, machine);
                if tasks != NO_TASKS && self.tasks.len() + tasks.len() <= TASKS_BYTES_MAX {
                    // The reports of thousands of agents are kept, so none reserves more memory than it needs.
                    self.tasks.reserve_exact(tasks.len());
                    self.tasks.extend(tasks);
                }
            }
        }
    }

    /// Returns the usage of each task, possibly of some that no longer exist; empty when the bytes cannot be
    /// decoded.
    pub fn tasks(&self) -> BTreeMap<TaskId, ResourceUsage> {
        let (mut tasks, mut left) = (BTreeMap::new(), &self.tasks[..]);
        while !left.is_empty() {
            let Ok((part, rest)) = postcard::take_from_bytes::<Vec<_>>(left) else { break };
            tasks.extend(part);
            left = rest;
        }
        tasks
    }
}

impl From<&Usage> for UsageReport {
    fn from(usage: &Usage) -> Self {
        let tasks = postcard::to_allocvec(&usage.tasks).expect("ids and numbers");
        Self { at: usage.at, machine: usage.machine, tasks }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(number: u64) -> TaskId {
        format!("web.instance-11111111-2222-3333-4444-55555555550{number}._app.1").parse().unwrap()
    }

    fn measured(cpus_milli: u64) -> ResourceUsage {
        ResourceUsage { cpus_milli, mem_bytes: 7 }
    }

    fn usage(at: u64, machine: u64, tasks: &[(u64, u64)]) -> Usage {
        let tasks = tasks.iter().map(|(number, cpus_milli)| (task(*number), measured(*cpus_milli)));
        Usage { at: Timestamp::from_millis(at), machine: measured(machine), tasks: tasks.collect() }
    }

    fn tasks(usage: &Usage) -> BTreeMap<TaskId, ResourceUsage> {
        usage.tasks.iter().cloned().collect()
    }

    #[test]
    fn a_usage_report_decodes_its_tasks_on_demand() {
        let usage = usage(5, 30, &[(1, 10), (2, 20)]);
        let report = UsageReport::read(&postcard::to_allocvec(&usage).unwrap()).unwrap();
        assert_eq!((report.at, report.machine, report.tasks()), (usage.at, usage.machine, tasks(&usage)));
        assert_eq!(report, UsageReport::from(&usage));
        let cut = UsageReport::read(&postcard::to_allocvec(&usage).unwrap()[..20]).unwrap();
        assert_eq!((cut.machine, cut.tasks()), (usage.machine, BTreeMap::new()));
        assert!(UsageReport::read(&[]).is_err());
    }

    #[test]
    fn usage_changes_are_merged_into_the_last_report() {
        let changes = |usage: &Usage| UsageUpdate::Changes(UsageReport::from(usage));
        let mut report =
            UsageReport::first(UsageUpdate::Full(UsageReport::from(&usage(5, 30, &[(1, 10), (2, 20)]))));
        let (first, bytes) = (report.tasks(), report.tasks.len());
        report.update(changes(&usage(6, 31, &[])));
        assert_eq!((report.at, report.machine), (Timestamp::from_millis(6), measured(31)));
        assert_eq!((report.tasks(), report.tasks.len()), (first, bytes));
        report.update(changes(&usage(7, 32, &[(3, 1), (2, 21)])));
        assert_eq!(report.tasks(), tasks(&usage(7, 32, &[(1, 10), (2, 21), (3, 1)])));
        let anew = UsageReport::from(&usage(8, 33, &[(3, 2)]));
        report.update(UsageUpdate::Full(anew.clone()));
        assert_eq!(report, anew);
        let unknown = UsageReport::first(changes(&usage(9, 34, &[(1, 1)])));
        assert_eq!((unknown.machine, unknown.tasks()), (measured(34), BTreeMap::new()));
    }

    #[test]
    fn the_kept_usage_of_an_agent_is_bounded() {
        let mut report =
            UsageReport { tasks: vec![0; TASKS_BYTES_MAX], ..UsageReport::from(&usage(5, 30, &[])) };
        report.update(UsageUpdate::Changes(UsageReport::from(&usage(6, 31, &[(1, 1)]))));
        assert_eq!((report.machine, report.tasks.len()), (measured(31), TASKS_BYTES_MAX));
    }

    #[test]
    fn the_kept_usage_of_all_agents_is_bounded() {
        let mut reports = UsageReports::default();
        let (large, small) = (AgentId::new("large"), AgentId::new("small"));
        let record = |reports: &mut UsageReports, agent: &AgentId, bytes: usize| {
            let report = UsageReport { tasks: vec![0; bytes], ..UsageReport::from(&usage(5, 30, &[])) };
            reports.record(agent, UsageUpdate::Full(report));
            reports.by_agent[agent].tasks.len()
        };
        let bytes = TASKS_BYTES_OF_EACH + 1;
        assert_eq!((record(&mut reports, &large, bytes), record(&mut reports, &small, 10)), (bytes, 10));
        // Other agents take the rest.
        reports.task_bytes += ALL_TASKS_BYTES_MAX;
        assert_eq!((record(&mut reports, &large, bytes), record(&mut reports, &small, 9)), (0, 9));
        reports.forget(&large);
        reports.forget(&small);
        assert_eq!((reports.task_bytes, reports.all().len()), (ALL_TASKS_BYTES_MAX, 0));
    }
}
