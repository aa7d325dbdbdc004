//! Hides the values of variables from clients that may not see them, and what else may be a password.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use spec::app::{App, Artifact, EnvValue, HIDDEN_VALUE, uri_without_values};
use spec::explain::text_mask::TextMask;
use state::{JobEntry, State};

use super::field_change::fields;
use crate::request::embed::FieldSet;
use crate::request::principal::Principal;

/// Hides the values of variables, those that are Docker parameters included, and the secrets in routes and in addresses of `fetch`.
pub fn without_values(mut app: App) -> App {
    let mut document = json!(app);
    if TextMask::of(&document).apply(&mut document) {
        app = Arc::unwrap_or_clone(App::from_value(&document).expect("only free text has changed"));
    }
    hide_inputs(&mut app.env, &mut app.fetch);
    for rules in app.routes.iter_mut().map(|route| &mut route.rules) {
        let values =
            rules.basic_auth.iter_mut().map(|auth| &mut auth.users).chain(rules.request_headers.values_mut());
        values.filter(|value| !value.is_empty()).for_each(|value| *value = HIDDEN_VALUE.to_owned());
    }
    for hook in app.hooks.iter_mut().flat_map(|hooks| hooks.post_start.iter_mut().chain(&mut hooks.pre_stop))
    {
        let values = hook.env.values_mut().chain(hook.args.iter_mut().skip(1));
        values.for_each(|value| *value = HIDDEN_VALUE.to_owned());
    }
    let containers = app
        .pod
        .iter_mut()
        .flat_map(|pod| pod.init_containers.iter_mut().chain(&mut pod.containers).chain(&mut pod.sidecars));
    containers.for_each(|container| hide_inputs(&mut container.environment, &mut container.artifacts));
    let docker = app.container.as_mut().and_then(|container| container.docker.as_mut());
    for parameter in docker.into_iter().flat_map(|docker| &mut docker.parameters) {
        if parameter.key == "env" {
            let name = parameter.value.split('=').next().unwrap_or_default();
            parameter.value = format!("{name}={HIDDEN_VALUE}");
        }
    }
    app
}

fn hide_inputs(env: &mut BTreeMap<String, EnvValue>, artifacts: &mut [Artifact]) {
    for value in env.values_mut() {
        if let EnvValue::Plain(text) = value {
            *text = HIDDEN_VALUE.to_owned();
        }
    }
    for artifact in artifacts {
        artifact.uri = uri_without_values(&artifact.uri);
    }
}

/// Hides the values of variables in the definition of a job, and the secrets in addresses of `artifacts`.
pub(crate) fn hide_values(job: &mut Value) {
    TextMask::of(job).apply(job);
    hide_values_of_run(&mut job["run"]);
    let roles = job.get_mut("roles").and_then(Value::as_array_mut);
    roles.into_iter().flatten().for_each(hide_values_of_run);
}

/// Also hides those of a sidecar or an init container.
fn hide_values_of_run(run: &mut Value) {
    for key in ["sidecars", "initContainers"] {
        run.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten().for_each(hide_values_of_run);
    }
    for key in ["env", "environment"] {
        let env = run.get_mut(key).and_then(Value::as_object_mut);
        for value in env.into_iter().flat_map(|env| env.values_mut()).filter(|value| value.is_string()) {
            *value = HIDDEN_VALUE.into();
        }
    }
    let artifacts = run.get_mut("artifacts").and_then(Value::as_array_mut);
    for artifact in artifacts.into_iter().flatten() {
        artifact["uri"] = artifact["uri"].as_str().map(uri_without_values).into();
    }
    let parameters = run.pointer_mut("/docker/parameters").and_then(Value::as_array_mut);
    for parameter in parameters.into_iter().flatten() {
        if parameter["key"] == "env" {
            parameter["value"] = HIDDEN_VALUE.into();
        }
    }
}

impl Principal {
    /// Returns the definition of an app as the client may see it, without its versions.
    pub fn visible_fields(&self, app: &App) -> Value {
        if self.sees_values() { fields(app) } else { fields(&without_values(app.clone())) }
    }

    /// Returns the definition of a job as the client may see it. `whole` is the state with all tokens.
    pub fn visible_job(&self, entry: &JobEntry, whole: &State) -> Value {
        let mut shown = json!(&*entry.job);
        if !self.acts_for(&entry.saved_by, whole) {
            hide_values(&mut shown);
        }
        shown
    }
}

impl FieldSet {
    /// Returns Marathon's document of a pod with the fields that are shown.
    pub fn pod(self, pod: &App) -> Value {
        spec::app::pod::document(&self.app(pod))
    }

    /// Returns a definition with the fields that are shown.
    pub fn app(self, app: &App) -> Cow<'_, App> {
        let shown = if self.is_extended() { Cow::Borrowed(app) } else { app.without_extensions() };
        if self.hides_values() { Cow::Owned(without_values(shown.into_owned())) } else { shown }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_and_request_headers_of_a_route_are_hidden() {
        let route = |value| json!({"host": "a", "basicAuth": {"users": value}, "requestHeaders": {"A": value, "B": ""}});
        let app = state::testing::fixture::app("/web", json!({"routes": [route("private")]}));
        assert_eq!(json!(without_values(app).routes), json!([route(HIDDEN_VALUE)]));
    }
}
