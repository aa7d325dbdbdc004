//! Tests of the eviction of best-effort tasks.

use spec::task::fault::TaskFault;
use system::memory::MachineMemory;

use super::*;

/// Returns an agent of 1 CPU and 1000 MiB. Task 0 is a service that reserves all of it, and the tasks 1 to 3 are best-effort,
/// started in this order.
fn overcommitted() -> SavedCore {
    let capacity = Resources { cpus_milli: 1000, mem_mib: 1000, disk_mib: 0, gpus: 0 };
    let mut core = SavedCore(Core::new(AgentCheckpoint::default(), Runtimes::default(), capacity));
    for n in 0..4 {
        assert_eq!(core.has_best_effort_tasks(), n > 1);
        let app = App { best_effort: n > 0, ..app_of(json!({"mem": if n > 0 { 300 } else { 1000 }})) };
        core.apply_assignments(wants(fence(1, 1), false, app, &[n], &[]), at(0)).unwrap();
        let started_at = Some(at(n.into()));
        core.started(ObservedTask { started_at, ..found(n, RunStatus::Running) }, at(n.into()));
    }
    core
}

/// Passes a measurement of the four tasks and of a machine of 4000 MiB. Returns the effects.
fn measure(core: &mut Core, used_mib: [u64; 4], available_mib: u64) -> Vec<Effect> {
    let tasks = (0..).zip(used_mib).map(|(n, mib)| (task(n), mib << 20)).collect();
    let machine = Some(MachineMemory { total_bytes: 4000 << 20, available_bytes: available_mib << 20 });
    core.memory_measured(&MeasuredMemory { tasks, machine }, at(100))
}

fn killed(effects: Vec<Effect>) -> Vec<u32> {
    let number = |effect| match effect {
        Effect::Signal { task: id, signal: Signal::Kill, .. } => (0..4).find(|n| task(*n) == id),
        _ => None,
    };
    effects.into_iter().filter_map(number).collect()
}

#[test]
fn the_fewest_and_then_the_newest_best_effort_tasks_are_evicted() {
    // The tasks may use 950 MiB, and 400 MiB of the machine have to stay available.
    for (used, available, victims) in [
        ([350, 200, 200, 200], 400, &[][..]),
        ([351, 200, 200, 200], 400, &[3]),
        ([650, 200, 200, 200], 400, &[3, 2]),
        ([650, 300, 100, 100], 400, &[1]),
        ([900, 300, 60, 50], 400, &[2, 1]),
        ([950, 300, 100, 100], 400, &[1, 2, 3]),
        ([100, 200, 200, 200], 399, &[3]),
        ([900, 10, 10, 10], 0, &[1, 2, 3]),
    ] {
        let mut killed = killed(measure(&mut overcommitted(), used, available));
        if victims.len() == 3 {
            killed.sort_unstable();
        }
        assert_eq!(killed, victims, "{used:?}, {available}");
    }
}

#[test]
fn the_memory_of_a_victim_counts_as_free_while_it_ends() {
    let mut core = overcommitted();
    assert_eq!(killed(measure(&mut core, [400, 200, 200, 200], 400)), [3]);
    assert_eq!(killed(measure(&mut core, [500, 200, 200, 200], 400)), [3]);
    core.exited(&task(3), &exit(137), at(110));
    assert_eq!(killed(measure(&mut core, [500, 200, 200, 200], 400)), [0; 0]);
    assert_eq!(killed(measure(&mut core, [600, 200, 200, 200], 400)), [2]);
}

#[test]
fn an_eviction_is_reported_as_such_unless_the_task_has_finished_before() {
    let ending = |core: &Core, n| {
        let report = core.all_reports().0.into_iter().find(|report| report.task == task(n)).unwrap();
        (report.state, report.fault)
    };
    let evicted = (TaskState::Killed, Some(TaskFault::MemoryPressure));
    let mut core = overcommitted();
    let records = kept_records(measure(&mut core, [650, 200, 200, 200], 400));
    for (n, code) in [(3, 137), (2, 0), (1, 137)] {
        core.exited(&task(n), &exit(code), at(110));
    }
    assert_eq!(
        [3, 2, 1].map(|n| ending(&core, n)),
        [evicted, (TaskState::Finished, None), (TaskState::Failed, None)]
    );
    assert!(!core.has_best_effort_tasks());

    let mut restarted = super::core();
    restarted.restore(records, at(200));
    restarted.reconcile_tasks(RuntimeKind::Process, vec![found(3, RunStatus::Exited(exit(137)))], at(200));
    assert_eq!(ending(&restarted, 3), evicted);
}

#[test]
fn a_best_effort_task_neither_waits_for_reservations_nor_makes_others_wait() {
    let mut core = overcommitted();
    let mut launch = |n, best_effort, kill: &[(u32, u64)]| {
        let mut message = wants(fence(1, 1), false, App { best_effort, ..app_of(json!({})) }, &[n], kill);
        message.to_run[0].host_ports.clear();
        short(core.apply_assignments(message, at(20)).unwrap()).contains(&"start process".to_owned())
    };
    assert!(launch(4, true, &[(0, 1000), (1, 1000)]));
    assert!(!launch(5, false, &[]));
    assert!(short(core.exited(&task(0), &exit(143), at(30))).contains(&"start process".to_owned()));
}
