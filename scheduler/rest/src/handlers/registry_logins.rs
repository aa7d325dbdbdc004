//! Gantry's own `/v1/registry-logins`: the [logins](spec::task::registry) with which agents pull private images.

use api::{NewRegistryLogin, RegistryLoginInfo, RegistryLoginList};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use master::leader::registry_logins::try_login;
use spec::task::registry::{RegistryLogin, login_secret, parse_registry, registry_of_secret};
use state::{AccessCommand, Command, SecretRecord, secret_group, secret_purpose};
use transfer::LoginVerdict;

use crate::context::ApiContext;
use crate::handlers::trees::group_of;
use crate::handlers::{changes, secret_values};
use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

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

    let text = serde_json::to_vec(&login).unwrap_or_default();
    let key = secret_values::key_for(api, &text)?;

    let mut warnings = Vec::new();
    match try_login(api.cluster.unrestricted(), &registry, login).await {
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
