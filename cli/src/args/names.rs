//! Options of DNS: the names of the cluster, and who answers all others.

use std::net::SocketAddr;

use clap::Args;
use dns::{ForwardZone, IpNetwork, ResolverList, TTL_SECONDS, is_valid_domain};

/// Options of the names that masters answer. All masters need the same.
#[derive(Clone, Debug, Args)]
pub struct ZoneArgs {
    /// Domain of the names of the cluster. Agents use a new domain after their next start.
    #[arg(long, default_value = "mesos", value_parser = domain, value_name = "DOMAIN")]
    pub dns_domain: String,
    /// TTL of DNS responses: how long clients may cache them. A task that is replaced gets SIGTERM a second after the last response with it
    /// has expired, unless its app has a `taskKillDelaySeconds`.
    #[arg(long, default_value_t = TTL_SECONDS, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub dns_ttl: u32,
    /// Include all running tasks in an app's DNS records, as Mesos-DNS does, even those that are unhealthy or not ready.
    #[arg(long)]
    pub dns_publish_not_ready: bool,
    /// Answer DNS queries about the cluster even when this master has had no leader for 5 seconds, so that the
    /// responses may be stale. Without this option clients get SERVFAIL and query another master. Agents need no such option
    /// for their tasks.
    #[arg(long)]
    pub dns_stale: bool,
}

/// Options of the HTTP API of Mesos-DNS.
#[derive(Clone, Debug, Args)]
pub struct MesosDnsArgs {
    /// Address of an HTTP API like that of Mesos-DNS, whose usual port is 8123. Without this option there is no such API. Like
    /// DNS, it answers every client that reaches the address.
    #[arg(long, value_name = "IP:PORT")]
    pub mesos_dns_http: Option<SocketAddr>,
    /// Disable the endpoints of the Mesos-DNS HTTP API that list all names: /v1/axfr and /v1/enumerate.
    #[arg(long, requires = "mesos_dns_http")]
    pub no_mesos_dns_lists: bool,
}

/// Options of names outside of the cluster.
#[derive(Clone, Debug, Args)]
pub struct ForwardArgs {
    /// Upstream DNS servers for names outside the cluster, in the order in which they are queried; those of
    /// /etc/resolv.conf by default. `off` rejects queries for such names.
    #[arg(long, value_parser = str::parse::<ResolverList>, value_name = "IP[:PORT],...")]
    pub dns_forward: Option<ResolverList>,
    /// DNS servers of one domain, for example consul=10.0.0.2:8600; may be repeated.
    #[arg(long = "dns-forward-zone", value_parser = str::parse::<ForwardZone>, value_name = "DOMAIN=IP[:PORT],...")]
    pub dns_forward_zones: Vec<ForwardZone>,
    /// Networks whose clients may query names outside the cluster, for example 10.0.0.0/8. This machine,
    /// its containers and the machines of the cluster always may. Names of the cluster are answered to every
    /// client.
    #[arg(long = "dns-forward-for", value_delimiter = ',', value_parser = str::parse::<IpNetwork>, value_name = "NETWORK")]
    pub dns_forward_clients: Vec<IpNetwork>,
}

/// Options of the names that tasks look up.
#[derive(Clone, Debug, Args)]
pub struct SearchArgs {
    /// DNS search domains for tasks: with marathon.mesos, `web` finds `web.marathon.mesos`.
    /// Applies to tasks that start later.
    #[arg(long = "dns-search", value_delimiter = ',', value_parser = domain, value_name = "DOMAIN")]
    pub domains: Vec<String>,
}

/// Parses a domain, without a dot at either end.
fn domain(text: &str) -> Result<String, String> {
    let domain = text.to_ascii_lowercase();
    is_valid_domain(text).then_some(domain).ok_or_else(|| "write it like dc1.example.com".to_owned())
}
