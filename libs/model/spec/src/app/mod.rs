//! The app definition: its canonical form, how it is made from a document, and how it is written back.
//!
//! `table` declares the fields. [`model`] is the form that everything else works with; `read` parses JSON and collects every field of the
//! wrong shape ("Invalid JSON"); `normalize` translates deprecated fields and fills in defaults; `validate`
//! checks the rules ("Object is not valid"); `update` merges a partial update; `unseen_fields` keeps
//! what Marathon's clients are not shown; `stored` is the form inside
//! log entries and snapshots; `hidden_values` hides the secrets in addresses. [`group`] reads documents that define
//! several apps and the groups around them, and [`pod`] those of pods. [`routing`] derives the routes of a definition.

mod advice;
pub mod cluster_network;
mod context;
pub mod devices;
pub mod fields;
pub mod group;
mod hidden_values;
pub mod model;
mod normalize;
pub mod pattern;
pub mod pod;
pub(crate) mod program_size;
mod raw;
mod read;
pub mod routing;
mod stored;
mod table;
mod trees;
mod unseen_fields;
mod unsupported;
mod update;
mod validate;

pub(crate) use advice::user_without_effect;
pub use advice::volumes_in_sandbox;
pub use context::DocumentContext;
pub use hidden_values::{HIDDEN_VALUE, message_without_values, uri_without_values};
pub use model::*;
pub(crate) use read::checks::health_checks_of_role;
pub(crate) use read::pod::containers_of_job;
pub use stored::{PackedApp, StoredApp};
pub(crate) use table::USUAL;
pub(crate) use unsupported::unsupported_fields;
pub(crate) use validate::{job_container_violations, persistent_volume_violations, role_check_violations};

use std::cell::LazyCell;

use base::time::Timestamp;
use serde_json::Value;

use crate::validation::violation::{Violation, Violations};
use context::AppRoles;
use raw::RawApp;
use routing::AppRouting;
use validate::ValidationInput;

/// The change that an update of an app requests.
#[derive(Clone, Debug, PartialEq)]
pub enum AppUpdate {
    /// Return to the definition of this version.
    Rollback(Timestamp),
    /// Use this definition.
    Define(Box<App>),
}

/// Reads, normalises and validates a complete definition (`POST /v2/apps`, or a PUT with
/// `partialUpdate=false`). Relative ids are relative to the root. `version` is left at 0.
pub fn create(document: &Value, context: &dyn DocumentContext) -> Result<App, Violations> {
    let raw = if is_taken_as_pod(document, context) {
        read::pod::document(document, None)
    } else {
        read::app(document)
    };
    define(raw?, "/", context)
}

/// Creates an app from an update, as Marathon does with each element of an array: the document has to meet the rules of both.
pub fn create_from_update(document: &Value, context: &dyn DocumentContext) -> Result<App, Violations> {
    if is_taken_as_pod(document, context) {
        return create(document, context);
    }
    define_absolute(check_update(read::app(document)?)?, context)
}

/// Merges a partial update into `current`, then normalises and validates the result, which keeps the version
/// of `current`. An `id` in the document is ignored. A pod is only scaled, rolled back, or replaced by a whole document.
pub fn update(
    current: &App,
    document: &Value,
    context: &dyn DocumentContext,
) -> Result<AppUpdate, Violations> {
    let (version, version_info) = (current.version, current.version_info);
    let defined = |app| Ok(AppUpdate::Define(Box::new(App { version, version_info, ..app })));
    if is_taken_as_pod(document, context) {
        let mut raw = read::pod::document(document, Some(current.id.as_str()))?;
        raw.instances.get_or_insert(current.instances);
        return defined(complete_app(raw, context, Some(current))?);
    }
    let mut raw = check_update(read::update(document)?)?;
    if let Some(version) = raw.version {
        return Ok(AppUpdate::Rollback(version));
    }
    let only_scales = || raw == RawApp { instances: raw.instances, ..RawApp::default() };
    if current.per_agent && raw.instances.is_some() && only_scales() {
        let message =
            "cannot be set: with perAgent there is one instance on each agent that meets the constraints";
        return Err(invalid("/instances", message));
    }
    if let Some((bounds, instances)) = current.autoscale.zip(raw.instances).filter(|_| only_scales()) {
        let (min, max) = (bounds.min, bounds.max);
        let message = format!("must be 0, or from {min} to {max}: these are min and max of autoscale");
        return match instances == 0 || (min..=max).contains(&instances) {
            true => defined(App { instances, ..current.clone() }),
            false => Err(invalid("/instances", message)),
        };
    }
    if current.is_pod() {
        return match only_scales() {
            true => defined(App { instances: raw.instances.unwrap_or(current.instances), ..current.clone() }),
            false if read::pod::names_own_command(document) => Err(invalid("/", SHARED_ID_MESSAGE)),
            false => Err(invalid(
                "/",
                "a pod is changed by its whole document: an update may only have instances or version",
            )),
        };
    }
    normalize::translate(&mut raw, context.features())?;
    if context.keeps_extensions() {
        unseen_fields::keep_check_arguments(&mut raw, current);
    }
    defined(complete_app(update::merge(current, raw), context, Some(current))?)
}

const SHARED_ID_MESSAGE: &str = "Applications and Pods may not share the same id";

fn invalid(path: impl Into<String>, message: impl Into<String>) -> Violations {
    Violations::invalid(vec![Violation::new(path, message)])
}

fn is_taken_as_pod(document: &Value, context: &dyn DocumentContext) -> bool {
    context.takes_pods() && pod::is_pod_document(document)
}

/// Makes the ids of an update absolute, and checks the rules that it has to meet on its own, whatever app it is for.
fn check_update(mut raw: RawApp) -> Result<RawApp, Violations> {
    normalize::resolve_ids(&mut raw, "/");
    let mut violations = validate::deprecated(&raw);
    violations.extend(validate::update(&raw));
    Violations::check(violations)?;
    Ok(raw)
}

/// Checks the name of a role, as an agent may have it and apps may accept it.
pub fn check_role(role: &str) -> Result<(), String> {
    validate::role_name(role).into_iter().next().map_or(Ok(()), Err)
}

/// Returns the fields of a definition or update that have no effect, since no app has them, with the field
/// that was probably meant: `is not a field of an app; did you mean "instances"?`.
pub fn unknown_fields(document: &Value) -> Vec<Violation> {
    if pod::is_pod_document(document) {
        pod::unknown_fields(document)
    } else {
        read::unknown_fields(document)
    }
}

/// Returns the fields of a valid definition or update that do something else than they seem to, with what to write instead.
/// `current` is the app that the document updates, if there is one: an update need not name again what stays.
pub fn misleading_fields<'a>(document: &Value, current: impl FnOnce() -> Option<&'a App>) -> Vec<Violation> {
    let current = LazyCell::new(current);
    let mut found = [advice::misleading_fields(document, || *current), unsupported_fields(document)].concat();
    if document["labels"]
        .as_object()
        .is_some_and(|labels| labels.keys().any(|key| routing::is_routing_label(key)))
    {
        let app = advice::unchecked_definition(document, *current);
        found.extend(app.iter().flat_map(|app| AppRouting::of(app).warnings));
    }
    found
}

/// Returns what is wrong with an entry of `routes`, apart from what depends on its app. The paths begin at the entry.
pub fn route_violations(route: &Value) -> Vec<Violation> {
    match read::route::single(route) {
        Ok(route) => validate::routes::single(&route),
        Err(violations) => violations.list,
    }
}

/// Returns the parts of the definition of an app that do something else than they seem to, with what to write instead.
pub fn misleading_parts(app: &App) -> Vec<Violation> {
    if app.is_pod() {
        return misleading_fields(&pod::document(app), || None);
    }
    [advice::misleading_parts(app), unsupported_fields(&serde_json::json!(app)), AppRouting::of(app).warnings]
        .concat()
}

/// Normalises and validates a complete definition whose ids are relative to the group `base` (canonical).
fn define(mut raw: RawApp, base: &str, context: &dyn DocumentContext) -> Result<App, Violations> {
    if raw.pod.is_some() && !context.takes_pods() {
        return Err(invalid("/", validate::NO_COMMAND_MESSAGE));
    }
    normalize::resolve_ids(&mut raw, base);
    Violations::check(validate::deprecated(&raw))?;
    define_absolute(raw, context)
}

/// Normalises and validates a complete definition whose ids are absolute and whose deprecated fields were checked.
fn define_absolute(mut raw: RawApp, context: &dyn DocumentContext) -> Result<App, Violations> {
    normalize::translate(&mut raw, context.features())?;
    let current = raw.id.as_deref().and_then(|id| context.app(id));
    if context.keeps_instances() {
        raw.instances = raw.instances.or(current.map(|app| app.instances));
    }
    if let Some(current) = current
        && context.keeps_extensions()
    {
        unseen_fields::keep(&mut raw, current);
    }
    complete_app(raw, context, current)
}

/// Performs the steps that definitions and merged updates share. `current` is the existing app, if there is
/// one.
fn complete_app(
    mut raw: RawApp,
    context: &dyn DocumentContext,
    current: Option<&App>,
) -> Result<App, Violations> {
    if current.is_some_and(|app| app.is_pod() != raw.pod.is_some()) {
        return Err(invalid("/", SHARED_ID_MESSAGE));
    }
    if validate::routes::only_redirects(&raw) {
        raw.instances.get_or_insert(0);
    }
    // The masters keep this number, and the same document must not change it back.
    if raw.per_agent == Some(true) {
        raw.instances = current.map(|app| app.instances);
    }
    let roles = AppRoles::of(raw.id.as_deref().unwrap_or_default(), context, current);
    let features = context.features();
    normalize::complete(&mut raw, features, &roles);
    let input = ValidationInput { app: &raw, features, current, roles: &roles };
    Violations::check(validate::complete(input))?;
    // Only an update or a document that was read has the field. One that replaces no task for another reason, such as scaling, keeps the images.
    let updated = current.filter(|_| raw.pushed_images.is_some());
    let mut app = normalize::finish(raw)?;
    Violations::check(program_size::app_violations(&app))?;
    // A document does not take back what the autoscaler has decided. It can only suspend the app, or start it.
    if let Some(bounds) = app.autoscale.filter(|_| app.instances > 0) {
        let running = current.map(|current| current.instances).filter(|instances| *instances > 0);
        app.instances = running.unwrap_or(app.instances).min(bounds.max).max(bounds.min);
    }
    let found = app.find_pushed_images(|name| context.pushed_image(app.id.as_str(), name));
    if found != app.pushed_images && updated.is_none_or(|current| app.replaces_tasks_of(current)) {
        app.pushed_images = found;
    }
    Ok(app)
}
