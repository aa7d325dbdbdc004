//! A directory of the machine: whether Gantry may copy it, and how its files move to a copy and back.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use fs_tree::handle::{is_gone, look_at, look_below, look_in, naming, path_of, sync_file_system};
use fs_tree::metadata::{FileMetadata, read_xattrs};
use rustix::fs::Timespec;
use spec::task::host_paths::{HostPathObstacle, HostPlace, is_of_system, overlap};
use system::disk_space::DiskSpace;

use crate::host::free_space::{SpaceNeed, check_space};
use crate::storage::volumes::Volumes;

/// File systems that other machines write to as well. Most of those in user space are such too.
const NETWORK_TYPES: [&str; 12] =
    ["9p", "afs", "beegfs", "ceph", "cifs", "gfs2", "gpfs", "lustre", "nfs", "nfs4", "ocfs2", "smb3"];
const LOCAL_FUSE_TYPES: [&str; 3] = ["fuse.bindfs", "fuse.fuse-overlayfs", "fuse.mergerfs"];

/// A directory without an obstacle. It need not exist.
pub(super) struct HostDirectory {
    /// It has no links. One that a task plants later is not followed.
    path: PathBuf,
}

impl HostDirectory {
    /// Resolves a place, and looks for obstacles. `volumes` is the directory of the agent's volumes.
    pub(super) fn find(place: &HostPlace, volumes: &Path) -> io::Result<Result<Self, HostPathObstacle>> {
        let mounts = String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?).into_owned();
        // A share whose server is away would not answer the calls below.
        if obstacle_among(&mounts, &place.path) == Some(HostPathObstacle::NetworkShare) {
            return Ok(Err(HostPathObstacle::NetworkShare));
        }
        let rest = place.path.strip_prefix(&place.trusted).map_err(io::Error::other)?;
        let path: PathBuf = resolved(&place.trusted)?.iter().chain(rest).collect();

        if is_of_system(&path) || path.components().any(|part| part == Component::ParentDir) {
            return Ok(Err(HostPathObstacle::System));
        }
        if overlap(&path, &resolved(volumes.parent().unwrap_or(volumes))?) {
            return Ok(Err(HostPathObstacle::AgentDirectory));
        }
        if let Some(obstacle) = obstacle_among(&mounts, &path) {
            return Ok(Err(obstacle));
        }
        let directory = Self { path };
        match directory.open() {
            Err(error) if error.kind() == ErrorKind::NotADirectory => Ok(Err(HostPathObstacle::NoDirectory)),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(Ok(directory)),
        }
    }

    /// Returns a handle of it.
    pub(super) fn open(&self) -> io::Result<File> {
        let named = naming(&self.path, Path::new(""));
        let below_root = self.path.strip_prefix("/").map_err(io::Error::other)?;
        let handle = look_below(&look_at(Path::new("/"))?, below_root).map_err(&named)?;
        if handle.metadata()?.is_dir() { Ok(handle) } else { Err(named(ErrorKind::NotADirectory.into())) }
    }

    pub(super) fn exists(&self) -> bool {
        self.open().is_ok()
    }

    pub(super) fn is_empty(&self) -> io::Result<bool> {
        match self.open() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
            handle => is_empty(&path_of(&handle?)),
        }
    }

    /// Whether a path that begins like this one leads somewhere else.
    pub(super) fn is_left_by(&self, part: &Path) -> bool {
        part.canonicalize().is_ok_and(|found| !found.starts_with(&self.path))
    }

    fn name(&self) -> &OsStr {
        self.path.file_name().unwrap_or_default()
    }

    /// Returns a handle of the directory above it, and creates that if it is missing, as Docker would.
    fn parent(&self) -> io::Result<File> {
        let mut parent = look_at(Path::new("/"))?;
        for name in self.path.parent().into_iter().flatten().skip(1) {
            let _exists_or_fails_below = fs::create_dir(path_of(&parent).join(name));
            parent = look_in(&parent, name).map_err(naming(&self.path, Path::new("")))?;
        }
        Ok(parent)
    }

    /// Moves its files to `volume`, an empty or missing directory in a copy. That gets all of them in one step.
    pub(super) fn move_to(&self, volume: &Path, volumes: &Volumes) -> io::Result<()> {
        let handle = match self.open() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            handle => handle?,
        };
        let parent = self.parent()?;
        if fs::rename(path_of(&parent).join(self.name()), volume).is_ok() {
            return sync_file_system(&parent);
        }

        // It is on another file system, or a mount point.
        let scratch = volumes.scratch()?;
        let whole = scratch.path().join("whole");
        fs::create_dir(&whole)?;
        copy_directory(&handle, &look_at(&whole)?).map_err(naming(&self.path, Path::new("")))?;
        fs::rename(&whole, volume)?;
        sync_file_system(&look_at(volume)?)?;
        clear(&handle)
    }

    /// Fills it, while it is empty or missing, with the files of `volume`. That loses all of them in one step, at the end.
    pub(super) fn take_from(&self, volume: &Path, volumes: &Volumes) -> io::Result<()> {
        let parent = self.parent()?;
        let place = path_of(&parent).join(self.name());
        if fs::rename(volume, &place).is_ok() {
            return sync_file_system(&parent);
        }

        let _exists_or_fails_below = fs::create_dir(&place);
        let handle = self.open()?;
        if !self.is_empty()? {
            return Err(io::Error::other(format!("something else writes to {}", self.path.display())));
        }
        if let Err(error) = copy_directory(&look_at(volume)?, &handle) {
            // The files from before need the room to come back.
            clear(&handle)?;
            return Err(naming(&self.path, Path::new(""))(error));
        }
        let scratch = volumes.scratch()?;
        fs::rename(volume, scratch.path().join("taken"))?;
        sync_file_system(&look_at(scratch.path())?)
    }
}

/// Whether a directory has no entry, or is missing.
pub(super) fn is_empty(directory: &Path) -> io::Result<bool> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        entries => Ok(entries?.next().is_none()),
    }
}

/// Follows the links of a path, as far as it exists.
fn resolved(path: &Path) -> io::Result<PathBuf> {
    let error = match path.canonicalize() {
        Err(error) if is_gone(&error) => error,
        found => return found,
    };
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Err(error) };
    match fs::read_link(path) {
        // Its target was deleted, or a crash has left it between two renames. A loop would have been another error.
        Ok(target) => resolved(&parent.join(target)),
        Err(_) => Ok(resolved(parent)?.join(name)),
    }
}

/// Judges a path by the text of `/proc/self/mountinfo`.
pub(super) fn obstacle_among(mounts: &str, path: &Path) -> Option<HostPathObstacle> {
    let (mut own, mut has_mounts) = ((PathBuf::new(), ""), false);
    for line in mounts.lines() {
        let Some((fields, details)) = line.split_once(" - ") else { continue };
        let Some(point) = fields.split(' ').nth(4) else { continue };
        let point = PathBuf::from(point.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\"));
        if !path.starts_with(&point) {
            has_mounts |= point.starts_with(path);
        } else if point.starts_with(&own.0) {
            own = (point, details.split(' ').next().unwrap_or_default());
        }
    }

    let (_, kind) = own;
    if NETWORK_TYPES.contains(&kind) || kind.starts_with("fuse.") && !LOCAL_FUSE_TYPES.contains(&kind) {
        return Some(HostPathObstacle::NetworkShare);
    }
    has_mounts.then_some(HostPathObstacle::HasMounts)
}

/// Copies a directory exactly into an empty one, and syncs that. It goes through an archive, which may have any number of files.
fn copy_directory(from: &File, to: &File) -> io::Result<()> {
    let (source, target) = (path_of(from), path_of(to));
    let admit = |_: &Path, bytes| check_space(DiskSpace::of(&target)?, SpaceNeed { bytes, files: 1 });
    let (reader, writer) = io::pipe()?;
    std::thread::scope(|scope| {
        let packing = scope.spawn(move || {
            let mut out = BufWriter::new(writer);
            blobs::pack_tar(&source, &mut out).and_then(|()| out.flush())
        });
        let unpacked = blobs::unpack_tar(BufReader::new(reader), &target, admit);
        match packing.join() {
            Ok(Err(error)) if error.kind() != ErrorKind::BrokenPipe => Err(error),
            _ => unpacked,
        }
    })?;

    let found = from.metadata()?;
    let metadata = FileMetadata {
        owner: rustix::process::geteuid().is_root().then_some((found.uid(), found.gid())),
        xattrs: Some(&read_xattrs(from)?),
        mode: Some(found.mode() & 0o7777),
        mtime: Some(Timespec { tv_sec: found.mtime(), tv_nsec: found.mtime_nsec() }),
    };
    metadata.apply(to)?;
    sync_file_system(to)
}

/// Removes the entries of a directory whose files are safe elsewhere.
fn clear(directory: &File) -> io::Result<()> {
    for entry in fs::read_dir(path_of(directory))?.collect::<io::Result<Vec<_>>>()? {
        fs_tree::remove_tree(directory, &entry.file_name(), Duration::MAX)?;
    }
    sync_file_system(directory)
}
