//! Restores a state from the records of a snapshot. A record may only refer to records before it.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AppId, GroupId, InstanceId, JobId, Owner, TaskId};
use base::time::Timestamp;
use spec::app::App;
use spec::job::InstanceIdentity;
use spec::task::fault::TaskFault;

use super::definition::Definition;
use super::records::{
    AgentRecord, AppRecord, DeploymentRecord, FailureRecord, GroupsRecord, JobHeader, MastersRecord,
    MoreOfAgent, Original, RootChangeRecord, RunRecord, SnapshotHeader, SnapshotRecord, TaskRecord,
    VolumesRecord, known_definition,
};
use super::{SnapshotError, access, certificates, store};
use crate::model::{
    Agent, AppEntry, Deployment, FeatureLevel, Group, GroupOriginals, LaunchDelay, MasterEntry, Originals,
    PendingRestart, RareFields, Reverted, RootChange, Run, State, Task, TaskFailure, Versions,
};

/// Restores a state from records that are added one after the other.
#[derive(Debug, Default)]
pub(super) struct StateRestorer {
    state: State,
    /// The first record.
    header: Option<SnapshotHeader>,
    job_header: JobHeader,
    /// Number of records of root changes, if there is a record of groups.
    root_changes: Option<u64>,
    /// Number of records of tokens, policies, secrets and the audit log.
    access: u64,
    /// Number of records of hosts with certificates.
    hosts: usize,
    /// Number of records of trees and tags.
    stored: usize,
    /// Number of records of volumes that are still to come.
    volumes_left: u64,
}

impl StateRestorer {
    /// Adds what the next record contains to the state.
    pub(super) fn add_record(&mut self, record: &[u8], format: FeatureLevel) -> Result<(), SnapshotError> {
        let is_first = self.header.is_none();
        match decode_record(record, format)? {
            SnapshotRecord::Header(header) if is_first => {
                self.state = State {
                    index: header.index,
                    now: header.now,
                    cluster_id: header.cluster_id,
                    root_version: header.root_version,
                    next_agent: header.next_agent,
                    ..State::default()
                };
                self.header = Some(header);
            }
            _ if is_first => return Err(SnapshotError::Truncated),
            SnapshotRecord::JobHeader(header) => self.job_header = header,
            SnapshotRecord::Access(record) => {
                self.access = access::restore(&mut self.state.access, record).unwrap_or(self.access);
            }
            SnapshotRecord::Certificates(record) => {
                self.hosts =
                    certificates::restore(&mut self.state.certificates, record).unwrap_or(self.hosts);
            }
            SnapshotRecord::Store(record) => {
                self.stored = store::restore(&mut self.state.store, record).unwrap_or(self.stored);
            }
            SnapshotRecord::Groups(GroupsRecord {
                groups,
                apply_sets,
                root_changes,
                queue_counters,
                last_run_number,
                accounts,
                mirror_defaults,
                machines,
                open_doors,
                memory_estimates,
                past_runs,
                keeps_former_backends,
            }) => {
                if accounts != self.state.usage.len() || past_runs != self.state.history.count() {
                    return Err(SnapshotError::Truncated);
                }
                self.state.last_run_number = last_run_number;
                self.state.queue_counters = queue_counters;
                self.root_changes = Some(root_changes);
                let entry = |group: Group| (group.id.clone(), Arc::new(group));
                self.state.groups = groups.into_iter().map(entry).collect();
                self.state.apply_sets = apply_sets.into_iter().collect();
                self.state.mirror_defaults = mirror_defaults.into_iter().collect();
                self.state.machines.records = machines.into_iter().collect();
                self.state.machines.open_doors = open_doors.into();
                self.state.machines.keeps_former_backends = keeps_former_backends;
                self.state.memory_estimates = memory_estimates.into_iter().collect();
            }
            SnapshotRecord::Volumes(record) => {
                self.volumes_left = record.following;
                restore_volumes(&mut self.state, record);
            }
            record => restore_record(&mut self.state, record)?,
        }
        Ok(())
    }

    /// Returns the state, if all records of the snapshot were added.
    pub(super) fn finish(self, format: FeatureLevel) -> Result<State, SnapshotError> {
        let Self { mut state, header, job_header, root_changes, access, hosts, stored, volumes_left } = self;
        check_counts(&state, &header.ok_or(SnapshotError::Truncated)?, job_header)?;
        if volumes_left > 0
            || access != access::count(&state.access)
            || hosts != state.certificates.hosts.len()
            || stored != store::count(&state.store)
        {
            return Err(SnapshotError::Truncated);
        }
        reserve_volumes(&mut state)?;
        let with_runs: BTreeSet<JobId> = state.runs.keys().map(|run| run.job.clone()).collect();
        with_runs.iter().for_each(|job| state.index_job_use(job));
        if format.is_untagged() {
            state.derive_groups();
        } else if root_changes != Some(state.root_changes.len() as u64) {
            return Err(SnapshotError::Truncated);
        }

        // The state would lose fields when it is written again.
        if state.feature_level().written() < format {
            return Err(inconsistent("one of its masters does not read its format"));
        }
        Ok(state)
    }
}

fn decode_record(record: &[u8], format: FeatureLevel) -> Result<SnapshotRecord, SnapshotError> {
    match SnapshotRecord::decode(record, format) {
        Ok((record, [])) => Ok(record),
        Ok(_) => Err(inconsistent("a record has bytes after its last field")),
        Err(error) => Err(inconsistent(format!("a record cannot be read: {error}"))),
    }
}

fn inconsistent(why: impl Into<String>) -> SnapshotError {
    SnapshotError::Inconsistent(why.into())
}

fn check_counts(state: &State, header: &SnapshotHeader, jobs: JobHeader) -> Result<(), SnapshotError> {
    let State { agents, apps, tasks, deployments, .. } = state;
    let found =
        [agents.len(), apps.len(), tasks.len(), deployments.len(), state.jobs.len(), state.runs.len()];
    let promised = [header.agents, header.apps, header.tasks, header.deployments, jobs.jobs, jobs.runs];
    if found.map(|count| count as u64) == promised { Ok(()) } else { Err(SnapshotError::Truncated) }
}

fn restore_volumes(state: &mut State, record: VolumesRecord) {
    state.volumes.extend(record.claims.into_iter().map(|claim| (claim.key(), claim)));
    for (agent, key) in record.released {
        state.released_volumes.entry(agent).or_default().insert(key);
    }
}

/// Reserves what the claims of volumes hold. That has to wait until the agents are known: the records of the claims come before
/// theirs, because tasks need to know their claims.
fn reserve_volumes(state: &mut State) -> Result<(), SnapshotError> {
    for (key, claim) in &state.volumes {
        let agent = state.agents.get_mut(&claim.agent).map(Arc::make_mut);
        let agent = agent.ok_or_else(|| inconsistent(format!("the volumes {key} have no agent")))?;
        agent.reserved = agent.reserved.plus(&claim.reserved);
    }
    Ok(())
}

fn restore_record(state: &mut State, record: SnapshotRecord) -> Result<(), SnapshotError> {
    match record {
        SnapshotRecord::Header(_)
        | SnapshotRecord::JobHeader(_)
        | SnapshotRecord::Groups(_)
        | SnapshotRecord::Access(_)
        | SnapshotRecord::Certificates(_)
        | SnapshotRecord::Store(_)
        | SnapshotRecord::Volumes(_) => {
            return Err(inconsistent("it has two headers"));
        }
        SnapshotRecord::RootChange(record) => {
            if state.root_changes.back().is_some_and(|last| last.before >= record.before) {
                return Err(inconsistent("versions of the groups are out of order"));
            }
            let RootChangeRecord { before, apps, groups, bytes } = record;
            let change =
                RootChange { before, apps: originals(state, apps)?, groups: group_originals(groups), bytes };
            state.root_changes.push_back(Arc::new(change));
            state.root_changes_bytes = state.root_changes_bytes.saturating_add(bytes);
        }
        SnapshotRecord::Masters(MastersRecord { last_master, masters }) => {
            state.last_master = last_master;
            let entry = |(id, ticket, info)| (id, Arc::new(MasterEntry { id, ticket, info }));
            state.masters = masters.into_iter().map(entry).collect();
        }
        SnapshotRecord::IngressPage((key, page)) => drop(state.ingress_pages.insert(key, page)),
        SnapshotRecord::Trust(trust) => state.trust = trust,
        SnapshotRecord::Alerting(record) => super::alerts::restore(&mut state.alerting, record),
        SnapshotRecord::Releases(group, releases) => drop(state.group_releases.insert(group, releases)),
        SnapshotRecord::Expiry(group, expiry) => drop(state.expiries.insert(group, expiry)),
        SnapshotRecord::Usage(account, days) => drop(state.usage.insert(account, days)),
        SnapshotRecord::PastRun(serial, record) => state.history.put(serial, &record),
        SnapshotRecord::Backups(backups) => state.backups = Some(backups),
        SnapshotRecord::Network(network) => state.network = Some(network),
        SnapshotRecord::Agent(record) => {
            let agent = agent(record);
            state.count_capacity(&agent, true);
            state.agents.insert(agent.id.clone(), Arc::new(agent));
        }
        SnapshotRecord::App(mut record) => {
            let claimed_at = std::mem::take(&mut record.claimed_at);
            let entry = entry(record)?;
            let (app, is_removed) = (entry.app.clone(), entry.is_removed);
            state.apps.insert(app.id.clone(), Arc::new(entry));
            if !is_removed {
                state.index_app(None, Some(&app));
                state.routing.restore(&app, claimed_at, state.feature_level());
                state.index_agents_of(&app);
            }
        }
        SnapshotRecord::Job(job) => state.insert_job(job),
        SnapshotRecord::Unused(never) => match never {},
        SnapshotRecord::Run(record) => {
            let run = run(state, *record)?;
            state.runs.insert(run.info.id.clone(), Arc::new(run));
        }
        SnapshotRecord::Task(record) => {
            let task = task(state, record)?;
            state.insert_task(task);
        }
        SnapshotRecord::Deployment(record) => {
            // Locks are derived in the order of the records; another order could yield other locks.
            if state.deployments.keys().next_back().is_some_and(|last| *last >= record.id) {
                return Err(inconsistent("deployments are out of order"));
            }
            let deployment = deployment(state, record)?;
            state.put_deployment(Arc::new(deployment));
        }
    }
    Ok(())
}

fn run(state: &State, record: RunRecord) -> Result<Run, SnapshotError> {
    let RunRecord { info, job, retry_at, stop, gang, images } = record;
    let previous = state.runs.values().next_back().map(|run| &**run);
    let job = job.or_else(|| known_definition(&info.id, previous, &state.jobs).cloned());
    let job = job.ok_or_else(|| inconsistent(format!("run {} has no definition", info.id)))?;
    Ok(Run { info, job, retry_at, stop, gang, images })
}

fn agent(record: AgentRecord) -> Agent {
    let MoreOfAgent { names_withdrawn, scheduling, scheduling_since, names_withdrawn_at, former_backends } =
        record.more;
    let new = Agent::new(record.id, record.info, record.since);
    Agent {
        presence: record.presence,
        names_withdrawn,
        names_withdrawn_at,
        scheduling,
        scheduling_since,
        former_backends: former_backends.into_iter().collect(),
        ..new
    }
}

fn entry(record: AppRecord) -> Result<AppEntry, SnapshotError> {
    let versions: Vec<Arc<App>> = record.versions.into_iter().map(Definition::into_app).collect();
    let current = versions.iter().find(|app| app.version == record.current).cloned();
    let current = current.ok_or_else(|| inconsistent("an app has no definition"))?;
    if versions.iter().any(|version| version.id != current.id) {
        return Err(inconsistent(format!("{} has versions of another app", current.id)));
    }
    let versions =
        Versions::new(versions).ok_or_else(|| inconsistent("versions of an app are out of order"))?;
    let (mut faults, mut containers) = (record.faults.into_iter(), record.containers.into_iter());
    let last_failure = record.last_failure.map(FailureRecord::from).into_iter();
    Ok(AppEntry {
        versions,
        is_removed: record.is_removed,
        stable_version: record.stable,
        earlier_stable: record.earlier_stable,
        recovered: record.recovered,
        rejected: record.rejected,
        partial: record.partial,
        inputs: record.inputs,
        served_until: record.served_until,
        delay: record.delay.map(|(millis, since)| LaunchDelay {
            millis,
            since,
            grown_at: record.delay_grown_at,
            begun_at: record.delay_begun_at,
        }),
        pending_restarts: record
            .pending_restarts
            .into_iter()
            .map(|(uuid, incarnation)| PendingRestart { uuid, incarnation })
            .collect(),
        failures: last_failure
            .chain(record.failures)
            .map(|one| failure(one, faults.next().flatten(), containers.next().flatten()))
            .collect(),
        memory_kills: record.memory_kills,
        failure_counts: record.failure_counts.into(),
        restarts: record.restarts,
        evictions: record.evictions,
        scale_decisions: record.scale_decisions.into(),
        was_behind_traefik: record.was_behind_traefik,
        scheduled_runs: record.scheduled_runs.map(Box::new),
        forced_stop: record.forced_stop.map(Arc::new),
        ..AppEntry::new(current)
    })
}

fn failure(
    record: FailureRecord,
    reported_fault: Option<TaskFault>,
    container: Option<String>,
) -> Arc<TaskFailure> {
    let FailureRecord { task, host, agent, message, state, at, version, cause, exit_code } = record;
    Arc::new(TaskFailure {
        task,
        host,
        agent,
        message,
        state,
        at,
        version,
        cause,
        exit_code,
        reported_fault,
        container,
    })
}

/// Restores a task with the app and agent ids that the state already holds, so that a million tasks share
/// their memory.
fn task(state: &State, record: TaskRecord) -> Result<Task, SnapshotError> {
    let TaskId { instance: InstanceId { owner, uuid }, incarnation } = record.id;
    let (owner, app, identity) = match owner {
        Owner::App(id) => {
            let app = definition(state, &id, record.version)?;
            let identity =
                record.instance.and_then(|(index, attempt)| InstanceIdentity::of_app(&app, index, attempt));
            (app.id.clone().into(), app, identity.map(Arc::new))
        }
        Owner::Run(id) => {
            let run = state.runs.get(&*id).ok_or_else(|| inconsistent(format!("a task has no run {id}")))?;
            let owner = run.info.id.clone().into();
            match record.instance {
                Some((rank, attempt)) => {
                    let (app, identity) = instance(state, run, rank, attempt)
                        .ok_or_else(|| inconsistent(format!("{id} has no instance {rank}")))?;
                    (owner, app, Some(identity))
                }
                None => {
                    let task = TaskId { instance: InstanceId { owner, uuid }, incarnation };
                    let app = Arc::new(run.definition_of(&task));
                    (task.instance.owner, app, None)
                }
            }
        }
    };
    let id = TaskId { instance: InstanceId { owner, uuid }, incarnation };
    let agent = state.agents.get(&record.agent);
    let agent = agent.ok_or_else(|| inconsistent(format!("{id} has no agent")))?;
    let of_job = id.run().zip(identity.as_ref()).filter(|_| app.has_persistent_volumes());
    let claim = of_job.and_then(|(run, identity)| state.job_claim(&run.job, &identity.name()));
    Ok(Task {
        rare: RareFields::new(claim.and_then(|claim| claim.job_key.clone()), record.containers.into())
            .with_restarts(record.restarts)
            .with_primary_term(record.primary_term)
            .with_primary_failure(record.primary_failure)
            .with_original_staged_at(record.original_staged_at),
        agent: agent.id.clone(),
        is_migrating: false,
        app,
        id,
        host_ports: record.host_ports.into(),
        devices: record.devices.into(),
        condition: record.condition,
        goal: record.goal,
        kill_delayed: record.kill_delayed,
        staged_at: record.staged_at,
        started_at: record.started_at,
        checks_passed_at: record.checks_passed_at,
        condition_since: record.since,
        addresses: record.addresses.into(),
        health: record.health.into(),
        readiness: record.readiness.into(),
        seq: record.seq,
        watched_since: record.watched_since,
        progress: record.progress.as_str().into(),
        image_check: record.image_check,
        identity,
        waits_to_start: record.waits_to_start,
        notice: record.notice,
        evicted: record.evicted,
        memory_kills: record.memory_kills,
    })
}

/// Returns the definition and the identity of an instance of a run with roles. The instances of a role share their
/// definition.
fn instance(state: &State, run: &Run, rank: u32, attempt: u32) -> Option<(Arc<App>, Arc<InstanceIdentity>)> {
    let ((role, _), identity) = run.job.role_of(rank).zip(run.job.identity(rank, attempt))?;
    let before = rank.checked_sub(1).and_then(|before| state.tasks.get(&run.task_id(before)));
    let is_same_role = |other: &InstanceIdentity| other.role == identity.role;
    let shared = before.filter(|task| task.identity.as_deref().is_some_and(is_same_role));
    let app = shared.map(|task| task.app.clone());
    Some((app.unwrap_or_else(|| run.job.role_definition(&run.info.id, role).into()), identity.into()))
}

fn definition(state: &State, app: &AppId, version: Timestamp) -> Result<Arc<App>, SnapshotError> {
    let found = state.apps.get(app).and_then(|entry| entry.definition_at(version));
    found.cloned().ok_or_else(|| no_version(app, version))
}

fn no_version(app: &AppId, version: Timestamp) -> SnapshotError {
    inconsistent(format!("{app} has no version {version}"))
}

fn group_originals(groups: Vec<(GroupId, Option<Group>)>) -> GroupOriginals {
    groups.into_iter().map(|(id, group)| (id, group.map(Arc::new))).collect()
}

fn originals(state: &State, records: Vec<(AppId, Original)>) -> Result<Originals, SnapshotError> {
    let kept = |app: &AppId, version| {
        // There may be many thousands, so they stay packed.
        let found = state.apps.get(app).and_then(|entry| entry.versions.kept_version(version));
        found.ok_or_else(|| no_version(app, version))
    };
    let original = |(id, original): (AppId, Original)| {
        let original = match original {
            Original::Absent => None,
            Original::ByVersion(version) => Some(kept(&id, version)?),
            Original::Inline(definition) => Some(definition.into_app().into()),
        };
        Ok((id, original))
    };
    records.into_iter().map(original).collect()
}

fn deployment(state: &State, record: DeploymentRecord) -> Result<Deployment, SnapshotError> {
    let current = usize::try_from(record.current_step).ok().filter(|current| *current < record.steps.len());
    let [container, reverted_container] = record.containers;
    Ok(Deployment {
        current_step: current.ok_or_else(|| inconsistent(format!("deployment {} has no step", record.id)))?,
        id: record.id,
        version: record.version,
        steps: record.steps.into(),
        originals: originals(state, record.originals)?,
        groups: group_originals(record.groups),
        kill: record.kill.into(),
        releases: record.releases.into(),
        failure: record.failure.map(|failure| self::failure(failure, record.faults[0], container)),
        reverts: record.reverts.map(|(id, failure)| {
            Arc::new(Reverted {
                id,
                failure: failure.map(|failure| self::failure(failure, record.faults[1], reverted_container)),
            })
        }),
        after: record.after.into(),
        pods: record.pods.into(),
        down_members: record.down_members.into(),
    })
}
