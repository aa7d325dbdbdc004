//! `GET /v1/log-search`: has agents search their archives, and merges the answers by time. Masters forget where tasks ran, so all
//! agents are asked.

use api::LogEntry;
use base::ids::{AgentId, GroupId};
use futures_util::{StreamExt, stream};
use log_archive::{LogQuery, nanos};
use master::context::MasterContext;
use spec::wire::LogFile;
use state::{Presence, State};
use system::clock;
use transfer::AgentCall;
use views::request::query_params::QueryParams;

use super::archive_answers::{self, AgentLines, Answer, CALLS_MAX, Merge};
use super::{logs, rights};
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};

pub(crate) async fn search(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let query = parse(&request.query)?;
    check_paths(api, &query.paths)?;
    let cluster = api.cluster.unrestricted();
    let only = query.task.as_ref().and_then(|task| logs::agent_of(&cluster.state(), task, None).ok());
    let lines = find(cluster, &query, only.as_ref()).await;
    if lines.is_empty() && !query.paths.iter().any(|path| exists(&cluster.state(), path)) {
        return Err(ApiError::not_found(format!(
            "{} does not exist, and no archive has such lines of it",
            query.paths[0]
        )));
    }
    Ok(archive_answers::respond(api, request, lines.into_stream().map(Some)))
}

/// Refuses a search outside of the token's group. The app may be gone, so only its path says whose entries these are.
pub(super) fn check_paths(api: &ApiContext, paths: &[GroupId]) -> ApiResult<()> {
    let group = api.cluster.token_group();
    match paths.iter().find(|path| !group.contains(path.as_str())) {
        Some(other) => Err(ApiError::forbidden(format!(
            "The access token is for the group {group}, and this is about {other}"
        ))),
        None => Ok(()),
    }
}

/// Asks all agents, or `only` one.
pub(super) async fn find(
    cluster: &MasterContext,
    query: &LogQuery,
    only: Option<&AgentId>,
) -> Merge<LogEntry> {
    let state = cluster.state();
    let mut merge = Merge::new(query.tail);
    let mut calls = Vec::new();
    for agent in state.agents.values() {
        let host = agent.info.hostname.to_string();
        let is_lost = agent.presence == Presence::Lost;
        let was_away = is_lost && agent.tasks.is_empty() && nanos(agent.presence_since) < query.since;
        if was_away || agent.info.runtimes.hollow || only.is_some_and(|only| *only != agent.id) {
            continue;
        } else if is_lost {
            merge.add(Some(Answer::missing("unreachable", host, "the agent is lost")));
        } else {
            let (number, asking) = (calls.len(), ask(cluster, agent.id.clone(), host, query));
            calls.push(async move { (number, asking.await) });
        }
    }
    drop(state);
    let mut answers: Vec<_> = stream::iter(calls).buffer_unordered(CALLS_MAX).collect().await;
    answers.sort_by_key(|(number, _)| *number);
    answers.into_iter().for_each(|(_, answer)| merge.add(answer));
    merge
}

pub(super) fn exists(state: &State, path: &GroupId) -> bool {
    state.apps.contains_key(path.as_str())
        || state.has_group(path.as_str())
        || state.jobs.keys().any(|job| path.contains(&job.path()))
}

/// Reads a parameter, which must be of a `kind` if it is given.
pub(super) fn optional<T>(
    params: &QueryParams,
    key: &str,
    kind: &str,
    read: impl Fn(&str) -> Option<T>,
) -> ApiResult<Option<T>> {
    params
        .get(key)
        .map(|text| read(text).ok_or_else(|| ApiError::unprocessable(format!("{key} must be {kind}"))))
        .transpose()
}

fn parse(params: &QueryParams) -> ApiResult<LogQuery> {
    let now = clock::now();
    let time = |key| {
        let kind = "a time like 2020-01-01T00:00:00Z, or a number of seconds before now";
        optional(params, key, kind, |text| logs::since(text, now).ok().map(nanos))
    };
    let mut query = LogQuery {
        paths: params.get_all("path").map(rights::group_id).collect::<ApiResult<_>>()?,
        task: optional(params, "task", "the id of a task", |text| text.parse().ok())?,
        run: optional(params, "run", "the id of a run, with its job", |text| text.parse().ok())?,
        container: params.get("container").map(str::to_owned),
        file: optional(params, "file", "stdout or stderr", LogFile::from_name)?,
        since: time("since")?.unwrap_or(0),
        until: time("until")?,
        grep: params.get("grep").map(str::to_owned),
        tail: optional(params, "tail", "a number of lines", |text| text.parse().ok())?,
    };
    let of_task = query.task.as_ref().map(|task| task.instance.owner.path());
    if let Some(owner) = of_task.or(query.run.as_ref().map(|run| run.job.path())) {
        query.paths = vec![rights::group_id(&owner)?];
    }
    query.pattern().map_err(|error| ApiError::unprocessable(format!("grep: {error}")))?;
    if query.paths.is_empty() {
        return Err(ApiError::unprocessable("path, task or run must be given"));
    }
    if query.until.is_some_and(|until| until <= query.since) {
        return Err(ApiError::unprocessable("until must be later than since"));
    }
    Ok(query)
}

async fn ask(
    cluster: &MasterContext,
    agent: AgentId,
    host: String,
    query: &LogQuery,
) -> Option<Answer<LogEntry>> {
    match AgentLines::ask(cluster, &agent, AgentCall::SearchLogs, query).await {
        Ok(lines) => Answer::read(host, lines).await,
        Err(error) => Some(Answer::missing("unreachable", host, error)),
    }
}
