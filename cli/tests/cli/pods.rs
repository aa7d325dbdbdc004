//! Tests of the subcommands with pods, whose containers are processes, and with apps that run on every agent.

use serde_json::{Value, json};

use crate::test_cluster::{CliCluster, CommandResult};

fn container(name: &str, shell: &str) -> Value {
    json!({
        "name": name, "exec": {"command": {"shell": shell}}, "resources": {"cpus": 0.01, "mem": 32},
        "environment": {"WHO": name},
    })
}

/// Returns a pod whose init container runs `setup`, and whose container `web` prints `greeting`.
fn pod(setup: &str, greeting: &str) -> Value {
    json!({
        "id": "/t/pod",
        "initContainers": [container("setup", setup)],
        "containers": [
            container("web", &format!("echo {greeting}; exec sleep 1000")),
            container("proxy", "echo proxying; exec sleep 1000"),
        ],
        "scheduling": {"upgrade": {"minHealthySeconds": 0}},
    })
}

fn deploy(cluster: &CliCluster, options: &[&str], document: &Value) -> CommandResult {
    cluster.run(&[&["deploy", "-", "--timeout", "60s"], options].concat(), &document.to_string())
}

#[test]
fn status_logs_and_exec_reach_each_container() {
    let (cluster, pod) = (CliCluster::new(), pod("echo prepared", "hello"));
    deploy(&cluster, &["--plan"], &pod).expect_exit(0, &["/t/pod is new"], &[]);
    deploy(&cluster, &[], &pod).expect_exit(0, &["ok /t/pod"], &[]);
    cluster.run(&["apps"], "").expect_exit(0, &["/t/pod", "1/1", "pod: web, proxy"], &[]);
    let status = cluster.run(&["status", "/t/pod"], "").expect_exit(0, &[], &[]);
    let rows: Vec<_> =
        status.out.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    for row in ["setup init 1 finished echo prepared", "web main 1 running echo hello; exec sleep 1000"] {
        assert!(rows.iter().any(|shown| shown == row), "{row} is missing: {status}");
    }

    let hint = "using container web; --container selects another: setup, proxy";
    assert_eq!(cluster.run_until(&["logs", "/t/pod"], &["hello", hint]).out, "hello\n");
    let task = &cluster.tasks("/t/pod")[0];
    for (id, name, line) in [("/t/pod", "proxy", "proxying\n"), (task, "setup", "prepared\n")] {
        let run = cluster.run_until(&["logs", id, "--container", name], &[line]);
        assert_eq!((&*run.out, &*run.err), (line, ""));
    }
    cluster.run(&["logs", "/t/pod", "--container", "db"], "").expect_exit(
        1,
        &[],
        &["no container 'db'", "proxy"],
    );
    cluster.run(&["exec", "/t/pod", "--", "printenv", "WHO"], "").expect_exit(0, &["web"], &[hint]);
    let run = cluster.run(&["exec", "/t/pod", "--container", "proxy", "--", "printenv", "WHO"], "");
    assert_eq!((&*run.out, &*run.err), ("proxy\n", ""));
    let master = format!("http://{}", cluster.cluster.http);
    let words = ["complete", "--", "clusterctl", "--master", &master, "logs", "/t/pod", "--container", "p"];
    assert_eq!(cluster.run_until(&words, &["proxy"]).out, "proxy\n");
}

#[test]
fn a_pod_is_scaled_exported_rolled_back_and_removed_like_an_app() {
    let cluster = CliCluster::new();
    deploy(&cluster, &[], &pod("true", "first")).expect_exit(0, &[], &[]);
    cluster.run(&["scale", "/t/pod", "2"], "").expect_exit(0, &[], &[]);
    let shown = cluster.run(&["apps", "show", "/t/pod"], "").json();
    assert_eq!((&shown["containers"][0]["name"], &shown["scaling"]["instances"]), (&json!("web"), &json!(2)));
    deploy(&cluster, &["--strict"], &shown).expect_exit(0, &["nothing to do"], &[]);

    deploy(&cluster, &[], &pod("true", "second")).expect_exit(0, &[], &["/t/pod keeps 2"]);
    cluster.run(&["rollback", "/t/pod"], "").expect_exit(0, &[], &["containers[0].exec.command.shell"]);
    assert_eq!(cluster.run(&["apps", "show", "/t/pod"], "").json(), shown);
    let before = cluster.tasks("/t/pod");
    cluster.run(&["restart", "/t/pod"], "").expect_exit(0, &[], &[]);
    assert!(cluster.tasks("/t/pod").iter().any(|task| !before.contains(task)), "{before:?}");
    cluster.run(&["remove", "/t/pod"], "").expect_exit(0, &[], &[]);
    cluster.run(&["apps"], "").expect_exit(0, &["no apps"], &[]);
}

#[test]
fn a_pod_in_a_folder_is_applied_and_pruned() {
    let (cluster, folder) = (CliCluster::new(), tempfile::tempdir().unwrap());
    let yaml = "id: pod\ncontainers:\n  - name: web\n    exec: {command: {shell: exec sleep 1000}}\n    \
                resources: {cpus: 0.01, mem: 32}\nscheduling: {upgrade: {minHealthySeconds: 0}}\n";
    let (file, args) =
        (folder.path().join("pod.yaml"), ["apply", folder.path().to_str().unwrap(), "--prune"]);
    std::fs::write(folder.path().join("none.json"), "[]").unwrap();
    std::fs::write(&file, yaml.replace("scheduling", "schedulng")).unwrap();
    cluster.run(&args, "").expect_exit(1, &[], &["pod.yaml: line 6", "schedulng"]);
    std::fs::write(&file, yaml).unwrap();
    cluster.run(&args, "").expect_exit(0, &["/pod is new"], &[]);
    assert_eq!(cluster.tasks("/pod").len(), 1);
    std::fs::remove_file(&file).unwrap();
    cluster.run(&args, "").expect_exit(0, &["/pod is removed"], &[]);
    cluster.run(&["apps"], "").expect_exit(0, &["no apps"], &[]);
}

#[test]
fn a_failed_deployment_shows_the_log_of_the_container_that_failed() {
    let cluster = CliCluster::new();
    let broken = pod("echo cannot' 'migrate >&2; exit 3", "hello");
    deploy(&cluster, &["--max-failures", "1"], &broken).expect_exit(1, &[], &["stderr: cannot migrate"]);
    cluster.run_until(&["status", "/t/pod"], &["stderr: cannot migrate"]);
    cluster.run_until(&["logs", "/t/pod"], &["using container setup", "cannot migrate"]);
}

#[test]
fn a_running_init_container_has_a_log_and_takes_commands() {
    let cluster = CliCluster::new();
    deploy(&cluster, &["--detach"], &pod("echo migrating; exec sleep 1000", "hello")).expect_exit(
        0,
        &[],
        &[],
    );
    cluster.run_until(&["logs", "/t/pod"], &["using container setup", "migrating"]);
    cluster.run(&["logs", "/t/pod", "--container", "setup"], "").expect_exit(0, &["migrating"], &[]);
    let args = ["exec", "/t/pod", "--container", "setup", "--", "printenv", "WHO"];
    cluster.run(&args, "").expect_exit(0, &["setup"], &[]);
}

#[test]
fn the_sidecar_of_a_job_has_its_own_log() {
    let cluster = CliCluster::new();
    let run = json!({
        "cmd": "echo working; exec sleep 1000", "cpus": 0.01, "mem": 32,
        "sidecars": [container("proxy", "echo proxying; exec sleep 1000")],
    });
    let job = json!({"id": "report", "run": run}).to_string();
    cluster.run(&["run", "-", "--detach"], &job).expect_exit(0, &[], &[]);
    cluster.run_until(
        &["logs", "report"],
        &["working", "using container main; --container selects another: proxy"],
    );
    assert_eq!(
        cluster.run_until(&["logs", "report", "--container", "proxy"], &["proxying"]).out,
        "proxying\n"
    );
}

#[test]
fn a_failed_run_shows_the_log_of_the_container_that_failed() {
    let cluster = CliCluster::new();
    for (id, list) in [("first", "initContainers"), ("second", "sidecars")] {
        let mut run = json!({"cmd": "exec sleep 1000", "cpus": 0.01, "mem": 32});
        run[list] = json!([container("fetch", "echo no' 'login >&2; exit 4")]);
        let ran = cluster.run(&["run", "-"], &json!({"id": id, "run": run}).to_string());
        assert!(ran.err.contains("container fetch failed") && ran.err.contains("stderr: no login"), "{ran}");
        assert!(ran.out.is_empty() && !ran.err.contains("incomplete"), "{ran}");
        cluster.run_until(&["logs", id], &["using container fetch", "no login"]);
    }
}

#[test]
fn an_app_on_every_agent_is_shown_as_such_and_cannot_be_scaled() {
    let cluster = CliCluster::new();
    let app = json!({
        "id": "/t/each", "cmd": "exec sleep 1000", "cpus": 0.01, "mem": 32, "perAgent": true,
        "upgradeStrategy": {"minHealthySeconds": 0},
    });
    let run = deploy(&cluster, &[], &app).expect_exit(0, &[], &[]);
    assert!(!run.err.contains("keeps"), "{run}");
    cluster.run(&["apps"], "").expect_exit(0, &["2/2", "one per agent"], &[]);
    cluster.run(&["status", "/t/each"], "").expect_exit(0, &["2/2 running, one per agent"], &[]);
    cluster.run(&["scale", "/t/each", "3"], "").expect_exit(1, &[], &["perAgent"]);
    let shown = cluster.run(&["apps", "show", "/t/each"], "").json();
    assert_eq!((&shown["perAgent"], shown.get("instances")), (&json!(true), None));
}

#[test]
fn the_sidecar_of_a_pod_is_stopped_after_the_main_container_has_saved() {
    let (cluster, directory) = (CliCluster::new(), tempfile::tempdir().unwrap());
    let on_term = |name: &str, last_words: &str| {
        let (directory, idle) = (directory.path().display(), "while :; do sleep 0.1; done");
        let shell = format!("cd {directory}; trap '{last_words}; exit' TERM; echo ready; {idle}");
        let mut container = container(name, &shell);
        container["lifecycle"] = json!({"killGracePeriodSeconds": 30});
        container
    };
    let pod = json!({
        "id": "/t/pod", "scheduling": {"upgrade": {"minHealthySeconds": 0}},
        "containers": [on_term("db", "sleep 1; echo rows > saved")],
        "sidecars": [on_term("upload", "cp saved uploaded")],
    });
    deploy(&cluster, &[], &pod).expect_exit(0, &["ok /t/pod"], &[]);
    cluster.run(&["status", "/t/pod"], "").expect_exit(0, &["sidecar"], &[]);
    for name in ["db", "upload"] {
        cluster.run_until(&["logs", "/t/pod", "--container", name], &["ready"]);
    }
    cluster.run(&["scale", "/t/pod", "0"], "").expect_exit(0, &[], &[]);
    assert_eq!(std::fs::read_to_string(directory.path().join("uploaded")).unwrap(), "rows\n");
}
