//! Tests of `backup`, `restore` and `recover`.

use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use harness::{Daemon, MasterAddresses, RestClient};
use serde_json::Value;

use crate::scripted_master::{ScriptedMaster, unfinished_response};
use crate::test_cluster::{CliCluster, CommandResult, clusterctl, entries};

fn app(id: &str) -> String {
    format!(r#"{{"id":"{id}","cmd":"exec sleep 1000","cpus":0.01,"mem":16}}"#)
}

/// A master without agents.
struct SingleMaster {
    _daemon: Daemon,
    http: SocketAddr,
}

impl SingleMaster {
    /// Starts a master and waits until it answers.
    fn start(dir: &Path, more: &[&str]) -> Self {
        let (at, mut command) = (MasterAddresses::free().unwrap(), Command::new(clusterctl()));
        harness::add_master_args(&mut command, "m1", dir, &at).args(more);
        let mut daemon = Daemon::start(&mut command, &dir.with_extension("log")).unwrap();
        daemon.wait_until("the master", || at.http.get("/v2/apps")).unwrap();
        Self { _daemon: daemon, http: at.http }
    }

    /// Starts a master with a command line that `clusterctl` has printed.
    fn start_as_printed(line: &str, http: SocketAddr, log: &Path) -> Self {
        let line = line.replacen("clusterctl", &clusterctl().display().to_string(), 1);
        let mut command = Command::new("sh");
        let mut daemon = Daemon::start(command.args(["-c", &format!("exec {line}")]), log).unwrap();
        daemon.wait_until("the master", || http.get("/v2/apps")).unwrap();
        Self { _daemon: daemon, http }
    }

    fn run(&self, args: &[&str]) -> CommandResult {
        CommandResult::without_cluster(&[args, &["--master", &format!("http://{}", self.http)]].concat())
    }

    fn apps(&self) -> Vec<String> {
        let apps = self.run(&["apps", "-o", "json"]).expect_exit(0, &[], &[]).json();
        apps.as_array().unwrap().iter().map(|app| app["id"].as_str().unwrap().to_owned()).collect()
    }
}

#[test]
fn a_backup_of_a_running_cluster_can_be_restored() {
    let cluster = CliCluster::new();
    cluster.run(&["deploy", "-"], &app("/t/before")).expect_exit(0, &[], &[]);
    let saved = cluster.dir.path().join("cluster.gantry");
    let file = saved.to_str().unwrap();
    // Apps are deployed during the backup; it may contain them or not.
    let save = || {
        cluster
            .command(&["masters", "backup", file, "-o", "json"])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
    };
    let saving = save().unwrap();
    for number in 0..5 {
        cluster.run(&["deploy", "-", "--detach"], &app(&format!("/t/meanwhile{number}"))).expect_exit(
            0,
            &[],
            &[],
        );
    }
    let backup = CommandResult::wait_for(&["backup"], saving).expect_exit(0, &[], &[]).json();
    let id = backup["clusterId"].as_str().unwrap().to_owned();
    assert_eq!(backup["bytes"].as_u64(), std::fs::metadata(&saved).ok().map(|file| file.len()));
    cluster.run(&["deploy", "-"], &app("/t/after")).expect_exit(0, &[], &[]);

    cluster.run(&["masters", "backup", file], "").expect_exit(1, &[], &["exists", "--force"]);
    let text = cluster.dir.path().join("second.gantry");
    cluster.run(&["masters", "backup", text.to_str().unwrap()], "").expect_exit(
        0,
        &["checked", "clusterctl masters restore", &id],
        &[],
    );
    cluster.run(&["masters", "backup", text.to_str().unwrap(), "--force"], "").expect_exit(
        0,
        &["checked"],
        &[],
    );
    let piped = cluster.command(&["masters", "backup", "-"]).output().unwrap();
    assert!(piped.status.success() && piped.stdout.starts_with(b"GANTRYBK"));
    let left = entries(cluster.dir.path());
    assert!(!left.iter().any(|path| path.extension().is_some_and(|end| end == "new")), "{left:?}");

    let dir = cluster.dir.path().join("m1");
    let data = dir.to_str().unwrap();
    let restore = ["masters", "restore", file, "--name", "m1", "--data-dir", data];
    let next = format!("clusterctl master --name m1 --data-dir {data}");
    CommandResult::without_cluster(&restore).expect_exit(
        0,
        &[&id, &next, "--join", "in epoch "],
        &["Warning", "stopped", "gone"],
    );
    CommandResult::without_cluster(&restore).expect_exit(1, &[], &["nothing was restored", "empty"]);
    let master = SingleMaster::start(&dir, &[]);
    let apps = master.apps();
    assert!(apps.contains(&"/t/before".to_owned()) && !apps.contains(&"/t/after".to_owned()), "{apps:?}");
    let agents = master.run(&["agents", "-o", "json"]).json();
    assert_eq!(agents.as_array().map(Vec::len), Some(2), "{agents}");
    master.run(&["masters"]).expect_exit(0, &["m1", "leader", "yes"], &[]);
}

#[test]
fn an_invalid_backup_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (file, data) = (dir.path().join("file"), dir.path().join("data"));
    let restore = |bytes: &[u8]| {
        std::fs::write(&file, bytes).unwrap();
        let args = [
            "masters",
            "restore",
            file.to_str().unwrap(),
            "--name",
            "m1",
            "--data-dir",
            data.to_str().unwrap(),
        ];
        CommandResult::without_cluster(&args)
    };
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scheduler/fixtures");
    let good = std::fs::read(fixtures.join("backup-v1.gantry")).unwrap();
    let mut damaged = good.clone();
    damaged[good.len() / 2] ^= 1;
    for (bytes, backup) in [
        (&b"{}"[..], "no backup of Gantry"),
        (&good[..good.len() - 1], "cut short"),
        (&damaged, "damaged"),
        (&[&good[..], b"x"].concat(), "not part of it"),
    ] {
        let run = restore(bytes).expect_exit(1, &[], &["nothing was restored", backup]);
        assert_eq!(run.out, "");
        assert!(!data.exists(), "a refused backup leaves nothing");
    }
    let run = restore(&good).expect_exit(0, &["2 apps"], &["Warning", "revoked later"]);
    assert!(run.err.contains("2020-01-01T00:00:00.123Z"), "{run}");
}

#[test]
fn a_backup_that_breaks_off_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (target, masters) = (
        dir.path().join("b"),
        ScriptedMaster::new(|_, _, _| unfinished_response("application/octet-stream", "GANTRYBK\x01\x00H")),
    );
    let file = target.to_str().unwrap();
    let run = CommandResult::without_cluster(&["masters", "backup", file, "--master", &masters.base]);
    run.expect_exit(1, &[], &["the connection to the master broke"]);
    let other = ScriptedMaster::new(|_, _, _| crate::scripted_master::response("200 OK", "", "<html>"));
    CommandResult::without_cluster(&["masters", "backup", file, "--master", &other.base]).expect_exit(
        1,
        &[],
        &["sent an invalid backup", "no backup of Gantry"],
    );
    assert!(entries(dir.path()).is_empty());
}

#[test]
fn recover_needs_a_stopped_master_its_name_and_yes() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("m1");
    let data = data_dir.to_str().unwrap();
    let master = SingleMaster::start(&data_dir, &["--bootstrap"]);
    let file = dir.path().join("app.json");
    std::fs::write(&file, app("/t/kept")).unwrap();
    master.run(&["deploy", file.to_str().unwrap(), "--detach"]).expect_exit(0, &[], &[]);
    let args = ["masters", "recover", "--name", "m1", "--data-dir", data];
    let yes = [&args[..], &["--yes"]].concat();
    CommandResult::without_cluster(&yes).expect_exit(
        1,
        &[],
        &["nothing was recovered", "in use by another process"],
    );
    let http = master.http;
    drop(master);

    CommandResult::without_cluster(&args).expect_exit(
        1,
        &[],
        &["Warning", "acknowledged", "--yes is missing", "majority"],
    );
    let other = ["masters", "recover", "--name", "m2", "--data-dir", data, "--yes"];
    CommandResult::without_cluster(&other).expect_exit(1, &[], &["belongs to master `m1`"]);
    let nowhere = dir.path().join("none");
    CommandResult::without_cluster(&[
        "masters",
        "recover",
        "--name",
        "m1",
        "--data-dir",
        nowhere.to_str().unwrap(),
        "--yes",
    ])
    .expect_exit(1, &[], &["holds no cluster's log"]);
    let done =
        CommandResult::without_cluster(&[&yes[..], &["-o", "json"]].concat()).expect_exit(0, &[], &[]).json();
    assert_eq!((&done["apps"], &done["lost"]), (&1.into(), &Value::Array(Vec::new())));
    assert!(done["epoch"].as_u64() > Some(1), "agents may have obeyed epoch 1 of another cluster: {done}");
    let next = format!("clusterctl master --name m1 --data-dir {data}");
    let later = [&yes[..], &["--epoch", "900000000"]].concat();
    CommandResult::without_cluster(&later).expect_exit(
        0,
        &["in epoch 900000000", &next, "master --name m2 "],
        &[],
    );
    let log = dir.path().join("recovered.log");
    let recovered = SingleMaster::start_as_printed(done["next"].as_str().unwrap(), http, &log);
    assert_eq!(recovered.apps(), ["/t/kept"]);
}

/// Returns the directory and everything in it that other users of the machine may access.
fn open_to_others(dir: &Path) -> Vec<PathBuf> {
    let inside = if dir.is_dir() { entries(dir) } else { Vec::new() };
    let mut found: Vec<PathBuf> = inside.iter().flat_map(|path| open_to_others(path)).collect();
    found.extend((dir.metadata().unwrap().mode() & 0o077 != 0).then(|| dir.to_owned()));
    found
}

fn open_up(path: &Path) {
    let mode = if path.is_dir() { 0o755 } else { 0o644 };
    std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

#[test]
fn other_users_of_the_machine_read_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let [data_dir, backup, restored] = ["m1", "backup", "restored"].map(|name| dir.path().join(name));
    let master = SingleMaster::start(&data_dir, &["--bootstrap"]);
    master.run(&["masters", "backup", backup.to_str().unwrap()]).expect_exit(0, &[], &[]);
    drop(master);
    CommandResult::without_cluster(&[
        "masters",
        "recover",
        "--name",
        "m1",
        "--data-dir",
        data_dir.to_str().unwrap(),
        "--yes",
    ])
    .expect_exit(0, &[], &[]);
    let to = ["--name", "m1", "--data-dir", restored.to_str().unwrap()];
    CommandResult::without_cluster(&[&["masters", "restore", backup.to_str().unwrap()], &to[..]].concat())
        .expect_exit(0, &[], &[]);
    for path in [&data_dir, &backup, &restored] {
        assert_eq!(open_to_others(path), Vec::<PathBuf>::new());
    }

    // Versions before 0.3 left files with these permissions.
    entries(&data_dir).iter().chain([&data_dir]).for_each(|path| open_up(path));
    drop(SingleMaster::start(&data_dir, &[]));
    assert_eq!(open_to_others(&data_dir), Vec::<PathBuf>::new());
}

#[test]
fn an_error_does_not_repeat_the_password_of_a_url() {
    const URL: &str = "https://ann:hunter2@127.0.0.1:1/a";
    for args in [&["masters", "backup", "a", URL][..], &["deploy", URL, "--master", "http://127.0.0.1:1"]] {
        let said = CommandResult::without_cluster(args).err;
        assert!(said.contains("ann:********@") && !said.contains("hunter2"), "{said}");
    }
}

#[test]
fn a_subcommand_of_backups_is_not_taken_for_the_name_of_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let master = SingleMaster::start(&dir.path().join("master"), &["--bootstrap"]);
    for (word, is_file) in
        [("list", false), ("run", false), ("enable", false), ("status", false), ("./list", true)]
    {
        let args = ["masters", "backup", word, "--master", &format!("http://{}", master.http)];
        let output = Command::new(clusterctl()).args(args).current_dir(dir.path()).output().unwrap();
        assert_eq!(
            (output.status.success(), dir.path().join(word).exists()),
            (is_file, is_file),
            "{output:?}"
        );
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("`clusterctl backups "), !is_file);
    }
}
