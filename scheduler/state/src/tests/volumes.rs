//! Tests of claims of persistent volumes: where the next task of an instance starts, and what releases its data.

use base::ids::RunId;
use spec::task::volumes::VolumeKey;
use spec::wire::TaskExit;

use super::*;
use crate::testing::fixture::job;
use crate::testing::runs::job_id;

/// Returns two agents, and an app with this number of instances whose tasks run on the first one.
fn running(instances: u16) -> (TestState, Vec<TaskId>) {
    let mut test = TestState::new(0);
    for _ in 0..2 {
        test.run(Command::RegisterAgent { id: None, info: info_with_disk() });
    }
    let tasks = test.run_app(resident(json!({ "instances": instances })));
    (test, tasks)
}

/// Returns a state with a claim and with volumes that an agent has to delete, and their key.
pub(super) fn with_claims() -> (State, VolumeKey) {
    let (mut test, tasks) = running(2);
    let key = VolumeKey::of_instance(&tasks[0].instance);
    kill(&mut test, &tasks[0], true);
    // The fixture has agents of this version. Masters of its level gave them such tasks.
    for id in [test.agent(0), test.agent(1)] {
        let agent = Arc::make_mut(test.state.agents.get_mut(&id).unwrap());
        Arc::make_mut(&mut agent.info).version = "0.1.0".to_owned();
    }
    (test.state, key)
}

/// Kills a task and reports its end.
fn kill(test: &mut TestState, task: &TaskId, wipe: bool) {
    let tasks = vec![task.clone()];
    assert_eq!(test.run(Command::KillTasks { tasks, wipe, reason: KillReason::Requested }), Outcome::Done);
    test.report_state(task, TaskState::Killed);
    assert!(!test.state.tasks.contains_key(task));
}

fn reserved(test: &TestState, agent: usize) -> Resources {
    test.state.agents[&test.agent(agent)].reserved
}

/// Returns the volumes that the first agent has to delete.
fn released(test: &TestState) -> Vec<VolumeKey> {
    test.state.released_volumes.get(&test.agent(0)).into_iter().flatten().cloned().collect()
}

fn assert_valid(test: &TestState) {
    assert_eq!(broken_invariants(&test.state), Vec::<String>::new());
    assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>()).as_ref(), Ok(&test.state));
}

#[test]
fn the_next_task_of_an_instance_starts_only_where_its_volumes_are() {
    let (mut test, tasks) = running(1);
    let held = reserved(&test, 0);
    assert_eq!((held.cpus_milli, held.disk_mib), (100, 10), "a task and its volume");
    kill(&mut test, &tasks[0], false);
    assert_eq!(reserved(&test, 0), held, "both stay reserved");
    assert_eq!(test.place("/db", 1, &[31_000]), []);
    assert!(matches!(test.events[..], [Event::PlacementDropped { reason: None, .. }]), "{:?}", test.events);
    let next = test.place("/db", 0, &[31_000]);
    assert_eq!(next, [TaskId { incarnation: 2, ..tasks[0].clone() }]);
    assert_eq!(reserved(&test, 0), held);
    assert_valid(&test);
}

#[test]
fn a_task_that_ended_before_it_was_reported_running_leaves_its_data() {
    let exit = TaskExit { code: Some(0), out_of_memory: false };
    for (exit, claims) in [(Some(exit), 1), (None, 0)] {
        let mut test = TestState::new(0);
        test.run(Command::RegisterAgent { id: None, info: info_with_disk() });
        test.deploy(vec![resident(json!({"instances": 1}))]);
        let task = test.place("/db", 0, &[31_000]).remove(0);
        let report = test.task_report(&task, 1, TaskState::Finished);
        test.report(TaskReport { exit, ..report });
        assert_eq!(test.state.volumes.len(), claims, "{exit:?}");
        assert_valid(&test);
    }
}

#[test]
fn volumes_outlive_scaling_and_upgrades() {
    let (mut test, tasks) = running(2);
    for (instances, cmd) in [(1, "sleep 1"), (1, "sleep 2"), (2, "sleep 2")] {
        test.settle(vec![resident(json!({"instances": instances, "cmd": cmd}))]);
    }
    let reason = KillReason::Outdated;
    test.run(Command::Decommission { tasks: tasks.clone(), reason });
    tasks.iter().for_each(|task| test.report_state(task, TaskState::Killed));
    assert_eq!((test.state.volumes.len(), released(&test)), (2, vec![]));
    let next = test.place("/db", 0, &[31_000, 31_001]);
    let second = tasks.iter().map(|task| TaskId { incarnation: 2, ..task.clone() });
    assert_eq!(next, second.collect::<Vec<_>>());
    assert_valid(&test);
}

#[test]
fn a_wiped_instance_loses_its_volumes_and_is_replaced_anywhere() {
    let (mut test, tasks) = running(1);
    kill(&mut test, &tasks[0], true);
    assert_eq!(reserved(&test, 0), Resources::default());
    let key = VolumeKey::of_instance(&tasks[0].instance);
    assert_eq!(released(&test), std::slice::from_ref(&key));
    let next = test.place("/db", 1, &[31_000]);
    assert!(next.len() == 1 && next[0].instance != tasks[0].instance, "{next:?}");
    assert_valid(&test);
    let agent = test.agent(0);
    test.run(Command::ForgetVolumes { agent, volumes: vec![key] });
    assert!(test.state.released_volumes.is_empty());
}

#[test]
fn an_instance_without_a_task_can_be_wiped_by_its_last_one() {
    let (mut test, tasks) = running(1);
    kill(&mut test, &tasks[0], false);
    let wipe = |task: &TaskId| Command::KillTasks {
        tasks: vec![task.clone()],
        wipe: true,
        reason: KillReason::Requested,
    };
    let next = test.place("/db", 0, &[31_000]).remove(0);
    let late = test.run(wipe(&tasks[0]));
    assert_eq!(late, Outcome::Refused(RefusalReason::NoTask(tasks[0].clone())), "another one has them now");
    test.report_state(&next, TaskState::Finished);
    assert_eq!(test.run(wipe(&next)), Outcome::Done);
    assert_eq!((test.state.volumes.len(), released(&test).len()), (0, 1));
    assert_valid(&test);
}

#[test]
fn volumes_that_no_task_has_used_are_released() {
    let (mut test, _) = running(0);
    test.settle(vec![resident(json!({"instances": 1}))]);
    let task = test.place("/db", 0, &[31_000]).remove(0);
    test.report_state(&task, TaskState::Failed);
    assert_eq!(
        (test.state.volumes.len(), released(&test).len()),
        (0, 0),
        "their agent sees that they are unused"
    );
    assert_eq!(test.place("/db", 1, &[31_000]).len(), 1);
    assert_valid(&test);
}

#[test]
fn a_removed_app_releases_its_volumes_when_its_tasks_have_ended() {
    let (mut test, tasks) = running(2);
    kill(&mut test, &tasks[0], false);
    super::volume_transfers::remove_with_data(&mut test, "/db");
    assert_eq!((test.state.volumes.len(), released(&test).len()), (1, 1));
    assert_valid(&test);
    test.run(Command::Decommission { tasks: vec![tasks[1].clone()], reason: KillReason::Removed });
    test.report_state(&tasks[1], TaskState::Killed);
    assert_eq!((test.state.volumes.len(), released(&test).len()), (0, 2));
    assert_eq!(reserved(&test, 0), Resources::default());
    assert_valid(&test);
}

#[test]
fn an_instance_waits_for_a_lost_agent_until_that_is_forgotten() {
    let (mut test, tasks) = running(1);
    kill(&mut test, &tasks[0], false);
    let agent = test.agent(0);
    test.run(Command::MarkAgentLost { id: agent.clone() });
    assert_eq!(test.place("/db", 1, &[31_000]), []);
    assert_eq!(test.run(Command::ForgetAgent { id: agent }), Outcome::Done);
    assert_eq!(test.place("/db", 0, &[31_000]).len(), 1, "it is the other one now");
    assert_valid(&test);
}

/// Returns two agents, and a job with two workers that have a volume.
fn with_workers() -> TestState {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let run = json!({"volumes": [volume], "restart": {"policy": "ON_FAILURE", "scope": "INSTANCE"}});
    let job = job("train", json!({"roles": [{"name": "worker", "instances": 2}]}), run);
    let mut test = TestState::with_jobs([]);
    test.run(Command::RegisterAgent { id: Some(test.agent(0)), info: info_with_disk() });
    test.run(Command::RegisterAgent { id: None, info: info_with_disk() });
    let create = Command::Job(JobCommand::Create { job });
    assert_eq!(test.run(create), Outcome::Done);
    test
}

/// Asks for places of instances, given by rank and agent. Returns the tasks of the run.
fn place_workers(test: &mut TestState, run: &RunId, places: &[(u32, usize)]) -> Vec<TaskId> {
    let place = |(rank, agent): &(u32, usize)| InstancePlace {
        rank: *rank,
        agent: test.agent(*agent),
        host_ports: vec![],
        devices: vec![],
    };
    let places = places.iter().map(place).collect();
    test.run_job(JobCommand::PlaceGang(GangPlacement { run: run.clone(), places }));
    test.state.tasks_of_run(run).map(|task| task.id.clone()).collect()
}

/// Starts a run of the job whose workers run on an agent each.
fn run_workers(test: &mut TestState) -> (RunId, Vec<TaskId>) {
    let run = test.start("train");
    let tasks = place_workers(test, &run, &[(0, 0), (1, 1)]);
    assert_eq!(tasks.len(), 2, "{:?}", test.events);
    tasks.iter().for_each(|task| test.report_state(task, TaskState::Running));
    (run, tasks)
}

#[test]
fn an_agent_has_the_data_of_apps_and_jobs_until_it_is_wiped() {
    let owners = |test: &TestState, agent: usize| -> Vec<String> {
        test.state.owners_of_data_on(&test.agent(agent)).into_iter().collect()
    };
    let (mut test, tasks) = running(1);
    assert_eq!([owners(&test, 0), owners(&test, 1)], [vec!["/db".to_owned()], vec![]]);
    test.run(Command::MarkAgentLost { id: test.agent(0) });
    assert_eq!(owners(&test, 0), ["/db"], "its first task has not ended");
    test.run(Command::Expunge { tasks: tasks.clone() });
    assert_eq!(owners(&test, 0), ["/db"], "the data stays without a task");
    test.run(Command::KillTasks { tasks, wipe: true, reason: KillReason::Requested });
    assert_eq!(owners(&test, 0), [""; 0]);

    let mut test = with_workers();
    let (_, tasks) = run_workers(&mut test);
    tasks.iter().for_each(|task| test.report_state(task, TaskState::Finished));
    assert_eq!([owners(&test, 0), owners(&test, 1)], [["job train"]; 2]);
}

#[test]
fn the_next_run_of_a_job_starts_each_instance_where_its_data_is() {
    let mut test = with_workers();
    let (_, tasks) = run_workers(&mut test);
    let running = Resources { cpus_milli: 1000, mem_mib: 32, disk_mib: 10, gpus: 0 };
    assert_eq!(reserved(&test, 0), running);
    assert_valid(&test);
    tasks.iter().for_each(|task| test.report_state(task, TaskState::Finished));
    assert!(test.state.runs.is_empty());
    let idle = Resources { disk_mib: 10, ..Resources::default() };
    assert_eq!([reserved(&test, 0), reserved(&test, 1)], [idle; 2], "only the volumes stay reserved");
    assert_valid(&test);

    let (next, before) = (test.start("train"), test.state.volumes.clone());
    for elsewhere in [[(0, 1), (1, 0)], [(0, 0), (1, 0)]] {
        assert_eq!(place_workers(&mut test, &next, &elsewhere), []);
        assert_eq!(test.state.volumes, before);
        assert_valid(&test);
    }
    assert_eq!(place_workers(&mut test, &next, &[(0, 0), (1, 1)]).len(), 2);
    assert!(test.state.volumes.keys().eq(before.keys()), "no volumes are new");
    assert_eq!(reserved(&test, 0), running);
    assert_valid(&test);
}

#[test]
fn an_instance_of_a_job_returns_to_its_data_after_a_failure_unless_that_is_wiped() {
    let mut test = with_workers();
    let (run, tasks) = run_workers(&mut test);
    let before = test.state.volumes.clone();
    test.report_state(&tasks[0], TaskState::Failed);
    assert_eq!(place_workers(&mut test, &run, &[(0, 1)]), tasks[1..]);
    let next = place_workers(&mut test, &run, &[(0, 0)]).remove(0);
    assert!(test.state.volumes.keys().eq(before.keys()), "no volumes are new");
    test.advance(60_000);
    test.run_job(JobCommand::ContinueGang { run: run.clone() });
    test.report_state(&next, TaskState::Running);

    kill(&mut test, &next, true);
    let wiped = released(&test);
    assert!(wiped.len() == 1 && before.contains_key(&wiped[0]), "{wiped:?}");
    assert_eq!(place_workers(&mut test, &run, &[(0, 1)]).len(), 2);
    assert!(!test.state.volumes.contains_key(&wiped[0]), "the agent may still delete the former ones");
    assert_valid(&test);
}

#[test]
fn the_volumes_of_a_job_are_released_on_request_and_with_the_job() {
    let mut test = with_workers();
    let (_, tasks) = run_workers(&mut test);
    tasks.iter().for_each(|task| test.report_state(task, TaskState::Finished));
    let waiting = test.start("train");
    let wipe =
        Command::KillTasks { tasks: vec![tasks[0].clone()], wipe: true, reason: KillReason::Requested };
    assert_eq!(test.run(wipe.clone()), Outcome::Done);
    let is_told = |event: &Event| matches!(event, Event::RunChanged { run } if run.info.id == waiting);
    assert!(test.events.iter().any(is_told), "it may start elsewhere now");
    assert_eq!((test.state.volumes.len(), released(&test).len()), (1, 1));
    assert_eq!(test.run(wipe), Outcome::Refused(RefusalReason::NoTask(tasks[0].clone())));
    assert_valid(&test);
    assert_eq!(test.run_job(JobCommand::Remove { job: job_id("train"), stops_runs: true }), Outcome::Done);
    assert!(
        test.state.volumes.is_empty() && test.state.released_volumes.len() == 1,
        "the other ones are set aside"
    );
    assert_valid(&test);
}
