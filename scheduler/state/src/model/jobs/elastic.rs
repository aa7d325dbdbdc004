//! The size of an elastic run. Its own definition has the present size as the `instances` of its last role, so that ranks, DNS names
//! and the variables of frameworks follow without knowing about ranges. `apply::jobs::elastic` explains how the size changes.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::job::Job;

use crate::limits::SIZE_CHANGES_KEPT_MAX;
use crate::model::{Goal, Run, RunInfo, State, Task};

/// From a certain time on, the role with the range had so many instances. It is a fixed structure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeChange {
    /// When the instances started, or gave up their places.
    pub at: Timestamp,
    /// Their number; 0 while the run waits in the queue again.
    pub instances: u32,
    /// The rank of the first of them.
    pub first_rank: u32,
}

impl RunInfo {
    /// Returns the ranks of the instances that an elastic run has had, and did not have at its latest start.
    pub fn removed_ranks(&self) -> Range<u32> {
        let started = self.sizes.iter().rfind(|size| size.instances > 0);
        let last = started.map_or(0, |size| size.first_rank + size.instances);
        last..self.most_ranks.max(last)
    }

    /// Returns the definition of this run with the most instances that it has had, if it is elastic and has started.
    pub(crate) fn at_largest_size(&self, job: &Arc<Job>) -> Arc<Job> {
        match self.sizes.last() {
            Some(size) => with_size(job, self.most_ranks - size.first_rank),
            None => job.clone(),
        }
    }
}

/// The role of a run that has a range of instances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElasticRole {
    /// Its position among the roles.
    pub position: usize,
    /// The rank of its first instance.
    pub first_rank: u32,
    /// Its present number of instances.
    pub size: u32,
    /// The numbers that it may have.
    pub range: RangeInclusive<u32>,
}

impl ElasticRole {
    /// Whether a task of the run is an instance of this role.
    pub fn has(&self, task: &Task) -> bool {
        task.identity.as_ref().is_some_and(|identity| identity.rank >= self.first_rank)
    }
}

impl Run {
    /// Returns its role with a range of instances, if it has one.
    pub fn elastic_role(&self) -> Option<ElasticRole> {
        let (role, gang) = self.job.elastic_role().zip(self.gang.as_ref())?;
        let position = self.job.roles.len() - 1;
        Some(ElasticRole {
            position,
            first_rank: self.job.first_rank(position),
            size: role.instances,
            range: gang.instances_min..=role.most_instances(),
        })
    }

    /// Whether it is elastic and none of its roles has started since the last restart, so that its size is still open.
    pub fn is_choosing_size(&self) -> bool {
        self.job.is_elastic() && self.gang.as_ref().is_some_and(|gang| gang.started_roles == 0)
    }

    /// Returns its definition as it was submitted: an elastic one with its minimum.
    pub(crate) fn submitted_job(&self) -> Arc<Job> {
        match self.elastic_role() {
            Some(role) => with_size(&self.job, *role.range.start()),
            None => self.job.clone(),
        }
    }

    /// Records the number of instances from `at` on. Returns the last one that was not 0, if this is a change.
    pub(crate) fn record_size(&mut self, at: Timestamp, instances: u32) -> Option<u32> {
        let first_rank = self.elastic_role()?.first_rank;
        self.info.most_ranks = self.info.most_ranks.max(first_rank + instances);
        let sizes = &mut self.info.sizes;
        if sizes.last().map_or(0, |last| last.instances) == instances {
            return None;
        }
        let before = sizes.iter().rev().map(|change| change.instances).find(|size| *size > 0);
        if sizes.len() >= SIZE_CHANGES_KEPT_MAX {
            sizes.pop_front();
        }
        sizes.push_back(SizeChange { at, instances, first_rank });
        before
    }
}

/// Returns the definition of an elastic job with so many instances of its last role.
pub(crate) fn with_size(job: &Arc<Job>, size: u32) -> Arc<Job> {
    let mut job = job.clone();
    if let Some(role) = Arc::make_mut(&mut job).roles.last_mut() {
        role.instances = size;
    }
    job
}

impl State {
    /// Returns the number of places that the role with the range has, those of stopping instances included.
    pub fn elastic_places(&self, run: &Run) -> u32 {
        run.job.elastic_role().map_or(0, |role| self.gang_counts(&run.info.id).of(role).tasks)
    }

    /// Whether all tasks that a run has only hold places.
    pub fn only_holds_places(&self, run: &Run) -> bool {
        self.tasks_of_run(&run.info.id).all(|task| task.waits_to_start)
    }

    /// Whether an elastic run is below its maximum, and all its instances work. One of which an instance has finished is near its end.
    pub fn may_grow(&self, run: &Run) -> bool {
        let is_working = |task: &Arc<Task>| {
            task.goal == Goal::Running
                && task.started_at.is_some()
                && !task.is_unreachable()
                && !task.is_migrating
        };
        let Some((role, gang)) = run.elastic_role().zip(run.gang.as_ref()) else { return false };
        role.size < *role.range.end()
            && !run.is_ending()
            && gang.succeeded[role.position] == 0
            && self.missing_instances(run) == 0
            && self.tasks_of_run(&run.info.id).all(is_working)
    }
}
