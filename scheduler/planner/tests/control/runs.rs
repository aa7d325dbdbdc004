//! Tests of jobs: runs begin when they are due, find agents, and are stopped when they take too long.

use std::time::Duration;

use base::ids::{GroupId, JobId, RunId};
use diagnosis::waits::RunWaits;
use serde_json::json;
use spec::policy::{GroupLimits, Policy};
use state::agent_condition::{AgentCondition, AgentConditions, ObservedConditions};
use state::feasibility::{Reason, Requirement, made_up};
use state::testing::fixture::{app, job};

use super::*;
use crate::problems::listed;

const MINUTE: u64 = 60_000;

impl TestCluster {
    /// Creates a cluster with a job `a`.
    fn with_job(agents: usize, fields: serde_json::Value, run: serde_json::Value) -> Self {
        let mut cluster = Self::new(agents, 1);
        let job = job("a", fields, run);
        assert_eq!(cluster.apply(vec![Command::Job(JobCommand::Create { job })]), [Outcome::Done]);
        cluster
    }

    fn start(&mut self) -> RunId {
        let command = Command::Job(JobCommand::Start { job: id(), planned_for: None });
        match self.apply(vec![command]).remove(0) {
            Outcome::RunStarted { id } => id,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the ended runs, the newest first.
    fn ended(&self) -> Vec<EndedRun> {
        self.state.jobs[&id()].ended_runs().into_iter().map(|run| (**run).clone()).collect()
    }

    /// Sets how many tasks all apps and jobs may have together.
    fn set_limit(&mut self, tasks: u64) {
        let limits = GroupLimits { tasks: Some(tasks), ..GroupLimits::default() };
        let policy = Some(GroupPolicy { policy: Policy::default(), limits });
        self.apply(vec![Command::Access(AccessCommand::SetPolicy { group: GroupId::root(), policy })]);
    }

    /// Returns why the latest run waits.
    fn latest_wait(&self) -> String {
        let (waiting_runs, agents) = (self.memory.runs.waiting(), ObservedConditions::default());
        let latest = self.state.runs.values().next_back().expect("a run");
        RunWaits::of(&self.state, &waiting_runs, &agents).reason(latest).expect("a reason").to_string()
    }
}

fn id() -> JobId {
    JobId::parse("a").unwrap()
}

#[test]
fn planned_runs_begin_when_they_are_due() {
    let every_minute = json!({"schedules": [{"id": "s", "cron": "* * * * *"}]});
    let mut cluster = TestCluster::with_job(1, every_minute, json!({}));
    let begin = cluster.now;
    cluster.run(3 * MINUTE);
    let ended = cluster.ended();
    assert_eq!(ended.len(), 3);
    for (run, minute) in ended.iter().rev().zip(1..) {
        let planned_for = run.info.planned_for.unwrap();
        // The clock showed 40 seconds past the minute.
        assert_eq!(planned_for.millis_since(begin), minute * MINUTE - 40_000);
        assert!(run.info.created_at.millis_since(planned_for) < 100);
        assert_eq!(run.outcome, RunOutcome::Succeeded);
    }
    // Without a leader nothing begins. The next one starts the latest run that was missed.
    cluster.now = cluster.now.plus_millis(10 * MINUTE);
    cluster.change_leader();
    cluster.run(1_000);
    assert_eq!(cluster.ended().len(), 4);
    let late = cluster.now.millis_since(cluster.ended()[0].info.planned_for.unwrap());
    assert!(late < MINUTE + 1_000, "{late}");
}

#[test]
fn a_rehearsal_runs_no_schedule() {
    let every_minute = json!({"schedules": [{"id": "s", "cron": "* * * * *"}]});
    let mut cluster = TestCluster::with_job(1, every_minute, json!({}));
    cluster.state.begin_rehearsal(base::ids::DeploymentId(Default::default())).unwrap();
    cluster.change_leader();
    cluster.run(3 * MINUTE);
    assert!(cluster.ended().is_empty() && cluster.state.runs.is_empty());
}

#[test]
fn the_place_of_a_finished_index_is_filled_without_a_pause() {
    let mut cluster = TestCluster::with_job(1, json!({"array": {"indexes": "1-100"}}), json!({}));
    cluster.start();
    // Four tasks fit, and take 30 ms. With the usual pause between sweeps, the 25 waves would take 6 seconds.
    cluster.rounds(100);
    cluster.change_leader();
    cluster.rounds(100);
    let ended: Vec<_> = cluster.ended().iter().map(|run| (run.outcome, run.info.attempts_count)).collect();
    assert_eq!(ended, [(RunOutcome::Succeeded, 100)]);
}

#[test]
fn each_index_of_an_array_has_the_whole_time_limit() {
    let array = json!({"array": {"indexes": "1-3", "maxParallel": 1}});
    let mut cluster = TestCluster::with_job(1, array, json!({"cmd": "sleep", "maxRunSeconds": 10}));
    cluster.start();
    cluster.run(25_000);
    assert!(cluster.ended().is_empty());
    cluster.run(10_000);
    assert_eq!(
        cluster.ended()[0].reason(),
        "3 of 3 indexes failed; index-3: It took longer than maxRunSeconds"
    );
}

#[test]
fn starts_that_a_hanging_run_blocks_are_counted_and_name_it() {
    let nightly = json!({"schedules": [{"id": "s", "cron": "0 3 * * *", "concurrencyPolicy": "FORBID"}]});
    let mut cluster = TestCluster::with_job(1, nightly, json!({"cmd": "sleep"}));
    cluster.run(4 * 24 * 60 * MINUTE);
    let run = cluster.state.runs.keys().next().unwrap().clone();
    let expected =
        format!("3 scheduled starts were skipped because run {run} is still active (FORBID); to do: ");
    let found = listed(&cluster);
    assert!(found.len() == 1 && found[0].1.starts_with(&expected), "{found:?}");
    cluster.apply(vec![Command::Job(JobCommand::Stop { run, reason: StopReason::Requested })]);
    cluster.run(MINUTE);
    assert_eq!((listed(&cluster), cluster.state.jobs[&id()].skipped.count), (Vec::new(), 3));
}

#[test]
fn starts_that_no_leader_made_in_time_are_counted_until_the_job_runs() {
    let nightly = json!({"schedules": [{"id": "s", "cron": "0 3 * * *"}]});
    let mut cluster = TestCluster::with_job(1, nightly, json!({}));
    cluster.now = cluster.now.plus_millis(2 * 24 * 60 * MINUTE);
    cluster.change_leader();
    cluster.run(MINUTE);
    let found = listed(&cluster);
    assert!(
        found.len() == 1 && found[0].1.starts_with("2 scheduled starts were missed because"),
        "{found:?}"
    );
    cluster.start();
    cluster.run(MINUTE);
    assert_eq!((listed(&cluster), cluster.state.jobs[&id()].skipped.count), (Vec::new(), 2));
}

#[test]
fn a_run_that_the_idle_cluster_cannot_hold_is_compared_with_its_size() {
    let many = json!({"roles": [{"name": "worker", "instances": 300}]});
    for (fields, run, expected) in [
        (many, json!({}), "needs 300 CPUs; the cluster has 12"),
        (
            json!({}),
            json!({"mem": 2000}),
            "needs 2000 MiB of memory for one task; the largest agent has 1000",
        ),
    ] {
        let mut cluster = TestCluster::with_job(3, fields, run);
        cluster.start();
        cluster.run(1_000);
        let wait = cluster.latest_wait();
        assert!(wait.contains(expected) && !wait.contains("0.0 free"), "{wait}");
        assert!(listed(&cluster)[0].1.ends_with(expected), "{:?}", listed(&cluster));
    }
    let mut cluster = TestCluster::new(3, 1);
    cluster.deploy(vec![app("/web", json!({"instances": 300, "cpus": 1}))]);
    cluster.run(MINUTE);
    assert!(listed(&cluster)[0].1.contains("needs 300 CPUs; the cluster has 12"), "{:?}", listed(&cluster));
}

#[test]
fn runs_wait_for_an_agent_with_room() {
    let mut cluster = TestCluster::with_job(1, json!({}), json!({"cmd": "sleep", "cpus": 3}));
    let (first, second) = (cluster.start(), cluster.start());
    cluster.run(MINUTE);
    let waits = cluster.memory.runs.waiting();
    let (running, waiting) = (first.clone().min(second.clone()), first.max(second));
    assert_eq!(waits.keys().collect::<Vec<_>>(), [&waiting]);
    let reason = waits.values().next().unwrap();
    assert!(reason.to_string().starts_with("not enough cpus on the only agent (a"), "{reason}");
    assert!(reason.to_string().ends_with(": needs 3.0 cpus, 1.0 free)"), "{reason}");
    let stop = JobCommand::Stop { run: running, reason: StopReason::Requested };
    cluster.apply(vec![Command::Job(stop)]);
    cluster.run(MINUTE);
    assert!(cluster.memory.runs.waiting().is_empty());
    assert_eq!((cluster.state.tasks.len(), cluster.ended().len()), (1, 1));
}

/// Otherwise a job whose name comes first could keep all others waiting for ever.
#[test]
fn the_run_that_has_waited_longest_gets_the_next_place() {
    let run = json!({"cmd": "sleep", "cpus": 3});
    let mut cluster = TestCluster::with_job(1, json!({}), run.clone());
    let running = cluster.start();
    cluster.run(MINUTE);
    let later = job("b", json!({}), run);
    let start = JobCommand::Start { job: later.id.clone(), planned_for: None };
    cluster.apply(vec![Command::Job(JobCommand::Create { job: later }), Command::Job(start)]);
    cluster.run(MINUTE);
    cluster.start();
    cluster.run(MINUTE);
    let stop = JobCommand::Stop { run: running, reason: StopReason::Requested };
    cluster.apply(vec![Command::Job(stop)]);
    cluster.run(MINUTE);
    let placed: Vec<&str> =
        cluster.state.tasks.keys().filter_map(|task| task.run()).map(|run| run.job.as_str()).collect();
    assert_eq!(placed, ["b"]);
}

#[test]
fn the_status_of_the_cluster_lists_a_run_that_waits_for_long() {
    let mut cluster = TestCluster::with_job(1, json!({}), json!({"cmd": "sleep", "cpus": 3}));
    // The second one would fit into the idle cluster.
    cluster.start();
    cluster.start();
    cluster.run(MINUTE / 2);
    assert!(listed(&cluster).is_empty());
    cluster.run(MINUTE);
    let listed = listed(&cluster);
    let (job, reason) = &listed[0];
    assert!(job == "a" && reason.contains("waits to be started: not enough cpus"), "{listed:?}");
}

/// Every master compiles the patterns while it applies the placements.
#[test]
fn one_pass_places_runs_of_one_job_with_costly_patterns() {
    let mut cluster = TestCluster::new(1, 1);
    for number in 0..3 {
        let pattern = format!(r"a0|\w{{4}}x{number}");
        let constraints = json!([{"attribute": "hostname", "operator": "LIKE", "value": pattern}]);
        let run = json!({"cmd": "sleep", "placement": {"constraints": constraints}});
        let job = job(&format!("costly-{number}"), json!({}), run);
        let id = job.id.clone();
        cluster.apply(vec![Command::Job(JobCommand::Create { job })]);
        cluster.apply(vec![Command::Job(JobCommand::Start { job: id, planned_for: None })]);
    }
    for placed in 1..=3 {
        cluster.round();
        assert_eq!(cluster.state.tasks.len(), placed);
    }
}

#[test]
fn a_requirement_that_is_added_to_the_rule_holds_for_runs_too() {
    made_up::add(|requirements| {
        let other = app("/made-up", json!({"constraints": [["hostname", "UNLIKE", "a0"]]}));
        requirements.of_agent.extend(Requirement::all_of(&other).pop());
    });
    let mut cluster = TestCluster::with_job(2, json!({}), json!({"cmd": "sleep", "cpus": 3}));
    let runs = [cluster.start(), cluster.start()];
    cluster.run(MINUTE);
    let [refused, taken] = ["a0", "a1"].map(|host| {
        let agent = cluster.state.agents.values().find(|agent| agent.info.hostname == host);
        agent.expect("an agent").id.clone()
    });
    let agents: Vec<_> = cluster.state.tasks.values().map(|task| task.agent.clone()).collect();
    assert_eq!(agents, [taken], "placement");
    let waiting = runs.iter().find(|run| cluster.state.runs[*run].info.attempts_count == 0).unwrap().clone();
    let reason = cluster.memory.runs.waiting()[&waiting].clone();
    assert!(
        reason.to_string().contains("constraint hostname UNLIKE a0 against a0"),
        "the reason of the wait: {reason}"
    );
    let placement =
        RunPlacement { run: waiting.clone(), agent: refused, host_ports: vec![], devices: vec![] };
    cluster.apply(vec![Command::Job(JobCommand::Place(vec![placement]))]);
    let dropped =
        Event::PlacementDropped { owner: waiting.into(), reason: Some(Reason::UnfulfilledConstraint) };
    assert_eq!(cluster.events.last(), Some(&dropped), "apply");
}

#[test]
fn runs_that_take_too_long_are_stopped() {
    let mut cluster = TestCluster::with_job(1, json!({}), json!({"cmd": "sleep", "maxRunSeconds": 90}));
    cluster.start();
    cluster.run(MINUTE);
    assert_eq!((cluster.state.runs.len(), cluster.ended().len()), (1, 0));
    cluster.run(MINUTE);
    assert_eq!(cluster.ended()[0].outcome, RunOutcome::Stopped(StopReason::TooLong));

    let schedule = json!({"schedules": [{"id": "s", "cron": "*/30 * * * *", "startingDeadlineSeconds": 60}]});
    let mut cluster = TestCluster::with_job(1, schedule, json!({"cpus": 100}));
    cluster.run(30 * MINUTE);
    assert_eq!(cluster.ended()[0].outcome, RunOutcome::Stopped(StopReason::NotStarted));
    assert!(cluster.memory.runs.waiting().is_empty());
}

#[test]
fn a_planned_run_waits_for_room_in_the_limits_of_its_group() {
    let schedule = json!({"id": "s", "cron": "* * * * *", "startingDeadlineSeconds": 60});
    let run = json!({"cmd": "sleep", "cpus": 0.1});
    let mut cluster = TestCluster::with_job(1, json!({"schedules": [schedule]}), run);
    cluster.set_limit(2);
    cluster.run(3 * MINUTE);
    assert_eq!((cluster.state.runs.len(), cluster.state.tasks.len()), (3, 2));
    let reason = cluster.latest_wait();
    assert!(reason.contains("the limits of the group / do not allow"), "{reason}");
    cluster.set_limit(3);
    cluster.run(10_000);
    assert_eq!(cluster.state.tasks.len(), 3);
    // The next one cannot begin within `startingDeadlineSeconds`.
    cluster.run(3 * MINUTE);
    let ended = cluster.ended();
    let missed = ended.last().expect("a run that was left out");
    assert_eq!(missed.outcome, RunOutcome::Stopped(StopReason::NotStarted));
    assert!(missed.reason().starts_with("The limits of the group / left no room"), "{}", missed.reason());
}

#[test]
fn a_run_that_no_agent_could_take_names_the_limit_that_it_waits_for_now() {
    let schedule = json!({"id": "s", "cron": "* * * * *", "startingDeadlineSeconds": 600});
    let run = json!({"cmd": "sleep", "cpus": 3});
    let mut cluster = TestCluster::with_job(1, json!({"schedules": [schedule]}), run);
    cluster.set_limit(1);
    cluster.run(2 * MINUTE);
    assert!(cluster.latest_wait().contains("the limits of the group"), "{}", cluster.latest_wait());
    cluster.set_limit(2);
    cluster.run(10_000);
    assert!(cluster.latest_wait().contains("not enough cpus"), "{}", cluster.latest_wait());
    cluster.set_limit(1);
    // The runs that wait for an agent are examined again.
    let agent = cluster.state.agents.keys().next().unwrap().clone();
    cluster.apply(vec![Command::SetScheduling { agent, change: SchedulingChange::Cordon }]);
    cluster.run(5_000);
    assert!(cluster.latest_wait().contains("the limits of the group"), "{}", cluster.latest_wait());
}

#[test]
fn a_run_is_tried_again_on_another_agent() {
    let restart = json!({"restart": {"policy": "ON_FAILURE", "attempts": 3}});
    let mut cluster = TestCluster::with_job(4, json!({}), restart);
    cluster.failing_commands.insert("true".to_owned());
    cluster.start();
    cluster.run(MINUTE);
    let ended = cluster.ended();
    let [run] = &ended[..] else { panic!("{ended:?}") };
    let agents: BTreeSet<_> = run.info.attempts.iter().map(|attempt| &attempt.agent).collect();
    assert_eq!((run.outcome, agents.len(), run.info.attempts_count), (RunOutcome::Failed, 4, 4));
}

#[test]
fn a_run_survives_the_loss_of_its_agent_if_it_may_be_restarted() {
    for (policy, seconds, is_restarted) in
        [("ON_FAILURE", 10, true), ("NEVER", 10, false), ("NEVER", 310, false)]
    {
        let run = json!({"cmd": "sleep", "restart": {"policy": policy}});
        let mut cluster = TestCluster::with_job(2, json!({}), run);
        cluster.start();
        cluster.run(MINUTE);
        let agent = cluster.state.tasks.values().next().unwrap().agent.clone();
        cluster.lose(&agent);
        cluster.run(seconds * 1_000);
        let is_over = cluster.state.runs.is_empty();
        assert_eq!(is_over, seconds > 300, "a task may come back if nothing replaces it: {policy}");
        let attempts = cluster.state.runs.values().map(|run| run.info.attempts_count).max();
        assert_eq!(attempts, (!is_over).then_some(if is_restarted { 2 } else { 1 }));
    }
}

/// Else the next run of its job, which may have the same names and volumes, would wait as well.
#[test]
fn a_run_that_is_stopped_or_removed_ends_although_its_agent_is_lost() {
    let start = || {
        let mut cluster = TestCluster::with_job(2, json!({}), json!({"cmd": "sleep"}));
        let run = cluster.start();
        cluster.run(MINUTE);
        let task = cluster.state.tasks.values().next().unwrap().clone();
        (cluster, run, task)
    };
    for is_removed in [false, true] {
        for is_lost_first in [false, true] {
            let (mut cluster, run, task) = start();
            let stop = match is_removed {
                true => JobCommand::Remove { job: id(), stops_runs: true },
                false => JobCommand::Stop { run, reason: StopReason::Requested },
            };
            cluster.away.insert(task.agent.clone());
            if is_lost_first {
                cluster.lose(&task.agent);
                cluster.run(1_000);
            }
            cluster.apply(vec![Command::Job(stop)]);
            cluster.run(1_000);
            if !is_lost_first {
                assert_eq!(cluster.state.runs.len(), 1, "the agent may end the task and report it");
                cluster.lose(&task.agent);
                cluster.run(1_000);
            }
            assert!(cluster.state.runs.is_empty() && cluster.state.tasks.is_empty());
            if !is_removed {
                assert_eq!(cluster.ended()[0].outcome, RunOutcome::Stopped(StopReason::Requested));
            }

            let info = cluster.state.agents[&task.agent].info.as_ref().clone();
            let reports = vec![cluster.report_of(&task, TaskState::Running, true)];
            cluster.apply(vec![
                Command::RegisterAgent { id: Some(task.agent.clone()), info },
                Command::Report { agent: task.agent.clone(), complete: true, reports },
            ]);
            let ends = |event: &Event| matches!(event, Event::TaskUnknown { id, .. } if *id == task.id);
            assert!(cluster.events.iter().any(ends), "the agent ends the task when it is back");
        }
    }
}

#[test]
fn a_run_says_for_which_agent_it_waits_and_until_when() {
    let mut cluster = TestCluster::with_job(2, json!({}), json!({"cmd": "sleep"}));
    let id = cluster.start();
    cluster.run(MINUTE);
    let agent = cluster.state.tasks.values().next().unwrap().agent.clone();
    let host = cluster.state.agents[&agent].info.hostname.clone();
    let reason = |cluster: &TestCluster, agents: &ObservedConditions| {
        let waiting_runs = cluster.memory.runs.waiting();
        RunWaits::of(&cluster.state, &waiting_runs, agents)
            .reason(&cluster.state.runs[&id])
            .map(|wait| wait.to_string())
    };
    assert_eq!(reason(&cluster, &ObservedConditions::default()), None);

    let silent = AgentCondition { silent_since: Some(Duration::from_secs(1)), ..AgentCondition::default() };
    let silent = AgentConditions::from([(agent.clone(), Arc::new(silent))]);
    let silent = ObservedConditions::new(Arc::new(silent), Duration::from_secs(21));
    let expected = format!("agent {host} has not responded for 20 s, with a task of the run");
    assert_eq!(reason(&cluster, &silent), Some(expected));

    let at = cluster.now.plus_seconds(300);
    cluster.lose(&agent);
    cluster.run(MINUTE);
    let expected = format!(
        "agent {host} is lost, with a task of the run; the run fails if the agent is not back by {at}, and \
         `clusterctl stop {id}` stops it now"
    );
    assert_eq!(reason(&cluster, &ObservedConditions::default()), Some(expected.clone()));
    let listed = listed(&cluster);
    assert!(listed.contains(&("a".to_owned(), format!("run {id} waits: {expected}"))), "{listed:?}");
}

#[test]
fn a_temporary_job_is_removed_a_day_after_its_last_run() {
    for (value, is_removed) in [("true", true), ("false", false)] {
        let mut cluster = TestCluster::with_job(1, json!({"labels": {"GANTRY_TEMPORARY": value}}), json!({}));
        cluster.run(23 * 60 * MINUTE);
        cluster.start();
        cluster.run(23 * 60 * MINUTE);
        assert_eq!(cluster.ended().len(), 1, "its result can be read");
        cluster.run(2 * 60 * MINUTE);
        assert_eq!(cluster.state.jobs.is_empty(), is_removed);
    }
}

/// Runs of a job with roles follow one another.
#[test]
fn a_planned_run_that_waits_for_an_earlier_one_says_so_and_is_no_failure() {
    let schedule = json!([{"id": "s", "cron": "*/10 * * * *", "startingDeadlineSeconds": 60}]);
    let fields = json!({"schedules": schedule, "roles": [{"name": "worker"}]});
    let mut cluster = TestCluster::with_job(1, fields, json!({"cmd": "sleep"}));
    cluster.run(25 * MINUTE);
    let earlier = cluster.state.runs.keys().next().unwrap().clone();
    let ended = cluster.ended();
    assert_eq!(ended[0].outcome, RunOutcome::Stopped(StopReason::NotStarted));
    assert_eq!(ended[0].reason(), format!("Run {earlier} had not ended within startingDeadlineSeconds"));
    assert!(!listed(&cluster).iter().any(|(_, reason)| reason.contains("has failed")));
}

/// It might run for hours in the place of the app.
#[test]
fn a_run_gets_the_room_of_an_app_that_is_restarted_only_when_the_app_is_removed() {
    let mut cluster = TestCluster::with_job(1, json!({}), json!({"cmd": "sleep"}));
    let shop = app("/shop", json!({"cpus": 4}));
    cluster.deploy(vec![shop.clone()]);
    cluster.run(MINUTE);
    let run = cluster.start();
    cluster.failing.insert(shop.id.clone());
    cluster.run(500);
    assert_eq!((cluster.count(&shop.id).0, cluster.state.tasks_of_run(&run).count()), (0, 0));
    let reason = cluster.latest_wait();
    assert!(reason.contains("its room is kept for a task of /shop, which is being restarted"), "{reason}");
    cluster.change(Vec::new(), |deploy| deploy.remove = vec![shop.id]);
    cluster.run(5_000);
    assert_eq!(cluster.state.tasks_of_run(&run).count(), 1);
}
