//! What snapshots need on the disk of the volumes: scratch directories, room, and the baseline of each mirrored volume.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use blobs::{Baseline, Capture, ScanMode, Source, Tree};
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::{SnapshotLimit, SnapshotStrain};
use system::disk_space::DiskSpace;
use system::files;

use super::transfer_calls::{CopyProgress, check_exists};
use super::{Volumes, check_not_superseded, locked};
use crate::host::free_space::{SpaceNeed, check_space};
use crate::sandbox::ConfinedDir;

const EXTENSION: &str = "scratch";

/// A directory beside the volumes. It is deleted when this is dropped, or else at the next start of the agent.
#[derive(Debug)]
pub(crate) struct ScratchDir(PathBuf);

impl ScratchDir {
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        // It may be large, and this may be a thread of the async runtime.
        let _left_for_the_next_start = std::thread::Builder::new()
            .spawn(move || ConfinedDir::open(path.parent()?).ok()?.remove_tree(path.file_name()?).ok());
    }
}

impl Volumes {
    pub(super) fn scratch(&self) -> io::Result<ScratchDir> {
        let path = self.root.join(format!("{:016x}.{EXTENSION}", fastrand::u64(..)));
        files::make_dir(&path, files::PRIVATE).map(|()| ScratchDir(path))
    }

    /// Deletes the scratch directories of an earlier run.
    pub(crate) fn clear_scratch(&self) {
        self.entries_with(EXTENSION).into_iter().flatten().map(ScratchDir).for_each(drop);
    }

    pub(super) fn entries_with(&self, extension: &str) -> io::Result<Vec<PathBuf>> {
        let mut paths: Vec<PathBuf> = match fs::read_dir(&self.root) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            entries => entries?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?,
        };
        paths.retain(|path| path.extension().is_some_and(|found| found == extension));
        Ok(paths)
    }

    pub(super) fn space(&self) -> io::Result<DiskSpace> {
        DiskSpace::of(&self.root)
    }

    pub(crate) fn check_room(&self, need: SpaceNeed) -> io::Result<()> {
        check_space(self.space()?, need)
    }

    /// Returns a new capture of a copy, and its staging directory. `begin` gets both.
    pub(crate) fn begin_capture(
        &self,
        key: &VolumeKey,
        begin: impl FnOnce(Source, &Path) -> io::Result<Capture>,
    ) -> io::Result<(Capture, ScratchDir)> {
        check_exists(&self.path(key))?;
        check_not_superseded(&self.path(key))?;
        let staging = self.scratch()?;
        Ok((begin(self.source(key)?, staging.path())?, staging))
    }

    /// Notes which limit the last snapshot of a copy for its backup or its mirror has come close to.
    pub(super) fn note_strain(&self, key: &VolumeKey, is_backup: bool, limit: Option<SnapshotLimit>) {
        let mut all = locked(&self.strains);
        let strains = all.entry(self.path(key)).or_default();
        let was_strained = strains.extract_if(.., |strain| strain.is_backup == is_backup).count() > 0;
        strains.extend(limit.map(|limit| SnapshotStrain { is_backup, limit }));
        if was_strained || limit.is_some() {
            self.changed.notify_one();
        }
    }

    /// Returns what the mirror of a copy was last sent. Fails if the copy is not one that tasks may use.
    pub(crate) fn baseline(&self, key: &VolumeKey) -> io::Result<Option<Arc<Baseline>>> {
        check_exists(&self.path(key))?;
        check_not_superseded(&self.path(key))?;
        Ok(locked(&self.progress_of(key)).baseline.clone())
    }

    /// Forgets what a copy contains if it has not been read in full for this time.
    pub(crate) fn doubt_content(&self, key: &VolumeKey, trusted_for: Duration) {
        let progress = self.progress_of(key);
        let mut progress = locked(&progress);
        if progress.trusted_since.get_or_insert_with(Instant::now).elapsed() >= trusted_for {
            *progress = CopyProgress::default();
        }
    }

    pub(crate) fn set_baseline(&self, key: &VolumeKey, baseline: Baseline) -> Arc<Baseline> {
        locked(&self.progress_of(key)).baseline.insert(baseline.into()).clone()
    }

    /// Finds out which files of a copy its mirror has, whose tree this is.
    pub(crate) fn find_baseline(&self, key: &VolumeKey, mirrored: Tree) -> io::Result<()> {
        let progress = self.progress_of(key);
        let mut progress = locked(&progress);
        let scan =
            blobs::scan_source(self.source(key)?, ScanMode::Exact { previous: progress.scan.as_ref() })?;
        progress.baseline = Some(Baseline::new(mirrored, &scan).into());
        progress.scan = Some(scan);
        Ok(())
    }
}
