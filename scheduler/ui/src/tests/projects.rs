//! Tests of projects on the overview and on their own page.

use views::json::measured_agents::RequestRate;

use super::*;

#[test]
fn a_project_is_one_row_with_its_worst_state_and_all_its_traffic() {
    let mut state = cluster(&[("a", "")]);
    let web =
        add_app(&mut state, app("/shop/web", json!({"labels": {"com.docker.compose.project": "shop"}})));
    let api = add_app(&mut state, app("/shop/api", json!({})));
    add_app(&mut state, app("/team/tool", json!({})));
    add_task(&mut state, &web, &AgentId::new("a"), &[]);
    let traffic = [web, api].map(|app| (app.id.clone(), RequestRate { requests: 1.5, errors: 0.0 })).into();
    let measured = MeasuredAgents { traffic, ..MeasuredAgents::default() };
    let html = page_with(&Principal::local(), &state, &measured, Vec::new(), "/ui");
    let order =
        ["/ui/project/shop", ">partly down<", "1/2 ready", "3.0 req/s", "/ui/app/team/tool", ">Problems<"];
    assert!(order.map(|part| position(&html, part)).is_sorted(), "{html}");
    let html = page(&state, "/ui/project/shop");
    assert!(html.contains(">app /shop/api<") && !html.contains("/team/tool"), "{html}");
}

#[test]
fn the_label_of_a_project_does_not_become_a_command() {
    for (label, shown) in [("my_shop", "my_shop"), ("x;reboot", "my-shop")] {
        let mut state = cluster(&[]);
        add_app(&mut state, app("/my-shop/web", json!({"labels": {"com.docker.compose.project": label}})));
        position(&page(&state, "/ui/project/my-shop?tab=logs"), &format!("compose -p {shown} logs"));
    }
}
