//! Puts services into the cluster network, under the names by which the others know them.

use std::collections::{BTreeMap, BTreeSet};

use spec::app::cluster_network::{
    ALIASES_LABEL, DIRECT_PORTS_LABEL, INTERNAL_LABEL, NAMESPACE_LABEL, NETWORK_NAMES, REPLICAS_LABEL,
    SEGMENTS_LABEL, SEGMENTS_MAX,
};
use spec::app::{Network, NetworkMode};

use super::definition::SharedMount;
use super::draft::{AppDraft, push_unique};
use super::names::{PROJECT_LABEL, segment};
use super::setting::Setting;

pub(super) fn read(root: &Setting<'_>, drafts: &mut [AppDraft<'_>]) {
    let mut aliases: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for link in drafts.iter().flat_map(|draft| draft.service.get("links").texts()) {
        let (service, alias) = link.split_once(':').unwrap_or((&link, &link));
        aliases.entry(service.to_owned()).or_default().insert(alias.to_owned());
    }
    for draft in drafts.iter_mut() {
        let linked = aliases.remove(&draft.name).unwrap_or_default();
        let mode = draft.service.get("network_mode");
        match mode.text().as_deref() {
            Some(mode @ ("host" | "none")) => stay_outside(draft, mode),
            Some(shared) if shared.contains(':') => {}
            _ => {
                mode.ignore("the service joins the networks of the project");
                join(root, draft, linked);
            }
        }
        draft.service.get("container_name").accept();
        draft.service.get("external_links").ignore("on a shared network, use the other service's own name");
    }
    (0..drafts.len()).for_each(|user| share_namespace(drafts, user));
    for (name, network) in root.get("networks").entries() {
        if drafts.iter().any(|draft| draft.service.value["networks"].get(&name).is_some()) {
            review(&network);
        }
    }
}

fn stay_outside(draft: &mut AppDraft<'_>, mode: &str) {
    match mode {
        "host" => {
            draft.app.networks.push(Network { mode: NetworkMode::Host, name: None, labels: BTreeMap::new() })
        }
        _ => draft.parameter("network", mode),
    }
}

fn cluster_network(labels: BTreeMap<String, String>) -> Network {
    Network { mode: NetworkMode::Container, name: Some(NETWORK_NAMES[0].into()), labels }
}

/// Each network becomes a segment with the name that it has in Docker, by which other projects refer to it.
fn join(root: &Setting<'_>, draft: &mut AppDraft<'_>, mut names: BTreeSet<String>) {
    let service = draft.service.clone();
    let project = &draft.app.labels[PROJECT_LABEL];
    names.extend(["container_name", "hostname"].into_iter().filter_map(|key| service.get(key).text()));
    names.insert(draft.name.clone());
    let mut names: BTreeSet<String> = names.iter().map(|name| name.to_ascii_lowercase()).collect();
    // The last part of the id is a name in any case.
    names.remove(&segment(&draft.name));
    let mut labels = BTreeMap::from([
        (ALIASES_LABEL.to_owned(), Vec::from_iter(names).join(",")),
        (REPLICAS_LABEL.to_owned(), format!("{project}-{}", draft.name)),
    ]);
    let mut segments = Vec::new();
    let mut internal = Vec::new();
    for (key, network) in service.get("networks").entries() {
        let declared = root.get("networks").get(&key);
        let name = declared.get("name").text().unwrap_or_else(|| format!("{project}_{key}"));
        if name == "host" {
            return network.reject("is the machine's own network: write `network_mode: host`");
        } else if name.contains(',') || name.trim() != name || !(1..=255).contains(&name.len()) {
            declared.reject("needs a name of up to 255 characters, without commas or outer spaces");
        }
        labels.insert(format!("{ALIASES_LABEL}.{name}"), network.get("aliases").texts().join(","));
        internal.extend(declared.get("internal").flag().then(|| name.clone()));
        segments.push(name);
        for key in ["ipv4_address", "ipv6_address"] {
            network.get(key).refuse("tasks change their addresses, so use the name of the service");
        }
        for key in ["priority", "gw_priority", "interface_name", "driver_opts"] {
            network.get(key).ignore("a container has one interface");
        }
    }
    if segments.len() > SEGMENTS_MAX {
        service.get("networks").reject(format!("may have at most {SEGMENTS_MAX} entries"));
    }
    labels.insert(SEGMENTS_LABEL.to_owned(), segments.join(","));
    labels.insert(INTERNAL_LABEL.to_owned(), internal.join(","));
    if !internal.is_empty() && internal == segments {
        super::ports::unpublish(draft);
    } else if !draft.app.routes.is_empty() && draft.app.autoscale.is_none() {
        // Autoscaling needs the load balancer to spread connections over all machines.
        labels.insert(DIRECT_PORTS_LABEL.to_owned(), true.to_string());
    }
    labels.retain(|_, value| !value.is_empty());
    draft.app.networks.push(cluster_network(labels));
}

/// Reads a `network_mode` that names another service, or the container of one.
fn share_namespace(drafts: &mut [AppDraft<'_>], user: usize) {
    let mode = drafts[user].service.get("network_mode");
    let mode_of = |index: usize| drafts[index].service.get("network_mode").text().unwrap_or_default();
    if !mode_of(user).contains(':') {
        return;
    }
    let named_by = |index: &usize| {
        drafts.iter().position(|other| match mode_of(*index).split_once(':') {
            Some(("service", name)) => other.name == name,
            Some(("container", name)) => other.service.value["container_name"] == name,
            _ => false,
        })
    };
    let mut chain = std::iter::successors(Some(user), named_by).take(drafts.len());
    let Some(owner) = chain.find(|index| !mode_of(*index).contains(':')) else {
        return mode.refuse("it must name a service of this project that has a network of its own");
    };
    if let outside @ ("host" | "none") = mode_of(owner).as_str() {
        return stay_outside(&mut drafts[user], outside);
    }
    let app = &drafts[owner].app;
    if app.instances > Some(1) || app.autoscale.is_some() || app.per_agent || drafts[user].is_global() {
        return mode.refuse("the other service must have a single task, and neither can be global");
    }
    let id = app.id.clone();
    // `service:` has implied the dependency already.
    if drafts[user].service.value["depends_on"].get(&drafts[owner].name).is_none() {
        drafts[user].app.dependencies.push(id.clone());
    }
    drafts[user].app.networks.push(cluster_network([(NAMESPACE_LABEL.to_owned(), id)].into()));
    // An empty volume keeps both on one machine.
    let name = anchor_name(&drafts[owner].name);
    let anchor =
        SharedMount { target: format!("/.gantry/{name}"), name, no_copy: true, ..SharedMount::default() };
    for index in [owner, user] {
        push_unique(&mut drafts[index].app.shared_volumes, anchor.clone());
        // Two tasks at a time would compete for the namespace and its ports.
        drafts[index].writes_data = true;
    }
}

pub(super) fn anchor_name(owner: &str) -> String {
    format!("network.{}", segment(owner))
}

fn review(network: &Setting<'_>) {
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
