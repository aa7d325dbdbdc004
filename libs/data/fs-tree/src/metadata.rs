//! What a file has besides its content: owner, mode, time and extended attributes, among which are ACLs and capabilities.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use rustix::buffer::spare_capacity;
use rustix::fs::{AtFlags, CWD, FileType, Gid, Timespec, Timestamps, UTIME_OMIT, Uid, XattrFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::handle::path_of;
use crate::invalid;

/// Linux's bound for the value of an attribute, and for the list of a file's names of attributes.
const XATTR_BYTES_MAX: usize = 64 << 10;
const NAMESPACES: [&str; 4] = ["user.", "trusted.", "security.", "system."];
/// Labels and signatures that each machine sets by itself, and the second names that XFS has for ACLs.
const LOCAL_XATTRS: [&str; 5] =
    ["security.selinux", "security.SMACK64", "security.ima", "security.evm", "trusted.SGI_ACL_"];
/// The character devices that open no door to the machine: the whiteout of overlayfs, `null`, `zero`, `full`, `random`,
/// `urandom` and `tty`.
const HARMLESS_DEVICES: [(u32, u32); 7] = [(0, 0), (1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0)];

/// Extended attributes by name.
pub type Xattrs = BTreeMap<Vec<u8>, Vec<u8>>;

/// A pipe, or a device with its major and minor number. A socket is useless without its process, and is never copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpecialFile {
    /// A FIFO.
    Pipe,
    /// A character device.
    Character(u32, u32),
    /// A block device.
    Block(u32, u32),
}

impl SpecialFile {
    /// Returns `None` for other kinds of files.
    pub fn of(found: &Metadata) -> Option<Self> {
        let (major, minor) = (rustix::fs::major(found.rdev() as _), rustix::fs::minor(found.rdev() as _));
        match FileType::from_raw_mode(found.mode() as _) {
            FileType::Fifo => Some(Self::Pipe),
            FileType::CharacterDevice => Some(Self::Character(major, minor)),
            FileType::BlockDevice => Some(Self::Block(major, minor)),
            _ => None,
        }
    }

    /// Refuses a device that would give tasks access to the machine.
    pub fn check_harmless(self) -> io::Result<()> {
        match self {
            Self::Pipe => Ok(()),
            Self::Character(major, minor) if HARMLESS_DEVICES.contains(&(major, minor)) => Ok(()),
            _ => Err(invalid("this device would give tasks access to the machine: leave it out")),
        }
    }

    /// Creates it, unless it is a dangerous device.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
    pub fn create(self, directory: &File, name: &OsStr) -> io::Result<()> {
        self.check_harmless()?;
        let (kind, device) = match self {
            Self::Character(major, minor) => (FileType::CharacterDevice, rustix::fs::makedev(major, minor)),
            _ => (FileType::Fifo, 0),
        };
        cfg_select! {
            target_os = "linux" => Ok(rustix::fs::mknodat(directory, name, kind, 0o600.into(), device)?),
            _ => Err(invalid("pipes and devices can be created only on Linux")),
        }
    }
}

/// Whether an attribute is copied. Archives from macOS have some that Linux cannot store.
fn is_portable(name: &[u8]) -> bool {
    let is_prefix = |prefix: &&str| name.starts_with(prefix.as_bytes());
    NAMESPACES.iter().any(is_prefix) && !LOCAL_XATTRS.iter().any(is_prefix)
}

/// Reads the attributes of the file of a handle, which may be a symbolic link. Those of macOS are not portable.
pub fn read_xattrs(handle: &File) -> io::Result<Xattrs> {
    if cfg!(not(target_os = "linux")) {
        return Ok(Xattrs::new());
    }
    let (path, mut xattrs) = (path_of(handle), Xattrs::new());
    let mut names = Vec::with_capacity(XATTR_BYTES_MAX);
    match rustix::fs::listxattr(&path, spare_capacity(&mut names)) {
        Ok(_) | Err(Errno::NOTSUP) => {}
        Err(error) => return Err(error.into()),
    }
    for name in names.split(|byte| *byte == 0).filter(|name| is_portable(name)) {
        let mut value = Vec::with_capacity(XATTR_BYTES_MAX);
        match rustix::fs::getxattr(&path, name, spare_capacity(&mut value)) {
            Ok(length) => drop(xattrs.insert(name.to_vec(), value[..length].to_vec())),
            Err(Errno::NODATA) => {}
            Err(error) => return Err(about(name, error)),
        }
    }
    Ok(xattrs)
}

/// Also removes attributes, such as the ACL that a new file inherits from its directory.
fn write_xattrs(handle: &File, wanted: &Xattrs) -> io::Result<()> {
    let (path, present) = (path_of(handle), read_xattrs(handle)?);
    for name in present.keys().filter(|name| !wanted.contains_key(*name)) {
        rustix::fs::removexattr(&path, name.as_slice()).map_err(|error| about(name, error))?;
    }
    // `user.` comes before `system.`, since an ACL may take away the right to write.
    for (name, value) in wanted.iter().rev() {
        if is_portable(name) && present.get(name) != Some(value) {
            rustix::fs::setxattr(&path, name.as_slice(), value, XattrFlags::empty())
                .map_err(|error| about(name, error))?;
        }
    }
    Ok(())
}

fn about(name: &[u8], error: Errno) -> io::Error {
    let text = format!("its extended attribute {} cannot be copied: {error}", name.escape_ascii());
    io::Error::new(error.kind(), text)
}

/// What a file is given once its content is written. `None` leaves that part as it is.
#[derive(Default)]
pub struct FileMetadata<'a> {
    /// The user and the group.
    pub owner: Option<(u32, u32)>,
    /// All extended attributes.
    pub xattrs: Option<&'a Xattrs>,
    /// `None` for a symbolic link.
    pub mode: Option<u32>,
    /// The modification time.
    pub mtime: Option<Timespec>,
}

impl FileMetadata<'_> {
    /// The order matters: a change of the owner clears capabilities and the setuid and setgid bits.
    pub fn apply(&self, handle: &File) -> io::Result<()> {
        if let Some((uid, gid)) = self.owner {
            let (user, group) = (Uid::from_raw_unchecked(uid), Gid::from_raw_unchecked(gid));
            #[cfg(target_os = "linux")]
            rustix::fs::chownat(handle, "", Some(user), Some(group), AtFlags::EMPTY_PATH)?;
            #[cfg(not(target_os = "linux"))]
            rustix::fs::fchown(handle, Some(user), Some(group))?;
        }
        if let Some(xattrs) = self.xattrs {
            write_xattrs(handle, xattrs)?;
        }
        if let Some(mode) = self.mode {
            fs::set_permissions(path_of(handle), Permissions::from_mode(mode))?;
        }
        if let Some(last_modification) = self.mtime {
            let times =
                Timestamps { last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT }, last_modification };
            let flags = if cfg!(target_os = "linux") { AtFlags::empty() } else { AtFlags::SYMLINK_NOFOLLOW };
            rustix::fs::utimensat(CWD, path_of(handle), &times, flags)?;
        }
        Ok(())
    }
}
