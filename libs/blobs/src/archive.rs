//! Turns a tar archive into a tree, and back.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};

use spec::limits::BLOCK_BYTES_MAX;
use tar::{EntryType, Header};

use crate::block::{BLOCK_BYTES, BlockHash, BlockRef, BlockSource, invalid};
use crate::scan::{BlockPlace, Scan};
use crate::tree::{Tree, TreeEntry, TreeEntryKind, check_count};

/// Reads a tar archive, without owners and times. Its blocks are kept in `spool`, an empty file.
pub fn scan_tar(tar: impl Read, spool: File) -> io::Result<Scan> {
    let directory = |path: &Path| TreeEntry {
        path: path.to_owned(),
        kind: TreeEntryKind::Directory,
        mode: 0o755,
        stamp: None,
    };
    let mut entries = BTreeMap::from([(PathBuf::new(), directory(Path::new("")))]);
    let mut spool = BlockSpool { file: spool, length: 0, places: HashMap::new() };
    let (mut archive, mut skipped) = (tar::Archive::new(tar), Vec::new());
    for entry in archive.entries()? {
        let mut entry = entry?;
        let (path, mode) = (relative(&entry.path()?)?, entry.header().mode()? & 0o777);
        let target = entry.link_name()?.unwrap_or_default().into_owned();
        let kind = match entry.header().entry_type() {
            EntryType::Directory => TreeEntryKind::Directory,
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                let size = entry.size();
                spool.add_file(&mut entry, size)?
            }
            EntryType::Symlink => TreeEntryKind::Symlink { target },
            EntryType::Link => match entries.get(&relative(&target)?) {
                Some(original) => original.kind.clone(),
                None => return Err(invalid(format!("{path:?} is a link to a file that the archive lacks"))),
            },
            _ => {
                skipped.push(path);
                continue;
            }
        };
        for parent in path.ancestors().skip(1) {
            entries.entry(parent.to_owned()).or_insert_with(|| directory(parent));
        }
        entries.insert(path.clone(), TreeEntry { path, kind, mode, stamp: None });
        check_count(entries.len())?;
    }
    // The writer may report an error only after the padding, or fail if nobody reads that.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    let mut scan = Scan::spooled(Tree::new(entries.into_values().collect())?, spool.file, spool.places);
    scan.skipped = skipped;
    Ok(scan)
}

fn relative(path: &Path) -> io::Result<PathBuf> {
    let names = path.components().filter(|part| *part != Component::CurDir).map(|part| match part {
        Component::Normal(name) => Ok(name),
        _ => Err(invalid(format!("{path:?} leads out of the archive"))),
    });
    names.collect()
}

/// The distinct blocks of an archive, one after the other.
struct BlockSpool {
    file: File,
    length: u64,
    places: HashMap<BlockHash, BlockPlace>,
}

impl BlockSpool {
    fn add_file(&mut self, content: &mut impl Read, size: u64) -> io::Result<TreeEntryKind> {
        let (mut blocks, mut buffer) = (Vec::new(), vec![0; size.min(BLOCK_BYTES) as usize]);
        for start in (0..size).step_by(BLOCK_BYTES_MAX) {
            let data = &mut buffer[..(size - start).min(BLOCK_BYTES) as usize];
            content.read_exact(data)?;
            let hash = BlockHash::of(data);
            if hash != BlockHash::HOLE
                && let Entry::Vacant(place) = self.places.entry(hash)
            {
                self.file.write_all_at(data, self.length)?;
                // The root's empty path leads to the spool itself.
                place.insert(BlockPlace { entry: 0, offset: self.length });
                self.length += data.len() as u64;
            }
            blocks.push(hash);
        }
        Ok(TreeEntryKind::File { size, blocks })
    }
}

/// Writes what is in a directory's tree as a tar archive, without owners and times.
pub fn write_tar(tree: &Tree, source: &mut impl BlockSource, out: impl Write) -> io::Result<()> {
    if tree.is_file() {
        return Err(io::Error::new(ErrorKind::NotADirectory, "the tree is a single file"));
    }
    let mut archive = tar::Builder::new(out);
    for entry in &tree.entries()[1..] {
        let (kind, size) = match &entry.kind {
            TreeEntryKind::Directory => (EntryType::Directory, 0),
            TreeEntryKind::File { size, .. } => (EntryType::Regular, *size),
            TreeEntryKind::Symlink { .. } => (EntryType::Symlink, 0),
            TreeEntryKind::HardLink { .. } => (EntryType::Link, 0),
        };
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_mode(entry.mode & 0o777);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        if let TreeEntryKind::Symlink { target } | TreeEntryKind::HardLink { target } = &entry.kind {
            archive.append_link(&mut header, &entry.path, target)?;
        } else {
            let content =
                BlocksOfFile { blocks: entry.blocks(), source: &mut *source, current: Cursor::default() };
            archive.append_data(&mut header, &entry.path, content)?;
        }
    }
    archive.into_inner()?.flush()
}

/// Reads the blocks of a file.
struct BlocksOfFile<'a, I, S> {
    blocks: I,
    source: &'a mut S,
    current: Cursor<Vec<u8>>,
}

impl<I: Iterator<Item = BlockRef>, S: BlockSource> Read for BlocksOfFile<'_, I, S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.position() == self.current.get_ref().len() as u64
            && let Some(block) = self.blocks.next()
        {
            self.current = Cursor::new(match block.hash {
                BlockHash::HOLE => vec![0; block.bytes as usize],
                _ => self.source.read_block(block)?.ok_or_else(|| block.missing())?,
            });
        }
        self.current.read(buffer)
    }
}
