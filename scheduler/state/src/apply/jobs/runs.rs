//! The life of runs: they are created, have attempts, are stopped and end. The end of a run may start the jobs that
//! depend on its job.

use std::sync::Arc;

use base::ids::{ATTACHED_SUFFIX, AgentId, GroupId, JobId, RunId, TaskId};
use base::random::splitmix64;
use base::time::Timestamp;
use imbl::Vector;
use spec::app::App;
use spec::job::ConcurrencyPolicy;
use spec::job::{InstanceIdentity, Job};
use spec::wire::TaskState;
use uuid::Uuid;

use super::arrays::indexes_left_by;
use crate::apply::ApplyContext;
use crate::apply::tasks::task_endings::Ending;
use crate::feasibility::{Allocated, AppTaskCounts, Reason};
use crate::limits::JOB_RUNS_MAX;
use crate::model::jobs::checkpoints::Resumption;
use crate::model::{
    ArrayProgress, Attempt, EndedRun, Event, Gang, Goal, JobRefusal, KillReason, MissedStarts, Outcome, Run,
    RunInfo, RunOutcome, RunPlacement, RunRecord, RunRequest, StopReason, Task,
};
use crate::past::OldRule;

/// Longer messages of attempts are truncated, since they are kept with the run.
const MESSAGE_BYTES_MAX: usize = 512;
/// Time for a program to save its checkpoint after SIGTERM, unless its job names one.
const CHECKPOINT_GRACE_SECONDS: u32 = 30;
/// The characters at the end of a run's name, and their number.
const NAME_CHARACTERS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
const NAME_CHARACTERS_COUNT: u32 = 5;

/// Where a new run comes from, if not just from a request for its job.
#[derive(Default)]
struct RunOrigin {
    planned_for: Option<Timestamp>,
    triggered_by: Option<RunId>,
    /// In place of the job as it is saved.
    definition: Option<Arc<Job>>,
    /// In place of all indexes.
    array: Option<ArrayProgress>,
    resumed: Option<RunId>,
}

impl ApplyContext<'_> {
    /// Starts a run on request.
    pub(in crate::apply) fn start_run(&mut self, request: &RunRequest) -> Result<RunId, JobRefusal> {
        let job = &request.job;
        if self.state.runs_of(job).count() >= JOB_RUNS_MAX {
            return Err(JobRefusal::TooManyRuns(JOB_RUNS_MAX));
        }
        if let Some((_, limit)) = self.limit_against(job) {
            return Err(JobRefusal::OverLimit(limit));
        }
        let client = self.state.submitter_for(self.requester.as_ref());
        if request.only_failed && self.state.follows(OldRule::RunsWithoutHistory) {
            self.unfinished_indexes(request, &client)?;
        }
        if let Some((unknown, _)) = request
            .awaits
            .runs
            .iter()
            .find(|(run, _)| !self.state.runs.contains_key(run) && self.state.past_run(run).is_none())
        {
            return Err(JobRefusal::NoRun(unknown.clone()));
        }
        if let Some(choice) = request.resumes {
            let resumption = self.state.resumption(request, choice, &client)?;
            return self.resume_run(request.clone(), resumption);
        }

        let array = request.only_failed.then(|| self.unfinished_indexes(request, &client)).transpose()?;
        let origin = RunOrigin { array, definition: request.definition.clone(), ..RunOrigin::default() };
        self.create_run(request, origin).ok_or_else(|| JobRefusal::NoJob(job.clone()))
    }

    /// Starts a run that has the definition, the variables and the checkpoints of an earlier one.
    fn resume_run(&mut self, mut request: RunRequest, resumption: Resumption) -> Result<RunId, JobRefusal> {
        let Resumption { earlier, mut job, checkpoints } = resumption;
        if !mutants::is_enabled(mutants::Mutant::ResumeWithoutVariables) {
            for (name, value) in &earlier.info.env {
                request.env.entry(name.clone()).or_insert_with(|| value.clone());
            }
        }
        spec::job::check_parameters(&request.env)
            .map_err(|_| JobRefusal::NotResumable("both runs together have too many variables".to_owned()))?;

        let mut origin = RunOrigin::default();
        if !self.state.follows(OldRule::RunsWithoutHistory) {
            // The policy may have changed since the definition was accepted.
            self.limit_time(&mut job);
            if let Err(refusal) = self.check_job(&job) {
                return Err(JobRefusal::NotResumable(format!(
                    "its definition is no longer allowed. {refusal}"
                )));
            }
            origin.array = request.only_failed.then(|| indexes_left_by(Some(&earlier), &job)).transpose()?;
            origin.definition = Some(job);
            origin.resumed = Some(earlier.info.id.clone());
        } else if request.only_failed {
            origin.array = Some(self.unfinished_indexes(&request, &earlier.info.submitter)?);
        }

        let id = self.create_run(&request, origin).ok_or_else(|| JobRefusal::NoJob(request.job.clone()))?;
        let info = self.state.runs[&id].info.clone();
        for (key, position, mut files) in checkpoints {
            files.run = id.clone();
            files.tasks[0].instance = info.task_id(position, 1).instance.uuid;
            Arc::make_mut(&mut self.state.store.trees[&key]).saved = Some(files.into());
            self.use_tree(&key);
        }
        Ok(id)
    }

    pub(in crate::apply) fn review_awaited(&mut self, id: &RunId) -> Result<(), JobRefusal> {
        let Some(run) = self.state.runs.get(id) else { return Ok(()) };
        let Some(open) = self.state.still_awaited(&run.info.awaits) else {
            return self.stop_run(id, StopReason::NotStarted);
        };
        if let Some(run) = self.change_run(id, |run| run.info.awaits = open) {
            self.emit(Event::RunChanged { run });
        }
        Ok(())
    }

    /// Returns the group whose limit another run of a job would exceed, with the limit in words.
    fn limit_against(&self, job: &JobId) -> Option<(GroupId, String)> {
        self.state.exceeded_by_run(&self.state.job(job)?.job)
    }

    /// Starts the run that the schedule has planned, unless the policy or the number of runs forbids it.
    pub(in crate::apply) fn start_planned_run(&mut self, id: &JobId, planned_for: Timestamp) -> Outcome {
        let now = self.state.now;
        let Some(entry) = self.state.jobs.get_mut(id).map(Arc::make_mut) else { return Outcome::Done };
        let policy = entry.job.active_schedule().map(|schedule| schedule.concurrency_policy);
        let Some(policy) = policy.filter(|_| entry.planned_until < planned_for && planned_for <= now) else {
            return Outcome::Done;
        };
        entry.planned_until = planned_for;
        self.emit(Event::JobChanged { id: id.clone() });
        // Runs of a removed job with the same id may still end.
        let is_own = |run: &Arc<Run>| run.stop != Some(StopReason::JobRemoved);
        let is_forbidden = policy == ConcurrencyPolicy::Forbid && self.state.runs_of(id).any(is_own);
        if !is_forbidden
            && self.state.runs_of(id).count() < JOB_RUNS_MAX
            && let Some(id) = self.create_run(
                &RunRequest::of(id.clone()),
                RunOrigin { planned_for: Some(planned_for), ..RunOrigin::default() },
            )
        {
            return Outcome::RunStarted { id };
        }
        let oldest = self.state.runs_of(id).min_by_key(|run| (!is_own(run), run.info.created_at));
        self.skip_starts(id, MissedStarts::at(planned_for), oldest.map(|run| run.info.id.clone()));
        Outcome::Done
    }

    /// Records starts whose deadline has passed, unless the schedule was followed or changed since the leader counted them.
    pub(in crate::apply) fn miss_starts(&mut self, id: &JobId, starts: MissedStarts) {
        // The time may have been set back since.
        let is_past = starts.last <= self.state.now;
        let entry = self.state.jobs.get_mut(id).filter(|entry| is_past && entry.planned_until < starts.first);
        let Some(entry) = entry else { return };
        Arc::make_mut(entry).planned_until = starts.last;
        self.skip_starts(id, starts, None);
        self.emit(Event::JobChanged { id: id.clone() });
    }

    fn skip_starts(&mut self, id: &JobId, starts: MissedStarts, blocked_by: Option<RunId>) {
        if !self.state.follows(OldRule::UncountedStarts)
            && let Some(entry) = self.state.jobs.get_mut(id)
        {
            Arc::make_mut(entry).skip(starts, blocked_by);
        }
    }

    /// Creates a run. If a limit of its group leaves no room for it, it waits for that as others wait for an agent.
    fn create_run(&mut self, request: &RunRequest, origin: RunOrigin) -> Option<RunId> {
        let RunOrigin { planned_for, triggered_by, definition, array, resumed } = origin;
        let current = self.state.job(&request.job)?.job.clone();
        let mut saved = definition.unwrap_or_else(|| current.clone());
        let (job, suffix) = (&request.job, if request.is_attached { ATTACHED_SUFFIX } else { "" });
        let over_limit = self.limit_against(job).map(|(group, _)| group);
        let (now, instance) = (self.state.now, self.ids.generate());
        let array = array.or_else(|| saved.array.as_ref().map(ArrayProgress::of));
        // No client reads the output of all indexes, and their tasks would wait for one.
        let id = self.new_run_id(job, instance, if array.is_some() { "" } else { suffix });
        let number = self.take_run_number(&saved, array.as_ref());
        let submitter = match planned_for.is_some() || triggered_by.is_some() {
            true => self.state.job(job)?.saved_by.clone(),
            false => self.state.submitter_for(self.requester.as_ref()),
        };
        let is_beside = request.belongs_to_client && self.state.may_run_beside(&saved, &submitter);
        let is_resumable = saved.checkpoint.is_some() && !self.state.follows(OldRule::UnorderedCheckpoints);
        let entry = self.state.jobs.get_mut(job).map(Arc::make_mut)?;
        let instances = array.as_ref().map_or(saved.most_instances(), |array| array.indexes.count());
        self.ids.skip(instances.saturating_sub(1));
        entry.last_start = now;
        if let Some(progress) = self.state.dependency_progress.get_mut(job) {
            progress.succeeded = 0;
        }
        let info = RunInfo {
            id: id.clone(),
            created_at: now,
            planned_for,
            triggered_by,
            instance,
            attempts_count: 0,
            attempts: Vector::new(),
            started_at: None,
            failure: None,
            dropped: 0,
            waited_for: None,
            save_failure: None,
            over_limit,
            number,
            interrupted: Default::default(),
            cancelled: Default::default(),
            evicted: 0,
            evictions: Vector::new(),
            array: array.map(Arc::new),
            submitter,
            awaits: request.awaits.clone(),
            env: if is_resumable { request.env.clone() } else { Default::default() },
            used: None,
            own_priority: (saved.priority != current.priority).then_some(saved.priority),
            sizes: Vector::new(),
            most_ranks: 0,
            is_beside,
            resumed,
        };
        let gang = Gang::of(&saved);
        if !request.env.is_empty() {
            Arc::make_mut(&mut saved).set_parameters(&request.env);
        }
        if let Some(number) = number {
            Arc::make_mut(&mut saved)
                .set_parameters(&[(spec::job::NUMBER_VARIABLE.to_owned(), number.to_string())].into());
        }
        // A resumed definition has the user of the earlier submitter.
        if saved.run.bound_user.as_deref() != info.submitter.unix_user.as_deref() {
            Arc::make_mut(&mut saved).run.bound_user = info.submitter.unix_user.as_deref().map(str::to_owned);
        }
        self.limit_time(&mut saved);
        if saved.checkpoint.is_some() && !self.state.follows(OldRule::UnorderedCheckpoints) {
            Arc::make_mut(&mut saved)
                .run
                .task_kill_grace_period_seconds
                .get_or_insert(CHECKPOINT_GRACE_SECONDS);
        }
        // A resumed run keeps the images that were pushed for the earlier one.
        let pushed = saved.with_pushed_images(|name| {
            saved.run.pushed_images.get(name).copied().or_else(|| self.state.pushed_image(&job.path(), name))
        });
        let run = Arc::new(Run {
            info,
            job: pushed.map_or(saved, Arc::new),
            retry_at: None,
            stop: None,
            gang,
            images: Default::default(),
        });
        self.state.runs.insert(id.clone(), run.clone());
        self.state.index_job_use(job);
        self.emit(Event::RunChanged { run });
        Some(id)
    }

    /// Applies the default and the maximum time of its group to the definition of a run.
    fn limit_time(&self, job: &mut Arc<Job>) {
        let limit = self.state.policy_of_job(&job.id).run_seconds(job.run.max_run_seconds);
        if limit != job.run.max_run_seconds {
            Arc::make_mut(job).run.max_run_seconds = limit;
        }
    }

    /// Takes a number for a new run, and one for each of its indexes, if its job asks for that.
    fn take_run_number(&mut self, job: &Job, array: Option<&ArrayProgress>) -> Option<u64> {
        let label = job.labels.get(spec::job::NUMBERED_LABEL)?;
        (label == "true" && !self.state.follows(OldRule::UnnumberedRuns)).then(|| {
            let number = self.state.last_run_number + 1;
            let array = array.filter(|_| !mutants::is_enabled(mutants::Mutant::ReuseRunNumber));
            self.state.last_run_number = number + array.map_or(0, |array| u64::from(array.indexes.count()));
            number
        })
    }

    /// Returns a new id: the time to the second, and characters that follow from the id of the instance.
    fn new_run_id(&self, job: &JobId, instance: Uuid, suffix: &str) -> RunId {
        let time = self.state.now.to_string();
        let time: String = time.chars().filter(char::is_ascii_digit).take(14).collect();
        let (high, low) = instance.as_u64_pair();
        let name = |salt| {
            let number = splitmix64(high ^ low, salt);
            let character = |place| NAME_CHARACTERS[(number / 36_u64.pow(place) % 36) as usize] as char;
            time.chars().chain((0..NAME_CHARACTERS_COUNT).map(character)).collect::<String>() + suffix
        };
        let mut salt = 0;
        loop {
            let id = RunId::new(job.clone(), &name(salt)).expect("it consists of digits and letters");
            if self.state.run_info(&id).is_none() {
                return id;
            }
            salt += 1;
        }
    }

    /// Begins attempts of runs.
    pub(in crate::apply) fn place_runs(&mut self, placements: &[RunPlacement]) {
        for placement in placements {
            let RunPlacement { run, host_ports, devices, .. } = placement;
            let (definition, agent) = match self.check_run_placement(placement) {
                Ok(checked) => checked,
                Err(reason) => {
                    self.emit(Event::PlacementDropped { owner: run.clone().into(), reason });
                    continue;
                }
            };
            let (now, mut id) = (self.state.now, None);
            let run = self.change_run(run, |run| {
                id = Some(run.begin_attempt(now));
                run.info.over_limit = None;
            });
            let Some((run, id)) = run.zip(id) else { continue };
            let definition =
                if run.info.array.is_some() { run.definition_of(&id).into() } else { definition };
            if run.info.attempts_count == 1 {
                self.state.count_run_wait(run.info.created_at);
            }
            let devices = self.device_ids(&agent, devices);
            let task = Task::new(id, definition, agent, host_ports, self.state.now);
            let task = self.state.insert_task(Task { devices, ..task });
            self.emit(Event::TaskPlaced { task });
        }
    }

    /// Returns what the task is started from, and the agent's id, or why the placement is dropped: the task does
    /// not fit, or (`None`) the run does not wait for an attempt.
    fn check_run_placement(&self, placement: &RunPlacement) -> Result<(Arc<App>, AgentId), Option<Reason>> {
        let is_waiting = |run: &&Arc<Run>| {
            run.stop.is_none()
                && run.gang.is_none()
                && run.info.awaits.runs.is_empty()
                && self.state.lacks_task(run)
                && self.state.group_without_room(run).is_none()
        };
        let Some(run) = self.state.runs.get(&placement.run).filter(is_waiting) else { return Err(None) };
        self.check_room_for(run, placement)
    }

    /// The part of that check which does not ask whether the run wants the task.
    pub(super) fn check_room_for(
        &self,
        run: &Run,
        placement: &RunPlacement,
    ) -> Result<(Arc<App>, AgentId), Option<Reason>> {
        let RunPlacement { agent, host_ports, devices, .. } = placement;
        let agent = self.state.agents.get(agent).ok_or(Some(Reason::AgentMaintenance))?;
        let definition = run.job.definition(&run.info.id);
        if !self.state.is_under_maximum(|| run.info.id.clone().into(), &definition) {
            return Err(None);
        }
        let requirements = self.state.requirements_of(&definition).for_run();
        let allocated = Allocated::Given { ports: host_ports, devices };
        requirements
            .check(agent.view_for(&requirements), &AppTaskCounts::default(), allocated)
            .map_err(Some)?;
        Ok((Arc::new(definition), agent.id.clone()))
    }

    /// Changes a run, and returns it.
    pub(in crate::apply) fn change_run(
        &mut self,
        id: &RunId,
        change: impl FnOnce(&mut Run),
    ) -> Option<Arc<Run>> {
        let run = self.state.runs.get_mut(id)?;
        let was_limited = run.is_limited();
        change(Arc::make_mut(run));
        let run = run.clone();
        if run.is_limited() != was_limited {
            self.state.index_job_use(&id.job);
        }
        Some(run)
    }

    /// Records that the task of a run was reported running. With roles, the next one may start.
    pub(in crate::apply) fn record_run_start(&mut self, task: &Task) {
        let run = task.id.run().and_then(|id| self.state.runs.get(id)).cloned();
        let Some(run) = run else { return };
        if run.info.started_at.is_none() {
            let run = self.change_run(&run.info.id, |run| run.info.started_at = task.started_at);
            // The control loop does not look at instances that begin to run, and `maxRunSeconds` counts from now.
            if let Some(run) = run.filter(|run| run.gang.is_some()) {
                self.emit(Event::RunChanged { run });
            }
        }
        self.start_roles(&run.info.id);
    }

    /// Stops a run: its tasks are ended, or it ends at once if it has none.
    pub(in crate::apply) fn stop_run(&mut self, id: &RunId, reason: StopReason) -> Result<(), JobRefusal> {
        let is_late = reason == StopReason::NotStarted;
        let run = self.state.runs.get(id).filter(|_| is_late);
        let waited_for = run.and_then(|run| self.state.run_before(run)).map(|before| before.info.id.clone());
        let over_limit = run.and_then(|run| self.state.group_without_room(run));
        let run = self.change_run(id, |run| {
            if run.stop.is_none() || reason == StopReason::JobRemoved {
                run.stop = Some(reason);
                run.info.waited_for = waited_for;
                run.info.over_limit = over_limit;
            }
        });
        let run = run.ok_or_else(|| JobRefusal::NoRun(id.clone()))?;
        let tasks: Vec<TaskId> = self.state.tasks_of_run(id).map(|task| task.id.clone()).collect();
        if tasks.is_empty() {
            self.end_run(&run);
            return Ok(());
        }
        self.emit(Event::RunChanged { run });
        tasks.iter().for_each(|task| self.set_goal(task, Goal::Decommissioned, KillReason::Requested));
        Ok(())
    }

    /// Returns the agent's message, after the reason of the masters if they have ended the task to start it again: they do
    /// so if it does not start or is unhealthy, or when its agent is drained.
    fn ending_message(task: &Task, ending: &Ending) -> String {
        let is_killed = matches!(ending.state, TaskState::Killed | TaskState::Dropped);
        let is_replaced = task.goal == Goal::Restarting && is_killed;
        let reason = match task.started_at {
            _ if !is_replaced => None,
            _ if task.is_migrating => Some("Its agent was drained"),
            None => Some("It did not start in time"),
            Some(_) => None,
        };
        let failed_check = task.failed_check().filter(|_| is_replaced && reason.is_none()).map(|result| {
            format!(
                "Its health check has failed ({})",
                result.last_failure_cause.as_deref().unwrap_or("no cause is known")
            )
        });
        let evicted = task.evicted.filter(|_| ending.state != TaskState::Finished);
        let evicted = evicted.map(|cause| format!("It was evicted {}", cause.text()));
        let mut message = match evicted.as_deref().or(reason).or(failed_check.as_deref()) {
            Some(reason) => format!("{reason}: {}", ending.message),
            None => ending.message.clone(),
        };
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        message
    }

    /// Describes the end of a run's task.
    pub(in crate::apply) fn attempt_of(&self, task: &Task, ending: &Ending) -> Arc<Attempt> {
        let host = self.state.agents.get(&task.agent).map(|agent| agent.info.hostname.clone());
        let identity = task.identity.as_deref();
        // A sidecar may also fail while it is being stopped, which does not fail the attempt.
        let has_failed = !matches!(ending.state, TaskState::Finished | TaskState::Killed);
        let mut attempt = Attempt {
            number: task.id.incarnation,
            agent: task.agent.clone(),
            host: host.unwrap_or_default(),
            staged_at: task.staged_at,
            started_at: task.started_at,
            ended_at: ending.at,
            state: ending.state,
            exit_code: ending.exit.and_then(|exit| exit.code),
            cause: self.recorded_cause(task, ending),
            message: Self::ending_message(task, ending),
            rank: identity.map_or(0, |identity| identity.rank),
            passed: 0,
            used: ending.used,
            instance: identity.map(InstanceIdentity::name).unwrap_or_default(),
            container: task.failed_container().filter(|_| has_failed).map(str::to_owned),
        };
        let run =
            task.id.run().and_then(|id| self.state.runs.get(id)).filter(|run| run.job.checkpoint.is_some());
        if has_failed
            && run.is_some_and(|run| self.state.falls_back(run, task.id.instance.uuid, Some(&attempt)))
        {
            attempt
                .message
                .push_str("; its latest checkpoint may be unreadable, so a retry goes back by one");
        }
        Arc::new(attempt)
    }

    /// Records the end of a run's task, which was removed from the state. The run ends, or waits for its next
    /// attempt.
    pub(in crate::apply) fn end_attempt(&mut self, task: &Task, ending: &Ending) {
        let Some(id) = task.id.run() else { return };
        if let Some(used) = ending.used {
            self.change_run(id, |run| run.info.used = Some(run.info.used.unwrap_or_default().plus(used)));
        }
        if let Some(identity) = &task.identity {
            return self.end_instance(id, identity, task, ending);
        }
        let is_ended_by_agent =
            self.state.runs.get(id).is_some_and(|run| Self::is_ended_by_agent(run, task, ending));
        let is_no_failure = is_ended_by_agent || ending.state == TaskState::Dropped;
        if self.state.runs.get(id).is_some_and(|run| run.info.array.is_some()) {
            return self.end_index(id, task, ending, is_no_failure);
        }
        let (now, attempt) = (self.state.now, self.attempt_of(task, ending));
        let run = self.change_run(id, |run| {
            run.info.add_attempt(attempt);
            let is_over = run.stop.is_some() || ending.state == TaskState::Finished;
            if let Some(at) = run.take_requeue(task, ending, now) {
                // If it was stopped, then by the time limit, which begins again.
                run.stop = None;
                run.info.evicted += 1;
                run.restart_clock();
                run.retry_at = Some(at);
                return;
            }
            if is_no_failure {
                run.record_drop();
            }
            let failures = run.info.attempts_count.saturating_sub(run.info.dropped + run.info.evicted);
            run.retry_at = if is_over { None } else { run.restart_at(failures, failures.max(1), now) };
        });
        match run {
            Some(run) if run.retry_at.is_some() => self.emit(Event::RunChanged { run }),
            Some(run) => self.end_run(&run),
            None => {}
        }
    }

    /// Ends a run that has no task.
    pub(in crate::apply) fn end_run(&mut self, run: &Run) {
        let (job, has_history) = (&run.info.id.job, !self.state.follows(OldRule::RunsWithoutHistory));
        let resumable = if has_history { self.state.runs_with_checkpoints(job) } else { Default::default() };
        self.state.runs.remove(&run.info.id);
        self.state.index_job_use(job);

        let outcome = run.outcome();
        let ended = Arc::new(EndedRun {
            info: run.info.clone(),
            ended_at: self.state.now,
            outcome,
            job: resumable.contains(&run.info.id).then(|| run.submitted_job()),
        });
        if has_history {
            self.state.record_run(&RunRecord::of(&ended, &run.job));
        }
        self.emit(Event::RunEnded { run: ended.clone() });

        if run.stop == Some(StopReason::JobRemoved) {
            // A new job with the same id may have waited for this end.
            self.start_dependents(&run.info.id);
            return;
        }
        if let (Some(planned_for), Some(earlier)) = (run.info.planned_for, &run.info.waited_for) {
            self.skip_starts(job, MissedStarts::at(planned_for), Some(earlier.clone()));
        }

        let mut needed = resumable;
        if has_history && !mutants::is_enabled(mutants::Mutant::DisplaceLastRun) {
            needed.extend(self.state.last_run_of_each_person(job));
        }
        let last_success = self.state.last_success(job);
        if let Some(entry) = self.state.jobs.get_mut(job).map(Arc::make_mut) {
            let runs = match outcome {
                RunOutcome::Succeeded => &mut entry.successes,
                RunOutcome::Failed | RunOutcome::Stopped(_) => &mut entry.failures,
            };
            runs.add_and_keep(ended, &needed);
        }
        self.state.index_job_use(job);
        self.state.update_dependents(job, last_success);
        self.start_dependents(&run.info.id);
    }

    /// Starts the jobs that have waited for the end of a run: those that depend on its job, and that job itself.
    fn start_dependents(&mut self, ended: &RunId) {
        let dependents = self.state.dependents.get(&ended.job).cloned().unwrap_or_default();
        for job in dependents.iter().chain([&ended.job]) {
            if self.may_follow(job) {
                let trigger =
                    (!self.state.follows(OldRule::UncountedStarts)).then(|| self.trigger_of(job, ended));
                let origin = RunOrigin { triggered_by: trigger.flatten(), ..RunOrigin::default() };
                self.create_run(&RunRequest::of(job.clone()), origin);
            }
        }
    }

    /// Returns the last of the successes that a job has waited for. Several may have the same time, so `ended`, which has
    /// just ended, goes first.
    fn trigger_of(&self, job: &JobId, ended: &RunId) -> Option<RunId> {
        let parents = self.state.job(job)?.job.dependencies.iter();
        let successes = parents.filter_map(|parent| self.state.job(&parent.id)?.successes.latest.front());
        successes.max_by_key(|run| (run.info.id == *ended, run.ended_at)).map(|run| run.info.id.clone())
    }

    /// Whether all jobs that this one depends on, if there are any, have succeeded since it was last started. A job
    /// has only one run at a time through its dependencies.
    fn may_follow(&self, job: &JobId) -> bool {
        let progress = self.state.dependency_progress.get(job);
        progress.is_some_and(|progress| progress.succeeded == progress.total)
            && self.state.runs_of(job).next().is_none()
    }
}
