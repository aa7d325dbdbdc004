//! The entries of `files`, and the rules for their targets. `fields` describes each field.

use std::path::{Component, Path, PathBuf};

use base::ids::TreeId;
use serde::{Deserialize, Serialize};

use super::is_default;
use crate::limits::TASK_FILES_MAX;
use crate::validation::violation::Violation;

/// The permissions of a secret that a container gets as a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SecretFile {
    /// In octal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gid: Option<u32>,
}

impl SecretFile {
    /// Returns the permissions as a number, or `None` if `mode` is no such thing. Without one, every user can read the file.
    pub fn permissions(&self) -> Option<u32> {
        let bits = u32::from_str_radix(self.mode.as_deref().unwrap_or("0444"), 8).ok()?;
        (bits <= 0o777).then_some(bits)
    }
}

/// A file or directory of the cluster's store, of which each task gets a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TaskFiles {
    /// A relative path is in the sandbox.
    pub target: String,
    pub tree: TreeId,
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_only: bool,
}

impl TaskFiles {
    /// The directory of a sandbox with the copies that are mounted at absolute targets.
    pub const MOUNTED_DIR: &str = ".files";
    /// Why the masters reject an entry that still has its `source`.
    pub(crate) const SOURCE_MESSAGE: &str = "is a local path, which the masters cannot read: send the definition with clusterctl, which uploads it";

    /// Whether the agent uses this name at the top of a sandbox: for logs, which it rotates, or for mounted copies.
    pub fn is_reserved(name: &str) -> bool {
        let log = name.split_once('.').filter(|(_, suffix)| suffix.parse::<u32>().is_ok());
        name == Self::MOUNTED_DIR || matches!(log.map_or(name, |(log, _)| log), "stdout" | "stderr")
    }

    /// Returns the target without `.` and repeated slashes. It is empty for the sandbox itself.
    pub fn path(&self) -> PathBuf {
        Path::new(&self.target).components().filter(|part| *part != Component::CurDir).collect()
    }

    /// Whether the target is the sandbox itself, which then is also the working directory of a container.
    pub fn is_workdir(&self) -> bool {
        self.path().as_os_str().is_empty()
    }

    /// Returns where the copy of the entry at this position is, relative to the sandbox.
    pub fn place(&self, position: usize) -> PathBuf {
        let path = self.path();
        if path.is_absolute() { Path::new(Self::MOUNTED_DIR).join(position.to_string()) } else { path }
    }

    /// Returns the rules that a list violates. `at` is the path of the object that has it.
    pub(crate) fn violations(list: &[Self], at: &str, has_image: bool) -> Vec<Violation> {
        if list.len() > TASK_FILES_MAX {
            let message = format!("at most {TASK_FILES_MAX} entries are supported: name their directory");
            return vec![Violation::new(format!("{at}/files"), message)];
        }
        let found = list.iter().enumerate().filter_map(|(n, files)| {
            let message = files.problem(&list[..n], has_image)?;
            Some(Violation::new(format!("{at}/files({n})/target"), message))
        });
        found.collect()
    }

    fn problem(&self, earlier: &[Self], has_image: bool) -> Option<&'static str> {
        let path = self.path();
        let first = path.iter().next().and_then(|name| name.to_str());
        if path.components().any(|part| part == Component::ParentDir) || self.target.contains(':') {
            Some("must not contain \"..\" or a colon")
        } else if path == Path::new("/") {
            Some("must not be /")
        } else if path.is_absolute() && !has_image {
            Some("must be relative: a command without an image gets its files in its working directory")
        } else if first.is_some_and(Self::is_reserved) {
            Some("is a name that the agent uses in the sandbox")
        } else if self.read_only && self.is_workdir() {
            Some("is the sandbox, which cannot be read-only")
        } else if earlier.iter().any(|other| other.path() == path) {
            Some("is also the target of an earlier entry")
        } else {
            None
        }
    }
}
