//! The commands that change jobs and runs, and why they are refused.

#![allow(missing_docs, reason = "the fields of commands say what they are")]

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::{AgentId, JobId, RunId, TaskId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::job::{Job, Schedule};

use crate::model::{AwaitedRuns, CheckpointChoice, StopReason};

/// One change of jobs and runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JobCommand {
    /// Creates a job.
    Create { job: Arc<Job> },
    /// Replaces the definition of a job. With `keeps_schedules` it keeps the schedules that it has.
    Update { job: Arc<Job>, keeps_schedules: bool },
    /// Removes a job. With `stops_runs` its active runs are stopped, else there must be none.
    Remove { job: JobId, stops_runs: bool },
    /// Adds a schedule to a job.
    AddSchedule { job: JobId, schedule: Schedule },
    /// Replaces the schedule with this id.
    SetSchedule { job: JobId, schedule: Schedule },
    /// Removes a schedule.
    RemoveSchedule { job: JobId, schedule: String },
    /// Starts a run: on request, or because the schedule has planned one for a time up to `planned_for`.
    Start { job: JobId, planned_for: Option<Timestamp> },
    /// Stops a run: its task is ended.
    Stop { run: RunId, reason: StopReason },
    /// Begins attempts of runs on the agents that the control loop chose. Each placement is checked again, and
    /// dropped if it no longer fits or the run no longer waits.
    Place(Vec<RunPlacement>),
    /// Takes places for instances of a run with roles: for all of them or for none.
    PlaceGang(GangPlacement),
    /// Starts the instances whose start was delayed until now.
    ContinueGang { run: RunId },
    /// Gives up the places of a run with roles that lacks one, so that it does not keep others from theirs.
    EvictGang { run: RunId },
    /// Starts a run on a request that says more than the job.
    StartWith(RunRequest),
    /// Records scheduled starts whose deadline has passed. The leader counts them, since masters may differ in their rules for
    /// time zones.
    Miss { job: JobId, starts: MissedStarts },
    /// Ends tasks of an array that have run for longer than `maxRunSeconds`.
    TimeOut { tasks: Vec<TaskId> },
    /// Cancels a run, or some of its indexes, without notice. With `requeues` their tasks return to the queue.
    Interrupt { run: RunId, indexes: Option<spec::job::ArrayIndexes>, requeues: bool },
    /// Drops the decided conditions of a run that waits for others, or stops it if it can never start.
    ReviewAwaited { run: RunId },
    /// Starts an elastic run that has not started with the places that it holds and these. Those of the role with the range get
    /// their ranks anew.
    SizeGang(GangPlacement),
    /// Restarts an elastic run that works with these further places.
    GrowGang(GangPlacement),
    /// Gives the index of a slow task of an array a second task.
    PlaceBackupTask { slow: TaskId, placement: RunPlacement },
}

/// A request for a run.
#[derive(Clone, Debug, PartialEq)]
pub struct RunRequest {
    /// The job.
    pub job: JobId,
    /// Whether the client reads the output ([`RunId::is_attached`]).
    pub is_attached: bool,
    /// Variables for this run only.
    pub env: BTreeMap<String, String>,
    /// Whether an array leaves out the indexes that have succeeded in its last run.
    pub only_failed: bool,
    /// Whether it continues from the checkpoints of an earlier run.
    pub resumes: Option<CheckpointChoice>,
    /// That run, if not the latest one with a checkpoint.
    pub resumed_run: Option<RunId>,
    /// The runs that it waits for.
    pub awaits: AwaitedRuns,
    /// What to run, in place of the job as it is saved or the definition of a resumed run. A client sends what it has just saved,
    /// since a colleague may save the same job in between.
    pub definition: Option<Arc<Job>>,
    /// Whether the runs of others are apart from this one: it doesn't wait for their names, and that of a revoked token is not
    /// chosen as the run to resume or to repeat.
    pub belongs_to_client: bool,
}

base::tagged_fields!(RunRequest {
    1 job;
    2 is_attached = false;
    3 env = BTreeMap::new();
    4 only_failed = false;
    5 resumes = None;
    6 awaits = AwaitedRuns::default();
    7 resumed_run = None;
    8 definition = None;
    9 belongs_to_client = false;
});
base::serde_as_tagged_fields!(RunRequest);

// A valid definition has no number that differs from itself.
impl Eq for RunRequest {}

impl RunRequest {
    /// Returns the request for a run of a job as it is saved.
    pub fn of(job: JobId) -> Self {
        Self {
            job,
            is_attached: false,
            env: BTreeMap::new(),
            only_failed: false,
            resumes: None,
            resumed_run: None,
            awaits: AwaitedRuns::default(),
            definition: None,
            belongs_to_client: false,
        }
    }
}

impl From<RunRequest> for JobCommand {
    /// Returns the shorter command, if it can say the same.
    fn from(request: RunRequest) -> Self {
        match request == RunRequest::of(request.job.clone()) {
            true => Self::Start { job: request.job, planned_for: None },
            false => Self::StartWith(request),
        }
    }
}

/// Consecutive scheduled starts that did not happen, by their planned times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedStarts {
    pub first: Timestamp,
    pub last: Timestamp,
    pub count: u32,
}

impl MissedStarts {
    /// Returns the single start that was planned for this time.
    pub fn at(planned_for: Timestamp) -> Self {
        Self { first: planned_for, last: planned_for, count: 1 }
    }
}

/// An attempt that the control loop wants to begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunPlacement {
    /// The run.
    pub run: RunId,
    /// The agent that is to run the task.
    pub agent: AgentId,
    /// Host ports of the task. Definitions have none today.
    pub host_ports: Vec<u16>,
    /// Devices of the task, by their positions among those of the agent.
    pub devices: Vec<u16>,
}

base::tagged_fields!(RunPlacement {
    1 run;
    2 agent;
    3 host_ports = Vec::new();
    4 devices = Vec::new();
});
base::serde_as_tagged_fields!(RunPlacement);

/// The places that instances of a run with roles are to get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GangPlacement {
    /// The run.
    pub run: RunId,
    /// One place for each instance that has none. If other instances run on meanwhile, there may be places for only some of
    /// these.
    pub places: Vec<InstancePlace>,
}

/// The place of one instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstancePlace {
    /// The rank of the instance.
    pub rank: u32,
    /// The agent that is to run the task.
    pub agent: AgentId,
    /// Host ports of the task, one for each declared port that gets one, in order.
    pub host_ports: Vec<u16>,
    /// Devices of the task, by their positions among those of the agent.
    pub devices: Vec<u16>,
}

base::tagged_fields!(InstancePlace {
    1 rank = 0;
    2 agent;
    3 host_ports = Vec::new();
    4 devices = Vec::new();
});
base::serde_as_tagged_fields!(InstancePlace);

/// Why a change of jobs was refused, in Metronome's words where it has them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum JobRefusal {
    #[error("Job with this id already exists")]
    JobExists,
    #[error("Job not found")]
    NoJob(JobId),
    #[error("A schedule with id {0} already exists")]
    ScheduleExists(String),
    #[error("Only one schedule supported at the moment")]
    SecondSchedule,
    #[error("Schedule not found")]
    NoSchedule(String),
    #[error("Job Run not found")]
    NoRun(RunId),
    #[error("There are active job runs. Override with stopCurrentJobRuns=true")]
    ActiveRuns,
    #[error("There are jobs with a dependency on {job}. children=[{}]", list(children))]
    Dependents { job: JobId, children: Vec<JobId> },
    #[error("There are jobs of other groups with a dependency on {job}. An administrator can remove them")]
    DependentsElsewhere { job: JobId },
    #[error("Dependencies contain unknown jobs. unknown=[{}]", list(.0))]
    UnknownDependencies(Vec<JobId>),
    #[error("Dependencies have a cycle.")]
    Cycle,
    #[error(
        "The job would have more than {0} dependencies, with those of the jobs that it depends on: remove some of them"
    )]
    TooManyDependencies(usize),
    #[error("A run of the job is still active: repeat its failed indexes when it has ended")]
    ArrayActive,
    #[error(
        "There is nothing to repeat: the last run of the job is not an array with failed or unfinished indexes"
    )]
    NoFailedIndexes,
    #[error("The job has other indexes than its last run: start a whole run, or change them back")]
    OtherIndexes,
    #[error(
        "The job was changed by {by} after your last run, so the failed indexes would run with that definition. Repeat your own \
         command or file with --failed"
    )]
    Replaced { by: Arc<str> },
    #[error("A run with roles or batches can only be stopped as a whole")]
    Indivisible,
    #[error("There is nothing to resume: {0}")]
    NotResumable(String),
    #[error(
        "The run {run} and its checkpoint belong to {owner}. Only they or an operator may {action}. To get a copy: `clusterctl \
         collect {run} --checkpoint`"
    )]
    ColleaguesRun { run: RunId, owner: Arc<str>, action: &'static str },
    #[error("The run has no index {0}")]
    NoIndex(u32),
    #[error("The job has {0} active runs already")]
    TooManyRuns(usize),
    #[error("The run does not fit: {0}, or start the run again when others have ended")]
    OverLimit(String),
    #[error(
        "Job {job} has the name of an instance of job {gang}, which is that of its role and a number: rename the job or \
         the role"
    )]
    NameTaken { job: JobId, gang: JobId },
}

fn list(jobs: &[JobId]) -> String {
    jobs.iter().map(JobId::as_str).collect::<Vec<_>>().join(", ")
}
