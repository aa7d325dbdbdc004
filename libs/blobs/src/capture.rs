//! Captures a directory that is in use. Passes copy its changed files into a staging directory, and its writers are paused only for
//! the last one. Everything else, such as hashing, reads the staged files afterwards.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fs_tree::handle::{reflink, sync_file_system};
use rustix::fs::SeekFrom;
use rustix::io::Errno;

use crate::frames::BlockReader;
use crate::scan::{ChangeMark, Scan, ScanMode, outline, scan};
use crate::tree::{Tree, TreeEntry, TreeEntryKind};
use crate::write::{WriteOptions, write_tree};

/// Two buffers of this size stay in the processor's cache.
const CHUNK_BYTES: usize = 128 << 10;
const CLONE_STEP_BYTES: u64 = 16 << 20;
const PAGE_BYTES: usize = 4096;
/// Beyond this many files, one flush of their file system is cheaper than one of each.
const SINGLE_FLUSHES_MAX: usize = 256;
/// tmpfs never writes a page back, so writes through a mapping leave no trace in a file's times.
const TMPFS_MAGIC: i128 = 0x0102_1994;

/// A tree that somebody has already, and the files of a directory that are known to equal it.
#[derive(Debug)]
pub struct Baseline {
    /// The tree.
    pub tree: Tree,
    marks: HashMap<PathBuf, ChangeMark>,
}

impl Baseline {
    /// Compares a tree with an exact scan of the directory.
    pub fn new(tree: Tree, scan: &Scan) -> Self {
        let equal = scan.tree.entries().iter().zip(&scan.marks).filter_map(|(entry, mark)| {
            tree.entry(&entry.path).filter(|known| known.kind == entry.kind)?;
            Some((entry.path.clone(), (*mark)?))
        });
        Self { marks: equal.collect(), tree }
    }
}

/// A capture in progress.
#[derive(Debug)]
pub struct Capture {
    source: PathBuf,
    staging: PathBuf,
    baseline: Option<Arc<Baseline>>,
    has_reflinks: bool,
    trusts_marks: bool,
    /// The directory as the last pass has found it, without the hashes.
    outline: Scan,
    staged: HashMap<PathBuf, StagedFile>,
    repeated_time: Duration,
}

#[derive(Debug)]
struct StagedFile {
    name: PathBuf,
    /// The copy is current as long as the file has this mark.
    mark: Option<ChangeMark>,
}

impl Capture {
    /// Lists `source`. `staging` is an empty directory on its file system. Files that the baseline has are not copied.
    pub fn new(source: &Path, staging: &Path, baseline: Option<Arc<Baseline>>) -> io::Result<Self> {
        Ok(Self {
            has_reflinks: reflink(&tempfile::tempfile_in(staging)?, &tempfile::tempfile_in(staging)?).is_ok(),
            trusts_marks: i128::from(rustix::fs::statfs(source)?.f_type) != TMPFS_MAGIC,
            outline: outline(source)?,
            source: source.to_owned(),
            staging: staging.to_owned(),
            baseline,
            staged: HashMap::new(),
            repeated_time: Duration::ZERO,
        })
    }

    /// Whether files are cloned, which takes neither space nor time in proportion to their size.
    pub fn has_reflinks(&self) -> bool {
        self.has_reflinks
    }

    /// Whether the directory equalled the baseline when [`Self::new`] was called. It needs no pass then.
    pub fn is_unchanged(&self) -> bool {
        self.baseline.as_ref().is_some_and(|baseline| {
            self.outdated().is_empty() && self.hashed_tree(None).is_ok_and(|tree| tree == baseline.tree)
        })
    }

    /// Returns the bytes and the number of the files that a first pass adds to the disk.
    pub fn needed_space(&self) -> (u64, u64) {
        let outdated = self.outdated();
        let copied = outdated.iter().filter(|_| !self.has_reflinks);
        let sizes =
            copied.filter_map(|at| Some(self.outline.open(*at).ok()?.metadata().ok()?.blocks() * 512));
        (sizes.sum(), outdated.len() as u64)
    }

    /// Returns how long the latest live pass took for what the last pass will do again: to list the directory, and to read the files
    /// that are being written.
    pub fn repeated_time(&self) -> Duration {
        self.repeated_time
    }

    /// Returns the number of files, directories and links.
    pub fn entry_count(&self) -> usize {
        self.outline.tree.entries().len()
    }

    /// Does all that shortens the last pass while writers run. `admit` may refuse the bytes that a file adds to the disk.
    pub fn live_pass(&mut self, admit: &dyn Fn(u64) -> io::Result<()>) -> io::Result<()> {
        let began_at = Instant::now();
        self.outline = outline(&self.source)?;
        let outdated = self.outdated();
        self.repeated_time = began_at.elapsed();
        let flushes_each = outdated.len() <= SINGLE_FLUSHES_MAX;
        if !flushes_each {
            sync_file_system(&File::open(&self.source)?)?;
        }
        for at in outdated {
            let mark = self.mark(at);
            let staged = self.outline.open(at).and_then(|file| {
                // A write to a mapped page changes the mark only if the page was clean. And a clone waits for dirty pages.
                if flushes_each && (mark.is_some() || self.has_reflinks) {
                    file.sync_data()?;
                }
                if self.has_reflinks {
                    clone_in_steps(&file, &self.open_staged(at)?.0, admit)?;
                }
                let began_at = Instant::now();
                self.stage(at, &file, mark, None, admit)?;
                if mark.is_none() && !self.has_reflinks {
                    self.repeated_time += began_at.elapsed();
                }
                Ok(())
            });
            match staged {
                Err(error) if has_changed(&error) => {}
                staged => staged?,
            }
        }
        Ok(())
    }

    /// Completes the capture while nothing writes to the directory. Fails with [`ErrorKind::TimedOut`] at the deadline.
    pub fn last_pass(
        &mut self,
        deadline: Option<Instant>,
        admit: &dyn Fn(u64) -> io::Result<()>,
    ) -> io::Result<()> {
        self.outline = outline(&self.source)?;
        for at in self.outdated() {
            check_deadline(deadline)?;
            // Without a flush, the mark says nothing about later writes.
            self.stage(at, &self.outline.open(at)?, None, deadline, admit)?;
        }
        Ok(())
    }

    /// Returns the captured tree, and the source of all its blocks that the baseline lacks.
    pub fn into_blocks(self) -> io::Result<(Baseline, Scan)> {
        let blocks = scan(&self.staging, ScanMode::Plain)?;
        let marks = self.files().filter_map(|(at, path)| {
            let mark = self.staged.get(path).map_or(self.mark(at), |staged| staged.mark)?;
            Some((path.to_owned(), mark))
        });
        Ok((Baseline { tree: self.hashed_tree(Some(&blocks.tree))?, marks: marks.collect() }, blocks))
    }

    /// Makes the new directory `dest` of a capture without a baseline. The staged files move there.
    pub fn into_directory(self, dest: &Path) -> io::Result<()> {
        let mut present = Vec::new();
        for entry in self.outline.tree.entries() {
            match (&entry.kind, self.staged.get(&entry.path)) {
                (TreeEntryKind::Directory, _) => fs::create_dir(dest.join(&entry.path))?,
                (TreeEntryKind::File { size: 1.., .. }, staged) => fs::rename(
                    self.staging.join(&staged.ok_or_else(incomplete)?.name),
                    dest.join(&entry.path),
                )?,
                _ => continue,
            }
            present.push(TreeEntry { stamp: None, ..entry.clone() });
        }
        let options = WriteOptions { previous: Some(&Tree::new(present)?), ..WriteOptions::default() };
        write_tree(dest, &self.outline.tree, options, &mut BlockReader::new(io::empty())).map(drop)
    }

    /// Returns the files that have content, with their positions.
    fn files(&self) -> impl Iterator<Item = (usize, &Path)> {
        let entries = self.outline.tree.entries().iter().enumerate();
        let files = entries.filter(|(_, entry)| matches!(entry.kind, TreeEntryKind::File { size: 1.., .. }));
        files.map(|(at, entry)| (at, entry.path.as_path()))
    }

    fn mark(&self, at: usize) -> Option<ChangeMark> {
        self.outline.marks[at].filter(|_| self.trusts_marks)
    }

    /// Returns the files whose content may be neither staged nor in the baseline.
    fn outdated(&self) -> Vec<usize> {
        let known = |path: &Path| match self.staged.get(path) {
            Some(staged) => staged.mark,
            None => self.baseline.as_ref()?.marks.get(path).copied(),
        };
        let outdated =
            self.files().filter(|(at, path)| self.mark(*at).is_none_or(|mark| known(path) != Some(mark)));
        outdated.map(|(at, _)| at).collect()
    }

    fn hashed_tree(&self, staging: Option<&Tree>) -> io::Result<Tree> {
        let mut entries = self.outline.tree.entries().to_vec();
        for (at, path) in self.files() {
            let hashed = match self.staged.get(path) {
                Some(staged) => staging.and_then(|staging| staging.entry(&staged.name)),
                None => self.baseline.as_ref().and_then(|baseline| baseline.tree.entry(path)),
            };
            entries[at].kind = hashed.ok_or_else(incomplete)?.kind.clone();
        }
        self.outline.tree.with_entries(entries)
    }

    /// Opens the copy of a file, which counts as outdated from now on.
    fn open_staged(&mut self, at: usize) -> io::Result<(File, &mut StagedFile)> {
        let new = StagedFile { name: self.staged.len().to_string().into(), mark: None };
        let staged = self.staged.entry(self.outline.tree.entries()[at].path.clone()).or_insert(new);
        staged.mark = None;
        let copy = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.staging.join(&staged.name))?;
        Ok((copy, staged))
    }

    fn stage(
        &mut self,
        at: usize,
        file: &File,
        mark: Option<ChangeMark>,
        deadline: Option<Instant>,
        admit: &dyn Fn(u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let has_reflinks = self.has_reflinks;
        let (copy, staged) = self.open_staged(at)?;
        let found = file.metadata()?;
        // A clone does not shorten its target.
        if !has_reflinks || copy.set_len(found.len()).and_then(|()| reflink(&copy, file)).is_err() {
            admit(found.blocks().saturating_sub(copy.metadata()?.blocks()) * 512)?;
            copy_differences(file, &copy, found.len(), deadline)?;
        }
        staged.mark = mark;
        Ok(())
    }
}

/// Prepares the clone of a whole file. That blocks its writers for each extent that is not shared yet, and a database has many.
fn clone_in_steps(file: &File, mut copy: &File, admit: &dyn Fn(u64) -> io::Result<()>) -> io::Result<()> {
    for _ in 0..file.metadata()?.len() / CLONE_STEP_BYTES {
        // Between files this is `copy_file_range`, which copies what it cannot clone.
        admit(0)?;
        io::copy(&mut file.take(CLONE_STEP_BYTES), &mut copy)?;
    }
    Ok(())
}

/// Makes `copy` equal to `file`. Only pages that differ are written, so holes stay, and a second call hardly waits for the disk.
fn copy_differences(file: &File, copy: &File, length: u64, deadline: Option<Instant>) -> io::Result<()> {
    let old_length = copy.metadata()?.len();
    copy.set_len(length)?;
    let next_data = |file: &File, offset| match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => length,
        found => found.unwrap_or(offset),
    };
    let mut new = vec![0; length.min(CHUNK_BYTES as u64) as usize];
    let mut old = new.clone();
    let mut offset = 0;
    while offset < length {
        check_deadline(deadline)?;
        let bytes = (length - offset).min(CHUNK_BYTES as u64) as usize;
        file.read_exact_at(&mut new[..bytes], offset)?;
        match offset < old_length {
            true => copy.read_exact_at(&mut old[..bytes], offset)?,
            false => old = vec![0; bytes],
        }
        let pages = new[..bytes].chunks(PAGE_BYTES).zip(old[..bytes].chunks(PAGE_BYTES));
        let differs: Vec<bool> = pages.map(|(new, old)| new != old).collect();
        let mut start = 0;
        for pages in differs.chunk_by(bool::eq) {
            let end = bytes.min(start + pages.len() * PAGE_BYTES);
            if pages[0] {
                copy.write_all_at(&new[start..end], offset + start as u64)?;
            }
            start = end;
        }
        offset += bytes as u64;
        if new.ends_with(&[0; PAGE_BYTES]) {
            offset = next_data(file, offset).min(next_data(copy, offset));
        }
    }
    Ok(())
}

fn check_deadline(deadline: Option<Instant>) -> io::Result<()> {
    match deadline.is_some_and(|deadline| Instant::now() >= deadline) {
        true => Err(ErrorKind::TimedOut.into()),
        false => Ok(()),
    }
}

/// Whether a file was removed or shortened since it was listed.
fn has_changed(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::UnexpectedEof)
}

fn incomplete() -> io::Error {
    io::Error::other("a file was not captured")
}

#[cfg(test)]
mod tests;
