//! The page about the REST API, from its OpenAPI document. `cli/site/src/api.js` finds the operations by their headings.

use std::fmt::Write as _;

use serde_json::Value;

use super::cell;

/// Returns the page.
pub fn page(description: &Value) -> String {
    let mut page = format!(
        "# REST API\n\n{}\n\nThe same for programs, in the format of OpenAPI: `GET /v2/openapi.json`. Where masters show \
         this page, at `/docs/api`, it has a form for each request.\n\n",
        text(&description["info"]["description"])
    );
    for tag in list(&description["tags"]) {
        let _ = write!(page, "## {}\n\n{}\n\n", text(&tag["name"]), text(&tag["description"]));
        for (path, operations) in description["paths"].as_object().into_iter().flatten() {
            for (method, operation) in operations.as_object().into_iter().flatten() {
                if list(&operation["tags"]).any(|name| *name == tag["name"]) {
                    add_operation(&mut page, &format!("{} {path}", method.to_uppercase()), operation);
                }
            }
        }
    }
    page.push_str("## Objects\n\n");
    for (name, schema) in description["components"]["schemas"].as_object().into_iter().flatten() {
        add_object(&mut page, name, schema);
    }
    page
}

fn add_operation(page: &mut String, name: &str, operation: &Value) {
    let _ = write!(page, "### {name}\n\n{}\n\n", text(&operation["summary"]));
    let parameters: String = list(&operation["parameters"])
        .map(|parameter| {
            let kind = type_of(&parameter["schema"]);
            format!(
                "| `{}` | {kind} | {} |\n",
                text(&parameter["name"]),
                cell(text(&parameter["description"]))
            )
        })
        .collect();
    if !parameters.is_empty() {
        let _ = write!(page, "| parameter | type | meaning |\n|---|---|---|\n{parameters}\n");
    }
    let content = &operation["requestBody"]["content"]["application/json"]["schema"];
    if content.is_object() {
        let _ = write!(page, "Body: {}. ", type_of(content));
    }
    let responses = operation["responses"].as_object().into_iter().flatten();
    for (status, response) in responses.filter(|(status, _)| *status != "default") {
        let content = response["content"].as_object().into_iter().flatten().next();
        let content = match content {
            Some((kind, content)) if kind == "application/json" => {
                format!(" with {}", type_of(&content["schema"]))
            }
            Some((kind, _)) => format!(" with `{kind}`"),
            None => String::new(),
        };
        let _ = write!(page, "Answer: {status}{content}.\n\n");
    }
}

/// Adds the fields of an object. Those of documents have a page of their own.
fn add_object(page: &mut String, name: &str, schema: &Value) {
    let is_document = matches!(name, "App" | "Job" | "Schedule");
    let _ = write!(page, "### {name}\n\n");
    if is_document {
        let _ = write!(page, "See [the fields of documents](fields.md).\n\n");
        return;
    }
    if let Some(description) = schema["description"].as_str() {
        let _ = write!(page, "{description}\n\n");
    }
    // Their descriptions say how they follow from the whole objects.
    if name.contains("Update") {
        return;
    }
    if let Some(base) = schema["allOf"].get(0) {
        let _ = write!(page, "All fields of {}, and these:\n\n", type_of(base));
    }
    let rows = super::fields::rows(schema, "").concat();
    if !rows.is_empty() {
        let _ = write!(page, "| field | type | default | meaning |\n|---|---|---|---|\n{rows}\n");
    }
}

/// Describes the type of a value.
pub fn type_of(schema: &Value) -> String {
    if let Some(name) = schema["$ref"].as_str().and_then(|reference| reference.rsplit('/').next()) {
        let page = if matches!(name, "App" | "Job" | "Schedule") { "fields.md" } else { "" };
        return format!("[{name}]({page}#{})", name.to_lowercase());
    }
    if let Some(texts) = schema["enum"].as_array() {
        return texts.iter().map(|text| format!("`{}`", self::text(text))).collect::<Vec<_>>().join(", ");
    }
    if let Some(forms) = schema["anyOf"].as_array() {
        return forms.iter().map(type_of).collect::<Vec<_>>().join(" or ");
    }
    match &schema["type"] {
        Value::Null => "any".to_owned(),
        Value::Array(types) => types.iter().map(text).collect::<Vec<_>>().join(" or "),
        Value::String(name) if name == "array" => format!("list of {}", type_of(&schema["items"])),
        one => text(one).to_owned(),
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
