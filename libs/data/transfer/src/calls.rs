//! What the leader and agents ask of each other through tunnels. Calls are sent as JSON, so variants may be in any order, and a
//! new field needs a default.

mod peer;

use base::ids::{TaskId, TreeKey};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::app::App;
use spec::task::image::ImageHashes;
use spec::task::registry::RegistryLogin;
use spec::wire::TaskSecret;

use crate::store_calls::{StoreCall, StoreRequest};
pub use peer::{PeerCall, Ticket};

/// What the leader asks of an agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AgentCall {
    /// Answers with a tar archive of a file or a directory. All entries have the same first component.
    ReadFiles(TaskPath),
    /// Unpacks the tar archive in the body into a directory. [`NotFound`](crate::TransferError::NotFound) if the path is none.
    WriteFiles(TaskPath),
    /// Has the anonymous Docker volume at a path set aside under this name when the task ends.
    /// [`NotFound`](crate::TransferError::NotFound) if there is none.
    KeepVolume(TaskPath, String),
    /// Answers with [`FoundImages`], as JSON.
    Image(Box<ImageCall>),
    /// Has Docker try a login at a registry, and answers with a [`LoginVerdict`] as JSON.
    TryLogin(String, Box<RegistryLogin>),
    /// Answers whether a path of the machine is a file or a directory with entries, as JSON.
    HasData(String),
    /// Stops, starts or signals the container of a task that restarts in place.
    Control(TaskId, spec::wire::TaskControl),
    /// Does something with a tree in the agent's store.
    Store(TreeKey, StoreCall),
    /// Sends data to another agent, or gets it from one.
    Peer(PeerCall),
    /// Copies, packs or unpacks persistent volumes.
    Volume(crate::VolumeCall),
    /// Updates or promotes a mirror.
    Mirror(crate::MirrorCall),
    /// Answers with a tar archive of a snapshot, for which tasks may be frozen for these milliseconds.
    PackSnapshot(spec::task::volumes::VolumeKey, u64),
    /// Links an anchor to its directory, or puts a copy there.
    HostPath(crate::HostPathCall),
    /// Releases, packs or renames a copy of volumes that is set aside.
    Copy(crate::CopyCall),
    /// Works with the repository of backups.
    Backup(Box<crate::BackupCall>),
    /// Takes a JSON list of the keys of volumes, and answers with the bytes that each takes on disk.
    MeasureVolumes,
    /// Takes a query of the log archive as JSON, and answers with one entry on each line.
    SearchLogs,
    /// Turns log shipping on for some minutes, with the settings in the body, or off.
    ShipLogs(bool),
    /// Answers with the [`Reachability`](spec::wire::network::Reachability) of each of these machines on the cluster network, as JSON.
    ProbeNetwork(Vec<std::net::Ipv4Addr>),
    /// Answers how many milliseconds ago the resolver last gave one of these addresses to a container, as JSON.
    AnswerAge(Vec<std::net::Ipv4Addr>),
    /// Takes a query of requests as JSON. Answers with the position after which a reader continues, and then with one entry on each
    /// line. Since version 13.
    SearchRequests,
    /// Takes the same, and answers with the counts of each route on one line. Since version 13.
    CountRequests,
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

/// A question about the image of a definition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImageCall {
    /// The definition.
    pub app: App,
    /// Whether the image is first pulled, or loaded if it was pushed.
    pub fetches: bool,
    /// The image that tasks run under its name now.
    pub pinned: Option<ImageHashes>,
    /// The cluster's logins for it, decrypted.
    #[serde(default)]
    pub logins: Vec<TaskSecret>,
}

/// What a registry has said about a login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginVerdict {
    /// It is right.
    Accepted,
    /// It is wrong, in the words of Docker.
    Rejected(String),
    /// The registry has not said, for this reason.
    Unknown(String),
}

/// What one machine has of the images in an [`ImageCall`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundImages {
    /// The one that the name means there.
    pub tagged: Option<FoundImage>,
    /// The one that tasks run.
    pub pinned: Option<FoundImage>,
}

/// An image on a machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundImage {
    /// Which one it is.
    pub hashes: ImageHashes,
    /// When it was built.
    pub created_at: Timestamp,
    /// When it was built or last tagged there.
    pub tagged_at: Timestamp,
    /// The paths that it declares with `VOLUME`.
    pub volumes: Vec<String>,
}
