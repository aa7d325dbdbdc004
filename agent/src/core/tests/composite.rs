//! Tasks with several containers, on a machine whose runtime and disk answer one effect after the other.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

use super::*;

const HOLDER: u8 = TaskId::CONTAINER_MAX;
const ADDRESS: [u8; 4] = [172, 17, 0, 2];

fn part(number: u8) -> TaskId {
    task(1).of_container(number)
}

fn container(name: &str, grace_seconds: u32) -> Value {
    json!({"name": name, "image": {"id": name}, "lifecycle": {"killGracePeriodSeconds": grace_seconds}})
}

/// The init containers 1 and 2, and the main containers 3 and 4, in a network of their own.
fn pod() -> Value {
    json!({"networks": [{"mode": "container/bridge"}], "pod": {
        "initContainers": [container("first", 1), container("second", 1)],
        "containers": [container("web", 2), container("log", 60)],
    }})
}

/// The init container 1, the command 2 and the sidecar 3.
fn job() -> Value {
    let main = json!({"cpus": 1, "mem": 32, "disk": 0, "gpus": 0});
    json!({"pod": {"main": main, "initContainers": [container("first", 1)], "containers": [container("proxy", 5)]}})
}

struct PodMachine {
    core: Core,
    assignments: Assignments,
    now: u64,
    effects: VecDeque<Effect>,
    disk: BTreeMap<TaskId, TaskCheckpoint>,
    containers: BTreeMap<u8, (RuntimeKind, RunStatus)>,
    /// Containers that exit with 0 as soon as they are awaited.
    brief: Vec<u8>,
    checked: Vec<CheckTarget>,
    /// What the runtime was asked to do.
    calls: Vec<String>,
}

impl PodMachine {
    fn new(document: Value, brief: &[u8]) -> Self {
        Self {
            core: core().0,
            assignments: wants(fence(1, 1), true, app_of(document), &[1], &[]),
            now: 0,
            effects: VecDeque::new(),
            disk: BTreeMap::new(),
            containers: BTreeMap::new(),
            brief: brief.to_vec(),
            checked: Vec::new(),
            calls: Vec::new(),
        }
    }

    fn running(document: Value, brief: &[u8]) -> Self {
        let mut machine = Self::new(document, brief);
        machine.assign();
        assert_eq!(machine.report().state, TaskState::Running);
        machine
    }

    fn observed(&self, number: u8) -> ObservedTask {
        let addresses = (number == HOLDER).then_some(IpAddr::from(ADDRESS)).into_iter().collect();
        ObservedTask { task: part(number), addresses, ..found(1, self.containers[&number].1.clone()) }
    }

    /// Carries out one effect; returns whether there was one.
    fn perform(&mut self) -> bool {
        let Some(effect) = self.effects.pop_front() else { return false };
        let now = at(self.now);
        let next = match effect {
            Effect::SaveCheckpoint(checkpoint) => {
                let id = checkpoint.task.clone();
                self.disk.insert(id.clone(), *checkpoint);
                let is_last =
                    !self.effects.iter().any(|it| matches!(it, Effect::SaveCheckpoint(it) if it.task == id));
                if is_last { self.core.saved(&id, now) } else { Vec::new() }
            }
            Effect::DeleteCheckpoint(id) => {
                self.disk.remove(&id);
                Vec::new()
            }
            Effect::Start(request) => {
                assert_eq!(request.rights, self.assignments.to_run[0].rights);
                let number = request.container().unwrap().number;
                self.calls.push(format!("start {number}"));
                self.containers.insert(number, (request.runtime, RunStatus::Running));
                self.core.started(self.observed(number), now)
            }
            Effect::AwaitExit { task, .. } if self.brief.contains(&task.container()) => {
                self.end(task.container(), 0)
            }
            Effect::Signal { task, signal, .. } => {
                self.calls.push(format!("{signal:?} {}", task.container()));
                Vec::new()
            }
            Effect::Remove { task, .. } => {
                self.containers.remove(&task.container());
                self.core.removed(&task, now)
            }
            Effect::StartChecks(target) => {
                self.checked.push(target);
                Vec::new()
            }
            _ => Vec::new(),
        };
        self.effects.extend(next);
        true
    }

    /// Carries out these effects and all that follow; returns the calls since the last time.
    fn settle(&mut self, effects: Vec<Effect>) -> Vec<String> {
        self.effects.extend(effects);
        while self.perform() {}
        std::mem::take(&mut self.calls)
    }

    fn assign(&mut self) -> Vec<String> {
        let effects = self.core.apply_assignments(self.assignments.clone(), at(self.now)).unwrap();
        self.settle(effects)
    }

    fn kill(&mut self, grace_millis: u64, notice: Option<Notice>) -> Vec<String> {
        let to_kill = vec![KillTask { notice, ..KillTask::new(task(1), grace_millis) }];
        let order = Assignments { to_run: Vec::new(), to_kill, ..self.assignments.clone() };
        let effects = self.core.apply_assignments(order, at(self.now)).unwrap();
        self.settle(effects)
    }

    fn end(&mut self, number: u8, code: i32) -> Vec<Effect> {
        self.now += 1;
        let exit = Exit { at: Some(at(self.now)), ..exit(code) };
        self.containers.get_mut(&number).unwrap().1 = RunStatus::Exited(exit.clone());
        self.core.exited(&part(number), &exit, at(self.now))
    }

    fn exit(&mut self, number: u8, code: i32) -> Vec<String> {
        let effects = self.end(number, code);
        self.settle(effects)
    }

    fn wait(&mut self, millis: u64) -> Vec<String> {
        self.now += millis;
        let effects = self.core.tick(at(self.now));
        self.settle(effects)
    }

    /// Kills the agent, and starts one that has no leader yet.
    fn restart(&mut self) -> Vec<String> {
        self.effects.clear();
        self.core = core().0;
        let mut effects = self.core.restore(self.disk.values().cloned().collect(), at(self.now));
        for kind in [RuntimeKind::Process, RuntimeKind::Docker] {
            let own = self.containers.iter().filter(|(_, (runtime, _))| *runtime == kind);
            let observed = own.map(|(number, _)| self.observed(*number)).collect();
            effects.extend(self.core.reconcile_tasks(kind, observed, at(self.now)));
        }
        self.settle(effects)
    }

    fn report(&self) -> TaskReport {
        let [report] = &self.core.all_reports().0[..] else { panic!("only the whole task is reported") };
        assert!(self.core.reports_after(0, 99).iter().all(|report| report.task == task(1)));
        report.clone()
    }

    fn state(&self) -> (TaskState, String) {
        (self.report().state, self.report().message)
    }

    fn assert_removed_after_acknowledgement(&mut self, containers: usize) {
        assert_eq!(self.containers.len(), containers);
        let effects = self.core.acknowledged(self.core.all_reports().1, at(self.now));
        self.settle(effects);
        assert!(self.containers.is_empty() && self.disk.is_empty() && self.core.tasks.is_empty());
    }
}

#[test]
fn init_containers_run_in_order_before_the_others() {
    let mut machine = PodMachine::new(pod(), &[]);
    assert_eq!(machine.assign(), ["start 63", "start 1"]);
    assert_eq!(machine.state(), (TaskState::Staging, "init container first is running".into()));
    assert_eq!(machine.exit(1, 0), ["start 2"]);
    assert_eq!(machine.exit(2, 0), ["start 3", "start 4"]);
    assert_eq!(machine.state(), (TaskState::Running, String::new()));
    let report = machine.report();
    let states: Vec<_> = report.containers.iter().map(|it| (it.number, it.state, it.exit_code)).collect();
    let (finished, running) = (TaskState::Finished, TaskState::Running);
    assert_eq!(
        states,
        [(1, finished, Some(0)), (2, finished, Some(0)), (3, running, None), (4, running, None)]
    );
    assert_eq!(report.addresses, [IpAddr::from(ADDRESS)]);
    assert_eq!(machine.assign(), [""; 0], "containers are no orphans");
}

#[test]
fn a_failed_init_container_fails_the_task_before_the_others_start() {
    let mut machine = PodMachine::new(pod(), &[]);
    machine.assign();
    assert_eq!(machine.exit(1, 3), ["Term 63"]);
    machine.exit(HOLDER, 137);
    assert_eq!(machine.state(), (TaskState::Failed, "Container first: Command exited with status 3".into()));
    machine.assert_removed_after_acknowledgement(2);
}

#[test]
fn a_failing_container_stops_the_others_and_its_failure_outlasts_a_restart_and_a_kill() {
    let mut machine = PodMachine::running(pod(), &[1, 2]);
    assert_eq!(machine.exit(4, 7), ["Term 3"]);
    assert_eq!(machine.report().state, TaskState::Killing);
    assert_eq!(machine.restart(), ["Term 3"]);
    machine.kill(9000, None);
    assert_eq!(machine.exit(3, 143), ["Term 63"]);
    assert_eq!(machine.report().state, TaskState::Killing, "it ends with its last container");
    machine.exit(HOLDER, 137);
    assert_eq!(machine.state(), (TaskState::Failed, "Container log: Command exited with status 7".into()));
    assert_eq!(machine.report().exit.unwrap().code, Some(7));
    machine.assert_removed_after_acknowledgement(5);
}

#[test]
fn a_container_that_finishes_leaves_the_others_running_and_counts_as_healthy() {
    let check = json!({"protocol": "TCP", "delaySeconds": 0, "gracePeriodSeconds": 0, "intervalSeconds": 1,
        "ipProtocol": "IPv4", "maxConsecutiveFailures": 3, "timeoutSeconds": 1});
    let own = json!({"tcp": {"endpoint": "x"}, "delaySeconds": 0, "gracePeriodSeconds": 0, "intervalSeconds": 1,
        "maxConsecutiveFailures": 3, "timeoutSeconds": 1});
    let mut document = pod();
    document["healthChecks"] = json!([check, check]);
    (0..2).for_each(|at| document["pod"]["containers"][at]["healthCheck"] = own.clone());
    let mut machine = PodMachine::running(document, &[1, 2]);
    machine.restart();
    assert_eq!(machine.checked.len(), 4);
    assert!(machine.checked.iter().all(|target| target.addresses == [IpAddr::from(ADDRESS)]));
    let health = |machine: &PodMachine| {
        machine.report().health.iter().map(|it| (it.check, it.alive)).collect::<Vec<_>>()
    };
    machine.core.probed(&part(4), &CheckKey::Health(0), &ProbeResult::Failed("refused".into(), None), at(9));
    assert_eq!(health(&machine), [(1, false)]);
    machine.core.probed(&part(3), &CheckKey::Health(0), &ProbeResult::Passed(None), at(10));
    let seq = machine.report().seq;
    machine.core.probed(&part(3), &CheckKey::Health(0), &ProbeResult::Passed(None), at(11));
    assert_eq!(machine.report().seq, seq, "the same result is not reported again");
    assert_eq!(machine.exit(4, 0), [""; 0]);
    assert_eq!((machine.report().state, health(&machine)), (TaskState::Running, vec![(0, true), (1, true)]));
    assert_eq!(machine.exit(3, 0), ["Term 63"]);
    machine.exit(HOLDER, 137);
    assert_eq!(machine.report().state, TaskState::Finished);
}

#[test]
fn sidecars_start_before_the_main_container_and_stop_after_it() {
    let mut machine = PodMachine::new(job(), &[1]);
    assert_eq!(machine.assign(), ["start 1", "start 3", "start 2"]);
    machine.core.memory_kills(&part(2), 1, at(5));
    machine.core.memory_kills(&part(3), 2, at(5));
    assert_eq!(machine.report().memory_kills, 3);
    assert_eq!(machine.exit(2, 0), ["Term 3"]);
    assert_eq!(machine.report().state, TaskState::Running);
    machine.exit(3, 143);
    assert_eq!((machine.report().state, machine.report().exit.unwrap().code), (TaskState::Finished, Some(0)));
    machine.assert_removed_after_acknowledgement(3);
}

#[test]
fn a_sidecar_fails_the_task_only_if_it_fails_while_it_is_needed() {
    for (exits, state) in [
        ([(3, 0), (2, 0)], TaskState::Finished),
        ([(3, 1), (2, 0)], TaskState::Failed),
        ([(2, 0), (3, 1)], TaskState::Finished),
    ] {
        for is_watched in [true, false] {
            let mut machine = PodMachine::running(job(), &[1]);
            for (number, code) in exits {
                let effects = machine.end(number, code);
                machine.settle(if is_watched { effects } else { Vec::new() });
            }
            machine.restart();
            assert_eq!(machine.report().state, state, "{exits:?}, {is_watched}");
        }
    }
}

#[test]
fn a_kill_gives_each_container_its_own_grace_period_up_to_that_of_the_order() {
    let mut machine = PodMachine::running(pod(), &[1, 2]);
    assert_eq!(machine.kill(5000, None), ["Term 3", "Term 4"]);
    assert_eq!(machine.wait(2000), ["Kill 3"]);
    assert_eq!(machine.wait(2999), [""; 0]);
    assert_eq!(machine.wait(1), ["Kill 4"]);
    machine.exit(3, 137);
    assert_eq!(machine.exit(4, 137), ["Term 63"]);
    machine.exit(HOLDER, 137);
    assert_eq!(machine.report().state, TaskState::Killed);
    machine.assert_removed_after_acknowledgement(5);
}

#[test]
fn only_the_main_container_gets_notice_and_a_sidecar_cannot_fail_a_killed_task() {
    let mut machine = PodMachine::running(job(), &[1]);
    let notice = Notice { signal: NoticeSignal::Sigusr1, seconds: 1 };
    assert_eq!(machine.kill(5000, Some(notice)), ["Notice(Sigusr1) 2"]);
    assert_eq!(machine.wait(1000), ["Term 2"]);
    machine.exit(3, 1);
    machine.exit(2, 0);
    assert_eq!(
        machine.state(),
        (TaskState::Killed, "Killed on request: Command exited with status 0".into())
    );
}

#[test]
fn a_kill_during_an_init_container_starts_nothing_more() {
    let mut machine = PodMachine::new(job(), &[]);
    machine.assign();
    assert_eq!(machine.kill(5000, None), ["Term 1"]);
    assert_eq!(machine.exit(1, 0), [""; 0]);
    assert_eq!(machine.state(), (TaskState::Killed, "Killed before it was started".into()));
    machine.assert_removed_after_acknowledgement(1);
}

#[test]
fn a_restart_at_any_step_starts_each_container_once_and_with_its_rights() {
    let pod_calls = ["start 63", "start 1", "start 2", "start 3", "start 4"];
    let job_calls = ["start 1", "start 3", "start 2"];
    for (document, brief, expected) in [(pod(), &[1, 2][..], &pod_calls[..]), (job(), &[1], &job_calls)] {
        for steps in 0.. {
            let mut machine = PodMachine::new(document.clone(), brief);
            let rights = TaskRights { policy: Policy::strict(), ..Default::default() };
            machine.assignments.to_run[0].rights = Some(Box::new(rights));
            machine.effects =
                machine.core.apply_assignments(machine.assignments.clone(), at(0)).unwrap().into();
            let is_interrupted = (0..steps).all(|_| machine.perform());
            assert_eq!([machine.restart(), machine.assign()].concat(), expected, "after {steps} steps");
            assert_eq!(machine.report().state, TaskState::Running, "after {steps} steps");
            if !is_interrupted {
                break;
            }
        }
    }
}

#[test]
fn a_restart_at_any_step_of_the_end_leaves_nothing() {
    for steps in 0..12 {
        let mut machine = PodMachine::running(job(), &[1]);
        machine.exit(2, 0);
        machine.exit(3, 143);
        machine.effects = machine.core.acknowledged(machine.core.all_reports().1, at(9)).into();
        let _ = (0..steps).all(|_| machine.perform());
        assert_eq!(machine.restart(), [""; 0]);
        let left = machine.containers.len();
        machine.assert_removed_after_acknowledgement(left);
    }
}

#[test]
fn a_running_task_goes_on_whichever_checkpoints_are_lost() {
    for lost in [&[0][..], &[3], &[1, HOLDER], &[0, 1, 2, 3, 4, HOLDER]] {
        let mut machine = PodMachine::running(pod(), &[1, 2]);
        machine.disk.retain(|id, _| !lost.contains(&id.container()));
        assert_eq!(machine.restart(), [""; 0]);
        assert_eq!(machine.report().task, task(1));
        assert_eq!(machine.core.missing_definitions().len(), usize::from(lost.contains(&0)));
        assert_eq!(machine.assign(), [""; 0]);
        assert_eq!(machine.report().state, TaskState::Running, "{lost:?}");
        assert_eq!(machine.disk.len(), 6);
    }
}

#[test]
fn a_container_that_is_gone_with_its_checkpoint_is_not_started_again() {
    let mut machine = PodMachine::running(job(), &[1]);
    machine.disk.remove(&part(2));
    machine.containers.remove(&2);
    assert_eq!(machine.restart(), ["Term 3"]);
    machine.exit(3, 143);
    assert_eq!(machine.state(), (TaskState::Gone, "Container main: It no longer exists".into()));
}

#[test]
fn containers_that_nobody_knows_are_killed_and_removed() {
    let mut machine = PodMachine::running(job(), &[1]);
    machine.disk.clear();
    machine.restart();
    machine.assignments.to_run.clear();
    assert_eq!(machine.assign(), ["Term 2", "Term 3"]);
    machine.exit(2, 143);
    machine.exit(3, 143);
    machine.assert_removed_after_acknowledgement(3);
}

#[test]
fn a_task_without_a_leader_stops_all_its_containers_in_time() {
    let mut document = pod();
    document["unreachableStrategy"] =
        json!({"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0, "stopAfterSeconds": 60});
    let mut machine = PodMachine::running(document, &[1, 2]);
    machine.core.set_isolated_since(Some(at(machine.now)));
    assert_eq!(machine.wait(60_000), ["Term 3", "Term 4"]);
    assert_eq!(machine.wait(spec::app::KILL_GRACE_MILLIS), ["Kill 3", "Kill 4"]);
    for number in [3, 4, HOLDER] {
        machine.exit(number, 137);
    }
    assert_eq!(machine.state(), (TaskState::Killed, task::kill::ISOLATED_MESSAGE.into()));
}

#[test]
fn ephemeral_volumes_are_limited_only_if_a_container_declares_a_disk() {
    let mut document = job();
    document["disk"] = json!(15);
    assert_eq!(PodMachine::running(document.clone(), &[1]).core.disk_limits_mib().count(), 0);
    document["pod"]["main"]["disk"] = json!(5);
    let mut machine = PodMachine::running(document, &[1]);
    assert!(machine.core.disk_limits_mib().eq([(&task(1), 15), (&part(2), 5)]));
    let effects = machine.core.disk_limit_exceeded(&task(1), "too large", at(machine.now));
    assert_eq!([machine.settle(effects), machine.wait(0)].concat(), ["Term 2", "Kill 2"]);
    machine.exit(2, 137);
    machine.exit(3, 137);
    assert_eq!(machine.state(), (TaskState::Failed, "Disk limit exceeded: too large".into()));
}

#[test]
fn a_simulated_task_has_no_checkpoints_and_no_holder() {
    let mut machine = PodMachine::new(pod(), &[1, 2]);
    machine.core.set_runtimes(Runtimes { hollow: true, ..Runtimes::default() });
    assert_eq!(machine.assign(), ["start 1", "start 2", "start 3", "start 4"]);
    assert!(machine.disk.is_empty() && machine.core.running_wholes().eq([&task(1)]));
    assert!(machine.core.containers_of(&task(1)).eq([&part(3), &part(4)]));
    machine.kill(0, None);
    machine.exit(3, 143);
    machine.exit(4, 143);
    machine.assert_removed_after_acknowledgement(4);
}
