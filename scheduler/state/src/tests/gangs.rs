//! Tests of runs with roles: their instances get places together, start role by role, and start again or end together.

use std::collections::BTreeMap;

use base::ids::RunId;
use proptest::collection::vec;
use proptest::prelude::*;
use spec::job::{Notice, NoticeSignal};

use super::histories::{apply_history, check_replicas};
use super::*;
use crate::testing::fixture::job;
use crate::testing::histories::{HistoryStep, history_steps};
use crate::testing::runs::{job_id, newer_info};

impl TestState {
    /// Returns the tasks of a run by the names of their instances.
    fn instances(&self, run: &RunId) -> BTreeMap<String, Arc<Task>> {
        let tasks = self.state.tasks_of_run(run);
        tasks.map(|task| (task.identity.as_ref().unwrap().name(), task.clone())).collect()
    }

    /// Returns the instances that wait for their start.
    fn waiting(&self, run: &RunId) -> Vec<String> {
        let instances = self.instances(run).into_iter();
        instances.filter(|(_, task)| task.waits_to_start).map(|(name, _)| name).collect()
    }

    /// Returns the instances that the last command has started.
    fn started(&self) -> Vec<String> {
        let started = self.events.iter().filter_map(|event| match event {
            Event::TaskStartable { task } => task.identity.as_ref(),
            _ => None,
        });
        started.map(|identity| identity.name()).collect()
    }

    fn report_instance(&mut self, run: &RunId, name: &str, state: TaskState) {
        let task = self.instances(run)[name].id.clone();
        self.report_state(&task, state);
    }

    /// Takes the places that are missing, and reports every instance running that has been started.
    pub(super) fn run_all(&mut self, run: &RunId) {
        let places = self.places(run);
        self.place_gang(run, places);
        let is_starting = |task: &Arc<Task>| !task.waits_to_start && task.condition < Condition::Running;
        while let Some(task) = self.instances(run).into_values().find(is_starting) {
            self.report_state(&task.id, TaskState::Running);
        }
        assert_eq!(self.waiting(run), [""; 0]);
    }
}

/// Returns every kind of command, and a state with a run that starts again after a failure and a task whose end is
/// announced.
pub(super) fn every_gang_command() -> (Vec<Command>, State) {
    let notice = json!({"signal": "SIGUSR1", "seconds": 20});
    let restart = json!({"policy": "ON_FAILURE", "attempts": 3, "scope": "JOB"});
    let (mut test, run) = TestState::with_gang(json!({"restart": restart}));
    let place =
        InstancePlace { rank: 1, agent: test.agent(0), host_ports: vec![31_000, 31_001], devices: vec![] };
    test.run_all(&run);
    test.report_instance(&run, "worker-0", TaskState::Failed);
    test.report_instance(&run, "worker-1", TaskState::Killed);
    let saving = job("save", json!({}), json!({"notice": notice}));
    test.run_job(JobCommand::Create { job: saving.clone() });
    let stopped = test.start("save");
    test.place_run(&stopped);
    test.run_job(JobCommand::Stop { run: stopped, reason: StopReason::Requested });
    let commands = [
        JobCommand::Create { job: saving },
        JobCommand::Update { job: train(json!({"notice": notice})), keeps_schedules: false },
        JobCommand::PlaceGang(GangPlacement { run: run.clone(), places: vec![place] }),
        JobCommand::ContinueGang { run: run.clone() },
        JobCommand::EvictGang { run },
    ];
    (commands.map(Command::Job).to_vec(), test.state)
}

#[test]
fn a_run_with_roles_gets_all_places_or_none() {
    let (mut test, run) = TestState::with_gang(json!({}));
    let places = test.places(&run);
    let mistakes: [fn(&mut Vec<InstancePlace>); 6] = [
        |places| drop(places.pop()),
        |places| places[2] = places[1].clone(),
        |places| places[2].rank = 7,
        |places| places[2].agent = AgentId::new("gone"),
        |places| places[2].host_ports = vec![31_000],
        |places| places[0].host_ports = vec![18_002],
    ];
    for (number, mistake) in mistakes.iter().enumerate() {
        let mut wrong = places.clone();
        mistake(&mut wrong);
        test.place_gang(&run, wrong);
        let is_dropped = matches!(test.events[..], [Event::PlacementDropped { .. }]);
        assert!(test.state.tasks.is_empty() && is_dropped, "mistake {number}: {:?}", test.events);
        assert_eq!(broken_invariants(&test.state), [""; 0]);
    }
    test.place_gang(&run, places);
    assert_eq!(test.state.tasks.len(), 3);
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}

#[test]
fn a_role_starts_when_the_one_before_is_up() {
    let (mut test, run) = TestState::with_gang(json!({}));
    let places = test.places(&run);
    test.place_gang(&run, places);
    assert_eq!(
        (test.started(), test.waiting(&run)),
        (vec!["server-0".to_owned()], vec!["worker-0".into(), "worker-1".into()])
    );
    test.advance(60_000);
    test.report_instance(&run, "server-0", TaskState::Running);
    assert_eq!(test.started(), ["worker-0", "worker-1"]);
    let worker = &test.instances(&run)["worker-0"];
    assert_eq!(worker.staged_at.millis(), test.at, "the time to start is counted from now");
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}

#[test]
fn a_failure_restarts_all_instances_at_their_places() {
    let restart = json!({"restart": {"policy": "ON_FAILURE", "attempts": 1}});
    let (mut test, run) = TestState::with_gang(restart);
    test.run_all(&run);
    let before = test.instances(&run);
    test.advance(20_000);
    test.report_instance(&run, "worker-0", TaskState::Failed);
    for name in ["server-0", "worker-1"] {
        assert_eq!(test.instances(&run)[name].goal, Goal::Restarting);
        test.report_instance(&run, name, TaskState::Killed);
    }
    assert_eq!(test.waiting(&run), ["server-0", "worker-1"]);
    for (name, kept) in test.instances(&run) {
        let place = |task: &Task| (task.agent.clone(), task.host_ports.clone());
        assert_eq!(place(&kept), place(&before[&name]));
    }
    assert_eq!(test.places(&run).len(), 1, "only what was lost is placed anew");
    test.run_all(&run);
    let attempts: Vec<_> =
        test.instances(&run).into_values().map(|task| task.identity.as_ref().unwrap().attempt).collect();
    assert_eq!((attempts, test.state.runs[&run].info.attempts_count), (vec![2; 3], 6));

    test.report_instance(&run, "worker-1", TaskState::Failed);
    for name in ["server-0", "worker-0"] {
        assert_eq!(test.instances(&run)[name].goal, Goal::Decommissioned);
        test.report_instance(&run, name, TaskState::Killed);
    }
    assert_eq!(test.outcomes("train"), [RunOutcome::Failed]);
    let ended = &test.state.jobs[&job_id("train")].failures.latest[0];
    assert_eq!(ended.info.last_failure().unwrap().instance, "worker-1");
}

#[test]
fn a_failure_restarts_one_instance_if_that_is_the_scope() {
    let restart = json!({"restart": {"policy": "ON_FAILURE", "scope": "INSTANCE"}});
    let (mut test, run) = TestState::with_gang(restart);
    test.run_all(&run);
    test.report_instance(&run, "worker-1", TaskState::Failed);
    assert!(test.instances(&run).values().all(|task| task.goal == Goal::Running));
    let places = test.places(&run);
    test.place_gang(&run, places);
    assert_eq!(test.waiting(&run), ["worker-1"], "it has failed at once, so its start is delayed");
    for (millis, waiting) in [(999, 1), (1, 0)] {
        test.advance(millis);
        test.run_job(JobCommand::ContinueGang { run: run.clone() });
        assert_eq!(test.waiting(&run).len(), waiting);
        assert_eq!(broken_invariants(&test.state), [""; 0]);
    }
    let attempts: Vec<_> =
        test.instances(&run).into_values().map(|task| task.identity.as_ref().unwrap().attempt).collect();
    assert_eq!(attempts, [1, 1, 2]);
}

/// Agents do that when they have had no leader for `stopAfterSeconds`.
#[test]
fn an_instance_that_its_agent_has_ended_starts_again_and_has_not_failed() {
    for (scope, attempts) in [("JOB", [2, 2, 2]), ("INSTANCE", [1, 1, 2])] {
        let restart = json!({"policy": "ON_FAILURE", "attempts": 0, "scope": scope});
        let (mut test, run) = TestState::with_gang(json!({ "restart": restart }));
        test.run_all(&run);
        test.report_instance(&run, "worker-1", TaskState::Killed);
        for (name, task) in test.instances(&run) {
            if task.goal == Goal::Restarting {
                test.report_instance(&run, &name, TaskState::Killed);
            }
        }
        test.run_all(&run);
        let tasks = test.instances(&run).into_values();
        assert_eq!(tasks.map(|task| task.identity.as_ref().unwrap().attempt).collect::<Vec<_>>(), attempts);
        assert_eq!(broken_invariants(&test.state), [""; 0], "{scope}");
    }
    let (mut test, run) = TestState::with_gang(json!({}));
    test.run_all(&run);
    test.report_instance(&run, "worker-1", TaskState::Killed);
    assert!(test.state.runs[&run].gang.as_ref().unwrap().has_failed, "its job forbids a second start");
}

/// Returns a cluster with a run whose server and worker have these fields.
fn with_roles(mut server: Value, mut worker: Value, run: Value) -> (TestState, RunId) {
    (server["name"], server["portDefinitions"]) = (json!("server"), json!([{"port": 18_001}]));
    worker["name"] = json!("worker");
    let mut test = TestState::with_jobs([job("train", json!({"roles": [server, worker]}), run)]);
    let run = test.start("train");
    (test, run)
}

#[test]
fn a_failure_is_handled_by_the_policy_of_its_role() {
    let restart = |policy: &str, scope: &str| json!({"restart": {"policy": policy, "scope": scope}});
    for (own, server_goal, has_failed) in [
        (json!({}), Goal::Restarting, false),
        (restart("ON_FAILURE", "INSTANCE"), Goal::Running, false),
        (restart("NEVER", "JOB"), Goal::Decommissioned, true),
        (json!({"restart": {"policy": "ON_FAILURE", "attempts": 0}}), Goal::Decommissioned, true),
    ] {
        let (mut test, run) = with_roles(json!({}), own.clone(), restart("ON_FAILURE", "JOB"));
        test.run_all(&run);
        test.report_instance(&run, "worker-0", TaskState::Failed);
        let found = (test.instances(&run)["server-0"].goal, test.state.runs[&run].is_ending());
        assert_eq!(found, (server_goal, has_failed), "{own}");
    }
}

#[test]
fn a_role_starts_when_the_one_before_is_healthy() {
    let (mut test, run) = with_roles(json!({"healthChecks": [{"protocol": "TCP"}]}), json!({}), json!({}));
    let places = test.places(&run);
    test.place_gang(&run, places);
    test.report_instance(&run, "server-0", TaskState::Running);
    assert_eq!(test.waiting(&run), ["worker-0"]);
    let report = test.task_report(&test.instances(&run)["server-0"].id, 9, TaskState::Running);
    test.report(TaskReport { health: vec![super::reports::health(0, true)], ..report });
    assert_eq!(test.started(), ["worker-0"]);
}

#[test]
fn a_run_succeeds_with_the_roles_that_complete_it() {
    let (mut test, run) = TestState::with_gang(json!({}));
    test.run_all(&run);
    test.report_instance(&run, "worker-0", TaskState::Finished);
    assert_eq!(test.instances(&run)["server-0"].goal, Goal::Running);
    test.report_instance(&run, "worker-1", TaskState::Finished);
    assert_eq!(test.instances(&run)["server-0"].goal, Goal::Decommissioned);
    test.report_instance(&run, "server-0", TaskState::Killed);
    assert_eq!(test.outcomes("train"), [RunOutcome::Succeeded]);
    let ended = &test.state.jobs[&job_id("train")].successes.latest[0];
    assert_eq!(ended.decisive_attempt().unwrap().instance, "worker-1", "not the server, which was killed");
    assert!(test.state.runs.is_empty() && test.state.gang_counts.is_empty());
}

/// The next run has to wait for the instances on such an agent, but who waits for the result does not.
#[test]
fn the_result_of_a_run_is_known_before_a_lost_agent_is_back() {
    for (ends, outcome) in [
        ([TaskState::Finished, TaskState::Finished], RunOutcome::Succeeded),
        ([TaskState::Failed, TaskState::Killed], RunOutcome::Failed),
    ] {
        let restart = json!({"policy": "ON_FAILURE", "attempts": 0, "stopAfterSeconds": 300});
        let (mut test, run) = TestState::with_gang(json!({"restart": restart}));
        test.run_all(&run);
        for (name, end) in ["worker-0", "worker-1"].into_iter().zip(ends) {
            test.report_instance(&run, name, end);
        }
        let result = |test: &TestState| test.state.result_of(&test.state.runs[&run]);
        assert_eq!(result(&test), None, "the server is being ended");
        let agent = test.instances(&run)["server-0"].agent.clone();
        test.advance(1_000);
        test.run(Command::MarkAgentLost { id: agent.clone() });
        let shown = result(&test);
        assert_eq!(shown.as_ref().map(|ended| ended.outcome), Some(outcome));
        test.run(Command::RegisterAgent { id: Some(agent), info: newer_info() });
        test.report_instance(&run, "server-0", TaskState::Running);
        assert_eq!(test.instances(&run)["server-0"].condition, Condition::Killing);
        assert_eq!(result(&test), shown, "it does not begin to run again");
        let next = test.start("train");
        assert!(test.state.run_before(&test.state.runs[&next]).is_some());
    }
}

#[test]
fn an_instance_that_was_dropped_before_it_was_started_is_placed_anew_and_the_others_go_on() {
    let (mut test, run) = TestState::with_gang(json!({}));
    let places = test.places(&run);
    test.place_gang(&run, places);
    test.report_instance(&run, "server-0", TaskState::Running);
    test.report_instance(&run, "worker-0", TaskState::Running);
    test.report_instance(&run, "worker-1", TaskState::Dropped);
    assert!(matches!(test.events.last(), Some(Event::RunChanged { .. })), "the control loop examines it");
    assert_eq!(test.places(&run).len(), 1);
    test.run_all(&run);
    let tasks = test.instances(&run);
    assert!(
        tasks.values().all(|task| task.goal == Goal::Running && task.identity.as_ref().unwrap().attempt == 1)
    );
    assert_eq!((tasks.len(), test.state.runs[&run].info.attempts.len()), (3, 1));
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}

#[test]
fn a_run_that_has_failed_stays_so_if_it_is_stopped_while_its_instances_end() {
    let (mut test, run) = TestState::with_gang(json!({}));
    test.run_all(&run);
    test.report_instance(&run, "worker-0", TaskState::Failed);
    test.run_job(JobCommand::Stop { run: run.clone(), reason: StopReason::Requested });
    for name in ["server-0", "worker-1"] {
        test.report_instance(&run, name, TaskState::Killed);
    }
    assert_eq!(test.outcomes("train"), [RunOutcome::Failed]);
}

#[test]
fn a_run_that_lacks_a_place_gives_up_the_others() {
    let (mut test, run) = TestState::with_gang(json!({"restart": {"policy": "ON_FAILURE"}}));
    let places = test.places(&run);
    test.place_gang(&run, places);
    let agent = test.instances(&run)["worker-0"].agent.clone();
    test.run(Command::MarkAgentLost { id: agent });
    assert_eq!(test.waiting(&run), ["worker-1"], "the place of the other one is lost");
    test.run_job(JobCommand::EvictGang { run: run.clone() });
    test.report_instance(&run, "server-0", TaskState::Killed);
    assert_eq!((test.state.tasks.len(), test.places(&run).len()), (0, 3));
    let restarts = test.state.runs[&run].gang.as_ref().unwrap().restarts;
    assert_eq!((restarts.count, restarts.failures), (1, 0), "that is no failure");
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}

#[test]
fn a_run_whose_instances_must_not_start_again_keeps_those_that_have_started() {
    let (mut test, run) = TestState::with_gang(json!({}));
    let places = test.places(&run);
    test.place_gang(&run, places);
    let agent = test.instances(&run)["worker-0"].agent.clone();
    test.run(Command::MarkAgentLost { id: agent });
    test.run_job(JobCommand::EvictGang { run: run.clone() });
    let left: Vec<_> = test.instances(&run).into_iter().map(|(name, task)| (name, task.goal)).collect();
    assert_eq!(left, [("server-0".to_owned(), Goal::Running)]);
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}

#[test]
fn the_end_of_a_task_is_announced_if_it_is_planned() {
    let asked = json!({"notice": {"signal": "SIGUSR1"}, "restart": {"policy": "ON_FAILURE"}});
    let notice = Some(Notice { signal: NoticeSignal::Sigusr1, seconds: 30 });
    let kill = |reason| move |task: TaskId| Command::KillTasks { tasks: vec![task], wipe: false, reason };
    for (reason, notices) in [
        (KillReason::Drained, vec![notice; 3]),
        (KillReason::Requested, vec![None, notice, None]),
        (KillReason::Overdue, vec![None; 3]),
    ] {
        let (mut test, run) = TestState::with_gang(asked.clone());
        test.run_all(&run);
        let task = test.instances(&run)["worker-0"].id.clone();
        test.run(kill(reason)(task));
        let found: Vec<_> = test.instances(&run).into_values().map(|task| task.notice).collect();
        assert_eq!(found, notices, "{reason:?}");
        let failures = test.state.runs[&run].gang.as_ref().unwrap().restarts.failures;
        assert_eq!(failures, 0);
    }
    let mut test = TestState::with_jobs([job("save", json!({}), asked)]);
    let run = test.start("save");
    let task = test.place_run(&run);
    test.run_job(JobCommand::Stop { run, reason: StopReason::Requested });
    assert_eq!(test.task(&task).notice, notice);
}

#[test]
fn a_job_with_roles_has_one_active_run() {
    let (mut test, one) = TestState::with_gang(json!({}));
    let other = test.start("train");
    let (first, second) = (one.clone().min(other.clone()), one.max(other));
    for run in [&second, &first, &second] {
        let places = test.places(run);
        test.place_gang(run, places);
        assert_eq!(test.instances(&second).len(), 0);
    }
    assert_eq!(test.instances(&first).len(), 3);
    test.run_job(JobCommand::Stop { run: first.clone(), reason: StopReason::Requested });
    assert_eq!(test.waiting(&first), [""; 0]);
    test.report_instance(&first, "server-0", TaskState::Killed);
    let places = test.places(&second);
    test.place_gang(&second, places);
    assert_eq!(test.instances(&second).len(), 3);
}

#[test]
fn a_job_cannot_have_the_name_of_an_instance() {
    let plain = |id: &str| JobCommand::Create { job: job(id, json!({}), json!({})) };
    let taken = |id: &str, gang: &str| JobRefusal::NameTaken { job: job_id(id), gang: job_id(gang) };
    let mut test = TestState::with_jobs([train(json!({}))]);
    assert_eq!(test.refused(plain("train.worker-1")), taken("train.worker-1", "train"));
    for free in ["train.worker-2", "train.worker-01", "train.worker", "trains.worker-1", "eval"] {
        assert_eq!(test.run_job(plain(free)), Outcome::Done, "{free}");
    }
    for (count, first) in [(1, "eval.worker-0"), (11, "eval.server-10")] {
        let roles = json!({"roles": [{"name": "server", "instances": count}, {"name": "worker"}]});
        let update = JobCommand::Update { job: job("eval", roles, json!({})), keeps_schedules: true };
        test.run_job(plain(first));
        test.run_job(plain("eval.server-2"));
        assert_eq!(test.refused(update), taken(first, "eval"));
    }
}

/// One step of a history with runs that have roles.
#[derive(Clone, Debug)]
enum GangStep {
    Other(HistoryStep),
    Put { is_new: bool, restart: usize },
    Remove,
    Start,
    Stop(usize),
    Place { run: usize, left_out: Option<usize> },
    Continue(usize),
    Evict(usize),
    Drain(usize),
}

fn gang_steps() -> impl Strategy<Value = GangStep> {
    let n = || 0..8usize;
    let left_out = prop::option::weighted(0.2, n());
    prop_oneof![
        16 => history_steps().prop_map(GangStep::Other),
        2 => (prop::bool::weighted(0.7), 0..4usize)
            .prop_map(|(is_new, restart)| GangStep::Put { is_new, restart }),
        1 => Just(GangStep::Remove),
        2 => Just(GangStep::Start),
        1 => n().prop_map(GangStep::Stop),
        8 => (n(), left_out).prop_map(|(run, left_out)| GangStep::Place { run, left_out }),
        2 => n().prop_map(GangStep::Continue),
        1 => n().prop_map(GangStep::Evict),
        1 => n().prop_map(GangStep::Drain),
    ]
}

fn command_of(test: &mut TestState, step: &GangStep) -> Option<Command> {
    let restarts = [
        json!({"policy": "NEVER"}),
        json!({"policy": "ON_FAILURE", "attempts": 2}),
        json!({"policy": "ON_FAILURE", "scope": "INSTANCE"}),
        json!({"policy": "ON_FAILURE", "scope": "JOB", "activeDeadlineSeconds": 100}),
    ];
    let some_run = |n: usize| {
        let runs: Vec<&RunId> = test.state.runs.keys().collect();
        runs.get(n.checked_rem(runs.len())?).map(|run| (*run).clone())
    };
    Some(Command::Job(match *step {
        GangStep::Other(ref step) => {
            let mut command = test.command(step)?;
            if let Command::RegisterAgent { info, .. } = &mut command {
                *info = newer_info();
            }
            return Some(command);
        }
        GangStep::Put { is_new, restart } => {
            let job = train(json!({"restart": restarts[restart], "notice": {"signal": "SIGTERM"}}));
            match is_new {
                true => JobCommand::Create { job },
                false => JobCommand::Update { job, keeps_schedules: true },
            }
        }
        GangStep::Remove => JobCommand::Remove { job: job_id("train"), stops_runs: true },
        GangStep::Start => JobCommand::Start { job: job_id("train"), planned_for: None },
        GangStep::Stop(run) => JobCommand::Stop { run: some_run(run)?, reason: StopReason::Requested },
        GangStep::Place { run, left_out } => {
            let run = some_run(run)?;
            let mut places = test.places(&run);
            if let Some(position) = left_out.and_then(|n| n.checked_rem(places.len())) {
                places.remove(position);
            }
            JobCommand::PlaceGang(GangPlacement { run, places })
        }
        GangStep::Continue(run) => JobCommand::ContinueGang { run: some_run(run)? },
        GangStep::Evict(run) => JobCommand::EvictGang { run: some_run(run)? },
        GangStep::Drain(n) => {
            let task = test.state.tasks.keys().nth(n.checked_rem(test.state.tasks.len())?)?.clone();
            return Some(Command::KillTasks { tasks: vec![task], wipe: false, reason: KillReason::Drained });
        }
    }))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn no_history_with_roles_breaks_an_invariant_and_replicas_agree(steps in vec(gang_steps(), 1..120)) {
        let mut test = TestState::with_jobs([train(json!({}))]);
        let start = test.state.clone();
        let batches = apply_history(&mut test, &steps, command_of)?;
        check_replicas(start, &batches, &test.state)?;
    }
}

#[test]
fn a_gang_with_requeue_rules_returns_to_the_queue_as_a_whole_and_without_a_failure() {
    let (mut test, run) = TestState::with_gang(
        json!({"restart": {"policy": "NEVER", "requeueExitCode": 75, "requeueInterrupted": true}}),
    );
    for cause in ["lost", "time limit", "request", "cancellation"] {
        test.advance(1_000);
        test.run_all(&run);
        match cause {
            "lost" => test.report_instance(&run, "worker-1", TaskState::Gone),
            "time limit" => {
                test.run_job(JobCommand::Stop { run: run.clone(), reason: StopReason::TooLong });
                let report = test.task_report(&test.instances(&run)["worker-0"].id, 99, TaskState::Killed);
                test.report(TaskReport {
                    exit: Some(spec::wire::TaskExit { code: Some(75), out_of_memory: false }),
                    ..report
                });
            }
            _ => {
                _ = test.run_job(JobCommand::Interrupt {
                    run: run.clone(),
                    indexes: None,
                    requeues: cause == "request",
                })
            }
        }
        for (name, task) in test.instances(&run) {
            assert_eq!(task.goal, Goal::Decommissioned, "{cause}");
            test.report_instance(&run, &name, TaskState::Killed);
        }
        let waits = test.state.runs.get(&run).map(|run| !run.is_ending() && run.info.started_at.is_none());
        assert_eq!(waits, (cause != "cancellation").then_some(true), "{cause}");
        assert_eq!(broken_invariants(&test.state), [""; 0]);
    }
}
