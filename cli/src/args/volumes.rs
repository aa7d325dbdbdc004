//! Options of `volumes`.

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub enum VolumesVerb {
    /// List persistent volumes with their machine, size and use (the default).
    #[command(after_help = "Example:\n  clusterctl volumes list --output json")]
    List,
    /// Write the volumes of an instance to a tar archive. Its task is stopped meanwhile.
    #[command(
        after_help = "Example:\n  clusterctl volumes backup /db db.tar\n  clusterctl volumes backup /db - | zstd > db.tar.zst\n\n\
                      The task starts again by itself, even if this command is killed."
    )]
    Backup {
        #[command(flatten)]
        volume: VolumeArg,
        /// The archive, or `-` for standard output.
        #[arg(value_name = "FILE")]
        file: String,
        /// Keep the task running. Files that change meanwhile may be inconsistent, so don't use this for a database.
        #[arg(long)]
        live: bool,
        /// Replace the file if it exists.
        #[arg(long)]
        force: bool,
    },
    /// Replace the data of an instance with a tar archive, and restart its task.
    #[command(
        after_help = "Example:\n  clusterctl volumes restore /db db.tar\n  zstd -dc db.tar.zst | clusterctl volumes restore /db - \
                      --to node-2\n\nThe old data is deleted once the task is healthy with the new data. A restore that fails \
                      changes nothing."
    )]
    Restore {
        #[command(flatten)]
        volume: VolumeArg,
        /// The archive, or `-` for standard input. It has a directory for each volume.
        #[arg(value_name = "FILE")]
        file: String,
        /// The agent that gets the data. Required if the current one is lost.
        #[arg(long, value_name = "HOST|ID")]
        to: Option<String>,
        /// Don't wait until the task is healthy.
        #[arg(long)]
        detach: bool,
    },
    /// Move the volumes of an instance to another agent, with a short stop of its task.
    #[command(
        after_help = "Example:\n  clusterctl volumes move /db --to node-2\n\nThe data is copied while the task runs. The source \
                      is deleted once the task is healthy on the target. Ctrl-C stops waiting (130), but the move continues."
    )]
    Move {
        #[command(flatten)]
        volume: VolumeArg,
        /// The target [default: an agent with room for the task].
        #[arg(long, value_name = "HOST|ID")]
        to: Option<String>,
        /// Return as soon as the move has begun.
        #[arg(long)]
        detach: bool,
    },
    /// Delete a shared volume with its data. No app may mount it.
    #[command(after_help = "Example:\n  clusterctl volumes remove /shop/db_data")]
    Remove(VolumeArg),
    /// Stop a backup, a restore or a move. The data stays as it is.
    #[command(after_help = "Example:\n  clusterctl volumes cancel /db")]
    Cancel(VolumeArg),
    /// Go back to the data from before a move or a restore, if the task has not become healthy since.
    #[command(
        after_help = "Example:\n  clusterctl volumes revert /db\n\nWhat the task has written since then is lost."
    )]
    Revert(VolumeArg),
}

#[derive(Debug, Args)]
pub struct VolumeArg {
    /// The id of an app or a job with one instance, the path of a shared volume, or the id of a volume as `clusterctl volumes` shows it.
    #[arg(value_name = "APP|VOLUME")]
    pub volume: String,
}
