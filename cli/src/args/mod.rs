//! The whole command line: the client's commands, and those of the servers. Only the latter are defined here, because their options
//! have types and defaults from the servers' crates.

#[cfg_attr(not(feature = "servers"), path = "no_daemon.rs")]
mod daemon;
mod install;
#[cfg(feature = "servers")]
mod names;
mod server_verb;
#[cfg(feature = "servers")]
mod tls;

use clap::{Parser, Subcommand};
use commands::args::{ClientArgs, Verb};

pub use daemon::*;
pub use install::{InstallArgs, InstallVerb};
#[cfg(feature = "servers")]
pub use names::{ForwardArgs, MesosDnsArgs, ZoneArgs};
pub use server_verb::ServerVerb;

/// Gantry: run containers and commands on a cluster.
///
/// Try it: `clusterctl dev` starts a whole cluster in one process. In another terminal, `clusterctl deploy
/// app.json` runs an app, `clusterctl tasks` lists its tasks, and `clusterctl logs -f /app` follows its
/// output.
#[derive(Debug, Parser)]
#[command(version, max_term_width = 100, propagate_version = true)]
pub struct Cli {
    #[command(flatten)]
    pub client: ClientArgs,
    #[command(subcommand)]
    pub verb: AnyVerb,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has one")]
pub enum AnyVerb {
    #[command(flatten)]
    Server(ServerVerb),
    #[command(flatten)]
    Client(Verb),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_with_the_servers_is_consistent() {
        Cli::command().debug_assert();
    }
}
