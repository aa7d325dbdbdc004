//! The runs that have ended, with what they asked for and what they used.

use base::time::Timestamp;
use maud::{Markup, html};
use spec::wire::TotalUse;
use state::{EndedRun, RunOutcome, RunRecord, StoredRecord};
use views::json::run_list::shown_description;

use crate::context::PageContext;
use crate::parts::elements::TableColumn::{Number, Text};
use crate::parts::elements::{
    TableColumn, TableRow, age, age_text, badge, cores, list_page, memory, memory_of_bytes, table,
};
use crate::route::job_url;

const COLUMNS: [TableColumn; 9] = [
    Text("Run"),
    Text("Submitter"),
    Text("Result"),
    Text("Ended"),
    Number("Time"),
    Number("CPUs"),
    Number("CPU time"),
    Number("Memory"),
    Number("Peak memory"),
];

/// Lists the runs that match the filter, the latest first.
pub(super) fn list(context: &PageContext<'_>) -> Markup {
    let text = context.query.get("q").unwrap_or_default().trim();
    let number = text.parse::<u64>().ok();
    let is_wanted = |record: &StoredRecord| {
        record.id.job.as_str().contains(text)
            || record.description.contains(text) && shown_description(&record.description).contains(text)
            || number.is_some_and(|number| record.numbers.contains(&number))
    };
    let records =
        Vec::from_iter(context.state.history.since(Timestamp::default()).filter(|record| is_wanted(record)));
    let shown = list_page(&records, "/ui/accounting", context.query);

    html! {
        form.filter data-key="filter" action="/ui/accounting" data-live {
            label { "Job, name or number " input type="search" name="q" value=(text); }
            button type="submit" { "Show" }
        }
        @if records.is_empty() { p { "No finished runs." } } @else {
            (table(&COLUMNS, shown.items.iter().map(|record| row(context, &record.read()))))
        }
        (shown.links)
    }
}

fn row(context: &PageContext<'_>, record: &RunRecord) -> TableRow {
    let (run, info) = (&record.run, &record.run.info);
    let name = html! {
        @if let Some(number) = info.number { (number) " " }
        @if context.state.job(&info.id.job).is_some() { a href=(job_url(&info.id.job)) { (info.id.job) } } @else { (info.id.job) }
        @if !record.description.is_empty() { br; span.quiet { (format!("{:.60}", shown_description(&record.description))) } }
    };
    let cells = vec![
        name,
        html! { (info.submitter.name) },
        outcome(run),
        html! { (age(run.ended_at, context.now)) " ago" },
        html! { @if let Some(at) = info.started_at { (age_text(run.ended_at.millis_since(at) / 1000)) } },
        html! { (cores(record.resources.cpus_milli as f64 / 1000.0)) },
        html! { @if let Some(used) = info.used { (age_text(used.cpu_millis / 1000)) } },
        html! { (memory(record.resources.mem_mib)) },
        html! { @if let Some(used) = info.used { (memory_of_bytes(used.peak_bytes)) } },
    ];
    TableRow { key: info.id.to_string(), cells }
}

pub(super) fn outcome(run: &EndedRun) -> Markup {
    match run.outcome {
        RunOutcome::Succeeded => badge("green", "succeeded"),
        RunOutcome::Failed => badge("red", "failed"),
        RunOutcome::Stopped(_) => badge("grey", "stopped"),
    }
}

/// Says what a run has used, if that is known.
pub(super) fn used_note(used: Option<TotalUse>) -> Markup {
    html! {
        @if let Some(used) = used {
            p.quiet { "Peak memory " (memory_of_bytes(used.peak_bytes)) ", CPU time " (age_text(used.cpu_millis / 1000)) }
        }
    }
}
