//! Handlers that concern the masters: list and remove them, transfer leadership, repair the time, and describe
//! this master (`/ping`, `/v2/info`, `/v2/leader`, `/config`, `/logging`).
//!
//! `GET /v2/backup` streams the replicated state at one log index as a backup file. Chunks are encoded as the
//! client reads them, so that only one is in memory; meanwhile commands are applied as usual.

use std::time::Duration;

use api::{Confirmation, LeaderInfo, LogLevels, Plugins};
use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::Response;
use base::ids::MasterId;
use base::time::Timestamp;
use bytes::Bytes;
use diagnosis::measured::master_status::{MasterStatus, time_ahead_millis};
use diagnosis::reasons::ClockGap;
use futures_util::stream;
use master::backup::{self, BackupHeader};
use master::context::{CommandError, MembershipError};
use serde_json::json;
use state::Command;
use system::clock::now;
use views::json::masters::master_list;

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::{json_stream, response};

/// Time to get the list of masters. It is short, because every master knows them.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the masters as this one knows them.
pub(crate) async fn statuses(api: &ApiContext) -> Result<Vec<MasterStatus>, CommandError> {
    let listed = tokio::time::timeout(LIST_TIMEOUT, api.cluster.unrestricted().masters()).await;
    listed.unwrap_or(Err(CommandError::ReadTimedOut))
}

pub(super) async fn statuses_or_503(api: &ApiContext) -> ApiResult<Vec<MasterStatus>> {
    statuses(api).await.map_err(|error| ApiError::read_barrier_failed(&error))
}

/// `GET /v2/masters`.
pub(crate) async fn list(api: &ApiContext) -> ApiResult {
    let masters = statuses_or_503(api).await?;
    let (state, term) = (api.cluster.state(), api.leader_watch.current_leadership().term);
    Ok(response::ok(&master_list(&state, term, &masters, &api.cluster.unrestricted().tls.days_left(now()))))
}

/// `DELETE /v2/masters/{id or name}`.
pub(crate) async fn remove(api: &ApiContext, id_or_name: &str) -> ApiResult {
    let id = find_master(&statuses_or_503(api).await?, id_or_name)?;
    api.cluster.record_change().await;
    changes::with_timeout(api.cluster.unrestricted().remove_master(id)).await?;
    Ok(response::ok(&Confirmation { message: format!("Master {id_or_name} is removed"), details: None }))
}

/// `POST /v1/time/repair`.
pub(crate) async fn repair_time(api: &ApiContext) -> ApiResult {
    // Two requests at once would each subtract the gap.
    let _changing = api.access_changes.lock().await;
    let message = match time_ahead_millis(&statuses_or_503(api).await?) {
        None => "The cluster's time is not ahead of the masters' clocks".to_owned(),
        Some(millis) => {
            let to = Timestamp::from_millis(now().millis().saturating_sub(millis));
            changes::execute(api, Command::SetTimeBack { to }).await?;
            format!("The cluster's time is set back by {}, to {to}", ClockGap(millis))
        }
    };
    Ok(response::ok(&Confirmation { message, details: None }))
}

/// `DELETE /v2/leader`. The parameter `to` is Gantry's own: the id or the name of the next leader.
pub(crate) async fn abdicate(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    if let Some(parameter) = ["backup", "restore"].into_iter().find(|key| request.query.get(key).is_some()) {
        let message = format!("{parameter} cannot be combined with a change of leader: use GET /v2/backup");
        return Err(ApiError::unprocessable(message));
    }
    let to = request.query.get("to");
    if to.is_some() {
        // Only the leader surely has the current list of masters.
        api.read_barrier().await?;
    }
    let masters = statuses_or_503(api).await?;
    let to = to.map(|id_or_name| find_master(&masters, id_or_name)).transpose()?;
    let leads_already = to.is_some_and(|to| masters.iter().any(|master| master.id == to && master.leader));
    if !leads_already {
        hand_over(api, to).await?;
    }
    Ok(response::ok(&Confirmation { message: "Leadership abdicated".to_owned(), details: Some(Vec::new()) }))
}

/// Lets this master lead, or any other.
pub(super) async fn hand_over(api: &ApiContext, to: Option<base::ids::MasterId>) -> ApiResult<()> {
    api.cluster.record_change().await;
    let transferring = async { Ok(api.cluster.unrestricted().transfer_leadership(to).await) };
    match changes::with_timeout::<_, ApiError>(transferring).await? {
        // Another master leads already, as was requested. The request must not be sent to that master as well.
        Err(MembershipError::Command(CommandError::NotLeader)) if to.is_none() => {}
        result => result?,
    }
    Ok(())
}

/// Finds a master by its id or its name. Two masters can have the same name while one that lost its disk is
/// being replaced.
fn find_master(masters: &[MasterStatus], id_or_name: &str) -> ApiResult<MasterId> {
    if let Some(master) = masters.iter().find(|master| master.id.to_string() == id_or_name) {
        return Ok(master.id);
    }
    let mut namesakes =
        masters.iter().filter(|master| master.info.as_ref().is_some_and(|info| info.name == id_or_name));
    match (namesakes.next(), namesakes.next()) {
        (Some(master), None) => Ok(master.id),
        (Some(one), Some(two)) => Err(ApiError::conflict(format!(
            "Masters {} and {} are both called {id_or_name}: say which by its id",
            one.id, two.id
        ))),
        (None, _) => Err(ApiError::not_found(format!("Master '{id_or_name}' does not exist"))),
    }
}

/// `GET /ping`, with the content type that `Accept` names.
pub(crate) fn ping(request: &ApiRequest) -> Response {
    let accept = request.headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or("*/*");
    let kinds = accept.split(',').map(|kind| kind.split(';').next().unwrap_or_default().trim());
    for kind in kinds {
        match kind {
            "*/*" | "text/*" | "text/plain" => return pong("text/plain", "pong"),
            "text/html" => return pong("text/html", "pong"),
            "application/json" | "application/*" => return pong("application/json", "\"pong\""),
            _ => {}
        }
    }
    response::plain(StatusCode::NO_CONTENT, "")
}

fn pong(kind: &str, body: &'static str) -> Response {
    response::with_header(response::plain(StatusCode::OK, body), header::CONTENT_TYPE, kind)
}

/// `GET /v2/info`.
pub(crate) fn info(api: &ApiContext) -> Response {
    let leadership = api.cluster.unrestricted().current_leadership();
    let cluster_id = api.cluster.state().cluster_id;
    response::ok(&crate::json::info::info_json(api.cluster.options(), cluster_id, &leadership))
}

/// `GET /config`: the options of this master under Marathon's names.
pub(crate) fn config(api: &ApiContext) -> Response {
    response::ok(&crate::json::info::marathon_config(api.cluster.options()))
}

/// `GET /logging`. The level is set when a master starts, by `GANTRY_LOG`.
pub(crate) fn log_levels() -> Response {
    let level = tracing::level_filters::LevelFilter::current().to_string().to_uppercase();
    response::ok(&LogLevels { root: level })
}

/// `GET /v2/plugins`: there are none.
pub(crate) fn plugins() -> Response {
    response::ok(&Plugins::default())
}

/// `GET /capabilities`, which DC/OS has at this address. `dcos job` asks there whether a cluster has Metronome, and compares
/// the whole content type.
pub(crate) fn capabilities() -> Response {
    let named = response::ok(&json!({"capabilities": [{"name": "METRONOME"}]}));
    let kind = "application/vnd.dcos.capabilities+json;charset=utf-8;version=v1";
    response::with_header(named, header::CONTENT_TYPE, kind)
}

/// `GET /help`.
pub(crate) fn help() -> Response {
    const TEXT: &str = "\
        /v2/apps /v2/pods /v2/groups /v2/tasks /v2/deployments /v2/queue /v2/events /v2/info /v2/leader: as in Marathon\n\
        /v1/jobs: as in Metronome\n\
        /v2/agents /v2/masters /v2/backup /v1/status /v1/plan /v1/apply /v1/logs /v1/exec /v1/files /v1/ca /v1/join-tokens \
        /v1/tokens /v1/whoami /v1/policies /v1/quotas /v1/secrets /v1/audit: Gantry's own\n\
        /ui /docs /v2/openapi.json: the web UI, the documentation, and a description of this API\n\
        /ping /metrics /config /logging: about this master\n\
        `clusterctl --help` lists the commands for all of them.\n";
    response::with_header(response::plain(StatusCode::OK, TEXT), header::CONTENT_TYPE, "text/plain")
}

/// `GET /v2/leader`.
pub(crate) fn leader(api: &ApiContext) -> ApiResult {
    let leader = api.cluster.unrestricted().current_leadership().leader_http;
    let leader = leader.ok_or_else(|| ApiError::not_found("There is no leader"))?;
    Ok(response::ok(&LeaderInfo { leader }))
}

/// `GET /v2/backup`.
pub(crate) fn stream_backup(api: &ApiContext) -> Response {
    let state = api.cluster.state();
    let head = BackupHeader::of(&state, api.leader_watch.current_leadership().term, now());
    let parts = backup::write(&head, backup::without_keys(&state).snapshot());
    let deadline = json_stream::send_deadline();
    let body = stream::try_unfold(parts, move |mut parts| async move {
        json_stream::check_deadline(deadline)?;
        // Encoding a chunk of 1 MiB takes too long for a runtime thread.
        let encoded = system::tasks::spawn_blocking(move || (parts.next(), parts)).await;
        let (part, parts) = encoded.map_err(std::io::Error::other)?;
        Ok::<_, std::io::Error>(part.map(|part| (Bytes::from(part), parts)))
    });
    let response = response::plain(StatusCode::OK, Body::from_stream(body));
    response::with_header(response, header::CONTENT_TYPE, "application/octet-stream")
}
