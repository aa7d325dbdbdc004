//! What the leader asks of an agent about the directory that an [anchor](spec::task::host_paths) stands for.

use std::path::PathBuf;

use base::ids::InstanceId;
use serde::{Deserialize, Serialize};
use spec::task::host_paths::HostPlace;
use spec::task::volumes::VolumeKey;

/// A call about one copy of an anchor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPathCall {
    /// The copy.
    pub copy: VolumeKey,
    /// What to do.
    pub action: HostPathAction,
}

/// What a [`HostPathCall`] does. Each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostPathAction {
    /// Has all that reads the copy read a directory instead. Answers with the
    /// [obstacle](spec::task::host_paths::HostPathObstacle) or `null`, as JSON.
    Link {
        /// The directory.
        place: HostPlace,
        /// The paths in it that tasks mount.
        parts: Vec<PathBuf>,
        /// Whether it was linked before. If it is missing now, it is lost, and reading fails.
        has_existed: bool,
    },
    /// Takes that back.
    Unlink,
    /// Checks that a complete copy can go to a directory, and notes that it is to.
    Prepare {
        /// The directory.
        place: HostPlace,
        /// Whether the copy is known to be made of a directory. Otherwise an empty one may be a mere anchor, and is refused.
        may_be_empty: bool,
    },
    /// Sets aside what the directory has, and moves the files of the copy there, unless they are there already.
    PutInPlace {
        /// The copy on this agent that tasks have used so far. It gets what the directory has.
        replaced: Option<VolumeKey>,
        /// As in [`VolumeCall`](crate::VolumeCall).
        stopped: InstanceId,
    },
}
