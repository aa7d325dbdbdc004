//! Tests of the pages of pods, and of apps that run on every agent.

use super::*;

/// Returns a cluster with a pod that has one task.
fn with_pod() -> (State, TaskId) {
    let container = |name: &str| {
        let image = json!({"kind": "DOCKER", "id": format!("{name}:1")});
        json!({"name": name, "image": image, "resources": {"cpus": 0.1, "mem": 32}})
    };
    let document = json!({
        "id": "/shop", "scaling": {"kind": "fixed", "instances": 1},
        "initContainers": [container("setup")], "containers": [container("web"), container("proxy")],
    });
    let mut state = cluster(&[("a", "")]);
    let pod = add_app(&mut state, spec::app::pod::create(&document, &Features::default()).unwrap());
    let task = add_task(&mut state, &pod, &AgentId::new("a"), &[]);
    (state, task)
}

#[test]
fn a_pod_has_a_badge_and_is_found_by_any_of_its_images() {
    let html = page(&with_pod().0, "/ui/apps?q=setup:1");
    assert!(html.contains("/shop</a> <span class=\"badge grey\">pod<"), "{html}");
}

#[test]
fn the_pages_of_a_pod_and_its_task_list_the_containers_in_order() {
    let (state, task) = with_pod();
    for address in ["/ui/app/shop".to_owned(), format!("/ui/task/{task}")] {
        let html = page(&state, &address);
        let table = &html[position(&html, "data-key=\"containers\"")..];
        let rows = ["setup", "web", "proxy"].map(|name| position(table, &format!("<code>{name}:1</code>")));
        assert!(rows.is_sorted(), "{address}: {table}");
    }
}

#[test]
fn logs_and_commands_offer_the_main_container_first() {
    let (mut state, task) = with_pod();
    let choice = "<select name=\"container\"><option value=\"web\">";
    assert_eq!(page(&state, &format!("/ui/task/{task}")).matches(choice).count(), 3);
    let html = page(&state, "/ui/logs/shop?container=setup");
    assert!(html.contains(choice) && html.contains("<option value=\"setup\" selected>"), "{html}");
    add_app(&mut state, app("/web", json!({})));
    assert!(!page(&state, "/ui/logs/web").contains("name=\"container\""));
}

#[test]
fn the_editor_begins_with_the_short_document_of_the_pod() {
    let (state, _) = with_pod();
    let html = page(&state, "/ui/edit-app/shop");
    let text = html[position(&html, "<textarea")..position(&html, "</textarea>")].split_once('>').unwrap().1;
    let document: serde_json::Value = text.replace("&quot;", "\"").parse().unwrap();
    let read = spec::app::pod::create(&document, &Features::default()).unwrap();
    assert_eq!(read, *state.apps[&app_id("/shop")].app);
    assert_eq!((&document["scaling"]["instances"], document.get("scheduling")), (&json!(1), None));
}

#[test]
fn an_app_on_every_agent_cannot_be_scaled() {
    let mut state = cluster(&[("a", "")]);
    let each = add_app(&mut state, app("/each", json!({"perAgent": true})));
    let task = add_task(&mut state, &each, &AgentId::new("a"), &[]);
    assert!(page(&state, "/ui/apps").contains(">one per agent<"));
    let html = page(&state, "/ui/app/each");
    assert!(html.contains("clusterctl restart /each") && !html.contains("clusterctl scale"), "{html}");
    let html = page(&state, &format!("/ui/task/{task}"));
    assert!(html.contains("clusterctl kill") && !html.contains("--scale"), "{html}");
}
