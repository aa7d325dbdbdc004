//! Refuses definitions and settings that a master of 0.3 cannot apply, while there is one. Each master does so, also before it passes a request
//! on: an older leader would ignore the fields that it does not know, and deploy the rest.

use bytes::Bytes;
use serde_json::Value;

use crate::context::ApiContext;
use crate::requests::request::{ApiRequest, parse_json_of_any_type};
use crate::responses::error::{ApiError, ApiResult};
use crate::routes::RouteMatch;
use crate::routes::description::Topic;

/// Fails if the request has such a definition or setting.
pub(super) fn check(
    api: &ApiContext,
    request: &ApiRequest,
    target: &RouteMatch,
    body: &Bytes,
) -> ApiResult<()> {
    let is_checked = !body.is_empty() && request.principal.is_ok();
    if !is_checked || api.cluster.unrestricted().state().feature_level().since_0_4() {
        return Ok(());
    }
    let document = || parse_json_of_any_type(body).ok();
    let feature = match (target.route.topic, target.route.path) {
        (_, "/v1/jobs/{jobId}/runs") => {
            let has_variables = |it: &Value| it["env"].as_object().is_some_and(|env| !env.is_empty());
            document().filter(has_variables).map(|_| "variables for a single run")
        }
        (Topic::Apps | Topic::Pods | Topic::Groups | Topic::Jobs, _) => {
            document().as_ref().and_then(new_feature)
        }
        (_, "/v1/quotas/{group}") => Some("quotas"),
        (_, "/v1/policies/{group}") => {
            document().filter(|it| !it["maxPriority"].is_null()).map(|_| "maxPriority")
        }
        _ => None,
    };
    let Some(feature) = feature else { return Ok(()) };
    Err(ApiError::conflict(format!(
        "All masters must be of release 0.4 or later before you can use {feature}. Upgrade the masters that \
         `clusterctl masters` shows with an older version"
    )))
}

/// Returns the first such feature in a document, or in the documents that it contains.
fn new_feature(document: &Value) -> Option<&'static str> {
    if let Value::Array(documents) = document {
        return documents.iter().find_map(new_feature);
    }
    let has = |key: &str| match &document[key] {
        Value::Array(list) => !list.is_empty(),
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::Object(_) => key == "array",
        other => *other == true,
    };
    let features = [
        ("containers", "pods"),
        ("perAgent", "perAgent"),
        ("restartTogether", "restartTogether"),
        ("sidecars", "sidecars"),
        ("initContainers", "init containers"),
        ("files", "files"),
        ("priority", "priorities"),
        ("bestEffort", "bestEffort"),
        ("array", "job arrays"),
    ];
    let own = features.into_iter().find(|(key, _)| has(key)).map(|(_, feature)| feature);
    own.or_else(|| {
        ["apps", "groups", "run", "roles"].into_iter().find_map(|key| new_feature(document.get(key)?))
    })
}
