//! Tests that `docs/apps.md` names the defaults that apps get.

use gantry_spec::app::create;
use gantry_spec::features::Features;
use serde_json::{Value, json};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/apps.md");

#[test]
fn the_defaults_in_the_documentation_are_right() {
    let document = json!({"id": "/a", "container": {"docker": {"image": "x"}}, "healthChecks": [{}]});
    let app = serde_json::to_value(create(&document, &Features::default()).unwrap()).unwrap();
    let (mut section, mut compared) = (&app, 0);
    for line in std::fs::read_to_string(PAGE).unwrap().lines() {
        let cells: Vec<&str> = line.split(" | ").map(|cell| cell.trim_matches(['|', ' '])).collect();
        let [field, default, _, ..] = cells[..] else { continue };
        if field.starts_with("field") {
            section = if field.contains("healthChecks") { &app["healthChecks"][0] } else { &app };
        }
        let code = |cell: &str| Some(cell.strip_prefix('`')?.strip_suffix('`')?.to_owned());
        let (Some(field), Some(default)) = (code(field), code(default)) else { continue };
        let default: Value = serde_json::from_str(&default).unwrap_or_else(|error| panic!("{line}: {error}"));
        let found = section.pointer(&format!("/{}", field.replace('.', "/")));
        // Empty lists and maps are not shown.
        let is_empty = default == json!([]) || default == json!({});
        assert!(found == Some(&default) || is_empty && found.is_none(), "{line}: it is {found:?}");
        compared += 1;
    }
    assert!(compared > 25, "only {compared} defaults were found");
}
