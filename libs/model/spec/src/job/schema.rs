//! Checks the shape of a job document as Metronome's JSON schema does, with the texts of its validator
//! (metronome.md section 2). Null is a wrong type. Unknown fields are errors in a job and in `run`.

use base::ids::{JobId, TreeId};
use serde_json::{Map, Value};

use super::fields::place_of;
use super::framework::Framework;
use super::roles::NoticeSignal;
use crate::validation::violation::{NUL_MESSAGE, VARIABLE_MESSAGE, Violation, has_nul};

use SchemaField::{Optional, Required};

/// Maximum number of errors that are collected: more are not useful, and a small document must not cause a huge
/// response.
pub(super) const ERRORS_MAX: usize = 1000;

/// Most ignored fields that are named, and characters of each name: they become headers of the response.
const IGNORED_MAX: usize = 16;
const IGNORED_CHARS_MAX: usize = 100;

/// What a value may be.
pub(super) enum Schema {
    /// Any text, or one with at least this many characters.
    Text(usize),
    /// A text with this pattern.
    Pattern(&'static TextPattern),
    /// A whole number that is at least this, and has 32 bits.
    Integer(u32),
    /// A whole number that may be negative.
    Priority,
    /// The number of a port, or 0.
    Port,
    /// A number that is at least this.
    Number(f64),
    /// `true` or `false`.
    Flag,
    /// One of these texts.
    Choice(&'static [&'static str]),
    /// A list of such values.
    List(&'static Schema),
    /// An object with any names and such values.
    Map(&'static Schema),
    /// An object with these fields and no others.
    Object(&'static [SchemaField]),
    /// An object with these fields and any others. Those with the second names are not checked here, and all further ones
    /// are ignored. Without any fields, all are checked when the object is read.
    OpenObject(&'static [SchemaField], &'static [&'static str]),
    /// A text, or an object with the name of a secret.
    EnvValue,
}

/// A pattern, as messages show it, and the function that decides.
pub(super) struct TextPattern {
    shown: &'static str,
    is_match: fn(&str) -> bool,
}

/// A field of an object: its name and its value.
pub(super) enum SchemaField {
    Required(&'static str, Schema),
    Optional(&'static str, Schema),
}

impl SchemaField {
    fn name(&self) -> &'static str {
        let (Self::Required(name, _) | Self::Optional(name, _)) = *self;
        name
    }
}

const JOB_ID: TextPattern = TextPattern {
    shown: r"^([a-z0-9]+(\-+[a-z0-9]+)*)(\.([a-z0-9]+(\-+[a-z0-9]+)*))*$",
    is_match: |text| JobId::parse(text).is_ok(),
};
const SCHEDULE_ID: TextPattern =
    TextPattern { shown: r"^([a-z0-9][a-z0-9\-]*[a-z0-9]+)$", is_match: is_schedule_id };

/// Whether a schedule may have this id: lower-case letters, digits and inner hyphens, at least two characters.
fn is_schedule_id(text: &str) -> bool {
    text.len() >= 2 && !text.contains('.') && JobId::parse(text).is_ok()
}

const ROLE_NAME: TextPattern =
    TextPattern { shown: r"^[a-z0-9]([a-z0-9\-]*[a-z0-9])?$", is_match: is_role_name };

/// Whether a role may have this name, which is a part of a label in DNS.
fn is_role_name(text: &str) -> bool {
    !text.contains('.') && JobId::parse(text).is_ok()
}

/// What answers show in a schedule, and clients may send back.
const SHOWN_IN_SCHEDULES: &[&str] = &["nextRunAt"];

/// A schedule on its own.
pub(super) const SCHEDULE: Schema = Schema::OpenObject(
    &[
        Required("id", Schema::Pattern(&SCHEDULE_ID)),
        Required("cron", Schema::Text(0)),
        Optional("timezone", Schema::Text(0)),
        Optional("startingDeadlineSeconds", Schema::Integer(1)),
        Optional("concurrencyPolicy", Schema::Choice(&["ALLOW", "FORBID"])),
        Optional("enabled", Schema::Flag),
    ],
    SHOWN_IN_SCHEDULES,
);

/// A schedule within a job, whose id may be that of a job.
const JOB_SCHEDULE: Schema = Schema::OpenObject(
    &[
        Required("id", Schema::Pattern(&JOB_ID)),
        Required("cron", Schema::Text(0)),
        Optional("timezone", Schema::Text(0)),
        Optional("startingDeadlineSeconds", Schema::Integer(1)),
        Optional("concurrencyPolicy", Schema::Choice(&["ALLOW", "FORBID"])),
        Optional("enabled", Schema::Flag),
    ],
    SHOWN_IN_SCHEDULES,
);

/// A job with its schedules.
pub(super) const JOB: Schema = Schema::Object(&[
    Required("id", Schema::Pattern(&JOB_ID)),
    Optional("description", Schema::Text(0)),
    Optional("labels", Schema::Map(&Schema::Text(0))),
    Optional(
        "dependencies",
        Schema::List(&Schema::OpenObject(&[Required("id", Schema::Pattern(&JOB_ID))], &[])),
    ),
    Optional("schedules", Schema::List(&JOB_SCHEDULE)),
    Required("run", Schema::Object(RUN)),
    // A field of ours.
    Optional("roles", Schema::List(&ROLE)),
    Optional("framework", Schema::Choice(&Framework::NAMES)),
    Optional("priority", Schema::Priority),
    Optional("queuePriority", Schema::Priority),
    Optional("array", Schema::Object(ARRAY)),
    Optional("results", Schema::Object(RESULTS)),
    Optional("checkpoint", Schema::Object(CHECKPOINT)),
]);

const RESULTS: &[SchemaField] =
    &[Optional("paths", Schema::List(&Schema::Text(1))), Optional("keepSeconds", Schema::Integer(1))];

const CHECKPOINT: &[SchemaField] = &[
    Required("path", Schema::Text(1)),
    Optional("intervalSeconds", Schema::Integer(1)),
    Optional("marker", Schema::Text(1)),
];

const ARRAY: &[SchemaField] = &[
    Optional("indexes", Schema::Text(1)),
    Optional("lines", Schema::List(&Schema::Text(0))),
    Optional("batch", Schema::Integer(1)),
    Optional("maxParallel", Schema::Integer(1)),
    Optional("backupTasks", Schema::Flag),
];

const RUN: &[SchemaField] = &[
    Required("cpus", Schema::Number(0.01)),
    Required("mem", Schema::Number(32.0)),
    Required("disk", Schema::Number(0.0)),
    Optional("gpus", Schema::Integer(0)),
    Optional("cmd", Schema::Text(1)),
    Optional("args", Schema::List(&Schema::Text(0))),
    Optional("user", Schema::Text(0)),
    Optional("env", Schema::Map(&Schema::EnvValue)),
    Optional("secrets", Schema::Map(&Schema::Object(&[Required("source", Schema::Text(1))]))),
    Optional("artifacts", Schema::List(&ARTIFACT)),
    Optional("docker", Schema::Object(DOCKER)),
    Optional("ucr", Schema::Object(UCR)),
    Optional("volumes", Schema::List(&VOLUME)),
    Optional("networks", Schema::List(&NETWORK)),
    Optional("placement", Schema::Object(&[Optional("constraints", Schema::List(&CONSTRAINT))])),
    Optional("maxLaunchDelay", Schema::Integer(1)),
    Optional("restart", Schema::Object(RESTART)),
    Optional(GRACE_PERIOD, Schema::Integer(0)),
    // Fields of ours.
    Optional("devices", Schema::Map(&Schema::Integer(1))),
    Optional("maxRunSeconds", Schema::Integer(1)),
    Optional("bestEffort", Schema::Flag),
    Optional("notice", Schema::Object(NOTICE)),
    Optional("initContainers", Schema::List(&CONTAINER)),
    Optional("sidecars", Schema::List(&CONTAINER)),
    Optional("files", Schema::List(&FILES)),
];

/// A role: its own fields, and those that override fields of `run`.
const ROLE: Schema = Schema::Object(&[
    Required("name", Schema::Pattern(&ROLE_NAME)),
    Optional("instances", Schema::Integer(1)),
    Optional("maxInstances", Schema::Integer(1)),
    Optional("growAfterSeconds", Schema::Integer(1)),
    Optional("completes", Schema::Flag),
    Optional("portDefinitions", Schema::List(&PORT)),
    Optional("healthChecks", Schema::List(&HEALTH_CHECK)),
    Optional("restart", Schema::Object(ROLE_RESTART)),
    Optional("cpus", Schema::Number(0.01)),
    Optional("mem", Schema::Number(32.0)),
    Optional("disk", Schema::Number(0.0)),
    Optional("gpus", Schema::Integer(0)),
    Optional("devices", Schema::Map(&Schema::Integer(1))),
    Optional("cmd", Schema::Text(1)),
    Optional("args", Schema::List(&Schema::Text(0))),
    Optional("user", Schema::Text(0)),
    Optional("env", Schema::Map(&Schema::EnvValue)),
    Optional("secrets", Schema::Map(&Schema::Object(&[Required("source", Schema::Text(1))]))),
    Optional("artifacts", Schema::List(&ARTIFACT)),
    Optional("docker", Schema::Object(DOCKER)),
    Optional("ucr", Schema::Object(UCR)),
    Optional("volumes", Schema::List(&VOLUME)),
    Optional("networks", Schema::List(&NETWORK)),
    Optional("placement", Schema::Object(&[Optional("constraints", Schema::List(&CONSTRAINT))])),
    Optional(GRACE_PERIOD, Schema::Integer(0)),
    Optional("notice", Schema::Object(NOTICE)),
    Optional("initContainers", Schema::List(&CONTAINER)),
    Optional("sidecars", Schema::List(&CONTAINER)),
    Optional("files", Schema::List(&FILES)),
]);

/// A volume. Its kinds are told apart when it is read.
const VOLUME: Schema = Schema::OpenObject(&[], &[]);

/// A container, which is read like those of a pod.
const CONTAINER: Schema = Schema::OpenObject(&[], &[]);

/// A health check, which is read like those of an app.
const HEALTH_CHECK: Schema = Schema::OpenObject(&[], &[]);

const TREE_ID: TextPattern =
    TextPattern { shown: "^[0-9a-f]{64}$", is_match: |text| text.parse::<TreeId>().is_ok() };

const FILES: Schema = Schema::Object(&[
    Optional("source", Schema::Text(0)),
    Optional("tree", Schema::Pattern(&TREE_ID)),
    Required("target", Schema::Text(1)),
    Optional("readOnly", Schema::Flag),
]);

const PORT: Schema = Schema::Object(&[
    Required("port", Schema::Port),
    Optional("protocol", Schema::Choice(&["tcp", "udp", "udp,tcp"])),
    Optional("name", Schema::Text(1)),
]);

const NOTICE: &[SchemaField] =
    &[Required("signal", Schema::Choice(&NoticeSignal::NAMES)), Optional("seconds", Schema::Integer(1))];

/// The field of `run` that `/v0` does not know.
pub(super) const GRACE_PERIOD: &str = "taskKillGracePeriodSeconds";

const ARTIFACT: Schema = Schema::Object(&[
    Required("uri", Schema::Text(1)),
    Optional("extract", Schema::Flag),
    Optional("executable", Schema::Flag),
    Optional("cache", Schema::Flag),
]);

const DOCKER: &[SchemaField] = &[
    Required("image", Schema::Text(1)),
    Optional("privileged", Schema::Flag),
    Optional("forcePullImage", Schema::Flag),
    Optional(
        "parameters",
        Schema::List(&Schema::Object(&[
            Required("key", Schema::Text(1)),
            Required("value", Schema::Text(0)),
        ])),
    ),
];

const UCR: &[SchemaField] = &[
    Required(
        "image",
        Schema::Object(&[
            Required("id", Schema::Text(1)),
            Optional("kind", Schema::Choice(&["docker", "appc"])),
            Optional("forcePull", Schema::Flag),
        ]),
    ),
    Optional("privileged", Schema::Flag),
];

const NETWORK: Schema = Schema::Object(&[
    Required("mode", Schema::Choice(&["host", "container", "container/bridge"])),
    Optional("name", Schema::Text(0)),
    Optional("labels", Schema::Map(&Schema::Text(0))),
]);

const CONSTRAINT: Schema = Schema::Object(&[
    Required("attribute", Schema::Text(1)),
    Required("operator", Schema::Choice(&["IS", "EQ", "LIKE", "UNLIKE"])),
    Optional("value", Schema::Text(0)),
]);

const RESTART: &[SchemaField] = &[
    Required("policy", Schema::Choice(&["NEVER", "ON_FAILURE"])),
    Optional("activeDeadlineSeconds", Schema::Integer(0)),
    // Fields of ours.
    Optional("attempts", Schema::Integer(0)),
    Optional("scope", Schema::Choice(&["JOB", "INSTANCE"])),
    Optional("stopAfterSeconds", Schema::Integer(0)),
    Optional("requeueExitCode", Schema::Integer(1)),
    Optional("requeueInterrupted", Schema::Flag),
];

const ROLE_RESTART: &[SchemaField] = &[
    Required("policy", Schema::Choice(&["NEVER", "ON_FAILURE"])),
    Optional("attempts", Schema::Integer(0)),
    Optional("scope", Schema::Choice(&["JOB", "INSTANCE"])),
];

/// Returns the violations of a document, in its order.
pub(super) fn violations(schema: &Schema, document: &Value) -> Vec<Violation> {
    let mut found = Vec::new();
    check(schema, document, "", &mut found);
    found.truncate(ERRORS_MAX);
    found
}

/// Returns the fields of a document that are not known. In a valid one these are ignored.
pub(super) fn unknown(schema: &Schema, document: &Value) -> Vec<Violation> {
    let mut found = Vec::new();
    find_unknown(schema, document, "", &mut found);
    found.truncate(IGNORED_MAX);
    found
}

fn find_unknown(schema: &Schema, value: &Value, path: &str, found: &mut Vec<Violation>) {
    if found.len() >= IGNORED_MAX {
        return;
    }
    match (schema, value) {
        (Schema::List(item), Value::Array(items)) => {
            for (n, value) in items.iter().enumerate() {
                find_unknown(item, value, &format!("{path}/{n}"), found);
            }
        }
        (Schema::Object(known), Value::Object(fields)) => {
            add_unknown(known, &[], fields, path, found);
            for field in known.iter() {
                let (Required(name, schema) | Optional(name, schema)) = field;
                if let Some(value) = fields.get(*name) {
                    find_unknown(schema, value, &format!("{path}/{name}"), found);
                }
            }
        }
        (Schema::OpenObject(known, others), Value::Object(fields)) if !known.is_empty() => {
            add_unknown(known, others, fields, path, found);
        }
        _ => {}
    }
}

/// Adds the fields of the object at `path` that are neither `known` nor one of `others`.
fn add_unknown(
    known: &[SchemaField],
    others: &[&str],
    fields: &Map<String, Value>,
    path: &str,
    found: &mut Vec<Violation>,
) {
    let names: Vec<&'static str> = known.iter().map(SchemaField::name).collect();
    let is_known = |name: &str| names.contains(&name) || others.contains(&name);
    for name in fields.keys().filter(|name| !is_known(name)).take(IGNORED_MAX) {
        let name: String = name.chars().take(IGNORED_CHARS_MAX).collect();
        let place = place_of(&name);
        found.push(Violation::unknown_field(
            format!("{path}/{name}"),
            &name,
            "a job",
            &names,
            place.as_deref(),
        ));
    }
}

/// Returns the violation for fields that an object must not have.
pub(super) fn additional(path: &str, names: &[&str]) -> Violation {
    let quoted: Vec<String> = names.iter().map(|name| format!("'{name}'")).collect();
    let list = match quoted.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => quoted.concat(),
    };
    Violation::new(path, format!("Additional properties are not allowed, but found properties {list}."))
}

fn check(schema: &Schema, value: &Value, path: &str, found: &mut Vec<Violation>) {
    if found.len() >= ERRORS_MAX {
        return;
    }
    match (schema, value) {
        // The texts of the other kinds cannot contain it.
        (Schema::Text(_) | Schema::EnvValue | Schema::OpenObject([], _), _) if contains_nul(value) => {
            found.push(Violation::new(path, NUL_MESSAGE));
        }
        (Schema::Text(min), Value::String(text)) if text.chars().count() < *min => {
            found.push(Violation::new(path, format!("'{text}' does not match minimum length of {min}.")));
        }
        (Schema::Pattern(pattern), Value::String(text)) if !(pattern.is_match)(text) => {
            let message = format!("'{text}' does not match pattern '{}'.", pattern.shown);
            found.push(Violation::new(path, message));
        }
        (Schema::Choice(choices), Value::String(text)) if !choices.contains(&text.as_str()) => {
            found.push(Violation::new(path, "Instance is invalid enum value."));
        }
        (Schema::Integer(min), Value::Number(number)) if number.is_i64() || number.is_u64() => {
            bounds(number, f64::from(*min), f64::from(u32::MAX), path, found);
        }
        (Schema::Port, Value::Number(number)) if number.is_i64() || number.is_u64() => {
            bounds(number, 0.0, f64::from(u16::MAX), path, found);
        }
        (Schema::Priority, Value::Number(number)) if number.is_i64() || number.is_u64() => {
            let max = f64::from(crate::limits::PRIORITY_MAX);
            bounds(number, -max, max, path, found);
        }
        (Schema::Number(min), Value::Number(number)) => bounds(number, *min, f64::MAX, path, found),
        (Schema::List(item), Value::Array(items)) => {
            for (n, value) in items.iter().enumerate() {
                check(item, value, &format!("{path}/{n}"), found);
            }
        }
        (Schema::Map(item), Value::Object(fields)) => {
            for (name, value) in fields {
                let path = format!("{path}/{name}");
                if let Some(message) = name_error(item, name) {
                    found.push(Violation::new(&*path, message));
                }
                check(item, value, &path, found);
            }
        }
        (Schema::Object(known), Value::Object(fields)) => {
            let is_known = |name: &str| known.iter().any(|field| field.name() == name);
            let unknown: Vec<&str> =
                fields.keys().map(String::as_str).filter(|name| !is_known(name)).take(ERRORS_MAX).collect();
            if !unknown.is_empty() {
                found.push(additional(path, &unknown));
            }
            check_fields(known, fields, path, found);
        }
        (Schema::OpenObject(known, _), Value::Object(fields)) => check_fields(known, fields, path, found),
        (Schema::EnvValue, Value::String(_)) => {}
        (Schema::EnvValue, Value::Object(fields)) if fields.get("secret").is_some_and(Value::is_string) => {}
        (Schema::EnvValue, _) => {
            found.push(Violation::new(path, "Instance does not match any schema."));
        }
        (Schema::Text(_) | Schema::Pattern(_) | Schema::Choice(_), Value::String(_))
        | (Schema::Flag, Value::Bool(_)) => {}
        _ => {
            let (expected, actual) = (type_of_schema(schema), type_of_value(value));
            found.push(Violation::new(path, format!("Wrong type. Expected {expected}, was {actual}.")));
        }
    }
}

/// Returns why the entries of a map must not have this name.
fn name_error(item: &Schema, name: &str) -> Option<&'static str> {
    match item {
        _ if has_nul(name) => Some(NUL_MESSAGE),
        Schema::EnvValue if name.is_empty() => Some("must not be empty"),
        Schema::EnvValue if name.contains('=') => Some(VARIABLE_MESSAGE),
        _ => None,
    }
}

/// Whether a text in the value contains the character NUL. The JSON parser has bounded the depth.
fn contains_nul(value: &Value) -> bool {
    match value {
        Value::String(text) => has_nul(text),
        Value::Array(items) => items.iter().any(contains_nul),
        Value::Object(fields) => fields.values().any(contains_nul),
        _ => false,
    }
}

fn check_fields(known: &[SchemaField], fields: &Map<String, Value>, path: &str, found: &mut Vec<Violation>) {
    for field in known {
        match (fields.get(field.name()), field) {
            (Some(value), Required(name, schema) | Optional(name, schema)) => {
                check(schema, value, &format!("{path}/{name}"), found);
            }
            (None, Required(name, _)) => {
                found.push(Violation::new(path, format!("Property {name} missing.")));
            }
            (None, Optional(..)) => {}
        }
    }
}

fn bounds(number: &serde_json::Number, min: f64, max: f64, path: &str, found: &mut Vec<Violation>) {
    let value = number.as_f64().unwrap_or(f64::MAX);
    if value < min {
        let message = format!("{number} is smaller than required minimum value of {min}.");
        found.push(Violation::new(path, message));
    } else if value > max {
        let message = format!("{number} is greater than required maximum value of {max}.");
        found.push(Violation::new(path, message));
    }
}

pub(super) fn type_of_schema(schema: &Schema) -> &'static str {
    match schema {
        Schema::Text(_) | Schema::Pattern(_) | Schema::Choice(_) | Schema::EnvValue => "string",
        Schema::Integer(_) | Schema::Priority | Schema::Port => "integer",
        Schema::Number(_) => "number",
        Schema::Flag => "boolean",
        Schema::List(_) => "array",
        Schema::Map(_) | Schema::Object(_) | Schema::OpenObject(..) => "object",
    }
}

fn type_of_value(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}
