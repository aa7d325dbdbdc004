//! Backup tasks of arrays. A slow index gets a second task on another machine, once for each of its attempts, and the two race:
//!
//! - The first success is that of the index. The other task is stopped, and its results are left out.
//! - A task that fails, or is lost or evicted, while its rival is still there decides nothing, and costs no retry.

use std::sync::Arc;

use base::ids::TaskId;
use mutants::Mutant;
use spec::job::index_name;
use spec::wire::TaskState;

use crate::apply::ApplyContext;
use crate::apply::tasks::task_endings::Ending;
use crate::model::{Attempt, Event, Goal, KillReason, Run, RunPlacement, SavedFiles, State, Task};

impl State {
    /// Whether a task of an array may get a backup task, if it is slow.
    pub fn may_back_up(&self, run: &Run, task: &Task) -> bool {
        let Some(array) = run.info.array.as_ref().filter(|_| run.job.has_backup_tasks()) else {
            return false;
        };
        let attempts = array.running.get(&run.info.position_of(&task.id));
        array.pending() == 0
            && task.goal == Goal::Running
            && attempts.is_some_and(|attempts| !attempts.has_backup_task)
    }

    /// Returns the other task of the same index.
    fn rival_of(&self, task: &TaskId) -> Option<&Arc<Task>> {
        let incarnations = [task.incarnation.saturating_sub(1), task.incarnation + 1];
        let ids = incarnations.map(|incarnation| TaskId { instance: task.instance.clone(), incarnation });
        ids.iter().find_map(|id| self.tasks.get(id))
    }
}

impl Run {
    /// Whether the index of one of its tasks has succeeded with another task.
    pub fn is_overtaken(&self, task: &TaskId) -> bool {
        let array = self.info.array.as_ref().filter(|_| self.job.has_backup_tasks());
        array.is_some_and(|array| !array.running.contains_key(&self.info.position_of(task)))
    }
}

impl ApplyContext<'_> {
    pub(in crate::apply) fn place_backup_task(&mut self, slow: &TaskId, placement: &RunPlacement) {
        let id = &placement.run;
        let Some(run) = self.state.runs.get(id).cloned() else { return };
        let parallel = run.info.array.as_ref().map_or(0, |array| array.parallel);
        let is_wanted = |task: &Arc<Task>| {
            slow.run() == Some(id) && task.agent != placement.agent && self.state.may_back_up(&run, task)
        };
        if !self.state.tasks.get(slow).is_some_and(is_wanted)
            || self.state.tasks_of_run(id).count() >= parallel as usize
        {
            return self.drop_places(id, None);
        }
        let agent = match self.check_room_for(&run, placement) {
            Ok((_, agent)) => agent,
            Err(reason) => return self.drop_places(id, reason),
        };

        let (position, mut incarnation) = (run.info.position_of(slow), None);
        self.change_run(id, |run| {
            run.info.attempts_count = run.info.attempts_count.saturating_add(1);
            incarnation =
                run.info.array.as_mut().and_then(|array| Arc::make_mut(array).start_backup_task(position));
        });
        let Some(incarnation) = incarnation else { return };
        self.state.queue_counters.backup_tasks += 1;

        let task = run.info.task_id(position, incarnation);
        let (definition, devices) =
            (run.definition_of(&task).into(), self.device_ids(&agent, &placement.devices));
        let task = Task::new(task, definition, agent, &placement.host_ports, self.state.now);
        let task = self.state.insert_task(Task { devices, ..task });
        self.emit(Event::TaskPlaced { task });
    }

    /// Applies the end of a task to the race for its index. Returns whether that end is also the end of the index's attempt.
    pub(super) fn settle_race(&mut self, run: &Run, task: &Task, ending: &Ending) -> bool {
        let (id, position) = (&run.info.id, run.info.position_of(&task.id));
        if run.is_overtaken(&task.id) {
            return false;
        }
        let rival = self.state.rival_of(&task.id).cloned();

        if ending.state == TaskState::Finished {
            self.count_win(run, &task.id);
            self.forget_results_beside(&task.id);
            if let Some(rival) = rival {
                self.set_goal(&rival.id, Goal::Decommissioned, KillReason::Overtaken);
            }
            return true;
        }

        let Some(rival) = rival else { return true };
        let instance = run.info.index_of(&task.id).map(index_name).unwrap_or_default();
        let attempt = Attempt { rank: position, instance, ..Attempt::clone(&self.attempt_of(task, ending)) };
        self.change_run(id, |run| {
            run.info.add_attempt(attempt.into());
            let attempts =
                run.info.array.as_mut().and_then(|array| Arc::make_mut(array).running.get_mut(&position));
            // Each of the two has the full time limit.
            if let Some(attempts) = attempts.filter(|_| rival.goal == Goal::Running) {
                attempts.is_too_long = false;
            }
        });
        false
    }

    fn count_win(&mut self, run: &Run, winner: &TaskId) {
        let attempts =
            run.info.array.as_ref().and_then(|array| array.running.get(&run.info.position_of(winner)));
        if attempts.is_some_and(|attempts| attempts.has_backup_task && attempts.tasks == winner.incarnation) {
            self.state.queue_counters.backup_wins += 1;
            self.change_run(&run.info.id, |run| {
                run.info.array.iter_mut().for_each(|array| Arc::make_mut(array).backup_wins += 1);
            });
        }
    }

    /// Leaves only the winner of an index among the tasks whose results the store lists.
    fn forget_results_beside(&mut self, winner: &TaskId) {
        let is_loser = |task: &crate::model::SavedTask| {
            task.instance == winner.instance.uuid && task.attempt != winner.incarnation
        };
        let Some(run) = winner.run().filter(|_| self.has_had_other_tasks(winner)) else { return };
        let trees =
            self.state.saved_of_run(run).into_iter().filter(|(.., files)| files.tasks.iter().any(is_loser));
        for (key, mut files) in Vec::from_iter(trees.map(|(key, _, files)| (key.clone(), files.clone()))) {
            files.tasks.retain(|task| !is_loser(task));
            Arc::make_mut(&mut self.state.store.trees[&key]).saved = Some(files.into());
        }
    }

    fn has_had_other_tasks(&self, task: &TaskId) -> bool {
        let run = task.run().and_then(|run| self.state.runs.get(run));
        let attempts = run.and_then(|run| run.info.array.as_ref()?.running.get(&run.info.position_of(task)));
        attempts.is_some_and(|attempts| attempts.tasks > 1) && !mutants::is_enabled(Mutant::KeepBothResults)
    }

    /// Leaves out of new results the tasks whose indexes have succeeded with other tasks meanwhile.
    pub(in crate::apply) fn leave_out_overtaken(&self, files: &mut SavedFiles) {
        let Some(run) = self.state.runs.get(&files.run) else { return };
        let ids: Vec<TaskId> = files.tasks.iter().map(|task| files.id_of(task)).collect();
        let mut is_overtaken = ids.iter().map(|id| run.is_overtaken(id));
        files.tasks.retain(|_| is_overtaken.next() != Some(true));
    }
}
