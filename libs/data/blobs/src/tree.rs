//! A tree: the list of what is in a directory, and the manifest that encodes it.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};
use std::ffi::OsStr;
use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use base::ids::TreeId;
use base::limits::MANIFEST_BYTES_MAX;
use base::tagged::{put, take};
use fs_tree::limits::ARCHIVE_LEVELS_MAX;
use fs_tree::metadata::{SpecialFile, Xattrs};
use serde::{Deserialize, Serialize};

use crate::block::{BLOCK_BYTES, BlockHash, BlockRef, invalid};
use crate::limits::{TREE_BYTES_MAX, TREE_ENTRIES_MAX};

/// The first byte of a manifest.
const FORMAT: u8 = 1;
/// In a manifest, the [`EntryExtras`] of an entry are the target of a link of this name below it. No file can have the name, so
/// agents of 0.4 refuse the tree with an error that shows the whole path. Trees without extras keep their manifests and ids.
const EXTRAS_NAME: &str = "\0 (its extended attributes or its file type need version 0.5 on this agent)";

/// A directory with all that is in it, or a single file. The root comes first, and the others follow in the order of their paths.
/// Each is in a directory of the tree, so no path leads through a link or out of the root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tree {
    entries: Vec<TreeEntry>,
    /// By path, for the entries of an exact copy that have any.
    extras: BTreeMap<PathBuf, EntryExtras>,
}

/// What few files have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryExtras {
    /// The entry of a special file is that of an empty file.
    pub(crate) special: Option<SpecialFile>,
    pub(crate) xattrs: Xattrs,
}

static NO_EXTRAS: EntryExtras = EntryExtras { special: None, xattrs: Xattrs::new() };

/// A file, directory or link of a tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeEntry {
    /// The path below the root; empty for the root.
    #[serde(with = "path_bytes")]
    pub path: PathBuf,
    /// What it is.
    pub kind: TreeEntryKind,
    /// The permission bits. Setuid, setgid and sticky bits count only with a `stamp`.
    pub mode: u32,
    /// The owner and the time, in exact copies.
    pub stamp: Option<FileStamp>,
}

/// What an entry of a tree is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TreeEntryKind {
    /// A directory.
    Directory,
    /// A regular file.
    File {
        /// Its length.
        size: u64,
        /// Its content. All blocks but the last one have the maximum length.
        blocks: Vec<BlockHash>,
    },
    /// A symbolic link.
    Symlink {
        /// Any path. It is never followed.
        #[serde(with = "path_bytes")]
        target: PathBuf,
    },
    /// A further name of a file.
    HardLink {
        /// The path of an earlier entry.
        #[serde(with = "path_bytes")]
        target: PathBuf,
    },
}

/// The owner of a file, and the time of its last change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileStamp {
    /// The user.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// Seconds since 1970.
    pub mtime: i64,
    /// Nanoseconds after that.
    pub mtime_nanos: u32,
}

impl FileStamp {
    pub(crate) fn of(found: &Metadata) -> Self {
        Self {
            uid: found.uid(),
            gid: found.gid(),
            mtime: found.mtime(),
            mtime_nanos: found.mtime_nsec() as u32,
        }
    }
}

impl TreeEntry {
    /// Returns the hashes of a file's blocks.
    pub(crate) fn hashes(&self) -> &[BlockHash] {
        match &self.kind {
            TreeEntryKind::File { blocks, .. } => blocks,
            _ => &[],
        }
    }

    /// Returns the blocks of a file in order, holes included.
    pub fn blocks(&self) -> impl Iterator<Item = BlockRef> {
        let (size, blocks) = match &self.kind {
            TreeEntryKind::File { size, blocks } => (*size, blocks.as_slice()),
            _ => (0, [].as_slice()),
        };
        let length = move |number: u64| size.saturating_sub(number * BLOCK_BYTES).min(BLOCK_BYTES) as u32;
        blocks.iter().zip(0..).map(move |(hash, number)| BlockRef { hash: *hash, bytes: length(number) })
    }
}

impl Tree {
    /// Returns the tree with these entries; an error if they are out of order or break a limit.
    pub fn new(entries: Vec<TreeEntry>) -> io::Result<Self> {
        check_count(entries.len())?;
        let is_root = |entry: &TreeEntry| {
            entry.path.as_os_str().is_empty()
                && matches!(entry.kind, TreeEntryKind::Directory | TreeEntryKind::File { .. })
        };
        if !entries.first().is_some_and(is_root) || !entries.is_sorted_by(|a, b| a.path < b.path) {
            return Err(invalid("the entries of a tree must begin with its root, and be sorted"));
        }
        let tree = Self { entries, extras: BTreeMap::new() };
        let mut directories: Vec<&Path> = Vec::new();
        for (at, entry) in tree.entries.iter().enumerate() {
            while directories.pop_if(|last| Some(*last) != entry.path.parent()).is_some() {}
            let is_placed = at == 0 || !directories.is_empty() && is_plain_path(&entry.path);
            if !is_placed || !tree.is_consistent(entry) {
                return Err(invalid(format!("{:?} is not a valid entry of a tree", entry.path)));
            }
            if entry.kind == TreeEntryKind::Directory {
                check_depth(directories.len())?;
                directories.push(&entry.path);
            }
        }
        Ok(tree)
    }

    /// Adds extras to entries that have a stamp.
    pub(crate) fn with_extras(mut self, extras: BTreeMap<PathBuf, EntryExtras>) -> io::Result<Self> {
        for (path, extras) in &extras {
            let is_valid = self.entry(path).is_some_and(|entry| {
                let is_empty_file = matches!(entry.kind, TreeEntryKind::File { size: 0, .. });
                entry.stamp.is_some() && (extras.special.is_none() || is_empty_file)
            });
            if !is_valid {
                return Err(invalid(format!("{path:?} is not a valid entry of a tree")));
            }
        }
        self.extras = extras;
        Ok(self)
    }

    /// Returns the same tree with other blocks in its files.
    pub(crate) fn with_entries(&self, entries: Vec<TreeEntry>) -> io::Result<Self> {
        Self::new(entries)?.with_extras(self.extras.clone())
    }

    pub(crate) fn extras_of(&self, entry: &TreeEntry) -> &EntryExtras {
        self.extras.get(&entry.path).unwrap_or(&NO_EXTRAS)
    }

    /// Returns the tree without some paths. Fails if a remaining entry is below one of them, or a hard link to one.
    pub fn without(&self, is_left_out: impl Fn(&Path) -> bool) -> io::Result<Self> {
        let Self { mut entries, mut extras } = self.clone();
        entries.retain(|entry| !is_left_out(&entry.path));
        extras.retain(|path, _| !is_left_out(path));
        Self::new(entries)?.with_extras(extras)
    }

    /// Returns an exact tree as files of another owner, without whatever grants privileges. The root is left as it is found.
    pub fn given_to(&self, uid: u32, gid: u32, mode: impl Fn(u32) -> u32) -> Self {
        let mut tree = self.clone();
        for entry in &mut tree.entries {
            entry.mode = mode(entry.mode & 0o1777);
            entry.stamp = entry.stamp.map(|stamp| FileStamp { uid, gid, ..stamp });
        }
        tree.entries[0].stamp = None;
        tree.extras.remove(Path::new(""));
        tree.extras
            .values_mut()
            .for_each(|extras| extras.xattrs.retain(|name, _| name.starts_with(b"user.")));
        tree
    }

    fn is_consistent(&self, entry: &TreeEntry) -> bool {
        match &entry.kind {
            TreeEntryKind::Directory | TreeEntryKind::Symlink { .. } => true,
            TreeEntryKind::File { size, blocks } => size.div_ceil(BLOCK_BYTES) == blocks.len() as u64,
            TreeEntryKind::HardLink { target } => {
                let is_file = |other: &TreeEntry| matches!(other.kind, TreeEntryKind::File { .. });
                is_plain_path(target) && *target < entry.path && self.entry(target).is_some_and(is_file)
            }
        }
    }

    /// Reads a manifest.
    pub fn decode(manifest: &[u8]) -> io::Result<Self> {
        check_manifest(manifest.len())?;
        let malformed = || invalid("the manifest of the tree is malformed");
        let mut rest = manifest.strip_prefix(&[FORMAT]).ok_or_else(malformed)?;
        let count: usize = take(&mut rest).map_err(|_| malformed())?;
        let (mut entries, mut extras) = (Vec::new(), BTreeMap::new());
        for _ in 0..count {
            let entry: TreeEntry = take(&mut rest).map_err(|_| malformed())?;
            match (&entry.kind, entries.last()) {
                (TreeEntryKind::Symlink { target }, Some(TreeEntry { path, .. }))
                    if entry.path.ends_with(EXTRAS_NAME) =>
                {
                    let found =
                        take(&mut target.as_os_str().as_bytes()).ok().filter(|found| *found != NO_EXTRAS);
                    extras.insert(path.clone(), found.ok_or_else(malformed)?);
                }
                _ => entries.push(entry),
            }
            check_count(entries.len())?;
        }
        if rest.is_empty() { Self::new(entries)?.with_extras(extras) } else { Err(malformed()) }
    }

    /// Returns the manifest.
    pub fn encode(&self) -> Vec<u8> {
        let mut entries = Vec::new();
        for entry in &self.entries {
            entries.push(Cow::Borrowed(entry));
            if let Some(extras) = self.extras.get(&entry.path) {
                let mut encoded = Vec::new();
                put(extras, &mut encoded).expect("extras can be written to memory");
                let kind = TreeEntryKind::Symlink { target: OsStr::from_bytes(&encoded).into() };
                entries.push(Cow::Owned(TreeEntry {
                    path: entry.path.join(EXTRAS_NAME),
                    kind,
                    mode: 0,
                    stamp: None,
                }));
            }
        }
        let mut manifest = vec![FORMAT];
        put(&entries, &mut manifest).expect("entries can be written to memory");
        manifest
    }

    /// Returns the id. This encodes the tree.
    pub fn id(&self) -> TreeId {
        Self::id_of(&self.encode())
    }

    /// Returns the id of the tree with this manifest.
    pub fn id_of(manifest: &[u8]) -> TreeId {
        TreeId(blake3::hash(manifest).into())
    }

    /// Returns all entries.
    pub fn entries(&self) -> &[TreeEntry] {
        &self.entries
    }

    /// Returns the entry at a path.
    pub fn entry(&self, path: &Path) -> Option<&TreeEntry> {
        self.position(path).map(|at| &self.entries[at])
    }

    pub(crate) fn position(&self, path: &Path) -> Option<usize> {
        self.entries.binary_search_by(|entry| entry.path.as_path().cmp(path)).ok()
    }

    /// Whether the root is a file.
    pub fn is_file(&self) -> bool {
        self.entries[0].kind != TreeEntryKind::Directory
    }

    /// Returns the sum of the sizes of the files.
    pub fn bytes(&self) -> u64 {
        self.entries.iter().flat_map(TreeEntry::blocks).map(|block| u64::from(block.bytes)).sum()
    }

    /// Returns each block once, in the order of its first use, without holes.
    pub fn distinct_blocks(&self) -> Vec<BlockRef> {
        let mut seen = HashSet::from([BlockHash::HOLE]);
        self.entries.iter().flat_map(TreeEntry::blocks).filter(|block| seen.insert(block.hash)).collect()
    }

    /// Checks that the cluster's store takes the tree. Its files get the task's user, so they must not name an owner.
    pub fn check_storable(&self) -> io::Result<()> {
        if self.entries.iter().any(|entry| entry.stamp.is_some()) {
            return Err(invalid("the files of an uploaded tree cannot have owners"));
        }
        match self.bytes() {
            ..=TREE_BYTES_MAX => Ok(()),
            bytes => Err(invalid(format!(
                "the files have {} MiB, and the limit is {} GiB",
                bytes >> 20,
                TREE_BYTES_MAX >> 30
            ))),
        }
    }
}

/// Whether a path consists of names only.
fn is_plain_path(path: &Path) -> bool {
    let mut names = path.as_os_str().as_bytes().split(|byte| *byte == b'/');
    names.all(|name| !matches!(name, b"" | b"." | b"..") && !name.contains(&0))
}

pub(crate) fn check_count(entries: usize) -> io::Result<()> {
    match entries {
        ..=TREE_ENTRIES_MAX => Ok(()),
        _ => Err(invalid(format!("there are more than {TREE_ENTRIES_MAX} files"))),
    }
}

pub(crate) fn check_depth(levels: usize) -> io::Result<()> {
    match levels {
        ..=ARCHIVE_LEVELS_MAX => Ok(()),
        _ => Err(invalid(format!("there are more than {ARCHIVE_LEVELS_MAX} nested directories"))),
    }
}

pub(crate) fn check_manifest(bytes: usize) -> io::Result<()> {
    match bytes {
        ..=MANIFEST_BYTES_MAX => Ok(()),
        _ => Err(invalid(format!("the list of files and blocks exceeds {} MiB", MANIFEST_BYTES_MAX >> 20))),
    }
}

/// Paths as bytes, since they need not be UTF-8.
pub(crate) mod path_bytes {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;
    use std::path::{Path, PathBuf};

    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(path: &Path, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(path.as_os_str().as_bytes())
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<PathBuf, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|bytes| OsStr::from_bytes(bytes).into())
    }
}
