//! Refuses documents in which a field is most likely misspelt, or has the name that another program gives it. The masters only warn of
//! fields that they do not know, since Marathon ignores them, and would change the apps to what the rest of the document means.

use anyhow::ensure;
use serde_json::Value;
use spec::app::{self, group};
use spec::job;
use spec::validation::violation::Violation;

/// Number of fields that the error names.
const NAMED_MAX: usize = 5;

/// Fails if an app, a group, an array of apps or a job has an unknown field for which a known one was probably meant.
pub fn refuse(document: &Value) -> anyhow::Result<()> {
    let mut named: Vec<String> = Vec::new();
    for part in document.as_array().map_or(std::slice::from_ref(document), Vec::as_slice) {
        for field in unknown_fields(part).into_iter().filter(Violation::is_misspelt_field) {
            let text = format!("\"{}\" {}", field.path.trim_start_matches('/'), field.message);
            if named.len() < NAMED_MAX && !named.contains(&text) {
                named.push(text);
            }
        }
    }
    ensure!(
        named.is_empty(),
        "{} Nothing was changed; with --allow-unknown such fields are ignored",
        named.join(" ")
    );
    Ok(())
}

fn unknown_fields(document: &Value) -> Vec<Violation> {
    if crate::lookups::jobs::is_job(document) {
        job::unknown_fields(document)
    } else if group::is_group(document) {
        group::unknown_fields(document)
    } else {
        app::unknown_fields(document)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_fields_for_which_there_is_a_known_one_are_refused() {
        let app = json!({"id": "/a", "cmd": "sleep 1", "instnces": 2});
        let schedule = json!({"id": "nightly", "cron": "0 3 * * *", "timezon": "UTC"});
        let run = json!({"cmd": "date", "cpus": 1, "mem": 32, "disk": 0});
        for (document, field, meant) in [
            (app.clone(), "instnces", "instances"),
            (json!([app]), "instnces", "instances"),
            (json!({"id": "/g", "apps": [app]}), "apps(0)/instnces", "instances"),
            (json!({"id": "/a", "cmd": "sleep 1", "replicas": 2}), "replicas", "instances"),
            (json!({"id": "job", "run": run, "schedules": [schedule]}), "schedules/0/timezon", "timezone"),
            (json!({"id": "job", "run": run, "schedule": []}), "schedule", "schedules"),
        ] {
            let error = refuse(&document).unwrap_err().to_string();
            assert!(error.starts_with(&format!("\"{field}\" is not a field of ")), "{error}");
            assert!(error.contains(&format!("did you mean \"{meant}\"? Nothing was changed")), "{error}");
            assert_eq!(error.matches("did you mean").count(), 1, "{error}");
        }
        refuse(&json!({"id": "/a", "cmd": "sleep 1", "colour": "red", "labels": {"instnces": "2"}})).unwrap();
    }
}
