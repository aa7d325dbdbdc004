//! Tests of deployments: locks, steps, cancellation, reversal.

use super::*;

fn current(test: &TestState) -> Vec<usize> {
    test.state.deployments.values().map(|deployment| deployment.current_step).collect()
}

#[test]
fn a_locked_app_is_refused_with_every_deployment_that_holds_it() {
    let mut test = TestState::new(0);
    test.deploy(vec![app("/a", json!({}))]);
    test.deploy(vec![app("/b", json!({}))]);
    let both = vec![app("/a", json!({"instances": 9})), app("/b", json!({"instances": 9}))];
    let locked = Outcome::Refused(RefusalReason::Locked(vec![deployment(1), deployment(2)]));
    assert_eq!(test.deploy(both), locked);
    assert_eq!(test.state.locks[&id("/a")].deployment, deployment(1));
    let unchanged = test.deploy(vec![app("/a", json!({}))]);
    assert!(matches!(unchanged, Outcome::Deployed { .. }), "nothing to do, nothing to lock");
}

#[test]
fn force_cancels_only_conflicting_deployments() {
    let mut test = TestState::new(0);
    test.deploy(vec![app("/a", json!({}))]);
    test.deploy(vec![app("/b", json!({}))]);
    let forced = Deploy { force: true, ..test.change(vec![app("/a", json!({"cmd": "new"}))]) };
    test.run(Command::Deploy(forced));
    let cancelled: Vec<_> = test
        .events
        .iter()
        .filter_map(|event| match event {
            Event::DeploymentCancelled { deployment, by } => Some((deployment.id, *by)),
            _ => None,
        })
        .collect();
    assert_eq!(cancelled, [(deployment(1), Some(deployment(3)))]);
    assert!(test.state.deployments.keys().copied().eq([deployment(2), deployment(3)]));
}

#[test]
fn steps_follow_each_other_and_only_the_current_one_can_be_completed() {
    let mut test = TestState::new(0);
    test.deploy(vec![app("/a", json!({})), app("/b", json!({"dependencies": ["/a"]}))]);
    let complete = |step| Command::CompleteStep { id: deployment(1), step };
    test.run(complete(0));
    test.run(complete(2));
    assert_eq!((current(&test), test.events.len()), (vec![1], 0));
    test.run(complete(1));
    assert_eq!(current(&test), [2]);
    assert!(matches!(&test.events[..], [Event::StepDone { .. }, Event::StepStarted { .. }]));
    test.run(complete(2));
    assert!(matches!(&test.events[..], [Event::StepDone { .. }, Event::DeploymentDone { .. }]));
    assert!(test.state.deployments.is_empty());
    assert_eq!(test.run(complete(3)), Outcome::Done);
}

#[test]
fn cancelling_leaves_everything_as_it_is() {
    let mut test = TestState::new(0);
    test.deploy(vec![app("/a", json!({}))]);
    let cancel = Command::CancelDeployment { id: deployment(1) };
    assert_eq!(test.run(cancel.clone()), Outcome::Done);
    assert!(matches!(&test.events[..], [Event::DeploymentCancelled { by: None, .. }]));
    assert!(test.state.deployments.is_empty() && test.state.app(&id("/a")).is_some());
    assert_eq!(test.run(cancel), Outcome::Refused(RefusalReason::NoDeployment(deployment(1))));
}

#[test]
fn a_revert_puts_the_originals_back_and_leaves_later_changes() {
    let mut test = TestState::new(0);
    test.settle(vec![app("/old", json!({})), app("/gone", json!({})), app("/same", json!({}))]);
    let put = vec![app("/old", json!({"cmd": "new"})), app("/new", json!({}))];
    let change = Deploy { remove: vec![id("/gone")], restart: vec![id("/same")], ..test.change(put) };
    test.run(Command::Deploy(change.clone()));
    test.deploy(vec![app("/later", json!({}))]);
    let revert = Command::RevertDeployment { id: change.id, deployment: deployment(50) };
    assert!(matches!(test.run(revert.clone()), Outcome::Deployed { .. }));
    assert_eq!(test.entry("/old").app.cmd.as_deref(), Some("sleep 1000"));
    assert_eq!(test.entry("/old").app.version, test.state.root_version, "a new version of the old content");
    assert!(test.state.app(&id("/new")).is_none() && test.state.app(&id("/gone")).is_some());
    assert!(test.state.app(&id("/later")).is_some());
    assert!(
        matches!(&test.events[0], Event::DeploymentCancelled { by: Some(by), .. } if *by == deployment(50))
    );
    assert_eq!(test.run(revert), Outcome::Refused(RefusalReason::NoDeployment(change.id)));
}

#[test]
fn a_revert_that_is_not_possible_changes_nothing() {
    let (mut test, _) = TestState::with_running(app("/a", json!({"instances": 1})));
    let remove = Deploy { remove: vec![id("/a")], ..test.change(vec![]) };
    test.run(Command::Deploy(remove.clone()));
    test.deploy(vec![app("/a/b", json!({}))]);
    let revert = Command::RevertDeployment { id: remove.id, deployment: deployment(50) };
    assert!(matches!(test.run(revert), Outcome::Refused(RefusalReason::Invalid(_))));
    assert!(test.state.deployments.contains_key(&remove.id) && test.events.is_empty());
}

#[test]
fn a_deployment_names_only_victims_that_exist() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({"instances": 2})));
    let unknown = TaskId { incarnation: 9, ..tasks[0].clone() };
    let kill = vec![unknown, tasks[1].clone()];
    let scale = Deploy { kill, ..test.change(vec![app("/web", json!({"instances": 1}))]) };
    let running = scale.id;
    test.run(Command::Deploy(scale));
    assert_eq!(test.state.deployments[&running].kill[..], tasks[1..]);
}

/// Returns a cluster in which these apps have two tasks each.
fn with_apps(paths: &[&str]) -> TestState {
    let mut test = TestState::new(1);
    for (path, port) in paths.iter().zip((31_000u16..).step_by(10)) {
        test.settle(vec![app(path, json!({"instances": 2}))]);
        let tasks = test.place(path, 0, &[port, port + 1]);
        tasks.iter().for_each(|task| test.report_state(task, TaskState::Running));
    }
    test
}

/// Returns a new definition for each of these apps.
fn changed(paths: &[&str], command: &str) -> Vec<App> {
    paths.iter().map(|path| app(path, json!({"instances": 2, "cmd": command}))).collect()
}

/// Applies a forced change, and returns its deployment.
fn force(test: &mut TestState, put: Vec<App>) -> DeploymentId {
    let forced = Deploy { force: true, ..test.change(put) };
    let id = forced.id;
    assert!(matches!(test.run(Command::Deploy(forced)), Outcome::Deployed { .. }));
    assert_eq!(broken_invariants(&test.state), [""; 0]);
    id
}

/// Returns the remainder of a cancelled deployment. Only such a deployment has an id that `apply` has generated.
fn remainder(test: &TestState) -> Option<Arc<Deployment>> {
    test.state.deployments.values().find(|one| one.id.0.get_version_num() == 1).cloned()
}

fn is_replacing(test: &TestState, path: &str) -> bool {
    matches!(test.state.phase(&id(path)), AppPhase::Changing(ActionKind::RestartApplication, _))
}

#[test]
fn the_other_apps_of_a_cancelled_deployment_go_on_when_the_forced_change_has_ended() {
    let mut test = with_apps(&["/a", "/b"]);
    test.deploy(changed(&["/a", "/b"], "new"));
    let cancelled = test.state.deployments.values().next().unwrap().clone();
    let forced = force(&mut test, changed(&["/a"], "correction"));
    let found = remainder(&test).expect("/b is left");
    let apps = |deployment: &Deployment| -> Vec<AppId> {
        let of_actions = deployment.actions().map(|action| &action.app);
        let of_releases = deployment.releases.iter().map(|release| &release.app);
        of_actions
            .chain(of_releases)
            .chain(deployment.originals.iter().map(|(app, _)| app))
            .cloned()
            .collect()
    };
    assert_eq!(apps(&found), vec![id("/b"); 3]);
    assert_eq!((found.version, &found.after[..]), (cancelled.version, &[forced][..]));
    assert!(!is_replacing(&test, "/b") && is_replacing(&test, "/a"));
    assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>()).as_ref(), Ok(&test.state));
    test.run(Command::CompleteStep { id: forced, step: 0 });
    let begins =
        |event: &Event| matches!(event, Event::StepStarted { deployment } if deployment.id == found.id);
    assert!(test.events.iter().any(begins) && is_replacing(&test, "/b"));
    test.run(Command::CompleteStep { id: found.id, step: 0 });
    assert!(test.state.deployments.is_empty());
}

/// Masters of 0.2 leave the old tasks to the new definition, and all must agree.
#[test]
fn the_other_apps_of_a_cancelled_deployment_stay_as_they_are_while_a_master_is_older() {
    let mut test = with_apps(&["/a", "/b"]);
    test.add_master(Some("0.2.0"));
    test.deploy(changed(&["/a", "/b"], "new"));
    let forced = force(&mut test, changed(&["/a"], "correction"));
    assert!(test.state.deployments.keys().eq([&forced]));
    assert!(test.state.keeps_old_definition(test.entry("/b")));
}

#[test]
fn an_app_that_has_stopped_the_cancelled_deployment_waits_for_a_person() {
    for (failed, is_stopped) in [("/a", false), ("/b", true)] {
        let mut test = with_apps(&["/a", "/b"]);
        test.deploy(changed(&["/a", "/b"], "new"));
        let old = test.tasks(failed);
        let new = test.place(failed, 0, &[31_100]).into_iter().find(|task| !old.contains(task));
        test.report_state(&new.expect("a new task"), TaskState::Failed);
        assert!(test.state.deployments.values().all(|deployment| deployment.is_stopped()));
        let forced = force(&mut test, changed(&["/a"], "correction"));
        let found = remainder(&test).expect("/b is left").id;
        assert_eq!(test.state.deployments[&found].is_stopped(), is_stopped, "{failed}");
        test.run(Command::CompleteStep { id: forced, step: 0 });
        assert_eq!(is_replacing(&test, "/b"), !is_stopped, "{failed}");
        test.run(Command::RevertDeployment { id: found, deployment: deployment(50) });
        let commands = ["/a", "/b"].map(|path| test.entry(path).app.cmd.clone().unwrap());
        assert_eq!(commands, ["correction", "sleep 1000"], "{failed}");
    }
}

/// `clusterctl` tries a release again as soon as the change is accepted.
#[test]
fn a_stopped_deployment_that_is_tried_again_still_waits_for_the_forced_change() {
    let mut test = with_apps(&["/a", "/b"]);
    test.deploy(changed(&["/a", "/b"], "new"));
    let old = test.tasks("/b");
    let new = test.place("/b", 0, &[31_100]).into_iter().find(|task| !old.contains(task));
    test.report_state(&new.expect("a new task"), TaskState::Failed);
    let forced = force(&mut test, changed(&["/a"], "correction"));
    let found = remainder(&test).expect("/b is left").id;
    assert_eq!(test.run(Command::RetryDeployment { id: found }), Outcome::Done);
    assert!(!is_replacing(&test, "/b"));
    test.run(Command::CompleteStep { id: forced, step: 0 });
    assert!(is_replacing(&test, "/b"));
}

#[test]
fn a_deployment_waits_for_the_one_that_takes_the_place_of_the_awaited_one() {
    let mut test = with_apps(&["/a", "/b"]);
    test.deploy(changed(&["/a", "/b"], "new"));
    force(&mut test, changed(&["/a"], "second"));
    let found = remainder(&test).expect("/b is left").id;
    let awaited = |test: &TestState| test.state.deployments[&found].after.to_vec();
    let third = force(&mut test, changed(&["/a"], "third"));
    assert_eq!(awaited(&test), [third]);
    test.run(Command::RevertDeployment { id: third, deployment: deployment(50) });
    let restored = test.entry("/a").app.cmd.as_deref();
    assert_eq!((awaited(&test), restored), (vec![deployment(50)], Some("sleep 1000")));
    assert_eq!(test.run(Command::CancelDeployment { id: deployment(50) }), Outcome::Done);
    assert!(awaited(&test).is_empty() && is_replacing(&test, "/b"));
}

#[test]
fn a_deployment_waits_for_all_forced_changes_and_for_their_remainders() {
    let mut test = with_apps(&["/a", "/b", "/c", "/d"]);
    test.deploy(changed(&["/a", "/b", "/c", "/d"], "new"));
    let first = force(&mut test, changed(&["/a", "/b"], "second"));
    let second = force(&mut test, changed(&["/c"], "second"));
    let found = remainder(&test).expect("/d is left").id;
    let awaited = |test: &TestState| test.state.deployments[&found].after.to_vec();
    assert_eq!(awaited(&test), [first, second]);
    test.run(Command::CompleteStep { id: second, step: 0 });
    assert_eq!(awaited(&test), [first]);
    let third = force(&mut test, changed(&["/a"], "third"));
    let [left] = awaited(&test)[..] else { panic!("{:?}", awaited(&test)) };
    assert_eq!(test.state.deployments[&left].after[..], [third], "/b is left");
    test.run(Command::CompleteStep { id: third, step: 0 });
    assert!(is_replacing(&test, "/b") && !is_replacing(&test, "/d"));
    test.run(Command::CompleteStep { id: left, step: 0 });
    assert!(is_replacing(&test, "/d"));
}

#[test]
fn a_cancelled_deployment_does_not_go_on_if_it_has_nothing_left_to_replace() {
    let mut test = with_apps(&["/a", "/b"]);
    let depending =
        |command: &str| vec![app("/a", json!({"instances": 2, "cmd": command, "dependencies": ["/b"]}))];
    let put = [depending("new"), changed(&["/b"], "new"), vec![app("/c", json!({}))]].concat();
    test.deploy(put);
    let cancelled = test.state.deployments.values().next().unwrap().clone();
    test.run(Command::CompleteStep { id: cancelled.id, step: cancelled.current_step });
    force(&mut test, depending("correction"));
    assert_eq!(remainder(&test), None, "the step of the others is complete");
    test.complete_all();
    test.deploy([changed(&["/a"], "newer"), vec![app("/d", json!({}))]].concat());
    force(&mut test, changed(&["/a"], "newest"));
    assert_eq!(remainder(&test), None, "tasks of a new app are started in any case");
    test.complete_all();
    test.settle(vec![app("/off", json!({"instances": 0}))]);
    test.deploy(changed(&["/a", "/off"], "next"));
    force(&mut test, changed(&["/a"], "last"));
    assert_eq!(remainder(&test), None, "the app had no tasks that could be kept");
}

#[test]
fn a_deployment_waits_for_a_limited_number_of_forced_changes() {
    let paths: Vec<String> = (0..18).map(|number| format!("/a{number}")).collect();
    let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
    let mut test = with_apps(&paths);
    test.deploy(changed(&paths, "new"));
    for path in &paths[1..] {
        force(&mut test, changed(&[*path], "correction"));
    }
    assert_eq!(remainder(&test).expect("the first app is left").after.len(), 16);
    test.complete_all();
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}

/// Its next task would be the first one of a definition that may not work.
#[test]
fn an_app_whose_last_old_task_is_ending_keeps_its_stable_definition_too() {
    let mut test = with_apps(&["/a", "/b"]);
    test.deploy(changed(&["/a", "/b"], "new"));
    test.run(Command::Decommission { tasks: test.tasks("/b"), reason: KillReason::Outdated });
    force(&mut test, changed(&["/a"], "correction"));
    let entry = test.entry("/b");
    assert_ne!(entry.stable_version, Some(entry.app.version));
    assert_eq!(Some(test.state.allowed_placements(entry).definition.version), entry.stable_version);
}

#[test]
fn canaries_of_a_cancelled_deployment_still_have_to_be_promoted() {
    let mut test = with_apps(&["/a", "/b"]);
    let strategy = json!({"maximumOverCapacity": 0, "minimumHealthCapacity": 1, "canary": 1});
    let canary = app("/b", json!({"instances": 2, "cmd": "new", "upgradeStrategy": strategy}));
    test.deploy([changed(&["/a"], "new"), vec![canary]].concat());
    force(&mut test, changed(&["/a"], "correction"));
    assert!(remainder(&test).expect("/b is left").has_canaries(&id("/b")));
}
