//! The options of verbs for jobs.

use clap::Args;

use super::ListArgs;

#[derive(Debug, Args)]
pub struct JobsArgs {
    #[command(subcommand)]
    pub verb: Option<super::nouns::JobsVerb>,
    #[arg(long, hide = true, value_name = "JOB", conflicts_with_all = ["save", "remove"])]
    pub start: Option<String>,
    #[arg(long, hide = true, value_name = "FILE", conflicts_with = "remove")]
    pub save: Option<String>,
    #[arg(long, hide = true, requires = "save")]
    pub allow_unknown: bool,
    #[arg(long, hide = true, value_name = "JOB")]
    pub remove: Option<String>,
    #[arg(long, hide = true, requires = "remove")]
    pub wipe: bool,
    #[command(flatten)]
    pub list: ListArgs,
}
