//! Tests of what versions record about their tasks: pinned images, the `HEALTHCHECK` of images, and what a rollback cannot restore.

use spec::task::image::{ImageHashes, ImageHealth, TaskImage};

use super::*;
use crate::testing::fixture::job;

pub(super) fn shop(mut fields: Value) -> App {
    fields["container"] = json!({"type": "DOCKER", "docker": {"image": "shop:latest", "forcePullImage": true,
        "privileged": false, "parameters": []}, "volumes": []});
    fields["instances"] = json!(1);
    app("/web", fields)
}

/// Reports that a task runs the image with this id.
pub(super) fn report_image(test: &mut TestState, task: &TaskId, id: &str, health: Option<ImageHealth>) {
    let image =
        TaskImage { hashes: ImageHashes { id: id.to_owned(), digest: None }, health, anonymous_volume: None };
    let report = test.task_report(task, test.task(task).seq + 1, TaskState::Running);
    test.report(TaskReport { image: Some(Box::new(image)), ..report });
}

fn cluster() -> TestState {
    let mut test = TestState::new(0);
    test.run(Command::RegisterAgent { id: None, info: info_with_disk() });
    test
}

/// Places one more task of `/web`.
fn place(test: &mut TestState) -> TaskId {
    let before = test.tasks("/web");
    let all = test.place("/web", 0, &[31_000 + test.state.index as u16]);
    all.into_iter().find(|task| !before.contains(task)).expect("a new task")
}

/// Returns a cluster in which the app has served with the image `good`, and its task.
fn serving(app: App, health: Option<ImageHealth>) -> (TestState, TaskId) {
    let mut test = cluster();
    test.settle(vec![app]);
    let task = place(&mut test);
    report_image(&mut test, &task, "good", health);
    test.advance(60_000);
    (test, task)
}

fn restart(test: &mut TestState) {
    let change = Deploy { restart: vec![id("/web")], ..test.change(Vec::new()) };
    assert!(matches!(test.run(Command::Deploy(change)), Outcome::Deployed { .. }));
}

fn end(test: &mut TestState, task: &TaskId) {
    test.run(Command::Decommission { tasks: vec![task.clone()], reason: KillReason::Outdated });
    test.report_state(task, TaskState::Killed);
}

fn revert(test: &mut TestState) {
    let stopped = test.state.deployments.values().find(|one| one.is_stopped()).expect("it is stopped").id;
    let outcome = test.run(Command::RevertDeployment { id: stopped, deployment: deployment(99) });
    assert!(matches!(outcome, Outcome::Deployed { .. }), "{outcome:?}");
}

fn pinned(test: &TestState) -> Option<String> {
    test.state.pinned_image_of(&test.entry("/web").app).map(|pin| pin.hashes.id)
}

#[test]
fn a_reverted_restart_brings_the_image_back_whether_or_not_old_tasks_are_left() {
    for is_old_left in [true, false] {
        let (mut test, old) = serving(shop(json!({})), None);
        restart(&mut test);
        assert_eq!(pinned(&test), None, "a restart resolves the tag again");
        if !is_old_left {
            end(&mut test, &old);
        }
        let new = place(&mut test);
        report_image(&mut test, &new, "broken", None);
        test.report_state(&new, TaskState::Failed);
        revert(&mut test);
        assert_eq!(pinned(&test).as_deref(), Some("good"), "{is_old_left}");
        if !is_old_left {
            let next = place(&mut test);
            test.report_state(&next, TaskState::Failed);
            assert_eq!(pinned(&test).as_deref(), Some("good"), "a failure does not lead to the broken build");
        }
        assert_eq!(
            State::restore(test.state.snapshot().collect::<Vec<_>>().iter()).as_ref(),
            Ok(&test.state)
        );
    }
}

#[test]
fn a_rollback_goes_back_to_the_version_before_a_restart_only_if_its_image_differs() {
    for (image, has_target) in [("newer", true), ("good", false)] {
        let (mut test, old) = serving(shop(json!({})), None);
        let first = App::clone(&test.entry("/web").app);
        restart(&mut test);
        let new = place(&mut test);
        report_image(&mut test, &new, image, None);
        end(&mut test, &old);
        test.complete_all();
        assert_eq!(test.rollback_target(), has_target.then_some(first.version));
        test.deploy(vec![first]);
        assert_eq!(pinned(&test).as_deref(), Some("good"));
        assert_eq!(test.task(&new).is_outdated(&test.entry("/web").app), has_target);
    }
}

#[test]
fn scaling_and_failures_keep_the_image_and_a_change_resolves_it_again() {
    let (mut test, task) = serving(shop(json!({})), None);
    test.settle(vec![App { instances: 2, ..shop(json!({})) }]);
    test.report_state(&task, TaskState::Failed);
    let next = place(&mut test);
    assert_eq!(test.state.pinned_image(test.task(&next)).map(|pin| pin.hashes.id).as_deref(), Some("good"));
    test.deploy(vec![shop(json!({"mem": 64}))]);
    assert_eq!(pinned(&test), None);
}

#[test]
fn an_image_that_has_never_worked_is_not_kept() {
    let mut test = cluster();
    test.settle(vec![shop(json!({}))]);
    let task = place(&mut test);
    report_image(&mut test, &task, "broken", None);
    assert_eq!(pinned(&test).as_deref(), Some("broken"));
    test.report_state(&task, TaskState::Failed);
    assert_eq!(pinned(&test), None);
}

#[test]
fn each_run_of_a_job_pins_its_own_image() {
    let mut test = cluster();
    let run = json!({"docker": {"image": "report:latest"}, "restart": {"policy": "ON_FAILURE"}});
    test.run_job(JobCommand::Create { job: job("report", json!({}), run) });
    let first = test.start("report");
    let task = test.place_run(&first);
    report_image(&mut test, &task, "monday", None);
    test.report_state(&task, TaskState::Failed);
    test.advance(60_000);
    let second = test.start("report");
    let pins = [first, second].map(|run| {
        let task = test.place_run(&run);
        test.state.pinned_image(test.task(&task)).map(|pin| pin.hashes.id)
    });
    assert_eq!(pins, [Some("monday".to_owned()), None]);
    assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>().iter()).as_ref(), Ok(&test.state));
}

#[test]
fn a_revert_names_changed_secrets_and_artifacts_without_a_checksum() {
    let artifact = |sha256: Option<&str>| json!({"uri": "http://files/a.tgz", "extract": true, "executable": false, "cache": false, "sha256": sha256});
    let secrets = json!({"a": {"source": "old"}, "b": {"source": "new"}});
    let (mut test, _) =
        serving(shop(json!({"secrets": secrets, "fetch": [artifact(Some("ab")), artifact(None)]})), None);
    let now = Timestamp::from_millis(test.at);
    for (name, changed_at) in [("old", Timestamp::default()), ("new", now)] {
        test.state.access.secrets.insert(
            name.into(),
            Arc::new(SecretRecord { sealed: vec![1], changed_at, ..Default::default() }),
        );
    }
    restart(&mut test);
    let new = place(&mut test);
    test.report_state(&new, TaskState::Failed);
    assert_eq!(test.state.unrestored(test.entry("/web")), []);
    revert(&mut test);
    assert_eq!(
        test.state.unrestored(test.entry("/web")),
        [Unrestored::Secret("new", now), Unrestored::Artifact(1)]
    );
}

#[test]
fn the_check_of_an_image_holds_up_a_release_only_if_the_old_tasks_passed_it() {
    let failed = || Some(ImageHealth::Unhealthy("exit status 1".to_owned()));
    let off = json!({"upgradeStrategy": {"maximumOverCapacity": 0, "minimumHealthCapacity": 1, "imageHealthCheck": false}});
    for (old, fields, is_awaited) in [
        (Some(ImageHealth::Healthy), json!({}), true),
        (Some(ImageHealth::Healthy), off, false),
        (failed(), json!({}), false),
        (None, json!({}), false),
    ] {
        let (mut test, old_task) = serving(shop(json!({})), old);
        assert!(test.task(&old_task).is_serving(), "outside of a release the check has no effect");
        test.deploy(vec![App { mem: 64.0, ..shop(fields) }]);
        let new = place(&mut test);
        report_image(&mut test, &new, "new", Some(ImageHealth::Starting(None)));
        assert_eq!(test.task(&new).is_serving(), !is_awaited);
        report_image(&mut test, &new, "new", failed());
        assert_eq!(test.task(&new).image_check == ImageCheck::Failed, is_awaited);
        report_image(&mut test, &new, "new", Some(ImageHealth::Healthy));
        assert!(test.task(&new).is_serving());
    }
}

#[test]
fn a_task_that_finishes_before_it_is_reported_running_counts_as_ended() {
    let mut test = TestState::with_settled(1, vec![app("/short", json!({}))]);
    let task = test.place("/short", 0, &[31_000]).remove(0);
    test.report_state(&task, TaskState::Finished);
    assert_eq!(test.events.iter().find_map(Event::ended_task).map(|ended| &ended.id), Some(&task));
}
