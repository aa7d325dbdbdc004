//! Tests that archives and moves copy everything, and that damaged or oversized archives are refused.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use fs_tree::limits::SPARSE_RANGES_MAX;
use fs_tree::tar_format::*;
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};
use tar::{EntryType, Header};
use tempfile::{TempDir, tempdir};

use crate::*;

const EXACT: ScanMode = ScanMode::Exact { previous: None };
/// Linux's form of `user::rw-,user:10:rw-,group::r--,mask::rw-,other::---`. The user's number is a line feed.
const ACL: &[u8] = b"\x02\0\0\0\x01\0\x06\0\xff\xff\xff\xff\x02\0\x06\0\n\0\0\0\x04\0\x04\0\xff\xff\xff\xff\
    \x10\0\x06\0\xff\xff\xff\xff\x20\0\0\0\xff\xff\xff\xff";
/// `cap_net_bind_service=ep`.
const CAPABILITY: &[u8] = b"\x01\0\0\x02\0\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

fn set_xattr(path: &Path, name: &str, value: &[u8]) {
    rustix::fs::lsetxattr(path, name, value, XattrFlags::empty()).unwrap();
}

fn set_time(path: &Path, tv_sec: i64, tv_nsec: i64) {
    let time = Timespec { tv_sec, tv_nsec };
    let times = Timestamps { last_access: time, last_modification: time };
    rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
}

/// Returns a directory whose `data` has one of everything.
fn unusual_files() -> TempDir {
    let root = tempdir().unwrap();
    let path = |name: &str| root.path().join("data").join(name);
    let long = format!("{0}/{0}", "n".repeat(200));
    fs::create_dir_all(path(&long)).unwrap();
    fs::create_dir(path("shared")).unwrap();
    for name in ["object", "program", "shared/older", &format!("{long}/line\nfeed")] {
        fs::write(path(name), name).unwrap();
    }
    fs::write(path("").join(OsStr::from_bytes(b"\xff\xfe")), "").unwrap();
    fs::hard_link(path(&format!("{long}/line\nfeed")), path("second name")).unwrap();
    symlink("a//b/./", path("link")).unwrap();
    symlink(format!("{long}//"), path("long link")).unwrap();
    rustix::fs::mknodat(CWD, path("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    let sparse = File::create(path("sparse")).unwrap();
    (1..=40).for_each(|number| sparse.write_all_at(&[number], u64::from(number) << 17).unwrap());
    sparse.set_len(8 << 20).unwrap();
    if rustix::process::geteuid().is_root() {
        lchown(path("program"), Some(3_000_000), Some(70)).unwrap();
        lchown(path("link"), Some(71), Some(72)).unwrap();
        set_xattr(&path("program"), "security.capability", CAPABILITY);
        set_xattr(&path("link"), "trusted.origin", b"elsewhere");
        rustix::fs::mknodat(CWD, path("whiteout"), FileType::CharacterDevice, Mode::empty(), 0).unwrap();
    }
    fs::set_permissions(path("program"), Permissions::from_mode(0o6755)).unwrap();
    set_xattr(&path("object"), "user.content-type", b"image/png");
    set_xattr(&path("object"), "user.a=%3D", b"");
    set_xattr(&path("object"), "system.posix_acl_access", ACL);
    set_xattr(&path("sparse"), "user.binary", b"\0\n\xff");
    set_xattr(&path("shared"), "system.posix_acl_default", ACL);
    set_time(&path("object"), -2, 500);
    set_time(&path("link"), 1000, 1);
    set_time(&path("shared"), 2000, 0);
    root
}

/// Describes everything below a directory, without the code under test.
fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut described, mut unlisted) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(directory) = unlisted.pop() {
        for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            let found = path.symlink_metadata().unwrap();
            let mut buffer = [0; 1024];
            let length = rustix::fs::llistxattr(&path, &mut buffer).unwrap();
            let names = buffer[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty());
            let xattrs: BTreeMap<_, _> = names
                .map(|name| {
                    let mut value = [0; 1024];
                    let length = rustix::fs::lgetxattr(&path, name, &mut value).unwrap();
                    (name.escape_ascii().to_string(), value[..length].escape_ascii().to_string())
                })
                .collect();
            let content = found.is_file().then(|| blake3::hash(&fs::read(&path).unwrap()));
            let has_holes = found.blocks() * 512 < found.len() / 8 && found.is_file();
            let inode = (found.mode(), found.uid(), found.gid(), found.nlink(), found.rdev());
            let (time, target) = ((found.mtime(), found.mtime_nsec()), path.read_link().ok());
            let text = format!("{inode:?} {time:?} {target:?} {content:?} {has_holes} {xattrs:?}");
            described.insert(path.strip_prefix(root).unwrap().to_owned(), text);
            unlisted.extend(found.is_dir().then_some(path));
        }
    }
    described
}

fn packed(directory: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    pack_tar(directory, &mut archive).unwrap();
    archive
}

fn unpacked(archive: impl Read) -> io::Result<TempDir> {
    let target = tempdir().unwrap();
    unpack_tar(archive, target.path(), |_, _| Ok(())).map(|()| target)
}

fn refusal(archive: impl Read) -> String {
    unpacked(archive).unwrap_err().to_string()
}

/// Runs GNU tar, which must have nothing to complain about.
fn gnu_tar(directory: &Path, arguments: &[&str]) -> Vec<u8> {
    let output = Command::new("tar").current_dir(directory).args(arguments).output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{}", output.stderr.escape_ascii());
    output.stdout
}

fn header(kind: EntryType, path: &str, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_path(path).unwrap();
    header.set_entry_type(kind);
    header.set_mode(0o755);
    header.set_size(size);
    header.set_cksum();
    header
}

fn archive_of(headers: impl IntoIterator<Item = Header>) -> Vec<u8> {
    let mut archive = Vec::new();
    for mut header in headers {
        header.set_cksum();
        archive.extend(header.as_bytes());
    }
    [archive, vec![0; 1024]].concat()
}

fn move_pass(from: &Path, to: &Path, previous: Option<&Tree>) -> Tree {
    let found = scan(from, EXACT).unwrap();
    let tree = Tree::decode(&found.tree.encode()).unwrap();
    write_tree(to, &tree, WriteOptions { previous, ..WriteOptions::default() }, &mut &found).unwrap().tree
}

#[test]
fn a_backup_and_its_restore_change_nothing() {
    let source = unusual_files();
    let target = unpacked(packed(source.path()).as_slice()).unwrap();
    assert_eq!(describe(target.path()), describe(source.path()));
}

#[test]
fn gnu_tar_extracts_a_backup_exactly_and_without_further_files() {
    let (source, target, scratch) = (unusual_files(), tempdir().unwrap(), tempdir().unwrap());
    let file = scratch.path().join("backup.tar");
    fs::write(&file, packed(source.path())).unwrap();
    let file = file.to_str().unwrap();
    gnu_tar(target.path(), &["--xattrs", "--xattrs-include=*", "--warning=no-timestamp", "-xpf", file]);
    assert_eq!(describe(target.path()), describe(source.path()));
    assert_eq!(
        gnu_tar(target.path(), &["-tf", file]),
        gnu_tar(target.path(), &["--ignore-zeros", "-tf", file])
    );
}

#[test]
fn archives_of_gnu_tar_are_restored() {
    let source = unusual_files();
    let archive =
        gnu_tar(source.path(), &["--xattrs", "--acls", "--sparse", "-cf", "-", ".", "./data/program"]);
    assert_eq!(describe(unpacked(archive.as_slice()).unwrap().path()), describe(source.path()));

    // This is the format of backups of 0.4 too.
    let archive = gnu_tar(source.path(), &["--format=gnu", "--sparse", "-cf", "-", "data"]);
    let target = unpacked(archive.as_slice()).unwrap();
    assert!(describe(target.path()).keys().eq(describe(source.path()).keys()));
    let sparse = |root: &TempDir| fs::read(root.path().join("data/sparse")).unwrap();
    assert!(sparse(&target) == sparse(&source));
    assert_eq!(target.path().join("data/object").metadata().unwrap().mtime(), -2);

    let archive = gnu_tar(source.path(), &["--acls", "-cf", "-", "data/object"]);
    assert!(refusal(archive.as_slice()).starts_with("data/object: its ACL would be lost"));
}

#[test]
fn a_directory_keeps_its_time_and_mode_wherever_its_files_are_in_the_archive() {
    let mut directory = header(EntryType::Directory, "a", 0);
    directory.set_mtime(1000);
    directory.set_mode(0o1750);
    let file = |path| header(EntryType::Regular, path, 0);
    let archive = archive_of([file("a/before"), directory, file("b/other"), file("a/after")]);
    let target = unpacked(archive.as_slice()).unwrap();
    let found = target.path().join("a").metadata().unwrap();
    assert_eq!((found.mtime(), found.mode() & 0o7777), (1000, 0o1750));
    assert_eq!(describe(target.path()).len(), 5);
}

#[test]
fn a_backup_with_any_byte_changed_is_refused() {
    let source = tempdir().unwrap();
    fs::write(source.path().join("rows"), "rows").unwrap();
    let archive = packed(source.path());
    let read = |archive: &[u8]| {
        let mut reader = tar_reader::TarReader::new(archive);
        while reader.next_entry()?.is_some() {}
        io::Result::Ok(())
    };
    read(&[&archive[..], &[0; 10240]].concat()).unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    for position in 0..archive.len() {
        for difference in [1, 0x20, random.u8(1..)] {
            let mut changed = archive.clone();
            changed[position] ^= difference;
            assert!(read(&changed).is_err(), "{position} ^ {difference}");
        }
    }
}

#[test]
fn oversized_names_and_records_are_refused_from_their_header() {
    for kind in [EntryType::GNULongName, EntryType::GNULongLink, EntryType::XHeader, EntryType::XGlobalHeader]
    {
        let header = header(kind, "name", 200 << 20);
        assert!(refusal(&header.as_bytes()[..]).contains("exceed 1 MiB"), "{kind:?}");
        let error = scan_tar(&header.as_bytes()[..], tempfile::tempfile().unwrap()).unwrap_err();
        assert!(error.to_string().contains("exceed 1 MiB"), "{kind:?}");
    }
    let records = extension(EntryType::XHeader, &pax_record(b"comment", &[b'a'; 60_000]));
    assert!(refusal(records.repeat(20).as_slice()).contains("exceed 1 MiB"));
}

#[test]
fn an_oversized_sparse_file_is_refused() {
    let sparse = |size: u64, map: &str| {
        let records = pax_record(b"GNU.sparse.realsize", size.to_string().as_bytes());
        let header = header(EntryType::Regular, "file", 512);
        [&extension(EntryType::XHeader, &records)[..], header.as_bytes(), map.as_bytes(), &[0; 2048]].concat()
    };
    let ranges: String = (0..=SPARSE_RANGES_MAX).map(|offset| format!("{offset}\n1\n")).collect();
    assert!(refusal(sparse(1 << 30, &format!("{}\n{ranges}", u64::MAX)).as_slice()).contains("parts"));
    let error = scan_tar(sparse(1 << 60, "0\n").as_slice(), tempfile::tempfile().unwrap()).unwrap_err();
    assert!(error.to_string().contains("exceeds 128 MiB"), "{error}");
}

#[test]
fn an_archive_creates_no_disk_device_and_writes_through_no_link() {
    let mut disk = header(EntryType::Block, "data/disk", 0);
    disk.set_device_major(240).unwrap();
    disk.set_device_minor(0).unwrap();
    assert!(refusal(archive_of([disk]).as_slice()).starts_with("data/disk: this device"));

    let outside = tempdir().unwrap();
    fs::write(outside.path().join("own"), "own").unwrap();
    let before = describe(outside.path());
    let link = |kind, path, target: &Path| {
        let mut link = header(kind, path, 0);
        link.set_link_name(target).unwrap();
        link
    };
    for next in
        [header(EntryType::Regular, "out/own", 0), link(EntryType::Link, "name", Path::new("out/own"))]
    {
        assert!(
            unpacked(archive_of([link(EntryType::Symlink, "out", outside.path()), next]).as_slice()).is_err()
        );
    }
    assert_eq!(describe(outside.path()), before);
}

#[test]
fn pax_records_names_and_times_are_read_as_they_were_written() {
    let mut random = fastrand::Rng::with_seed(2);
    for length in 0..1100 {
        let mut bytes =
            |length| (0..length).map(|_| random.choice(*b"%=25D3 \n\0\xff").unwrap()).collect::<Vec<_>>();
        let (name, value) = (bytes(length % 9), bytes(length));
        let record = pax_record(&xattr_key(&name), &value);
        let [(key, read)] = &parse_pax(&record).unwrap()[..] else { panic!("{}", record.escape_ascii()) };
        assert_eq!((xattr_name(key), read), (Some(name), &value));
        assert_eq!(parse_pax(&record[..random.usize(1..record.len())]), None);

        let time =
            Timespec { tv_sec: random.i64(..) >> (length % 64), tv_nsec: random.i64(0..1_000_000_000) };
        assert_eq!(parse_time(format_time(time).as_bytes()), Some(time));
    }
    assert_eq!(parse_time(b"-1.25"), Some(Timespec { tv_sec: -2, tv_nsec: 750_000_000 }));
    assert_eq!(parse_pax(CHECKSUM_NOTICE).map(|records| records.len()), Some(1));
}

#[test]
fn each_pass_of_a_move_leaves_an_exact_copy() {
    let (source, target) = (unusual_files(), tempdir().unwrap());
    let (from, to) = (source.path().join("data"), target.path().join("data"));
    let first = move_pass(&from, &to, None);
    assert_eq!(describe(target.path()), describe(source.path()));

    rustix::fs::removexattr(from.join("object"), "user.content-type").unwrap();
    set_xattr(&from, "user.root", b"new");
    // On the target, its directory has a default ACL by now.
    fs::write(from.join("newer"), "").unwrap();
    fs::rename(from.join("newer"), from.join("shared/newer")).unwrap();
    fs::remove_file(from.join("pipe")).unwrap();
    fs::write(from.join("pipe"), "").unwrap();
    File::options().write(true).open(from.join("sparse")).unwrap().write_all_at(&[0], 1 << 17).unwrap();
    move_pass(&from, &to, Some(&first));
    assert_eq!(describe(target.path()), describe(source.path()));
}

#[test]
fn a_manifest_has_the_format_of_0_4_and_only_extras_make_it_invalid_there() {
    let source = tempdir().unwrap();
    let file = source.path().join("object");
    fs::write(&file, "").unwrap();
    let read_as_0_4 = |mode| {
        let manifest = scan(source.path(), mode).unwrap().tree.encode();
        Tree::new(base::tagged::take(&mut &manifest[1..]).unwrap())
    };
    assert!(read_as_0_4(EXACT).is_ok());
    set_xattr(&file, "user.content-type", b"image/png");
    let error = read_as_0_4(EXACT).unwrap_err().to_string();
    assert!(error.starts_with("\"object/") && error.contains("version 0.5"), "{error}");

    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    let manifest = scan(&file, ScanMode::Plain).unwrap().tree.encode();
    assert_eq!(manifest, b"\x01\x01\0\x01\0\0\xa4\x03\0");
}
