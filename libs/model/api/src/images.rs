//! Images that were pushed to the cluster.

use base::time::Timestamp;

described_objects! {
    /// A list of pushed images.
    pub struct ImageList {
        pub images: Vec<PushedImageInfo>,
        /// The kinds of agents that have Docker.
        pub agent_platforms: Vec<AgentPlatform>,
    }

    /// The agents that run the same kinds of images.
    pub struct AgentPlatform {
        /// CPU architectures as Docker names them, that of the processor first. Empty for agents or masters before 0.5.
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
