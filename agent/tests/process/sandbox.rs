//! Tests that a task's user gets no access through the agent and the shim, which run as root, to anything
//! that it could not access itself.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use gantry_agent::runtime::Runtime;
use gantry_agent::runtime::process::task_dir::{self, BindMount, ProcessSpec, SPEC_FILE};
use gantry_agent::sandbox::{FetchRules, FetchUsers, fetch};
use serde_json::{Value, json};
use spec::app::Artifact;
use spec::wire::LogFile;

use crate::common::{SHIM, log_of, silent, this_program};
use crate::process::fixture::Fixture;
use gantry_agent::runtime::RuntimeAccess;

const NOBODY: u32 = 65_534;

/// Creates a file outside of the sandbox with this mode, owned by root.
fn root_file(directory: &Path, name: &str, mode: u32) -> PathBuf {
    let path = directory.join(name);
    fs::write(&path, "content").unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
    path
}

fn machine() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
    directory
}

async fn fetched(users: &FetchUsers, sandbox: &Path, file: &Path) -> Result<(), String> {
    let uri = file.display().to_string();
    let artifact =
        Artifact { uri, extract: true, executable: false, cache: false, dest_path: None, sha256: None };
    fetch(sandbox, &[artifact], users, &FetchRules::default(), u64::MAX)
        .await
        .map_err(|error| error.to_string())
}

#[tokio::test]
async fn artifacts_are_read_and_written_with_the_rights_of_the_user() {
    let (fixture, machine) = (Fixture::new(), machine());
    let sandbox = fixture.prepare("fetch", json!({"user": "nobody"})).sandbox;
    let process = FetchUsers::of_process(Some("nobody")).unwrap();
    let containers = [None, Some("a-user-of-the-image")].map(|user| FetchUsers::of_container(user).unwrap());
    // Readable for its owner only, and for a group that only the agent belongs to.
    for mode in [0o600, 0o640] {
        let secret = root_file(machine.path(), "secret", mode);
        for users in [&process].into_iter().chain(&containers) {
            let error = fetched(users, &sandbox, &secret).await.unwrap_err();
            assert!(error.contains("Permission denied"), "{error}");
        }
        assert_eq!(fs::read_dir(&sandbox).unwrap().count(), 0);
        for users in [FetchUsers::default(), FetchUsers::of_container(Some("root")).unwrap()] {
            fetched(&users, fixture.data.path(), &secret).await.expect("root can read it");
        }
    }
    let mut archive = tar::Builder::new(fs::File::create(machine.path().join("public.tar")).unwrap());
    archive.append_path_with_name(root_file(machine.path(), "public", 0o644), "directory/file").unwrap();
    archive.into_inner().unwrap();
    fetched(&process, &sandbox, &machine.path().join("public.tar")).await.unwrap();
    for name in ["public.tar", "directory", "directory/file"] {
        assert_eq!(fs::metadata(sandbox.join(name)).unwrap().uid(), NOBODY, "{name}");
    }
}

#[tokio::test]
async fn logs_are_not_written_to_existing_files_or_links() {
    let (fixture, machine) = (Fixture::new(), machine());
    let launch = fixture.prepare("outputs", json!({"cmd": "echo mine; echo mine >&2", "user": "nobody"}));
    let secret = root_file(machine.path(), "secret", 0o600);
    fs::hard_link(&secret, launch.sandbox.join("stdout")).unwrap();
    symlink(&secret, launch.sandbox.join("stderr")).unwrap();
    fixture.process.start(&launch, silent()).await.unwrap();
    fixture.process.wait(&launch.task).await.unwrap();
    assert_eq!(fs::read_to_string(launch.sandbox.join("stderr")).unwrap(), "mine\n");
    assert_eq!(fs::read_to_string(&secret).unwrap(), "content");
    assert_eq!(fs::metadata(&secret).unwrap().uid(), 0, "not given away");
}

#[tokio::test]
async fn a_directory_in_place_of_a_log_is_named() {
    let fixture = Fixture::new();
    let launch = fixture.prepare("directory", json!({"cmd": "rm stdout; mkdir stdout"}));
    fs::create_dir(launch.sandbox.join("stdout")).unwrap();
    let error = fixture.process.start(&launch, silent()).await.unwrap_err().to_string();
    assert!(error.contains("its log `stdout` cannot be created: Is a directory"), "{error}");
    fs::remove_dir(launch.sandbox.join("stdout")).unwrap();
    fixture.process.start(&launch, silent()).await.unwrap();
    assert_eq!(fixture.process.wait(&launch.task).await.unwrap().code, Some(0));
    let read = fixture.process.log(&log_of(&launch.task, LogFile::Stdout, None, false)).await;
    let error = read.err().expect("there is no log").to_string();
    assert!(error.contains("a directory, not a regular file"), "{error}");
}

fn with_volume(container_path: &str, host_path: &str) -> Value {
    let volume = json!({"containerPath": container_path, "hostPath": host_path, "mode": "RO"});
    json!({"cmd": "true", "container": {"type": "MESOS", "volumes": [volume]}})
}

#[tokio::test]
async fn nothing_is_mounted_through_a_link() {
    let (fixture, machine) = (Fixture::new(), machine());
    let launch = fixture.prepare("volume", with_volume("way/in", "/srv"));
    symlink(machine.path(), launch.sandbox.join("way")).unwrap();
    let error = fixture.process.start(&launch, silent()).await.unwrap_err().to_string();
    assert!(error.contains("way is a link"), "{error}");
    assert_eq!(fs::read_dir(machine.path()).unwrap().count(), 0, "no directory was made there");
    // The link may also be created between the agent's preparation and the mount by the shim.
    let (sandbox, root) = (launch.sandbox, PathBuf::from("/"));
    for (source, target) in [(root, sandbox.join("way")), (sandbox.join("way"), machine.path().to_owned())] {
        let directory = tempfile::tempdir().unwrap();
        let spec = ProcessSpec {
            propagates_mounts: false,
            oom_score: None,
            task: launch.task.clone(),
            command: vec!["true".to_owned()],
            env: launch.env.clone(),
            sandbox: sandbox.clone(),
            user: None,
            cgroup: None,
            mounts: vec![BindMount { source, target, read_only: false, is_untrusted: false }],
            has_terminal: false,
            shared_memory: None,
            open_files_max: None,
            no_new_privs: false,
            has_own_account: false,
            has_spool: false,
            has_recording: false,
            is_best_effort: false,
        };
        task_dir::write_json(directory.path(), SPEC_FILE, &spec).unwrap();
        let shim = std::process::Command::new(this_program())
            .env(SHIM, "1")
            .arg("--spec")
            .arg(directory.path().join(SPEC_FILE))
            .output()
            .unwrap();
        let answer = String::from_utf8_lossy(&shim.stdout);
        assert!(answer.contains("mounting") && answer.contains("way is a link"), "{answer}");
    }
}
