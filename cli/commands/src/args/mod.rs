//! Defines the commands of the client with clap: verbs, options and help texts. It contains no behaviour.

mod access;
pub mod accounting;
mod agents;
mod array;
mod backups;
mod ca;
mod compose;
mod compose_containers;
mod copy;
mod firewall;
mod framework;
mod images;
mod instances;
mod jobs;
mod logs;
pub mod machine;
mod masters;
mod network;
pub mod notify;
pub mod nouns;
mod quotas;
mod releases;
pub mod remote;
pub(crate) mod requests;
pub mod results;
pub(crate) mod routes;
mod run;
pub mod run_task;
pub mod slurm;
mod verb;
mod volumes;

use std::path::PathBuf;
use std::time::Duration;

use anstyle::{AnsiColor, Style};
use base::time::Timestamp;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Parser, ValueEnum};

pub use self::compose::{BuildArgs, ComposeVerb, ConfigFormat, EnvVerb, ProjectArgs, UpArgs};
pub use self::compose_containers::{
    ConfigLists, DownArgs, FormatArgs, OneOffArgs, ProcessArgs, PsArgs, ReplicaArg, RmArgs, ServiceLogsArgs,
    StartArgs, StopArgs,
};
pub use self::routes::{AcmeVerb, RoutesArgs};
pub use access::{
    AuditArgs, CreateTokenArgs, LoginArgs, PolicyArgs, PolicyVerb, SecretVerb, TokenRole, TokenVerb,
};
pub use agents::AgentsVerb;
pub use array::ArrayArgs;
pub use backups::{BackupsVerb, EnableBackupsArgs, RestoreBackupArgs};
pub use ca::CaVerb;
pub use copy::{CollectArgs, CopyEnd, CpArgs};
pub use firewall::FirewallVerb;
pub use images::{ImageArgs, ImagesVerb, LoginPlace};
pub use jobs::JobsArgs;
pub use logs::{LogSearchArgs, LogShippingVerb};
pub use machine::{InitArgs, JoinArgs, MachineMasterArgs, RPC_PORT};
pub use masters::{BackupArgs, MastersVerb, RecoverArgs, RestoreArgs};
pub use network::NetworkVerb;
pub use quotas::{QuotaArgs, QuotaVerb};
pub use releases::{Expires, ExpiryArgs, ReleaseArgs};
pub use run::{RunArgs, mebibytes};
pub use spec::wire::LogFile;
pub use verb::Verb;
pub use volumes::{DataArgs, FailoverArgs, MirrorArgs, VolumesVerb};

/// The socket of an installed master, which the other verbs use by default.
pub const INSTALLED_SOCKET: &str = "/run/gantry/rest.sock";

/// Style of errors and failures.
pub const RED: Style = AnsiColor::Red.on_default().bold();
/// Style of healthy or successful states.
pub(crate) const GREEN: Style = AnsiColor::Green.on_default();
/// Style of pending states and warnings.
pub const YELLOW: Style = AnsiColor::Yellow.on_default();

/// A command line with one of the client's commands. The program has a parser of its own, which adds those of the servers.
#[derive(Debug, Parser)]
#[command(name = "clusterctl")]
pub struct Cli {
    #[command(flatten)]
    pub client: ClientArgs,
    #[command(subcommand)]
    pub verb: Verb,
}

/// The master that is asked by default.
pub(crate) const DEFAULT_MASTER: &str = "http://127.0.0.1:8080";

/// Options of every verb that talks to a master.
#[derive(Clone, Debug, Args)]
pub struct ClientArgs {
    /// REST addresses of the masters. Any master can be used: when one does not respond or has no leader,
    /// the next one is tried. `unix:PATH` is the socket of a master on this machine; the socket of an installed master is the
    /// default for users who may use it.
    #[arg(
        long,
        global = true,
        env = "CLUSTERCTL_MASTER",
        default_value = DEFAULT_MASTER,
        value_delimiter = ',',
        value_name = "URL[,URL...]",
        help_heading = "Connection and output options"
    )]
    pub master: Vec<String>,
    /// The saved cluster to use. By default the `x-context` of a Compose file, or else that of `clusterctl contexts use`.
    #[arg(long, global = true, env = "CLUSTERCTL_CONTEXT", hide_env_values = true, value_name = "NAME")]
    #[arg(help_heading = "Connection and output options")]
    pub context: Option<String>,
    /// Whether `master` was given, perhaps with its default value.
    #[arg(skip)]
    pub names_master: bool,
    /// File with the certificate of the cluster's CA, for https. By default the file that `clusterctl ca trust` has written, or
    /// /etc/gantry/ca.pem.
    #[arg(
        long,
        global = true,
        env = "CLUSTERCTL_CA",
        value_name = "FILE",
        help_heading = "Connection and output options"
    )]
    pub ca: Option<PathBuf>,
    /// Output format: tables, or JSON for scripts.
    #[arg(
        long,
        short,
        global = true,
        value_enum,
        default_value_t = Output::Table,
        help_heading = "Connection and output options"
    )]
    pub output: Output,
    /// Allow what a protected project refuses: deleting data, restarting a service that has data, and removing a password or a
    /// mirror. A rollback then also removes the passwords that its release did not have.
    #[arg(long, global = true, hide_short_help = true, help_heading = "Connection and output options")]
    pub override_protection: bool,
}

/// The format of results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Output {
    #[default]
    Table,
    Json,
}

/// Options of verbs that list something.
#[derive(Clone, Copy, Debug, Args)]
pub struct ListArgs {
    /// Refresh the output every 2 seconds, until Ctrl-C.
    #[arg(long, short)]
    pub watch: bool,
}

/// Options of verbs that start a deployment and wait for it.
#[derive(Clone, Debug, Args)]
pub struct WaitArgs {
    /// Cancel other deployments of the same apps.
    #[arg(long)]
    pub force: bool,
    /// Return as soon as the deployment is accepted.
    #[arg(long = "no-wait", alias = "detach")]
    pub detach: bool,
    /// Maximum time to wait for the deployment. A task that does not become healthy is stopped earlier if the `gracePeriodSeconds`
    /// of its health checks are shorter.
    // A new task that never passes its health checks is killed after up to 8 minutes if the app leaves their times as they are.
    // That stops the deployment, and the reason has to be seen here.
    #[arg(long, default_value = "10m", value_parser = duration, value_name = "TIME")]
    pub timeout: Duration,
}

#[derive(Debug, Args)]
pub struct DeployArgs {
    /// JSON or YAML file with an app, a pod, a group, or an array of apps and pods; - reads standard input. A group is replaced:
    /// if the file lists its apps or groups, the others are removed. A Compose file is deployed as by `clusterctl compose up`.
    pub file: String,
    /// Further files. The apps and pods of all files form one deployment, and an error in any file changes nothing.
    #[arg(value_name = "FILE")]
    pub more: Vec<String>,
    #[command(flatten)]
    pub change: ChangeArgs,
}

#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// Folder with JSON or YAML files; files in the folders below it count, too. YAML of other programs is skipped.
    pub folder: PathBuf,
    /// Remove apps and groups that were applied under the same name before and have no file now.
    #[arg(long)]
    pub prune: bool,
    /// Name under which the masters track what belongs to the folder. Set it if the folder is applied from several
    /// machines or containers. [default: the name of this machine and the path of the folder]
    #[arg(long)]
    pub name: Option<String>,
    /// Do not ask for a confirmation.
    #[arg(long, short)]
    pub yes: bool,
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Options of verbs that deploy documents.
#[derive(Clone, Debug, Args)]
pub struct ChangeArgs {
    #[command(flatten)]
    pub release: ReleaseArgs,
    #[command(flatten)]
    pub wait: WaitArgs,
    /// Stop waiting after this many failures of one app during the deployment; 0 means no limit.
    #[arg(long, default_value_t = 3, value_name = "N")]
    pub max_failures: u32,
    /// Change nothing; show which fields and tasks would change, whether there is capacity for the new tasks, and what they would
    /// evict (a dry run).
    #[arg(long)]
    pub plan: bool,
    /// First send the images that the local Docker has to the cluster, so that agents need no registry for them.
    #[arg(long)]
    pub push: bool,
    /// Also remove apps with persistent volumes, and delete the data in them.
    #[arg(long)]
    pub wipe: bool,
    /// Reject all unknown fields. Without this option only fields that resemble a known one are rejected, and others are
    /// ignored with a warning.
    #[arg(long)]
    pub strict: bool,
    /// Ignore all unknown fields with a warning, even those that resemble a known one.
    #[arg(long, conflicts_with = "strict")]
    pub allow_unknown: bool,
}

impl ChangeArgs {
    /// Whether misspelt fields are refused here. With --strict the masters refuse them, with all other unknown ones.
    pub(crate) fn refuses_misspelt(&self) -> bool {
        !self.strict && !self.allow_unknown
    }
}

#[derive(Debug, Args)]
pub struct DeploymentsArgs {
    #[command(subcommand)]
    pub verb: Option<nouns::DeploymentsVerb>,
    #[command(flatten)]
    pub list: ListArgs,
}

#[derive(Debug, Args)]
pub struct QueueArgs {
    #[command(subcommand)]
    pub verb: Option<nouns::QueueVerb>,
    #[command(flatten)]
    pub list: ListArgs,
}

#[derive(Debug, Default, Args)]
pub struct LogsArgs {
    /// App, pod, group, task or run id, or the id of a job for its last run.
    pub id: String,
    /// Container of a pod, or of a job with sidecars or init containers. By default the first main container, or the one that
    /// failed if the task has failed.
    #[arg(long, value_name = "NAME")]
    pub container: Option<String>,
    /// Index of a job array. Prints the output of its last attempt.
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
    /// Keep printing new output.
    #[arg(long, short)]
    pub follow: bool,
    /// Start this many lines before the end, counted in both outputs of a task together.
    #[arg(long, short = 'n', value_name = "LINES")]
    pub tail: Option<u32>,
    /// Show only lines newer than this: 10m, or a time like 2020-01-01T00:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = since)]
    pub since: Option<String>,
    #[command(flatten)]
    pub search: LogSearchArgs,
    /// Print the time before each line, and the lines of several tasks in the order of their times unless --follow is given.
    #[arg(long)]
    pub timestamps: bool,
    /// Print the previous log: what a task wrote before it was restarted or replaced.
    #[arg(long, short, conflicts_with_all = ["until", "grep"])]
    pub previous: bool,
    /// Print only standard output or only standard error.
    #[arg(long, value_parser = log_file())]
    pub file: Option<LogFile>,
}

#[derive(Debug, Args)]
pub struct ExecArgs {
    /// App, pod or task id. For an app or pod, the command runs in one of its tasks.
    pub id: String,
    /// Container of a pod, or of a job with sidecars or init containers. By default the first main container.
    #[arg(long, value_name = "NAME")]
    pub container: Option<String>,
    /// Allocate a terminal (TTY). This is the default when standard input and output are terminals.
    #[arg(long, short, conflicts_with = "no_tty")]
    pub tty: bool,
    /// Forward standard input, even if the command has no terminal.
    #[arg(long, short)]
    pub interactive: bool,
    /// Do not allocate a terminal.
    #[arg(long, short = 'T')]
    pub no_tty: bool,
    /// Command and arguments.
    #[arg(required = true, trailing_var_arg = true)]
    pub command: Vec<String>,
}

/// Parses the name of an output of a task.
fn log_file() -> impl TypedValueParser<Value = LogFile> {
    PossibleValuesParser::new(LogFile::ALL.map(LogFile::name))
        .try_map(|name| LogFile::from_name(&name).ok_or("not an output of a task"))
}

/// Parses the new number of instances of an app.
fn instances(text: &str) -> Result<u32, String> {
    // Rust takes `+2` for 2, and a person means 2 more.
    let number = text.parse().ok().filter(|_| !text.starts_with('+'));
    number.ok_or_else(|| "write the new number of instances, such as 3".to_owned())
}

/// Parses a duration such as `90s`, `500ms` or `1h30m`. The default unit is the second.
pub fn duration(text: &str) -> Result<Duration, String> {
    let seconds = spec::primitives::units::parse_seconds(text);
    let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let duration = duration.filter(|duration| u64::try_from(duration.as_millis()).is_ok());
    duration.ok_or_else(|| format!("`{text}` is not a time such as 500ms, 90s, 5m, 1h30m or 7d"))
}

/// Formats milliseconds as [`duration`] reads them: `1500ms`, `75s`, `5m`.
pub fn duration_text(millis: u64) -> String {
    match millis {
        _ if !millis.is_multiple_of(1000) => format!("{millis}ms"),
        _ if !millis.is_multiple_of(60_000) => format!("{}s", millis / 1000),
        _ => format!("{}m", millis / 60_000),
    }
}

/// Converts a time in the past to what the REST API takes: whole seconds before now, or a time in UTC.
fn since(text: &str) -> Result<String, String> {
    if let Ok(time) = text.parse::<Timestamp>() {
        // In UTC, because the `+` of an offset would be a space in the URL.
        return Ok(time.to_string());
    }
    let ago = duration(text).map_err(|error| format!("{error}, and no time like 2020-01-01T00:00:00Z"))?;
    Ok(ago.as_millis().div_ceil(1000).to_string())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_number_of_instances_is_no_difference() {
        assert_eq!(instances("3"), Ok(3));
        for wrong in ["+3", "3.5", "all", ""] {
            assert!(instances(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn durations_are_parsed_with_their_unit() {
        assert_eq!(duration("90"), Ok(Duration::from_secs(90)));
        assert_eq!(duration("5m"), Ok(Duration::from_secs(300)));
        assert!(duration("1,000s").is_err());
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        for (text, seconds) in [
            ("1h30m", 5400),
            ("1.5m", 90),
            (".5h", 1800),
            ("2min", 120),
            ("1.5d", 129_600),
            ("1d12h", 129_600),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for (text, millis) in [("1500ms", 1500), ("75s", 75_000), ("5m", 300_000)] {
            assert_eq!(duration_text(millis), text);
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)));
        }
        for wrong in ["", "m", "-5s", "1y", "99999999999999999h"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_time_in_the_past_is_a_duration_or_a_date() {
        assert_eq!(since("10m"), Ok("600".to_owned()));
        assert_eq!(since("1500ms"), Ok("2".to_owned()));
        assert_eq!(since("2020-01-01T02:00:00+02:00"), Ok("2020-01-01T00:00:00.000Z".to_owned()));
        assert!(since("yesterday").is_err());
    }
}
