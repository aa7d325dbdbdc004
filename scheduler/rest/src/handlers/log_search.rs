//! `GET /v1/log-search`: has agents search their archives, and merges the answers by time. Masters forget where tasks ran, so all
//! agents are asked.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::time::Duration;

use api::LogEntry;
use base::ids::{AgentId, GroupId};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use log_archive::{LogQuery, nanos};
use master::context::MasterContext;
use spec::wire::LogFile;
use state::{Presence, State};
use system::clock;
use tokio::time::timeout;
use transfer::{AgentCall, TransferBody};
use views::request::query_params::QueryParams;

use super::{logs, rights};
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// Agents that are connecting at once. Only those with matches keep their connection.
const CALLS_MAX: usize = 64;
/// An agent that searches sends something every second, once it has archived the latest lines.
const SILENCE_MAX: Duration = Duration::from_secs(25);
const ENTRIES_PER_CHUNK: usize = 64;

pub(crate) async fn search(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let query = parse(&request.query)?;
    // The app may be gone, so only its path says whose lines these are.
    let group = api.cluster.token_group();
    if let Some(other) = query.paths.iter().find(|path| !group.contains(path.as_str())) {
        return Err(ApiError::forbidden(format!(
            "The access token is for the group {group}, and this is about {other}"
        )));
    }
    let cluster = api.cluster.unrestricted();
    let state = cluster.state();
    let only = query.task.as_ref().and_then(|task| logs::agent_of(&state, task, None).ok());
    let mut merge = Merge { tail: query.tail, next: BTreeMap::new() };
    let mut calls = Vec::new();
    for (number, agent) in state.agents.values().enumerate() {
        let host = agent.info.hostname.to_string();
        let is_lost = agent.presence == Presence::Lost;
        let was_away = is_lost && agent.tasks.is_empty() && nanos(agent.presence_since) < query.since;
        if was_away || agent.info.runtimes.hollow || only.as_ref().is_some_and(|only| *only != agent.id) {
            continue;
        } else if is_lost {
            merge.add(number, Some(Answer::missing("unreachable", host, "the agent is lost")));
        } else {
            let asking = ask(cluster, agent.id.clone(), host, &query);
            calls.push(async move { (number, asking.await) });
        }
    }
    let is_known = query.paths.iter().any(|path| exists(&state, path));
    drop(state);
    for (number, answer) in stream::iter(calls).buffer_unordered(CALLS_MAX).collect::<Vec<_>>().await {
        merge.add(number, answer);
    }
    if merge.next.is_empty() && !is_known {
        return Err(ApiError::not_found(format!(
            "{} does not exist, and no archive has such lines of it",
            query.paths[0]
        )));
    }
    let chunks = stream::unfold(merge, Merge::pop).ready_chunks(ENTRIES_PER_CHUNK);
    let end = api.stream_end(request);
    let body =
        TransferBody::from_stream(chunks.map(|lines| Ok(Bytes::from(lines.concat())))).until(async move {
            end.await;
            io::Error::other("this master has ended the search")
        });
    Ok(response::download("application/x-ndjson", body))
}

fn exists(state: &State, path: &GroupId) -> bool {
    state.apps.contains_key(path.as_str())
        || state.has_group(path.as_str())
        || state.jobs.keys().any(|job| path.contains(&job.path()))
}

fn parse(params: &QueryParams) -> ApiResult<LogQuery> {
    fn optional<T>(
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

async fn ask(cluster: &MasterContext, agent: AgentId, host: String, query: &LogQuery) -> Option<Answer> {
    let calling = cluster.call_agent(&agent, &AgentCall::SearchLogs, TransferBody::json(query));
    match timeout(SILENCE_MAX, calling).await {
        Ok(Ok(body)) => Answer::read(host, body.into_lines().boxed()).await,
        Ok(Err(error)) => Some(Answer::missing("unreachable", host, error)),
        Err(_) => Some(Answer::missing("unreachable", host, "the agent does not answer")),
    }
}

/// What is left of one agent's answer.
struct Answer {
    first: LogEntry,
    rest: BoxStream<'static, io::Result<String>>,
}

impl Answer {
    fn missing(kind: &'static str, host: String, cause: impl Display) -> Self {
        Self {
            first: LogEntry::gap(kind, &host, format!("lines on {host} may be missing: {cause}")),
            rest: stream::empty().boxed(),
        }
    }

    async fn read(host: String, mut rest: BoxStream<'static, io::Result<String>>) -> Option<Self> {
        let entry = loop {
            let silent = |_| Err(io::Error::other("the agent has stopped answering"));
            match timeout(SILENCE_MAX, rest.try_next()).await.unwrap_or_else(silent).transpose()? {
                Ok(line) if line.is_empty() => {}
                line => break line.and_then(|line| Ok(serde_json::from_str(&line)?)),
            }
        };
        Some(
            entry
                .map_or_else(|error| Self::missing("unreachable", host, error), |first| Self { first, rest }),
        )
    }
}

struct Merge {
    /// How many lines are still wanted, if the newest come first.
    tail: Option<u32>,
    /// By rank, time and agent. The rank puts missing agents before all lines, in either direction.
    next: BTreeMap<(bool, String, usize), Answer>,
}

impl Merge {
    fn add(&mut self, agent: usize, answer: Option<Answer>) {
        if let Some(answer) = answer {
            let time = answer.first.time.clone();
            self.next.insert((time.is_empty() == self.tail.is_some(), time, agent), answer);
        }
    }

    async fn pop(mut self) -> Option<(Vec<u8>, Self)> {
        let ((.., agent), Answer { first, rest }) = match self.tail {
            None => self.next.pop_first()?,
            Some(0) => return None,
            Some(_) => self.next.pop_last()?,
        };
        self.tail = self.tail.map(|left| left - u32::from(first.gap.is_none()));
        let mut line = serde_json::to_vec(&first).ok()?;
        line.push(b'\n');
        let rest = Answer::read(first.host, rest).await;
        self.add(agent, rest);
        Some((line, self))
    }
}
