//! The files of a new snapshot. Unlike rustic's own source it looks up no names of users, which a static binary cannot do.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use blobs::{CapturedEntry, CapturedFiles, CapturedKind};
use fs_tree::handle::naming;
use fs_tree::metadata::SpecialFile;
use parking_lot::Mutex;
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};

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
        let entries = self.0.lock().take();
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

/// Returns the entries of a capture. rustic takes a file without content from the parent snapshot, if that has its size and times.
pub(crate) fn captured(files: CapturedFiles) -> Entries {
    Box::new(files.map(|file| {
        let (entry, content) = file?;
        let node = node_of(&entry).map_err(naming(Path::new(""), &entry.path))?;
        let open: Option<Box<dyn Read + Send>> = match content {
            // A file that is read in place may grow for ever.
            Some(file) => Some(Box::new(file.take(entry.size))),
            None => (entry.size == 0).then(|| Box::new(io::empty()) as _),
        };
        Ok(Entry { path: entry.path, node, open })
    }))
}

/// Refuses what could not be restored.
fn node_of(entry: &CapturedEntry) -> io::Result<Node> {
    let (kind, kind_bits) = match &entry.kind {
        CapturedKind::File => (NodeType::File, 0),
        CapturedKind::Directory => fs_tree::check_levels(&entry.path).map(|_| (NodeType::Dir, 1 << 31))?,
        CapturedKind::Symlink(target) => (NodeType::from_link(target), 1 << 27),
        CapturedKind::Special(special) => match special.check_harmless().map(|()| *special)? {
            SpecialFile::Character(major, minor) => {
                (NodeType::Chardev { device: rustix::fs::makedev(major, minor) as _ }, 1 << 26 | 1 << 21)
            }
            _ => (NodeType::Fifo, 1 << 25),
        },
    };
    let special: u32 = SPECIAL_BITS.iter().filter(|(unix, _)| entry.mode & unix != 0).map(|(_, go)| go).sum();
    let mtime = Timestamp::new(entry.stamp.mtime, entry.stamp.mtime_nanos as i32).ok();
    let mut meta = Metadata {
        mode: Some(entry.mode & 0o777 | special | kind_bits),
        mtime,
        atime: mtime,
        ctime: Timestamp::new(entry.ctime.0, entry.ctime.1 as i32).ok(),
        uid: Some(entry.stamp.uid),
        gid: Some(entry.stamp.gid),
        inode: entry.inode,
        links: if entry.kind == CapturedKind::Directory { 1 } else { entry.links },
        size: entry.size,
        ..Metadata::default()
    };
    for (at, (name, value)) in entry.xattrs.iter().enumerate() {
        // rustic does not export the type.
        let attribute = serde_json::json!({"name": String::from_utf8_lossy(name), "value": null});
        meta.extended_attributes.push(serde_json::from_value(attribute)?);
        meta.extended_attributes[at].value = Some(value.clone());
    }
    Ok(Node::new_node(entry.path.file_name().unwrap_or_default(), kind, meta))
}
