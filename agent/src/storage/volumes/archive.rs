//! Persistent volumes as tar archives, with a directory for each volume.

use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

use system::disk_space::DiskSpace;

use crate::host::free_space::{SpaceNeed, check_space};
use crate::sandbox::ConfinedDir;

/// Writes an archive of everything in `directory` except sockets, with a checksum.
pub(super) fn pack(directory: &Path, out: &mut dyn Write) -> io::Result<()> {
    blobs::pack_tar(directory, out)
}

/// Like [`pack`], for a copy whose volume may be a directory of the machine.
pub(super) fn pack_source(directory: &Path, source: &blobs::Source, out: &mut dyn Write) -> io::Result<()> {
    let Some(graft) = source.graft() else { return pack(directory, out) };
    // The copy of an anchor has one directory, which has its name.
    let mut entries = fs::read_dir(directory)?.flatten();
    let volume = entries.find(|entry| entry.path().is_dir()).ok_or(ErrorKind::NotFound)?;
    blobs::pack_selection(&fs_tree::handle::path_of(graft), Path::new(&volume.file_name()), &|_| true, out)
}

/// Unpacks an archive into `directory`, which is empty and out of the reach of tasks. The archive must be complete, and have a
/// directory for each of `names` and nothing beside them. After an error the directory is empty again, since tasks may need the
/// space.
pub(super) fn unpack(input: &mut dyn Read, directory: &Path, names: &[String]) -> io::Result<()> {
    if fs::read_dir(directory)?.next().is_some() {
        return Err(io::Error::new(
            ErrorKind::AlreadyExists,
            format!("{} is not empty", directory.display()),
        ));
    }
    let admit = |path: &Path, bytes: u64| {
        check_path(path, names)?;
        // The directories above an entry may be new too.
        check_space(DiskSpace::of(directory)?, SpaceNeed { bytes, files: path.iter().count() as u64 })
    };
    let unpacked = blobs::unpack_tar(input, directory, admit)
        .and_then(|()| rename_volumes(directory, names))
        .and_then(|()| check_volumes(directory, names));
    unpacked.inspect_err(|_| {
        if let Err(error) = discard_unpacked(directory) {
            tracing::warn!(directory = %directory.display(), %error, "deleting a refused archive's files failed");
        }
    })
}

fn discard_unpacked(directory: &Path) -> io::Result<()> {
    let confined = ConfinedDir::open(directory)?;
    fs::read_dir(directory)?.try_for_each(|entry| confined.remove_tree(&entry?.file_name()))
}

/// Tasks get these paths mounted, so none may be a link.
fn check_volumes(directory: &Path, names: &[String]) -> io::Result<()> {
    let is_directory =
        |name: &String| fs::symlink_metadata(directory.join(name)).is_ok_and(|found| found.is_dir());
    let found = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let found = found.collect::<io::Result<Vec<String>>>()?;
    match names.iter().chain(found.iter().filter(|name| name.contains('+'))).find(|name| !is_directory(name))
    {
        Some(name) => {
            Err(invalid(format!("the archive has no directory `{name}` for the volume of that name")))
        }
        None => Ok(()),
    }
}

/// Returns the name that a top-level directory of an archive gets, if it belongs to a volume. A single volume also takes the data of
/// one whose name differs by a number at the end, as `data.2` is the successor of `data`.
fn place_of(top: &str, names: &[String]) -> Option<String> {
    // See `SharedDirectory::source`.
    let (volume, instance) = top.split_at(without_number(top, '+').len());
    match names {
        _ if names.iter().any(|name| name == top || name == volume) => Some(top.to_owned()),
        [name] if without_number(name, '.') == without_number(volume, '.') => {
            Some(format!("{name}{instance}"))
        }
        _ => None,
    }
}

fn without_number(name: &str, separator: char) -> &str {
    name.rsplit_once(separator)
        .filter(|(_, number)| number.parse::<u32>().is_ok())
        .map_or(name, |(stem, _)| stem)
}

fn rename_volumes(directory: &Path, names: &[String]) -> io::Result<()> {
    for entry in fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()? {
        if let Some(name) = place_of(&entry.file_name().to_string_lossy(), names) {
            fs::rename(entry.path(), directory.join(name))?;
        }
    }
    Ok(())
}

fn check_path(path: &Path, names: &[String]) -> io::Result<()> {
    let top = path.iter().next().and_then(|top| top.to_str()).unwrap_or_default();
    if path == Path::new(super::sync::RECORD) || place_of(top, names).is_some() {
        return Ok(());
    }
    Err(invalid(format!(
        "`{}` in the archive is in none of the volumes: {}",
        path.display(),
        names.join(", ")
    )))
}

fn invalid(text: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};

    use super::*;

    const MIB: u64 = 1 << 20;

    fn packed(fill: impl FnOnce(&Path)) -> Vec<u8> {
        let (source, mut archive) = (tempfile::tempdir().unwrap(), Vec::new());
        fill(source.path());
        pack(source.path(), &mut archive).unwrap();
        archive
    }

    fn unpacked(mut archive: &[u8]) -> io::Result<tempfile::TempDir> {
        let target = tempfile::tempdir().unwrap();
        unpack(&mut archive, target.path(), &["data".to_owned()]).map(|()| target)
    }

    #[test]
    fn an_archive_keeps_modes_links_and_holes() {
        let archive = packed(|root| {
            fs::create_dir_all(root.join("data/empty")).unwrap();
            fs::set_permissions(root.join("data"), fs::Permissions::from_mode(0o1700)).unwrap();
            fs::write(root.join("data/a"), "rows").unwrap();
            fs::hard_link(root.join("data/a"), root.join("data/b")).unwrap();
            symlink("/etc", root.join("data/link")).unwrap();
            let sparse = File::create(root.join("data/sparse")).unwrap();
            // More ranges than two headers hold.
            (1..=30).for_each(|number| sparse.write_all_at(&[number], u64::from(number) * MIB).unwrap());
            sparse.set_len(40 * MIB).unwrap();
        });
        assert!((archive.len() as u64) < 10 * MIB, "{}", archive.len());
        let target = unpacked(&archive).unwrap();
        let data = target.path().join("data");
        let found = |name: &str| fs::symlink_metadata(data.join(name)).unwrap();
        assert_eq!((found(".").mode() & 0o7777, found("a").ino()), (0o1700, found("b").ino()));
        assert_eq!(fs::read(data.join("b")).unwrap(), b"rows");
        assert_eq!(fs::read_link(data.join("link")).unwrap(), Path::new("/etc"));
        assert!(found("empty").is_dir() && found("sparse").blocks() * 512 < 10 * MIB);
        let mut expected = vec![0; 40 << 20];
        (1..=30).for_each(|number: u8| expected[usize::from(number) << 20] = number);
        assert!(fs::read(data.join("sparse")).unwrap() == expected);
    }

    #[test]
    fn an_archive_of_one_numbered_predecessor_fills_a_volume() {
        let of = |tops: [&str; 2]| {
            packed(|root| {
                tops.iter().for_each(|top| fs::create_dir_all(root.join(top).join("rows")).unwrap())
            })
        };
        let target = unpacked(&of(["data.2", "data.2+1"])).unwrap();
        assert!(target.path().join("data/rows").is_dir() && target.path().join("data+1/rows").is_dir());
        assert!(unpacked(&of(["data.2", "data.3"])).is_err() && unpacked(&of(["data", "other.2"])).is_err());
    }

    #[test]
    fn an_archive_that_is_cut_short_anywhere_is_refused() {
        let archive = packed(|root| {
            fs::create_dir(root.join("data")).unwrap();
            ["a", "b"].iter().for_each(|name| fs::write(root.join("data").join(name), [7; 600]).unwrap());
        });
        for length in (0..archive.len()).step_by(256) {
            let error = unpacked(&archive[..length]).unwrap_err();
            assert!(error.to_string().contains("incomplete"), "{length}: {error}");
        }
    }

    #[test]
    fn a_refused_archive_leaves_nothing_behind_and_changes_no_existing_copy() {
        let mut archive = packed(|root| {
            fs::create_dir(root.join("data")).unwrap();
            fs::write(root.join("data/a"), "rows").unwrap();
        });
        let (copy, names) = (unpacked(&archive).unwrap(), ["data".to_owned()]);
        let changed = archive.windows(4).position(|bytes| bytes == b"rows").unwrap();
        archive[changed] = b'c';
        let error = unpack(&mut archive.as_slice(), copy.path(), &names).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read(copy.path().join("data/a")).unwrap(), b"rows");

        let target = tempfile::tempdir().unwrap();
        let error = unpack(&mut archive.as_slice(), target.path(), &names).unwrap_err();
        assert!(error.to_string().contains("checksum"), "{error}");
        assert_eq!(fs::read_dir(target.path()).unwrap().count(), 0);
    }

    #[test]
    fn zeros_need_no_space_although_the_archive_does_not_mark_them_as_holes() {
        let mut content = vec![0; 8 << 20];
        (0..8).for_each(|block| content[block << 20] = 1);
        let archive = packed(|root| {
            fs::create_dir(root.join("data")).unwrap();
            fs::write(root.join("data/rows"), &content).unwrap();
        });
        assert!(archive.len() > content.len());

        let (target, mut needed) = (tempfile::tempdir().unwrap(), 0);
        let admit = |_: &Path, bytes| {
            needed += bytes;
            Ok(())
        };
        blobs::unpack_tar(archive.as_slice(), target.path(), admit).unwrap();
        let rows = target.path().join("data/rows");
        assert_eq!(needed, 8 * 4096);
        assert!(rows.metadata().unwrap().blocks() * 512 < MIB && fs::read(rows).unwrap() == content);
    }

    #[test]
    fn an_archive_of_other_volumes_is_refused() {
        for (archive, part) in [
            (packed(|root| fs::create_dir(root.join("logs")).unwrap()), "none of the volumes: data"),
            (packed(|root| symlink("/", root.join("data")).unwrap()), "no directory `data`"),
            (packed(|_| {}), "no directory `data`"),
            (vec![b'x'; 4096], "not a tar archive"),
        ] {
            let error = unpacked(&archive).unwrap_err();
            assert!(error.to_string().contains(part), "{error}");
        }
    }
}
