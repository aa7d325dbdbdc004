//! Descriptions of the fields of JSON documents, and the JSON Schema that is made from them. `GET /v2/openapi.json` and
//! `docs/fields.md` show them.

use serde_json::{Value, json};

use FieldKind::*;

/// A field: its path, what it holds, and its meaning. The path has the names of the objects around the field, with dots
/// between them; `[]` stands for the elements of a list, and `*` for any name: `healthChecks[].path`, `labels.*`.
#[derive(Clone, Copy, Debug)]
pub struct Field(pub &'static str, pub FieldKind, pub &'static str);

/// What a field holds.
#[derive(Clone, Copy, Debug)]
pub enum FieldKind {
    /// Any text.
    Text,
    /// A time in ISO 8601.
    Time,
    /// A whole number.
    Integer,
    /// A number.
    Number,
    /// `true` or `false`.
    Flag,
    /// One of these texts.
    Choice(&'static [&'static str]),
    /// An object, whose fields have paths of their own.
    Object,
    /// A value of one of these types of JSON.
    AnyOf(&'static [&'static str]),
    /// What the schema of this name describes.
    Schema(&'static str),
}

impl FieldKind {
    /// Returns the JSON Schema of a value of this kind.
    fn schema(self) -> Value {
        match self {
            Text => json!({"type": "string"}),
            Time => json!({"type": "string", "format": "date-time"}),
            Integer => json!({"type": "integer"}),
            Number => json!({"type": "number"}),
            Flag => json!({"type": "boolean"}),
            Choice(texts) => json!({"type": "string", "enum": texts}),
            Object => json!({"type": "object"}),
            AnyOf(types) => json!({"type": types}),
            Schema(name) => reference(name),
        }
    }
}

/// Returns where a document has a field of this name: its path, without the `[]` of a list. Of several it is the one in the
/// fewest objects. `None` if there is no such field, or no single one.
pub(crate) fn place_of<'p>(name: &str, paths: impl Iterator<Item = &'p str>) -> Option<&'p str> {
    let is_named = |path: &&str| path.rsplit('.').next().is_some_and(|last| last.eq_ignore_ascii_case(name));
    let paths = paths.filter(|path| !path.contains('*')).map(|path| path.trim_end_matches("[]"));
    let places: Vec<&str> = paths.filter(is_named).collect();
    let depth = |path: &str| path.matches('.').count();
    let least = places.iter().map(|path| depth(path)).min()?;
    let mut nearest = places.into_iter().filter(|path| depth(path) == least);
    nearest.next().filter(|_| nearest.next().is_none())
}

/// Returns a schema that refers to that of this name in the OpenAPI document.
pub fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// Returns the JSON Schema of an object with these fields.
pub fn json_schema(fields: &[Field]) -> Value {
    let mut schema = json!({"type": "object"});
    for Field(path, kind, meaning) in fields {
        if !meaning.is_empty() {
            schema_at(&mut schema, path.trim_end_matches("[]"))["description"] = (*meaning).into();
        }
        let place = schema_at(&mut schema, path);
        for (keyword, value) in kind.schema().as_object().into_iter().flatten() {
            place[keyword] = value.clone();
        }
    }
    schema
}

/// Returns the part of a schema that describes the field at `path`. Missing parts on the way are added.
pub(crate) fn schema_at<'s>(schema: &'s mut Value, path: &str) -> &'s mut Value {
    let mut place = schema;
    for step in path.split('.') {
        add_type(place, "object");
        place = match step.trim_end_matches("[]") {
            "*" => &mut place["additionalProperties"],
            name => &mut place["properties"][name],
        };
        for _ in 0..step.matches("[]").count() {
            add_type(place, "array");
            place = &mut place["items"];
        }
    }
    place
}

fn add_type(schema: &mut Value, name: &str) {
    if schema.get("type").is_none() {
        schema["type"] = name.into();
    }
}

/// Adds defaults to a schema: the values in `shown` that `given`, the document from which it was made, does not name. Of a
/// list only the first element counts, and only if it was given.
pub fn add_defaults(schema: &mut Value, given: Option<&Value>, shown: &Value) {
    match shown {
        Value::Null => {}
        Value::Object(fields) => {
            for (name, value) in fields {
                let given = given.and_then(|given| given.get(name));
                if let Some(field) = schema.get_mut("properties").and_then(|fields| fields.get_mut(name)) {
                    add_defaults(field, given, value);
                }
            }
        }
        Value::Array(items) => {
            if let (Some(given), Some(shown)) = (given.and_then(|given| given.get(0)), items.first())
                && let Some(element) = schema.get_mut("items")
            {
                add_defaults(element, Some(given), shown);
            }
        }
        value if given.is_none() && schema.get("default").is_none() => schema["default"] = value.clone(),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_values_that_the_document_does_not_name() {
        let fields = [
            Field("id", Text, ""),
            Field("cpus", Number, ""),
            Field("checks[].path", Text, ""),
            Field("checks[].port", Integer, ""),
            Field("ports[].port", Integer, ""),
        ];
        let mut schema = json_schema(&fields);
        let given = json!({"id": "a", "checks": [{"path": "/"}]});
        let shown =
            json!({"id": "a", "cpus": 1, "checks": [{"path": "/", "port": 0}], "ports": [{"port": 0}]});
        add_defaults(&mut schema, Some(&given), &shown);
        let default = |schema: &mut Value, path| schema_at(schema, path).get("default").cloned();
        assert_eq!(default(&mut schema, "cpus"), Some(json!(1)));
        assert_eq!(default(&mut schema, "checks[].port"), Some(json!(0)));
        for path in ["id", "checks[].path", "ports[].port"] {
            assert_eq!(default(&mut schema, path), None, "{path}");
        }
    }

    #[test]
    fn paths_become_nested_schemas() {
        let fields = [
            Field("id", Text, "The id."),
            Field("checks[].path", Text, ""),
            Field("rules[][]", Text, "Rules."),
            Field("labels.*", Text, ""),
            Field("limit", AnyOf(&["object", "string"]), ""),
            Field("limit.seconds", Integer, ""),
            Field("app", Schema("App"), ""),
        ];
        let text = json!({"type": "string"});
        let expected = json!({
            "type": "object",
            "properties": {
                "id": {"description": "The id.", "type": "string"},
                "checks": {"type": "array", "items": {"type": "object", "properties": {"path": text}}},
                "rules": {"description": "Rules.", "type": "array", "items": {"type": "array", "items": text}},
                "labels": {"type": "object", "additionalProperties": text},
                "limit": {"type": ["object", "string"], "properties": {"seconds": {"type": "integer"}}},
                "app": {"$ref": "#/components/schemas/App"},
            },
        });
        assert_eq!(json_schema(&fields), expected);
    }
}
