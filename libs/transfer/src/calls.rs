//! What the leader and agents ask of each other through tunnels. Calls are sent as JSON, so variants may be in any order, and a
//! new field needs a default.

use serde::{Deserialize, Serialize};
use spec::ids::{TaskId, TreeKey};

use crate::store_calls::{StoreCall, StoreRequest};

/// What the leader asks of an agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AgentCall {
    /// Answers with a tar archive of a file or a directory. All entries have the same first component.
    ReadFiles(TaskPath),
    /// Unpacks the tar archive in the body into a directory. [`NotFound`](crate::TransferError::NotFound) if the path is none.
    WriteFiles(TaskPath),
    /// Does something with a tree in the agent's store.
    Store(TreeKey, StoreCall),
    /// Copies, packs or unpacks persistent volumes.
    Volume(crate::VolumeCall),
    /// Releases, packs or renames a copy of volumes that is set aside.
    Copy(crate::CopyCall),
    /// Takes a JSON list of the keys of volumes, and answers with the bytes that each takes on disk.
    MeasureVolumes,
    /// Answers with the [`Reachability`](spec::network::Reachability) of each of these machines on the cluster network, as JSON.
    ProbeNetwork(Vec<std::net::Ipv4Addr>),
}

/// What an agent asks of the leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LeaderCall {
    /// Asks about the cluster's store.
    Store(StoreRequest),
}

/// A file or a directory as a task sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskPath {
    /// The task, or one of its containers.
    pub task: TaskId,
    /// A relative path begins in the task's sandbox.
    pub path: String,
}
