//! Tests of a Docker Engine that stops, returns or starts late, and of containers that are changed without
//! the agent.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use gantry_tests::{TestImage, containers, docker_request};
use harness::{Daemon, ProcessCluster, RestClient, docker, http, stop, wait_for, wait_until};
use serde_json::{Value, json};

fn app(id: &str, image: &TestImage) -> Value {
    json!({"id": id, "args": ["serve"], "cpus": 0.01, "mem": 16, "taskKillGracePeriodSeconds": 1,
        "backoffSeconds": 0, "maxLaunchDelaySeconds": 1,
        "container": {"type": "DOCKER", "docker": {"image": image.0}}, "networks": [{"mode": "host"}]})
}

/// A Docker Engine for this test alone, in namespaces of its own. Otherwise an Engine without a bridge would
/// remove the `docker0` of the machine's Engine. When its process namespace ends, so does everything that it
/// started.
struct PrivateEngine {
    dir: PathBuf,
    daemon: Option<Daemon>,
}

impl PrivateEngine {
    fn new(dir: PathBuf) -> Self {
        Self { dir, daemon: None }
    }

    fn socket(&self) -> PathBuf {
        self.dir.join("s")
    }

    fn start(&mut self) -> anyhow::Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        let path = |name: &str| self.dir.join(name).display().to_string();
        // As after a boot, when /run is empty. Old pid files could name processes of the new namespace.
        let _pid = std::fs::remove_file(self.dir.join("pid"));
        let _exec = std::fs::remove_dir_all(self.dir.join("exec"));
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "dockerd"]);
        command.args(["--data-root", &path("data"), "--exec-root", &path("exec"), "--pidfile", &path("pid")]);
        command.args(["-H", &format!("unix://{}", self.socket().display()), "--shutdown-timeout", "2"]);
        command.args(["--bridge=none", "--iptables=false", "--ip-forward=false", "--ip-masq=false"]);
        let daemon = self.daemon.insert(Daemon::start(&mut command, &self.dir.join("log"))?);
        let socket = self.dir.join("s");
        daemon.wait_until("the private Engine", || docker_request(&socket, "GET", "/version")).map(drop)
    }

    /// Takes the process `unshare` and the ids of its children, which are the Engine.
    fn take(&mut self) -> anyhow::Result<(Daemon, Vec<u32>)> {
        let daemon = self.daemon.take().context("the Engine does not run")?;
        let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", daemon.pid()))?;
        let engine = children.split_whitespace().map(str::parse::<u32>).collect::<Result<_, _>>()?;
        Ok((daemon, engine))
    }

    /// Kills the Engine with all its containers, as a crash of the machine would.
    fn kill(&mut self) -> anyhow::Result<()> {
        let (daemon, engine) = self.take()?;
        drop(daemon);
        // The Engine is process 1 of its namespace, so it ends after all others. The next one needs its files.
        wait_for("the private Engine to end", || Ok(engine.iter().all(|process| has_ended(*process))))
    }

    /// Stops the Engine cleanly, as `systemctl stop docker` does. The Engine ends its containers.
    fn stop(&mut self) -> anyhow::Result<()> {
        let (mut daemon, engine) = self.take()?;
        // `unshare` does not forward signals, so the signal goes to the Engine itself.
        engine.into_iter().for_each(|process| stop::send_signal(process, 15));
        daemon.wait().map(drop)
    }
}

/// Returns whether a process has ended. It is listed as a zombie until its parent has taken note.
fn has_ended(process: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_none_or(|(_, state)| state.starts_with('Z'))
}

#[test]
fn docker_engine_starts_late_stops_and_returns() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "engine")?;
    let mut cluster = ProcessCluster::new()?;
    cluster.engine = Some(cluster.path("e/s"));
    let mut private = PrivateEngine::new(cluster.path("e"));
    let socket = private.socket();
    let [_master, mut agent] = cluster.start("docker")?;
    wait_for("the agent to say that Docker is away", || {
        Ok(cluster.get("/v2/agents")?["agents"][0]["conditions"][0]["type"] == "docker")
    })?;
    cluster.create_app(&app("/late", &image))?;
    std::thread::sleep(Duration::from_secs(1));
    assert!(cluster.running_tasks()?.is_empty());

    private.start()?;
    copy(&image, &socket)?;
    let first = cluster.wait_for_tasks(1)?;
    assert_eq!(containers(&socket, &image.0)?.len(), 1);

    // The Engine ends its containers. Meanwhile the app is scaled up.
    private.stop()?;
    cluster.request_ok("PUT", "/v2/apps/late?force=true", &json!({"instances": 2}))?;
    std::thread::sleep(Duration::from_secs(2));
    assert!(agent.ended().is_none(), "the agent keeps running without Docker");
    private.start()?;
    wait_for("the task that the Engine ended to be replaced", || {
        let running = cluster.running_tasks()?;
        Ok(running.len() == 2 && running.is_disjoint(&first))
    })?;
    let status = cluster.get("/v1/status/late")?;
    let mut failures = status["failures"].as_array().into_iter().flatten();
    let ended = failures.find(|failure| failure["taskId"].as_str().is_some_and(|id| first.contains(id)));
    assert_eq!(ended.context("the end of the first task")?["state"], "TASK_GONE", "{status}");
    wait_for("two containers", || Ok(containers(&socket, &image.0)?.len() == 2))?;

    private.kill()?;
    std::thread::sleep(Duration::from_millis(500));
    private.start()?;
    cluster.wait_for_tasks(2)?;
    wait_for("two containers", || Ok(containers(&socket, &image.0)?.len() == 2))?;
    cluster.remove_all()?;
    wait_for("no containers", || Ok(containers(&socket, &image.0)?.is_empty()))
}

/// At a shutdown of the machine the agent stops before the Engine.
#[test]
fn a_job_that_the_engine_stops_has_not_succeeded_with_or_without_its_agent() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "stopped-job")?;
    let mut cluster = ProcessCluster::new()?;
    let mut private = PrivateEngine::new(cluster.path("e"));
    let socket = private.socket();
    cluster.engine = Some(socket.clone());
    private.start()?;
    copy(&image, &socket)?;
    let [_master, agent] = cluster.start("docker")?;
    let run = json!({"cpus": 0.01, "mem": 32, "disk": 0, "args": ["obey-term", "sleep"],
        "docker": {"image": image.0}});
    cluster.request_ok("POST", "/v1/jobs", &json!({"id": "long", "run": run}))?;
    let start_run = || {
        cluster.request_ok("POST", "/v1/jobs/long/runs", &Value::Null)?;
        wait_until("the job to handle SIGTERM", || {
            // Until then the agent may not be waiting for the exit yet.
            let runs = cluster.get("/v1/jobs/long/runs")?;
            anyhow::ensure!(runs[0]["tasks"][0]["status"] == "TASK_RUNNING", "{runs}");
            let all = containers(&socket, &image.0)?;
            let (_, id, _) = all.iter().find(|(.., state)| state == "running").context("none runs")?;
            let log =
                http::unix(&socket, "GET", &format!("/containers/{id}/logs?stdout=1"), "text/plain", &[])?;
            anyhow::ensure!(log.body.contains("obeying"));
            Ok(id.clone())
        })
    };
    let wait_for_history = |successes: u32, failures: u32| {
        wait_for(&format!("{successes} successes and {failures} failures"), || {
            let history = &cluster.get("/v1/jobs/long?embed=history")?["history"];
            Ok(history["successCount"] == successes && history["failureCount"] == failures)
        })
    };
    start_run()?;
    private.stop()?;
    wait_for_history(0, 1)?;
    private.start()?;

    start_run()?;
    drop(agent);
    private.stop()?;
    private.start()?;
    let agent = cluster.agent("agent-1", "docker")?;
    wait_for_history(0, 2)?;

    // An exit under an Engine that runs on is the job's own.
    let id = start_run()?;
    drop(agent);
    docker_request(&socket, "POST", &format!("/containers/{id}/stop"))?;
    let _agent = cluster.agent("agent-1", "docker")?;
    wait_for_history(1, 2)
}

fn create(socket: &Path, name: &str, image: &TestImage, labels: &Value) -> anyhow::Result<String> {
    let body =
        json!({"Image": image.0, "Cmd": ["serve"], "Labels": labels, "HostConfig": {"NetworkMode": "host"}});
    let path = format!("/containers/create?name={name}");
    let response = http::unix(socket, "POST", &path, "application/json", body.to_string().as_bytes())?;
    let id = response.success()?["Id"].as_str().unwrap_or_default().to_owned();
    docker_request(socket, "POST", &format!("/containers/{id}/start"))?;
    Ok(id)
}

/// Copies an image from the machine's Engine to another one.
fn copy(image: &TestImage, to: &Path) -> anyhow::Result<()> {
    let own = format!("unix://{}", docker::socket().display());
    let saved = Command::new("docker").args(["-H", &own, "save", &image.0]).output()?;
    anyhow::ensure!(saved.status.success(), "docker save: {}", String::from_utf8_lossy(&saved.stderr));
    http::unix(to, "POST", "/images/load?quiet=1", "application/x-tar", &saved.stdout)?.success().map(drop)
}

#[test]
fn a_container_makes_room_only_when_the_image_of_the_next_one_is_there() -> anyhow::Result<()> {
    let [first, next] = ["first", "next"].map(|name| TestImage::new("actor", name));
    let (first, next) = (first?, next?);
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("docker")?;
    let in_place = |image: &str| {
        let mut app = app("/web", &first);
        app["container"]["docker"]["image"] = image.into();
        app["upgradeStrategy"] = json!({"minimumHealthCapacity": 0, "maximumOverCapacity": 0});
        app
    };
    cluster.create_app(&in_place(&first.0))?;
    let before = cluster.wait_for_tasks(1)?;
    wait_for("the deployment", || Ok(cluster.get("/v2/deployments")? == json!([])))?;
    // Docker refuses to pull an image of this name.
    cluster.request_ok("PUT", "/v2/apps/web", &in_place("scratch"))?;
    let reason = wait_until("the release to be stopped", || {
        let deployments = cluster.get("/v2/deployments?extensions=true")?;
        let wait = &deployments[0]["waits"][0];
        anyhow::ensure!(wait["cause"] == "failure", "{deployments}");
        Ok(wait["reason"].to_string())
    })?;
    assert!(reason.contains("cannot pull image scratch"), "{reason}");
    assert_eq!(cluster.running_tasks()?, before, "the old container runs on");
    cluster.request_ok("PUT", "/v2/apps/web?force=true", &in_place(&next.0))?;
    wait_for("the next container", || {
        let running = cluster.running_tasks()?;
        Ok(running.len() == 1 && running.is_disjoint(&before))
    })?;
    cluster.remove_all()
}

#[test]
fn containers_that_others_stop_are_replaced() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "behind")?;
    let (cluster, socket) = (ProcessCluster::new()?, docker::socket());
    let [_master, mut agent] = cluster.start("docker")?;
    cluster.create_app(&app("/web", &image))?;
    for (action, method, query) in
        [("rm", "DELETE", "?force=true"), ("stop", "POST", "/stop?t=0"), ("kill", "POST", "/kill")]
    {
        let before = cluster.wait_for_tasks(1)?;
        let found = containers(&socket, &image.0)?;
        let (_, id, _) = found.first().expect("one container runs");
        docker_request(&socket, method, &format!("/containers/{id}{query}"))?;
        wait_for(&format!("a replacement after {action}"), || {
            Ok(cluster.running_tasks()?.is_disjoint(&before))
        })?;
        wait_for("one container", || {
            Ok(cluster.wait_for_tasks(1).is_ok() && containers(&socket, &image.0)?.len() == 1)
        })?;
    }
    let failure = cluster.wait_for_failure("web")?;
    assert_eq!(failure["state"], "TASK_FAILED", "Docker was not stopped: {failure}");
    // A task whose container is paused still counts as running, and can be killed.
    cluster.wait_for_tasks(1)?;
    let found = containers(&socket, &image.0)?;
    let (task, id, _) = found.first().expect("one container runs");
    docker_request(&socket, "POST", &format!("/containers/{id}/pause"))?;
    cluster.request_ok("DELETE", &format!("/v2/apps/web/tasks/{task}"), &Value::Null)?;
    wait_for("a replacement of the paused container", || {
        Ok(cluster.running_tasks()?.iter().all(|other| other != task))
    })?;
    cluster.wait_for_tasks(1)?;

    // Three more containers: one of this agent for a task that no master knows, one of another agent, and one
    // without labels.
    let identity: Value = serde_json::from_slice(&std::fs::read(cluster.path("agent-1/identity.json"))?)?;
    let orphan = "gone.instance-00000000-0000-4000-8000-000000000001._app.1";
    let (ours, theirs) = (identity["owner"].clone(), json!("00000000-0000-0000-0000-000000000000"));
    drop(agent);
    let pid = std::process::id();
    let labels =
        |owner: &Value| json!({"gantry.owner": owner, "gantry.task": orphan, "MESOS_TASK_ID": orphan});
    create(&socket, &format!("gantry-{orphan}"), &image, &labels(&ours))?;
    let foreign = create(&socket, &format!("gantry-test-foreign-{pid}"), &image, &labels(&theirs))?;
    let unlabelled = create(&socket, &format!("gantry-test-unlabelled-{pid}"), &image, &json!({}))?;
    agent = cluster.agent("agent-1", "docker")?;
    let removed = wait_for("the orphan to be removed", || {
        Ok(!containers(&socket, &image.0)?.iter().any(|(task, id, _)| task == orphan && *id != foreign))
    });
    let remaining = containers(&socket, &image.0)?;
    for id in [&foreign, &unlabelled] {
        docker_request(&socket, "DELETE", &format!("/containers/{id}?force=true"))?;
        assert!(remaining.iter().any(|(_, other, state)| other == id && state == "running"), "{remaining:?}");
    }
    removed?;
    cluster.wait_for_tasks(1)?;
    cluster.remove_all()?;
    drop(agent);
    Ok(())
}
