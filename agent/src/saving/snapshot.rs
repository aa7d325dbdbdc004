//! Takes the snapshot of a task's checkpoint directory and its results so far.
//!
//! The trees of the store have neither times nor hard links, so each checkpoint also has its exact manifest, as a file. The part that
//! comes from a container's working directory has a manifest of its own.

use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use blobs::{Baseline, Capture, Scan, ScanMode, Tree, TreeEntry, TreeEntryKind};
use spec::app::{App, TaskFiles};
use spec::job::saved_files::sandbox_path;

use super::TaskSaver;
use super::listing::{FileListing, FileVersion};
use super::workdir::WorkdirView;
use crate::storage::volumes::freezer::TaskGroups;
use crate::storage::volumes::snapshots::{ScratchDir, Snapshots};
use crate::trees::saved::{StagedFiles, moved};

/// No file of a task is saved under these names.
pub(super) const MANIFEST: &str = TaskFiles::MOUNTED_DIR;
pub(super) const WORKDIR_MANIFEST: &str = ".files-of-workdir";
/// Batch work has no clients that wait, but its peers have timeouts.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// What a snapshot is to have.
#[derive(Clone)]
pub(super) struct Selection {
    pub(super) paths: Vec<String>,
    /// Files of the sandbox.
    pub(super) left_out: FileListing,
    pub(super) workdir: Option<WorkdirSelection>,
}

/// What comes from a container's working directory, and not from its sandbox.
#[derive(Clone)]
pub(super) struct WorkdirSelection {
    pub(super) view: Arc<WorkdirView>,
    pub(super) places: Vec<PathBuf>,
    pub(super) left_out: FileListing,
    /// The user whom all files must belong to.
    pub(super) only_user: Option<u32>,
}

/// The captures that a snapshot consists of.
#[derive(Clone, Default)]
pub(super) struct Baselines {
    sandbox: Option<Arc<Baseline>>,
    workdir: Option<Arc<Baseline>>,
}

/// Some paths of a task. Those in one place are of one instant.
pub(super) struct Snapshot {
    pub(super) paths: Vec<String>,
    pub(super) files: Arc<StagedFiles>,
    pub(super) baselines: Baselines,
    /// What it has, with times, and without the blocks.
    stamped: Vec<StampedFile>,
    _staging: Vec<ScratchDir>,
}

struct StampedFile {
    path: PathBuf,
    /// `None` for a link.
    size: Option<u64>,
    modified: (i64, i64),
}

impl Snapshot {
    /// Returns its files as they were captured. Inodes and links are taken from a listing that was made just `before`.
    pub(super) fn listing(&self, before: &FileListing) -> FileListing {
        let mut listing = FileListing::default();
        for StampedFile { path, size, modified } in &self.stamped {
            let known = before.get(path);
            let inode = known.map_or(0, |known| known.inode);
            let found = size.map(|size| FileVersion { inode, size, modified: *modified });
            let version = match (known, found) {
                (Some(known), Some(found)) if known.is_copied_as(&found) => Some(known),
                _ => found.or(known),
            };
            if let Some(version) = version {
                listing.insert(path.clone(), version);
            }
        }
        listing
    }
}

/// Returns the checkpoint directory, and then the paths of results.
pub(super) fn saved_paths(app: &App) -> Vec<String> {
    let results = app.results.iter().flat_map(|results| &results.paths);
    app.checkpoint.iter().map(|spec| &spec.path).chain(results).cloned().collect()
}

/// A directory of which some paths are captured.
struct Source<'a> {
    root: &'a Path,
    places: Vec<Place>,
    left_out: FileListing,
    mount_points: Vec<PathBuf>,
    /// The user whom all files must belong to.
    owner: Option<u32>,
    manifest: &'static str,
    baseline: Option<Arc<Baseline>>,
}

struct Place {
    path: PathBuf,
    /// What it leads to.
    target: PathBuf,
}

/// A snapshot in the making.
struct Parts {
    snapshots: Snapshots,
    writers: TaskGroups,
    entries: Vec<TreeEntry>,
    scans: Vec<Scan>,
    stamped: Vec<StampedFile>,
    staging: Vec<ScratchDir>,
}

impl TaskSaver {
    /// Captures a selection. The blocks of the `baselines` must be in the store.
    pub(super) async fn snapshot(
        &self,
        selection: Selection,
        writers: TaskGroups,
        baselines: Baselines,
    ) -> io::Result<Snapshot> {
        let (snapshots, task) = (self.snapshots.clone(), self.task.clone());
        let volumes = self.app.container.iter().flat_map(|container| &container.volumes);
        let mount_points = Vec::from_iter(volumes.filter_map(|volume| sandbox_path(volume.container_path())));
        self.in_sandbox(move |sandbox| {
            let Selection { paths, left_out, workdir } = selection;
            let workdir = workdir.filter(|workdir| !workdir.places.is_empty());
            // A process with a user of its own could link to files that the agent may read and it may not.
            let has_own_user = sandbox == snapshots.disk.sandboxes().new_path(&task, true);
            let owner = has_own_user.then_some(sandbox.metadata()?.uid());
            let mut parts = Parts {
                snapshots,
                writers,
                entries: Vec::new(),
                scans: Vec::new(),
                stamped: Vec::new(),
                staging: Vec::new(),
            };
            let mut captured = Baselines::default();

            let mut in_sandbox: Vec<PathBuf> = paths.iter().filter_map(|path| sandbox_path(path)).collect();
            if let Some(WorkdirSelection { view, places, left_out, only_user }) = workdir {
                in_sandbox.retain(|path| !places.contains(path));
                captured.workdir = Some(parts.add(Source {
                    root: &view.dir.proc_path().join("."),
                    places: places.into_iter().map(|path| Place { target: path.clone(), path }).collect(),
                    left_out,
                    mount_points: Vec::new(),
                    // A copy has only that user's files, and belongs to the agent.
                    owner: if view.is_copy() { None } else { only_user },
                    manifest: WORKDIR_MANIFEST,
                    baseline: baselines.workdir,
                })?);
                in_sandbox.retain(|path| sandbox.join(path).symlink_metadata().is_ok());
            }

            if captured.workdir.is_none() || !in_sandbox.is_empty() {
                // A path may lead through links within the sandbox.
                let target_of = |path: &Path| {
                    Some(sandbox.join(path).canonicalize().ok()?.strip_prefix(sandbox).ok()?.to_owned())
                };
                let place =
                    |path: PathBuf| Place { target: target_of(&path).unwrap_or_else(|| path.clone()), path };
                captured.sandbox = Some(parts.add(Source {
                    root: sandbox,
                    places: in_sandbox.into_iter().map(place).collect(),
                    left_out,
                    mount_points,
                    owner,
                    manifest: MANIFEST,
                    baseline: baselines.sandbox,
                })?);
            }

            let Parts { entries, scans, stamped, staging, .. } = parts;
            let files = Arc::new(StagedFiles { task, entries, scans });
            Ok(Snapshot { paths, files, baselines: captured, stamped, _staging: staging })
        })
        .await
    }
}

impl Parts {
    fn add(&mut self, source: Source<'_>) -> io::Result<Arc<Baseline>> {
        let Source { root, places, left_out, mount_points, owner, manifest: manifest_name, baseline } =
            source;
        let roots: Vec<PathBuf> = places.iter().flat_map(|it| [it.target.clone(), it.path.clone()]).collect();
        let is_wanted = move |path: &Path| {
            roots.iter().any(|root| path.starts_with(root) || root.starts_with(path))
                && !TaskFiles::is_reserved(&path.to_string_lossy())
                && path != Path::new(WORKDIR_MANIFEST)
                && !mount_points.iter().any(|volume| volume == path)
                && !left_out.contains(path)
        };
        let (capture, staging) = self.snapshots.of_tasks(self.writers.clone(), PAUSE_MAX, |staging| {
            Capture::of_part(root, staging, baseline, is_wanted)
        })?;
        let (baseline, blocks) = capture.into_blocks()?;
        let exact = &baseline.tree;
        let plain = plain_entries(exact, owner)?;

        let mut manifest = tempfile::NamedTempFile::new_in(staging.path())?;
        manifest.write_all(&exact.encode())?;
        let manifest = blobs::scan(manifest.path(), ScanMode::Plain)?;
        self.entries.extend(moved(manifest.tree.entries(), Path::new(""), Path::new(manifest_name)));
        // A link that is a path itself gives way to its target, and so comes first.
        for Place { path, target } in places.iter().rev() {
            self.entries.extend(moved(&plain, target, path));
            for (entry, plain) in exact.entries().iter().zip(&plain) {
                let (Ok(rest), Some(stamp)) = (entry.path.strip_prefix(target), entry.stamp) else {
                    continue;
                };
                let size = match plain.kind {
                    TreeEntryKind::Directory => continue,
                    TreeEntryKind::File { size, .. } => Some(size),
                    _ => None,
                };
                let modified = (stamp.mtime, stamp.mtime_nanos.into());
                self.stamped.push(StampedFile { path: path.iter().chain(rest).collect(), size, modified });
            }
        }
        self.scans.extend([blocks, manifest]);
        self.staging.push(staging);
        Ok(baseline.into())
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
