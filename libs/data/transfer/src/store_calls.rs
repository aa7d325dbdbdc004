//! The calls about the cluster's store of trees. Each can be repeated without harm.

use base::ids::{AgentId, TaskId, TreeId, TreeKey};
use serde::{Deserialize, Serialize};

/// What the leader asks of an agent about one tree.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StoreCall {
    /// Takes the manifest in the body. Answers with the positions of the blocks that the agent lacks, if it has room for them.
    Offer,
    /// Like `Offer`, but answers with the list that a `Read` of the blocks takes.
    Compare,
    /// Takes the blocks in the body. Like every call, it counts as a use of the tree.
    AddBlocks,
    /// Reads the whole tree, gets what is missing or damaged from `sources`, and syncs it. Answers with the size of its files.
    Hold {
        /// Other agents that have the tree.
        sources: Vec<AgentId>,
    },
    /// Sends a part of the tree.
    Read(TreePart),
    /// Sends what the tree has saved of a task at a path, as a tar archive.
    Pack(crate::TaskPath),
    /// Lets the next collection delete the tree unless the agent holds it.
    Expire,
    /// Takes the manifest in the body, and those of its blocks that the agent has for other groups.
    Borrow {
        /// These groups, all of which the uploader may use.
        lenders: Vec<base::ids::GroupId>,
    },
}

/// A part of a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TreePart {
    /// The manifest.
    Manifest,
    /// The blocks that the body of the call lists, as frames.
    Blocks,
}

/// What an agent asks of the leader about the store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum StoreRequest {
    /// Answers with the [`TreeSources`] of a tree that the app or job at `path` names.
    Find { path: String, tree: TreeId },
    /// Has `source`, or else any agent with a copy, send the blocks that the body lists. With an empty body it sends the manifest,
    /// and the blocks that are missing then. Answers when they have arrived.
    Deliver { key: TreeKey, source: Option<AgentId> },
    /// Reports that `source` lacks a part of a tree.
    Doubt { key: TreeKey, source: AgentId },
    /// Answers with the keys of the trees that the agent has to keep.
    Held,
    /// Has a tree of the agent copied and recorded.
    Save(SaveRequest),
    /// Reports why the results or the checkpoint of a task were not saved.
    SaveFailed { task: TaskId, is_checkpoint: bool, reason: String },
    /// Answers with the id of the tree from which a task continues, or with null.
    FindCheckpoint { task: TaskId },
    /// The same, but only a tree of its own instance, which may have nothing but results. Since 0.6.
    FindOwnCheckpoint { task: TaskId },
}

/// A tree with a directory for each of some tasks of one run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SaveRequest {
    /// The tree. Its group has the path of the job.
    pub key: TreeKey,
    /// The size of its files.
    pub bytes: u64,
    /// The tasks that are new in it.
    pub tasks: Vec<TaskId>,
    /// What was looked for in their sandboxes.
    pub paths: Vec<String>,
    /// Otherwise it has results.
    pub is_checkpoint: bool,
    /// An earlier tree of results, which it contains and replaces.
    pub extends: Option<TreeId>,
    /// Whether this checkpoint and the latest may well both be unreadable, so that the previous one has to stay.
    #[serde(default)]
    pub is_doubtful: bool,
}

/// Where a tree is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeSources {
    /// The tree, with the group that it belongs to.
    pub key: TreeKey,
    /// The agents to ask, in this order.
    pub sources: Vec<AgentId>,
}
