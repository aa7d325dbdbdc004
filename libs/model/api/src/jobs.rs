//! Jobs and their runs (metronome.md sections 3 to 5).

use std::collections::BTreeMap;
use std::fmt;

use base::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Map, Value};
use spec::validation::field::reference;

use crate::{EvictionInfo, Keyword, StandingInfo};

/// A time, written as Metronome does: `2016-07-15T13:02:59.735+0000`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, JsonSchema)]
#[schemars(with = "String")]
pub struct JobTime(pub Timestamp);

impl fmt::Display for JobTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+0000", self.0.to_string().trim_end_matches('Z'))
    }
}

impl Serialize for JobTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

described_objects! {
    /// A job with the parts that `embed` asks for.
    #[schemars(extend("allOf" = [reference("Job")]))]
    pub struct JobInfo {
        #[schemars(skip)]
        pub id: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(skip)]
        pub description: Option<String>,
        #[schemars(skip)]
        pub labels: BTreeMap<String, String>,
        #[schemars(skip)]
        pub dependencies: Vec<Value>,
        /// When the job runs by itself.
        pub schedules: Vec<ScheduleInfo>,
        /// The rest of the definition: `run` and `roles`.
        #[serde(flatten)]
        #[schemars(skip)]
        pub definition: Value,
        /// Runs in progress.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub active_runs: Option<Vec<RunDetails>>,
        /// Runs that have ended.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub history: Option<JobHistory>,
        /// Their numbers.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub history_summary: Option<JobHistory>,
    }

    /// A schedule with the time of its next run.
    #[schemars(extend("allOf" = [reference("Schedule")]))]
    pub struct ScheduleInfo {
        #[serde(flatten)]
        #[schemars(skip)]
        pub schedule: Value,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub next_run_at: Option<JobTime>,
    }

    /// The runs of a job that have ended.
    pub struct JobHistory {
        pub success_count: u64,
        pub failure_count: u64,
        pub last_success_at: Option<JobTime>,
        pub last_failure_at: Option<JobTime>,
        /// Extension: scheduled starts that did not happen.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub skipped_count: Option<u64>,
        /// Extension: planned time of the last one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub last_skipped_at: Option<JobTime>,
        /// Extension: why the latest ones were skipped.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub skip_reason: Option<String>,
        /// The latest ones.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub successful_finished_runs: Option<Vec<FinishedRun>>,
        /// The latest ones.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub failed_finished_runs: Option<Vec<FinishedRun>>,
    }

    /// A run in the history of a job.
    #[schemars(rename = "EndedRun")]
    pub struct FinishedRun {
        pub id: String,
        pub created_at: JobTime,
        pub finished_at: JobTime,
        /// The ids of its tasks.
        pub tasks: Vec<String>,
        /// Extension: `SUCCESS`, `FAILED` or `STOPPED`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub status: Option<Keyword>,
        /// Extension: why the run has failed.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reason: Option<String>,
        /// Extension: the name of the token that has started it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub submitter: Option<String>,
        /// Extension: the Unix user that this token is bound to.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub unix_user: Option<String>,
        /// Extension: what its tasks have used.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub used: Option<UsedInfo>,
        /// Extension: the latest sizes of an elastic run, the oldest first.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub sizes: Vec<RunSize>,
    }

    /// What tasks have used from their start to their end.
    #[derive(Copy, PartialEq)]
    #[schemars(rename = "Used")]
    pub struct UsedInfo {
        /// The most memory that one task had at a time, without cached files.
        pub peak_mem_bytes: u64,
        /// The processor time of all of them.
        pub cpu_seconds: f64,
    }

    /// A run of a job.
    #[schemars(rename = "Run")]
    pub struct RunDetails {
        pub id: String,
        pub job_id: String,
        /// `INITIAL`, `STARTING`, `ACTIVE`, `SUCCESS`, `FAILED` or, as an extension, `STOPPED`.
        pub status: Keyword,
        pub created_at: JobTime,
        pub completed_at: Option<JobTime>,
        pub tasks: Vec<RunTaskInfo>,
        /// Extension: its number, if its job has the label `GANTRY_NUMBERED`. The indexes of an array have the next ones.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub number: Option<u64>,
        /// Extension: the indexes of a numbered array that neither run nor have succeeded.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub index_ranges: Vec<IndexRangeInfo>,
        /// Extension: the latest sizes of an elastic run, the oldest first.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub sizes: Vec<RunSize>,
        /// Extension: the instances that an elastic run has given up, each as the id of its tasks up to `._app.`.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub removed_instances: Vec<String>,
        /// Extension: the run whose checkpoint it has taken over.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub resumed: Option<String>,
        /// Extension: how often its tasks were started.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub attempts: Option<u32>,
        /// Extension: the time of the schedule.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("nullable" = true))]
        pub planned_for: Option<Option<JobTime>>,
        /// Extension: the exit code of the task with which the run has ended.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("nullable" = true))]
        pub exit_code: Option<Option<i32>>,
        /// Extension: why the run has failed.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reason: Option<String>,
        /// Extension: scheduled starts that were skipped because this run is active.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub skipped_starts: Option<u64>,
        /// Extension: the instances of all roles, if the job has any.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub instances: Option<RunInstances>,
        /// Extension: how far its indexes are, if the job is an array.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub array: Option<ArrayInfo>,
        /// Extension: its priority, until it has ended.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub priority: Option<i32>,
        /// Extension: whether it runs on what services leave unused.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        pub best_effort: bool,
        /// Extension: the run of a dependency whose success has started it, as `JOB/RUN`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub triggered_by: Option<String>,
        /// Extension: the runs that it still waits for, as `JOB/RUN`.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub awaits: Vec<String>,
        /// Extension: the name of the token that has started it, or has saved the job if that started by itself.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub submitter: Option<String>,
        /// Extension: the Unix user that this token is bound to.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub unix_user: Option<String>,
        /// Extension: what those of its tasks have used that have ended.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub used: Option<UsedInfo>,
        /// With `dependents=true`: the jobs that depend on its job, directly or not, each after its dependencies.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub dependents: Option<Vec<DependentRun>>,
    }

    /// What a run has led to in a job that depends on it.
    pub struct DependentRun {
        pub job_id: String,
        /// The run that was triggered.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub id: Option<String>,
        /// `WAITING`, `ACTIVE`, `SUCCESS`, `FAILED`, `STOPPED`, or `SKIPPED` if the job will not start.
        pub status: Keyword,
        /// Why the run has not succeeded, or the job will not start.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reason: Option<String>,
    }

    /// What differs in one run from the definition of its job.
    pub struct RunParameters {
        /// Variables for all its tasks, in place of any that have the same names.
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        pub env: BTreeMap<String, String>,
        /// Takes over the definition, the variables and the checkpoints of the run with this id. `latest` stands for your latest run with
        /// checkpoints, and `previous` continues from the checkpoints before that run's last ones.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub resume: Option<String>,
        /// The whole job for this run, in place of the saved one or that of the resumed run.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("allOf" = [reference("Job")]))]
        pub definition: Option<Value>,
        /// It waits for all of these. If one can no longer come true, it is stopped.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub after: Vec<AwaitedRunInfo>,
        /// One of `after` is enough.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        pub after_any: bool,
    }

    /// Another run that a run waits for.
    #[schemars(inline)]
    pub struct AwaitedRunInfo {
        /// `JOB/RUN`.
        pub run: String,
        #[schemars(extend("enum" = ["START", "END", "SUCCESS", "FAILURE"]))]
        pub until: Keyword,
        /// Only this index of an array counts.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub index: Option<u32>,
    }

    /// A task of a run.
    #[schemars(rename = "RunTask")]
    pub struct RunTaskInfo {
        pub id: String,
        pub started_at: JobTime,
        /// Its state, such as `TASK_RUNNING`, or `TASK_UNREACHABLE` while its agent is lost.
        pub status: Keyword,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub completed_at: Option<JobTime>,
        /// Extension: its exit code.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("nullable" = true))]
        pub exit_code: Option<Option<i32>>,
        /// Extension: how the task has ended, or how far its start has come.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub message: Option<String>,
        /// Extension: the host name of the agent.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub host: Option<String>,
        /// Extension: the id of the agent.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub agent_id: Option<String>,
        /// Extension: the path of its output.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub log: Option<String>,
        /// Where masters write the `message` of a task that has not ended. Clients find it in `message`.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[serde(rename = "message", skip_deserializing)]
        #[schemars(skip)]
        pub progress: Option<String>,
        /// Extension: the name of the instance, if the job has roles; in an array, a name such as `index-7`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub instance: Option<String>,
        /// Extension: its first and its last index, if it is a batch of an array.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub batch: Vec<u32>,
        /// Extension: its containers until it has ended, if the job has sidecars or init containers.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub containers: Vec<crate::ContainerState>,
        /// Extension: the container that has failed, if the job has sidecars or init containers.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub failed_container: Option<String>,
        /// Extension, in a numbered run: `TIMEOUT`, `OUT_OF_MEMORY` or `MACHINE_LOST`, if that has ended it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub cause: Option<Keyword>,
        /// Extension: what has displaced it. That costs no attempt.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub eviction: Option<EvictionInfo>,
        /// Extension: what it has used, once it has ended.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub used: Option<UsedInfo>,
    }

    /// The indexes of a run. `pending`, `running`, `succeeded` and `failed` add up to `total`.
    #[schemars(inline)]
    pub struct ArrayInfo {
        /// All of them, such as `0-299`.
        pub indexes: String,
        pub total: u32,
        /// Those that wait for their first or next attempt. After a stop, those that have not finished.
        pub pending: u32,
        pub running: u32,
        pub succeeded: u32,
        /// Those that have failed and have no retry left.
        pub failed: u32,
        /// Those of `succeeded` that an earlier run has completed.
        pub skipped: u32,
        /// The lowest 1,000 indexes that have failed.
        pub failed_indexes: Vec<u32>,
        /// Second tasks that slow indexes have got, if there were any.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub backup_tasks: Option<u32>,
        /// Those of them that have succeeded first.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub backup_wins: Option<u32>,
    }

    /// From `at` on, the role with a range had so many instances.
    #[schemars(inline)]
    pub struct RunSize {
        pub at: Timestamp,
        /// 0 while the run waits in the queue again.
        pub instances: u32,
    }

    /// The indexes of an array from `first` to `last`.
    #[schemars(inline)]
    pub struct IndexRangeInfo {
        pub first: u32,
        pub last: u32,
        /// `PENDING`, `FAILED` or `CANCELLED`.
        pub status: Keyword,
    }

    /// Numbers of the instances of a run.
    #[schemars(inline)]
    pub struct RunInstances {
        pub total: u32,
        pub running: usize,
        /// Those that have ended with 0.
        pub succeeded: u32,
        /// The least that `total` can be, if the run is elastic.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub min: Option<u32>,
        /// The most that it can be.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub max: Option<u32>,
    }

    /// The runs of a job that wait for an agent.
    #[schemars(rename = "WaitingRuns")]
    pub struct JobQueue {
        pub job_id: String,
        pub runs: Vec<QueuedRun>,
    }

    /// A run that waits for an agent.
    #[schemars(inline)]
    pub struct QueuedRun {
        pub run_id: String,
        /// Extension: whether agents have too few CPUs or too little memory for it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub lacks_resources: Option<bool>,
        /// Extension: why the run waits.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reason: Option<String>,
        /// Extension: the kind of that reason: `RESOURCES`, `QUOTA`, `DEPENDENCY`, `AGENT`, `RETRY` or `HEALTH`. It is
        /// `SPARE` if the run works, and only could use more.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub cause: Option<Keyword>,
        /// Extension: its number, if it has one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub number: Option<u64>,
        /// Extension: the description of its job, if it has a number.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub description: Option<String>,
        /// Extension: its place in the queue, if it waits for resources.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub standing: Option<StandingInfo>,
    }

    /// A run, for a client that waits for it.
    pub struct RunOutcome {
        pub run: RunDetails,
        /// Why it waits for an agent, if it does.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub waiting: Option<QueuedRun>,
    }

    /// A master, as Metronome describes itself.
    pub struct JobsInfo {
        pub version: String,
        pub lib_version: String,
        pub config: Map<String, Value>,
    }
}
