//! Messages of the last release must stay readable, and must be written as the same bytes: the two sides of a connection are upgraded
//! one after the other. The fixtures have the messages as they are on the wire. `WRITE_FIXTURES=1` writes files that do not exist yet.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use gantry_spec as spec;
use serde_json::json;
use spec::app::devices::Device;
use spec::app::{JsonApp, KILL_GRACE_MILLIS};
use spec::job::{InstanceIdentity, Notice, NoticeSignal};
use spec::policy::Policy;
use spec::primitives::resources::Resources;
use spec::task::runtime::Runtimes;
use spec::task::volumes::VolumeKey;
use spec::validation::features::Features;
use spec::wire::VERSION_MIN;
use spec::wire::exec::TerminalSize;
use spec::wire::*;
use uuid::Uuid;

fn fixture(name: &str, content: &[u8]) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name);
    if std::env::var_os("WRITE_FIXTURES").is_some() && !path.exists() {
        fs::write(&path, content).expect("the fixture can be written");
    }
    fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn at() -> Timestamp {
    Timestamp::from_millis(1_577_836_800_123)
}

fn task() -> TaskId {
    "shop_web.instance-00000001-0000-0000-0000-000000000000._app.3".parse().unwrap()
}

fn report(state: TaskState) -> TaskReport {
    let health = HealthReport {
        check: 1,
        alive: false,
        consecutive_failures: 2,
        first_success: Some(at()),
        last_success: None,
        last_failure: Some(at()),
        last_failure_cause: Some("404".to_owned()),
    };
    let last_response = Some((503, "text/plain".to_owned(), "not yet".to_owned()));
    TaskReport {
        task: task(),
        seq: 300,
        state,
        at: at(),
        message: "exit 1".to_owned(),
        addresses: vec![IpAddr::from([10, 0, 0, 1]), IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1])],
        health: vec![health],
        readiness: vec![ReadinessReport { name: "up".to_owned(), ready: false, last_response }],
        unhealthy_kill: true,
        exit: None,
        memory_kills: 0,
        used: None,
        is_cut_short: false,
        image: None,
        fault: None,
        containers: Box::default(),
        restarts: None,
        passed: None,
    }
}

fn hello(protocol: u16) -> Hello {
    let info = AgentInfo {
        key: None,
        architectures: Vec::new(),
        recorded_protocol: 0,
        outside: Default::default(),
        hostname: "a.example".to_owned(),
        ip: [192, 0, 2, 7].into(),
        capacity: Resources { cpus_milli: 4_000, mem_mib: 8_192, disk_mib: 100_000, gpus: 1 },
        ports: vec![(31_000, 32_000), (33_000, 33_000)],
        attributes: [("rack".to_owned(), "r1".to_owned())].into(),
        runtimes: Runtimes { docker: None, process: Some("not on this system".to_owned()), hollow: false },
        version: "0.1.0".to_owned(),
        fixed_ports: Vec::new(),
        role: String::new(),
        devices: Vec::new(),
    };
    Hello {
        protocol,
        agent_id: Some(AgentId::new("00000000-0000-0000-0000-000000000007-S4")),
        cluster_id: Some(Uuid::from_u128(7)),
        fence: Fence { term: 3, index: 500 },
        info,
        tasks: vec![report(TaskState::Running)],
        raft_group: None,
        conditions: Default::default(),
        copied_dir: None,
    }
}

fn welcome(protocol: u16) -> Welcome {
    Welcome {
        protocol,
        agent_id: AgentId::new("00000000-0000-0000-0000-000000000007-S4"),
        cluster_id: Uuid::from_u128(7),
        fence: Fence { term: u64::MAX, index: 501 },
        dns: vec!["192.0.2.1:53".parse().unwrap(), "[2001:db8::1]:53".parse().unwrap()],
        dns_domain: "mesos".to_owned(),
        raft_group: None,
    }
}

/// Returns every message of an agent of version 1.
fn agent_basics() -> Vec<AgentMessage> {
    use TaskState::*;
    let states = [Staging, Starting, Running, Killing, Finished, Failed, Killed, Error, Gone, Dropped];
    let measured = ResourceUsage { cpus_milli: 1_500, mem_bytes: 1 << 33 };
    vec![
        AgentMessage::Hello(Box::new(hello(VERSION_MIN))),
        AgentMessage::Reports(states.map(report).to_vec()),
        AgentMessage::Usage(Usage { at: at(), machine: measured, tasks: vec![(task(), measured)] }),
        AgentMessage::Heartbeat,
        AgentMessage::StreamData { stream: 5, data: b"line\n\xff".to_vec() },
        AgentMessage::StreamEnd { stream: 5, error: None },
        AgentMessage::StreamEnd { stream: 6, error: Some("no such task".to_owned()) },
    ]
}

/// Returns every message to an agent of version 1.
fn master_basics() -> Vec<MasterMessage> {
    let document = json!({"id": "/shop/web", "cmd": "sleep 100", "cpus": 0.3, "labels": {"tier": "front"}});
    let app = spec::app::create(&document, &Features::default()).unwrap();
    let wanted = Assignments {
        fence: Fence { term: 3, index: 502 },
        complete: true,
        apps: vec![JsonApp(Arc::new(app))],
        to_run: vec![RunTask::new(task(), 0, vec![31_000, 31_001])],
        to_kill: vec![KillTask::new(task(), KILL_GRACE_MILLIS)],
    };
    let open =
        |file, tail_lines, follow| OpenLog { stream: 5, tail_lines, follow, ..OpenLog::new(task(), file) };
    vec![
        MasterMessage::Welcome(welcome(VERSION_MIN)),
        MasterMessage::Refused { reason: "because".to_owned() },
        MasterMessage::Assignments(wanted),
        MasterMessage::Acknowledged { seq: 300 },
        MasterMessage::Heartbeat,
        MasterMessage::OpenLog(open(LogFile::Stdout, None, false)),
        MasterMessage::OpenLog(open(LogFile::Stderr, Some(10), true)),
        MasterMessage::CloseStream { stream: 5 },
        MasterMessage::MoreParts { stream: 5, parts: STREAM_WINDOW },
    ]
}

/// Returns the messages that version 2 added, and its hello and welcome.
fn agent_search() -> Vec<AgentMessage> {
    vec![AgentMessage::Hello(Box::new(hello(VERSION_MIN))), AgentMessage::FindLeader]
}

fn master_addresses() -> Vec<MasterMessage> {
    let at = |text: &str| text.parse().unwrap();
    vec![
        MasterMessage::Welcome(welcome(VERSION_MIN)),
        MasterMessage::Masters {
            rpc: vec![at("192.0.2.1:5070"), at("[2001:db8::1]:5070")],
            dns: vec![at("192.0.2.1:53")],
        },
        MasterMessage::NotLeader { leader: Some(at("192.0.2.2:5070")), term: (1 << 32) + 5 },
        MasterMessage::NotLeader { leader: None, term: 5 },
    ]
}

/// Returns the messages that version 3 added, and its hello and welcome.
fn agent_definitions() -> Vec<AgentMessage> {
    vec![
        AgentMessage::Hello(Box::new(hello(VERSION_MIN))),
        AgentMessage::MissingDefinitions(vec![task(), task()]),
    ]
}

fn master_definitions() -> Vec<MasterMessage> {
    vec![MasterMessage::Welcome(welcome(VERSION_MIN))]
}

/// Returns the messages that version 4 added, and its hello and welcome.
fn agent_usage() -> Vec<AgentMessage> {
    let measured = ResourceUsage { cpus_milli: 250, mem_bytes: 1 << 20 };
    let usage = |tasks| AgentMessage::UsageChanges(Usage { at: at(), machine: measured, tasks });
    vec![AgentMessage::Hello(Box::new(hello(VERSION_MIN))), usage(vec![]), usage(vec![(task(), measured)])]
}

fn master_usage() -> Vec<MasterMessage> {
    vec![MasterMessage::Welcome(welcome(VERSION_MIN))]
}

#[test]
fn definitions_can_be_parsed_from_borrowed_bytes() {
    for message in [master_basics(), master_addresses(), master_definitions(), master_usage()].concat() {
        let bytes = postcard::to_allocvec(&message).unwrap();
        let raw: MasterMessage<&[u8]> = postcard::from_bytes(&bytes).unwrap();
        let same = raw.clone().try_map_apps(|json| serde_json::from_slice(json).map(Arc::new).map(JsonApp));
        assert_eq!(same.unwrap(), message);
        let none = raw.try_map_apps(|json| Err::<JsonApp, _>(json.len()));
        assert_eq!(none.is_err(), matches!(message, MasterMessage::Assignments(_)));
    }
}

/// Returns length-delimited frames, as on the wire.
fn framed(messages: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let length = |bytes: &Vec<u8>| u32::try_from(bytes.len()).unwrap().to_be_bytes();
    messages.flat_map(|bytes| [&length(&bytes)[..], &bytes].concat()).collect()
}

/// Checks that messages of a version are the same as in the fixtures with this name.
fn agree(name: &str, agent: &[AgentMessage], master: &[MasterMessage]) {
    let written: Vec<_> = agent.iter().map(|message| message.encode().unwrap()).collect();
    let read: Vec<_> = written.iter().map(|frame| AgentMessage::decode(frame).unwrap()).collect();
    assert_eq!(read, agent);
    let written = framed(written.into_iter());
    assert_eq!(fixture(&format!("agent-{name}.bin"), &written), written);
    let written: Vec<_> = master.iter().map(|message| message.encode().unwrap()).collect();
    let read: Vec<MasterMessage> =
        written.iter().map(|frame| MasterMessage::decode(frame).unwrap()).collect();
    assert_eq!(read, master);
    let written = framed(written.into_iter());
    assert_eq!(fixture(&format!("master-{name}.bin"), &written), written);
}

/// Returns the messages of version 8 about conditions, exits and streams.
fn agent_streams() -> Vec<AgentMessage> {
    let failed = |error| AgentMessage::StreamFailed { stream: 7, error };
    let exited = |code, out_of_memory| TaskReport {
        exit: Some(TaskExit { code, out_of_memory }),
        ..report(TaskState::Failed)
    };
    let conditions = MachineConditions {
        docker: Some("Docker does not answer".to_owned()),
        disk: None,
        memory: Some("80 MiB available".to_owned()),
        dns: None,
        limits: None,
        is_disk_silent: false,
        is_disk_dead: false,
        processes: None,
        logs: None,
        busy_ports: Vec::new(),
        network: None,
        firewall: None,
    };
    vec![
        agent_basics().swap_remove(1),
        AgentMessage::Conditions(conditions),
        AgentMessage::Conditions(MachineConditions::default()),
        AgentMessage::Reports(vec![exited(Some(137), true), exited(None, false)]),
        AgentMessage::MoreInput { stream: 7, parts: 1 },
        failed(StreamError::NotFound("none".to_owned())),
        failed(StreamError::Unavailable("busy".to_owned())),
        failed(StreamError::Unsupported("no times".to_owned())),
    ]
}

fn master_streams() -> Vec<MasterMessage> {
    let command = vec!["ls".to_owned(), "-l".to_owned()];
    let (terminal, plain) = (Some(TerminalSize { width: 80, height: 24 }), None);
    let open = |terminal, has_input| {
        MasterMessage::OpenExec(OpenExec {
            stream: 7,
            task: task(),
            command: command.clone(),
            terminal,
            has_input,
            options: None,
        })
    };
    let mut messages = vec![master_basics().swap_remove(2), open(terminal, true), open(plain, false)];
    messages.push(MasterMessage::Input { stream: 7, data: b"\0line\n\xff".to_vec() });
    messages
        .extend(master_basics().into_iter().filter(|message| matches!(message, MasterMessage::OpenLog(_))));
    messages.push(MasterMessage::OpenLog(OpenLog {
        since: Some(at()),
        has_times: true,
        has_positions: true,
        after: Some(1 << 40),
        ..OpenLog::new(task(), LogFile::Stdout)
    }));
    messages
}

/// Returns the messages of version 8 about roles, volumes and usage, and its hello and welcome.
fn agent_volumes() -> Vec<AgentMessage> {
    let Hello { info, .. } = hello(VERSION_MIN);
    let info = AgentInfo { role: "slave_public".to_owned(), ..info };
    let volumes = vec![VolumeKey::of_instance(&task().instance)];
    vec![
        AgentMessage::Hello(Box::new(Hello { info, ..hello(VERSION_MIN) })),
        AgentMessage::Reports(vec![TaskReport { memory_kills: 3, ..report(TaskState::Running) }]),
        AgentMessage::VolumesRemoved(volumes),
    ]
}

fn master_volumes() -> Vec<MasterMessage> {
    let role = "worker".into();
    let identity = InstanceIdentity { role, index: 2, count: 4, rank: 4, size: 6, attempt: 3 };
    let notice = Notice { signal: NoticeSignal::Sigusr1, seconds: 30 };
    let wanted = Assignments {
        fence: Fence { term: 3, index: 502 },
        complete: false,
        apps: Vec::new(),
        to_run: vec![RunTask { identity: Some(identity.into()), ..RunTask::new(task(), 0, vec![18_001]) }],
        to_kill: vec![
            KillTask::new(task(), KILL_GRACE_MILLIS),
            KillTask { notice: Some(notice), ..KillTask::new(task(), 0) },
        ],
    };
    let volumes = vec![VolumeKey::of_instance(&task().instance)];
    vec![
        MasterMessage::Welcome(welcome(VERSION_MIN)),
        MasterMessage::Assignments(wanted),
        MasterMessage::RemoveVolumes(volumes),
        MasterMessage::OpenUsage { stream: 7, tasks: vec![task()] },
    ]
}

fn assigned(assignment: RunTask) -> MasterMessage {
    let fence = Fence { term: 3, index: 502 };
    let wanted = Assignments {
        fence,
        complete: false,
        apps: Vec::new(),
        to_run: vec![assignment],
        to_kill: Vec::new(),
    };
    MasterMessage::Assignments(wanted)
}

/// Returns messages that name devices.
fn with_devices() -> (Vec<AgentMessage>, Vec<MasterMessage>) {
    let mut hello = hello(VERSION_MIN);
    let (kind, id, model) = ("gpu".to_owned(), "GPU-1".into(), "NVIDIA T4".to_owned());
    hello.info.devices = vec![Device { kind, id, model }];
    let assignment = RunTask { devices: vec!["GPU-1".into()], ..RunTask::new(task(), 0, vec![]) };
    (vec![AgentMessage::Hello(Box::new(hello))], vec![assigned(assignment)])
}

#[test]
fn the_messages_of_the_last_release_are_written_and_read_as_it_does() {
    let (agent, master) = with_devices();
    let agent = [agent_streams(), agent_volumes(), agent].concat();
    let agent = [agent_basics(), agent_search(), agent_definitions(), agent_usage(), agent].concat();
    let master = [
        master_basics(),
        master_addresses(),
        master_definitions(),
        master_usage(),
        master_streams(),
        master_volumes(),
        master,
    ]
    .concat();
    agree("v12", &agent, &master);
}

#[test]
fn an_assignment_names_the_volumes_of_a_jobs_instance() {
    let volumes = VolumeKey { owner: "job:train".to_owned(), member: "worker-2.1".to_owned() };
    let assignment = RunTask { volumes: Some(volumes), ..RunTask::new(task(), 0, vec![]) };
    let message = assigned(assignment);
    assert_eq!(MasterMessage::decode(&message.encode().unwrap()), Ok(message));
}

#[test]
fn an_assignment_says_when_its_task_was_placed_and_that_it_has_data() {
    let assignment = RunTask { staged_at: Some(at()), has_data: true, ..RunTask::new(task(), 0, vec![]) };
    let message = assigned(assignment);
    assert_eq!(MasterMessage::decode(&message.encode().unwrap()), Ok(message));
}

#[test]
fn a_request_for_a_log_names_the_text_that_is_searched() {
    let request = OpenLog { contains: Some("error".to_owned()), ..OpenLog::new(task(), LogFile::Stdout) };
    let message: MasterMessage = MasterMessage::OpenLog(request);
    assert_eq!(MasterMessage::decode(&message.encode().unwrap()), Ok(message));
}

#[test]
fn a_pre_pull_is_read_as_it_was_written() {
    let MasterMessage::Assignments(wanted) = master_basics().swap_remove(2) else {
        panic!("it is an assignment")
    };
    let strict = TaskRights { policy: Policy::strict(), ..Default::default() };
    for rights in [None, Some(Box::new(strict))] {
        let request = PrePull { stream: 7, app: wanted.apps[0].clone(), rights };
        let message: MasterMessage = MasterMessage::PrePull(request);
        assert_eq!(MasterMessage::decode(&message.encode().unwrap()), Ok(message));
    }
}

#[test]
fn a_hello_and_a_welcome_name_the_group_of_masters() {
    let raft_group = Some(Uuid::from_u128(8));
    let hello = AgentMessage::Hello(Box::new(Hello { raft_group, ..hello(VERSION) }));
    assert_eq!(AgentMessage::decode(&hello.encode().unwrap()), Ok(hello));
    let welcome: MasterMessage = MasterMessage::Welcome(Welcome { raft_group, ..welcome(VERSION) });
    assert_eq!(MasterMessage::decode(&welcome.encode().unwrap()), Ok(welcome));
}

#[test]
fn the_hello_of_every_release_is_read_far_enough_to_turn_it_away() {
    let untagged = postcard::to_allocvec(&AgentMessage::Hello(Box::new(hello(4)))).unwrap();
    let tagged = AgentMessage::Hello(Box::new(hello(11))).encode().unwrap();
    for (opening, protocol) in [(untagged, 4), (tagged, 11)] {
        let Ok(AgentMessage::Hello(read)) = AgentMessage::decode(&opening) else {
            panic!("{protocol} is not read")
        };
        assert_eq!(read.protocol, protocol);
    }
}
