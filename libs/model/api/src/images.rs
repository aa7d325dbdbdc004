//! Images that were pushed to the cluster.

use base::time::Timestamp;

described_objects! {
    /// A list of pushed images.
    pub struct ImageList {
        pub images: Vec<PushedImageInfo>,
        /// The kinds of agents that have Docker.
        pub agent_platforms: Vec<AgentPlatform>,
    }

    /// The logins that the cluster has for registries.
    pub struct RegistryLoginList {
        pub logins: Vec<RegistryLoginInfo>,
    }

    /// A login for a registry, without its password.
    pub struct RegistryLoginInfo {
        pub registry: String,
        /// The group whose apps and jobs pull with it, unless a group further in has its own.
        pub group: String,
        /// Absent if this master cannot decrypt the login.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub username: Option<String>,
        pub changed_at: Timestamp,
    }

    /// A login to save: `username` and `password`, or one of the tokens that Docker's `config.json` may have.
    pub struct NewRegistryLogin {
        pub username: String,
        pub password: String,
        pub identity_token: String,
        pub registry_token: String,
    }

    /// The agents that run the same kinds of images.
    pub struct AgentPlatform {
        /// CPU architectures as Docker names them, that of the processor first.
        pub architectures: Vec<String>,
        pub agents: usize,
    }

    /// The image that a name stands for on the agents.
    pub struct ResolvedImage {
        /// The value for `pinnedImages`. A pushed image has none.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub pin: Option<String>,
        /// When it was built.
        pub created_at: Timestamp,
        /// The paths that it declares with `VOLUME`.
        pub volumes: Vec<String>,
        /// Whether every agent that was asked has this image.
        pub everywhere: bool,
    }

    /// An image that agents get from the cluster.
    pub struct PushedImageInfo {
        /// The name with its tag.
        pub name: String,
        /// The group whose apps and jobs use it, unless a group closer to them has an image of this name.
        pub group: String,
        /// The id that it had in the Docker Engine from which it was pushed.
        pub image_id: String,
        /// A hash of its configuration and layers, if the client gave one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub content_id: Option<String>,
        /// The id of its upload, which definitions show in `pushedImages`.
        pub tree: String,
        pub bytes: u64,
        /// The number of agents that hold it for the cluster.
        pub copies: usize,
        pub pushed_at: Timestamp,
    }
}
