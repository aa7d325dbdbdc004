//! Defines the command line with clap: verbs, options and help texts. It contains no behaviour.

mod access;
pub mod accounting;
mod agents;
mod array;
mod backups;
mod compose;
mod compose_containers;
mod copy;
#[cfg_attr(not(feature = "servers"), path = "no_daemon.rs")]
mod daemon;
mod framework;
mod images;
mod jobs;
mod logs;
pub mod machine;
mod masters;
#[cfg(feature = "servers")]
mod names;
mod network;
pub mod notify;
pub mod pages;
mod quotas;
mod releases;
pub mod remote;
pub mod results;
pub(crate) mod routes;
mod run;
pub mod run_task;
pub mod slurm;
mod tls;
mod volumes;

use std::path::PathBuf;
use std::time::Duration;

use anstyle::{AnsiColor, Style};
use api::EVENT_TYPES;
use base::time::Timestamp;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Parser, Subcommand, ValueEnum};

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
pub use copy::{CollectArgs, CopyEnd, CpArgs};
pub use daemon::*;
pub use images::{ImageArgs, ImagesVerb};
pub use jobs::JobsArgs;
pub use logs::{LogSearchArgs, LogShippingVerb};
pub use machine::{InitArgs, JoinArgs, MachineMasterArgs, RPC_PORT};
pub use masters::{BackupArgs, MastersVerb, RecoverArgs, RestoreArgs};
#[cfg(feature = "servers")]
pub use names::{ForwardArgs, MesosDnsArgs, ZoneArgs};
pub use network::NetworkVerb;
pub use quotas::{QuotaArgs, QuotaVerb};
pub use releases::{Expires, ExpiryArgs, ReleaseArgs};
pub use run::RunArgs;
pub use spec::wire::LogFile;
pub use tls::{CaVerb, InstallArgs, InstallVerb};
pub use volumes::{DataArgs, FailoverArgs, MirrorArgs, VolumesVerb};

/// The socket of an installed master, which the other verbs use by default.
pub const INSTALLED_SOCKET: &str = "/run/gantry/rest.sock";

/// Style of errors and failures.
pub const RED: Style = AnsiColor::Red.on_default().bold();
/// Style of healthy or successful states.
pub const GREEN: Style = AnsiColor::Green.on_default();
/// Style of pending states and warnings.
pub const YELLOW: Style = AnsiColor::Yellow.on_default();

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
    pub verb: Verb,
}

/// The master that is asked by default.
pub const DEFAULT_MASTER: &str = "http://127.0.0.1:8080";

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
    /// The saved cluster to use. By default the `x-context` of a Compose file, or else that of `clusterctl context use`.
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

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has one")]
pub enum Verb {
    /// Run a whole cluster in one process, for development.
    #[command(after_help = "Example:\n  clusterctl dev --data-dir ~/cluster --agents 2")]
    Dev(DevArgs),
    /// Start a new cluster, on machines that SSH reaches or on this one.
    Init(InitArgs),
    /// Add machines to a cluster over SSH, or add this one.
    Join(JoinArgs),
    /// Upgrade Gantry on all machines over SSH, one service at a time.
    Upgrade(machine::UpgradeArgs),
    /// Remove Gantry from machines over SSH. Their volumes stay.
    Uninstall(machine::UninstallArgs),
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
The first master prints the tokens; `clusterctl token create master` creates more.

A restarted master continues with the log in its data directory and ignores --bootstrap and --join.
A master that lost its data directory joins again under its old name and replaces the old member.")]
    Master(MasterArgs),
    /// Run an agent.
    #[command(
        after_help = "Example:\n  clusterctl agent --masters 127.0.0.1:5050 --data-dir agent --ip 127.0.0.1"
    )]
    Agent(AgentArgs),
    /// Create or change apps and pods from a JSON or YAML file and wait until they run.
    #[command(
        after_help = "Example:\n  clusterctl deploy web.json --plan\n  clusterctl deploy web.json\n\nA small app, in single \
                      quotes, so that the shell keeps $PORT:\n  echo '{\"id\": \"/web\", \"cmd\": \"exec python3 -m \
                      http.server $PORT\", \"cpus\": 0.1}' | clusterctl deploy -\n\nA file with `containers` is a pod: its \
                      containers run together on one agent. Every subcommand that takes an app also takes a pod.\n\nExits \
                      with 0 when every task runs and is healthy, with 1 when the deployment fails or times out. Ctrl-C \
                      stops waiting (130), but the deployment continues."
    )]
    Deploy(DeployArgs),
    /// Run a Docker Compose project on the cluster.
    #[command(
        after_help = "Example:\n  clusterctl compose up\n  clusterctl compose -f compose.yaml -f production.yaml -p shop up\n\nThe \
                      project becomes a group and each service an app, so all other subcommands work on them."
    )]
    Compose {
        #[command(flatten)]
        project: ProjectArgs,
        #[command(subcommand)]
        verb: ComposeVerb,
    },
    /// Apply the JSON and YAML files in a folder and wait until they are deployed.
    #[command(
        after_help = "Example:\n  clusterctl apply shop --plan\n  clusterctl apply shop --prune\n\nThe files hold \
                      apps, pods, groups and arrays of them. Apps without a file are left unchanged; --prune removes \
                      the apps and groups whose files were deleted since the last apply. On a terminal it shows what would change \
                      and asks first."
    )]
    Apply(ApplyArgs),
    /// Show the status of an app or pod; without one, the cluster's problems.
    #[command(after_help = "Example:\n  clusterctl status\n  clusterctl status /shop/web")]
    Status {
        /// App, group or task id, for example /shop/web.
        app: Option<String>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// List apps and pods.
    #[command(after_help = "Example:\n  clusterctl apps --output json | jq '.[].id'")]
    Apps(ListArgs),
    /// Print the definition of an app or pod as JSON, to change it and deploy it again.
    #[command(
        after_help = "Example:\n  clusterctl show /shop/web > web.json\n  clusterctl deploy web.json --plan"
    )]
    Show {
        /// App id.
        app: String,
    },
    /// List tasks, of one app or of all.
    #[command(after_help = "Example:\n  clusterctl tasks /shop/web")]
    Tasks {
        /// App or group id, for example /shop/web.
        app: Option<String>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// List the load balancer's routes, with their backends and certificates, and the ingress machines.
    #[command(after_help = "Example:\n  clusterctl routes /shop\n  clusterctl routes --local-ca > ca.pem")]
    Routes(RoutesArgs),
    #[command(flatten)]
    Page(pages::PageVerb),
    /// Show which agents and tasks use the most CPU and memory.
    #[command(
        after_help = "Example:\n  clusterctl top\n\nOn a terminal it refreshes every 2 seconds, until Ctrl-C."
    )]
    Top,
    /// List agents, drain one for maintenance, or remove one.
    #[command(after_help = "Example:\n  clusterctl agents\n  clusterctl agents drain node-7")]
    Agents {
        #[command(subcommand)]
        verb: Option<AgentsVerb>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// List persistent volumes, back one up, restore it, mirror it, or move it to another agent.
    #[command(after_help = "Example:\n  clusterctl volumes\n  clusterctl volumes backup /db db.tar")]
    Volumes {
        #[command(subcommand)]
        verb: Option<VolumesVerb>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Show, set up, run and restore the scheduled backups of all data to a bucket or a directory.
    #[command(after_help = "Example:\n  clusterctl backups enable /mnt/backups\n  clusterctl backups")]
    Backups {
        #[command(subcommand)]
        verb: Option<BackupsVerb>,
    },
    /// List the images that the cluster stores itself, push one from the local Docker, or remove one.
    #[command(after_help = "Example:\n  clusterctl images\n  clusterctl images push web:1.2")]
    Images {
        #[command(subcommand)]
        verb: Option<ImagesVerb>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// List running deployments and what blocks them, or cancel or retry one.
    #[command(after_help = "Example:\n  clusterctl deployments --cancel 0f4a3c5e")]
    Deployments(DeploymentsArgs),
    /// Promote the canaries of an app, and replace its old tasks.
    #[command(after_help = "Example:\n  clusterctl promote /shop/web\n\nAn app with `\"upgradeStrategy\": \
                            {\"canary\": 1}` starts one new task alongside the old ones when it is upgraded, and \
                            waits for this. `clusterctl deployments --cancel` rolls back instead.")]
    Promote {
        /// App id.
        app: String,
    },
    /// List waiting apps and runs in the order of the queue, with the reason, or start the tasks of an app now.
    #[command(after_help = "Example:\n  clusterctl queue\n  clusterctl queue --retry /shop/web")]
    Queue(QueueArgs),
    /// Change the number of instances of an app or pod.
    #[command(
        after_help = "Example:\n  clusterctl scale /shop/web 5\n\nWhile a failure has stopped a release, `--force` \
                            rolls back to the version that is serving, with this number of instances."
    )]
    Scale {
        /// App id.
        app: String,
        /// New number of instances.
        #[arg(value_parser = instances)]
        instances: u32,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Restart an app or pod, by replacing every task.
    #[command(after_help = "Example:\n  clusterctl restart /shop/web")]
    Restart {
        /// App id.
        app: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// List the versions of an app, or the releases of a group or project.
    #[command(after_help = "Example:\n  clusterctl versions /shop/web\n  clusterctl versions /shop")]
    Versions {
        /// App or group id.
        app: String,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Roll back an app, a pod or a whole group and wait until it runs.
    #[command(
        after_help = "Example:\n  clusterctl rollback /shop/web\n\nWithout a version it is the last one that \
                            worked and differs from the current one. The number of tasks stays, or is that from before the \
                            release if a failure has stopped it, unless the version differs in nothing else.\n\nA group gets \
                            all definitions, images, secrets and jobs of the release, and apps that were added since are removed. No data is \
                            deleted, and routes keep their passwords."
    )]
    Rollback {
        /// App or group id.
        app: String,
        /// The version, or the number of a group's release, as `clusterctl versions` shows it.
        #[arg(id = "to_version", value_name = "VERSION")]
        version: Option<String>,
        /// Change nothing; show what would change.
        #[arg(long)]
        plan: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Remove apps or pods and stop their tasks.
    #[command(after_help = "Example:\n  clusterctl remove /shop/web\n  clusterctl remove --group /shop")]
    Remove {
        /// App ids.
        #[arg(required = true, value_name = "APP")]
        ids: Vec<String>,
        /// Treat the ids as groups, and remove them with everything in them.
        #[arg(long)]
        group: bool,
        /// Delete the data in persistent volumes, too. Without this option apps with persistent volumes are not removed.
        #[arg(long)]
        wipe: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Stop a task; its app starts a replacement, unless --scale is given.
    #[command(after_help = "Example:\n  clusterctl kill 0f4a3c5e --scale")]
    Kill {
        /// Task id, as `clusterctl tasks` shows it.
        task: String,
        /// Lower the app's number of instances by one instead of starting a replacement.
        #[arg(long)]
        scale: bool,
        /// Delete the persistent volumes of the task's instance, too. The replacement starts without data, on any agent.
        #[arg(long, conflicts_with = "scale")]
        wipe: bool,
    },
    /// Run a job to completion and print its output.
    Run(Box<RunArgs>),
    /// Follow a run again: print its output, or the progress of an array.
    Attach(results::AttachArgs),
    /// Fetch the output and the results of a run.
    Collect(results::CollectRunArgs),
    /// Use Slurm's commands with this cluster.
    #[command(subcommand, after_help = "Example:\n  clusterctl slurm link ~/bin")]
    Slurm(slurm::SlurmVerb),
    /// List jobs with their schedules and results, or start, save or remove one.
    #[command(after_help = "Example:\n  clusterctl jobs\n  clusterctl jobs --start report")]
    Jobs(JobsArgs),
    /// List all active runs, the runs of a job, or the tasks of a run.
    Runs(accounting::RunsArgs),
    /// Show the CPU and GPU hours that groups and people have reserved.
    Usage(accounting::UsageArgs),
    /// Stop a run and its tasks.
    #[command(
        after_help = "Example:\n  clusterctl stop report\n  clusterctl stop report/20200101120000ab1c2"
    )]
    Stop {
        /// Run id, with or without its job; the id of one of its tasks; or the id of a job with one active run.
        run: String,
    },
    /// Print the logs of tasks: their standard output and error.
    #[command(
        after_help = "Example:\n  clusterctl logs -f -n 20 /shop/web\n  clusterctl logs --previous /shop/web\n  clusterctl \
                      logs /shop/web --container proxy\n  clusterctl logs /shop/web --since 2d --until 1d --grep timeout\n\n--since, \
                      --until and --grep search the agents' archives, which include replaced tasks and removed apps. The exit \
                      code is 1 if lines may be missing.\n\nWith --follow the new tasks of an app are printed too, until it \
                      is removed, and those of a run until it ends. The times of lines that a process writes at short \
                      intervals are exact to a few seconds.\n\nLines of both outputs are in the order in which they were \
                      written; for those that a process writes within 0.1 s, and for new ones with --follow, it is not \
                      exact.\n\nA file or a pipe gets the bytes as they were written. On a terminal colours work, and other \
                      control sequences are shown as text (\\u{1b}), as in `less -R`, so that no task can write the \
                      clipboard. For the raw output: clusterctl logs ... | cat"
    )]
    Logs(LogsArgs),
    /// Send the output of all tasks to an OpenTelemetry (OTLP) receiver.
    #[command(after_help = "Example:\n  clusterctl log-shipping enable https://logs.example.org")]
    LogShipping {
        #[command(subcommand)]
        verb: LogShippingVerb,
    },
    /// Run a command in a task, with the task's permissions and environment variables.
    #[command(
        after_help = "Example:\n  clusterctl exec /shop/web -- sh\n  clusterctl exec /shop/web -- cat /etc/hosts\n  \
                      clusterctl exec /shop/db -- pg_dump shop > shop.sql\n  \
                      clusterctl exec /shop/web --container proxy -- sh\n\nExits with the exit code of the \
                      command, with 126 or 127 when it could not be started, and with 1 when the connection broke. The \
                      command is killed when clusterctl exits or a master fails. With a terminal, its output controls \
                      your terminal, as with ssh."
    )]
    Exec(ExecArgs),
    #[command(flatten)]
    Remote(remote::RemoteVerb),
    /// Copy files from or to a task.
    #[command(
        after_help = "Example:\n  clusterctl cp /shop/web:/tmp/heap.hprof .\n  clusterctl cp fixtures /shop/web:/srv\n  \
                      clusterctl cp report:out results\n\nFiles are read and written as the task's user, and its image needs no \
                      tar. Of a task that has ended, only the sandbox is left. Exits with 1 if a file could not be read."
    )]
    Cp(CpArgs),
    /// Print events as they happen.
    #[command(after_help = "Example:\n  clusterctl events --type status_update_event --output json")]
    Events {
        /// Only events of this type; may be repeated.
        #[arg(long = "type", value_name = "EVENT_TYPE", value_parser = PossibleValuesParser::new(EVENT_TYPES))]
        types: Vec<String>,
    },
    /// List the masters, remove one, or transfer leadership.
    #[command(after_help = "Example:\n  clusterctl masters\n  clusterctl masters remove m2")]
    Masters {
        #[command(subcommand)]
        verb: Option<MastersVerb>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Back up the state of the running cluster to a file.
    #[command(
        after_help = "Example:\n  clusterctl backup cluster.gantry\n  clusterctl backup - | ssh host 'cat > \
                      cluster.gantry'\n\nThe file holds everything that the masters agree on: apps with their versions, \
                      deployments, tasks, agents. It is verified while it is written. To start a cluster from it: \
                      clusterctl restore."
    )]
    Backup(BackupArgs),
    /// Restore a backup as the first master of a new cluster. Works offline, on files.
    #[command(
        after_help = "Example:\n  clusterctl restore cluster.gantry --name m1 --data-dir /var/lib/gantry\n\nUse it when \
                      every master is lost; if one survives, see clusterctl recover. Changes made after the backup are \
                      lost: tasks that were started later are stopped when their agents reconnect. The old masters must be \
                      stopped and never started again; agents that have seen the new cluster reject them."
    )]
    Restore(RestoreArgs),
    /// Turn the last surviving master into a single-master cluster. Works offline, on files.
    #[command(after_help = "Example:\n  clusterctl recover --name m1 --data-dir /var/lib/gantry --yes\n\n\
                            Use it when a majority of the masters is permanently lost. If a majority can still \
                            be started, start it instead: no change is lost, and a dead master is replaced \
                            with clusterctl master --join. A single survivor may lack changes that the \
                            others had acknowledged. If several survive, recover the one that was up last.")]
    Recover(RecoverArgs),
    /// Create, show or replace the CA of the cluster, which certifies masters and agents.
    #[command(after_help = "Example:\n  clusterctl ca show")]
    Ca {
        #[command(subcommand)]
        verb: CaVerb,
    },
    /// Show, enable or test the private network between containers, and its service addresses.
    #[command(after_help = "Example:\n  clusterctl network enable")]
    Network {
        #[command(subcommand)]
        verb: Option<NetworkVerb>,
    },
    /// Trust a proxy in front of the load balancer, keep DNS records current, or put the web UI on a domain.
    #[command(after_help = "Example:\n  clusterctl ingress set --trusted-proxies 10.0.0.0/24")]
    Ingress {
        #[command(subcommand)]
        verb: routes::IngressVerb,
    },
    /// Get certificates for routes automatically, from Let's Encrypt or another ACME authority.
    #[command(after_help = "Example:\n  clusterctl acme enable --email ops@example.com")]
    Acme {
        #[command(subcommand)]
        verb: AcmeVerb,
    },
    /// Create, list or revoke join tokens for machines, and access tokens for users and scripts.
    #[command(
        after_help = "Example:\n  clusterctl token create agent\n  clusterctl token create deploy --name ann --group /shop"
    )]
    Token {
        #[command(subcommand)]
        verb: TokenVerb,
    },
    /// Save your access token, which clusterctl sends to these masters from now on.
    #[command(
        after_help = "Example:\n  clusterctl login --master https://10.0.0.1:8080\n\nIt asks for the token, or reads it from \
                      standard input. Scripts can set the environment variable CLUSTERCTL_TOKEN instead."
    )]
    Login(LoginArgs),
    /// Restrict what the apps and jobs of a group may use: root, host paths, images and priorities.
    #[command(
        after_help = "Example:\n  clusterctl policy show /shop\n  clusterctl policy set /shop --host-path /srv/shop"
    )]
    Policy {
        #[command(subcommand)]
        verb: PolicyVerb,
    },
    /// Guarantee and limit the CPUs, memory, disk space and GPUs of groups.
    #[command(
        after_help = "Example:\n  clusterctl quota set /research --guarantee-cpus 16 --max-cpus 64\n  clusterctl quota list"
    )]
    Quota {
        #[command(subcommand)]
        verb: QuotaVerb,
    },
    /// Store passwords and keys for apps and jobs. They never appear in responses or events, and backups have them encrypted.
    #[command(after_help = "\
Example:
  clusterctl secret put shop/DB_PASSWORD

An app in /shop gets it as an environment variable with
  \"env\": {\"PASSWORD\": {\"secret\": \"db\"}}, \"secrets\": {\"db\": {\"source\": \"shop/DB_PASSWORD\"}}")]
    Secret {
        #[command(subcommand)]
        verb: SecretVerb,
    },
    /// Be told of problems by chat, push message, e-mail or webhook.
    #[command(after_help = "Example:\n  clusterctl notify add https://ntfy.example.com/ops")]
    Notify {
        #[command(subcommand)]
        verb: notify::NotifyVerb,
    },
    /// Show the audit log: who changed what, and which requests were rejected.
    #[command(after_help = "Example:\n  clusterctl audit -f")]
    Audit(AuditArgs),
    /// Install a master or an agent as a systemd service on this machine.
    #[command(
        after_help = "Example:\n  clusterctl install agent --masters 10.0.0.1:5050 --ip 10.0.0.4 --token TOKEN"
    )]
    Install {
        #[command(subcommand)]
        service: InstallVerb,
    },
    /// Write a completion script for a shell to standard output.
    #[command(
        after_help = "Example:\n  clusterctl completions bash > /etc/bash_completion.d/clusterctl\n\nWith bash, zsh and fish \
                      it also completes the names of apps, jobs, agents, secrets and others, for which it asks the cluster."
    )]
    Completions {
        /// Shell to write the script for.
        shell: clap_complete::Shell,
    },
    /// List the names that the last word of a command line can be; called by the completion scripts.
    #[command(hide = true)]
    Complete {
        /// The words up to the cursor, with the program.
        #[arg(last = true)]
        words: Vec<String>,
    },
    /// Print all subcommands with their options as Markdown.
    #[command(hide = true)]
    Reference,
    /// Act for the tasks of an agent that has ended; started by the agent.
    #[command(hide = true)]
    Standby,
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
    #[arg(long)]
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
    pub fn refuses_misspelt(&self) -> bool {
        !self.strict && !self.allow_unknown
    }
}

#[derive(Debug, Args)]
pub struct DeploymentsArgs {
    /// Cancel this deployment and roll back to the definitions before it, or the last ones that worked if the definitions before it
    /// had failed. Apps that the deployment has created are removed.
    #[arg(long, value_name = "DEPLOYMENT")]
    pub cancel: Option<String>,
    /// With --cancel: stop the deployment without restoring earlier definitions.
    #[arg(long, requires = "cancel")]
    pub force: bool,
    /// Resume this deployment after a failed task has stopped it.
    #[arg(long, value_name = "DEPLOYMENT", conflicts_with = "cancel")]
    pub retry: Option<String>,
    #[command(flatten)]
    pub list: ListArgs,
}

#[derive(Debug, Args)]
pub struct QueueArgs {
    /// Reset the launch backoff of this app, which follows failures.
    #[arg(long, value_name = "APP")]
    pub retry: Option<String>,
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

/// Parses a duration with an optional unit: `90`, `90s`, `500ms`, `5m`, `1h`. The default unit is the second.
pub fn duration(text: &str) -> Result<Duration, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let number: u64 =
        text[..digits].parse().map_err(|_| format!("`{text}` is not a time such as 90s or 5m"))?;
    let millis = match &text[digits..] {
        "ms" => Some(number),
        "" | "s" => number.checked_mul(1000),
        "m" => number.checked_mul(60_000),
        "h" => number.checked_mul(3_600_000),
        "d" => number.checked_mul(86_400_000),
        unit => return Err(format!("`{unit}` is not a unit of time: use ms, s, m, h or d")),
    };
    millis.map(Duration::from_millis).ok_or_else(|| format!("`{text}` is too long"))
}

/// Formats milliseconds as [`duration`] reads them: `1500ms`, `75s`, `5m`.
fn duration_text(millis: u64) -> String {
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
    use std::path::Path;
    use std::{fs, iter};

    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    /// People copy them, and then words such as NAME have to stand for what is missing.
    #[test]
    fn commands_in_messages_lack_no_argument() {
        const WRONG: [ErrorKind; 5] = [
            ErrorKind::MissingRequiredArgument,
            ErrorKind::MissingSubcommand,
            ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
            ErrorKind::UnknownArgument,
            ErrorKind::InvalidSubcommand,
        ];
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let own =
            ["cli/src/verbs", "cli/src/daemon", "cli/src/connection.rs", "libs/client/src", "agent/src"];
        let mut paths = own.map(|path| root.join(path)).to_vec();
        let layers =
            fs::read_dir(root.join("scheduler")).unwrap().map(|layer| layer.unwrap().path().join("src"));
        paths.extend(layers.chain([root.join("scheduler/src")]).filter(|path| path.is_dir()));
        let mut count = 0;
        while let Some(path) = paths.pop() {
            // Masters store the refusals of `state`. While they differ in version, all have to store the same texts.
            if path.ends_with("scheduler/state/src") || path.file_stem().is_some_and(|name| name == "tests") {
                continue;
            }
            if path.is_dir() {
                paths.extend(fs::read_dir(&path).unwrap().map(|file| file.unwrap().path()));
                continue;
            }
            let source = fs::read_to_string(&path).unwrap();
            let code = source.split("#[cfg(test)]").next().unwrap();
            let lines = code.lines().map(str::trim).filter(|line| !line.starts_with("//"));
            // A text goes on in the next line after a backslash.
            let code = lines.collect::<Vec<_>>().join("\n").replace("\\\n", "");
            for command in code.split("`clusterctl ").skip(1).filter_map(|text| text.split('`').next()) {
                let words = command.split(' ').map(|word| if word.contains('{') { "1" } else { word });
                let parsed = Cli::command().try_get_matches_from(iter::once("clusterctl").chain(words));
                let is_wrong = parsed.is_err_and(|error| WRONG.contains(&error.kind()));
                assert!(!is_wrong, "{}: clusterctl {command}", path.display());
                count += 1;
            }
        }
        assert!(count > 100, "only {count} commands were found");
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
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        for (text, millis) in [("1500ms", 1500), ("75s", 75_000), ("5m", 300_000)] {
            assert_eq!(duration_text(millis), text);
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)));
        }
        for wrong in ["", "m", "5 m", "1y", "99999999999999999h"] {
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
