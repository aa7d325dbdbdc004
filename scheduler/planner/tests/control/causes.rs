//! Tests that problems are grouped by their causes.

use diagnosis::problems::{ClusterView, EFFECTS_MAX, ProblemGroup, Severity, group_by_cause, problems};
use serde_json::json;
use state::agent_condition::ObservedConditions;
use state::testing::fixture::{app, app_id};

use super::*;
use crate::convergence::MINUTE;

fn grouped(cluster: &TestCluster, count: usize) -> (Vec<ProblemGroup>, usize) {
    let found = problems(ClusterView {
        state: &cluster.state,
        reports: &cluster.memory.queue_reports(),
        waiting_runs: &cluster.memory.runs.waiting(),
        agents: &ObservedConditions::default(),
        ingresses: None,
        set_aside: &[],
        volume_findings: &[],
        failing_routes: const { &std::collections::BTreeMap::new() },
        outlook: const { &std::collections::BTreeMap::new() },
        rejected_logins: const { &std::collections::BTreeMap::new() },
        host_addresses: const { &std::collections::BTreeMap::new() },
        blocked_transfers: &[],
        masters: &[],
        is_public: false,
        requires_tokens: false,
        requires_tls: false,
        now: cluster.now,
    });
    group_by_cause(&cluster.state, &found, count)
}

/// Returns each group as `cause: effect effect`, sorted.
fn names(cluster: &TestCluster) -> Vec<String> {
    let line = |group: ProblemGroup| {
        group.effects.iter().fold(format!("{}:", group.cause.name), |line, it| format!("{line} {}", it.name))
    };
    let mut lines: Vec<String> = grouped(cluster, 100).0.into_iter().map(line).collect();
    lines.sort();
    lines
}

fn on(id: &str, hosts: &str, instances: u32) -> App {
    let constraints = json!([["hostname", "LIKE", hosts], ["hostname", "UNIQUE"]]);
    let unreachable = json!({"inactiveAfterSeconds": 60, "expungeAfterSeconds": 600});
    app(
        id,
        json!({"cpus": 0.01, "mem": 32, "instances": instances, "constraints": constraints,
        "unreachableStrategy": unreachable}),
    )
}

fn lose(cluster: &mut TestCluster, host: &str) {
    let agent = cluster.state.agents.values().find(|agent| agent.info.hostname == host).unwrap().id.clone();
    cluster.lose(&agent);
}

#[test]
fn a_dead_machine_is_one_entry_with_its_apps_and_other_faults_stay_apart() {
    let mut cluster = TestCluster::new(3, 1);
    cluster.failing.insert(app_id("/crash"));
    cluster.deploy(vec![on("/both", "a[01]", 2), on("/only", "a0", 1), on("/well", "a2", 1)]);
    cluster.deploy(vec![on("/crash", "a2", 1)]);
    cluster.run(MINUTE);
    lose(&mut cluster, "a0");
    // First the tasks are awaited, and then their successors find no place.
    for millis in [1_000, 2 * MINUTE] {
        cluster.run(millis);
        assert_eq!(names(&cluster), ["/crash:", "a0: /only /both"]);
    }
    lose(&mut cluster, "a1");
    cluster.run(1_000);
    assert_eq!(names(&cluster), ["/crash:", "a0: /both /only", "a1: /both"]);
}

#[test]
fn a_drained_machine_is_as_bad_as_the_apps_that_wait_for_it() {
    let mut cluster = TestCluster::new(1, 1);
    let agent = cluster.state.agents.keys().next().unwrap().clone();
    let change = SchedulingChange::Drain { timeout_millis: None };
    cluster.apply(vec![Command::SetScheduling { agent, change }]);
    cluster.deploy(vec![app("/web", json!({}))]);
    cluster.run(2 * MINUTE);
    assert_eq!(names(&cluster), ["a0: /web"]);
    let group = grouped(&cluster, 1).0.remove(0);
    assert_eq!((group.cause.severity, group.severity), (Severity::Notice, Severity::Critical));
}

#[test]
fn an_app_that_waits_for_another_is_listed_with_that() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.hanging.insert(app_id("/database"));
    cluster.deploy(vec![app("/database", json!({})), app("/web", json!({"dependencies": ["/database"]}))]);
    cluster.run(2 * MINUTE);
    assert_eq!(names(&cluster), ["/database: /web"]);
}

#[test]
fn groups_and_their_effects_are_bounded_and_the_rest_is_counted() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.deploy((0..EFFECTS_MAX + 3).map(|number| on(&format!("/app{number}"), "a0", 1)).collect());
    cluster.run(MINUTE);
    cluster.deploy(vec![app("/large", json!({"cpus": 100}))]);
    lose(&mut cluster, "a0");
    cluster.run(1_000);
    let (groups, left_out) = grouped(&cluster, 1);
    let [ProblemGroup { severity, cause, effects, effects_left_out }] = &groups[..] else {
        panic!("{groups:?}")
    };
    assert_eq!((*severity, &*cause.name, effects.len()), (Severity::Critical, "a0", EFFECTS_MAX));
    assert_eq!((*effects_left_out, left_out), (3, 1));
}
