//! Counts the tasks of an app for each value that its constraints compare.
//!
//! Tasks that are to be replaced do not count, so that in a rolling upgrade an old and a new task may share
//! what is UNIQUE. Unreachable tasks count until they are expunged. The state keeps the counts of every app up
//! to date; during planning they are indexed by interned values (`placement::plan_counts`).

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use imbl::OrdMap;
use spec::app::{Constraint, Operator};
use spec::task::template::Template;
use spec::wire::AgentInfo;

use super::field_value;

/// The number of tasks of an app for each value of the field of one constraint.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TaskCounts {
    by_value: OrdMap<Arc<str>, u32>,
    histogram: CountHistogram,
}

/// The number of values for each number of tasks.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CountHistogram {
    /// Number of values by number of tasks, for values that have any.
    by_count: OrdMap<u32, u32>,
    used: usize,
}

impl TaskCounts {
    /// Returns the number of tasks with this value.
    pub fn of(&self, value: &str) -> u32 {
        self.by_value.get(value).copied().unwrap_or(0)
    }

    /// Returns the number of tasks for each value that has any.
    pub fn by_value(&self) -> &OrdMap<Arc<str>, u32> {
        &self.by_value
    }

    /// Returns the number of values for each number of tasks.
    pub fn histogram(&self) -> &CountHistogram {
        &self.histogram
    }

    /// Counts one more task with this value.
    fn add(&mut self, value: Arc<str>) {
        let count = self.by_value.entry(value).or_insert(0);
        *count += 1;
        self.histogram.shift(*count - 1, *count);
    }

    fn remove(&mut self, value: &str) {
        let Some(count) = self.by_value.get_mut(value) else {
            return;
        };
        *count -= 1;
        let count = *count;
        if count == 0 {
            self.by_value.remove(value);
        }
        self.histogram.shift(count + 1, count);
    }
}

impl CountHistogram {
    /// Whether no value has a task.
    pub(super) fn is_empty(&self) -> bool {
        self.used == 0
    }

    /// Returns the number of values that have a task.
    pub(super) fn used(&self) -> usize {
        self.used
    }

    /// Returns the lowest number of tasks among the values that have any; 0 if none has.
    pub(super) fn lowest(&self) -> u32 {
        self.by_count.get_min().map_or(0, |(count, _)| *count)
    }

    /// Returns the number of values that have more tasks than `count`.
    pub(super) fn used_beyond(&self, count: u32) -> u64 {
        self.by_count.range(count.saturating_add(1)..).map(|(_, values)| u64::from(*values)).sum()
    }

    /// Records that a value has `to` tasks now instead of `from`.
    pub fn shift(&mut self, from: u32, to: u32) {
        if let Some(values) = self.by_count.get_mut(&from) {
            *values -= 1;
            if *values == 0 {
                self.by_count.remove(&from);
            }
        }
        if to > 0 {
            *self.by_count.entry(to).or_insert(0) += 1;
        }
        self.used = self.used + usize::from(from == 0) - usize::from(to == 0);
    }
}

/// [`TaskCounts`] for each constraint of an app, in order. Those of constraints that do not count tasks stay
/// empty, and the list is empty if no constraint counts any.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AppTaskCounts(Box<[TaskCounts]>);

impl AppTaskCounts {
    /// Returns the counts of an app without tasks.
    pub fn of<'a>(template: impl Into<Template<'a>>) -> Self {
        let constraints = template.into().constraints();
        if !constraints.iter().any(counts_tasks) {
            return Self::default();
        }
        Self(vec![TaskCounts::default(); constraints.len()].into())
    }

    /// Whether any constraint counts tasks.
    pub(crate) fn is_counting(&self) -> bool {
        !self.0.is_empty()
    }

    /// Counts one more task on an agent with these properties.
    pub fn add<'a>(&mut self, template: impl Into<Template<'a>>, info: &AgentInfo) {
        for (counts, value) in counted(&mut self.0, template.into(), info) {
            counts.add(value.into());
        }
    }

    /// Removes a task on an agent with these properties from the counts.
    pub fn remove<'a>(&mut self, template: impl Into<Template<'a>>, info: &AgentInfo) {
        for (counts, value) in counted(&mut self.0, template.into(), info) {
            counts.remove(&value);
        }
    }

    /// Returns the counts of the constraint at this position.
    pub fn at(&self, position: usize) -> &TaskCounts {
        static NONE: LazyLock<TaskCounts> = LazyLock::new(TaskCounts::default);
        self.0.get(position).unwrap_or(&NONE)
    }
}

/// Returns the counts of all constraints that count tasks, with the agent's value for each.
fn counted<'a>(
    all: &'a mut [TaskCounts],
    template: Template<'a>,
    info: &'a AgentInfo,
) -> impl Iterator<Item = (&'a mut TaskCounts, Cow<'a, str>)> {
    let counted =
        all.iter_mut().zip(template.constraints()).filter(|(_, constraint)| counts_tasks(constraint));
    counted.filter_map(|(counts, constraint)| Some((counts, field_value(info, &constraint.field)?)))
}

/// Whether the constraint depends on where other tasks of the app run.
pub fn counts_tasks(constraint: &Constraint) -> bool {
    match constraint.operator {
        Operator::Unique | Operator::GroupBy | Operator::MaxPer => true,
        Operator::Cluster => constraint.value.as_deref().is_none_or(str::is_empty),
        Operator::Like | Operator::Unlike | Operator::Is => false,
    }
}
