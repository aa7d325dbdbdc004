//! Tests of private files and directories: modes, owners, links and replacement.

use std::os::unix::fs::symlink;

use super::*;

/// Another user of the machine.
const STRANGER: u32 = 65_534;

fn mode(path: &Path) -> u32 {
    fs::symlink_metadata(path).unwrap().mode() & 0o7777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn give_to_stranger(path: &Path) {
    lchown(path, Some(STRANGER), None).expect("run the tests as root");
}

/// Returns a directory like `/tmp`, in which all users can create files.
fn shared_dir() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    set_mode(dir.path(), 0o1777);
    dir
}

#[test]
fn new_directories_and_files_are_private() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("var/master");
    prepare_data_dir(&dir, PRIVATE, &["raft"]).unwrap();
    write_atomic(&dir.join("raft.x"), b"secret", true).unwrap();
    private_options().write(true).create(true).open(dir.join("raft.lock")).unwrap();
    assert_eq!(mode(&dir), 0o700);
    assert_eq!([mode(&dir.join("raft.x")), mode(&dir.join("raft.lock"))], [0o600; 2]);
}

#[test]
fn a_check_of_the_disk_leaves_no_file() {
    let dir = tempfile::tempdir().unwrap();
    for path in [dir.path().to_owned(), dir.path().join("not/there/yet")] {
        check_disk_answers(&path).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "{}", path.display());
    }
}

#[test]
fn an_open_data_directory_is_closed() {
    for (granted, expected) in [(PRIVATE, 0o700), (TRAVERSABLE, 0o711)] {
        let dir = tempfile::tempdir().unwrap();
        set_mode(dir.path(), 0o777);
        for name in ["raft.redb", "notes"] {
            fs::write(dir.path().join(name), name).unwrap();
            set_mode(&dir.path().join(name), 0o644);
        }
        prepare_data_dir(dir.path(), granted, &["raft"]).unwrap();
        assert_eq!(mode(dir.path()), expected);
        assert_eq!(mode(&dir.path().join("raft.redb")), 0o600);
        assert_eq!(mode(&dir.path().join("notes")), 0o644, "not a file of this program");
    }
}

#[test]
fn a_directory_of_other_things_is_refused_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    set_mode(dir.path(), 0o755);
    fs::write(dir.path().join("notes"), "mine").unwrap();
    let error = prepare_data_dir(dir.path(), PRIVATE, &["raft"]).unwrap_err().to_string();
    assert!(error.contains("chmod 700"), "{error}");
    assert_eq!(mode(dir.path()), 0o755);
    set_mode(dir.path(), 0o700);
    prepare_data_dir(dir.path(), PRIVATE, &["raft"]).unwrap();
}

#[test]
fn the_root_of_a_new_file_system_is_an_empty_directory() {
    let dir = tempfile::tempdir().unwrap();
    set_mode(dir.path(), 0o755);
    fs::create_dir(dir.path().join(LOST_AND_FOUND)).unwrap();
    prepare_data_dir(dir.path(), PRIVATE, &["raft"]).unwrap();
    assert_eq!(mode(dir.path()), 0o700);
}

/// Another user prepares directories and links in `/tmp` before a daemon starts there.
#[test]
fn planted_directories_and_links_are_refused() {
    let (shared, victim) = (shared_dir(), tempfile::tempdir().unwrap());
    let (dir, link) = (shared.path().join("dir"), shared.path().join("link"));
    fs::create_dir(&dir).unwrap();
    symlink(victim.path(), &link).unwrap();
    for planted in [&dir, &link] {
        // While the directory belongs to this user, it may be used.
        make_dir(&planted.join("own"), PRIVATE).unwrap();
        fs::remove_dir(planted.join("own")).unwrap();
        give_to_stranger(planted);
        for path in [planted.clone(), planted.join("master"), planted.join("a/b")] {
            let error = prepare_data_dir(&path, PRIVATE, &["raft"]).unwrap_err().to_string();
            assert!(error.contains("another user can replace"), "{error}");
        }
    }
    // A symbolic link to it from elsewhere does not help.
    symlink(&dir, victim.path().join("way")).unwrap();
    assert!(prepare_data_dir(&victim.path().join("way/master"), PRIVATE, &["raft"]).is_err());
    assert_eq!(fs::read_dir(victim.path()).unwrap().count(), 1, "nothing was created through the link");
}

#[test]
fn a_world_writable_parent_directory_is_refused() {
    let shared = shared_dir();
    make_dir(&shared.path().join("m1"), PRIVATE).unwrap();
    set_mode(shared.path(), 0o777);
    assert!(make_dir(&shared.path().join("m1"), PRIVATE).is_err());
}

#[test]
fn files_of_another_user_are_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("m1");
    make_dir(&dir, PRIVATE).unwrap();
    let file = dir.join("raft.redb");
    fs::write(&file, "a cluster with apps of another user").unwrap();
    give_to_stranger(&file);
    let error = prepare_data_dir(&dir, PRIVATE, &["raft"]).unwrap_err().to_string();
    assert!(error.contains("raft.redb belongs to user 65534"), "{error}");
    fs::remove_file(&file).unwrap();
    give_to_stranger(&dir);
    let error = prepare_data_dir(&dir, PRIVATE, &["raft"]).unwrap_err().to_string();
    assert!(error.contains("change its owner"), "{error}");
}

#[test]
fn root_works_on_a_directory_on_behalf_of_its_owner() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("m1");
    prepare_data_dir(&dir, PRIVATE, &["raft"]).unwrap();
    let (old, new) = (dir.join("raft.old"), dir.join("raft.new"));
    fs::write(&old, "").unwrap();
    fs::write(dir.join("notes"), "not a file of this program").unwrap();
    [&old, &dir].into_iter().for_each(|path| give_to_stranger(path));
    on_behalf_of_owner(&dir, &["raft"], || {
        prepare_data_dir(&dir, PRIVATE, &["raft"]).unwrap();
        fs::write(&new, "").unwrap();
    })
    .unwrap();
    assert_eq!([&dir, &old, &new].map(|path| fs::metadata(path).unwrap().uid()), [STRANGER; 3]);

    // Its owner has linked a file of root.
    let linked = scratch.path().join("linked");
    fs::write(&linked, "").unwrap();
    fs::hard_link(&linked, dir.join("raft.link")).unwrap();
    assert!(on_behalf_of_owner(&dir, &["raft"], || ()).is_err());
    assert_eq!([&linked, &dir, &old].map(|path| fs::metadata(path).unwrap().uid()), [0, STRANGER, STRANGER]);
}

#[test]
fn files_are_replaced_whole_and_links_are_not_followed() {
    let dir = tempfile::tempdir().unwrap();
    let (file, victim) = (dir.path().join("file"), dir.path().join("victim"));
    fs::write(&victim, "precious").unwrap();
    symlink(&victim, &file).unwrap();
    assert!(private_options().write(true).open(&file).is_err());
    let mut draft = AtomicFile::new(&file).unwrap();
    draft.write_all(b"half").unwrap();
    drop(draft);
    assert_eq!(fs::read_to_string(&file).unwrap(), "precious");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "the incomplete file is removed");
    for contents in [&b"old and long"[..], b"new"] {
        write_atomic(&file, contents, true).unwrap();
        assert_eq!(fs::read(&file).unwrap(), contents);
    }
    assert_eq!(fs::read_to_string(&victim).unwrap(), "precious");
    assert!(write_atomic(&dir.path().join("gone/file"), b"x", false).is_err());
}
