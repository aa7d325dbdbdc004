//! Tests of `restartInPlace`.

use spec::wire::RestartStage::{self, Restarting, Running, Stopped, Unproven};

use super::*;

fn in_place(restart: Value) -> SavedCore {
    let mut core = core();
    let docker = json!({"image": "web", "forcePullImage": false, "privileged": false, "parameters": []});
    let container = json!({"type": "DOCKER", "docker": docker, "volumes": []});
    running(
        &mut core,
        json!({"container": container, "restartInPlace": true, "restart": restart, "backoffFactor": 2}),
    );
    core
}

fn stage(core: &Core) -> (RestartStage, u32) {
    let restarts = core.all_reports().0.remove(0).restarts.unwrap();
    (restarts.stage, restarts.crashes)
}

/// Lets the container crash and start again, and returns the pause.
fn crash(core: &mut SavedCore, millis: u64) -> u64 {
    core.exited(&task(1), &exit(1), at(millis));
    assert_eq!((report(core, 1).0, ack(core, millis).len()), (TaskState::Starting, 0));
    let due = core.next_due().unwrap();
    assert_eq!(short(core.tick(due)), ["restart"]);
    core.started(found(1, RunStatus::Running), due);
    due.millis_since(at(millis))
}

#[test]
fn a_crash_loop_backs_off_and_serves_only_after_a_while() {
    let mut core = in_place(Value::Null);
    assert_eq!((crash(&mut core, 100), stage(&core)), (1_000, (Running, 1)));
    assert_eq!((crash(&mut core, 2_000), stage(&core)), (2_000, (Unproven, 2)));
    core.tick(at(9_000));
    assert_eq!(stage(&core), (Running, 2));
    assert_eq!((crash(&mut core, 20_000), stage(&core)), (1_000, (Running, 3)));
}

#[test]
fn on_failure_ends_with_a_success_or_with_its_last_attempt() {
    for (attempts, code, state) in [(5, 0, TaskState::Finished), (1, 1, TaskState::Failed)] {
        let mut core = in_place(json!({"policy": "ON_FAILURE", "attempts": attempts}));
        crash(&mut core, 100);
        core.exited(&task(1), &exit(code), at(2_000));
        assert_eq!(report(&core, 1).0, state);
    }
}

#[test]
fn a_stopped_container_stays_stopped_after_a_boot_until_it_is_started() {
    let mut before = in_place(json!({"policy": "NEVER"}));
    let stopping =
        before.control(&task(1), &TaskControl::Stop { timeout_seconds: Some(1) }, at(100)).unwrap();
    assert_eq!(short(stopping.clone()), ["Term", "stop checks"]);
    assert_eq!(short(before.tick(at(1_100))), ["Kill"]);
    let mut core = core();
    core.on_machine_restart();
    core.restore(kept_records(stopping), at(2_000));
    core.reconcile_tasks(RuntimeKind::Docker, vec![found(1, RunStatus::Exited(exit(137)))], at(2_000));
    assert_eq!((stage(&core), core.next_due()), ((Stopped, 0), None));
    core.control(&task(1), &TaskControl::Start, at(3_000));
    assert_eq!(short(core.tick(at(3_000))), ["restart"]);
}

#[test]
fn a_restart_waits_for_docker_and_ends_without_its_container() {
    let mut core = in_place(Value::Null);
    core.exited(&task(1), &Exit { engine_stopped: true, ..exit(0) }, at(100));
    for minute in 1..30 {
        assert_eq!(short(core.tick(at(minute * 60_000))), ["restart"]);
        core.launch_failed(&task(1), &RuntimeError::Unavailable("down".into()), at(minute * 60_000));
    }
    assert_eq!(stage(&core), (Restarting, 0));
    core.tick(at(2_000_000));
    core.launch_failed(&task(1), &RuntimeError::NotFound, at(2_000_000));
    assert_eq!(report(&core, 1).0, TaskState::Gone);
}

#[test]
fn a_restarted_agent_counts_each_crash_once() {
    for (started_at, crashes) in [(5, 1), (1_100, 2)] {
        let saved = kept_records(in_place(Value::Null).exited(&task(1), &exit(1), at(100)));
        let mut core = core();
        core.restore(saved, at(2_000));
        let container =
            ObservedTask { started_at: Some(at(started_at)), ..found(1, RunStatus::Exited(exit(1))) };
        core.reconcile_tasks(RuntimeKind::Docker, vec![container], at(2_000));
        assert_eq!(stage(&core), (Restarting, crashes));
    }
}
