//! Options of `compose`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::copy::copy_end;
use super::{
    ConfigLists, CopyEnd, DownArgs, FormatArgs, OneOffArgs, ProcessArgs, PsArgs, ReplicaArg, RmArgs,
    ServiceLogsArgs, StartArgs, StopArgs,
};

#[derive(Clone, Debug, Default, Args)]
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
    /// Directory that relative paths start from [default: that of the first file].
    #[arg(long, value_name = "DIR")]
    pub project_directory: Option<PathBuf>,
    /// Has no effect: only a terminal gets colors and lines that change.
    #[arg(long, alias = "ansi", hide = true)]
    pub progress: Vec<String>,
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
    Down(DownArgs),
    /// Build images with the local Docker. The next `up` sends them to the cluster.
    #[command(after_help = "Example:\n  clusterctl compose build --no-cache web")]
    Build(BuildArgs),
    /// Have the agents pull images from their registries. The next `up` deploys those that have changed.
    #[command(after_help = "Example:\n  clusterctl compose pull")]
    Pull {
        /// Only these services.
        #[arg(value_name = "SERVICE")]
        services: Vec<String>,
        /// Go on if an image cannot be pulled.
        #[arg(long)]
        ignore_pull_failures: bool,
        /// Has no effect: no progress is shown, and images with `build` are always skipped.
        #[arg(long, short, alias = "ignore-buildable", hide = true, action = clap::ArgAction::Count)]
        quiet: u8,
    },
    /// List the services with their state, their addresses and what they wait for.
    #[command(after_help = "Example:\n  clusterctl compose ps")]
    Ps(PsArgs),
    /// Print the logs of the services.
    #[command(after_help = "Example:\n  clusterctl compose logs -f web")]
    Logs(ServiceLogsArgs),
    /// Run a command once in a new container, with a service's image, variables, secrets, mounts and networks.
    #[command(after_help = "Example:\n  clusterctl compose run --rm web ./manage.py migrate")]
    Run(OneOffArgs),
    /// Run a command in a running container of a service.
    #[command(after_help = "Example:\n  clusterctl compose exec db psql -U postgres")]
    Exec {
        #[command(flatten)]
        replica: ReplicaArg,
        #[command(flatten)]
        process: ProcessArgs,
    },
    /// Stop containers. They keep their files and their place.
    #[command(after_help = "Example:\n  clusterctl compose stop worker")]
    Stop(StopArgs),
    /// Start containers that were stopped or have exited.
    #[command(after_help = "Example:\n  clusterctl compose start worker")]
    Start(StartArgs),
    /// Restart containers in place. `up` applies changes of the files.
    #[command(after_help = "Example:\n  clusterctl compose restart web")]
    Restart {
        #[command(flatten)]
        stop: StopArgs,
        /// Leave out the services that depend on these with `restart: true`.
        #[arg(long)]
        no_deps: bool,
    },
    /// Kill containers, or send them a signal.
    #[command(after_help = "Example:\n  clusterctl compose kill -s HUP proxy")]
    Kill {
        /// Only these services.
        #[arg(value_name = "SERVICE")]
        services: Vec<String>,
        /// Name or number of the signal.
        #[arg(long, short, default_value = "SIGKILL")]
        signal: String,
    },
    /// Remove services that are stopped, and detached runs that have ended.
    #[command(after_help = "Example:\n  clusterctl compose rm -sf worker")]
    Rm(RmArgs),
    /// Copy files from a container of a service, or to all of them.
    #[command(after_help = "Example:\n  clusterctl compose cp db:/tmp/dump.sql .")]
    Cp {
        #[command(flatten)]
        replica: ReplicaArg,
        /// A local path, or SERVICE:PATH.
        #[arg(value_parser = copy_end)]
        source: CopyEnd,
        /// A directory to copy it into, or its new name.
        #[arg(value_parser = copy_end)]
        destination: CopyEnd,
    },
    /// List the projects in the cluster.
    #[command(after_help = "Example:\n  clusterctl compose ls")]
    Ls {
        /// Also list those that are stopped.
        #[arg(long, short)]
        all: bool,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// List the processes in the containers.
    #[command(after_help = "Example:\n  clusterctl compose top web")]
    Top {
        /// Only these services.
        #[arg(value_name = "SERVICE")]
        services: Vec<String>,
    },
    /// List the images of the containers.
    #[command(after_help = "Example:\n  clusterctl compose images")]
    Images {
        /// Only these services.
        #[arg(value_name = "SERVICE")]
        services: Vec<String>,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Print where a port of a service is published. 0.0.0.0 stands for every machine.
    #[command(after_help = "Example:\n  clusterctl compose port web 80")]
    Port {
        #[command(flatten)]
        replica: ReplicaArg,
        /// Name of the service.
        service: String,
        /// The port in the container.
        port: u16,
        /// Its protocol.
        #[arg(long, default_value = "tcp", value_parser = ["tcp", "udp"])]
        protocol: String,
    },
    /// List the releases of the project: who deployed which commit, and when.
    #[command(after_help = "Example:\n  clusterctl compose releases")]
    #[command(name = "releases")]
    Versions,
    /// Keep the project's variables in the cluster, where they win over each checkout's .env.
    #[command(
        after_help = "Example:\n  clusterctl compose env import production.env\n  clusterctl compose env set WORKERS=4"
    )]
    Env {
        #[command(subcommand)]
        verb: EnvVerb,
    },
    /// Refuse to delete the project's data, restart a service with data, or remove a password or a mirror, without
    /// --override-protection.
    #[command(after_help = "Example:\n  clusterctl compose protect")]
    Protect {
        /// End the protection.
        #[arg(long)]
        off: bool,
    },
    /// Return all services to an earlier release, with its images, files and secrets. No data is deleted.
    #[command(
        after_help = "Example:\n  clusterctl compose rollback --plan\n  clusterctl compose rollback 12"
    )]
    Rollback {
        /// Number of the release. One that was rolled back counts as failed. [default: the last one that differs and has not failed]
        release: Option<String>,
        /// Change nothing; show what would change.
        #[arg(long)]
        plan: bool,
        #[command(flatten)]
        wait: super::WaitArgs,
    },
    /// Print the version of this program.
    #[command(after_help = "Example:\n  clusterctl compose version --short")]
    Version {
        /// Print only the number.
        #[arg(long)]
        short: bool,
        /// Format of the output.
        #[arg(long, short, default_value = "pretty", value_parser = ["pretty", "json"])]
        format: String,
    },
    /// Print the project as Compose reads it: merged, interpolated and in the long syntax. Needs no cluster.
    #[command(after_help = "Example:\n  clusterctl compose config --format json")]
    Config {
        /// Format of the output.
        #[arg(long, value_enum, default_value_t = ConfigFormat::Yaml)]
        format: ConfigFormat,
        #[command(flatten)]
        lists: ConfigLists,
        /// Only check the files.
        #[arg(long, short)]
        quiet: bool,
    },
    /// Print the definitions of the apps that the services become, as JSON. Needs no cluster.
    #[command(after_help = "Example:\n  clusterctl compose convert > shop.json")]
    Convert,
}

#[derive(Debug, Subcommand)]
pub enum EnvVerb {
    /// List the variables.
    #[command(after_help = "Example:\n  clusterctl compose env list --values")]
    List {
        /// Also show their values.
        #[arg(long)]
        values: bool,
    },
    /// Set variables. The next `up` takes them.
    #[command(
        after_help = "Example:\n  clusterctl compose env set WORKERS=4 DB_PASSWORD\n  clusterctl compose env set db.env:PGUSER=shop"
    )]
    Set {
        /// A name alone takes its value from the shell. FILE:NAME is a variable of that `env_file`.
        #[arg(required = true, value_name = "NAME=VALUE")]
        variables: Vec<String>,
    },
    /// Remove variables.
    #[command(after_help = "Example:\n  clusterctl compose env unset WORKERS")]
    Unset {
        /// Names as `list` shows them.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Set all variables of an env file. The others stay.
    #[command(after_help = "Example:\n  clusterctl compose env import production.env")]
    Import {
        /// The file, or - for standard input.
        file: PathBuf,
        /// The `env_file` that they are for, or .env [default: the file itself if a service names it, or else .env].
        #[arg(long = "for", value_name = "FILE")]
        target: Option<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub struct BuildArgs {
    /// Only these services.
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Set a build argument; may be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    pub build_arg: Vec<String>,
    /// Do not use the build cache.
    #[arg(long)]
    pub no_cache: bool,
    /// Look for newer base images.
    #[arg(long)]
    pub pull: bool,
    /// Hide the output of the build.
    #[arg(long, short)]
    pub quiet: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ConfigFormat {
    Yaml,
    Json,
}

#[derive(Debug, Default, Args)]
pub struct UpArgs {
    #[command(flatten)]
    pub data: super::DataArgs,
    /// Publish a port of the files under another number, such as 8080:8081. That holds until `down`, or 8080:8080.
    #[arg(long, value_name = "FROM:TO", value_parser = super::network::port_move)]
    pub move_port: Vec<(u16, u16)>,
    /// Deploy only these services and those that they depend on.
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Build images even if the local Docker has them already.
    #[arg(long)]
    pub build: bool,
    /// Build nothing, even if the local Docker lacks an image.
    #[arg(long, conflicts_with = "build")]
    pub no_build: bool,
    /// When to ask the registry for images [default: each service's `pull_policy`].
    #[arg(long, value_parser = ["always", "missing", "never", "policy"], value_name = "WHEN")]
    pub pull: Option<String>,
    /// Give the services new anonymous volumes. The earlier ones stay until you delete them.
    #[arg(long)]
    pub renew_anon_volumes: bool,
    /// Send the cluster all images that the local Docker has, not only those with `build`.
    #[arg(long)]
    pub push: bool,
    /// Change and build nothing; show what would change.
    #[arg(long, alias = "dry-run")]
    pub plan: bool,
    /// Also remove the services that the project no longer has. Their volumes are kept.
    #[arg(long)]
    pub remove_orphans: bool,
    /// As an administrator, allow what the project needs without being asked: add to its policy, and enable the network.
    #[arg(long)]
    pub grant: bool,
    /// Do not ask before a service that has data restarts.
    #[arg(long, short)]
    pub yes: bool,
    /// Leave out the services that the named ones depend on.
    #[arg(long)]
    pub no_deps: bool,
    /// Replace the containers of the named services, or of all, even if nothing has changed.
    #[arg(long)]
    pub force_recreate: bool,
    /// Do not update services that are deployed already.
    #[arg(long, conflicts_with_all = ["force_recreate", "scale"])]
    pub no_recreate: bool,
    /// Run this many replicas of a service, until the next `up`; may be repeated.
    #[arg(long, value_name = "SERVICE=N", value_parser = replicas)]
    pub scale: Vec<(String, u32)>,
    /// Has no effect.
    #[arg(long, aliases = ["quiet-build", "no-color"], hide = true, action = clap::ArgAction::Count)]
    pub quiet_pull: u8,
    #[command(flatten)]
    pub release: super::ReleaseArgs,
    #[command(flatten)]
    pub expiry: super::ExpiryArgs,
    /// Whether it only prepares a `run`, which is no release and needs standard output for itself.
    #[arg(skip)]
    pub is_for_run: bool,
    /// Return as soon as the deployment is accepted.
    #[arg(long)]
    pub no_wait: bool,
    /// Maximum time to wait for the deployment.
    #[arg(long = "timeout", alias = "wait-timeout", default_value = "10m", value_parser = super::duration, value_name = "TIME")]
    pub wait_timeout: Duration,
    /// Stop waiting when a container could not be started this often, or has kept crashing for a minute; 0 means no limit.
    #[arg(long, default_value_t = Self::FAILURES_MAX, value_name = "N")]
    pub max_failures: u32,
    /// Also wait until the new containers have served visitors for this long, and fail if these get errors.
    #[arg(long, value_parser = super::duration, value_name = "TIME", conflicts_with = "no_wait")]
    pub watch_visitors: Option<Duration>,
    /// Refused, with what to do instead.
    #[arg(long, aliases = ["abort-on-container-exit", "abort-on-container-failure"], hide = true)]
    #[arg(num_args = 0..=1, default_missing_value = "SERVICE", value_parser = attached)]
    pub exit_code_from: Option<String>,
    /// Has no effect: `up` never attaches to the logs.
    #[arg(long, short)]
    pub detach: bool,
    /// Has no effect: `up` waits unless --no-wait is given.
    #[arg(long, hide = true, conflicts_with = "no_wait")]
    pub wait: bool,
}

impl UpArgs {
    pub const FAILURES_MAX: u32 = 3;
}

fn attached(_: &str) -> Result<String, &'static str> {
    Err(
        "`up` does not attach. `clusterctl compose run --rm SERVICE` starts what a service depends on, and exits with its code",
    )
}

fn replicas(text: &str) -> Result<(String, u32), &'static str> {
    let parsed = text.split_once('=').and_then(|(name, count)| Some((name.to_owned(), count.parse().ok()?)));
    parsed.ok_or("write a service and a number, such as web=3")
}
