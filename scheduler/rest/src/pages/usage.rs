//! `GET /ui/usage?app=ID` or `?task=ID&agent=ID`: charts. The masters keep the load of whole apps, for each `range`. Each agent
//! keeps the CPU and memory of its tasks for an hour, and is asked only when a page shows them.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::StatusCode;
use base::ids::{AgentId, TaskId};
use futures_util::future::join_all;
use master::context::StreamSource;
use spec::streams::usage_history::TaskUsageHistory;
use state::State;
use system::clock::now;
use ui::{TaskLimits, load_charts, usage_charts};

use super::html_response;
use crate::context::ApiContext;
use crate::handlers::apps::app_or_404;
use crate::handlers::{logs, status};
use crate::requests::request::ApiRequest;
use crate::responses::error::ApiResult;

/// Number of tasks that are drawn of an app. More lines could not be told apart.
const TASKS_DRAWN: usize = 20;
/// Time for the agents to answer. The chart lacks the tasks of slower ones.
const AGENTS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the charts, as a part of a page.
pub(crate) async fn charts(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let (by_agent, limits, left_out) = asked_tasks(api, request)?;
    let answers = by_agent.into_iter().map(|(agent, tasks)| histories(api, agent, tasks));
    let histories: Vec<TaskUsageHistory> = join_all(answers).await.into_iter().flatten().collect();
    let mut charts = String::new();
    if let (None, Some(app)) = (request.query.get("task"), request.query.get("app")) {
        let load = status::load_in_range(api, request, app)?;
        charts = load_charts(&load, now()).into_string();
    }
    Ok(html_response(
        StatusCode::OK,
        charts + &usage_charts(&histories, limits, left_out, now()).into_string(),
    ))
}

/// The tasks that are drawn by their agents, what each may use, and the number of further ones.
type AskedTasks = (BTreeMap<AgentId, Vec<TaskId>>, TaskLimits, usize);

fn asked_tasks(api: &ApiContext, request: &ApiRequest) -> ApiResult<AskedTasks> {
    let state = api.cluster.state();
    let mut by_agent: BTreeMap<AgentId, Vec<TaskId>> = BTreeMap::new();
    if let Some(task) = request.query.get("task") {
        let id = logs::asked_task(api, task)?;
        let agent = logs::agent_of(&state, &id, request.query.get("agent"))?;
        let limits = limits_of(&state, &id);
        by_agent.insert(agent, vec![id]);
        return Ok((by_agent, limits, 0));
    }
    let entry = app_or_404(&state, request.query.get("app").unwrap_or_default())?;
    let present = state.tasks_of(&entry.app.id).map(|task| (&task.agent, &task.id));
    // What a task had used often explains its end, and its agent keeps that for an hour.
    let latest = api.events.latest(usize::MAX);
    let ended = state.ended_tasks(entry, &latest).into_iter().map(|end| (end.agent, end.id));
    for (agent, task) in present.chain(ended).take(TASKS_DRAWN) {
        by_agent.entry(agent.clone()).or_default().push(task.clone());
    }
    let left_out = (entry.task_summary.total as usize).saturating_sub(TASKS_DRAWN);
    Ok((by_agent, TaskLimits::new(entry.app.cpus, entry.app.mem), left_out))
}

/// Returns what a task may use; nothing if its definition is gone.
fn limits_of(state: &State, task: &TaskId) -> TaskLimits {
    let definition = state.tasks.get(task).map(|task| &task.app);
    if let Some(app) = definition.or_else(|| state.app_of(task).map(|entry| &entry.app)) {
        return TaskLimits::new(app.cpus, app.mem);
    }
    let job = task.run().and_then(|run| state.job(&run.job));
    job.map_or_else(TaskLimits::default, |entry| TaskLimits::new(entry.job.run.cpus, entry.job.run.mem))
}

/// Asks one agent. An agent that does not answer in time, or is too old, has no histories.
async fn histories(api: &ApiContext, agent: AgentId, tasks: Vec<TaskId>) -> Vec<TaskUsageHistory> {
    let (mut histories, expected) = (Vec::new(), tasks.len());
    let asking = async {
        let Ok(mut parts) = api.cluster.open_task_stream(agent, StreamSource::Usage(tasks), None).await
        else {
            return;
        };
        // An agent could send them without end.
        while histories.len() < expected
            && let Some(Ok(part)) = parts.recv().await
        {
            histories.extend(TaskUsageHistory::decode(&part));
        }
    };
    // What has arrived by then is drawn.
    let _ = tokio::time::timeout(AGENTS_TIMEOUT, asking).await;
    histories
}
