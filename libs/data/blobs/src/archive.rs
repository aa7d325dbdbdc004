//! Turns a tar archive into a tree, and back.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use fs_tree::tar_format::{END_OF_ARCHIVE, plain_header, write_entry};
use tar::EntryType;

use crate::block::{BLOCK_BYTES, BlockHash, BlockRef, BlockSource, invalid};
use crate::limits::BLOCK_BYTES_MAX;
use crate::scan::{BlockPlace, Scan};
use crate::tar_reader::{TarEntry, TarKind, TarReader};
use crate::tree::{Tree, TreeEntry, TreeEntryKind, check_count, check_manifest};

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
    let (mut reader, mut skipped, mut list_bytes) = (TarReader::new(tar), Vec::new(), 0_usize);
    // Holes, links and implied directories take far more memory than bytes of the archive.
    let mut reserve = |bytes: usize| {
        list_bytes = list_bytes.saturating_add(bytes);
        check_manifest(list_bytes)
    };
    while let Some(TarEntry { path, kind, mode, .. }) = reader.next_entry()? {
        reserve(path.as_os_str().len() + 1)?;
        let kind = match kind {
            TarKind::Directory => TreeEntryKind::Directory,
            TarKind::File(size) => {
                reserve(size.div_ceil(BLOCK_BYTES) as usize * size_of::<BlockHash>())?;
                spool.add_file(&mut reader, size)?
            }
            TarKind::Symlink(target) => {
                reserve(target.as_os_str().len())?;
                TreeEntryKind::Symlink { target }
            }
            TarKind::HardLink(target) => match entries.get(&target) {
                Some(original) => {
                    reserve(match &original.kind {
                        TreeEntryKind::Symlink { target } => target.as_os_str().len(),
                        _ => original.blocks().count() * size_of::<BlockHash>(),
                    })?;
                    original.kind.clone()
                }
                None => return Err(invalid(format!("{path:?} is a link to a file that the archive lacks"))),
            },
            TarKind::Special(_) => {
                skipped.push(path);
                check_count(skipped.len())?;
                continue;
            }
        };
        for parent in path.ancestors().skip(1) {
            if !entries.contains_key(parent) {
                reserve(parent.as_os_str().len())?;
                entries.insert(parent.to_owned(), directory(parent));
            }
        }
        entries.insert(path.clone(), TreeEntry { path, kind, mode: mode & 0o777, stamp: None });
        check_count(entries.len())?;
    }
    let mut scan = Scan::spooled(Tree::new(entries.into_values().collect())?, spool.file, spool.places);
    scan.skipped = skipped;
    Ok(scan)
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
pub fn write_tar(tree: &Tree, source: &mut impl BlockSource, mut out: impl Write) -> io::Result<()> {
    if tree.is_file() {
        return Err(io::Error::new(ErrorKind::NotADirectory, "the tree is a single file"));
    }
    for entry in &tree.entries()[1..] {
        let (kind, size, target) = match &entry.kind {
            TreeEntryKind::Directory => (EntryType::Directory, 0, Path::new("")),
            TreeEntryKind::File { size, .. } => (EntryType::Regular, *size, Path::new("")),
            TreeEntryKind::Symlink { target } => (EntryType::Symlink, 0, target.as_path()),
            TreeEntryKind::HardLink { target } => (EntryType::Link, 0, target.as_path()),
        };
        let content =
            BlocksOfFile { blocks: entry.blocks(), source: &mut *source, current: Cursor::default() };
        write_entry(&mut out, plain_header(kind, entry.mode, size), &entry.path, target, content)?;
    }
    out.write_all(END_OF_ARCHIVE)?;
    out.flush()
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
