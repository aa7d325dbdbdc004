//! Tests of launches that are delayed: by tasks that are being killed, and by the limits on concurrent
//! launches.

use super::*;
use crate::limits::{FETCHES_PER_APP_MAX, LAUNCHES_MAX, LAUNCHES_PER_APP_MAX};

/// An agent with four cores.
fn machine() -> SavedCore {
    let capacity = Resources { cpus_milli: 4000, mem_mib: 4096, disk_mib: 0, gpus: 0 };
    SavedCore(Core::new(AgentCheckpoint::default(), Runtimes::default(), capacity))
}

fn app(cpus: u32) -> App {
    app_of(json!({"cpus": cpus, "mem": 1}))
}

/// Assigns task `n` with this number of cores and these ports; with `complete`, it is the only task that
/// should run. Returns the tasks that are launched.
fn want(core: &mut SavedCore, complete: bool, n: u32, cpus: u32, ports: &[u16]) -> Vec<TaskId> {
    let mut assignments = wants(fence(1, 1), complete, app(cpus), &[n], &[]);
    assignments.to_run[0].host_ports = ports.to_vec();
    launches(core.apply_assignments(assignments, at(0)).unwrap())
}

fn launches(effects: Vec<Effect>) -> Vec<TaskId> {
    let launch = |effect| if let Effect::Start(request) = effect { Some(request.task) } else { None };
    effects.into_iter().filter_map(launch).collect()
}

fn up(core: &mut Core, n: u32) {
    core.started(found(n, RunStatus::Running), at(1));
}

fn exits(core: &mut SavedCore, n: u32) -> Vec<TaskId> {
    launches(core.exited(&task(n), &exit(0), at(9)))
}

#[test]
fn a_launch_waits_only_for_ports_and_resources_of_killed_tasks() {
    const PORT: &str = "waits for port 31001, which a task that is being killed still holds";
    const MACHINE: &str = "waits for resources, which tasks that are being killed still hold";
    // Cores and ports of the old task, those of the new task, and what the new one waits for.
    let cases = [
        ((1, vec![31_001]), (1, vec![31_001]), PORT),
        ((1, vec![31_000, 31_001]), (1, vec![31_002, 31_001]), PORT),
        ((3, vec![31_000]), (2, vec![31_001]), MACHINE),
        ((3, vec![31_000]), (1, vec![31_001]), ""),
        ((1, vec![]), (1, vec![]), ""),
    ];
    for (old, new, waits) in cases {
        let mut core = machine();
        assert_eq!(want(&mut core, true, 1, old.0, &old.1), [task(1)]);
        up(&mut core, 1);
        let at_once = want(&mut core, true, 2, new.0, &new.1);
        assert_eq!(report(&core, 1).0, TaskState::Killing);
        assert_eq!(report(&core, 2), (TaskState::Staging, waits.to_owned()));
        let later = exits(&mut core, 1);
        let (launched, nothing) = if waits.is_empty() { (at_once, later) } else { (later, at_once) };
        assert_eq!((launched, nothing), (vec![task(2)], vec![]), "{waits}");
        assert_eq!(report(&core, 2), (TaskState::Staging, String::new()));
    }
}

#[test]
fn a_launch_waits_for_a_device_of_a_killed_task() {
    let mut core = machine();
    let mut launched = |n: u32, device: &str| {
        let mut assignments = wants(fence(1, 1), true, app(1), &[n], &[]);
        (assignments.to_run[0].host_ports, assignments.to_run[0].devices) = (Vec::new(), vec![device.into()]);
        let launched = launches(core.apply_assignments(assignments, at(0)).unwrap());
        up(&mut core, n);
        launched
    };
    assert_eq!(launched(1, "GPU-1"), [task(1)]);
    assert_eq!(launched(2, "GPU-2"), [task(2)]);
    assert_eq!(launched(3, "GPU-1"), []);
    let waits = "waits for device GPU-1, which a task that is being killed still holds";
    assert_eq!(report(&core, 3), (TaskState::Staging, waits.to_owned()));
    assert_eq!(exits(&mut core, 2), []);
    assert_eq!(exits(&mut core, 1), [task(3)]);
}

/// An agent that was lost may come back with a task whose instance has got the next one meanwhile. Both would write the
/// same files.
#[test]
fn a_launch_waits_for_the_volumes_of_the_instances_former_task() {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 1}});
    let document = json!({"cpus": 1, "mem": 1, "container": {"type": "MESOS", "volumes": [volume]}});
    for (document, waits) in [
        (document, "waits for the volumes of its instance, which a task that is being killed still holds"),
        (json!({"cpus": 1, "mem": 1}), ""),
    ] {
        let mut core = machine();
        let (former, next) = (task(1), TaskId { incarnation: 2, ..task(1) });
        let assign = |core: &mut SavedCore, task: &TaskId| {
            let mut assignments = wants(fence(1, 1), true, app_of(document.clone()), &[1], &[]);
            (assignments.to_run[0].task, assignments.to_run[0].host_ports) = (task.clone(), Vec::new());
            launches(core.apply_assignments(assignments, at(0)).unwrap())
        };
        assert_eq!(assign(&mut core, &former), [former]);
        up(&mut core, 1);
        let at_once = assign(&mut core, &next);
        let reports = core.all_reports().0;
        assert!(reports.iter().any(|report| report.task == next && report.message == waits), "{reports:?}");
        let later = exits(&mut core, 1);
        let (launched, nothing) = if waits.is_empty() { (at_once, later) } else { (later, at_once) };
        assert_eq!((launched, nothing), (vec![next], vec![]), "{waits}");
    }
}

/// Docker has not answered, and may run its container.
#[test]
fn a_launch_waits_until_a_task_whose_start_was_not_confirmed_is_removed() {
    let mut core = machine();
    assert_eq!(want(&mut core, false, 1, 1, &[31_000]), [task(1)]);
    core.launch_failed(&task(1), &RuntimeError::Unconfirmed("down".into()), at(20_000));
    assert_eq!(report(&core, 1).0, TaskState::Dropped);
    assert_eq!(want(&mut core, false, 2, 1, &[31_000]), []);
    assert_eq!(ack(&mut core, 20_001), ["remove"]);
    assert_eq!(launches(core.removed(&task(1), at(20_002))), [task(2)]);
}

/// The volumes of a job's instance go from one run to the next.
#[test]
fn a_launch_waits_for_volumes_that_the_task_of_another_run_still_uses() {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 1}});
    let document = json!({"cpus": 1, "mem": 1, "container": {"type": "MESOS", "volumes": [volume]}});
    let key = |member: &str| VolumeKey { owner: "job:train".to_owned(), member: member.to_owned() };
    for (next, waits) in [("worker-0.1", true), ("worker-1.1", false)] {
        let mut core = machine();
        let mut assign = |n: u32, member: &str| {
            let mut assignments = wants(fence(1, 1), true, app_of(document.clone()), &[n], &[]);
            (assignments.to_run[0].host_ports, assignments.to_run[0].volumes) =
                (Vec::new(), Some(key(member)));
            let launched = launches(core.apply_assignments(assignments, at(0)).unwrap());
            up(&mut core, n);
            launched
        };
        assert_eq!(assign(1, "worker-0.1"), [task(1)]);
        assert_eq!(assign(2, next).is_empty(), waits);
        assert!(core.volumes_in_use().contains(&key("worker-0.1")), "the agent does not delete them");
        assert_eq!(exits(&mut core, 1).is_empty(), !waits);
    }
}

#[test]
fn a_restarted_agent_knows_which_volumes_its_tasks_use() {
    let mut assignments = wants(fence(1, 1), true, app(1), &[1], &[]);
    let key = VolumeKey { owner: "job:train".to_owned(), member: "worker-0.1".to_owned() };
    assignments.to_run[0].volumes = Some(key.clone());
    let effects = machine().apply_assignments(assignments, at(0)).unwrap();
    let saved = effects.into_iter().filter_map(|effect| match effect {
        Effect::SaveCheckpoint(checkpoint) => Some(*checkpoint),
        _ => None,
    });
    let mut restarted = machine();
    restarted.restore(saved.take(1).collect(), at(5));
    assert_eq!(restarted.volumes_in_use().into_iter().collect::<Vec<_>>(), [key]);
}

#[test]
fn tasks_assigned_together_do_not_wait_for_each_other() {
    let mut core = machine();
    assert_eq!(want(&mut core, false, 1, 3, &[31_000]), [task(1)]);
    assert_eq!(want(&mut core, false, 2, 3, &[31_000]), [task(2)]);
}

#[test]
fn a_launch_waits_for_every_task_that_holds_its_port() {
    let mut core = machine();
    for n in [1, 2] {
        want(&mut core, false, n, 2, &[31_000]);
        up(&mut core, n);
    }
    assert_eq!(want(&mut core, true, 3, 4, &[31_000]), []);
    assert_eq!(exits(&mut core, 2), []);
    assert_eq!(exits(&mut core, 1), [task(3)]);
}

#[test]
fn a_waiting_task_that_is_killed_is_never_started() {
    let mut core = machine();
    want(&mut core, false, 1, 1, &[31_000]);
    up(&mut core, 1);
    assert_eq!(want(&mut core, true, 2, 1, &[31_000]), []);
    core.apply_assignments(wants(fence(1, 2), false, app(1), &[], &[(2, 10)]), at(2)).unwrap();
    assert_eq!(report(&core, 2), (TaskState::Killed, "Killed before it was started".to_owned()));
    assert_eq!(exits(&mut core, 1), []);
}

#[test]
fn a_launch_still_waits_after_an_agent_restart() {
    let checkpoint = |n, stage, kill_grace_millis| TaskCheckpoint {
        task: task(n),
        app: Some(Arc::new(app(1))),
        host_ports: vec![31_000],
        runtime: Some(RuntimeKind::Process),
        kill_grace_millis,
        stage,
        exit: None,
        fault: None,
        has_disk_limit: true,
        has_rights: false,
        identity: None,
        peers: None,
        term_at: None,
        devices: Vec::new(),
        volumes: None,
        staged_at: None,
        shared_volumes: Vec::new(),
        kill_reason: "".into(),
        health: Vec::new(),
        readiness: Vec::new(),
        restarts: None,
        image: None,
    };
    let mut core = machine();
    core.restore(
        vec![checkpoint(1, TaskStage::Started(at(1)), Some(3000)), checkpoint(2, TaskStage::Accepted, None)],
        at(5),
    );
    core.reconcile_tasks(RuntimeKind::Process, vec![found(1, RunStatus::Running)], at(6));
    let cleared = launches(core.removed(&task(2), at(7)));
    assert_eq!(cleared, [], "its first launch is cleaned up, but the port is not free");
    assert_eq!(exits(&mut core, 1), [task(2)]);
}

#[test]
fn the_ports_of_a_task_are_in_use_until_it_has_ended() {
    let mut core = machine();
    want(&mut core, true, 1, 1, &[80, 31_000]);
    up(&mut core, 1);
    assert_eq!(core.ports_in_use().collect::<Vec<_>>(), [80, 31_000]);
    exits(&mut core, 1);
    assert_eq!(core.ports_in_use().count(), 0);
}

/// Assigns `count` tasks of an app, numbered from `first`. Returns the tasks that are launched.
fn want_many(core: &mut SavedCore, app_id: &str, first: u32, count: u32) -> Vec<TaskId> {
    launches(want_many_of(core, app_id, app(0), first, count))
}

fn want_many_of(core: &mut SavedCore, app_id: &str, app: App, first: u32, count: u32) -> Vec<Effect> {
    let mut assignments = wants(fence(1, 1), false, app, &(first..first + count).collect::<Vec<_>>(), &[]);
    for assignment in &mut assignments.to_run {
        assignment.task.instance.owner = app_id.parse::<base::ids::AppId>().unwrap().into();
        assignment.host_ports.clear();
    }
    core.apply_assignments(assignments, at(0)).unwrap()
}

#[test]
fn concurrent_launches_are_limited_per_app_and_in_total() {
    let mut core = machine();
    let first = want_many(&mut core, "/a", 0, 100);
    assert_eq!(first.len(), LAUNCHES_PER_APP_MAX);
    let other = want_many(&mut core, "/b", 1000, 100);
    assert_eq!(other.len(), LAUNCHES_MAX - LAUNCHES_PER_APP_MAX, "another app does not wait for the first");
    let next = launches(core.launch_failed(&first[0], &RuntimeError::Failed(String::new()), at(1)));
    assert_eq!((next.len(), next[0].app().map(|app| app.as_str())), (1, Some("/a")));
    let started = other.iter().chain(&first[1..]).chain(&next).cloned().collect::<Vec<_>>();
    let mut launched = started.len() + 1;
    let mut launching = started;
    while let Some(task) = launching.pop() {
        let next = launches(core.started(ObservedTask { task, ..found(0, RunStatus::Running) }, at(2)));
        launched += next.len();
        launching.extend(next);
        assert!(launching.len() <= LAUNCHES_MAX);
    }
    assert_eq!(launched, 200);
}

#[test]
fn waiting_tasks_that_are_no_longer_assigned_never_start() {
    let mut core = machine();
    let launching = want_many(&mut core, "/a", 0, 1000);
    let nothing = wants(fence(1, 2), true, app(0), &[], &[]);
    let effects = core.apply_assignments(nothing, at(1)).unwrap();
    let cancelled = effects.iter().filter(|effect| matches!(effect, Effect::CancelLaunch(_))).count();
    assert_eq!((cancelled, launches(effects).len()), (launching.len(), 0));
    for task in launching {
        assert_eq!(launches(core.launch_cancelled(&task, at(2))), []);
    }
}

fn fetches(effects: Vec<Effect>) -> Vec<TaskId> {
    let fetch = |effect| if let Effect::Fetch(request) = effect { Some(request.task) } else { None };
    effects.into_iter().filter_map(fetch).collect()
}

#[test]
fn artifacts_of_slow_servers_hold_up_no_other_app() {
    let mut core = machine();
    let mut slow = Vec::new();
    for n in 0..4 {
        let effects = want_many_of(&mut core, &format!("/slow{n}"), app_of(fetching()), n * 1000, 100);
        slow.push(fetches(effects));
        assert_eq!(slow[n as usize].len(), FETCHES_PER_APP_MAX);
    }
    assert_eq!(want_many(&mut core, "/without", 5000, 100).len(), LAUNCHES_PER_APP_MAX);
    let other = fetches(want_many_of(&mut core, "/with", app_of(fetching()), 6000, 1));
    assert_eq!(launches(core.fetched(&other[0], at(1))), other);
    // A completed fetch lets the next task of the app fetch; the task itself is started as soon as there is a
    // free slot.
    let [done, cancelled] = [slow[0][0].clone(), slow[0][1].clone()];
    assert_eq!(fetches(core.fetched(&done, at(2))).len(), 1);
    core.kill(&KillTask::new(cancelled.clone(), 0), at(3));
    assert_eq!(short(core.fetched(&cancelled, at(4))), ["cancel", "remove", "fetch"]);
}

#[test]
fn an_image_that_is_missing_is_pulled_once() {
    let mut core = machine();
    want(&mut core, false, 1, 1, &[]);
    assert_eq!(short(core.launch_failed(&task(1), &RuntimeError::NotFetched, at(1))), ["fetch"]);
    assert_eq!(short(core.fetched(&task(1), at(2))), ["start process"]);
    core.launch_failed(&task(1), &RuntimeError::NotFetched, at(3));
    assert_eq!(report(&core, 1), (TaskState::Failed, "its image is not on this machine".to_owned()));
}
