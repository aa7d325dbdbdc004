//! Options for searching and shipping logs.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Debug, Default, Args)]
pub struct LogSearchArgs {
    /// Search the archive for lines older than this: 1d, or a time like 2020-01-01T00:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = super::since, conflicts_with = "follow")]
    pub until: Option<String>,
    /// Search the archive for lines that match this regular expression. Begin it with (?i) to ignore case.
    #[arg(long, value_name = "REGEX", conflicts_with = "follow", allow_hyphen_values = true)]
    pub grep: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum LogShippingVerb {
    /// Show where logs are shipped.
    #[command(after_help = "Example:\n  clusterctl log-shipping show")]
    Show,
    /// Ship new output to a receiver, or replace its URL and headers.
    #[command(
        after_help = "Example:\n  clusterctl log-shipping enable https://logs.example.org --headers headers.txt"
    )]
    Enable {
        /// Receiver of OTLP over HTTP. /v1/logs is added to a URL without a path.
        url: String,
        /// File with one `Name: value` header on each line. It is stored encrypted, as the URL is.
        #[arg(long, value_name = "FILE")]
        headers: Option<PathBuf>,
    },
    /// Stop shipping logs.
    #[command(after_help = "Example:\n  clusterctl log-shipping disable")]
    Disable,
}
