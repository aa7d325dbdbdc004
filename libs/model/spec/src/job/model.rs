//! A job in its canonical form. Serialized by serde it is Metronome's JSON (metronome.md sections 3 and 4) with
//! the fields of ours that are set. `Deserialize` fills in defaults and reads what [`super::create`] has checked.
//! It refuses unknown fields of a job and of `run`: a master must not lose what the others keep.

// The fields have Metronome's names; metronome.md describes each.
#![allow(missing_docs)]

use std::borrow::Cow;
use std::collections::BTreeMap;

use base::ids::{JobId, TreeId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::array::JobArray;
use super::cron::{Cron, time_zone};
use super::framework::Framework;
use super::roles::{Notice, RoleSpec};
pub use crate::app::RestartPolicy;
use crate::app::{CheckpointSpec, ResultsSpec};
use crate::app::{DockerParameter, EnvValue, Network, PodContainer, Secret, TaskFiles, Volume};

/// The label of a job that is removed some time after its last run. Its value is `true`.
pub const TEMPORARY_LABEL: &str = "GANTRY_TEMPORARY";

/// The label of a job whose runs get numbers that the cluster never gives again. Its value is `true`.
pub const NUMBERED_LABEL: &str = "GANTRY_NUMBERED";

/// The only label of a job that the short records of its runs keep. Its value is any text, and is cut to a few hundred bytes.
pub const RECORDED_LABEL: &str = "GANTRY_RECORDED";

/// The label of a job whose runs belong to the run with this number, and are found by that number too.
pub const PART_OF_LABEL: &str = "GANTRY_PART_OF";

/// The variable in which the tasks of a numbered run find its number.
pub const NUMBER_VARIABLE: &str = "GANTRY_RUN_NUMBER";

/// A job as it is stored, run and shown.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, remote = "Self")]
pub struct Job {
    pub id: JobId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    #[serde(default)]
    pub dependencies: Vec<JobDependency>,
    #[serde(default)]
    pub schedules: Vec<Schedule>,
    pub run: RunSpec,
    /// The kinds of instances that a run has. Without any it has one instance. A field of ours.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<RoleSpec>,
    /// What the instances of the roles use to find each other. A field of ours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub framework: Option<Framework>,
    /// The indexes for each of which a run executes its command. A field of ours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<JobArray>,
    /// What goes to the store when a task ends. A field of ours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub results: Option<ResultsSpec>,
    /// What the next attempt gets. A field of ours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<CheckpointSpec>,
    /// Runs of higher priority are placed first, and evict work of lower priority. A field of ours.
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: i32,
    /// Orders runs of the same priority in the queue, the highest first. It evicts nothing. A field of ours.
    #[serde(default, rename = "queuePriority", skip_serializing_if = "is_default")]
    pub queue_priority: i32,
}

/// A job that has to succeed before this one runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JobDependency {
    pub id: JobId,
}

/// What a run does.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RunSpec {
    #[serde(serialize_with = "crate::app::model::whole_as_integer")]
    pub cpus: f64,
    #[serde(serialize_with = "crate::app::model::whole_as_integer")]
    pub mem: f64,
    #[serde(serialize_with = "crate::app::model::whole_as_integer")]
    pub disk: f64,
    #[serde(default)]
    pub gpus: u32,
    /// Number of devices of each kind, GPUs aside. A field of ours.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub devices: BTreeMap<String, u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cmd: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(default)]
    pub env: BTreeMap<String, EnvValue>,
    #[serde(default)]
    pub secrets: BTreeMap<String, Secret>,
    #[serde(default)]
    pub artifacts: Vec<JobArtifact>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub docker: Option<DockerSpec>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ucr: Option<UcrSpec>,
    #[serde(default)]
    pub volumes: Vec<Volume>,
    #[serde(default)]
    pub networks: Vec<Network>,
    #[serde(default)]
    pub placement: PlacementSpec,
    #[serde(default = "max_launch_delay")]
    pub max_launch_delay: u32,
    #[serde(default)]
    pub restart: RestartSpec,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task_kill_grace_period_seconds: Option<u32>,
    /// Seconds after which a run is stopped, counted from the start of its first task. A field of ours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_run_seconds: Option<u32>,
    /// How tasks learn that they are ended soon. A field of ours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notice: Option<Notice>,
    /// Run to success, one after the other, before the command starts. A field of ours.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub init_containers: Vec<PodContainer>,
    /// Run beside the command, and are stopped when it has ended. A field of ours.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sidecars: Vec<PodContainer>,
    /// Whether tasks use what services have reserved and leave unused. A field of ours.
    #[serde(default, skip_serializing_if = "is_default")]
    pub best_effort: bool,
    /// What each task gets a copy of. A field of ours.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<TaskFiles>,
    /// The trees of the images that were pushed, by their names. Only in the job of a run: see [`Job::with_pushed_images`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pushed_images: BTreeMap<String, TreeId>,
    /// The Unix user that the submitter's token is bound to. Only in the job of a run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bound_user: Option<String>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn max_launch_delay() -> u32 {
    3600
}

fn enabled() -> bool {
    true
}

/// A file to download into the sandbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobArtifact {
    pub uri: String,
    #[serde(default = "enabled")]
    pub extract: bool,
    #[serde(default)]
    pub executable: bool,
    #[serde(default)]
    pub cache: bool,
}

/// A Docker container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DockerSpec {
    pub image: String,
    #[serde(default)]
    pub force_pull_image: bool,
    #[serde(default)]
    pub privileged: bool,
    #[serde(default)]
    pub parameters: Vec<DockerParameter>,
}

/// A container of Mesos' own containerizer. `privileged` and `kind` have no effect, as in Metronome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UcrSpec {
    pub image: UcrImage,
    #[serde(default)]
    pub privileged: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UcrImage {
    pub id: String,
    #[serde(default)]
    pub kind: UcrImageKind,
    #[serde(default)]
    pub force_pull: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UcrImageKind {
    #[default]
    Docker,
    Appc,
}

/// On which agents the job may run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementSpec {
    #[serde(default)]
    pub constraints: Vec<JobConstraint>,
}

/// A constraint on an attribute of the agent. Without a value it has no effect, as in Metronome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobConstraint {
    pub attribute: String,
    pub operator: JobOperator,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}

/// EQ is shown as IS, as in Metronome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum JobOperator {
    #[serde(alias = "EQ")]
    Is,
    Like,
    Unlike,
}

/// What follows the failure of a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RestartSpec {
    pub policy: RestartPolicy,
    /// Seconds after the creation of the run in which its task is started again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active_deadline_seconds: Option<u32>,
    /// Most restarts of a run. A field of ours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// What one failure restarts; by default the job. Without roles a run has one instance, and both mean the same. A
    /// field of ours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<RestartScope>,
    /// Seconds without a leader after which agents end tasks by themselves, so that these have ended when others take
    /// their places; 0 if they never do. A field of ours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_after_seconds: Option<u32>,
    /// A task that exits with this code returns to the queue. A field of ours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requeue_exit_code: Option<u32>,
    /// Whether a task returns to the queue after an eviction, a drain or the loss of its machine; by default only after an
    /// eviction. A field of ours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requeue_interrupted: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum RestartScope {
    Job,
    Instance,
}

/// When a job runs by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", remote = "Self")]
pub struct Schedule {
    pub id: String,
    pub cron: Cron,
    #[serde(default = "utc")]
    pub timezone: String,
    /// Seconds after a planned time in which a run may still begin.
    #[serde(default = "starting_deadline")]
    pub starting_deadline_seconds: u32,
    #[serde(default)]
    pub concurrency_policy: ConcurrencyPolicy,
    #[serde(default = "enabled")]
    pub enabled: bool,
}

fn utc() -> String {
    "UTC".to_owned()
}

fn starting_deadline() -> u32 {
    900
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum ConcurrencyPolicy {
    /// A planned run begins beside others.
    #[default]
    Allow,
    /// A planned run is left out while another run is active.
    Forbid,
}

/// Restarts of a run whose job names neither a number nor a deadline.
const RESTARTS_DEFAULT: u32 = 10;

impl RestartSpec {
    /// Whether it says when tasks return to the queue.
    pub fn has_requeue_rules(&self) -> bool {
        self.requeue_exit_code.is_some() || self.requeue_interrupted.is_some()
    }

    /// Whether the failure of an instance restarts only that one.
    pub fn is_alone(&self) -> bool {
        self.scope == Some(RestartScope::Instance)
    }

    /// Returns the most restarts of a run.
    pub fn restarts_max(&self) -> u32 {
        match (self.policy, self.attempts, self.active_deadline_seconds) {
            (RestartPolicy::Never, ..) => 0,
            (RestartPolicy::OnFailure, Some(attempts), _) => attempts,
            (RestartPolicy::OnFailure, None, Some(_)) => u32::MAX,
            (RestartPolicy::OnFailure, None, None) => RESTARTS_DEFAULT,
        }
    }
}

impl Schedule {
    /// Returns the first planned time after `after`; `None` if there is none any more.
    pub fn next_run(&self, after: Timestamp) -> Option<Timestamp> {
        self.cron.next_run(after, &time_zone(&self.timezone)?)
    }

    /// Formats a planned time as the clocks of the schedule's time zone show it: `2020-01-01 03:00`.
    pub fn local_time(&self, at: Timestamp) -> String {
        let zoned = time_zone(&self.timezone).zip(at.to_jiff()).map(|(zone, at)| at.to_zoned(zone));
        zoned.map_or_else(|| at.to_string(), |at| at.strftime("%Y-%m-%d %H:%M").to_string())
    }

    /// Returns the last planned time after `after` and up to `until`.
    pub fn latest_run(&self, after: Timestamp, until: Timestamp) -> Option<Timestamp> {
        self.cron.latest_run(after, until, &time_zone(&self.timezone)?)
    }
}

impl Job {
    /// Returns the schedule, if the job has one that is enabled. A job has at most one.
    pub fn active_schedule(&self) -> Option<&Schedule> {
        self.schedules.iter().find(|schedule| schedule.enabled)
    }

    /// Whether the job names sidecars or init containers.
    pub fn has_several_containers(&self) -> bool {
        let is_named = |role: &RoleSpec| role.init_containers.is_some() || role.sidecars.is_some();
        !self.run.init_containers.is_empty()
            || !self.run.sidecars.is_empty()
            || self.roles.iter().any(is_named)
    }

    /// Whether a field is set that Metronome lacks, beyond roles and the limits of a run.
    fn has_further_extensions(&self) -> bool {
        if self.has_health_checks() || self.roles.iter().any(|role| role.restart.is_some()) {
            return true;
        }
        let has_files = !self.run.files.is_empty() || self.roles.iter().any(|role| role.files.is_some());
        self.array.is_some()
            || self.has_several_containers()
            || self.framework.is_some()
            || self.saves_files()
            || self.priority != 0
            || self.queue_priority != 0
            || self.is_elastic()
            || self.has_backup_tasks()
            || self.run.best_effort
            || has_files
    }

    /// Whether it is removed some time after its last run.
    pub fn is_temporary(&self) -> bool {
        self.labels.get(TEMPORARY_LABEL).is_some_and(|value| value == "true")
    }

    /// Whether it has variables whose values stand in the definition.
    pub fn has_plain_variables(&self) -> bool {
        let has_any = |run: &RunSpec| run.env.values().any(|value| matches!(value, EnvValue::Plain(_)));
        has_any(&self.run) || self.roles.iter().any(|role| has_any(&role.run(&self.run)))
    }

    /// Returns the number of the run that its runs are a part of ([`PART_OF_LABEL`]).
    pub fn part_of(&self) -> Option<u64> {
        self.labels.get(PART_OF_LABEL)?.parse().ok()
    }

    /// Returns the job as Metronome's clients know it, without the fields of ours.
    pub fn without_extensions(&self) -> Cow<'_, Self> {
        let RunSpec { max_run_seconds, restart, .. } = self.run;
        let RestartSpec { policy, active_deadline_seconds, .. } = restart;
        let plain_restart = RestartSpec { policy, active_deadline_seconds, ..RestartSpec::default() };
        let is_plain = max_run_seconds.is_none() && restart == plain_restart;
        if is_plain && !self.needs_roles() && !self.has_further_extensions() {
            return Cow::Borrowed(self);
        }
        let mut job = self.clone();
        (job.roles, job.framework) = (Vec::new(), None);
        (job.priority, job.run.best_effort, job.array) = (0, false, None);
        (job.run.max_run_seconds, job.run.notice) = (None, None);
        job.run.volumes.retain(|volume| !matches!(volume, Volume::Persistent { .. }));
        (job.run.devices, job.run.files, job.run.pushed_images) = Default::default();
        (job.run.init_containers, job.run.sidecars) = (Vec::new(), Vec::new());
        job.run.restart = plain_restart;
        job.queue_priority = 0;
        job.results = None;
        job.checkpoint = None;
        Cow::Owned(job)
    }

    /// Adds the fields of ours to a new document of the job, except those that it names. Its client was shown
    /// [`Self::without_extensions`].
    pub fn add_extensions(&self, document: &mut Value) {
        add_hidden(document, &json!(self), &json!(&*self.without_extensions()));
    }
}

/// Adds to a document what `all` has and `shown` lacks, unless the document names it.
fn add_hidden(document: &mut Value, all: &Value, shown: &Value) {
    let (Value::Object(fields), Value::Object(all)) = (document, all) else { return };
    for (name, value) in all {
        match (value, shown.get(name)) {
            (_, None) => {
                fields.entry(name.as_str()).or_insert_with(|| value.clone());
            }
            (Value::Object(_), Some(shown)) => {
                fields.get_mut(name).into_iter().for_each(|field| add_hidden(field, value, shown));
            }
            // Persistent volumes, which are hidden one by one.
            (Value::Array(volumes), Some(Value::Array(shown))) if volumes != shown => {
                let named = fields.entry(name.as_str()).or_insert_with(|| json!([]));
                if let Value::Array(named) = named
                    && !named.iter().any(is_persistent)
                {
                    named.extend(volumes.iter().filter(|volume| is_persistent(volume)).cloned());
                }
            }
            _ => {}
        }
    }
}

fn is_persistent(volume: &Value) -> bool {
    volume.get("persistent").is_some()
}
