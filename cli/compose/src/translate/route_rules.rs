//! Checks the rules of routes where their lines are known: in `x-routes`, and in the labels of Traefik.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use spec::app::routing::{BrokenRule, TRAEFIK_LABEL, broken_label_rules, is_traefik};

use super::definition::AppDefinition;
use super::draft::AppDraft;
use super::setting::Setting;

/// Rejects what is wrong with an entry of `x-routes`. YAML makes a number of a header's value, which becomes text again.
pub(super) fn check(setting: &Setting<'_>, route: &mut Value) {
    for key in ["requestHeaders", "responseHeaders"] {
        let values =
            route.get_mut(key).and_then(Value::as_object_mut).into_iter().flat_map(|map| map.values_mut());
        values
            .filter(|value| value.is_number() || value.is_boolean())
            .for_each(|value| *value = value.to_string().into());
    }
    let mut violations = spec::app::route_violations(route);
    for mut unknown in spec::app::unknown_fields(&json!({"routes": [route]})) {
        unknown.path = unknown.path.replacen("/routes(0)/", "", 1);
        if unknown.is_misspelt_field() {
            violations.push(unknown);
        } else if let Some(keys) = route.as_object_mut() {
            setting.get(&unknown.path).warn("is ignored: it is not a field of a route");
            keys.remove(&unknown.path);
        }
    }
    for violation in violations {
        let keys = violation.path.split(['/', '(', ')']).filter(|key| !key.is_empty());
        let place = keys.fold(setting.clone(), |outer, key| {
            let item = key.parse().ok().and_then(|index: usize| outer.items().get(index).cloned());
            item.unwrap_or_else(|| outer.get(key))
        });
        let path = format!("/routes(0){}", violation.path);
        let words = spec::explain::error_words::in_words(&path, &violation.message);
        place.reject(words.trim_start_matches(&format!("{path}: ")));
    }
}

/// Returns the name of the middleware that a label defines.
fn defined_by(key: &str) -> Option<String> {
    Some(key.to_ascii_lowercase().strip_prefix("traefik.http.middlewares.")?.split('.').next()?.to_owned())
}

/// Returns the middlewares that a router or a chain names.
fn named_by(key: &str, value: &str) -> Vec<String> {
    let names = value.split(',').filter(|_| key.to_ascii_lowercase().ends_with(".middlewares"));
    names.filter_map(|name| Some(name.trim().split('@').next()?.to_ascii_lowercase())).collect()
}

/// Whether the app of a document runs Traefik, and keeps the labels of others to itself.
pub fn runs_traefik(app: &Value) -> bool {
    fn items(list: &Value) -> impl Iterator<Item = &Value> {
        list.as_array().into_iter().flatten()
    }
    let mounts =
        [&app["files"], &app["sharedVolumes"], &app["container"]["volumes"]].into_iter().flat_map(items);
    let paths = mounts.flat_map(|mount| [&mount["target"], &mount["containerPath"]]);
    let variables = app["env"].as_object().into_iter().flatten().map(|(name, _)| name.as_str());
    let settings = items(&app["args"]).chain(paths).filter_map(Value::as_str).chain(variables);
    let [id, image] =
        [&app["id"], &app["container"]["docker"]["image"]].map(|name| name.as_str().unwrap_or_default());
    app["labels"][TRAEFIK_LABEL] != "serve" && is_traefik(id, image, settings)
}

impl AppDefinition {
    /// Whether it has a router of Traefik, and does not say who serves that.
    pub fn has_undecided_router(&self) -> bool {
        let mut keys = self.labels.keys().map(|key| key.to_ascii_lowercase());
        !self.labels.contains_key(TRAEFIK_LABEL)
            && keys.any(|key| key.starts_with("traefik.") && key.ends_with(".rule"))
    }

    /// Keeps the load balancer from serving its routers, even while `proxy` is not deployed. Returns a warning about its labels.
    pub fn leave_routers_to(&mut self, proxy: &str) -> String {
        self.labels.insert(TRAEFIK_LABEL.to_owned(), "ignore".to_owned());
        format!(
            "are left to the Traefik in {proxy}, which finds only the containers on its own machine. To have the load balancer serve them \
             to everyone instead, add the label {TRAEFIK_LABEL}=serve"
        )
    }
}

/// Traefik shares middlewares among all containers, and masters read each app by itself. So each middleware moves to its users.
pub(super) fn read_labels(drafts: &mut [AppDraft<'_>]) {
    let proxy =
        drafts.iter().find(|draft| serde_json::to_value(&draft.app).is_ok_and(|app| runs_traefik(&app)));
    if let Some(proxy) = proxy.map(|draft| draft.app.id.clone()) {
        for draft in drafts.iter_mut().filter(|draft| draft.app.has_undecided_router()) {
            draft.service.get("labels").warn(draft.app.leave_routers_to(&proxy));
        }
    }
    let mut shared: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    for (key, value) in drafts.iter().flat_map(|draft| &draft.app.labels) {
        defined_by(key)
            .into_iter()
            .for_each(|name| _ = shared.entry(name).or_default().insert(key.clone(), value.clone()));
    }
    let used: Vec<_> = drafts.iter_mut().map(|draft| adopt(&mut draft.app.labels, &shared)).collect();
    let written: Vec<_> =
        drafts.iter().map(|draft| ["labels", "deploy.labels"].map(|key| draft.service.at(key))).collect();
    for ((draft, own), own_labels) in drafts.iter_mut().zip(&used).zip(&written) {
        let has_moved = |name: String| !own.contains(&name) && used.iter().any(|names| names.contains(&name));
        draft.app.labels.retain(|key, _| !defined_by(key).is_some_and(has_moved));
        for BrokenRule { key, message, is_invalid } in broken_label_rules(&draft.app.labels) {
            let mut places = own_labels.iter().chain(written.iter().flatten()).map(|labels| labels.get(&key));
            let place = places.find(Setting::is_set).unwrap_or_else(|| own_labels[0].get(&key));
            // A name with a provider is defined outside the project on purpose. Any other is a typo, which would close the site.
            let names =
                draft.app.labels.get(&key).filter(|_| key.to_ascii_lowercase().ends_with(".middlewares"));
            let typo = names.into_iter().flat_map(|names| names.split(',')).map(str::trim).find(|name| {
                !name.is_empty() && !name.contains('@') && !shared.contains_key(&name.to_ascii_lowercase())
            });
            match typo {
                Some(name) => place
                    .reject(format!("names the middleware `{name}`, which no label of the project defines")),
                None if is_invalid => place.reject(message),
                None => place.warn(message),
            }
        }
    }
}

/// Adds the middlewares that the routers of a service name and it lacks, and returns the names of all that they use.
fn adopt(
    labels: &mut BTreeMap<String, String>,
    shared: &BTreeMap<String, BTreeMap<String, String>>,
) -> BTreeSet<String> {
    let own: BTreeSet<_> = labels.keys().filter_map(|key| defined_by(key)).collect();
    let mut pending: Vec<_> = labels
        .iter()
        .filter(|(key, _)| defined_by(key).is_none())
        .flat_map(|(key, value)| named_by(key, value))
        .collect();
    let mut used = BTreeSet::new();
    while let Some(name) = pending.pop() {
        if let Some(definition) = shared.get(&name).filter(|_| used.insert(name.clone())) {
            pending.extend(definition.iter().flat_map(|(key, value)| named_by(key, value)));
            labels.extend(definition.clone().into_iter().filter(|_| !own.contains(&name)));
        }
    }
    used
}
