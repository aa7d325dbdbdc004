//! Sets aside what a mirror had in a volume that has become empty. That may be a spool, or a database that has lost its files.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use blobs::Tree;
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::{CopyLabel, EmptiedVolumes, ReleaseGround};
use system::files;
use tracing::{info, warn};

use super::copies::read_label;
use super::{Volumes, locked};

impl Volumes {
    /// Moves the volumes that `new` leaves empty out of a mirror that contains `old`, unless they had no files. Returns their names.
    ///
    /// The copy is named after the committed `journal`, so after a crash the replay moves the remaining volumes to the same one.
    pub(super) fn set_emptied_aside<'a>(
        &self,
        mirror: &Path,
        journal: &OsStr,
        old: &'a Tree,
        new: &Tree,
    ) -> io::Result<BTreeSet<&'a OsStr>> {
        let still_filled = filled(new);
        let names =
            Vec::from_iter(filled(old).difference(&still_filled).map(|name| name.display().to_string()));
        if names.is_empty() {
            return Ok(BTreeSet::new());
        }
        let (mut moved, mut bytes) = (BTreeSet::new(), 0);
        for entry in old.entries() {
            if let Some(volume) = entry.path.iter().next().filter(|volume| !still_filled.contains(volume)) {
                moved.insert(volume);
                bytes += entry.blocks().map(|block| u64::from(block.bytes)).sum::<u64>();
            }
        }
        let of = read_label(mirror).key.ok_or_else(|| io::Error::other("the mirror has no label"))?;
        let key = VolumeKey { member: format!("{}.{}", of.member, journal.display()), ..of.clone() };
        let (copy, progress) = (self.path(&key), self.progress_of(&key));
        let _no_release_meanwhile = locked(&progress);
        let emptied = EmptiedVolumes { names, bytes, is_whole: still_filled.is_empty() };
        if !copy.try_exists()? {
            let emptied = Some(emptied.clone());
            self.write_label(
                &copy,
                &CopyLabel { key: Some(key.clone()), is_superseded: true, emptied, ..CopyLabel::default() },
            )?;
            files::make_dir(&copy, files::PRIVATE)?;
            File::open(&self.root)?.sync_all()?;
        }
        moved.iter().try_for_each(|volume| fs::rename(mirror.join(volume), copy.join(volume)))?;
        File::open(&copy)?.sync_all()?;
        self.changed.notify_one();
        info!(mirror = %of, volumes = ?emptied.names, bytes, "volumes have become empty; their last content is set aside");
        if let Err(error) = self.thin_out(&of, &key, &emptied.names) {
            warn!(mirror = %of, %error, "deleting earlier contents of emptied volumes failed");
        }
        Ok(moved)
    }

    /// A spool is emptied again and again, so only the largest of its earlier contents stays beside the `latest`.
    fn thin_out(&self, mirror: &VolumeKey, latest: &VolumeKey, names: &[String]) -> io::Result<()> {
        let mut earlier = self.inventory(0.0)?.copies;
        earlier.retain(|copy| {
            copy.is_of(mirror)
                && copy.label.key.as_ref() != Some(latest)
                && copy.label.emptied.as_ref().is_some_and(|emptied| emptied.names == names)
        });
        earlier.sort_by_key(|copy| copy.label.emptied.as_ref().map(|emptied| emptied.bytes));
        earlier.pop();
        earlier.iter().try_for_each(|copy| {
            self.release(&self.root.join(&copy.directory), ReleaseGround::Redundant, None)
        })
    }
}

/// Returns the volumes that have anything in them.
fn filled(tree: &Tree) -> BTreeSet<&OsStr> {
    tree.entries().iter().filter_map(|entry| entry.path.parent()?.iter().next()).collect()
}
