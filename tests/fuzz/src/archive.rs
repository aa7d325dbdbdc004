//! Fuzz targets for archives that a task fetches, and those of volumes. No entry may create or change a file outside the
//! directory that it is unpacked into.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use tar::{Builder, EntryType, Header};

pub(crate) fn unpack(input: &[u8]) {
    check_confined(|sandbox| agent::fuzzing::unpack(input, sandbox));
}

pub(crate) fn restore(input: &[u8]) {
    check_confined(|volume| blobs::unpack_tar(input, volume, |_, _| Ok(())));
}

/// Unpacks an archive next to a file that must not change.
fn check_confined(unpack: impl FnOnce(&Path) -> io::Result<()>) {
    let memory = PathBuf::from("/dev/shm");
    let scratch = if memory.is_dir() { memory } else { std::env::temp_dir() };
    let dir =
        tempfile::Builder::new().prefix("gantry-fuzz-").tempdir_in(scratch).expect("a scratch directory");
    let (sandbox, outside) = (dir.path().join("sandbox"), dir.path().join("outside"));
    std::fs::create_dir(&sandbox)
        .and_then(|()| std::fs::write(&outside, "unchanged"))
        .expect("a scratch directory");
    let _ = unpack(&sandbox);
    let names = std::fs::read_dir(dir.path()).expect("the scratch directory exists").count();
    assert_eq!(
        (names, std::fs::read(&outside).ok().as_deref()),
        (2, Some(&b"unchanged"[..])),
        "an entry was written outside the sandbox"
    );
}

fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    for (kind, name, contents) in entries {
        let mut header = Header::new_gnu();
        header.set_entry_type(*kind);
        header.set_mode(0o644);
        // The name is written directly, because the builder refuses names that lead out of the directory.
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        if kind.is_file() {
            header.set_size(contents.len() as u64);
        } else if !contents.is_empty() {
            header.set_link_name(contents).expect("a short name");
        }
        header.set_cksum();
        archive
            .append(&header, if kind.is_file() { contents.as_bytes() } else { &[] })
            .expect("writing to memory succeeds");
    }
    archive.into_inner().expect("writing to memory succeeds")
}

/// A `.zip` with the file `a`, without compression, and its central directory.
const ZIP: &[u8] = b"PK\x03\x04\x14\0\0\0\0\0\0\0\x21\x50\xb7\xef\xdc\x83\x01\0\0\0\x01\0\0\0\x01\0\0\0a1\
    PK\x01\x02\x1e\x03\x14\0\0\0\0\0\0\0\x21\x50\xb7\xef\xdc\x83\x01\0\0\0\x01\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\xa4\x81\0\0\0\0a\
    PK\x05\x06\0\0\0\0\x01\0\x01\0\x2f\0\0\0\x20\0\0\0\0\0";

pub(crate) fn examples() -> Vec<Vec<u8>> {
    let file = (EntryType::Regular, "a/b", "contents");
    let plain = archive(&[file, (EntryType::Directory, "d/", ""), (EntryType::Symlink, "l", "a/b")]);
    let mut packed = GzEncoder::new(Vec::new(), Compression::default());
    packed.write_all(&plain).expect("writing to memory succeeds");
    let links = [(EntryType::Symlink, "out", ".."), (EntryType::Regular, "out/beside", "changed")];
    let hard = [(EntryType::Link, "hard", "../beside"), (EntryType::Regular, "hard", "changed")];
    let out = [(EntryType::Regular, "../beside", "changed")];
    vec![
        plain,
        packed.finish().expect("writing to memory succeeds"),
        archive(&links),
        archive(&hard),
        archive(&out),
        ZIP.to_vec(),
    ]
}

/// The same, and a backup with a long name, holes and pax records.
pub(crate) fn volume_examples() -> Vec<Vec<u8>> {
    let (volume, mut backup) = (tempfile::tempdir().expect("a scratch directory"), Vec::new());
    let file = std::fs::File::create(volume.path().join("n".repeat(120)));
    file.and_then(|mut file| file.write_all(b"rows").and_then(|()| file.set_len(1 << 20)))
        .and_then(|()| blobs::pack_tar(volume.path(), &mut backup))
        .expect("a scratch directory");
    [examples(), vec![backup]].concat()
}
