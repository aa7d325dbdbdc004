//! The roles of a job. A job with roles is a gang: its instances get their places together, and a run ends with them.
//! A role overrides what it names of `run`. Also the notice before a planned end, which every job may have.

// The fields that override those of `run` have the same names.
#![allow(missing_docs)]

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};

use super::model::{
    DockerSpec, Job, JobArtifact, PlacementSpec, RestartPolicy, RestartScope, RestartSpec, RunSpec, UcrSpec,
};
use crate::app::{EnvValue, HealthCheck, Network, PodContainer, Protocol, Secret, TaskFiles, Volume};
use crate::job::InstanceIdentity;

/// `stopAfterSeconds` of a job that needs it and does not name it. The instances run on while the machine of a single master
/// is restarted.
pub(super) const STOP_AFTER_SECONDS: u32 = 300;
/// The same for a job with a framework, whose instances all wait while one is missing. They run on during an election.
const FRAMEWORK_STOP_AFTER_SECONDS: u32 = 15;

/// Equal instances of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RoleSpec {
    /// The name of the role: a part of the DNS names of its instances.
    pub name: Arc<str>,
    /// The number of instances. With `max_instances` it is the minimum, and in the definition of a run the present number.
    #[serde(default = "one")]
    pub instances: u32,
    /// The number of instances up to which a run takes spare capacity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_instances: Option<u32>,
    /// Time for which room has to stay free before a run grows into it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grow_after_seconds: Option<u32>,
    /// Whether the run succeeds when the instances of this role have ended with 0. If no role says so, all must.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub completes: bool,
    /// The ports of each instance.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub port_definitions: Vec<RolePort>,
    /// The checks of each instance. One that fails them is ended, and has failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub health_checks: Vec<HealthCheck>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<RoleRestart>,
    #[serde(default, skip_serializing_if = "Option::is_none", serialize_with = "whole_as_integer")]
    pub cpus: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none", serialize_with = "whole_as_integer")]
    pub mem: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none", serialize_with = "whole_as_integer")]
    pub disk: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub devices: Option<BTreeMap<String, u32>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cmd: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub args: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Variables in addition to those of `run`, or in their place.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, EnvValue>,
    /// Secrets in addition to those of `run`, or in their place.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, Secret>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub artifacts: Option<Vec<JobArtifact>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub docker: Option<DockerSpec>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ucr: Option<UcrSpec>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<Vec<Volume>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub networks: Option<Vec<Network>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<PlacementSpec>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task_kill_grace_period_seconds: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notice: Option<Notice>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub init_containers: Option<Vec<PodContainer>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sidecars: Option<Vec<PodContainer>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<Vec<TaskFiles>>,
}

/// What follows the failure of an instance of one role. The times in [`RestartSpec`] are those of the whole run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RoleRestart {
    pub policy: RestartPolicy,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<RestartScope>,
}

/// A port of each instance of a role. It is the host port, also outside of the agent's range; 0 is any free port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RolePort {
    pub port: u16,
    #[serde(default = "tcp")]
    pub protocol: Protocol,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// How a task learns that its end is planned: by the drain of its agent, or by the stop of its run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Notice {
    /// The signal that the task gets.
    pub signal: NoticeSignal,
    /// Seconds from this signal to SIGTERM, in which the task can save its work.
    #[serde(default = "notice_seconds")]
    pub seconds: u32,
}

/// A signal that announces the end of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum NoticeSignal {
    Sighup,
    Sigint,
    Sigquit,
    Sigusr1,
    Sigusr2,
    Sigterm,
}

impl NoticeSignal {
    /// The names of all signals.
    pub const NAMES: [&'static str; 6] = ["SIGHUP", "SIGINT", "SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGTERM"];

    /// Returns the name of the signal.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }
}

impl Notice {
    /// Returns the time from the signal to SIGTERM.
    pub fn millis(self) -> u64 {
        u64::from(self.seconds) * 1000
    }
}

fn one() -> u32 {
    1
}

fn tcp() -> Protocol {
    Protocol::Tcp
}

fn notice_seconds() -> u32 {
    30
}

fn whole_as_integer<S: Serializer>(value: &Option<f64>, serializer: S) -> Result<S::Ok, S::Error> {
    match value {
        Some(value) => crate::app::model::whole_as_integer(value, serializer),
        None => serializer.serialize_none(),
    }
}

/// Returns the entries of both maps; those of `own` replace others of the same name.
fn merged<T: Clone>(common: &BTreeMap<String, T>, own: &BTreeMap<String, T>) -> BTreeMap<String, T> {
    common.iter().chain(own).map(|(name, value)| (name.clone(), value.clone())).collect()
}

impl RoleSpec {
    /// Returns the job's rules for restarts, with what the role names in their place.
    fn restart_within(&self, job: RestartSpec) -> RestartSpec {
        let Some(RoleRestart { policy, attempts, scope }) = self.restart else { return job };
        RestartSpec { policy, attempts: attempts.or(job.attempts), scope: scope.or(job.scope), ..job }
    }

    /// Returns what an instance of this role runs: `run`, with what the role names in its place. An image of one kind
    /// replaces one of the other, and arguments replace a command.
    pub fn run(&self, run: &RunSpec) -> RunSpec {
        let own = self.clone();
        let (has_image, has_args) = (own.docker.is_some() || own.ucr.is_some(), own.args.is_some());
        RunSpec {
            cpus: own.cpus.unwrap_or(run.cpus),
            mem: own.mem.unwrap_or(run.mem),
            disk: own.disk.unwrap_or(run.disk),
            gpus: own.gpus.unwrap_or(run.gpus),
            devices: own.devices.unwrap_or_else(|| run.devices.clone()),
            cmd: own.cmd.or_else(|| run.cmd.clone().filter(|_| !has_args)),
            args: own.args.unwrap_or_else(|| run.args.clone()),
            user: own.user.or_else(|| run.user.clone()),
            env: merged(&run.env, &own.env),
            secrets: merged(&run.secrets, &own.secrets),
            artifacts: own.artifacts.unwrap_or_else(|| run.artifacts.clone()),
            docker: own.docker.or_else(|| run.docker.clone().filter(|_| !has_image)),
            ucr: own.ucr.or_else(|| run.ucr.clone().filter(|_| !has_image)),
            volumes: own.volumes.unwrap_or_else(|| run.volumes.clone()),
            networks: own.networks.unwrap_or_else(|| run.networks.clone()),
            placement: own.placement.unwrap_or_else(|| run.placement.clone()),
            max_launch_delay: run.max_launch_delay,
            restart: self.restart_within(run.restart),
            task_kill_grace_period_seconds: own
                .task_kill_grace_period_seconds
                .or(run.task_kill_grace_period_seconds),
            max_run_seconds: run.max_run_seconds,
            best_effort: run.best_effort,
            notice: own.notice.or(run.notice),
            init_containers: own.init_containers.unwrap_or_else(|| run.init_containers.clone()),
            sidecars: own.sidecars.unwrap_or_else(|| run.sidecars.clone()),
            files: own.files.unwrap_or_else(|| run.files.clone()),
            pushed_images: run.pushed_images.clone(),
            bound_user: run.bound_user.clone(),
        }
    }
}

impl Job {
    /// Whether the job has fields that masters know since jobs have roles.
    pub fn needs_roles(&self) -> bool {
        !self.roles.is_empty() || self.run.notice.is_some() || !self.run.devices.is_empty()
    }

    /// Returns the job with a time after which agents end its instances if they have no leader, unless it names one. It needs
    /// that if its instances have indexes and start again after a failure: an instance on a machine that is cut off would
    /// run on beside the next one with its index.
    pub fn with_stop_time(mut self) -> Self {
        let restarts =
            self.is_elastic() || self.restarts().any(|restart| restart.policy == RestartPolicy::OnFailure);
        let restart = &mut self.run.restart;
        if !self.roles.is_empty() && restarts {
            let seconds = self.framework.map_or(STOP_AFTER_SECONDS, |_| FRAMEWORK_STOP_AFTER_SECONDS);
            restart.stop_after_seconds.get_or_insert(seconds);
        }
        self
    }

    /// Returns the rules for restarts of each role, or those of `run` if there are no roles.
    pub fn restarts(&self) -> impl Iterator<Item = RestartSpec> {
        let of_roles = self.roles.iter().map(|role| role.restart_within(self.run.restart));
        of_roles.chain(self.roles.is_empty().then_some(self.run.restart))
    }

    /// Returns what follows the failure of the instance with this rank. Runs without roles have only the rank 0.
    pub fn restart_of(&self, rank: u32) -> RestartSpec {
        let role = self.role_of(rank).map(|(role, _)| &self.roles[role]);
        role.map_or(self.run.restart, |role| role.restart_within(self.run.restart))
    }

    /// Whether a role has health checks.
    pub fn has_health_checks(&self) -> bool {
        self.roles.iter().any(|role| !role.health_checks.is_empty())
    }

    /// Whether instances have persistent volumes, which only jobs with roles may have.
    pub fn has_persistent_volumes(&self) -> bool {
        let of_roles = self.roles.iter().filter_map(|role| role.volumes.as_ref());
        let mut volumes = of_roles.chain([&self.run.volumes]).flatten();
        volumes.any(|volume| matches!(volume, Volume::Persistent { .. }))
    }

    /// Returns the number of instances of all roles.
    pub fn instances(&self) -> u32 {
        self.roles.iter().fold(0, |sum: u32, role| sum.saturating_add(role.instances))
    }

    /// Returns the role of an instance, by its position, and the index of the instance within the role. Ranks number the
    /// instances of all roles, in the order of the roles. `None` if there is no such instance.
    pub fn role_of(&self, rank: u32) -> Option<(usize, u32)> {
        let mut first = 0;
        for (position, role) in self.roles.iter().enumerate() {
            if rank - first < role.instances {
                return Some((position, rank - first));
            }
            first += role.instances;
        }
        None
    }

    /// Returns the rank of the first instance of the role at this position.
    pub fn first_rank(&self, role: usize) -> u32 {
        self.roles[..role].iter().map(|role| role.instances).sum()
    }

    /// Returns the identity of an instance that is started for the `attempt`th time.
    pub fn identity(&self, rank: u32, attempt: u32) -> Option<InstanceIdentity> {
        let (role, index) = self.role_of(rank)?;
        let RoleSpec { name, instances, .. } = &self.roles[role];
        Some(InstanceIdentity {
            role: name.clone(),
            index,
            count: *instances,
            rank,
            size: self.instances(),
            attempt,
        })
    }

    /// Whether one of the instances has this name, such as `worker-2`.
    pub fn has_instance(&self, name: &str) -> bool {
        let has_name = |role: &RoleSpec| {
            let index = name.strip_prefix(&*role.name).and_then(|rest| rest.strip_prefix('-'));
            // Numbers are written without leading zeros.
            let index =
                index.and_then(|text| text.parse::<u32>().ok().filter(|index| index.to_string() == text));
            index.is_some_and(|index| index < role.most_instances())
        };
        self.roles.iter().any(has_name)
    }

    /// Whether the instances of this role must end with 0 for the run to succeed.
    pub fn must_complete(&self, role: &RoleSpec) -> bool {
        role.completes || !self.roles.iter().any(|role| role.completes)
    }

    /// Returns how the planned end of an instance is announced to it. Runs without roles have only the rank 0.
    pub fn notice(&self, rank: u32) -> Option<Notice> {
        let role = self.role_of(rank).and_then(|(role, _)| self.roles[role].notice);
        role.or(self.run.notice)
    }
}
