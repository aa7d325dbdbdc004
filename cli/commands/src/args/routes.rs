//! Options of `routes` and `acme`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ListArgs;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  clusterctl routes /shop\n  clusterctl routes --local-ca > ca.pem")]
pub struct RoutesArgs {
    /// Only the routes of this app or group.
    pub app: Option<String>,
    /// Print the certificate of the local CA, which signs the certificates of names such as web.localhost.
    #[arg(long, conflicts_with_all = ["app", "watch"])]
    pub local_ca: bool,
    #[command(flatten)]
    pub list: ListArgs,
}

#[derive(Debug, Subcommand)]
pub enum IngressVerb {
    /// Show the settings of the ingresses.
    #[command(after_help = "Example:\n  clusterctl ingress show")]
    Show,
    /// Change settings on every ingress, without a restart. Each option replaces its setting, and '' clears it.
    #[command(
        arg_required_else_help = true,
        after_help = "\
Example:
  clusterctl ingress set --trusted-proxies 10.0.0.0/24,192.0.2.7
  clusterctl ingress set --api-host gantry.example.com"
    )]
    Set {
        /// Believe X-Forwarded-For, -Proto and -Port from these addresses or networks.
        #[arg(long, value_name = "NETWORKS", value_delimiter = ',')]
        trusted_proxies: Option<Vec<String>>,
        /// Require the PROXY protocol from these addresses or networks.
        #[arg(long, value_name = "NETWORKS", value_delimiter = ',')]
        proxy_protocol: Option<Vec<String>>,
        /// Further addresses that hosts may resolve to, such as a floating IP or the outside of a NAT.
        #[arg(long, value_name = "IPS", value_delimiter = ',')]
        public_addresses: Option<Vec<String>>,
        /// Serve the web UI and the API under this host name.
        #[arg(long, value_name = "HOST")]
        api_host: Option<String>,
        /// Run this job with the addresses of the ready ingresses, whenever they change.
        #[arg(long, value_name = "JOB")]
        hook_job: Option<String>,
    },
}

#[derive(Debug, Subcommand)]
pub enum AcmeVerb {
    /// Show whether certificates are ordered, and from which authority.
    #[command(after_help = "Example:\n  clusterctl acme show")]
    Show,
    /// Order and renew certificates for the public host names of routes. This accepts the authority's terms of service.
    #[command(after_help = "\
Example:
  clusterctl acme enable --email ops@example.com
  clusterctl acme enable --email ops@example.com --dns-job acme.dns

Without a DNS job, each name must resolve to ingress machines, and the authority must reach them on port 80.
The command replaces all earlier settings.")]
    Enable {
        /// Contact address of the account.
        #[arg(long, value_name = "ADDRESS")]
        email: String,
        /// Directory URL of the authority. [default: Let's Encrypt]
        #[arg(long, value_name = "URL")]
        directory: Option<String>,
        /// File with the root certificate of a private authority's HTTPS server.
        #[arg(long, value_name = "FILE", requires = "directory")]
        directory_ca: Option<PathBuf>,
        /// Job that adds and removes the TXT records of DNS-01 challenges, for wildcards and private hosts.
        #[arg(long, value_name = "JOB")]
        dns_job: Option<String>,
        /// Use that job only in this domain; repeatable. [default: all public names]
        #[arg(long, value_name = "DOMAIN", requires = "dns_job")]
        dns_zone: Vec<String>,
        /// Key id of an external account binding.
        #[arg(long, value_name = "ID", requires = "eab_key_file")]
        eab_key_id: Option<String>,
        /// File with its HMAC key in base64, or - for standard input.
        #[arg(long, value_name = "FILE", requires = "eab_key_id")]
        eab_key_file: Option<PathBuf>,
    },
    /// Stop ordering and renewing certificates.
    #[command(after_help = "Example:\n  clusterctl acme disable")]
    Disable,
}
