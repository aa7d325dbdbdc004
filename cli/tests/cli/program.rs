//! Tests of help texts, completions and `clusterctl dev`, which must leave nothing behind however it ends.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use anyhow::ensure;
use harness::{RestClient, find_processes, free_address, stop, wait_until};
use serde_json::json;

use crate::scripted_master::{ScriptedMaster, response};
use crate::test_cluster::{CliCluster, CommandResult, clusterctl, entries};

/// Verbs whose help must contain an example.
const VERBS: [&str; 48] = [
    "dev",
    "init",
    "join",
    "master",
    "agent",
    "deploy",
    "apply",
    "status",
    "apps",
    "machines",
    "tasks",
    "routes",
    "ingress",
    "acme",
    "top",
    "agents",
    "volumes",
    "images",
    "deployments",
    "promote",
    "queue",
    "scale",
    "restart",
    "releases",
    "rollback",
    "remove",
    "kill",
    "run",
    "jobs",
    "runs",
    "usage",
    "stop",
    "logs",
    "exec",
    "cp",
    "events",
    "masters",
    "backups",
    "alerts",
    "contexts",
    "ca",
    "tokens",
    "login",
    "policies",
    "quotas",
    "secrets",
    "audit",
    "install",
];

#[test]
fn every_verb_teaches_by_an_example() {
    for verb in VERBS {
        let run = CommandResult::without_cluster(&[verb, "--help"]).expect_exit(
            0,
            &["Usage: clusterctl", "Example:\n  clusterctl"],
            &[],
        );
        let long = run.out.lines().find(|line| line.chars().count() > 100);
        assert_eq!(long, None, "{verb}");
    }
    CommandResult::without_cluster(&["help", "--all"]).expect_exit(0, &VERBS, &[]);
    let short =
        CommandResult::without_cluster(&["--help"]).expect_exit(0, &["Job commands:", "--master"], &[]);
    assert!(["Marathon", "$PORT", "DNS"].iter().all(|word| short.out.contains(word)), "{short}");
    assert!(!short.out.contains("log-shipping"), "{short}");
    CommandResult::without_cluster(&["deplyo"]).expect_exit(2, &[], &["deploy"]);
    CommandResult::without_cluster(&["ps"]).expect_exit(2, &[], &["`clusterctl tasks`"]);
    CommandResult::without_cluster(&["join", "127.0.0.1"]).expect_exit(2, &[], &["--token is missing"]);
    // It would never print anything.
    CommandResult::without_cluster(&["events", "--type", "no"]).expect_exit(2, &[], &["deployment_success"]);
}

#[test]
fn completions_are_a_script() {
    let script =
        CommandResult::without_cluster(&["completions", "bash"]).expect_exit(0, &["_clusterctl"], &[]).out;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, script).unwrap();
    let checked = Command::new("bash").arg("-n").arg(file.path()).status().unwrap();
    assert!(checked.success());
}

#[test]
fn bash_offers_files_unless_an_option_begins() {
    let script = r#"source <("$0" completions bash)
        COMP_WORDS=("$0" deploy "$1") COMP_CWORD=2
        _clusterctl "$0" "$1" deploy
        echo "${COMPREPLY[@]}""#;
    // Bash lists files where there is no other word.
    for (typed, expected) in [("", "\n"), ("--pl", "--plan\n")] {
        let run = Command::new("bash").args(["-c", script]).arg(clusterctl()).arg(typed).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&run.stdout), expected, "{run:?}");
    }
}

/// Bash takes words apart at colons.
#[test]
fn bash_completes_a_version_after_its_first_colon() {
    let versions = r#"{"versions": ["2020-01-01T10:20:30.000Z", "2020-01-02T10:20:30.000Z"]}"#;
    let master = ScriptedMaster::new(move |_, _, _| response("200 OK", "", versions));
    let script = r#"source <("$0" completions bash)
        COMP_WORDBREAKS=" :" COMP_LINE="clusterctl rollback /web 2020-01-01T10:2" COMP_POINT=${#COMP_LINE}
        COMP_WORDS=("$0" rollback /web 2020-01-01T10 : 2) COMP_CWORD=5
        _clusterctl "$0" 2 :
        echo "${COMPREPLY[@]}""#;
    let mut shell = Command::new("bash");
    shell.args(["-c", script]).arg(clusterctl()).env("CLUSTERCTL_MASTER", &master.base);
    // A busy machine may answer too late.
    let completed = wait_until("the rest of the version", || {
        let run = shell.output()?;
        ensure!(run.stdout == b"20:30.000Z\n", "{run:?}");
        Ok(())
    });
    completed.unwrap();
}

#[test]
fn a_shell_completes_the_names_of_apps() {
    let cluster = CliCluster::new();
    let app = r#"{"id":"/t/web","cmd":"sleep 1000","cpus":0.01,"mem":16}"#;
    cluster.run(&["deploy", "--detach", "-"], app).expect_exit(0, &[], &[]);
    let script = r#"source <("$0" completions bash)
        COMP_WORDS=("$0" status "$1") COMP_CWORD=2
        _clusterctl "$0" "$1" status
        echo "${COMPREPLY[@]}""#;
    let master = format!("http://{}", cluster.cluster.http);
    for (typed, expected) in [("/t", "/t/web\n"), ("t/", "t/web\n")] {
        let mut shell = Command::new("bash");
        shell.args(["-c", script]).arg(clusterctl()).arg(typed).env("CLUSTERCTL_MASTER", &master);
        // A master that is busy may answer too late.
        let completed = wait_until("the name of the app", || {
            let run = shell.output()?;
            ensure!(run.stdout == expected.as_bytes(), "{run:?}");
            Ok(())
        });
        completed.unwrap();
    }
    let line = ["complete", "--", "clusterctl", "--master", "http://127.0.0.1:1", "status", "/t"];
    let run = CommandResult::without_cluster(&line).expect_exit(0, &[], &[]);
    assert_eq!((run.out.as_str(), run.err.as_str()), ("", ""), "no master answers");
}

#[test]
fn the_names_of_all_things_that_verbs_take_are_completed() {
    let master = ScriptedMaster::new(|_, line, _| {
        let path = line.trim_start_matches("GET ").split('?').next().unwrap_or_default();
        let body = match path {
            "/v2/groups" => json!({"id": "/", "groups": [{"id": "/shop", "groups": [{"id": "/shop/eu"}]}]}),
            "/v2/deployments" => json!([{"id": "0f4a3c5e-0000-0000-0000-000000000001"}]),
            "/v1/secrets" => json!({"secrets": [{"name": "shop/KEY"}]}),
            "/v1/policies/" => json!({"group": "/", "policies": {"/": {}, "/shop/us": {}}}),
            "/v1/tokens" => json!({"tokens": [{"name": "ann"}]}),
            "/v1/join-tokens" => json!({"tokens": [{"id": "1a2b3c4d"}]}),
            _ => json!({}),
        };
        response("200 OK", "", &body.to_string())
    });
    for (line, expected) in [
        ("remove --group ", "/shop\n/shop/eu\n"),
        ("policies remove shop/", "shop/eu\nshop/us\n"),
        ("deployments cancel 0f", "0f4a3c5e\n"),
        ("secrets remove ", "shop/KEY\n"),
        ("tokens revoke ", "1a2b3c4d\nann\n"),
        ("tokens rotate ", "1a2b3c4d\n"),
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        let args = [&["complete", "--", "clusterctl", "--master", &master.base], &words[..]].concat();
        // A busy machine may answer too late.
        let completed = wait_until("the names", || {
            let run = CommandResult::without_cluster(&args);
            ensure!(run.out == expected, "{run}");
            Ok(())
        });
        completed.unwrap();
    }
}

/// Otherwise the next command is refused with another token, and nothing says why.
#[test]
fn login_says_that_a_token_of_the_environment_comes_first() {
    let caller = r#"{"name": "ann", "role": "view", "group": "/"}"#;
    let master = ScriptedMaster::new(move |_, _, _| response("200 OK", "", caller));
    let dir = tempfile::tempdir().unwrap();
    let args = ["login", "--master", &master.base];
    let mut command = Command::new(clusterctl());
    command.args(args).env("XDG_CONFIG_HOME", dir.path()).env("CLUSTERCTL_TOKEN", "another one");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    writeln!(child.stdin.take().unwrap(), "gantry-access-{}", "0".repeat(40)).unwrap();
    let login = CommandResult::wait_for(&args, child);
    login.expect_exit(0, &["you are ann"], &["unset CLUSTERCTL_TOKEN"]);
}

#[test]
fn a_verb_ends_without_a_word_when_its_output_is_closed() {
    for args in [&["completions", "bash"][..], &["reference"], &["--help"]] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let run = Command::new(clusterctl()).args(args).stdout(writer).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&run.stderr), "", "{args:?}");
    }
    // The installation is complete nevertheless.
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let root = tempfile::tempdir().unwrap();
    let root = root.path().to_str().unwrap();
    let args = ["install", "agent", "--root", root, "--masters", "10.0.0.1:5050", "--ip", "10.0.0.4"];
    let run = Command::new(clusterctl()).args(args).stdout(writer).output().unwrap();
    assert!(run.status.success() && run.stderr.is_empty(), "{run:?}");
}

/// Every user of the machine, and so every task, can read command lines.
#[test]
fn a_join_token_is_hidden_in_the_command_line() {
    let dir = tempfile::tempdir().unwrap();
    let token = format!("gantry-agent-00000000-{0}-{0}", "0".repeat(32));
    let args =
        ["agent", "--masters", "127.0.0.1:1", "--ip", "127.0.0.1", "--runtime", "hollow", "--no-resolver"];
    let mut command = Command::new(clusterctl());
    command.args(args).args(["--token", &token, "--data-dir"]).arg(dir.path());
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = command.spawn().unwrap();
    let hidden = format!("\0--token\0{}\0", "*".repeat(token.len()));
    let file = format!("/proc/{}/cmdline", child.id());
    let found = wait_until("a hidden token", || {
        let line = std::fs::read_to_string(&file)?;
        ensure!(line.contains(&hidden), "{line:?}");
        Ok(())
    });
    child.kill().unwrap();
    child.wait().unwrap();
    found.unwrap();
}

#[test]
fn without_a_master_there_is_a_hint() {
    let run = CommandResult::without_cluster(&["apps", "--master", "http://127.0.0.1:1"]);
    run.expect_exit(1, &[], &["no master answers at http://127.0.0.1:1", "clusterctl dev"]);
}

#[test]
fn a_port_that_is_taken_comes_with_the_way_out() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let dir = tempfile::tempdir().unwrap();
    let temporary = dir.path().to_str().unwrap();
    let child = dev(temporary, &["--http", &address]).spawn().unwrap();
    let hints =
        [&format!("cannot listen on {address} for REST")[..], "--http 127.0.0.1:", "CLUSTERCTL_MASTER=http"];
    let run = CommandResult::wait_for(&["dev"], child).expect_exit(1, &[], &hints);
    assert!(!run.err.contains("removing"), "the cluster that has the port goes on: {run}");
    assert_eq!(entries(dir.path()), Vec::<std::path::PathBuf>::new());
}

/// Returns the command of a dev cluster that runs processes and keeps its temporary files in `temporary`.
fn dev(temporary: &str, more: &[&str]) -> Command {
    let mut command = Command::new(clusterctl());
    command.args(["dev", "--runtime", "process", "--dns", "127.0.0.1:0"]).args(more).env("TMPDIR", temporary);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Starts a dev cluster on a free port and waits until its agent is connected.
fn dev_up(temporary: &str) -> (Child, String) {
    let http = free_address().unwrap();
    let child = dev(temporary, &["--http", &http.to_string()]).spawn().unwrap();
    http.wait_for_agents(1).unwrap();
    (child, format!("http://{http}"))
}

/// Runs a task with `marker` in its command line.
fn run_task(temporary: &str, master: &str, marker: &str) {
    let file = format!("{temporary}/app.json");
    let command = format!("exec sleep {marker}");
    let app = serde_json::json!({"id": "/t", "cmd": command, "cpus": 0.01, "mem": 16,
        "upgradeStrategy": {"minHealthySeconds": 0}});
    std::fs::write(&file, app.to_string()).unwrap();
    CommandResult::without_cluster(&["deploy", &file, "--master", master]).expect_exit(0, &[], &[]);
    std::fs::remove_file(&file).unwrap();
    assert!(!find_processes(marker).is_empty());
}

#[test]
fn a_dev_cluster_lets_in_its_own_tasks_but_no_other_user_without_a_token() {
    let temporary = tempfile::tempdir().unwrap();
    let (child, master) = dev_up(temporary.path().to_str().unwrap());
    let run = |args: &[&str]| {
        let output =
            Command::new(clusterctl()).args(["--master", &master]).args(args).stdin(Stdio::null()).output();
        String::from_utf8(output.unwrap().stdout).unwrap().trim().to_owned()
    };
    let status = format!("curl -s -o /dev/null -w '%{{http_code}}' {master}/v2/apps");
    let as_nobody =
        |script: &str| Command::new("sh").args(["-c", script]).uid(65_534).output().unwrap().stdout;
    let with_token = format!("{status} -H 'Authorization: Bearer {}'", run(&["tokens", "create", "view"]));

    let answers = [as_nobody(&status), as_nobody(&with_token)];
    let of_task = run(&["run", "--cpus=0.1", "--user=nobody", "--", &status]);
    stop::send_signal(child.id(), libc::SIGINT);
    child.wait_with_output().unwrap();
    assert_eq!(answers, [b"401", b"200"]);
    assert_eq!(of_task, "200");
}

#[test]
fn an_ended_cluster_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    // The fraction distinguishes this process from every other `sleep` on the machine.
    let marker = format!("1000.{}1", std::process::id());
    let temporary = dir.path().to_str().unwrap();
    let (child, master) = dev_up(temporary);
    run_task(temporary, &master, &marker);
    stop::send_signal(child.id(), libc::SIGINT);
    let http = format!("REST   {master}");
    CommandResult::wait_for(&["dev"], child).expect_exit(
        -libc::SIGINT,
        &["Gantry is up: a master and an agent", &http, "Ctrl-C"],
        &[],
    );
    assert!(find_processes(&marker).is_empty(), "its task runs on");
    assert_eq!(entries(dir.path()), Vec::<std::path::PathBuf>::new());
}

/// As after Ctrl-C in `clusterctl dev 2>&1 | tee log`, which ends `tee` first, and after the end of a terminal.
#[test]
fn a_cluster_leaves_nothing_although_the_reader_of_its_log_has_gone() {
    stop::heed_hangup();
    let dir = tempfile::tempdir().unwrap();
    let marker = format!("1000.{}3", std::process::id());
    let temporary = dir.path().to_str().unwrap();
    for (signal, exit) in [(libc::SIGINT, None), (libc::SIGHUP, Some(0))] {
        let (mut child, master) = dev_up(temporary);
        run_task(temporary, &master, &marker);
        drop((child.stdout.take(), child.stderr.take()));
        stop::send_signal(child.id(), signal);
        assert_eq!(child.wait().unwrap().code(), exit, "signal {signal}");
        assert!(find_processes(&marker).is_empty(), "its task runs on");
        assert_eq!(entries(dir.path()), Vec::<std::path::PathBuf>::new());
    }
}

#[test]
fn a_killed_cluster_can_be_removed() {
    let dir = tempfile::tempdir().unwrap();
    let temporary = dir.path().to_str().unwrap();
    let marker = format!("1000.{}2", std::process::id());
    let (mut child, master) = dev_up(temporary);
    run_task(temporary, &master, &marker);
    let left = entries(dir.path());
    let data_dir = left[0].to_str().unwrap();
    CommandResult::without_cluster(&["dev", "--remove", "--data-dir", data_dir]).expect_exit(
        1,
        &[],
        &["another agent uses"],
    );
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(!find_processes(&marker).is_empty(), "tasks outlive the cluster");

    let (child, _) = dev_up(temporary);
    stop::send_signal(child.id(), libc::SIGINT);
    let remedy = format!("clusterctl dev --data-dir {data_dir} --remove");
    CommandResult::wait_for(&["dev"], child).expect_exit(
        -libc::SIGINT,
        &[],
        &["a cluster was killed", &remedy],
    );

    CommandResult::without_cluster(&["dev", "--remove", "--data-dir", data_dir]).expect_exit(
        0,
        &["is removed"],
        &[],
    );
    assert!(find_processes(&marker).is_empty(), "its task runs on");
    assert_eq!(entries(dir.path()), Vec::<std::path::PathBuf>::new());
    CommandResult::without_cluster(&["dev", "--remove", "--data-dir", temporary]).expect_exit(
        1,
        &[],
        &["holds no cluster"],
    );
}

#[test]
fn the_client_depends_on_no_server() {
    let args = "tree --frozen -p clusterctl --no-default-features --edges normal --prefix none";
    let tree = harness::cargo::output_of(harness::cargo::cargo().args(args.split(' '))).unwrap();
    let has = |name: &str| tree.lines().any(|line| line.split(' ').next() == Some(name));
    assert!(has("gantry-client"), "{tree}");
    for server in ["gantry-agent", "gantry-state", "gantry-ingress", "raft", "bollard", "rustic_core"] {
        assert!(!has(server), "{server}");
    }
}
