//! Changes the size of elastic runs. Every change is a restart of all instances, in which those that stay keep their places.
//!
//! - **Shrinking** begins with the loss of a place: an instance is evicted, or its machine is drained or lost. The others get their
//!   notice, save, and end. When only their places are left, the control loop adds what it finds, and [`ApplyContext::size_gang`]
//!   starts the run with that many instances. The first start is the same, without places to begin with.
//! - **Growing** takes the new places first ([`ApplyContext::grow_gang`]), so that nothing else gets them while the instances save.
//!
//! When a machine dies, the instances elsewhere fail long before the masters know why. So a failure of an elastic run stays open until
//! all its instances have ended, and is not counted if one of them was lost with its machine.

use std::sync::Arc;

use base::ids::{RunId, TaskId};
use mutants::Mutant;

use crate::apply::ApplyContext;
use crate::model::jobs::elastic::with_size;
use crate::model::{Attempt, ElasticRole, Event, GangPlacement, Goal, InstancePlace, KillReason, Run, Task};

impl ApplyContext<'_> {
    /// Starts a run with the places that it holds and these further ones.
    pub(in crate::apply) fn size_gang(&mut self, placement: &GangPlacement) {
        let id = &placement.run;
        let Some(run) = self.state.runs.get(id).cloned() else { return };
        let is_ready = run.is_choosing_size() && !run.is_ending() && self.state.only_holds_places(&run);
        let Some(role) = run.elastic_role().filter(|_| is_ready) else { return self.drop_places(id, None) };

        let (mut unranked, mut places): (Vec<_>, Vec<_>) =
            placement.places.iter().cloned().partition(|place| place.rank >= role.first_rank);
        let size = self.state.elastic_places(&run) + unranked.len() as u32;
        if !role.range.contains(&size) && !mutants::is_enabled(Mutant::ShrinkBelowMinimum) {
            return self.drop_places(id, None);
        }

        // Ranks have no gaps, so the places at the end move into those of the instances that have gone.
        let ranks = role.first_rank..role.first_rank + size;
        unranked.extend(self.give_up_places_from(&run, ranks.end));
        let gaps = ranks.filter(|rank| !self.state.tasks.contains_key(&run.task_id(*rank)));
        places.extend(gaps.zip(unranked).map(|(rank, place)| InstancePlace { rank, ..place }));

        if let Some(tasks) = self.take_places_for_size(id, &role, size, &places) {
            self.announce_places(&run, &places, tasks);
        }
    }

    /// Restarts a run with further instances at these places.
    pub(in crate::apply) fn grow_gang(&mut self, placement: &GangPlacement) {
        let id = &placement.run;
        let Some(run) = self.state.runs.get(id).cloned() else { return };
        let Some(role) = run.elastic_role() else { return };
        let size = role.size + placement.places.len() as u32;
        if size == role.size || !role.range.contains(&size) || !self.state.may_grow(&run) {
            return self.drop_places(id, None);
        }

        let ranked = (role.first_rank + role.size..).zip(placement.places.iter().cloned());
        let places: Vec<_> = ranked.map(|(rank, place)| InstancePlace { rank, ..place }).collect();
        if let Some(tasks) = self.take_places_for_size(id, &role, size, &places) {
            self.restart_for_size(id);
            self.announce_places(&run, &places, tasks);
        }
    }

    /// Has all instances save and end. They keep their places, unless they are ended for good already.
    pub(in crate::apply) fn restart_for_size(&mut self, id: &RunId) {
        self.change_run(id, Run::record_eviction);
        self.restart_instances(id, Goal::Restarting, KillReason::Resized);
    }

    /// Ends the waiting tasks from a rank on, and returns their places.
    fn give_up_places_from(&mut self, run: &Run, first: u32) -> Vec<InstancePlace> {
        let is_beyond = |task: &&Arc<Task>| run.info.position_of(&task.id) >= first;
        let tasks: Vec<Arc<Task>> =
            self.state.tasks_of_run(&run.info.id).filter(is_beyond).cloned().collect();
        tasks.iter().for_each(|task| self.set_goal(&task.id, Goal::Decommissioned, KillReason::Resized));
        tasks.iter().filter_map(|task| self.place_of(task, first)).collect()
    }

    /// Gives a run another size, and the tasks that it then lacks. If a place cannot be had, the size stays.
    fn take_places_for_size(
        &mut self,
        id: &RunId,
        role: &ElasticRole,
        size: u32,
        places: &[InstancePlace],
    ) -> Option<Vec<Arc<Task>>> {
        let resized = self.set_size(id, size)?;
        match self.take_places(&resized, places) {
            Ok(tasks) => {
                self.emit(Event::RunChanged { run: resized });
                Some(tasks)
            }
            Err(reason) => {
                self.set_size(id, role.size);
                self.drop_places(id, reason);
                self.review_elastic(id);
                None
            }
        }
    }

    fn set_size(&mut self, id: &RunId, size: u32) -> Option<Arc<Run>> {
        let run = self.change_run(id, |run| run.job = with_size(&run.job, size))?;
        let tasks: Vec<TaskId> = self.state.tasks_of_run(id).map(|task| task.id.clone()).collect();
        for task in &tasks {
            self.state.update_task(task, |task| {
                let identity = task.identity.as_ref().and_then(|old| run.job.identity(old.rank, old.attempt));
                task.identity = identity.map(Arc::new);
            });
        }
        Some(run)
    }

    /// Notes the size with which an elastic run starts now, or with `is_starting` false that it has given up its places.
    pub(in crate::apply) fn note_size(&mut self, id: &RunId, is_starting: bool) {
        let Some(role) = self.state.runs.get(id).and_then(|run| run.elastic_role()) else { return };
        let (now, size, mut before) = (self.state.now, if is_starting { role.size } else { 0 }, None);
        self.change_run(id, |run| before = run.record_size(now, size));

        let counters = &mut self.state.queue_counters;
        if let Some(before) = before.filter(|_| is_starting) {
            counters.growths += u64::from(size > before);
            counters.shrinkings += u64::from(size < before);
        }
    }

    /// Restarts all instances after a failure, which [`Self::review_elastic`] counts when they have ended.
    pub(in crate::apply) fn open_failure(&mut self, id: &RunId, failure: Arc<Attempt>) {
        self.change_run(id, |run| {
            run.record_planned_restart(failure.rank);
            run.info.failure = Some(failure);
            run.gang.iter_mut().for_each(|gang| gang.has_open_failure = true);
        });
        self.restart_instances(id, Goal::Restarting, KillReason::PeerFailed);
    }

    /// Records that an instance was lost with its machine, which explains the failures of the others.
    pub(in crate::apply) fn excuse_failure(&mut self, id: &RunId) {
        self.change_run(id, |run| {
            if run.gang.as_mut().is_some_and(|gang| std::mem::take(&mut gang.has_open_failure)) {
                run.info.failure = None;
            }
        });
    }

    /// Does what is due when an elastic run has no instance left that runs: counts an open failure, and returns to the minimum if the
    /// run has no places either.
    pub(in crate::apply) fn review_elastic(&mut self, id: &RunId) {
        let Some(run) = self.state.runs.get(id).cloned() else { return };
        let Some(role) = run.elastic_role() else { return };
        if !run.is_choosing_size() || run.is_ending() || !self.state.only_holds_places(&run) {
            return;
        }
        if self.state.gang_counts(id).is_empty() && role.size != *role.range.start() {
            self.set_size(id, *role.range.start());
        }

        let is_open = run.gang.as_ref().is_some_and(|gang| gang.has_open_failure);
        let Some(failure) = run.info.failure.as_ref().filter(|_| is_open) else { return };
        let (now, mut restart_at) = (self.state.now, None);
        let changed = self.change_run(id, |run| {
            if let Some(gang) = &mut run.gang {
                gang.has_open_failure = false;
                // The restart was counted as a planned one.
                gang.restarts.count -= 1;
            }
            restart_at = run.record_instance_failure(failure.rank, failure.run_millis(), now);
        });
        match changed {
            Some(run) if restart_at.is_some() => self.emit(Event::RunChanged { run }),
            _ => self.end_instances(id),
        }
    }
}
