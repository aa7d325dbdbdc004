//! Turns a directory or a file into a tree, and reads its blocks later.

use std::collections::{BTreeMap, HashMap};
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Read, Seek};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use fs_tree::Walk;
use fs_tree::handle::{drop_cached, is_gone, link_target, naming, open_regular};
use fs_tree::metadata::{SpecialFile, read_xattrs};
use rustix::fs::OFlags;
use rustix::io::Errno;

use crate::block::{BLOCK_BYTES, BlockHash, BlockRef, BlockSource, invalid};
use crate::limits::BLOCK_BYTES_MAX;
use crate::project::{IgnoredFiles, ProjectFilter};
use crate::source::{Source, SourceRoot};
use crate::tree::{
    EntryExtras, FileStamp, Tree, TreeEntry, TreeEntryKind, check_count, check_depth, check_manifest,
};

/// File times are coarse, so a file that has changed this shortly before a scan may change again without getting another time.
const SETTLE_SECONDS: i64 = 2;

/// What a scan takes from a directory.
#[derive(Clone, Copy, Debug)]
pub enum ScanMode<'a> {
    /// All files, with their permissions.
    Plain,
    /// The same, without `.git` and the files that git ignores.
    WithoutIgnored,
    /// All files, with their owners, times, extended attributes and hard links. Only sockets are left out.
    Exact {
        /// An earlier exact scan of the same directory. Files that have not changed since are not read.
        previous: Option<&'a Scan>,
    },
}

/// A tree, and where its blocks are.
#[derive(Debug)]
pub struct Scan {
    /// The tree.
    pub tree: Tree,
    /// The sockets, pipes and devices that were left out.
    pub skipped: Vec<PathBuf>,
    /// What [`ScanMode::WithoutIgnored`] has left out.
    pub ignored: IgnoredFiles,
    /// The scanned directory or file, or the spool of an archive.
    root: SourceRoot,
    places: HashMap<BlockHash, BlockPlace>,
    /// For each entry, what shows that it is unchanged.
    pub(crate) marks: Vec<Option<ChangeMark>>,
    /// Whether its files are clones, which are read once from start to end and need no cache.
    pub(crate) has_clones: bool,
}

/// Where a block is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockPlace {
    /// The position of its file among the entries.
    pub(crate) entry: usize,
    pub(crate) offset: u64,
}

/// The inode of a file and the time of its last change, which no program can set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChangeMark {
    pub(crate) inode: u64,
    pub(crate) ctime: (i64, i64),
    pub(crate) size: u64,
}

impl Scan {
    /// Returns a scan whose blocks are at these places: in the files below `spool`, or in that one file.
    pub(crate) fn spooled(tree: Tree, spool: File, places: HashMap<BlockHash, BlockPlace>) -> Self {
        let ignored = IgnoredFiles::default();
        let root = spool.into();
        Self { tree, skipped: Vec::new(), ignored, root, places, marks: Vec::new(), has_clones: false }
    }

    /// Whether a file had this block when it was scanned.
    pub fn has_block(&self, block: BlockRef) -> bool {
        self.places.contains_key(&block.hash)
    }

    /// Opens the regular file at a position among the entries.
    pub(crate) fn open(&self, entry: usize) -> io::Result<File> {
        let handle = self.root.look_below(&self.tree.entries()[entry].path)?;
        if !handle.metadata()?.is_file() {
            return Err(ErrorKind::NotFound.into());
        }
        open_regular(&handle, OFlags::RDONLY)
    }

    /// Returns what is at the place of a block now, without checking it.
    pub(crate) fn read_unchecked(&self, block: BlockRef) -> io::Result<Option<Vec<u8>>> {
        let Some(place) = self.places.get(&block.hash) else { return Ok(None) };
        let mut data = vec![0; block.bytes as usize];
        let read = self.open(place.entry).and_then(|file| {
            if self.has_clones {
                drop_cached(&file, place.offset);
            }
            file.read_exact_at(&mut data, place.offset)
        });
        match read {
            Ok(()) => Ok(Some(data)),
            Err(error) if is_gone(&error) || error.kind() == ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl BlockSource for &Scan {
    fn read_block(&mut self, block: BlockRef) -> io::Result<Option<Vec<u8>>> {
        Ok(self.read_unchecked(block)?.filter(|data| block.matches(data)))
    }
}

/// Reads a directory or a file. Follows no link below `path`, and leaves out files that vanish meanwhile.
pub fn scan(path: &Path, mode: ScanMode) -> io::Result<Scan> {
    scan_with(Source::from(path), mode, false)
}

/// Like [`scan`], for a directory that may have another one in place of an entry.
pub fn scan_source(source: Source, mode: ScanMode) -> io::Result<Scan> {
    scan_with(source, mode, false)
}

/// An exact scan of a copy that nothing writes to. A block that the disk cannot read differs from every other, so it is written again.
pub fn scan_copy(path: &Path) -> io::Result<Scan> {
    scan_with(Source::from(path), ScanMode::Exact { previous: None }, true)
}

fn scan_with(source: Source, mode: ScanMode, allows_damage: bool) -> io::Result<Scan> {
    let (path, top) = (source.path.as_path(), Path::new(""));
    let absolute = path.canonicalize().map_err(naming(path, top))?;
    let root = source.open()?;
    let settled_before = settled_before();
    if matches!(mode, ScanMode::Exact { .. }) && root.handle.metadata()?.is_dir() {
        // A write to a mapped page changes the file's time only if the page was clean.
        root.sync().map_err(naming(path, top))?;
    }
    let mut scanner = DirectoryScanner {
        root: &absolute,
        mode,
        allows_damage,
        settled_before,
        project: matches!(mode, ScanMode::WithoutIgnored).then(|| ProjectFilter::new(&absolute)),
        entries: Vec::new(),
        extras: BTreeMap::new(),
        marks: Vec::new(),
        skipped: Vec::new(),
        linked: HashMap::new(),
        list_bytes: 0,
        buffer: Vec::with_capacity(BLOCK_BYTES_MAX),
    };
    let mut walk = Walk::default();
    scanner.add(&mut walk, &root.handle, root.handle.metadata()?, top)?;
    while let Some(entry) = walk.next_entry()? {
        if let Some((handle, found)) = root.look(&entry).map_err(naming(&absolute, &entry.path))? {
            scanner.add(&mut walk, &handle, found, &entry.path)?;
        }
    }
    let DirectoryScanner { entries, extras, marks, skipped, project, .. } = scanner;
    let ignored = project.map(|project| project.ignored).unwrap_or_default();
    if entries.is_empty() {
        return Err(invalid(format!("{} is neither a file nor a directory", path.display())));
    }
    let mut places = HashMap::new();
    for (at, entry) in entries.iter().enumerate() {
        for (block, number) in entry.blocks().zip(0_u64..) {
            places.entry(block.hash).or_insert(BlockPlace { entry: at, offset: number * BLOCK_BYTES });
        }
    }
    Ok(Scan {
        tree: Tree::new(entries)?.with_extras(extras)?,
        skipped,
        ignored,
        root,
        places,
        marks,
        has_clones: false,
    })
}

struct DirectoryScanner<'a> {
    root: &'a Path,
    mode: ScanMode<'a>,
    allows_damage: bool,
    settled_before: i64,
    project: Option<ProjectFilter>,
    entries: Vec<TreeEntry>,
    extras: BTreeMap<PathBuf, EntryExtras>,
    marks: Vec<Option<ChangeMark>>,
    skipped: Vec<PathBuf>,
    /// The first paths of files with several names, by device and inode.
    linked: HashMap<(u64, u64), PathBuf>,
    /// Bytes of the hashes and extended attributes so far.
    list_bytes: usize,
    buffer: Vec<u8>,
}

impl DirectoryScanner<'_> {
    fn add(&mut self, walk: &mut Walk, handle: &File, found: Metadata, path: &Path) -> io::Result<()> {
        let root = self.root;
        let named = naming(root, path);
        if self.project.as_mut().is_some_and(|project| !project.admits(path, found.is_dir())) {
            return Ok(());
        }
        let Some(kind) = self.kind_of(handle, &found, path).map_err(&named)? else {
            self.skipped.push(path.to_owned());
            return Ok(());
        };
        let stamp = matches!(self.mode, ScanMode::Exact { .. }).then(|| FileStamp::of(&found));
        if stamp.is_some() && !matches!(kind, TreeEntryKind::HardLink { .. }) {
            self.add_extras(handle, &found, path).map_err(&named)?;
        }
        let mode = found.mode() & if stamp.is_some() { 0o7777 } else { 0o777 };
        self.marks.push((found.ctime() < self.settled_before).then(|| mark_of(&found)));
        self.entries.push(TreeEntry { path: path.to_owned(), kind, mode, stamp });
        check_count(self.entries.len()).map_err(naming(root, Path::new("")))?;
        if found.is_dir() {
            check_depth(walk.depth()).map_err(&named)?;
            walk.enter_sorted(handle.try_clone()?, path, check_count).map_err(&named)?;
        }
        Ok(())
    }

    fn add_extras(&mut self, handle: &File, found: &Metadata, path: &Path) -> io::Result<()> {
        let extras = EntryExtras { special: SpecialFile::of(found), xattrs: read_xattrs(handle)? };
        self.list_bytes += extras.xattrs.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
        if extras != EntryExtras::default() {
            self.extras.insert(path.to_owned(), extras);
        }
        check_manifest(self.list_bytes)
    }

    /// Returns `None` for what a tree cannot contain.
    fn kind_of(&mut self, handle: &File, found: &Metadata, path: &Path) -> io::Result<Option<TreeEntryKind>> {
        if found.is_dir() {
            return Ok(Some(TreeEntryKind::Directory));
        }
        if found.is_symlink() {
            return Ok(Some(TreeEntryKind::Symlink { target: link_target(handle)? }));
        }
        let is_exact = matches!(self.mode, ScanMode::Exact { .. });
        let is_special = is_exact && SpecialFile::of(found).is_some();
        if !found.is_file() && !is_special {
            return Ok(None);
        }
        if is_exact && found.nlink() > 1 {
            let first = self.linked.entry((found.dev(), found.ino())).or_insert_with(|| path.to_owned());
            if first.as_path() != path {
                return Ok(Some(TreeEntryKind::HardLink { target: first.clone() }));
            }
        }
        if is_special {
            return Ok(Some(TreeEntryKind::File { size: 0, blocks: Vec::new() }));
        }
        self.list_bytes += found.len().div_ceil(BLOCK_BYTES) as usize * size_of::<BlockHash>();
        check_manifest(self.list_bytes)?;
        match self.unchanged(found, path) {
            Some(kind) => Ok(Some(kind)),
            None => self.hash_file(open_regular(handle, OFlags::RDONLY)?, found.len()).map(Some),
        }
    }

    /// Returns a file as the previous scan has found it, if it has not changed since.
    fn unchanged(&self, found: &Metadata, path: &Path) -> Option<TreeEntryKind> {
        let ScanMode::Exact { previous: Some(previous) } = self.mode else { return None };
        let at = previous.tree.position(path)?;
        let kind = &previous.tree.entries()[at].kind;
        let is_same = *previous.marks.get(at)? == Some(mark_of(found));
        (is_same && matches!(kind, TreeEntryKind::File { .. })).then(|| kind.clone())
    }

    /// Hashes up to `length` bytes: a file that grows would never end.
    fn hash_file(&mut self, mut file: File, length: u64) -> io::Result<TreeEntryKind> {
        let (mut size, mut blocks, mut next_data) = (0, Vec::new(), 0);
        while size < length {
            let wanted = (length - size).min(BLOCK_BYTES);
            if length > BLOCK_BYTES && next_data <= size {
                next_data = find_data(&file, size);
            }
            if next_data >= size + wanted {
                blocks.push(BlockHash::HOLE);
                size += wanted;
                continue;
            }
            self.buffer.clear();
            file.seek(io::SeekFrom::Start(size))?;
            let read = match (&file).take(wanted).read_to_end(&mut self.buffer) {
                Err(error) if self.allows_damage && Errno::from_io_error(&error) == Some(Errno::IO) => {
                    blocks.push(BlockHash::UNKNOWN);
                    size += wanted;
                    continue;
                }
                read => read? as u64,
            };
            blocks.extend((read > 0).then(|| BlockHash::of(&self.buffer)));
            size += read;
            if read < wanted {
                break;
            }
        }
        Ok(TreeEntryKind::File { size, blocks })
    }
}

/// Returns where the first data at or after `offset` is; `u64::MAX` if only holes follow.
pub(crate) fn find_data(file: &File, offset: u64) -> u64 {
    match rustix::fs::seek(file, rustix::fs::SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => u64::MAX,
        found => found.unwrap_or(offset),
    }
}

/// Returns the second before which a file must have changed for its mark to count.
pub(crate) fn settled_before() -> i64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs() as i64
        - SETTLE_SECONDS
}

fn mark_of(found: &Metadata) -> ChangeMark {
    ChangeMark { inode: found.ino(), ctime: (found.ctime(), found.ctime_nsec()), size: found.len() }
}
