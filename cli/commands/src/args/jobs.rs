//! The options of verbs for jobs.

use clap::Args;

use super::ListArgs;

#[derive(Debug, Args)]
pub struct JobsArgs {
    #[command(subcommand)]
    pub verb: Option<super::nouns::JobsVerb>,
    #[command(flatten)]
    pub list: ListArgs,
}
