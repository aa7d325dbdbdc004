//! Tests of the whole agent with real processes and containers: a crash of the agent does not affect its
//! tasks, and the next agent finds them. They need root and a Docker Engine.

#[path = "../src/agent_loop/tests/fake_master.rs"]
mod fake_master;

use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::ids::TaskId;
use bollard::query_parameters::{CreateImageOptionsBuilder, RemoveImageOptionsBuilder};
use fake_master::{AgentPeer, FakeMaster};
use futures_util::{FutureExt, TryStreamExt};
use gantry_agent::agent_loop;
use gantry_agent::options::{AgentOptions, ResolverChoice, RuntimeChoice};
use gantry_agent::runtime::docker::container_name;
use gantry_agent::runtime::process::ShimCommand;
use serde_json::{Value, json};
use spec::app::JsonApp;
use spec::wire::{Assignments, Fence, KillTask, LogFile, MasterMessage, OpenLog, RunTask, TaskState};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::common::{self, SHIM, WORKLOAD, eventually, task, this_program};

fn options(master: &FakeMaster, dir: &Path, runtime: RuntimeChoice) -> AgentOptions {
    let shim =
        ShimCommand { program: this_program(), args: Vec::new(), env: vec![(SHIM.into(), "1".into())] };
    AgentOptions {
        runtime,
        shim,
        resolver: ResolverChoice::Off,
        ..AgentOptions::new(vec![master.address()], dir.to_owned(), "127.0.0.1".parse().unwrap())
    }
}

/// Starts an agent. Aborting the task affects the agent's own state like SIGKILL.
fn agent(options: AgentOptions) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        let ended = agent_loop::run(options, CancellationToken::new()).await;
        panic!("the agent ended: {ended:?}");
    }))
}

async fn crash(agent: AbortOnDropHandle<()>) {
    agent.abort();
    assert!(agent.await.unwrap_err().is_cancelled());
}

fn wanted(index: u64, fields: Value, run: &[&TaskId], kill: &[&TaskId]) -> MasterMessage {
    let launch = common::launch(&task("any"), "/".into(), fields);
    let mut app = Arc::unwrap_or_clone(launch.app);
    app.port_definitions =
        serde_json::from_value(json!([{"port": 10000, "protocol": "tcp", "name": "http"}])).unwrap();
    let run_task = |task: &&TaskId| RunTask::new((*task).clone(), 0, vec![31007]);
    let kill_task = |task: &&TaskId| KillTask::new((*task).clone(), 5_000);
    MasterMessage::Assignments(Assignments {
        fence: Fence { term: 1, index },
        complete: true,
        apps: vec![JsonApp(Arc::new(app))],
        to_run: run.iter().map(run_task).collect(),
        to_kill: kill.iter().map(kill_task).collect(),
    })
}

async fn log(peer: &mut AgentPeer, stream: u64, task: &TaskId) -> String {
    let request = OpenLog { stream, ..OpenLog::new(task.clone(), LogFile::Stdout) };
    peer.send(MasterMessage::OpenLog(request)).await;
    let (text, error) = peer.log(stream).await;
    assert_eq!(error, None);
    text
}

#[tokio::test]
async fn processes_outlive_the_agent_and_their_endings_are_known() {
    let (master, dir) = (FakeMaster::bind().await, tempfile::tempdir().unwrap());
    let (one, two) = (task("one"), task("two"));
    let go = dir.path().join("go");
    let cmd = format!(
        "echo $PORT_HTTP $HOST $MESOS_TASK_ID; env | grep -q ^PATH=/ || exit 1; cd && [ \"$PWD\" = \"$MESOS_SANDBOX\" ] || exit 1; while [ ! -e {} ]; do sleep 0.05; done; exit 7",
        go.display()
    );
    let fields = json!({"cmd": cmd});

    let first = agent(options(&master, dir.path(), RuntimeChoice::Process));
    let mut peer = master.join(1, 1).await;
    peer.send(wanted(2, fields.clone(), &[&one, &two], &[])).await;
    peer.until(&one, TaskState::Running).await;
    peer.until(&two, TaskState::Running).await;
    let expected = format!("31007 127.0.0.1 {one}\n");
    let seen = eventually("the task writes", async || {
        Some(log(&mut peer, 1, &one).await).filter(|text| !text.is_empty())
    });
    assert_eq!(seen.await, expected);
    crash(first).await;

    let second = agent(options(&master, dir.path(), RuntimeChoice::Process));
    let mut peer = master.join(1, 3).await;
    assert!(peer.hello.tasks.iter().all(|report| report.state == TaskState::Running));
    assert_eq!(peer.hello.tasks.len(), 2);
    peer.send(wanted(4, fields.clone(), &[&one], &[&two])).await;
    peer.until(&two, TaskState::Killed).await;
    crash(second).await;
    std::fs::write(&go, "").unwrap();

    let _third = agent(options(&master, dir.path(), RuntimeChoice::Process));
    let mut peer = master.join(1, 5).await;
    // The task may have ended before the agent registered.
    let known =
        peer.hello.tasks.iter().find(|report| report.task == one && report.state == TaskState::Failed);
    let end = match known.cloned() {
        Some(end) => end,
        None => peer.until(&one, TaskState::Failed).await,
    };
    assert_eq!(end.message, "Command exited with status 7");
    assert!(peer.hello.tasks.iter().any(|report| report.task == two && report.state == TaskState::Killed));
    peer.send(MasterMessage::Acknowledged { seq: peer.seq }).await;
    peer.send(wanted(6, fields, &[], &[])).await;
    eventually("everything but the sandbox is removed", async || {
        let left = |name| std::fs::read_dir(dir.path().join(name)).unwrap().count();
        (left("process") == 0 && left("tasks") == 0).then_some(())
    })
    .await;
    assert_eq!(log(&mut peer, 2, &one).await, expected, "the log stays with the sandbox");
}

/// Masters say then which task has the address or the port.
#[tokio::test]
async fn a_task_that_could_not_listen_is_reported_with_that_cause() {
    for (line, cause) in [
        ("bind: Address already in use", "an address is in use"),
        ("listen tcp :31008: bind: operation not permitted", "it was not permitted to listen on port 31008"),
    ] {
        let (master, dir) = (FakeMaster::bind().await, tempfile::tempdir().unwrap());
        let web = task("web");
        let options = options(&master, dir.path(), RuntimeChoice::Process);
        let _agent = agent(AgentOptions { ports: Some(vec![(31_000, 31_999)]), ..options });
        let mut peer = master.join(1, 1).await;
        let fields = json!({"cmd": format!("echo '{line}' >&2; exit 1")});
        peer.send(wanted(2, fields, &[&web], &[])).await;
        let end = peer.until(&web, TaskState::Failed).await;
        assert_eq!(end.message, format!("Command exited with status 1; its log says that {cause}"));
    }
}

struct ShellImage(String);

impl ShellImage {
    /// Builds an image that contains only this program, as `/bin/sh`.
    async fn build() -> Self {
        let mut tar = tar::Builder::new(Vec::new());
        tar.sparse(false);
        tar.append_path_with_name(this_program(), "bin/sh").unwrap();
        let tar = tar.into_inner().unwrap();
        let name = format!("agentcore-test:{}", std::process::id());
        let (repo, tag) = name.split_once(':').unwrap();
        let options = CreateImageOptionsBuilder::default().from_src("-").repo(repo).tag(tag).build();
        docker()
            .create_image(Some(options), Some(bollard::body_full(tar.into())), None)
            .try_for_each(|_| async { Ok(()) })
            .await
            .expect("these tests need a Docker Engine");
        Self(name)
    }

    async fn remove(self) {
        let force = RemoveImageOptionsBuilder::default().force(true).build();
        docker().remove_image(&self.0, Some(force), None).await.unwrap();
    }
}

fn docker() -> bollard::Docker {
    bollard::Docker::connect_with_socket_defaults().expect("a Docker Engine at /var/run/docker.sock")
}

async fn container_id(task: &TaskId) -> Option<String> {
    docker().inspect_container(&container_name(task), None).await.ok()?.id
}

/// Image and containers are removed even if the test fails.
#[tokio::test]
async fn containers_outlive_the_agent_and_stay_the_same() {
    let (image, dir) = (ShellImage::build().await, tempfile::tempdir().unwrap());
    let left = options(&FakeMaster::bind().await, dir.path(), RuntimeChoice::Docker);
    let test = containers_stay_the_same(image.0.clone(), dir.path().to_owned());
    let done = AssertUnwindSafe(test).catch_unwind().await;
    eventually("the agent has released its directory", async || {
        agent_loop::remove_everything(left.clone(), agent_loop::Afterwards::Kept).await.ok()
    })
    .await;
    image.remove().await;
    done.unwrap_or_else(|panic| resume_unwind(panic));
}

async fn containers_stay_the_same(image: String, dir: PathBuf) {
    let master = FakeMaster::bind().await;
    let app = |cmd: &str| {
        json!({"cmd": cmd, "env": {WORKLOAD: "1"}, "container": {"type": "DOCKER", "volumes": [],
            "docker": {"image": image, "forcePullImage": false, "privileged": false}}})
    };
    let (stays, ends) = (task("stays"), task("ends"));
    let first = agent(options(&master, &dir, RuntimeChoice::Docker));
    let mut peer = master.join(1, 1).await;
    assert_eq!(peer.hello.info.runtimes.docker, None);
    peer.send(wanted(2, app("env PORT0 sleep 600"), &[&stays], &[])).await;
    peer.until(&stays, TaskState::Running).await;
    let id = container_id(&stays).await.unwrap();
    crash(first).await;
    adopted_once_docker_answers(&master, &dir, &stays).await;

    let second = agent(options(&master, &dir, RuntimeChoice::Docker));
    let mut peer = master.join(1, 5).await;
    assert_eq!(peer.hello.tasks[0].state, TaskState::Running);
    let mut both = wanted(6, app("out bye exit 3"), &[&ends], &[]);
    if let MasterMessage::Assignments(assignments) = &mut both {
        assignments.complete = false;
    }
    peer.send(both).await;
    let end = peer.until(&ends, TaskState::Failed).await;
    assert_eq!(end.message, "Command exited with status 3");
    assert!(container_id(&ends).await.is_some(), "not removed before it is acknowledged");
    peer.send(MasterMessage::Acknowledged { seq: peer.seq }).await;
    eventually("the ended container is removed", async || container_id(&ends).await.is_none().then_some(()))
        .await;
    assert_eq!(log(&mut peer, 1, &ends).await, "bye\n", "its last lines are kept");
    assert_eq!(log(&mut peer, 2, &stays).await, "31007\n");
    assert_eq!(container_id(&stays).await, Some(id));
    crash(second).await;
    agent_loop::remove_everything(
        options(&master, &dir, RuntimeChoice::Docker),
        agent_loop::Afterwards::Kept,
    )
    .await
    .unwrap();
    assert_eq!(container_id(&stays).await, None);
}

/// Starts an agent while Docker takes connections and never answers: it registers with its running container, names Docker,
/// and finds the container once Docker answers.
async fn adopted_once_docker_answers(master: &FakeMaster, dir: &Path, running: &TaskId) {
    let sockets = tempfile::tempdir().unwrap();
    let socket = sockets.path().join("docker.sock");
    let silent = UnixListener::bind(&socket).unwrap();
    let options =
        AgentOptions { docker_socket: Some(socket.clone()), ..options(master, dir, RuntimeChoice::Docker) };
    let restarted = agent(options);
    let mut peer = master.join(1, 3).await;
    assert_eq!((peer.hello.tasks.len(), peer.hello.tasks[0].state), (1, TaskState::Running));
    assert_eq!(peer.hello.conditions.docker.as_deref(), Some("Docker does not answer within 5 s"));
    drop(silent);
    std::fs::remove_file(&socket).unwrap();
    symlink("/var/run/docker.sock", &socket).unwrap();
    // Without answers, the agent would leave this session before a busy Docker has answered.
    peer.until_closed().await;
    let mut peer = master.join(1, 4).await;
    assert_eq!(peer.hello.tasks[0].state, TaskState::Running);
    assert_eq!(log(&mut peer, 1, running).await, "31007\n");
    crash(restarted).await;
}
