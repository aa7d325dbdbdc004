//! Tests of what the page of an app says about its load.

use api::{AppLoad, LoadMark};
use diagnosis::measured::load_history::UsePeaks;

use super::*;

#[test]
fn an_app_that_reserves_far_too_much_leads_to_the_editor_with_a_better_size() {
    let mut state = cluster(&[]);
    let web = add_app(&mut state, app("/web", json!({"cpus": 2, "mem": 2048})));
    assert!(!page(&state, "/ui/app/web").contains("Suggested size"));
    let (from, until) = (Timestamp::default(), Timestamp::from_millis(3_600_000));
    let peaks = UsePeaks {
        config: web.config_version(),
        from,
        until,
        samples: 240,
        cpus_sum: 24.0,
        cpus: 0.25,
        mem: 128.0,
    };
    let measured =
        MeasuredAgents { peaks: Arc::new([(web.id.clone(), peaks)].into()), ..MeasuredAgents::default() };
    let html = page_with(&Principal::local(), &state, &measured, Vec::new(), "/ui/app/web");
    position(&html, "Suggested size: 0.4 CPUs, 192 MiB");
    position(&html, "href=\"/ui/edit-app/web?cpus=0.4&amp;mem=192\"");
    let editor = page(&state, "/ui/edit-app/web?cpus=0.4&mem=192");
    assert!(editor.contains("&quot;cpus&quot;: 0.4") && editor.contains("&quot;mem&quot;: 192"), "{editor}");
    position(&page(&state, "/ui/edit-app/web?mem=much"), "&quot;mem&quot;: 2048");
}

/// The masters refuse another count.
#[test]
fn an_autoscaled_app_shows_its_targets_and_can_be_suspended_but_not_scaled() {
    let mut state = cluster(&[]);
    let document = json!({"id": "/web", "cmd": "serve", "autoscale": {"min": 2, "max": 5, "cpuPercent": 70}});
    add_app(&mut state, spec::app::create(&document, &Features::default()).unwrap());
    let html = page(&state, "/ui/app/web");
    for part in ["between 2 and 5", "unknown, target 70 %", ">Suspend<"] {
        position(&html, part);
    }
    assert!(!html.contains(">Scale<"), "{html}");
}

#[test]
fn requests_have_charts_only_where_they_are_measured_and_marks_stay_text() {
    let marks = vec![LoadMark { time: 10, kind: "deployment".into(), text: HOSTILE.to_owned() }];
    let (cpus, cpus_reserved) = (vec![Some(1.5), Some(0.5)], vec![Some(2.0); 2]);
    let mut load = AppLoad {
        times: vec![15, 30],
        cpus,
        cpus_reserved,
        requests: vec![None; 2],
        marks,
        ..AppLoad::default()
    };
    let charts = |load: &AppLoad| load_charts(load, Timestamp::from_millis(40_000)).into_string();
    let html = charts(&load);
    assert!(
        html.contains("0.5 of 2 reserved, peak 1.5")
            && html.contains("&lt;script&gt;")
            && !html.contains("<script>"),
        "{html}"
    );
    assert_eq!(html.matches("<figure").count(), 3);
    load.requests[1] = Some(12.0);
    assert_eq!(charts(&load).matches("<figure").count(), 6);
}

#[test]
fn the_metrics_tab_loads_the_chosen_range_and_otherwise_an_hour() {
    let mut state = cluster(&[]);
    add_app(&mut state, app("/web", json!({})));
    for (asked, shown) in [("week", "week"), ("ever", "hour")] {
        let html = page(&state, &format!("/ui/app/web?tab=metrics&range={asked}"));
        position(&html, &format!("/ui/usage?app=/web&amp;range={shown}"));
        position(&html, &format!("aria-current=\"true\">Last {shown}<"));
    }
}
