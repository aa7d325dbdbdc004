//! Definitions of apps and jobs as clients see them: their tags, what they run, and what a rollback makes of them.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use serde_json::json;
use spec::app::{self, App, AppUpdate};
use spec::explain::text_mask::TextMask;
use spec::job::Job;
use spec::task::template::ContainerRole;
use state::{AppEntry, State};

use crate::lookup::StateContext;

/// Returns the definition that an app gets when it rolls back to an earlier one with `keepInstances=true`.
pub fn definition_by_rollback(entry: &AppEntry, earlier: Arc<App>, context: StateContext<'_>) -> Arc<App> {
    // A version that differs in nothing else is restored as it was.
    let restored = context.state.definition_to_restore(entry, &earlier);
    with_kept_instances(entry, restored.unwrap_or(earlier), context)
}

/// Returns a new definition of an app with the number of instances that serve now, also while a failure has stopped a release
/// with another number. If the definition differs from the current one in nothing else but larger capacities, or may not have so
/// many instances, it keeps its own number.
pub(crate) fn with_kept_instances(entry: &AppEntry, app: Arc<App>, context: StateContext<'_>) -> Arc<App> {
    let (current, present) = (&*entry.app, context.state.definition_to_scale(entry).instances);
    let App { version, version_info, instances, .. } = *current;
    let upgrade_strategy = app.upgrade_strategy.with_smaller_capacities(current.upgrade_strategy);
    let is_scaled_only = entry.keeps_image(app.config_version(), current.config_version())
        && App { version, version_info, instances, upgrade_strategy, ..App::clone(&app) } == *current;
    if is_scaled_only || app.instances == present {
        return app;
    }
    match app::update(&app, &json!({"instances": present}), &context) {
        // `apply` finds the pinned image by the version of the configuration.
        Ok(AppUpdate::Define(kept)) => Arc::new(App { version_info: app.version_info, ..*kept }),
        _ => app,
    }
}

/// Returns the tag of an app or a group, given its canonical id.
pub fn entity_tag(state: &State, path: &str) -> Option<String> {
    let version = state.version_of(path)?;
    // A change of the enforced role has no version.
    let enforces_role = state.groups.get(path).is_some_and(|group| group.enforce_role);
    Some(format!("\"{version}{}\"", if enforces_role { "+role" } else { "" }))
}

/// Returns the tag of a job. It has no version, so this is a hash of its definition.
pub fn job_tag(job: &Job) -> String {
    let mut hasher = DefaultHasher::new();
    json!(job).to_string().hash(&mut hasher);
    format!("\"{:016x}\"", hasher.finish())
}

/// Returns what an app runs: its image, or else its command. A pod has one for each main container.
pub fn runs(app: &App) -> String {
    if app.is_pod() {
        let main = app.template().containers().filter(|container| container.role == ContainerRole::Main);
        return main.map(|container| runs(&container.definition())).collect::<Vec<_>>().join(", ");
    }
    let image = app.container.as_ref().and_then(|container| container.docker.as_ref());
    let masked = |command: &str| TextMask::of(&json!({"env": app.env})).text(command);
    match (image, &app.cmd) {
        (Some(docker), _) => docker.image.clone(),
        (None, Some(cmd)) => masked(cmd),
        (None, None) => masked(&app.args.join(" ")),
    }
}
