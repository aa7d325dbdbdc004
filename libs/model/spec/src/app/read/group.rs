//! Parses the document of a group, with the groups and apps in it (marathon.md section 1.4).

use base::time::Timestamp;
use serde_json::Value;

use super::grammar::{amount, path_id};
use super::json::{JsonErrors, JsonNode, JsonObject};
use super::{fields, pod, timestamp};
use crate::app::raw::RawApp;
use crate::validation::violation::{Violation, Violations};

/// The fields of a document. `None` means that the document does not contain the field.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::app) struct RawGroup {
    pub(in crate::app) id: Option<String>,
    pub(in crate::app) apps: Option<Vec<RawApp>>,
    pub(in crate::app) groups: Option<Vec<RawGroup>>,
    pub(in crate::app) dependencies: Option<Vec<String>>,
    pub(in crate::app) enforce_role: Option<bool>,
    pub(in crate::app) scale_by: Option<f64>,
    pub(in crate::app) version: Option<Timestamp>,
}

/// Parses a document, in which no field is required.
pub(in crate::app) fn group(document: &Value) -> Result<RawGroup, Violations> {
    let errors = JsonErrors::default();
    let raw = read(JsonNode::root(document, &errors), |object| object.optional("id", path_id));
    errors.into_result(raw)
}

/// Returns the fields that no parser knows.
pub(in crate::app) fn unknown_fields_of_group(document: &Value) -> Vec<Violation> {
    let errors = JsonErrors::with_unknown_fields();
    read(JsonNode::root(document, &errors), |object| object.optional("id", path_id));
    errors.into_unknown()
}

/// Parses a group. The depth of the document is bounded by the JSON parser.
fn read(node: JsonNode<'_>, id: fn(&JsonObject<'_>) -> Option<String>) -> Option<RawGroup> {
    let group = node.object()?;
    group.describes("a group");
    // Clients send back what `GET /v2/groups` returns. Marathon ignores the pods in it too.
    group.ignore(&["pods"]);
    let nested = |node| read(node, |object| object.required("id", path_id));
    Some(RawGroup {
        id: id(&group),
        apps: group.optional("apps", |node| node.list(app)),
        groups: group.optional("groups", |node| node.list(nested)),
        dependencies: group.optional("dependencies", |node| node.set(path_id)),
        enforce_role: group.optional("enforceRole", JsonNode::flag),
        scale_by: group.optional("scaleBy", amount),
        version: group.optional("version", timestamp),
    })
}

fn app(node: JsonNode<'_>) -> Option<RawApp> {
    if pod::is_pod_document(node.value()) {
        return pod::pod(node, None);
    }
    let app = node.object()?;
    let id = app.required("id", path_id);
    Some(RawApp { id, ..fields(&app) })
}
