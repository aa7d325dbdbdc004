//! Creates, changes and removes jobs and their schedules.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use base::ids::JobId;
use base::time::Timestamp;
use mutants::Mutant;
use spec::job::cron::Cron;
use spec::job::{Job, JobDependency, Schedule};

use crate::apply::ApplyContext;
use crate::limits::DEPENDENCIES_FOLLOWED_MAX;
use crate::model::{
    DependencyProgress, EndedRuns, Event, GroupRefusal, JobCommand, JobEntry, JobRefusal, Outcome,
    RefusalReason, RunRequest, SkippedStarts, State, StopReason, Submitter,
};
use crate::past::OldRule;

/// Returns what determines when a job is due, if it has a schedule that is enabled.
fn times(job: &Job) -> Option<(&Cron, &str)> {
    let schedule = job.active_schedule()?;
    Some((&schedule.cron, &schedule.timezone))
}

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_job_command(
        &mut self,
        command: JobCommand,
    ) -> Result<Outcome, RefusalReason> {
        match command {
            JobCommand::Create { job } => {
                self.check_job(&job)?;
                let trees = self.find_trees(&job.id.path(), job.trees())?;
                self.create_job(job)?;
                trees.iter().for_each(|key| self.use_tree(key));
            }
            JobCommand::Update { job, keeps_schedules } => {
                self.check_job(&job)?;
                let trees = self.find_trees(&job.id.path(), job.trees())?;
                self.update_job(job, keeps_schedules)?;
                trees.iter().for_each(|key| self.use_tree(key));
            }
            JobCommand::Remove { job, stops_runs } => self.remove_job(&job, stops_runs)?,
            JobCommand::AddSchedule { job, schedule } => self.add_schedule(&job, schedule)?,
            JobCommand::SetSchedule { job, schedule } => {
                self.change_schedule(&job, &schedule.id.clone(), Some(schedule))?;
            }
            JobCommand::RemoveSchedule { job, schedule } => self.change_schedule(&job, &schedule, None)?,
            JobCommand::Start { job, planned_for: None } => {
                return Ok(Outcome::RunStarted { id: self.start_run(&RunRequest::of(job))? });
            }
            JobCommand::StartWith(request) => {
                if let Some(job) = &request.definition {
                    self.check_job(job)?;
                    self.find_trees(&job.id.path(), job.trees())?;
                }
                return Ok(Outcome::RunStarted { id: self.start_run(&request)? });
            }
            JobCommand::Start { job, planned_for: Some(planned_for) } => {
                return Ok(self.start_planned_run(&job, planned_for));
            }
            JobCommand::Stop { run, reason } => self.stop_run(&run, reason)?,
            JobCommand::Interrupt { run, indexes, requeues } => {
                self.interrupt_run(&run, indexes.as_ref(), requeues)?
            }
            JobCommand::Place(placements) => self.place_runs(&placements),
            JobCommand::PlaceGang(placement) => self.place_gang(&placement),
            JobCommand::SizeGang(placement) => self.size_gang(&placement),
            JobCommand::GrowGang(placement) => self.grow_gang(&placement),
            JobCommand::PlaceBackupTask { slow, placement } => self.place_backup_task(&slow, &placement),
            JobCommand::ContinueGang { run } => self.continue_gang(&run),
            JobCommand::ReviewAwaited { run } => self.review_awaited(&run)?,
            JobCommand::EvictGang { run } => self.evict_gang(&run),
            JobCommand::TimeOut { tasks } => self.time_out_indexes(&tasks),
            JobCommand::Miss { job, starts } => self.miss_starts(&job, starts),
        }
        Ok(Outcome::Done)
    }

    /// Applies a command to a job, which must have this definition.
    pub(in crate::apply) fn change_expected_job(
        &mut self,
        expected: &Job,
        change: JobCommand,
    ) -> Result<Outcome, RefusalReason> {
        if self.state.job(&expected.id).is_none_or(|entry| *entry.job != *expected) {
            return Err(GroupRefusal::Modified(expected.id.to_string()).into());
        }
        self.apply_job_command(change)
    }

    fn create_job(&mut self, job: Arc<Job>) -> Result<(), JobRefusal> {
        if self.state.jobs.contains_key(&job.id) {
            return Err(JobRefusal::JobExists);
        }
        self.check_name(&job)?;
        // No other job depends on one that does not exist, so there is no cycle.
        self.check_dependencies_exist(&job)?;
        self.put_job(JobEntry {
            job,
            planned_until: self.state.now,
            last_start: self.state.now,
            successes: EndedRuns::default(),
            failures: EndedRuns::default(),
            skipped: SkippedStarts::default(),
            saved_by: self.state.submitter_for(self.requester.as_ref()),
            changed_at: Timestamp::default(),
        });
        Ok(())
    }

    fn update_job(&mut self, mut job: Arc<Job>, keeps_schedules: bool) -> Result<(), JobRefusal> {
        let entry = self.job(&job.id)?.clone();
        if keeps_schedules && job.schedules != entry.job.schedules {
            Arc::make_mut(&mut job).schedules.clone_from(&entry.job.schedules);
        }
        self.check_name(&job)?;
        self.check_dependencies_exist(&job)?;
        self.check_no_new_cycle(&job, &entry.job)?;
        let saved_by = self.state.submitter_for(self.requester.as_ref());
        if job.priority != entry.job.priority {
            self.pass_on_priority(&entry, &saved_by);
        }

        let is_recorded =
            !self.state.follows(OldRule::RunsWithoutHistory) && !mutants::is_enabled(Mutant::MissJobChange);
        let changed_at = if is_recorded && job != entry.job { self.state.now } else { entry.changed_at };
        self.replace_job(&JobEntry { saved_by, changed_at, ..JobEntry::clone(&entry) }, job);
        Ok(())
    }

    /// Lets the active runs of a job follow a change of its priority, except those of the client's colleagues.
    fn pass_on_priority(&mut self, before: &JobEntry, client: &Submitter) {
        for run in Vec::from_iter(self.state.runs_of(&before.job.id).cloned()) {
            let follows = self.state.may_change_run(&run.info.submitter, client);
            let own = (!follows).then(|| self.state.priority_of_run(&run));
            if own != run.info.own_priority
                && let Some(run) = self.change_run(&run.info.id, |run| run.info.own_priority = own)
            {
                self.emit(Event::RunChanged { run });
            }
        }
    }

    /// Refuses to remove a job if that would delete the checkpoint of the client's colleague.
    fn check_checkpoints_are_own(&self, job: &JobId) -> Result<(), JobRefusal> {
        let client = self.state.submitter_for(self.requester.as_ref());
        let with_checkpoints = self.state.runs_with_checkpoints(job);
        let mut runs = with_checkpoints.iter().filter_map(|run| self.state.run_info(run));
        match runs.find(|run| !self.state.may_change_run(&run.submitter, &client)) {
            Some(run) => Err(JobRefusal::ColleaguesRun {
                run: run.id.clone(),
                owner: run.submitter.name.clone(),
                action: "remove its job",
            }),
            None => Ok(()),
        }
    }

    fn add_schedule(&mut self, id: &JobId, schedule: Schedule) -> Result<(), JobRefusal> {
        let entry = self.job(id)?.clone();
        if entry.job.schedules.iter().any(|other| other.id == schedule.id) {
            return Err(JobRefusal::ScheduleExists(schedule.id));
        }
        if !entry.job.schedules.is_empty() {
            return Err(JobRefusal::SecondSchedule);
        }
        let job = Job { schedules: vec![schedule], ..Job::clone(&entry.job) };
        self.replace_job(&entry, Arc::new(job));
        Ok(())
    }

    /// Replaces or removes the schedule with this id.
    fn change_schedule(
        &mut self,
        id: &JobId,
        schedule: &str,
        change: Option<Schedule>,
    ) -> Result<(), JobRefusal> {
        let entry = self.job(id)?.clone();
        let others = entry.job.schedules.iter().filter(|other| other.id != schedule).cloned();
        let schedules: Vec<Schedule> = others.chain(change.clone()).collect();
        if schedules.len() - usize::from(change.is_some()) == entry.job.schedules.len() {
            return Err(JobRefusal::NoSchedule(schedule.to_owned()));
        }
        self.replace_job(&entry, Arc::new(Job { schedules, ..Job::clone(&entry.job) }));
        Ok(())
    }

    fn remove_job(&mut self, id: &JobId, stops_runs: bool) -> Result<(), JobRefusal> {
        self.job(id)?;
        if let Some(children) = self.state.dependents.get(id) {
            let group = self.token_group();
            let is_visible = |child: &&JobId| group.contains(&child.path());
            let children: Vec<JobId> = children.iter().filter(is_visible).cloned().collect();
            let job = id.clone();
            return Err(match children.is_empty() {
                true => JobRefusal::DependentsElsewhere { job },
                false => JobRefusal::Dependents { job, children },
            });
        }
        let runs: Vec<_> = self.state.runs_of(id).map(|run| run.info.id.clone()).collect();
        if !runs.is_empty() && !stops_runs {
            return Err(JobRefusal::ActiveRuns);
        }
        self.check_checkpoints_are_own(id)?;
        // The job is removed before its runs end, since the end of a run starts a job again that depends on others.
        if let Some(entry) = self.state.jobs.remove(id) {
            self.state.forget_dependencies(&entry.job);
            self.state.dependency_progress.remove(id);
            self.state.index_job_use(id);
        }
        for run in runs.iter().filter(|_| !mutants::is_enabled(Mutant::KeepRuns)) {
            self.stop_run(run, StopReason::JobRemoved)?;
        }
        self.release_volumes_of_job(id);
        self.emit(Event::JobChanged { id: id.clone() });
        Ok(())
    }

    fn job(&self, id: &JobId) -> Result<&Arc<JobEntry>, JobRefusal> {
        self.state.job(id).ok_or_else(|| JobRefusal::NoJob(id.clone()))
    }

    /// Stores another definition of a job. A schedule with other times is followed from now on; with the same times, a run
    /// that is due and has not begun still begins.
    fn replace_job(&mut self, entry: &JobEntry, job: Arc<Job>) {
        let has_same_times = entry.job.schedules == job.schedules || times(&entry.job) == times(&job);
        let planned_until = if has_same_times { entry.planned_until } else { self.state.now };
        self.put_job(JobEntry { job, planned_until, ..entry.clone() });
    }

    fn put_job(&mut self, entry: JobEntry) {
        let id = entry.job.id.clone();
        self.state.insert_job(Arc::new(entry));
        self.emit(Event::JobChanged { id });
    }

    /// Checks that no job has the DNS name of an instance of another one: `worker-2.train.metronome.mesos` is instance 2 of
    /// a role of `train`, or the job `train.worker-2`.
    fn check_name(&self, job: &Job) -> Result<(), JobRefusal> {
        let taken =
            |job: &JobId, gang: &JobId| JobRefusal::NameTaken { job: job.clone(), gang: gang.clone() };
        if let Some((gang, name)) = job.id.as_str().rsplit_once('.')
            && let Some(gang) = self.state.jobs.get(gang).filter(|gang| gang.job.has_instance(name))
        {
            return Err(taken(&job.id, &gang.job.id));
        }
        let prefix = &*format!("{}.", job.id);
        let mut below = self.state.jobs.range::<_, str>((Bound::Included(prefix), Bound::Unbounded));
        if below.next().is_none_or(|(first, _)| !first.as_str().starts_with(prefix)) {
            return Ok(());
        }
        // The number of instances is limited, and that of the jobs below this one is not.
        let names = job.roles.iter().flat_map(|role| {
            (0..role.most_instances()).map(move |index| format!("{prefix}{}-{index}", role.name))
        });
        let others = names.filter_map(|name| self.state.jobs.get(name.as_str()));
        let first = others.map(|other| &other.job.id).min();
        first.map_or(Ok(()), |other| Err(taken(other, &job.id)))
    }

    /// Checks that the jobs exist on which this one depends. A job that depends on itself does not exist while it is
    /// created.
    fn check_dependencies_exist(&self, job: &Job) -> Result<(), JobRefusal> {
        let is_unknown = |dependency: &&JobDependency| !self.state.jobs.contains_key(&dependency.id);
        let unknown: Vec<_> = job.dependencies.iter().filter(is_unknown).map(|one| one.id.clone()).collect();
        if unknown.is_empty() { Ok(()) } else { Err(JobRefusal::UnknownDependencies(unknown)) }
    }

    /// Checks that no job on which this one depends since the change depends on it. There was no cycle before, so only
    /// new dependencies are followed, and not more than [`DEPENDENCIES_FOLLOWED_MAX`].
    fn check_no_new_cycle(&self, job: &Job, before: &Job) -> Result<(), JobRefusal> {
        let mut left = DEPENDENCIES_FOLLOWED_MAX;
        let mut seen: BTreeSet<&JobId> =
            before.dependencies.iter().map(|dependency| &dependency.id).collect();
        let new = job.dependencies.iter().map(|dependency| &dependency.id);
        let mut next: Vec<&JobId> = new.filter(|id| !seen.contains(id)).collect();
        seen.clear();
        while let Some(id) = next.pop() {
            if *id == job.id {
                return Err(JobRefusal::Cycle);
            }
            let Some(entry) = self.state.jobs.get(id) else { continue };
            let dependencies = &entry.job.dependencies;
            left = left
                .checked_sub(dependencies.len())
                .ok_or(JobRefusal::TooManyDependencies(DEPENDENCIES_FOLLOWED_MAX))?;
            next.extend(dependencies.iter().map(|dependency| &dependency.id).filter(|id| seen.insert(*id)));
        }
        Ok(())
    }
}

impl State {
    /// Stores a new job, or another form of one.
    pub(crate) fn insert_job(&mut self, entry: Arc<JobEntry>) {
        let id = entry.job.id.clone();
        let before = self.jobs.get(&id).cloned();
        before.iter().for_each(|before| self.forget_dependencies(&before.job));
        for dependency in &entry.job.dependencies {
            self.dependents.entry(dependency.id.clone()).or_default().insert(id.clone());
        }
        let progress = self.count_dependency_progress(&entry);
        if progress == DependencyProgress::default() {
            self.dependency_progress.remove(&id);
        } else {
            self.dependency_progress.insert(id.clone(), progress);
        }
        self.jobs.insert(id.clone(), entry);
        self.index_job_use(&id);
        self.update_dependents(&id, before.and_then(|before| before.last_success()));
    }

    /// Returns the time of the latest end of a run of a job, if that run has succeeded.
    pub fn last_success(&self, job: &JobId) -> Option<Timestamp> {
        self.jobs.get(job)?.last_success()
    }

    /// Counts the jobs that a job depends on, and those of them that have succeeded since it was last started.
    pub(crate) fn count_dependency_progress(&self, entry: &JobEntry) -> DependencyProgress {
        let parents = entry.job.dependencies.iter().map(|dependency| &dependency.id);
        let parents: BTreeSet<&JobId> = parents.collect();
        let has_succeeded = |parent: &&&JobId| self.last_success(parent) > Some(entry.last_start);
        DependencyProgress { total: parents.len(), succeeded: parents.iter().filter(has_succeeded).count() }
    }

    /// Updates the progress of all jobs that depend on `job`, whose [`Self::last_success`] was `before` until now.
    pub(in crate::apply) fn update_dependents(&mut self, job: &JobId, before: Option<Timestamp>) {
        let now = self.last_success(job);
        if now == before {
            return;
        }
        for id in self.dependents.get(job).into_iter().flatten() {
            let (Some(entry), Some(progress)) = (self.jobs.get(id), self.dependency_progress.get_mut(id))
            else {
                continue;
            };
            let counts = |success: Option<Timestamp>| usize::from(success > Some(entry.last_start));
            progress.succeeded = (progress.succeeded + counts(now)).saturating_sub(counts(before));
        }
    }

    /// Removes a job from the dependents of others.
    fn forget_dependencies(&mut self, job: &Job) {
        for JobDependency { id } in &job.dependencies {
            let Some(dependents) = self.dependents.get_mut(id) else { continue };
            dependents.remove(&job.id);
            if dependents.is_empty() {
                self.dependents.remove(id);
            }
        }
    }
}
