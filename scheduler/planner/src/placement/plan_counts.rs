//! Per-constraint task counts of one app during planning, indexed by interned attribute value instead of
//! string. The counts of an app with few distinct values are built anew for each plan. Those of other apps
//! are kept from plan to plan and updated by what has changed in the state; what a plan adds is subtracted
//! when it is done.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use base::ids::AppId;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use state::feasibility::{AppTaskCounts, CountHistogram, Feasibility, Requirement, TaskCounts};

use super::agent_index::{AttributeColumn, ValueId};
use super::eligible_agents::EligibleAgents;

/// Above this number of distinct values, counts are stored in an array with an element for each value.
const SPARSE_VALUES_MAX: usize = 64;
/// Maximum number of constraints with cached counts. More at a time are rare, and then all are built anew.
const CACHED_COUNTS_MAX: usize = 64;

/// The task counts of one app, by the position of the constraint.
#[derive(Debug, Default)]
pub(super) struct PlanCounts(Vec<Option<ConstraintCounts>>);

/// The task counts of one constraint.
#[derive(Debug)]
struct ConstraintCounts {
    counts: ValueCounts,
    histogram: CountHistogram,
}

#[derive(Debug)]
enum ValueCounts {
    Sparse(HashMap<ValueId, u32>),
    Dense {
        kept: CachedCounts,
        /// Values of the tasks that the plan has placed.
        added: Vec<ValueId>,
    },
}

/// The counts of one constraint as they are in the state.
#[derive(Clone, Debug)]
struct CachedCounts {
    column: Arc<AttributeColumn>,
    /// The counts of the state from which `counts` was computed.
    source: OrdMap<Arc<str>, u32>,
    /// Number of tasks, by value id.
    counts: Vec<u32>,
}

/// Keeps counts from plan to plan. Without it they are built anew.
#[derive(Clone, Debug, Default)]
pub(super) struct CountCache(BTreeMap<(AppId, usize), CachedCounts>);

impl PlanCounts {
    /// Returns the number of tasks with this value, for a requirement that counts tasks.
    pub(super) fn tasks_at(&self, requirement: &Requirement, value_id: ValueId) -> u32 {
        self.constraint(requirement).map_or(0, |constraint_counts| constraint_counts.counts.of(value_id))
    }

    /// Returns whether a requirement that counts tasks admits one more with this value.
    pub(super) fn feasibility(&self, requirement: &Requirement, value_id: Option<ValueId>) -> Feasibility {
        let Some(constraint_counts) = self.constraint(requirement) else {
            return Feasibility::Never;
        };
        requirement.feasibility(
            value_id.map(|value_id| constraint_counts.counts.of(value_id)),
            &constraint_counts.histogram,
        )
    }

    /// Counts a task that the plan has placed on an agent with this value.
    pub(super) fn add(&mut self, requirement: &Requirement, value_id: ValueId) {
        let constraint_counts =
            requirement.counted().and_then(|(position, _)| self.0.get_mut(position)?.as_mut());
        if let Some(constraint_counts) = constraint_counts {
            let count = constraint_counts.counts.add(value_id);
            constraint_counts.histogram.shift(count - 1, count);
        }
    }

    fn constraint(&self, requirement: &Requirement) -> Option<&ConstraintCounts> {
        self.0.get(requirement.counted()?.0)?.as_ref()
    }
}

impl ValueCounts {
    fn of(&self, value_id: ValueId) -> u32 {
        match self {
            Self::Sparse(counts) => counts.get(&value_id).copied().unwrap_or(0),
            Self::Dense { kept, .. } => kept.counts[value_id as usize],
        }
    }

    /// Counts one more task with this value; returns the new number.
    fn add(&mut self, value_id: ValueId) -> u32 {
        let count = match self {
            Self::Sparse(counts) => counts.entry(value_id).or_insert(0),
            Self::Dense { kept, added } => {
                added.push(value_id);
                &mut kept.counts[value_id as usize]
            }
        };
        *count += 1;
        *count
    }
}

impl CountCache {
    /// Returns the counts for all requirements of an app that count tasks. `tasks` are the counts in the
    /// state.
    pub(super) fn plan_counts(
        &mut self,
        app: &AppId,
        tasks: &AppTaskCounts,
        eligible: &EligibleAgents<'_>,
    ) -> PlanCounts {
        let mut plan_counts = PlanCounts::default();
        for (position, column) in eligible
            .counting_requirements()
            .filter_map(|(requirement, column)| Some((requirement.counted()?.0, column)))
        {
            let task_counts = tasks.at(position);
            let counts = if task_counts.by_value().len() > SPARSE_VALUES_MAX {
                ValueCounts::Dense {
                    kept: self.dense_counts(app, position, task_counts, column),
                    added: Vec::new(),
                }
            } else {
                ValueCounts::Sparse(sparse_counts(task_counts, column))
            };
            plan_counts.0.resize_with(position + 1, || None);
            plan_counts.0[position] =
                Some(ConstraintCounts { counts, histogram: task_counts.histogram().clone() });
        }
        plan_counts
    }

    /// Takes the counts back after a plan. What the plan has added is subtracted, since it is not in the
    /// state until it is applied.
    pub(super) fn store(&mut self, app: &AppId, plan_counts: PlanCounts) {
        for (position, constraint_counts) in plan_counts.0.into_iter().enumerate() {
            let Some(ConstraintCounts { counts: ValueCounts::Dense { mut kept, added }, .. }) =
                constraint_counts
            else {
                continue;
            };
            added.into_iter().for_each(|value_id| kept.counts[value_id as usize] -= 1);
            if self.0.len() >= CACHED_COUNTS_MAX {
                self.0.clear();
            }
            self.0.insert((app.clone(), position), kept);
        }
    }

    fn dense_counts(
        &mut self,
        app: &AppId,
        position: usize,
        task_counts: &TaskCounts,
        column: &Arc<AttributeColumn>,
    ) -> CachedCounts {
        let known = self.0.remove(&(app.clone(), position));
        let mut kept =
            known.filter(|kept| Arc::ptr_eq(&kept.column, column)).unwrap_or_else(|| CachedCounts {
                column: column.clone(),
                source: OrdMap::new(),
                counts: vec![0; column.values().len()],
            });
        kept.update(task_counts);
        kept
    }
}

impl CachedCounts {
    /// Updates the counts to those of the state.
    fn update(&mut self, task_counts: &TaskCounts) {
        let before = std::mem::replace(&mut self.source, task_counts.by_value().clone());
        let mut value_ids = ValueIdLookup { column: &self.column, at: 0 };
        for difference in before.diff(&self.source) {
            let (value, count) = match difference {
                DiffItem::Add(value, count) | DiffItem::Update { new: (value, count), .. } => (value, *count),
                DiffItem::Remove(value, _) => (value, 0),
            };
            if let Some(value_id) = value_ids.of(value) {
                self.counts[value_id as usize] = count;
            }
        }
    }
}

fn sparse_counts(task_counts: &TaskCounts, column: &AttributeColumn) -> HashMap<ValueId, u32> {
    let mut value_ids = ValueIdLookup { column, at: 0 };
    task_counts.by_value().iter().filter_map(|(value, count)| Some((value_ids.of(value)?, *count))).collect()
}

/// Finds the ids of values that are looked up in ascending order; cheap if they are near each other.
struct ValueIdLookup<'a> {
    column: &'a AttributeColumn,
    at: usize,
}

impl ValueIdLookup<'_> {
    /// Returns `None` if no agent has the value any more.
    fn of(&mut self, value: &str) -> Option<ValueId> {
        let values = &self.column.values()[self.at..];
        let mut step = 1;
        while step < values.len() && &*values[step] <= value {
            step *= 2;
        }
        let (from, to) = (step / 2, values.len().min(step + 1));
        self.at += from + values[from.min(to)..to].partition_point(|other| **other < *value);
        let is_it = self.column.values().get(self.at).is_some_and(|other| **other == *value);
        is_it.then(|| self.at.try_into().ok()).flatten()
    }
}
