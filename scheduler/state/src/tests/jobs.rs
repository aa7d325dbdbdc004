//! Tests of jobs: their runs, attempts, schedules and dependencies.

use base::ids::RunId;
use proptest::collection::vec;
use proptest::prelude::*;
use spec::job::{Job, Schedule};
use spec::wire::TaskExit;

use super::histories::{apply_history, check_replicas};
use super::*;
use crate::feasibility::Reason;
use crate::limits::DEPENDENCIES_FOLLOWED_MAX;
use crate::testing::fixture::job;
use crate::testing::histories::{HistoryStep, history_steps};

fn exit(code: i32) -> Option<TaskExit> {
    Some(TaskExit { code: Some(code), out_of_memory: false })
}

impl TestState {
    pub(super) fn refused(&mut self, command: JobCommand) -> JobRefusal {
        match self.run_job(command) {
            Outcome::Refused(RefusalReason::Job(refusal)) => refusal,
            other => panic!("{other:?}"),
        }
    }

    /// Adds a master of this version, if there is one.
    pub(super) fn add_master(&mut self, version: Option<&str>) {
        if let Some(version) = version {
            let info =
                MasterInfo { version: version.to_owned(), ..crate::testing::master_fixture::info("m1") };
            self.run(Command::AddMaster { info, ticket: Uuid::from_u128(9) });
        }
    }

    /// Places the next attempt of a run, and returns its task.
    pub(super) fn place_run(&mut self, run: &RunId) -> TaskId {
        let placement =
            RunPlacement { run: run.clone(), agent: self.agent(0), host_ports: vec![], devices: vec![] };
        self.run_job(JobCommand::Place(vec![placement]));
        let [Event::TaskPlaced { task }] = &self.events[..] else { panic!("{:?}", self.events) };
        task.id.clone()
    }

    /// Begins the next attempt of a run, and ends it in that state.
    fn attempt(&mut self, run: &RunId, state: TaskState) {
        let task = self.place_run(run);
        self.report_state(&task, TaskState::Running);
        self.report_state(&task, state);
    }

    fn runs(&self, id: &str) -> Vec<RunId> {
        self.state.runs_of(&job_id(id)).map(|run| run.info.id.clone()).collect()
    }

    pub(super) fn outcomes(&self, id: &str) -> Vec<RunOutcome> {
        self.state.jobs[&job_id(id)].ended_runs().iter().map(|run| run.outcome).collect()
    }
}

/// Returns every kind of command, and a state in which all kinds of runs exist.
pub(super) fn every_job_command() -> (Vec<Command>, State) {
    let schedules =
        json!({"schedules": [{"id": "s", "cron": "0 3 * * MON-FRI", "timezone": "Europe/Berlin"}]});
    let restart = json!({"restart": {"policy": "ON_FAILURE", "attempts": 3}, "maxRunSeconds": 60});
    let nightly = job("nightly", schedules, restart);
    let after = job("after", json!({"dependencies": [{"id": "nightly"}]}), json!({}));
    let mut test = TestState::with_jobs([nightly.clone(), after]);
    let [failed, running, ended] = [(); 3].map(|()| test.start("nightly"));
    test.attempt(&failed, TaskState::Failed);
    test.attempt(&ended, TaskState::Finished);
    let task = test.place_run(&running);
    let report = TaskReport { exit: exit(3), ..test.task_report(&task, 1, TaskState::Failed) };
    test.start("after");

    let (id, schedule, agent) = (job_id("nightly"), nightly.schedules[0].clone(), test.agent(0));
    let reasons =
        [StopReason::Requested, StopReason::JobRemoved, StopReason::TooLong, StopReason::NotStarted];
    let commands = [
        JobCommand::Create { job: nightly.clone() },
        JobCommand::Update { job: nightly, keeps_schedules: true },
        JobCommand::Remove { job: id.clone(), stops_runs: true },
        JobCommand::AddSchedule { job: id.clone(), schedule: schedule.clone() },
        JobCommand::SetSchedule { job: id.clone(), schedule },
        JobCommand::RemoveSchedule { job: id.clone(), schedule: "s".to_owned() },
        JobCommand::Start { job: id, planned_for: Some(Timestamp::from_millis(7)) },
        JobCommand::Place(vec![RunPlacement {
            run: running.clone(),
            agent: agent.clone(),
            host_ports: vec![9],
            devices: vec![],
        }]),
    ];
    let stops = reasons.map(|reason| JobCommand::Stop { run: running.clone(), reason });
    let mut commands: Vec<Command> = commands.into_iter().chain(stops).map(Command::Job).collect();
    commands.push(Command::Report { agent, complete: false, reports: vec![report] });
    (commands, test.state)
}

#[test]
fn a_job_with_roles_that_restarts_gets_a_time_without_a_leader() {
    let train =
        job("train", json!({"roles": [{"name": "worker"}]}), json!({"restart": {"policy": "ON_FAILURE"}}));
    assert_eq!(Job::clone(&train).with_stop_time().run.restart.stop_after_seconds, Some(300));
}

#[test]
fn a_run_succeeds_with_its_task() {
    let mut test = TestState::with_jobs([job("prod.report", json!({}), json!({}))]);
    let run = test.start("prod.report");
    assert!(run.name().starts_with("19700101001640") && run.name().len() == 19, "{run}");
    let task = test.place_run(&run);
    assert_eq!(test.task(&task).app.id.as_str(), format!("/prod/report/{}", run.name()));
    test.report_state(&task, TaskState::Running);
    test.advance(5_000);
    let report = test.task_report(&task, 2, TaskState::Finished);
    test.report(TaskReport { exit: exit(0), ..report });
    assert!(test.state.runs.is_empty() && test.state.tasks.is_empty());
    let entry = &test.state.jobs[&job_id("prod.report")];
    assert_eq!((entry.successes.count, entry.failures.count), (1, 0));
    let ended = entry.ended_run(&run).unwrap();
    assert_eq!((ended.ended_at.millis(), ended.info.started_at.unwrap().millis()), (1_005_000, 1_000_000));
    let attempts: Vec<_> =
        ended.info.attempts.iter().map(|it| (it.number, it.exit_code, it.host.as_str())).collect();
    assert_eq!(attempts, [(1, Some(0), "10.0.0.1")]);
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}

#[test]
fn a_failed_task_is_started_again_as_the_policy_says() {
    let restart = json!({"restart": {"policy": "ON_FAILURE", "attempts": 2}, "maxLaunchDelay": 1});
    let within = json!({"restart": {"policy": "ON_FAILURE", "activeDeadlineSeconds": 2}});
    let jobs = [
        job("never", json!({}), json!({})),
        job("twice", json!({}), restart),
        job("soon", json!({}), within),
    ];
    let mut test = TestState::with_jobs(jobs);
    for (id, attempts) in [("never", 1), ("twice", 3), ("soon", 2)] {
        let run = test.start(id);
        for attempt in 1..=attempts {
            assert_eq!(test.state.runs[&run].info.attempts.len(), attempt - 1, "{id}");
            test.attempt(&run, TaskState::Failed);
            let retry_at = test.state.runs.get(&run).and_then(|run| run.retry_at);
            assert_eq!(
                retry_at.map(Timestamp::millis),
                (attempt < attempts).then_some(test.at + 1_000),
                "{id}"
            );
            test.advance(1_000);
        }
        assert_eq!(test.outcomes(id), [RunOutcome::Failed]);
    }
}

#[test]
fn a_stopped_run_ends_with_its_task_and_is_not_retried() {
    let restart = json!({"restart": {"policy": "ON_FAILURE"}});
    let mut test = TestState::with_jobs([job("a", json!({}), restart)]);
    let (reason, stopped) = (StopReason::Requested, RunOutcome::Stopped(StopReason::Requested));
    let waiting = test.start("a");
    test.run_job(JobCommand::Stop { run: waiting.clone(), reason });
    assert_eq!(test.outcomes("a"), [stopped]);
    assert_eq!(test.refused(JobCommand::Stop { run: waiting.clone(), reason }), JobRefusal::NoRun(waiting));
    let running = test.start("a");
    let task = test.place_run(&running);
    test.run_job(JobCommand::Stop { run: running.clone(), reason });
    assert!(
        matches!(&test.events[..], [Event::RunChanged { .. }, Event::TaskKill { .. }]),
        "{:?}",
        test.events
    );
    assert_eq!((test.runs("a"), test.task(&task).goal), (vec![running], Goal::Decommissioned));
    test.report_state(&task, TaskState::Killed);
    assert_eq!((test.runs("a").len(), test.outcomes("a")), (0, vec![stopped, stopped]));
}

#[test]
fn a_run_that_has_ended_by_itself_before_it_could_be_stopped_has_succeeded() {
    let mut test = TestState::with_jobs([job("a", json!({}), json!({}))]);
    let run = test.start("a");
    let task = test.place_run(&run);
    test.report_state(&task, TaskState::Running);
    test.run_job(JobCommand::Stop { run, reason: StopReason::TooLong });
    // An agent that was told to end it says `Killed`, whatever the exit code is.
    test.report_state(&task, TaskState::Finished);
    assert_eq!(test.outcomes("a"), [RunOutcome::Succeeded]);
}

/// Docker did not answer, for example.
#[test]
fn a_run_whose_task_was_dropped_before_it_was_started_has_not_failed() {
    let mut test = TestState::with_jobs([job("a", json!({}), json!({}))]);
    let run = test.start("a");
    for _ in 0..10 {
        let task = test.place_run(&run);
        test.report_state(&task, TaskState::Dropped);
        test.advance(1_000);
        assert_eq!(test.state.runs[&run].retry_at.map(Timestamp::millis), Some(test.at));
    }
    let task = test.place_run(&run);
    test.report_state(&task, TaskState::Dropped);
    assert_eq!(test.outcomes("a"), [RunOutcome::Failed], "there is an end to it");
}

/// With `stopAfterSeconds` it ends the task when all masters are away for so long.
#[test]
fn a_run_whose_task_was_ended_by_an_agent_without_a_leader_has_not_failed() {
    let run = json!({"restart": {"policy": "ON_FAILURE", "attempts": 0, "stopAfterSeconds": 60}});
    let mut test = TestState::with_jobs([job("a", json!({}), run)]);
    let started = test.start("a");
    test.attempt(&started, TaskState::Killed);
    assert_eq!(test.outcomes("a"), []);
}

#[test]
fn a_run_says_why_the_masters_have_ended_its_task() {
    for (reason, drains, message) in [
        (KillReason::Drained, true, "Its agent was drained: so it is"),
        (KillReason::Overdue, false, "It did not start in time: so it is"),
    ] {
        let mut test = TestState::with_jobs([job("a", json!({}), json!({}))]);
        let run = test.start("a");
        let task = test.place_run(&run);
        if drains {
            let change = SchedulingChange::Drain { timeout_millis: None };
            test.run(Command::SetScheduling { agent: test.agent(0), change });
        }
        test.run(Command::KillTasks { tasks: vec![task.clone()], wipe: false, reason });
        test.report_state(&task, TaskState::Killed);
        assert_eq!(test.state.jobs[&run.job].ended_run(&run).unwrap().reason(), message);
    }
}

#[test]
fn a_planned_run_begins_once_and_only_as_the_policy_allows() {
    let schedule =
        |policy: &str| json!({"schedules": [{"id": "s", "cron": "* * * * *", "concurrencyPolicy": policy}]});
    let jobs = [job("allow", schedule("ALLOW"), json!({})), job("forbid", schedule("FORBID"), json!({}))];
    let mut test = TestState::with_jobs(jobs);
    for (id, runs) in [("allow", 2), ("forbid", 1)] {
        for planned_for in [1_020_000, 1_020_000, 1_080_000, 1_050_000] {
            test.at = test.at.max(planned_for);
            let planned_for = Some(Timestamp::from_millis(planned_for));
            test.run_job(JobCommand::Start { job: job_id(id), planned_for });
        }
        assert_eq!(test.runs(id).len(), runs, "{id}");
    }
    // A change that keeps the times loses no run that is due.
    let entry = &test.state.jobs[&job_id("allow")];
    let (before, schedule) = (entry.planned_until, entry.job.schedules[0].clone());
    test.advance(60_000);
    let later = Schedule { starting_deadline_seconds: 60, ..schedule.clone() };
    test.run_job(JobCommand::SetSchedule { job: job_id("allow"), schedule: later });
    assert_eq!(test.state.jobs[&job_id("allow")].planned_until, before);
    // Another schedule is followed from now on.
    let schedule = Schedule { enabled: false, ..schedule };
    test.advance(7);
    test.run_job(JobCommand::SetSchedule { job: job_id("allow"), schedule });
    let entry = &test.state.jobs[&job_id("allow")];
    assert_eq!((entry.planned_until.millis(), entry.job.active_schedule()), (test.at, None));
}

#[test]
fn runs_of_a_removed_job_do_not_keep_those_of_a_new_one_with_its_id_away() {
    let schedule = json!({"schedules": [{"id": "s", "cron": "* * * * *", "concurrencyPolicy": "FORBID"}]});
    let job = job("a", schedule, json!({}));
    let mut test = TestState::with_jobs([job.clone()]);
    let former = test.start("a");
    test.place_run(&former);
    test.run_job(JobCommand::Remove { job: job_id("a"), stops_runs: true });
    test.run_job(JobCommand::Create { job });
    for runs in [2, 2] {
        test.advance(60_000);
        let planned_for = Some(Timestamp::from_millis(test.at));
        test.run_job(JobCommand::Start { job: job_id("a"), planned_for });
        assert_eq!(test.runs("a").len(), runs, "the former run still ends");
    }
}

#[test]
fn a_job_follows_when_all_jobs_that_it_depends_on_have_succeeded() {
    let depends =
        |on: &[&str]| json!({"dependencies": on.iter().map(|id| json!({"id": id})).collect::<Vec<_>>()});
    let jobs = [
        job("a", json!({}), json!({})),
        job("b", json!({}), json!({})),
        job("c", depends(&["a", "b"]), json!({})),
    ];
    let mut test = TestState::with_jobs(jobs);
    let run = |test: &mut TestState, id, state| {
        test.advance(1_000);
        let run = test.start(id);
        test.attempt(&run, state);
    };
    run(&mut test, "a", TaskState::Finished);
    run(&mut test, "b", TaskState::Failed);
    assert_eq!(test.runs("c").len(), 0);
    run(&mut test, "b", TaskState::Finished);
    let following = test.runs("c");
    assert_eq!(following.len(), 1);
    test.attempt(&following[0], TaskState::Failed);
    run(&mut test, "b", TaskState::Finished);
    assert_eq!(test.runs("c").len(), 0, "a has not succeeded again");
    run(&mut test, "a", TaskState::Finished);
    assert_eq!(test.runs("c").len(), 1, "although its last run has failed");

    let update = |job| JobCommand::Update { job, keeps_schedules: true };
    assert_eq!(test.refused(update(job("a", depends(&["c"]), json!({})))), JobRefusal::Cycle);
    let unknown = JobRefusal::UnknownDependencies(vec![job_id("x")]);
    assert_eq!(test.refused(update(job("a", depends(&["x", "b"]), json!({})))), unknown);
    let refusal = test.refused(JobCommand::Remove { job: job_id("a"), stops_runs: true });
    assert_eq!(refusal.to_string(), "There are jobs with a dependency on a. children=[c]");
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}

/// Returns a job that depends on these.
fn dependent(id: &str, on: impl IntoIterator<Item = String>) -> Arc<Job> {
    let on: Vec<Value> = on.into_iter().map(|id| json!({"id": id})).collect();
    job(id, json!({"dependencies": on}), json!({}))
}

/// Every master applies the end of a run while it does nothing else. Looking at each dependency of each dependent job
/// took minutes.
#[test]
fn the_ends_of_runs_with_many_dependents_are_applied_in_linear_time() {
    const PARENTS: usize = 300;
    let parents = || (0..PARENTS).map(|n| format!("parent{n}"));
    let mut test = TestState::with_jobs(parents().map(|id| dependent(&id, [])));
    let child = dependent("child", parents());
    for n in 0..1_000 {
        test.run_job(JobCommand::Create {
            job: Arc::new(Job { id: job_id(&format!("child{n}")), ..Job::clone(&child) }),
        });
    }
    for (n, parent) in (1..).zip(parents()) {
        test.advance(1_000);
        let run = test.start(&parent);
        test.attempt(&run, TaskState::Finished);
        assert_eq!(test.state.runs.len(), if n == PARENTS { 1_000 } else { 0 }, "{parent}");
    }
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}

#[test]
fn a_new_dependency_of_a_job_is_followed_up_to_a_limit() {
    let (middle, low) = (DEPENDENCIES_FOLLOWED_MAX / 1_000 + 1, 1_000);
    let names = |name: &'static str, count: usize| (0..count).map(move |n| format!("{name}{n}"));
    let mut test = TestState::with_jobs(names("low", low).map(|id| dependent(&id, [])));
    for id in names("middle", middle) {
        test.run_job(JobCommand::Create { job: dependent(&id, names("low", low)) });
    }
    test.run_job(JobCommand::Create { job: dependent("top", names("middle", middle)) });
    test.run_job(JobCommand::Create { job: dependent("other", []) });
    let update = |job| JobCommand::Update { job, keeps_schedules: true };
    let other = dependent("other", ["top".to_owned()]);
    assert_eq!(
        test.refused(update(other)),
        JobRefusal::TooManyDependencies(DEPENDENCIES_FOLLOWED_MAX),
        "it would follow those of top"
    );
    assert_eq!(test.run_job(update(dependent("top", names("middle", middle)))), Outcome::Done);
    assert_eq!(test.run_job(update(dependent("other", ["low1".to_owned()]))), Outcome::Done);
}

#[test]
fn a_removed_job_takes_its_runs_along() {
    let mut test = TestState::with_jobs([job("a", json!({}), json!({}))]);
    let (waiting, running) = (test.start("a"), test.start("a"));
    let task = test.place_run(&running);
    let remove = |stops_runs| JobCommand::Remove { job: job_id("a"), stops_runs };
    assert_eq!(test.refused(remove(false)), JobRefusal::ActiveRuns);
    assert_eq!(test.run_job(remove(true)), Outcome::Done);
    assert!(!test.state.runs.contains_key(&waiting) && test.state.jobs.is_empty());
    // A new job with the same id knows nothing of the run that is still ending.
    test.run_job(JobCommand::Create { job: job("a", json!({}), json!({})) });
    assert_eq!(broken_invariants(&test.state), [""; 0]);
    test.report_state(&task, TaskState::Killed);
    assert!(test.state.runs.is_empty() && test.outcomes("a").is_empty());
}

#[test]
fn a_job_that_was_created_anew_follows_when_the_last_run_of_the_old_one_has_ended() {
    let after = || job("after", json!({"dependencies": [{"id": "a"}]}), json!({}));
    let mut test = TestState::with_jobs([job("a", json!({}), json!({})), after()]);
    let old = test.start("after");
    let task = test.place_run(&old);
    let succeed = |test: &mut TestState| {
        test.advance(1_000);
        let run = test.start("a");
        test.attempt(&run, TaskState::Finished);
    };
    succeed(&mut test);
    test.run_job(JobCommand::Remove { job: job_id("after"), stops_runs: true });
    test.run_job(JobCommand::Create { job: after() });
    succeed(&mut test);
    assert_eq!(test.runs("after"), [old], "it still ends");
    test.report_state(&task, TaskState::Killed);
    assert_eq!(test.runs("after").len(), 1);

    // Its run waits for an agent, and ends with the command that removes the job.
    succeed(&mut test);
    test.run_job(JobCommand::Remove { job: job_id("after"), stops_runs: true });
    assert!(test.state.runs.is_empty());
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}

fn dropped(run: &RunId, reason: Option<Reason>) -> Event {
    Event::PlacementDropped { owner: run.clone().into(), reason }
}

#[test]
fn a_placement_of_a_run_that_no_longer_holds_is_dropped_with_its_reason() {
    let mut test = TestState::with_jobs([job("a", json!({}), json!({"cpus": 100}))]);
    let (large, ended) = (test.start("a"), test.start("a"));
    test.run_job(JobCommand::Stop { run: ended.clone(), reason: StopReason::Requested });
    let agent = test.agent(0);
    let place = |run: &RunId, agent: &AgentId| RunPlacement {
        run: run.clone(),
        agent: agent.clone(),
        host_ports: vec![],
        devices: vec![],
    };
    let placements = vec![place(&large, &agent), place(&large, &AgentId::new("gone")), place(&ended, &agent)];
    test.run_job(JobCommand::Place(placements));
    let reasons = [Some(Reason::InsufficientCpus), Some(Reason::AgentMaintenance), None];
    let runs = [&large, &large, &ended];
    assert_eq!(test.events, [0, 1, 2].map(|n| dropped(runs[n], reasons[n])));
}

/// One step of a history with jobs.
#[derive(Clone, Debug)]
enum JobStep {
    Other(HistoryStep),
    Create { job: usize, parent: usize, restarts: bool },
    Update { job: usize, parent: usize },
    Remove { job: usize, stops_runs: bool },
    Start { job: usize, is_planned: bool },
    Stop(usize),
    Place { run: usize, agent: usize },
}

const JOBS: [&str; 3] = ["a", "a.b", "c"];

fn job_steps() -> impl Strategy<Value = JobStep> {
    let n = || 0..8usize;
    prop_oneof![
        12 => history_steps().prop_map(JobStep::Other),
        2 => (0..3usize, 0..4usize, any::<bool>())
            .prop_map(|(job, parent, restarts)| JobStep::Create { job, parent, restarts }),
        1 => (0..3usize, 0..4usize).prop_map(|(job, parent)| JobStep::Update { job, parent }),
        1 => (0..3usize, any::<bool>()).prop_map(|(job, stops_runs)| JobStep::Remove { job, stops_runs }),
        6 => (0..3usize, any::<bool>()).prop_map(|(job, is_planned)| JobStep::Start { job, is_planned }),
        1 => n().prop_map(JobStep::Stop),
        8 => (n(), n()).prop_map(|(run, agent)| JobStep::Place { run, agent }),
    ]
}

/// Returns a job with a schedule, or one that depends on another.
fn some_job(job: usize, parent: usize, restarts: bool) -> Arc<Job> {
    let fields = match JOBS.get(parent) {
        Some(parent) => json!({"dependencies": [{"id": parent}]}),
        None => json!({"schedules": [{"id": "s", "cron": "* * * * *"}]}),
    };
    let policy = if restarts { "ON_FAILURE" } else { "NEVER" };
    self::job(JOBS[job], fields, json!({"restart": {"policy": policy, "attempts": 2}}))
}

fn command_of(test: &mut TestState, step: &JobStep) -> Option<Command> {
    let some_run = |n: usize| {
        let runs: Vec<&RunId> = test.state.runs.keys().collect();
        runs.get(n.checked_rem(runs.len())?).map(|run| (*run).clone())
    };
    Some(Command::Job(match *step {
        JobStep::Other(ref step) => {
            let mut command = test.command(step)?;
            if let Command::RegisterAgent { info, .. } = &mut command {
                *info = newer_info();
            }
            return Some(command);
        }
        JobStep::Create { job, parent, restarts } => {
            JobCommand::Create { job: some_job(job, parent, restarts) }
        }
        JobStep::Update { job, parent } => {
            JobCommand::Update { job: some_job(job, parent, true), keeps_schedules: parent % 2 == 0 }
        }
        JobStep::Remove { job, stops_runs } => JobCommand::Remove { job: job_id(JOBS[job]), stops_runs },
        JobStep::Start { job, is_planned } => {
            let planned_for = is_planned.then(|| Timestamp::from_millis(test.at));
            JobCommand::Start { job: job_id(JOBS[job]), planned_for }
        }
        JobStep::Stop(run) => JobCommand::Stop { run: some_run(run)?, reason: StopReason::Requested },
        JobStep::Place { run, agent } => {
            let agent = test.some_agent(agent);
            JobCommand::Place(vec![RunPlacement {
                run: some_run(run)?,
                agent,
                host_ports: vec![],
                devices: vec![],
            }])
        }
    }))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn no_history_with_jobs_breaks_an_invariant_and_replicas_agree(steps in vec(job_steps(), 1..120)) {
        let mut test = TestState::with_jobs([]);
        let start = test.state.clone();
        let batches = apply_history(&mut test, &steps, command_of)?;
        check_replicas(start, &batches, &test.state)?;
    }
}
