//! Tests of runs with roles: they find places for all their instances or take none, and go on after failures.

use base::ids::{JobId, RunId};
use diagnosis::waits::RunWaits;
use serde_json::{Value, json};
use state::agent_condition::{AgentCondition, AgentConditions, ObservedConditions};
use state::testing::fixture::{self, job};

use super::*;
use crate::problems::listed;

const MINUTE: u64 = 60_000;

impl TestCluster {
    /// Creates a job with these roles, and starts a run of it.
    fn start_gang(&mut self, id: &str, roles: &Value, run: Value) -> RunId {
        let job = job(id, json!({"roles": roles}), run);
        self.apply(vec![Command::Job(JobCommand::Create { job })]);
        let start = JobCommand::Start { job: JobId::parse(id).unwrap(), planned_for: None };
        match self.apply(vec![Command::Job(start)]).remove(0) {
            Outcome::RunStarted { id } => id,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the tasks of a run, of which all must run.
    fn running_instances(&self, run: &RunId) -> Vec<Arc<Task>> {
        let tasks: Vec<_> = self.state.tasks_of_run(run).cloned().collect();
        assert!(tasks.iter().all(|task| task.condition == Condition::Running), "{tasks:#?}");
        tasks
    }

    fn restarts(&self, run: &RunId) -> Restarts {
        self.state.runs[run].gang.as_ref().unwrap().restarts
    }
}

fn sleeping() -> Value {
    json!({"cmd": "sleep", "notice": {"signal": "SIGUSR1", "seconds": 30}, "restart": {"policy": "ON_FAILURE"}})
}

/// Each needs 60 % of the cluster.
#[test]
fn two_runs_that_do_not_fit_together_run_one_after_the_other() {
    for seed in 0..100 {
        let mut cluster = TestCluster::new(5, seed);
        let roles = json!([{"name": "first", "instances": 2}, {"name": "other", "instances": 10}]);
        let runs = ["a", "b"].map(|id| cluster.start_gang(id, &roles, json!({"cmd": "true"})));
        cluster.run(10 * MINUTE);
        let placed = |run: &RunId| {
            let of_run =
                |event: &Event| matches!(event, Event::TaskPlaced { task } if task.id.run() == Some(run));
            let positions = cluster.events.iter().enumerate().filter(|(_, event)| of_run(event));
            positions.map(|(position, _)| position).collect::<Vec<_>>()
        };
        let placed = runs.each_ref().map(placed);
        assert_eq!(placed.each_ref().map(Vec::len), [12, 12], "no instance gets a second place: {seed}");
        let ended = cluster.events.iter().position(|event| matches!(event, Event::TaskEnded { .. }));
        assert!(placed[0][0].max(placed[1][0]) > ended.unwrap(), "the other one waits: {seed}");
        assert!(cluster.state.jobs.values().all(|entry| entry.successes.count == 1), "{seed}");
    }
}

#[test]
fn a_run_goes_on_elsewhere_when_an_agent_is_lost_or_drained() {
    let mut cluster = TestCluster::new(4, 1);
    let roles = json!([{"name": "server"}, {"name": "worker", "instances": 3}]);
    let run = cluster.start_gang("a", &roles, sleeping());
    cluster.run(MINUTE);
    let lost = cluster.running_instances(&run)[0].agent.clone();
    cluster.lose(&lost);
    cluster.run(MINUTE);
    let tasks = cluster.running_instances(&run);
    assert!(tasks.len() == 4 && tasks.iter().all(|task| task.agent != lost));
    assert_eq!((cluster.restarts(&run).count, cluster.restarts(&run).failures), (1, 1));

    let drained = tasks[0].agent.clone();
    let change = SchedulingChange::Drain { timeout_millis: Some(MINUTE) };
    cluster.apply(vec![Command::SetScheduling { agent: drained.clone(), change }]);
    cluster.run(MINUTE / 2 - 1_000);
    assert_eq!(cluster.restarts(&run).count, 1, "it may end by itself");
    cluster.run(2_000);
    let tasks = cluster.running_instances(&run);
    assert!(tasks.len() == 4 && tasks.iter().all(|task| task.agent != drained));
    assert_eq!((cluster.restarts(&run).count, cluster.restarts(&run).failures), (2, 1));
}

#[test]
fn a_run_with_a_checkpoint_leaves_a_drained_agent_at_once_and_uses_no_attempt() {
    for roles in [json!([]), json!([{"name": "worker", "instances": 2}])] {
        let mut cluster = TestCluster::new(4, 1);
        let job = job("a", json!({"roles": roles, "checkpoint": {"path": "state"}}), json!({"cmd": "sleep"}));
        cluster.apply(vec![Command::Job(JobCommand::Create { job })]);
        cluster.apply(vec![Command::Job(JobCommand::Start {
            job: JobId::parse("a").unwrap(),
            planned_for: None,
        })]);
        cluster.run(MINUTE);
        let run = cluster.state.runs.keys().next().unwrap().clone();
        let before = cluster.running_instances(&run);

        let change = SchedulingChange::Drain { timeout_millis: Some(60 * MINUTE) };
        cluster.apply(vec![Command::SetScheduling { agent: before[0].agent.clone(), change }]);
        cluster.run(10_000);

        // Its policy is NEVER, so an attempt that counted would have ended it.
        let after = cluster.running_instances(&run);
        assert_eq!(after.len(), before.len(), "{roles}");
        assert!(after.iter().all(|task| task.agent != before[0].agent), "{roles}");
    }
}

/// The machine may only be cut off, and the instance runs until then.
#[test]
fn an_instance_is_replaced_when_its_agent_has_surely_ended_it() {
    let mut cluster = TestCluster::new(4, 1);
    let mut run = sleeping();
    run["restart"]["stopAfterSeconds"] = json!(300);
    let run = cluster.start_gang("a", &json!([{"name": "worker", "instances": 4}]), run);
    cluster.run(MINUTE);
    let lost = cluster.running_instances(&run)[0].agent.clone();
    cluster.lose(&lost);
    // Its end may take 3 s, and 10 s are added. Of these 313 s, 75 s were over when the agent was declared lost.
    cluster.run(237_000);
    assert!(cluster.state.tasks_on(&lost).count() > 0);
    assert_eq!(cluster.restarts(&run).count, 0);
    cluster.run(2_000);
    let tasks = cluster.running_instances(&run);
    assert!(tasks.len() == 4 && tasks.iter().all(|task| task.agent != lost));
}

/// `clusterctl agents off` has the tasks of the agent expunged.
#[test]
fn an_instance_is_replaced_at_once_when_its_machine_is_off() {
    let mut cluster = TestCluster::new(4, 1);
    let mut run = sleeping();
    run["restart"]["stopAfterSeconds"] = json!(300);
    let run = cluster.start_gang("a", &json!([{"name": "worker", "instances": 4}]), run);
    cluster.run(MINUTE);
    let lost = cluster.running_instances(&run)[0].agent.clone();
    cluster.lose(&lost);
    let assert_advice = |cluster: &TestCluster, name: &str| {
        let (waiting_runs, agents) = (cluster.memory.runs.waiting(), ObservedConditions::default());
        let waits = RunWaits::of(&cluster.state, &waiting_runs, &agents);
        let reason = waits.reason(&cluster.state.runs[&run]).unwrap().to_string();
        assert!(reason.contains(&format!("immediately after `clusterctl agents off {name}`")), "{reason}");
    };
    let info = cluster.state.agents[&lost].info.as_ref().clone();
    assert_advice(&cluster, &info.hostname);
    // Another machine has the same name. Only the id tells them apart.
    cluster.apply(vec![Command::RegisterAgent { id: None, info }]);
    assert_advice(&cluster, lost.as_str());
    let tasks = cluster.state.tasks_on(&lost).map(|task| task.id.clone()).collect();
    cluster.apply(vec![Command::Expunge { tasks }]);
    cluster.run(MINUTE);
    let tasks = cluster.running_instances(&run);
    assert!(tasks.len() == 4 && tasks.iter().all(|task| task.agent != lost));
}

#[test]
fn an_instance_that_has_failed_does_not_wait_for_one_on_a_lost_machine() {
    let mut cluster = TestCluster::new(4, 1);
    let restart = json!({"policy": "ON_FAILURE", "scope": "INSTANCE", "stopAfterSeconds": 300});
    // Each agent has room for one.
    let run = json!({"cmd": "sleep", "cpus": 3, "restart": restart});
    let run = cluster.start_gang("a", &json!([{"name": "worker", "instances": 4}]), run);
    cluster.run(MINUTE);
    let tasks = cluster.running_instances(&run);
    let lost = tasks[0].clone();
    let failed = tasks.iter().find(|task| task.agent != lost.agent).unwrap().clone();
    cluster.lose(&lost.agent);
    let (tasks, reason) = (vec![lost.id.clone()], KillReason::Requested);
    cluster.apply(vec![Command::KillTasks { tasks, wipe: false, reason }]);
    let reports = vec![cluster.report_of(&failed, TaskState::Failed, true)];
    cluster.apply(vec![Command::Report { agent: failed.agent.clone(), complete: false, reports }]);
    cluster.run(MINUTE);
    let next = TaskId { incarnation: failed.id.incarnation + 1, ..failed.id.clone() };
    assert_eq!(cluster.state.tasks[&next].condition, Condition::Running);
    assert!(cluster.state.tasks[&lost.id].is_unreachable());
}

#[test]
fn lost_places_of_a_run_are_planned_before_anything_else() {
    let mut cluster = TestCluster::new(2, 1);
    let run = cluster.start_gang("a", &json!([{"name": "worker", "instances": 8}]), sleeping());
    cluster.run(MINUTE);
    cluster.deploy(vec![fixture::app("/web", json!({"cpus": 1}))]);
    cluster.run(MINUTE);
    let failed = cluster.running_instances(&run)[3].clone();
    let report = cluster.report_of(&failed, TaskState::Failed, true);
    cluster.apply(vec![Command::Report {
        agent: failed.agent.clone(),
        complete: false,
        reports: vec![report],
    }]);
    cluster.run(MINUTE);
    assert_eq!(cluster.running_instances(&run).len(), 8);
    assert_eq!(cluster.ids(&fixture::app_id("/web")).len(), 0);
}

/// A new leader has no session with any agent at first.
#[test]
fn a_run_keeps_its_places_while_agents_with_room_do_not_answer() {
    let mut cluster = TestCluster::new(3, 1);
    let run = cluster.start_gang("a", &json!([{"name": "worker", "instances": 8}]), sleeping());
    cluster.run(MINUTE);
    let disconnected = Arc::new(AgentCondition { is_disconnected: true, ..AgentCondition::default() });
    let conditions = cluster.state.agents.keys().map(|agent| (agent.clone(), disconnected.clone()));
    let conditions: AgentConditions = conditions.collect();
    assert!(cluster.memory.set_conditions(&Arc::new(conditions)));
    let failed = cluster.running_instances(&run)[3].clone();
    let report = cluster.report_of(&failed, TaskState::Failed, true);
    cluster.apply(vec![Command::Report {
        agent: failed.agent.clone(),
        complete: false,
        reports: vec![report],
    }]);
    cluster.run(MINUTE);
    assert_eq!(cluster.state.tasks_of_run(&run).count(), 7, "all but the one that has failed");
    assert!(cluster.memory.set_conditions(&Arc::default()));
    cluster.run(MINUTE);
    assert_eq!(cluster.running_instances(&run).len(), 8);
}

#[test]
fn a_run_that_does_not_fit_holds_nothing() {
    let mut cluster = TestCluster::new(2, 1);
    let large = cluster.start_gang("a", &json!([{"name": "worker", "instances": 8}]), sleeping());
    cluster.run(MINUTE);
    let lost = cluster.running_instances(&large)[0].agent.clone();
    cluster.lose(&lost);
    cluster.run(MINUTE);
    assert_eq!(cluster.running_instances(&large).len(), 0);
    let waits = cluster.memory.runs.waiting();
    let reason = &waits[&large];
    assert!(
        reason.to_string().starts_with("needs places for 8 instances at once: not enough cpus"),
        "{reason}"
    );
    let small = cluster.start_gang("b", &json!([{"name": "worker", "instances": 4}]), sleeping());
    cluster.run(MINUTE);
    assert_eq!(cluster.running_instances(&small).len(), 4);
    cluster.bring_back(&lost);
    cluster.run(MINUTE);
    assert_eq!(cluster.running_instances(&large).len(), 0);
    cluster.apply(vec![Command::Job(JobCommand::Stop { run: small, reason: StopReason::Requested })]);
    cluster.run(MINUTE);
    assert_eq!(cluster.running_instances(&large).len(), 8);
}

/// Its job says `NEVER`.
#[test]
fn a_run_that_lacks_a_place_ends_no_instance_that_must_not_start_again() {
    let mut cluster = TestCluster::new(3, 1);
    let roles = json!([{"name": "server"}, {"name": "worker", "instances": 2}]);
    // Each agent has room for one.
    let run = cluster.start_gang("a", &roles, json!({"cmd": "sleep", "cpus": 3}));
    cluster.round();
    let waiting = cluster.state.tasks_of_run(&run).find(|task| task.waits_to_start).unwrap();
    let agent = waiting.agent.clone();
    let drain = SchedulingChange::Drain { timeout_millis: None };
    cluster.apply(vec![Command::SetScheduling { agent: agent.clone(), change: drain }]);
    cluster.run(MINUTE);
    assert_eq!(cluster.running_instances(&run).len(), 1, "the place of the other worker is free for others");
    let reason = cluster.memory.runs.waiting()[&run].clone();
    assert!(reason.to_string().starts_with("needs places for 2 instances at once"), "{reason}");
    let told = listed(&cluster).into_iter().find(|(job, _)| job == "a").expect("it waits").1;
    assert_eq!(told, format!("2 instances of a run wait to be started: {reason}"));
    cluster.apply(vec![Command::SetScheduling { agent, change: SchedulingChange::Resume }]);
    cluster.run(MINUTE);
    assert_eq!(cluster.running_instances(&run).len(), 3);
    assert_eq!(cluster.state.runs[&run].info.attempts_count, 3, "each has started once");
}

/// Neither gives up the place of its server, which must not start again.
#[test]
fn the_later_one_of_two_runs_that_need_places_of_each_other_ends() {
    let mut cluster = TestCluster::new(4, 1);
    let roles = json!([{"name": "server"}, {"name": "worker"}]);
    // Each agent has room for one.
    let runs = ["a", "b"].map(|id| cluster.start_gang(id, &roles, json!({"cmd": "sleep", "cpus": 3})));
    cluster.round();
    // Runs that are older than five minutes get as long as others for the search of another place.
    for run in &runs {
        let run = Arc::make_mut(cluster.state.runs.get_mut(run).unwrap());
        run.info.created_at = Timestamp::from_millis(cluster.now.millis() - 6 * MINUTE);
    }
    let waiting = cluster.state.tasks.values().filter(|task| task.waits_to_start);
    for agent in waiting.map(|task| task.agent.clone()).collect::<Vec<_>>() {
        let change = SchedulingChange::Drain { timeout_millis: None };
        cluster.apply(vec![Command::SetScheduling { agent, change }]);
    }
    cluster.run(4 * MINUTE);
    assert_eq!(runs.each_ref().map(|run| cluster.running_instances(run).len()), [1, 1]);
    cluster.run(3 * MINUTE);
    assert_eq!(runs.each_ref().map(|run| cluster.running_instances(run).len()), [2, 0]);
    let ended = cluster.state.jobs[&runs[1].job].ended_runs();
    assert_eq!(ended[0].outcome, RunOutcome::Stopped(StopReason::NotStarted));
    assert!(ended[0].reason().contains("an earlier run needed"), "{}", ended[0].reason());
}

#[test]
fn a_job_whose_instances_fail_again_and_again_is_a_problem() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.failing_commands.insert("crash".to_owned());
    let restart = json!({"policy": "ON_FAILURE", "scope": "INSTANCE"});
    let roles = json!([{"name": "worker", "instances": 2}]);
    cluster.start_gang("a", &roles, json!({"cmd": "crash", "restart": restart}));
    cluster.run(MINUTE);
    assert_eq!(listed(&cluster), [], "a job that only runs on request is left to its submitter");

    let next = job("next", json!({"dependencies": [{"id": "a"}]}), json!({}));
    cluster.apply(vec![Command::Job(JobCommand::Create { job: next })]);
    let listed = listed(&cluster);
    assert!(
        matches!(&listed[..], [(job, reason)] if job == "a" && reason.contains("after a failure")),
        "{listed:?}"
    );
}

/// With a single role no other one starts, which would have the run examined.
#[test]
fn a_run_with_one_role_that_takes_too_long_is_stopped_in_time() {
    let mut cluster = TestCluster::new(1, 1);
    let run = json!({"cmd": "sleep", "maxRunSeconds": 90});
    let run = cluster.start_gang("a", &json!([{"name": "worker", "instances": 2}]), run);
    cluster.run(MINUTE);
    assert_eq!(cluster.running_instances(&run).len(), 2);
    cluster.run(MINUTE);
    let ended = cluster.state.jobs[&run.job].ended_runs();
    assert_eq!(ended[0].outcome, RunOutcome::Stopped(StopReason::TooLong));
}

#[test]
fn the_next_run_of_a_job_with_roles_waits_for_the_one_before() {
    let mut cluster = TestCluster::new(2, 1);
    let one = cluster.start_gang("a", &json!([{"name": "worker", "instances": 2}]), sleeping());
    let start = JobCommand::Start { job: one.job.clone(), planned_for: None };
    cluster.apply(vec![Command::Job(start)]);
    cluster.run(MINUTE);
    let runs: Vec<RunId> = cluster.state.runs.keys().cloned().collect();
    let active: Vec<_> = runs.iter().map(|run| cluster.running_instances(run).len()).collect();
    assert_eq!(active, [2, 0]);
    assert_eq!(
        cluster.memory.runs.waiting()[&runs[1]].to_string(),
        format!("run {} has to end first", runs[0])
    );
    let stop = JobCommand::Stop { run: runs[0].clone(), reason: StopReason::Requested };
    cluster.apply(vec![Command::Job(stop)]);
    cluster.run(MINUTE);
    assert_eq!(cluster.running_instances(&runs[1]).len(), 2);
}

#[test]
fn a_run_whose_data_is_on_a_lost_agent_names_it() {
    let mut cluster = TestCluster::new(3, 1);
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let roles = json!([{"name": "worker", "volumes": [volume]}]);
    let first = cluster.start_gang("a", &roles, sleeping());
    cluster.run(MINUTE);
    let agent = cluster.running_instances(&first)[0].agent.clone();
    let stop = JobCommand::Stop { run: first.clone(), reason: StopReason::Requested };
    cluster.apply(vec![Command::Job(stop)]);
    cluster.run(MINUTE);
    cluster.lose(&agent);
    let start = JobCommand::Start { job: first.job.clone(), planned_for: None };
    cluster.apply(vec![Command::Job(start)]);
    cluster.run(MINUTE);
    let run = cluster.state.runs.values().next().unwrap();
    let (waiting_runs, agents) = (cluster.memory.runs.waiting(), ObservedConditions::default());
    let reason = RunWaits::of(&cluster.state, &waiting_runs, &agents).reason(run).unwrap().to_string();
    let host = &cluster.state.agents[&agent].info.hostname;
    for part in [format!("agent {host} is lost, with data"), format!("agents remove {host} --wipe")] {
        assert!(reason.contains(&part), "{reason}");
    }
}

/// The data of the instances outlives their run. They wait for the agent that has it until it is deleted.
#[test]
fn the_next_run_returns_to_the_volumes_of_its_instances() {
    let mut cluster = TestCluster::new(3, 1);
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let roles = json!([{"name": "server"}, {"name": "worker", "instances": 5, "volumes": [volume]}]);
    let mut run = cluster.start_gang("a", &roles, sleeping());
    cluster.run(MINUTE);
    let workers = |cluster: &TestCluster, run: &RunId| -> BTreeMap<String, AgentId> {
        let tasks = cluster.running_instances(run).into_iter();
        let workers = tasks.filter(|task| task.app.has_persistent_volumes());
        workers.map(|task| (task.identity.as_ref().unwrap().name(), task.agent.clone())).collect()
    };
    let before = workers(&cluster, &run);
    assert_eq!(before.len(), 5);
    let next = |cluster: &mut TestCluster, run: &RunId| {
        let stop = JobCommand::Stop { run: run.clone(), reason: StopReason::Requested };
        cluster.apply(vec![Command::Job(stop)]);
        cluster.run(MINUTE);
        let start = JobCommand::Start { job: run.job.clone(), planned_for: None };
        let outcome = cluster.apply(vec![Command::Job(start)]).remove(0);
        let Outcome::RunStarted { id } = outcome else { panic!("{outcome:?}") };
        cluster.run(MINUTE);
        id
    };
    for _ in 0..5 {
        run = next(&mut cluster, &run);
        assert_eq!(workers(&cluster, &run), before);
    }

    let agent = before["worker-2"].clone();
    cluster.apply(vec![Command::SetScheduling { agent: agent.clone(), change: SchedulingChange::Cordon }]);
    run = next(&mut cluster, &run);
    assert_eq!(cluster.state.tasks_of_run(&run).count(), 0);
    let reason = cluster.memory.runs.waiting()[&run].clone();
    assert!(reason.to_string().contains("volumes are on another agent"), "{reason}");
    let there = cluster.state.job_claims(&run.job).filter(|claim| claim.agent == agent);
    let tasks = there.map(|claim| claim.task.clone()).collect();
    cluster.apply(vec![Command::KillTasks { tasks, wipe: true, reason: KillReason::Requested }]);
    cluster.run(MINUTE);
    let after = workers(&cluster, &run);
    assert!(after.len() == 5 && after.values().all(|other| *other != agent), "{after:?}");
    let mut kept = before.iter().filter(|(_, other)| **other != agent);
    assert!(kept.all(|(name, other)| after[name] == *other), "{after:?}");
}

/// Small runs would fill each gap. They may if the large one can never fit.
#[test]
fn room_is_held_for_a_run_that_is_first_in_the_queue() {
    for (instances, has_hold) in [(8, true), (9, false)] {
        let mut cluster = TestCluster::new(2, 1);
        let one = json!([{"name": "worker"}]);
        let start = |cluster: &mut TestCluster, name: &str| -> Vec<RunId> {
            (0..8).map(|n| cluster.start_gang(&format!("{name}{n}"), &one, sleeping())).collect()
        };
        let stop = |cluster: &mut TestCluster, run: &RunId| {
            let (run, reason) = (run.clone(), StopReason::Requested);
            cluster.apply(vec![Command::Job(JobCommand::Stop { run, reason })]);
            cluster.run(1_000);
        };
        let before = start(&mut cluster, "before");
        cluster.run(MINUTE);
        let roles = json!([{"name": "worker", "instances": instances}]);
        let large = cluster.start_gang("large", &roles, sleeping());
        cluster.run(1_000);
        assert_eq!(cluster.standing(large.clone()).has_hold, has_hold);
        let after = start(&mut cluster, "after");
        before[1..].iter().for_each(|run| stop(&mut cluster, run));
        if !has_hold {
            assert_eq!(cluster.placed(&after), 7);
            continue;
        }
        let waits = cluster.memory.runs.waiting();
        let held = format!("is held for a task of run {large}");
        assert!(after.iter().all(|run| waits[run].to_string().contains(&held)), "{waits:?}");
        stop(&mut cluster, &before[0]);
        assert_eq!((cluster.running_instances(&large).len(), cluster.placed(&after)), (8, 0));
        stop(&mut cluster, &large);
        assert_eq!(cluster.placed(&after), 8);
    }
}

/// The run would wait for a machine that is gone, and keep others away from the rest.
#[test]
fn other_agents_are_held_for_a_run_when_one_of_them_is_lost_or_drained() {
    for is_lost in [true, false] {
        let mut cluster = TestCluster::new(3, 1);
        let start_small =
            |n| cluster.start_gang(&format!("small{n}"), &json!([]), json!({"cmd": "sleep", "cpus": 4}));
        let _: Vec<RunId> = (0..3).map(start_small).collect();
        cluster.run(MINUTE);
        let large = cluster.start_gang("large", &json!([{"name": "worker", "instances": 8}]), sleeping());
        cluster.run(1_000);
        let gone = cluster.held_agents(large.clone()).pop_first().unwrap();
        if is_lost {
            cluster.lose(&gone);
        } else {
            let change = SchedulingChange::Drain { timeout_millis: None };
            cluster.apply(vec![Command::SetScheduling { agent: gone.clone(), change }]);
        }
        cluster.run(1_000);
        let held = cluster.held_agents(large);
        assert!(held.len() == 2 && !held.contains(&gone), "{is_lost}: {held:?}");
    }
}

/// Each search for places takes long, and other work may end all the time.
#[test]
fn places_for_a_large_run_are_searched_less_often() {
    for (instances, is_paused) in [(9, false), (3_000, true)] {
        let mut cluster = TestCluster::new(1, 1);
        let run = cluster.start_gang("a", &json!([{"name": "worker", "instances": instances}]), sleeping());
        cluster.run(100);
        cluster.apply(vec![Command::RegisterAgent { id: None, info: info("b", "") }]);
        let has_seen_both =
            |cluster: &TestCluster| cluster.memory.runs.waiting()[&run].to_string().contains("of 2 agents");
        cluster.run(1_000);
        assert_eq!(has_seen_both(&cluster), !is_paused);
        cluster.run(2_100);
        assert!(has_seen_both(&cluster));
    }
}
