//! Fills in the defaults of a complete definition that depend on other fields: ports by network mode,
//! strategies by volumes, the role (marathon.md sections 2.1, 2.4 and 2.6).

use std::collections::BTreeMap;

use crate::app::context::AppRoles;
use crate::app::model::*;
use crate::app::raw::HalfStrategy;
use crate::app::raw::{RawApp, RawContainer};
use crate::validation::features::Features;

/// Fills in everything that validation needs, after the deprecated fields are gone.
pub(in crate::app) fn complete(raw: &mut RawApp, features: &Features, roles: &AppRoles) {
    networks(raw, features);
    if raw.pod.is_some() {
        super::pod::flatten(raw);
    } else {
        ports(raw);
        health_checks(raw);
        readiness_codes(raw);
    }
    members(raw);
    strategies(raw);
    raw.role.get_or_insert_with(|| roles.default.clone());
}

fn networks(raw: &mut RawApp, features: &Features) {
    let networks = raw.networks.get_or_insert_default();
    if networks.is_empty() {
        networks.push(Network { mode: NetworkMode::Host, name: None, labels: BTreeMap::new() });
    }
    for network in networks.iter_mut().filter(|network| network.mode == NetworkMode::Container) {
        network.name = network.name.take().or_else(|| features.default_network_name.clone());
    }
}

/// Fills in ports by the table of marathon.md section 2.4.
fn ports(raw: &mut RawApp) {
    if raw.networks().iter().any(|network| network.mode == NetworkMode::Host) {
        raw.container.iter_mut().for_each(|container| container.port_mappings = None);
        raw.port_definitions.get_or_insert_with(|| vec![default_definition()]);
        return;
    }
    let declared = raw.port_definitions.take().map_or(0, |definitions| definitions.len());
    let bridged = raw.networks().iter().any(|network| network.mode == NetworkMode::Bridge);
    match raw.container.as_mut() {
        Some(container) => mappings(container, declared),
        None => mappings(raw.container.insert(RawContainer::bare()), 0),
    }
    let container = raw.container.iter_mut().flat_map(|container| container.port_mappings.iter_mut());
    for mapping in container.flatten().filter(|_| bridged) {
        mapping.host_port.get_or_insert(0);
    }
    raw.require_ports = Some(false);
}

/// Adds a mapping for each port that was declared in the form of host mode; only their number counts.
fn mappings(container: &mut RawContainer, declared: usize) {
    let mappings = container.port_mappings.get_or_insert_with(|| vec![mapping(Some(DEFAULT_PORT_NAME))]);
    while mappings.len() < declared {
        mappings.push(mapping(None));
    }
}

fn mapping(name: Option<&str>) -> PortMapping {
    PortMapping {
        container_port: 0,
        host_port: None,
        labels: BTreeMap::new(),
        name: name.map(str::to_owned),
        protocol: Protocol::Tcp,
        service_port: 0,
        network_names: Vec::new(),
    }
}

fn default_definition() -> PortDefinition {
    let name = Some(DEFAULT_PORT_NAME.to_owned());
    PortDefinition { labels: BTreeMap::new(), name, port: 0, protocol: Protocol::Tcp }
}

/// A check without a port uses the first one (marathon.md section 2.8).
fn health_checks(raw: &mut RawApp) {
    let has_ports = raw.port_count() > 0;
    for check in raw.health_checks.iter_mut().flatten() {
        let asks_port = check.protocol != HealthProtocol::Command;
        if has_ports && asks_port && check.port.is_none() && check.port_index.is_none() {
            check.port_index = Some(0);
        }
    }
}

fn readiness_codes(raw: &mut RawApp) {
    for check in raw.readiness_checks.iter_mut().flatten() {
        if check.http_status_codes_for_ready.is_empty() {
            check.http_status_codes_for_ready.push(200);
        }
    }
}

/// Members have numbers and a machine each, and are updated one at a time.
fn members(raw: &mut RawApp) {
    if raw.members != Some(true) {
        return;
    }
    raw.indexed.get_or_insert(true);
    raw.upgrade_strategy.get_or_insert(UpgradeStrategy::new(0.0, 1.0));
    let (constraints, apart) = (raw.constraints.get_or_insert_default(), ["hostname", "UNIQUE"]);
    if !constraints.iter().any(|constraint| *constraint == apart) {
        constraints.push(apart.map(str::to_owned).into());
    }
}

/// Apps with persistent volumes cannot run two tasks on one volume, not even during an upgrade. Nor can two tasks have the
/// same index.
fn strategies(raw: &mut RawApp) {
    let resident = raw.has_persistent_volumes();
    if resident {
        raw.residency.get_or_insert(Residency {
            relaunch_escalation_timeout_seconds: 3600,
            task_lost_behavior: TaskLostBehavior::WaitForever,
        });
    }
    let alone = raw.residency.is_some() || raw.has_external_volumes() || raw.indexed == Some(true);
    let shared = raw.shared_volumes.as_deref().unwrap_or_default();
    let (over, healthy) = match alone {
        // Few programs can share their files with a second copy of themselves.
        _ if shared.iter().any(|volume| !volume.read_only) => (0.0, 0.0),
        true => (0.0, 0.5),
        false => (1.0, 1.0),
    };
    let resident = resident || !shared.is_empty();
    let upgrade = raw.upgrade_strategy.get_or_insert_with(|| UpgradeStrategy::new(over, healthy));
    match raw.half_strategy.take() {
        Some(HalfStrategy::OverCapacity(share)) => upgrade.maximum_over_capacity = share,
        Some(HalfStrategy::HealthCapacity(share)) => upgrade.minimum_health_capacity = share,
        None => {}
    }
    // No agent has room for a second one. Many documents name Marathon's default, so another number is no error.
    if raw.per_agent == Some(true) {
        upgrade.maximum_over_capacity = 0.0;
    }
    let unreachable = unreachable_strategy(resident, raw.indexed == Some(true), raw.stop_after_seconds);
    raw.unreachable_strategy.get_or_insert(unreachable);
}

/// Returns Marathon's part of `unreachableStrategy` for apps that do not name it. A lost machine may only be cut off, and its
/// tasks run on. So no other task gets their index, unless the document says when they end (`stopAfterSeconds`, also 0).
pub(in crate::app) fn unreachable_strategy(
    is_resident: bool,
    is_indexed: bool,
    stop_after_seconds: Option<u32>,
) -> UnreachableStrategy {
    if is_resident || is_indexed && stop_after_seconds.is_none() {
        return UnreachableStrategy::Disabled;
    }
    UnreachableStrategy::Enabled {
        inactive_after_seconds: 0,
        expunge_after_seconds: 0,
        stop_after_seconds: None,
    }
}
