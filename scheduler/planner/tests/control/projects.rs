//! Tests of `schedule`, `sharesMachine`, and the machine that the services of a project prefer.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use spec::wire::TaskExit;
use state::testing::fixture::{app, app_id};
use state::{PROJECT_LABEL, SchedulingChange};

use super::*;

const MINUTE: u64 = 60_000;

fn service(name: &str, mut fields: Value) -> App {
    fields["labels"] = json!({PROJECT_LABEL: "shop"});
    app(&format!("/shop/{name}"), fields)
}

fn deploy(cluster: &mut TestCluster, apps: Vec<App>) {
    assert!(matches!(cluster.deploy(apps), Outcome::Deployed { .. }));
    cluster.run(MINUTE);
    assert!(cluster.state.deployments.is_empty());
}

fn machines(cluster: &TestCluster) -> BTreeSet<AgentId> {
    cluster.state.tasks.values().map(|task| task.agent.clone()).collect()
}

#[test]
fn a_project_stays_on_one_machine_unless_replicas_or_its_size_spread_it() {
    let mut cluster = TestCluster::new(3, 1);
    let services = |cmd| Vec::from(["db", "web", "worker"].map(|name| service(name, json!({"cmd": cmd}))));
    deploy(&mut cluster, services("first"));
    let home = machines(&cluster);
    deploy(&mut cluster, services("second"));
    assert_eq!((home.len(), &home), (1, &machines(&cluster)));

    let mem = cluster.state.agents.values().map(|agent| agent.free().mem_mib).max();
    deploy(&mut cluster, vec![service("large", json!({"mem": mem}))]);
    assert_eq!(machines(&cluster).len(), 2);
    let mut cluster = TestCluster::new(3, 1);
    deploy(&mut cluster, vec![service("web", json!({"instances": 3}))]);
    assert_eq!(machines(&cluster).len(), 3);
}

#[test]
fn apps_that_share_a_machine_come_together_and_leave_it_together() {
    let mut cluster = TestCluster::new(3, 1);
    let apps = |shares| {
        Vec::from(
            ["proxy", "web"]
                .map(|name| app(&format!("/shop/{name}"), json!({"instances": 2, "sharesMachine": shares}))),
        )
    };
    let assert_together =
        |cluster: &TestCluster| assert_eq!((machines(cluster).len(), cluster.state.tasks.len()), (1, 4));
    deploy(&mut cluster, apps(false));
    assert!(machines(&cluster).len() > 1);
    deploy(&mut cluster, apps(true));
    assert_together(&cluster);

    let agent = machines(&cluster).pop_first().unwrap();
    cluster.apply(vec![Command::SetScheduling {
        agent: agent.clone(),
        change: SchedulingChange::Drain { timeout_millis: None },
    }]);
    cluster.run(MINUTE);
    assert_together(&cluster);
    assert!(!machines(&cluster).contains(&agent));
    cluster.lose(&machines(&cluster).pop_first().unwrap());
    cluster.run(10 * MINUTE);
    assert_together(&cluster);
}

#[test]
fn scheduled_runs_never_overlap_outlast_a_release_and_are_retried_only_as_asked() {
    let mut cluster = TestCluster::new(2, 1);
    let id = app_id("/shop/report");
    let report = |cmd| {
        let restart = json!({"policy": "ON_FAILURE", "attempts": 1});
        vec![service(
            "report",
            json!({"cmd": cmd, "restart": restart, "schedule": {"cron": "0 * * * *", "timezone": "UTC"}}),
        )]
    };
    let runs = |cluster: &TestCluster| cluster.state.app(&id).unwrap().runs();
    let commands = |cluster: &TestCluster| {
        Vec::from_iter(cluster.state.tasks.values().filter_map(|task| task.app.cmd.clone()))
    };
    let fail = |cluster: &mut TestCluster| {
        let task = cluster.state.tasks.values().next().unwrap().clone();
        let exit = Some(TaskExit { code: Some(1), out_of_memory: false });
        let reports = vec![TaskReport { exit, ..cluster.report_of(&task, TaskState::Failed, true) }];
        cluster.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
        cluster.run(MINUTE / 2);
    };
    deploy(&mut cluster, report("first"));
    let next = cluster.state.app(&id).and_then(|entry| entry.next_run_of(&entry.app)).unwrap();
    cluster.run(next.millis_since(cluster.now) - 1000);
    assert!(commands(&cluster).is_empty());
    cluster.change_leader();
    cluster.run(MINUTE);
    deploy(&mut cluster, report("second"));
    cluster.run(60 * MINUTE);
    assert_eq!((commands(&cluster), runs(&cluster).has_skipped), (vec!["first".to_owned()], true));

    fail(&mut cluster);
    assert_eq!(commands(&cluster), ["second"]);
    fail(&mut cluster);
    assert!(commands(&cluster).is_empty() && runs(&cluster).has_failed);
    cluster.run(60 * MINUTE);
    assert_eq!(commands(&cluster), ["second"]);
    fail(&mut cluster);
    cluster.lose(&machines(&cluster).pop_first().unwrap());
    cluster.run(10 * MINUTE);
    assert!(commands(&cluster).is_empty(), "a lost task may have done its work, so it counts as an attempt");
}
