//! Options of TLS.

use std::path::PathBuf;

use clap::Args;
use identity::{JoinToken, TlsMode};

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
