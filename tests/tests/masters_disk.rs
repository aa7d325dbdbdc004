//! Tests of a master with a damaged, full or read-only disk. It must end with one line that names the file
//! and a way out, and must never start a new cluster in its place.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::{Daemon, MasterAddresses, RestClient, WAIT_TIMEOUT, programs_dir, wait_for};
use serde_json::{Value, json};

/// A text in the state that the tests search for on disk.
const MARKER: &str = "a-label-that-is-easily-found";
/// The metadata file of the log, and its first segment.
const METADATA_FILE: &str = "raft.redb";
const SEGMENT_FILE: &str = "raft-00000001.log";

/// A running master.
struct MasterProgram {
    daemon: Daemon,
    http: SocketAddr,
}

impl RestClient for MasterProgram {
    fn http(&self) -> SocketAddr {
        self.http
    }
}

/// Returns the command of a master behind a prefix such as `nsenter`, and its addresses. The master
/// bootstraps a cluster if its directory is empty.
fn command(prefix: &[&str], name: &str, dir: &Path) -> anyhow::Result<(Command, MasterAddresses)> {
    let (clusterctl, at) = (programs_dir()?.join("clusterctl"), MasterAddresses::free()?);
    let mut arguments = prefix.iter().map(OsStr::new).chain([clusterctl.as_os_str()]);
    let mut command = Command::new(arguments.next().context("a program")?);
    harness::add_master_args(command.args(arguments).env("NO_COLOR", "1"), name, dir, &at).arg("--bootstrap");
    Ok((command, at))
}

impl MasterProgram {
    fn start(prefix: &[&str], scratch: &Path, dir: &Path) -> anyhow::Result<Self> {
        Self::run(command(prefix, "m1", dir)?, scratch)
    }

    fn run((mut command, at): (Command, MasterAddresses), scratch: &Path) -> anyhow::Result<Self> {
        let mut daemon = Daemon::start(&mut command, &scratch.join("master.log"))?;
        daemon.wait_until("the master", || at.http.get("/v2/apps"))?;
        Ok(Self { daemon, http: at.http })
    }

    fn create(&self, id: &str, label: &str) -> anyhow::Result<u16> {
        let app = json!({"id": id, "cmd": "sleep 1", "instances": 0, "labels": {"l": label}});
        Ok(self.call("POST", "/v2/apps", &app)?.0)
    }

    /// Replaces the label of an app.
    fn relabel(&self, id: &str, label: &str) -> anyhow::Result<u16> {
        let change = json!({"labels": {"l": label}});
        Ok(self.call("PUT", &format!("/v2/apps{id}?force=true"), &change)?.0)
    }

    /// Returns whether the master has the app with the marker.
    fn has_mark(&self) -> anyhow::Result<bool> {
        Ok(self.get("/v2/apps/kept")?["app"]["labels"]["l"] == MARKER)
    }
}

/// Runs a master that must fail to start. Returns its output.
fn run_refused(prefix: &[&str], name: &str, dir: &Path) -> anyhow::Result<Output> {
    run_to_end(command(prefix, name, dir)?.0)
}

fn run_to_end(mut command: Command) -> anyhow::Result<Output> {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while child.try_wait()?.is_none() {
        if Instant::now() > deadline {
            child.kill()?;
            let output = child.wait_with_output()?;
            anyhow::bail!("the master still runs: {}", String::from_utf8_lossy(&output.stderr));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(child.wait_with_output()?)
}

/// Checks that a master has failed with exit code 1 and one error line that contains these words.
fn assert_refused(what: &str, output: &Output, words: &[&str]) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    let last = stderr.lines().last().unwrap_or_default();
    assert_eq!(output.status.code(), Some(1), "{what}: {stderr}");
    assert!(last.starts_with("error: "), "{what}: {stderr}");
    for word in words {
        assert!(last.contains(word), "{what}: `{word}` is missing in: {stderr}");
    }
    assert!(!stderr.contains("panicked"), "{what}: {stderr}");
}

/// Returns a data directory of a master that was killed, with the marker in its log.
fn used_directory(scratch: &Path) -> anyhow::Result<PathBuf> {
    let dir = scratch.join("m1");
    let master = MasterProgram::start(&[], scratch, &dir)?;
    assert_eq!(master.create("/kept", MARKER)?, 201);
    // A damaged last write looks like an unfinished one, so the marker must not be in the last write.
    for number in 0..5 {
        assert_eq!(master.create(&format!("/later{number}"), "")?, 201);
    }
    Ok(dir)
}

/// Returns all files of a directory with their contents.
fn files(dir: &Path) -> anyhow::Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        files.push((path.clone(), std::fs::read(path)?));
    }
    files.sort();
    Ok(files)
}

#[test]
fn damaged_logs_are_refused_at_every_start() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let dir = used_directory(scratch.path())?;
    let intact = files(&dir)?;
    let (metadata, log) = (dir.join(METADATA_FILE), dir.join(SEGMENT_FILE));
    let bytes = std::fs::read(&log)?;
    let positions: Vec<usize> =
        (0..bytes.len()).filter(|at| bytes[*at..].starts_with(MARKER.as_bytes())).collect();
    ensure!(!positions.is_empty(), "the marker is not on disk");
    let mut flipped = bytes.clone();
    positions.iter().for_each(|at| flipped[*at] ^= 1);
    /// Name, damaged file, its new contents (`None`: the file is deleted), and words of the error.
    type Case<'a> = (&'a str, &'a Path, Option<Vec<u8>>, &'a [&'a str]);
    let missing = ["missing", "restore a backup"];
    let cases: [Case<'_>; 11] = [
        ("an entry with a wrong bit", &log, Some(flipped), &["damaged", "restore"]),
        ("entries cut in half", &log, Some(bytes[..bytes.len() / 2].to_vec()), &["bytes instead of"]),
        ("entries cut to a page", &log, Some(bytes[..4096].to_vec()), &["bytes instead of"]),
        ("no entries", &log, Some(Vec::new()), &["cut to 0 bytes"]),
        ("another file in the entries' place", &log, Some(b"hello".repeat(1000)), &["damaged"]),
        ("no file of entries", &log, None, &missing),
        ("a file cut in half", &metadata, Some(std::fs::read(&metadata)?.split_at(20_000).0.to_vec()), &[]),
        ("a file cut to a page", &metadata, Some(std::fs::read(&metadata)?[..4096].to_vec()), &[]),
        ("an empty file", &metadata, Some(Vec::new()), &[]),
        ("another file in its place", &metadata, Some(b"hello".repeat(1000)), &[]),
        ("no log, where one was", &metadata, None, &missing),
    ];
    for (what, file, content, words) in cases {
        match &content {
            Some(content) => std::fs::write(file, content)?,
            None => std::fs::remove_file(file)?,
        }
        let path = file.display().to_string();
        // The master always gets `--bootstrap`, which must not create a new cluster where there was one.
        for _ in 0..2 {
            assert_refused(what, &run_refused(&[], "m1", &dir)?, &[&[path.as_str()], words].concat());
        }
        assert_eq!(file.exists(), content.is_some(), "{what}: no new log was created");
        for (path, bytes) in &intact {
            std::fs::write(path, bytes)?;
        }
    }
    // With the original files the master starts again.
    let master = MasterProgram::start(&[], scratch.path(), &dir)?;
    assert!(master.has_mark()?);
    Ok(())
}

#[test]
fn a_directory_belongs_to_one_master() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let dir = used_directory(scratch.path())?;
    let path = dir.display().to_string();
    assert_refused(
        "directory of another master",
        &run_refused(&[], "m2", &dir)?,
        &[&path, "`m1`", "`m2`", "directory of its own"],
    );
    let master = MasterProgram::start(&[], scratch.path(), &dir)?;
    assert_refused("in use", &run_refused(&[], "m1", &dir)?, &[&path, "in use", "another data directory"]);
    assert!(master.has_mark()?);
    Ok(())
}

#[test]
fn a_directory_of_another_cluster_cannot_be_used_to_join() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let foreign = used_directory(scratch.path())?;
    let other = command(&[], "m2", &scratch.path().join("m2"))?;
    let rpc = other.1.rpc;
    let master = MasterProgram::run(other, scratch.path())?;
    assert_eq!(master.create("/own", "")?, 201);
    for _ in 0..2 {
        let mut joining = Command::new(programs_dir()?.join("clusterctl"));
        harness::add_master_args(&mut joining, "m1", &foreign, &MasterAddresses::free()?)
            .args(["--join", &rpc.to_string()]);
        assert_refused(
            "directory of another cluster",
            &run_to_end(joining)?,
            &["another cluster", "--join", "empty data directory"],
        );
    }
    assert!(foreign.join(SEGMENT_FILE).exists(), "its log still exists");
    let apps = master.get("/v2/apps")?.to_string();
    assert!(apps.contains("/own") && !apps.contains("/kept"), "{apps}");
    let masters = master.get("/v2/masters")?;
    assert_eq!(masters["masters"].as_array().map(Vec::len), Some(1), "{masters}");
    Ok(())
}

/// A mount namespace in which a directory has a small or read-only file system. A process keeps it alive.
struct MountedDisk {
    holder: Child,
    dir: PathBuf,
}

impl MountedDisk {
    fn new(dir: &Path, mount: &str) -> anyhow::Result<Self> {
        ensure!(harness::docker::is_root(), "cannot mount a file system: run the tests as root");
        std::fs::create_dir_all(dir)?;
        let script = format!("{mount} && echo mounted && exec sleep 1000000");
        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "sh", "-c", &script, "sh"]).arg(dir).stdin(Stdio::null());
        let mut holder = unshare.stdout(Stdio::piped()).spawn()?;
        let mut line = String::new();
        let stdout = holder.stdout.take().context("no output")?;
        std::io::BufRead::read_line(&mut std::io::BufReader::new(stdout), &mut line)?;
        let disk = Self { holder, dir: dir.to_owned() };
        ensure!(line.trim() == "mounted", "cannot mount at {}", dir.display());
        Ok(disk)
    }

    fn namespace(&self) -> String {
        format!("--mount=/proc/{}/ns/mnt", self.holder.id())
    }

    /// Returns a path in the directory as seen from outside the namespace.
    fn path(&self, name: &str) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.holder.id()));
        root.join(self.dir.strip_prefix("/").unwrap_or(&self.dir)).join(name)
    }

    /// Fills the disk.
    fn fill(&self) -> anyhow::Result<()> {
        let mut file = std::fs::File::create(self.path("filler"))?;
        while std::io::Write::write_all(&mut file, &[1; 4096]).is_ok() {}
        Ok(())
    }
}

impl Drop for MountedDisk {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

const SMALL: &str = "mount -t tmpfs -o size=24m gantry-test \"$1\"";

#[test]
fn a_full_disk_stops_a_master_and_nothing_acknowledged_is_lost() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let disk = MountedDisk::new(&scratch.path().join("disk"), SMALL)?;
    let namespace = disk.namespace();
    let prefix = ["nsenter", namespace.as_str(), "--"];
    let dir = scratch.path().join("disk/m1");
    let path = dir.join("raft-").display().to_string();

    let mut master = MasterProgram::start(&prefix, scratch.path(), &dir)?;
    // Each number takes 8 bytes. Changes of more than 16 KiB are refused while disks are nearly full.
    let label = |number: usize| format!("{number:08}").repeat(1536);
    assert_eq!(master.create("/a", "")?, 201);
    assert_eq!(master.relabel("/a", &label(0))?, 200);
    disk.fill()?;
    let mut created = 0;
    wait_for("new apps to be refused", || {
        created += 1;
        let status = master.create(&format!("/small{created}"), "")?;
        ensure!(matches!(status, 201 | 403), "{status}");
        Ok(status == 403)
    })?;
    // What does not get larger can still be changed, until the disk is full.
    const CHANGES_MAX: usize = 10_000;
    let mut acknowledged = 0;
    while acknowledged < CHANGES_MAX {
        match master.relabel("/a", &label(acknowledged + 1)) {
            Ok(200) => acknowledged += 1,
            Ok(status) => {
                assert!(matches!(status, 500..=599), "{status}");
                break;
            }
            Err(_) => break,
        }
    }
    assert!(acknowledged < CHANGES_MAX, "the disk is not full");
    let (code, output) = (master.daemon.wait()?.code(), master.daemon.last_lines());
    assert_eq!(code, Some(1), "{output}");
    let last = output.lines().last().unwrap_or_default();
    for word in ["error: ", &path, "No space left", "make room and start again"] {
        assert!(last.contains(word), "`{word}` is missing in: {last}");
    }

    // After a restart the master must have everything that it acknowledged.
    std::fs::remove_file(disk.path("filler"))?;
    let master = MasterProgram::start(&prefix, scratch.path(), &dir)?;
    for number in 1..created {
        let (status, _) = master.call("GET", &format!("/v2/apps/small{number}"), &Value::Null)?;
        assert_eq!(status, 200, "/small{number} is lost");
    }
    let kept = master.get("/v2/apps/a")?["app"]["labels"]["l"].as_str().context("no label")?[..8]
        .parse::<usize>()?;
    assert!(kept >= acknowledged, "{acknowledged} changes were acknowledged, and {kept} are there");
    Ok(())
}

#[test]
fn a_cluster_is_not_founded_on_a_full_or_read_only_disk() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let dir = scratch.path().join("disk/m1");
    let path = dir.display().to_string();
    for (what, mount, words) in [
        (
            "full",
            "mount -t tmpfs -o size=32k gantry-test \"$1\"",
            ["No space left", "make room and start again"],
        ),
        (
            "read-only",
            "mount --bind \"$1\" \"$1\" && mount -o remount,ro,bind \"$1\"",
            ["Read-only", "--data-dir"],
        ),
    ] {
        let disk = MountedDisk::new(&scratch.path().join("disk"), mount)?;
        let namespace = disk.namespace();
        let output = run_refused(&["nsenter", &namespace, "--"], "m1", &dir)?;
        assert_refused(what, &output, &[&[path.as_str()], &words[..]].concat());
    }
    Ok(())
}

#[test]
fn a_log_on_a_disk_that_became_read_only_is_refused() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let dir = used_directory(scratch.path())?;
    let disk = MountedDisk::new(&dir, "mount --bind \"$1\" \"$1\" && mount -o remount,ro,bind \"$1\"")?;
    let namespace = disk.namespace();
    let output = run_refused(&["nsenter", &namespace, "--"], "m1", &dir)?;
    assert_refused("read-only", &output, &[&dir.display().to_string(), "Read-only", "writable"]);
    drop(disk);
    let master = MasterProgram::start(&[], scratch.path(), &dir)?;
    assert!(master.has_mark()?);
    Ok(())
}
