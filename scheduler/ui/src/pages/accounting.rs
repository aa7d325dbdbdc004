//! The page of who uses the cluster: CPU and GPU hours, the active runs, and those that have ended.

use api::{GroupHours, RunSummary};
use maud::{Markup, html};
use views::json::accounting::usage_report;
use views::json::run_list::{ListedRun, all_runs};

use crate::context::PageContext;
use crate::parts::elements::TableColumn::{Number, Text};
use crate::parts::elements::{ROWS_MAX, TableRow, age, badge, cores, list_page, memory, sentence, table};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::job_url;

const PERIODS: [(u32, &str); 4] = [(1, "Today"), (7, "7 days"), (30, "30 days"), (90, "90 days")];

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let runs = all_runs(context.state, false);
    let periods =
        html! { @for (days, name) in PERIODS { a.button href={ "/ui/accounting?days=" (days) } { (name) } } };
    let content = html! {
        (Masthead::named("Usage").with_tools(periods))
        section data-key="hours" { (hours(context)) }
        section data-key="runs" aria-labelledby="runs" {
            h2 #runs { "Active runs" }
            @if runs.is_empty() { p { "No active runs." } } @else {
                @let columns = [Text("Job"), Text("Submitter"), Text("Time"), Number("CPUs"), Number("Memory"), Number("GPUs")];
                (table(&columns, runs.iter().take(ROWS_MAX).map(|run| run_row(context, run))))
            }
            @if runs.len() > ROWS_MAX { p { code { "clusterctl runs" } " lists all " (runs.len()) "." } }
        }
        section data-key="history" aria-labelledby="history" {
            h2 #history { "Finished runs" }
            (super::run_history::list(context))
        }
    };
    Page::new("Usage", "job:", content)
}

fn hours(context: &PageContext<'_>) -> Markup {
    let report = match usage_report(context.state, context.query, context.now) {
        Ok(report) => report,
        Err(error) => return html! { p.notice { (sentence(&error)) } },
    };
    let shown = list_page(&report.groups, "/ui/accounting", context.query);
    html! {
        h2 { "Reserved since " (format!("{:.10}", report.since.to_string())) }
        @if report.groups.is_empty() { p { "No usage yet." } } @else {
            @let columns = [Text("Group"), Text("Submitter"), Number("CPU hours"), Number("GPU hours")];
            (table(&columns, shown.items.iter().flat_map(group_rows)))
        }
        (shown.links)
    }
}

fn group_rows(group: &GroupHours) -> impl Iterator<Item = TableRow> {
    group.rows().map(|(name, hours)| TableRow {
        key: format!("{} {name}", group.group),
        cells: [group.group.as_str(), name, &hours[0], &hours[1]].map(|cell: &str| html! { (cell) }).into(),
    })
}

fn run_row(context: &PageContext<'_>, run: &ListedRun) -> TableRow {
    let info = run.info();
    let RunSummary { run, cpus, mem, gpus, started_at, .. } = run.summary(context.state);
    let started_at = started_at.filter(|_| run.status == "ACTIVE");
    let cells = vec![
        html! { a href=(job_url(&info.id.job)) { (info.id.job) } },
        html! { (info.submitter.name) },
        started_at.map_or_else(|| badge("orange", "waiting"), |at| age(at, context.now)),
        html! { (cores(cpus)) },
        html! { (memory(mem)) },
        html! { (gpus) },
    ];
    TableRow { key: info.id.to_string(), cells }
}
