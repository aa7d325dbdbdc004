//! Refuses requests for a host name that is not one of the cluster.
//!
//! DNS rebinding: the host name of a web page can be made to resolve to this master's address. The browser
//! then takes the API for a part of that site and allows reads as well. Such a request still has the page's
//! name in `Host`, so only names of masters are allowed. Requests without `Host` come from old health checks,
//! never from browsers, and are allowed. Programs that collect metrics may use any name; browsers may not, because
//! metrics contain the names of apps and agents.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use axum::http::uri::Authority;
use dns::names::{MASTER_NAMES, NAME_BYTES_MAX};
use master::context::MasterContext;
use master::context::options::MACHINE_NAME;
use parking_lot::Mutex;

use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};

/// Number of refused names that are remembered, so that each is logged once. Further names are not logged.
const LOGGED_NAMES_MAX: usize = 64;

/// Checks that requests are sent to a host name of this cluster.
#[derive(Debug, Default)]
pub(crate) struct AllowedHosts {
    logged: Mutex<BTreeSet<String>>,
}

impl AllowedHosts {
    /// Refuses the request with 421 unless every host that it names is allowed.
    pub fn check(&self, request: &ApiRequest, cluster: &MasterContext) -> ApiResult<()> {
        let Some(refused) = request.hosts().find(|host| !host.is_empty() && !is_allowed(host, cluster))
        else {
            return Ok(());
        };
        let name = host_name(refused).unwrap_or_else(|| refused.to_owned());
        let name: String = name.chars().take(NAME_BYTES_MAX).collect();
        self.log(&name, request);
        Err(ApiError::unknown_host(&name))
    }

    fn log(&self, name: &str, request: &ApiRequest) {
        let mut logged = self.logged.lock();
        if logged.len() < LOGGED_NAMES_MAX && logged.insert(name.to_owned()) {
            let client = request.client.address;
            tracing::warn!(host = name, %client, "request refused: unknown host name (see --allowed-host)");
        }
    }
}

/// Returns whether `host` (`name` or `name:port`) is an IP address or a name of this cluster.
fn is_allowed(host: &str, cluster: &MasterContext) -> bool {
    let options = &cluster.options;
    if is_address(host) {
        return true;
    }
    let allows_all = options.allowed_hosts.iter().any(|allowed| allowed == "*");
    let Some(name) = host_name(host) else { return allows_all };
    // Anybody reaches this host, also after a restart with other options.
    if cluster.state().is_api_host(&name) {
        return cluster.requires_tokens();
    }
    let is_name = |address: &str| host_name(address).as_ref() == Some(&name);
    allows_all
        || name == "localhost"
        || name == *MACHINE_NAME
        || is_dns_name_of_master(&name, &options.zone.domain)
        || options.allowed_hosts.iter().any(|allowed| is_name(allowed))
        || is_name(&options.advertised_http)
        || cluster.state().masters.values().any(|master| is_name(&master.info.http))
        || cluster.watch_leadership().borrow().leader_http.as_deref().is_some_and(is_name)
}

/// Returns whether `host` is an IP address, with or without a port. A web page cannot have the address of
/// another machine as its name.
fn is_address(host: &str) -> bool {
    let bracketed = || host.strip_prefix('[')?.strip_suffix(']')?.parse::<Ipv6Addr>().ok();
    host.parse::<IpAddr>().is_ok() || host.parse::<SocketAddr>().is_ok() || bracketed().is_some()
}

/// Returns the name of `name:port` in lower case, without the final dot of a fully qualified name.
fn host_name(host: &str) -> Option<String> {
    let authority: Authority = host.parse().ok()?;
    let name = authority.host();
    Some(name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase())
}

/// Returns whether the DNS zone serves this name for a master: one of [`MASTER_NAMES`], or `master0` and so on.
fn is_dns_name_of_master(name: &str, domain: &str) -> bool {
    let below = name.strip_suffix(domain).and_then(|rest| rest.strip_suffix('.'));
    below.is_some_and(|label| match label.strip_prefix("master") {
        Some(number) => number.bytes().all(|digit| digit.is_ascii_digit()),
        None => MASTER_NAMES.contains(&label),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base::ids::MasterId;
    use master::context::options::MasterOptions;
    use state::testing::master_fixture;

    use super::*;

    /// A master at `m1.example:8080`; another one is at `m2.example:8080`.
    fn cluster(allowed: &[&str]) -> Arc<MasterContext> {
        let options = MasterOptions {
            advertised_http: "m1.example:8080".to_owned(),
            allowed_hosts: allowed.iter().map(|name| (*name).to_owned()).collect(),
            ..crate::tests::options()
        };
        let (cluster, _receivers) = MasterContext::new(options);
        let mut state = (*cluster.state()).clone();
        let mut other = master_fixture::entry(2, "m2");
        other.info.http = "m2.example:8080".to_owned();
        state.masters.insert(MasterId(2), Arc::new(other));
        cluster.publish(state, []);
        cluster
    }

    #[test]
    fn addresses_and_names_of_masters_are_allowed() {
        let cluster = cluster(&["gantry.example.com"]);
        for host in [
            "127.0.0.1:8080",
            "10.0.0.1",
            "[::1]:8080",
            "[::1]",
            "::1",
            "localhost",
            "LocalHost:8080",
            "localhost.:8080",
            "leader.mesos:8080",
            "master.mesos",
            "master0.mesos.",
            "MASTER12.mesos",
            "marathon.mesos:8080",
            "metronome.mesos:8080",
            "ns1.mesos:8123",
            "m1.example",
            "M2.example:99",
            "gantry.example.com:8443",
            "Gantry.Example.com.",
            &MACHINE_NAME,
        ] {
            assert!(is_allowed(host, &cluster), "{host}");
        }
    }

    #[test]
    fn other_names_are_refused() {
        let cluster = cluster(&["gantry.example.com"]);
        for host in [
            "evil.example",
            "evil.example:8080",
            "127.0.0.1.evil.example",
            "localhost.evil.example",
            "x.gantry.example.com",
            "example.com",
            "web.marathon.mesos",
            "mastery.mesos",
            "leadermesos",
            "mesos",
            "[::1]evil.example",
            "evil.example/127.0.0.1",
            "?",
            ":8080",
        ] {
            assert!(!is_allowed(host, &cluster), "{host}");
        }
    }

    #[test]
    fn an_asterisk_allows_every_name() {
        assert!(is_allowed("evil.example", &cluster(&["*"])));
    }
}
