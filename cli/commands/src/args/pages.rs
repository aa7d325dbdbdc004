//! Options of `maintenance` and `error-page`.

use std::path::PathBuf;

use clap::{Subcommand, ValueEnum};

#[derive(Debug, Subcommand)]
pub enum PageVerb {
    /// Earlier spelling of `maintenance-mode enable` and `disable`.
    #[command(hide = true)]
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
    /// Earlier spelling of `error-pages set` and `remove`.
    #[command(hide = true)]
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
