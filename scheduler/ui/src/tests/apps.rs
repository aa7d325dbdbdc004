//! Tests of the list of apps.

use spec::validation::features::Features;

use super::*;

/// People search from within a group, and paste names with spaces around them.
#[test]
fn a_search_without_a_result_in_a_group_leads_to_all_groups() {
    let mut state = cluster(&[]);
    for id in ["/shop/db", "/site/web"] {
        add_app(&mut state, app(id, json!({})));
    }
    let html = page(&state, "/ui/apps?group=/shop&q=+web+");
    assert!(html.contains("No app matches") && html.contains("href=\"/ui/apps?q=web\""), "{html}");
    let html = page(&state, "/ui/apps?q=+web+");
    assert!(html.contains("1 app found."), "{html}");
}

/// The task runs until then, so the app would look well.
#[test]
fn an_app_whose_task_will_be_ended_by_a_drain_without_a_replacement_is_not_shown_as_running() {
    let mut state = cluster(&[("a", "")]);
    let residency = json!({"relaunchEscalationTimeoutSeconds": 3600, "taskLostBehavior": "WAIT_FOREVER"});
    let db = add_app(&mut state, app("/db", json!({ "residency": residency })));
    let task = add_task(&mut state, &db, &AgentId::new("a"), &[]);
    update_task(&mut state, &task, |task| task.is_migrating = true);
    for (deadline, badge) in
        [(None, "badge green\">running"), (Some(Timestamp::from_millis(160_000)), "badge orange\">draining")]
    {
        let agent = state.agents.get_mut(&AgentId::new("a")).map(Arc::make_mut).unwrap();
        agent.scheduling = Scheduling::Draining { deadline };
        let html = page(&state, "/ui/apps");
        assert!(html.contains(badge), "{badge} is missing in {html}");
        assert_eq!(html.contains("the drain of agent a stops the task at"), deadline.is_some(), "{html}");
    }
}

/// Returns a failure of a task with this definition on agent a.
fn failure(task: &TaskId, app: &App, at: u64) -> Arc<TaskFailure> {
    Arc::new(TaskFailure {
        task: task.clone(),
        host: "a".to_owned(),
        agent: AgentId::new("a"),
        message: "exit 1".to_owned(),
        state: TaskState::Failed,
        at: Timestamp::from_millis(at),
        version: app.version,
        cause: FailureCause::Ended,
        exit_code: Some(1),
        reported_fault: None,
        container: None,
    })
}

/// People open the page at any time, and its buttons must not move under the mouse.
#[test]
fn an_app_that_crashes_again_and_again_says_what_to_do_between_the_starts_and_while_its_task_runs() {
    let mut state = cluster(&[("a", "")]);
    let web = add_app(&mut state, app("/web", json!({"instances": 1})));
    let task = add_task(&mut state, &web, &AgentId::new("a"), &[]);
    let delay = LaunchDelay {
        millis: 60_000,
        since: Timestamp::from_millis(90_000),
        grown_at: Timestamp::from_millis(90_000),
        begun_at: Timestamp::from_millis(90_000),
    };
    change_entry(&mut state, "/web", |entry| {
        entry.failures = [70_000, 80_000, 90_000].map(|at| failure(&task, &web, at)).into();
    });
    let advice = "</strong>fix the app (see its recent failures)";
    let html = page(&state, "/ui/app/web");
    assert!(html.contains("the last task failed on a: exit 1") && html.contains(advice), "{html}");
    state.remove_task(&task);
    change_entry(&mut state, "/web", |entry| entry.delay = Some(delay));
    let html = page(&state, "/ui/app/web");
    assert!(html.contains("restart back-off") && html.contains(advice), "{html}");
    assert!(
        position(&html, ">Try now<") < position(&html, ">Edit<"),
        "the row ends at the right edge: {html}"
    );
}

#[test]
fn an_app_that_never_had_tasks_is_not_said_to_get_them_back() {
    let mut state = cluster(&[]);
    add_app(&mut state, app("/web", json!({"instances": 0})));
    let html = page(&state, "/ui/app/web");
    assert!(html.contains("<p>Starts 1 task.</p>"), "{html}");
}

/// The one that does not run would come first otherwise.
#[test]
fn a_search_finds_the_app_with_this_id_first_and_then_other_ids() {
    let mut state = cluster(&[("a", "")]);
    for (id, cmd) in [("/aa", "serve web"), ("/web-2", "true")] {
        add_app(&mut state, app(id, json!({"cmd": cmd})));
    }
    let web = add_app(&mut state, app("/web", json!({})));
    add_task(&mut state, &web, &AgentId::new("a"), &[]);
    let html = page(&state, "/ui/apps?q=web");
    let found = ["/web", "/web-2", "/aa"].map(|id| position(&html, &format!("<a href=\"/ui/app{id}\">")));
    assert!(found.is_sorted(), "{html}");
}

#[test]
fn a_return_to_an_earlier_version_says_that_the_present_strategy_may_leave_no_task() {
    let mut state = cluster(&[]);
    let ends_first = json!({"minimumHealthCapacity": 0, "maximumOverCapacity": 0});
    let current = add_app(&mut state, app("/web", json!({"cmd": "two", "upgradeStrategy": ends_first})));
    let earlier = App { version: Timestamp::from_millis(500), ..app("/web", json!({"cmd": "one"})) };
    change_entry(&mut state, "/web", |entry| {
        entry.versions.push(Arc::new(earlier));
        entry.versions.push(current);
    });
    let html = page(&state, "/ui/app/web?tab=versions");
    let text =
        "stays 1. The upgradeStrategy gets the smaller capacities of both versions. This may cause downtime.";
    assert!(html.contains(text), "{text} is missing in {html}");
}

#[test]
fn the_log_of_an_app_that_has_never_run_says_why() {
    let mut state = cluster(&[]);
    add_app(&mut state, app("/web", json!({})));
    let html = page(&state, "/ui/logs/web");
    assert!(html.contains("No running tasks: no agent is connected"), "{html}");
}

#[test]
fn the_question_before_a_drain_says_how_many_reasons_it_leaves_out() {
    let mut state = cluster(&[("a", "")]);
    for number in 0..5 {
        let definition = add_app(&mut state, app(&format!("/app-{number}"), json!({})));
        add_task(&mut state, &definition, &AgentId::new("a"), &[]);
    }
    let html = page(&state, "/ui/agent/a?check=drain");
    assert!(html.contains("/app-2, because ") && html.contains("; and 2 more."), "{html}");
}

#[test]
fn an_app_whose_command_ends_leads_to_a_new_job() {
    let mut state = cluster(&[("a", "")]);
    let web = add_app(&mut state, app("/web", json!({"instances": 1})));
    let task = add_task(&mut state, &web, &AgentId::new("a"), &[]);
    let ended = |at| {
        let failed = TaskFailure::clone(&failure(&task, &web, at));
        Arc::new(TaskFailure { state: TaskState::Finished, ..failed })
    };
    change_entry(&mut state, "/web", |entry| entry.failures = [70_000, 80_000, 90_000].map(ended).into());
    let html = page(&state, "/ui/app/web");
    assert!(html.contains("<a href=\"/ui/new-job\">New job</a>"), "{html}");
}

#[test]
fn the_example_of_a_new_app_replaces_no_other_one() {
    let mut state = cluster(&[]);
    add_app(&mut state, app("/hello", json!({})));
    let html = page(&state, "/ui/new-app");
    assert!(html.contains("&quot;id&quot;: &quot;/hello-2&quot;"), "{html}");
}

/// Without its number a port would get that of one which was removed before it, and a copy of the document any number.
#[test]
fn the_editor_names_the_numbers_of_ports_that_are_fixed_or_several() {
    let port = |number: u16| json!({"port": number, "protocol": "tcp"});
    for (ports, is_required, is_named) in [
        (json!([port(19_500)]), false, false),
        (json!([port(19_500)]), true, true),
        (json!([port(19_499), port(19_500)]), false, true),
    ] {
        let mut state = cluster(&[]);
        add_app(&mut state, app("/web", json!({"portDefinitions": ports, "requirePorts": is_required})));
        let html = page(&state, "/ui/edit-app/web");
        assert!(!html.contains("backoffFactor"), "{html}");
        assert_eq!(html.contains("&quot;port&quot;: 19500"), is_named, "{html}");
    }
}

#[test]
fn the_page_of_an_app_names_its_persistent_volumes_and_says_that_suspending_keeps_them() {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 100}});
    let document = json!({"id": "/db", "cmd": "serve", "container": {"type": "MESOS", "volumes": [volume]}});
    let mut state = cluster(&[]);
    add_app(&mut state, spec::app::create(&document, &Features::default()).unwrap());
    add_app(&mut state, app("/web", json!({})));
    for text in ["suspended: data (100 MiB).", "The definition and the data are kept."] {
        assert!(page(&state, "/ui/app/db").contains(text), "{text}");
        assert!(!page(&state, "/ui/app/web").contains(text), "{text}");
    }
}
