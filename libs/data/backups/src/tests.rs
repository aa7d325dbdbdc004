//! Tests of repositories in a directory.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Command;

use base::time::Timestamp;
use spec::backups::BackupSubject::Cluster;
use spec::backups::{BackupSnapshot, BackupTarget, Retention};

use crate::{FileContent, NamedFile, Repository, Watch};

const AT: Timestamp = Timestamp::from_millis(1_800_000_000_123);

/// Creates a repository, and returns what opens it.
fn create(dir: &Path) -> impl Fn() -> Repository {
    let mut target = BackupTarget { location: dir.display().to_string(), ..BackupTarget::default() };
    target.key = Repository::new(&target, Watch::default()).unwrap().unlock("password", true).unwrap();
    move || Repository::new(&target, Watch::default()).unwrap()
}

fn shell(dir: &Path, script: &str) -> String {
    let output = Command::new("sh").current_dir(dir).args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout.escape_ascii().to_string()
}

fn file(name: &str, is_immutable: bool, content: impl io::Read + Send + 'static) -> NamedFile {
    let content: FileContent = (3, Box::new(content));
    NamedFile { name: name.into(), is_immutable, make: Box::new(|| Some(content)) }
}

#[test]
fn a_volume_comes_back_with_its_links_modes_times_and_attributes_under_another_name() {
    let [dir, from, to] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let open = create(dir.path());
    shell(
        from.path(),
        r#"mkdir data; cd data; mkdir -m 3770 a a.b; echo x > a/$(printf '\377%0200d' 0); ln a/* hard; chmod 4750 hard
        ln -s /etc link; mkfifo pipe; touch -d @-1.25 old"#,
    );
    rustix::fs::setxattr(from.path().join("data/old"), "user.a", b"\n\xff", rustix::fs::XattrFlags::empty())
        .unwrap();
    open().save_directory(&Cluster, "own", AT, from.path()).unwrap();
    let saved = open().snapshots().unwrap().remove(0);
    assert_eq!(saved.at, AT);
    let mut archive = Vec::new();
    open().snapshot(&saved.id).unwrap().write_volumes(&["other".into()], &mut archive).unwrap();
    blobs::unpack_tar(archive.as_slice(), to.path(), |_, _| Ok(())).unwrap();
    let content =
        |dir: &Path| shell(dir, "find . -printf '%p %y %m %n %T@ %l\n' -type f -exec cksum {} + | sort");
    assert_eq!(content(&to.path().join("other")), content(&from.path().join("data")));
    let mut value = [0; 2];
    rustix::fs::getxattr(to.path().join("other/old"), "user.a", &mut value).unwrap();
    assert_eq!(&value, b"\n\xff");
}

#[test]
fn a_corrected_date_is_stored_once_and_keeps_the_data() {
    let [dir, from] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let open = create(dir.path());
    shell(from.path(), "mkdir data; echo rows > data/file");
    open().save_directory(&Cluster, "own", AT, from.path()).unwrap();
    let wrong = open().snapshots().unwrap().remove(0);

    let right = Timestamp::from_millis(1_700_000_000_000);
    open().redate(&[BackupSnapshot { at: right, misdated: Some(AT), ..wrong.clone() }]).unwrap();
    let [stored] = &open().snapshots().unwrap()[..] else { panic!("there is not exactly one") };
    assert_eq!((stored.at, stored.misdated, &stored.subject), (right, Some(AT), &wrong.subject));

    let mut archive = Vec::new();
    open().snapshot(&stored.id).unwrap().write_volumes(&["data".into()], &mut archive).unwrap();
    assert!(archive.windows(4).any(|part| part == b"rows"));
}

#[test]
fn a_backup_stages_only_what_changes_after_its_draft_and_never_shows_that() {
    let [dir, from, staging, to] = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let open = create(dir.path());
    shell(
        from.path(),
        "mkdir -p data/d; cd data; seq 900000 > rests; for f in a b d/c; do echo old > $f; done; sleep 3.1",
    );
    let (repository, mut capture) = (open(), blobs::Capture::in_place(from.path(), staging.path()).unwrap());
    let draft = repository.save_draft(&capture).unwrap();
    assert_eq!(shell(dir.path(), "find . -path './snapshots/*' -type f"), "");
    shell(from.path(), "cd data; touch -r a time; echo new > a; touch -r time a; rm b; mv d e");
    capture.set_open_files(Some(Vec::new()));
    capture.last_pass(None, &|_| Ok(())).unwrap();
    assert!(capture.staged_bytes() < 100, "{}", capture.staged_bytes());
    let content = |dir: &Path| shell(dir, "find . -type f -exec cksum {} + | sort");
    let expected = content(from.path());
    shell(from.path(), "rm -r data");
    repository.save_capture(&Cluster, "own", AT, capture, draft).unwrap();
    let mut archive = Vec::new();
    let saved = open().snapshot(&open().snapshots().unwrap()[0].id).unwrap();
    saved.write_volumes(&["data".into()], &mut archive).unwrap();
    blobs::unpack_tar(archive.as_slice(), to.path(), |_, _| Ok(())).unwrap();
    assert_eq!(content(to.path()), expected);
    open().check(true).unwrap();
}

#[test]
fn an_unreadable_file_leaves_no_snapshot_unless_it_is_immutable_and_saved() {
    let dir = tempfile::tempdir().unwrap();
    let open = create(dir.path());
    let unreadable = || fs::File::open("/").unwrap();
    let error = open().save_files(&Cluster, "own", AT, vec![file("a", true, unreadable())]).unwrap_err();
    assert!(error.to_string().contains("directory") && open().snapshots().unwrap().is_empty(), "{error}");
    open()
        .save_files(&Cluster, "own", AT, vec![file("a", true, &b"one"[..]), file("b", false, &b"two"[..])])
        .unwrap();
    let files = vec![file("a", true, unreadable()), file("b", false, &b"new"[..])];
    open().save_files(&Cluster, "own", AT.plus_millis(1), files).unwrap();
    let last = open().snapshot(&open().snapshots().unwrap()[1].id).unwrap();
    let mut read = Vec::new();
    ["a", "b"].iter().for_each(|name| last.write_path(name, &mut read).unwrap());
    assert_eq!(read, b"onenew");
}

#[test]
fn a_check_finds_any_changed_or_shortened_file() {
    let dir = tempfile::tempdir().unwrap();
    let open = create(dir.path());
    open().save_files(&Cluster, "own", AT, vec![file("a", false, &b"one"[..])]).unwrap();
    for path in shell(dir.path(), "find data index snapshots -type f -printf '%p '").split_whitespace() {
        let path = dir.path().join(path);
        let good = fs::read(&path).unwrap();
        for bad in [Vec::new(), good[..40].to_vec(), good.iter().map(|byte| !byte).collect()] {
            fs::write(&path, bad).unwrap();
            assert_eq!(open().check(false).unwrap_err().kind(), ErrorKind::InvalidData, "{path:?}");
            open().snapshots().unwrap();
        }
        fs::write(&path, good).unwrap();
    }
    open().check(true).unwrap();
}

#[test]
fn a_bucket_without_a_server_or_credentials_is_refused_before_any_request() {
    for (location, key) in [
        ("s3://bucket/x", "k"),
        ("s3:bucket", "k"),
        ("s3:http://a:b@127.0.0.1/x", "k"),
        ("s3:http://127.0.0.1/x", ""),
    ] {
        let target = BackupTarget {
            location: location.into(),
            access_key_id: key.into(),
            secret_access_key: key.into(),
            ..BackupTarget::default()
        };
        assert!(Repository::new(&target, Watch::default()).is_err(), "{location}");
    }
}

#[test]
fn retention_keeps_the_last_of_each_period_and_all_of_other_clusters() {
    let first: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
    let times = (0..100).map(|number| first.plus_seconds(number * 12 * 3600));
    let mut all: Vec<_> = times
        .map(|at| BackupSnapshot {
            id: at.to_string()[5..13].into(),
            subject: Cluster,
            origin: "own".into(),
            at,
            bytes: 0,
            saved_at: None,
            misdated: None,
        })
        .collect();
    all[0].origin = "other".into();
    let expired = Retention { last: 2, daily: 2, weekly: 2, monthly: 2 }.expired(&all, "own");
    let kept: Vec<_> =
        all.into_iter().map(|snapshot| snapshot.id).filter(|id| !expired.contains(id)).collect();
    assert_eq!(kept, ["01-01T00", "01-31T12", "02-15T12", "02-18T00", "02-18T12", "02-19T00", "02-19T12"]);
}
