//! Serves the web UI. The pages themselves are pure functions in [`ui`]; this module reads the state and the
//! measurements for them.
//!
//! Each master makes the pages that it is asked for, from its own copy of the state, and says how old that is. Only the
//! leader knows why tasks wait and what they use, so other masters ask it for that (`leader_data`). Logs and charts come
//! through the leader, which has the sessions of the agents.

pub(crate) mod changes;
pub(crate) mod definition;
pub(crate) mod leader_data;
pub(crate) mod sign_in;
pub(crate) mod usage;

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use diagnosis::problems::SilentTasks;
use log_archive::RequestQuery;
use system::clock::now;
use ui::{PageContext, PageRoute, ShownOptions, StateFreshness};
use views::request::principal::Principal;

use crate::context::ApiContext;
use crate::handlers::served_requests;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;
use leader_data::LeaderData;

/// Number of log entries that the pages of events and tasks look through.
const ENTRIES_READ: usize = 1_000;

/// `GET /`: leads to the first page, as in Marathon.
pub(super) fn redirect() -> Response {
    response::with_header(response::plain(StatusCode::FOUND, ""), header::LOCATION, "/ui/")
}

/// Makes a page from this master's copy of the state, or returns that of a leader whose release sends only whole pages. `refusal`
/// says which actions the client lacks the permission for.
pub(super) async fn page(
    api: &ApiContext,
    request: &ApiRequest,
    route: &PageRoute,
    refusal: fn(&Principal, &str, &str) -> Option<String>,
) -> Response {
    let principal = match &request.principal {
        Ok(principal) => principal,
        Err(error) => return ApiError::unauthenticated(error.to_string()).into_response(),
    };
    let (leader_data, freshness) = LeaderData::fetch(api, request, route).await;

    let inputs = PageInputs { route, leader_data, freshness, viewer: ui::Viewer { principal, refusal } };
    let (html, is_found) = with_context(api, request, inputs, |context| ui::render(context, route));
    let status = if is_found { StatusCode::OK } else { StatusCode::NOT_FOUND };
    html_response(status, html)
}

/// `GET /ui/backup-list?name=NAME`: the part of the page of backups that needs the repository, which only the leader can ask for.
pub(super) async fn backup_list(
    api: &ApiContext,
    request: &ApiRequest,
    refusal: fn(&Principal, &str, &str) -> Option<String>,
) -> ApiResult {
    let principal =
        request.principal.as_ref().map_err(|error| ApiError::unauthenticated(error.to_string()))?;
    let catalog = crate::handlers::backups::catalog(api, request.query.get("name").unwrap_or("/")).await?;
    let route = &PageRoute::Backups;
    let (leader_data, freshness) = LeaderData::fetch(api, request, route).await;
    let inputs = PageInputs { route, leader_data, freshness, viewer: ui::Viewer { principal, refusal } };
    let html = with_context(api, request, inputs, |context| ui::backup_list(context, &catalog));
    Ok(html_response(StatusCode::OK, html))
}

/// `GET /ui/request-list`: the part of the page of requests that needs the agents' archives. It also says what is wrong with a filter.
pub(super) async fn request_list(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let cluster = api.cluster.unrestricted();
    let rendering = async {
        let query = served_requests::parse(api, &request.query)?;
        if query.id.is_some() {
            return Ok(ui::request_details(&served_requests::details(cluster, query).await?));
        }
        let of_routes = RequestQuery {
            paths: query.paths.clone(),
            since: query.since,
            until: query.until,
            ..RequestQuery::default()
        };
        let last = RequestQuery { tail: Some(ui::REQUESTS_SHOWN), ..query };
        let (summary, last) = tokio::join!(
            served_requests::summary(cluster, of_routes),
            served_requests::last_requests(cluster, last)
        );
        ApiResult::Ok(ui::request_list(&summary, &last))
    };
    let html = rendering.await.unwrap_or_else(|error| ui::request_refusal(&error.text()));
    Ok(html_response(StatusCode::OK, html))
}

/// What a page is made from, besides the state.
struct PageInputs<'a> {
    route: &'a PageRoute,
    leader_data: LeaderData,
    freshness: StateFreshness,
    viewer: ui::Viewer<'a>,
}

fn with_context<T>(
    api: &ApiContext,
    request: &ApiRequest,
    inputs: PageInputs<'_>,
    render: impl FnOnce(&PageContext<'_>) -> T,
) -> T {
    let PageInputs { route, leader_data, freshness, viewer } = inputs;
    let latest = match route {
        PageRoute::Events | PageRoute::Task(_) => api.events.latest(ENTRIES_READ),
        // These name tasks that have ended. To reduce all other entries to a group would take long.
        PageRoute::Apps | PageRoute::App(_) | PageRoute::Logs(_) => {
            let mut latest = api.events.latest(usize::MAX);
            latest.retain(|entry| entry.events.iter().any(|event| event.ended_task().is_some()));
            latest
        }
        _ => Vec::new(),
    };
    let group = api.cluster.token_group();
    let latest: Vec<_> = match group.is_root() {
        true => latest,
        false => latest.iter().map(|entry| Arc::new(entry.visible_in(&group).into_owned())).collect(),
    };
    let (state, whole) = (api.cluster.state(), api.cluster.unrestricted().state());
    let options = api.cluster.options();
    let context = PageContext {
        state: &state,
        whole: &whole,
        measured: &leader_data.measured,
        silent: &SilentTasks::of(&state, &leader_data.measured.conditions),
        masters: leader_data.masters.as_deref(),
        network: leader_data.network.as_ref(),
        latest: &latest,
        options: ShownOptions {
            name: &options.name,
            label: options.label.as_ref(),
            zone: &options.zone,
            control: &options.control,
            exposure: api.exposure(&state),
        },
        features: api.state_context(&state).features,
        freshness,
        principal: viewer,
        query: &request.query,
        now: now(),
    };
    render(&context)
}

fn html_response(status: StatusCode, html: String) -> Response {
    response::with_header(response::plain(status, html), header::CONTENT_TYPE, "text/html; charset=utf-8")
}

pub(crate) fn asset(name: &str) -> ApiResult {
    let (kind, text) =
        ui::asset(name).ok_or_else(|| ApiError::not_found(format!("There is no file {name}")))?;
    Ok(response::with_header(response::plain(StatusCode::OK, text), header::CONTENT_TYPE, kind))
}

/// Adds the headers that keep a page from loading or sending anything elsewhere. The master that the browser asked sets
/// them, because the policy names its address. `file` is the name in the path, if it has one.
pub(super) fn add_page_headers(request: &ApiRequest, file: &str, response: &mut Response) {
    let is_found = response.status() == StatusCode::OK;
    let headers = response.headers_mut();
    if let Ok(policy) = HeaderValue::from_str(&content_policy(request.host().unwrap_or_default())) {
        headers.insert(header::CONTENT_SECURITY_POLICY, policy);
    }
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    // The address of a file changes with its content. During an upgrade, another master may have other files.
    if is_found && request.path == ui::asset_url(file) {
        keep_forever(headers);
    }
}

fn keep_forever(headers: &mut HeaderMap) {
    let forever = HeaderValue::from_static("public, max-age=31536000, immutable");
    headers.insert(header::CACHE_CONTROL, forever);
    for name in [header::PRAGMA, header::EXPIRES] {
        headers.remove(name);
    }
}

/// Returns the content security policy of a page at `host`. Not every browser takes a WebSocket to the page's own address
/// for a part of `'self'`.
fn content_policy(host: &str) -> String {
    let is_plain = host.chars().all(|c| c.is_ascii_alphanumeric() || ".:-_[]".contains(c));
    let sockets =
        if is_plain && !host.is_empty() { format!(" ws://{host} wss://{host}") } else { String::new() };
    format!(
        "default-src 'none'; script-src 'self'; worker-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'{sockets}; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_policy_names_the_own_address_and_no_other() {
        let policy = content_policy("10.0.0.1:8080");
        assert!(policy.contains("connect-src 'self' ws://10.0.0.1:8080 wss://10.0.0.1:8080;"), "{policy}");
        assert!(content_policy("x; script-src *").contains("connect-src 'self';"));
        assert!(!policy.contains("unsafe") && policy.starts_with("default-src 'none'"));
    }
}
