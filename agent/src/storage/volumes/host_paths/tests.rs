//! Tests of anchors on the disk.

use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use blobs::ScanMode;
use tempfile::TempDir;

use super::*;

const ID: &str = "/shop/host.db";

struct Machine {
    volumes: Volumes,
    place: HostPlace,
    _directories: [TempDir; 2],
}

impl Machine {
    /// Returns a machine whose copy `old` is in use, with a host path below `parent`.
    fn new(parent: &Path) -> Self {
        let directories = [tempfile::tempdir().unwrap(), tempfile::tempdir_in(parent).unwrap()];
        let trusted = directories[1].path().to_owned();
        let machine = Self {
            volumes: Volumes::new(directories[0].path()),
            place: HostPlace { path: trusted.join("db"), trusted },
            _directories: directories,
        };
        fs::create_dir(&machine.place.path).unwrap();
        fs::write(machine.place.path.join("old"), "rows").unwrap();
        fs::set_permissions(&machine.place.path, fs::Permissions::from_mode(0o710)).unwrap();
        machine.create("old");
        machine
    }

    fn create(&self, member: &str) -> PathBuf {
        self.volumes.create_one(&self.volumes.path(&key(member)), "host.db", None).unwrap();
        self.volumes.label_for_task(&[key(member)]);
        self.volumes.path(&key(member)).join("host.db")
    }

    fn call(&self, member: &str, action: HostPathAction) -> io::Result<Option<HostPathObstacle>> {
        self.volumes.carry_out(HostPathCall { copy: key(member), action })
    }

    fn link(&self, path: &Path, parts: &[PathBuf]) -> Option<HostPathObstacle> {
        let place = HostPlace { path: path.to_owned(), trusted: path.to_owned() };
        self.call("old", HostPathAction::Link { place, parts: parts.to_vec(), has_existed: false }).unwrap()
    }

    fn restore(&self, member: &str, may_be_empty: bool) -> io::Result<()> {
        self.call(member, HostPathAction::Prepare { place: self.place.clone(), may_be_empty })?;
        let [copy, old] = [member, "old"].map(|member| self.volumes.anchor_copy(&key(member)).unwrap());
        self.volumes.put_in_place(&key(member).owner, &copy, Some(&old))
    }

    fn launch(&self, member: &str) {
        self.volumes.settle_host_path(ID, &self.volumes.path(&key(member))).unwrap();
    }

    fn at_path(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.place.path).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// Returns the files that a move or a backup of a copy would get.
    fn read(&self, member: &str) -> Vec<String> {
        let source = self.volumes.source(&key(member)).unwrap();
        let tree = blobs::scan_source(source, ScanMode::Exact { previous: None }).unwrap().tree;
        tree.entries()[2..].iter().map(|entry| entry.path.display().to_string()).collect()
    }
}

fn key(member: &str) -> VolumeKey {
    VolumeKey { member: member.to_owned(), ..VolumeKey::first_of_shared(ID) }
}

#[test]
fn a_restore_changes_places_with_the_path_and_a_launch_of_the_old_copy_undoes_that() {
    let machine = Machine::new(&std::env::temp_dir());
    assert_eq!(machine.link(&machine.place.path, &[]), None);
    assert_eq!(machine.read("old"), ["host.db/old"]);

    fs::write(machine.create("new").join("new"), "rows").unwrap();
    for _repeated in 0..2 {
        machine.restore("new", true).unwrap();
        assert_eq!(machine.at_path(), ["new"]);
        assert_eq!([machine.read("old"), machine.read("new")], [["host.db/old"], ["host.db/new"]]);
    }

    machine.launch("old");
    assert_eq!(machine.at_path(), ["old"]);
    assert_eq!(fs::metadata(&machine.place.path).unwrap().mode() & 0o777, 0o710);
    let copies = machine.volumes.inventory(0.0).unwrap().copies;
    let has_new = |name: &str| machine.volumes.root.join(name).join("host.db/new").exists();
    assert!(copies.iter().any(|copy| has_new(&copy.directory)), "what it replaces is set aside");

    machine.volumes.remove(vec![key("old"), key("new")], None);
    assert_eq!(machine.at_path(), ["old"]);
}

#[test]
fn a_copy_that_tasks_have_left_has_the_files_at_the_path_until_another_comes_there() {
    let machine = Machine::new(&std::env::temp_dir());
    machine.link(&machine.place.path, &[]);
    let (left, mut archive) = (machine.volumes.path(&key("old")), Vec::new());
    machine.volumes.pack_copy(&left, &mut archive).unwrap();
    assert!(archive.windows(11).any(|bytes| bytes == b"host.db/old"));

    fs::write(machine.create("new").join("new"), "rows").unwrap();
    machine
        .call("new", HostPathAction::Prepare { place: machine.place.clone(), may_be_empty: true })
        .unwrap();
    machine.launch("new");
    assert_eq!(machine.at_path(), ["new"]);
    let copies = machine.volumes.inventory(0.0).unwrap().copies;
    let has_old = |name: &str| machine.volumes.root.join(name).join("host.db/old").exists();
    assert!(!left.exists() && copies.iter().any(|copy| has_old(&copy.directory)));
}

#[test]
fn a_crash_in_the_middle_of_the_exchange_loses_no_file() {
    for (has_left, has_arrived) in [(false, false), (true, false), (true, true)] {
        let machine = Machine::new(&std::env::temp_dir());
        fs::write(machine.create("new").join("new"), "rows").unwrap();
        let [old, new] = ["old", "new"].map(|member| machine.volumes.anchor_copy(&key(member)).unwrap());
        old.set_link(&machine.place, Whereabouts::Moving).unwrap();
        if has_left {
            fs::rename(&machine.place.path, old.volume()).unwrap();
        }
        if has_arrived {
            new.set_link(&machine.place, Whereabouts::Moving).unwrap();
            fs::rename(new.volume(), &machine.place.path).unwrap();
            machine.restore("new", true).unwrap();
            assert_eq!(machine.at_path(), ["new"]);
        }
        machine.launch("old");
        assert_eq!(machine.at_path(), ["old"], "{has_left} {has_arrived}");
    }
}

#[test]
fn an_empty_copy_replaces_data_only_if_it_is_known_to_be_of_the_directory() {
    let machine = Machine::new(&std::env::temp_dir());
    machine.create("new");
    assert!(machine.restore("new", false).unwrap_err().to_string().contains("has no file"));
    machine.launch("new");
    assert_eq!(machine.at_path(), ["old"]);

    machine.restore("new", true).unwrap();
    assert_eq!(machine.at_path(), [""; 0]);
    assert_eq!(machine.read("old"), ["host.db/old"]);
}

#[test]
fn links_are_followed_only_where_the_policy_trusts_them() {
    let machine = Machine::new(&std::env::temp_dir());
    let link = machine.place.trusted.join("link");
    symlink("db", &link).unwrap();
    assert_eq!(machine.link(&link, &[]), None);
    assert_eq!(machine.read("old"), ["host.db/old"]);

    let place = HostPlace { path: link, ..machine.place.clone() };
    let found = machine.call("old", HostPathAction::Link { place, parts: Vec::new(), has_existed: true });
    assert_eq!(found.unwrap(), Some(HostPathObstacle::NoDirectory));
    assert_eq!(machine.read("old"), [""; 0]);
}

#[test]
fn a_path_that_cannot_be_brought_back_has_an_obstacle() {
    let machine = Machine::new(&std::env::temp_dir());
    let (path, outer) = (&machine.place.path, &machine.place.trusted);
    symlink("/etc", outer.join("system")).unwrap();
    symlink(outer, path.join("out")).unwrap();
    for (path, expected) in [
        (path.join("old"), HostPathObstacle::NoDirectory),
        (outer.join("gone"), HostPathObstacle::Missing),
        (outer.join("system"), HostPathObstacle::System),
        (machine.volumes.root.clone(), HostPathObstacle::AgentDirectory),
    ] {
        assert_eq!(machine.link(&path, &[]), Some(expected), "{path:?}");
    }
    assert_eq!(machine.link(path, &[path.join("out")]), Some(HostPathObstacle::LeadsOut));

    let mounts =
        "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:9 / /mnt/my\\040share rw shared:1 - nfs4 nas:/ rw\n";
    let judged =
        ["/srv", "/mnt/my share/db", "/mnt"].map(|path| directory::obstacle_among(mounts, Path::new(path)));
    assert_eq!(judged, [None, Some(HostPathObstacle::NetworkShare), Some(HostPathObstacle::HasMounts)]);
}
