//! Tests of a group at the maximum of its quota, on agents that have room: reservations, holds and priorities apply within it.

use base::ids::RunId;
use serde_json::{Value, json};
use state::testing::fixture::{app, app_id};

use super::*;
use crate::convergence::MINUTE;
use crate::volumes::resident;

const API: &str = "/team/api";

/// Returns a cluster of 16 CPUs, of which `/team` may hold 4.
fn capped() -> TestCluster {
    let mut cluster = TestCluster::new(4, 1);
    cluster.set_quota("/team", &json!({"maximum": {"cpus": 4}}));
    cluster
}

/// Returns a service of 2 CPUs whose old task stops only when the new one runs.
fn api(priority: i32, mut fields: Value) -> App {
    fields["cpus"] = json!(2);
    fields["priority"] = json!(priority);
    fields["backoffSeconds"] = json!(10);
    app(API, fields)
}

fn backlog(cluster: &mut TestCluster, job: &str, priority: i32, run: Value) -> Vec<RunId> {
    let runs = cluster.submit(job, json!({"priority": priority}), run, 10);
    cluster.run(1_000);
    runs
}

fn crash(cluster: &mut TestCluster) {
    let task = cluster.state.tasks_of(&app_id(API)).next().expect("it runs").clone();
    let reports = vec![cluster.report_of(&task, TaskState::Failed, true)];
    cluster.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
}

fn finish_one(cluster: &mut TestCluster, runs: &[RunId]) {
    let run = runs.iter().find(|run| cluster.placed([*run]) == 1).expect("one runs");
    cluster.finish(run);
}

#[test]
fn a_service_that_crashes_keeps_its_share_from_a_backlog() {
    let database = resident(json!({"id": API, "cpus": 2, "backoffSeconds": 10}));
    for service in [api(100, json!({})), api(0, json!({})), database] {
        let mut cluster = capped();
        cluster.deploy(vec![service]);
        cluster.run(MINUTE);
        let runs = backlog(&mut cluster, "team.batch", 0, json!({"cpus": 1}));
        crash(&mut cluster);
        cluster.run(5_000);
        assert_eq!((cluster.count(&app_id(API)).0, cluster.placed(&runs)), (0, 2));
        cluster.run(10_000);
        assert_eq!(
            (cluster.count(&app_id(API)).0, cluster.placed(&runs), cluster.evicted_count()),
            (1, 2, 0)
        );
    }
}

#[test]
fn a_share_that_a_new_leader_has_given_away_is_taken_back_by_priority() {
    for is_best_effort in [false, true] {
        let mut cluster = capped();
        cluster.deploy(vec![api(100, json!({}))]);
        cluster.run(MINUTE);
        let others = backlog(&mut cluster, "other", -200, json!({"cpus": 0.5}));
        let runs =
            backlog(&mut cluster, "team.batch", -100, json!({"cpus": 1, "bestEffort": is_best_effort}));
        crash(&mut cluster);
        cluster.change_leader();
        cluster.run(5_000);
        assert_eq!(cluster.placed(&runs), 4);
        cluster.run(MINUTE);
        assert_eq!(
            (cluster.count(&app_id(API)).0, cluster.placed(&runs), cluster.evicted_count()),
            (1, 2, 2)
        );
        assert_eq!(cluster.placed(&others), 10);
    }
}

#[test]
fn a_rolling_update_evicts_a_lower_backlog_and_waits_for_an_equal_one() {
    for priority in [100, 0] {
        let mut cluster = capped();
        cluster.deploy(vec![api(priority, json!({"cmd": "old"}))]);
        cluster.run(MINUTE);
        let runs = backlog(&mut cluster, "team.batch", 0, json!({"cpus": 1}));
        cluster.deploy(vec![api(priority, json!({"cmd": "new"}))]);
        cluster.run(MINUTE);
        if priority == 0 {
            finish_one(&mut cluster, &runs);
            assert_eq!(cluster.placed(&runs), 1, "what it leaves is held");
            finish_one(&mut cluster, &runs);
            cluster.run(MINUTE);
        }
        cluster.assert_settled(&app_id(API), 1);
        assert_eq!((cluster.placed(&runs), cluster.evicted_count()), (2, if priority == 0 { 0 } else { 2 }));
    }
}

#[test]
fn a_large_run_is_not_starved_by_small_ones_and_holds_nothing_on_agents() {
    let mut cluster = capped();
    let first = cluster.submit("team.first", json!({}), json!({"cpus": 1}), 4);
    let large = cluster.submit_one("team.large", 0, 3);
    let small = backlog(&mut cluster, "team.small", 0, json!({"cpus": 1}));
    let others = cluster.submit("other", json!({}), json!({"cpus": 1}), 12);
    cluster.run(1_000);
    assert_eq!(cluster.placed(&others), 12);
    others.iter().for_each(|run| cluster.finish(run));
    (0..3).for_each(|_| finish_one(&mut cluster, &first));
    assert_eq!((cluster.placed([&large]), cluster.placed(&small)), (1, 0));
    cluster.finish(&large);
    assert_eq!(cluster.placed(&small), 3);
}

#[test]
fn work_that_services_leave_no_room_for_holds_and_evicts_nothing() {
    let mut cluster = capped();
    cluster.deploy(vec![api(100, json!({}))]);
    cluster.run(MINUTE);
    let runs = backlog(&mut cluster, "team.batch", 0, json!({"cpus": 1}));
    let large = cluster.submit_one("team.large", 50, 3);
    finish_one(&mut cluster, &runs);
    assert_eq!((cluster.placed([&large]), cluster.placed(&runs), cluster.evicted_count()), (0, 2, 0));
}

#[test]
fn a_service_that_no_eviction_gets_a_machine_leaves_the_quota_to_lower_ones() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.set_quota("/team", &json!({"maximum": {"cpus": 3}}));
    let low = |instances: u32| app("/team/low", json!({"cpus": 1, "priority": -1, "instances": instances}));
    for next in [app("/other", json!({"cpus": 2})), low(1), app(API, json!({"cpus": 3})), low(2)] {
        cluster.deploy(vec![next]);
        cluster.run(MINUTE);
    }
    let counts = [API, "/team/low"].map(|id| cluster.state.tasks_of(&app_id(id)).count());
    assert_eq!((counts, cluster.evicted_count()), ([0, 2], 0));
}

#[test]
fn one_victim_makes_room_under_nested_maxima_and_on_a_full_agent() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.set_quota("/team", &json!({"maximum": {"cpus": 2}}));
    cluster.set_quota("/team/ml", &json!({"maximum": {"cpus": 1}}));
    let runs = [("other", -9, 2), ("team.web", -5, 1), ("team.ml.low", -1, 1)]
        .map(|(job, priority, cpus)| cluster.submit_one(job, priority, cpus));
    let urgent = cluster.submit_one("team.ml.urgent", 5, 1);
    cluster.run(MINUTE / 2);
    assert_eq!((cluster.placed([&urgent]), cluster.were_evicted(&runs)), (1, [false, false, true]));
}

#[test]
fn groups_under_one_maximum_take_turns() {
    let mut cluster = capped();
    ["/team/a", "/team/b"]
        .into_iter()
        .for_each(|group| cluster.set_quota(group, &json!({"maximum": {"cpus": 4}})));
    let first = backlog(&mut cluster, "team.a.batch", 0, json!({"cpus": 1}));
    let second = backlog(&mut cluster, "team.b.batch", 0, json!({"cpus": 1}));
    (0..4).for_each(|_| finish_one(&mut cluster, &first));
    assert_eq!((cluster.placed(&first), cluster.placed(&second)), (2, 2));
}
