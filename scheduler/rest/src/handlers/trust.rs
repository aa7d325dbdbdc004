//! Handlers of Gantry's own routes about the CA and join tokens, and of the one that revokes the certificate of an agent.

use api::{AuthorityInfo, JoinTokenInfo, JoinTokenList, NewJoinToken};
use axum::http::StatusCode;
use axum::response::Response;
use base::ids::AgentId;
use diagnosis::changes::removal_warnings::{self, AgentWithdrawal};
use identity::{NodeRole, key_file};
use master::certificates;
use state::{Command, TrustCommand, TrustRefusal};

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// Time for which a token is valid unless the request says otherwise.
const TOKEN_SECONDS: u64 = 24 * 3600;
/// The same for a reusable master token, which gives the cluster key to anyone who finds it in that time.
const REUSABLE_TOKEN_SECONDS: u64 = 3600;
/// Longest time for which a token can be valid: a year.
const TOKEN_SECONDS_MAX: u64 = 365 * 24 * 3600;

/// `POST /v1/ca`.
pub(crate) async fn create_authority(api: &ApiContext) -> ApiResult {
    // Two requests at the same time would propose the same CA, and the second one is to be refused.
    let _creating = api.access_changes.lock().await;
    let creating = certificates::create_authority(api.cluster.unrestricted(), api.cluster.requester());
    changes::with_timeout(creating).await?;
    authority(api)
}

/// `POST /v1/ca/rotate`.
pub(crate) async fn rotate_authority(api: &ApiContext) -> ApiResult {
    let replacing = certificates::rotate_authority(api.cluster.unrestricted(), api.cluster.requester());
    changes::with_timeout(replacing).await?;
    authority(api)
}

/// `POST /v2/agents/{id}/revoke`.
pub(crate) async fn revoke(api: &ApiContext, id: &str) -> ApiResult {
    let agent = AgentId::new(id);
    let warnings = removal_warnings::of_agent(&api.cluster.state(), &agent, AgentWithdrawal::Revocation);
    Ok(response::with_warnings(execute(api, TrustCommand::RevokeAgent { agent }).await?, &warnings))
}

pub(crate) async fn execute(api: &ApiContext, command: TrustCommand) -> ApiResult {
    changes::execute(api, Command::Trust(command)).await?;
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}

/// Returns the certificate of the CA, and the id of its key, by which people and tokens know it. While masters still have
/// certificates of the CA before it, clients need the certificate of that CA, too.
pub(crate) fn authority(api: &ApiContext) -> ApiResult {
    let state = api.cluster.state();
    let authority = state.trust.authority.as_ref();
    let authority = authority.ok_or_else(|| ApiError::not_found(TrustRefusal::NoAuthority.to_string()))?;
    let to_pem = |certificate: &[u8]| key_file::to_pem("CERTIFICATE", certificate);
    let previous = authority.previous().filter(|_| api.cluster.unrestricted().tls.is_rotating(&state));
    Ok(response::ok(&AuthorityInfo {
        fingerprint: authority.key.to_string(),
        certificate: to_pem(&authority.certificate),
        previous_certificate: previous.map(to_pem),
    }))
}

/// Returns all tokens without their secrets.
pub(crate) fn tokens(api: &ApiContext) -> Response {
    let state = api.cluster.state();
    let tokens = state.trust.tokens.iter().map(|(id, token)| JoinTokenInfo {
        id: id.to_string(),
        role: token.role.name().into(),
        expires_at: token.expires_at,
        single_use: token.is_single_use,
        used: token.used_by.is_some(),
    });
    response::ok(&JoinTokenList { tokens: tokens.collect() })
}

/// Creates a token. `role` is `master` or `agent`, `seconds` the time for which it is valid. A token for masters is for one
/// master only, since it gives away the cluster key, unless it is `reusable`.
pub(crate) async fn create_token(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let role = request.query.get("role").unwrap_or_default();
    let role: NodeRole = role.parse().map_err(ApiError::unprocessable)?;
    let is_reusable = request.query.flag("reusable", false);
    let seconds = match request.query.get("seconds") {
        None if is_reusable && role == NodeRole::Master => REUSABLE_TOKEN_SECONDS,
        None => TOKEN_SECONDS,
        Some(text) => {
            text.parse().ok().filter(|seconds| (1..=TOKEN_SECONDS_MAX).contains(seconds)).ok_or_else(
                || {
                    ApiError::unprocessable(format!(
                        "seconds={text}: give a number from 1 to {TOKEN_SECONDS_MAX}"
                    ))
                },
            )?
        }
    };
    let (master, by) = (api.cluster.unrestricted(), api.cluster.requester());
    let is_single_use = role == NodeRole::Master && !is_reusable;
    let creating = certificates::create_token(master, by, role, is_single_use, seconds);
    let token = changes::with_timeout(creating).await?;
    let body =
        NewJoinToken { id: token.id.clone(), role: role.name().into(), seconds, token: token.to_string() };
    Ok(response::json(StatusCode::CREATED, &body))
}
