//! Files that have only got another path, so that a mirror renames them instead of storing them twice.
//!
//! Trees know files by their paths. So both sides first apply the moves to the old tree ([`Tree::with_moves`]), and then compare that
//! with the new one as usual. A move is only a guess at where the old blocks of a file are: a wrong one costs transfer, and changes
//! nothing in the result.
//!
//! The mirror has to survive a crash at any point. Before it commits a snapshot, it [`park`]s a further name of each such file in
//! its journal. The replay begins with [`rearrange`], which needs nothing but those names, and so can be repeated.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use fs_tree::handle::{look_at, look_below, sync_file_system};
use serde::{Deserialize, Serialize};

use crate::block::invalid;
use crate::edits::{decode, encode};
use crate::frames::BlockReader;
use crate::tree::{Tree, TreeEntry, TreeEntryKind, path_bytes};
use crate::write::{WriteOptions, allow_changes, hard_link, write_tree};

/// Beside the parked files, whose names are their positions in it.
const LIST: &str = "list";

/// A file of an old tree that has another path in the new one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileMove {
    /// Its position in the old tree.
    pub(crate) from: usize,
    #[serde(with = "path_bytes")]
    pub(crate) to: PathBuf,
}

impl Tree {
    /// Returns the tree with these files at their new paths, without whatever was in their way.
    pub fn with_moves(&self, moves: &[FileMove]) -> io::Result<Self> {
        let arrivals = self.arrivals(moves)?;
        let sources = BTreeSet::from_iter(moves.iter().map(|moved| &*self.entries()[moved.from].path));
        if sources.len() < moves.len() {
            return Err(invalid("a file is moved twice"));
        }
        self.with_arrivals(&arrivals, |path| sources.contains(path))
    }

    /// Returns the moved files at their new paths. They have no stamps, so that all their metadata is written again.
    fn arrivals(&self, moves: &[FileMove]) -> io::Result<Vec<TreeEntry>> {
        let arrival = |moved: &FileMove| match self.entries().get(moved.from) {
            Some(old @ TreeEntry { kind: TreeEntryKind::File { size: 1.., .. }, .. }) => {
                Ok(TreeEntry { path: moved.to.clone(), stamp: None, ..old.clone() })
            }
            _ => Err(invalid("what is moved is no file")),
        };
        moves.iter().map(arrival).collect()
    }

    fn with_arrivals(&self, arrivals: &[TreeEntry], has_left: impl Fn(&Path) -> bool) -> io::Result<Self> {
        let targets = BTreeSet::from_iter(arrivals.iter().map(|entry| &*entry.path));
        let directories = BTreeSet::from_iter(targets.iter().flat_map(|path| path.ancestors().skip(1)));

        let is_in_the_way = |entry: &TreeEntry| {
            entry.path.ancestors().any(|path| targets.contains(path))
                || entry.kind != TreeEntryKind::Directory && directories.contains(&*entry.path)
        };
        let mut gone = BTreeSet::new();
        for entry in self.entries() {
            let has_lost_its_file =
                matches!(&entry.kind, TreeEntryKind::HardLink { target } if gone.contains(&**target));
            if has_left(&entry.path) || is_in_the_way(entry) || has_lost_its_file {
                gone.insert(&*entry.path);
            }
        }
        let rest = self.without(|path| gone.contains(path))?;

        let directory = |path: &Path| TreeEntry {
            path: path.to_owned(),
            kind: TreeEntryKind::Directory,
            mode: 0o700,
            stamp: None,
        };
        let all =
            directories.into_iter().map(directory).chain(rest.entries().iter().chain(arrivals).cloned());
        let by_path = BTreeMap::from_iter(all.map(|entry| (entry.path.clone(), entry)));
        rest.with_entries(by_path.into_values().collect())
    }
}

/// Gives each moved file of `directory`, which contains `old`, a further name in the new directory `parking`.
pub fn park(directory: &Path, old: &Tree, moves: &[FileMove], parking: &Path) -> io::Result<()> {
    let arrivals = old.arrivals(moves)?;
    fs::create_dir(parking)?;
    let (root, place) = (look_at(directory)?, look_at(parking)?);

    for (position, moved) in moves.iter().enumerate() {
        let file = look_below(&root, &old.entries()[moved.from].path)?;
        allow_changes(&file, false)?;
        hard_link(&file, &place, position.to_string().as_ref())?;
    }
    fs::write(parking.join(LIST), encode(&arrivals)?)?;
    sync_file_system(&place)
}

/// Puts the parked files at their new paths in `directory`, which contains `present`. Returns the `previous` for [`write_tree`].
///
/// After a crash they may have some of their new blocks already. Those are simply written again.
pub fn rearrange(directory: &Path, present: Tree, parking: &Path) -> io::Result<Tree> {
    let arrivals: Vec<TreeEntry> = match File::open(parking.join(LIST)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(present),
        list => decode(list?)?,
    };
    let parked = Vec::from_iter((0..arrivals.len()).map(|position| parking.join(position.to_string())));
    let inodes =
        parked.iter().map(|path| Ok(path.symlink_metadata()?.ino())).collect::<io::Result<HashSet<_>>>()?;

    // They keep no other name, or a write to that would change them.
    let (root, mut names) = (look_at(directory)?, BTreeSet::new());
    for entry in present.entries().iter().filter(|entry| matches!(entry.kind, TreeEntryKind::File { .. })) {
        if inodes.contains(&look_below(&root, &entry.path)?.metadata()?.ino()) {
            names.insert(&*entry.path);
        }
    }
    let rearranged = present.with_arrivals(&arrivals, |path| names.contains(path))?;

    let targets = BTreeSet::from_iter(arrivals.iter().map(|entry| &*entry.path));
    let cleared = rearranged.without(|path| targets.contains(path))?;
    let options = WriteOptions { previous: Some(&present), ..WriteOptions::default() };
    write_tree(directory, &cleared, options, &mut BlockReader::new(io::empty()))?;

    for (entry, parked) in arrivals.iter().zip(parked) {
        let parent = look_below(&root, entry.path.parent().unwrap_or(Path::new("")))?;
        allow_changes(&parent, true)?;
        hard_link(&look_at(&parked)?, &parent, entry.path.file_name().unwrap_or_default())?;
    }
    Ok(rearranged)
}

/// Removes what [`park`] has created, if it exists.
pub fn unpark(parking: &Path) -> io::Result<()> {
    if !parking.try_exists()? {
        return Ok(());
    }
    // A crash must not leave the list without its files.
    if parking.join(LIST).try_exists()? {
        fs::remove_file(parking.join(LIST))?;
        File::open(parking)?.sync_all()?;
    }
    fs::remove_dir_all(parking)
}
