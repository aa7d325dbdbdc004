//! The commands that run a master, an agent or one of their helper processes, or install them as services.

use std::path::PathBuf;

use clap::Subcommand;

use super::{AgentArgs, DevArgs, InstallVerb, MasterArgs};

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has one")]
pub enum ServerVerb {
    /// Run a whole cluster in one process, for development.
    #[command(after_help = "Example:\n  clusterctl dev --data-dir ~/cluster --agents 2")]
    Dev(DevArgs),
    /// Run a master.
    #[command(after_help = "\
Example:
  clusterctl master --name m1 --data-dir m1 --bootstrap

`clusterctl init` and `clusterctl join` set up masters as systemd services. To run three by hand:
  on 10.0.0.1: clusterctl master --name m1 --data-dir m1 --bootstrap \\
      --http 10.0.0.1:8080 --rpc 10.0.0.1:5050 --dns 10.0.0.1:8053
  on 10.0.0.2: clusterctl master --name m2 --data-dir m2 --join 10.0.0.1:5050 --token TOKEN \\
      --http 10.0.0.2:8080 --rpc 10.0.0.2:5050 --dns 10.0.0.2:8053
  on 10.0.0.3: the same with m3, 10.0.0.3 and another token
In a terminal the first master prints the tokens; `clusterctl tokens create master` creates more.

A restarted master continues with the log in its data directory and ignores --bootstrap and --join.
A master that lost its data directory joins again under its old name and replaces the old member.")]
    Master(MasterArgs),
    /// Run an agent.
    #[command(
        after_help = "Example:\n  clusterctl agent --masters 127.0.0.1:5050 --data-dir agent --ip 127.0.0.1"
    )]
    Agent(AgentArgs),
    /// Install a master or an agent as a systemd service.
    #[command(
        after_help = "Example:\n  clusterctl install agent --masters 10.0.0.1:5050 --ip 10.0.0.4 --token TOKEN"
    )]
    Install {
        #[command(subcommand)]
        service: InstallVerb,
    },
    /// Act for the tasks of an agent that has ended; started by the agent.
    #[command(hide = true)]
    Standby,
    /// Bind sockets to port 53 for an agent that is not root; started by the agent, in a container.
    #[command(hide = true)]
    BindHelper { socket_name: String },
    /// Run as the load balancer of an agent; started by the agent.
    #[command(hide = true)]
    ServeIngress {
        /// Its options, as JSON.
        options: String,
    },
    /// Serve the tunnel of the cluster network on a machine whose kernel has no WireGuard; started by the agent.
    #[command(hide = true)]
    WireguardTunnel { interface: String, control_socket: PathBuf },
}
