//! Tests of devices: each has one task at a time, and commands name them by their positions among those of the agent.

use base::ids::RunId;
use spec::app::devices::{Device, GPU};

use super::*;
use crate::feasibility::Reason;
use crate::testing::fixture::job;

/// Returns an agent with two GPUs, and an FPGA between them.
fn info_with_devices() -> AgentInfo {
    let device = |kind: &str, id: &str| Device { kind: kind.to_owned(), id: id.into(), model: String::new() };
    let info = crate::testing::runs::newer_info();
    AgentInfo {
        capacity: Resources { gpus: 2, ..info.capacity },
        devices: vec![device(GPU, "GPU-1"), device("fpga", "/dev/fpga0"), device(GPU, "GPU-2")],
        ..info
    }
}

/// Returns a cluster with such an agent, and an app whose tasks need these devices.
fn with_app(needs: Value) -> TestState {
    let mut test = TestState::new(0);
    test.run(Command::RegisterAgent { id: None, info: info_with_devices() });
    test.settle(vec![app("/web", needs)]);
    test
}

/// Places a task with these devices. Returns their ids, or why the placement is dropped.
fn place(test: &mut TestState, port: u16, devices: &[u16]) -> Result<Vec<String>, Option<Reason>> {
    let placement = Placement { devices: devices.to_vec(), ..test.placement("/web", 0, port) };
    test.run(Command::Place(vec![placement]));
    assert_eq!(broken_invariants(&test.state), [""; 0]);
    assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>()).as_ref(), Ok(&test.state));
    match &test.events[..] {
        [Event::TaskPlaced { task }] => Ok(ids(task)),
        [Event::PlacementDropped { reason, .. }] => Err(*reason),
        events => panic!("{events:?}"),
    }
}

fn ids(task: &Task) -> Vec<String> {
    task.devices.iter().map(|id| id.to_string()).collect()
}

#[test]
fn a_device_has_one_task_at_a_time() {
    let mut test = with_app(json!({"gpus": 1}));
    assert_eq!(place(&mut test, 31_000, &[2]), Ok(vec!["GPU-2".to_owned()]));
    assert_eq!(place(&mut test, 31_001, &[2]), Err(Some(Reason::InsufficientGpus)));
    assert_eq!(place(&mut test, 31_001, &[0]), Ok(vec!["GPU-1".to_owned()]));
    let task = test.tasks("/web").into_iter().find(|task| ids(test.task(task)) == ["GPU-2"]).unwrap();
    test.report_state(&task, TaskState::Failed);
    assert_eq!(place(&mut test, 31_002, &[2]), Ok(vec!["GPU-2".to_owned()]));
}

#[test]
fn a_task_gets_exactly_the_devices_that_its_app_asks_for() {
    let mut test = with_app(json!({"gpus": 1, "devices": {"fpga": 1}}));
    for wrong in [&[][..], &[0], &[1], &[0, 2], &[0, 0], &[0, 1, 2], &[0, 3]] {
        assert_eq!(place(&mut test, 31_000, wrong), Err(Some(Reason::InsufficientGpus)), "{wrong:?}");
    }
    assert_eq!(place(&mut test, 31_000, &[0, 1]), Ok(vec!["GPU-1".to_owned(), "/dev/fpga0".to_owned()]));
}

#[test]
fn tasks_of_an_agent_that_only_counts_its_gpus_get_none_in_particular() {
    let mut test = TestState::new(0);
    test.run(Command::RegisterAgent { id: None, info: AgentInfo { devices: vec![], ..info_with_devices() } });
    test.settle(vec![app("/web", json!({"gpus": 1}))]);
    assert_eq!(place(&mut test, 31_000, &[0]), Err(Some(Reason::InsufficientGpus)));
    assert_eq!(place(&mut test, 31_000, &[]), Ok(vec![]));
    // The agent is upgraded, and its task runs on.
    let agent = test.agent(0);
    test.run(Command::RegisterAgent { id: Some(agent), info: info_with_devices() });
    assert_eq!(place(&mut test, 31_001, &[2]), Ok(vec!["GPU-2".to_owned()]));
}

/// Returns a job whose worker has a GPU, and a run of it with its places.
fn with_run() -> (TestState, RunId, Vec<InstancePlace>) {
    let mut test = TestState::new(0);
    test.run(Command::RegisterAgent { id: None, info: info_with_devices() });
    let roles = json!({"roles": [{"name": "server"}, {"name": "worker", "gpus": 1, "devices": {"fpga": 1}}]});
    let job = job("train", roles, json!({"restart": {"policy": "ON_FAILURE", "attempts": 1}}));
    test.run_job(JobCommand::Create { job });
    let (run, agent) = (test.start("train"), test.agent(0));
    let place = |rank: u32, devices: &[u16]| InstancePlace {
        rank,
        agent: agent.clone(),
        host_ports: vec![],
        devices: devices.to_vec(),
    };
    let places = vec![place(0, &[]), place(1, &[2, 1])];
    (test, run, places)
}

/// Returns commands that name devices, and a state with an instance that has some.
pub(super) fn every_device_command() -> (Vec<Command>, State) {
    let (mut test, run, places) = with_run();
    let gang = JobCommand::PlaceGang(GangPlacement { run: run.clone(), places });
    test.run_job(gang.clone());
    let run_placement = RunPlacement { run, agent: test.agent(0), host_ports: vec![], devices: vec![0] };
    test.settle(vec![app("/web", json!({"devices": {"fpga": 1}}))]);
    let placement = Placement { devices: vec![1], ..test.placement("/web", 0, 31_000) };
    let put = PutApp {
        app: StoredApp(Arc::new(app("/web", json!({"devices": {"fpga": 1}, "indexed": true})))),
        expect: Expect::Absent,
    };
    let commands = vec![
        Command::RegisterAgent { id: None, info: info_with_devices() },
        Command::Deploy(Deploy { put: vec![put], ..Deploy::new(deployment(1)) }),
        Command::Place(vec![placement]),
        Command::Job(JobCommand::Place(vec![run_placement])),
        Command::Job(gang),
    ];
    (commands, test.state)
}

#[test]
fn an_instance_that_starts_again_keeps_its_devices() {
    let (mut test, run, places) = with_run();
    test.run_job(JobCommand::PlaceGang(GangPlacement { run: run.clone(), places }));
    let [server, worker] = [0, 1].map(|rank| test.state.runs[&run].task_id(rank));
    assert_eq!(ids(test.task(&worker)), ["GPU-2", "/dev/fpga0"]);
    test.report_state(&server, TaskState::Running);
    test.report_state(&worker, TaskState::Running);
    // The agent names its devices in another order since it was started again.
    let (agent, mut info) = (test.agent(0), info_with_devices());
    info.devices.reverse();
    test.run(Command::RegisterAgent { id: Some(agent), info });
    test.report_state(&server, TaskState::Failed);
    test.report_state(&worker, TaskState::Killed);
    let next = test.state.runs[&run].task_id(1);
    assert_ne!(next, worker);
    assert_eq!(ids(test.task(&next)), ["GPU-2", "/dev/fpga0"]);
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}
