//! Decides which differences between a local folder and its volume are edits to send. Pure.
//!
//! A file is edited if it differs from what the same checkout had at its last `up`. A checkout that is new to the volume may lack
//! data or have an outdated copy, so of its files only those that git tracks replace or delete any, and none from a later commit.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use base::cold::ColdCollect;
use blobs::edits::{FileAccess, FileEdit, Fingerprint};
use serde::{Deserialize, Serialize};

/// How many checkouts a volume remembers. Each run of a pipeline may be another one.
const CHECKOUTS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum GitStatus {
    #[default]
    Untracked,
    Tracked,
    Ignored,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LocalFile {
    pub content: Fingerprint,
    pub access: FileAccess,
    pub git: GitStatus,
    /// While this is the same, the file is not read again.
    pub change_mark: Option<u64>,
}

/// A local folder.
#[derive(Debug, Default)]
pub struct Checkout {
    pub id: u64,
    pub is_in_git: bool,
    /// When its commit was made, in Unix seconds.
    pub committed_at: u64,
    pub files: BTreeMap<OsString, LocalFile>,
    /// The paths that were not read, with all below them.
    pub skipped: BTreeSet<PathBuf>,
}

/// What a volume remembers of earlier runs of `up`. It is stored, so its fields keep their order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SyncRecord {
    /// The latest one is last.
    checkouts: Vec<u64>,
    files: BTreeMap<OsString, FileHistory>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct FileHistory {
    /// The last version that came from any checkout.
    sent: Fingerprint,
    /// The latest among the checkouts that have sent a version.
    committed_at: u64,
    is_tracked: bool,
    /// How often it was edited.
    revision: u32,
    seen: BTreeMap<u64, LocalFile>,
}

/// Whose version the user has chosen.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Side {
    Local,
    Cluster,
}

#[derive(Debug, Default)]
pub struct Merge {
    pub edits: Vec<FileEdit>,
    pub conflicts: Vec<PathBuf>,
}

impl Checkout {
    pub fn file(&self, path: &OsString) -> LocalFile {
        self.files.get(path).copied().unwrap_or_default()
    }

    fn has_read(&self, path: &OsString) -> bool {
        !Path::new(path).ancestors().any(|outer| self.skipped.contains(outer))
    }
}

impl SyncRecord {
    /// Returns the record of a volume that was filled from a checkout.
    pub fn of_copy(local: &Checkout) -> Self {
        let history = |file: &LocalFile| FileHistory {
            sent: file.content,
            committed_at: local.committed_at,
            ..FileHistory::default()
        };
        let files = local.files.iter().map(|(path, file)| (path.clone(), history(file))).collect();
        let mut record = Self { files, checkouts: Vec::new() };
        record.remember(local);
        record
    }

    /// Returns what a checkout had at a path; `None` if it is new.
    pub fn seen(&self, checkout: u64, path: &OsString) -> Option<LocalFile> {
        let seen = self.files.get(path).and_then(|history| history.seen.get(&checkout));
        self.checkouts.contains(&checkout).then(|| seen.copied().unwrap_or_default())
    }

    /// Returns a number that grows with each edit below a path.
    pub fn revision_of(&self, part: &Path) -> u64 {
        let below = self.files.iter().filter(|(path, _)| Path::new(path).starts_with(part));
        below.map(|(_, history)| u64::from(history.revision)).sum()
    }

    /// Returns the paths whose content was edited locally, in order.
    pub fn edited(&self, local: &Checkout, choice: impl Fn(&Path) -> Option<Side>) -> Vec<OsString> {
        let unknown = FileHistory::default();
        let is_edited = |path: &&OsString| {
            let history = self.files.get(*path).unwrap_or(&unknown);
            // On request, tracked files also replace what another checkout has sent since.
            let is_forced = history.is_tracked
                && history.sent != local.file(path).content
                && choice(Path::new(path)) == Some(Side::Local);
            let seen = self.seen(local.id, path).filter(|_| !is_forced);
            let content = local.file(path).content;
            let may_delete = match seen.map(|seen| seen.git) {
                None => history.is_tracked && local.is_in_git,
                Some(GitStatus::Tracked) => true,
                // Who empties the folder or runs `git clean` frees the local disk.
                Some(GitStatus::Untracked) => local.files.len() > 1,
                Some(GitStatus::Ignored) => false,
            };
            content != seen.map_or(history.sent, |seen| seen.content)
                && (content != Fingerprint::Absent || may_delete)
        };
        let paths: BTreeSet<&OsString> = self.files.keys().chain(local.files.keys()).cold_collect();
        paths.into_iter().filter(is_edited).filter(|path| local.has_read(path)).cloned().collect()
    }

    /// Records the edits that can be sent, and returns them. `remote` is what the volume has at the edited paths.
    pub fn merge(
        &mut self,
        local: &Checkout,
        remote: Vec<(OsString, Fingerprint)>,
        choice: impl Fn(&Path) -> Option<Side>,
    ) -> Merge {
        let mut merge = Merge::default();
        for (path, found) in remote {
            let file = local.file(&path);
            let seen = self.seen(local.id, &path);
            let may_add = file.git != GitStatus::Ignored || self.checkouts.is_empty();
            let history = self.files.entry(path.clone()).or_default();
            let is_tracked =
                file.git == GitStatus::Tracked || file.content == Fingerprint::Absent && history.is_tracked;
            let is_safe = seen.is_some_and(|seen| seen.content == found)
                || found == history.sent
                    && (is_tracked && local.committed_at >= history.committed_at
                        || found == Fingerprint::Absent && may_add);
            match choice(Path::new(&path)) {
                // An interrupted `up` may have sent it, and the tasks have yet to be replaced.
                _ if found == file.content => {
                    history.revision += u32::from(history.sent != found && found != Fingerprint::Directory)
                }
                // The files of a database are only valid together.
                Some(Side::Cluster) if !is_tracked => continue,
                Some(Side::Cluster) if !is_safe => {}
                None if !is_safe => merge.conflicts.push(path.into()),
                _ => {
                    history.revision += 1;
                    merge.edits.push(FileEdit { path, content: Some((found, file.content)), access: None });
                }
            }
            history.sent = file.content;
            history.committed_at = history.committed_at.max(local.committed_at);
            history.is_tracked = is_tracked;
        }
        for (path, file) in
            local.files.iter().filter(|(path, _)| choice(Path::new(path)) != Some(Side::Cluster))
        {
            if let Some(history) = self.files.get_mut(path)
                && history.seen.get(&local.id).is_some_and(|seen| seen.access != file.access)
            {
                history.revision += 1;
                merge.edits.push(FileEdit { path: path.clone(), content: None, access: Some(file.access) });
            }
        }
        self.remember(local);
        merge
    }

    fn remember(&mut self, local: &Checkout) {
        self.checkouts.retain(|id| *id != local.id);
        self.checkouts.push(local.id);
        self.checkouts.drain(..self.checkouts.len().saturating_sub(CHECKOUTS_MAX));
        for (path, history) in &mut self.files {
            history
                .seen
                .retain(|id, _| self.checkouts.contains(id) && (*id != local.id || !local.has_read(path)));
            if let Some(file) = local.files.get(path) {
                history.seen.insert(local.id, *file);
                if local.is_in_git && history.sent == file.content {
                    history.is_tracked = file.git == GitStatus::Tracked;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::GitStatus::{Ignored, Tracked, Untracked};
    use super::*;

    fn version(number: u64) -> Fingerprint {
        if number == 0 { Fingerprint::Absent } else { Fingerprint::File(number) }
    }

    /// Returns a folder with a version of the file `f`, beside one that never changes.
    fn checkout(id: u64, git: GitStatus, number: u64) -> Checkout {
        let files = [("", 9), ("other", 9), ("f", number)].into_iter().filter(|(_, number)| *number > 0);
        let files = files.map(|(path, number)| {
            (path.into(), LocalFile { content: version(number), git, ..LocalFile::default() })
        });
        Checkout { id, is_in_git: git != Untracked, files: files.collect(), ..Checkout::default() }
    }

    fn up(record: &mut SyncRecord, local: &Checkout, remote: u64, side: Option<Side>) -> &'static str {
        let remote = record.edited(local, |_| side).into_iter().map(|path| (path, version(remote))).collect();
        let merge = record.merge(local, remote, |_| side);
        match (merge.edits.len(), merge.conflicts.len()) {
            (0, 0) => "left",
            (1, 0) => "sent",
            (0, 1) => "conflict",
            _ => panic!("{merge:?}"),
        }
    }

    #[test]
    fn only_edits_of_the_same_checkout_or_of_tracked_files_replace_what_the_cluster_has() {
        // The checkout 1 has filled the volume. The versions are the first, the local and the cluster's one.
        for (id, git, versions @ [first, local, remote], expected) in [
            (1, Untracked, [1, 1, 2], "left"),
            (1, Untracked, [1, 2, 1], "sent"),
            (1, Untracked, [1, 0, 1], "sent"),
            (1, Untracked, [0, 1, 0], "sent"),
            (1, Untracked, [1, 2, 2], "left"),
            (1, Untracked, [1, 2, 3], "conflict"),
            (1, Untracked, [1, 0, 3], "conflict"),
            (1, Untracked, [1, 2, 0], "conflict"),
            (1, Untracked, [0, 1, 2], "conflict"),
            (1, Ignored, [1, 0, 1], "left"),
            (2, Untracked, [1, 0, 1], "left"),
            (2, Untracked, [1, 1, 3], "left"),
            (2, Untracked, [1, 2, 1], "conflict"),
            (2, Ignored, [1, 0, 1], "left"),
            (2, Ignored, [0, 1, 0], "conflict"),
            (2, Tracked, [1, 2, 1], "sent"),
            (2, Tracked, [1, 0, 1], "sent"),
            (2, Tracked, [1, 2, 3], "conflict"),
        ] {
            let mut record = SyncRecord::of_copy(&checkout(1, git, first));
            assert_eq!(
                up(&mut record, &checkout(id, git, local), remote, None),
                expected,
                "{id} {git:?} {versions:?}"
            );
        }
    }

    #[test]
    fn a_clone_of_an_earlier_commit_takes_nothing_back_unless_asked() {
        for earlier in [0, 1] {
            let newer = Checkout { committed_at: 20, ..checkout(1, Tracked, 2) };
            let older = Checkout { committed_at: 10, ..checkout(2, Tracked, earlier) };
            let mut record = SyncRecord::of_copy(&newer);
            assert_eq!(up(&mut record.clone(), &older, 2, None), "conflict");
            assert_eq!(up(&mut record, &older, 2, Some(Side::Local)), "sent");
            assert_eq!(up(&mut record, &newer, earlier, Some(Side::Local)), "sent");
        }
    }

    #[test]
    fn a_choice_is_remembered_and_an_unchanged_checkout_takes_nothing_back() {
        for (side, expected, remote) in [(Side::Local, "sent", 2), (Side::Cluster, "left", 3)] {
            let [first, second] = [1, 2].map(|id| checkout(id, Untracked, id));
            let mut record = SyncRecord::of_copy(&first);
            assert_eq!(up(&mut record, &second, 3, Some(side)), expected);
            assert_eq!([&second, &first].map(|local| up(&mut record, local, remote, None)), ["left"; 2]);
        }
    }
}
