//! Pods among apps and in groups, and the containers of their tasks.

use base::ids::GroupId;
use spec::app::group::GroupDefinition;
use spec::wire::ContainerReport;

use super::*;
use crate::testing::fixture::pod;

/// Reports a task of [`pod`] with these states of its containers.
pub(super) fn report_containers(test: &mut TestState, task: &TaskId, state: TaskState, states: &[TaskState]) {
    let at = Timestamp::from_millis(test.at);
    let report =
        |(number, state): (u8, &TaskState)| ContainerReport { number, state: *state, at, exit_code: None };
    let containers = (1..).zip(states).map(report).collect();
    test.report(TaskReport { containers, ..test.task_report(task, test.task(task).seq + 1, state) });
}

/// Returns the command that registers an agent which can run pods.
pub(super) fn register_agent() -> Command {
    Command::RegisterAgent { id: None, info: AgentInfo { version: "0.4.0".to_owned(), ..info_with_disk() } }
}

fn with_agent() -> TestState {
    let mut test = TestState::new(0);
    test.run(register_agent());
    test
}

fn change_group(test: &mut TestState, request: GroupRequest) {
    let deploy = Deploy { force: true, ..test.change(Vec::new()) };
    let change = GroupDeploy {
        parts: Default::default(),
        deploy,
        request,
        address: GroupId::root(),
        if_match: None,
        release: None,
    };
    let outcome = test.run(Command::Group(GroupCommand::Deploy(change.into())));
    assert!(matches!(outcome, Outcome::Deployed { .. }), "{outcome:?}");
    test.complete_all();
}

#[test]
fn a_task_keeps_its_containers_and_a_failure_names_the_one_that_failed() {
    use TaskState::{Failed, Finished, Killed, Running};
    let mut test = with_agent();
    test.settle(vec![pod("/pod", json!({}))]);
    let task = test.place("/pod", 0, &[31_000]).remove(0);
    report_containers(&mut test, &task, Running, &[Finished, Running, Running, Running]);
    let numbers: Vec<u8> = test.task(&task).containers().iter().map(|report| report.number).collect();
    assert_eq!(numbers, [1, 2, 3], "it has no fourth container");
    assert!(test.state.service_ports.is_empty());
    report_containers(&mut test, &task, Failed, &[Finished, Killed, Failed]);
    assert_eq!(test.entry("/pod").failures[0].container.as_deref(), Some("proxy"));
    assert_eq!(State::restore(test.state.snapshot()).as_ref(), Ok(&test.state));
}

#[test]
fn an_app_and_a_pod_never_take_the_place_of_each_other() {
    let mut test = with_agent();
    test.settle(vec![pod("/pod", json!({})), app("/app", json!({}))]);
    for (changed, message) in [
        (app("/pod", json!({})), "Applications and Pods may not share the same id"),
        (pod("/app", json!({})), "Applications and Pods may not share the same id"),
        (app("/pod/app", json!({})), "Groups and Pods may not have the same identifier."),
    ] {
        let outcome = test.deploy(vec![changed]);
        let Outcome::Refused(RefusalReason::Invalid(found)) = &outcome else { panic!("{outcome:?}") };
        assert_eq!(found.list[0].message, message);
    }
}

#[test]
fn a_group_keeps_its_pods_unless_it_is_removed_and_a_rollback_restores_them() {
    let (mut test, group) = (with_agent(), GroupId::parse("/shop").unwrap());
    test.settle(vec![pod("/shop/pod", json!({})), app("/shop/app", json!({"instances": 1}))]);
    change_group(&mut test, GroupRequest::Scale { group: group.clone(), factor: 3.0 });
    assert_eq!([test.entry("/shop/pod").app.instances, test.entry("/shop/app").app.instances], [1, 3]);
    let definition = GroupDefinition { replaces_apps: true, ..GroupDefinition::of(group.clone()) };
    change_group(&mut test, GroupRequest::Put(vec![definition]));
    assert_eq!(test.state.apps.keys().collect::<Vec<_>>(), [&id("/shop/pod")]);
    let version = test.state.root_version;
    change_group(&mut test, GroupRequest::Remove { group: group.clone() });
    assert!(test.state.apps.is_empty());
    change_group(&mut test, GroupRequest::RollBack { group, version });
    assert!(test.entry("/shop/pod").app.is_pod());
}

#[test]
fn nothing_waits_for_a_pod_and_its_deployment_knows_it_after_its_removal() {
    let mut test = with_agent();
    test.deploy(vec![
        pod("/shop/pod", json!({})),
        app("/web", json!({"dependencies": ["/shop", "/shop/pod"]})),
    ]);
    let started = test.state.deployment_of(&id("/web")).unwrap();
    assert_eq!(started.steps.len(), 2, "both are created, and then both are scaled");
    assert!(started.is_pod(&id("/shop/pod")) && !started.is_pod(&id("/web")));
    test.place("/shop/pod", 0, &[31_000]);
    let removal = Deploy { force: true, remove: vec![id("/shop/pod")], ..test.change(Vec::new()) };
    test.run(Command::Deploy(removal));
    assert!(test.state.deployment_of(&id("/shop/pod")).unwrap().is_pod(&id("/shop/pod")));
}
