//! The options that a master is started with.

use std::borrow::Cow;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::LazyLock;

use dns::{ForwardSettings, ZoneSettings};
use identity::{JoinToken, TlsMode};
use planner::control::ControlSettings;
pub use spec::primitives::cluster_label::ClusterLabel;
use spec::validation::features::Features;
use state::{MasterInfo, RoutingScope, State};

/// Host name of this machine, by which clients may ask for a master.
pub static MACHINE_NAME: LazyLock<String> = LazyLock::new(|| {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().to_ascii_lowercase()
});

/// The default of `--relay-limit`. It leaves more than half of a gigabit link to the log and to heartbeats.
pub const RELAY_LIMIT: u32 = 50;

/// The options of the HTTP API of Mesos-DNS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MesosDnsOptions {
    /// The address that it listens on.
    pub http: SocketAddr,
    /// Whether it lists all names.
    pub can_list: bool,
}

/// A file of the documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DocsFile {
    /// The value of the header `Content-Type`.
    pub content_type: &'static str,
    /// The file.
    pub body: Cow<'static, [u8]>,
}

/// Returns the file of the documentation at a path below `/docs`. The second text is what its search page searches for.
pub type FindDocsFile = fn(&str, &str) -> Option<DocsFile>;

/// The options that a master was started with.
#[derive(Clone, Debug)]
pub struct MasterOptions {
    /// The name of the master (`--name`).
    pub name: String,
    /// The address that REST listens on. Clients and other masters use `advertised_http`.
    pub http: SocketAddr,
    /// The address that agents and masters connect to.
    pub rpc: SocketAddr,
    /// The address that DNS listens on.
    pub dns: SocketAddr,
    /// `host:port` at which clients and other masters reach REST.
    pub advertised_http: String,
    /// Host names, beside the master's own, that REST requests may use (`--allowed-host`); `*` allows all.
    pub allowed_hosts: Vec<String>,
    /// The optional features that app definitions may use.
    pub features: Features,
    /// The DNS domain, how long its answers may be cached, and which tasks have names.
    pub zone: ZoneSettings,
    /// Whether DNS clients get old answers while this master has no leader.
    pub dns_stale: bool,
    /// Which servers answer names outside of the cluster, and for which clients.
    pub forwarding: ForwardSettings,
    /// The HTTP API of Mesos-DNS, if this master has it.
    pub mesos_dns: Option<MesosDnsOptions>,
    /// The settings of the control loop. It gets the TTL of DNS answers from `zone`.
    pub control: ControlSettings,
    /// Whether connections use TLS.
    pub tls: TlsMode,
    /// The token with which a master that has no keys yet gets them from its cluster.
    pub join_token: Option<JoinToken>,
    /// The Unix socket at which REST serves this user and root without certificates.
    pub socket: Option<PathBuf>,
    /// Finds the documentation that REST serves. It is no part of this library, which would otherwise be built
    /// again for each change of a text.
    pub docs: FindDocsFile,
    /// The name of the cluster on the pages of the web UI (`--ui-label`).
    pub label: Option<ClusterLabel>,
    /// Whether apps also have routes at `APP.localhost`, as in `clusterctl dev`.
    pub routing_scope: RoutingScope,
    /// Whether the cluster network is enabled when an app first needs it, as in `clusterctl dev`.
    pub is_network_on_demand: bool,
    /// Whether other users of this machine need a token, as in `clusterctl dev`.
    pub is_personal: bool,
    /// MiB per second that are relayed between agents; 0 for no limit.
    pub relay_limit: u32,
    /// A lower feature level that this master announces, which keeps the cluster from rising above it.
    pub held_level: Option<u8>,
}

impl MasterOptions {
    /// Options for a master on free ports of this machine, with the program's defaults for everything else.
    pub fn on_free_ports(name: impl Into<String>) -> Self {
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        Self {
            name: name.into(),
            http: any,
            rpc: any,
            dns: any,
            advertised_http: any.to_string(),
            allowed_hosts: Vec::new(),
            features: Features::default(),
            zone: ZoneSettings::default(),
            dns_stale: false,
            forwarding: ForwardSettings::default(),
            mesos_dns: None,
            control: ControlSettings::default(),
            tls: TlsMode::Off,
            join_token: None,
            socket: None,
            docs: |_, _| None,
            label: None,
            routing_scope: RoutingScope::Declared,
            is_network_on_demand: false,
            is_personal: false,
            relay_limit: RELAY_LIMIT,
            held_level: None,
        }
    }

    /// Returns whether clients on other machines reach the REST API.
    pub fn is_public(&self) -> bool {
        !self.http.ip().is_loopback()
    }

    /// Returns whether connections without TLS are refused.
    pub fn requires_tls(&self) -> bool {
        self.tls == TlsMode::Require
    }

    /// Returns whether clients need an access token.
    pub fn requires_tokens(&self, state: &State) -> bool {
        self.requires_tls() || state.access.requires_tokens
    }

    /// Returns the URL at which clients reach REST.
    pub fn advertised_url(&self) -> String {
        let scheme = if self.requires_tls() { "https" } else { "http" };
        format!("{scheme}://{}", self.advertised_http)
    }

    /// Returns the name and the addresses that this master advertises to other masters, and through them to agents. A wildcard
    /// address (0.0.0.0) is replaced by the IP of `advertised_http` or, if that has none, of `rpc`.
    pub fn master_info(&self) -> MasterInfo {
        let http_ip = self.advertised_http.parse::<SocketAddr>().map(|http| http.ip());
        let ip = http_ip.ok().filter(|ip| !ip.is_unspecified()).unwrap_or(self.rpc.ip());
        let reachable = |bound: SocketAddr| match bound.ip().is_unspecified() {
            true => SocketAddr::new(ip, bound.port()),
            false => bound,
        };
        MasterInfo {
            name: self.name.clone(),
            http: self.advertised_http.clone(),
            rpc: reachable(self.rpc),
            dns: reachable(self.dns),
            version: self.held_level.map_or_else(MasterInfo::own_version, MasterInfo::held_version),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_master_advertises_addresses_that_others_reach() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        // What the options say of REST, agents and DNS, and the addresses for agents and DNS that others get.
        for (http, rpc, dns, expected) in [
            ("10.0.0.1:8080", "10.0.0.2:5050", "10.0.0.3:53", ["10.0.0.2:5050", "10.0.0.3:53"]),
            ("10.0.0.1:8080", "0.0.0.0:5050", "0.0.0.0:53", ["10.0.0.1:5050", "10.0.0.1:53"]),
            ("0.0.0.0:8080", "10.0.0.2:5050", "0.0.0.0:53", ["10.0.0.2:5050", "10.0.0.2:53"]),
            ("m.example:8080", "10.0.0.2:5050", "0.0.0.0:53", ["10.0.0.2:5050", "10.0.0.2:53"]),
        ] {
            let advertised_http = http.to_owned();
            let usual = MasterOptions::on_free_ports("m1");
            let info = MasterOptions { advertised_http, rpc: at(rpc), dns: at(dns), ..usual }.master_info();
            assert_eq!([info.rpc, info.dns], expected.map(at), "{http} {rpc} {dns}");
        }
    }
}
