//! What a definition asks of the cluster network: to join it, further names in it, and service addresses (`VIP_n` labels).

use super::{App, DeclaredPort, Network, NetworkMode};
use crate::ids::AppId;

/// The names under which definitions join the cluster network. The second is that of DC/OS.
pub const NETWORK_NAMES: [&str; 2] = ["gantry", "dcos"];
/// The label of a network with further short names of the app, separated by commas.
pub const ALIASES_LABEL: &str = "GANTRY_ALIASES";
/// The domain of the names of service addresses.
pub const SERVICE_DOMAIN: &str = "marathon.l4lb.thisdcos.directory";
/// The beginning of the labels that give a port a service address.
pub const SERVICE_LABEL_PREFIX: &str = "VIP_";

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
        let aliases = self.cluster_network().and_then(|network| network.labels.get(ALIASES_LABEL));
        let aliases = aliases.into_iter().flat_map(|list| list.split(',')).map(str::trim);
        let names = self.id.as_str().rsplit('/').take(1).chain(aliases);
        names.filter(|name| is_host_name(name)).map(str::to_ascii_lowercase).collect()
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
