//! Applies a client's edits to a shared volume that tasks may be using.

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use base::limits::MANIFEST_BYTES_MAX;
use blobs::edits::{self, EditList, Fingerprint};
use rustix::fs::OFlags;
use system::disk_space::DiskSpace;
use system::files;
use transfer::SyncStep;

use crate::host::free_space::{SpaceNeed, check_space};
use crate::sandbox::ConfinedDir;

/// The record of the last edit. It is beside the volume, so moves and backups take it along, and no task sees it.
pub(super) const RECORD: &str = ".sync";

/// Answers a step for the volume `name` in the directory `copy`.
pub(super) fn answer(copy: &Path, name: &str, step: SyncStep, input: &mut dyn Read) -> io::Result<Vec<u8>> {
    super::check_not_superseded(copy)?;
    let volume = copy.join(name);
    match step {
        SyncStep::Record => read_record(copy),
        SyncStep::Compare => {
            let paths: Vec<OsString> = edits::decode(input)?;
            let found = paths.iter().map(|path| Fingerprint::of(&volume, Path::new(path)));
            edits::encode(&found.collect::<io::Result<Vec<_>>>()?)
        }
        SyncStep::Edit => edit(copy, &volume, input).map(|()| Vec::new()),
    }
}

fn read_record(copy: &Path) -> io::Result<Vec<u8>> {
    let mut record = Vec::new();
    // A restored archive may have anything under this name.
    match ConfinedDir::open(copy)?.open_file(Path::new(RECORD), OFlags::RDONLY) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(record),
        file => file?.take(MANIFEST_BYTES_MAX as u64).read_to_end(&mut record).map(|_| record),
    }
}

/// The record comes last: after an interruption the next client finds the same edits, some of them done.
fn edit(copy: &Path, volume: &Path, input: &mut dyn Read) -> io::Result<()> {
    let list: EditList = edits::decode(&mut *input)?;
    if edits::short_hash(&read_record(copy)?) != list.based_on {
        return Err(io::Error::other("somebody else has just edited the volume; try again"));
    }
    let staged = copy.with_added_extension("edits");
    let _left_by_a_crash = fs::remove_dir_all(&staged);
    files::make_dir(&staged, files::PRIVATE)?;
    let admit = |_: &Path, bytes| check_space(DiskSpace::of(copy)?, SpaceNeed { bytes, files: 1 });
    let applied = blobs::unpack_tar(input, &staged, admit).and_then(|()| list.apply(volume, &staged));
    let recorded = applied.and_then(|()| {
        files::write_atomic(&staged.join(RECORD), &list.record, true)?;
        fs::rename(staged.join(RECORD), copy.join(RECORD))
    });
    recorded.and(fs::remove_dir_all(&staged))
}
