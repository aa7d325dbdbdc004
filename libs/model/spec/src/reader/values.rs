//! Converts a parsed definition to JSON. The schemas of apps, pods and jobs say which type each scalar has. A value that does not fit
//! its field stays as it is, for the masters to reject.

use std::sync::LazyLock;

use serde_json::{Map, Value, json};

use super::SourceError;
use super::tree::{Scalar, SourceEntry, SourceNode, SourceValue};
use crate::primitives::units::{parse_cpus, parse_flag, parse_mebibytes, parse_number, parse_seconds};
use crate::validation::field::schema_at;
use crate::validation::violation::shortened;
use crate::{app, job};

/// Fields that hold a size.
const SIZES: [&str; 5] = ["mem", "disk", "size", "maxSize", "shmSize"];

/// The fields of apps and groups, none of which has two types.
static APP: LazyLock<Value> = LazyLock::new(|| {
    let mut schema = app::fields::json_schema();
    let mappings = schema_at(&mut schema, "container.portMappings").clone();
    *schema_at(&mut schema, "container.docker.portMappings") = mappings;
    *schema_at(&mut schema, "enforceRole") = json!({"type": "boolean"});
    *schema_at(&mut schema, "scaleBy") = json!({"type": "number"});
    schema
});
static POD: LazyLock<Value> = LazyLock::new(|| {
    let mut schema = app::pod::json_schema();
    for list in ["initContainers", "sidecars"] {
        schema["properties"][list] = schema["properties"]["containers"].clone();
    }
    schema
});
static JOB: LazyLock<Value> = LazyLock::new(|| {
    let mut schema = job::fields::json_schema();
    for path in ["run.volumes", "roles[].volumes"] {
        *schema_at(&mut schema, path) = APP["properties"]["container"]["properties"]["volumes"].clone();
    }
    for path in ["run.sidecars", "run.initContainers", "roles[].sidecars", "roles[].initContainers"] {
        *schema_at(&mut schema, path) = POD["properties"]["containers"].clone();
    }
    for path in ["run.env.*.secret", "roles[].env.*.secret"] {
        *schema_at(&mut schema, path) = STRING.clone();
    }
    schema
});
static STRING: LazyLock<Value> = LazyLock::new(|| json!({"type": "string"}));

/// Returns the JSON of an app, a pod, a group, a job, or a list of them. Their keys that begin with `x-` are left out: as in Compose
/// files, these hold anchors.
pub fn to_json(node: &SourceNode) -> Result<Value, SourceError> {
    if let SourceValue::List(definitions) = node.value() {
        return definitions.iter().map(to_json).collect();
    }
    let has = |key: &str| node.get(key).is_some();
    let is_pod = has("containers") && !["cmd", "args", "container"].into_iter().any(has);
    let schema: &Value = if has("run") {
        &JOB
    } else if is_pod {
        &POD
    } else {
        &APP
    };
    let SourceValue::Map(entries) = node.value() else {
        return convert(node, &Value::Null, FieldPlace::default());
    };
    let mut fields = Map::new();
    for SourceEntry { key, node, .. } in entries.iter().filter(|entry| !entry.key.starts_with("x-")) {
        let value = match key.as_str() {
            "apps" | "groups" => to_json(node)?,
            _ => convert(node, &schema["properties"][key], FieldPlace { parent: "", key })?,
        };
        fields.insert(key.clone(), value);
    }
    Ok(Value::Object(fields))
}

/// The key of a value, and that of the map around it. Together they decide its unit.
#[derive(Clone, Copy, Default)]
struct FieldPlace<'k> {
    parent: &'k str,
    key: &'k str,
}

/// `schema` is null for an unknown field.
fn convert(node: &SourceNode, schema: &Value, place: FieldPlace<'_>) -> Result<Value, SourceError> {
    match node.value() {
        _ if node.is_null() => Ok(Value::Null),
        SourceValue::Scalar(scalar) => {
            convert_scalar(scalar, schema, place).map_err(|message| SourceError::new(node.line, message))
        }
        SourceValue::List(elements) => {
            elements.iter().map(|node| convert(node, &schema["items"], place)).collect()
        }
        SourceValue::Map(entries) => {
            let mut fields = Map::new();
            for SourceEntry { key, node, .. } in entries {
                let schema: &Value = match schema["properties"].get(key) {
                    Some(schema) => schema,
                    // Options of volumes are strings for Docker's plugins, and may be anything for other providers.
                    None if key.starts_with("dvdi/") => &STRING,
                    None => &schema["additionalProperties"],
                };
                fields.insert(key.clone(), convert(node, schema, FieldPlace { parent: place.key, key })?);
            }
            Ok(Value::Object(fields))
        }
    }
}

fn convert_scalar(scalar: &Scalar, schema: &Value, place: FieldPlace<'_>) -> Result<Value, String> {
    let types = &schema["type"];
    let takes =
        |name: &str| types == name || types.as_array().is_some_and(|all| all.iter().any(|one| one == name));
    let text = match scalar {
        Scalar::Literal(value) if takes("integer") => {
            return Ok(value.as_f64().filter(|_| value.is_f64()).map_or_else(|| value.clone(), number));
        }
        Scalar::Literal(value) => return Ok(value.clone()),
        Scalar::Plain(text) if types.is_null() => return Ok(guess(text)),
        Scalar::Plain(text) | Scalar::Quoted(text) => text.as_str(),
    };
    let FieldPlace { parent, key } = place;
    let value = if takes("boolean") {
        parse_flag(text).map(Value::from)
    } else if !takes("number") && !takes("integer") {
        None
    } else if parent == "devices" || parse_number(text).is_some() {
        parse_number(text).map(number)
    } else if SIZES.contains(&key) && text != "unlimited" {
        let (unit, mebibytes) = if parent == "external" { ("GiB", 1024.0) } else { ("MiB", 1.0) };
        let size = parse_mebibytes(text).map(|size| size / mebibytes);
        let size = size.filter(|size| takes("number") || size.fract() == 0.0).ok_or_else(|| {
            let text = shortened(text);
            format!("\"{key}\" is `{text}`: write a whole number of {unit}, or a size with a unit such as 2G")
        })?;
        Some(number(size))
    } else if key.ends_with("Seconds") || matches!(key, "seconds" | "backoff" | "maxLaunchDelay") {
        parse_seconds(text).map(number)
    } else {
        parse_cpus(text).filter(|_| key == "cpus").map(number)
    };
    Ok(value.unwrap_or_else(|| text.into()))
}

/// Writes a whole number without a fraction, since jobs take no `3.0` for a count.
fn number(value: f64) -> Value {
    if value.fract() == 0.0 && value.abs() < 9e15 { (value as i64).into() } else { value.into() }
}

/// Types a plain scalar of an unknown field. It is a number or a boolean only if JSON would write it the same way.
fn guess(text: &str) -> Value {
    let value = text.parse::<Value>().ok().filter(|value| value.is_number() || value.is_boolean());
    value
        .filter(|value| serde_json::to_string(value).is_ok_and(|json| json == text))
        .unwrap_or_else(|| text.into())
}
