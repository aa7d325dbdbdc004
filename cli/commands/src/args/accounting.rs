//! The options of `clusterctl runs` and `usage`.

use clap::Args;

use super::ListArgs;

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  clusterctl runs\n  clusterctl runs report\n  clusterctl runs report/20200101120000ab1c2"
)]
pub struct RunsArgs {
    /// Job id, run id, or the number that sbatch has printed.
    pub id: Option<String>,
    /// Also list the runs that have ended.
    #[arg(long, short, conflicts_with = "id")]
    pub all: bool,
    /// Also list all runs that have ended within this time, such as 7d. The history has about a month, also of jobs that were removed.
    #[arg(long, conflicts_with = "id", value_parser = super::copy::seconds, value_name = "DURATION")]
    pub since: Option<u32>,
    /// Only the runs of the token with this name.
    #[arg(long, conflicts_with = "id", value_name = "NAME")]
    pub submitter: Option<String>,
    #[command(flatten)]
    pub list: ListArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  clusterctl usage\n  clusterctl usage /vision --days 90")]
pub struct UsageArgs {
    /// Only this group and those in it.
    #[arg(default_value = "/")]
    pub group: String,
    /// Number of days in UTC, today included.
    #[arg(long, default_value_t = api::USAGE_DAYS_DEFAULT, value_name = "N")]
    pub days: u32,
}
