//! The elements that tasks and containers have in the sets of the firewall's table. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use base::ids::TaskId;
use feed::NetworkRows;
use ring::digest::{SHA256, digest};
use spec::policy::ALL;
use spec::wire::network::{NetworkContainer, NetworkTable};

use super::GuardedTask;

/// The number that stands for a top-level group.
type GroupMark = u32;

/// An element of one of the sets. The variants are named after them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Element {
    /// A dynamic port of a task.
    Closed(u16),
    /// A port that a task has published.
    Published(u16),
    /// The control group of a task on the host network.
    Groups(u64, GroupMark),
    /// The address of a container in a network of the Engine.
    Bridged(Ipv4Addr, GroupMark),
    /// A container of the cluster network, and a group that may call it.
    Allowed(Ipv4Addr, GroupMark),
    /// A container of the cluster network that every group may call.
    OpenToAll(Ipv4Addr),
}

impl Element {
    /// Returns the name of its set, and its key and value as the kernel has them.
    pub(super) fn encode(self) -> (&'static str, Vec<u8>, Option<[u8; 4]>) {
        match self {
            Self::Closed(port) => ("closed", port.to_be_bytes().into(), None),
            Self::Published(port) => ("published", port.to_be_bytes().into(), None),
            Self::Groups(id, group) => ("groups", id.to_ne_bytes().into(), Some(group.to_ne_bytes())),
            Self::Bridged(ip, group) => ("bridged", ip.octets().into(), Some(group.to_ne_bytes())),
            Self::Allowed(ip, group) => ("allowed", [ip.octets(), group.to_ne_bytes()].concat(), None),
            Self::OpenToAll(ip) => ("open_to_all", ip.octets().into(), None),
        }
    }
}

/// Returns the number of a group in the table with this name. It is the same after a restart of the agent. Users don't know the
/// name, so they can't choose a group that has the number of another.
fn mark(table: &str, group: &str) -> GroupMark {
    let hash = digest(&SHA256, format!("{table}{group}").as_bytes());
    GroupMark::from_le_bytes(*hash.as_ref().first_chunk().expect("a hash has 32 bytes"))
}

/// Returns the elements of this machine's tasks.
pub(super) fn of_tasks(table: &str, tasks: &BTreeMap<TaskId, Arc<GuardedTask>>) -> BTreeSet<Element> {
    let mut marks = BTreeMap::new();
    let mut elements = Vec::new();
    // A map takes one value for each key, and the Engine may give an address away before the end of its container is known.
    let mut bridged = BTreeMap::new();
    for task in tasks.values() {
        let group = *marks.entry(&task.group).or_insert_with(|| mark(table, &task.group));
        elements.extend(task.ports.closed.iter().copied().map(Element::Closed));
        elements.extend(task.ports.published.iter().copied().map(Element::Published));
        elements.extend(task.cgroup.map(|id| Element::Groups(id, group)));
        for address in &task.addresses {
            if let IpAddr::V4(ip) = address {
                bridged.insert(*ip, group);
            }
        }
    }
    elements.extend(bridged.into_iter().map(|(ip, group)| Element::Bridged(ip, group)));
    elements.into_iter().collect()
}

/// Returns the elements of the containers in a network table, or in an excerpt of it.
pub(super) fn of_containers(table: &str, network: Option<NetworkTable>) -> BTreeSet<Element> {
    let mut elements = Vec::new();
    for (address, container) in network.into_iter().flat_map(|network| network.containers) {
        for group in callers(&container) {
            elements.push(match group {
                ALL => Element::OpenToAll(address),
                group => Element::Allowed(address, mark(table, group)),
            });
        }
    }
    elements.into_iter().collect()
}

fn callers(container: &NetworkContainer) -> impl Iterator<Item = &str> {
    container.reachable_from.iter().chain([&container.group]).map(String::as_str)
}

/// Whether the table lets a task of this group connect to an address, wherever that leads.
pub(super) fn may_call(rows: &NetworkRows, group: &str, address: Ipv4Addr) -> bool {
    let Some(called) = rows.excerpt([address.into()]) else { return true };
    let mut destinations = Vec::from_iter(called.apps.iter().flat_map(|app| &app.backends).copied());
    let of_services = called.services.iter().flat_map(|service| service.tcp.values().flatten());
    destinations.extend(of_services.map(|backend| *backend.ip()));
    destinations.push(address);
    let Some(found) = rows.excerpt(destinations.into_iter().map(Into::into)) else { return true };
    // The addresses of an app's single tasks have no rows of their own.
    let is_unknown =
        called.settings.services().contains(&address) && called.apps.is_empty() && called.services.is_empty();
    !is_unknown
        && found.containers.values().all(|container| callers(container).any(|it| it == group || it == ALL))
}
