//! Decides for which clients names outside of the cluster are forwarded. A server that answers every client
//! is used to flood others.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::forward::machine;
use crate::forward::settings::IpNetwork;

/// Time after which the networks of containers are read again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The machine itself, its containers, and the networks of the settings.
pub(crate) struct ForwardClients {
    allowed: Vec<IpNetwork>,
    /// The networks of this machine's containers, with the time at which they were read.
    containers: Mutex<Option<(Instant, Vec<IpNetwork>)>>,
}

impl ForwardClients {
    pub(crate) fn new(allowed: Vec<IpNetwork>) -> Self {
        Self { allowed, containers: Mutex::default() }
    }

    pub(crate) fn contains(&self, client: IpAddr) -> bool {
        let ip = client.to_canonical();
        let is_allowed = || self.allowed.iter().any(|network| network.contains(ip));
        ip.is_loopback() || is_allowed() || self.is_container(ip) || machine::has_address(ip)
    }

    fn is_container(&self, ip: IpAddr) -> bool {
        let (mut containers, now) = (self.containers.lock(), Instant::now());
        let known = containers.take().filter(|(at, _)| now.saturating_duration_since(*at) < RECHECK_INTERVAL);
        let (_, networks) = containers.insert(known.unwrap_or_else(|| (now, machine::container_networks())));
        networks.iter().any(|network| network.contains(ip))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_and_allowed_networks_are_clients() {
        let clients = ForwardClients::new(vec!["198.51.100.0/24".parse().unwrap()]);
        for (ip, expected) in [
            ("127.0.0.1", true),
            ("::ffff:127.0.0.1", true),
            ("198.51.100.7", true),
            ("::ffff:198.51.100.7", true),
            ("192.0.2.1", false),
            ("2001:db8::1", false),
        ] {
            assert_eq!(clients.contains(ip.parse().unwrap()), expected, "{ip}");
        }
    }
}
