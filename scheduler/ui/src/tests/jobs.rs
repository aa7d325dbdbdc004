//! Tests of the pages of jobs.

use base::ids::RunId;
use state::testing::runs::with_places;
use state::{Attempt, EndedRun, Run, RunInfo, RunOutcome};

use super::*;

/// Returns a run of this name that has failed with status 4.
fn failed_run(job: &Job, name: &str, ended_at: Timestamp) -> Arc<EndedRun> {
    let attempt = Attempt {
        number: 1,
        agent: AgentId::new("a"),
        host: "node-1".to_owned(),
        staged_at: ended_at,
        started_at: Some(ended_at),
        ended_at,
        state: TaskState::Failed,
        exit_code: Some(4),
        cause: None,
        message: "Command exited with status 4".to_owned(),
        rank: 0,
        passed: 0,
        used: None,
        instance: String::new(),
        container: None,
    };
    let info = RunInfo {
        is_beside: false,
        awaits: Default::default(),
        env: Default::default(),
        id: RunId::new(job.id.clone(), name).unwrap(),
        created_at: ended_at,
        planned_for: None,
        triggered_by: None,
        instance: Uuid::nil(),
        attempts_count: 1,
        attempts: [Arc::new(attempt)].into_iter().collect(),
        started_at: Some(ended_at),
        failure: None,
        dropped: 0,
        waited_for: None,
        save_failure: None,
        over_limit: None,
        number: None,
        interrupted: Default::default(),
        cancelled: Default::default(),
        evicted: 0,
        evictions: Default::default(),
        array: None,
        submitter: Default::default(),
        used: None,
        own_priority: None,
        sizes: Default::default(),
        most_ranks: 0,
        resumed: None,
    };
    Arc::new(EndedRun { info, ended_at, outcome: RunOutcome::Failed, job: None })
}

#[test]
fn a_failed_job_shows_the_last_lines_of_its_latest_run() {
    let mut state = cluster(&[("a", "")]);
    let report = job("report", json!({}), json!({}));
    let runs = [("2", 90_000), ("1", 80_000)];
    let runs = runs.map(|(name, at)| failed_run(&report, name, Timestamp::from_millis(at)));
    let failures = EndedRuns { count: 2, latest: runs.into_iter().collect() };
    state.jobs.insert(report.id.clone(), Arc::new(JobEntry { failures, ..job_entry(&report) }));
    let html = page(&state, "/ui/job/report");
    let lines = html.matches("aria-label=\"Last lines of stderr\"").count();
    let closed = html.matches("<details><summary>Last lines</summary>").count();
    assert_eq!((lines, closed), (2, 1), "{html}");
    assert!(position(&html, "Last lines of stderr") < position(&html, "<summary>Last lines</summary>"));
    assert_eq!(html.matches("exited with status 4").count(), 2, "each run says it once: {html}");
}

#[test]
fn instances_of_a_job_with_roles_are_shown_by_their_names() {
    let state = with_places();
    let html = page(&state, "/ui/job/train");
    assert!(html.contains("0/3 running"), "{html}");
    let task = state.tasks.keys().next().unwrap();
    let of_task = page(&state, &format!("/ui/task/{task}"));
    assert!(of_task.contains("<a href=\"/ui/jobs\" aria-current=\"page\">"), "{of_task}");
    let starting = position(&html, "server-0");
    assert!(position(&html, "badge grey\">waiting") > starting && position(&html, "worker-1") > starting);
    assert!(!page(&state, "/ui/queue").contains("/ui/job/train"), "it has begun");
}

/// Runs that hang can become a thousand.
#[test]
fn the_page_of_a_job_has_its_active_runs_in_parts() {
    let mut state = with_places();
    let run = state.runs.values().next().unwrap().clone();
    for number in 0..1_000 {
        let id = RunId::new(run.info.id.job.clone(), &format!("r{number}")).unwrap();
        let info = RunInfo { id: id.clone(), ..run.info.clone() };
        state.runs.insert(id, Arc::new(Run { info, ..Run::clone(&run) }));
    }
    let html = page(&state, "/ui/job/train");
    assert!(html.contains("1 to 50 of 1001"), "the page has {} bytes", html.len());
}

#[test]
fn a_job_that_waits_for_no_time_and_never_ran_says_so() {
    let mut state = cluster(&[]);
    for (enabled, has_next) in [(true, true), (false, false)] {
        let schedule =
            json!({"id": "daily", "cron": "0 3 * * *", "timezone": "Europe/Berlin", "enabled": enabled});
        let report = job("report", json!({"schedules": [schedule]}), json!({}));
        state.jobs.insert(report.id.clone(), Arc::new(job_entry(&report)));
        let html = page(&state, "/ui/job/report");
        assert_eq!(html.contains(", next 1970-01-01 03:00, <time"), has_next, "{html}");
        assert!(
            html.contains("<p>No active runs.</p>") && html.contains("<p>No finished runs yet.</p>"),
            "{html}"
        );
    }
}

#[test]
fn a_run_that_does_not_go_on_says_why() {
    let mut state = with_places();
    assert!(!page(&state, "/ui/job/train").contains("Pending: "));
    let agent = state.tasks.values().next().unwrap().agent.clone();
    assert!(page(&state, &route::agent_url(&agent)).contains("<a href=\"/ui/job/train\">job train</a>"));
    state.agents.get_mut(&agent).map(Arc::make_mut).unwrap().presence = Presence::Lost;
    let html = page(&state, "/ui/job/train");
    assert!(html.contains("Pending: agent ") && html.contains(" is lost, with "), "{html}");
}
