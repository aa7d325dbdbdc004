//! Runs with roles: their instances get places together, start role by role, and start again or end together.
//!
//! A task that has its place waits until its role starts; its agent does not know it before. When an instance has
//! failed, the others end too and keep their places, as new tasks that wait. With `scope: INSTANCE` they run on. What has
//! lost its place gets another one from the control loop: where its data is, if it has persistent volumes.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::{RunId, TaskId};
use base::time::Timestamp;
use mutants::Mutant;
use spec::app::App;
use spec::job::InstanceIdentity;
use spec::job::RestartPolicy;
use spec::task::volumes::VolumeKey;
use spec::wire::TaskState;

use crate::apply::ApplyContext;
use crate::apply::tasks::task_endings::Ending;
use crate::feasibility::{Allocated, AppTaskCounts, Reason, Requirements};
use crate::model::{
    Attempt, Event, GangPlacement, Goal, InstancePlace, KillReason, RareFields, Run, State, Task,
};

/// What the instances of one role run, and what they require of an agent.
type RoleTerms = (Arc<App>, Requirements);

/// Whether the policy for a task of this run lets it start again.
fn may_restart(run: &Run, task: &Task) -> bool {
    let rank = task.identity.as_ref().map_or(0, |identity| identity.rank);
    run.job.restart_of(rank).policy == RestartPolicy::OnFailure || run.job.is_elastic()
}

impl ApplyContext<'_> {
    /// Takes places for instances of a run: for all of them or for none.
    pub(in crate::apply) fn place_gang(&mut self, placement: &GangPlacement) {
        let GangPlacement { run: id, places } = placement;
        let Some(run) = self.state.runs.get(id).cloned() else { return };
        match self.take_places(&run, places) {
            Ok(tasks) => self.announce_places(&run, places, tasks),
            Err(reason) => self.drop_places(id, reason),
        }
    }

    pub(super) fn drop_places(&mut self, id: &RunId, reason: Option<Reason>) {
        self.emit(Event::PlacementDropped { owner: id.clone().into(), reason });
    }

    /// Counts the tasks that a run has just got, and starts those that may.
    pub(super) fn announce_places(&mut self, run: &Run, places: &[InstancePlace], tasks: Vec<Arc<Task>>) {
        let id = &run.info.id;
        if run.gang.as_ref().is_some_and(|gang| gang.instance(0).tasks == 0) && !tasks.is_empty() {
            self.state.count_run_wait(run.info.created_at);
        }
        self.change_run(id, |run| {
            run.count_tasks(places.iter().map(|place| place.rank));
            run.info.over_limit = None;
        });
        tasks.into_iter().for_each(|task| self.emit(Event::TaskPlaced { task }));
        self.start_instances(id, places.iter().map(|place| place.rank));
        self.start_roles(id);
    }

    /// Creates a task for each of these places. If one cannot be had, none is left, and the reason is returned: `None` if
    /// the run does not want these places.
    pub(super) fn take_places(
        &mut self,
        run: &Run,
        places: &[InstancePlace],
    ) -> Result<Vec<Arc<Task>>, Option<Reason>> {
        let has_all = !run.needs_all_places() || places.len() == self.state.missing_instances(run) as usize;
        let is_mutant =
            mutants::is_enabled(Mutant::PartialGang) || mutants::is_enabled(Mutant::SecondInstance);
        let must_wait = !run.info.awaits.runs.is_empty()
            || self.state.run_before(run).is_some()
            || self.state.group_without_room(run).is_some();
        if run.is_ending() || !has_all && !is_mutant || must_wait {
            return Err(None);
        }
        let mut roles: BTreeMap<usize, RoleTerms> = BTreeMap::new();
        let (claims, mut tasks) = (self.state.volumes.clone(), Vec::with_capacity(places.len()));
        for place in places {
            let task = run.job.role_of(place.rank).ok_or(None).and_then(|(role, _)| {
                let terms = roles.entry(role).or_insert_with(|| {
                    let definition = run.job.role_definition(&run.info.id, role);
                    let requirements = self.state.requirements_of_instance(&definition);
                    (definition.into(), requirements)
                });
                // An instance that keeps its place is not checked, so that a lowered maximum stops nothing.
                let is_unchecked = run.job.is_elastic() && mutants::is_enabled(Mutant::GrowOverQuota);
                if !is_unchecked && !self.state.is_under_maximum(|| run.info.id.clone().into(), &terms.0) {
                    return Err(None);
                }
                self.take_place(run, place, terms)
            });
            match task {
                Ok(task) => tasks.push(task),
                Err(_) if mutants::is_enabled(Mutant::PartialGang) => {}
                Err(reason) => {
                    for task in &tasks {
                        self.state.remove_task(&task.id);
                        self.restore_claim(task, &claims);
                    }
                    return Err(reason);
                }
            }
        }
        Ok(tasks)
    }

    /// Creates the next task of an instance, which waits for its start. Returns why the place cannot be had, or `None` if
    /// the instance has a task or needs none.
    fn take_place(
        &mut self,
        run: &Run,
        place: &InstancePlace,
        terms: &RoleTerms,
    ) -> Result<Arc<Task>, Option<Reason>> {
        let InstancePlace { rank, agent, host_ports, devices } = place;
        let Some(gang) = &run.gang else { return Err(None) };
        let (instance, (definition, requirements)) = (gang.instance(*rank), terms);
        let id = run.info.task_id(*rank, instance.tasks + 1);
        // The second task is there already if the command names the instance twice.
        let has_last = self.state.tasks.contains_key(&run.task_id(*rank))
            && !mutants::is_enabled(Mutant::SecondInstance);
        if instance.has_succeeded || has_last || self.state.tasks.contains_key(&id) {
            return Err(None);
        }
        let agent = self.state.agents.get(agent).ok_or(Some(Reason::AgentMaintenance))?;
        let claim = self.state.claim_of_rank(run, *rank, definition);
        let with_claim = claim.map(|claim| self.state.requirements_with_claim(requirements, claim));
        let requirements = with_claim.as_ref().unwrap_or(requirements);
        let allocated = Allocated::Given { ports: host_ports, devices };
        requirements
            .check(agent.view_for(requirements), &AppTaskCounts::default(), allocated)
            .map_err(Some)?;
        let devices = agent.device_ids(devices);
        let identity = run.job.identity(*rank, gang.attempt(*rank)).map(Arc::new);
        let volumes = claim.and_then(|claim| claim.job_key.clone()).or_else(|| {
            let identity = identity.as_ref().filter(|_| self.state.claims_volumes(definition))?;
            Some(Arc::new(VolumeKey::of_job(&run.info.id.job, &identity.name(), &id)))
        });
        let task = Task::new(id, definition.clone(), agent.id.clone(), host_ports, self.state.now);
        let rare = RareFields::new(volumes, Box::default());
        let task = Task { identity, devices, rare, waits_to_start: true, ..task };
        self.claim_volumes(&task);
        Ok(self.state.insert_task(task))
    }

    /// Keeps the place of a task that has ended so that its instance can start again: another task gets it, and waits.
    fn keep_place(&mut self, id: &RunId, rank: u32, ended: &Task) {
        let Some(run) = self.state.runs.get(id).cloned() else { return };
        let place = self.place_of(ended, rank);
        let terms = (ended.app.clone(), self.state.requirements_of_instance(&ended.app));
        match place.ok_or(None).and_then(|place| self.take_place(&run, &place, &terms)) {
            Ok(task) => {
                self.change_run(id, |run| run.count_tasks([rank].into_iter()));
                self.emit(Event::TaskPlaced { task });
                self.start_instances(id, [rank].into_iter());
            }
            Err(_) => self.emit(Event::RunChanged { run }),
        }
    }

    /// Returns the place of a task for the instance with this rank; `None` if one of its devices is gone.
    pub(super) fn place_of(&self, task: &Task, rank: u32) -> Option<InstancePlace> {
        let devices = self.state.agents.get(&task.agent)?.device_positions(&task.devices)?;
        Some(InstancePlace { rank, agent: task.agent.clone(), host_ports: task.host_ports.to_vec(), devices })
    }

    /// Starts the instances whose start was delayed until now.
    pub(in crate::apply) fn continue_gang(&mut self, id: &RunId) {
        let (now, mut due) = (self.state.now, Vec::new());
        let run = self.change_run(id, |run| due = run.take_due(now));
        run.filter(|_| !due.is_empty()).into_iter().for_each(|run| self.emit(Event::RunChanged { run }));
        self.start_instances(id, due.into_iter());
        self.start_roles(id);
    }

    /// Starts the roles whose turn it is.
    pub(in crate::apply) fn start_roles(&mut self, id: &RunId) {
        let next = |state: &State| state.role_to_start(state.runs.get(id)?, state.now);
        while let Some(role) = next(self.state) {
            self.note_size(id, true);
            let run = self.change_run(id, |run| {
                run.retry_at = None;
                run.gang.iter_mut().for_each(|gang| gang.started_roles += 1);
            });
            let Some(run) = run else { return };
            let first = run.job.first_rank(role);
            self.start_instances(id, first..first + run.job.roles[role].instances);
            self.emit(Event::RunChanged { run });
        }
    }

    /// Starts those of these instances that wait, unless their role has to wait or their start is delayed.
    fn start_instances(&mut self, id: &RunId, ranks: impl Iterator<Item = u32>) {
        let Some(run) = self.state.runs.get(id).cloned() else { return };
        let (Some(gang), now) = (&run.gang, self.state.now) else { return };
        let has_started =
            |rank| run.job.role_of(rank).is_some_and(|(role, _)| role < gang.started_roles as usize);
        let mut started = 0;
        for rank in ranks.filter(|rank| has_started(*rank) && !gang.delayed.contains_key(rank)) {
            let task = run.task_id(rank);
            if !self.state.tasks.get(&task).is_some_and(|task| task.waits_to_start) {
                continue;
            }
            let identity = run.job.identity(rank, gang.attempt(rank)).map(Arc::new);
            let changed = self.state.update_task(&task, |task| {
                (task.waits_to_start, task.identity) = (false, identity);
                (task.staged_at, task.condition_since) = (now, now);
            });
            if let Some((_, task)) = changed {
                started += 1;
                self.emit(Event::TaskStartable { task });
            }
        }
        if started > 0 {
            self.change_run(id, |run| run.info.attempts_count += started);
        }
    }

    /// Records the end of an instance's task, which was removed from the state. The instance has succeeded, or it starts
    /// again, or the run has failed.
    pub(in crate::apply) fn end_instance(
        &mut self,
        id: &RunId,
        identity: &InstanceIdentity,
        task: &Task,
        ending: &Ending,
    ) {
        let Some(run) = self.state.runs.get(id).cloned() else { return };
        if run.job.is_elastic() && ending.state == TaskState::Gone && !task.waits_to_start {
            self.excuse_failure(id);
        }
        self.follow_instance_end(run, identity, task, ending);
        self.review_elastic(id);
    }

    fn follow_instance_end(
        &mut self,
        run: Arc<Run>,
        identity: &InstanceIdentity,
        task: &Task,
        ending: &Ending,
    ) {
        let (id, rank) = (&run.info.id.clone(), identity.rank);
        let is_repeated = run.gang.as_ref().is_some_and(|gang| identity.attempt < gang.attempt(rank));
        if task.waits_to_start || is_repeated && !run.is_ending() {
            // It has not run, or was only ended to run again.
            if task.goal == Goal::Restarting {
                self.keep_place(id, rank, task);
            } else {
                self.emit(Event::RunChanged { run });
            }
            self.start_roles(id);
            return self.end_if_idle(id);
        }
        let (attempt, is_dropped) = (self.attempt_of(task, ending), ending.state == TaskState::Dropped);
        let (now, mut is_placed_anew, mut requeued_at) = (self.state.now, false, None);
        let changed = self.change_run(id, |run| {
            run.info.add_attempt(attempt.clone());
            is_placed_anew = is_dropped && !run.is_ending() && run.record_drop();
            let is_open =
                run.gang.as_ref().is_some_and(|gang| !gang.has_failed && !gang.is_complete(&run.job));
            if is_open && run.job.run.restart.has_requeue_rules() {
                requeued_at = run.take_requeue(task, ending, now);
            }
        });
        if let Some(at) = requeued_at {
            self.requeue_gang(id, at, KillReason::PeerFailed);
        } else if run.is_ending() {
            self.end_if_idle(id);
        } else if is_placed_anew {
            // The others have not seen it, and go on.
            changed.into_iter().for_each(|run| self.emit(Event::RunChanged { run }));
        } else if run.job.is_elastic() && ending.state == TaskState::Gone {
            self.restart_for_size(id);
        } else if Self::is_ended_by_agent(&run, task, ending) {
            self.restart_instance(id, rank);
        } else if ending.state != TaskState::Finished && run.job.is_elastic() {
            self.open_failure(id, attempt);
        } else if ending.state != TaskState::Finished {
            self.fail_instance(id, attempt);
        } else if self.change_run(id, |run| run.record_success(rank)).is_some_and(|run| run.is_ending()) {
            self.end_instances(id);
        } else {
            self.start_roles(id);
        }
    }

    /// Returns all instances to the queue, without a failure and with a new time limit.
    pub(in crate::apply) fn requeue_gang(&mut self, id: &RunId, at: Timestamp, reason: KillReason) {
        self.change_run(id, |run| {
            (run.stop, run.retry_at) = (None, Some(at));
            run.record_eviction();
            run.restart_clock();
        });
        self.restart_instances(id, Goal::Decommissioned, reason);
    }

    /// Whether an agent without a leader has ended the task (`stopAfterSeconds`), which is no failure if the run may start it
    /// again.
    pub(in crate::apply) fn is_ended_by_agent(run: &Run, task: &Task, ending: &Ending) -> bool {
        ending.state == TaskState::Killed && task.goal == Goal::Running && may_restart(run, task)
    }

    /// Starts an instance again that has ended without a failure, and all others unless the scope is that instance.
    fn restart_instance(&mut self, id: &RunId, rank: u32) {
        let mut are_all = false;
        match self.change_run(id, |run| are_all = run.record_planned_restart(rank)) {
            Some(_) if are_all => self.restart_instances(id, Goal::Restarting, KillReason::PeerFailed),
            Some(run) => self.emit(Event::RunChanged { run }),
            None => {}
        }
    }

    /// Restarts the instance that has failed, and all others unless the scope is that instance.
    fn fail_instance(&mut self, id: &RunId, failure: Arc<Attempt>) {
        let (now, rank) = (self.state.now, failure.rank);
        let run_millis = failure.run_millis();
        let mut restart_at = None;
        let run = self.change_run(id, |run| {
            run.info.failure = Some(failure);
            restart_at = run.record_instance_failure(rank, run_millis, now);
        });
        match run {
            Some(_) if restart_at.is_none() => self.end_instances(id),
            Some(run) if run.job.restart_of(rank).is_alone() => self.emit(Event::RunChanged { run }),
            Some(_) => self.restart_instances(id, Goal::Restarting, KillReason::PeerFailed),
            None => {}
        }
    }

    /// Ends all instances that run, to begin with the first role again. With [`Goal::Restarting`] they keep their places;
    /// else those that wait give up theirs as well.
    pub(in crate::apply) fn restart_instances(&mut self, id: &RunId, goal: Goal, reason: KillReason) {
        let keeps_places = goal == Goal::Restarting;
        let tasks = self.state.tasks_of_run(id).filter(|task| !(keeps_places && task.waits_to_start));
        let tasks: Vec<TaskId> = tasks.map(|task| task.id.clone()).collect();
        if !keeps_places {
            self.note_size(id, false);
        }
        if let Some(run) = self.change_run(id, Run::start_over) {
            self.emit(Event::RunChanged { run });
        }
        tasks.iter().for_each(|task| self.set_goal(task, goal, reason));
        self.start_roles(id);
    }

    /// Ends what is left of a run that has succeeded or failed.
    pub(super) fn end_instances(&mut self, id: &RunId) {
        let tasks: Vec<TaskId> = self.state.tasks_of_run(id).map(|task| task.id.clone()).collect();
        tasks.iter().for_each(|task| self.set_goal(task, Goal::Decommissioned, KillReason::RunEnded));
        self.end_if_idle(id);
    }

    /// Ends the run if it is over and has no task left.
    pub(in crate::apply) fn end_if_idle(&mut self, id: &RunId) {
        let is_idle = |run: &&Arc<Run>| run.is_ending() && self.state.tasks_of_run(id).next().is_none();
        let run = self.state.runs.get(id).filter(is_idle);
        if let Some(run) = run.cloned() {
            self.end_run(&run);
        }
    }

    /// Starts an instance again that has to leave its agent, and all others unless the scope is that instance. Returns
    /// false if the task belongs to no run with roles, or if the run may not restart it: then its end is a failure.
    pub(in crate::apply) fn move_instance(&mut self, task: &TaskId) -> bool {
        let Some((id, task)) = task.run().zip(self.state.tasks.get(task).cloned()) else { return false };
        let requeues =
            self.state.runs.get(id).is_some_and(|run| run.job.run.restart.requeue_interrupted == Some(true));
        let is_elastic = self.state.runs.get(id).is_some_and(|run| run.job.is_elastic());
        let may_move = |run: &Arc<Run>| (requeues || may_restart(run, &task)) && !run.is_ending();
        let Some(identity) = task.identity.as_ref().filter(|_| self.state.runs.get(id).is_some_and(may_move))
        else {
            return false;
        };
        if task.goal != Goal::Running || task.waits_to_start {
            return false;
        }
        if requeues && !is_elastic {
            self.requeue_gang(id, self.state.now, KillReason::Drained);
            return true;
        }
        let mut are_all = false;
        self.change_run(id, |run| are_all = run.record_planned_restart(identity.rank));
        match are_all {
            true => self.restart_instances(id, Goal::Restarting, KillReason::Drained),
            false => self.set_goal(&task.id, Goal::Restarting, KillReason::Drained),
        }
        true
    }

    /// Gives up the places of a run that lacks one, so that it does not keep others from theirs. If its instances must not start
    /// again, it keeps those that have started.
    pub(in crate::apply) fn evict_gang(&mut self, id: &RunId) {
        let lacks_place = |run: &&Arc<Run>| run.needs_all_places() && self.state.missing_instances(run) > 0;
        let Some(run) = self.state.runs.get(id).filter(lacks_place) else { return };
        if run.may_start_over() {
            self.change_run(id, Run::record_eviction);
            return self.restart_instances(id, Goal::Decommissioned, KillReason::Evicted);
        }
        let waiting = self.state.tasks_of_run(id).filter(|task| task.waits_to_start);
        let waiting: Vec<TaskId> = waiting.map(|task| task.id.clone()).collect();
        waiting.iter().for_each(|task| self.set_goal(task, Goal::Decommissioned, KillReason::Evicted));
    }
}
