//! Tests with artifacts of every kind, from files and from a local HTTP server.

use std::fs;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;

use dns::resolver::ServedCluster;

use super::*;
use crate::host::machine::tests::SmallDisk;

fn artifact(uri: &str) -> Artifact {
    let uri = uri.to_owned();
    Artifact { uri, extract: true, executable: false, cache: false, dest_path: None, sha256: None }
}

fn at(uri: &str, path: &str) -> Artifact {
    Artifact { dest_path: Some(path.to_owned()), ..artifact(uri) }
}

#[test]
fn artifact_sources_are_http_urls_and_absolute_paths() {
    assert_eq!(source("http://h/x").unwrap(), ArtifactSource::Http("http://h/x"));
    assert_eq!(source("https://h/x").unwrap(), ArtifactSource::Http("https://h/x"));
    assert_eq!(source("file:///a/b").unwrap(), ArtifactSource::File("/a/b"));
    assert_eq!(source("/a/b").unwrap(), ArtifactSource::File("/a/b"));
    for wrong in ["hdfs://h/x", "a/b", "file://host/x", ""] {
        assert!(source(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn artifact_destinations_are_inside_the_sandbox() {
    let of = |artifact: &Artifact| destination(artifact).ok().map(|path| path.display().to_string());
    assert_eq!(of(&artifact("http://h/a/b.tar?x=/y")).as_deref(), Some("b.tar"));
    assert_eq!(of(&artifact("/srv/b")).as_deref(), Some("b"));
    assert_eq!(of(&at("/srv/b", "./conf/c")).as_deref(), Some("conf/c"));
    for wrong in ["http://h", "http://h/", "/srv/.."] {
        assert_eq!(of(&artifact(wrong)), None, "{wrong}");
    }
    for wrong in ["../x", "/x", "a/../../x", "."] {
        assert_eq!(of(&at("/srv/b", wrong)), None, "{wrong}");
    }
}

fn tar(entries: &[(&str, &str)]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (path, content) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        // The header is written directly, because the builder refuses paths with `..`.
        let name = &mut header.as_old_mut().name;
        name[..path.len()].copy_from_slice(path.as_bytes());
        if let Some(link) = content.strip_prefix("-> ") {
            header.set_entry_type(tar::EntryType::Symlink);
            header.set_link_name(link).unwrap();
            header.set_size(0);
            header.set_cksum();
            tar.append(&header, std::io::empty()).unwrap();
        } else {
            header.set_size(content.len() as u64);
            header.set_cksum();
            tar.append(&header, content.as_bytes()).unwrap();
        }
    }
    tar.into_inner().unwrap()
}

struct FetchFixture {
    source: tempfile::TempDir,
    sandbox: tempfile::TempDir,
}

impl FetchFixture {
    fn new() -> Self {
        Self { source: tempfile::tempdir().unwrap(), sandbox: tempfile::tempdir().unwrap() }
    }

    fn file(&self, name: &str, content: &[u8]) -> String {
        let path = self.source.path().join(name);
        fs::write(&path, content).unwrap();
        path.display().to_string()
    }

    async fn fetch(&self, artifacts: &[Artifact]) -> Result<(), String> {
        let fetched =
            fetch(self.sandbox.path(), artifacts, &FetchUsers::default(), &FetchRules::default(), u64::MAX)
                .await;
        fetched.map_err(|error| error.to_string())
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.sandbox.path().join(name)).unwrap()
    }
}

#[tokio::test]
async fn files_archives_and_programs_are_fetched() {
    let fixture = FetchFixture::new();
    let tarball = tar(&[("d/one", "1"), ("two", "2")]);
    let mut gz = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gz.write_all(&tar(&[("three", "3")])).unwrap();
    let program = Artifact { executable: true, ..artifact(&fixture.file("run.tar", b"#!/bin/sh\n")) };
    let artifacts = [
        artifact(&format!("file://{}", fixture.file("a.tar", &tarball))),
        artifact(&fixture.file("b.tgz", &gz.finish().unwrap())),
        at(&fixture.file("plain", b"p"), "conf/p.txt"),
        at(&fixture.file("c.tar", &tar(&[("four", "4")])), "archives/c.tar"),
        program,
        Artifact { extract: false, ..artifact(&fixture.file("kept.zip", b"z")) },
    ];
    fixture.fetch(&artifacts).await.unwrap();
    assert_eq!([fixture.read("d/one"), fixture.read("two"), fixture.read("three")], ["1", "2", "3"]);
    assert_eq!((fixture.read("conf/p.txt").as_str(), fixture.read("kept.zip").as_str()), ("p", "z"));
    assert_eq!(fixture.read("four"), "4", "Mesos unpacks into the sandbox, wherever the archive is");
    assert!(fixture.sandbox.path().join("archives/c.tar").exists());
    let mode = fs::metadata(fixture.sandbox.path().join("run.tar")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o755);
}

/// A `.tar.xz` with the file `five`, as `tar` and `xz` write it.
const XZ: &str = "/Td6WFoAAATm1rRGAgAhAQwAAACPmEGc4Cf/AFddADMaSzLfgD6X0KO5Uj2OM9+LHERoZcBT7JeWlTs2B0/3efWi6wVCGCnZLlLG\
    D0Anoiy5K1ozo0ByUj9IdvUIDmcHGtlbuHlPiMoOsflhzQXStucJTEEAAAAA9JWTlKGpDO8AAXOAUAAAAIIUCDSxxGf7AgAAAAAEWVo=";

#[tokio::test]
async fn archives_of_all_compressions_are_unpacked() {
    let fixture = FetchFixture::new();
    let mut bz2 = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
    bz2.write_all(&tar(&[("four", "4")])).unwrap();
    let xz = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, XZ).unwrap();
    let gz = |content: &[u8]| {
        let mut gz = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gz.write_all(content).unwrap();
        gz.finish().unwrap()
    };
    // Programs that compress with several threads write several parts.
    let tar = tar(&[("seven", "7"), ("eight", "8")]);
    let (first, second) = tar.split_at(1024);
    let artifacts = [
        artifact(&fixture.file("a.tar.bz2", &bz2.finish().unwrap())),
        artifact(&fixture.file("b.txz", &xz)),
        artifact(&fixture.file("six.json.gz", &gz(b"6"))),
        artifact(&fixture.file("c.tar.gz", &[gz(first), gz(second)].concat())),
    ];
    fixture.fetch(&artifacts).await.unwrap();
    let names = ["four", "five", "six.json", "seven", "eight"];
    assert_eq!(names.map(|name| fixture.read(name)), ["4", "5", "6", "7", "8"]);
}

#[tokio::test]
async fn a_file_with_another_checksum_is_refused() {
    let fixture = FetchFixture::new();
    let file = fixture.file("abc", b"abc");
    let with = |digest: &str| Artifact { sha256: Some(digest.to_owned()), ..artifact(&file) };
    let right = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    let error = fixture.fetch(&[with(&"0".repeat(64))]).await.unwrap_err();
    assert!(error.contains(right), "{error}");
    assert_eq!(fs::read_dir(fixture.sandbox.path()).unwrap().count(), 0);
    fixture.fetch(&[with(right)]).await.unwrap();
}

#[test]
fn messages_have_no_secrets_of_a_uri() {
    for (uri, public) in [
        ("https://ann:secret@h:1/a/b?token=secret", "https://h:1/a/b"),
        ("https://h?x=/y", "https://h"),
        ("/a@b/c", "/a@b/c"),
        ("file:///a@b", "file:///a@b"),
    ] {
        assert_eq!(public_part(uri), public);
    }
}

#[tokio::test]
async fn artifacts_are_not_written_outside_the_sandbox() {
    let fixture = FetchFixture::new();
    let outside = tempfile::tempdir().unwrap();
    let link = format!("-> {}", outside.path().display());
    for (name, entries) in [
        ("climb.tar", vec![("../climbed", "x")]),
        ("absolute.tar", vec![("/tmp/gantry-absolute", "x")]),
        ("link.tar", vec![("way", link.as_str()), ("way/x", "x")]),
    ] {
        let error = fixture.fetch(&[artifact(&fixture.file(name, &tar(&entries)))]).await.unwrap_err();
        assert!(error.contains(name), "{error}");
    }
    let prepared = artifact(&fixture.file("prepare.tar", &tar(&[("out", link.as_str())])));
    let through = at(&fixture.file("x", b"x"), "out/x");
    assert!(fixture.fetch(&[prepared, through]).await.unwrap_err().contains("out is a link"));
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    assert!(!fixture.sandbox.path().join("../climbed").exists());
}

#[tokio::test]
async fn a_failed_fetch_has_a_reason() {
    let fixture = FetchFixture::new();
    for (artifact, reason) in [
        (artifact("/no/such/file"), "No such file"),
        (artifact("/dev/zero"), "not a regular file"),
        (artifact("file:///proc/self/environ"), "/proc"),
        (artifact("hdfs://h/x"), "`hdfs` is not supported"),
        (artifact(&fixture.file("x.zip", b"PK")), "unpacking"),
        (artifact(&fixture.file("x.tar.bz2", b"BZh")), "unpacking"),
        (artifact(&fixture.file("x.txz", b"\xfd7zXZ")), "unpacking"),
        (artifact(&fixture.file("broken.tar", b"not a tar at all")), "unpacking"),
        (artifact("http://127.0.0.1:1/x"), "onnect"),
    ] {
        let error = fixture.fetch(&[artifact]).await.unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn a_pipe_is_refused_at_once() {
    let fixture = FetchFixture::new();
    let pipe = fixture.source.path().join("pipe");
    rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, 0o600.into(), 0).unwrap();
    let error = fixture.fetch(&[artifact(pipe.to_str().unwrap())]).await.unwrap_err();
    assert!(error.contains("not a regular file"), "{error}");
    assert_eq!(fs::read_dir(fixture.sandbox.path()).unwrap().count(), 0);
}

/// The agent has sandboxes open that no other user may enter, for example while it reads their logs.
#[tokio::test]
async fn no_link_leads_to_what_the_agent_has_open() {
    let (fixture, closed) = (FetchFixture::new(), tempfile::tempdir().unwrap());
    let set_mode = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    let (sandbox, log) = (closed.path().join("sandbox"), closed.path().join("sandbox/stdout"));
    fs::create_dir(&sandbox).unwrap();
    fs::write(&log, b"secret").unwrap();
    set_mode(&sandbox, 0o755);
    set_mode(&log, 0o644);
    let open = ConfinedDir::open(&sandbox).unwrap();
    set_mode(closed.path(), 0);
    let is_root = rustix::process::geteuid().is_root();
    let users = FetchUsers { reader: is_root.then(UnixUser::anyone), owner: None };
    let link = artifact(&open.proc_path().join("stdout").display().to_string());
    let fetched = fetch(fixture.sandbox.path(), &[link], &users, &FetchRules::default(), u64::MAX).await;
    set_mode(closed.path(), 0o700);
    let error = fetched.unwrap_err().to_string();
    assert!(error.contains("ermission denied"), "{error}");
    assert_eq!(fs::read_dir(fixture.sandbox.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn artifacts_take_no_more_than_the_disk_of_the_app() {
    let fixture = FetchFixture::new();
    let content = "x".repeat(600 << 10);
    let mut gz = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gz.write_all(&tar(&[("a", &content), ("b", &content)])).unwrap();
    let archive = fixture.file("small.tgz", &gz.finish().unwrap());
    let files = ["c", "d"].map(|name| artifact(&fixture.file(name, content.as_bytes())));
    for artifacts in [&[artifact(&archive)][..], &files] {
        let (users, rules) = (FetchUsers::default(), FetchRules::default());
        let fetched = fetch(fixture.sandbox.path(), artifacts, &users, &rules, 1 << 20).await;
        let error = fetched.unwrap_err().to_string();
        assert!(error.contains("the app asks for 1 MiB of `disk`"), "{error}");
    }
    let exists = |name: &str| fixture.sandbox.path().join(name).exists();
    assert_eq!(["a", "b", "c", "d"].map(exists), [true, false, true, false]);
}

/// Starts a server that answers each connection with the next of these texts.
fn server(answers: Vec<String>) -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for answer in answers {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 4096];
            let _any = stream.read(&mut request).unwrap();
            stream.write_all(answer.as_bytes()).unwrap();
        }
    });
    format!("http://{address}")
}

#[tokio::test]
async fn http_artifacts_follow_redirects_and_leave_no_partial_file() {
    let fixture = FetchFixture::new();
    let answer = |head: &str, body: &str| {
        format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len())
    };
    let server = server(vec![
        answer("302 Found\r\nLocation: /real", ""),
        answer("200 OK", "body"),
        answer("404 Not Found", "no"),
        "HTTP/1.1 200 OK\r\nContent-Length: 100\r\nConnection: close\r\n\r\ncut short".to_owned(),
    ]);
    fixture.fetch(&[artifact(&format!("{server}/file.txt"))]).await.unwrap();
    assert_eq!(fixture.read("file.txt"), "body");
    assert!(fixture.fetch(&[artifact(&format!("{server}/x"))]).await.unwrap_err().contains("404"));
    fixture.fetch(&[artifact(&format!("{server}/x"))]).await.unwrap_err();
    let names: Vec<_> =
        fs::read_dir(fixture.sandbox.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["file.txt"], "incomplete files are removed");
}

#[tokio::test]
async fn a_server_gets_the_user_and_the_password_in_its_url() {
    let fixture = FetchFixture::new();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let request = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut request = [0; 4096];
        let length = stream.read(&mut request).unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\nbody").unwrap();
        String::from_utf8_lossy(&request[..length]).into_owned()
    });
    fixture.fetch(&[artifact(&format!("http://ann:p%40ss@{address}/x"))]).await.unwrap();
    assert_eq!(fixture.read("x"), "body");
    let request = request.join().unwrap();
    assert!(request.contains("Basic YW5uOnBAc3M=") && !request.contains("ann"), "{request}");
}

#[tokio::test]
async fn a_server_cannot_redirect_to_another_of_this_machine() {
    let fixture = FetchFixture::new();
    let master = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    master.set_nonblocking(true).unwrap();
    let secret = format!("http://{}/v2/backup", master.local_addr().unwrap());
    let answer = format!("HTTP/1.1 302 Found\r\nLocation: {secret}\r\nContent-Length: 0\r\n\r\n");
    let error = fixture.fetch(&[artifact(&format!("{}/x", server(vec![answer])))]).await.unwrap_err();
    assert!(error.contains(&secret) && error.contains("only an app may name"), "{error}");
    assert_eq!(master.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock, "the agent did not connect");
}

/// Starts a master that knows the address 127.0.0.1 for each name that begins with `files`, and no other.
fn dns_master() -> SocketAddr {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((_, client)) = socket.recv_from(&mut query) {
            // The name follows the header of 12 bytes, and ends with a zero. Then come type and class, with 2 bytes each.
            let end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap() + 5;
            let mut reply = query[..end].to_vec();
            reply[11] = 0;
            let (is_known, is_ipv4) = (reply[13..].starts_with(b"files"), reply[end - 3] == 1);
            reply[2] |= 0x84;
            reply[3] = if is_known { 0 } else { 3 };
            if is_known && is_ipv4 {
                reply[7] = 1;
                // The name of the question, type A, class IN, 60 seconds, 4 bytes.
                reply.extend([0xC0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 127, 0, 0, 1]);
            }
            socket.send_to(&reply, client).unwrap();
        }
    });
    address
}

#[tokio::test]
async fn names_of_the_cluster_are_found_as_tasks_find_them() {
    let fixture = FetchFixture::new();
    let names = ClusterNames {
        cluster: ServedCluster { id: uuid::Uuid::from_u128(7), domain: "mesos".to_owned() },
        masters: tokio::sync::watch::channel(vec![dns_master()]).1,
        last_answers: dns::LastAnswers::default(),
    };
    let rules = FetchRules { names: Some(names), ..FetchRules::default() };
    let found = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\nbody".to_owned();
    let elsewhere = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let local = format!("http://files.marathon.mesos:{}/x", elsewhere.local_addr().unwrap().port());
    let redirect = format!("HTTP/1.1 302 Found\r\nLocation: {local}\r\nContent-Length: 0\r\n\r\n");
    let server = server(vec![found.clone(), found, redirect]);
    let port = server.rsplit_once(':').unwrap().1;
    let fetch = async |host: &str| {
        let artifacts = [artifact(&format!("http://{host}:{port}/{host}"))];
        let fetched =
            fetch(fixture.sandbox.path(), &artifacts, &FetchUsers::default(), &rules, u64::MAX).await;
        fetched.map_err(|error| error.to_string())
    };
    for host in ["files.marathon.mesos", "localhost"] {
        fetch(host).await.unwrap();
        assert_eq!(fixture.read(host), "body");
    }
    let error = fetch("gone.marathon.mesos").await.unwrap_err();
    assert!(error.contains("no running task has the name `gone.marathon.mesos`"), "{error}");
    let error = fetch("files.marathon.mesos").await.unwrap_err();
    assert!(error.contains("only an app may name an address of this machine"), "{error}");
}

#[tokio::test]
async fn a_server_redirects_only_to_what_the_policy_lists() {
    let fixture = FetchFixture::new();
    let redirect = |to: &str| format!("HTTP/1.1 302 Found\r\nLocation: {to}\r\nContent-Length: 0\r\n\r\n");
    let found = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\nbody".to_owned();
    let server =
        server(vec![redirect("/public/b?signature=a%2Fb"), found.clone(), redirect("/private/c"), found]);
    let policy = Policy { fetch: Some(vec![format!("{server}/public/*")]), ..Policy::default() };
    let rules = FetchRules { policy, ..FetchRules::default() };
    let artifacts = [artifact(&format!("{server}/public/a"))];
    fetch(fixture.sandbox.path(), &artifacts, &FetchUsers::default(), &rules, u64::MAX).await.unwrap();
    assert_eq!(fixture.read("a"), "body");
    let refused = fetch(fixture.sandbox.path(), &artifacts, &FetchUsers::default(), &rules, u64::MAX).await;
    let error = refused.unwrap_err().to_string();
    assert!(error.contains("/private/c") && error.contains("--fetch"), "{error}");
}

/// Only the free space says that a disk is full. An artifact that does not fit leaves it free for others.
#[tokio::test]
async fn an_artifact_that_is_larger_than_the_free_space_is_not_begun() {
    let disk = SmallDisk::mount(c"size=1m");
    let (fixture, mib) = (FetchFixture::new(), 1 << 20);
    let large = artifact(&fixture.file("large", &vec![1; 2 * mib]));
    let outside = at(&fixture.file("small", b""), "../no space left on device");
    let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", 2 * mib);
    let remote = artifact(&format!("{}/x", server(vec![head])));
    for (artifact, bytes) in [(large, Some(2 << 20)), (remote, Some(2 << 20)), (outside, None)] {
        let (users, rules) = (FetchUsers::default(), FetchRules::default());
        let error = fetch(disk.path(), &[artifact], &users, &rules, u64::MAX).await.unwrap_err();
        assert_eq!((error.is_disk_full, error.bytes), (bytes.is_some(), bytes), "{error}");
    }
    assert_eq!(fs::read_dir(disk.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn an_archive_that_needs_much_memory_waits_while_others_are_unpacked() {
    // The file `nine` in a `.tar`, compressed by `xz -9`.
    const LARGE: &str = "/Td6WFoAAATm1rRGAgAhARwAAAAQz1jM4Cf/AFhdADcaSh8HSCGvAe5uBXM7wPyAyvNwjadZCrpfU40n/DbTpdgj8aidNjsF4CDX2JAu3lflJ8\
        CtPKdPtLocW4CjS7mlfh2y+u34Kn5d3FYRLyP5796/DP5FAAAAvVBxdFV/kecAAXSAUAAAADokDSmxxGf7AgAAAAAEWVo=";
    let fixture = FetchFixture::new();
    let xz = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, LARGE).unwrap();
    let artifacts = [artifact(&fixture.file("large.txz", &xz))];
    let others = LARGE_XZ.acquire_many(LARGE_XZ_FILES_MAX as u32).await.unwrap();
    let mut fetching = Box::pin(fixture.fetch(&artifacts));
    assert!(timeout(Duration::from_millis(500), &mut fetching).await.is_err());
    drop(others);
    fetching.await.unwrap();
    assert_eq!(fixture.read("nine"), "9");
}

#[tokio::test]
async fn unpacking_ends_with_its_fetch() {
    const MIB: usize = 1 << 20;
    let fixture = FetchFixture::new();
    // Parts of a `.gz` file may follow each other, so these are 1,000 MiB.
    let mut part = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    part.write_all(&vec![0; MIB]).unwrap();
    let artifacts = [artifact(&fixture.file("zeros.gz", &part.finish().unwrap().repeat(1000)))];
    let size = || fs::metadata(fixture.sandbox.path().join("zeros")).map_or(0, |file| file.len() as usize);
    let has_begun = async {
        while size() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        fetched = fixture.fetch(&artifacts) => panic!("it has ended too soon: {fetched:?}"),
        () = has_begun => {}
    }
    let at_end = size();
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(size() < at_end + MIB, "{at_end} bytes have become {}", size());
}

#[tokio::test]
async fn a_long_name_in_an_archive_makes_no_long_message() {
    let (fixture, mut archive, mut header) =
        (FetchFixture::new(), tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_entry_type(tar::EntryType::Fifo);
    header.set_mode(0o644);
    header.set_size(0);
    archive.append_data(&mut header, "x".repeat(100_000), std::io::empty()).unwrap();
    let artifacts = [artifact(&fixture.file("long.tar", &archive.into_inner().unwrap()))];
    let error = fixture.fetch(&artifacts).await.unwrap_err();
    assert!(error.contains("xxx") && error.len() < 2 * REASON_CHARS_MAX, "{} bytes", error.len());
}
