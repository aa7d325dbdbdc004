//! The files of a new snapshot. Unlike rustic's own source it looks up no names of users, which a static binary cannot do.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use fs_tree::handle::{look_in, naming};
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};
use rustix::fs::FileType;

use crate::watch::Watch;

/// The setuid, setgid and sticky bits in Unix and in restic, whose modes are those of Go.
pub(crate) const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

/// The size and the bytes of a file.
pub type FileContent = (u64, Box<dyn Read + Send>);

/// A file that is made when its turn comes.
pub struct NamedFile {
    /// Its name in the snapshot.
    pub name: String,
    /// Whether the name always means the same content. It is then not made if the last snapshot has it.
    pub is_immutable: bool,
    /// Makes it; `None` leaves it out.
    pub make: Box<dyn FnOnce() -> Option<FileContent> + Send>,
}

pub(crate) type Entry = ReadSourceEntry<Box<dyn Read + Send>>;
pub(crate) type Entries = Box<dyn Iterator<Item = io::Result<Entry>> + Send>;

/// Entries in the order of a depth-first walk by name. They can be read once.
pub(crate) struct Source(pub(crate) Mutex<Option<Entries>>, pub(crate) Watch);

impl ReadSource for Source {
    type Open = WatchedFile;
    type Iter = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<WatchedFile>>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let entries = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        let watch = self.1.clone();
        Box::new(entries.into_iter().flatten().map_while(move |entry| {
            let Entry { path, node, open } = watch.guard(|| entry).ok()?;
            Some(Ok(ReadSourceEntry { path, node, open: Some(WatchedFile(open, watch.clone())) }))
        }))
    }
}

pub(crate) struct WatchedFile(Option<Box<dyn Read + Send>>, Watch);

impl Read for WatchedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let missing = || io::Error::other("the last snapshot has lost a file");
        self.1.guard(|| self.0.as_mut().ok_or_else(missing)?.read(buffer)).inspect(|bytes| self.1.add(*bytes))
    }
}

/// Returns the entry of a file. `earlier` is the one of that name in the last snapshot, whose content rustic then takes over.
pub(crate) fn file_entry(file: NamedFile, earlier: Option<Node>) -> Option<Entry> {
    let path = PathBuf::from(file.name);
    if let Some(node) = earlier.filter(|_| file.is_immutable) {
        return Some(Entry { path, node, open: None });
    }
    let (size, content) = (file.make)()?;
    let meta = Metadata { mode: Some(0o600), mtime: Some(Timestamp::now()), size, ..Metadata::default() };
    Some(Entry { node: Node::new_node(path.as_os_str(), NodeType::File, meta), path, open: Some(content) })
}

/// Walks a directory that nothing writes to.
pub(crate) fn walk(root: &Path) -> io::Result<Entries> {
    let root = root.to_owned();
    let mut waiting = children(&root, Path::new(""))?;
    Ok(Box::new(std::iter::from_fn(move || {
        let path = waiting.pop()?;
        let entry = entry_at(&root, &path).and_then(|entry| {
            if entry.node.is_dir() {
                // Deeper ones could not be restored.
                fs_tree::check_levels(&path)?;
                waiting.extend(children(&root, &path)?);
            }
            Ok(entry)
        });
        Some(entry.map_err(naming(Path::new(""), &path)))
    })))
}

/// Returns the paths in a directory, the last first.
fn children(root: &Path, path: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(root.join(path))?.map(|entry| Ok(path.join(entry?.file_name())));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.sort_by(|one, other| other.as_os_str().cmp(one.as_os_str()));
    Ok(paths)
}

fn entry_at(root: &Path, path: &Path) -> io::Result<Entry> {
    let whole = root.join(path);
    let name = path.file_name().unwrap_or_default();
    let handle = look_in(&File::open(whole.parent().unwrap_or(root))?, name)?;
    let found = handle.metadata()?;
    let (kind, kind_bits) = match FileType::from_raw_mode(found.mode()) {
        FileType::RegularFile => (NodeType::File, 0),
        FileType::Directory => (NodeType::Dir, 1 << 31),
        FileType::Symlink => (NodeType::from_link(&fs::read_link(&whole)?), 1 << 27),
        FileType::BlockDevice => (NodeType::Dev { device: found.rdev() }, 1 << 26),
        FileType::CharacterDevice => (NodeType::Chardev { device: found.rdev() }, 1 << 26 | 1 << 21),
        FileType::Fifo => (NodeType::Fifo, 1 << 25),
        FileType::Socket | FileType::Unknown => (NodeType::Socket, 1 << 24),
    };
    let special: u32 =
        SPECIAL_BITS.iter().filter(|(unix, _)| found.mode() & unix != 0).map(|(_, go)| go).sum();
    let mtime = Timestamp::new(found.mtime(), found.mtime_nsec() as i32).ok();
    let is_linked = !found.is_dir() && found.nlink() > 1;
    let mut meta = Metadata {
        mode: Some(found.mode() & 0o777 | special | kind_bits),
        mtime,
        atime: mtime,
        ctime: mtime,
        uid: Some(found.uid()),
        gid: Some(found.gid()),
        // Each copy has other inodes, with which no directory would be deduplicated.
        inode: if is_linked { found.ino() } else { 0 },
        links: if is_linked { found.nlink() } else { 1 },
        size: if found.is_file() { found.len() } else { 0 },
        ..Metadata::default()
    };
    for (at, (name, value)) in fs_tree::metadata::read_xattrs(&handle)?.into_iter().enumerate() {
        // rustic does not export the type.
        let attribute = serde_json::json!({"name": String::from_utf8_lossy(&name), "value": null});
        meta.extended_attributes.push(serde_json::from_value(attribute)?);
        meta.extended_attributes[at].value = Some(value);
    }
    let open = found.is_file().then(|| File::open(&whole)).transpose()?.map(|file| Box::new(file) as _);
    Ok(Entry { path: path.to_owned(), node: Node::new_node(name, kind, meta), open })
}
