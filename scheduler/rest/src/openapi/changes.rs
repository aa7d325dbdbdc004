//! The schemas of requests that change a part of an object, derived from the schema of the whole.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};
use spec::validation::field::reference;

/// Declares types by which routes refer to the schemas of [`add_to`].
macro_rules! stand_ins {
    ($($type:ident = $name:literal),* $(,)?) => {$(
        pub(crate) enum $type {}

        impl JsonSchema for $type {
            fn schema_name() -> Cow<'static, str> {
                $name.into()
            }

            /// `add_to` replaces it.
            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                Schema::default()
            }
        }
    )*};
}

stand_ins! {
    AppPatch = "AppUpdate",
    NamedAppPatch = "NamedAppUpdate",
    AppPatches = "AppUpdates",
    AppOrGroup = "AppOrGroup",
    AnyDefinition = "Definition",
    PolicyPatch = "PolicyUpdate",
    PodDocument = "Pod",
    OpenApiDocument = "OpenApi",
}

/// Adds them to the other schemas.
pub(super) fn add_to(schemas: &mut Map<String, Value>) {
    let mut update = schemas["App"].clone();
    schemas["App"]["properties"]["pod"] = json!({"type": "object", "description": "Extension: the containers and volumes, if this is a `Pod`."});
    make_optional(&mut update);
    update["properties"]["id"]["description"] = "Ignored if the address has the id.".into();
    update["required"] = json!([]);
    // What an update leaves out keeps its value. Objects inside it are replaced, so their defaults do apply.
    for field in fields_of(&mut update).filter_map(Value::as_object_mut) {
        field.shift_remove("default");
    }
    update["description"] =
        "Any fields of an `App`. A field that is left out or `null` keeps its value, or gets its default \
                             if the app is new or `partialUpdate` is `false`."
            .into();

    let mut policy = schemas["Policy"].clone();
    for field in fields_of(&mut policy) {
        let mut forms = vec![field.clone(), json!({"type": "null"})];
        if field["type"] == "array" {
            forms.push(json!({"type": "object", "properties": {"add": field}, "required": ["add"]}));
        }
        *field = json!({"anyOf": forms});
    }
    policy["description"] =
        "Any fields of a `Policy`. `null` removes one, and `{\"add\": [...]}` extends a list.".into();

    let mut amounts = schemas["PartialAmounts"].clone();
    make_optional(&mut amounts);
    fields_of(&mut schemas["QuotaUpdate"]).for_each(|part| *part = amounts.clone());
    schemas["QuotaUpdate"]["required"] = json!([]);

    let mut app_or_group = schemas["GroupDocument"].clone();
    app_or_group["allOf"] = json!([reference("App")]);
    app_or_group["description"] = "An app, or a group.".into();

    let one = reference("NamedAppUpdate");
    let added = json!({
        "AppUpdate": update,
        "Pod": spec::app::pod::json_schema(),
        "NamedAppUpdate": {
            "description": "An `AppUpdate` with an `id`.",
            "allOf": [reference("AppUpdate"), {"required": ["id"], "properties": {"id": {"type": "string"}}}],
        },
        "AppUpdates": {"description": "A `NamedAppUpdate`, or a list of them.", "anyOf": [one, {"type": "array", "items": one}]},
        "Definition": {"description": "An `AppOrGroup` or a `Job`.", "anyOf": [reference("AppOrGroup"), reference("Job")]},
        "PolicyUpdate": policy,
        "AppOrGroup": app_or_group,
        "OpenApi": {"description": "This document.", "type": "object"},
    });
    schemas.extend(added.as_object().cloned().unwrap_or_default());
}

fn fields_of(schema: &mut Value) -> impl Iterator<Item = &mut Value> {
    schema
        .get_mut("properties")
        .and_then(Value::as_object_mut)
        .into_iter()
        .flat_map(|fields| fields.values_mut())
}

/// Lets each field be null, which the parser of apps takes for an absent field.
fn make_optional(schema: &mut Value) {
    for field in fields_of(schema) {
        make_optional(field);
        let mut types = field["type"].as_array().cloned().unwrap_or_else(|| vec![field["type"].clone()]);
        types.push("null".into());
        field["type"] = types.into();
        if let Some(choices) = field.get_mut("enum").and_then(Value::as_array_mut) {
            choices.push(Value::Null);
        }
    }
    if let Some(items) = schema.get_mut("items") {
        make_optional(items);
    }
}
