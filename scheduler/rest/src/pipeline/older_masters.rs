//! Refuses definitions and settings that a master of 0.3 or 0.4 cannot apply, while there is one. Each master does so, also before it passes a request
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
    if !is_checked {
        return Ok(());
    }
    let level = api.cluster.unrestricted().state().feature_level();
    let document = || parse_json_of_any_type(body).ok();
    let takes_pods = matches!(target.route.topic, Topic::Apps | Topic::Pods | Topic::Groups);
    if takes_pods
        && !level.since_0_5()
        && let Some(feature) = document().as_ref().and_then(feature_of_0_5)
    {
        return Err(refusal("0.5", feature));
    }
    if level.since_0_4() {
        return Ok(());
    }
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
    feature.map_or(Ok(()), |feature| Err(refusal("0.4", feature)))
}

fn refusal(release: &str, feature: &str) -> ApiError {
    ApiError::conflict(format!(
        "All masters must be of release {release} or later before you can use {feature}. Upgrade the masters that \
         `clusterctl masters` shows with an older version"
    ))
}

/// Returns the first feature of 0.5 in a document, or in the documents that it contains.
fn feature_of_0_5(document: &Value) -> Option<&'static str> {
    if let Value::Array(documents) = document {
        return documents.iter().find_map(feature_of_0_5);
    }
    if spec::app::pod::is_pod_document(document) && document["sidecars"].get(0).is_some() {
        return Some("sidecars in pods");
    }
    if document["array"]["batch"].is_number() {
        return Some("batches in arrays");
    }
    if document["backupDump"].is_string() || document["backupExclude"].get(0).is_some() {
        return Some("backupDump and backupExclude");
    }
    let fields = [
        "checkpoint",
        "dependencyConditions",
        "failover",
        "keepChangedFiles",
        "mirror",
        "perInstance",
        "pinnedImages",
        "propagateMounts",
        "restartInPlace",
        "results",
        "startOnAttach",
    ];
    let own = fields.into_iter().find(|key| document[key] == true || document[key].is_object());
    own.or_else(|| {
        ["apps", "groups", "sharedVolumes"].into_iter().find_map(|key| feature_of_0_5(document.get(key)?))
    })
}

/// Returns the first feature of 0.4 in a document, or in the documents that it contains.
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_field_of_0_5_is_found_at_any_depth_unless_it_is_off() {
        let group = json!({"groups": [{"apps": [{"sharedVolumes": [{"perInstance": true}]}]}]});
        assert_eq!(feature_of_0_5(&group), Some("perInstance"));
        assert_eq!(feature_of_0_5(&json!([{"dependencyConditions": {}}])), Some("dependencyConditions"));
        assert_eq!(feature_of_0_5(&json!({"restartInPlace": false})), None);
    }
}
