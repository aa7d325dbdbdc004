//! Rules about networks and ports (marathon.md sections 2.4 and 2.6).

use std::collections::BTreeSet;

use super::{Findings, ValidationInput};
use crate::app::model::*;
use crate::limits::PORTS_MAX;
use crate::validation::violation::all_distinct;

pub(super) fn networks(subject: ValidationInput<'_>, found: &mut Findings) {
    let networks = subject.app.networks();
    let of = |mode| networks.iter().filter(move |network| network.mode == mode);
    let plain = of(NetworkMode::Host).all(|network| network.name.is_none() && network.labels.is_empty());
    found.require(plain, "/networks", "Host networks may not have names or labels");
    let unnamed = of(NetworkMode::Bridge).all(|network| network.name.is_none());
    found.require(unnamed, "/networks", "Bridge networks may not have names");
    let one_unnamed = of(NetworkMode::Container).filter(|network| network.name.is_none()).count() < 2;
    let names = all_distinct(networks.iter().filter_map(|network| network.name.as_ref()));
    found.require(one_unnamed && names, "/networks", "Duplicate networks are not allowed");
    let single = networks.len() == 1 || networks.len() == of(NetworkMode::Container).count();
    let message = "May specify a single host network, single bridge network, or else 1-to-n \
                   container networks";
    found.require(single, "/networks", message);
    let named = of(NetworkMode::Container).all(|network| network.name.is_some());
    let message = "Network name must be specified when container network is selected.";
    found.require(named, "/networks", message);
}

pub(super) fn ports(subject: ValidationInput<'_>, found: &mut Findings) {
    let definitions = subject.app.port_definitions.as_deref().unwrap_or_default();
    let mappings = subject.app.port_mappings().unwrap_or_default();
    let fits = found.at_most(PORTS_MAX, definitions.len(), "/portDefinitions", "ports")
        && found.at_most(PORTS_MAX, mappings.len(), "/container/portMappings", "ports");
    if !fits {
        return;
    }
    let names = all_distinct(definitions.iter().filter_map(|definition| definition.name.as_ref()));
    found.require(names, "/portDefinitions", "Port names must be unique.");
    let fixed = definitions.iter().map(|definition| definition.port).filter(|port| *port != 0);
    found.require(all_distinct(fixed), "/portDefinitions", "Ports must be unique.");
    let names = all_distinct(mappings.iter().filter_map(|mapping| mapping.name.as_ref()));
    found.require(names, "/container/portMappings", "Port names must be unique.");
    mapping_networks(subject, "/container/portMappings", mappings, found);
}

/// Checks that port mappings refer to existing networks (marathon.md section 2.4).
pub(super) fn mapping_networks(
    subject: ValidationInput<'_>,
    at: &str,
    mappings: &[PortMapping],
    found: &mut Findings,
) {
    if mappings.is_empty() {
        return;
    }
    let networks = subject.app.networks();
    let containers = networks.iter().filter(|network| network.mode == NetworkMode::Container);
    let several = containers.count() > 1;
    let names: BTreeSet<&str> = networks.iter().filter_map(|network| network.name.as_deref()).collect();
    let listed: Vec<&str> = networks.iter().filter_map(|network| network.name.as_deref()).collect();
    let unknown = format!("is not one of ({})", listed[..listed.len().min(LISTED_MAX)].join(","));
    for (n, mapping) in mappings.iter().enumerate() {
        let at = format!("{at}({n})");
        let clear = mapping.host_port.is_none() || mapping.network_names.len() == 1;
        found.require(!several || clear, at.as_str(), ONE_NETWORK);
        for (m, name) in mapping.network_names.iter().enumerate() {
            let known = names.contains(name.as_str());
            found.require(known, format!("{at}/networkNames({m})"), unknown.as_str());
        }
    }
}

/// Maximum number of names that a message lists.
const LISTED_MAX: usize = 32;
const ONE_NETWORK: &str = "networkNames must be a single item list when hostPort is specified and more than \
                           1 container network is defined";
