//! The schemas of requests and responses, derived from their types. A test compares them with the responses of a master.

mod changes;

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value};

pub(crate) use changes::*;

/// Returns a generator that collects the schemas of the types that it is asked for.
pub(crate) fn generator() -> SchemaGenerator {
    let mut settings =
        SchemaSettings::draft2020_12().for_serialize().with_transform(RecursiveTransform(tidy));
    settings.definitions_path = "/components/schemas".into();
    settings.into_generator()
}

/// Returns the collected schemas, and those that follow from them, by name.
pub(crate) fn schemas(mut generator: SchemaGenerator) -> Map<String, Value> {
    let mut schemas = generator.take_definitions(true);
    changes::add_to(&mut schemas);
    schemas.sort_keys();
    schemas
}

/// Takes out of a derived schema what says more about Rust than about the API.
fn tidy(schema: &mut Schema) {
    if let Some(Value::String(description)) = schema.get_mut("description") {
        *description = description.replace('\n', " ");
    }
    // OpenAPI does not know formats such as `uint`.
    if schema.get("format").is_some_and(|format| format != "date-time") {
        schema.remove("format");
    }
    // `None` is written as `null` only in a field that is always there, or that says so.
    let required = schema.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
    let fields = schema.get_mut("properties").and_then(Value::as_object_mut);
    for (name, field) in fields.into_iter().flatten() {
        let Some(field) = field.as_object_mut() else { continue };
        if field.shift_remove("nullable").is_none() && !required.iter().any(|other| other == name) {
            forbid_null(field);
        }
    }
}

fn forbid_null(field: &mut Map<String, Value>) {
    if let Some(Value::Array(types)) = field.get("type")
        && let [only, null] = &types[..]
        && null == "null"
    {
        field.insert("type".to_owned(), only.clone());
    }
    if let Some(Value::Array(forms)) = field.get("anyOf")
        && let [Value::Object(only), null] = &forms[..]
        && null["type"] == "null"
    {
        *field = only.clone().into_iter().chain(field.clone()).filter(|(key, _)| key != "anyOf").collect();
    }
}
