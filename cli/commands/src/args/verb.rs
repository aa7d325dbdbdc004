//! The commands of `clusterctl`, except those that run a server. The program's `command_line::help` sorts them by task.

use api::EVENT_TYPES;
use clap::Subcommand;

use super::*;

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has one")]
pub enum Verb {
    /// Start a new cluster, over SSH or on this machine.
    Init(InitArgs),
    /// Add machines to a cluster over SSH, or add this one.
    Join(JoinArgs),
    /// Upgrade Gantry on all machines, one service at a time.
    Upgrade(machine::UpgradeArgs),
    /// Remove Gantry from machines over SSH. Their volumes stay.
    Uninstall(machine::UninstallArgs),
    /// Create or change apps and pods from a JSON or YAML file.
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
    /// Deploy all JSON and YAML files in a folder.
    #[command(
        after_help = "Example:\n  clusterctl apply shop --plan\n  clusterctl apply shop --prune\n\nThe files hold \
                      apps, pods, groups and arrays of them. Apps without a file are left unchanged; --prune removes \
                      the apps and groups whose files were deleted since the last apply. On a terminal it shows what would change \
                      and asks first."
    )]
    Apply(ApplyArgs),
    /// Show the cluster's problems, or the status of an app.
    #[command(after_help = "Example:\n  clusterctl status\n  clusterctl status /shop/web")]
    Status {
        /// App, group or task id, for example /shop/web.
        app: Option<String>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// List, show or remove apps and pods.
    #[command(after_help = "Example:\n  clusterctl apps --output json | jq '.[].id'")]
    Apps {
        #[command(subcommand)]
        verb: Option<nouns::AppsVerb>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// List a project's releases, or an app's versions.
    #[command(subcommand, after_help = "Example:\n  clusterctl releases list /shop")]
    Releases(nouns::ReleasesVerb),

    /// List tasks, of one app or of all.
    #[command(disable_help_subcommand = true)]
    Tasks(nouns::Listed<nouns::TasksArgs>),
    /// List the load balancer's routes and certificates.
    #[command(disable_help_subcommand = true)]
    Routes(nouns::Listed<RoutesArgs>),
    /// Find visitors' requests, and why one has failed.
    Requests(super::requests::RequestsArgs),
    /// Show visitors a maintenance page, while the tasks keep running.
    #[command(subcommand, after_help = "Example:\n  clusterctl maintenance-mode enable /shop")]
    MaintenanceMode(nouns::MaintenanceVerb),
    /// Replace the load balancer's error page for an app or group.
    #[command(subcommand, after_help = "Example:\n  clusterctl error-pages set /shop error.html")]
    ErrorPages(nouns::ErrorPagesVerb),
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
    /// List, mirror, move, fail over or restore volumes.
    #[command(after_help = "Example:\n  clusterctl volumes\n  clusterctl volumes backup /db db.tar")]
    Volumes {
        #[command(subcommand)]
        verb: Option<VolumesVerb>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Set up, run and restore the backups of all data.
    #[command(after_help = "Example:\n  clusterctl backups enable /mnt/backups\n  clusterctl backups")]
    Backups {
        #[command(subcommand)]
        verb: Option<BackupsVerb>,
    },
    /// Push images to the cluster, or give it logins for registries.
    #[command(after_help = "Example:\n  clusterctl images\n  clusterctl images push web:1.2")]
    Images {
        #[command(subcommand)]
        verb: Option<ImagesVerb>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// List, cancel or retry running deployments.
    #[command(after_help = "Example:\n  clusterctl deployments cancel 0f4a3c5e")]
    Deployments(DeploymentsArgs),
    /// Promote the canaries of an app, and replace its old tasks.
    #[command(after_help = "Example:\n  clusterctl promote /shop/web\n\nAn app with `\"upgradeStrategy\": \
                            {\"canary\": 1}` starts one new task alongside the old ones when it is upgraded, and \
                            waits for this. `clusterctl deployments cancel` rolls back instead.")]
    Promote {
        /// App id.
        app: String,
    },
    /// List waiting apps and runs, with the reason.
    #[command(after_help = "Example:\n  clusterctl queue\n  clusterctl queue retry /shop/web")]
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

    /// Roll back an app or a whole group.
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
        /// The version, or the number of a group's release, as `clusterctl releases list` shows it.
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
    Remove(nouns::RemoveArgs),
    /// Stop a task, which its app then replaces.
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
    /// Follow a run's output or an array's progress again.
    Attach(results::AttachArgs),
    /// Fetch the output and the results of a run.
    Collect(results::CollectRunArgs),
    /// Use Slurm's commands with this cluster.
    #[command(subcommand, after_help = "Example:\n  clusterctl slurm link ~/bin")]
    Slurm(slurm::SlurmVerb),
    /// List, start, save or remove jobs.
    #[command(after_help = "Example:\n  clusterctl jobs\n  clusterctl jobs start report")]
    Jobs(JobsArgs),
    /// List active runs, those of a job, or the tasks of one.
    #[command(disable_help_subcommand = true)]
    Runs(nouns::Listed<accounting::RunsArgs>),
    /// Show the CPU and GPU hours of groups and people.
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
    /// Send all logs to an OpenTelemetry (OTLP) receiver.
    #[command(after_help = "Example:\n  clusterctl log-shipping enable https://logs.example.org")]
    LogShipping {
        #[command(subcommand)]
        verb: LogShippingVerb,
    },
    /// Run a command in a task, with the task's permissions.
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
    /// List or remove masters, or back up and restore their state.
    #[command(after_help = "Example:\n  clusterctl masters\n  clusterctl masters remove m2")]
    Masters {
        #[command(subcommand)]
        verb: Option<MastersVerb>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Create, show or replace the CA of the cluster.
    #[command(after_help = "Example:\n  clusterctl ca show")]
    Ca {
        #[command(subcommand)]
        verb: CaVerb,
    },
    /// Show, enable or test the network between containers.
    #[command(after_help = "Example:\n  clusterctl network enable")]
    Network {
        #[command(subcommand)]
        verb: Option<NetworkVerb>,
    },
    /// Show or change what public addresses can reach.
    #[command(after_help = "Example:\n  clusterctl firewall allow 203.0.113.0/24")]
    Firewall {
        #[command(subcommand)]
        verb: Option<FirewallVerb>,
    },
    /// Set trusted proxies, DNS updates or the web UI's domain.
    #[command(after_help = "Example:\n  clusterctl ingress set --trusted-proxies 10.0.0.0/24")]
    Ingress {
        #[command(subcommand)]
        verb: routes::IngressVerb,
    },
    /// Get certificates from Let's Encrypt or another authority.
    #[command(after_help = "Example:\n  clusterctl acme enable --email ops@example.com")]
    Acme {
        #[command(subcommand)]
        verb: AcmeVerb,
    },
    /// Create, list or revoke tokens for people and machines.
    #[command(
        after_help = "Example:\n  clusterctl tokens create agent\n  clusterctl tokens create deploy --name ann --group /shop"
    )]
    #[command(name = "tokens")]
    Token {
        #[command(subcommand)]
        verb: Option<TokenVerb>,
    },
    /// Save your access token for these masters.
    #[command(
        after_help = "Example:\n  clusterctl login --master https://10.0.0.1:8080\n\nIt asks for the token, or reads it from \
                      standard input. Scripts can set the environment variable CLUSTERCTL_TOKEN instead."
    )]
    Login(LoginArgs),
    /// Restrict what the apps and jobs of a group may use.
    #[command(
        after_help = "Example:\n  clusterctl policies show /shop\n  clusterctl policies set /shop --host-path /srv/shop"
    )]
    #[command(name = "policies")]
    Policy {
        #[command(subcommand)]
        verb: Option<PolicyVerb>,
    },
    /// Guarantee and limit the resources of groups.
    #[command(
        after_help = "Example:\n  clusterctl quotas set /research --guarantee-cpus 16 --max-cpus 64\n  clusterctl quotas list"
    )]
    #[command(name = "quotas")]
    Quota {
        #[command(subcommand)]
        verb: Option<QuotaVerb>,
    },
    /// Store passwords and keys for apps and jobs.
    #[command(after_help = "\
Example:
  clusterctl secrets put shop/DB_PASSWORD

Secrets never appear in responses or events, and backups have them encrypted.
An app in /shop gets it as an environment variable with
  \"env\": {\"PASSWORD\": {\"secret\": \"db\"}}, \"secrets\": {\"db\": {\"source\": \"shop/DB_PASSWORD\"}}")]
    #[command(name = "secrets")]
    Secret {
        #[command(subcommand)]
        verb: Option<SecretVerb>,
    },
    /// Be told of problems by chat, push, e-mail or webhook.
    #[command(after_help = "Example:\n  clusterctl alerts add https://ntfy.example.com/ops")]
    #[command(name = "alerts")]
    Notify {
        #[command(subcommand)]
        verb: Option<notify::NotifyVerb>,
    },
    /// Show who changed what, and which requests were rejected.
    #[command(after_help = "Example:\n  clusterctl audit -f")]
    Audit(AuditArgs),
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
}
