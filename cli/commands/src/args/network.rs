//! Options of `network`.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum NetworkVerb {
    /// Show the machines on the network, and the addresses of apps and services. This is the default.
    #[command(after_help = "Example:\n  clusterctl network show")]
    #[command(name = "show")]
    Status,
    /// Turn on the cluster network and service addresses on all machines.
    #[command(after_help = "\
Example:
  clusterctl network enable

The machines must reach each other on the UDP port. If they do not, the command fails, but the network stays enabled.")]
    Enable {
        /// The range of all addresses, which no machine may have a route to. [default: 10.208.0.0/12, or else 198.18.0.0/15]
        #[arg(long, value_name = "CIDR")]
        pool: Option<String>,
        /// The UDP port of the tunnels between machines. [default: 51830]
        #[arg(long)]
        port: Option<u16>,
    },
    /// Turn them off, and remove the interfaces and rules from all machines. No container may be on the network.
    #[command(after_help = "Example:\n  clusterctl network disable")]
    Disable,
    /// Test the tunnel between every pair of machines.
    #[command(after_help = "Example:\n  clusterctl network check")]
    Check,
}

/// Reads the value of `--move-port`.
pub(super) fn port_move(text: &str) -> Result<(u16, u16), &'static str> {
    let port = |text: &str| text.parse().ok().filter(|port| *port != 0);
    let ports = text.split_once(':').and_then(|(from, to)| port(from).zip(port(to)));
    ports.ok_or("use two ports from 1 to 65535, such as 8080:8081")
}
