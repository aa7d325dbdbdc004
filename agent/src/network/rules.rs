//! The nftables table of a machine, and the changes that lead from one version to the next. Pure.
//!
//! Addresses, backends and containers are elements of maps, so a packet takes the same few lookups however many there are, and a
//! change touches only its own elements. One chain serves all addresses with the same number of backends.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{Ipv4Addr, SocketAddrV4};

use feed::{NetworkRow, NetworkRows};
use routes::{ListenAddress, ListenerKind};
use spec::policy::ALL;
use spec::wire::network::{Ipv4Net, NetworkTable, machine_address};

use super::{BRIDGE, TUNNEL};
use crate::task::ContainerNetwork;

/// The name of the table.
pub(super) const TABLE: &str = "gantry";
/// Deletes the table, whether or not it exists.
pub(super) const DELETION: &str = "table ip gantry\ndelete table ip gantry\n";
/// The bridges of Docker's and Podman's own networks.
pub(super) const ENGINE_BRIDGES: &str = r#""docker0", "br-*", "podman*", "cni-podman*""#;
/// Chains and sets that may be added before the table is written anew, which drops the unused ones.
const ADDED_PARTS_MAX: usize = 500;

/// What the rules of a machine follow from.
#[derive(Clone)]
pub(super) struct RuleInputs {
    pub(super) rows: NetworkRows,
    pub(super) subnet: Ipv4Net,
    /// See [`Ruleset::of`].
    pub(super) loopback_as: Ipv4Addr,
    /// Those of the machine's ingress.
    pub(super) listeners: Vec<ListenAddress>,
    /// The machines to avoid, by their addresses on the network.
    pub(super) silent: BTreeSet<Ipv4Addr>,
}

impl RuleInputs {
    fn rules(&self, table: Option<NetworkTable>) -> Ruleset {
        let Some(mut table) = table else { return Ruleset::default() };
        self.avoid_silent(&mut table);
        let mut rules = Ruleset::of(&table, self.subnet, self.loopback_as);
        rules.add_direct_ports(&table, self.subnet, &self.listeners);
        rules
    }

    /// Takes out the backends on silent machines, of each address that has others.
    fn avoid_silent(&self, table: &mut NetworkTable) {
        fn prefer<T>(backends: &mut Vec<T>, answers: impl Fn(&T) -> bool) {
            if backends.iter().any(&answers) {
                backends.retain(answers);
            }
        }
        let silent = Vec::from_iter(
            table.machines.iter().filter(|it| self.silent.contains(&machine_address(it.subnet))),
        );
        let answers =
            |ip: &Ipv4Addr| !silent.iter().any(|it| it.subnet.contains(ip) || it.endpoint.ip() == *ip);
        table.apps.iter_mut().for_each(|app| prefer(&mut app.backends, answers));
        for backends in
            table.services.iter_mut().flat_map(|it| it.tcp.values_mut().chain(it.udp.values_mut()))
        {
            prefer(backends, |backend| answers(backend.ip()));
        }
    }

    pub(super) fn all_rules(&self) -> Ruleset {
        self.rules(self.rows.whole())
    }

    /// Returns the rules before and after a change, with only the elements that it may concern; `None` if the table has to be
    /// written anew. `installed` are the rules of the last transaction.
    pub(super) fn changed_rules(&self, earlier: &Self, installed: Ruleset) -> Option<[Ruleset; 2]> {
        let changed = earlier.rows.changes(&self.rows).filter_map(NetworkRow::address);
        let mut ranges: BTreeSet<Ipv4Net> = changed.map(Into::into).chain([self.subnet]).collect();
        if earlier.silent != self.silent
            || !self.silent.is_empty()
                && earlier.rows.excerpt([])?.machines != self.rows.excerpt([])?.machines
        {
            let services = self.rows.excerpt([])?.settings.services();
            ranges.retain(|range| !services.contains(range));
            ranges.insert(services);
        }
        let mut after = self.rules(self.rows.excerpt(ranges.clone()));
        if after.callers != installed.callers {
            // A set of callers that comes or goes has containers of all machines.
            ranges.extend(self.rows.excerpt([])?.settings.subnets());
            after = self.rules(self.rows.excerpt(ranges.clone()));
        }
        let Ruleset { parts, added_parts, .. } = installed;
        let before = Ruleset { parts, added_parts, ..earlier.rules(earlier.rows.excerpt(ranges)) };
        let is_same_machine = earlier.subnet == self.subnet && earlier.loopback_as == self.loopback_as;
        (is_same_machine && before.base == after.base && added_parts < ADDED_PARTS_MAX)
            .then_some([before, after])
    }
}

/// The contents of the table, or of a part of it.
#[derive(Debug, Default)]
pub(super) struct Ruleset {
    /// What depends only on the pool.
    base: String,
    /// Declarations that elements refer to: sets and maps, and then chains.
    parts: BTreeSet<(PartKind, String)>,
    /// How many of them were added since the table was written anew.
    added_parts: usize,
    /// The names of the sets of callers in use.
    callers: Vec<String>,
    /// By the names of their sets: the keys, each with the value in a map or an empty text.
    elements: BTreeMap<String, BTreeMap<String, String>>,
    /// The UDP flows that the rules set up: the address that is called, and a backend.
    udp_targets: BTreeSet<UdpTarget>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PartKind {
    Set,
    Chain,
}

/// Which containers of a group are in a set of callers.
#[derive(Clone, Copy, Hash, PartialEq, Eq, PartialOrd, Ord)]
enum Callers<'a> {
    All,
    WithoutSegments,
    In(&'a String),
}

/// An address that clients call, and a backend of it. Both ports are 0 for the address of an app, which keeps the port.
pub(super) type UdpTarget = (SocketAddrV4, SocketAddrV4);

impl Ruleset {
    /// Returns the rules of the machine with this subnet. Backends at loopback addresses, as in `clusterctl dev`, are reached at
    /// `loopback_as`, because to a container a loopback address is the container itself.
    pub(super) fn of(table: &NetworkTable, subnet: Ipv4Net, loopback_as: Ipv4Addr) -> Self {
        let mut rules = Self { base: base(table), ..Self::default() };
        for app in table.apps.iter().filter(|app| !app.backends.is_empty()) {
            rules.add_app(app.address, &app.backends);
            let of_replicas = app.replicas.iter().flat_map(|replicas| &replicas.addresses);
            for (address, backend) in of_replicas.zip(app.backends.iter().cycle()) {
                rules.add_app(*address, &[*backend]);
            }
        }
        let reachable = |it: &SocketAddrV4| match it.ip().is_loopback() {
            true => SocketAddrV4::new(loopback_as, it.port()),
            false => *it,
        };
        for service in &table.services {
            for (protocol, ports) in [("tcp", &service.tcp), ("udp", &service.udp)] {
                for (port, backends) in ports {
                    let backends: Vec<_> = backends.iter().map(reachable).collect();
                    rules.add_port(protocol, SocketAddrV4::new(service.address, *port), &backends);
                }
            }
        }
        rules.add_containers(table, subnet);
        rules
    }

    /// Passes published ports to this machine's containers. It takes only what would reach the `listeners` of the ingress, and
    /// so never the port of another program.
    pub(super) fn add_direct_ports(
        &mut self,
        table: &NetworkTable,
        subnet: Ipv4Net,
        listeners: &[ListenAddress],
    ) {
        for direct in &table.direct_ports {
            let listener = listeners.iter().find(|ListenAddress { kind, address }| {
                let fits = match kind {
                    ListenerKind::Udp => direct.is_udp,
                    ListenerKind::Tcp => !direct.is_udp,
                    ListenerKind::Http | ListenerKind::Https => !direct.is_udp && !table.has_domains,
                };
                fits && address.port() == direct.port && !address.ip().is_loopback()
            });
            let mut body = match listener.map(|listener| listener.address.ip()) {
                Some(ip) if ip.is_unspecified() => String::new(),
                Some(ip) if ip.is_ipv4() => format!("ip daddr != {ip} accept; "),
                _ => continue,
            };
            let protocol = if direct.is_udp { "udp" } else { "tcp" };
            let called = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, direct.port);
            let local: Vec<_> =
                direct.backends.iter().filter(|backend| subnet.contains(backend.ip())).collect();
            for (nth, backend) in local.iter().enumerate() {
                let left = local.len() - nth;
                body += &format!("meta l4proto {protocol} numgen random mod {left} 0 dnat to {backend}; ");
                self.udp_targets.extend(direct.is_udp.then_some((called, **backend)));
            }
            if !local.is_empty() {
                let chain = name_of("direct", &body);
                self.parts.insert((PartKind::Chain, format!("chain {chain} {{ {body}}}")));
                self.put("direct_ports", format!("{protocol} . {}", direct.port), format!("goto {chain}"));
            }
        }
    }

    fn put(&mut self, set: &str, key: String, value: String) {
        self.elements.entry(set.to_owned()).or_default().insert(key, value);
    }

    // Each number of backends has a map of its own, since nft 1.0 cannot add a rule for such a map that exists already.
    fn add_app(&mut self, address: Ipv4Addr, backends: &[Ipv4Addr]) {
        let (name, count) = (format!("app_{}", backends.len()), backends.len());
        if !self.elements.contains_key(&name) {
            let key = format!("ip daddr . numgen random mod {count}");
            self.parts.insert((PartKind::Set, format!("map {name} {{ typeof {key} : ip daddr; }}")));
            self.parts.insert((PartKind::Chain, format!("chain {name} {{ dnat to {key} map @{name}; }}")));
        }
        for (nth, backend) in backends.iter().enumerate() {
            self.put(&name, format!("{address} . {nth}"), backend.to_string());
            self.udp_targets.insert((SocketAddrV4::new(address, 0), SocketAddrV4::new(*backend, 0)));
        }
        self.put("apps", address.to_string(), format!("goto {name}"));
    }

    fn add_port(&mut self, protocol: &str, called: SocketAddrV4, backends: &[SocketAddrV4]) {
        let (name, count) = (format!("{protocol}_{}", backends.len()), backends.len());
        if !self.elements.contains_key(&name) {
            let key = format!("ip daddr . {protocol} dport . numgen random mod {count}");
            let map = format!("map {name} {{ typeof {key} : ip daddr . {protocol} dport; }}");
            let rule = format!("meta l4proto {protocol} dnat ip addr . port to {key} map @{name}");
            self.parts
                .extend([(PartKind::Set, map), (PartKind::Chain, format!("chain {name} {{ {rule}; }}"))]);
        }
        let (address, port) = (called.ip(), called.port());
        for (nth, backend) in backends.iter().enumerate() {
            self.put(
                &name,
                format!("{address} . {port} . {nth}"),
                format!("{} . {}", backend.ip(), backend.port()),
            );
            self.udp_targets.extend((protocol == "udp").then_some((called, *backend)));
        }
        self.put("ports", format!("{address} . {protocol} . {port}"), format!("goto {name}"));
    }

    /// A connection is judged on the machine of its destination, which needs only the groups that may call its own containers.
    fn add_containers(&mut self, table: &NetworkTable, subnet: Ipv4Net) {
        let mut callers: BTreeMap<(&str, Callers<'_>), String> = BTreeMap::new();
        for (address, container) in table.containers.range(subnet.network()..=subnet.broadcast()) {
            self.put("hairpins", format!("{address} . {address}"), String::new());
            let groups: BTreeSet<&str> =
                container.reachable_from.iter().chain([&container.group]).map(String::as_str).collect();
            if container.is_internal {
                self.put("internal", address.to_string(), String::new());
            }
            if groups.contains(ALL) && container.segments.is_empty() {
                self.put("containers", address.to_string(), "accept".to_owned());
                continue;
            }
            let mut checks = String::new();
            let others = if container.segments.is_empty() { Callers::All } else { Callers::WithoutSegments };
            for kind in container.segments.iter().map(Callers::In).chain([others]) {
                for group in &groups {
                    let set = callers.entry((group, kind)).or_insert_with_key(|key| name_of("group", key));
                    checks += &format!("ip saddr @{set} accept; ");
                }
            }
            let chain = name_of("callers", &checks);
            self.parts.insert((PartKind::Chain, format!("chain {chain} {{ {checks}drop; }}")));
            self.put("containers", address.to_string(), format!("goto {chain}"));
        }
        self.parts
            .extend(callers.values().map(|set| (PartKind::Set, format!("set {set} {{ type ipv4_addr; }}"))));
        self.callers = callers.values().cloned().collect();
        for (address, container) in &table.containers {
            let kinds = container.segments.iter().map(Callers::In).chain([Callers::All]);
            let kinds = kinds.chain(container.segments.is_empty().then_some(Callers::WithoutSegments));
            let keys = kinds.flat_map(|kind| [(container.group.as_str(), kind), (ALL, kind)]);
            for set in keys.filter_map(|key| callers.get(&key)) {
                self.put(set, address.to_string(), String::new());
            }
        }
    }

    /// Returns one transaction for `nft -f` that installs these rules in place of those that are `installed`, or of any. Chains
    /// and sets that are not used any more stay, and count as a part of these rules from now on.
    pub(super) fn transaction(&mut self, installed: Option<&Self>) -> String {
        let empty = Self::default();
        let mut text = if installed.is_some() { String::new() } else { format!("{DELETION}{}", self.base) };
        let before = installed.unwrap_or(&empty);
        let new_parts: String =
            self.parts.difference(&before.parts).map(|(_, part)| format!("{part}\n")).collect();
        if !new_parts.is_empty() {
            text += &format!("table ip {TABLE} {{\n{new_parts}}}\n");
        }
        for (verb, from, other) in [("delete", before, &*self), ("add", &*self, before)] {
            for (set, elements) in &from.elements {
                let other = other.elements.get(set);
                let differing =
                    elements.iter().filter(|(key, value)| other.and_then(|it| it.get(*key)) != Some(value));
                let listed = differing.map(|(key, value)| match verb == "add" && !value.is_empty() {
                    true => format!("{key} : {value}"),
                    false => key.clone(),
                });
                let listed = listed.collect::<Vec<_>>().join(", ");
                if !listed.is_empty() {
                    text += &format!("{verb} element ip {TABLE} {set} {{ {listed} }}\n");
                }
            }
        }
        self.parts.extend(before.parts.iter().cloned());
        self.added_parts = installed.map_or(0, |old| old.added_parts + self.parts.len() - old.parts.len());
        text
    }

    /// Returns the addresses that have lost a UDP backend since `earlier` rules.
    pub(super) fn lost_udp_backends(&self, earlier: &Self) -> BTreeSet<Ipv4Addr> {
        earlier.udp_targets.difference(&self.udp_targets).map(|(called, _)| *called.ip()).collect()
    }

    /// Whether the rules would still send UDP packets for `called` to `backend`.
    pub(super) fn has_udp_target(&self, called: SocketAddrV4, backend: SocketAddrV4) -> bool {
        let any_port = |address: SocketAddrV4| SocketAddrV4::new(*address.ip(), 0);
        let any_address = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, called.port());
        [(called, backend), (any_address, backend), (any_port(called), any_port(backend))]
            .iter()
            .any(|it| self.udp_targets.contains(it))
    }
}

/// Names a chain or a set without any text of users. The name need only be the same within one process.
fn name_of(kind: &str, value: &impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    format!("{kind}_{:016x}", hasher.finish())
}

/// The forward chain drops rather than refuses what it does not know: a container that has just started is in the next table, and
/// its connection succeeds when TCP repeats it.
fn base(table: &NetworkTable) -> String {
    let (pool, services) = (table.settings.pool, table.settings.services());
    // Forwarding has lowered it by one.
    let internal_ttl = format!("{}-{}", ContainerNetwork::INTERNAL_TTL - 1, ContainerNetwork::INTERNAL_TTL);
    format!(
        r#"table ip {TABLE} {{
map apps {{ type ipv4_addr : verdict; }}
map ports {{ type ipv4_addr . inet_proto . inet_service : verdict; }}
map containers {{ type ipv4_addr : verdict; }}
map direct_ports {{ type inet_proto . inet_service : verdict; }}
set internal {{ type ipv4_addr; }}
set hairpins {{ type ipv4_addr . ipv4_addr; }}
chain translate {{
    ip daddr . meta l4proto . th dport vmap @ports
    ip daddr vmap @apps
}}
chain refuse {{
    meta l4proto tcp reject with tcp reset
    reject
}}
chain leaving {{
    ip saddr @internal goto refuse
    ip ttl {internal_ttl} goto refuse
}}
chain input {{
    type filter hook input priority -10;
    iifname "{BRIDGE}" ip daddr != {pool} ct state new th dport != 53 jump leaving
}}
chain prerouting {{
    type nat hook prerouting priority -110;
    ip saddr != {pool} fib daddr type local meta l4proto . th dport vmap @direct_ports
    ip daddr {services} iifname {{ "{BRIDGE}", {ENGINE_BRIDGES} }} goto translate
}}
chain output {{
    type nat hook output priority -110;
    ip daddr {services} goto translate
}}
chain untranslated {{
    type filter hook output priority -10;
    ip daddr {services} goto refuse
}}
chain forward {{
    type filter hook forward priority -10;
    ip saddr {pool} iifname != {{ "{BRIDGE}", "{TUNNEL}" }} drop
    oifname "{TUNNEL}" tcp flags syn tcp option maxseg size set rt mtu
    ct state established,related accept
    ip saddr {pool} oifname {{ {ENGINE_BRIDGES} }} ct status ! dnat drop comment "containers of other networks"
    iifname "{BRIDGE}" ip daddr != {pool} jump leaving
    ip daddr != {pool} accept
    ip daddr {services} iifname {{ "{BRIDGE}", {ENGINE_BRIDGES} }} goto refuse
    ip saddr != {pool} ct status dnat accept comment "published ports, and service addresses"
    ip saddr != {pool} drop comment "strangers"
    oifname "{TUNNEL}" accept
    ip saddr & 0.0.1.255 == 0.0.0.1 accept comment "machines"
    ip daddr vmap @containers
    drop
}}
chain postrouting {{
    type nat hook postrouting priority 90;
    ip saddr {pool} ip daddr != {pool} oifname != "lo" masquerade
    ip saddr != {pool} oifname "{TUNNEL}" masquerade
    ip saddr . ip daddr @hairpins masquerade
}}
}}
"#
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn rules(containers: Value, backends: Value) -> Ruleset {
        let table = json!({"cluster": uuid::Uuid::nil(), "settings": {"pool": "10.208.0.0/12", "port": 1}, "machines": [],
            "containers": containers, "apps": [],
            "services": [{"address": "10.223.0.1", "name": "db", "udp": {"53": backends}}]});
        let table = serde_json::from_value(table).unwrap();
        Ruleset::of(&table, "10.208.0.0/23".parse().unwrap(), Ipv4Addr::new(172, 17, 0, 1))
    }

    #[test]
    fn a_change_touches_only_its_own_elements() {
        let mut first = rules(json!({}), json!(["10.0.0.1:31000", "10.0.0.2:31000"]));
        assert!(first.transaction(None).starts_with(DELETION));
        let mut second = rules(json!({}), json!(["10.0.0.1:31000", "127.0.0.1:31005"]));
        assert_eq!(
            second.transaction(Some(&first)),
            "delete element ip gantry udp_2 { 10.223.0.1 . 53 . 1 }\n\
             add element ip gantry udp_2 { 10.223.0.1 . 53 . 1 : 172.17.0.1 . 31005 }\n"
        );
        assert_eq!(second.lost_udp_backends(&first), [Ipv4Addr::new(10, 223, 0, 1)].into());
        let called = "10.223.0.1:53".parse().unwrap();
        assert!(second.has_udp_target(called, "10.0.0.1:31000".parse().unwrap()));
        assert!(!second.has_udp_target(called, "10.0.0.2:31000".parse().unwrap()));
    }

    #[test]
    fn a_port_is_passed_on_only_where_the_ingress_would_have_forwarded_it() {
        for (kind, address, has_domains, is_passed) in [
            (ListenerKind::Tcp, "0.0.0.0:80", true, true),
            (ListenerKind::Tcp, "0.0.0.0:81", false, false),
            (ListenerKind::Tcp, "127.0.0.1:80", false, false),
            (ListenerKind::Udp, "0.0.0.0:80", false, false),
            (ListenerKind::Http, "10.0.0.1:80", false, true),
            (ListenerKind::Http, "0.0.0.0:80", true, false),
        ] {
            let table = json!({"cluster": uuid::Uuid::nil(), "settings": {"pool": "10.208.0.0/12", "port": 1}, "machines": [],
                "containers": {}, "apps": [], "services": [], "has_domains": has_domains,
                "direct_ports": [{"port": 80, "is_udp": false, "backends": ["10.208.0.2:1", "10.208.2.2:1"]}]});
            let listener = ListenAddress { kind, address: address.parse().unwrap() };
            let mut rules = Ruleset::default();
            rules.add_direct_ports(
                &serde_json::from_value(table).unwrap(),
                "10.208.0.0/23".parse().unwrap(),
                &[listener],
            );
            let text = rules.transaction(None);
            assert!(
                text.contains("10.208.0.2:1") == is_passed && !text.contains("10.208.2.2"),
                "{listener:?}: {text}"
            );
        }
    }

    #[test]
    fn a_chain_that_is_used_again_is_not_declared_twice() {
        let [one, two] = [json!(["10.0.0.1:1"]), json!(["10.0.0.1:1", "10.0.0.2:1"])];
        let (first, mut second, mut third) =
            (rules(json!({}), one.clone()), rules(json!({}), two), rules(json!({}), one));
        assert!(second.transaction(Some(&first)).contains("chain udp_2"));
        assert!(!third.transaction(Some(&second)).contains("chain"));
    }

    #[test]
    fn a_machine_knows_only_the_groups_that_may_call_its_containers() {
        let containers = json!({"10.208.0.2": {"group": "/a", "reachable_from": ["/b\"; flush ruleset"]},
            "10.208.2.2": {"group": "/a"}, "10.208.2.3": {"group": "/c"}});
        let text = rules(containers, json!(["10.0.0.1:1"])).transaction(None);
        assert!(text.contains("{ 10.208.0.2, 10.208.2.2 }") && !text.contains("10.208.2.3"), "{text}");
        assert!(!text.contains("flush"), "{text}");
    }
}
