//! Computes waits, utilisation and shares from the times at which the tasks of a replay had their places.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use spec::primitives::resources::Resources;

use super::workload::ReplayTask;

/// The times at which one task had a place, in order. All but the last have ended with an eviction.
pub(super) type Stays = Vec<Range<u64>>;

/// Returns the CPUs, the memory and the GPUs as fractions of `whole`.
pub(super) fn fractions(part: &Resources, whole: &Resources) -> [f64; 3] {
    let pairs = [(part.cpus_milli, whole.cpus_milli), (part.mem_mib, whole.mem_mib), (part.gpus, whole.gpus)];
    pairs.map(|(part, whole)| part as f64 / whole.max(1) as f64)
}

pub(super) fn dominant(fractions: [f64; 3]) -> f64 {
    fractions.into_iter().fold(0.0, f64::max)
}

/// What is held, and how many tasks wait, as changes over time. They wrap around, so that their sums are exact.
#[derive(Default)]
struct LoadChanges(BTreeMap<u64, (Resources, i64)>);

impl LoadChanges {
    fn add(&mut self, time: &Range<u64>, held: &Resources, waiting: i64) {
        let start = self.0.entry(time.start).or_default();
        *start = (start.0.zip(held, u64::wrapping_add), start.1 + waiting);
        let end = self.0.entry(time.end).or_default();
        *end = (end.0.zip(held, u64::wrapping_sub), end.1 - waiting);
    }

    /// Returns each time between two changes, with what is held in it and whether a task waits.
    fn levels(&self) -> impl Iterator<Item = (Range<u64>, Resources, bool)> {
        let (mut held, mut waiting) = (Resources::default(), 0);
        self.0.iter().zip(self.0.keys().skip(1)).map(move |((start, change), end)| {
            (held, waiting) = (held.zip(&change.0, u64::wrapping_add), waiting + change.1);
            (*start..*end, held, waiting > 0)
        })
    }
}

fn overlap(one: &Range<u64>, other: &Range<u64>) -> u64 {
    one.end.min(other.end).saturating_sub(one.start.max(other.start))
}

/// Returns the times at which a task was queued.
fn queued(task: &ReplayTask, stays: &Stays) -> impl Iterator<Item = Range<u64>> {
    let starts = [task.arrives].into_iter().chain(stays.iter().map(|stay| stay.end));
    starts.zip(stays).map(|(start, stay)| start..stay.start)
}

/// Returns for how long a task was queued, also after evictions.
pub(super) fn wait(task: &ReplayTask, stays: &Stays) -> Duration {
    Duration::from_millis(queued(task, stays).map(|time| time.end - time.start).sum())
}

/// Returns the most of each resource that the tasks would hold if none had to wait.
pub(super) fn peak(tasks: &[ReplayTask]) -> Resources {
    let mut changes = LoadChanges::default();
    tasks.iter().for_each(|task| changes.add(&(task.arrives..task.arrives + task.millis), &task.needs, 0));
    changes.levels().fold(Resources::default(), |most, (_, held, _)| most.zip(&held, u64::max))
}

/// Returns the mean [`fractions`] of the capacity that were held in a period by attempts that went on to complete.
pub(super) fn utilisation(
    tasks: &[ReplayTask],
    stays: &[Stays],
    capacity: &Resources,
    period: &Range<u64>,
) -> [f64; 3] {
    let times = |amounts: &Resources, millis: u64| amounts.zip(amounts, |amount, _| amount * (millis / 1000));
    let work =
        |(task, stays): (&ReplayTask, &Stays)| Some(times(&task.needs, overlap(stays.last()?, period)));
    let all =
        tasks.iter().zip(stays).filter_map(work).fold(Resources::default(), |sum, work| sum.plus(&work));
    fractions(&all, &times(capacity, period.end - period.start))
}

/// Returns the mean dominant share of a group over the part of a period in which it has waiting work, and the length of that.
pub(super) fn share(
    group: &str,
    tasks: &[ReplayTask],
    stays: &[Stays],
    capacity: &Resources,
    period: &Range<u64>,
) -> (f64, u64) {
    let mut changes = LoadChanges::default();
    for (task, stays) in tasks.iter().zip(stays).filter(|(task, _)| task.group == group) {
        queued(task, stays).for_each(|time| changes.add(&time, &Resources::default(), 1));
        stays.iter().for_each(|time| changes.add(time, &task.needs, 0));
    }
    let (mut sum, mut millis) = (0.0, 0);
    for (time, held, _) in changes.levels().filter(|(.., is_waiting)| *is_waiting) {
        sum += dominant(fractions(&held, capacity)) * overlap(&time, period) as f64;
        millis += overlap(&time, period);
    }
    (sum / millis.max(1) as f64, millis)
}

#[cfg(test)]
mod tests {
    use super::super::workload::TaskClass;
    use super::*;

    #[test]
    fn an_evicted_attempt_counts_for_the_share_but_not_for_utilisation() {
        let gpus = |gpus| Resources { gpus, ..Resources::default() };
        let task = |needs| ReplayTask {
            group: "a".to_owned(),
            class: TaskClass::Run,
            arrives: 0,
            millis: 4000,
            needs,
        };
        let (tasks, capacity, period) = ([task(gpus(2)), task(gpus(4))], gpus(4), 0..10_000);
        let stays = [vec![0..1000, 2000..6000], Vec::from_iter(Some(6000..10_000))];
        assert_eq!(peak(&tasks), gpus(6));
        assert_eq!([0, 1].map(|n| wait(&tasks[n], &stays[n]).as_secs()), [1, 6]);
        assert_eq!(utilisation(&tasks, &stays, &capacity, &period), [0.0, 0.0, 0.6]);
        assert_eq!(share("a", &tasks, &stays, &capacity, &period), (2500.0 / 6000.0, 6000));
    }
}
