//! Invariants that every state meets, whatever was proposed, for tests and the simulator. Each violation is
//! reported as one sentence. One violation can happen without a bug: an agent that registers again with less
//! capacity than its tasks have reserved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, AppId, GroupId, JobId, Owner, RunId, TaskId};
use imbl::{OrdMap, OrdSet};
use spec::app::App;
use spec::app::devices::DeviceId;
use spec::limits::FAILURES_MAX;
use spec::primitives::resources::Resources;
use spec::task::volumes::VolumeKey;

use crate::apply::service_ports;
use crate::limits::{
    ACCESS_TOKENS_MAX, AUDIT_CHANGES_MAX, AUDIT_REFUSALS_MAX, GROUP_POLICIES_MAX, GROUP_VERSIONS_MAX,
    JOIN_TOKENS_MAX, QUOTAS_MAX, SECRETS_MAX,
};
use crate::model::{
    Access, AccessRole, Agent, AppEntry, AppliedEntry, Condition, DeploymentAction, Event, GangCounts, Goal,
    Group, JobEntry, Lock, Presence, Run, Scheduling, State, StopReason, Task, VolumeClaim, VolumeCopy,
    groups_around, max_capacity, stored_bytes,
};
use crate::past::OldRule;

/// Returns a sentence for each broken invariant; none if the state is valid.
pub fn broken_invariants(state: &State) -> Vec<String> {
    let mut found = Vec::new();
    state.tasks.iter().for_each(|(id, task)| check_task(state, id, task, &mut found));
    check_indexes(state, &mut found);
    check_per_agent(state, &mut found);
    check_conditions(state, &mut found);
    check_agents(state, &mut found);
    check_holdings(state, &mut found);
    state.volumes.iter().for_each(|(key, claim)| check_claim(state, key, claim, &mut found));
    state.apps.iter().for_each(|(id, entry)| check_app(state, id, entry, &mut found));
    let has_groups = !state.follows(OldRule::ImpliedGroups);
    state.groups.iter().for_each(|(id, group)| check_group(state, id, group, has_groups, &mut found));
    check_root_changes(state, &mut found);
    check_service_ports(state, &mut found);
    check_app_indexes(state, &mut found);
    check_deployments(state, &mut found);
    state.jobs.iter().for_each(|(id, entry)| check_job(state, id, entry, &mut found));
    state.runs.iter().for_each(|(id, run)| check_run(state, id, run, &mut found));
    require(&mut found, state.history.is_bounded(), || "the history of runs is too large".to_owned());
    check_dependents(state, &mut found);
    check_trust(state, &mut found);
    check_access(state, &mut found);
    found
}

/// Returns what [`broken_invariants`] does, for a state that follows `before`, which had none. If an entry has changed only
/// the trust store or the access records, as a refused request does, nothing else is checked again.
pub fn broken_invariants_since(before: &State, state: &State) -> Vec<String> {
    if !shares_entities(before, state) {
        return broken_invariants(state);
    }
    let mut found = Vec::new();
    check_trust(state, &mut found);
    check_access(state, &mut found);
    found
}

/// Whether everything else than the trust store and the access records is one and the same in both states. A part that was
/// written again counts as different, even if it is equal.
fn shares_entities(before: &State, state: &State) -> bool {
    let State {
        index: _,
        now,
        cluster_id: _,
        root_version,
        next_agent: _,
        last_run_number: _,
        last_master: _,
        masters,
        trust: _,
        certificates: _,
        store: _,
        network: _,
        access: _,
        apps,
        groups,
        root_changes,
        root_changes_bytes: _,
        apply_sets,
        mirror_defaults,
        machines: _,
        memory_estimates,
        tasks,
        agents,
        jobs,
        runs,
        volumes,
        released_volumes,
        deployments,
        locks,
        awaited_deployments,
        service_ports,
        apps_by_dns_name,
        apps_by_volume,
        apps_by_shared_volume,
        routing,
        per_agent,
        group_use,
        job_use,
        dependents,
        dependency_progress,
        gang_counts,
        condition_counts,
        holdings,
        queue_counters: _,
        usage: _,
        history: _,
        group_releases: _,
        expiries: _,
        ingress_pages: _,
        alerting: _,
        backups: _,
    } = before;
    // Invariants bound other times by this one, which only grows.
    *now <= state.now
        && *root_version == state.root_version
        && *condition_counts == state.condition_counts
        && root_changes.len() == state.root_changes.len()
        && root_changes.iter().zip(&state.root_changes).all(|(one, other)| Arc::ptr_eq(one, other))
        && *holdings == state.holdings
        && masters.ptr_eq(&state.masters)
        && apps.ptr_eq(&state.apps)
        && groups.ptr_eq(&state.groups)
        && apply_sets.ptr_eq(&state.apply_sets)
        && mirror_defaults.ptr_eq(&state.mirror_defaults)
        && memory_estimates.ptr_eq(&state.memory_estimates)
        && tasks.ptr_eq(&state.tasks)
        && agents.ptr_eq(&state.agents)
        && jobs.ptr_eq(&state.jobs)
        && runs.ptr_eq(&state.runs)
        && volumes.ptr_eq(&state.volumes)
        && released_volumes.ptr_eq(&state.released_volumes)
        && deployments.ptr_eq(&state.deployments)
        && locks.ptr_eq(&state.locks)
        && awaited_deployments.ptr_eq(&state.awaited_deployments)
        && service_ports.ptr_eq(&state.service_ports)
        && apps_by_dns_name.ptr_eq(&state.apps_by_dns_name)
        && apps_by_volume.ptr_eq(&state.apps_by_volume)
        && apps_by_shared_volume.ptr_eq(&state.apps_by_shared_volume)
        && routing.ptr_eq(&state.routing)
        && per_agent.ptr_eq(&state.per_agent)
        && group_use.ptr_eq(&state.group_use)
        && job_use.ptr_eq(&state.job_use)
        && dependents.ptr_eq(&state.dependents)
        && dependency_progress.ptr_eq(&state.dependency_progress)
        && gang_counts.ptr_eq(&state.gang_counts)
}

/// Returns the broken invariants of the entry that was just applied. No cordoned agent got a task, and no app
/// that got tasks may have more than it is allowed to. Apps that were changed in the same entry, or whose tasks
/// came back, are left out, since they may have more.
pub fn broken_invariants_after(state: &State, applied: &AppliedEntry) -> Vec<String> {
    let mut placed: BTreeMap<&AppId, _> = BTreeMap::new();
    let mut others: BTreeSet<&AppId> = BTreeSet::new();
    for event in &applied.events {
        match event {
            Event::TaskPlaced { task } => placed.extend(task.id.app().map(|app| (app, task.app.version))),
            Event::TaskChanged { task, .. } => others.extend(task.id.app()),
            Event::AppPut { id, .. } => drop(others.insert(id)),
            Event::SchedulingChanged { agent } => others.extend(agent.tasks.iter().filter_map(TaskId::app)),
            _ => {}
        }
    }
    let judged = placed.into_iter().filter(|(id, _)| !others.contains(id));
    let excess = judged.filter_map(|(id, version)| excess_tasks(state, applied, id, version));
    excess.chain(tasks_on_cordoned_agents(state, applied)).chain(partial_gangs(state, applied)).collect()
}

/// Returns a sentence for each run that got places for some instances while others have none that it needs. Runs are
/// left out of which a task has ended in the same entry.
fn partial_gangs(state: &State, applied: &AppliedEntry) -> Vec<String> {
    let (mut placed, mut ended) = (BTreeSet::new(), BTreeSet::new());
    for event in &applied.events {
        match event {
            Event::TaskPlaced { task } if task.identity.is_some() => placed.extend(task.id.run()),
            Event::TaskEnded { task, .. } | Event::TaskExpunged { task } => ended.extend(task.id.run()),
            _ => {}
        }
    }
    let runs = placed.difference(&ended).filter_map(|run| state.runs.get(*run));
    let partial = runs.filter(|run| run.needs_all_places() && state.missing_instances(run) > 0);
    partial.map(|run| format!("run {} has places for some of its instances only", run.info.id)).collect()
}

/// Returns a sentence for each task that was placed on an agent that had been cordoned before.
fn tasks_on_cordoned_agents(state: &State, applied: &AppliedEntry) -> Vec<String> {
    let is_cordoned =
        |agent: &Agent| agent.scheduling != Scheduling::Eligible && agent.scheduling_since < applied.at;
    let placed = applied.events.iter().filter_map(|event| match event {
        Event::TaskPlaced { task } => Some(task),
        _ => None,
    });
    // A transfer of its volumes has stopped the task before.
    let returns = |task: &Task| {
        let stopped = state.claim_of(task).and_then(|claim| claim.copies.stopped_incarnation);
        stopped.is_some_and(|stopped| stopped.saturating_add(1) == task.id.incarnation)
            || state.shared_claims(&task.app).any(|claim| claim.copies.stopped_incarnation.is_some())
    };
    let wrong = placed.filter(|task| state.agents.get(&task.agent).is_some_and(|agent| is_cordoned(agent)));
    let wrong = wrong.filter(|task| !returns(task));
    wrong.map(|task| format!("{} is placed on {}, which is cordoned", task.id, task.agent)).collect()
}

/// Returns a sentence if the app has too many tasks. `upgradeStrategy` allows more than `instances` while tasks
/// are replaced; the last of these may have ended later in the same entry as the placement.
fn excess_tasks(
    state: &State,
    applied: &AppliedEntry,
    id: &AppId,
    version: base::time::Timestamp,
) -> Option<String> {
    // Missing tasks of a release that is stopped are started from the stable definition.
    let entry = state
        .app(id)
        .filter(|entry| [Some(entry.app.version), entry.stable_version].contains(&Some(version)))?;
    let (summary, app) = (state.counted_tasks(entry), &entry.app);
    // Tasks of drained agents are not among the instances. Each agent is checked instead.
    if entry.definition_at(version)?.per_agent {
        return None;
    }
    let has_ended = applied.events.iter().any(|event| {
        matches!(event, Event::TaskEnded { task, .. } if task.id.app() == Some(id) && task.needs_replacement(app))
    });
    let is_upgrade = summary.outdated + summary.migrating > 0 || has_ended;
    // A paused deployment is subject to the strategy of the stable definition, and may have been continued in this entry.
    let stable = entry.stable_definition();
    let upgrade_max = max_capacity(app).max(stable.map_or(0, |stable| max_capacity(stable)));
    let total_max = if is_upgrade { upgrade_max } else { app.instances };
    // A task of the stable configuration doesn't add to the new ones, of which a scaling may have left too many.
    let is_new = entry.definition_at(version)?.config_version() == app.config_version();
    let over = summary.total - summary.surplus > total_max || is_new && summary.current > app.instances;
    over.then(|| format!("{id}: {summary:?} with {} instances, at most {total_max}", app.instances))
}

fn require(found: &mut Vec<String>, holds: bool, otherwise: impl FnOnce() -> String) {
    if !holds {
        found.push(otherwise());
    }
}

/// Whether two definitions are equal. Most are one and the same, which is known without reading them.
fn are_equal(one: &Arc<App>, other: &Arc<App>) -> bool {
    Arc::ptr_eq(one, other) || one == other
}

fn check_task(state: &State, id: &TaskId, task: &Task, found: &mut Vec<String>) {
    let definition = match &id.instance.owner {
        Owner::App(app) => {
            state.apps.get(app).and_then(|entry| entry.definition_at(task.app.version)).cloned()
        }
        Owner::Run(run) => state.runs.get(&**run).and_then(|run| run_definition(run, task)),
    };
    let presence = state.agents.get(&task.agent).map(|agent| agent.presence);
    let ending = task.condition == Condition::Killing;
    let is_migrating = state.agents.get(&task.agent).is_some_and(|agent| agent.is_draining());
    require(found, task.is_migrating == is_migrating, || {
        format!("{id} does not know whether it has to move")
    });
    require(found, task.id == *id, || format!("{id} is stored under a wrong key"));
    require(found, presence.is_some(), || format!("{id} is on {} which does not exist", task.agent));
    require(found, definition.is_some_and(|definition| are_equal(&definition, &task.app)), || {
        format!("{id} runs a definition that neither an app nor a run has")
    });
    require(found, presence != Some(Presence::Lost) || task.is_unreachable(), || {
        format!("{id} is {:?} on a lost agent", task.condition)
    });
    require(found, ending || task.is_unreachable() || task.goal == Goal::Running, || {
        format!("{id} is {:?} with goal {:?}", task.condition, task.goal)
    });
    require(found, ending || task.goal != Goal::Restarting, || {
        format!("{id} has goal Restarting and is not being killed")
    });
    require(found, !task.kill_delayed || ending && task.goal == Goal::Decommissioned, || {
        format!("{id} has a delayed kill, and is {:?} with goal {:?}", task.condition, task.goal)
    });
    require(found, task.evicted.is_none() || task.goal != Goal::Running, || {
        format!("{id} is evicted and wanted")
    });
    require(found, task.staged_at <= state.now && task.condition_since <= state.now, || {
        format!("{id} has a time later than that of the state")
    });
}

/// Returns the definition that the task of a run must have; `None` if the run cannot have the task.
fn run_definition(run: &Run, task: &Task) -> Option<Arc<App>> {
    if let Some(array) = &run.info.array {
        let position = run.info.position_of(&task.id);
        let is_right = match array.running.get(&position) {
            Some(attempts) => {
                let first = attempts.tasks - u32::from(attempts.has_backup_task);
                (first..=attempts.tasks).contains(&task.id.incarnation)
            }
            None => run.is_overtaken(&task.id) && task.goal != Goal::Running,
        };
        return is_right.then(|| run.definition_of(&task.id).into());
    }
    let rank = task.identity.as_ref().map_or(0, |identity| identity.rank);
    let definition = match (&run.gang, &task.identity) {
        (None, None) => run.job.definition(&run.info.id),
        (Some(gang), Some(identity)) => {
            let (role, _) = run.job.role_of(rank)?;
            let has_started = role < gang.started_roles as usize && !gang.delayed.contains_key(&rank);
            let is_current = task.goal == Goal::Running && identity.attempt == gang.attempt(rank);
            let is_right = run.job.identity(rank, identity.attempt).as_ref() == Some(&**identity)
                && (!is_current || has_started != task.waits_to_start);
            is_right.then(|| run.job.role_definition(&run.info.id, role))?
        }
        _ => return None,
    };
    (run.task_id(rank) == task.id).then(|| definition.into())
}

/// Checks that each task of an indexed app has an index, and no two the same.
fn check_indexes(state: &State, found: &mut Vec<String>) {
    let mut taken = BTreeSet::new();
    for task in state.tasks.values().filter(|task| task.id.app().is_some()) {
        let index = task.identity.as_ref().map(|identity| identity.index);
        require(found, index.is_some() == task.app.indexed, || format!("index {index:?} of {}", task.id));
        let is_free = index.is_none_or(|index| taken.insert((&task.app.id, index)));
        require(found, is_free, || format!("index {index:?} of {} has two tasks", task.app.id));
    }
}

/// Checks the agents of the apps that run on every one, and that none has two tasks of such an app.
fn check_per_agent(state: &State, found: &mut Vec<String>) {
    let apps = || state.apps.values().filter(|entry| entry.app.per_agent && !entry.is_removed);
    require(found, state.per_agent.keys().eq(apps().map(|entry| &entry.app.id)), || {
        "the apps with agents of their own are not those that run on every agent".to_owned()
    });
    for app in apps().map(|entry| &*entry.app) {
        let agents = state.find_agents_for(app);
        let is_right =
            state.per_agent.get(&app.id) == Some(&agents) && app.instances as usize == agents.len();
        require(found, is_right, || format!("{} has {} instances for {agents:?}", app.id, app.instances));
    }
    let mut taken = BTreeSet::new();
    for task in state.tasks.values().filter(|task| task.app.per_agent) {
        let is_free = taken.insert((&task.app.id, &task.agent));
        require(found, is_free, || format!("{} has two tasks on {}", task.app.id, task.agent));
    }
}

fn check_conditions(state: &State, found: &mut Vec<String>) {
    let counted = state.tasks.values().map(|task| task.condition).collect();
    require(found, state.condition_counts == counted, || {
        format!("condition counts are {:?}, the tasks have {counted:?}", state.condition_counts)
    });
    let mut gangs: OrdMap<RunId, Arc<GangCounts>> = OrdMap::new();
    for task in state.tasks.values().filter(|task| task.identity.is_some()) {
        let run = task.id.run().cloned();
        run.into_iter().for_each(|run| Arc::make_mut(gangs.entry(run).or_default()).count(task, true));
    }
    require(found, state.gang_counts == gangs, || {
        "the counts of instances are not those of the tasks".to_owned()
    });
}

/// Compares the sums of groups and the capacity with those of a state to which the same tasks and agents were just added.
fn check_holdings(state: &State, found: &mut Vec<String>) {
    let mut expected = State { access: state.access.clone(), runs: state.runs.clone(), ..State::default() };
    state.tasks.values().for_each(|task| expected.count_holding(task, true));
    state.agents.values().for_each(|agent| expected.count_capacity(agent, true));
    require(found, state.holdings == expected.holdings, || {
        format!("the groups hold {:?}, and their tasks {:?}", state.holdings, expected.holdings)
    });
}

/// What must be reserved on an agent, computed from its tasks and the claims of volumes.
#[derive(Default)]
struct ExpectedReservation {
    reserved: Resources,
    unreserved_mib: u64,
    best_effort: Resources,
    ports: BTreeMap<u16, TaskId>,
    devices: BTreeMap<DeviceId, TaskId>,
    tasks: BTreeSet<TaskId>,
}

fn check_agents(state: &State, found: &mut Vec<String>) {
    let mut expected: BTreeMap<&AgentId, ExpectedReservation> = BTreeMap::new();
    for claim in state.volumes.values() {
        let reservation = expected.entry(&claim.agent).or_default();
        reservation.reserved = reservation.reserved.plus(&claim.reserved);
    }
    for task in state.tasks.values() {
        let reservation = expected.entry(&task.agent).or_default();
        let sum = if task.app.best_effort { &mut reservation.best_effort } else { &mut reservation.reserved };
        *sum = sum.plus(&state.own_resources(task));
        reservation.unreserved_mib += state.unreserved_mib_of(task);
        reservation.tasks.insert(task.id.clone());
        for port in &task.host_ports {
            let other = reservation.ports.insert(*port, task.id.clone());
            // A task may have one port for TCP and for UDP.
            let is_own = other.is_none_or(|other| other == task.id);
            require(found, is_own, || format!("port {port} of {} has two tasks", task.agent));
        }
        for device in task.devices.iter() {
            let other = reservation.devices.insert(device.clone(), task.id.clone());
            require(found, other.is_none(), || format!("device {device} of {} has two tasks", task.agent));
        }
    }
    for (id, agent) in &state.agents {
        check_agent(id, agent, &expected.remove(id).unwrap_or_default(), found);
    }
}

fn check_claim(state: &State, key: &VolumeKey, claim: &VolumeClaim, found: &mut Vec<String>) {
    require(found, claim.key() == *key, || format!("the claim {key} is stored under a wrong key"));
    require(found, state.agents.contains_key(&claim.agent), || {
        format!("{key} is on {} which does not exist", claim.agent)
    });
    let task = state.tasks.get(&claim.task);
    require(found, task.is_none_or(|task| task.agent == claim.agent), || {
        format!("{} is not where its volumes are", claim.task)
    });
    require(found, !claim.is_released || task.is_some(), || format!("{key} is released and still claimed"));
    require(
        found,
        !claim.is_held() || task.is_none_or(|task| task.goal != Goal::Running || task.id.run().is_some()),
        || format!("{key} is held and has a task that is to keep running"),
    );
    let is_deleted = |copy: &VolumeCopy| {
        state
            .released_volumes
            .get(&copy.agent)
            .is_some_and(|keys| keys.contains(&claim.directory(copy.number)))
    };
    let current = claim.current_copy();
    let is_kept =
        |copy: &VolumeCopy| *copy != current && state.agents.contains_key(&copy.agent) && !is_deleted(copy);
    require(found, !is_deleted(&current) && claim.other_copies().all(is_kept), || {
        format!("{key} has a copy twice, or one that is gone")
    });
    let first = TaskId { incarnation: 0, ..claim.task.clone() };
    let tasks = state.tasks.range(first..).take_while(|(id, _)| id.instance == claim.task.instance);
    require(found, tasks.count() == usize::from(task.is_some()), || {
        format!("{key} has another task than the one that claims it")
    });
}

fn check_agent(id: &AgentId, agent: &Agent, expected: &ExpectedReservation, found: &mut Vec<String>) {
    let fits =
        expected.reserved.fits(&agent.info.capacity) && expected.best_effort.fits(&agent.info.capacity);
    require(found, agent.id == *id, || format!("agent {id} is stored under a wrong key"));
    require(found, agent.reserved == expected.reserved && agent.best_effort == expected.best_effort, || {
        format!("{id}: reserved resources are not those of its tasks")
    });
    require(found, agent.unreserved_mib == expected.unreserved_mib, || {
        format!("{id}: its expected memory is not that of its tasks")
    });
    require(found, agent.ports.iter().eq(&expected.ports), || {
        format!("{id}: ports are not those of its tasks")
    });
    require(found, agent.devices.iter().eq(&expected.devices), || {
        format!("{id}: devices are not those of its tasks")
    });
    require(found, agent.tasks.iter().eq(&expected.tasks), || {
        format!("{id}: its list of tasks is not that of the task table")
    });
    require(found, !agent.names_withdrawn || agent.presence == Presence::NotLost, || {
        format!("{id} is lost, and its names are withdrawn as well")
    });
    require(found, fits, || format!("{id}: more is reserved than it has"));
}

fn check_app(state: &State, id: &AppId, entry: &AppEntry, found: &mut Vec<String>) {
    let instances: BTreeSet<_> = entry.pending_restarts.iter().map(|pending| pending.uuid).collect();
    let are_versions_valid = entry.versions.iter().all(|app| app.id == *id)
        && entry.versions.iter().is_sorted_by(|a, b| a.version < b.version);
    require(found, entry.app.id == *id && are_versions_valid, || format!("{id} is stored under a wrong key"));
    require(found, entry.has_stored_definition(), || format!("{id}: versions lack the current one"));
    require(found, entry.definition_bytes == stored_bytes(entry.stored_definition()), || {
        format!("{id}: the size of its definition is not {}", entry.definition_bytes)
    });
    require(found, entry.stable_version.is_none_or(|stable| entry.definition_at(stable).is_some()), || {
        format!("{id}: the stable definition is not kept")
    });
    let is_earlier = |version: &base::time::Timestamp| {
        entry.definition_at(*version).is_some() && Some(*version) < entry.stable_version
    };
    let are_earlier =
        entry.earlier_stable.iter().is_sorted_by(|a, b| a < b) && entry.earlier_stable.iter().all(is_earlier);
    require(found, are_earlier, || format!("{id}: earlier stable versions are {:?}", entry.earlier_stable));
    require(found, entry.recovered.iter().all(|version| entry.definition_at(*version).is_some()), || {
        format!("{id}: a version that had recovered is not kept")
    });
    require(found, entry.failures.len() <= FAILURES_MAX, || {
        format!("{id}: {} failures are kept", entry.failures.len())
    });
    require(found, entry.app.version <= state.root_version, || {
        format!("{id} is newer than the root version")
    });
    require(found, instances.len() == entry.pending_restarts.len(), || {
        format!("{id}: an instance has two pending restarts")
    });
    require(found, entry.pending_restarts.len() <= entry.app.instances as usize, || {
        format!("{id}: {} pending restarts, {} instances", entry.pending_restarts.len(), entry.app.instances)
    });
    let counts = (entry.task_summary, entry.unsettled.clone(), entry.task_counts.clone());
    require(found, counts == state.count_app_tasks(&entry.app), || {
        format!("{id}: counts are not those of its tasks: {counts:?}")
    });
    for task in state.tasks_of(id) {
        require(found, !instances.contains(&task.id.instance.uuid), || {
            format!("{} has a pending restart and runs", task.id)
        });
    }
    let missing =
        groups_around(id.as_str()).find(|group| !entry.is_removed && !state.groups.contains_key(*group));
    require(found, missing.is_none(), || format!("{id} is in {missing:?}, which does not exist"));
    if entry.is_removed {
        let empty = entry.pending_restarts.is_empty() && entry.delay.is_none();
        require(found, empty, || format!("{id} is removed and has pending restarts or a delay"));
        require(found, state.tasks_of(id).next().is_some(), || {
            format!("{id} is removed, has no tasks and is still stored")
        });
    }
}

fn check_group(state: &State, id: &GroupId, group: &Group, has_groups: bool, found: &mut Vec<String>) {
    let parent = id.parent().filter(|parent| !parent.is_root());
    require(found, group.id == *id, || format!("group {id} is stored under a wrong key"));
    require(found, parent.is_none_or(|parent| state.groups.contains_key(&parent)), || {
        format!("group {id} is in a group that does not exist")
    });
    require(found, state.app_by_path(id.as_str()).is_none(), || format!("{id} is a group and an app"));
    require(found, !group.enforce_role || id.is_top_level(), || format!("{id} enforces a role"));
    require(found, group.changed_at <= state.root_version, || format!("group {id} is newer than the root"));
    let is_implied = || *group == Group::new(id.clone()) && state.apps_below(id.as_str()).next().is_some();
    require(found, has_groups || is_implied(), || format!("older masters have no group {id}"));
}

fn check_root_changes(state: &State, found: &mut Vec<String>) {
    let versions = state.root_changes.iter().map(|change| change.before).chain([state.root_version]);
    let are_sorted = state.root_changes.is_empty() || versions.is_sorted_by(|one, next| one < next);
    require(found, are_sorted, || "versions of the groups are out of order".to_owned());
    require(found, state.root_changes.len() < GROUP_VERSIONS_MAX, || {
        format!("{} versions of the groups are kept", state.root_changes.len() + 1)
    });
    let bytes: u64 = state.root_changes.iter().map(|change| change.bytes).sum();
    require(found, state.root_changes_bytes == bytes, || {
        format!("the versions of the groups have {bytes} bytes, not {}", state.root_changes_bytes)
    });
    for path in state.apply_sets.keys() {
        require(found, state.version_of(path).is_some(), || {
            format!("{path} is in an apply set and does not exist")
        });
    }
}

fn check_service_ports(state: &State, found: &mut Vec<String>) {
    let mut users: BTreeMap<u16, u32> = BTreeMap::new();
    for entry in state.apps.values().filter(|entry| !entry.is_removed) {
        service_ports(&entry.app).for_each(|port| *users.entry(port).or_default() += 1);
    }
    require(found, state.service_ports.iter().eq(&users), || {
        "service ports are not those of the apps".to_owned()
    });
}

/// Compares the indexes with those of a state to which the same apps and jobs were just added.
fn check_app_indexes(state: &State, found: &mut Vec<String>) {
    let mut expected = State { jobs: state.jobs.clone(), runs: state.runs.clone(), ..State::default() };
    state.jobs.keys().for_each(|job| expected.index_job_use(job));
    for entry in state.apps.values().filter(|entry| !entry.is_removed) {
        expected.index_app(None, Some(&entry.app));
        expected.routing.restore(&entry.app, state.routing.claimed_at(&entry.app.id), state.feature_level());
    }
    for (is_right, index) in [
        (state.apps_by_dns_name == expected.apps_by_dns_name, "apps by DNS name"),
        (state.apps_by_volume == expected.apps_by_volume, "apps by external volume"),
        (state.apps_by_shared_volume == expected.apps_by_shared_volume, "apps by shared volume"),
        (state.routing == expected.routing, "routes"),
        (state.group_use == expected.group_use, "sums of the groups"),
        (state.job_use == expected.job_use, "uses of the jobs"),
    ] {
        require(found, is_right, || format!("the {index} are not those of the definitions"));
    }
}

fn check_deployments(state: &State, found: &mut Vec<String>) {
    let mut locks: BTreeMap<&AppId, Lock> = BTreeMap::new();
    for (id, deployment) in &state.deployments {
        let are_sorted = deployment.releases.is_sorted_by(|one, other| one.app < other.app);
        require(found, are_sorted, || format!("releases of deployment {id} are out of order"));
        let has_actions = deployment.steps.iter().all(|step| !step.actions.is_empty());
        require(found, deployment.id == *id && has_actions, || format!("deployment {id} is malformed"));
        require(found, deployment.current_step < deployment.steps.len(), || {
            format!("deployment {id} is complete and still stored")
        });
        for action in deployment.actions() {
            let other = locks.insert(&action.app, Lock { deployment: *id, action: None });
            let other = other.filter(|other| other.deployment != *id);
            require(found, other.is_none(), || format!("{} is locked twice", action.app));
        }
        for DeploymentAction { kind, app } in deployment.current_actions() {
            locks.insert(app, Lock { deployment: *id, action: Some(*kind) });
        }
    }
    require(found, state.locks.iter().eq(locks.iter().map(|(app, lock)| (*app, lock))), || {
        "locks are not those of the deployments".to_owned()
    });
    let deployments = state.deployments.values();
    let pairs: BTreeSet<_> =
        deployments.flat_map(|one| one.after.iter().map(move |awaited| (*awaited, one.id))).collect();
    require(found, state.awaited_deployments.iter().eq(&pairs), || {
        "awaited deployments are not those for which others wait".to_owned()
    });
    for (awaited, waiting) in &pairs {
        require(found, state.deployments.contains_key(awaited), || {
            format!("deployment {waiting} waits for {awaited}, which has ended")
        });
    }
}

fn check_job(state: &State, id: &JobId, entry: &JobEntry, found: &mut Vec<String>) {
    require(found, entry.job.id == *id, || format!("job {id} is stored under a wrong key"));
    require(found, entry.planned_until.max(entry.last_start).max(entry.changed_at) <= state.now, || {
        format!("job {id} has a time later than that of the state")
    });
    let ended = entry.ended_runs();
    require(found, ended.len() as u64 <= entry.successes.count + entry.failures.count, || {
        format!("job {id} keeps more runs than it has had")
    });
    for run in ended {
        require(found, !state.runs.contains_key(&run.info.id), || {
            format!("run {} is active and ended", run.info.id)
        });
    }
}

fn check_run(state: &State, id: &RunId, run: &Run, found: &mut Vec<String>) {
    let has_task = state.tasks_of_run(id).next().is_some();
    require(found, run.info.id == *id && run.job.id == id.job, || {
        format!("run {id} is stored under a wrong key")
    });
    require(found, !run.is_ending() || has_task, || format!("run {id} is over, has no task and is active"));
    require(found, state.jobs.contains_key(&id.job) || run.stop == Some(StopReason::JobRemoved), || {
        format!("run {id} has no job and is not stopped")
    });
    require(found, run.gang.is_some() != run.job.roles.is_empty(), || {
        format!("run {id} has instances without roles, or roles without instances")
    });
    if let Some(array) = &run.info.array {
        let tasks = state.tasks_of_run(id).count();
        let undecided = state.tasks_of_run(id).filter(|task| !run.is_overtaken(&task.id));
        let indexes = BTreeSet::from_iter(undecided.map(|task| task.id.instance.uuid));
        require(found, indexes.len() == array.running.len() && tasks <= array.parallel as usize, || {
            format!(
                "array {id} has {tasks} tasks for {} indexes, and may have {}",
                array.running.len(),
                array.parallel
            )
        });
        let open = array.running.keys().chain(array.delayed.keys().map(|(_, position)| position)).copied();
        let mut seen = BTreeSet::new();
        let followers = || array.running.keys().flat_map(|position| array.followers_of(*position));
        require(found, followers().count() == array.followers as usize, || {
            format!("array {id} miscounts the indexes of its batches")
        });
        let mut known = open.chain(followers()).chain(array.queued.iter()).chain(array.failed.iter());
        require(found, known.all(|position| position < array.next && seen.insert(position)), || {
            format!("an index of array {id} is in two states")
        });
    }
    if let Some(role) = run.elastic_role() {
        require(found, role.range.contains(&role.size), || {
            format!("run {id} is outside of its range: {role:?}")
        });
    }
    if let Some(gang) = &run.gang {
        let mut succeeded = vec![0; run.job.roles.len()];
        for (rank, _) in (0..).zip(&gang.instances).filter(|(_, instance)| instance.has_succeeded) {
            run.job.role_of(rank).into_iter().for_each(|(role, _)| succeeded[role] += 1);
        }
        require(found, gang.succeeded == succeeded, || {
            format!("run {id}: {:?} instances have succeeded, not {succeeded:?}", gang.succeeded)
        });
        require(found, !has_task || state.run_before(run).is_none(), || {
            format!("run {id} and another one of the job have places")
        });
    }
}

fn check_dependents(state: &State, found: &mut Vec<String>) {
    let mut dependents: OrdMap<JobId, OrdSet<JobId>> = OrdMap::new();
    for entry in state.jobs.values() {
        for dependency in &entry.job.dependencies {
            dependents.entry(dependency.id.clone()).or_default().insert(entry.job.id.clone());
            require(found, state.jobs.contains_key(&dependency.id), || {
                format!("job {} depends on {}, which does not exist", entry.job.id, dependency.id)
            });
        }
    }
    require(found, state.dependents == dependents, || "dependents are not those of the jobs".to_owned());
    let progress = state.jobs.iter().map(|(id, entry)| (id, state.count_dependency_progress(entry)));
    let progress = progress.filter(|(_, progress)| progress.total > 0);
    let is_right = state.dependency_progress.iter().map(|(id, progress)| (id, *progress)).eq(progress);
    require(found, is_right, || "the progress of dependencies is not that of the jobs".to_owned());
}

fn check_trust(state: &State, found: &mut Vec<String>) {
    let trust = &state.trust;
    require(found, trust.tokens.len() <= JOIN_TOKENS_MAX, || {
        format!("there are {} join tokens", trust.tokens.len())
    });
    for id in trust.master_keys.keys() {
        require(found, state.masters.contains_key(id), || format!("master {id} has a key and no record"));
    }
    for (id, agent) in &state.agents {
        let is_revoked = state.is_revoked(&agent.info);
        require(found, !is_revoked || agent.presence == Presence::Lost, || {
            format!("{id} was thrown out and is connected")
        });
    }
}

fn check_access(state: &State, found: &mut Vec<String>) {
    let Access { requires_tokens: _, tokens, policies, quotas, secrets, protected, openings, audit } =
        &state.access;
    for (count, max, what) in [
        (tokens.len(), ACCESS_TOKENS_MAX, "access tokens"),
        (policies.len(), GROUP_POLICIES_MAX, "policies"),
        (quotas.len(), QUOTAS_MAX, "quotas"),
        (protected.len(), GROUP_POLICIES_MAX, "protected groups"),
        (secrets.len(), SECRETS_MAX, "secrets"),
        (openings.len(), crate::limits::OPENINGS_MAX, "entries of the firewall"),
        (audit.changes.len(), AUDIT_CHANGES_MAX, "audited changes"),
        (audit.refusals.len(), AUDIT_REFUSALS_MAX, "audited refusals"),
    ] {
        require(found, count <= max, || format!("there are {count} {what}"));
    }
    for (name, token) in tokens {
        require(found, token.group.is_root() || token.role < AccessRole::Operate, || {
            format!("token {name} has the role {:?} in {}", token.role, token.group)
        });
    }
    for log in [&audit.changes, &audit.refusals] {
        let are_sorted = log.after(0).is_sorted_by(|one, next| one.number < next.number);
        require(found, are_sorted, || "the audit log is out of order".to_owned());
    }
}

/// Returns the times of the cluster's clock in a state, each with the text before it. It reads the debug output, so that it misses
/// no field. What has a time by another clock, or expires by one, is left out.
pub fn times_in(state: &State) -> impl Iterator<Item = (String, base::time::Timestamp)> {
    let mut state = state.clone();
    (state.trust, state.access.audit) = Default::default();
    for task in state.tasks.clone().keys() {
        state.update_task(task, |task| (task.health, task.readiness, task.rare) = Default::default());
    }
    let text = format!("{state:?}");
    let found = text.match_indices("Timestamp(").filter_map(|(at, start)| {
        let before = &text[text.floor_char_boundary(at.saturating_sub(60))..at];
        let millis = text[at + start.len()..].split(')').next()?.parse().ok()?;
        let is_deadline = ["expires_at: ", "deadline: "]
            .iter()
            .any(|name| before.trim_end_matches("Some(").ends_with(name));
        (!is_deadline).then(|| (before.to_owned(), base::time::Timestamp::from_millis(millis)))
    });
    found.collect::<Vec<_>>().into_iter()
}
