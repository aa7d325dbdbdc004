//! Tests of `run --workdir` and of `files` in definitions, with real processes.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, symlink};

use serde_json::json;

use crate::scripted_master::{ok, response};
use crate::test_cluster::{CliCluster, CommandResult};

#[test]
fn a_run_starts_in_a_copy_of_its_work_directory_without_ignored_files() {
    let (cluster, local) = (CliCluster::new(), tempfile::tempdir().unwrap());
    let script = "#!/bin/sh\ncat link; test -L link && test ! -e big.log && echo written > data\n";
    for (name, content) in
        [("train.sh", script), ("data", "rows\n"), ("big.log", ""), (".gitignore", "*.log")]
    {
        fs::write(local.path().join(name), content).unwrap();
    }
    fs::set_permissions(local.path().join("train.sh"), PermissionsExt::from_mode(0o755)).unwrap();
    symlink("data", local.path().join("link")).unwrap();
    let args = ["run", "--cpus", "0.1", "--workdir", local.path().to_str().unwrap(), "--", "./train.sh"];
    cluster.run(&args, "").expect_exit(0, &["rows"], &["uploaded"]);
    let again = cluster.run(&args, "").expect_exit(0, &["rows"], &[]);
    assert!(!again.err.contains("uploaded"), "{again}");
    cluster.run(&["run", "--workdir", "/missing", "--", "true"], "").expect_exit(
        1,
        &[],
        &["is not a directory"],
    );
}

#[test]
fn the_global_excludes_of_git_keep_files_out_of_a_work_directory_and_a_note_names_them() {
    let (cluster, home) = (CliCluster::new(), tempfile::tempdir().unwrap());
    let project = home.path().join("project");
    for (name, content) in [(".config/git/ignore", ".env"), ("project/.env", ""), ("project/main.py", "")] {
        fs::create_dir_all(home.path().join(name).parent().unwrap()).unwrap();
        fs::write(home.path().join(name), content).unwrap();
    }
    let args = ["run", "--cpus", "0.1", "--workdir", project.to_str().unwrap(), "--", "ls", "-A"];
    let check = || {
        let mut command = cluster.command(&args);
        let output = command.env("HOME", home.path()).env_remove("XDG_CONFIG_HOME").output().unwrap();
        let [out, err] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        assert!(
            out.contains("main.py") && !out.contains(".env") && err.contains("ignores: .env\n"),
            "{out}{err}"
        );
    };
    check();
    assert!(std::process::Command::new("git").args(["init", "-q"]).arg(&project).status().unwrap().success());
    check();
}

#[test]
fn a_changed_file_is_a_new_version_and_a_rollback_brings_the_old_one_back() {
    let (cluster, local) = (CliCluster::new(), tempfile::tempdir().unwrap());
    let (file, settings) = (local.path().join("web.json"), local.path().join("settings.json"));
    let app = json!({"id": "/t/web", "cmd": "exec sleep 1000", "cpus": 0.01, "mem": 32,
        "upgradeStrategy": {"minHealthySeconds": 0}, "files": [{"source": "settings.json", "target": "conf/app.json"}]});
    fs::write(&file, app.to_string()).unwrap();
    let (file, folder) = (file.to_str().unwrap(), local.path().to_str().unwrap());
    let run = |args: &[&str]| cluster.run(args, "").expect_exit(0, &[], &[]);
    let content = || run(&["exec", "/t/web", "--", "cat", "conf/app.json"]).out;
    cluster.run(&["deploy", file], "").expect_exit(1, &[], &["/files/0/source"]);

    fs::write(&settings, "[1]").unwrap();
    assert!(!run(&["deploy", "--plan", file]).err.contains("uploaded"));
    assert!(run(&["deploy", file]).err.contains("uploaded"));
    let (first, version) =
        (cluster.tasks("/t/web"), run(&["apps", "show", "/t/web", "--output", "json"]).json());
    run(&["deploy", file]);
    cluster.run(&["deploy", "-"], &version.to_string()).expect_exit(0, &[], &[]);
    assert_eq!((cluster.tasks("/t/web"), content()), (first, "[1]".to_owned()));

    fs::write(&settings, "[2]").unwrap();
    run(&["apply", folder]);
    assert_eq!(content(), "[2]");
    run(&["rollback", "/t/web"]);
    assert_eq!(content(), "[1]");
}

#[test]
fn an_upload_is_tried_again_when_the_master_closes_the_connection() {
    let local = tempfile::tempdir().unwrap();
    // More than the buffers of a socket take, in blocks that differ.
    let data: Vec<u8> = (1..=32).flat_map(|block| std::iter::repeat_n(block, 1 << 20)).collect();
    fs::write(local.path().join("data"), data).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let mut has_closed = false;
        for stream in listener.incoming().flatten() {
            let mut reader = BufReader::new(&stream);
            let head: Vec<String> =
                (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let Some(line) = head.first() else { continue };
            if line.contains("/blocks") {
                has_closed = true;
                continue;
            }
            let answer = match (line.contains("/manifest"), has_closed) {
                (false, _) => ok("{}"),
                (true, false) => ok(json!({"group": "/", "missing": (0..32).collect::<Vec<_>>()})),
                (true, true) => response("403 Forbidden", "", r#"{"message": "the second round"}"#),
            };
            let _ = (&stream).write_all(answer.as_bytes());
            let _ = stream.shutdown(std::net::Shutdown::Write);
            // Unread data would reset the connection before the answer is read.
            let _ = reader.read_to_end(&mut Vec::new());
        }
    });
    let args = ["--master", &address, "run", "--workdir", local.path().to_str().unwrap(), "--", "true"];
    CommandResult::without_cluster(&args).expect_exit(1, &[], &["cannot upload", "the second round"]);
}
