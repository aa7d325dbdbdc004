//! Handlers that list and kill tasks (marathon.md sections 1.1, 1.3 and 5.3).
//!
//! A killed task is replaced by default. With `wipe` its instance is removed as well, with its persistent volumes;
//! with `scale` a deployment lowers the number of instances of the app.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::{FoundTasks, KilledTasks, TaskList};
use axum::http::StatusCode;
use axum::response::Response;
use base::ids::{AppId, TaskId};
use bytes::Bytes;
use master::context::CommandError;
use master::replication::batching::COMMAND_BYTES_MAX;
use serde_json::Value;
use spec::app::{App, StoredApp};
use state::{Command, Event, Expect, KillReason, Outcome, PutApp, RefusalReason, State, Task};
use tokio::time::Instant;
use views::json::task::{mesos_state, task_info};
use views::lookup::{self, agent_hostname};
use views::request::embed::FieldSet;
use views::request::query_params::QueryParams;

use crate::context::ApiContext;
use crate::handlers::apps::{apps_below, shown_app};
use crate::handlers::changes::{self, AppChanges, PROPOSE_TIMEOUT};
use crate::requests::paging::{self, RequestedPage};
use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::{json_stream, response};

/// Bytes of the ids in one command that kills tasks: few enough for an entry of the log, with what else is in it.
const KILLED_BYTES_MAX: usize = COMMAND_BYTES_MAX / 2;

/// `GET /v2/tasks`: the tasks of apps. Unknown values of `status` are ignored; without a known one, all of them
/// are listed.
pub(crate) fn list(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let states: Vec<&'static str> = request
        .query
        .get_all("status")
        .chain(request.query.get_all("status[]"))
        .filter_map(|status| match status.to_ascii_lowercase().as_str() {
            "running" => Some("TASK_RUNNING"),
            "staging" => Some("TASK_STAGING"),
            _ => None,
        })
        .collect();
    let state = api.cluster.state();
    let fields = FieldSet::of(&request.query);
    let is_wanted = move |task: &Arc<Task>| {
        task.id.app().is_some()
            && fields.counts_as_app(&task.app)
            && (states.is_empty() || states.contains(&mesos_state(task.condition)))
    };
    let tasks = lookup::tasks(state.clone(), page_of(request)?.after).filter(is_wanted);
    respond_with_tasks(api, request, state, tasks, true)
}

/// Returns the part of a list of tasks that a request asks for.
fn page_of(request: &ApiRequest) -> ApiResult<RequestedPage<TaskId>> {
    RequestedPage::of(request, |text| text.parse().ok())
}

/// Responds with an object whose only field is a list of tasks, which are in the order of their ids.
fn respond_with_tasks(
    api: &ApiContext,
    request: &ApiRequest,
    state: Arc<State>,
    tasks: impl Iterator<Item = Arc<Task>> + Send + 'static,
    has_service_ports: bool,
) -> ApiResult {
    let (page, fields) = (page_of(request)?, FieldSet::of(&request.query));
    // A whole list may be too long to be collected.
    let (tasks, last): (Box<dyn Iterator<Item = Arc<Task>> + Send>, _) = if page.is_whole_list() {
        (Box::new(tasks), None)
    } else {
        let (tasks, last) = page.select(tasks, |task| task.id.clone());
        (Box::new(tasks.into_iter()), last)
    };
    let conditions = api.cluster.observed_conditions();
    let tasks = tasks.map(move |task| {
        let mut info = task_info(&state, &task, Some(&conditions), fields);
        if has_service_ports {
            info.service_ports = task.app.ports().iter().map(|port| port.service_port).collect();
        }
        info
    });
    let response = json_stream::respond(json_stream::object("tasks", json_stream::list(tasks)));
    Ok(paging::with_next_page(response, request, last))
}

/// Gantry's own `GET /v1/tasks/{short id}`: the ids that the short one stands for.
pub(crate) fn find(api: &ApiContext, short: &str) -> Response {
    let (state, latest) = (api.cluster.state(), api.events.latest(usize::MAX));
    let group = api.cluster.token_group();
    let ended = latest.iter().flat_map(|entry| entry.events.iter().rev()).filter_map(Event::ended_task);
    let ended = ended.map(|task| &task.id).filter(|task| group.contains(&task.instance.owner.path()));
    let found = lookup::tasks_by_short_id(&state, ended, short);
    response::ok(&FoundTasks { tasks: found.iter().map(ToString::to_string).collect() })
}

/// `GET /v2/apps/{id}/tasks`.
pub(crate) fn list_of_app(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult {
    let state = api.cluster.state();
    let tasks = lookup::tasks_of(state.clone(), &shown_app(request, &state, path)?.app.id);
    respond_with_tasks(api, request, state, tasks, false)
}

/// `GET /v2/apps/{group}/*/tasks`.
pub(crate) fn list_below(api: &ApiContext, request: &ApiRequest, group: &str) -> ApiResult {
    let state = api.cluster.state();
    let entries = apps_below(request, &state, group)?;
    let apps: Vec<AppId> = entries.iter().map(|entry| entry.app.id.clone()).collect();
    let of = state.clone();
    let tasks = apps.into_iter().flat_map(move |app| lookup::tasks_of(of.clone(), &app));
    respond_with_tasks(api, request, state, tasks, false)
}

/// The query parameters of requests that kill tasks.
#[derive(Clone, Copy)]
struct KillOptions {
    scale: bool,
    wipe: bool,
    force: bool,
}

impl KillOptions {
    fn of(query: &QueryParams) -> ApiResult<Self> {
        let flag = |name| query.flag(name, false);
        let options = Self { scale: flag("scale"), wipe: flag("wipe"), force: flag("force") };
        if options.scale && options.wipe {
            return Err(ApiError::bad_request("You cannot use scale and wipe at the same time."));
        }
        Ok(options)
    }
}

/// `DELETE /v2/apps/{id}/tasks`; `host` limits it to the tasks on one host.
pub(crate) async fn kill_of_app(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult {
    let options = KillOptions::of(&request.query)?;
    let on_host = request.query.get("host").filter(|host| *host != "*");
    let tasks_to_kill = |state: &State| {
        let entry = shown_app(request, state, path)?;
        let tasks = state.tasks_of(&entry.app.id);
        let chosen = tasks.filter(|task| on_host.is_none_or(|host| is_on(state, task, host)));
        Ok((vec![entry.app.id.clone()], chosen.cloned().collect()))
    };
    if options.scale {
        return scale(api, options.force, tasks_to_kill).await;
    }
    let state = api.cluster.state();
    let (apps, tasks_to_kill) = tasks_to_kill(&state)?;
    let claims = apps.iter().flat_map(|app| state.volume_claims(app)).filter(|_| on_host.is_none());
    let ended = claims.map(|claim| &claim.task).filter(|task| !state.tasks.contains_key(*task));
    kill(api, &tasks_to_kill, options.wipe.then_some(ended.cloned().collect())).await?;
    Ok(response::ok(&task_list(&state, &tasks_to_kill, request)))
}

/// `DELETE /v2/apps/{id}/tasks/{taskId}`.
pub(crate) async fn kill_one(api: &ApiContext, request: &ApiRequest, path: &str, task: &str) -> ApiResult {
    let options = KillOptions::of(&request.query)?;
    let task_to_kill = |state: &State| {
        let entry = shown_app(request, state, path)?;
        let id: TaskId = task.parse().map_err(|_| ApiError::no_task(task))?;
        let found = state.tasks.get(&id).filter(|_| id.app() == Some(&entry.app.id));
        let found = found.cloned().ok_or_else(|| ApiError::no_task(task))?;
        Ok((vec![entry.app.id.clone()], vec![found]))
    };
    if options.scale {
        return scale(api, options.force, task_to_kill).await;
    }
    let state = api.cluster.state();
    let (_, tasks_to_kill) = task_to_kill(&state)?;
    kill(api, &tasks_to_kill, options.wipe.then(Vec::new)).await?;
    let task = task_list(&state, &tasks_to_kill, request).tasks.into_iter().next();
    Ok(response::ok(&KilledTasks { task, ..KilledTasks::default() }))
}

/// `POST /v2/tasks/delete`. Valid ids of unknown tasks are ignored, those of pods without `extensions=true`, and those of runs,
/// unless their volumes are deleted.
pub(crate) async fn kill_many(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    let options = KillOptions::of(&request.query)?;
    let mut ids = parse_task_ids(&request::parse_json_of_any_type(body)?)?;
    let (state, fields) = (api.cluster.state(), FieldSet::of(&request.query));
    let entry_of = |id: &TaskId| state.apps.get(id.app()?);
    ids.retain(|id| entry_of(id).is_none_or(|entry| fields.counts_as_app(&entry.app)));
    let tasks_to_kill = |state: &State| {
        let of_apps = ids.iter().filter(|id| id.app().is_some());
        let found: Vec<_> = of_apps.filter_map(|id| state.tasks.get(id)).cloned().collect();
        let mut apps: Vec<AppId> = ids.iter().filter_map(TaskId::app).cloned().collect();
        apps.sort_unstable();
        apps.dedup();
        Ok((apps, found))
    };
    if options.scale {
        return scale(api, options.force, tasks_to_kill).await;
    }
    for run in ids.iter().filter_map(TaskId::run).filter(|run| state.job(&run.job).is_some()) {
        super::run_owners::check_ending(api, request, run)?;
    }
    let (_, tasks_to_kill) = tasks_to_kill(&state)?;
    let with_volumes = || {
        let claims = state.claimed_by(&ids).into_iter().map(|claim| &claim.task);
        // Marathon's clients know no tasks of runs, so the response does not contain these.
        claims.filter(|id| id.run().is_some() || !state.tasks.contains_key(*id)).cloned().collect()
    };
    kill(api, &tasks_to_kill, options.wipe.then(with_volumes)).await?;
    Ok(response::ok(&task_list(&state, &tasks_to_kill, request)))
}

/// Returns the ids in a document, each once: with `scale` every one of them lowers the number of instances.
fn parse_task_ids(document: &Value) -> ApiResult<Vec<TaskId>> {
    let ids = match document.get("ids") {
        Some(Value::Array(ids)) => ids,
        Some(Value::Null) | None => return Err(ApiError::malformed("/ids", "error.path.missing")),
        Some(_) => return Err(ApiError::malformed("/ids", "error.expected.jsarray")),
    };
    let read = |(index, id): (usize, &Value)| {
        let text = id.as_str();
        let text =
            text.ok_or_else(|| ApiError::malformed(&format!("/ids({index})"), "error.expected.jsstring"))?;
        text.parse().map_err(|error: base::ids::IdError| ApiError::bad_request(error.to_string()))
    };
    let mut ids: Vec<TaskId> = ids.iter().enumerate().map(read).collect::<Result<_, _>>()?;
    let mut known = BTreeSet::new();
    ids.retain(|id| known.insert(id.clone()));
    Ok(ids)
}

/// Kills tasks. `wipe` contains further ones whose volumes are deleted too; most have ended. The ids of all tasks of a large app
/// do not fit into one entry of the log, so there may be several commands.
pub(crate) async fn kill(
    api: &ApiContext,
    tasks_to_kill: &[Arc<Task>],
    wipe: Option<Vec<TaskId>>,
) -> ApiResult<()> {
    let mut tasks: Vec<TaskId> = tasks_to_kill.iter().map(|task| task.id.clone()).collect();
    let (wipe, ended) = (wipe.is_some(), wipe.unwrap_or_default());
    tasks.extend(ended);
    if tasks.is_empty() {
        return Ok(());
    }
    let bytes = postcard::experimental::serialized_size(&tasks).unwrap_or_default();
    let (commands, deadline) = (1 + bytes / KILLED_BYTES_MAX, Instant::now() + PROPOSE_TIMEOUT);
    for (number, part) in tasks.chunks(tasks.len().div_ceil(commands)).enumerate() {
        let command = Command::KillTasks { tasks: part.to_vec(), wipe, reason: KillReason::Requested };
        match api.cluster.propose(command, deadline).await {
            // The tasks before these are killed, so the client must not take the request for one without effect.
            Err(_) if number > 0 => return Err(CommandError::OutcomeUnknown.into()),
            // These have ended meanwhile, and the others may not have.
            Ok(Outcome::Refused(RefusalReason::NoTask(_))) if part.len() < tasks.len() => {}
            Ok(Outcome::Refused(refusal)) => return Err(refusal.into()),
            outcome => drop(outcome?),
        }
    }
    Ok(())
}

/// Deploys every app of the tasks with as many instances less, and names the tasks to kill.
async fn scale(
    api: &ApiContext,
    force: bool,
    tasks_to_kill: impl Fn(&State) -> ApiResult<(Vec<AppId>, Vec<Arc<Task>>)>,
) -> ApiResult {
    let compute = |state: &State| {
        let (apps, tasks_to_kill) = tasks_to_kill(state)?;
        let mut counting: BTreeMap<&AppId, u32> = BTreeMap::new();
        let counted = tasks_to_kill.iter().filter(|task| task.lowers_instances());
        for app in counted.filter_map(|task| task.id.app()) {
            *counting.entry(app).or_default() += 1;
        }
        let removed = |app| counting.get(app).copied().unwrap_or_default();
        let put: Result<Vec<_>, _> = apps.iter().map(|app| scaled_down(state, app, removed(app))).collect();
        let kill = tasks_to_kill.iter().map(|task| task.id.clone()).collect();
        Ok((AppChanges { put: put?, kill, is_scaling: true, ..AppChanges::default() }, ()))
    };
    let (accepted, ()) = changes::deploy(api, force, compute).await?;
    Ok(response::deployment(StatusCode::OK, accepted))
}

/// Returns the change that lowers the number of instances of an app by `removed`.
fn scaled_down(state: &State, id: &AppId, removed: u32) -> ApiResult<PutApp> {
    let entry = lookup::app(state, id.as_str()).filter(|entry| has_instances(state, &entry.app));
    let entry = entry.ok_or_else(|| ApiError::not_found_by_change(format!("Path '{id}' does not exist")))?;
    if entry.app.per_agent {
        let message =
            format!("{id} runs one task on every agent, so it cannot be scaled: change its constraints");
        return Err(ApiError::unprocessable(message));
    }
    let instances = entry.app.instances.saturating_sub(removed);
    let app = App { instances, ..(*entry.app).clone() };
    Ok(PutApp { app: StoredApp(Arc::new(app)), expect: Expect::Version(entry.app.version) })
}

/// Whether an app has something to scale down. As in Marathon, stopped instances that keep their volumes count.
fn has_instances(state: &State, app: &App) -> bool {
    app.instances > 0
        || state.tasks_of(&app.id).next().is_some()
        || state.volume_claims(&app.id).next().is_some()
}

/// Whether a task has this `host`, or its machine this name.
fn is_on(state: &State, task: &Task, host: &str) -> bool {
    let agent = state.agents.get(&task.agent).map(AsRef::as_ref);
    host == agent_hostname(agent, &task.agent) || host == lookup::task_host(agent, &task.agent)
}

fn task_list(state: &State, tasks: &[Arc<Task>], request: &ApiRequest) -> TaskList {
    let fields = FieldSet::of(&request.query);
    TaskList { tasks: tasks.iter().map(|task| task_info(state, task, None, fields)).collect() }
}
