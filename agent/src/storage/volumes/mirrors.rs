//! Mirrors on the disk of their agent.
//!
//! A snapshot is first written to a journal, which one rename commits for all its volumes. Only then do the mirrors change, and
//! whoever reads one first replays what a crash has left. So a mirror is always seen as exactly one snapshot.
//!
//! A mirror gets the 8 KiB pages that differ from its last snapshot, and checks each patched block against its hash. A promoted
//! mirror's label rejects later snapshots.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use base::ids::TreeId;
use base::limits::MANIFEST_BYTES_MAX;
use blobs::moves::{self, FileMove};
use blobs::{FrameFile, Tree, WriteOptions};
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::CopyLabel;
use system::disk_space::DiskSpace;
use system::files;
use tracing::{info, warn};
use transfer::MirrorContent;

use super::copies::read_label;
use super::transfer_calls::{COMPRESSION_LEVEL, CopyProgress, growth, restarted};
use super::{ScratchDir, Volumes, check_not_superseded, locked};
use crate::host::free_space::{SpaceGuard, SpaceNeed};

/// The extension of a committed journal. It has a manifest with the name of each mirror, and a file of blocks beside that.
const JOURNAL: &str = "journal";
const BLOCKS: &str = "blocks";
/// The directory beside those that has the files which the snapshot moves, if any.
const MOVED: &str = "moved";
/// A window of this size spans two manifests.
const WINDOW_LOG_MAX: u32 = MANIFEST_BYTES_MAX.ilog2() + 1;

impl Volumes {
    /// Creates a mirror unless it exists.
    pub(crate) fn open_mirror(&self, key: &VolumeKey) -> io::Result<MirrorContent> {
        let directory = self.path(key);
        let progress = self.progress_of(key);
        let mut progress = locked(&progress);
        if !directory.try_exists()? {
            *progress = CopyProgress::default();
            self.discard_journal(&directory)?;
            self.create_target(key, true)?;
        }
        check_is_mirror(&directory)?;
        self.replay(&directory, &mut progress)?;
        match read_label(&directory).is_incomplete {
            true => Ok(MirrorContent::Incomplete),
            false => Ok(MirrorContent::Snapshot(content(&directory, &mut progress)?.id())),
        }
    }

    /// Begins a new mirror with the files of an `earlier` copy, all of whose writes the volume has. A copy that tasks have used is
    /// given up for that only if the disk has no room for both.
    pub(crate) fn reuse_for_mirror(&self, key: &VolumeKey, earlier: &str) -> io::Result<()> {
        if self.path(key).try_exists()? {
            return Ok(());
        }
        let earlier = self.listed(earlier)?;
        let bytes = locked(&self.contents).get(&earlier).map_or(0, |content| content.bytes);
        if !read_label(&earlier).is_mirror && self.check_room(SpaceNeed { bytes, files: 0 }).is_ok() {
            return Ok(());
        }

        info!(mirror = %key, earlier = %earlier.display(), "a new mirror begins with the files of an earlier copy");
        let label = CopyLabel {
            key: Some(key.clone()),
            is_incomplete: true,
            is_mirror: true,
            ..CopyLabel::default()
        };
        self.rename_as(&earlier, key, &label)
    }

    /// Returns what a mirror contains.
    pub(crate) fn mirrored_tree(&self, key: &VolumeKey) -> io::Result<Tree> {
        self.replayed(&self.path(key), &mut locked(&self.progress_of(key))).cloned()
    }

    fn replayed<'a>(&self, directory: &Path, progress: &'a mut CopyProgress) -> io::Result<&'a Tree> {
        check_is_mirror(directory)?;
        self.replay(directory, progress)?;
        content(directory, progress)
    }

    /// Makes a mirror a copy that tasks can use.
    pub(crate) fn promote(&self, key: &VolumeKey) -> io::Result<()> {
        let directory = self.path(key);
        // Only the first pass to a mirror holds the lock while it waits for the source.
        check_complete(&directory)?;
        let progress = self.progress_of(key);
        let mut progress = locked(&progress);
        check_complete(&directory)?;
        self.replay(&directory, &mut progress)?;
        *progress = CopyProgress::default();
        self.write_label(
            &directory,
            &CopyLabel { is_mirror: false, is_promoted: true, ..read_label(&directory) },
        )?;
        check_not_superseded(&directory)
    }

    pub(crate) fn begin_journal(&self) -> io::Result<Journal<'_>> {
        Ok(Journal {
            volumes: self,
            scratch: self.scratch()?,
            baselines: BTreeMap::new(),
            moves: BTreeMap::new(),
        })
    }

    /// Applies the committed snapshot of a mirror, if it has one.
    pub(super) fn replay(&self, directory: &Path, progress: &mut CopyProgress) -> io::Result<()> {
        let Some(manifest) = self.journal_of(directory)?.filter(|_| read_label(directory).is_mirror) else {
            return Ok(());
        };
        let tree = Tree::decode(&fs::read(&manifest)?)?;
        let mut blocks = FrameFile::new(File::open(manifest.with_added_extension(BLOCKS))?)?;
        content(directory, progress)?;
        // After an error, only a scan tells what the directory contains.
        let mut previous = progress.written.take();
        if let Some(old) = previous.as_ref().filter(|_| !read_label(directory).is_incomplete) {
            let journal = manifest.parent().and_then(Path::file_stem).unwrap_or_default();
            let moved = self.set_emptied_aside(directory, journal, old, &tree)?;
            if !moved.is_empty() {
                previous = Some(
                    old.without(|path| path.iter().next().is_some_and(|volume| moved.contains(volume)))?,
                );
            }
        }
        let parking = manifest.with_added_extension(MOVED);
        let previous = previous.map(|present| moves::rearrange(directory, present, &parking)).transpose()?;
        let options = WriteOptions { previous: previous.as_ref(), durable: true, ..WriteOptions::default() };
        progress.written = Some(blobs::write_tree(directory, &tree, options, &mut blocks)?.tree);
        self.discard_journal(directory)
    }

    fn journal_of(&self, directory: &Path) -> io::Result<Option<PathBuf>> {
        for journal in self.entries_with(JOURNAL)? {
            let manifest = journal.join(directory.file_name().unwrap_or_default());
            if manifest.try_exists()? {
                return Ok(Some(manifest));
            }
        }
        Ok(None)
    }

    pub(super) fn discard_journal(&self, directory: &Path) -> io::Result<()> {
        let Some(manifest) = self.journal_of(directory)? else { return Ok(()) };
        let journal = manifest.parent().unwrap_or(&manifest);
        moves::unpark(&manifest.with_added_extension(MOVED))?;
        fs::remove_file(&manifest)?;
        // It must not come back after a later snapshot.
        File::open(journal)?.sync_all()?;
        fs::remove_file(manifest.with_added_extension(BLOCKS))?;
        let _has_other_mirrors = fs::remove_dir(journal);
        Ok(())
    }
}

/// The manifest of a snapshot as it travels. It is empty if nothing has changed.
pub(super) struct SentManifest {
    pub(super) bytes: Vec<u8>,
    /// Whether it is compressed with the last manifest as the dictionary, so that resting files take next to nothing.
    pub(super) is_difference: bool,
}

impl SentManifest {
    pub(super) fn difference(old: &[u8], new: &[u8]) -> io::Result<Vec<u8>> {
        let mut encoder = zstd::Encoder::with_ref_prefix(Vec::new(), COMPRESSION_LEVEL, old)?;
        encoder.window_log((old.len() + new.len()).next_power_of_two().ilog2().clamp(10, WINDOW_LOG_MAX))?;
        encoder.long_distance_matching(true)?;
        encoder.write_all(new)?;
        encoder.finish()
    }

    fn whole(self, old: &[u8]) -> io::Result<Vec<u8>> {
        if !self.is_difference {
            return Ok(self.bytes);
        }
        let (mut decoder, mut whole) = (zstd::Decoder::with_ref_prefix(&self.bytes[..], old)?, Vec::new());
        decoder.window_log_max(WINDOW_LOG_MAX)?;
        decoder.take(MANIFEST_BYTES_MAX as u64 + 1).read_to_end(&mut whole).map(|_| whole)
    }
}

/// A snapshot that is arriving. It holds no lock, so a promotion does not wait for a source that has died.
pub(crate) struct Journal<'a> {
    volumes: &'a Volumes,
    scratch: ScratchDir,
    /// The tree that each mirror must have, in the order in which they are locked.
    baselines: BTreeMap<PathBuf, TreeId>,
    /// The files that move, in the mirrors that have any.
    moves: BTreeMap<PathBuf, Vec<FileMove>>,
}

impl Journal<'_> {
    /// Stores the manifest of one mirror, and the changes of its blocks since `baseline`.
    pub(super) fn add(
        &mut self,
        key: &VolumeKey,
        baseline: TreeId,
        manifest: SentManifest,
        moves: Vec<FileMove>,
        changes: &mut dyn Read,
    ) -> io::Result<()> {
        let directory = self.volumes.path(key);
        self.baselines.insert(directory.clone(), baseline);
        if manifest.bytes.is_empty() {
            return Ok(());
        }
        let old = self.volumes.mirrored_tree(key)?;
        let manifest = manifest
            .whole(&Some(old.encode()).filter(|old| Tree::id_of(old) == baseline).ok_or_else(restarted)?)?;
        let new = Tree::decode(&manifest)?;
        if new.entries().len() == 1 && old.entries().len() > 1 {
            return Err(io::Error::new(ErrorKind::NotFound, "the volume's directory is missing"));
        }
        let growth = growth(&new, Some(&old));
        self.volumes.check_room(growth)?;
        let path = self.scratch.path().join(key.directory_name());
        let file = File::create(path.with_added_extension(BLOCKS))?;
        let changes = SpaceGuard::new(changes, || DiskSpace::of(&directory));
        if !blobs::receive_changes_after_moves(&directory, &old, &moves, &new, changes, &file)? {
            warn!(mirror = %key, "a block of the mirror is damaged; it is read in full and repaired");
            locked(&self.volumes.progress_of(key)).written = None;
            return Err(restarted());
        }
        file.sync_all()?;
        self.volumes.check_room(growth)?;
        if !moves.is_empty() {
            self.moves.insert(directory, moves);
        }
        files::write_atomic(&path, &manifest, true)
    }

    /// Makes the snapshot that of its mirrors, unless one was promoted or updated meanwhile.
    pub(crate) fn commit(self) -> io::Result<()> {
        let Self { volumes, scratch, baselines, moves } = self;
        let progress: Vec<_> = baselines.keys().map(|directory| volumes.progress_at(directory)).collect();
        let mut held: Vec<_> = progress.iter().map(|progress| locked(progress)).collect();
        for ((directory, baseline), progress) in baselines.iter().zip(&mut held) {
            let old = volumes.replayed(directory, progress)?;
            if old.id() != *baseline {
                return Err(restarted());
            }
            if let Some(moves) = moves.get(directory) {
                park(&scratch, directory, old, moves)?;
            }
        }
        if fs::read_dir(scratch.path())?.next().is_some() {
            fs::rename(scratch.path(), scratch.path().with_extension(JOURNAL))?;
            File::open(&volumes.root)?.sync_all()?;
        }
        for (directory, progress) in baselines.keys().zip(&mut held) {
            // A first pass that is late finds nothing to write.
            progress.wanted = None;
            volumes.replay(directory, progress)?;
            let label = read_label(directory);
            if label.is_incomplete {
                volumes.write_label(directory, &CopyLabel { is_incomplete: false, ..label })?;
            }
        }
        Ok(())
    }
}

fn park(journal: &ScratchDir, mirror: &Path, old: &Tree, moved: &[FileMove]) -> io::Result<()> {
    info!(mirror = %mirror.display(), files = moved.len(), "a snapshot moves files");
    let parking = journal.path().join(mirror.file_name().unwrap_or_default()).with_added_extension(MOVED);
    moves::park(mirror, old, moved, &parking)
}

fn content<'a>(directory: &Path, progress: &'a mut CopyProgress) -> io::Result<&'a Tree> {
    let scan = || blobs::scan_copy(directory).map(|scan| scan.tree);
    let tree = progress.written.take().map_or_else(scan, Ok)?;
    Ok(progress.written.insert(tree))
}

fn check_is_mirror(directory: &Path) -> io::Result<()> {
    match read_label(directory) {
        CopyLabel { is_mirror: true, is_superseded: false, .. } => Ok(()),
        _ => Err(io::Error::other("the copy is no longer a mirror")),
    }
}

fn check_complete(directory: &Path) -> io::Result<()> {
    match directory.try_exists()? && !read_label(directory).is_incomplete {
        true => Ok(()),
        false => Err(io::Error::new(ErrorKind::NotFound, "the mirror has no complete snapshot")),
    }
}

/// Refuses the pass of a move to a copy that has, or has had, a snapshot.
pub(crate) fn check_takes_passes(directory: &Path) -> io::Result<()> {
    let label = read_label(directory);
    match label.is_promoted || label.is_mirror && !label.is_incomplete {
        true => Err(io::Error::other("the copy has a snapshot, which a move must not overwrite")),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests;
