//! Adds the headers that every response has (marathon.md section 0).

use axum::body::HttpBody;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::Response;
use master::context::Leadership;
use system::clock::now;

use super::guard::is_from_browser;
use crate::context::ApiContext;
use crate::pages;
use crate::requests::request::ApiRequest;
use crate::routes::RouteMatch;
use crate::routes::description::Topic;

/// Adds the headers that Marathon sets on every response that it makes; some of them only if this master leads.
pub(super) fn with_own(api: &ApiContext, leadership: &Leadership, mut response: Response) -> Response {
    let headers = response.headers_mut();
    let no_store = HeaderValue::from_static("no-cache, no-store, must-revalidate");
    headers.insert(header::CACHE_CONTROL, no_store);
    headers.insert(header::PRAGMA, HeaderValue::from_static("no-cache"));
    headers.insert(header::EXPIRES, HeaderValue::from_static("0"));
    headers.insert(base::releases::LEVEL_HEADER, u16::from(state::FeatureLevel::NEWEST.number()).into());
    if !leadership.leading {
        return response;
    }
    if let Some(leader) = &api.own_url {
        headers.insert(HeaderName::from_static("x-marathon-leader"), leader.clone());
    }
    headers.insert(header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY"));
    headers.insert(header::X_XSS_PROTECTION, HeaderValue::from_static("1; mode=block"));
    response
}

/// Sets the headers that are up to the master that the client has asked, also in a response of the leader.
pub(super) fn add_for_client(
    api: &ApiContext,
    request: &ApiRequest,
    target: &RouteMatch,
    response: &mut Response,
) {
    if response.status() == StatusCode::UNAUTHORIZED && is_from_browser(&request.headers) {
        pages::sign_in::invite(api, request, response);
    }
    add_date(response.headers_mut());
    // nginx would hold back a body that is still being made until its buffer is full.
    if response.body().size_hint().exact().is_none() {
        response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    }
    if target.route.topic == Topic::WebUi {
        pages::add_page_headers(request, &target.item, response);
    }
}

/// Adds the time of the cluster, unless the response comes from the leader and has this time already. Clients compare the times
/// in a response with it, since their own clocks may be wrong.
fn add_date(headers: &mut HeaderMap) {
    if !headers.contains_key(header::DATE)
        && let Some(date) = now().to_http_date().and_then(|date| HeaderValue::try_from(date).ok())
    {
        headers.insert(header::DATE, date);
    }
}
