//! Calls the handler of a request that this master answers itself.

use std::sync::Arc;

use axum::http::{HeaderName, Method, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use master::context::Leadership;
use views::request::embed::FieldSet;

use super::choose::Decision;
use super::headers;
use crate::context::ApiContext;
use crate::leader::leader_proxy::AttemptFailure;
use crate::requests::cost::Cost;
use crate::requests::etag;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;
use crate::routes::{HandlerCall, Precondition, RouteMatch};

/// Header of a stale read: the response is at least as new as this log index.
const APPLIED_INDEX: HeaderName = HeaderName::from_static("x-gantry-index");

/// Waits until the state is as current as the decision says, and then for the response.
pub(super) async fn serve(
    api: &ApiContext,
    request: &ApiRequest,
    decision: &Decision,
    leadership: &Leadership,
    handled: impl Future<Output = ApiResult>,
) -> Result<Response, AttemptFailure> {
    let is_current = if *decision == Decision::ServeConsistent { api.read_barrier().await } else { Ok(()) };
    let stale_index = (*decision == Decision::ServeStale).then(|| api.cluster.unrestricted().state().index);
    let served = match is_current {
        Ok(()) => handled.await,
        Err(failure) => Err(failure),
    };
    let response = match (served, stale_index) {
        (Ok(response), None) => response,
        (Ok(response), Some(index)) => response::with_header(response, APPLIED_INDEX, &index.to_string()),
        (Err(failure), _) if failure.is_not_leader() => return Err(AttemptFailure::NotApplied(failure)),
        (Err(refused), _) => refused.with_extensions(FieldSet::of(&request.query)).into_response(),
    };
    Ok(headers::with_own(api, leadership, response))
}

/// Returns the work of the handler, which has not begun, or the refusal of a request that asks for what the handler cannot do.
pub(super) fn call<'a>(
    api: &'a Arc<ApiContext>,
    request: &'a ApiRequest,
    target: &'a RouteMatch,
    body: &'a Bytes,
) -> BoxFuture<'a, ApiResult> {
    if let Err(refused) = check(request, target) {
        return Box::pin(async { Err(refused) });
    }
    if request.is_read() && request.may_direct_traffic() && lists_tasks(target.route.path) {
        api.cluster.unrestricted().note_reader_of_tasks();
    }
    let id = match target.id.strip_suffix(target.operation.suffix) {
        Some("") if !target.operation.suffix.is_empty() => "/",
        id => id.unwrap_or_default(),
    };
    (target.operation.handler)(HandlerCall { api, request, body, id, item: &target.item })
}

/// Whether a route of Marathon's can have the addresses of tasks, which then have to outlast the answer as if it were one of DNS.
fn lists_tasks(route: &str) -> bool {
    ["/v2/apps", "/v2/groups", "/v2/pods", "/v2/tasks"].iter().any(|resource| route.starts_with(resource))
}

fn check(request: &ApiRequest, target: &RouteMatch) -> ApiResult<()> {
    if !matches!(request.method, Method::GET | Method::HEAD) {
        check_preconditions(request, target)?;
    } else if target.route.is_json_only && !request.accepts_json() {
        return Err(ApiError::not_acceptable());
    }
    match target.has_method {
        true => Ok(()),
        false if target.route.is_of_metronome => Err(ApiError::unknown_job_route(&request.path)),
        false => Err(ApiError::method_not_allowed(target.allowed_methods())),
    }
}

/// Refuses a change with a precondition that its handler would ignore. Without an error the client would take its change for one
/// of what it has read, for something new, or for none at all.
fn check_preconditions(request: &ApiRequest, target: &RouteMatch) -> ApiResult<()> {
    let has = |precondition: Precondition| target.operation.preconditions.contains(&precondition);
    // Versions belong to the resource. The other preconditions belong to one method, but no method of a plan changes anything.
    let can_create_only =
        request.method == Method::POST || target.has_method && has(Precondition::IfNoneMatch);
    let has_dry_run = has(Precondition::DryRun) && (target.has_method || request.cost == Cost::Plan);
    Err(ApiError::unprocessable(if !can_create_only && etag::creates_only(request) {
        "This request also changes what exists: leave out If-None-Match, which only a PUT of apps or of a group can have"
    } else if !has(Precondition::IfMatch) && request.headers.contains_key(header::IF_MATCH) {
        "This request compares no versions: leave out If-Match, or change one app, group or job at a time"
    } else if !has_dry_run && request.query.flag("dryRun", false) {
        "This request has no dry run, and nothing was changed. Only PUT /v2/groups, PUT /v2/groups/{id} and \
         PUT /v1/apply take dryRun=true; POST /v1/plan says what a change of apps would do."
    } else {
        return Ok(());
    }))
}
