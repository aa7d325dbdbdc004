//! Options of `ca`.

use std::path::PathBuf;

use base::ids::KeyId;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum CaVerb {
    /// Create the CA of a running cluster that has none. Nothing stops, and connections stay as they are.
    #[command(
        after_help = "Example:\n  clusterctl ca init\n\nThen give each machine a token and restart it, one at a \
                            time. See /docs/access-control#enable-tls-on-a-running-cluster on any master."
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
    /// Save the keys of the cluster, which the file of `masters backup` lacks. Reads a master's data directory.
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
