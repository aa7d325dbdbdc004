//! Options of the verbs with which a cluster is reached and maintained from another machine.

use std::time::Duration;

use base::ids::KeyId;
use clap::{Args, Subcommand};

use super::{CreateTokenArgs, duration};

#[derive(Debug, Subcommand)]
pub enum RemoteVerb {
    /// Save clusters under names, switch, and share access.
    #[command(after_help = "Example:\n  clusterctl contexts use staging")]
    #[command(name = "contexts")]
    Context {
        #[command(subcommand)]
        verb: Option<ContextVerb>,
    },
    /// Print the API's address, CA and a token for other clients.
    #[command(
        after_help = "Example:\n  clusterctl env\n\nTo use the variables:\n  eval \"$(clusterctl env)\"\n  curl --cacert \"$GANTRY_CA\" \
                      --oauth2-bearer \"$GANTRY_TOKEN\" \"$GANTRY_URL/v2/apps\"\n\nThe token is your own. If you need none, like root \
                      on a master's machine, it is a new one with the role deploy that expires after 12 hours."
    )]
    Env,
    /// Open the web UI in a browser, signed in.
    #[command(
        after_help = "Example:\n  clusterctl ui\n\nServes the UI on 127.0.0.1 until Ctrl-C. Its link works once."
    )]
    Ui {
        /// Local port. [default: a free one]
        #[arg(long)]
        port: Option<u16>,
        /// Only print the link.
        #[arg(long)]
        no_browser: bool,
    },
    /// Forward local TCP ports to a task or a run.
    #[command(
        after_help = "Example:\n  clusterctl forward /shop/db 15432:5432\n\nListens on 127.0.0.1 until Ctrl-C. Each \
                            connection goes to a running task, a healthy one if possible."
    )]
    Forward {
        /// App, task or run.
        id: String,
        /// Port on which the task listens, also on its loopback. The local port is the same by default; 0 takes a free one.
        #[arg(required = true, value_parser = port_pair, value_name = "[LOCAL:]PORT")]
        ports: Vec<(u16, u16)>,
    },
    /// List, check, replace or remove machines.
    #[command(
        after_help = "Example:\n  clusterctl machines\n  clusterctl machines replace node-3 ssh://root@node-4"
    )]
    Machines {
        #[command(subcommand)]
        verb: Option<super::machine::MachinesVerb>,
    },
    /// Drain and reboot machines over SSH, one at a time.
    #[command(
        after_help = "Example:\n  clusterctl reboot\n  clusterctl reboot node-2 --yes\n\nHalts at the first machine \
                            that does not drain or return in time, and continues there when you repeat it. Runs `clusterctl rebalance` at the end."
    )]
    Reboot(RebootArgs),
    /// Spread tasks over the agents again, with rolling restarts.
    #[command(
        after_help = "Example:\n  clusterctl rebalance\n\nRestarts one app at a time, and only if that spreads it better. \
                            Apps whose restart might fail a request are listed and left alone."
    )]
    Rebalance {
        /// Maximum time to wait for each app.
        #[arg(long, default_value = "10m", value_parser = duration, value_name = "TIME")]
        timeout: Duration,
    },
}

#[derive(Debug, Args)]
pub struct RebootArgs {
    /// Host names or SSH addresses. [default: all machines of the context]
    #[arg(value_name = "MACHINE")]
    pub machines: Vec<String>,
    /// Maximum time for each step: the drain, the boot, and the recovery of apps.
    #[arg(long, default_value = "10m", value_parser = duration, value_name = "TIME")]
    pub timeout: Duration,
    /// Time that balancers and DNS get to notice that a machine's load balancer is withdrawn, and that it is back.
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub withdraw_time: Duration,
    /// Also stop runs, members that their majority needs, and an app's last task if it finds no other agent.
    #[arg(long)]
    pub force: bool,
    /// Do not ask.
    #[arg(long, short)]
    pub yes: bool,
}

#[derive(Debug, Subcommand)]
pub enum ContextVerb {
    /// List contexts (the default).
    #[command(after_help = "Example:\n  clusterctl contexts list", alias = "ls")]
    List,
    /// Make a context the current one.
    #[command(after_help = "Example:\n  clusterctl contexts use staging")]
    Use {
        /// Its name, or `local` for the cluster on this machine.
        name: String,
    },
    /// Save a running cluster as a context, and make it the current one.
    #[command(
        after_help = "Example:\n  clusterctl contexts add prod ssh://root@a ssh://root@b\n\nOver SSH it needs root or sudo, and \
                            creates an admin token. Over HTTPS, run `clusterctl login` next."
    )]
    Add {
        /// Name of the context.
        name: String,
        /// Machines as `ssh://[USER@]HOST[:PORT]`, or masters as `https://HOST:PORT`.
        #[arg(required = true, value_name = "ADDRESS")]
        addresses: Vec<String>,
        /// For HTTPS: fingerprint of the CA, as `clusterctl ca show` prints it.
        #[arg(long)]
        fingerprint: Option<KeyId>,
    },
    /// Create an access token, and print it in one string with the addresses and the CA.
    #[command(
        after_help = "Example:\n  clusterctl contexts share deploy --name ci --group /shop\n\nThe string is a secret. A \
                            colleague passes it to `clusterctl contexts import`, and a CI job sets it as CLUSTERCTL_CONTEXT."
    )]
    Share {
        #[command(flatten)]
        token: CreateTokenArgs,
        /// How its holder connects: masters as `https://HOST:PORT`, or SSH accounts, which need no sudo. [default: as you do]
        #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
        via: Vec<String>,
    },
    /// Save the string of `contexts share` from standard input, and make it the current context.
    #[command(after_help = "Example:\n  clusterctl contexts import prod")]
    Import {
        /// Name of the context. [default: that in the string]
        name: Option<String>,
    },
    /// Rename a context. Compose files that name it in `x-context` have to follow.
    #[command(after_help = "Example:\n  clusterctl contexts rename node-1 prod")]
    Rename {
        /// Its name.
        name: String,
        /// Its new name.
        new_name: String,
    },
    /// Forget a context. The cluster is unchanged, and the token stays valid.
    #[command(after_help = "Example:\n  clusterctl contexts remove staging", alias = "rm")]
    Remove {
        /// Its name.
        name: String,
    },
}

/// Parses the local and the remote port.
fn port_pair(text: &str) -> Result<(u16, u16), &'static str> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    let remote = remote.parse().ok().filter(|port| *port != 0);
    local.parse().ok().zip(remote).ok_or("write a port like 5432, or 15432:5432 for another local one")
}
