//! What Gantry's `x-` keys have in common. Compose gives them no types, and ignores those that it does not know.

use serde_json::{Value, json};

use super::setting::Setting;
use crate::project::Project;

/// The keys that protect data, each with the maps in which it is read or rejected, and with where it belongs.
const PROTECTIVE: [(&str, &[&str], &str); 8] = [
    ("x-members", &["services"], "a service"),
    ("x-primary-check", &["services"], "a service"),
    ("x-schedule", &["services"], "a service"),
    ("x-mirror", &["", "services", "volumes"], "a service"),
    ("x-failover", &["", "services", "volumes"], "a service"),
    ("x-backup", &["services", "volumes", "mounts"], "an entry of the top-level `volumes`"),
    ("x-backup-dump", &["services"], "a service"),
    ("x-persistent", &["", "services", "mounts"], "a service or one of its mounts"),
];

/// The maps whose keys are the user's own names.
const NAMED_FREELY: [&str; 8] =
    ["annotations", "args", "depends_on", "driver_opts", "environment", "labels", "networks", "options"];

/// Gives the texts that variables leave behind the types that they have in a field of an app.
pub(super) fn typed(field: &str, value: Value) -> Value {
    let parsed = spec::reader::parse(&json!({field: value}).to_string(), ".json");
    parsed.and_then(|node| spec::reader::to_json(&node)).map_or(value, |mut app| app[field].take())
}

/// Whether a top-level key that resembles `meant` is there for its anchor: it holds keys for services, or a value that they use.
fn is_template(project: &Project, value: &Value, meant: &str) -> bool {
    const SETTINGS: [&str; 5] = ["cron", "everySeconds", "leaseSeconds", "maxAgeSeconds", "maxPauseMillis"];
    let is_setting = |key: &String| SETTINGS.contains(&key.as_str());
    let is_used = project.extensions.values().any(|keys| keys.get(meant) == Some(value));
    is_used || value.as_object().is_some_and(|keys| !keys.is_empty() && !keys.keys().any(is_setting))
}

/// Rejects keys that are probably meant to protect data, but are misspelt or in the wrong place.
pub(super) fn reject_near_misses(project: &Project, root: &Setting<'_>) {
    let letters = |key: &str| {
        key.to_ascii_lowercase().chars().filter(char::is_ascii_alphabetic).take(32).collect::<String>()
    };
    for (parents, key) in project.extension_keys() {
        let distances = PROTECTIVE
            .iter()
            .map(|row| (strsim::osa_distance(letters(key).trim_end_matches("ing"), &letters(row.0)), row));
        let Some((..=2, (meant, scopes, place))) = distances.min() else { continue };
        let setting = parents.iter().fold(root.clone(), |outer, key| outer.get(key)).get(key);
        let scope = match &parents[..] {
            [] if is_template(project, setting.value, meant) => continue,
            [] => "",
            [section, _] => section,
            [_, _, list, _] if list == "volumes" => "mounts",
            [.., map] if NAMED_FREELY.contains(&map.as_str()) => continue,
            _ => "other",
        };
        if key != *meant {
            setting.reject(format!("would be ignored; did you mean {meant}? If not, give it another name"));
        } else if !scopes.contains(&scope) {
            setting.reject(format!("would be ignored here: it belongs to {place}"));
        }
    }
}
