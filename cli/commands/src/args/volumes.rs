//! Options of `volumes`.

use std::path::{Component, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};

// The options of `compose up` about local data.
#[derive(Clone, Debug, Default, Args)]
pub struct DataArgs {
    /// Copy the project's volumes from the local Docker into the cluster, without asking.
    #[arg(long)]
    pub take_over: bool,
    /// Start with empty volumes, although the local Docker has some of the project, they are `external`, or an earlier host path has data.
    #[arg(long, conflicts_with = "take_over")]
    pub start_empty: bool,
    /// Send your changes of this file, or of files in this folder, even if git doesn't track them or the cluster's have changed too.
    /// What tasks have written to them is set aside. Also takes the name of a secret.
    #[arg(long, value_name = "PATH", value_parser = local_path)]
    pub keep_local: Vec<PathBuf>,
    /// Where both sides have changed this file, or files in this folder, keep the cluster's. Also skips the edits of files there that
    /// git doesn't track. Also takes the name of a secret.
    #[arg(long, value_name = "PATH", value_parser = local_path)]
    pub keep_cluster: Vec<PathBuf>,
    /// Whether the folders are sent for the command of `compose run`.
    #[arg(skip)]
    pub is_for_command: bool,
}

/// Resolves a path as Compose does that of a mount: without following links. The file may be deleted.
fn local_path(text: &str) -> std::io::Result<PathBuf> {
    let mut path = PathBuf::new();
    for part in std::path::absolute(text)?.components() {
        match part {
            Component::ParentDir => _ = path.pop(),
            part => path.push(part),
        }
    }
    Ok(path)
}

#[derive(Debug, Subcommand)]
pub enum VolumesVerb {
    /// List persistent volumes with their machine, size and use, and the copies that are set aside (the default).
    #[command(after_help = "Example:\n  clusterctl volumes list --output json")]
    List,
    /// List only the copies that are set aside, with their machine, size and last write.
    #[command(
        after_help = "Example:\n  clusterctl volumes copies --output json\n\n`volumes use`, `volumes backup` and `volumes remove` \
                      take the id of a copy."
    )]
    Copies,
    /// Restart a task with a copy that is set aside, on the machine that has it.
    #[command(
        after_help = "Example:\n  clusterctl volumes use copy-0f4a3c5e8d\n\nThe data that the task has now is set aside in turn. Connected volumes switch to their copies of the same instant."
    )]
    Use {
        /// The id of the copy, as `clusterctl volumes` shows it.
        #[arg(value_name = "COPY")]
        copy: String,
        /// The volume that it replaces [default: the one that it is a copy of].
        #[arg(long = "for", value_name = "APP|VOLUME")]
        volume: Option<String>,
        /// Don't wait until the task is healthy.
        #[arg(long = "no-wait", alias = "detach")]
        detach: bool,
    },
    /// Write the volumes of an instance to a tar archive, and stop its task meanwhile. Also takes a copy that is set aside.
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
        /// Keep the task running, and archive a consistent snapshot, for which it is frozen briefly.
        #[arg(long, conflicts_with = "live")]
        snapshot: bool,
        /// Fail instead of freezing the task for longer.
        #[arg(long, requires = "snapshot", value_name = "TIME", default_value = "2s", value_parser = super::duration)]
        max_pause: Duration,
        /// Replace the file if it exists.
        #[arg(long)]
        force: bool,
    },
    /// Replace the data of an instance with a tar archive, and restart its task.
    #[command(
        after_help = "Example:\n  clusterctl volumes restore /db db.tar\n  zstd -dc db.tar.zst | clusterctl volumes restore /db - \
                      --to node-2\n\nThe old data is set aside until you delete it. A restore that fails changes nothing."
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
        #[arg(long = "no-wait", alias = "detach")]
        detach: bool,
    },
    /// Move the volumes of an instance to another agent, with a short stop of its task.
    #[command(
        after_help = "Example:\n  clusterctl volumes move /db --to node-2\n\nThe data is copied while the task runs. The source \
                      is kept for a day, unless its disk is short. Ctrl-C stops waiting (130), but the move continues."
    )]
    Move {
        #[command(flatten)]
        volume: VolumeArg,
        /// The target [default: an agent with room for the task].
        #[arg(long, value_name = "HOST|ID")]
        to: Option<String>,
        /// Return as soon as the move has begun.
        #[arg(long = "no-wait", alias = "detach")]
        detach: bool,
    },
    /// Keep a copy of volumes on another machine, and update it every minute.
    #[command(
        after_help = "Example:\n  clusterctl volumes mirror /shop\n  clusterctl volumes mirror /db --every 10s --to node-2\n\nEach \
                      snapshot freezes the tasks briefly. For volumes that are created later, and for automatic failover, use the \
                      fields `mirror` and `failover`."
    )]
    Mirror(MirrorArgs),
    /// Start apps from the mirror of their volumes. Says first which writes that loses.
    #[command(
        after_help = "Example:\n  clusterctl volumes failover /db --plan\n  clusterctl volumes failover /db --machine-is-off\n\n\
                      The old machine's copy is set aside until you delete it."
    )]
    Failover(FailoverArgs),
    /// Delete a copy that is set aside, or a shared volume that no app mounts, with its data.
    #[command(
        after_help = "Example:\n  clusterctl volumes remove /shop/db_data\n  clusterctl volumes remove copy-0f4a3c5e8d\n  \
                      clusterctl volumes remove /shop --copies"
    )]
    Remove {
        #[command(flatten)]
        volume: VolumeArg,
        /// Keep the volumes, and delete all copies of this volume, app or project that are set aside.
        #[arg(long)]
        copies: bool,
    },
    /// Stop a backup, a restore or a move, or dismiss the failure of the last one. The data stays as it is.
    #[command(after_help = "Example:\n  clusterctl volumes cancel /db")]
    Cancel(VolumeArg),
    /// Go back to the data from before a move or a restore, if the task has not become healthy since.
    #[command(
        after_help = "Example:\n  clusterctl volumes revert /db\n\nWhat the task has written since then is set aside."
    )]
    Revert(VolumeArg),
}

#[derive(Debug, Args)]
pub struct VolumeArg {
    /// The id of an app or a job with one instance, the path of a shared volume, or the id of a volume as `clusterctl volumes` shows it.
    #[arg(value_name = "APP|VOLUME")]
    pub volume: String,
}

#[derive(Debug, Args)]
pub struct MirrorArgs {
    /// A volume, or an app, a job or a group with all its volumes.
    #[arg(value_name = "VOLUME|GROUP")]
    pub name: String,
    /// Time between two snapshots [default: 1m].
    #[arg(long, value_name = "TIME", value_parser = super::duration)]
    pub every: Option<Duration>,
    /// How long a snapshot may freeze the tasks. One that needs longer fails [default: 2s].
    #[arg(long, value_name = "TIME", value_parser = super::duration)]
    pub max_pause: Option<Duration>,
    /// The machine for the mirror [default: one that could run the tasks].
    #[arg(long, value_name = "HOST|ID")]
    pub to: Option<String>,
    /// Stop mirroring, and set the mirror aside.
    #[arg(long, conflicts_with_all = ["every", "max_pause", "to"])]
    pub off: bool,
    /// Don't wait for the first snapshot.
    #[arg(long = "no-wait", alias = "detach")]
    pub detach: bool,
}

#[derive(Debug, Args)]
pub struct FailoverArgs {
    #[command(flatten)]
    pub volume: VolumeArg,
    /// Vouch that the silent machine is off. Tasks without a lease need this: if it is only cut off, they still run there.
    #[arg(long)]
    pub machine_is_off: bool,
    /// Fail over although the machine responds, because its data is damaged.
    #[arg(long)]
    pub force: bool,
    /// Only say what would be lost.
    #[arg(long = "plan", alias = "dry-run")]
    pub dry_run: bool,
    /// Don't ask.
    #[arg(long, short)]
    pub yes: bool,
    /// Don't wait until the tasks are healthy.
    #[arg(long = "no-wait", alias = "detach")]
    pub detach: bool,
}
