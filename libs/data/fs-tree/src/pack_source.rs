//! Writes a file or a directory as a tar archive, for `clusterctl cp` in both directions. It follows no link, so a task that
//! changes its files meanwhile cannot lead it elsewhere.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::ConfinedDir;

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

/// Writes the archive with [`crate::pack_copy`], and returns what it says of the files that are left out.
pub fn pack(source: PackSource<'_>, out: &mut dyn Write) -> io::Result<Vec<String>> {
    let check = |handle: &File, found: &Metadata| {
        // Whichever user a thread has, it may read there what belongs to its own process.
        if crate::handle::is_in_proc(handle)? {
            return Err(io::Error::other("files of /proc cannot be copied"));
        }
        if found.is_file() && found.nlink() > 1 && source.owner.is_some_and(|owner| owner != found.uid()) {
            return Err(io::Error::other("it is a hard link to a file of another user"));
        }
        Ok(())
    };
    crate::pack_copy(source.dir.look_up(source.name)?, source.top, check, out)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::os::unix::net::UnixListener;

    use crate::tar_format::{pax_record, plain_header};
    use tar::{Builder, EntryType};

    use super::*;
    use crate::unpack_copy;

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
            archive
                .append_data(&mut plain_header(EntryType::Directory, 0o644, 0), "top", io::empty())
                .unwrap();
            archive
                .append_link(&mut plain_header(EntryType::Symlink, 0o644, 0), "top/link", &outside)
                .unwrap();
            let mut file = plain_header(EntryType::Regular, 0o644, 0);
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
            let record = String::from_utf8(pax_record(b"comment", &b"x".repeat(length))).unwrap();
            assert_eq!(record.split(' ').next(), Some(record.len().to_string().as_str()));
        }
    }
}
