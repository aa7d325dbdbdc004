//! Options of `maintenance` and `error-page`.

use std::path::PathBuf;

use clap::{Subcommand, ValueEnum};

#[derive(Debug, Subcommand)]
pub enum PageVerb {
    /// Answer the HTTP routes of an app or group with a 503 page. Its tasks keep running.
    #[command(
        after_help = "Example:\n  clusterctl maintenance /shop on --allow 203.0.113.7\n  clusterctl maintenance /shop off"
    )]
    Maintenance {
        /// The app or group; / for all.
        app: String,
        /// Whether maintenance begins or ends.
        mode: MaintenanceMode,
        /// Keep serving this address or network. Can be repeated.
        #[arg(long, value_name = "NETWORK")]
        allow: Vec<String>,
        /// HTML file to show instead of the built-in page, until maintenance ends.
        #[arg(long, value_name = "FILE")]
        page: Option<PathBuf>,
    },
    /// Replace the load balancer's error page for an app or group.
    #[command(after_help = "Example:\n  clusterctl error-page /shop error.html")]
    ErrorPage {
        /// The app or group; / also covers hosts without a route.
        app: String,
        /// HTML file, in which {{status}}, {{title}} and {{text}} are replaced.
        #[arg(required_unless_present = "remove")]
        file: Option<PathBuf>,
        /// Remove the page.
        #[arg(long, conflicts_with = "file")]
        remove: bool,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum MaintenanceMode {
    On,
    Off,
}
