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
    /// Give the cluster a login for a registry, so that all agents can pull its private images.
    #[command(after_help = "\
Example:
  clusterctl images login ghcr.io
  echo \"$TOKEN\" | clusterctl images login ghcr.io --username ci --group /shop

Without --username it takes the login that `docker login` has stored on this machine. The cluster
keeps it encrypted, like a secret, and no task can read it.")]
    Login {
        #[command(flatten)]
        place: LoginPlace,
        /// The user. The password is read from standard input, or asked for at a terminal.
        #[arg(long, short, value_name = "NAME")]
        username: Option<String>,
        /// Accepted as in `docker login`; it changes nothing.
        #[arg(long, requires = "username", hide = true)]
        password_stdin: bool,
    },
    /// List the logins that the cluster has for registries.
    #[command(after_help = "Example:\n  clusterctl images logins")]
    Logins,
    /// Remove a login for a registry.
    #[command(after_help = "Example:\n  clusterctl images logout ghcr.io --group /shop")]
    Logout(LoginPlace),
}

#[derive(Debug, Args)]
pub struct LoginPlace {
    /// The host of the registry, with its port if it has one.
    #[arg(default_value = spec::task::registry::DOCKER_HUB)]
    pub registry: String,
    /// The group whose apps and jobs pull with the login [default: all that your token is for].
    #[arg(long)]
    pub group: Option<String>,
}

#[derive(Debug, Args)]
pub struct ImageArgs {
    /// The name of the image, as definitions have it.
    pub image: String,
    /// The group whose apps and jobs use the image [default: all that your token is for].
    #[arg(long)]
    pub group: Option<String>,
}
