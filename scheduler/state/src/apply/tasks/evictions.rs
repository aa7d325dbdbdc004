//! Evicts tasks. A victim gets its notice and its grace period, and waits for another place. That is no failure, so it costs no
//! attempt and causes no delay. A run with roles is evicted whole, unless it is elastic: then it loses
//! only the places of the victims.

use std::sync::Arc;

use base::ids::{Owner, RunId, TaskId};

use crate::apply::ApplyContext;
use crate::model::{Condition, Event, Eviction, EvictionCause, Goal, KillReason, Outcome, Run, State, Task};

impl State {
    /// Whether an app or a run lacks a place.
    fn waits_for_place(&self, owner: &Owner) -> bool {
        match owner {
            Owner::App(app) => self.app(app).is_some_and(|entry| self.allowed_placements(entry).count > 0),
            Owner::Run(id) => self.runs.get(&**id).is_some_and(|run| match run.gang {
                _ if run.is_ending() => false,
                Some(_) => self.missing_instances(run) > 0,
                None => self.lacks_task(run),
            }),
        }
    }

    /// Whether a run without roles may get another task.
    pub(in crate::apply) fn lacks_task(&self, run: &Run) -> bool {
        match &run.info.array {
            Some(array) => array.startable(self.now) > 0,
            None => !self.tasks.contains_key(&run.task_id(0)),
        }
    }

    /// Whether a task would keep its place without an eviction. The instances of an elastic run do so while they stop for a restart.
    fn keeps_place(&self, task: &Task) -> bool {
        task.goal == Goal::Running || task.goal == Goal::Restarting && self.elastic_run_of(&task.id).is_some()
    }

    fn elastic_run_of(&self, task: &TaskId) -> Option<RunId> {
        task.run().filter(|id| self.runs.get(*id).is_some_and(|run| run.job.is_elastic())).cloned()
    }

    /// Whether the cause allows `by` to evict a task. Which of such tasks are evicted, the control loop decides.
    fn may_evict(&self, by: &Owner, cause: EvictionCause, task: &Task) -> bool {
        match cause {
            EvictionCause::Priority => self.priority_of(task) < self.priority_of_owner(by),
            EvictionCause::Guarantee => {
                let group = self.share_group_of(by);
                self.priority_of(task) <= self.priority_of_owner(by)
                    && self.share_group_of(&task.id.instance.owner) != group
                    && !self.guarantee_of(&group).fits(&self.share_of(&group))
            }
            EvictionCause::MemoryPressure => false,
        }
    }
}

impl ApplyContext<'_> {
    /// Evicts those of the tasks that are not ending already. If the state has changed so that one of them has to stay, all do,
    /// since the others would not make enough room.
    pub(in crate::apply) fn evict(&mut self, tasks: &[TaskId], by: &Owner, cause: EvictionCause) -> Outcome {
        let state = &*self.state;
        let mut victims =
            tasks.iter().filter_map(|id| state.tasks.get(id)).filter(|it| state.keeps_place(it));
        if !state.waits_for_place(by)
            || !victims.all(|task| state.may_evict(by, cause, task))
            || state.within_budget(tasks) != tasks
        {
            self.emit(Event::PlacementDropped { owner: by.clone(), reason: None });
            return Outcome::Done;
        }
        for id in tasks {
            let is_wanted = |task: &Arc<Task>| self.state.keeps_place(task) && !task.is_unreachable();
            if self.state.tasks.get(id).is_some_and(is_wanted) {
                self.evict_task(id, Some(by.clone()), cause);
            }
        }
        Outcome::Done
    }

    /// Records that an agent has evicted a best-effort task, whose end is applied next.
    pub(in crate::apply) fn record_pressure_eviction(&mut self, id: &TaskId) {
        // The task has ended, so its agent need not be told.
        self.state
            .update_task(id, |task| (task.goal, task.condition) = (Goal::Decommissioned, Condition::Killing));
        self.evict_task(id, None, EvictionCause::MemoryPressure);
    }

    fn evict_task(&mut self, id: &TaskId, by: Option<Owner>, cause: EvictionCause) {
        let eviction = Arc::new(Eviction { task: id.clone(), at: self.state.now, cause, by });
        if let Some(entry) = self.entry_of(id) {
            eviction.add_to(&mut entry.evictions);
        }
        let run =
            id.run().and_then(|run| self.change_run(run, |run| eviction.add_to(&mut run.info.evictions)));
        let gang = run.filter(|run| run.gang.is_some() && !run.job.is_elastic());
        let victims = match &gang {
            Some(run) => self.state.tasks_of_run(&run.info.id).map(|task| task.id.clone()).collect(),
            None => vec![id.clone()],
        };
        for victim in &victims {
            self.state.update_task(victim, |task| task.evicted = Some(cause));
        }
        self.state.queue_counters.evictions[cause as usize] += victims.len() as u64;
        self.emit(Event::Evicted { eviction });
        if let Some(run) = self.state.elastic_run_of(id) {
            self.set_goal(id, Goal::Decommissioned, KillReason::Preempted);
            return self.restart_for_size(&run);
        }
        let Some(run) = gang else { return self.set_goal(id, Goal::Restarting, KillReason::Preempted) };
        self.change_run(&run.info.id, |run| {
            run.record_eviction();
            run.restart_clock();
        });
        self.restart_instances(&run.info.id, Goal::Decommissioned, KillReason::Preempted);
    }
}

impl Run {
    /// Gives a run that was evicted its full `maxRunSeconds` again: it has lost its work, and may wait for long.
    pub(in crate::apply) fn restart_clock(&mut self) {
        self.info.started_at = None;
    }
}
