//! Tests of elastic runs: they start with what fits, give way, and grow again. Agents have 4 cores.

use base::ids::RunId;
use diagnosis::waits::RunWaits;
use serde_json::{Value, json};
use state::agent_condition::ObservedConditions;
use state::testing::fixture::{app, app_id};

use super::*;
use crate::convergence::MINUTE;

impl TestCluster {
    /// Starts a run with instances of 2 cores that is never retried, and lets a second pass.
    fn start_elastic(&mut self, id: &str, min: u32, max: u32) -> RunId {
        let roles = json!([{"name": "worker", "instances": min, "maxInstances": max}]);
        let run = self.submit(id, json!({"roles": roles}), json!({"cpus": 2}), 1).remove(0);
        self.run(1_000);
        run
    }

    fn scale_web(&mut self, instances: u32) {
        self.deploy(vec![app("/web", json!({"cpus": 2, "priority": 10, "instances": instances}))]);
        // A task that is scaled away first leaves DNS.
        self.run(if self.count(&app_id("/web")).0 > instances as usize { 10_000 } else { 1_000 });
        assert_eq!(self.count(&app_id("/web")).0, instances as usize);
    }

    /// Returns the sizes that a run has had, after a check that all its instances run and know the last one.
    fn sizes(&self, run: &RunId) -> Vec<u32> {
        let sizes = Vec::from_iter(self.state.runs[run].info.sizes.iter().map(|change| change.instances));
        let size = sizes.last().copied().unwrap_or(0);
        let workers = self.state.tasks_of_run(run).filter_map(|task| Some((task, task.identity.as_ref()?)));
        let workers = workers.filter(|(_, identity)| &*identity.role == "worker");
        let known = Vec::from_iter(workers.map(|(task, it)| (task.condition, it.index, it.count)));
        assert_eq!(known, Vec::from_iter((0..size).map(|index| (Condition::Running, index, size))));
        sizes
    }

    pub(crate) fn wish_of(&self, run: &RunId) -> String {
        let (reasons, agents) = (self.memory.runs.waiting(), ObservedConditions::default());
        let reason = RunWaits::of(&self.state, &reasons, &agents).reason_or_wish(&self.state.runs[run]);
        reason.map(|reason| reason.to_string()).unwrap_or_default()
    }

    fn last_task(&self, run: &RunId) -> Arc<Task> {
        self.state.tasks_of_run(run).last().unwrap().clone()
    }

    pub(crate) fn end_task(&mut self, task: &Task, state: TaskState) {
        let reports = vec![self.report_of(task, state, true)];
        self.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
    }
}

/// The worked case of `queue/mod.rs`.
#[test]
fn a_run_shrinks_for_a_service_and_grows_when_the_queue_has_had_its_turn() {
    for seed in 0..20 {
        let mut cluster = TestCluster::new(2, seed);
        cluster.scale_web(2);
        let train = cluster.start_elastic("train", 1, 4);
        let report = cluster.submit_one("report", 0, 2);
        assert_eq!((cluster.sizes(&train), cluster.placed([&report])), (vec![2], 0));

        cluster.scale_web(3);
        assert_eq!(
            (cluster.sizes(&train), cluster.placed([&report]), cluster.evicted_count()),
            (vec![2, 1], 0, 1)
        );

        cluster.scale_web(2);
        cluster.run(5 * MINUTE);
        assert_eq!((cluster.sizes(&train), cluster.placed([&report])), (vec![2, 1], 1));
        assert!(cluster.wish_of(&train).starts_with("it runs with 1 of up to 4 instances, and has no room"));

        cluster.finish(&report);
        cluster.run(MINUTE / 2);
        assert!(cluster.wish_of(&train).ends_with("once the free room has lasted 60 s"));
        cluster.run(MINUTE);
        assert_eq!(cluster.sizes(&train), [2, 1, 2]);
        let counters = cluster.state.queue_counters;
        assert_eq!((counters.growths, counters.shrinkings), (1, 1));
    }
}

#[test]
fn room_that_comes_and_goes_causes_no_growth() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.scale_web(2);
    let train = cluster.start_elastic("train", 1, 4);
    for instances in [1, 2].repeat(5) {
        cluster.scale_web(instances);
        cluster.run(40_000);
    }
    assert_eq!((cluster.sizes(&train), cluster.evicted_count()), (vec![2], 0));
}

#[test]
fn a_run_stops_below_its_minimum_and_returns_with_what_fits() {
    let mut cluster = TestCluster::new(2, 1);
    let train = cluster.start_elastic("train", 2, 8);
    cluster.scale_web(3);
    assert_eq!(cluster.sizes(&train), [4, 0]);
    assert!(
        cluster.wish_of(&train).starts_with("needs places for 2 instances"),
        "{}",
        cluster.wish_of(&train)
    );
    cluster.scale_web(1);
    cluster.run(2_000);
    assert_eq!(cluster.sizes(&train), [4, 0, 3]);
}

#[test]
fn a_run_grows_neither_by_evicting_nor_beyond_its_quota() {
    let mut cluster = TestCluster::new(3, 1);
    cluster.set_quota("/lab", &json!({"maximum": {"cpus": 6}}));
    let low = cluster.submit_one("low", -5, 4);
    let train = cluster.start_elastic("lab.train", 1, 8);
    cluster.run(5 * MINUTE);
    assert_eq!(cluster.sizes(&train), [3]);
    assert!(cluster.wish_of(&train).contains("over the quota of /lab"), "{}", cluster.wish_of(&train));

    cluster.set_quota("/lab", &json!({"maximum": {"cpus": 100}}));
    cluster.change_leader();
    cluster.run(5 * MINUTE);
    assert_eq!((cluster.sizes(&train), cluster.were_evicted(&[low])), (vec![3, 4], [false]));
}

#[test]
fn a_run_leaves_the_room_that_is_held_for_a_larger_one() {
    let mut cluster = TestCluster::new(2, 1);
    let first = [cluster.submit_one("a", 0, 2), cluster.submit_one("b", 0, 4)];
    let train = cluster.start_elastic("train", 1, 4);
    let large =
        cluster.submit("large", json!({"roles": [{"name": "a", "instances": 3}]}), json!({"cpus": 2}), 1);
    cluster.run(1_000);
    cluster.finish(&first[0]);
    cluster.run(3 * MINUTE);
    cluster.finish(&first[1]);
    assert_eq!((cluster.sizes(&train), cluster.placed(&large)), (vec![1], 1));
}

#[test]
fn shrinking_goes_before_the_eviction_of_an_equal() {
    let mut cluster = TestCluster::new(2, 1);
    let fixed = cluster.submit_one("fixed", 0, 2);
    let train = cluster.start_elastic("train", 2, 4);
    cluster.scale_web(1);
    assert_eq!((cluster.sizes(&train), cluster.were_evicted(&[fixed])), (vec![3, 2], [false]));
}

#[test]
fn a_drained_or_lost_machine_costs_no_retry_even_if_its_peers_fail_first() {
    let mut cluster = TestCluster::new(3, 1);
    let roles: Value =
        json!([{"name": "server", "cpus": 0.01}, {"name": "worker", "maxInstances": 3, "cpus": 3}]);
    let train = cluster.submit("train", json!({"roles": roles}), json!({}), 1).remove(0);
    cluster.run(1_000);

    let (agent, change) =
        (cluster.last_task(&train).agent.clone(), SchedulingChange::Drain { timeout_millis: None });
    cluster.apply(vec![Command::SetScheduling { agent, change }]);
    cluster.run(1_000);
    assert_eq!(cluster.sizes(&train), [3, 2]);

    let dead = cluster.last_task(&train).agent.clone();
    let peer = cluster.state.tasks_of_run(&train).find(|task| task.agent != dead).unwrap().clone();
    cluster.away.insert(dead.clone());
    cluster.end_task(&peer, TaskState::Failed);
    cluster.run(5_000);
    cluster.apply(vec![Command::MarkAgentLost { id: dead }]);
    cluster.run(10 * MINUTE);
    assert_eq!(cluster.sizes(&train), [3, 2, 1]);

    let task = cluster.last_task(&train);
    cluster.end_task(&task, TaskState::Failed);
    cluster.run(1_000);
    assert_eq!(cluster.state.past_run(&train).unwrap().outcome, RunOutcome::Failed, "its own failure counts");
}
