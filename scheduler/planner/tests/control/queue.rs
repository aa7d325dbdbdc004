//! Tests of the fair queue: its order, holds, backfill and the maxima of quotas.

use base::ids::{GroupId, JobId, Owner, RunId};
use gantry_planner::placement::placement_reason;
use gantry_planner::queue::QueueStanding;
use serde_json::{Value, json};
use spec::quota::Quota;
use state::testing::fixture::{app, app_id, job};

use super::*;
use crate::convergence::MINUTE;

impl TestCluster {
    /// Creates a job whose runs go on until they are finished, and starts `count` of them, one after the other.
    pub(crate) fn submit(&mut self, id: &str, fields: Value, mut run: Value, count: usize) -> Vec<RunId> {
        run["cmd"] = json!("sleep");
        let create = Command::Job(JobCommand::Create { job: job(id, fields, run) });
        assert_eq!(self.apply(vec![create]), [Outcome::Done]);
        let start = |_| {
            self.now = self.now.plus_millis(1);
            let start = JobCommand::Start { job: JobId::parse(id).unwrap(), planned_for: None };
            match self.apply(vec![Command::Job(start)]).remove(0) {
                Outcome::RunStarted { id } => id,
                other => panic!("{other:?}"),
            }
        };
        (0..count).map(start).collect()
    }

    /// Submits one run of a single task, and lets a second pass.
    pub(crate) fn submit_one(&mut self, id: &str, priority: i32, cpus: u32) -> RunId {
        let run = self.submit(id, json!({"priority": priority}), json!({"cpus": cpus}), 1).remove(0);
        self.run(1_000);
        run
    }

    /// Has the task of a run end with 0, and lets a second pass.
    pub(crate) fn finish(&mut self, run: &RunId) {
        let task = self.state.tasks_of_run(run).next().expect("it runs").clone();
        let reports = vec![self.report_of(&task, TaskState::Finished, true)];
        self.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
        self.run(1_000);
    }

    pub(crate) fn set_quota(&mut self, group: &str, document: &Value) {
        let (group, quota) = (GroupId::parse(group).unwrap(), Some(Quota::create(document).unwrap()));
        self.apply(vec![Command::Access(AccessCommand::SetQuota { group, quota })]);
    }

    /// Returns how many of these runs have a task.
    pub(crate) fn placed<'a>(&self, runs: impl IntoIterator<Item = &'a RunId>) -> usize {
        runs.into_iter().filter(|run| self.state.tasks_of_run(run).next().is_some()).count()
    }

    pub(crate) fn standing(&self, owner: impl Into<Owner>) -> QueueStanding {
        let mut all = self.memory.waiting.view().standings(&self.state, &GroupId::root(), |_| true);
        all.remove(&owner.into()).expect("it waits")
    }

    /// Returns the runs whose end an app or a run waits for.
    fn awaited_runs(&self, owner: impl Into<Owner>) -> Vec<RunId> {
        let run = |(holder, _): (Option<Owner>, u32)| match holder {
            Some(Owner::Run(run)) => RunId::clone(&run),
            other => panic!("{other:?}"),
        };
        self.standing(owner).holders.into_iter().map(run).collect()
    }

    /// Returns the agents of these runs.
    pub(crate) fn held_agents(&self, owner: impl Into<Owner>) -> BTreeSet<AgentId> {
        let runs = self.awaited_runs(owner);
        runs.iter().flat_map(|run| self.state.tasks_of_run(run)).map(|task| task.agent.clone()).collect()
    }

    /// Returns the oldest of these runs that has a task.
    fn oldest_placed(&self, runs: &[RunId]) -> RunId {
        runs.iter().find(|run| self.placed([*run]) == 1).expect("one runs").clone()
    }
}

#[test]
fn a_large_app_starts_when_the_runs_of_one_agent_have_finished_despite_a_backlog() {
    for changes_leader in [false, true] {
        let (mut cluster, id) = (TestCluster::new(2, 1), app_id("/large"));
        let backlog = cluster.submit("team.batch", json!({}), json!({}), 140);
        cluster.run(1_000);
        cluster.deploy(vec![app("/large", json!({"cpus": 4}))]);
        cluster.run(1_000);
        let (standing, awaited) = (cluster.standing(id.clone()), cluster.awaited_runs(id.clone()));
        assert_eq!(
            (standing.position, standing.missing.cpus_milli, standing.estimated_start),
            (Some(1), 4_000, None)
        );
        assert_eq!((awaited.len(), cluster.held_agents(id.clone()).len()), (4, 1));
        assert_eq!(cluster.standing(backlog[139].clone()).position, Some(133));
        assert_eq!(cluster.standing(backlog[139].clone()).missing.cpus_milli, 0, "it has no hold");
        cluster.finish(backlog[..8].iter().find(|run| !awaited.contains(run)).unwrap());
        assert_eq!(cluster.placed(&backlog), 8, "the other agent goes on");
        for (run, left) in awaited.iter().zip([7, 6, 5, 4]) {
            assert_eq!(cluster.count(&id).0, 0);
            cluster.finish(run);
            if changes_leader {
                cluster.change_leader();
                cluster.run(1_000);
            }
            assert_eq!(cluster.placed(&backlog), left);
        }
        assert_eq!(cluster.count(&id).0, 1);
        assert_eq!(cluster.state.queue_counters.evictions, [0; 3]);
    }
}

#[test]
fn a_reader_of_one_group_is_not_told_whose_tasks_are_in_the_way() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.submit("other.batch", json!({}), json!({}), 4);
    cluster.run(1_000);
    let run = cluster.submit_one("own.report", 0, 2);
    let shown =
        cluster.memory.waiting.view().standings(&cluster.state, &GroupId::parse("/own").unwrap(), |_| true);
    assert_eq!(shown.keys().collect::<Vec<_>>(), [&Owner::from(run)]);
    assert!(shown.values().all(|it| it.position == Some(1) && it.holders == [(None, 2)]), "{shown:?}");
}

#[test]
fn a_higher_priority_goes_first_and_then_services_before_runs() {
    let (mut cluster, web) = (TestCluster::new(1, 1), app_id("/web"));
    let running = cluster.submit_one("running", 9, 4);
    let oldest = cluster.submit_one("oldest", 0, 4);
    cluster.deploy(vec![app("/web", json!({"cpus": 4}))]);
    let urgent = cluster.submit_one("urgent", 5, 4);
    let owners: [Owner; 3] = [urgent.clone().into(), web.clone().into(), oldest.clone().into()];
    assert_eq!(owners.map(|owner| cluster.standing(owner).position), [Some(1), Some(2), Some(3)]);
    cluster.finish(&running);
    cluster.finish(&urgent);
    assert_eq!((cluster.count(&web).0, cluster.placed([&oldest])), (1, 0));
}

#[test]
fn groups_get_similar_dominant_shares_whoever_came_first() {
    let mut cluster = TestCluster::new(1, 1);
    // A run of the first takes a quarter of the CPUs, and one of the second a tenth of the memory.
    let first = cluster.submit("a.batch", json!({}), json!({}), 30);
    let second = cluster.submit("b.batch", json!({}), json!({"cpus": 0.1, "mem": 100}), 30);
    cluster.run(1_000);
    assert_eq!([&first, &second].map(|runs| cluster.placed(runs)), [3, 9]);
}

#[test]
fn a_group_with_short_runs_keeps_its_share_beside_one_with_long_runs() {
    let mut cluster = TestCluster::new(2, 1);
    let long = cluster.submit("a.batch", json!({}), json!({}), 30);
    let short = cluster.submit("b.batch", json!({}), json!({}), 30);
    cluster.run(1_000);
    assert_eq!([&long, &short].map(|runs| cluster.placed(runs)), [4, 4]);
    for _ in 0..20 {
        cluster.finish(&cluster.oldest_placed(&short));
        let counts = [&long, &short].map(|runs| cluster.placed(runs));
        assert!(counts == [4, 4] || counts == [5, 3], "{counts:?}");
    }
}

#[test]
fn capacity_beyond_the_guarantees_is_shared_in_their_proportion() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.set_quota("/a", &json!({"guarantee": {"cpus": 1}}));
    cluster.set_quota("/b", &json!({"guarantee": {"cpus": 3}}));
    let runs = ["a.batch", "b.batch"].map(|id| cluster.submit(id, json!({}), json!({}), 20));
    cluster.run(1_000);
    assert_eq!(runs.each_ref().map(|runs| cluster.placed(runs)), [2, 6]);
}

#[test]
fn groups_at_their_guarantees_get_their_own_places_back_without_evictions() {
    let mut cluster = TestCluster::new(1, 1);
    ["/a", "/b"].into_iter().for_each(|group| cluster.set_quota(group, &json!({"guarantee": {"cpus": 2}})));
    let runs = ["a.batch", "b.batch"].map(|id| cluster.submit(id, json!({}), json!({}), 20));
    cluster.run(1_000);
    for group in [1, 1, 0, 1, 0, 0] {
        cluster.finish(&cluster.oldest_placed(&runs[group]));
        assert_eq!(runs.each_ref().map(|runs| cluster.placed(runs)), [2, 2]);
    }
    assert_eq!(cluster.state.queue_counters.evictions, [0; 3]);
}

#[test]
fn a_run_that_ends_in_time_uses_the_room_that_is_held_for_a_gang() {
    let mut cluster = TestCluster::new(1, 1);
    let begin = cluster.now;
    cluster.submit("first", json!({}), json!({"cpus": 3, "maxRunSeconds": 600}), 1);
    cluster.run(1_000);
    let gang = cluster
        .submit("gang", json!({"roles": [{"name": "worker", "instances": 4}]}), json!({}), 1)
        .remove(0);
    cluster.run(1_000);
    let estimate = cluster.standing(gang.clone()).estimated_start.expect("the run has a limit");
    assert!((10 * MINUTE..11 * MINUTE).contains(&estimate.millis_since(begin)), "{estimate}");
    let runs = [
        ("endless", json!({})),
        ("long", json!({"maxRunSeconds": 900})),
        ("short", json!({"maxRunSeconds": 60})),
    ]
    .map(|(id, run)| cluster.submit(id, json!({}), run, 1));
    cluster.run(1_000);
    assert_eq!(runs.each_ref().map(|runs| cluster.placed(runs)), [0, 0, 1]);
    cluster.run(10 * MINUTE);
    assert_eq!(cluster.state.tasks_of_run(&gang).count(), 4);
}

#[test]
fn a_hold_for_a_run_that_never_ends_lets_others_pass_after_an_hour() {
    let mut cluster = TestCluster::new(1, 1);
    let [_, large, small] =
        [("endless", 3), ("large", 4), ("small", 1)].map(|(id, cpus)| cluster.submit_one(id, 0, cpus));
    cluster.run(58 * MINUTE);
    assert_eq!(cluster.placed([&small]), 0);
    cluster.run(6 * MINUTE);
    assert_eq!((cluster.placed([&small]), cluster.standing(large).has_hold), (1, true));
}

#[test]
fn only_the_first_in_line_has_a_hold_beside_runs_that_have_lasted_for_an_hour() {
    for (minutes, has_second_hold) in [(1, true), (61, false)] {
        let mut cluster = TestCluster::new(2, 1);
        cluster.submit("a.endless", json!({}), json!({"cpus": 3}), 2);
        cluster.run(minutes * MINUTE);
        let waiting = ["b.first", "c.second"].map(|id| cluster.submit_one(id, 0, 4));
        assert_eq!(waiting.map(|run| cluster.standing(run).has_hold), [true, has_second_hold]);
    }
}

#[test]
fn the_room_of_a_holder_that_is_stopped_is_free_at_once() {
    let mut cluster = TestCluster::new(1, 1);
    let [_, large, small] =
        [("endless", 3), ("large", 4), ("small", 1)].map(|(id, cpus)| cluster.submit_one(id, 0, cpus));
    assert_eq!(cluster.placed([&small]), 0);
    cluster.apply(vec![Command::Job(JobCommand::Stop { run: large, reason: StopReason::Requested })]);
    cluster.run(1_000);
    assert_eq!(cluster.placed([&small]), 1);
}

#[test]
fn a_hold_does_not_stop_the_rolling_update_of_another_app() {
    let (mut cluster, web) = (TestCluster::new(1, 1), app_id("/web"));
    cluster.deploy(vec![app("/web", json!({"cpus": 1}))]);
    cluster.run(MINUTE);
    cluster.submit_one("endless", 0, 2);
    cluster.deploy(vec![app("/large", json!({"cpus": 3}))]);
    cluster.run(1_000);
    assert!(cluster.standing(app_id("/large")).has_hold);
    cluster.deploy(vec![app("/web", json!({"cpus": 1, "cmd": "sleep 2"}))]);
    cluster.run(MINUTE);
    assert_eq!(
        cluster.state.tasks_of(&web).map(|task| task.app.cmd.as_deref()).collect::<Vec<_>>(),
        [Some("sleep 2")]
    );
}

#[test]
fn two_holders_on_one_agent_do_not_wait_for_each_other() {
    let mut cluster = TestCluster::new(1, 1);
    let running = ["a.one", "a.two"].map(|id| cluster.submit_one(id, 0, 2));
    let waiting = ["b.first", "c.second"].map(|id| cluster.submit_one(id, 0, 2));
    assert!(waiting.iter().all(|run| cluster.standing(run.clone()).has_hold));
    cluster.finish(&running[1]);
    assert_eq!(waiting.each_ref().map(|run| cluster.placed([run])), [1, 0]);
}

#[test]
fn runs_that_can_never_fit_block_nobody_however_many_there_are() {
    let mut cluster = TestCluster::new(1, 1);
    let large: Vec<_> = (5..300)
        .flat_map(|n| cluster.submit(&format!("large{n}"), json!({}), json!({"cpus": n}), 1))
        .collect();
    let small = cluster.submit_one("small", 0, 1);
    assert_eq!((cluster.placed([&small]), cluster.standing(large[0].clone()).position), (1, None));
    assert_eq!(cluster.memory.runs.waiting().len(), large.len());
}

#[test]
fn runs_over_a_maximum_wait_and_block_nobody() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.set_quota("/a", &json!({"maximum": {"cpus": 2}}));
    let runs = cluster.submit("a.inner.batch", json!({}), json!({}), 6);
    let other = cluster.submit_one("b.report", 0, 1);
    assert_eq!((cluster.placed(&runs), cluster.placed([&other])), (2, 1));
    let reason = cluster.memory.runs.waiting()[&runs[5]].to_string();
    assert_eq!(reason, "over the quota of /a: needs 1.0 cpus, 0.0 left of a maximum of 2.0");
    assert_eq!(cluster.standing(runs[2].clone()).position, None);
    cluster.finish(&runs[0]);
    assert_eq!(cluster.placed(&runs[1..3]), 2, "the oldest is next");
    for (maximum, placed) in [(3, 3), (1, 3)] {
        cluster.set_quota("/a", &json!({"maximum": {"cpus": maximum}}));
        cluster.run(1_000);
        assert_eq!(cluster.placed(&runs), placed, "{maximum}");
    }
}

#[test]
fn an_app_gets_as_many_tasks_as_the_maximum_allows_and_a_gang_all_or_none() {
    let (mut cluster, web) = (TestCluster::new(2, 1), app_id("/a/web"));
    cluster.set_quota("/a", &json!({"maximum": {"cpus": 2}}));
    let gang = cluster.submit("a.gang", json!({"roles": [{"name": "worker", "instances": 3}]}), json!({}), 1);
    cluster.run(1_000);
    cluster.deploy(vec![app("/a/web", json!({"cpus": 1, "instances": 3}))]);
    cluster.run(MINUTE);
    assert_eq!((cluster.count(&web).0, cluster.placed(&gang)), (2, 0));
    let reason = placement_reason(&cluster.state, &cluster.memory.queue_reports()[&web]).unwrap();
    assert!(reason.to_string().starts_with("over the quota of /a"), "{reason}");
    cluster.set_quota("/a", &json!({"maximum": {"cpus": 6}}));
    cluster.run(1_000);
    assert_eq!((cluster.count(&web).0, cluster.placed(&gang)), (3, 1));
}

#[test]
fn best_effort_runs_go_last_and_are_in_the_way_of_nothing() {
    let mut cluster = TestCluster::new(1, 1);
    let spare = cluster.submit("spare", json!({"priority": 5}), json!({"bestEffort": true}), 5);
    let first = cluster.submit_one("first", 0, 2);
    assert_eq!((cluster.placed([&first]), cluster.placed(&spare)), (1, 2));
    let second = cluster.submit_one("second", 0, 2);
    assert_eq!((cluster.placed([&second]), cluster.placed(&spare)), (1, 2));
    assert!(!cluster.standing(spare[2].clone()).has_hold);
}

#[test]
fn a_gang_follows_the_one_before_although_a_run_from_before_the_roles_still_waits() {
    let mut cluster = TestCluster::new(1, 1);
    let too_large = cluster.submit_one("train", 0, 64);
    let roles = json!({"roles": [{"name": "worker", "instances": 1}]});
    let job = job("train", roles, json!({"cmd": "sleep"}));
    let update = JobCommand::Update { job, keeps_schedules: false };
    assert_eq!(cluster.apply(vec![Command::Job(update)]), [Outcome::Done]);
    let [first, second] = [(); 2].map(|()| {
        let start = JobCommand::Start { job: too_large.job.clone(), planned_for: None };
        let outcome = cluster.apply(vec![Command::Job(start)]).remove(0);
        let Outcome::RunStarted { id } = outcome else { panic!("{outcome:?}") };
        cluster.run(2_000);
        id
    });
    assert_eq!([&first, &second].map(|run| cluster.placed([run])), [1, 0]);
    cluster.finish(&first);
    assert_eq!([&too_large, &second].map(|run| cluster.placed([run])), [0, 1]);
}

#[test]
fn a_queue_priority_overtakes_a_hold_and_evicts_nothing() {
    let mut cluster = TestCluster::new(1, 1);
    let (running, waiting) = (cluster.submit_one("long", 0, 4), cluster.submit_one("next", 0, 4));
    let short = cluster.submit("short", json!({"queuePriority": 1}), json!({"cpus": 4}), 1).remove(0);
    cluster.run(MINUTE);
    assert_eq!((cluster.placed([&running]), cluster.standing(short.clone()).position), (1, Some(1)));

    cluster.finish(&running);
    assert_eq!((cluster.placed([&short]), cluster.placed([&waiting])), (1, 0));
    assert_eq!(cluster.state.queue_counters.evictions, [0; 3]);
}
