//! Fills in what a merged project leaves unsaid: profiles, defaults, implied dependencies and the services' variables.

use std::collections::BTreeSet;

use super::files::ProjectReader;
use super::paths::{absolute, clean};
use super::schema::RESOURCES;
use super::tree::{ComposeItem, ItemContent, ItemMap};
use super::variables::VariableMap;
use crate::error::ComposeResult;

fn empty_map() -> ItemContent {
    ItemContent::Map(ItemMap::new())
}

/// Takes the services out of the project whose profiles are all inactive.
pub(super) fn take_disabled(project: &mut ComposeItem, active: &[String]) -> ItemMap {
    let is_enabled = |service: &ComposeItem| {
        let profiles = service.items_of("profiles");
        let is_named =
            |name: &String| name == "*" || profiles.iter().any(|profile| profile.text() == Some(name));
        // The empty profile is active when no other is.
        profiles.is_empty() || active.iter().any(is_named) || (active.is_empty() && is_named(&String::new()))
    };
    let services = project.or_set("services", empty_map()).entries_mut();
    services.extract_if(.., |_, service| !is_enabled(service)).collect()
}

pub(super) fn fill_in(
    project: &mut ComposeItem,
    name: &str,
    reader: &mut ProjectReader<'_>,
) -> ComposeResult {
    project.set("name", name);
    for (key, service) in project.or_set("services", empty_map()).entries_mut() {
        add_defaults(service, &format!("{name}-{key}"));
        add_dependencies(service);
        complete_build(service, reader)?;
        read_variables(service, reader)?;
        if let Some(ignored) = service.take("pull_refresh_after") {
            reader.tally.warn(&ignored.at, "the key is ignored, as it is by Compose");
        }
    }
    let services = project.entries_of("services").values();
    if services.into_iter().any(|service| service.entries_of("networks").contains_key("default")) {
        project.or_set("networks", empty_map()).or_set("default", ItemContent::Null);
    }
    for section in ["networks", "volumes", "secrets", "configs"] {
        for (key, resource) in project.get_mut(section).into_iter().flat_map(ComposeItem::entries_mut) {
            let is_external = resource.flag_of("external") == Some(true);
            resource.or_set("name", if is_external { key.clone() } else { format!("{name}_{key}") });
        }
    }
    Ok(())
}

/// `built_image` is the name of the service's image if it has only `build`.
fn add_defaults(service: &mut ComposeItem, built_image: &str) {
    let is_detached = service.get("network_mode").or(service.get("provider")).is_some();
    if service.entries_of("networks").is_empty() && !is_detached {
        service.or_set("networks", empty_map()).set("default", ItemContent::Null);
    }
    if service.text_of("pull_policy") == "if_not_present" {
        service.set("pull_policy", "missing");
    }
    for secret in service.children_of("secrets") {
        let target = format!("/run/secrets/{}", secret.text_of("source"));
        secret.or_set("target", target);
    }
    for mount in service.children_of("volumes") {
        mount.set("target", clean(mount.text_of("target")));
        // It is the default wherever there is a `bind`, and Compose prints only the exception.
        if let Some(bind) =
            mount.get_mut("bind").filter(|bind| bind.flag_of("create_host_path") == Some(true))
        {
            bind.take("create_host_path");
        }
    }
    let image = service.get("image").and_then(ComposeItem::text).unwrap_or(built_image).to_owned();
    for hook in service.children_of("pre_start") {
        hook.or_set("image", image.as_str());
    }
    let count_all = |request: &mut ComposeItem| {
        if request.get("device_ids").is_none() {
            request.or_set("count", ItemContent::Integer(-1));
        }
    };
    service.children_of("gpus").into_iter().for_each(count_all);
    let path = ["deploy", "resources", "reservations"];
    if let Some(reservations) = path.iter().try_fold(&mut *service, |item, key| item.get_mut(key)) {
        reservations.children_of("devices").into_iter().for_each(count_all);
    }
    for key in ["dns", "env_file"] {
        if let Some(ComposeItem { content: ItemContent::List(items), .. }) = service.get_mut(key) {
            items.retain(|item| item.text() != Some(""));
        }
    }
    sort_hosts(service);
    for option in
        service.get_mut("provider").map(|provider| provider.children_of("options")).unwrap_or_default()
    {
        let values = if option.items().is_empty() { std::slice::from_ref(&*option) } else { option.items() };
        let values = values.iter().filter_map(|value| Some(value.at.item(value.spelled()?)));
        option.content = ItemContent::List(values.collect());
    }
}

fn sort_hosts(owner: &mut ComposeItem) {
    if let Some(ComposeItem { content: ItemContent::List(hosts), .. }) = owner.get_mut("extra_hosts") {
        hosts.sort_by(|one, other| one.text().cmp(&other.text()));
    }
}

/// A service depends on those whose namespaces or volumes it uses, and on those that it links to.
fn add_dependencies(service: &mut ComposeItem) {
    let first_part =
        |item: &ComposeItem| item.text().and_then(|text| text.split(':').next()).map(str::to_owned);
    let mut implied = Vec::new();
    for link in service.items_of("links") {
        implied.extend(first_part(link).map(|name| (name, link.at.clone(), true)));
    }
    for mode in ["network_mode", "ipc", "pid", "uts"].iter().filter_map(|key| service.get(key)) {
        let name = mode.text().and_then(|text| text.strip_prefix("service:"));
        implied.extend(name.map(|name| (name.to_owned(), mode.at.clone(), true)));
    }
    for source in service.items_of("volumes_from") {
        let name = first_part(source).filter(|name| name != "container");
        implied.extend(name.map(|name| (name, source.at.clone(), false)));
    }
    for (name, at, restarts) in implied {
        let dependency = at.map([("condition", "service_started".into()), ("restart", restarts.into())]);
        service.or_set("depends_on", empty_map()).entries_mut().entry(name).or_insert(dependency);
    }
    for dependency in service.children_of("depends_on") {
        dependency.or_set("required", true);
    }
}

fn complete_build(service: &mut ComposeItem, reader: &mut ProjectReader<'_>) -> ComposeResult {
    let Some(build) = service.get_mut("build") else { return Ok(()) };
    build.or_set("context", absolute(".", &reader.scopes[build.at.scope].directory, None));
    if build.get("dockerfile_inline").is_none() {
        build.or_set("dockerfile", "Dockerfile");
    }
    if let Some(arguments) = build.get_mut("args") {
        inherit(arguments, reader)?;
        arguments.entries_mut().retain(|_, value| !value.is_null());
    }
    if let Some(ssh) = build.get_mut("ssh") {
        let keys = ssh.entries().iter().map(|(id, path)| match path.text().filter(|path| !path.is_empty()) {
            Some(text) => path.at.item(format!("{id}={text}")),
            None => path.at.item(id.as_str()),
        });
        ssh.content = ItemContent::List(keys.collect());
    }
    sort_hosts(build);
    Ok(())
}

/// Gives the names without a value those of the project's variables.
fn inherit(variables: &mut ComposeItem, reader: &mut ProjectReader<'_>) -> ComposeResult {
    for (name, item) in variables.entries_mut().iter_mut().filter(|(_, item)| item.is_null()) {
        if let Some(value) = reader.scopes[item.at.scope].variables.get(name) {
            reader.tally.allowance.spend(value.len(), &item.at)?;
            item.content = value.as_str().into();
        }
    }
    Ok(())
}

/// Folds `env_file` into `environment` and `label_file` into `labels`, whose own entries win.
fn read_variables(service: &mut ComposeItem, reader: &mut ProjectReader<'_>) -> ComposeResult {
    if let Some(environment) = service.get_mut("environment") {
        inherit(environment, reader)?;
    }
    let files = [("environment", service.take("env_file")), ("labels", service.get("label_file").cloned())];
    for (key, files) in files {
        let Some(files) = files else { continue };
        let own = service.entries_of(key).iter();
        let own: VariableMap =
            own.filter_map(|(name, value)| Some((name.clone(), value.spelled()?))).collect();
        let mut defined = VariableMap::new();
        for file in files.items() {
            let variables = reader.scopes[file.at.scope].variables.clone();
            reader.env_file(file, &[&variables, &own], &mut defined)?;
        }
        let entries = service.or_set(key, empty_map()).entries_mut();
        for (name, value) in defined {
            entries.entry(name).or_insert_with(|| files.at.item(value));
        }
    }
    Ok(())
}

/// The names in a section such as `volumes` that a service uses, each with the value that names it.
pub(super) fn references<'a>(service: &'a ComposeItem, section: &str) -> Vec<(&'a str, &'a ComposeItem)> {
    let of_build = service.get("build").map_or(&[][..], |build| build.items_of(section));
    let sources = service.items_of(section).iter().chain(of_build);
    let sources = sources.filter(|entry| section != "volumes" || entry.text_of("type") == "volume");
    let sources = sources.map(|entry| (entry.text_of("source"), entry)).filter(|(name, _)| !name.is_empty());
    service.entries_of(section).iter().map(|(name, entry)| (name.as_str(), entry)).chain(sources).collect()
}

/// Removes the networks, volumes, secrets, configs and models that no service uses.
pub(super) fn remove_unused(project: &mut ComposeItem) {
    for section in RESOURCES {
        let used = project.entries_of("services").values().flat_map(|service| references(service, section));
        let routes = project.entries_of("services").values().filter_map(|service| service.get("x-routes"));
        let routes =
            routes.flat_map(|routes| routes.items().iter().chain([routes])).filter(|_| section == "secrets");
        let passwords = routes.filter_map(|route| route.find(&["basicAuth", "secret"])?.text());
        let used: BTreeSet<String> = used.map(|(name, _)| name).chain(passwords).map(str::to_owned).collect();
        if let Some(resources) = project.get_mut(section) {
            resources.entries_mut().retain(|name, _| used.contains(name));
        }
    }
}
