//! The options of verbs for jobs.

use clap::Args;

use super::ListArgs;

#[derive(Debug, Args)]
pub struct JobsArgs {
    /// Start a run of this job and return.
    #[arg(long, value_name = "JOB", conflicts_with_all = ["save", "remove"])]
    pub start: Option<String>,
    /// Create the job of this JSON or YAML file, or change it and its schedules, without a run; - reads standard input.
    #[arg(long, value_name = "FILE", conflicts_with = "remove")]
    pub save: Option<String>,
    /// With --save: ignore unknown fields with a warning, even those that resemble a known one.
    #[arg(long, requires = "save")]
    pub allow_unknown: bool,
    /// Remove this job and stop its runs.
    #[arg(long, value_name = "JOB")]
    pub remove: Option<String>,
    /// Delete the data in the persistent volumes of the removed job, too. Without this option a job with persistent volumes
    /// stays.
    #[arg(long, requires = "remove")]
    pub wipe: bool,
    #[command(flatten)]
    pub list: ListArgs,
}
