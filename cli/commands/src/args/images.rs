//! Options of `images`.

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub enum ImagesVerb {
    /// List the images that were pushed to the cluster (the default).
    #[command(after_help = "Example:\n  clusterctl images list --output json")]
    List,
    /// Send an image of the local Docker to the cluster, so that agents need no registry for it.
    #[command(
        after_help = "Example:\n  docker build -t web . && clusterctl images push web\n\nOnly what the cluster lacks is sent. \
                      Running apps keep their image until they are deployed or restarted."
    )]
    Push(ImageArgs),
    /// Remove the name of a pushed image. Its data stays while a kept version or a run uses it.
    #[command(after_help = "Example:\n  clusterctl images remove web:1.2")]
    Remove(ImageArgs),
}

#[derive(Debug, Args)]
pub struct ImageArgs {
    /// The name of the image, as definitions have it.
    pub image: String,
    /// The group whose apps and jobs use the image [default: all that your token is for].
    #[arg(long)]
    pub group: Option<String>,
}
