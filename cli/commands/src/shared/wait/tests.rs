//! Tests of how a wait ends, from the states of a deployment and its apps.

use super::*;
use crate::shared::testing::{V1, V2, V3, typed};

/// Returns an app whose running tasks have run for long enough.
fn app(instances: u64, running: u64, version: &str) -> Option<ListedApp> {
    Some(typed!({"instances": instances, "tasksRunning": running, "version": version, "healthChecks": [],
            "proven": running >= instances}))
}

/// Returns an app whose running tasks have begun a moment ago.
fn young(instances: u64, running: u64) -> ListedApp {
    let mut app = app(instances, running, V2).unwrap();
    app.proven = Some(false);
    app
}

fn look(app: Option<ListedApp>) -> DeploymentStatus {
    DeploymentStatus {
        running: false,
        waits: Vec::new(),
        created: Vec::new(),
        has_reversal: false,
        remainder: None,
        other_deployment: None,
        ended_well: None,
        apps: vec![("/a".to_owned(), app)],
    }
}

fn watch(answer: &DeploymentResult) -> DeploymentWatch {
    let change = AcceptedChange::update(answer, ["a/"]);
    DeploymentWatch {
        deployment: "d".to_owned(),
        change,
        failures: FailuresByApp::default(),
        failures_max: 2,
        was_running: false,
        created: Vec::new(),
        known_failures: None,
        late_failure: None,
    }
}

fn judged(look: DeploymentStatus) -> Option<WaitResult> {
    watch(&typed!({"deploymentId": "d", "version": V2})).evaluate(look, Instant::now())
}

#[test]
fn the_result_of_a_deployment_follows_from_the_app() {
    assert_eq!(judged(look(app(2, 2, V2))), Some(WaitResult::Complete));
    let mut partial = watch(&typed!({"deploymentId": "d", "version": V2}));
    let now = Instant::now();
    assert_eq!(partial.evaluate(look(app(2, 1, V2)), now), None, "the task may start elsewhere");
    assert_eq!(
        partial.evaluate(look(app(2, 1, V2)), now + RECOVERY_MAX),
        Some(WaitResult::Incomplete),
        "stopped half way, or ends by itself"
    );
    assert_eq!(judged(look(app(2, 2, V1))), Some(WaitResult::Unchanged));
    assert_eq!(judged(DeploymentStatus { running: true, ..look(app(2, 2, V2)) }), None);
}

#[test]
fn agents_without_room_do_not_fail_an_app_on_every_agent() {
    let after_recovery = |running: u64, outdated: u32, without_room: Option<u32>| {
        let mut app = young(3, running);
        (app.tasks_outdated, app.agents_without_room) = (Some(outdated), without_room);
        let (mut watch, now) = (watch(&typed!({"deploymentId": "d", "version": V2})), Instant::now());
        [now, now + RECOVERY_MAX].into_iter().find_map(|at| watch.evaluate(look(Some(app.clone())), at))
    };
    assert_eq!(after_recovery(2, 0, Some(1)), None, "the others are still watched");
    assert_eq!(after_recovery(3, 1, Some(1)), None, "that agent keeps its old task");
    assert_eq!(after_recovery(3, 1, None), Some(WaitResult::Cancelled));
    assert_eq!(after_recovery(0, 0, Some(3)), Some(WaitResult::Incomplete));
}

/// The apps show only the newer change then, whatever has become of the first one.
#[test]
fn the_end_of_a_deployment_that_another_has_followed_is_told_by_its_event() {
    let change = AcceptedChange::update(&typed!({"deploymentId": "d", "version": V2}), ["a/"]);
    let mut failed = app(2, 1, V3).unwrap();
    failed.last_failure = typed!({"timestamp": V3, "version": V2});
    for (now, end) in [
        (app(2, 2, V3), WaitResult::Replaced),
        (None, WaitResult::Replaced),
        (Some(failed), WaitResult::Reverted),
    ] {
        let ended = |ended_well| DeploymentStatus { ended_well, ..look(now.clone()) };
        assert!(ended(None).needs_event(&change));
        assert_eq!(judged(ended(Some(true))), Some(WaitResult::Followed));
        assert_eq!(judged(ended(Some(false))), Some(end));
        assert_eq!(judged(ended(None)), Some(WaitResult::Unknown));
    }
    assert!(!look(app(2, 1, V2)).needs_event(&change), "no other change has followed");
    assert!(!DeploymentStatus { running: true, ..look(app(2, 2, V3)) }.needs_event(&change));
    // Its tasks had failed since, and the newer change corrects that.
    let mut broken = watch(&typed!({"deploymentId": "d", "version": V2}));
    assert_eq!(broken.evaluate(look(app(2, 1, V2)), Instant::now()), None);
    let corrected = DeploymentStatus { ended_well: Some(true), ..look(app(2, 2, V3)) };
    assert_eq!(broken.evaluate(corrected, Instant::now()), Some(WaitResult::Incomplete));
    // All tasks run again before the newer change.
    let mut recovered = watch(&typed!({"deploymentId": "d", "version": V2}));
    for running in [1, 2] {
        assert_eq!(recovered.evaluate(look(Some(young(2, running))), Instant::now()), None);
    }
    let followed = DeploymentStatus { ended_well: Some(true), ..look(app(2, 2, V3)) };
    assert_eq!(recovered.evaluate(followed, Instant::now()), Some(WaitResult::Followed));
}

#[test]
fn an_earlier_deployment_of_the_app_is_waited_for() {
    let mut watch = watch(&typed!({"deploymentId": "d", "version": V2}));
    let earlier = DeploymentStatus { other_deployment: Some("e".to_owned()), ..look(app(2, 1, V1)) };
    assert_eq!(watch.evaluate(earlier, Instant::now()), None);
    assert_eq!(watch.deployment, "e");
}

#[test]
fn the_other_apps_are_waited_for_when_another_change_takes_over_some() {
    let mut watch = watch(&typed!({"deploymentId": "d", "version": V2}));
    let cancelled = DeploymentStatus { remainder: Some("e".to_owned()), ..look(app(2, 1, V3)) };
    assert_eq!(watch.evaluate(cancelled, Instant::now()), None);
    assert_eq!(watch.deployment, "e");
    let ended = DeploymentStatus { ended_well: Some(true), ..look(app(2, 2, V3)) };
    assert_eq!(watch.evaluate(ended, Instant::now()), Some(WaitResult::Followed));
}

/// Releases of later changes are the business of other clients, and so are other apps of the same deployment.
#[test]
fn only_earlier_releases_that_an_app_of_the_change_has_stopped_are_tried_again() {
    let change = AcceptedChange::update(&typed!({"deploymentId": "d", "version": V2}), ["a/"]);
    let stopped = |version: &str, app: &str, cause: &str, needs_person: bool| {
        let wait = serde_json::json!({"app": app, "cause": cause, "needsPerson": needs_person});
        let listed: Vec<_> =
            typed!([{"id": "e", "version": version, "affectedApps": ["/a", "/b"], "waits": [wait]}]);
        !change.stopped_before(&listed).is_empty()
    };
    assert!(stopped(V1, "/a", "failure", true));
    assert!(!stopped(V1, "/a", "failure", false), "it rolls back by itself");
    assert!(!stopped(V1, "/a", "promotion", true) && !stopped(V1, "/b", "failure", true));
    assert!(!stopped(V3, "/a", "failure", true));
}

#[test]
fn a_removal_is_complete_when_the_app_is_gone() {
    let removal = AcceptedChange::removal(&typed!({"deploymentId": "d"}), "a/");
    assert_eq!(removal.apps, ["/a"]);
    assert!(look(None).is_complete(&removal));
    assert!(!look(app(1, 1, V2)).is_complete(&removal));
}

#[test]
fn a_change_of_a_group_is_complete_when_some_apps_run_and_others_are_gone() {
    let answer = typed!({"deploymentId": "d", "version": V2});
    let of_many = |removed: &[&str]| {
        let removed = removed.iter().map(|app| (*app).to_owned()).collect();
        AcceptedChange::of_many(&answer, "/g".to_owned(), vec!["/a".to_owned()], removed)
    };
    let change = of_many(&["/b"]);
    assert_eq!(
        (&change.apps[..], change.subject().as_str()),
        (&["/a".to_owned(), "/b".to_owned()][..], "/g")
    );
    let both = |other: Option<ListedApp>| DeploymentStatus {
        apps: vec![("/a".to_owned(), app(1, 1, V2)), ("/b".to_owned(), other)],
        ..look(None)
    };
    assert!(both(None).is_complete(&change) && !both(None).is_unchanged(&change));
    assert!(!both(app(1, 1, V1)).is_complete(&change));
    assert!(!both(None).is_complete(&of_many(&[])), "another client has removed it");
    let nothing = AcceptedChange::of_many(&answer, "/g".to_owned(), Vec::new(), Vec::new());
    let status = DeploymentStatus { apps: Vec::new(), ..look(None) };
    assert!(status.is_complete(&nothing) && status.is_unchanged(&nothing));
}

#[test]
fn only_failures_of_the_change_count() {
    let failed = |at: u64, version: &str| DeploymentStatus {
        running: true,
        ..look(Some(
            typed!({"version": V2, "lastFailure": {"timestamp": Timestamp::from_millis(at), "version": version}}),
        ))
    };
    let now = Instant::now();
    let mut old = watch(&typed!({"deploymentId": "d", "version": V2}));
    assert_eq!(old.evaluate(failed(10, V1), now), None, "an old failure");
    assert_eq!(old.evaluate(failed(20, V2), now), None);
    assert_eq!(old.evaluate(failed(20, V2), now), None, "the same one again");
    assert_eq!(old.evaluate(failed(25, V1), now), None, "a task that is not replaced yet");
    let end = |is_new| Some(WaitResult::Failing { app: "/a".to_owned(), failures: 2, is_new });
    assert_eq!(old.evaluate(failed(30, V2), now), end(false));
    let created = DeploymentStatus { created: vec!["/a".to_owned()], ..failed(40, V1) };
    assert_eq!(old.evaluate(created, now), end(true), "to cancel the deployment would remove the app");
    let mut fast = watch(&typed!({"deploymentId": "d", "version": V2}));
    assert_eq!(fast.evaluate(failed(10, V2), now), None, "failed before the first poll");
    assert!(fast.evaluate(failed(20, V2), now).is_some());
}

/// A deployment that replaces no serving tasks is over as soon as the new ones run.
#[test]
fn tasks_have_to_run_for_long_enough_after_the_end_of_the_deployment() {
    let failed = |at: u64, left: u64| {
        let mut app = young(2, left);
        app.last_failure = typed!({"timestamp": Timestamp::from_millis(at), "version": V2});
        look(Some(app))
    };
    let at = |seconds: u64, start: Instant| start + Duration::from_secs(seconds);
    let (now, change) = (Instant::now(), typed!({"deploymentId": "d", "version": V2}));
    let (running, proven) = (|| look(Some(young(2, 2))), || look(app(2, 2, V2)));
    let mut lasting = watch(&change);
    assert_eq!(lasting.evaluate(running(), now), None);
    assert_eq!(lasting.evaluate(running(), at(60, now)), None, "the masters decide when it is long enough");
    assert_eq!(lasting.evaluate(proven(), at(60, now)), Some(WaitResult::Complete));
    let unstable = Some(WaitResult::Unstable { app: "/a".to_owned() });
    for left in [1, 2] {
        let mut failing = watch(&change);
        assert_eq!(failing.evaluate(running(), now), None);
        assert_eq!(failing.evaluate(failed(10, left), at(1, now)), None, "it may run elsewhere");
        assert_eq!(failing.evaluate(failed(20, left), at(11, now)), unstable, "{left} are left");
    }
    let mut broken = watch(&change);
    assert_eq!(broken.evaluate(failed(10, 0), now), None);
    assert_eq!(broken.evaluate(failed(20, 0), at(1, now)), Some(WaitResult::Incomplete), "fails everywhere");
    // One machine of several is broken.
    let mut recovering = watch(&change);
    assert_eq!(recovering.evaluate(failed(10, 1), now), None);
    assert_eq!(recovering.evaluate(failed(20, 1), at(1, now)), None);
    assert_eq!(recovering.evaluate(failed(20, 2), at(4, now)), None);
    assert_eq!(recovering.evaluate(proven(), at(9, now)), Some(WaitResult::Complete));
    // Serving tasks may have been replaced in the same deployment, and these are new.
    let mut release = watch(&change);
    assert_eq!(release.evaluate(DeploymentStatus { running: true, ..running() }, now), None);
    assert_eq!(release.evaluate(running(), now), None);
    assert_eq!(release.evaluate(proven(), now), Some(WaitResult::Complete));
}

/// The same file is deployed again after a failure, for example.
#[test]
fn an_app_that_has_this_definition_already_has_to_run_well_too() {
    let mut watch = watch(&typed!({"deploymentId": "d", "version": V3}));
    assert_eq!(watch.evaluate(look(Some(young(1, 1))), Instant::now()), None);
    assert_eq!(watch.evaluate(look(app(1, 1, V2)), Instant::now()), Some(WaitResult::Unchanged));
}

/// After a cancellation with `--force` the change of the definition stays.
#[test]
fn a_deployment_that_leaves_outdated_tasks_was_cancelled() {
    let mut left = young(2, 2);
    left.tasks_outdated = Some(1);
    assert_eq!(judged(look(Some(left))), Some(WaitResult::Cancelled));
    let mut suspended = app(0, 0, V2).unwrap();
    suspended.tasks_outdated = Some(1);
    let mut both = look(Some(young(1, 1)));
    both.apps.push(("/b".to_owned(), Some(suspended)));
    assert_eq!(judged(both), None, "the tasks of an app without instances are being ended");
}

/// Masters are upgraded after `clusterctl`, or have lost their new leader.
#[test]
fn masters_of_an_earlier_version_are_not_waited_for() {
    let mut app = app(2, 2, V2).unwrap();
    app.proven = None;
    assert_eq!(judged(look(Some(app.clone()))), Some(WaitResult::Unwatched));
    app.tasks_running = Some(1);
    assert_eq!(judged(look(Some(app))), None, "the task may start elsewhere");
}

#[test]
fn each_result_that_is_not_well_names_the_next_command() {
    let app = || "/a".to_owned();
    for end in [
        WaitResult::TimedOut,
        WaitResult::Unproven,
        WaitResult::Cancelled,
        WaitResult::Replaced,
        WaitResult::Unknown,
        WaitResult::Incomplete,
        WaitResult::Unstable { app: app() },
        WaitResult::Stopped { app: app(), reason: "r".to_owned() },
        WaitResult::Blocked { app: app() },
        WaitResult::Unhealthy { app: app() },
        WaitResult::Reverted,
        WaitResult::Canaries { app: app() },
        WaitResult::Failing { app: app(), failures: 2, is_new: false },
        WaitResult::Failing { app: app(), failures: 2, is_new: true },
    ] {
        let change = AcceptedChange::update(&typed!({"deploymentId": "d"}), ["a/"]);
        // A slow master has answered late.
        let (took, timeout) = (Duration::from_secs(2), Duration::from_secs(1));
        let (deployment, created) = ("d".to_owned(), Vec::new());
        let report = DeploymentReport { change, deployment, created, end, took, timeout };
        let text = report.describe();
        assert!(!text.contains("not complete") || text.contains("after 1 s"), "{text}");
        let (_, command) = text.split_once(": clusterctl ").unwrap_or_else(|| panic!("{text}"));
        assert!(command.contains("/a") || command.contains("cancel d"), "{text}");
        assert!(
            !text.contains("clusterctl rollback"),
            "only the masters know whether a version has worked: {text}"
        );
    }
}

#[test]
fn to_cancel_a_deployment_that_has_created_no_app_removes_none() {
    let told = |created: &[&str]| {
        let created = created.iter().map(|app| (*app).to_owned()).collect();
        let mut watch = watch(&typed!({"deploymentId": "d", "version": V2}));
        let status = DeploymentStatus { running: true, created, ..look(app(2, 1, V2)) };
        assert_eq!(watch.evaluate(status, Instant::now()), None);
        let DeploymentWatch { change, deployment, created, .. } = watch;
        let (end, took, timeout) = (WaitResult::TimedOut, Duration::ZERO, Duration::ZERO);
        DeploymentReport { change, deployment, created, end, took, timeout }.describe()
    };
    let cancel = ": clusterctl deployments cancel d";
    assert!(told(&[]).ends_with(&format!("to cancel it{cancel}")));
    assert!(told(&["/a"]).ends_with(&format!("to cancel it, which removes the new app /a{cancel}")));
    assert!(told(&["/a", "/b"]).ends_with(&format!("to cancel it, which removes the 2 new apps{cancel}")));
}

/// One deployment holds all of the apps, so the removal of one would be refused.
#[test]
fn one_of_several_new_apps_that_fails_is_not_to_be_removed_alone() {
    let way_out = |apps: &[&str]| {
        let change = AcceptedChange::update(&typed!({"deploymentId": "d"}), apps.iter().copied());
        let (deployment, created) = ("d".to_owned(), change.apps.clone());
        let end = WaitResult::Failing { app: "/a".to_owned(), failures: 2, is_new: true };
        let (took, timeout) = (Duration::ZERO, Duration::ZERO);
        let text = DeploymentReport { change, deployment, created, end, took, timeout }.describe();
        text.split_once("a corrected file; ").expect("a way out").1.to_owned()
    };
    assert_eq!(way_out(&["/a"]), "to remove the new app: clusterctl remove /a");
    let cancel = "to roll back, which removes the 2 new apps: clusterctl deployments cancel d, or";
    assert!(way_out(&["/a", "/b"]).starts_with(cancel), "{}", way_out(&["/a", "/b"]));
}

#[test]
fn a_decision_that_a_person_has_to_take_ends_the_wait() {
    let listed = |cause: &str, needs_person: bool| {
        let wait = typed!({"app": "/a", "cause": cause, "reason": "r", "needsPerson": needs_person});
        DeploymentStatus { running: true, waits: vec![wait], ..look(app(2, 2, V2)) }
    };
    let (app, reason) = ("/a".to_owned(), "r".to_owned());
    let stopped = WaitResult::Stopped { app: app.clone(), reason };
    assert_eq!(listed("failure", true).wait_reason("/a"), None, "the result has the reason");
    assert_eq!(judged(listed("failure", true)), Some(stopped));
    assert_eq!(judged(listed("failure", false)), None, "reverted in a moment");
    assert_eq!(judged(listed("promotion", true)), Some(WaitResult::Canaries { app }));
}

#[test]
fn a_deployment_that_is_taken_back_without_a_failure_was_cancelled() {
    let taken_back = |failed: &str| {
        let mut app = app(2, 1, V3).unwrap();
        app.last_failure = typed!({"timestamp": V3, "version": failed});
        judged(DeploymentStatus { has_reversal: true, ..look(Some(app)) })
    };
    assert_eq!(taken_back(V2), Some(WaitResult::Reverted));
    assert_eq!(taken_back(V1), Some(WaitResult::Cancelled));
}

/// Otherwise the user would look for a deployment that does not exist.
#[test]
fn a_change_that_has_altered_nothing_is_not_said_to_be_accepted() {
    let detached = |version: &str, other: Option<&str>| {
        let mut watch = watch(&typed!({"deploymentId": "d", "version": V2}));
        let other_deployment = other.map(str::to_owned);
        let end = watch.detach(Some(DeploymentStatus { other_deployment, ..look(app(2, 2, version)) }));
        (end, watch.deployment)
    };
    assert_eq!(detached(V1, None), (WaitResult::Unchanged, "d".to_owned()));
    assert_eq!(detached(V2, None), (WaitResult::Detached, "d".to_owned()));
    assert_eq!(detached(V1, Some("e")), (WaitResult::Detached, "e".to_owned()), "it does the same");
}

/// A large image takes minutes.
#[test]
fn the_progress_of_a_launch_is_told() {
    let waits = |progress: Option<&str>| {
        let wait = typed!({"app": "/a", "cause": "start", "reason": "r", "progress": progress});
        DeploymentStatus { running: true, waits: vec![wait], ..look(app(2, 0, V2)) }.wait_reason("/a")
    };
    assert_eq!(waits(None), None);
    assert_eq!(waits(Some("pulling image x:1")).as_deref(), Some("pulling image x:1"));
}

#[test]
fn a_wait_for_tasks_that_are_healthy_meanwhile_is_not_shown() {
    let waits = |healthy: usize| {
        let wait = typed!({"app": "/a", "cause": "health", "reason": "no result yet"});
        let mut app = app(2, 2, V2).unwrap();
        app.tasks_serving = Some(healthy);
        DeploymentStatus { running: true, waits: vec![wait], ..look(Some(app)) }.wait_reason("/a")
    };
    assert_eq!(waits(1).as_deref(), Some("no result yet"));
    assert_eq!(waits(2), None);
}

/// The wait may go on for long then, and says so at once.
#[test]
fn a_health_check_that_fails_is_told_from_one_without_a_result() {
    for (reason, fails) in [
        ("the health checks of the task have no result yet; the first one begins 3 s after its start", false),
        ("the task is not healthy: connection refused", true),
    ] {
        let waits = vec![typed!({"app": "/a", "cause": "health", "reason": reason})];
        let status = DeploymentStatus { running: true, waits, ..look(app(1, 1, V2)) };
        assert_eq!(status.fails_health_checks(), fails, "{reason}");
    }
}

/// Otherwise a corrected app would first show the cause that its correction has removed.
#[test]
fn causes_of_tasks_that_are_replaced_are_not_shown() {
    let wait =
        |cause: &str, reason: &str| -> WaitInfo { typed!({"app": "/a", "cause": cause, "reason": reason}) };
    let shown = |waits: Vec<WaitInfo>| {
        DeploymentStatus { running: true, waits, ..look(app(1, 1, V2)) }.wait_reason("/a")
    };
    let old = wait("oldTask", "an outdated task: connection refused");
    assert_eq!(shown(vec![old.clone()]), None);
    assert_eq!(shown(vec![wait("readiness", "status 404"), old]).as_deref(), Some("status 404"));
}

/// Another agent may join, for example.
#[test]
fn a_deployment_that_needs_room_is_waited_for_and_says_what_to_do() {
    let wait = typed!({"app": "/a", "cause": "placement", "reason": "not enough cpus", "needsPerson": true,
        "advice": "add an agent"});
    let status = DeploymentStatus { running: true, waits: vec![wait], ..look(app(2, 0, V2)) };
    assert_eq!(status.wait_reason("/a").as_deref(), Some("not enough cpus; to do: add an agent"));
    assert_eq!(judged(status), None);
}

#[test]
fn an_app_that_no_agent_can_run_ends_the_wait() {
    let listed = |cause: &str, needs_person: bool| {
        let wait = typed!({"app": "/a", "cause": cause, "reason": "r", "needsPerson": needs_person});
        DeploymentStatus { running: true, waits: vec![wait], ..look(app(2, 0, V2)) }
    };
    assert_eq!(judged(listed("ports", false)), None, "an agent may join that has the port");
    for cause in ["ports", "infeasible"] {
        assert_eq!(judged(listed(cause, true)), Some(WaitResult::Blocked { app: "/a".to_owned() }));
    }
    let change = typed!({"deploymentId": "d", "version": V2});
    let mut unlimited = DeploymentWatch { failures_max: 0, ..watch(&change) };
    assert_eq!(unlimited.evaluate(listed("infeasible", true), Instant::now()), None, "one may be started");
}

#[test]
fn the_obstacle_to_a_removal_is_read_from_its_key_or_from_the_text_of_older_masters() {
    let told =
        |wait: WaitInfo| DeploymentStatus { waits: vec![wait], ..look(app(1, 1, V2)) }.removal_reason("/a");
    let (ending, silent) = ("the task is being ended", "agent n1 does not answer");
    let by_key = told(typed!({"app": "/a", "cause": "end", "reason": "other words", "agentProblem": silent}));
    let by_text = told(typed!({"app": "/a", "cause": "end", "reason": format!("{ending}; {silent}")}));
    assert_eq!([by_key.as_deref(), by_text.as_deref()], [Some(silent); 2]);
    assert_eq!(told(typed!({"app": "/a", "cause": "end", "reason": ending})), None);
}

#[test]
fn a_task_that_starts_on_a_new_agent_is_waited_for() {
    let mut joined = young(3, 2);
    (joined.definition.per_agent, joined.tasks_staged) = (true, Some(1));
    let (mut watch, now) = (watch(&typed!({"deploymentId": "d", "version": V2})), Instant::now());
    for at in [now, now + RECOVERY_MAX] {
        assert_eq!(watch.evaluate(look(Some(joined.clone())), at), None);
    }
    assert_eq!(watch.evaluate(look(app(3, 3, V2)), now + RECOVERY_MAX), Some(WaitResult::Complete));
}
