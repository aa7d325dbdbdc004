//! Tests of preemption: who is evicted for work that does not fit, and who is not.

use base::ids::{Owner, RunId};
use serde_json::{Value, json};
use state::agent_condition::AgentCondition;
use state::testing::fixture::{app, app_id};

use super::*;
use crate::convergence::MINUTE;
use crate::volumes::resident;

impl TestCluster {
    /// Returns the number of tasks that were ever evicted.
    pub(crate) fn evicted_count(&self) -> u64 {
        self.state.queue_counters.evictions.iter().sum()
    }

    /// Deploys an app, and waits until it has served for a while.
    fn serve(&mut self, id: &str, fields: Value) -> AppId {
        self.deploy(vec![app(id, fields)]);
        self.run(MINUTE);
        app_id(id)
    }

    pub(crate) fn were_evicted<const N: usize>(&self, runs: &[RunId; N]) -> [bool; N] {
        runs.each_ref().map(|run| !self.state.runs[run].info.evictions.is_empty())
    }
}

#[test]
fn an_urgent_app_starts_within_a_second_and_its_victims_are_queued_again() {
    let (mut cluster, id) = (TestCluster::new(2, 1), app_id("/urgent"));
    let backlog = cluster.submit("batch", json!({}), json!({}), 140);
    cluster.run(1_000);
    cluster.deploy(vec![app("/urgent", json!({"cpus": 4, "priority": 1}))]);
    cluster.run(1_000);
    assert_eq!((cluster.count(&id).0, cluster.evicted_count(), cluster.placed(&backlog)), (1, 4, 4));
    let victim = backlog.iter().find(|run| cluster.state.runs[*run].info.evicted == 1).unwrap();
    let eviction = cluster.state.runs[victim].info.evictions[0].clone();
    assert_eq!((eviction.cause, &eviction.by), (EvictionCause::Priority, &Some(Owner::from(id))));
    // It keeps its age. Only the run that has a hold already stays ahead of it.
    assert_eq!(cluster.standing(victim.clone()).position, Some(2));
    for _ in 0..2 {
        let running = backlog.iter().find(|run| *run != victim && cluster.placed([*run]) == 1).unwrap();
        cluster.finish(running);
    }
    assert_eq!(cluster.placed([victim]), 1);
}

#[test]
fn the_lowest_priority_is_evicted_and_no_more_than_is_needed() {
    let mut cluster = TestCluster::new(1, 1);
    let runs = [("a", -1, 1), ("b", -2, 1), ("c", 0, 2)]
        .map(|(id, priority, cpus)| cluster.submit_one(id, priority, cpus));
    let urgent = cluster.submit_one("urgent", 5, 1);
    assert_eq!((cluster.placed([&urgent]), cluster.were_evicted(&runs)), (1, [false, true, false]));

    let mut cluster = TestCluster::new(1, 1);
    let runs = [("a", 3), ("b", 1)].map(|(id, cpus)| cluster.submit_one(id, 0, cpus));
    cluster.submit_one("urgent", 5, 1);
    assert_eq!(cluster.were_evicted(&runs), [false, true]);
}

#[test]
fn an_equal_is_never_evicted() {
    for priority in [-3, 0, 3] {
        let mut cluster = TestCluster::new(1, 1);
        cluster.submit_one("a.first", priority, 4);
        let run = cluster.submit_one("b.second", priority, 1);
        let web = cluster.serve("/web", json!({"priority": priority}));
        assert_eq!((cluster.evicted_count(), cluster.placed([&run]), cluster.count(&web).0), (0, 0, 0));
    }
}

#[test]
fn nothing_is_evicted_until_that_makes_enough_room() {
    let mut cluster = TestCluster::new(1, 1);
    let low = cluster.serve("/low", json!({"cpus": 2}));
    let high = cluster.submit_one("high", 9, 2);
    let urgent = cluster.submit_one("urgent", 5, 3);
    cluster.run(MINUTE);
    assert_eq!((cluster.evicted_count(), cluster.standing(urgent.clone()).has_hold), (0, true));
    cluster.finish(&high);
    assert_eq!((cluster.placed([&urgent]), cluster.count(&low).0), (1, 0));
}

#[test]
fn work_over_its_maximum_evicts_nothing() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.set_quota("/a", &json!({"maximum": {"cpus": 1}}));
    cluster.submit_one("low", 0, 4);
    cluster.submit_one("a.urgent", 5, 2);
    cluster.run(MINUTE);
    assert_eq!(cluster.evicted_count(), 0);
}

#[test]
fn a_victim_evicts_nothing_for_a_minute() {
    let mut cluster = TestCluster::new(2, 1);
    let middle = cluster.submit_one("middle", 5, 4);
    let low = cluster.submit_one("low", 0, 4);
    let agent = cluster.state.tasks_of_run(&middle).next().unwrap().agent.clone();
    let constraints = json!([["hostname", "IS", cluster.state.agents[&agent].info.hostname]]);
    cluster.deploy(vec![app("/top", json!({"cpus": 4, "priority": 9, "constraints": constraints}))]);
    cluster.run(50_000);
    let runs = [middle, low];
    assert_eq!(cluster.were_evicted(&runs), [true, false]);
    cluster.run(12_000);
    assert_eq!(runs.each_ref().map(|run| cluster.placed([run])), [1, 0]);
}

#[test]
fn a_gang_is_evicted_whole_and_starts_again_without_a_failure() {
    let mut cluster = TestCluster::new(2, 1);
    let gang = cluster
        .submit("gang", json!({"roles": [{"name": "worker", "instances": 8}]}), json!({}), 1)
        .remove(0);
    cluster.run(MINUTE);
    let urgent = cluster.submit_one("urgent", 1, 1);
    assert_eq!((cluster.placed([&urgent]), cluster.placed([&gang]), cluster.evicted_count()), (1, 0, 8));
    cluster.finish(&urgent);
    cluster.run(MINUTE);
    assert_eq!(
        cluster.state.tasks_of_run(&gang).filter(|task| task.condition == Condition::Running).count(),
        8
    );
    assert_eq!(cluster.state.runs[&gang].gang.as_ref().unwrap().restarts.failures, 0);
}

#[test]
fn an_urgent_gang_evicts_for_all_instances_at_once_or_not_at_all() {
    for (instances, evicted) in [(6, 6), (9, 0)] {
        let mut cluster = TestCluster::new(2, 1);
        cluster.submit("batch", json!({}), json!({}), 20);
        cluster.run(1_000);
        let fields = json!({"priority": 1, "roles": [{"name": "worker", "instances": instances}]});
        let gang = cluster.submit("gang", fields, json!({}), 1).remove(0);
        cluster.run(1_000);
        assert_eq!(
            (cluster.evicted_count(), cluster.state.tasks_of_run(&gang).count() as u64),
            (evicted, evicted)
        );
    }
}

#[test]
fn a_service_keeps_its_minimum_health_capacity_if_there_is_another_choice() {
    let mut cluster = TestCluster::new(1, 1);
    let fields = |priority: i32, minimum: f64| {
        let strategy = json!({"minimumHealthCapacity": minimum, "maximumOverCapacity": 1});
        json!({"cpus": 1, "instances": 2, "priority": priority, "upgradeStrategy": strategy})
    };
    let apps = [cluster.serve("/tight", fields(-2, 1.0)), cluster.serve("/loose", fields(-1, 0.5))];
    cluster.submit_one("first", 0, 1);
    assert_eq!(apps.each_ref().map(|app| cluster.count(app).0), [2, 1]);
    cluster.submit_one("second", 0, 1);
    assert_eq!(apps.each_ref().map(|app| cluster.count(app).0), [1, 1], "now there is no other choice");
}

#[test]
fn tasks_with_local_volumes_go_last() {
    let mut cluster = TestCluster::new(1, 1);
    let db = resident(json!({"cpus": 2, "priority": -2}));
    cluster.deploy(vec![db.clone()]);
    let apps = [db.id, cluster.serve("/web", json!({"cpus": 2, "priority": -1}))];
    let first = cluster.submit_one("first", 0, 2);
    assert_eq!(apps.each_ref().map(|app| cluster.count(app).0), [1, 0]);
    let second = cluster.submit_one("second", 0, 2);
    assert_eq!((cluster.count(&apps[0]).0, cluster.placed([&first, &second])), (0, 2));
}

#[test]
fn a_victim_has_its_time_to_stop_and_a_new_leader_evicts_no_other() {
    let mut cluster = TestCluster::new(2, 1);
    let slow = cluster.serve("/slow", json!({"cpus": 4, "instances": 2}));
    cluster.ignoring_kills.insert(slow.clone());
    let urgent = cluster.submit_one("urgent", 1, 4);
    for _ in 0..2 {
        cluster.run(2 * MINUTE);
        assert_eq!(cluster.memory.runs.waiting()[&urgent].to_string(), "1 evicted task must stop first");
        assert_eq!(cluster.evicted_count(), 1);
        cluster.change_leader();
    }
    cluster.ignoring_kills.clear();
    cluster.run(1_000);
    assert_eq!((cluster.placed([&urgent]), cluster.count(&slow).0, cluster.evicted_count()), (1, 1, 1));
}

#[test]
fn a_new_leader_evicts_nothing_while_agents_with_room_may_come_back() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.submit_one("low", 0, 4);
    let idle = cluster.state.agents.values().find(|agent| agent.tasks.is_empty()).unwrap().id.clone();
    cluster.change_leader();
    let disconnected = AgentCondition { is_disconnected: true, ..AgentCondition::default() };
    cluster.memory.set_conditions(&Arc::new([(idle, Arc::new(disconnected))].into()));
    let urgent = cluster.submit_one("urgent", 1, 4);
    assert_eq!(cluster.evicted_count(), 0);
    cluster.run(11_000);
    assert_eq!((cluster.evicted_count(), cluster.placed([&urgent])), (1, 1));
}

/// The victim is a service, which would otherwise come before the runs and take its room back.
#[test]
fn a_guarantee_is_lent_and_taken_back_but_no_more_than_that() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.set_quota("/a", &json!({"guarantee": {"cpus": 2}}));
    let borrower = cluster.serve("/b/web", json!({"cpus": 1, "instances": 4}));
    assert_eq!(cluster.count(&borrower).0, 4);
    let runs = cluster.submit("a.batch", json!({}), json!({}), 5);
    cluster.run(5 * MINUTE);
    assert_eq!((cluster.placed(&runs), cluster.count(&borrower).0), (2, 2));
    assert_eq!(cluster.state.queue_counters.evictions, [0, 2, 0]);
}

#[test]
fn a_priority_evicts_borrowers_before_work_within_its_guarantee() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.set_quota("/a", &json!({"guarantee": {"cpus": 2}}));
    let runs = ["b.older", "a.younger"].map(|id| cluster.submit_one(id, 0, 2));
    cluster.submit_one("urgent", 5, 2);
    assert_eq!(cluster.were_evicted(&runs), [true, false]);
}

#[test]
fn a_victim_does_not_take_back_the_port_that_it_was_evicted_for() {
    let mut cluster = TestCluster::new(1, 1);
    let fields = |priority: i32| json!({"priority": priority, "portDefinitions": [{"port": 31_000, "protocol": "tcp"}], "requirePorts": true});
    let apps = [cluster.serve("/low", fields(0)), cluster.serve("/high", fields(1))];
    assert_eq!((apps.each_ref().map(|app| cluster.count(app).0), cluster.evicted_count()), ([0, 1], 1));
}

#[test]
fn work_that_waits_evicts_when_the_priority_of_what_runs_is_lowered() {
    let mut cluster = TestCluster::new(1, 1);
    let web = cluster.serve("/web", json!({"cpus": 4}));
    let run = cluster.submit_one("report", 0, 1);
    assert_eq!(cluster.placed([&run]), 0);
    cluster.deploy(vec![app("/web", json!({"cpus": 4, "priority": -1}))]);
    cluster.run(1_000);
    assert_eq!((cluster.placed([&run]), cluster.count(&web).0), (1, 0));
}
