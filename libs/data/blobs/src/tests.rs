//! Tests of scanning, sending, storing and writing trees.

use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use base::ids::TreeKey;
use tempfile::{TempDir, tempdir};

use crate::*;

const MIB: usize = 1 << 20;
const EXACT: ScanMode = ScanMode::Exact { previous: None };

fn directory(files: &[(&str, &[u8])]) -> TempDir {
    let dir = tempdir().unwrap();
    for (path, content) in files {
        let path = dir.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    dir
}

fn paths(tree: &Tree) -> Vec<&str> {
    tree.entries()[1..].iter().map(|entry| entry.path.to_str().unwrap()).collect()
}

fn frames(scan: &Scan, blocks: &[BlockRef]) -> Vec<u8> {
    let mut frames = Vec::new();
    send_blocks(blocks, &mut &*scan, &mut frames).unwrap();
    frames
}

/// Copies as two machines do. Returns the result and the number of blocks that were asked for.
fn copy(scan: &Scan, dest: &Path, options: WriteOptions) -> (WrittenTree, usize) {
    let tree = Tree::decode(&scan.tree.encode()).unwrap();
    let needed = decode_refs(&encode_refs(&needed_blocks(&tree, options.previous))).unwrap();
    let frames = frames(scan, &needed);
    (write_tree(dest, &tree, options, &mut BlockReader::new(frames.as_slice())).unwrap(), needed.len())
}

fn add(store: &BlockStore, group: &str, files: &[(&str, &[u8])]) -> TreeKey {
    let dir = directory(files);
    let scan = scan(dir.path(), ScanMode::Plain).unwrap();
    let key = TreeKey { group: group.parse().unwrap(), tree: scan.tree.id() };
    store.add_manifest(&key, &scan.tree.encode()).unwrap();
    store.add_blocks(&key, frames(&scan, &scan.tree.distinct_blocks()).as_slice()).unwrap();
    key
}

fn missing(store: &BlockStore, key: &TreeKey) -> usize {
    store.open(key).unwrap().unwrap().missing_blocks().unwrap().len()
}

fn block_files(store: &Path) -> Vec<PathBuf> {
    let groups = fs::read_dir(store).unwrap().map(|group| group.unwrap().path());
    let parts = groups.flat_map(|group| ["blocks", "packs"].map(|part| group.join(part)));
    parts
        .flat_map(|part| fs::read_dir(part).into_iter().flatten())
        .map(|block| block.unwrap().path())
        .collect()
}

#[test]
fn an_exact_copy_keeps_modes_times_links_and_holes() {
    let (source, target) = (directory(&[("a/run", b"x"), ("a.txt", b""), ("z", b"z")]), tempdir().unwrap());
    let (from, to) = (source.path(), target.path().join("copy"));
    fs::set_permissions(from.join("a/run"), Permissions::from_mode(0o2751)).unwrap();
    symlink("/nowhere", from.join("link")).unwrap();
    fs::hard_link(from.join("a/run"), from.join("same")).unwrap();
    File::create(from.join("sparse")).unwrap().write_all_at(b"end", 50 << 20).unwrap();
    let found = scan(from, EXACT).unwrap();

    let (_, sent) = copy(&found, &to, WriteOptions { durable: true, ..WriteOptions::default() });
    assert_eq!(sent, 3);
    assert_eq!(scan(&to, EXACT).unwrap().tree, found.tree);
    assert_eq!(to.join("same").metadata().unwrap().nlink(), 2);
    assert!(to.join("sparse").metadata().unwrap().blocks() < 4096);
}

#[test]
fn a_second_copy_sends_the_changed_blocks_and_removes_what_is_gone() {
    let large = vec![1; 3 * MIB];
    let source = directory(&[("large", &large), ("gone/deep/file", b"g"), ("kind", b"k"), ("same", b"s")]);
    let target = tempdir().unwrap();
    let (from, to) = (source.path(), target.path().join("copy"));
    let first = scan(from, EXACT).unwrap();
    let (written, _) = copy(&first, &to, WriteOptions::default());

    let file = File::options().write(true).open(from.join("large")).unwrap();
    file.write_all_at(&vec![0; MIB], 0).unwrap();
    file.write_all_at(b"new", 2 << 20).unwrap();
    fs::remove_dir_all(from.join("gone")).unwrap();
    fs::remove_file(from.join("kind")).unwrap();
    fs::create_dir(from.join("kind")).unwrap();
    let second = scan(from, ScanMode::Exact { previous: Some(&first) }).unwrap();
    let (_, sent) =
        copy(&second, &to, WriteOptions { previous: Some(&written.tree), ..WriteOptions::default() });
    assert_eq!(sent, 1);
    assert_eq!(scan(&to, EXACT).unwrap().tree, second.tree);
}

#[test]
fn a_block_that_changed_after_the_scan_is_sent_by_the_next_copy() {
    let (source, target) = (directory(&[("file", b"old")]), tempdir().unwrap());
    let (from, to) = (source.path(), target.path().join("copy"));
    let first = scan(from, ScanMode::Plain).unwrap();
    fs::write(from.join("file"), b"new").unwrap();
    assert!(write_tree(&to, &first.tree, WriteOptions::default(), &mut &first).is_err());
    let (written, _) = copy(&first, &to, WriteOptions { allow_missing: true, ..WriteOptions::default() });
    assert_eq!(written.missing, 1);

    fs::write(from.join("file"), b"old").unwrap();
    copy(&first, &to, WriteOptions { previous: Some(&written.tree), ..WriteOptions::default() });
    assert_eq!(fs::read(to.join("file")).unwrap(), b"old");
}

#[test]
fn a_tree_is_added_to_a_directory_without_following_its_links() {
    let source = directory(&[("dir/file", b"new"), ("file", b"new")]);
    let (target, outside) = (directory(&[("own", b"own")]), directory(&[("file", b"outside")]));
    symlink(outside.path(), target.path().join("dir")).unwrap();
    symlink(outside.path().join("file"), target.path().join("file")).unwrap();
    copy(&scan(source.path(), ScanMode::Plain).unwrap(), target.path(), WriteOptions::default());
    assert_eq!(fs::read(outside.path().join("file")).unwrap(), b"outside");
    assert_eq!(
        paths(&scan(target.path(), ScanMode::Plain).unwrap().tree),
        ["dir", "dir/file", "file", "own"]
    );
}

#[test]
fn a_single_file_is_a_tree() {
    let (source, target) = (directory(&[("one", b"1")]), tempdir().unwrap());
    let found = scan(&source.path().join("one"), ScanMode::Plain).unwrap();
    assert!(found.tree.is_file());
    copy(&found, &target.path().join("other"), WriteOptions::default());
    assert_eq!(fs::read(target.path().join("other")).unwrap(), b"1");
}

#[test]
fn a_tree_refuses_paths_that_leave_it_or_lead_through_a_link() {
    let entry = |path: &str, kind| TreeEntry { path: path.into(), kind, mode: 0o755, stamp: None };
    let tree = |path: &str, kind| {
        let link = entry("link", TreeEntryKind::Symlink { target: "/".into() });
        let mut entries = vec![entry("", TreeEntryKind::Directory), link, entry(path, kind)];
        entries[1..].sort_by(|a, b| a.path.cmp(&b.path));
        Tree::new(entries)
    };
    assert!(tree("plain", TreeEntryKind::Directory).is_ok());
    for path in ["", ".", "..", "../up", "/root", "link", "link/below", "no/parent", "slash/"] {
        assert!(tree(path, TreeEntryKind::Directory).is_err(), "{path}");
    }
    assert!(tree("name", TreeEntryKind::HardLink { target: "link".into() }).is_err());
    assert!(tree("name", TreeEntryKind::File { size: 1, blocks: Vec::new() }).is_err());
}

#[test]
fn a_scan_leaves_out_what_git_ignores() {
    let repository = directory(&[
        (".git/HEAD", b""),
        (".gitignore", b"*.log\n"),
        ("app/.gitignore", b"/build\n!kept.log\n"),
        ("app/build/out", b""),
        ("app/kept.log", b""),
        ("app/src/build", b""),
        ("app/src/debug.log", b""),
    ]);
    let inner = scan(&repository.path().join("app"), ScanMode::WithoutIgnored).unwrap();
    assert_eq!(paths(&inner.tree), [".gitignore", "kept.log", "src", "src/build"]);
    assert!(!paths(&scan(repository.path(), ScanMode::WithoutIgnored).unwrap().tree).contains(&".git"));
}

#[test]
fn an_archive_gives_the_tree_that_it_was_written_from() {
    let content = [vec![0; MIB], vec![7; MIB + 5]].concat();
    let source = directory(&[("blobs/layer", &content), ("index.json", b"{}")]);
    symlink("blobs/layer", source.path().join("link")).unwrap();
    let (found, mut tar) = (scan(source.path(), ScanMode::Plain).unwrap(), Vec::new());
    write_tar(&found.tree, &mut &found, &mut tar).unwrap();

    let read = scan_tar(tar.as_slice(), tempfile::tempfile().unwrap()).unwrap();
    assert_eq!(read.tree.entries()[1..], found.tree.entries()[1..]);
    let blocks = found.tree.distinct_blocks();
    assert!(frames(&read, &blocks) == frames(&found, &blocks));
    assert!(scan_tar(&tar[..MIB], tempfile::tempfile().unwrap()).is_err());
}

#[test]
fn a_damaged_block_counts_as_missing_until_it_is_sent_again() {
    let dir = tempdir().unwrap();
    let store = BlockStore::new(dir.path().to_owned(), 0.0);
    let key = add(&store, "/", &[("file", b"data")]);
    fs::write(&block_files(dir.path())[0], b"dada").unwrap();
    assert_eq!(missing(&store, &key), 1);
    add(&store, "/", &[("file", b"data")]);
    assert_eq!(missing(&store, &key), 0);
}

#[test]
fn the_store_refuses_wrong_hashes_owners_and_more_than_fits() {
    let (dir, source) = (tempdir().unwrap(), directory(&[("file", b"data")]));
    let store = BlockStore::new(dir.path().to_owned(), 0.0);
    let key = add(&store, "/", &[("other", b"other")]);
    let exact = scan(source.path(), EXACT).unwrap();
    let mut changed = frames(&exact, &exact.tree.distinct_blocks());
    *changed.last_mut().unwrap() ^= 1;
    assert_eq!(store.add_blocks(&key, changed.as_slice()).unwrap_err().kind(), ErrorKind::InvalidData);
    for key in [key.clone(), TreeKey { tree: exact.tree.id(), ..key }] {
        assert_eq!(
            store.add_manifest(&key, &exact.tree.encode()).unwrap_err().kind(),
            ErrorKind::InvalidData
        );
    }
    assert_eq!(store.check_room(u64::MAX).unwrap_err().kind(), ErrorKind::StorageFull);
}

#[test]
fn a_group_gets_no_block_of_another_by_naming_its_hash() {
    let dir = tempdir().unwrap();
    let store = BlockStore::new(dir.path().to_owned(), 0.0);
    let shop = add(&store, "/shop", &[("secret", b"secret")]);
    let lab = TreeKey { group: "/lab".parse().unwrap(), tree: shop.tree };
    assert!(store.open(&lab).unwrap().is_none());
    store.add_manifest(&lab, &store.manifest(&shop).unwrap().unwrap()).unwrap();
    assert_eq!(missing(&store, &lab), 1);
}

#[test]
fn collection_keeps_the_blocks_of_held_open_and_recent_trees() {
    let dir = tempdir().unwrap();
    let store = BlockStore::new(dir.path().to_owned(), 0.0);
    let held = [add(&store, "/", &[("a", b"held"), ("b", b"shared")])];
    let opened = add(&store, "/", &[("a", b"open")]);
    let unused = add(&store, "/", &[("a", b"unused"), ("b", b"shared")]);
    assert_eq!(store.collect(&[], SystemTime::UNIX_EPOCH).unwrap(), 0);

    let (later, open) = (SystemTime::now() + Duration::from_secs(3600), store.open(&opened).unwrap());
    assert_eq!(store.collect(&held, later).unwrap(), 1);
    assert!(store.open(&unused).unwrap().is_none());
    assert_eq!((missing(&store, &held[0]), missing(&store, &opened)), (0, 0));
    assert_eq!(block_files(dir.path()).len(), 3);

    drop(open);
    assert_eq!(store.collect(&[], later).unwrap(), 2);
    assert!(store.is_empty());
}

/// Unpacks a tree as an agent does.
fn mount(store: &BlockStore, key: &TreeKey, link: &Path) {
    let local = store.open(key).unwrap().unwrap();
    store.unpack(&local, "plain", &local.tree, None, link).unwrap();
    store.remove_unpacked_blocks(&local, "plain").unwrap();
}

fn later() -> SystemTime {
    SystemTime::now() + Duration::from_secs(3600)
}

#[test]
fn small_files_share_a_pack_which_shrinks_when_they_are_collected() {
    let dir = tempdir().unwrap();
    let store = BlockStore::new(dir.path().to_owned(), 0.0);
    let names: Vec<String> = (1000..2000).map(|number| number.to_string()).collect();
    let files: Vec<_> = names.iter().map(|name| (name.as_str(), name.as_bytes())).collect();
    let all = add(&store, "/", &files);
    let sizes = || Vec::from_iter(block_files(dir.path()).iter().map(|file| file.metadata().unwrap().len()));
    assert_eq!(sizes(), [40_000]);
    assert_eq!(missing(&BlockStore::new(dir.path().to_owned(), 0.0), &all), 0);

    let tree = scan(directory(&files[..10]).path(), ScanMode::Plain).unwrap().tree;
    let few = [TreeKey { tree: tree.id(), ..all }];
    store.add_manifest(&few[0], &tree.encode()).unwrap();
    assert_eq!(store.collect(&few, later()).unwrap(), 1);
    assert_eq!((sizes(), missing(&store, &few[0])), (vec![400], 0));
}

#[test]
fn a_pack_with_random_damage_gives_no_wrong_block_and_can_be_repaired() {
    let files: [(&str, &[u8]); 3] = [("a", b"first"), ("b", b"second"), ("c", b"third")];
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let dir = tempdir().unwrap();
        let store = BlockStore::new(dir.path().to_owned(), 0.0);
        let key = add(&store, "/", &files);
        let pack = &block_files(dir.path())[0];
        let mut bytes = fs::read(pack).unwrap();
        bytes.truncate(random.usize(1..bytes.len()));
        *random.choice(&mut bytes).unwrap() ^= random.u8(..);
        fs::write(pack, bytes).unwrap();
        assert!(missing(&store, &key) > 0, "seed {seed}");
        add(&store, "/", &files);
        let local = store.open(&key).unwrap().unwrap();
        let copy = dir.path().join("copy");
        write_tree(&copy, &local.tree, WriteOptions::default(), &mut &local).unwrap();
        assert_eq!(scan(&copy, ScanMode::Plain).unwrap().tree, local.tree, "seed {seed}");
    }
}

#[test]
fn a_store_of_0_4_opens_whole() {
    let source = directory(&[("large", &vec![1; MIB + 5]), ("small", b"s")]);
    let found = scan(source.path(), ScanMode::Plain).unwrap();
    let key = TreeKey { group: "/shop".parse().unwrap(), tree: found.tree.id() };
    let group = blake3::hash(b"/shop");
    let block = |data: &[u8]| format!("store/{group}/blocks/{}", blake3::hash(data));
    let full = vec![1; MIB];
    let dir = directory(&[
        (&format!("store/{group}/trees/{}", key.tree), &found.tree.encode()),
        (&block(&full), &full),
        (&block(&[1; 5]), &[1; 5]),
        (&block(b"s"), b"s"),
    ]);
    let store = BlockStore::new(dir.path().join("store"), 0.0);
    add(&store, "/shop", &[("new", b"new")]);
    assert_eq!(store.collect(std::slice::from_ref(&key), later()).unwrap(), 1);
    assert_eq!(missing(&store, &key), 0);
    mount(&store, &key, &dir.path().join("link"));
    assert_eq!(scan(&dir.path().join("link"), ScanMode::Plain).unwrap().tree, found.tree);
}

#[test]
fn a_copy_replaces_its_blocks_stays_while_it_is_linked_and_gives_back_those_of_other_trees() {
    let dir = tempdir().unwrap();
    let [root, first, second] = ["store", "first", "second"].map(|name| dir.path().join(name));
    let store = BlockStore::new(root.clone(), 0.0);
    let large = vec![1; MIB + 5];
    let mounted = add(&store, "/", &[("a/large", &large), ("small", b"s")]);
    let held = [add(&store, "/", &[("same", &large)])];
    assert!(!store.link_copy(&mounted, "plain", &first).unwrap());
    mount(&store, &mounted, &first);
    assert!(store.link_copy(&mounted, "plain", &second).unwrap());
    assert!(block_files(&root).is_empty());

    let store = BlockStore::new(root.clone(), 0.0);
    let borrower = TreeKey { group: "/lab".parse().unwrap(), tree: mounted.tree };
    let manifest = store.manifest(&mounted).unwrap().unwrap();
    store.borrow_blocks(&borrower, &manifest, std::slice::from_ref(&mounted.group)).unwrap();
    assert_eq!([&mounted, &held[0], &borrower].map(|key| missing(&store, key)), [0; 3]);
    fs::remove_file(first).unwrap();
    assert_eq!(store.collect(&held, later()).unwrap(), 1);
    assert!(fs::read(second.join("a/large")).unwrap() == large);

    let copy = second.canonicalize().unwrap();
    fs::remove_file(second).unwrap();
    assert_eq!(store.collect(&held, later()).unwrap(), 1);
    assert_eq!((copy.exists(), missing(&store, &held[0]), block_files(&root).len()), (false, 0, 2));
}

#[test]
fn a_damaged_copy_is_not_linked_again_until_it_is_repaired() {
    let dir = tempdir().unwrap();
    let store = BlockStore::new(dir.path().join("store"), 0.0);
    let link = dir.path().join("link");
    let key = add(&store, "/", &[("file", b"data")]);
    mount(&store, &key, &link);
    fs::write(link.join("file"), b"dada").unwrap();
    assert_eq!(missing(&store, &key), 1);
    assert!(!store.link_copy(&key, "plain", &link).unwrap());
    add(&store, "/", &[("file", b"data")]);
    mount(&store, &key, &link);
    assert_eq!(fs::read(link.join("file")).unwrap(), b"data");
    assert!(store.link_copy(&key, "plain", &link).unwrap());
}

#[test]
fn a_launch_hashes_a_block_again_only_if_its_file_has_a_new_time() {
    let dir = tempdir().unwrap();
    let store = BlockStore::new(dir.path().to_owned(), 0.0);
    let local = store.open(&add(&store, "/", &[("file", &vec![1; MIB])])).unwrap().unwrap();
    assert!(local.is_complete());
    let file = File::options().write(true).open(&block_files(dir.path())[0]).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(b"other", 0).unwrap();
    for (time, is_trusted) in [(modified, true), (later(), false)] {
        file.set_modified(time).unwrap();
        assert_eq!(local.is_complete(), is_trusted);
    }
}
