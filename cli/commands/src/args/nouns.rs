//! The verbs below nouns such as `apps`, `jobs` and `queue`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{ListArgs, WaitArgs};

// The arguments of a noun that can only be listed, with or without the word `list`.
#[derive(Debug, Args)]
pub struct Listed<T: Args> {
    #[command(subcommand)]
    verb: Option<ListVerb<T>>,
    #[command(flatten)]
    args: T,
}

#[derive(Debug, Subcommand)]
enum ListVerb<T: Args> {
    /// List them (the default).
    List(T),
}

impl<T: Args> Listed<T> {
    pub(crate) fn into_args(self) -> T {
        self.verb.map_or(self.args, |ListVerb::List(args)| args)
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  clusterctl tasks /shop/web")]
pub struct TasksArgs {
    /// App or group id, for example /shop/web.
    pub app: Option<String>,
    #[command(flatten)]
    pub list: ListArgs,
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// App ids.
    #[arg(required = true, value_name = "APP")]
    pub ids: Vec<String>,
    /// Treat the ids as groups, and remove them with everything in them.
    #[arg(long)]
    pub group: bool,
    /// Delete the data in persistent volumes, too. Without this option apps with persistent volumes are not removed.
    #[arg(long)]
    pub wipe: bool,
    #[command(flatten)]
    pub wait: WaitArgs,
}

#[derive(Debug, Subcommand)]
pub enum AppsVerb {
    /// List apps and pods (the default).
    #[command(after_help = "Example:\n  clusterctl apps list")]
    List(ListArgs),
    /// Print the definition of an app or pod as JSON, to change it and deploy it again.
    #[command(
        after_help = "Example:\n  clusterctl apps show /shop/web > web.json\n  clusterctl deploy web.json --plan"
    )]
    Show {
        /// App id.
        app: String,
    },
    /// Remove apps or pods and stop their tasks.
    #[command(after_help = "Example:\n  clusterctl apps remove /shop/web")]
    Remove(RemoveArgs),
}

#[derive(Debug, Subcommand)]
pub enum ReleasesVerb {
    /// List the versions of an app, or the releases of a group or project.
    #[command(
        after_help = "Example:\n  clusterctl releases list /shop/web\n  clusterctl releases list /shop"
    )]
    List {
        /// App or group id.
        app: String,
        #[command(flatten)]
        list: ListArgs,
    },
}

#[derive(Debug, Subcommand)]
pub enum DeploymentsVerb {
    /// List running deployments and what blocks them (the default).
    #[command(after_help = "Example:\n  clusterctl deployments list")]
    List(ListArgs),
    /// Cancel a deployment, and roll back to the last definitions that worked. Apps that it has created are removed.
    #[command(after_help = "Example:\n  clusterctl deployments cancel 0f4a3c5e")]
    Cancel {
        /// Its id, or the beginning of that.
        deployment: String,
        /// Stop the deployment without restoring earlier definitions.
        #[arg(long)]
        force: bool,
    },
    /// Resume a deployment that a failed task has stopped.
    #[command(after_help = "Example:\n  clusterctl deployments retry 0f4a3c5e")]
    Retry {
        /// Its id, or the beginning of that.
        deployment: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum QueueVerb {
    /// List waiting apps and runs in their order, with the reason (the default).
    #[command(after_help = "Example:\n  clusterctl queue list")]
    List(ListArgs),
    /// Start an app's tasks now, instead of after the backoff that follows failures.
    #[command(after_help = "Example:\n  clusterctl queue retry /shop/web")]
    Retry {
        /// App id.
        app: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum JobsVerb {
    /// List jobs with their schedules and results (the default).
    #[command(after_help = "Example:\n  clusterctl jobs list")]
    List(ListArgs),
    /// Start a run of a job and return.
    #[command(after_help = "Example:\n  clusterctl jobs start report")]
    Start {
        /// Job id.
        job: String,
    },
    /// Create a job, or change it and its schedules, without a run.
    #[command(after_help = "Example:\n  clusterctl jobs save report.json")]
    Save {
        /// JSON or YAML file; - reads standard input.
        file: String,
        /// Ignore unknown fields with a warning, even those that resemble a known one.
        #[arg(long)]
        allow_unknown: bool,
    },
    /// Remove a job and stop its runs.
    #[command(after_help = "Example:\n  clusterctl jobs remove report")]
    Remove {
        /// Job id.
        job: String,
        /// Delete the data in its persistent volumes, too. Without this option a job with persistent volumes stays.
        #[arg(long)]
        wipe: bool,
    },
}

#[derive(Debug, Subcommand)]
pub enum MaintenanceVerb {
    /// Answer the HTTP routes of an app or group with a 503 page.
    #[command(after_help = "Example:\n  clusterctl maintenance-mode enable /shop --allow 203.0.113.7")]
    Enable {
        /// The app or group; / for all.
        app: String,
        /// Keep serving this address or network. Can be repeated.
        #[arg(long, value_name = "NETWORK")]
        allow: Vec<String>,
        /// HTML file to show instead of the built-in page, until maintenance ends.
        #[arg(long, value_name = "FILE")]
        page: Option<PathBuf>,
    },
    /// Serve visitors again.
    #[command(after_help = "Example:\n  clusterctl maintenance-mode disable /shop")]
    Disable {
        /// The app or group; / for all.
        app: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum ErrorPagesVerb {
    /// Set the page of an app or group.
    #[command(after_help = "Example:\n  clusterctl error-pages set /shop error.html")]
    Set {
        /// The app or group; / also covers hosts without a route.
        app: String,
        /// HTML file, in which {{status}}, {{title}} and {{text}} are replaced.
        file: PathBuf,
    },
    /// Remove the page.
    #[command(after_help = "Example:\n  clusterctl error-pages remove /shop")]
    Remove {
        /// The app or group.
        app: String,
    },
}
