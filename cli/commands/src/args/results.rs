//! The options of `clusterctl collect` and `attach`.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  clusterctl collect sweep --to results\n  clusterctl collect train --checkpoint\n\nWith several instances \
                        or indexes, each gets a directory with its name. Exits with 1 if something is missing."
)]
pub struct CollectRunArgs {
    /// A run, or a job for its latest run.
    pub run: String,
    /// Only these files or directories. What the run has not kept comes from its sandboxes, while they last.
    #[arg(value_name = "PATH", value_parser = super::copy::sandbox_path)]
    pub paths: Vec<PathBuf>,
    /// Local directory. Files with the same names are replaced.
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub to: PathBuf,
    /// Fetch the latest checkpoint instead, with the results up to it.
    #[arg(long, conflicts_with = "paths")]
    pub checkpoint: bool,
    /// Fetch both results and checkpoints, and then delete them from the cluster's store.
    #[arg(long, conflicts_with_all = ["paths", "checkpoint"])]
    pub delete: bool,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  clusterctl attach train\n\nExits with the exit code of the run. Ctrl-C leaves the run alone."
)]
pub struct AttachArgs {
    /// A run, or a job for its latest run.
    pub run: String,
}
