//! The records of a snapshot. They are types of their own, so that those of the state can change without
//! changing the format; jobs need none, since they are tagged fields themselves. A definition is written once, with
//! its app or its job; tasks refer to it by its version, and runs leave it out.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use base::ids::{AgentId, AppId, DeploymentId, GroupId, JobId, MasterId, RunId, TaskId};
use base::tagged::{Error, Record as _, put, take};
use base::time::Timestamp;
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};
use spec::app::devices::DeviceId;
use spec::job::{Job, Notice};
use spec::task::fault::TaskFault;
use spec::task::image::ImagePin;
use spec::task::volumes::VolumeKey;
use spec::wire::{AgentInfo, ContainerReport, HealthReport, ReadinessReport, TaskState};
use uuid::Uuid;

use super::access::{AccessRecord, access_records};
use super::certificates::{self, CertificatesRecord};
use super::definition::Definition;
use super::store::{self, StoreRecord};
use crate::model::traffic::route_owners::ClaimTimes;
use crate::model::{
    Agent, AppEntry, Condition, Deployment, DeploymentStep, Eviction, EvictionCause, FailureCause,
    FeatureLevel, Gang, Goal, Group, GroupOriginals, ImageCheck, JobEntry, KeptVersion, MasterInfo,
    Originals, Presence, QueueCounters, Release, RootChange, Run, RunInfo, ScaleDecision, Scheduling, State,
    StopReason, Task, TaskFailure, TaskInputs, TrustStore, Versions, VolumeClaim,
};
use crate::past::LastFailureRecord;

/// One record. Records are written in this order, as many of each kind as the header says.
#[derive(Serialize, Deserialize)]
pub(super) enum SnapshotRecord {
    Header(SnapshotHeader),
    Agent(AgentRecord),
    App(AppRecord),
    Task(TaskRecord),
    Deployment(DeploymentRecord),
    /// Written after the header; format 1 has none.
    Masters(MastersRecord),
    /// Written after that if there are any jobs or runs: how many records of each kind follow before the tasks.
    JobHeader(JobHeader),
    Job(Arc<JobEntry>),
    /// Keeps the numbers of the records after it.
    Unused(NoRecord),
    Run(Box<RunRecord>),
    /// Written after the headers.
    Groups(GroupsRecord),
    /// Written after the apps, as many as the groups' record says.
    RootChange(RootChangeRecord),
    /// Written after the groups if there are any volumes.
    Volumes(VolumesRecord),
    /// Written after the masters if the cluster has a CA or join tokens.
    Trust(Arc<TrustStore>),
    /// Written after that if there are any access tokens, policies, secrets or entries of the audit log.
    Access(AccessRecord),
    /// Written after those if there are certificates of routes, or ACME is on.
    Certificates(CertificatesRecord),
    /// Written after those if the store has trees.
    Store(StoreRecord),
    /// Written after those if the cluster network is enabled.
    Network(Arc<crate::model::ClusterNetwork>),
    /// Written after that for each group with releases.
    Releases(GroupId, Arc<[Arc<crate::model::GroupRelease>]>),
    /// Written after those for each group that expires.
    Expiry(GroupId, crate::model::GroupExpiry),
    /// Written after the network while backups are on.
    Backups(Arc<crate::model::Backups>),
    /// Written after those for notifications.
    Alerting(super::alerts::AlertRecord),
    /// Written after the expiries for each error page and each maintenance.
    IngressPage(((GroupId, routes::PageKind), Arc<crate::model::IngressPage>)),
    /// Written before the releases for each account.
    Usage(crate::model::Account, Arc<crate::model::DailyTime>),
    /// Written after those for each run in the history, with its serial number.
    PastRun(u64, Box<crate::model::RunRecord>),
}

/// A record that no release has written, and that cannot be read.
#[derive(Serialize, Deserialize)]
pub(super) enum NoRecord {}

/// Numbers of the records whose encoding differs from that of serde.
const AGENT: u32 = 1;
const APP: u32 = 2;
const TASK: u32 = 3;
const DEPLOYMENT: u32 = 4;
/// Most records are not longer than this.
const RECORD_BYTES_TYPICAL: usize = 256;

impl SnapshotRecord {
    /// Returns the encoded record: its number, then its fields in order.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(RECORD_BYTES_TYPICAL);
        let written = match self {
            Self::Agent(AgentRecord { id, info, presence, since, more }) => {
                put(&(AGENT, id, presence, since), &mut out)
                    .and_then(|()| info.put_fields(&mut out))
                    .and_then(|()| more.put_fields(&mut out))
            }
            Self::Task(task) => put(&TASK, &mut out).and_then(|()| task.put_fields(&mut out)),
            Self::App(app) => put(&APP, &mut out).and_then(|()| app.put_fields(&mut out)),
            Self::Deployment(deployment) => {
                put(&DEPLOYMENT, &mut out).and_then(|()| deployment.put_fields(&mut out))
            }
            _ => put(self, &mut out),
        };
        written.expect("records hold nothing that postcard or JSON cannot write");
        out
    }

    /// Decodes a record, and returns the bytes after it.
    pub(super) fn decode(bytes: &[u8], format: FeatureLevel) -> Result<(Self, &[u8]), Error> {
        let (tagged, mut rest) = (!format.is_untagged(), bytes);
        match take(&mut rest)? {
            AGENT if tagged => {
                let (id, presence, since) = take(&mut rest)?;
                let info = Arc::new(AgentInfo::take_fields(&mut rest)?);
                let more = MoreOfAgent::take_fields(&mut rest)?;
                Ok((Self::Agent(AgentRecord { id, info, presence, since, more }), rest))
            }
            TASK if tagged => Ok((Self::Task(TaskRecord::take_fields(&mut rest)?), rest)),
            APP if tagged => Ok((Self::App(AppRecord::take_fields(&mut rest)?), rest)),
            DEPLOYMENT if tagged => Ok((Self::Deployment(DeploymentRecord::take_fields(&mut rest)?), rest)),
            _ => postcard::take_from_bytes(bytes),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct MastersRecord {
    pub(super) last_master: u64,
    pub(super) masters: Vec<(MasterId, Uuid, MasterInfo)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SnapshotHeader {
    pub(super) index: u64,
    pub(super) now: Timestamp,
    pub(super) cluster_id: Uuid,
    pub(super) root_version: Timestamp,
    pub(super) next_agent: u64,
    pub(super) agents: u64,
    pub(super) apps: u64,
    pub(super) tasks: u64,
    pub(super) deployments: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JobHeader {
    pub(super) jobs: u64,
    pub(super) runs: u64,
}

/// All groups, and what belongs to them.
pub(super) struct GroupsRecord {
    pub(super) groups: Vec<Group>,
    /// The apps and groups that `clusterctl apply` has made, each with the name of its apply set.
    pub(super) apply_sets: Vec<(Arc<str>, Arc<str>)>,
    /// Number of records of root changes.
    pub(super) root_changes: u64,
    pub(super) queue_counters: QueueCounters,
    pub(super) last_run_number: u64,
    /// Number of records of usage, which come before this one.
    pub(super) accounts: usize,
    pub(super) mirror_defaults: Vec<(Arc<str>, crate::MirrorSetting)>,
    pub(super) machines: Vec<(IpAddr, crate::MachineRecord)>,
    pub(super) open_doors: Vec<AgentId>,
    pub(super) memory_estimates: Vec<(AppId, crate::MemoryEstimate)>,
    /// Number of records of the history, which come before this one.
    pub(super) past_runs: usize,
    pub(super) keeps_former_backends: bool,
}

base::tagged_fields!(GroupsRecord {
    1 groups = Vec::new();
    2 apply_sets = Vec::new();
    3 root_changes = 0;
    4 queue_counters = QueueCounters::default();
    5 last_run_number = 0;
    6 accounts = 0;
    7 mirror_defaults = Vec::new();
    8 machines = Vec::new();
    9 open_doors = Vec::new();
    10 memory_estimates = Vec::new();
    11 past_runs = 0;
    12 keeps_former_backends = false;
});

pub(super) struct RootChangeRecord {
    pub(super) before: Timestamp,
    pub(super) apps: Vec<(AppId, Original)>,
    pub(super) groups: Vec<(GroupId, Option<Group>)>,
    pub(super) bytes: u64,
}

base::tagged_fields!(RootChangeRecord {
    1 before;
    2 apps;
    3 groups = Vec::new();
    4 bytes = 0;
});
base::serde_as_tagged_fields!(GroupsRecord, RootChangeRecord);

/// Some of the persistent volumes.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct VolumesRecord {
    /// The number of such records that follow.
    pub(super) following: u64,
    pub(super) claims: Vec<Arc<VolumeClaim>>,
    pub(super) released: Vec<(AgentId, VolumeKey)>,
}

/// Maximum number of volumes in one record.
const VOLUMES_PER_RECORD: usize = 1_000;

#[derive(Serialize, Deserialize)]
pub(super) struct AgentRecord {
    pub(super) id: AgentId,
    pub(super) info: Arc<AgentInfo>,
    pub(super) presence: Presence,
    pub(super) since: Timestamp,
    #[serde(skip)]
    pub(super) more: MoreOfAgent,
}

/// Fields of an agent that were added later. They follow those of its [`AgentInfo`], so their tags are higher
/// than any that it can get.
#[derive(Debug, Default, PartialEq)]
pub(super) struct MoreOfAgent {
    pub(super) names_withdrawn: bool,
    pub(super) scheduling: Scheduling,
    pub(super) scheduling_since: Timestamp,
    pub(super) names_withdrawn_at: Timestamp,
    pub(super) former_backends: Vec<(std::net::SocketAddr, crate::FormerBackend)>,
}

base::tagged_fields!(MoreOfAgent {
    128 names_withdrawn = false;
    129 scheduling = Scheduling::Eligible;
    130 scheduling_since = Timestamp::default();
    131 names_withdrawn_at = Timestamp::default();
    132 former_backends = Vec::new();
});

#[derive(Serialize, Deserialize)]
pub(super) struct AppRecord {
    pub(super) current: Timestamp,
    pub(super) is_removed: bool,
    pub(super) versions: Vec<Definition>,
    pub(super) delay: Option<(u64, Timestamp)>,
    pub(super) pending_restarts: Vec<(Uuid, u32)>,
    /// Only in untagged snapshots; later ones have `failures`.
    pub(super) last_failure: Option<LastFailureRecord>,
    #[serde(skip)]
    pub(super) stable: Option<Timestamp>,
    #[serde(skip)]
    pub(super) failures: Vec<FailureRecord>,
    /// For each of these its reported fault; empty if none has one.
    #[serde(skip)]
    pub(super) faults: Vec<Option<TaskFault>>,
    /// For each of these its container; empty if none has one.
    #[serde(skip)]
    pub(super) containers: Vec<Option<String>>,
    #[serde(skip)]
    pub(super) memory_kills: u32,
    /// By [`crate::model::FailureKind`]; empty if there are none.
    #[serde(skip)]
    pub(super) failure_counts: Vec<u32>,
    #[serde(skip)]
    pub(super) restarts: u32,
    #[serde(skip)]
    pub(super) delay_grown_at: Timestamp,
    #[serde(skip)]
    pub(super) earlier_stable: Vec<Timestamp>,
    #[serde(skip)]
    pub(super) delay_begun_at: Timestamp,
    #[serde(skip)]
    pub(super) recovered: Vec<Timestamp>,
    #[serde(skip)]
    pub(super) partial: Option<Timestamp>,
    #[serde(skip)]
    pub(super) served_until: Timestamp,
    #[serde(skip)]
    pub(super) inputs: Vec<TaskInputs>,
    #[serde(skip)]
    pub(super) evictions: Vector<Arc<Eviction>>,
    #[serde(skip)]
    pub(super) claimed_at: ClaimTimes,
    #[serde(skip)]
    pub(super) scale_decisions: Vec<ScaleDecision>,
    #[serde(skip)]
    pub(super) was_behind_traefik: bool,
    #[serde(skip)]
    pub(super) scheduled_runs: Option<crate::model::ScheduledRuns>,
    #[serde(skip)]
    pub(super) forced_stop: Option<crate::model::ForcedStop>,
    #[serde(skip)]
    pub(super) rejected: Vec<crate::model::RejectedConfig>,
}

base::tagged_fields!(AppRecord {
    1 current;
    2 is_removed = false;
    3 versions;
    4 delay = None;
    5 pending_restarts = Vec::new();
    6 last_failure = None;
    7 stable = None;
    8 failures = Vec::new();
    9 memory_kills = 0;
    20 failure_counts = Vec::new();
    21 restarts = 0;
    22 delay_grown_at = Timestamp::default();
    23 earlier_stable = Vec::new();
    24 delay_begun_at = Timestamp::default();
    25 recovered = Vec::new();
    26 partial = None;
    27 served_until = Timestamp::default();
    28 inputs = Vec::new();
    29 faults = Vec::new();
    30 containers = Vec::new();
    31 evictions = Vector::new();
    32 claimed_at = ClaimTimes::new();
    33 scale_decisions = Vec::new();
    34 was_behind_traefik = false;
    35 scheduled_runs = None;
    36 forced_stop = None;
    37 rejected = Vec::new();
});

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct FailureRecord {
    pub(super) task: TaskId,
    pub(super) host: String,
    pub(super) agent: AgentId,
    pub(super) message: String,
    pub(super) state: TaskState,
    pub(super) at: Timestamp,
    pub(super) version: Timestamp,
    pub(super) cause: FailureCause,
    pub(super) exit_code: Option<i32>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct TaskRecord {
    pub(super) id: TaskId,
    pub(super) version: Timestamp,
    pub(super) agent: AgentId,
    pub(super) host_ports: Vec<u16>,
    pub(super) condition: Condition,
    pub(super) goal: Goal,
    pub(super) staged_at: Timestamp,
    pub(super) started_at: Option<Timestamp>,
    pub(super) since: Timestamp,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) health: Vec<HealthReport>,
    pub(super) readiness: Vec<ReadinessReport>,
    pub(super) seq: u64,
    #[serde(skip)]
    pub(super) watched_since: Option<Timestamp>,
    #[serde(skip)]
    pub(super) kill_delayed: bool,
    #[serde(skip)]
    pub(super) progress: String,
    /// Rank and attempt of an instance of a run with roles.
    #[serde(skip)]
    pub(super) instance: Option<(u32, u32)>,
    #[serde(skip)]
    pub(super) waits_to_start: bool,
    #[serde(skip)]
    pub(super) notice: Option<Notice>,
    #[serde(skip)]
    pub(super) memory_kills: u32,
    #[serde(skip)]
    pub(super) devices: Vec<DeviceId>,
    #[serde(skip)]
    pub(super) checks_passed_at: Option<Timestamp>,
    #[serde(skip)]
    pub(super) image_check: ImageCheck,
    #[serde(skip)]
    pub(super) containers: Vec<ContainerReport>,
    #[serde(skip)]
    pub(super) evicted: Option<EvictionCause>,
    #[serde(skip)]
    pub(super) original_staged_at: Option<Timestamp>,
    #[serde(skip)]
    pub(super) restarts: Option<spec::wire::TaskRestarts>,
    #[serde(skip)]
    pub(super) primary_term: Option<crate::model::apps::primary::PrimaryTerm>,
    #[serde(skip)]
    pub(super) primary_failure: Option<String>,
}

base::tagged_fields!(TaskRecord {
    1 id;
    2 version;
    3 agent;
    4 host_ports = Vec::new();
    5 condition = Condition::Running;
    6 goal = Goal::Running;
    7 staged_at;
    8 started_at = None;
    9 since;
    10 addresses = Vec::new();
    11 health = Vec::new();
    12 readiness = Vec::new();
    13 seq;
    14 watched_since = None;
    15 kill_delayed = false;
    16 progress = String::new();
    17 instance = None;
    18 waits_to_start = false;
    19 notice = None;
    24 memory_kills = 0;
    25 devices = Vec::new();
    26 checks_passed_at = None;
    27 image_check = ImageCheck::NotAwaited;
    28 containers = Vec::new();
    29 evicted = None;
    30 original_staged_at = None;
    40 restarts = None;
    41 primary_term = None;
    42 primary_failure = None;
});

/// A run. A job may have a thousand runs, and nearly all have the same definition.
#[derive(Debug, PartialEq)]
pub(super) struct RunRecord {
    pub(super) info: RunInfo,
    /// `None` if it is the [`known_definition`].
    pub(super) job: Option<Arc<Job>>,
    pub(super) retry_at: Option<Timestamp>,
    pub(super) stop: Option<StopReason>,
    pub(super) gang: Option<Gang>,
    pub(super) images: BTreeMap<String, ImagePin>,
}

base::tagged_fields!(RunRecord {
    1 info;
    2 job = None;
    3 retry_at = None;
    4 stop = None;
    5 gang = None;
    6 images = BTreeMap::new();
});
base::serde_as_tagged_fields!(RunRecord);

#[derive(Serialize, Deserialize)]
pub(super) struct DeploymentRecord {
    pub(super) id: DeploymentId,
    pub(super) version: Timestamp,
    pub(super) steps: Vec<DeploymentStep>,
    pub(super) current_step: u64,
    pub(super) originals: Vec<(AppId, Original)>,
    pub(super) kill: Vec<TaskId>,
    #[serde(skip)]
    pub(super) releases: Vec<Release>,
    #[serde(skip)]
    pub(super) failure: Option<FailureRecord>,
    /// The reverted deployment, and its failure.
    #[serde(skip)]
    pub(super) reverts: Option<(DeploymentId, Option<FailureRecord>)>,
    #[serde(skip)]
    pub(super) groups: Vec<(GroupId, Option<Group>)>,
    #[serde(skip)]
    pub(super) after: Vec<DeploymentId>,
    /// The reported faults of `failure` and of that in `reverts`.
    #[serde(skip)]
    pub(super) faults: [Option<TaskFault>; 2],
    /// The containers of the same two.
    #[serde(skip)]
    pub(super) containers: [Option<String>; 2],
    #[serde(skip)]
    pub(super) pods: Vec<AppId>,
    #[serde(skip)]
    pub(super) down_members: Vec<AppId>,
}

base::tagged_fields!(DeploymentRecord {
    1 id;
    2 version;
    3 steps;
    4 current_step = 0;
    5 originals;
    6 kill = Vec::new();
    7 releases = Vec::new();
    8 failure = None;
    9 reverts = None;
    10 groups = Vec::new();
    11 after = Vec::new();
    12 faults = [None; 2];
    13 containers = [None, None];
    14 pods = Vec::new();
    15 down_members = Vec::new();
});

/// The definition of an app before a deployment.
#[derive(Serialize, Deserialize)]
pub(super) enum Original {
    /// The app did not exist.
    Absent,
    /// The definition is one of the versions that the app's record contains.
    ByVersion(Timestamp),
    /// The definition is no longer kept: the app was removed, or has had many versions since.
    Inline(Definition),
}

/// Returns all records of a state, created on demand.
pub(super) fn snapshot_records(state: &State) -> impl Iterator<Item = SnapshotRecord> + Send + use<> {
    let State { agents, apps, root_changes, jobs, runs, tasks, deployments, .. } = state.clone();
    let (kept, kept_too) = (apps.clone(), apps.clone());
    let header = std::iter::once(SnapshotRecord::Header(SnapshotHeader::of(state)));
    let agents = agents.into_iter().map(|(_, agent)| SnapshotRecord::Agent(AgentRecord::of(&agent)));
    let routing = state.routing.clone();
    let apps = apps
        .into_iter()
        .map(move |(id, entry)| SnapshotRecord::App(AppRecord::of(&entry, routing.claimed_at(&id))));
    let groups = [SnapshotRecord::Groups(GroupsRecord::of(state))];
    let root_changes = root_changes
        .into_iter()
        .map(move |one| SnapshotRecord::RootChange(RootChangeRecord::of(&one, &kept_too)));
    let job_header = JobHeader { jobs: jobs.len() as u64, runs: runs.len() as u64 };
    let job_header = Some(job_header).filter(|header| *header != JobHeader::default());
    let (definitions, mut previous) = (jobs.clone(), None::<Arc<Run>>);
    let runs = runs.into_iter().map(move |(_, run)| {
        let record = RunRecord::of(&run, previous.as_deref(), &definitions);
        previous = Some(run);
        SnapshotRecord::Run(record.into())
    });
    let jobs = jobs.into_iter().map(|(_, job)| SnapshotRecord::Job(job)).chain(runs);
    let tasks = tasks.into_iter().map(move |(_, task)| SnapshotRecord::Task(TaskRecord::of(&task)));
    let deployments = deployments.into_iter();
    let deployments =
        deployments.map(move |(_, one)| SnapshotRecord::Deployment(DeploymentRecord::of(&one, &kept)));
    let masters = std::iter::once(SnapshotRecord::Masters(MastersRecord::of(state)));
    let trust = Some(state.trust.clone()).filter(|trust| **trust != TrustStore::default());
    let access = access_records(state.access.clone());
    let headers = header.chain(masters).chain(trust.map(SnapshotRecord::Trust));
    let headers = headers.chain(access.map(SnapshotRecord::Access));
    let headers = headers.chain(certificates::records(&state.certificates).map(SnapshotRecord::Certificates));
    let headers = headers.chain(store::records(&state.store).map(SnapshotRecord::Store));
    let headers = headers.chain(state.network.clone().map(SnapshotRecord::Network));
    let headers = headers.chain(state.backups.clone().map(SnapshotRecord::Backups));
    let releases =
        state.group_releases.clone().into_iter().map(|(id, all)| SnapshotRecord::Releases(id, all));
    let expiries = state.expiries.clone().into_iter().map(|(id, expiry)| SnapshotRecord::Expiry(id, expiry));
    let usage = state.usage.clone().into_iter();
    let headers = headers.chain(usage.map(|(account, days)| SnapshotRecord::Usage(account, days)));
    let past_runs = state.history.clone().into_records();
    let headers = headers.chain(past_runs.map(|(serial, run)| SnapshotRecord::PastRun(serial, run.into())));
    let headers = headers.chain(releases).chain(expiries);
    let headers = headers.chain(state.ingress_pages.clone().into_iter().map(SnapshotRecord::IngressPage));
    let headers = headers.chain(super::alerts::records(state.alerting.clone()).map(SnapshotRecord::Alerting));
    let headers = headers.chain(job_header.map(SnapshotRecord::JobHeader)).chain(groups);
    let headers = headers.chain(volumes_records(state).map(SnapshotRecord::Volumes));
    headers.chain(agents).chain(apps).chain(root_changes).chain(jobs).chain(tasks).chain(deployments)
}

/// Returns the records of all volumes; none if there are no volumes.
fn volumes_records(state: &State) -> impl Iterator<Item = VolumesRecord> + Send + use<> {
    let claims: Vec<_> = state.volumes.values().cloned().collect();
    let released = state.released_volumes.iter();
    let released: Vec<_> =
        released.flat_map(|(agent, keys)| keys.iter().map(|key| (agent.clone(), key.clone()))).collect();
    let of_claims = claims.chunks(VOLUMES_PER_RECORD);
    let of_claims =
        of_claims.map(|claims| VolumesRecord { claims: claims.to_vec(), ..VolumesRecord::default() });
    let of_released = released.chunks(VOLUMES_PER_RECORD);
    let of_released =
        of_released.map(|keys| VolumesRecord { released: keys.to_vec(), ..VolumesRecord::default() });
    let records: Vec<_> = of_claims.chain(of_released).collect();
    let count = records.len() as u64;
    (1..).zip(records).map(move |(number, record)| VolumesRecord { following: count - number, ..record })
}

impl SnapshotHeader {
    fn of(state: &State) -> Self {
        Self {
            index: state.index,
            now: state.now,
            cluster_id: state.cluster_id,
            root_version: state.root_version,
            next_agent: state.next_agent,
            agents: state.agents.len() as u64,
            apps: state.apps.len() as u64,
            tasks: state.tasks.len() as u64,
            deployments: state.deployments.len() as u64,
        }
    }
}

impl MastersRecord {
    fn of(state: &State) -> Self {
        let masters = state.masters.values();
        Self {
            last_master: state.last_master,
            masters: masters.map(|master| (master.id, master.ticket, master.info.clone())).collect(),
        }
    }
}

impl GroupsRecord {
    fn of(state: &State) -> Self {
        Self {
            groups: state.groups.values().map(|group| Group::clone(group)).collect(),
            apply_sets: state.apply_sets.iter().map(|(path, name)| (path.clone(), name.clone())).collect(),
            root_changes: state.root_changes.len() as u64,
            queue_counters: state.queue_counters,
            last_run_number: state.last_run_number,
            accounts: state.usage.len(),
            mirror_defaults: state.mirror_defaults.clone().into_iter().collect(),
            machines: state.machines.records.clone().into_iter().collect(),
            open_doors: state.machines.open_doors.to_vec(),
            memory_estimates: state.memory_estimates.clone().into_iter().collect(),
            past_runs: state.history.count(),
            keeps_former_backends: state.machines.keeps_former_backends,
        }
    }
}

impl RootChangeRecord {
    fn of(change: &RootChange, apps: &OrdMap<AppId, Arc<AppEntry>>) -> Self {
        Self {
            before: change.before,
            apps: original_records(&change.apps, apps),
            groups: group_records(&change.groups),
            bytes: change.bytes,
        }
    }
}

fn group_records(groups: &GroupOriginals) -> Vec<(GroupId, Option<Group>)> {
    groups.iter().map(|(id, group)| (id.clone(), group.as_deref().cloned())).collect()
}

fn original_records(originals: &Originals, apps: &OrdMap<AppId, Arc<AppEntry>>) -> Vec<(AppId, Original)> {
    let record = |(id, original): &(AppId, Option<KeptVersion>)| {
        let kept = apps.get(id).map(|entry| &entry.versions);
        (id.clone(), Original::of(original.as_ref(), kept))
    };
    originals.iter().map(record).collect()
}

impl AgentRecord {
    fn of(agent: &Agent) -> Self {
        let Agent {
            id,
            info,
            presence,
            presence_since: since,
            names_withdrawn,
            names_withdrawn_at,
            scheduling,
            scheduling_since,
            former_backends,
            reserved: _,
            unreserved_mib: _,
            best_effort: _,
            ports: _,
            devices: _,
            tasks: _,
        } = agent;
        let more = MoreOfAgent {
            names_withdrawn: *names_withdrawn,
            scheduling: *scheduling,
            scheduling_since: *scheduling_since,
            names_withdrawn_at: *names_withdrawn_at,
            former_backends: former_backends.clone().into_iter().collect(),
        };
        Self { id: id.clone(), info: info.clone(), presence: *presence, since: *since, more }
    }
}

impl AppRecord {
    fn of(entry: &AppEntry, claimed_at: ClaimTimes) -> Self {
        let failures = entry.failures.iter();
        let has_faults = entry.failures.iter().any(|failure| failure.reported_fault.is_some());
        let has_containers = entry.failures.iter().any(|failure| failure.container.is_some());
        let (newest, earlier) = entry.versions.kept();
        let earlier = earlier.map(Definition::of_kept);
        Self {
            current: entry.app.version,
            is_removed: entry.is_removed,
            versions: earlier.chain(newest.map(Definition::of)).collect(),
            delay: entry.delay.map(|delay| (delay.millis, delay.since)),
            pending_restarts: entry
                .pending_restarts
                .iter()
                .map(|pending| (pending.uuid, pending.incarnation))
                .collect(),
            last_failure: None,
            stable: entry.stable_version,
            faults: failures.clone().filter(|_| has_faults).map(|failure| failure.reported_fault).collect(),
            containers: failures.clone().filter(|_| has_containers).map(|it| it.container.clone()).collect(),
            failures: failures.map(|failure| FailureRecord::of(failure)).collect(),
            memory_kills: entry.memory_kills,
            failure_counts: entry.failure_counts.to_vec(),
            restarts: entry.restarts,
            delay_grown_at: entry.delay.map_or_else(Timestamp::default, |delay| delay.grown_at),
            earlier_stable: entry.earlier_stable.clone(),
            delay_begun_at: entry.delay.map_or_else(Timestamp::default, |delay| delay.begun_at),
            recovered: entry.recovered.clone(),
            rejected: entry.rejected.clone(),
            partial: entry.partial,
            inputs: entry.inputs.clone(),
            served_until: entry.served_until,
            claimed_at,
            evictions: entry.evictions.clone(),
            scale_decisions: entry.scale_decisions.to_vec(),
            was_behind_traefik: entry.was_behind_traefik,
            scheduled_runs: entry.scheduled_runs.as_deref().copied(),
            forced_stop: entry.forced_stop.as_deref().cloned(),
        }
    }
}

impl From<LastFailureRecord> for FailureRecord {
    fn from(record: LastFailureRecord) -> Self {
        let LastFailureRecord { task, host, agent, message, state, at, version } = record;
        let cause = FailureCause::of_state(state);
        Self { task, host, agent, message, state, at, version, cause, exit_code: None }
    }
}

impl FailureRecord {
    fn of(failure: &TaskFailure) -> Self {
        let TaskFailure { task, host, agent, message, state, at, version, cause, exit_code, .. } =
            failure.clone();
        Self { task, host, agent, message, state, at, version, cause, exit_code }
    }
}

impl TaskRecord {
    fn of(task: &Task) -> Self {
        Self {
            id: task.id.clone(),
            version: task.app.version,
            agent: task.agent.clone(),
            host_ports: task.host_ports.to_vec(),
            condition: task.condition,
            goal: task.goal,
            staged_at: task.staged_at,
            started_at: task.started_at,
            since: task.condition_since,
            addresses: task.addresses.to_vec(),
            health: task.health.to_vec(),
            readiness: task.readiness.to_vec(),
            seq: task.seq,
            watched_since: task.watched_since,
            kill_delayed: task.kill_delayed,
            progress: task.progress.to_string(),
            instance: task.identity.as_ref().map(|identity| (identity.rank, identity.attempt)),
            waits_to_start: task.waits_to_start,
            notice: task.notice,
            evicted: task.evicted,
            original_staged_at: task.rare.original_staged_at(),
            restarts: task.restarts().cloned(),
            primary_term: task.rare.primary_term(),
            primary_failure: task.primary_failure().map(str::to_owned),
            memory_kills: task.memory_kills,
            devices: task.devices.to_vec(),
            image_check: task.image_check,
            checks_passed_at: task.checks_passed_at,
            containers: task.containers().to_vec(),
        }
    }
}

/// Returns the definition that the record of a run need not contain: that of the run before it if both are of the same
/// job, else that of the job.
pub(super) fn known_definition<'a>(
    run: &RunId,
    previous: Option<&'a Run>,
    jobs: &'a OrdMap<JobId, Arc<JobEntry>>,
) -> Option<&'a Arc<Job>> {
    let of_previous =
        previous.filter(|previous| previous.info.id.job == run.job).map(|previous| &previous.job);
    of_previous.or_else(|| jobs.get(&run.job).map(|entry| &entry.job))
}

impl RunRecord {
    fn of(run: &Run, previous: Option<&Run>, jobs: &OrdMap<JobId, Arc<JobEntry>>) -> Self {
        let Run { info, job, retry_at, stop, gang, images } = run;
        let known = known_definition(&info.id, previous, jobs);
        let is_known = known.is_some_and(|known| Arc::ptr_eq(known, job) || known == job);
        Self {
            info: info.clone(),
            job: (!is_known).then(|| job.clone()),
            retry_at: *retry_at,
            stop: *stop,
            gang: gang.clone(),
            images: images.clone(),
        }
    }
}

impl DeploymentRecord {
    fn of(deployment: &Deployment, apps: &OrdMap<AppId, Arc<AppEntry>>) -> Self {
        let reverted = deployment.reverts.as_ref().and_then(|it| it.failure.as_ref());
        let failures = [deployment.failure.as_ref(), reverted];
        Self {
            id: deployment.id,
            version: deployment.version,
            steps: deployment.steps.to_vec(),
            current_step: deployment.current_step as u64,
            originals: original_records(&deployment.originals, apps),
            kill: deployment.kill.to_vec(),
            releases: deployment.releases.to_vec(),
            failure: deployment.failure.as_deref().map(FailureRecord::of),
            reverts: deployment
                .reverts
                .as_ref()
                .map(|reverted| (reverted.id, reverted.failure.as_deref().map(FailureRecord::of))),
            groups: group_records(&deployment.groups),
            after: deployment.after.to_vec(),
            faults: failures.map(|failure| failure?.reported_fault),
            containers: failures.map(|failure| failure?.container.clone()),
            pods: deployment.pods.to_vec(),
            down_members: deployment.down_members.to_vec(),
        }
    }
}

impl Original {
    fn of(original: Option<&KeptVersion>, kept: Option<&Versions>) -> Self {
        match original {
            None => Self::Absent,
            Some(original) if kept.is_some_and(|kept| kept.contains(original)) => {
                Self::ByVersion(original.version)
            }
            Some(original) => Self::Inline(Definition::of_kept(&original.definition)),
        }
    }
}
