//! Options of `compose`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

#[derive(Debug, Default, Args)]
pub struct ProjectArgs {
    /// Compose file; may be repeated, and later files override earlier ones [default: compose.yaml and compose.override.yaml, here or
    /// in a directory above].
    #[arg(long = "file", short, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Name of the project, and so of its group [default: `name` in the file, or the name of its directory].
    #[arg(long, short, value_name = "NAME")]
    pub project_name: Option<String>,
    /// Also use the services of this profile; may be repeated.
    #[arg(long = "profile", value_name = "NAME")]
    pub profiles: Vec<String>,
    /// File with variables for interpolation, instead of .env; may be repeated.
    #[arg(long = "env-file", value_name = "FILE")]
    pub env_files: Vec<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub enum ComposeVerb {
    /// Create or update the services, and wait until they run.
    #[command(
        after_help = "Example:\n  clusterctl compose up --plan\n  clusterctl compose up --build\n\nOnly services that have \
                      changed are replaced. An unfinished deployment of the project is superseded."
    )]
    Up(UpArgs),
    /// Stop and remove the services. Their data is kept.
    #[command(
        after_help = "Example:\n  clusterctl compose down\n  clusterctl compose -p shop down --volumes"
    )]
    Down {
        /// Also delete the project's volumes and their data, including those of relative mounts, but not `external` ones.
        #[arg(long, short)]
        volumes: bool,
        /// Has no effect: all services of the project are removed, including those that its files no longer have.
        #[arg(long, hide = true)]
        remove_orphans: bool,
    },
    /// List the services with their state, their addresses and what they wait for.
    #[command(after_help = "Example:\n  clusterctl compose ps")]
    Ps {
        /// Has no effect: services that have exited are always listed.
        #[arg(long, short, hide = true)]
        all: bool,
        /// Refresh the output every 2 seconds, until Ctrl-C.
        #[arg(long, short)]
        watch: bool,
    },
    /// Print the logs of all services, or of one.
    #[command(after_help = "Example:\n  clusterctl compose logs -f web")]
    Logs {
        /// Name of a service.
        service: Option<String>,
        /// Keep printing new output.
        #[arg(long, short)]
        follow: bool,
        /// Start this many lines before the end of each task's log.
        #[arg(long, short = 'n', value_name = "LINES")]
        tail: Option<u32>,
        /// Show only lines newer than this: 10m, or a time like 2020-01-01T00:00:00Z.
        #[arg(long, value_name = "TIME", value_parser = super::since)]
        since: Option<String>,
        /// Print the time before each line.
        #[arg(long, short)]
        timestamps: bool,
    },
    /// Print the project as Compose reads it: merged, interpolated and in the long syntax. Needs no cluster.
    #[command(after_help = "Example:\n  clusterctl compose config --format json")]
    Config {
        /// Format of the output.
        #[arg(long, value_enum, default_value_t = ConfigFormat::Yaml)]
        format: ConfigFormat,
        /// Only check the files.
        #[arg(long, short)]
        quiet: bool,
    },
    /// Print the definitions of the apps that the services become, as JSON. Needs no cluster.
    #[command(after_help = "Example:\n  clusterctl compose convert > shop.json")]
    Convert,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ConfigFormat {
    Yaml,
    Json,
}

#[derive(Debug, Default, Args)]
pub struct UpArgs {
    /// Publish a port of the files under another number, such as 8080:8081. That holds until `down`, or 8080:8080.
    #[arg(long, value_name = "FROM:TO", value_parser = super::network::port_move)]
    pub move_port: Vec<(u16, u16)>,
    /// Deploy only these services and those that they depend on.
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Build images even if the local Docker has them already.
    #[arg(long)]
    pub build: bool,
    /// Send the cluster all images that the local Docker has, not only those with `build`.
    #[arg(long)]
    pub push: bool,
    /// Change and build nothing; show what would change.
    #[arg(long, visible_alias = "dry-run")]
    pub plan: bool,
    /// First remove the services that the project no longer has. Their volumes are kept.
    #[arg(long)]
    pub remove_orphans: bool,
    /// Return as soon as the deployment is accepted.
    #[arg(long)]
    pub no_wait: bool,
    /// Maximum time to wait for the deployment.
    #[arg(long, visible_alias = "timeout", default_value = "10m", value_parser = super::duration, value_name = "TIME")]
    pub wait_timeout: Duration,
    /// Stop waiting after this many failures of one service; 0 means no limit.
    #[arg(long, default_value_t = 3, value_name = "N")]
    pub max_failures: u32,
    /// Has no effect: `up` never attaches to the logs.
    #[arg(long, short)]
    pub detach: bool,
    /// Has no effect: `up` waits unless --no-wait is given.
    #[arg(long, hide = true, conflicts_with = "no_wait")]
    pub wait: bool,
}
