//! The document of a pod: how it becomes an [`App`] whose `pod` is set, and how it is written back. It passes the same stages as
//! the document of an app, each of which has a part for pods.

pub(super) mod fields;

pub use super::read::pod::{is_pod_document, unknown_fields};
pub use fields::json_schema;

use serde_json::{Map, Value, json};

use super::model::*;
use super::{DocumentContext, define_absolute, normalize, read};
use crate::validation::violation::Violations;

/// Reads, normalises and validates a pod (`POST` and `PUT /v2/pods`). Its id must be absolute. `version` is left at 0.
pub fn create(document: &Value, context: &dyn DocumentContext) -> Result<App, Violations> {
    let mut raw = read::pod::document(document, None)?;
    if raw.id.as_deref().is_some_and(|id| id.starts_with('/')) {
        normalize::resolve_ids(&mut raw, "/");
    }
    define_absolute(raw, context)
}

/// Returns the name of an endpoint as it appears in environment variables, such as `ENDPOINT_HTTP_ADMIN`.
pub fn endpoint_in_variables(name: &str) -> String {
    name.to_uppercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_")
}

/// Returns Marathon's JSON of a pod, with the extensions that are set. [`create`] makes the same definition of it.
pub fn document(app: &App) -> Value {
    let empty = Pod::default();
    let pod = app.pod.as_deref().unwrap_or(&empty);
    let constraints = app.constraints.iter().map(|Constraint { field, operator, value }| {
        set_fields(json!({"fieldName": field, "operator": operator, "value": value}))
    });
    let backoff_factor = whole_as_integer(&app.backoff_factor, serde_json::value::Serializer);
    let scheduling = json!({
        "backoff": {
            "backoff": app.backoff_seconds,
            "backoffFactor": backoff_factor.unwrap_or_default(),
            "maxLaunchDelay": app.max_launch_delay_seconds,
        },
        "upgrade": app.upgrade_strategy,
        "placement": set_fields(json!({
            "constraints": constraints.collect::<Value>(),
            "acceptedResourceRoles": app.accepted_resource_roles,
        })),
        "killSelection": app.kill_selection,
        "unreachableStrategy": app.unreachable_strategy,
    });
    set_fields(json!({
        "id": app.id,
        "labels": app.labels,
        "version": app.version,
        "user": app.user,
        "environment": app.env,
        "initContainers": pod.init_containers,
        "containers": pod.containers,
        "sidecars": pod.sidecars,
        "secrets": app.secrets,
        "volumes": pod.volumes,
        "networks": (!pod.omits_networks).then_some(&app.networks),
        "scaling": {"kind": "fixed", "instances": app.instances},
        "scheduling": set_fields(scheduling),
        "executorResources": app.executor_resources,
        "role": app.role,
        "linuxInfo": pod.linux_info,
        "legacySharedCgroups": pod.legacy_shared_cgroups,
        "autoscale": app.autoscale,
        "mirror": app.mirror,
        "failover": app.failover,
        "perAgent": app.per_agent,
        "priority": (app.priority != 0).then_some(app.priority),
        "indexed": app.indexed,
        "pushedImages": app.pushed_images,
        "routes": app.routes,
        "taskKillDelaySeconds": app.task_kill_delay_seconds,
    }))
}

/// Returns the [`document`] of a pod, given its JSON as an [`App`]; `None` for anything else. It has a version if that has.
pub fn document_of_shown(shown: &Value) -> Option<Value> {
    shown.get("pod")?;
    let (mut complete, has_version) = (shown.clone(), shown.get("version").is_some());
    if !has_version {
        complete["version"] = json!(base::time::Timestamp::default());
    }
    let mut document = document(&*App::from_value(&complete).ok().filter(|app| app.is_pod())?);
    document.as_object_mut()?.retain(|name, _| has_version || name != "version");
    Some(document)
}

/// Returns an object without the fields that are null, false, an empty list or an empty object.
fn set_fields(mut object: Value) -> Value {
    let unset = [Value::Null, Value::Bool(false), Value::Array(Vec::new()), Value::Object(Map::new())];
    object.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !unset.contains(value)));
    object
}
