//! Looks up apps and tasks by the ids in request paths, which may be invalid, and shows the state to the rules for
//! documents.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use base::ids::{AgentId, AppId, GroupId, TaskId};
use spec::app::{App, DocumentContext};
use spec::task::template::ContainerRole;
use spec::validation::features::Features;
use state::{Agent, AppEntry, State, Task, groups_around, task_id_range};
use uuid::Uuid;

use crate::request::query_params::QueryParams;

/// The cluster as the rules for documents see it.
#[derive(Clone, Copy)]
pub struct StateContext<'s> {
    /// What the client sees.
    pub state: &'s State,
    /// The optional features that documents may use.
    pub features: &'s Features,
    /// Whether apps keep their number of instances if their documents name none.
    pub keeps_instances: bool,
    /// Whether they keep the fields that Marathon doesn't have, which the client was not shown.
    pub keeps_extensions: bool,
    /// Whether pods count as apps.
    pub takes_pods: bool,
}

impl<'s> StateContext<'s> {
    /// Lets apps keep their number of instances if the request asks for that: Gantry's own `keepInstances=true`.
    pub fn with_query(self, query: &QueryParams) -> Self {
        Self { keeps_instances: query.flag("keepInstances", false), ..self }
    }

    /// Returns the app that a path names, or the pod if those count as apps.
    pub fn entry(self, path: &str) -> Option<&'s Arc<AppEntry>> {
        app(self.state, path).filter(|entry| self.takes_pods || !entry.app.is_pod())
    }
}

impl DocumentContext for StateContext<'_> {
    fn features(&self) -> &Features {
        self.features
    }

    fn app(&self, id: &str) -> Option<&App> {
        self.state.app_by_path(id).map(|entry| &*entry.app)
    }

    fn enforces_role(&self, group: &str) -> Option<bool> {
        self.state.groups.get(group).map(|group| group.enforce_role)
    }

    fn keeps_instances(&self) -> bool {
        self.keeps_instances
    }

    fn keeps_extensions(&self) -> bool {
        self.keeps_extensions
    }

    fn pushed_image(&self, id: &str, name: &str) -> Option<base::ids::TreeId> {
        self.state.pushed_image(id, name)
    }

    fn takes_pods(&self) -> bool {
        self.takes_pods
    }
}

/// Returns the app that a path names. `None` if the path is not a valid id or the app was removed.
pub fn app<'s>(state: &'s State, path: &str) -> Option<&'s Arc<AppEntry>> {
    // Most paths are ids as they are.
    state.app_by_path(path).or_else(|| state.app(&AppId::parse(path).ok()?))
}

/// Returns all apps that were not removed, ordered by id.
pub fn apps(state: &State) -> impl Iterator<Item = &Arc<AppEntry>> {
    state.apps.values().filter(|entry| !entry.is_removed)
}

/// Returns the apps that depend on one of `named`, by its id or that of a group around it. All apps are searched for them.
pub fn dependents<'s>(state: &'s State, named: &[AppId]) -> impl Iterator<Item = &'s Arc<App>> {
    let named = named.iter().map(AppId::as_str);
    let named: BTreeSet<&str> = named.flat_map(|id| groups_around(id).chain([id])).collect();
    let depends = move |app: &&Arc<App>| app.dependencies.iter().any(|path| named.contains(path.as_str()));
    apps(state).map(|entry| &entry.app).filter(depends)
}

/// Returns the dependencies of an app that do not exist. Those outside of `group`, which a client does not see, are not judged.
pub fn missing_dependencies<'a>(
    state: &'a State,
    app: &'a App,
    group: &'a GroupId,
) -> impl Iterator<Item = &'a String> {
    let is_missing = move |path: &&String| {
        group.contains(path) && state.app_by_path(path).is_none() && !state.has_group(path)
    };
    app.dependencies.iter().filter(is_missing)
}

/// Number of tasks that the iterator reads at once, because each lookup searches from the root of the map.
const TASKS_PER_LOOKUP: usize = 64;

/// Returns the tasks of a range of ids, in order. The iterator owns the state instead of borrowing from it,
/// so it can be sent to another thread.
fn tasks_between(
    state: Arc<State>,
    mut next: Bound<TaskId>,
    end: Bound<TaskId>,
) -> impl Iterator<Item = Arc<Task>> + Send {
    let batch = move || {
        let rest = state.tasks.range::<_, TaskId>((next.as_ref(), end.as_ref()));
        let batch: Vec<_> = rest.take(TASKS_PER_LOOKUP).map(|(_, task)| task.clone()).collect();
        next = Bound::Excluded(batch.last()?.id.clone());
        Some(batch)
    };
    std::iter::from_fn(batch).flatten()
}

/// Returns all tasks after `after`, ordered by id.
pub fn tasks(state: Arc<State>, after: Option<TaskId>) -> impl Iterator<Item = Arc<Task>> + Send {
    tasks_between(state, after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)
}

/// Returns the tasks of an app, even if the app was removed.
pub fn tasks_of(state: Arc<State>, app: &AppId) -> impl Iterator<Item = Arc<Task>> + Send + use<> {
    let (first, last) = task_id_range(app.clone()).into_inner();
    tasks_between(state, Bound::Included(first), Bound::Included(last))
}

/// Number of tasks that a short id may stand for.
const SHORT_ID_MATCHES_MAX: usize = 10;

/// Returns the tasks whose instance ids begin with `short`, as `clusterctl` prints them. For an instance without a
/// task it returns the first one in `ended`, or the last one that has failed, that has left persistent volumes, or that a run
/// of a job has had.
pub fn tasks_by_short_id<'s>(
    state: &'s State,
    ended: impl Iterator<Item = &'s TaskId>,
    short: &str,
) -> Vec<TaskId> {
    let short = short.to_ascii_lowercase();
    let is_match = |task: &&TaskId| {
        let uuid = task.instance.uuid.hyphenated();
        uuid.encode_lower(&mut Uuid::encode_buffer()).starts_with(&short)
    };
    let mut found: Vec<TaskId> =
        state.tasks.keys().filter(is_match).take(SHORT_ID_MATCHES_MAX).cloned().collect();
    let failures = state.apps.values().flat_map(|entry| entry.failures.iter().rev());
    let of_volumes = state.volumes.values().map(|claim| &claim.task);
    let without_task = ended.chain(failures.map(|failure| &failure.task)).chain(of_volumes);
    for task in without_task.filter(is_match) {
        if found.len() < SHORT_ID_MATCHES_MAX && !found.iter().any(|other| other.instance == task.instance) {
            found.push(task.clone());
        }
    }
    if found.is_empty() {
        let jobs = state.jobs.values();
        let ended = jobs.flat_map(|entry| entry.successes.latest.iter().chain(&entry.failures.latest));
        let runs = ended.map(|run| &run.info).chain(state.runs.values().map(|run| &run.info));
        let tasks = runs.flat_map(|run| run.attempts.iter().rev().map(move |attempt| run.task_of(attempt)));
        found.extend(tasks.filter(|task| is_match(&task)).take(SHORT_ID_MATCHES_MAX));
        found.dedup_by(|next, task| next.instance == task.instance);
    }
    found
}

/// Returns the definition that a task runs. Of one that has ended, the state may only know the current one.
fn definition_of<'s>(state: &'s State, task: &TaskId) -> Option<Cow<'s, App>> {
    if let Some(task) = state.tasks.get(task) {
        return Some(Cow::Borrowed(&task.app));
    }
    if let Some(run) = task.run() {
        let job = state.runs.get(run).map(|run| &run.job).or_else(|| Some(&state.job(&run.job)?.job))?;
        return Some(Cow::Owned(job.definition(run)));
    }
    let entry = state.apps.get(task.app()?)?;
    let failure = entry.failures.iter().find(|failure| failure.task == *task);
    let app = failure.and_then(|failure| entry.versions.get(failure.version)).unwrap_or(&entry.app);
    Some(Cow::Borrowed(app))
}

/// Returns the id under which the agent of a task knows the container `name`, or else the first main container. Fails with the
/// names of the containers if none has this one.
pub fn container_id(state: &State, task: &TaskId, name: Option<&str>) -> Result<TaskId, Vec<String>> {
    let Some(app) = definition_of(state, task) else { return Ok(task.clone()) };
    let containers = || app.template().containers();
    let found = containers().find(|it| name.map_or(it.role == ContainerRole::Main, |name| it.name == name));
    found
        .map(|it| task.of_container(it.number))
        .ok_or_else(|| containers().map(|it| it.name.to_owned()).collect())
}

/// Returns all apps below a group. `None` if the group does not exist.
pub fn apps_below<'s>(state: &'s State, group: &str) -> Option<Vec<&'s Arc<AppEntry>>> {
    let group = base::ids::canonical_path(group).ok()?;
    state.has_group(&group).then(|| state.apps_below(&group).collect())
}

/// Returns the `host` of an agent's tasks, to which clients connect, or its id if the agent is not known any more.
pub fn task_host(agent: Option<&Agent>, id: &AgentId) -> String {
    agent.map_or_else(|| id.to_string(), |agent| agent.info.task_host())
}

/// Returns the host name of an agent, or its id if the agent is not known any more.
pub fn agent_hostname<'s>(agent: Option<&'s Agent>, id: &'s AgentId) -> &'s str {
    agent.map_or(id.as_str(), |agent| &agent.info.hostname)
}
