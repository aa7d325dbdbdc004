//! Tests of `clusterctl cp` and `run --collect` with real processes.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use crate::test_cluster::{CliCluster, CommandResult, entries};

/// Runs a verb in a directory.
fn run_in(cluster: &CliCluster, dir: &Path, args: &[&str]) -> CommandResult {
    let mut command = cluster.command(args);
    command.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    CommandResult::wait_for(args, command.spawn().unwrap())
}

fn text(dir: &Path, file: &str) -> String {
    fs::read_to_string(dir.join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

#[test]
fn files_are_copied_into_a_directory_or_under_a_new_name() {
    let (cluster, local) = (CliCluster::new(), tempfile::tempdir().unwrap());
    let run = |args: &[&str]| run_in(&cluster, local.path(), args);
    let app = r#"{"id":"/t/web","cmd":"exec sleep 1000","cpus":0.01,"mem":16,"upgradeStrategy":{"minHealthySeconds":0}}"#;
    cluster.run(&["deploy", "-"], app).expect_exit(0, &[], &[]);
    let large = "0123456789abcdef".repeat(200_000);
    fs::create_dir(local.path().join("in")).unwrap();
    fs::write(local.path().join("in/a b"), &large).unwrap();
    for (source, destination) in
        [("in", "/t/web:"), ("in", "/t/web:new"), ("in/.", "/t/web:"), ("in/a b", "/t/web:new/c")]
    {
        run(&["cp", source, destination]).expect_exit(0, &[], &["transferred"]);
    }
    run(&["exec", "/t/web", "--", "ls", "in/a b", "new/a b", "a b", "new/c"]).expect_exit(0, &[], &[]);
    run(&["cp", "/t/web:new", "."]).expect_exit(0, &[], &[]);
    run(&["cp", "/t/web:new/c", "renamed"]).expect_exit(0, &[], &[]);
    assert!(["new/a b", "new/c", "renamed"].iter().all(|file| text(local.path(), file) == large));

    run(&["cp", "/t/web:missing", "."]).expect_exit(1, &[], &["missing: No such file"]);
    run(&["cp", "in", "/t/web:missing/in"]).expect_exit(1, &[], &["missing: No such file"]);
    run(&["cp", "missing", "/t/web:"]).expect_exit(1, &[], &["cannot read missing"]);
    run(&["cp", "/t/web:/proc/1/cmdline", "."]).expect_exit(1, &[], &[]);
    run(&["cp", "in", "out"]).expect_exit(1, &[], &["ID:PATH"]);
    assert_eq!(entries(local.path()).len(), 3);
}

#[test]
fn results_of_a_failed_run_are_collected_and_stay_in_its_sandbox() {
    let (cluster, local) = (CliCluster::new(), tempfile::tempdir().unwrap());
    let run = |args: &[&str]| run_in(&cluster, local.path(), args);
    let script = "mkdir -p out/deep; echo loss > out/deep/log; exit 3";
    run(&["run", "--cpus", "0.1", "--name", "train", "--collect", "out/deep", "--", script]).expect_exit(
        3,
        &[],
        &["collected out/deep"],
    );
    assert_eq!(text(local.path(), "out/deep/log"), "loss\n");
    run(&["cp", "train:out/deep/log", "again"]).expect_exit(0, &[], &[]);
    assert_eq!(text(local.path(), "again"), "loss\n");
    run(&["cp", "train:/etc/passwd", "."]).expect_exit(1, &[], &["only its sandbox is left"]);
    run(&["cp", "again", "train:"]).expect_exit(1, &[], &["is not running"]);
    run(&["run", "--cpus", "0.1", "--collect", "none", "--", "true"]).expect_exit(
        1,
        &[],
        &["none was not collected"],
    );
    run(&["run", "--collect", "../up", "--", "true"]).expect_exit(2, &[], &["relative"]);
}

#[test]
fn each_instance_of_a_gang_gets_a_directory() {
    let (cluster, local) = (CliCluster::new(), tempfile::tempdir().unwrap());
    let script = "echo $GANTRY_INDEX > index; [ $GANTRY_INDEX != 0 ] || echo weights > model";
    let args = ["run", "--cpus", "0.1", "--instances", "2", "--collect", "index", "--collect", "model"];
    let run =
        run_in(&cluster, local.path(), &[&args[..], &["--collect-to", "results", "--", script]].concat());
    run.expect_exit(0, &[], &["collected index from 2 of 2", "collected model from 1 of 2"]);
    let found = ["worker-0/index", "worker-1/index", "worker-0/model"]
        .map(|file| text(&local.path().join("results"), file));
    assert_eq!(found, ["0\n", "1\n", "weights\n"]);
}

#[test]
fn a_collected_result_is_never_written_through_a_link() {
    let (cluster, local, outside) =
        (CliCluster::new(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let run = |script: &str, path: &str| {
        run_in(&cluster, local.path(), &["run", "--cpus", "0.1", "--collect", path, "--", script])
    };
    run(&format!("mkdir out; ln -s {} out/link", outside.path().display()), "out").expect_exit(0, &[], &[]);
    assert_eq!(fs::read_link(local.path().join("out/link")).unwrap(), outside.path());
    for path in ["out", "out/link/file"] {
        run("mkdir -p out/link; touch out/link/file", path).expect_exit(1, &[], &["is a link"]);
    }
    assert!(entries(outside.path()).is_empty());
}
