//! The JSON of the policy of a group. A field that is absent leaves its decision to the group around it.

use std::collections::{BTreeMap, BTreeSet};

use api::PolicyInfo;
use base::ids::GroupId;
use schemars::schema_for;
use serde_json::{Map, Value, json};
use spec::policy::{ALL, GroupLimits, Policy, port_range};
use state::GroupPolicy;

use crate::limits::POLICY_BYTES_MAX;
use crate::responses::error::{ApiError, ApiResult};

/// Describes a policy.
pub(crate) fn policy_info(policy: &Policy, limits: &GroupLimits) -> PolicyInfo {
    let Policy { allow_root, allow_privileged, allow_host_namespaces, max_priority, .. } = *policy;
    let Policy {
        host_paths, docker_parameters, images, fetch, networks, route_ports, reachable_from, ..
    } = policy.clone();
    let GroupLimits { tasks, cpus, mem, disk, gpus } = *limits;
    PolicyInfo {
        allow_root,
        allow_privileged,
        allow_host_namespaces,
        host_paths,
        docker_parameters,
        images,
        fetch,
        networks,
        route_ports,
        reachable_from,
        max_priority,
        volumes: policy.volumes.clone(),
        partitions: policy.partitions.clone(),
        qos: policy.qos.clone(),
        max_results: policy.max_results,
        default_run_seconds: policy.default_run_seconds,
        max_run_seconds: policy.max_run_seconds,
        max_tasks: tasks,
        max_cpus: cpus,
        max_mem: mem,
        max_disk: disk,
        max_gpus: gpus,
    }
}

/// Returns the policy `before` with the fields of a document, of which `null` removes one. `{"add": [...]}` in place of a list
/// adds to the list that applies in the group, which `effective` has.
pub(crate) fn changed(before: &GroupPolicy, effective: &Policy, change: &Value) -> ApiResult<GroupPolicy> {
    let before = json!(policy_info(&before.policy, &before.limits));
    let effective = json!(policy_info(effective, &GroupLimits::default()));
    let mut fields: Map<String, Value> = before.as_object().cloned().unwrap_or_default();
    let change = change.as_object().ok_or_else(|| ApiError::malformed("/", "error.expected.jsobject"))?;
    fields.extend(change.iter().map(|(field, value)| {
        let added = value.get("add").and_then(Value::as_array);
        (field.clone(), added.map_or_else(|| value.clone(), |more| with_added(&effective[field], more)))
    }));
    fields.retain(|_, value| !value.is_null());
    let size = json!(fields).to_string().len();
    if size > POLICY_BYTES_MAX {
        return Err(ApiError::unprocessable(format!(
            "A policy has up to {POLICY_BYTES_MAX} bytes, and this one {size}"
        )));
    }
    let policy = read_strictly(fields)
        .map_err(|error| ApiError::unprocessable(format!("The policy is not valid: {error}")))?;
    let is_directory =
        |path: &String| path == ALL || path.starts_with('/') && !path.split('/').any(|part| part == "..");
    if let Some(path) = policy.host_paths.iter().flatten().find(|path| !is_directory(path)) {
        return Err(ApiError::unprocessable(format!(
            "hostPaths: '{path}' is neither an absolute path nor {ALL}"
        )));
    }
    if let Some(entry) = policy.route_ports.iter().flatten().find(|entry| port_range(entry).is_none()) {
        return Err(ApiError::unprocessable(format!(
            "routePorts: '{entry}' is not a port, a range such as 10000-10100, or {ALL}"
        )));
    }
    let is_top_level = |entry: &String| {
        GroupId::parse(entry).is_ok_and(|it| it.as_str() == entry && (it.is_root() || it.is_top_level()))
    };
    if let Some(entry) = policy.reachable_from.iter().flatten().find(|it| *it != ALL && !is_top_level(it)) {
        return Err(ApiError::unprocessable(format!(
            "reachableFrom: '{entry}' is not a top-level group such as /shop, / for the apps in no group, or {ALL}"
        )));
    }
    if [policy.default_run_seconds, policy.max_run_seconds].contains(&Some(0)) {
        return Err(ApiError::unprocessable(
            "defaultRunSeconds and maxRunSeconds must be at least 1".to_owned(),
        ));
    }
    Ok(GroupPolicy {
        policy: Policy {
            allow_root: policy.allow_root,
            allow_privileged: policy.allow_privileged,
            allow_host_namespaces: policy.allow_host_namespaces,
            host_paths: policy.host_paths,
            docker_parameters: policy.docker_parameters,
            images: policy.images,
            fetch: policy.fetch,
            networks: policy.networks,
            route_ports: policy.route_ports,
            reachable_from: policy.reachable_from,
            volumes: policy.volumes,
            partitions: by_name(
                policy.partitions,
                "partitions",
                "gpu=node[1-4], gpu=ATTRIBUTE:VALUE or all=*",
                api::host_lists::is_selector,
            )?,
            qos: by_name(policy.qos, "qos", "short=queue:1 or urgent=10", |value| {
                value.strip_prefix("queue:").unwrap_or(value).parse::<i32>().is_ok()
            })?,
            max_priority: policy.max_priority,
            max_results: policy.max_results,
            default_run_seconds: policy.default_run_seconds,
            max_run_seconds: policy.max_run_seconds,
        },
        limits: GroupLimits {
            tasks: policy.max_tasks,
            cpus: policy.max_cpus,
            mem: policy.max_mem,
            disk: policy.max_disk,
            gpus: policy.max_gpus,
        },
    })
}

/// Checks entries of the form `NAME=VALUE`, and keeps the last of each name unless its value is empty.
fn by_name(
    entries: Option<Vec<String>>,
    field: &str,
    example: &str,
    is_value: fn(&str) -> bool,
) -> ApiResult<Option<Vec<String>>> {
    let Some(entries) = entries else { return Ok(None) };
    let mut named = BTreeMap::new();
    for entry in &entries {
        match entry.split_once('=').filter(|(name, _)| api::host_lists::is_name(name)) {
            Some((name, "")) => named.remove(name),
            Some((name, value)) if is_value(value) => named.insert(name, entry.clone()),
            _ => return Err(ApiError::unprocessable(format!("{field}: write '{entry}' like {example}"))),
        };
    }
    Ok(Some(named.into_values().collect()))
}

/// Clients ignore the fields that they do not know. A master must not: a misspelt one would leave something allowed.
fn read_strictly(fields: Map<String, Value>) -> Result<PolicyInfo, String> {
    let schema = schema_for!(PolicyInfo).to_value();
    let known = &schema["properties"];
    if let Some(unknown) = fields.keys().find(|name| known.get(name).is_none()) {
        let names: Vec<&str> =
            known.as_object().into_iter().flatten().map(|(name, _)| name.as_str()).collect();
        return Err(format!("unknown field `{unknown}`, expected one of `{}`", names.join("`, `")));
    }
    serde_json::from_value(Value::Object(fields)).map_err(|error| error.to_string())
}

/// Returns a list with further entries, each once.
fn with_added(list: &Value, more: &[Value]) -> Value {
    let (all, mut seen) = (list.as_array().into_iter().flatten().chain(more), BTreeSet::new());
    all.filter(|entry| seen.insert(entry.to_string())).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_a_policy_keeps_the_other_fields() {
        let outer = Policy { fetch: Some(vec!["b".to_owned()]), ..Policy::default() };
        let changed = |before: &GroupPolicy, change: &Value| changed(before, &outer, change);
        let first =
            changed(&GroupPolicy::default(), &json!({"allowRoot": true, "maxCpus": 2.5, "images": ["a"]}))
                .unwrap();
        let second = json!({"allowRoot": null, "hostPaths": ["/srv"], "fetch": {"add": ["b", "c", "c"]}});
        let second = changed(&first, &second).unwrap();
        let shown = json!(policy_info(&second.policy, &second.limits));
        let expected = json!({"hostPaths": ["/srv"], "images": ["a"], "fetch": ["b", "c"], "maxCpus": 2.5});
        assert_eq!(shown, expected);
        let names = changed(&first, &json!({"qos": ["a=1", "b=2", "a=3", "b="]})).unwrap();
        assert_eq!(names.policy.qos.unwrap(), ["a=3"]);
        for wrong in [
            json!([]),
            json!({"allowRoot": {"add": []}}),
            json!({"images": {"remove": ["a"]}}),
            json!({"root": true}),
            json!({"qos": ["high"]}),
            json!({"qos": ["high=x"]}),
            json!({"partitions": ["gpu=n[2-"]}),
            json!({"hostPaths": ["srv"]}),
            json!({"hostPaths": ["/a/../b"]}),
        ] {
            assert!(changed(&GroupPolicy::default(), &wrong).is_err(), "{wrong}");
        }
        let long = json!({"images": ["x".repeat(POLICY_BYTES_MAX)]});
        assert!(changed(&GroupPolicy::default(), &long).is_err());
    }
}
