//! The instances of a run whose job has roles. They get their places together, and start role by role: a task that has
//! its place and not started yet waits, and its agent does not know it. What the tasks do is in the task table;
//! [`GangCounts`] are derived from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::RunId;
use base::time::Timestamp;
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};
use spec::job::{Job, Notice, RestartPolicy, RestartSpec, RoleSpec};

use crate::model::stored_map::stored_map;
use crate::model::{Condition, EndedRun, Run, State, Task};

/// The instances of a run with roles, and how far they have come.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Gang {
    /// The instances, by rank. Of an elastic run, all that it can have.
    pub instances: Vector<GangInstance>,
    /// Number of instances of each role that have ended with 0.
    pub succeeded: Vec<u32>,
    /// Number of roles that have started, in their order.
    pub started_roles: u32,
    /// Restarts of all instances together.
    pub restarts: Restarts,
    /// Whether the run has failed. The tasks that are left are ended.
    pub has_failed: bool,
    /// Instances that may not start before a certain time, because they have failed, by rank.
    pub delayed: OrdMap<u32, Timestamp>,
    /// The minimum of the role that has a range of instances; 0 if there is none.
    pub instances_min: u32,
    /// Whether the latest failure of an elastic run is not counted yet, since a lost machine may turn out to be its cause.
    pub has_open_failure: bool,
}

base::tagged_fields!(Gang {
    1 instances;
    2 succeeded;
    3 started_roles = 0;
    4 restarts = Restarts::default();
    5 has_failed = false;
    6 delayed via stored_map = OrdMap::new();
    7 instances_min = 0;
    8 has_open_failure = false;
});

/// One instance of a run with roles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GangInstance {
    /// Number of tasks that the instance has had. It is the incarnation of the latest one.
    pub tasks: u32,
    /// Restarts of this instance alone.
    pub restarts: Restarts,
    /// Whether the instance has ended with 0.
    pub has_succeeded: bool,
}

base::tagged_fields!(GangInstance {
    1 tasks = 0;
    2 restarts = Restarts::default();
    3 has_succeeded = false;
});
base::serde_as_tagged_fields!(Gang, GangInstance);

/// How often instances were started again. It is a fixed structure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restarts {
    /// All restarts, planned ones included.
    pub count: u32,
    /// Restarts after a failure, which are limited.
    pub failures: u32,
    /// The latest failures in a row that came soon after the start. The next start is delayed by their number.
    pub early_failures: u32,
}

/// A task that has run for this time was well started: the next start after its failure is not delayed.
const RUN_MILLIS_MIN: u64 = 10_000;

impl Restarts {
    /// Counts a failure after this time.
    fn add_failure(&mut self, run_millis: u64) {
        self.count += 1;
        self.failures += 1;
        self.early_failures = if run_millis < RUN_MILLIS_MIN { self.early_failures + 1 } else { 0 };
    }
}

impl Gang {
    /// Creates the instances of a run, of which none has a place. `None` if the job has no roles.
    pub fn of(job: &Job) -> Option<Self> {
        let instances = std::iter::repeat_n(GangInstance::default(), job.most_instances() as usize).collect();
        let instances_min = job.elastic_role().map_or(0, |role| role.instances);
        let succeeded = vec![0; job.roles.len()];
        (!job.roles.is_empty()).then(|| Self { instances, succeeded, instances_min, ..Self::default() })
    }

    /// Returns the instance with this rank.
    pub fn instance(&self, rank: u32) -> GangInstance {
        self.instances.get(rank as usize).copied().unwrap_or_default()
    }

    /// Returns the attempt that an instance is in, or that it begins next: from 1.
    pub fn attempt(&self, rank: u32) -> u32 {
        1 + self.restarts.count + self.instance(rank).restarts.count
    }

    /// Whether all instances have ended with 0 that must.
    pub fn is_complete(&self, job: &Job) -> bool {
        let mut roles = job.roles.iter().zip(&self.succeeded);
        roles.all(|(role, succeeded)| *succeeded >= role.instances || !job.must_complete(role))
    }

    fn change_instance(&mut self, rank: u32, change: impl FnOnce(&mut GangInstance)) {
        if let Some(instance) = self.instances.get_mut(rank as usize) {
            change(instance);
        }
    }
}

/// Changes of a gang. The caller ends and starts the tasks.
impl Run {
    /// Whether the run ends: it was stopped, has failed or has succeeded, and the tasks that are left are ended. Always
    /// false for runs without roles that were not stopped.
    pub fn is_ending(&self) -> bool {
        let is_over = |gang: &Gang| gang.has_failed || gang.is_complete(&self.job);
        self.stop.is_some() || self.gang.as_ref().is_some_and(is_over)
    }

    /// Whether a failure restarts only the instance that has failed, whichever role it has.
    pub(crate) fn restarts_alone(&self) -> bool {
        self.job.restarts().all(|restart| restart.is_alone())
    }

    /// Whether all instances may start from the beginning: the job restarts them, or none of them can have run.
    pub fn may_start_over(&self) -> bool {
        let restarts = |restart: RestartSpec| restart.policy == RestartPolicy::OnFailure;
        self.job.restarts().all(restarts)
            || self.job.is_elastic()
            || self.job.run.restart.requeue_interrupted == Some(true)
            || self.job.restarts().any(|restart| restarts(restart) && !restart.is_alone())
            || self.info.attempts_count <= self.info.dropped
    }

    /// Whether the run cannot go on while one of its instances has no place. If a role has `scope: INSTANCE` it can, once
    /// all roles have started: any other loss starts them anew. Always false for runs that end.
    pub fn needs_all_places(&self) -> bool {
        let is_starting = |gang: &Gang| (gang.started_roles as usize) < self.job.roles.len();
        let needs_all =
            |gang: &Gang| is_starting(gang) || !self.job.restarts().any(|restart| restart.is_alone());
        !self.is_ending() && self.gang.as_ref().is_some_and(needs_all)
    }

    /// Records that instances have got another task.
    pub(crate) fn count_tasks(&mut self, ranks: impl Iterator<Item = u32>) {
        let Some(gang) = &mut self.gang else { return };
        ranks.for_each(|rank| gang.change_instance(rank, |instance| instance.tasks += 1));
    }

    /// Records that an instance has ended with 0.
    pub(crate) fn record_success(&mut self, rank: u32) {
        let Some((gang, (role, _))) = self.gang.as_mut().zip(self.job.role_of(rank)) else { return };
        gang.change_instance(rank, |instance| instance.has_succeeded = true);
        gang.succeeded[role] += 1;
    }

    /// Records that an instance has failed, `run_millis` after it began to run. Returns the time at which it starts
    /// again, with all others or alone; `None` if the run has failed.
    pub(crate) fn record_instance_failure(
        &mut self,
        rank: u32,
        run_millis: u64,
        now: Timestamp,
    ) -> Option<Timestamp> {
        let restart = self.job.restart_of(rank);
        let is_alone = restart.is_alone();
        let gang = self.gang.as_mut()?;
        let restarts = if is_alone {
            gang.change_instance(rank, |instance| instance.restarts.add_failure(run_millis));
            gang.instance(rank).restarts
        } else {
            gang.restarts.add_failure(run_millis);
            gang.restarts
        };
        let restart_at = self.restart_time(restart, restarts.failures, restarts.early_failures, now);
        if let Some(gang) = &mut self.gang {
            gang.has_failed = restart_at.is_none();
            if let Some(at) = restart_at.filter(|at| is_alone && *at > now) {
                gang.delayed.insert(rank, at);
            }
        }
        if !is_alone {
            self.retry_at = restart_at;
        }
        restart_at
    }

    /// Records that an instance is started again without a failure: its agent is drained, or had no leader for long. Returns
    /// whether all other instances are started again, too.
    pub(crate) fn record_planned_restart(&mut self, rank: u32) -> bool {
        let is_alone = self.job.restart_of(rank).is_alone();
        if let Some(gang) = &mut self.gang {
            match is_alone {
                true => gang.change_instance(rank, |instance| instance.restarts.count += 1),
                false => gang.restarts.count += 1,
            }
        }
        !is_alone
    }

    /// Records that the run gives up its places. If some of its instances have run, that is a restart.
    pub(crate) fn record_eviction(&mut self) {
        if let Some(gang) = &mut self.gang {
            gang.restarts.count += u32::from(gang.started_roles > 0);
        }
    }

    /// Removes the delays that are over, and returns the ranks of their instances.
    pub(crate) fn take_due(&mut self, now: Timestamp) -> Vec<u32> {
        let Some(gang) = &mut self.gang else { return Vec::new() };
        let due = gang.delayed.iter().filter(|(_, at)| **at <= now).map(|(rank, _)| *rank);
        let due: Vec<u32> = due.collect();
        for rank in &due {
            gang.delayed.remove(rank);
        }
        due
    }

    /// Begins with the first role again. Instances that have ended with 0 start again only with all others.
    pub(crate) fn start_over(&mut self) {
        let keeps_success = self.restarts_alone();
        let Some(gang) = &mut self.gang else { return };
        gang.started_roles = 0;
        gang.delayed = OrdMap::new();
        if !keeps_success && gang.succeeded.iter().any(|count| *count > 0) {
            gang.succeeded.fill(0);
            gang.instances.iter_mut().for_each(|instance| instance.has_succeeded = false);
        }
    }
}

/// The tasks of a run with roles, by role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GangCounts(BTreeMap<Arc<str>, RoleCounts>);

/// The tasks of one role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoleCounts {
    /// All tasks, those that are being ended included.
    pub tasks: u32,
    /// Tasks that have a place and are not started yet.
    pub waiting: u32,
    /// Tasks that run, and pass their health checks if they have any.
    pub running: u32,
}

impl GangCounts {
    /// Returns the counts of a role.
    pub fn of(&self, role: &RoleSpec) -> RoleCounts {
        self.0.get(&role.name).copied().unwrap_or_default()
    }

    /// Counts a task, or stops counting it.
    pub(crate) fn count(&mut self, task: &Task, is_there: bool) {
        let Some(identity) = &task.identity else { return };
        let counts = self.0.entry(identity.role.clone()).or_default();
        let change = |count: &mut u32, applies: bool| match (applies, is_there) {
            (false, _) => {}
            (true, true) => *count += 1,
            (true, false) => *count -= 1,
        };
        change(&mut counts.tasks, true);
        change(&mut counts.waiting, task.waits_to_start);
        change(&mut counts.running, task.condition == Condition::Running && !task.holds_back_next_role());
        if *counts == RoleCounts::default() {
            self.0.remove(&identity.role);
        }
    }

    /// Whether there are no tasks.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl State {
    /// Returns the counts of the tasks of a run with roles.
    pub fn gang_counts(&self, run: &RunId) -> &GangCounts {
        static NONE: GangCounts = GangCounts(BTreeMap::new());
        self.gang_counts.get(run).map_or(&NONE, |counts| counts)
    }

    /// Returns the number of instances that need a place: they have no task and did not end with 0.
    pub fn missing_instances(&self, run: &Run) -> u32 {
        let Some(gang) = &run.gang else { return 0 };
        let counts = self.gang_counts(&run.info.id);
        let missing = |(role, succeeded): (&RoleSpec, &u32)| {
            role.instances.saturating_sub(*succeeded + counts.of(role).tasks)
        };
        run.job.roles.iter().zip(&gang.succeeded).map(missing).sum()
    }

    /// Returns the role that starts at `now`, by its position: the first role when all instances have their places, each other
    /// role when the role before is up and its own instances have their places. An instance that has ended with 0 counts as up.
    pub fn role_to_start(&self, run: &Run, now: Timestamp) -> Option<usize> {
        let gang = run.gang.as_ref().filter(|_| !run.is_ending())?;
        let (next, counts) = (gang.started_roles as usize, self.gang_counts(&run.info.id));
        run.job.roles.get(next)?;
        let is_complete = |position: usize, count: fn(RoleCounts) -> u32| {
            let (role, succeeded) = (&run.job.roles[position], gang.succeeded.get(position));
            count(counts.of(role)) + succeeded.copied().unwrap_or_default() >= role.instances
        };
        let has_places = |position: usize| is_complete(position, |counts| counts.waiting);
        let is_next = match next.checked_sub(1) {
            Some(before) => is_complete(before, |counts| counts.running) && has_places(next),
            None => run.retry_at.is_none_or(|at| at <= now) && (0..run.job.roles.len()).all(has_places),
        };
        is_next.then_some(next)
    }

    /// Returns the result of a run with roles that has succeeded or failed, once only instances are left whose agents were
    /// lost meanwhile. The run stays until these have surely ended, since the next run of the job has to wait for that.
    ///
    /// An array whose indexes have all succeeded has its result too, while the tasks that were overtaken still stop.
    pub fn result_of(&self, run: &Run) -> Option<EndedRun> {
        if run.job.has_backup_tasks() && run.info.array.as_ref().is_some_and(|array| array.is_complete()) {
            let ended_at = run.info.attempts.last().map_or(run.info.created_at, |attempt| attempt.ended_at);
            return Some(EndedRun { info: run.info.clone(), ended_at, outcome: run.outcome(), job: None });
        }
        let is_over = |gang: &Gang| gang.has_failed || gang.is_complete(&run.job);
        // An agent that is back ends its instances first. The result that was shown stays meanwhile.
        let is_back = |task: &Task| {
            self.agents.get(&task.agent).is_some_and(|agent| agent.presence_since > task.staged_at)
        };
        let is_left = |task: &Arc<Task>| !task.is_unreachable() && !is_back(task);
        if !run.gang.as_ref().is_some_and(is_over) || self.tasks_of_run(&run.info.id).any(is_left) {
            return None;
        }
        let outcome = run.outcome();
        let result = EndedRun { info: run.info.clone(), ended_at: run.info.created_at, outcome, job: None };
        let ended_at = result.decisive_attempt().map_or(result.ended_at, |attempt| attempt.ended_at);
        Some(EndedRun { ended_at, ..result })
    }

    /// Returns the run of the same job that has to end before this one gets places, since instances of both would have the
    /// same names: one that has places, or else the oldest one. A run that is beside those of others waits only for its submitter's.
    pub fn run_before<'a>(&'a self, run: &'a Run) -> Option<&'a Arc<Run>> {
        let id = &run.info.id;
        // A job may have a thousand runs that wait, and each of them asks.
        let with_places = self.gang_counts.range(RunId::lowest(id.job.clone())..).map(|(other, _)| other);
        let mut with_places = with_places.take_while(|other| other.job == id.job);
        let is_in_turn = |other: &Run| {
            !(run.info.is_beside || other.info.is_beside) || other.info.submitter.is(&run.info.submitter)
        };
        if let Some(other) =
            with_places.find_map(|other| self.runs.get(other).filter(|it| other != id && is_in_turn(it)))
        {
            return Some(other);
        }
        let oldest = self.runs_of(&id.job).find(|other| other.gang.is_some() && is_in_turn(other));
        oldest.filter(|oldest| oldest.info.id < *id && !self.gang_counts.contains_key(id))
    }

    /// Returns how the planned end of a task is announced to it. The tasks of apps get no notice.
    pub fn notice_of(&self, task: &Task) -> Option<Notice> {
        let run = self.runs.get(task.id.run()?)?;
        run.job.notice(task.identity.as_ref().map_or(0, |identity| identity.rank))
    }
}
