//! Tests of what the pages show of the queue's order, priorities, evictions and quotas.

use api::{HolderInfo, PartialAmounts, StandingInfo};
use base::ids::{Owner, RunId};
use state::testing::cluster::TestState;
use state::testing::fixture::set_quota;
use state::{Eviction, EvictionCause};
use views::json::shares::Standings;

use super::*;

/// Returns a state in which the apps `/huge` and `/web` and a run of the job `fix` wait.
fn waiting_state() -> (State, RunId) {
    let mut test = TestState::with_jobs([job("fix", json!({"priority": 7}), json!({}))]);
    let run = test.start("fix");
    let mut state = test.state;
    add_app(&mut state, app("/huge", json!({"cpus": 512})));
    add_app(&mut state, app("/web", json!({})));
    (state, run)
}

/// Returns a page for which the leader has sent that the run is first in the queue, and `/web` second.
fn page_with_standings(address: &str) -> String {
    let (state, run) = waiting_state();
    let first = StandingInfo {
        position: Some(1),
        priority: 7,
        since: None,
        missing: PartialAmounts { cpus: Some(3.0), ..PartialAmounts::default() },
        held_by: vec![HolderInfo { name: Some("job etl".to_owned()), tasks: 3 }],
        estimated_start: Some(Timestamp::from_millis(400_000)),
    };
    let second = StandingInfo { position: Some(2), ..StandingInfo::default() };
    let standings = Standings([(Owner::from(run), first), (Owner::from(app_id("/web")), second)].into());
    let measured = MeasuredAgents { standings: Arc::new(standings), ..MeasuredAgents::default() };
    page_with(&Principal::local(), &state, &measured, Vec::new(), address)
}

fn eviction(task: TaskId, cause: EvictionCause, by: Option<&str>) -> Arc<Eviction> {
    let by = by.map(|by| Owner::from(app_id(by)));
    Arc::new(Eviction { task, at: Timestamp::from_millis(90_000), cause, by })
}

#[test]
fn the_queue_is_listed_in_its_order_and_what_is_not_in_line_comes_last() {
    let html = page_with_standings("/ui/queue");
    let rows = ["/ui/job/fix", "/ui/app/web", "/ui/app/huge"].map(|link| position(&html, link));
    assert!(rows.is_sorted(), "{html}");
    assert_eq!(html.matches(" in the queue").count(), 2, "{html}");
}

#[test]
fn waiting_work_shows_its_position_what_is_missing_the_holder_and_the_estimate() {
    let standing = "position 1 in the queue; priority 7; missing 3 CPUs; held by job etl (3 tasks); estimated start <time";
    for address in ["/ui/queue", "/ui/job/fix"] {
        let html = page_with_standings(address);
        assert!(html.contains(standing) && html.contains(">in 5 min</time>"), "{address}: {html}");
    }
    let html = page_with_standings("/ui/app/web");
    assert!(html.contains(">position 2 in the queue</p>") && !html.contains("estimated start"), "{html}");
}

#[test]
fn a_priority_is_shown_unless_it_is_the_default() {
    let (mut state, _) = waiting_state();
    add_app(&mut state, app("/low", json!({"priority": -5})));
    let spare = job("spare", json!({}), json!({"bestEffort": true}));
    state.jobs.insert(spare.id.clone(), Arc::new(job_entry(&spare)));
    for (address, badge) in [
        ("/ui/app/low", ">priority -5<"),
        ("/ui/apps", ">priority -5<"),
        ("/ui/job/fix", ">priority 7<"),
        ("/ui/jobs", ">priority 7<"),
        ("/ui/job/spare", ">best effort<"),
    ] {
        let html = page(&state, address);
        assert!(html.contains(badge) && !html.contains(">priority 0<"), "{address}: {html}");
    }
}

#[test]
fn the_page_of_an_app_and_the_events_name_what_displaced_its_tasks() {
    let mut state = cluster(&[("a", "")]);
    let low = add_app(&mut state, app("/low", json!({"instances": 2})));
    let [one, other] = [(); 2].map(|()| add_task(&mut state, &low, &AgentId::new("a"), &[]));
    assert!(!page(&state, "/ui/app/low").contains("Evictions"));
    let (older, newer) = (
        eviction(one, EvictionCause::Priority, Some("/urgent")),
        eviction(other, EvictionCause::Guarantee, None),
    );
    change_entry(&mut state, "/low", |entry| entry.evictions = [older.clone(), newer].into_iter().collect());
    let html = page(&state, "/ui/app/low");
    let hidden = position(&html, "was evicted for work of another group");
    assert!(hidden < position(&html, "was evicted for /urgent"), "the newest comes first: {html}");
    assert!(!html.contains("Recent failures"), "{html}");
    let html = page_after(&state, vec![Event::Evicted { eviction: older }], "/ui/events?q=evicted");
    assert!(html.contains("was evicted for /urgent") && html.contains("href=\"/ui/app/low\""), "{html}");
}

#[test]
fn the_page_of_a_job_names_what_displaced_a_run() {
    let (mut state, id) = waiting_state();
    let run = state.runs.get_mut(&id).map(Arc::make_mut).unwrap();
    let evicted = eviction(run.task_id(0), EvictionCause::Priority, Some("/web"));
    run.info.evictions.push_back(evicted);
    let html = page(&state, "/ui/job/fix");
    assert!(html.contains("was evicted for /web, which has a higher priority"), "{html}");
}

#[test]
fn groups_are_listed_by_their_shares_with_use_guarantee_and_maximum() {
    let mut state = cluster(&[("a", "")]);
    assert!(!page(&state, "/ui/queue").contains("Shares and quotas"));
    set_quota(&mut state, "/idle", &json!({"maximum": {"gpus": 0}}));
    set_quota(&mut state, "/shop", &json!({"guarantee": {"cpus": 2}, "maximum": {"cpus": 3, "mem": 2048}}));
    let web = add_app(&mut state, app("/shop/web", json!({"cpus": 1})));
    add_task(&mut state, &web, &AgentId::new("a"), &[]);
    let html = page(&state, "/ui/queue");
    let cells = [
        ">/shop<",
        ">25%<",
        ">1 in use, 2 guaranteed, at most 3<",
        ">32 MiB in use, at most 2 GiB<",
        ">/idle<",
        ">0 in use, at most 0<",
    ];
    assert!(cells.map(|cell| position(&html, cell)).is_sorted(), "{html}");
}
