//! The part of the state that the holder of an access token for a group sees. Handlers read it like the whole state, so
//! that lists, counts and single objects all leave out the same things.

use std::borrow::Cow;
use std::sync::Arc;

use base::ids::{AppId, GroupId, JobId, RunId, TaskId};
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet, Vector};
use spec::task::volumes::VolumeKey;

use crate::model::apps::group::below;
use crate::model::{
    Access, AppEntry, AppliedEntry, AppsByName, AuditLog, Deployment, Event, Eviction, Group, Holdings,
    JobEntry, Reverted, Run, State, Task, TreeStore, VolumeClaim, secret_group,
};

impl State {
    /// Returns the state without the apps, jobs and groups outside of a group. Agents and masters stay. Earlier versions
    /// of groups are left out. The cost grows with what is in the group, and with the numbers of groups, jobs and deployments.
    pub fn visible_in(&self, group: &GroupId) -> Self {
        let own = self.apps.get_key_value(group.as_str());
        let apps: OrdMap<_, _> = below(&self.apps, group.as_str())
            .chain(own)
            .map(|(id, entry)| (id.clone(), visible_app(entry, group)))
            .collect();
        let runs = self.runs.keys().filter(|run| group.contains(&run.job.path()));
        let of_runs = runs.flat_map(|run| self.tasks_of_run(run));
        let tasks = apps.keys().flat_map(|app| self.tasks_of(app)).chain(of_runs);
        let tasks: OrdMap<TaskId, Arc<Task>> = tasks.map(|task| (task.id.clone(), task.clone())).collect();
        let condition_counts = tasks.values().map(|task| task.condition).collect();
        // The largest tables are complete already, without a search of all apps and tasks.
        let earlier = Self { apps: self.apps.clone(), tasks: self.tasks.clone(), ..Self::default() };
        self.visible_after(&earlier, Self { apps, tasks, condition_counts, ..Self::default() }, group)
    }

    /// Returns the same as [`Self::visible_in`], given an `earlier` state and what was `visible` of that. The cost grows with the
    /// differences between the two states.
    pub fn visible_after(&self, earlier: &Self, visible: Self, group: &GroupId) -> Self {
        let tasks = filtered(visible.tasks.clone(), &earlier.tasks, &self.tasks, |task| {
            group.contains(&task.instance.owner.path())
        });
        let groups = updated(visible.groups, &earlier.groups, &self.groups, |id, one| {
            let is_visible = group.contains(id.as_str()) || id.contains(group.as_str());
            is_visible.then(|| visible_group(one, group))
        });
        let deployments = updated(visible.deployments, &earlier.deployments, &self.deployments, |_, one| {
            Some(Arc::new(visible_deployment(one, group))).filter(|one| one.actions().next().is_some())
        });
        let is_below = |path: &Arc<str>| group.contains(path) && **path != *group.as_str();
        let is_usable = |other: &GroupId| group.contains(other.as_str()) || other.contains(group.as_str());
        let of_app = |app: &AppId| group.contains(app.as_str());
        let of_job = |job: &JobId| group.contains(&job.path());
        let of_run = |run: &RunId| group.contains(&run.job.path());
        let of_volume = |_: &VolumeKey, claim: &Arc<VolumeClaim>| {
            group.contains(&claim.task.instance.owner.path()).then(|| claim.clone())
        };
        let (progress, earlier_progress) = (visible.dependency_progress, &earlier.dependency_progress);
        Self {
            index: self.index,
            now: self.now,
            cluster_id: self.cluster_id,
            root_version: self.root_version,
            next_agent: self.next_agent,
            last_run_number: self.last_run_number,
            last_master: self.last_master,
            masters: self.masters.clone(),
            trust: self.trust.clone(),
            certificates: match &self.certificates.ingress.hook_job {
                Some(job) if !of_job(job) => {
                    let mut certificates = self.certificates.clone();
                    Arc::make_mut(&mut certificates).ingress.hook_job = None;
                    certificates
                }
                _ => self.certificates.clone(),
            },
            network: self.network.clone(),
            backups: self.backups.clone(),
            store: TreeStore {
                trees: filtered(visible.store.trees, &earlier.store.trees, &self.store.trees, |key| {
                    is_usable(&key.group)
                }),
                images: filtered(visible.store.images, &earlier.store.images, &self.store.images, |tag| {
                    is_usable(&tag.group)
                }),
            },
            access: self.access.visible_after(&earlier.access, visible.access, group),
            groups,
            alerting: self.alerting.visible_after(&earlier.alerting, visible.alerting, group),
            root_changes: Vector::new(),
            root_changes_bytes: 0,
            group_releases: filtered(
                visible.group_releases,
                &earlier.group_releases,
                &self.group_releases,
                |id| group.contains(id.as_str()),
            ),
            expiries: filtered(visible.expiries, &earlier.expiries, &self.expiries, is_usable),
            apply_sets: filtered(visible.apply_sets, &earlier.apply_sets, &self.apply_sets, is_below),
            // Only `apply` reads them.
            mirror_defaults: OrdMap::new(),
            agents: self.agents.clone(),
            machines: self.machines.clone(),
            memory_estimates: filtered(
                visible.memory_estimates,
                &earlier.memory_estimates,
                &self.memory_estimates,
                of_app,
            ),
            jobs: updated(visible.jobs, &earlier.jobs, &self.jobs, |id, entry| {
                of_job(id).then(|| visible_job(entry, group))
            }),
            volumes: updated(visible.volumes, &earlier.volumes, &self.volumes, of_volume),
            released_volumes: OrdMap::new(),
            gang_counts: filtered(visible.gang_counts, &earlier.gang_counts, &self.gang_counts, of_run),
            deployments,
            locks: filtered(visible.locks, &earlier.locks, &self.locks, of_app),
            awaited_deployments: OrdSet::new(),
            service_ports: self.service_ports.clone(),
            apps_by_dns_name: AppsByName::default(),
            apps_by_volume: self.apps_by_volume.visible_after(
                &earlier.apps_by_volume,
                visible.apps_by_volume,
                group,
            ),
            apps_by_shared_volume: self.apps_by_shared_volume.visible_after(
                &earlier.apps_by_shared_volume,
                visible.apps_by_shared_volume,
                group,
            ),
            routing: self.routing.clone(),
            ingress_pages: filtered(
                visible.ingress_pages,
                &earlier.ingress_pages,
                &self.ingress_pages,
                |(id, _)| is_usable(id),
            ),
            per_agent: filtered(visible.per_agent, &earlier.per_agent, &self.per_agent, of_app),
            group_use: OrdMap::new(),
            job_use: OrdMap::new(),
            dependents: OrdMap::new(),
            dependency_progress: filtered(progress, earlier_progress, &self.dependency_progress, of_job),
            condition_counts: visible.condition_counts.after(&visible.tasks, &tasks),
            apps: updated(visible.apps, &earlier.apps, &self.apps, |id, entry| {
                of_app(id).then(|| visible_app(entry, group))
            }),
            runs: updated(visible.runs, &earlier.runs, &self.runs, |id, run| {
                of_run(id).then(|| visible_run(run, group))
            }),
            holdings: self.holdings.visible_after(&earlier.holdings, visible.holdings, group),
            history: self.history.visible_in(group),
            queue_counters: self.queue_counters,
            usage: filtered(visible.usage, &earlier.usage, &self.usage, |(of, _)| {
                group.contains(of.as_str())
            }),
            tasks,
        }
    }
}

// Like definitions, these are equal to themselves. `Arc` therefore compares the addresses first, and a search for differences
// does not read what has stayed the same.
impl Eq for AppEntry {}
impl Eq for Deployment {}
impl Eq for JobEntry {}
impl Eq for Run {}
impl Eq for Task {}

/// Returns the visible part of the table `now`, given the table `earlier` and what was `visible` of that. `show` returns a
/// value as clients see it; `None` if they do not.
fn updated<K: Ord + Clone, V: PartialEq + Clone>(
    mut visible: OrdMap<K, V>,
    earlier: &OrdMap<K, V>,
    now: &OrdMap<K, V>,
    show: impl Fn(&K, &V) -> Option<V>,
) -> OrdMap<K, V> {
    for difference in earlier.diff(now) {
        let (key, shown) = match difference {
            DiffItem::Add(key, value) | DiffItem::Update { new: (key, value), .. } => (key, show(key, value)),
            DiffItem::Remove(key, _) => (key, None),
        };
        match shown {
            Some(value) => drop(visible.insert(key.clone(), value)),
            // Even the removal of what is not there would copy a part of the table.
            None if visible.contains_key(key) => drop(visible.remove(key)),
            None => {}
        }
    }
    visible
}

/// Like [`updated`], for a table of which clients see some entries as they are.
fn filtered<K: Ord + Clone, V: PartialEq + Clone>(
    visible: OrdMap<K, V>,
    earlier: &OrdMap<K, V>,
    now: &OrdMap<K, V>,
    is_visible: impl Fn(&K) -> bool,
) -> OrdMap<K, V> {
    updated(visible, earlier, now, |key, value| is_visible(key).then(|| value.clone()))
}

impl AppliedEntry {
    /// Returns the entry without the events of apps and jobs outside of a group.
    pub fn visible_in(&self, group: &GroupId) -> Cow<'_, Self> {
        if group.is_root() {
            return Cow::Borrowed(self);
        }
        let events = self.events.iter().filter_map(|event| visible_event(event, group)).collect();
        Cow::Owned(Self { events, index: self.index, previous_index: self.previous_index, at: self.at })
    }
}

impl Event {
    /// Returns the event as clients of a group see it; `None` if it is about an app or a job outside of the group.
    pub fn visible_in(&self, group: &GroupId) -> Option<Cow<'_, Self>> {
        if group.is_root() { Some(Cow::Borrowed(self)) } else { visible_event(self, group).map(Cow::Owned) }
    }
}

fn visible_event(event: &Event, group: &GroupId) -> Option<Event> {
    let of = |deployment: &Deployment| {
        Some(Arc::new(visible_deployment(deployment, group)))
            .filter(|visible| visible.actions().next().is_some())
    };
    let is_visible = match event {
        Event::AppRemoved { app } => group.contains(app.id.as_str()),
        Event::AppPut { id, .. }
        | Event::AppRequested { id, .. }
        | Event::AppGone { id }
        | Event::DelayChanged { id } => group.contains(id.as_str()),
        Event::GroupChanged { id: changed, .. } => {
            group.contains(changed.as_str()) || changed.contains(group.as_str())
        }
        Event::TaskPlaced { task }
        | Event::TaskStartable { task }
        | Event::TaskKill { task, .. }
        | Event::TaskChanged { task, .. }
        | Event::TaskHealth { task, .. }
        | Event::TaskEnded { task, .. }
        | Event::TaskExpunged { task } => group.contains(&task.id.instance.owner.path()),
        Event::TaskUnknown { id: task, .. } | Event::TaskUnknownEnded { id: task, .. } => {
            group.contains(&task.instance.owner.path())
        }
        Event::PlacementDropped { owner, .. } => group.contains(&owner.path()),
        Event::AgentJoined { .. }
        | Event::AgentLost { .. }
        | Event::NamesChanged { .. }
        | Event::SchedulingChanged { .. }
        | Event::AgentForgotten { .. }
        | Event::TimeSetBack
        | Event::OpeningsChanged
        | Event::PortsReleased
        | Event::MastersChanged => true,
        Event::DeploymentStarted { deployment } => {
            return of(deployment).map(|deployment| Event::DeploymentStarted { deployment });
        }
        Event::StepStarted { deployment } => {
            return of(deployment).map(|deployment| Event::StepStarted { deployment });
        }
        Event::DeploymentStopped { deployment } => {
            return of(deployment).map(|deployment| Event::DeploymentStopped { deployment });
        }
        Event::StepDone { deployment } => {
            return of(deployment).map(|deployment| Event::StepDone { deployment });
        }
        Event::DeploymentDone { deployment } => {
            return of(deployment).map(|deployment| Event::DeploymentDone { deployment });
        }
        Event::DeploymentCancelled { deployment, by } => {
            return of(deployment).map(|deployment| Event::DeploymentCancelled { deployment, by: *by });
        }
        Event::Evicted { eviction } if group.contains(&eviction.task.instance.owner.path()) => {
            return Some(Event::Evicted { eviction: visible_eviction(eviction, group) });
        }
        Event::Evicted { .. } => false,
        Event::Autoscaled { id, .. } => group.contains(id.as_str()),
        Event::QuotaChanged { group: changed } => {
            group.contains(changed.as_str()) || changed.contains(group.as_str())
        }
        Event::JobChanged { id } => group.contains(&id.path()),
        Event::RunChanged { run } => group.contains(&run.job.id.path()),
        Event::RunEnded { run } => group.contains(&run.info.id.job.path()),
    };
    is_visible.then(|| event.clone())
}

impl Access {
    /// Returns the policies that apply in a group, and the secrets that its apps can have, given what was `visible` `earlier`.
    fn visible_after(&self, earlier: &Self, visible: Self, group: &GroupId) -> Self {
        let concerns = |other: &GroupId| other.contains(group.as_str()) || group.contains(other.as_str());
        let has_secret = |name: &Arc<str>| secret_group(name).is_some_and(|other| concerns(&other));
        Self {
            requires_tokens: self.requires_tokens,
            tokens: OrdMap::new(),
            policies: filtered(visible.policies, &earlier.policies, &self.policies, concerns),
            quotas: filtered(visible.quotas, &earlier.quotas, &self.quotas, concerns),
            secrets: filtered(visible.secrets, &earlier.secrets, &self.secrets, has_secret),
            protected: self.protected.iter().filter(|other| concerns(other)).cloned().collect(),
            openings: self.openings.clone(),
            audit: AuditLog::default(),
        }
    }
}

impl crate::model::Alerting {
    /// Returns what is about a group, given what was `visible` `earlier`.
    fn visible_after(&self, earlier: &Self, visible: Self, group: &GroupId) -> Self {
        // A silence of a machine, or of a group around this one, also holds back its notifications.
        let applies = |subject: &String| {
            !subject.starts_with('/')
                || group.contains(subject)
                || GroupId::parse(subject).is_ok_and(|other| other.contains(group.as_str()))
        };
        Self {
            channels: updated(visible.channels, &earlier.channels, &self.channels, |_, channel| {
                group.contains(&channel.subject).then(|| channel.clone())
            }),
            silences: filtered(visible.silences, &earlier.silences, &self.silences, applies),
            incidents: updated(visible.incidents, &earlier.incidents, &self.incidents, |path, own| {
                group
                    .contains(path)
                    .then(|| Arc::new(own.iter().map(crate::model::Incident::without_reason).collect()))
            }),
        }
    }
}

impl Holdings {
    /// Returns the sums of the groups in and around a group, given what was `visible` `earlier`.
    fn visible_after(&self, earlier: &Self, visible: Self, group: &GroupId) -> Self {
        let concerns = |other: &GroupId| other.contains(group.as_str()) || group.contains(other.as_str());
        Self {
            shares: filtered(visible.shares, &earlier.shares, &self.shares, concerns),
            in_quotas: filtered(visible.in_quotas, &earlier.in_quotas, &self.in_quotas, concerns),
            of_submitters: filtered(
                visible.of_submitters,
                &earlier.of_submitters,
                &self.of_submitters,
                |(of, _)| group.contains(of.as_str()),
            ),
            capacity: self.capacity,
        }
    }
}

/// Returns an eviction without the name of what has caused it, if that is outside of a group.
fn visible_eviction(eviction: &Eviction, group: &GroupId) -> Arc<Eviction> {
    let by = eviction.by.clone().filter(|by| group.contains(&by.path()));
    Arc::new(Eviction { by, ..eviction.clone() })
}

fn hide_evictors(history: &mut Vector<Arc<Eviction>>, group: &GroupId) {
    history.iter_mut().for_each(|eviction| *eviction = visible_eviction(eviction, group));
}

fn visible_app(entry: &Arc<AppEntry>, group: &GroupId) -> Arc<AppEntry> {
    let mut entry = entry.clone();
    if !entry.evictions.is_empty() {
        hide_evictors(&mut Arc::make_mut(&mut entry).evictions, group);
    }
    entry
}

fn visible_run(run: &Arc<Run>, group: &GroupId) -> Arc<Run> {
    let mut run = run.clone();
    if !run.info.evictions.is_empty() {
        hide_evictors(&mut Arc::make_mut(&mut run).info.evictions, group);
    }
    run
}

fn visible_job(entry: &Arc<JobEntry>, group: &GroupId) -> Arc<JobEntry> {
    let mut entry = entry.clone();
    if entry.successes.latest.iter().chain(&entry.failures.latest).any(|run| !run.info.evictions.is_empty()) {
        let JobEntry { successes, failures, .. } = Arc::make_mut(&mut entry);
        let ended = successes.latest.iter_mut().chain(failures.latest.iter_mut());
        ended.for_each(|run| hide_evictors(&mut Arc::make_mut(run).info.evictions, group));
    }
    entry
}

/// Returns a group as clients of the group `within` see it. A group around `within` may depend on groups that they do not see.
fn visible_group(group: &Arc<Group>, within: &GroupId) -> Arc<Group> {
    let is_visible = |id: &GroupId| within.contains(id.as_str());
    if is_visible(&group.id) || group.dependencies.iter().all(is_visible) {
        return group.clone();
    }
    let mut visible = Group::clone(group);
    visible.dependencies.retain(is_visible);
    Arc::new(visible)
}

/// Returns a deployment without the apps outside of a group.
fn visible_deployment(deployment: &Deployment, group: &GroupId) -> Deployment {
    let visible_revert = |reverted: &Arc<Reverted>| {
        let failed_app = reverted.failure.as_ref().and_then(|failure| failure.task.app());
        if failed_app.is_some_and(|app| group.contains(app.as_str())) {
            return reverted.clone();
        }
        Arc::new(Reverted { id: reverted.id, failure: None })
    };
    Deployment {
        reverts: deployment.reverts.as_ref().map(visible_revert),
        ..deployment.part_of(|app| group.contains(app.as_str()))
    }
}
