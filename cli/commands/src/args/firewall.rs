//! Options of `firewall`.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum FirewallVerb {
    /// Show what clients with public addresses reach. This is the default.
    #[command(after_help = "Example:\n  clusterctl firewall show")]
    Show,
    /// Let a network reach all ports and DNS, or everybody reach the tasks on a port.
    #[command(
        after_help = "Examples:\n  clusterctl firewall allow 203.0.113.0/24\n  clusterctl firewall allow 80 443"
    )]
    Allow {
        /// Addresses, networks, ports, or ranges such as 10000-10100.
        #[arg(required = true, value_name = "NETWORK|PORT")]
        entries: Vec<String>,
    },
    /// Take back entries of `allow`. Open connections stay.
    #[command(after_help = "Example:\n  clusterctl firewall remove 203.0.113.0/24")]
    Remove {
        /// The entries, as `clusterctl firewall` shows them.
        #[arg(required = true, value_name = "NETWORK|PORT")]
        entries: Vec<String>,
    },
}
