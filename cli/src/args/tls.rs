//! Options of TLS, `ca` and `install`.

use std::path::PathBuf;

use base::ids::KeyId;
use clap::{Args, Subcommand};
use identity::{JoinToken, TlsMode};

use super::{AgentArgs, MasterArgs};

/// How a master or an agent proves its identity to the others.
#[derive(Clone, Debug, Args)]
pub struct TlsArgs {
    /// Whether connections between masters, agents and clients use TLS: `off`, `prefer` (if the other side does, while you
    /// migrate a cluster) or `require`. Defaults to the last `prefer` or `require` that was set, or to `require` with --token.
    #[arg(long, value_name = "MODE")]
    pub tls: Option<TlsMode>,
    /// Join token from `clusterctl tokens create`, for a cluster with TLS. Only needed until the machine has joined.
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<JoinToken>,
    /// Configuration file with one `option = value` per line; - reads standard input. Command-line options take precedence.
    #[allow(dead_code, reason = "`settings` replaces it by the options in the file")]
    #[arg(long, value_name = "FILE")]
    pub settings: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub enum CaVerb {
    /// Create the CA of a running cluster that has none. Nothing stops, and connections stay as they are.
    #[command(
        after_help = "Example:\n  clusterctl ca init\n\nThen give each machine a token and restart it, one at a \
                            time. See /docs/certificates on any master."
    )]
    Init,
    /// Show the certificate of the CA and its fingerprint.
    #[command(after_help = "Example:\n  clusterctl ca show")]
    Show,
    /// Rotate the CA. Masters and agents get new certificates automatically.
    #[command(
        after_help = "Example:\n  clusterctl ca rotate\n\nDo it after a master was removed whose disk may be compromised. \
                      All join tokens are revoked: create new ones for machines that join later."
    )]
    Rotate,
    /// Save the keys of the cluster, which no backup contains. Reads a master's data directory.
    #[command(
        after_help = "Example:\n  clusterctl ca export-key cluster-key.pem --data-dir /var/lib/gantry\n\nWith this file \
                            and a backup, `clusterctl masters restore` brings the cluster back. Anyone who has it can join as a master."
    )]
    ExportKey {
        /// File to write; only you can read it.
        file: PathBuf,
        /// Data directory of a master on this machine.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Trust the masters of a cluster from now on, when clusterctl connects to them with https.
    #[command(after_help = "Example:\n  clusterctl ca trust https://10.0.0.1:8080 --fingerprint \
                            4be0643f1d98573b97cdca98a65347dd")]
    Trust {
        /// Address of a master.
        url: String,
        /// Fingerprint of the CA, as `clusterctl ca show` prints it on the machine of a master.
        #[arg(long, value_name = "FINGERPRINT")]
        fingerprint: KeyId,
    },
}

#[derive(Debug, Subcommand)]
pub enum InstallVerb {
    /// Install a master, with the options of `clusterctl master`.
    #[command(
        after_help = "Example:\n  clusterctl install master --name m1 --bootstrap --http 10.0.0.1:8080 \\\n      \
                            --rpc 10.0.0.1:5050 --dns 10.0.0.1:53"
    )]
    Master {
        #[command(flatten)]
        options: MasterArgs,
        #[command(flatten)]
        install: InstallArgs,
    },
    /// Install an agent, with the options of `clusterctl agent`.
    #[command(
        after_help = "Example:\n  clusterctl install agent --masters 10.0.0.1:5050 --ip 10.0.0.4 --token TOKEN"
    )]
    Agent {
        #[command(flatten)]
        options: AgentArgs,
        #[command(flatten)]
        install: InstallArgs,
    },
    /// Let all programs on this agent's machine resolve the cluster's names, through systemd-resolved.
    #[command(
        after_help = "Example:\n  clusterctl install host-dns\n\nOnly the cluster's domains go to Gantry. To undo it, run \
                      `systemctl disable --now gantry-dns`."
    )]
    HostDns,
}

/// Options of the installation itself.
#[derive(Clone, Debug, Args)]
pub struct InstallArgs {
    /// Write the files under this directory instead of /, to build a machine image. Implies --no-start.
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// Do not start the service.
    #[arg(long)]
    pub no_start: bool,
}
