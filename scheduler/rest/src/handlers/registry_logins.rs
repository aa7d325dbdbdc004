//! Gantry's own `/v1/registry-logins`: the [logins](spec::task::registry) with which agents pull private images.

use std::time::Duration;

use api::{NewRegistryLogin, RegistryLoginInfo, RegistryLoginList};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use spec::task::registry::{RegistryLogin, login_secret, parse_registry, registry_of_secret};
use state::feasibility::speaks;
use state::{AccessCommand, Command, Presence, SecretRecord, secret_group, secret_purpose};
use tokio::time::timeout;
use transfer::{AgentCall, LoginVerdict, TransferBody};

use crate::context::ApiContext;
use crate::handlers::trees::group_of;
use crate::handlers::{changes, secret_values};
use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// The first protocol whose agents take the cluster's logins.
const LOGINS_SINCE: u16 = 12;
/// Time for an agent to try a login. It is below the time for which clients wait for an answer.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(8);
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// `GET /v1/registry-logins`.
pub(crate) fn list(api: &ApiContext) -> Response {
    let (state, key) = (api.cluster.state(), api.cluster.unrestricted().tls.cluster_key());
    let logins = state.access.secrets.iter().filter_map(|(name, secret)| {
        let (registry, group) = (registry_of_secret(name)?, secret_group(name)?.to_string());
        let text = key.as_ref().and_then(|key| key.open(&secret_purpose(name), &secret.sealed));
        let login = text.and_then(|text| serde_json::from_slice::<RegistryLogin>(&text).ok());
        let username = login.map(|login| login.username);
        Some(RegistryLoginInfo { registry, group, username, changed_at: secret.changed_at })
    });
    response::ok(&RegistryLoginList { logins: logins.collect() })
}

/// `PUT /v1/registry-logins/{registry}`.
pub(crate) async fn put(api: &ApiContext, request: &ApiRequest, registry: &str, body: &Bytes) -> ApiResult {
    let registry = checked(registry)?;
    let name = login_secret(&group_of(api, request)?, &registry);
    let login = read_login(request, body)?;
    // A master of an earlier release would let tasks mount the secret.
    if !api.cluster.state().feature_level().since_0_7() {
        return Err(ApiError::conflict(
            "Logins for registries need masters of 0.7 or later: finish their upgrade",
        ));
    }
    let text = serde_json::to_vec(&login).unwrap_or_default();
    let key = secret_values::key_for(api, &text)?;

    let mut warnings = Vec::from_iter(old_agent_warning(api));
    match try_login(api, &registry, login).await {
        LoginVerdict::Accepted => {}
        LoginVerdict::Rejected(reason) => {
            return Err(ApiError::unprocessable(format!(
                "{registry} rejects the login, so nothing was saved: {reason}"
            )));
        }
        LoginVerdict::Unknown(reason) => warnings.push(format!("the login is saved untried: {reason}")),
    }

    let secret = SecretRecord { sealed: key.seal(&secret_purpose(&name), &text), ..SecretRecord::default() };
    changes::execute(api, Command::Access(AccessCommand::PutSecret { name: name.into(), secret })).await?;
    Ok(response::with_warnings(response::plain(StatusCode::NO_CONTENT, ""), &warnings))
}

/// `DELETE /v1/registry-logins/{registry}`.
pub(crate) async fn remove(api: &ApiContext, request: &ApiRequest, registry: &str) -> ApiResult {
    let (registry, group) = (checked(registry)?, group_of(api, request)?);
    let name = login_secret(&group, &registry);
    if !api.cluster.state().access.secrets.contains_key(name.as_str()) {
        return Err(ApiError::not_found(format!(
            "The group {group} has no login for {registry}; `clusterctl images logins` lists them"
        )));
    }
    changes::execute(api, Command::Access(AccessCommand::RemoveSecret { name: name.into() })).await?;
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}

fn checked(registry: &str) -> ApiResult<String> {
    parse_registry(registry).ok_or_else(|| {
        ApiError::unprocessable(
            "A registry is a host such as ghcr.io or registry.example.com:5000; Docker Hub is docker.io",
        )
    })
}

fn read_login(request: &ApiRequest, body: &Bytes) -> ApiResult<RegistryLogin> {
    // The parser's message could quote the password.
    let incomplete =
        || ApiError::unprocessable("Give the texts `username` and `password`, or `identityToken`");
    let given: NewRegistryLogin =
        serde_json::from_value(request::parse_json(&request.headers, body)?).map_err(|_| incomplete())?;
    let NewRegistryLogin { username, password, identity_token, registry_token } = given;
    let has_password = !username.is_empty() && !password.is_empty();
    if !has_password && identity_token.is_empty() && registry_token.is_empty() {
        return Err(incomplete());
    }
    Ok(RegistryLogin { username, password, identity_token, registry_token })
}

fn old_agent_warning(api: &ApiContext) -> Option<String> {
    let state = api.cluster.unrestricted().state();
    let mut with_docker = state.agents.values().filter(|agent| agent.info.runtimes.docker.is_none());
    let old = with_docker
        .find(|agent| agent.presence == Presence::NotLost && !speaks(&agent.info.version, LOGINS_SINCE))?;
    Some(format!("the agent on {} ignores the login until it is upgraded to 0.7", old.info.hostname))
}

/// Has the Docker of an agent try a login, since that is what will use it: with its certificates, proxies and insecure registries.
async fn try_login(api: &ApiContext, registry: &str, login: RegistryLogin) -> LoginVerdict {
    let cluster = api.cluster.unrestricted();
    let (state, conditions) = (cluster.state(), cluster.agent_conditions().borrow().clone());
    let able = state.agents.values().find(|agent| {
        agent.presence == Presence::NotLost
            && agent.info.runtimes.docker.is_none()
            && speaks(&agent.info.version, LOGINS_SINCE)
            && conditions.get(&agent.id).is_none_or(|found| !found.is_silent_or_disconnected())
    });
    let Some(agent) = able else {
        return LoginVerdict::Unknown("no agent with Docker is connected".to_owned());
    };

    let call = AgentCall::TryLogin(registry.to_owned(), Box::new(login));
    let trying = async {
        let answer = cluster.call_agent(&agent.id, &call, TransferBody::default()).await?;
        answer.into_json(ANSWER_BYTES_MAX).await
    };
    match timeout(TRIAL_TIMEOUT, trying).await {
        Ok(Ok(verdict)) => verdict,
        Ok(Err(error)) => LoginVerdict::Unknown(error.to_string()),
        Err(_) => LoginVerdict::Unknown(format!("{registry} has not answered {}", agent.info.hostname)),
    }
}
