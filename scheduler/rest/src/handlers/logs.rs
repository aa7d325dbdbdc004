//! `GET /v1/logs/{taskId}?file=stdout|stderr&tail=N&follow=true&since=TIME&timestamps=true`: streams the output
//! of a task from its agent. With `positions=true` the answer has the frames of [`spec::streams::log_frame`], and
//! `after=POSITION` continues after one of them, and `gaps=true` adds frames where output was dropped. `spool=true` reads the
//! output of a task of an attached run instead ([`spec::streams::run_output`]). `container=NAME` selects one of several containers.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderName, StatusCode, header};
use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use master::context::{StreamPart, StreamSource};
use spec::wire::{LogFile, OpenLog, StreamError};
use state::{Presence, State};
use system::clock;
use tokio::sync::mpsc;
use views::lookup;
use views::request::query_params::QueryParams;

use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// Time to wait for the first part before the status line is sent, because the first part may be an error. Agents
/// up to version 5 of the protocol send no first part of an empty log that is followed.
const FIRST_PART_TIMEOUT: Duration = Duration::from_secs(2);

/// Streams a task log.
pub(crate) async fn stream(api: &ApiContext, request: &ApiRequest, task: &str) -> ApiResult {
    let state = api.cluster.state();
    let id = asked_container(&state, task, &request.query)?;
    let agent = agent_of(&state, &id.of_container(0), request.query.get("agent"));
    let log = log_request(id, &request.query, clock::now())?;
    let (has_positions, unread) = (log.has_positions, api.client_limits.unread_bytes(request, &state));
    drop(state);
    let from_agent = async {
        let mut queue =
            api.cluster.open_task_stream(agent?, StreamSource::Log(log.clone()), Some(unread)).await?;
        let first = match tokio::time::timeout(FIRST_PART_TIMEOUT, queue.recv()).await {
            Ok(Some(first)) => first?,
            Ok(None) | Err(_) => Vec::new(),
        };
        let parts = stream::once(async { Ok(first) }).chain(remaining_parts(queue, api.stream_end(request)));
        let body = parts.map(|part: StreamPart| part.map(Bytes::from).map_err(std::io::Error::other));
        ApiResult::Ok(Body::from_stream(body.boxed()))
    };
    let body = match from_agent.await {
        Ok(body) => body,
        Err(error) => {
            Body::from_stream(super::results::read_log(api, &log).await.ok_or(error)?.into_stream())
        }
    };
    let response = response::plain(StatusCode::OK, body);
    let kind = if has_positions { "application/octet-stream" } else { "text/plain; charset=utf-8" };
    let response = response::with_header(response, header::CONTENT_TYPE, kind);
    Ok(response::with_header(response, HeaderName::from_static("x-content-type-options"), "nosniff"))
}

/// Returns the id under which its agent knows the container that a request is about: the one in the parameter `container`, or in
/// Marathon's id of a task of a pod, or else the main one.
pub(crate) fn asked_container(state: &State, text: &str, query: &QueryParams) -> ApiResult<TaskId> {
    let task: TaskId = text.parse().map_err(|_| ApiError::no_task(text))?;
    let in_id = text
        .rsplit('.')
        .nth(1)
        .filter(|name| !name.starts_with('_') && task.with_container_name(name) == text);
    match query.get("container").or(in_id) {
        // The id has the number of a container, which needs no definition.
        None if task.container() > 0 => Ok(task),
        name => container_of(state, &task.of_container(0), name),
    }
}

/// Like [`lookup::container_id`], with an error for the client.
pub(crate) fn container_of(state: &State, task: &TaskId, name: Option<&str>) -> ApiResult<TaskId> {
    lookup::container_id(state, task, name).map_err(|names| {
        let (owner, name) = (task.instance.owner.path(), name.unwrap_or_default());
        ApiError::unprocessable(format!("{owner} has no container '{name}'; it has: {}", names.join(", ")))
    })
}

/// Returns the parts after the first one. `end` cuts the log off, so that no client takes the beginning for the whole.
fn remaining_parts(
    queue: mpsc::Receiver<StreamPart>,
    end: impl Future<Output = ()> + Send,
) -> impl futures_util::Stream<Item = StreamPart> + Send {
    stream::unfold(Some((queue, Box::pin(end))), |open| async {
        let (mut queue, mut end) = open?;
        tokio::select! {
            part = queue.recv() => part.map(|part| (part, Some((queue, end)))),
            () = &mut end => {
                let error = StreamError::Unavailable("this master has ended the log".to_owned());
                Some((Err(error), None))
            }
        }
    })
}

fn log_request(task: TaskId, query: &QueryParams, now: Timestamp) -> ApiResult<OpenLog> {
    let invalid = |error: &str| ApiError::unprocessable(error);
    let file = query.get("file").map_or(Some(LogFile::Stdout), LogFile::from_name);
    let tail_lines = query.get("tail").map(str::parse).transpose();
    let after = query.get("after").map(str::parse).transpose();
    Ok(OpenLog {
        tail_lines: tail_lines.map_err(|_| invalid("tail must be a number of lines"))?,
        follow: query.flag("follow", false),
        since: query.get("since").map(|text| since(text, now)).transpose()?,
        has_times: query.flag("timestamps", false),
        has_positions: query.flag("positions", false),
        is_spool: query.flag("spool", false),
        marks_gaps: query.flag("gaps", false),
        after: after.map_err(|_| invalid("after must be the position of a frame"))?,
        ..OpenLog::new(task, file.ok_or_else(|| invalid("file must be stdout or stderr"))?)
    })
}

/// Parses a time, or a number of seconds before now. Seconds do not depend on the client's clock.
pub(crate) fn since(text: &str, now: Timestamp) -> ApiResult<Timestamp> {
    if let Ok(seconds) = text.parse::<u64>() {
        return Ok(Timestamp::from_millis(now.millis().saturating_sub(seconds.saturating_mul(1_000))));
    }
    text.parse().map_err(|_| {
        ApiError::unprocessable(
            "since must be a time like 2020-01-01T00:00:00Z, or a number of seconds before now",
        )
    })
}

/// Parses the id of a task in a query. For the client there are only tasks of the group that its token is for.
pub(crate) fn asked_task(api: &ApiContext, text: &str) -> ApiResult<TaskId> {
    let task: Option<TaskId> = text.parse().ok();
    let group = api.cluster.token_group();
    let is_visible = |task: &TaskId| group.contains(&task.instance.owner.path());
    task.filter(is_visible).ok_or_else(|| ApiError::no_task(text))
}

/// Returns the agent that runs or ran the task. The state knows the agents of running tasks, of each app's last
/// failures and of the attempts of runs; for other tasks the client may name the agent. Fails if the agent is lost
/// or was removed.
pub(crate) fn agent_of(state: &State, task: &TaskId, requested: Option<&str>) -> ApiResult<AgentId> {
    let running = state.tasks.get(task).map(|task| (task.agent.clone(), None));
    let failed = || {
        let failures = &state.apps.get(task.app()?)?.failures;
        let failure = failures.iter().find(|failure| failure.task == *task)?;
        Some((failure.agent.clone(), Some(failure.host.clone())))
    };
    let attempted = || {
        let id = task.run()?;
        let run = match state.runs.get(id) {
            Some(run) => run.info.clone(),
            None => state.past_run(id)?.info.clone(),
        };
        let attempt = run.attempts.iter().find(|attempt| run.task_of(attempt) == *task)?;
        Some((attempt.agent.clone(), Some(attempt.host.clone())))
    };
    let requested = || requested.map(|agent| (AgentId::new(agent), None));
    let found = running.or_else(failed).or_else(attempted).or_else(requested);
    let unknown = || ApiError::no_task(&task.to_string());
    let (agent, host) = found.ok_or_else(unknown)?;
    match (state.agents.get(&agent), host) {
        (Some(known), _) if known.presence == Presence::NotLost => Ok(agent),
        (Some(known), _) => Err(ApiError::agent_lost(format!(
            "Agent {} is lost; its logs can be read again if it comes back",
            known.info.hostname
        ))),
        (None, Some(host)) => {
            Err(ApiError::agent_lost(format!("Agent {host} was removed, and its logs with it")))
        }
        (None, None) => Err(unknown()),
    }
}
