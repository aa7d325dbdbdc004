//! Gantry's own `/v1/variables`: the variables with which clients read a Compose project. They are stored as one secret.

use std::collections::BTreeMap;

use api::{VariableChanges, VariableList};
use axum::http::StatusCode;
use base::time::Timestamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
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

/// What the secret holds.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredVariables {
    values: BTreeMap<String, String>,
    changed_at: BTreeMap<String, Timestamp>,
}

impl StoredVariables {
    /// Before level 19 the secret has only the values.
    fn decode(text: &[u8]) -> Option<Self> {
        match serde_json::from_slice(text) {
            Ok(values) => Some(Self { values, ..Self::default() }),
            Err(_) => serde_json::from_slice(text).ok(),
        }
    }

    fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}

fn stored(api: &ApiContext, name: &str) -> ApiResult<StoredVariables> {
    let Some(secret) = api.cluster.state().access.secrets.get(name).cloned() else {
        return Ok(StoredVariables::default());
    };
    let text = secret_values::cluster_key(api)?.open(&secret_purpose(name), &secret.sealed);
    text.and_then(|text| StoredVariables::decode(&text)).ok_or_else(|| {
        ApiError::conflict(format!(
            "The variables cannot be read, as after a restore without the cluster's key: run `clusterctl secrets remove {name}`, and \
             set them again"
        ))
    })
}

/// Returns the names of a project's variables; none if they cannot be read.
pub(super) fn names(api: &ApiContext, group: &base::ids::GroupId) -> Vec<api::VariableName> {
    let StoredVariables { values, changed_at } = stored(api, &variables_secret(group)).unwrap_or_default();
    values
        .into_keys()
        .map(|name| api::VariableName { changed_at: changed_at.get(&name).copied(), name })
        .collect()
}

/// `GET /v1/variables/{group}`. The audit log records who has read them.
pub(crate) async fn get(api: &ApiContext, group: &str) -> ApiResult {
    let variables = stored(api, &secret_of(group)?)?.values;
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
    let StoredVariables { values: mut variables, mut changed_at } = stored(api, &name)?;
    if let Some(missing) = unset.iter().find(|key| variables.remove(*key).is_none()) {
        return Err(ApiError::not_found(format!("There is no variable {missing}, so nothing was changed")));
    }
    let names = Vec::from_iter(set.keys().chain(&unset).map(String::as_str)).join(", ");
    for (key, value) in set {
        if variables.get(&key) != Some(&value) {
            changed_at.insert(key.clone(), system::clock::now());
        }
        variables.insert(key, value);
    }
    changed_at.retain(|key, _| variables.contains_key(key));

    let text = serde_json::to_vec(&variables).unwrap_or_default();
    if text.len() > SECRET_BYTES_MAX {
        return Err(ApiError::unprocessable(format!(
            "The variables of a group may have {SECRET_BYTES_MAX} bytes in all, and these would have {}. Use a file or a secret for a large value",
            text.len()
        )));
    }
    if names.is_empty() {
        return Err(ApiError::unprocessable("The request sets and unsets no variable"));
    }
    let mut command = Command::Access(if variables.is_empty() {
        AccessCommand::RemoveSecret { name: name.into() }
    } else {
        let text = StoredVariables { values: variables, changed_at }.encode();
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
