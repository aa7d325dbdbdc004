//! Parses JSON into a [`RawApp`], and checks only the shape of each field. All errors are reported together
//! ("Invalid JSON", marathon.md sections 2.1 and 3). Unknown fields are ignored, except by [`unknown_fields`];
//! a field that is null is absent.

pub(super) mod checks;
pub(super) mod container;
pub(super) mod files;
pub(super) mod grammar;
pub(super) mod group;
pub(super) mod json;
pub(super) mod lifecycle;
pub(super) mod network;
pub(super) mod pod;
pub(super) mod route;
mod volume;

use std::collections::HashSet;
use std::sync::LazyLock;

use base::time::Timestamp;
use serde_json::Value;

use super::fields::FIELDS;
use super::model::*;
use super::raw::HalfStrategy;
use super::raw::{RawApp, RawLimit, RawLimits};
use crate::validation::field::Field;
use crate::validation::violation::{Violation, Violations};
use grammar::*;
use json::{JsonErrors, JsonNode, JsonObject};

/// Parses a complete definition, in which only `id` is required.
pub(super) fn app(document: &Value) -> Result<RawApp, Violations> {
    read(document, |object| object.required("id", path_id))
}

/// Parses an update, in which no field is required. Its `id` must be valid, and is left out.
pub(super) fn update(document: &Value) -> Result<RawApp, Violations> {
    read(document, |object| {
        object.optional("id", path_id);
        None
    })
}

/// Returns the fields of a definition or update that no parser knows.
pub(super) fn unknown_fields(document: &Value) -> Vec<Violation> {
    if is_flat(document) {
        return Vec::new();
    }
    let errors = JsonErrors::with_unknown_fields();
    if let Some(object) = JsonNode::root(document, &errors).object() {
        object.optional("id", path_id);
        fields(&object);
    }
    errors.into_unknown()
}

/// The names of the documented fields, without those inside other fields. Only searched.
static FIELD_NAMES: LazyLock<HashSet<&str>> = LazyLock::new(|| {
    let names = FIELDS.iter().map(|Field(path, ..)| path.trim_end_matches("[]"));
    names.filter(|name| !name.contains('.')).collect()
});

/// Whether all fields of a document are documented, and none has fields of its own. Such a document has no unknown fields, so
/// it is not parsed a second time for them. The test `the_parser_knows_each_field_and_its_values` keeps documentation and
/// parser equal.
fn is_flat(document: &Value) -> bool {
    let is_known = |(name, value): (&String, &Value)| {
        // Labels have any names.
        let has_fields = has_objects(value) && !(value.is_object() && name == "labels");
        // `restart` is unknown as a text.
        !has_fields && name != "restart" && FIELD_NAMES.contains(name.as_str())
    };
    document.as_object().is_some_and(|fields| fields.iter().all(is_known))
}

/// Whether a value is an object or a list with objects. The JSON parser has bounded its depth.
fn has_objects(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_objects),
        value => value.is_object(),
    }
}

fn read(document: &Value, id: impl Fn(&JsonObject<'_>) -> Option<String>) -> Result<RawApp, Violations> {
    let faults = JsonErrors::default();
    let raw = JsonNode::root(document, &faults).object().map(|object| {
        let id = id(&object);
        RawApp { id, ..fields(&object) }
    });
    faults.into_result(raw)
}

/// Fields of `GET /v2/apps` that clients send back with a changed definition.
const RESPONSE_FIELDS: &[&str] = &[
    "deployments",
    "finished",
    "lastFailure",
    "lastTaskFailure",
    "proven",
    "readinessCheckResults",
    "restarts",
    "serves",
    "taskStats",
    "tasks",
    "tasksHealthy",
    "tasksOutdated",
    "agentsWithoutRoom",
    "tasksRunning",
    "tasksServing",
    "tasksSilent",
    "tasksStaged",
    "tasksStats",
    "tasksUnhealthy",
    "versionInfo",
];

fn fields(app: &JsonObject<'_>) -> RawApp {
    app.ignore(RESPONSE_FIELDS);
    RawApp::read(app)
}

pub(super) const KILL_SELECTIONS: &[(&str, KillSelection)] =
    &[("YOUNGEST_FIRST", KillSelection::YoungestFirst), ("OLDEST_FIRST", KillSelection::OldestFirst)];
const LOST_BEHAVIORS: &[(&str, TaskLostBehavior)] = &[
    ("WAIT_FOREVER", TaskLostBehavior::WaitForever),
    ("RELAUNCH_AFTER_TIMEOUT", TaskLostBehavior::RelaunchAfterTimeout),
];

pub(super) fn env_value(node: JsonNode<'_>) -> Option<EnvValue> {
    if node.value().is_string() {
        return node.text().map(EnvValue::Plain);
    }
    let secret = node.object()?.required("secret", non_empty)?;
    Some(EnvValue::Secret { secret })
}

pub(super) fn secret(node: JsonNode<'_>) -> Option<Secret> {
    Some(Secret { source: node.object()?.required("source", non_empty)? })
}

pub(super) fn executor_resources(node: JsonNode<'_>) -> Option<ExecutorResources> {
    let object = node.object()?;
    let ExecutorResources { cpus, mem, disk } = ExecutorResources::DEFAULT;
    Some(ExecutorResources {
        cpus: object.optional("cpus", amount).unwrap_or(cpus),
        mem: object.optional("mem", |node| node.number(mem, f64::MAX)).unwrap_or(mem),
        disk: object.optional("disk", |node| node.number(disk, f64::MAX)).unwrap_or(disk),
    })
}

pub(super) fn limits(node: JsonNode<'_>) -> Option<RawLimits> {
    let object = node.object()?;
    Some(RawLimits { cpus: object.optional("cpus", limit), mem: object.optional("mem", limit) })
}

fn limit(node: JsonNode<'_>) -> Option<RawLimit> {
    match node.value().as_f64() {
        Some(amount) => Some(RawLimit::Amount(amount)),
        None => node.text().map(RawLimit::Text),
    }
}

pub(super) fn artifact(node: JsonNode<'_>) -> Option<Artifact> {
    let object = node.object()?;
    let uri = object.required("uri", short_text);
    let extract = object.optional("extract", JsonNode::flag).unwrap_or(true);
    let executable = object.optional("executable", JsonNode::flag).unwrap_or(false);
    let cache = object.optional("cache", JsonNode::flag).unwrap_or(false);
    let dest_path = object.optional("destPath", short_text);
    let sha256 = object.optional("sha256", JsonNode::text).map(|digits| digits.to_lowercase());
    Some(Artifact { uri: uri?, extract, executable, cache, dest_path, sha256 })
}

pub(super) fn residency(node: JsonNode<'_>) -> Option<Residency> {
    let object = node.object()?;
    let timeout = object.optional("relaunchEscalationTimeoutSeconds", JsonNode::long);
    let lost = object.optional("taskLostBehavior", |node| node.choice(LOST_BEHAVIORS));
    Some(Residency {
        relaunch_escalation_timeout_seconds: timeout.unwrap_or(3600),
        task_lost_behavior: lost.unwrap_or(TaskLostBehavior::WaitForever),
    })
}

/// Parses Marathon's part of the strategy; `None` if it contains only the field that [`stop_after`] parses. Any text means
/// disabled (marathon.md section 2.1).
pub(super) fn unreachable(node: JsonNode<'_>) -> Option<UnreachableStrategy> {
    if node.value().is_string() {
        return Some(UnreachableStrategy::Disabled);
    }
    let object = node.object()?;
    let inactive = object.optional("inactiveAfterSeconds", JsonNode::long);
    let expunge = object.optional("expungeAfterSeconds", JsonNode::long);
    let is_ours = object.get(STOP_AFTER).is_some() && inactive.is_none() && expunge.is_none();
    (!is_ours).then_some(UnreachableStrategy::Enabled {
        inactive_after_seconds: inactive.unwrap_or(0),
        expunge_after_seconds: expunge.unwrap_or(0),
        stop_after_seconds: None,
    })
}

const STOP_AFTER: &str = "stopAfterSeconds";

/// Parses our part of `unreachableStrategy`. [`unreachable`] reports it if that has the wrong type.
pub(super) fn stop_after(app: &JsonObject<'_>) -> Option<u32> {
    let strategy = app.get("unreachableStrategy").filter(|node| node.value().is_object())?.object()?;
    // [`unreachable`] finds the unknown fields.
    strategy.ignore_others();
    strategy.optional(STOP_AFTER, count)
}

const OVER_CAPACITY: &str = "maximumOverCapacity";
const HEALTH_CAPACITY: &str = "minimumHealthCapacity";

/// Parses Marathon's part of the strategy, if it has both numbers. [`half_strategy`] parses a single one.
pub(super) fn upgrade(node: JsonNode<'_>) -> Option<UpgradeStrategy> {
    let object = node.object()?;
    object.ignore(&RELEASE_FIELDS);
    let (over, healthy) = (object.get(OVER_CAPACITY), object.get(HEALTH_CAPACITY));
    let (over, healthy) = over.zip(healthy).map(|(over, healthy)| (fraction(over), fraction(healthy)))?;
    Some(UpgradeStrategy::new(over?, healthy?))
}

/// Parses a strategy with only one of Marathon's numbers. Marathon 1.11 rejects that, but earlier releases had a default for each,
/// and many files rely on it.
pub(super) fn half_strategy(app: &JsonObject<'_>) -> Option<HalfStrategy> {
    let strategy = app.get("upgradeStrategy").filter(|node| node.value().is_object())?.object()?;
    // [`upgrade`] finds the unknown fields.
    strategy.ignore_others();
    match (strategy.get(OVER_CAPACITY), strategy.get(HEALTH_CAPACITY)) {
        (Some(over), None) => fraction(over).map(HalfStrategy::OverCapacity),
        (None, Some(healthy)) => fraction(healthy).map(HalfStrategy::HealthCapacity),
        _ => None,
    }
}

const RELEASE_FIELDS: [&str; 5] =
    ["autoRevert", "canary", "canarySeconds", "imageHealthCheck", "minHealthySeconds"];

/// Parses our part of the upgrade strategy, which is the field `name`. [`upgrade`] reports it if that is no object.
pub(super) fn release(app: &JsonObject<'_>, name: &'static str) -> ReleaseOptions {
    let strategy = app.get(name).filter(|node| node.value().is_object());
    let Some(strategy) = strategy.and_then(JsonNode::object) else {
        return ReleaseOptions::default();
    };
    // [`upgrade`] finds the unknown fields.
    strategy.ignore_others();
    let [auto_revert, canary, canary_seconds, image_health_check, min_healthy_seconds] = RELEASE_FIELDS;
    ReleaseOptions {
        auto_revert: strategy.optional(auto_revert, JsonNode::flag),
        canary: strategy.optional(canary, count),
        canary_seconds: strategy.optional(canary_seconds, count),
        image_health_check: strategy.optional(image_health_check, JsonNode::flag),
        min_healthy_seconds: strategy.optional(min_healthy_seconds, count),
    }
}

pub(super) fn timestamp(node: JsonNode<'_>) -> Option<Timestamp> {
    let time = node.value().as_str().and_then(|text| text.parse().ok());
    time.or_else(|| node.error("error.expected.date.isoformat"))
}
