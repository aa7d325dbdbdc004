//! Fuzz targets for the frames of the agent protocol, in both directions, and of the protocol between
//! masters.

use std::sync::Arc;

use spec::app::JsonApp;
use spec::task::volumes::VolumeKey;
use spec::wire::exec::TerminalSize;
use spec::wire::{
    AgentInfo, AgentMessage, Assignments, Fence, Hello, KillTask, LogFile, MachineConditions, MasterMessage,
    OpenExec, OpenLog, PrePull, RunTask, TaskReport, TaskState, Usage, VERSION, Welcome,
};
use uuid::Uuid;

use crate::cluster;

/// Reads a frame from an agent as a master does.
pub(crate) fn of_agent(frame: &[u8]) {
    scheduler::fuzzing::agent_message(frame);
}

/// Reads a frame from a master as an agent does.
pub(crate) fn of_master(frame: &[u8]) {
    use spec::streams::log_stream::StreamFrame;
    if let Ok(Some((number, log))) = StreamFrame::decode(&mut &frame[..frame.len().min(1 << 16)]) {
        assert_eq!(StreamFrame::decode(&mut &log.encode(number)[..]), Ok(Some((number, log))));
    }
    agent::fuzzing::master_message(frame);
}

/// Reads a frame from another master: a hello, a reply, a raft message or a chunk of a snapshot.
pub(crate) fn of_peer(frame: &[u8]) {
    scheduler::fuzzing::peer_frame(frame);
}

pub(crate) fn agent_examples() -> Vec<Vec<u8>> {
    let state = cluster::with_running_apps();
    let (id, agent) = state.agents.iter().next().expect("there are agents");
    let task = state.tasks.keys().next().expect("there are tasks").clone();
    let volumes = VolumeKey::of_instance(&task.instance);
    let report = TaskReport {
        message: "exit code 1".to_owned(),
        addresses: vec![[10, 0, 0, 1].into()],
        ..TaskReport::new(task.clone(), 3, TaskState::Failed, state.now)
    };
    let hello = Hello {
        protocol: VERSION,
        agent_id: Some(id.clone()),
        cluster_id: Some(state.cluster_id),
        fence: Fence::default(),
        info: AgentInfo::clone(&agent.info),
        tasks: vec![report.clone()],
        raft_group: Some(Uuid::from_u128(8)),
        conditions: Default::default(),
        copied_dir: None,
    };
    let usage = Usage { at: state.now, tasks: vec![(task.clone(), Default::default())], ..Usage::default() };
    let messages = [
        AgentMessage::Hello(Box::new(hello)),
        AgentMessage::Reports(vec![report]),
        AgentMessage::Usage(usage.clone()),
        AgentMessage::Heartbeat,
        AgentMessage::StreamData { stream: 1, data: b"a line\n".to_vec() },
        AgentMessage::StreamEnd { stream: 1, error: Some("gone".to_owned()) },
        AgentMessage::FindLeader,
        AgentMessage::MissingDefinitions(vec![task]),
        AgentMessage::UsageChanges(usage),
        AgentMessage::Conditions(MachineConditions { disk: Some("full".to_owned()), ..Default::default() }),
        AgentMessage::MoreInput { stream: 1, parts: 1 },
        AgentMessage::VolumesRemoved(vec![volumes]),
    ];
    let encoded = |message: &AgentMessage| message.encode().expect("a message can be encoded");
    messages.iter().map(encoded).collect()
}

pub(crate) fn master_examples() -> Vec<Vec<u8>> {
    let state = cluster::with_running_apps();
    let task = state.tasks.values().next().expect("there are tasks");
    let (id, address) = (task.id.clone(), "10.0.0.1:5050".parse().expect("an address"));
    let (fence, volumes) = (Fence::default(), VolumeKey::of_instance(&task.id.instance));
    let assignments = Assignments {
        fence,
        complete: true,
        apps: vec![JsonApp(Arc::clone(&task.app))],
        to_run: vec![RunTask::new(id.clone(), 0, task.host_ports.to_vec())],
        to_kill: vec![KillTask::new(id.clone(), 3_000)],
    };
    let welcome = Welcome {
        protocol: VERSION,
        agent_id: task.agent.clone(),
        cluster_id: Uuid::from_u128(7),
        fence,
        dns: vec![address],
        dns_domain: "mesos".to_owned(),
        raft_group: Some(Uuid::from_u128(8)),
    };
    let terminal = Some(TerminalSize { width: 80, height: 24 });
    let exec = OpenExec {
        stream: 2,
        task: id.clone(),
        command: vec!["sh".to_owned()],
        terminal,
        has_input: true,
        options: Some(Box::default()),
    };
    let log = OpenLog { stream: 1, tail_lines: Some(10), follow: true, ..OpenLog::new(id, LogFile::Stdout) };
    let messages = [
        MasterMessage::Welcome(welcome),
        MasterMessage::Refused { reason: "no".to_owned() },
        MasterMessage::Assignments(assignments),
        MasterMessage::Acknowledged { seq: 3 },
        MasterMessage::Heartbeat,
        MasterMessage::OpenLog(log),
        MasterMessage::CloseStream { stream: 1 },
        MasterMessage::MoreParts { stream: 1, parts: 32 },
        MasterMessage::Masters { rpc: vec![address], dns: vec![address] },
        MasterMessage::NotLeader { leader: Some(address), term: 3 },
        MasterMessage::OpenExec(exec),
        MasterMessage::Input { stream: 2, data: b"\0ls\n".to_vec() },
        MasterMessage::RemoveVolumes(vec![volumes]),
        MasterMessage::OpenUsage { stream: 3, tasks: vec![task.id.clone()] },
        MasterMessage::PrePull(PrePull { stream: 4, app: JsonApp(task.app.clone()), rights: None }),
    ];
    let encoded = |message: &MasterMessage| message.encode().expect("a message can be encoded");
    messages.iter().map(encoded).collect()
}

pub(crate) fn peer_examples() -> Vec<Vec<u8>> {
    scheduler::fuzzing::peer_examples()
}
