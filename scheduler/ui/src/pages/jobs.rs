//! The list of jobs, and the page of a job with its schedules and runs.

use std::sync::Arc;

use base::ids::{GroupId, JobId};
use base::time::Timestamp;
use diagnosis::problems::skip_reason;
use diagnosis::waits::RunWaits;
use maud::{Markup, html};
use spec::job::Job;
use spec::wire::TaskState;
use state::{Attempt, Condition, EndedRun, JobEntry, Run, RunInfo, RunOutcome, Task, short_task};

use super::app::{pretty, task_badge};
use super::array_grid::array_grid;
use super::log_view::last_lines;
use super::run_history::{outcome, used_note};
use super::shares::{eviction_list, priority_badge, standing_note};
use super::size_plot::size_plot;
use crate::context::PageContext;
use crate::parts::action::{Action, menu};
use crate::parts::elements::TableColumn::{Number, Text};
use crate::parts::elements::{
    ROWS_MAX, TableColumn, TableRow, age, badge, count, list_page, list_status, sentence, table, until,
};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::{job_url, segment, task_url};

/// The columns of the list.
const COLUMNS: [TableColumn; 4] = [Text("Job"), Text("Last run"), Number("Active runs"), Text("Next run")];
/// Number of attempts that are shown of a run.
const ATTEMPTS_SHOWN: usize = 5;
/// Number of tasks that are shown of an active run.
const TASKS_SHOWN: usize = 50;

/// Returns the page with all jobs that match the filter. The one with this id comes first, then those whose last run has failed.
pub(super) fn list_page_of_jobs(context: &PageContext<'_>) -> Page {
    let text = context.query.get("q").unwrap_or_default().trim().to_lowercase();
    let jobs =
        context.state.jobs.values().filter(|entry| entry.job.id.as_str().to_lowercase().contains(&text));
    let mut jobs: Vec<&Arc<JobEntry>> = jobs.collect();
    jobs.sort_by_key(|entry| (entry.job.id.as_str() != text, !has_failed(entry)));
    let shown = list_page(&jobs, "/ui/jobs", context.query);
    let scheduled = context
        .state
        .apps_below("/")
        .map(|entry| &entry.app)
        .filter(|app| app.schedule.is_some() && app.id.as_str().contains(&text));
    let scheduled = Vec::from_iter(scheduled);
    let content = html! {
        (Masthead::named("Jobs").with_tools(html! { a.button href="/ui/accounting#history" { "Finished runs" } a.button.primary href="/ui/new-job" { "New job" } }))
        form.filter data-key="filter" action="/ui/jobs" data-live {
            label { "Filter " input type="search" name="q" value=(text); }
            button type="submit" { "Show" }
        }
        section data-key="jobs" {
            @if !jobs.is_empty() || scheduled.is_empty() { (list_status(jobs.len(), "job", !text.is_empty())) }
            @if !jobs.is_empty() { (table(&COLUMNS, shown.items.iter().map(|entry| job_row(context, entry)))) }
        }
        (shown.links)
        @if !scheduled.is_empty() {
            p data-key="scheduled" {
                "Services with a schedule: "
                @for app in scheduled.iter().take(ROWS_MAX) { a href=(crate::route::app_url(&app.id)) { (app.id) } " " }
            }
        }
    };
    Page::new("Jobs", "job:", content)
}

/// Lists the jobs of a project.
pub(super) fn of_group(context: &PageContext<'_>, group: &GroupId) -> Markup {
    let jobs =
        Vec::from_iter(context.state.jobs.values().filter(|entry| group.contains(&entry.job.id.path())));
    html! {
        @if !jobs.is_empty() {
            section data-key="jobs" aria-labelledby="jobs" {
                h2 #jobs { "Jobs" }
                (table(&COLUMNS, jobs.iter().take(ROWS_MAX).map(|entry| job_row(context, entry))))
                @if jobs.len() > ROWS_MAX { p { a href="/ui/jobs" { "All jobs" } } }
            }
        }
    }
}

fn has_failed(entry: &JobEntry) -> bool {
    entry.ended_runs().first().is_some_and(|run| run.outcome == RunOutcome::Failed)
}

fn job_row(context: &PageContext<'_>, entry: &JobEntry) -> TableRow {
    let id = &entry.job.id;
    let last_run = html! {
        @if let Some(run) = entry.ended_runs().first() {
            (outcome(run)) " " (age(run.ended_at, context.now)) " ago"
        } @else { "none yet" }
    };
    let cells = vec![
        html! { a href=(job_url(id)) { (id) } (job_badges(&entry.job)) },
        last_run,
        html! { (context.state.runs_of(id).count()) },
        next_run(&entry.job, context.now),
    ];
    TableRow { key: id.to_string(), cells }
}

fn job_badges(job: &Job) -> Markup {
    html! {
        (priority_badge(job.priority)) @if job.run.best_effort { " " (badge("grey", "best effort")) }
        @if let Some(framework) = job.framework { " " (badge("grey", framework.name())) }
    }
}

fn next_run(job: &Job, now: Timestamp) -> Markup {
    let enabled = job.schedules.iter().filter(|schedule| schedule.enabled);
    let next = enabled.filter_map(|schedule| schedule.next_run(now)).min();
    html! {
        @match next {
            Some(at) => { (until(at, now)) }
            None => { "not scheduled" }
        }
    }
}

fn submitter(info: &RunInfo) -> Markup {
    html! { @if !info.submitter.name.is_empty() { " (" (info.submitter.name) ")" } }
}

/// Returns the page of a job.
pub(super) fn page(context: &PageContext<'_>, id: &str) -> Page {
    let id = JobId::parse(id).ok();
    let Some(entry) = id.as_ref().and_then(|id| context.state.job(id)) else {
        return Page::missing("This job");
    };
    let id = &entry.job.id;
    let waits = RunWaits::of(context.state, &context.measured.waiting_runs, &context.measured.conditions);
    let active: Vec<&Arc<Run>> = context.state.runs_of(id).collect();
    let shown = list_page(&active, &job_url(id), context.query);
    let content = html! {
        (heading(context, &entry.job))
        (super::recoveries::section(context, context.state.job_claims(id).map(AsRef::as_ref)))
        section data-key="schedules" aria-labelledby="schedules" {
            h2 #schedules { "Schedules" }
            @if entry.job.schedules.is_empty() { p { "No schedules. The job runs on demand." } }
            @if let Some(reason) = skip_reason(context.state, entry) {
                p data-key="skipped" { (badge("grey", &format!("{} skipped", entry.skipped.count))) " " (sentence(&reason)) }
            }
            ul {
                @for schedule in &entry.job.schedules {
                    li data-key=(schedule.id) {
                        code { (schedule.cron) } " " (schedule.timezone)
                        @if !schedule.enabled { " " (badge("grey", "off")) }
                        @if let Some(next) = schedule.next_run(context.now).filter(|_| schedule.enabled) {
                            ", next " (schedule.local_time(next)) ", " (until(next, context.now))
                        }
                    }
                }
            }
        }
        section data-key="active" aria-labelledby="active" {
            h2 #active { "Active runs" }
            @if active.is_empty() { p { "No active runs." } }
            ul {
                @for (number, run) in shown.items.iter().enumerate() {
                    li data-key=(run.info.id) { (active_run(context, &waits, run, number == 0)) }
                }
            }
            (shown.links)
        }
        section data-key="ended" aria-labelledby="ended" {
            h2 #ended { "Finished runs" }
            @if entry.ended_runs().is_empty() { p { "No finished runs yet." } }
            ul {
                @for (number, run) in entry.ended_runs().into_iter().enumerate() {
                    li data-key=(run.info.id) {
                        (outcome(run)) " " (age(run.ended_at, context.now)) " ago, run " (run.info.id.name()) (submitter(&run.info))
                        @if !is_explained_by_attempt(run) && !run.reason().is_empty() {
                            ": " (sentence(&run.reason()))
                        }
                        (used_note(run.info.used))
                        (size_plot(&run.info, run.ended_at))
                        (array_grid(&run.info, number == 0))
                        (attempts(context, &run.info, number == 0 && run.outcome == RunOutcome::Failed))
                    }
                }
            }
        }
        section data-key="definition" {
            details {
                summary { "Definition" }
                pre tabindex="0" { code { (pretty(&context.principal.visible_job(entry, context.whole))) } }
            }
        }
    };
    Page::new(id.as_str(), format!("job:{id}"), content).loading(&["output.js"])
}

fn heading(context: &PageContext<'_>, job: &Job) -> Masthead {
    let (start, others) = job_actions(context, job);
    Masthead {
        crumb: html! { a href="/ui/jobs" { "Jobs" } },
        name: html! { (job.id) },
        state: job_badges(job),
        tools: html! {
            a.button href={ "/ui/edit-job/" (segment(&job.id)) } { "Edit" }
            (start.main().render(context.principal))
            (menu(context.principal, &others))
        },
        below: html! { @if let Some(text) = &job.description { p.quiet { (spec::explain::masking::mask_text(text)) } } },
    }
}

/// Returns the action that starts a run, and the others.
fn job_actions(context: &PageContext<'_>, job: &Job) -> (Action, Vec<Action>) {
    let (state, id) = (context.state, &job.id);
    let url = format!("/v1/jobs/{}", segment(id));
    let start = Action::new(
        "Run now",
        "Starts a run immediately.",
        "POST",
        format!("{url}/runs"),
        format!("clusterctl jobs start {id}"),
    );
    let has_data = job.has_persistent_volumes() || state.job_claims(id).next().is_some();
    let claims = state.job_claims(id).map(AsRef::as_ref);
    let volumes =
        if has_data { Some(super::data_names::removed_data(state, id.as_str(), claims)) } else { None };
    let removal = Action::removal(
        "Remove",
        &format!("Stops its runs, and deletes the job {id} with their results and checkpoints."),
        format!("{url}?stopCurrentJobRuns=true"),
        "clusterctl jobs remove",
        id.as_str(),
        volumes,
    );
    // The request repeats the viewer's own last run, so it is offered only if that is the one on top of the page.
    let viewer = context.principal.as_submitter(context.whole);
    let ended = state.job(id).map(|entry| entry.ended_runs()).unwrap_or_default();
    let has_own = ended.iter().any(|run| run.info.submitter.is(&viewer));
    let is_repeated = |run: &RunInfo| {
        run.submitter.is(&viewer) || !has_own && context.whole.may_change_run(&run.submitter, &viewer)
    };
    let last = ended.first().filter(|run| is_repeated(&run.info)).and_then(|run| run.info.array.clone());
    let may_repeat = last.is_some_and(|array| !array.is_complete()) && state.runs_of(id).next().is_none();
    let repeat = may_repeat.then(|| {
        Action::new(
            "Run failed indexes",
            "Starts a run of the indexes that have not succeeded in the last one.",
            "POST",
            format!("{url}/runs?failed=true"),
            format!("clusterctl run --job {id} --failed"),
        )
    });
    (start, repeat.into_iter().chain([removal]).collect())
}

/// Returns an active run. The last lines of its last failure are hidden at first unless `is_open`.
fn active_run(context: &PageContext<'_>, waits: &RunWaits<'_>, run: &Run, is_open: bool) -> Markup {
    let id = &run.info.id;
    let mut tasks: Vec<&Arc<Task>> = context.state.tasks_of_run(id).collect();
    let running = tasks.iter().filter(|task| task.condition == Condition::Running).count();
    let rank = |task: &Task| task.identity.as_ref().map(|identity| identity.rank);
    tasks.sort_by_key(|task| (task.condition == Condition::Running, rank(task)));
    let stop = Action::new(
        "Stop",
        "Stops its tasks. The run is not retried.",
        "POST",
        format!("/v1/jobs/{}/runs/{}/actions/stop", segment(&id.job), id.name()),
        format!("clusterctl stop {id}"),
    );
    html! {
        "Run " (id.name()) (submitter(&run.info)) ", created " (age(run.info.created_at, context.now)) " ago "
        @if let Some(result) = context.state.result_of(run) {
            (outcome(&result)) " "
        } @else if tasks.is_empty() {
            (badge("orange", "waiting"))
        }
        @if run.info.array.is_some() {
            (array_grid(&run.info, is_open))
        } @else if run.gang.is_none() {
            @for task in &tasks { (task_item(task)) }
        } @else if !tasks.is_empty() {
            (running) "/" (run.job.instances()) " running"
            ul { @for task in tasks.iter().take(TASKS_SHOWN) { li data-key=(task.id) { (task_item(task)) } } }
            @if tasks.len() > TASKS_SHOWN { p { code { "clusterctl runs " (id) } " lists all tasks." } }
        }
        @if let Some(trigger) = &run.info.triggered_by { p { "Triggered by " (trigger) } }
        (size_plot(&run.info, context.now))
        @if let Some(reason) = waits.reason(run) {
            p { "Pending: " (sentence(&reason)) }
        } @else if let Some(wish) = waits.reason_or_wish(run) {
            p { (sentence(&wish)) }
        }
        (standing_note(context.measured.standings.of_run(id), context.now))
        (attempts(context, &run.info, is_open))
        (stop.render(context.principal))
    }
}

/// Returns the state of a task with a link to its page. Instances of jobs with roles have names.
fn task_item(task: &Task) -> Markup {
    html! {
        (task_badge(task)) " "
        a href=(task_url(&task.id, None)) {
            @match &task.identity {
                Some(identity) => { (identity.name()) }
                None => { "Task " (short_task(&task.id)) }
            }
        }
    }
}

/// Whether an attempt, which is listed below the run, says why the run has ended.
fn is_explained_by_attempt(run: &EndedRun) -> bool {
    match run.outcome {
        RunOutcome::Succeeded => true,
        RunOutcome::Failed => run.info.last_failure().is_some_and(|last| run.info.attempts.contains(last)),
        RunOutcome::Stopped(_) => false,
    }
}

/// Lists the latest tasks of a run that have ended, each with its log. The last failure comes first, with its last lines, which are
/// hidden at first unless `is_open`. Its evictions follow.
fn attempts(context: &PageContext<'_>, info: &RunInfo, is_open: bool) -> Markup {
    let failure = info.last_failure().filter(|last| last.state != TaskState::Finished);
    let mut listed: Vec<&Arc<Attempt>> = info.attempts.iter().rev().collect();
    listed.sort_by_key(|attempt| Some(*attempt) != failure);
    let attempt_item = |attempt: &Arc<Attempt>| {
        let task = info.task_of(attempt);
        html! {
            li {
                a href=(task_url(&task, Some(&attempt.agent))) {
                    "Output of " @if !attempt.instance.is_empty() { (attempt.instance) ", " }
                    "attempt " (attempt.number)
                }
                " on " (attempt.host) ", ended " (age(attempt.ended_at, context.now)) " ago"
                @if let Some(code) = attempt.exit_code { ", exit code " (code) }
                @if !attempt.message.is_empty() { ": " (sentence(&attempt.message)) }
                @if Some(attempt) == failure { (last_lines(&task, &attempt.agent, None, is_open)) }
            }
        }
    };
    let saved = views::json::results::run_results(context.state, &info.id);
    html! {
        @if let Some(failure) = &saved.failure { p { (badge("orange", "not saved")) " " (sentence(failure)) } }
        @if saved.bytes > 0 {
            p {
                "The store has the results of " (count(saved.tasks.len(), "task")) " and " (count(saved.checkpoints.len(), "checkpoint"))
                @if let Some(at) = saved.expires_at { " until " (at) }
                ": " code { "clusterctl collect " (info.id) @if saved.tasks.is_empty() { " --checkpoint" } }
                @if saved.expires_at.is_some() && !saved.checkpoints.is_empty() {
                    ". To continue from there: " code { "clusterctl run --job " (info.id.job) " --resume=" (info.id.name()) }
                }
            }
        }
        ul { @for attempt in listed.into_iter().take(ATTEMPTS_SHOWN) { (attempt_item(attempt)) } }
        @if !info.evictions.is_empty() { (eviction_list(info.evictions.iter(), context.now)) }
    }
}
