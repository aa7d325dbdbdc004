//! The page about the fields of apps, pods and jobs, from their schemas.

use std::fmt::Write as _;

use serde_json::Value;

use super::api::type_of;
use super::cell;

/// Returns the page.
pub fn page(description: &Value) -> String {
    let schemas = &description["components"]["schemas"];
    let mut page = "# Fields of apps, pods and jobs\n\nAll fields of the documents that `clusterctl deploy`, `clusterctl run` and \
                    the REST API take. [Apps](apps.md) explains the most important ones with examples, and \
                    [Compatibility](compatibility.md) says what Gantry does with each field of Marathon.\n\n\
                    `[]` stands for the elements of a list, and `*` for any name.\n\n"
        .to_owned();
    let pod = spec::app::pod::json_schema();
    for (title, schema) in [
        ("App", &schemas["App"]),
        ("Pod", &pod),
        ("Job", &schemas["Job"]),
        ("Schedule", &schemas["Schedule"]),
    ] {
        let rows: String = rows(schema, "").into_iter().collect();
        let _ =
            write!(page, "## {title}\n\n| field | type | default | meaning |\n|---|---|---|---|\n{rows}\n");
    }
    page
}

/// Returns a row of a table for each field of a schema.
pub fn rows(schema: &Value, path: &str) -> Vec<String> {
    if let Some(items) = schema.get("items") {
        return rows(items, &format!("{path}[]"));
    }
    let fields =
        schema["properties"].as_object().into_iter().flatten().map(|(name, field)| (name.as_str(), field));
    let fields = fields.chain(
        schema.get("additionalProperties").filter(|field| field.is_object()).map(|field| ("*", field)),
    );
    fields
        .flat_map(|(name, field)| {
            let path = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
            let default = field.get("default").map(|value| format!("`{value}`")).unwrap_or_default();
            let meaning = field["description"].as_str().unwrap_or_default();
            let row = format!("| `{path}` | {} | {default} | {} |\n", type_of(field), cell(meaning));
            // The elements of lists of objects have lines for their fields.
            let below = rows(field, &path);
            std::iter::once(row).chain(below).collect::<Vec<_>>()
        })
        .collect()
}
