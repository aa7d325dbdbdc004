//! Tests of the order of a deployment's steps, compared with a slow and simple algorithm, and of the cost of
//! large changes.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::limits::DEPENDENCIES_FOLLOWED_MAX;
use crate::testing::master_fixture;

const APPS: [&str; 7] = ["/a", "/b", "/c", "/g/a", "/g/b", "/g/h/a", "/gx"];
const PATHS: [&str; 10] = ["/a", "/b", "/c", "/g", "/g/a", "/g/b", "/g/h", "/gx", "/none", "/g/h/a"];

/// The paths that each app depends on.
type Graph = BTreeMap<&'static str, Vec<&'static str>>;

/// Returns the heights of all apps, computed again until nothing changes; `None` if there is a cycle.
fn heights(graph: &Graph) -> Option<BTreeMap<&'static str, usize>> {
    let mut heights: BTreeMap<&str, usize> = graph.keys().map(|app| (*app, 1)).collect();
    for _ in 0..=graph.len() {
        let stands_for = |path: &str, app: &str| app == path || app.starts_with(&format!("{path}/"));
        let of_path = |path: &&str| {
            heights.iter().filter(|(app, _)| stands_for(path, app)).map(|(_, height)| *height).max()
        };
        let next = graph.iter().map(|(app, on)| (*app, 1 + on.iter().filter_map(of_path).max().unwrap_or(0)));
        let next = next.collect();
        if next == heights {
            return Some(heights);
        }
        heights = next;
    }
    None
}

/// Returns the apps of each step after the first, which starts new ones.
fn levels(test: &TestState) -> Vec<BTreeSet<String>> {
    let steps = &test.state.deployments.values().next().unwrap().steps;
    let scaled = |action: &&DeploymentAction| action.kind != ActionKind::StartApplication;
    let apps = |step: &DeploymentStep| {
        step.actions.iter().filter(scaled).map(|action| action.app.to_string()).collect()
    };
    steps.iter().map(apps).filter(|apps: &BTreeSet<String>| !apps.is_empty()).collect()
}

fn expected(changed: &Graph, heights: &BTreeMap<&'static str, usize>) -> Vec<BTreeSet<String>> {
    let mut levels: BTreeMap<usize, BTreeSet<String>> = BTreeMap::new();
    let is_flat = changed.values().all(Vec::is_empty);
    for app in changed.keys() {
        levels.entry(if is_flat { 0 } else { heights[app] }).or_default().insert((*app).to_owned());
    }
    levels.into_values().collect()
}

fn graphs() -> impl Strategy<Value = Graph> {
    let on = prop::collection::vec(prop::sample::select(&PATHS[..]), 0..3);
    prop::collection::btree_map(prop::sample::select(&APPS[..]), on, 1..APPS.len())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// Applies two changes, the second to the state after the first.
    #[test]
    fn deployment_steps_equal_those_of_a_simple_algorithm(changes in [graphs(), graphs()]) {
        let (mut test, mut all) = (TestState::new(0), Graph::new());
        for (number, changed) in changes.iter().enumerate() {
            let put = |(path, on): (&&str, _)| app(path, json!({"dependencies": on, "cmd": format!("v{number}")}));
            let outcome = test.deploy(changed.iter().map(put).collect());
            let mut next = all.clone();
            next.extend(changed.clone());
            match heights(&next) {
                Some(heights) => {
                    prop_assert!(matches!(outcome, Outcome::Deployed { .. }), "{outcome:?}");
                    prop_assert_eq!(levels(&test), expected(changed, &heights));
                    test.complete_all();
                    all = next;
                }
                None => prop_assert!(matches!(outcome, Outcome::Refused(RefusalReason::Invalid(_))), "{outcome:?}"),
            }
        }
    }
}

#[test]
fn the_first_task_of_an_app_waits_until_the_apps_of_a_group_run() {
    let mut test = TestState::new(1);
    let database = app("/g/db", json!({"instances": 1}));
    test.deploy(vec![database, app("/web", json!({"instances": 1, "dependencies": ["/g", "/none"]}))]);
    test.run(Command::CancelDeployment { id: deployment(1) });
    let awaited = |test: &TestState| {
        test.state.awaited_dependency(test.entry("/web")).map(|dependency| dependency.app.id.clone())
    };
    assert_eq!(awaited(&test), Some(id("/g/db")));
    let task = test.place("/g/db", 0, &[31_000]).remove(0);
    assert_eq!(awaited(&test), Some(id("/g/db")), "its task has not started");
    test.report_state(&task, TaskState::Running);
    assert_eq!(awaited(&test), None);
    test.report_state(&task, TaskState::Failed);
    assert_eq!(awaited(&test), Some(id("/g/db")));
    test.place("/web", 0, &[31_001]);
    assert_eq!(awaited(&test), None, "it has a task");
}

/// Every master applies a change while it does nothing else. Comparing each dependency with each app once
/// took minutes.
#[test]
fn planning_many_dependencies_takes_linear_time() {
    let mut test = TestState::new(0);
    let small = app("/small", json!({"portDefinitions": []}));
    let mut put: Vec<App> =
        (0..11_000).map(|n| App { id: id(&format!("/s/{n}")), ..small.clone() }).collect();
    let dependencies = (0..54_000).map(|n| format!("/d{n}")).chain(["/s".to_owned()]).collect();
    put.push(App { dependencies, ..small });
    let outcome = test.deploy(put);
    assert!(matches!(outcome, Outcome::Deployed { .. }), "{outcome:?}");
    let steps = &test.state.deployments[&deployment(1)].steps;
    assert_eq!(steps.iter().map(|step| step.actions.len()).collect::<Vec<_>>(), [11_001, 11_000, 1]);
}

/// Returns an app without tasks and ports that depends on these paths.
fn dependent(path: &str, on: impl IntoIterator<Item = String>) -> App {
    let small = app(path, json!({"instances": 0, "portDefinitions": []}));
    App { dependencies: on.into_iter().collect(), ..small }
}

/// Creates apps, one with each change, until `/top` reaches more dependencies than masters follow.
fn deep_graph() -> TestState {
    let mut test = TestState::new(0);
    let paths = || (0..DEPENDENCIES_FOLLOWED_MAX / 1_000 + 2).map(|n| format!("/middle/{n}"));
    test.settle(vec![dependent("/top", paths())]);
    for path in paths() {
        test.settle(vec![dependent(&path, (0..1_000).map(|n| format!("/low/{n}")))]);
    }
    test
}

/// Many small changes can give one app millions of dependencies. Every master would follow them for each change of it.
#[test]
fn a_change_follows_a_limited_number_of_dependencies() {
    let mut test = deep_graph();
    let top = test.entry("/top").app.clone();
    let with = |dependencies: Vec<String>| App { dependencies, ..App::clone(&top) };
    let accepted = |outcome: Outcome| matches!(outcome, Outcome::Deployed { .. });
    assert!(accepted(test.deploy(vec![App { cpus: 0.2, ..App::clone(&top) }])), "no new dependency");
    assert!(accepted(test.deploy(vec![with(top.dependencies[1..].to_vec())])), "one less");
    let more = [&top.dependencies[1..], &["/other".to_owned()]].concat();
    let same = App::clone(&test.entry("/top").app);
    for refused in [vec![with(more)], vec![same, dependent("/new", [])]] {
        let Outcome::Refused(RefusalReason::Invalid(violations)) = test.deploy(refused) else {
            panic!("it is accepted")
        };
        assert!(violations.to_string().contains("more than 100000 dependencies"), "{violations}");
    }
    // Masters of 0.2 follow all of them, and all masters must agree.
    let mut entry = master_fixture::entry(1, "m1");
    entry.info.version = "0.2.0".to_owned();
    test.state.masters.insert(entry.id, entry.into());
    assert!(accepted(test.deploy(vec![App::clone(&top), dependent("/new", [])])));
}

/// Comparing the host ports of apps with volumes, which may not change, must not take quadratic time either.
#[test]
fn comparing_ports_of_resident_apps_takes_linear_time() {
    let mapping = |port: u32| json!({"containerPort": port, "hostPort": port, "labels": {}, "protocol": "tcp", "servicePort": 0});
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 1, "type": "root"}});
    let resident = |cmd: &str, ports: Vec<Value>| {
        let container = json!({"type": "MESOS", "portMappings": ports, "volumes": [volume]});
        app(
            "/db",
            json!({"cmd": cmd, "container": container, "networks": [{"mode": "container/bridge"}], "portDefinitions": null}),
        )
    };
    let mut test = TestState::new(0);
    let ports = || (1..=60_000).map(mapping);
    let range = |put: Deploy| Command::Deploy(Deploy { service_ports: (1, u16::MAX), ..put });
    let put = test.change(vec![resident("one", ports().collect())]);
    assert!(matches!(test.run(range(put)), Outcome::Deployed { .. }));
    test.complete_all();
    let put = test.change(vec![resident("two", ports().rev().collect())]);
    assert!(matches!(test.run(range(put)), Outcome::Deployed { .. }), "in another order");
    test.complete_all();
    let put = test.change(vec![resident("three", ports().skip(1).collect())]);
    assert!(matches!(test.run(range(put)), Outcome::Refused(RefusalReason::Invalid(_))));
}
