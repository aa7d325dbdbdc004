//! The names of the cluster network for the agent's resolver: those of service addresses, and short names by the group of the
//! container that asks.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, PoisonError, RwLock};

use dns::{NetworkName, NetworkNames};
use spec::cluster_network::SERVICE_DOMAIN;
use spec::network::NetworkTable;

/// The names in the latest table.
#[derive(Default)]
pub(crate) struct TableNames(RwLock<Option<NameIndex>>);

struct NameIndex {
    table: Arc<NetworkTable>,
    services: HashMap<String, Ipv4Addr>,
    /// For each short name, the positions of the apps that have it.
    short: HashMap<String, Vec<usize>>,
}

impl TableNames {
    pub(crate) fn set(&self, table: Option<Arc<NetworkTable>>) {
        let index = table.map(|table| {
            let services = table.services.iter().map(|it| (it.name.clone(), it.address)).collect();
            let mut short: HashMap<String, Vec<usize>> = HashMap::new();
            for (position, app) in table.apps.iter().enumerate() {
                app.names.iter().for_each(|name| short.entry(name.clone()).or_default().push(position));
            }
            NameIndex { table, services, short }
        });
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = index;
    }
}

impl NameIndex {
    /// Returns the address of a client, if it is one for containers.
    fn container(&self, client: IpAddr) -> Option<Ipv4Addr> {
        let IpAddr::V4(client) = client else { return None };
        self.table.settings.pool.contains(&client).then_some(client)
    }
}

impl NetworkNames for TableNames {
    fn find(&self, name: &str, client: IpAddr) -> NetworkName {
        let Some(index) = &*self.0.read().unwrap_or_else(PoisonError::into_inner) else {
            return NetworkName::Other;
        };
        if let Some(name) = name.strip_suffix(SERVICE_DOMAIN).and_then(|name| name.strip_suffix('.')) {
            return index
                .services
                .get(name)
                .map_or(NetworkName::Missing, |address| NetworkName::Address(*address));
        }
        let Some((client, apps)) = index.container(client).zip(index.short.get(name)) else {
            return NetworkName::Other;
        };
        let Some(container) = index.table.containers.get(&client) else { return NetworkName::NotKnownYet };
        let app =
            apps.iter().map(|position| &index.table.apps[*position]).find(|app| app.group == container.group);
        app.map_or(NetworkName::Other, |app| NetworkName::Address(app.address))
    }

    fn has_client(&self, client: IpAddr) -> bool {
        let index = self.0.read().unwrap_or_else(PoisonError::into_inner);
        index.as_ref().is_some_and(|index| index.container(client).is_some())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
