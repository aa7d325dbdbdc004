//! Where the blocks of one group are: in a file each, in packs of small ones, or in unpacked copies of trees.
//!
//! The index of packs and copies is derived from the disk when it is needed, so a crash cannot leave it stale.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rustix::io::Errno;

use crate::block::{BLOCK_BYTES, BlockHash, BlockRef};
use crate::frames::{BLOCK_REF_BYTES, decode_ref};
use crate::tree::Tree;

pub(crate) const MANIFESTS: &str = "trees";
/// A file for each block, named by its hash. Version 0.4 has all blocks here.
pub(crate) const BLOCKS: &str = "blocks";
/// Files of frames, which never change.
pub(crate) const PACKS: &str = "packs";
/// A directory `TREE.VARIANT` for each copy, with the tree in [`COPY_ROOT`].
pub(crate) const COPIES: &str = "copies";
pub(crate) const COPY_ROOT: &str = "files";

/// A position in a file.
#[derive(Clone, Debug)]
pub(crate) struct Extent {
    file: Arc<Path>,
    offset: u64,
}

/// The directory of a group, and what is known of it.
#[derive(Debug, Default)]
pub(crate) struct BlockFiles {
    pub(crate) directory: PathBuf,
    /// The copies that this process has written or checked.
    pub(crate) intact_copies: HashSet<PathBuf>,
    index: Option<HashMap<BlockHash, Vec<Extent>>>,
    /// Where each block has last matched its hash, with the modification time that the file had.
    checked: HashMap<BlockHash, (Extent, SystemTime)>,
}

impl BlockFiles {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory, ..Self::default() }
    }

    pub(crate) fn own_file(&self, hash: BlockHash) -> PathBuf {
        self.directory.join(BLOCKS).join(hash.to_string())
    }

    /// Drops the index, after packs or copies have changed, or to free memory.
    pub(crate) fn invalidate(&mut self) {
        self.index = None;
        self.checked = HashMap::new();
    }

    /// Reads and hashes a block, from anywhere but the copy `except`.
    pub(crate) fn read(&mut self, block: BlockRef, except: Option<&Path>) -> io::Result<Option<Vec<u8>>> {
        self.checked.remove(&block.hash);
        let mut extents = self.index()?.get(&block.hash).cloned().unwrap_or_default();
        extents.retain(|extent| except.is_none_or(|copy| !extent.file.starts_with(copy)));
        extents.push(Extent { file: self.own_file(block.hash).into(), offset: 0 });
        for extent in extents {
            if let Some((data, modified)) = extent.read(block)? {
                self.checked.insert(block.hash, (extent, modified));
                return Ok(Some(data));
            }
            self.intact_copies.retain(|copy| !extent.file.starts_with(copy));
        }
        Ok(None)
    }

    /// Opens the file of a block at its offset. Hashes it only if the file has changed since the last check.
    pub(crate) fn locate(&mut self, block: BlockRef) -> io::Result<Option<File>> {
        let open = |files: &Self| {
            let (extent, modified) = files.checked.get(&block.hash)?;
            let mut file = File::open(&extent.file).ok()?;
            file.seek(SeekFrom::Start(extent.offset)).ok()?;
            (file.metadata().ok()?.modified().ok()? == *modified).then_some(file)
        };
        match open(self) {
            None => Ok(self.read(block, None)?.and_then(|_| open(self))),
            found => Ok(found),
        }
    }

    fn index(&mut self) -> io::Result<&HashMap<BlockHash, Vec<Extent>>> {
        if self.index.is_none() {
            let mut index: HashMap<_, Vec<_>> = HashMap::new();
            let copies = list(&self.directory.join(COPIES))?.into_iter().map(|copy| extents_of_copy(&copy));
            let packs = list(&self.directory.join(PACKS))?.into_iter().map(|pack| extents_of_pack(&pack));
            for extents in copies.chain(packs) {
                for (block, extent) in extents? {
                    index.entry(block.hash).or_insert_with(|| Vec::with_capacity(1)).push(extent);
                }
            }
            self.index = Some(index);
        }
        Ok(self.index.get_or_insert_default())
    }

    /// Stores frames as a new pack, and returns its file.
    pub(crate) fn add_pack(&mut self, frames: &[u8]) -> io::Result<File> {
        fs::create_dir_all(self.directory.join(PACKS))?;
        let mut pack = tempfile::NamedTempFile::with_prefix_in("pack-", self.directory.join(PACKS))?;
        pack.write_all(frames)?;
        if let Some(index) = &mut self.index {
            for (block, extent) in extents_of_pack(pack.path())? {
                index.entry(block.hash).or_default().push(extent);
            }
        }
        Ok(pack.keep()?.0)
    }

    /// Removes the blocks that are not `wanted` from their files and packs.
    pub(crate) fn retain(&mut self, wanted: impl Fn(&BlockHash) -> bool) -> io::Result<()> {
        self.invalidate();
        for file in list(&self.directory.join(BLOCKS))? {
            let hash = blake3::Hash::from_hex(file.file_name().unwrap_or_default().as_encoded_bytes());
            if !hash.is_ok_and(|hash| wanted(&BlockHash(hash.into()))) {
                fs::remove_file(file)?;
            }
        }
        for pack in list(&self.directory.join(PACKS))? {
            let extents = extents_of_pack(&pack)?;
            if extents.iter().all(|(block, _)| wanted(&block.hash)) {
                continue;
            }
            let mut frames = Vec::new();
            for (block, extent) in extents.iter().filter(|(block, _)| wanted(&block.hash)) {
                if let Some((data, _)) = extent.read(*block)? {
                    crate::frames::write_frame(&mut frames, block.hash, &data)?;
                }
            }
            if !frames.is_empty() {
                self.add_pack(&frames)?.sync_all()?;
                File::open(self.directory.join(PACKS))?.sync_all()?;
            }
            fs::remove_file(pack)?;
        }
        Ok(())
    }
}

impl Extent {
    /// Returns the block and the modification time of its file; `None` if something else is here.
    pub(crate) fn read(&self, block: BlockRef) -> io::Result<Option<(Vec<u8>, SystemTime)>> {
        let read = File::open(&self.file).and_then(|file| {
            let modified = file.metadata()?.modified()?;
            let mut data = vec![0; block.bytes as usize];
            file.read_exact_at(&mut data, self.offset).map(|()| (data, modified))
        });
        Ok(unless_lost(read)?.filter(|(data, _)| block.matches(data)))
    }
}

/// Reads the heads of the frames in a pack, up to the first damaged one.
fn extents_of_pack(pack: &Path) -> io::Result<Vec<(BlockRef, Extent)>> {
    let mut input = BufReader::new(File::open(pack)?);
    let mut next = Extent { file: pack.into(), offset: BLOCK_REF_BYTES as u64 };
    let mut head = [0; BLOCK_REF_BYTES];
    let mut extents = Vec::new();
    while let Some(Ok(block)) = unless_lost(input.read_exact(&mut head))?.map(|()| decode_ref(&head)) {
        extents.push((block, next.clone()));
        input.seek_relative(block.bytes.into())?;
        next.offset += BLOCK_REF_BYTES as u64 + u64::from(block.bytes);
    }
    Ok(extents)
}

/// Returns where a copy should have each distinct block.
pub(crate) fn extents_of_copy(copy: &Path) -> io::Result<Vec<(BlockRef, Extent)>> {
    let tree = read_tree(&manifest_of(copy))?;
    let mut seen = HashSet::from([BlockHash::HOLE]);
    let mut extents = Vec::new();
    for entry in tree.iter().flat_map(Tree::entries) {
        let file: Arc<Path> = PathBuf::from_iter(copy.join(COPY_ROOT).iter().chain(&entry.path)).into();
        for (block, number) in entry.blocks().zip(0..).filter(|(block, _)| seen.insert(block.hash)) {
            extents.push((block, Extent { file: file.clone(), offset: number * BLOCK_BYTES }));
        }
    }
    Ok(extents)
}

pub(crate) fn manifest_of(copy: &Path) -> PathBuf {
    copy.parent().unwrap_or(copy).with_file_name(MANIFESTS).join(copy.file_stem().unwrap_or_default())
}

/// Reads a manifest; `None` if it is missing or damaged.
pub(crate) fn read_tree(path: &Path) -> io::Result<Option<Tree>> {
    let manifest =
        unless_lost(fs::read(path))?.filter(|manifest| path.ends_with(Tree::id_of(manifest).to_string()));
    manifest.map(|manifest| Tree::decode(&manifest)).transpose()
}

/// Returns `None` for data that does not exist, or that the disk has lost.
pub(crate) fn unless_lost<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => Ok(None),
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::IO | Errno::NAMETOOLONG)) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

pub(crate) fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}
