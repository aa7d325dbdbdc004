//! Handlers of notification channels, silences and the timeline.

use std::sync::Arc;

use api::ChannelInfo;
use axum::http::StatusCode;
use axum::response::Response;
use base::ids::{GroupId, JobId};
use bytes::Bytes;
use master::notifications::{guess_kind, send_test, set_url, signing_key};
use state::{AlertCommand, Channel, ChannelKind, Command, State};
use system::clock::now;
use views::json::channels::{channel_info, channel_list};
use views::request::query_params::QueryParams;

use super::changes;
use super::rights::group_id;
use super::secret_values::key_for;
use crate::context::ApiContext;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

const NAME_BYTES_MAX: usize = 64;
/// Longest silence or delay: 30 days.
const SECONDS_MAX: u32 = 30 * 86_400;

/// `GET /v1/channels`.
pub(crate) fn list(api: &ApiContext) -> Response {
    response::ok(&channel_list(&api.cluster.state(), now()))
}

/// `POST /v1/channels`. The URL is the body, since proxies log queries.
pub(crate) async fn add(api: &ApiContext, query: &QueryParams, body: &Bytes) -> ApiResult {
    let url = str::from_utf8(body).ok().map(str::trim).filter(|url| !url.is_empty());
    let url = url.ok_or_else(|| ApiError::unprocessable("The URL of the channel is missing"))?;
    let mut channel = settings(&api.cluster.state(), query, url)?;
    let name = query.get("name").unwrap_or(channel.kind.name());
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if name.len() > NAME_BYTES_MAX
        || !name.starts_with(char::is_alphanumeric)
        || !name.chars().all(is_allowed)
    {
        return Err(ApiError::unprocessable(format!(
            "A name has up to {NAME_BYTES_MAX} letters and digits, with - or _ between them"
        )));
    }
    let key = key_for(api, body)?;
    set_url(&mut channel, url, &key)
        .map_err(|error| ApiError::unprocessable(format!("The URL cannot be used: {error}")))?;
    let signing_key = (channel.kind == ChannelKind::Webhook).then(|| signing_key(&channel, &key));
    let is_ping = channel.kind.is_ping();
    let info = ChannelInfo { signing_key, ..channel_info(name, &channel) };
    execute(api, AlertCommand::AddChannel { name: name.to_owned(), channel: Arc::new(channel) }).await?;
    let is_unknown = !is_ping && !exists(&api.cluster.state(), &info.subject);
    let warning = is_unknown.then(|| format!("There is nothing in {} yet", info.subject));
    Ok(response::with_warnings(response::json(StatusCode::CREATED, &info), warning.as_slice()))
}

fn settings(state: &State, query: &QueryParams, url: &str) -> ApiResult<Channel> {
    let kind = query.get("kind").map_or_else(|| Some(guess_kind(url)), ChannelKind::named);
    let kind = kind.ok_or_else(|| ApiError::unprocessable("There is no such kind of channel"))?;
    let given = query.get("subject").unwrap_or("/");
    let subject = match kind {
        ChannelKind::Heartbeat if given != "/" => {
            return Err(ApiError::unprocessable("A heartbeat is for the whole cluster"));
        }
        ChannelKind::JobPing => job_path(state, given)
            .ok_or_else(|| ApiError::unprocessable(format!("There is no job '{given}'")))?,
        ChannelKind::BackupPing if state.volumes.keys().any(|key| key.owner_id() == given) => {
            given.to_owned()
        }
        ChannelKind::BackupPing if given != "/" => {
            let app = state.app_by_path(group_id(given)?.as_str());
            app.ok_or_else(|| ApiError::unprocessable(format!("There is no app '{given}'")))?
                .app
                .id
                .to_string()
        }
        _ => group_id(given)?.to_string(),
    };
    let sends_releases = query.flag("releases", false);
    let sends_runs = query.flag("runs", false);
    if (sends_releases || sends_runs) && (kind.is_ping() || kind == ChannelKind::Alertmanager) {
        return Err(ApiError::unprocessable(
            "Pings and Alertmanager take neither releases nor finished jobs",
        ));
    }
    let id = uuid::Uuid::new_v4().as_u64_pair().1;
    Ok(Channel {
        id,
        kind,
        subject,
        seconds: seconds(query, 60)?,
        sends_releases,
        sends_runs,
        ..Channel::default()
    })
}

fn seconds(query: &QueryParams, default: u32) -> ApiResult<u32> {
    let seconds = query.get("seconds").map_or(Ok(default), str::parse).ok();
    seconds
        .filter(|seconds| (1..=SECONDS_MAX).contains(seconds))
        .ok_or_else(|| ApiError::unprocessable("The time must be from a second to 30 days"))
}

fn job_path(state: &State, id: &str) -> Option<String> {
    Some(state.job(&JobId::parse(id).ok()?)?.job.id.path())
}

/// Whether a path is that of an app, a job, or a group of either.
fn exists(state: &State, path: &str) -> bool {
    let has_jobs = |group: GroupId| state.jobs.keys().any(|job| group.contains(&job.path()));
    state.has_group(path) || state.app_by_path(path).is_some() || GroupId::parse(path).is_ok_and(has_jobs)
}

fn channel_or_404(api: &ApiContext, name: &str) -> ApiResult<Arc<Channel>> {
    let channel = api.cluster.state().alerting.channels.get(name).cloned();
    channel.ok_or_else(|| {
        ApiError::not_found(format!("There is no channel '{name}'; `clusterctl alerts list` shows them"))
    })
}

/// `DELETE /v1/channels/{channelName}`.
pub(crate) async fn remove(api: &ApiContext, name: &str) -> ApiResult {
    channel_or_404(api, name)?;
    execute(api, AlertCommand::RemoveChannel { name: name.to_owned() }).await
}

/// `POST /v1/channels/{channelName}/test`.
pub(crate) async fn test(api: &ApiContext, name: &str) -> ApiResult {
    let channel = channel_or_404(api, name)?;
    let sent = send_test(api.cluster.unrestricted(), name, &channel).await;
    sent.map_err(|failure| ApiError::conflict(format!("The test message was not delivered: {failure}")))?;
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}

/// Returns the first that `is_known` of the subjects that a person may mean: the name itself, a job, an app or a group.
fn find_subject(state: &State, query: &QueryParams, is_known: impl Fn(&String) -> bool) -> Option<String> {
    let given = query.get("subject").filter(|given| !given.is_empty())?;
    let path = GroupId::parse(given).ok().map(|path| path.to_string());
    [(!given.contains('/')).then(|| given.to_owned()), job_path(state, given), path]
        .into_iter()
        .flatten()
        .find(is_known)
}

/// `POST /v1/silences`. A misspelt subject is refused, since its silence would not keep anyone from being woken.
pub(crate) async fn silence(api: &ApiContext, query: &QueryParams) -> ApiResult {
    let state = api.cluster.state();
    let subject = find_subject(&state, query, |name| {
        name.starts_with('/') && exists(&state, name)
            || state.agents.values().any(|agent| agent.info.hostname == *name)
            || state.masters.values().any(|master| master.info.name == *name)
            || state
                .alerting
                .channels
                .values()
                .flat_map(|channel| &channel.firing)
                .any(|alert| alert.subject == *name)
    });
    let subject =
        subject.ok_or_else(|| ApiError::not_found("No app, job, group or machine has this name"))?;
    execute(api, AlertCommand::Silence { subject, seconds: seconds(query, 3600)? }).await
}

/// `DELETE /v1/silences`.
pub(crate) async fn unsilence(api: &ApiContext, query: &QueryParams) -> ApiResult {
    let state = api.cluster.state();
    let subject = find_subject(&state, query, |name| state.alerting.silences.contains_key(name));
    let subject = subject.ok_or_else(|| {
        ApiError::not_found("There is no such silence; `clusterctl alerts list` shows them")
    })?;
    execute(api, AlertCommand::Silence { subject, seconds: 0 }).await
}

async fn execute(api: &ApiContext, command: AlertCommand) -> ApiResult {
    changes::execute(api, Command::Alert(command)).await?;
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}

/// `GET /v1/timeline/{group}`.
pub(crate) fn timeline(api: &ApiContext, path: &str) -> ApiResult {
    let state = api.cluster.state();
    let path = group_id(path)?;
    let timeline = views::json::timeline::timeline(&state, &path);
    // The problems of a removed app are still known.
    if timeline.events.is_empty() && !exists(&state, path.as_str()) {
        return Err(ApiError::not_found(format!("There is no app or group '{path}'")));
    }
    Ok(response::ok(&timeline))
}
