//! Compares two documents field by field, and says in a few words what differs.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::masking::mask_field;
use crate::app::pod::document_of_shown;

/// Number of fields that a summary names.
const FIELDS_NAMED_MAX: usize = 5;
/// Longest path, in bytes, whose value is compared part by part. Keys are chosen by users, and each part repeats the path.
const COMPARED_PATH_BYTES_MAX: usize = 1024;
/// Number of characters of a value in a summary.
const VALUE_CHARS_MAX: usize = 80;
/// Number of bytes of a path in a summary.
const NAME_BYTES_MAX: usize = 200;

/// One field in which two documents differ. A value is absent if its document does not have the field.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FieldChange {
    /// The path of the field: `container.docker.image`, `healthChecks[0].path`.
    pub field: String,
    /// The value in the first document.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<Value>,
    /// The value in the second document.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Value>,
}

impl FieldChange {
    /// Returns the change without what may be a password.
    #[must_use]
    pub fn masked(&self) -> Self {
        let mut change = self.clone();
        change.before.iter_mut().chain(&mut change.after).for_each(|value| mask_field(&self.field, value));
        change
    }
}

/// Returns the fields in which two documents differ, in order. Pods are compared as their own documents.
pub fn document_changes(before: &Value, after: &Value) -> Vec<FieldChange> {
    let mut changes = Vec::new();
    let [old, new] = [before, after].map(document_of_shown);
    compare("", old.as_ref().or(Some(before)), new.as_ref().or(Some(after)), &mut changes);
    changes
}

fn compare(path: &str, before: Option<&Value>, after: Option<&Value>, changes: &mut Vec<FieldChange>) {
    let has_parts = path.len() <= COMPARED_PATH_BYTES_MAX;
    match (before, after) {
        _ if before == after => {}
        (Some(Value::Object(old)), Some(Value::Object(new))) if has_parts => {
            let fields: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
            for field in fields {
                let path = if path.is_empty() { field.clone() } else { format!("{path}.{field}") };
                compare(&path, old.get(field), new.get(field), changes);
            }
        }
        (Some(Value::Array(old)), Some(Value::Array(new))) if has_parts && old.len() == new.len() => {
            for (index, (old, new)) in old.iter().zip(new).enumerate() {
                compare(&format!("{path}[{index}]"), Some(old), Some(new), changes);
            }
        }
        _ => {
            let (before, after) = (before.cloned(), after.cloned());
            changes.push(FieldChange { field: path.to_owned(), before, after });
        }
    }
}

/// Returns what a rollback of an app from its current definition to an earlier one changes. The app keeps its number of instances,
/// unless nothing else differs. The versions of the definitions are no fields of theirs.
pub fn rollback_changes(current: &Value, earlier: &Value) -> Vec<FieldChange> {
    let mut changes = document_changes(current, earlier);
    changes.retain(|change| change.field != "version" && !change.field.starts_with("versionInfo"));
    if changes.len() > 1 {
        changes.retain(|change| !matches!(&*change.field, "instances" | "scaling.instances"));
    }
    changes
}

/// Describes changes in a few words: `image: web:2 -> web:1` if it is one, or else `3 fields: image, env.X, mem`.
pub fn summary(changes: &[FieldChange]) -> String {
    match changes {
        [] => "no field".to_owned(),
        [change] => {
            let change = &change.masked();
            let [before, after] = [&change.before, &change.after].map(|value| short_value(value.as_ref()));
            format!("{}: {before} -> {after}", short_name(change))
        }
        _ => {
            let mut names: Vec<&str> = changes.iter().take(FIELDS_NAMED_MAX).map(short_name).collect();
            if changes.len() > names.len() {
                names.push("...");
            }
            format!("{} fields: {}", changes.len(), names.join(", "))
        }
    }
}

/// Returns the path of a field, without the objects that only containers of Docker have around theirs.
fn short_name(change: &FieldChange) -> &str {
    let name = change.field.strip_prefix("container.docker.").unwrap_or(&change.field);
    &name[..name.floor_char_boundary(NAME_BYTES_MAX)]
}

fn short_value(value: Option<&Value>) -> String {
    let text = match value {
        None => "(none)".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    };
    match text.char_indices().nth(VALUE_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn changes_are_named_by_their_path() {
        let before = json!({"cmd": "old", "env": {"A": "1", "B": "2"}, "args": ["x", "y"], "mem": 32});
        let after = json!({"cmd": "new", "env": {"B": "3", "C": "4"}, "args": ["x", "z"], "mem": 32});
        let changed = |field: &str, before: Option<&str>, after: Option<&str>| FieldChange {
            field: field.to_owned(),
            before: before.map(Value::from),
            after: after.map(Value::from),
        };
        let expected = [
            changed("args[1]", Some("y"), Some("z")),
            changed("cmd", Some("old"), Some("new")),
            changed("env.A", Some("1"), None),
            changed("env.B", Some("2"), Some("3")),
            changed("env.C", None, Some("4")),
        ];
        assert_eq!(document_changes(&before, &after), expected);
    }

    #[test]
    fn a_long_key_is_not_repeated_for_each_value_below_it() {
        let document = |value: u32| json!({("x".repeat(100_000)): vec![value; 10_000]});
        let changes = document_changes(&document(1), &document(2));
        assert_eq!(changes.len(), 1);
        assert!(summary(&changes).len() < 1_000);
    }

    #[test]
    fn a_summary_has_the_values_of_a_single_change_and_the_names_of_several() {
        let told = |before: Value, after: Value| summary(&document_changes(&before, &after));
        let image = |image: &str| json!({"container": {"docker": {"image": image}}});
        assert_eq!(told(image("shop:2"), image("shop:1")), "image: shop:2 -> shop:1");
        assert_eq!(
            told(json!({"mem": 32}), json!({"mem": 32, "env": {"A": "1"}})),
            "env: (none) -> {\"A\":\"1\"}"
        );
        assert_eq!(told(json!({"a": 1, "b": 1, "c": 1}), json!({"a": 2, "b": 2})), "3 fields: a, b, c");
        let many = |value: u32| (0..7).map(|n| (n.to_string(), json!(value))).collect::<Value>();
        assert_eq!(told(many(1), many(2)), "7 fields: 0, 1, 2, 3, 4, ...");
        assert_eq!(told(json!({}), json!({})), "no field");
        let long = told(json!({"cmd": "a"}), json!({"cmd": "é".repeat(VALUE_CHARS_MAX + 1)}));
        assert_eq!(long, format!("cmd: a -> {}...", "é".repeat(VALUE_CHARS_MAX)));
    }

    #[test]
    fn a_rollback_changes_the_number_of_instances_only_if_nothing_else_differs() {
        let app = |cmd: &str, instances: u32, version: u32| json!({"cmd": cmd, "instances": instances, "version": version, "versionInfo": {"lastScalingAt": version}});
        let told = |current: Value, earlier: Value| summary(&rollback_changes(&current, &earlier));
        assert_eq!(told(app("b", 3, 2), app("a", 1, 1)), "cmd: b -> a");
        assert_eq!(told(app("a", 3, 2), app("a", 1, 1)), "instances: 3 -> 1");
    }
}
