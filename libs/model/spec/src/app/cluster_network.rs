//! What a definition asks of the cluster network: to join it, its segments and names in it, and service addresses (`VIP_n` labels).

use std::collections::BTreeMap;

use base::ids::AppId;

use super::{App, DeclaredPort, Network, NetworkMode};

/// The names under which definitions join the cluster network. The second is that of DC/OS.
pub const NETWORK_NAMES: [&str; 2] = ["gantry", "dcos"];
/// The label of a network with further short names of the app, separated by commas.
pub const ALIASES_LABEL: &str = "GANTRY_ALIASES";
/// The label with the segments that the containers are in. `GANTRY_ALIASES.SEGMENT` has the names that hold in one of them.
pub const SEGMENTS_LABEL: &str = "GANTRY_SEGMENTS";
/// The label with those of the segments that have no way out.
pub const INTERNAL_LABEL: &str = "GANTRY_INTERNAL";
/// The label that names the tasks `VALUE-1`, `VALUE-2` and so on, and gives the app's names a record for each.
pub const REPLICAS_LABEL: &str = "GANTRY_REPLICAS";
/// The label that is `true` for an app without names.
pub(crate) const UNNAMED_LABEL: &str = "GANTRY_UNNAMED";
/// The label that is `true` if the kernel passes published ports to the tasks of its machine, which keeps the client's address.
pub const DIRECT_PORTS_LABEL: &str = "GANTRY_DIRECT_PORTS";
/// The label with the id of the app whose network namespace the containers use.
pub const NAMESPACE_LABEL: &str = "GANTRY_NAMESPACE_OF";
/// Segments of an app that count. Each takes a rule on the machines of its tasks.
pub const SEGMENTS_MAX: usize = 64;
/// The domain of the names of service addresses.
pub const SERVICE_DOMAIN: &str = "marathon.l4lb.thisdcos.directory";
/// The beginning of the labels that give a port a service address.
pub(crate) const SERVICE_LABEL_PREFIX: &str = "VIP_";

/// The name and the port that a `VIP_n` label asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceLabel {
    /// In lower case, without [`SERVICE_DOMAIN`].
    pub name: String,
    /// The port that clients connect to.
    pub port: u16,
}

impl ServiceLabel {
    /// Reads `/db:5432`. As in DC/OS, slashes are dropped, so `/shop/db` is `shopdb`. An IP address is no name.
    pub fn parse(value: &str) -> Option<Self> {
        let (name, port) = value.trim().rsplit_once(':')?;
        let (name, port) = (name.replace('/', "").to_ascii_lowercase(), port.parse().ok()?);
        let is_name = is_host_name(&name) && name.parse::<std::net::Ipv4Addr>().is_err();
        (is_name && port != 0).then_some(Self { name, port })
    }

    /// Returns the valid labels of a port.
    pub fn of<'a>(port: &DeclaredPort<'a>) -> impl Iterator<Item = Self> + use<'a> {
        let labels = port.labels.iter().filter(|(key, _)| key.starts_with(SERVICE_LABEL_PREFIX));
        labels.filter_map(|(_, value)| Self::parse(value))
    }
}

/// Whether a resolver would ask for this name. Docker allows underscores, so Compose files have them.
fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    name.len() <= 200
        && name.split('.').all(|label| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed))
}

/// Returns the top-level group of an app or a job, such as `/shop`. It is `/` for those in no group.
pub fn top_level_group(app: &AppId) -> &str {
    let id = app.as_str();
    id[1..].find('/').map_or("/", |end| &id[..=end])
}

impl App {
    /// Returns the entry of `networks` that names the cluster network.
    pub fn cluster_network(&self) -> Option<&Network> {
        self.networks.iter().find(|network| {
            network.mode == NetworkMode::Container
                && network.name.as_deref().is_some_and(|name| NETWORK_NAMES.contains(&name))
        })
    }

    /// Returns the names of the app within its top-level group, in lower case: the last part of its id, then its aliases.
    pub fn short_names(&self) -> Vec<String> {
        self.valid_names(self.id.as_str().rsplit('/').take(1).chain(self.network_list(ALIASES_LABEL)))
    }

    /// Returns its segments, each with the names that it has only there. An app without any is in all of them.
    pub fn segments(&self) -> BTreeMap<String, Vec<String>> {
        let aliases = |segment| self.valid_names(self.network_list(&format!("{ALIASES_LABEL}.{segment}")));
        let segments = self.network_list(SEGMENTS_LABEL).take(SEGMENTS_MAX);
        segments.map(|segment| (segment.to_owned(), aliases(segment))).collect()
    }

    /// Whether a segment gives its containers no way out of the cluster network.
    pub fn is_internal_segment(&self, segment: &str) -> bool {
        self.network_list(INTERNAL_LABEL).any(|internal| internal == segment)
    }

    /// Whether that holds for all of its segments.
    pub fn is_internal(&self) -> bool {
        let mut segments = self.network_list(SEGMENTS_LABEL).take(SEGMENTS_MAX).peekable();
        segments.peek().is_some() && segments.all(|segment| self.is_internal_segment(segment))
    }

    /// Returns the name that its tasks have before their numbers.
    pub fn replica_name(&self) -> Option<String> {
        self.valid_names(self.network_list(REPLICAS_LABEL)).pop()
    }

    /// Returns the app of its top-level group whose network namespace it uses.
    pub fn namespace_owner(&self) -> Option<AppId> {
        let owner = self.network_label(NAMESPACE_LABEL)?.parse().ok()?;
        (top_level_group(&owner) == top_level_group(&self.id)).then_some(owner)
    }

    /// Returns a label of its entry for the cluster network.
    pub fn network_label(&self, label: &str) -> Option<&str> {
        self.cluster_network()?.labels.get(label).map(String::as_str)
    }

    fn network_list<'a>(&'a self, label: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.network_label(label)
            .unwrap_or_default()
            .split(',')
            .map(str::trim)
            .filter(|entry| !entry.is_empty())
    }

    fn valid_names<'a>(&self, names: impl Iterator<Item = &'a str>) -> Vec<String> {
        let is_named = self.network_label(UNNAMED_LABEL) != Some("true") && self.namespace_owner().is_none();
        names.filter(|name| is_named && is_host_name(name)).map(str::to_ascii_lowercase).collect()
    }

    /// Returns the service addresses that the ports ask for.
    pub fn service_labels(&self) -> Vec<ServiceLabel> {
        self.ports().iter().flat_map(ServiceLabel::of).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_label_has_a_name_without_slashes_and_a_port() {
        for (value, name, port) in
            [("/db:5432", "db", 5432), ("Web:80", "web", 80), ("/shop/db:1", "shopdb", 1)]
        {
            assert_eq!(ServiceLabel::parse(value), Some(ServiceLabel { name: name.to_owned(), port }));
        }
        for value in ["", "/db", "/db:0", "/db:65536", ":80", "10.0.0.1:80", "/a b:80", "/a..b:80"] {
            assert_eq!(ServiceLabel::parse(value), None, "{value}");
        }
    }

    #[test]
    fn apps_in_no_group_have_the_root_as_their_top_level_group() {
        for (app, group) in [("/db", "/"), ("/shop/db", "/shop"), ("/shop/a/db", "/shop")] {
            assert_eq!(top_level_group(&app.parse().unwrap()), group);
        }
    }
}
