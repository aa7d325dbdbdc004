//! Tests of the agent core, one rule each. [`launch_gate`] tests delayed launches, [`random_histories`]
//! random sequences of events, [`saved_core`] what waits for the disk, [`composite`] tasks with several containers.

mod composite;
mod launch_gate;
mod memory_pressure;
mod random_histories;
mod restarts;
mod saved_core;

use serde_json::{Value, json};
use spec::app::JsonApp;
use spec::job::{Notice, NoticeSignal};
use spec::policy::Policy;
use spec::wire::{KillTask, TaskExit, TaskRights};

use super::*;
use crate::core::checks::results;
use crate::launch::environment::tests::app as app_of;
use crate::task::{RunStatus, Signal};
use saved_core::SavedCore;

pub(crate) fn task(n: u32) -> TaskId {
    format!("shop_web.instance-00000000-0000-0000-0000-{n:012x}._app.1").parse().unwrap()
}

fn at(millis: u64) -> Timestamp {
    Timestamp::from_millis(1_000_000 + millis)
}

fn fence(term: u64, index: u64) -> Fence {
    Fence { term, index }
}

/// More than any of these tests uses.
const CAPACITY: Resources = Resources { cpus_milli: 64_000, mem_mib: 65_536, disk_mib: 65_536, gpus: 0 };

fn core() -> SavedCore {
    SavedCore(Core::new(AgentCheckpoint::default(), Runtimes::default(), CAPACITY))
}

fn wants(fence: Fence, complete: bool, app: App, run: &[u32], kill: &[(u32, u64)]) -> Assignments {
    let run = run.iter().map(|n| RunTask::new(task(*n), 0, vec![31000]));
    let kill = kill.iter().map(|(n, grace_millis)| KillTask::new(task(*n), *grace_millis));
    let apps = vec![JsonApp(Arc::new(app))];
    Assignments { fence, complete, apps, to_run: run.collect(), to_kill: kill.collect() }
}

/// The fields of an app that fetches an artifact.
fn fetching() -> Value {
    let artifact = json!({"uri": "http://slow/file", "extract": false, "executable": false, "cache": false});
    json!({"cpus": 0, "mem": 0, "fetch": [artifact]})
}

fn found(n: u32, status: RunStatus) -> ObservedTask {
    ObservedTask {
        image: None,
        task: task(n),
        status,
        started_at: Some(at(5)),
        addresses: vec![],
        handle: format!("h{n}"),
    }
}

fn exit(code: i32) -> Exit {
    Exit { code: Some(code), ..Exit::default() }
}

/// The effects as short texts, without changes of checkpoints.
fn short(effects: Vec<Effect>) -> Vec<String> {
    let short = |effect| {
        Some(match effect {
            Effect::SaveCheckpoint(_) | Effect::DeleteCheckpoint(_) => return None,
            Effect::Fetch(_) => "fetch".to_owned(),
            Effect::Start(request) => format!("start {}", request.runtime),
            Effect::Restart { .. } => "restart".to_owned(),
            Effect::CancelLaunch(_) => "cancel".to_owned(),
            Effect::AwaitExit { .. } => "await exit".to_owned(),
            Effect::Signal { signal, .. } => format!("{signal:?}"),
            Effect::Remove { .. } => "remove".to_owned(),
            Effect::StartChecks(_) => "check".to_owned(),
            Effect::StopChecks(_) => "stop checks".to_owned(),
            Effect::KeepSandbox { app_has_left, .. } => {
                if app_has_left { "keep of former app" } else { "keep" }.to_owned()
            }
            _ => unreachable!("the core connects to no master"),
        })
    };
    effects.into_iter().filter_map(short).collect()
}

fn report(core: &Core, n: u32) -> (TaskState, String) {
    let (reports, _) = core.all_reports();
    let report = reports.into_iter().find(|report| report.task == task(n)).expect("a report");
    (report.state, report.message)
}

fn ack(core: &mut Core, millis: u64) -> Vec<String> {
    let (_, last) = core.all_reports();
    short(core.acknowledged(last, at(millis)))
}

fn running(core: &mut SavedCore, document: Value) {
    core.apply_assignments(wants(fence(1, 1), false, app_of(document), &[1], &[]), at(0)).unwrap();
    core.started(found(1, RunStatus::Running), at(10));
    assert_eq!(report(core, 1).0, TaskState::Running);
}

#[test]
fn a_task_runs_and_its_ending_is_reported_before_it_is_removed() {
    let mut core = core();
    let effects =
        core.apply_assignments(wants(fence(1, 1), true, app_of(json!({})), &[1], &[]), at(0)).unwrap();
    assert!(core.checkpoint().fence == fence(1, 1) && core.checkpoint().seq_ceiling > 0);
    assert_eq!(short(effects), ["start process"]);
    assert_eq!(report(&core, 1).0, TaskState::Staging);
    assert_eq!(short(core.started(found(1, RunStatus::Running), at(10))), ["await exit"]);
    assert_eq!(ack(&mut core, 15), [""; 0], "a running task is not removed");
    assert_eq!(short(core.exited(&task(1), &exit(1), at(20))), ["stop checks"]);
    assert_eq!(report(&core, 1), (TaskState::Failed, "Command exited with status 1".to_owned()));
    assert_eq!(core.reports_after(0, 9).len(), 1);
    assert_eq!(ack(&mut core, 30), ["remove"]);
    assert_eq!(core.all_reports().0, []);
    let effects = core.removed(&task(1), at(40));
    assert!(effects.contains(&Effect::DeleteCheckpoint(task(1))));
    let assigned = |index, kill: &[_]| wants(fence(1, index), false, app_of(json!({})), &[1], kill);
    let again = core.apply_assignments(assigned(1, &[(1, 0)]), at(50)).unwrap();
    assert_eq!(short(again), [""; 0], "assignments sent before the end was acknowledged have no effect");
    assert_eq!(core.all_reports().0, []);
    core.apply_assignments(wants(fence(1, 2), false, app_of(json!({})), &[], &[]), at(60)).unwrap();
    assert_eq!(core.apply_assignments(assigned(1, &[]), at(70)), None, "an older fence is refused");
    assert!(!core.recently_ended.contains(&task(1)), "tasks are forgotten with a higher fence");
}

/// Masters that were restored from a backup do not know the tasks that were placed after it. One of them stayed in Staging for
/// five minutes, because the agent took it for the earlier task, which it was removing.
#[test]
fn a_new_task_with_the_id_of_an_earlier_one_is_reported_as_not_started() {
    let assigned = |index, staged_at| {
        let mut message = wants(fence(1, index), false, app_of(json!({})), &[1], &[]);
        message.to_run[0].staged_at = Some(at(staged_at));
        message
    };
    for (stage, effects) in
        [("running", vec!["stop checks", "Term"]), ("ended", vec![]), ("removing", vec![])]
    {
        let mut core = core();
        core.apply_assignments(assigned(1, 0), at(0)).unwrap();
        core.started(found(1, RunStatus::Running), at(10));
        let again = core.apply_assignments(assigned(2, 0), at(20)).unwrap();
        assert_eq!(short(again), [""; 0], "this is the same task");
        if stage != "running" {
            core.exited(&task(1), &exit(1), at(30));
        }
        if stage == "removing" {
            assert_eq!(ack(&mut core, 40), ["remove"]);
        }
        let (_, last) = core.all_reports();
        assert_eq!(short(core.apply_assignments(assigned(3, 5), at(50)).unwrap()), effects, "{stage}");
        core.exited(&task(1), &exit(143), at(60));
        let (state, message) = report(&core, 1);
        assert_eq!(state, TaskState::Killed, "{stage}");
        assert!(message.contains("another task with this id"), "{stage}: {message}");
        assert!(core.has_reports_after(last), "the masters may have seen the earlier end before: {stage}");
        // The earlier removal may end only now.
        core.removed(&task(1), at(70));
        assert_eq!(ack(&mut core, 80), ["remove"], "{stage}");
        core.removed(&task(1), at(90));
        assert_eq!(core.all_reports().0, [], "{stage}");
    }
}

#[test]
fn a_sandbox_is_kept_and_the_end_of_the_apps_last_task_is_noted() {
    let mut core = core();
    core.apply_assignments(wants(fence(1, 1), true, app_of(json!({})), &[1, 2, 3], &[]), at(0)).unwrap();
    for n in 1..4 {
        core.started(found(n, RunStatus::Running), at(10));
    }
    core.exited(&task(1), &exit(1), at(20));
    core.apply_assignments(wants(fence(1, 2), true, app_of(json!({})), &[], &[(2, 9), (3, 9)]), at(30))
        .unwrap();
    core.exited(&task(2), &exit(143), at(40));
    core.exited(&task(3), &exit(143), at(40));
    ack(&mut core, 50);
    for (n, expected) in [(1, "keep"), (2, "keep"), (3, "keep of former app")] {
        assert_eq!(short(core.removed(&task(n), at(60))), [expected]);
    }
}

#[test]
fn a_task_whose_sandbox_is_too_large_is_killed_and_has_failed() {
    for (disk, effects) in [(0, &[][..]), (5, &["Kill"][..])] {
        let mut core = core();
        running(&mut core, json!({"disk": disk}));
        assert_eq!(core.disk_limits_mib().count(), effects.len());
        assert_eq!(short(core.disk_limit_exceeded(&task(1), "too large", at(20))), effects);
    }
    let mut core = core();
    running(&mut core, json!({"disk": 4.2}));
    assert!(core.disk_limits_mib().map(|(_, mib)| mib).eq([5]));
    core.disk_limit_exceeded(&task(1), "too large", at(20));
    assert_eq!(report(&core, 1).0, TaskState::Running);
    let again = core.disk_limit_exceeded(&task(1), "too large", at(30));
    assert_eq!(short(again), ["Kill"], "again, until it has ended");
    core.exited(&task(1), &exit(137), at(40));
    assert_eq!(report(&core, 1), (TaskState::Failed, "Disk limit exceeded: too large".to_owned()));
    assert_eq!(short(core.disk_limit_exceeded(&task(1), "too large", at(50))), [""; 0]);
}

#[test]
fn the_end_of_a_killed_task_is_urgent_and_replaces_the_report_of_its_kill() {
    let mut core = core();
    running(&mut core, json!({}));
    let (_, sent) = core.all_reports();
    core.apply_assignments(wants(fence(1, 2), false, app_of(json!({})), &[], &[(1, 1000)]), at(20)).unwrap();
    assert!(core.has_reports_after(sent) && !core.has_urgent_reports_after(sent));
    core.exited(&task(1), &exit(143), at(21));
    assert!(core.has_urgent_reports_after(sent));
    assert!(core.reports_after(sent, 9).iter().map(|report| report.state).eq([TaskState::Killed]));
}

#[test]
fn processes_killed_for_memory_are_reported_while_the_task_runs() {
    let mut core = core();
    running(&mut core, json!({}));
    let kills = |core: &Core| core.all_reports().0[0].memory_kills;
    let reported = |core: &Core| core.all_reports().1;
    let before = reported(&core);
    core.memory_kills(&task(1), 2, at(20));
    assert_eq!((kills(&core), reported(&core)), (2, before + 1));
    core.memory_kills(&task(1), 2, at(30));
    assert_eq!(reported(&core), before + 1, "the same ones are reported once");
    core.exited(&task(1), &exit(3), at(40));
    assert_eq!(report(&core, 1), (TaskState::Failed, "Command exited with status 3".to_owned()));
    core.memory_kills(&task(1), 3, at(50));
    assert_eq!(kills(&core), 2);
}

#[test]
fn a_task_that_an_earlier_release_has_started_has_no_disk_limit() {
    let mut before = core();
    let message = wants(fence(1, 1), false, app_of(json!({"disk": 5})), &[1], &[]);
    let started = kept_records(before.apply_assignments(message, at(0)).unwrap()).pop().unwrap();
    let mut earlier = serde_json::to_value(&started).unwrap();
    for field in ["has_disk_limit", "health", "readiness"] {
        assert!(earlier.as_object_mut().unwrap().remove(field).is_some());
    }
    for (checkpoint, limits) in [(started, 1), (serde_json::from_value(earlier).unwrap(), 0)] {
        let mut after = core();
        after.restore(vec![checkpoint], at(50));
        after.reconcile_tasks(RuntimeKind::Process, vec![found(1, RunStatus::Running)], at(60));
        assert_eq!(after.disk_limits_mib().count(), limits);
    }
}

/// Rights contain secrets, so they are not on disk. Without them the task could do more than it may.
#[test]
fn a_launch_with_rights_is_not_repeated_by_a_restarted_agent() {
    let rights = TaskRights { policy: Policy::strict(), ..Default::default() };
    for (rights, state) in [(Some(Box::new(rights)), TaskState::Dropped), (None, TaskState::Staging)] {
        let mut before = core();
        let mut message = wants(fence(1, 1), false, app_of(json!({})), &[1], &[]);
        message.to_run[0].rights.clone_from(&rights);
        let effects = before.apply_assignments(message, at(0)).unwrap();
        let launched = effects.iter().find_map(|effect| match effect {
            Effect::Start(request) => Some(request.rights.clone()),
            _ => None,
        });
        assert_eq!(launched, Some(rights));
        let mut after = core();
        after.restore(vec![kept_records(effects).pop().unwrap()], at(50));
        after.reconcile_tasks(RuntimeKind::Process, vec![], at(60));
        after.removed(&task(1), at(70));
        assert_eq!(report(&after, 1).0, state);
    }
}

#[test]
fn an_exited_task_is_reported_as_finished_failed_or_killed() {
    for (code, kill, state) in
        [(0, false, TaskState::Finished), (3, false, TaskState::Failed), (143, true, TaskState::Killed)]
    {
        let mut core = core();
        running(&mut core, json!({}));
        if kill {
            core.apply_assignments(wants(fence(1, 2), false, app_of(json!({})), &[], &[(1, 3000)]), at(20))
                .unwrap();
        }
        core.exited(&task(1), &exit(code), at(30));
        assert_eq!(report(&core, 1).0, state);
        let exit = core.all_reports().0[0].exit;
        assert_eq!(exit, Some(TaskExit { code: Some(code), out_of_memory: false }));
    }
}

/// The end of a good one would stop its release.
#[test]
fn a_task_that_ends_with_the_docker_engine_is_lost_unless_it_had_used_up_its_memory() {
    for (out_of_memory, state) in [(false, TaskState::Gone), (true, TaskState::Failed)] {
        let mut core = core();
        running(&mut core, json!({}));
        core.exited(&task(1), &Exit { out_of_memory, engine_stopped: true, ..exit(137) }, at(30));
        assert_eq!(report(&core, 1).0, state);
    }
}

#[test]
fn older_leaders_are_refused_also_after_a_restart() {
    let mut core = core();
    let message = |fence| wants(fence, false, app_of(json!({})), &[1], &[]);
    for (at_fence, obeyed) in
        [((2, 5), true), ((2, 4), false), ((1, 9), false), ((2, 5), true), ((3, 0), true)]
    {
        assert_eq!(
            core.apply_assignments(message(fence(at_fence.0, at_fence.1)), at(0)).is_some(),
            obeyed,
            "{at_fence:?}"
        );
    }
    let kept = AgentCheckpoint { fence: core.fence(), seq_ceiling: 7 };
    let mut core = SavedCore(Core::new(kept, Runtimes::default(), CAPACITY));
    assert!(core.apply_assignments(message(fence(2, 99)), at(0)).is_none());
    assert!(core.apply_assignments(message(fence(3, 0)), at(0)).is_some());
    assert!(core.reports_after(0, 9)[0].seq > 7, "numbers go on after those that were reserved");
}

#[test]
fn a_kill_is_sigterm_then_sigkill_until_it_ends() {
    let mut core = core();
    running(&mut core, json!({}));
    let kill = |grace| wants(fence(1, 2), false, app_of(json!({})), &[], &[(1, grace)]);
    assert_eq!(short(core.apply_assignments(kill(3000), at(100)).unwrap()), ["stop checks", "Term"]);
    assert_eq!(report(&core, 1).0, TaskState::Killing);
    assert_eq!(
        short(core.apply_assignments(kill(9000), at(200)).unwrap()),
        [""; 0],
        "asked again: no second SIGTERM"
    );
    assert_eq!(core.next_due(), Some(at(3100)));
    assert_eq!(short(core.tick(at(3099))), [""; 0]);
    assert_eq!(short(core.tick(at(3100))), ["Kill"]);
    assert_eq!(short(core.tick(at(13_100))), ["Kill"]);
    core.exited(&task(1), &exit(137), at(13_200));
    assert_eq!(report(&core, 1).0, TaskState::Killed);
    assert_eq!(core.next_due(), None);
}

#[test]
fn a_jump_of_the_clock_ends_no_grace_period() {
    const DAY: u64 = 86_400_000;
    let check = json!({"protocol": "TCP", "delaySeconds": 0, "gracePeriodSeconds": 9, "intervalSeconds": 1,
        "ipProtocol": "IPv4", "maxConsecutiveFailures": 3, "timeoutSeconds": 1});
    let mut core = core();
    running(&mut core, json!({"healthChecks": [check]}));
    core.on_clock_jump(DAY);
    let fail = |core: &mut Core, millis| {
        core.probed(&task(1), &CheckKey::Health(0), &ProbeResult::Failed("refused".into(), None), at(millis));
        core.all_reports().0[0].health.first().map_or(0, |health| health.consecutive_failures)
    };
    assert_eq!([fail(&mut core, DAY + 9_000), fail(&mut core, DAY + 9_010)], [0, 1]);
    let kill = wants(fence(1, 2), false, app_of(json!({})), &[], &[(1, 3000)]);
    core.apply_assignments(kill, at(DAY + 10_000)).unwrap();
    core.on_clock_jump(DAY);
    assert_eq!(core.next_due(), Some(at(2 * DAY + 13_000)));
    assert_eq!(short(core.tick(at(2 * DAY + 12_999))), [""; 0]);
    assert_eq!(short(core.tick(at(2 * DAY + 13_000))), ["Kill"]);
}

#[test]
fn a_second_kill_can_shorten_the_grace_period() {
    let mut core = core();
    running(&mut core, json!({}));
    core.apply_assignments(wants(fence(1, 2), false, app_of(json!({})), &[], &[(1, 60_000)]), at(0)).unwrap();
    core.apply_assignments(wants(fence(1, 3), false, app_of(json!({})), &[], &[(1, 1000)]), at(10)).unwrap();
    assert_eq!(short(core.tick(at(1010))), ["Kill"]);
}

/// The task can save its work between the notice and SIGTERM.
#[test]
fn a_planned_end_is_announced_before_sigterm() {
    let notice = Some(Notice { signal: NoticeSignal::Sigusr1, seconds: 20 });
    let kill = |core: &mut SavedCore, notice, millis| {
        let mut message = wants(fence(1, 2), false, app_of(json!({})), &[], &[(1, 3000)]);
        message.to_kill[0].notice = notice;
        short(core.apply_assignments(message, at(millis)).unwrap())
    };
    let mut core = core();
    running(&mut core, json!({}));
    assert_eq!(kill(&mut core, notice, 100), ["stop checks", "Notice(Sigusr1)"]);
    assert_eq!(report(&core, 1).0, TaskState::Killing);
    assert_eq!(kill(&mut core, notice, 200), [""; 0], "asked again");
    assert_eq!(core.next_due(), Some(at(20_100)));
    assert_eq!(short(core.tick(at(20_100))), ["Term"]);
    assert_eq!(short(core.tick(at(23_100))), ["Kill"]);

    let mut core = self::core();
    running(&mut core, json!({}));
    kill(&mut core, notice, 100);
    let longer = wants(fence(1, 3), false, app_of(json!({})), &[], &[(1, 60_000)]);
    let effects = short(core.apply_assignments(longer, at(200)).unwrap());
    assert_eq!(effects, ["Term"], "a kill without notice does not wait");
    assert_eq!(short(core.tick(at(3_200))), ["Kill"], "the shorter grace period counts");
}

#[test]
fn a_kill_while_launching_calls_the_launch_off() {
    for late in [false, true] {
        let mut core = core();
        core.apply_assignments(wants(fence(1, 1), false, app_of(json!({})), &[1], &[]), at(0)).unwrap();
        let kill = wants(fence(1, 2), false, app_of(json!({})), &[], &[(1, 3000)]);
        assert_eq!(short(core.apply_assignments(kill, at(10)).unwrap()), ["cancel"]);
        if late {
            let effects = core.started(found(1, RunStatus::Running), at(20));
            assert_eq!(short(effects), ["await exit", "stop checks", "Term"]);
            continue;
        }
        assert_eq!(short(core.launch_cancelled(&task(1), at(20))), ["remove"]);
        assert_eq!(report(&core, 1).0, TaskState::Killing);
        core.removed(&task(1), at(30));
        assert_eq!(report(&core, 1).0, TaskState::Killed);
    }
}

fn no_space() -> RuntimeError {
    RuntimeError::NoSpace { reason: "the disk is full".to_owned(), bytes: None }
}

#[test]
fn the_error_decides_whether_a_failed_launch_is_retried() {
    let failed = |text: &str| RuntimeError::Failed(text.into());
    let read_only = std::io::Error::from(std::io::ErrorKind::ReadOnlyFilesystem);
    for (error, state, message) in [
        (failed("no such image"), TaskState::Failed, "no such image"),
        (failed("/no space left on device"), TaskState::Failed, "/no space left on device"),
        (no_space(), TaskState::Dropped, "the disk is full"),
        (RuntimeError::of_io(&read_only, "read-only".into()), TaskState::Dropped, "read-only"),
        (RuntimeError::Unsupported("no GPUs".into()), TaskState::Error, "no GPUs"),
        (
            RuntimeError::Unavailable("Docker is down".into()),
            TaskState::Staging,
            "Docker is down; trying again",
        ),
    ] {
        let mut core = core();
        core.apply_assignments(wants(fence(1, 1), false, app_of(json!({})), &[1], &[]), at(0)).unwrap();
        assert_eq!(short(core.launch_failed(&task(1), &error, at(10))), [""; 0]);
        assert_eq!(report(&core, 1), (state, message.to_owned()));
    }
}

#[test]
fn an_image_that_does_not_fit_on_the_disk_is_a_failure_of_the_task() {
    let mut core = core();
    core.apply_assignments(wants(fence(1, 1), false, app_of(json!({})), &[1], &[]), at(0)).unwrap();
    assert_eq!(short(core.launch_failed(&task(1), &RuntimeError::NotFetched, at(10))), ["fetch"]);
    assert!(!core.is_fetched(&task(1)), "other tasks may have room");
    core.launch_failed(&task(1), &no_space(), at(20));
    assert_eq!(report(&core, 1).0, TaskState::Failed);
}

#[test]
fn launches_without_a_runtime_are_retried_with_growing_delays_until_the_task_fails() {
    let mut core = core();
    core.apply_assignments(wants(fence(1, 1), false, app_of(json!({})), &[1, 2], &[]), at(0)).unwrap();
    let away = RuntimeError::Unavailable("down".into());
    let mut now = 0;
    for pause in [1000, 2000, 4000, 8000] {
        core.launch_failed(&task(1), &away, at(now));
        assert_eq!(short(core.tick(at(now + pause - 1))), [""; 0]);
        now += pause;
        assert_eq!(short(core.tick(at(now))), ["start process"]);
    }
    core.launch_failed(&task(1), &away, at(now));
    assert_eq!(report(&core, 1), (TaskState::Dropped, "down".to_owned()), "another machine may start it");
    core.launch_failed(&task(2), &away, at(10));
    core.apply_assignments(wants(fence(1, 2), false, app_of(json!({})), &[], &[(2, 0)]), at(20)).unwrap();
    assert_eq!((report(&core, 2).0, core.next_due()), (TaskState::Killed, None));
}

fn task_of_run() -> TaskId {
    "prod.report__20261222190000abcde.instance-00000000-0000-0000-0000-000000000001._app.1".parse().unwrap()
}

/// The masters end a task that takes too long to start. A pull of its image has not run it.
#[test]
fn a_run_whose_task_is_killed_while_its_image_is_pulled_may_have_another_one() {
    for (id, is_pulling, state) in [
        (task_of_run(), true, TaskState::Dropped),
        (task_of_run(), false, TaskState::Killed),
        (task(1), true, TaskState::Killed),
    ] {
        let mut core = core();
        let mut message = wants(fence(1, 1), false, app_of(json!({})), &[1], &[]);
        message.to_run[0].task = id.clone();
        core.apply_assignments(message, at(0)).unwrap();
        if is_pulling {
            assert_eq!(short(core.launch_failed(&id, &RuntimeError::NotFetched, at(10))), ["fetch"]);
        }
        let kill = vec![KillTask::new(id.clone(), 0)];
        let message = wants(fence(1, 2), false, app_of(json!({})), &[], &[]);
        assert_eq!(
            short(core.apply_assignments(Assignments { to_kill: kill, ..message }, at(20)).unwrap()),
            ["cancel"]
        );
        assert_eq!(short(core.launch_cancelled(&id, at(30))), ["remove"]);
        core.removed(&id, at(40));
        assert_eq!(core.all_reports().0[0].state, state);
    }
}

/// The policy of a job may forbid a second start.
#[test]
fn a_run_whose_task_may_have_started_is_not_launched_again() {
    let unconfirmed = RuntimeError::Unconfirmed("down".into());
    for (id, state) in [(task_of_run(), TaskState::Gone), (task(1), TaskState::Staging)] {
        let mut core = core();
        let mut message = wants(fence(1, 1), false, app_of(json!({})), &[1], &[]);
        message.to_run[0].task = id.clone();
        core.apply_assignments(message, at(0)).unwrap();
        core.launch_failed(&id, &unconfirmed, at(10));
        let (reports, _) = core.all_reports();
        assert_eq!(reports[0].state, state);
    }
}

#[test]
fn a_long_pull_that_docker_breaks_off_is_retried() {
    let mut core = core();
    core.apply_assignments(wants(fence(1, 1), false, app_of(json!({})), &[1], &[]), at(0)).unwrap();
    assert_eq!(short(core.launch_failed(&task(1), &RuntimeError::NotFetched, at(10))), ["fetch"]);
    core.launch_failed(&task(1), &RuntimeError::Unavailable("down".into()), at(300_000));
    assert_eq!(report(&core, 1), (TaskState::Staging, "down; trying again".to_owned()));
}

#[test]
fn progress_is_reported_now_and_then() {
    let mut core = core();
    core.apply_assignments(wants(fence(1, 1), false, app_of(json!({})), &[1], &[]), at(0)).unwrap();
    for (millis, text, expected) in
        [(10, "pulling a", "pulling a"), (20, "10%", "pulling a"), (1010, "90%", "90%")]
    {
        core.progress(&task(1), text, at(millis));
        assert_eq!(report(&core, 1), (TaskState::Staging, expected.to_owned()));
    }
    core.started(found(1, RunStatus::Running), at(1020));
    assert_eq!(report(&core, 1), (TaskState::Running, String::new()));
}

#[test]
fn a_task_missing_in_the_complete_set_is_killed() {
    let mut core = core();
    running(&mut core, json!({"taskKillGracePeriodSeconds": 7}));
    let nothing = wants(fence(1, 2), true, app_of(json!({})), &[], &[]);
    assert_eq!(short(core.apply_assignments(nothing.clone(), at(100)).unwrap()), ["stop checks", "Term"]);
    assert_eq!(core.next_due(), Some(at(7100)));
    core.exited(&task(1), &exit(143), at(200));
    assert_eq!(
        short(core.apply_assignments(nothing, at(300)).unwrap()),
        ["remove"],
        "the leader already knows the end"
    );
}

#[test]
fn a_killed_task_that_is_unknown_is_reported_as_dropped() {
    let mut core = core();
    let kill = wants(fence(1, 1), false, app_of(json!({})), &[], &[(9, 0)]);
    assert_eq!(short(core.apply_assignments(kill.clone(), at(0)).unwrap()), [""; 0]);
    assert_eq!(report(&core, 9).0, TaskState::Dropped);
    assert_eq!(ack(&mut core, 1), [""; 0]);
    core.apply_assignments(kill, at(2)).unwrap();
    assert_eq!(core.all_reports().0, [], "reported once and acknowledged");
}

#[test]
fn a_task_that_cannot_run_is_reported_as_error() {
    let mut core = core();
    core.apply_assignments(wants(fence(1, 1), false, app_of(json!({"executor": "x"})), &[1], &[]), at(0))
        .unwrap();
    assert_eq!(report(&core, 1).0, TaskState::Error);
    let mut message = wants(fence(1, 1), false, app_of(json!({})), &[2], &[]);
    message.apps.clear();
    core.apply_assignments(message, at(0)).unwrap();
    assert_eq!(report(&core, 2).0, TaskState::Error);
}

#[test]
fn removal_is_tried_until_it_succeeds() {
    let mut core = core();
    running(&mut core, json!({}));
    core.vanished(&task(1), at(20));
    assert_eq!(report(&core, 1).0, TaskState::Gone);
    assert_eq!(ack(&mut core, 30), ["remove"]);
    core.remove_failed(&task(1), at(40));
    assert_eq!(short(core.tick(at(1040))), ["remove"]);
}

#[test]
fn only_changed_check_results_are_reported() {
    let check = json!({"protocol": "TCP", "delaySeconds": 0, "gracePeriodSeconds": 0, "intervalSeconds": 1,
        "ipProtocol": "IPv4", "maxConsecutiveFailures": 3, "timeoutSeconds": 1});
    let mut core = core();
    running(&mut core, json!({"healthChecks": [check.clone(), check]}));
    let seq = core.all_reports().1;
    core.probed(&task(1), &CheckKey::Health(1), &ProbeResult::Passed(None), at(20));
    core.probed(&task(1), &CheckKey::Health(1), &ProbeResult::Passed(None), at(30));
    core.probed(&task(1), &CheckKey::Health(0), &ProbeResult::Failed("refused".into(), None), at(40));
    core.probed(&task(1), &CheckKey::Health(7), &ProbeResult::Passed(None), at(50));
    let reports = core.reports_after(seq, 9);
    assert_eq!((reports.len(), reports[0].seq), (1, seq + 1), "not every success is reported");
    let health: Vec<(u32, bool)> =
        reports[0].health.iter().map(|health| (health.check, health.alive)).collect();
    assert_eq!(health, [(0, false), (1, true)]);
    let seq = core.all_reports().1;
    core.probed(&task(1), &CheckKey::Health(1), &ProbeResult::Passed(None), at(60));
    assert!(!core.has_reports_after(seq));
    let later = at(60 + results::REPORT_MILLIS);
    core.probed(&task(1), &CheckKey::Health(1), &ProbeResult::Passed(None), later);
    let reports = core.reports_after(seq, 9);
    assert_eq!(reports[0].health[1].last_success, Some(later), "it moves on, in coarse steps");
}

/// Each report has the results of all checks, and is written to the log of the masters.
#[test]
fn results_of_several_checks_share_reports_until_the_health_of_the_task_changes() {
    let check = json!({"protocol": "TCP", "delaySeconds": 0, "gracePeriodSeconds": 0, "intervalSeconds": 1,
        "ipProtocol": "IPv4", "maxConsecutiveFailures": 2, "timeoutSeconds": 1});
    let mut core = core();
    running(&mut core, json!({"healthChecks": vec![check; 4]}));
    let reports = |core: &mut Core, result: ProbeResult, millis| {
        let count = |check| {
            let before = core.all_reports().1;
            core.probed(&task(1), &CheckKey::Health(check), &result, at(millis));
            core.all_reports().1 - before
        };
        (0..4).map(count).collect::<Vec<_>>()
    };
    let failed = || ProbeResult::Failed("refused".into(), None);
    assert_eq!(reports(&mut core, failed(), 1000), [1, 0, 0, 0]);
    assert_eq!(reports(&mut core, failed(), 2000), [0; 4]);
    let seq = core.all_reports().1;
    assert_eq!(core.next_due(), Some(at(4000)));
    core.tick(at(4000));
    assert_eq!((core.all_reports().1, core.next_due()), (seq + 1, None));
    assert_eq!(reports(&mut core, failed(), 4500), [1, 0, 0, 0], "the masters end the task now");
    assert_eq!(reports(&mut core, ProbeResult::Passed(None), 5000), [0, 0, 0, 1]);
}

fn kept_records(effects: Vec<Effect>) -> Vec<TaskCheckpoint> {
    let checkpoint = |effect| {
        if let Effect::SaveCheckpoint(checkpoint) = effect { Some(*checkpoint) } else { None }
    };
    effects.into_iter().filter_map(checkpoint).collect()
}

#[test]
fn the_end_of_a_killed_task_has_the_first_reason_of_the_masters() {
    let mut core = core();
    running(&mut core, json!({}));
    for reason in ["since its agent is drained", "since its app was removed", ""] {
        core.kill(&KillTask { reason: reason.into(), ..KillTask::new(task(1), 500) }, at(20));
    }
    core.exited(&task(1), &exit(143), at(30));
    let message = "Killed since its agent is drained: Command exited with status 143 (signal 15)";
    assert_eq!(report(&core, 1), (TaskState::Killed, message.to_owned()));
}

#[test]
fn a_restarted_agent_continues_from_its_checkpoints() {
    let accepted = |effects: Vec<Effect>| kept_records(effects).pop().unwrap();
    let mut before = core();
    let message = wants(fence(1, 1), false, app_of(json!({})), &[1], &[]);
    let waiting = accepted(before.apply_assignments(message, at(0)).unwrap());
    let up = accepted(before.started(found(1, RunStatus::Running), at(10)));
    let killed = TaskCheckpoint { kill_grace_millis: Some(500), ..up.clone() };
    let announced = TaskCheckpoint { term_at: Some(at(9_000_000)), ..killed.clone() };
    let ended = accepted(before.exited(&task(1), &exit(3), at(20)));
    assert_eq!(ended.exit.and_then(|exit| exit.code), Some(3));
    let running = Some(RunStatus::Running);
    for (checkpoint, found_status, effects, state) in [
        (Some(&waiting), None, vec!["remove"], TaskState::Staging),
        (Some(&waiting), Some(RunStatus::Created), vec!["remove"], TaskState::Staging),
        (Some(&waiting), running.clone(), vec!["await exit"], TaskState::Running),
        (Some(&up), running.clone(), vec!["await exit"], TaskState::Running),
        (Some(&up), None, vec![], TaskState::Gone),
        (Some(&up), Some(RunStatus::Exited(exit(0))), vec![], TaskState::Finished),
        (Some(&killed), running.clone(), vec!["await exit", "stop checks", "Term"], TaskState::Killing),
        (Some(&announced), running.clone(), vec!["await exit"], TaskState::Killing),
        (Some(&killed), Some(RunStatus::Exited(exit(143))), vec![], TaskState::Killed),
        (Some(&ended), Some(RunStatus::Exited(exit(3))), vec![], TaskState::Failed),
        (Some(&ended), None, vec![], TaskState::Failed),
        (None, running, vec!["await exit"], TaskState::Running),
        (None, Some(RunStatus::Exited(exit(1))), vec![], TaskState::Failed),
    ] {
        let mut after = core();
        assert_eq!(short(after.restore(checkpoint.cloned().into_iter().collect(), at(50))), [""; 0]);
        let list = found_status.clone().map(|status| found(1, status)).into_iter().collect();
        let effect_names = short(after.reconcile_tasks(RuntimeKind::Process, list, at(60)));
        let without_checks =
            effect_names.iter().map(String::as_str).filter(|effect| *effect != "check").collect::<Vec<_>>();
        assert_eq!(
            (without_checks, report(&after, 1).0),
            (effects, state),
            "{checkpoint:?} {found_status:?}"
        );
    }
}

#[test]
fn a_restarted_agent_keeps_the_results_of_checks_until_one_says_otherwise() {
    let check = json!({"protocol": "TCP", "delaySeconds": 15, "gracePeriodSeconds": 300, "intervalSeconds": 3,
        "ipProtocol": "IPv4", "maxConsecutiveFailures": 3, "timeoutSeconds": 1});
    let readiness = json!({"name": "r", "protocol": "HTTP", "path": "/", "portName": "http", "intervalSeconds": 30,
        "timeoutSeconds": 10, "httpStatusCodesForReady": [200], "preserveLastResponse": false});
    let results = |core: &Core| {
        let report = core.all_reports().0.remove(0);
        (report.health, report.readiness)
    };
    let mut before = core();
    running(&mut before, json!({"healthChecks": [check], "readinessChecks": [readiness]}));
    before.probed(&task(1), &CheckKey::Readiness(0), &ProbeResult::Passed(None), at(20));
    let effects = before.probed(&task(1), &CheckKey::Health(0), &ProbeResult::Passed(None), at(20));
    let on_disk = serde_json::to_vec(&kept_records(effects)).unwrap();

    let mut after = core();
    after.restore(serde_json::from_slice(&on_disk).unwrap(), at(50));
    assert_eq!(results(&after), results(&before), "also while the runtime does not answer");
    let effects = after.reconcile_tasks(RuntimeKind::Process, vec![found(1, RunStatus::Running)], at(10_005));
    let ages = effects.iter().filter_map(|effect| match effect {
        Effect::StartChecks(target) => Some(target.age_millis),
        _ => None,
    });
    assert_eq!(ages.collect::<Vec<_>>(), [10_000], "the delay of the first check goes on");
    let (health, readiness) = results(&after);
    assert!(health[0].alive && readiness[0].ready);
    for key in [CheckKey::Health(0), CheckKey::Readiness(0)] {
        after.probed(&task(1), &key, &ProbeResult::Failed("refused".into(), None), at(10_010));
    }
    let (health, readiness) = results(&after);
    assert_eq!((health[0].alive, health[0].consecutive_failures), (false, 1), "it was healthy: this counts");
    assert!(readiness[0].ready, "ready for good");
}

/// Many programs end with 0 or 143 when the machine is shut down, and Docker gives others 255 when it is up again.
#[test]
fn the_tasks_of_apps_are_lost_with_their_machine_and_do_not_fail() {
    let mut of_run = task(1);
    of_run.instance.owner = "prod.report/a1".parse::<base::ids::RunId>().unwrap().into();
    for (task, code, state) in [
        (task(1), 0, TaskState::Gone),
        (task(1), 143, TaskState::Gone),
        (task(1), 255, TaskState::Gone),
        // Its work may have been complete before.
        (of_run.clone(), 0, TaskState::Finished),
        (of_run.clone(), 1, TaskState::Failed),
        (of_run, 255, TaskState::Gone),
    ] {
        let mut core = core();
        core.on_machine_restart();
        let exited = ObservedTask { task, ..found(1, RunStatus::Exited(exit(code))) };
        core.reconcile_tasks(RuntimeKind::Docker, vec![exited], at(60));
        assert_eq!(core.all_reports().0[0].state, state, "{code}");
        assert!(core.all_reports().0[0].exit.is_some(), "the leader learns that it has run");
    }
}

#[test]
fn a_launch_with_volumes_is_not_begun_anew_after_a_restart_of_the_machine() {
    let assignments = wants(fence(1, 1), false, app_of(json!({})), &[1], &[]);
    let mut records = kept_records(core().apply_assignments(assignments, at(0)).unwrap());
    let app = app_of(json!({"sharedVolumes": [{"name": "data", "target": "/data"}]}));
    records.iter_mut().for_each(|record| record.app = Some(app.clone().into()));
    let mut after = core();
    after.on_machine_restart();
    after.restore(records, at(50));
    let saved = kept_records(after.reconcile_tasks(RuntimeKind::Process, vec![], at(60)));
    assert!(matches!(saved[0].stage, super::TaskStage::Ended(TaskState::Gone, ..)), "{saved:?}");
    assert_eq!(saved[0].exit, None);
}

#[test]
fn an_interrupted_launch_is_begun_anew_after_cleaning_up() {
    let mut before = core();
    let effects =
        before.apply_assignments(wants(fence(1, 1), false, app_of(json!({})), &[1], &[]), at(0)).unwrap();
    let mut after = core();
    after.restore(kept_records(effects), at(50));
    assert_eq!(short(after.tick(at(55))), [""; 0], "nothing before the runtime has been asked");
    after.reconcile_tasks(RuntimeKind::Docker, vec![], at(60));
    assert_eq!(short(after.reconcile_tasks(RuntimeKind::Process, vec![], at(60))), ["remove"]);
    assert_eq!(short(after.removed(&task(1), at(70))), ["start process"]);
}

#[test]
fn a_task_recovered_without_checkpoint_gets_its_definition_from_the_leader() {
    let check = json!({"protocol": "TCP", "delaySeconds": 0, "gracePeriodSeconds": 0, "intervalSeconds": 1,
        "ipProtocol": "IPv4", "maxConsecutiveFailures": 3, "timeoutSeconds": 1});
    let mut core = core();
    assert_eq!(
        short(core.reconcile_tasks(RuntimeKind::Process, vec![found(1, RunStatus::Running)], at(0))),
        ["await exit"]
    );
    let message = wants(fence(1, 1), true, app_of(json!({"healthChecks": [check]})), &[1], &[]);
    assert_eq!(short(core.apply_assignments(message, at(10)).unwrap()), ["check"]);
}

/// An app whose tasks end after a minute without a leader, and get SIGKILL 20 s later.
fn stoppable() -> Value {
    let strategy = json!({"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0, "stopAfterSeconds": 60});
    json!({"unreachableStrategy": strategy, "taskKillGracePeriodSeconds": 20})
}

#[test]
fn a_task_ends_without_a_leader_after_the_time_that_its_app_names() {
    let mut core = core();
    running(&mut core, stoppable());
    assert!(core.has_tasks_to_stop() && core.next_due().is_none());
    core.set_isolated_since(Some(at(1_000)));
    assert_eq!(core.next_due(), Some(at(61_000)));
    assert_eq!(short(core.tick(at(60_999))), [""; 0]);
    assert_eq!(short(core.tick(at(61_000))), ["stop checks", "Term"]);
    assert!(core.has_tasks_to_stop(), "a restarted agent needs the time of the last contact");
    assert_eq!(short(core.tick(at(80_999))), [""; 0]);
    assert_eq!(short(core.tick(at(81_000))), ["Kill"]);
    core.exited(&task(1), &exit(137), at(81_001));
    let (state, message) = report(&core, 1);
    assert!(state == TaskState::Killed && message.contains("had no leader"), "{message}");
    assert!(!core.has_tasks_to_stop());
}

#[test]
fn tasks_run_on_without_a_leader_unless_their_app_says_otherwise() {
    for (document, isolated_since) in [(json!({}), Some(at(0))), (stoppable(), None)] {
        let mut core = core();
        running(&mut core, document);
        core.set_isolated_since(Some(at(0)));
        core.set_isolated_since(isolated_since);
        assert_eq!((short(core.tick(at(86_400_000))), core.next_due()), (Vec::new(), None));
    }
}

#[test]
fn a_notice_does_not_delay_the_end_of_a_task_without_a_leader() {
    let mut core = core();
    running(&mut core, stoppable());
    let mut message = wants(fence(1, 2), false, app_of(json!({})), &[], &[(1, 20_000)]);
    message.to_kill[0].notice = Some(Notice { signal: NoticeSignal::Sigusr1, seconds: 3600 });
    core.apply_assignments(message, at(20)).unwrap();
    core.set_isolated_since(Some(at(1_000)));
    assert_eq!(short(core.tick(at(61_000))), ["Term"]);
}

/// Another task may run in its place by now.
#[test]
fn an_agent_that_starts_after_that_time_ends_the_task_at_once() {
    let mut before = core();
    before.apply_assignments(wants(fence(1, 1), false, app_of(stoppable()), &[1], &[]), at(0)).unwrap();
    let checkpoints = kept_records(before.started(found(1, RunStatus::Running), at(10)));
    let mut after = core();
    after.set_isolated_since(Some(at(20)));
    after.restore(checkpoints, at(3_600_000));
    after.reconcile_tasks(RuntimeKind::Process, vec![found(1, RunStatus::Running)], at(3_600_000));
    assert_eq!(short(after.tick(at(3_600_000))), ["stop checks", "Term", "Kill"]);
}

/// Its standby process has ended it, and has noted that it is killed.
#[test]
fn a_task_that_was_ended_without_a_leader_while_no_agent_ran_has_not_failed() {
    let mut before = core();
    before.apply_assignments(wants(fence(1, 1), false, app_of(stoppable()), &[1], &[]), at(0)).unwrap();
    let mut checkpoint = kept_records(before.started(found(1, RunStatus::Running), at(10))).pop().unwrap();
    for (kill_grace_millis, expected) in [(None, TaskState::Failed), (Some(20_000), TaskState::Killed)] {
        checkpoint.kill_grace_millis = kill_grace_millis;
        let mut after = core();
        after.set_isolated_since(Some(at(20)));
        after.restore(vec![checkpoint.clone()], at(70_000));
        let exited = found(1, RunStatus::Exited(exit(143)));
        after.reconcile_tasks(RuntimeKind::Process, vec![exited], at(70_000));
        let (state, message) = report(&after, 1);
        assert_eq!((state, message.contains("had no leader")), (expected, expected == TaskState::Killed));
    }
}

/// The allocator has blocks of this size, and the next larger ones have 448 bytes.
#[test]
fn a_task_takes_at_most_384_bytes_of_an_agent() {
    assert!(size_of::<LocalTask>() <= 384, "{}", size_of::<LocalTask>());
}
