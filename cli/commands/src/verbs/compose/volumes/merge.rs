//! Decides which differences between a local folder and its volume are edits to send. Pure.
//!
//! A file is edited if it differs from what the same checkout had at its last `up`. A checkout that is new to the volume is compared
//! with what was last sent, and takes back nothing from a later commit.
//!
//! Only git can tell a project's sources from its data, so only the edits of tracked files are sent unasked. Ignored files and databases
//! stay local, and about any other file the user has to decide: see [`Handling`]. An edit is a conflict if the cluster's file has changed
//! too. Where the user has it replace what a task has written, the agent sets that aside.
//!
//! A SQLite database and its logs count as one file, since they are only valid together.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use blobs::edits::{FileAccess, FileEdit, Fingerprint};
use serde::{Deserialize, Serialize};

use super::databases::{self, Database};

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
    /// Those of the changed files that belong to a database.
    pub databases: BTreeMap<OsString, Database>,
    /// Whether the folder holds the input and output of a one-off command, and no service mounts it.
    pub is_for_command: bool,
}

/// What a volume remembers of earlier runs of `up`. It is stored, so its fields keep their order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct SyncRecord {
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

/// What becomes of an edit about which the user has said nothing.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Handling {
    /// It is sent, unless the cluster's file has changed too.
    Sent,
    /// It may be a source or data, so `up` stops.
    Asked,
    /// It is local data.
    Left,
}

#[derive(Debug, Default)]
pub struct Merge {
    pub edits: Vec<FileEdit>,
    /// Whether the edits overwrite or delete what a task has written.
    pub replaces_writes: bool,
    /// The files that both sides have changed.
    pub conflicts: Vec<PathBuf>,
    /// The edited files of which git does not say whether they are sources.
    pub undecided: Vec<PathBuf>,
    /// The chosen files that would be mixed with the cluster's files of the same database.
    pub database_parts: Vec<PathBuf>,
}

/// What the volume has at the paths that were asked for.
pub type RemoteFiles = BTreeMap<OsString, Fingerprint>;

/// How the logs of a database differ between both sides.
#[derive(Default)]
struct LogComparison {
    /// What has to happen to them if the database is replaced or deleted.
    edits: Vec<FileEdit>,
    has_local_writes: bool,
    has_remote_writes: bool,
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
    pub(crate) fn of_copy(local: &Checkout) -> Self {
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
    pub(crate) fn revision_of(&self, part: &Path) -> u64 {
        let below = self.files.iter().filter(|(path, _)| Path::new(path).starts_with(part));
        below.map(|(_, history)| u64::from(history.revision)).sum()
    }

    /// Returns the paths whose content was edited locally, in order.
    pub fn edited(&self, local: &Checkout, choice: impl Fn(&Path) -> Option<Side>) -> Vec<OsString> {
        let unknown = FileHistory::default();
        let is_edited = |path: &&OsString| {
            let history = self.files.get(*path).unwrap_or(&unknown);
            let content = local.file(path).content;
            // On request, edits that were left out earlier are sent too, and replace what another checkout has sent since.
            let is_forced = (history.is_tracked || content != Fingerprint::Absent)
                && history.sent != content
                && choice(Path::new(path)) == Some(Side::Local);
            let seen = if is_forced { None } else { self.seen(local.id, path) };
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
        let paths: BTreeSet<&OsString> = self.files.keys().chain(local.files.keys()).collect();
        paths.into_iter().filter(is_edited).filter(|path| local.has_read(path)).cloned().collect()
    }

    /// Returns those of the `edited` paths that may have to be sent. A database stands for its logs.
    pub fn candidates(
        &self,
        local: &Checkout,
        edited: Vec<OsString>,
        choice: impl Fn(&Path) -> Option<Side>,
    ) -> BTreeSet<OsString> {
        let mut candidates = BTreeSet::new();
        for path in edited {
            if let Some(database) = self.database_of_log(local, &path) {
                let has_writes = databases::holds_writes(&path, local.file(&path).content);
                if has_writes && choice(Path::new(&database)) == Some(Side::Local) {
                    candidates.insert(database);
                }
                continue;
            }
            let is_candidate = match choice(Path::new(&path)) {
                Some(Side::Local) => true,
                Some(Side::Cluster) => self.is_tracked(local, &path),
                None => self.handling(local, &path) != Handling::Left,
            };
            if is_candidate {
                candidates.insert(path);
            }
        }
        candidates
    }

    /// Returns the paths of the logs that the cluster may have for a SQLite database, or for a deleted file, which may have been one.
    pub(crate) fn logs_of(&self, local: &Checkout, path: &OsString) -> Vec<OsString> {
        let logs = databases::logs_of(path).into_iter();
        logs.filter(|log| self.database_of_log(local, log).is_some()).collect()
    }

    fn database_of_log(&self, local: &Checkout, log: &OsString) -> Option<OsString> {
        let database = databases::database_of_log(log)?;
        let is_sqlite = local.databases.get(&database).is_some_and(|kind| *kind != Database::Directory);
        let is_deleted = self.files.contains_key(&database) && !local.files.contains_key(&database);
        if is_sqlite || is_deleted && !self.is_tracked(local, log) { Some(database) } else { None }
    }

    /// Returns the local files that the cluster has not got in their present version, because git does not track them.
    pub fn unsent<'l>(&self, local: &'l Checkout) -> Vec<&'l OsString> {
        let unsent = local.files.iter().filter(|(path, file)| {
            file.git != GitStatus::Tracked
                && file.content != Fingerprint::Directory
                && file.content != self.sent(path)
        });
        unsent.map(|(path, _)| path).collect()
    }

    fn sent(&self, path: &OsString) -> Fingerprint {
        self.files.get(path).map(|history| history.sent).unwrap_or_default()
    }

    /// Whether git tracks a file, or has tracked the one that is gone.
    fn is_tracked(&self, local: &Checkout, path: &OsString) -> bool {
        match local.files.get(path) {
            Some(file) => file.git == GitStatus::Tracked,
            None => local.is_in_git && self.files.get(path).is_some_and(|history| history.is_tracked),
        }
    }

    fn handling(&self, local: &Checkout, path: &OsString) -> Handling {
        let file = local.file(path);
        let is_database = local.databases.contains_key(path);
        if self.is_tracked(local, path) {
            Handling::Sent
        } else if local.is_for_command {
            // The command has to see its input. But a database may be that of a service which is down.
            if is_database { Handling::Asked } else { Handling::Sent }
        } else if is_database || file.git == GitStatus::Ignored || file.content == Fingerprint::Directory {
            Handling::Left
        } else {
            Handling::Asked
        }
    }

    /// Records the edits that can be sent, and returns them. `remote` has the `candidates` and their logs.
    pub fn merge(
        &mut self,
        local: &Checkout,
        candidates: &BTreeSet<OsString>,
        remote: &RemoteFiles,
        choice: impl Fn(&Path) -> Option<Side>,
    ) -> Merge {
        let mut merge = Merge::default();
        for path in candidates {
            self.merge_content(local, path, remote, choice(Path::new(path)), &mut merge);
        }
        for path in local.files.keys() {
            self.merge_access(local, path, choice(Path::new(path)), &mut merge);
        }
        self.remember(local);
        merge
    }

    fn merge_content(
        &mut self,
        local: &Checkout,
        path: &OsString,
        remote: &RemoteFiles,
        choice: Option<Side>,
        merge: &mut Merge,
    ) {
        let content = local.file(path).content;
        let found = remote.get(path).copied().unwrap_or_default();
        let is_tracked = self.is_tracked(local, path);
        let logs = self.compare_logs(local, path, remote);
        let history = self.files.get(path).cloned().unwrap_or_default();

        let was_seen = self.seen(local.id, path).is_some_and(|seen| seen.content == found);
        let is_later = is_tracked && local.committed_at >= history.committed_at;
        let is_unchanged_there =
            was_seen || found == history.sent && (is_later || found == Fingerprint::Absent);
        let is_safe = is_unchanged_there && !logs.has_remote_writes;
        let is_same = found == content && !logs.has_local_writes;

        let mut is_edited = false;
        match choice {
            None if is_same && !is_tracked => return,
            // An interrupted `up` may have sent it, and the tasks have yet to be replaced.
            _ if is_same => is_edited = history.sent != found && found != Fingerprint::Directory,
            None if self.handling(local, path) == Handling::Asked => {
                return merge.undecided.push(path.into());
            }
            None if !is_safe => return merge.conflicts.push(path.into()),
            Some(Side::Cluster) if !is_safe => {}
            _ if !is_tracked && local.databases.get(path) == Some(&Database::Directory) => {
                return merge.database_parts.push(path.into());
            }
            _ => {
                is_edited = true;
                let is_written =
                    found != history.sent && matches!(found, Fingerprint::File(_) | Fingerprint::Link(_));
                merge.replaces_writes |= is_written || logs.has_remote_writes;
                merge.edits.push(FileEdit {
                    path: path.clone(),
                    content: Some((found, content)),
                    access: None,
                });
                for edit in logs.edits {
                    self.files.entry(edit.path.clone()).or_default().sent = local.file(&edit.path).content;
                    merge.edits.push(edit);
                }
            }
        }

        let history = self.files.entry(path.clone()).or_default();
        history.revision += u32::from(is_edited);
        history.sent = content;
        history.committed_at = history.committed_at.max(local.committed_at);
        history.is_tracked = is_tracked;
    }

    fn compare_logs(&self, local: &Checkout, path: &OsString, remote: &RemoteFiles) -> LogComparison {
        let has_hidden_log = local.databases.get(path) == Some(&Database::SqliteWithHiddenLog);
        let exists_there = remote.get(path).is_some_and(|found| *found != Fingerprint::Absent);
        let mut comparison =
            LogComparison { has_remote_writes: has_hidden_log && exists_there, ..LogComparison::default() };
        for log in self.logs_of(local, path) {
            let found = remote.get(&log).copied().unwrap_or_default();
            let own = local.file(&log).content;
            let is_needed = local.files.contains_key(path) && databases::holds_writes(&log, own);
            let new = if is_needed { own } else { Fingerprint::Absent };

            comparison.has_remote_writes |= databases::holds_writes(&log, found) && found != self.sent(&log);
            comparison.has_local_writes |= is_needed && found != own;
            if found != Fingerprint::Absent || is_needed {
                comparison.edits.push(FileEdit { path: log, content: Some((found, new)), access: None });
            }
        }
        comparison
    }

    /// Passes on a new owner or mode.
    fn merge_access(&mut self, local: &Checkout, path: &OsString, choice: Option<Side>, merge: &mut Merge) {
        let access = local.file(path).access;
        let seen = self.files.get(path).and_then(|history| history.seen.get(&local.id));
        if seen.is_none_or(|seen| seen.access == access) || self.database_of_log(local, path).is_some() {
            return;
        }
        match (choice, self.handling(local, path)) {
            (Some(Side::Cluster), _) | (None, Handling::Left) => {}
            (None, Handling::Asked) if merge.undecided.contains(&path.into()) => {}
            (None, Handling::Asked) => merge.undecided.push(path.into()),
            (Some(Side::Local), _) | (None, Handling::Sent) => {
                self.files.entry(path.clone()).or_default().revision += 1;
                merge.edits.push(FileEdit { path: path.clone(), content: None, access: Some(access) });
            }
        }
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

    fn merged(
        record: &mut SyncRecord,
        local: &Checkout,
        remote: &[(&str, u64)],
        side: Option<Side>,
    ) -> Merge {
        let candidates = record.candidates(local, record.edited(local, |_| side), |_| side);
        let remote = remote.iter().map(|(path, number)| (OsString::from(path), version(*number))).collect();
        record.merge(local, &candidates, &remote, |_| side)
    }

    fn outcome(merge: &Merge) -> &'static str {
        match (merge.edits.len(), merge.conflicts.len(), merge.undecided.len()) {
            (0, 0, 0) => "left",
            (1.., 0, 0) if merge.replaces_writes => "set aside",
            (1.., 0, 0) => "sent",
            (0, 1, 0) => "conflict",
            (0, 0, 1) => "asked",
            _ => panic!("{merge:?}"),
        }
    }

    fn up(record: &mut SyncRecord, local: &Checkout, remote: u64, side: Option<Side>) -> &'static str {
        outcome(&merged(record, local, &[("f", remote)], side))
    }

    #[test]
    fn only_edits_of_tracked_files_are_sent_unasked_and_what_tasks_have_written_is_set_aside() {
        // The checkout 1 has filled the volume. The versions are the first, the local and the cluster's one.
        for (id, git, versions @ [first, local, remote], expected) in [
            (1, Tracked, [1, 1, 2], ["left", "left"]),
            (1, Tracked, [1, 2, 1], ["sent", "sent"]),
            (1, Tracked, [1, 0, 1], ["sent", "sent"]),
            (1, Tracked, [0, 1, 0], ["sent", "sent"]),
            (1, Tracked, [1, 2, 2], ["left", "left"]),
            (1, Tracked, [1, 2, 3], ["conflict", "set aside"]),
            (1, Tracked, [1, 0, 3], ["conflict", "set aside"]),
            (1, Tracked, [1, 2, 0], ["conflict", "sent"]),
            (1, Tracked, [0, 1, 2], ["conflict", "set aside"]),
            (1, Untracked, [1, 1, 2], ["left", "left"]),
            (1, Untracked, [1, 2, 2], ["left", "left"]),
            (1, Untracked, [1, 2, 1], ["asked", "sent"]),
            (1, Untracked, [1, 0, 1], ["asked", "sent"]),
            (1, Untracked, [0, 1, 0], ["asked", "sent"]),
            (1, Untracked, [1, 2, 3], ["asked", "set aside"]),
            (1, Ignored, [1, 2, 1], ["left", "sent"]),
            (1, Ignored, [1, 2, 3], ["left", "set aside"]),
            (1, Ignored, [1, 0, 1], ["left", "left"]),
            (2, Untracked, [1, 0, 1], ["left", "left"]),
            (2, Untracked, [1, 1, 3], ["left", "left"]),
            (2, Untracked, [1, 2, 1], ["asked", "sent"]),
            (2, Ignored, [1, 0, 1], ["left", "left"]),
            (2, Ignored, [0, 1, 0], ["left", "sent"]),
            (2, Tracked, [1, 2, 1], ["sent", "sent"]),
            (2, Tracked, [1, 0, 1], ["sent", "sent"]),
            (2, Tracked, [1, 2, 3], ["conflict", "set aside"]),
        ] {
            let record = SyncRecord::of_copy(&checkout(1, git, first));
            let found = [None, Some(Side::Local)]
                .map(|side| up(&mut record.clone(), &checkout(id, git, local), remote, side));
            assert_eq!(found, expected, "{id} {git:?} {versions:?}");
        }
    }

    #[test]
    fn an_edit_that_has_stayed_local_can_be_sent_later() {
        let mut record = SyncRecord::of_copy(&checkout(1, Ignored, 1));
        let local = checkout(1, Ignored, 2);
        assert_eq!(up(&mut record, &local, 1, None), "left");
        assert_eq!(record.unsent(&local), ["f"]);
        assert_eq!(up(&mut record, &local, 1, Some(Side::Local)), "sent");
        assert!(record.unsent(&local).is_empty());
    }

    #[test]
    fn a_database_has_changed_if_its_log_has_and_goes_together_with_it() {
        let with_database = |git, number, kind| Checkout {
            databases: [("f".into(), kind)].into(),
            ..checkout(1, git, number)
        };
        let record = |git| SyncRecord::of_copy(&checkout(1, git, 1));
        let remote = [("f", 1), ("f-wal", 5), ("f-shm", 6)];

        let untracked = with_database(Untracked, 2, Database::Sqlite);
        assert_eq!(outcome(&merged(&mut record(Untracked), &untracked, &remote, None)), "left");
        let hidden = with_database(Tracked, 2, Database::SqliteWithHiddenLog);
        assert_eq!(up(&mut record(Tracked), &hidden, 1, None), "conflict");
        let part = with_database(Ignored, 2, Database::Directory);
        assert_eq!(merged(&mut record(Ignored), &part, &remote, Some(Side::Local)).database_parts.len(), 1);

        for local in [with_database(Tracked, 2, Database::Sqlite), checkout(1, Tracked, 0)] {
            assert_eq!(up(&mut record(Tracked), &local, 1, None), "sent");
            assert_eq!(outcome(&merged(&mut record(Tracked), &local, &remote, None)), "conflict");
            let merge = merged(&mut record(Tracked), &local, &remote, Some(Side::Local));
            assert_eq!((outcome(&merge), merge.edits.len()), ("set aside", 3));
        }
    }

    #[test]
    fn a_command_gets_its_input_whatever_git_says() {
        let mut record = SyncRecord::of_copy(&checkout(1, Ignored, 1));
        let local = Checkout { is_for_command: true, ..checkout(1, Ignored, 2) };
        assert_eq!(up(&mut record, &local, 1, None), "sent");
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
        for (side, expected, remote) in [(Side::Local, "set aside", 2), (Side::Cluster, "left", 3)] {
            let [first, second] = [1, 2].map(|id| checkout(id, Untracked, id));
            let mut record = SyncRecord::of_copy(&first);
            assert_eq!(up(&mut record, &second, 3, Some(side)), expected);
            assert_eq!([&second, &first].map(|local| up(&mut record, local, remote, None)), ["left"; 2]);
        }
    }
}
