//! The containers of a pod, or of a job with sidecars or init containers: their table, and the choice of one.

use std::collections::BTreeMap;

use maud::{Markup, html};
use spec::app::App;
use spec::task::template::{ContainerRole, TemplateContainer};
use spec::wire::TaskState;
use state::Task;
use views::documents::definitions::runs;
use views::request::query_params::QueryParams;

use super::shares::priority_badge;
use crate::parts::elements::TableColumn::{Number, Text};
use crate::parts::elements::{TableColumn, TableRow, badge, cores, memory, select, table};

const COLUMNS: [TableColumn; 6] =
    [Text("Container"), Text("Kind"), Text("State"), Text("Runs"), Number("CPUs"), Number("Memory")];

/// Returns badges that say whether an app is a pod, and whether it runs on every agent.
pub(super) fn kind_badges(app: &App) -> Markup {
    html! {
        @if app.is_pod() { " " (badge("grey", "pod")) }
        @if app.per_agent { " " (badge("grey", "one per agent")) }
        (priority_badge(app.priority))
    }
}

/// Returns the containers of a definition with their states in these tasks; nothing for an app.
pub(super) fn section(app: &App, tasks: &[&Task]) -> Markup {
    html! {
        @if app.template().is_composite() {
            section data-key="containers" aria-labelledby="containers" {
                h2 #containers { "Containers" }
                (table(&COLUMNS, app.template().containers().map(|container| row(&container, tasks))))
            }
        }
    }
}

fn row(container: &TemplateContainer<'_>, tasks: &[&Task]) -> TableRow {
    let mut counts = BTreeMap::<_, usize>::new();
    for task in tasks {
        let report = task.containers().iter().find(|report| report.number == container.number);
        let state = match report.map(|report| report.state) {
            None => ("grey", "waiting"),
            Some(TaskState::Staging | TaskState::Starting) => ("blue", "starting"),
            Some(TaskState::Running) => ("green", "running"),
            Some(TaskState::Finished) => ("grey", "finished"),
            Some(TaskState::Killing | TaskState::Killed) => ("grey", "stopped"),
            Some(TaskState::Failed | TaskState::Error | TaskState::Gone | TaskState::Dropped) => {
                ("red", "failed")
            }
        };
        *counts.entry(state).or_default() += 1;
    }
    let kind = match container.role {
        ContainerRole::Init => "init",
        ContainerRole::Main => "main",
        ContainerRole::Sidecar => "sidecar",
    };
    let definition = container.definition();
    let cells = vec![
        html! { (container.name) },
        html! { (kind) },
        html! {
            @for ((colour, text), count) in counts {
                @if tasks.len() > 1 { (count) " " }
                (badge(colour, text)) " "
            }
        },
        html! { code { (runs(&definition)) } },
        html! { (cores(definition.cpus)) },
        html! { (memory(definition.mem as u64)) },
    ];
    TableRow { key: container.name.to_owned(), cells }
}

/// Returns the names of the containers, the default one first; none for an app.
pub(super) fn names(app: &App) -> Vec<&str> {
    let template = app.template();
    let mut containers: Vec<_> = template.containers().filter(|_| template.is_composite()).collect();
    containers.sort_by_key(|container| container.role != ContainerRole::Main);
    containers.iter().map(|container| container.name).collect()
}

/// Returns a choice among these containers; nothing if there are none.
pub(super) fn choice(query: &QueryParams, names: &[&str]) -> Markup {
    let options: Vec<_> = names.iter().map(|name| (*name, *name)).collect();
    html! { @if !names.is_empty() { (select(query, "container", "Container", &options)) } }
}
