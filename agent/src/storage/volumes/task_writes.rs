//! Keeps what tasks write outside their volumes, as copies that are set aside.
//!
//! A task's writable `files` outside its sandbox are in such a copy from the start, so no cleanup of sandboxes can reach them. The
//! copy is listed once they have changed, and otherwise deleted when the task is gone.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use base::ids::{TaskId, TreeId};
use base::time::Timestamp;
use blobs::{ScanMode, Tree};
use serde::{Deserialize, Serialize};
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::{CopyLabel, EndedWriter, ReleaseGround, TaskWrites};
use system::clock::now;
use system::files;

use super::archive;
use super::copies::read_label;
use super::{Volumes, locked};
use crate::sandbox::ConfinedDir;
use crate::task::task_key::task_key;

/// The directory of the [`Watch`]es, among the volumes.
const WATCHES: &str = "watches";

/// What is to be kept of a task. It is stored until the task is gone.
#[derive(Debug, Serialize, Deserialize)]
struct Watch {
    task: TaskId,
    /// By their paths in the container: the names of `files` in the copy, and what they were at the start.
    files: BTreeMap<String, (String, TreeId)>,
    /// By the same: the names under which anonymous Docker volumes are set aside.
    volumes: BTreeMap<String, String>,
    /// When it got its `files`; `None` if an agent before 0.8 has started it, whose copies don't expire.
    started_at: Option<Timestamp>,
    /// When its container was removed.
    ended_at: Option<Timestamp>,
}

impl Volumes {
    /// Returns the directory for the writable `files` of a task.
    pub(crate) fn files_of(&self, task: &TaskId) -> PathBuf {
        self.path(&key_of(task, ""))
    }

    /// Has `write` create the entry `name` in that directory, which the task sees at `path`, with the content of `tree`.
    pub(crate) fn add_files(
        &self,
        task: &TaskId,
        path: &str,
        name: &str,
        tree: &Tree,
        write: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut watch = self.watch_of(task)?;
        // A launch that is repeated must not overwrite what its first container has written.
        if watch.files.contains_key(path) {
            return Ok(());
        }
        let directory = self.files_of(task);
        if watch.files.is_empty() {
            watch.started_at = Some(now());
            self.save_watch(&watch)?;
            self.label_writes(task, "", Vec::new(), None)?;
            files::make_dir(&directory, files::PRIVATE)?;
        }
        write(&directory)?;
        watch.files.insert(path.to_owned(), (name.to_owned(), content_of(tree)));
        self.save_watch(&watch)
    }

    /// Returns the tasks of which something is to be kept.
    pub(crate) fn watched_tasks(&self) -> Vec<TaskId> {
        let entries = fs::read_dir(self.root.join(WATCHES)).into_iter().flatten().flatten();
        entries
            .filter_map(|entry| {
                Some(serde_json::from_slice::<Watch>(&fs::read(entry.path()).ok()?).ok()?.task)
            })
            .collect()
    }

    /// Lists the copy of a task's files if they have changed. What cannot be read counts as changed.
    pub(crate) fn review_files(
        &self,
        task: &TaskId,
        is_gone: bool,
        docker_socket: Option<&Path>,
    ) -> io::Result<()> {
        let directory = self.files_of(task);
        if let Some(TaskWrites { paths: known, .. }) = read_label(&directory).writes {
            let watch = self.watch_of(task)?;
            let ended = match watch.started_at {
                Some(started_at) if is_gone => Some(EndedWriter {
                    started_at,
                    ended_at: watch.ended_at.unwrap_or_else(now),
                    is_volume: false,
                }),
                _ => None,
            };
            let changed = watch.files.into_iter().filter(|(path, (name, first))| {
                !is_gone && known.contains(path)
                    || !blobs::scan(&directory.join(name), ScanMode::Plain)
                        .is_ok_and(|found| content_of(&found.tree) == *first)
            });
            let paths: Vec<String> = changed.map(|(path, _)| path).collect();
            if is_gone && paths.is_empty() {
                self.label_writes(task, "", paths, None)?;
                self.release(&directory, ReleaseGround::Redundant, docker_socket)?;
            } else if is_gone || paths != known {
                self.label_writes(task, "", paths, ended)?;
            }
        }
        if is_gone { fs::remove_file(self.watch_path(task)) } else { Ok(()) }
    }

    /// Returns the bytes of a task's files that count toward its `disk`, as far as they are within `bytes_max`. An upgrade of the
    /// agent must end no task, so those that an earlier release has started have none.
    pub(crate) fn bytes_of_files(&self, task: &TaskId, bytes_max: u64) -> u64 {
        if !self.watch_of(task).is_ok_and(|watch| watch.started_at.is_some()) {
            return 0;
        }
        let usage = ConfinedDir::open(&self.files_of(task)).and_then(|copy| copy.disk_usage(bytes_max));
        usage.unwrap_or_default().bytes
    }

    /// Notes that the container of a task is about to be removed.
    pub(crate) fn note_end(&self, task: &TaskId) -> io::Result<()> {
        let watch = self.watch_of(task)?;
        if watch.files.is_empty() {
            return Ok(());
        }
        self.save_watch(&Watch { ended_at: Some(now()), ..watch })
    }

    /// Notes that the anonymous Docker volume at `path` is to be set aside under `name`.
    pub(crate) fn keep_anonymous(&self, task: &TaskId, path: String, name: String) -> io::Result<()> {
        let mut watch = self.watch_of(task)?;
        watch.volumes.insert(path, name);
        self.save_watch(&watch)
    }

    /// Returns the paths and names of those that are not set aside yet.
    pub(crate) fn anonymous_to_keep(&self, task: &TaskId) -> io::Result<BTreeMap<String, String>> {
        Ok(self.watch_of(task)?.volumes)
    }

    /// Makes a copy of Docker's archive of one.
    pub(crate) fn set_anonymous_aside(
        &self,
        task: &TaskId,
        path: &str,
        name: &str,
        archive: &mut dyn Read,
    ) -> io::Result<()> {
        let directory = self.label_writes(task, name, Vec::new(), None)?;
        // An earlier attempt may have left a part. The container still has all of it.
        ConfinedDir::open(&self.root)?.remove_tree(directory.file_name().unwrap_or_default())?;
        files::make_dir(&directory, files::PRIVATE)?;
        let top = path.rsplit('/').next().unwrap_or_default();
        archive::unpack(archive, &directory, &[top.to_owned()])?;
        fs::rename(directory.join(top), directory.join(name))?;
        self.label_writes(task, name, vec![path.to_owned()], None)?;
        let mut watch = self.watch_of(task)?;
        watch.volumes.remove(path);
        self.save_watch(&watch)
    }

    pub(super) fn label_writes(
        &self,
        task: &TaskId,
        part: &str,
        paths: Vec<String>,
        ended: Option<EndedWriter>,
    ) -> io::Result<PathBuf> {
        let key = key_of(task, part);
        let directory = self.path(&key);
        // The leader then has it measured again.
        locked(&self.contents).remove(&directory);
        let writes = Some(TaskWrites { task: task.clone(), paths });
        self.write_label(&directory, &CopyLabel { key: Some(key), writes, ended, ..CopyLabel::default() })?;
        Ok(directory)
    }

    fn watch_path(&self, task: &TaskId) -> PathBuf {
        self.root.join(WATCHES).join(task_key(task))
    }

    fn watch_of(&self, task: &TaskId) -> io::Result<Watch> {
        match fs::read(self.watch_path(task)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Watch {
                task: task.clone(),
                files: BTreeMap::new(),
                volumes: BTreeMap::new(),
                started_at: None,
                ended_at: None,
            }),
            stored => Ok(serde_json::from_slice(&stored?)?),
        }
    }

    fn save_watch(&self, watch: &Watch) -> io::Result<()> {
        files::make_dir(&self.root, files::PRIVATE)?;
        files::make_dir(&self.root.join(WATCHES), files::PRIVATE)?;
        files::write_atomic(&self.watch_path(&watch.task), &serde_json::to_vec(watch)?, true)
    }
}

pub(super) fn key_of(task: &TaskId, part: &str) -> VolumeKey {
    let member = format!("{}.{}.{}{part}", task.instance.uuid, task.incarnation, task.container());
    VolumeKey { owner: format!("files:{}", task.instance.owner.path()), member }
}

/// Hashes names and bytes. Entrypoints set owners and modes, and Docker creates empty directories as mount points.
fn content_of(tree: &Tree) -> TreeId {
    let mut content = Vec::new();
    for entry in tree.entries().iter().filter(|entry| entry.kind != blobs::TreeEntryKind::Directory) {
        content.extend(entry.path.as_os_str().as_encoded_bytes());
        content.push(0);
        if let blobs::TreeEntryKind::Symlink { target } = &entry.kind {
            content.extend(target.as_os_str().as_encoded_bytes());
        }
        entry.blocks().for_each(|block| content.extend(block.hash.0));
    }
    TreeId(blobs::BlockHash::of(&content).0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_a_task_outlive_it_only_if_their_content_has_changed() {
        let task: TaskId = "shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1".parse().unwrap();
        for (written, is_kept) in [("first", false), ("other", true), ("", true)] {
            let data = tempfile::tempdir().unwrap();
            let volumes = Volumes::new(data.path());
            fs::write(data.path().join("source"), "first").unwrap();
            let tree = blobs::scan(&data.path().join("source"), ScanMode::Plain).unwrap().tree;
            volumes.add_files(&task, "/a.db", "a", &tree, |copy| fs::write(copy.join("a"), "first")).unwrap();
            assert!(volumes.inventory(0.0).unwrap().copies.is_empty());
            let file = volumes.files_of(&task).join("a");
            fs::write(&file, written).unwrap();

            let restarted = Volumes::new(data.path());
            assert_eq!(restarted.watched_tasks(), std::slice::from_ref(&task));
            restarted.review_files(&task, true, None).unwrap();
            assert_eq!(file.exists(), is_kept, "{written}");
            assert_eq!(restarted.inventory(0.0).unwrap().copies.len(), usize::from(is_kept));
            assert!(restarted.watched_tasks().is_empty());
        }
    }
}
