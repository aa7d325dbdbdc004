//! The schemas of the objects in requests and responses, which operations refer to by their names.

mod changes;
mod schemas;

use serde_json::{Map, Value, json};
use spec::field;

/// Returns a reference to a schema; `Name[]` is a list, and `Time` stands for a time.
pub(crate) fn schema_named(name: &str) -> Value {
    match name.strip_suffix("[]") {
        Some(name) => json!({"type": "array", "items": schema_named(name)}),
        None if name == "Time" => json!({"type": "string", "format": "date-time"}),
        None => field::reference(name),
    }
}

/// Returns all schemas by their names.
pub(crate) fn schemas() -> Map<String, Value> {
    let mut schemas = schemas::all();
    changes::add_to(&mut schemas);
    schemas
}
