//! What the launch of a container and the saver of its files tell each other about its working directory. It lies beside the links
//! of the task's mounts, out of the task's reach. [`crate::saving`] describes the whole.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::task_files::mount_links;

const PLAN_FILE: &str = "workdir-plan";
const FOUND_FILE: &str = "workdir-found";
const RESTORED_DIR: &str = "workdir-checkpoint";

/// What is to happen between the creation of a container and its start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct WorkdirPlan {
    /// The checkpoint directory and the results.
    pub(crate) paths: Vec<PathBuf>,
    pub(crate) checkpoint: Option<PathBuf>,
    /// The size of what is in [`restored_dir`], if that has anything.
    pub(crate) restored_bytes: Option<u64>,
    /// Where the container has volumes and host paths, whose data outlasts it.
    pub(crate) volumes: Vec<PathBuf>,
    /// The container's user, if that is not root and may lack rights in these volumes. Docker copies as root, so only the files of
    /// this user are saved then, and nothing is restored into a volume.
    pub(crate) only_user: Option<u32>,
}

/// What a container had at the paths of its plan before it started. It comes from the image or a mount, and is no work of the task.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FoundFiles {
    pub(crate) files: Vec<FoundFile>,
    /// If there was too much to list, all files count that are older than this second.
    pub(crate) older_than: Option<i64>,
}

/// A file or a link, as Docker describes it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FoundFile {
    /// Relative to the working directory.
    pub(crate) path: OsString,
    pub(crate) size: u64,
    /// In seconds, and 0 for a link.
    pub(crate) modified: i64,
}

impl WorkdirPlan {
    pub(crate) fn read(sandbox: &Path) -> Option<Self> {
        read(sandbox, PLAN_FILE)
    }

    pub(crate) fn write(&self, sandbox: &Path) -> io::Result<()> {
        write(sandbox, PLAN_FILE, self)
    }
}

impl FoundFiles {
    pub(crate) fn read(sandbox: &Path) -> Option<Self> {
        read(sandbox, FOUND_FILE)
    }

    pub(crate) fn write(&self, sandbox: &Path) -> io::Result<()> {
        write(sandbox, FOUND_FILE, self)
    }
}

/// Returns the directory in which a checkpoint waits for its container, laid out like the working directory.
pub(crate) fn restored_dir(sandbox: &Path) -> PathBuf {
    mount_links(sandbox).join(RESTORED_DIR)
}

/// Returns those of the relative `paths` that are in none of the others. `.` is left out if it would be the container's whole root.
pub(crate) fn outermost(paths: &[PathBuf], workdir: &Path) -> Vec<PathBuf> {
    let mut sorted = paths.to_vec();
    sorted.retain(|path| workdir.join(path) != Path::new("/"));
    sorted.sort();
    sorted.dedup_by(|later, earlier| later.starts_with(earlier));
    sorted
}

fn read<T: DeserializeOwned>(sandbox: &Path, name: &str) -> Option<T> {
    serde_json::from_slice(&fs::read(mount_links(sandbox).join(name)).ok()?).ok()
}

fn write(sandbox: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    fs::write(mount_links(sandbox).join(name), serde_json::to_vec(value)?)
}
