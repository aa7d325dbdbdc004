//! The trees with results and checkpoints. Each task has a directory in one, which is laid out like its sandbox.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::ids::{GroupId, TaskId, TreeId, TreeKey};
use blobs::{BlockStore, LocalTree, Scan, Tree, TreeEntry, TreeEntryKind};
use spec::job::saved_files::sandbox_path;
use tokio::time::{Instant, sleep};
use transfer::limits::SMALL_BODY_BYTES_MAX;
use transfer::{
    LeaderCall, SaveRequest, StoreRequest, TaskPath, TransferBody, TransferError, TransferResult,
};

use super::{FETCH_PATIENCE, FETCH_PAUSE, TreeCache};

/// A copy of some files of a task.
#[derive(Debug)]
pub(crate) struct StagedFiles {
    pub(crate) task: TaskId,
    /// With their paths in the sandbox. A later one replaces an earlier one.
    pub(crate) entries: Vec<TreeEntry>,
    /// The sources of their blocks.
    pub(crate) scans: Vec<Scan>,
}

/// What a saved tree has.
pub(crate) enum SaveKind<'a> {
    /// With the earlier tree that they join.
    Results(Option<&'a Tree>),
    Checkpoint {
        is_doubtful: bool,
    },
}

fn directory_of(task: &TaskId) -> PathBuf {
    format!("{}.{}", task.instance.uuid, task.incarnation).into()
}

/// Returns the entries at and below `from`, as they would be at `to`.
pub(crate) fn moved(entries: &[TreeEntry], from: &Path, to: &Path) -> Vec<TreeEntry> {
    let place = |entry: &TreeEntry| Some(to.iter().chain(entry.path.strip_prefix(from).ok()?).collect());
    entries.iter().filter_map(|entry| Some(TreeEntry { path: place(entry)?, ..entry.clone() })).collect()
}

/// Returns the path of the first entry below the root.
pub(crate) fn top_of(tree: &Tree) -> &Path {
    tree.entries().get(1).map_or(Path::new(""), |entry| &entry.path)
}

fn directory(path: &Path) -> TreeEntry {
    TreeEntry { path: path.to_owned(), kind: TreeEntryKind::Directory, mode: 0o755, stamp: None }
}

/// Sorts entries, and adds the directories that lead to them.
fn tree_of(entries: Vec<TreeEntry>) -> io::Result<Tree> {
    let mut by_path = BTreeMap::new();
    for entry in entries {
        for parent in entry.path.ancestors().skip(1) {
            by_path.entry(parent.to_owned()).or_insert_with(|| directory(parent));
        }
        by_path.insert(entry.path.clone(), entry);
    }
    Tree::new(by_path.into_values().collect())
}

impl TreeCache {
    /// Stores the files of some tasks of one run. Returns when the masters have recorded that.
    pub(crate) async fn save(
        &self,
        staged: Vec<Arc<StagedFiles>>,
        paths: Vec<String>,
        kind: SaveKind<'_>,
    ) -> TransferResult<LocalTree> {
        let (earlier, is_checkpoint, is_doubtful) = match kind {
            SaveKind::Results(earlier) => (earlier, false, false),
            SaveKind::Checkpoint { is_doubtful } => (None, true, is_doubtful),
        };
        let group = staged.first().and_then(|files| GroupId::parse(&files.task.run()?.job.path()).ok());
        let group = group.ok_or_else(|| io::Error::other("the task has no job"))?;
        // This agent may have handed its copy to another one.
        let held = match earlier {
            Some(tree) => self.open_complete(&TreeKey { group: group.clone(), tree: tree.id() }).await?,
            None => None,
        };
        let earlier = earlier.filter(|_| held.is_some());
        let mut entries = earlier.map(|tree| tree.entries().to_vec()).unwrap_or_default();
        for files in &staged {
            let own = directory_of(&files.task);
            entries.push(directory(&own));
            entries.extend(moved(&files.entries, Path::new(""), &own));
        }
        let tree = tree_of(entries)?;
        let tasks: Vec<TaskId> = staged.iter().map(|files| files.task.of_container(0)).collect();

        let key = TreeKey { group, tree: tree.id() };
        let add = move |store: &BlockStore, key: &TreeKey| {
            store.add_tree(key, &tree, &staged.iter().flat_map(|files| &files.scans).collect::<Vec<_>>())
        };
        let local = self.on_disk(&key, add).await?;
        let bytes = local.tree.bytes();
        let request = SaveRequest {
            key: key.clone(),
            bytes,
            tasks,
            paths,
            is_checkpoint,
            extends: earlier.map(Tree::id),
            is_doubtful,
        };
        if let Err(error) = self.ask_patiently(StoreRequest::Save(request)).await {
            let _cached_longer_otherwise = self.on_disk(&key, BlockStore::expire).await;
            return Err(error);
        }
        Ok(local)
    }

    /// Returns the trees from which a task of the job at `path` continues: that of another instance whose checkpoint directory it
    /// gets, and that of its own.
    pub(crate) async fn fetch_checkpoints(
        &self,
        path: &str,
        task: &TaskId,
    ) -> io::Result<[Option<LocalTree>; 2]> {
        let task = task.of_container(0);
        let answer = self.ask_patiently(StoreRequest::FindCheckpoint { task: task.clone() }).await?;
        let with_directory: Option<TreeId> = answer.into_json(SMALL_BODY_BYTES_MAX).await?;
        let answer = self.ask_patiently(StoreRequest::FindOwnCheckpoint { task }).await?;
        let own: Option<TreeId> = answer.into_json(SMALL_BODY_BYTES_MAX).await?;
        let mut found = [None, None];
        for (found, tree) in found.iter_mut().zip([with_directory.filter(|_| with_directory != own), own]) {
            if let Some(tree) = tree {
                *found = Some(self.fetch(path, tree).await?);
            }
        }
        Ok(found)
    }

    /// Repeats a call while an agent is away, and for as long as there is no leader: nobody could be told of the failure.
    pub(crate) async fn ask_patiently(&self, request: StoreRequest) -> TransferResult {
        let call = LeaderCall::Store(request);
        let mut failing_since = None;
        loop {
            match self.leader.call(&call, TransferBody::default()).await {
                Err(TransferError::Unavailable(_)) if !self.leader.has_session() => failing_since = None,
                Err(TransferError::Unavailable(_))
                    if failing_since.get_or_insert_with(Instant::now).elapsed() < FETCH_PATIENCE => {}
                answer => return answer,
            }
            sleep(FETCH_PAUSE).await;
        }
    }

    async fn open_complete(&self, key: &TreeKey) -> io::Result<Option<LocalTree>> {
        self.on_disk(key, |store, key| Ok(store.open(key)?.filter(LocalTree::is_complete))).await
    }

    /// Answers [`Pack`](transfer::StoreCall::Pack). Only a file that the task has not left is `NotFound`.
    pub(super) async fn pack(&self, key: &TreeKey, at: &TaskPath) -> TransferResult {
        let local = self.open_complete(key).await?;
        let local = local.ok_or_else(|| TransferError::Unavailable("its copy is damaged".to_owned()))?;
        let missing = || TransferError::NotFound(format!("{}: the task has written no such file", at.path));
        // A checkpoint that a later run has taken over keeps the name of its first task.
        let own = local.tree.entry(&directory_of(&at.task)).map_or(top_of(&local.tree), |entry| &entry.path);
        let path = own.join(sandbox_path(&at.path).ok_or_else(missing)?);
        let mut on_the_way = path.ancestors().filter_map(|path| local.tree.entry(path));
        if on_the_way.any(|entry| matches!(entry.kind, TreeEntryKind::Symlink { .. })) {
            return Err(TransferError::Refused(format!("{} is behind a link: name its target", at.path)));
        }
        local.tree.entry(&path).ok_or_else(missing)?;
        let part =
            tree_of(moved(local.tree.entries(), &path, Path::new(path.file_name().unwrap_or_default())))?;
        Ok(TransferBody::written_by(move |out| blobs::write_tar(&part, &mut &local, out)))
    }
}
