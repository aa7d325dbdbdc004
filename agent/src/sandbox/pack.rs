//! Writes a file or a directory as a tar archive, for `clusterctl cp` in both directions. It follows no link, so a task that
//! changes its files meanwhile cannot lead it elsewhere.

use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use base::limits::ARCHIVE_LEVELS_MAX;
use rustix::fs::{OFlags, PROC_SUPER_MAGIC, fstatfs, readlinkat};
use tar::{Builder, EntryType, Header};

use super::ConfinedDir;
use super::confined_dir::open_regular;

/// Number of unreadable files that are named.
pub(super) const SKIPPED_MAX: usize = 100;

/// What is packed, and under which name.
#[derive(Clone, Copy, Debug)]
pub struct PackSource<'a> {
    /// The directory that has it.
    pub dir: &'a ConfinedDir,
    /// Its name there; `.` is the directory itself.
    pub name: &'a OsStr,
    /// Its name in the archive.
    pub top: &'a Path,
    /// If set, a file with several names has to belong to this user: on some machines, users can link to files of others.
    pub owner: Option<u32>,
}

/// Writes the archive, without owners, sockets, pipes and devices. Fails if the source itself cannot be read. Other files that
/// cannot are left out; the sentences that say so are returned, and are in the archive as comments of global pax headers.
pub fn pack(source: PackSource<'_>, out: &mut dyn Write) -> io::Result<Vec<String>> {
    let found = FoundFile::open(source.dir, source.name, source.owner)?;
    if matches!(found.content, FileContent::Special) {
        return Err(io::Error::other("it is a socket, a pipe or a device"));
    }
    let mut packer = Packer { archive: Builder::new(out), owner: source.owner, skipped: Vec::new() };
    packer.append(found, source.top)?;
    packer.archive.finish()?;
    Ok(packer.skipped)
}

struct Packer<'a> {
    archive: Builder<&'a mut dyn Write>,
    owner: Option<u32>,
    skipped: Vec<String>,
}

impl Packer<'_> {
    fn append(&mut self, FoundFile { metadata, content }: FoundFile, path: &Path) -> io::Result<()> {
        let mut header = header(EntryType::Regular, 0);
        header.set_mode(metadata.mode() & 0o777);
        header.set_mtime(metadata.mtime().max(0).unsigned_abs());
        match content {
            FileContent::Special => Ok(()),
            FileContent::Bytes(file) => {
                header.set_size(metadata.len());
                // The file may grow or shrink meanwhile, and its header has been written.
                self.archive.append_data(&mut header, path, file.chain(io::repeat(0)).take(metadata.len()))
            }
            FileContent::Link(target) => {
                header.set_entry_type(EntryType::Symlink);
                self.archive.append_link(&mut header, path, target)
            }
            FileContent::Directory(dir, names) => {
                header.set_entry_type(EntryType::Directory);
                self.archive.append_data(&mut header, path, io::empty())?;
                names.iter().try_for_each(|name| self.append_child(&dir, name, &path.join(name)))
            }
        }
    }

    fn append_child(&mut self, dir: &ConfinedDir, name: &OsStr, path: &Path) -> io::Result<()> {
        if path.components().count() > ARCHIVE_LEVELS_MAX {
            return self.skip(path, &io::Error::other("it is nested too deeply"));
        }
        match FoundFile::open(dir, name, self.owner) {
            Ok(found) => self.append(found, path),
            // It was removed after it was listed.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => self.skip(path, &error),
        }
    }

    fn skip(&mut self, path: &Path, error: &io::Error) -> io::Result<()> {
        if self.skipped.len() == SKIPPED_MAX {
            return Ok(());
        }
        let text = format!("{path:?} was not copied: {error}");
        let record = pax_record("comment", &text);
        self.skipped.push(text);
        let mut header = header(EntryType::XGlobalHeader, record.len() as u64);
        self.archive.append_data(&mut header, "pax_global_header", record.as_bytes())
    }
}

fn header(kind: EntryType, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header
}

/// Returns a record of a pax header. It begins with its length, which includes the digits of that number.
fn pax_record(key: &str, value: &str) -> String {
    let rest = format!(" {key}={value}\n");
    let with_digits = |length: usize| rest.len() + length.to_string().len();
    format!("{}{rest}", with_digits(with_digits(rest.len())))
}

/// A file that is open, so that nothing but reading it can fail.
struct FoundFile {
    metadata: Metadata,
    content: FileContent,
}

enum FileContent {
    Bytes(File),
    Link(PathBuf),
    Directory(ConfinedDir, Vec<OsString>),
    Special,
}

impl FoundFile {
    fn open(dir: &ConfinedDir, name: &OsStr, owner: Option<u32>) -> io::Result<Self> {
        let handle = dir.look_up(name)?;
        let metadata = handle.metadata()?;
        // Whichever user a thread has, it may read there what belongs to its own process.
        if fstatfs(&handle)?.f_type == PROC_SUPER_MAGIC {
            return Err(io::Error::other("files of /proc cannot be copied"));
        }
        let content = if metadata.is_dir() {
            let dir = ConfinedDir::of_found(handle);
            let mut names = dir.list()?.collect::<io::Result<Vec<_>>>()?;
            names.sort();
            FileContent::Directory(dir, names)
        } else if metadata.is_symlink() {
            FileContent::Link(link_target(&handle)?)
        } else if !metadata.is_file() {
            FileContent::Special
        } else if metadata.nlink() > 1 && owner.is_some_and(|owner| owner != metadata.uid()) {
            return Err(io::Error::other("it is a hard link to a file of another user"));
        } else {
            FileContent::Bytes(open_regular(&handle, OFlags::RDONLY)?)
        };
        Ok(Self { metadata, content })
    }
}

/// Returns the target of a link that [`ConfinedDir::look_up`] has found.
pub(super) fn link_target(link: &File) -> io::Result<PathBuf> {
    Ok(OsString::from_vec(readlinkat(link, "", Vec::new())?.into_bytes()).into())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::os::unix::net::UnixListener;

    use super::*;
    use crate::sandbox::unpack_copy;

    fn packed(dir: &Path, name: &str, owner: Option<u32>) -> io::Result<Vec<u8>> {
        let (dir, mut archive) = (ConfinedDir::open(dir)?, Vec::new());
        pack(PackSource { dir: &dir, name: OsStr::new(name), top: Path::new("top"), owner }, &mut archive)?;
        Ok(archive)
    }

    fn unpacked(mut archive: &[u8], dir: &Path, top: &str) -> io::Result<Vec<String>> {
        unpack_copy(&mut archive, &ConfinedDir::open(dir)?, Some(Path::new(top)))
    }

    #[test]
    fn a_directory_arrives_under_another_name_with_its_modes_and_links() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (out, long) = (from.path().join("out"), "n".repeat(200));
        fs::create_dir_all(out.join("empty")).unwrap();
        fs::write(out.join(&long), "text").unwrap();
        fs::set_permissions(out.join(&long), PermissionsExt::from_mode(0o4751)).unwrap();
        symlink(from.path(), out.join("link")).unwrap();
        let _socket = UnixListener::bind(out.join("socket")).unwrap();
        assert!(unpacked(&packed(from.path(), "out", None).unwrap(), to.path(), "copy").unwrap().is_empty());
        let copy = to.path().join("copy");
        assert_eq!(fs::read(copy.join(&long)).unwrap(), b"text");
        assert_eq!(fs::metadata(copy.join(&long)).unwrap().mode() & 0o7777, 0o751);
        assert_eq!(fs::read_link(copy.join("link")).unwrap(), from.path());
        assert!(copy.join("empty").is_dir() && !copy.join("socket").exists());
    }

    #[test]
    fn a_file_that_is_left_out_is_named_to_the_receiver() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(from.path().join("first"), "1").unwrap();
        fs::write(from.path().join("second"), "2").unwrap();
        fs::hard_link(from.path().join("first"), to.path().join("elsewhere")).unwrap();
        let other_user = Some(fs::metadata(from.path()).unwrap().uid() + 1);
        let skipped = unpacked(&packed(from.path(), ".", other_user).unwrap(), to.path(), "").unwrap();
        assert_eq!(skipped, ["\"top/first\" was not copied: it is a hard link to a file of another user"]);
        assert!(to.path().join("second").exists() && !to.path().join("first").exists());
        assert!(packed(from.path(), "first", other_user).is_err());
    }

    #[test]
    fn nothing_is_written_beside_the_top_or_through_a_link() {
        let root = tempfile::tempdir().unwrap();
        let (to, outside) = (root.path().join("to"), root.path().join("outside"));
        [&to, &outside].into_iter().for_each(|dir| fs::create_dir(dir).unwrap());
        let archive = |path: &str| {
            let mut archive = Builder::new(Vec::new());
            archive.append_data(&mut header(EntryType::Directory, 0), "top", io::empty()).unwrap();
            archive.append_link(&mut header(EntryType::Symlink, 0), "top/link", &outside).unwrap();
            let mut file = header(EntryType::Regular, 0);
            file.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            file.set_cksum();
            archive.append(&file, io::empty()).unwrap();
            archive.into_inner().unwrap()
        };
        for path in ["top/link/file", "top/../../outside/file", "top/../file"] {
            assert!(unpacked(&archive(path), &to, "out").is_err(), "{path}");
        }
        unpacked(&archive("other/file"), &to, "out").unwrap();
        assert_eq!((fs::read_dir(&to).unwrap().count(), fs::read_dir(&outside).unwrap().count()), (1, 0));
        assert!(to.join("out/file").exists());
    }

    #[test]
    fn a_pax_record_counts_its_own_digits() {
        for length in 80..100 {
            let record = pax_record("comment", &"x".repeat(length));
            assert_eq!(record.split(' ').next(), Some(record.len().to_string().as_str()));
        }
    }
}
