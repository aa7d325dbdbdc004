//! Options of `install`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{AgentArgs, MasterArgs};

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
