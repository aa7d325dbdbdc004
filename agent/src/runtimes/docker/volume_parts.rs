//! Mounts parts of shared volumes, and one volume within another.
//!
//! A running task could replace a part by a link just before the Engine mounts it. So the agent opens the part without following
//! links, and pins it: it mounts that descriptor at a path out of the reach of tasks, which the Engine gets.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bollard::models::{HostConfig, Mount, MountType};
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};
use rustix::mount::{MountFlags, UnmountFlags};
use spec::app::SharedVolume;

use crate::sandbox::ConfinedDir;
use crate::task::{LaunchSpec, RuntimeError, SharedDirectory};

/// A file system of its own. After a reboot, or in another mount namespace, a pin is then missing rather than an empty directory.
const PINS: &str = "/run/gantry-parts";
static PINNING: Mutex<()> = Mutex::new(());

/// Whether a plain bind mount is not safe enough.
pub(super) fn is_pinned(mount: &SharedVolume, place: &SharedDirectory) -> bool {
    mount.sub_path.is_some() && place.is_confined
}

/// Adds the pinned parts, and creates the mount points in read-only volumes, which the Engine cannot.
pub(super) fn apply(launch: &LaunchSpec, host: &mut HostConfig) -> Result<(), RuntimeError> {
    for (mount, place) in launch.shared_mounts() {
        let part = Path::new(mount.sub_path.as_deref().unwrap_or_default());
        let others = launch.app.shared_volumes.iter().filter(|_| mount.read_only && mount.no_copy);
        let inner = others.filter_map(|other| Path::new(&other.target).strip_prefix(&mount.target).ok());
        for path in inner.map(|inner| part.join(inner)).chain([part.to_owned()]) {
            // A part may be a file. What cannot be mounted is reported later.
            let _ = ConfinedDir::open(&place.path()).and_then(|volume| volume.create_directories(&path));
        }
        if is_pinned(mount, place) {
            let source = pin(&place.path(), part).map_err(|error| {
                RuntimeError::Failed(format!(
                    "mounting a part of the volume {} failed: {error}. That needs an agent that runs as root, or a policy that \
                     allows all host paths",
                    mount.name
                ))
            })?;
            host.mounts.get_or_insert_default().push(Mount {
                typ: Some(MountType::BIND),
                source: Some(source.display().to_string()),
                target: Some(mount.target.clone()),
                read_only: Some(mount.read_only),
                ..Mount::default()
            });
        }
    }
    Ok(())
}

/// Returns the pin of a part. It stays for containers that start again, until the part is deleted.
fn pin(volume: &Path, part: &Path) -> io::Result<PathBuf> {
    let handle = part.iter().try_fold(File::open(volume)?, |directory, name| {
        rustix::fs::openat(directory, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
            .map(File::from)
    })?;
    let found = handle.metadata()?;
    if found.is_symlink() {
        return Err(io::Error::other("it is a symbolic link"));
    }
    let _one_at_a_time = PINNING.lock();
    prepare_pins()?;
    let name = blobs::BlockHash::of(volume.as_os_str().as_encoded_bytes());
    let pin = Path::new(PINS).join(format!("{name}-{}", found.ino()));
    match fs::metadata(&pin) {
        Ok(pinned) if pinned.dev() == found.dev() => return Ok(pin),
        Ok(_) => {}
        Err(_) if found.is_dir() => fs::create_dir(&pin)?,
        Err(_) => drop(File::create_new(&pin)?),
    }
    rustix::mount::mount_bind(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&handle)), &pin)?;
    Ok(pin)
}

/// Mounts the directory of the pins, and removes those of deleted parts.
fn prepare_pins() -> io::Result<()> {
    fs::create_dir_all(PINS)?;
    if fs::metadata(PINS)?.dev() == fs::metadata("/run")?.dev() {
        rustix::mount::mount("gantry", PINS, "tmpfs", MountFlags::empty(), c"mode=700")?;
    }
    for pin in fs::read_dir(PINS)? {
        let pin = pin?.path();
        if fs::metadata(&pin).is_ok_and(|found| found.nlink() == 0)
            && rustix::mount::unmount(&pin, UnmountFlags::DETACH).is_ok()
        {
            fs::remove_dir(&pin).or_else(|_| fs::remove_file(&pin))?;
        }
    }
    Ok(())
}
