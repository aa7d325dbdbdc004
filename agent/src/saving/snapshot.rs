//! Takes the snapshot of a task's checkpoint directory and its results so far, and writes it into the sandbox of the next attempt.
//!
//! The trees of the store have neither times nor hard links, so each checkpoint also has its exact manifest, as a file.

use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use blobs::{
    Baseline, BlockSource, Capture, FileOwner, LocalTree, ScanMode, Tree, TreeEntry, TreeEntryKind,
    WriteOptions,
};
use fs_tree::ConfinedDir;
use rustix::process::{getegid, geteuid};
use spec::app::{App, TaskFiles};
use spec::job::saved_files::sandbox_path;

use super::TaskSaver;
use super::listing::{FileListing, INPUTS_FILE, RESTORED_FILE};
use crate::sandbox::task_files::{mode_for, owner_of};
use crate::storage::volumes::freezer::TaskGroups;
use crate::storage::volumes::snapshots::ScratchDir;
use crate::task::FilesUser;
use crate::trees::saved::{StagedFiles, moved, top_of};

/// No file of a task is saved under this name.
const MANIFEST: &str = TaskFiles::MOUNTED_DIR;
/// Batch work has no clients that wait, but its peers have timeouts.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Some paths of a sandbox at one instant.
pub(super) struct Snapshot {
    pub(super) paths: Vec<String>,
    pub(super) files: Arc<StagedFiles>,
    pub(super) baseline: Arc<Baseline>,
    _staging: ScratchDir,
}

/// Returns the checkpoint directory, and then the paths of results.
pub(super) fn saved_paths(app: &App) -> Vec<String> {
    let results = app.results.iter().flat_map(|results| &results.paths);
    app.checkpoint.iter().map(|spec| &spec.path).chain(results).cloned().collect()
}

impl TaskSaver {
    /// Captures `paths` without the files that are `left_out`. The blocks of the `baseline` must be in the store.
    pub(super) async fn snapshot(
        &self,
        paths: Vec<String>,
        left_out: FileListing,
        writers: TaskGroups,
        baseline: Option<Arc<Baseline>>,
    ) -> io::Result<Snapshot> {
        let (snapshots, task) = (self.snapshots.clone(), self.task.clone());
        let volumes = self.app.container.iter().flat_map(|container| &container.volumes);
        let volumes = Vec::from_iter(volumes.filter_map(|volume| sandbox_path(volume.container_path())));
        self.in_sandbox(move |sandbox| {
            // A path may lead through links within the sandbox.
            let target = |path: &Path| {
                Some(sandbox.join(path).canonicalize().ok()?.strip_prefix(sandbox).ok()?.to_owned())
            };
            let places = paths.iter().filter_map(|path| sandbox_path(path));
            let places =
                Vec::from_iter(places.map(|path| [target(&path).unwrap_or_else(|| path.clone()), path]));
            let roots = places.concat();
            let is_wanted = move |path: &Path| {
                roots.iter().any(|root| path.starts_with(root) || root.starts_with(path))
                    && !TaskFiles::is_reserved(&path.to_string_lossy())
                    && !volumes.iter().any(|volume| volume == path)
                    && !left_out.contains(path)
            };
            let (capture, staging) = snapshots.of_tasks(writers, PAUSE_MAX, |staging| {
                Capture::of_part(sandbox, staging, baseline, is_wanted)
            })?;
            let (baseline, blocks) = capture.into_blocks()?;
            // A process with a user of its own could link to files that the agent may read and it may not.
            let has_own_user = sandbox == snapshots.disk.sandboxes().new_path(&task, true);
            let plain = plain_entries(&baseline.tree, has_own_user.then_some(sandbox.metadata()?.uid()))?;
            let mut manifest = tempfile::NamedTempFile::new_in(staging.path())?;
            manifest.write_all(&baseline.tree.encode())?;
            let manifest = blobs::scan(manifest.path(), ScanMode::Plain)?;
            let mut entries = moved(manifest.tree.entries(), Path::new(""), Path::new(MANIFEST));
            // A link that is a path itself gives way to its target, and so comes first.
            for [target, path] in places.iter().rev() {
                entries.extend(moved(&plain, target, path));
            }
            let files = Arc::new(StagedFiles { task, entries, scans: vec![blocks, manifest] });
            Ok(Snapshot { paths, files, baseline: baseline.into(), _staging: staging })
        })
        .await
    }
}

/// Returns the entries of an exact tree as the store takes them. Fails if a file has another owner than the given one.
fn plain_entries(exact: &Tree, owner: Option<u32>) -> io::Result<Vec<TreeEntry>> {
    let plain = |entry: &TreeEntry| {
        if entry.blocks().next().is_some()
            && owner.zip(entry.stamp).is_some_and(|(owner, stamp)| stamp.uid != owner)
        {
            return Err(io::Error::other(format!("{} belongs to another user", entry.path.display())));
        }
        let original =
            if let TreeEntryKind::HardLink { target } = &entry.kind { exact.entry(target) } else { None };
        let kind = original.unwrap_or(entry).kind.clone();
        Ok(TreeEntry { path: entry.path.clone(), kind, mode: entry.mode & 0o777, stamp: None })
    };
    exact.entries().iter().map(plain).collect()
}

/// Returns a checkpoint as it was in its sandbox. Those of 0.5 have no manifest.
fn exact_tree(mut saved: &LocalTree) -> io::Result<Tree> {
    let (tree, top) = (&saved.tree, top_of(&saved.tree));
    let Some(file) = tree.entry(&top.join(MANIFEST)) else {
        return Tree::new(moved(tree.entries(), top, Path::new("")));
    };
    let mut manifest = Vec::new();
    for block in file.blocks() {
        manifest.extend(
            saved.read_block(block)?.ok_or_else(|| io::Error::other("its list of files is damaged"))?,
        );
    }
    Tree::decode(&manifest)
}

/// Writes the checkpoint directory of the `first` instance and all of the task's `own`, and notes what the task begins with.
pub(crate) fn restore(
    sandbox: &Path,
    app: &App,
    [first, own]: &[Option<LocalTree>; 2],
    user: impl Fn() -> io::Result<FilesUser>,
) -> io::Result<()> {
    let paths = saved_paths(app);
    let places: Vec<PathBuf> = paths.iter().filter_map(|path| sandbox_path(path)).collect();
    for (saved, is_own) in [(first, false), (own, true)] {
        let (Some(mut saved), [directory, results @ ..]) = (saved.as_ref(), &places[..]) else { continue };
        let tree = exact_tree(saved)?.without(|path| match path.starts_with(directory) {
            true => is_own && first.is_some(),
            false => {
                !is_own
                    && !directory.starts_with(path)
                    && results.iter().any(|result| path.starts_with(result))
            }
        })?;
        let has_files = tree
            .entries()
            .iter()
            .any(|it| it.path.starts_with(directory) && it.kind != TreeEntryKind::Directory);
        if let Some((parent, name)) = directory.parent().zip(directory.file_name())
            && has_files
            && sandbox.join(directory).is_dir()
        {
            ConfinedDir::open(sandbox)?.open_dir(parent)?.remove_tree(name)?;
        }
        let user = user()?;
        let owner = owner_of(user).unwrap_or(FileOwner { uid: geteuid().as_raw(), gid: getegid().as_raw() });
        let options = WriteOptions { owner: Some(owner), ..WriteOptions::default() };
        blobs::write_tree(
            sandbox,
            &tree.given_to(owner.uid, owner.gid, |mode| mode_for(user, mode)),
            options,
            &mut saved,
        )?;
    }
    let all = FileListing::of(sandbox, &paths)?;
    if app.checkpoint.is_some() {
        all.write(sandbox, RESTORED_FILE)?;
    }
    let inputs = all
        .only(|path| own.as_ref().is_none_or(|own| own.tree.entry(&top_of(&own.tree).join(path)).is_none()));
    if inputs.is_empty() { Ok(()) } else { inputs.write(sandbox, INPUTS_FILE) }
}
