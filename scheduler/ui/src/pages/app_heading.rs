//! The top of all pages of an app: its name, state, URL and actions in one row, and its tabs.

use std::sync::Arc;

use maud::html;
use state::AppEntry;
use views::documents::definitions::runs;
use views::json::ingress::routes_of_app;

use super::app::{app_actions, shortened};
use super::apps::{AppHealth, AppSummary};
use super::containers::kind_badges;
use super::routes::is_link;
use super::workloads::is_project;
use crate::context::PageContext;
use crate::parts::action::{Action, buttons, menu};
use crate::parts::elements::badge;
use crate::parts::heading::{Masthead, tabs};
use crate::route::{app_url, edit_url, group_url, logs_url, project_url};

/// A tab of an app.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AppTab {
    Overview,
    Metrics,
    Logs,
    Timeline,
    Versions,
    Definition,
}

impl AppTab {
    /// Returns the tab that `tab` in the query names. The logs and the timeline have addresses of their own.
    pub fn of(context: &PageContext<'_>) -> Self {
        match context.query.get("tab") {
            Some("metrics") => Self::Metrics,
            Some("versions") => Self::Versions,
            Some("definition") => Self::Definition,
            _ => Self::Overview,
        }
    }
}

/// What can be done with an app, by where it is offered.
#[derive(Default)]
pub(super) struct AppButtons {
    /// What the app waits for now. These come and go.
    pub timely: Vec<Action>,
    pub main: Option<Action>,
    /// The way back to a version that worked. It is timely while the app is not well.
    pub rollback: Option<Action>,
    pub others: Vec<Action>,
}

impl AppButtons {
    pub fn into_all(self) -> Vec<Action> {
        self.timely.into_iter().chain(self.main).chain(self.rollback).chain(self.others).collect()
    }
}

/// Returns the top of a page of an app.
pub(super) fn heading(context: &PageContext<'_>, entry: &Arc<AppEntry>, shown: AppTab) -> Masthead {
    let (id, summary) = (&entry.app.id, AppSummary::of(context, entry));
    let group = id.groups().last().unwrap_or("/");
    let other = context.state.other_serving_definition(entry);
    let route = routes_of_app(context.state, id, context.measured, context.now).into_iter().find(is_link);
    let AppButtons { mut timely, main, rollback, mut others } = app_actions(context, entry);
    if let Some(rollback) = rollback {
        if summary.health <= AppHealth::ChangeFailed { &mut timely } else { &mut others }.insert(0, rollback);
    }
    let url = app_url(id);
    let all = [
        ("Overview", url.clone(), AppTab::Overview),
        ("Metrics", format!("{url}?tab=metrics"), AppTab::Metrics),
        ("Logs", logs_url(id), AppTab::Logs),
        ("Timeline", format!("/ui/timeline{id}"), AppTab::Timeline),
        ("Versions", format!("{url}?tab=versions"), AppTab::Versions),
        ("Definition", format!("{url}?tab=definition"), AppTab::Definition),
    ];
    Masthead {
        crumb: html! {
            @if is_project(context.state, group) { a href=(project_url(group)) { "Project " (group.trim_start_matches('/')) } }
            @else { a href=(group_url(group)) { "Apps" @if group != "/" { " in " (group) } } }
        },
        name: html! { (id) },
        state: html! {
            (summary.health.badge()) (kind_badges(&entry.app))
            @if let Some(route) = route { a href=(route.url) rel="noreferrer" { (route.url) } }
        },
        tools: html! {
            (buttons(context.principal, &timely))
            a.button href=(edit_url(id)) { "Edit" }
            (buttons(context.principal, &main.map(Action::main)))
            (menu(context.principal, &others))
        },
        below: html! {
            p.summary {
                (summary.bar()) " "
                code { (shortened(&runs(other.unwrap_or(&entry.app)))) }
                @if other.is_some() { " " (badge("grey", "outdated")) }
            }
            (tabs(all.map(|(name, url, tab)| (name, url, tab == shown))))
        },
    }
}
