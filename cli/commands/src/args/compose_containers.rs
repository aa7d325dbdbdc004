//! Options of the verbs below `compose` that act on containers. They have Compose's names.

use std::num::NonZeroUsize;
use std::time::Duration;

use clap::Args;

/// What `exec` and `run` have in common.
#[derive(Debug, Args)]
pub struct ProcessArgs {
    /// Return once the command has started, and let it run on.
    #[arg(long, short)]
    pub detach: bool,
    /// Set a variable; without a value, to that in your shell. May be repeated.
    #[arg(long, short, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// Run as this user.
    #[arg(long, short)]
    pub user: Option<String>,
    /// Run in this directory of the container.
    #[arg(long, short, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Do not allocate a terminal, even if standard input and output are terminals.
    #[arg(long, short = 'T', alias = "no-TTY")]
    pub no_tty: bool,
    /// Allocate a terminal in any case.
    #[arg(long, short, conflicts_with = "no_tty")]
    pub tty: bool,
    /// Forward standard input, unless this is false.
    #[arg(long, short, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub interactive: Option<bool>,
    /// The service, and then the command with its arguments.
    #[arg(required = true, trailing_var_arg = true, value_name = "SERVICE [COMMAND]")]
    pub words: Vec<String>,
}

#[derive(Debug, Args)]
pub struct OneOffArgs {
    #[command(flatten)]
    pub data: super::DataArgs,
    /// Do not start the services that it depends on.
    #[arg(long)]
    pub no_deps: bool,
    /// Replace the entrypoint, and leave out the service's command.
    #[arg(long, value_name = "COMMAND")]
    pub entrypoint: Option<String>,
    /// Build images first.
    #[arg(long)]
    pub build: bool,
    /// When to ask the registry for the image.
    #[arg(long, value_parser = ["always", "missing", "never"])]
    pub pull: Option<String>,
    /// Name of its app in the project's group [default: SERVICE-run-ID].
    #[arg(long)]
    pub name: Option<String>,
    /// Add a mount, written as in `volumes`; may be repeated.
    #[arg(long, short, value_name = "SOURCE:TARGET")]
    pub volume: Vec<String>,
    /// Publish a port, written as in `ports`; may be repeated.
    #[arg(long, short, value_name = "PORT:PORT")]
    pub publish: Vec<String>,
    /// Publish the service's ports, which must be free.
    #[arg(long, short = 'P', conflicts_with = "publish")]
    pub service_ports: bool,
    /// Add a label; may be repeated.
    #[arg(long, short, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
    /// Add a Linux capability; may be repeated.
    #[arg(long, value_name = "NAME")]
    pub cap_add: Vec<String>,
    /// Has no effect: the container is always removed. The log of a detached one stays until `rm` or `down`.
    #[arg(long)]
    pub rm: bool,
    /// Has no effect.
    #[arg(long, hide = true)]
    pub quiet_pull: bool,
    #[command(flatten)]
    pub process: ProcessArgs,
}

#[derive(Clone, Copy, Debug, Args)]
pub struct ReplicaArg {
    /// Number of the replica, from 1.
    #[arg(long, value_name = "N")]
    pub index: Option<NonZeroUsize>,
}

#[derive(Debug, Args)]
pub struct StopArgs {
    /// Only these services.
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Time from the stop signal to SIGKILL [default: `stop_grace_period`].
    #[arg(long, short, value_name = "SECONDS")]
    pub timeout: Option<u32>,
}

#[derive(Debug, Args)]
pub struct StartArgs {
    /// Only these services and those that they depend on.
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Also wait until they are healthy.
    #[arg(long)]
    pub wait: bool,
    /// Maximum time to wait.
    #[arg(long = "timeout", alias = "wait-timeout", default_value = "10m", value_parser = super::duration, value_name = "TIME")]
    pub wait_timeout: Duration,
}

#[derive(Debug, Args)]
pub struct DownArgs {
    #[command(flatten)]
    pub stop: StopArgs,
    /// Also delete the named and anonymous volumes with their data, but neither `external` ones nor mounted directories.
    #[arg(long, short)]
    pub volumes: bool,
    /// Don't ask at a terminal before volumes are deleted.
    #[arg(long, short)]
    pub yes: bool,
    /// Also remove the images that were built for the services, or all of their images.
    #[arg(long, value_parser = ["local", "all"])]
    pub rmi: Option<String>,
    /// Has no effect: all services of the project are removed, including those that its files no longer have.
    #[arg(long, hide = true)]
    pub remove_orphans: bool,
}

#[derive(Debug, Args)]
pub struct RmArgs {
    /// Only these services.
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub force: bool,
    /// Also remove services that run.
    #[arg(long, short)]
    pub stop: bool,
    /// Also delete their anonymous volumes.
    #[arg(long, short)]
    pub volumes: bool,
}

#[derive(Debug, Args)]
pub struct FormatArgs {
    /// `table`, `json`, or a template with keys of that JSON, such as '{{.Name}}'.
    #[arg(long, default_value = "table")]
    pub format: String,
    /// Print only ids.
    #[arg(long, short)]
    pub quiet: bool,
}

#[derive(Debug, Args)]
pub struct PsArgs {
    /// Only these services.
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
    /// Also list containers that have exited, and those of `run`. The default table always has all services.
    #[arg(long, short)]
    pub all: bool,
    /// Print only the names of the services.
    #[arg(long)]
    pub services: bool,
    /// Only containers in this state; may be repeated.
    #[arg(long, alias = "filter", value_parser = container_state, value_name = "STATE")]
    pub status: Vec<String>,
    /// Refresh the output every 2 seconds, until Ctrl-C.
    #[arg(long, short)]
    pub watch: bool,
    #[command(flatten)]
    pub format: FormatArgs,
}

fn container_state(text: &str) -> Result<String, String> {
    const STATES: [&str; 4] = ["created", "running", "restarting", "exited"];
    let state = text.trim_start_matches("status=");
    STATES
        .contains(&state)
        .then(|| state.to_owned())
        .ok_or_else(|| format!("write one of {}", STATES.join(", ")))
}

#[derive(Debug, Args)]
pub struct ServiceLogsArgs {
    /// Only these services.
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Keep printing new output.
    #[arg(long, short)]
    pub follow: bool,
    /// Start this many lines before the end of each container's log.
    #[arg(long, short = 'n', value_name = "LINES", default_value = "all", value_parser = tail)]
    pub tail: std::option::Option<u32>,
    /// Show only lines newer than this: 10m, or a time like 2020-01-01T00:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = super::since)]
    pub since: Option<String>,
    #[command(flatten)]
    pub search: super::LogSearchArgs,
    /// Print the time before each line.
    #[arg(long, short)]
    pub timestamps: bool,
    /// Do not print the container's name before each line.
    #[arg(long)]
    pub no_log_prefix: bool,
    /// Print no colors.
    #[arg(long)]
    pub no_color: bool,
}

/// The field spells out the path of `Option`, so that clap takes it for the parsed value.
fn tail(text: &str) -> Result<Option<u32>, std::num::ParseIntError> {
    (text != "all").then(|| text.parse()).transpose()
}

/// The lists that `config` prints instead of the project.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub struct ConfigLists {
    /// Print only the names of the services.
    #[arg(long)]
    pub services: bool,
    /// Print only the names of the volumes.
    #[arg(long)]
    pub volumes: bool,
    /// Print only the names of the networks.
    #[arg(long)]
    pub networks: bool,
    /// Print only the names of the images.
    #[arg(long)]
    pub images: bool,
    /// Print only the names of the profiles.
    #[arg(long)]
    pub profiles: bool,
}
