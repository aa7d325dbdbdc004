//! `POST /v1/path-lookups/{appId}`: asks agents whether they have data at a host path.

use api::PathLookup;
use base::ids::AppId;
use futures_util::future::join_all;
use transfer::{AgentCall, TransferBody};

use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// Each agent that is asked opens a connection.
const AGENTS_MAX: usize = 64;

pub(crate) async fn find(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let id =
        AppId::parse(id).map_err(|_| ApiError::unprocessable("the path must end with the id of an app"))?;
    let path = request.query.get("path").unwrap_or_default();
    if !path.starts_with('/') || path.split('/').any(|part| part == "..") {
        return Err(ApiError::unprocessable("path must be absolute, and without `..`"));
    }
    let policy = api.cluster.state().policy_of(&id);
    if !policy.allows_all_host_paths() && policy.allowed_root_of(path).is_none() {
        return Err(ApiError::forbidden(format!("The policy of {id} does not allow the host path {path}")));
    }
    let cluster = api.cluster.unrestricted();
    cluster.wait_for_agents().await;
    let conditions = cluster.agent_conditions().borrow().clone();
    let state = cluster.state();
    let able = state
        .agents
        .values()
        .filter(|agent| conditions.get(&agent.id).is_none_or(|found| !found.is_silent_or_disconnected()));
    let agents: Vec<_> =
        able.take(AGENTS_MAX).map(|agent| (agent.id.clone(), agent.info.hostname.to_string())).collect();
    drop(state);
    let call = &AgentCall::HasData(path.to_owned());
    let calls = agents.into_iter().map(|(agent, host)| async move {
        let answer = cluster.call_agent(&agent, call, TransferBody::default()).await.ok()?;
        Some((host, answer.into_json::<bool>("false".len()).await.ok()?))
    });
    let mut found = PathLookup { with_data: Vec::new(), without_data: Vec::new() };
    for (host, has_data) in join_all(calls).await.into_iter().flatten() {
        if has_data { &mut found.with_data } else { &mut found.without_data }.push(host);
    }
    Ok(response::ok(&found))
}
