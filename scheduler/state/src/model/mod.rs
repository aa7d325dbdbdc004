//! The replicated state: everything that the masters agree on, equal on every master at the same log index.
//!
//! [`State`] is a value: cloning it is O(1) (persistent maps), so readers, snapshots, placement and the
//! simulator work on a clone and never block `apply`. It changes only through `apply` (see `apply/mod.rs`),
//! which is total and deterministic: time and seeds come with the command. Indexes beside the primary tables
//! are derived and rebuilt on load.

pub(crate) mod access;
mod alerts;
pub(crate) mod apps;
pub(crate) mod command;
pub(crate) mod event;
pub(crate) mod feature_level;
pub(crate) mod jobs;
pub(crate) mod machines;
pub(crate) mod mostly_empty;
pub(crate) mod queries;
mod stored_map;
pub(crate) mod tasks;
pub(crate) mod traffic;
pub(crate) mod volumes;

use std::sync::Arc;

use base::ids::{AgentId, AppId, DeploymentId, GroupId, JobId, RunId, TaskId};
use base::time::Timestamp;
use imbl::{OrdMap, OrdSet, Vector};
use spec::task::volumes::VolumeKey;
use uuid::Uuid;

pub use access::access_command::*;
pub use access::audit_log::*;
pub use access::group_use::GroupUse;
pub use access::permissions::*;
pub use access::protection::GuardedLoss;
pub use access::quotas::{Holdings, NO_MAXIMUM};
pub use access::share::*;
pub use alerts::*;
pub use apps::app::*;
pub use apps::app_indexes::AppsByName;
pub use apps::autoscaling::*;
pub use apps::deployment::*;
pub use apps::expiry::{GroupExpiry, Lifetime};
pub use apps::forced_stop::ForcedStop;
pub use apps::group::*;
pub use apps::group_command::*;
pub use apps::group_releases::{GroupRelease, ReleaseNote, ReleaseRequest};
pub use apps::history::{RejectedConfig, ReleaseFailure, Symptom};
pub use apps::members::Majority;
pub use apps::release::*;
pub use apps::release_parts::{FormerSecret, ReleaseParts, SECRETS_LABEL};
pub use apps::scheduled_runs::ScheduledRuns;
pub use apps::shared_machine::PROJECT_LABEL;
pub use apps::versions::{KeptVersion, Versions};
pub use apps::working_versions::VersionVerdict;
pub use command::*;
pub use event::*;
pub use feature_level::FeatureLevel;
pub use jobs::accounting::{Account, DailyTime, ReservedTime};
pub use jobs::array::{ArrayProgress, IndexAttempts, PositionSet};
pub use jobs::awaited_runs::*;
pub use jobs::checkpoints::CheckpointChoice;
pub use jobs::elastic::{ElasticRole, SizeChange};
pub use jobs::gang::*;
pub use jobs::history::{RECORDED_TEXT_BYTES, RunHistory, RunRecord, StoredRecord};
pub use jobs::job::*;
pub use jobs::job_command::*;
pub use jobs::saved_files::*;
pub use jobs::submitters::Submitter;
pub use machines::agent::*;
pub use machines::master::*;
pub use machines::records::{MachineCommand, MachineRecord, MachineWork, Machines};
pub use machines::trust::*;
pub use mostly_empty::MostlyEmpty;
pub use queries::{TaskSummary, healthy_tasks_left_by_strategy, healthy_tasks_min, max_capacity};
pub use queries::{resources_by_agent, task_id_range};
pub use tasks::counters::ConditionCounts;
pub use tasks::counters::UnsettledTasks;
pub use tasks::eviction::*;
pub use tasks::failure::*;
pub use tasks::memory_estimates::MemoryEstimate;
pub use tasks::task::*;
pub use tasks::task_inputs::{TaskInputs, Unrestored};
pub use traffic::certificates::*;
pub use traffic::former_backends::{BackendRelease, FormerBackend, TableReach};
pub use traffic::ingress_pages::IngressPage;
pub use traffic::network::*;
pub use traffic::route_owners::{RouteObstacle, RouteOwners};
pub use volumes::VolumeClaim;
pub use volumes::backups::*;
pub use volumes::data_places::*;
pub use volumes::empty_start::*;
pub use volumes::host_paths::*;
pub use volumes::mirrors::*;
pub use volumes::replicas::*;
pub use volumes::store::*;
pub use volumes::transfers::*;
pub use volumes::volume::*;

/// Everything the masters agree on.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    /// Index of the last log entry applied.
    pub index: u64,
    /// The latest time that a log entry has carried. Only [`Command::SetTimeBack`] makes it earlier.
    pub now: Timestamp,
    /// Id of this cluster; nil until the first command.
    pub cluster_id: Uuid,
    /// Version of the last accepted change of any app (Marathon's root group version).
    pub root_version: Timestamp,
    /// Number of the next agent to register.
    pub next_agent: u64,
    /// Highest number that a run or an index was given; numbers are never reused.
    pub last_run_number: u64,
    /// Highest number that a master was given; numbers are never reused.
    pub last_master: u64,
    /// Every master that was added and not removed.
    pub masters: MasterTable,
    /// The CA, the join tokens, and the keys of masters.
    pub trust: Arc<TrustStore>,
    /// What people and programs may do.
    pub access: Access,
    /// Notification channels, silences and past problems.
    pub alerting: Alerting,
    /// The certificates of routes.
    pub certificates: Arc<CertificateStore>,
    /// The uploaded trees and pushed images. The part that a client sees includes those of the groups around its own.
    pub store: TreeStore,
    /// The cluster network, while it is enabled. The part that a client sees has all of it, and queries leave out other groups.
    pub network: Option<Arc<ClusterNetwork>>,
    /// Every app with a definition or with tasks still ending.
    pub apps: OrdMap<AppId, Arc<AppEntry>>,
    /// Every group. The root is only here if it has properties.
    pub groups: OrdMap<GroupId, Arc<Group>>,
    /// What the latest changes have replaced, the oldest first: the versions of the groups.
    pub root_changes: Vector<Arc<RootChange>>,
    /// Derived: the size of all definitions that `root_changes` keep, in bytes.
    pub root_changes_bytes: u64,
    /// The latest releases of groups, the oldest first. They are removed with their group.
    pub group_releases: OrdMap<GroupId, Arc<[Arc<GroupRelease>]>>,
    /// The top-level groups that expire, also those of which only data is left.
    pub expiries: OrdMap<GroupId, GroupExpiry>,
    /// The error pages of apps and groups, and those that are under maintenance.
    pub ingress_pages: OrdMap<(GroupId, routes::PageKind), Arc<IngressPage>>,
    /// The apps and groups that `clusterctl apply` has made, each with the name of its apply set.
    pub apply_sets: OrdMap<Arc<str>, Arc<str>>,
    /// Every task that may exist on an agent. A task is removed by the log entry that reports its end.
    pub tasks: OrdMap<TaskId, Arc<Task>>,
    /// Every agent that has registered and was not forgotten.
    pub agents: OrdMap<AgentId, Arc<Agent>>,
    /// What is known of machines besides their agents and masters.
    pub machines: Machines,
    /// The memory of apps that state none. An estimate outlasts its app by a week.
    pub memory_estimates: OrdMap<AppId, MemoryEstimate>,
    /// Every job.
    pub jobs: OrdMap<JobId, Arc<JobEntry>>,
    /// The runs that have not ended, also those of removed jobs.
    pub runs: OrdMap<RunId, Arc<Run>>,
    /// Short records of the runs that have ended.
    pub history: RunHistory,
    /// The claims of persistent volumes.
    pub volumes: OrdMap<VolumeKey, Arc<VolumeClaim>>,
    /// The volumes that each agent has to delete. Since 0.5 only a person's command adds to them.
    pub released_volumes: OrdMap<AgentId, OrdSet<VolumeKey>>,
    /// The mirrors that new volumes begin with, by the path of their group or owner; the root's is empty. It outlives both.
    pub mirror_defaults: OrdMap<Arc<str>, MirrorSetting>,
    /// The scheduled backups, while they are on. The part that a client sees has all of it, and queries leave out other groups.
    pub backups: Option<Arc<Backups>>,
    /// Running deployments.
    pub deployments: OrdMap<DeploymentId, Arc<Deployment>>,
    /// Derived: the locks that running deployments hold, by app.
    pub locks: OrdMap<AppId, Lock>,
    /// Derived: pairs of a deployment and another one that waits for its end. Empty in the part that a client sees.
    pub awaited_deployments: OrdSet<(DeploymentId, DeploymentId)>,
    /// Derived: service ports of the apps that exist, and how many apps have each.
    pub service_ports: OrdMap<u16, u32>,
    /// Derived: the apps that exist, by the DNS name that their tasks share. Empty in the part that a client sees.
    pub apps_by_dns_name: AppsByName,
    /// Derived: the apps that exist, by the external volumes that no other app may use.
    pub apps_by_volume: AppsByName,
    /// Derived: the apps that exist, by the ids of the shared volumes that they mount.
    pub apps_by_shared_volume: AppsByName,
    /// The routes of the apps that exist. The part that a client sees has all of them, and queries leave out those of other groups.
    pub routing: RouteOwners,
    /// Derived: for each app that runs once on every agent, the agents that should have a task.
    pub per_agent: OrdMap<AppId, OrdSet<AgentId>>,
    /// Derived: what the apps and jobs in each group use together, at any depth. Groups that use nothing are left out. Empty in
    /// the part that a client sees.
    pub group_use: OrdMap<Arc<str>, GroupUse>,
    /// Derived: what each job uses. Empty in the part that a client sees.
    pub job_use: OrdMap<JobId, GroupUse>,
    /// Derived: the jobs that depend on each job.
    pub dependents: OrdMap<JobId, OrdSet<JobId>>,
    /// Derived: for each job that depends on others, how many of them have succeeded since it was last started.
    pub dependency_progress: OrdMap<JobId, DependencyProgress>,
    /// Derived: how many tasks there are of each run with roles.
    pub gang_counts: OrdMap<RunId, Arc<GangCounts>>,
    /// Derived: how many tasks there are in each condition.
    pub condition_counts: ConditionCounts,
    /// Derived: what the tasks of groups hold, and what the agents have.
    pub holdings: Holdings,
    /// Evictions and waiting times, for metrics.
    pub queue_counters: QueueCounters,
    /// What the tasks that have ended had reserved.
    pub usage: OrdMap<Account, Arc<DailyTime>>,
}
