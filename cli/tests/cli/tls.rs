//! Tests of a cluster with TLS, as its user on the same machine and as a stranger see it.

use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use harness::{Daemon, DevCluster, DevOptions, MasterAddresses, add_master_args, wait_until};

use crate::test_cluster::{CommandResult, clusterctl};

/// A cluster with TLS and three masters, and a directory with the settings of its users.
struct TlsCluster {
    _cluster: DevCluster,
    dir: tempfile::TempDir,
    /// The socket of the first master.
    socket: String,
    https: String,
}

impl TlsCluster {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = DevOptions {
            runtime: "hollow",
            data_dir: Some(dir.path().join("c")),
            is_protected: true,
            more: ["--masters", "3"].map(str::to_owned).to_vec(),
            ..DevOptions::default()
        };
        let cluster = DevCluster::start(clusterctl().parent().unwrap(), dir.path(), &options).unwrap();
        let socket = format!("unix:{}", cluster.socket.as_ref().unwrap().display());
        let https = format!("https://{}", cluster.http);
        Self { _cluster: cluster, dir, socket, https }
    }

    /// Runs a verb of a user whose settings are in the directory of this test.
    fn run(&self, master: &str, args: &[&str]) -> CommandResult {
        self.run_with_input(master, args, "")
    }

    fn run_with_input(&self, master: &str, args: &[&str], input: &str) -> CommandResult {
        let file = self.dir.path().join("input");
        std::fs::write(&file, input).unwrap();
        let mut command = Command::new(clusterctl());
        command.args(args).args(["--master", master]).env("XDG_CONFIG_HOME", self.dir.path());
        command.stdin(File::open(file).unwrap()).stdout(Stdio::piped()).stderr(Stdio::piped());
        CommandResult::wait_for(args, command.spawn().unwrap())
    }

    /// Trusts the CA of the cluster.
    fn trust(&self) {
        let authority = self.run(&self.socket, &["ca", "show", "-o", "json"]).json();
        let fingerprint = authority["fingerprint"].as_str().unwrap();
        let trusted = self.run(&self.https, &["ca", "trust", &self.https, "--fingerprint", fingerprint]);
        trusted.expect_exit(0, &["trusts"], &[]);
    }
}

#[test]
fn a_new_master_says_how_its_user_reaches_it() {
    let dir = tempfile::tempdir().unwrap();
    let (data, output) = (dir.path().join("m1"), dir.path().join("output"));
    let mut command = Command::new(clusterctl());
    add_master_args(&mut command, "m1", &data, &MasterAddresses::free().unwrap());
    let mut master = Daemon::start(command.args(["--bootstrap", "--tls", "require"]), &output).unwrap();
    let said = master.wait_until("the address of the socket", || {
        let text = std::fs::read_to_string(&output)?;
        let line = text.lines().find_map(|line| line.split_once("export CLUSTERCTL_MASTER="));
        Ok(line.context("not yet")?.1.to_owned())
    });
    CommandResult::without_cluster(&["masters", "--master", &said.unwrap()]).expect_exit(0, &["m1"], &[]);
}

#[test]
fn a_cluster_with_tls_serves_its_user_and_no_stranger() {
    let cluster = TlsCluster::start();
    let (local, remote) = (&cluster.socket, &cluster.https);
    let socket = std::fs::metadata(local.strip_prefix("unix:").unwrap()).unwrap();
    assert_eq!(socket.permissions().mode() & 0o777, 0o600, "other users of the machine cannot open it");
    let masters = cluster.run(local, &["masters", "-o", "json"]).expect_exit(0, &[], &[]).json();
    assert_eq!(masters["masters"].as_array().unwrap().len(), 3, "two have joined with tokens");
    let agents = cluster.run(local, &["agents", "-o", "json"]).expect_exit(0, &[], &[]).json();
    assert_eq!(agents[0]["certificateDaysLeft"], 89);

    let token = cluster.run(local, &["tokens", "create", "agent"]).expect_exit(0, &["gantry-agent-"], &[]);
    let id = token.out.split('-').nth(2).unwrap();
    cluster.run(local, &["tokens", "list"]).expect_exit(0, &[id, "agent"], &[]);
    cluster.run(local, &["tokens", "revoke", id]).expect_exit(0, &["nothing"], &[]);
    let left = cluster.run(local, &["tokens", "list"]).expect_exit(0, &["master"], &[]);
    assert!(!left.out.contains(id), "{left}");

    // The CA is not known yet, then it is; but others than the user of a master need a token.
    cluster.run(remote, &["apps"]).expect_exit(1, &[], &["ca trust"]);
    let wrong = cluster.run(local, &["ca", "trust", remote, "--fingerprint", &"0".repeat(32)]);
    wrong.expect_exit(1, &[], &["is not a master of the cluster"]);
    cluster.trust();
    cluster.run(remote, &["apps"]).expect_exit(1, &[], &["requires an access token", "clusterctl login"]);

    // Who trusts the earlier CA trusts the one that it has certified.
    let rotated = cluster.run(local, &["ca", "rotate"]).expect_exit(0, &["clusterctl ca export-key"], &[]);
    // A script exports the key at once.
    let [file, data] =
        ["key.pem", "c/master"].map(|name| cluster.dir.path().join(name).display().to_string());
    let fingerprint = rotated.out.lines().next().filter(|line| line.starts_with("fingerprint ")).unwrap();
    cluster.run(local, &["ca", "export-key", &file, "--data-dir", &data]).expect_exit(0, &[fingerprint], &[]);
    cluster.run(remote, &["apps"]).expect_exit(1, &[], &["requires an access token"]);
    let rotated = wait_until("all masters have certificates of the new CA", || {
        let authority = cluster.run(local, &["ca", "show", "-o", "json"]).json();
        ensure!(authority["previousCertificate"].is_null(), "{authority}");
        Ok(())
    });
    rotated.unwrap();

    let agent = agents[0]["id"].as_str().unwrap();
    cluster.run(local, &["agents", "revoke", agent]).expect_exit(0, &["thrown out"], &[]);
    let left = cluster.run(local, &["agents", "-o", "json"]).json();
    assert!(left.as_array().unwrap().iter().all(|one| one["id"] != agent), "it has no tasks: {left}");
}

/// `cargo xtask walkthrough` tests the commands that succeed.
#[test]
fn join_checks_the_token_before_it_touches_the_machine() {
    let cluster = TlsCluster::start();
    let local = |args: &[&str]| cluster.run(&cluster.socket, args);
    let create = |args: &[&str]| {
        local(&[&["tokens", "create"], args].concat()).expect_exit(0, &["gantry-"], &[]).out.trim().to_owned()
    };
    let masters = local(&["masters", "-o", "json"]).json();
    let join = |token: &str| {
        let args = ["join", masters["masters"][0]["rpc"].as_str().unwrap(), "--token", token];
        let mut command = Command::new(clusterctl());
        // Without systemctl nothing is installed, even if root runs the test.
        command.args(args).env("PATH", cluster.dir.path()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let run = CommandResult::wait_for(&args, command.spawn().unwrap());
        assert_eq!((run.exit, run.out.as_str()), (Some(1), ""), "{run}");
        run.err
    };
    let is_accepted = |token: &str| {
        let error = join(token);
        error.contains("does not run systemd") || error.contains("with sudo")
    };
    let reusable = create(&["master", "--reusable"]);
    assert!(is_accepted(&reusable) && is_accepted(&reusable) && is_accepted(&create(&["agent"])));
    assert!(join(&create(&["master"])).contains("tokens create master --reusable"));
    let of_other_cluster = format!("{}-{}", reusable.rsplit_once('-').unwrap().0, "0".repeat(32));
    assert!(join(&of_other_cluster).contains("not for the cluster"));

    let rotated = local(&["tokens", "rotate", &reusable]).expect_exit(0, &["gantry-master-"], &[]).out;
    assert!(is_accepted(rotated.trim()), "it is reusable too");
    let revoked = wait_until("all masters know of the revocation", || {
        ensure!(join(&reusable).contains("may have been revoked"));
        Ok(())
    });
    revoked.unwrap();
    assert_eq!(local(&["agents", "-o", "json"]).json().as_array().unwrap().len(), 1, "none has registered");
    local(&["tokens", "create", "admin", "--reusable"]).expect_exit(1, &[], &["for master tokens"]);
}

#[test]
fn a_person_who_has_logged_in_has_the_rights_of_the_token() {
    let cluster = TlsCluster::start();
    let (local, remote) = (&cluster.socket, &cluster.https);
    cluster.trust();
    let created = cluster.run(local, &["tokens", "create", "view", "--name", "ann", "--group", "/shop"]);
    let token = created.expect_exit(0, &["gantry-access-"], &[]).out;
    let wrong = token.replace("gantry-access-", "gantry-access-0").replace('\n', "");
    cluster.run_with_input(remote, &["login"], &wrong).expect_exit(1, &[], &["token"]);
    let login = cluster.run_with_input(remote, &["login"], &token);
    login.expect_exit(0, &["you are ann", "the role view", "/shop"], &[]);
    cluster.run(remote, &["apps"]).expect_exit(0, &[], &[]);
    cluster.run(remote, &["secrets", "list"]).expect_exit(1, &[], &["'ann'", "role deploy"]);

    // Refusals are recorded after a second.
    let refused = wait_until("the refusal is in the audit log", || {
        let audit = cluster.run(local, &["audit"]);
        ensure!(audit.out.contains("ann 127.0.0.1 GET /v1/secrets refused"), "{audit}");
        Ok(())
    });
    refused.unwrap();
    cluster.run(local, &["audit"]).expect_exit(0, &["POST /v1/tokens ann"], &[]);

    cluster.run(local, &["policies", "show"]).expect_exit(0, &["--root", "--host-path"], &[]);
    let changed =
        cluster.run(local, &["policies", "set", "/shop", "--host-path", "/srv", "--max-tasks", "5"]);
    changed.expect_exit(0, &["/srv", "--max-tasks"], &[]);
    cluster.run(local, &["policies", "remove", "/shop"]).expect_exit(0, &[], &[]);
    cluster.run_with_input(local, &["secrets", "put", "shop/KEY"], "canary-7f3a").expect_exit(0, &[], &[]);
    let listed = cluster.run(local, &["secrets", "list"]).expect_exit(0, &["shop/KEY"], &[]);
    assert!(!listed.out.contains("canary"), "{listed}");
    cluster.run(local, &["secrets", "remove", "shop/KEY"]).expect_exit(0, &[], &[]);

    cluster.run(local, &["tokens", "revoke", "ann"]).expect_exit(0, &["nothing"], &[]);
    cluster.run(remote, &["apps"]).expect_exit(1, &[], &["was revoked"]);
    cluster.run(remote, &["login", "--forget"]).expect_exit(0, &[], &[]);
    cluster.run(remote, &["apps"]).expect_exit(1, &[], &["clusterctl login"]);

    let created = cluster.run(local, &["tokens", "create", "deploy", "--group", "/shop"]);
    cluster.run_with_input(remote, &["login"], &created.out).expect_exit(0, &["the role deploy"], &[]);
    let group = r#"{"id": "/shop", "apps": []}"#;
    cluster.run_with_input(remote, &["deploy", "-"], group).expect_exit(0, &["ok /shop"], &[]);
}

#[test]
fn every_printed_id_of_a_run_is_accepted_with_a_token_for_its_group() {
    let cluster = TlsCluster::start();
    let remote = |args: &[&str]| cluster.run(&cluster.https, args);
    cluster.trust();
    let created = cluster.run(&cluster.socket, &["tokens", "create", "deploy", "--group", "/shop"]);
    cluster.run_with_input(&cluster.https, &["login"], &created.out).expect_exit(0, &[], &[]);
    let job = r#"{"id": "shop.backup", "run": {"cmd": "sleep 1000", "cpus": 0.01, "user": "nobody"}}"#;
    cluster.run_with_input(&cluster.https, &["jobs", "save", "-"], job).expect_exit(0, &[], &[]);
    for stopped_by in 0..5 {
        let started = remote(&["jobs", "start", "shop.backup", "-o", "json"]).json();
        let name = started["id"].as_str().unwrap();
        let task = wait_until("a running task", || {
            let task = &remote(&["runs", name, "-o", "json"]).json()["tasks"][0];
            ensure!(task["status"] == "TASK_RUNNING", "{task}");
            Ok(task["id"].as_str().context("no id")?.to_owned())
        });
        let (task, run) = (task.unwrap(), format!("shop.backup/{name}"));
        let short = &task.split_once(".instance-").unwrap().1[..8];
        let id = [name, "shop.backup", &run, &task, short][stopped_by];
        remote(&["logs", id]).expect_exit(0, &[&task], &[]);
        remote(&["runs", id]).expect_exit(0, &[], &[]);
        remote(&["stop", id]).expect_exit(0, &[&run], &[]);
    }
    remote(&["logs", "other.backup"]).expect_exit(1, &[], &["is for the group /shop"]);
    remote(&["attach", "backup"]).expect_exit(1, &[], &["shop.backup"]);
    remote(&["run", "--master", &cluster.https, "--name", "sweep", "--", "true"]).expect_exit(
        1,
        &[],
        &["shop.sweep"],
    );
}

#[test]
fn refusals_name_env_and_its_variables_let_curl_in() {
    harness::packages::ensure_programs(&[("curl", "curl")]).unwrap();
    let cluster = TlsCluster::start();
    let variables = cluster.run(&cluster.socket, &["env"]).expect_exit(0, &[], &[]).out;
    let curl = |variables: &str, args: &str| {
        let script = format!("{variables} curl -sS --cacert \"$GANTRY_CA\" -w ' %{{http_code}}' {args} 2>&1");
        String::from_utf8(Command::new("sh").args(["-c", &script]).output().unwrap().stdout).unwrap()
    };
    for (args, status) in [
        ("http${GANTRY_URL#https}/v2/apps", "403"),
        ("$GANTRY_URL/v2/apps", "401"),
        ("-H 'Authorization: Bearer ' $GANTRY_URL/v2/apps", "401"),
        ("--oauth2-bearer expired $GANTRY_URL/v2/apps", "401"),
    ] {
        let answer = curl(&variables, args);
        assert!(answer.ends_with(status) && answer.contains("`clusterctl env`"), "{answer}");
    }
    let whoami = "--oauth2-bearer $GANTRY_TOKEN $GANTRY_URL/v1/whoami";
    let answer = curl(&variables, whoami);
    assert!(answer.contains(r#""role":"deploy""#), "{answer}");

    cluster.run(&cluster.https, &["apps"]).expect_exit(1, &[], &["clusterctl env"]);
    cluster.trust();
    assert_eq!(cluster.run(&cluster.https, &["env"]).expect_exit(1, &[], &["access token"]).out, "");
    let token =
        cluster.run(&cluster.socket, &["tokens", "create", "view", "--name", "ann", "--group", "/shop"]).out;
    cluster.run_with_input(&cluster.https, &["login"], &token).expect_exit(0, &[], &[]);
    let answer = curl(&cluster.run(&cluster.https, &["env"]).out, whoami);
    assert!(answer.contains(r#""name":"ann""#), "{answer}");
}
