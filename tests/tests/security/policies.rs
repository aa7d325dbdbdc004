//! Attacks by apps of a group that may use nothing of its machines, as in a new cluster with TLS: by every field that gives
//! rights and on every way to the masters, through links, through health checks, and on the browsers of those who look at them.

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use anyhow::{Context, ensure};
use faults::netns_cluster::Role;
use faults::rest;
use gantry_tests::{TestImage, in_namespace};
use harness::{DevSetup, RestClient, wait_until};
use serde_json::{Value, json};

use crate::security::attacked_cluster::{AttackedCluster, app, wait_until_running};
use crate::security::raw;
use crate::security::tasks::{post, redirect};

/// What a task writes, and its app is described with.
const SCRIPT: &str = "<script>alert(1)</script>";

/// Returns the parts of documents that give an app rights on its machine.
fn forbidden_parts() -> Vec<Value> {
    let container = |field: &str, value: Value| {
        let mut docker = json!({"image": "spy"});
        docker[field] = value;
        json!({"container": {"type": "DOCKER", "docker": docker}})
    };
    let parameters = [
        ("cap-add", "SYS_ADMIN"),
        ("cgroup-parent", "/"),
        ("device", "/dev/sda"),
        ("ipc", "host"),
        ("network", "container:web"),
        ("pid", "host"),
        ("privileged", "true"),
        ("security-opt", "seccomp=unconfined"),
        ("tmpfs", "/sys/:remount,rw"),
        ("userns", "host"),
        ("uts", "host"),
        ("volume", "/:/data"),
        ("volumes-from", "web"),
    ];
    let parameters =
        parameters.map(|(key, value)| container("parameters", json!([{"key": key, "value": value}])));
    let volume = json!({"containerPath": "/data", "hostPath": "/", "mode": "RW"});
    let others = [
        json!({"cmd": "id", "user": "root"}),
        container("privileged", json!(true)),
        json!({"container": {"type": "DOCKER", "docker": {"image": "spy"}, "volumes": [volume]}}),
    ];
    parameters.into_iter().chain(others).collect()
}

#[test]
fn an_app_gets_no_rights_on_its_machine_by_any_field_or_route() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 2, 1)?;
        let (leader, follower) = (target.leader()?, target.follower()?);
        rest::change(leader, "PATCH", "/v1/policies?strict=true", &json!({}))?;
        let refused = |method: &str, path: &str, body: &Value| {
            let (status, answer) = rest::call(follower, method, path, body)?;
            let has_way_out = answer.to_string().contains("clusterctl policies set");
            ensure!(status == 422 && has_way_out, "{method} {path} {body}: {status} {answer}");
            anyhow::Ok(())
        };
        target.run_attack(|_| {
            for part in forbidden_parts() {
                let named = |id: &str| {
                    let mut app = part.clone();
                    app["id"] = json!(id);
                    app
                };
                let (id, group) = (app("spy"), app("spies"));
                refused("POST", "/v2/apps", &named(&id))?;
                refused("PUT", &format!("/v2/apps{id}"), &part)?;
                refused("PUT", "/v2/apps", &json!([named(&id)]))?;
                refused("PATCH", &format!("/v2/apps{}?force=true", app("ordinary")), &part)?;
                refused("POST", "/v2/groups", &json!({"id": group, "apps": [named("spy")]}))?;
                refused("PUT", &format!("/v2/groups{group}"), &json!({"apps": [named("spy")]}))?;
            }
            let docker = json!({"image": "spy", "privileged": true});
            let run = json!({"cpus": 0.1, "mem": 32, "disk": 0, "docker": docker});
            refused("POST", "/v1/jobs", &json!({"id": "spy", "run": run}))
        })
    })
}

#[test]
fn a_link_in_an_allowed_directory_leads_no_container_elsewhere() -> anyhow::Result<()> {
    let image = TestImage::new("probe", "policies")?;
    let mut setup = DevSetup::new("docker")?;
    let cluster = setup.start()?;
    let [allowed, secret] = ["allowed", "secret"].map(|name| setup.dir.path().join(name));
    std::fs::create_dir_all(allowed.join("own"))?;
    std::fs::create_dir(&secret)?;
    std::os::unix::fs::symlink(&secret, allowed.join("way"))?;
    cluster.request_ok("PATCH", "/v1/policies?strict=true", &json!({"hostPaths": [allowed]}))?;
    let mounts = |id: &str, path: PathBuf| {
        let volume = json!({"containerPath": "/data", "hostPath": path, "mode": "RW"});
        let container = json!({"type": "DOCKER", "docker": {"image": image.0}, "volumes": [volume]});
        json!({"id": id, "cpus": 0.01, "mem": 16, "args": ["sleep"], "maxLaunchDelaySeconds": 3600,
            "container": container})
    };
    cluster.create_app(&mounts("/uses", allowed.join("own")))?;
    cluster.wait_until_running("/uses", 1)?;
    cluster.create_app(&mounts("/escapes", allowed.join("way")))?;
    let failure = cluster.wait_for_failure("/escapes")?;
    let reason = failure["message"].as_str().unwrap_or_default();
    ensure!(reason.contains("is a link"), "{failure}");
    ensure!(cluster.app("/escapes")?["tasksRunning"] == 0, "it runs");
    cluster.remove_all()
}

#[test]
fn a_health_check_is_redirected_to_no_other_machine() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 1, 1)?;
        let master = target.leader()?;
        let agent = target.cluster.nodes(Role::Agent)[0].ip();
        let check = json!({"protocol": "HTTP", "path": "/", "portIndex": 0, "gracePeriodSeconds": 300,
            "intervalSeconds": 1, "timeoutSeconds": 1});
        let id = app("redirects");
        post(
            master,
            &json!({"id": id, "cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16,
                "portDefinitions": [{"port": 0}], "healthChecks": [check]}),
        )?;
        wait_until_running(master, &id)?;
        let tasks = rest::get(master, &format!("/v2/apps{id}/tasks"))?;
        let port = tasks["tasks"][0]["ports"][0].as_u64().context("no port")?;
        let elsewhere = TcpListener::bind("10.99.0.1:0")?;
        elsewhere.set_nonblocking(true)?;
        let to = format!("http://{}/", elsewhere.local_addr()?);
        // Answers in place of the task.
        let server = target.on_machine_of(agent, || Ok(TcpListener::bind(("0.0.0.0", port as u16))?))?;
        let redirected = redirect(server, &to);
        target.run_attack(|_| {
            wait_until("several health checks", || {
                let app = rest::get(master, &format!("/v2/apps{id}"))?;
                let count = redirected.load(Ordering::Relaxed);
                ensure!(count >= 3 && app["app"]["tasksHealthy"] == 1, "{count} {app}");
                Ok(())
            })
        })?;
        ensure!(elsewhere.accept().is_err(), "the agent has followed the redirect");
        Ok(())
    })
}

#[test]
fn a_browser_runs_nothing_that_an_app_has_written() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 1, 1)?;
        let master = target.leader()?;
        let id = app("writes");
        let cmd = format!("echo '{SCRIPT}'; exec sleep 1000000");
        post(master, &json!({"id": id, "cmd": cmd, "cpus": 0.01, "mem": 16, "labels": {"about": SCRIPT}}))?;
        wait_until_running(master, &id)?;
        let tasks = rest::get(master, &format!("/v2/apps{id}/tasks"))?;
        let task = tasks["tasks"][0]["id"].as_str().context("no task")?;
        let get = |path: &str| raw::http(master, &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n"), "");
        target.run_attack(|_| {
            let (editor, page) = (format!("/ui/edit-app{id}"), format!("/ui/app{id}"));
            for path in [&editor, &page, &format!("/ui/logs{id}"), &format!("/ui/task/{task}")] {
                let (status, text) = get(path)?;
                ensure!(status == 200 && !text.contains("<script>alert"), "{path}: {text}");
                ensure!(text.contains("content-security-policy: "), "{path}: {text}");
            }
            ensure!(get(&editor)?.1.contains("&lt;script&gt;alert"), "the page does not show the command");
            let (status, log) = wait_until("the log of the task", || {
                let answer = get(&format!("/v1/logs/{task}"))?;
                ensure!(answer.1.contains(SCRIPT), "{answer:?}");
                Ok(answer)
            })?;
            let is_text =
                log.contains("content-type: text/plain") && log.contains("x-content-type-options: nosniff");
            ensure!(status == 200 && is_text, "{log}");
            Ok(())
        })
    })
}
