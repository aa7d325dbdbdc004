//! Options of `backups`.

use std::path::PathBuf;
use std::time::Duration;

use base::time::Timestamp;
use clap::{Args, Subcommand};

use super::duration;

#[derive(Debug, Subcommand)]
pub enum BackupsVerb {
    /// Back up all volumes, the cluster's state and its uploads on a schedule, or change the settings.
    #[command(
        after_help = "Example:\n  clusterctl backups enable s3:https://s3.example.com/backups\n  clusterctl backups enable \
                      --keep-daily 30\n\nThe password comes from RESTIC_PASSWORD, RESTIC_PASSWORD_FILE or the terminal. A bucket \
                      needs a long-term key in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Its region is detected, or comes from \
                      AWS_DEFAULT_REGION. RESTIC_CACERT or AWS_CA_BUNDLE names the file of a private CA."
    )]
    Enable(EnableBackupsArgs),
    /// Stop making backups. Those in the repository stay.
    #[command(after_help = "Example:\n  clusterctl backups disable")]
    Disable,
    /// List the backups in the repository.
    #[command(after_help = "Example:\n  clusterctl backups list /shop/db_data")]
    List {
        /// Only those of this app, job or volume.
        #[arg(value_name = "APP|VOLUME")]
        name: Option<String>,
    },
    /// Make backups now, and wait for them.
    #[command(after_help = "Example:\n  clusterctl backups run /shop")]
    Run {
        /// Only those of this app, job, shared volume or group.
        #[arg(value_name = "APP|VOLUME|GROUP")]
        name: Option<String>,
        /// Don't wait.
        #[arg(long = "no-wait", alias = "detach")]
        detach: bool,
    },
    /// Check that all backups are complete, and verify a sample of their data.
    #[command(after_help = "Example:\n  clusterctl backups check --read-data")]
    Check {
        /// Download and verify all data.
        #[arg(long)]
        read_data: bool,
    },
    /// Replace the data of volumes with a backup and restart their tasks, or fetch files from a backup.
    #[command(
        after_help = "Example:\n  clusterctl backups restore /shop --at 2d\n  clusterctl backups restore /shop/db --dump \
                      --file db.sql\n\nThe old data is set aside until you delete it."
    )]
    Restore(RestoreBackupArgs),
}

#[derive(Debug, Args)]
pub struct EnableBackupsArgs {
    /// `s3:https://HOST/BUCKET[/PREFIX]`, or a directory that is mounted on every agent [default: the current target].
    pub target: Option<String>,
    /// When to make backups, in UTC [at first: "0 3 * * *"].
    #[arg(long, value_name = "CRON")]
    pub schedule: Option<String>,
    /// Keep the last N backups of each volume [at first: 3].
    #[arg(long, value_name = "N")]
    pub keep_last: Option<u32>,
    /// Also keep one for each of N days [at first: 7].
    #[arg(long, value_name = "N")]
    pub keep_daily: Option<u32>,
    /// Also keep one for each of N weeks [at first: 4].
    #[arg(long, value_name = "N")]
    pub keep_weekly: Option<u32>,
    /// Also keep one for each of N months [at first: 6].
    #[arg(long, value_name = "N")]
    pub keep_monthly: Option<u32>,
    /// How long a snapshot may freeze the tasks of a volume [at first: 10s].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub max_pause: Option<Duration>,
    /// Don't wait for the first backups.
    #[arg(long = "no-wait", alias = "detach")]
    pub detach: bool,
}

#[derive(Debug, Args)]
pub struct RestoreBackupArgs {
    /// A project, an app, a job or a volume, or the id of a backup. The volumes of a project or an app are restored together.
    #[arg(value_name = "PROJECT|APP|VOLUME|BACKUP")]
    pub name: String,
    /// Further shared volumes to restore together with it.
    #[arg(value_name = "VOLUME", conflicts_with_all = ["into", "file"])]
    pub others: Vec<String>,
    /// Take the last backup up to this time, such as 2026-01-31T12:00:00Z, 2026-01-31, or 2d for two days ago [default: the latest].
    #[arg(long, value_name = "TIME", value_parser = past_time)]
    pub at: Option<Timestamp>,
    /// Restore into another app or volume. A shared volume is created if it is missing.
    #[arg(long, value_name = "APP|VOLUME")]
    pub into: Option<String>,
    /// The agent that gets the data. Required if the current one is lost.
    #[arg(long, value_name = "HOST|ID")]
    pub to: Option<String>,
    /// Don't wait until the task is healthy.
    #[arg(long = "no-wait", alias = "detach")]
    pub detach: bool,
    /// Change nothing, and write to this new file, or `-` for standard output. A directory becomes a tar archive.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["into", "to", "detach"])]
    pub file: Option<PathBuf>,
    /// Fetch only this file or directory. It begins with the name of the volume.
    #[arg(long, requires = "file", conflicts_with_all = ["into", "to", "detach"])]
    pub path: Option<String>,
    /// Fetch the output of the app's dump command.
    #[arg(long, requires = "file", conflicts_with_all = ["path", "into", "to", "detach"])]
    pub dump: bool,
}

/// Parses a time, a day, or how long ago it was.
pub(super) fn past_time(text: &str) -> Result<Timestamp, String> {
    base::past_time::parse(text, system::clock::now()).map_err(|error| error.to_string())
}
