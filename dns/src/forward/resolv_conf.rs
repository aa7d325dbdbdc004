//! Reads the list of this machine's resolvers, without those that are servers of the cluster itself.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::forward::machine;

/// The port of every resolver in a `resolv.conf`, whose format does not contain ports.
const PORT: u16 = 53;

/// Time after which the file and the list of the cluster's servers are read again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Longest part of the file that is read; a usual `resolv.conf` has a few lines.
const FILE_MAX: usize = 64 * 1024;

/// The addresses on which servers of the cluster answer DNS, since a machine may list them as its resolvers.
#[derive(Clone, Debug, Default)]
pub struct ClusterServers {
    /// This server, and all others that would forward to it. They are never asked.
    pub own: Vec<SocketAddr>,
    /// The masters, if this is an agent. They are asked only if the machine has no other resolver: they would ask the same ones,
    /// and may be away.
    pub masters: Vec<SocketAddr>,
}

/// Returns the present servers of the cluster.
pub(crate) type ServersFn = Box<dyn Fn() -> ClusterServers + Send + Sync>;

/// A file in the format of `resolv.conf(5)`, which may change at any time.
pub(crate) struct ResolvConf {
    path: PathBuf,
    port: u16,
    servers: ServersFn,
    last: Mutex<Option<CachedResolvers>>,
}

#[derive(Clone, Debug)]
struct CachedResolvers {
    at: Instant,
    resolvers: Arc<[SocketAddr]>,
}

impl ResolvConf {
    pub(crate) fn new(path: impl Into<PathBuf>, port: Option<u16>, servers: ServersFn) -> Self {
        Self { path: path.into(), port: port.unwrap_or(PORT), servers, last: Mutex::default() }
    }

    /// Returns the resolvers that may be asked now, in the order of the file.
    pub(crate) async fn resolvers(&self, now: Instant) -> Arc<[SocketAddr]> {
        let mut last = self.last.lock().await;
        if let Some(last) = last.as_ref().filter(|last| now < last.at + RECHECK_INTERVAL) {
            return last.resolvers.clone();
        }
        // The file is read even if its time of modification has not changed: a later content can have the same time.
        let listed = self.listed().await;
        let resolvers: Arc<[SocketAddr]> = usable(&listed, &(self.servers)()).into();
        if resolvers.is_empty() && last.as_ref().is_none_or(|last| !last.resolvers.is_empty()) {
            tracing::warn!(
                path = %self.path.display(), ?listed,
                "no resolver but servers of the cluster itself: names outside of the cluster are refused; add a resolver \
                 of your network to the file"
            );
        }
        *last = Some(CachedResolvers { at: now, resolvers: resolvers.clone() });
        resolvers
    }

    async fn listed(&self) -> Vec<SocketAddr> {
        let text = tokio::fs::read(&self.path).await.unwrap_or_else(|error| {
            tracing::debug!(path = %self.path.display(), %error, "reading the list of resolvers");
            Vec::new()
        });
        let text = String::from_utf8_lossy(&text[..text.len().min(FILE_MAX)]);
        name_servers(&text, self.port).collect()
    }
}

/// Returns those of the listed resolvers that are asked, in their order.
fn usable(listed: &[SocketAddr], servers: &ClusterServers) -> Vec<SocketAddr> {
    let others = listed.iter().filter(|resolver| !is_one_of(**resolver, &servers.own));
    let (masters, outside): (Vec<_>, Vec<_>) =
        others.partition(|resolver| is_one_of(**resolver, &servers.masters));
    if outside.is_empty() { masters } else { outside }
}

/// Returns the addresses of the `nameserver` lines, with this port.
fn name_servers(text: &str, port: u16) -> impl Iterator<Item = SocketAddr> {
    text.lines().filter_map(move |line| {
        let mut words = line.split_whitespace();
        let address = words.next().filter(|word| *word == "nameserver").and(words.next())?;
        let Some((address, interface)) = address.split_once('%') else {
            return Some(SocketAddr::new(effective_address(address.parse().ok()?), port));
        };
        // A link-local address, such as `fe80::1%eth0`.
        let scope = machine::interface_number(interface).or_else(|| interface.parse().ok())?;
        Some(SocketAddrV6::new(address.parse().ok()?, port, 0, scope).into())
    })
}

/// Returns the address to which the system really connects: 0.0.0.0 means this machine, and an IPv4-mapped
/// IPv6 address means the IPv4 address.
fn effective_address(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        other => other,
    }
}

/// Whether a question to this resolver reaches one of `servers`. A server on 0.0.0.0 or `::` is reached at
/// every address of this machine.
fn is_one_of(resolver: SocketAddr, servers: &[SocketAddr]) -> bool {
    servers.iter().filter(|server| server.port() == resolver.port()).any(|server| {
        let everywhere = server.ip().is_unspecified() && machine::has_address(resolver.ip());
        server.ip().to_canonical() == resolver.ip() || everywhere
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn name_servers_are_read_as_in_the_manual_page() {
        let text = "# nameserver 1.1.1.1\nsearch a b\nnameserver 10.0.0.1\n nameserver\t::1 # x\n;x\n\
                    nameserver\nnameserver x\nnameservers 9.9.9.9\nnameserver 0.0.0.0\nnameserver ::ffff:10.0.0.2\n\
                    nameserver fe80::1%lo\nnameserver fe80::2%7\nnameserver fe80::3%no-interface";
        let found: Vec<_> = name_servers(text, 53).map(|server| server.to_string()).collect();
        let expected =
            ["10.0.0.1:53", "[::1]:53", "127.0.0.1:53", "10.0.0.2:53", "[fe80::1%1]:53", "[fe80::2%7]:53"];
        assert_eq!(found, expected);
    }

    #[test]
    fn dns_servers_of_the_cluster_are_recognised() {
        for (resolver, servers, expected) in [
            ("127.0.0.2:53", &["127.0.0.2:53"][..], true),
            ("127.0.0.2:53", &["127.0.0.2:8053"], false),
            ("10.0.0.3:53", &["10.0.0.1:53", "10.0.0.2:53", "10.0.0.3:53"], true),
            ("10.0.0.4:53", &["10.0.0.1:53", "10.0.0.2:53", "10.0.0.3:53"], false),
            ("127.0.0.1:53", &["0.0.0.0:53"], true),
            ("127.0.0.1:53", &["[::]:53"], true),
            ("127.0.0.1:53", &["0.0.0.0:8053"], false),
            // An address for documentation: no interface has it.
            ("192.0.2.1:53", &["0.0.0.0:53"], false),
        ] {
            let servers: Vec<_> = servers.iter().map(|text| at(text)).collect();
            assert_eq!(is_one_of(at(resolver), &servers), expected, "{resolver} {servers:?}");
        }
    }

    #[test]
    fn an_agent_asks_masters_for_outside_names_only_if_its_machine_has_no_other_resolver() {
        let [own, master, outside] = ["127.0.0.2:53", "10.0.0.1:53", "10.0.0.8:53"].map(at);
        let servers = ClusterServers { own: vec![own], masters: vec![master] };
        assert_eq!(usable(&[own, master, outside], &servers), [outside]);
        assert_eq!(usable(&[own, master], &servers), [master]);
        assert_eq!(usable(&[own], &servers), []);
    }

    #[tokio::test]
    async fn a_changed_file_is_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("resolv.conf");
        std::fs::write(&path, "nameserver 10.0.0.1\nnameserver 127.0.0.9\n").unwrap();
        let file = ResolvConf::new(
            &path,
            None,
            Box::new(|| ClusterServers { own: vec![at("127.0.0.9:53")], masters: Vec::new() }),
        );
        let start = Instant::now();
        assert_eq!(*file.resolvers(start).await, [at("10.0.0.1:53")]);
        let written = std::fs::metadata(&path).unwrap().modified().unwrap();
        std::fs::write(&path, "nameserver 10.0.0.2\n").unwrap();
        // As if both were written within one tick of the kernel's clock.
        std::fs::File::open(&path).unwrap().set_modified(written).unwrap();
        assert_eq!(
            *file.resolvers(start + RECHECK_INTERVAL / 2).await,
            [at("10.0.0.1:53")],
            "not read again yet"
        );
        assert_eq!(*file.resolvers(start + RECHECK_INTERVAL).await, [at("10.0.0.2:53")]);
        std::fs::remove_file(&path).unwrap();
        assert!(file.resolvers(start + 2 * RECHECK_INTERVAL).await.is_empty());
    }
}
