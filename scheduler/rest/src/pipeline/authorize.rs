//! Finds out who has sent a request, and refuses it if the client lacks the permission of its route.

use std::sync::Arc;

use system::clock::now;
use views::request::principal::Principal;

use super::choose::Decision;
use crate::access;
use crate::context::ApiContext;
use crate::requests::credentials::AuthenticationError;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::routes::RouteMatch;

/// Returns who the client is in the current state.
pub(super) fn authenticate(api: &ApiContext, request: &ApiRequest) -> Result<Principal, AuthenticationError> {
    let master = api.cluster.unrestricted();
    access::authenticate(request, &master.state(), master.tls.is_required(), now())
}

/// Refuses a request whose client is no longer what it was when the request began. A request may have waited for a leader or
/// for its body, and a master that has just started knows neither tokens nor that they are required.
pub(super) fn check_principal(api: &ApiContext, request: &ApiRequest) -> ApiResult<()> {
    if authenticate(api, request) != request.principal {
        return Err(ApiError::try_later("The rights of this client have changed; try again"));
    }
    Ok(())
}

/// Refuses a request that its client may not send. Otherwise returns the context for its handler, with the client's rights.
pub(super) fn check_rights(
    api: &Arc<ApiContext>,
    request: &ApiRequest,
    target: &RouteMatch,
    decision: &Decision,
) -> ApiResult<Arc<ApiContext>> {
    // The leader checks the rights for requests that this master passes on, but does not see the connections of their clients.
    let is_refused_here =
        matches!(request.principal, Err(AuthenticationError::NoTls | AuthenticationError::OtherUser));
    if !decision.is_served_here() && !is_refused_here {
        return Ok(api.clone());
    }
    let administrators =
        || api.cluster.state().access.administrators(now()).map(ToString::to_string).collect();
    let (permission, reads) = (target.route.permission, request.is_read());
    let check_run = |()| match permission.entered_run(reads, &target.id) {
        Some(run) => crate::handlers::run_owners::check_entering(api, request, &run),
        None => Ok(()),
    };
    if let Err(refusal) =
        permission.check(&request.principal, reads, &target.id, administrators).and_then(check_run)
    {
        check_principal(api, request)?;
        api.refusals.record(api.cluster.unrestricted(), request, refusal.text());
        return Err(refusal);
    }
    Ok(match &request.principal {
        Ok(principal) if !principal.token_group.is_root() || !reads => {
            Arc::new(api.with_cluster(api.cluster.of(principal, request)))
        }
        _ => api.clone(),
    })
}
