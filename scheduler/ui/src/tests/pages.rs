//! Tests of what pages have in common.

use base::ids::GroupId;
use state::AccessRole;

use super::*;

#[test]
fn pages_with_what_tasks_write_load_the_script_that_shows_it() {
    let (state, task) = hostile_state();
    let task = format!("/ui/task/{task}");
    let mut count = 0;
    for address in ["/ui", "/ui/apps", "/ui/app/shop/web", "/ui/logs/shop/web", &task, "/ui/events"] {
        let html = page(&state, address);
        let has_output = ["data-text=", "data-log=", "data-exec="].iter().any(|part| html.contains(part));
        assert_eq!(html.contains("/output.js\""), has_output, "{address}: {html}");
        count += usize::from(has_output);
    }
    assert_eq!(count, 3, "the pages of the app, its log and its task");
}

#[test]
fn only_pages_with_charts_load_their_library() {
    let (state, task) = hostile_state();
    let task = format!("/ui/task/{task}");
    for (address, has_charts) in
        [("/ui", false), ("/ui/app/shop/web", false), ("/ui/app/shop/web?tab=metrics", true), (&task, true)]
    {
        let html = page(&state, address);
        assert_eq!([html.contains("/uplot.js\""), html.contains("/ui/usage?")], [has_charts; 2], "{address}");
    }
}

#[test]
fn the_map_draws_tasks_by_their_sizes_in_the_colours_of_their_groups() {
    let mut state = cluster(&[("a", "")]);
    for (id, cpus) in [("/shop/db", 2.0), ("/shop/web", 0.5), ("/lab/train", 1.0)] {
        let definition = add_app(&mut state, app(id, json!({"cpus": cpus})));
        add_task(&mut state, &definition, &AgentId::new("a"), &[]);
    }
    let block = |tone, from, width, title| {
        format!("<rect class=\"tone-{tone}\" x=\"{from}\" width=\"{width}\" height=\"1\"><title>{title}<")
    };
    let html = page(&state, "/ui/map");
    for block in [
        block(0, 0, 250, "/lab/train: 1 CPUs"),
        block(1, 250, 500, "/shop/db: 2 CPUs"),
        block(1, 750, 125, "/shop/web: 0.5 CPUs"),
    ] {
        position(&html, &block);
    }
    let html = page(&state, "/ui/map?group=/shop");
    position(&html, &block(1, 500, 125, "/shop/web: 0.5 CPUs"));
    position(&html, &block(7, 625, 250, "/lab/train: 1 CPUs"));
    position(&page(&state, "/ui/map?size=mem"), "/shop/db: 32 MiB");
}

/// The first page has to stay small, and people need the cause.
#[test]
fn a_lost_machine_is_one_problem_that_names_some_of_its_apps() {
    let mut state = cluster(&[("a", ""), ("b", "")]);
    for number in 0..40 {
        let definition = add_app(&mut state, app(&format!("/app-{number}"), json!({"cpus": 0.01})));
        let task = add_task(&mut state, &definition, &AgentId::new("a"), &[]);
        update_task(&mut state, &task, |task| task.condition = Condition::Unreachable);
    }
    state.agents.get_mut(&AgentId::new("a")).map(Arc::make_mut).unwrap().presence = Presence::Lost;
    let html = page(&state, "/ui");
    assert_eq!(
        (html.matches("class=\"head\"").count(), html.matches(">app /app-").count()),
        (1, 8),
        "{html}"
    );
    assert!(position(&html, ">agent a<") < position(&html, ">and 32 more<"));
}

/// Those of one task would stay beside the failure of the next one.
#[test]
fn the_last_lines_of_a_task_are_known_by_its_id() {
    let (state, task) = hostile_state();
    let html = page(&state, "/ui/app/shop/web");
    assert!(html.contains(&format!("data-key=\"{task} stderr\"")), "{html}");
}

/// Screen readers read these lines aloud. Their users do not see that a list changes while they type.
#[test]
fn lists_say_how_many_items_a_filter_has_found() {
    let mut state = cluster(&[("a", ""), ("b", "")]);
    for address in ["/ui/apps", "/ui/jobs"] {
        assert!(page(&state, address).contains("role=\"status\">There are no "), "{address}");
    }
    add_app(&mut state, app("/web", json!({})));
    let report = job("report", json!({}), json!({}));
    state.jobs.insert(report.id.clone(), Arc::new(job_entry(&report)));
    for (address, noun, text) in [
        ("/ui/apps", "app", "web"),
        ("/ui/jobs", "job", "report"),
        ("/ui/agents", "agent", "a"),
        ("/ui/events", "event", "masters"),
    ] {
        let status = |query: &str| {
            let html = page(&state, &format!("{address}{query}"));
            let (_, rest) = html.split_once("data-key=\"status\" role=\"status\">").unwrap();
            rest.split("</p>").next().unwrap().to_owned()
        };
        assert_eq!(status(""), "");
        assert_eq!(status(&format!("?q={text}")), format!("1 {noun} found."));
        assert_eq!(status("?q=none"), format!("No {noun} matches."));
    }
}

#[test]
fn events_are_found_by_what_people_see() {
    let state = cluster(&[("a&b", "")]);
    for (text, is_found) in [("agent+a%26b+has", true), ("ui", false), ("amp", false)] {
        let joined = Event::AgentJoined { agent: state.agents[&AgentId::new("a&b")].clone() };
        let html = page_after(&state, vec![joined], &format!("/ui/events?q={text}"));
        assert_eq!(html.contains("1 event found."), is_found, "{text}: {html}");
    }
}

/// People search in the header for what a log line or an alert names.
#[test]
fn the_search_finds_tasks_by_their_short_ids_and_leads_to_agents() {
    let mut state = cluster(&[("node-1", "")]);
    let web = add_app(&mut state, app("/shop/web", json!({})));
    let task = add_task(&mut state, &web, &AgentId::new("node-1"), &[]);
    let link = format!("<a href=\"/ui/task/{task}\">Task 00000000</a> of <a href=\"/ui/app/shop/web\">");
    for text in ["00000000", &task.to_string()] {
        let html = page(&state, &format!("/ui/apps?q={text}"));
        assert!(html.contains(&link) && !html.contains("Search jobs"), "{html}");
    }
    let (task, message) = (state.remove_task(&task).unwrap(), String::new());
    let ended = Event::TaskEnded { task, state: TaskState::Killed, message, at: Timestamp::default() };
    let html = page_after(&state, vec![ended], "/ui/apps?q=00000000");
    assert!(html.contains(&link), "it has ended: {html}");
    assert!(page(&state, "/ui/apps?q=127.0.0.1").contains("href=\"/ui/agents?q=127.0.0.1\""));
    assert!(page(&state, "/ui/agents?q=127.0.0.1").contains("/ui/agent/node-1"));
}

/// They would learn it from an error. The script would ask for a plan, which the masters refuse and record.
#[test]
fn editors_tell_clients_who_may_only_look_that_they_cannot_deploy() {
    let viewer = Principal { role: AccessRole::View, ..Principal::local() };
    for address in ["/ui/new-app", "/ui/new-job"] {
        let reason =
            "or deploy definitions: your access token has the role view, and this needs the role deploy";
        let html = page_for(&viewer, &State::default(), Vec::new(), address);
        assert!(html.contains(reason) && !html.contains("data-editor"), "{address}: {html}");
        let html = page(&State::default(), address);
        assert!(!html.contains("or deploy definitions") && html.contains("data-editor"), "{address}: {html}");
    }
}

/// Their access token is refused everywhere else.
#[test]
fn new_apps_and_jobs_begin_in_the_group_that_the_client_may_change() {
    let client = Principal { token_group: GroupId::parse("/shop/eu").unwrap(), ..Principal::local() };
    for (address, id) in [("/ui/new-app", "/shop/eu/hello"), ("/ui/new-job", "shop.eu.report")] {
        let html = page_for(&client, &State::default(), Vec::new(), address);
        assert!(html.contains(&format!("&quot;id&quot;: &quot;{id}&quot;")), "{address}: {html}");
    }
}

#[test]
fn an_address_that_names_nothing_is_not_found() {
    let state = cluster(&[]);
    let missing = [
        "/ui/nowhere",
        "/ui/app/none",
        "/ui/task/what",
        "/ui/job/none",
        "/ui/agent/none",
        "/ui/edit-app/none",
    ];
    for address in missing {
        assert!(page(&state, address).contains("<h1>Not found</h1>"), "{address}");
    }
}

#[test]
fn the_map_of_many_machines_with_long_names_is_no_larger_than_a_page_may_be() {
    let mut state = State::default();
    for number in 0..2_000 {
        let agent = add_agent(&mut state, info(&format!("{number:0>100}"), ""));
        state.agents.get_mut(&agent).map(Arc::make_mut).unwrap().presence = Presence::Lost;
    }
    let map = page(&state, "/ui/map");
    assert!(map.len() < 1_000_000 && map.contains("more: "), "it takes {} bytes", map.len());
}

#[test]
fn the_map_offers_few_of_very_many_attributes() {
    let mut state = State::default();
    for agent in 0..10 {
        let attributes = (0..100).map(|number| format!("{agent}-{number:a<1000}=x "));
        add_agent(&mut state, info(&format!("node-{agent}"), &attributes.collect::<String>()));
    }
    let map = page(&state, "/ui/map");
    assert!(map.len() < 500_000, "it takes {} bytes", map.len());
}

#[test]
fn pages_of_a_large_cluster_are_small() {
    let mut state = State::default();
    let agents: Vec<AgentId> = (0..500)
        .map(|number| {
            add_agent(&mut state, info(&format!("node-{number:03}"), &format!("rack=r{}", number % 20)))
        })
        .collect();
    for number in 0..1_000 {
        let fields = json!({"instances": if number % 100 == 0 { 11 } else { 10 }});
        let definition = add_app(&mut state, app(&format!("/group-{}/app-{number}", number % 10), fields));
        for task in 0..10 {
            add_task(&mut state, &definition, &agents[(number * 10 + task) % agents.len()], &[]);
        }
    }
    let files: usize = ["ui.css", "ui.js", "changes.js", "icon.svg"]
        .iter()
        .map(|name| asset(name).map_or(0, |(_, text)| text.len()))
        .sum();
    let first = page(&state, "/ui").len() + files;
    assert!(first < 100_000, "the first page takes {first} bytes");
    for address in
        ["/ui/apps", "/ui/apps?group=/group-1", "/ui/apps?q=app", "/ui/app/group-0/app-0", "/ui/agents"]
    {
        let bytes = page(&state, address).len();
        assert!(bytes < 100_000, "{address} takes {bytes} bytes");
    }
    let map = page(&state, "/ui/map?by=rack");
    assert!(map.len() < 1_000_000 && map.contains("rack r19"), "the map takes {} bytes", map.len());
}
