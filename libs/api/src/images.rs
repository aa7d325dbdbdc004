//! Images that were pushed to the cluster.

use spec::Timestamp;

described_objects! {
    /// A list of pushed images.
    pub struct ImageList {
        pub images: Vec<PushedImageInfo>,
    }

    /// An image that agents get from the cluster.
    pub struct PushedImageInfo {
        /// The name with its tag.
        pub name: String,
        /// The group whose apps and jobs use it, unless a group closer to them has an image of this name.
        pub group: String,
        /// The id that it had in the Docker Engine from which it was pushed.
        pub image_id: String,
        /// The id of its upload, which definitions show in `pushedImages`.
        pub tree: String,
        pub bytes: u64,
        /// The number of agents that hold it for the cluster.
        pub copies: usize,
        pub pushed_at: Timestamp,
    }
}
