//! How the agent reaches the working directory of a container.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use base::ids::TaskId;
use transfer::{TransferBody, TransferResult};

/// The working directory of a container, where that is not its sandbox.
#[derive(Clone, Debug)]
pub struct ContainerWorkdir {
    /// Its absolute path in the container.
    pub path: PathBuf,
    /// A process of the container, if it runs.
    pub pid: Option<i64>,
    /// Where the container has mounts.
    pub mounts: Vec<PathBuf>,
}

/// Reads the file systems of containers, until these are removed.
#[async_trait]
pub trait ContainerFiles: Send + Sync {
    /// Returns `None` if the task works in its sandbox, or its container is gone.
    async fn workdir(&self, task: &TaskId) -> TransferResult<Option<ContainerWorkdir>>;

    /// Returns a tar archive of what an absolute path leads to, read as root; `None` if there is nothing.
    async fn archive(&self, task: &TaskId, path: &Path) -> TransferResult<Option<TransferBody>>;
}
