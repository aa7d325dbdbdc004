//! Tests against a bucket in memory that has the quirks of real ones.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::{fs, thread};

use base::time::Timestamp;
use parking_lot::Mutex;
use spec::backups::{BackupSubject, BackupTarget};

use super::replies::between;
use super::{Bucket, Storage};
use crate::{Repository, Watch};

/// A status with any further headers, and a body.
type Reply = (String, Vec<u8>);

/// Serves a bucket. `quirk` gets the head of each request, and may change the reply. An empty status closes the connection.
fn bucket(quirk: impl FnMut(&str, &mut Reply) + Send + 'static) -> BackupTarget {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let location = format!("s3:http://{}/bucket", listener.local_addr().unwrap());
    let state = Arc::new(Mutex::new((BTreeMap::new(), quirk)));
    let serve = move |mut client: BufReader<TcpStream>| -> Option<()> {
        loop {
            let mut head = String::new();
            while client.read_line(&mut head).ok()? > 2 {}
            let mut body = vec![0; between(&head, "content-length: ", "\r").unwrap_or("0").parse().ok()?];
            client.read_exact(&mut body).ok()?;
            let (files, quirk) = &mut *state.lock();
            let mut reply = answer(files, &head, body)?;
            quirk(&head, &mut reply);
            let (status, body) = Some(reply).filter(|reply| !reply.0.is_empty())?;
            let head = format!("HTTP/1.1 {status}\r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n", body.len());
            client.get_mut().write_all(&[head.into_bytes(), body].concat()).ok()?;
        }
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(BufReader::new(client)));
        }
    });
    BackupTarget {
        location,
        access_key_id: "a".into(),
        secret_access_key: "b".into(),
        ..BackupTarget::default()
    }
}

fn answer(files: &mut BTreeMap<String, Vec<u8>>, head: &str, body: Vec<u8>) -> Option<Reply> {
    let path = between(head, " /bucket", " ")?.trim_start_matches('/');
    let mut content = Vec::new();
    if head.starts_with("PUT") {
        files.insert(path.into(), body);
    } else if head.starts_with("DELETE") {
        files.remove(path);
    } else if let Some(prefix) = between(path, "prefix=", "%2F") {
        let rows = files.iter().filter(|(name, _)| name.starts_with(prefix)).map(|(name, file)| {
            let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
            format!("<Contents><Key>{name}</Key><Size>{}</Size>{time}</Contents>", file.len())
        });
        content = format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(rows)).into();
    } else {
        let Some(file) = files.get(path) else { return Some(("404 Missing".into(), content)) };
        if let Some((first, last)) = between(head, "bytes=", "\r").and_then(|range| range.split_once('-')) {
            let part = &file[first.parse().ok()?..file.len().min(last.parse::<usize>().ok()? + 1)];
            return Some((
                format!("206 Part\r\ncontent-range: bytes {first}-{last}/{}", file.len()),
                part.into(),
            ));
        }
        content.clone_from(file);
    }
    Some(("200 OK".into(), content))
}

fn storage(target: &BackupTarget, watch: Watch) -> Bucket {
    Bucket::new(&target.location[3..], target, watch).unwrap()
}

fn assert_works(target: &BackupTarget) {
    let storage = storage(target, Watch::default());
    storage.write("data/x", vec!["a".into(), "bc".into()]).unwrap();
    assert_eq!(storage.list("data").unwrap(), [("x".to_owned(), 3)]);
    assert_eq!(storage.read("data/x", Some(1..9)).unwrap().unwrap(), "bc");
}

/// Creates a repository, and returns what opens it.
fn create(mut target: BackupTarget) -> io::Result<impl Fn() -> Repository> {
    target.key = Repository::new(&target, Watch::default())?.unlock("password", true)?;
    Ok(move || Repository::new(&target, Watch::default()).unwrap())
}

#[test]
fn a_server_is_named_in_lower_case_and_without_its_default_port() {
    for (url, server) in
        [("https://NAS:443/b", "nas"), ("http://nas:80/b", "nas"), ("http://nas:443/b", "nas:443")]
    {
        assert_eq!(super::signed_server(&url.parse().unwrap()), server);
    }
}

#[test]
fn a_bucket_in_another_region_works() {
    assert_works(&bucket(|head, reply| {
        if !head.contains("/eu-central-1/s3/") {
            *reply = ("400 Bad".into(), "<Region>eu-central-1</Region>".into());
        }
    }));
}

#[test]
fn a_bucket_with_object_lock_gets_a_signed_checksum() {
    assert_works(&bucket(|head, reply| {
        let has_checksum =
            head.contains("content-md5: kAFQmDzST7DWlj99KOF/cg==") && head.contains("=content-md5;");
        if head.starts_with("PUT")
            && !(has_checksum && head.contains("x-amz-content-sha256: UNSIGNED-PAYLOAD"))
        {
            reply.0 = "400 Bad".into();
        }
    }));
}

#[test]
fn a_range_with_status_200_is_accepted() {
    assert_works(&bucket(|_, reply| reply.0 = reply.0.replace("206 ", "200 ")));
}

#[test]
fn each_kind_of_request_outlasts_overload_and_a_closed_connection() {
    let mut failures = [Some("503 Busy"), Some(""), None].into_iter().cycle();
    assert_works(&bucket(move |_, reply| {
        if let Some(status) = failures.next().flatten() {
            reply.0 = status.into();
        }
    }));
}

#[test]
fn cancelled_work_is_not_retried() {
    let watch = Watch::default();
    let leader = watch.clone();
    let target = bucket(move |_, reply| {
        leader.cancel();
        reply.0 = "503 Busy".into();
    });
    assert_eq!(storage(&target, watch).remove("x").unwrap_err().to_string(), "it was cancelled");
}

#[test]
fn a_missing_or_unknown_key_is_told_that_temporary_ones_do_not_work() {
    let target = bucket(|_, reply| *reply = ("403 No".into(), "<Code>InvalidAccessKeyId</Code>".into()));
    for target in [BackupTarget { access_key_id: String::new(), ..target.clone() }, target] {
        let error = create(target).err().unwrap();
        assert!(error.to_string().contains("long-term access key"), "{error}");
    }
}

#[test]
fn a_refusal_without_a_message_has_its_status_and_its_code() {
    let refusal = "<Error><Code>QuotaExceeded</Code><Message></Message></Error>";
    let target = bucket(move |_, reply| *reply = ("403 Forbidden".into(), refusal.into()));
    let error = storage(&target, Watch::default()).write("a", vec!["b".into()]).unwrap_err();
    assert_eq!(error.to_string(), "the bucket is full: 403 QuotaExceeded");
}

#[test]
fn access_is_proved_only_if_a_file_can_be_written_listed_and_read_in_part() {
    let fault = Arc::new(Mutex::new(("DELETE", "403 No", "")));
    let current = fault.clone();
    let open = create(bucket(move |head, reply| {
        let (request, status, body) = *current.lock();
        if head.contains(request) {
            *reply = (status.into(), body.into());
        }
    }))
    .unwrap();
    open().prove_access().unwrap();
    for (broken, problem) in [
        (("PUT", "403 No", ""), "cannot write to"),
        (("list-type", "200 OK", "<ListBucketResult/>"), "not listed"),
        (("GET /bucket/locks", "200 OK", "other"), "content differs"),
        (("bytes=", "200 OK", "all"), "ignores `Range`"),
    ] {
        *fault.lock() = broken;
        let error = open().prove_access().unwrap_err();
        assert!(error.to_string().contains(problem), "{error}");
    }
}

#[test]
fn many_files_are_restored_in_order_with_few_requests() {
    let (sender, requests) = std::sync::mpsc::channel();
    let open = create(bucket(move |head, _| sender.send(head.to_owned()).unwrap())).unwrap();
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let path = |number: u64| format!("{}/{number}", number % 10);
    // Some are equal, and one is empty.
    let content = |number: u64| {
        let mut bytes = vec![0; number as usize % 90 * 500];
        fastrand::Rng::with_seed(number % 90).fill(&mut bytes);
        bytes
    };
    (0..10).for_each(|name| fs::create_dir(from.path().join(name.to_string())).unwrap());
    (1..100).for_each(|number| fs::write(from.path().join(path(number)), content(number)).unwrap());
    open().save_directory(&BackupSubject::Cluster, "own", Timestamp::from_millis(1), from.path()).unwrap();
    requests.try_iter().for_each(drop);
    let mut archive = Vec::new();
    open().snapshot(&open().snapshots().unwrap()[0].id).unwrap().write_path("", &mut archive).unwrap();
    blobs::unpack_tar(archive.as_slice(), to.path(), |_, _| Ok(())).unwrap();
    assert!((1..100).all(|number| fs::read(to.path().join(path(number))).unwrap() == content(number)));
    let reads = requests.try_iter().filter(|head| head.starts_with("GET /bucket/data/"));
    assert_eq!(reads.count(), 2, "one for the directories, and one for the files");
}
