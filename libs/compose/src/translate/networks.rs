//! Puts services into the cluster network, under the names by which the others know them.

use std::collections::{BTreeMap, BTreeSet};

use spec::app::{Network, NetworkMode};

use super::draft::AppDraft;
use super::names::segment;
use super::options::SHARED_NAMESPACE;
use super::setting::Setting;

pub(super) fn read(root: &Setting<'_>, drafts: &mut [AppDraft<'_>]) {
    let mut aliases: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for link in drafts.iter().flat_map(|draft| draft.service.get("links").texts()) {
        let (service, alias) = link.split_once(':').unwrap_or((&link, &link));
        aliases.entry(service.to_owned()).or_default().insert(alias.to_owned());
    }
    for draft in drafts.iter_mut() {
        let linked = aliases.remove(&draft.name).unwrap_or_default();
        join(draft, linked);
    }
    let joined = drafts.iter().map(|draft| draft.service.get("networks").entries());
    let joined: Vec<BTreeSet<String>> =
        joined.map(|all| all.into_iter().map(|(name, _)| name).collect()).collect();
    let joined: Vec<_> = joined.into_iter().filter(|networks| !networks.is_empty()).collect();
    if joined.iter().any(|one| joined.iter().any(|other| one.is_disjoint(other))) {
        root.get("networks").warn("separate nothing: all services of a project can reach each other");
    }
    for (name, network) in root.get("networks").entries() {
        if joined.iter().any(|networks| networks.contains(&name)) {
            review(&network);
        }
    }
}

fn join(draft: &mut AppDraft<'_>, mut names: BTreeSet<String>) {
    let service = draft.service.clone();
    names
        .extend([service.get("container_name").text(), service.get("hostname").text()].into_iter().flatten());
    names.insert(draft.name.clone());
    for (_, network) in service.get("networks").entries() {
        names.extend(network.get("aliases").texts());
        for key in ["ipv4_address", "ipv6_address"] {
            network.get(key).refuse("tasks change their addresses, so use the name of the service");
        }
        for key in ["priority", "gw_priority", "interface_name", "driver_opts"] {
            network.get(key).ignore("a container has one interface");
        }
    }
    service.get("external_links").ignore("names are those of the project's own services");
    let mode = service.get("network_mode");
    match mode.text().as_deref() {
        Some("host") => {
            return draft.app.networks.push(Network {
                mode: NetworkMode::Host,
                name: None,
                labels: BTreeMap::new(),
            });
        }
        Some("none") => return draft.parameter("network", "none"),
        Some(shared) if shared.contains(':') => mode.refuse(SHARED_NAMESPACE),
        _ => mode.ignore("the service joins the network of the project"),
    }
    // The last part of the id is a name in any case.
    let names: BTreeSet<String> = names.iter().map(|name| name.to_ascii_lowercase()).collect();
    let names: Vec<String> = names.into_iter().filter(|name| *name != segment(&draft.name)).collect();
    let mut network =
        Network { mode: NetworkMode::Container, name: Some("gantry".into()), labels: BTreeMap::new() };
    if !names.is_empty() {
        network.labels.insert("GANTRY_ALIASES".into(), names.join(","));
    }
    draft.app.networks.push(network);
}

fn review(network: &Setting<'_>) {
    if network.get("external").flag() {
        network.warn("is not shared: the names of services work only within their project");
    }
    if network.get("internal").flag() {
        network.get("internal").ignore("services can reach other networks");
    }
    if network.get("enable_ipv6").flag() {
        network.get("enable_ipv6").ignore("the cluster network has IPv4 only");
    }
    if network.get("driver").text().is_some_and(|driver| !["bridge", "overlay"].contains(&driver.as_str())) {
        network
            .get("driver")
            .refuse("services join the cluster network, or that of the machine with `network_mode: host`");
    }
    for key in ["ipam", "driver_opts", "labels"] {
        network.get(key).ignore("services join the cluster network");
    }
}
