//! Uploads of directories, files and images to the cluster's store.

described_objects! {
    /// What the cluster needs of a tree whose manifest it has got.
    pub struct TreeOffer {
        /// The group that the tree will belong to.
        pub group: String,
        /// The agents that will hold it. The next requests of the upload name them.
        pub holders: Vec<String>,
        /// The blocks to send, as positions among the tree's distinct blocks in the order of their first use, without holes.
        pub missing: Vec<u32>,
    }

    /// A tree that is on the disks of its holders.
    pub struct StoredTree {
        /// The hash of its manifest.
        pub id: String,
        /// The group whose apps and jobs may use it.
        pub group: String,
        /// The sum of the sizes of its files.
        pub bytes: u64,
        /// The ids of the agents that hold it.
        pub holders: Vec<String>,
    }
}
