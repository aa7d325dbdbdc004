//! Tests of the web UI over REST: who makes a page, what its actions do, and its streams.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, BodyDataStream};
use axum::http::{Request, StatusCode};
use base::ids::{AgentId, GroupId};
use base::time::Timestamp;
use diagnosis::measured::master_status::MasterStatus;
use diagnosis::measured::usage::{UsageReport, UsageUpdate};
use diagnosis::waits::QueueReports;
use futures_util::StreamExt;
use master::context::StreamSource;
use planner::placement::{QueueReport, RejectCounts, UnfitAgent};
use serde_json::{Value, json};
use spec::streams::log_frame::LogFrame;
use spec::streams::usage_history::{TaskUsageHistory, UsageSample};
use spec::wire::{MachineConditions, ResourceUsage, StreamError, TaskState, Usage};
use state::agent_condition::AgentCondition;
use state::feasibility::Reason;
use state::{Command, Scheduling};
use tokio::net::TcpListener;
use tower::ServiceExt;

use super::fake_membership::master;
use super::leader_proxy::served;
use super::{TestMaster, accept, alive, follows, others_wait, soon, stopped_clock};
use crate::access::restricted_cluster::measured_agents;
use crate::routes::RouteMatch;
use crate::routes::table::UNKNOWN;

/// An action as a page offers it.
#[derive(Debug)]
struct OfferedAction {
    method: String,
    url: String,
    body: String,
}

/// Returns the value of an attribute in a part of a page.
fn attribute(part: &str, name: &str) -> Option<String> {
    let value = part.split_once(&format!(" {name}=\""))?.1.split('"').next()?;
    Some(value.replace("&quot;", "\"").replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&"))
}

/// Returns the actions of a page. A field has the value that it begins with.
fn actions(page: &str) -> Vec<OfferedAction> {
    let forms = page.split("<form").skip(1).map(|form| form.split("</form>").next().unwrap());
    let action = |form: &str| {
        let (method, mut url) = (attribute(form, "data-method")?, attribute(form, "data-url")?);
        let mut body: Value = attribute(form, "data-body").map_or(json!({}), |body| body.parse().unwrap());
        for input in form.split("<input").skip(1).map(|input| input.split('>').next().unwrap()) {
            let (name, value) = (attribute(input, "name"), attribute(input, "value"));
            let (Some(name), Some(value)) = (name, value.filter(|value| !value.is_empty())) else { continue };
            match attribute(input, "data-in").as_deref() {
                Some("query") => url = format!("{url}?{name}={value}"),
                _ => body[name] = value.parse::<u64>().unwrap().into(),
            }
        }
        Some(OfferedAction { method, url, body: body.to_string() })
    };
    forms.filter_map(action).collect()
}

/// Sends the action with this method whose address contains `part`.
async fn act(master: &TestMaster, address: &str, method: &str, part: &str) {
    let page = master.get(address).await.text;
    let offered = actions(&page);
    let action = offered.iter().find(|action| action.method == method && action.url.contains(part));
    let action = action.unwrap_or_else(|| panic!("no {method} {part} among {offered:?}"));
    let answer = master.call(method, &action.url, action.body.clone()).await;
    assert!(answer.status.is_success(), "{action:?}: {}", answer.text);
}

#[tokio::test]
async fn the_root_leads_to_the_first_page() {
    let master = TestMaster::new(1).await;
    let root = master.get("/").await;
    assert_eq!((root.status.as_u16(), root.header("location")), (302, "/ui/"));
    let page = master.get("/ui/").await;
    assert_eq!((page.status.as_u16(), page.header("content-type")), (200, "text/html; charset=utf-8"));
    let policy = page.header("content-security-policy");
    assert!(policy.contains("script-src 'self'; worker-src 'self';"), "{policy}");
    assert!(policy.contains("ws://127.0.0.1:8080"), "{policy}");
    assert!(!page.text.contains("style=") && !page.text.contains("onclick"), "the policy forbids these");
    assert_eq!(master.get("/ui/app/none").await.status, 404);
    assert_eq!(master.post("/ui/apps", json!({})).await.status, 405);
}

#[tokio::test]
async fn files_are_kept_by_browsers_under_the_address_of_their_content() {
    let master = TestMaster::new(0).await;
    let script = master.get(&ui::asset_url("ui.js")).await;
    let worker = master.get(&ui::asset_url("changes.js")).await;
    for file in [&script, &worker] {
        assert_eq!(file.header("content-type"), "text/javascript; charset=utf-8");
        assert!(file.header("cache-control").contains("immutable"));
    }
    // A worker has a policy of its own.
    assert!(worker.header("content-security-policy").contains("connect-src 'self'"));
    let other = master.get("/ui/assets/0/ui.js").await;
    assert!(other.header("cache-control").contains("no-store") && other.text == script.text);
    assert_eq!(master.get("/ui/assets/0/secret").await.status, 404);
}

#[tokio::test]
async fn each_link_and_each_action_of_a_page_has_a_route() {
    let mut leader = TestMaster::new(2).await;
    *leader.fake.known.lock() = vec![master(1, "m1"), master(2, "m2")];
    leader.app("/shop/web", json!({"instances": 2})).await;
    let task = leader.task("/shop/web", 1, TaskState::Running).await;
    leader
        .post("/v1/jobs", json!({"id": "report", "run": {"cmd": "true", "cpus": 1, "mem": 32, "disk": 0}}))
        .await;
    leader.post("/v1/jobs/report/runs", json!({})).await.expect(201);
    leader.put("/v2/apps/shop/web", json!({"cmd": "sleep 2000"})).await.expect(200);
    let agent = format!("/ui/agent/{}", leader.agent(1));
    let task = format!("/ui/task/{task}");
    let pages = [
        "/ui",
        "/ui/apps",
        "/ui/app/shop/web",
        "/ui/logs/shop/web",
        "/ui/project/shop",
        "/ui/jobs",
        "/ui/job/report",
        "/ui/queue",
        "/ui/routes",
        "/ui/volumes",
        "/ui/secrets",
        "/ui/quotas",
        "/ui/accounting",
        "/ui/tokens",
        "/ui/alerts",
        "/ui/timeline",
        "/ui/network",
    ];
    let more = [
        "/ui/agents",
        "/ui/machines",
        &agent,
        &task,
        "/ui/map",
        "/ui/masters",
        "/ui/events",
        "/ui/new-app",
        "/ui/new-job",
    ];
    let mut count = 0;
    for address in pages.into_iter().chain(more) {
        let page = leader.get(address).await;
        assert_eq!(page.status, 200, "{address}");
        for action in actions(&page.text) {
            assert_ne!(
                RouteMatch::of("GET", action.url.split('?').next().unwrap()).route.path,
                UNKNOWN.path,
                "{action:?}"
            );
            count += 1;
        }
        for link in page.text.split("href=\"").skip(1).map(|link| link.split('"').next().unwrap()) {
            if link.starts_with("/ui") && !link.starts_with("/ui/assets") {
                let target = leader.get(&link.replace("&amp;", "&")).await;
                assert_eq!(target.status, 200, "{address} links to {link}");
            }
        }
    }
    assert!(count > 10, "only {count} actions were found");
}

#[tokio::test]
async fn actions_do_what_they_say() {
    let mut master = TestMaster::new(2).await;
    master.app("/web", json!({"instances": 2})).await;
    let task = master.task("/web", 1, TaskState::Running).await;
    let instances =
        |master: &TestMaster| master.cluster.state().app(&"/web".parse().unwrap()).unwrap().app.instances;
    act(&master, "/ui/app/web", "POST", "/restart").await;
    master.settle().await;
    let page = master.get("/ui/app/web").await.text;
    let suspend = actions(&page).into_iter().find(|action| action.body == r#"{"instances":0}"#).unwrap();
    master.call(&suspend.method, &suspend.url, suspend.body).await.expect(200);
    master.settle().await;
    assert_eq!(instances(&master), 0);
    let page = master.get("/ui/app/web").await.text;
    let resume = actions(&page).into_iter().find(|action| action.body == r#"{"instances":2}"#).unwrap();
    master.call(&resume.method, &resume.url, resume.body).await.expect(200);
    master.settle().await;
    assert_eq!(instances(&master), 2);
    act(&master, &format!("/ui/task/{task}"), "POST", "/v2/tasks/delete?scale=true").await;
    master.settle().await;
    assert_eq!(instances(&master), 1);
    let agent = master.agent(1);
    act(&master, &format!("/ui/agent/{agent}"), "POST", "/drain").await;
    let scheduling = master.cluster.state().agents[&agent].scheduling;
    assert!(matches!(scheduling, Scheduling::Draining { deadline: Some(_) }), "{scheduling:?}");
    act(&master, "/ui/app/web", "DELETE", "/v2/apps/web").await;
    assert!(master.cluster.state().app(&"/web".parse().unwrap()).is_none());
}

/// A deployment can change several apps, and what one of them lacks is not the fault of the others.
#[tokio::test]
async fn the_page_of_an_app_names_the_other_apps_that_its_deployment_waits_for() {
    let mut master = TestMaster::new(1).await;
    for id in ["/good", "/big"] {
        master.app(id, json!({})).await;
    }
    master.task("/big", 1, TaskState::Staging).await;
    let changed = ["/good", "/big"].map(|id| json!({"id": id, "cmd": "sleep 2000"}));
    master.put("/v2/apps", json!(changed)).await.expect(200);
    for (address, is_named) in [("/ui/app/good", true), ("/ui/app/big", false)] {
        let page = master.get(address).await.text;
        assert!(page.contains("the task has not started yet"), "{address}: {page}");
        let names = page.contains("<a href=\"/ui/app/big\">/big</a>: an outdated task");
        assert_eq!(names, is_named, "{address}: {page}");
    }
}

/// The old tasks go on, so the app looks well if its page does not say what has happened.
#[tokio::test]
async fn the_page_of_an_app_whose_change_has_failed_says_so_and_shows_what_serves() {
    let mut master = TestMaster::new(1).await;
    master.app("/web", json!({})).await;
    master.task("/web", 1, TaskState::Running).await;
    let page = master.get("/ui/app/web?tab=versions").await.text;
    assert!(page.contains("badge green\">current<") && !page.contains("badge grey\">outdated<"), "{page}");
    master.put("/v2/apps/web", json!({"cmd": "broken"})).await.expect(200);
    master.task("/web", 1, TaskState::Failed).await;
    let page = master.get("/ui/app/web?tab=versions").await.text;
    for part in [
        "badge orange\">deploy failed<",
        "<code>sleep 1000</code> <span class=\"badge grey\">outdated<",
        "badge grey\">current, not ready<",
    ] {
        assert!(page.contains(part), "{part} is missing in {page}");
    }
    let reason = "it is Failed";
    let logs = master.get("/ui/logs/web").await.text;
    assert!(logs.contains(reason) && !logs.contains("<summary>Last lines"), "{logs}");

    // Back at the definition that serves, the failure is of the past.
    master.put("/v2/apps/web?force=true", json!({"cmd": "sleep 1000"})).await.expect(200);
    let page = master.get("/ui/app/web").await.text;
    let [tasks, failures] =
        ["data-key=\"tasks\"", "data-key=\"failures\""].map(|part| page.find(part).unwrap());
    assert!(tasks < failures && page.contains("badge grey\">old version<"), "{page}");
    assert!(!master.get("/ui/logs/web").await.text.contains(reason));
}

/// To roll back would delete them, also those that are well.
#[tokio::test]
async fn a_deployment_is_cancelled_without_deleting_the_apps_that_it_has_created() {
    let master = TestMaster::new(0).await;
    let command = |master: &TestMaster| {
        let state = master.cluster.state();
        assert!(state.app(&"/well".parse().unwrap()).is_some());
        state.app(&"/web".parse().unwrap()).and_then(|entry| entry.app.cmd.clone())
    };
    let apps = json!([{"id": "/web", "cmd": "sleep 1"}, {"id": "/well", "cmd": "sleep 1"}]);
    master.put("/v2/apps", apps).await.expect(200);
    let page = master.get("/ui/app/web").await.text;
    assert!(page.contains("would delete the new apps: /web, /well."), "{page}");
    act(&master, "/ui/app/web", "DELETE", "/v2/deployments/").await;
    assert!(master.cluster.state().deployments.is_empty());
    assert_eq!(command(&master).as_deref(), Some("sleep 1"));
    master.put("/v2/apps/web", json!({"cmd": "sleep 2"})).await.expect(200);
    act(&master, "/ui/app/web", "DELETE", "/v2/deployments/").await;
    assert_eq!(command(&master).as_deref(), Some("sleep 1"), "it rolls back");
}

#[tokio::test]
async fn an_app_goes_back_from_a_stopped_release() {
    let mut master = TestMaster::new(1).await;
    master.app("/web", json!({})).await;
    master.task("/web", 1, TaskState::Running).await;
    master.put("/v2/apps/web", json!({"cmd": "broken"})).await.expect(200);
    master.task("/web", 1, TaskState::Failed).await;
    assert!(master.cluster.state().deployments.values().all(|deployment| deployment.is_stopped()));
    let page = master.get("/ui/app/web").await.text;
    let advice = "&quot;Cancel and roll back&quot; rolls back, &quot;Try again&quot; tries again";
    assert_eq!(page.matches(advice).count(), 1, "it names the buttons, once: {page}");
    let effect = "Restores the previous definitions: /web changes cmd: broken -&gt; sleep 1000.";
    assert!(page.contains(effect), "{effect} is missing in {page}");
    act(&master, "/ui/app/web", "PUT", "/v2/apps/web?").await;
    let state = master.cluster.state();
    assert_eq!(state.app(&"/web".parse().unwrap()).unwrap().app.cmd.as_deref(), Some("sleep 1000"));
}

/// The release has another number of tasks.
#[tokio::test]
async fn actions_on_an_app_say_how_they_end_its_stopped_release() {
    let mut master = TestMaster::new(1).await;
    master.app("/web", json!({"instances": 3})).await;
    master.task("/web", 1, TaskState::Running).await;
    master.put("/v2/apps/web", json!({"cmd": "broken", "instances": 2})).await.expect(200);
    master.task("/web", 1, TaskState::Failed).await;
    assert!(master.cluster.state().deployments.values().all(|deployment| deployment.is_stopped()));
    let page = master.get("/ui/app/web").await.text;
    for part in [
        "cmd: broken -&gt; sleep 1000. The number of tasks changes from 2 to 3.",
        "<code>clusterctl scale /web 2 --force</code>",
        "<code>clusterctl scale /web 0 --force</code>",
    ] {
        assert!(page.contains(part), "{part} is missing in {page}");
    }
    act(&master, "/ui/app/web", "PATCH", "/v2/apps/web?").await;
    let state = master.cluster.state();
    let app = &state.app(&"/web".parse().unwrap()).unwrap().app;
    assert_eq!((app.cmd.as_deref(), app.instances), (Some("sleep 1000"), 2));
}

/// The worst condition alone would hide what a person has done.
#[tokio::test]
async fn the_map_shows_a_drain_beside_what_is_wrong_with_the_machine() {
    let master = TestMaster::new(1).await;
    let machine =
        MachineConditions { dns: Some("port 53 is taken".to_owned()), ..MachineConditions::default() };
    let condition = AgentCondition { machine, ..AgentCondition::default() };
    master.cluster.set_agent_conditions([(master.agent(1), condition.into())].into());
    act(&master, &format!("/ui/agent/{}", master.agent(1)), "POST", "/drain").await;
    let map = master.get("/ui/map").await.text;
    assert!(map.contains(">DNS, drained<"), "{map}");
}

/// The task that serves runs the definition before, and the next one would fail.
#[tokio::test]
async fn an_app_that_keeps_a_failed_definition_is_shown_with_the_way_back() {
    let mut master = TestMaster::new(1).await;
    for id in ["/a", "/b"] {
        master.app(id, json!({})).await;
        master.task(id, 1, TaskState::Running).await;
    }
    let changed = ["/a", "/b"].map(|id| json!({"id": id, "cmd": "sleep 2000"}));
    let accepted = master.put("/v2/apps", json!(changed)).await.expect(200);
    master.task("/b", 1, TaskState::Failed).await;
    let page = master.get("/ui/app/a").await.text;
    assert!(!page.contains("This cancels the stopped deployment"), "the script asks about /b: {page}");
    let deployment = accepted["deploymentId"].as_str().unwrap();
    assert_eq!(master.delete(&format!("/v2/deployments/{deployment}?force=true")).await.status, 202);
    let (badge, reason) = ("badge orange\">deploy failed<", "the current definition has failed");
    for address in ["/ui", "/ui/apps", "/ui/app/b"] {
        let page = master.get(address).await.text;
        assert!(page.contains(reason) && (address == "/ui" || page.contains(badge)), "{address}: {page}");
    }
    let page = master.get("/ui/app/b").await.text;
    assert!(page.contains("&quot;Roll back&quot; rolls back to the last version that worked"), "{page}");
    act(&master, "/ui/app/b", "PUT", "/v2/apps/b?").await;
    assert!(!master.get("/ui/app/b").await.text.contains(reason));
}

/// When many agents are silent, the masters may never declare them lost.
#[tokio::test]
async fn the_page_of_a_silent_agent_can_say_that_its_machine_is_off() {
    let mut master = TestMaster::new(2).await;
    master.app("/web", json!({})).await;
    let (task, agent) = (master.task("/web", 1, TaskState::Running).await, master.agent(1));
    let address = format!("/ui/agent/{agent}");
    assert!(!master.get(&address).await.text.contains("/off\""), "the agent answers");
    let silent = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
    master.cluster.set_agent_conditions([(agent, silent.into())].into());
    act(&master, &address, "POST", "/off").await;
    assert!(!master.cluster.state().tasks.contains_key(&task));
}

/// It may have ended long ago.
#[tokio::test]
async fn the_page_of_a_task_says_that_its_agent_is_silent() {
    let mut master = TestMaster::new(1).await;
    master.app("/web", json!({})).await;
    let task = master.task("/web", 1, TaskState::Running).await;
    let silent = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
    master.cluster.set_agent_conditions([(master.agent(1), silent.into())].into());
    let page = master.get(&format!("/ui/task/{task}")).await.text;
    assert!(page.contains("badge red\">agent unresponsive<"), "{page}");
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_a_master_shows_its_own_copy() {
    let master = TestMaster::new(0).await;
    master.app("/web", json!({})).await;
    master.cluster.set_leadership(follows(2, None));
    let page = master.get("/ui/apps").await;
    assert_eq!(page.status, 200);
    assert!(page.text.contains("No leader is known") && page.text.contains("/ui/app/web"), "{}", page.text);
    master.put("/v2/apps/web", json!({"instances": 2})).await.expect(503);
}

#[tokio::test]
async fn an_editor_works_during_a_deployment_and_replaces_no_newer_definition() {
    let master = TestMaster::new(0).await;
    master.app("/web", json!({})).await;
    let tag = async || attribute(&master.get("/ui/edit-app/web").await.text, "data-tag").unwrap();
    let document = json!({"id": "/web", "cmd": "sleep 3000"});
    let put = |tag: &str| {
        let request = Request::builder().method("PUT").uri("/v2/apps/web?partialUpdate=false&force=true");
        let request = request.header("host", "127.0.0.1:8080").header("if-match", tag);
        request.body(Body::from(document.to_string())).unwrap()
    };
    let opened = tag().await;
    master.put("/v2/apps/web", json!({"instances": 2})).await.expect(200);
    master.post("/v1/plan?partialUpdate=false", document.clone()).await.expect(409);
    master.post("/v1/plan?partialUpdate=false&force=true", document.clone()).await.expect(200);
    master.send(put(&opened)).await.expect(412);
    master.send(put(&tag().await)).await.expect(200);
}

#[tokio::test]
async fn an_editor_has_the_service_ports_that_a_person_has_chosen_and_no_others() {
    let master = TestMaster::new(0).await;
    master.app("/assigned", json!({})).await;
    master.app("/chosen", json!({"portDefinitions": [{"port": 80}]})).await;
    let ports = async |id: &str| {
        master.get(&format!("/v2/apps{id}")).await.expect(200)["app"]["portDefinitions"][0]["port"].clone()
    };
    assert_eq!(ports("/assigned").await, 10_000);
    assert!(!master.get("/ui/edit-app/assigned").await.text.contains("&quot;port&quot;"));
    assert!(master.get("/ui/edit-app/chosen").await.text.contains("&quot;port&quot;: 80"));
    let document = json!({"id": "/assigned", "cmd": "sleep 2000"});
    master.put("/v2/apps/assigned?partialUpdate=false", document).await.expect(200);
    assert_eq!(ports("/assigned").await, 10_000);
}

/// An app keeps the number that it has if a document names none, so the editor always names one.
#[tokio::test]
async fn an_editor_has_the_present_number_of_tasks_also_with_an_earlier_version() {
    let master = TestMaster::new(0).await;
    master.app("/web", json!({})).await;
    let first = master.get("/v2/apps/web").await.expect(200)["app"]["version"].clone();
    assert!(master.get("/ui/edit-app/web").await.text.contains("&quot;instances&quot;: 1"));
    master.put("/v2/apps/web", json!({"cmd": "sleep 2000", "instances": 3})).await.expect(200);
    let earlier = format!("/ui/edit-app/web?version={}", first.as_str().unwrap());
    let page = master.get(&earlier).await.text;
    assert!(page.contains("&quot;sleep 1000&quot;") && page.contains("&quot;instances&quot;: 3"), "{page}");
    assert_eq!(master.get("/ui/edit-app/web?version=2020-01-01T00:00:00.000Z").await.status, 404);
}

#[tokio::test]
async fn the_editor_of_a_job_has_the_tag_of_its_definition() {
    let master = TestMaster::new(0).await;
    let run = json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"});
    master.post("/v1/jobs", json!({"id": "a", "run": run})).await.expect(201);
    let page = master.get("/ui/edit-job/a").await.text;
    let tag = attribute(&page, "data-tag").unwrap();
    assert_eq!(tag, master.get("/v1/jobs/a").await.header("etag"));
    assert_eq!(attribute(&page, "data-edited").unwrap(), "a");
}

/// Says that tasks of `/web` wait because of this agent.
fn queue_reports(agent: AgentId, reason: Reason) -> Arc<QueueReports> {
    let mut last_agents = RejectCounts { processed: 1, ..RejectCounts::default() };
    last_agents.declined[reason as usize] = 1;
    let detail = "needs 99.0 cpus, 10.0 free".to_owned().into();
    let reasons = vec![reason];
    let sample = vec![UnfitAgent { agent, reasons, lacks_runtime: false, detail }];
    let report = QueueReport { last_agents, sample, ..QueueReport::default() };
    Arc::new([("/web".parse().unwrap(), Arc::new(report))].into_iter().collect())
}

/// By itself it is only a notice.
#[tokio::test]
async fn a_drained_agent_comes_before_the_apps_that_wait_for_it_with_a_link_to_its_page() {
    let master = TestMaster::new(1).await;
    master.app("/web", json!({})).await;
    let agent = master.agent(1);
    act(&master, &format!("/ui/agent/{agent}"), "POST", "/drain").await;
    master.cluster.queue_reports.store(queue_reports(agent.clone(), Reason::AgentMaintenance));
    let page = master.get("/ui").await.text;
    let [drained, app] = ["class=\"affected\"", ">app /web<"].map(|text| page.find(text));
    assert!(drained.is_some() && drained < app, "{page}");
    let link = format!("</code> (or open <a href=\"/ui/agent/{agent}\">node-1</a>) resumes it");
    assert!(page.contains(&link), "{link} is missing in {page}");
}

#[tokio::test]
async fn a_follower_makes_pages_from_its_own_copy_and_asks_the_leader_for_the_rest() {
    let (mut leader, mut follower) = (served(1).await, TestMaster::at("m2:80", 1).await);
    let mut tasks = Vec::new();
    for master in [&mut leader, &mut follower] {
        master.app("/web", json!({"cpus": 1, "instances": 2})).await;
        tasks.push(master.task("/web", 1, TaskState::Running).await);
    }
    follower.app("/own", json!({"instances": 0})).await;
    let address = leader.cluster.options.advertised_http.clone();
    follower.cluster.set_leadership(follows(1, Some(&address)));
    assert_eq!(tasks[0], tasks[1], "both have generated the same ids");
    leader.cluster.queue_reports.store(queue_reports(leader.agent(1), Reason::InsufficientCpus));
    let machine = ResourceUsage { cpus_milli: 2_500, mem_bytes: 0 };
    let measured = vec![(tasks[0].clone(), ResourceUsage { cpus_milli: 777_000, mem_bytes: 0 })];
    let usage = Usage { at: Timestamp::default(), machine, tasks: measured };
    leader.cluster.record_usage(&leader.agent(1), UsageUpdate::Full(UsageReport::from(&usage)));

    // A busy machine may need longer for the answer of the leader than a page waits.
    let get = async |path: &str| loop {
        let page = follower.get(path).await.text;
        if !page.contains("did not respond") {
            break page;
        }
    };
    let apps = soon(get("/ui/apps")).await;
    assert!(apps.contains("/ui/app/own") && apps.contains("ago by master m1"), "{apps}");
    assert!(!apps.contains("notice warning"), "{apps}");
    let web = soon(get("/ui/app/web")).await;
    assert!(web.contains("node-1: needs 99.0 cpus") && web.contains(">777</td>"), "{web}");
    assert!(soon(get("/ui/agents")).await.contains("2.5 of 10 used"));

    // The copy lacks this change.
    for _ in 0..2 {
        leader.app("/later", json!({"instances": 0})).await;
        leader.delete("/v2/apps/later").await.expect(200);
        leader.settle().await;
    }
    let page = soon(get("/ui/apps")).await;
    assert!(page.contains("log entries behind") && page.contains("/ui/app/own"), "{page}");
    // Nothing listens on this port.
    follower.cluster.set_leadership(follows(2, Some("127.0.0.1:1")));
    let page = follower.get("/ui/apps").await.text;
    assert!(page.contains("did not respond") && page.contains("/ui/app/own"), "{page}");
}

/// Starts a leader that sends no data for pages, and returns its address.
async fn leader_without_data() -> String {
    let answer = async || StatusCode::SERVICE_UNAVAILABLE;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move { axum::serve(listener, Router::new().fallback(answer)).await });
    address
}

#[tokio::test]
async fn pages_do_not_guess_what_the_leader_does_not_tell() {
    // A page does not wait for long, and the leader may be slow on a busy machine.
    let _clock = stopped_clock();
    let follower = TestMaster::at("m2:80", 1).await;
    *follower.fake.known.lock() = vec![MasterStatus { reachable: None, ..master(1, "m1") }];

    follower.cluster.set_leadership(follows(2, Some(&leader_without_data().await)));
    let page = follower.get("/ui").await.text;
    assert!(page.contains("did not respond") && page.contains("usage unknown"), "{page}");
    assert!(page.contains("1 member") && !page.contains("reachable") && !page.contains(" used<"), "{page}");
    let page = follower.get("/ui/agents").await.text;
    assert!(page.contains("badge grey\">connected") && !page.contains(" used<"), "{page}");
    assert!(follower.get("/ui/map").await.text.contains("CPUs: usage unknown"));
}

/// After an election the agents report within seconds.
#[tokio::test]
async fn use_that_was_not_reported_yet_does_not_count_as_none() {
    let master = TestMaster::new(2).await;
    let page = master.get("/ui").await.text;
    assert!(page.contains("usage unknown") && !page.contains(" used<"), "{page}");
    let machine = ResourceUsage { cpus_milli: 2_500, mem_bytes: 0 };
    let usage = Usage { at: Timestamp::default(), machine, tasks: Vec::new() };
    master.cluster.record_usage(&master.agent(1), UsageUpdate::Full(UsageReport::from(&usage)));
    let page = master.get("/ui").await.text;
    assert!(page.contains("2.5 of 20 used") && page.contains("No usage data yet from 1 agent"), "{page}");
}

#[tokio::test]
async fn a_page_of_another_master_gets_measurements_only_of_what_its_client_sees() {
    let mut master = TestMaster::new(1).await;
    master.app("/web", json!({"instances": 2})).await;
    let (task, agent) = (master.task("/web", 1, TaskState::Running).await, master.agent(1));
    let tasks = vec![(task, ResourceUsage::default())];
    let usage = Usage { at: Timestamp::default(), machine: ResourceUsage::default(), tasks };
    master.cluster.record_usage(&agent, UsageUpdate::Full(UsageReport::from(&usage)));
    master.cluster.queue_reports.store(queue_reports(agent.clone(), Reason::InsufficientCpus));
    let (all, measured) = (master.cluster.state(), measured_agents(&master.cluster));
    let others = all.visible_in(&GroupId::parse("/shop").unwrap());
    for (state, count) in [(&*all, 1), (&others, 0)] {
        let sent = measured.reduced_to(state, &[agent.clone()].into(), None);
        assert_eq!((sent.task_usage(&agent).len(), sent.queue_reports.len()), (count, count));
        assert!(sent.machine_usage(&agent).is_some());
    }
}

async fn open(master: &TestMaster, path: &str) -> BodyDataStream {
    let request = Request::builder().uri(path).header("host", "127.0.0.1:8080").body(Body::empty()).unwrap();
    let response = master.routes.clone().oneshot(request).await.unwrap();
    assert_eq!(response.status(), 200, "{path}");
    response.into_body().into_data_stream()
}

#[tokio::test]
async fn changes_name_what_they_concern() {
    let master = TestMaster::new(0).await;
    let index = master.cluster.state().index;
    let mut changes = open(&master, &format!("/ui/changes?since={index}")).await;
    master.app("/web", json!({})).await;
    let event = soon(changes.next()).await.unwrap().unwrap();
    let text = String::from_utf8(event.to_vec()).unwrap();
    assert!(text.starts_with("id: ") && text.ends_with("data: app:/web\n\n"), "{text:?}");
    // A client that was away asks for everything that it shows.
    let mut changes = open(&master, &format!("/ui/changes?since={index}")).await;
    let event = soon(changes.next()).await.unwrap().unwrap();
    assert!(event.ends_with(b"data: agent: app: job: master:\n\n"), "{event:?}");
}

/// Reads the next frame of a log stream: the number of the output, and the payload.
async fn next_frame(stream: &mut BodyDataStream) -> (u16, Vec<u8>) {
    let frame = soon(stream.next()).await.unwrap().unwrap();
    assert_eq!(u32::from_be_bytes(frame[..4].try_into().unwrap()) as usize, frame.len() - 6);
    (u16::from_be_bytes(frame[4..6].try_into().unwrap()), frame[6..].to_vec())
}

#[tokio::test]
async fn the_logs_of_an_app_are_one_stream_that_survives_its_agents() {
    let mut master = TestMaster::new(1).await;
    master.app("/web", json!({"instances": 2})).await;
    let first = master.task("/web", 1, TaskState::Running).await;
    let mut stream = open(&master, "/ui/log-stream?app=/web&file=stdout").await;
    let (_, request, parts) = master.next_log().await;
    assert_eq!((&request.task, request.tail_lines, request.follow), (&first, Some(200), true));
    let (number, output) = next_frame(&mut stream).await;
    let output: Value = serde_json::from_slice(&output[1..]).unwrap();
    assert_eq!((&output["task"], &output["file"]), (&json!(first), &json!("stdout")));
    let again = format!("/ui/log-stream?app=/web&file=stdout&from={}/5", output["checksum"]);
    let continued = open(&master, &again).await;
    assert_eq!(master.next_log().await.1.after, Some(5));
    drop(continued);
    let line = LogFrame::Data { position: 7, data: b"2020-01-01T00:00:00.000Z a line\n".to_vec() }.encode();
    parts.send(Ok(line.clone())).await.unwrap();
    assert_eq!(next_frame(&mut stream).await, (number, line));
    // The agent comes back, and its log continues.
    parts.send(Err(StreamError::Unavailable("the session has ended".to_owned()))).await.unwrap();
    assert_eq!(next_frame(&mut stream).await, (number, b"wthe session has ended".to_vec()));
    let (_, request, parts) = master.next_log().await;
    assert_eq!((&request.task, request.after), (&first, Some(7)));
    // A new task is followed from its beginning.
    let second = master.task("/web", 1, TaskState::Running).await;
    let (_, request, _more_parts) = master.next_log().await;
    assert_eq!((&request.task, request.tail_lines), (&second, None));
    let (other, _) = next_frame(&mut stream).await;
    assert_ne!(other, number);
    // A machine is lost, and the client is told why nothing comes.
    master.propose(Command::MarkAgentLost { id: master.agent(1) }).await;
    drop(parts);
    assert_eq!(next_frame(&mut stream).await, (number, b"wagent node-1 is not connected".to_vec()));
    // Its task is replaced, so the log does not go on.
    let (_, _, parts) = master.next_log().await;
    master.propose(Command::Expunge { tasks: vec![first] }).await;
    drop(parts);
    assert_eq!(next_frame(&mut stream).await, (number, b"xagent node-1 is not connected".to_vec()));
    assert_eq!(master.get("/ui/log-stream?app=/none").await.status, 404);
}

#[tokio::test]
async fn a_log_that_finds_room_later_begins_with_its_last_lines() {
    let mut master = TestMaster::new(1).await;
    master.app("/web", json!({"instances": ui::LOG_TASKS_MAX + 1, "cpus": 0.1, "mem": 32})).await;
    for _ in 0..=ui::LOG_TASKS_MAX {
        master.task("/web", 1, TaskState::Running).await;
    }
    let mut stream = open(&master, "/ui/log-stream?app=/web&file=stdout").await;
    let mut logs = Vec::new();
    while logs.len() < ui::LOG_TASKS_MAX {
        next_frame(&mut stream).await;
        logs.push(master.next_log().await);
    }
    tokio::spawn(stream.count());
    logs[0].2.send(Err(StreamError::NotFound("it is gone".to_owned()))).await.unwrap();
    for (_, _, parts) in &logs[1..] {
        parts.send(Ok(LogFrame::End.encode())).await.unwrap();
    }
    let mut followed = Vec::new();
    while followed.len() < ui::LOG_TASKS_MAX {
        followed.push(master.next_log().await);
    }
    let (_, request, _) =
        followed.iter().find(|new| logs.iter().all(|old| old.1.task != new.1.task)).unwrap();
    assert_eq!(request.tail_lines, Some(200));
}

#[tokio::test]
async fn a_log_is_searched_to_its_end_and_then_followed() {
    let mut master = TestMaster::new(1).await;
    master.app("/web", json!({})).await;
    master.task("/web", 1, TaskState::Running).await;
    let mut stream = open(&master, "/ui/log-stream?app=/web&file=stdout&find=Error").await;
    let (_, request, parts) = master.next_log().await;
    assert_eq!((request.contains.as_deref(), request.tail_lines), (Some("Error"), None));
    assert!(!request.follow);
    let (number, _) = next_frame(&mut stream).await;
    // No line has the text, and the agent says how far it has searched.
    let searched = LogFrame::Data { position: 9, data: Vec::new() }.encode();
    parts.send(Ok(searched.clone())).await.unwrap();
    parts.send(Ok(LogFrame::End.encode())).await.unwrap();
    assert_eq!(next_frame(&mut stream).await, (number, searched));
    assert_eq!(next_frame(&mut stream).await, (number, b"f".to_vec()));
    let (_, request, _parts) = master.next_log().await;
    assert_eq!((request.contains.as_deref(), request.after), (Some("Error"), Some(9)));
    assert!(request.follow);
}

#[tokio::test]
async fn the_log_of_an_app_between_two_starts_is_that_of_its_last_failed_task() {
    let mut master = TestMaster::new(1).await;
    master.app("/web", json!({})).await;
    let failed = master.task("/web", 1, TaskState::Running).await;
    master.report(&failed, TaskState::Failed).await;
    let mut stream = open(&master, "/ui/log-stream?app=/web&file=stdout").await;
    let (_, request, parts) = master.next_log().await;
    assert_eq!((&request.task, request.tail_lines), (&failed, Some(200)));
    next_frame(&mut stream).await;
    parts.send(Ok(LogFrame::End.encode())).await.unwrap();
    next_frame(&mut stream).await;
    // The next task is added.
    let next = master.task("/web", 1, TaskState::Running).await;
    let (_, request, _parts) = master.next_log().await;
    assert_eq!(request.task, next);
}

/// A suspended app seems to have written nothing otherwise.
#[tokio::test]
async fn the_logs_of_an_app_have_ended_tasks_if_none_runs_or_if_a_time_is_asked_for() {
    let mut master = TestMaster::new(1).await;
    master.app("/web", json!({"instances": 2})).await;
    let mut tasks = Vec::new();
    for _ in 0..2 {
        tasks.push(master.task("/web", 1, TaskState::Running).await);
    }
    for task in &tasks {
        master.report(task, TaskState::Killed).await;
    }
    others_wait().await;
    for address in ["/ui/app/web", "/ui/logs/web"] {
        let page = master.get(address).await.text;
        assert!(tasks.iter().all(|task| page.contains(&format!("/ui/task/{task}?agent="))), "{page}");
    }
    for query in ["", "&since=2019-01-01T00:00:00Z"] {
        let mut stream = open(&master, &format!("/ui/log-stream?app=/web&file=stdout{query}")).await;
        let mut logs = Vec::new();
        for task in &tasks {
            let output = String::from_utf8(next_frame(&mut stream).await.1).unwrap();
            let is_present = master.cluster.state().tasks.contains_key(task);
            assert!(output.contains(&task.to_string()), "{output} instead of {task}");
            assert_eq!(output.contains(" (ended)"), !is_present, "{output}");
            logs.push(master.next_log().await);
        }
        drop(stream);
        tasks.push(master.task("/web", 1, TaskState::Running).await);
    }
}

#[tokio::test]
async fn the_log_of_a_task_that_the_masters_have_forgotten_is_found_on_its_agent() {
    let mut master = TestMaster::new(1).await;
    let task = "web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1";
    let asks = || {
        let request = Request::builder().uri(format!("/ui/log-stream?task={task}&file=stdout"));
        request.body(Body::empty()).unwrap()
    };
    for (has_log, status) in [(false, 404), (true, 200)] {
        let asking = tokio::spawn(master.routes.clone().oneshot(asks()));
        let (_, search, parts) = master.next_log().await;
        assert_eq!((search.task.to_string().as_str(), search.tail_lines), (task, Some(0)));
        let missing = StreamError::NotFound("there is no log".to_owned());
        parts.send(if has_log { Ok(Vec::new()) } else { Err(missing) }).await.unwrap();
        let response = soon(asking).await.unwrap().unwrap();
        assert_eq!(response.status(), status);
        if has_log {
            let (_, followed, _parts) = master.next_log().await;
            assert_eq!((followed.tail_lines, followed.follow), (Some(200), true));
        }
    }
}

/// Each search may ask hundreds of agents. The page tries again.
#[tokio::test]
async fn a_client_searches_for_at_most_two_logs_at_once() {
    let mut master = TestMaster::new(1).await;
    let path = "/ui/log-stream?task=web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1";
    let routes = master.routes.clone();
    let search = || {
        let request = Request::builder().uri(path).body(Body::empty()).unwrap();
        tokio::spawn(routes.clone().oneshot(request))
    };
    let (first, _second) = (search(), search());
    let (_, _, parts) = master.next_log().await;
    let (_, _, other_parts) = master.next_log().await;
    assert_eq!(soon(search()).await.unwrap().unwrap().status(), 503);
    for parts in [&parts, &other_parts] {
        parts.send(Err(StreamError::NotFound("there is no log".to_owned()))).await.unwrap();
    }
    assert_eq!(soon(first).await.unwrap().unwrap().status(), 404);
    let _third = search();
    master.next_log().await;
}

#[tokio::test]
async fn a_group_without_apps_says_so() {
    let master = TestMaster::new(0).await;
    master.put("/v2/groups/site", json!({"id": "/site"})).await.expect(200);
    let page = master.get("/ui/apps").await.text;
    assert!(page.contains(">no apps</td>") && !page.contains("0/0 ready"), "{page}");
}

/// The overview calls that critical.
#[tokio::test]
async fn a_new_app_whose_task_is_unhealthy_is_down_and_not_only_changing() {
    let mut master = TestMaster::new(1).await;
    let web = json!({"id": "/web", "cmd": "sleep 1000", "healthChecks": [{"path": "/"}]});
    master.post("/v2/apps", web).await.expect(201);
    let task = master.task("/web", 1, TaskState::Running).await;
    master.report_health(&task, TaskState::Running, vec![alive(false)]).await;
    for (address, text) in [("/ui", ">critical<"), ("/ui/apps", ">down<"), ("/ui/app/web", ">down<")] {
        let page = master.get(address).await.text;
        assert!(page.contains(text), "{text} is missing in {page}");
    }
}

#[tokio::test]
async fn agents_are_asked_for_the_usage_that_a_page_shows() {
    let mut master = TestMaster::new(1).await;
    master.app("/web", json!({"cpus": 2, "instances": 2})).await;
    let ended = master.task("/web", 1, TaskState::Running).await;
    let task = master.task("/web", 1, TaskState::Running).await;
    master.report(&ended, TaskState::Killed).await;
    others_wait().await;
    let routes = master.routes.clone();
    let request = Request::builder().uri("/ui/usage?app=/web").body(Body::empty()).unwrap();
    let asking = tokio::spawn(routes.oneshot(request));
    let (agent, source, parts) = accept(soon(master.streams.recv()).await.unwrap());
    let StreamSource::Usage(tasks) = source else { panic!("{source:?}") };
    assert_eq!((agent, &tasks), (master.agent(1), &vec![task.clone(), ended]));
    let highest = ResourceUsage { cpus_milli: 1_500, mem_bytes: 1 << 20 };
    let samples = vec![UsageSample { at: Timestamp::default(), highest }];
    let history = TaskUsageHistory { task, samples }.encode();
    // No more is read than was asked for.
    for _ in 0..3 {
        let _ = parts.send(Ok(history.clone())).await;
    }
    let response = soon(asking).await.unwrap().unwrap();
    let body = http_body_util::BodyExt::collect(response.into_body()).await.unwrap().to_bytes();
    let charts = String::from_utf8(body.to_vec()).unwrap();
    assert!(charts.contains("at most 1.5 of 2 reserved"), "{charts}");
    assert_eq!(charts.matches("&quot;tone&quot;").count(), 4, "two in each chart");
}

#[tokio::test]
async fn a_job_is_checked_before_it_is_saved_with_its_schedules() {
    let master = TestMaster::new(0).await;
    let document = |cron: &str| {
        let schedule = json!({"id": "daily", "cron": cron, "timezone": "UTC"});
        json!({"id": "report", "run": {"cmd": "true", "cpus": 1, "mem": 32, "disk": 0}, "schedules": [schedule]})
    };
    let plan = master.post("/v1/plan/job", document("0 3 * * *")).await.expect(200);
    assert_eq!((&plan["job"], &plan["created"]), (&json!("report"), &json!(true)));
    master.post("/v1/plan/job", document("never")).await.expect(422);
    assert!(master.cluster.state().jobs.is_empty(), "a plan changes nothing");
    master.post("/v1/jobs", document("0 3 * * *")).await.expect(201);
    let plan = master.post("/v1/plan/job", document("0 4 * * *")).await.expect(200);
    assert_eq!(
        plan["changes"],
        json!([{"field": "schedules[0].cron", "before": "0 3 * * *", "after": "0 4 * * *"}])
    );
    master.put("/v1/jobs/report?replaceSchedules=true", document("0 4 * * *")).await.expect(200);
    let state = master.cluster.state();
    let job = state.jobs.values().next().unwrap();
    assert_eq!(job.job.schedules[0].cron.to_string(), "0 4 * * *");
}
