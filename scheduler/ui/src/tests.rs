//! Tests of the pages as functions of a state: what comes first, filters, escaping, and sizes.

mod apps;
mod jobs;
mod load;
mod pages;
mod pods;
mod projects;
mod recoveries;
mod resources;
mod routes;
mod shares;

use std::sync::Arc;

use base::ids::{AgentId, DeploymentId, TaskId};
use base::time::Timestamp;
use diagnosis::problems::SilentTasks;
use serde_json::json;
use spec::app::App;
use spec::job::Job;
use spec::primitives::resources::Resources;
use spec::validation::features::Features;
use spec::wire::{AgentInfo, TaskState};
use state::testing::fixture::{add_agent, add_app, add_task, app, app_id, cluster, info, job, update_task};
use state::testing::histories::health;
use state::{
    AppEntry, AppliedEntry, Condition, Deployment, EndedRuns, Event, FailureCause, JobEntry, KillReason,
    LaunchDelay, Presence, Scheduling, State, TaskFailure, VolumeClaim,
};
use uuid::Uuid;
use views::json::cluster_status::Exposure;
use views::json::measured_agents::MeasuredAgents;
use views::request::principal::Principal;
use views::request::query_params::QueryParams;

use super::*;

/// A text that would run a script if it was not escaped.
const HOSTILE: &str = "\"><script>alert(1)";

/// Returns the HTML of the page with this address, as the leader makes it.
fn page(state: &State, address: &str) -> String {
    let events = vec![Event::MastersChanged];
    page_after(state, events, address)
}

fn page_after(state: &State, events: Vec<Event>, address: &str) -> String {
    page_for(&Principal::local(), state, events, address)
}

fn page_for(principal: &Principal, state: &State, events: Vec<Event>, address: &str) -> String {
    page_with(principal, state, &MeasuredAgents::default(), events, address)
}

fn page_with(
    principal: &Principal,
    state: &State,
    measured: &MeasuredAgents,
    events: Vec<Event>,
    address: &str,
) -> String {
    page_on(None, principal, state, measured, events, address)
}

fn page_on(
    network: Option<&api::NetworkStatus>,
    principal: &Principal,
    state: &State,
    measured: &MeasuredAgents,
    events: Vec<Event>,
    address: &str,
) -> String {
    let (path, query) = address.split_once('?').unwrap_or((address, ""));
    let route = PageRoute::parse(path.strip_prefix("/ui").unwrap());
    let entry = AppliedEntry { index: 1, previous_index: 0, at: Timestamp::default(), events };
    let context = PageContext {
        state: &Arc::new(state.clone()),
        whole: state,
        measured,
        silent: &SilentTasks::default(),
        masters: Some(&[]),
        network,
        latest: &[Arc::new(entry)],
        options: ShownOptions {
            name: "m1",
            label: None,
            zone: &Default::default(),
            control: &Default::default(),
            exposure: Exposure::default(),
        },
        features: &Features::default(),
        freshness: StateFreshness::Current,
        principal: Viewer { principal, refusal: rest::refusal },
        query: &QueryParams::parse(query),
        now: Timestamp::from_millis(100_000),
    };
    render(&context, &route).0
}

fn change_entry(state: &mut State, id: &str, change: impl FnOnce(&mut AppEntry)) {
    let mut entry = AppEntry::clone(&state.apps[&app_id(id)]);
    change(&mut entry);
    state.apps.insert(app_id(id), Arc::new(entry));
}

/// Returns the position of a text, which must be in the page.
fn position(page: &str, text: &str) -> usize {
    page.find(text).unwrap_or_else(|| panic!("{text} is missing in {page}"))
}

/// A state in which every text that a user, a task or an agent can choose is hostile.
fn hostile_state() -> (State, TaskId) {
    let mut state = State::default();
    let attributes = [(HOSTILE.to_owned(), HOSTILE.to_owned())].into();
    let agent =
        add_agent(&mut state, AgentInfo { attributes, version: HOSTILE.to_owned(), ..info(HOSTILE, "") });
    let fields =
        json!({"cmd": HOSTILE, "labels": {HOSTILE: HOSTILE}, "env": {HOSTILE: HOSTILE}, "instances": 2});
    let web = add_app(&mut state, app("/shop/web", fields));
    let task = add_task(&mut state, &web, &agent, &[]);
    update_task(&mut state, &task, |task| task.progress = HOSTILE.into());
    let failure = TaskFailure {
        task: task.clone(),
        host: HOSTILE.to_owned(),
        agent,
        message: HOSTILE.to_owned(),
        state: TaskState::Failed,
        at: Timestamp::default(),
        version: Timestamp::default(),
        cause: FailureCause::Ended,
        exit_code: Some(1),
        reported_fault: None,
        container: None,
    };
    change_entry(&mut state, "/shop/web", |entry| {
        entry.failures = [Arc::new(failure)].into();
        entry
            .versions
            .push(Arc::new(App { version: Timestamp::from_millis(500), ..app("/shop/web", json!({})) }));
        entry.versions.push(web.clone());
    });
    let report = job("report", json!({}), json!({"cmd": HOSTILE}));
    let report = Job { description: Some(HOSTILE.to_owned()), ..Job::clone(&report) };
    state.jobs.insert(report.id.clone(), Arc::new(job_entry(&report)));
    (state, task)
}

/// Returns the entry of a job that has never run.
fn job_entry(job: &Job) -> JobEntry {
    JobEntry {
        job: Arc::new(job.clone()),
        planned_until: Timestamp::default(),
        last_start: Timestamp::default(),
        successes: EndedRuns::default(),
        failures: EndedRuns::default(),
        skipped: Default::default(),
        saved_by: Default::default(),
        changed_at: Timestamp::default(),
    }
}

#[test]
fn every_value_is_escaped() {
    let (state, task) = hostile_state();
    let agent = route::agent_url(state.agents.keys().next().unwrap());
    let task_changed = Event::TaskChanged { task: state.tasks[&task].clone(), message: HOSTILE.to_owned() };
    let query = "?q=%22%3E%3Cscript%3Ealert(1)";
    for address in [
        "/ui".to_owned(),
        "/ui/apps".to_owned(),
        format!("/ui/apps{query}"),
        "/ui/app/shop/web".to_owned(),
        "/ui/app/shop/web?tab=versions".to_owned(),
        "/ui/app/shop/web?tab=definition".to_owned(),
        format!("/ui/new-app{}", query.replace("q=", "group=")),
        format!("/ui/map{}", query.replace("q=", "group=")),
        format!("/ui/app/{HOSTILE}"),
        format!("/ui/log-search{}", query.replace("q=", "grep=")),
        format!("/ui/logs/shop/web{}", query.replace("q=", "find=")),
        format!("/ui/task/{task}"),
        "/ui/edit-app/shop/web".to_owned(),
        format!("/ui/jobs{query}"),
        "/ui/job/report".to_owned(),
        "/ui/edit-job/report".to_owned(),
        "/ui/queue".to_owned(),
        "/ui/routes".to_owned(),
        "/ui/volumes".to_owned(),
        "/ui/backups".to_owned(),
        format!("/ui/agents{query}"),
        agent,
        "/ui/map".to_owned(),
        format!("/ui/map{}", query.replace("q=", "by=")),
        format!("/ui/events{query}"),
        "/ui/events".to_owned(),
    ] {
        // The address of an agent is encoded, as a browser sends it.
        let decoded = percent_encoding::percent_decode_str(&address).decode_utf8().unwrap();
        let address = if address.contains('?') { address.as_str() } else { decoded.as_ref() };
        let html = page_after(&state, vec![task_changed.clone()], address);
        assert!(!html.contains("<script>"), "{address}: {html}");
    }
    assert!(page(&state, "/ui/app/shop/web").contains("&lt;script&gt;alert(1)"));
}

#[test]
fn a_host_name_does_not_become_a_command() {
    for (host, expected) in [("node-1", "node-1"), ("x;reboot", "a"), ("-x", "a")] {
        let mut state = cluster(&[("a", "")]);
        let agent = state.agents.get_mut(&AgentId::new("a")).map(Arc::make_mut).unwrap();
        Arc::make_mut(&mut agent.info).hostname = host.to_owned();
        let html = page(&state, "/ui/agent/a");
        assert!(html.contains(&format!("<code>clusterctl agents cordon {expected}</code>")), "{html}");
    }
}

/// A request of `curl` would lack the person's token and the CA of the cluster.
#[test]
fn changes_of_jobs_and_of_the_queue_have_their_lines_for_clusterctl() {
    let (mut state, _) = hostile_state();
    add_app(&mut state, app("/shop/waits", json!({"instances": 1})));
    change_entry(&mut state, "/shop/waits", |entry| {
        entry.delay = Some(LaunchDelay {
            millis: 60_000,
            since: Timestamp::from_millis(90_000),
            grown_at: Timestamp::from_millis(90_000),
            begun_at: Timestamp::from_millis(90_000),
        });
    });
    for (address, command) in [
        ("/ui/job/report", "clusterctl jobs start report"),
        ("/ui/edit-job/report", "clusterctl jobs save FILE"),
        ("/ui/queue", "clusterctl queue retry /shop/waits"),
        ("/ui/app/shop/waits", "clusterctl queue retry /shop/waits"),
    ] {
        let html = page(&state, address);
        assert!(html.contains(&format!("<code>{command}</code>")), "{command} is missing in {html}");
    }
    let html = page(&state, "/ui/app/shop/waits");
    assert!(html.contains(">in 50 s</time>"), "it does not say when the next task starts: {html}");
}

/// `clusterctl` refuses to remove them without `--wipe`.
#[test]
fn removals_that_delete_data_say_so() {
    let mut state = cluster(&[]);
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    add_app(&mut state, app("/shop/db", json!({"container": {"type": "MESOS", "volumes": [volume]}})));
    add_app(&mut state, app("/site/web", json!({})));
    let train = job("train", json!({"roles": [{"name": "worker", "volumes": [volume]}]}), json!({}));
    for job in [train, job("report", json!({}), json!({}))] {
        state.jobs.insert(job.id.clone(), Arc::new(job_entry(&job)));
    }
    for (address, command, has_data) in [
        ("/ui/app/shop/db", "clusterctl remove /shop/db", true),
        ("/ui/apps?group=/shop", "clusterctl remove --group /shop", true),
        ("/ui/job/train", "clusterctl jobs remove train", true),
        ("/ui/app/site/web", "clusterctl remove /site/web", false),
        ("/ui/apps?group=/site", "clusterctl remove --group /site", false),
        ("/ui/job/report", "clusterctl jobs remove report", false),
    ] {
        let (html, option) = (page(&state, address), if has_data { " --wipe" } else { "" });
        assert!(html.contains(&format!("<code>{command}{option}</code>")), "{address}: {html}");
        assert_eq!(html.contains("All data in persistent volumes is deleted"), has_data, "{address}");
        assert_eq!(html.contains("wipe=true"), has_data, "{address}");
    }
}

#[test]
fn an_editor_begins_with_what_a_person_would_write() {
    let mut state = cluster(&[]);
    add_app(&mut state, app("/web", json!({"instances": 7})));
    let roles = json!({"roles": [{"name": "worker"}]});
    let train = job("train", roles, json!({"restart": {"policy": "ON_FAILURE"}}));
    let train = Job::clone(&train).with_stop_time();
    state.jobs.insert(train.id.clone(), Arc::new(job_entry(&train)));
    for (address, written, default) in [
        ("/ui/edit-app/web", "&quot;instances&quot;: 7", "backoffFactor"),
        ("/ui/edit-job/train", "&quot;cmd&quot;: &quot;true&quot;", "maxLaunchDelay"),
        ("/ui/edit-job/train", "&quot;policy&quot;: &quot;ON_FAILURE&quot;", "stopAfterSeconds"),
    ] {
        let html = page(&state, address);
        assert!(html.contains(written) && !html.contains(default), "{address}: {html}");
    }
}

#[test]
fn an_edited_job_is_compared() {
    let (state, _) = hostile_state();
    assert!(page(&state, "/ui/edit-job/report").contains("data-edited=\"report\" data-tag="));
}

/// `clusterctl` refuses a host name that several agents have.
#[test]
fn agents_that_share_a_host_name_are_named_by_their_ids() {
    let mut state = cluster(&[("a", ""), ("b", ""), ("c", "")]);
    for id in ["a", "b"] {
        let agent = state.agents.get_mut(&AgentId::new(id)).map(Arc::make_mut).unwrap();
        Arc::make_mut(&mut agent.info).hostname = "node-1".to_owned();
        agent.presence = Presence::Lost;
    }
    for id in ["a", "b", "c"] {
        let html = page(&state, &format!("/ui/agent/{id}"));
        assert!(html.contains(&format!("<code>clusterctl agents cordon {id}</code>")), "{html}");
    }
    let overview = page(&state, "/ui");
    for id in ["a", "b"] {
        assert!(overview.contains(&format!("<code>clusterctl agents remove {id}</code>")), "{overview}");
    }
}

#[test]
fn the_page_of_a_lost_agent_names_the_commands_for_it() {
    let mut state = cluster(&[("a", "")]);
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let db = app("/db", json!({"container": {"type": "MESOS", "volumes": [volume]}}));
    let (web, db) = (add_app(&mut state, app("/web", json!({}))), add_app(&mut state, db));
    let agent = AgentId::new("a");
    add_task(&mut state, &web, &agent, &[]);
    state.agents.get_mut(&agent).map(Arc::make_mut).unwrap().presence = Presence::Lost;
    let offers = |state: &State, command: &str| {
        page(state, "/ui/agent/a").contains(&format!("<code>clusterctl agents {command} a</code>"))
    };
    assert!(offers(&state, "off") && offers(&state, "remove"));
    let task = add_task(&mut state, &db, &agent, &[]);
    let claim = VolumeClaim {
        task,
        agent,
        reserved: Resources::default(),
        has_data: true,
        used_at: Timestamp::default(),
        is_released: false,
        keeps_data: false,
        index: 0,
        job_key: None,
        copies: Default::default(),
    };
    state.volumes.insert(claim.key(), Arc::new(claim));
    assert!(offers(&state, "off") && !offers(&state, "remove"));
    let html = page(&state, "/ui/volumes");
    assert!(
        html.contains("href=\"/ui/app/db\"") && html.contains("lost") && !html.contains("volumes move"),
        "{html}"
    );
    let html = page(&state, "/ui/agent/a");
    assert!(html.contains("<code>clusterctl agents remove a --wipe</code>") && html.contains("a?wipe=true"));
    assert!(html.contains("reserved for persistent volumes of /db, even"), "{html}");
}

/// A machine may be switched off when its agent is drained, and not before.
#[test]
fn an_agent_is_drained_when_no_task_is_left() {
    let mut state = cluster(&[("a", ""), ("b", "")]);
    let web = add_app(&mut state, app("/web", json!({})));
    add_task(&mut state, &web, &AgentId::new("a"), &[]);
    for id in ["a", "b"] {
        let agent = state.agents.get_mut(&AgentId::new(id)).map(Arc::make_mut).unwrap();
        agent.scheduling = Scheduling::Draining { deadline: None };
    }
    let overview = page(&state, "/ui");
    assert!(
        overview.contains("Machine a is being drained, with 1 task left; <code>clusterctl agents resume a")
    );
    assert!(overview.contains("Machine b is drained; <code>clusterctl agents resume b"), "{overview}");
    assert!(page(&state, "/ui/agent/a").contains("draining</span> moving tasks to other agents"));
    assert!(page(&state, "/ui/agent/b").contains("drained</span> no tasks left"));
}

/// People try the port of the container otherwise, or copy one that the next task does not have.
#[test]
fn an_app_whose_next_task_gets_another_port_says_so_and_names_the_srv_record() {
    let mut state = cluster(&[("a", "")]);
    let ports = json!([{"port": 0, "protocol": "tcp"}]);
    let web = add_app(&mut state, app("/web", json!({"portDefinitions": ports})));
    add_task(&mut state, &web, &AgentId::new("a"), &[31_000]);
    let html = page(&state, "/ui/app/web");
    for part in [
        "31000</code> if it listens on <code>$PORT0</code>. Ports change",
        "see <code>_web._tcp.marathon.mesos</code> (SRV)",
        "<a href=\"/docs/networking#which-port\">",
    ] {
        assert!(html.contains(part), "{part} is missing in {html}");
    }
}

#[test]
fn a_port_that_no_program_uses_is_neither_an_address_nor_a_link() {
    for (cmd, is_used) in [("sleep 1", false), ("serve $PORT0", true)] {
        let mut state = cluster(&[("a", "")]);
        let ports = json!([{"name": "default", "port": 0, "protocol": "tcp"}]);
        let web = add_app(&mut state, app("/web", json!({"cmd": cmd, "portDefinitions": ports})));
        add_task(&mut state, &web, &AgentId::new("a"), &[31_000]);
        let html = page(&state, "/ui/app/web");
        assert!(html.contains("31000"), "{html}");
        for part in ["Other tasks reach it at", "href=\"http://127.0.0.1:31000\""] {
            assert_eq!(html.contains(part), is_used, "{part} with {cmd}: {html}");
        }
    }
}

#[test]
fn removals_name_the_other_apps_that_depend_on_what_is_removed() {
    let mut state = State::default();
    add_app(&mut state, app("/db", json!({})));
    assert!(!page(&state, "/ui/app/db").contains("depend on it"));
    add_app(&mut state, app("/web", json!({"dependencies": ["/db"]})));
    assert!(page(&state, "/ui/app/db").contains("with its versions. These apps depend on it: /web."));
    let of_web = |state: &State| page(state, "/ui/app/web");
    assert!(!of_web(&state).contains("depend on it") && !of_web(&state).contains("which does not exist"));
    add_app(&mut state, app("/shop/db", json!({})));
    add_app(&mut state, app("/shop/web", json!({"dependencies": ["/shop/db"]})));
    add_app(&mut state, app("/report", json!({"dependencies": ["/shop/db"]})));
    assert!(page(&state, "/ui/apps?group=/shop").contains("jobs stay. These apps depend on it: /report."));
    change_entry(&mut state, "/db", |entry| entry.is_removed = true);
    assert!(of_web(&state).contains("It depends on <code>/db</code>, which does not exist"));
}

#[test]
fn a_drain_asks_first_if_tasks_find_no_other_agent() {
    let mut state = cluster(&[("a", "")]);
    let web = add_app(&mut state, app("/web", json!({"instances": 1})));
    add_task(&mut state, &web, &AgentId::new("a"), &[]);
    let check = "/ui/agent/a?check=drain";
    assert!(page(&state, "/ui/agent/a").contains(&format!("data-question=\"{check}\"")));
    let html = page(&state, check);
    let question = "<p id=\"question\">1 of 1 task cannot move to another agent now";
    let reason = "/web, because no agent takes its replacement: no other agent is connected";
    assert!(html.contains(question) && html.contains(reason), "{html}");
    add_agent(&mut state, info("b", ""));
    let html = page(&state, check);
    assert!(html.contains("Drain a") && !html.contains("question"), "{html}");
}

#[test]
fn a_drain_with_a_deadline_says_when_it_ends_the_tasks_that_are_left() {
    let mut state = cluster(&[("a", "")]);
    let web = add_app(&mut state, app("/web", json!({"instances": 1})));
    let task = add_task(&mut state, &web, &AgentId::new("a"), &[]);
    let agent = state.agents.get_mut(&AgentId::new("a")).map(Arc::make_mut).unwrap();
    agent.scheduling = Scheduling::Draining { deadline: Some(Timestamp::from_millis(100_000 + 58 * 60_000)) };
    for address in ["/ui", "/ui/agent/a"] {
        let html = page(&state, address);
        assert!(
            html.contains("Remaining tasks stop <time") && html.contains(">in 58 min</time>"),
            "{address}: {html}"
        );
    }
    let html = page(&state, &format!("/ui/task/{task}"));
    assert!(html.contains("stops the task <time") && html.contains(">in 58 min</time>"), "{html}");
    state.remove_task(&task);
    assert!(!page(&state, "/ui/agent/a").contains("Remaining tasks"));
}

#[test]
fn the_page_of_a_task_that_has_ended_shows_its_log() {
    let mut state = cluster(&[("a", "")]);
    let web = add_app(&mut state, app("/web", json!({"instances": 1})));
    let id = add_task(&mut state, &web, &AgentId::new("a"), &[]);
    let (task, address) = (state.remove_task(&id).unwrap(), format!("/ui/task/{id}"));
    let (message, at) = ("it was replaced".to_owned(), Timestamp::from_millis(70_000));
    let ended = Event::TaskEnded { task, state: TaskState::Killed, message, at };
    let html = page_after(&state, vec![ended], &address);
    for part in
        ["exited</span>", ">30 s</time>", ": it was replaced", "&amp;agent=a\"", "href=\"/ui/app/web\""]
    {
        assert!(html.contains(part), "{part} is missing in {html}");
    }
    // The master was restarted meanwhile.
    let html = page(&state, &address);
    let log = format!("data-log=\"/ui/log-stream?task={id}\"");
    assert!(html.contains("The task has exited") && html.contains(&log), "{html}");
}

#[test]
fn a_version_whose_release_has_failed_is_marked_after_the_app_has_gone_back() {
    let mut state = cluster(&[("a", "")]);
    let web = add_app(&mut state, app("/web", json!({"instances": 2})));
    let task = add_task(&mut state, &web, &AgentId::new("a"), &[]);
    let broken = Timestamp::from_millis(50_000);
    change_entry(&mut state, "/web", |entry| {
        let definition = App { version: broken, ..app("/web", json!({"cmd": "exec nope"})) };
        entry.versions.push(Arc::new(definition));
        let current = App { version: Timestamp::from_millis(60_000), ..App::clone(&entry.app) };
        entry.app = Arc::new(current);
        entry.versions.push(entry.app.clone());
        entry.failures = [Arc::new(TaskFailure {
            task,
            host: "a".to_owned(),
            agent: AgentId::new("a"),
            message: "exit 127".to_owned(),
            state: TaskState::Failed,
            at: Timestamp::from_millis(51_000),
            version: broken,
            cause: FailureCause::Ended,
            exit_code: Some(127),
            reported_fault: None,
            container: None,
        })]
        .into();
    });
    let html = page(&state, "/ui/app/web?tab=versions");
    assert!(html.contains("It has failed. Deploys the definition"), "{html}");
}

#[test]
fn a_stopped_deployment_has_the_time_of_its_failure() {
    let (state, _) = hostile_state();
    let deployment = Deployment {
        id: DeploymentId(Uuid::nil()),
        version: Timestamp::from_millis(10_000),
        steps: Arc::default(),
        current_step: 0,
        originals: Arc::default(),
        groups: Arc::default(),
        kill: Arc::default(),
        releases: Arc::default(),
        failure: state.apps[&app_id("/shop/web")].failures.first().cloned(),
        reverts: None,
        after: Arc::default(),
        pods: Arc::default(),
        down_members: Arc::default(),
    };
    let html = crate::pages::overview::progress(&deployment, Timestamp::from_millis(30_000)).into_string();
    assert!(html.contains(">stopped</span>") && html.contains(">30 s</time>"), "{html}");
}

#[test]
fn a_new_app_begins_in_the_group_that_was_open() {
    let state = cluster(&[]);
    assert!(page(&state, "/ui/apps?group=/shop").contains("href=\"/ui/new-app?group=/shop\""));
    assert!(page(&state, "/ui/new-app?group=/shop").contains("&quot;id&quot;: &quot;/shop/hello&quot;"));
    assert!(page(&state, "/ui/new-app").contains("&quot;id&quot;: &quot;/hello&quot;"));
}

#[test]
fn a_new_app_is_a_container_where_agents_run_some_or_when_a_person_chooses_that() {
    let mut state = cluster(&[("a", "")]);
    let is_container = |state: &State, address: &str| page(state, address).contains("containerPort");
    assert!(!is_container(&state, "/ui/new-app?as=document"));
    assert!(is_container(&state, "/ui/new-app?example=container"));
    let agent = state.agents.get_mut(&AgentId::new("a")).map(Arc::make_mut).unwrap();
    Arc::make_mut(&mut agent.info).runtimes.docker = None;
    assert!(
        is_container(&state, "/ui/new-app?as=document")
            && !is_container(&state, "/ui/new-app?example=command")
    );
}

#[test]
fn the_page_of_a_drained_agent_says_that_a_replacement_has_failed() {
    let mut state = cluster(&[("a", ""), ("b", "")]);
    let web = add_app(&mut state, app("/web", json!({"instances": 1})));
    let task = add_task(&mut state, &web, &AgentId::new("a"), &[]);
    update_task(&mut state, &task, |task| task.is_migrating = true);
    let agent = state.agents.get_mut(&AgentId::new("a")).map(Arc::make_mut).unwrap();
    agent.scheduling = Scheduling::Draining { deadline: None };
    agent.scheduling_since = Timestamp::from_millis(70_000);
    for (at, is_said) in [(60_000, false), (80_000, true)] {
        change_entry(&mut state, "/web", |entry| {
            entry.failures = [Arc::new(TaskFailure {
                task: task.clone(),
                host: "b".to_owned(),
                agent: AgentId::new("b"),
                message: "port 80 is taken".to_owned(),
                state: TaskState::Failed,
                at: Timestamp::from_millis(at),
                version: web.version,
                cause: FailureCause::Ended,
                exit_code: None,
                reported_fault: None,
                container: None,
            })]
            .into();
        });
        let html = page(&state, "/ui/agent/a");
        assert_eq!(html.contains("stays: a new task has failed on b: port 80 is taken"), is_said, "{html}");
    }
}

#[test]
fn a_drained_agent_says_since_when_it_gets_no_tasks() {
    let mut state = cluster(&[("a", "")]);
    let agent = state.agents.get_mut(&AgentId::new("a")).map(Arc::make_mut).unwrap();
    agent.scheduling = Scheduling::Draining { deadline: None };
    agent.scheduling_since = Timestamp::from_millis(70_000);
    let html = page(&state, "/ui/agent/a");
    assert!(html.contains(">30 s</time>"), "{html}");
}

#[test]
fn tasks_that_a_person_has_restarted_do_not_count_as_failures() {
    let mut state = cluster(&[]);
    add_app(&mut state, app("/web", json!({})));
    change_entry(&mut state, "/web", |entry| entry.restarts = 2);
    assert!(!page(&state, "/ui/app/web").contains("after failures since"));
}

#[test]
fn apps_that_are_not_well_come_first() {
    let mut state = cluster(&[("a", "")]);
    for id in ["/aa", "/bb", "/cc"] {
        add_app(&mut state, app(id, json!({"instances": u32::from(id != "/cc")})));
    }
    let healthy = state.apps[&app_id("/aa")].app.clone();
    add_task(&mut state, &healthy, &AgentId::new("a"), &[]);
    let list = page(&state, "/ui/apps");
    let row = |id: &str| position(&list, &format!("<a href=\"/ui/app{id}\""));
    assert!(row("/bb") < row("/aa") && row("/aa") < row("/cc"), "{list}");
    assert!(
        list.contains("0/1 ready")
            && list.contains("badge red\">down")
            && list.contains("badge grey\">suspended")
    );
    let by_name = page(&state, "/ui/apps?sort=id");
    assert!(position(&by_name, "/ui/app/aa\"") < position(&by_name, "/ui/app/bb\""));
    let overview = page(&state, "/ui");
    assert!(overview.contains("0/1 ready") && overview.contains("clusterctl status /bb"), "{overview}");
}

#[test]
fn no_more_tasks_serve_than_an_app_wants_while_old_ones_end() {
    let mut state = cluster(&[("a", "")]);
    let web = add_app(&mut state, app("/web", json!({"instances": 1})));
    (0..3).for_each(|_| drop(add_task(&mut state, &web, &AgentId::new("a"), &[])));
    assert!(page(&state, "/ui/app/web").contains(">1/1 ready, 2 extra<"));
}

#[test]
fn agents_and_masters_are_in_the_order_of_their_names() {
    let mut state = cluster(&[("a", ""), ("b", "")]);
    for (id, host) in [("a", "node-2"), ("b", "node-1")] {
        let agent = state.agents.get_mut(&AgentId::new(id)).map(Arc::make_mut).unwrap();
        Arc::make_mut(&mut agent.info).hostname = host.to_owned();
    }
    for (id, name) in [(1, "node-4"), (2, "node-3")] {
        let master = state::testing::master_fixture::entry(id, name);
        state.masters.insert(master.id, master.into());
    }
    for address in ["/ui/agents", "/ui/map"] {
        let html = page(&state, address);
        let found = ["node-1", "node-2", "node-3", "node-4"].map(|name| position(&html, name));
        assert!(found.is_sorted(), "{address}: {html}");
    }
}

#[test]
fn a_version_without_a_changed_field_says_so() {
    let mut state = cluster(&[]);
    add_app(&mut state, app("/web", json!({})));
    change_entry(&mut state, "/web", |entry| {
        for version in [1, 2] {
            let version = Timestamp::from_millis(version);
            entry.versions.push(Arc::new(App { version, ..App::clone(&entry.app) }));
        }
    });
    let html = page(&state, "/ui/app/web?tab=versions");
    assert!(html.contains("No field has changed") && !html.contains("0 changed fields"), "{html}");
}

#[test]
fn a_return_to_an_earlier_version_says_what_it_changes() {
    let shop = |image: &str, version: u64| {
        let docker = json!({"image": image, "forcePullImage": false, "privileged": false});
        let container = json!({"type": "DOCKER", "docker": docker, "volumes": []});
        App { version: Timestamp::from_millis(version), ..app("/web", json!({ "container": container })) }
    };
    let mut state = cluster(&[]);
    let current = add_app(&mut state, shop("shop:2", 2_000));
    change_entry(&mut state, "/web", |entry| {
        let earlier = Arc::new(shop("shop:1", 1_000));
        (entry.earlier_stable, entry.stable_version) = (vec![earlier.version], Some(current.version));
        entry.versions.push(earlier);
        entry.versions.push(current);
    });
    let html = page(&state, "/ui/app/web?tab=versions");
    for part in [
        "<p>Changes image: shop:2 -&gt; shop:1. The number of tasks stays 1. The version",
        "again, which changes image: shop:2 -&gt; shop:1. The number of tasks stays 1.",
        "<code>shop:1</code>",
        "<code>container.docker.image</code>: <del>&quot;shop:1&quot;</del> <ins>&quot;shop:2&quot;</ins>",
    ] {
        assert!(html.contains(part), "{part} is missing in {html}");
    }
}

#[test]
fn the_ports_of_a_task_are_links_to_its_machine() {
    let mut state = cluster(&[("a", "")]);
    let web = add_app(&mut state, app("/web", json!({})));
    let task = add_task(&mut state, &web, &AgentId::new("a"), &[31_000]);
    let ip = state.agents[&AgentId::new("a")].info.ip;
    let link = format!("<a href=\"http://{ip}:31000\" rel=\"noreferrer\">31000</a>");
    for address in ["/ui/app/web".to_owned(), format!("/ui/task/{task}")] {
        let html = page(&state, &address);
        assert!(html.contains(&link), "{link} is missing in {html}");
    }
}

/// The list of lines has only the latest.
#[test]
fn all_that_a_task_has_written_can_be_saved() {
    let mut state = cluster(&[("a", "")]);
    let web = add_app(&mut state, app("/web", json!({})));
    let task = add_task(&mut state, &web, &AgentId::new("a"), &[]);
    let html = page(&state, &format!("/ui/task/{task}"));
    for file in ["stdout", "stderr"] {
        let link = format!("<a href=\"/v1/logs/{task}?file={file}&amp;agent=a\" download=\"");
        assert!(html.contains(&link), "{link} is missing in {html}");
    }
}

/// Each of its tasks runs for a moment.
#[test]
fn an_app_that_fails_again_and_again_is_not_shown_as_running() {
    let mut state = cluster(&[("a", "")]);
    let web = add_app(&mut state, app("/web", json!({"instances": 1})));
    let task = add_task(&mut state, &web, &AgentId::new("a"), &[]);
    let failure = |version| {
        Arc::new(TaskFailure {
            task: task.clone(),
            host: "a".to_owned(),
            agent: AgentId::new("a"),
            message: "exit 1".to_owned(),
            state: TaskState::Failed,
            at: Timestamp::from_millis(90_000),
            version,
            cause: FailureCause::Ended,
            exit_code: Some(1),
            reported_fault: None,
            container: None,
        })
    };
    for (count, is_failing) in [(2, false), (3, true)] {
        change_entry(&mut state, "/web", |entry| {
            entry.failures = (0..count).map(|_| failure(web.version)).collect();
        });
        assert_eq!(page(&state, "/ui/apps").contains("badge orange\">failing"), is_failing);
        let alike = format!("{} more like this", count - 1);
        assert!(page(&state, "/ui/app/web").contains(&alike), "equal failures are one entry");
    }
}

/// After a power cut each task has failed, and is started again.
#[test]
fn tasks_that_failed_together_do_not_fail_again_and_again() {
    let mut state = cluster(&[("a", "")]);
    let web = add_app(&mut state, app("/web", json!({"instances": 3})));
    let tasks: Vec<TaskId> = (0..3).map(|_| add_task(&mut state, &web, &AgentId::new("a"), &[])).collect();
    // The pause between two failures, how often each instance was started, and whether that is a problem.
    for (pause, incarnation, is_failing) in [(5_000, 1, false), (40_000, 1, true), (5_000, 3, true)] {
        let failure = |(number, task): (u64, &TaskId)| {
            Arc::new(TaskFailure {
                task: TaskId { incarnation, ..task.clone() },
                host: "a".to_owned(),
                agent: AgentId::new("a"),
                message: "Command ended when the machine was restarted".to_owned(),
                state: TaskState::Failed,
                at: Timestamp::from_millis(100_000 - (2 - number) * pause),
                version: web.version,
                cause: FailureCause::Ended,
                exit_code: None,
                reported_fault: None,
                container: None,
            })
        };
        change_entry(&mut state, "/web", |entry| {
            entry.failures = (0..).zip(&tasks).map(failure).collect();
        });
        let apps = page(&state, "/ui/apps");
        assert_eq!(apps.contains("badge orange\">failing"), is_failing, "{pause} {incarnation}: {apps}");
    }
}

#[test]
fn apps_are_a_tree_and_a_filter_searches_all_groups() {
    let mut state = cluster(&[]);
    for (id, label) in [("/shop/eu/web", "red"), ("/shop/db", "blue"), ("/top", "red")] {
        add_app(&mut state, app(id, json!({"labels": {"colour": label}})));
    }
    state.add_groups_around(&app_id("/empty/app"));
    let shown = |address: &str| {
        let html = page(&state, address);
        let links = html.split("<th scope=\"row\"><a href=\"").skip(1);
        links.map(|link| link.split('"').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(shown("/ui/apps"), ["/ui/apps?group=/shop", "/ui/app/top", "/ui/apps?group=/empty"]);
    assert!(page(&state, "/ui/apps?group=/empty").contains("data-url=\"/v2/groups/empty\""));
    // The client may need a token, which `clusterctl` has.
    assert!(page(&state, "/ui/apps?group=/empty").contains("<code>clusterctl remove --group /empty</code>"));
    assert_eq!(shown("/ui/apps?group=/shop"), ["/ui/apps?group=/shop/eu", "/ui/app/shop/db"]);
    assert_eq!(shown("/ui/apps?q=colour%3Dred"), ["/ui/app/shop/eu/web", "/ui/app/top"]);
    assert_eq!(shown("/ui/apps?group=/shop&health=down"), ["/ui/app/shop/db", "/ui/app/shop/eu/web"]);
    assert_eq!(shown("/ui/apps?health=running"), [""; 0]);
}

#[test]
fn a_suspended_app_resumes_with_the_number_that_it_had() {
    let mut state = cluster(&[]);
    add_app(&mut state, app("/web", json!({"instances": 0})));
    change_entry(&mut state, "/web", |entry| {
        for (version, instances) in [(1, 2), (2, 5), (3, 0)] {
            let version = Timestamp::from_millis(version);
            entry.versions.push(Arc::new(App { instances, version, ..App::clone(&entry.app) }));
        }
    });
    let html = page(&state, "/ui/app/web");
    assert!(html.contains("clusterctl scale /web 5") && html.contains("{&quot;instances&quot;:5}"), "{html}");
}

#[test]
fn events_name_a_task_as_other_pages_do_and_are_found_by_its_whole_id() {
    let mut state = cluster(&[("a", "")]);
    let web = add_app(&mut state, app("/shop/web", json!({})));
    let task = add_task(&mut state, &web, &AgentId::new("a"), &[]);
    let events = vec![Event::TaskPlaced { task: state.tasks[&task].clone() }];
    let html = page_after(&state, events, &format!("/ui/events?q={task}"));
    assert!(
        html.contains(">00000000</a> of <a href=\"/ui/app/shop/web\">/shop/web</a> was placed"),
        "{html}"
    );
}

#[test]
fn the_health_of_a_task_is_an_event_only_when_it_has_changed() {
    let mut state = cluster(&[("a", "")]);
    let web = add_app(&mut state, app("/web", json!({})));
    let id = add_task(&mut state, &web, &AgentId::new("a"), &[]);
    let mut after = |failures: u32| {
        let before = state.tasks[&id].clone();
        update_task(&mut state, &id, |task| task.health = [health(0, failures)].into());
        let task = state.tasks[&id].clone();
        page_after(&state, vec![Event::TaskHealth { task, before }], "/ui/events")
    };
    assert!(after(0).contains("</a> is healthy"));
    assert!(!after(0).contains("is healthy"), "the end of its watch is such an event, too");
    assert!(after(1).contains("unhealthy"));
    assert!(!after(2).contains("unhealthy"));
}

#[test]
fn a_task_says_why_it_is_ended() {
    let mut state = cluster(&[("a", "")]);
    let web = add_app(&mut state, app("/web", json!({})));
    let id = add_task(&mut state, &web, &AgentId::new("a"), &[]);
    let kill = Event::TaskKill { task: state.tasks[&id].clone(), reason: KillReason::Drained };
    let html = page_after(&state, vec![kill], "/ui/events");
    assert!(html.contains(" is stopping since its agent is drained"), "{html}");
    update_task(&mut state, &id, |task| (task.condition, task.is_migrating) = (Condition::Killing, true));
    for address in ["/ui/app/web".to_owned(), format!("/ui/task/{id}")] {
        let html = page(&state, &address);
        assert!(html.contains("the task is being stopped since its agent is drained"), "{address}: {html}");
    }
}

#[test]
fn events_say_how_the_scheduling_of_an_agent_has_changed() {
    let mut state = cluster(&[("a", "")]);
    for (scheduling, text) in [
        (Scheduling::Cordoned, "was cordoned"),
        (Scheduling::Draining { deadline: None }, "is draining"),
        (Scheduling::Eligible, "accepts tasks again"),
    ] {
        let agent = state.agents.get_mut(&AgentId::new("a")).unwrap();
        Arc::make_mut(agent).scheduling = scheduling;
        let event = Event::SchedulingChanged { agent: agent.clone() };
        let html = page_after(&state, vec![event], "/ui/events");
        assert!(html.contains(text), "{text} is missing in {html}");
    }
}

#[test]
fn lists_without_a_filter_are_not_said_to_match_nothing() {
    let mut state = cluster(&[]);
    for (address, text) in [("/ui", "no apps yet"), ("/ui/apps", "no apps yet"), ("/ui/jobs", "no jobs yet")]
    {
        let html = page(&state, address);
        assert!(html.contains(text) && !html.contains("matches"), "{address}: {html}");
    }
    let report = job("report", json!({}), json!({}));
    state.jobs.insert(report.id.clone(), Arc::new(job_entry(&report)));
    assert!(!page(&state, "/ui").contains("no apps yet"), "a cluster may have jobs only");
    let search = "href=\"/docs/search?q=how%20to\"";
    assert!(
        page(&state, "/ui/apps?q=how+to").contains(search),
        "the documentation helps in an empty cluster"
    );
    add_app(&mut state, app("/web", json!({})));
    let html = page(&state, "/ui/apps?q=none");
    assert!(html.contains("No app matches") && !html.contains("no apps yet"), "{html}");
    assert!(html.contains("href=\"/ui/jobs?q=none\""), "what was looked for may be a job: {html}");
    let html = page(&state, "/ui/job/report");
    assert!(html.contains("No active runs") && html.contains("No finished runs yet"), "{html}");
}
