//! The rules of a change of apps that concern its ids, and what it expects of the state.

use std::collections::BTreeSet;

use base::ids::AppId;
use spec::app::App;
use spec::{Violation, Violations};

use super::dependencies::TargetApps;
use crate::model::{Deploy, Expect, PutApp, RefusalReason, State};

/// Marathon's refusal of an app with the id of a group.
const SAME_IDENTIFIER: &str = "Groups and Applications may not have the same identifier.";
/// The same for a pod.
const SAME_IDENTIFIER_OF_POD: &str = "Groups and Pods may not have the same identifier.";
/// Marathon's refusal of an app and a pod with one id.
const SAME_AS_POD: &str = "Applications and Pods may not share the same id";

/// Checks that the state is still the one that the change was computed from.
pub(in crate::apply) fn check_expectations(state: &State, deploy: &Deploy) -> Result<(), RefusalReason> {
    deploy.put.iter().try_for_each(|put| check_put(state, put))?;
    let mut others = deploy.remove.iter().chain(&deploy.restart);
    others.try_for_each(|id| check_exists(state, id))?;
    check_no_duplicates(deploy)
}

fn check_put(state: &State, put: &PutApp) -> Result<(), RefusalReason> {
    let id = &put.app.0.id;
    match (put.expect, state.app(id)) {
        (Expect::Absent, Some(_)) => Err(RefusalReason::AppExists(id.clone())),
        // An app that was removed meanwhile may have to be created instead: that is decided when it is computed again.
        (Expect::Version(version), entry) if entry.is_none_or(|entry| entry.app.version != version) => {
            Err(RefusalReason::Changed(id.clone()))
        }
        _ => Ok(()),
    }
}

/// Checks that no app becomes a pod or the other way round, and that what runs on every agent is not scaled down.
pub(super) fn check_kinds(state: &State, deploy: &Deploy) -> Result<(), RefusalReason> {
    for app in deploy.put.iter().map(|put| &put.app.0) {
        if let Some(entry) = state.app(&app.id).filter(|entry| entry.app.is_pod() != app.is_pod()) {
            let kind = if entry.app.is_pod() { "a pod" } else { "an app" };
            return Err(invalid_with_hint(SAME_AS_POD, &format!("`{}` is {kind}: remove it first", app.id)));
        }
    }
    match deploy.kill.iter().filter_map(|task| state.app_of(task)).find(|entry| entry.app.per_agent) {
        Some(entry) => Err(invalid(format!("{} runs on every agent, so it cannot be scaled", entry.app.id))),
        None => Ok(()),
    }
}

fn check_exists(state: &State, id: &AppId) -> Result<(), RefusalReason> {
    state.app(id).map(|_| ()).ok_or_else(|| RefusalReason::NoApp(id.clone()))
}

/// Checks that no app is changed more than once.
fn check_no_duplicates(deploy: &Deploy) -> Result<(), RefusalReason> {
    if deploy.put.len() + deploy.remove.len() + deploy.restart.len() == 1 {
        return Ok(());
    }
    let put = deploy.put.iter().map(|put| &put.app.0.id);
    let mut seen = BTreeSet::new();
    match put.chain(&deploy.remove).chain(&deploy.restart).find(|id| !seen.insert(*id)) {
        Some(id) => Err(invalid(format!("App '{id}' is changed more than once"))),
        None => Ok(()),
    }
}

/// Checks that no app has the id of a group, that is, of the path to another app (marathon.md section 2c).
pub(in crate::apply) fn check_ids<'a>(
    target: &TargetApps<'_>,
    put: impl Iterator<Item = &'a AppId>,
) -> Result<(), RefusalReason> {
    for id in put {
        let above = id.groups().find(|group| target.app(group).is_some());
        let (app, other) = match (above, target.apps_below(id.as_str()).next()) {
            (Some(above), _) => (above, id),
            (None, Some(below)) => (id.as_str(), &below.id),
            (None, None) => continue,
        };
        let (message, kind) = match target.app(app).is_some_and(App::is_pod) {
            true => (SAME_IDENTIFIER_OF_POD, "a pod"),
            false => (SAME_IDENTIFIER, "an app"),
        };
        return Err(invalid_with_hint(
            message,
            &format!("`{app}` is {kind}, so `{other}` cannot be below it"),
        ));
    }
    Ok(())
}

/// Refuses a group with the id of this app.
pub(in crate::apply) fn same_identifier(app: Option<&App>) -> RefusalReason {
    invalid(if app.is_some_and(App::is_pod) { SAME_IDENTIFIER_OF_POD } else { SAME_IDENTIFIER })
}

fn invalid_with_hint(message: &str, hint: &str) -> RefusalReason {
    RefusalReason::Invalid(Violations::invalid([message, hint].map(|text| Violation::new("/", text)).into()))
}

pub(in crate::apply) fn invalid(message: impl Into<String>) -> RefusalReason {
    RefusalReason::Invalid(Violations::invalid(vec![Violation::new("/", message)]))
}
