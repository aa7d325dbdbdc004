//! Compares two definitions of an app field by field.

use serde_json::Value;
use spec::app::App;
use spec::explain::field_change::{FieldChange, document_changes};

/// Returns the fields that differ, in order. The versions of the definitions are no fields of theirs.
pub(crate) fn field_changes(before: &App, after: &App) -> Vec<FieldChange> {
    if before.per_agent && after.per_agent {
        // Their number of instances follows the agents, and is nothing that a person has changed.
        return document_changes(
            &fields(&App { instances: after.instances, ..before.clone() }),
            &fields(after),
        );
    }
    document_changes(&fields(before), &fields(after))
}

/// Returns the definition without its versions.
pub fn fields(app: &App) -> Value {
    let mut document = serde_json::to_value(app).unwrap_or_default();
    if let Some(fields) = document.as_object_mut() {
        fields.remove("version");
        fields.remove("versionInfo");
    }
    document
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use state::testing::fixture::app;

    use super::*;

    #[test]
    fn the_instances_of_an_app_on_every_agent_are_no_change() {
        let before = app("/a", json!({"perAgent": true}));
        let changed = field_changes(&before, &App { instances: 9, mem: 200.0, ..before.clone() });
        assert_eq!(changed.iter().map(|change| change.field.as_str()).collect::<Vec<_>>(), ["mem"]);
    }

    #[test]
    fn the_version_of_a_definition_is_no_field() {
        let before = app("/a", json!({}));
        let newer = App { version: before.version.plus_millis(9), ..before.clone() };
        assert!(field_changes(&before, &newer).is_empty());
        let changed = field_changes(&before, &App { instances: 9, ..newer });
        assert_eq!(changed.iter().map(|change| change.field.as_str()).collect::<Vec<_>>(), ["instances"]);
    }
}
