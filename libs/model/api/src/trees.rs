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

    /// The space for a job's results and checkpoints.
    pub struct ResultsBudget {
        /// The group whose jobs share it.
        pub group: String,
        pub bytes: u64,
        pub max_bytes: u64,
        /// Why nothing more can be kept, if so.
        pub refusal: Option<String>,
        /// Always true.
        pub supported: bool,
    }

    /// What the store has of a run. `/v1/files/{taskId}` sends it.
    pub struct RunResults {
        /// What is kept of each task, besides `stdout` and `stderr`.
        pub paths: Vec<String>,
        pub tasks: Vec<SavedTaskInfo>,
        pub checkpoint_path: Option<String>,
        /// The tasks that saved the latest checkpoints.
        pub checkpoints: Vec<SavedTaskInfo>,
        pub bytes: u64,
        /// When they are deleted; null while the run is active.
        pub expires_at: Option<base::time::Timestamp>,
        /// Why something was not saved.
        pub failure: Option<String>,
        /// The checkpoint directory, if nothing was saved from it although the run has ended or has worked for an interval.
        pub empty_checkpoint: Option<String>,
    }

    /// A task with files in the store.
    pub struct SavedTaskInfo {
        pub id: String,
        /// Such as `index-7` or `worker-0`.
        pub instance: Option<String>,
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
