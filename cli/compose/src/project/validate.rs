//! The rules that involve several keys: what is referred to exists, nothing contradicts itself, and there is an order to
//! start in.

use std::collections::{BTreeMap, BTreeSet};

use super::complete::references;
use super::schema::RESOURCES;
use super::tree::{ComposeItem, ItemContent, ItemMap};
use crate::error::{ComposeResult, excerpt, suggestion};

pub(super) fn validate(project: &ComposeItem, disabled: &ItemMap) -> ComposeResult {
    check_resources(project)?;
    let services = project.entries_of("services");
    let mut containers = BTreeMap::new();
    for (name, service) in services {
        check_references(service, project, disabled)?;
        check_service(service)?;
        check_limits(service)?;
        check_mounts(service)?;
        if let Some(container) = service.get("container_name")
            && let Some(other) = containers.insert(container.text(), name)
        {
            return Err(container.at.error(format_args!("the service {other} has the same container name")));
        }
    }
    check_order(services)
}

fn check_resources(project: &ComposeItem) -> ComposeResult {
    for volume in
        project.entries_of("volumes").values().filter(|volume| volume.flag_of("external") == Some(true))
    {
        if let Some(other) = ["driver", "driver_opts", "labels"].iter().find_map(|key| volume.get(key)) {
            return Err(other.at.error("an external volume takes only a name"));
        }
    }
    let sections =
        [("secrets", &["file", "environment"][..]), ("configs", &["file", "environment", "content"])];
    for (section, sources) in sections {
        for resource in project.entries_of(section).values() {
            let count = sources.iter().filter_map(|key| resource.get(key)).count();
            let is_elsewhere = resource.flag_of("external") == Some(true) || resource.get("driver").is_some();
            if count > 1 || (count == 0 && !is_elsewhere) {
                return Err(resource
                    .at
                    .error(format_args!("expected exactly one of {}", sources.join(", "))));
            }
        }
    }
    Ok(())
}

fn check_references(service: &ComposeItem, project: &ComposeItem, disabled: &ItemMap) -> ComposeResult {
    for section in RESOURCES {
        let defined = project.entries_of(section);
        let mut used = references(service, section).into_iter();
        if let Some((name, entry)) = used.find(|(name, _)| !defined.contains_key(*name)) {
            let advice = if section == "volumes" && name.contains('/') {
                "; a relative path has to begin with ./".to_owned()
            } else {
                suggestion(name, defined.keys().map(String::as_str))
            };
            let name = excerpt(name);
            return Err(entry
                .at
                .error(format_args!("{name:?} is not defined in the top-level {section}{advice}")));
        }
    }
    let services = project.entries_of("services");
    for (name, dependency) in service.entries_of("depends_on") {
        match disabled.get(name) {
            Some(other) if dependency.flag_of("required") == Some(true) => {
                let profile =
                    other.items_of("profiles").first().and_then(ComposeItem::text).unwrap_or_default();
                let message =
                    format!("the service {name} is in an inactive profile; add --profile {profile}");
                return Err(dependency.at.error(message));
            }
            None if !services.contains_key(name) => {
                let advice = suggestion(name, services.keys().map(String::as_str));
                return Err(dependency
                    .at
                    .error(format_args!("there is no service {:?}{advice}", excerpt(name))));
            }
            _ => {}
        }
    }
    for context in
        service.find(&["build", "additional_contexts"]).iter().flat_map(|contexts| contexts.children())
    {
        if let Some(name) = context.text().and_then(|text| text.strip_prefix("service:"))
            && services.get(name).or(disabled.get(name)).and_then(|other| other.get("build")).is_none()
        {
            return Err(context
                .at
                .error(format_args!("there is no service {:?} with a build", excerpt(name))));
        }
    }
    Ok(())
}

fn check_service(service: &ComposeItem) -> ComposeResult {
    let refuse = |keys: &[&str], message: &str| Err(service.find(keys).unwrap_or(service).at.error(message));
    if service.text_of("image").is_empty() && service.get("build").or(service.get("provider")).is_none() {
        return refuse(&["image"], "a service needs an image or a build");
    }
    if let Some(build) = service.get("build") {
        if !build.text_of("dockerfile").is_empty() && !build.text_of("dockerfile_inline").is_empty() {
            return refuse(&["build", "dockerfile_inline"], "cannot be combined with dockerfile");
        }
        let platforms = build.items_of("platforms");
        if !platforms.is_empty() && service.get("platform").is_some_and(|own| !platforms.contains(own)) {
            return refuse(&["platform"], "is not among build.platforms");
        }
    }
    if !service.text_of("network_mode").is_empty() && !service.entries_of("networks").is_empty() {
        return refuse(&["network_mode"], "cannot be combined with networks");
    }
    let test = service.find(&["healthcheck", "test"]).and_then(|test| test.items().first()?.text());
    if test.is_some_and(|kind| !["CMD", "CMD-SHELL", "NONE"].contains(&kind)) {
        return refuse(&["healthcheck", "test"], "the list has to begin with CMD, CMD-SHELL or NONE");
    }
    let policy = service.get("pull_policy").and_then(ComposeItem::text).unwrap_or("missing");
    let is_interval = policy.strip_prefix("every_").and_then(super::units::duration).is_some();
    if !is_interval
        && !["always", "never", "build", "missing", "refresh", "daily", "weekly"].contains(&policy)
    {
        return refuse(
            &["pull_policy"],
            "expected always, never, build, missing, daily, weekly or every_DURATION",
        );
    }
    if let Some(name) = service.get("container_name").and_then(ComposeItem::text) {
        let is_part = |pair: &[u8]| {
            pair[0].is_ascii_alphanumeric() && (pair[1].is_ascii_alphanumeric() || b"_.-".contains(&pair[1]))
        };
        if !name.as_bytes().windows(2).any(is_part) {
            return refuse(&["container_name"], "expected a name of at least two letters or digits");
        }
        let replicas = service.get("scale").or(service.find(&["deploy", "replicas"]));
        if replicas.is_some_and(|replicas| matches!(replicas.content, ItemContent::Integer(2..))) {
            return refuse(&["container_name"], "several replicas cannot have one name; remove this key");
        }
    }
    for port in service.items_of("ports") {
        if port
            .get("host_ip")
            .and_then(ComposeItem::text)
            .is_some_and(|ip| ip.parse::<std::net::IpAddr>().is_err())
        {
            return Err(port.at.error("host_ip has to be an IP address"));
        }
    }
    let reserved =
        service.find(&["deploy", "resources", "reservations", "devices"]).map_or(&[][..], ComposeItem::items);
    if let Some(request) = reserved.iter().find(|request| request.get("capabilities").is_none()) {
        return Err(request.at.error("the key capabilities is missing"));
    }
    let mut requests = reserved.iter().chain(service.items_of("gpus"));
    match requests.find(|request| request.get("count").and(request.get("device_ids")).is_some()) {
        Some(request) => Err(request.at.error("count cannot be combined with device_ids")),
        None => Ok(()),
    }
}

/// A limit that is given both in the service and under `deploy` has to be the same.
fn check_limits(service: &ComposeItem) -> ComposeResult {
    for keys in [&["scale"][..], &["deploy", "replicas"], &["healthcheck", "retries"], &["cpu_count"]] {
        if let Some(ComposeItem { content: ItemContent::Integer(..0), at, .. }) = service.find(keys) {
            return Err(at.error("cannot be negative"));
        }
    }
    if let Some((scale, replicas)) = service.get("scale").zip(service.find(&["deploy", "replicas"]))
        && scale != replicas
    {
        return Err(scale.at.error("differs from deploy.replicas"));
    }
    let pairs = [
        ("cpus", "limits", "cpus"),
        ("mem_limit", "limits", "memory"),
        ("pids_limit", "limits", "pids"),
        ("mem_reservation", "reservations", "memory"),
    ];
    for (key, section, other) in pairs {
        if let Some(own) = service.get(key).filter(|own| own.spelled().as_deref() != Some("0"))
            && let Some(resources) = service.find(&["deploy", "resources", section])
            && resources.get(other) != Some(own)
        {
            return Err(own
                .at
                .error(format_args!("deploy.resources.{section}.{other} has to have the same value")));
        }
    }
    Ok(())
}

fn check_mounts(service: &ComposeItem) -> ComposeResult {
    let in_memory =
        service.items_of("tmpfs").iter().filter_map(|entry| Some((entry.text()?.split(':').next()?, entry)));
    let mounts = service.items_of("volumes").iter().map(|mount| (mount.text_of("target"), mount));
    let mut targets = BTreeMap::new();
    for (target, entry) in in_memory.chain(mounts) {
        if entry.text_of("type") == "bind" && entry.text_of("source").is_empty() {
            return Err(entry.at.error("a bind mount needs a source"));
        }
        if let Some(other) = targets.insert(target, entry) {
            return Err(entry.at.error(format_args!(
                "{} is already mounted by {}",
                excerpt(target),
                other.at.key
            )));
        }
    }
    Ok(())
}

/// Searches depth first, with a stack of its own, since a chain of dependencies may be as long as the project.
fn check_order(services: &ItemMap) -> ComposeResult {
    let (mut entered, mut finished) = (BTreeSet::new(), BTreeSet::new());
    for (root, service) in services {
        entered.insert(root);
        let mut path = vec![(root, service.entries_of("depends_on").iter())];
        while let Some((name, dependencies)) = path.last_mut() {
            let Some((next, dependency)) = dependencies.next() else {
                finished.insert(*name);
                path.pop();
                continue;
            };
            let Some(service) = services.get(next).filter(|_| !finished.contains(next)) else { continue };
            if !entered.insert(next) {
                let cycle = path.iter().map(|(name, _)| name.as_str()).skip_while(|name| name != next);
                let cycle = cycle.chain([next.as_str()]).collect::<Vec<_>>().join(" -> ");
                return Err(dependency.at.error(format_args!("the services depend on each other: {cycle}")));
            }
            path.push((next, service.entries_of("depends_on").iter()));
        }
    }
    Ok(())
}
