//! The page of the launch queue: apps and runs whose tasks wait for an agent, in their order and with the reason, and the
//! shares of groups.

use std::sync::Arc;

use api::StandingInfo;
use diagnosis::waits::{RunWaits, queue_reason};
use maud::html;
use state::{AppEntry, Run};
use views::json::shares::Standings;

use super::agents::sentence_with_links;
use super::shares::{quota_section, standing_note};
use crate::context::PageContext;
use crate::parts::action::Action;
use crate::parts::elements::TableColumn::{Number, Text};
use crate::parts::elements::{TableColumn, TableRow, age, empty, list_page, sentence, table};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::{app_url, job_url};

/// The columns of the list.
const COLUMNS: [TableColumn; 5] =
    [Text("App or job"), Number("Tasks"), Text("Reason"), Text("Age"), Text("Actions")];

/// An app or a run that waits.
enum QueueEntry<'s> {
    App(&'s Arc<AppEntry>, usize),
    Run(&'s Arc<Run>),
}

impl QueueEntry<'_> {
    fn standing<'m>(&self, standings: &'m Standings) -> Option<&'m StandingInfo> {
        match self {
            Self::App(entry, _) => standings.of_app(&entry.app.id),
            Self::Run(run) => standings.of_run(&run.info.id),
        }
    }
}

/// Returns the page. What is not in line comes last.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let state = context.state;
    let apps = state.apps.values().filter(|entry| !entry.is_removed);
    let apps = apps.map(|entry| {
        let unreachable = context.silent.unreachable_count(state, entry);
        QueueEntry::App(entry, state.queue_count(&entry.app.id) + unreachable)
    });
    let apps = apps.filter(|entry| matches!(entry, QueueEntry::App(_, count) if *count > 0));
    let waits = RunWaits::of(state, &context.measured.waiting_runs, &context.measured.conditions);
    let runs =
        state.runs.values().filter(|run| !waits.has_started(run) || waits.reason_or_wish(run).is_some());
    let mut waiting: Vec<_> = apps.chain(runs.map(QueueEntry::Run)).collect();
    waiting.sort_by_cached_key(|entry| {
        let standing = entry.standing(&context.measured.standings);
        standing.and_then(|standing| standing.position).unwrap_or(u64::MAX)
    });
    let shown = list_page(&waiting, "/ui/queue", context.query);
    let content = html! {
        (Masthead::named("Queue"))
        section data-key="queue" {
            @if waiting.is_empty() { (empty("No pending tasks.", html! {})) } @else {
                (table(&COLUMNS, shown.items.iter().map(|entry| row(context, &waits, entry))))
            }
        }
        (shown.links)
        (quota_section(context))
    };
    Page::new("Queue", "app: job: agent:", content)
}

fn row(context: &PageContext<'_>, waits: &RunWaits<'_>, entry: &QueueEntry<'_>) -> TableRow {
    match entry {
        QueueEntry::App(entry, count) => app_row(context, entry, *count),
        QueueEntry::Run(run) => run_row(context, waits, run),
    }
}

fn app_row(context: &PageContext<'_>, entry: &AppEntry, waiting: usize) -> TableRow {
    let (id, reports) = (&entry.app.id, &context.measured.queue_reports);
    let (reason, since) =
        queue_reason(context.state, entry, reports, &context.measured.conditions, context.now);
    let cells = vec![
        html! { a href=(app_url(id)) { (id) } },
        html! { (waiting) },
        html! {
            (sentence_with_links(context.state, &reason.to_string(), &reason.commands()))
            (standing_note(context.measured.standings.of_app(id), context.now))
        },
        age(since, context.now),
        html! { @if let Some(retry) = retry(context, entry) { (retry.render(context.principal)) } },
    ];
    TableRow { key: id.to_string(), cells }
}

/// Returns what ends the launch delay of an app, if its tasks wait for that.
pub(super) fn retry(context: &PageContext<'_>, entry: &AppEntry) -> Option<Action> {
    let id = &entry.app.id;
    let is_delayed = entry.delay.is_some_and(|delay| delay.until() > context.now);
    (is_delayed && context.state.queue_count(id) > 0).then(|| {
        Action::new(
            "Try now",
            "Skips the restart back-off.",
            "DELETE",
            format!("/v2/queue{id}/delay"),
            format!("clusterctl queue retry {id}"),
        )
    })
}

fn run_row(context: &PageContext<'_>, waits: &RunWaits<'_>, run: &Run) -> TableRow {
    let id = &run.info.id;
    let reason = waits.reason_or_wish(run);
    let waiting = match context.state.missing_instances(run) {
        0 => run.info.array.as_ref().map_or(run.job.instances(), |array| array.pending()).max(1),
        missing => missing,
    };
    let cells = vec![
        html! { a href=(job_url(&id.job)) { "Job " (id.job) } },
        html! { (waiting) },
        html! {
            (reason.as_ref().map_or_else(|| sentence("the run is about to be placed"), sentence))
            (standing_note(context.measured.standings.of_run(id), context.now))
        },
        age(run.info.created_at, context.now),
    ];
    TableRow { key: id.to_string(), cells }
}
