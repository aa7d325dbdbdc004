//! The names of the cluster network for the agent's resolver: those of service addresses, and short names by the group and the
//! segments of the container that asks.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use dns::{NetworkName, NetworkNames};
use feed::{NetworkRow, NetworkRows};
use parking_lot::RwLock;
use spec::app::cluster_network::SERVICE_DOMAIN;
use spec::policy::ALL;
use spec::wire::network::{AppAddress, NetworkContainer, NetworkTable};

use super::given_addresses::GivenAddresses;

/// The names in the latest table.
#[derive(Default)]
pub(crate) struct TableNames {
    index: RwLock<Option<NameIndex>>,
    given: GivenAddresses,
}

struct NameIndex {
    /// Its machines and backends, which no name needs, may be outdated.
    table: NetworkTable,
    services: HashMap<String, Ipv4Addr>,
    /// For each short name, the apps that have it.
    short: HashMap<String, Vec<NameHolder>>,
    /// For the name of replicas without a number, the positions of the apps that have it.
    replicas: HashMap<String, Vec<usize>>,
    /// The addresses and numbers of containers, by the lasting address of their app.
    tasks: HashMap<Ipv4Addr, BTreeMap<Ipv4Addr, u32>>,
}

struct NameHolder {
    /// The position of the app in the table.
    app: usize,
    /// The only segment in which it has the name.
    segment: Option<String>,
}

impl TableNames {
    /// Follows a change of the table. The index is built anew only if a definition has changed the names.
    pub(super) fn update(&self, before: &NetworkRows, now: &NetworkRows) {
        if before.changes(now).any(NetworkRow::defines_names) {
            return self.set(now.whole());
        }
        let changed: BTreeSet<_> = before.changes(now).filter_map(NetworkRow::address).collect();
        if let Some(mut table) = now.excerpt(changed.iter().map(|address| (*address).into()))
            && let Some(index) = &mut *self.index.write()
        {
            changed
                .iter()
                .for_each(|address| index.set_container(*address, table.containers.remove(address)));
        }
    }

    /// Returns how long ago the resolver may last have given out one of these addresses.
    pub(crate) fn answer_age(&self, addresses: &[Ipv4Addr]) -> Duration {
        self.given.age_of(addresses, Instant::now())
    }

    pub(crate) fn set(&self, table: Option<NetworkTable>) {
        let index = table.map(NameIndex::new);
        *self.index.write() = index;
    }
}

/// Whether a container knows a name that an app has in all of its segments, or `only` in one.
fn knows(client: &NetworkContainer, app: &AppAddress, only: Option<&String>) -> bool {
    let is_common = |segment| app.segments.contains_key(segment) && only.is_none_or(|only| only == segment);
    let shares_segment = client.segments.iter().any(is_common);
    match app.group == client.group {
        true => shares_segment || client.segments.is_empty() || app.segments.is_empty(),
        false => {
            shares_segment && app.reachable_from.iter().any(|group| group == ALL || *group == client.group)
        }
    }
}

impl NameIndex {
    fn new(mut table: NetworkTable) -> Self {
        let containers = std::mem::take(&mut table.containers);
        let mut index = Self {
            services: table.services.iter().map(|service| (service.name.clone(), service.address)).collect(),
            short: HashMap::new(),
            replicas: HashMap::new(),
            tasks: HashMap::new(),
            table,
        };
        for (position, app) in index.table.apps.iter().enumerate() {
            let in_segments = app.segments.iter().map(|(segment, names)| (Some(segment), names));
            for (segment, names) in in_segments.chain([(None, &app.names)]) {
                for name in names {
                    let holder = NameHolder { app: position, segment: segment.cloned() };
                    index.short.entry(name.clone()).or_default().push(holder);
                }
            }
            if let Some(replicas) = &app.replicas {
                index.replicas.entry(replicas.name.clone()).or_default().push(position);
            }
        }
        containers.into_iter().for_each(|(address, container)| index.set_container(address, Some(container)));
        index
    }

    fn set_container(&mut self, address: Ipv4Addr, container: Option<NetworkContainer>) {
        if let Some((app, _)) = self.table.containers.remove(&address).and_then(|before| before.replica) {
            self.tasks.entry(app).or_default().remove(&address);
        }
        let Some(container) = container else { return };
        if let Some((app, number)) = container.replica {
            self.tasks.entry(app).or_default().insert(address, number);
        }
        self.table.containers.insert(address, container);
    }

    /// Returns the apps that a short name means to a container. Those of its own group hide the others.
    fn apps(&self, name: &str, client: &NetworkContainer) -> Vec<&AppAddress> {
        let holders = self.short.get(name).into_iter().flatten();
        let known =
            holders.filter(|holder| knows(client, &self.table.apps[holder.app], holder.segment.as_ref()));
        let mut apps: Vec<_> = known.map(|holder| &self.table.apps[holder.app]).collect();
        apps.dedup_by_key(|app| app.address);
        if let Some(first) = apps.iter().copied().find(|app| app.group == client.group) {
            let shares_name = |app: &AppAddress| app.replicas.is_some() && app.group == client.group;
            apps.retain(|app| app.address == first.address || (shares_name(first) && shares_name(app)));
        }
        apps
    }

    fn tasks_of(&self, app: &AppAddress) -> impl Iterator<Item = (u32, Ipv4Addr)> + use<'_> {
        self.tasks.get(&app.address).into_iter().flatten().map(|(address, number)| (*number, *address))
    }

    /// Returns the records of an app's name. Its own tasks get addresses on which they can listen, and others lasting ones.
    fn records(&self, app: &AppAddress, client: Ipv4Addr) -> Vec<Ipv4Addr> {
        let Some(replicas) = &app.replicas else { return vec![app.address] };
        let tasks = || self.tasks_of(app).map(|(_, address)| address);
        if tasks().any(|task| task == client) {
            let others = tasks().filter(|task| *task != client && replicas.count > 1);
            return [client].into_iter().chain(others).collect();
        }
        let lasting = replicas.addresses.get(..replicas.count).filter(|addresses| addresses.len() > 1);
        let mut records = lasting.map_or(vec![app.address], <[_]>::to_vec);
        // Most clients take the first.
        fastrand::shuffle(&mut records);
        records
    }

    /// Reads `NAME-NUMBER`, and returns the positions of the apps whose replicas have that name.
    fn numbered(&self, name: &str) -> Option<(&[usize], u32)> {
        let (name, number) = name.rsplit_once('-')?;
        Some((self.replicas.get(name)?, number.parse().ok()?))
    }

    fn replica(&self, name: &str, client: Ipv4Addr, container: &NetworkContainer) -> Option<Vec<Ipv4Addr>> {
        let (apps, number) = self.numbered(name)?;
        let apps = apps.iter().map(|app| &self.table.apps[*app]).filter(|app| knows(container, app, None));
        let app = apps.min_by_key(|app| app.group != container.group)?;
        match (app.replicas.as_ref()?.count, number) {
            (1, 1) => Some(self.records(app, client)),
            _ => self.tasks_of(app).find(|task| task.0 == number).map(|(_, address)| vec![address]),
        }
    }

    fn find_short(&self, name: &str, client: Ipv4Addr) -> NetworkName {
        let of_tasks = name.strip_prefix("tasks.");
        let Some(container) = self.table.containers.get(&client) else {
            let exists = of_tasks.into_iter().chain([name]).any(|name| self.short.contains_key(name));
            return if exists || self.numbered(name).is_some() {
                NetworkName::NotKnownYet
            } else {
                NetworkName::Other
            };
        };
        let mut found: Vec<_> =
            self.apps(name, container).iter().flat_map(|app| self.records(app, client)).collect();
        if found.is_empty() {
            let apps = of_tasks.into_iter().flat_map(|name| self.apps(name, container));
            found.extend(apps.flat_map(|app| self.tasks_of(app)).map(|(_, address)| address));
            found.extend(self.replica(name, client, container).unwrap_or_default());
        }
        match found[..] {
            // A forwarded query would be a way out.
            [] if container.is_internal => NetworkName::Missing,
            [] => NetworkName::Other,
            [address] => NetworkName::Address(address),
            _ => NetworkName::Addresses(found),
        }
    }

    /// Returns the address of a client, if it is one for containers.
    fn container(&self, client: IpAddr) -> Option<Ipv4Addr> {
        let IpAddr::V4(client) = client else { return None };
        self.table.settings.pool.contains(&client).then_some(client)
    }
}

impl NetworkNames for TableNames {
    fn find(&self, name: &str, client: IpAddr) -> NetworkName {
        let Some(index) = &*self.index.read() else {
            return NetworkName::Other;
        };
        if let Some(name) = name.strip_suffix(SERVICE_DOMAIN).and_then(|name| name.strip_suffix('.')) {
            return index
                .services
                .get(name)
                .map_or(NetworkName::Missing, |address| NetworkName::Address(*address));
        }
        let found =
            index.container(client).map_or(NetworkName::Other, |client| index.find_short(name, client));
        match &found {
            NetworkName::Address(address) => self.given.note(&[*address], Instant::now()),
            NetworkName::Addresses(addresses) => self.given.note(addresses, Instant::now()),
            _ => {}
        }
        found
    }

    fn has_client(&self, client: IpAddr) -> bool {
        let index = self.index.read();
        index.as_ref().is_some_and(|index| index.container(client).is_some())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_hold_in_common_segments_and_tell_replicas_apart() {
        let task =
            |number| json!({"group": "/a", "segments": ["x", "y"], "replica": ["10.223.0.100", number]});
        let client = |group, segment| json!({"group": group, "segments": [segment]});
        let table = json!({"cluster": uuid::Uuid::nil(), "settings": {"pool": "10.208.0.0/12", "port": 1}, "machines": [],
            "containers": {"10.208.0.2": task(2), "10.208.0.3": task(1), "10.208.0.4": client("/a", "x"),
                "10.208.0.5": client("/a", "z"), "10.208.0.6": client("/b", "y"), "10.208.0.7": client("/c", "y"),
                "10.208.0.8": {"group": "/a"}},
            "apps": [{"address": "10.223.0.100", "group": "/a", "names": ["web"], "backends": [], "reachable_from": ["/b"],
                "segments": {"x": [], "y": ["site"]},
                "replicas": {"name": "a-web", "count": 2, "addresses": ["10.223.0.101", "10.223.0.102", "10.223.0.103"]}}],
            "services": []});
        let index = NameIndex::new(serde_json::from_value(table).unwrap());
        for (name, client, expected) in [
            ("web", 3, &[3, 2][..]),
            ("web", 4, &[101, 102]),
            ("web", 5, &[]),
            ("web", 7, &[]),
            ("web", 8, &[101, 102]),
            ("site", 4, &[]),
            ("site", 6, &[101, 102]),
            ("tasks.web", 4, &[2, 3]),
            ("tasks.web", 5, &[]),
            ("a-web-1", 4, &[3]),
            ("a-web-1", 7, &[]),
            ("a-web-3", 4, &[]),
        ] {
            let mut found = match index.find_short(name, Ipv4Addr::new(10, 208, 0, client)) {
                NetworkName::Address(address) => vec![address.octets()[3]],
                NetworkName::Addresses(all) => all.iter().map(|address| address.octets()[3]).collect(),
                _ => Vec::new(),
            };
            // Only lasting addresses come in any order.
            found.sort_by_key(|last| last.saturating_sub(100));
            assert_eq!(found, expected, "{name} for {client}");
        }
    }

    #[test]
    fn a_short_name_means_the_app_in_the_group_of_the_container_that_asks() {
        let app =
            |group, address| json!({"address": address, "group": group, "names": ["db"], "backends": []});
        let table = json!({"cluster": uuid::Uuid::nil(), "settings": {"pool": "10.208.0.0/12", "port": 1}, "machines": [],
            "containers": {"10.208.0.2": {"group": "/a"}, "10.208.0.3": {"group": "/b"}, "10.208.0.4": {"group": "/c"}},
            "apps": [app("/a", "10.223.0.1"), app("/b", "10.223.0.2")], "services": [{"address": "10.223.0.3", "name": "db"}]});
        let names = TableNames::default();
        names.set(serde_json::from_value(table).unwrap());
        let at = |last| NetworkName::Address(Ipv4Addr::new(10, 223, 0, last));
        for (name, client, expected) in [
            ("db", "10.208.0.2", at(1)),
            ("db", "10.208.0.3", at(2)),
            ("db", "10.208.0.4", NetworkName::Other),
            ("db", "10.208.0.5", NetworkName::NotKnownYet),
            ("db", "127.0.0.1", NetworkName::Other),
            ("example.com", "10.208.0.5", NetworkName::Other),
            ("db.marathon.l4lb.thisdcos.directory", "127.0.0.1", at(3)),
            ("web.marathon.l4lb.thisdcos.directory", "127.0.0.1", NetworkName::Missing),
        ] {
            assert_eq!(names.find(name, client.parse().unwrap()), expected, "{name} for {client}");
        }
    }
}
