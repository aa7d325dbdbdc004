//! Tests of the whole agent against a fake master and a fake runtime, with real sockets and files.

mod fake_master;
mod fake_runtime;
mod hung_disk;
mod masters;

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use spec::app::JsonApp;
use spec::policy::Policy;
use spec::streams::log_frame::LogFrame;
use spec::streams::usage_history::TaskUsageHistory;
use spec::wire::exec::{ExecMessage, ExecResult, TerminalSize};
use spec::wire::{
    Assignments, Fence, Hello, KillTask, LogFile, MasterMessage, OpenExec, OpenLog, PrePull, RunTask,
    TaskReport, TaskRights, TaskState,
};
use tempfile::TempDir;
use tokio::task::JoinHandle;

use super::*;
use crate::core::checks::probe_spec::{ProbeAction, ProbeSpec};
use crate::core::tests::task;
use crate::host::machine::tests::SmallDisk;
use crate::launch::environment::tests::app;
use crate::limits::{AGENT_EXEC_SESSIONS_MAX, EXEC_IDLE_SECONDS_MAX};
use crate::options::RuntimeChoice;
use crate::probes::prober::{PROBES_MAX, probe};
use crate::sandbox::Sandboxes;
use crate::sandbox::log::LOG_BYTES_MAX;
use crate::task::task_key::task_key;
use crate::task::{Exit, Runtime, Signal};
use fake_master::{AgentPeer, FakeMaster, welcome};
use fake_runtime::FakeRuntime;

/// An agent that runs in a task beside the test.
struct RunningAgent {
    shutdown: CancellationToken,
    running: JoinHandle<Result<(), AgentError>>,
}

impl RunningAgent {
    async fn stop(self) {
        self.shutdown.cancel();
        self.running.await.unwrap().unwrap();
    }

    async fn fails(self) -> String {
        let ended = tokio::time::timeout(Duration::from_secs(20), self.running).await;
        ended.expect("the agent has not stopped").unwrap().unwrap_err().to_string()
    }

    /// Returns why the agent stops when the master answers its registration so.
    async fn fails_at(self, master: &FakeMaster, answer: MasterMessage) -> String {
        tokio::select! {
            error = self.fails() => error,
            never = master.turn_away(answer) => match never {},
        }
    }
}

fn options(master: &FakeMaster, dir: &Path) -> AgentOptions {
    AgentOptions {
        runtime: RuntimeChoice::Hollow,
        resolver: ResolverChoice::Off,
        usage_interval: Duration::from_millis(100),
        ..AgentOptions::new(vec![master.address()], dir.to_owned(), "127.0.0.1".parse().unwrap())
    }
}

fn spawn(options: AgentOptions) -> RunningAgent {
    let shutdown = CancellationToken::new();
    RunningAgent { running: tokio::spawn(run(options, shutdown.clone())), shutdown }
}

/// Starts an agent with a runtime whose tasks outlive it.
fn spawn_over(fake: &Arc<FakeRuntime>, options: AgentOptions) -> RunningAgent {
    let runtime: Arc<dyn Runtime> = fake.clone();
    let registry = RuntimeRegistry::of([runtime]);
    let shutdown = CancellationToken::new();
    let token = shutdown.clone();
    let running = tokio::spawn(async move {
        let (disk, identity) = open(&options.data_dir, true).await?;
        let shared = ProcessContext::new(&options)?;
        run_with(options, disk, identity, registry, shared, token).await
    });
    RunningAgent { running, shutdown }
}

fn wants(index: u64, complete: bool, run: &[u32], kill: &[u32]) -> MasterMessage {
    wants_app(index, complete, json!({}), run, kill)
}

fn wants_app(index: u64, complete: bool, document: Value, run: &[u32], kill: &[u32]) -> MasterMessage {
    MasterMessage::Assignments(Assignments {
        fence: Fence { term: 1, index },
        complete,
        apps: vec![JsonApp(Arc::new(app(document)))],
        to_run: run.iter().map(|n| RunTask::new(task(*n), 0, vec![])).collect(),
        to_kill: kill.iter().map(|n| KillTask::new(task(*n), 200)).collect(),
    })
}

/// An agent that has registered with a fake master.
struct JoinedAgent {
    master: FakeMaster,
    dir: TempDir,
    agent: RunningAgent,
    peer: AgentPeer,
}

impl JoinedAgent {
    /// Starts an agent with simulated tasks, and runs these tasks.
    async fn hollow(tasks: &[u32]) -> Self {
        Self::start(spawn, tasks).await
    }

    /// Starts an agent with a runtime whose tasks outlive it, and runs these tasks.
    async fn over(fake: &Arc<FakeRuntime>, tasks: &[u32]) -> Self {
        Self::start(|options| spawn_over(fake, options), tasks).await
    }

    async fn start(spawn: impl FnOnce(AgentOptions) -> RunningAgent, tasks: &[u32]) -> Self {
        let (master, dir) = (FakeMaster::bind().await, tempfile::tempdir().unwrap());
        let agent = spawn(options(&master, dir.path()));
        let mut peer = master.join(1, 1).await;
        if !tasks.is_empty() {
            peer.send(wants(2, true, tasks, &[])).await;
        }
        for n in tasks {
            peer.until(&task(*n), TaskState::Running).await;
        }
        Self { master, dir, agent, peer }
    }
}

fn state_of(reports: &[TaskReport], n: u32) -> Option<TaskState> {
    reports.iter().find(|report| report.task == task(n)).map(|report| report.state)
}

#[tokio::test]
async fn tasks_get_the_framework_id_that_the_masters_show() {
    let fake = FakeRuntime::new();
    let test = JoinedAgent::over(&fake, &[1]).await;
    let env = fake.last().unwrap().env;
    assert_eq!(env["MESOS_FRAMEWORK_ID"], "00000000-0000-0000-0000-000000000001-0000");
    test.agent.stop().await;
}

#[tokio::test]
async fn an_agent_registers_runs_kills_and_forgets_tasks() {
    let mut test = JoinedAgent::hollow(&[1, 2]).await;
    assert_eq!((test.peer.hello.agent_id.clone(), test.peer.hello.tasks.len()), (None, 0));
    assert!(test.peer.hello.info.runtimes.hollow && test.peer.hello.info.capacity.cpus_milli > 0);
    while test.peer.used.len() < 2 {
        test.peer.usage().await;
    }
    assert!(test.peer.usage().await.machine.mem_bytes > 0);
    test.peer.send(wants(3, false, &[], &[2])).await;
    let end = test.peer.until(&task(2), TaskState::Killed).await;
    test.peer.send(MasterMessage::Acknowledged { seq: end.seq }).await;
    assert!(test.peer.is_settled().await);
    drop(test.peer);
    let again = test.master.accept().await;
    assert_eq!(again.hello.agent_id, Some(AgentId::new("c-S1")));
    assert_eq!(again.hello.fence, Fence { term: 1, index: 3 });
    assert_eq!(state_of(&again.hello.tasks, 1), Some(TaskState::Running));
    assert_eq!(state_of(&again.hello.tasks, 2), None);
    test.agent.stop().await;
}

#[tokio::test]
async fn a_task_gets_the_devices_that_the_leader_has_chosen() {
    let fake = FakeRuntime::new();
    let spawn = |options: AgentOptions| {
        let devices = crate::options::parse_devices("fpga=/dev/fpga0,fpga=/dev/fpga1").unwrap();
        spawn_over(&fake, AgentOptions { devices, ..options })
    };
    let mut test = JoinedAgent::start(spawn, &[]).await;
    let offered: Vec<&str> = test.peer.hello.info.devices.iter().map(|device| &*device.id).collect();
    assert!(offered.ends_with(&["/dev/fpga0", "/dev/fpga1"]), "{offered:?}");
    for (n, device) in [(1, "/dev/fpga1"), (2, "/dev/gone")] {
        let MasterMessage::Assignments(mut wanted) = wants(2, false, &[n], &[]) else {
            panic!("it is an assignment")
        };
        wanted.to_run[0].devices = vec![device.into()];
        test.peer.send(MasterMessage::Assignments(wanted)).await;
    }
    test.peer.until(&task(1), TaskState::Running).await;
    let launch = fake.last().unwrap();
    assert_eq!(
        (&*launch.devices[0], launch.env["GANTRY_DEVICE_FPGA"].as_str()),
        ("/dev/fpga1", "/dev/fpga1")
    );
    test.peer.report(|report| report.message.contains("no longer offers device /dev/gone")).await;
    test.agent.stop().await;
}

#[tokio::test]
async fn a_task_has_raw_sockets_unless_its_policy_forbids_capabilities() {
    let fake = FakeRuntime::new();
    let mut test = JoinedAgent::over(&fake, &[1]).await;
    let launch = fake.last().unwrap();
    assert!(launch.has_raw_sockets && !launch.no_new_privs);
    let MasterMessage::Assignments(mut wanted) = wants(3, false, &[2], &[]) else {
        panic!("it is an assignment")
    };
    wanted.to_run[0].rights = Some(Box::new(TaskRights { policy: Policy::strict(), ..Default::default() }));
    test.peer.send(MasterMessage::Assignments(wanted)).await;
    test.peer.until(&task(2), TaskState::Running).await;
    let launch = fake.last().unwrap();
    assert!(!launch.has_raw_sockets && launch.no_new_privs, "nor does `sudo` make a command root");
    test.agent.stop().await;
}

#[tokio::test]
async fn volumes_that_had_data_and_are_missing_are_not_created_again() {
    let fake = FakeRuntime::new();
    let mut test = JoinedAgent::over(&fake, &[]).await;
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 1}});
    let document = json!({"container": {"type": "MESOS", "volumes": [volume]}});
    let MasterMessage::Assignments(mut wanted) = wants_app(2, false, document, &[1], &[]) else {
        panic!("it is an assignment")
    };
    wanted.to_run[0].has_data = true;
    test.peer.send(MasterMessage::Assignments(wanted)).await;
    test.peer.report(|report| report.message.contains("its persistent volumes are missing")).await;
    assert!(fake.last().is_none() && !test.dir.path().join(crate::storage::volumes::DIR).exists());
    test.agent.stop().await;
}

#[tokio::test]
async fn a_task_gets_no_volumes_of_the_other_runtime_if_its_policy_forbids_root() {
    let fake = FakeRuntime::new();
    let mut test = JoinedAgent::over(&fake, &[]).await;
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 1}});
    let document = json!({"container": {"type": "MESOS", "volumes": [volume]}});
    let MasterMessage::Assignments(mut wanted) = wants_app(2, false, document.clone(), &[1], &[]) else {
        panic!("it is an assignment")
    };
    let key = spec::task::volumes::VolumeKey { owner: "/shop/db".to_owned(), member: "1".to_owned() };
    let volumes = crate::storage::volumes::Volumes::new(test.dir.path());
    volumes.create(&volumes.path(&key), &crate::launch::environment::tests::app(document), None).unwrap();
    volumes.record_runtime(&volumes.path(&key), RuntimeKind::Docker, false).unwrap();
    wanted.to_run[0].volumes = Some(key);
    wanted.to_run[0].rights = Some(Box::new(TaskRights { policy: Policy::strict(), ..Default::default() }));
    test.peer.send(MasterMessage::Assignments(wanted)).await;
    test.peer
        .report(|report| report.message.contains("the runtime docker has had its persistent volumes"))
        .await;
    assert!(fake.last().is_none());
    test.agent.stop().await;
}

#[tokio::test]
async fn an_ending_is_said_again_until_it_is_acknowledged() {
    let fake = FakeRuntime::new();
    let test = JoinedAgent::over(&fake, &[1]).await;
    drop(test.peer);
    fake.end(&task(1), Exit { code: Some(3), ..Exit::default() });
    let has_failed = |hello: &Hello| state_of(&hello.tasks, 1) == Some(TaskState::Failed);
    let mut peer = test.master.join_when(has_failed, (1, 2)).await;
    assert!(fake.has(&task(1)), "not removed before the end is acknowledged");
    peer.send(MasterMessage::Acknowledged { seq: peer.hello.tasks[0].seq }).await;
    fake.until_empty().await;
    test.agent.stop().await;
}

#[tokio::test]
async fn old_leaders_are_not_obeyed() {
    let fake = FakeRuntime::new();
    let mut test = JoinedAgent::over(&fake, &[]).await;
    test.peer.send(wants(9, true, &[1], &[])).await;
    test.peer.until(&task(1), TaskState::Running).await;
    test.peer.send(wants(8, true, &[], &[1])).await;
    test.peer.send(wants(9, false, &[2], &[])).await;
    test.peer.until(&task(2), TaskState::Running).await;
    drop(test.peer);
    let mut old = test.master.accept().await;
    assert_eq!(old.hello.fence, Fence { term: 1, index: 9 });
    old.send(welcome(1, 0, 50)).await;
    let again = test.master.accept().await;
    assert_eq!(
        state_of(&again.hello.tasks, 1),
        Some(TaskState::Running),
        "the agent disconnects from a former leader"
    );
    test.agent.stop().await;
}

#[tokio::test]
async fn a_restart_adopts_what_runs_and_removes_orphans() {
    let fake = FakeRuntime::new();
    let test = JoinedAgent::over(&fake, &[1, 2, 3]).await;
    let seq = test.peer.seq;
    test.agent.stop().await;
    fake.end(&task(3), Exit { code: Some(0), ..Exit::default() });

    let agent = spawn_over(&fake, options(&test.master, test.dir.path()));
    let mut peer = test.master.join_when(|hello| hello.tasks.len() == 3, (1, 2)).await;
    assert_eq!(state_of(&peer.hello.tasks, 1), Some(TaskState::Running));
    assert_eq!(state_of(&peer.hello.tasks, 3), Some(TaskState::Finished));
    assert!(peer.hello.tasks.iter().all(|report| report.seq > seq), "numbers never repeat");
    peer.send(wants(3, true, &[1], &[])).await;
    peer.until(&task(2), TaskState::Killed).await;
    peer.send(MasterMessage::Acknowledged { seq: peer.seq }).await;
    fake.until_only(&task(1)).await;
    assert_eq!(fake.launches(), 3, "nothing was started twice");
    agent.stop().await;
}

#[tokio::test]
async fn a_kill_calls_off_a_launch_that_hangs() {
    let fake = FakeRuntime::hanging();
    let mut test = JoinedAgent::over(&fake, &[]).await;
    test.peer.send(wants(2, true, &[1], &[])).await;
    test.peer.until(&task(1), TaskState::Staging).await;
    fake.until(|fake| fake.launches() == 1).await;
    test.peer.send(wants(3, false, &[], &[1])).await;
    test.peer.until(&task(1), TaskState::Killed).await;
    assert!(!fake.has(&task(1)));
    test.agent.stop().await;
}

#[tokio::test]
async fn a_refused_agent_stops_and_says_what_to_do() {
    let (master, dir) = (FakeMaster::bind().await, tempfile::tempdir().unwrap());
    let agent = spawn(options(&master, dir.path()));
    let error = agent.fails_at(&master, MasterMessage::Refused { reason: "because".to_owned() }).await;
    assert!(error.starts_with("the leader refused this agent: because (this agent's --data-dir"), "{error}");

    let agent = spawn(options(&master, dir.path()));
    let mut peer = master.join(1, 1).await;
    peer.usage().await;
    agent.stop().await;
    let error = spawn(options(&master, dir.path())).fails_at(&master, welcome(7, 1, 1)).await;
    assert!(error.contains("belongs to cluster") && error.contains("--masters"), "{error}");
}

#[tokio::test]
async fn a_data_directory_belongs_to_one_agent() {
    let test = JoinedAgent::hollow(&[]).await;
    let error = spawn(options(&test.master, test.dir.path())).fails().await;
    assert!(error.contains("another agent uses"), "{error}");
    test.agent.stop().await;
}

#[tokio::test]
async fn logs_are_sent_in_parts_and_ended() {
    let mut test = JoinedAgent::hollow(&[1]).await;
    let open =
        |n, stream| MasterMessage::OpenLog(OpenLog { stream, ..OpenLog::new(task(n), LogFile::Stdout) });
    test.peer.send(open(1, 5)).await;
    assert_eq!(test.peer.log(5).await, (format!("{} is simulated\n", task(1)), None));
    test.peer.send(open(9, 6)).await;
    let (text, error) = test.peer.log(6).await;
    assert!(text.is_empty() && error.unwrap().contains("has no log on this agent"));
    // With positions, the end is a frame of its own, so that a log that was cut off can be told apart.
    let request = OpenLog { stream: 7, has_positions: true, ..OpenLog::new(task(1), LogFile::Stdout) };
    test.peer.send(MasterMessage::OpenLog(request)).await;
    let data = format!("{} is simulated\n", task(1)).into_bytes();
    let position = data.len() as u64;
    let frames =
        [LogFrame::Data { position: 0, data: Vec::new() }, LogFrame::Data { position, data }, LogFrame::End];
    let sent = frames.map(|frame| frame.encode()).concat();
    let (parts, error) = test.peer.stream(7).await;
    assert_eq!((parts.concat(), error), (sent, None));
    // Of a log without the text that is searched, only its end is sent.
    let contains = Some("no such text".to_owned());
    let request =
        OpenLog { stream: 8, contains, has_positions: true, ..OpenLog::new(task(1), LogFile::Stdout) };
    test.peer.send(MasterMessage::OpenLog(request)).await;
    let empty = [0, position].map(|position| LogFrame::Data { position, data: Vec::new() }.encode());
    let (parts, error) = test.peer.stream(8).await;
    assert_eq!((parts.concat(), error), ([empty.concat(), LogFrame::End.encode()].concat(), None));
    test.agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_process_is_killed_while_docker_hangs_and_signals_to_containers_do_not_pile_up() {
    let (mut operations, _events) = Operations::new();
    let (docker, process) = (FakeRuntime::hung_docker(), FakeRuntime::new());
    process.add(&task(0));
    for _ in 0..10 {
        (1..100).for_each(|n| operations.signal(docker.clone(), task(n), Signal::Kill, None));
    }
    operations.signal(process.clone(), task(0), Signal::Kill, None);
    let ended = tokio::time::timeout(Duration::from_secs(1), process.wait(&task(0))).await;
    assert_eq!(ended.expect("it waits for Docker").unwrap().code, Some(137));
    tokio::time::sleep(Duration::from_secs(3600)).await;
    assert_eq!(docker.signals(), 99);
}

fn probe_spec(action: ProbeAction) -> ProbeSpec {
    ProbeSpec {
        key: crate::core::checks::CheckKey::Health(0),
        initial_delay: Duration::ZERO,
        start_period: Duration::ZERO,
        probes_early: false,
        interval: Duration::from_secs(60),
        timeout: Duration::from_secs(20),
        forwarded_to: None,
        if_refused: None,
        shared_port: None,
        action,
    }
}

#[tokio::test(start_paused = true)]
async fn a_check_in_a_container_that_takes_too_long_fails_only_while_docker_answers() {
    let spec = probe_spec(ProbeAction::Command(vec!["sleep".to_owned(), "1000".to_owned()]));
    for (docker, fails) in [
        (FakeRuntime::hung_docker(), false),
        (FakeRuntime::silent_docker(), false),
        (FakeRuntime::docker_with_unfinished_lists(0), true),
    ] {
        docker.add(&task(1));
        let result = probe(&spec, &task(1), &*docker).await;
        assert_eq!(matches!(result, crate::core::checks::ProbeResult::Failed(..)), fails, "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_process_is_checked_while_checks_in_containers_hang() {
    let (mut operations, mut events) = Operations::new();
    let (docker, process): (Arc<dyn Runtime>, Arc<dyn Runtime>) =
        (FakeRuntime::hung_docker(), FakeRuntime::new());
    let hanging = probe_spec(ProbeAction::Command(vec!["true".to_owned()]));
    operations.start_checks(&docker, &task(1), vec![hanging; PROBES_MAX]);
    tokio::time::sleep(Duration::from_secs(1)).await;
    operations.start_checks(&process, &task(2), vec![probe_spec(ProbeAction::AlwaysPasses)]);
    let checked = tokio::time::timeout(Duration::from_secs(1), events.recv()).await;
    let Ok(Some(AgentEvent::Probed(checked, ..))) = checked else { panic!("it waits for Docker") };
    assert_eq!(checked, task(2));
}

#[tokio::test(start_paused = true)]
async fn a_container_whose_log_never_ends_can_be_removed() {
    let (fake, task, sandbox) = (FakeRuntime::hanging(), task(1), tempfile::tempdir().unwrap());
    let saving = logs::save_container_log(&*fake, &task, sandbox.path());
    let saved = tokio::time::timeout(Duration::from_secs(90), saving).await;
    saved.expect("time is left for the removal").unwrap();
}

#[tokio::test]
async fn the_usage_of_the_last_hour_is_sent_on_request() {
    let fake = FakeRuntime::new();
    let mut test = JoinedAgent::over(&fake, &[1]).await;
    while !test.peer.used.contains_key(&task(1)) {
        test.peer.usage().await;
    }
    test.peer.send(MasterMessage::OpenUsage { stream: 5, tasks: vec![task(1), task(9)] }).await;
    let (parts, error) = test.peer.stream(5).await;
    let histories: Vec<_> = parts.iter().filter_map(|part| TaskUsageHistory::decode(part)).collect();
    assert_eq!((histories.len(), error), (1, None));
    assert_eq!(histories[0].task, task(1));
    assert_eq!(histories[0].samples[0].highest.cpus_milli, 250);
    test.agent.stop().await;
}

#[tokio::test]
async fn an_image_is_pulled_on_request_with_the_login_of_its_app() {
    let fake = FakeRuntime::new();
    let mut test = JoinedAgent::over(&fake, &[1]).await;
    let login = test.dir.path().join("login");
    std::fs::write(&login, "secret").unwrap();
    let uri = format!("file://{}", login.display());
    let artifacts = json!([{"uri": uri, "extract": false, "executable": false, "cache": false}]);
    let labels = json!({"login": "login"});
    let refused = "authentication required";
    for (stream, document, error) in [
        (5, json!({}), None),
        (6, json!({ "labels": labels }), Some(refused)),
        (7, json!({ "labels": labels, "fetch": artifacts }), None),
    ] {
        let app = JsonApp(Arc::new(app(document)));
        test.peer.send(MasterMessage::PrePull(PrePull { stream, app, rights: None })).await;
        assert_eq!(test.peer.stream(stream).await, (Vec::new(), error.map(str::to_owned)));
    }
    let sandboxes = Sandboxes::open(test.dir.path()).unwrap().names().unwrap();
    assert_eq!((fake.launches(), sandboxes), (1, vec![task_key(&task(1))]), "no task was started");
    test.agent.stop().await;
}

fn open_exec(n: u32, stream: u64) -> MasterMessage {
    let command = vec!["cat".to_owned()];
    MasterMessage::OpenExec(OpenExec {
        stream,
        task: task(n),
        command,
        terminal: None,
        has_input: true,
        options: None,
    })
}

#[tokio::test]
async fn a_command_gets_its_input_and_its_result_is_sent() {
    let fake = FakeRuntime::new();
    let mut test = JoinedAgent::over(&fake, &[1]).await;
    test.peer.send(open_exec(1, 5)).await;
    let size = TerminalSize { width: 80, height: 24 };
    for message in [ExecMessage::Input(b"one".to_vec()), ExecMessage::Resize(size), ExecMessage::InputEnd] {
        test.peer.send(MasterMessage::Input { stream: 5, data: message.encode() }).await;
    }
    let expected = [
        ExecMessage::Output(LogFile::Stdout, b"one".to_vec()),
        ExecMessage::Output(LogFile::Stderr, b"80x24".to_vec()),
        ExecMessage::Result(ExecResult::exited(0)),
    ];
    assert_eq!(test.peer.exec(5).await, expected);
    test.peer.send(open_exec(9, 6)).await;
    let reason = format!("task '{}' does not run on this agent", task(9));
    assert_eq!(test.peer.exec(6).await, [ExecMessage::Result(ExecResult::failed(reason))]);
    test.agent.stop().await;
}

#[tokio::test]
async fn a_command_is_killed_when_its_client_or_the_leader_leaves() {
    let fake = FakeRuntime::new();
    let mut test = JoinedAgent::over(&fake, &[1]).await;
    test.peer.send(open_exec(1, 1)).await;
    test.peer.send(open_exec(1, 2)).await;
    fake.until(|fake| fake.commands() == 2).await;
    test.peer.send(MasterMessage::CloseStream { stream: 1 }).await;
    fake.until(|fake| fake.commands() == 1).await;
    drop(test.peer);
    fake.until(|fake| fake.commands() == 0).await;
    assert!(fake.has(&task(1)), "the task runs on");
    test.agent.stop().await;
}

#[tokio::test]
async fn a_client_cannot_run_any_number_of_commands() {
    let fake = FakeRuntime::new();
    let mut test = JoinedAgent::over(&fake, &[1]).await;
    for stream in 0..=AGENT_EXEC_SESSIONS_MAX as u64 {
        test.peer.send(open_exec(1, stream)).await;
    }
    let refused = test.peer.exec(AGENT_EXEC_SESSIONS_MAX as u64).await;
    assert!(
        matches!(&refused[..], [ExecMessage::Result(ExecResult { error: Some(error), .. })] if error.contains("end one")),
        "{refused:?}"
    );
    test.agent.stop().await;
}

/// Runs on a paused clock.
#[tokio::test(start_paused = true)]
async fn a_command_without_input_and_output_is_killed_after_some_hours() {
    let fake = FakeRuntime::new();
    fake.add(&task(1));
    let (outgoing, mut sent) = mpsc::channel(8);
    let (input, messages) = mpsc::channel(8);
    let MasterMessage::OpenExec(request) = open_exec(1, 1) else { panic!("a command") };
    let start = Instant::now();
    let runtime: Arc<dyn Runtime> = fake.clone();
    let _task_stream = TaskStream::start(1, outgoing, Some(input.clone()), |sender| {
        exec::run(request, Some(runtime), Default::default(), Vec::new(), messages, sender)
    });
    tokio::time::sleep(Duration::from_secs(EXEC_IDLE_SECONDS_MAX - 1)).await;
    input.send(ExecMessage::Input(b"x".to_vec()).encode()).await.unwrap();
    let result = loop {
        if let Some(AgentMessage::StreamData { data, .. }) = sent.recv().await.map(|message| *message)
            && let Some(ExecMessage::Result(result)) = ExecMessage::decode(&data)
        {
            break result;
        }
    };
    assert!(result.error.unwrap().contains("neither input nor output"));
    assert_eq!(start.elapsed().as_secs(), 2 * EXEC_IDLE_SECONDS_MAX - 1);
    assert_eq!(fake.commands(), 0);
}

#[tokio::test]
async fn checks_of_a_task_are_reported() {
    let mut test = JoinedAgent::hollow(&[]).await;
    let check = json!({"protocol": "COMMAND", "command": {"value": "true"}, "delaySeconds": 0,
        "gracePeriodSeconds": 0, "intervalSeconds": 1, "ipProtocol": "IPv4", "maxConsecutiveFailures": 3,
        "timeoutSeconds": 1});
    test.peer.send(wants_app(2, true, json!({"healthChecks": [check]}), &[1], &[])).await;
    let report = test.peer.report(|report| !report.health.is_empty()).await;
    assert!(report.health[0].alive && report.state == TaskState::Running);
    test.agent.stop().await;
}

#[tokio::test]
async fn tasks_are_ended_on_exit_when_that_was_asked_for() {
    let fake = FakeRuntime::new();
    let spawn = |options| spawn_over(&fake, AgentOptions { kill_tasks_on_exit: true, ..options });
    let test = JoinedAgent::start(spawn, &[1]).await;
    test.agent.stop().await;
    assert!(!fake.has(&task(1)));
}

#[tokio::test]
async fn logs_are_rotated_as_soon_as_they_are_too_large() {
    let fake = FakeRuntime::new();
    let usage_interval = Duration::from_secs(3600);
    let test =
        JoinedAgent::start(|options| spawn_over(&fake, AgentOptions { usage_interval, ..options }), &[1])
            .await;
    let log = Sandboxes::open(test.dir.path()).unwrap().path(&task(1)).join("stdout");
    let log_file = std::fs::File::create(&log).unwrap();
    let began = std::time::Instant::now();
    for _ in 0..10 {
        log_file.set_len(LOG_BYTES_MAX + 1).unwrap();
        fake.until(|_| log.metadata().unwrap().len() <= 1).await;
    }
    assert!(began.elapsed() < 5 * MAINTENANCE_INTERVAL_MAX, "{:?}", began.elapsed());
    test.agent.stop().await;
}

#[tokio::test]
async fn a_refused_task_leaves_no_checkpoint_on_an_agent_with_simulated_tasks() {
    let mut test = JoinedAgent::hollow(&[]).await;
    test.peer.send(wants_app(2, true, json!({"executor": "x"}), &[1], &[])).await;
    let end = test.peer.until(&task(1), TaskState::Error).await;
    test.peer.send(MasterMessage::Acknowledged { seq: end.seq }).await;
    let removed = async {
        while std::fs::read_dir(test.dir.path().join("tasks")).unwrap().next().is_some() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), removed).await.expect("its checkpoint is still there");
    test.agent.stop().await;
}

#[tokio::test]
async fn an_agent_with_simulated_tasks_does_not_report_its_disk() {
    let master = FakeMaster::bind().await;
    for is_simulated in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let options = options(&master, dir.path());
        let fake: Arc<dyn Runtime> = FakeRuntime::new();
        let registry = match is_simulated {
            true => RuntimeRegistry::detect(&options, "", dir.path()).await,
            false => RuntimeRegistry::of([fake]),
        };
        let (disk, identity) = open(dir.path(), true).await.unwrap();
        // A directory in its place cannot be written.
        let lock = dir.path().join("lock");
        std::fs::remove_file(&lock).unwrap();
        std::fs::create_dir(lock).unwrap();
        let shared = ProcessContext::new(&options).unwrap();
        let end = CancellationToken::new();
        let started = AgentLoop::start(options, disk, identity, registry, shared, end).await;
        let (mut agent, _events) = started.unwrap();
        assert_eq!(agent.conditions.conditions().is_disk_silent, !is_simulated);
        agent.on_disk_wait(Duration::from_secs(5));
        assert_eq!(agent.conditions.is_disk_slow(), !is_simulated);
    }
}

#[tokio::test]
async fn an_agent_knows_that_its_disk_is_full_before_it_registers() {
    let (master, small) = (FakeMaster::bind().await, SmallDisk::mount(c"size=4m"));
    let options = options(&master, small.path());
    let (disk, identity) = open(small.path(), true).await.unwrap();
    small.fill();
    // A few files fit on it.
    let filler = std::fs::OpenOptions::new().write(true).open(small.path().join("filler")).unwrap();
    filler.set_len(filler.metadata().unwrap().len() - 100 * 1024).unwrap();
    let fake: Arc<dyn Runtime> = FakeRuntime::new();
    let shared = ProcessContext::new(&options).unwrap();
    let (registry, end) = (RuntimeRegistry::of([fake]), CancellationToken::new());
    let (agent, _events) = AgentLoop::start(options, disk, identity, registry, shared, end).await.unwrap();
    assert!(agent.connection.is_none() && agent.conditions.is_disk_full());
}

#[tokio::test(start_paused = true)]
async fn containers_are_listed_again_if_docker_does_not_finish_the_list() {
    let (master, dir) = (FakeMaster::bind().await, tempfile::tempdir().unwrap());
    let options = options(&master, dir.path());
    let (disk, identity) = open(dir.path(), true).await.unwrap();
    // The first list is that of the start.
    let docker: Arc<dyn Runtime> = FakeRuntime::docker_with_unfinished_lists(2);
    let shared = ProcessContext::new(&options).unwrap();
    let (registry, end) = (RuntimeRegistry::of([docker]), CancellationToken::new());
    let started = AgentLoop::start(options, disk, identity, registry, shared, end).await;
    let (_agent, mut events) = started.unwrap();
    let listed = async { while !matches!(events.recv().await, Some(AgentEvent::RuntimeAvailable { .. })) {} };
    tokio::time::timeout(Duration::from_secs(3600), listed).await.expect("it still waits for the second one");
}

#[tokio::test]
async fn many_hollow_agents_share_a_process() {
    let (master, dir) = (FakeMaster::bind().await, tempfile::tempdir().unwrap());
    let shutdown = CancellationToken::new();
    let agents = tokio::spawn(run_many(options(&master, dir.path()), 3, shutdown.clone()));
    let mut names = Vec::new();
    let mut peers = Vec::new();
    while names.len() < 3 {
        let peer = master.join(1, 1).await;
        names.push(format!("{} {}", peer.hello.info.hostname, peer.hello.info.ip));
        peers.push(peer);
    }
    names.sort();
    assert_eq!(names, ["hollow-0001 127.0.0.1", "hollow-0002 127.0.0.2", "hollow-0003 127.0.0.3"]);
    shutdown.cancel();
    agents.await.unwrap().unwrap();
    // The identities of all agents are kept in one file.
    let shutdown = CancellationToken::new();
    let again = tokio::spawn(run_many(options(&master, dir.path()), 1, shutdown.clone()));
    assert!(master.join(1, 1).await.hello.agent_id.is_some());
    shutdown.cancel();
    again.await.unwrap().unwrap();
}
