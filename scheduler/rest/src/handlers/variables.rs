//! Gantry's own `/v1/variables`: the variables with which clients read a Compose project. They are stored as one secret.

use std::collections::BTreeMap;

use api::{VariableChanges, VariableList};
use axum::http::StatusCode;
use bytes::Bytes;
use spec::limits::SECRET_BYTES_MAX;
use state::{AccessCommand, Command, Requester, SecretRecord, secret_purpose, variables_secret};

use crate::context::ApiContext;
use crate::handlers::rights::group_id;
use crate::handlers::{changes, secret_values};
use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// Characters of the names that an entry of the audit log lists.
const AUDITED_CHARS_MAX: usize = 1000;

fn secret_of(group: &str) -> ApiResult<String> {
    let group = Some(group_id(group)?).filter(|group| group.is_top_level() && !group.is_pattern());
    group
        .as_ref()
        .map(variables_secret)
        .ok_or_else(|| ApiError::unprocessable("Only a top-level group has variables"))
}

fn stored(api: &ApiContext, name: &str) -> ApiResult<BTreeMap<String, String>> {
    let Some(secret) = api.cluster.state().access.secrets.get(name).cloned() else {
        return Ok(BTreeMap::new());
    };
    let text = secret_values::cluster_key(api)?.open(&secret_purpose(name), &secret.sealed);
    text.and_then(|text| serde_json::from_slice(&text).ok()).ok_or_else(|| {
        ApiError::conflict(format!(
            "The variables cannot be read, as after a restore without the cluster's key: run `clusterctl secrets remove {name}`, and \
             set them again"
        ))
    })
}

/// `GET /v1/variables/{group}`. The audit log records who has read them.
pub(crate) async fn get(api: &ApiContext, group: &str) -> ApiResult {
    let variables = stored(api, &secret_of(group)?)?;
    if !variables.is_empty() {
        api.cluster.record_change().await;
    }
    Ok(response::ok(&VariableList { variables }))
}

/// `PATCH /v1/variables/{group}`.
pub(crate) async fn change(api: &ApiContext, request: &ApiRequest, group: &str, body: &Bytes) -> ApiResult {
    let name = secret_of(group)?;
    // The parser's message could quote a value.
    let VariableChanges { set, unset } = serde_json::from_value(request::parse_json(&request.headers, body)?)
        .map_err(|_| {
            ApiError::unprocessable("Give an object of texts as `set`, and a list of names as `unset`")
        })?;
    let is_invalid = |(key, value): (&String, &String)| {
        let own = key.rsplit(':').next().unwrap_or_default();
        own.is_empty()
            || own.contains(|c: char| c == '=' || c.is_whitespace())
            || key.contains(char::is_control)
            || value.contains('\0')
    };
    if set.iter().any(is_invalid) {
        return Err(ApiError::unprocessable(
            "A variable needs a name without spaces and =, and a value without NUL",
        ));
    }
    let _changing = api.access_changes.lock().await;
    let mut variables = stored(api, &name)?;
    if let Some(missing) = unset.iter().find(|key| variables.remove(*key).is_none()) {
        return Err(ApiError::not_found(format!("There is no variable {missing}, so nothing was changed")));
    }
    let names = Vec::from_iter(set.keys().chain(&unset).map(String::as_str)).join(", ");
    variables.extend(set);
    let text = serde_json::to_vec(&variables).unwrap_or_default();
    if text.len() > SECRET_BYTES_MAX {
        return Err(ApiError::unprocessable(format!(
            "The variables of a group have at most {SECRET_BYTES_MAX} bytes"
        )));
    }
    if names.is_empty() {
        return Err(ApiError::unprocessable("The request sets and unsets no variable"));
    }
    let mut command = Command::Access(if variables.is_empty() {
        AccessCommand::RemoveSecret { name: name.into() }
    } else {
        let sealed = secret_values::cluster_key(api)?.seal(&secret_purpose(&name), &text);
        AccessCommand::PutSecret {
            name: name.into(),
            secret: SecretRecord { sealed, ..SecretRecord::default() },
        }
    });
    if let Some(by) = api.cluster.requester() {
        let request = format!("{} ({names:.AUDITED_CHARS_MAX$})", by.request);
        command = command.requested_by(Requester { request, ..by.clone() });
    }
    changes::execute(api, command).await?;
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}
