//! Captures a directory that is in use. Passes copy its changed files into a staging directory, and its writers are paused only for
//! the last one. Everything else, such as hashing, reads the staged files afterwards.
//!
//! A pass looks only at what inotify has reported, and at the files that writers have open. A file that rests is never staged if a
//! baseline has it, or if a backup has read it in place.
//!
//! Writes to files that are open or mapped may go unreported. The last pass runs under the cgroup freezer, and hashing follows
//! the thaw. A watchdog process thaws at the deadline or when the agent dies. If both die, the standby process or the next agent
//! does. With reflinks, the clone of a large file stays until the next capture, which reads only the blocks whose extents differ.

mod baseline;
mod listing;
mod staged;
#[cfg(target_os = "linux")]
mod watch;

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use baseline::{Baseline, send_changes};
use fs_tree::handle::{is_gone, look_at, naming, reflink};
pub use listing::{CapturedEntry, CapturedKind};
use listing::{Listing, PathFilter};
use staged::StagedFile;
#[cfg(target_os = "linux")]
use watch::Watch;

use crate::block::{BLOCK_BYTES, BlockHash};
use crate::frames::BlockReader;
use crate::moves::FileMove;
use crate::scan::{BlockPlace, Scan};
use crate::source::Source;
use crate::tree::{EntryExtras, Tree, TreeEntry, TreeEntryKind, check_count, check_manifest};
use crate::write::{WriteOptions, write_tree};

/// Beyond this many files, one flush of their file system is cheaper than one of each.
const SINGLE_FLUSHES_MAX: usize = 256;
/// The clone of a file stays until the next capture if the file has this many blocks, and at most a quarter of them have changed.
/// That saves reading the others, but makes the first write to each page slower.
const KEPT_CLONE_BLOCKS_MIN: usize = 64;
/// Each keeps a file open.
const KEPT_CLONES_MAX: usize = 64;

/// May refuse the bytes that a file adds to the disk.
type Admit<'a> = &'a dyn Fn(u64) -> io::Result<()>;

/// Entries in the order of their paths, without the root, each with its content if that is to be read.
pub type CapturedFiles = Box<dyn Iterator<Item = io::Result<(CapturedEntry, Option<File>)>> + Send>;

/// Other systems have no inotify, so each pass walks the directory.
#[cfg(not(target_os = "linux"))]
#[derive(Debug)]
enum Watch {}

#[cfg(not(target_os = "linux"))]
impl Watch {
    fn new() -> Option<Self> {
        None
    }

    fn add(&mut self, _directory: &File, _path: &Path) -> bool {
        match *self {}
    }

    fn take_changes(&self) -> Option<BTreeMap<PathBuf, bool>> {
        match *self {}
    }
}

/// A capture in progress.
#[derive(Debug)]
pub struct Capture {
    staging: PathBuf,
    baseline: Option<Arc<Baseline>>,
    has_reflinks: bool,
    listing: Listing,
    /// By device and inode.
    staged: HashMap<(u64, u64), StagedFile>,
    staged_bytes: u64,
    /// The files with several names, as long as these are the ones of the first walk.
    linked: HashMap<(u64, u64), LinkedFile>,
    open_files: Option<Vec<u64>>,
    repeated_time: Duration,
    new_files_time: Duration,
}

#[derive(Debug)]
struct LinkedFile {
    links: u64,
    /// In the order of the tree. Some may be outside the directory.
    names: Vec<PathBuf>,
}

impl Capture {
    /// Lists `source`. `staging` is an empty directory on its file system. Files that the baseline has are not copied.
    pub fn new(
        source: impl Into<Source>,
        staging: &Path,
        baseline: Option<Arc<Baseline>>,
    ) -> io::Result<Self> {
        Self::of_part(source, staging, baseline, |_| true)
    }

    /// Like [`Self::new`], for a receiver that can move files. Also returns the moves, which [`Self::baseline`] has made already.
    pub fn with_moves(
        source: impl Into<Source>,
        staging: &Path,
        baseline: Arc<Baseline>,
    ) -> io::Result<(Self, Vec<FileMove>)> {
        let source: Source = source.into();
        let capture = Self::new(source.clone(), staging, Some(baseline.clone()))?;
        if capture.listing.stale.is_empty() {
            return Ok((capture, Vec::new()));
        }
        let moves = baseline.find_moves(&capture.listing)?;
        if moves.is_empty() {
            return Ok((capture, moves));
        }

        drop(capture);
        Ok((Self::new(source, staging, Some(baseline.with_moves(&moves)?.into()))?, moves))
    }

    /// Returns what its changes refer to.
    pub fn baseline(&self) -> Option<Arc<Baseline>> {
        self.baseline.clone()
    }

    /// Like [`Self::new`], without the paths that `is_wanted` rejects and all below them.
    pub fn of_part(
        source: impl Into<Source>,
        staging: &Path,
        baseline: Option<Arc<Baseline>>,
        is_wanted: impl Fn(&Path) -> bool + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let source: Source = source.into();
        let (mut count, mut linked, known) = (0, HashMap::new(), baseline.clone());
        let capture = Self::begin(&source, staging, baseline, PathFilter(Box::new(is_wanted)), |entry| {
            count += 1;
            check_count(count).map_err(naming(&source.path, Path::new("")))?;
            // A tree has the content under the first name of a file.
            let mut is_further_name = false;
            if entry.links > 1 && entry.kind != CapturedKind::Directory {
                let file = linked
                    .entry(entry.file_id())
                    .or_insert(LinkedFile { links: entry.links, names: Vec::new() });
                is_further_name = !file.names.is_empty();
                file.names.push(entry.path.clone());
            }
            Ok(known.as_ref().is_some_and(|known| {
                known.marks.get(&entry.path).copied() == entry.mark()
                    && (entry.links == 1 || is_further_name || known.file(&entry.path).is_some())
            }))
        })?;
        Ok(Self { linked, ..capture })
    }

    /// Like [`Self::new`], for any number of files, and for a reader who takes [`Self::resting_files`] before the passes.
    pub fn in_place(source: impl Into<Source>, staging: &Path) -> io::Result<Self> {
        Self::begin(&source.into(), staging, None, PathFilter(Box::new(|_| true)), |_| Ok(true))
    }

    fn begin(
        source: &Source,
        staging: &Path,
        baseline: Option<Arc<Baseline>>,
        filter: PathFilter,
        is_kept: impl FnMut(&CapturedEntry) -> io::Result<bool>,
    ) -> io::Result<Self> {
        let is_on_other_disk = match source.graft() {
            Some(graft) => graft.metadata()?.dev() != staging.metadata()?.dev(),
            None => false,
        };
        let can_clone = reflink(&tempfile::tempfile_in(staging)?, &tempfile::tempfile_in(staging)?).is_ok();
        Ok(Self {
            has_reflinks: can_clone && !is_on_other_disk,
            listing: Listing::new(source, staging.join("listing"), filter, is_kept)?,
            staging: staging.to_owned(),
            baseline,
            staged: HashMap::new(),
            staged_bytes: 0,
            linked: HashMap::new(),
            open_files: None,
            repeated_time: Duration::ZERO,
            new_files_time: Duration::ZERO,
        })
    }

    /// Whether its [`Source`] has a directory in place of an entry.
    pub fn has_graft(&self) -> bool {
        self.listing.root.has_graft()
    }

    /// Whether files are cloned, which takes neither space nor time in proportion to their size.
    pub fn has_reflinks(&self) -> bool {
        self.has_reflinks
    }

    /// Whether the directory equalled the baseline when [`Self::new`] was called. It needs no pass then.
    pub fn is_unchanged(&self) -> bool {
        self.baseline.as_ref().is_some_and(|baseline| {
            let content = |entry: &CapturedEntry| baseline.file(&entry.path).cloned().ok_or_else(incomplete);
            self.listing.stale.is_empty() && self.tree(content).is_ok_and(|tree| tree == baseline.tree)
        })
    }

    /// Returns the bytes and the number of the files that a first pass adds to the disk, at least.
    pub fn needed_space(&self) -> (u64, u64) {
        let is_known =
            |path: &PathBuf| self.baseline.as_ref().is_some_and(|baseline| baseline.file(path).is_some());
        let copied = self.listing.stale.iter().filter(|path| !self.has_reflinks && !is_known(path));
        let found = copied.filter_map(|path| self.listing.root.look_below(path).ok()?.metadata().ok());
        let is_new = |found: &fs::Metadata| {
            self.linked.get(&(found.dev(), found.ino())).is_none_or(|file| !is_known(&file.names[0]))
        };
        let sizes: HashMap<u64, u64> =
            found.filter(is_new).map(|found| (found.ino(), found.blocks() * 512)).collect();
        (sizes.values().sum(), self.listing.stale.len() as u64)
    }

    /// Returns the bytes that the passes have added to the disk.
    pub fn staged_bytes(&self) -> u64 {
        self.staged_bytes
    }

    /// Returns how long the latest live pass took for what the last pass will do again: to read the files that are being written,
    /// and to list the directory if it cannot be watched.
    pub fn repeated_time(&self) -> Duration {
        self.repeated_time
    }

    /// Returns how long the latest live pass took for files that no earlier one had copied. While the writers go on creating as
    /// many, the last pass takes about as long.
    pub fn new_files_time(&self) -> Duration {
        self.new_files_time
    }

    /// Returns the number of files, directories and links.
    pub fn entry_count(&self) -> usize {
        self.listing.len()
    }

    /// Tells the next pass the inodes that the writers have open or mapped. Without them it lists the whole directory again.
    pub fn set_open_files(&mut self, inodes: Option<Vec<u64>>) {
        self.open_files = inodes;
    }

    /// Does all that shortens the last pass while writers run. `admit` may refuse the bytes that a file adds to the disk.
    pub fn live_pass(&mut self, admit: &dyn Fn(u64) -> io::Result<()>) -> io::Result<()> {
        let (began_at, knows_writers) = (Instant::now(), self.open_files.is_some());
        let outdated = self.outdated(None)?;
        self.repeated_time =
            if knows_writers && self.listing.is_watched() { Duration::ZERO } else { began_at.elapsed() };
        let listing_time_each = began_at.elapsed() / u32::try_from(outdated.len()).unwrap_or(u32::MAX).max(1);
        self.new_files_time = Duration::ZERO;

        let flushes_each = outdated.len() <= SINGLE_FLUSHES_MAX;
        if !flushes_each {
            self.listing.root.sync()?;
        }
        for entry in outdated {
            let is_new = !self.staged.contains_key(&entry.file_id());
            let staged = entry.open(&self.listing.root).and_then(|file| {
                // A write to a mapped page changes the mark only if the page was clean. And a clone waits for dirty pages.
                if flushes_each && (entry.mark().is_some() || self.has_reflinks) {
                    file.sync_data()?;
                }
                if self.has_reflinks {
                    self.staged_file(&entry).clone_in_steps(&file, admit)?;
                }
                let began_at = Instant::now();
                self.stage(&entry, &file, None, admit)?.mark = entry.mark();
                if entry.mark().is_none() && !self.has_reflinks {
                    self.repeated_time += began_at.elapsed();
                }
                if is_new {
                    self.new_files_time += began_at.elapsed() + listing_time_each;
                }
                Ok(())
            });
            match staged {
                // It was removed or shortened since it was listed.
                Err(error) if is_gone(&error) || error.kind() == ErrorKind::UnexpectedEof => {
                    self.listing.stale.insert(entry.path);
                }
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
        check_deadline(deadline)?;
        for entry in self.outdated(deadline)? {
            check_deadline(deadline)?;
            // Without a flush, the mark says nothing about later writes.
            self.stage(&entry, &entry.open(&self.listing.root)?, deadline, admit)?;
        }
        Ok(())
    }

    /// Returns the captured tree, and the source of all its blocks that the baseline lacks.
    pub fn into_blocks(self) -> io::Result<(Baseline, Scan)> {
        let old = self.baseline.as_deref();
        let (mut marks, mut pages, mut clones) = (HashMap::new(), HashMap::new(), HashMap::new());
        let mut files = BTreeMap::new();
        let tree = self.tree(|entry| {
            let Some(staged) = self.staged.get(&entry.file_id()) else {
                clones.extend(
                    old.and_then(|old| Some((entry.path.clone(), old.clones.get(&entry.path)?.clone()))),
                );
                return old
                    .filter(|_| entry.is_kept)
                    .and_then(|old| old.file(&entry.path))
                    .cloned()
                    .ok_or_else(incomplete);
            };
            let before = old.and_then(|old| old.tree.entry(&entry.path)).map_or(&[][..], TreeEntry::hashes);
            let mut new_blocks = Vec::new();
            let kind = staged.hash(|number, hash, block| {
                new_blocks.extend(
                    (block.known.is_none() && before.get(number) != Some(&hash)).then_some((hash, number)),
                );
                pages.extend(block.pages.filter(|pages| pages.len() > 1).map(|pages| (hash, pages)));
            })?;
            let count = entry.size.div_ceil(BLOCK_BYTES) as usize;
            let is_worth_keeping = count >= KEPT_CLONE_BLOCKS_MIN && new_blocks.len() <= count / 4;
            if staged.is_clone() && is_worth_keeping && clones.len() < KEPT_CLONES_MAX {
                clones.insert(entry.path.clone(), Arc::new(File::open(&staged.path)?));
            }
            files.insert(
                PathBuf::from(staged.path.file_name().unwrap_or_default()),
                (kind.clone(), new_blocks),
            );
            Ok(kind)
        })?;
        let mut positions = HashMap::new();
        for (position, entry) in self.listing.entries()?.enumerate() {
            let entry = entry?;
            if entry.size > 0 {
                positions.entry(entry.inode).or_insert(position);
            }
            let mark = self.staged.get(&entry.file_id()).map_or(entry.mark(), |staged| staged.mark);
            marks.extend(mark.filter(|_| entry.size > 0).map(|mark| (entry.path, mark)));
        }
        if let Some(old) = old {
            let blocks = tree.entries().iter().flat_map(TreeEntry::hashes);
            pages.extend(blocks.filter_map(|hash| Some((*hash, old.pages.get(hash)?.clone()))));
        }
        let plain = |path, kind| TreeEntry { path, kind, mode: 0, stamp: None };
        let (mut entries, mut places) =
            (vec![plain(PathBuf::new(), TreeEntryKind::Directory)], HashMap::new());
        for (name, (kind, blocks)) in files {
            let place = |number| BlockPlace { entry: entries.len(), offset: number as u64 * BLOCK_BYTES };
            places.extend(blocks.into_iter().map(|(hash, number)| (hash, place(number))));
            entries.push(plain(name, kind));
        }
        let mut blocks = Scan::spooled(Tree::new(entries)?, look_at(&self.staging)?, places);
        blocks.has_clones = self.has_reflinks;
        Ok((Baseline { tree, marks, pages, clones, positions }, blocks))
    }

    /// Makes the new directory `dest` of a capture without a baseline. The staged files move there.
    pub fn into_directory(self, dest: &Path) -> io::Result<()> {
        let mut copies = HashMap::new();
        // The blocks are not hashed, since they are in place already.
        let tree = self.tree(|entry| {
            copies
                .insert(entry.path.clone(), &self.staged.get(&entry.file_id()).ok_or_else(incomplete)?.path);
            let blocks = vec![BlockHash::HOLE; entry.size.div_ceil(BLOCK_BYTES) as usize];
            Ok(TreeEntryKind::File { size: entry.size, blocks })
        })?;
        let mut present = Vec::new();
        for entry in tree.entries() {
            match copies.get(&entry.path) {
                Some(copy) => fs::rename(copy, dest.join(&entry.path))?,
                None if entry.kind == TreeEntryKind::Directory => fs::create_dir(dest.join(&entry.path))?,
                None => continue,
            }
            present.push(TreeEntry { stamp: None, ..entry.clone() });
        }
        let options = WriteOptions { previous: Some(&Tree::new(present)?), ..WriteOptions::default() };
        write_tree(dest, &tree, options, &mut BlockReader::new(io::empty())).map(drop)
    }

    /// Returns the directories, and the files that rest, where they are. One that changes from now on is staged by the next pass.
    pub fn resting_files(&self) -> io::Result<CapturedFiles> {
        // A write to a mapped page changes the mark only if the page was clean.
        self.listing.root.sync()?;
        let root = self.listing.root.clone();
        let open = move |entry: CapturedEntry| match (entry.size > 0).then(|| entry.open(&root)).transpose() {
            Err(error) if is_gone(&error) => None,
            file => Some(file.map_err(naming(Path::new(""), &entry.path)).map(|file| (entry, file))),
        };
        let resting = self
            .listing
            .entries()?
            .skip(1)
            .filter(|entry| !entry.as_ref().is_ok_and(CapturedEntry::needs_staging));
        Ok(Box::new(resting.filter_map(move |entry| entry.map_or_else(|error| Some(Err(error)), &open))))
    }

    /// Returns all captured entries. A file has content unless it is empty, or as [`Self::resting_files`] has returned it.
    pub fn into_files(self) -> io::Result<CapturedFiles> {
        let (entries, staged) = (self.listing.entries()?, self.staged);
        Ok(Box::new(entries.skip(1).map(move |entry| {
            let entry = entry?;
            let open = || File::open(&staged.get(&entry.file_id()).ok_or_else(incomplete)?.path);
            entry.needs_staging().then(open).transpose().map(|file| (entry, file))
        })))
    }

    /// Returns the tree of the listing. `content` gives that of each file that has any, under its first name.
    fn tree(&self, mut content: impl FnMut(&CapturedEntry) -> io::Result<TreeEntryKind>) -> io::Result<Tree> {
        let (mut entries, mut extras, mut first_names) = (Vec::new(), BTreeMap::new(), HashMap::new());
        let mut list_bytes = 0;
        for entry in self.listing.entries()? {
            let entry = entry?;
            let is_linked =
                entry.links > 1 && matches!(entry.kind, CapturedKind::File | CapturedKind::Special(_));
            let first =
                is_linked.then(|| first_names.entry(entry.file_id()).or_insert_with(|| entry.path.clone()));
            let kind = match (first.filter(|first| **first != entry.path), &entry.kind) {
                (Some(first), _) => TreeEntryKind::HardLink { target: first.clone() },
                (_, CapturedKind::Directory) => TreeEntryKind::Directory,
                (_, CapturedKind::Symlink(target)) => TreeEntryKind::Symlink { target: target.clone() },
                _ if entry.size == 0 => TreeEntryKind::File { size: 0, blocks: Vec::new() },
                _ => content(&entry)?,
            };
            let special = if let CapturedKind::Special(special) = entry.kind { Some(special) } else { None };
            list_bytes += entry.xattrs.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
            list_bytes += entry.size.div_ceil(BLOCK_BYTES) as usize * size_of::<BlockHash>();
            check_manifest(list_bytes)?;
            let own = EntryExtras { special, xattrs: entry.xattrs };
            if own != EntryExtras::default() && !matches!(kind, TreeEntryKind::HardLink { .. }) {
                extras.insert(entry.path.clone(), own);
            }
            entries.push(TreeEntry { path: entry.path, kind, mode: entry.mode, stamp: Some(entry.stamp) });
        }
        Tree::new(entries)?.with_extras(extras)
    }

    /// Refreshes the listing, and returns one name of each file whose content may be neither staged nor kept.
    fn outdated(&mut self, deadline: Option<Instant>) -> io::Result<Vec<CapturedEntry>> {
        let mut entries = self.listing.refresh(self.open_files.take(), deadline)?;
        for entry in &entries {
            let has_other_names = |file: &LinkedFile| {
                file.links != entry.links || file.names.binary_search(&entry.path).is_err()
            };
            if self.linked.get(&entry.file_id()).is_some_and(has_other_names) {
                self.linked.remove(&entry.file_id());
            }
        }

        let mut seen = HashSet::new();
        entries.retain(|entry| {
            let is_staged = |staged: &StagedFile| {
                staged.mark.is_some()
                    && staged.mark == entry.mark()
                    && staged.base_path() == self.base_path(entry)
            };
            let staged = self.staged.get(&entry.file_id());
            // A copy serves all names of its file, so it has to stay current also under a name that is kept.
            (entry.needs_staging() || entry.size > 0 && staged.is_some())
                && !staged.is_some_and(is_staged)
                && seen.insert(entry.file_id())
        });
        Ok(entries)
    }

    /// Returns the path under which the baseline may have blocks of a file. If its names change, it is not known yet which has them.
    fn base_path<'a>(&'a self, entry: &'a CapturedEntry) -> Option<&'a PathBuf> {
        self.baseline.as_ref()?;
        if entry.links == 1 { Some(&entry.path) } else { self.linked.get(&entry.file_id())?.names.first() }
    }

    /// Returns the copy of a file, which counts as outdated from now on.
    fn staged_file(&mut self, entry: &CapturedEntry) -> &mut StagedFile {
        let (base, count) = (self.base_path(entry).cloned(), self.staged.len());
        let new = |path| StagedFile::new(path, self.baseline.clone().zip(base.clone()));
        let staged = match self.staged.entry(entry.file_id()) {
            Entry::Vacant(vacant) => vacant.insert(new(self.staging.join(count.to_string()))),
            Entry::Occupied(known) => known.into_mut(),
        };
        if staged.base_path() != base.as_ref() {
            *staged = new(staged.path.clone());
        }
        staged.mark = None;
        staged
    }

    fn stage(
        &mut self,
        entry: &CapturedEntry,
        file: &File,
        deadline: Option<Instant>,
        admit: Admit<'_>,
    ) -> io::Result<&mut StagedFile> {
        if !(self.has_reflinks && self.staged_file(entry).try_clone(file)?) {
            self.staged_bytes += self.staged_file(entry).copy(file, deadline, admit)?;
        }
        Ok(self.staged_file(entry))
    }
}

fn check_deadline(deadline: Option<Instant>) -> io::Result<()> {
    match deadline.is_some_and(|deadline| Instant::now() >= deadline) {
        true => Err(ErrorKind::TimedOut.into()),
        false => Ok(()),
    }
}

fn incomplete() -> io::Error {
    io::Error::other("a file was not captured")
}

#[cfg(test)]
mod tests;
