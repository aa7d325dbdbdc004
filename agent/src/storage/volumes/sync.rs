//! Applies a client's edits to a shared volume that tasks may be using.
//!
//! Where they replace what tasks have written, the old files first become a copy that is set aside. That is made of hard links, so it
//! takes no time, and it also gets what a task writes to an open file until it is stopped.

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use base::ids::TaskId;
use base::limits::MANIFEST_BYTES_MAX;
use blobs::edits::{self, EditList, Fingerprint};
use rustix::fs::OFlags;
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::{CopyLabel, TaskWrites};
use system::disk_space::DiskSpace;
use system::files;
use transfer::SyncStep;

use super::copies::label_path;
use super::open_files::is_open_for_writing;
use crate::host::free_space::{SpaceNeed, check_space};
use crate::sandbox::ConfinedDir;

/// The record of the last edit. It is beside the volume, so moves and backups take it along, and no task sees it.
pub(super) const RECORD: &str = ".sync";

/// Most paths that the label of a copy names.
const PATHS_LISTED_MAX: usize = 10;

/// Answers a step for the shared volume with this key, which is in the directory `copy`.
pub(super) fn answer(
    copy: &Path,
    key: &VolumeKey,
    step: SyncStep,
    input: &mut dyn Read,
) -> io::Result<Vec<u8>> {
    let name = key.shared_name().ok_or_else(|| io::Error::other("only shared volumes can be edited"))?;
    super::check_not_superseded(copy)?;
    let volume = copy.join(name);
    match step {
        SyncStep::Record => read_record(copy),
        SyncStep::Compare => {
            let paths: Vec<OsString> = edits::decode(input)?;
            let found = paths.iter().map(|path| Fingerprint::of(&volume, Path::new(path)));
            edits::encode(&found.collect::<io::Result<Vec<_>>>()?)
        }
        SyncStep::Edit => {
            edit(copy, &volume, input, |list| refuse_open_files(&volume, list)).map(|()| Vec::new())
        }
        SyncStep::Replace { writer } => {
            edit(copy, &volume, input, |list| set_aside(copy, key, writer, list)).map(|()| Vec::new())
        }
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
fn edit(
    copy: &Path,
    volume: &Path,
    input: &mut dyn Read,
    before_changes: impl FnOnce(&EditList) -> io::Result<()>,
) -> io::Result<()> {
    let list: EditList = edits::decode(&mut *input)?;
    if edits::short_hash(&read_record(copy)?) != list.based_on {
        return Err(io::Error::other("somebody else has just edited the volume; try again"));
    }
    let staged = copy.with_added_extension("edits");
    let _left_by_a_crash = fs::remove_dir_all(&staged);
    files::make_dir(&staged, files::PRIVATE)?;
    let admit = |_: &Path, bytes| check_space(DiskSpace::of(copy)?, SpaceNeed { bytes, files: 1 });
    let applied = blobs::unpack_tar(input, &staged, admit)
        .and_then(|()| list.apply(volume, &staged, || before_changes(&list)));
    let recorded = applied.and_then(|()| {
        files::write_atomic(&staged.join(RECORD), &list.record, true)?;
        fs::rename(staged.join(RECORD), copy.join(RECORD))
    });
    recorded.and(fs::remove_dir_all(&staged))
}

/// What a task writes to a file that has been replaced under it is lost.
fn refuse_open_files(volume: &Path, list: &EditList) -> io::Result<()> {
    match list.find_replaced(volume, is_open_for_writing)? {
        Some(path) => Err(io::Error::other(format!(
            "a task has {} open for writing. Run `clusterctl compose stop` first",
            path.display()
        ))),
        None => Ok(()),
    }
}

/// Makes a copy of the files that `list` replaces or deletes. It is listed only once it is complete, and is on disk before they go.
fn set_aside(copy: &Path, volume: &VolumeKey, writer: TaskId, list: &EditList) -> io::Result<()> {
    let name = volume.shared_name().unwrap_or_default();
    let gathered = copy.with_added_extension("replaced");
    let _left_by_a_crash = fs::remove_dir_all(&gathered);
    files::make_dir(&gathered, files::PRIVATE)?;
    files::make_dir(&gathered.join(name), files::PRIVATE)?;
    let paths = list.keep_replaced(&copy.join(name), &gathered.join(name))?;
    if paths.is_empty() {
        return fs::remove_dir_all(&gathered);
    }

    // With an owner of its own, it never passes for a whole copy of the volume.
    let key =
        VolumeKey { owner: format!("files:{}", volume.owner_id()), member: uuid::Uuid::new_v4().to_string() };
    let directory = copy.with_file_name(key.directory_name());
    let paths = paths.iter().take(PATHS_LISTED_MAX).map(|path| path.display().to_string()).collect();
    let writes = Some(TaskWrites { task: writer, paths });
    let label = CopyLabel { key: Some(key), writes, ..CopyLabel::default() };
    files::write_atomic(&label_path(&directory), &serde_json::to_vec(&label)?, true)?;
    fs::rename(&gathered, &directory)?;
    fs::File::open(copy.parent().unwrap_or(copy))?.sync_all()
}
