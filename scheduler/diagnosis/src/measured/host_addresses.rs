//! What the hosts of routes resolve to, and what they should.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use spec::wire::AgentInfo;
use state::{RoutingScope, State, is_in_zone};

use super::ingresses::IngressSummaries;

/// The addresses of each host that was looked up; none if that has failed.
pub type HostAddresses = BTreeMap<String, BTreeSet<IpAddr>>;

/// Domains that nobody can point at an ingress (RFC 6761).
const RESERVED: [&str; 7] =
    ["example", "example.com", "example.net", "example.org", "invalid", "localhost", "test"];

fn hosts(state: &State) -> impl Iterator<Item = String> {
    let served = state.routes(RoutingScope::Declared).filter(|status| status.obstacle.is_none());
    let of_apps = served.filter_map(|status| status.route.address.host().map(str::to_owned));
    of_apps.chain(state.certificates.ingress.api_host.clone())
}

/// Returns the addresses of the connected ingresses.
pub(crate) fn of_ingresses(state: &State, ingresses: &IngressSummaries) -> BTreeSet<IpAddr> {
    let listeners = ingresses.iter().flat_map(|(id, ingress)| [(id, ingress.http), (id, ingress.https)]);
    let addresses = listeners.filter_map(|(id, listener)| {
        let (ip, info) = (listener?.ip(), &state.agents.get(id)?.info);
        Some(if ip.is_unspecified() {
            of_machine(info)
        } else {
            [&[ip], &info.outside.public_ips[..]].concat()
        })
    });
    addresses.flatten().collect()
}

/// Returns all addresses of a machine.
pub fn of_machine(info: &AgentInfo) -> Vec<IpAddr> {
    [&[info.ip], &info.outside.public_ips[..], &info.outside.other_ips].concat()
}

/// Returns the hosts that should resolve to an ingress: none behind a proxy, or in a cluster on loopback.
pub fn checked_hosts(state: &State, ingresses: &IngressSummaries) -> BTreeSet<String> {
    if !state.certificates.ingress.front.is_empty()
        || of_ingresses(state, ingresses).iter().all(IpAddr::is_loopback)
    {
        return BTreeSet::new();
    }
    hosts(state)
        .filter(|host| !host.starts_with('*') && !RESERVED.iter().any(|zone| is_in_zone(host, zone)))
        .collect()
}

/// Leaves out the hosts that `state` lacks, such as those of other groups.
pub fn visible(all: &HostAddresses, state: &State) -> HostAddresses {
    hosts(state).filter_map(|host| all.get(&host).cloned().map(|addresses| (host, addresses))).collect()
}
