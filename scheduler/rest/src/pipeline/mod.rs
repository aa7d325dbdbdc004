//! The way of a request from its connection to its handler. [`respond`] has the steps in their order, and each step has a file.

mod admit;
mod authorize;
mod choose;
mod forward;
mod guard;
mod handle;
mod headers;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;

use crate::admission::client_limits;
use crate::context::ApiContext;
use crate::requests::request::{ApiRequest, discard_body};
use crate::responses::error::ApiResult;
use crate::routes::{self, RouteMatch};
use crate::transport::request_handler::RequestHandler;
use admit::Admission;
use choose::Attempts;

/// Builds the handler of all requests of the API.
pub(crate) fn router(api: Arc<ApiContext>) -> RequestHandler {
    RequestHandler::new(move |request| answer(api.clone(), request))
}

/// Parses a request, finds out who has sent it, and adds to its response or refusal what all of them have.
async fn answer(api: Arc<ApiContext>, request: Request) -> Response {
    let (mut request, target, body) = routes::parse(request);
    request.set_principal(authorize::authenticate(&api, &request));
    client_limits::exempt_proxies(&request, api.cluster.unrestricted());
    let timer = api.counters.start_request(&request.method);
    let mut unread = None;
    match request.is_upload() {
        true => request.set_upload(body),
        false => unread = Some(body),
    }
    let mut response = match respond(&api, &request, &target, &mut unread).await {
        Ok(response) => response,
        Err(refused) => {
            if let Some(body) = unread {
                discard_body(&request.headers, body).await;
            }
            headers::with_own(&api, &api.leader_watch.current_leadership(), refused.into_response())
        }
    };
    timer.finish(response.status());
    headers::add_for_client(&api, &request, &target, &mut response);
    api.compressor.compress(&request.headers, response)
}

/// Answers a request, here or through the leader. Takes the body out of `unread` if it is needed. When the leader changes and
/// the request surely had no effect, the steps in the loop are repeated.
async fn respond(
    api: &Arc<ApiContext>,
    request: &ApiRequest,
    target: &RouteMatch,
    unread: &mut Option<Body>,
) -> ApiResult {
    guard::check(api, request, target.route.hosts)?;
    let mut admission = Admission::begin(api, request)?;
    let (mut attempts, mut body) = (Attempts::new(request, target.operation.consistency), Bytes::new());
    loop {
        let leadership = api.leader_watch.current_leadership();
        let decision = attempts.choose(api, &leadership);
        let api = &authorize::check_rights(api, request, target, &decision)?;
        if decision.needs_body(&request.method)
            && let Some(received) = admission.read_body(unread).await?
        {
            body = received;
            // The leader may have changed while the body arrived.
            if api.leader_watch.current_leadership() != leadership {
                continue;
            }
        }

        let work = request.client.activity.work();
        let attempt = if decision.is_served_here() {
            authorize::check_principal(api, request)?;
            let handled = admission.run(&body, handle::call(api, request, target, &body));
            handle::serve(api, request, &decision, &leadership, handled).await
        } else {
            forward::send(api, request, target, &body, decision, &leadership).await
        };
        drop(work);
        match attempt {
            Ok(response) => return admission.finish(response),
            Err(failed) => attempts.wait_for_next(api, &leadership, failed).await?,
        }
    }
}
