//! Tests of priorities, of evictions, and of best-effort runs.

use base::ids::{GroupId, Owner, RunId};
use spec::policy::Policy;
use spec::task::fault::TaskFault;

use super::pods::register_agent;
use super::*;
use crate::limits::EVICTIONS_KEPT_MAX;
use crate::testing::fixture::job;

impl TestState {
    /// Creates an app with this priority whose tasks wait for places.
    pub(super) fn add_waiting(&mut self, path: &str, priority: i32) -> Owner {
        self.deploy(vec![app(path, json!({"priority": priority}))]);
        id(path).into()
    }

    /// Evicts tasks, and returns whether the command was carried out.
    pub(super) fn evict(&mut self, tasks: &[TaskId], by: &Owner, cause: EvictionCause) -> bool {
        self.run(Command::Evict { tasks: tasks.to_vec(), by: by.clone(), cause });
        self.events != [Event::PlacementDropped { owner: by.clone(), reason: None }]
    }

    /// Reports that the agent of a task has ended it for lack of memory.
    pub(super) fn report_pressure(&mut self, task: &TaskId) {
        let killed = self.task_report(task, self.task(task).seq + 1, TaskState::Killed);
        self.report(TaskReport { fault: Some(TaskFault::MemoryPressure), ..killed });
    }

    fn set_priority(&mut self, path: &str, priority: i32) -> Outcome {
        let changed = App { priority, ..App::clone(&self.entry(path).app) };
        let outcome = self.deploy(vec![changed]);
        self.complete_all();
        outcome
    }

    fn start_attempt(&mut self, run: &RunId) -> TaskId {
        let task = self.place_run(run);
        self.report_state(&task, TaskState::Running);
        task
    }
}

fn with_max_priority(max: i32) -> Command {
    let policy = Policy { max_priority: Some(max), ..Policy::default() };
    let policy = Some(GroupPolicy { policy, ..GroupPolicy::default() });
    Command::Access(AccessCommand::SetPolicy { group: GroupId::parse("/shop").unwrap(), policy })
}

#[test]
fn a_new_priority_applies_to_running_tasks_and_replaces_none() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({})));
    test.set_priority("/web", 9);
    assert_eq!(test.state.priority_of(test.task(&tasks[0])), 9);
    assert_eq!(test.entry("/web").task_summary.outdated, 0);
    test.assert_sound();
}

#[test]
fn a_run_has_the_current_priority_of_its_job() {
    let report = |priority: i32| job("report", json!({"priority": priority}), json!({}));
    let mut test = TestState::with_jobs([report(3)]);
    let run = test.start("report");
    test.run_job(JobCommand::Update { job: report(-4), keeps_schedules: true });
    assert_eq!(test.state.priority_of_owner(&run.into()), -4);
    test.assert_sound();
}

#[test]
fn a_policy_refuses_a_higher_priority_and_leaves_those_that_it_finds() {
    let is_refused = |outcome: Outcome| match outcome {
        Outcome::Refused(RefusalReason::Invalid(found)) => {
            assert!(found.list[0].message.contains("policies set /shop --max-priority"), "{found:?}");
            found.list[0].path.ends_with("/priority")
        }
        Outcome::Deployed { .. } | Outcome::Done => false,
        other => panic!("{other:?}"),
    };
    let mut test = TestState::with_settled(1, vec![app("/shop/web", json!({"priority": 8}))]);
    test.run(with_max_priority(5));
    assert!(is_refused(test.deploy(vec![app("/shop/eu/api", json!({"priority": 6}))])));
    assert!(!is_refused(test.deploy(vec![app("/other", json!({"priority": 6}))])));
    assert!(is_refused(test.set_priority("/shop/web", 9)));
    assert!(!is_refused(test.set_priority("/shop/web", 7)));
    let report = |priority: i32| job("shop.report", json!({"priority": priority}), json!({}));
    assert!(is_refused(test.run_job(JobCommand::Create { job: report(6) })));
    assert!(!is_refused(test.run_job(JobCommand::Create { job: report(5) })));
    assert!(is_refused(test.run_job(JobCommand::Update { job: report(6), keeps_schedules: true })));
    assert_eq!(
        test.state.policy_of(&id("/shop/web")),
        Policy::default(),
        "agents of 0.3 cannot read the cap"
    );
    test.assert_sound();
}

#[test]
fn an_evicted_task_of_an_app_is_no_failure_and_its_instance_waits() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({})));
    let by = test.add_waiting("/urgent", 1);
    assert!(test.evict(&tasks[..1], &by, EvictionCause::Priority));
    let [Event::Evicted { eviction }, Event::TaskKill { reason: KillReason::Preempted, .. }] =
        &test.events[..]
    else {
        panic!("{:?}", test.events)
    };
    assert_eq!((&eviction.task, eviction.by.as_ref()), (&tasks[0], Some(&by)));
    assert_eq!(test.entry("/web").evictions.last(), Some(eviction));
    test.evict(&tasks[..1], &by, EvictionCause::Priority);
    assert_eq!(test.state.queue_counters.evictions, [1, 0, 0], "a task is evicted once");
    test.assert_sound();
    test.report_state(&tasks[0], TaskState::Failed);
    let entry = test.entry("/web");
    assert!(entry.failures.is_empty() && entry.delay.is_none());
    assert_eq!((entry.pending_restarts.len(), test.state.allowed_placements(entry).count), (1, 1));
}

#[test]
fn nothing_is_evicted_if_one_victim_is_an_equal_or_the_evictor_has_its_places() {
    let (mut test, mut tasks) = TestState::with_running(app("/web", json!({})));
    test.settle(vec![app("/equal", json!({"priority": 1, "instances": 1}))]);
    tasks.push(test.start_task("/equal", 1, 31_000));
    let (by, before) = (test.add_waiting("/urgent", 1), test.state.tasks.clone());
    assert!(!test.evict(&tasks, &by, EvictionCause::Priority));
    assert!(!test.evict(&tasks[..1], &by, EvictionCause::MemoryPressure));
    assert!(!test.evict(&tasks[..1], &id("/equal").into(), EvictionCause::Priority));
    assert!(!test.evict(&tasks[..1], &id("/none").into(), EvictionCause::Priority));
    assert_eq!(test.state.tasks, before);
}

#[test]
fn a_guarantee_is_taken_back_only_from_other_groups_and_from_no_higher_priority() {
    let (mut test, tasks) = TestState::with_running(app("/lab/web", json!({})));
    let by = test.add_waiting("/shop/web", 0);
    let own = test.start_task("/shop/web", 1, 31_000);
    let cause = EvictionCause::Guarantee;
    assert!(!test.evict(&tasks[..1], &by, cause), "it has no guarantee");
    test.set_quota("/shop", json!({"guarantee": {"cpus": 0.1}}));
    assert!(!test.evict(&tasks[..1], &by, cause), "it has all of its guarantee");
    test.set_quota("/shop", json!({"guarantee": {"cpus": 1}}));
    assert!(!test.evict(&[own], &by, cause));
    assert!(test.evict(&tasks[..1], &by, cause));
    test.set_priority("/lab/web", 1);
    assert!(!test.evict(&tasks[1..], &by, cause));
    assert_eq!(test.state.queue_counters.evictions, [0, 1, 0]);
}

#[test]
fn an_evicted_run_is_queued_again_and_loses_no_attempt() {
    let restart = json!({"restart": {"policy": "ON_FAILURE", "attempts": 1}});
    for (run, failures) in [(json!({}), 1), (restart, 2)] {
        let mut test = TestState::with_jobs([job("report", json!({}), run)]);
        let (run, by) = (test.start("report"), test.add_waiting("/urgent", 1));
        for _ in 0..=EVICTIONS_KEPT_MAX {
            let task = test.start_attempt(&run);
            assert!(test.evict(std::slice::from_ref(&task), &by, EvictionCause::Priority));
            test.report_state(&task, TaskState::Killed);
        }
        let Run { info, retry_at, .. } = &*test.state.runs[&run];
        assert_eq!((*retry_at, info.started_at), (Some(test.state.now), None));
        assert_eq!(info.evictions.len(), EVICTIONS_KEPT_MAX);
        assert_eq!(
            info.attempts.last().unwrap().message,
            "It was evicted for work of higher priority: so it is"
        );
        assert_eq!(test.state.queue_counters.run_waits.iter().sum::<u64>(), 1, "only its first wait counts");
        test.assert_sound();
        for _ in 0..failures {
            let task = test.start_attempt(&run);
            test.report_state(&task, TaskState::Failed);
        }
        assert_eq!(test.outcomes("report"), [RunOutcome::Failed]);
    }
}

#[test]
fn a_run_that_finishes_in_its_grace_period_has_succeeded() {
    let mut test = TestState::with_jobs([job("report", json!({}), json!({}))]);
    let (run, by) = (test.start("report"), test.add_waiting("/urgent", 1));
    let task = test.start_attempt(&run);
    assert!(test.evict(std::slice::from_ref(&task), &by, EvictionCause::Priority));
    test.report_state(&task, TaskState::Finished);
    assert_eq!(test.outcomes("report"), [RunOutcome::Succeeded]);
}

#[test]
fn a_run_with_roles_is_evicted_whole_with_its_notice_and_starts_again() {
    let (mut test, run) = TestState::with_gang(json!({"notice": {"signal": "SIGUSR1", "seconds": 20}}));
    test.run_all(&run);
    let by = test.add_waiting("/urgent", 1);
    let tasks: Vec<TaskId> = test.state.tasks.keys().cloned().collect();
    assert!(test.evict(&tasks[1..], &by, EvictionCause::Priority));
    for task in test.state.tasks.values() {
        assert_eq!((task.goal, task.evicted), (Goal::Decommissioned, Some(EvictionCause::Priority)));
        assert_eq!(task.notice.map(|notice| notice.seconds), Some(20));
    }
    assert_eq!(
        (test.state.runs[&run].info.evictions.len(), test.state.queue_counters.evictions),
        (1, [3, 0, 0])
    );
    test.assert_sound();
    tasks.iter().for_each(|task| test.report_state(task, TaskState::Failed));
    assert_eq!(test.state.missing_instances(&test.state.runs[&run]), 3);
    test.run_all(&run);
    let gang = test.state.runs[&run].gang.as_ref().unwrap();
    assert_eq!((test.state.tasks.len(), gang.restarts.failures, gang.has_failed), (3, 0, false));
}

#[test]
fn an_evicted_instance_keeps_its_volumes_and_frees_the_rest() {
    let mut test = TestState::new(0);
    test.run(Command::RegisterAgent { id: None, info: info_with_disk() });
    let tasks = test.run_app(resident(json!({"instances": 1})));
    let by = test.add_waiting("/urgent", 1);
    assert!(test.evict(&tasks, &by, EvictionCause::Priority));
    test.report_state(&tasks[0], TaskState::Killed);
    let reserved = |test: &TestState| test.state.agents[&test.agent(0)].reserved;
    assert_eq!(reserved(&test), Resources { disk_mib: 10, ..Resources::default() });
    test.assert_sound();
    assert_eq!(test.place("/db", 0, &[31_000])[0].instance, tasks[0].instance);
    assert_eq!(reserved(&test), Resources { cpus_milli: 100, mem_mib: 32, disk_mib: 10, gpus: 0 });
    test.assert_sound();
}

#[test]
fn a_victim_is_not_told_the_name_of_work_in_another_group() {
    let (mut test, tasks) = TestState::with_running(app("/shop/web", json!({})));
    for (task, path) in tasks.chunks(1).zip(["/lab/urgent", "/shop/urgent"]) {
        let by = test.add_waiting(path, 1);
        assert!(test.evict(task, &by, EvictionCause::Priority));
    }
    let visible = test.state.visible_in(&GroupId::parse("/shop").unwrap());
    let named: Vec<_> = visible.apps[&id("/shop/web")].evictions.iter().map(|one| one.by.clone()).collect();
    assert_eq!(named, [None, Some(Owner::from(id("/shop/urgent")))]);
}

#[test]
fn a_best_effort_run_reserves_nothing_and_is_queued_again_after_memory_pressure() {
    let mut test = TestState::new(0);
    test.run(register_agent());
    test.run_app(app("/web", json!({"cpus": 10, "instances": 1})));
    test.set_quota("/lab", json!({"maximum": {"cpus": 4}}));
    test.run_job(JobCommand::Create { job: job("lab.spare", json!({}), json!({"bestEffort": true})) });
    let (run, lab) = (test.start("lab.spare"), GroupId::parse("/lab").unwrap());
    let task = test.start_attempt(&run);
    let agent = &test.state.agents[&test.agent(0)];
    assert_eq!((agent.reserved.cpus_milli, agent.best_effort.cpus_milli), (10_000, 1_000));
    assert_eq!((test.state.share_of(&lab).cpus_milli, test.state.held_by(&lab).cpus_milli), (0, 1_000));
    test.assert_sound();
    test.report_pressure(&task);
    let Run { info, retry_at, .. } = &*test.state.runs[&run];
    assert_eq!((info.evictions[0].cause, &info.evictions[0].by), (EvictionCause::MemoryPressure, &None));
    assert_eq!((*retry_at, test.state.queue_counters.evictions), (Some(test.state.now), [0, 0, 1]));
    test.assert_sound();
}

#[test]
fn an_agent_of_0_3_gets_no_best_effort_run() {
    let mut test = TestState::with_jobs([job("spare", json!({}), json!({"bestEffort": true}))]);
    let placement =
        RunPlacement { run: test.start("spare"), agent: test.agent(0), host_ports: vec![], devices: vec![] };
    test.run_job(JobCommand::Place(vec![placement]));
    assert!(
        matches!(test.events[..], [Event::PlacementDropped { reason: Some(_), .. }]),
        "{:?}",
        test.events
    );
}
