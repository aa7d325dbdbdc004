//! Passes on a request that this master does not answer itself.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{Request, StatusCode, Uri, header};
use axum::response::Response;
use bytes::Bytes;
use master::context::Leadership;

use super::choose::{Decision, RoutingRefusal};
use super::{authorize, headers};
use crate::context::ApiContext;
use crate::handlers::{exec, outcomes, run_outcomes, waiting_answer};
use crate::leader::leader_proxy::{AttemptFailure, KnownLeader};
use crate::requests::cost::Cost;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;
use crate::routes::RouteMatch;

/// Sends a request to the leader or redirects its client there, unless the decision is to refuse it.
pub(super) async fn send(
    api: &Arc<ApiContext>,
    request: &ApiRequest,
    target: &RouteMatch,
    body: &Bytes,
    decision: Decision,
    leadership: &Leadership,
) -> Result<Response, AttemptFailure> {
    let own = match decision {
        Decision::Proxy(leader) => {
            let leader = KnownLeader { http: &leader, leadership };
            // The response keeps the leader's headers.
            let response = api.leader_proxy.send(&api.leader_watch, request, body.clone(), leader).await?;
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                return exec::tunnel(api, request, response, leadership).map_err(AttemptFailure::Final);
            }
            return Ok(match unfinished_outcome(api, request, target, &response) {
                Some(unfinished) => waiting_answer::relay(response, unfinished),
                None => response,
            });
        }
        Decision::Redirect(leader) => {
            let confirmed = confirm_leader(api, KnownLeader { http: &leader, leadership }).await;
            confirmed.map_err(AttemptFailure::NotApplied)?;
            let target = format!("http://{leader}{}", request.target);
            response::with_header(response::plain(StatusCode::FOUND, ""), header::LOCATION, &target)
        }
        Decision::Refuse(RoutingRefusal::Loop) => ApiError::proxy_loop().into_response(),
        Decision::Refuse(RoutingRefusal::NotLeading) => {
            return Err(AttemptFailure::Final(ApiError::not_leading()));
        }
        _ => {
            // This master was replaced by a restore; starting its old peers would revive the old cluster.
            let superseded = api.cluster.unrestricted().superseded.get();
            return Err(AttemptFailure::NotApplied(
                superseded.map_or_else(ApiError::no_leader, ApiError::try_later),
            ));
        }
    };
    Ok(headers::with_own(api, leadership, own))
}

/// If the response is an outcome that the leader has begun to wait for, returns what ends it should the leader die.
fn unfinished_outcome(
    api: &Arc<ApiContext>,
    request: &ApiRequest,
    target: &RouteMatch,
    response: &Response,
) -> Option<Bytes> {
    let is_plain_stream = [header::CONTENT_LENGTH, header::CONTENT_ENCODING]
        .iter()
        .all(|name| !response.headers().contains_key(name));
    if request.cost != Cost::Outcome || response.status() != StatusCode::OK || !is_plain_stream {
        return None;
    }
    let api = authorize::check_rights(api, request, target, &Decision::ServeStale).ok()?;
    if target.item.is_empty() {
        Some(outcomes::unfinished(&api, request, &target.id))
    } else {
        run_outcomes::unfinished(&api, request, &target.id, &target.item)
    }
}

/// Asks a leader whether it leads. A client that is redirected to a dead one takes this master for dead as well, and
/// looks for others for seconds.
async fn confirm_leader(api: &ApiContext, leader: KnownLeader<'_>) -> ApiResult<()> {
    // The smallest response that needs a read barrier: the root without its apps and groups.
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = Uri::from_static("/v2/groups?embed=none");
    let (request, _) = ApiRequest::new(request);
    match api.leader_proxy.send(&api.leader_watch, &request, Bytes::new(), leader).await {
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(_) => Err(ApiError::no_leader()),
        Err(
            AttemptFailure::NotApplied(failure)
            | AttemptFailure::ReadFailed(failure)
            | AttemptFailure::Final(failure),
        ) => Err(failure),
    }
}
