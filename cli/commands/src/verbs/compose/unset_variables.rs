//! Refuses a release that would empty a deployed value only because a variable is not set, as in a checkout without its `.env`.
//!
//! The project knows which settings use such variables, and the masters' plan says which fields of the apps would change. A release
//! is refused if the two meet in a field that has a value now. A default hides that a variable is not set, so for those with one, and
//! for optional env files, each release records whether its checkout had them.

use anyhow::{anyhow, bail};
use api::{AppPlan, ReleasePlan};
use compose::Project;
use compose::translate::Translation;
use serde_json::Value;
use spec::explain::field_change::FieldChange;

use super::notes;

/// The fields of an app that a setting of a service becomes. In others, a value counts as emptied if it gets shorter.
const FIELDS: [(&str, &[&str]); 4] = [
    ("command", &["args", "cmd"]),
    ("entrypoint", &["args", "cmd", "container.docker.parameters"]),
    ("healthcheck", &["healthChecks"]),
    ("labels", &["labels"]),
];

/// Fails if the plan empties a value.
pub(crate) fn refuse_emptied(
    project: &Project,
    translation: &Translation,
    plan: &ReleasePlan,
) -> anyhow::Result<()> {
    for (service, app) in &translation.apps {
        let planned = plan.plan.apps.iter().find(|planned| planned.app == app.id && !planned.created);
        if let Some((name, field)) = planned.and_then(|planned| emptied_field(project, service, planned)) {
            return Err(refusal(name, &format!("what {service} has in {field}")));
        }
    }
    let of_config = project.unset.iter().find(|unset| unset.key.starts_with("configs."));
    match of_config.filter(|_| !plan.effects.changed_secrets.is_empty()) {
        Some(unset) => Err(refusal(&unset.name, &format!("a part of {}", unset.key))),
        None => Ok(()),
    }
}

/// Fails if the plan changes a service while the checkout lacks an optional input of the last release, which has the `marks`.
pub(crate) fn refuse_lost_inputs(project: &Project, marks: &str, plan: &ReleasePlan) -> anyhow::Result<()> {
    let changes_service = plan.plan.apps.iter().any(|app| !app.created && !app.changes.is_empty());
    for (input, is_given) in &project.optional_inputs {
        if *is_given {
            notes::record_input(input);
        } else if changes_service && notes::had_input(marks, input) {
            bail!(
                "the last release had {input}, which this checkout lacks. Nothing was changed. Add it, or if it is meant to go, \
                 deploy once with the variable set to its default in your shell, or with an empty file"
            );
        }
    }
    Ok(())
}

fn refusal(name: &str, emptied: &str) -> anyhow::Error {
    anyhow!(
        "the variable {name} is not set, which would empty {emptied}. Nothing was changed. Set it, for example in .env, or \
         write ${{{name}:-}} if it is meant to be empty"
    )
}

/// Returns a variable that is not set, and the field of a service that it empties.
fn emptied_field<'a>(
    project: &'a Project,
    service: &str,
    planned: &'a AppPlan,
) -> Option<(&'a str, &'a str)> {
    let of_service = format!("services.{service}.");
    for change in planned.changes.iter().filter(|change| change.before.is_some()) {
        for unset in &project.unset {
            let is_affected = match unset.key.strip_prefix(&of_service) {
                Some(setting) => follows_from(change, setting, unset.assigned.as_deref()),
                None if unset.key.starts_with("configs.") => change.field.starts_with("files"),
                None if unset.key.starts_with("services.") || unset.key.starts_with("x-") => false,
                // A variable of an env file may end up in any setting.
                None => has_variable(change, &unset.key) || gets_shorter(change),
            };
            if is_affected {
                return Some((&unset.name, &change.field));
            }
        }
        // An entry of `environment` without a value passes on the variable of that name.
        let entries = project.config["services"][service]["environment"].as_object().into_iter().flatten();
        let mut passed_on = entries.filter(|(_, value)| value.is_null()).map(|(name, _)| name);
        if let Some(name) = passed_on.find(|name| has_variable(change, name)) {
            return Some((name, &change.field));
        }
    }
    None
}

/// Whether a change concerns a setting of its service, such as `environment.PASSWORD` or `command[2]`.
fn follows_from(change: &FieldChange, setting: &str, assigned: Option<&str>) -> bool {
    if let Some(entry) = setting.strip_prefix("environment") {
        return entry.strip_prefix('.').or(assigned).is_some_and(|name| has_variable(change, name));
    }
    match FIELDS.iter().find(|(name, _)| setting.starts_with(name)) {
        Some((_, fields)) => fields.iter().any(|field| change.field.starts_with(field)),
        None => !setting.starts_with("build") && !change.field.starts_with("env") && gets_shorter(change),
    }
}

/// Whether a change replaces or removes the value of a variable. If it removes the last ones, it names only `env`.
fn has_variable(change: &FieldChange, name: &str) -> bool {
    change.field.strip_prefix("env.") == Some(name)
        || change.field == "env" && change.before.as_ref().is_some_and(|all| all.get(name).is_some())
}

fn gets_shorter(change: &FieldChange) -> bool {
    let length = |value: &Option<Value>| value.as_ref().map_or(0, |value| value.to_string().len());
    !change.before.as_ref().is_some_and(Value::is_number) && length(&change.after) < length(&change.before)
}
