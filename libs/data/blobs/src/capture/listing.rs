//! The list of what is in a directory, kept up to date at a cost that follows the changes.
//!
//! The first walk goes to a file, since a volume may have millions of entries. Memory has their inodes, and the entries that were
//! looked at again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{File, Metadata};
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use fs_tree::Walk;
use fs_tree::handle::{is_gone, link_target, naming, open_regular};
use fs_tree::metadata::{SpecialFile, Xattrs, read_xattrs};
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::{Watch, check_deadline};
use crate::edits::{decode, encode};
use crate::scan::{ChangeMark, settled_before};
use crate::source::{Source, SourceRoot};
use crate::tree::{FileStamp, check_depth, path_bytes};

/// tmpfs never writes a page back, so writes through a mapping leave no trace in a file's times.
const TMPFS_MAGIC: i128 = 0x0102_1994;

/// A name in a captured directory. Each name of a file with several has an entry of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapturedEntry {
    /// The path below the root; empty for the root.
    #[serde(with = "path_bytes")]
    pub path: PathBuf,
    /// What it is.
    pub kind: CapturedKind,
    /// The permission, setuid, setgid and sticky bits.
    pub mode: u32,
    /// The owner and the time.
    pub stamp: FileStamp,
    /// The extended attributes.
    pub xattrs: Xattrs,
    /// The inode.
    pub inode: u64,
    /// The number of its names.
    pub links: u64,
    /// The seconds and nanoseconds of the inode's last change.
    pub ctime: (i64, i64),
    /// The length of a regular file, and otherwise 0.
    pub size: u64,
    pub(super) device: u64,
    /// Whether any later change gives it another mark.
    is_settled: bool,
    /// Whether somebody has its content already, so that it is not staged.
    pub(super) is_kept: bool,
}

/// What a [`CapturedEntry`] is. Sockets are left out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CapturedKind {
    /// A directory.
    Directory,
    /// A regular file.
    File,
    /// A symbolic link, with its target.
    Symlink(#[serde(with = "path_bytes")] PathBuf),
    /// A pipe or a device.
    Special(SpecialFile),
}

impl CapturedEntry {
    pub(super) fn mark(&self) -> Option<ChangeMark> {
        self.is_settled.then_some(ChangeMark { inode: self.inode, ctime: self.ctime, size: self.size })
    }

    /// Returns what tells its file from all others, under whichever name.
    pub(super) fn file_id(&self) -> (u64, u64) {
        (self.device, self.inode)
    }

    pub(super) fn needs_staging(&self) -> bool {
        self.size > 0 && !self.is_kept
    }

    /// Opens its file below `root`. Fails with [`ErrorKind::NotFound`] if another one has taken its place.
    pub(super) fn open(&self, root: &SourceRoot) -> io::Result<File> {
        let handle = root.look_below(&self.path)?;
        let found = handle.metadata()?;
        match found.is_file() && (found.dev(), found.ino()) == self.file_id() {
            true => open_regular(&handle, OFlags::RDONLY),
            false => Err(ErrorKind::NotFound.into()),
        }
    }
}

/// Tells which paths are listed.
pub(super) struct PathFilter(pub(super) Box<dyn Fn(&Path) -> bool + Send + Sync>);

impl std::fmt::Debug for PathFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PathFilter")
    }
}

/// The entries of a directory, as of the last [`Listing::refresh`].
#[derive(Debug)]
pub(super) struct Listing {
    pub(super) root: SourceRoot,
    source: PathBuf,
    filter: PathFilter,
    trusts_marks: bool,
    /// The file with the first walk, and the offsets in it by inode.
    first_walk: PathBuf,
    offsets: Vec<(u64, u64)>,
    /// What was looked at since then; `None` if it is gone.
    changed: BTreeMap<PathBuf, Option<CapturedEntry>>,
    changed_names: BTreeSet<(u64, PathBuf)>,
    /// The paths below which the first walk no longer counts.
    replaced: BTreeSet<PathBuf>,
    /// The inodes of files with several names, by the hash of each path. An event tells only one name, which may be gone since.
    linked: HashMap<u64, u64>,
    watch: Option<Watch>,
    /// What the next refresh looks at in any case.
    pub(super) stale: BTreeSet<PathBuf>,
}

impl Listing {
    /// Walks `source`. `is_kept` says whether somebody has the content of an entry, and may refuse it.
    pub(super) fn new(
        source: &Source,
        first_walk: PathBuf,
        filter: PathFilter,
        mut is_kept: impl FnMut(&CapturedEntry) -> io::Result<bool>,
    ) -> io::Result<Self> {
        let mut out = BufWriter::new(File::create(&first_walk)?);
        let root = source.open()?;
        let file_system = rustix::fs::fstatfs(source.graft().unwrap_or(&root.handle))?;
        let mut listing = Self {
            root,
            source: source.path.clone(),
            filter,
            trusts_marks: i128::from(file_system.f_type) != TMPFS_MAGIC,
            first_walk,
            offsets: Vec::new(),
            changed: BTreeMap::new(),
            changed_names: BTreeSet::new(),
            replaced: BTreeSet::new(),
            linked: HashMap::new(),
            watch: Watch::new(),
            stale: BTreeSet::new(),
        };
        let mut offset = 0;
        listing.walk(Path::new(""), None, |listing, mut entry| {
            entry.is_kept = is_kept(&entry)? && entry.is_settled;
            if entry.needs_staging() {
                listing.stale.insert(entry.path.clone());
            }
            let encoded = encode(&entry)?;
            listing.offsets.push((entry.inode, offset));
            offset += encoded.len() as u64;
            out.write_all(&encoded)
        })?;
        listing.offsets.sort_unstable();
        out.flush().map(|()| listing)
    }

    /// Whether the next refresh can do without a walk.
    pub(super) fn is_watched(&self) -> bool {
        self.watch.is_some()
    }

    pub(super) fn len(&self) -> usize {
        self.offsets.len()
    }

    /// Returns all entries in the order of their paths.
    pub(super) fn entries(
        &self,
    ) -> io::Result<impl Iterator<Item = io::Result<CapturedEntry>> + Send + use<>> {
        let mut input = BufReader::new(File::open(&self.first_walk)?);
        let next = move || match input.fill_buf() {
            Ok([]) => None,
            _ => Some(decode::<CapturedEntry>(&mut input)),
        };
        let replaced = self.replaced.clone();
        let is_replaced = move |entry: &CapturedEntry| {
            !replaced.is_empty() && entry.path.ancestors().any(|above| replaced.contains(above))
        };
        let mut first =
            std::iter::from_fn(next).filter(move |entry| !entry.as_ref().is_ok_and(&is_replaced)).peekable();
        let mut changed = self.changed.clone().into_iter().peekable();
        Ok(std::iter::from_fn(move || {
            loop {
                let next = first.peek();
                let comes_first = |path: &PathBuf| {
                    next.is_none_or(|next| next.as_ref().is_ok_and(|next| *path <= next.path))
                };
                let Some((path, entry)) = changed.next_if(|(path, _)| comes_first(path)) else {
                    return first.next();
                };
                first.next_if(|old| old.as_ref().is_ok_and(|old| old.path == path));
                if let Some(entry) = entry {
                    return Some(Ok(entry));
                }
            }
        }))
    }

    /// Looks again at all that may have changed, and returns the entries that it has looked at. `open_files` are the inodes that
    /// writers have open or mapped; if those are not known, it walks the whole directory.
    ///
    /// It misses one thing: a write through a hard link that was both made and removed since the last call. The next capture has that.
    pub(super) fn refresh(
        &mut self,
        open_files: Option<Vec<u64>>,
        deadline: Option<Instant>,
    ) -> io::Result<Vec<CapturedEntry>> {
        let heard = open_files.as_ref().and_then(|_| self.watch.as_ref()?.take_changes());
        let mut paths = heard.map_or_else(|| self.differences(deadline), Ok)?;
        for path in std::mem::take(&mut self.stale) {
            paths.entry(path).or_default();
        }
        let mut inodes = BTreeSet::from_iter(open_files.unwrap_or_default());
        inodes.extend(paths.keys().filter_map(|path| self.linked.get(&hash_of(path))));
        let mut looked_at = BTreeSet::new();
        for (path, is_deep) in paths {
            if !looked_at.contains(&path) {
                self.look_again(path, is_deep, deadline, &mut looked_at)?;
            }
        }
        inodes.extend(looked_at.iter().filter_map(|path| self.linked.get(&hash_of(path))));
        for inode in inodes {
            let later =
                self.changed_names.range((inode, PathBuf::new())..).take_while(|(found, _)| *found == inode);
            let mut names = Vec::from_iter(later.map(|(_, path)| path.clone()));
            names.extend(self.first_entries(inode)?.into_iter().map(|entry| entry.path));
            for path in names {
                if !looked_at.contains(&path) {
                    self.look_again(path, false, deadline, &mut looked_at)?;
                }
            }
        }
        Ok(looked_at.iter().filter_map(|path| self.changed.get(path)?.clone()).collect())
    }

    /// Walks the directory with a new watch, and returns the paths at which it may differ from this list.
    fn differences(&mut self, deadline: Option<Instant>) -> io::Result<BTreeMap<PathBuf, bool>> {
        let (mut known, mut paths) = (self.entries()?.peekable(), BTreeMap::new());
        self.watch = Watch::new();
        self.walk(Path::new(""), deadline, |_, found| {
            let mut is_same = false;
            while let Some(old) = known.next_if(|old| !old.as_ref().is_ok_and(|old| old.path > found.path)) {
                let old = CapturedEntry { is_kept: false, ..old? };
                is_same = old == found && old.is_settled;
                paths.extend((!is_same).then_some((old.path, false)));
            }
            paths.extend((!is_same).then_some((found.path, false)));
            Ok(())
        })?;
        known.try_for_each(|old| old.map(|old| paths.extend([(old.path, false)])))?;
        Ok(paths)
    }

    /// Replaces what is known of a path, and with `is_deep` of all below it.
    fn look_again(
        &mut self,
        path: PathBuf,
        is_deep: bool,
        deadline: Option<Instant>,
        looked_at: &mut BTreeSet<PathBuf>,
    ) -> io::Result<()> {
        check_deadline(deadline)?;
        let mut record = |listing: &mut Self, mut entry: CapturedEntry| {
            let is_same =
                |old: &CapturedEntry| old.is_kept && old.path == entry.path && old.mark() == entry.mark();
            entry.is_kept = entry.is_settled && listing.first_entries(entry.inode)?.iter().any(is_same);
            looked_at.insert(entry.path.clone());
            listing.changed_names.insert((entry.inode, entry.path.clone()));
            listing.changed.insert(entry.path.clone(), Some(entry));
            Ok(())
        };
        if is_deep {
            let below =
                self.changed.range_mut(path.clone()..).take_while(|(below, _)| below.starts_with(&path));
            below.for_each(|(_, entry)| *entry = None);
            self.replaced.insert(path.clone());
            return self.walk(&path, deadline, record);
        }
        self.changed.insert(path.clone(), None);
        let Some((handle, found)) = self.find(&path)? else { return Ok(()) };
        self.describe(&handle, &found, &path)?.map_or(Ok(()), |entry| record(self, entry))
    }

    /// Returns the entries of the first walk with this inode.
    fn first_entries(&self, inode: u64) -> io::Result<Vec<CapturedEntry>> {
        let offsets = &self.offsets[self.offsets.partition_point(|(found, _)| *found < inode)..];
        let read = |offset: u64| {
            let mut file = File::open(&self.first_walk)?;
            file.seek(SeekFrom::Start(offset))?;
            decode(file)
        };
        offsets.iter().take_while(|(found, _)| *found == inode).map(|(_, offset)| read(*offset)).collect()
    }

    fn find(&self, path: &Path) -> io::Result<Option<(File, Metadata)>> {
        match self.root.look_below(path) {
            _ if !self.filter.0(path) => Ok(None),
            Err(error) if is_gone(&error) => Ok(None),
            found => {
                let handle = found.map_err(naming(&self.source, path))?;
                handle.metadata().map(|found| Some((handle, found)))
            }
        }
    }

    /// Visits `top` and all below it, in the order of their paths. A directory is watched before anything of it is read.
    fn walk(
        &mut self,
        top: &Path,
        deadline: Option<Instant>,
        mut visit: impl FnMut(&mut Self, CapturedEntry) -> io::Result<()>,
    ) -> io::Result<()> {
        let (source, mut walk) = (self.source.clone(), Walk::default());
        let (mut path, mut next) = (top.to_owned(), self.find(top)?);
        loop {
            check_deadline(deadline)?;
            if let Some((handle, mut found)) = next {
                if found.is_dir() {
                    check_depth(path.iter().count()).map_err(naming(&source, &path))?;
                    self.watch.take_if(|watch| !watch.add(&handle, &path));
                    found = handle.metadata()?;
                    walk.enter_sorted(handle.try_clone()?, &path, |_| Ok(()))
                        .map_err(naming(&source, &path))?;
                }
                if let Some(entry) = self.describe(&handle, &found, &path)? {
                    visit(self, entry)?;
                }
            }
            let Some(entry) = walk.next_entry()? else { return Ok(()) };
            next = if self.filter.0(&entry.path) {
                self.root.look(&entry).map_err(naming(&source, &entry.path))?
            } else {
                None
            };
            path = entry.path;
        }
    }

    /// Returns `None` for a socket.
    fn describe(
        &mut self,
        handle: &File,
        found: &Metadata,
        path: &Path,
    ) -> io::Result<Option<CapturedEntry>> {
        let named = naming(&self.source, path);
        let kind = match SpecialFile::of(found) {
            Some(special) => CapturedKind::Special(special),
            None if found.is_dir() => CapturedKind::Directory,
            None if found.is_file() => CapturedKind::File,
            None if found.is_symlink() => CapturedKind::Symlink(link_target(handle).map_err(&named)?),
            None => return Ok(None),
        };
        if !found.is_dir() && found.nlink() > 1 {
            self.linked.insert(hash_of(path), found.ino());
        }
        Ok(Some(CapturedEntry {
            path: path.to_owned(),
            kind,
            mode: found.mode() & 0o7777,
            stamp: FileStamp::of(found),
            xattrs: read_xattrs(handle).map_err(&named)?,
            inode: found.ino(),
            links: found.nlink(),
            ctime: (found.ctime(), found.ctime_nsec()),
            size: if found.is_file() { found.len() } else { 0 },
            device: found.dev(),
            is_settled: self.trusts_marks && found.ctime() < settled_before(),
            is_kept: false,
        }))
    }
}

fn hash_of(path: &Path) -> u64 {
    XxHash3_64::oneshot(path.as_os_str().as_bytes())
}
