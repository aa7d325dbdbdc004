//! Writes a checkpoint for the next attempt, and notes what the task begins with.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use blobs::{BlockSource, FileOwner, LocalTree, Tree, TreeEntryKind, WriteOptions};
use fs_tree::ConfinedDir;
use rustix::process::{getegid, geteuid};
use spec::app::App;
use spec::job::saved_files::sandbox_path;

use super::listing::{FileListing, INPUTS_FILE, RESTORED_FILE, WORKDIR_INPUTS_FILE, WORKDIR_RESTORED_FILE};
use super::snapshot::{MANIFEST, WORKDIR_MANIFEST, saved_paths};
use super::workdir::{may_work_elsewhere, volume_targets};
use crate::sandbox::task_files::{mode_for, owner_of};
use crate::sandbox::workdir::{WorkdirPlan, restored_dir};
use crate::task::FilesUser;
use crate::trees::saved::{moved, top_of};

/// Writes the checkpoint directory of the `first` instance and all of the task's `own`.
pub(crate) fn restore(
    sandbox: &Path,
    app: &App,
    [first, own]: &[Option<LocalTree>; 2],
    user: impl Fn() -> io::Result<FilesUser>,
) -> io::Result<()> {
    let paths = saved_paths(app);
    let places: Vec<PathBuf> = paths.iter().filter_map(|path| sandbox_path(path)).collect();
    let has_workdir = may_work_elsewhere(app) && !places.is_empty();
    let workdir = if has_workdir { restored_dir(sandbox) } else { sandbox.to_owned() };
    if has_workdir {
        let _absent_at_first = fs::remove_dir_all(&workdir);
        DirBuilder::new().recursive(true).mode(system::files::PRIVATE).create(&workdir)?;
    }

    for (saved, is_own) in [(first, false), (own, true)] {
        let (Some(saved), [directory, results @ ..]) = (saved.as_ref(), &places[..]) else { continue };
        let is_left_out = |path: &Path| match path.starts_with(directory) {
            true => is_own && first.is_some(),
            false => {
                !is_own
                    && !directory.starts_with(path)
                    && results.iter().any(|result| path.starts_with(result))
            }
        };
        let of_workdir = exact_tree(saved, WORKDIR_MANIFEST)?;
        let mut of_sandbox = exact_tree(saved, MANIFEST)?;
        if of_sandbox.is_none() && of_workdir.is_none() {
            // Checkpoints of 0.5 have no manifest.
            of_sandbox = Some(Tree::new(moved(saved.tree.entries(), top_of(&saved.tree), Path::new("")))?);
        }
        for (tree, destination) in [(of_sandbox, sandbox), (of_workdir, workdir.as_path())] {
            if let Some(tree) = tree {
                write_part(destination, &tree.without(is_left_out)?, directory, saved, user()?)?;
            }
        }
    }

    let is_own =
        |path: &Path| own.as_ref().is_some_and(|own| own.tree.entry(&top_of(&own.tree).join(path)).is_some());
    if has_workdir {
        let restored = FileListing::of_workdir(&ConfinedDir::open(&workdir)?, &places)?.unwrap_or_default();
        restored.only(is_own).write(sandbox, WORKDIR_RESTORED_FILE)?;
        restored.only(|path| !is_own(path)).write(sandbox, WORKDIR_INPUTS_FILE)?;
        let volumes = volume_targets(app);
        let owner = if volumes.is_empty() { None } else { owner_of(user()?) };
        let bytes = restored.iter().map(|(_, version)| version.size).sum();
        let plan = WorkdirPlan {
            checkpoint: app.checkpoint.as_ref().and_then(|spec| sandbox_path(&spec.path)),
            restored_bytes: if restored.is_empty() { None } else { Some(bytes) },
            paths: places,
            volumes,
            only_user: owner.map(|owner| owner.uid).filter(|uid| *uid != 0),
        };
        plan.write(sandbox)?;
    }

    let all = FileListing::of(sandbox, &paths)?;
    if app.checkpoint.is_some() {
        all.write(sandbox, RESTORED_FILE)?;
    }
    // An uploaded file may have the name of one that the task has written to its working directory.
    let of_workdir = FileListing::read(sandbox, WORKDIR_RESTORED_FILE).unwrap_or_default();
    let inputs = all.only(|path| !is_own(path) || of_workdir.contains(path));
    if inputs.is_empty() { Ok(()) } else { inputs.write(sandbox, INPUTS_FILE) }
}

/// Returns a part of a checkpoint as it was in its place; `None` if there is no such part.
fn exact_tree(mut saved: &LocalTree, manifest_name: &str) -> io::Result<Option<Tree>> {
    let tree = &saved.tree;
    let Some(file) = tree.entry(&top_of(tree).join(manifest_name)) else { return Ok(None) };
    let mut manifest = Vec::new();
    for block in file.blocks() {
        manifest.extend(
            saved.read_block(block)?.ok_or_else(|| io::Error::other("its list of files is damaged"))?,
        );
    }
    Tree::decode(&manifest).map(Some)
}

/// Adds a part of a checkpoint to `destination`. Its checkpoint `directory` replaces one that is there.
fn write_part(
    destination: &Path,
    tree: &Tree,
    directory: &Path,
    mut saved: &LocalTree,
    user: FilesUser,
) -> io::Result<()> {
    let has_files =
        tree.entries().iter().any(|it| it.path.starts_with(directory) && it.kind != TreeEntryKind::Directory);
    if let Some((parent, name)) = directory.parent().zip(directory.file_name())
        && has_files
        && destination.join(directory).is_dir()
    {
        ConfinedDir::open(destination)?.open_dir(parent)?.remove_tree(name)?;
    }
    let owner = owner_of(user).unwrap_or(FileOwner { uid: geteuid().as_raw(), gid: getegid().as_raw() });
    let options = WriteOptions { owner: Some(owner), ..WriteOptions::default() };
    let given = tree.given_to(owner.uid, owner.gid, |mode| mode_for(user, mode));
    blobs::write_tree(destination, &given, options, &mut saved).map(drop)
}
