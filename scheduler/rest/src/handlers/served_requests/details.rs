//! One request with its task's lines, and the requests that a release has failed.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api::{LogEntry, RequestDetails, RequestEntry, RequestLine};
use base::ids::{GroupId, TaskId};
use base::time::Timestamp;
use futures_util::StreamExt;
use futures_util::future::join_all;
use log_archive::{LogQuery, RequestQuery, nanos};
use master::context::MasterContext;
use routes::requests::is_request_id;
use spec::streams::log_time::NANOS_PER_MILLI;
use tokio::time::timeout;

use super::{last_requests, parse};
use crate::context::ApiContext;
use crate::handlers::{log_search, logs};
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// The requests with one id that are shown. A client may send the same id for ever.
const SAME_ID_MAX: u32 = 50;
/// A task's lines are shown from so long before a request until so long after it. Clocks differ, and a traceback may follow the response.
const MARGIN_NANOS: u64 = 1_000 * NANOS_PER_MILLI;
/// Lines with the id are shown from this far away, since a task goes on after the ingress has given up on it.
const ID_MARGIN_NANOS: u64 = 600_000 * NANOS_PER_MILLI;
/// The most lines until the end of the request, and half as many each after it and with its id.
const LINES_MAX: u32 = 100;
/// Of a failed release: how many requests are shown, and how long they are waited for.
const FAILED_SHOWN: u32 = 3;
const FAILED_TIMEOUT: Duration = Duration::from_secs(3);

/// `GET /v1/requests/{requestId}`
pub(crate) async fn show(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let id = id.trim_start_matches('/');
    if !is_request_id(id.as_bytes()) {
        return Err(ApiError::unprocessable("The id must be the X-Request-Id of a response"));
    }
    let query = RequestQuery { id: Some(id.to_owned()), ..parse(api, &request.query)? };
    Ok(response::ok(&details(api.cluster.unrestricted(), query).await?))
}

/// Finds the request with the id in a query.
pub(crate) async fn details(cluster: &Arc<MasterContext>, query: RequestQuery) -> ApiResult<RequestDetails> {
    let id = query.id.clone().unwrap_or_default();
    let found = last_requests(cluster, RequestQuery { tail: Some(SAME_ID_MAX), ..query }).await;
    let (gaps, mut others): (Vec<_>, Vec<_>) = found.into_iter().partition(|entry| entry.gap.is_some());
    let Some(chosen) = others.iter().rposition(RequestEntry::is_error).or(others.len().checked_sub(1)) else {
        let gaps: String = gaps.iter().map(|gap| format!("; {}", gap.text)).collect();
        return Err(ApiError::not_found(format!("No recorded request has the id {id}{gaps}")));
    };
    let request = others.remove(chosen);

    let (gaps, lines): (Vec<_>, Vec<_>) = lines_beside(cluster, &request)
        .await
        .unwrap_or_default()
        .into_iter()
        .partition(|entry| entry.gap.is_some());
    let line = |entry: LogEntry| RequestLine {
        text: entry.text.trim_end_matches(['\r', '\n']).to_owned(),
        time: entry.time,
        file: entry.file,
    };
    let (lines, gaps) =
        (lines.into_iter().map(line).collect(), gaps.into_iter().map(|gap| gap.text).collect());
    Ok(RequestDetails { request, others, lines, gaps })
}

/// Returns what the task of a request has written about then. `None` if it had no task.
async fn lines_beside(cluster: &MasterContext, request: &RequestEntry) -> Option<Vec<LogEntry>> {
    let task: TaskId = request.task.as_ref()?.parse().ok()?;
    let end = nanos(request.time.parse::<Timestamp>().ok()?);
    let start = end.saturating_sub((request.duration_millis * 1e6) as u64);
    // The masters forget where an ended task ran.
    let state = cluster.state();
    let backend = request.backend.as_ref()?.parse::<SocketAddr>().ok()?.ip();
    let mut at_address = state.agents.values().filter(|agent| agent.info.ip == backend);
    let by_address = at_address.next().filter(|_| at_address.next().is_none()).map(|agent| agent.id.clone());
    let agent = logs::agent_of(&state, &task, None).ok().or(by_address);
    drop(state);

    let paths = vec![GroupId::parse(&task.instance.owner.path()).ok()?];
    let between = |since, until| LogQuery {
        paths: paths.clone(),
        task: Some(task.clone()),
        since,
        until: Some(until),
        ..LogQuery::default()
    };
    let with_id = LogQuery {
        grep: Some(request.id.replace('.', r"\.")),
        ..between(start.saturating_sub(ID_MARGIN_NANOS), end + ID_MARGIN_NANOS)
    };
    let searches = [
        (LogQuery { tail: Some(LINES_MAX), ..between(start.saturating_sub(MARGIN_NANOS), end) }, LINES_MAX),
        (between(end, end + MARGIN_NANOS), LINES_MAX / 2),
        (with_id, LINES_MAX / 2),
    ];
    let searches = searches.iter().map(async |(query, count)| {
        log_search::find(cluster, query, agent.as_ref())
            .await
            .into_stream()
            .take(*count as usize)
            .collect::<Vec<_>>()
            .await
    });
    let mut parts = join_all(searches).await;
    let with_id = parts.pop()?;
    let mut before = parts.remove(0);
    before.reverse();
    let mut lines = [before, parts.pop()?].concat();
    let is_shown =
        |line: &LogEntry| lines.iter().any(|shown| (&shown.time, &shown.text) == (&line.time, &line.text));
    let further = Vec::from_iter(with_id.into_iter().filter(|line| line.gap.is_none() && !is_shown(line)));
    lines.extend(further);
    lines.sort_by(|one, other| one.time.cmp(&other.time));
    lines.dedup_by(|one, other| one.gap.is_some() && one.text == other.text);
    Some(lines)
}

/// Returns the last requests that the tasks of one version of an app have failed.
pub(crate) async fn failed_by(
    cluster: &Arc<MasterContext>,
    app: &str,
    version: Timestamp,
) -> Vec<RequestEntry> {
    let query = RequestQuery {
        paths: Vec::from_iter(GroupId::parse(app).ok()),
        tail: Some(FAILED_SHOWN),
        errors_only: true,
        version: Some(version.to_string()),
        ..RequestQuery::default()
    };
    let mut found = timeout(FAILED_TIMEOUT, last_requests(cluster, query)).await.unwrap_or_default();
    found.retain(|entry| entry.gap.is_none());
    found
}
