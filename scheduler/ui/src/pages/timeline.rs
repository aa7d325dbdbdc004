//! The timeline of an app or a group.

use base::ids::GroupId;
use maud::html;
use views::json::timeline::timeline;

use super::app_heading::{AppTab, heading};
use super::workloads::{is_project, services};
use crate::context::PageContext;
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{TableRow, age, badge, empty, table};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;

pub(super) fn page(context: &PageContext<'_>, path: &str) -> Page {
    let Ok(path) = GroupId::parse(path) else { return Page::missing("This group") };
    let title = format!("Timeline of {path}");
    let events = timeline(context.state, &path).events;
    let rows = events.iter().enumerate().map(|(position, event)| {
        let colour = match &*event.kind {
            "crash" => "orange",
            "problem" => "red",
            "resolved" => "green",
            _ => "blue",
        };
        let when = html! { (age(event.at, context.now)) " ago" };
        let cells = vec![when, badge(colour, &event.kind), html! { (event.subject) }, html! { (event.text) }];
        TableRow { key: (events.len() - position).to_string(), cells }
    });
    let (masthead, topics) = match context.state.app_by_path(path.as_str()) {
        Some(entry) => (heading(context, entry, AppTab::Timeline), format!("app:{path}")),
        None if is_project(context.state, path.as_str()) => {
            let apps = services(context, path.as_str());
            (super::project::heading(context, &path, &apps, "Timeline"), format!("app:{path}"))
        }
        None => (Masthead::named(&title), "app:".to_owned()),
    };
    let content = html! {
        (masthead)
        section data-key="timeline" {
            @if events.is_empty() {
                (empty("No events yet", html! { "Releases, crashes, scaling and problems appear here." }))
            } @else {
                (table(&["When", "Event", "Subject", "Details"].map(Text), rows))
            }
        }
    };
    Page::new(title.as_str(), topics, content)
}
