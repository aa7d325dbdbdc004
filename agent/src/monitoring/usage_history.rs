//! Keeps what tasks have used within the last hour, also those that have ended meanwhile: the memory that a task had
//! before its end often explains it. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{HashMap, VecDeque};

use base::ids::TaskId;
use base::time::Timestamp;
use spec::streams::usage_history::{HISTORY_MILLIS, SAMPLE_MILLIS, TaskUsageHistory, UsageSample};
use spec::wire::Usage;

/// Maximum number of tasks, each with up to 120 samples of 24 bytes. Beyond, those that ended first are dropped.
const TASKS_MAX: usize = 2_000;

/// The samples of each task, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct UsageHistory(HashMap<TaskId, VecDeque<UsageSample>>);

impl UsageHistory {
    /// Adds a measurement of all running tasks.
    pub fn add(&mut self, usage: &Usage) {
        for (task, used) in &usage.tasks {
            let samples = self.0.entry(task.clone()).or_default();
            match samples.back_mut().filter(|last| usage.at.millis_since(last.at) < SAMPLE_MILLIS) {
                Some(last) => {
                    last.highest.cpus_milli = last.highest.cpus_milli.max(used.cpus_milli);
                    last.highest.mem_bytes = last.highest.mem_bytes.max(used.mem_bytes);
                }
                None => samples.push_back(UsageSample { at: usage.at, highest: *used }),
            }
        }
        self.drop_old(usage.at);
    }

    /// Drops samples that are older than an hour, and tasks beyond the limit.
    fn drop_old(&mut self, now: Timestamp) {
        self.0.retain(|_, samples| {
            while samples.front().is_some_and(|first| now.millis_since(first.at) > HISTORY_MILLIS) {
                samples.pop_front();
            }
            !samples.is_empty()
        });
        if self.0.len() > TASKS_MAX {
            let mut ends: Vec<Timestamp> =
                self.0.values().filter_map(|samples| samples.back()).map(|last| last.at).collect();
            ends.sort();
            let oldest = ends[ends.len() - TASKS_MAX];
            self.0.retain(|_, samples| samples.back().is_some_and(|last| last.at >= oldest));
        }
    }

    /// Returns the history of those tasks that were measured within the last hour.
    pub fn of(&self, tasks: Vec<TaskId>) -> Vec<TaskUsageHistory> {
        let known = tasks.into_iter().filter_map(|task| {
            let samples = self.0.get(&task)?.iter().copied().collect();
            Some(TaskUsageHistory { task, samples })
        });
        known.collect()
    }
}

#[cfg(test)]
mod tests {
    use spec::wire::ResourceUsage;

    use super::*;
    use crate::core::tests::task;

    fn usage(at: u64, tasks: &[(u32, u64, u64)]) -> Usage {
        let used = |cpus_milli, mem_bytes| ResourceUsage { cpus_milli, mem_bytes };
        let tasks = tasks.iter().map(|(number, cpus, mem)| (task(*number), used(*cpus, *mem))).collect();
        Usage { at: Timestamp::from_millis(at), tasks, ..Usage::default() }
    }

    #[test]
    fn a_sample_has_the_highest_usage_of_half_a_minute() {
        let mut history = UsageHistory::default();
        for (at, cpus, mem) in [(0, 5, 1), (SAMPLE_MILLIS - 1, 3, 9), (SAMPLE_MILLIS, 1, 2)] {
            history.add(&usage(at, &[(1, cpus, mem)]));
        }
        let known = history.of(vec![task(1), task(2)]);
        assert_eq!((known.len(), &known[0].task), (1, &task(1)));
        let samples: Vec<_> = known[0]
            .samples
            .iter()
            .map(|sample| (sample.at.millis(), sample.highest.cpus_milli, sample.highest.mem_bytes))
            .collect();
        assert_eq!(samples, [(0, 5, 9), (SAMPLE_MILLIS, 1, 2)]);
    }

    #[test]
    fn an_ended_task_is_known_for_an_hour() {
        let mut history = UsageHistory::default();
        history.add(&usage(0, &[(1, 5, 1), (2, 5, 1)]));
        history.add(&usage(HISTORY_MILLIS, &[(2, 5, 1)]));
        assert_eq!(history.of(vec![task(1), task(2)]).len(), 2);
        history.add(&usage(HISTORY_MILLIS + 1, &[(2, 5, 1)]));
        let known = history.of(vec![task(1), task(2)]);
        assert_eq!((known.len(), known[0].samples.len()), (1, 1));
    }

    #[test]
    fn beyond_the_limit_the_tasks_that_ended_first_are_dropped() {
        let mut history = UsageHistory::default();
        for number in 0..TASKS_MAX as u32 + 5 {
            history.add(&usage(u64::from(number) * 1000, &[(number, 1, 1)]));
        }
        assert_eq!(history.0.len(), TASKS_MAX);
        assert_eq!(history.of(vec![task(4), task(5)]).len(), 1);
    }
}
