//! Logs in pages: all tasks of an app in one list that follows, and the last lines of one that has failed. The script
//! reads them as streams, and shows control characters as text.

use base::ids::{AgentId, AppId, TaskId};
use maud::{Markup, html};
use spec::wire::LogFile;
use state::{AppEntry, short_task};
use views::request::query_params::QueryParams;

use super::agents::sentence_with_links;
use super::app::{failure_item, present_failure, present_waits, start_number};
use super::app_heading::{AppTab, heading};
use super::containers;
use crate::context::PageContext;
use crate::parts::elements::{age, count, select};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::{segment, task_url};

/// Number of tasks whose logs are on one page.
pub const LOG_TASKS_MAX: usize = 50;
/// Number of ended tasks that are named.
const ENDED_SHOWN: usize = 5;
/// Number of lines that are shown of a task that has failed.
const LAST_LINES: u32 = 20;

/// Returns the page with the logs of an app.
pub(super) fn page(context: &PageContext<'_>, path: &str) -> Page {
    let id = AppId::parse(path).ok();
    let Some(entry) = id.as_ref().and_then(|id| context.state.app(id)) else {
        return Page::missing(&format!("The app {path}"));
    };
    let (id, tasks) = (&entry.app.id, entry.task_summary.total as usize);
    // An empty log does not say why.
    let has_started = context.state.tasks_of(id).any(|task| task.started_at.is_some());
    let waits = if has_started { Vec::new() } else { present_waits(context, entry) };
    let ended = last_ended(context, entry);
    let content = html! {
        (heading(context, entry, AppTab::Logs))
        @if let Some(wait) = waits.first() {
            p.notice.warning data-key="wait" { "No running tasks: " (sentence_with_links(context.state, &wait.reason.to_string(), &wait.reason.commands())) }
        }
        @if let Some(failure) = present_failure(entry) {
            // While old tasks go on, the log has nothing of the new ones that have failed.
            @let is_stopped = context.state.deployment_of(id).is_some_and(|deployment| deployment.is_stopped());
            section data-key="failure" { (failure_item(context, entry, failure, is_stopped)) }
        }
        (log_view(context.query, &containers::names(&entry.app), &format!("app={id}"), &format!("clusterctl logs --follow {id}")))
        p.quiet data-key="sources" {
            (count(tasks, "task")) ". "
            @if tasks > LOG_TASKS_MAX {
                "Showing the logs of " (LOG_TASKS_MAX) ". Open any other task to see its log."
            } @else {
                @if tasks == 0 {
                    @if ended.0.is_empty() { "No earlier tasks found. " }
                    @else { "Showing the logs of the last stopped tasks. " }
                }
                "New tasks appear automatically."
            }
        }
        (ended)
        (search_link(path))
    };
    // The log follows by itself; only the number of tasks and the last failure can change.
    Page::new(format!("Logs of {id}"), format!("app:{id}"), content).loading(&["output.js"])
}

pub(super) fn search_link(path: &str) -> Markup {
    html! { p data-key="search" { a href={ "/ui/log-search?path=" (segment(&path)) } { "Search the archive" } " of earlier tasks and releases." } }
}

/// Returns the page that searches the archives. The names of its fields are the parameters of `/v1/log-search`.
pub(super) fn search_page(query: &QueryParams) -> Page {
    let fields = [
        ("path", "App or group", "/shop"),
        ("grep", "Regular expression", ""),
        ("since", "From", "such as 2d"),
        ("until", "Until", "now"),
        ("container", "Container", ""),
    ];
    let content = html! {
        (Masthead::named("Log archive"))
        section.log.several.timed data-key="search" aria-label="Search" data-own data-log-search {
            form.filter {
                @for (name, label, example) in fields {
                    label { (label) " " input type="search" name=(name) placeholder=(example) value=[query.get(name)] required[name == "path"]; }
                }
                button type="submit" { "Search" }
            }
            p.log-state role="status" {}
            pre role="log" aria-live="off" tabindex="0" aria-label="Matching lines" {}
        }
    };
    Page::new("Log archive", "", content).loading(&["output.js"])
}

/// Names the tasks of an app that have ended last, with links to their logs.
pub(super) fn last_ended(context: &PageContext<'_>, entry: &AppEntry) -> Markup {
    let ended = context.state.ended_tasks(entry, context.latest);
    html! {
        @if !ended.is_empty() {
            p.quiet data-key="last-ended" {
                "Recently stopped tasks:"
                @for end in ended.iter().take(ENDED_SHOWN) {
                    " " a href=(task_url(end.id, Some(end.agent))) { (short_task(end.id)) } (start_number(end.id))
                    " (" (age(end.at, context.now)) " ago)"
                }
            }
        }
    }
}

/// Returns a log that follows. `source` is the part of the query that names the tasks.
pub(super) fn log_view(query: &QueryParams, containers: &[&str], source: &str, command: &str) -> Markup {
    let outputs = [("", "both")].into_iter().chain(LogFile::ALL.map(|file| (file.name(), file.name())));
    let since = [("", "last lines"), ("600", "10 minutes"), ("3600", "1 hour"), ("86400", "1 day")];
    html! {
        section.log data-key="log" aria-label="Log" data-own data-log={ "/ui/log-stream?" (source) } {
            form.filter {
                label { "Find " input type="search" name="find" value=(query.get("find").unwrap_or_default()); }
                (containers::choice(query, containers))
                (select(query, "file", "Output", &outputs.collect::<Vec<_>>()))
                (select(query, "since", "From", &since))
                label { input type="checkbox" name="times" checked[query.get("times").is_some()]; " Times" }
                button type="button" name="save" { "Download" }
            }
            p.cut hidden {}
            pre role="log" aria-live="off" tabindex="0" aria-label="Log lines"
                data-empty="Logs need JavaScript." {}
            p.log-state role="status" {}
            button.newer type="button" hidden { "New lines below" }
            p.command { code { (command) } }
        }
    }
}

/// Returns the last lines of a task that has ended, each output by itself. They are hidden at first unless `is_open`.
pub(super) fn last_lines(task: &TaskId, agent: &AgentId, container: Option<&str>, is_open: bool) -> Markup {
    let outputs = html! {
        @for file in LogFile::ALL {
            // The script keeps what it has put there, so the next task that fails needs a place of its own.
            pre.last-lines data-key={ (task) " " (file.name()) } role="region" tabindex="0"
                aria-label={ "Last lines of " (file.name()) }
                data-own data-text={ (output_url(task, agent, container, file)) "&tail=" (LAST_LINES) } hidden {}
        }
    };
    html! { @if is_open { (outputs) } @else { details { summary { "Last lines" } (outputs) } } }
}

/// Returns links that save whole outputs of a task. The list of lines has only the latest.
pub(super) fn output_files(task: &TaskId, agent: &AgentId, containers: &[&str]) -> Markup {
    let containers = containers.iter().copied().map(Some).chain(containers.is_empty().then_some(None));
    html! {
        p data-key="files" {
            "Download the full "
            @for container in containers {
                @for file in LogFile::ALL {
                    @let name = container.into_iter().chain([file.name()]).collect::<Vec<_>>().join("-");
                    a href=(output_url(task, agent, container, file)) download={ (short_task(task)) "-" (name) ".txt" } {
                        (name)
                    }
                    " "
                }
            }
        }
    }
}

/// Returns the address of an output of a task in the REST API.
fn output_url(task: &TaskId, agent: &AgentId, container: Option<&str>, file: LogFile) -> String {
    let container = container.map(|name| format!("&container={}", segment(&name))).unwrap_or_default();
    format!("/v1/logs/{}?file={}&agent={}{container}", segment(task), file.name(), segment(agent))
}
