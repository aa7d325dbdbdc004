//! Numbers the agent's task reports and keeps those that the leader has not acknowledged. Pure.
//!
//! Numbers always increase, also across restarts: each run of the agent reserves a block of them, whose end is on disk
//! before the first report is sent. Only the latest report of each task is kept, so there are never more reports than
//! tasks.

use std::collections::BTreeMap;

use base::ids::TaskId;
use spec::wire::{TaskReport, TaskState};

/// Report numbers for one run of the agent: enough for eight years with a thousand reports a second. An agent that starts every
/// five seconds has enough blocks for ten years.
const BLOCK: u64 = 1 << 38;

/// The unacknowledged reports by number.
#[derive(Debug, Default)]
pub(super) struct ReportSequence {
    last: u64,
    ceiling: u64,
    /// The last number of a report that says more than that a task was accepted or is being killed.
    last_urgent: u64,
    unacknowledged: BTreeMap<u64, TaskId>,
}

impl ReportSequence {
    /// Continues after the numbers that an earlier run reserved.
    pub(super) fn resume_after(ceiling: u64) -> Self {
        Self { last: ceiling, ceiling: ceiling.saturating_add(BLOCK), ..Self::default() }
    }

    /// Gives the report the next number; an earlier report of the same task no longer needs an
    /// acknowledgement.
    pub(super) fn assign_number(&mut self, report: &mut TaskReport) {
        self.unacknowledged.remove(&report.seq);
        self.last += 1;
        report.seq = self.last;
        if !matches!(report.state, TaskState::Staging | TaskState::Killing) {
            self.last_urgent = self.last;
        }
        self.unacknowledged.insert(report.seq, report.task.clone());
    }

    /// Removes all reports up to `seq` and returns their tasks.
    pub(super) fn acknowledge(&mut self, seq: u64) -> Vec<TaskId> {
        let later = self.unacknowledged.split_off(&seq.saturating_add(1));
        std::mem::replace(&mut self.unacknowledged, later).into_values().collect()
    }

    /// Removes one report that no longer needs an acknowledgement.
    pub(super) fn forget(&mut self, seq: u64) {
        self.unacknowledged.remove(&seq);
    }

    /// Removes one report; returns whether it was there.
    pub(super) fn take(&mut self, seq: u64) -> bool {
        self.unacknowledged.remove(&seq).is_some()
    }

    /// Tasks with unacknowledged reports above `seq`, in order of the numbers.
    pub(super) fn unacknowledged_after(&self, seq: u64) -> impl Iterator<Item = &TaskId> {
        self.unacknowledged.range(seq.saturating_add(1)..).map(|(_, task)| task)
    }

    /// Whether a report above `seq` says more than that a task was accepted or is being killed.
    pub(super) fn is_urgent_after(&self, seq: u64) -> bool {
        self.last_urgent > seq
    }

    /// The last number that was assigned.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// The end of the block that this run has reserved.
    pub(super) fn ceiling(&self) -> u64 {
        self.ceiling
    }
}
