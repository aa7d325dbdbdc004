//! Options of `init` and `join`.

use std::net::{IpAddr, SocketAddr};

use clap::{Args, value_parser};
use identity::JoinToken;

/// The default port for cluster traffic.
pub const RPC_PORT: u16 = 5050;

#[derive(Debug, Args)]
pub struct InitArgs {
    /// Address at which the other machines reach this one.
    #[arg(long, value_name = "IP")]
    pub ip: IpAddr,
    /// Bring back a lost cluster from the target of `clusterctl backups enable`, with the same password and variables.
    #[arg(long, value_name = "TARGET")]
    pub restore: Option<String>,
    /// Restore it as of this time [default: the latest backups].
    #[arg(long, value_name = "TIME", requires = "restore", value_parser = super::backups::past_time)]
    pub at: Option<base::time::Timestamp>,
    /// Also run the load balancer, which serves the routes of all apps on ports 80 and 443 of this machine.
    #[arg(long)]
    pub ingress: bool,
    #[command(flatten)]
    pub master: MachineMasterArgs,
}

#[derive(Debug, Args)]
pub struct JoinArgs {
    /// Address of any master in the cluster, with its --rpc-port if that is not 5050.
    #[arg(value_name = "IP[:PORT]", value_parser = master_address)]
    pub address: SocketAddr,
    /// Join token from `clusterctl init` or `clusterctl token create master --reusable`. With a token from
    /// `clusterctl token create agent`, only an agent is installed.
    #[arg(long, value_name = "TOKEN")]
    pub token: JoinToken,
    /// Install an agent, but no master.
    #[arg(long, conflicts_with_all = ["name", "http_port", "rpc_port", "dns_port"])]
    pub agent_only: bool,
    /// Address at which the other machines reach this one. [default: the one from which it reaches the master]
    #[arg(long, value_name = "IP")]
    pub ip: Option<IpAddr>,
    /// Also run the load balancer, which serves the routes of all apps on ports 80 and 443 of this machine.
    #[arg(long)]
    pub ingress: bool,
    #[command(flatten)]
    pub master: MachineMasterArgs,
}

/// Options of the master that `init` and `join` install.
#[derive(Debug, Args)]
pub struct MachineMasterArgs {
    /// Name of the master. [default: its IP address]
    #[arg(long)]
    pub name: Option<String>,
    /// Port of the REST API and the web UI.
    #[arg(long, default_value_t = 8080, value_name = "PORT", value_parser = value_parser!(u16).range(1..))]
    pub http_port: u16,
    /// Port for connections from agents and other masters.
    #[arg(long, default_value_t = RPC_PORT, value_name = "PORT", value_parser = value_parser!(u16).range(1..))]
    pub rpc_port: u16,
    /// Port of the DNS server.
    #[arg(long, default_value_t = 53, value_name = "PORT", value_parser = value_parser!(u16).range(1..))]
    pub dns_port: u16,
}

fn master_address(text: &str) -> Result<SocketAddr, String> {
    let address = text.parse().or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, RPC_PORT)));
    address.map_err(|_| "use an IP address, such as 10.0.0.1 or 10.0.0.1:5050".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_of_a_master_is_optional() {
        for (text, expected) in
            [("10.0.0.1", "10.0.0.1:5050"), ("10.0.0.1:6000", "10.0.0.1:6000"), ("fd00::1", "[fd00::1]:5050")]
        {
            assert_eq!(master_address(text).unwrap().to_string(), expected);
        }
        for wrong in ["", "m1", "https://10.0.0.1:8080", "10.0.0.1:"] {
            assert!(master_address(wrong).is_err(), "{wrong}");
        }
    }
}
